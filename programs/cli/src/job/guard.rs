//! The guard: the process that the user started. Its child, the *supervisor*, holds the lock and
//! runs the job. The guard stops the job if the supervisor dies.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::thread;
use std::time::Duration;

use rustix::process::Pid;

use super::processes::{Children, Stop};
use super::{Event, GUARD_READY, JOB_STARTING, LOCK_ENDING, POLL_INTERVAL, StopPolicy, platform};
use crate::error::Exit;
use crate::os;

/// Relays signals until the supervisor exits, and then exits with the supervisor's exit status or
/// signal.
pub fn run(supervisor: Pid, mut socket: UnixStream, policy: StopPolicy) -> io::Result<Exit> {
    platform::adopt_orphans()?;
    let mut events = Event::from_signals()?;
    let mut children = Children::new(supervisor);
    let mut message = Some(GUARD_READY);
    let status = loop {
        if let Some(byte) = message {
            // This fails only if the supervisor has exited, which SIGCHLD reports.
            let _ = socket.write_all(&[byte]);
        }
        children.reap();
        if let Some(status) = children.status() {
            break status;
        }
        message = events.next().and_then(Event::encode);
    };
    match last_report(socket) {
        Some(JOB_STARTING) => stop_job(children, policy),
        Some(LOCK_ENDING) => stop_job(children, StopPolicy { grace: Duration::ZERO, ..policy }),
        _ => {}
    }
    status.signal().map_or(Ok(Exit::from(status)), |signal| os::die_by(signal))
}

/// Returns the supervisor's last report, which says whether it left a job behind. It is not enough
/// to check whether the guard has children, because they may be unrelated to the job. As PID 1, the
/// guard adopts any orphan. It also inherits the children of a shell that started it with `exec`.
fn last_report(mut socket: UnixStream) -> Option<u8> {
    let mut reports = Vec::new();
    // If the supervisor exited without reading a signal that the guard had relayed, the socket is
    // reset and this read ends with an error. The reports that were read before the error are still
    // valid.
    let _ = socket.read_to_end(&mut reports);
    reports.pop()
}

fn stop_job(mut children: Children, policy: StopPolicy) {
    let Some(mut stop) = Stop::after_loss(policy) else { return };
    while children.reap() {
        stop.signal(&children);
        thread::sleep(POLL_INTERVAL);
    }
}
