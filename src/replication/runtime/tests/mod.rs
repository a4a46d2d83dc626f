//! Unit tests of `replication::runtime`.

#[allow(clippy::unwrap_used, clippy::panic)]
mod hints;
