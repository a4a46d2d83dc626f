//! Tracks which connections may use each client session, and which connection receives the
//! session's events.
//!
//! A client supplies a secret when it opens a session. After a reconnect, it attaches the session
//! to the new connection by presenting that secret again.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard};

use super::access::certified_name;
use crate::base::sync::lock;
use crate::base::{Key, Result, SessionId};
use crate::client::SessionEvent;
use crate::ledger::replication::is_shard_host_lock;
use crate::ledger::schedules::DRIVER_KEY;
use crate::ledger::{ClaimOp, ComponentOp, Event, GateOp, IssuedLeaseOp, Op, Request};
use crate::net::Connection;

/// Maximum number of connections that may use one session. A client that replaces its connection
/// may still have requests on the old one.
const OWNERS_MAX: usize = 4;

#[derive(Default)]
struct AttachedSession {
    /// The connection that attached the session most recently, unless it has closed. It receives
    /// the session's events.
    listener: Option<Connection>,
    /// The IDs of the open connections that may use the session, the latest last.
    owners: Vec<u64>,
}

/// Its size is proportional to the number of live sessions, for which the clients are charged.
#[derive(Default)]
struct SessionOwners {
    by_session: HashMap<SessionId, AttachedSession>,
    /// Sessions that each connection may use, keyed by connection ID.
    owned: HashMap<u64, BTreeSet<SessionId>>,
}

/// Session ownership table. A connection owns a session if it opened the session or presented the
/// session's secret.
#[derive(Default)]
pub(super) struct ClientSessions(Mutex<SessionOwners>);

impl ClientSessions {
    fn inner(&self) -> MutexGuard<'_, SessionOwners> {
        // Mutex poisoning can be ignored: single insertions and removals leave the maps consistent.
        lock(&self.0)
    }

    /// Returns whether any session is attached to a connection.
    pub fn any_attached(&self) -> bool {
        !self.inner().by_session.is_empty()
    }

    /// Lets the connection use the session, and routes the session's events to that connection.
    pub fn attach(&self, connection: &Connection, session: SessionId) {
        let SessionOwners { by_session, owned } = &mut *self.inner();
        owned.entry(connection.id()).or_default().insert(session);
        let attached = by_session.entry(session).or_default();
        attached.listener = Some(connection.clone());
        attached.owners.retain(|id| *id != connection.id());
        attached.owners.push(connection.id());
        if attached.owners.len() > OWNERS_MAX
            && let Some(sessions) = owned.get_mut(&attached.owners.remove(0))
        {
            sessions.remove(&session);
        }
    }

    /// Returns whether the connection owns all of these sessions.
    pub fn owns_all(&self, connection: &Connection, sessions: &[SessionId]) -> bool {
        let inner = self.inner();
        let owned = inner.owned.get(&connection.id());
        owned.is_some_and(|owned| sessions.iter().all(|session| owned.contains(session)))
    }

    /// Groups client events by destination connection, and removes terminated sessions.
    pub fn replication_events(&self, events: &[Event]) -> Vec<(Connection, Vec<SessionEvent>)> {
        let SessionOwners { by_session, owned } = &mut *self.inner();
        if by_session.is_empty() {
            return Vec::new();
        }
        let mut by_connection: HashMap<u64, (Connection, Vec<SessionEvent>)> = HashMap::new();
        for (session, event) in events.iter().filter_map(SessionEvent::from_event) {
            let Some(attached) = by_session.get(&session) else { continue };
            let has_ended = matches!(event, SessionEvent::SessionEnded(..));
            if let Some(connection) = &attached.listener {
                let batch = by_connection.entry(connection.id());
                batch.or_insert_with(|| (connection.clone(), Vec::new())).1.push(event);
            }
            if has_ended && let Some(attached) = by_session.remove(&session) {
                for id in attached.owners {
                    owned.entry(id).and_modify(|sessions| _ = sessions.remove(&session));
                }
            }
        }
        by_connection.into_values().collect()
    }

    /// Detaches the sessions of a closed connection.
    pub fn closed(&self, connection: &Connection) {
        let SessionOwners { by_session, owned } = &mut *self.inner();
        for session in owned.remove(&connection.id()).unwrap_or_default() {
            let Some(attached) = by_session.get_mut(&session) else { continue };
            // The client may already have attached the session to a newer connection.
            attached.listener.take_if(|listener| listener.id() == connection.id());
            attached.owners.retain(|id| *id != connection.id());
            if attached.owners.is_empty() {
                by_session.remove(&session);
            }
        }
    }

    /// Returns the host and process ID that the client of an attached session has stated.
    pub fn process(&self, session: SessionId) -> Option<String> {
        const LENGTH_MAX: usize = 96;
        let inner = self.inner();
        let stated = &inner.by_session.get(&session)?.listener.as_ref()?.remote().hello.address;
        (!stated.is_empty()).then(|| stated.chars().take(LENGTH_MAX).collect())
    }

    /// Returns the connections that receive session events.
    pub fn listeners(&self) -> Vec<Connection> {
        let inner = self.inner();
        let listeners = inner.by_session.values().filter_map(|session| session.listener.as_ref());
        let listeners: HashMap<u64, &Connection> = listeners.map(|c| (c.id(), c)).collect();
        listeners.into_values().cloned().collect()
    }
}

/// Converts a session secret to the form stored in the ledger. If the client presented a
/// certificate, the secret is hashed with the certificate's name, so that a secret stolen from the
/// client's disk is useless to other clients.
pub(super) fn stored_secret(connection: &Connection, secret: u128) -> u128 {
    let Some(name) = certified_name(connection) else { return secret };
    let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
    digest.update(b"tenure session");
    digest.update(&secret.to_le_bytes());
    digest.update(name.as_bytes());
    let mut hashed = [0; 16];
    hashed.copy_from_slice(&digest.finish().as_ref()[..16]);
    u128::from_le_bytes(hashed)
}

/// Checks that a client's operation does not use a name that is reserved for the library. The
/// internal locks of replica groups, shards and the orchestrator's driver are exempt, because their
/// holders may be clients.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`], the same error that the library's API returns for a
/// reserved name.
pub(super) fn check_names(op: &Op) -> Result<()> {
    let keys = match op {
        Op::Acquire { key, .. } => std::slice::from_ref(key),
        Op::AcquireAll { keys, .. } => keys,
        Op::Component(
            ComponentOp::IssuedLeases(IssuedLeaseOp::Promote { lease_key: key, .. })
            | ComponentOp::Gates(GateOp::Campaign { lease_key: key, .. })
            | ComponentOp::Claims(ClaimOp::Claim { job: key, .. }),
        ) => std::slice::from_ref(key),
        _ => &[],
    };
    let is_exempt = |key: &Key| is_shard_host_lock(key) || key.as_bytes() == DRIVER_KEY;
    let reserved = keys.iter().find(|key| key.is_reserved() && !is_exempt(key));
    reserved.map_or(Ok(()), |key| Err(Key::reserved(key.as_bytes())))
}

/// Converts the secrets in a client's request to the form stored in the ledger.
pub(super) fn hash_secrets(connection: &Connection, request: &mut Request) {
    match &mut request.op {
        Op::OpenSession { secret, .. } => *secret = stored_secret(connection, *secret),
        Op::TakeOver { old_secret, secret, .. } => {
            *old_secret = stored_secret(connection, *old_secret);
            *secret = stored_secret(connection, *secret);
        }
        _ => {}
    }
}
