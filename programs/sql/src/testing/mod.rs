//! Test support, which the fuzzer uses too.

pub mod fuzz;
