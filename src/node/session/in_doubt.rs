//! Retries of requests whose outcome is unknown. The engine never retries a release itself.
//!
//! A request is in doubt if its response was lost to a leader failure, quorum loss or disconnect.
//! The caller sees an error and assumes that it holds nothing. However, the ledger may still record
//! a lock, and session renewals would keep that lock alive. After each successful renewal, the
//! session therefore cancels in-doubt acquisitions and resends in-doubt releases, until the ledger
//! responds. A release names its token, so repeating it is idempotent.
//!
//! A Raft leader may also acknowledge a release before committing it. If that leader then fails,
//! the release can be lost. The session therefore verifies later that the grant has ended, and
//! releases the grant again if it has not.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::state::{InDoubtRequest, SessionState};
use super::window::Requester;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::base::{Error, Key, Moment, Result, SessionId, Status, Token};
use crate::engine::{Completion, GRANTS_PER_QUERY};
use crate::ledger::{GrantId, GrantStatus, Op, Outcome, Query, QueryResult, Rejection, Request};

/// Delay before an acknowledged release is verified. Unless the leader fails, every member applies
/// the release within this delay.
const CONFIRM_AFTER_NS: u64 = 400 * NS_PER_MS;

/// Maximum number of releases and cancellations that a session sends at once. More could fill the
/// queues that it shares with other sessions.
pub(super) const CLEANUPS_IN_FLIGHT_MAX: usize = 2_048;

/// Acknowledged releases that are not known to have committed. A release is added to `recent`. Each
/// check queries the ledger for the releases in `aged`, then moves `recent` to `aged`. One query
/// thus covers many releases, each of which is at least [`CONFIRM_AFTER_NS`] old.
#[derive(Default)]
pub(super) struct UnconfirmedReleases {
    recent: Vec<GrantId>,
    aged: Vec<GrantId>,
    /// Time at which `aged` is checked, in BOOTTIME ns.
    due_ns: u64,
}

/// Returns whether a request that failed with this error may have taken effect.
pub(super) fn in_doubt(error: &Error) -> bool {
    error.status() == Status::Unavailable
}

impl SessionState {
    /// Returns whether a release or a cancellation is retried after this error. A full queue
    /// or a refused connection rejects the request for certain, but nobody else would repeat it.
    pub(super) fn retries_after(&self, error: &Error) -> bool {
        in_doubt(error)
            || (matches!(error.status(), Status::Limit | Status::Refused)
                && self.context.engine.outcome_may_be_unknown())
    }

    /// Queues a request for retry after the next successful renewal, and schedules that renewal
    /// early.
    pub(super) fn retry_later(&self, request: InDoubtRequest) {
        self.in_doubt().push(request);
        self.renew_soon();
    }

    /// Retries the in-doubt requests. Called when a renewal shows that the cluster is reachable.
    pub(super) fn retry_in_doubt(self: &Arc<SessionState>) {
        let mut queued = self.in_doubt();
        let kept = queued.len().saturating_sub(CLEANUPS_IN_FLIGHT_MAX);
        let requests = queued.split_off(kept);
        drop(queued);
        if kept > 0 {
            self.renew_soon();
        }
        for in_doubt_request in requests {
            match in_doubt_request {
                InDoubtRequest::Acquire(requester, keys, req) => {
                    self.cancel_in_doubt(requester, keys, req)
                }
                InDoubtRequest::Release(key, token) => self.release_lost(key, token),
                #[cfg(feature = "cluster")]
                InDoubtRequest::Deregistration(session, op) => {
                    self.retry_deregistration(session, op)
                }
            }
        }
    }

    /// Submits a deregistration, retrying until the ledger responds or the session ends. Otherwise
    /// the ledger would wait for a closed catalog host, or assign runs to a closed orchestrator.
    /// `first_result` receives the result of the first attempt.
    #[cfg(feature = "cluster")]
    pub(crate) fn deregister(
        self: &Arc<SessionState>,
        session: SessionId,
        op: Op,
        first_result: Completion,
    ) {
        let (state, retry) = (self.clone(), InDoubtRequest::Deregistration(session, op.clone()));
        let done = move |result: Result<Outcome>| {
            if result.as_ref().is_err_and(|e| state.retries_after(e)) && state.id() == session {
                state.retry_later(retry);
            }
            first_result(result);
        };
        self.context.engine.submit_op(session, op, Box::new(done));
    }

    #[cfg(feature = "cluster")]
    fn retry_deregistration(self: &Arc<SessionState>, session: SessionId, op: Op) {
        // `Leave` names only the session, so it must wait while a later orchestrator uses it.
        let is_leave = op == Op::from(crate::ledger::schedules::OrchOp::Leave);
        if is_leave && self.has_orchestrator.load(SeqCst) {
            self.in_doubt().push(InDoubtRequest::Deregistration(session, op));
        } else {
            self.deregister(session, op, Box::new(drop));
        }
    }

    /// Releases a grant, retrying until the ledger responds. `first_result` receives the result of
    /// the first attempt.
    pub(super) fn release_with_retry(
        self: &Arc<SessionState>,
        session: SessionId,
        key: Key,
        token: Token,
        first_result: Completion,
    ) {
        let (state, op) = (self.clone(), Op::Release { key: key.clone(), token });
        self.context.releases_in_flight.fetch_add(1, SeqCst);
        let done = Box::new(move |result: Result<Outcome>| {
            state.context.releases_in_flight.fetch_sub(1, SeqCst);
            match &result {
                // If the session has ended, its locks were released with it.
                Err(e) if state.retries_after(e) && state.id() == session => {
                    state.retry_later(InDoubtRequest::Release(key, token));
                }
                Ok(Outcome::Rejected(Rejection::OutcomeEvicted)) => {
                    state.retry_later(InDoubtRequest::Release(key, token));
                    return first_result(Err(Rejection::OutcomeEvicted.into()));
                }
                Ok(Outcome::Released) => state.confirm_later(GrantId { session, key, token }),
                Ok(_) | Err(_) => {}
            }
            first_result(result);
        });
        self.context.engine.submit_op(session, op, done);
    }

    /// Releases a grant that the host no longer holds, but that the ledger may still record.
    pub(super) fn release_lost(self: &Arc<SessionState>, key: Key, token: Token) {
        let session = self.id();
        if session.0 != 0 {
            self.release_with_retry(session, key, token, Box::new(|_| {}));
        }
    }

    fn confirm_later(&self, grant: GrantId) {
        if !self.context.engine.outcome_may_be_unknown() {
            return;
        }
        let mut releases = lock(&self.unconfirmed);
        let was_idle = releases.recent.is_empty() && releases.aged.is_empty();
        releases.recent.push(grant);
        drop(releases);
        if was_idle {
            self.wake_keeper();
        }
    }

    /// Checks the acknowledged releases that are due. Returns the time until the next check, in ns.
    pub(super) fn confirm_releases(self: &Arc<SessionState>, now: Moment) -> u64 {
        let mut releases = lock(&self.unconfirmed);
        if releases.recent.is_empty() && releases.aged.is_empty() {
            return u64::MAX;
        }
        if now.boottime_ns < releases.due_ns {
            return releases.due_ns - now.boottime_ns;
        }
        let recent = std::mem::take(&mut releases.recent);
        let mut due = std::mem::replace(&mut releases.aged, recent);
        releases.due_ns = now.boottime_ns + CONFIRM_AFTER_NS;
        drop(releases);
        // If the session has been reopened under a new ID, the old ID's grants have already ended.
        due.retain(|grant| grant.session == self.id());
        for page in due.chunks(GRANTS_PER_QUERY) {
            let (state, grants) = (self.clone(), page.to_vec());
            let done = move |result: Result<QueryResult>| {
                let statuses = match result {
                    Ok(QueryResult::Grants(statuses)) => statuses,
                    _ => vec![GrantStatus::Unknown; grants.len()],
                };
                for (grant, status) in grants.into_iter().zip(statuses) {
                    match status {
                        GrantStatus::Ended => {}
                        // The queried member lags and has not applied the grant yet, so it cannot
                        // tell whether the release committed. Check again later.
                        GrantStatus::Unknown => state.confirm_later(grant),
                        GrantStatus::Held | GrantStatus::Revoked => {
                            state.release_lost(grant.key, grant.token);
                        }
                    }
                }
            };
            self.context.engine.query_async(Query::Grants(page.to_vec()), Box::new(done));
        }
        CONFIRM_AFTER_NS
    }

    /// Cancels request `req`. The cancellation releases any locks that were granted to the request.
    pub(super) fn cancel_in_doubt(
        self: &Arc<SessionState>,
        requester: Requester,
        keys: Vec<Key>,
        req: u64,
    ) {
        let (state, session) = (self.clone(), self.id());
        let op = Op::Cancel { keys: keys.clone(), req };
        let done = Box::new(move |result: Result<Outcome>| match result {
            Err(e) if state.retries_after(&e) && state.id() == session => {
                state.retry_later(InDoubtRequest::Acquire(requester, keys, req))
            }
            Ok(Outcome::Cancelled { was_granted: true }) => {
                tracing::info!(
                    session = state.name(),
                    "released a lock whose grant response was lost"
                );
            }
            Ok(_) | Err(_) => {}
        });
        self.submit_for(requester, Request { session, seq: 0, op }, done);
    }
}

/// Virtual-time tests of requests that are lost, rejected or delayed on their way to the ledger.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Mutex;
    use std::time::Duration;

    use super::*;
    use crate::base::{Config, NodeId, SeededRng, VirtualClock};
    use crate::engine::{
        Backend, Engine, EngineKind, KeyWatch, LedgerReader, LocalRead, MemoryEngine,
        QueryCompletion,
    };
    use crate::ledger::{KeyPattern, LockView, Params};
    use crate::node::{Env, LockOptions, Node};

    #[derive(Default)]
    struct Faults {
        /// Number of upcoming releases that the backend acknowledges but does not execute.
        lost_releases: u32,
        /// Number of upcoming queries that return `GrantStatus::Unknown`, as a lagging member
        /// would.
        lagging_queries: u32,
        releases_seen: u32,
        /// Number of upcoming releases and cancellations that a full queue rejects.
        rejected_cleanups: u32,
        /// If set, the next acquire or component operation is executed, but fails with this status.
        next_error: Option<Status>,
        /// If set, responses to acquires are kept here instead of being delivered.
        withheld: Option<Vec<(Completion, Result<Outcome>)>>,
    }

    struct LossyBackend(MemoryEngine, Arc<Mutex<Faults>>);

    impl std::fmt::Debug for LossyBackend {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            self.0.fmt(f)
        }
    }

    fn take_one(count: &mut u32) -> bool {
        std::mem::replace(count, count.saturating_sub(1)) > 0
    }

    impl LedgerReader for LossyBackend {
        fn query(&self, query: Query) -> Result<QueryResult> {
            self.0.query(query)
        }
    }

    impl Backend for LossyBackend {
        fn kind(&self) -> EngineKind {
            EngineKind::Standalone
        }

        fn submit(&self, request: &Request, done: Completion) {
            let is_release = matches!(request.op, Op::Release { .. });
            lock(&self.1).releases_seen += u32::from(is_release);
            if is_release && take_one(&mut lock(&self.1).lost_releases) {
                return done(Ok(Outcome::Released));
            }
            let is_cleanup = is_release || matches!(request.op, Op::Cancel { .. });
            if is_cleanup && take_one(&mut lock(&self.1).rejected_cleanups) {
                return done(Err(Status::Limit.into()));
            }
            if matches!(request.op, Op::Acquire { .. } | Op::Component(_)) {
                let error = lock(&self.1).next_error.take();
                if let Some(status) = error {
                    self.0.submit(request, Box::new(drop));
                    return done(Err(status.into()));
                }
                if let Some(withheld) = &mut lock(&self.1).withheld {
                    return withheld.push((done, self.0.execute(request)));
                }
            }
            self.0.submit(request, done);
        }

        fn query_async(&self, query: Query, done: QueryCompletion) {
            if let Query::Grants(grants) = &query
                && take_one(&mut lock(&self.1).lagging_queries)
            {
                return done(Ok(QueryResult::Grants(vec![GrantStatus::Unknown; grants.len()])));
            }
            self.0.query_async(query, done);
        }

        fn close(&self) {
            self.0.close();
        }

        fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
            self.0.lock_local(key)
        }

        fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
            self.0.watch(pattern)
        }
    }

    struct LossyNode {
        node: Node,
        clock: VirtualClock,
        faults: Arc<Mutex<Faults>>,
    }

    impl LossyNode {
        fn open(faults: Faults) -> LossyNode {
            let (faults, clock) =
                (Arc::new(Mutex::new(faults)), VirtualClock::new(1_000_000_000_000));
            let rng = Box::new(SeededRng::new(7));
            let env = Env { clock: Arc::new(clock.clone()), rng, manual: true };
            let node = Node::open_with_engine(&Config::new(), env, |sink| {
                let memory = MemoryEngine::new(Params::default(), Arc::new(clock.clone()), sink);
                Ok((Engine::boxed(LossyBackend(memory, faults.clone())), NodeId::new("n")?))
            });
            LossyNode { node: node.unwrap(), clock, faults }
        }

        fn run_for_seconds(&self, seconds: u32) {
            for _ in 0..10 * seconds {
                self.node.step();
                self.clock.advance(100 * NS_PER_MS);
            }
        }

        fn acquire(&self, key: &[u8]) -> Result<Token> {
            self.node.session().try_acquire_token(key, &LockOptions::default())
        }

        fn holder(&self, key: &[u8]) -> Option<Token> {
            self.node.session().holder(key).unwrap().map(|holder| holder.token)
        }
    }

    #[test]
    fn acknowledged_release_is_retried_until_it_commits() {
        for (lost_releases, lagging_queries) in [(0, 0), (1, 0), (2, 0), (1, 2)] {
            let rig =
                LossyNode::open(Faults { lost_releases, lagging_queries, ..Faults::default() });
            let (released, kept) =
                (rig.acquire(b"released").unwrap(), rig.acquire(b"kept").unwrap());
            rig.node.session().release(b"released", released).unwrap();
            rig.run_for_seconds(4);
            assert_eq!(rig.holder(b"released"), None);
            assert_eq!(rig.holder(b"kept"), Some(kept));
            assert_eq!(lock(&rig.faults).releases_seen, lost_releases + 1);
        }
    }

    #[test]
    fn cleanup_is_retried_after_a_full_queue_rejects_it() {
        let abandonments: [fn(&LossyNode); 3] = [
            |rig| rig.node.session().release_later(b"a", rig.acquire(b"a").unwrap()),
            |rig| _ = rig.node.session().release(b"a", rig.acquire(b"a").unwrap()).unwrap_err(),
            |rig| {
                lock(&rig.faults).next_error = Some(Status::Unavailable);
                rig.acquire(b"a").unwrap_err();
            },
        ];
        for abandon in abandonments {
            let rig = LossyNode::open(Faults { rejected_cleanups: 2, ..Faults::default() });
            abandon(&rig);
            assert!(rig.holder(b"a").is_some());
            rig.run_for_seconds(1);
            assert_eq!(rig.holder(b"a"), None);
        }
    }

    #[test]
    fn audit_releases_only_grants_without_an_owner() {
        for status in [Status::Limit, Status::Forbidden, Status::Internal] {
            let rig = LossyNode::open(Faults { next_error: Some(status), ..Faults::default() });
            rig.acquire(b"orphan").unwrap_err();
            let owned = rig.acquire(b"owned").unwrap();
            lock(&rig.faults).withheld = Some(Vec::new());
            let options = LockOptions::default();
            rig.node
                .session()
                .submit_acquire(b"in flight", &options, None, Box::new(drop))
                .unwrap();
            assert!(rig.holder(b"orphan").is_some());
            rig.run_for_seconds(11);
            assert_eq!(rig.holder(b"orphan"), None);
            assert_eq!(rig.holder(b"owned"), Some(owned));
            assert!(rig.holder(b"in flight").is_some());
        }
    }

    #[test]
    fn inherited_locks_are_released_unless_the_host_collects_them() {
        for collects in [false, true] {
            let (rig, ttl) = (LossyNode::open(Faults::default()), Duration::from_secs(10));
            let old = rig.node.open_session("old", ttl).unwrap();
            old.try_acquire_token(b"a", &LockOptions::default()).unwrap();
            let new = rig.node.take_over("new", ttl, old.secret().unwrap(), true).unwrap();
            rig.run_for_seconds(55);
            assert!(rig.holder(b"a").is_some());
            if collects {
                assert_eq!(new.inherited().unwrap().len(), 1);
            }
            rig.run_for_seconds(20);
            assert_eq!(rig.holder(b"a").is_some(), collects);
        }
    }

    #[test]
    fn release_all_keeps_the_grant_that_it_passes_to_a_waiter() {
        let rig = LossyNode::open(Faults::default());
        let session = rig.node.session();
        session.state.start_audits();
        rig.acquire(b"a").unwrap();
        session.submit_acquire(b"a", &LockOptions::default(), None, Box::new(drop)).unwrap();
        assert_eq!(session.release_all().unwrap(), 1);
        rig.run_for_seconds(11);
        assert!(session.is_held_locally(rig.holder(b"a").unwrap()));
    }

    #[test]
    fn granter_survives_a_promotion_in_doubt_and_releases_its_lock_on_drop() {
        let (rig, ttl) = (LossyNode::open(Faults::default()), Duration::from_secs(10));
        let granter = rig.node.granter(b"granter", ttl, None).unwrap();
        granter.promote(b"lease", "a", None).unwrap();
        lock(&rig.faults).next_error = Some(Status::Unavailable);
        granter.promote(b"lease", "b", None).unwrap_err();
        assert_eq!(granter.heartbeat(b"lease", ttl, Some(1)).unwrap().holder, "b");
        drop(granter);
        assert_eq!(rig.holder(b"granter"), None);
    }

    #[test]
    fn claim_stays_in_doubt_after_a_rejected_retry() {
        let rig = LossyNode::open(Faults::default());
        for status in [Status::Unavailable, Status::Expired] {
            lock(&rig.faults).next_error = Some(status);
            assert_eq!(rig.node.once(b"job", 1).unwrap_err().status(), status);
        }
        rig.node.once(b"job", 1).unwrap();
    }
}
