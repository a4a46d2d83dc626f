//! The level at which log records are passed to the host.

/// Returns the effective level of a log record. openraft reports every election and missed
/// heartbeat, which matters only when debugging: its errors become `INFO`, and the rest `TRACE`.
pub fn record_level(metadata: &tracing::Metadata<'_>) -> tracing::Level {
    match *metadata.level() {
        tracing::Level::ERROR if metadata.target().starts_with("openraft") => tracing::Level::INFO,
        _ if metadata.target().starts_with("openraft") => tracing::Level::TRACE,
        level => level,
    }
}
