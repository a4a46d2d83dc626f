//! `tenure shard`: shows and changes shard placement.

mod list;

use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use tenure::replication::{
    BalanceMode, ExplainSubject, Explanation, Groups, PlanScenario, PlannedChange,
    ReplicationOptions, ShardOwner, Shards, format_ranges, parse_ranges,
};

use crate::context::Context;
use crate::error::{Exit, Result};
use crate::name::{Id, Name, escaped_json};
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
    /// Show what the rebalancer would do, without changing anything
    ///
    /// Exit status 1: the decommission would be rejected.
    Plan {
        /// Assume that automatic rebalancing is on
        #[arg(long)]
        balance: bool,
        /// Assume that these nodes are being decommissioned
        #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
        decommission: Vec<Id>,
    },
    /// Set the number of shards and declare their owners, once
    Define {
        /// 1 to 1048576; use 16384 for Redis Cluster slots
        number: u32,
        /// The group that has the data of each shard, such as g1=0-8191 g2=8192-16383 [default: the
        /// first group owns all shards]
        #[arg(value_name = "GROUP=SHARDS")]
        owners: Vec<ShardOwner>,
        /// Give shards to an empty group, although another group has started with data
        #[arg(long)]
        force: bool,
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
        /// Maximum write pause of the first cutover attempt [default: set by the source's primary]
        #[arg(long, value_name = "SECONDS", value_parser = time::duration)]
        max_pause: Option<Duration>,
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
    /// After a recovery, assign shards to the group that has their data
    Assign {
        /// Shard ranges such as 0-4095,5000
        shards: String,
        /// The group that has their data
        group: Id,
    },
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
    /// Prints that a migration has started, and waits for it if requested. If no migration was
    /// needed, the text `unchanged` is printed instead.
    pub(super) fn report(
        &self,
        migration: Option<u64>,
        unchanged: &str,
        groups: &Groups,
        out: &Output,
    ) -> Result<Exit> {
        print_migration(migration, unchanged, out)?;
        if self.wait
            && let Some(migration) = migration
        {
            let deadline = Deadline::after(self.timeout);
            wait::with_progress(out, deadline, |timeout| groups.wait(migration, timeout))?;
            let completion = Completion { migration, end: "done" };
            out.value(&completion, format_args!("migration {migration} is complete"))?;
        }
        Ok(Exit::SUCCESS)
    }
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    let (client, out) = (context.connect()?, &context.out);
    let shards = &client.shards(None, &ReplicationOptions::default())?;
    match &action {
        Action::List => list::print(&client, shards, out)?,
        Action::Explain { name } => explain(name.as_ref(), shards, out)?,
        Action::Plan { balance, decommission } => {
            let decommission = decommission.iter().map(String::from).collect();
            return plan(&PlanScenario { balance: *balance, decommission }, shards, out);
        }
        Action::Define { number, owners, force } => {
            shards.define(*number, owners, *force)?;
            out.value(&json!({ "shards": number }), format_args!("defined {number} shards"))?;
        }
        Action::Migrate { shards: ranges, group, max_pause, wait } => {
            let migration = shards.migrate(&parse_ranges(ranges)?, group.as_str(), *max_pause)?;
            return wait.report(
                migration,
                "the group already owns these shards",
                &client.groups(),
                out,
            );
        }
        Action::Abort { migration: id } => {
            shards.abort(*id)?;
            out.value(&json!({ "aborted": id }), format_args!("aborted migration {id}"))?;
        }
        Action::Balance { mode } => balance(*mode, shards, out)?,

        Action::Assign { shards: ranges, group } => assign(ranges, group, shards, out)?,
    }
    Ok(Exit::SUCCESS)
}

fn print_migration(migration: Option<u64>, unchanged: &str, out: &Output) -> Result<()> {
    match migration {
        None => out.value(&json!({ "migration": null }), unchanged),
        Some(id) => out.value(&json!({ "migration": id }), format_args!("started migration {id}")),
    }
}

fn explain(name: Option<&Id>, shards: &Shards, out: &Output) -> Result<()> {
    let subject = name.map_or(ExplainSubject::All, |name| ExplainSubject::Name(name.as_str()));
    let explanations = shards.explain(subject)?;
    if explanations.is_empty() {
        out.text("nothing is pending")?;
    }
    explanations.iter().try_for_each(|explanation| out.value(explanation, describe(explanation)))
}

fn describe(Explanation { subject, problem }: &Explanation) -> String {
    format!("{subject}: {}", problem.message)
}

fn plan(scenario: &PlanScenario, shards: &Shards, out: &Output) -> Result<Exit> {
    let plan = shards.plan(scenario)?;
    let mut lines: Vec<_> = plan.rejections.iter().map(|why| format!("rejected: {why}")).collect();
    lines.extend(plan.changes.iter().map(|change| format!("command: {}", command_line(change))));
    lines.extend(plan.notes.iter().map(|note| format!("note: {note}")));
    if lines.is_empty() {
        lines.push("accepted; the rebalancer would make no further changes".to_owned());
    }
    out.lines(&escaped_json(&plan)?, lines)?;
    Ok(Exit::success_if(plan.rejections.is_empty()))
}

/// Returns the command that makes a planned change.
fn command_line(change: &PlannedChange) -> String {
    let word = |name: &String| Name::new(name).shell_word();
    match change {
        PlannedChange::Migrate { shards, group } => {
            format!("tenure shard migrate {shards} {}", word(group))
        }
        PlannedChange::Add { group, node, replaces: None } => {
            format!("tenure group add {} {}", word(group), word(node))
        }
        PlannedChange::Add { group, node, replaces: Some(old) } => {
            format!("tenure group add {} {} --replaces {}", word(group), word(node), word(old))
        }
        PlannedChange::Remove { group, node } => {
            format!("tenure group remove {} {}", word(group), word(node))
        }
        PlannedChange::Switchover { group, to } => {
            format!("tenure group switchover {} --to {}", word(group), word(to))
        }
        PlannedChange::Abort { migration } => format!("tenure shard abort {migration}"),
    }
}

fn balance(mode: Balance, shards: &Shards, out: &Output) -> Result<()> {
    let (mode, command) = match mode {
        Balance::On => ("on", BalanceMode::On),
        Balance::Off => ("off", BalanceMode::Off),
        Balance::Now => ("now", BalanceMode::Now),
    };
    shards.balance(command)?;
    out.value(&json!({ "balance": mode }), format_args!("balance: {mode}"))
}

fn assign(ranges: &str, group: &Id, shards: &Shards, out: &Output) -> Result<()> {
    let ranges = parse_ranges(ranges)?;
    let assigned = format_ranges(&ranges);
    shards.assign(&ranges, group.as_str())?;
    let text = format_args!("assigned shards {assigned} to {group}");
    out.value(&json!({ "assigned": assigned, "group": group }), text)
}
