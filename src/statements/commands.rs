//! Executes cluster administration commands, such as `DRAIN NODE` and `RELEASE LOCK`.

use std::time::Duration;

use super::rows::Row;
use super::statement::{AdminStatement, NamedLock};
use super::table::{MIGRATION_COMMAND, SqlValue};
use crate::base::escape::escape;
use crate::base::suggestions::did_you_mean_name;
use crate::base::{Error, Result, SessionId, Status};
use crate::node::eviction::CurrentHolders;
use crate::node::{Node, Session};
use crate::orchestrator::{Orchestrator, OrchestratorOptions, RunNow};
use crate::replication::{
    BalanceMode, MigrationStatus, PlanScenario, PlannedChange, ReadLevel, ReplicationOptions,
    ShardPlan, parse_ranges,
};

/// Reason that holders see when an operator revokes a lock.
const REVOKE_REASON: &str = "revoked by an operator";
/// Maximum number of locks per scan when looking for a spelling suggestion.
const SUGGESTION_SCAN_LIMIT: usize = 1_000;
/// TTL of the temporary session for an orchestrator command.
const SESSION_TTL: Duration = Duration::from_secs(30);

/// Executes a command and returns its result rows.
///
/// # Errors
/// Any error from the cluster.
pub(super) fn execute_command(node: &Node, statement: &AdminStatement) -> Result<Vec<Row>> {
    let state = |name: &str, state: &str| vec![vec![SqlValue::text(name), SqlValue::text(state)]];
    let shards = || node.shards(None, &ReplicationOptions::default());

    Ok(match statement {
        AdminStatement::DrainNode(name) => {
            node.servers().evacuate(name)?;
            state(name, "evacuating")
        }
        AdminStatement::UndrainNode(name) => {
            node.servers().restore(name)?;
            state(name, "active")
        }
        AdminStatement::TransferLeader(to) => {
            node.transfer_leader(to.as_deref())?;
            to.as_ref().map_or_else(Vec::new, |to| state(to, "leader"))
        }
        AdminStatement::Rebalance { dry_run: true } => shards()?
            .plan(&PlanScenario { balance: true, ..PlanScenario::default() })?
            .changes
            .iter()
            .map(planned_row)
            .collect(),
        AdminStatement::Rebalance { dry_run: false } => {
            shards()?.balance(BalanceMode::Now)?;
            migration_rows(node, |_| true)?
        }
        AdminStatement::MoveShards { shards: moved, to } => {
            let id = shards()?.migrate(&parse_ranges(moved)?, to, None)?;
            migration_rows(node, |moved| Some(moved.id) == id)?
        }
        AdminStatement::AbortMigration(id) => {
            shards()?.abort(*id)?;
            let mut row = vec![SqlValue::Null; MIGRATION_COMMAND.len()];
            row[0] = SqlValue::integer(*id);
            row[MIGRATION_COMMAND.len() - 1] = SqlValue::text("aborted");
            vec![row]
        }
        AdminStatement::DecommissionNode { node: name, dry_run } => {
            let plan = if *dry_run {
                shards()?
                    .plan(&PlanScenario { balance: false, decommission: vec![name.clone()] })?
            } else {
                node.servers().decommission([name])?;
                ShardPlan::default()
            };
            decommission_rows(name, &plan)
        }
        AdminStatement::ReleaseLock(lock) => {
            evict_holders(node, lock, |holders, _| holders.force_release(0))?
        }
        AdminStatement::RevokeLock(lock) => evict_holders(node, lock, |holders, by| {
            Ok(holders.revoke(by, REVOKE_REASON, None)? > 0)
        })?,
        AdminStatement::PauseSchedule(id) => run_schedule_command(node, id, |orchestrator| {
            orchestrator.pause(Some(id), "PAUSE SCHEDULE", i64::MAX)?;
            Ok((None, "paused"))
        })?,
        AdminStatement::ResumeSchedule(id) => run_schedule_command(node, id, |orchestrator| {
            let is_enabled = orchestrator.resume(Some(id))?;
            Ok((None, if is_enabled { "resumed" } else { "disabled" }))
        })?,
        AdminStatement::RunSchedule(id) => run_schedule_command(node, id, |orchestrator| {
            Ok((Some(orchestrator.run_now(id, &RunNow::default())?), "requested"))
        })?,
    })
}

/// Formats a planned rebalancing step as a row.
fn planned_row(change: &PlannedChange) -> Row {
    let subject = match change {
        PlannedChange::Migrate { shards, group } => [Some(shards), None, Some(group)],
        PlannedChange::Add { node, replaces, .. } => [None, replaces.as_ref(), Some(node)],
        PlannedChange::Remove { node, .. } => [None, Some(node), None],
        PlannedChange::Switchover { to, .. } => [None, None, Some(to)],
        PlannedChange::Abort { .. } => [None, None, None],
    };
    let texts = subject.map(SqlValue::optional_text);
    [SqlValue::Null].into_iter().chain(texts).chain([SqlValue::text("planned")]).collect()
}

/// Returns the migrations in progress that match `is_wanted`.
fn migration_rows(node: &Node, is_wanted: impl Fn(&MigrationStatus) -> bool) -> Result<Vec<Row>> {
    let row = |migration: MigrationStatus| {
        vec![
            SqlValue::integer(migration.id),
            SqlValue::optional_text(migration.subject.shards()),
            SqlValue::optional_text(migration.subject.source()),
            SqlValue::optional_text(migration.subject.target()),
            SqlValue::text(migration.step.as_str()),
        ]
    };
    Ok(node
        .reader(ReadLevel::Strong)
        .migrations()?
        .into_iter()
        .filter(is_wanted)
        .map(row)
        .collect())
}

fn decommission_rows(name: &str, plan: &ShardPlan) -> Vec<Row> {
    let allowed = plan.rejections.is_empty();
    let row = |group: &str, step: String, reason: &str| {
        let step = SqlValue::Text(step);
        vec![SqlValue::text(group), step, SqlValue::Boolean(allowed), SqlValue::text(reason)]
    };
    if !allowed {
        return plan
            .rejections
            .iter()
            .map(|reason| row("", format!("cannot decommission {name}"), reason))
            .collect();
    }
    let mut rows = vec![row("", format!("decommission {name}"), "")];
    for change in &plan.changes {
        let (group, step) = match change {
            PlannedChange::Switchover { group, to } => (group, format!("{to} becomes primary")),
            PlannedChange::Remove { group, node } => (group, format!("{node} is removed")),
            PlannedChange::Add { group, node, replaces: None } => {
                (group, format!("{node} is added"))
            }
            PlannedChange::Add { group, node, replaces: Some(old) } => {
                (group, format!("{node} replaces {old}"))
            }
            PlannedChange::Migrate { shards, group } => {
                (group, format!("{group} receives shards {shards}"))
            }
            PlannedChange::Abort { migration: id } => {
                rows.push(row("", format!("migration {id} is aborted"), ""));
                continue;
            }
        };
        rows.push(row(group, step, ""));
    }
    rows.extend(plan.notes.iter().map(|note| row("", "note".to_owned(), note)));
    rows
}

/// Applies `evict` to the current holders of a lock, and returns a row for each of them. `evict`
/// also receives the operator's session, and returns whether it has found a holder.
fn evict_holders(
    node: &Node,
    lock: &NamedLock,
    evict: impl FnOnce(&CurrentHolders<'_>, SessionId) -> Result<bool>,
) -> Result<Vec<Row>> {
    let (session, key) = (node.session(), &lock.key);
    let operator = session.ready()?;
    // The bound is read before the list, so that no holder is evicted without being listed.
    let current = CurrentHolders::read(&session.context.engine, key)?;
    let mut holders = session.contenders(key)?.holders;
    holders.retain(|holder| current.includes(holder.token));
    check_held(node, lock, evict(&current, operator)? || !holders.is_empty())?;
    let rows = holders.into_iter().map(|holder| {
        vec![SqlValue::bytes(key), SqlValue::integer(holder.token.0), SqlValue::text(holder.node)]
    });
    Ok(rows.collect())
}

/// Fails if the lock had no holders, unless the statement has `IF EXISTS`. Without this check, a
/// misspelled name would look like a free lock.
///
/// # Errors
/// [`Status::NotFound`], suggesting a similar name if there is one.
fn check_held(node: &Node, lock: &NamedLock, had_holders: bool) -> Result<()> {
    if had_holders || lock.if_exists {
        return Ok(());
    }
    let name = escape(&lock.key);
    // Most typos are near the end of a name. A scan of all locks may reach its limit before it
    // finds the intended name, so also scan the locks that share the first half of the name.
    let scan = |prefix| node.locks(prefix, SUGGESTION_SCAN_LIMIT).unwrap_or_default();
    let held = [scan(&lock.key[..lock.key.len() / 2]), scan(b"")].concat();
    let held = held.iter().filter(|entry| !entry.holders.is_empty());
    let hint = did_you_mean_name(&lock.key, held.map(|entry| entry.key.as_bytes()));
    Err(Error::new(Status::NotFound, format!("lock \"{name}\" is not held{hint}")))
}

/// Temporary session for one orchestrator command. A session can have only one orchestrator, and
/// the node's default session may already have an orchestrator.
struct CommandSession(Session);

impl Drop for CommandSession {
    fn drop(&mut self) {
        self.0.close_later();
    }
}

fn run_schedule_command(
    node: &Node,
    id: &str,
    command: impl FnOnce(&Orchestrator) -> Result<(Option<u64>, &'static str)>,
) -> Result<Vec<Row>> {
    let session = CommandSession(node.open_session(node.id().as_str(), SESSION_TTL)?);
    let options = OrchestratorOptions { drive: false, ..OrchestratorOptions::default() };
    let (run, state) = command(&session.0.orchestrator(options, true)?)?;
    let run = run.map_or(SqlValue::Null, SqlValue::integer);
    Ok(vec![vec![SqlValue::text(id), run, SqlValue::text(state)]])
}
