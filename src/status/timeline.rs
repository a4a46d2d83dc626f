//! A group's timeline: who was primary when, and why there was none in between.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::base::escape::printable;
use crate::base::text::format_duration;
use crate::base::time::millis;
use crate::base::{LedgerTime, Result};
use crate::engine::LedgerReader;
use crate::ledger::replication::GroupCounts;
use crate::ledger::{HistoryEntry, HistoryKind, HistoryQuery, TIMELINES_MAX};
use crate::node::EventLevel;
use crate::node::reports::ledger_history::{describe_lapse, describe_loss};
use crate::replication::GroupStatus;

/// Maximum number of spans in a timeline.
const SPANS_MAX: usize = 20;
/// Leader changes and clock skew can explain a shorter pause of the ledger clock.
const OUTAGE_MIN: Duration = Duration::from_secs(2);
/// The ledger clock may lose this fraction of the time, 100 ppm, to an oscillator that runs slow.
const DRIFT_DIVISOR: u32 = 10_000;

/// What the history says about one group.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GroupHistory {
    /// The latest spans, oldest first.
    pub timeline: Vec<TimelineSpan>,
    /// The totals since the group was created.
    pub counts: GroupCounts,
}

impl GroupHistory {
    /// Returns the gap that the last failover has ended, and the primary before it.
    pub(super) fn last_failover(&self) -> Option<(&str, &TimelineSpan)> {
        self.timeline.windows(3).rev().find_map(|spans| match spans {
            [before, gap, after]
                if gap.primary.is_none()
                    && gap.level == EventLevel::Critical
                    && before.epoch != after.epoch =>
            {
                Some((before.primary.as_deref()?, gap))
            }
            _ => None,
        })
    }
}

/// A period in which one primary served, or none did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TimelineSpan {
    /// The start, in Unix ms. If a lease has expired, the gap starts at its last renewal, even if
    /// the cluster has had no quorum since.
    pub from_ms: u64,
    /// The end, in Unix ms; `None` for the current span.
    pub to_ms: Option<u64>,
    /// The primary; `None` in a gap.
    pub primary: Option<String>,
    /// The primary's epoch.
    pub epoch: Option<u64>,
    /// Severity.
    pub level: EventLevel,
    /// Why the span began.
    pub reason: String,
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
            let own = entries.iter().filter(|entry| entry.event.group() == Some(&group.name));
            let timeline = timeline(own, group.settings.lease_ttl);
            let counts = group.recent.counts;
            histories.insert(group.name.clone(), GroupHistory { timeline, counts });
        }
    }
    Ok(histories)
}

fn timeline<'a>(
    entries: impl IntoIterator<Item = &'a HistoryEntry>,
    lease_ttl: Duration,
) -> Vec<TimelineSpan> {
    let mut builder = TimelineBuilder { lease_ttl, ..TimelineBuilder::default() };
    entries.into_iter().for_each(|entry| builder.add(entry));
    builder.spans.split_off(builder.spans.len().saturating_sub(SPANS_MAX))
}

/// Adds an outage of the cluster to the reason for a span.
fn with_outage(reason: String, outage: Duration, had_failsafe: bool) -> String {
    if outage.is_zero() {
        return reason;
    }
    let cover = if had_failsafe { ", which failsafe may have covered in part" } else { "" };
    format!("{reason}; the cluster had no quorum for {}{cover}", format_duration(outage))
}

#[derive(Default)]
struct TimelineBuilder {
    spans: Vec<TimelineSpan>,
    /// The span that began when the current primary lost its lease. Only later events tell whether
    /// that primary kept serving.
    unleased_from: Option<usize>,
    /// For how much of that span the cluster had no quorum.
    outage: Duration,
    /// True while the current primary cannot serve, with or without its lease.
    is_failing: bool,
    /// The Unix time and the ledger time of the previous event.
    previous: Option<(u64, LedgerTime)>,
    lease_ttl: Duration,
}

impl TimelineBuilder {
    fn push(&mut self, mut span: TimelineSpan) {
        if let Some(last) = self.spans.last_mut() {
            // The clocks of successive leaders may disagree.
            span.from_ms = span.from_ms.max(last.from_ms);
            last.to_ms = Some(span.from_ms);
        }
        self.spans.push(span);
    }

    fn is_on_failsafe(&self, unleased_from: Option<usize>) -> bool {
        unleased_from.is_some_and(|index| {
            index + 1 == self.spans.len() && self.spans[index].level == EventLevel::Warning
        })
    }

    /// Starts a gap, or adds a reason to the current one.
    fn extend_gap(&mut self, gap: TimelineSpan) {
        match self.spans.last_mut().filter(|last| last.primary.is_none()) {
            None => self.push(gap),
            Some(last) if last.reason.contains(&gap.reason) => {}
            Some(last) => last.reason = format!("{}; {}", last.reason, gap.reason),
        }
    }

    /// Returns for how long the ledger clock has stood still since the previous event, which it
    /// does while there is no quorum. Ignores what elections and clock drift can explain.
    fn outage_before(&mut self, entry: &HistoryEntry) -> Option<Duration> {
        let (unix_ms, clock) = self.previous.replace((entry.unix_ms, entry.clock))?;
        let elapsed = Duration::from_millis(entry.unix_ms.saturating_sub(unix_ms));
        let pause = elapsed.saturating_sub(entry.clock - clock);
        (pause >= OUTAGE_MIN.max(elapsed / DRIFT_DIVISOR)).then_some(pause)
    }

    fn add(&mut self, entry: &HistoryEntry) {
        // A primary that survives an outage longer than its lease reports it. So if the next event
        // is the end of the lease, the primary has not renewed that since the outage began.
        let outage = self.outage_before(entry).filter(|outage| *outage >= self.lease_ttl);
        let event = &entry.event;
        let at_ms = entry.unix_ms;
        let note = printable(event.note.as_deref().unwrap_or("reason unknown"));
        let holder = printable(event.holder.as_deref().unwrap_or_default());
        let served = |level, reason: String| TimelineSpan {
            from_ms: at_ms,
            to_ms: None,
            primary: event.successor.clone().or_else(|| event.holder.clone()),
            epoch: event.token.map(|epoch| epoch.0),
            level,
            reason,
        };
        let gap = |reason| TimelineSpan {
            primary: None,
            epoch: None,
            ..served(EventLevel::Critical, reason)
        };
        let unleased_from = self.unleased_from.take();
        self.is_failing = event.kind == HistoryKind::PrimaryFailing
            || self.is_failing
                && event.successor.is_none()
                && event.kind != HistoryKind::PrimaryRecovered;
        match event.kind {
            HistoryKind::LeaseResumed | HistoryKind::LeaseLapsed { .. } if self.is_failing => {}
            HistoryKind::FirstPrimary => self.push(served(EventLevel::Ok, "first primary".into())),
            HistoryKind::Failover { max_loss_ms } => {
                let (level, loss) = describe_loss(max_loss_ms);
                self.push(served(level, format!("failover: {loss} ({note})")));
            }
            HistoryKind::HandedOver { downtime_us, after_fault } => {
                let from_ms = at_ms.saturating_sub(downtime_us.div_ceil(1_000));
                self.extend_gap(TimelineSpan { from_ms, level: EventLevel::Info, ..gap(note) });
                let (level, change) = if after_fault {
                    (EventLevel::Busy, "failover")
                } else {
                    (EventLevel::Ok, "switchover")
                };
                self.push(served(level, format!("{change}: no acknowledged write was lost")));
            }
            HistoryKind::LeaseLost { is_armed, silence }
                if is_armed || !self.is_on_failsafe(unleased_from) =>
            {
                self.unleased_from = Some(self.spans.len());
                // `silence` is in ledger time, which omits the outage.
                self.outage = outage.unwrap_or_default();
                let from_ms =
                    at_ms.saturating_sub(millis(silence.unwrap_or_default() + self.outage));
                let note = with_outage(note, self.outage, false);
                if is_armed && self.spans.last().is_none_or(|last| last.primary.is_some()) {
                    let reason = format!("{note}; serving only if failsafe covers it");
                    self.push(TimelineSpan { from_ms, ..served(EventLevel::Warning, reason) });
                } else {
                    self.extend_gap(TimelineSpan { from_ms, ..gap(note) });
                }
            }
            HistoryKind::LeaseResumed => {
                self.unleased_from = unleased_from;
                self.push(served(EventLevel::Ok, "lease acquired again".into()));
            }
            HistoryKind::LeaseLapsed { duration, downtime } => {
                // The primary's own account replaces that of the ledger.
                let mut from_ms = at_ms.saturating_sub(millis(duration));
                if let Some(first) =
                    unleased_from.and_then(|index| self.spans.drain(index..).next())
                {
                    from_ms = from_ms.min(first.from_ms);
                }
                let reason = format!("{holder} {}", describe_lapse(duration, downtime));
                if downtime < duration {
                    self.push(TimelineSpan {
                        from_ms,
                        ..served(EventLevel::Warning, reason.clone())
                    });
                    // The report does not say when writes stopped. Assume that it was at the end.
                    from_ms = at_ms.saturating_sub(millis(downtime));
                }
                if !downtime.is_zero() {
                    self.push(TimelineSpan { from_ms, ..gap(reason) });
                }
                self.push(served(EventLevel::Ok, "lease acquired again".into()));
            }
            HistoryKind::ElectionStarted | HistoryKind::LeaseLost { .. } => {
                // The replicas of a primary that serves on promises do not start an election soon.
                if let Some([last]) = unleased_from.and_then(|index| self.spans.get_mut(index..))
                    && at_ms.saturating_sub(last.from_ms)
                        <= millis(3 * self.lease_ttl + self.outage)
                {
                    let note = with_outage(note, self.outage, last.primary.is_some());
                    *last = TimelineSpan { from_ms: last.from_ms, ..gap(note) };
                } else {
                    self.extend_gap(gap(note));
                }
            }
            HistoryKind::ElectionBlocked => {
                self.extend_gap(gap(format!("the election was blocked: {note}")))
            }
            HistoryKind::Recovered => self.extend_gap(gap(note)),
            HistoryKind::PrimaryFailing => {
                self.extend_gap(gap(format!("{holder} could not serve: {note}")));
            }
            HistoryKind::PrimaryRecovered => self.push(served(EventLevel::Ok, "recovered".into())),
            HistoryKind::GroupDropped => self.spans.clear(),
            HistoryKind::LockLost(_)
            | HistoryKind::RunFailed
            | HistoryKind::SwitchoverRequested
            | HistoryKind::SwitchoverFailed
            | HistoryKind::Command
            | HistoryKind::CommandFailed
            | HistoryKind::Rebalance
            | HistoryKind::GroupChanged => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::HistoryEvent;
    use HistoryKind::*;

    const FAILOVER: HistoryKind = Failover { max_loss_ms: Some(0) };
    const ARMED: HistoryKind = LeaseLost { is_armed: true, silence: None };

    /// Returns who serves from which second. `a` is the first primary, and `b` its successor.
    fn spans(events: &[(u64, HistoryKind)]) -> String {
        let entry = |(seconds, kind): &(u64, HistoryKind)| {
            let event = HistoryEvent {
                holder: Some("a".into()),
                successor: matches!(kind, Failover { .. } | HandedOver { .. }).then(|| "b".into()),
                ..HistoryEvent::new(*kind, None)
            };
            let clock = LedgerTime::from_millis(seconds * 1_000);
            HistoryEntry { seq: 0, clock, coalesced: 0, event, unix_ms: seconds * 1_000 }
        };
        let entries: Vec<_> = [(1, FirstPrimary)].iter().chain(events).map(entry).collect();
        let spans = timeline(&entries, Duration::from_secs(2));
        assert!(spans.windows(2).all(|pair| pair[0].to_ms == Some(pair[1].from_ms)));
        let label = |span: &TimelineSpan| {
            format!("{}{}", span.primary.as_deref().unwrap_or("gap"), span.from_ms / 1_000)
        };
        Vec::from_iter(spans.iter().map(label)).join(" ")
    }

    #[test]
    fn gap_lasts_from_the_failure_to_the_promotion() {
        let crash = [(10, ARMED), (11, ElectionStarted), (13, ElectionBlocked), (60, FAILOVER)];
        assert_eq!(spans(&crash), "a1 gap10 b60");
        let handover = HandedOver { downtime_us: 1_000_000, after_fault: true };
        assert_eq!(spans(&[(10, PrimaryFailing), (15, handover)]), "a1 gap10 b15");
        assert_eq!(spans(&[(10, PrimaryFailing), (12, ARMED), (13, LeaseResumed)]), "a1 gap10");
        assert_eq!(
            spans(&[(10, ARMED), (12, LeaseLost { is_armed: false, silence: None })]),
            "a1 gap10"
        );
        assert_eq!(spans(&[(15, handover)]), "a1 gap14 b15");
        assert_eq!(
            spans(&[(10, ARMED), (50, ElectionStarted), (51, FAILOVER)]),
            "a1 a10 gap50 b51"
        );
    }

    #[test]
    fn outage_of_the_ledger_is_a_gap_unless_failsafe_covers_it() {
        let duration = Duration::from_secs(40);
        let outage = |downtime| {
            spans(&[(50, ARMED), (50, LeaseResumed), (50, LeaseLapsed { duration, downtime })])
        };
        assert_eq!(outage(Duration::ZERO), "a1 a10 a50");
        assert_eq!(outage(duration), "a1 gap10 a50");
        assert_eq!(outage(Duration::from_secs(1)), "a1 a10 gap49 a50");
    }

    #[test]
    fn gap_includes_an_outage_that_the_primary_has_not_survived() {
        let entry = |kind, unix_s: u64, clock_s: u64| {
            let event = HistoryEvent { holder: Some("a".into()), ..HistoryEvent::new(kind, None) };
            let clock = LedgerTime::from_millis(clock_s * 1_000);
            HistoryEntry { seq: 0, clock, coalesced: 0, event, unix_ms: unix_s * 1_000 }
        };
        let ttl = Duration::from_secs(2);
        // When the lease ends, by how much the ledger clock is behind, and the gap's length.
        for (at_s, behind_s, gap_s) in [(60, 18, 21), (86_400, 18, 21), (60, 1, 3), (86_400, 5, 3)]
        {
            for is_armed in [false, true] {
                let entries = [
                    entry(FirstPrimary, 0, 0),
                    entry(LeaseLost { is_armed, silence: Some(ttl) }, at_s, at_s - behind_s),
                    entry(ElectionStarted, at_s, at_s - behind_s),
                    entry(FAILOVER, at_s + 1, at_s + 1 - behind_s),
                ];
                let spans = timeline(&entries, ttl);
                assert_eq!((spans.len(), &spans[1].primary), (3, &None));
                assert_eq!(spans[2].from_ms - spans[1].from_ms, gap_s * 1_000, "{spans:?}");
                assert_eq!(spans[1].reason.contains("no quorum for 18 s"), behind_s == 18);
            }
        }
    }

    #[test]
    fn timeline_is_ordered_and_belongs_to_one_group() {
        assert_eq!(spans(&[(10, ElectionStarted), (5, FAILOVER)]), "a1 gap10 b10");
        assert_eq!(spans(&[(10, GroupDropped), (20, FirstPrimary)]), "a20");
    }
}
