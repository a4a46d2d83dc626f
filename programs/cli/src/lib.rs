//! The `tenure` command, as a library. The native program and the Python wheel both call [`run`].
//!
//! Each module in `commands` defines the arguments of one command and a function that runs it.

mod commands;
mod job;
mod name;
mod time;
mod wait;
mod zones;

use std::ffi::OsString;

use tenure_program::{context, error, files, os, output, settings, signals};

/// Runs the `tenure` command. See [`tenure_program::run`].
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> u8 {
    tenure_program::run::<commands::Command>(arguments)
}
