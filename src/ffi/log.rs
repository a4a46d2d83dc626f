//! Passes the library's log to the host. Lines go through a bounded queue to one thread, so that
//! a slow function of the host delays no other thread.
//!
//! The lines are `tracing` events. The subscriber becomes the default of the copy of `tracing`
//! that is linked into this library, and only when the host asks for a log. A Rust program that
//! uses the crate directly and never calls tenure_log_set() keeps its own subscriber. Nothing is
//! ever written to a file descriptor.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ffi::c_void;
use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Condvar, Mutex, Once, PoisonError};

use tracing::level_filters::LevelFilter;
use tracing::span;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};

use super::args::{UserPointer, lend};
use super::foreign;
use super::guard::guard;
use super::inject;
use super::types::{tenure_bytes, tenure_error, tenure_log_fn, tenure_log_level};
use crate::base::log_level::{record_level, record_text};
use crate::base::sync::lock;
use crate::base::{Error, Result, Status, process};
use crate::node;

/// Most lines that wait in the queue. Further lines are dropped, and counted.
const WAITING_MAX: usize = 1024;

struct LogLine {
    level: i32,
    target: &'static str,
    text: String,
}

#[derive(Clone, Copy)]
struct LogCallback {
    call: unsafe extern "C-unwind" fn(*mut c_void, i32, tenure_bytes, tenure_bytes),
    user: UserPointer,
}

#[derive(Default)]
struct LogQueue {
    lines: VecDeque<LogLine>,
    dropped: u64,
    receiver: Option<LogCallback>,
    /// Most verbose level wanted.
    level: i32,
    started: bool,
}

/// The log of one process. A forked child starts with a new one, because it may inherit this one
/// locked.
struct ProcessLog {
    generation: u64,
    queue: Mutex<LogQueue>,
    filled: Condvar,
    /// Held while the receiver runs, so that a call that replaces the receiver can wait for its
    /// end.
    running: Mutex<()>,
}

static LOG: AtomicPtr<ProcessLog> = AtomicPtr::new(std::ptr::null_mut());

thread_local! {
    static IN_LOG_CALLBACK: Cell<bool> = const { Cell::new(false) };
}

fn log() -> &'static ProcessLog {
    let now = process::generation();
    let mut current = LOG.load(SeqCst);
    loop {
        // SAFETY: logs are published whole and never freed.
        if let Some(log) = unsafe { current.as_ref() }
            && log.generation == now
        {
            return log;
        }
        let fresh = Box::new(ProcessLog {
            generation: now,
            queue: Mutex::default(),
            filled: Condvar::new(),
            running: Mutex::default(),
        });
        let fresh = Box::into_raw(fresh);
        match LOG.compare_exchange(current, fresh, SeqCst, SeqCst) {
            Ok(_) => current = fresh,
            Err(other) => {
                // SAFETY: nobody else has seen it.
                drop(unsafe { Box::from_raw(fresh) });
                current = other;
            }
        }
    }
}

/// Returns an error inside a callback, where a call that waits, closes or dispatches could wait
/// for itself.
pub(super) fn check_may_wait() -> Result<()> {
    if node::in_callback() || IN_LOG_CALLBACK.get() {
        return Err(Error::new(
            Status::WouldDeadlock,
            "a call that waits, closes or dispatches, inside a callback",
        ));
    }
    Ok(())
}

/// Sends panics to the log. Without this hook std would write them to descriptor 2, which may be
/// any file of the host. It affects only the copy of std in this library.
pub(super) fn install_panic_hook() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        if cfg!(test) {
            return;
        }
        std::panic::set_hook(Box::new(|info| {
            let mut text = info.to_string();
            text.retain(|c| c != '\n');
            push(LogLine { level: tenure_log_level::Error as i32, target: "tenure::panic", text });
        }));
    });
}

/// Sets the function that receives the library's log, for the whole process. Without one nothing
/// is logged anywhere.
///
/// Parameters: level - a #tenure_log_level, the most verbose one wanted; on_line, user - see
/// #tenure_log_fn; NULL ends the log. The previous function does not run after this call has
/// returned, unless the call is made inside that function; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_IO when the system gives no thread.
/// Memory: `user` is the caller's and must live until another call has replaced it. A forked
/// child logs nothing until it calls this.
/// Threads: any, also in callbacks; waits for the previous function if it is running on another
/// thread.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_log_set(
    level: i32,
    on_line: tenure_log_fn,
    user: *mut c_void,
    err: *mut tenure_error,
) -> i32 {
    guard(err, || {
        process::watch_forks();
        install_panic_hook();
        if !(tenure_log_level::Off as i32..=tenure_log_level::Trace as i32).contains(&level) {
            return Err(Error::invalid("level", format_args!("{level} is no log level")));
        }
        let log = log();
        let receiver = on_line.map(|call| LogCallback { call, user: UserPointer(user) });
        if receiver.is_some() {
            start(log)?;
        }
        {
            let mut queue = lock(&log.queue);
            queue.receiver = receiver;
            queue.level = if receiver.is_some() { level } else { 0 };
            queue.lines.clear();
        }
        if !IN_LOG_CALLBACK.get() {
            drop(lock(&log.running));
        }
        subscribe();
        Ok(())
    })
}

fn start(log: &'static ProcessLog) -> Result<()> {
    let mut queue = lock(&log.queue);
    if !queue.started {
        process::spawn("tenure-say", move || run(log))?;
        queue.started = true;
    }
    Ok(())
}

fn subscribe() {
    static DEFAULT: Once = Once::new();
    DEFAULT.call_once(|| {
        // Fails in a Rust program that already has a default subscriber. That one then gets the
        // log.
        let _ = tracing::dispatcher::set_global_default(tracing::Dispatch::from(Arc::new(
            LogSubscriber,
        )
            as Arc<dyn Subscriber + Send + Sync>));
    });
    tracing::callsite::rebuild_interest_cache();
}

fn run(log: &'static ProcessLog) {
    loop {
        let mut queue = lock(&log.queue);
        while queue.lines.is_empty() {
            queue = log.filled.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
        drop(queue);
        // `running` is locked first: a call that replaces the receiver locks it afterwards, and
        // so waits for the old receiver.
        let _running = lock(&log.running);
        let mut queue = lock(&log.queue);
        let (line, dropped, receiver) =
            (queue.lines.pop_front(), std::mem::take(&mut queue.dropped), queue.receiver);
        drop(queue);
        let (Some(line), Some(receiver)) = (line, receiver) else { continue };
        IN_LOG_CALLBACK.set(true);
        if dropped > 0 {
            let text = format!("{dropped} lines were dropped");
            deliver(
                receiver,
                &LogLine { level: tenure_log_level::Warn as i32, target: "tenure::log", text },
            );
        }
        deliver(receiver, &line);
        IN_LOG_CALLBACK.set(false);
    }
}

fn deliver(receiver: LogCallback, line: &LogLine) {
    let call = std::panic::AssertUnwindSafe(|| {
        inject::callback();
        let (target, text) = (lend(line.target), lend(&line.text));
        // SAFETY: the host's function; the header says how long the texts are valid.
        foreign::silently(|| unsafe {
            (receiver.call)(receiver.user.get(), line.level, target, text)
        });
    });
    // The panic hook has already logged the panic.
    let _ = std::panic::catch_unwind(call);
}

fn push(line: LogLine) {
    let log = log();
    let mut queue = lock(&log.queue);
    if line.level > queue.level {
        return;
    }
    if queue.lines.len() >= WAITING_MAX {
        queue.dropped += 1;
        return;
    }
    queue.lines.push_back(line);
    drop(queue);
    log.filled.notify_one();
}

fn number(level: &Level) -> i32 {
    let level = match *level {
        Level::ERROR => tenure_log_level::Error,
        Level::WARN => tenure_log_level::Warn,
        Level::INFO => tenure_log_level::Info,
        Level::DEBUG => tenure_log_level::Debug,
        Level::TRACE => tenure_log_level::Trace,
    };
    level as i32
}

/// Turns `tracing` events into log lines. Spans are ignored.
struct LogSubscriber;

impl LogSubscriber {
    fn level() -> i32 {
        lock(&log().queue).level
    }
}

impl Subscriber for LogSubscriber {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.enabled(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && number(&record_level(metadata)) <= LogSubscriber::level()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        let wanted = LogSubscriber::level();
        let levels = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
        Some(
            levels
                .into_iter()
                .find(|l| number(l) <= wanted)
                .map_or(LevelFilter::OFF, LevelFilter::from_level),
        )
    }

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();

        push(LogLine {
            level: number(&record_level(metadata)),
            target: metadata.target(),
            text: record_text(event).replace('\n', " "),
        });
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}
