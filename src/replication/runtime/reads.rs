//! The API for reads on replicas. `replication::shard::reads` describes the protocol. The host
//! carries the read-index requests and responses over its own replication connections.
//!
//! A *closed timestamp* is a time T such that all writes that started before T have finished.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Shards;
use super::admin::errors::unknown_group_error;
use crate::base::clock::NS_PER_MS;
use crate::base::codec::EnvelopeKind;
use crate::base::sync::lock;
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{Error, LocalTime, Result};
use crate::ledger::replication::{GroupId, GroupReplica, LogPosition, MigrationStep};
use crate::replication::{ReadDecision, ReadIndexCache, ReadLevel, ReadTicket};

/// Maximum size of a request or response, in bytes.
const MESSAGE_MAX: usize = 4 << 20;
/// To establish a closed timestamp, a primary waits for its writes in flight. It waits at most this
/// long.
const CLOSED_TIMESTAMP_TIMEOUT: Duration = Duration::from_millis(100);

/// Read-index request from a replica to a primary.
#[derive(Debug, Encode, Decode)]
struct ReadIndexRequest {
    /// Send time on the replica's monotonic clock.
    #[n(0)]
    sent_at: LocalTime,
    /// Group IDs.
    #[n(1)]
    groups: Vec<GroupId>,
}

/// The primary's log position and closed timestamp for one group.
#[derive(Debug, Encode, Decode)]
struct GroupReadIndex {
    #[n(0)]
    group: GroupId,
    #[n(1)]
    position: LogPosition,
    /// The closed timestamp, in Unix ms.
    #[n(2)]
    closed_ms: Option<u64>,
}

/// Read-index response from a primary.
#[derive(Debug, Encode, Decode)]
struct ReadIndexResponse {
    /// Echoed from the request.
    #[n(0)]
    sent_at: LocalTime,
    /// Revision of the primary's copy of the routing table.
    #[n(1)]
    rev: u64,
    #[n(2)]
    groups: Vec<GroupReadIndex>,
}

/// What a replica has learned from its primaries' read-index responses.
#[derive(Debug, Default)]
pub(super) struct ReplicaReads {
    indexes: ReadIndexCache,
    /// Closed timestamps by group ID, in Unix ms.
    closed_ms: BTreeMap<GroupId, u64>,
}

/// What entitles this node to serve a read.
enum ReadSource {
    OpenGate,
    /// A read index of `group`, which last gained shards at `gained_at`.
    Replica {
        group: GroupId,
        gained_at: LocalTime,
        rev: u64,
    },
}

impl Shards {
    /// Starts a read at the consistency level `strong`, `bounded_staleness:<seconds>` or
    /// `eventual`.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for any other level.
    pub fn begin_read(&self, level: &str) -> Result<ReadTicket> {
        Ok(ReadTicket { level: ReadLevel::parse(level)?, started: self.0.core.now() })
    }

    /// Decides whether this replica may serve a read of a shard. `applied` is the position up to
    /// which the replica has applied the primary's log. On a replica that is not in sync, the
    /// result is always [`ReadDecision::Forward`]. A primary serves while its gate is open.
    ///
    /// Take the read's snapshot before this call, or repeat this call after the read. Otherwise the
    /// shard could migrate away and be deleted between this call and the read.
    ///
    /// # Errors
    /// The common errors.
    pub fn may_read(
        &self,
        ticket: &ReadTicket,
        shard: u32,
        applied: LogPosition,
    ) -> Result<ReadDecision> {
        let name = self.0.core.session.name();
        let session = self.0.core.session_id();
        let owner = self.0.core.with_state(|state| {
            let view = state.view();
            let table = view.table;
            let group = table.owner(shard).and_then(|owner| table.groups.get(&owner))?;
            let range = crate::ledger::replication::ShardRange { first: shard, last: shard };
            if table.shard_migration(&[range]).is_some_and(|row| row.step == MigrationStep::Fence) {
                return None;
            }
            if state.gates.get(&group.name).is_some_and(|gate| gate.check().is_ok()) {
                return Some(ReadSource::OpenGate);
            }
            let is_primary = view.primaries.get(&group.name).is_some_and(|p| p.node == name);
            let is_current = |replica: &GroupReplica| {
                replica.session == session && session.is_some() && replica.is_proven_in_sync()
            };
            if is_primary || !group.replica(name).is_some_and(is_current) {
                return None;
            }
            let gained_at = state.gained_at(group.id);
            Some(ReadSource::Replica { group: group.id, gained_at, rev: table.rev })
        })?;
        let (group, rev) = match owner {
            None => return Ok(ReadDecision::Forward),
            Some(ReadSource::OpenGate) => return Ok(ReadDecision::Serve),
            Some(ReadSource::Replica { group, gained_at, rev }) => ((group, gained_at), rev),
        };
        Ok(lock(&self.0.reads).indexes.decide(group, *ticket, self.0.core.now(), applied, rev))
    }

    /// Builds a read-index request for all groups that this node replicates from the primary
    /// `peer`. Returns no bytes if there are no such groups.
    ///
    /// Send a request every 200 ms, and an extra one when [`Shards::may_read`] returns
    /// [`ReadDecision::Request`].
    ///
    /// # Errors
    /// The common errors.
    pub fn read_index_request(&self, peer: &str) -> Result<Vec<u8>> {
        let sent_at = self.0.core.now();
        let name = self.0.core.session.name();
        let groups: Vec<GroupId> = self.0.core.with_state(|state| {
            let view = state.view();
            let is_led_by_peer = |group: &&crate::ledger::replication::GroupRow| {
                view.primaries.get(&group.name).is_some_and(|primary| primary.node == peer)
            };
            view.table.groups_of(name).filter(is_led_by_peer).map(|group| group.id).collect()
        })?;
        if groups.is_empty() {
            return Ok(Vec::new());
        }
        tagged::encode(EnvelopeKind::ShardReads, &ReadIndexRequest { sent_at, groups })
    }

    /// On the primary, builds the response to a request from [`Shards::read_index_request`]. Calls
    /// the host's `position` callback on the caller's thread, once per group. Omits groups whose
    /// primary is not this node.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for a malformed request; any error from the host.
    pub fn read_index_respond(&self, request: &[u8]) -> Result<Vec<u8>> {
        let ReadIndexRequest { sent_at, groups } = decode_message(request)?;
        let core = &self.0.core;
        let host = core.shard_host()?.kind.replica();
        let names: Vec<(GroupId, String)> = core.with_state(|state| {
            let table = state.view().table;
            let name = |n: &GroupId| table.groups.get(n).map(|group| (*n, group.name.clone()));
            groups.iter().filter_map(name).collect()
        })?;
        let mut states = Vec::new();
        for (group, name) in names {
            let Some(gate) = core.gate(&name).filter(|gate| gate.check().is_ok()) else { continue };
            let now_ms = core.session.context.clock.realtime_ns() / NS_PER_MS;
            let closed_ms = gate.grace(CLOSED_TIMESTAMP_TIMEOUT).ok().map(|()| now_ms);
            let Some(position) = host.position(&name)?.position.log() else { continue };
            // Check the gate again. If it is still open, this node held the lease while it read the
            // position, so no other primary has acknowledged a write.
            if gate.check().is_ok() {
                states.push(GroupReadIndex { group, position, closed_ms });
            }
        }
        // Read the table revision after the log positions. Suppose that a shard migrated away
        // before the group's position was read. The revision then includes the migration's *write
        // fence*, the table change that paused writes to the shard. The replica uses the response
        // only once its own table has reached that revision. By then the replica knows of the
        // fence, and forwards reads of the shard instead of serving stale data.
        let rev = core.with_state(|state| state.view().table.rev)?;
        tagged::encode(
            EnvelopeKind::ShardReads,
            &ReadIndexResponse { sent_at, rev, groups: states },
        )
    }

    /// Records a primary's read-index response.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for a malformed response; the common errors.
    pub fn read_index_receive(&self, response: &[u8]) -> Result<()> {
        self.0.core.session.context.check()?;
        let ReadIndexResponse { sent_at, rev, groups } = decode_message(response)?;
        let mut reads = lock(&self.0.reads);
        for state in groups {
            reads.indexes.record(state.group, sent_at, state.position, rev);
            if let Some(closed_ms) = state.closed_ms {
                let latest = reads.closed_ms.entry(state.group).or_default();
                *latest = closed_ms.max(*latest);
            }
        }
        Ok(())
    }

    /// Returns a group's closed timestamp, for hosts with multi-version storage: all writes that
    /// started before that time have finished. The timestamp is in Unix ms on the primary's clock,
    /// or `None` if it is unknown.
    ///
    /// # Errors
    /// [`crate::base::Status::NotFound`] if the group does not exist.
    pub fn closed_time(&self, group: &str) -> Result<Option<u64>> {
        let number = self.0.core.with_state(|state| {
            let table = state.view().table;
            table.group(group).map(|row| row.id).ok_or_else(|| unknown_group_error(group, table))
        })??;
        Ok(lock(&self.0.reads).closed_ms.get(&number).copied())
    }
}

fn decode_message<T: tagged::Tagged>(bytes: &[u8]) -> Result<T> {
    tagged::decode(EnvelopeKind::ShardReads, bytes, MESSAGE_MAX)
        .map_err(|error| Error::invalid("message", error.message()))
}
