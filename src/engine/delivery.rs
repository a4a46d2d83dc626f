//! Delivers an engine's results and events in order, one at a time, with no engine mutex held.
//!
//! A thread that changes the ledger appends the results and events to a queue, the *outbox*, while
//! it still holds the mutex that orders the changes. The thread calls `deliver` after it releases
//! that mutex. Only one thread flushes the outbox at a time, so a callback can call back into the
//! engine without deadlock or reordering.
//!
//! While the request waits for a lock, its completion is *parked* here until an event ends the
//! wait.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use crate::base::sync::lock;
use crate::base::{Error, Result};
use crate::ledger::{Event, Outcome};

use super::watches::KeyWatches;
use super::{Completion, EventSink, SessionRequestId};

pub(crate) struct OutcomeDelivery {
    sink: Arc<dyn EventSink>,
    /// Completions of requests that are waiting for a lock.
    parked: Mutex<HashMap<SessionRequestId, Vec<Completion>>>,
    outbox: Mutex<Outbox>,
    watches: Arc<KeyWatches>,
}

#[derive(Default)]
struct Outbox {
    items: VecDeque<OutboxItem>,
    /// Set while a thread is flushing the outbox. That thread also delivers newly added items.
    is_flushing: bool,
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

    /// Flushes the outbox. Returns immediately if another thread, or an outer call on this thread,
    /// is already flushing it.
    pub(crate) fn deliver(&self) {
        let mut outbox = lock(&self.outbox);
        if outbox.is_flushing {
            return;
        }
        outbox.is_flushing = true;
        drop(outbox);
        let _guard = DeliveryGuard(self);
        loop {
            let Some(item) = lock(&self.outbox).pop() else { return };
            match item {
                OutboxItem::Event(Event::Changed(change)) => self.watches.feed(&change),
                OutboxItem::Event(event) => self.sink.event(event),
                OutboxItem::Completed(done, result) => done(result),
            }
        }
    }
}

impl Outbox {
    /// Pops the next item, or clears `is_flushing` if the outbox is empty. Doing both under one
    /// mutex ensures that no item is added after the last check and left undelivered.
    fn pop(&mut self) -> Option<OutboxItem> {
        let item = self.items.pop_front();
        self.is_flushing = item.is_some();
        item
    }
}

/// Clears `is_flushing` if a callback panics. Otherwise no later item would be delivered.
struct DeliveryGuard<'a>(&'a OutcomeDelivery);

impl Drop for DeliveryGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            lock(&self.0.outbox).is_flushing = false;
        }
    }
}
