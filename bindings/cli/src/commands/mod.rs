//! The commands. The comment on each variant of [`Command`] is its help text.

mod version;

use crate::context::Context;
use crate::error::{Exit, Result};

#[derive(clap::Subcommand)]
pub enum Command {
    // Running members and programs.

    // Monitoring.

    // Cluster administration.

    // Backup.

    // Replica groups, shards and schedules.

    // Tools.
    /// Print version information
    Version,
}

impl Command {
    pub fn run(self, context: &Context) -> Result<Exit> {
        match self {
            // Running members and programs.

            // Monitoring.

            // Cluster administration.

            // Backup.

            // Replica groups, shards and schedules.

            // Tools.
            Command::Version => version::run(context),
        }
    }

    /// Returns whether the command runs until it is stopped, and logs what it does.
    pub fn is_server(&self) -> bool {
        false
    }

    /// Returns whether the command installs its own signal handlers.
    pub fn handles_signals(&self) -> bool {
        false
    }
}
