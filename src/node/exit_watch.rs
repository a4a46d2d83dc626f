//! [`ExitWatch`]: a member's thread that reports the exit of the servers on its machine.
//!
//! The thread polls, because only a signal could end a blocking flock(2) when the node closes. It
//! repeats a report until the member's copy of the ledger shows its effect.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::exit_lock::{ExitDirectory, ExitProbe};
use super::session::Session;
use super::wake::WakeSignal;
use crate::base::sync::lock;
use crate::base::thread::{self, JoinHandle};
use crate::base::{Result, SessionId, process};
use crate::consensus::ConsensusHandle;
use crate::ledger::replication::{ExitLock, ProcessObservation, ProcessState, ReplicationOp};

/// Interval between tests of an exit lock.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Interval between reads of the servers' rows, and between repetitions of a report.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

struct LocalServer {
    node: String,
    lock: ExitLock,
    probe: ExitProbe,
    watcher: Option<SessionId>,
    /// What this member has last reported.
    reported: Option<ProcessState>,
}

pub(super) struct ExitWatch {
    wake: Arc<WakeSignal>,
    thread: Mutex<Option<JoinHandle>>,
}

impl ExitWatch {
    /// Returns `None` unless the node is a member of a cluster, and has an `exit_dir`.
    pub(super) fn start(session: &Session) -> Result<Option<ExitWatch>> {
        let context = &session.context;
        let member = context.engine.as_cluster().and_then(|cluster| cluster.member());
        let Some((member, directory)) = member.zip(context.exit_directory.clone()) else {
            return Ok(None);
        };
        let wake = Arc::<WakeSignal>::default();
        let watcher = Watcher {
            session: session.clone(),
            ledger: member.consensus().handle(),
            directory,
            wake: wake.clone(),
            servers: Vec::new(),
        };
        let thread = process::spawn("tenure-exits", move || watcher.run())?;
        Ok(Some(ExitWatch { wake, thread: Mutex::new(Some(thread)) }))
    }

    pub(super) fn stop(&self) {
        self.wake.stop();
        let thread = lock(&self.thread).take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that watches for exits panicked");
        }
    }
}

struct Watcher {
    session: Session,
    ledger: ConsensusHandle,
    directory: ExitDirectory,
    wake: Arc<WakeSignal>,
    servers: Vec<LocalServer>,
}

impl Watcher {
    fn run(mut self) {
        while self.session.context.check().is_ok() {
            self.refresh();
            let refreshed_at = thread::now();
            self.report(|_| true);
            // If several members share the machine, one of them is enough to poll a lock.
            let own = self.session.id();
            let is_polled = |server: &LocalServer| {
                server.watcher.map_or(server.reported.is_some(), |watcher| watcher == own)
            };
            let interval =
                if self.servers.iter().any(is_polled) { POLL_INTERVAL } else { REFRESH_INTERVAL };
            loop {
                if !self.wake.wait(interval) {
                    return;
                }
                self.report(is_polled);
                if thread::now() - refreshed_at >= REFRESH_INTERVAL {
                    break;
                }
            }
        }
    }

    /// Finds the registered processes on this machine.
    fn refresh(&mut self) {
        let machine = self.directory.machine();
        let rows = self.ledger.read_local(|ledger| {
            ledger.with_table(|table| {
                let local = table.nodes.values().filter_map(|row| {
                    let lock = row.spec.process.exit_lock?;
                    (Some(lock.machine) == machine).then(|| (row.name.clone(), lock, row.watcher))
                });
                Vec::from_iter(local)
            })
        });
        let mut old = std::mem::take(&mut self.servers);
        for (node, lock, watcher) in rows.unwrap_or_default() {
            if ExitDirectory::is_own(lock) {
                continue;
            }
            let index = old.iter().position(|server| server.lock == lock);
            let open = index.map(|index| old.swap_remove(index).probe);
            let probe = open
                .filter(|probe| self.directory.test(probe) != ProcessState::Unknown)
                .unwrap_or_else(|| self.directory.probe(lock));
            self.servers.push(LocalServer { node, lock, probe, watcher, reported: None });
        }
    }

    /// Tests the locks of some servers, and reports what the ledger does not know.
    fn report(&mut self, includes: impl Fn(&LocalServer) -> bool) {
        let session = self.session.id();
        let mut news = Vec::new();
        for server in self.servers.iter_mut().filter(|server| includes(server)) {
            let state = self.directory.test(&server.probe);
            let is_news = match state {
                ProcessState::Running => server.watcher.is_none(),
                ProcessState::Exited => true,
                ProcessState::Unknown => server.watcher == Some(session),
            };
            if is_news && server.reported.replace(state) != Some(state) {
                news.push(ProcessObservation {
                    node: server.node.clone(),
                    lock: server.lock,
                    state,
                });
            }
        }
        for op in news.into_iter().map(ReplicationOp::Observe) {
            self.session.context.engine.submit_op(session, op, Box::new(drop));
        }
    }
}
