//! Executes the commands of the driver.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::admin::errors::abort_reason_name;
use super::core::{DriverInput, MAX_SLEEP, ReplicationCore, outcome};
use super::gates::publish_persistence;
use super::host::HostKind;
use super::open_host::OpenHost;
use crate::base::sync::lock;
use crate::base::{Error, LocalTime, Moment, Result, Status, Token};
use crate::engine::LedgerReader;
use crate::ledger::queries::TableRevision;
use crate::ledger::replication::{FailsafeEndpoint, ReplicationOp};
use crate::ledger::{ComponentOp, Op, Request, replication};
use crate::node::event::Event;
use crate::node::gate::{Gate, GateRegistry, group_of_gate};
use crate::node::table_feed::read_progress;
use crate::replication::{
    CallId, CallResult, DriverCommand, HostCall, MigrationEvent, MigrationNotice,
};

/// Maximum number of threads that are started at once to run the queued calls of the host's
/// `position` callback.
const POSITION_THREADS: usize = 4;
/// More threads are started if the queue has not moved for this long.
const POSITION_STALL: Duration = Duration::from_millis(5);

/// The `position` calls that are waiting for a thread. A node with a thousand groups issues a
/// thousand calls at once. The calls are normally quick, so a few threads work through the queue.
#[derive(Default)]
pub(super) struct PositionQueue {
    calls: VecDeque<(CallId, Arc<OpenHost>, HostCall)>,
    /// Number of calls added since threads were last started.
    added: usize,
    /// The call that was at the head of the queue at the last check, and the time at which the call
    /// was first seen there.
    head: Option<(CallId, LocalTime)>,
}

impl ReplicationCore {
    fn complete(&self, call: CallId, result: Result<CallResult>) {
        let result = result.inspect_err(|error| self.session.context.log_denial(error));
        let result = result.unwrap_or_else(CallResult::Failed);
        lock(&self.inputs).push(DriverInput::Completed(call, result));
        self.wake.raise();
    }

    pub(super) fn execute_commands(self: &Arc<Self>, commands: Vec<DriverCommand>) {
        let mut opens = Vec::new();
        let mut observed = Vec::new();
        // With one time for all requests, a group's promises extend its gate once, not one by one.
        let sent = self.session.context.now();
        for command in commands {
            match command {
                DriverCommand::Campaign { group, ttl } => self.campaign(&group, ttl),
                DriverCommand::Withdraw { group, is_deposed } => {
                    lock(&self.state).gates.campaign_retries.remove(&group);
                    match self.gate(&group) {
                        Some(gate) if is_deposed => gate.abandon(),
                        Some(gate) => gate.withdraw(),
                        None => {}
                    }
                }
                DriverCommand::Observe { group, epoch, node } => {
                    observed.extend(self.gate(&group).map(|gate| (gate, epoch, node)));
                }
                DriverCommand::Extend { group, epoch, ttl, sent } => {
                    if let Some(gate) = self.gate(&group)
                        && let Err(error) = gate.extend_on_promises(epoch, ttl, sent)
                    {
                        tracing::debug!(group, %error, "cannot extend the lease on promises");
                    }
                }
                DriverCommand::RequestPromises { call, to, request, timeout } => {
                    self.request_promises(call, &to, request, sent, timeout)
                }
                DriverCommand::Ping(call) => self.spawn(call, |core| {
                    core.engine().read(TableRevision).map(|_| CallResult::Done)
                }),
                DriverCommand::Open { call, group, epoch, token } => match self.open_gate(&group) {
                    Ok(gate) if token == epoch => opens.push((call, gate, epoch)),
                    Ok(gate) => self.spawn(call, move |_| {
                        gate.resume_lease(token, epoch).map(|()| CallResult::Done)
                    }),
                    Err(error) => self.complete(call, Err(error)),
                },
                DriverCommand::Drain { call, group, timeout } => {
                    // Start the drain on this thread, so that the drain is ordered with the other
                    // changes to the gate.
                    let gate =
                        self.open_gate(&group).and_then(|gate| gate.begin_drain().map(|()| gate));

                    self.spawn(call, move |_| gate?.wait_idle(timeout).map(|()| CallResult::Done));
                }
                DriverCommand::Resume { group } => self.change_gate(&group, Gate::cancel_drain),
                DriverCommand::Release { group } => self.change_gate(&group, Gate::release_drained),
                DriverCommand::WaitGracePeriod { call, group, timeout } => {
                    let gate = self.open_gate(&group);
                    self.spawn(call, move |_| gate?.grace(timeout).map(|()| CallResult::Done));
                }
                DriverCommand::Host(call, request) => self.start_callback(call, request),
                DriverCommand::Submit(call, op) => self.submit(call, op),
                DriverCommand::ReadProgress(call, groups) => self.spawn(call, move |core| {
                    read_progress(core.engine(), &groups).map(CallResult::Progress)
                }),
                DriverCommand::Report(notice) => self.report(notice),
            }
        }
        // Persisting an epoch can take longer than the other groups' promises last.
        if !opens.is_empty() || !observed.is_empty() {
            let calls = Vec::from_iter(opens.iter().map(|(call, ..)| *call));
            let core = self.clone();
            let job = move || {
                core.open_gates(opens);
                core.observe(observed);
            };
            if let Err(error) = self.pool.submit(Box::new(job)) {
                tracing::warn!(%error, "cannot start a thread to record epochs");
                calls.into_iter().for_each(|call| self.complete(call, Err(error.clone())));
            }
        }
    }

    fn request_promises(
        self: &Arc<Self>,
        call: CallId,
        to: &FailsafeEndpoint,
        request: Vec<u8>,
        sent: Moment,
        timeout: Duration,
    ) {
        let Some(links) = &self.links else {
            return self.complete(call, Err(Status::Unsupported.into()));
        };
        let core = Arc::downgrade(self);
        let done = move |response: Result<Vec<u8>>| {
            if let Some(core) = core.upgrade() {
                core.complete(
                    call,
                    response.map(|response| CallResult::Promises { sent, response }),
                );
            }
        };
        links.call(&to.address, &to.identity, request, timeout, Box::new(done));
    }

    fn start_callback(self: &Arc<Self>, call: CallId, request: HostCall) {
        let Some(host) = self.driven_host(request.name_and_group().1) else {
            return self.complete(call, Err(Status::Closed.into()));
        };
        if let HostCall::Position { group } = &request {
            let is_awaited = |group: &String| lock(&self.state).driver.is_position_awaited(group);
            let is_awaited = group.as_ref().is_some_and(is_awaited);
            let mut queue = lock(&self.positions);
            if is_awaited {
                queue.calls.push_front((call, host, request));
            } else {
                queue.calls.push_back((call, host, request));
            }
            queue.added += 1;
        } else {
            self.spawn(call, move |core| core.call_host(&host, request));
        }
    }

    /// Returns a group's gate, which is created on first use.
    ///
    /// # Errors
    /// See [`crate::node::Node::gate`].
    fn open_gate(&self, group: &str) -> Result<Gate> {
        if let Some(gate) = self.gate(group) {
            return Ok(gate);
        }
        let gate = Gate::open_for_group(&self.registry, &self.session, group)?;
        let mut state = lock(&self.state);
        publish_persistence(&gate, state.driver.table().group(group));
        let added = state.gates.add(group, gate.clone());
        drop(state);
        // A concurrent `shutdown` may have missed this gate.
        if added.is_err() || self.closed.load(SeqCst) {
            gate.close()?;
        }
        added.map(|()| gate)
    }

    fn change_gate(&self, group: &str, change: fn(&Gate) -> Result<()>) {
        if let Some(Err(error)) = self.gate(group).as_ref().map(change) {
            tracing::warn!(group, %error, "cannot end the drain of the group's gate");
        }
    }

    /// Campaigns for a group's lock. Schedules a retry on failure.
    fn campaign(self: &Arc<Self>, group: &str, ttl: Duration) {
        if let Err(error) = self.try_campaign(group, ttl) {
            tracing::error!(group, %error, "cannot campaign for the group's lease; retrying");
            let retry_at = self.now() + MAX_SLEEP;
            lock(&self.state).gates.campaign_retries.insert(group.to_owned(), (retry_at, ttl));
        }
    }

    /// Retries the campaigns that failed to start.
    pub(super) fn retry_campaigns(self: &Arc<Self>) {
        let now = self.now();
        let mut due = Vec::new();
        lock(&self.state).gates.campaign_retries.retain(|group, (retry_at, ttl)| {
            if *retry_at <= now {
                due.push((group.clone(), *ttl));
            }
            *retry_at > now
        });
        due.iter().for_each(|(group, ttl)| self.campaign(group, *ttl));
    }

    fn try_campaign(self: &Arc<Self>, group: &str, ttl: Duration) -> Result<()> {
        let key = replication::group_lock_key(group)
            .ok_or_else(|| Error::invalid("group", "the name is not valid in a lease key"))?;
        let core = Arc::downgrade(self);
        let name = group.to_owned();
        let elected = move |epoch| {
            let Some(core) = core.upgrade() else { return };
            lock(&core.inputs).push(DriverInput::Elected(name.clone(), epoch));
            core.wake.raise();
        };
        self.open_gate(group)?.campaign_for_group(key, ttl, b"", Arc::new(elected))
    }

    /// Notifies gates of epochs held by other nodes. Persists all the epochs in one commit.
    fn observe(&self, observed: Vec<(Gate, Token, String)>) {
        if observed.is_empty() {
            return;
        }
        let epochs: Vec<_> =
            observed.iter().map(|(gate, epoch, _)| (gate.name(), epoch.0)).collect();
        let stored = self.session.context.epochs.persist_all(&epochs);
        for (gate, epoch, node) in &observed {
            if let Err(error) = stored.clone().and_then(|()| gate.observe(epoch.0, node)) {
                let group = group_of_gate(gate.name());
                tracing::warn!(group, %error, "cannot record the new primary's epoch");
            }
        }
    }

    fn open_gates(&self, opens: Vec<(CallId, Gate, Token)>) {
        let leases: Vec<_> = opens.iter().map(|(_, gate, epoch)| (gate.clone(), *epoch)).collect();
        let opened = GateRegistry::activate_leases(&leases);
        for ((call, ..), result) in opens.into_iter().zip(opened) {
            self.complete(call, result.map(|()| CallResult::Done));
        }
    }

    /// Runs a job in the worker pool, and queues the result for the driver.
    fn spawn(
        self: &Arc<Self>,
        call: CallId,
        job: impl FnOnce(&ReplicationCore) -> Result<CallResult> + Send + 'static,
    ) {
        let core = self.clone();
        if let Err(error) = self.pool.submit(Box::new(move || core.complete(call, job(&core)))) {
            self.complete(call, Err(error));
        }
    }

    /// Starts threads for the queued `position` calls. Returns the time at which to call again.
    pub(super) fn run_position_calls(self: &Arc<Self>) -> Option<LocalTime> {
        let now = self.now();
        let mut queue = lock(&self.positions);
        let added = std::mem::take(&mut queue.added);
        let &(first, ..) = queue.calls.front()?;
        let since = queue.head.filter(|(head, _)| *head == first).map_or(now, |(_, at)| at);
        let is_stalled = now >= since + POSITION_STALL;
        let since = if is_stalled { now } else { since };
        queue.head = Some((first, since));
        let wanted = if is_stalled { queue.calls.len() } else { added };
        let is_covered = queue.calls.len() <= wanted.min(POSITION_THREADS);
        drop(queue);
        let mut is_started = true;
        for _ in 0..wanted.min(POSITION_THREADS) {
            let core = self.clone();
            let next = |core: &ReplicationCore| lock(&core.positions).calls.pop_front();
            let job = move || {
                while let Some((call, host, request)) = next(&core) {
                    core.complete(call, core.call_host(&host, request));
                }
            };
            is_started &= self.pool.submit(Box::new(job)).is_ok();
        }
        if is_covered && is_started { None } else { Some(since + POSITION_STALL) }
    }

    fn call_host(&self, host: &OpenHost, request: HostCall) -> Result<CallResult> {
        let panicked = |_| Err(Error::new(Status::ServiceFailed, "the callback panicked"));
        host.call(|host| {
            catch_unwind(AssertUnwindSafe(|| self.dispatch(host, request))).unwrap_or_else(panicked)
        })
    }

    fn dispatch(&self, host: &HostKind, request: HostCall) -> Result<CallResult> {
        match request {
            HostCall::Position { group } => {
                return host
                    .replica()
                    .position(&group.unwrap_or_default())
                    .map(CallResult::Position);
            }
            HostCall::Follow { group, primary, epoch } => {
                host.replica().follow(&group, primary.as_ref(), epoch.unwrap_or_default().0)?;
            }
            HostCall::Promote { group, epoch } => host.replica().promote(&group, epoch.0)?,
            HostCall::CopyBegin(copy) => host.shards()?.copy_begin(&copy)?,
            HostCall::CopyPoll(copy) => {
                return host.shards()?.copy_poll(&copy).map(CallResult::Copy);
            }
            HostCall::CopyFinish { copy, offset } => host.shards()?.copy_finish(&copy, offset)?,
            HostCall::CopyEnd(copy, outcome) => host.shards()?.copy_end(&copy, outcome)?,
            HostCall::DropShards { group, ranges } => {
                host.shards()?.drop_shards(&group, &ranges)?
            }
            HostCall::DropGroup { group } => host.shards()?.drop_group(&group)?,
            HostCall::Load => self.balance.set_load(host.shards()?.load()?),
        }
        Ok(CallResult::Done)
    }

    /// Submits a table operation under this node's session, and queues the result for the driver.
    fn submit(self: &Arc<Self>, call: CallId, op: ReplicationOp) {
        let core = Arc::downgrade(self);
        let session = self.session.id();
        let request = Request { session, seq: 0, op: Op::Component(ComponentOp::Replication(op)) };
        let done = move |result| {
            if let Some(core) = core.upgrade() {
                core.complete(call, outcome(result).map(CallResult::Submitted));
            }
        };
        self.engine().submit(&request, Box::new(done));
    }

    fn report(&self, notice: MigrationNotice) {
        let (event, detail) = match notice.event {
            MigrationEvent::Resumed(step) => ("resumed", Some(step.as_str().to_owned())),
            MigrationEvent::CleanedUp => ("cleaned_up", None),
            MigrationEvent::Aborted(reason) => ("aborted", Some(abort_reason_name(reason))),
        };
        let parts: Vec<String> = detail.into_iter().chain(notice.note).collect();
        let id = notice.id;
        let note = parts.join(": ");
        tracing::info!(migration_id = id, event, note, "shard migration event");
        self.session.context.emit(Event::ShardMigration { id, event, note });
    }
}
