//! Waiting for the cluster, with a progress line that says what the command is waiting for.

use std::fmt::Display;
use std::time::{Duration, Instant};

use tenure::base::{self, Status};

use crate::error::Result;
use crate::output::Output;
use crate::{signals, time};

/// Interval between polls of the cluster.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Interval between progress reports during a blocking call.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A time limit that may span several waits.
#[derive(Clone, Copy)]
pub struct Deadline(Option<Instant>);

impl Deadline {
    /// Returns the deadline `timeout` from now. `None` means no limit.
    pub fn after(timeout: impl Into<Option<Duration>>) -> Deadline {
        Deadline(timeout.into().map(|timeout| Instant::now() + timeout))
    }

    pub fn remaining(self) -> Duration {
        self.0.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()))
    }
}

/// The option `--wait` of the status commands.
#[derive(clap::Args)]
pub struct WaitOption {
    /// First wait until the exit status would be 0, for at most this time [default: 60]
    #[arg(long, value_name = "SECONDS", value_parser = time::duration)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "60")]
    wait: Option<Duration>,
}

impl WaitOption {
    /// Repeats `query` until its result `is_final` or the time is up. Returns the last result.
    pub fn poll<T>(&self, query: impl Fn() -> T, is_final: impl Fn(&T) -> bool) -> Result<T> {
        let deadline = Deadline::after(self.wait.unwrap_or_default());
        loop {
            let result = query();
            if is_final(&result) || deadline.remaining().is_zero() {
                return Ok(result);
            }
            signals::sleep(POLL_INTERVAL)?;
        }
    }
}

/// Calls `wait` with short timeouts until it succeeds or the deadline passes. The library's timeout
/// errors explain what blocks the operation, so they serve as progress reports.
pub fn with_progress(
    out: &Output,
    deadline: Deadline,
    wait: impl Fn(Duration) -> base::Result<()>,
) -> Result<()> {
    loop {
        let remaining = deadline.remaining();
        match wait(remaining.min(REPORT_INTERVAL)) {
            Err(error) if error.status() == Status::Timeout && remaining > REPORT_INTERVAL => {
                let message = error.message();
                out.progress(message.trim_start_matches("timed out "));
                signals::check()?;
            }
            result => return Ok(result?),
        }
    }
}

/// Polls `blockers`, which returns the reasons to keep waiting. Succeeds once `blockers` has
/// returned no reason for the whole duration `settle`. Fails if `blockers` returns a reason after
/// the deadline.
pub fn until_clear(
    out: &Output,
    subject: impl Display,
    deadline: Deadline,
    settle: Duration,
    blockers: impl Fn() -> Result<Vec<String>>,
) -> Result<()> {
    let mut clear_since = None;
    loop {
        let reasons = blockers()?.join("; ");
        if reasons.is_empty() {
            if clear_since.get_or_insert_with(Instant::now).elapsed() >= settle {
                return Ok(());
            }
            out.progress(format_args!("waiting for {subject} to settle"));
        } else if deadline.remaining().is_zero() {
            let message = format!("timed out waiting for {subject}: {reasons}");
            return Err(base::Error::new(Status::Timeout, message).into());
        } else {
            clear_since = None;
            out.progress(format_args!("waiting for {subject}: {reasons}"));
        }
        signals::sleep(POLL_INTERVAL)?;
    }
}
