//! Commands that change the routing table.

use std::ffi::c_char;
use std::time::Duration;

use super::args::{OutParameter, options, out_of_range, reserved};
use super::base::{tenure_bytes, tenure_error};
use super::guard::guard_blocking;
use super::owned::{TextOut, json};
use super::replica::{mode_from_c, switch_over, toggle_from_c};
use super::schedule::{reject_unused, string_from_c, strings_from_c};
use super::shards::{ShardsObject, tenure_shards};
use crate::base::{Error, Result};
use crate::replication::{GroupChange, GroupSpec, RouteCommand, ShardCommand};

/// Size of `tenure_shard_command` in its first release.
const SHARD_COMMAND_MIN_SIZE: usize = 152;

/// Action of a command. Each action lists the fields of #tenure_shard_command that it uses. Other
/// fields must keep their defaults.
#[repr(i32)]
pub enum tenure_shard_action {
    /// Sets the number of shards: count. The number can be set only once.
    Define = 1,
    /// Creates a group: group, nodes (its replicas), count (its size), min_in_sync, mode, durable,
    /// first_primary, shards. See #tenure_group_opts.
    CreateGroup = 2,
    /// Deletes a group that owns no shards: group.
    Dissolve = 3,
    /// Migrates shards to a group: shards, group, pause_ms.
    Migrate = 4,
    /// Adds, removes or replaces a replica: group, node (to add), replaces (to remove).
    ChangeReplica = 5,
    /// Requests a switchover without waiting for it: group, node. See tenure_shards_switchover().
    SetPrimary = 6,
    /// Moves the primaries off a node: node.
    Evacuate = 7,
    /// Makes an evacuated or decommissioned node active again: node.
    Restore = 8,
    /// Moves all replicas off the given nodes, and then removes those nodes: nodes.
    Decommission = 9,
    /// Aborts a migration: migration.
    Abort = 10,
    /// Promotes a replica that may lack acknowledged writes: group, node.
    AcceptLoss = 11,
    /// Enables the rebalancer.
    BalanceOn = 12,
    /// Disables the rebalancer.
    BalanceOff = 13,
    /// Runs one rebalancing round. `revision` must keep its default.
    BalanceNow = 14,
    /// Corrects the routing table after cluster recovery, by assigning shards to a group without
    /// copying data: shards, group.
    Assign = 15,
    /// Confirms the routing table after cluster recovery. Until the table is confirmed, all other
    /// actions except assign fail with #TENURE_ERR_UNSAFE.
    Confirm = 16,
    /// Changes a group's settings: group, count (its size), min_in_sync, unclean_election,
    /// trust_restarted_disks. A field that is 0 keeps the current value.
    AlterGroup = 17,
}

/// A command that changes the routing table.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shard_command {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// A #tenure_shard_action.
    pub action: i32,
    /// Group name.
    pub group: tenure_bytes,
    /// Node ID.
    pub node: tenure_bytes,
    /// Node ID of the replica to remove.
    pub replaces: tenure_bytes,
    /// Node ID of the replica that has a new group's existing data.
    pub first_primary: tenure_bytes,
    /// Node IDs.
    pub nodes: *const tenure_bytes,
    /// Number of elements in `nodes`.
    pub node_count: usize,
    /// Shard ranges, such as `0-100,200`.
    pub shards: tenure_bytes,
    /// Migration ID.
    pub migration: u64,
    /// Revision of the routing table on which the command is based, or UINT64_MAX for any. Default:
    /// UINT64_MAX.
    pub revision: u64,
    /// Number of shards, or the group size; 0 for the default size.
    pub count: u32,
    /// Minimum number of in-sync replicas; 0 for the default.
    pub min_in_sync: u32,
    /// Maximum write pause of the cutover, in ms; 0 for the default.
    pub pause_ms: u32,
    /// A #tenure_replication_mode.
    pub mode: i32,
    /// A #tenure_toggle. See #tenure_group_opts.
    pub durable: i32,
    /// A #tenure_toggle. Unsafe option: if no safe election is possible for 10 s, elect the
    /// furthest replica anyway.
    pub unclean_election: i32,
    /// A #tenure_toggle. Unsafe option for durable groups: if no safe election is possible for 10
    /// s, assume that restarted replicas still have every write that they confirmed. A disk that
    /// has lost its latest writes can then go undetected.
    pub trust_restarted_disks: i32,
    /// Must be 0.
    pub reserved: u32,
}

/// Executes a command.
///
/// @param shards Shards handle.
/// @param command The command.
/// @param out_id Receives the ID of the migration that started, or 0. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE if data or availability would be lost; #TENURE_ERR_BUSY if a
///   migration in progress conflicts, with its ID in `err->token`; #TENURE_ERR_CONFLICT if an
///   affected row of the routing table changed after `revision`; #TENURE_ERR_MISUSE;
///   #TENURE_ERR_REFUSED. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_execute(
    shards: tenure_shards,
    command: *const tenure_shard_command,
    out_id: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let out = OutParameter::optional(out_id, "out_id")?;
        // SAFETY: guaranteed by the caller.
        let command = unsafe { command_from_c(command)? };
        let id = s.0.execute(command.ok_or_else(|| Error::invalid("command", "is NULL"))?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(id) };
        Ok(())
    })
}

/// Switches a group's primary over, and waits for the result. No acknowledged write is lost.
///
/// @param shards Shards handle.
/// @param group Group name.
/// @param to Node ID of the successor, or empty for any in-sync replica.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
/// @param out_len Receives the length of the node ID in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE if the group has no primary or the successor is not in sync;
///   #TENURE_ERR_CANCELLED if the successor did not catch up, in which case the primary keeps its
///   lease; #TENURE_ERR_TIMEOUT. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_switchover(
    shards: tenure_shards,
    group: tenure_bytes,
    to: tenure_bytes,
    timeout_ms: u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let timeout = Duration::from_millis(timeout_ms);
        // SAFETY: guaranteed by the caller.
        unsafe {
            let group = string_from_c(group, "group")?;
            switch_over(to, out_text, out_len, |to| s.0.switchover(&group, to, timeout))
        }
    })
}

/// Like tenure_shards_switchover(), but must be called on the primary. The primary only gives up
/// its own lease, so the call needs no `admin` permission.
///
/// @param shards Shards handle.
/// @param group Group name.
/// @param to Node ID of the successor, or empty for any in-sync replica.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
/// @param out_len Receives the length of the node ID in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if this node is not the group's primary. Otherwise as
///   tenure_shards_switchover().
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_resign(
    shards: tenure_shards,
    group: tenure_bytes,
    to: tenure_bytes,
    timeout_ms: u64,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let timeout = Duration::from_millis(timeout_ms);
        // SAFETY: guaranteed by the caller.
        unsafe {
            let group = string_from_c(group, "group")?;
            switch_over(to, out_text, out_len, |to| s.0.resign(&group, to, timeout))
        }
    })
}

/// Dry-runs a command. The result is a JSON object. If the command would be rejected, the result
/// gives the reason. The result also lists the commands that the rebalancer would issue afterwards.
///
/// @param shards Shards handle.
/// @param command The command, or NULL for the rebalancer's current plan.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK, even if the command would be rejected; or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_plan(
    shards: tenure_shards,
    command: *const tenure_shard_command,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(shards.id, err, |s: ShardsObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&json(&s.0.plan(command_from_c(command)?)?.to_json())?) }
    })
}

/// # Safety
/// As [`options`].
unsafe fn command_from_c(input: *const tenure_shard_command) -> Result<Option<ShardCommand>> {
    use tenure_shard_action as Action;
    // SAFETY: guaranteed by the caller.
    let Some(c) = (unsafe { options(input, "command", SHARD_COMMAND_MIN_SIZE)? }) else {
        return Ok(None);
    };
    reserved("command", &[u64::from(c.reserved)])?;
    // SAFETY: guaranteed by the caller.
    let (group, node, replaces, first_primary, ranges, nodes) = unsafe {
        (
            string_from_c(c.group, "group")?,
            string_from_c(c.node, "node")?,
            string_from_c(c.replaces, "replaces")?,
            string_from_c(c.first_primary, "first_primary")?,
            string_from_c(c.shards, "shards")?,
            strings_from_c(c.nodes, c.node_count, "nodes")?,
        )
    };
    let revision = (c.revision != u64::MAX).then_some(c.revision);
    let is_set = [
        ("group", !group.is_empty()),
        ("node", !node.is_empty()),
        ("replaces", !replaces.is_empty()),
        ("shards", !ranges.is_empty()),
        ("nodes", !nodes.is_empty()),
        ("migration", c.migration != 0),
        ("count", c.count != 0),
        ("min_in_sync", c.min_in_sync != 0),
        ("pause_ms", c.pause_ms != 0),
        ("first_primary", !first_primary.is_empty()),
        ("mode", c.mode != 0),
        ("durable", c.durable != 0),
        ("unclean_election", c.unclean_election != 0),
        ("trust_restarted_disks", c.trust_restarted_disks != 0),
    ];
    let reject_others = |used: &[&str]| {
        reject_unused(
            "the action",
            &is_set.map(|(name, is_set)| (name, is_set && !used.contains(&name))),
        )
    };
    let parse = || crate::replication::parse_ranges(&ranges);
    let is = |action: Action| c.action == action as i32;
    let (used, change): (&[&str], _) = match c.action {
        _ if is(Action::Define) => (&["count"], RouteCommand::DefineShards(c.count)),
        _ if is(Action::CreateGroup) => {
            let parsed_ranges = if ranges.is_empty() { Vec::new() } else { parse()? };
            let group = GroupSpec {
                name: group,
                replicas: nodes,
                size: c.count,
                min_in_sync: c.min_in_sync,
                mode: mode_from_c(c.mode)?,
                durable: toggle_from_c(c.durable, "durable")?,
                primary: first_primary,
                ranges: parsed_ranges,
            };
            (
                &[
                    "group",
                    "nodes",
                    "count",
                    "min_in_sync",
                    "mode",
                    "durable",
                    "first_primary",
                    "shards",
                ],
                RouteCommand::CreateGroup(group),
            )
        }
        _ if is(Action::AlterGroup) => (
            &["group", "count", "min_in_sync", "unclean_election", "trust_restarted_disks"],
            RouteCommand::AlterGroup(GroupChange {
                group,
                size: (c.count != 0).then_some(c.count),
                min_in_sync: (c.min_in_sync != 0).then_some(c.min_in_sync),
                unclean_election: toggle_from_c(c.unclean_election, "unclean_election")?,
                trust_restarted_disks: toggle_from_c(
                    c.trust_restarted_disks,
                    "trust_restarted_disks",
                )?,
            }),
        ),
        _ if is(Action::Dissolve) => (&["group"], RouteCommand::DropGroup(group)),
        _ if is(Action::Migrate) => (
            &["shards", "group", "pause_ms"],
            RouteCommand::Migrate { ranges: parse()?, to: group, budget_ms: c.pause_ms },
        ),
        _ if is(Action::ChangeReplica) => {
            (&["group", "node", "replaces"], RouteCommand::ChangeReplica { group, node, replaces })
        }
        _ if is(Action::SetPrimary) => {
            (&["group", "node"], RouteCommand::Switchover { group, node })
        }
        _ if is(Action::Evacuate) => (&["node"], RouteCommand::Evacuate(node)),
        _ if is(Action::Restore) => (&["node"], RouteCommand::Restore(node)),
        _ if is(Action::Decommission) => (&["nodes"], RouteCommand::Decommission(nodes)),
        _ if is(Action::Abort) => (&["migration"], RouteCommand::Abort(c.migration)),
        _ if is(Action::AcceptLoss) => {
            (&["group", "node"], RouteCommand::AcceptLoss { group, node })
        }
        _ if is(Action::BalanceOn) => (&[], RouteCommand::Balance(true)),
        _ if is(Action::BalanceOff) => (&[], RouteCommand::Balance(false)),
        _ if is(Action::Assign) => {
            (&["shards", "group"], RouteCommand::Assign { ranges: parse()?, to: group })
        }
        _ if is(Action::Confirm) => (&[], RouteCommand::Confirm),
        _ if is(Action::BalanceNow) => {
            reject_unused("the action", &[("revision", revision.is_some())])?;
            return reject_others(&[]).map(|()| Some(ShardCommand::Rebalance));
        }
        other => return Err(out_of_range("action", other.into())),
    };
    reject_others(used).map(|()| Some(ShardCommand::Change { change, revision }))
}
