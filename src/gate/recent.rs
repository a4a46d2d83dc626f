//! Sliding-window statistics for gate status.

use std::collections::VecDeque;

const MINUTE_NS: u64 = 60_000_000_000;
/// Number of minutes of history that a [`RecentCount`] keeps.
const MINUTES: usize = 60;

/// Minimum over the last one to two minutes.
#[derive(Debug, Default)]
pub(super) struct RecentMin {
    /// Start of the current minute.
    minute_start_ns: u64,
    current: Option<u64>,
    /// Minimum of the previous minute.
    previous: Option<u64>,
}

impl RecentMin {
    pub(super) fn record(&mut self, value: u64, now_ns: u64) {
        let minutes = now_ns.saturating_sub(self.minute_start_ns) / MINUTE_NS;
        if minutes > 0 {
            self.previous = self.current.take().filter(|_| minutes == 1);
            self.minute_start_ns += minutes * MINUTE_NS;
        }
        self.current = Some(self.current.map_or(value, |lowest| lowest.min(value)));
    }

    pub(super) fn get(&self, now_ns: u64) -> Option<u64> {
        match now_ns.saturating_sub(self.minute_start_ns) / MINUTE_NS {
            0 => self.current.into_iter().chain(self.previous).min(),
            1 => self.current,
            _ => None,
        }
    }
}

/// Per-minute `(time, total)` samples of a cumulative counter.
#[derive(Debug, Default)]
pub(super) struct RecentCount(VecDeque<(u64, u64)>);

impl RecentCount {
    /// Records a sample, at most once a minute.
    pub(super) fn record(&mut self, total: u64, now_ns: u64) {
        if self.0.back().is_some_and(|(at, _)| now_ns.saturating_sub(*at) < MINUTE_NS) {
            return;
        }
        if self.0.len() > MINUTES {
            self.0.pop_front();
        }
        self.0.push_back((now_ns, total));
    }

    /// Returns the counter's increase over the last `minutes`. `total` is the counter's current
    /// value. Samples are a minute apart, so the result may cover up to one extra minute.
    pub(super) fn within(&self, minutes: u64, total: u64, now_ns: u64) -> u64 {
        let since_ns = now_ns.saturating_sub(minutes * MINUTE_NS);
        let before = self.0.iter().rev().find(|(at, _)| *at <= since_ns).or(self.0.front());
        total - before.map_or(0, |(_, total)| *total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minimum_expires_after_two_minutes() {
        let (mut lowest, start) = (RecentMin::default(), 1_000 * MINUTE_NS);
        lowest.record(5, start);
        lowest.record(7, start + 1);
        assert_eq!(lowest.get(start + 2), Some(5));
        lowest.record(9, start + MINUTE_NS);
        assert_eq!(lowest.get(start + MINUTE_NS), Some(5));
        assert_eq!(lowest.get(start + 2 * MINUTE_NS), Some(9));
        assert_eq!(lowest.get(start + 3 * MINUTE_NS), None);
        lowest.record(8, start + 9 * MINUTE_NS);
        assert_eq!(lowest.get(start + 9 * MINUTE_NS), Some(8));
    }

    #[test]
    fn count_covers_the_requested_window() {
        let (mut count, start) = (RecentCount::default(), 1_000 * MINUTE_NS);
        for minute in 0..200 {
            count.record(minute * 10, start + minute * MINUTE_NS);
            count.record(minute * 10 + 5, start + minute * MINUTE_NS + 1);
        }
        let now_ns = start + 199 * MINUTE_NS + 2;
        assert_eq!(count.within(1, 1_995, now_ns), 15);
        assert_eq!(count.within(60, 1_995, now_ns), 605);
        assert!(count.0.len() <= MINUTES + 1);
        assert_eq!(RecentCount::default().within(60, 3, now_ns), 3);
    }
}
