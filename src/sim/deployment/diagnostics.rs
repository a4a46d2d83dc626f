//! Reports what happens inside the simulated processes: their panics and their log lines.

use std::cell::Cell;
use std::fmt::Write;
use std::sync::Once;

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::super::trace::Trace;
use crate::base::simulated_machine::SimulatedMachine;

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Starts recording panics. Tokio and the library's pools catch them, which would otherwise hide a
/// failed assertion.
pub fn watch_panics() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.set(true);
            previous(panic);
        }));
    });
}

pub fn has_panicked() -> bool {
    HAS_PANICKED.get()
}

/// Copies the log lines of live processes to the trace file.
pub struct TraceLog(pub Trace);

impl Subscriber for TraceLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("tenure")
    }

    fn event(&self, event: &Event<'_>) {
        let machine = SimulatedMachine::current().filter(|machine| !machine.is_dead());
        let Some(name) = machine.and_then(|machine| machine.observer::<&str>()) else { return };
        let mut line = format!("[{name}]");
        event.record(&mut |field: &Field, value: &dyn std::fmt::Debug| {
            write!(line, " {field}={value:?}").unwrap();
        });
        self.0.annotate(&line);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
