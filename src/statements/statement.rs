//! [`Statement`]: the syntax tree of administrative statements.

use std::time::Duration;

use super::parameters::SessionParameter;
use super::table::{
    Column, DECOMMISSION, DEFINITION_WAIT, LOCK_HOLDER, MIGRATION_COMMAND, NODE_STATE, READ_AGE,
    READ_CONSISTENCY, ROUTING, SCHEDULE_RUN, SCHEMA_VERSION, Table,
};
use crate::replication::ReadLevel;

/// Maximum number of rows in a result.
pub(super) const ROWS_MAX: usize = 100_000;

/// The `LIKE` and `LIMIT` clauses of `SHOW`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowFilter {
    /// `LIKE 'prefix%'`: required prefix of the decoded name in [`Table::name_column`].
    pub prefix: Vec<u8>,
    /// `LIMIT n`: maximum number of rows. A result of more than 100 000 rows is an error.
    pub limit: Option<usize>,
}

/// Argument of `SHOW ROUTING`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoutingKey {
    /// A key. Routing by key requires a database that uses the 16 384 hash slots of Redis Cluster.
    Key(Vec<u8>),
    /// A shard number.
    Shard(u32),
}

/// A session parameter for `SHOW` and `SET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parameter {
    /// `tenure.read_consistency`: the consistency level of table reads.
    ReadConsistency,
    /// `tenure.ddl_wait`: how long DDL waits until all hosts have applied the change and stopped
    /// using older definitions, in seconds.
    DefinitionWait,
    /// `tenure.read_age_ms`: the staleness of the last query's result. Read-only.
    ReadAge,
    /// A PostgreSQL parameter.
    Session(&'static SessionParameter),
}

impl Parameter {
    /// Returns the single result column of `SHOW` for this parameter.
    pub fn columns(self) -> &'static [Column] {
        match self {
            Parameter::ReadConsistency => READ_CONSISTENCY,
            Parameter::DefinitionWait => DEFINITION_WAIT,
            Parameter::ReadAge => READ_AGE,
            Parameter::Session(parameter) => parameter.columns,
        }
    }
}

/// Privilege level of a user. Each level includes the privileges of the lower levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserClass {
    /// Can only read.
    Viewer,
    /// Can operate the cluster: drain nodes, migrate shards and release locks.
    Operator,
    /// Can also run DDL and decommission nodes.
    Owner,
}

impl UserClass {
    /// All classes.
    pub const ALL: &'static [UserClass] =
        &[UserClass::Viewer, UserClass::Operator, UserClass::Owner];

    /// Returns the lowercase name of the class.
    pub fn as_str(self) -> &'static str {
        match self {
            UserClass::Viewer => "viewer",
            UserClass::Operator => "operator",
            UserClass::Owner => "owner",
        }
    }
}

/// A DDL action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DefinitionAction {
    /// `CREATE kind [IF NOT EXISTS] name [ON parent] AS payload`.
    Create {
        /// Name of the parent object.
        parent: Option<String>,
        /// The definition, in a host-defined format. JSON for a schedule.
        payload: Vec<u8>,
        /// Does nothing if the object already exists.
        if_not_exists: bool,
    },
    /// `ALTER kind [IF EXISTS] name AS payload [EXPECT VERSION v]`.
    Replace {
        /// As in [`DefinitionAction::Create`].
        payload: Vec<u8>,
        /// Expected current version of the object.
        expected: Option<u64>,
        /// Does nothing if the object does not exist.
        if_exists: bool,
    },
    /// `ALTER kind [IF EXISTS] name RENAME TO name [EXPECT VERSION v]`.
    Rename {
        /// The new name.
        to: String,
        /// As in [`DefinitionAction::Replace`].
        expected: Option<u64>,
        /// As in [`DefinitionAction::Replace`].
        if_exists: bool,
    },
    /// `DROP kind [IF EXISTS] name [CASCADE]`.
    Drop {
        /// Also drops the object's children.
        cascade: bool,
        /// As in [`DefinitionAction::Replace`].
        if_exists: bool,
    },
}

/// A DDL statement on a catalog object or a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    /// Lowercase object kind; `schedule` for a schedule.
    pub kind: String,
    /// Object name or schedule ID.
    pub name: String,
    /// The action to apply.
    pub action: DefinitionAction,
}

/// Argument of `RELEASE LOCK` and `REVOKE LOCK`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedLock {
    /// Name of the lock.
    pub key: Vec<u8>,
    /// Does nothing, instead of failing, if the lock is not held.
    pub if_exists: bool,
}

/// A parsed administrative statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Statement {
    /// `SHOW LOCKS [LIKE 'prefix%'] [LIMIT n]`: the rows of a table.
    Show {
        /// The table.
        table: Table,
        /// The `LIKE` and `LIMIT` clauses.
        filter: RowFilter,
    },
    /// `SHOW ROUTING 'key'` or `SHOW ROUTING 17`: where requests for a key or shard are routed.
    ShowRouting(RoutingKey),
    /// `SHOW tenure.read_consistency`.
    ShowParameter(Parameter),
    /// `SET tenure.read_consistency = 'eventual'`.
    SetReadConsistency(ReadLevel),
    /// `SET tenure.ddl_wait = 10`.
    SetDefinitionWait(Duration),
    /// `SET application_name = 'x'`.
    SetSessionParameter {
        /// The parameter.
        parameter: &'static SessionParameter,
        /// The validated value, in canonical form.
        value: String,
    },
    /// `SET TRANSACTION READ ONLY`, and `SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY`.
    SetTransaction {
        /// If true, sets the session default instead of the current transaction's mode.
        session_default: bool,
        /// The access mode; `None` leaves it unchanged.
        read_only: Option<bool>,
    },
    /// `RESET tenure.read_consistency`.
    ResetParameter(Parameter),
    /// `RESET ALL`.
    ResetParameters,
    /// `DISCARD ALL`: resets all session state.
    Discard,
    /// `SHOW SCHEMA VERSION`: the schema version that each catalog host has applied.
    ShowSchemaVersion,
    /// `CREATE`, `ALTER` and `DROP`.
    Define(Definition),
    /// `BEGIN`: starts a transaction block, whose DDL statements commit atomically.
    Begin {
        /// `READ ONLY` or `READ WRITE`.
        read_only: Option<bool>,
    },
    /// `COMMIT`.
    Commit,
    /// `ROLLBACK`.
    Rollback,
    /// `SAVEPOINT name`.
    Savepoint(String),
    /// `RELEASE SAVEPOINT name`.
    ReleaseSavepoint(String),
    /// `ROLLBACK TO SAVEPOINT name`.
    RollbackTo(String),
    /// A command that takes effect immediately.
    Admin(AdminStatement),
}

/// A command that changes the cluster immediately and cannot run inside a transaction block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminStatement {
    /// `DRAIN NODE n`: moves all primary roles off the node, until `UNDRAIN NODE`.
    DrainNode(String),
    /// `UNDRAIN NODE n`.
    UndrainNode(String),
    /// `TRANSFER LEADER [TO n]`: transfers Raft leadership to another member.
    TransferLeader(Option<String>),
    /// `REBALANCE [DRY RUN]`: rebalances load across the nodes once.
    Rebalance {
        /// Shows the planned migrations without starting them.
        dry_run: bool,
    },
    /// `MOVE SHARD s TO g`, where `s` is a shard or a list of ranges such as `'0-4095,5000'`.
    MoveShards {
        /// The shards to migrate.
        shards: String,
        /// The destination group.
        to: String,
    },
    /// `ABORT MIGRATION id`.
    AbortMigration(u64),
    /// `DECOMMISSION NODE n [DRY RUN]`: moves the node's replicas to other nodes, and then removes
    /// the node.
    DecommissionNode {
        /// The node.
        node: String,
        /// Shows the planned steps, or what blocks them, without starting anything.
        dry_run: bool,
    },
    /// `RELEASE LOCK [IF EXISTS] 'key'`: force-releases the lock immediately.
    ReleaseLock(NamedLock),
    /// `REVOKE LOCK [IF EXISTS] 'key'`: requests that the holders release the lock.
    RevokeLock(NamedLock),
    /// `PAUSE SCHEDULE 'id'`: no run starts until the schedule is resumed.
    PauseSchedule(String),
    /// `RESUME SCHEDULE 'id'`.
    ResumeSchedule(String),
    /// `RUN SCHEDULE 'id'`: triggers one manual run.
    RunSchedule(String),
}

impl Statement {
    /// Returns the minimum privilege level that the statement requires.
    pub fn class(&self) -> UserClass {
        match self {
            Statement::Show { .. }
            | Statement::ShowRouting(_)
            | Statement::ShowParameter(_)
            | Statement::ShowSchemaVersion
            | Statement::SetReadConsistency(_)
            | Statement::SetDefinitionWait(_)
            | Statement::SetSessionParameter { .. }
            | Statement::SetTransaction { .. }
            | Statement::ResetParameter(_)
            | Statement::ResetParameters
            | Statement::Discard
            | Statement::Begin { .. }
            | Statement::Commit
            | Statement::Rollback
            | Statement::Savepoint(_)
            | Statement::ReleaseSavepoint(_)
            | Statement::RollbackTo(_) => UserClass::Viewer,
            Statement::Define(_) | Statement::Admin(AdminStatement::DecommissionNode { .. }) => {
                UserClass::Owner
            }
            Statement::Admin(_) => UserClass::Operator,
        }
    }

    /// Returns the result columns; empty if the statement returns no rows.
    pub fn columns(&self) -> &'static [Column] {
        match self {
            Statement::Show { table, .. } => table.columns(),
            Statement::ShowRouting(_) => ROUTING,
            Statement::ShowParameter(parameter) => parameter.columns(),
            Statement::ShowSchemaVersion => SCHEMA_VERSION,
            Statement::Admin(statement) => statement.columns(),
            Statement::SetReadConsistency(_)
            | Statement::SetDefinitionWait(_)
            | Statement::SetSessionParameter { .. }
            | Statement::SetTransaction { .. }
            | Statement::ResetParameter(_)
            | Statement::ResetParameters
            | Statement::Discard
            | Statement::Define(_)
            | Statement::Begin { .. }
            | Statement::Commit
            | Statement::Rollback
            | Statement::Savepoint(_)
            | Statement::ReleaseSavepoint(_)
            | Statement::RollbackTo(_) => &[],
        }
    }

    /// Returns the command tag, such as `SHOW` or `DRAIN NODE`.
    pub fn tag(&self) -> &'static str {
        match self {
            Statement::Show { .. }
            | Statement::ShowRouting(_)
            | Statement::ShowParameter(_)
            | Statement::ShowSchemaVersion => "SHOW",
            Statement::SetReadConsistency(_)
            | Statement::SetDefinitionWait(_)
            | Statement::SetSessionParameter { .. }
            | Statement::SetTransaction { .. } => "SET",
            Statement::Define(definition) => match definition.action {
                DefinitionAction::Create { .. } => "CREATE",
                DefinitionAction::Replace { .. } | DefinitionAction::Rename { .. } => "ALTER",
                DefinitionAction::Drop { .. } => "DROP",
            },
            Statement::Begin { .. } => "BEGIN",
            Statement::Commit => "COMMIT",
            Statement::Rollback | Statement::RollbackTo(_) => "ROLLBACK",
            Statement::Savepoint(_) => "SAVEPOINT",
            Statement::ReleaseSavepoint(_) => "RELEASE",
            Statement::ResetParameter(_) | Statement::ResetParameters => "RESET",
            Statement::Discard => "DISCARD ALL",
            Statement::Admin(statement) => statement.tag(),
        }
    }
}

impl AdminStatement {
    fn columns(&self) -> &'static [Column] {
        match self {
            AdminStatement::DrainNode(_)
            | AdminStatement::UndrainNode(_)
            | AdminStatement::TransferLeader(_) => NODE_STATE,
            AdminStatement::Rebalance { .. }
            | AdminStatement::MoveShards { .. }
            | AdminStatement::AbortMigration(_) => MIGRATION_COMMAND,
            AdminStatement::DecommissionNode { .. } => DECOMMISSION,
            AdminStatement::ReleaseLock(_) | AdminStatement::RevokeLock(_) => LOCK_HOLDER,
            AdminStatement::PauseSchedule(_)
            | AdminStatement::ResumeSchedule(_)
            | AdminStatement::RunSchedule(_) => SCHEDULE_RUN,
        }
    }

    fn tag(&self) -> &'static str {
        match self {
            AdminStatement::DrainNode(_) => "DRAIN NODE",
            AdminStatement::UndrainNode(_) => "UNDRAIN NODE",
            AdminStatement::TransferLeader(_) => "TRANSFER LEADER",
            AdminStatement::Rebalance { .. } => "REBALANCE",
            AdminStatement::MoveShards { .. } => "MOVE SHARD",
            AdminStatement::AbortMigration(_) => "ABORT MIGRATION",
            AdminStatement::DecommissionNode { .. } => "DECOMMISSION NODE",
            AdminStatement::ReleaseLock(_) => "RELEASE LOCK",
            AdminStatement::RevokeLock(_) => "REVOKE LOCK",
            AdminStatement::PauseSchedule(_) => "PAUSE SCHEDULE",
            AdminStatement::ResumeSchedule(_) => "RESUME SCHEDULE",
            AdminStatement::RunSchedule(_) => "RUN SCHEDULE",
        }
    }
}
