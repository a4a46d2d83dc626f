//! Further calls of a session: asking holders to release, queries, metadata, elections, and
//! take-over by a later process.

use crate::engine::LedgerReader;
use std::time::Duration;

use super::Session;
use super::election::Election;
use crate::base::{Error, Key, Result, Status, Token};
use crate::ledger::{KeyPattern, Op, Outcome};
use crate::node::convert::{not_holder, unexpected};
use crate::node::event::LossReason;
use crate::node::options::{Contenders, LocalHolder, TTL_MAX};
use crate::node::watch::Watch;

impl Session {
    /// Asks the holders of a lock to give it back: the holder of the grant `token`, or for
    /// `None` every holder. Each of them receives [`crate::node::Event::RevokeRequested`] with the
    /// name of this session and the reason `why` (at most 256 bytes). Returns how many were
    /// asked.
    ///
    /// With `force_after` the lock is taken away from those who still hold it after that time,
    /// by the ledger's clock, and its lock-delay begins. A second request can bring that time
    /// forward but not put it off.
    ///
    /// The lease of a gate is not reassigned until its holder confirms that the gate is closed, or
    /// until the lease expires.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for a time above [`crate::node::TTL_MAX`] or a reason that is too
    /// long, and the errors common to all calls.
    pub fn revoke(
        &self,
        key: &[u8],
        token: Option<Token>,
        why: &str,
        force_after: Option<Duration>,
    ) -> Result<u64> {
        let session = self.ready()?;
        let force_after_ms = match force_after {
            None => None,
            Some(t) if t > TTL_MAX => {
                return Err(Error::invalid(
                    "force_after",
                    format_args!("{t:?} is above {TTL_MAX:?}"),
                ));
            }
            Some(t) => Some(t.as_millis() as u32),
        };
        let op = Op::Revoke { key: Key::new(key)?, token, why: why.to_owned(), force_after_ms };
        match self.context.engine.execute_op(session, op)? {
            Outcome::Revoking { count } => Ok(count),
            other => Err(unexpected(other)),
        }
    }

    /// Returns the holders of a lock, and its queue in order. Linearizable.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn contenders(&self, key: &[u8]) -> Result<Contenders> {
        self.context.check()?;
        let info = self.context.engine.lock(&Key::new(key)?)?;
        Ok(info.map_or_else(
            || Contenders { holders: Vec::new(), waiters: Vec::new(), delay: Duration::ZERO },
            crate::node::options::contenders,
        ))
    }

    /// Returns the holder of a lock according to this node's own copy of the ledger, without
    /// asking the other nodes. A client asks the member that it is connected to. The answer may
    /// be old, and says how old.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn holder_local(&self, key: &[u8]) -> Result<LocalHolder> {
        self.context.check()?;
        let local = self.context.engine.lock_local(&Key::new(key)?)?;
        let holder = local.value.and_then(|i| crate::node::options::holders(i).into_iter().next());
        Ok(LocalHolder { holder, applied: local.applied, age: local.age })
    }

    /// Replaces the metadata of a grant, which queries and watches of the holder show.
    ///
    /// # Errors
    /// [`Status::NotHolder`] (with the present holder's token) when `token` is not this session's
    /// current grant; [`Status::InvalidArgument`] above [`crate::node::METADATA_MAX`] bytes.
    pub fn annotate(&self, key: &[u8], token: Token, metadata: &[u8]) -> Result<()> {
        let session = self.ready()?;
        let op = Op::Annotate { key: Key::new(key)?, token, metadata: metadata.to_vec() };
        match self.context.engine.execute_op(session, op)? {
            Outcome::Annotated => Ok(()),
            Outcome::NotHolder { current } => {
                self.state.grants.remove(token);
                Err(not_holder(current))
            }
            other => Err(unexpected(other)),
        }
    }

    /// Watches the holder of a lock, as [`crate::node::Node::watch`].
    ///
    /// # Errors
    /// As [`crate::node::Node::watch`].
    pub fn watch(&self, key: &[u8]) -> Result<Watch> {
        self.context.check()?;
        Ok(Watch::new(&self.context, self.context.engine.watch(KeyPattern::Key(Key::new(key)?))?))
    }

    /// Returns the election of this name: the holder of the lock `name` leads. `ttl` is the time
    /// for which a leadership outlives its last renewal.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for the name or the ttl, as of a lock.
    pub fn election(&self, name: &[u8], ttl: Duration) -> Result<Election> {
        Election::new(self.clone(), name, ttl)
    }

    /// Returns the secret that proves that a caller owns this session. A later process needs it
    /// for [`crate::node::Node::take_over`]: store it where only that process finds it. The secret
    /// changes when the session is opened anew after a loss.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn secret(&self) -> Result<u128> {
        self.ready()?;
        Ok(self.state.secret())
    }

    /// Returns the locks that this session has inherited from one that it has taken over, with
    /// their new tokens. The caller owns them from now on, and later calls return none.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn inherited(&self) -> Result<Vec<(Key, Token)>> {
        self.ready()?;
        self.state.take_inherited()
    }

    /// Fails unless at least `left` of a grant is left in the holder's own view, and returns the
    /// remaining time (see [`Session::remaining`]). Call it before a step that takes that long.
    ///
    /// # Errors
    /// [`Status::Expired`] when less is left, or nothing; [`Status::InvalidArgument`] for the key.
    pub fn ensure(&self, key: &[u8], token: Token, left: Duration) -> Result<Duration> {
        self.check()?;
        Key::new(key)?;
        match self.remaining(key, token) {
            Duration::ZERO => {
                Err(Error::new(Status::Expired, "the grant is not held any more")
                    .with_token(token.0))
            }
            have if have < left => {
                let text = format!(
                    "{} ms of the grant are left, {} are wanted",
                    have.as_millis(),
                    left.as_millis()
                );
                Err(Error::new(Status::Expired, text).with_token(token.0))
            }
            have => Ok(have),
        }
    }

    /// Returns the reason of a grant's loss; `None` while it is held, and after it was given
    /// back. The last 1024 losses are remembered.
    pub fn loss(&self, token: Token) -> Option<LossReason> {
        if self.context.forked() {
            return Some(LossReason::Forked);
        }
        if let Some(reason) = self.state.loss(token) {
            return Some(reason);
        }
        // The grant may have expired since the keeper thread's last round.
        let left = self.state.grants.remaining_ns(token, self.context.now());
        (left == Some(0)).then_some(LossReason::Expired)
    }
}
