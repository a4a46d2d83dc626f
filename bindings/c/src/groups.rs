//! Administration of replica groups and of their servers, as with the commands `tenure group` and
//! `tenure server`. Any node can call these functions; it need not store a replica.
//!
//! Changes need the `admin` permission, and a rejected call changes nothing. An unknown name yields
//! #TENURE_ERR_NOT_FOUND. After a forced recovery, changes fail with #TENURE_ERR_UNSAFE
//! until tenure_groups_confirm().
//!
//! A call that would discard a better copy of the data fails with #TENURE_ERR_UNSAFE, and its
//! message shows what would be lost. Pass TENURE_GROUPS_FORCE to accept that loss.
//!
//! To omit an optional string, pass `{NULL, 0}`. Any other empty string is rejected, so that a name
//! that is empty by mistake cannot change the meaning of a call.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::c_char;
use std::time::Duration;

use tenure::base::{Error, Result};
use tenure::replication::{GroupConfig, GroupSpec, Groups, ShardRange, parse_ranges};

use crate::args::{OutParameter, optional_text, options, text};
use crate::base::{tenure_bytes, tenure_pair};
use crate::error::ErrorOut;
use crate::guard::guard_blocking;
use crate::node::{NodeObject, tenure_node};
use crate::owned::{TextOut, json};
use crate::schedule::{map_from_c, string_from_c, strings_from_c};

/// Executes a command even if it discards a better copy of the data.
pub const TENURE_GROUPS_FORCE: u32 = 1;

/// Size of `tenure_group_spec` in its first release.
const GROUP_SPEC_MIN_SIZE: usize = 88;

/// Bounds what is read from the caller. The core applies the real limit of each name.
pub(crate) const NAME_MAX: usize = 1024;

/// The migration ID that stands for "no migration was needed".
pub(crate) const NO_MIGRATION: u64 = 0;

/// Definition of a new group.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_group_spec {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// 0 or TENURE_GROUPS_FORCE.
    pub flags: u32,
    /// Group name, with the same syntax as a node ID.
    pub name: tenure_bytes,
    /// Node IDs of the replicas, including the primary, in order of preference.
    pub replicas: *const tenure_bytes,
    /// Number of replicas.
    pub replica_count: usize,
    /// Optional: the replica that has the existing data. The other replicas replace their data with
    /// a copy of this replica's data. If it is omitted, the group starts only once all replicas
    /// have reported that they have no data.
    pub primary: tenure_bytes,
    /// Group settings, as listed in docs/reference/configuration.md. The others have their default.
    pub settings: *const tenure_pair,
    /// Number of settings.
    pub setting_count: usize,
}

/// Creates a group from servers that are running. Does not wait for its first primary.
///
/// @param node Node handle.
/// @param spec Definition of the group.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_EXISTS if the group exists, unless the call repeats the one that created it
///   and the group still matches it; #TENURE_ERR_NOT_FOUND if a server has not registered yet (see
///   tenure_replica_start()); #TENURE_ERR_INVALID_ARGUMENT if it does not support the mode or the
///   lease TTL; #TENURE_ERR_UNSAFE if a server is out of service, if its data would own no shards,
///   or if another replica has a better copy than `primary`. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_create(
    node: tenure_node,
    spec: *const tenure_group_spec,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        let spec = unsafe { options(spec, "spec", GROUP_SPEC_MIN_SIZE)? };
        let spec = spec.ok_or_else(|| Error::invalid("spec", "is NULL"))?;
        let groups = groups_with_flags(&n, spec.flags)?;
        // SAFETY: guaranteed by the caller.
        groups.create(unsafe { spec_from_c(&spec)? })
    })
}

/// Changes a group's settings.
///
/// @param node Node handle.
/// @param group Group name.
/// @param settings The group settings to change, as listed in docs/reference/configuration.md.
/// @param setting_count Number of settings, at least 1.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE if fewer replicas are in sync than the new settings require.
///   Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_alter(
    node: tenure_node,
    group: tenure_bytes,
    settings: *const tenure_pair,
    setting_count: usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        // SAFETY: guaranteed by the caller.
        let config = unsafe { config_from_c(settings, setting_count)? };
        n.node.groups().alter(group, config)
    })
}

/// Deletes a group. Shard hosts delete its data; replica hosts keep theirs.
///
/// Once a group's failsafe has been armed, its primary may be serving without a lease. Unless that
/// primary has closed, the call needs TENURE_GROUPS_FORCE. It then waits until a server confirms
/// that the primary has stopped, or until none of the group's servers has a session.
///
/// @param node Node handle.
/// @param group Group name.
/// @param flags 0 or TENURE_GROUPS_FORCE.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE if the group has shards or a migration or, unless forced, a primary.
///   Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_drop(
    node: tenure_node,
    group: tenure_bytes,
    flags: u32,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        groups_with_flags(&n, flags)?.drop(group)
    })
}

/// Starts adding a replica. The server's data is replaced with the primary's.
///
/// @param node Node handle.
/// @param group Group name.
/// @param server Node ID of the server.
/// @param replaces Node ID of a replica to remove once the new one is in sync, or `{NULL, 0}`.
/// @param flags 0 or TENURE_GROUPS_FORCE.
/// @param out_migration Receives the migration ID for tenure_groups_wait(), or 0 if the change has
///   already been made. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE if the server is out of service, if the group has never had a primary
///   or, unless forced, if the server has another group's log; #TENURE_ERR_BUSY if another
///   migration conflicts, with its ID in `err->token`. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_add(
    node: tenure_node,
    group: tenure_bytes,
    server: tenure_bytes,
    replaces: tenure_bytes,
    flags: u32,
    out_migration: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = OutParameter::optional(out_migration, "out_migration")?;
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        // SAFETY: guaranteed by the caller.
        let server = unsafe { text(server, "server", NAME_MAX)? };
        // SAFETY: guaranteed by the caller.
        let replaces = unsafe { optional_text(replaces, "replaces", NAME_MAX)? };
        let migration = groups_with_flags(&n, flags)?.add(group, server, replaces)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(migration.unwrap_or(NO_MIGRATION)) };
        Ok(())
    })
}

/// Starts removing a replica. A primary switches over first.
///
/// @param node Node handle.
/// @param group Group name.
/// @param server Node ID of the server.
/// @param out_migration Receives the migration ID for tenure_groups_wait(), or 0 if the change has
///   already been made. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE if too few in-sync replicas would remain; #TENURE_ERR_BUSY if another
///   migration conflicts, with its ID in `err->token`. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_remove(
    node: tenure_node,
    group: tenure_bytes,
    server: tenure_bytes,
    out_migration: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = OutParameter::optional(out_migration, "out_migration")?;
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        // SAFETY: guaranteed by the caller.
        let server = unsafe { text(server, "server", NAME_MAX)? };
        let migration = n.node.groups().remove(group, server)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(migration.unwrap_or(NO_MIGRATION)) };
        Ok(())
    })
}

/// Waits until a migration has finished.
///
/// @param node Node handle.
/// @param migration Migration ID. If it is 0, the call succeeds immediately.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_CANCELLED if the migration was aborted; #TENURE_ERR_TIMEOUT, with the
///   migration's current step in the message. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_wait(
    node: tenure_node,
    migration: u64,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        if migration == NO_MIGRATION {
            return Ok(());
        }
        n.node.groups().wait(migration, Duration::from_millis(timeout_ms))
    })
}

/// Switches a group's primary over, and waits for the result. No acknowledged write is lost. In a
/// group that has never had a primary, `to` names the first primary.
///
/// @param node Node handle.
/// @param group Group name.
/// @param to Node ID of the successor, or `{NULL, 0}` for any in-sync replica.
/// @param flags 0 or TENURE_GROUPS_FORCE.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
/// @param out_len Receives the length of the node ID in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE if the group has no primary, if the successor is not in sync or not
///   eligible or, unless forced, if another replica has a better copy than the first primary or the
///   cluster is too slow for the lease; #TENURE_ERR_CANCELLED if the successor did not catch up, in
///   which case the primary keeps its lease; #TENURE_ERR_TIMEOUT. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_switchover(
    node: tenure_node,
    group: tenure_bytes,
    to: tenure_bytes,
    flags: u32,
    timeout_ms: u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = TextOut::optional(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        // SAFETY: guaranteed by the caller.
        let to = unsafe { optional_text(to, "to", NAME_MAX)? };
        let groups = groups_with_flags(&n, flags)?;
        let primary = groups.switchover(group, to, Duration::from_millis(timeout_ms))?;
        // SAFETY: guaranteed by the caller.
        out.map_or(Ok(()), |out| unsafe { out.put(primary.as_bytes()) })
    })
}

/// Deposes a group's primary without its cooperation, and waits until the group has a primary
/// again. The election starts once the old primary's gate has provably closed. Writes can be lost
/// as in an automatic failover, so prefer tenure_groups_switchover(). Also works in a paused group.
///
/// @param node Node handle.
/// @param group Group name.
/// @param to Node ID of the preferred successor, or `{NULL, 0}`. Another replica is elected if it
///   turns out to have a further log.
/// @param flags 0 or TENURE_GROUPS_FORCE.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
/// @param out_len Receives the length of the node ID in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE, unless forced, if no replica can take over within the mode's bound
///   on loss, or if another replica has a better copy than `to`; #TENURE_ERR_CANCELLED if the old
///   primary was elected again; #TENURE_ERR_TIMEOUT. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_failover(
    node: tenure_node,
    group: tenure_bytes,
    to: tenure_bytes,
    flags: u32,
    timeout_ms: u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = TextOut::optional(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        // SAFETY: guaranteed by the caller.
        let to = unsafe { optional_text(to, "to", NAME_MAX)? };
        let groups = groups_with_flags(&n, flags)?;
        let primary = groups.failover(group, to, Duration::from_millis(timeout_ms))?;
        // SAFETY: guaranteed by the caller.
        out.map_or(Ok(()), |out| unsafe { out.put(primary.as_bytes()) })
    })
}

/// Suspends a group's automatic failover and repair until tenure_groups_resume(). The last primary
/// may still be elected again, and switchovers still work. Idempotent.
///
/// @param node Node handle.
/// @param group Group name.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_pause(
    node: tenure_node,
    group: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        n.node.groups().pause(group)
    })
}

/// Resumes a group's automatic failover and repair after tenure_groups_pause(). Idempotent.
///
/// @param node Node handle.
/// @param group Group name.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_resume(
    node: tenure_node,
    group: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        n.node.groups().resume(group)
    })
}

/// After a forced recovery, confirms and unfreezes the replication table.
///
/// @param node Node handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the table is not frozen. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_groups_confirm(node: tenure_node, err: ErrorOut) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| n.node.groups().confirm())
}

/// Elects a server's replica in a group whose election is blocked, and waits until the group has a
/// primary. The writes that this replica lacks are lost. Another replica becomes the primary if the
/// missing data comes back first.
///
/// @param node Node handle.
/// @param group Group name.
/// @param server Node ID of the server, or `{NULL, 0}` for the furthest running replica.
/// @param flags 0 or TENURE_GROUPS_FORCE.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
/// @param out_len Receives the length of the node ID in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE if the group has a primary or can elect one safely or, unless forced,
///   if another replica has a better copy; #TENURE_ERR_TIMEOUT, after which the choice stays in
///   effect. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_accept_loss(
    node: tenure_node,
    group: tenure_bytes,
    server: tenure_bytes,
    flags: u32,
    timeout_ms: u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = TextOut::optional(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        // SAFETY: guaranteed by the caller.
        let server = unsafe { optional_text(server, "server", NAME_MAX)? };
        let groups = groups_with_flags(&n, flags)?;
        let primary = groups.accept_loss(group, server, Duration::from_millis(timeout_ms))?;
        // SAFETY: guaranteed by the caller.
        out.map_or(Ok(()), |out| unsafe { out.put(primary.as_bytes()) })
    })
}

/// Reports a group's status as a JSON object, with each replica's position, lag and errors.
///
/// @param node Node handle.
/// @param group Group name.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_status(
    node: tenure_node,
    group: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        let report = json(&n.node.groups().status(group)?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&report) }
    })
}

/// Reports a group's failovers, elections and commands as a JSON array, oldest first.
///
/// @param node Node handle.
/// @param group Group name. The group may have been dropped.
/// @param limit Maximum number of events. The latest ones are returned.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_history(
    node: tenure_node,
    group: tenure_bytes,
    limit: u32,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        let report = json(&n.node.groups().history(group, limit)?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&report) }
    })
}

/// Reports the status of all groups as a JSON array, sorted by name.
///
/// @param node Node handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_groups_list(
    node: tenure_node,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = TextOut::new(out_text, out_len)?;
        let report = json(&n.node.groups().list()?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&report) }
    })
}

pub(crate) fn is_forced(flags: u32) -> Result<bool> {
    if flags & !TENURE_GROUPS_FORCE != 0 {
        return Err(Error::invalid("flags", "must be 0 or TENURE_GROUPS_FORCE"));
    }
    Ok(flags & TENURE_GROUPS_FORCE != 0)
}

fn groups_with_flags(n: &NodeObject, flags: u32) -> Result<Groups> {
    Ok(n.node.groups().force(is_forced(flags)?))
}

/// # Safety
/// As [`text`].
pub(crate) unsafe fn ranges_from_c(input: tenure_bytes, name: &str) -> Result<Vec<ShardRange>> {
    // SAFETY: guaranteed by the caller.
    parse_ranges(&unsafe { string_from_c(input, name)? })
}

/// # Safety
/// As [`map_from_c`].
unsafe fn config_from_c(settings: *const tenure_pair, count: usize) -> Result<GroupConfig> {
    let mut config = GroupConfig::new();
    // SAFETY: guaranteed by the caller.
    for (name, value) in unsafe { map_from_c(settings, count, "settings")? } {
        config.set(&name, &value)?;
    }
    Ok(config)
}

/// # Safety
/// Everything that `spec` points to must be readable.
unsafe fn spec_from_c(spec: &tenure_group_spec) -> Result<GroupSpec> {
    // SAFETY: guaranteed by the caller.
    unsafe {
        Ok(GroupSpec {
            name: string_from_c(spec.name, "spec.name")?,
            replicas: strings_from_c(spec.replicas, spec.replica_count, "spec.replicas")?,
            primary: optional_text(spec.primary, "spec.primary", NAME_MAX)?.map(str::to_owned),
            config: config_from_c(spec.settings, spec.setting_count)?,
        })
    }
}
