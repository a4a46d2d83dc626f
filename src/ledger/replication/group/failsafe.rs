//! The ledger's side of suspension and failsafe. `replication::group::promises` has the protocol.
//!
//! A free lock does not end a primary's epoch; only an election does. Until then, the *incumbent*
//! can acquire the lock again, and its replicas' promises may be keeping its gate open. So the
//! ledger needs other proof that the gate has closed, before it elects a successor or forgets the
//! group: the word of the primary itself, or the report of one replica whose promise the primary
//! requires. That replica has let its last promise expire, and never gives another in that epoch.

use crate::base::tagged::{Decode, Encode};
use crate::base::{SessionId, Token};
use crate::ledger::locks::LockChange;
use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::{
    FailsafeEndpoint, GroupProgress, GroupReplica, GroupRow, Promotion, ReplicationTable,
};

/// Whether promises can keep a primary's gate open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum PromiseUse {
    /// Failsafe has not been armed in this epoch.
    #[default]
    #[n(0)]
    Unused,
    /// The gate may be open although the lock is free.
    #[n(1)]
    Possible,
    /// Failsafe was armed, but promises can never open the gate again.
    #[n(2)]
    Ended,
}

impl GroupRow {
    /// Returns the promotion of the primary that may continue in its epoch, with or without a
    /// lease.
    pub fn incumbent(&self) -> Option<&Promotion> {
        self.serving().filter(|promotion| !promotion.is_revoked)
    }

    /// Returns [`Promotion::promises`] of the last primary.
    pub fn promise_use(&self) -> PromiseUse {
        self.last_promotion.as_ref().map_or(PromiseUse::Unused, |promotion| promotion.promises)
    }

    /// Returns whether the incumbent has last recorded a promise from every replica that it knew.
    pub fn is_armed(&self) -> bool {
        self.incumbent().is_some()
            && self.promise_use() == PromiseUse::Possible
            && self.others().any(|replica| replica.is_promising)
            && self.others().all(|replica| replica.is_promising || replica.is_joining)
    }

    /// Returns whether the incumbent serves without a lease. If it did not, a running replica would
    /// open an election within one TTL.
    pub fn is_served_on_promises(&self) -> bool {
        self.lease.is_none()
            && self.is_armed()
            && self.others().any(|replica| replica.is_promising && replica.session.is_some())
    }

    /// Returns whether the primary last recorded that a replica's promises are a sign of its life.
    pub fn relies_on_promises(&self, replica: &GroupReplica) -> bool {
        self.promise_use() == PromiseUse::Possible && replica.is_promising
    }

    /// Returns whether no server of the group has a session.
    pub fn is_down(&self) -> bool {
        self.replicas.iter().all(|replica| replica.session.is_none())
    }

    /// Returns the promotion of the primary, unless there is none or it is suspended.
    pub fn primary(&self) -> Option<&Promotion> {
        if self.lease.is_some() || self.is_served_on_promises() { self.serving() } else { None }
    }

    /// Returns whether promises may still be keeping the last primary's gate open.
    pub(super) fn may_be_promised(&self, progress: &GroupProgress) -> bool {
        let mut required = self.replicas.iter().filter(|replica| !replica.is_joining);
        self.promise_use() == PromiseUse::Possible
            && !required.any(|replica| progress.is_detached(&replica.node))
    }

    /// Like [`GroupRow::may_be_promised`], but does not trust a process that has yet to meet the
    /// primary: it may be a copy of one that still promises. An operator's command needs this much.
    pub(crate) fn may_still_serve(&self, progress: &GroupProgress) -> bool {
        let has_let_go = |r: &GroupReplica| r.is_proven() && progress.is_detached(&r.node);
        self.promise_use() == PromiseUse::Possible && !self.replicas.iter().any(has_let_go)
    }

    /// Keeps the last primary from resuming, and its replicas from promising.
    pub(crate) fn revoke(&mut self) {
        if let Some(promotion) = &mut self.last_promotion {
            promotion.is_revoked = true;
        }
    }

    /// Records that promises can no longer open the last primary's gate.
    pub(super) fn end_promises(&mut self) {
        if let Some(promotion) = &mut self.last_promotion
            && promotion.promises == PromiseUse::Possible
        {
            promotion.promises = PromiseUse::Ended;
        }
        for replica in &mut self.replicas {
            replica.is_promising = false;
            replica.is_joining = false;
        }
    }

    fn set_resumer(&mut self, session: Option<SessionId>) {
        if let Some(promotion) = &mut self.last_promotion {
            promotion.resumer = session;
        }
    }

    /// Returns whether `session` belongs to the primary that is serving in `epoch`.
    pub(crate) fn is_primary_session(&self, session: SessionId, epoch: Token) -> bool {
        let primary = self.last_primary().and_then(|node| self.replica(node));
        self.is_serving_in(epoch) && primary.is_some_and(|replica| replica.session == Some(session))
    }
}

impl ReplicationTable {
    /// Returns where a node answers requests for promises.
    pub fn endpoint(&self, node: &str) -> Option<&FailsafeEndpoint> {
        self.nodes.get(node)?.spec.failsafe.as_ref()
    }

    /// Returns whether failsafe is on: the group has several replicas, and all have an endpoint.
    pub fn has_failsafe(&self, group: &GroupRow) -> bool {
        group.replicas.len() > 1
            && group.replicas.iter().all(|replica| self.endpoint(&replica.node).is_some())
    }
}

impl TableChange<'_> {
    /// Mirrors a change of a group's lock in its row.
    pub(crate) fn on_lock_change(&mut self, name: &str, change: LockChange) {
        let Some(mut group) = self.table().group(name).cloned() else { return };
        match change {
            LockChange::Holder(lease) if lease != group.lease => {
                // Each lapse leaves the lock free for a round trip. Replicas with a better
                // connection can thus replace a primary that keeps losing its lease.
                group.set_resumer(None);
                self.put_group_unversioned(GroupRow { lease, ..group });
            }
            LockChange::Revoked if group.incumbent().is_some() => {
                group.revoke();
                self.put_group(group);
            }
            LockChange::Delayed(until) => self.progress(group.id).lock_delayed_until = Some(until),
            LockChange::Holder(_) | LockChange::Revoked => {}
        }
    }

    pub(crate) fn resume(&mut self, mut group: GroupRow, session: SessionId) -> ChangeResult {
        if group.lease.is_none() {
            group.set_resumer(Some(session));
            self.recheck_lock(&group);
            self.put_group_unversioned(group);
        }
        Ok(self.done())
    }

    pub(crate) fn set_promisers(
        &mut self,
        mut group: GroupRow,
        promisers: &[String],
    ) -> ChangeResult {
        for replica in &mut group.replicas {
            replica.is_promising = promisers.contains(&replica.node);
            replica.is_joining = false;
        }
        if !promisers.is_empty()
            && group.others().all(|replica| replica.is_promising)
            && let Some(promotion) = &mut group.last_promotion
        {
            promotion.promises = PromiseUse::Possible;
        }
        self.put_group(group);
        Ok(self.done())
    }
}
