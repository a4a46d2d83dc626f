//! Decides when the driver asks for the targets of an `each_target` schedule.
//!
//! A run starts from a recent listing, because its target may have moved. A schedule that has
//! nothing to start causes no listing between its ticks.

use crate::ledger::schedules::TargetListing;
use crate::ledger::schedules::calendar::Calendar;

/// Time that a worker gets to answer, in ms. The next worker is asked after that.
const TIMEOUT_MS: u64 = 5_000;
/// Age up to which a listing serves a tick that came after it, in ms.
const TICK_AGE_MAX_MS: u64 = 1_000;
/// Age up to which it serves any other start, in ms. Nothing announces that a waiting target has
/// moved to other nodes, so this is also a poll interval.
const AGE_MAX_MS: u64 = 5_000;

/// What the driver remembers of a schedule's listings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListingTimer {
    /// The value of [`TargetListing::answers`] that the driver has seen.
    answers: u64,
    /// When the driver saw the last answer: in Unix ms, and in ms on the local clock.
    answered: Option<(i64, u64)>,
    /// When it sent the request that is still unanswered, in ms on the local clock.
    asked_ms: Option<u64>,
    /// The number of requests that have timed out since the last answer.
    timeouts: u32,
}

/// The result of [`ListingTimer::poll`].
#[derive(Default)]
pub(crate) struct ListingStep {
    /// Whether to send a request now.
    pub must_ask: bool,
    /// Whether the schedule's proposals must wait for the answer.
    pub must_wait: bool,
    /// Time until the next poll is due, in ms.
    pub next_ms: Option<u64>,
}

impl ListingTimer {
    /// Creates a timer that takes `listing` to be outdated.
    pub fn new(listing: &TargetListing) -> ListingTimer {
        ListingTimer { answers: listing.answers, answered: None, asked_ms: None, timeouts: 0 }
    }

    /// Records that a request is being sent. One that does not fit into its round is not.
    pub fn on_asked(&mut self, local_ms: u64) {
        self.asked_ms = Some(local_ms);
    }

    /// Records that the request may not have reached a worker.
    pub fn on_lost(&mut self) {
        self.asked_ms = None;
    }

    /// `calendar` is `None` for a disabled schedule. `has_work` says whether a run is due.
    pub fn poll(
        &mut self,
        listing: &TargetListing,
        calendar: Option<&Calendar>,
        has_work: bool,
        (now_ms, local_ms): (i64, u64),
    ) -> ListingStep {
        if std::mem::replace(&mut self.answers, listing.answers) != listing.answers {
            (self.answered, self.asked_ms) = (Some((now_ms, local_ms)), None);
            self.timeouts = 0;
        }
        if let (Some((at_ms, at_local_ms)), None, 0) = (self.answered, self.asked_ms, self.timeouts)
        {
            let next_tick = calendar.and_then(|calendar| calendar.next(at_ms));
            let has_tick = next_tick.is_some_and(|tick_ms| tick_ms <= now_ms);
            if !has_tick && !has_work && listing.failure.is_none() {
                return ListingStep::default();
            }
            let expires_ms = at_local_ms + if has_tick { TICK_AGE_MAX_MS } else { AGE_MAX_MS };
            if local_ms < expires_ms {
                let next_ms = Some(expires_ms - local_ms);
                return ListingStep { next_ms, ..ListingStep::default() };
            }
        }
        if self.asked_ms.take_if(|at_ms| local_ms >= *at_ms + TIMEOUT_MS).is_some() {
            self.timeouts += 1;
        }
        let must_wait = match self.timeouts {
            // A callback that fails or hangs must not stop the jobs of the known targets.
            0 => listing.failure.is_none(),
            // The worker may merely have died, so the next one gets its chance.
            1 => true,
            _ => false,
        };
        ListingStep {
            must_ask: self.asked_ms.is_none(),
            must_wait,
            next_ms: Some(self.asked_ms.unwrap_or(local_ms) + TIMEOUT_MS - local_ms),
        }
    }
}
