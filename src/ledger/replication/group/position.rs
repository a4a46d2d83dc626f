//! Positions in the host's replication log, and their history over time.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Sub;
use std::time::Duration;

use serde::Serialize;

use crate::base::tagged::{Decode, Encode};

/// Maximum number of samples in a [`PositionHistory`].
const SAMPLES_MAX: usize = 32;

/// A position in the host's replication log. Positions are ordered by epoch, then by offset.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize,
)]
pub struct LogPosition {
    /// Epoch of the primary that wrote the last record; 0 if the record predates the group.
    #[n(0)]
    pub epoch: u64,
    /// Offset of the end of the log, in the host's own unit, such as bytes or records.
    #[n(1)]
    pub offset: u64,
}

/// Formats the position as `epoch:offset`.
impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.epoch, self.offset)
    }
}

/// What a replica reports about its log. The variants are in ascending order of preference for
/// becoming primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaPosition {
    /// A full resynchronization has started to replace the data, and has not finished.
    #[n(0)]
    Resyncing,
    /// The replica has no data.
    #[n(1)]
    Empty,
    /// The replica has data, but cannot determine its offset.
    #[n(2)]
    Unknown {
        /// Epoch of the last record, if that is known. It can show that the data is foreign or
        /// stale.
        #[n(0)]
        epoch: Option<u64>,
    },
    /// The log ends at this position. Offset 0 is an ordinary position.
    #[n(3)]
    At(#[n(0)] LogPosition),
}

impl ReplicaPosition {
    /// Returns the end of the log, if it is known.
    pub fn log(self) -> Option<LogPosition> {
        match self {
            ReplicaPosition::At(position) => Some(position),
            _ => None,
        }
    }

    /// Returns the epoch of the last record, if it is known.
    pub fn epoch(self) -> Option<u64> {
        match self {
            ReplicaPosition::At(position) => Some(position.epoch),
            ReplicaPosition::Unknown { epoch } => epoch,
            ReplicaPosition::Resyncing | ReplicaPosition::Empty => None,
        }
    }

    /// Returns whether the position identifies exactly what the replica holds, so that an election
    /// can compare it with other positions.
    pub fn is_exact(self) -> bool {
        matches!(self, ReplicaPosition::Empty | ReplicaPosition::At(_))
    }
}

impl fmt::Display for ReplicaPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReplicaPosition::Resyncing => f.write_str("resyncing"),
            ReplicaPosition::Empty => f.write_str("no data"),
            ReplicaPosition::Unknown { epoch: None } => f.write_str("unknown"),
            ReplicaPosition::Unknown { epoch: Some(epoch) } => write!(f, "{epoch}:unknown"),
            ReplicaPosition::At(position) => position.fmt(f),
        }
    }
}

/// Timestamped samples of a primary's position, used to convert a replica's position into a time
/// lag. `T` is a reading of the caller's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PositionHistory<T> {
    /// Samples as (time, position), ascending in both.
    #[n(0)]
    samples: VecDeque<(T, LogPosition)>,
}

impl<T: Copy + Ord + Sub<Output = Duration>> PositionHistory<T> {
    /// Records that the primary's log ended at `position` at time `now`.
    pub fn push(&mut self, now: T, position: LogPosition) {
        // While the log is idle, its position repeats. Keep only the first and the last of those
        // samples.
        if self.samples.iter().nth_back(1).is_some_and(|(_, earlier)| *earlier == position) {
            self.samples.pop_back();
        }
        self.samples.push_back((now, position));
        if self.samples.len() > SAMPLES_MAX {
            // Removing a sample leaves a time gap between its two neighbours. Remove the sample for
            // which that gap is smallest relative to the sample's age. Recent samples thus stay
            // dense, and the relative error is similar for short and for long lags.
            let time = |index: usize| self.samples[index].0;
            let relative_gap = |index: &usize| {
                let gap = (time(index + 1) - time(index - 1)).as_micros();
                (gap << 16) / ((now - time(*index)).as_micros() + 1)
            };
            if let Some(index) = (1..SAMPLES_MAX).min_by_key(relative_gap) {
                self.samples.remove(index);
            }
        }
    }

    /// Discards the samples that are older than `max_age`, except for the latest of them.
    pub fn forget_older_than(&mut self, max_age: Duration, now: T) {
        while self.samples.get(1).is_some_and(|(at, _)| now - *at > max_age) {
            self.samples.pop_front();
        }
    }

    /// Discards the samples up to `position`, except for the latest of them.
    pub fn forget_up_to(&mut self, position: LogPosition) {
        while self.samples.get(1).is_some_and(|(_, next)| *next <= position) {
            self.samples.pop_front();
        }
    }

    /// Returns the latest sample.
    pub fn last(&self) -> Option<(T, LogPosition)> {
        self.samples.back().copied()
    }

    /// Returns the time of the first sample that a replica at `position` has not reached. The
    /// replica has been behind at least since then.
    pub fn behind_since(&self, position: Option<LogPosition>) -> Option<T> {
        self.samples.iter().find(|(_, sample)| Some(*sample) > position).map(|(at, _)| *at)
    }

    /// Returns the time of the last sample that a replica at `position` has reached. The replica
    /// has every write from before then.
    pub fn caught_up_at(&self, position: Option<LogPosition>) -> Option<T> {
        self.samples.iter().rfind(|(_, sample)| Some(*sample) <= position).map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn at(offset: u64) -> LogPosition {
        LogPosition { epoch: 1, offset }
    }

    #[test]
    fn idle_primary_causes_no_lag() {
        let mut history = PositionHistory::default();
        (0..1_000).for_each(|now| history.push(ms(now), at(7)));
        history.push(ms(1_000), at(8));
        assert_eq!(history.caught_up_at(Some(at(7))), Some(ms(999)));
        assert_eq!(history.behind_since(Some(at(7))), Some(ms(1_000)));
        assert_eq!(history.behind_since(None), Some(ms(0)));
    }

    #[test]
    fn thinned_history_brackets_the_true_lag() {
        let mut history = PositionHistory::default();
        (0..=10_000).for_each(|now| history.push(ms(now), at(now)));
        assert_eq!(history.samples.len(), SAMPLES_MAX);
        for lag in [10, 100, 1_000, 5_000] {
            let position = Some(at(10_000 - lag));
            let at_most = history
                .caught_up_at(position)
                .map_or(u64::MAX, |at| 10_000 - at.as_millis() as u64);
            let at_least =
                history.behind_since(position).map_or(0, |at| 10_000 - at.as_millis() as u64);
            assert!((lag..=2 * lag).contains(&at_most), "{lag}: {at_most}");
            assert!((lag / 2..=lag).contains(&at_least), "{lag}: {at_least}");
        }
    }
}
