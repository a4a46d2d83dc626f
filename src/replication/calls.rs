//! Bookkeeping of the driver's calls: deadlines, retries and the errors of host callbacks.
//!
//! The driver issues commands, which the node executes. A command that returns a result is a
//! *call*. Each call belongs to a *lane* (a [`CallLane`]), which identifies the part of the driver
//! that issued the call. A lane runs at most one host callback at a time. A callback that hangs
//! therefore occupies only one thread and blocks only its own lane.

use std::collections::BTreeMap;
use std::time::Duration;

use super::command::{CallId, CallResult, HostCall};
use crate::base::text::truncated;
use crate::base::{Error, LocalTime, Rng, SeededRng, Status};
use crate::ledger::replication::{
    CALLBACK_ERRORS_MAX, CallbackError, NOTE_MAX, ReplicationOutcome, ReplicationRejection,
};

/// Backoff after a failed call.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Minimum and maximum backoff after a callback returns `Again` (not ready yet). Within these
/// bounds, the backoff is an eighth of the time waited so far.
const AGAIN_BACKOFF_MIN: Duration = Duration::from_micros(500);
const AGAIN_BACKOFF_MAX: Duration = Duration::from_millis(50);

/// Returns when to retry a call that has failed at `now`. All servers fail together in an outage,
/// so the delay has jitter. Their clocks differ, and serve as the seed.
pub(super) fn retry_time(now: LocalTime) -> LocalTime {
    now + SeededRng::new(now.as_micros()).jitter(RETRY_DELAY)
}

/// The lane of a call, which identifies the part of the driver that issued it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CallLane {
    /// The node's registration, position reports and progress reads.
    Node,
    /// The `position` callback of a host that belongs to no group.
    Probe(Option<String>),
    /// The `load` callback.
    Load,
    Group(String),
    /// The deletion of a group's leftover shards.
    Cleanup(String),
    Migration(u64),
}

/// The outcome of a call, as delivered to the state machine that issued it.
#[derive(Debug)]
pub(super) enum CallCompletion {
    Finished(CallResult),
    /// The host is not ready. Issue the call again at this time, if it is still needed.
    RetryAt(LocalTime),
}

/// Limits a state machine to one call in flight. After the state machine has submitted a change to
/// the ledger, the next call waits until the local replication table shows that change. `K`
/// identifies the kind of call.
#[derive(Debug)]
pub(super) struct CallPacer<K> {
    pub(super) call: Option<(CallId, K)>,
    /// Revision that the local table must reach before the next call.
    pub(super) rev: Option<u64>,
    /// Earliest time of the next call.
    pub(super) retry_at: LocalTime,
}

impl<K> Default for CallPacer<K> {
    fn default() -> CallPacer<K> {
        CallPacer { call: None, rev: None, retry_at: LocalTime::default() }
    }
}

impl<K> CallPacer<K> {
    /// Returns whether `call` is the call in flight.
    pub(super) fn awaits(&self, call: CallId) -> bool {
        self.call.as_ref().is_some_and(|(id, _)| *id == call)
    }

    /// Completes a call, and backs off if it failed. Returns the call's kind and result; `None` if
    /// the call does not belong to this pacer or the host is not ready.
    pub(super) fn complete(
        &mut self,
        call: CallId,
        completion: CallCompletion,
        now: LocalTime,
    ) -> Option<(K, CallResult)> {
        let (_, kind) = self.call.take_if(|(id, _)| *id == call)?;
        let result = match completion {
            CallCompletion::Finished(result) => result,
            CallCompletion::RetryAt(retry_at) => {
                self.retry_at = retry_at;
                return None;
            }
        };
        match result {
            CallResult::Submitted(
                ReplicationOutcome::Done { rev }
                | ReplicationOutcome::Rejected(ReplicationRejection::Changed { rev }),
            ) => self.rev = Some(rev),
            CallResult::Submitted(ReplicationOutcome::Rejected(_)) | CallResult::Failed(_) => {
                self.retry_at = retry_time(now);
            }
            _ => {}
        }
        Some((kind, result))
    }
}

impl CallResult {
    /// Returns whether the command succeeded and, for a ledger operation, was applied.
    pub(super) fn is_success(&self) -> bool {
        !matches!(
            self,
            CallResult::Failed(_) | CallResult::Submitted(ReplicationOutcome::Rejected(_))
        )
    }
}

#[derive(Debug)]
pub(super) struct RunningCallback {
    pub(super) lane: CallLane,
    pub(super) call: HostCall,
    started_at: LocalTime,
    timeout: Duration,
    pub(super) is_overdue: bool,
}

impl RunningCallback {
    fn deadline(&self) -> Option<LocalTime> {
        (!self.is_overdue).then_some(self.started_at + self.timeout)
    }
}

/// The calls in flight.
#[derive(Debug, Default)]
pub(super) struct CallTable {
    pub(super) last_call: CallId,
    /// Calls other than host callbacks. This table sets no deadline for them, because the node
    /// applies a timeout when it executes such a call.
    requests: BTreeMap<CallId, CallLane>,
    callbacks: BTreeMap<CallId, RunningCallback>,
    /// The host callback that each lane is running.
    busy_lanes: BTreeMap<CallLane, CallId>,
    /// The callback that keeps returning `Again` in a lane, and the time of its first call.
    waiting: BTreeMap<CallLane, (&'static str, LocalTime)>,
    /// The errors of each callback, one for each group in which the callback is currently failing.
    /// Once the callback no longer fails in any group, only its last error is kept.
    errors: BTreeMap<&'static str, Vec<CallbackError>>,
}

impl CallTable {
    pub(super) fn start_request(&mut self, lane: CallLane) -> CallId {
        self.last_call += 1;
        self.requests.insert(self.last_call, lane);
        self.last_call
    }

    /// Registers a host callback. Returns `None` if the lane's previous callback is still running.
    pub(super) fn start_callback(
        &mut self,
        lane: &CallLane,
        call: &HostCall,
        now: LocalTime,
        timeout: Duration,
    ) -> Option<CallId> {
        if self.busy_lanes.contains_key(lane) {
            return None;
        }
        if let HostCall::Follow { group, .. } | HostCall::Promote { group, .. } = call {
            debug_assert!(!self.is_changing_role(group), "role changes must not overlap");
        }
        self.last_call += 1;
        self.busy_lanes.insert(lane.clone(), self.last_call);
        let lane = lane.clone();
        let call = call.clone();
        let running = RunningCallback { lane, call, started_at: now, timeout, is_overdue: false };
        self.callbacks.insert(self.last_call, running);
        Some(self.last_call)
    }

    /// Returns the host callbacks that are running, including those past their deadline.
    pub(super) fn running(&self) -> impl Iterator<Item = &HostCall> {
        self.callbacks.values().map(|running| &running.call)
    }

    pub(super) fn callback(&self, id: CallId) -> Option<&RunningCallback> {
        self.callbacks.get(&id)
    }

    /// Returns whether a `follow` or `promote` callback is running for the group `name`.
    pub(super) fn is_changing_role(&self, name: &str) -> bool {
        self.running().any(|call| match call {
            HostCall::Follow { group, .. } | HostCall::Promote { group, .. } => group == name,
            _ => false,
        })
    }

    /// Completes a call. Returns its lane and the outcome to deliver; `None` if the call has
    /// already been reported as failed. `timeout` limits how long a callback may keep returning
    /// `Again`.
    pub(super) fn finish(
        &mut self,
        id: CallId,
        mut result: CallResult,
        now: LocalTime,
        timeout: Duration,
    ) -> Option<(CallLane, CallCompletion)> {
        if let Some(lane) = self.requests.remove(&id) {
            return Some((lane, CallCompletion::Finished(result)));
        }
        let RunningCallback { lane, call, started_at, is_overdue, .. } =
            self.callbacks.remove(&id)?;
        self.busy_lanes.remove(&lane);
        let (callback, group) = call.name_and_group();
        let waiting = self.waiting.remove(&lane).filter(|(name, _)| *name == callback);
        if is_overdue && call.fails_at_deadline() {
            return None;
        }
        if let CallResult::Failed(error) = &result
            && error.status() == Status::Again
        {
            let since = waiting.map_or(started_at, |(_, since)| since);
            let waited = now - since;
            if waited < timeout {
                self.waiting.insert(lane.clone(), (callback, since));
                let backoff = (waited / 8).clamp(AGAIN_BACKOFF_MIN, AGAIN_BACKOFF_MAX);
                return Some((lane, CallCompletion::RetryAt(now + backoff)));
            }
            let message =
                format!("not ready within {} ms: {}", timeout.as_millis(), error.message());
            result = CallResult::Failed(Error::new(Status::Timeout, message));
        }
        match &result {
            CallResult::Failed(error) => self.record_error(callback, group, error.message()),
            _ => self.record_success(callback, group),
        }
        Some((lane, CallCompletion::Finished(result)))
    }

    /// Records an error for each callback that has passed its deadline. Returns the failures to
    /// deliver. The lanes stay busy until the callbacks return.
    pub(super) fn expire(&mut self, now: LocalTime) -> Vec<(CallId, CallLane, CallCompletion)> {
        let mut overdue = Vec::new();
        for (id, running) in &mut self.callbacks {
            if running.deadline().is_some_and(|deadline| deadline <= now) {
                running.is_overdue = true;
                let message = format!("did not return within {} ms", running.timeout.as_millis());
                overdue.push((*id, running.lane.clone(), running.call.clone(), message));
            }
        }
        let mut failures = Vec::new();
        for (id, lane, call, message) in overdue {
            let (callback, group) = call.name_and_group();
            self.record_error(callback, group, &message);
            if call.fails_at_deadline() {
                let error = Error::new(Status::Timeout, format!("{callback} {message}"));
                failures.push((id, lane, CallCompletion::Finished(CallResult::Failed(error))));
            }
        }
        failures
    }

    /// Returns the earliest deadline of a running callback.
    pub(super) fn next_deadline(&self) -> Option<LocalTime> {
        self.callbacks.values().filter_map(RunningCallback::deadline).min()
    }

    /// Discards the state of a lane whose state machine has stopped.
    pub(super) fn forget(&mut self, lane: &CallLane) {
        self.waiting.remove(lane);
    }

    /// Discards the lanes and the errors of a group whose replica has gone.
    pub(super) fn forget_group(&mut self, group: &str) {
        self.forget(&CallLane::Group(group.to_owned()));
        self.forget(&CallLane::Cleanup(group.to_owned()));
        self.resolve_errors(|error| error.group.as_deref() == Some(group));
    }

    /// Records and logs a callback's error. A repeated error is logged only once.
    pub(super) fn record_error(
        &mut self,
        callback: &'static str,
        group: Option<&str>,
        message: &str,
    ) {
        let error = CallbackError {
            callback: callback.to_owned(),
            group: group.map(str::to_owned),
            message: truncated(message, NOTE_MAX).to_owned(),
            is_failing: true,
        };
        let errors = self.errors.entry(callback).or_default();
        if !errors.contains(&error) {
            tracing::warn!(callback, group, error = message, "a host callback failed");
            errors.retain(|other| other.is_failing && other.group != error.group);
            errors.push(error);
        }
    }

    fn record_success(&mut self, callback: &'static str, group: Option<&str>) {
        if let Some(errors) = self.errors.get_mut(callback) {
            resolve(errors, |error| error.group.as_deref() == group);
        }
    }

    /// Resolves the errors that match `is_obsolete`. An error is obsolete if the driver no longer
    /// needs to call its callback.
    pub(super) fn resolve_errors(&mut self, is_obsolete: impl Fn(&CallbackError) -> bool) {
        self.errors.values_mut().for_each(|errors| resolve(errors, &is_obsolete));
    }

    /// Like [`CallTable::errors`], followed by as many errors of other groups as a registration
    /// holds.
    pub(super) fn errors_by_group(&self) -> Vec<CallbackError> {
        let others = self.errors.values().flat_map(|errors| errors.iter().rev().skip(1));
        self.errors().into_iter().chain(others.cloned()).take(CALLBACK_ERRORS_MAX).collect()
    }

    /// Stops waiting for the callbacks of a host that has closed, so that they cannot block its
    /// successor.
    pub(super) fn abandon_callbacks(&mut self, group: &str) {
        self.callbacks.retain(|_, running| running.call.name_and_group().1 != Some(group));
        self.busy_lanes.retain(|_, call| self.callbacks.contains_key(call));
    }

    /// Returns the last error of each callback, preferring an unresolved error to a resolved one.
    pub(super) fn errors(&self) -> Vec<CallbackError> {
        self.errors.values().filter_map(|errors| errors.last().cloned()).collect()
    }
}

/// Removes the matching errors of one callback. If that leaves none, keeps the last removed error
/// and marks it as resolved.
fn resolve(errors: &mut Vec<CallbackError>, matches: impl Fn(&CallbackError) -> bool) {
    let last = errors.extract_if(.., |error| error.is_failing && matches(error)).last();
    if errors.is_empty() {
        errors.extend(last.map(|error| CallbackError { is_failing: false, ..error }));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    const START: LocalTime = LocalTime(Duration::ZERO);
    const LATER: LocalTime = LocalTime(TIMEOUT.saturating_mul(2));

    fn lane(call: &HostCall) -> CallLane {
        CallLane::Group(call.name_and_group().1.unwrap().to_owned())
    }

    fn position(group: &str) -> HostCall {
        HostCall::Position { group: Some(group.to_owned()) }
    }

    fn start(calls: &mut CallTable, call: &HostCall, now: LocalTime) -> Option<CallId> {
        calls.start_callback(&lane(call), call, now, TIMEOUT)
    }

    /// Runs a `position` callback that returns at once.
    fn run(
        calls: &mut CallTable,
        group: &str,
        error: Option<Status>,
        now: LocalTime,
    ) -> CallCompletion {
        let id = start(calls, &position(group), now).unwrap();
        let result = error.map_or(CallResult::Done, |status| CallResult::Failed(status.into()));
        calls.finish(id, result, now, TIMEOUT).unwrap().1
    }

    /// Returns the group of each error, and whether the callback is still failing.
    fn errors(calls: &CallTable) -> Vec<(String, bool)> {
        calls.errors().into_iter().map(|error| (error.group.unwrap(), error.is_failing)).collect()
    }

    #[test]
    fn hung_callback_fails_once_and_blocks_only_its_own_lane() {
        let mut calls = CallTable::default();
        let hung = start(&mut calls, &position("a"), START).unwrap();
        assert_eq!(calls.next_deadline(), Some(START + TIMEOUT));
        assert!(calls.expire(START + (TIMEOUT - Duration::from_micros(1))).is_empty());
        assert_eq!(calls.expire(START + TIMEOUT).len(), 1);
        assert!(calls.expire(LATER).is_empty());
        assert_eq!(calls.next_deadline(), None, "an overdue call must not cause a busy loop");
        assert_eq!(start(&mut calls, &position("a"), LATER), None);
        run(&mut calls, "b", None, LATER);
        assert!(calls.finish(hung, CallResult::Done, LATER, TIMEOUT).is_none());
        assert_eq!(errors(&calls), [("a".to_owned(), true)]);
        assert!(start(&mut calls, &position("a"), LATER).is_some());
    }

    #[test]
    fn late_deletion_is_shown_as_an_error_but_still_accepted() {
        let mut calls = CallTable::default();
        let id = start(&mut calls, &HostCall::DropGroup { group: "a".into() }, START).unwrap();
        assert!(calls.expire(START + TIMEOUT).is_empty());
        assert_eq!(errors(&calls), [("a".to_owned(), true)]);
        assert!(calls.finish(id, CallResult::Done, LATER, TIMEOUT).is_some());
        assert_eq!(errors(&calls), [("a".to_owned(), false)]);
    }

    #[test]
    fn again_backs_off_and_becomes_an_error_only_at_the_deadline() {
        let mut calls = CallTable::default();
        let mut now = START;
        let mut attempts = 0;
        let result = loop {
            assert_eq!(errors(&calls), []);
            match run(&mut calls, "a", Some(Status::Again), now) {
                CallCompletion::RetryAt(at) => {
                    now = at;
                    attempts += 1;
                }
                CallCompletion::Finished(result) => break result,
            }
            assert!(attempts < 100, "no backoff");
        };
        assert!(matches!(result, CallResult::Failed(error) if error.status() == Status::Timeout));
        assert!((TIMEOUT..TIMEOUT + AGAIN_BACKOFF_MAX).contains(&(now - START)), "{now:?}");
        assert_eq!(errors(&calls), [("a".to_owned(), true)]);
        let next = run(&mut calls, "a", Some(Status::Again), now);
        assert!(matches!(next, CallCompletion::RetryAt(_)), "a retry has a new deadline");
    }

    #[test]
    fn success_in_one_group_does_not_hide_an_error_in_another() {
        let mut calls = CallTable::default();
        run(&mut calls, "a", Some(Status::Io), START);
        run(&mut calls, "b", Some(Status::Io), START);
        run(&mut calls, "b", None, START);
        assert_eq!(errors(&calls), [("a".to_owned(), true)]);
        run(&mut calls, "a", None, START);
        assert_eq!(errors(&calls), [("a".to_owned(), false)]);
    }

    #[test]
    fn retries_are_spread_over_half_the_delay() {
        let delays = (0..100).map(LocalTime::from_micros).map(|now| retry_time(now) - now);
        let delays = std::collections::BTreeSet::from_iter(delays);
        assert!(
            delays.len() > 90 && delays.iter().all(|d| (RETRY_DELAY / 2..=RETRY_DELAY).contains(d))
        );
    }

    #[test]
    fn pacer_backs_off_after_a_rejection_but_only_waits_for_the_table_after_a_conflict() {
        for (outcome, expected) in [
            (ReplicationOutcome::Done { rev: 7 }, (Some(7), START)),
            (
                ReplicationOutcome::Rejected(ReplicationRejection::Changed { rev: 7 }),
                (Some(7), START),
            ),
            (ReplicationOutcome::Rejected(ReplicationRejection::Stale), (None, retry_time(LATER))),
        ] {
            let mut pacer = CallPacer { call: Some((1, ())), ..CallPacer::default() };
            let completion = || CallCompletion::Finished(CallResult::Submitted(outcome));
            assert!(pacer.complete(2, completion(), LATER).is_none() && pacer.awaits(1));
            assert!(pacer.complete(1, completion(), LATER).is_some());
            assert_eq!((pacer.rev, pacer.retry_at), expected);
        }
    }
}
