//! RAII guard for a held lock.

use std::time::Duration;

use super::Session;
use crate::base::{Key, Result, Token};
use crate::node::event::LossReason;

/// A held lock. Dropping it releases the lock without blocking; [`Grant::release`] waits for the
/// response. The lock is not tied to a thread, so any thread may use or drop the guard.
#[must_use = "dropping a Grant releases the lock"]
pub struct Grant {
    session: Session,
    key: Key,
    token: Token,
    released: bool,
}

impl Grant {
    pub(in crate::node) fn new(session: Session, key: Key, token: Token) -> Grant {
        Grant { session, key, token, released: false }
    }

    /// Returns the lock's name.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Returns the fencing token, which is higher than that of any earlier grant.
    pub fn token(&self) -> Token {
        self.token
    }

    /// Returns the remaining time as computed from the holder's local clocks (see
    /// [`Session::remaining`]), or zero if the lock is lost.
    pub fn remaining(&self) -> Duration {
        self.session.remaining(self.key.as_bytes(), self.token)
    }

    /// Returns whether the lock is still held, according to the holder's local clocks.
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Extends the grant to `ttl` from now, and returns the remaining time. For an automatically
    /// renewed grant, see [`Session::renew`].
    ///
    /// # Errors
    /// As [`Session::renew`].
    pub fn renew(&self, ttl: Duration) -> Result<Duration> {
        self.session.renew(self.key.as_bytes(), self.token, ttl)
    }

    /// Fails unless the grant has at least `min_ttl` remaining. See [`Session::require_ttl`].
    ///
    /// # Errors
    /// See [`Session::require_ttl`].
    pub fn require_ttl(&self, min_ttl: Duration) -> Result<Duration> {
        self.session.require_ttl(self.key.as_bytes(), self.token, min_ttl)
    }

    /// Returns why the lock was lost, or `None` while it is held.
    pub fn loss_reason(&self) -> Option<LossReason> {
        self.session.loss_reason(self.token)
    }

    /// Replaces the grant's metadata; see [`Session::annotate`].
    ///
    /// # Errors
    /// As [`Session::annotate`].
    pub fn annotate(&self, metadata: &[u8]) -> Result<()> {
        self.session.annotate(self.key.as_bytes(), self.token, metadata)
    }

    /// Releases the lock and waits for the response.
    ///
    /// # Errors
    /// See [`Session::release`].
    pub fn release(mut self) -> Result<()> {
        self.released = true;
        self.session.release(self.key.as_bytes(), self.token)
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        if !self.released {
            self.session.release_later(self.key.as_bytes(), self.token);
        }
    }
}
