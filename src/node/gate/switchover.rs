//! The lease holder's side of a switchover. `node::switchover` describes the protocol.
//!
//! Switchover commands are stored in the ledger. A process with a copy of the ledger learns of them
//! from ledger events, and a client learns of them from a watch. One worker thread reads this
//! node's commands and executes them sequentially. Before executing a command, the worker records
//! its acceptance in the ledger. The ledger rejects the acceptance if the command has expired, so a
//! holder that wakes up late does not start a stale switchover.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::handover::FINAL_RECORD_NEEDED;
use super::{Gate, GateRegistry};
use crate::base::sync::lock;
use crate::base::text::truncated;
use crate::base::{Error, Key, Result, SessionId, Status};
use crate::engine::LedgerReader;
use crate::ledger::queries::CommandsFor;
use crate::ledger::{
    ComponentOutcome, GATES_WATCH_KEY, GateOp, GateOutcome, KeyPattern, Outcome,
    SWITCHOVER_FAILURE_MAX, SwitchoverCommand, SwitchoverResult,
};
use crate::node::context::NodeContext;
use crate::node::convert::unexpected;
use crate::node::session::Session;
use crate::node::table_feed::LockFeed;

/// Tracks whether switchover commands are pending for this node.
#[derive(Default)]
pub(super) struct SwitchoverInbox {
    /// Set while there may be unread commands.
    is_unread: AtomicBool,
    /// Set while a worker is reading and executing commands.
    is_busy: AtomicBool,
    /// Watch that reports changes to the ledger's switchover commands. Used only on a client.
    feed: Mutex<Option<LockFeed>>,
}

impl GateRegistry {
    /// Records that a command was issued for `session`. Returns whether that session owns these
    /// gates.
    pub(in crate::node) fn notify_switchover(&self, session: SessionId) -> bool {
        let is_own = self.belong_to(session);
        if is_own {
            self.switchovers.is_unread.store(true, SeqCst);
        }
        is_own
    }

    /// Starts a worker if there are unread commands and no worker is running. Does not block.
    pub(in crate::node) fn poll_switchovers(self: &Arc<Self>, context: &Arc<NodeContext>) {
        if self.watch_reports_switchover(context) {
            self.switchovers.is_unread.store(true, SeqCst);
        }
        if !self.switchovers.is_unread.load(SeqCst) || self.switchovers.is_busy.swap(true, SeqCst) {
            return;
        }
        let (registry, job_context) = (self.clone(), context.clone());
        if let Err(error) =
            context.workers.submit(Box::new(move || registry.run_switchover_worker(&job_context)))
        {
            tracing::warn!(%error, "cannot start the switchover worker");
            self.switchovers.is_busy.store(false, SeqCst);
        }
    }

    /// On a client, returns whether the watch has reported a change to the commands.
    fn watch_reports_switchover(&self, context: &NodeContext) -> bool {
        if !context.engine.is_client() || !self.leases.has_any() {
            return false;
        }
        let Ok(key) = Key::new(GATES_WATCH_KEY) else { return false };
        let mut feed = lock(&self.switchovers.feed);
        let feed = feed.get_or_insert_with(|| {
            let wake = context.wake.clone();
            LockFeed::new(KeyPattern::Key(key), Arc::new(move || wake.raise()))
        });
        let now_us = context.clock.monotonic_ns() / 1_000;
        // A new watch starts with the current state, so reconnecting cannot miss a command.
        let changes = feed.take(&context.engine, now_us).unwrap_or_default();
        changes
            .iter()
            .any(|change| change.holder.as_ref().is_some_and(|holder| holder.token.0 != 0))
    }

    /// Body of the worker job.
    fn run_switchover_worker(self: &Arc<Self>, context: &Arc<NodeContext>) {
        while self.switchovers.is_unread.swap(false, SeqCst) {
            if let Err(error) = self.execute_switchovers(context) {
                tracing::warn!(%error, "cannot process switchover commands");
            }
        }
        self.switchovers.is_busy.store(false, SeqCst);
        // A command that arrived since the last check may have found `is_busy` still set, and so
        // started no worker. Wake the keeper, the node's background thread, so that it starts a
        // worker.
        if self.switchovers.is_unread.load(SeqCst) {
            context.wake.raise();
        }
    }

    fn execute_switchovers(self: &Arc<Self>, context: &Arc<NodeContext>) -> Result<()> {
        let Some(session) = self.iter().next().map(|gate| gate.session.clone()) else {
            return Ok(());
        };
        for command in context.engine.read(CommandsFor(session.id()))? {
            let SwitchoverCommand { lease_key, id: command_id, .. } = command.clone();
            let sent = context.now();
            let accept = GateOp::Accept { lease_key: lease_key.clone(), command_id };
            let GateOutcome::Accepted { remaining_ms } = execute_gate_op(&session, accept)? else {
                tracing::info!(%lease_key, "skipping an expired switchover command");
                continue;
            };
            // Subtract the time since the request was sent, because the process may have been
            // paused meanwhile.
            let elapsed = Duration::from_nanos(sent.elapsed_ns(context.now()));
            let remaining = Duration::from_millis(remaining_ms).saturating_sub(elapsed);
            let result = match self.execute_switchover(context, &command, remaining) {
                Ok((to, downtime)) => {
                    let downtime_us = u64::try_from(downtime.as_micros()).unwrap_or(u64::MAX);
                    SwitchoverResult::HandedOver { to, downtime_us }
                }
                Err(error) => SwitchoverResult::Failed(
                    truncated(error.message(), SWITCHOVER_FAILURE_MAX).to_owned(),
                ),
            };
            tracing::info!(%lease_key, ?result, "executed a switchover command");
            execute_gate_op(&session, GateOp::Report { lease_key, command_id, result })?;
        }
        Ok(())
    }

    /// Drains the gate and transfers its lease. Returns the successor and the write downtime.
    fn execute_switchover(
        self: &Arc<Self>,
        context: &Arc<NodeContext>,
        command: &SwitchoverCommand,
        timeout: Duration,
    ) -> Result<(String, Duration)> {
        if timeout.is_zero() {
            return Err(Error::new(Status::Timeout, "the command expired before it could start"));
        }
        let state = self.leases.gate_of(command.token);
        let state = state.ok_or_else(|| Error::new(Status::Closed, "the gate was shut down"))?;
        let gate = Gate { context: context.clone(), registry: self.clone(), state };
        if gate.needs_final_record() {
            return Err(Error::new(Status::Unsupported, FINAL_RECORD_NEEDED));
        }
        let to = match command.to.as_str() {
            "" => next_candidate(&gate.state.session, &command.lease_key)?,
            to => to.to_owned(),
        };
        let transferred = gate.timed_transfer_to(&to, timeout);
        // The lease is still held after a drain times out, so resume serving writes.
        if transferred.as_ref().is_err_and(|error| error.status() == Status::Timeout)
            && let Err(error) = gate.cancel_drain()
        {
            tracing::debug!(gate = gate.name(), %error, "cannot cancel the drain");
        }
        Ok((to, transferred?))
    }
}

/// Returns the name of the first waiter for the lease, excluding `session` itself.
fn next_candidate(session: &Session, lease_key: &Key) -> Result<String> {
    let waiters = session.contenders(lease_key.as_bytes())?.waiters.into_iter();
    let next = waiters.map(|waiter| waiter.node).find(|node| node != session.name());
    next.ok_or_else(|| Error::new(Status::Unsafe, "the lease has no candidate"))
}

/// Executes a gate operation in the ledger on behalf of `session`.
///
/// # Errors
/// Any engine error, or the ledger's rejection.
pub(in crate::node) fn execute_gate_op(session: &Session, op: GateOp) -> Result<GateOutcome> {
    match session.context.engine.execute_op(session.id(), op)? {
        Outcome::Component(ComponentOutcome::Gates(outcome)) => Ok(outcome),
        other => Err(unexpected(other)),
    }
}
