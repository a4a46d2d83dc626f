//! A group's timeline: who was primary when, and why there was none in between.
//!
//! The ledger does not see writes, and its clock stops while the cluster has no quorum. Each gap
//! therefore says what the recorded events prove about its length, which may be nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::base::Result;
use crate::base::escape::printable;
use crate::base::time::millis;
use crate::engine::LedgerReader;
use crate::ledger::replication::GroupCounts;
use crate::ledger::{HistoryEntry, HistoryKind, HistoryQuery, TIMELINES_MAX};
use crate::node::EventLevel;
use crate::node::reports::ledger_event_text::{describe_lapse, describe_loss};
use crate::replication::GroupStatus;

const RESUMED: &str = "lease acquired again";

/// What the history says about one group.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GroupHistory {
    /// The latest spans, oldest first.
    pub timeline: Vec<TimelineSpan>,
    /// Whether the group had a primary before the first span.
    pub truncated: bool,
    /// The totals since the group was created.
    pub counts: GroupCounts,
}

impl GroupHistory {
    /// Returns the gap that the last failover has ended, and the primary before it.
    pub(super) fn last_failover(&self) -> Option<(&str, &TimelineSpan)> {
        self.timeline.windows(3).rev().find_map(|spans| match spans {
            [before, gap, after]
                if gap.level == EventLevel::Critical
                    && gap.primary.is_none()
                    && before.epoch != after.epoch =>
            {
                Some((before.primary.as_deref()?, gap))
            }
            _ => None,
        })
    }
}

/// How the real length of a period compares with that of its span.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SpanBound {
    /// A primary has measured the gap, but not the delays around it.
    AtLeast,
    /// The gap starts at the last renewal of the previous primary. Or the span has a primary, which
    /// may have failed long before the next span starts.
    AtMost,
    /// The gap starts when the cluster has noticed it.
    Unknown,
}

/// A period in which one server was the primary, or a *gap* in which none was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TimelineSpan {
    /// The start, in Unix ms.
    pub from_ms: u64,
    /// The end, in Unix ms; `None` for the current span.
    pub to_ms: Option<u64>,
    /// The primary; `None` in a gap.
    pub primary: Option<String>,
    /// The primary's epoch.
    pub epoch: Option<u64>,
    /// What the length of the span means; `None` if it needs no caveat.
    pub bound: Option<SpanBound>,
    /// Whether the group was serving; `None` if it may have been for part of the time.
    pub serving: Option<bool>,
    /// Severity.
    pub level: EventLevel,
    /// Why the span began.
    pub reason: String,
}

impl TimelineSpan {
    fn gap((from_ms, bound): (u64, SpanBound), reason: String) -> TimelineSpan {
        TimelineSpan {
            from_ms,
            to_ms: None,
            primary: None,
            epoch: None,
            bound: Some(bound),
            serving: Some(false),
            level: EventLevel::Critical,
            reason,
        }
    }

    /// Returns a span in which the primary that an event leaves in place has no lease.
    fn unleased(HistoryEntry { event, .. }: &HistoryEntry, from_ms: u64, why: String) -> Self {
        TimelineSpan {
            primary: event.successor.clone().or_else(|| event.holder.clone()),
            epoch: event.token.map(|epoch| epoch.0),
            bound: None,
            serving: None,
            level: EventLevel::Warning,
            ..TimelineSpan::gap((from_ms, SpanBound::Unknown), why)
        }
    }
}

/// Returns the history of each group, by name.
pub(super) fn read_histories(
    ledger: &impl LedgerReader,
    groups: &[GroupStatus],
) -> Result<BTreeMap<String, GroupHistory>> {
    let mut histories = BTreeMap::new();
    for groups in groups.chunks(TIMELINES_MAX) {
        let names = groups.iter().map(|group| group.name.clone()).collect();
        let entries = ledger.read(HistoryQuery::Timelines(names))?.entries;
        for group in groups {
            let own = || entries.iter().filter(|entry| entry.event.group() == Some(&group.name));
            let timeline = timeline(own(), group.settings.lease_ttl);
            let is_whole = own().any(|entry| entry.event.kind == HistoryKind::FirstPrimary);
            let truncated = !is_whole && own().any(|entry| entry.event.token.is_some());
            let history = GroupHistory { timeline, truncated, counts: group.recent.counts };
            histories.insert(group.name.clone(), history);
        }
    }
    Ok(histories)
}

/// Returns the spans that a group's events show.
pub(crate) fn timeline<'a>(
    entries: impl IntoIterator<Item = &'a HistoryEntry>,
    lease_ttl: Duration,
) -> Vec<TimelineSpan> {
    let mut builder =
        TimelineBuilder { lease_ttl_ms: millis(lease_ttl), ..TimelineBuilder::default() };
    entries.into_iter().for_each(|entry| builder.add(entry));
    builder.spans
}

/// The end of the current primary's lease. Only later events tell whether it kept serving.
#[derive(Clone, Copy)]
struct LostLease {
    at_ms: u64,
    /// The index of the span that it has started.
    span: usize,
    /// The start of the gap, if the primary did not keep serving.
    gap: (u64, SpanBound),
    /// When the primary acquired the lease again.
    resumed_ms: Option<u64>,
}

#[derive(Default)]
struct TimelineBuilder {
    spans: Vec<TimelineSpan>,
    lost_lease: Option<LostLease>,
    /// True while the current primary cannot serve, with or without its lease.
    is_failing: bool,
    /// True while too few replicas are in sync to acknowledge a write.
    lacks_replicas: bool,
    lease_ttl_ms: u64,
}

impl TimelineBuilder {
    fn push(&mut self, mut span: TimelineSpan) {
        if let Some(last) = self.spans.last_mut() {
            // The clocks of successive leaders may disagree, and a renewal may precede a promotion.
            if span.from_ms < last.from_ms {
                span.from_ms = last.from_ms;
                span.bound = span.bound.map(|_| SpanBound::Unknown);
            }
            last.to_ms = Some(span.from_ms);
            if last.primary.is_some() {
                last.bound = (span.bound == Some(SpanBound::Unknown)).then_some(SpanBound::AtMost);
            }
        }
        self.spans.push(span);
    }

    /// Starts a span of the primary that an event leaves in place.
    fn push_primary(&mut self, entry: &HistoryEntry, level: EventLevel, reason: String) {
        let is_serving = !self.is_failing && !self.lacks_replicas;
        let level = if is_serving { level } else { EventLevel::Critical };
        let span = TimelineSpan::unleased(entry, entry.unix_ms, reason);
        self.push(TimelineSpan { serving: Some(is_serving), level, ..span });
    }

    /// Starts a gap, or adds a reason to the current one.
    fn extend_gap(&mut self, gap: TimelineSpan) {
        match self.spans.last_mut().filter(|last| last.primary.is_none()) {
            None => self.push(gap),
            Some(last) if last.reason.contains(&gap.reason) => {}
            Some(last) => last.reason = format!("{}; {}", last.reason, gap.reason),
        }
    }

    fn add(&mut self, entry: &HistoryEntry) {
        use EventLevel::{Busy, Critical, Info, Ok};

        let (event, at_ms) = (&entry.event, entry.unix_ms);
        let note = printable(event.note.as_deref().unwrap_or("reason unknown"));
        let noticed = (at_ms, SpanBound::Unknown);
        let is_in_gap = self.spans.last().is_some_and(|last| last.primary.is_none());
        let unleased = self.lost_lease.filter(|lost| lost.resumed_ms.is_none());
        self.lacks_replicas = event.lacks_replicas.unwrap_or(self.lacks_replicas);
        if event.successor.is_some() {
            (self.is_failing, self.lost_lease) = (false, None);
        }
        match event.kind {
            HistoryKind::FirstPrimary => self.push_primary(entry, Ok, "first primary".into()),
            HistoryKind::Failover { max_loss_ms } => {
                let (level, loss) = describe_loss(max_loss_ms);
                self.push_primary(entry, level, format!("failover: {loss} ({note})"));
            }
            HistoryKind::HandedOver { downtime_us, after_fault } => {
                let start = (at_ms.saturating_sub(downtime_us / 1_000), SpanBound::AtLeast);
                let level = if after_fault { Critical } else { Info };
                self.extend_gap(TimelineSpan { level, ..TimelineSpan::gap(start, note) });
                let (level, kind) =
                    if after_fault { (Busy, "failover") } else { (Ok, "switchover") };
                self.push_primary(entry, level, format!("{kind}: no acknowledged write was lost"));
            }
            HistoryKind::LeaseLost { is_armed, .. } if !is_in_gap && unleased.is_none() => {
                let renewal = event.since_renewal.map(|time| at_ms.saturating_sub(millis(time)));
                let gap = renewal.map_or(noticed, |renewal_ms| (renewal_ms, SpanBound::AtMost));
                let span = self.spans.len();
                self.lost_lease = Some(LostLease { at_ms, span, gap, resumed_ms: None });
                if is_armed {
                    let reason = format!("{note}; serving only if failsafe covers it");
                    self.push(TimelineSpan::unleased(entry, gap.0, reason));
                } else {
                    self.push(TimelineSpan::gap(gap, note));
                }
            }
            HistoryKind::ElectionStarted | HistoryKind::LeaseLost { .. } => {
                // Long after the last renewal, that time says little about a primary with promises.
                let is_recent = |lost: &LostLease| at_ms <= lost.at_ms + 2 * self.lease_ttl_ms;
                let lost = unleased.filter(|lost| !is_in_gap && is_recent(lost));
                lost.inspect(|lost| self.spans.truncate(lost.span));
                self.extend_gap(TimelineSpan::gap(lost.map_or(noticed, |lost| lost.gap), note));
            }
            HistoryKind::LeaseResumed => {
                self.lost_lease =
                    unleased.map(|lost| LostLease { resumed_ms: Some(at_ms), ..lost });
                self.push_primary(entry, Ok, RESUMED.into());
            }
            HistoryKind::LeaseLapsed { duration, downtime } => {
                self.add_lapse(entry, duration, downtime);
            }
            HistoryKind::ElectionBlocked => {
                let reason = format!("the election was blocked: {note}");
                self.extend_gap(TimelineSpan::gap(noticed, reason));
            }
            HistoryKind::Recovered => self.extend_gap(TimelineSpan::gap(noticed, note)),
            HistoryKind::PrimaryFailing
            | HistoryKind::PrimaryRecovered
            | HistoryKind::GroupChanged => {
                if event.kind != HistoryKind::GroupChanged {
                    self.is_failing = event.kind == HistoryKind::PrimaryFailing;
                }
                // Replicas that cannot reach the cluster may still confirm a primary with promises.
                if !is_in_gap && unleased.is_none() {
                    self.push_primary(
                        entry,
                        Ok,
                        event.note.as_ref().map_or("recovered".into(), |_| note),
                    );
                }
            }
            HistoryKind::GroupDropped => {
                *self = TimelineBuilder { lease_ttl_ms: self.lease_ttl_ms, ..Default::default() };
            }
            HistoryKind::LockLost(_)
            | HistoryKind::RunFailed
            | HistoryKind::SwitchoverRequested
            | HistoryKind::SwitchoverFailed
            | HistoryKind::Command
            | HistoryKind::CommandFailed
            | HistoryKind::Rebalance => {}
        }
    }

    /// Replaces the ledger's account of a time without a lease by the primary's own.
    fn add_lapse(&mut self, entry: &HistoryEntry, duration: Duration, downtime: Duration) {
        // The ledger sees no lapse during an outage, so its last one may be an earlier one.
        let is_this = |at_ms: u64| entry.unix_ms <= at_ms + millis(duration) + self.lease_ttl_ms;
        let lost = self.lost_lease.take().filter(|lost| lost.resumed_ms.is_some_and(is_this));
        let end_ms = lost.and_then(|lost| lost.resumed_ms).unwrap_or(entry.unix_ms);
        let measured = (end_ms.saturating_sub(millis(duration)), SpanBound::AtLeast);
        // A primary that was paused has not counted the pause.
        let start = lost.map(|lost| lost.gap).filter(|gap| gap.0 < measured.0).unwrap_or(measured);
        lost.inspect(|lost| self.spans.truncate(lost.span));
        let reason = format!("the primary {}", describe_lapse(duration, downtime));
        self.push(if downtime < duration {
            // The report does not say when the downtime was, so it is not drawn.
            let serving = downtime.is_zero().then_some(true);
            TimelineSpan { serving, ..TimelineSpan::unleased(entry, start.0, reason) }
        } else {
            TimelineSpan::gap(start, reason)
        });
        let resumed = HistoryEntry { unix_ms: end_ms, ..entry.clone() };
        self.push_primary(&resumed, EventLevel::Ok, RESUMED.into());
    }
}
