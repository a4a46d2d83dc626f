//! Adds finished runs and skipped ticks to a schedule's history, to the counters and to the digest.

use std::collections::BTreeMap;

use super::super::component::ComponentContext;
use super::RUN_RECORDS;
use super::apply::truncate_message;
use super::obstacle::StartCheck;
use super::op::SkipReason;
use super::reports::trim_details;
use super::state::{HISTORY_MAX, HistoryRecord, OrchestratorState, RunState};

impl HistoryRecord {
    /// Returns the record of `count` ticks up to `tick_ms` that were skipped without a run.
    pub(super) fn skipped(
        (target, tick_ms): (&str, i64),
        count: u64,
        reason: SkipReason,
        now_ms: i64,
    ) -> HistoryRecord {
        let is_missed =
            matches!(reason, SkipReason::Misfire | SkipReason::Deadline | SkipReason::WindowClosed);
        HistoryRecord {
            run: None,
            target: target.to_owned(),
            tick_ms,
            count,
            state: if is_missed { RunState::Missed } else { RunState::Skipped },
            reason: reason.as_str().to_owned(),
            attempt: 0,
            token: None,
            node: None,
            key: None,
            started_ms: None,
            ended_ms: now_ms,
            tasks: BTreeMap::new(),
            task_details: None,
        }
    }
}

impl OrchestratorState {
    /// Mixes an event into the history digest.
    pub(super) fn update_history_digest(&mut self, schedule: &str, target: &str, words: [u64; 5]) {
        let mut mix = |word: u64| {
            // Folded multiplication, as in wyhash.
            let product = u128::from(self.history_digest ^ word ^ 0x9e37_79b9_7f4a_7c15)
                * u128::from(0xe703_7ed1_a0b4_28dbu64);
            self.history_digest = (product as u64) ^ ((product >> 64) as u64).rotate_left(29);
        };
        for text in [schedule, target] {
            mix(text.len() as u64);
            for chunk in text.as_bytes().chunks(8) {
                let mut word = [0; 8];
                word[..chunk.len()].copy_from_slice(chunk);
                mix(u64::from_le_bytes(word));
            }
        }
        words.into_iter().for_each(mix);
    }

    /// Adds a record to the counters and the history digest.
    pub(super) fn count_result(&mut self, schedule: &str, record: &HistoryRecord) {
        match record.state {
            RunState::Succeeded => self.counts.succeeded += 1,
            RunState::Cancelled => self.counts.cancelled += 1,
            RunState::Skipped => {
                self.counts.skipped = self.counts.skipped.saturating_add(record.count);
                self.counts.reasons.locked += u64::from(record.run.is_some());
            }
            RunState::Missed => {
                self.counts.missed = self.counts.missed.saturating_add(record.count)
            }
            state => {
                self.counts.failed += 1;
                self.counts.stuck += u64::from(state == RunState::Stuck);
            }
        }
        let words = [
            record.tick_ms as u64,
            record.run.unwrap_or(0),
            u64::from(record.attempt),
            record.token.map_or(0, |token| token.0),
            record.state as u64,
        ];
        self.update_history_digest(schedule, &record.target, words);
    }

    pub(super) fn add_to_history(&mut self, schedule: &str, record: HistoryRecord) {
        self.count_result(schedule, &record);
        let Some(entry) = self.schedules.get_mut(schedule) else { return };
        if entry.history.len() == HISTORY_MAX
            && let Some(evicted) = entry.history.pop_front()
        {
            if let Some(run) = evicted.run {
                self.finished.remove(&run);
            }
            entry.is_history_truncated = true;
        }
        if let Some(run) = record.run {
            self.finished.insert(run, schedule.to_owned());
        }
        entry.history.push_back(record);
        trim_details(&mut entry.history);
    }

    /// Records ticks that were skipped for `reason`. If they were missed, also records why.
    pub(super) fn record_skipped(
        &mut self,
        schedule: &str,
        mut record: HistoryRecord,
        reason: SkipReason,
        cx: &mut ComponentContext<'_>,
    ) {
        self.counts.reasons.count(reason, record.count);
        let Some(entry) = self.schedules.get(schedule) else { return };
        let is_in_pause = self.is_missed_in_pause(entry, &record);
        if record.state != RunState::Missed || cx.common.level < RUN_RECORDS {
            if !is_in_pause {
                self.record_result(schedule, &record, cx.common.level);
            }
            return self.add_to_history(schedule, record);
        }
        let (cause, is_intended) =
            StartCheck::new(self, entry, cx.now).cause_of_miss(&record.target, record.tick_ms);
        record.reason = truncate_message(&format!("{}: {cause}", record.reason));
        if !is_intended && !is_in_pause {
            self.record_result(schedule, &record, cx.common.level);
            self.deliver_failure(schedule, &record, cx);
        }
        let earlier = self.take_same_miss(schedule, &record);
        self.add_to_history(schedule, record);
        if let Some(record) = self.schedules.get_mut(schedule).and_then(|e| e.history.back_mut()) {
            record.count = record.count.saturating_add(earlier);
        }
    }

    /// Removes a node's latest record if it says the same as `missed`, and returns its number of
    /// ticks. A node that stays down would otherwise displace the runs of all others.
    fn take_same_miss(&mut self, schedule: &str, missed: &HistoryRecord) -> u64 {
        let Some(entry) = self.schedules.get_mut(schedule).filter(|e| e.is_per_node()) else {
            return 0;
        };
        let history = &mut entry.history;
        let latest = history.iter().rposition(|record| record.target == missed.target);
        let same =
            latest.filter(|at| history[*at].run.is_none() && history[*at].reason == missed.reason);
        same.and_then(|at| history.remove(at)).map_or(0, |record| record.count)
    }
}
