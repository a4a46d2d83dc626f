//! The commands. The comment on each variant of [`Command`] is its help text.

mod group;
mod schedule;
mod server;
mod shard;
mod snapshot;
mod version;

use crate::context::Context;
use crate::error::{Exit, Result};

#[derive(clap::Subcommand)]
pub enum Command {
    // Running members and programs.

    // Monitoring.

    // Cluster administration.

    // Backup.
    /// Back up a cluster, or restore it from a backup
    #[command(subcommand)]
    Snapshot(snapshot::Action),

    // Replica groups, shards and schedules.
    /// Show, create and change replica groups
    #[command(subcommand)]
    Group(group::Action),
    /// Show and change shard placement
    #[command(subcommand)]
    Shard(shard::Action),
    /// Take database servers out of service, and restart them
    #[command(subcommand)]
    Server(server::Action),
    /// Inspect, pause and run schedules
    #[command(subcommand)]
    Schedule(schedule::Action),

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
            Command::Snapshot(action) => snapshot::run(action, context),

            // Replica groups, shards and schedules.
            Command::Group(action) => group::run(action, context),
            Command::Shard(action) => shard::run(action, context),
            Command::Server(action) => server::run(action, context),
            Command::Schedule(action) => schedule::run(action, context),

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
