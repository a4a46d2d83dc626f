//! The callbacks of a host that stores shards.

use std::ffi::c_void;
use std::sync::Arc;
use std::time::Duration;

use super::args::{borrow, ms_up, reserved};
use super::base::{tenure_bytes, tenure_error};
use super::callback::{HostCallback, host_call, require_functions};
use crate::base::{Result, Status};
use crate::node::shards::{CopyProgress, NodeLoad, ShardCopy, ShardHost, ShardLoad, ShardRange};

const LOADS_MAX: usize = 1 << 20;

pub(super) const SHARD_HOST_MIN_SIZE: usize = size_of::<tenure_shard_host>();

/// Adapts the C callbacks to [`ShardHost`].
#[derive(Clone)]
pub(super) struct ShardCallbacks {
    pub(super) host: Arc<HostCallback<tenure_shard_host>>,
}

/// A range of shards.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shard_range {
    /// First shard.
    pub first: u32,
    /// Last shard, inclusive.
    pub last: u32,
}

/// A copy of shards between two groups. Valid until the callback returns.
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
    /// This node's epoch. Send it with each batch, for the target's tenure_shards_may_copy().
    pub epoch: u64,
    /// Target group.
    pub to: tenure_bytes,
    /// Primary of the target group.
    pub target: tenure_bytes,
    /// Client address of that primary.
    pub address: tenure_bytes,
    /// Epoch of that primary.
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

/// Progress of a copy, for the host to fill in. The values are preset to 0.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct tenure_copy_progress {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// 1 if the target is reachable, otherwise 0.
    pub reachable: i32,
    /// Bytes copied.
    pub done: u64,
    /// Estimated total bytes.
    pub total: u64,
    /// Bytes that have not reached the target, including the snapshot.
    pub lag: u64,
}

/// Marks a load value as unknown.
pub const TENURE_UNKNOWN: u64 = u64::MAX;

/// Load of a node, for the host to fill in. The values are preset to TENURE_UNKNOWN.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_node_load {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// CPU utilization per mille.
    pub cpu: u64,
    /// 95th percentile of request latency, in microseconds.
    pub p95_us: u64,
    /// Total data size.
    pub bytes: u64,
}

/// Reports one shard's size in bytes and its requests per second. Valid until the `load` callback
/// returns. Returns #TENURE_OK, or #TENURE_ERR_LIMIT after 1048576 shards.
pub type tenure_shard_load_fn =
    Option<unsafe extern "C" fn(loads: *mut c_void, shard: u32, bytes: u64, requests: u64) -> i32>;

/// Callbacks of a host that stores and replicates shards. The library copies this struct. All
/// callbacks except `load` and `free` are required.
///
/// Callbacks run on library threads with all signals blocked, 2 MiB of stack and no library lock
/// held. They are serialized per migration and per group, with two exceptions. First, `position`,
/// `acked` and `drop_shards` may run concurrently with other callbacks. Second, the library stops
/// waiting for a call one second after its timeout, so that call may overlap later ones. They may
/// call the library, but must not close the node or its shards, call longjmp or exit their thread.
/// Arguments are valid until the callback returns.
///
/// A callback returns #TENURE_OK, #TENURE_ERR_TIMEOUT if it is not ready yet, or another status on
/// failure. The library retries after a timeout and after a failure, but repeated failures abort a
/// migration. Callbacks must be idempotent: they may be retried after a crash. An exception or an
/// unknown status counts as
/// #TENURE_ERR_SERVICE_FAILED. A callback may describe a failure in `err->message`, which is
/// initially empty; the other fields are ignored.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shard_host {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// Passed to every callback.
    pub user: *mut c_void,
    /// Starts replicating a group from its primary at `address`, discards log entries that the
    /// primary lacks, and returns immediately. Must reject an epoch below the highest one seen.
    pub follow: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            primary: tenure_bytes,
            address: tenure_bytes,
            epoch: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Prepares to become primary: applies everything received, and returns once all replicas in
    /// tenure_shards_acks() have acknowledged it. The group's gate then opens. After any error
    /// except #TENURE_ERR_TIMEOUT, another replica is elected.
    pub lead: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            epoch: u64,
            timeout_ms: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Returns the last position in this primary's log. Positions must never decrease.
    pub position: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            out_position: *mut u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Returns the position that a replica has acknowledged on its current connection; 0 if it is
    /// disconnected or unresponsive.
    pub acked: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            node: tenure_bytes,
            out_position: *mut u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Starts or resumes copying: first the existing data, then new writes. Replaces an earlier
    /// copy with the same ID, and any data of these shards that an earlier migration left on the
    /// target.
    pub copy_begin: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Returns the progress of a copy.
    pub copy_poll: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            out_progress: *mut tenure_copy_progress,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Returns #TENURE_OK once the target has everything up to `position`, on all replicas that
    /// must acknowledge its writes. The shards receive no writes meanwhile.
    pub copy_finish: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            position: u64,
            timeout_ms: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Releases the source's resources. Called for every started copy, including a successful one,
    /// so it must not delete data on the target.
    pub copy_cancel: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Retries the requests that were rejected with #TENURE_REASON_FROZEN. A retried request may be
    /// admitted, find that another group now owns the shard, or find the shard frozen again. Called
    /// on all replicas of the source group.
    pub unpark: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            ranges: *const tenure_shard_range,
            range_count: usize,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Deletes the data of shards that the group does not own. `upto` is a migration ID: keep any
    /// data that a later migration has copied here.
    pub drop_shards: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            ranges: *const tenure_shard_range,
            range_count: usize,
            upto: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Deletes all data of a group that no longer has a replica on this node.
    pub drop_group: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Reports this node's load for the rebalancer, and calls `add` with `loads` for each shard, or
    /// at least the hottest ones. Called every `balance_ms`, concurrently with other callbacks.
    /// NULL or #TENURE_ERR_UNSUPPORTED means that the load is unknown.
    pub load: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            out_load: *mut tenure_node_load,
            add: tenure_shard_load_fn,
            loads: *mut c_void,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Called once with `user`, on any thread, after the last callback has returned. Not called if
    /// the library rejects this struct, nor in a forked child. May be NULL.
    pub free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    /// Must be 0.
    pub reserved: [u64; 4],
}

// SAFETY: the header requires thread-safe callbacks, and `user` is only passed to them. Other
// pointers are read before the struct is shared.
unsafe impl Send for tenure_shard_host {}

// SAFETY: as above.
unsafe impl Sync for tenure_shard_host {}

impl ShardCallbacks {
    const NAME: &str = "shard host";

    pub(super) fn new(input: tenure_shard_host) -> Result<ShardCallbacks> {
        reserved("host", &input.reserved)?;
        reserved("host", &[u64::from(input.reserved0)])?;
        let functions = [
            ("follow", input.follow.is_some()),
            ("lead", input.lead.is_some()),
            ("position", input.position.is_some()),
            ("acked", input.acked.is_some()),
            ("copy_begin", input.copy_begin.is_some()),
            ("copy_poll", input.copy_poll.is_some()),
            ("copy_finish", input.copy_finish.is_some()),
            ("copy_cancel", input.copy_cancel.is_some()),
            ("unpark", input.unpark.is_some()),
            ("drop_shards", input.drop_shards.is_some()),
            ("drop_group", input.drop_group.is_some()),
        ];
        require_functions("host", &functions)?;
        Ok(ShardCallbacks { host: HostCallback::new(input, input.user, input.free) })
    }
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

impl ShardHost for ShardCallbacks {
    fn follow(&self, group: &str, primary: &str, address: &str, epoch: u64) -> Result<()> {
        host_call!(self.follow(borrow(group), borrow(primary), borrow(address), epoch))
    }

    fn lead(&self, group: &str, epoch: u64, timeout: Duration) -> Result<()> {
        host_call!(self.lead(borrow(group), epoch, ms_up(timeout)))
    }

    fn position(&self, group: &str) -> Result<u64> {
        let mut position = 0;
        host_call!(self.position(borrow(group), &mut position))?;
        Ok(position)
    }

    fn acked(&self, group: &str, node: &str) -> Result<u64> {
        let mut position = 0;
        host_call!(self.acked(borrow(group), borrow(node), &mut position))?;
        Ok(position)
    }

    fn copy_begin(&self, copy: &ShardCopy) -> Result<()> {
        let ranges = ranges_to_c(&copy.ranges);
        host_call!(self.copy_begin(&copy_to_c(copy, &ranges)))
    }

    fn copy_poll(&self, copy: &ShardCopy) -> Result<CopyProgress> {
        let ranges = ranges_to_c(&copy.ranges);
        let struct_size = size_of::<tenure_copy_progress>() as u32;
        let mut out = tenure_copy_progress { struct_size, ..Default::default() };
        host_call!(self.copy_poll(&copy_to_c(copy, &ranges), &mut out))?;
        let tenure_copy_progress { reachable, done, total, lag, .. } = out;
        Ok(CopyProgress { done, total, lag, reachable: reachable != 0 })
    }

    fn copy_finish(&self, copy: &ShardCopy, position: u64, timeout: Duration) -> Result<()> {
        let ranges = ranges_to_c(&copy.ranges);
        host_call!(self.copy_finish(&copy_to_c(copy, &ranges), position, ms_up(timeout)))
    }

    fn copy_cancel(&self, copy: &ShardCopy) -> Result<()> {
        let ranges = ranges_to_c(&copy.ranges);
        host_call!(self.copy_cancel(&copy_to_c(copy, &ranges)))
    }

    fn unpark(&self, shards: &[ShardRange]) -> Result<()> {
        let ranges = ranges_to_c(shards);
        host_call!(self.unpark(ranges.as_ptr(), ranges.len()))
    }

    fn drop_shards(&self, group: &str, shards: &[ShardRange], upto: u64) -> Result<()> {
        let ranges = ranges_to_c(shards);
        host_call!(self.drop_shards(borrow(group), ranges.as_ptr(), ranges.len(), upto))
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
        let known = |value: u64| (value != TENURE_UNKNOWN).then_some(value);
        Ok(Some(NodeLoad {
            cpu: known(out.cpu).map(|thousandths| thousandths as f32 / 1_000.0),
            p95_us: known(out.p95_us),
            bytes: known(out.bytes),
            shards,
        }))
    }
}
