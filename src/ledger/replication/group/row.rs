//! The row of a replica group.

use std::time::Duration;

use serde::Serialize;

use crate::base::tagged::{self, Decode, Encode};
use crate::base::text::excerpt;
use crate::base::{Error, LedgerTime, SessionId, Token};
use crate::ledger::replication::{
    GroupSettings, GroupSpec, HostSpec, LogPosition, PromiseUse, ReplicaFailure, ReplicaPosition,
    ShardRange,
};

/// A replica of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupReplica {
    /// Name of the node.
    #[n(0)]
    pub node: String,
    /// Session under which the node is registered; `None` after the session has ended, or
    /// the host has closed.
    #[n(1)]
    pub session: Option<SessionId>,
    /// True if the replica is in the *in-sync set*. In `sync` mode, it then has every acknowledged
    /// write. In `async` mode, it lags by at most [`GroupSettings::lag_limit`].
    #[n(2)]
    pub in_sync: bool,
    /// Table revision at which the replica last restarted, resynchronized or lost records; `None`
    /// if the primary has seen it catch up since.
    #[n(3)]
    pub unproven_rev: Option<u64>,
    /// The latest failure, until the replica is promoted.
    #[cbor(n(4), decode_with = "tagged::optional")]
    pub failure: Option<ReplicaFailure>,
    /// True if the host reports that it cannot reach the primary.
    #[n(5)]
    pub is_link_down: bool,
    /// True if the primary has last recorded that it receives the replica's promises.
    #[n(6)]
    pub is_promising: bool,
    /// True while the primary may be serving on promises that do not include this new replica's.
    #[n(7)]
    pub is_joining: bool,
    /// The last [`crate::ledger::replication::ApplyProgress::is_ready`]; `None` if the host does
    /// not say how far it has applied its log.
    #[n(8)]
    pub readiness: Option<bool>,
}

impl GroupReplica {
    /// Returns whether the replica can apply the rest of its log within the group's
    /// `switchover_timeout`. That is assumed if its host does not say.
    pub fn is_ready(&self) -> bool {
        self.readiness != Some(false)
    }

    /// Returns whether the replica is known to still have every record that it has confirmed.
    pub fn is_proven(&self) -> bool {
        self.unproven_rev.is_none()
    }

    /// Returns whether the replica is in sync and proven, so that it has what the mode promises.
    pub fn is_proven_in_sync(&self) -> bool {
        self.in_sync && self.is_proven()
    }

    /// Adds the replica to the in-sync set, and marks it as proven.
    pub(super) fn admit(&mut self) {
        self.in_sync = true;
        self.unproven_rev = None;
    }
}

/// When a group acknowledges a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationMode {
    /// A write is acknowledged once all in-sync replicas have it. A failover loses no acknowledged
    /// write.
    #[default]
    #[n(0)]
    Sync,
    /// A write is acknowledged immediately. A failover can lose the latest writes, which span at
    /// most the lag limit plus one lease TTL.
    #[n(1)]
    Async,
}

impl ReplicationMode {
    /// Both modes.
    pub const ALL: &[ReplicationMode] = &[ReplicationMode::Sync, ReplicationMode::Async];

    /// Returns `sync` or `async`.
    pub fn as_str(self) -> &'static str {
        match self {
            ReplicationMode::Sync => "sync",
            ReplicationMode::Async => "async",
        }
    }
}

/// What a group's servers keep of their log in a crash, ordered by how much they lose.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Persistence {
    /// Every record that they have confirmed or reported.
    #[default]
    #[n(0)]
    Fsync,
    /// The log, except perhaps its latest records.
    #[n(1)]
    Buffered,
    /// Nothing, or an old snapshot.
    #[n(2)]
    None,
}

impl Persistence {
    /// All values.
    pub const ALL: &[Persistence] = &[Persistence::Fsync, Persistence::Buffered, Persistence::None];

    /// Returns `fsync`, `buffered` or `none`.
    pub fn as_str(self) -> &'static str {
        match self {
            Persistence::Fsync => "fsync",
            Persistence::Buffered => "buffered",
            Persistence::None => "none",
        }
    }

    /// Returns the default of a group: that of its mode, unless a host loses more. A host that has
    /// declared nothing is not assumed to sync.
    pub(crate) fn default_for<'a>(
        mode: ReplicationMode,
        hosts: impl IntoIterator<Item = &'a HostSpec>,
    ) -> Persistence {
        let of_mode = match mode {
            ReplicationMode::Sync => Persistence::Fsync,
            ReplicationMode::Async => Persistence::Buffered,
        };
        hosts
            .into_iter()
            .map(|host| host.persistence.unwrap_or(Persistence::Buffered))
            .fold(of_mode, Ord::max)
    }
}

impl std::str::FromStr for Persistence {
    type Err = Error;

    fn from_str(text: &str) -> Result<Persistence, Error> {
        Persistence::ALL.iter().copied().find(|value| value.as_str() == text).ok_or_else(|| {
            Error::invalid(
                "persistence",
                format_args!("{text:?} is not one of fsync, buffered, none", text = excerpt(text)),
            )
        })
    }
}

/// The rule by which a replica has won an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ElectionRule {
    /// There were enough reports, and the winner had reached the floor.
    #[n(0)]
    Regular,
    /// Like `Regular`, but by a table that a forced recovery has restored.
    #[n(1)]
    Restored,
    /// Every replica had reported, and no in-sync replica had reached the floor.
    #[n(2)]
    ColdStart,
    /// Every in-sync replica had reported, and none knew its position.
    #[n(3)]
    UnknownPositions,
    /// `unclean_election` allowed the result.
    #[n(4)]
    Unclean,
    /// An operator named the winner.
    #[n(5)]
    Operator,
}

impl ElectionRule {
    /// Explains why an election by this rule has no bound on the lost writes.
    pub fn loss_reason(self) -> &'static str {
        match self {
            ElectionRule::Regular => "every in-sync replica had restarted or lost records",
            ElectionRule::Restored => "the replication table was restored from an older state",
            ElectionRule::ColdStart => "cold start: every replica had lost records",
            ElectionRule::UnknownPositions => "no in-sync replica knew its position",
            ElectionRule::Unclean => "unclean election",
            ElectionRule::Operator => "an operator accepted the loss",
        }
    }
}

/// What an election can guarantee about its winner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ElectionResult {
    /// The rule that applied.
    #[n(0)]
    pub rule: ElectionRule,
    /// Upper bound on the time span of the lost writes; `None` if there is no bound.
    #[n(1)]
    pub max_loss: Option<Duration>,
    /// False if the winner may lack a write that a majority of the replicas has confirmed.
    #[n(2)]
    pub keeps_confirmed_writes: bool,
}

impl ElectionResult {
    pub(super) fn unbounded(rule: ElectionRule) -> ElectionResult {
        ElectionResult { rule, max_loss: None, keeps_confirmed_writes: false }
    }
}

/// A failover that had no bound on the lost writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct UnboundedLoss {
    /// Ledger time of the promotion.
    #[n(0)]
    pub at: LedgerTime,
    /// The rule of the election.
    #[n(1)]
    pub rule: ElectionRule,
}

/// How a replica was chosen to become primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PromotionCause {
    /// The replica won an election.
    #[n(0)]
    Election(#[n(0)] ElectionResult),
    /// The previous primary handed over to the replica.
    #[n(1)]
    Switchover {
        /// How long writes had been paused at the handover.
        #[n(0)]
        pause: Duration,
    },
}

/// A replica that has been chosen as primary and has not been promoted yet.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PrimaryElect {
    /// Name of the node.
    #[n(0)]
    pub node: String,
    /// The only session that can acquire the group's lock; `None` if the replica's session or data
    /// has changed since the replica was chosen, or if it was not promoted in time.
    #[n(1)]
    pub session: Option<SessionId>,
    /// The replica's position when it was chosen.
    #[n(2)]
    pub position: ReplicaPosition,
    /// How it was chosen.
    #[n(3)]
    pub cause: PromotionCause,
    /// Ledger time at which it was chosen.
    #[n(4)]
    pub since: LedgerTime,
}

/// The promotion of a replica to primary.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Promotion {
    /// Name of the node.
    #[n(0)]
    pub node: String,
    /// The *epoch*: the fencing token under which the node first held the group's lock.
    #[n(1)]
    pub epoch: Token,
    /// TTL with which the node holds that lock.
    #[n(2)]
    pub lease_ttl: Duration,
    /// Upper bound on the time span of the writes that are lost if this primary fails.
    #[n(3)]
    pub max_loss: Duration,
    /// True once the primary has been deposed, has restarted or has given up its role.
    #[n(4)]
    pub is_revoked: bool,
    /// The session that may acquire the lock again, after [`PrimaryOp::Resume`].
    ///
    /// [`PrimaryOp::Resume`]: crate::ledger::replication::PrimaryOp::Resume
    #[n(5)]
    pub resumer: Option<SessionId>,
    /// Whether promises can keep the primary's gate open.
    #[n(6)]
    pub promises: PromiseUse,
    /// Set once the primary's process has provably exited: when its lease would have expired.
    #[cbor(n(7), decode_with = "tagged::optional")]
    pub exit_deadline: Option<LedgerTime>,
}

/// The phase of a group's failover cycle.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum GroupPhase {
    /// There is no primary. The replicas detach and report their positions.
    #[default]
    #[n(0)]
    Electing,
    /// A replica has been chosen. It acquires the lease and then makes its database server the
    /// primary.
    #[n(1)]
    Elected(#[n(0)] PrimaryElect),
    /// The replica of [`GroupRow::last_promotion`] is the primary, and the other replicas follow
    /// it.
    #[n(2)]
    Serving,
}

/// What an operator has decided about a group's next primary.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OperatorChoice {
    /// The replica becomes the primary, although no election could choose it.
    #[n(0)]
    Primary {
        /// Name of the node.
        #[n(0)]
        node: String,
        /// True if the choice applies even if there is a better copy.
        #[n(1)]
        is_forced: bool,
    },
    /// Another replica replaces the last primary.
    #[n(1)]
    Failover {
        /// The replica that is preferred among equals.
        #[n(0)]
        to: Option<String>,
        /// True if `to` is elected whatever its data.
        #[n(1)]
        is_forced: bool,
    },
}

/// A group's ID. IDs are never reused, so a group that is dropped and created again has a new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct GroupId(#[n(0)] pub u32);

impl std::fmt::Display for GroupId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// A replica *group*: nodes that replicate one log among themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupRow {
    /// Group ID.
    #[n(0)]
    pub id: GroupId,
    /// Name of the group.
    #[n(1)]
    pub name: String,
    /// The replicas. If nothing else decides an election, the earliest in this list wins.
    #[n(2)]
    pub replicas: Vec<GroupReplica>,
    /// The settings.
    #[n(3)]
    pub settings: GroupSettings,
    /// The request that created the group, by which the ledger recognizes a retry.
    #[n(4)]
    pub created_as: Box<GroupSpec>,
    /// The phase of the failover cycle.
    #[n(5)]
    pub phase: GroupPhase,
    /// The *round*: the table revision at which the current phase started. It distinguishes this
    /// phase from earlier ones of the same kind.
    #[n(6)]
    pub round: u64,
    /// Set from an operator's command until the next promotion.
    #[cbor(n(7), decode_with = "tagged::optional")]
    pub choice: Option<OperatorChoice>,
    /// The last promotion. Its node may have failed or left the group since.
    #[cbor(n(8), decode_with = "tagged::optional")]
    pub last_promotion: Option<Promotion>,
    /// In `async` mode, the group's replicas before the current membership change (the addition or
    /// removal of a replica).
    #[cbor(n(9), decode_with = "tagged::optional")]
    pub previous_members: Option<Vec<String>>,
    /// The smallest range that covers the shards of all past and current migrations into or out of
    /// the group. A replica may have data for shards that its group does not own. A migration can
    /// have left such data only inside this range. Outside the range, such data predates the group
    /// and is never deleted.
    #[cbor(n(10), decode_with = "tagged::optional")]
    pub migrated: Option<ShardRange>,
    /// Target node of a pending switchover.
    #[n(11)]
    pub successor: Option<String>,
    /// Why the last switchover failed.
    #[n(12)]
    pub switchover_error: Option<String>,
    /// The row's version for compare-and-swap: an operation that expects an older one is rejected.
    /// It is the table revision of the last change, ignoring changes of `migrated` and the lease.
    #[n(13)]
    pub rev: u64,
    /// True while automatic failover and repair are suspended.
    #[n(14)]
    pub is_paused: bool,
    /// Why the last primary cannot serve.
    #[n(15)]
    pub primary_fault: Option<String>,
    /// The end of the backoff after the last replacement of a primary that could not serve.
    #[cbor(n(16), decode_with = "tagged::optional")]
    pub backoff_until: Option<LedgerTime>,
    /// The last failover that had no bound on the lost writes.
    #[cbor(n(17), decode_with = "tagged::optional")]
    pub last_loss: Option<UnboundedLoss>,
    /// The token under which the group's lock is held.
    #[n(18)]
    pub lease: Option<Token>,
    /// True while a command to drop the group waits for proof that its primary has stopped.
    #[n(19)]
    pub is_dropping: bool,
    /// Table revision at which anything in the row last changed, even if `rev` has stayed the same.
    /// It decides whether a host's copy of the row is outdated.
    #[n(20)]
    pub changed_rev: u64,
    /// The `persistence` that an operator has set. Without it, the setting follows the hosts.
    #[cbor(n(21), decode_with = "tagged::optional")]
    pub chosen_persistence: Option<Persistence>,
    /// True if the group starts from the existing data of its first primary.
    #[n(22)]
    pub is_adopted: bool,
    /// `Some(true)` if the pending or last switchover was forced. The primary then does not wait
    /// until the successor has applied its log.
    #[n(23)]
    pub is_switchover_forced: Option<bool>,
}

impl GroupRow {
    /// Returns the replica on `node`.
    pub fn replica(&self, node: &str) -> Option<&GroupReplica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    pub(crate) fn replica_mut(&mut self, node: &str) -> Option<&mut GroupReplica> {
        self.replicas.iter_mut().find(|replica| replica.node == node)
    }

    /// Returns the replica that an operator has named in a failover command.
    pub fn failover_target(&self) -> Option<&str> {
        match self.choice.as_ref()? {
            OperatorChoice::Failover { to, .. } => to.as_deref(),
            OperatorChoice::Primary { .. } => None,
        }
    }

    /// Returns the replica whose data an operator has accepted, whatever it lacks.
    pub fn named_primary(&self) -> Option<&str> {
        match self.choice.as_ref()? {
            OperatorChoice::Primary { node, .. } => Some(node),
            OperatorChoice::Failover { to, is_forced: true } => to.as_deref(),
            OperatorChoice::Failover { is_forced: false, .. } => None,
        }
    }

    /// Returns whether the group has yet to decide which data it starts with.
    pub fn is_new(&self) -> bool {
        self.in_sync() == 0
    }

    /// Returns whether neither a pause nor the backoff protects a primary that cannot serve.
    pub fn may_replace_primary(&self, now: LedgerTime) -> bool {
        !self.is_paused && self.backoff_until.is_none_or(|until| until <= now)
    }

    /// Returns the lag limit in force. In `async` mode it is part of the primary's loss bound, so a
    /// lower setting applies from the next promotion.
    pub fn lag_limit(&self) -> Duration {
        let promised = self.last_promotion.as_ref().map(|p| p.max_loss.saturating_sub(p.lease_ttl));
        self.settings.lag_limit.max(promised.unwrap_or_default())
    }

    /// Returns the bound on the time span of the writes that are lost if the primary crashes now;
    /// `None` before the first promotion. The status promises it, and a failover reports it.
    pub fn max_loss_in_crash(&self) -> Option<Duration> {
        let promotion = self.last_promotion.as_ref()?;
        let settings = &self.settings;
        // A lone primary's buffered log is safe only up to the floor, which stops rising for up to
        // `failure_timeout` if the primary cannot read its position.
        let rests_on_floor = settings.mode == ReplicationMode::Async
            && settings.persistence != Persistence::Fsync
            && self.in_sync() == 1;
        Some(if rests_on_floor {
            promotion.max_loss.max(settings.failure_timeout + promotion.lease_ttl)
        } else {
            promotion.max_loss
        })
    }

    /// Returns the node names of the replicas.
    pub fn replica_names(&self) -> Vec<String> {
        self.replicas.iter().map(|replica| replica.node.clone()).collect()
    }

    /// Returns whether all replicas are running, in sync and proven. Only such a group receives
    /// shards, because their source deletes its own copies.
    pub fn is_fully_replicated(&self) -> bool {
        self.replicas.iter().all(|replica| replica.session.is_some() && replica.is_proven_in_sync())
    }

    /// Returns the number of in-sync replicas.
    pub fn in_sync(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.in_sync).count()
    }

    /// Returns the number of in-sync replicas other than the one on `node`.
    pub fn in_sync_without(&self, node: &str) -> usize {
        self.replicas.iter().filter(|replica| replica.in_sync && replica.node != node).count()
    }

    /// Returns whether the mode guarantees that another replica has every acknowledged write. The
    /// primary's log may still end with unacknowledged writes, so a floor at its end would
    /// needlessly prevent that replica's election.
    pub fn has_complete_replica(&self) -> bool {
        self.settings.mode == ReplicationMode::Sync && self.in_sync() > 1
    }

    /// Returns the node of the last promotion.
    pub fn last_primary(&self) -> Option<&str> {
        self.last_promotion.as_ref().map(|promotion| promotion.node.as_str())
    }

    /// Returns whether `node` was the last to be promoted.
    pub fn is_last_primary(&self, node: &str) -> bool {
        self.last_primary() == Some(node)
    }

    /// Returns the replicas other than the last primary.
    pub fn others(&self) -> impl Iterator<Item = &GroupReplica> {
        self.replicas.iter().filter(|replica| !self.is_last_primary(&replica.node))
    }

    /// Returns the epoch of the last promotion.
    pub fn epoch(&self) -> Option<Token> {
        self.last_promotion.as_ref().map(|promotion| promotion.epoch)
    }

    /// Returns whether the last promoted primary wrote the record at `position`.
    pub fn is_in_epoch(&self, position: LogPosition) -> bool {
        self.epoch() == Some(Token(position.epoch))
    }

    /// Returns the primary's promotion if the phase is `Serving`. Its lease may have lapsed; see
    /// [`GroupRow::primary`].
    pub fn serving(&self) -> Option<&Promotion> {
        match self.phase {
            GroupPhase::Serving => self.last_promotion.as_ref(),
            GroupPhase::Electing | GroupPhase::Elected(_) => None,
        }
    }

    /// Returns whether the group is serving, with `node` as its primary.
    pub fn is_served_by(&self, node: &str) -> bool {
        self.serving().is_some_and(|promotion| promotion.node == node)
    }

    /// Returns whether the group is serving in `epoch`.
    pub fn is_serving_in(&self, epoch: Token) -> bool {
        self.serving().is_some_and(|promotion| promotion.epoch == epoch)
    }

    pub(super) fn mark_unproven(&mut self, node: &str, rev: u64) {
        for replica in self.replicas.iter_mut().filter(|replica| replica.node == node) {
            replica.unproven_rev = Some(rev);
        }
        self.void_election_of(node);
        if self.named_primary() == Some(node) && !self.is_new() {
            // The operator chose this replica for the data that it had then. That data may have
            // changed, so discard the choice.
            self.discard_choice();
        }
    }

    /// Discards [`GroupRow::named_primary`]. A failover still takes place.
    pub(crate) fn discard_choice(&mut self) {
        match &mut self.choice {
            Some(OperatorChoice::Failover { is_forced, .. }) => *is_forced = false,
            choice => *choice = None,
        }
    }

    /// Prevents the promotion of `node` if it has been elected. Called when the node's session or
    /// data has changed, because the election validated only the earlier state.
    pub(super) fn void_election_of(&mut self, node: &str) {
        if let GroupPhase::Elected(elect) = &mut self.phase
            && elect.node == node
        {
            elect.session = None;
        }
    }

    /// Replaces the replicas, which starts a membership change in `async` mode.
    pub(crate) fn set_replicas(&mut self, replicas: Vec<GroupReplica>) {
        if self.settings.mode == ReplicationMode::Async && self.last_promotion.is_some() {
            self.previous_members = Some(self.replica_names());
        }
        self.replicas = replicas;
        if self.named_primary().is_some_and(|node| self.replica(node).is_none()) {
            self.discard_choice();
        }
    }
}
