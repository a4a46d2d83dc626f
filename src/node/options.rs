//! Options of a lock request, and descriptions of locks, their holders and their waiters.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::base::{Error, Key, Result, SessionId, Token};
use crate::ledger::{self, LockMode};

/// Shortest ttl of a grant.
pub const TTL_MIN: Duration = Duration::from_millis(100);
/// Longest ttl of a grant.
pub const TTL_MAX: Duration = Duration::from_secs(24 * 3600);
/// Longest lock-delay.
pub const LOCK_DELAY_MAX: Duration = Duration::from_secs(3600);
/// Most bytes of metadata on a grant.
pub const METADATA_MAX: usize = 1024;

/// Renewal mode of a grant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Renew {
    /// The node renews the grant for as long as the process runs. One renewal serves all such
    /// grants of a session.
    #[default]
    Auto,
    /// The caller renews the grant. Otherwise it ends `ttl` after it was given or last renewed.
    Manual,
}

/// Options of a lock request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockOptions {
    /// Sharing mode. Default: exclusive.
    pub mode: LockMode,
    /// Time for which the grant outlives its last renewal, [`TTL_MIN`] to [`TTL_MAX`]. Default:
    /// 10 s.
    pub ttl: Duration,
    /// Renewal mode. Default: the node renews the grant.
    pub renew: Renew,
    /// Lock-delay: time for which nobody is granted the lock after this grant is lost. A release
    /// causes no delay. Default: none.
    pub lock_delay: Duration,
    /// Allows the session to take the lock again while it holds it, under the same token. It
    /// then has to release the lock as often. Default: no.
    pub reentrant: bool,
    /// Bytes shown to callers that query or watch the holder, at most [`METADATA_MAX`].
    pub metadata: Vec<u8>,
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        LockTerms::default().into()
    }
}

/// [`LockOptions`] that own nothing, with times in whole milliseconds. A request for a free lock
/// takes so little time that making the options would be a good part of it.
#[derive(Clone, Copy, Debug)]
pub struct LockTerms<'a> {
    /// As in [`LockOptions`].
    pub mode: LockMode,
    /// As in [`LockOptions`], ms.
    pub ttl_ms: u64,
    /// As in [`LockOptions`].
    pub renew: Renew,
    /// As in [`LockOptions`], ms.
    pub lock_delay_ms: u64,
    /// As in [`LockOptions`].
    pub reentrant: bool,
    /// As in [`LockOptions`].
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
            reentrant: false,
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
            reentrant: terms.reentrant,
            metadata: terms.metadata.to_vec(),
        }
    }
}

/// Checks a ttl and converts it to milliseconds.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`] naming the range.
#[inline]
pub(super) fn ttl_ms(ttl: Duration) -> Result<u32> {
    if ttl < TTL_MIN || ttl > TTL_MAX {
        return Err(wrong_ttl(ttl));
    }
    Ok(ttl.as_millis() as u32)
}

#[cold]
fn wrong_ttl(ttl: Duration) -> Error {
    Error::invalid("ttl", format_args!("{ttl:?} is not in {TTL_MIN:?}..={TTL_MAX:?}"))
}

impl LockOptions {
    /// Returns the options in their short form.
    #[inline]
    pub(super) fn terms(&self) -> LockTerms<'_> {
        let whole_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        LockTerms {
            mode: self.mode,
            ttl_ms: whole_ms(self.ttl),
            renew: self.renew,
            lock_delay_ms: whole_ms(self.lock_delay),
            reentrant: self.reentrant,
            metadata: &self.metadata,
        }
    }
}

impl LockTerms<'_> {
    /// Checks every field.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] naming the field.
    #[inline]
    pub(super) fn check(&self) -> Result<()> {
        const TTLS: RangeInclusive<u64> = TTL_MIN.as_millis() as u64..=TTL_MAX.as_millis() as u64;
        if !TTLS.contains(&self.ttl_ms) {
            return Err(wrong_ttl(Duration::from_millis(self.ttl_ms)));
        }
        if self.lock_delay_ms > LOCK_DELAY_MAX.as_millis() as u64 {
            return Err(wrong_delay(Duration::from_millis(self.lock_delay_ms)));
        }
        if self.metadata.len() > METADATA_MAX {
            return Err(too_much_metadata(self.metadata.len()));
        }
        match self.mode {
            LockMode::Permits { count, limit } if count == 0 || count > limit => {
                Err(wrong_permits(count, limit))
            }
            _ => Ok(()),
        }
    }
}

#[cold]
fn wrong_delay(delay: Duration) -> Error {
    Error::invalid("lock_delay", format_args!("{delay:?} is above {LOCK_DELAY_MAX:?}"))
}

#[cold]
fn too_much_metadata(len: usize) -> Error {
    Error::invalid("metadata", format_args!("{len} bytes are above {METADATA_MAX}"))
}

#[cold]
fn wrong_permits(count: u32, limit: u32) -> Error {
    let why = format_args!("{count} of {limit}: at least 1 and at most the limit").to_string();
    Error::invalid("permits", why)
}

/// Holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Holder {
    /// Name of the holder's session. For a node's own session this is the node id.
    pub node: String,
    /// The holder's session.
    pub session: SessionId,
    /// Fencing token of the grant.
    pub token: Token,
    /// Sharing mode of the grant.
    pub mode: LockMode,
    /// Time until the grant ends unless it is renewed, by the ledger's clock.
    pub remaining: Duration,
    /// Time since the grant was given, by the ledger's clock.
    pub held_for: Duration,
    /// Metadata that the holder attached to the grant.
    pub metadata: Vec<u8>,
    /// Number of requests that wait for the lock.
    pub waiters: u32,
}

/// Waiter for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// Name of the waiter's session. For a node's own session this is the node id.
    pub node: String,
    /// The waiter's session.
    pub session: SessionId,
    /// Sharing mode that the waiter asks for.
    pub mode: LockMode,
    /// Time waited so far, by the ledger's clock.
    pub waited: Duration,
    /// Metadata that the waiter will attach to its grant.
    pub metadata: Vec<u8>,
}

/// Holders and waiters of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contenders {
    /// Holders, sorted by token.
    pub holders: Vec<Holder>,
    /// Waiters, in the order in which they came.
    pub waiters: Vec<Waiter>,
    /// Remaining lock-delay, in which nobody is granted the lock.
    pub delay: Duration,
}

/// Holder of a lock according to one copy of the ledger, which may be out of date. The copy is
/// the node's own, or for a client that of the member it is connected to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalHolder {
    /// First holder by token; `None` if nobody holds the lock.
    pub holder: Option<Holder>,
    /// Index of the last log entry that the copy had applied; 0 for a node in memory, which has
    /// no log.
    pub applied: u64,
    /// Time since the copy last applied a log entry. The answer is at most that old, apart from
    /// changes that were then on their way to the copy. Zero for a node that is alone.
    pub age: Duration,
}

/// Lock in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockInfo {
    /// Name of the lock.
    pub key: Key,
    /// Holders. A shared lock or semaphore can have several, a lock in its lock-delay has none.
    pub holders: Vec<Holder>,
}

/// Converts the ledger's view of a lock, with its queue.
pub(super) fn contenders(info: ledger::LockView) -> Contenders {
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

/// Converts the holders in the ledger's view of a lock.
pub(super) fn holders(info: ledger::LockView) -> Vec<Holder> {
    let waiters = info.waiters.len() as u32;
    let holder = |h: ledger::HolderView| Holder {
        node: h.name,
        session: h.session,
        token: h.token,
        mode: h.mode,
        remaining: Duration::from_millis(h.remaining_ms),
        held_for: Duration::from_millis(h.held_ms),
        metadata: h.metadata,
        waiters,
    };
    info.holders.into_iter().map(holder).collect()
}
