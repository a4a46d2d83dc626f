//! The `tenure` command.
