//! Test support: a log in memory, and views of what a member has stored.

pub(crate) mod inspection;
pub(crate) mod memory;
