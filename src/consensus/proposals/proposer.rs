//! The proposer task: the leader proposes queued operations, and followers forward their operations
//! to the leader.
//!
//! Operations that accumulate while earlier entries are in flight are batched into one entry.
//!
//! The ledger clock advances only with the timestamps (stamps) on log entries; see
//! [`super::stamper`]. So that leases also expire in an idle cluster, the leader proposes *ticks*:
//! entries that do nothing except carry a stamp.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use tokio::time::Instant;

use super::authorization;
use super::batch::{Authority, OperationBatch};
use super::queue::ProposalQueue;
use crate::base::sync::lock;
use crate::base::{Error, Result, SessionId, Status};
use crate::consensus::change::RaftProposal;
use crate::consensus::core::{MemberCore, RaftRole};
use crate::consensus::errors::{fatal, unavailable};
use crate::consensus::members::clocks;
use crate::consensus::members::levels;
use crate::consensus::runtime::{now, spawn};
use crate::consensus::steps::SLICE;
use crate::consensus::transport::wire::{FOR_A_CLIENT, MessageLane, PeerRequest, PeerResponse};
use crate::consensus::types::{ProposalResponder, TypeConfig};
use crate::ledger::{LogEntry, Op, Request};

/// Maximum number of times that the proposer yields to other tasks so that a batch can fill.
const MAX_BATCHING_YIELDS: usize = 100;
/// Bounds on the ledger clock's tick interval, in ms. Within these bounds, the interval is a
/// quarter of the time to the next expiry. The interval must be short: if the leader changes, the
/// ledger clock never counts the time since the last tick, and every expiry is delayed by that
/// much.
const TICK_MS: std::ops::RangeInclusive<u64> = 50..=500;

/// Maximum number of ticks in flight during clock catch-up (see [`ClockCatchUp`]). The limit is
/// high so that many ticks share one disk sync.
const CATCH_UP_DEPTH: usize = 512;
/// Poll interval while a sole voter replays its log.
const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Progress of clock catch-up, in which a restarted sole voter advances the ledger clock by the
/// time for which it was down.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClockCatchUp {
    /// The previous process's log is being applied.
    Replaying,
    /// The downtime is being added in steps; see [`super::stamper::Stamper::add_missed_time`].
    Advancing,
    Done,
}

/// Minimum interval between two log entries that contain only renewals.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(125);
/// A session's renewal may be delayed by [`RENEWAL_INTERVAL`] only if the session's shortest TTL is
/// at least this many milliseconds.
const BATCHED_TTL_MIN_MS: u32 = 5_000;

/// Batches the renewals of idle sessions, which would otherwise cost one disk sync each.
#[derive(Default)]
struct RenewalBatcher {
    /// When the last entry was proposed, and the session of its first renewal. `None` unless that
    /// entry contained only renewals.
    last: Option<(Instant, SessionId)>,
}

impl RenewalBatcher {
    fn record_proposed(&mut self, requests: &[Request]) {
        self.last =
            requests.first().filter(|_| !has_foreground_op(requests)).map(|r| (now(), r.session));
    }

    /// If only non-urgent renewals are queued, returns the time until which the next entry is
    /// delayed.
    fn hold_until(&self, core: &MemberCore) -> Option<Instant> {
        let (at, previous) = self.last.filter(|(at, _)| at.elapsed() < RENEWAL_INTERVAL)?;
        let sessions = core.queue.only_renewals()?;
        let live = core.shared.live();
        // A session that renews twice in a row is not idle: a caller is waiting for the response.
        let can_wait = |session: &SessionId| {
            *session != previous
                && live.state.ledger.shortest_ttl_ms(*session) >= BATCHED_TTL_MIN_MS
        };
        sessions.iter().all(can_wait).then_some(at + RENEWAL_INTERVAL)
    }
}

fn tick() -> Request {
    Request { session: SessionId(0), seq: 0, op: Op::Tick }
}

/// Proposes or forwards queued operations until the member stops.
pub(crate) async fn run(core: Arc<MemberCore>) {
    let Ok(raft) = core.raft() else { return };
    let mut roles = raft.server_metrics();
    let mut progress = raft.metrics();
    let mut stopped = core.stopped();
    let mut clock = ClockCatchUp::Replaying;
    let mut renewals = RenewalBatcher::default();
    loop {
        if stopped.borrow_and_update().is_some() {
            return;
        }
        let next_deadline = core.queue.expire_overdue();
        let (role, backoff_end) = (core.role(), core.queue.backoff_end());
        let hold_end = core.queue.hold_end();
        let mut wake = next_deadline.unwrap_or_else(|| now() + Duration::from_secs(3600));
        let mut is_new_leader = false;
        match role {
            RaftRole::Leader { .. } if !core.is_bootstrapped() => {
                crate::consensus::members::propose_bootstrap(&core)
            }
            _ if backoff_end.is_some() => wake = backoff_end.map_or(wake, |end| wake.min(end)),
            // Add the downtime to the ledger clock before proposing any operation: downtime that
            // preceded a grant must not count against its TTL.
            RaftRole::Leader { term } if clock != ClockCatchUp::Done => {
                match catch_up(&core, term, clock).await {
                    Some(next) => {
                        clock = next;
                        continue;
                    }
                    None => wake = wake.min(now() + REPLAY_POLL_INTERVAL),
                }
            }
            // The entries of earlier terms may change the ACL; see `authorization`.
            RaftRole::Leader { term } if !core.has_applied_term(term) => is_new_leader = true,
            // Not even a tick may overtake a held release, because it could expire the grant.
            RaftRole::Leader { .. } if hold_end.is_some() => {
                wake = hold_end.map_or(wake, |end| wake.min(end))
            }
            RaftRole::Leader { term } => {
                if let Some(until) = renewals.hold_until(&core) {
                    wake = wake.min(until);
                } else if may_start_entry(&core.queue, &mut wake) {
                    fill_batch(&core.queue).await;
                    // Read first: a pause that ends after the batch is taken must wake this task.
                    let pause_end = core.queue.pause_end();
                    if let Some(batch) = take_entry(&core) {
                        renewals.record_proposed(&batch.requests);
                        propose(&core, batch, term).await;
                        continue;
                    }
                    wake = pause_end.map_or(wake, |end| wake.min(end));
                }
                if let Some(after) = tick_due(&core, term) {
                    if after.is_zero() && core.queue.in_flight() == 0 {
                        propose(&core, OperationBatch::single(tick()), term).await;
                        continue;
                    }
                    if !after.is_zero() {
                        wake = wake.min(now() + after);
                    }
                }
            }
            RaftRole::Follower { leader } => {
                let (batches, next) = {
                    let live = core.shared.live();
                    core.queue.take_to_forward(&|request| live.state.ledger.cost(request))
                };
                if !batches.is_empty() {
                    batches.into_iter().for_each(|batch| start_forwarding(&core, leader, batch));
                    continue;
                }
                wake = next.map_or(wake, |next| wake.min(next));
            }
            RaftRole::Leaderless => {}
        }
        tokio::select! {
            biased;
            () = core.queue.wakeup.notified() => {}
            _ = roles.changed() => {}
            _ = progress.changed(), if is_new_leader => {}
            _ = stopped.changed() => {}
            () = tokio::time::sleep_until(wake) => {}
        }
    }
}

fn start_forwarding(core: &Arc<MemberCore>, leader: u64, mut batch: OperationBatch) {
    levels::reject_unsupported(core, &mut batch, || core.member(leader).into_iter().collect());
    let Some(client) = batch.client() else { return };
    if has_foreground_op(&batch.requests) {
        core.commit_demand.record_use();
    }
    let is_own = batch.authority() == Some(Authority::Member);
    let request = PeerRequest::Operations {
        client: if is_own { core.me.name.clone() } else { client.to_string() },
        ops: batch.requests.clone(),
        early: batch.early(),
        timeout_ms: core.options.timeout.as_millis() as u64,
    };
    let batch_id = core.queue.track_in_flight(batch);
    drop(spawn(forward(core.clone(), leader, batch_id, request, is_own)));
}

/// Dequeues the operations of the next entry.
pub(crate) fn take_entry(core: &MemberCore) -> Option<OperationBatch> {
    let (disk_latency, live) = (core.shared.log.flush_latency(), core.shared.live());
    core.queue.take(&|request| live.state.ledger.cost(request), disk_latency)
}

/// Returns whether another entry may start now. If the entry may start at a known later time,
/// ensures that `wake` is no later than that time.
fn may_start_entry(queue: &ProposalQueue, wake: &mut Instant) -> bool {
    match queue.next_entry_at() {
        Some(at) if at > now() => {
            *wake = at.min(*wake);
            false
        }
        at => at.is_some(),
    }
}

/// Yields to other tasks while operations keep arriving, so that a burst becomes one entry. Callers
/// whose operations were acknowledged together tend to submit their next ones within about 0.1 ms.
/// Waiting for them pays off, because the fixed cost of an entry equals the cost of dozens of
/// operations.
async fn fill_batch(queue: &ProposalQueue) {
    let (start, mut before) = (now(), 0);
    for _ in 0..MAX_BATCHING_YIELDS {
        let (waiting, _) = queue.counts();
        if waiting == before || start.elapsed() >= SLICE {
            return;
        }
        before = waiting;
        tokio::task::yield_now().await;
    }
}

/// Performs the next step of clock catch-up. Returns `None` if the leader has to wait.
async fn catch_up(core: &Arc<MemberCore>, term: u64, clock: ClockCatchUp) -> Option<ClockCatchUp> {
    if !core.is_sole_voter() {
        // Other voters may have appended entries during the downtime, so the time since the last
        // stamp is unknown.
        return Some(ClockCatchUp::Done);
    }
    let stamper = || lock(&core.stamper);
    if clock == ClockCatchUp::Replaying {
        let live = core.shared.live();
        // Once an entry of the current term is applied, all earlier entries are too.
        live.state.applied.filter(|a| a.term == term)?;
        return Some(if stamper().recover_elapsed(&live.state.ledger) {
            ClockCatchUp::Advancing
        } else {
            ClockCatchUp::Done
        });
    }
    if core.queue.in_flight() >= CATCH_UP_DEPTH {
        return None;
    }
    propose(core, OperationBatch::single(tick()), term).await;
    Some(if stamper().add_missed_time(&core.shared.live().state.ledger) {
        ClockCatchUp::Advancing
    } else {
        ClockCatchUp::Done
    })
}

/// Returns the time until the next tick is due; `None` while nothing can expire.
fn tick_due(core: &MemberCore, term: u64) -> Option<Duration> {
    let live = core.shared.live();
    let clock = live.state.ledger.clock_ms();
    let token_deadline = live.state.roster.next_deadline().filter(|at| *at > clock);
    let remaining_ms = live
        .state
        .ledger
        .next_deadline()
        .into_iter()
        .chain(token_deadline)
        .min()?
        .saturating_sub(clock);
    let anchor = live.state.ledger.anchor();
    drop(live);
    if (anchor.term, anchor.instance_id) != (term, core.options.instance_id) {
        // The ledger clock does not advance until the first stamp of this term and process is
        // applied.
        return Some(Duration::ZERO);
    }
    let elapsed_ms = lock(&core.stamper).ticks_ms().saturating_sub(anchor.ticks_ms);
    Some(until_tick(remaining_ms, elapsed_ms, core.options.timing.heartbeat))
}

/// Returns the delay until the next tick. `remaining_ms` is the time from the last tick to the next
/// expiry, and `elapsed_ms` is the time since the last tick.
fn until_tick(remaining_ms: u64, elapsed_ms: u64, heartbeat: Duration) -> Duration {
    let longest = *TICK_MS.end();
    let step = remaining_ms.min((remaining_ms / 4).clamp(*TICK_MS.start(), longest));
    let after = Duration::from_millis(step.saturating_sub(elapsed_ms));
    // If no expiry is near, postpone the timer by a heartbeat interval. Every heartbeat wakes the
    // proposer anyway, so the tick then goes out together with a heartbeat.
    let has_time = step == longest && !after.is_zero();
    if has_time { after + heartbeat.min(Duration::from_millis(longest)) } else { after }
}

/// Proposes a batch as one entry.
pub(crate) async fn propose(core: &Arc<MemberCore>, mut batch: OperationBatch, term: u64) {
    authorization::reject_unauthorized(core, &mut batch, term);
    levels::reject_unsupported(core, &mut batch, || core.members());
    if batch.requests.is_empty() {
        return;
    }
    if let Some(reason) = core.shared.disk_space.rejection(core.shared.snapshot_bytes.load(Relaxed))
    {
        if !core.is_sole_voter() && core.shared.disk_space.start_search(term) {
            let core = core.clone();
            drop(spawn(async move {
                crate::consensus::members::transfer_to_voter_with_space(&core).await;
                core.shared.disk_space.finish_search();
            }));
        }
        // The transfer may have completed while the batch was filling. Raft then returns the batch,
        // which goes to the successor.
        let is_leader = core.role() == RaftRole::Leader { term };
        if is_leader && !core.shared.disk_space.expects_successor() {
            batch.reject(|request| {
                core.shared.live().state.ledger.needs_space(request).then(|| reason.clone())
            });
        }
        if batch.requests.is_empty() {
            return;
        }
    }
    let stamp = {
        let mut stamper = lock(&core.stamper);
        if core.is_sole_voter() { stamper.stamp_as_sole_voter(term) } else { stamper.stamp(term) }
    };
    let unix_ms = clocks::cluster_time_ms(core);
    let entry = LogEntry { stamp, unix_ms, ops: std::mem::take(&mut batch.requests) };
    let encoded = RaftProposal::operations(&entry);
    batch.requests = entry.ops;
    let proposal = match encoded {
        Ok(proposal) => proposal,
        Err(error) => {
            return batch.fail(&error);
        }
    };
    let batch_id = core.queue.track_in_flight(batch);
    let command = proposal.command();
    let responder_core = core.clone();
    let reply = ProposalResponder::new(move |result: ClientWriteResult<TypeConfig>| {
        let Some(batch) = responder_core.queue.take_in_flight(batch_id) else { return };
        match result {
            Ok(response) => {
                let elapsed = responder_core.shared.live().applied_at.elapsed();
                responder_core.queue.record_applied(&batch, elapsed);
                batch.complete(response.data.into_iter().map(Ok));
            }
            // Nothing was appended, so every operation can be retried: this node has lost its
            // leadership or its quorum.
            Err(ClientWriteError::ForwardToLeader(_)) => responder_core.queue.requeue(batch, false),
            // The entry was appended and then discarded locally, so its outcome is unknown.
            Err(ClientWriteError::LogEntryDiscarded(_)) => {
                responder_core.queue.requeue(batch, true)
            }
            Err(other) => batch.fail(&unavailable(other.to_string())),
        }
    });
    let sent = match core.raft() {
        Ok(raft) => raft.client_write_ff(command, Some(reply)).await.map_err(fatal),
        Err(error) => Err(error),
    };
    if let Err(error) = sent {
        core.stop(&error);
    }
}

async fn forward(
    core: Arc<MemberCore>,
    leader: u64,
    batch_id: u64,
    request: PeerRequest,
    is_own: bool,
) {
    let sent_at = now();
    let response = tokio::select! {
        biased;
        response = send(&core, leader, &request, is_own) => response,
        // A paused or partitioned leader never responds, so stop waiting once another leader is
        // elected.
        () = leader_replaced(&core, leader) => Err(unavailable("another leader has been elected")),
    };
    match &response {
        Ok(_) => core.health.record_forwarded(),
        Err(_) => core.health.record_forwarding_failure(leader, sent_at),
    }
    let Some(batch) = core.queue.take_in_flight(batch_id) else { return };
    match response {
        Ok(PeerResponse::Operations(results)) => {
            batch.complete(results.into_iter().map(|result| result.map_err(Error::from)))
        }
        Ok(PeerResponse::NotLeader(_)) => core.queue.requeue(batch, false),
        Ok(other) => {
            batch.fail(&Error::new(Status::Internal, format!("unexpected response: {other:?}")))
        }
        Err(error) => {
            tracing::debug!(
                node = %core.me.name,
                %error,
                "no response to operations forwarded to the leader"
            );
            // Only `Status::Io` guarantees that the request was not sent.
            core.queue.requeue(batch, error.status() != Status::Io);
        }
    }
    core.queue.wakeup.notify_one();
}

/// Waits until this node learns of a leader other than `leader`.
async fn leader_replaced(core: &MemberCore, leader: u64) {
    let Ok(raft) = core.raft() else { return };
    let mut roles = raft.server_metrics();
    loop {
        match core.role() {
            RaftRole::Leader { .. } => return,
            RaftRole::Follower { leader: current } if current != leader => return,
            _ => {}
        }
        if WatchReceiver::changed(&mut roles).await.is_err() {
            return;
        }
    }
}

/// Returns whether a caller may be waiting for the effects of these operations. Session renewals
/// and ticks have no such caller.
pub(crate) fn has_foreground_op(ops: &[Request]) -> bool {
    ops.iter().any(|request| !matches!(request.op, Op::RenewSession | Op::Tick))
}

async fn send(
    core: &Arc<MemberCore>,
    leader: u64,
    request: &PeerRequest,
    is_own: bool,
) -> Result<PeerResponse> {
    let Some(member) = core.member(leader) else { return Ok(PeerResponse::NotLeader(None)) };
    let records = if is_own { &[][..] } else { &FOR_A_CLIENT };
    core.send_request(&member, MessageLane::Client, request, records, core.options.timeout).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tick_is_never_later_than_the_next_expiry() {
        for heartbeat in [5, 80, 1_000, 10_000].map(Duration::from_millis) {
            for remaining_ms in (0..10_000).step_by(50) {
                let delay = until_tick(remaining_ms, 0, heartbeat);
                assert!(
                    delay <= Duration::from_millis(remaining_ms),
                    "{remaining_ms} {heartbeat:?}"
                );
            }
        }
    }
}
