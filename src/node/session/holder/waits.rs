//! The calls that want a lock.
//!
//! Each call is a *wait*, and each wait is in a *queue* inside the process. A queue has a few
//! *slots*, which are its requests to the ledger. A slot belongs to the queue, not to one wait. It
//! stays in the ledger for as long as any wait remains, and its grant goes to the *head*, which is
//! the oldest wait. So thousands of tasks can want one lock without filling the ledger's queue, and
//! waits that time out do not cost their process its position there.
//!
//! Waits share a queue if one grant can serve any of them. A wait for several keys, and one that
//! makes a single request, has a queue of its own.
//!
//! [`Status::Timeout`] means that the lock was busy, so only the ledger can justify that result. A
//! lone wait sends its timeout with its request, but the ledger is late if its clock has stalled.
//! From its deadline on, a wait therefore reads the lock. Without any response, it fails with
//! [`Status::Unavailable`].

use std::collections::BTreeSet;
use std::time::Duration;

use super::claims::Claim;
use super::outbox::{Lane, Purpose, Row, RowId, RowState};
use super::{Effect, Holder, Read, Step, in_doubt, nanos};
use crate::base::clock::NS_PER_MS;
use crate::base::{Error, Key, Moment, Result, Status};
use crate::ledger::{LockMode, LockView, Op, Outcome, Query, RenewalMode, Spec};
use crate::node::convert::{granted_token, lock_spec, renewal_mode};
use crate::node::options::{LockOptions, Renew};
use crate::node::session::timeout_error::timeout_error_for;

/// How long a read of a lock may go unanswered before the next one is sent.
const READ_INTERVAL_NS: u64 = 100 * NS_PER_MS;
/// Minimum time after the deadline in which a response is still expected. On a fast network, a time
/// derived from the latency alone would not cover thread scheduling delays.
const RESPONSE_WAIT_MIN: Duration = Duration::from_secs(1);
/// Enough for a server's threads to share a free lock without waiting for each other, and few
/// enough that a dozen processes fit into the ledger's queue for one key.
const SLOTS_MAX: usize = 64;

/// Identifies an asynchronous lock request for [`crate::node::Session::cancel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AcquireId(pub u64);

/// Whose lock a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node::session) enum Requester {
    Host,
    Gate,
}

/// The arguments of a call that wants one or more locks.
pub(in crate::node::session) struct LockRequest {
    pub(in crate::node::session) keys: Vec<Key>,
    pub(in crate::node::session) options: LockOptions,
    pub(in crate::node::session) requester: Requester,
    pub(in crate::node::session) timeout: Option<Duration>,
    /// Whether the wait continues after a failed request, and in the next ledger session.
    pub(in crate::node::session) outlasts_outages: bool,
}

impl LockRequest {
    pub(super) fn renewal_mode(&self) -> RenewalMode {
        match self.requester {
            Requester::Gate => RenewalMode::Gate,
            Requester::Host => renewal_mode(self.options.renew),
        }
    }

    fn op(&self, wait_ms: Option<u64>, RowId(req): RowId) -> Op {
        let spec = Spec { renew: self.renewal_mode(), ..lock_spec(&self.options.terms()) };
        match &self.keys[..] {
            [key] => Op::Acquire { key: key.clone(), spec, wait_ms, req },
            keys => Op::AcquireAll { keys: keys.to_vec(), spec, wait_ms, req },
        }
    }
}

pub(super) struct Wait<C> {
    pub(super) request: LockRequest,
    pub(super) queue: QueueId,
    started: Moment,
    /// When the wait next looks at its timeout, in BOOTTIME ns, or `u64::MAX`.
    pub(super) due_ns: u64,
    /// The grant that is being prepared for this wait, which has then left its queue.
    pub(super) claim: Option<Claim>,
    caller: C,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node::session) enum QueueId {
    Own(AcquireId),
    /// The TTL and the metadata are not part of this, because a grant's can be changed.
    Common {
        key: Key,
        mode: LockMode,
        renew: Renew,
        lock_delay: Duration,
    },
}

impl QueueId {
    fn of(id: AcquireId, request: &LockRequest) -> QueueId {
        let LockOptions { mode, renew, lock_delay, .. } = request.options;
        match &request.keys[..] {
            [key] if request.outlasts_outages => {
                QueueId::Common { key: key.clone(), mode, renew, lock_delay }
            }
            _ => QueueId::Own(id),
        }
    }

    /// Returns how many requests the ledger could grant at once, up to a fixed bound.
    pub(super) fn slots_max(&self) -> usize {
        match self {
            QueueId::Own(_) | QueueId::Common { mode: LockMode::Exclusive, .. } => 1,
            QueueId::Common { mode: LockMode::Shared, .. } => SLOTS_MAX,
            QueueId::Common { mode: LockMode::Semaphore { units, limit }, .. } => {
                SLOTS_MAX.min((limit / units) as usize)
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Queue {
    /// IDs increase, so the head is the first.
    pub(super) waits: BTreeSet<AcquireId>,
    /// Oldest first. There are never more slots than waits.
    pub(super) slots: Vec<RowId>,
    /// The number of cancelled requests that the ledger has yet to end. They count against the
    /// limit of slots, so that a thousand calls that give up at once do not send a thousand.
    pub(super) withdrawn: usize,
    /// Set once two waits have been here together. The slots then have no timeout.
    has_had_company: bool,
    /// Set from a failed request until the next successful renewal.
    pub(super) is_paused: bool,
    last_error: Option<Error>,
    /// When a slot was last granted, in BOOTTIME ns. A queue that moves is not in an outage.
    granted_ns: u64,
    /// The waits that need the next read of the lock. They share it, because a read for each
    /// deadline would soon be more than a member answers.
    overdue: Vec<AcquireId>,
    /// When the latest read was sent, in BOOTTIME ns, until it is answered.
    read_ns: Option<u64>,
}

/// The purpose of a lock request.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub(super) queue: QueueId,
    /// The wait whose options the request has. An error of the request is an error of this wait.
    pub(super) wait: AcquireId,
    /// Set if the request does not wait, so that it reveals an inherited lock; see `takeover`.
    pub(super) is_probe: bool,
}

impl<C> Holder<C> {
    /// Starts a wait. `caller` receives [`Outcome::Granted`] with the first key's token.
    pub(in crate::node::session) fn acquire(
        &mut self,
        step: &mut Step<C>,
        request: LockRequest,
        caller: C,
    ) -> AcquireId {
        let id = AcquireId(self.next_id());
        let refusal = self.refusal.clone().or_else(|| {
            let is_too_early = self.open().is_none() && !request.outlasts_outages;
            is_too_early.then(|| Error::new(Status::Expired, "the session has expired"))
        });
        if let Some(error) = refusal {
            step.effects.push(Effect::Complete(caller, Err(error)));
            return id;
        }
        let limit = match request.timeout {
            _ if !request.outlasts_outages => None,
            // The node has never reached its cluster, so its settings may be wrong.
            None if !self.has_opened => Some(self.settings.request_timeout),
            timeout => timeout,
        };
        let queue = QueueId::of(id, &request);
        let (started, due_ns) = (step.now, u64::MAX);
        let wait = Wait { request, queue: queue.clone(), started, due_ns, claim: None, caller };
        self.waits.insert(id, wait);
        if let Some(limit) = limit {
            self.set_timer(id, started.boottime_ns.saturating_add(nanos(limit)));
        }
        self.join(id, queue.clone());
        self.serve(step, &queue);
        id
    }

    /// Returns an ID for a call that has ended without becoming a wait.
    pub(in crate::node::session) fn unused_wait_id(&mut self) -> AcquireId {
        AcquireId(self.next_id())
    }

    fn join(&mut self, id: AcquireId, queue: QueueId) -> &mut Queue {
        let queue = self.queues.entry(queue).or_default();
        queue.has_had_company |= !queue.waits.is_empty();
        queue.waits.insert(id);
        queue
    }

    fn set_timer(&mut self, id: AcquireId, due_ns: u64) {
        let Some(wait) = self.waits.get_mut(&id) else { return };
        self.timers.remove(&(std::mem::replace(&mut wait.due_ns, due_ns), id));
        if due_ns != u64::MAX {
            self.timers.insert((due_ns, id));
        }
    }

    /// Gives a queue one slot for each wait, as far as it may. Removes the queue once it is empty.
    pub(super) fn serve(&mut self, step: &mut Step<C>, id: &QueueId) {
        let is_open = self.open().is_some() && self.refusal.is_none();
        while let Some(queue) = self.queues.get_mut(id) {
            let has_room = queue.slots.len() + queue.withdrawn < id.slots_max();
            if queue.slots.len() > queue.waits.len()
                && let Some(youngest) = queue.slots.pop()
            {
                self.withdraw(step, id, youngest);
            } else if is_open
                && has_room
                && !queue.is_paused
                && let Some(&wait) = queue.waits.iter().nth(queue.slots.len())
            {
                let is_probe = self.has_inherited_locks();
                self.add_slot(step, Slot { queue: id.clone(), wait, is_probe }, None);
            } else {
                if queue.waits.is_empty() && queue.withdrawn == 0 {
                    self.queues.remove(id);
                }
                return;
            }
        }
    }

    /// Returns how long the request of a slot should wait in the ledger, if at all.
    pub(super) fn wait_ms(&self, now: Moment, slot: &Slot) -> Option<u64> {
        let (wait, queue) = (self.waits.get(&slot.wait)?, self.queues.get(&slot.queue)?);
        let Some(timeout) = wait.request.timeout.filter(|_| !queue.has_had_company) else {
            return Some(u64::MAX);
        };
        let remaining = timeout.saturating_sub(Duration::from_nanos(wait.started.elapsed_ns(now)));
        let ms = remaining.as_nanos().div_ceil(u128::from(NS_PER_MS));
        (ms > 0).then(|| u64::try_from(ms).unwrap_or(u64::MAX))
    }

    /// Sends the request of a slot. It waits for `default_ms` if its wait has no time left.
    pub(super) fn add_slot(
        &mut self,
        step: &mut Step<C>,
        slot: Slot,
        default_ms: Option<u64>,
    ) -> Option<RowId> {
        let id = RowId(self.next_id());
        let wait_ms = self.wait_ms(step.now, &slot).or(default_ms).filter(|_| !slot.is_probe);
        let request = &self.waits.get(&slot.wait)?.request;
        let (op, lane) = (request.op(wait_ms, id), self.lane_of(request.requester, Lane::Direct));
        if self.settings.outcome_may_be_unknown
            && !request.outlasts_outages
            && let Some(wait_ms) = wait_ms
        {
            // Without a quorum, the ledger cannot end the wait.
            let limit =
                Duration::from_millis(wait_ms).saturating_add(self.settings.request_timeout);
            self.set_timer(slot.wait, step.now.boottime_ns.saturating_add(nanos(limit)));
        }
        self.queues.get_mut(&slot.queue)?.slots.push(id);
        self.outbox.push(step, id, Row::new(op, lane, Purpose::Slot(slot)));
        Some(id)
    }

    fn withdraw(&mut self, step: &mut Step<C>, queue: &QueueId, id: RowId) {
        let Some(row) = self.outbox.rows.get_mut(&id) else { return };
        if row.state == RowState::Unsent {
            self.outbox.take(id);
            return;
        }
        row.purpose = Purpose::Withdrawn(queue.clone());
        let op = row.op.clone();
        if let Some(queue) = self.queues.get_mut(queue) {
            queue.withdrawn += 1;
        }
        self.cancel_request(step, &op);
    }

    pub(super) fn on_withdrawn(
        &mut self,
        step: &mut Step<C>,
        row: Row<C>,
        id: &QueueId,
        result: &Result<Outcome>,
    ) {
        // The first cancellation may have arrived too early, and the ledger remembers only a few.
        if matches!(result, Ok(Outcome::Granted { .. })) || result.as_ref().is_err_and(in_doubt) {
            self.cancel_request(step, &row.op);
        }
        if let Some(queue) = self.queues.get_mut(id) {
            queue.withdrawn -= 1;
        }
        self.serve(step, id);
    }

    pub(super) fn on_slot(
        &mut self,
        step: &mut Step<C>,
        id: RowId,
        row: Row<C>,
        slot: Slot,
        result: Result<Outcome>,
        lease: Option<(Moment, u32)>,
    ) {
        let Some(queue) = self.queues.get_mut(&slot.queue) else { return };
        queue.slots.retain(|other| *other != id);
        let is_still_waiting = queue.waits.contains(&slot.wait);
        if let Ok(Outcome::Held(conflict)) = &result
            && slot.is_probe
            && is_still_waiting
            && self.continue_after_probe(step, &slot, conflict)
        {
            return self.serve(step, &slot.queue);
        }
        let error = match result.and_then(granted_token) {
            Ok(first) => {
                let Some(queue) = self.queues.get_mut(&slot.queue) else { return };
                queue.granted_ns = step.now.boottime_ns;
                let head = queue.waits.pop_first();
                // The next wait asks before the head can release, so nobody finds the lock free.
                self.serve(step, &slot.queue);
                let claim = Claim::new(row.op, first, row.since, lease);
                return head.into_iter().zip(claim).for_each(|(head, c)| self.claim(step, head, c));
            }
            Err(error) => error,
        };
        if in_doubt(&error) {
            self.cancel_request(step, &row.op);
        } else if !matches!(error.status(), Status::Busy | Status::LockDelay) {
            self.start_audits(step);
        }
        self.fail_or_pause(step, &slot.queue, Some(slot.wait).filter(|_| is_still_waiting), error);
    }

    /// Handles the error of a request of a queue, which was made for `wait` if that is still there.
    fn fail_or_pause(
        &mut self,
        step: &mut Step<C>,
        id: &QueueId,
        wait: Option<AcquireId>,
        error: Error,
    ) {
        let failed = wait.and_then(|wait| self.waits.get(&wait));
        let outlasts_outages = failed.is_none_or(|wait| wait.request.outlasts_outages);
        let is_timeout = match error.status() {
            Status::Unavailable | Status::Expired if outlasts_outages => {
                if let Some(queue) = self.queues.get_mut(id) {
                    (queue.is_paused, queue.last_error) = (true, Some(error));
                }
                self.renew_soon(step);
                return self.serve(step, id);
            }
            // A request after the deadline does not join the ledger's queue.
            Status::Busy | Status::LockDelay => outlasts_outages,
            status => status == Status::Timeout,
        };
        match wait.and_then(|wait| self.remove_wait(step, wait)) {
            Some((caller, keys)) if is_timeout => step.effects.push(Effect::TimedOut(caller, keys)),
            Some((caller, _)) => step.effects.push(Effect::Complete(caller, Err(error))),
            None => self.serve(step, id),
        }
    }

    /// Puts a wait whose claim has failed back into its queue, at its old position.
    pub(super) fn rejoin(&mut self, step: &mut Step<C>, id: AcquireId, error: Error) {
        let Some(queue) = self.waits.get(&id).map(|wait| wait.queue.clone()) else { return };
        self.join(id, queue.clone());
        self.fail_or_pause(step, &queue, Some(id), error);
    }

    /// Removes a wait, and cancels what only it needed. Returns its caller and its keys.
    pub(super) fn remove_wait(
        &mut self,
        step: &mut Step<C>,
        id: AcquireId,
    ) -> Option<(C, Vec<Key>)> {
        let wait = self.waits.remove(&id)?;
        self.timers.remove(&(wait.due_ns, id));
        if let Some(claim) = &wait.claim {
            self.cancel_request(step, &claim.op);
        }
        if self.queues.get_mut(&wait.queue).is_some_and(|queue| queue.waits.remove(&id)) {
            self.serve(step, &wait.queue);
        }
        Some((wait.caller, wait.request.keys))
    }

    /// Fails a wait. Returns false if it has already ended.
    pub(in crate::node::session) fn fail_wait(
        &mut self,
        step: &mut Step<C>,
        id: AcquireId,
        error: Error,
    ) -> bool {
        let Some((caller, _)) = self.remove_wait(step, id) else { return false };
        step.effects.push(Effect::Complete(caller, Err(error)));
        true
    }

    pub(super) fn fail_waits(
        &mut self,
        step: &mut Step<C>,
        error: &Error,
        is_affected: impl Fn(&LockRequest) -> bool,
    ) {
        let affected = self.waits.iter().filter(|(_, wait)| is_affected(&wait.request));
        for id in affected.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.fail_wait(step, id, error.clone());
        }
    }

    /// Fails all present and future waits, because the session or its node can no longer be used.
    pub(in crate::node::session) fn refuse(&mut self, step: &mut Step<C>, error: &Error) {
        self.refusal = Some(error.clone());
        self.fail_waits(step, error, |_| true);
    }

    /// Lets the selected queues send requests again.
    pub(super) fn resume_queues(&mut self, step: &mut Step<C>, is_selected: fn(&Queue) -> bool) {
        let mut ids = Vec::new();
        for (id, queue) in self.queues.iter_mut().filter(|(_, queue)| is_selected(queue)) {
            queue.is_paused = false;
            ids.push(id.clone());
        }
        ids.iter().for_each(|id| self.serve(step, id));
    }

    /// Forgets the slots and claims of a ledger session that is ending.
    pub(super) fn drop_slots(&mut self) {
        for (id, wait) in &mut self.waits {
            if wait.claim.take().is_some() {
                self.queues.entry(wait.queue.clone()).or_default().waits.insert(*id);
            }
        }
        self.queues.retain(|_, queue| {
            (queue.slots, queue.withdrawn) = (Vec::new(), 0);
            !queue.waits.is_empty()
        });
    }

    /// Returns how long a response may take before the cluster counts as unavailable. Without this
    /// allowance, a timeout below the round-trip time would fail even for a free lock.
    pub(in crate::node::session) fn response_wait(&self) -> Duration {
        if !self.has_opened {
            // The latency is unknown, and a new connection takes several round trips.
            return self.settings.request_timeout;
        }
        (self.latency * 4).max(RESPONSE_WAIT_MIN).min(self.settings.request_timeout)
    }

    /// Reads the locks of the waits that are overdue, and fails those that have had no response.
    pub(super) fn advance_due_waits(&mut self, step: &mut Step<C>, is_link_down: bool) {
        let (now_ns, response_wait_ns) = (step.now.boottime_ns, nanos(self.response_wait()));
        let mut overdue = BTreeSet::new();
        while let Some(&(_, id)) = self.timers.first().filter(|(due_ns, _)| *due_ns <= now_ns) {
            self.set_timer(id, u64::MAX);
            let Some(wait) = self.waits.get(&id) else { continue };
            let queue = self.queues.get(&wait.queue);
            let deadline_ns = match wait.request.timeout {
                _ if !wait.request.outlasts_outages => None,
                None if self.has_opened => continue,
                timeout => timeout.map(|time| wait.started.boottime_ns.saturating_add(nanos(time))),
            };
            let progress_ns = match &wait.claim {
                Some(claim) => claim.sent.boottime_ns,
                None => queue.map_or(0, |queue| queue.granted_ns),
            };
            let give_up_ns = |at: u64| at.max(progress_ns) + response_wait_ns;
            let Some(deadline_ns) =
                deadline_ns.filter(|at| !is_link_down && now_ns < give_up_ns(*at))
            else {
                let error = queue.and_then(|queue| queue.last_error.clone());
                let ended = self.remove_wait(step, id);
                step.effects
                    .extend(ended.map(|(caller, keys)| Effect::Unreachable(caller, keys, error)));
                continue;
            };
            if wait.claim.is_none()
                && self.open().is_some()
                && let Some(queue) = self.queues.get_mut(&wait.queue)
            {
                queue.overdue.push(id);
                overdue.insert(wait.queue.clone());
            }
            // The earlier reads may be unanswered, so the interval doubles.
            let next_read_ns = now_ns + READ_INTERVAL_NS.max(now_ns.saturating_sub(deadline_ns));
            self.set_timer(id, next_read_ns.min(give_up_ns(deadline_ns)));
        }
        overdue.iter().for_each(|queue| self.read_lock(step, queue));
    }

    /// Reads the lock of a queue for its overdue waits, unless a recent read is unanswered.
    fn read_lock(&mut self, step: &mut Step<C>, id: &QueueId) {
        let (Some(queue), sent_ns) = (self.queues.get_mut(id), step.now.boottime_ns) else {
            return;
        };
        let Some(head) = queue.waits.first().and_then(|head| self.waits.get(head)) else { return };
        if queue.overdue.is_empty()
            || queue.read_ns.is_some_and(|at| sent_ns < at + READ_INTERVAL_NS)
        {
            return;
        }
        queue.read_ns = Some(sent_ns);
        let waits = std::mem::take(&mut queue.overdue);
        for key in &head.request.keys {
            let read = Read::Lock { queue: id.clone(), waits: waits.clone(), sent_ns };
            step.effects.push(Effect::Query(Query::Lock(key.clone()), read));
        }
    }

    /// Starts the next read of a queue, if the read that was sent at `sent_ns` was its latest.
    pub(super) fn end_read(&mut self, step: &mut Step<C>, id: &QueueId, sent_ns: u64) {
        let queue = self.queues.get_mut(id);
        if queue.and_then(|queue| queue.read_ns.take_if(|at| *at == sent_ns)).is_some() {
            self.read_lock(step, id);
        }
    }

    /// Times out the overdue waits of a queue if `lock` is unavailable to them.
    pub(super) fn time_out_if_busy(
        &mut self,
        step: &mut Step<C>,
        id: &QueueId,
        overdue: &[AcquireId],
        lock: &LockView,
    ) {
        let Some(queue) = self.queues.get(id) else { return };
        let Some(head) = queue.waits.first().and_then(|head| self.waits.get(head)) else { return };
        // A lock that can be shared has turned a request away only if somebody waits for it.
        let conflicts =
            head.request.options.mode == LockMode::Exclusive || !lock.waiters.is_empty();
        let session = self.id();
        let waiting = lock.waiters.iter().filter(|waiter| waiter.session == session).count();
        // Even a lock without a holder is busy while an earlier request for several keys waits.
        let is_queued = waiting > 0 && matches!(id, QueueId::Common { .. });
        if lock.delay_ms == 0 && !is_queued && (lock.holders.is_empty() || !conflicts) {
            return;
        }
        // A grant of this session that no caller has yet may be on its way to the oldest waits.
        let own_holders = lock.holders.iter().filter(|holder| holder.session == session);
        let unclaimed = own_holders.filter(|holder| step.grants.any_ttl_ns(holder.token).is_none());
        let unanswered = (queue.slots.len() + queue.withdrawn).saturating_sub(waiting);
        let on_their_way = unclaimed.count().min(unanswered);
        let Some(first_busy) = queue.waits.iter().nth(on_their_way) else { return };
        let is_busy = |wait: &&AcquireId| *wait >= first_busy && queue.waits.contains(wait);
        let error = timeout_error_for(lock, session);
        for wait in overdue.iter().filter(is_busy).copied().collect::<Vec<_>>() {
            self.fail_wait(step, wait, error.clone());
        }
    }
}
