//! [`ChangeFeed`]: a coalescing queue of change notifications. A slow reader may miss intermediate
//! changes, but always receives the latest change for each *subject*: the thing that changed, such
//! as a lock or a peer.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::error::{Error, Result};
use super::status::Status;
use super::sync::{Condvar, lock};

/// Once the queue has this many items, a new change is merged into the queued change for the same
/// subject, if there is one.
pub const PENDING_MAX: usize = 1_024;

/// Called when an empty queue receives a change or is closed. May run on any thread, and must not
/// block.
pub type FeedReadyCallback = Arc<dyn Fn() + Send + Sync>;

/// A change notification for one subject.
pub trait FeedItem: Sized {
    /// The key by which changes are coalesced.
    type Subject: Clone + Eq + Hash;

    /// Returns the subject.
    fn subject(&self) -> &Self::Subject;

    /// Merges a newer change for the same subject into this undelivered one.
    fn merge(&mut self, newer: Self) {
        *self = newer;
    }
}

/// Undelivered changes, together with the producer's state `S`.
pub struct ChangeQueue<T: FeedItem, S> {
    items: VecDeque<T>,
    /// Total changes dequeued. An item's sequence number is this plus its index in `items`.
    dequeued: u64,
    /// Sequence number of each subject's newest queued item.
    newest: HashMap<T::Subject, u64>,
    error: Option<Error>,
    ready: Option<FeedReadyCallback>,
    /// Producer state, protected by the queue's lock.
    pub state: S,
}

impl<T: FeedItem, S> ChangeQueue<T, S> {
    /// Enqueues a change, or coalesces it if the queue has reached [`PENDING_MAX`].
    pub fn push(&mut self, item: T) {
        let seq = self.dequeued + self.items.len() as u64;
        if self.items.len() >= PENDING_MAX
            && let Some(newest_seq) = self.newest.get(item.subject())
            && let Some(older) = self.items.get_mut((newest_seq - self.dequeued) as usize)
        {
            older.merge(item);
            return;
        }
        self.newest.insert(item.subject().clone(), seq);
        self.items.push_back(item);
    }

    /// Closes the feed with an error, which readers receive after the queued changes.
    pub fn close(&mut self, error: Error) {
        self.error = Some(error);
    }

    fn pop(&mut self) -> Result<Option<T>> {
        let Some(item) = self.items.pop_front() else {
            return self.error.clone().map_or(Ok(None), Err);
        };
        if self.newest.get(item.subject()) == Some(&self.dequeued) {
            self.newest.remove(item.subject());
        }
        self.dequeued += 1;
        Ok(Some(item))
    }
}

/// A thread-safe, coalescing queue of change notifications.
pub struct ChangeFeed<T: FeedItem, S = ()> {
    queue: Mutex<ChangeQueue<T, S>>,
    available: Condvar,
}

impl<T: FeedItem, S: Default> Default for ChangeFeed<T, S> {
    fn default() -> ChangeFeed<T, S> {
        let queue = ChangeQueue {
            items: VecDeque::new(),
            dequeued: 0,
            newest: HashMap::new(),
            error: None,
            ready: None,
            state: S::default(),
        };
        ChangeFeed { queue: Mutex::new(queue), available: Condvar::default() }
    }
}

impl<T: FeedItem, S> ChangeFeed<T, S> {
    /// Runs `mutate` under the queue's lock, then wakes readers. Does nothing on a closed feed.
    pub fn update(&self, mutate: impl FnOnce(&mut ChangeQueue<T, S>)) {
        let mut queue = lock(&self.queue);
        if queue.error.is_some() {
            return;
        }
        let was_empty = queue.items.is_empty();
        mutate(&mut queue);
        let ready = if was_empty && (!queue.items.is_empty() || queue.error.is_some()) {
            queue.ready.clone()
        } else {
            None
        };
        // Unlock first, so that the callback can read from the feed.
        drop(queue);
        self.available.notify_all();
        if let Some(ready) = ready {
            ready();
        }
    }

    /// Returns the next change without blocking.
    ///
    /// # Errors
    /// The error that closed the feed, once the queue is empty.
    pub fn try_next(&self) -> Result<Option<T>> {
        lock(&self.queue).pop()
    }

    /// Waits for the next change. Returns `None` on timeout; without a `timeout`, waits
    /// indefinitely.
    ///
    /// # Errors
    /// Same as [`ChangeFeed::try_next`].
    pub fn next(&self, timeout: Option<Duration>) -> Result<Option<T>> {
        let is_idle = |q: &mut ChangeQueue<T, S>| q.items.is_empty() && q.error.is_none();
        self.available.wait_while(&self.queue, timeout.unwrap_or(Duration::MAX), is_idle).pop()
    }

    /// Registers `ready` to be called whenever an empty queue receives a change or is closed. Calls
    /// it immediately if a change or an error is already pending.
    pub fn on_ready(&self, ready: FeedReadyCallback) {
        let mut queue = lock(&self.queue);
        queue.ready = Some(ready.clone());
        let is_pending = !queue.items.is_empty() || queue.error.is_some();
        drop(queue);
        if is_pending {
            ready();
        }
    }

    /// Closes the feed and discards undelivered changes. Readers receive [`Status::Closed`].
    pub fn close(&self) {
        // `update` wakes the readers, but skips a feed that has already ended with an error. The
        // second `close` below replaces that error.
        self.update(|queue| queue.close(Status::Closed.into()));
        let mut queue = lock(&self.queue);
        queue.items.clear();
        queue.close(Status::Closed.into());
        queue.ready = None;
    }
}
