//! Level mapping and formatting of log records passed to the host.

use std::fmt::{self, Write};

use tracing::field::Field;

/// Returns the effective level of a log record. The Raft library, openraft, reports every election
/// and missed heartbeat. These reports matter only when debugging, so openraft's errors become
/// `INFO`, and its other records become `TRACE`.
pub fn record_level(metadata: &tracing::Metadata<'_>) -> tracing::Level {
    match *metadata.level() {
        tracing::Level::ERROR if metadata.target().starts_with("openraft") => tracing::Level::INFO,
        _ if metadata.target().starts_with("openraft") => tracing::Level::TRACE,
        level => level,
    }
}

/// Returns the message of a log record, followed by its other fields as `name=value`.
pub fn record_text(event: &tracing::Event<'_>) -> String {
    let (mut message, mut fields) = (String::new(), String::new());
    event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
        // Writing to a String cannot fail.
        let _ = match field.name() {
            "message" => write!(message, "{value:?}"),
            name => write!(fields, " {name}={value:?}"),
        };
    });
    message + &fields
}
