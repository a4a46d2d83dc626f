//! Shards that migrate between replica groups: host callbacks, commands, routing and replica reads.
//! See docs/guides/shards.md. The write path is in tenure/route.h, and failover without shards in
//! tenure/replica.h. tenure/groups.h administers the groups, and its rules also apply to the
//! functions that administer shards.
//!
//! A shard is a subset of the keys. A group is a primary and its replicas. A migration copies
//! shards to another group, and ends with a cutover, which makes that group the owner. Writes to
//! those shards pause briefly for the cutover.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::c_char;
use std::sync::Arc;
use std::time::Duration;

use tenure::base::Result;
use tenure::replication::{LoadWeights, ReplicationOptions, ShardHost, Shards};

use crate::args::{OutParameter, optional_text, options, reserved, sized, text};
use crate::base::{tenure_bytes, tenure_pair};
use crate::error::ErrorOut;
use crate::groups::NAME_MAX;
use crate::guard::{guard_blocking, guard_on};
use crate::host_slot::{check_may_close, guard_free_with, in_host_callback};
use crate::node::{NodeObject, tenure_node};
use crate::owned::TextOut;
use crate::permit_args::{GateArg, RoutesArg};
use crate::replica_host::HostCallbacks;
use crate::schedule::{map_from_c, string_from_c};
use crate::shard_host::{SHARD_HOST_MIN_SIZE, require_shard_callbacks, tenure_shard_host};
use crate::table;
use crate::table::HandleObject;

/// Size of `tenure_shards_opts` in its first release.
const SHARDS_OPTS_MIN_SIZE: usize = 152;

#[derive(Clone)]
pub(crate) struct ShardsObject(pub(crate) Shards, Option<Arc<HostCallbacks>>);

impl HandleObject for ShardsObject {
    const TYPE: u8 = 25;
    const NAME: &'static str = "shards";
    fn poison(&self, reason: &str) {
        self.0.poison_node(reason);
    }
}

/// A node's view of the replica groups and their shards.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shards {
    /// Opaque.
    pub id: u64,
}

/// Options of a node's shards. Durations are in ms. Start from #TENURE_SHARDS_OPTS_INIT: a zeroed
/// struct is rejected.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shards_opts {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Relative capacity of this node. Default: 1000.
    pub weight: u32,
    /// Address at which clients and other replicas reach this host.
    pub address: tenure_bytes,
    /// Node labels. A group's replicas are spread across values of `zone`.
    pub labels: *const tenure_pair,
    /// Number of labels.
    pub label_count: usize,
    /// Maximum write pause of the first cutover attempt. Default: 200.
    pub pause_ms: u64,
    /// Maximum write pause of later cutover attempts. If this value is lower than `pause_ms`, then
    /// `pause_ms` applies instead. Default: 2000.
    pub pause_max_ms: u64,
    /// A migration is aborted after this long without progress. Default: 3600000.
    pub abort_after_ms: u64,
    /// A migration is aborted after its target is unreachable for this long. Default: 30000.
    pub unreachable_ms: u64,
    /// See #tenure_replica_opts. Default: 10000.
    pub callback_timeout_ms: u64,
    /// Interval of load reports and rebalancing. Default: 30000.
    pub balance_ms: u64,
    /// Imbalance above which rebalancing starts, as a fraction of the mean load. Default: 0.2.
    pub balance_start: f64,
    /// Imbalance at which rebalancing stops. Default: 0.1.
    pub balance_stop: f64,
    /// Maximum number of groups with a replica on this node; UINT32_MAX for the cluster's limit.
    /// Default: 1.
    pub max_groups: u32,
    /// Maximum number of shard ranges in a migration from or to this node, 1 to 64. Default: 64.
    pub max_ranges: u32,
    /// Maximum number of concurrent copies out of a group, and into a group. Default: 2.
    pub copies: u32,
    /// Maximum number of concurrent migrations from a node, and to a node. Default: 4.
    pub balance_max_migrations: u32,
    /// Cooldown after a migration, in multiples of `balance_ms`. Default: 10.
    pub balance_cooldown: u32,
    /// CPU utilization, 0 to 1, above which a node receives no more load. Default: 0.8.
    pub balance_cpu: f32,
    /// Weight of data size in a shard's load. Default: 0.3.
    pub balance_weight_bytes: f32,
    /// Weight of the request rate in a shard's load. Default: 0.3.
    pub balance_weight_requests: f32,
    /// Weight of CPU utilization in a shard's load. Default: 0.3.
    pub balance_weight_cpu: f32,
    /// Weight of the fixed load that every shard adds, even an idle shard. Default: 0.1.
    pub balance_weight_count: f32,
    /// See #tenure_replica_opts. Default: 100.
    pub priority: u32,
    /// Must be 0.
    pub reserved0: u32,
}

/// Opens the node's shards. If `host` is given, the node can store replicas after you call
/// tenure_shards_start(). No callback runs before tenure_shards_start(). If `host` is NULL, the
/// handle can only administer shards and read the routing table.
///
/// @param node Node handle.
/// @param host The callbacks, or NULL. On success the library owns `host->user` until it calls
///   `host->free`.
/// @param opts Options, or NULL for the defaults.
/// @param out_shards Receives the handle. Call tenure_shards_close() and then tenure_shards_free()
///   on it.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the node already has host callbacks. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_open(
    node: tenure_node,
    host: *const tenure_shard_host,
    opts: *const tenure_shards_opts,
    out_shards: *mut tenure_shards,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_shards, "out_shards")?;
        // SAFETY: guaranteed by the caller.
        let options = unsafe { options_from_c(opts)? };
        let open = |callbacks: Option<Arc<HostCallbacks>>| {
            let host = callbacks.clone().map(|callbacks| callbacks as Arc<dyn ShardHost>);
            // Keep a clone, so that a failed insertion does not close the shards while the handle
            // table is locked.
            let object = ShardsObject(n.node.shards(host, &options)?, callbacks);
            let id = table::insert(object.clone())?;
            // SAFETY: guaranteed by the caller.
            unsafe { out.set(tenure_shards { id }) };
            Ok(())
        };
        if host.is_null() {
            return open(None);
        }
        // SAFETY: guaranteed by the caller.
        let host = unsafe { sized(host, "host", SHARD_HOST_MIN_SIZE)? };
        require_shard_callbacks(&host)?;
        HostCallbacks::register(host, |callbacks| open(Some(callbacks)))
    })
}

/// Registers the node under its node ID, and starts invoking the host's callbacks. Idempotent.
///
/// @param shards Shards handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the shards were opened without `host`. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_start(shards: tenure_shards, err: ErrorOut) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| s.0.start())
}

/// Like tenure_replica_report_unhealthy(), for all of this node's replicas.
///
/// @param shards Shards handle.
/// @param reason Nonempty UTF-8 text for the status. It is copied, and truncated if it is long.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_report_unhealthy(
    shards: tenure_shards,
    reason: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        // SAFETY: guaranteed by the caller.
        let reason = unsafe { string_from_c(reason, "reason")? };
        s.0.report_unhealthy(&reason)
    })
}

/// Withdraws tenure_shards_report_unhealthy(). Idempotent.
///
/// @param shards Shards handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_report_healthy(shards: tenure_shards, err: ErrorOut) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| s.0.report_healthy())
}

/// Like tenure_replica_report_link(), for this node's replica of a group.
///
/// @param shards Shards handle.
/// @param group Group name.
/// @param is_up Whether the link works. A full resynchronization in progress counts as up.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_report_link(
    shards: tenure_shards,
    group: tenure_bytes,
    is_up: bool,
    err: ErrorOut,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        s.0.report_link(group, is_up)
    })
}

/// Shuts down this node's replicas gracefully, like tenure_replica_close(). Idempotent.
///
/// @param shards Shards handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT if the last writes of an `async` primary may be lost. The shards are
///   closed all the same. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_close(
    shards: tenure_shards,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        check_may_close()?;
        s.0.close(Duration::from_millis(timeout_ms))
    })
}

/// Frees the handle. The rules of tenure_replica_free() apply: this call waits for running
/// callbacks, and no callback runs after the call returns.
///
/// @param shards Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_shards_free(shards: tenure_shards) {
    guard_free_with(shards.id, |s: ShardsObject| {
        if in_host_callback() {
            // `join` would wait for this thread itself.
            drop(s.0.close(Duration::ZERO));
        } else {
            s.0.join();
        }
        if let Some(callbacks) = &s.1 {
            callbacks.host.release();
        }
    });
}

/// Returns the routing table for the functions of tenure/route.h.
///
/// @param shards Shards handle.
/// @param out_routes Receives the table. It remains readable for the lifetime of the process. It
///   rejects all writes once the shards are closed, and also in a forked child.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the shards were opened without `host`.
///   Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_routes(
    shards: tenure_shards,
    out_routes: *mut RoutesArg,
    err: ErrorOut,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        let out = OutParameter::required(out_routes, "out_routes")?;
        let routes = Some(s.0.routes()?);
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(routes) };
        Ok(())
    })
}

/// Returns a group's gate, for the functions of tenure/permit.h. Use it for writes to
/// shards that the group does not own, such as deleting their data. Client writes use
/// tenure_route_enter(), and incoming copies use tenure_shards_enter_copy().
///
/// @param shards Shards handle.
/// @param group Group name.
/// @param out_gate Receives the gate, which remains usable for the lifetime of the process.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND if this node has no replica of the group, or has not learned of
///   its replica yet. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_gate(
    shards: tenure_shards,
    group: tenure_bytes,
    out_gate: *mut GateArg,
    err: ErrorOut,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        let out = OutParameter::required(out_gate, "out_gate")?;
        // SAFETY: guaranteed by the caller.
        let gate = s.0.gate(unsafe { text(group, "group", NAME_MAX)? })?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(Some(gate.untyped())) };
        Ok(())
    })
}

/// Like tenure_replica_set_persistence(), for all of this node's replicas.
///
/// @param shards Shards handle.
/// @param persistence `fsync`, `buffered` or `none`.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_set_persistence(
    shards: tenure_shards,
    persistence: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_on(shards.id, err, |s: &ShardsObject| {
        // SAFETY: guaranteed by the caller.
        let persistence = unsafe { string_from_c(persistence, "persistence")? };
        s.0.set_persistence(persistence.parse()?)
    })
}

/// Like tenure_groups_switchover(), but must be called on the primary. The primary only gives up
/// its own lease, so the call needs no `admin` permission.
///
/// @param shards Shards handle.
/// @param group Group name.
/// @param to Node ID of the successor, or `{NULL, 0}` for any in-sync replica.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
/// @param out_len Receives the length of the node ID in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if this node is not the group's primary; the errors of
///   tenure_groups_switchover(). Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_resign(
    shards: tenure_shards,
    group: tenure_bytes,
    to: tenure_bytes,
    timeout_ms: u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let out = TextOut::optional(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        // SAFETY: guaranteed by the caller.
        let to = unsafe { optional_text(to, "to", NAME_MAX)? };
        let primary = s.0.resign(group, to, Duration::from_millis(timeout_ms))?;
        // SAFETY: guaranteed by the caller.
        out.map_or(Ok(()), |out| unsafe { out.put(primary.as_bytes()) })
    })
}

/// # Safety
/// As [`options`].
unsafe fn options_from_c(opts: *const tenure_shards_opts) -> Result<ReplicationOptions> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let Some(o) = options(opts, "opts", SHARDS_OPTS_MIN_SIZE)? else {
            return Ok(ReplicationOptions::default());
        };
        reserved("opts", &[u64::from(o.reserved0)])?;
        Ok(ReplicationOptions {
            address: string_from_c(o.address, "opts.address")?,
            labels: map_from_c(o.labels, o.label_count, "opts.labels")?,
            weight: o.weight,
            priority: o.priority,
            max_groups: (o.max_groups != u32::MAX).then_some(o.max_groups),
            max_ranges: Some(o.max_ranges),
            copies: o.copies as usize,
            pause: Duration::from_millis(o.pause_ms),
            pause_max: Duration::from_millis(o.pause_max_ms),
            abort_after: Duration::from_millis(o.abort_after_ms),
            unreachable: Duration::from_millis(o.unreachable_ms),
            callback_timeout: Duration::from_millis(o.callback_timeout_ms),
            balance_weights: LoadWeights {
                bytes: o.balance_weight_bytes,
                requests: o.balance_weight_requests,
                cpu: o.balance_weight_cpu,
                count: o.balance_weight_count,
            },
            balance_interval: Duration::from_millis(o.balance_ms),
            balance_start: o.balance_start,
            balance_stop: o.balance_stop,
            balance_max_migrations: o.balance_max_migrations,
            balance_cooldown: o.balance_cooldown,
            balance_cpu: o.balance_cpu,
        })
    }
}
