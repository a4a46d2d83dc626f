//! [`Table`]: the system tables and their schemas.

use std::fmt::Write;
use std::time::Duration;

use serde::Serialize;

/// Column type. Each variant corresponds to a PostgreSQL type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnType {
    /// `boolean`.
    Boolean,
    /// `bigint`.
    Integer,
    /// `double precision`.
    Real,
    /// `text`.
    Text,
    /// `timestamptz`.
    Instant,
}

impl ColumnType {
    /// Returns the PostgreSQL type name.
    pub fn as_str(self) -> &'static str {
        match self {
            ColumnType::Boolean => "boolean",
            ColumnType::Integer => "bigint",
            ColumnType::Real => "double precision",
            ColumnType::Text => "text",
            ColumnType::Instant => "timestamptz",
        }
    }
}

/// Value in a row.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum SqlValue {
    /// SQL `NULL`: absent or unknown.
    Null,
    /// A [`ColumnType::Boolean`] value.
    Boolean(bool),
    /// A [`ColumnType::Integer`] value.
    Integer(i64),
    /// A [`ColumnType::Real`] value.
    Real(f64),
    /// A [`ColumnType::Text`] value.
    Text(String),
    /// A [`ColumnType::Instant`] value, in Unix ms.
    Instant(i64),
}

impl SqlValue {
    /// Converts to `bigint`, saturating at `i64::MAX`.
    pub(super) fn integer(number: impl TryInto<i64>) -> SqlValue {
        SqlValue::Integer(number.try_into().unwrap_or(i64::MAX))
    }

    pub(super) fn milliseconds(time: Duration) -> SqlValue {
        SqlValue::integer(time.as_millis())
    }

    /// Converts to `text`, mapping an empty string to `NULL`. PostgreSQL text cannot contain NUL,
    /// so such strings fall back to [`SqlValue::bytes`].
    pub(super) fn text(text: impl Into<String>) -> SqlValue {
        let text: String = text.into();
        match text.as_str() {
            "" => SqlValue::Null,
            with_zero if with_zero.contains('\0') => SqlValue::bytes(text.as_bytes()),
            _ => SqlValue::Text(text),
        }
    }

    /// Converts user-supplied bytes to `text`. Invalid UTF-8 and data that contains NUL use
    /// PostgreSQL's `bytea` hex format: `\x00ff`.
    pub(super) fn bytes(bytes: &[u8]) -> SqlValue {
        match std::str::from_utf8(bytes) {
            Ok(text) if !bytes.contains(&0) => SqlValue::text(text),
            _ => SqlValue::Text(bytes.iter().fold("\\x".to_owned(), |mut text, byte| {
                let _ = write!(text, "{byte:02x}");
                text
            })),
        }
    }
}

/// Column of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Column {
    /// Name of the column.
    pub name: &'static str,
    /// Type of its values.
    pub column_type: ColumnType,
    /// Short description.
    pub text: &'static str,
}

const fn boolean(name: &'static str, text: &'static str) -> Column {
    Column { name, column_type: ColumnType::Boolean, text }
}

const fn integer(name: &'static str, text: &'static str) -> Column {
    Column { name, column_type: ColumnType::Integer, text }
}

const fn real(name: &'static str, text: &'static str) -> Column {
    Column { name, column_type: ColumnType::Real, text }
}

pub(super) const fn text(name: &'static str, text: &'static str) -> Column {
    Column { name, column_type: ColumnType::Text, text }
}

const fn instant(name: &'static str, text: &'static str) -> Column {
    Column { name, column_type: ColumnType::Instant, text }
}

/// A system table that `SHOW` can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    /// Alerts that need operator action.
    Attention,
    /// Recent catalog changes.
    Changes,
    /// Write gates of all reachable processes.
    Gates,
    /// Catalog hosts.
    Hosts,
    /// Leases issued by granters.
    Leases,
    /// Held locks, one row per holder.
    Locks,
    /// Cluster members.
    Members,
    /// Shard migrations in progress.
    Migrations,
    /// Catalog objects.
    Objects,
    /// Other processes in the cluster and their health.
    Peers,
    /// Contiguous shard ranges and the groups that own them.
    Ranges,
    /// Active orchestrator runs.
    Runs,
    /// Schedules.
    Schedules,
    /// Live sessions.
    Sessions,
    /// Requests waiting for a lock.
    Waiters,
}

impl Table {
    /// All tables, ordered by name.
    pub const ALL: &'static [Table] = &[
        Table::Attention,
        Table::Changes,
        Table::Gates,
        Table::Hosts,
        Table::Leases,
        Table::Locks,
        Table::Members,
        Table::Migrations,
        Table::Objects,
        Table::Peers,
        Table::Ranges,
        Table::Runs,
        Table::Schedules,
        Table::Sessions,
        Table::Waiters,
    ];

    /// Returns the lowercase table name.
    pub fn name(self) -> &'static str {
        match self {
            Table::Attention => "attention",
            Table::Changes => "changes",
            Table::Hosts => "hosts",
            Table::Objects => "objects",
            Table::Gates => "gates",
            Table::Leases => "leases",
            Table::Locks => "locks",
            Table::Members => "members",
            Table::Migrations => "migrations",
            Table::Peers => "peers",
            Table::Ranges => "ranges",
            Table::Runs => "runs",
            Table::Schedules => "schedules",
            Table::Sessions => "sessions",
            Table::Waiters => "waiters",
        }
    }

    /// Returns a short description of the table.
    pub fn text(self) -> &'static str {
        match self {
            Table::Changes => "Latest changes of the catalog, the latest first",
            Table::Hosts => "Hosts of the catalog",
            Table::Objects => "Objects of the catalog",
            Table::Attention => "Everything that needs somebody, the most urgent first",
            Table::Gates => "Gates of all processes that answer",
            Table::Leases => "Offices that granters give away, and what they have promised",
            Table::Locks => "Locks that are held, a row for each holder",
            Table::Members => "Members of the cluster",
            Table::Migrations => "Moves of shards that are under way",
            Table::Peers => "Other processes of the cluster, and whether they answer",
            Table::Ranges => "Shards that follow each other and belong to one group",
            Table::Runs => "Runs of schedules that have not ended",
            Table::Schedules => "Schedules of the orchestrator",
            Table::Sessions => "Living sessions",
            Table::Waiters => "Requests that wait for a lock",
        }
    }

    /// Returns the name of the column that `LIKE` filters on.
    pub fn name_column(self) -> &'static str {
        match self {
            Table::Attention | Table::Schedules => "id",
            Table::Gates | Table::Members | Table::Objects | Table::Sessions => "name",
            Table::Hosts => "node",
            Table::Changes => "by",
            Table::Leases => "office",
            Table::Locks | Table::Waiters => "key",
            Table::Migrations => "source",
            Table::Peers => "peer",
            Table::Ranges => "group_id",
            Table::Runs => "schedule",
        }
    }

    /// Returns the table's columns. Future versions may append columns.
    pub fn columns(self) -> &'static [Column] {
        match self {
            Table::Attention => ATTENTION,
            Table::Gates => GATES,
            Table::Leases => LEASES,
            Table::Locks => LOCKS,
            Table::Members => MEMBERS,
            Table::Migrations => MIGRATIONS,
            Table::Peers => PEERS,
            Table::Changes => CHANGES,
            Table::Hosts => HOSTS,
            Table::Objects => OBJECTS,
            Table::Ranges => RANGES,
            Table::Runs => RUNS,
            Table::Schedules => SCHEDULES,
            Table::Sessions => SESSIONS,
            Table::Waiters => WAITERS,
        }
    }
}

const ATTENTION: &[Column] = &[
    text("id", "row of docs/operations.md"),
    text("level", "`bad`, `warn` or `off`"),
    text("title", "what it is"),
    text("text", "explanation and remedy"),
    instant("since", "first seen by the process that answers"),
    text("command", "command that helps"),
];

const GATES: &[Column] = &[
    text("node", "process that has the gate"),
    text("name", "name of the gate"),
    text("state", "`open`, `draining`, `closed`; `unknown` in a silent process"),
    integer("epoch", "epoch of its lease, or of the last one"),
    integer("remaining_ms", "time that the lease has left"),
    integer("refused", "writes refused in the last hour"),
    text("reason", "reason for which it is not open"),
];

const LEASES: &[Column] = &[
    text("office", "name of the office"),
    text("holder", "node that has it"),
    integer("epoch", "number that grows with each holder"),
    integer("remaining_ms", "time for which the holder may still act"),
];

const LOCKS: &[Column] = &[
    integer("token", "fencing token"),
    text("key", "name of the lock"),
    text("holder", "name of the holder's session"),
    integer("session", "number of that session"),
    text("mode", "`exclusive`, `shared`, or permits such as `2 of 3`"),
    integer("held_ms", "time since the grant"),
    integer("remaining_ms", "time that the grant lives without a renewal"),
    integer("waiters", "requests that wait for the lock"),
    text("metadata", "text that the holder has attached"),
];

const MEMBERS: &[Column] = &[
    text("name", "node id"),
    text("address", "address for other processes"),
    text("state", "`answers`, `silent`; `unknown` without a cluster's answer"),
    boolean("leader", "it leads"),
    boolean("voter", "its vote counts"),
    integer("behind", "log entries that it lacks"),
    text("version", "version of the library"),
];

const MIGRATIONS: &[Column] = &[
    integer("id", "number of the migration"),
    text("shard", "shards that move; null for a member"),
    text("source", "group or member that gives its place"),
    text("target", "group or member that takes it"),
    text("step", "`copy`, `fence`, `clean`, `learn`, `replace` or `undo`"),
    integer("copied_bytes", "bytes copied"),
    integer("total_bytes", "bytes to be copied, as far as they are known"),
    integer("age_ms", "time since the order"),
    integer("idle_ms", "time since the last progress"),
    text("note", "explanation by the source's leader"),
];

const PEERS: &[Column] = &[
    text("node", "process that answers"),
    text("peer", "node id of the other process"),
    text("state", "`alive`, `suspect`, `dead` or `left`; without gossip one of the first two"),
    text("breaker", "`open` while requests to it fail at once"),
    integer("since_ms", "time for which the state has been known"),
    text("address", "address at which it is asked"),
    integer("rtt_ms", "time until a member answered, rounded up"),
];

const CHANGES: &[Column] = &[
    integer("version", "schema version that the change has made"),
    text("id", "number of the change"),
    text("by", "name of the session that committed it"),
    integer("age_ms", "time since then"),
    integer("steps", "number of its effects"),
    boolean("settled", "no host uses an older definition"),
    text("waits_for", "hosts that delay this"),
];

const HOSTS: &[Column] = &[
    text("node", "name of the host"),
    integer("applied", "last schema version that it has applied"),
    integer("old_leases", "objects of which it uses older definitions"),
    integer("oldest_ms", "time for which it has done so"),
    text("stalled", "error because of which it does not follow"),
];

const OBJECTS: &[Column] = &[
    integer("id", "number of the object"),
    text("kind", "kind of the object"),
    text("name", "name of the object"),
    text("parent", "object to which it belongs"),
    integer("version", "version of the object"),
    integer("changed", "schema version at which it last changed"),
    text("payload", "definition in the form of the hosts"),
];

const RUNS: &[Column] = &[
    integer("run", "number of the run"),
    integer("token", "fencing token of the attempt; null before it begins"),
    text("schedule", "id of the schedule"),
    text("target", "node or shard; null for a singleton"),
    instant("tick", "time for which it runs"),
    integer("attempt", "number of the attempt"),
    text("node", "node that has it"),
    text("state", "state of the run"),
    real("progress", "from 0 to 1"),
    text("reason", "reason for which it waits or stops"),
];

const SCHEDULES: &[Column] = &[
    text("id", "id of the schedule"),
    boolean("enabled", "it is switched on"),
    boolean("paused", "nothing of it starts until it is resumed"),
    instant("next_fire", "next tick"),
    instant("last_tick", "tick of the last run that has ended"),
    text("last_state", "end of that run"),
];

const SESSIONS: &[Column] = &[
    integer("id", "number of the session"),
    text("name", "node id, or the name that its owner gave"),
    integer("ttl_ms", "time that it lives without a renewal"),
    integer("remaining_ms", "time that it has left"),
];

const WAITERS: &[Column] = &[
    integer("request", "number of the request within its session"),
    text("key", "name of the lock"),
    integer("place", "place in the queue, from 1"),
    text("name", "name of the session that waits"),
    integer("waited_ms", "time waited so far"),
];

const RANGES: &[Column] = &[
    integer("first", "first shard"),
    integer("last", "last shard"),
    text("group_id", "group that has them; null for none"),
    text("leader", "node that serves them; null while there is none"),
    text("address", "address at which clients of the database reach the leader"),
    integer("token", "fencing token of the leader's office"),
    text("members", "members of the group"),
];

/// Columns of `SHOW ROUTING`.
pub(super) const ROUTING: &[Column] = &[
    integer("shard", "number of the shard"),
    text("group_id", "group that has it"),
    text("leader", "node that serves it"),
    text("address", "address at which clients of the database reach the leader"),
    integer("token", "fencing token of the leader's office"),
];

/// Columns of `SHOW tenure.read_consistency`.
pub(super) const READ_CONSISTENCY: &[Column] =
    &[text("tenure.read_consistency", "how recent the rows of a table have to be")];

/// Columns of `SHOW SCHEMA VERSION`.
pub(super) const SCHEMA_VERSION: &[Column] = &[
    text("node", "name of the host"),
    integer("applied", "last schema version that it has applied"),
    integer("min", "smallest one of all hosts"),
    integer("max", "schema version of the catalog"),
];

/// Columns of `SHOW tenure.ddl_wait`.
pub(super) const DEFINITION_WAIT: &[Column] =
    &[integer("tenure.ddl_wait", "how long a change of definitions waits for the hosts, s")];

/// Columns of `SHOW tenure.read_age_ms`.
pub(super) const READ_AGE: &[Column] =
    &[integer("tenure.read_age_ms", "age of the rows that were read last")];

// Result columns of the administration commands.
pub(super) const NODE_STATE: &[Column] =
    &[text("node", "name of the node"), text("state", "state after the order")];
pub(super) const LOCK_HOLDER: &[Column] = &[
    text("key", "name of the lock"),
    integer("token", "fencing token of the grant"),
    text("holder", "name of the holder's session"),
];
pub(super) const SCHEDULE_RUN: &[Column] = &[
    text("schedule", "id of the schedule"),
    integer("run", "number of the run; null for a pause or its end"),
    text("state", "state after the order"),
];
pub(super) const MIGRATION_ORDER: &[Column] = &[
    integer("id", "number of the migration; null for one that has not begun"),
    text("shard", "shards that move; null for a member"),
    text("source", "group or member that gives its place"),
    text("target", "group or member that takes it"),
    text("state", "step, or `planned`, `aborted`"),
];
pub(super) const DECOMMISSION: &[Column] = &[
    text("group_id", "group concerned; null for all"),
    text("step", "what happens"),
    boolean("allowed", "nothing forbids it"),
    text("reason", "reason against it, or a note"),
];
