//! Lock request options, and the types that describe locks, holders and waiters.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::base::{Error, Key, Result, SessionId, Token};
use crate::ledger::{self, LockMode};

/// Minimum TTL of a grant.
pub const TTL_MIN: Duration = Duration::from_millis(100);
/// Maximum TTL of a grant.
pub const TTL_MAX: Duration = Duration::from_secs(48 * 3600);
/// Maximum lock-delay: the time for which a lock remains unavailable after its grant is lost.
pub const LOCK_DELAY_MAX: Duration = Duration::from_secs(3600);
/// Maximum size of a grant's metadata, in bytes.
pub const METADATA_MAX: usize = 1024;

/// Renewal mode of a grant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Renew {
    /// The node renews the grant for as long as the process runs. One session renewal covers all
    /// such grants.
    #[default]
    Auto,
    /// The caller renews the grant. It expires `ttl` after it was granted or last renewed.
    Manual,
    /// Like `Auto`, for a holder that needs time to stop, such as `tenure lock`. As with a gate's
    /// lease, a forced release reports the loss at once, but frees the lock only when the holder
    /// confirms by releasing it, or when it expires. A holder that does not confirm within its TTL
    /// and the session's loses its session.
    UntilConfirmed,
}

/// Options of a lock request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockOptions {
    /// Sharing mode. Default: exclusive.
    pub mode: LockMode,
    /// Time from the last renewal until the grant expires, from [`TTL_MIN`] to [`TTL_MAX`].
    /// Default: 10 s.
    pub ttl: Duration,
    /// Renewal mode. Default: automatic.
    pub renew: Renew,
    /// How long the lock remains unavailable after this grant is lost. This *lock-delay* gives the
    /// former holder's outstanding work time to finish. It does not apply to a normal release.
    /// Default: zero.
    pub lock_delay: Duration,
    /// Makes an exclusive lock reentrant. The value identifies a thread, task or transaction within
    /// the session; 0, the default, means that the lock is not reentrant.
    ///
    /// While this owner holds the lock, its further acquisitions succeed immediately and return the
    /// same token. All these acquisitions share one grant, so the first acquisition's options stay
    /// in effect. Each acquisition needs its own release. Other owners wait like any other
    /// contender. Calls for one owner must not overlap.
    pub owner: u64,
    /// Up to [`METADATA_MAX`] bytes that are visible to holder queries and watches.
    pub metadata: Vec<u8>,
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        LockTerms::default().into()
    }
}

/// A borrowed form of [`LockOptions`], with times in whole milliseconds. An uncontended acquisition
/// is so fast that constructing `LockOptions` would be a significant part of its cost.
#[derive(Clone, Copy, Debug)]
pub struct LockTerms<'a> {
    /// See [`LockOptions::mode`].
    pub mode: LockMode,
    /// [`LockOptions::ttl`] in ms.
    pub ttl_ms: u64,
    /// See [`LockOptions::renew`].
    pub renew: Renew,
    /// [`LockOptions::lock_delay`] in ms.
    pub lock_delay_ms: u64,
    /// See [`LockOptions::owner`].
    pub owner: u64,
    /// See [`LockOptions::metadata`].
    pub metadata: &'a [u8],
}

impl Default for LockTerms<'_> {
    #[inline]
    fn default() -> Self {
        LockTerms {
            mode: LockMode::Exclusive,
            ttl_ms: 10_000,
            renew: Renew::Auto,
            lock_delay_ms: 0,
            owner: 0,
            metadata: &[],
        }
    }
}

impl From<LockTerms<'_>> for LockOptions {
    fn from(terms: LockTerms<'_>) -> LockOptions {
        LockOptions {
            mode: terms.mode,
            ttl: Duration::from_millis(terms.ttl_ms),
            renew: terms.renew,
            lock_delay: Duration::from_millis(terms.lock_delay_ms),
            owner: terms.owner,
            metadata: terms.metadata.to_vec(),
        }
    }
}

/// Validates a TTL and converts it to milliseconds.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`], naming the valid range.
#[inline]
pub(crate) fn ttl_ms(ttl: Duration) -> Result<u32> {
    if ttl < TTL_MIN || ttl > TTL_MAX {
        return Err(invalid_ttl(ttl));
    }
    Ok(ttl.as_millis() as u32)
}

#[cold]
fn invalid_ttl(ttl: Duration) -> Error {
    Error::invalid("ttl", format_args!("{ttl:?} is not between {TTL_MIN:?} and {TTL_MAX:?}"))
}

impl LockOptions {
    #[inline]
    pub(super) fn terms(&self) -> LockTerms<'_> {
        let whole_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        LockTerms {
            mode: self.mode,
            ttl_ms: whole_ms(self.ttl),
            renew: self.renew,
            lock_delay_ms: whole_ms(self.lock_delay),
            owner: self.owner,
            metadata: &self.metadata,
        }
    }
}

impl LockTerms<'_> {
    /// Validates every field.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], naming the invalid field.
    #[inline]
    pub(super) fn check(&self) -> Result<()> {
        const TTL_RANGE_MS: RangeInclusive<u64> =
            TTL_MIN.as_millis() as u64..=TTL_MAX.as_millis() as u64;
        if !TTL_RANGE_MS.contains(&self.ttl_ms) {
            return Err(invalid_ttl(Duration::from_millis(self.ttl_ms)));
        }
        if self.lock_delay_ms > LOCK_DELAY_MAX.as_millis() as u64 {
            return Err(invalid_lock_delay(Duration::from_millis(self.lock_delay_ms)));
        }
        if self.metadata.len() > METADATA_MAX {
            return Err(metadata_too_large(self.metadata.len()));
        }
        match self.mode {
            LockMode::Exclusive => Ok(()),
            _ if self.owner != 0 => Err(not_reentrant()),
            LockMode::Semaphore { units, limit } if units == 0 || units > limit => {
                Err(invalid_units(units, limit))
            }
            _ => Ok(()),
        }
    }
}

#[cold]
pub(super) fn not_reentrant() -> Error {
    Error::invalid("owner", "only a single exclusive lock can be reentrant")
}

#[cold]
fn invalid_lock_delay(delay: Duration) -> Error {
    Error::invalid("lock_delay", format_args!("{delay:?} exceeds the limit of {LOCK_DELAY_MAX:?}"))
}

#[cold]
fn metadata_too_large(len: usize) -> Error {
    Error::invalid("metadata", format_args!("{len} bytes exceed the limit of {METADATA_MAX}"))
}

#[cold]
fn invalid_units(units: u32, limit: u32) -> Error {
    let message = format!("must be between 1 and the limit ({limit}), but is {units}");
    Error::invalid("units", message)
}

/// Holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Holder {
    /// Name of the holder's session. For a node's default session, this is the node ID.
    pub node: String,
    /// The holder's session.
    pub session: SessionId,
    /// Fencing token of the grant.
    pub token: Token,
    /// Sharing mode of the grant.
    pub mode: LockMode,
    /// Time until the grant expires unless renewed, on the ledger clock.
    pub remaining: Duration,
    /// Time since the lock was granted, on the ledger clock.
    pub held_for: Duration,
    /// Metadata that the holder attached to the grant.
    pub metadata: Vec<u8>,
    /// Number of requests waiting for the lock.
    pub waiters: u32,
}

/// Waiter for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// Name of the waiter's session. For a node's default session, this is the node ID.
    pub node: String,
    /// The waiter's session.
    pub session: SessionId,
    /// Requested sharing mode.
    pub mode: LockMode,
    /// Time waited so far, on the ledger clock.
    pub waited: Duration,
    /// Metadata that the waiter will attach to its grant.
    pub metadata: Vec<u8>,
}

/// Holders and waiters of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contenders {
    /// Holders, sorted by token.
    pub holders: Vec<Holder>,
    /// Waiters, in arrival order.
    pub waiters: Vec<Waiter>,
    /// Remaining lock-delay, during which the lock cannot be granted.
    pub delay: Duration,
}

/// A lock's holder according to one node's copy of the ledger, which may be stale. A client uses
/// the copy on the member that it is connected to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalHolder {
    /// The holder with the lowest token, or `None` if the lock is not held.
    pub holder: Option<Holder>,
    /// Index of the last log entry that had been applied to that copy. 0 on an in-memory node,
    /// which has no log.
    pub applied: u64,
    /// Time since an entry was last applied to that copy. This is an estimate of the copy's
    /// staleness, not an upper bound: the leader may already have committed later entries at that
    /// time. Zero on a standalone node.
    pub age: Duration,
}

/// An entry in a lock listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockInfo {
    /// Name of the lock.
    pub key: Key,
    /// A shared lock or semaphore can have several holders. A lock in its lock-delay has none.
    pub holders: Vec<Holder>,
}

pub(crate) fn contenders(info: ledger::LockView) -> Contenders {
    let waiter = |w: &ledger::WaiterView| Waiter {
        node: w.name.clone(),
        session: w.session,
        mode: w.mode,
        waited: Duration::from_millis(w.waited_ms),
        metadata: w.metadata.clone(),
    };
    let (waiters, delay) =
        (info.waiters.iter().map(waiter).collect(), Duration::from_millis(info.delay_ms));
    Contenders { holders: holders(info), waiters, delay }
}

pub(super) fn holders(info: ledger::LockView) -> Vec<Holder> {
    let waiters = info.waiters.len() as u32;
    info.holders.into_iter().map(|h| holder(h, waiters)).collect()
}

pub(super) fn holder(h: ledger::HolderView, waiters: u32) -> Holder {
    Holder {
        node: h.name,
        session: h.session,
        token: h.token,
        mode: h.mode,
        remaining: Duration::from_millis(h.remaining_ms),
        held_for: Duration::from_millis(h.held_ms),
        metadata: h.metadata,
        waiters,
    }
}
