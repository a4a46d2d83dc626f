//! Unit tests of `node::shards`.

#[allow(clippy::unwrap_used, clippy::panic)]
mod hints;
