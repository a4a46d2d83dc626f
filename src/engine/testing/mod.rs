//! Test support, which the fuzzer uses too.

pub(crate) mod conversation;
