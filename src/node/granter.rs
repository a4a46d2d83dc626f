//! The granter's side of an office: gives it to a holder, extends the holder's lease, and
//! promotes a successor.
//!
//! A controller that sends leases to other nodes is a granter while it holds a lock of its own.
//! It records each lease in the ledger, on the ledger's clock, before it sends the lease. So a
//! lease is as durable and as replicated as the ledger.

use crate::engine::LedgerReader;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::Serialize;

use super::context::NodeContext;
use super::convert::unexpected;
use super::options::{LockOptions, ttl_ms};
use super::session::Session;
use crate::base::sync::lock;
use crate::base::{Error, Key, NodeId, Result, SessionId, Status, Token};
use crate::ledger::{self, ComponentOutcome, GranterLock, Outcome, PromiseOp, PromiseOutcome};

/// Lease to be sent to the holder of an office, which gives it to [`super::Gate::heartbeat`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OfficeLease {
    /// The office's epoch.
    pub epoch: u64,
    /// Time for which the holder may act, counted from when it made the nonce.
    pub ttl: Duration,
    /// The holder's nonce.
    pub nonce: Option<u64>,
    /// Name of the holder, to which the lease is to be sent.
    pub holder: String,
    /// Time from now for which the office cannot be given to another holder: the ttl and a
    /// margin for the clocks.
    pub promised: Duration,
}

/// Office, as recorded in the granter's ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Promise {
    /// Name of the office.
    #[serde(serialize_with = "text")]
    pub office: Key,
    /// The office's epoch.
    pub epoch: u64,
    /// Name of the holder.
    pub holder: String,
    /// Longest time for which the holder may still act.
    #[serde(rename = "remaining_ms", serialize_with = "ms")]
    pub remaining: Duration,
    /// Set once the holder has confirmed that it stepped down.
    pub settled: bool,
    /// Term of the granter that gave the office: the token of the granter's lock.
    pub term: Token,
}

pub(super) fn text<S: serde::Serializer>(key: &Key, s: S) -> std::result::Result<S::Ok, S::Error> {
    s.serialize_str(&String::from_utf8_lossy(key.as_bytes()))
}

fn ms<S: serde::Serializer>(time: &Duration, s: S) -> std::result::Result<S::Ok, S::Error> {
    s.serialize_u64(time.as_millis() as u64)
}

/// Controller that gives offices to other nodes and extends their leases. It is a granter as
/// long as it holds its lock. After that every call fails with [`Status::Fenced`], and the
/// leases that it recorded bind its successor. Clones are the same granter; any thread may use
/// it.
#[derive(Clone)]
pub struct Granter {
    session: Session,
    by: GranterLock,
    /// Epoch and holder of each office, as the ledger last reported them. Nobody else changes
    /// them while this granter holds its lock.
    known: Arc<Mutex<HashMap<Key, (u64, String)>>>,
}

impl Granter {
    /// Waits for the lock that makes this node the granter.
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
            session,
            by: GranterLock { key: Key::new(key)?, term },
            known: Arc::default(),
        })
    }

    /// As [`super::Node::poison`], for the node that this granter belongs to.
    pub fn poison_node(&self, why: &str) {
        self.session.poison_node(why);
    }

    /// The granter's term: the token of its lock. Of two granters the later one has the higher
    /// term.
    pub fn term(&self) -> Token {
        self.by.term
    }

    /// Returns whether the granter still holds its lock, in its own view.
    pub fn in_office(&self) -> bool {
        self.session.is_held(self.by.key.as_bytes(), self.by.term)
    }

    fn ask(&self, op: PromiseOp) -> Result<PromiseOutcome> {
        self.session.context.check()?;
        let session = match self.session.id() {
            SessionId(0) => return Err(self.replaced(Token(0))),
            id => id,
        };
        match self.session.context.engine.execute_op(session, op)? {
            Outcome::Component(ComponentOutcome::Offices(PromiseOutcome::NotGranter {
                current,
            })) => Err(self.replaced(current)),
            Outcome::Component(ComponentOutcome::Offices(promised)) => Ok(promised),
            Outcome::Refused(ledger::Refusal::NoSession) => Err(self.replaced(Token(0))),
            other => Err(unexpected(other)),
        }
    }

    fn known(&self) -> MutexGuard<'_, HashMap<Key, (u64, String)>> {
        // A lock that a panic has poisoned is safe to use: the map is consistent at every step.
        lock(&self.known)
    }

    fn replaced(&self, current: Token) -> Error {
        let text =
            format!("this granter, of term {}, does not hold its lock any more", self.by.term);
        Error::new(Status::Fenced, text).with_token(current.0)
    }

    /// Gives `office` to `holder` under a new epoch, and returns that epoch: `epoch`, or the last
    /// one plus 1 for `None`. The holder learns of its office by the first lease, which
    /// [`Granter::heartbeat`] makes, and may not act before that.
    ///
    /// # Errors
    /// [`Status::TooEarly`] while the former holder may still act. [`Error::retry_after_ms`]
    /// then has the time to wait, by the ledger's clock and with a margin for the clocks, and
    /// the token is the former epoch. [`Status::Fenced`] when this granter has lost its lock.
    /// [`Status::InvalidArgument`] when `office` is not a valid lock name, `holder` is not a
    /// valid node id, or `epoch` is not above the last one, which is then the error's token.
    /// [`Status::Limit`] when the ledger has no room for another office. The errors common to all
    /// calls.
    pub fn promote(&self, office: &[u8], holder: &str, epoch: Option<u64>) -> Result<u64> {
        NodeId::from_argument("holder", holder)?;
        if epoch == Some(0) {
            return Err(Error::invalid("epoch", "0 is none"));
        }
        let op = PromiseOp::Promote {
            by: self.by.clone(),
            office: Key::of_host(office)?,
            holder: holder.to_owned(),
            epoch: epoch.unwrap_or(0),
        };
        match self.ask(op)? {
            PromiseOutcome::Promoted { epoch } => {
                self.known().insert(Key::new(office)?, (epoch, holder.to_owned()));
                Ok(epoch)
            }
            PromiseOutcome::TooEarly { remaining_ms, epoch } => {
                let text =
                    format!("the holder of epoch {epoch} may act for another {remaining_ms} ms");
                Err(Error::new(Status::TooEarly, text)
                    .with_token(epoch)
                    .with_retry_after(remaining_ms))
            }
            PromiseOutcome::Stale { epoch } => Err(Error::invalid(
                "epoch",
                format_args!("is not above {epoch}, the office's last, and below 2^63"),
            )
            .with_token(epoch)),
            other => Err(misfit(other)),
        }
    }

    /// Lets the office's holder act for another `ttl`, and returns the lease to send to it.
    ///
    /// `nonce` is one that the holder has made ([`super::Gate::next_nonce`], or the answer to
    /// the last heartbeat). The lease counts from when the nonce was made, so a late message
    /// grants no more than was promised here. Without a nonce the lease counts from its receipt,
    /// however late that is: see the setting `granter_trust_receipt`.
    ///
    /// # Errors
    /// [`Status::Fenced`] when this granter has lost its lock; [`Status::NotHolder`] when the
    /// office was given to nobody, or its holder has stepped down; [`Status::InvalidArgument`]
    /// for the ttl or a missing nonce; and the errors common to all calls.
    pub fn heartbeat(
        &self,
        office: &[u8],
        ttl: Duration,
        nonce: Option<u64>,
    ) -> Result<OfficeLease> {
        let context = &self.session.context;
        let ttl_ms = ttl_ms(ttl)?;
        if nonce.is_none() && !context.config.flag("granter_trust_receipt")? {
            return Err(Error::invalid(
                "nonce",
                "none is given, and the setting granter_trust_receipt is off",
            ));
        }
        let key = Key::new(office)?;
        let known = self.known().get(&key).cloned();
        let (epoch, holder) = match known {
            Some(known) => known,
            None => {
                let promise = self.promise(office)?.ok_or_else(|| {
                    Error::new(Status::NotHolder, "the office was given to nobody")
                })?;
                self.known().insert(key.clone(), (promise.epoch, promise.holder.clone()));
                (promise.epoch, promise.holder)
            }
        };
        match self.ask(PromiseOp::Extend { by: self.by.clone(), office: key, epoch, ttl_ms })? {
            PromiseOutcome::Extended { remaining_ms } => Ok(OfficeLease {
                epoch,
                ttl,
                nonce,
                holder,
                promised: Duration::from_millis(remaining_ms),
            }),
            PromiseOutcome::Stale { epoch } => {
                Err(Error::new(Status::NotHolder, "the office has another holder, or none")
                    .with_token(epoch))
            }
            other => Err(misfit(other)),
        }
    }

    /// Records that the holder no longer acts in this epoch, because its gate was drained. The
    /// office can then be given to another node at once.
    ///
    /// # Errors
    /// [`Status::Fenced`] when this granter has lost its lock; [`Status::NotHolder`], with the
    /// office's epoch, for another epoch.
    pub fn acknowledge(&self, office: &[u8], epoch: u64) -> Result<()> {
        match self.ask(PromiseOp::Settle {
            by: self.by.clone(),
            office: Key::new(office)?,
            epoch,
        })? {
            PromiseOutcome::Settled => Ok(()),
            PromiseOutcome::Stale { epoch: current } => Err(Error::new(
                Status::NotHolder,
                format!("the office is in epoch {current}, not {epoch}"),
            )
            .with_token(current)),
            other => Err(misfit(other)),
        }
    }

    /// Returns the record of an office; `None` if it was never given.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn promise(&self, office: &[u8]) -> Result<Option<Promise>> {
        let key = Key::new(office)?;
        Ok(promises(&self.session.context, office, 1)?.into_iter().find(|p| p.office == key))
    }

    /// Releases the granter's lock: another granter may take it at once. The recorded leases stay
    /// valid.
    ///
    /// # Errors
    /// [`Status::NotHolder`] when the lock was lost before, and the errors common to all calls.
    pub fn resign(&self) -> Result<()> {
        self.session.release(self.by.key.as_bytes(), self.by.term)
    }

    /// As [`Granter::resign`], without waiting and without an answer: for destructors.
    pub fn resign_later(&self) {
        self.session.release_later(self.by.key.as_bytes(), self.by.term);
    }
}

fn misfit(promised: PromiseOutcome) -> Error {
    unexpected(Outcome::Component(ComponentOutcome::Offices(promised)))
}

/// Lists the offices whose names begin with `prefix`, sorted by name, at most `limit`.
pub(super) fn promises(context: &NodeContext, prefix: &[u8], limit: usize) -> Result<Vec<Promise>> {
    context.check()?;
    let found = context.engine.promises(prefix, limit)?;
    let promise = |p: ledger::PromiseInfo| Promise {
        office: p.office,
        epoch: p.epoch,
        holder: p.holder,
        remaining: Duration::from_millis(p.remaining_ms),
        settled: p.settled,
        term: p.term,
    };
    Ok(found.into_iter().map(promise).collect())
}
