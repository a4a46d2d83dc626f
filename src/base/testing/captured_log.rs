//! A subscriber that collects log lines, for tests.

use std::sync::{Arc, Mutex};

use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::base::sync::lock;

/// Collects the lines of one level. Clones share the lines.
#[derive(Clone)]
pub(crate) struct CapturedLog(Level, Arc<Mutex<Vec<String>>>);

impl CapturedLog {
    pub fn new(level: Level) -> CapturedLog {
        CapturedLog(level, Arc::default())
    }

    pub fn lines(&self) -> Vec<String> {
        lock(&self.1).clone()
    }
}

impl Subscriber for CapturedLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == self.0
    }
    fn event(&self, event: &Event<'_>) {
        lock(&self.1).push(format!("{event:?}"));
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}
