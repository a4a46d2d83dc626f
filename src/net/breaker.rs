//! [`CircuitBreaker`]: fails calls immediately while a peer is connected but unresponsive.
//!
//! As in an electrical circuit, a *closed* breaker lets calls through and an *open* breaker blocks
//! them. The breaker opens after several consecutive failures. An open breaker admits one trial
//! call after each waiting period, the *cooldown*. The cooldown grows exponentially. Any data
//! received from the peer closes the breaker.
//!
//! A peer that is merely slow does not open the breaker. A timeout counts as a failure only if no
//! data arrived after the call was sent. Each waiting call sends a ping halfway through its
//! timeout, and a slow peer still responds to that ping.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::{Config, Result};

use super::now;

/// Value of `open_until` while the breaker is closed, that is, while calls are admitted.
const CLOSED: u64 = 0;
/// Maximum backoff between trial calls, as a multiple of `BreakerSettings::cooldown`.
const BACKOFF_FACTOR_MAX: u64 = 10;

/// Settings for all circuit breakers, and for pinging peers whose breaker is open.
#[derive(Clone, Copy, Debug)]
pub struct BreakerSettings {
    /// Number of consecutive failures (timeouts or broken connections) that opens the breaker.
    pub failures: u32,
    /// Delay before an open breaker admits a trial call, with 25% jitter in either direction. The
    /// delay doubles after each trial call, up to ten times this value.
    pub cooldown: Duration,
    /// Interval between rounds of pings.
    pub probe_interval: Duration,
    /// Maximum number of peers pinged per round.
    pub probe_peers: usize,
}

impl Default for BreakerSettings {
    fn default() -> BreakerSettings {
        let second = Duration::from_secs(1);
        BreakerSettings { failures: 5, cooldown: second, probe_interval: second, probe_peers: 16 }
    }
}

impl BreakerSettings {
    /// Reads the `breaker_*` settings.
    ///
    /// # Errors
    /// Same as [`Config::number`].
    pub fn read(config: &Config) -> Result<BreakerSettings> {
        let millis = |name| config.number(name).map(Duration::from_millis);
        Ok(BreakerSettings {
            failures: config.number("breaker_failures")? as u32,
            cooldown: millis("breaker_cooldown_ms")?,
            probe_interval: millis("breaker_probe_interval_ms")?,
            probe_peers: config.number("breaker_probe_peers")? as usize,
        })
    }
}

/// Circuit breaker for the calls to one peer. Timestamps are nanoseconds since the breaker was
/// created.
#[derive(Debug)]
pub(super) struct CircuitBreaker {
    settings: BreakerSettings,
    created_at: Instant,
    failures: AtomicU32,
    /// When data was last received from the peer.
    last_received: AtomicU64,
    /// Calls are rejected until this time. [`CLOSED`] if the breaker is closed.
    open_until: AtomicU64,
    /// Number of cooldowns since the breaker opened. Used as the backoff exponent.
    cooldowns: AtomicU32,
    /// Number of the last round of background pings that included this peer.
    pub last_ping_round: AtomicU64,
}

impl CircuitBreaker {
    pub fn new(settings: BreakerSettings) -> CircuitBreaker {
        CircuitBreaker {
            settings,
            created_at: now(),
            failures: AtomicU32::new(0),
            last_received: AtomicU64::new(0),
            open_until: AtomicU64::new(CLOSED),
            cooldowns: AtomicU32::new(0),
            last_ping_round: AtomicU64::new(0),
        }
    }

    fn elapsed_ns(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.created_at).as_nanos() as u64
    }

    /// Returns the end time of a cooldown that starts now.
    fn cooldown_end(&self) -> u64 {
        let (now, factor) = (self.elapsed_ns(now()), 1 << self.cooldowns.load(Relaxed).min(4));
        let cooldown = self.settings.cooldown.as_nanos() as u64 * BACKOFF_FACTOR_MAX.min(factor);
        // The low digits of the clock serve as jitter, so that processes do not retry in lockstep.
        now + cooldown / 4 * 3 + now % (cooldown / 2).max(1)
    }

    /// Returns whether a call may be sent. An open breaker admits exactly one call per cooldown.
    pub fn admit(&self) -> bool {
        let until = self.open_until.load(Relaxed);
        if until == CLOSED {
            return true;
        }
        if self.elapsed_ns(now()) < until {
            return false;
        }
        let next = self.cooldown_end();
        // Among concurrent callers, only the winner of the compare-and-swap makes the trial call.
        let first = self.open_until.compare_exchange(until, next, Relaxed, Relaxed).is_ok();
        self.cooldowns.fetch_add(u32::from(first), Relaxed);
        first
    }

    pub fn is_open(&self) -> bool {
        self.open_until.load(Relaxed) != CLOSED
    }

    /// Records that data was received from the peer, which closes the breaker.
    pub fn record_received(&self, at: Instant) {
        self.last_received.store(self.elapsed_ns(at), Relaxed);
        if self.failures.load(Relaxed) != 0 || self.is_open() {
            self.failures.store(0, Relaxed);
            self.cooldowns.store(0, Relaxed);
            self.open_until.store(CLOSED, Relaxed);
        }
    }

    /// Records a call timeout. It counts as a failure only if no data has arrived since `sent_at`.
    pub fn record_timeout(&self, sent_at: Instant) {
        if self.last_received.load(Relaxed) <= self.elapsed_ns(sent_at) {
            self.record_failure();
        }
    }

    /// Records a failure: a timeout, or a connection that broke with a call outstanding.
    pub fn record_failure(&self) {
        let failures = self.failures.fetch_add(1, Relaxed) + 1;
        if failures >= self.settings.failures && !self.is_open() {
            self.open_until.store(self.cooldown_end(), Relaxed);
            self.cooldowns.store(1, Relaxed);
        }
    }
}
