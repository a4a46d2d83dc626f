//! A gate's lease, and the messages that grant and renew it.
//!
//! A *controller* is an external service that chooses the primary and renews its lease with
//! heartbeats. Each heartbeat echoes a nonce. The TTL counts from the nonce's issue time, so a
//! delayed heartbeat cannot prolong the lease.

use std::time::Duration;

use super::nonces::Nonce;
use crate::base::{Error, Moment, Status};

/// The holder's view of its lease.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    pub(super) epoch: u64,
    /// Expiry time on two clocks, CLOCK_BOOTTIME and CLOCK_MONOTONIC_RAW. The lease expires as soon
    /// as either clock reaches its expiry time.
    pub(super) expiry: Moment,
    /// TTL of the latest grant, less the clock drift allowance. The TTL counts from the time the
    /// request was sent.
    pub(super) ttl_ns: u64,
    /// Drain budget: new writes are rejected for this long before expiry, so that writes in flight
    /// have time to finish within the lease.
    pub(super) budget_ns: u64,
    pub(super) at_risk_reported: bool,
    /// See [`super::GateEvent::AtRisk`].
    pub(super) heartbeat_interval: Option<Duration>,
}

impl Lease {
    /// Returns the time until expiry, according to whichever clock has less left.
    pub(super) fn remaining_ns(&self, now: Moment) -> u64 {
        let boottime = self.expiry.boottime_ns.saturating_sub(now.boottime_ns);
        let raw = self.expiry.raw_ns.saturating_sub(now.raw_ns);
        boottime.min(raw)
    }

    /// Returns the time until admission stops.
    pub(super) fn admission_ns(&self, now: Moment) -> u64 {
        self.remaining_ns(now).saturating_sub(self.budget_ns)
    }
}

/// Adds `ttl_ns` to both clocks of `sent`.
pub(super) fn expiry_after(sent: Moment, ttl_ns: u64) -> Moment {
    Moment {
        boottime_ns: sent.boottime_ns.saturating_add(ttl_ns),
        raw_ns: sent.raw_ns.saturating_add(ttl_ns),
    }
}

/// Returns the later of `a` and `b`, separately for each clock. This keeps a delayed renewal from
/// shortening a lease within an epoch.
pub(super) fn later(a: Moment, b: Moment) -> Moment {
    Moment { boottime_ns: a.boottime_ns.max(b.boottime_ns), raw_ns: a.raw_ns.max(b.raw_ns) }
}

/// A lease grant or renewal pushed by an external controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// Lease epoch (the controller's election version). Must not be below the highest epoch seen.
    pub epoch: u64,
    /// Lease TTL in nanoseconds, counted from the time the nonce was issued.
    pub ttl_ns: u64,
    /// A nonce that this gate issued before the heartbeat was sent. `None` is always rejected.
    pub nonce: Option<u64>,
}

/// A heartbeat with either kind of nonce.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renewal {
    pub(crate) epoch: u64,
    pub(crate) ttl_ns: u64,
    pub(crate) nonce: Nonce,
}

impl From<&Heartbeat> for Renewal {
    fn from(&Heartbeat { epoch, ttl_ns, nonce }: &Heartbeat) -> Renewal {
        Renewal { epoch, ttl_ns, nonce: Nonce::Echoed(nonce) }
    }
}

/// Why a well-formed heartbeat did not renew the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeartbeatRejection {
    /// The heartbeat carries no nonce.
    NoNonce,
    /// The nonce was not issued by this gate, or has been evicted or invalidated.
    UnknownNonce,
    /// The heartbeat's TTL had already elapsed when the heartbeat arrived.
    Expired,
    /// The receiver has no valid nonce: the connection is new, or the gate was reset.
    FirstOnConnection,
    /// The receiver's nonce, which dates from the previous heartbeat, is older than the TTL.
    LateOnConnection,
    /// The gate is draining another epoch, or may never use this epoch again. An epoch cannot be
    /// used again after its drain, or after the machine was restored from a snapshot.
    Draining,
    /// The host's watchdog ping is overdue; see `gate.watchdog_timeout_ms`.
    WatchdogExpired,
}

impl HeartbeatRejection {
    /// Returns what was wrong, and what to do about it.
    pub const fn advice(self) -> &'static str {
        match self {
            HeartbeatRejection::NoNonce => {
                "it has no nonce; echo one from next_nonce, or use a heartbeat receiver"
            }
            HeartbeatRejection::UnknownNonce => {
                "its nonce is unknown or no longer valid; echo a new one from next_nonce"
            }
            HeartbeatRejection::Expired => {
                "its TTL has elapsed since its nonce was issued; echo a new one from next_nonce"
            }
            HeartbeatRejection::FirstOnConnection => {
                "it is the first on its connection, or since a reset; send the next one"
            }
            HeartbeatRejection::LateOnConnection => {
                "its TTL has elapsed since the previous heartbeat on its connection; send the \
                 next one"
            }
            HeartbeatRejection::Draining => {
                "the gate is draining, or has retired this epoch; a higher epoch reopens it \
                 after the drain"
            }
            HeartbeatRejection::WatchdogExpired => {
                "the host has missed its watchdog ping; call ping_watchdog"
            }
        }
    }

    pub(super) fn into_error(self) -> Error {
        Error::new(Status::Denied, format!("cannot accept the heartbeat: {}", self.advice()))
    }
}

/// Result of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantReply {
    /// True if the lease was granted or renewed.
    pub accepted: bool,
    /// The lease's epoch, or the highest epoch seen if there is no lease.
    pub epoch: u64,
    /// Time until the lease expires, in nanoseconds.
    pub remaining_ns: u64,
    /// Why the grant was rejected; `None` if `accepted`.
    pub rejection: Option<HeartbeatRejection>,
}

/// Response to a heartbeat that has granted or renewed the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The lease's epoch.
    pub epoch: u64,
    /// Time until the lease expires, in nanoseconds.
    pub remaining_ns: u64,
    /// Nonce to include in the next heartbeat. That heartbeat's TTL counts from this response.
    pub next_nonce: u64,
}
