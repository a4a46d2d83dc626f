//! What holds after every step of a holder. Only debug builds check it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;

use super::outbox::{Lane, LaneRows, Purpose, RowState};
use super::{Holder, Phase, Step};

/// The checks visit every row and wait, so they would make a large test quadratic.
const CHECKED_MAX: usize = 100;

impl<C> Holder<C> {
    pub(super) fn check_invariants(&self, step: &Step<C>) {
        let is_closed = matches!(self.phase, Phase::Closed);
        assert_eq!(step.published.is_closed.load(SeqCst), is_closed);
        assert!(is_closed || step.published.id.load(SeqCst) == self.id().0, "the ID is published");
        assert!(is_closed || self.open().is_some() == (self.id().0 != 0), "open means an ID");
        assert!(self.refusal.is_none() || self.waits.is_empty(), "a refusal ends all waits");
        assert!(!is_closed || self.refusal.is_some(), "a closed session refuses waits");
        if let Some(open) = self.open() {
            let has_query = open.unconfirmed.due_ns != u64::MAX;
            assert_eq!(has_query, !open.unconfirmed.releases.is_empty(), "releases are confirmed");
            assert_eq!(open.delays.by_token.len(), open.delays.timers.len(), "a delay has a timer");
        }
        if self.outbox.rows.len() + self.waits.len() <= CHECKED_MAX {
            self.check_outbox();
            self.check_queues();
            self.check_waits();
        }
    }

    fn check_outbox(&self) {
        let mut lanes = BTreeMap::<Lane, LaneRows>::new();
        for (id, row) in &self.outbox.rows {
            let is_plain = matches!(row.purpose, Purpose::Plain);
            assert!(self.id().0 != 0 || is_plain, "only answers outlive a ledger session");
            assert!(row.state != RowState::Failed || row.caller.is_none(), "a failure ends a call");
            if row.lane == Lane::Direct {
                assert_eq!(row.state, RowState::Sent);
                continue;
            }
            let rows = lanes.entry(row.lane).or_default();
            match row.state {
                RowState::Unsent => _ = rows.unsent.insert(*id),
                RowState::Sent => rows.in_flight += 1,
                RowState::Failed => _ = rows.failed.insert(*id),
            }
        }
        assert_eq!(lanes, self.outbox.lanes, "the lanes index the rows");
        for (lane, rows) in lanes {
            assert!(rows.in_flight <= lane.limit(), "{lane:?} keeps its limit");
            assert!(rows.unsent.is_empty() || rows.in_flight == lane.limit(), "{lane:?} is filled");
            if matches!(lane, Lane::Overwrite(_)) {
                assert!(rows.failed.len() + rows.in_flight <= 1, "nothing passes a void");
            }
        }
    }

    fn check_queues(&self) {
        let purposes = || self.outbox.rows.iter().map(|(id, row)| (id, &row.purpose));
        for (row, purpose) in purposes() {
            match purpose {
                Purpose::Slot(slot) => assert!(self.queues[&slot.queue].slots.contains(row)),
                Purpose::Withdrawn(queue) => assert!(self.queues.contains_key(queue)),
                _ => {}
            }
        }
        for (id, queue) in &self.queues {
            let is_withdrawn =
                |purpose: &Purpose| matches!(purpose, Purpose::Withdrawn(q) if q == id);
            assert_eq!(queue.withdrawn, purposes().filter(|(_, p)| is_withdrawn(p)).count());
            assert!(queue.slots.iter().all(|row| self.outbox.rows.contains_key(row)));
            assert!(queue.waits.iter().all(|wait| self.waits[wait].queue == *id));
            assert!(!queue.waits.is_empty() || queue.withdrawn > 0, "an empty queue is removed");
            assert!(queue.slots.len() <= queue.waits.len(), "every grant finds a wait");
            let room = id.slots_max().checked_sub(queue.withdrawn);
            assert!(room.is_some_and(|room| queue.slots.len() <= room), "slots are bounded");
            let wanted = room.map(|room| room.min(queue.waits.len()));
            let may_rest = queue.is_paused || self.open().is_none();
            assert!(may_rest || wanted == Some(queue.slots.len()), "every queue asks the ledger");
        }
    }

    fn check_waits(&self) {
        for (id, wait) in &self.waits {
            let is_queued = self.queues.get(&wait.queue).is_some_and(|q| q.waits.contains(id));
            assert!(is_queued != wait.claim.is_some(), "a wait is queued, or claims a grant");
            assert_eq!(self.timers.contains(&(wait.due_ns, *id)), wait.due_ns != u64::MAX);
            let can_time_out = wait.request.outlasts_outages && wait.request.timeout.is_some();
            let is_near = wait.request.timeout.is_some_and(|time| time.as_secs() < 1 << 30);
            assert!(!(can_time_out && is_near) || wait.due_ns != u64::MAX, "a timeout has a timer");
            if let Some(claim) = &wait.claim {
                let is_its = |purpose: &&Purpose| match purpose {
                    Purpose::Refresh { request, .. } => *request == claim.request,
                    _ => false,
                };
                let refreshes = self.outbox.rows.values().map(|row| &row.purpose).filter(is_its);
                assert!(claim.pending > 0 && claim.pending == refreshes.count(), "a claim moves");
            }
        }
        let has_wait =
            |(due_ns, id): &(u64, _)| self.waits.get(id).is_some_and(|w| w.due_ns == *due_ns);
        assert!(self.timers.iter().all(has_wait), "no timer outlives its wait");
    }
}
