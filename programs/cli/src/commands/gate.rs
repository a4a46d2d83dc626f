//! `tenure gate`: lists gate leases, and hands a lease over to another node.

use std::time::Duration;

use serde_json::{Value, json};
use tenure::base::Key;
use tenure::ledger::replication::group_of;
use tenure::node::{GateLease, Node};

use super::group;
use crate::context::Context;
use crate::error::{Exit, Result};
use crate::name::Name;
use crate::time;

const COLUMNS: [&str; 7] =
    ["gate", "lease_key", "holder", "state", "epoch", "remaining", "candidates"];

#[derive(clap::Subcommand)]
pub enum Action {
    /// List gate leases, their holders and candidates
    List {
        /// Also list the internal gates of replica groups
        #[arg(long)]
        all: bool,
    },
    /// Hand a gate's lease or a group's primary role over to another node
    ///
    /// The holder drains its gate and hands the lease over, so the successor does not wait for the
    /// lease to expire. Exit status 1: the holder kept the lease; the error gives the reason.
    Switchover(SwitchoverArgs),
}

#[derive(clap::Args)]
pub struct SwitchoverArgs {
    /// Gate name, lease key or replica group
    gate: Name,
    /// The successor, which must be a candidate for the lease [default: the next candidate]
    #[arg(long, value_name = "NODE")]
    to: Option<Name>,
    /// Time limit for the holder to hand over, after which the switchover request expires
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = time::duration)]
    timeout: Duration,
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    match action {
        Action::List { all } => list(all, context),
        Action::Switchover(args) => switch_over(&args, context),
    }
}

fn list(all: bool, context: &Context) -> Result<Exit> {
    let row = |lease: GateLease| {
        let candidates: Vec<Name> = lease.candidates.iter().map(Name::new).collect();
        json!({
            "gate": Name::new(lease.gate),
            "lease_key": Name::new(lease.key.as_bytes()),
            "state": lease.state,
            "holder": lease.holder.map(Name::new),
            "epoch": lease.epoch,
            "remaining": Duration::from_millis(lease.remaining_ms).as_secs_f64(),
            "candidates":
                if context.out.is_json() { json!(candidates) } else { json!(candidates.len()) },
        })
    };
    let leases = context.connect()?.gate_leases()?.into_iter();
    let rows: Vec<Value> =
        leases.filter(|lease| all || !lease.key.is_reserved()).map(row).collect();
    context.out.table(&rows, &COLUMNS, "no gates")?;
    Ok(Exit::SUCCESS)
}

fn switch_over(args: &SwitchoverArgs, context: &Context) -> Result<Exit> {
    let client = context.connect()?;
    let to = args.to.as_ref().map(Name::to_str).transpose()?;
    if let Some(name) = group_named(&args.gate, &client)? {
        return group::switch_over(&name, to, args.timeout, &client.groups(), &context.out);
    }
    let result = client.switchover(args.gate.as_bytes(), to, args.timeout)?;
    let (holder, key) = (Name::new(result.holder), Name::new(result.key.as_bytes()));
    let (epoch, downtime) = (result.epoch, result.downtime.as_secs_f64());
    let value = json!({
        "gate": args.gate,
        "lease_key": key,
        "holder": holder,
        "epoch": epoch,
        "downtime": downtime,
    });
    let ms = downtime * 1000.0;
    let text = format!("{holder} holds {key}, epoch {epoch}; writes were rejected for {ms:.1} ms");
    context.out.value(&value, text)?;
    Ok(Exit::SUCCESS)
}

/// Returns the replica group that `name` identifies, if any. `name` may be the group's name, its
/// gate's name or its lease key. If `name` also matches a gate outside any group, that gate takes
/// precedence and the result is `None`.
fn group_named(name: &Name, node: &Node) -> Result<Option<String>> {
    let name = name.as_bytes();
    if let Ok(key) = Key::new(name)
        && let Some(group) = group_of(&key)
    {
        return Ok(Some(group.to_owned()));
    }
    let mut found = None;
    for lease in node.gate_leases()? {
        let is_named = [lease.gate.as_bytes(), lease.key.as_bytes()].contains(&name);
        match group_of(&lease.key) {
            None if is_named => return Ok(None),
            Some(group) if is_named || group.as_bytes() == name => found = Some(group.to_owned()),
            _ => {}
        }
    }
    Ok(found)
}
