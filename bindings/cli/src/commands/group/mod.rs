//! `tenure group`: shows, creates and changes replica groups.

pub(super) mod status;

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde_json::json;
use tenure::replication::{
    GroupChange, GroupSpec, GroupStatus, ReplicationMode, RouteCommand, ShardOptions, Shards,
    parse_ranges,
};

use super::shard::MigrationWait;
use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::name::{Id, Name};
use crate::output::Output;
use crate::time;
use crate::wait::{self, Deadline};

#[derive(clap::Subcommand)]
pub enum Action {
    /// Show each replica's position, lag and errors
    ///
    /// A position is EPOCH:OFFSET. Exit status 1: a listed group has no primary.
    Status {
        /// Group name [default: all groups]
        group: Option<Id>,
        #[command(flatten)]
        wait: wait::WaitOption,
    },
    /// Create a group from servers that are running
    Create(Create),
    /// Change a group's settings
    Alter {
        /// Group name
        group: Id,
        #[command(flatten)]
        changes: Changes,
    },
    /// Make another replica the primary, without losing a write
    ///
    /// The primary waits until the successor has all of its log. For a new group whose servers have
    /// data, --to names the first primary. Exit status 1: the switchover failed or is still in
    /// progress; the error gives the reason.
    Switchover {
        /// Group name
        group: Id,
        /// The successor [default: an in-sync replica]
        #[arg(long, value_name = "NODE")]
        to: Option<Id>,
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
        /// The new primary
        node: Id,
        /// Maximum time to wait for the new primary
        #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = time::duration)]
        timeout: Duration,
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
    /// Delete a group that owns no shards; servers that use sharding delete the group's data
    Drop {
        /// Group name
        group: Id,
    },
}

#[derive(clap::Args)]
pub struct Create {
    /// Group name
    group: Id,
    /// The nodes, with the preferred primary first
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', required = true)]
    replicas: Vec<Id>,
    /// When a write is acknowledged: once all in-sync replicas have it (sync), or at once (async)
    #[arg(long, default_value = "sync", value_parser = mode_parser())]
    mode: ReplicationMode,
    /// The first primary, whose data replaces that of the others; required if any node has data
    #[arg(long, value_name = "NODE")]
    primary: Option<Id>,
    /// Target number of replicas [default: the number in --replicas]
    #[arg(long, value_name = "N")]
    size: Option<u32>,
    /// In sync mode, the minimum number of replicas, including the primary, that must have a write
    /// before it is acknowledged [default: half of --size, rounded up]
    #[arg(long, value_name = "N")]
    min_in_sync: Option<u32>,
    /// Replicas confirm only what they have persisted (default in sync mode)
    #[arg(long)]
    durable: bool,
    /// Replicas confirm writes before persisting them (default in async mode)
    #[arg(long, conflicts_with = "durable")]
    not_durable: bool,
    /// Shards to assign to the group, such as 0-4095,5000; no other group may own them
    #[arg(long)]
    shards: Option<String>,
}

#[derive(clap::Args)]
#[group(required = true, multiple = true)]
pub struct Changes {
    /// Target number of replicas
    #[arg(long, value_name = "N")]
    size: Option<u32>,
    /// Minimum number of replicas, including the primary, that must have a write before it is
    /// acknowledged
    #[arg(long, value_name = "N")]
    min_in_sync: Option<u32>,
    /// Unsafe: if no safe election is possible, elect the replica with the highest position
    #[arg(long)]
    unclean_election: bool,
    /// Turn --unclean-election off
    #[arg(long, conflicts_with = "unclean_election")]
    no_unclean_election: bool,
    /// Unsafe: if no safe election is possible, count restarted replicas as proven
    #[arg(long)]
    trust_restarted_disks: bool,
    /// Turn --trust-restarted-disks off
    #[arg(long, conflicts_with = "trust_restarted_disks")]
    no_trust_restarted_disks: bool,
}

fn mode_parser() -> impl TypedValueParser<Value = ReplicationMode> {
    PossibleValuesParser::new(["sync", "async"]).try_map(|mode| serde_json::from_value(mode.into()))
}

/// Combines the flags that turn an option on and off. Returns `None` if neither was given.
fn toggle(on: bool, off: bool) -> Option<bool> {
    (on || off).then_some(on)
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    let (client, out) = (context.connect_without_endpoint()?, &context.out);
    let shards = &client.shards(None, &ShardOptions::default())?;
    let change_replica = |group: &Id, add: Option<&Id>, remove: Option<&Id>| {
        let (node, replaces) = (name_or_empty(add), name_or_empty(remove));
        shards.execute(RouteCommand::ChangeReplica { group: group.into(), node, replaces }.into())
    };
    match &action {
        Action::Status { group, wait } => {
            let query = || match group {
                Some(name) => Ok(vec![find(shards, name.as_str())?]),
                None => Ok(shards.groups()?),
            };
            let have_primaries = |groups: &Result<Vec<GroupStatus>>| {
                groups.as_ref().is_ok_and(|groups| groups.iter().all(|g| g.primary.is_some()))
            };
            status::print(wait.poll(query, have_primaries)??, out)
        }
        Action::Create(args) => create(args, shards, out),
        Action::Alter { group, changes } => alter(group, changes, shards, out),
        Action::Switchover { group, to, timeout } => {
            switch_over(group.as_str(), to.as_ref().map(Id::as_str), *timeout, shards, out)
        }
        Action::AcceptLoss { group, node, timeout } => {
            accept_loss(group, node, *timeout, shards, out)
        }
        Action::Add { group, node, replaces, wait } => {
            let migration = change_replica(group, Some(node), replaces.as_ref())?;
            wait.report(migration, "the node is already a replica", shards, out)
        }
        Action::Remove { group, node, wait } => {
            let migration = change_replica(group, None, Some(node))?;
            wait.report(migration, "the node is not a replica", shards, out)
        }
        Action::Drop { group } => drop_group(group, shards, out),
    }
}

/// Switches a group over to `to`, or to any in-sync replica, and prints its new primary.
pub(super) fn switch_over(
    group: &str,
    to: Option<&str>,
    timeout: Duration,
    shards: &Shards,
    out: &Output,
) -> Result<Exit> {
    shards.switchover(group, to, timeout)?;
    print_primary(group, shards, out)
}

fn name_or_empty(node: Option<&Id>) -> String {
    node.map(String::from).unwrap_or_default()
}

fn find(shards: &Shards, name: &str) -> Result<GroupStatus> {
    let mut groups = shards.groups()?;
    let index = groups.iter().position(|group| group.name == name).ok_or_else(|| {
        let name = Name::new(name);
        let hint = name.did_you_mean(groups.iter().map(|group| &group.name));
        Error::usage(format!("unknown group {name}{hint}"))
    })?;
    Ok(groups.swap_remove(index))
}

fn create(args: &Create, shards: &Shards, out: &Output) -> Result<Exit> {
    let group = &args.group;
    let spec = GroupSpec {
        name: group.into(),
        replicas: args.replicas.iter().map(String::from).collect(),
        size: args.size.unwrap_or_default(),
        min_in_sync: args.min_in_sync.unwrap_or_default(),
        mode: args.mode,
        durable: toggle(args.durable, args.not_durable),
        primary: name_or_empty(args.primary.as_ref()),
        ranges: args.shards.as_deref().map_or(Ok(Vec::new()), parse_ranges)?,
    };
    shards.execute(RouteCommand::CreateGroup(spec).into())?;
    let word = Name::new(group.as_str()).shell_word();
    let hint = format!("`tenure group status {word}` shows the election of its primary");
    out.value(&json!({ "group": group }), format_args!("created group {group}; {hint}"))?;
    Ok(Exit::SUCCESS)
}

fn alter(group: &Id, args: &Changes, shards: &Shards, out: &Output) -> Result<Exit> {
    let change = GroupChange {
        group: group.into(),
        size: args.size,
        min_in_sync: args.min_in_sync,
        unclean_election: toggle(args.unclean_election, args.no_unclean_election),
        trust_restarted_disks: toggle(args.trust_restarted_disks, args.no_trust_restarted_disks),
    };
    let fields = [
        ("group", json!(group)),
        ("size", json!(change.size)),
        ("min_in_sync", json!(change.min_in_sync)),
        ("unclean_election", json!(change.unclean_election)),
        ("trust_restarted_disks", json!(change.trust_restarted_disks)),
    ];
    let changed: serde_json::Value = fields.into_iter().filter(|(_, v)| !v.is_null()).collect();
    shards.execute(RouteCommand::AlterGroup(change).into())?;
    out.value(&changed, format_args!("altered group {group}"))?;
    Ok(Exit::SUCCESS)
}

fn accept_loss(
    group: &Id,
    node: &Id,
    timeout: Duration,
    shards: &Shards,
    out: &Output,
) -> Result<Exit> {
    shards.execute(RouteCommand::AcceptLoss { group: group.into(), node: node.into() }.into())?;
    let blockers = || {
        let status = find(shards, group.as_str())?;
        Ok(Vec::from_iter(status.primary.is_none().then(|| why_no_primary(&status))))
    };
    let subject = format_args!("group {group}");
    wait::until_clear(out, subject, Deadline::after(timeout), Duration::ZERO, blockers)?;
    print_primary(group.as_str(), shards, out)
}

/// Explains why a group has no primary. The result is never empty.
pub(super) fn why_no_primary(group: &GroupStatus) -> String {
    if group.problems.is_empty() { "no primary".to_owned() } else { group.problems.join("; ") }
}

fn print_primary(group: &str, shards: &Shards, out: &Output) -> Result<Exit> {
    let GroupStatus { primary, epoch, .. } = find(shards, group)?;
    let (group, primary) = (Name::new(group), primary.map(Name::new));
    let text = match primary.as_ref().zip(epoch) {
        Some((primary, epoch)) => format!("{primary} is the primary of {group}, epoch {epoch}"),
        None => format!("group {group} has lost its new primary; see `tenure group status`"),
    };
    out.value(&json!({ "group": group, "primary": primary, "epoch": epoch }), text)?;
    Ok(Exit::success_if(primary.is_some()))
}

fn drop_group(group: &Id, shards: &Shards, out: &Output) -> Result<Exit> {
    // The ledger accepts a request to drop an unknown group, so that retries succeed. Check the
    // name first, or a typo would go unnoticed.
    find(shards, group.as_str())?;
    shards.execute(RouteCommand::DropGroup(group.into()).into())?;
    out.value(&json!({ "dropped": group }), format_args!("dropped group {group}"))?;
    Ok(Exit::SUCCESS)
}
