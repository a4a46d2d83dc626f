//! Connection tracking, concurrency limits and query cancellation.
//!
//! Each running query holds a *query slot*: one unit of the server's limit on concurrent queries.
//! The optional *user file* lists the users who may log in.

use std::collections::BTreeMap;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use tenure::base::sync::lock;

use crate::engine::{CancelToken, Interrupt};
use crate::error::SqlError;

/// Maximum number of authenticated connections.
const MAX_CONNECTIONS: usize = 32;
/// Maximum number of connections per user. It applies only if the server has a user file.
const MAX_CONNECTIONS_PER_USER: usize = MAX_CONNECTIONS / 2;
/// How long an eviction waits for the connection to close.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of concurrent queries.
const MAX_CONCURRENT_QUERIES: usize = 4;
/// Maximum number of concurrent queries of one user in the user file.
const MAX_CONCURRENT_QUERIES_PER_USER: usize = MAX_CONCURRENT_QUERIES / 2;
/// How often a queued query checks for cancellation and timeout.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
struct Client {
    /// Lets another thread shut the connection down.
    socket: TcpStream,
    /// The key that a cancel request must present; `None` until authentication.
    secret: Option<Vec<u8>>,
    /// The user whose password the client has presented, if any.
    user: Option<String>,
    running: CancelToken,
}

#[derive(Debug, Default)]
struct ClientsState {
    /// The most recently assigned connection ID.
    last_id: i32,
    clients: BTreeMap<i32, Client>,
    /// The connection ID of each running query.
    queries: Vec<i32>,
    is_stopping: bool,
}

impl ClientsState {
    /// Returns whether a query slot is free and the connection's user is below the per-user limit.
    fn may_start_query(&self, id: i32) -> bool {
        let user_of = |id: i32| self.clients.get(&id).and_then(|client| client.user.as_deref());
        let user = user_of(id);
        let own = self.queries.iter().filter(|&&other| user.is_some() && user_of(other) == user);
        self.queries.len() < MAX_CONCURRENT_QUERIES && own.count() < MAX_CONCURRENT_QUERIES_PER_USER
    }
}

/// The registry of open connections.
#[derive(Debug, Default)]
pub struct Clients {
    state: Mutex<ClientsState>,
    /// Notified when a connection closes or a query finishes.
    released: Condvar,
}

impl Clients {
    /// Registers a connection. Returns `None` during shutdown.
    ///
    /// # Errors
    /// Fails if the socket cannot be duplicated.
    pub fn admit(self: &Arc<Self>, socket: &TcpStream) -> io::Result<Option<ClientEntry>> {
        let socket = socket.try_clone()?;
        let mut state = lock(&self.state);
        if state.is_stopping {
            return Ok(None);
        }
        let id = state.last_id.checked_add(1).unwrap_or(1);
        state.last_id = id;
        let client = Client { socket, secret: None, user: None, running: CancelToken::default() };
        state.clients.insert(id, client);
        Ok(Some(ClientEntry { clients: Arc::clone(self), id }))
    }

    /// Closes a connection, unless it has logged in meanwhile. Waits for the connection's thread,
    /// so that a flood cannot start threads faster than they exit.
    pub fn evict(&self, id: i32) {
        let state = lock(&self.state);
        if let Some(client) = state.clients.get(&id).filter(|client| client.secret.is_none()) {
            let _ = client.socket.shutdown(Shutdown::Both);
            let is_open = |state: &mut ClientsState| state.clients.contains_key(&id);
            drop(self.released.wait_timeout_while(state, EVICTION_TIMEOUT, is_open));
        }
    }

    /// Cancels a connection's running statement if `secret` matches. Returns false if the
    /// connection has another secret.
    pub fn cancel(&self, id: i32, secret: &[u8]) -> bool {
        let state = lock(&self.state);
        let Some(client) = state.clients.get(&id) else { return true };
        let matches = client.secret.as_deref().is_some_and(|own| constant_time_eq(own, secret));
        if matches {
            client.running.cancel();
        }
        matches
    }

    /// Returns whether the server is shutting down.
    pub fn is_stopping(&self) -> bool {
        lock(&self.state).is_stopping
    }

    /// Shuts down all connections, and waits until they have closed or the deadline passes.
    pub fn stop(&self, deadline: Instant) {
        let mut state = lock(&self.state);
        state.is_stopping = true;
        for client in state.clients.values() {
            client.running.cancel();
            // The connection's thread reads EOF and sends the client a shutdown error.
            let _ = client.socket.shutdown(Shutdown::Read);
        }
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if state.clients.is_empty() || remaining.is_zero() {
                return;
            }
            let waited = self.released.wait_timeout(state, remaining);
            state = waited.unwrap_or_else(std::sync::PoisonError::into_inner).0;
        }
    }
}

/// Compares secrets in constant time.
fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |diff, (a, b)| diff | (a ^ b)) == 0
}

/// Keeps a connection registered until dropped.
#[derive(Debug)]
pub struct ClientEntry {
    clients: Arc<Clients>,
    id: i32,
}

impl ClientEntry {
    /// Returns the ID that identifies the connection in cancel requests.
    pub fn id(&self) -> i32 {
        self.id
    }

    /// Marks the connection as authenticated. `user` is `None` if the server has no user file.
    ///
    /// # Errors
    /// Fails if the login would exceed [`MAX_CONNECTIONS`] or [`MAX_CONNECTIONS_PER_USER`].
    pub fn log_in(&self, secret: Vec<u8>, user: Option<&str>) -> Result<(), SqlError> {
        let mut state = lock(&self.clients.state);
        let authenticated = || state.clients.values().filter(|client| client.secret.is_some());
        let reject = |cause| Err(SqlError::new("53300", format!("cannot log in: {cause}")));
        if authenticated().count() >= MAX_CONNECTIONS {
            return reject(format!("there are {MAX_CONNECTIONS} connections already"));
        }
        let own = authenticated().filter(|client| client.user.as_deref() == user).count();
        if let Some(user) = user.filter(|_| own >= MAX_CONNECTIONS_PER_USER) {
            return reject(format!("user {user:?} has reached its quota of {own} connections"));
        }
        if let Some(client) = state.clients.get_mut(&self.id) {
            (client.secret, client.user) = (Some(secret), user.map(str::to_owned));
        }
        Ok(())
    }

    /// Starts a statement and returns its cancellation token.
    pub fn start_statement(&self) -> CancelToken {
        let token = CancelToken::default();
        let mut state = lock(&self.clients.state);
        if state.is_stopping {
            token.cancel();
        }
        if let Some(client) = state.clients.get_mut(&self.id) {
            client.running = token.clone();
        }
        token
    }

    /// Waits for one of the [`MAX_CONCURRENT_QUERIES`] slots. Fails on cancellation or timeout.
    pub fn acquire_query_slot(&self, interrupt: &Interrupt) -> Result<QuerySlot<'_>, SqlError> {
        let mut state = lock(&self.clients.state);
        while !state.may_start_query(self.id) {
            interrupt.check()?;
            let waited = self.clients.released.wait_timeout(state, INTERRUPT_POLL_INTERVAL);
            state = waited.unwrap_or_else(std::sync::PoisonError::into_inner).0;
        }
        state.queries.push(self.id);
        Ok(QuerySlot(self))
    }
}

impl Drop for ClientEntry {
    fn drop(&mut self) {
        lock(&self.clients.state).clients.remove(&self.id);
        self.clients.released.notify_all();
    }
}

/// Holds a query slot until dropped.
#[derive(Debug)]
pub struct QuerySlot<'c>(&'c ClientEntry);

impl Drop for QuerySlot<'_> {
    fn drop(&mut self) {
        let ClientEntry { clients, id } = self.0;
        lock(&clients.state).queries.retain(|running| running != id);
        clients.released.notify_all();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn one_user_cannot_take_every_query_slot() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let clients = Arc::new(Clients::default());
        let [first, second, third, other] = ["greedy", "greedy", "greedy", "other"].map(|user| {
            let entry = clients.admit(&socket).unwrap().unwrap();
            entry.log_in(Vec::new(), Some(user)).unwrap();
            entry
        });
        let no_wait = Interrupt { cancel: CancelToken::default(), deadline: Instant::now() };
        let slots = [&first, &second].map(|entry| entry.acquire_query_slot(&no_wait).unwrap());
        assert!(third.acquire_query_slot(&no_wait).is_err());
        assert!(other.acquire_query_slot(&no_wait).is_ok());
        drop(slots);
        assert!(third.acquire_query_slot(&no_wait).is_ok());
    }
}
