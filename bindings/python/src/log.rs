//! Forwards the log records of the Rust crate `tenure` to `logging.getLogger("tenure")`.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use tenure::base::log_level::{record_level, record_text};
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::inbox::{self, LogRecord};

/// The minimum `logging` level of forwarded records. 30 is `logging.WARNING`.
static LEVEL: AtomicU32 = AtomicU32::new(30);

/// Forwards the records of `level` and above to Python.
///
/// This function also installs the global `tracing` subscriber. That is not done on import, because
/// the `tenure` command imports this module too and installs its own subscriber. A global
/// subscriber cannot affect other extensions, because this extension has a private copy of
/// `tracing`.
pub fn set_level(level: u32) {
    LEVEL.store(level, Relaxed);
    // Fails only when the subscriber is installed already.
    let _ = tracing::subscriber::set_global_default(PythonLogSubscriber);
    tracing::callsite::rebuild_interest_cache();
}

/// Sends panic messages to the log instead of standard error.
pub fn capture_panics() {
    std::panic::set_hook(Box::new(|panic| {
        tracing::error!(target: "tenure", "{panic}");
    }));
}

fn python_level(level: Level) -> u32 {
    match level {
        Level::ERROR => 40,
        Level::WARN => 30,
        Level::INFO => 20,
        Level::DEBUG => 10,
        _ => 5,
    }
}

struct PythonLogSubscriber;

impl Subscriber for PythonLogSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        python_level(record_level(metadata)) >= LEVEL.load(Relaxed)
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let target = event.metadata().target().replace("::", ".");
        let level = python_level(record_level(event.metadata()));
        inbox::log(LogRecord { level, target, text: record_text(event) });
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
