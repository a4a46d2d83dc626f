//! The fault that rolls one machine's data directory back, and the check that tokens survive it.
//!
//! It is not among the random faults of a round. If the other members cannot expose the rollback,
//! leases and ticks revert, which the other checks would rightly report.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Deployment;
use crate::base::sync::lock;
use crate::base::{Result, Token};
use crate::store::crash_disk::CrashDisk;

/// A copy of a machine's data directory, as a volume snapshot takes it from a running process.
pub struct Backup {
    name: &'static str,
    disk: CrashDisk,
    open_count: u64,
}

impl Deployment {
    pub fn back_up(&self, name: &'static str) -> Backup {
        self.trace.record(format_args!("back up {name}"));
        let machine = self.machine(name);
        Backup { name, disk: lock(&machine.disk).copy(), open_count: *lock(&machine.boots) }
    }

    /// Kills the machine's process, and replaces its data directory. No marker file reveals that.
    pub fn roll_back(&self, Backup { name, disk, open_count }: Backup) {
        self.trace.record(format_args!("fault: rollback {name}"));
        self.counts.record("rollback");
        let machine = self.machine(name);
        machine.kill(self, CrashDisk::kill_process);
        *lock(&machine.disk) = disk;
        *lock(&machine.boots) = open_count;
    }
}

/// The highest token that any process has received, as a fenced resource would remember it.
#[derive(Default)]
pub struct HighestToken(AtomicU64);

impl HighestToken {
    pub fn get(&self) -> Token {
        Token(self.0.load(Relaxed))
    }

    /// Checks that `acquire` returns a higher token than every call that ended before it began.
    pub fn check(&self, acquire: impl FnOnce() -> Result<Token>) -> Result<Token> {
        let highest = self.get();
        let token = acquire()?;
        assert!(token > highest, "token {token} was granted after token {highest}");
        self.0.fetch_max(token.0, Relaxed);
        Ok(token)
    }
}
