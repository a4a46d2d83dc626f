//! Compares the loss that Tenure claims with the writes that the logs really lack.

use std::time::Duration;

use tokio::time::Instant;

use super::database::Log;
use super::oracle::read_group;
use super::{Deployment, GROUP};
use crate::base::Token;
use crate::base::sync::lock;
use crate::ledger::replication::{GroupRow, LogPosition, ReplicationMode};
use crate::ledger::{HistoryEvent, HistoryKind, HistoryQuery, HistoryRange};

/// The default lag limit of an `async` group, plus the default lease TTL.
const LAG_MAX: Duration = Duration::from_secs(7);

/// The acknowledged writes that a change of primary has lost.
struct Loss {
    /// The last epoch with a write before the change, and the first after it.
    epochs: (Token, Token),
    /// Time from the first lost write to the last write before the change.
    span: Duration,
}

#[derive(Default)]
pub struct AcknowledgedWrites {
    /// The writes that have survived so far, each with the time at which it was written.
    kept: Vec<(LogPosition, Instant)>,
    /// The losses that have not been compared with their events yet.
    losses: Vec<Loss>,
}

fn is_within(span: Duration, bound: Duration) -> bool {
    !bound.is_zero() && span <= bound
}

impl AcknowledgedWrites {
    pub fn latest(&self) -> Option<Instant> {
        self.kept.last().map(|(_, at)| *at)
    }

    /// Returns the last write that every in-sync replica must have had at `time`.
    pub fn last_before(&self, time: Instant) -> Option<LogPosition> {
        let (_, last_at) = self.kept.iter().rfind(|(_, at)| *at <= time)?;
        self.kept.iter().rfind(|(_, at)| *last_at - *at > LAG_MAX).map(|(write, _)| *write)
    }

    /// Records a write of the primary that has `log`.
    pub fn acknowledge(
        &mut self,
        deployment: &Deployment,
        record: LogPosition,
        written_at: Instant,
        log: &Log,
    ) {
        if let Some(&(last, last_at)) = self.kept.last()
            && last.epoch < record.epoch
        {
            deployment.counts.record("primary changed");
            let lost = self.kept.extract_if(.., |(write, _)| !log.contains(*write));
            if let Some(first_at) = lost.map(|(_, at)| at).min() {
                deployment.counts.record("async write lost");
                let epochs = (Token(last.epoch), Token(record.epoch));
                self.losses.push(Loss { epochs, span: last_at - first_at });
            }
        }
        // A process that was paused can return a verdict that it had reached before the pause.
        if self.kept.last().is_none_or(|(last, _)| last.epoch <= record.epoch) {
            self.kept.push((record, written_at));
            self.check_candidates(deployment, Token(record.epoch), written_at);
        }
    }

    /// Checks what each replica would lose if it alone survived now. Few runs have that failover.
    fn check_candidates(&self, deployment: &Deployment, epoch: Token, last_at: Instant) {
        for name in deployment.replicas {
            let machine = deployment.machine(name);
            let log = lock(&machine.log);
            let own = self.kept.iter().rev().take_while(|(write, _)| write.epoch == epoch.0);
            if let Some((lacked, at)) = own.take_while(|(write, _)| !log.contains(*write)).last()
                && !machine.has_just_lost_records()
                && let Some(group) = deployment.latest_row()
                && let Some(promotion) = group.serving().filter(|serving| serving.epoch == epoch)
                && group.replica(name).is_some_and(|r| r.is_proven_in_sync() && r.session.is_some())
            {
                let span = last_at - *at;
                let bound = promotion.max_loss;
                assert!(is_within(span, bound), "in-sync {name} has lacked {lacked} for {span:?}");
            }
        }
    }
}

impl Deployment {
    /// Returns the group's row, unless a member that is down may have applied a later one.
    fn latest_row(&self) -> Option<GroupRow> {
        self.leader()?;
        let rows = self.processes().filter_map(|process| {
            process.consensus.get()?.read_local(read_group).ok()?.map(|(group, _)| group)
        });
        rows.max_by_key(|group| group.changed_rev)
    }

    pub fn group_events(&self) -> Option<Vec<HistoryEvent>> {
        let range = HistoryRange { group: Some(GROUP.to_owned()), ..HistoryRange::latest(1_000) };
        let page = self.read_ledger(|ledger| ledger.read(HistoryQuery::Range(range)).unwrap())?;
        Some(page.entries.into_iter().map(|entry| entry.event).collect())
    }

    /// Checks that each loss is within the bound of one of the failovers that may have caused it.
    pub fn check_claimed_losses(&self) {
        let Some(events) = self.group_events() else { return };
        if self.mode == ReplicationMode::Sync {
            let lossy_epochs = events.iter().filter_map(|event| match event.kind {
                HistoryKind::Failover { max_loss_ms } if max_loss_ms != Some(0) => event.token,
                _ => None,
            });
            lock(&self.registers).check(lossy_epochs.map(|epoch| epoch.0));
        }
        for Loss { epochs: (before, after), span } in lock(&self.writes).losses.drain(..) {
            let admits_loss = |event: &HistoryEvent| {
                let HistoryKind::Failover { max_loss_ms } = event.kind else { return false };
                event.token.is_some_and(|epoch| before < epoch && epoch <= after)
                    && max_loss_ms.is_none_or(|ms| is_within(span, Duration::from_millis(ms)))
            };
            assert!(events.iter().any(admits_loss), "epoch {after} has lost {span:?}: {events:?}");
        }
    }
}
