//! Member health: whether a member responds, replicates the log, and gets its requests committed.
//!
//! When a request to a member fails, the member counts as *failing* until it responds again. The
//! member is *unreachable* once it has been failing for [`unreachable_after`]. Every member tracks
//! both states for the peers that it contacts.
//!
//! A response does not show that a member can take part in a quorum: it may acknowledge heartbeats
//! but receive no entries, or be far behind. So the leader repeatedly notes the index at which its
//! log ends. A member is *healthy* if it persists the log up to that index within a time limit, and
//! *lagging* otherwise.
//!
//! Replication does not show that a request can commit either. A follower is also lagging while the
//! operations that it forwards do not reach the leader, which it reports in its responses to
//! heartbeats. And no member is healthy unless the leader applies its own log within the time
//! limit.
//!
//! It takes seconds until a failed member counts as unreachable or lagging. Operations that could
//! cause a loss of quorum therefore do not rely on these states, and check the members directly
//! with [`wait_for_catch_up`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::addresses;
use crate::base::sync::lock;
use crate::base::{CollectTree, Error, Result};
use crate::consensus::core::{MemberCore, RaftRole};
use crate::consensus::errors::unavailable;
use crate::consensus::runtime::now;
use crate::consensus::transport::wire::{SenderIdentity, raft_id_of};
use crate::consensus::types::MemberIdentity;
use crate::net::MemberHealth;

/// A member is unreachable after failing for this many times `election_max`.
const UNREACHABLE_FACTOR: u32 = 8;
/// Interval between probes of a failing member.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Poll interval of [`wait_for_catch_up`].
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The leader's measurement of one member's replication.
struct Replication {
    term: u64,
    /// The leader's log end at `since`, which the member must persist within the time limit.
    target: u64,
    since: Instant,
    is_overdue: bool,
    health: MemberHealth,
}

impl Replication {
    fn new(term: u64, target: u64) -> Replication {
        Replication { term, target, since: now(), is_overdue: false, health: MemberHealth::Unknown }
    }

    fn update(&mut self, persisted: u64, log_end: u64, limit: Duration) {
        if persisted >= self.target {
            // If the member missed the time limit, the log may have grown far beyond `target`. The
            // member then counts as healthy only if it has the whole log.
            if !self.is_overdue || persisted >= log_end {
                self.health = MemberHealth::Healthy;
            }
            (self.target, self.since, self.is_overdue) = (log_end, now(), false);
        } else if self.since.elapsed() > limit {
            (self.health, self.is_overdue) = (MemberHealth::Lagging, true);
        }
    }
}

#[derive(Default)]
struct PeerHealth {
    last_response: Option<Instant>,
    failing_since: Option<Instant>,
    is_unreachable: bool,
    cannot_forward: bool,
    replication: Option<Replication>,
    /// Whether the last log line about replication reported the member as lagging.
    logged_lagging: bool,
}

impl PeerHealth {
    fn health(&self) -> MemberHealth {
        match &self.replication {
            None => MemberHealth::Unknown,
            Some(_) if self.is_unreachable => MemberHealth::Unreachable,
            Some(_) if self.cannot_forward => MemberHealth::Lagging,
            Some(replication) => replication.health,
        }
    }

    fn log_replication_change(&mut self, member: &str, before: MemberHealth) {
        match self.health() {
            // A failing member is about to be logged as unreachable instead.
            MemberHealth::Lagging
                if before != MemberHealth::Lagging
                    && self.failing_since.is_none()
                    && !self.cannot_forward =>
            {
                self.logged_lagging = true;
                tracing::warn!(member, "member is lagging: it does not persist new log entries");
            }
            MemberHealth::Healthy if self.logged_lagging => {
                self.logged_lagging = false;
                tracing::info!(member, "member has caught up");
            }
            _ => {}
        }
    }
}

/// Consecutive failures to forward operations to one leader.
#[derive(Clone, Copy)]
struct ForwardingFailures {
    leader: u64,
    since: Instant,
}

/// The health of this member and its peers.
#[derive(Default)]
pub(crate) struct HealthTracker {
    /// By Raft ID.
    peers: Mutex<BTreeMap<u64, PeerHealth>>,
    /// On the leader: how promptly its own log is committed and applied.
    commits: Mutex<Option<Replication>>,
    /// On a follower: set while forwarding fails. The node's session renewals keep this current.
    forwarding: Mutex<Option<ForwardingFailures>>,
}

impl HealthTracker {
    pub fn record_forwarded(&self) {
        *lock(&self.forwarding) = None;
    }

    pub fn record_forwarding_failure(&self, leader: u64, sent_at: Instant) {
        let mut failures = lock(&self.forwarding);
        if failures.is_none_or(|failures| failures.leader != leader) {
            *failures = Some(ForwardingFailures { leader, since: sent_at });
        }
    }

    /// On the leader: records a follower's report of [`cannot_forward`].
    pub fn set_cannot_forward(&self, member: u64, cannot_forward: bool) {
        self.with(member, |peer| peer.cannot_forward = cannot_forward);
    }

    fn with<R>(&self, member: u64, access: impl FnOnce(&mut PeerHealth) -> R) -> R {
        access(lock(&self.peers).entry(member).or_default())
    }

    /// Returns the members whose last request failed.
    pub fn failing(&self) -> BTreeSet<u64> {
        let peers = lock(&self.peers);
        let failing = peers.iter().filter(|(_, peer)| peer.failing_since.is_some());
        failing.map(|(raft_id, _)| *raft_id).collect_tree()
    }

    fn is_unreachable(&self, member: u64) -> bool {
        self.with(member, |peer| peer.is_unreachable)
    }
}

fn unreachable_after(core: &MemberCore) -> Duration {
    core.options.timing.election_max * UNREACHABLE_FACTOR + core.links.longest_round_trip() * 2
}

/// On a follower: returns whether its operations have been failing to reach the current leader.
pub(crate) fn cannot_forward(core: &MemberCore) -> bool {
    let Some(ForwardingFailures { leader, since }) = *lock(&core.health.forwarding) else {
        return false;
    };
    core.role() == RaftRole::Follower { leader } && since.elapsed() > unreachable_after(core)
}

/// Records a response from a member. The caller must have verified that the responder uses that
/// member's data directory.
pub(crate) fn record_response(core: &MemberCore, from: &SenderIdentity) {
    let was_unreachable = core.health.with(raft_id_of(from.instance.disk_id), |peer| {
        (peer.last_response, peer.failing_since) = (Some(now()), None);
        std::mem::take(&mut peer.is_unreachable)
    });
    if was_unreachable {
        tracing::info!(member = from.name, address = from.address, "member is reachable again");
    }
}

/// Records a failed request, unless the member has responded to another request since `sent_at`.
pub(crate) fn record_failure(
    core: &MemberCore,
    to: &MemberIdentity,
    sent_at: Instant,
    error: &Error,
) {
    let (raft_id, limit) = (raft_id_of(to.disk_id), unreachable_after(core));
    let Some(MemberIdentity { name, address, .. }) = core.member(raft_id) else { return };
    let became_unreachable = core.health.with(raft_id, |peer| {
        peer.last_response.is_none_or(|at| at <= sent_at)
            && peer.failing_since.get_or_insert_with(now).elapsed() > limit
            && !std::mem::replace(&mut peer.is_unreachable, true)
    });
    if became_unreachable {
        tracing::warn!(member = name, address, error = error.message(), "member is unreachable");
    }
}

/// Probes failing members. A follower rarely contacts another follower, so without probes it might
/// never learn whether a failure was transient. Exits when the member stops.
pub(crate) async fn probe_failing(core: Arc<MemberCore>) {
    let mut stopped = core.stopped();
    while stopped.borrow_and_update().is_none() && !core.options.address.is_empty() {
        let failing = core.health.failing().into_iter().filter_map(|id| core.member(id)).collect();
        addresses::probe_all(&core, failing).await;
        tokio::select! {
            biased;
            _ = stopped.changed() => {}
            () = tokio::time::sleep(PROBE_INTERVAL) => {}
        }
    }
}

/// Returns the index after this member's last log entry.
pub(crate) fn log_end(core: &MemberCore) -> u64 {
    core.shared.log.ends().0.map_or(0, |last| last.index + 1)
}

/// On the leader: returns the index after the last entry that a member has persisted.
pub(crate) fn persisted_end(core: &MemberCore, member: u64) -> u64 {
    let Ok(raft) = core.raft() else { return 0 };
    let metrics = raft.data_metrics();
    let metrics = metrics.borrow_watched();
    let matched = metrics.replication.as_ref().and_then(|all| *all.get(&member)?);
    matched.map_or(0, |last| last.index + 1)
}

/// Measures replication, and returns each member's health by Raft ID. The result is empty unless
/// this member is the leader. Must be called on every heartbeat.
pub(crate) fn measure(core: &MemberCore) -> BTreeMap<u64, MemberHealth> {
    lock(&core.health.peers).retain(|raft_id, _| core.member(*raft_id).is_some());
    let RaftRole::Leader { term } = core.role() else { return BTreeMap::new() };
    let members = core.members();
    let best = if commits_promptly(core, term, &members) {
        MemberHealth::Healthy
    } else {
        MemberHealth::Lagging
    };
    let health_of = |member: &MemberIdentity| {
        let raft_id = raft_id_of(member.disk_id);
        if raft_id == core.raft_id {
            return (raft_id, best);
        }
        match measure_follower(core, term, member) {
            MemberHealth::Healthy => (raft_id, best),
            health => (raft_id, health),
        }
    };
    members.iter().map(health_of).collect_tree()
}

fn commits_promptly(core: &MemberCore, term: u64, members: &[MemberIdentity]) -> bool {
    let applied_end = core.shared.live().state.applied.map_or(0, |last| last.index + 1);
    let log_end = log_end(core);
    let latencies = members.iter().map(|m| core.links.append_latency(raft_id_of(m.disk_id)));
    let limit = core.options.timeout + latencies.max().unwrap_or_default() * 3;
    let mut commits = lock(&core.health.commits);
    commits.take_if(|commits| commits.term != term);
    let commits = commits.get_or_insert_with(|| Replication::new(term, log_end));
    commits.update(applied_end, log_end, limit);
    commits.health != MemberHealth::Lagging
}

fn measure_follower(core: &MemberCore, term: u64, member: &MemberIdentity) -> MemberHealth {
    let raft_id = raft_id_of(member.disk_id);
    let (persisted, log_end) = (persisted_end(core, raft_id), log_end(core));
    let limit = unreachable_after(core) + core.links.append_latency(raft_id) * 3;
    core.health.with(raft_id, |peer| {
        peer.replication.take_if(|replication| replication.term != term);
        let replication = peer.replication.get_or_insert_with(|| Replication::new(term, log_end));
        let before = replication.health;
        replication.update(persisted, log_end, limit);
        peer.log_replication_change(&member.name, before);
        peer.health()
    })
}

/// On the leader: waits for `members` to persist the log up to `log_end`, and returns the members
/// that have caught up and still respond. The wait ends when that set satisfies `is_enough`, when
/// all remaining members are unreachable, or when `limit` has elapsed.
///
/// # Errors
/// [`crate::base::Status::Unavailable`] if this member is no longer the leader.
pub(crate) async fn wait_for_catch_up(
    core: &MemberCore,
    members: &BTreeSet<u64>,
    (log_end, limit): (u64, Duration),
    is_enough: impl Fn(&BTreeSet<u64>) -> bool,
) -> Result<BTreeSet<u64>> {
    let deadline = now() + limit;
    while matches!(core.role(), RaftRole::Leader { .. }) {
        let failing = core.health.failing();
        let (caught_up, behind): (BTreeSet<u64>, BTreeSet<u64>) = members.iter().partition(|id| {
            **id == core.raft_id || (!failing.contains(id) && persisted_end(core, **id) >= log_end)
        });
        let is_final = behind.iter().all(|member| core.health.is_unreachable(*member));
        if is_enough(&caught_up) || is_final || now() >= deadline {
            return Ok(caught_up);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(unavailable("the leader has changed"))
}
