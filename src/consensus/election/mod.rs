//! Heartbeats, failure detection and pre-votes.
//!
//! The Raft library, openraft, fixes its timeouts at startup, and no fixed value suits both a rack
//! and a link between regions. Its timers are therefore disabled, and this module decides when an
//! election starts.
//!
//! openraft also has a *leader lease*: for some time after a message from the leader, a follower
//! rejects vote requests. This lease is configured long enough for slow links ([`LEADER_LEASE`]),
//! and step 4 bypasses it so that it does not delay a failover.
//!
//! The steps are as follows. `election_min` and `election_max` are fields of [`ElectionTiming`].
//!
//! 1. The leader sends periodic heartbeats. openraft waits for each response before it sends the
//!    next heartbeat, so on a slow link heartbeats become rare. On such a link the leader also
//!    sends *keepalives*, which show that the leader is alive and report its measured round-trip
//!    time.
//! 2. A follower *suspects* the leader (presumes that it has failed) once it has received no leader
//!    message for `election_max` plus three round trips.
//! 3. After a further random delay, the follower requests *pre-votes*: it asks whether the others
//!    would vote for it, without raising the term (Ongaro's dissertation, section 9.6). A member
//!    grants a pre-vote if that member also suspects the leader and its log is not ahead of the
//!    requester's.
//! 4. With a quorum of pre-votes the follower starts an election. When a voter that also suspects
//!    the leader receives the vote request, it marks the request as a leadership transfer. This
//!    mark makes openraft ignore the leader lease.
//!
//! None of this affects safety: reads confirm leadership with a quorum and never rely on the leader
//! lease.

pub(super) mod fast_failover;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::core::{MemberCore, RaftRole};
use super::log::encoding::{RaftPosition, StoredVote};
use super::options::ElectionTiming;
use super::runtime::{now, spawn};
use super::transport::wire::{MessageLane, PeerRequest, PeerResponse, raft_id_of};
use crate::base::sync::lock;
use crate::base::{CollectTree, Rng, SeededRng};

/// Minimum duration of openraft's leader lease. The lease also limits the leader, which rejects
/// proposals once the last request that a quorum acknowledged is this old. That age counts from
/// when the request was sent. The age is one round trip when the response arrives, and grows to two
/// round trips before the next response arrives. This value therefore supports round trips of up to
/// about 500 ms.
const LEADER_LEASE: Duration = Duration::from_millis(1_200);
/// Timeout of a vote request. A voter responds only after it has persisted its vote, which can take
/// a second or more on a slow disk.
pub(super) const VOTE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the round-trip time from a keepalive stays valid. Keepalives stop when the link becomes
/// fast again, so the value is ignored once other leader messages arrive this long after the last
/// keepalive. If the leader sends nothing at all, the value stays valid.
const REPORT_VALIDITY: Duration = Duration::from_secs(2);
/// Maximum number of times that the election backoff doubles.
const MAX_BACKOFF_DOUBLINGS: u32 = 5;

/// Returns the leader lease that openraft is configured with.
pub(super) fn leader_lease(timing: ElectionTiming) -> Duration {
    LEADER_LEASE.max(timing.election_max)
}

/// A member's view of its leader and of votes in progress.
#[derive(Default)]
pub(crate) struct ElectionState {
    /// When the last message from the leader was accepted.
    last_leader_message_at: Option<Instant>,
    /// The last round-trip time that the leader reported, and when the report arrived.
    reported: Option<(Duration, Instant)>,
    /// The term that this member was in when it last started an election, and the time of that
    /// start. openraft reports the new term only after persisting the vote. Until then, this field
    /// prevents a second election.
    started: Option<(u64, Instant)>,
    /// Number of vote requests that are waiting for the disk.
    votes_in_progress: u32,
    /// Estimated time to persist a vote. Reset once a leader is stable.
    vote_latency: Duration,
    /// Whether this member is the leader but withholds its heartbeats; see [`must_yield`].
    is_yielding: bool,
}

impl ElectionState {
    fn leader_round_trip(&self) -> Duration {
        let is_current = |at: Instant| {
            self.last_leader_message_at.is_none_or(|received_at| received_at < at + REPORT_VALIDITY)
        };
        self.reported.filter(|(_, at)| is_current(*at)).map_or(Duration::ZERO, |(time, _)| time)
    }

    fn is_voting(&self, term: u64) -> bool {
        let is_starting = |(from, at): (u64, Instant)| from == term && at.elapsed() < VOTE_TIMEOUT;
        self.votes_in_progress > 0 || self.started.is_some_and(is_starting)
    }
}

/// Marks a vote request as in progress until this guard is dropped, and records how long the
/// request took.
pub(crate) struct VoteInProgress<'a>(&'a MemberCore, Instant);

impl Drop for VoteInProgress<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.0.election);
        state.votes_in_progress -= 1;
        state.vote_latency = state.vote_latency.max(self.1.elapsed());
    }
}

impl MemberCore {
    /// Records that a message from the leader was accepted.
    pub fn record_leader_message(&self) {
        lock(&self.election).last_leader_message_at = Some(now());
    }

    /// Handles a keepalive. `ballot` is the sender's Raft vote, which names the term and its
    /// leader. The keepalive is ignored unless `ballot` equals this member's current vote.
    pub fn record_keepalive(&self, ballot: StoredVote, round_trip: Duration) {
        if self.ballot() == Some(ballot) {
            let mut state = lock(&self.election);
            state.last_leader_message_at = Some(now());
            state.reported = Some((round_trip.min(LEADER_LEASE), now()));
        }
    }

    /// Returns when this member will suspect the leader; `None` before the first leader message.
    pub fn suspects_leader_at(&self) -> Option<Instant> {
        let state = lock(&self.election);
        Some(
            state.last_leader_message_at?
                + self.options.timing.election_max
                + state.leader_round_trip() * 3,
        )
    }

    /// Returns whether this member knows of a working leader, which may be itself.
    pub fn has_live_leader(&self) -> bool {
        match self.role() {
            RaftRole::Leader { .. } => self.is_leader_with_quorum(),
            RaftRole::Follower { .. } => self.suspects_leader_at().is_some_and(|at| at > now()),
            RaftRole::Leaderless => false,
        }
    }

    /// Returns whether this member grants a pre-vote to a candidate whose log ends at `last`.
    pub fn grants_pre_vote(&self, last: Option<RaftPosition>) -> bool {
        self.may_elect() && self.shared.log.ends().0 <= last
    }

    /// Returns whether this leader is withholding its heartbeats so that the other members can
    /// elect a new leader.
    pub fn is_yielding(&self) -> bool {
        lock(&self.election).is_yielding
    }

    pub fn begin_vote(&self) -> VoteInProgress<'_> {
        lock(&self.election).votes_in_progress += 1;
        VoteInProgress(self, now())
    }

    /// Records that this member is about to start an election, and is still in `term`.
    fn begin_election(&self, term: u64) {
        lock(&self.election).started = Some((term, now()));
    }

    fn may_elect(&self) -> bool {
        let term = self.term();
        !self.has_live_leader() && !lock(&self.election).is_voting(term)
    }

    pub fn ballot(&self) -> Option<StoredVote> {
        Some(StoredVote::from(&self.raft().ok()?.server_metrics().borrow_watched().vote))
    }

    fn round_trip(&self) -> Duration {
        lock(&self.election).leader_round_trip().max(self.links.longest_round_trip())
    }
}

/// Decides when this member next requests pre-votes.
struct ElectionTimer {
    rng: SeededRng,
    term: u64,
    role: RaftRole,
    /// Time of the last change of term or role.
    since: Instant,
    /// Number of term changes since the last stable leader. Each change doubles the election
    /// backoff, in case the elections fail only because voting takes longer than `vote_latency`
    /// suggests.
    failed_terms: u32,
    /// The part of the backoff that `failed_terms` determines.
    backoff: Duration,
    last_attempt: Instant,
    /// Random part of the election timeout, which keeps members from splitting the vote.
    jitter: Duration,
}

impl ElectionTimer {
    fn new(core: &MemberCore) -> ElectionTimer {
        let mut timer = ElectionTimer {
            rng: SeededRng::new(core.options.instance_id),
            term: core.term(),
            role: RaftRole::Leaderless,
            since: now(),
            failed_terms: 0,
            backoff: Duration::ZERO,
            last_attempt: now(),
            jitter: Duration::ZERO,
        };
        timer.restart(core);
        timer
    }

    fn random_below(&mut self, bound: Duration) -> Duration {
        Duration::from_micros(self.rng.below((bound.as_micros() as u64).max(1)))
    }

    fn restart(&mut self, core: &MemberCore) {
        let ElectionTiming { election_min, election_max, .. } = core.options.timing;
        let spread = election_max.saturating_sub(election_min) + core.round_trip() * 2;
        self.jitter = election_min + self.random_below(spread);
        self.last_attempt = now();
    }

    fn observe(&mut self, core: &MemberCore, role: RaftRole) {
        let term = core.term();
        if (term, role) == (self.term, self.role) {
            if role != RaftRole::Leaderless
                && self.failed_terms != 0
                && now() >= self.backoff_end(core)
            {
                self.failed_terms = 0;
                lock(&core.election).vote_latency = Duration::ZERO;
            }
            return;
        }
        self.failed_terms += u32::from(term != self.term);
        let mut state = lock(&core.election);
        if let Some((_, at)) = state.started.take_if(|(from, _)| *from != term) {
            state.vote_latency = at.elapsed();
        }
        drop(state);
        (self.term, self.role, self.since) = (term, role, now());
        self.restart(core);
        if self.failed_terms != 0 {
            let backoff = core.options.timing.election_min
                * (1 << (self.failed_terms - 1).min(MAX_BACKOFF_DOUBLINGS));
            self.backoff = backoff + self.random_below(backoff);
        }
    }

    /// Returns the end of the backoff that gives a candidate or a new leader time to finish. It is
    /// not stored, because a voter may see the new term before it has measured its vote.
    fn backoff_end(&self, core: &MemberCore) -> Instant {
        if self.failed_terms == 0 {
            return self.since;
        }
        // An election takes three disk syncs in sequence: on the voters, on the winner, and on each
        // follower before it accepts the first heartbeat.
        let syncs = lock(&core.election).vote_latency * 3;
        self.since + self.backoff + (syncs + core.round_trip() * 2).min(VOTE_TIMEOUT)
    }

    fn next_attempt(&self, core: &MemberCore) -> Instant {
        let suspected = core.suspects_leader_at().filter(|_| self.role != RaftRole::Leaderless);
        let from = suspected.map_or(self.last_attempt, |at| at.max(self.last_attempt));
        self.backoff_end(core).max(from + self.jitter)
    }
}

/// Sends heartbeats while this member is the leader, and starts elections while there is no leader.
/// Exits when the member stops.
pub(super) async fn run(core: Arc<MemberCore>) {
    let Ok(raft) = core.raft() else { return };
    let mut roles = raft.server_metrics();
    let mut stopped = core.stopped();
    let mut timer = ElectionTimer::new(&core);
    while stopped.borrow_and_update().is_none() {
        let role = core.role();
        timer.observe(&core, role);
        let is_leader = matches!(role, RaftRole::Leader { .. });
        let is_yielding = is_leader && must_yield(&core, timer.since);
        lock(&core.election).is_yielding = is_yielding;
        let wake = if is_leader {
            if !is_yielding {
                if raft.trigger().heartbeat().await.is_err() {
                    return;
                }
                send_keepalives(&core);
            }
            // Wake the proposer task, which appends entries to the log. The task may be waiting to
            // propose a non-urgent entry that only advances the ledger clock. That entry then goes
            // out together with this heartbeat, so followers wake once instead of twice.
            core.queue.wakeup.notify_one();
            core.record_heartbeat()
        } else {
            // A sole voter campaigns immediately.
            let is_first = core.is_sole_voter() && timer.failed_terms == 0;
            if is_first || now() >= timer.next_attempt(&core) {
                timer.restart(&core);
                drop(spawn(campaign(core.clone())));
            }
            timer.next_attempt(&core)
        };
        core.shared.monitor_wakeup.notify_one();
        tokio::select! {
            biased;
            _ = stopped.changed() => {}
            _ = roles.changed() => {}
            () = tokio::time::sleep_until(wake.max(now() + Duration::from_millis(1))) => {}
        }
    }
}

/// Returns whether the leader must withhold its heartbeats.
///
/// If a leader can send but not receive, it cannot commit anything, yet its heartbeats keep the
/// followers from electing a replacement. So once no quorum has responded for the duration of the
/// leader lease, the leader stops sending heartbeats for long enough to allow an election.
///
/// The leader cannot stay silent forever: if the network has recovered, it needs responses to its
/// heartbeats to regain its quorum. It therefore alternates between a silent period and an equally
/// long period of normal heartbeats, until a quorum responds or it is replaced.
fn must_yield(core: &MemberCore, leader_since: Instant) -> bool {
    let timing = core.options.timing;
    let silence = core.quorum_silence().unwrap_or_else(|| leader_since.elapsed());
    let period = timing.election_max * 2 + timing.heartbeat + core.round_trip() * 6;
    let overdue = silence.checked_sub(leader_lease(timing));
    overdue.is_some_and(|overdue| (overdue.as_micros() / period.as_micros()).is_multiple_of(2))
}

fn send_keepalives(core: &Arc<MemberCore>) {
    let Some(ballot) = core.ballot() else { return };
    let threshold = core.options.timing.heartbeat / 2;
    for member in core.members() {
        let raft_id = raft_id_of(member.disk_id);
        let round_trip = core.links.round_trip(raft_id);
        if round_trip.max(core.links.silence(raft_id)) > threshold {
            let core = core.clone();
            let round_trip_ms = round_trip.as_millis() as u64;
            drop(spawn(async move {
                let request = PeerRequest::Keepalive { ballot, round_trip_ms };
                drop(
                    core.send_request(&member, MessageLane::Control, &request, &[], LEADER_LEASE)
                        .await,
                );
            }));
        }
    }
}

/// Requests pre-votes, and starts an election if a quorum grants them.
async fn campaign(core: Arc<MemberCore>) {
    let (Ok(raft), Some(ballot)) = (core.raft(), core.ballot()) else { return };
    // Joint consensus has two voter sets, and needs a majority of each.
    let voter_sets = {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_joint_config().clone()
    };
    let voters: BTreeSet<u64> = voter_sets.iter().flatten().copied().collect_tree();
    if !(voters.contains(&core.raft_id) || core.is_voter(core.raft_id)) || !core.may_elect() {
        return;
    }
    let request = PeerRequest::PreVote { last: core.shared.log.ends().0 };
    let others = voters.iter().filter(|voter| **voter != core.raft_id);
    let mut responses: FuturesUnordered<_> = others
        .filter_map(|voter| core.member(*voter))
        .map(|voter| {
            let (core, request) = (&core, &request);
            async move {
                let response =
                    core.send_request(&voter, MessageLane::Control, request, &[], VOTE_TIMEOUT);
                (raft_id_of(voter.disk_id), response.await)
            }
        })
        .collect();
    let mut granted = BTreeSet::from([core.raft_id]);
    while !voter_sets.iter().all(|set| set.intersection(&granted).count() > set.len() / 2) {
        match responses.next().await {
            Some((voter, Ok(PeerResponse::Agrees(true)))) => _ = granted.insert(voter),
            Some(_) => {}
            None => return,
        }
    }
    // A leader message may have arrived, or another election started, during the round trip.
    if core.ballot() == Some(ballot) && core.may_elect() {
        core.begin_election(ballot.term);
        if let Err(error) = raft.trigger().elect(false).await {
            tracing::debug!(%error, "cannot start an election");
        }
    }
}
