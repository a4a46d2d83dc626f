//! Persists the epochs of new gate leases in the background.
//!
//! A gate opens only after its epoch is durable, so that the gate still rejects older epochs after
//! a restart. Grants arrive on the Raft thread or on a client's network thread, and those threads
//! must not wait for a disk. A failover can also deliver thousands of grants at once. Grants are
//! therefore queued here, and each disk commit stores all queued epochs.

use std::sync::{Arc, Mutex, Weak};

use super::state::GateState;
use crate::base::sync::lock;
use crate::base::{Result, Token};
use crate::node::context::NodeContext;

#[derive(Default)]
pub(super) struct EpochWriter {
    queue: Mutex<Vec<(Weak<GateState>, Token)>>,
}

impl EpochWriter {
    /// Stores `token` as the gate's epoch, then calls [`GateState::open_with_stored_epoch`].
    pub(super) fn submit(self: &Arc<Self>, gate: &Arc<GateState>, token: Token) {
        let context = gate.context.clone();
        let mut queue = lock(&self.queue);
        queue.push((Arc::downgrade(gate), token));
        if queue.len() > 1 {
            // A flush was scheduled for the first queued entry and has not taken the queue yet, so
            // that flush will store the new entry too.
            return;
        }
        drop(queue);
        let (writer, job_context) = (self.clone(), context.clone());
        if let Err(error) = context.run_disk_job(move || writer.flush(&job_context, Ok(()))) {
            self.flush(&context, Err(error));
        }
    }

    /// Stores the queued epochs and opens their gates. `started` is an error if the disk job could
    /// not be started. In that case nothing is stored, and the gates release their leases.
    fn flush(&self, context: &NodeContext, started: Result<()>) {
        let queued = std::mem::take(&mut *lock(&self.queue));
        let batch: Vec<_> =
            queued.into_iter().filter_map(|(gate, token)| Some((gate.upgrade()?, token))).collect();
        let stored = started.and_then(|()| {
            GateState::store_epochs(context, batch.iter().map(|(gate, token)| (&**gate, token.0)))
        });
        for (gate, token) in &batch {
            gate.open_with_stored_epoch(*token, &stored);
        }
    }
}
