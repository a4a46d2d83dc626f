//! [`ExitTracker`]: a server's own exit lock, and the proof of its predecessor's exit.

use std::time::Duration;

use crate::base::LocalTime;
use crate::ledger::replication::{ExitLock, ProcessIdentity, ProcessState};
use crate::node::exit_lock::ExitDirectory;
use crate::node::session::Session;
use crate::replication::ReplicationDriver;

/// Interval at which a server checks that its file still exists, so that its status stays true.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct ExitTracker {
    directory: Option<ExitDirectory>,
    own: Option<ExitLock>,
    next_check: LocalTime,
}

impl ExitTracker {
    pub(super) fn new(session: &Session, is_server: bool) -> ExitTracker {
        let directory = session.context.exit_directory.clone().filter(|_| is_server);
        let own = directory.as_ref().and_then(|directory| match directory.lock() {
            Ok(lock) => Some(lock),
            Err(error) => {
                tracing::warn!(%error, "an exit of this server will not be noticed; set exit_dir");
                None
            }
        });
        ExitTracker { directory, own, next_check: LocalTime::default() }
    }

    /// Stops registering the lock, because a copy of this machine may hold it too.
    pub(super) fn disown(&mut self) {
        self.own = None;
        self.next_check = LocalTime::default();
    }

    /// Passes the lock and any proof to the driver. `predecessor` is another process that is
    /// registered under this node's name.
    pub(super) fn update(
        &mut self,
        driver: &mut ReplicationDriver,
        predecessor: Option<ProcessIdentity>,
        now: LocalTime,
    ) {
        let Some(directory) = &self.directory else { return };
        if now >= self.next_check {
            self.next_check = now + CHECK_INTERVAL;
            let is_visible = |lock: &ExitLock| directory.state_of(*lock) == ProcessState::Running;
            driver.set_exit_lock(self.own.filter(is_visible));
        }
        if let Some(lock) = predecessor.and_then(|process| process.exit_lock)
            && directory.state_of(lock) == ProcessState::Exited
        {
            driver.set_exited(lock);
        }
    }
}
