//! `tenure shard`: shows and changes shard placement.

mod list;

use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use tenure::replication::{
    Explanation, RouteCommand, ShardCommand, ShardOptions, Shards, format_ranges, parse_ranges,
};

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::name::{Id, Name};
use crate::output::Output;
use crate::time;
use crate::wait::{self, Deadline};

#[derive(clap::Subcommand)]
pub enum Action {
    /// Show the groups, their shards and the migrations in progress
    List,
    /// Explain what groups, nodes and migrations are waiting for
    Explain {
        /// A group or node [default: all]
        name: Option<Id>,
    },
    /// Dry-run a shard command, and show what the rebalancer would do next
    ///
    /// Exit status 1: the command would be rejected.
    Plan {
        /// A command such as '{"decommission": ["n1"]}' [default: show only the rebalancer's plan]
        #[arg(value_name = "JSON")]
        command: Option<String>,
    },
    /// Set the number of shards, which cannot be changed later
    Define {
        /// 1 to 1048576; use 16384 for Redis Cluster slots
        number: u32,
    },
    /// Migrate shards to another group
    ///
    /// The shards remain writable during the migration. `tenure shard list` shows its progress, and
    /// `tenure shard abort MIGRATION` rolls it back.
    Migrate {
        /// Shard ranges such as 0-4095,5000, all from the same group
        shards: String,
        /// Target group
        group: Id,
        #[command(flatten)]
        wait: MigrationWait,
    },
    /// Roll back a migration, unless the target already owns the shards
    Abort {
        /// Migration ID
        migration: u64,
    },
    /// Turn automatic rebalancing on or off, or rebalance once
    Balance {
        /// Whether to rebalance automatically
        mode: Balance,
    },
    /// Execute a shard command that is given as JSON
    Execute {
        /// A command such as '{"primary": "n2", "group": "g1"}'
        #[arg(value_name = "JSON")]
        command: String,
    },
    /// After a recovery, assign shards to the group that has their data
    Assign {
        /// Shard ranges such as 0-4095,5000
        shards: String,
        /// The group that has their data
        group: Id,
    },
    /// After a recovery, confirm and unfreeze the routing table
    Confirm,
}

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Balance {
    On,
    Off,
    Now,
}

/// The options of a command that starts a migration.
#[derive(clap::Args)]
pub struct MigrationWait {
    /// Wait for the migration to finish; exit status 1 if it is aborted or the wait times out
    #[arg(long)]
    wait: bool,
    /// Timeout for --wait [default: no limit]
    #[arg(long, value_name = "SECONDS", value_parser = time::duration)]
    timeout: Option<Duration>,
}

#[derive(Serialize)]
struct Completion {
    migration: u64,
    end: &'static str,
}

impl MigrationWait {
    /// Prints that a migration has started, and waits for it if requested. If `migration` is 0, no
    /// migration was needed, and the text `unchanged` is printed instead.
    pub(super) fn report(
        &self,
        migration: u64,
        unchanged: &str,
        shards: &Shards,
        out: &Output,
    ) -> Result<Exit> {
        print_migration(migration, unchanged, out)?;
        if self.wait && migration != 0 {
            let deadline = Deadline::after(self.timeout);
            wait::with_progress(out, deadline, |timeout| shards.wait(migration, timeout))?;
            let completion = Completion { migration, end: "done" };
            out.value(&completion, format_args!("migration {migration} is complete"))?;
        }
        Ok(Exit::SUCCESS)
    }
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    let (client, out) = (context.connect()?, &context.out);
    let shards = &client.shards(None, &ShardOptions::default())?;
    match &action {
        Action::List => list::print(shards, out)?,
        Action::Explain { name } => explain(name.as_ref(), shards, out)?,
        Action::Plan { command } => return plan(command.as_deref(), shards, out),
        Action::Define { number } => {
            shards.execute(RouteCommand::DefineShards(*number).into())?;
            out.value(&json!({ "shards": number }), format_args!("defined {number} shards"))?;
        }
        Action::Migrate { shards: ranges, group, wait } => {
            let ranges = parse_ranges(ranges)?;
            let command = RouteCommand::Migrate { ranges, to: group.into(), budget_ms: 0 };
            let migration = shards.execute(command.into())?;
            return wait.report(migration, "the group already owns these shards", shards, out);
        }
        Action::Abort { migration: id } => {
            shards.execute(RouteCommand::Abort(*id).into())?;
            out.value(&json!({ "aborted": id }), format_args!("aborted migration {id}"))?;
        }
        Action::Balance { mode } => balance(*mode, shards, out)?,
        Action::Execute { command } => {
            print_migration(shards.execute(ShardCommand::from_json(command)?)?, "done", out)?;
        }
        Action::Assign { shards: ranges, group } => assign(ranges, group, shards, out)?,
        Action::Confirm => {
            shards.execute(RouteCommand::Confirm.into())?;
            let text = "routing table confirmed; the groups will elect primaries";
            out.value(&json!({ "confirmed": true }), text)?;
        }
    }
    Ok(Exit::SUCCESS)
}

fn print_migration(migration: u64, unchanged: &str, out: &Output) -> Result<()> {
    match migration {
        0 => out.value(&json!({ "migration": null }), unchanged),
        id => out.value(&json!({ "migration": id }), format_args!("started migration {id}")),
    }
}

fn explain(name: Option<&Id>, shards: &Shards, out: &Output) -> Result<()> {
    // Without this check, a misspelled name would look like a healthy group.
    if let Some(name) = name {
        let groups = shards.groups()?.into_iter().map(|group| group.name);
        let known: Vec<_> = groups.chain(shards.nodes()?.into_iter().map(|n| n.name)).collect();
        if !known.iter().any(|known| known == name.as_str()) {
            let hint = Name::new(name.as_str()).did_you_mean(known);
            return Err(Error::usage(format!("unknown group or node {name}{hint}")));
        }
    }
    let explanations = shards.explain(name.map_or("", Id::as_str), 0)?;
    if explanations.is_empty() {
        out.text("nothing is pending")?;
    }
    explanations.iter().try_for_each(|explanation| out.value(explanation, describe(explanation)))
}

fn describe(Explanation { subject, reason }: &Explanation) -> String {
    format!("{subject}: {reason}")
}

fn plan(command: Option<&str>, shards: &Shards, out: &Output) -> Result<Exit> {
    let plan = shards.plan(command.map(ShardCommand::from_json).transpose()?)?;
    let json = plan.to_json();
    let commands = json["commands"].as_array().into_iter().flatten();
    let mut lines: Vec<_> = plan.rejections.iter().map(|why| format!("rejected: {why}")).collect();
    lines.extend(commands.map(|command| format!("command: {command}")));
    lines.extend(plan.notes.iter().map(|note| format!("note: {note}")));
    if lines.is_empty() {
        lines.push("accepted; the rebalancer would make no further changes".to_owned());
    }
    out.lines(&json, lines)?;
    Ok(Exit::success_if(plan.rejections.is_empty()))
}

fn balance(mode: Balance, shards: &Shards, out: &Output) -> Result<()> {
    let (mode, command) = match mode {
        Balance::On => ("on", RouteCommand::Balance(true).into()),
        Balance::Off => ("off", RouteCommand::Balance(false).into()),
        Balance::Now => ("now", ShardCommand::Rebalance),
    };
    shards.execute(command)?;
    out.value(&json!({ "balance": mode }), format_args!("balance: {mode}"))
}

fn assign(ranges: &str, group: &Id, shards: &Shards, out: &Output) -> Result<()> {
    let ranges = parse_ranges(ranges)?;
    let assigned = format_ranges(&ranges);
    shards.execute(RouteCommand::Assign { ranges, to: group.into() }.into())?;
    let text = format_args!("assigned shards {assigned} to {group}");
    out.value(&json!({ "assigned": assigned, "group": group }), text)
}
