//! `tenure group`: shows, creates and changes replica groups.

mod history;
mod settings;
pub(super) mod status;

use std::time::Duration;

use serde_json::json;
use tenure::base::Status;
use tenure::base::suggestions;
use tenure::replication::{GroupConfig, GroupSpec, GroupStatus, Groups, Servers};

use self::settings::SettingOptions;
use super::shard::MigrationWait;
use crate::context::Context;
use crate::error::{Exit, Result};
use crate::name::{Id, Name, escaped_json};
use crate::output::Output;
use crate::signals;
use crate::time;
use crate::wait;

/// A server without a group reports its position every 2 s. Until then, a replica that has just
/// caught up still seems to be behind.
const POSITION_AGE: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(clap::Subcommand)]
pub enum Action {
    /// List the groups, one line each
    List,
    /// Show each replica's position, lag and errors
    ///
    /// A position is EPOCH:OFFSET. LAG is the age of the oldest client write that a replica lacks,
    /// and OFFSET_LAG is its distance from the primary, in the database's own unit. Both come from
    /// reports that can be about a second old. Exit status 1: a listed group has no primary.
    ///
    /// With --json, a group's state is serving, failing (the primary cannot serve or cannot
    /// acknowledge writes), suspended (the primary has lost its lease, and may resume), electing,
    /// promoting, blocked, or frozen (until `tenure group confirm`). Each of its problems has a
    /// stable code, a message, and the command that resolves it, if there is one.
    Status {
        /// Group name [default: all groups]
        group: Option<Id>,
        #[command(flatten)]
        wait: wait::WaitOption,
    },
    /// List a group's failovers, elections and commands, with their reasons and callers
    ///
    /// The oldest event comes first. The history of a dropped group remains available.
    History {
        /// Group name
        group: Id,
        /// Show the last N events
        #[arg(long, value_name = "N", default_value_t = 50)]
        limit: u32,
    },
    /// Create a group from servers that are running or about to start
    Create(Create),
    /// Change a group's settings
    ///
    /// Omitted settings keep their values. The defaults below apply only to new groups.
    Alter {
        /// Group name
        group: Id,
        #[command(flatten)]
        settings: SettingOptions<false>,
    },
    /// Make another replica the primary, without losing a write
    ///
    /// The primary waits for any long write, and until the successor has all of its log and has
    /// applied it. For a new group whose servers have data, --to names the first primary. Exit
    /// status 1: the switchover failed or is still in progress; the error gives the reason.
    Switchover {
        /// Group name
        group: Id,
        /// The successor [default: an in-sync replica]
        #[arg(long, value_name = "NODE")]
        to: Option<Id>,
        /// Proceed even if the successor needs long to apply its log, if the cluster is too slow
        /// for the lease, or if another replica has a better copy than the first primary
        #[arg(long)]
        force: bool,
        /// Maximum time to wait for the new primary
        #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = time::duration)]
        timeout: Duration,
    },
    /// Replace the primary without its cooperation
    ///
    /// Use this if a switchover fails. The election starts once the primary's gate has provably
    /// closed. An async group can lose writes, as in any failover. Exit status 1: no replica can
    /// take over, the old primary was elected again, or the failover is still in progress.
    Failover {
        /// Group name
        group: Id,
        /// The successor, unless another replica turns out to be further ahead
        #[arg(long, value_name = "NODE")]
        to: Option<Id>,
        /// Fail over even if that discards a better copy, or loses more than the mode allows
        #[arg(long)]
        force: bool,
        /// Maximum time to wait for the new primary
        #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = time::duration)]
        timeout: Duration,
    },
    /// Elect a replica that may lack acknowledged writes
    ///
    /// Use this only if the group has no primary and the replicas with the latest writes cannot be
    /// restored. Writes that NODE lacks are lost permanently, and the other replicas discard them
    /// too. Compare the positions in `tenure group status GROUP` first.
    AcceptLoss {
        /// Group name
        group: Id,
        /// The new primary [default: the running replica that is furthest ahead]
        node: Option<Id>,
        /// Elect NODE even if another replica has a better copy
        #[arg(long)]
        force: bool,
        /// Maximum time to wait for the new primary
        #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = time::duration)]
        timeout: Duration,
    },
    /// Suspend automatic failover and repair
    ///
    /// The primary is not replaced if it fails, but may resume its role. Switchovers and
    /// `tenure group failover` still work.
    Pause {
        /// Group name
        group: Id,
    },
    /// Resume automatic failover and repair
    Resume {
        /// Group name
        group: Id,
    },
    /// Add a replica, whose data is replaced with the primary's
    ///
    /// The group's target size does not change; raise it with `tenure group alter --size`.
    Add {
        /// Group name
        group: Id,
        /// Node name
        node: Id,
        /// Remove the replica on OLD once NODE is in sync
        #[arg(long, value_name = "OLD")]
        replaces: Option<Id>,
        /// Add NODE even if its log comes from another group
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: MigrationWait,
    },
    /// Remove a replica
    ///
    /// The group's target size does not change, so the rebalancer refills the group from spare
    /// nodes. To shrink the group, first lower its size with `tenure group alter --size`.
    Remove {
        /// Group name
        group: Id,
        /// Node name
        node: Id,
        #[command(flatten)]
        wait: MigrationWait,
    },
    /// After a recovery or a restore, confirm the replication table, so that elections can start
    ///
    /// It also lets catalog hosts drop the schema changes that the cluster has lost, so back up the
    /// data of every host that `tenure exec 'SHOW HOSTS'` shows as stalled.
    Confirm,
    /// Delete a group that owns no shards; servers that use sharding delete the group's data
    ///
    /// If the group's failsafe has been armed, the command waits until a server confirms that the
    /// primary has stopped, or until none of the group's servers has a session.
    Drop {
        /// Group name
        group: Id,
        /// Delete the group even if it has a primary, or one may still be serving on promises
        #[arg(long)]
        force: bool,
    },
}

#[derive(clap::Args)]
pub struct Create {
    /// Group name
    group: Id,
    /// The nodes, with the preferred primary first
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', required = true)]
    replicas: Vec<Id>,
    /// The first primary, whose data replaces that of the others; needed if any node has data
    #[arg(long, value_name = "NODE")]
    primary: Option<Id>,
    /// Use the first primary even if another node has a better copy
    #[arg(long)]
    force: bool,
    /// First wait until the nodes have registered, for at most this time [default: 60]
    #[arg(long, value_name = "SECONDS", value_parser = time::duration)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "60")]
    wait: Option<Duration>,
    #[command(flatten)]
    settings: SettingOptions<true>,
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    let (client, out) = (context.connect_without_endpoint()?, &context.out);
    let groups = &client.groups();
    match &action {
        Action::List => status::print_list(&groups.list()?, out),
        Action::Status { group, wait } => {
            let query = || match group {
                Some(name) => Ok(vec![groups.status(name.as_str())?]),
                None => Ok(groups.list()?),
            };
            let have_primaries = |groups: &Result<Vec<GroupStatus>>| {
                groups.as_ref().is_ok_and(|groups| groups.iter().all(|g| g.primary.is_some()))
            };
            status::print(wait.poll(query, have_primaries)??, out)
        }
        Action::History { group, limit } => {
            history::print(groups.history(group.as_str(), *limit)?, out)
        }
        Action::Create(args) => {
            create(args, &client.groups().force(args.force), &client.servers(), out)
        }
        Action::Alter { group, settings } => alter(group, &settings.0, groups, out),
        Action::Switchover { group, to, force, timeout } => {
            let groups = &client.groups().force(*force);
            let (to, on_wait) = (to.as_ref().map(Id::as_str), |wait: &str| out.progress(wait));
            groups.switchover_with_progress(group.as_str(), to, *timeout, &on_wait)?;
            print_primary(group.as_str(), groups, out)
        }
        Action::Failover { group, to, force, timeout } => {
            let groups = &client.groups().force(*force);
            groups.failover(group.as_str(), to.as_ref().map(Id::as_str), *timeout)?;
            print_primary(group.as_str(), groups, out)
        }
        Action::AcceptLoss { group, node, force, timeout } => {
            let groups = &client.groups().force(*force);
            groups.accept_loss(group.as_str(), node.as_ref().map(Id::as_str), *timeout)?;
            print_primary(group.as_str(), groups, out)
        }
        Action::Pause { group } => {
            groups.pause(group.as_str())?;
            print_change("paused", group, out)
        }
        Action::Resume { group } => {
            groups.resume(group.as_str())?;
            print_change("resumed", group, out)
        }
        Action::Add { group, node, replaces, force, wait } => {
            let groups = &client.groups().force(*force);
            let migration =
                groups.add(group.as_str(), node.as_str(), replaces.as_ref().map(Id::as_str))?;
            wait.report(migration, "the node is already a replica", groups, out)
        }
        Action::Remove { group, node, wait } => {
            let migration = groups.remove(group.as_str(), node.as_str())?;
            wait.report(migration, "the node is not a replica", groups, out)
        }
        Action::Confirm => {
            groups.confirm()?;
            let text = "replication table confirmed; the groups will elect primaries";
            out.value(&json!({ "confirmed": true }), text)?;
            Ok(Exit::SUCCESS)
        }
        Action::Drop { group, force } => {
            client.groups().force(*force).drop(group.as_str())?;
            print_change("dropped", group, out)
        }
    }
}

fn create(args: &Create, groups: &Groups, servers: &Servers, out: &Output) -> Result<Exit> {
    let group = &args.group;
    let spec = GroupSpec {
        name: group.into(),
        replicas: args.replicas.iter().map(String::from).collect(),
        primary: args.primary.as_ref().map(String::from),
        config: args.settings.0.clone(),
    };
    if let Some(timeout) = args.wait {
        let subject = format!("the servers of {group}");
        wait::until_clear(out, subject, wait::Deadline::after(timeout), Duration::ZERO, || {
            let servers = servers.list()?;
            let is_running = |node: &Id| servers.iter().any(|s| s.alive && s.name == node.as_str());
            let missing = args.replicas.iter().filter(|node| !is_running(node));
            Ok(missing.map(|node| format!("{node} is not registered")).collect())
        })?;
    }
    let deadline =
        wait::Deadline::after(if args.wait.is_some() { POSITION_AGE } else { Duration::ZERO });
    while let Err(error) = groups.create(spec.clone()) {
        if error.status() != Status::Unsafe || deadline.remaining().is_zero() {
            return Err(error.into());
        }
        signals::sleep(RETRY_INTERVAL)?;
    }
    let status = groups.status(group.as_str())?;
    let mode = status.settings.mode.as_str();
    let word = Name::new(group.as_str()).shell_word();
    let command = suggestions::command(&format!("tenure group status {word}"));
    let hint = format!("`{command}` shows the election of its primary");
    out.value(
        &escaped_json(&status)?,
        format_args!("created group {group} in {mode} mode; {hint}"),
    )?;
    Ok(Exit::SUCCESS)
}

fn alter(group: &Id, config: &GroupConfig, groups: &Groups, out: &Output) -> Result<Exit> {
    groups.alter(group.as_str(), config.clone())?;
    let status = groups.status(group.as_str())?;
    let mut lines = vec![format!("altered group {group}")];
    lines.extend(status::pending_lease_ttl(&status));
    out.lines(&escaped_json(&status)?, lines)?;
    Ok(Exit::SUCCESS)
}

/// Explains why a group has no primary. The result is never empty.
pub(super) fn why_no_primary(group: &GroupStatus) -> String {
    group.problem_summary().unwrap_or_else(|| "no primary".to_owned())
}

fn print_change(change: &str, group: &Id, out: &Output) -> Result<Exit> {
    out.value(&json!({ change: group }), format_args!("{change} group {group}"))?;
    Ok(Exit::SUCCESS)
}

fn print_primary(group: &str, groups: &Groups, out: &Output) -> Result<Exit> {
    let GroupStatus { primary, epoch, .. } = groups.status(group)?;
    let (group, primary) = (Name::new(group), primary.map(Name::new));
    let text = match primary.as_ref().zip(epoch) {
        Some((primary, epoch)) => format!("{primary} is the primary of {group}, epoch {epoch}"),
        None => {
            let command = suggestions::command("tenure group status");
            format!("group {group} has lost its new primary; see `{command}`")
        }
    };
    out.value(&json!({ "group": group, "primary": primary, "epoch": epoch }), text)?;
    Ok(Exit::success_if(primary.is_some()))
}
