//! Automatic failover for a database that replicates its own log.
//!
//! A group is a primary and its replicas. The host implements three callbacks, and admits client
//! writes through the group's gate (tenure/group_permit.h). Tenure elects the replica with the most
//! complete log, and makes the other replicas follow the new primary.
//!
//! @code
//!   tenure_replica_open(node, group, &host, &opts, &replica, &err);
//!   tenure_replica_gate(replica, &gate, &err);
//!   tenure_replica_start(replica, &err);
//!   // Once per group: tenure_replica_create_group(), or the command `tenure group create`.
//!
//!   if (tenure_group_enter(gate, &permit) != TENURE_REASON_NONE) return redirect(client);
//!   uint64_t offset = write(batch, permit.epoch);
//!   if (tenure_group_finish_at(&permit, offset, 5000) == TENURE_VERDICT_HELD)
//!     acknowledge(client);
//!   else report_unknown_outcome(client);
//! @endcode
//!
//! For other commands, such as adding a replica, use the API in tenure/shards.h, and open that
//! API's handle without host callbacks.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::c_char;
use std::sync::Arc;
use std::time::Duration;

use super::args::{OutParameter, options, out_of_range, reserved, text};
use super::base::{check_abi, tenure_bytes, tenure_error, tenure_pair};
use super::gate::GATE_LAYOUT_ID;
use super::guard::{guard_blocking, guard_on};
use super::host_slot::{check_may_close, guard_free_with};
use super::node::{NodeObject, tenure_node};
use super::owned::{Arena, OwnedOut, TextOut, json};
use super::replica_host::{HostCallbacks, REPLICA_HOST_MIN_SIZE, tenure_replica_host};
use super::schedule::{map_from_c, string_from_c, strings_from_c};
use super::shards::{NAME_MAX, close_and_release};
use super::table::{self, HandleObject};
use crate::base::{Error, Result};
use crate::gate::RawGroupGate;
use crate::replication::{
    GroupSpec, Replica, ReplicationMode, RouteCommand, ShardLocation, ShardOptions,
};

/// Size of `tenure_replica_opts` in its first release.
const REPLICA_OPTS_MIN_SIZE: usize = 88;

/// Size of `tenure_group_opts` in its first release.
const GROUP_OPTS_MIN_SIZE: usize = 56;

#[derive(Clone)]
pub(super) struct ReplicaObject {
    pub(super) replica: Replica,
    callbacks: Arc<HostCallbacks>,
}

impl HandleObject for ReplicaObject {
    const TYPE: u8 = 26;
    const NAME: &'static str = "replica";
    fn poison(&self, reason: &str) {
        self.replica.shards().poison_node(reason);
    }
}

/// This node's replica of one group.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_replica {
    /// Opaque.
    pub id: u64,
}

/// Options of a replica. Durations are in ms.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_replica_opts {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// Address at which clients and other replicas reach this host.
    pub address: tenure_bytes,
    /// Node labels. A group's replicas are spread across the values of the label `zone`.
    pub labels: *const tenure_pair,
    /// Number of labels.
    pub label_count: usize,
    /// TTL of a primary's lease, at most `session_ttl_ms`. Default: 2000.
    pub lease_ttl_ms: u64,
    /// The lag limit: how long a replica may be behind the primary before it is removed from the
    /// in-sync set. 0 selects 1000 in `sync` mode and 5000 in `async` mode. In `sync` mode, a
    /// lagging replica can delay writes for this long.
    pub lag_ms: u64,
    /// Time within which a callback must succeed, including its retries after #TENURE_ERR_AGAIN.
    /// Default: 10000.
    pub callback_timeout_ms: u64,
    /// A switchover is cancelled if the successor has not caught up within this time. Default:
    /// 5000.
    pub switchover_timeout_ms: u64,
    /// The addition of a replica is aborted if the new replica has been unreachable for this long.
    /// Default: 30000.
    pub unreachable_ms: u64,
    /// A replica is replaced once its node has been without a session for this long.
    /// Default: 300000.
    pub replace_after_ms: u64,
}

/// When a group acknowledges a write.
#[repr(i32)]
pub enum tenure_replication_mode {
    /// A write is acknowledged once all in-sync replicas have it. A failover loses no acknowledged
    /// write.
    Sync = 0,
    /// A write is acknowledged immediately. A switchover loses nothing. A failover can lose the
    /// latest writes, over a period of at most the lag limit plus one lease TTL.
    Async = 1,
}

/// An optional boolean.
#[repr(i32)]
pub enum tenure_toggle {
    /// Use the default, or keep the current value.
    Default = 0,
    /// True.
    On = 1,
    /// False.
    Off = 2,
}

/// Definition of a new group.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_group_opts {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// A #tenure_replication_mode.
    pub mode: i32,
    /// Node IDs of the replicas, including the primary, in order of preference.
    pub replicas: *const tenure_bytes,
    /// Number of replicas.
    pub replica_count: usize,
    /// The replica that has the existing data. The other replicas replace their data with a copy of
    /// this replica's data. If this field is empty, the group starts only once all replicas have
    /// reported that they have no data.
    pub first_primary: tenure_bytes,
    /// Target number of replicas; 0 for `replica_count`.
    pub size: u32,
    /// Minimum number of in-sync replicas for writes in `sync` mode; 0 for half of `size`, rounded
    /// up.
    pub min_in_sync: u32,
    /// A #tenure_toggle: whether replicas confirm and report only what they have persisted. The
    /// default is on in `sync` mode and off in `async` mode.
    pub durable: i32,
    /// Must be 0.
    pub reserved: u32,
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

/// Opens this node's replica of a group. No callback runs before tenure_replica_start().
///
/// @param node Node handle.
/// @param group Group name, with the same syntax as a node ID. The group need not exist yet.
/// @param host The callbacks. On success the library owns `host->user` until it calls `host->free`.
/// @param opts Options, or NULL for the defaults.
/// @param out_replica Receives the handle. Call tenure_replica_close() and then
///   tenure_replica_free() on it.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the node uses an external lock service, or if the node already has
///   a replica host or a shard host. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_open(
    node: tenure_node,
    group: tenure_bytes,
    host: *const tenure_replica_host,
    opts: *const tenure_replica_opts,
    out_replica: *mut tenure_replica,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_replica, "out_replica")?;
        // SAFETY: guaranteed by the caller.
        let (group, host, options) = unsafe {
            let host = options(host, "host", REPLICA_HOST_MIN_SIZE)?;
            (text(group, "group", NAME_MAX)?, host, options_from_c(opts)?)
        };
        let host = host.ok_or_else(|| Error::invalid("host", "is NULL"))?;
        HostCallbacks::register(host.into(), |callbacks| {
            let replica = n.node.replica(group, callbacks.clone(), &options)?;
            // Keep a clone. Otherwise a failed insertion would drop the last reference, which would
            // close the replica while the handle table is still locked.
            let object = ReplicaObject { replica, callbacks };
            let id = table::insert(object.clone())?;
            // SAFETY: guaranteed by the caller.
            unsafe { out.set(tenure_replica { id }) };
            Ok(())
        })
    })
}

/// Registers the node in the ledger under its node ID, and starts invoking the host's callbacks.
/// Idempotent.
///
/// @param replica Replica handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_start(
    replica: tenure_replica,
    err: *mut tenure_error,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| r.replica.start())
}

/// Creates the replica's group. This needs the `admin` permission. Repeating the call with the same
/// options succeeds, unless the group's replicas or settings have changed since.
///
/// @param replica Replica handle.
/// @param opts Definition of the group.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_INVALID_ARGUMENT if one of the replicas has not yet registered (see
///   tenure_replica_start()); the errors of tenure_shards_execute(). Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_create_group(
    replica: tenure_replica,
    opts: *const tenure_group_opts,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(replica.id, err, |r: ReplicaObject| {
        // SAFETY: guaranteed by the caller.
        let group = unsafe { group_from_c(r.replica.group(), opts)? };
        r.replica.shards().execute(RouteCommand::CreateGroup(group).into()).map(drop)
    })
}

/// Returns the group's gate, for the inline functions of tenure/group_permit.h. The gate admits
/// writes only while this node is the primary.
///
/// Call it through the macro tenure_replica_gate(), which supplies the first argument.
///
/// @param gate_layout TENURE_GATE_LAYOUT_ID.
/// @param replica Replica handle.
/// @param out_gate Receives the gate, which remains usable for the lifetime of the process.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_ABI_MISMATCH. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_gate_abi(
    gate_layout: u64,
    replica: tenure_replica,
    out_gate: *mut RawGroupGate,
    err: *mut tenure_error,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| {
        check_abi("gate layout", gate_layout, GATE_LAYOUT_ID)?;
        let out = OutParameter::required(out_gate, "out_gate")?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(r.replica.gate().into()) };
        Ok(())
    })
}

/// Returns the group's primary, which may be this node. The result comes from a local copy of the
/// group's state that may be stale, so use the result only to redirect clients.
///
/// @param replica Replica handle.
/// @param out_primary Receives the primary, or NULL if none is known. Free it with tenure_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_primary(
    replica: tenure_replica,
    out_primary: *mut *mut tenure_location,
    err: *mut tenure_error,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| {
        let out = OwnedOut::object(out_primary, "out_primary")?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(r.replica.primary(), location_to_c) }
    })
}

/// Reports the group's status as a JSON object, with each replica's position, lag and errors.
///
/// @param replica Replica handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND if the group has not been created. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_status(
    replica: tenure_replica,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(replica.id, err, |r: ReplicaObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&json(&r.replica.status()?)?) }
    })
}

/// Switches over from this primary to a replica, and waits for the result. No acknowledged write is
/// lost.
///
/// @param replica Replica handle.
/// @param to Node ID of the successor, or empty for any in-sync replica.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
/// @param out_len Receives its length in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if this node is not the primary; #TENURE_ERR_UNSAFE if the
///   successor is not in sync; #TENURE_ERR_CANCELLED if the successor did not catch up, in which
///   case this node remains the primary; #TENURE_ERR_TIMEOUT. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_resign(
    replica: tenure_replica,
    to: tenure_bytes,
    timeout_ms: u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(replica.id, err, |r: ReplicaObject| {
        let resign = |to: Option<&str>| r.replica.resign(to, Duration::from_millis(timeout_ms));
        // SAFETY: guaranteed by the caller.
        unsafe { switch_over(to, out_text, out_len, resign) }
    })
}

/// Closes the replica gracefully. Idempotent.
///
/// If this replica is the primary, it first switches over to a replica that has caught up. If no
/// replica has caught up, the primary records its final position in the ledger, so that a replica
/// that lacks the primary's last writes cannot be elected. Keep sending the log to replicas until
/// this call returns. No callback starts afterwards.
///
/// @param replica Replica handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_close(
    replica: tenure_replica,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(replica.id, err, |r: ReplicaObject| {
        check_may_close()?;
        r.replica.close(Duration::from_millis(timeout_ms))
    })
}

/// Frees the handle. If the replica is still open, it is closed without a switchover, which the
/// group treats like a crash. Writes that are waiting for replicas become uncertain.
///
/// Waits without a timeout for running callbacks, and then calls the host's `free`. Because of this
/// wait, do not hold a lock that a callback needs. No callback runs after this function returns.
/// Inside a host callback or a #tenure_write_fn, this function does not wait, and `free` is called
/// when the last callback has returned.
///
/// @param replica Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_replica_free(replica: tenure_replica) {
    guard_free_with(replica.id, |r: ReplicaObject| {
        close_and_release(r.replica.shards(), Some(&r.callbacks));
    });
}

pub(super) fn location_to_c(arena: &mut Arena, location: ShardLocation) -> tenure_location {
    tenure_location {
        group: arena.bytes(location.group),
        node: arena.bytes(location.node),
        address: arena.bytes(location.address),
        epoch: location.epoch,
    }
}

/// Runs a switchover to `to`, and writes the new primary's node ID to `out_text` unless that is
/// NULL.
///
/// # Safety
/// `to` must satisfy [`text`], and the out parameters must be NULL or writable.
pub(super) unsafe fn switch_over(
    to: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    run: impl FnOnce(Option<&str>) -> Result<String>,
) -> Result<()> {
    let out = (!out_text.is_null()).then(|| TextOut::new(out_text, out_len)).transpose()?;
    // SAFETY: guaranteed by the caller.
    let to = unsafe { text(to, "to", NAME_MAX)? };
    let primary = run(Some(to).filter(|to| !to.is_empty()))?;
    // SAFETY: guaranteed by the caller.
    out.map_or(Ok(()), |out| unsafe { out.put(primary.as_bytes()) })
}

pub(super) fn mode_from_c(mode: i32) -> Result<ReplicationMode> {
    match mode {
        _ if mode == tenure_replication_mode::Sync as i32 => Ok(ReplicationMode::Sync),
        _ if mode == tenure_replication_mode::Async as i32 => Ok(ReplicationMode::Async),
        _ => Err(out_of_range("mode", mode.into())),
    }
}

pub(super) fn toggle_from_c(toggle: i32, name: &str) -> Result<Option<bool>> {
    match toggle {
        _ if toggle == tenure_toggle::Default as i32 => Ok(None),
        _ if toggle == tenure_toggle::On as i32 => Ok(Some(true)),
        _ if toggle == tenure_toggle::Off as i32 => Ok(Some(false)),
        _ => Err(out_of_range(name, toggle.into())),
    }
}

/// # Safety
/// As [`options`].
unsafe fn group_from_c(name: &str, opts: *const tenure_group_opts) -> Result<GroupSpec> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let o = options(opts, "opts", GROUP_OPTS_MIN_SIZE)?;
        let o = o.ok_or_else(|| Error::invalid("opts", "is NULL"))?;
        reserved("opts", &[u64::from(o.reserved)])?;
        Ok(GroupSpec {
            name: name.to_owned(),
            replicas: strings_from_c(o.replicas, o.replica_count, "opts.replicas")?,
            size: o.size,
            min_in_sync: o.min_in_sync,
            mode: mode_from_c(o.mode)?,
            durable: toggle_from_c(o.durable, "opts.durable")?,
            primary: string_from_c(o.first_primary, "opts.first_primary")?,
            ranges: Vec::new(),
        })
    }
}

/// # Safety
/// As [`options`].
unsafe fn options_from_c(opts: *const tenure_replica_opts) -> Result<ShardOptions> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let Some(o) = options(opts, "opts", REPLICA_OPTS_MIN_SIZE)? else {
            return Ok(ShardOptions::default());
        };
        reserved("opts", &[u64::from(o.reserved0)])?;
        Ok(ShardOptions {
            address: string_from_c(o.address, "opts.address")?,
            labels: map_from_c(o.labels, o.label_count, "opts.labels")?,
            lease_ttl_ms: o.lease_ttl_ms,
            lag_ms: o.lag_ms,
            callback_timeout_ms: o.callback_timeout_ms,
            switchover_timeout_ms: o.switchover_timeout_ms,
            unreachable_ms: o.unreachable_ms,
            replace_after_ms: o.replace_after_ms,
            ..ShardOptions::default()
        })
    }
}
