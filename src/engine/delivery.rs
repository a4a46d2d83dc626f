//! Delivers an engine's results and events in order, one at a time, with no engine lock held.
//!
//! Producers append to an outbox while they still hold the lock that orders their changes, and call
//! `deliver` after releasing it. Only one thread flushes the outbox at a time, so a callback can
//! call back into the engine without deadlock or reordering.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use crate::base::sync::lock;
use crate::base::{Error, Result};
use crate::ledger::{Event, Outcome};

use super::watch::KeyWatches;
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
    busy: bool,
}

enum OutboxItem {
    Event(Event),
    Answer(Completion, Result<Outcome>),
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

    /// Stores `done` until the request's wait completes. Must be called before the wait can
    /// complete, or the completion is missed.
    pub(crate) fn park(&self, op: SessionRequestId, done: Completion) {
        lock(&self.parked).entry(op).or_default().push(done);
    }

    /// Returns whether this request is still waiting.
    pub(crate) fn is_parked(&self, op: SessionRequestId) -> bool {
        lock(&self.parked).contains_key(&op)
    }

    /// Returns whether any request is waiting or any watch is open.
    pub(crate) fn is_awaited(&self) -> bool {
        !lock(&self.parked).is_empty() || self.watches.are_open()
    }

    /// Appends events to the outbox. To preserve event order, call this before the next change can
    /// occur. Then release all locks and call [`OutcomeDelivery::deliver`].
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
                Event::WaitEnded { session, req, why } => {
                    (SessionRequestId { session, req }, Outcome::WaitEnded(why))
                }
                Event::Lost { .. }
                | Event::SessionEnded { .. }
                | Event::Wake { .. }
                | Event::OfficeOrdered { .. }
                | Event::RevokeRequested { .. }
                | Event::Changed(_) => {
                    outbox.items.push_back(OutboxItem::Event(event));
                    continue;
                }
            };
            match parked.remove(&op) {
                Some(waiting) => outbox
                    .items
                    .extend(waiting.into_iter().map(|done| OutboxItem::Answer(done, Ok(outcome)))),
                None => outbox.items.push_back(OutboxItem::Event(event)),
            }
        }
    }

    /// Queues `answer` as the result of the request, if the request is still waiting.
    pub(crate) fn answer(&self, op: SessionRequestId, answer: Result<Outcome>) {
        let waiting = lock(&self.parked).remove(&op).unwrap_or_default();
        let mut outbox = lock(&self.outbox);
        outbox
            .items
            .extend(waiting.into_iter().map(|done| OutboxItem::Answer(done, answer.clone())));
    }

    /// Appends a result to the outbox. The caller must then call [`OutcomeDelivery::deliver`].
    pub(crate) fn post_answer(&self, done: Completion, answer: Result<Outcome>) {
        lock(&self.outbox).items.push_back(OutboxItem::Answer(done, answer));
    }

    pub(crate) fn watches(&self) -> &Arc<KeyWatches> {
        &self.watches
    }

    /// Fails all waits and watches with `error`. Used when the engine stops.
    pub(crate) fn end(&self, error: &Error) {
        self.fail(error);
        self.watches.end(error);
    }

    /// Fails all waits with `error`. Watches stay open.
    pub(crate) fn fail(&self, error: &Error) {
        let waiting: Vec<Completion> =
            lock(&self.parked).drain().flat_map(|(_, waiting)| waiting).collect();
        let mut outbox = lock(&self.outbox);
        outbox
            .items
            .extend(waiting.into_iter().map(|done| OutboxItem::Answer(done, Err(error.clone()))));
    }

    /// Flushes the outbox. Returns immediately if another thread, or an outer call on this thread,
    /// is already flushing it.
    pub(crate) fn deliver(&self) {
        let mut outbox = lock(&self.outbox);
        if outbox.busy {
            return;
        }
        outbox.busy = true;
        drop(outbox);
        let _idle = DeliveryGuard(self);
        loop {
            let Some(item) = lock(&self.outbox).pop() else { return };
            match item {
                OutboxItem::Event(Event::Changed(change)) => self.watches.feed(&change),
                OutboxItem::Event(event) => self.sink.event(event),
                OutboxItem::Answer(done, answer) => done(answer),
            }
        }
    }
}

impl Outbox {
    /// Pops the next item, or clears `busy` if the outbox is empty. Doing both under one lock
    /// ensures that no item is added after the last check and left undelivered.
    fn pop(&mut self) -> Option<OutboxItem> {
        let item = self.items.pop_front();
        self.busy = item.is_some();
        item
    }
}

/// Clears `busy` if a callback panics. Otherwise no later item would be delivered.
struct DeliveryGuard<'a>(&'a OutcomeDelivery);

impl Drop for DeliveryGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            lock(&self.0.outbox).busy = false;
        }
    }
}
