//! A watch channel that wakes its receivers in the order of their arrival. It replaces tokio's in
//! tests, because that one wakes them in an order that no seed of a simulation determines.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use tokio::sync::Notify;

#[derive(Debug)]
struct Channel<T> {
    value: RwLock<T>,
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    changed: Notify,
}

impl<T> Channel<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// All senders are gone.
#[derive(Debug)]
pub struct Closed;

#[derive(Debug)]
pub struct Sender<T>(Arc<Channel<T>>);

#[derive(Debug)]
pub struct Receiver<T> {
    channel: Arc<Channel<T>>,
    seen: Option<u64>,
}

pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T> Sender<T> {
    pub fn new(value: T) -> Sender<T> {
        Sender(Arc::new(Channel {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            changed: Notify::new(),
        }))
    }

    pub fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, Some(self.0.version.load(SeqCst)))
    }

    pub fn is_closed(&self) -> bool {
        self.0.receivers.load(SeqCst) == 0
    }

    pub fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        let is_modified = modify(&mut value);
        self.0.version.fetch_add(is_modified.into(), SeqCst);
        drop(value);
        if is_modified {
            self.0.changed.notify_waiters();
        }
        is_modified
    }

    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    pub fn send_replace(&self, mut value: T) -> T {
        self.send_modify(|current| std::mem::swap(current, &mut value));
        value
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        self.0.senders.fetch_add(1, SeqCst);
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Receiver<T> {
    fn new(channel: &Arc<Channel<T>>, seen: Option<u64>) -> Receiver<T> {
        channel.receivers.fetch_add(1, SeqCst);
        Receiver { channel: channel.clone(), seen }
    }

    pub fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.channel.read()
    }

    pub fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.channel.read();
        self.seen = Some(self.channel.version.load(SeqCst));
        value
    }

    pub fn mark_changed(&mut self) {
        self.seen = None;
    }

    pub async fn changed(&mut self) -> Result<(), Closed> {
        loop {
            // Cooperative yielding, as in tokio's channel.
            tokio::task::consume_budget().await;
            let mut notified = std::pin::pin!(self.channel.changed.notified());
            notified.as_mut().enable();
            // The last sender may change the value just before it goes, so this is read first.
            let is_closed = self.channel.senders.load(SeqCst) == 0;
            let version = Some(self.channel.version.load(SeqCst));
            if std::mem::replace(&mut self.seen, version) != version {
                return Ok(());
            }
            if is_closed {
                return Err(Closed);
            }
            notified.await;
        }
    }

    pub async fn wait_for(&mut self, mut is_ready: impl FnMut(&T) -> bool) -> Result<(), Closed> {
        while !is_ready(&self.borrow_and_update()) {
            self.changed().await?;
        }
        Ok(())
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Receiver<T> {
        Receiver::new(&self.channel, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.channel.receivers.fetch_sub(1, SeqCst);
    }
}
