//! Executes cluster administration commands, such as `DRAIN NODE` and `RELEASE LOCK`.

use std::time::Duration;

use super::rows::Row;
use super::statement::{AdminStatement, NamedLock};
use super::table::{MIGRATION_ORDER, SqlValue};
use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Result, Status};
use crate::ledger::routes::RouteOrder;
use crate::node::orchestrator::{Orchestrator, OrchestratorOptions, RunNow};
use crate::node::shards::{ShardCommand, ShardOptions, ShardPlan, format_runs, parse_runs};
use crate::node::{MoveOverview, Node, Session};
use crate::shards::ReadLevel;

/// Reason that holders see when an operator revokes a lock.
const REVOKED: &str = "revoked by an operator";
/// Maximum number of locks per scan when looking for a spelling suggestion.
const SIMILAR_AMONG: usize = 1_000;
/// TTL of the temporary session for an orchestrator command.
const SESSION_TTL: Duration = Duration::from_secs(30);

/// Executes a command and returns its result rows.
///
/// # Errors
/// Any error from the cluster.
pub(super) fn carry_out(node: &Node, statement: &AdminStatement) -> Result<Vec<Row>> {
    let state = |name: &str, state: &str| vec![vec![SqlValue::text(name), SqlValue::text(state)]];
    let shards = || node.shards(None, &ShardOptions::default());
    let execute = |change: RouteOrder| shards()?.execute(change.into());
    Ok(match statement {
        AdminStatement::DrainNode(name) => {
            execute(RouteOrder::Drain(name.clone()))?;
            state(name, "evacuating")
        }
        AdminStatement::UndrainNode(name) => {
            execute(RouteOrder::Undrain(name.clone()))?;
            state(name, "active")
        }
        AdminStatement::TransferLeader(to) => {
            node.transfer_leader(to.as_deref())?;
            to.as_ref().map_or_else(Vec::new, |to| state(to, "leader"))
        }
        AdminStatement::Rebalance { dry_run: true } => {
            shards()?.plan(None)?.changes.iter().map(planned).collect()
        }
        AdminStatement::Rebalance { dry_run: false } => {
            shards()?.execute(ShardCommand::Rebalance)?;
            begun(node, |_| true)?
        }
        AdminStatement::MoveShards { shards: moved, to } => {
            let id = execute(RouteOrder::Move {
                runs: parse_runs(moved)?,
                to: to.clone(),
                budget_ms: 0,
            })?;
            begun(node, |moved| moved.id == id)?
        }
        AdminStatement::AbortMigration(id) => {
            execute(RouteOrder::Abort(*id))?;
            let mut row = vec![SqlValue::Null; MIGRATION_ORDER.len()];
            row[0] = SqlValue::integer(*id);
            row[MIGRATION_ORDER.len() - 1] = SqlValue::text("aborted");
            vec![row]
        }
        AdminStatement::DecommissionNode { node: name, dry_run } => {
            let change = RouteOrder::Leave(vec![name.clone()]);
            let plan = match dry_run {
                true => shards()?.plan(Some(change.into()))?,
                false => execute(change).map(|_| ShardPlan::default())?,
            };
            decommission(name, &plan)
        }
        AdminStatement::ReleaseLock(lock) => {
            let holders = holders(node, &lock.key)?;
            let had_holders = node.session().force_release(&lock.key, Duration::ZERO)?;
            check_held(node, lock, had_holders || !holders.is_empty())?;
            holders
        }
        AdminStatement::RevokeLock(lock) => {
            let holders = holders(node, &lock.key)?;
            let asked = node.session().revoke(&lock.key, None, REVOKED, None)?;
            check_held(node, lock, asked > 0 || !holders.is_empty())?;
            holders
        }
        AdminStatement::PauseSchedule(id) => scheduled(node, id, "paused", |orchestrator| {
            orchestrator.pause(Some(id), "PAUSE SCHEDULE", i64::MAX).map(|()| None)
        })?,
        AdminStatement::ResumeSchedule(id) => scheduled(node, id, "resumed", |orchestrator| {
            orchestrator.unpause(Some(id)).map(|()| None)
        })?,
        AdminStatement::RunSchedule(id) => scheduled(node, id, "requested", |orchestrator| {
            orchestrator.run_now(id, &RunNow::default()).map(Some)
        })?,
    })
}

/// Formats a planned rebalancing step as a row.
fn planned(change: &RouteOrder) -> Row {
    let (shards, source, target) = if let RouteOrder::Move { runs, to, .. } = change {
        (format_runs(runs), "", to.as_str())
    } else if let RouteOrder::Member { node, replaces, .. } = change {
        (String::new(), replaces.as_str(), node.as_str())
    } else {
        Default::default()
    };
    let texts = [shards.as_str(), source, target, "planned"].map(SqlValue::text);
    [SqlValue::Null].into_iter().chain(texts).collect()
}

/// Returns the migrations in progress that match `is_wanted`.
fn begun(node: &Node, is_wanted: impl Fn(&MoveOverview) -> bool) -> Result<Vec<Row>> {
    let row = |moved: MoveOverview| {
        vec![
            SqlValue::integer(moved.id),
            SqlValue::text(moved.shards),
            SqlValue::text(moved.from),
            SqlValue::text(moved.to),
            SqlValue::text(moved.step),
        ]
    };
    Ok(node.reader(ReadLevel::Strong).moves()?.into_iter().filter(is_wanted).map(row).collect())
}

fn decommission(name: &str, plan: &ShardPlan) -> Vec<Row> {
    let allowed = plan.rejections.is_empty();
    let row = |group: &str, step: String, reason: &str| {
        let step = SqlValue::Text(step);
        vec![SqlValue::text(group), step, SqlValue::Boolean(allowed), SqlValue::text(reason)]
    };
    if !allowed {
        return plan.rejections.iter().map(|why| row("", format!("cannot decommission {name}"), why)).collect();
    }
    let mut rows = vec![row("", format!("decommission {name}"), "")];
    for change in &plan.changes {
        if let RouteOrder::Lead { group, node } = change {
            rows.push(row(group, format!("{node} becomes primary"), ""));
        } else if let RouteOrder::Member { group, node, replaces } = change {
            let [new, old] = [node, replaces].map(|n| if n.is_empty() { "nobody" } else { n });
            rows.push(row(group, format!("{new} replaces {old}"), ""));
        } else if let RouteOrder::Move { runs, to, .. } = change {
            rows.push(row(to, format!("{to} receives shards {}", format_runs(runs)), ""));
        } else if let RouteOrder::Abort(id) = change {
            rows.push(row("", format!("migration {id} is aborted"), ""));
        }
    }
    rows.extend(plan.notes.iter().map(|note| row("", "note".to_owned(), note)));
    rows
}

/// Returns a lock's current holders. Call it before the command that removes them.
fn holders(node: &Node, key: &[u8]) -> Result<Vec<Row>> {
    let holders = node.session().contenders(key)?.holders.into_iter().map(|holder| {
        vec![SqlValue::bytes(key), SqlValue::integer(holder.token.0), SqlValue::text(holder.node)]
    });
    Ok(holders.collect())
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
    let name = String::from_utf8_lossy(&lock.key);
    // Most typos are near the end of a name. Each scan is limited, so also scan the locks that
    // share the first half of the name.
    let of = |prefix| node.locks(prefix, SIMILAR_AMONG).unwrap_or_default();
    let held = [of(&lock.key[..lock.key.len() / 2]), of(b"")].concat();
    let held = held.iter().filter(|found| !found.holders.is_empty());
    let held: Vec<_> = held.map(|found| String::from_utf8_lossy(found.key.as_bytes())).collect();
    let hint = did_you_mean(&name, held.iter().map(|name| &**name));
    Err(Error::new(Status::NotFound, format!("lock {name:?} is not held{hint}")))
}

/// Temporary session for one orchestrator command. A session can have only one orchestrator, and
/// the host's own session may already have one.
struct OrderSession(Session);

impl Drop for OrderSession {
    fn drop(&mut self) {
        self.0.close_later();
    }
}

fn scheduled(
    node: &Node,
    id: &str,
    state: &str,
    order: impl FnOnce(&Orchestrator) -> Result<Option<u64>>,
) -> Result<Vec<Row>> {
    let session = OrderSession(node.open_session(node.id().as_str(), SESSION_TTL)?);
    let options = OrchestratorOptions { drive: false, ..OrchestratorOptions::default() };
    let run = order(&session.0.orchestrator(options, true)?)?;
    let run = run.map_or(SqlValue::Null, SqlValue::integer);
    Ok(vec![vec![SqlValue::text(id), run, SqlValue::text(state)]])
}
