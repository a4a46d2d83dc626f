//! Builds system table rows from the ledger and from process status reports.

use std::collections::BTreeMap;

use super::sqlstate::{SqlState, StatementError};
use super::statement::{ROWS_MAX, RoutingKey, RowFilter};
use super::table::{SqlValue, Table};
use crate::base::clock::NS_PER_MS;
use crate::base::time::millis;
use crate::base::{CollectTree, Error, Key, Result, Status};
use crate::engine::LedgerReader;
use crate::ledger::HistoryRange;
use crate::ledger::schedules::RunInfo;
use crate::ledger::{LockMode, LockView};
use crate::node::ledger_events::read_events;
use crate::node::{MemberHealth, Node, PeerState};
use crate::replication::{GroupStatus, ReplicaStatus};
use crate::replication::{MigrationStatus, RangeStatus};
use crate::status;
use crate::status::view::MemberRole;
use crate::status::{LevelReader, NodeCallbackError};

/// Page size range for lock scans. The page size follows the statement's `LIMIT`. A lock may yield
/// no rows: `SHOW WAITERS` skips the locks that have no waiters. Without a minimum page size,
/// `LIMIT 1` could then fetch thousands of locks one at a time.
const LOCK_PAGE_SIZE: std::ops::RangeInclusive<usize> = 64..=1_024;
/// Page size for schedule scans.
const SCHEDULE_PAGE_SIZE: u32 = 200;
/// Number of hash slots in Redis Cluster.
const REDIS_SLOTS: u32 = 16_384;

pub(super) type Row = Vec<SqlValue>;

/// Returns the rows of a table that match a filter, in the table's order.
///
/// # Errors
/// [`SqlState::ProgramLimitExceeded`] if the result exceeds 100 000 rows, and any error from the
/// cluster.
pub(super) fn rows(
    node: &Node,
    reader: &LevelReader<'_>,
    table: Table,
    filter: &RowFilter,
) -> std::result::Result<Vec<Row>, StatementError> {
    // Fetch one extra row to detect an oversized result.
    let limit = filter.limit.unwrap_or(ROWS_MAX + 1).min(ROWS_MAX + 1);
    let prefix = &filter.prefix;
    let mut rows = match table {
        Table::Alerts => alerts(node),
        Table::CallbackErrors => reader.callback_errors()?.iter().map(callback_error).collect(),
        Table::Changes => changes(node)?,
        Table::Events => events(reader)?,
        Table::Groups => reader.groups(prefix)?.iter().map(group).collect(),
        Table::Hosts => hosts(node)?,
        Table::Objects => objects(node)?,
        Table::Gates => gates(node)?,
        Table::Leases => leases(reader, prefix, limit)?,
        Table::Locks => scan_locks(reader, prefix, limit, holder_rows)?,
        Table::Members => members(node),
        Table::Migrations => migrations(reader)?,
        Table::Peers => peers(node)?,
        Table::Ranges => reader.ranges(None)?.1.iter().map(range).collect(),
        Table::Replicas => reader.groups(prefix)?.iter().flat_map(replicas).collect(),
        Table::Runs => runs(reader)?,
        Table::Schedules => schedules(node, reader)?,
        Table::Sessions => sessions(reader)?,
        Table::Waiters => scan_locks(reader, prefix, limit, waiter_rows)?,
    };
    if !prefix.is_empty()
        && let Some(at) = table.columns().iter().position(|c| c.name == table.name_column())
    {
        // Match the decoded name, because the row may hold it in hex.
        rows.retain(|row| match row.get(at) {
            Some(SqlValue::Text(name)) => SqlValue::decode_text(name).starts_with(prefix),
            _ => false,
        });
    }
    rows.truncate(limit);
    if rows.len() > ROWS_MAX {
        let text =
            format!("the result has more than {ROWS_MAX} rows; add LIKE 'prefix%' or LIMIT n");
        return Err(StatementError::new(SqlState::ProgramLimitExceeded, text));
    }
    Ok(rows)
}

/// Returns the route for a key or a shard.
///
/// # Errors
/// [`SqlState::UndefinedObject`] if the shard does not exist. [`SqlState::FeatureNotSupported`] if
/// the argument is a key and the shard count differs from Redis Cluster's. Tenure knows only Redis
/// Cluster's mapping from keys to shards.
pub(super) fn routing(
    reader: &LevelReader<'_>,
    key: &RoutingKey,
) -> std::result::Result<Row, StatementError> {
    let shard = match key {
        RoutingKey::Shard(shard) => *shard,
        RoutingKey::Key(key) => redis_slot(key),
    };
    let (shards, ranges) = reader.ranges(Some(shard))?;
    if matches!(key, RoutingKey::Key(_)) && shards != REDIS_SLOTS && shards != 0 {
        let text = format!(
            "cannot route a key: only the host can map keys to these {shards} shards; specify the \
             shard number, as in SHOW ROUTING 17"
        );
        return Err(StatementError::new(SqlState::FeatureNotSupported, text));
    }
    let range = ranges.first().ok_or_else(|| {
        let text = match shards {
            0 => "no shards are defined; see docs/guides/shards.md".to_owned(),
            _ => {
                format!("shard {shard} does not exist: there are {shards} shards, numbered from 0")
            }
        };
        StatementError::new(SqlState::UndefinedObject, text)
    })?;
    let (primary, token) = primary_columns(range);
    Ok(vec![
        SqlValue::integer(shard),
        SqlValue::optional_text(range.group.as_ref()),
        primary,
        SqlValue::optional_text(range.address.as_ref()),
        token,
    ])
}

/// Returns a key's Redis Cluster hash slot: the CRC-16 (XMODEM) of the key modulo 16384. If the
/// first `{...}` in the key is not empty, only this hash tag is hashed.
fn redis_slot(key: &[u8]) -> u32 {
    let tagged = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let inside = &key[open + 1..];
        inside.iter().position(|byte| *byte == b'}').map(|end| &inside[..end])
    });
    let hashed = tagged.filter(|tag| !tag.is_empty()).unwrap_or(key);
    let crc = hashed.iter().fold(0_u16, |crc, byte| {
        (0..8).fold(crc ^ u16::from(*byte) << 8, |crc, _| {
            crc << 1 ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 }
        })
    });
    u32::from(crc) % REDIS_SLOTS
}

fn changes(node: &Node) -> Result<Vec<Row>> {
    let changes = node.catalog_changes(ROWS_MAX)?.into_iter().map(|change| {
        vec![
            SqlValue::integer(change.version),
            SqlValue::text(change.id),
            SqlValue::text(change.by),
            SqlValue::integer(change.age_ms),
            SqlValue::integer(change.steps),
            SqlValue::Boolean(change.converged),
            SqlValue::text(change.pending_hosts.join(" ")),
        ]
    });
    Ok(changes.collect())
}

fn hosts(node: &Node) -> Result<Vec<Row>> {
    let hosts = node.catalog_hosts()?.into_iter().map(|host| {
        vec![
            SqlValue::text(host.node),
            SqlValue::integer(host.applied),
            SqlValue::integer(host.old_leases),
            SqlValue::integer(host.oldest_ms),
            SqlValue::text(host.stalled),
        ]
    });
    Ok(hosts.collect())
}

fn objects(node: &Node) -> Result<Vec<Row>> {
    let (table, _) = node.catalog_objects()?;
    let parent = |id: u64| table.after(id.wrapping_sub(1)).next().filter(|object| object.id == id);
    let objects = table.after(0).map(|object| {
        let parent = parent(object.parent).filter(|_| object.parent != 0);
        vec![
            SqlValue::integer(object.id),
            SqlValue::text(&*object.name.kind),
            SqlValue::text(&object.name.name),
            parent.map_or(SqlValue::Null, |parent| SqlValue::text(&parent.name.name)),
            SqlValue::integer(object.version),
            SqlValue::integer(object.changed),
            SqlValue::bytes(&object.payload),
        ]
    });
    Ok(objects.collect())
}

/// Returns the schema version that each catalog host has applied.
///
/// # Errors
/// Any error from the cluster.
pub(super) fn schema_version(node: &Node) -> Result<Vec<Row>> {
    let (position, hosts) = (node.catalog_position()?, node.catalog_hosts()?);
    let min_applied = hosts.iter().map(|host| host.applied).min().unwrap_or(position.version);
    let rows = hosts.into_iter().map(|host| {
        let versions = [host.applied, min_applied, position.version].map(SqlValue::integer);
        [SqlValue::text(host.node)].into_iter().chain(versions).collect()
    });
    Ok(rows.collect())
}

fn alerts(node: &Node) -> Vec<Row> {
    let alerts = &status::view(node, true).alerts;
    let row = |alert: &status::alerts::Alert| {
        vec![
            SqlValue::text(alert.id),
            SqlValue::text(alert.level.as_str()),
            SqlValue::text(&alert.title),
            SqlValue::text(&alert.text),
            alert.since.map_or(SqlValue::Null, |since| SqlValue::Timestamp(since as i64)),
            SqlValue::optional_text(alert.fix.as_ref()),
            SqlValue::optional_text(alert.node.as_ref()),
            SqlValue::optional_text(alert.subject.as_ref()),
        ]
    };
    alerts.iter().map(row).collect()
}

fn gates(node: &Node) -> Result<Vec<Row>> {
    let status = status::view(node, true);
    // If the ledger is unreadable, an empty result would wrongly suggest that there are no gates.
    if status.gates.is_empty() && status.is_cluster() && !status.ledger_known {
        let no_leader = || Error::new(Status::Unavailable, "no leader is known");
        let cause = status.ledger_error.clone().unwrap_or_else(no_leader);
        let message = format!("cannot list the gates: {}", cause.message());
        return Err(Error::new(cause.status(), message));
    }
    let row = |gate: &status::view::GateRow| {
        vec![
            SqlValue::optional_text(gate.node.as_ref()),
            SqlValue::text(&gate.name),
            SqlValue::text(gate.phase.as_str()),
            SqlValue::optional(gate.epoch),
            SqlValue::milliseconds(gate.remaining),
            gate.rejected_1h.map_or(SqlValue::Null, SqlValue::integer),
            SqlValue::optional_text(gate.reason.as_ref()),
            SqlValue::text(gate.lease.as_str()),
            SqlValue::optional_text(gate.lease_key.as_ref()),
            SqlValue::text(gate.candidates.join(" ")),
        ]
    };
    Ok(status.gates.iter().map(row).collect())
}

fn members(node: &Node) -> Vec<Row> {
    let row = |member: &status::view::MemberRow| {
        vec![
            SqlValue::text(&member.name),
            SqlValue::text(&member.address),
            SqlValue::text(member.state.as_str()),
            SqlValue::Boolean(member.role == MemberRole::Leader),
            SqlValue::Boolean(member.role != MemberRole::Learner),
            member.behind.map_or(SqlValue::Null, SqlValue::integer),
            SqlValue::optional_text(member.version.as_ref()),
        ]
    };
    status::view(node, true).members.iter().map(row).collect()
}

/// Returns one row per other process: the cluster members, and the peers known through gossip.
fn peers(node: &Node) -> Result<Vec<Row>> {
    let gossip = match node.peers() {
        // Gossip is disabled.
        Err(error) if error.status() == Status::Misuse => Vec::new(),
        known => known?,
    };
    let (own, unreachable) = (node.id().as_str(), node.unreachable_members());
    let member_row = |member: &status::view::MemberRow| {
        let state = if member.round_trip.is_some() {
            Some(PeerState::Alive)
        } else if member.state == MemberHealth::Unreachable {
            Some(PeerState::Suspect)
        } else {
            None
        };
        let row = vec![
            SqlValue::text(own),
            SqlValue::text(&member.name),
            SqlValue::optional_text(state.map(|state| state.as_str())),
            SqlValue::text(if unreachable.contains(&member.name) { "open" } else { "closed" }),
            member.unreachable_for.map_or(SqlValue::Null, SqlValue::milliseconds),
            SqlValue::text(&member.address),
            SqlValue::optional(
                member.round_trip.map(|time| time.as_micros().div_ceil(1_000) as u64),
            ),
        ];
        (member.name.clone(), row)
    };
    let status = status::view(node, true);
    let others = status.members.iter().filter(|member| member.name != own);
    let mut rows: BTreeMap<String, Row> = others.map(member_row).collect_tree();
    for peer in gossip {
        let round_trip = rows.remove(&peer.node).and_then(|mut row| row.pop());
        let row = vec![
            SqlValue::text(own),
            SqlValue::text(&peer.node),
            SqlValue::text(peer.state),
            SqlValue::text(peer.breaker),
            SqlValue::integer(peer.since_ms),
            SqlValue::text(peer.address),
            round_trip.unwrap_or(SqlValue::Null),
        ];
        rows.insert(peer.node, row);
    }
    Ok(rows.into_values().collect())
}

fn leases(reader: &LevelReader<'_>, prefix: &[u8], limit: usize) -> Result<Vec<Row>> {
    let leases = reader.issued_leases(prefix, limit)?.into_iter().map(|lease| {
        vec![
            SqlValue::bytes(lease.lease_key.as_bytes()),
            SqlValue::text(lease.holder),
            SqlValue::integer(lease.epoch),
            SqlValue::integer(lease.remaining_ms),
        ]
    });
    Ok(leases.collect())
}

fn sessions(reader: &LevelReader<'_>) -> Result<Vec<Row>> {
    let sessions = reader.sessions()?.into_iter().map(|session| {
        vec![
            SqlValue::integer(session.id.0),
            SqlValue::text(session.name),
            SqlValue::integer(session.ttl_ms),
            SqlValue::integer(session.remaining_ms),
        ]
    });
    Ok(sessions.collect())
}

/// Scans the locks whose keys start with `prefix` and converts them to rows with `append_rows`.
/// Stops after the page that reaches `limit` rows, so the result may exceed `limit`.
fn scan_locks(
    reader: &LevelReader<'_>,
    prefix: &[u8],
    limit: usize,
    append_rows: fn(&LockView, &mut Vec<Row>),
) -> Result<Vec<Row>> {
    let (mut rows, mut after): (Vec<Row>, Option<Key>) = (Vec::new(), None);
    let page_size = limit.clamp(*LOCK_PAGE_SIZE.start(), *LOCK_PAGE_SIZE.end());
    loop {
        let page = reader.locks(prefix, after.as_ref(), page_size)?;
        page.iter()
            .filter(|lock| !lock.key.is_hidden(prefix))
            .for_each(|lock| append_rows(lock, &mut rows));
        if page.len() < page_size || rows.len() >= limit {
            return Ok(rows);
        }
        after = page.last().map(|lock| lock.key.clone());
    }
}

fn holder_rows(lock: &LockView, rows: &mut Vec<Row>) {
    rows.extend(lock.holders.iter().map(|holder| {
        vec![
            SqlValue::integer(holder.token.0),
            SqlValue::bytes(lock.key.as_bytes()),
            SqlValue::text(&holder.name),
            SqlValue::integer(holder.session.0),
            SqlValue::Text(match holder.mode {
                LockMode::Exclusive => "exclusive".to_owned(),
                LockMode::Shared => "shared".to_owned(),
                LockMode::Semaphore { units, limit } => format!("{units} of {limit}"),
            }),
            SqlValue::integer(holder.held_ms),
            SqlValue::integer(holder.remaining_ms),
            SqlValue::integer(lock.waiters.len()),
            SqlValue::bytes(&holder.metadata),
        ]
    }));
}

fn waiter_rows(lock: &LockView, rows: &mut Vec<Row>) {
    rows.extend(lock.waiters.iter().zip(1_i64..).map(|(waiter, position)| {
        vec![
            SqlValue::integer(waiter.req),
            SqlValue::bytes(lock.key.as_bytes()),
            SqlValue::Integer(position),
            SqlValue::text(&waiter.name),
            SqlValue::integer(waiter.waited_ms),
        ]
    }));
}

fn primary_columns(range: &RangeStatus) -> (SqlValue, SqlValue) {
    (SqlValue::optional_text(range.primary.as_ref()), SqlValue::optional(range.epoch))
}

fn range(range: &RangeStatus) -> Row {
    let (primary, token) = primary_columns(range);
    vec![
        SqlValue::integer(range.shards.first),
        SqlValue::integer(range.shards.last),
        SqlValue::optional_text(range.group.as_ref()),
        primary,
        SqlValue::optional_text(range.address.as_ref()),
        token,
        SqlValue::text(range.replicas.join(" ")),
    ]
}

fn group(group: &GroupStatus) -> Row {
    vec![
        SqlValue::text(&group.name),
        SqlValue::text(group.settings.mode.as_str()),
        SqlValue::optional_text(group.primary.as_ref()),
        SqlValue::optional(group.epoch),
        SqlValue::integer(group.settings.size),
        SqlValue::integer(group.in_sync_count()),
        SqlValue::integer(group.settings.min_in_sync),
        SqlValue::text(group.settings.persistence.as_str()),
        SqlValue::optional(group.floor.map(|floor| floor.epoch)),
        SqlValue::optional(group.floor.map(|floor| floor.offset)),
        SqlValue::optional(group.epoch.and(group.max_loss).map(millis)),
        SqlValue::integer(group.shards),
        SqlValue::text(group.unsafe_options.join(" ")),
        SqlValue::optional_text(group.problem_summary()),
        SqlValue::text(group.state.as_str()),
        SqlValue::text(group.settings.to_string()),
        SqlValue::Boolean(group.paused),
        SqlValue::optional_text(group.primary_fault.as_ref()),
        SqlValue::optional(group.last_loss.as_ref().map(|loss| millis(loss.age))),
        SqlValue::optional_text(group.last_loss.as_ref().map(|loss| loss.reason)),
        SqlValue::text(group.failsafe.as_str()),
    ]
}

fn replicas(group: &GroupStatus) -> Vec<Row> {
    let row = |replica: &ReplicaStatus| {
        vec![
            SqlValue::text(&group.name),
            SqlValue::text(&replica.node),
            SqlValue::text(&replica.address),
            SqlValue::Boolean(group.primary.as_ref() == Some(&replica.node)),
            SqlValue::Boolean(replica.alive),
            SqlValue::Boolean(replica.in_sync),
            SqlValue::Boolean(replica.proven),
            SqlValue::text(replica.data.as_str()),
            SqlValue::optional(replica.position.map(|position| position.epoch)),
            SqlValue::optional(replica.position.map(|position| position.offset)),
            SqlValue::optional(replica.lag.map(millis)),
            SqlValue::optional(replica.lag_offset),
            SqlValue::text(replica.state.as_str()),
            SqlValue::integer(replica.priority),
            SqlValue::optional_text(replica.unhealthy.as_ref()),
            SqlValue::Boolean(replica.link_down),
        ]
    };
    group.replicas.iter().map(row).collect()
}

fn callback_error(NodeCallbackError { node, error }: &NodeCallbackError) -> Row {
    vec![
        SqlValue::text(node),
        SqlValue::text(&error.callback),
        SqlValue::optional_text(error.group.as_ref()),
        SqlValue::Boolean(error.is_failing),
        SqlValue::text(&error.message),
    ]
}

fn events(reader: &LevelReader<'_>) -> Result<Vec<Row>> {
    let events = read_events(reader, HistoryRange::latest(u64::MAX))?.events;
    let events = events.into_iter().rev().map(|event| {
        vec![
            SqlValue::integer(event.number),
            SqlValue::Timestamp(event.at_ms as i64),
            SqlValue::text(event.kind.as_str()),
            SqlValue::optional_text(event.name),
            SqlValue::optional_text(event.holder),
            SqlValue::optional_text(event.successor),
            event.max_loss.map_or(SqlValue::Null, SqlValue::milliseconds),
            SqlValue::text(event.text),
            SqlValue::optional_text(event.caller),
        ]
    });
    Ok(events.collect())
}

fn migrations(reader: &LevelReader<'_>) -> Result<Vec<Row>> {
    let row = |migration: MigrationStatus| {
        vec![
            SqlValue::integer(migration.id),
            SqlValue::optional_text(migration.subject.shards()),
            SqlValue::optional_text(migration.subject.source()),
            SqlValue::optional_text(migration.subject.target()),
            SqlValue::text(migration.step.as_str()),
            SqlValue::integer(migration.copied),
            SqlValue::optional(Some(migration.total).filter(|total| *total != 0)),
            SqlValue::milliseconds(migration.age),
            SqlValue::milliseconds(migration.idle),
            SqlValue::optional_text(migration.note),
        ]
    };
    Ok(reader.migrations()?.into_iter().map(row).collect())
}

fn runs(reader: &LevelReader<'_>) -> Result<Vec<Row>> {
    let row = |run: RunInfo| {
        vec![
            SqlValue::integer(run.run),
            run.token.map_or(SqlValue::Null, |token| SqlValue::integer(token.0)),
            SqlValue::text(run.schedule),
            SqlValue::text(run.target),
            SqlValue::Timestamp(run.tick_ms),
            SqlValue::integer(run.attempt),
            SqlValue::text(run.node.unwrap_or_default()),
            SqlValue::text(run.state.as_str()),
            SqlValue::Real(f64::from(run.progress) / 1000.0),
            SqlValue::text(run.reason),
        ]
    };
    Ok(reader.active_runs(ROWS_MAX as u32 + 1)?.into_iter().map(row).collect())
}

fn schedules(node: &Node, reader: &LevelReader<'_>) -> Result<Vec<Row>> {
    let now_ms = (node.clock().realtime_ns() / NS_PER_MS) as i64;
    let (mut rows, mut page) = (Vec::new(), reader.list_schedules("", SCHEDULE_PAGE_SIZE)?);
    while let Some(end) = page.last() {
        rows.extend(page.iter().map(|schedule| {
            let (definition, last) = (&schedule.definition, schedule.last.as_ref());
            let next = schedule.next_start(now_ms);
            vec![
                SqlValue::text(&definition.id),
                SqlValue::Boolean(definition.enabled),
                SqlValue::Boolean(schedule.paused.is_some()),
                next.map_or(SqlValue::Null, SqlValue::Timestamp),
                last.map_or(SqlValue::Null, |record| SqlValue::Timestamp(record.tick_ms)),
                SqlValue::text(last.map_or("", |record| record.state.as_str())),
            ]
        }));
        page = reader.list_schedules(&end.definition.id, SCHEDULE_PAGE_SIZE)?;
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::redis_slot;

    /// The test vectors come from the Redis Cluster specification.
    #[test]
    fn slots_match_redis_cluster() {
        assert_eq!(redis_slot(b"123456789"), 0x31c3);
        assert_eq!(redis_slot(b"{user1000}.following"), redis_slot(b"{user1000}.followers"));
        assert_eq!(redis_slot(b"foo{}{bar}"), 8363);
        assert_ne!(redis_slot(b"foo{}{bar}"), redis_slot(b"bar"));
        assert_eq!(redis_slot(b"foo{{bar}}zap"), redis_slot(b"{bar"));
    }
}
