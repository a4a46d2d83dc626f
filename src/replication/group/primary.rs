//! [`PrimaryMachine`]: the duties of a promoted primary, for one epoch.
//!
//! Two state machines share these duties: one maintains the in-sync set, and one runs switchovers.

use super::acks::AckRule;
use super::in_sync::InSyncSet;
use super::sampler::PositionSample;
use super::switchover::SwitchoverMachine;
use crate::base::{LocalTime, Token};
use crate::ledger::replication::{GroupRow, LogPosition};
use crate::replication::calls::CallCompletion;
use crate::replication::command::CallId;
use crate::replication::context::PollContext;

#[derive(Debug)]
pub(crate) struct PrimaryMachine {
    pub(crate) epoch: Token,
    /// True once the gate has opened.
    pub(crate) is_open: bool,
    in_sync: InSyncSet,
    pub(crate) switchover: SwitchoverMachine,
    /// The primary's latest log position, which is kept here until `step` passes it to `in_sync`
    /// and `switchover`.
    pub(crate) sample: Option<PositionSample>,
}

impl PrimaryMachine {
    pub(crate) fn new(group: &GroupRow, epoch: Token, now: LocalTime) -> PrimaryMachine {
        PrimaryMachine {
            epoch,
            is_open: false,
            in_sync: InSyncSet::new(epoch, group.settings.lag_limit, now),
            switchover: SwitchoverMachine::new(epoch),
            sample: None,
        }
    }

    pub(crate) fn ack_rule(&self, group: &GroupRow, floor: Option<LogPosition>) -> AckRule {
        AckRule {
            epoch: self.epoch,
            mode: group.settings.mode,
            replicas: self.in_sync.ack_set(group),
            floor,
        }
    }

    /// Returns whether `in_sync` or `switchover` needs a new reading of the primary's log position.
    pub(crate) fn needs_sample(&mut self) -> bool {
        self.in_sync.needs_sample() || self.switchover.needs_sample()
    }

    pub(crate) fn on_result(&mut self, call: CallId, completion: CallCompletion, now: LocalTime) {
        if self.in_sync.pacer.awaits(call) {
            self.in_sync.pacer.complete(call, completion, now);
        } else {
            self.switchover.on_result(call, completion, now);
        }
    }

    /// Issues the next calls. The state machines must not block each other. For example, a
    /// switchover's drain may wait for writes that are stuck on a lagging replica. Those writes
    /// complete only after `in_sync` has removed that replica from the in-sync set.
    pub(crate) fn step(&mut self, group: &GroupRow, context: &mut PollContext<'_>) {
        debug_assert!(
            group.is_serving_in(self.epoch),
            "a primary must not act, or resume writes, after its handover or replacement"
        );
        if let Some(sample) = self.sample.take() {
            self.in_sync.on_sample(group, &sample, context);
            self.switchover.on_sample(&sample);
        }
        self.in_sync.step(group, context);
        self.switchover.step(group, context);
    }
}
