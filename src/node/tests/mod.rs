//! Unit tests of `node`.

mod queue_model;
