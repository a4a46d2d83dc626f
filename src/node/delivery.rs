//! Delivers completions and events to the host through a single queue. The callbacks run either on
//! a library thread or on a host thread.
//!
//! The design follows librdkafka's queue, which supports a callback thread, polling and an event
//! file descriptor.

use std::cell::Cell;
use std::os::fd::RawFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{ThreadId, current};

use once_cell::sync::OnceCell;

use super::event::Event;
use super::eventfd::EventFd;
use super::queue::CallbackQueue;
use crate::base::response_reader::ResponseReader;
use crate::base::sync::lock;
use crate::base::thread::JoinHandle;
use crate::base::{Error, Result, Status, process};

thread_local! {
    static IN_CALLBACK: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether this thread is inside a library callback.
pub fn in_callback() -> bool {
    IN_CALLBACK.get()
}

/// Marks this thread as inside or outside a callback. Call this function on a thread that runs a
/// callback while a library thread waits for the result, as the Python binding's worker threads do.
pub fn set_in_callback(is_inside: bool) {
    IN_CALLBACK.set(is_inside);
}

/// Fails inside a callback, where a blocking call could deadlock: it might wait for another
/// callback, which cannot run until the current one returns.
pub(crate) fn check_may_block() -> Result<()> {
    if in_callback() {
        return Err(Error::new(
            Status::WouldDeadlock,
            "cannot block or close inside a callback: it would deadlock; make the call from \
             another thread",
        ));
    }
    Ok(())
}

/// Runs a host callback on this thread.
///
/// # Errors
/// The panic payload, if the callback panics.
pub(crate) fn run_callback<R>(run: impl FnOnce() -> R) -> std::thread::Result<R> {
    let was_in_callback = IN_CALLBACK.replace(true);
    let result = catch_unwind(AssertUnwindSafe(run));
    IN_CALLBACK.set(was_in_callback);
    result
}

/// Lets a thread disable a *listener*, a host callback that receives events, and wait until the
/// listener's current invocation returns.
#[derive(Default)]
pub(super) struct ListenerSwitch {
    is_disabled: AtomicBool,
    /// Held while the listener runs.
    running: Mutex<()>,
    /// The thread that is running the listener.
    thread: Mutex<Option<ThreadId>>,
}

/// Guard for one invocation of a listener.
pub(super) struct ListenerInvocation<'a> {
    switch: &'a ListenerSwitch,
    _running: MutexGuard<'a, ()>,
}

impl ListenerSwitch {
    /// Starts an invocation. Returns `None` if the listener is disabled.
    pub(super) fn enter(&self) -> Option<ListenerInvocation<'_>> {
        let running = lock(&self.running);
        if self.is_disabled.load(SeqCst) {
            return None;
        }
        *lock(&self.thread) = Some(current().id());
        Some(ListenerInvocation { switch: self, _running: running })
    }

    /// Disables the listener and waits for a running invocation to return. Does not wait if the
    /// listener itself is the caller.
    pub(super) fn disable(&self) {
        self.is_disabled.store(true, SeqCst);
        let is_current_thread = *lock(&self.thread) == Some(current().id());
        if !is_current_thread {
            drop(lock(&self.running));
        }
    }
}

impl Drop for ListenerInvocation<'_> {
    fn drop(&mut self) {
        *lock(&self.switch.thread) = None;
    }
}

/// A host callback that receives events.
pub type EventListener = Box<dyn Fn(&Event) + Send + Sync>;

enum QueuedCallback {
    Completion(Box<dyn FnOnce() + Send>),
    Event(Event),
}

struct EventSubscription {
    id: u64,
    switch: ListenerSwitch,
    listener: EventListener,
}

/// Where callbacks run: on a library thread, or on a host thread that polls a descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryMode {
    Thread,
    Fd,
}

struct CallbackDispatcher {
    queue: CallbackQueue<QueuedCallback>,
    subscriptions: Mutex<Vec<Arc<EventSubscription>>>,
    /// The descriptor that the host polls. It is readable while the queue is not empty, and exists
    /// only with [`DeliveryMode::Fd`].
    fd: Option<EventFd>,
    /// Set on a client. The delivery thread then reads responses while it has nothing to deliver.
    reader: OnceCell<Arc<dyn ResponseReader>>,
}

pub(super) struct HostDelivery {
    shared: Arc<CallbackDispatcher>,
    thread: OnceCell<Mutex<Option<JoinHandle>>>,
    next_id: AtomicU64,
}

impl HostDelivery {
    pub(super) fn new(mode: DeliveryMode) -> Result<HostDelivery> {
        let fd = match mode {
            DeliveryMode::Thread => None,
            DeliveryMode::Fd => Some(EventFd::new()?),
        };
        let shared = CallbackDispatcher {
            queue: CallbackQueue::new(),
            subscriptions: Mutex::default(),
            fd,
            reader: OnceCell::new(),
        };
        Ok(HostDelivery {
            shared: Arc::new(shared),
            thread: OnceCell::new(),
            next_id: AtomicU64::new(1),
        })
    }

    pub(super) fn read_responses_with(&self, reader: Arc<dyn ResponseReader>) {
        if !self.is_polled() {
            drop(self.shared.reader.set(reader));
        }
    }

    /// Starts the delivery thread, if this mode uses one. Must be called before queueing anything
    /// that the host waits for.
    pub(super) fn start(&self) -> Result<()> {
        if self.is_polled() {
            return Ok(());
        }
        self.thread.get_or_try_init(|| {
            let shared = self.shared.clone();
            process::spawn("tenure-deliver", move || shared.run()).map(|t| Mutex::new(Some(t)))
        })?;
        Ok(())
    }

    pub(super) fn is_polled(&self) -> bool {
        self.shared.fd.is_some()
    }

    pub(super) fn complete(&self, f: Box<dyn FnOnce() + Send>) {
        self.shared.push(QueuedCallback::Completion(f));
    }

    /// Queues an event if there are listeners.
    pub(super) fn queue_event(&self, event: Event) {
        if !lock(&self.shared.subscriptions).is_empty() {
            self.shared.push(QueuedCallback::Event(event));
        }
    }

    pub(super) fn has_listeners(&self) -> bool {
        !lock(&self.shared.subscriptions).is_empty()
    }

    pub(super) fn subscribe(&self, listener: EventListener) -> Result<u64> {
        self.start()?;
        let id = self.next_id.fetch_add(1, SeqCst);
        let subscription = EventSubscription { id, switch: ListenerSwitch::default(), listener };
        lock(&self.shared.subscriptions).push(Arc::new(subscription));
        Ok(id)
    }

    pub(super) fn unsubscribe(&self, id: u64) -> bool {
        let removed = {
            let mut list = lock(&self.shared.subscriptions);
            list.iter().position(|s| s.id == id).map(|at| list.remove(at))
        };
        let Some(subscription) = removed else { return false };
        subscription.switch.disable();
        true
    }

    pub(super) fn fd(&self) -> Result<RawFd> {
        match &self.shared.fd {
            Some(fd) => Ok(fd.raw()),
            None => Err(Error::new(
                Status::Misuse,
                "cannot poll for events: the node was opened with delivery = thread; set \
                     delivery = fd",
            )),
        }
    }

    /// Runs up to `max` callbacks on the calling thread and returns how many ran.
    pub(super) fn dispatch(&self, max: usize) -> Result<usize> {
        self.fd()?;
        check_may_block()?;
        let mut dispatched = 0;
        while dispatched < max {
            let Some(item) = self.shared.take() else { break };
            self.shared.run_one(item);
            dispatched += 1;
        }
        Ok(dispatched)
    }

    /// Closes the queue and runs the remaining callbacks: on the delivery thread, or on the calling
    /// thread with [`DeliveryMode::Fd`].
    pub(super) fn close(&self) {
        self.shared.queue.close();
        if let Some(slot) = self.thread.get() {
            let thread = lock(slot).take();
            if let Some(thread) = thread {
                // The thread catches callback panics, so `join` cannot fail.
                let _ = thread.join();
            }
        }
        while let Some(item) = self.shared.take() {
            self.shared.run_one(item);
        }
    }
}

impl Drop for HostDelivery {
    fn drop(&mut self) {
        // Do not join the delivery thread: `drop` may run on the delivery thread itself, or in a
        // forked child that has no such thread.
        self.shared.queue.close();
    }
}

impl CallbackDispatcher {
    fn push(&self, item: QueuedCallback) {
        let pushed = self.queue.push(item, || self.fd.iter().for_each(EventFd::raise));
        // Every accepted request must complete exactly once, even after the queue has closed.
        if let Err(item @ QueuedCallback::Completion(_)) = pushed {
            self.run_one(item);
        } else if let Some(reader) = self.reader.get() {
            reader.interrupt();
        }
    }

    fn take(&self) -> Option<QueuedCallback> {
        self.queue.take(|| self.fd.iter().for_each(EventFd::lower))
    }

    fn run(&self) {
        while let Some(item) = self.queue.wait() {
            self.run_one(item);
            if let Some(reader) = self.reader.get().filter(|_| self.queue.is_empty()) {
                // A panic in a completion must not end this thread.
                drop(catch_unwind(AssertUnwindSafe(|| reader.read(&mut || self.queue.is_empty()))));
            }
        }
    }

    fn run_one(&self, item: QueuedCallback) {
        let run = || match item {
            QueuedCallback::Completion(f) => f(),
            QueuedCallback::Event(event) => {
                let listeners = lock(&self.subscriptions).clone();
                for s in listeners {
                    if let Some(_run) = s.switch.enter() {
                        (s.listener)(&event);
                    }
                }
            }
        };
        if run_callback(run).is_err() {
            tracing::error!("a host callback panicked; delivery continues");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::time::Duration;

    fn poisoned(n: usize) -> Event {
        Event::Poisoned { message: n.to_string() }
    }

    #[test]
    fn events_arrive_in_order_despite_listener_panic() {
        let delivery = HostDelivery::new(DeliveryMode::Thread).unwrap();
        let (tx, rx) = mpsc::channel();
        delivery
            .subscribe(Box::new(move |e| {
                assert!(in_callback());
                tx.send(e.clone()).unwrap();
                if *e == poisoned(0) {
                    panic!("host bug");
                }
            }))
            .unwrap();
        for n in 0..100 {
            delivery.queue_event(poisoned(n));
        }
        for n in 0..100 {
            assert_eq!(rx.recv_timeout(*crate::waiting::LIMIT).unwrap(), poisoned(n));
        }
        delivery.close();
    }

    #[test]
    fn listener_is_not_called_after_unsubscribe() {
        let delivery = HostDelivery::new(DeliveryMode::Thread).unwrap();
        let (tx, rx) = mpsc::sync_channel(0);
        let id = delivery.subscribe(Box::new(move |_| _ = tx.send(()))).unwrap();
        delivery.queue_event(poisoned(0));
        delivery.queue_event(poisoned(1));
        rx.recv().unwrap();
        drop(rx);
        assert!(delivery.unsubscribe(id));
        assert!(!delivery.unsubscribe(id));
        delivery.close();
    }

    /// The host may free the listener's data as soon as `unsubscribe` returns.
    #[test]
    fn unsubscribe_from_another_callback_waits_for_listener() {
        let (first, second) = (
            HostDelivery::new(DeliveryMode::Thread).unwrap(),
            Arc::new(HostDelivery::new(DeliveryMode::Thread).unwrap()),
        );
        let (started, has_started) = mpsc::channel();
        let running = Arc::new(AtomicBool::new(false));
        let running_in_listener = running.clone();
        let id = second
            .subscribe(Box::new(move |_| {
                running_in_listener.store(true, SeqCst);
                started.send(()).unwrap();
                std::thread::sleep(Duration::from_millis(50));
                running_in_listener.store(false, SeqCst);
            }))
            .unwrap();
        second.queue_event(poisoned(0));
        has_started.recv().unwrap();
        let (sender, receiver) = mpsc::channel();
        let other = second.clone();
        first.start().unwrap();
        first.complete(Box::new(move || {
            assert!(other.unsubscribe(id));
            sender.send(running.load(SeqCst)).unwrap();
        }));
        assert!(!receiver.recv().unwrap(), "the listener is still running");
        first.close();
        second.close();
    }

    #[test]
    fn descriptor_is_readable_while_callbacks_are_queued() {
        let delivery = HostDelivery::new(DeliveryMode::Fd).unwrap();
        assert!(!EventFd::is_readable(delivery.fd().unwrap()));
        let (tx, rx) = mpsc::channel();
        for n in 0..3 {
            let tx = tx.clone();
            delivery.complete(Box::new(move || tx.send(n).unwrap()));
        }
        assert!(EventFd::is_readable(delivery.fd().unwrap()));
        assert_eq!(delivery.dispatch(2).unwrap(), 2);
        assert!(EventFd::is_readable(delivery.fd().unwrap()));
        assert_eq!(delivery.dispatch(9).unwrap(), 1);
        assert!(!EventFd::is_readable(delivery.fd().unwrap()));
        assert_eq!(rx.try_iter().collect::<Vec<_>>(), [0, 1, 2]);
    }

    #[test]
    fn completion_after_close_runs_once() {
        let delivery = HostDelivery::new(DeliveryMode::Thread).unwrap();
        delivery.close();
        let (tx, rx) = mpsc::channel();
        delivery.complete(Box::new(move || tx.send(()).unwrap()));
        rx.try_recv().unwrap();
        assert!(rx.try_recv().is_err());
    }
}
