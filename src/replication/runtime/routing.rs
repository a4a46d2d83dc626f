//! Routing queries, which find the primary that serves a shard or a group. They read the node's
//! local copy of the routing table, and never wait for the ledger once that copy has been loaded.

use std::collections::BTreeMap;

use super::Shards;
use super::core::ReplicationState;
use crate::base::sync::lock;
use crate::base::{CollectTree, Error, Result, Status};
use crate::ledger::replication::{GroupId, GroupRow, MigrationStep, RouteReplica, ShardRange};

/// The primary that serves a group or a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardLocation {
    /// The group.
    pub group: String,
    /// The group's primary.
    pub node: String,
    /// Address at which the host's clients reach the primary.
    pub address: String,
    /// The primary's epoch.
    pub epoch: u64,
}

/// What to do with a request that this node has rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Redirect {
    /// Hold the request, and retry it once [`Shards::routing_version`] has changed. This result is
    /// returned during a cutover, an election or a switchover. It is also returned if the primary
    /// is unreachable or the routing table has not been loaded yet. Give the request a timeout: the
    /// version may never change again, for example if the node is closed.
    Wait,
    /// Send the client to this primary.
    Moved(ShardLocation),
}

/// A group, in a [`Routing`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteGroup {
    /// Name of the group.
    pub name: String,
    /// Epoch of the last promoted primary.
    pub epoch: Option<u64>,
    /// Index of the primary in `replicas`; `None` if there is no reachable primary.
    pub primary: Option<usize>,
    /// The replicas, including the primary.
    pub replicas: Vec<RouteReplica>,
}

/// A range of consecutive shards that one group owns, in a [`Routing`]. Adjacent ranges have
/// different owners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RouteRange {
    /// The shards.
    pub shards: ShardRange,
    /// Index of their owner in [`Routing::groups`].
    pub group: usize,
}

/// A consistent snapshot of the routing table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routing {
    /// The routing version, as in [`crate::node::Event::RoutingChanged`].
    pub version: u64,
    /// The assigned shards, in ascending order.
    pub ranges: Vec<RouteRange>,
    /// All groups.
    pub groups: Vec<RouteGroup>,
}

impl ReplicationState {
    /// Returns a group's primary.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if the group has no primary, or gossip reports the primary as
    /// unreachable.
    pub(super) fn locate_group(&self, group: &str) -> Result<ShardLocation> {
        let unavailable = |message: String| Error::new(Status::Unavailable, message);
        let primary = self.driver.primaries().get(group);
        let primary =
            primary.ok_or_else(|| unavailable(format!("group {group} has no primary")))?;
        let node = primary.node.clone();
        if self.hints.masks(self.driver.table(), &node) {
            return Err(unavailable(format!(
                "{node}, the primary of group {group}, is unreachable"
            )));
        }
        let table = self.driver.table();
        let address = table.group(group).map_or("", |row| table.address(row, &node)).to_owned();
        Ok(ShardLocation { group: group.to_owned(), node, address, epoch: primary.epoch.0 })
    }

    fn owner(&self, shard: u32) -> Result<&GroupRow> {
        let shards = self.driver.table().settings.shards;
        if shard >= shards {
            let last = shards.saturating_sub(1);
            return Err(Error::invalid(
                "shard",
                format_args!("{shard} is not between 0 and {last}"),
            ));
        }
        let unassigned =
            || Error::new(Status::Unavailable, format!("shard {shard} is not assigned to a group"));
        let owner = self.driver.table().owner(shard).ok_or_else(unassigned)?;
        self.driver.table().groups.get(&owner).ok_or_else(unassigned)
    }

    pub(super) fn route_group(&self, group: &GroupRow) -> RouteGroup {
        let primary = self.locate_group(&group.name).ok().map(|location| location.node);
        let mut replicas = self.driver.table().topology(group).replicas;
        for replica in &mut replicas {
            replica.is_reachable &= !self.hints.masks(self.driver.table(), &replica.node);
        }
        RouteGroup {
            name: group.name.clone(),
            epoch: group.epoch().map(|epoch| epoch.0),
            primary: group.replicas.iter().position(|r| Some(&r.node) == primary.as_ref()),
            replicas,
        }
    }
}

impl Shards {
    /// Returns the primary that serves a shard. A server that has rejected a request should use
    /// [`Shards::redirect`] instead.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if the shard does not exist; [`Status::Unavailable`] if it is
    /// unassigned, its group has no primary, or gossip finds the primary unreachable from this
    /// process.
    pub fn locate(&self, shard: u32) -> Result<ShardLocation> {
        self.0.core.with_state(|state| state.locate_group(&state.owner(shard)?.name))?
    }

    /// Decides what to do with a request for `shard` that this node has rejected. Never blocks, and
    /// never sends a client back and forth between two nodes.
    ///
    /// To avoid missing a change, read [`Shards::routing_version`] before attempting the request.
    /// If this call then returns [`Redirect::Wait`], read the version again. Hold the request if
    /// the version is unchanged, and otherwise retry the request immediately.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if the shard does not exist; [`Status::Unavailable`] if it is
    /// unassigned; the common errors (see [`crate::node::Node`]).
    pub fn redirect(&self, shard: u32) -> Result<Redirect> {
        let core = &self.0.core;
        core.session.context.check()?;
        let state = lock(&core.state);
        if !state.refresh.is_loaded {
            return Ok(Redirect::Wait);
        }
        let view = state.view();
        let name = core.session.name();
        let owner = state.owner(shard)?;
        let is_local = |group: GroupId| {
            view.table.groups.get(&group).is_some_and(|g| g.replica(name).is_some())
        };
        // In the `Fence` step, a migration pauses writes just before its cutover. This node's table
        // may lag, so the cutover may already have happened. If this node redirected the client to
        // the source group, the source could send the client back here. So hold the request
        // instead.
        let migration = view.table.shard_migration(&[ShardRange { first: shard, last: shard }]);
        let is_cutting_over = migration.is_some_and(|row| {
            row.step == MigrationStep::Fence && (is_local(row.group()) || is_local(row.target()))
        });
        let primary = state.locate_group(&owner.name).ok();
        let other = primary.filter(|primary| primary.node != name && !is_cutting_over);
        Ok(other.map_or(Redirect::Wait, Redirect::Moved))
    }

    /// Returns the shard ranges and the groups.
    ///
    /// # Errors
    /// The common errors; see [`crate::node::Node`].
    pub fn routing(&self) -> Result<Routing> {
        self.0.core.with_state(|state| {
            let view = state.view();
            let indexes: BTreeMap<GroupId, usize> =
                view.table.groups.keys().copied().zip(0..).collect_tree();
            let range = |(shards, owner): (_, Option<GroupId>)| {
                Some(RouteRange { shards, group: *indexes.get(&owner?)? })
            };
            Routing {
                version: state.routing_version,
                ranges: view.table.ranges(0).filter_map(range).collect(),
                groups: view.table.groups.values().map(|group| state.route_group(group)).collect(),
            }
        })
    }

    /// Returns a number that increases with every [`crate::node::Event::RoutingChanged`]. It is 0
    /// until the table has been loaded, and in a forked child. Never blocks.
    pub fn routing_version(&self) -> u64 {
        let core = &self.0.core;
        if core.session.context.is_forked() { 0 } else { lock(&core.state).routing_version }
    }

    /// Waits up to `timeout` until the routing version exceeds `version`. Returns the current
    /// version.
    ///
    /// # Errors
    /// The common errors; see [`crate::node::Node`].
    pub fn wait_routing(&self, version: u64, timeout: std::time::Duration) -> Result<u64> {
        self.0.core.wait_until(timeout, |state| (state.routing_version > version).then_some(()))?;
        Ok(self.routing_version())
    }
}
