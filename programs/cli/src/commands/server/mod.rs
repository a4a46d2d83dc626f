//! `tenure server`: maintenance of the database servers, that is, the nodes that store replicas.

mod roll;

use std::time::Duration;

use serde_json::json;
use tenure::Node;
use tenure::replication::GroupStatus;

use super::group::why_no_primary;
use crate::context::Context;
use crate::error::{Exit, Result};
use crate::name::{Id, Name, escaped_json};
use crate::output::Output;
use crate::time;
use crate::wait::{self, Deadline};

#[derive(clap::Subcommand)]
pub enum Action {
    /// List the registered servers and their groups
    List,
    /// Move all primaries off a node, for example before a restart
    ///
    /// The node remains a replica of its groups and keeps its data. It does not become a primary
    /// again until `tenure server restore`, even after a restart, and starts no job while its
    /// replica is open. Exit status 1: a switchover has not completed; the error gives the reason,
    /// and the evacuation continues.
    Evacuate {
        /// Node name
        node: Id,
        /// Maximum time to wait for the evacuation
        #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = time::duration)]
        timeout: Duration,
    },
    /// Return an evacuated node to service
    ///
    /// Also cancels `tenure server decommission` for replicas that have not been migrated yet.
    Restore {
        /// Node name
        node: Id,
    },
    /// Move all replicas off nodes, so that they can be shut down permanently
    ///
    /// List all nodes in one command, so that their replacements are planned together. If too few
    /// nodes would remain, nothing is changed and the error names the affected groups. Dead nodes
    /// can be decommissioned too. Ctrl-C stops waiting, but the decommission continues.
    Decommission {
        /// Node names
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<Id>,
        /// Maximum time to wait for the decommission [default: no limit]
        #[arg(long, value_name = "SECONDS", value_parser = time::duration)]
        timeout: Option<Duration>,
    },
    /// Perform a rolling restart or upgrade of all nodes
    ///
    /// Nodes are restarted one at a time. The roll checks that all replicas of the node's groups
    /// are in sync and proven, and evacuates the node. Once those groups have other primaries, it
    /// runs COMMAND. It restores the node when the node's new process has been in sync and proven
    /// for the --settle time. The roll stops at the first failure. If the initial check fails, the
    /// node stays in service; after any later failure, the node stays evacuated.
    ///
    /// COMMAND may pass a node's name to a shell, so the roll does not start if a name begins with
    /// `-`, or has characters other than letters, digits and `._-/:@,+=`.
    ///
    /// Example: `tenure server roll -- ssh {node} systemctl restart mydb`
    Roll(roll::Roll),
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    let (client, out) = (context.connect()?, &context.out);
    let client = &client;
    match &action {
        Action::List => {
            let servers = escaped_json(&client.servers().list()?)?;
            let columns = ["name", "address", "state", "alive", "groups", "primary_of"];
            out.table(servers.as_array().map_or(&[][..], Vec::as_slice), &columns, "no servers")?;
        }
        Action::Evacuate { node, timeout } => evacuate(node, *timeout, client, out)?,
        Action::Restore { node } => {
            client.servers().restore(node.as_str())?;
            out.value(&json!({ "restored": node }), format_args!("{node} is in service"))?;
        }
        Action::Decommission { nodes, timeout } => decommission(nodes, *timeout, client, out)?,
        Action::Roll(roll) => roll.run(client, out)?,
    }
    Ok(Exit::SUCCESS)
}

fn evacuate(node: &Id, timeout: Duration, client: &Node, out: &Output) -> Result<()> {
    let name = node.as_str();
    let mut served = client.groups().list()?;
    served.retain(|group| group.primary.as_deref() == Some(name));
    let blockers = || {
        let groups = client.groups().list()?;
        let groups = groups.iter().filter(|group| served.iter().any(|g| g.name == group.name));
        Ok(groups.filter_map(|group| missing_successor(name, group)).collect())
    };
    evacuate_until_clear(name, timeout, client, out, blockers)?;
    out.value(&json!({ "evacuated": node }), format_args!("{node} is evacuated"))
}

/// Evacuates a node, and waits until the node is no longer a primary and `blockers` returns no
/// reason to keep waiting.
fn evacuate_until_clear(
    node: &str,
    timeout: Duration,
    client: &Node,
    out: &Output,
    blockers: impl Fn() -> Result<Vec<String>>,
) -> Result<()> {
    let deadline = Deadline::after(timeout);
    client.servers().evacuate(node)?;
    wait::with_progress(out, deadline, |timeout| client.servers().wait(node, timeout))?;
    let subject = format!("node {}", Name::new(node));
    wait::until_clear(out, subject, deadline, Duration::ZERO, blockers)
}

/// Returns `None` if a node other than `node` is the group's primary. Otherwise returns the reason
/// why the group has no such primary.
///
/// It is not enough that `node` has stepped down. Its successor is promoted only afterwards, and if
/// that promotion fails, `node` may be elected again.
fn missing_successor(node: &str, group: &GroupStatus) -> Option<String> {
    let reason = match group.primary.as_deref() {
        Some(primary) if primary != node => return None,
        Some(_) => {
            group.problem_summary().unwrap_or_else(|| format!("{} is the primary", Name::new(node)))
        }
        None => why_no_primary(group),
    };
    Some(format!("group {}: {reason}", Name::new(&group.name)))
}

fn decommission(
    nodes: &[Id],
    timeout: Option<Duration>,
    client: &Node,
    out: &Output,
) -> Result<()> {
    client.servers().decommission(nodes)?;
    let deadline = Deadline::after(timeout);
    nodes.iter().try_for_each(|node| {
        wait::with_progress(out, deadline, |timeout| {
            client.servers().wait(node.as_str(), timeout)
        })?;
        let text = format_args!("{node} is decommissioned and can be shut down");
        out.value(&json!({ "decommissioned": node }), text)
    })
}
