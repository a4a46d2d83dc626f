//! The operations of `tenure shard`.

use std::ffi::c_char;
use std::time::Duration;

use tenure::base::Result;
use tenure::replication::{BalanceMode, ExplainSubject, PlanScenario};

use crate::args::{OutParameter, optional_text, optional_value, out_of_range, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::groups::{NAME_MAX, NO_MIGRATION, is_forced, ranges_from_c};
use crate::guard::guard_blocking;
use crate::owned::{TextOut, json};
use crate::schedule::strings_from_c;
use crate::shards::{ShardsObject, tenure_shards};

/// The argument of tenure_shards_balance().
#[repr(i32)]
pub enum tenure_balance_mode {
    /// Balance the load automatically.
    On = 1,
    /// Do not balance the load. Lost replicas are still replaced.
    Off = 2,
    /// Run one round, and keep the current mode.
    Now = 3,
}

const OWNERS_TEXT_MAX: usize = 1 << 20;

/// Sets the number of shards and declares their owners, once. Every later change of owner is a
/// migration.
///
/// @param shards Shards handle.
/// @param count Number of shards, 1 to 1048576.
/// @param owners Optional: the group that has the data of each shard, such as `g1=0-99 g2=100-255`.
///   By default, the first group of shard hosts owns all shards, even if it is created later.
/// @param flags 0 or TENURE_GROUPS_FORCE.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the shards are defined differently; #TENURE_ERR_UNSAFE, unless
///   forced, if an empty group would own shards beside a group that has started with data.
///   Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_define(
    shards: tenure_shards,
    count: u32,
    owners: tenure_bytes,
    flags: u32,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        // SAFETY: the caller passes a valid byte string.
        let text = unsafe { optional_text(owners, "owners", OWNERS_TEXT_MAX) }?.unwrap_or_default();
        let owners: Vec<_> = text.split_whitespace().map(str::parse).collect::<Result<_>>()?;
        s.0.define(count, &owners, is_forced(flags)?)
    })
}

/// Starts migrating shards of one group to another group.
///
/// @param shards Shards handle.
/// @param ranges Shard ranges, such as `0-4095,5000`.
/// @param group Name of the target group.
/// @param max_pause_ms Maximum write pause of the first cutover attempt in ms, or NULL for the
///   `pause_ms` of the source's primary.
/// @param out_migration Receives the migration ID for tenure_shards_wait(), or 0 if no data has to
///   move. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE if the target has no primary or too few in-sync replicas;
///   #TENURE_ERR_BUSY if another migration conflicts, with its ID in `err->token`. Otherwise
///   #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_migrate(
    shards: tenure_shards,
    ranges: tenure_bytes,
    group: tenure_bytes,
    max_pause_ms: *const u64,
    out_migration: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let out = OutParameter::optional(out_migration, "out_migration")?;
        // SAFETY: guaranteed by the caller.
        let ranges = unsafe { ranges_from_c(ranges, "ranges")? };
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        // SAFETY: guaranteed by the caller.
        let max_pause_ms = unsafe { optional_value(max_pause_ms, "max_pause_ms")? };
        let migration = s.0.migrate(&ranges, group, max_pause_ms.map(Duration::from_millis))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(migration.unwrap_or(NO_MIGRATION)) };
        Ok(())
    })
}

/// Rolls back a migration.
///
/// @param shards Shards handle.
/// @param migration Migration ID.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the migration has cut over or completed; #TENURE_ERR_UNSAFE if the
///   rollback would discard the best copy of a group's data. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_abort(
    shards: tenure_shards,
    migration: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| s.0.abort(migration))
}

/// Like tenure_groups_wait(). Afterwards, this handle's routing includes the result.
///
/// @param shards Shards handle.
/// @param migration Migration ID. If it is 0, the call succeeds immediately.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_CANCELLED if the migration was aborted; #TENURE_ERR_TIMEOUT, with the
///   migration's current step in the message. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_wait(
    shards: tenure_shards,
    migration: u64,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        if migration == NO_MIGRATION {
            return Ok(());
        }
        s.0.wait(migration, Duration::from_millis(timeout_ms))
    })
}

/// Turns automatic load balancing on or off, or balances once.
///
/// @param shards Shards handle.
/// @param mode A #tenure_balance_mode.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_balance(
    shards: tenure_shards,
    mode: i32,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| s.0.balance(balance_mode_from_c(mode)?))
}

/// After a forced recovery, assigns shards to the group that has their data. Copies nothing.
///
/// @param shards Shards handle.
/// @param ranges Shard ranges, such as `0-4095,5000`.
/// @param group Group name.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the routing table is not frozen. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_assign(
    shards: tenure_shards,
    ranges: tenure_bytes,
    group: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        // SAFETY: guaranteed by the caller.
        let ranges = unsafe { ranges_from_c(ranges, "ranges")? };
        // SAFETY: guaranteed by the caller.
        let group = unsafe { text(group, "group", NAME_MAX)? };
        s.0.assign(&ranges, group)
    })
}

/// Reports what the rebalancer would do in a scenario, as a JSON object with `changes`, `notes`,
/// and the `rejections` that the scenario would meet. Changes nothing.
///
/// @param shards Shards handle.
/// @param balance Whether to assume that automatic balancing is on.
/// @param decommission Node IDs of the servers whose decommission to assume. May be NULL.
/// @param decommission_count Number of elements in `decommission`.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_plan(
    shards: tenure_shards,
    balance: bool,
    decommission: *const tenure_bytes,
    decommission_count: usize,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let decommission =
            unsafe { strings_from_c(decommission, decommission_count, "decommission")? };
        let report = json(&s.0.plan(&PlanScenario { balance, decommission })?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&report) }
    })
}

/// Reports what groups, servers and migrations are waiting for, as a JSON array.
///
/// @param shards Shards handle.
/// @param name A group or a server, or `{NULL, 0}` for everything.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_explain(
    shards: tenure_shards,
    name: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let name = unsafe { optional_text(name, "name", NAME_MAX)? };
        let report = json(&s.0.explain(name.map_or(ExplainSubject::All, ExplainSubject::Name))?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&report) }
    })
}

/// Like tenure_shards_explain(), for one migration.
///
/// @param shards Shards handle.
/// @param migration Migration ID.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_explain_migration(
    shards: tenure_shards,
    migration: u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let out = TextOut::new(out_text, out_len)?;
        let report = json(&s.0.explain(ExplainSubject::Migration(migration))?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&report) }
    })
}

/// Reports all shards with their owners, as a JSON array of ranges in ascending order. To route
/// requests, use tenure_shards_routing() instead.
///
/// @param shards Shards handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_ranges(
    shards: tenure_shards,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let out = TextOut::new(out_text, out_len)?;
        let report = json(&s.0.ranges()?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&report) }
    })
}

/// Reports the active and recently ended migrations as a JSON object.
///
/// @param shards Shards handle.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_migrations(
    shards: tenure_shards,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let out = TextOut::new(out_text, out_len)?;
        let report = json(&s.0.migrations()?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&report) }
    })
}

fn balance_mode_from_c(mode: i32) -> Result<BalanceMode> {
    match mode {
        _ if mode == tenure_balance_mode::On as i32 => Ok(BalanceMode::On),
        _ if mode == tenure_balance_mode::Off as i32 => Ok(BalanceMode::Off),
        _ if mode == tenure_balance_mode::Now as i32 => Ok(BalanceMode::Now),
        _ => Err(out_of_range("mode", mode.into())),
    }
}
