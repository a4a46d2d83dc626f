//! Methods of `Session` for revocation, queries, metadata, elections and takeover.
//!
//! The *holder's view* of a grant is the deadline that this process computes from its local clocks.
//! The "common errors" are listed on `Node`.

use crate::engine::LedgerReader;
use std::time::Duration;

use super::Session;
use super::election::Election;
use super::holder::Holder;
use crate::base::{Error, Key, Result, SessionId, Status, Token};
use crate::ledger::{KeyPattern, Op, Outcome, SessionGrant};
use crate::node::convert::{not_holder, unexpected};
use crate::node::event::LossReason;
use crate::node::eviction::CurrentHolders;
use crate::node::options::{Contenders, LocalHolder, TTL_MAX};
use crate::node::watch::Watch;

impl Session {
    /// Requests that the holder of `token`, or every holder if `None`, release the lock. Each
    /// holder receives [`crate::node::Event::RevokeRequested`] with this session's name and
    /// `reason` (at most 256 bytes). Returns the number of holders notified.
    ///
    /// With `force_after`, grants still held after that time on the ledger clock are revoked. The
    /// lock then remains unavailable for the grant's lock-delay. A later request can bring the
    /// forced revocation forward, but cannot postpone it.
    ///
    /// The lease of a gate is not reassigned until its holder confirms that the gate is closed, or
    /// until the lease expires.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `force_after` exceeds [`crate::node::TTL_MAX`] or `reason` is
    /// too long, and the common errors.
    pub fn revoke(
        &self,
        key: &[u8],
        token: Option<Token>,
        reason: &str,
        force_after: Option<Duration>,
    ) -> Result<u64> {
        let bound = if token.is_none() { self.eviction_bound(key)? } else { None };
        self.revoke_up_to(key, bound, token, reason, force_after)
    }

    /// Like [`Session::revoke`]. Without a `token`, it uses a bound from
    /// [`Session::eviction_bound`].
    ///
    /// # Errors
    /// See [`Session::revoke`].
    pub fn revoke_up_to(
        &self,
        key: &[u8],
        bound: Option<Token>,
        token: Option<Token>,
        reason: &str,
        force_after: Option<Duration>,
    ) -> Result<u64> {
        let session = self.ready()?;
        let force_after_ms = match force_after {
            None => None,
            Some(t) if t > TTL_MAX => {
                return Err(Error::invalid(
                    "force_after",
                    format_args!("{t:?} exceeds the limit of {TTL_MAX:?}"),
                ));
            }
            Some(t) => Some(t.as_millis() as u32),
        };
        if token.is_none() {
            let holders = CurrentHolders::up_to(&self.context.engine, key, bound)?;
            return holders.revoke(session, reason, force_after_ms);
        }
        let op =
            Op::Revoke { key: Key::new(key)?, token, reason: reason.to_owned(), force_after_ms };
        match self.context.engine.execute_op(session, op)? {
            Outcome::Revoking { count } => Ok(count),
            other => Err(unexpected(other)),
        }
    }

    /// Returns a lock's holders, and its waiters in queue order. Linearizable.
    ///
    /// # Errors
    /// The common errors; see [`crate::node::Node`].
    pub fn contenders(&self, key: &[u8]) -> Result<Contenders> {
        self.context.check()?;
        let info = self.context.engine.lock(&Key::new(key)?)?;
        Ok(info.map_or_else(
            || Contenders { holders: Vec::new(), waiters: Vec::new(), delay: Duration::ZERO },
            crate::node::options::contenders,
        ))
    }

    /// Reads a lock's holder from this node's copy of the ledger. A client reads the copy of the
    /// member that it is connected to. The copy is not checked against the leader, so the result
    /// may be stale. The result includes the age of its data.
    ///
    /// # Errors
    /// The common errors; see [`crate::node::Node`].
    pub fn holder_local(&self, key: &[u8]) -> Result<LocalHolder> {
        self.context.check()?;
        let local = self.context.engine.holder_local(&Key::new(key)?)?;
        let holder =
            local.value.map(|oldest| crate::node::options::holder(oldest.holder, oldest.waiters));
        Ok(LocalHolder { holder, applied: local.applied, age: local.age })
    }

    /// Replaces a grant's metadata, which is visible to holder queries and watches.
    ///
    /// # Errors
    /// [`Status::NotHolder`] (with the current holder's token) if `token` is not this session's
    /// current grant; [`Status::InvalidArgument`] if `metadata` exceeds
    /// [`crate::node::METADATA_MAX`] bytes.
    pub fn annotate(&self, key: &[u8], token: Token, metadata: &[u8]) -> Result<()> {
        let session = self.ready()?;
        let op = Op::Annotate { key: Key::new(key)?, token, metadata: metadata.to_vec() };
        match self.overwrite(session, op)? {
            Outcome::Annotated => Ok(()),
            Outcome::NotHolder { current } => {
                self.state.grants.remove_matching(key, token);
                Err(not_holder(current))
            }
            other => Err(self.unexpected(other)),
        }
    }

    /// Watches a lock for holder changes, like [`crate::node::Node::watch`].
    ///
    /// # Errors
    /// See [`crate::node::Node::watch`].
    pub fn watch(&self, key: &[u8]) -> Result<Watch> {
        self.context.check()?;
        Ok(Watch::new(&self.context, self.context.engine.watch(KeyPattern::Key(Key::new(key)?))?))
    }

    /// Returns a handle to the election `name`, whose leader is the holder of the lock `name`.
    /// Leadership expires `ttl` after its last renewal.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `name` or `ttl` is not valid for a lock.
    pub fn election(&self, name: &[u8], ttl: Duration) -> Result<Election> {
        Election::new(self.clone(), name, ttl)
    }

    /// Returns the secret that proves ownership of this session. A successor process needs it for
    /// [`crate::node::Node::take_over`], so store the secret where only that process can read it.
    /// The secret changes whenever a lost session is reopened.
    ///
    /// # Errors
    /// The common errors; see [`crate::node::Node`].
    pub fn secret(&self) -> Result<u128> {
        self.ready()?;
        self.state
            .inspect(Holder::secret)
            .ok_or_else(|| self.state.not_open_error(Status::Unavailable))
    }

    /// Returns the keys and new tokens of the locks that this session inherited when it replaced an
    /// earlier session (see [`crate::node::Node::take_over`]). The caller becomes responsible for
    /// releasing these locks. Later calls return an empty list. A durable node or a cluster
    /// stops renewing the locks that have not been collected or acquired within one minute.
    ///
    /// # Errors
    /// The common errors; see [`crate::node::Node`].
    pub fn inherited(&self) -> Result<Vec<(Key, Token)>> {
        let held = self.held_if_inherited(self.ready()?)?;
        Ok(self.state.step(|holder, step| holder.collect_inherited(step, held)))
    }

    /// Reads the session's grants if some of them may be inherited, and otherwise returns none.
    pub(super) fn held_if_inherited(&self, session: SessionId) -> Result<Vec<SessionGrant>> {
        if self.state.inspect(Holder::has_inherited_locks) {
            self.context.engine.held_by(session)
        } else {
            Ok(Vec::new())
        }
    }

    /// Checks that the grant has at least `min_ttl` remaining in the holder's view, and returns the
    /// remaining time (see [`Session::remaining`]). Call this method before starting work that may
    /// take up to `min_ttl`.
    ///
    /// # Errors
    /// [`Status::Expired`] if the grant is lost or has too little time left;
    /// [`Status::InvalidArgument`] for an invalid key.
    pub fn require_ttl(&self, key: &[u8], token: Token, min_ttl: Duration) -> Result<Duration> {
        self.check()?;
        Key::new(key)?;
        match self.remaining(key, token) {
            Duration::ZERO => {
                Err(Error::new(Status::Expired, "the lock is no longer held").with_token(token.0))
            }
            remaining if remaining < min_ttl => {
                let (left, needed) = (remaining.as_millis(), min_ttl.as_millis());
                let session = self.state.ttl().as_millis();
                let message = format!(
                    "the grant expires in {left} ms, but {needed} ms are required; a grant lasts \
                     no longer than its own ttl, or than session_ttl ({session} ms)"
                );
                Err(Error::new(Status::Expired, message).with_token(token.0))
            }
            remaining => Ok(remaining),
        }
    }

    /// Returns why a grant was lost, or `None` if it is held or was released. The session remembers
    /// its last 1024 losses.
    pub fn loss_reason(&self, token: Token) -> Option<LossReason> {
        if self.context.is_forked() {
            return Some(LossReason::Forked);
        }
        if let Some(reason) = self.state.inspect(|holder| holder.loss_reason(token)) {
            return Some(reason);
        }
        // The grant may have expired since the node's background thread last checked for losses.
        let remaining_ns = self.state.grants.remaining_ns(token, self.context.now());
        (remaining_ns == Some(0)).then_some(LossReason::Expired)
    }
}
