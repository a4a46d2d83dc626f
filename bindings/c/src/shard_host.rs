//! The callbacks of a host that stores shards. In a migration, the primary of the source group
//! copies shards to the target, which is the primary of the destination group.

use std::ffi::c_void;

use tenure::base::{Result, Status};
use tenure::replication::{
    CopyOutcome, CopyProgress, NodeLoad, ShardCopy, ShardHost, ShardLoad, ShardRange,
};

use crate::args::borrow;
use crate::base::{tenure_bytes, tenure_error};
use crate::callback::{host_call, require_functions};
use crate::replica_host::{HostCallbacks, tenure_follow_fn, tenure_position_fn, tenure_promote_fn};

const LOADS_MAX: usize = 1 << 20;

pub(crate) const SHARD_HOST_MIN_SIZE: usize = size_of::<tenure_shard_host>();

/// A range of shards.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shard_range {
    /// First shard.
    pub first: u32,
    /// Last shard, inclusive.
    pub last: u32,
}

/// Describes a transfer of shards from one group to another. Valid until the callback returns.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shard_copy {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// Migration ID. Later migrations have higher IDs.
    pub id: u64,
    /// The shards, as sorted ranges.
    pub ranges: *const tenure_shard_range,
    /// Number of ranges, 1 to 64.
    pub range_count: usize,
    /// Source group, whose primary is this node.
    pub from: tenure_bytes,
    /// This node's epoch. Send the epoch with each batch of copied data. The target passes the
    /// epoch to tenure_shards_enter_copy().
    pub epoch: u64,
    /// Destination group.
    pub to: tenure_bytes,
    /// The target: the primary of the destination group.
    pub target: tenure_bytes,
    /// Address at which clients reach the target.
    pub address: tenure_bytes,
    /// The target's epoch.
    pub target_epoch: u64,
}

/// Converts a copy. The result borrows from both arguments.
fn copy_to_c(copy: &ShardCopy, ranges: &[tenure_shard_range]) -> tenure_shard_copy {
    tenure_shard_copy {
        struct_size: size_of::<tenure_shard_copy>() as u32,
        reserved0: 0,
        id: copy.id,
        ranges: ranges.as_ptr(),
        range_count: ranges.len(),
        from: borrow(&copy.from),
        epoch: copy.epoch.0,
        to: borrow(&copy.to),
        target: borrow(&copy.target),
        address: borrow(&copy.address),
        target_epoch: copy.target_epoch.0,
    }
}

/// Progress of a copy, for the host to fill in. The offset is preset to TENURE_UNKNOWN, and the
/// other values to 0.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct tenure_copy_progress {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// 1 if the target is reachable, otherwise 0.
    pub reachable: i32,
    /// Amount of existing data copied so far, in any unit. It must increase as the copy proceeds.
    pub copied: u64,
    /// Estimated total amount of existing data, in the same unit.
    pub total: u64,
    /// The offset in the source's log up to which the target has confirmed all writes to the
    /// shards; TENURE_UNKNOWN until the target has the existing data. The offset must also advance
    /// past log records that belong to other shards.
    pub offset: u64,
}

/// How a copy ended.
#[repr(i32)]
pub enum tenure_copy_outcome {
    /// The destination group owns the shards.
    Completed = 1,
    /// The migration was aborted, and the source keeps the shards.
    Aborted = 2,
    /// This node is no longer the source's primary. The next primary may resume the migration.
    Interrupted = 3,
}

/// Marks an offset or a load value as unknown.
pub const TENURE_UNKNOWN: u64 = u64::MAX;

/// Load of a node, for the host to fill in. The values are preset to TENURE_UNKNOWN.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_node_load {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// CPU utilization, in thousandths.
    pub cpu: u64,
    /// 95th percentile of request latency, in microseconds.
    pub p95_us: u64,
    /// Total data size, in bytes.
    pub bytes: u64,
}

/// Reports one shard's size in bytes and its requests per second. This function may be called only
/// until the `load` callback returns. Returns #TENURE_OK, or #TENURE_ERR_LIMIT after 1048576
/// shards.
pub type tenure_shard_load_fn =
    Option<unsafe extern "C" fn(loads: *mut c_void, shard: u32, bytes: u64, requests: u64) -> i32>;

/// Callbacks of a database that can also migrate shards. The library copies this struct. All
/// callbacks except `load` and `free` are required.
///
/// The rules of #tenure_replica_host apply. The callbacks for one migration never overlap each
/// other, but they may run concurrently with any other callback. Repeated failures of `copy_begin`
/// or `copy_poll` abort the migration.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shard_host {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// As in #tenure_replica_host.
    pub modes: u32,
    /// Passed to every callback.
    pub user: *mut c_void,
    /// See #tenure_position_fn. While the node belongs to no group, `group` is empty. In that case,
    /// report #TENURE_POSITION_KIND_EMPTY only if it is safe to overwrite the node's data.
    pub position: tenure_position_fn,
    /// See #tenure_follow_fn.
    pub follow: tenure_follow_fn,
    /// See #tenure_promote_fn.
    pub promote: tenure_promote_fn,
    /// Starts or resumes copying shards to the target: first the existing data, then new writes.
    /// The copy must replace any data that the target already has for these shards.
    pub copy_begin: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Returns the progress of a copy. After a failure, `copy_begin` is called again.
    pub copy_poll: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            out_progress: *mut tenure_copy_progress,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Returns #TENURE_OK once the target has confirmed all writes to the shards up to `offset`,
    /// and #TENURE_ERR_AGAIN until then. Client writes to the shards are paused meanwhile, so send
    /// any remaining writes to the target at once. A failure abandons this cutover attempt.
    pub copy_finish: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            offset: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Stops sending, and releases the source's resources for a copy. `outcome` is a
    /// #tenure_copy_outcome. Do not delete shard data here, whatever the outcome: the library
    /// arranges the deletion on the source or the target.
    pub copy_end: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            outcome: i32,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Deletes the data of shards that the group does not own. Write the deletion to the group's
    /// log, so that the replicas apply it too. Called on the primary. No migration writes to these
    /// shards during the call.
    pub drop_shards: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            ranges: *const tenure_shard_range,
            range_count: usize,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Deletes all data of a group that no longer has a replica on this node. The host is already
    /// detached when this callback runs.
    pub drop_group: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Reports this node's load for the rebalancer, and calls `add` for each shard, or at least for
    /// the busiest shards. Pass the opaque pointer `loads` as the first argument of `add`. Called
    /// every `balance_ms`, concurrently with other callbacks. The load is unknown if this callback
    /// is NULL or returns #TENURE_ERR_UNSUPPORTED.
    pub load: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            out_load: *mut tenure_node_load,
            add: tenure_shard_load_fn,
            loads: *mut c_void,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// As in #tenure_replica_host.
    pub free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    /// Must be 0.
    pub reserved: [u64; 4],
}

// SAFETY: the header requires thread-safe callbacks, and `user` is only passed to them. The
// struct contains no other data pointers.
unsafe impl Send for tenure_shard_host {}

// SAFETY: as above.
unsafe impl Sync for tenure_shard_host {}

/// Checks that the host provides all required shard callbacks. The error names the first missing
/// callback.
pub(crate) fn require_shard_callbacks(host: &tenure_shard_host) -> Result<()> {
    let functions = [
        ("copy_begin", host.copy_begin.is_some()),
        ("copy_poll", host.copy_poll.is_some()),
        ("copy_finish", host.copy_finish.is_some()),
        ("copy_end", host.copy_end.is_some()),
        ("drop_shards", host.drop_shards.is_some()),
        ("drop_group", host.drop_group.is_some()),
    ];
    require_functions("host", &functions)
}

fn known(value: u64) -> Option<u64> {
    (value != TENURE_UNKNOWN).then_some(value)
}

fn ranges_to_c(ranges: &[ShardRange]) -> Vec<tenure_shard_range> {
    ranges.iter().map(|range| tenure_shard_range { first: range.first, last: range.last }).collect()
}

/// # Safety
/// See `tenure_shard_load_fn`.
unsafe extern "C" fn add(loads: *mut c_void, shard: u32, bytes: u64, requests: u64) -> i32 {
    // SAFETY: the callback passes back the pointer it received, on the same thread and before it
    // returns.
    let Some(loads) = (unsafe { loads.cast::<Vec<ShardLoad>>().as_mut() }) else {
        return Status::InvalidArgument as i32;
    };
    if loads.len() >= LOADS_MAX {
        return Status::Limit as i32;
    }
    loads.push(ShardLoad { shard, bytes, requests });
    Status::Ok as i32
}

impl ShardHost for HostCallbacks {
    fn copy_begin(&self, copy: &ShardCopy) -> Result<()> {
        let ranges = ranges_to_c(&copy.ranges);
        host_call!(self.copy_begin(&copy_to_c(copy, &ranges)))
    }

    fn copy_poll(&self, copy: &ShardCopy) -> Result<CopyProgress> {
        let ranges = ranges_to_c(&copy.ranges);
        let struct_size = size_of::<tenure_copy_progress>() as u32;
        let mut out =
            tenure_copy_progress { struct_size, offset: TENURE_UNKNOWN, ..Default::default() };
        host_call!(self.copy_poll(&copy_to_c(copy, &ranges), &mut out))?;
        let tenure_copy_progress { reachable, copied, total, offset, .. } = out;
        Ok(CopyProgress { copied, total, offset: known(offset), reachable: reachable != 0 })
    }

    fn copy_finish(&self, copy: &ShardCopy, offset: u64) -> Result<()> {
        let ranges = ranges_to_c(&copy.ranges);
        host_call!(self.copy_finish(&copy_to_c(copy, &ranges), offset))
    }

    fn copy_end(&self, copy: &ShardCopy, outcome: CopyOutcome) -> Result<()> {
        let ranges = ranges_to_c(&copy.ranges);
        let outcome = match outcome {
            CopyOutcome::Completed => tenure_copy_outcome::Completed,
            CopyOutcome::Aborted => tenure_copy_outcome::Aborted,
            CopyOutcome::Interrupted => tenure_copy_outcome::Interrupted,
        };
        host_call!(self.copy_end(&copy_to_c(copy, &ranges), outcome as i32))
    }

    fn drop_shards(&self, group: &str, shards: &[ShardRange]) -> Result<()> {
        let ranges = ranges_to_c(shards);
        host_call!(self.drop_shards(borrow(group), ranges.as_ptr(), ranges.len()))
    }

    fn drop_group(&self, group: &str) -> Result<()> {
        host_call!(self.drop_group(borrow(group)))
    }

    fn load(&self) -> Result<Option<NodeLoad>> {
        let struct_size = size_of::<tenure_node_load>() as u32;
        let (cpu, p95_us, bytes) = (TENURE_UNKNOWN, TENURE_UNKNOWN, TENURE_UNKNOWN);
        let mut out = tenure_node_load { struct_size, reserved0: 0, cpu, p95_us, bytes };
        let mut shards: Vec<ShardLoad> = Vec::new();
        match host_call!(self.load(&mut out, Some(add), (&raw mut shards).cast())) {
            Err(error) if error.status() == Status::Unsupported => return Ok(None),
            result => result?,
        }
        Ok(Some(NodeLoad {
            cpu: known(out.cpu).map(|thousandths| thousandths as f32 / 1_000.0),
            p95_us: known(out.p95_us),
            bytes: known(out.bytes),
            shards,
        }))
    }
}
