//! Test support, which the fuzzer uses too.

#[allow(clippy::unwrap_used)]
#[cfg_attr(not(test), allow(dead_code))]
pub(crate) mod crash_disk;
