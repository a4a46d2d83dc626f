//! [`Clients`]: who is connected, and requests to cancel what they run.

use std::collections::BTreeMap;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use tenure::base::sync::lock;

use crate::engine::{CancelToken, Interrupt};
use crate::error::SqlError;

/// Most users at the same time.
pub const USERS_MAX: usize = 32;
/// Most connections whose user is not yet known.
const STRANGERS_MAX: usize = 64;
/// Most queries at the same time.
const QUERIES_MAX: usize = 4;
/// Interval at which a query that waits for its turn looks whether it still should.
const LOOK: Duration = Duration::from_millis(50);

#[derive(Debug)]
struct Client {
    /// Handle with which the connection is ended from outside.
    socket: TcpStream,
    /// Secret that a request to cancel has to name; `None` before the user is known.
    secret: Option<Vec<u8>>,
    running: CancelToken,
}

#[derive(Debug, Default)]
struct ClientsState {
    /// Number of the last connection.
    last: i32,
    clients: BTreeMap<i32, Client>,
    queries: usize,
    is_stopping: bool,
}

/// All connections.
#[derive(Debug, Default)]
pub struct Clients {
    state: Mutex<ClientsState>,
    /// A connection or a query has ended.
    ended: Condvar,
}

impl Clients {
    /// Registers a connection; `None` if there are too many, or the server stops.
    ///
    /// # Errors
    /// Those of the socket.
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

    /// Cancels what a connection runs, if the secret is its own.
    pub fn cancel(&self, number: i32, secret: &[u8]) {
        if let Some(client) = lock(&self.state).clients.get(&number)
            && client.secret.as_deref().is_some_and(|own| is_same(own, secret))
        {
            client.running.cancel();
        }
    }

    /// Returns whether connections have to end.
    pub fn is_stopping(&self) -> bool {
        lock(&self.state).is_stopping
    }

    /// Ends all connections, and waits for them until the deadline.
    pub fn stop(&self, deadline: Instant) {
        let mut state = lock(&self.state);
        state.is_stopping = true;
        for client in state.clients.values() {
            client.running.cancel();
            // The connection's thread reads the end, and says goodbye.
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

/// Compares secrets in a time that does not tell where they differ.
fn is_same(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |found, (a, b)| found | (a ^ b)) == 0
}

/// Registration of one connection, until it is dropped.
#[derive(Debug)]
pub struct ClientEntry {
    clients: Arc<Clients>,
    number: i32,
}

impl ClientEntry {
    /// Returns the number by which requests to cancel name the connection.
    pub fn number(&self) -> i32 {
        self.number
    }

    /// Notes that the user is known. Returns false if there are too many.
    pub fn log_in(&self, secret: Vec<u8>) -> bool {
        let mut state = lock(&self.clients.state);
        let users = state.clients.values().filter(|client| client.secret.is_some()).count();
        let client = state.clients.get_mut(&self.number).filter(|_| users < USERS_MAX);
        client.map(|client| client.secret = Some(secret)).is_some()
    }

    /// Begins a statement. Returns what cancels it.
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

    /// Waits until fewer than [`QUERIES_MAX`] queries run, unless it is interrupted first.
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

/// Right to run a query, until it is dropped.
#[derive(Debug)]
pub struct QueryTurn<'c>(&'c Clients);

impl Drop for QueryTurn<'_> {
    fn drop(&mut self) {
        lock(&self.0.state).queries -= 1;
        self.0.ended.notify_all();
    }
}
