//! [`ReplicationState`]: the replication table's state machine, a component of the ledger.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::super::acl::{AclTable, Caller, Permission};
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::history::HistoryKind;
use super::super::issued_leases::RequiredLock;
use super::super::locks::{Eligibility, LockChange};
use super::super::parts::split;
use super::super::recovery::Recovery;
use super::super::rejection::Rejection;
use super::backlog::{GroupBacklog, Sweep, Task, UnsettledGroup};
use super::change::{LedgerAccess, RowKey, TableChange};
use super::{
    GroupId, GroupPhase, GroupProgress, GroupSet, ProcessIdentity, ProgressPage, PromiseUse,
    REPLICATION_WATCH_KEY, REPORTS_MAX, ReplicaId, ReplicationCommand, ReplicationOp,
    ReplicationOutcome, ReplicationQuery, ReplicationQueryResult, ReplicationRejection,
    ReplicationTable, TableRow, cost, group_lock_key, group_of, limits,
};
use crate::base::tagged::{Decode, Encode};
use crate::base::{FeatureLevel, Key, LedgerTime, Result, SessionId, Token};

/// The replication table, a log of its recent changes, and the replicas' positions.
#[derive(Debug, Default)]
pub struct ReplicationState {
    pub(super) table: ReplicationTable,
    /// Reported positions, by group ID.
    pub(super) progress: BTreeMap<GroupId, GroupProgress>,
    pub(super) backlog: GroupBacklog,
    /// Change log for incremental reads: the revision and key of each changed row, oldest first.
    pub(super) changes: VecDeque<(u64, RowKey)>,
    /// `changes` contains every change after this revision.
    pub(super) compacted_rev: u64,
    /// The end of the last period in which the ledger clock may have missed real time.
    pub(super) clock_paused_at: Option<LedgerTime>,
}

/// One snapshot part of [`ReplicationState`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ReplicationImage {
    /// Rows of the table.
    #[n(0)]
    Rows(#[n(0)] Vec<TableRow>),
    /// Reported positions.
    #[n(1)]
    Progress(#[n(0)] Vec<GroupProgress>),
    /// Timers and postponed work, each with the time at which it is due.
    #[n(2)]
    Tasks(#[n(0)] Vec<(LedgerTime, Task)>),
    /// The groups that have yet to be settled.
    #[n(3)]
    Unsettled(#[n(0)] Vec<(GroupId, UnsettledGroup)>),
    /// The pass over the table that is in progress.
    #[n(4)]
    Sweep(#[n(0)] Sweep),
    /// The end of the ledger clock's last pause.
    #[n(5)]
    ClockPause(#[n(0)] LedgerTime),
}

impl ReplicationState {
    pub(in crate::ledger) fn table(&self) -> &ReplicationTable {
        &self.table
    }

    #[cfg(feature = "cluster")]
    pub(in crate::ledger) fn table_mut(&mut self) -> &mut ReplicationTable {
        &mut self.table
    }

    /// Records the ledger's new feature level in a table that is in use.
    pub(in crate::ledger) fn set_level(&mut self, level: FeatureLevel, now: LedgerTime) {
        if self.table.rev != 0 {
            self.change(now, None, |change| change.settings().level = level);
        }
    }

    /// Brings the table in line with a new ACL.
    pub(in crate::ledger) fn apply_acl(&mut self, acl: &AclTable, cx: &mut ComponentContext<'_>) {
        if self.table.rev == 0 {
            return;
        }
        let update = |change: &mut TableChange<'_>| {
            change.set_budget(cost::EXPIRY_BUDGET);
            change.replication.backlog.sweep = Some(Sweep::Servers(String::new()));
            change.sweep(acl);
            // Otherwise the sweep has just done this.
            if change.replication.backlog.has_outdated_permissions() {
                change.invalidate_copies();
            }
        };
        self.change(LedgerTime::from_millis(cx.now), Some(cx.ledger()), update).1.apply(cx);
    }

    fn work_off_backlog(&mut self, budget: Duration, cx: &mut ComponentContext<'_>) {
        let acl = cx.peers.acl().server_table();
        let work = |change: &mut TableChange<'_>| {
            change.set_budget(budget);
            change.work_off_backlog(&acl);
        };
        self.change(LedgerTime::from_millis(cx.now), Some(cx.ledger()), work).1.apply(cx);
    }

    /// Freezes the table after a forced recovery. The recovered table may lack changes that hosts
    /// have already executed.
    fn freeze(&mut self, recovery: Recovery) {
        self.table.rev = recovery.advance(self.table.rev);
        self.table.settings.frozen = true;
        let rev = self.table.rev;
        for node in self.table.nodes.values_mut() {
            // In the lost changes, the node may have deleted data or rejoined a former group. Its
            // pending deletions may thus be wrong, so discard them.
            node.spec.process = ProcessIdentity::default();
            debug_assert!(node.watcher.is_none(), "all sessions have ended");
            node.drops.clear();
            node.changed_rev = rev;
            for host in &mut node.spec.hosts {
                host.id = ReplicaId::default();
                host.position = None;
            }
        }
        for group in self.table.groups.values_mut() {
            group.phase = GroupPhase::Electing;
            group.round = rev;
            group.rev = rev;
            group.changed_rev = rev;
            group.lease = None;
            group.is_dropping = false;
            group.revoke();
            // Failsafe may have been armed in the lost changes.
            let mut servers = group.replicas.iter().filter_map(|r| self.table.nodes.get(&r.node));
            if let Some(promotion) = &mut group.last_promotion
                && servers.any(|node| node.spec.failsafe.is_some())
            {
                promotion.promises = PromiseUse::Possible;
            }
            group.successor = None;
            // Discard an operator's choice of primary, because the chosen replica may no longer
            // have the same data.
            group.choice = None;
            group.primary_fault = None;
            // The in-sync set may be out of date, so the election needs a report from every
            // replica. Marking all replicas as in sync and unproven has that effect.
            for replica in &mut group.replicas {
                replica.in_sync = group.last_promotion.is_some();
                replica.unproven_rev = Some(rev);
            }
        }
        for progress in self.progress.values_mut() {
            let group = progress.group;
            let floor = progress.floor;
            let events = progress.events.after_recovery();
            // Any replica may have been promoted in the changes that were lost, so the epoch
            // history is void.
            *progress = GroupProgress { group, floor, events, ..Default::default() };
        }
        self.backlog = GroupBacklog::default();
        // The nodes' cached copies of the table may contain the lost changes. Force the nodes to
        // read the whole table again.
        self.changes.clear();
        self.compacted_rev = rev;
    }

    /// Returns whether an operation must be rejected because the table is frozen.
    fn is_frozen_for(&self, op: &ReplicationOp) -> bool {
        // The operator needs the positions of the running servers in order to confirm the table.
        let is_allowed = matches!(
            op,
            ReplicationOp::Join { .. }
                | ReplicationOp::Leave(_)
                | ReplicationOp::Observe(_)
                | ReplicationOp::Report { .. }
                | ReplicationOp::Command {
                    command: ReplicationCommand::Confirm | ReplicationCommand::Assign { .. },
                    ..
                }
        );
        self.table.settings.frozen && !is_allowed
    }
}

impl Component for ReplicationState {
    type Op = ReplicationOp;
    type Outcome = ReplicationOutcome;
    type Query = ReplicationQuery;
    type QueryResult = ReplicationQueryResult;
    type Image = ReplicationImage;

    fn check(op: &ReplicationOp) -> Result<()> {
        limits::check_op(op)
    }

    fn is_idempotent(op: &ReplicationOp) -> bool {
        // A retry would restart a migration that has finished in the meantime.
        !matches!(
            op,
            ReplicationOp::Command {
                command: ReplicationCommand::Migrate { .. }
                    | ReplicationCommand::ChangeReplica { .. },
                ..
            } | ReplicationOp::Rebalance { .. }
        )
    }

    fn overwrites(op: &ReplicationOp) -> bool {
        matches!(op, ReplicationOp::Command { .. })
    }

    fn grows_state(op: &ReplicationOp) -> bool {
        // Failover and work in progress must be able to finish even when disk space is low.
        match op {
            ReplicationOp::Command { command, .. } => !matches!(
                command,
                ReplicationCommand::AlterGroup { .. }
                    | ReplicationCommand::DropGroup(_)
                    | ReplicationCommand::Switchover { .. }
                    | ReplicationCommand::Evacuate(_)
                    | ReplicationCommand::Restore(_)
                    | ReplicationCommand::Abort(_)
                    | ReplicationCommand::AcceptLoss { .. }
                    | ReplicationCommand::Failover { .. }
                    | ReplicationCommand::Pause(_)
                    | ReplicationCommand::Resume(_)
                    | ReplicationCommand::Confirm
            ),
            ReplicationOp::Join { .. } | ReplicationOp::Rebalance { .. } => true,
            _ => false,
        }
    }

    fn feature_level(op: &ReplicationOp) -> FeatureLevel {
        // These matches have no wildcard, so that a new operation must state its level.
        let command = match op {
            ReplicationOp::Command { command, .. } | ReplicationOp::Rebalance { command, .. } => {
                command
            }
            ReplicationOp::Join { .. }
            | ReplicationOp::Leave(_)
            | ReplicationOp::Dropped { .. }
            | ReplicationOp::Report { .. }
            | ReplicationOp::OpenElection { .. }
            | ReplicationOp::Primary { .. }
            | ReplicationOp::Observe(_) => return FeatureLevel::FIRST,
        };
        match command {
            ReplicationCommand::CreateGroup { spec, .. } => spec.config.feature_level(),
            ReplicationCommand::AlterGroup { config, .. } => config.feature_level(),
            ReplicationCommand::DefineShards { .. }
            | ReplicationCommand::DropGroup(_)
            | ReplicationCommand::Migrate { .. }
            | ReplicationCommand::ChangeReplica { .. }
            | ReplicationCommand::Switchover { .. }
            | ReplicationCommand::Evacuate(_)
            | ReplicationCommand::Restore(_)
            | ReplicationCommand::Decommission(_)
            | ReplicationCommand::Abort(_)
            | ReplicationCommand::AcceptLoss { .. }
            | ReplicationCommand::Balance(_)
            | ReplicationCommand::Assign { .. }
            | ReplicationCommand::Confirm
            | ReplicationCommand::Failover { .. }
            | ReplicationCommand::Pause(_)
            | ReplicationCommand::Resume(_) => FeatureLevel::FIRST,
        }
    }

    fn required_lock(op: &ReplicationOp) -> Option<&RequiredLock> {
        match op {
            ReplicationOp::Primary { lock, .. } | ReplicationOp::Rebalance { lock, .. } => {
                Some(lock)
            }
            _ => None,
        }
    }

    fn locks_read(&self, op: &ReplicationOp) -> Vec<Key> {
        let group = match op {
            ReplicationOp::Command { command: ReplicationCommand::Migrate { to, .. }, .. }
            | ReplicationOp::Rebalance {
                command: ReplicationCommand::Migrate { to, .. }, ..
            } => Some(to.as_str()),

            ReplicationOp::OpenElection { group, .. } => Some(self.table.group_name(*group)),
            _ => None,
        };
        group.and_then(group_lock_key).into_iter().collect()
    }

    fn cost(&self, op: &ReplicationOp) -> Duration {
        self.estimate(op)
    }

    fn apply(
        &mut self,
        op: &ReplicationOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<ReplicationOutcome, Rejection> {
        if self.is_frozen_for(op) {
            return Ok(ReplicationOutcome::Rejected(ReplicationRejection::Frozen));
        }
        if matches!(op, ReplicationOp::Command { .. } | ReplicationOp::Rebalance { .. })
            && self.backlog.has_outdated_permissions()
        {
            return Ok(ReplicationOutcome::Rejected(ReplicationRejection::ApplyingAcl));
        }
        let now = cx.now;
        let rev = self.table.rev;
        let requester = cx.requester.as_ref().map(|(session, name)| (*session, name.as_str()));
        let requester = requester.ok_or(Rejection::NoSession);
        // The holder of the lock in `locks_read`.
        let holder = cx.lock_holders.first().copied().flatten();
        let is_alive = |session: SessionId| cx.sessions.is_alive(session, now);
        let lock_check = cx.lock_check.map_err(|token| ReplicationRejection::NotPrimary {
            // The lock table reports a free lock as the default token.
            current: (token != Token::default()).then_some(token),
        });
        let ledger = LedgerAccess { common: cx.common, sessions: cx.sessions };
        let acl = || cx.peers.acl().server_table();
        let client = cx.caller.map(|caller| caller.name.as_deref());
        let (result, effects) = self.change(LedgerTime::from_millis(now), Some(ledger), |change| {
            Ok(match op {
                ReplicationOp::Join { spec, exited } => {
                    let kind = cx.caller.map(Caller::kind);
                    change.join(requester?, (kind, &acl()), spec, *exited, &is_alive)
                }
                ReplicationOp::Observe(observation) => {
                    change.observe(requester.ok().map(|(session, _)| session), observation)
                }
                ReplicationOp::Leave(process) => change.leave(requester?.1, *process),
                ReplicationOp::Dropped { group, rev } => {
                    change.record_drop(requester?.1, group, *rev)
                }
                ReplicationOp::Report { process, seq, seen_rev, reports } => {
                    change.report(requester?, *process, *seq, *seen_rev, reports)
                }
                ReplicationOp::OpenElection { group, round, is_ledger_slow } => {
                    change.open_election(*group, *round, holder.is_some(), *is_ledger_slow)
                }
                ReplicationOp::Command { command, expected, force } => {
                    change.is_forced = *force;
                    change.execute(command, *expected, holder.is_some())
                }
                ReplicationOp::Rebalance { command, expected, .. } => lock_check.and_then(|()| {
                    let groups = client
                        .map_or_else(GroupSet::all, |name| acl().groups(name, Permission::Serve));
                    change.table().check_rebalance(&groups, command)?;
                    change.execute(command, Some(*expected), holder.is_some())
                }),
                ReplicationOp::Primary { lock, step } => {
                    change.apply_primary_op(lock, lock_check, requester?.0, step)
                }
            })
        });
        debug_assert!(
            matches!(result, Ok(Ok(_))) || self.table.rev == rev,
            "a rejected operation must change nothing"
        );
        effects.apply(cx);
        result.map(|outcome| outcome.unwrap_or_else(ReplicationOutcome::Rejected))
    }

    fn query_level(query: &ReplicationQuery) -> FeatureLevel {
        match query {
            ReplicationQuery::Page(_)
            | ReplicationQuery::Changes(_)
            | ReplicationQuery::Revision
            | ReplicationQuery::Progress(_)
            | ReplicationQuery::Scope(_)
            | ReplicationQuery::Topologies(_) => FeatureLevel::FIRST,
        }
    }

    fn query(&self, query: &ReplicationQuery, cx: &QueryContext<'_>) -> ReplicationQueryResult {
        let clock = LedgerTime::from_millis(cx.now);
        match query {
            ReplicationQuery::Page(after) => {
                ReplicationQueryResult::Rows(self.page(after.as_ref(), clock))
            }
            ReplicationQuery::Changes(since) => self.changes_after(*since, clock),
            ReplicationQuery::Revision => self.changes_after(self.table.rev, clock),
            ReplicationQuery::Scope(scope) => match self.table.rows_in(scope) {
                Some(rows) => self.changed_rows(rows, clock),
                None => ReplicationQueryResult::Compacted,
            },
            ReplicationQuery::Topologies(query) => self.topologies(query, &GroupSet::all()),
            ReplicationQuery::Progress(groups) => {
                let groups = groups.iter().take(REPORTS_MAX).filter_map(|g| self.progress.get(g));
                let rev = self.table.rev;
                let mut groups = Vec::from_iter(groups.cloned());
                groups.sort_by_key(|progress| progress.group);
                ReplicationQueryResult::Progress(ProgressPage { rev, clock, groups })
            }
        }
    }

    fn recover(&mut self, recovery: Recovery, cx: &mut ComponentContext<'_>) {
        self.work_off_backlog(Duration::MAX, cx);
        for group in self.table.groups.values() {
            let mut event =
                group.event(HistoryKind::Recovered, Some(recovery.description().into()));
            self.add_group_state(&mut event);
            cx.history_events.push(event);
        }
        self.freeze(recovery);
    }

    fn write_snapshot(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        if self.table.rev == 0 {
            return Ok(());
        }
        split(self.progress.values().cloned(), REPORTS_MAX, |part| {
            out(ReplicationImage::Progress(part))
        })?;
        self.backlog.write_snapshot(out)?;
        self.clock_paused_at
            .into_iter()
            .try_for_each(|at| out(ReplicationImage::ClockPause(at)))?;
        let mut after = None;
        loop {
            let page = self.page(after.as_ref(), LedgerTime::default());
            out(ReplicationImage::Rows(page.rows))?;
            match page.next {
                Some(cursor) => after = Some(cursor),
                None => {
                    return out(ReplicationImage::Rows(vec![TableRow::Revision(self.table.rev)]));
                }
            }
        }
    }

    fn load_snapshot_part(&mut self, image: Self::Image) {
        match image {
            ReplicationImage::Rows(rows) => rows.into_iter().for_each(|row| self.table.put(row)),
            ReplicationImage::Progress(groups) => {
                self.progress.extend(groups.into_iter().map(|progress| (progress.group, progress)));
            }
            ReplicationImage::Tasks(tasks) => self.backlog.tasks.extend(tasks),
            ReplicationImage::Unsettled(groups) => self.backlog.unsettled.extend(groups),
            ReplicationImage::Sweep(sweep) => self.backlog.sweep = Some(sweep),
            ReplicationImage::ClockPause(at) => self.clock_paused_at = Some(at),
        }
        // Snapshots omit the change log, so lagging readers must read the whole table.
        self.compacted_rev = self.table.rev;
    }

    fn eligibility(&self, lock: &Key, session: SessionId) -> Eligibility {
        let Some(name) = group_of(lock) else { return Eligibility::Unrestricted };
        let Some(group) = self.table.group(name) else { return Eligibility::Excluded };
        let chosen = match &group.phase {
            GroupPhase::Elected(elect) => elect.session,
            GroupPhase::Serving => group.incumbent().and_then(|promotion| promotion.resumer),
            GroupPhase::Electing => None,
        };
        if chosen == Some(session) { Eligibility::Chosen } else { Eligibility::Excluded }
    }

    fn tracks(&self, lock: &Key) -> bool {
        group_of(lock).is_some()
    }

    fn lock_changed(&mut self, lock: &Key, what: LockChange, cx: &mut ComponentContext<'_>) {
        let Some(name) = group_of(lock) else { return };
        let now = LedgerTime::from_millis(cx.now);
        self.change(now, Some(cx.ledger()), |change| change.on_lock_change(name, what)).1.apply(cx);
    }

    fn watch_revision(&self) -> Option<(&'static [u8], u64)> {
        Some((REPLICATION_WATCH_KEY, self.table.rev))
    }

    fn deadline(&self) -> Option<u64> {
        self.backlog.deadline().map(LedgerTime::as_millis)
    }

    fn expire(&mut self, _limit: u32, cx: &mut ComponentContext<'_>) {
        self.work_off_backlog(cost::EXPIRY_BUDGET, cx);
    }

    fn remove_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        if self.table.node_of(session).is_some() {
            self.backlog.tasks.insert((LedgerTime::from_millis(cx.now), Task::Session(session)));
        }
    }

    fn session_cost(&self, session: SessionId) -> Duration {
        self.table.node_of(session).map_or(Duration::ZERO, |_| cost::VISIT)
    }
}

impl ReplicationTable {
    /// Dry run: returns the table that would result from a command at time `now`, by the ledger's
    /// own rules. The target group of a shard migration is assumed to have a primary.
    ///
    /// # Errors
    /// The reason for which the ledger, or [`ReplicationTable::check_decommission`], would reject
    /// the command.
    pub fn dry_run(
        &self,
        command: &ReplicationCommand,
        now: LedgerTime,
    ) -> std::result::Result<ReplicationTable, ReplicationRejection> {
        if let ReplicationCommand::Decommission(nodes) = command {
            self.check_decommission(nodes)?;
        }
        let mut replication =
            ReplicationState { table: self.clone(), ..ReplicationState::default() };
        let (outcome, _) =
            replication.change(now, None, |change| change.execute(command, None, true));
        outcome.map(|_| replication.table)
    }
}
