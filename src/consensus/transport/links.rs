//! Latency and reachability of this member's links to its peers.
//!
//! Timeouts are derived from these measurements, so that the same settings work within a rack and
//! between regions.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::histogram::{DurationSummary, TimeHistogram};
use crate::base::sync::lock;
use crate::consensus::runtime::now;

/// Cap on round-trip samples. A longer delay indicates an outage rather than a distant peer.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(600);
/// Cap on append latency samples.
const APPEND_LATENCY_MAX: Duration = Duration::from_secs(3);

/// A latency estimate that rises immediately and decays slowly: a timeout that is too short causes
/// an election, while one that is too long only delays a failover.
#[derive(Clone, Copy, Default)]
struct PeakLatency(Duration);

impl PeakLatency {
    fn record(&mut self, sample: Duration) {
        self.0 = sample.max((self.0 * 7 + sample) / 8);
    }
}

#[derive(Default)]
struct Link {
    round_trip: PeakLatency,
    round_trips: TimeHistogram,
    /// Time for the member to persist and acknowledge log entries.
    append: PeakLatency,
    /// When the first request after the last response was sent. Only the direct link counts, not
    /// requests that another member relays.
    waiting_since: Option<Instant>,
    /// Member through which requests are relayed while the direct link is down.
    relay: Option<u64>,
    is_probing: bool,
}

/// Link state by Raft ID.
#[derive(Default)]
pub(crate) struct Links(Mutex<BTreeMap<u64, Link>>);

impl Links {
    fn with<R>(&self, member: u64, access: impl FnOnce(&mut Link) -> R) -> R {
        access(lock(&self.0).entry(member).or_default())
    }

    /// Drops the links to former members.
    pub fn retain(&self, is_member: impl Fn(u64) -> bool) {
        lock(&self.0).retain(|member, _| is_member(*member));
    }

    pub fn record_round_trip(&self, member: u64, sample: Duration) {
        self.with(member, |link| {
            link.round_trip.record(sample.min(ROUND_TRIP_MAX));
            link.round_trips.record(sample.as_micros() as u64);
        });
    }

    /// Returns the distribution of all round-trip samples.
    pub fn round_trips(&self, member: u64) -> DurationSummary {
        self.with(member, |link| link.round_trips.summary())
    }

    pub fn round_trip(&self, member: u64) -> Duration {
        self.with(member, |link| link.round_trip.0)
    }

    pub fn longest_round_trip(&self) -> Duration {
        lock(&self.0).values().map(|link| link.round_trip.0).max().unwrap_or_default()
    }

    pub fn record_append(&self, member: u64, sample: Duration) {
        self.with(member, |link| link.append.record(sample.min(APPEND_LATENCY_MAX)));
    }

    pub fn append_latency(&self, member: u64) -> Duration {
        self.with(member, |link| link.append.0)
    }

    pub fn record_request(&self, member: u64) {
        self.with(member, |link| _ = link.waiting_since.get_or_insert_with(now));
    }

    /// Records a response over the direct link, which stops any relaying.
    pub fn record_response(&self, member: u64) {
        self.with(member, |link| (link.waiting_since, link.relay) = (None, None));
    }

    /// Returns how long requests over the direct link have gone without any response.
    pub fn silence(&self, member: u64) -> Duration {
        self.with(member, |link| link.waiting_since.map_or(Duration::ZERO, |at| at.elapsed()))
    }

    pub fn relay(&self, member: u64) -> Option<u64> {
        self.with(member, |link| link.relay)
    }

    /// Sets the *relay*, the peer that forwards requests to `member`. Sets no relay if the direct
    /// link has responded in the meantime, because requests would then stay on the relay
    /// indefinitely. While a relay is set, only a probe can detect that the direct link works, and
    /// a link is probed only while it has an unanswered request.
    pub fn set_relay(&self, member: u64, relay: Option<u64>) {
        self.with(member, |link| link.relay = relay.filter(|_| link.waiting_since.is_some()));
    }

    /// Sets whether a task is probing the link. Returns the previous value.
    pub fn set_probing(&self, member: u64, is_probing: bool) -> bool {
        self.with(member, |link| std::mem::replace(&mut link.is_probing, is_probing))
    }
}
