//! Compares the gaps in the group's timeline with the times at which writes were admitted.

use super::{Deployment, GROUP};
use crate::base::sync::lock;
use crate::ledger::HistoryQuery;
use crate::status::{SpanBound, TimelineSpan, timeline};

/// How far the members' wall clocks are apart, plus the interval at which gates are observed.
const CLOCK_ERROR_MS: u64 = 100;

/// The times at which something has let a client write, in Unix ms and in ascending order.
#[derive(Default)]
pub struct WriteTimes(Vec<u64>);

impl WriteTimes {
    pub fn record(&mut self, at_ms: u64) {
        self.0.insert(self.0.partition_point(|other| *other <= at_ms), at_ms);
    }

    /// Returns the longest time without a write that overlaps a period.
    pub fn longest_pause_ms(&self, from_ms: u64, to_ms: u64) -> u64 {
        let first = self.0.partition_point(|at| *at <= from_ms).saturating_sub(1);
        let end = self.0.len().min(self.0.partition_point(|at| *at < to_ms) + 1);
        self.0[first..end].windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(u64::MAX)
    }

    fn last_before(&self, at_ms: u64) -> u64 {
        self.0.iter().rfind(|other| **other < at_ms).copied().unwrap_or_default()
    }
}

impl Deployment {
    /// Returns cluster time, which is the median of the members' wall clocks, in Unix ms.
    pub fn cluster_time_ms(&self) -> u64 {
        let mut times = self.members.map(|member| self.machine(member).wall_ms() as u64);
        times.sort_unstable();
        times[1]
    }

    /// Returns the timeline as the status would show it; empty without a leader.
    pub fn timeline(&self) -> Vec<TimelineSpan> {
        let query = HistoryQuery::Timelines(vec![GROUP.to_owned()]);
        let page = self.read_ledger(|ledger| ledger.read(query).unwrap());
        let spans = page.zip(self.group());
        spans.map(|(page, row)| timeline(&page.entries, row.settings.lease_ttl)).unwrap_or_default()
    }

    /// Checks the bound of each gap that has ended against the times at which a gate was open.
    pub fn check_timeline(&self) {
        let Some(group) = self.group() else { return };
        let ttl_ms = group.settings.lease_ttl.as_millis() as u64;
        let (spans, open) = (self.timeline(), lock(&self.open_times));
        for (before, gap) in spans.iter().zip(spans.iter().skip(1)) {
            let (None, Some(bound), Some(to_ms)) = (&gap.primary, gap.bound, gap.to_ms) else {
                continue;
            };
            self.counts.record("gap checked");
            let is_true = match bound {
                // The report of a lapse takes time to arrive, which shifts the gap.
                SpanBound::AtLeast => {
                    let pause_ms = open.longest_pause_ms(gap.from_ms - ttl_ms, to_ms);
                    pause_ms.saturating_add(CLOCK_ERROR_MS) >= to_ms - gap.from_ms
                }
                // The response to the last renewal may have been lost. A primary can also fail
                // before its gate has opened, or serve on promises until just before the election.
                SpanBound::AtMost => {
                    let open_ms = open.last_before(to_ms - CLOCK_ERROR_MS).max(before.from_ms);
                    open_ms + ttl_ms >= gap.from_ms && open_ms <= gap.from_ms + 4 * ttl_ms
                }
                SpanBound::Unknown => true,
            };
            assert!(is_true, "the gates contradict {gap:?} in {spans:#?}");
        }
    }
}
