//! The operations of `tenure shard`.

use std::time::Duration;

use serde::Serialize;

use super::errors::{rejection_error, unplaceable_groups};
use super::{migration_result, submit};
use crate::base::{Result, Status};
use crate::ledger::replication::{
    ReplicaChange, ReplicationCommand, ReplicationOutcome, ReplicationRejection, ShardOwner,
    ShardRange, format_ranges,
};
use crate::node::delivery::check_may_block;
use crate::replication::{ExplainSubject, Explanation, Migrations, RangeStatus, Shards};

/// The argument of [`Shards::balance`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BalanceMode {
    /// Balance the load automatically.
    On,
    /// Do not balance the load. Lost replicas are still replaced.
    Off,
    /// Run one round, and keep the current mode.
    Now,
}

/// What a dry run assumes to have happened. The default is the current state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanScenario {
    /// Assume that automatic balancing is on.
    pub balance: bool,
    /// Assume that these servers are being decommissioned.
    pub decommission: Vec<String>,
}

/// Result of a dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ShardPlan {
    /// Reasons why the scenario would be rejected.
    pub rejections: Vec<String>,
    /// Changes that the rebalancer would make.
    pub changes: Vec<PlannedChange>,
    /// Explanations for operators.
    pub notes: Vec<String>,
}

/// A change that the rebalancer would make. Each variant is named after the method that makes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum PlannedChange {
    /// [`Shards::migrate`].
    Migrate {
        /// The shards, such as `0-4095,5000`.
        shards: String,
        /// The target group.
        group: String,
    },
    /// [`super::Groups::add`].
    Add {
        /// The group.
        group: String,
        /// The server that receives a replica.
        node: String,
        /// The server whose replica is then removed.
        replaces: Option<String>,
    },
    /// [`super::Groups::remove`].
    Remove {
        /// The group.
        group: String,
        /// The server whose replica is removed.
        node: String,
    },
    /// [`super::Groups::switchover`].
    Switchover {
        /// The group.
        group: String,
        /// The new primary.
        to: String,
    },
    /// [`Shards::abort`].
    Abort {
        /// Migration ID.
        migration: u64,
    },
}

impl PlannedChange {
    /// Returns `None` for a command that the rebalancer may not issue.
    fn new(command: ReplicationCommand) -> Option<PlannedChange> {
        Some(match command {
            ReplicationCommand::Migrate { ranges, to, .. } => {
                PlannedChange::Migrate { shards: format_ranges(&ranges), group: to }
            }
            ReplicationCommand::ChangeReplica { group, change } => match change {
                ReplicaChange::Add(node) => PlannedChange::Add { group, node, replaces: None },
                ReplicaChange::Replace { old, new } => {
                    PlannedChange::Add { group, node: new, replaces: Some(old) }
                }
                ReplicaChange::Remove(node) => PlannedChange::Remove { group, node },
            },
            ReplicationCommand::Switchover { group, node } => {
                PlannedChange::Switchover { group, to: node }
            }
            ReplicationCommand::Abort(migration) => PlannedChange::Abort { migration },
            _ => return None,
        })
    }
}

/// Administration. The thread rules and errors are those of [`super::Groups`].
impl Shards {
    /// Sets the number of shards, from 1 to 1,048,576, and declares which group has the data of
    /// each. Without `owners`, the first group of shard hosts owns all shards, even if it is
    /// created later. Every later change of owner is a migration.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the shards are already defined otherwise; [`Status::Unsafe`], without
    /// `force`, if an empty group would own shards beside a group that has started with data.
    pub fn define(&self, number: u32, owners: &[ShardOwner], force: bool) -> Result<()> {
        let command = ReplicationCommand::DefineShards { number, owners: owners.to_vec() };
        self.execute_with(command, force).map(drop)
    }

    /// Starts migrating shards of one group to `group`. `max_pause` limits the write pause of the
    /// first cutover attempt; the default is the `pause` option of the source's primary. Returns
    /// the ID of the migration for [`Shards::wait`], or `None` if no data has to move.
    ///
    /// # Errors
    /// [`Status::Busy`] if a different migration includes some of the shards.
    pub fn migrate(
        &self,
        shards: &[ShardRange],
        group: &str,
        max_pause: Option<Duration>,
    ) -> Result<Option<u64>> {
        self.execute(ReplicationCommand::Migrate {
            ranges: shards.to_vec(),
            to: group.to_owned(),
            max_pause,
        })
    }

    /// Rolls back a migration.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the migration has cut over or completed.
    pub fn abort(&self, migration: u64) -> Result<()> {
        self.execute(ReplicationCommand::Abort(migration)).map(drop)
    }

    /// Turns automatic load balancing on or off, or balances once.
    ///
    /// # Errors
    /// See [`super::Groups`].
    pub fn balance(&self, mode: BalanceMode) -> Result<()> {
        match mode {
            BalanceMode::On => self.execute(ReplicationCommand::Balance(true)).map(drop),
            BalanceMode::Off => self.execute(ReplicationCommand::Balance(false)).map(drop),
            BalanceMode::Now => {
                self.0.core.catch_up()?;
                self.0.core.balance_now()
            }
        }
    }

    /// After a forced recovery, assigns shards to the group that has their data.
    ///
    /// # Errors
    /// [`Status::Misuse`] if the routing table is not frozen.
    pub fn assign(&self, shards: &[ShardRange], group: &str) -> Result<()> {
        self.execute(ReplicationCommand::Assign { ranges: shards.to_vec(), to: group.to_owned() })
            .map(drop)
    }

    /// Like [`super::Groups::wait`]. Afterwards, this handle's routing includes the result.
    ///
    /// # Errors
    /// See [`super::Groups::wait`].
    pub fn wait(&self, migration: u64, timeout: Duration) -> Result<()> {
        let core = &self.0.core;
        if core.with_state(|state| state.view().table.last_migration_id())? < Some(migration) {
            // Either this node has not seen the migration yet, or it does not exist.
            core.catch_up()?;
        }
        let subject = ExplainSubject::Migration(migration);
        core.wait_for_result(subject, timeout, |view| migration_result(view.table, migration))
    }

    /// Returns what the rebalancer would do in a scenario. Changes nothing.
    ///
    /// # Errors
    /// [`Status::NotFound`] if the scenario names a server that does not exist.
    pub fn plan(&self, scenario: &PlanScenario) -> Result<ShardPlan> {
        let core = &self.0.core;
        core.catch_up()?;
        let mut state = core.snapshot()?;
        state.table.settings.balance |= scenario.balance;
        if !scenario.decommission.is_empty() {
            let nodes = &scenario.decommission;
            let command = ReplicationCommand::Decommission(nodes.clone());
            match state.table.dry_run(&command, state.clock) {
                Ok(table) => state.table = table,
                Err(ReplicationRejection::TooFewNodes) => {
                    let rejections = unplaceable_groups(&state.table, nodes);
                    return Ok(ShardPlan { rejections, ..ShardPlan::default() });
                }
                Err(reason) => {
                    let error = rejection_error(reason, Some(&command), &state.table);
                    if matches!(error.status(), Status::InvalidArgument | Status::NotFound) {
                        return Err(error);
                    }
                    let rejections = vec![error.message().to_owned()];
                    return Ok(ShardPlan { rejections, ..ShardPlan::default() });
                }
            }
        }
        let plan = core.plan(&state)?;
        let changes = plan.commands.into_iter().filter_map(PlannedChange::new).collect();
        Ok(ShardPlan { rejections: Vec::new(), changes, notes: plan.notes })
    }

    /// Explains what groups, servers and migrations are waiting for.
    ///
    /// # Errors
    /// [`Status::NotFound`] if the subject is an unknown group or server.
    pub fn explain(&self, subject: ExplainSubject<'_>) -> Result<Vec<Explanation>> {
        let core = &self.0.core;
        core.catch_up()?;
        let explanations = core.explain(subject)?;
        if explanations.is_empty() {
            // Without this check, a misspelled name would look like a healthy group.
            core.with_state(|state| subject.check(state.view().table))??;
        }
        Ok(explanations)
    }

    /// Returns all shards, as ranges in ascending order.
    ///
    /// # Errors
    /// See [`super::Groups`].
    pub fn ranges(&self) -> Result<Vec<RangeStatus>> {
        self.0.core.catch_up()?;
        self.0.core.with_state(|state| state.view().ranges())
    }

    /// Returns the migrations in progress, and those that finished recently.
    ///
    /// # Errors
    /// See [`super::Groups`].
    pub fn migrations(&self) -> Result<Migrations> {
        let now = self.0.core.catch_up()?;
        self.0.core.with_state(|state| state.view().migrations(now))
    }

    /// Executes a command. Returns the ID of the migration that it has started.
    fn execute(&self, command: ReplicationCommand) -> Result<Option<u64>> {
        self.execute_with(command, false)
    }

    fn execute_with(&self, command: ReplicationCommand, force: bool) -> Result<Option<u64>> {
        check_may_block()?;
        let core = &self.0.core;
        core.session.context.check()?;
        match submit(&core.session, &command, None, force)? {
            ReplicationOutcome::Migrating { id } => Ok(Some(id)),
            ReplicationOutcome::Done { rev } => core.wait_for_revision(rev).map(|()| None),
            ReplicationOutcome::Rejected(reason) => Err(core
                .with_state(|state| rejection_error(reason, Some(&command), state.view().table))?),
        }
    }
}
