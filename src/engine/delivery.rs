//! Delivers answers and events of an engine: in order, one at a time, and with none of the
//! engine's locks held.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use crate::base::sync::lock;
use crate::base::{Error, Result};
use crate::ledger::{Event, Outcome};

use super::watch::KeyWatches;
use super::{Completion, EventSink, SessionRequestId};

/// Completions of waiting requests, and the answers and events to be delivered.
pub(crate) struct OutcomeDelivery {
    sink: Arc<dyn EventSink>,
    /// Completions of the requests that are waiting.
    parked: Mutex<HashMap<SessionRequestId, Vec<Completion>>>,
    outbox: Mutex<Outbox>,
    watches: Arc<KeyWatches>,
}

#[derive(Default)]
struct Outbox {
    items: VecDeque<OutboxItem>,
    /// A thread is delivering, and will also deliver what is added.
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

    /// Keeps `done` until the wait of this request ends. Call it while nothing can end that wait
    /// yet.
    pub(crate) fn park(&self, op: SessionRequestId, done: Completion) {
        lock(&self.parked).entry(op).or_default().push(done);
    }

    /// Returns whether this request is still waiting.
    pub(crate) fn is_parked(&self, op: SessionRequestId) -> bool {
        lock(&self.parked).contains_key(&op)
    }

    /// Returns whether a request waits, or a key is watched.
    pub(crate) fn is_awaited(&self) -> bool {
        !lock(&self.parked).is_empty() || self.watches.are_open()
    }

    /// Puts events into the outbox. Call it before another change can happen, so that events
    /// keep the order of the changes. Afterwards call [`OutcomeDelivery::deliver`] without
    /// holding any lock.
    pub(crate) fn post(&self, events: Vec<Event>) {
        if events.is_empty() {
            return;
        }
        let mut parked = lock(&self.parked);
        let mut outbox = lock(&self.outbox);
        for event in events {
            let (op, outcome) = match event {
                Event::Granted { session, req, token, remaining_ms } => (
                    SessionRequestId { session, req },
                    Outcome::Granted { token, remaining_ms, depth: 1 },
                ),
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

    /// Ends the wait of this request with this answer, if the request is still waiting.
    pub(crate) fn answer(&self, op: SessionRequestId, answer: Result<Outcome>) {
        let waiting = lock(&self.parked).remove(&op).unwrap_or_default();
        let mut outbox = lock(&self.outbox);
        outbox
            .items
            .extend(waiting.into_iter().map(|done| OutboxItem::Answer(done, answer.clone())));
    }

    /// Adds an answer to the end of the outbox. Afterwards call [`OutcomeDelivery::deliver`].
    pub(crate) fn post_answer(&self, done: Completion, answer: Result<Outcome>) {
        lock(&self.outbox).items.push_back(OutboxItem::Answer(done, answer));
    }

    /// Returns the key watches of this engine.
    pub(crate) fn watches(&self) -> &Arc<KeyWatches> {
        &self.watches
    }

    /// Ends every wait and every watch with this error, because the engine has ended.
    pub(crate) fn end(&self, error: &Error) {
        self.fail(error);
        self.watches.end(error);
    }

    /// Ends every wait with this error.
    pub(crate) fn fail(&self, error: &Error) {
        let waiting: Vec<Completion> =
            lock(&self.parked).drain().flat_map(|(_, waiting)| waiting).collect();
        let mut outbox = lock(&self.outbox);
        outbox
            .items
            .extend(waiting.into_iter().map(|done| OutboxItem::Answer(done, Err(error.clone()))));
    }

    /// Delivers everything in the outbox. Returns at once if another thread, or a caller further
    /// up this thread's stack, is already delivering.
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
    /// Takes the next item. If there is none, marks the outbox as idle, and the delivering
    /// thread stops. Both happen under one lock, so no item can be added in between.
    fn pop(&mut self) -> Option<OutboxItem> {
        let item = self.items.pop_front();
        self.busy = item.is_some();
        item
    }
}

/// Marks the outbox as idle after a panic in a callback, or no later item would be delivered.
struct DeliveryGuard<'a>(&'a OutcomeDelivery);

impl Drop for DeliveryGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            lock(&self.0.outbox).busy = false;
        }
    }
}
