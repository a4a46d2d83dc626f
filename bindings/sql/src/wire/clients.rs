//! Connection tracking, concurrency limits and query cancellation.

use std::collections::BTreeMap;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use tenure::base::sync::lock;

use crate::engine::{CancelToken, Interrupt};
use crate::error::SqlError;

/// Maximum number of authenticated connections.
pub const USERS_MAX: usize = 32;
/// Maximum number of connections that have not authenticated yet.
const STRANGERS_MAX: usize = 64;
/// Maximum number of concurrent queries.
const QUERIES_MAX: usize = 4;
/// How often a queued query checks for cancellation and timeout.
const LOOK: Duration = Duration::from_millis(50);

#[derive(Debug)]
struct Client {
    /// Lets another thread shut the connection down.
    socket: TcpStream,
    /// The key that a cancel request must present; `None` until authentication.
    secret: Option<Vec<u8>>,
    running: CancelToken,
}

#[derive(Debug, Default)]
struct ClientsState {
    /// The most recently assigned connection ID.
    last: i32,
    clients: BTreeMap<i32, Client>,
    queries: usize,
    is_stopping: bool,
}

/// The registry of open connections.
#[derive(Debug, Default)]
pub struct Clients {
    state: Mutex<ClientsState>,
    /// Notified when a connection closes or a query finishes.
    ended: Condvar,
}

impl Clients {
    /// Registers a connection. Returns `None` at the connection limit or during shutdown.
    ///
    /// # Errors
    /// Fails if the socket cannot be duplicated.
    pub fn admit(self: &Arc<Self>, socket: &TcpStream) -> io::Result<Option<ClientEntry>> {
        let socket = socket.try_clone()?;
        let mut state = lock(&self.state);
        let strangers = state.clients.values().filter(|client| client.secret.is_none()).count();
        if state.is_stopping || strangers >= STRANGERS_MAX {
            return Ok(None);
        }
        let number = state.last.checked_add(1).unwrap_or(1);
        state.last = number;
        let client = Client { socket, secret: None, running: CancelToken::default() };
        state.clients.insert(number, client);
        Ok(Some(ClientEntry { clients: Arc::clone(self), number }))
    }

    /// Cancels a connection's running statement if `secret` matches.
    pub fn cancel(&self, number: i32, secret: &[u8]) {
        if let Some(client) = lock(&self.state).clients.get(&number)
            && client.secret.as_deref().is_some_and(|own| is_same(own, secret))
        {
            client.running.cancel();
        }
    }

    /// Returns whether the server is shutting down.
    pub fn is_stopping(&self) -> bool {
        lock(&self.state).is_stopping
    }

    /// Shuts down all connections, and waits for them to close until the deadline.
    pub fn stop(&self, deadline: Instant) {
        let mut state = lock(&self.state);
        state.is_stopping = true;
        for client in state.clients.values() {
            client.running.cancel();
            // The connection's thread reads EOF and sends the client a shutdown error.
            let _ = client.socket.shutdown(Shutdown::Read);
        }
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if state.clients.is_empty() || left.is_zero() {
                return;
            }
            let waited = self.ended.wait_timeout(state, left);
            state = waited.unwrap_or_else(std::sync::PoisonError::into_inner).0;
        }
    }
}

/// Compares secrets in constant time.
fn is_same(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |found, (a, b)| found | (a ^ b)) == 0
}

/// Keeps a connection registered until dropped.
#[derive(Debug)]
pub struct ClientEntry {
    clients: Arc<Clients>,
    number: i32,
}

impl ClientEntry {
    /// Returns the ID that identifies the connection in cancel requests.
    pub fn number(&self) -> i32 {
        self.number
    }

    /// Marks the connection as authenticated. Returns false if [`USERS_MAX`] is reached.
    pub fn log_in(&self, secret: Vec<u8>) -> bool {
        let mut state = lock(&self.clients.state);
        let users = state.clients.values().filter(|client| client.secret.is_some()).count();
        let client = state.clients.get_mut(&self.number).filter(|_| users < USERS_MAX);
        client.map(|client| client.secret = Some(secret)).is_some()
    }

    /// Starts a statement and returns its cancellation token.
    pub fn begin(&self) -> CancelToken {
        let token = CancelToken::default();
        let mut state = lock(&self.clients.state);
        if state.is_stopping {
            token.cancel();
        }
        if let Some(client) = state.clients.get_mut(&self.number) {
            client.running = token.clone();
        }
        token
    }

    /// Waits for one of the [`QUERIES_MAX`] query slots. Fails on cancellation or timeout.
    pub fn turn(&self, interrupt: &Interrupt) -> Result<QueryTurn<'_>, SqlError> {
        let mut state = lock(&self.clients.state);
        while state.queries >= QUERIES_MAX {
            interrupt.check()?;
            let waited = self.clients.ended.wait_timeout(state, LOOK);
            state = waited.unwrap_or_else(std::sync::PoisonError::into_inner).0;
        }
        state.queries += 1;
        Ok(QueryTurn(&self.clients))
    }
}

impl Drop for ClientEntry {
    fn drop(&mut self) {
        lock(&self.clients.state).clients.remove(&self.number);
        self.clients.ended.notify_all();
    }
}

/// Holds a query slot until dropped.
#[derive(Debug)]
pub struct QueryTurn<'c>(&'c Clients);

impl Drop for QueryTurn<'_> {
    fn drop(&mut self) {
        lock(&self.0.state).queries -= 1;
        self.0.ended.notify_all();
    }
}
