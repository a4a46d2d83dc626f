//! Markers, which keep a lock unavailable after etcd has ended its holder's lease too early.
//!
//! # Problem
//! An etcd lease does not always last its TTL. A leader that stalls is replaced, and misses the
//! keep-alives that its successor acknowledges. When it wakes, it revokes the leases that have
//! expired on its own timers (etcd-io/etcd#15247). The deletion of a holder's key therefore does
//! not prove that the holder has stopped.
//!
//! # Algorithm
//! The key `{prefix}{name}@grant`, the *marker*, exists while somebody may rely on a grant.
//!
//! 1. The first in the queue *claims* the lock by creating the marker, with its token and TTL. The
//!    transaction requires that its queue key exists, and that there is no marker.
//! 2. A release deletes the queue key and the marker together, so the next claim succeeds at once.
//! 3. A contender that finds the marker of a grant without its queue key marks the grant as *lost*:
//!    it moves the marker to a new lease with that grant's TTL. etcd deletes the marker when this
//!    lease expires, whether or not the contender is still running.
//! 4. In case no contender ever comes, the marker of a held lock has a lease too, of
//!    [`LIFETIME_TTLS`] times the TTL. A renewal moves it to a new lease after [`REFRESH_TTLS`]
//!    times the TTL, or if the TTL changes. All other renewals write nothing.
//! 5. A holder that gives its grant up with a delay takes step 3 itself, and moves its queue key to
//!    the same lease. The lock is then free when that lease expires, without a second TTL.
//!
//! # Why it is safe
//! Nobody relies on a keep-alive of a marker's lease. Each leader starts such a lease's timer no
//! earlier than the lease was requested, so there is no extension that a stale leader could miss,
//! and the lease lasts its TTL. Leader changes only prolong it. No two clocks are compared.
//!
//! A holder relies on a grant for one TTL from the start of its last successful claim or renewal.
//! That call has seen the queue key, and a marker with at least that TTL whose lease outlasts it.
//! The lease of step 3 is requested after the queue key was seen missing, and thus after that call
//! began. So unless the holder releases the lock, the marker outlives the holder's deadline, and
//! nobody can claim the lock until then. A renewal can lower the marker's TTL, because the adapter
//! has moved the holder's deadline before it sends a shorter renewal.
//!
//! The exception is a full etcd, which grants no lease, so that step 4 sends a keep-alive instead.
//! Nobody can claim a lock then, and the first renewal afterwards replaces the lease. Only a leader
//! that has stalled for eight TTLs, and wakes before that renewal, could revoke the marker early.
//!
//! A crash leaves a marker with a lease, or none. One between queueing and claiming leaves none, so
//! a dead waiter costs no second TTL. Every write of a marker requires the marker that its writer
//! has read, or a queue key that has not claimed yet, so a delayed duplicate has no effect.
//!
//! A grant that etcd has refused to renew leaves its marker if its queue key is gone. The adapter
//! releases it at once, while the host may still be stopping its work. Any other release removes
//! the marker. Clients that predate markers neither write nor read them: they share the queue, but
//! not this protection.

use std::fmt;

use super::rpc::KeyValue;
use crate::base::clock::NS_PER_MS;
use crate::base::{Clock as _, Error, Result, Status, SystemClock};

/// TTL of the lease of a held lock's marker, as a multiple of the grant's TTL.
const LIFETIME_TTLS: i64 = 32;
/// Age at which a renewal replaces that lease. The rest of its lifetime covers the grant's TTL, and
/// any slewing of the holder's clock.
const REFRESH_TTLS: i64 = 24;

/// The value of a marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Marker {
    Held(Claim),
    /// The marker's lease is counting the last TTL of the grant `token`, which is lost or given up.
    Ending {
        token: u64,
    },
}

/// A holder's announcement of how long it relies on its grant after each renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) token: u64,
    /// In seconds.
    pub(super) ttl: i64,
    /// The holder's CLOCK_BOOTTIME before it requested the marker's lease, in ms. It has no meaning
    /// for any other node.
    since_ms: u64,
}

fn now_ms() -> u64 {
    SystemClock.boottime_ns() / NS_PER_MS
}

impl Claim {
    /// Call this before requesting the marker's lease.
    pub(super) fn new(token: u64, ttl: i64) -> Claim {
        Claim { token, ttl, since_ms: now_ms() }
    }

    /// Returns the TTL of the marker's lease, in seconds.
    pub(super) fn lifetime(self) -> i64 {
        self.ttl.saturating_mul(LIFETIME_TTLS)
    }

    /// Returns whether the marker's lease outlasts another TTL. Only the holder can tell.
    pub(super) fn is_fresh(self) -> bool {
        let age = now_ms().saturating_sub(self.since_ms) / 1000;
        age < self.ttl.saturating_mul(REFRESH_TTLS).unsigned_abs()
    }
}

impl Marker {
    pub(super) fn decode(key: &KeyValue) -> Result<Marker> {
        let parse = |text: &str| match text.split(' ').collect::<Vec<_>>()[..] {
            ["held", token, ttl, since_ms] => Some(Marker::Held(Claim {
                token: token.parse().ok()?,
                ttl: ttl.parse().ok()?,
                since_ms: since_ms.parse().ok()?,
            })),
            ["lost", token] => Some(Marker::Ending { token: token.parse().ok()? }),
            _ => None,
        };
        str::from_utf8(&key.value).ok().and_then(parse).ok_or_else(|| {
            let name = String::from_utf8_lossy(&key.key);
            Error::new(Status::ServiceFailed, format!("etcd's key {name} has an unknown format"))
        })
    }

    pub(super) fn claim(self) -> Option<Claim> {
        match self {
            Marker::Held(claim) => Some(claim),
            Marker::Ending { .. } => None,
        }
    }

    pub(super) fn token(self) -> u64 {
        match self {
            Marker::Held(Claim { token, .. }) | Marker::Ending { token } => token,
        }
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Marker::Held(Claim { token, ttl, since_ms }) => {
                write!(f, "held {token} {ttl} {since_ms}")
            }
            Marker::Ending { token } => write!(f, "lost {token}"),
        }
    }
}
