//! [`Statement`]: everything that an operator can say.

use std::time::Duration;

use super::parameters::SessionParameter;
use super::table::{
    Column, DECOMMISSION, DEFINITION_WAIT, LOCK_HOLDER, MIGRATION_ORDER, NODE_STATE, READ_AGE,
    READ_CONSISTENCY, ROUTING, SCHEDULE_RUN, SCHEMA_VERSION, Table,
};
use crate::shards::ReadLevel;

/// Most rows of an answer.
pub(super) const ROWS_MAX: usize = 100_000;

/// Rows that a `SHOW` asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowFilter {
    /// Prefix of the names in the table's first column of text; `LIKE 'prefix%'`.
    pub prefix: Vec<u8>,
    /// Most rows; `LIMIT n`. Without it more than 100 000 rows are an error.
    pub limit: Option<usize>,
}

/// Subject of `SHOW ROUTING`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoutingKey {
    /// A key of a database with the 16 384 hash slots of Redis Cluster.
    Key(Vec<u8>),
    /// The number of a shard.
    Shard(u32),
}

/// Parameter that `SHOW` and `SET` know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parameter {
    /// `tenure.read_consistency`: how recent the rows of a table have to be.
    ReadConsistency,
    /// `tenure.ddl_wait`: how long a change of definitions waits for the hosts, in seconds.
    DefinitionWait,
    /// `tenure.read_age_ms`: the age of the rows that were read last. Cannot be set.
    ReadAge,
    /// One of PostgreSQL.
    Session(&'static SessionParameter),
}

impl Parameter {
    /// Returns the one column of `SHOW`.
    pub fn columns(self) -> &'static [Column] {
        match self {
            Parameter::ReadConsistency => READ_CONSISTENCY,
            Parameter::DefinitionWait => DEFINITION_WAIT,
            Parameter::ReadAge => READ_AGE,
            Parameter::Session(parameter) => parameter.columns,
        }
    }
}

/// Class of a user: each may say what those before it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserClass {
    /// Reads.
    Viewer,
    /// Keeps the cluster going: drains nodes, moves shards, releases locks.
    Operator,
    /// Changes definitions, and takes nodes away.
    Owner,
}

impl UserClass {
    /// All classes.
    pub const ALL: &'static [UserClass] =
        &[UserClass::Viewer, UserClass::Operator, UserClass::Owner];

    /// Returns the name of the class, in small letters.
    pub fn as_str(self) -> &'static str {
        match self {
            UserClass::Viewer => "viewer",
            UserClass::Operator => "operator",
            UserClass::Owner => "owner",
        }
    }
}

/// Change of a definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DefinitionAction {
    /// `CREATE kind [IF NOT EXISTS] name [ON parent] AS payload`.
    Create {
        /// Object to which it belongs.
        parent: Option<String>,
        /// Definition in the form of the hosts; of a schedule, its JSON.
        payload: Vec<u8>,
        /// Leaves what exists as it is.
        if_not_exists: bool,
    },
    /// `ALTER kind [IF EXISTS] name AS payload [EXPECT VERSION v]`.
    Replace {
        /// As in [`DefinitionAction::Create`].
        payload: Vec<u8>,
        /// Version that the object has to have.
        expected: Option<u64>,
        /// Does nothing if there is no such object.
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
        /// Drops what belongs to it, too.
        cascade: bool,
        /// As in [`DefinitionAction::Replace`].
        if_exists: bool,
    },
}

/// Object or schedule, and its change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    /// Kind of the object, in small letters; `schedule` for a schedule.
    pub kind: String,
    /// Name of the object, or id of the schedule.
    pub name: String,
    /// The change.
    pub action: DefinitionAction,
}

/// Lock that a statement takes from its holders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedLock {
    /// Name of the lock.
    pub key: Vec<u8>,
    /// Does nothing if nobody holds it. Otherwise that is an error.
    pub if_exists: bool,
}

/// A statement of an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Statement {
    /// `SHOW LOCKS [LIKE 'prefix%'] [LIMIT n]`: the rows of a table.
    Show {
        /// The table.
        table: Table,
        /// The rows.
        filter: RowFilter,
    },
    /// `SHOW ROUTING 'key'` or `SHOW ROUTING 17`: the place to which a request for a shard goes.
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
        /// The value, as the parameter has accepted it.
        value: String,
    },
    /// `SET TRANSACTION READ ONLY`, and `SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY`.
    SetTransaction {
        /// For all later blocks.
        of_session: bool,
        /// `None` leaves it.
        read_only: Option<bool>,
    },
    /// `RESET tenure.read_consistency`.
    ResetParameter(Parameter),
    /// `RESET ALL`.
    ResetParameters,
    /// `DISCARD ALL`: everything is as in a new session.
    Discard,
    /// `SHOW SCHEMA VERSION`: how far the hosts of the catalog have followed.
    ShowSchemaVersion,
    /// `CREATE`, `ALTER` and `DROP`.
    Define(Definition),
    /// `BEGIN`: definitions up to `COMMIT` happen together, or none of them.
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
    /// A command that takes effect at once.
    Admin(AdminStatement),
}

/// A statement that changes the cluster at once, and so cannot be part of a transaction block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminStatement {
    /// `DRAIN NODE n`: the node leads no group of shards until it is undrained.
    DrainNode(String),
    /// `UNDRAIN NODE n`.
    UndrainNode(String),
    /// `TRANSFER LEADER [TO n]`: another member leads the cluster.
    TransferLeader(Option<String>),
    /// `REBALANCE [DRY RUN]`: evens out the load of the nodes once.
    Rebalance {
        /// Shows the moves, and begins none.
        dry_run: bool,
    },
    /// `MOVE SHARD s TO g`; `s` may be several, `'0-4095,5000'`.
    MoveShards {
        /// The shards.
        shards: String,
        /// The group that gets them.
        to: String,
    },
    /// `ABORT MIGRATION id`.
    AbortMigration(u64),
    /// `DECOMMISSION NODE n [DRY RUN]`: the node's shards get other places, and it leaves.
    DecommissionNode {
        /// The node.
        node: String,
        /// Shows what forbids it and what would follow, and begins nothing.
        dry_run: bool,
    },
    /// `RELEASE LOCK [IF EXISTS] 'key'`: takes the lock from its holders at once.
    ReleaseLock(NamedLock),
    /// `REVOKE LOCK [IF EXISTS] 'key'`: asks the holders to give the lock back.
    RevokeLock(NamedLock),
    /// `PAUSE SCHEDULE 'id'`: no run of it begins until it is resumed.
    PauseSchedule(String),
    /// `RESUME SCHEDULE 'id'`.
    ResumeSchedule(String),
    /// `RUN SCHEDULE 'id'`: one run now.
    RunSchedule(String),
}

impl Statement {
    /// Returns the class that a user needs for it.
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

    /// Returns the columns of the answer; none for a statement without rows.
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

    /// Returns the statement's first words.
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
            | AdminStatement::AbortMigration(_) => MIGRATION_ORDER,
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
