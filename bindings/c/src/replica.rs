//! Automatic failover for a database that replicates its own log.
//!
//! A group is a primary and its replicas. The host implements three callbacks, and admits client
//! writes through the group's gate (tenure/permit.h). Tenure elects the replica with the most
//! complete log, and makes the other replicas follow the new primary.
//!
//! @code
//!   tenure_replica_open(node, group, &host, &opts, &replica, &err);
//!   tenure_replica_gate(replica, &gate, &err);
//!   tenure_replica_start(replica, &err);
//!   // Once per group, run the command `tenure group create`.
//!
//!   if (tenure_gate_enter(gate, &permit) != TENURE_REASON_NONE) return redirect(client);
//!   uint64_t offset = write(batch, permit.epoch);
//!   if (tenure_permit_finish_at(&permit, offset, 5000) == TENURE_VERDICT_HELD)
//!     acknowledge(client);
//!   else report_unknown_outcome(client);
//! @endcode
//!
//! Set the node setting `failsafe_listen` on every server. The replicas then extend their primary's
//! lease with promises, so that it keeps serving while the cluster is unavailable. Without them,
//! the gate closes until the cluster is back. A closed gate is not a demotion: only `follow` is.
//!
//! docs/guides/replica-groups.md is the introduction, and examples/c/log_store a complete host.

use std::ffi::c_char;
use std::sync::Arc;
use std::time::Duration;

use tenure::base::{Error, Result};
use tenure::replication::{Replica, ReplicaOptions, ReplicaRole};

use crate::args::{OutParameter, optional_text, options, text};
use crate::base::{tenure_bytes, tenure_pair};
use crate::error::ErrorOut;
use crate::group_watch::{location_to_c, replica_to_c, tenure_location, tenure_replica_peer};
use crate::groups::NAME_MAX;
use crate::guard::{guard_blocking, guard_on};
use crate::host_slot::{check_may_close, guard_free_with, in_host_callback};
use crate::node::{NodeObject, tenure_node};
use crate::owned::{OwnedOut, TextOut, json};
use crate::permit_args::GateArg;
use crate::replica_host::{HostCallbacks, REPLICA_HOST_MIN_SIZE, tenure_replica_host};
use crate::schedule::{map_from_c, string_from_c};
use crate::table::{self, HandleObject};

/// Size of `tenure_replica_opts` in its first release.
const REPLICA_OPTS_MIN_SIZE: usize = 56;

#[derive(Clone)]
pub(crate) struct ReplicaObject {
    pub(crate) replica: Replica,
    callbacks: Arc<HostCallbacks>,
}

impl HandleObject for ReplicaObject {
    const TYPE: u8 = 26;
    const NAME: &'static str = "replica";
    fn poison(&self, reason: &str) {
        self.replica.poison_node(reason);
    }
}

/// This node's replica of one group.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_replica {
    /// Opaque.
    pub id: u64,
}

/// Options of a replica. Durations are in ms. What all servers must agree on is a setting of the
/// group; see docs/reference/configuration.md. Start from #TENURE_REPLICA_OPTS_INIT: a zeroed
/// struct is rejected.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_replica_opts {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Among equally good candidates, the highest priority wins an election. A server with priority
    /// 0 is never elected, and is never the target of a switchover. Default: 100.
    pub priority: u32,
    /// Address at which clients and other replicas reach this host.
    pub address: tenure_bytes,
    /// Node labels. A group's replicas are spread across the values of the label `zone`.
    pub labels: *const tenure_pair,
    /// Number of labels.
    pub label_count: usize,
    /// Time within which a callback must succeed, including its retries after #TENURE_ERR_AGAIN.
    /// Default: 10000.
    pub callback_timeout_ms: u64,
    /// The addition of a replica is aborted if the new replica has been unreachable for this long.
    /// Default: 30000.
    pub unreachable_ms: u64,
}

/// The role that this node's host currently has in a group.
#[repr(i32)]
pub enum tenure_replica_role {
    /// The group does not exist, or has no replica on this node.
    Unassigned = 0,
    /// The host neither follows a primary nor is one.
    Detached = 1,
    /// The host follows a primary.
    Replica = 2,
    /// The host is the primary. Only a permit shows that it may write.
    Primary = 3,
}

/// Opens this node's replica of a group. No callback runs before tenure_replica_start().
///
/// A node can have replicas of up to 256 groups, which share its session and its threads. Each has
/// its own host, address, priority and health, and is started and closed on its own. Callbacks for
/// different groups may run concurrently.
///
/// @param node Node handle.
/// @param group Group name, with the characters of a node ID; docs/reference/limits.md has its
///   maximum length. The group need not exist yet.
/// @param host The callbacks. On success the library owns `host->user` until it calls `host->free`.
/// @param opts Options, or NULL for the defaults.
/// @param out_replica Receives the handle. Call tenure_replica_close() and then
///   tenure_replica_free() on it.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_EXISTS if the node already has a replica of this group; #TENURE_ERR_MISUSE
///   if it has a shard host; #TENURE_ERR_INVALID_ARGUMENT if `labels`, `callback_timeout_ms` or
///   `unreachable_ms` differs from that of the node's other replicas. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_open(
    node: tenure_node,
    group: tenure_bytes,
    host: *const tenure_replica_host,
    opts: *const tenure_replica_opts,
    out_replica: *mut tenure_replica,
    err: ErrorOut,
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
pub unsafe extern "C" fn tenure_replica_start(replica: tenure_replica, err: ErrorOut) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| r.replica.start())
}

/// Returns the group's gate, for the functions of tenure/permit.h. The gate admits
/// writes only while this node is the primary.
///
/// @param replica Replica handle.
/// @param out_gate Receives the gate, which remains usable for the lifetime of the process.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_gate(
    replica: tenure_replica,
    out_gate: *mut GateArg,
    err: ErrorOut,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| {
        let out = OutParameter::required(out_gate, "out_gate")?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(Some(r.replica.gate().untyped())) };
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
    err: ErrorOut,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| {
        let out = OwnedOut::object(out_primary, "out_primary")?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(r.replica.primary(), location_to_c) }
    })
}

/// Returns this node's role in the group, for display. To decide whether a write may proceed,
/// request a permit instead.
///
/// @param replica Replica handle.
/// @param out_role Receives a #tenure_replica_role.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_role_of(
    replica: tenure_replica,
    out_role: *mut i32,
    err: ErrorOut,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| {
        let out = OutParameter::required(out_role, "out_role")?;
        let role = role_to_c(r.replica.role()?);
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(role as i32) };
        Ok(())
    })
}

/// Returns the group's other replicas. The result comes from a local copy of the group's state that
/// may be stale.
///
/// @param replica Replica handle.
/// @param out_peers Receives the array, or NULL if it is empty. Free it with tenure_free().
/// @param out_count Receives the number of elements.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_peers(
    replica: tenure_replica,
    out_peers: *mut *mut *const tenure_replica_peer,
    out_count: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| {
        let out = OwnedOut::list(out_peers, "out_peers", out_count)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put_structs(r.replica.peers()?, replica_to_c) }
    })
}

/// Reports the group's status as a JSON object, with each replica's position, lag and errors.
/// Without a quorum, the result is what this server knows locally.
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
    err: ErrorOut,
) -> i32 {
    guard_blocking(replica.id, err, |r: ReplicaObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&json(&r.replica.status()?)?) }
    })
}

/// Waits until the ledger has registered this replica, after tenure_replica_start(). The group can
/// then be created. The host's `position` callback runs during the call.
///
/// @param replica Replica handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT with the cause, such as another process that has this node ID. The
///   node keeps trying. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_replica_wait_registered(
    replica: tenure_replica,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(replica.id, err, |r: ReplicaObject| {
        r.replica.wait_registered(Duration::from_millis(timeout_ms))
    })
}

/// Switches over from this primary to a replica, and waits for the result. No acknowledged write is
/// lost. The call first waits until the successor can apply the rest of its log in time; see
/// #tenure_position.
///
/// @param replica Replica handle.
/// @param to Node ID of the successor, or `{NULL, 0}` for any in-sync replica.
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
    err: ErrorOut,
) -> i32 {
    guard_blocking(replica.id, err, |r: ReplicaObject| {
        let out = TextOut::optional(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let to = unsafe { optional_text(to, "to", NAME_MAX)? };
        let primary = r.replica.resign(to, Duration::from_millis(timeout_ms))?;
        // SAFETY: guaranteed by the caller.
        out.map_or(Ok(()), |out| unsafe { out.put(primary.as_bytes()) })
    })
}

/// Reports that this server cannot serve, for example because its disk is full. It is not elected
/// until tenure_replica_report_healthy(). A primary starts a switchover at once, and is deposed if
/// that has not succeeded after the group's `failure_timeout_ms`. May be called before
/// tenure_replica_start().
///
/// @param replica Replica handle.
/// @param reason Nonempty UTF-8 text for the status. It is copied, and truncated if it is long.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_report_unhealthy(
    replica: tenure_replica,
    reason: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| {
        // SAFETY: guaranteed by the caller.
        let reason = unsafe { string_from_c(reason, "reason")? };
        r.replica.report_unhealthy(&reason)
    })
}

/// Withdraws tenure_replica_report_unhealthy(). Idempotent.
///
/// @param replica Replica handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_report_healthy(
    replica: tenure_replica,
    err: ErrorOut,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| r.replica.report_healthy())
}

/// Reports the state of the replication link to the primary of the latest `follow`. A primary that
/// its replicas cannot reach is replaced after the group's `failure_timeout_ms`. Each `follow` and
/// `promote` resets the report. Repeating a report is cheap.
///
/// Report a broken link as soon as all that was received has been applied, and not before. After a
/// proven exit of the primary, an `async` election waits for that report.
///
/// @param replica Replica handle.
/// @param is_up Whether the link works. A full resynchronization in progress counts as up.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_report_link(
    replica: tenure_replica,
    is_up: bool,
    err: ErrorOut,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| r.replica.report_link(is_up))
}

/// Changes the `priority` of #tenure_replica_opts.
///
/// @param replica Replica handle.
/// @param priority The new priority. A server with 0 is never elected.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_set_priority(
    replica: tenure_replica,
    priority: u32,
    err: ErrorOut,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| r.replica.set_priority(priority))
}

/// Declares what this server keeps in a crash. The group's `persistence` follows the server that
/// keeps the least, unless an operator has chosen a value. A server that declares nothing counts
/// as `buffered`, so call this before tenure_replica_start().
///
/// @param replica Replica handle.
/// @param persistence `fsync`, `buffered` or `none`.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_set_persistence(
    replica: tenure_replica,
    persistence: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_on(replica.id, err, |r: &ReplicaObject| {
        // SAFETY: guaranteed by the caller.
        let persistence = unsafe { string_from_c(persistence, "persistence")? };
        r.replica.set_persistence(persistence.parse()?)
    })
}

/// Closes the replica gracefully. Idempotent.
///
/// A primary drains its gate, and switches over to a replica that has caught up. Every replica then
/// detaches and records its final position, so that a restart at that position does not count as a
/// crash. "Shutdown" in docs/reference/elections.md says what happens if there is no switchover.
///
/// The host's callbacks run during this call, so do not hold a lock that they need. Keep sending
/// the log to replicas until `follow` detaches the host. No callback starts after the call returns.
///
/// @param replica Replica handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT if this was the primary of an `async` group, and it could neither
///   hand its last writes over nor record their position. A failover may then lose them. The same
///   if writes were still in flight. The replica is closed all the same. Otherwise #TENURE_OK or
///   a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_close(
    replica: tenure_replica,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(replica.id, err, |r: ReplicaObject| {
        check_may_close()?;
        r.replica.close(Duration::from_millis(timeout_ms))
    })
}

/// Frees the handle. If the replica is still open, it is closed without a switchover, which the
/// group treats like a crash. Writes that are waiting for replicas become uncertain. With
/// `delivery = fd`, this function runs each #tenure_write_fn that has not been dispatched yet.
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
        if in_host_callback() {
            // `join` would wait for this thread itself.
            drop(r.replica.close(Duration::ZERO));
        } else {
            r.replica.join();
        }
        r.callbacks.host.release();
    });
}

pub(crate) fn role_to_c(role: ReplicaRole) -> tenure_replica_role {
    match role {
        ReplicaRole::Unassigned => tenure_replica_role::Unassigned,
        ReplicaRole::Detached => tenure_replica_role::Detached,
        ReplicaRole::Replica => tenure_replica_role::Replica,
        ReplicaRole::Primary => tenure_replica_role::Primary,
    }
}

/// # Safety
/// As [`options`].
unsafe fn options_from_c(opts: *const tenure_replica_opts) -> Result<ReplicaOptions> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let Some(o) = options(opts, "opts", REPLICA_OPTS_MIN_SIZE)? else {
            return Ok(ReplicaOptions::default());
        };
        Ok(ReplicaOptions {
            address: string_from_c(o.address, "opts.address")?,
            labels: map_from_c(o.labels, o.label_count, "opts.labels")?,
            priority: o.priority,
            callback_timeout: Duration::from_millis(o.callback_timeout_ms),
            unreachable: Duration::from_millis(o.unreachable_ms),
        })
    }
}
