//! Supervision of a *job*: a program and all of its descendants.
//!
//! A lock protects a job only if no process of the job runs without the lock. Signalling a process
//! group is not enough, because a daemon leaves its group. A single supervising process is not
//! enough either, because it may be killed. The command therefore forks:
//!
//! ```text
//! guard            the process that the user started; relays signals and the exit status
//! └─ supervisor    holds the lock, and starts, signals and reaps the job
//!    └─ program
//! ```
//!
//! The guard and the supervisor are both child subreapers: an orphaned descendant becomes the child
//! of the supervisor, or of the guard if the supervisor has died, instead of init's. The job has
//! therefore finished exactly when `wait` reports that there are no children.
//!
//! | event | consequence |
//! |---|---|
//! | the lock is lost, or only the grace period is left of it | the supervisor stops the job |
//! | the guard is killed | the supervisor reads end-of-file, stops the job and releases the lock |
//! | the supervisor is killed | the guard adopts the job and stops it; the lock expires |
//! | both are killed | the kernel signals the program, but not its descendants |
//!
//! The job must be dead before its lock can pass to another holder. The grace period therefore lies
//! inside the lease: the supervisor sends SIGTERM while that much time is left, and SIGKILL before
//! the last deadline that it knows. If the supervisor dies, the guard thus has a full grace period,
//! unless the supervisor has reported that it was already using it.
//!
//! The program stays in the guard's process group, so it can use the terminal and receives Ctrl-C.
//! The supervisor moves to a POSIX session of its own, so a signal to the guard's process group
//! cannot kill both the guard and the supervisor.
//!
//! No signal can be lost or kill a process by accident. The supervisor does nothing until the
//! guard's handlers are installed. A mutex then ensures that each signal is handled either before
//! or after the program starts. A signal before the start interrupts the `tenure` command. A signal
//! after the start goes to the program.

mod guard;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[path = "linux.rs"]
mod platform;
#[cfg(not(all(target_os = "linux", not(feature = "portable"))))]
#[path = "portable.rs"]
mod platform;
mod processes;
mod supervisor;

use std::ffi::{OsStr, OsString};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::Duration;
use std::{io, iter};

use rustix::process::Signal;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

pub use self::supervisor::{Finished, Supervisor};
use crate::error::{Error, Exit, Result};
use crate::{os, signals};

/// The part of `--help` that `tenure lock` and `tenure once` share.
pub const SUPERVISION: &str = "\
The job consists of COMMAND and all of its descendants, even those that become daemons. Work that \
it hands to another service, such as a container runtime, is not part of it. This command waits \
for the whole job, and also works as PID 1 of a container.

SIGTERM, SIGHUP and SIGINT are forwarded to COMMAND. Once it has exited, the rest of the job \
receives SIGTERM, and SIGKILL after --grace. Processes of other users cannot be signaled, so the \
command waits for them.

This command runs as two processes: the one that you started, and a supervisor. If one of them is \
killed, the other stops the job. If both are killed at once, the descendants of COMMAND keep \
running, unless a systemd service or a container stops them.";

/// Maximum interval between checks that the lock is still held. A job that is being stopped is
/// polled at the same interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What to do with a job that has lost its lock or one of its supervising processes.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum OnLoss {
    /// Send SIGTERM, and SIGKILL after the grace period
    Term,
    /// Send SIGKILL
    Kill,
    /// Let it run
    Continue,
}

/// How a job is stopped.
#[derive(Clone, Copy)]
pub struct StopPolicy {
    pub on_loss: OnLoss,
    /// Time between SIGTERM and SIGKILL.
    pub grace: Duration,
    /// How long before the end of its lock a job receives SIGKILL, so that it is dead by then.
    pub kill_margin: Duration,
}

impl StopPolicy {
    /// Returns the remaining time of the lock at which the job must begin to stop.
    fn time_to_stop(self) -> Duration {
        match self.on_loss {
            OnLoss::Term => self.grace.saturating_add(self.kill_margin),
            OnLoss::Kill => self.kill_margin,
            OnLoss::Continue => Duration::ZERO,
        }
    }

    fn loss_signal(self) -> Option<Signal> {
        match self.on_loss {
            OnLoss::Term => Some(Signal::TERM),
            OnLoss::Kill => Some(Signal::KILL),
            OnLoss::Continue => None,
        }
    }
}

/// Forks, and calls `body` in the supervisor. The guard returns the supervisor's exit status.
///
/// The process must not have started any thread yet.
pub fn supervise(
    policy: StopPolicy,
    body: impl FnOnce(Supervisor) -> Result<Exit>,
) -> Result<Exit> {
    platform::check_support()?;
    let failed = |error: io::Error| Error::io("supervise the program", &error);
    let (guard_end, supervisor_end) = UnixStream::pair().map_err(failed)?;
    if let Some(supervisor) = os::fork().map_err(failed)? {
        drop(supervisor_end);
        guard::run(supervisor, guard_end, policy).map_err(failed)
    } else {
        drop(guard_end);
        body(Supervisor::new(supervisor_end, policy).map_err(failed)?)
    }
}

/// Builds a command from `words`: the first word is the program, and the rest are its arguments.
pub fn command(words: &[OsString]) -> Result<Command> {
    let (program, arguments) =
        words.split_first().ok_or_else(|| Error::usage("no command to run"))?;
    let mut command = Command::new(program);
    command.args(arguments);
    Ok(command)
}

/// Returns the error for a program that cannot be started, with the exit status that a shell would
/// use.
pub fn start_error(program: &OsStr, cause: &io::Error) -> Error {
    let (exit, cause) = match cause.kind() {
        io::ErrorKind::NotFound => (Exit(127), "not found".to_owned()),
        io::ErrorKind::PermissionDenied => (Exit(126), "not executable".to_owned()),
        _ => (Exit(126), cause.to_string()),
    };
    let message = format!("cannot run {}: {cause}", program.display());
    Error::Failed { code: "program", message, exit }
}

/// Something that the guard or the supervisor must react to.
#[derive(Clone, Copy)]
enum Event {
    /// A termination signal was sent to this process.
    Signal(i32),
    /// The terminal sent SIGINT to the whole process group, including the program.
    CtrlC,
    ChildExited,
    GuardDied,
}

impl Event {
    /// Installs the signal handlers, and returns an endless, blocking iterator over the signals.
    fn from_signals() -> io::Result<impl Iterator<Item = Event> + Send> {
        let handled = signals::termination_signals().chain([libc::SIGCHLD]);
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(handled)?;
        let classify = |info: libc::siginfo_t| match info.si_signo {
            libc::SIGCHLD => Event::ChildExited,
            libc::SIGINT if platform::is_from_terminal(&info) => Event::CtrlC,
            signal => Event::Signal(signal),
        };
        Ok(iter::repeat_with(move || signals.wait().map(classify).collect::<Vec<_>>()).flatten())
    }

    /// Returns the byte by which the guard relays this event to the supervisor, or `None` if the
    /// event is not relayed.
    fn encode(self) -> Option<u8> {
        match self {
            Event::Signal(signal) => u8::try_from(signal).ok(),
            Event::CtrlC => Some(0),
            Event::ChildExited | Event::GuardDied => None,
        }
    }

    fn decode(byte: u8) -> Event {
        if byte == 0 { Event::CtrlC } else { Event::Signal(byte.into()) }
    }
}

/// The first byte from the guard: its signal handlers are installed.
const GUARD_READY: u8 = b'r';
/// The supervisor sends `JOB_STARTING` and later `JOB_FINISHED` to the guard. If the supervisor
/// dies between the two, the guard must stop the job.
const JOB_STARTING: u8 = b's';
const JOB_FINISHED: u8 = b'f';
/// Sent between the two when the lock no longer covers a full grace period.
const LOCK_ENDING: u8 = b'e';
