//! The *outbox*: one row for each request whose outcome is not yet certain.
//!
//! Each row has a *lane*, which limits how many of its requests are in flight. The others wait
//! here, oldest first. A request's timeout starts only when it is sent, so a backlog cannot make
//! requests time out and cause still more requests.

use std::collections::{BTreeMap, BTreeSet};

use super::cleanup::CLEANUPS_IN_FLIGHT_MAX;
use super::overwrites::Target;
use super::waits::{QueueId, Slot};
use super::{AcquireId, Effect, Step, Submission};
use crate::base::{Moment, SessionId};
use crate::ledger::{Op, Request};

/// A slow renewal does not delay the next one, up to this many.
pub(super) const RENEWALS_IN_FLIGHT_MAX: usize = 3;
/// Few enough that the leader of a fleet works off the cancellations of one timeout in a few
/// commits, and enough that a server with hundreds of groups needs only a few round trips.
const CAMPAIGNS_IN_FLIGHT_MAX: usize = 16;

/// Identifies a row. For a lock request, it is also the ID by which the ledger knows the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node::session) struct RowId(pub(super) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Has no limit. It is for requests that are bounded by the calls that wait for them.
    Direct,
    Renewal,
    /// The requests of gates. A node may have thousands, which all lose their leases in one outage.
    Campaign,
    /// Releases and cancellations for which no call waits.
    Cleanup,
    Overwrite(Target),
}

impl Lane {
    pub(super) fn limit(self) -> usize {
        match self {
            Lane::Direct => usize::MAX,
            Lane::Renewal => RENEWALS_IN_FLIGHT_MAX,
            Lane::Campaign => CAMPAIGNS_IN_FLIGHT_MAX,
            Lane::Cleanup => CLEANUPS_IN_FLIGHT_MAX,
            Lane::Overwrite(_) => 1,
        }
    }
}

/// Why a request was made, which decides what its response means.
#[derive(Clone, Debug)]
pub(super) enum Purpose {
    /// The response only goes to the caller.
    Plain,
    Renewal,
    Slot(Slot),
    /// A lock request that is being cancelled. Until it ends, it counts as a slot of its queue.
    Withdrawn(QueueId),
    /// Prepares the grant of `request` for a wait that has claimed it.
    Refresh {
        wait: AcquireId,
        request: RowId,
    },
    /// Passes an inherited lock to the session's own `request`.
    HandOver {
        request: RowId,
    },
    /// A release, a cancellation or a deregistration, which is repeated until the ledger responds.
    Cleanup,
    /// Gets a new sequence number up to `retries` more times if other requests overtake it.
    Overwrite {
        retries: u32,
        is_trim: bool,
    },
    /// Uses up the sequence number of an overwrite that has failed.
    Void {
        seq: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RowState {
    /// Waits for room in its lane.
    Unsent,
    Sent,
    /// Has failed, and waits for the next successful renewal.
    Failed,
}

pub(super) struct Row<C> {
    pub(super) op: Op,
    pub(super) lane: Lane,
    pub(super) purpose: Purpose,
    /// Receives the first result, even if the request is then repeated.
    pub(super) caller: Option<C>,
    pub(super) state: RowState,
    /// When the row entered its state. For a row with a response, that is its send time.
    pub(super) since: Moment,
}

impl<C> Row<C> {
    pub(super) fn new(op: Op, lane: Lane, purpose: Purpose) -> Row<C> {
        Row { op, lane, purpose, caller: None, state: RowState::Unsent, since: Moment::default() }
    }

    pub(super) fn with_caller(self, caller: C) -> Row<C> {
        Row { caller: Some(caller), ..self }
    }

    fn send(&mut self, step: &mut Step<C>, session: SessionId, id: RowId) {
        (self.state, self.since) = (RowState::Sent, step.now);
        let seq = if let Purpose::Void { seq } = self.purpose { seq } else { 0 };
        step.effects.push(Effect::Submit(Submission {
            row: id,
            request: Request { session, seq, op: self.op.clone() },
            // With a number, a retry leaves no copy behind that could undo a later request.
            needs_seq: match self.purpose {
                Purpose::Overwrite { .. } => true,
                Purpose::Refresh { .. } => self.op.overwrites(),
                _ => false,
            },
            needs_receipt: self.lane == Lane::Campaign && matches!(self.purpose, Purpose::Slot(_)),
            is_trim: matches!(self.purpose, Purpose::Overwrite { is_trim: true, .. }),
        }));
    }
}

/// An index of the rows of one lane.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct LaneRows {
    pub(super) in_flight: usize,
    pub(super) unsent: BTreeSet<RowId>,
    pub(super) failed: BTreeSet<RowId>,
}

pub(super) struct Outbox<C> {
    /// The ledger session of all rows, or 0. Only answers to callers are awaited beyond its end.
    pub(super) session: SessionId,
    pub(super) rows: BTreeMap<RowId, Row<C>>,
    /// Has an entry for each lane with a row, except for [`Lane::Direct`].
    pub(super) lanes: BTreeMap<Lane, LaneRows>,
}

impl<C> Outbox<C> {
    pub(super) fn new() -> Outbox<C> {
        Outbox { session: SessionId(0), rows: BTreeMap::new(), lanes: BTreeMap::new() }
    }

    /// Adds a row, and sends it if its lane has room.
    pub(super) fn push(&mut self, step: &mut Step<C>, id: RowId, mut row: Row<C>) {
        let lane = row.lane;
        if lane == Lane::Direct {
            row.send(step, self.session, id);
            self.rows.insert(id, row);
            return;
        }
        self.rows.insert(id, Row { state: RowState::Unsent, since: step.now, ..row });
        self.lanes.entry(lane).or_default().unsent.insert(id);
        self.fill(step, lane);
    }

    /// Adds a row that has failed, and is to be sent again by [`Outbox::retry`].
    pub(super) fn push_failed(&mut self, id: RowId, row: Row<C>) {
        debug_assert!(row.lane != Lane::Direct, "retries are limited");
        self.lanes.entry(row.lane).or_default().failed.insert(id);
        self.rows.insert(id, Row { state: RowState::Failed, ..row });
    }

    /// Removes a row. If it was in flight, the caller must then [fill](Outbox::fill) its lane.
    pub(super) fn take(&mut self, id: RowId) -> Option<Row<C>> {
        let row = self.rows.remove(&id)?;
        if let Some(rows) = self.lanes.get_mut(&row.lane) {
            match row.state {
                RowState::Unsent => _ = rows.unsent.remove(&id),
                RowState::Sent => rows.in_flight -= 1,
                RowState::Failed => _ = rows.failed.remove(&id),
            }
            if *rows == LaneRows::default() {
                self.lanes.remove(&row.lane);
            }
        }
        Some(row)
    }

    /// Sends the oldest rows of a lane, for as long as it has room.
    pub(super) fn fill(&mut self, step: &mut Step<C>, lane: Lane) {
        let Some(rows) = self.lanes.get_mut(&lane) else { return };
        while rows.in_flight < lane.limit()
            && let Some(id) = rows.unsent.pop_first()
            && let Some(row) = self.rows.get_mut(&id)
        {
            rows.in_flight += 1;
            row.send(step, self.session, id);
        }
    }

    /// Frees the room of a request that the ledger has queued, because it may wait there for ever.
    pub(super) fn leave_lane(&mut self, step: &mut Step<C>, id: RowId) {
        let Some(row) = self.take(id) else { return };
        debug_assert!(row.state == RowState::Sent, "only a request in flight has a receipt");
        let lane = row.lane;
        self.rows.insert(id, Row { lane: Lane::Direct, ..row });
        self.fill(step, lane);
    }

    /// Sends the failed rows of a lane again, if `is_ready` agrees.
    pub(super) fn retry(&mut self, step: &mut Step<C>, lane: Lane, is_ready: impl Fn(&Op) -> bool) {
        let Some(rows) = self.lanes.get_mut(&lane) else { return };
        rows.failed.retain(|id| {
            let Some(row) = self.rows.get_mut(id).filter(|row| is_ready(&row.op)) else {
                return true;
            };
            row.state = RowState::Unsent;
            rows.unsent.insert(*id);
            false
        });
        self.fill(step, lane);
    }

    pub(super) fn in_flight(&self, lane: Lane) -> usize {
        self.lanes.get(&lane).map_or(0, |rows| rows.in_flight)
    }

    /// Returns the rows that wait for room in a lane, oldest first.
    pub(super) fn unsent(&self, lane: Lane) -> impl Iterator<Item = (RowId, &Row<C>)> {
        let ids = self.lanes.get(&lane).into_iter().flat_map(|rows| &rows.unsent);
        ids.filter_map(|id| Some((*id, self.rows.get(id)?)))
    }

    /// Sends all cleanups and campaigns at once, because the node may be about to stop.
    pub(super) fn flush(&mut self, step: &mut Step<C>) {
        for lane in [Lane::Campaign, Lane::Cleanup] {
            let Some(rows) = self.lanes.get(&lane) else { continue };
            let ids: Vec<RowId> = rows.failed.iter().chain(&rows.unsent).copied().collect();
            for id in ids {
                if let Some(row) = self.take(id) {
                    self.push(step, id, Row { lane: Lane::Direct, ..row });
                }
            }
        }
    }

    /// Drops all rows, and returns the callers of those that were never sent. A request in flight
    /// may have taken effect, so its caller still gets the response.
    pub(super) fn clear(&mut self) -> Vec<C> {
        let mut unsent = Vec::new();
        self.lanes.clear();
        self.rows.retain(|_, row| {
            (row.lane, row.purpose) = (Lane::Direct, Purpose::Plain);
            unsent.extend(row.caller.take_if(|_| row.state != RowState::Sent));
            row.caller.is_some()
        });
        unsent
    }
}
