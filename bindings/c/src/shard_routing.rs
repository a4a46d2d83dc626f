//! Routing queries, which read the node's local copy of the routing table.

use std::time::Duration;

use tenure::base::{Error, Status};
use tenure::replication::{Redirect, RouteGroup, RouteRange, Routing};

use crate::args::{OutParameter, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::group_watch::{location_to_c, replica_to_c, tenure_location, tenure_replica_peer};
use crate::groups::NAME_MAX;
use crate::guard::{guard_blocking, guard_clone, guard_on};
use crate::owned::{Arena, OwnedOut};
use crate::replica::role_to_c;
use crate::shards::{ShardsObject, tenure_shards};

/// A group, in a #tenure_routing.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_route_group {
    /// Group name.
    pub name: tenure_bytes,
    /// Epoch of the last promoted primary; 0 if there was none.
    pub epoch: u64,
    /// Index of the primary in `replicas`; SIZE_MAX if there is no reachable primary.
    pub primary: usize,
    /// The replicas, including the primary.
    pub replicas: *const *const tenure_replica_peer,
    /// Number of replicas.
    pub replica_count: usize,
}

/// A maximal range of shards with one owner, in a #tenure_routing.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_route_range {
    /// First shard.
    pub first: u32,
    /// Last shard, inclusive.
    pub last: u32,
    /// Index of the owner in `groups`.
    pub group: usize,
}

/// A consistent snapshot of the routing table.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_routing {
    /// The routing version. See tenure_shards_routing_version().
    pub version: u64,
    /// The assigned shards, in ascending order.
    pub ranges: *const *const tenure_route_range,
    /// Number of ranges.
    pub range_count: usize,
    /// All groups.
    pub groups: *const *const tenure_route_group,
    /// Number of groups.
    pub group_count: usize,
}

/// Returns the primary that serves a shard. The result may be this node, even while this node's
/// gate is closed. After rejecting a request, call tenure_shards_redirect() instead. Otherwise this
/// node could redirect the client back to this node.
///
/// @param shards Shards handle.
/// @param shard Shard number.
/// @param out_location Receives the primary. Free it with tenure_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNAVAILABLE if no group owns the shard, or the group has no reachable
///   primary. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback. Blocks until the routing table is first
///   loaded.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_locate(
    shards: tenure_shards,
    shard: u32,
    out_location: *mut *mut tenure_location,
    err: ErrorOut,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let out = OwnedOut::object(out_location, "out_location")?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put([s.0.locate(shard)?], location_to_c) }
    })
}

/// Decides what to do with a request that this node has rejected. The result never sends a client
/// back and forth between two nodes.
///
/// If the call returns no location, then a cutover, an election or a switchover is in progress.
/// Hold the request, and retry it when the routing version (tenure_shards_routing_version())
/// changes. To avoid missing a change, read the version before each try of the request. If the
/// version has already changed when the request is rejected, retry at once.
///
/// @param shards Shards handle.
/// @param shard Shard number.
/// @param out_location Receives the primary to send the client to, or NULL to hold the request.
///   Free it with tenure_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNAVAILABLE if no group owns the shard. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_redirect(
    shards: tenure_shards,
    shard: u32,
    out_location: *mut *mut tenure_location,
    err: ErrorOut,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        let out = OwnedOut::object(out_location, "out_location")?;
        let location = match s.0.redirect(shard)? {
            Redirect::Wait => None,
            Redirect::Moved(location) => Some(location),
        };
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(location, location_to_c) }
    })
}

/// Returns the shard ranges and the groups.
///
/// @param shards Shards handle.
/// @param out_routing Receives the snapshot. Free it with tenure_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback. Blocks until the routing table is first
///   loaded.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_routing(
    shards: tenure_shards,
    out_routing: *mut *mut tenure_routing,
    err: ErrorOut,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let out = OwnedOut::object(out_routing, "out_routing")?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put([s.0.routing()?], routing_to_c) }
    })
}

/// Returns a number that increases with every #TENURE_EVENT_KIND_ROUTING_CHANGED. It is 0 until the
/// routing table has been loaded.
///
/// @param shards Shards handle.
/// @param out_version Receives the version.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_routing_version(
    shards: tenure_shards,
    out_version: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        let out = OutParameter::required(out_version, "out_version")?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(s.0.routing_version()) };
        Ok(())
    })
}

/// Waits until the routing version exceeds `version`.
///
/// @param shards Shards handle.
/// @param version The last version seen.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_version Receives the current version. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_wait_routing(
    shards: tenure_shards,
    version: u64,
    timeout_ms: u64,
    out_version: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let out = OutParameter::optional(out_version, "out_version")?;
        let current = s.0.wait_routing(version, Duration::from_millis(timeout_ms))?;
        if current <= version {
            return Err(Error::new(Status::Timeout, "the routing version has not changed"));
        }
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(current) };
        Ok(())
    })
}

/// Like tenure_replica_role_of(), for one of this node's groups.
///
/// @param shards Shards handle.
/// @param group Group name.
/// @param out_role Receives a #tenure_replica_role.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_role_of(
    shards: tenure_shards,
    group: tenure_bytes,
    out_role: *mut i32,
    err: ErrorOut,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        let out = OutParameter::required(out_role, "out_role")?;
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        let role = role_to_c(s.0.role(group)?);
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(role as i32) };
        Ok(())
    })
}

/// Like tenure_replica_peers(), for one of this node's groups.
///
/// @param shards Shards handle.
/// @param group Group name.
/// @param out_peers Receives the array, or NULL if it is empty. Free it with tenure_free().
/// @param out_count Receives the number of elements.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_peers(
    shards: tenure_shards,
    group: tenure_bytes,
    out_peers: *mut *mut *const tenure_replica_peer,
    out_count: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        let out = OwnedOut::list(out_peers, "out_peers", out_count)?;
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        // SAFETY: guaranteed by the caller.
        unsafe { out.put_structs(s.0.peers(group)?, replica_to_c) }
    })
}

fn routing_to_c(arena: &mut Arena, routing: Routing) -> tenure_routing {
    let (ranges, range_count) = arena.list(routing.ranges, |_, RouteRange { shards, group }| {
        tenure_route_range { first: shards.first, last: shards.last, group }
    });
    let (groups, group_count) = arena.list(routing.groups, group_to_c);
    tenure_routing { version: routing.version, ranges, range_count, groups, group_count }
}

fn group_to_c(arena: &mut Arena, group: RouteGroup) -> tenure_route_group {
    let (replicas, replica_count) = arena.list(group.replicas, replica_to_c);
    tenure_route_group {
        name: arena.bytes(group.name),
        epoch: group.epoch.unwrap_or(0),
        primary: group.primary.unwrap_or(usize::MAX),
        replicas,
        replica_count,
    }
}
