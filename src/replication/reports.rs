//! [`ReportSender`]: sends the position reports of all of a node's replicas in batches.
//!
//! Each batch is a Raft operation. A token bucket therefore limits the batches that have only
//! routine reports. The ledger still learns of an occasional write at once.

use super::calls::CallPacer;
use super::context::PollContext;
use super::group::sampler::SentReport;
use crate::base::LocalTime;
use crate::ledger::replication::{REPORTS_MAX, ReplicationOp};

/// Number of routine batches that may be sent ahead of their time.
const BURST: u32 = 2;

/// Reports, each with its group name.
type ReportBatch = Vec<(String, SentReport)>;

#[derive(Debug, Default)]
pub(super) struct ReportSender {
    /// Limits the node to one batch in flight, and stores that batch.
    pub(super) pacer: CallPacer<ReportBatch>,
    /// The last group of the previous batch, if the pending reports did not all fit. The next batch
    /// continues after it, so that no group starves.
    cursor: Option<String>,
    /// Time at which the bucket is full again.
    refilled_at: LocalTime,
}

impl ReportSender {
    /// Submits a batch if one is due. `pending` is in the order of the group names. Returns the
    /// groups in the batch.
    pub(super) fn send(
        &mut self,
        mut pending: ReportBatch,
        process: u64,
        context: &mut PollContext<'_>,
    ) -> Vec<String> {
        let cursor = self.cursor.take();
        let Some(interval) = pending.iter().map(|(_, sent)| sent.routine_interval).min() else {
            return Vec::new();
        };
        if let Some(interval) = interval
            && cursor.is_none()
        {
            // The last batch may have had a much longer interval.
            self.refilled_at = self.refilled_at.min(context.now + (BURST + 1) * interval);
            let wait = (self.refilled_at - context.now).saturating_sub(BURST * interval);
            if !context.is_due(context.now + wait) {
                return Vec::new();
            }
            self.refilled_at = self.refilled_at.max(context.now) + interval;
        }
        let first = pending.partition_point(|(name, _)| Some(name) <= cursor.as_ref());
        pending.rotate_left(first);
        if pending.len() > REPORTS_MAX {
            pending.truncate(REPORTS_MAX);
            self.cursor = pending.last().map(|(name, _)| name.clone());
        }
        let groups = pending.iter().map(|(name, _)| name.clone()).collect();
        let reports = pending.iter().map(|(_, sent)| sent.report.clone()).collect();
        let seq = context.calls.last_call + 1;
        let seen_rev = context.table.rev;
        context.submit(
            &mut self.pacer,
            pending,
            ReplicationOp::Report { process, seq, seen_rev, reports },
        );
        groups
    }
}
