//! Delivers an engine's results and events in order, one at a time, with no engine mutex held.
//!
//! A thread that changes the ledger appends the results and events to a queue, the *outbox*, while
//! it still holds the mutex that orders the changes. The thread calls `deliver` after it releases
//! that mutex. Only one thread flushes the outbox at a time, so a callback can call back into the
//! engine without deadlock or reordering.
//!
//! A thread that flushes also delivers what others add meanwhile. Once it has a long turn behind or
//! ahead of it, those others wait for it. Otherwise the turn and the outbox could grow without end.
//!
//! While the request waits for a lock, its completion is *parked* here until an event ends the
//! wait.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::sync::{Condvar, lock};
use crate::base::timekeeping::is_timing_critical;
use crate::base::{Error, Result};
use crate::ledger::{Event, Outcome};

use super::watches::KeyWatches;
use super::{Completion, EventSink, SessionRequestId};

/// The number of items in one turn at which other threads start to wait.
const TURN_ITEMS_MAX: usize = 1_024;
/// Bounds that wait, in case a callback is blocked by a thread that waits.
const TURN_WAIT_MAX: Duration = Duration::from_millis(100);

thread_local! {
    /// Set while this thread flushes an outbox, so that a callback does not wait for itself.
    static IS_FLUSHING: Cell<bool> = const { Cell::new(false) };
}

pub(crate) struct OutcomeDelivery {
    sink: Arc<dyn EventSink>,
    /// Completions of requests that are waiting for a lock.
    parked: Mutex<HashMap<SessionRequestId, Vec<Completion>>>,
    outbox: Mutex<Outbox>,
    /// Notified at the end of a turn of more than [`TURN_ITEMS_MAX`] items.
    long_turn_ended: Condvar,
    watches: Arc<KeyWatches>,
}

#[derive(Default)]
struct Outbox {
    items: VecDeque<OutboxItem>,
    /// While a thread is flushing the outbox, the number of items that it has taken in this turn.
    turn: Option<usize>,
}

enum OutboxItem {
    Event(Event),
    Completed(Completion, Result<Outcome>),
}

impl OutcomeDelivery {
    pub(crate) fn new(sink: Arc<dyn EventSink>) -> OutcomeDelivery {
        OutcomeDelivery {
            sink,
            parked: Mutex::default(),
            outbox: Mutex::default(),
            long_turn_ended: Condvar::default(),
            watches: Arc::new(KeyWatches::default()),
        }
    }

    pub(crate) fn sink(&self) -> &Arc<dyn EventSink> {
        &self.sink
    }

    /// Stores `done` until the request's wait completes. Call this before the wait can complete.
    /// Otherwise `done` misses the event that ends the wait.
    pub(crate) fn park(&self, op: SessionRequestId, done: Completion) {
        lock(&self.parked).entry(op).or_default().push(done);
    }

    /// Returns whether this request is still waiting.
    pub(crate) fn is_parked(&self, op: SessionRequestId) -> bool {
        lock(&self.parked).contains_key(&op)
    }

    /// Returns whether any request is waiting or any watch is open.
    pub(crate) fn has_waiters(&self) -> bool {
        !lock(&self.parked).is_empty() || self.watches.any_open()
    }

    /// Appends events to the outbox. To preserve event order, call this before the ledger can
    /// change again. Then release all mutexes and call [`OutcomeDelivery::deliver`].
    pub(crate) fn post(&self, events: Vec<Event>) {
        if events.is_empty() {
            return;
        }
        let mut parked = lock(&self.parked);
        let mut outbox = lock(&self.outbox);
        for event in events {
            let (op, outcome) = match event {
                Event::Granted { session, req, token, remaining_ms } => {
                    (SessionRequestId { session, req }, Outcome::Granted { token, remaining_ms })
                }
                Event::WaitEnded { session, req, reason } => {
                    (SessionRequestId { session, req }, Outcome::WaitEnded(reason))
                }
                Event::Lost { .. }
                | Event::SessionEnded { .. }
                | Event::Recorded(_)
                | Event::RevokeRequested { .. }
                | Event::Changed(_) => {
                    outbox.items.push_back(OutboxItem::Event(event));
                    continue;
                }
            };
            match parked.remove(&op) {
                Some(waiting) => outbox.items.extend(
                    waiting.into_iter().map(|done| OutboxItem::Completed(done, Ok(outcome))),
                ),
                None => outbox.items.push_back(OutboxItem::Event(event)),
            }
        }
    }

    /// Queues `result` as the result of the request, if the request is still waiting.
    pub(crate) fn complete(&self, op: SessionRequestId, result: Result<Outcome>) {
        let waiting = lock(&self.parked).remove(&op).unwrap_or_default();
        let mut outbox = lock(&self.outbox);
        outbox
            .items
            .extend(waiting.into_iter().map(|done| OutboxItem::Completed(done, result.clone())));
    }

    /// Appends a result to the outbox. The caller must then call [`OutcomeDelivery::deliver`].
    pub(crate) fn post_result(&self, done: Completion, result: Result<Outcome>) {
        lock(&self.outbox).items.push_back(OutboxItem::Completed(done, result));
    }

    pub(crate) fn watches(&self) -> &Arc<KeyWatches> {
        &self.watches
    }

    /// Fails all waits and watches with `error`. Used when the engine stops.
    pub(crate) fn close(&self, error: &Error) {
        self.fail_waits(error);
        self.watches.fail_all(error);
    }

    /// Fails all waits with `error`. Watches stay open.
    pub(crate) fn fail_waits(&self, error: &Error) {
        let waiting: Vec<Completion> =
            lock(&self.parked).drain().flat_map(|(_, waiting)| waiting).collect();
        let mut outbox = lock(&self.outbox);
        outbox.items.extend(
            waiting.into_iter().map(|done| OutboxItem::Completed(done, Err(error.clone()))),
        );
    }

    /// Flushes the outbox, unless another thread or an outer call on this thread is doing so.
    pub(crate) fn deliver(&self) {
        let mut outbox = lock(&self.outbox);
        if let Some(taken) = outbox.turn {
            let is_long = taken + outbox.items.len() > TURN_ITEMS_MAX;
            if is_long && !IS_FLUSHING.get() && !is_timing_critical() {
                self.long_turn_ended.wait(outbox, TURN_WAIT_MAX);
            }
            return;
        }
        outbox.turn = Some(0);
        drop(outbox);
        let _guard = DeliveryGuard { delivery: self, was_flushing: IS_FLUSHING.replace(true) };
        while let Some(item) = self.pop() {
            match item {
                OutboxItem::Event(Event::Changed(change)) => self.watches.feed(&change),
                OutboxItem::Event(event) => self.sink.event(event),
                OutboxItem::Completed(done, result) => done(result),
            }
        }
    }

    /// Pops the next item, or ends the turn if the outbox is empty. Doing both under one mutex
    /// ensures that no item is added after the last check and left undelivered.
    fn pop(&self) -> Option<OutboxItem> {
        let mut outbox = lock(&self.outbox);
        let (item, taken) = (outbox.items.pop_front(), outbox.turn.unwrap_or(0));
        outbox.turn = item.is_some().then_some(taken + 1);
        if item.is_none() && taken > TURN_ITEMS_MAX {
            self.long_turn_ended.notify_all();
        }
        item
    }
}

/// Ends the turn if a callback panics. Otherwise no later item would be delivered.
struct DeliveryGuard<'a> {
    delivery: &'a OutcomeDelivery,
    was_flushing: bool,
}

impl Drop for DeliveryGuard<'_> {
    fn drop(&mut self) {
        IS_FLUSHING.set(self.was_flushing);
        if std::thread::panicking() {
            lock(&self.delivery.outbox).turn = None;
        }
    }
}
