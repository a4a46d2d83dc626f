//! The heartbeat receiver, for a controller whose protocol has no field for a nonce.
//!
//! # Problem
//! A heartbeat can wait in the socket of a paused server while the controller promotes another.
//! If its TTL counted from its arrival, it would then reopen the old primary's gate.
//!
//! # Algorithm
//! Each connection has a receiver, which takes a nonce at the end of every call and keeps it. The
//! next heartbeat's TTL counts from that nonce. A new connection has no nonce, because its first
//! heartbeat may have waited for any time before the server accepted the connection.
//!
//! # Why it is safe
//! The host replies only after the call, and the controller sends a heartbeat only after the
//! previous reply. The nonce is therefore older than the heartbeat that uses it. The server cannot
//! check the controller's part; `docs/reference/heartbeats.md` states those rules.

use std::sync::Mutex;
use std::time::Duration;

use super::Gate;
use crate::base::sync::lock;
use crate::base::{Error, NodeId, Result, Status};
use crate::gate::{KeptNonce, Nonce, Renewal};

/// Receives the heartbeats of one connection. Thread-safe, but do not share it between connections.
pub struct HeartbeatReceiver {
    gate: Gate,
    /// The controller's name for this server, if it has one.
    name: Option<NodeId>,
    nonce: Mutex<Option<KeptNonce>>,
}

impl Gate {
    /// Returns a receiver for a new connection. `name` is the controller's name for this server.
    /// The default is the setting `node_id`.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `name` is not a valid node ID, and the common errors.
    pub fn heartbeat_receiver(&self, name: Option<&str>) -> Result<HeartbeatReceiver> {
        self.context.check()?;
        // No controller knows a generated ID, so it would make every heartbeat name another server.
        let configured = Some(self.context.config.get("node_id")?).filter(|id| !id.is_empty());
        let name =
            name.or(configured).map(|name| NodeId::from_argument("name", name)).transpose()?;
        Ok(HeartbeatReceiver { gate: self.clone(), name, nonce: Mutex::new(None) })
    }
}

impl HeartbeatReceiver {
    /// Applies a heartbeat that names `primary` in the controller's `version`, which starts at 0.
    /// The epoch is `version + 1`. Another server's name ends the lease, unless the version is
    /// lower than an earlier one. Reply to the controller only after this returns.
    ///
    /// # Errors
    /// As [`Gate::heartbeat`], which includes [`Status::Fenced`] for a lower version, whichever
    /// server it names. [`Status::Denied`] also for another server's name, and for the first
    /// heartbeat on the connection or after a reset. [`Status::Misuse`] if this server has no name.
    pub fn receive(&self, primary: &str, version: u64, ttl: Duration) -> Result<()> {
        let primary = NodeId::from_argument("primary", primary)?;
        let Some(name) = &self.name else {
            let message = "cannot accept a heartbeat that names a primary: this server has no \
                 name; set node_id, or give the receiver a name";
            return Err(Error::new(Status::Misuse, message));
        };
        self.with_nonce(|nonce| {
            if primary == *name {
                return self.renew(version, ttl, nonce);
            }
            // The controller takes the reply as proof that the lease has ended.
            let epoch = epoch_of(version)?;
            self.gate
                .give_way(epoch, |publisher, events| {
                    publisher.concede(epoch, primary.as_str(), events)
                })
                .map_err(|error| in_versions(error, version))?;
            let message = format!(
                "cannot accept the heartbeat: it names {primary} as the primary, and this server \
                 is {name}"
            );
            Err(Error::new(Status::Denied, message))
        })
    }

    /// Like [`HeartbeatReceiver::receive`], for a protocol that names no primary. Every heartbeat
    /// is then a grant, so the controller must send them to the primary alone.
    ///
    /// # Errors
    /// See [`HeartbeatReceiver::receive`].
    pub fn receive_unnamed(&self, version: u64, ttl: Duration) -> Result<()> {
        self.with_nonce(|nonce| self.renew(version, ttl, nonce))
    }

    /// Poisons the gate's node. See [`crate::node::Node::poison`].
    pub fn poison_node(&self, reason: &str) {
        self.gate.poison_node(reason);
    }

    /// Hands the kept nonce to `handle`, and replaces it whatever the result.
    fn with_nonce(&self, handle: impl FnOnce(Option<KeptNonce>) -> Result<()>) -> Result<()> {
        let nonce = lock(&self.nonce).take();
        let result = handle(nonce);
        *lock(&self.nonce) = self.gate.step(|publisher, now, _| Ok(publisher.keep_nonce(now))).ok();
        result
    }

    fn renew(&self, version: u64, ttl: Duration, nonce: Option<KeptNonce>) -> Result<()> {
        let ttl_ns = u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX);
        let renewal = Renewal { epoch: epoch_of(version)?, ttl_ns, nonce: Nonce::Kept(nonce) };
        self.gate
            .renew(&renewal, |publisher, now, events| publisher.renew(&renewal, now, events))
            .map(drop)
            .map_err(|error| in_versions(error, version))
    }
}

fn epoch_of(version: u64) -> Result<u64> {
    version
        .checked_add(1)
        .filter(|epoch| i64::try_from(*epoch).is_ok())
        .ok_or_else(|| Error::invalid("version", format_args!("{version} exceeds 2^63 - 2")))
}

/// Restates a fencing error in the controller's numbers. Its token remains an epoch.
fn in_versions(error: Error, version: u64) -> Error {
    if error.status() != Status::Fenced {
        return error;
    }
    let local = error.token().saturating_sub(1);
    let message = if local == version {
        format!("election version {version} belongs to another server")
    } else {
        format!("election version mismatch: local={local}, received={version}")
    };
    Error::new(Status::Fenced, message).with_token(error.token())
}
