//! [`PrimaryMachine`]: the duties of a promoted primary, for one epoch.
//!
//! Three state machines share these duties: one maintains the in-sync set, one runs switchovers,
//! and one handles incoming migrations and deletes the data of shards that the group does not own.

use super::acks::AckRule;
use super::in_sync::InSyncSet;
use super::sampler::PositionSample;
use super::switchover::SwitchoverMachine;
use crate::base::Token;
use crate::ledger::replication::{GroupPhase, GroupRow, LogPosition};
use crate::replication::calls::{CallCompletion, CallLane};
use crate::replication::command::CallId;
use crate::replication::context::PollContext;
use crate::replication::shard::cleanup::ShardCleanup;

#[derive(Debug)]
pub(crate) struct PrimaryMachine {
    pub(crate) epoch: Token,
    /// True once the gate has opened.
    pub(crate) is_open: bool,
    in_sync: InSyncSet,
    pub(crate) switchover: SwitchoverMachine,
    pub(crate) cleanup: ShardCleanup,
    /// The primary's latest log position, which is kept here until `step` passes it to `in_sync`
    /// and `switchover`.
    pub(crate) sample: Option<PositionSample>,
}

impl PrimaryMachine {
    pub(crate) fn new(group: &GroupRow, now_us: u64) -> PrimaryMachine {
        let epoch = group.epoch;
        PrimaryMachine {
            epoch,
            is_open: false,
            in_sync: InSyncSet::new(epoch, now_us),
            switchover: SwitchoverMachine::new(epoch),
            cleanup: ShardCleanup::new(group),
            sample: None,
        }
    }

    pub(crate) fn ack_rule(&self, group: &GroupRow, floor: Option<LogPosition>) -> AckRule {
        AckRule {
            epoch: self.epoch,
            mode: group.mode,
            replicas: self.in_sync.ack_set(group),
            floor,
        }
    }

    /// Returns whether `in_sync` or `switchover` needs a new reading of the primary's log position.
    pub(crate) fn needs_sample(&mut self) -> bool {
        self.in_sync.needs_sample() || self.switchover.needs_sample()
    }

    pub(crate) fn on_result(&mut self, call: CallId, completion: CallCompletion, now_us: u64) {
        if self.in_sync.pacer.awaits(call) {
            self.in_sync.pacer.complete(call, completion, now_us);
        } else if self.switchover.pacer.awaits(call) {
            self.switchover.on_result(call, completion, now_us);
        } else {
            self.cleanup.on_result(call, completion, now_us);
        }
    }

    /// Issues the next calls. The state machines must not block each other. For example, a
    /// switchover's drain may wait for writes that are stuck on a lagging replica. Those writes
    /// complete only after `in_sync` has removed that replica from the in-sync set.
    pub(crate) fn step(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        debug_assert!(
            group.phase == GroupPhase::Serving && group.epoch == self.epoch,
            "a primary must not act, or resume writes, after its handover or replacement"
        );
        if let Some(sample) = self.sample.take() {
            self.in_sync.on_sample(group, &sample, context);
            self.switchover.on_sample(&sample);
        }
        self.in_sync.step(group, context);
        self.switchover.step(group, context);
        if context.table.can_own_shards(group) {
            self.cleanup.step(group, context);
            context.lane = CallLane::Group(group.name.clone());
        }
    }
}
