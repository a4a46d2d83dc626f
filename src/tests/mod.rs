//! Unit tests that span several layers.

mod compat;
