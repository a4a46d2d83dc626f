//! Checked-in files that are generated from the Rust source.

mod c_header;
mod metrics;
mod tables;
