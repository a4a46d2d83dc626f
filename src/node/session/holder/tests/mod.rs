//! Tests of the holder against a real ledger. They need no threads, so they reach every order of
//! inputs that threads can produce.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod promises;
mod random;
mod scenarios;
mod world;

use std::time::Duration;

use super::{LockRequest, Requester};
use crate::base::Key;
use crate::node::options::LockOptions;

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

/// Returns the request of `acquire`, or of `try_acquire` if the timeout is zero.
fn request(key: &Key, options: &LockOptions, timeout_ms: Option<u64>) -> LockRequest {
    LockRequest {
        keys: vec![key.clone()],
        options: options.clone(),
        requester: Requester::Host,
        timeout: timeout_ms.map(Duration::from_millis),
        outlasts_outages: timeout_ms != Some(0),
    }
}
