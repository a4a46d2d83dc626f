//! Plugin interface for an external lock service.
//!
//! The host implements [`LockService`]. A node opened with it uses that service instead of a ledger
//! for sessions, renewals, grants and gates. [`Capabilities`] lists the optional features that the
//! service supports. A missing feature either appears as an unsafe option in the node's status, or
//! causes the calls that need it to fail with [`Status::Unsupported`].
//!
//! The capabilities are modelled on the driver characteristics of OpenStack's tooz.

#[cfg(feature = "cluster")]
mod etcd;

use std::time::Duration;

use crate::base::{Error, Result, Status};

#[cfg(feature = "cluster")]
pub use etcd::Etcd;

/// Optional features of a lock service. All are off by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// Every grant has a fencing token in `1..2^63`. Tokens increase for each key and are unique
    /// across keys. Without tokens, a former holder's delayed write cannot be distinguished from
    /// the current holder's.
    pub fencing: bool,
    /// [`LockService::renew`] is supported. Otherwise every grant expires after its initial TTL.
    pub renew: bool,
    /// [`LockService::acquire`] is supported. Otherwise the library waits for a lock by polling.
    pub wait: bool,
    /// Waiters in [`LockService::acquire`] are granted the lock in FIFO order, across all nodes.
    pub fair: bool,
    /// [`LockService::holder`] reflects all previously completed calls. Otherwise its result may be
    /// stale.
    pub linearizable_reads: bool,
    /// TTL resolution, at least 1 ms. The library rounds TTLs up to a multiple of it.
    pub ttl_granularity: Duration,
    /// Minimum TTL. If a holder requests a shorter TTL, the library sends this value to the
    /// service. The holder still counts its lease by the shorter TTL.
    pub ttl_min: Duration,
    /// Maximum TTL. A request for a longer TTL is rejected.
    pub ttl_max: Duration,
}

impl Default for Capabilities {
    fn default() -> Capabilities {
        Capabilities {
            fencing: false,
            renew: false,
            wait: false,
            fair: false,
            linearizable_reads: false,
            ttl_granularity: Duration::from_millis(1),
            ttl_min: Duration::from_millis(1),
            ttl_max: Duration::from_secs(24 * 3600),
        }
    }
}

impl Capabilities {
    /// Checks that the capabilities are consistent.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] naming the capability.
    pub fn check(&self) -> Result<()> {
        if self.ttl_granularity < Duration::from_millis(1) {
            return Err(Error::invalid(
                "ttl_granularity",
                format_args!("{:?} is below 1 ms", self.ttl_granularity),
            ));
        }
        if self.ttl_min > self.ttl_max {
            return Err(Error::invalid(
                "ttl_min",
                format_args!("{:?} exceeds ttl_max ({:?})", self.ttl_min, self.ttl_max),
            ));
        }
        if self.fair && !self.wait {
            return Err(Error::invalid("fair", "requires the `wait` capability"));
        }
        Ok(())
    }

    /// Rounds `ttl` up to the service's minimum and granularity.
    pub(crate) fn round_ttl(&self, ttl: Duration) -> Duration {
        let step = self.ttl_granularity.as_nanos().max(1);
        let rounded = ttl.max(self.ttl_min).as_nanos().div_ceil(step) * step;
        Duration::from_nanos(u64::try_from(rounded).unwrap_or(u64::MAX))
    }
}

/// Result of an attempt to acquire a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcquireOutcome {
    /// The caller's node holds the lock.
    Acquired {
        /// The fencing token, or 0 if the service has no tokens.
        token: u64,
    },
    /// The lock is held by someone else.
    Held {
        /// The holder's token, or 0 if unknown.
        token: u64,
    },
}

/// A lock holder, as reported by the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportedHolder {
    /// The holder's node ID.
    pub node: String,
    /// The holder's token, or 0 if unknown.
    pub token: u64,
    /// The holder's remaining TTL, if the service reports it.
    pub remaining: Option<Duration>,
}

/// An external lock service provided by the host.
///
/// The library calls the service concurrently from its own threads. Acquire, renew and release
/// calls for the same key never overlap, unless an earlier call was abandoned.
///
/// A call that cannot complete within `timeout` should fail with [`Status::Unavailable`]. If the
/// call blocks for longer, the library *abandons* it: the library stops waiting, leaves the thread
/// blocked, and returns [`Status::Unavailable`] to the caller. If an abandoned call later acquires
/// a lock, the library releases that lock.
///
/// Panics are caught and reported as [`Status::ServiceFailed`].
pub trait LockService: Send + Sync + 'static {
    /// Returns this node's name in the service, which [`LockService::holder`] reports to other
    /// nodes. Called once.
    ///
    /// # Errors
    /// Any error prevents the node from opening.
    fn node_id(&self) -> Result<String>;

    /// Returns the service's capabilities. Called once.
    fn capabilities(&self) -> Capabilities;

    /// Acquires the lock for `ttl` if it is free. The library never requests a lock that this node
    /// already holds.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if the outcome is unknown. Any other error aborts a wait for the
    /// lock.
    fn try_acquire(&self, key: &[u8], ttl: Duration, timeout: Duration) -> Result<AcquireOutcome>;

    /// Releases the lock. Returns false, with no effect, if `token` does not match the current
    /// grant.
    ///
    /// # Errors
    /// [`Status::Unavailable`]. The library retries if [`Capabilities::fencing`] is set. Otherwise
    /// the lock expires with its TTL.
    fn release(&self, key: &[u8], token: u64, timeout: Duration) -> Result<bool>;

    /// Like [`LockService::release`], for a grant whose renewal the service has refused. Its holder
    /// was promised more time, and may still be stopping its work.
    ///
    /// # Errors
    /// Same as [`LockService::release`].
    fn release_refused(&self, key: &[u8], token: u64, timeout: Duration) -> Result<bool> {
        self.release(key, token, timeout)
    }

    /// Makes the grant end `ttl` from now, which may be sooner than before. Returns false, with no
    /// effect, if `token` does not match the current grant. Called only if [`Capabilities::renew`]
    /// is set.
    ///
    /// # Errors
    /// [`Status::Unavailable`]. The library retries.
    fn renew(&self, key: &[u8], token: u64, ttl: Duration, timeout: Duration) -> Result<bool> {
        let _ = (key, token, ttl, timeout);
        Err(unsupported("renew"))
    }

    /// Like [`LockService::renew`], for a grant that its holder has given up, so that no further
    /// renewal is expected. The lock should be free after `ttl`, even if this process has ended.
    ///
    /// # Errors
    /// Same as [`LockService::renew`].
    fn trim(&self, key: &[u8], token: u64, ttl: Duration, timeout: Duration) -> Result<bool> {
        self.renew(key, token, ttl, timeout)
    }

    /// Returns the lock's holder, or `None` if the lock is free.
    ///
    /// # Errors
    /// [`Status::Unavailable`].
    fn holder(&self, key: &[u8], timeout: Duration) -> Result<Option<ReportedHolder>>;

    /// Acquires the lock, blocking a thread for up to `wait`. Returns [`AcquireOutcome::Held`] on
    /// timeout. Called only if [`Capabilities::wait`] is set.
    ///
    /// # Errors
    /// Same as [`LockService::try_acquire`].
    fn acquire(&self, key: &[u8], ttl: Duration, wait: Duration) -> Result<AcquireOutcome> {
        let _ = (key, ttl, wait);
        Err(unsupported("acquire"))
    }

    /// Makes the calls of [`LockService::acquire`] that are in progress time out now, so that a
    /// node that closes leaves no waiter in the service. Must not block.
    fn end_waits(&self) {}

    /// Returns the operations that [`crate::node::Gate::campaign`] needs, if the service has them.
    fn handover(&self) -> Option<&dyn HandoverService> {
        None
    }
}

/// Handover records and preemption for the locks of a [`LockService`]. *Preemption* stops a holder
/// from renewing its grant. The rules of `LockService` for timeouts and panics apply here too.
pub trait HandoverService {
    /// Returns the lock's handover record, which is empty if none was stored. Linearizable.
    ///
    /// # Errors
    /// [`Status::Unavailable`].
    fn record(&self, key: &[u8], timeout: Duration) -> Result<Vec<u8>>;

    /// Stores the lock's handover record, which outlives the grant. Passing an empty `record`
    /// deletes the stored record. Returns false, with no effect, if `token` does not match the
    /// current grant.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if the outcome is unknown.
    fn set_record(&self, key: &[u8], token: u64, record: &[u8], timeout: Duration) -> Result<bool>;

    /// Makes every later renewal of the grant `token` fail. The lock must stay with its holder
    /// until the holder releases it or its TTL expires. Does nothing if the grant is not current.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if the outcome is unknown.
    fn preempt(&self, key: &[u8], token: u64, timeout: Duration) -> Result<()>;
}

/// Creates a [`Status::Unsupported`] error for an operation that the service does not implement.
pub fn unsupported(operation: &str) -> Error {
    Error::new(
        Status::Unsupported,
        format!("{operation}: this operation is not supported by the lock service"),
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn ttl_is_never_rounded_down() {
        let caps = Capabilities {
            ttl_granularity: Duration::from_secs(1),
            ttl_min: Duration::from_secs(2),
            ..Capabilities::default()
        };
        assert_eq!(caps.round_ttl(Duration::from_millis(100)), Duration::from_secs(2));
        assert_eq!(caps.round_ttl(Duration::from_millis(2001)), Duration::from_secs(3));
        assert_eq!(caps.round_ttl(Duration::from_secs(3)), Duration::from_secs(3));
    }

    #[test]
    fn inconsistent_capabilities_are_rejected() {
        assert!(Capabilities::default().check().is_ok());
        let fair = Capabilities { fair: true, ..Capabilities::default() };
        assert!(fair.check().unwrap_err().message().starts_with("fair: "));
        let backwards = Capabilities {
            ttl_min: Duration::from_secs(9),
            ttl_max: Duration::from_secs(1),
            ..Capabilities::default()
        };
        assert!(backwards.check().unwrap_err().message().starts_with("ttl_min: "));
    }
}
