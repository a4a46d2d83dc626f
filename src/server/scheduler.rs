//! Fair scheduling of client reads on a member's consensus thread.
//!
//! Building a response takes time and memory in proportion to its size. If all pending reads ran at
//! once, a single client could delay heartbeats and renewals, and exhaust the member's memory.
//! Responses are therefore built one at a time, round-robin across connections, and each build is
//! one *turn*. The thread runs its other tasks between turns. For backpressure, a connection gets
//! its next turn only after nearly all of its earlier responses have been sent.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::{Mutex as FifoMutex, OwnedSemaphorePermit, Semaphore};

use crate::base::sync::lock;
use crate::base::{Result, Status};
use crate::net::Connection;

/// Maximum number of in-flight linearizable reads per connection.
const READS_IN_FLIGHT: usize = 32;

struct ConnectionQueue {
    reads: Arc<Semaphore>,
    turn: FifoMutex<()>,
}

#[derive(Default)]
pub(super) struct ReadScheduler {
    /// This mutex is held during a turn. Each connection has at most one task waiting for this
    /// mutex, so the mutex's FIFO order serves the connections round-robin.
    turn: FifoMutex<()>,
    connections: Mutex<HashMap<u64, Arc<ConnectionQueue>>>,
}

impl ReadScheduler {
    pub fn opened(&self, connection: &Connection) {
        let reads = Arc::new(Semaphore::new(READS_IN_FLIGHT));
        let queue = ConnectionQueue { reads, turn: FifoMutex::default() };
        lock(&self.connections).insert(connection.id(), Arc::new(queue));
    }

    pub fn closed(&self, connection: &Connection) {
        lock(&self.connections).remove(&connection.id());
    }

    fn queue(&self, connection: &Connection) -> Result<Arc<ConnectionQueue>> {
        let queue = lock(&self.connections).get(&connection.id()).cloned();
        queue.ok_or_else(|| Status::Closed.into())
    }

    /// Waits until the connection may start another linearizable read.
    pub async fn admit_read(&self, connection: &Connection) -> Result<OwnedSemaphorePermit> {
        let reads = self.queue(connection)?.reads.clone();
        reads.acquire_owned().await.map_err(|_| Status::Closed.into())
    }

    /// Runs `build` in the connection's next turn. Calls for one connection run in order.
    pub async fn run<R>(
        &self,
        connection: &Connection,
        build: impl FnOnce() -> Result<R>,
    ) -> Result<R> {
        let queue = self.queue(connection)?;
        let _connection_turn = queue.turn.lock().await;
        connection.responses_sent().await?;
        let _turn = self.turn.lock().await;
        // Yield, so that the runtime can poll sockets and timers. Yielding also lets the network
        // layer close connections if its memory budget is exceeded.
        tokio::task::yield_now().await;
        if !connection.is_open() {
            return Err(Status::Closed.into());
        }
        build()
    }
}
