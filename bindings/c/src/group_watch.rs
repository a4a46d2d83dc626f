//! The watch on the primaries and replicas of groups. Any node can watch; it need not store a
//! replica.

use std::ffi::c_void;

use tenure::base::Error;
use tenure::replication::{GroupChange, RouteReplica, ShardLocation};

use crate::args::{OutParameter, UserPointer, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::groups::NAME_MAX;
use crate::guard::guard_on;
use crate::node::{NodeObject, tenure_node};
use crate::owned::Arena;
use crate::{foreign, inject};

/// A replica of a group, and how to reach it.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_replica_peer {
    /// Node ID.
    pub node: tenure_bytes,
    /// Address at which clients reach the replica.
    pub address: tenure_bytes,
    /// Whether the replica is in the in-sync set, and has caught up since its last restart,
    /// resynchronization or rollback. Such a replica may serve reads.
    pub in_sync: bool,
    /// Whether the replica's node has a session or takes part in failsafe. Except in a watch,
    /// gossip must also not report the node as unreachable.
    pub is_reachable: bool,
}

/// The primary of a group.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_location {
    /// Group name.
    pub group: tenure_bytes,
    /// Node ID of the primary.
    pub node: tenure_bytes,
    /// Address at which clients reach the primary.
    pub address: tenure_bytes,
    /// The primary's epoch.
    pub epoch: u64,
}

/// The state of a group after a change.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_group_change {
    /// Group name.
    pub group: tenure_bytes,
    /// The primary, which has been promoted. NULL if the group has none, as during an election.
    pub primary: *const tenure_location,
    /// The replicas, including the primary.
    pub replicas: *const *const tenure_replica_peer,
    /// Number of replicas.
    pub replica_count: usize,
    /// Whether the group has been dropped, or the client may no longer read it.
    pub is_dropped: bool,
}

/// Receives the groups that have changed, sorted by name. They are valid until the callback
/// returns. The rules of #tenure_done_fn apply, except that this callback runs any number of times.
pub type tenure_groups_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        changes: *const *const tenure_group_change,
        count: usize,
    ),
>;

/// Watches the primaries and replicas of the groups whose names start with a prefix.
///
/// The first callback lists all matching groups that the client may read, even if there are none.
/// Until then, nothing is known. Later callbacks list the groups that have changed, including new
/// and dropped ones. The watch may skip states, but returns to an older one only after a recovery
/// or a restore.
///
/// The watch opens even while the cluster is unavailable. It reports nothing then, or while the
/// client may read no matching group, which is logged. It resumes by itself.
///
/// The callbacks of all watches of a node share one thread, so one that blocks delays the others.
///
/// A watch is a hint for routing, and can be stale. Only a gate decides whether a server may write.
///
/// @param node Node handle.
/// @param prefix Prefix of the group names. May be empty.
/// @param on_change The callback.
/// @param user Passed to the callback. Must remain valid until tenure_node_unwatch() or
///   tenure_node_close() returns.
/// @param out_watch Receives the ID for tenure_node_unwatch(). May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_INVALID_ARGUMENT if no group name can have this prefix. Otherwise
///   #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_watch(
    node: tenure_node,
    prefix: tenure_bytes,
    on_change: tenure_groups_fn,
    user: *mut c_void,
    out_watch: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = OutParameter::optional(out_watch, "out_watch")?;
        // SAFETY: guaranteed by the caller.
        let prefix = unsafe { text(prefix, "prefix", NAME_MAX)? };
        let call = on_change.ok_or_else(|| Error::invalid("on_change", "is NULL"))?;
        let user = UserPointer(user);
        let listener = Box::new(move |changes: &Vec<GroupChange>| {
            inject::callback();
            let mut arena = Arena::default();
            let (changes, count) = arena.list(changes.clone(), change_to_c);
            // SAFETY: the host provides the callback, and the arena outlives the call.
            foreign::call("group callback", || unsafe { call(user.get(), changes, count) });
        });
        let watch_id = n.add_watch(n.node.groups().watch_with(prefix, listener)?);
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(watch_id) };
        Ok(())
    })
}

fn change_to_c(arena: &mut Arena, change: GroupChange) -> tenure_group_change {
    let (replicas, replica_count) = arena.list(change.replicas, replica_to_c);
    let primary = change.primary.map(|primary| arena.element(primary, location_to_c));
    tenure_group_change {
        group: arena.bytes(change.group),
        primary: primary.unwrap_or(std::ptr::null()),
        replicas,
        replica_count,
        is_dropped: change.is_dropped,
    }
}

pub(crate) fn replica_to_c(arena: &mut Arena, replica: RouteReplica) -> tenure_replica_peer {
    tenure_replica_peer {
        node: arena.bytes(replica.node),
        address: arena.bytes(replica.address),
        in_sync: replica.in_sync,
        is_reachable: replica.is_reachable,
    }
}

pub(crate) fn location_to_c(arena: &mut Arena, location: ShardLocation) -> tenure_location {
    tenure_location {
        group: arena.bytes(location.group),
        node: arena.bytes(location.node),
        address: arena.bytes(location.address),
        epoch: location.epoch,
    }
}
