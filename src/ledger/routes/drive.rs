//! Operations that a group's primary proposes: migration steps and changes to the in-sync set.

use super::super::component::LockHolder;
use super::super::offices::GranterLock;
use super::group_of;
use super::op::{DriveOp, RouteAnswer, RouteObjection};
use super::order::left_in_sync;
use super::row::{AbortReason, GroupRow, MoveEnd, MoveKind, MoveRow, MoveStep, NodeRow, NodeState};
use super::state::RouteChange;
use crate::base::mutant::mutant;
use crate::base::{SessionId, Token};

impl RouteChange<'_> {
    /// Applies an operation from `name`, the primary that holds the group lock `lock`. For a
    /// cutover, `target` is the current primary of the target group.
    pub(super) fn drive(
        &mut self,
        office: &GranterLock,
        name: &str,
        step: &DriveOp,
        target: Option<LockHolder>,
        lives: &dyn Fn(SessionId) -> bool,
    ) -> RouteAnswer {
        let group = group_of(&office.key).and_then(|group| self.table().group(group));
        let group = group.cloned().ok_or(RouteObjection::NoGroup)?;
        let leader = office.term;
        match step {
            DriveOp::Fence { id, attempt } => {
                let row = self.driven(*id, &group)?;
                match row.step {
                    MoveStep::Copy if row.attempt == *attempt => {
                        self.put_progress(MoveRow { step: MoveStep::Fence, leader, ..row });
                        Ok(self.done())
                    }
                    MoveStep::Fence if row.attempt == *attempt => Ok(self.done()),
                    _ => Err(RouteObjection::Stale),
                }
            }
            DriveOp::Unfence { id, attempt, note } => {
                let row = self.driven(*id, &group)?;
                match row.step {
                    MoveStep::Fence if row.attempt == *attempt => {
                        let (step, attempt) = (MoveStep::Copy, attempt + 1);
                        self.put_move(MoveRow { step, attempt, leader, note: note.clone(), ..row });
                        Ok(self.done())
                    }
                    MoveStep::Copy if row.attempt.checked_sub(1) == Some(*attempt) => {
                        Ok(self.done())
                    }
                    _ => Err(RouteObjection::Stale),
                }
            }
            DriveOp::Cut { id, attempt, target_epoch, position, pause_us } => {
                let row = self.cuttable(*id, *attempt, *target_epoch, &group, target)?;
                let Some(mut row) = row else { return Ok(self.done()) };
                let MoveKind::Shards { runs, to, .. } = &row.kind else {
                    return Err(RouteObjection::Stale);
                };
                for run in runs {
                    self.set_owner(*run, *to);
                }
                (row.position, row.pause_us) = (*position, *pause_us);
                (row.leader, row.target_epoch) = (leader, *target_epoch);
                self.put_progress(MoveRow { step: MoveStep::Clean, ..row });
                Ok(self.done())
            }
            DriveOp::Progress { id, bytes, total, note } => {
                let row = self.driven(*id, &group)?;
                let (bytes, total, note) = (*bytes, *total, note.clone());
                self.put_progress(MoveRow { bytes, total, note, leader, ..row });
                Ok(self.done())
            }
            DriveOp::Cleaned(id) => {
                let Ok(row) = self.driven(*id, &group) else { return Ok(self.done()) };
                if row.step != MoveStep::Clean {
                    return Err(RouteObjection::Stale);
                }
                self.end_move(row, MoveEnd::Done);
                Ok(self.done())
            }
            DriveOp::GiveUp { id, reason, note } => {
                let Ok(row) = self.driven(*id, &group) else { return Ok(self.done()) };
                if !matches!(row.step, MoveStep::Copy | MoveStep::Fence | MoveStep::Learn) {
                    return Err(RouteObjection::PastCut);
                }
                self.undo(MoveRow { note: note.clone(), leader, ..row }, *reason);
                Ok(self.done())
            }
            DriveOp::Admit { node, session, rev } => {
                // The replica may have been excluded since the proposal, and may have missed
                // writes.
                if group.rev != *rev && !mutant!("late-admission-obeyed") {
                    return Err(RouteObjection::Stale);
                }
                self.admit(group, node, *session, lives)
            }
            DriveOp::Exclude { node } => self.exclude(group, name, node),
            DriveOp::Remove(id) => self.remove_member(*id, group, name),
            DriveOp::Led => {
                if !group.successor.is_empty() {
                    self.put_group(GroupRow { successor: String::new(), ..group });
                }
                Ok(self.done())
            }
        }
    }

    fn put_progress(&mut self, row: MoveRow) {
        let progress_ms = self.now;
        self.put_move(MoveRow { progress_ms, ..row });
    }

    /// Returns migration `id` if this group's primary drives it.
    fn driven(&self, id: u64, group: &GroupRow) -> Result<MoveRow, RouteObjection> {
        let row = self.table().moves.get(&id).filter(|row| row.group() == group.number);
        row.cloned().ok_or(RouteObjection::Stale)
    }

    /// Validates a cutover. Returns the migration, or `None` if the cutover has already happened.
    fn cuttable(
        &self,
        id: u64,
        attempt: u32,
        target_epoch: Token,
        group: &GroupRow,
        target: Option<LockHolder>,
    ) -> Result<Option<MoveRow>, RouteObjection> {
        let Ok(row) = self.driven(id, group) else {
            let ended = self.table().history.iter().find(|ended| ended.row.id == id);
            return match ended.map(|ended| ended.end) {
                Some(MoveEnd::Done) => Ok(None),
                _ => Err(RouteObjection::Stale),
            };
        };
        let same = row.attempt == attempt || mutant!("old-attempt-cuts");
        match row.step {
            MoveStep::Clean if same => return Ok(None),
            MoveStep::Fence if same => {}
            _ => return Err(RouteObjection::Stale),
        }
        if self.table().fault(&row).is_some() {
            return Err(RouteObjection::SeveralGroups);
        }
        // Only the primary with `target_epoch` has confirmed the copy. Its successor has not.
        let current = target.map_or(Token(0), |leader| leader.token);
        if current != target_epoch && !mutant!("cut-for-former-target") {
            return Err(RouteObjection::NotLeader { current });
        }
        Ok(Some(row))
    }

    fn admit(
        &mut self,
        mut group: GroupRow,
        node: &str,
        session: SessionId,
        lives: &dyn Fn(SessionId) -> bool,
    ) -> RouteAnswer {
        let member = group.members.iter_mut().find(|m| m.node == node && m.session == session);
        let member = member.ok_or(RouteObjection::NoMember)?;
        if session.0 == 0 || !lives(session) {
            return Err(RouteObjection::NoNode);
        }
        if !std::mem::replace(&mut member.in_sync, true) {
            self.put_group(group.clone());
        }
        self.finish_learning(group.number, node);
        Ok(self.done())
    }

    /// Advances the migration that added `replica`, now that this replica is in sync.
    pub(super) fn finish_learning(&mut self, group: u32, member: &str) {
        let Some(row) = self.table().member_move(group).cloned() else { return };
        let MoveKind::Member { node, replaces, .. } = &row.kind else { return };
        if row.step != MoveStep::Learn || node != member {
            return;
        }
        if replaces.is_empty() {
            self.end_move(row, MoveEnd::Done);
        } else {
            self.put_progress(MoveRow { step: MoveStep::Replace, ..row });
        }
    }

    fn exclude(&mut self, mut group: GroupRow, leader: &str, node: &str) -> RouteAnswer {
        if node == leader {
            return Err(RouteObjection::Leads);
        }
        let enough = left_in_sync(&group, node) >= group.min_in_sync as usize;
        let Some(member) = group.members.iter_mut().find(|member| member.node == node) else {
            return Ok(self.done());
        };
        if !member.in_sync {
            return Ok(self.done());
        }
        if !enough && !mutant!("too-few-in-sync") {
            return Err(RouteObjection::TooFewInSync);
        }
        member.in_sync = false;
        debug_assert!(group.in_sync() >= group.min_in_sync as usize, "the write quorum remains");
        self.put_group(group);
        Ok(self.done())
    }

    fn remove_member(&mut self, id: u64, mut group: GroupRow, leader: &str) -> RouteAnswer {
        let Ok(row) = self.driven(id, &group) else { return Ok(self.done()) };
        let MoveKind::Member { node, replaces, .. } = &row.kind else {
            return Err(RouteObjection::Stale);
        };
        let (gone, end) = match row.step {
            MoveStep::Replace => (replaces.clone(), MoveEnd::Done),
            MoveStep::Undo => (node.clone(), MoveEnd::Aborted(AbortReason::Ordered)),
            _ => return Err(RouteObjection::Stale),
        };
        if gone == leader {
            return Err(RouteObjection::Leads);
        }
        if left_in_sync(&group, &gone) < group.min_in_sync as usize {
            return Err(RouteObjection::TooFewInSync);
        }
        group.members.retain(|member| member.node != gone);
        self.put_group(group);
        self.end_move(row, end);
        self.finish_leaving(&gone);
        Ok(self.done())
    }

    /// Called after a node has lost a replica. If it was the last one, completes the node's
    /// decommission, or deletes the row of an active node that has no session.
    pub(super) fn finish_leaving(&mut self, name: &str) {
        if self.table().groups_of(name).next().is_some() {
            return;
        }
        let Some(node) = self.table().nodes.get(name).cloned() else { return };
        match node.state {
            NodeState::Leaving => self.put_node(NodeRow { state: NodeState::Gone, ..node }),
            NodeState::Active if node.session.0 == 0 => self.remove_node(node.name),
            _ => {}
        }
    }
}
