//! Follows what the ledger holds for this orchestrator's session: its attempts, the requests
//! for targets, and whether there is a driver.

use std::sync::Arc;

use super::OrchestratorCore;
use super::reads::{QueryProgress, WatchedQuery};
use crate::base::SessionId;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::ledger::schedules::{OrchQuery, OrchQueryResult, WorkerQuery, schedules_watch_key};

/// Interval between reads while nothing changes, in case an announcement or an answer was lost.
const POLL_INTERVAL_NS: u64 = 1_000 * NS_PER_MS;

/// The reads of one ledger session. A new session starts afresh.
pub(super) struct SessionView {
    session: SessionId,
    query: WatchedQuery,
    /// When the last read began, in BOOTTIME ns.
    read_ns: u64,
    pub(super) may_drive: bool,
    pub(super) has_driver: bool,
}

impl OrchestratorCore {
    /// Reads the session's state if that is due, and applies what has arrived. Returns the time
    /// until the next call is due, in ns.
    pub(super) fn follow_ledger(self: &Arc<Self>) -> u64 {
        let session = self.session.id();
        let current = &mut lock(&self.follower).view;
        current.take_if(|view| view.session != session);
        if session == SessionId::default() {
            return u64::MAX;
        }
        let view = current.get_or_insert_with(|| SessionView {
            session,
            query: WatchedQuery::new(self, schedules_watch_key(Some(session))),
            read_ns: 0,
            may_drive: false,
            has_driver: true,
        });
        loop {
            let now_ns = self.now().boottime_ns;
            if now_ns >= view.read_ns + POLL_INTERVAL_NS {
                view.query.invalidate();
            }
            let adopted = self.session.state.adopted();
            let after = adopted.and_then(|(by, token)| (by == session).then_some(token));
            let progress = view.query.poll(self, || {
                view.read_ns = now_ns;
                OrchQuery::Worker(WorkerQuery { session, after })
            });
            let read = match progress {
                QueryProgress::Ready(OrchQueryResult::Worker(read)) => read,
                QueryProgress::Failed(retry_ns) => return retry_ns,
                // A manual orchestrator is due only for work, so that virtual time can leap.
                QueryProgress::Current if !self.manual => {
                    return view.read_ns + POLL_INTERVAL_NS - now_ns;
                }
                _ => return u64::MAX,
            };
            (view.may_drive, view.has_driver) = (read.may_drive, read.has_driver);
            self.report_time_if_due(read.needs_report);
            let adopted = read.new_runs.last().map_or(after, |run| run.token);
            self.session.state.set_adopted(adopted.map(|token| (session, token)));
            if read.attempts.last().is_some_and(|attempt| Some(attempt.token) > adopted) {
                view.query.invalidate();
            }
            let mut state = self.worker.lock();
            if let Some(recovery) = read.recovery {
                state.declarations.follow(recovery, read.recovered_revision);
            }
            state.targets.add_requests(read.listings);
            state.reconcile(session, &read.attempts, read.new_runs);
        }
    }
}
