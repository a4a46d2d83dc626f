//! Delivers the library's log to the host. Lines pass through a bounded queue to one thread, so a
//! slow callback delays no other thread.
//!
//! Lines are `tracing` events. The library installs its subscriber only when the host calls
//! `tenure_log_set`, and only in the copy of `tracing` that this library links. A Rust program that
//! uses the crate does not call that function, and therefore keeps its own subscriber. Nothing is
//! written to a file descriptor.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ffi::c_void;
use std::ptr::null_mut;
use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Condvar, Mutex, Once, PoisonError};

use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber, span};

use tenure::base::log_level::{record_level, record_text};
use tenure::base::sync::lock;
use tenure::base::{Error, Result, Status, process};
use tenure::node;

use crate::args::{UserPointer, borrow, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::guard;
use crate::{foreign, inject};

/// Queue capacity, in lines. Further lines are dropped and counted.
pub(crate) const QUEUE_CAPACITY: usize = 1024;
/// Maximum length of a message from the host, in bytes.
pub(crate) const MESSAGE_MAX: usize = 4_096;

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
    callback: Option<LogCallback>,
    /// Most verbose level to deliver.
    level: i32,
    started: bool,
}

/// Per-process log state. A forked child creates its own state, because the mutexes that it
/// inherits may be locked.
struct ProcessLog {
    generation: u64,
    /// The callback and its level, or null. A forked child reads this without the lock of `queue`.
    setting: AtomicPtr<(LogCallback, i32)>,
    queue: Mutex<LogQueue>,
    filled: Condvar,
    /// Held while the callback runs, so that `tenure_log_set` can wait for the callback to return.
    running: Mutex<()>,
}

static LOG: AtomicPtr<ProcessLog> = AtomicPtr::new(null_mut());

thread_local! {
    static IN_LOG_CALLBACK: Cell<bool> = const { Cell::new(false) };
}

/// Turns `tracing` events into log lines. Spans are ignored.
struct LogSubscriber;

/// Log level. Each level includes the ones before it.
#[repr(i32)]
pub enum tenure_log_level {
    /// Nothing.
    Off = 0,
    /// Failures that need an operator.
    Error = 1,
    /// Conditions that may become failures.
    Warn = 2,
    /// State changes.
    Info = 3,
    /// Details for troubleshooting.
    Debug = 4,
    /// Everything.
    Trace = 5,
}

/// Receives log lines one at a time, on a library thread that holds no lock. `target` names the
/// module, and `message` has no newline. Both are valid until the callback returns. If more than
/// 1024 lines are queued, further lines are dropped and their number is logged. In all other
/// respects, the rules of #tenure_done_fn apply.
pub type tenure_log_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        level: i32,
        target: tenure_bytes,
        message: tenure_bytes,
    ),
>;

/// Writes a warning to the library's log. The C++ wrappers use this function for errors that their
/// interface cannot return.
///
/// @param message UTF-8 text of at most 4096 bytes.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_log_warn(message: tenure_bytes, err: ErrorOut) -> i32 {
    guard(err, || {
        // SAFETY: guaranteed by the caller.
        let message = unsafe { text(message, "message", MESSAGE_MAX)? };
        // A log callback that throws would otherwise receive its own failures forever.
        if !IN_LOG_CALLBACK.get() {
            tracing::warn!("{message}");
        }
        Ok(())
    })
}

/// Sets the process-wide log callback. Nothing is logged until a callback is set. A forked child
/// inherits the callback once it opens a node, so a daemon may set it before it forks.
///
/// @param level The most verbose #tenure_log_level to deliver.
/// @param on_line The callback, or NULL to disable logging.
/// @param user Passed to the callback. Must remain valid until another call replaces the callback.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_IO if the log thread cannot be started. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe. May be called from a callback. If another thread is running the previous
///   callback, this call waits for that callback to return. The previous callback is never called
///   again.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_log_set(
    level: i32,
    on_line: tenure_log_fn,
    user: *mut c_void,
    err: ErrorOut,
) -> i32 {
    guard(err, || {
        process::watch_forks();
        install_panic_hook();
        if !(tenure_log_level::Off as i32..=tenure_log_level::Trace as i32).contains(&level) {
            return Err(Error::invalid("level", format_args!("{level} is not a tenure_log_level")));
        }
        let log = log();
        let callback = on_line.map(|call| LogCallback { call, user: UserPointer(user) });
        if callback.is_some() {
            start(log)?;
        }
        {
            let mut queue = lock(&log.queue);
            queue.callback = callback;
            queue.level = if callback.is_some() { level } else { 0 };
            queue.lines.clear();
            let setting = callback.map(|callback| Box::new((callback, level)));
            let previous = log.setting.swap(setting.map_or(null_mut(), Box::into_raw), SeqCst);
            if !previous.is_null() {
                // SAFETY: it came from a box, and is used only under the lock of `queue`.
                drop(unsafe { Box::from_raw(previous) });
            }
        }
        if !IN_LOG_CALLBACK.get() {
            drop(lock(&log.running));
        }
        subscribe();
        Ok(())
    })
}

/// Fails inside a callback, where a blocking call could wait for itself.
pub(crate) fn check_may_block() -> Result<()> {
    if node::in_callback() || IN_LOG_CALLBACK.get() {
        return Err(Error::new(
            Status::WouldDeadlock,
            "cannot block, close or dispatch inside a callback; use another thread",
        ));
    }
    Ok(())
}

fn log() -> &'static ProcessLog {
    let now = process::generation();
    let mut current = LOG.load(SeqCst);
    loop {
        // SAFETY: a log is fully initialized before it is published, and is never freed.
        if let Some(log) = unsafe { current.as_ref() }
            && log.generation == now
        {
            return log;
        }
        // SAFETY: as above.
        let inherited = unsafe { current.as_ref() }.map(|parent| parent.setting.load(SeqCst));
        let fresh = Box::new(ProcessLog {
            setting: AtomicPtr::new(inherited.unwrap_or(null_mut())),
            generation: now,
            queue: Mutex::default(),
            filled: Condvar::new(),
            running: Mutex::default(),
        });
        let fresh = Box::into_raw(fresh);
        match LOG.compare_exchange(current, fresh, SeqCst, SeqCst) {
            Ok(_) => current = fresh,
            Err(other) => {
                // SAFETY: it was never published.
                drop(unsafe { Box::from_raw(fresh) });
                current = other;
            }
        }
    }
}

/// Sends panic messages to the log instead of descriptor 2, which the host may have reused for one
/// of its files. Affects only this library's copy of std.
pub(crate) fn install_panic_hook() {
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

/// Activates the callback that a forked child has inherited. A child that opens no node, such as
/// one that writes a snapshot, thus gets no thread.
pub(crate) fn resume_after_fork() -> Result<()> {
    let log = log();
    let mut queue = lock(&log.queue);
    // SAFETY: the setting is freed only under the lock of `queue`.
    let setting = unsafe { log.setting.load(SeqCst).as_ref() }.copied();
    let Some((callback, level)) = setting.filter(|_| !queue.started) else { return Ok(()) };
    queue.callback = Some(callback);
    queue.level = level;
    drop(queue);
    subscribe();
    start(log)
}

fn start(log: &'static ProcessLog) -> Result<()> {
    let mut queue = lock(&log.queue);
    if !queue.started {
        process::spawn("tenure-logger", move || run(log))?;
        queue.started = true;
    }
    Ok(())
}

fn subscribe() {
    static DEFAULT: Once = Once::new();
    DEFAULT.call_once(|| {
        // This fails if a Rust program already has a default subscriber, which then receives the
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
        // Lock `running` before reading the callback, so that `tenure_log_set` waits until the
        // callback that it replaces has returned.
        let _running = lock(&log.running);
        let mut queue = lock(&log.queue);
        let (line, dropped, callback) =
            (queue.lines.pop_front(), std::mem::take(&mut queue.dropped), queue.callback);
        drop(queue);
        let (Some(line), Some(callback)) = (line, callback) else { continue };
        IN_LOG_CALLBACK.set(true);
        let mut current = Some(callback);
        if dropped > 0 {
            let text = format!("dropped {dropped} log lines");
            deliver(
                callback,
                &LogLine { level: tenure_log_level::Warn as i32, target: "tenure::log", text },
            );
            // Read the callback again: it may have called `tenure_log_set` and freed its `user`.
            current = lock(&log.queue).callback;
        }
        if let Some(current) = current {
            deliver(current, &line);
        }
        IN_LOG_CALLBACK.set(false);
    }
}

fn deliver(callback: LogCallback, line: &LogLine) {
    let call = std::panic::AssertUnwindSafe(|| {
        inject::callback();
        let (target, text) = (borrow(line.target), borrow(&line.text));
        // SAFETY: the host provides the callback, and the arguments outlive the call.
        foreign::call_without_logging(|| unsafe {
            (callback.call)(callback.user.get(), line.level, target, text)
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
    if queue.lines.len() >= QUEUE_CAPACITY {
        queue.dropped += 1;
        return;
    }
    queue.lines.push_back(line);
    drop(queue);
    log.filled.notify_one();
}

fn level_to_c(level: &Level) -> i32 {
    let level = match *level {
        Level::ERROR => tenure_log_level::Error,
        Level::WARN => tenure_log_level::Warn,
        Level::INFO => tenure_log_level::Info,
        Level::DEBUG => tenure_log_level::Debug,
        Level::TRACE => tenure_log_level::Trace,
    };
    level as i32
}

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
        metadata.is_event() && level_to_c(&record_level(metadata)) <= LogSubscriber::level()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        let max_level = LogSubscriber::level();
        let levels = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
        Some(
            levels
                .into_iter()
                .find(|l| level_to_c(l) <= max_level)
                .map_or(LevelFilter::OFF, LevelFilter::from_level),
        )
    }

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();

        push(LogLine {
            level: level_to_c(&record_level(metadata)),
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
