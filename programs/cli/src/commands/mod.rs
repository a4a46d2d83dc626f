//! The commands. The comment on each variant of [`Command`] is its help text.

mod acl;
mod cert;
mod doctor;
mod events;
mod exec;
mod gate;
mod gossip;
mod group;
mod lock;
mod locks;
mod member;
mod node;
mod once;
mod recover;
mod schedule;
mod server;
mod shard;
mod snapshot;
mod status;

use std::path::PathBuf;

use tenure_program::{Program, manual, version};

use crate::context::Context;
use crate::error::{Exit, Result};

#[derive(clap::Subcommand)]
pub enum Command {
    // Running members and programs.
    /// Run a cluster member until SIGTERM or SIGINT
    Node(node::Args),
    /// Run a program while holding a lock
    Lock(lock::Args),
    /// Run a program on only one machine for each scheduled time (tick)
    Once(once::Args),

    // Monitoring.
    /// Show the leader, members, gates and alerts
    ///
    /// Exit status 0: healthy; 1: a member is unreachable or lagging, its health has not been
    /// reported, or a critical alert is active; 69: the cluster has no quorum or is unreachable.
    Status(status::Args),
    /// Show recent cluster events
    ///
    /// Shows failovers and how much each may have lost, lost locks and why they were lost, failed
    /// runs, leader and membership changes, and gate events. Exit status 69: the cluster has no
    /// quorum, so only the events kept in memory by the members are shown.
    Events(events::Args),

    // Cluster administration.
    /// List, add and remove members, and transfer leadership
    #[command(subcommand)]
    Member(member::Action),
    /// List and force-release locks
    #[command(subcommand)]
    Locks(locks::Action),
    /// List gate leases
    #[command(subcommand)]
    Gate(gate::Action),
    /// Show and change the ACL (client permissions and quotas), and end a client's sessions
    #[command(subcommand)]
    Acl(acl::Action),
    /// Create TLS certificates, and check them
    ///
    /// Anyone who has the CA key, ca.key, can gain access to the cluster: do not store it on the
    /// servers.
    #[command(subcommand)]
    Cert(cert::Action),
    /// Show the gossip peers, and manage their keys (experimental)
    #[command(subcommand)]
    Gossip(gossip::Action),
    /// Recover from permanent quorum loss, using one surviving member
    ///
    /// Use this only if a majority of the data directories is permanently lost. The other members
    /// can never rejoin with their existing directories, and are shut down if they are running.
    /// Stop the surviving member first, and follow docs/operations/backup.md. Exit status 1: the
    /// recovery failed and the directory is unchanged.
    Recover(recover::Args),

    // Backup.
    /// Back up a cluster, or restore it from a backup
    #[command(subcommand)]
    Snapshot(snapshot::Action),

    // Replica groups, shards and schedules.
    /// Create replica groups, which fail over automatically, and switch their primaries
    #[command(subcommand)]
    Group(group::Action),
    /// Show and change shard placement (experimental)
    #[command(subcommand)]
    Shard(shard::Action),
    /// List database servers, take them out of service, and restart them
    #[command(subcommand)]
    Server(server::Action),
    /// Inspect, pause and run schedules
    #[command(subcommand)]
    Schedule(schedule::Action),

    // Tools.
    /// Execute statements such as SHOW LOCKS (experimental)
    Exec(exec::Args),
    /// Check that Tenure works on this machine
    Doctor(doctor::Args),
    /// Print version information
    Version,
    /// Print a shell completion script
    Completions {
        /// The shell to complete for
        shell: clap_complete::Shell,
    },
    /// Write the man pages to a directory
    Man {
        /// The destination, such as /usr/local/share/man/man1
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

impl Program for Command {
    const NAME: &str = "tenure";
    const ABOUT: &str = "Automatic failover, leases and locks for databases";
    const SECTIONS: &[(&str, &[&str])] = &[
        ("Failover and sharding", &["group", "server", "shard", "gate"]),
        ("Locks and jobs", &["lock", "locks", "once", "schedule"]),
        ("Monitoring", &["status", "events", "exec"]),
        ("The Tenure cluster", &["node", "member", "cert", "acl", "gossip", "snapshot", "recover"]),
        ("Tools", &["doctor", "version", "completions", "man"]),
    ];
    const AFTER_HELP: &str = "\
Example:
  tenure node --dev &                                  # a cluster of one member
  export TENURE_CONNECT=127.0.0.1:7001
  tenure group create orders --replicas a,b,c --wait   # once your servers a, b and c run
  tenure group status orders

To watch a failover first, run `python -m tenure.demo` with the Python package.

Exit statuses:
  0   Success
  1   The operation failed
  64  Usage error
  69  The cluster is unavailable
  75  The lock was lost while the program was running";
    const VERSION: Self = Command::Version;

    fn run(self, context: &Context) -> Result<Exit> {
        match self {
            // Running members and programs.
            Command::Node(args) => node::run(&args, context),
            Command::Lock(args) => lock::run(&args, context),
            Command::Once(args) => once::run(&args, context),

            // Monitoring.
            Command::Status(args) => status::run(&args, context),
            Command::Events(args) => events::run(&args, context),

            // Cluster administration.
            Command::Member(action) => member::run(action, context),
            Command::Locks(action) => locks::run(action, context),
            Command::Gate(action) => gate::run(action, context),
            Command::Acl(action) => acl::run(action, context),
            Command::Cert(action) => cert::run(action, context),
            Command::Gossip(action) => gossip::run(action, context),
            Command::Recover(args) => recover::run(&args, context),

            // Backup.
            Command::Snapshot(action) => snapshot::run(action, context),

            // Replica groups, shards and schedules.
            Command::Group(action) => group::run(action, context),
            Command::Shard(action) => shard::run(action, context),
            Command::Server(action) => server::run(action, context),
            Command::Schedule(action) => schedule::run(action, context),

            // Tools.
            Command::Exec(args) => exec::run(args, context),
            Command::Doctor(args) => doctor::run(args, context),
            Command::Version => version::run::<Self>(context),
            Command::Completions { shell } => manual::completions::<Self>(shell, context),
            Command::Man { directory } => manual::man::<Self>(&directory),
        }
    }

    fn is_server(&self) -> bool {
        matches!(self, Command::Node(_))
    }

    fn handles_signals(&self) -> bool {
        self.is_server() || matches!(self, Command::Lock(_) | Command::Once(_))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn definition_is_consistent() {
        tenure_program::parser::definition::<super::Command>().debug_assert();
    }

    #[test]
    fn every_command_is_under_one_heading() {
        use tenure_program::Program;

        let definition = tenure_program::parser::definition::<super::Command>();
        let mut defined = Vec::from_iter(definition.get_subcommands().map(|c| c.get_name()));
        let mut listed = Vec::from_iter(super::Command::SECTIONS.iter().flat_map(|s| s.1).copied());
        defined.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, defined);
    }
}
