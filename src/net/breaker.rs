//! [`CircuitBreaker`]: ends calls to a process that is connected and does not answer at once, and
//! lets one through now and then.
//!
//! A process that is slow is not silent: it answers pings, and a call that waits for long sends
//! one. Any data that arrives closes the breaker.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::mutant::mutant;
use crate::base::{Config, Result};

use super::now;

/// Value of `shut_until` while calls pass.
const CLOSED: u64 = 0;
/// Longest pause between two attempts, in cooldowns.
const PAUSE_MAX: u64 = 10;

/// Settings of all breakers, and of the pings to the processes whose breaker is open.
#[derive(Clone, Copy, Debug)]
pub struct BreakerSettings {
    /// Number of calls without an answer, or of broken connections, in a row after which the
    /// breaker opens.
    pub failures: u32,
    /// Pause until one call passes, give or take a quarter. It doubles with each such call, up
    /// to ten times its length.
    pub cooldown: Duration,
    /// Interval of the pings.
    pub reach_interval: Duration,
    /// Maximum number of processes that are pinged in one interval.
    pub reach_peers: usize,
}

impl Default for BreakerSettings {
    fn default() -> BreakerSettings {
        let second = Duration::from_secs(1);
        BreakerSettings { failures: 5, cooldown: second, reach_interval: second, reach_peers: 16 }
    }
}

impl BreakerSettings {
    /// Reads the settings `breaker_*` and `reach_*`.
    ///
    /// # Errors
    /// As [`Config::number`].
    pub fn read(config: &Config) -> Result<BreakerSettings> {
        let time = |name| config.number(name).map(Duration::from_millis);
        Ok(BreakerSettings {
            failures: config.number("breaker_failures")? as u32,
            cooldown: time("breaker_cooldown_ms")?,
            reach_interval: time("reach_interval_ms")?,
            reach_peers: config.number("reach_peers")? as usize,
        })
    }
}

/// Breaker of one link. Times are in nanoseconds since its creation.
#[derive(Debug)]
pub(super) struct CircuitBreaker {
    settings: BreakerSettings,
    began: Instant,
    failures: AtomicU32,
    /// Time of the last data from the process.
    heard: AtomicU64,
    /// Time until which no call passes, or [`CLOSED`].
    shut_until: AtomicU64,
    /// Number of pauses since the breaker has opened.
    pauses: AtomicU32,
    /// Round of pings in which the process was last pinged.
    pub pinged: AtomicU64,
}

impl CircuitBreaker {
    pub fn new(settings: BreakerSettings) -> CircuitBreaker {
        CircuitBreaker {
            settings,
            began: now(),
            failures: AtomicU32::new(0),
            heard: AtomicU64::new(0),
            shut_until: AtomicU64::new(CLOSED),
            pauses: AtomicU32::new(0),
            pinged: AtomicU64::new(0),
        }
    }

    fn time(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.began).as_nanos() as u64
    }

    /// Returns the end of the next pause.
    fn pause_end(&self) -> u64 {
        let (now, doubled) = (self.time(now()), 1 << self.pauses.load(Relaxed).min(4));
        let pause = self.settings.cooldown.as_nanos() as u64 * PAUSE_MAX.min(doubled);
        // The last digits of the time differ between processes, which keeps their attempts apart.
        now + pause / 4 * 3 + now % (pause / 2).max(1)
    }

    /// Returns whether a call may be sent. After each pause that is so for exactly one call.
    pub fn admit(&self) -> bool {
        let until = self.shut_until.load(Relaxed);
        if until == CLOSED {
            return true;
        }
        if self.time(now()) < until {
            return false;
        }
        if mutant!("every-call-tries") {
            return true;
        }
        let next = self.pause_end();
        let first = self.shut_until.compare_exchange(until, next, Relaxed, Relaxed).is_ok();
        self.pauses.fetch_add(u32::from(first), Relaxed);
        first
    }

    pub fn is_open(&self) -> bool {
        self.shut_until.load(Relaxed) != CLOSED
    }

    /// Records that data has arrived from the process.
    pub fn heard(&self, at: Instant) {
        self.heard.store(self.time(at), Relaxed);
        if self.failures.load(Relaxed) != 0 || self.is_open() {
            self.failures.store(0, Relaxed);
            self.pauses.store(0, Relaxed);
            self.shut_until.store(CLOSED, Relaxed);
        }
    }

    /// Records that a call has got no answer in time. It counts only if nothing at all has
    /// arrived since it was sent.
    pub fn timed_out(&self, sent: Instant) {
        if self.heard.load(Relaxed) <= self.time(sent) {
            self.failed();
        }
    }

    /// Records a timeout, or that the connection has broken before the answer to a call.
    pub fn failed(&self) {
        let failures = self.failures.fetch_add(1, Relaxed) + 1;
        if failures >= self.settings.failures && !self.is_open() {
            self.shut_until.store(self.pause_end(), Relaxed);
            self.pauses.store(1, Relaxed);
        }
    }
}
