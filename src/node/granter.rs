//! Granters: components that a controller uses to issue and extend leases and promote successors.
//!
//! To *promote* a node is to assign it the lease under a higher epoch. A granter's *term* is the
//! fencing token of its own lock.
//!
//! A controller must not promote a successor while the old holder's lease may still be valid, even
//! if the controller itself has failed over. The controller therefore acts only while it holds the
//! granter lock. The controller records each lease in the ledger before sending the lease to the
//! holder. The ledger expires the lease by the ledger clock, and rejects updates from a granter
//! that has lost the lock. The ledger also rejects a promotion until the recorded lease has expired
//! or its holder has confirmed stepping down. Leases are thus as durable and as replicated as the
//! ledger.

use crate::engine::LedgerReader;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::Serialize;

use super::context::NodeContext;
use super::convert::unexpected;
use super::options::{LockOptions, ttl_ms};
use super::session::{Grant, Session};
use crate::base::sync::lock;
use crate::base::{Error, Key, NodeId, Result, SessionId, Status, Token};
use crate::ledger::{
    self, ComponentOutcome, IssuedLeaseOp, IssuedLeaseOutcome, Op, Outcome, RequiredLock,
};

/// A lease grant to send to the holder, which passes it to [`super::Gate::heartbeat`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseGrant {
    /// The lease's epoch.
    pub epoch: u64,
    /// How long the holder may act, measured from when the holder issued `nonce`.
    pub ttl: Duration,
    /// The random number that the holder's gate issued for this heartbeat. The holder measures
    /// `ttl` from the time at which it issued that number.
    pub nonce: Option<u64>,
    /// Name of the holder to send this grant to.
    pub holder: String,
    /// Time from now during which the lease cannot be reassigned: the TTL plus a clock drift
    /// margin.
    pub reserved: Duration,
}

/// An issued lease, as recorded in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct IssuedLease {
    /// Name of the lease.
    #[serde(rename = "lease_key", serialize_with = "serialize_key")]
    pub key: Key,
    /// The lease's epoch.
    pub epoch: u64,
    /// Name of the holder.
    pub holder: String,
    /// Upper bound on how long the holder may still act.
    #[serde(rename = "remaining_ms", serialize_with = "serialize_ms")]
    pub remaining: Duration,
    /// Set once the holder has confirmed that it stepped down.
    pub acknowledged: bool,
    /// Fencing token of the granter that issued the lease.
    pub term: Token,
}

/// Serializes a key without escapes. Programs pass the serialized key back to the API, which takes
/// raw bytes and would not decode escapes.
pub(super) fn serialize_key<S: serde::Serializer>(
    key: &Key,
    s: S,
) -> std::result::Result<S::Ok, S::Error> {
    s.serialize_str(&String::from_utf8_lossy(key.as_bytes()))
}

fn serialize_ms<S: serde::Serializer>(
    time: &Duration,
    s: S,
) -> std::result::Result<S::Ok, S::Error> {
    s.serialize_u64(time.as_millis() as u64)
}

/// The component with which a controller issues and extends leases for other nodes. It works only
/// while it holds the granter lock. Once the granter loses the lock, its updates fail with
/// [`Status::Fenced`], and its successor is bound by the leases that this granter recorded.
/// Thread-safe; clones share the granter. Dropping the last clone releases the lock.
#[derive(Clone)]
pub struct Granter {
    session: Session,
    granter_lock: RequiredLock,
    _grant: Arc<Grant>,
    /// Cached epoch and holder of each lease. The cache stays valid while this granter holds its
    /// lock, because nobody else can then change the leases.
    lease_cache: Arc<Mutex<HashMap<Key, (u64, String)>>>,
}

impl Granter {
    /// Acquires the granter lock.
    pub(super) fn open(
        session: Session,
        key: &[u8],
        ttl: Duration,
        timeout: Option<Duration>,
    ) -> Result<Granter> {
        let options = LockOptions { ttl, ..LockOptions::default() };
        let term = match timeout {
            Some(Duration::ZERO) => session.try_acquire_token(key, &options)?,
            timeout => session.acquire_token(key, &options, timeout)?,
        };
        Ok(Granter {
            _grant: Arc::new(Grant::new(session.clone(), Key::new(key)?, term)),
            session,
            granter_lock: RequiredLock { key: Key::new(key)?, token: term },
            lease_cache: Arc::default(),
        })
    }

    /// Poisons the granter's node. See [`super::Node::poison`].
    pub fn poison_node(&self, reason: &str) {
        self.session.poison_node(reason);
    }

    /// Returns the fencing token of the granter's lock. A later granter has a higher token.
    pub fn term(&self) -> Token {
        self.granter_lock.token
    }

    /// Returns whether the granter still holds its lock, according to the local clocks.
    pub fn is_leader(&self) -> bool {
        self.session.is_held(self.granter_lock.key.as_bytes(), self.granter_lock.token)
    }

    fn execute(&self, op: IssuedLeaseOp) -> Result<IssuedLeaseOutcome> {
        self.session.context.check()?;
        let session = match self.session.id() {
            SessionId(0) => return Err(self.fenced_error(Token(0))),
            id => id,
        };
        let op = Op::from(op);
        let outcome = if op.overwrites() {
            self.session.overwrite(session, op)
        } else {
            self.session.context.engine.execute_op(session, op)
        };
        match outcome? {
            Outcome::Component(ComponentOutcome::IssuedLeases(
                IssuedLeaseOutcome::NotGranter { current },
            )) => Err(self.fenced_error(current)),
            Outcome::Component(ComponentOutcome::IssuedLeases(outcome)) => Ok(outcome),
            Outcome::Rejected(ledger::Rejection::NoSession) => Err(self.fenced_error(Token(0))),
            other => Err(unexpected(other)),
        }
    }

    fn lease_cache(&self) -> MutexGuard<'_, HashMap<Key, (u64, String)>> {
        // Mutex poisoning is harmless: no update leaves the map inconsistent.
        lock(&self.lease_cache)
    }

    fn fenced_error(&self, current: Token) -> Error {
        let message = format!(
            "cannot update the lease: the granter (token {}) has lost its lock",
            self.granter_lock.token
        );
        Error::new(Status::Fenced, message).with_token(current.0)
    }

    /// Assigns the lease `key` to `holder` and returns the new epoch: `epoch` if given,
    /// otherwise the previous epoch plus 1. After a recovery or a restore, the epoch can increase
    /// by more than 1. The holder may not act until it receives its first lease grant from
    /// [`Granter::heartbeat`].
    ///
    /// # Errors
    /// - [`Status::TooEarly`] while the previous holder may still act. [`Error::retry_after_ms`]
    ///   gives the time to wait on the ledger clock, including the drift margin. The error's token
    ///   is the previous epoch.
    /// - [`Status::Fenced`] if this granter has lost its lock.
    /// - [`Status::InvalidArgument`] if `key` is not a valid lock name, `holder` is not a valid
    ///   node ID, or `epoch` does not exceed the previous epoch (which is then the error's token).
    /// - [`Status::Limit`] if the ledger cannot store another lease.
    /// - The common errors.
    pub fn promote(&self, key: &[u8], holder: &str, epoch: Option<u64>) -> Result<u64> {
        NodeId::from_argument("holder", holder)?;
        if epoch == Some(0) {
            return Err(Error::invalid("epoch", "must be at least 1"));
        }
        let op = IssuedLeaseOp::Promote {
            by: self.granter_lock.clone(),
            lease_key: Key::for_host(key)?,
            holder: holder.to_owned(),
            epoch: epoch.unwrap_or(0),
        };
        let outcome = self.execute(op);
        // The promotion may have committed despite an error.
        self.lease_cache().remove(&Key::new(key)?);
        match outcome? {
            IssuedLeaseOutcome::Promoted { epoch } => {
                self.lease_cache().insert(Key::new(key)?, (epoch, holder.to_owned()));
                Ok(epoch)
            }
            IssuedLeaseOutcome::TooEarly { remaining_ms, epoch } => {
                let message = format!(
                    "cannot promote yet: the lease of epoch {epoch} is valid for another \
                             {remaining_ms} ms"
                );
                Err(Error::new(Status::TooEarly, message)
                    .with_token(epoch)
                    .with_retry_after(remaining_ms))
            }
            IssuedLeaseOutcome::Stale { epoch } => Err(Error::invalid(
                "epoch",
                format_args!(
                    "must be greater than the previous epoch, {epoch}, and less than 2^63"
                ),
            )
            .with_token(epoch)),
            other => Err(unexpected_outcome(other)),
        }
    }

    /// Extends the lease by `ttl` from now, and returns the grant to send to the holder.
    ///
    /// `nonce` comes from the holder: from [`super::Gate::next_nonce`] or its last heartbeat reply.
    /// The lease starts when the nonce was issued, so even if the grant is delayed in transit, the
    /// holder's lease expires before the one recorded in the ledger. Pass `None` if the holder
    /// has a [`super::HeartbeatReceiver`]. Then call this only after the holder's previous reply,
    /// and send the epoch minus 1 as the version.
    ///
    /// # Errors
    /// [`Status::Fenced`] if this granter has lost its lock; [`Status::NotFound`] if the lease was
    /// never assigned; [`Status::NotHolder`] if its holder has stepped down;
    /// [`Status::InvalidArgument`] for an invalid TTL; the common errors.
    pub fn heartbeat(&self, key: &[u8], ttl: Duration, nonce: Option<u64>) -> Result<LeaseGrant> {
        let ttl_ms = ttl_ms(ttl)?;
        let lease_key = Key::new(key)?;
        let cached = self.lease_cache().get(&lease_key).cloned();
        let (epoch, holder) = match cached {
            Some(cached) => cached,
            None => {
                let issued = self.issued_lease(key)?.ok_or_else(|| {
                    let message =
                        format!("cannot extend lease {lease_key}: no holder has been promoted");
                    Error::new(Status::NotFound, message)
                })?;
                self.lease_cache().insert(lease_key.clone(), (issued.epoch, issued.holder.clone()));
                (issued.epoch, issued.holder)
            }
        };
        match self.execute(IssuedLeaseOp::Extend {
            by: self.granter_lock.clone(),
            lease_key: lease_key.clone(),
            epoch,
            ttl_ms,
        })? {
            IssuedLeaseOutcome::Extended { remaining_ms } => Ok(LeaseGrant {
                epoch,
                ttl,
                nonce,
                holder,
                reserved: Duration::from_millis(remaining_ms),
            }),
            IssuedLeaseOutcome::Stale { epoch } => {
                self.lease_cache().remove(&lease_key);
                let message =
                    "cannot extend the lease: its holder has stepped down or was replaced";
                Err(Error::new(Status::NotHolder, message).with_token(epoch))
            }
            other => Err(unexpected_outcome(other)),
        }
    }

    /// Records that the holder has drained its gate and stepped down from `epoch`. The lease can
    /// then be reassigned immediately.
    ///
    /// # Errors
    /// [`Status::Fenced`] if this granter has lost its lock; [`Status::NotHolder`], with the
    /// current epoch, if `epoch` is not current.
    pub fn acknowledge(&self, key: &[u8], epoch: u64) -> Result<()> {
        match self.execute(IssuedLeaseOp::Acknowledge {
            by: self.granter_lock.clone(),
            lease_key: Key::new(key)?,
            epoch,
        })? {
            IssuedLeaseOutcome::Acknowledged => Ok(()),
            IssuedLeaseOutcome::Stale { epoch: current } => Err(Error::new(
                Status::NotHolder,
                format!("cannot acknowledge epoch {epoch}: the lease's current epoch is {current}"),
            )
            .with_token(current)),
            other => Err(unexpected_outcome(other)),
        }
    }

    /// Returns the ledger's record of a lease, or `None` if it was never issued.
    ///
    /// # Errors
    /// The common errors; see [`super::Node`].
    pub fn issued_lease(&self, key: &[u8]) -> Result<Option<IssuedLease>> {
        let lease_key = Key::new(key)?;
        Ok(issued_leases(&self.session.context, key, 1)?
            .into_iter()
            .find(|lease| lease.key == lease_key))
    }

    /// Releases the granter lock, so that another granter can acquire it immediately. Recorded
    /// leases remain valid.
    ///
    /// # Errors
    /// [`Status::NotHolder`] if the lock was already lost, and the common errors.
    pub fn resign(&self) -> Result<()> {
        self.session.release(self.granter_lock.key.as_bytes(), self.granter_lock.token)
    }

    /// Like [`Granter::resign`], but does not block or report errors. For use in destructors.
    pub fn resign_later(&self) {
        self.session.release_later(self.granter_lock.key.as_bytes(), self.granter_lock.token);
    }
}

fn unexpected_outcome(outcome: IssuedLeaseOutcome) -> Error {
    unexpected(Outcome::Component(ComponentOutcome::IssuedLeases(outcome)))
}

/// Lists up to `limit` issued leases whose names start with `prefix`, sorted by name.
pub(super) fn issued_leases(
    context: &NodeContext,
    prefix: &[u8],
    limit: usize,
) -> Result<Vec<IssuedLease>> {
    context.check()?;
    let leases = context.engine.issued_leases(prefix, limit)?;
    let convert = |lease: ledger::IssuedLeaseInfo| IssuedLease {
        key: lease.lease_key,
        epoch: lease.epoch,
        holder: lease.holder,
        remaining: Duration::from_millis(lease.remaining_ms),
        acknowledged: lease.acknowledged,
        term: lease.granter_token,
    };
    Ok(leases.into_iter().map(convert).collect())
}
