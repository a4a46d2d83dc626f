//! Watches on lock holders and peer states.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::context::NodeContext;
use super::delivery::{ListenerSwitch, check_may_block};
use crate::base::change_feed::FeedReadyCallback;
use crate::base::{Error, Key, Result, SessionId, Status, Token};
use crate::engine;
use crate::ledger::HolderChange;

/// The state of a lock after a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// Name of the lock.
    pub key: Key,
    /// The holder with the lowest token, or `None` if the lock is free or in its lock-delay.
    pub holder: Option<WatchedHolder>,
}

/// A lock's holder, as reported by a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedHolder {
    /// Name of the holder's session. For a node's default session, this is the node ID.
    pub node: String,
    /// The holder's session.
    pub session: SessionId,
    /// Fencing token of the grant.
    pub token: Token,
    /// Metadata that the holder attached to the grant.
    pub metadata: Vec<u8>,
    /// Number of holders. Shared locks and semaphores can have several.
    pub holders: u32,
}

impl From<HolderChange> for WatchEvent {
    fn from(change: HolderChange) -> WatchEvent {
        let holder = change.holder.map(|h| WatchedHolder {
            node: h.name,
            session: h.session,
            token: h.token,
            metadata: h.metadata,
            holders: h.holders,
        });
        WatchEvent { key: change.key, holder }
    }
}

/// A host callback that receives a watch's events.
pub type WatchListener<E = WatchEvent> = Box<dyn Fn(&E) + Send + Sync>;

/// The event source behind a [`Watch`].
pub(crate) trait WatchSource<E>: Send + Sync {
    /// See [`Watch::try_next`].
    fn try_next(&self) -> Result<Option<E>>;
    /// See [`Watch::next`].
    fn next(&self, timeout: Option<Duration>) -> Result<Option<E>>;
    /// See [`Watch::on_ready`].
    fn on_ready(&self, ready: FeedReadyCallback);
    /// Closes the watch. Callers blocked in [`WatchSource::next`] receive [`Status::Closed`].
    fn close(&self);
}

impl WatchSource<WatchEvent> for engine::KeyWatch {
    fn try_next(&self) -> Result<Option<WatchEvent>> {
        Ok(engine::KeyWatch::try_next(self)?.map(WatchEvent::from))
    }

    fn next(&self, timeout: Option<Duration>) -> Result<Option<WatchEvent>> {
        Ok(engine::KeyWatch::next(self, timeout)?.map(WatchEvent::from))
    }

    fn on_ready(&self, ready: FeedReadyCallback) {
        engine::KeyWatch::on_ready(self, ready);
    }

    fn close(&self) {
        engine::KeyWatch::close(self);
    }
}

/// A watch on one lock, a lock name prefix, a node's peers, or replica groups. Thread-safe. The
/// watch closes when it is dropped or its node closes.
///
/// A lock watch first reports the current state (for a prefix, every held lock), and then reports
/// the changes. Each lock's changes arrive in order. A slow reader may miss intermediate states but
/// never the latest: once 1024 events are queued, a lock's newer state replaces its older one.
/// Events come from this node's copy of the ledger, or, on a client, from the connected member.
/// Watches neither poll nor write to the ledger.
pub struct Watch<E: 'static = WatchEvent> {
    context: Arc<NodeContext>,
    inner: Arc<dyn WatchSource<E>>,
    subscription: Option<Arc<WatchSubscription<E>>>,
}

/// Pushes a watch's events to a listener.
struct WatchSubscription<E> {
    switch: ListenerSwitch,
    /// Set while a job is queued that will pass a batch of events to the listener.
    queued: AtomicBool,
    listener: WatchListener<E>,
}

/// A guard that calls its function if the guard is dropped during a panic.
struct RunOnPanic<F: Fn()>(F);

impl<F: Fn()> Drop for RunOnPanic<F> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            (self.0)();
        }
    }
}

/// Maximum number of events per batch, so that one watch cannot starve other callbacks.
const BATCH_MAX: usize = 64;

impl<E: 'static> WatchSubscription<E> {
    fn schedule_batch(
        self: &Arc<WatchSubscription<E>>,
        context: &Weak<NodeContext>,
        watch: &Weak<dyn WatchSource<E>>,
    ) {
        if self.queued.swap(true, SeqCst) {
            return;
        }
        let Some(strong) = context.upgrade() else { return };
        let (subscription, context, watch) = (self.clone(), context.clone(), watch.clone());
        strong.delivery.complete(Box::new(move || subscription.deliver_batch(&context, &watch)));
    }

    fn deliver_batch(
        self: &Arc<WatchSubscription<E>>,
        context: &Weak<NodeContext>,
        watch: &Weak<dyn WatchSource<E>>,
    ) {
        // Clear the flag before reading, so that an event that arrives during this batch schedules
        // another batch.
        self.queued.store(false, SeqCst);
        let Some(source) = watch.upgrade() else { return };
        // If the listener panics, schedule another batch for the remaining events.
        let _next = RunOnPanic(|| self.schedule_batch(context, watch));
        for _ in 0..BATCH_MAX {
            let Some(run) = self.switch.enter() else { return };
            let Ok(Some(event)) = source.try_next() else { return };
            (self.listener)(&event);
            drop(run);
        }
        self.schedule_batch(context, watch);
    }
}

impl<E: 'static> Watch<E> {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        inner: impl WatchSource<E> + 'static,
    ) -> Watch<E> {
        Watch { context: context.clone(), inner: Arc::new(inner), subscription: None }
    }

    /// Creates a watch that passes its events, starting with the current state, to `listener` on
    /// the thread selected by the `delivery` setting.
    pub(crate) fn with_listener(
        context: &Arc<NodeContext>,
        inner: impl WatchSource<E> + 'static,
        listener: WatchListener<E>,
    ) -> Result<Watch<E>> {
        context.delivery.start()?;
        let inner: Arc<dyn WatchSource<E>> = Arc::new(inner);
        let subscription = Arc::new(WatchSubscription {
            switch: ListenerSwitch::default(),
            queued: AtomicBool::new(false),
            listener,
        });
        let (scheduler, weak_context, weak_watch) =
            (subscription.clone(), Arc::downgrade(context), Arc::downgrade(&inner));
        inner.on_ready(Arc::new(move || scheduler.schedule_batch(&weak_context, &weak_watch)));
        Ok(Watch { context: context.clone(), inner, subscription: Some(subscription) })
    }

    /// Returns the next event, if any, without blocking.
    ///
    /// # Errors
    /// [`Status::Closed`] if the watch or its node is closed; [`Status::Poisoned`];
    /// [`Status::Misuse`] if the watch has a listener.
    pub fn try_next(&self) -> Result<Option<E>> {
        self.check()?;
        self.inner.try_next()
    }

    /// Waits up to `timeout` for the next event (`None` waits indefinitely). Returns `None` on
    /// timeout.
    ///
    /// # Errors
    /// See [`Watch::try_next`]. [`Status::WouldDeadlock`] inside a callback.
    pub fn next(&self, timeout: Option<Duration>) -> Result<Option<E>> {
        self.check()?;
        check_may_block()?;
        self.inner.next(timeout)
    }

    /// Calls `ready` whenever the event queue becomes non-empty, and when the watch closes. `ready`
    /// runs on a library thread and must not block.
    pub fn on_ready(&self, ready: FeedReadyCallback) {
        self.inner.on_ready(ready);
    }

    fn check(&self) -> Result<()> {
        if self.context.is_forked() {
            return Err(Status::Forked.into());
        }
        if self.subscription.is_some() {
            return Err(Error::new(Status::Misuse, "cannot read from a watch that has a listener"));
        }
        Ok(())
    }

    /// Closes the watch. Callers blocked in [`Watch::next`] receive [`Status::Closed`]. After this
    /// call returns, the listener is never called again. The call also waits for a running listener
    /// to finish, except when the listener itself is the caller. Idempotent.
    pub fn close(&self) {
        if self.context.is_forked() {
            return;
        }
        self.inner.close();
        if let Some(subscription) = &self.subscription {
            subscription.switch.disable();
        }
    }
}

impl<E: 'static> Drop for Watch<E> {
    fn drop(&mut self) {
        self.close();
    }
}
