//! Unit tests of `node::peers`.

#[allow(clippy::unwrap_used, clippy::panic)]
mod service;
