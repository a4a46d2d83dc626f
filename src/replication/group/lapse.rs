//! [`LapseReporter`]: tells the ledger how long a primary has been without a lease.
//!
//! The ledger's clock stops during an outage, so only the primary knows how long that lasted, and
//! whether failsafe covered it.

use std::time::Duration;

use crate::base::{LocalTime, Token};
use crate::ledger::replication::{GroupRow, LeaseLapse, PrimaryOp};
use crate::replication::calls::{CallCompletion, CallPacer};
use crate::replication::command::CallId;
use crate::replication::context::PollContext;
use crate::replication::exchange::PrimaryStanding;

#[derive(Debug, Default)]
pub(crate) struct LapseReporter {
    pub(crate) pacer: CallPacer<()>,
    /// The standing at the previous step, and its time, if the primary had no lease then.
    unleased: Option<(PrimaryStanding, LocalTime)>,
    /// The time without a lease that no report includes yet.
    current: LeaseLapse,
    /// The report that the ledger has yet to confirm.
    report: Option<LeaseLapse>,
}

impl LapseReporter {
    pub(crate) fn on_result(&mut self, call: CallId, completion: CallCompletion, now: LocalTime) {
        if self.pacer.complete(call, completion, now).is_some_and(|(_, result)| result.is_success())
        {
            self.report = None;
        }
    }

    pub(crate) fn step(
        &mut self,
        group: &GroupRow,
        epoch: Token,
        has_lease: bool,
        standing: PrimaryStanding,
        context: &mut PollContext<'_>,
    ) {
        if let Some((previous, since)) = self.unleased.take() {
            self.current.duration += context.now - since;
            if previous != PrimaryStanding::Promised {
                self.current.downtime += context.now - since;
            }
        }
        if !has_lease {
            self.unleased = Some((standing, context.now));
            return;
        }
        if self.report.is_none() && self.current.duration > Duration::ZERO {
            let next = LeaseLapse { number: self.current.number + 1, ..LeaseLapse::default() };
            let lapse = std::mem::replace(&mut self.current, next);
            tracing::info!(
                group = group.name,
                duration = ?lapse.duration,
                downtime = ?lapse.downtime,
                "the primary has its lease again"
            );
            self.report = Some(lapse);
        }
        if let Some(lapse) = self.report
            && context.can_call(&self.pacer)
        {
            context.propose(&mut self.pacer, (), &group.name, epoch, PrimaryOp::ReportLapse(lapse));
        }
    }
}
