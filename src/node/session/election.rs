//! Leader election on top of a lock. The holder is the leader, and the grant's metadata is the
//! value that the leader *proclaims*, that is, publishes to observers (its address, for example).

use std::time::Duration;

use super::Session;
use super::grant::Grant;
use crate::base::{Error, Key, Result, SessionId, Token};
use crate::engine::{self, Engine};
use crate::ledger::KeyPattern;
use crate::node::options::{LockOptions, METADATA_MAX, ttl_ms};
use crate::node::watch::Watch;

/// A session's handle to an election. An election is a lock of the same name, so the session's
/// `holder`, `contenders` and `watch` methods accept the election's name. The leader's epoch is the
/// grant's fencing token.
#[derive(Clone)]
pub struct Election {
    session: Session,
    key: Key,
    ttl: Duration,
}

/// Leader of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Name of the leader's session. For a node's default session, this is the node ID.
    pub node: String,
    /// The leader's session.
    pub session: SessionId,
    /// The leader's epoch, which is higher than that of any earlier leader.
    pub token: Token,
    /// Value that the leader has proclaimed.
    pub value: Vec<u8>,
}

/// Tracks an election's leader locally. Reading the leader contacts no other node, so the result
/// may be stale.
pub(in crate::node) struct LeaderView {
    key: Key,
    /// Watch on the election's lock. `None` if this process reads its own copy of the ledger
    /// instead.
    watch: Option<engine::KeyWatch>,
    last_seen: Option<Leader>,
}

impl LeaderView {
    pub(in crate::node) fn new(engine: &Engine, key: &Key) -> Result<LeaderView> {
        Ok(LeaderView {
            key: key.clone(),
            watch: engine.watch_async(KeyPattern::Key(key.clone()))?,
            last_seen: None,
        })
    }

    pub(in crate::node) fn current(&mut self, engine: &Engine) -> Option<Leader> {
        match &self.watch {
            Some(watch) => {
                while let Ok(Some(change)) = watch.try_next() {
                    self.last_seen = change.holder.map(|h| Leader {
                        node: h.name,
                        session: h.session,
                        token: h.token,
                        value: h.metadata,
                    });
                }
                self.last_seen.clone()
            }
            None => {
                let held = engine.holder_local(&self.key).ok()?.value?.holder;
                Some(Leader {
                    node: held.name,
                    session: held.session,
                    token: held.token,
                    value: held.metadata,
                })
            }
        }
    }
}

impl Election {
    pub(super) fn new(session: Session, name: &[u8], ttl: Duration) -> Result<Election> {
        ttl_ms(ttl)?;
        Ok(Election { session, key: Key::for_host(name)?, ttl })
    }

    /// Returns the election's name.
    pub fn name(&self) -> &Key {
        &self.key
    }

    /// Campaigns with `value` (at most [`METADATA_MAX`] bytes) and waits up to `timeout` to be
    /// elected (`None` waits indefinitely). Candidates are elected in FIFO order.
    ///
    /// # Errors
    /// See [`Session::acquire`].
    pub fn campaign(&self, value: &[u8], timeout: Option<Duration>) -> Result<Leadership> {
        let options =
            LockOptions { ttl: self.ttl, metadata: value.to_vec(), ..LockOptions::default() };
        let grant = self.session.acquire(self.key.as_bytes(), &options, timeout)?;
        Ok(Leadership { grant })
    }

    /// Returns the current leader, if any. The read is linearizable.
    ///
    /// # Errors
    /// The common errors; see [`crate::node::Node`].
    pub fn leader(&self) -> Result<Option<Leader>> {
        let holder = self.session.holder(self.key.as_bytes())?;
        Ok(holder.map(|h| Leader {
            node: h.node,
            session: h.session,
            token: h.token,
            value: h.metadata,
        }))
    }

    /// Watches the leader and its proclaimed value, starting with the current state. Each event
    /// reports the leader as a [`crate::node::WatchedHolder`] whose metadata is the value.
    ///
    /// # Errors
    /// The common errors; see [`crate::node::Node`].
    pub fn observe(&self) -> Result<Watch> {
        self.session.watch(self.key.as_bytes())
    }
}

/// Guard held by the elected leader. Dropping the guard gives up the leadership without blocking.
#[must_use = "dropping a Leadership resigns"]
pub struct Leadership {
    grant: Grant,
}

impl Leadership {
    /// Returns the leader's epoch, which is higher than that of any earlier leader. Send it with
    /// every write, so that receivers can fence a deposed leader.
    pub fn token(&self) -> Token {
        self.grant.token()
    }

    /// Returns the underlying grant, which provides the remaining time and the loss reason.
    pub fn grant(&self) -> &Grant {
        &self.grant
    }

    /// Publishes a new value of at most [`METADATA_MAX`] bytes. All nodes observe values in the
    /// order in which they were published.
    ///
    /// # Errors
    /// [`crate::base::Status::NotHolder`] if this session is no longer the leader. Nothing is
    /// published.
    pub fn proclaim(&self, value: &[u8]) -> Result<()> {
        if value.len() > METADATA_MAX {
            return Err(Error::invalid(
                "value",
                format_args!("{} bytes exceed the limit of {METADATA_MAX}", value.len()),
            ));
        }
        self.grant.annotate(value)
    }

    /// Resigns. The next candidate in the queue becomes leader immediately.
    ///
    /// # Errors
    /// See [`Grant::release`].
    pub fn resign(self) -> Result<()> {
        self.grant.release()
    }
}
