//! Interruption by SIGINT, SIGTERM and SIGHUP.
//!
//! A signal makes the command's current wait fail. The command then unwinds, which closes its
//! session, and the process terminates with that signal. A server instead receives the signals as
//! [`ServerSignals`].

use std::sync::OnceLock;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use libc::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tenure::base::interrupt::{self, InterruptPoll};
use tenure::node::Node;

use crate::error::{Error, Result};
use crate::os;

/// How long an interrupted command may take to unwind before the process terminates anyway. The
/// limit is needed because the command may be blocked in a read or a write.
const UNWIND_TIMEOUT: Duration = Duration::from_secs(2);

static RECEIVED: OnceLock<i32> = OnceLock::new();

/// Returns the termination signals that this process does not ignore. A process ignores some of
/// them if it was started by nohup(1), or with `&` in a shell script.
pub fn termination_signals() -> impl Iterator<Item = i32> {
    [SIGINT, SIGTERM, SIGHUP].into_iter().filter(|&signal| !os::is_ignored(signal))
}

/// Starts one thread that calls `handler` whenever one of `signals` arrives.
fn handle(
    signals: impl Iterator<Item = i32>,
    handler: impl FnMut(i32) + Send + 'static,
) -> Result<()> {
    Signals::new(signals)
        .and_then(|mut signals| {
            let thread = thread::Builder::new().name("tenure-signals".to_owned());
            thread.spawn(move || signals.forever().for_each(handler))
        })
        .map(drop)
        .map_err(|error| Error::io("install signal handlers", &error))
}

/// Makes termination signals interrupt the calling thread.
pub fn watch() -> Result<()> {
    let command = thread::current();
    handle(termination_signals(), move |signal| {
        interrupt(signal);
        command.unpark();
        thread::sleep(UNWIND_TIMEOUT);
        os::die_by(signal);
    })
}

/// The signals of a server: SIGINT and SIGTERM request a shutdown, and SIGHUP a reload.
pub struct ServerSignals(Receiver<i32>);

impl ServerSignals {
    /// Installs the signal handlers.
    pub fn install() -> Result<ServerSignals> {
        let (sender, received) = mpsc::channel();
        // A reload is harmless, so SIGHUP is handled even under nohup(1).
        handle(termination_signals().chain([SIGHUP]), move |signal| _ = sender.send(signal))?;
        Ok(ServerSignals(received))
    }

    /// Handles the next signal, if it arrives within `timeout`. Returns whether to shut down.
    pub fn should_stop(&self, node: &Node, timeout: Duration) -> bool {
        match self.0.recv_timeout(timeout) {
            Ok(SIGHUP) => {
                tracing::info!(target: "tenure", "received SIGHUP; reloading any TLS files");
                node.reload_tls();
                false
            }
            received => received != Err(RecvTimeoutError::Timeout),
        }
    }

    /// Handles signals until a shutdown is requested.
    pub fn wait_for_stop(&self, node: &Node) {
        while !self.should_stop(node, Duration::MAX) {}
    }
}

/// Interrupts the command, which then terminates with `signal`.
pub fn interrupt(signal: i32) {
    RECEIVED.get_or_init(|| signal);
}

/// Returns the signal that interrupted the command, if any.
pub fn received() -> Option<i32> {
    RECEIVED.get().copied()
}

/// Runs `command` so that an interruption makes its calls into the library fail.
pub fn interruptible<T>(command: impl FnOnce() -> T) -> T {
    let poll = || if received().is_some() { InterruptPoll::Stop } else { InterruptPoll::Continue };
    interrupt::interruptible(poll, command)
}

/// Checks whether a termination signal has arrived.
///
/// # Errors
/// [`Error::Interrupted`].
pub fn check() -> Result<()> {
    received().map_or(Ok(()), |_| Err(Error::Interrupted))
}

/// Sleeps for `duration`, or until a termination signal arrives.
///
/// # Errors
/// [`Error::Interrupted`].
pub fn sleep(duration: Duration) -> Result<()> {
    let start = Instant::now();
    while received().is_none() && start.elapsed() < duration {
        thread::park_timeout(duration.saturating_sub(start.elapsed()));
    }
    check()
}
