//! [`RaftMetrics`]: a member's statistics for monitoring.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::Instant;

use super::core::MemberCore;
use super::runtime::now;
use super::transport::wire::raft_id_of;
use crate::base::CollectTree;
use crate::base::histogram::{DurationSummary, TimeHistogram};

thread_local! {
    /// When the consensus thread last woke up.
    static TURN_START: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Statistics of one member. Counts start at 0 when the member opens.
#[derive(Clone, Debug, Default)]
pub struct RaftMetrics {
    /// Index of the last entry known to be committed.
    pub commit_index: Option<u64>,
    /// Index of the last applied entry.
    pub applied_index: Option<u64>,
    /// Number of entries in the log.
    pub log_entries: u64,
    /// Total size of the entries in the log, in bytes.
    pub log_bytes: u64,
    /// Size of the latest snapshot, in bytes.
    pub snapshot_bytes: u64,
    /// Operations that this member has proposed.
    pub proposals: ProposalCounts,
    /// Round-trip times of heartbeats and pre-votes, by peer name.
    pub round_trips: BTreeMap<String, DurationSummary>,
    /// Durations of the consensus thread's *turns*, each of which lasts from a wakeup until the
    /// thread is idle again.
    pub turns: DurationSummary,
    /// Durations of the steps; see [`super::steps`].
    pub steps: DurationSummary,
}

/// Counts of the operations in a member's proposal queue. On a follower, these are the operations
/// that it forwards to the leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProposalCounts {
    /// Operations that were queued.
    pub submitted: u64,
    /// Operations that timed out, were lost in a leader change, or found the queue full.
    pub failed: u64,
    /// Operations that are queued or in flight.
    pub pending: u64,
}

/// Makes a single-threaded runtime record the duration of its turns in `turns`.
pub(super) fn measure_turns(builder: &mut tokio::runtime::Builder, turns: Arc<TimeHistogram>) {
    builder.on_thread_unpark(|| TURN_START.set(Some(now()))).on_thread_park(move || {
        if let Some(start) = TURN_START.take() {
            turns.record(start.elapsed().as_micros() as u64);
        }
    });
}

pub(super) fn collect(core: &MemberCore, turns: &TimeHistogram) -> RaftMetrics {
    let applied_index = core.shared.live().state.applied.map(|applied| applied.index);
    let (_, committed) = core.shared.log.ends();
    let (log_entries, log_bytes) = core.shared.log.size();
    let peers = core.members().into_iter().filter(|member| member.name != core.me.name);
    RaftMetrics {
        // After a restart, the stored commit position may lag behind the snapshot.
        commit_index: committed.map(|committed| committed.index).max(applied_index),
        applied_index,
        log_entries,
        log_bytes,
        snapshot_bytes: core.shared.snapshot_bytes.load(Relaxed),
        proposals: core.queue.proposal_counts(),
        round_trips: peers
            .map(|peer| (peer.name, core.links.round_trips(raft_id_of(peer.disk_id))))
            .collect_tree(),
        turns: turns.summary(),
        steps: core.shared.steps.durations(),
    }
}
