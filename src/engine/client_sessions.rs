//! Sessions of a member's clients: which connection may use each, and which receives its events.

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
    /// Connection that owned each session last. It receives the session's events.
    heard: HashMap<SessionId, Connection>,
    /// Sessions of each connection, by the connection's number.
    owned: HashMap<u64, HashSet<SessionId>>,
}

/// Owners of clients' sessions. A connection owns a session that was opened over it, or whose
/// secret it has presented.
#[derive(Default)]
pub(super) struct ClientSessions(Mutex<SessionOwners>);

impl ClientSessions {
    fn inner(&self) -> MutexGuard<'_, SessionOwners> {
        // Plain insertions and removals: no step leaves the data half changed.
        lock(&self.0)
    }

    /// Returns whether any session's events go to a connection.
    pub fn are_heard(&self) -> bool {
        !self.inner().heard.is_empty()
    }

    /// Makes the connection the owner of a session, and the receiver of its events.
    pub fn own(&self, connection: &Connection, session: SessionId) {
        let mut inner = self.inner();
        inner.owned.entry(connection.number()).or_default().insert(session);
        inner.heard.insert(session, connection.clone());
    }

    /// Returns for each request whether the connection may make it. Requests without a session
    /// are allowed.
    pub fn may_run(&self, connection: &Connection, requests: &[Request]) -> Vec<bool> {
        let inner = self.inner();
        let owned = inner.owned.get(&connection.number());
        let owns = |session: SessionId| {
            session.0 == 0 || owned.is_some_and(|owned| owned.contains(&session))
        };
        requests.iter().map(|r| owns(r.session) || mutant!("anybody-uses-a-session")).collect()
    }

    /// Returns whether the connection owns all of these sessions.
    pub fn owns_all(&self, connection: &Connection, sessions: &[SessionId]) -> bool {
        let inner = self.inner();
        let owned = inner.owned.get(&connection.number());
        owned.is_some_and(|owned| sessions.iter().all(|session| owned.contains(session)))
    }

    /// Returns the events for clients, grouped by the connection that receives them. Forgets
    /// sessions that have ended.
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

    /// Forgets the sessions of a closed connection.
    pub fn closed(&self, connection: &Connection) {
        let mut inner = self.inner();
        for session in inner.owned.remove(&connection.number()).unwrap_or_default() {
            if inner.heard.get(&session).is_some_and(|c| c.number() == connection.number()) {
                inner.heard.remove(&session);
            }
        }
    }

    /// Returns the connections that receive events of sessions.
    pub fn listeners(&self) -> Vec<Connection> {
        let inner = self.inner();
        let listeners: HashMap<u64, &Connection> =
            inner.heard.values().map(|c| (c.number(), c)).collect();
        listeners.into_values().cloned().collect()
    }
}

/// Returns the form in which the ledger stores a session's secret. If the client has shown a
/// certificate, the name in it becomes part of the secret, so that nobody else can use a secret
/// stolen from the client's disk.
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

/// Checks that a client's operation takes no lock whose name is reserved for the library.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`], the same as for a host.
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

/// Converts the secrets in a client's request to the form that the ledger stores.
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
