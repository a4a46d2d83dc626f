//! Unit tests that span several layers.

mod compat;
mod large_fleet;
mod server_links;
