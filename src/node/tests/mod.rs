//! Unit tests of `node`.

mod cost;
mod queue_model;
mod takeover;
