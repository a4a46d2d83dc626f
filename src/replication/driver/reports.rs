//! [`ReportSender`]: sends the position reports of all of a node's replicas in batches.
//!
//! Each batch is a Raft operation. A token bucket therefore limits the batches that have only
//! routine reports. The ledger still learns of an occasional write at once.

use std::collections::BTreeSet;
use std::time::Duration;

use super::slots::SlotId;
use crate::base::LocalTime;
use crate::ledger::replication::ReplicationOp;
use crate::replication::batch::BatchQueue;
use crate::replication::calls::CallPacer;
use crate::replication::context::PollContext;
use crate::replication::group::sampler::{ReportUrgency, SentReport};

/// Number of routine batches that may be sent ahead of their time.
const BURST: u32 = 2;

/// Reports, each with the slot of its group.
type ReportBatch = Vec<(SlotId, SentReport)>;

#[derive(Debug, Default)]
pub(super) struct ReportSender {
    /// Limits the node to one batch in flight, and stores that batch.
    pub(super) pacer: CallPacer<ReportBatch>,
    /// The reports to send.
    queue: BatchQueue<SlotId, SentReport>,
    /// Their urgencies and tickets, most urgent first.
    urgencies: BTreeSet<(ReportUrgency, u64)>,
    /// The last ticket when the bucket last allowed a batch. The reports up to it need no further
    /// token, however many batches they take.
    allowed_ticket: u64,
    /// Time at which the bucket is full again.
    refilled_at: LocalTime,
}

impl ReportSender {
    /// Sets the report that a group has to send.
    pub(super) fn set(&mut self, group: SlotId, report: Option<SentReport>) {
        if let Some((ticket, previous)) = self.queue.get(&group) {
            self.urgencies.remove(&(previous.urgency, ticket));
        }
        let Some(sent) = report else { return self.queue.remove(&group) };
        let urgency = sent.urgency;
        let ticket = self.queue.put(group, sent, urgency == ReportUrgency::Blocking);
        self.urgencies.insert((urgency, ticket));
    }

    /// Returns whether a report of the group is waiting to be sent.
    pub(super) fn is_queued(&self, group: SlotId) -> bool {
        self.queue.get(&group).is_some()
    }

    /// Returns whether a report of the group is queued or in flight.
    #[cfg(test)]
    pub(super) fn has(&self, group: SlotId) -> bool {
        let mut in_flight = self.pacer.call.iter().flat_map(|(_, batch)| batch);
        self.is_queued(group) || in_flight.any(|(id, _)| *id == group)
    }

    /// Submits a batch if one is due. Returns the groups in the batch.
    pub(super) fn send(&mut self, process: u64, context: &mut PollContext<'_>) -> Vec<SlotId> {
        let Some(&(urgency, ticket)) = self.urgencies.first() else { return Vec::new() };
        if !context.can_call(&self.pacer) {
            return Vec::new();
        }
        if let ReportUrgency::Routine(interval) = urgency
            && ticket > self.allowed_ticket
            && !self.take_token(interval, context)
        {
            return Vec::new();
        }
        let mut batch = Vec::new();
        for (group, ticket, sent) in self.queue.take_batch() {
            self.urgencies.remove(&(sent.urgency, ticket));
            batch.push((group, sent));
        }
        let groups = batch.iter().map(|(id, _)| *id).collect();
        let reports = batch.iter().map(|(_, sent)| sent.report.clone()).collect();
        let seq = context.calls.last_call + 1;
        let seen_rev = context.table.rev;
        let op = ReplicationOp::Report { process, seq, seen_rev, reports };
        context.submit(&mut self.pacer, batch, op);
        groups
    }

    fn take_token(&mut self, interval: Duration, context: &mut PollContext<'_>) -> bool {
        // The last batch may have had a much longer interval.
        self.refilled_at = self.refilled_at.min(context.now + (BURST + 1) * interval);
        let wait = (self.refilled_at - context.now).saturating_sub(BURST * interval);
        if !context.is_due(context.now + wait) {
            return false;
        }
        self.refilled_at = self.refilled_at.max(context.now) + interval;
        self.allowed_ticket = self.queue.last_ticket();
        true
    }
}
