//! Reaping and signalling the processes of a job.

use std::collections::HashSet;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};

use super::{OnLoss, StopPolicy, platform};

/// A descendant of this process.
pub struct Descendant {
    pub pid: Pid,
    /// Whether the descendant is a direct child of this process.
    pub is_child: bool,
}

/// The children of this process: the *first child*, which this process started, and the orphans
/// that it has adopted.
pub struct Children {
    first: Pid,
    first_status: Option<ExitStatus>,
}

impl Children {
    pub fn new(first: Pid) -> Children {
        Children { first, first_status: None }
    }

    /// Reaps the children that have exited, and returns whether any remain.
    pub fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.first => {
                    self.first_status.get_or_insert(ExitStatus::from_raw(status.as_raw()));
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    /// Returns the exit status of the first child, once it has been reaped.
    pub fn status(&self) -> Option<ExitStatus> {
        self.first_status
    }

    /// Signals the first child. Does nothing once that child has been reaped, because its ID may
    /// have been reused.
    pub fn signal_first(&self, signal: Signal) {
        if self.first_status.is_none() {
            send(self.first, signal);
        }
    }

    /// Returns all descendants. The first child is included even if /proc is not mounted.
    fn descendants(&self) -> impl Iterator<Item = Descendant> {
        let first = Descendant { pid: self.first, is_child: true };
        self.first_status.is_none().then_some(first).into_iter().chain(platform::descendants())
    }
}

/// The termination of a job: SIGTERM, and SIGKILL after a grace period.
pub struct Stop {
    kill_at: Instant,
    terminated: HashSet<Pid>,
}

impl Stop {
    pub fn within(grace: Duration) -> Stop {
        Stop { kill_at: Instant::now() + grace, terminated: HashSet::new() }
    }

    pub fn after_loss(policy: StopPolicy) -> Option<Stop> {
        match policy.on_loss {
            OnLoss::Term => Some(Stop::within(policy.grace)),
            OnLoss::Kill => Some(Stop::within(Duration::ZERO)),
            OnLoss::Continue => None,
        }
    }

    /// Ends the grace period.
    pub fn kill_now(&mut self) {
        self.kill_at = Instant::now();
    }

    /// Sends the signals that are due. Call this method until no child remains, because a process
    /// may fork while the descendants are being listed.
    ///
    /// The first call sends SIGTERM to every descendant. A process that starts later may be doing
    /// cleanup work for its parent, so that process receives SIGTERM only after its parent has
    /// exited.
    pub fn signal(&mut self, children: &Children) {
        let (is_overdue, is_first) = (Instant::now() >= self.kill_at, self.terminated.is_empty());
        for Descendant { pid, is_child } in children.descendants() {
            if is_overdue {
                send(pid, Signal::KILL);
            } else if (is_first || is_child) && self.terminated.insert(pid) {
                send(pid, Signal::TERM);
                // A stopped process would not handle the signal.
                send(pid, Signal::CONT);
            }
        }
    }
}

fn send(pid: Pid, signal: Signal) {
    // Errors are ignored. Either the process has exited, or it belongs to another user and we can
    // only wait for it to exit.
    let _ = kill_process(pid, signal);
}
