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
    Timestamp,
}

impl ColumnType {
    /// Returns the PostgreSQL type name.
    pub fn as_str(self) -> &'static str {
        match self {
            ColumnType::Boolean => "boolean",
            ColumnType::Integer => "bigint",
            ColumnType::Real => "double precision",
            ColumnType::Text => "text",
            ColumnType::Timestamp => "timestamptz",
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
    /// A [`ColumnType::Timestamp`] value, in Unix ms.
    Timestamp(i64),
}

/// Returns whether `text` must be hex-encoded. PostgreSQL text cannot contain NUL, and text that
/// looks like the hex format would be mistaken for hex-encoded bytes.
fn needs_hex(text: &str) -> bool {
    text.contains('\0') || text.starts_with("\\x")
}

impl SqlValue {
    /// Returns the bytes that a [`SqlValue::Text`] stands for, decoding the hex format.
    pub fn decode_text(text: &str) -> Vec<u8> {
        text.strip_prefix("\\x").and_then(super::lexer::hex).unwrap_or_else(|| text.into())
    }

    /// Converts to `bigint`, saturating at `i64::MAX`.
    pub(super) fn integer(number: impl TryInto<i64>) -> SqlValue {
        SqlValue::Integer(number.try_into().unwrap_or(i64::MAX))
    }

    /// Converts to `bigint`, mapping an unknown value to `NULL`.
    pub(super) fn optional(number: Option<u64>) -> SqlValue {
        number.map_or(SqlValue::Null, SqlValue::integer)
    }

    /// Converts to `text`, mapping an absent value to `NULL`.
    pub(super) fn optional_text(text: Option<impl ToString>) -> SqlValue {
        text.map_or(SqlValue::Null, |text| SqlValue::text(text.to_string()))
    }

    pub(super) fn milliseconds(time: Duration) -> SqlValue {
        SqlValue::integer(time.as_millis())
    }

    /// Converts to `text`, mapping an empty string to `NULL`. See also [`SqlValue::bytes`].
    pub(super) fn text(text: impl Into<String>) -> SqlValue {
        let text: String = text.into();
        match text.as_str() {
            "" => SqlValue::Null,
            text if needs_hex(text) => SqlValue::bytes(text.as_bytes()),
            _ => SqlValue::Text(text),
        }
    }

    /// Converts user-supplied bytes to `text`. Bytes that are not plain text use PostgreSQL's
    /// `bytea` hex format: `\x00ff`.
    pub(super) fn bytes(bytes: &[u8]) -> SqlValue {
        match std::str::from_utf8(bytes) {
            Ok(text) if !needs_hex(text) => SqlValue::text(text),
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
    pub description: &'static str,
}

const fn boolean(name: &'static str, description: &'static str) -> Column {
    Column { name, column_type: ColumnType::Boolean, description }
}

const fn integer(name: &'static str, description: &'static str) -> Column {
    Column { name, column_type: ColumnType::Integer, description }
}

const fn real(name: &'static str, description: &'static str) -> Column {
    Column { name, column_type: ColumnType::Real, description }
}

pub(super) const fn text(name: &'static str, description: &'static str) -> Column {
    Column { name, column_type: ColumnType::Text, description }
}

const fn timestamp(name: &'static str, description: &'static str) -> Column {
    Column { name, column_type: ColumnType::Timestamp, description }
}

/// A system table that `SHOW` can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    /// Alerts that need operator action.
    Alerts,
    /// The last error of each host callback.
    CallbackErrors,
    /// Recent catalog changes.
    Changes,
    /// Recent events recorded in the ledger.
    Events,
    /// Write gates and their leases.
    Gates,
    /// Replica groups.
    Groups,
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
    /// The replicas of all groups, with their positions and lag.
    Replicas,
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
        Table::Alerts,
        Table::CallbackErrors,
        Table::Changes,
        Table::Events,
        Table::Gates,
        Table::Groups,
        Table::Hosts,
        Table::Leases,
        Table::Locks,
        Table::Members,
        Table::Migrations,
        Table::Objects,
        Table::Peers,
        Table::Ranges,
        Table::Replicas,
        Table::Runs,
        Table::Schedules,
        Table::Sessions,
        Table::Waiters,
    ];

    /// Returns the lowercase table name.
    pub fn name(self) -> &'static str {
        match self {
            Table::Alerts => "alerts",
            Table::CallbackErrors => "callback_errors",
            Table::Changes => "changes",
            Table::Events => "events",
            Table::Groups => "groups",
            Table::Hosts => "hosts",
            Table::Objects => "objects",
            Table::Gates => "gates",
            Table::Leases => "leases",
            Table::Locks => "locks",
            Table::Members => "members",
            Table::Migrations => "migrations",
            Table::Peers => "peers",
            Table::Ranges => "ranges",
            Table::Replicas => "replicas",
            Table::Runs => "runs",
            Table::Schedules => "schedules",
            Table::Sessions => "sessions",
            Table::Waiters => "waiters",
        }
    }

    /// Returns a short description of the table.
    pub fn description(self) -> &'static str {
        match self {
            Table::Changes => "Recent catalog changes, newest first",
            Table::CallbackErrors => "Last error of each replica or shard callback on each node",
            Table::Events => {
                "Commands, changes in groups, lost locks and failed runs, newest first"
            }
            Table::Groups => "Replica groups",
            Table::Hosts => "Hosts that use the catalog",
            Table::Objects => "Catalog objects",
            Table::Alerts => "Active alerts, most severe first",
            Table::Gates => "Write gates and their leases",
            Table::Leases => "Leases issued by granters",
            Table::Locks => "Held locks, one row per holder",
            Table::Members => "Cluster members",
            Table::Migrations => "Shard migrations in progress",
            Table::Peers => "Other processes in the cluster and their health",
            Table::Ranges => "Contiguous shard ranges and the groups that own them",
            Table::Replicas => "Replicas of all groups, with their log positions and lag",
            Table::Runs => "Active runs of schedules",
            Table::Schedules => "Orchestrator schedules",
            Table::Sessions => "Live sessions",
            Table::Waiters => "Requests waiting for a lock",
        }
    }

    /// Returns the name of the column that `LIKE` filters on.
    pub fn name_column(self) -> &'static str {
        match self {
            Table::Alerts | Table::Schedules => "id",
            Table::Gates | Table::Members | Table::Objects | Table::Sessions => "name",
            Table::Events | Table::Groups => "name",
            Table::CallbackErrors | Table::Hosts => "node",
            Table::Changes => "by",
            Table::Leases => "lease_key",
            Table::Locks | Table::Waiters => "key",
            Table::Migrations => "source",
            Table::Peers => "peer",
            Table::Ranges | Table::Replicas => "group_id",
            Table::Runs => "schedule",
        }
    }

    /// Returns the table's columns. Future versions may append columns.
    pub fn columns(self) -> &'static [Column] {
        match self {
            Table::Alerts => ALERTS,
            Table::CallbackErrors => CALLBACK_ERRORS,
            Table::Events => EVENTS,
            Table::Gates => GATES,
            Table::Groups => GROUPS,
            Table::Leases => LEASES,
            Table::Locks => LOCKS,
            Table::Members => MEMBERS,
            Table::Migrations => MIGRATIONS,
            Table::Peers => PEERS,
            Table::Changes => CHANGES,
            Table::Hosts => HOSTS,
            Table::Objects => OBJECTS,
            Table::Ranges => RANGES,
            Table::Replicas => REPLICAS,
            Table::Runs => RUNS,
            Table::Schedules => SCHEDULES,
            Table::Sessions => SESSIONS,
            Table::Waiters => WAITERS,
        }
    }
}

const ALERTS: &[Column] = &[
    text("id", "alert ID; see docs/operations/runbook.md"),
    text("level", "`critical`, `warning` or `info`"),
    text("title", "summary"),
    text("text", "explanation and remedy"),
    timestamp("since", "when the queried process first saw the alert"),
    text("command", "suggested command"),
    text("node", "affected member or server"),
    text("subject", "affected gate, group, schedule or migration"),
];

const CALLBACK_ERRORS: &[Column] = &[
    text("node", "node on which the callback failed"),
    text("callback", "callback name, such as `follow` or `drop_shards`"),
    text("group_id", "group for which the callback was called; null if none"),
    boolean("failing", "false if the callback has succeeded since the error"),
    text("message", "error message"),
];

const EVENTS: &[Column] = &[
    integer("id", "sequence number"),
    timestamp("occurred", "time of the event"),
    text("kind", "event type, such as `failover`, `handed_over`, `lock_lost` or `run_failed`"),
    text("name", "replica group, lock or schedule; null for the whole cluster"),
    text("holder", "former holder or primary, or the node that executed the run"),
    text("successor", "new or intended holder or primary"),
    integer("max_loss_ms", "for a failover, longest span of lost writes; null if unbounded"),
    text("text", "description"),
    text("caller", "process that sent the command"),
];

const GROUPS: &[Column] = &[
    text("name", "group name"),
    text("mode", "`sync` or `async`"),
    text("primary_node", "the group's primary; null if there is none"),
    integer("epoch", "epoch of the primary"),
    integer("size", "target number of replicas"),
    integer("in_sync", "number of replicas that are running and have the group's data"),
    integer("min_in_sync", "number of in-sync replicas required to acknowledge writes"),
    text("persistence", "how replicas store what they confirm: `fsync`, `buffered` or `none`"),
    integer("floor_epoch", "epoch of the floor: no replica behind it is elected automatically"),
    integer("floor_offset", "offset of the floor"),
    integer("max_loss_ms", "longest time span of writes that can be lost if the primary fails"),
    integer("shards", "number of shards that the group owns"),
    text("unsafe_options", "unsafe options that are enabled"),
    text("problems", "what keeps the group from being healthy; null if nothing does"),
    text("state", "serving, failing, suspended, promoting, electing, blocked or frozen"),
    text("settings", "all group settings, as name=value pairs"),
    boolean("paused", "whether automatic failover and repair are suspended"),
    text("primary_fault", "why the primary cannot serve; null if it can"),
    integer("last_loss_age_ms", "time since the last failover with an unbounded loss, if any"),
    text("last_loss_reason", "why the loss of that failover has no bound"),
    text("failsafe", "`off`, `unarmed`, `armed`, or `in_use` if the primary serves on promises"),
];

const REPLICAS: &[Column] = &[
    text("group_id", "group name"),
    text("node", "node that stores the replica"),
    text("address", "address at which database clients reach the node"),
    boolean("is_primary", "whether the replica is the group's primary"),
    boolean("alive", "whether the node has a session"),
    boolean("in_sync", "whether the replica is in the in-sync set"),
    boolean("proven", "false from a restart, resync or rollback until the replica has caught up"),
    text("data", "`known`, `empty`, `resyncing`, `unknown` (no offset) or `unreported`"),
    integer("log_epoch", "epoch of the last record; null unless `data` is `known`"),
    integer("log_offset", "offset of the end of the log, in a unit that the host chooses"),
    integer("lag_ms", "how long the replica has been behind the primary; null if unknown"),
    integer("lag_offset", "the primary's offset minus the replica's; null if unknown"),
    text(
        "state",
        "`primary`, `in_sync`, `syncing` (in the in-sync set, but empty or resyncing), \
         `unproven`, `out_of_sync` (outside the in-sync set), `down` or `unknown`",
    ),
    integer("priority", "decides an election among equal replicas; 0 is never elected"),
    text("unhealthy", "why the host reports itself as unhealthy; null if it does not"),
    boolean("link_down", "whether the host reports that its link to the primary is down"),
];

const GATES: &[Column] = &[
    text("node", "process that owns the gate; null for a lease without a holder"),
    text("name", "gate name"),
    text("state", "`open`, `draining`, `closed`, or `unknown` for a client or unreachable member"),
    integer("epoch", "epoch of the current or most recent lease"),
    integer("remaining_ms", "time until the lease expires"),
    integer("rejected", "writes rejected in the last hour; null if unknown"),
    text("reason", "why the gate is not open, or why its state is unknown"),
    text("lease", "what the ledger records: `held`, `free` or `unknown`"),
    text("lease_key", "key of the lease; null if unknown"),
    text("candidates", "the first 8 servers that are waiting for the lease, in queue order"),
];

const LEASES: &[Column] = &[
    text("lease_key", "lease key"),
    text("holder", "node that holds the lease"),
    integer("epoch", "epoch, which increases with each new holder"),
    integer("remaining_ms", "time until the lease expires"),
];

const LOCKS: &[Column] = &[
    integer("token", "fencing token"),
    text("key", "lock name"),
    text("holder", "name of the holder's session"),
    integer("session", "ID of the holder's session"),
    text("mode", "`exclusive`, `shared`, or semaphore units such as `2 of 3`"),
    integer("held_ms", "time since the grant"),
    integer("remaining_ms", "time until the grant expires unless renewed"),
    integer("waiters", "number of waiting requests"),
    text("metadata", "metadata attached by the holder"),
];

const MEMBERS: &[Column] = &[
    text("name", "node ID"),
    text("address", "advertised address"),
    text("state", "`healthy`, `unreachable`, or `unknown` if the member was not queried"),
    boolean("leader", "whether the member is the Raft leader"),
    boolean("voter", "whether the member is a voter"),
    integer("behind", "replication lag, in Raft log entries"),
    text("version", "library version"),
];

const MIGRATIONS: &[Column] = &[
    integer("id", "migration ID"),
    text("shard", "shards being moved; null if a whole replica moves to another node"),
    text("source", "group that the shards leave, or node that the replica leaves"),
    text("target", "group that receives the shards, or node that receives the replica"),
    text("step", "`copy`, `fence` (cutover), `cleanup`, `catch_up`, `replace` or `rollback`"),
    integer("copied", "amount of data copied, in a unit that the host chooses"),
    integer("total", "estimated amount of data to copy; null if unknown"),
    integer("age_ms", "time since the migration was requested"),
    integer("idle_ms", "time since the last progress"),
    text("note", "explanation from the source's primary, such as why a cutover failed"),
];

const PEERS: &[Column] = &[
    text("node", "queried process"),
    text("peer", "node ID of the peer"),
    text("state", "`alive` or `suspect`; with gossip, also `dead` or `left`"),
    text("breaker", "circuit breaker state; requests fail fast while it is `open`"),
    integer("since_ms", "time in this state"),
    text("address", "address of the peer"),
    integer("rtt_ms", "round-trip time to a member, rounded up"),
];

const CHANGES: &[Column] = &[
    integer("version", "schema version created by the change"),
    text("id", "change ID"),
    text("by", "name of the committing session"),
    integer("age_ms", "time since the commit"),
    integer("steps", "number of objects created, altered or dropped"),
    boolean("converged", "whether all hosts have stopped using older definitions"),
    text("pending_hosts", "hosts that still use older definitions"),
];

const HOSTS: &[Column] = &[
    text("node", "node ID of the host"),
    integer("applied", "last schema version that the host has applied"),
    integer("old_leases", "number of objects that the host uses at an older version"),
    integer("oldest_ms", "how long the host has been using an older version"),
    text("stalled", "error that prevents the host from applying changes"),
];

const OBJECTS: &[Column] = &[
    integer("id", "object ID"),
    text("kind", "object kind"),
    text("name", "object name"),
    text("parent", "parent object"),
    integer("version", "object version"),
    integer("changed", "schema version at which the object was last changed"),
    text("payload", "definition, in a host-defined format"),
];

const RUNS: &[Column] = &[
    integer("run", "run ID"),
    integer("token", "fencing token of the attempt; null before it starts"),
    text("schedule", "schedule ID"),
    text("target", "node or target that the run is for; null for a cluster-wide schedule"),
    timestamp("tick", "scheduled time"),
    integer("attempt", "attempt number, which increases when the run is reassigned"),
    text("node", "assigned node"),
    text("state", "`due` (waiting for a worker), `running` or `cancelling`"),
    real("progress", "fraction of the work done, as reported by the task, from 0 to 1"),
    text("reason", "why the run is waiting or stopping"),
];

const SCHEDULES: &[Column] = &[
    text("id", "schedule ID"),
    boolean("enabled", "set in the definition; ticks that pass while disabled never run"),
    boolean("paused", "set by a pause; on resume, the `misfire` field decides which ticks run"),
    timestamp("next_fire", "next scheduled fire time"),
    timestamp("last_tick", "scheduled time of the last finished run"),
    text("last_state", "final state of the last finished run"),
];

const SESSIONS: &[Column] = &[
    integer("id", "session ID"),
    text("name", "node ID, or the name given by the session's owner"),
    integer("ttl_ms", "session TTL"),
    integer("remaining_ms", "time until the session expires"),
];

const WAITERS: &[Column] = &[
    integer("request", "request ID, unique within its session"),
    text("key", "lock name"),
    integer("queue_position", "position in the queue, starting at 1"),
    text("name", "name of the waiting session"),
    integer("waited_ms", "time waited so far"),
];

const RANGES: &[Column] = &[
    integer("first", "first shard"),
    integer("last", "last shard"),
    text("group_id", "owning group; null if unassigned"),
    text("primary_node", "the group's primary; null if there is none"),
    text("address", "address at which database clients reach the primary"),
    integer("token", "fencing token of the primary's lease"),
    text("replicas", "nodes that host the group"),
];

/// Columns of `SHOW ROUTING`.
pub(super) const ROUTING: &[Column] = &[
    integer("shard", "shard number"),
    text("group_id", "owning group"),
    text("primary_node", "the group's primary"),
    text("address", "address at which database clients reach the primary"),
    integer("token", "fencing token of the primary's lease"),
];

/// Columns of `SHOW tenure.read_consistency`.
pub(super) const READ_CONSISTENCY: &[Column] =
    &[text("tenure.read_consistency", "consistency level of table reads")];

/// Columns of `SHOW SCHEMA VERSION`.
pub(super) const SCHEMA_VERSION: &[Column] = &[
    text("node", "host name"),
    integer("applied", "last schema version that the host has applied"),
    integer("min", "lowest version applied by any host"),
    integer("max", "schema version of the catalog"),
];

/// Columns of `SHOW tenure.ddl_wait`.
pub(super) const DEFINITION_WAIT: &[Column] =
    &[integer("tenure.ddl_wait", "how long DDL waits for hosts to converge, in seconds")];

/// Columns of `SHOW tenure.read_age_ms`.
pub(super) const READ_AGE: &[Column] =
    &[integer("tenure.read_age_ms", "staleness of the last query result")];

// Result columns of the administration commands.
pub(super) const NODE_STATE: &[Column] =
    &[text("node", "node name"), text("state", "state after the command")];
pub(super) const LOCK_HOLDER: &[Column] = &[
    text("key", "lock name"),
    integer("token", "fencing token of the grant"),
    text("holder", "name of the holder's session"),
];
pub(super) const SCHEDULE_RUN: &[Column] = &[
    text("schedule", "schedule ID"),
    integer("run", "run ID; null for PAUSE and RESUME"),
    text("state", "state after the command"),
];
pub(super) const MIGRATION_COMMAND: &[Column] = &[
    integer("id", "migration ID; null if the migration has not started"),
    text("shard", "shards being moved; null if a whole replica moves to another node"),
    text("source", "group that the shards leave, or node that the replica leaves"),
    text("target", "group that receives the shards, or node that receives the replica"),
    text("state", "current step, `planned` or `aborted`"),
];
pub(super) const DECOMMISSION: &[Column] = &[
    text("group_id", "affected group; null for all groups"),
    text("step", "planned action"),
    boolean("allowed", "whether the decommission is allowed"),
    text("reason", "why the decommission is rejected, or a note"),
];
