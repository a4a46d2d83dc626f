//! Tracks which connections may use each client session, and which one receives its events.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard};

use super::client_access::certified_name;
use crate::base::mutant::mutant;
use crate::base::sync::lock;
use crate::base::{Key, Result, SessionId};
use crate::client::SessionEvent;
use crate::ledger::routes::is_lock_of_hosts;
use crate::ledger::{ComponentOp, Event, Op, PromiseOp, Request};
use crate::net::Connection;

#[derive(Default)]
struct SessionOwners {
    /// The connection that most recently attached each session. It receives the session's events.
    heard: HashMap<SessionId, Connection>,
    /// Sessions that each connection may use, keyed by connection number.
    owned: HashMap<u64, HashSet<SessionId>>,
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
    pub fn are_heard(&self) -> bool {
        !self.inner().heard.is_empty()
    }

    /// Lets the connection use the session, and routes the session's events to it.
    pub fn own(&self, connection: &Connection, session: SessionId) {
        let mut inner = self.inner();
        inner.owned.entry(connection.number()).or_default().insert(session);
        inner.heard.insert(session, connection.clone());
    }

    /// Returns, for each request, whether the connection owns the request's session. Requests
    /// without a session are allowed.
    pub fn may_run(&self, connection: &Connection, requests: &[Request]) -> Vec<bool> {
        let inner = self.inner();
        let owned = inner.owned.get(&connection.number());
        let owns = |session: SessionId| {
            session.0 == 0 || owned.is_some_and(|owned| owned.contains(&session))
        };
        requests.iter().map(|r| owns(r.session) || mutant!("session-owner-unchecked")).collect()
    }

    /// Returns whether the connection owns all of these sessions.
    pub fn owns_all(&self, connection: &Connection, sessions: &[SessionId]) -> bool {
        let inner = self.inner();
        let owned = inner.owned.get(&connection.number());
        owned.is_some_and(|owned| sessions.iter().all(|session| owned.contains(session)))
    }

    /// Groups client events by destination connection, and removes terminated sessions.
    pub fn take_news(&self, events: &[Event]) -> Vec<(Connection, Vec<SessionEvent>)> {
        let mut inner = self.inner();
        if inner.heard.is_empty() {
            return Vec::new();
        }
        let mut news: HashMap<u64, (Connection, Vec<SessionEvent>)> = HashMap::new();
        for (session, piece) in events.iter().filter_map(SessionEvent::of) {
            let Some(connection) = inner.heard.get(&session) else { continue };
            let number = connection.number();
            let (_, pieces) =
                news.entry(number).or_insert_with(|| (connection.clone(), Vec::new()));
            if matches!(piece, SessionEvent::SessionEnded(..)) {
                inner.heard.remove(&session);
                if let Some(owned) = inner.owned.get_mut(&number) {
                    owned.remove(&session);
                }
            }
            pieces.push(piece);
        }
        news.into_values().collect()
    }

    /// Detaches the sessions of a closed connection.
    pub fn closed(&self, connection: &Connection) {
        let mut inner = self.inner();
        for session in inner.owned.remove(&connection.number()).unwrap_or_default() {
            // The client may already have attached the session to a newer connection.
            if inner.heard.get(&session).is_some_and(|c| c.number() == connection.number()) {
                inner.heard.remove(&session);
            }
        }
    }

    /// Returns the connections that receive session events.
    pub fn listeners(&self) -> Vec<Connection> {
        let inner = self.inner();
        let listeners: HashMap<u64, &Connection> =
            inner.heard.values().map(|c| (c.number(), c)).collect();
        listeners.into_values().cloned().collect()
    }
}

/// Converts a session secret to the form stored in the ledger. If the client presented a
/// certificate, the secret is hashed with the certificate's name, so that a secret stolen from the
/// client's disk is useless to other clients.
pub(super) fn kept_secret(connection: &Connection, secret: u128) -> u128 {
    let Some(name) = certified_name(connection) else { return secret };
    let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
    digest.update(b"tenure session");
    digest.update(&secret.to_le_bytes());
    digest.update(name.as_bytes());
    let mut kept = [0; 16];
    kept.copy_from_slice(&digest.finish().as_ref()[..16]);
    u128::from_le_bytes(kept)
}

/// Checks that a client's operation does not acquire a lock with a name reserved for the library.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`], the same error that a host would get.
pub(super) fn check_names(op: &Op) -> Result<()> {
    let keys = match op {
        Op::Acquire { key, .. } => std::slice::from_ref(key),
        Op::AcquireAll { keys, .. } => keys,
        Op::Component(ComponentOp::Offices(PromiseOp::Promote { office, .. })) => {
            std::slice::from_ref(office)
        }
        _ => &[],
    };
    let reserved = keys.iter().find(|key| key.is_reserved() && !is_lock_of_hosts(key));
    reserved.map_or(Ok(()), |key| Err(Key::reserved(key.as_bytes())))
}

/// Converts the secrets in a client's request to the form stored in the ledger.
pub(super) fn keep_secrets(connection: &Connection, request: &mut Request) {
    match &mut request.op {
        Op::OpenSession { nonce, .. } => *nonce = kept_secret(connection, *nonce),
        Op::TakeOver { old, nonce, .. } => {
            *old = kept_secret(connection, *old);
            *nonce = kept_secret(connection, *nonce);
        }
        _ => {}
    }
}
