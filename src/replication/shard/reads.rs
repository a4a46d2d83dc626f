//! Consistent reads on replicas, using a variant of Raft's read index.
//!
//! A replica must determine whether its data is recent enough for a read. It notes the time on its
//! own clock and requests the primary's log position. Every write acknowledged before that time is
//! at or below the returned position. Once the replica has applied that position, it can serve any
//! read that requires the writes up to that time.
//!
//! Clocks of different machines are never compared. Staleness is not inferred from the age of the
//! last write. A replica of an idle group therefore counts as current although its last write is
//! old. A lagging replica of a busy group counts as stale, although it has just applied a write.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::time::Duration;

use crate::base::text::excerpt;
use crate::base::{Error, LocalTime, Result};
use crate::ledger::replication::{GroupId, LogPosition};

/// Number of responses retained per group. A replica that always lags slightly is always behind the
/// position in the latest response. Such a replica can still serve a read if it has applied the
/// position in an older response that is recent enough.
const MAX_RESPONSES: usize = 8;
/// Maximum staleness bound, in seconds.
const MAX_STALENESS_S: f64 = 86_400.0;

/// Consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadLevel {
    /// Sees every write that was acknowledged before the read started.
    Strong,
    /// Sees every write that was acknowledged at least this long before the read.
    Bounded(Duration),
    /// Sees whatever the replica has applied.
    Eventual,
}

/// A read in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadTicket {
    /// Start time on this node's monotonic clock.
    pub started: LocalTime,
    /// Consistency level.
    pub level: ReadLevel,
}

impl ReadLevel {
    /// Parses `strong`, `bounded_staleness:<seconds>` or `eventual`.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], quoting the value (SQLSTATE 22023).
    pub fn parse(text: &str) -> Result<ReadLevel> {
        let bound = || {
            let seconds: f64 = text.strip_prefix("bounded_staleness:")?.trim().parse().ok()?;
            (seconds > 0.0 && seconds <= MAX_STALENESS_S).then(|| Duration::from_secs_f64(seconds))
        };
        match text {
            "strong" => Ok(ReadLevel::Strong),
            "eventual" => Ok(ReadLevel::Eventual),
            _ => bound().map(ReadLevel::Bounded).ok_or_else(|| {
                let forms = "strong, bounded_staleness:<seconds up to 86400> or eventual";
                let text = excerpt(text);
                Error::invalid("read_consistency", format_args!("{text:?} is not one of {forms}"))
            }),
        }
    }
}

/// Formats the level in the syntax of [`ReadLevel::parse`].
impl std::fmt::Display for ReadLevel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ReadLevel::Strong => f.write_str("strong"),
            ReadLevel::Bounded(bound) => write!(f, "bounded_staleness:{}", bound.as_secs_f64()),
            ReadLevel::Eventual => f.write_str("eventual"),
        }
    }
}

/// Whether a replica may serve a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadDecision {
    /// Serve the read now.
    Serve,
    /// Serve the read after applying the log up to this position.
    Wait(LogPosition),
    /// No read-index response is recent enough. Send a request, or wait for the next response.
    Request,
    /// Forward the read to the primary.
    Forward,
}

/// A read-index response from a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReadIndexEntry {
    /// Send time of the request, on this replica's clock.
    sent_at: LocalTime,
    position: LogPosition,
    /// Revision of the primary's routing table. The response is usable only once the local table
    /// has reached this revision, because a shard may have migrated away.
    rev: u64,
}

/// Recent read-index responses, by group ID.
#[derive(Debug, Default)]
pub struct ReadIndexCache {
    entries: BTreeMap<GroupId, VecDeque<ReadIndexEntry>>,
}

impl ReadIndexCache {
    /// Records the primary's response to a read-index request sent at `sent_at`.
    pub fn record(&mut self, group: GroupId, sent_at: LocalTime, position: LogPosition, rev: u64) {
        let entries = self.entries.entry(group).or_default();
        // Responses can arrive out of order.
        let index = entries.partition_point(|entry| entry.sent_at < sent_at);
        entries.insert(index, ReadIndexEntry { sent_at, position, rev });
        while entries.len() > MAX_RESPONSES {
            entries.pop_front();
        }
    }

    /// Decides whether to serve a read. The replica has applied the log up to `applied`, and its
    /// routing table is at revision `rev`.
    ///
    /// `gained_at` is when the replica last saw the group gain shards. Responses to earlier
    /// requests are ignored, because their positions may not cover the migrated data.
    pub fn decide(
        &self,
        (group, gained_at): (GroupId, LocalTime),
        ticket: ReadTicket,
        now: LocalTime,
        applied: LogPosition,
        rev: u64,
    ) -> ReadDecision {
        let since = match ticket.level {
            ReadLevel::Eventual => return ReadDecision::Serve,
            ReadLevel::Strong => ticket.started,
            ReadLevel::Bounded(bound) => LocalTime(now.0.saturating_sub(bound)),
        };
        let entries = self.entries.get(&group).into_iter().flatten();
        let since = since.max(gained_at);
        let mut recent = entries.filter(|entry| entry.sent_at >= since && entry.rev <= rev);
        // The oldest response that is recent enough has the lowest position.
        let Some(first) = recent.next() else { return ReadDecision::Request };
        if applied >= first.position {
            ReadDecision::Serve
        } else {
            ReadDecision::Wait(first.position)
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn parses_read_levels_and_quotes_invalid_ones() {
        let bounded = ReadLevel::Bounded(Duration::from_millis(1_500));
        assert_eq!(ReadLevel::parse("bounded_staleness:1.5").unwrap(), bounded);
        assert_eq!(ReadLevel::parse("strong").unwrap(), ReadLevel::Strong);
        for invalid in ["", "Strong", "bounded_staleness:", "bounded_staleness:-1", "session"] {
            let error = ReadLevel::parse(invalid).unwrap_err();
            assert!(error.message().contains(&format!("{invalid:?}")), "{error}");
        }
    }

    #[test]
    fn replica_serves_reads_only_when_recent_enough() {
        let mut entries = ReadIndexCache::default();
        let second = |seconds| LocalTime(Duration::from_secs(seconds));
        let group = GroupId(1);
        let ticket = |level| ReadTicket { started: second(10), level };
        let at = |offset| LogPosition { epoch: 2, offset };
        let decide = |entries: &ReadIndexCache, level, now, applied, rev| {
            entries.decide((group, second(0)), ticket(level), now, at(applied), rev)
        };
        let bounded = ReadLevel::Bounded(Duration::from_secs(2));
        assert_eq!(decide(&entries, bounded, second(10), 99, 5), ReadDecision::Request);
        entries.record(group, second(9), at(50), 5);
        entries.record(group, second(8), at(40), 5);
        assert_eq!(decide(&entries, bounded, second(10), 45, 5), ReadDecision::Serve);
        assert_eq!(
            decide(&entries, bounded, second(10), 45, 4),
            ReadDecision::Request,
            "stale routing table"
        );
        assert_eq!(decide(&entries, bounded, second(11), 45, 5), ReadDecision::Wait(at(50)));
        assert_eq!(decide(&entries, ReadLevel::Strong, second(11), 99, 5), ReadDecision::Request);

        let diverged = LogPosition { epoch: 1, offset: 99 };
        assert_eq!(
            entries.decide((group, second(0)), ticket(bounded), second(10), diverged, 5),
            ReadDecision::Wait(at(40))
        );
        let after_migration = entries.decide(
            (group, second(9) + Duration::from_micros(1)),
            ticket(bounded),
            second(10),
            at(99),
            5,
        );
        assert_eq!(
            after_migration,
            ReadDecision::Request,
            "the response may predate the migrated data"
        );
        entries.record(group, second(10), at(60), 5);
        assert_eq!(decide(&entries, ReadLevel::Strong, second(12), 60, 5), ReadDecision::Serve);
        assert_eq!(decide(&entries, ReadLevel::Eventual, second(99), 0, 0), ReadDecision::Serve);
    }
}
