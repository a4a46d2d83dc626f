//! [`Routes`]: the routing table's state machine, a component of the ledger.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::super::bounds::{bytes, count};
use super::super::component::{Component, ComponentContext, Eligibility, QueryContext};
use super::super::offices::GranterLock;
use super::super::refusal::Refusal;
use super::op::{
    DriveOp, KeptData, RouteObjection, RouteOp, RouteOrder, RouteOutcome, RoutePage, RouteQuery,
    RouteQueryResult,
};
use super::placement::Placement;
use super::row::{
    GroupMember, GroupRow, MoveEnd, MoveKind, MoveRecord, MoveRow, MoveStep, NodeRow, NodeState,
    PageMark, RouteRow, RouteSettings, ShardRun,
};
use super::table::RouteTable;
use super::{
    BALANCER, GROUP_NAME_MAX, MEMBERS_MAX, MISSING_MAX, NODE_LABELS_MAX, NODE_TEXT_MAX, NOTE_MAX,
    ORDER_NODES_MAX, RUNS_MAX, WATCHED, group_of, office_of,
};
use crate::base::codec;
use crate::base::ids::NODE_ID_MAX;
use crate::base::mutant::mutant;
use crate::base::{Error, Key, Result, SessionId};

/// Maximum number of entries in the change log.
const CHANGES: usize = 4_096;
/// Size at which a page is closed. The row that crosses it still fits within a client's message
/// size limit.
const PAGE_BYTES: usize = 256 << 10;
/// Maximum size of a response to `RouteQuery::Changes`.
const CHANGES_BYTES: usize = 512 << 10;
/// Added to the election rank of a replica on an evacuated node, so that it ranks last.
const DRAINED: u32 = 1 << 16;
/// A forced recovery adds this to the revision. It exceeds the number of changes that the recovery
/// can have lost, so no revision is reused.
pub const RECOVERY_REVISIONS: u64 = 1 << 32;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RouteKey {
    Settings,
    Node(String),
    Group(u32),
    Move(u64),
    Ended(u64),
    Shards(ShardRun),
}

/// The routing table and a log of its recent changes.
#[derive(Debug, Default)]
pub struct Routes {
    pub(super) table: RouteTable,
    /// Change log for incremental reads: the revision and key of each changed row, oldest first.
    changes: VecDeque<(u64, RouteKey)>,
    /// `changes` contains every change after this revision.
    floor: u64,
}

/// Context of one operation on the table. Tracks the rows that the operation changes.
pub(super) struct RouteChange<'a> {
    routes: &'a mut Routes,
    /// Ledger time, in ms.
    pub(super) now: u64,
    /// The table's new revision if the operation changes anything.
    rev: u64,
    changed: bool,
    /// Group locks whose waiters may have become eligible.
    offices: BTreeSet<Key>,
}

impl RouteChange<'_> {
    pub(super) fn table(&self) -> &RouteTable {
        &self.routes.table
    }

    fn note(&mut self, key: RouteKey) {
        self.changed = true;
        self.routes.changes.push_back((self.rev, key));
        while self.routes.changes.len() > CHANGES {
            if let Some((rev, _)) = self.routes.changes.pop_front() {
                self.routes.floor = rev;
            }
        }
    }

    pub(super) fn settings(&mut self) -> &mut RouteSettings {
        self.note(RouteKey::Settings);
        &mut self.routes.table.settings
    }

    /// Sets the number of shards. All start unassigned.
    pub(super) fn define(&mut self, shards: u32) {
        let settings = RouteSettings { shards, ..*self.settings() };
        self.routes.table.put(RouteRow::Settings(settings));
    }

    pub(super) fn put_node(&mut self, row: NodeRow) {
        self.note(RouteKey::Node(row.name.clone()));
        for group in self.routes.table.groups_of(&row.name) {
            self.offices.extend(office_of(&group.name));
        }
        self.routes.table.put(RouteRow::Node(NodeRow { rev: self.rev, ..row }));
    }

    pub(super) fn remove_node(&mut self, name: String) {
        self.routes.table.nodes.remove(&name);
        self.note(RouteKey::Node(name));
    }

    pub(super) fn put_group(&mut self, row: GroupRow) {
        let table = self.table();
        debug_assert!(
            (1..=table.settings.last_group).contains(&row.number),
            "the group ID was issued"
        );
        debug_assert!(
            table.group(&row.name).is_none_or(|known| known.number == row.number),
            "group names are unique"
        );
        debug_assert!(!row.members.is_empty(), "a group has replicas");
        debug_assert!(
            row.members.iter().all(|member| table.nodes.contains_key(&member.node)),
            "replicas are on registered nodes"
        );
        debug_assert!((1..=row.size).contains(&row.min_in_sync), "the write quorum is reachable");
        self.note(RouteKey::Group(row.number));
        self.offices.extend(office_of(&row.name));
        self.routes.table.put(RouteRow::Group(GroupRow { rev: self.rev, ..row }));
    }

    pub(super) fn remove_group(&mut self, number: u32) {
        debug_assert!(self.table().owned(number) == 0, "a deleted group has no shards");
        self.note(RouteKey::Group(number));
        self.routes.table.put(RouteRow::GroupGone(number));
    }

    pub(super) fn put_move(&mut self, row: MoveRow) {
        debug_assert!(
            matches!(row.kind, MoveKind::Shards { .. })
                == matches!(row.step, MoveStep::Copy | MoveStep::Fence | MoveStep::Clean),
            "the step fits the kind of migration"
        );
        if let Some(known) = self.table().moves.get(&row.id) {
            debug_assert!(known.kind == row.kind, "the subject of a migration is fixed");
            debug_assert!(known.attempt <= row.attempt, "attempt numbers never decrease");
            debug_assert!(known.is_open() || !row.is_open(), "a cutover is final");
            debug_assert!(
                known.step != MoveStep::Copy || row.is_open(),
                "a fence precedes the cutover"
            );
        }
        self.note(RouteKey::Move(row.id));
        self.routes.table.put(RouteRow::Move(MoveRow { rev: self.rev, ..row }));
    }

    pub(super) fn end_move(&mut self, row: MoveRow, end: MoveEnd) {
        debug_assert!(self.table().moves.contains_key(&row.id), "a migration finishes once");
        self.note(RouteKey::Move(row.id));
        self.note(RouteKey::Ended(row.id));
        self.routes.table.moves.remove(&row.id);
        let row = MoveRow { rev: self.rev, ..row };
        self.routes.table.remember(MoveRecord { row, end, ended_ms: self.now });
    }

    pub(super) fn set_owner(&mut self, run: ShardRun, group: u32) {
        debug_assert!(self.table().groups.contains_key(&group), "the owner of a shard exists");
        debug_assert!(run.last < self.table().settings.shards, "the shards exist");
        self.note(RouteKey::Shards(run));
        self.routes.table.set_owner(run, group);
    }

    /// Returns the result of a successful operation.
    pub(super) fn done(&self) -> RouteOutcome {
        RouteOutcome::Done { rev: if self.changed { self.rev } else { self.routes.table.rev } }
    }
}

impl Routes {
    /// Freezes the table after a forced recovery, which may have lost changes that hosts have
    /// already executed.
    pub(in crate::ledger) fn freeze(&mut self) {
        self.table.rev += RECOVERY_REVISIONS;
        self.table.settings.frozen = true;
        for node in self.table.nodes.values_mut() {
            // The process may have deleted data since, so treat its next `Join` as a restart.
            node.process = 0;
        }
        // Cached copies may have seen different changes at the same revisions. Force a full read.
        self.changes.clear();
        self.floor = self.table.rev;
    }

    /// Returns whether an operation must be rejected because the table is frozen.
    fn is_frozen_for(&self, op: &RouteOp) -> bool {
        let may_pass = matches!(
            op,
            RouteOp::Order { order: RouteOrder::Confirm | RouteOrder::Assign { .. }, .. }
        );
        self.table.settings.frozen && !may_pass
    }

    /// Runs an operation. Returns its result and the locks whose waiters may have become eligible.
    fn change<R>(
        &mut self,
        now: u64,
        act: impl FnOnce(&mut RouteChange<'_>) -> R,
    ) -> (R, Vec<Key>) {
        let rev = self.table.rev + 1;
        let mut change =
            RouteChange { routes: self, now, rev, changed: false, offices: BTreeSet::new() };
        let result = act(&mut change);
        let (changed, offices) = (change.changed, change.offices);
        if changed {
            self.table.rev = rev;
        }
        (result, offices.into_iter().collect())
    }

    /// Clears the sessions that have ended, and deletes their nodes if they are active and have no
    /// replicas.
    fn forget(&mut self, lives: &dyn Fn(SessionId) -> bool, now: u64) {
        let ended = |node: &&NodeRow| node.session.0 != 0 && !lives(node.session);
        let ended: Vec<NodeRow> = self.table.nodes.values().filter(ended).cloned().collect();
        self.change(now, |change| {
            for mut node in ended {
                node.session = SessionId(0);
                let groups: Vec<GroupRow> = change.table().groups_of(&node.name).cloned().collect();
                if groups.is_empty() && node.state == NodeState::Active {
                    change.remove_node(node.name);
                    continue;
                }
                change.put_node(node.clone());
                for mut group in groups {
                    for member in group.members.iter_mut().filter(|m| m.node == node.name) {
                        member.session = SessionId(0);
                    }
                    change.put_group(group);
                }
            }
        });
    }

    /// Returns the current state of each row that changed after revision `since`.
    fn changes_after(&self, since: u64, clock_ms: u64) -> RouteQueryResult {
        if since < self.floor || since > self.table.rev {
            return RouteQueryResult::Forgotten;
        }
        let later = self.changes.iter().rev().take_while(|(rev, _)| *rev > since);
        let keys: BTreeSet<&RouteKey> = later.map(|(_, key)| key).collect();
        let (mut rows, mut length) = (Vec::new(), 0);
        for row in keys.into_iter().flat_map(|key| self.rows_of(key)) {
            length += codec::length(&row);
            if length > CHANGES_BYTES {
                return RouteQueryResult::Forgotten;
            }
            rows.push(row);
        }
        RouteQueryResult::Rows(RoutePage { rev: self.table.rev, clock_ms, rows, next: None })
    }

    fn rows_of(&self, key: &RouteKey) -> Vec<RouteRow> {
        let table = &self.table;
        vec![match key {
            RouteKey::Settings => RouteRow::Settings(table.settings),
            RouteKey::Node(name) => table.nodes.get(name).map_or_else(
                || RouteRow::NodeGone(name.clone()),
                |row| RouteRow::Node(row.clone()),
            ),
            RouteKey::Group(number) => table
                .groups
                .get(number)
                .map_or(RouteRow::GroupGone(*number), |row| RouteRow::Group(row.clone())),
            RouteKey::Move(id) => table
                .moves
                .get(id)
                .map_or(RouteRow::MoveGone(*id), |row| RouteRow::Move(row.clone())),
            RouteKey::Ended(id) => {
                let ended = table.history.iter().filter(|record| record.row.id == *id);
                return ended.cloned().map(RouteRow::Ended).collect();
            }
            RouteKey::Shards(run) => {
                let parts = table.parts(std::slice::from_ref(run));
                return parts.map(|(part, group)| RouteRow::Shards(part, group)).collect();
            }
        }]
    }

    /// Returns all rows after the cursor, in a fixed order, each with its own cursor.
    fn rows_after(&self, after: Option<&PageMark>) -> impl Iterator<Item = (RouteRow, PageMark)> {
        let table = &self.table;
        let place = |mark: &PageMark| match mark {
            PageMark::Node(_) => 1,
            PageMark::Group(_) => 2,
            PageMark::Move(_) => 3,
            PageMark::Ended(_) => 4,
            PageMark::Shard(_) => 5,
        };
        let at = after.map_or(0, place);
        let settings =
            (at == 0).then(|| (RouteRow::Settings(table.settings), PageMark::Node(String::new())));
        let node = match after {
            Some(PageMark::Node(name)) => name.as_str(),
            _ => "",
        };
        let nodes = (at <= 1).then(|| {
            use std::ops::Bound::{Excluded, Unbounded};
            let rows = table.nodes.range::<str, _>((Excluded(node), Unbounded));
            rows.map(|(name, row)| (RouteRow::Node(row.clone()), PageMark::Node(name.clone())))
        });
        let group = match after {
            Some(PageMark::Group(number)) => number.saturating_add(1),
            _ => 0,
        };
        let groups = (at <= 2).then(|| {
            let rows = table.groups.range(group..);
            rows.map(|(number, row)| (RouteRow::Group(row.clone()), PageMark::Group(*number)))
        });
        let open = match after {
            Some(PageMark::Move(id)) => id.saturating_add(1),
            _ => 0,
        };
        let moves = (at <= 3).then(|| {
            let rows = table.moves.range(open..);
            rows.map(|(id, row)| (RouteRow::Move(row.clone()), PageMark::Move(*id)))
        });
        // The history is ordered by finish time, not by ID.
        let ended = match after {
            Some(PageMark::Ended(id)) => {
                table.history.iter().position(|r| r.row.id == *id).map_or(0, |at| at + 1)
            }
            _ => 0,
        };
        let history = (at <= 4).then(|| {
            let rows = table.history.iter().skip(ended);
            rows.map(|row| (RouteRow::Ended(row.clone()), PageMark::Ended(row.row.id)))
        });
        let shard = match after {
            Some(PageMark::Shard(shard)) => shard.saturating_add(1),
            _ => 0,
        };
        let shards = table.runs(shard).filter(|(_, group)| *group != 0);
        let shards =
            shards.map(|(run, group)| (RouteRow::Shards(run, group), PageMark::Shard(run.last)));
        settings
            .into_iter()
            .chain(nodes.into_iter().flatten())
            .chain(groups.into_iter().flatten())
            .chain(moves.into_iter().flatten())
            .chain(history.into_iter().flatten())
            .chain(shards)
    }

    fn page(&self, after: Option<&PageMark>, clock_ms: u64) -> RoutePage {
        let mut page = RoutePage { rev: self.table.rev, clock_ms, ..RoutePage::default() };
        let mut length = 0;
        for (row, mark) in self.rows_after(after) {
            length += codec::length(&row);
            page.rows.push(row);
            if length >= PAGE_BYTES {
                page.next = Some(mark);
                break;
            }
        }
        page
    }

    /// Describes each group that a decommission command would leave with too few nodes.
    fn objections(&self, order: &RouteOrder) -> Vec<String> {
        let RouteOrder::Leave(nodes) = order else { return Vec::new() };
        let mut placement = Placement::new(&self.table, nodes.iter().map(String::as_str));
        let lacks = |group: &GroupRow| {
            format!("too few nodes remain for group {} ({} replicas)", group.name, group.size)
        };
        placement.replace().1.into_iter().map(lacks).collect()
    }
}

/// Checks that shard ranges are within the limit, well-formed, ascending and disjoint.
fn check_runs(runs: &[ShardRun]) -> Result<()> {
    count("shards", runs.len(), RUNS_MAX)?;
    let apart = runs.windows(2).all(|pair| pair[0].last < pair[1].first);
    if !apart || runs.iter().any(|run| run.first > run.last) {
        return Err(Error::invalid("shards", "ranges must be ascending and must not overlap"));
    }
    Ok(())
}

fn check_order(order: &RouteOrder) -> Result<()> {
    let name = |field: &str, name: &str| bytes(field, name, NODE_ID_MAX);
    match order {
        RouteOrder::Group(group) => {
            bytes("group", &group.name, GROUP_NAME_MAX)?;
            count("replicas", group.members.len(), MEMBERS_MAX)?;
            group.members.iter().try_for_each(|node| name("replicas", node))?;
            check_runs(&group.runs)
        }
        RouteOrder::Move { runs, to, .. } => {
            name("to", to)?;
            check_runs(runs)
        }
        RouteOrder::Member { group, node, replaces } => {
            name("group", group)?;
            name("replica", node)?;
            name("replaces", replaces)
        }
        RouteOrder::Lead { group, node } | RouteOrder::AcceptLoss { group, node } => {
            name("group", group)?;
            name("node", node)
        }
        RouteOrder::Dissolve(group) => name("group", group),
        RouteOrder::Drain(node) | RouteOrder::Undrain(node) => name("node", node),
        RouteOrder::Leave(nodes) => {
            count("nodes", nodes.len(), ORDER_NODES_MAX)?;
            nodes.iter().try_for_each(|node| name("nodes", node))
        }
        RouteOrder::Assign { runs, to } => {
            name("to", to)?;
            check_runs(runs)
        }
        RouteOrder::Define(_)
        | RouteOrder::Abort(_)
        | RouteOrder::Balance(_)
        | RouteOrder::Confirm => Ok(()),
    }
}

fn check_step(step: &DriveOp) -> Result<()> {
    match step {
        DriveOp::Unfence { note, .. }
        | DriveOp::Progress { note, .. }
        | DriveOp::GiveUp { note, .. } => bytes("note", note, NOTE_MAX),
        DriveOp::Admit { node, .. } | DriveOp::Exclude { node } => bytes("node", node, NODE_ID_MAX),
        DriveOp::Fence { .. }
        | DriveOp::Cut { .. }
        | DriveOp::Cleaned(_)
        | DriveOp::Remove(_)
        | DriveOp::Led => Ok(()),
    }
}

fn check_labels(labels: &BTreeMap<String, String>) -> Result<()> {
    count("labels", labels.len(), NODE_LABELS_MAX)?;
    labels
        .iter()
        .flat_map(|(name, value)| [name, value])
        .try_for_each(|text| bytes("labels", text, NODE_TEXT_MAX))
}

impl Component for Routes {
    type Op = RouteOp;
    type Outcome = RouteOutcome;
    type Query = RouteQuery;
    type QueryResult = RouteQueryResult;
    type Image = Vec<RouteRow>;

    fn check(op: &RouteOp) -> Result<()> {
        match op {
            RouteOp::Join { address, labels, data, .. } => {
                bytes("address", address, NODE_TEXT_MAX)?;
                if let KeptData::AllBut(missing) = data {
                    count("missing groups", missing.len(), MISSING_MAX)?;
                }
                check_labels(labels)
            }
            RouteOp::Order { order, .. } => check_order(order),
            RouteOp::Drive { step, .. } => check_step(step),
            RouteOp::Rebalance { office, order, .. } => {
                let may_order = matches!(
                    order,
                    RouteOrder::Move { .. }
                        | RouteOrder::Member { .. }
                        | RouteOrder::Lead { .. }
                        | RouteOrder::Abort(_)
                );
                if !may_order || office.key.as_bytes() != BALANCER {
                    return Err(Error::invalid("command", "not a valid rebalancer command"));
                }
                check_order(order)
            }
        }
    }

    fn may_repeat(op: &RouteOp) -> bool {
        // A retry would restart a migration that has finished in the meantime.
        !matches!(
            op,
            RouteOp::Order { order: RouteOrder::Move { .. } | RouteOrder::Member { .. }, .. }
                | RouteOp::Rebalance { .. }
        )
    }

    fn is_new_work(op: &RouteOp) -> bool {
        // Work in progress must be able to finish even when disk space is low.
        !matches!(op, RouteOp::Drive { .. })
    }

    fn required_lock(op: &RouteOp) -> Option<&GranterLock> {
        match op {
            RouteOp::Drive { office, .. } | RouteOp::Rebalance { office, .. } => Some(office),
            RouteOp::Join { .. } | RouteOp::Order { .. } => None,
        }
    }

    fn locks_read(&self, op: &RouteOp) -> Vec<Key> {
        let group = match op {
            RouteOp::Order { order: RouteOrder::Move { to, .. }, .. }
            | RouteOp::Rebalance { order: RouteOrder::Move { to, .. }, .. } => Some(to.as_str()),
            RouteOp::Drive { step: DriveOp::Cut { id, .. }, .. } => {
                self.table.moves.get(id).map(|row| self.target_of(row))
            }
            _ => None,
        };
        group.and_then(office_of).into_iter().collect()
    }

    fn apply(
        &mut self,
        op: &RouteOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<RouteOutcome, Refusal> {
        if self.is_frozen_for(op) {
            return Ok(RouteOutcome::Refused(RouteObjection::Frozen));
        }
        let (now, asker, rev) = (cx.now, cx.asker.clone(), self.table.rev);
        let reader = cx.lock_holders.first().copied().flatten();
        let lives = |session: SessionId| cx.ledger.session_lives(session, now);
        let number = || cx.ledger.take_token().0;
        let (result, offices) = self.change(now, |change| match op {
            RouteOp::Join { address, labels, weight, room, process, seen, data } => {
                let Some((session, name)) = asker else { return Err(Refusal::NoSession) };
                let node = NodeRow {
                    name,
                    session,
                    address: address.clone(),
                    labels: labels.clone(),
                    weight: (*weight).max(1),
                    room: *room,
                    process: *process,
                    ..NodeRow::default()
                };
                Ok(change.join(node, *seen, data))
            }
            RouteOp::Order { order, expected } => {
                Ok(change.order(order, *expected, reader.is_some(), &number))
            }
            RouteOp::Rebalance { order, expected, .. } => match cx.lock_check {
                Ok(()) => Ok(change.order(order, Some(*expected), reader.is_some(), &number)),
                Err(current) => Ok(Err(RouteObjection::NotLeader { current })),
            },
            RouteOp::Drive { office, step } => {
                let Some((_, name)) = asker else { return Err(Refusal::NoSession) };
                if let Err(current) = cx.lock_check
                    && !mutant!("former-leader-obeyed")
                {
                    return Ok(Err(RouteObjection::NotLeader { current }));
                }
                Ok(change.drive(office, &name, step, reader, &lives))
            }
        });
        debug_assert!(
            matches!(result, Ok(Ok(_))) || self.table.rev == rev,
            "a rejected operation changes nothing"
        );
        cx.locks_to_serve.extend(offices);
        result.map(|answer| answer.unwrap_or_else(RouteOutcome::Refused))
    }

    fn query(&self, query: &RouteQuery, cx: &QueryContext<'_>) -> RouteQueryResult {
        match query {
            RouteQuery::Page(after) => RouteQueryResult::Rows(self.page(after.as_ref(), cx.now)),
            RouteQuery::Changes(since) => self.changes_after(*since, cx.now),
            RouteQuery::Objections(order) => RouteQueryResult::Texts(self.objections(order)),
            RouteQuery::Revision => self.changes_after(self.table.rev, cx.now),
        }
    }

    fn image(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        if self.table.rev == 0 {
            return Ok(());
        }
        let mut after = None;
        loop {
            let page = self.page(after.as_ref(), 0);
            out(page.rows)?;
            match page.next {
                Some(mark) => after = Some(mark),
                None => return out(vec![RouteRow::Revision(self.table.rev)]),
            }
        }
    }

    fn load(&mut self, image: Self::Image) {
        for row in image {
            self.table.put(row);
        }
        // Snapshots omit the change log, so lagging readers must read the whole table.
        self.floor = self.table.rev;
    }

    fn eligibility(&self, lock: &Key, session: SessionId) -> Eligibility {
        let Some(name) = group_of(lock) else { return Eligibility::Unrestricted };
        if self.table.settings.frozen {
            return Eligibility::Excluded;
        }
        let Some(group) = self.table.group(name) else { return Eligibility::Excluded };
        let mut members = group.members.iter();
        let own = |member: &GroupMember| {
            (member.in_sync || mutant!("learner-leads")) && member.session == session
        };
        let Some(place) = members.position(own).filter(|_| session.0 != 0) else {
            return Eligibility::Excluded;
        };
        let (member, place) = (&group.members[place], place as u32 + 1);
        Eligibility::Rank(match self.table.may_lead(member) {
            true if member.node == group.successor => 0,
            true => place,
            // An evacuated node becomes primary only if no other replica can.
            false => DRAINED + place,
        })
    }

    fn watched(&self) -> Option<(&'static [u8], u64)> {
        Some((WATCHED, self.table.rev))
    }

    fn names_ended_session(&self, lives: &dyn Fn(SessionId) -> bool) -> bool {
        self.table.nodes.values().any(|node| node.session.0 != 0 && !lives(node.session))
    }

    fn expire(&mut self, _limit: u32, cx: &mut ComponentContext<'_>) {
        let (now, ledger) = (cx.now, cx.ledger);
        self.forget(&|session| ledger.session_lives(session, now), now);
    }

    fn forget_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        self.forget(&|other| other != session, cx.now);
    }
}

impl RouteTable {
    /// Dry run: returns the table that would result from a command, using the ledger's own rules.
    /// `has_primary` is whether the target group of a shard migration has a primary.
    ///
    /// # Errors
    /// The reason for which the ledger would reject the command.
    pub fn after(
        &self,
        order: &RouteOrder,
        has_leader: bool,
        now_ms: u64,
    ) -> std::result::Result<RouteTable, RouteObjection> {
        let mut routes = Routes { table: self.clone(), ..Routes::default() };
        let known = self.moves.keys().chain(self.history.iter().map(|ended| &ended.row.id));
        let next = known.max().map_or(1, |latest| latest + 1);
        let (answer, _) =
            routes.change(now_ms, |change| change.order(order, None, has_leader, &|| next));
        answer.map(|_| routes.table)
    }
}

impl Routes {
    fn target_of(&self, row: &MoveRow) -> &str {
        match row.kind {
            MoveKind::Shards { to, .. } => self.table.group_name(to),
            MoveKind::Member { group, .. } => self.table.group_name(group),
        }
    }
}
