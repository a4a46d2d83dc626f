//! Unit tests that span several modules.

#[allow(clippy::unwrap_used)]
mod header_numbers;
