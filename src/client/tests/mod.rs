//! Unit tests of `client`.

#[allow(clippy::unwrap_used, clippy::panic)]
mod hedging;
#[allow(clippy::unwrap_used, clippy::panic)]
mod link;
