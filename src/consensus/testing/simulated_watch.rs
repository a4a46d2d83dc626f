//! [`OrderedWatch`]: a watch channel that wakes receivers in FIFO order. Tokio's channel wakes them
//! in random order, which would make simulations nondeterministic.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use openraft::rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::rt::{OptionalSend, OptionalSync};
use tokio::sync::Notify;

#[derive(Debug)]
struct WatchChannel<T> {
    value: RwLock<T>,
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    changed: Notify,
}

impl<T> WatchChannel<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn notify_changed(&self) {
        self.version.fetch_add(1, SeqCst);
        self.changed.notify_waiters();
    }
}

pub struct OrderedWatch;

#[derive(Debug)]
pub struct OrderedWatchSender<T>(Arc<WatchChannel<T>>);

/// A receiver and the last version that it has seen.
#[derive(Debug)]
pub struct OrderedWatchReceiver<T>(Arc<WatchChannel<T>>, u64);

impl<T> Clone for OrderedWatchSender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, SeqCst);
        OrderedWatchSender(self.0.clone())
    }
}

impl<T> Drop for OrderedWatchSender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Clone for OrderedWatchReceiver<T> {
    fn clone(&self) -> Self {
        self.0.receivers.fetch_add(1, SeqCst);
        OrderedWatchReceiver(self.0.clone(), self.1)
    }
}

impl<T> Drop for OrderedWatchReceiver<T> {
    fn drop(&mut self) {
        self.0.receivers.fetch_sub(1, SeqCst);
    }
}

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = OrderedWatchSender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = OrderedWatchReceiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(
        init: T,
    ) -> (OrderedWatchSender<T>, OrderedWatchReceiver<T>) {
        let channel = Arc::new(WatchChannel {
            value: RwLock::new(init),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(1),
            changed: Notify::new(),
        });
        (OrderedWatchSender(channel.clone()), OrderedWatchReceiver(channel, 0))
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for OrderedWatchSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(SeqCst) == 0 {
            return Err(SendError(value));
        }
        *self.0.value.write().unwrap_or_else(PoisonError::into_inner) = value;
        self.0.notify_changed();
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        let modified = modify(&mut self.0.value.write().unwrap_or_else(PoisonError::into_inner));
        if modified {
            self.0.notify_changed();
        }
        modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> OrderedWatchReceiver<T> {
        self.0.receivers.fetch_add(1, SeqCst);
        OrderedWatchReceiver(self.0.clone(), self.0.version.load(SeqCst))
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for OrderedWatchReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // Cooperative yielding, as in tokio's channel.
            tokio::task::consume_budget().await;
            let mut notified = std::pin::pin!(self.0.changed.notified());
            notified.as_mut().enable();
            let version = self.0.version.load(SeqCst);
            if version != self.1 {
                self.1 = version;
                return Ok(());
            }
            if self.0.senders.load(SeqCst) == 0 {
                return Err(RecvError(()));
            }
            notified.await;
        }
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.0.read();
        self.1 = self.0.version.load(SeqCst);
        value
    }
}
