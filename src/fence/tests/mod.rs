//! Unit tests of `fence`.

#[allow(clippy::unwrap_used, clippy::panic)]
mod file;
