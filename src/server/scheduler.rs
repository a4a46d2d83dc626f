//! Fair scheduling of the clients' requests on a member's consensus thread.
//!
//! If all pending requests ran at once, a single client could delay heartbeats and renewals, and
//! exhaust the member's memory. Clients therefore take *turns*, and the thread runs its other tasks
//! between turns. A client gains no turns by opening more connections.
//!
//! - Responses are built one at a time. After a long one, its client pauses. For backpressure, a
//!   connection gets its next turn only after nearly all of its earlier responses have been sent.
//! - A client's requests are read, decoded and admitted for one [`SLICE`] at a time.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Mutex as FifoMutex, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::base::account::{Account, Charge};
use crate::base::sync::lock;
use crate::base::{Result, Status};
use crate::consensus::{ClientName, ConsensusHandle, SLICE, error_for_peers, now};
use crate::ledger::quota_of;
use crate::net::{Connection, InputTurn};

/// Maximum number of concurrent client RPCs. Each RPC occupies one of the runtime's blocking
/// threads. The limit leaves threads for RPCs from other members.
pub(super) const CALLS_MAX: usize = 128;
/// The bytes of an RPC that take one slot. Decoding makes them up to 24 times as large.
const SLOT_BYTES: usize = 64 << 10;
/// Maximum number of in-flight linearizable reads per connection.
const READS_IN_FLIGHT: usize = 32;
/// Maximum number of a client's requests that wait for the leader's read index.
const READ_BARRIERS: usize = 256;
/// Maximum time for which a client's requests stay unread. Its renewals are among them.
const INPUT_PAUSE_MAX: Duration = Duration::from_millis(20);

/// Returns how many of the [`CALLS_MAX`] slots an RPC takes, if its client's quota is `percent`.
pub(super) fn slots_of_call(bytes: usize, percent: u32) -> u32 {
    (bytes.div_ceil(SLOT_BYTES) as u64).clamp(1, quota_of(CALLS_MAX as u64, percent)) as u32
}

/// What the connections of one client share.
struct ClientTurns {
    name: ClientName,
    barriers: Semaphore,
    /// The client's quota in percent, and the semaphore that limits the client's concurrent RPCs to
    /// that percentage of [`CALLS_MAX`].
    calls: Mutex<Option<(u32, Arc<Semaphore>)>>,
    /// Held while the client waits for its next response to be built.
    response_turn: FifoMutex<()>,
    /// The end of the pause after the client's last long response.
    paused_until: Mutex<Option<Instant>>,
    /// Held while one of the client's connections waits for the next slice.
    input_turn: FifoMutex<()>,
    /// The time spent on the client's input in its current slice.
    input_time: Mutex<Duration>,
}

struct ConnectionQueue {
    charge: Charge,
    client: Arc<ClientTurns>,
    reads: Arc<Semaphore>,
    turn: FifoMutex<()>,
    /// Has a receiver for each [`UnfinishedInput`].
    unfinished: watch::Sender<()>,
}

/// A request that is admitted in several slices. Its connection's later requests stay unread, so
/// that they cannot overtake it.
pub(super) struct UnfinishedInput {
    client: Arc<ClientTurns>,
    _registration: watch::Receiver<()>,
}

impl UnfinishedInput {
    pub async fn next_slice(&self) {
        self.client.next_slice().await;
    }
}

impl ClientTurns {
    fn new(name: ClientName) -> ClientTurns {
        ClientTurns {
            name,
            barriers: Semaphore::new(READ_BARRIERS),
            calls: Mutex::default(),
            response_turn: FifoMutex::default(),
            paused_until: Mutex::default(),
            input_turn: FifoMutex::default(),
            input_time: Mutex::default(),
        }
    }

    fn call_slots(&self, percent: u32) -> Arc<Semaphore> {
        let mut calls = lock(&self.calls);
        calls.take_if(|(sized_for, _)| *sized_for != percent);
        let count = quota_of(CALLS_MAX as u64, percent) as usize;
        calls.get_or_insert_with(|| (percent, Arc::new(Semaphore::new(count)))).1.clone()
    }

    /// Waits until the client may use more time for its input.
    async fn next_slice(&self) {
        let _turn = self.input_turn.lock().await;
        let Some(excess) = lock(&self.input_time).checked_sub(SLICE) else { return };
        if excess < SLICE {
            // A timer would leave the thread idle, although the client is merely busy.
            tokio::task::yield_now().await;
        } else {
            sleep(excess.min(INPUT_PAUSE_MAX)).await;
        }
        *lock(&self.input_time) = Duration::ZERO;
    }
}

#[derive(Default)]
struct Registry {
    connections: HashMap<u64, Arc<ConnectionQueue>>,
    clients: HashMap<ClientName, Arc<ClientTurns>>,
}

#[derive(Default)]
pub(super) struct ClientScheduler(Mutex<Registry>);

impl ClientScheduler {
    pub fn opened(&self, connection: &Connection, account: Arc<Account>) {
        let name = account.name().clone();
        let mut registry = lock(&self.0);
        // A client is kept until its pause ends, so that reconnecting does not shorten the pause.
        registry.clients.retain(|_, client| {
            Arc::strong_count(client) > 1 || lock(&client.paused_until).is_some_and(|at| at > now())
        });
        let client = registry.clients.entry(name);
        let client = client.or_insert_with_key(|name| Arc::new(ClientTurns::new(name.clone())));
        let reads = Arc::new(Semaphore::new(READS_IN_FLIGHT));
        let queue = ConnectionQueue {
            charge: connection.charge_to(account),
            client: client.clone(),
            reads,
            turn: FifoMutex::default(),
            unfinished: watch::Sender::new(()),
        };
        registry.connections.insert(connection.id(), Arc::new(queue));
    }

    pub fn closed(&self, connection: &Connection) {
        lock(&self.0).connections.remove(&connection.id());
    }

    fn queue(&self, connection: &Connection) -> Result<Arc<ConnectionQueue>> {
        let queue = lock(&self.0).connections.get(&connection.id()).cloned();
        queue.ok_or_else(|| Status::Closed.into())
    }

    /// Returns the account of the connection's client, under whose name it takes its turns.
    pub fn account(&self, connection: &Connection) -> Result<Arc<Account>> {
        Ok(self.queue(connection)?.charge.account().clone())
    }

    /// Waits until a client with a quota of `percent` may start an RPC that takes `count` slots.
    pub async fn admit_call(
        &self,
        connection: &Connection,
        percent: u32,
        count: u32,
    ) -> Result<OwnedSemaphorePermit> {
        let slots = self.queue(connection)?.client.call_slots(percent);
        slots.acquire_many_owned(count).await.map_err(|_| Status::Closed.into())
    }

    /// Waits until the connection may start another linearizable read.
    pub async fn admit_read(&self, connection: &Connection) -> Result<OwnedSemaphorePermit> {
        let reads = self.queue(connection)?.reads.clone();
        reads.acquire_owned().await.map_err(|_| Status::Closed.into())
    }

    /// Waits until the local ledger has everything that was acknowledged before this call. Any
    /// later read of it is then linearizable.
    pub async fn catch_up(&self, member: &ConsensusHandle, connection: &Connection) -> Result<()> {
        let queue = self.queue(connection)?;
        let _barrier = queue.client.barriers.acquire().await.map_err(|_| Status::Closed)?;
        member.linearize().await.map_err(error_for_peers)
    }

    /// Runs `build` in the connection's next turn. Calls for one connection run in order. `kind`
    /// names the request in the log, if it is slow.
    pub async fn run<R, D: Display>(
        &self,
        member: &ConsensusHandle,
        connection: &Connection,
        kind: impl FnOnce() -> D,
        build: impl FnOnce() -> Result<R>,
    ) -> Result<R> {
        let (queue, steps) = (self.queue(connection)?, member.steps()?);
        let client = &queue.client;
        let _connection_turn = queue.turn.lock().await;
        connection.responses_sent().await?;
        let _client_turn = client.response_turn.lock().await;
        let paused_until = *lock(&client.paused_until);
        if let Some(end) = paused_until {
            sleep_until(end).await;
        }
        // Meanwhile, the network layer closes connections if its memory budget is exceeded.
        steps.query_turn().await;
        if !connection.is_open() {
            return Err(Status::Closed.into());
        }
        let start = now();
        let result = build();
        let describe = || format!("{} of {}", kind(), client.name);
        *lock(&client.paused_until) = steps.record_query(start.elapsed(), describe);
        result
    }

    /// See [`crate::net::ConnectionHandler::input_processed`].
    pub fn input_processed(
        &self,
        member: &ConsensusHandle,
        connection: &Connection,
        elapsed: Duration,
    ) {
        if let (Ok(queue), Ok(steps)) = (self.queue(connection), member.steps()) {
            *lock(&queue.client.input_time) += elapsed;
            steps.record(elapsed, || format!("request of {}", queue.client.name));
        }
    }

    /// Stops the connection's input until the result is dropped.
    pub fn hold_input(&self, connection: &Connection) -> Result<UnfinishedInput> {
        let queue = self.queue(connection)?;
        let _registration = queue.unfinished.subscribe();
        Ok(UnfinishedInput { client: queue.client.clone(), _registration })
    }

    /// See [`crate::net::ConnectionHandler::input_turn`].
    pub fn input_turn(&self, connection: &Connection) -> Option<InputTurn> {
        let queue = self.queue(connection).ok()?;
        if queue.unfinished.is_closed() && *lock(&queue.client.input_time) < SLICE {
            return None;
        }
        Some(Box::pin(async move {
            queue.unfinished.closed().await;
            queue.client.next_slice().await;
        }))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn client_has_its_quota_of_the_rpc_slots() {
        let client = ClientTurns::new("web".into());
        let _in_use = client.call_slots(10).try_acquire_owned().unwrap();
        assert_eq!(client.call_slots(10).available_permits(), 11);
        assert_eq!(client.call_slots(50).available_permits(), 64);
    }
}
