//! The ledger's side of a *proof of exit*. `node::exit_lock` describes how a kernel gives it.
//!
//! # Problem
//!
//! A group waits out its primary's lease because a silent primary may still be running. The wait
//! serves no purpose once that process has exited.
//!
//! # Algorithm
//!
//! A member on the server's machine, or the server's next process, presents the proof. The ledger
//! ends the process's registration and its group leases, and the usual election follows. The idea
//! is that of Falcon (Leners et al., SOSP 2011).
//!
//! # Why it is safe
//! - A proof names one process's exit lock, and applies only while that process is registered.
//! - Only the exit of the process that was promoted ends an epoch's promises. A later process with
//!   the primary's name may be a copy. Its registration has revoked the promotion, as has a restore
//!   of the table.
//! - A replica's exit ends no promise, because the primary still counts on it.
//! - The process's session and its other locks expire as usual, because work under a lock can
//!   outlive a process.

use serde::Serialize;

use crate::base::tagged::{Decode, Encode};
use crate::base::{LedgerTime, SessionId};
use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::{GroupRow, HostStage, NodeRow, REPLICAS_MAX, ReplicationMode};

/// A file that a process keeps locked until it exits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ExitLock {
    /// The random part of the file's name.
    #[n(0)]
    pub id: u64,
    /// The file's device.
    #[n(1)]
    pub device: u64,
    /// The file's inode.
    #[n(2)]
    pub inode: u64,
    /// A digest of the kernel's boot ID and of the VM generation ID.
    #[n(3)]
    pub machine: u64,
}

/// What an [`ExitLock`] shows about its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ProcessState {
    /// The process holds the lock. It may be paused.
    #[n(0)]
    Running,
    /// The process has provably exited.
    #[n(1)]
    Exited,
    /// The observer cannot test the lock.
    #[n(2)]
    Unknown,
}

/// What a member has found out about a server's process.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ProcessObservation {
    /// Name of the server.
    #[n(0)]
    pub node: String,
    /// The lock that the member has tested.
    #[n(1)]
    pub lock: ExitLock,
    /// The result.
    #[n(2)]
    pub state: ProcessState,
}

/// Who would notice the exit of a server's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ExitDetection {
    /// Nobody, because the server has no exit lock.
    Off,
    /// The server's next process.
    OnRestart,
    /// A member on the server's machine.
    Immediate,
}

impl NodeRow {
    /// Returns who would notice the exit of the registered process.
    pub fn exit_detection(&self) -> ExitDetection {
        match (self.spec.process.exit_lock, self.watcher) {
            (None, _) => ExitDetection::Off,
            (Some(_), None) => ExitDetection::OnRestart,
            (Some(_), Some(_)) => ExitDetection::Immediate,
        }
    }
}

impl GroupRow {
    /// Returns until when the replicas may apply what a primary had sent before it exited. In
    /// `sync` mode they have applied every acknowledged write.
    pub fn applying_until(&self) -> Option<LedgerTime> {
        let promotion = self.last_promotion.as_ref()?;
        promotion.exit_deadline.filter(|_| self.settings.mode == ReplicationMode::Async)
    }
}

impl TableChange<'_> {
    /// Records an observation of the member that has `session`.
    pub(crate) fn observe(
        &mut self,
        session: Option<SessionId>,
        ProcessObservation { node, lock, state }: &ProcessObservation,
    ) -> ChangeResult {
        let Some(row) = self.holder_of(node, *lock) else { return Ok(self.done()) };
        let watcher = match state {
            ProcessState::Running => row.watcher.or(session),
            ProcessState::Unknown => row.watcher.filter(|other| Some(*other) != session),
            ProcessState::Exited => {
                self.record_exit(row);
                return Ok(self.done());
            }
        };
        if watcher != row.watcher {
            self.put_node_unversioned(NodeRow { watcher, ..row });
        }
        Ok(self.done())
    }

    /// Returns the row of the node `name`, if its registered process has `lock`.
    pub(super) fn holder_of(&self, name: &str, lock: ExitLock) -> Option<NodeRow> {
        self.table().nodes.get(name).filter(|row| row.spec.process.exit_lock == Some(lock)).cloned()
    }

    /// Ends the registration and the group leases of a process that has exited.
    pub(super) fn record_exit(&mut self, mut node: NodeRow) {
        for id in Vec::from_iter(self.table().groups_of(&node.name).map(|group| group.id)) {
            let exited = &mut self.unsettle(id).exited;
            // A lease that is left out expires as usual.
            if exited.len() < REPLICAS_MAX {
                exited.extend(node.session);
            }
            let Some(group) = self.table().groups.get(&id) else { continue };
            let Some(promotion) = &group.last_promotion else { continue };
            // A later process that does not host the group has not revoked the promotion.
            let is_host = node.spec.host(&group.name).is_some_and(|h| h.stage != HostStage::Closed);
            let is_primary = promotion.node == node.name && is_host;
            // A deposed primary may have yet to give up its lease.
            let is_leased = group.lease.is_some() && group.serving().is_some();
            let is_revoked = promotion.is_revoked;
            if !is_primary || is_revoked && !is_leased {
                continue;
            }
            let deadline = self.lease_end(group, node.session);
            self.edit_group(id, |group, _| {
                if let Some(promotion) = &mut group.last_promotion {
                    promotion.exit_deadline = Some(deadline);
                }
                if !is_revoked {
                    group.revoke();
                    group.end_promises();
                }
            });
        }
        // Otherwise a primary would take the last promise of this process for a sign of life.
        node.spec.hosts.iter_mut().for_each(|host| host.stage = HostStage::Closed);
        node.spec.process.exit_lock = None;
        node.watcher = None;
        self.unregister(node);
    }

    /// Returns when the replicas would have detached without a proof of the primary's exit.
    fn lease_end(&self, group: &GroupRow, session: Option<SessionId>) -> LedgerTime {
        let Some(promotion) = group.primary() else { return self.now };
        let renewed_at = group.lease.and(session).and_then(|session| self.renewed_at(session));
        renewed_at.unwrap_or(self.now) + promotion.lease_ttl
    }
}
