//! Node registration, and commands from operators and the rebalancer.

use std::collections::BTreeSet;

use super::op::{GroupOrder, KeptData, RouteAnswer, RouteObjection, RouteOrder, RouteOutcome};
use super::placement::Placement;
use super::row::{
    AbortReason, GroupMember, GroupRow, MoveEnd, MoveKind, MoveRow, MoveStep, NodeRow, NodeState,
    ShardRun,
};
use super::state::RouteChange;
use super::{GROUPS_MAX, MOVES_MAX, NODES_MAX, SHARDS_MAX};
use crate::base::mutant::mutant;
use crate::base::{NodeId, SessionId, Token};

impl RouteChange<'_> {
    /// Registers a node under its session. Its replicas in groups that changed after revision
    /// `seen_rev` are not activated yet.
    pub(super) fn join(&mut self, node: NodeRow, seen: u64, data: &KeptData) -> RouteAnswer {
        let known = self.table().nodes.get(&node.name);
        if known.is_none() && self.table().nodes.len() >= NODES_MAX {
            return Err(RouteObjection::Full);
        }
        let (state, rev) = known.map_or_else(Default::default, |known| (known.state, known.rev));
        if state == NodeState::Gone {
            return Err(RouteObjection::NodeGone);
        }
        let same_process = known.is_some_and(|known| known.process == node.process);
        let node = NodeRow { state, rev, ..node };
        let is_known = known == Some(&node);
        let groups: Vec<GroupRow> = self.table().groups_of(&node.name).cloned().collect();
        for group in groups {
            let mut changed = group.clone();
            for member in changed.members.iter_mut().filter(|m| m.node == node.name) {
                // After a restart, acknowledged writes survive only in a durable group with its
                // data intact.
                let has_data = same_process || group.durable && data.includes(group.number);
                member.in_sync &= has_data || mutant!("unclean-member-in-sync");
                if group.rev <= seen {
                    member.session = node.session;
                } else if !same_process {
                    member.session = SessionId(0);
                }
            }
            if changed != group {
                self.put_group(changed);
            }
        }
        if !is_known {
            self.put_node(node);
        }
        Ok(self.done())
    }

    /// Executes a command. `has_primary` is whether the target group of a shard migration has a
    /// primary. `next_id` allocates a migration ID.
    pub(super) fn order(
        &mut self,
        order: &RouteOrder,
        expected: Option<u64>,
        has_leader: bool,
        number: &dyn Fn() -> u64,
    ) -> RouteAnswer {
        if let Some(expected) = expected
            && let Some(rev) = self.latest_of(order).filter(|rev| *rev > expected)
        {
            return Err(RouteObjection::Changed { rev });
        }
        match order {
            RouteOrder::Define(shards) => self.define_shards(*shards),
            RouteOrder::Group(group) => self.make_group(group),
            RouteOrder::Dissolve(group) => self.dissolve(group),
            RouteOrder::Move { runs, to, budget_ms } => {
                self.move_shards(runs, to, *budget_ms, has_leader, number)
            }
            RouteOrder::Member { group, node, replaces } => {
                self.move_member(group, node, replaces, number)
            }
            RouteOrder::Lead { group, node } => self.choose_leader(group, node),
            RouteOrder::Drain(node) => self.set_state(node, NodeState::Draining),
            RouteOrder::Undrain(node) => self.set_state(node, NodeState::Active),
            RouteOrder::Leave(nodes) => self.leave(nodes),
            RouteOrder::Abort(id) => self.abort(*id),
            RouteOrder::AcceptLoss { group, node } => self.accept_loss(group, node),
            RouteOrder::Balance(on) => {
                if self.table().settings.balance != *on {
                    self.settings().balance = *on;
                }
                Ok(self.done())
            }
            RouteOrder::Assign { .. } | RouteOrder::Confirm if !self.table().settings.frozen => {
                Err(RouteObjection::NotFrozen)
            }
            RouteOrder::Assign { runs, to } => self.assign(runs, to),
            RouteOrder::Confirm => {
                self.settings().frozen = false;
                Ok(self.done())
            }
        }
    }

    /// Assigns shards to the group that has their data, after a forced recovery. Aborts their
    /// migrations, because the table may not show how far they really got.
    fn assign(&mut self, runs: &[ShardRun], to: &str) -> RouteAnswer {
        let group = self.named(to)?.number;
        if runs.iter().any(|run| run.last >= self.table().settings.shards) {
            return Err(RouteObjection::NoShard);
        }
        // Include migrations past cutover: their cleanup would delete the data at the source.
        let has_these =
            |row: &&MoveRow| row.runs().iter().any(|a| runs.iter().any(|b| a.meets(*b)));
        let over: Vec<MoveRow> = self.table().moves.values().filter(has_these).cloned().collect();
        for row in over {
            self.end_move(row, MoveEnd::Aborted(AbortReason::Ordered));
        }
        for run in runs {
            self.set_owner(*run, group);
        }
        Ok(self.done())
    }

    /// Returns the highest revision of the rows that a command names; `None` if it names none.
    fn latest_of(&self, order: &RouteOrder) -> Option<u64> {
        let table = self.table();
        let group = |name: &str| table.group(name).map(|group| group.rev);
        let node = |name: &str| table.nodes.get(name).map(|node| node.rev);
        match order {
            RouteOrder::Move { runs, to, .. } => {
                let owner = runs.first().and_then(|run| table.owner(run.first));
                let from = owner.and_then(|owner| table.groups.get(&owner)).map(|group| group.rev);
                from.max(group(to))
            }
            RouteOrder::Member { group: name, node: new, replaces } => {
                group(name).max(node(new)).max(node(replaces))
            }
            RouteOrder::Lead { group: name, node: new }
            | RouteOrder::AcceptLoss { group: name, node: new } => group(name).max(node(new)),
            RouteOrder::Dissolve(name) | RouteOrder::Assign { to: name, .. } => group(name),
            RouteOrder::Drain(name) | RouteOrder::Undrain(name) => node(name),
            RouteOrder::Leave(names) => names.iter().filter_map(|name| node(name)).max(),
            RouteOrder::Abort(id) => table.moves.get(id).map(|row| row.rev),
            RouteOrder::Define(_)
            | RouteOrder::Group(_)
            | RouteOrder::Balance(_)
            | RouteOrder::Confirm => None,
        }
    }

    fn named(&self, group: &str) -> Result<GroupRow, RouteObjection> {
        self.table().group(group).cloned().ok_or(RouteObjection::NoGroup)
    }

    fn define_shards(&mut self, shards: u32) -> RouteAnswer {
        let known = self.table().settings.shards;
        if known == shards && shards != 0 {
            return Ok(self.done());
        }
        if known != 0 || shards == 0 || shards > SHARDS_MAX {
            return Err(RouteObjection::Defined { shards: known });
        }
        self.define(shards);
        Ok(self.done())
    }

    /// Returns the ID of the group that owns all these shards; 0 if they are unassigned.
    fn owner_of(&self, runs: &[ShardRun]) -> Result<u32, RouteObjection> {
        let mut owner = None;
        for (_, group) in self.table().parts(runs) {
            if *owner.get_or_insert(group) != group && !mutant!("shards-of-several-groups") {
                return Err(RouteObjection::SeveralGroups);
            }
        }
        if runs.iter().any(|run| run.last >= self.table().settings.shards) {
            return Err(RouteObjection::NoShard);
        }
        owner.ok_or(RouteObjection::NoShard)
    }

    fn make_group(&mut self, order: &GroupOrder) -> RouteAnswer {
        let table = self.table();
        if let Some(known) = table.group(&order.name) {
            let same = known.members.iter().map(|m| &m.node).eq(&order.members)
                && [0, known.size].contains(&order.size)
                && [0, known.min_in_sync].contains(&order.min_in_sync)
                && order.durable == known.durable;
            if !same {
                return Err(RouteObjection::Exists);
            }
            // A retry: shards that have migrated to other groups in the meantime stay there.
            let number = known.number;
            let free: Vec<ShardRun> =
                table.parts(&order.runs).filter(|(_, owner)| *owner == 0).map(|p| p.0).collect();
            free.into_iter().for_each(|run| self.set_owner(run, number));
            return Ok(self.done());
        }
        if table.groups.len() >= GROUPS_MAX || table.settings.last_group == u32::MAX {
            return Err(RouteObjection::Full);
        }
        let names: BTreeSet<&String> = order.members.iter().collect();
        if NodeId::new(&order.name).is_err()
            || names.is_empty()
            || names.len() != order.members.len()
        {
            return Err(RouteObjection::NoMember);
        }
        let (placement, mut members) = (Placement::new(table, []), Vec::new());
        for name in &order.members {
            let node = table.nodes.get(name).filter(|node| node.session.0 != 0);
            let node = node.ok_or(RouteObjection::NoNode)?;
            if node.state != NodeState::Active {
                return Err(RouteObjection::NotActive);
            }
            if !placement.has_room(node) {
                return Err(RouteObjection::NoRoom);
            }
            // A new group has no data, so all its replicas start in sync.
            members.push(GroupMember { node: name.clone(), session: node.session, in_sync: true });
        }
        if !order.runs.is_empty() && self.owner_of(&order.runs)? != 0 {
            return Err(RouteObjection::InUse);
        }
        let size = if order.size == 0 { members.len() as u32 } else { order.size };
        let min_in_sync = if order.min_in_sync == 0 { size.div_ceil(2) } else { order.min_in_sync };
        if min_in_sync as usize > members.len() || min_in_sync > size {
            return Err(RouteObjection::TooFewInSync);
        }
        let settings = self.settings();
        settings.last_group += 1;
        let number = settings.last_group;
        self.put_group(GroupRow {
            number,
            name: order.name.clone(),
            members,
            size,
            min_in_sync,
            durable: order.durable,
            successor: String::new(),
            rev: 0,
        });
        for run in &order.runs {
            self.set_owner(*run, number);
        }
        Ok(self.done())
    }

    fn dissolve(&mut self, name: &str) -> RouteAnswer {
        let Some(group) = self.table().group(name).cloned() else { return Ok(self.done()) };
        let number = group.number;
        let named = |row: &MoveRow| match row.kind {
            MoveKind::Shards { from, to, .. } => from == number || to == number,
            MoveKind::Member { group, .. } => group == number,
        };
        let in_use = self.table().owned(number) != 0 || self.table().moves.values().any(named);
        if in_use && !mutant!("group-in-use-dissolved") {
            return Err(RouteObjection::InUse);
        }
        self.remove_group(number);
        group.members.iter().for_each(|member| self.finish_leaving(&member.node));
        Ok(self.done())
    }

    fn new_move(&mut self, kind: MoveKind, step: MoveStep, id: u64, budget_ms: u32) -> RouteAnswer {
        if self.table().moves.len() >= MOVES_MAX {
            return Err(RouteObjection::Full);
        }
        let now = self.now;
        self.put_move(MoveRow {
            id,
            kind,
            step,
            attempt: 0,
            leader: Token(0),
            target_epoch: Token(0),
            position: 0,
            bytes: 0,
            total: 0,
            budget_ms,
            pause_us: 0,
            began_ms: now,
            progress_ms: now,
            note: String::new(),
            rev: 0,
        });
        Ok(RouteOutcome::Moving { id })
    }

    fn move_shards(
        &mut self,
        runs: &[ShardRun],
        to: &str,
        budget_ms: u32,
        has_leader: bool,
        number: &dyn Fn() -> u64,
    ) -> RouteAnswer {
        let to = self.named(to)?;
        let from = self.owner_of(runs)?;
        if from == to.number {
            return Ok(self.done());
        }
        // Unassigned shards need no migration.
        if from == 0 {
            for run in runs {
                self.set_owner(*run, to.number);
            }
            return Ok(self.done());
        }
        if let Some(open) = self.table().move_of(runs).filter(|_| !mutant!("shard-moved-twice")) {
            let same = matches!(&open.kind, MoveKind::Shards { runs: r, to: t, .. }
                if r == runs && *t == to.number);
            let id = open.id;
            return if same {
                Ok(RouteOutcome::Moving { id })
            } else {
                Err(RouteObjection::Busy { id })
            };
        }
        if !has_leader {
            return Err(RouteObjection::NoLeader);
        }
        if to.in_sync() < to.min_in_sync as usize {
            return Err(RouteObjection::TooFewInSync);
        }
        let goes = |member: &GroupMember| {
            let node = self.table().nodes.get(&member.node);
            node.is_none_or(|node| matches!(node.state, NodeState::Leaving | NodeState::Gone))
        };
        if to.members.iter().all(goes) {
            return Err(RouteObjection::NotActive);
        }
        let kind = MoveKind::Shards { runs: runs.to_vec(), from, to: to.number };
        self.new_move(kind, MoveStep::Copy, number(), budget_ms)
    }

    fn move_member(
        &mut self,
        group: &str,
        node: &str,
        replaces: &str,
        number: &dyn Fn() -> u64,
    ) -> RouteAnswer {
        let mut row = self.named(group)?;
        if let Some(open) = self.table().member_move(row.number) {
            let same = matches!(&open.kind, MoveKind::Member { node: n, replaces: r, .. }
                if n == node && r == replaces);
            let id = open.id;
            return if same {
                if open.step == MoveStep::Undo {
                    // Resume the aborted replacement, for example because the old replica is lost.
                    self.put_move(MoveRow { step: MoveStep::Replace, ..open.clone() });
                }
                Ok(RouteOutcome::Moving { id })
            } else {
                Err(RouteObjection::Busy { id })
            };
        }
        if !replaces.is_empty() && row.member(replaces).is_none() {
            return if row.member(node).is_some() {
                Ok(self.done())
            } else {
                Err(RouteObjection::NoMember)
            };
        }
        let kind = MoveKind::Member {
            group: row.number,
            node: node.to_owned(),
            replaces: replaces.to_owned(),
        };
        if node.is_empty() {
            if replaces.is_empty() {
                return Err(RouteObjection::NoMember);
            }
            if left_in_sync(&row, replaces) < row.min_in_sync as usize {
                return Err(RouteObjection::TooFewInSync);
            }
            return self.new_move(kind, MoveStep::Replace, number(), 0);
        }
        if row.member(node).is_some() {
            return if replaces.is_empty() { Ok(self.done()) } else { Err(RouteObjection::Exists) };
        }
        let new = self.table().nodes.get(node).filter(|new| new.session.0 != 0);
        let new = new.ok_or(RouteObjection::NoNode)?;
        if new.state != NodeState::Active {
            return Err(RouteObjection::NotActive);
        }
        if !Placement::new(self.table(), []).has_room(new) {
            return Err(RouteObjection::NoRoom);
        }
        if row.members.len() >= super::MEMBERS_MAX {
            return Err(RouteObjection::Full);
        }
        let session = new.session;
        let answer = self.new_move(kind, MoveStep::Learn, number(), 0)?;
        // The replica stays inactive until its node has seen this row and sends `Join` again.
        let unseen = !mutant!("member-before-its-time");
        let session = if unseen { SessionId(0) } else { session };
        let node = node.to_owned();
        row.members.push(GroupMember { node, session, in_sync: false });
        self.put_group(row);
        Ok(answer)
    }

    fn choose_leader(&mut self, group: &str, node: &str) -> RouteAnswer {
        let mut row = self.named(group)?;
        let member = row.member(node).ok_or(RouteObjection::NoMember)?;
        if !member.in_sync {
            return Err(RouteObjection::NoMember);
        }
        if !self.table().may_lead(member) {
            return Err(RouteObjection::NotActive);
        }
        if row.successor != node {
            row.successor = node.to_owned();
            self.put_group(row);
        }
        Ok(self.done())
    }

    fn set_state(&mut self, name: &str, state: NodeState) -> RouteAnswer {
        let node = self.table().nodes.get(name).cloned().ok_or(RouteObjection::NoNode)?;
        if state == NodeState::Draining && node.state != NodeState::Active {
            // Decommissioning already implies evacuation.
            return if node.state == NodeState::Gone {
                Err(RouteObjection::NodeGone)
            } else {
                Ok(self.done())
            };
        }
        if node.state == state {
            return Ok(self.done());
        }
        if state == NodeState::Active
            && node.session.0 == 0
            && self.table().groups_of(name).next().is_none()
        {
            // The node will register again when it starts.
            self.remove_node(node.name);
        } else {
            self.put_node(NodeRow { state, ..node });
        }
        Ok(self.done())
    }

    fn leave(&mut self, names: &[String]) -> RouteAnswer {
        let going: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        let mut nodes = Vec::new();
        for name in &going {
            nodes.push(self.table().nodes.get(*name).cloned().ok_or(RouteObjection::NoNode)?);
        }
        let leaving = |node: &NodeRow| node.state == NodeState::Leaving;
        if self.table().nodes.values().any(|n| leaving(n) && !going.contains(n.name.as_str())) {
            return Err(RouteObjection::OthersLeave);
        }
        let (_, lacking) = Placement::new(self.table(), going.iter().copied()).replace();
        if let Some(first) = lacking.first() {
            return Err(RouteObjection::TooFewNodes {
                group: first.number,
                count: lacking.len() as u32,
            });
        }
        for node in nodes {
            let empty = self.table().groups_of(&node.name).next().is_none();
            let state = if empty { NodeState::Gone } else { NodeState::Leaving };
            if node.state != state && node.state != NodeState::Gone {
                self.put_node(NodeRow { state, ..node });
            }
        }
        Ok(self.done())
    }

    fn abort(&mut self, id: u64) -> RouteAnswer {
        let Some(row) = self.table().moves.get(&id).cloned() else {
            return if self.table().history.iter().any(|ended| ended.row.id == id) {
                Ok(self.done())
            } else {
                Err(RouteObjection::Stale)
            };
        };
        match row.step {
            MoveStep::Clean => Err(RouteObjection::PastCut),
            MoveStep::Undo => Ok(self.done()),
            MoveStep::Replace => {
                let MoveKind::Member { node, .. } = &row.kind else {
                    return Err(RouteObjection::Stale);
                };
                if node.is_empty() {
                    self.end_move(row, MoveEnd::Aborted(AbortReason::Ordered));
                } else {
                    // The new replica may be primary by now, so the primary must complete the
                    // rollback.
                    self.put_move(MoveRow { step: MoveStep::Undo, ..row });
                }
                Ok(self.done())
            }
            MoveStep::Copy | MoveStep::Fence | MoveStep::Learn => {
                self.undo(row, AbortReason::Ordered);
                Ok(self.done())
            }
        }
    }

    /// Aborts a migration that has not yet changed a shard's owner or the in-sync set, and removes
    /// the learner that it added, if any.
    pub(super) fn undo(&mut self, row: MoveRow, reason: AbortReason) {
        if let MoveKind::Member { group, node, .. } = &row.kind
            && let Some(mut group) = self.table().groups.get(group).cloned()
        {
            group.members.retain(|member| member.node != *node || member.in_sync);
            self.put_group(group);
            self.finish_leaving(node);
        }
        self.end_move(row, MoveEnd::Aborted(reason));
    }

    fn accept_loss(&mut self, group: &str, node: &str) -> RouteAnswer {
        let mut row = self.named(group)?;
        if row.members.iter().any(|member| member.in_sync && member.session.0 != 0) {
            // An in-sync replica is alive, so there is no need to lose data.
            let done = row.member(node).is_some_and(|member| member.in_sync);
            return if done { Ok(self.done()) } else { Err(RouteObjection::InUse) };
        }
        if row.member(node).is_none_or(|member| member.session.0 == 0) {
            return Err(RouteObjection::NoMember);
        }
        for member in &mut row.members {
            member.in_sync = member.node == node;
        }
        let number = row.number;
        self.put_group(row);
        self.finish_learning(number, node);
        Ok(self.done())
    }
}

/// Returns the number of in-sync replicas other than `without`.
pub(super) fn left_in_sync(group: &GroupRow, without: &str) -> usize {
    group.members.iter().filter(|member| member.in_sync && member.node != without).count()
}
