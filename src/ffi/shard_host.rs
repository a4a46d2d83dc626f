//! Hosts that keep the data of shards, as tables of functions.

use std::ffi::c_void;
use std::sync::Arc;
use std::time::Duration;

use super::args::{lend, ms_up, reserved};
use super::callback::{HostCallback, host_call, require_functions};
use super::types::{tenure_bytes, tenure_error};
use crate::base::{Result, Status};
use crate::node::shards::{CopyProgress, NodeLoad, ShardCopy, ShardHost, ShardLoad, ShardRun};

/// Consecutive shards.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shard_run {
    /// The first shard.
    pub first: u32,
    /// The last shard, which is included.
    pub last: u32,
}

/// A copy of shards from one group to another. The library's, and valid until the callback returns.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shard_copy {
    /// Size of this struct in the library; fields beyond it do not exist.
    pub struct_size: u32,
    /// 0.
    pub reserved0: u32,
    /// Number of the move. Later moves have larger numbers.
    pub id: u64,
    /// The shards: `run_count` runs, sorted, at least one.
    pub runs: *const tenure_shard_run,
    /// Number of runs, at most 64.
    pub run_count: usize,
    /// Group that gives the shards. This node leads it.
    pub from: tenure_bytes,
    /// Office of this node. Send it with each batch: the target passes it to
    /// tenure_shards_may_copy().
    pub epoch: u64,
    /// Group that gets the shards.
    pub to: tenure_bytes,
    /// Node that leads that group.
    pub target: tenure_bytes,
    /// Address at which clients of the host reach that node.
    pub address: tenure_bytes,
    /// Office of that node.
    pub target_epoch: u64,
}

/// Progress of a copy, for the host to fill in. All fields are 0 at first.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct tenure_copy_progress {
    /// sizeof(tenure_copy_progress) of the library, which sets it before the call.
    pub struct_size: u32,
    /// 1 if the target answers, else 0.
    pub reachable: i32,
    /// Bytes that have been copied.
    pub done: u64,
    /// Bytes that are to be copied, as far as the host knows.
    pub total: u64,
    /// Bytes that are not at the target yet, those of the snapshot included.
    pub lag: u64,
}

/// Stands for a value that is not known.
pub const TENURE_UNKNOWN: u64 = u64::MAX;

/// Load of a node, for the host to fill in. All values are TENURE_UNKNOWN at first.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_node_load {
    /// sizeof(tenure_node_load) of the library, which sets it before the call.
    pub struct_size: u32,
    /// 0.
    pub reserved0: u32,
    /// Use of its processors, in thousandths.
    pub cpu: u64,
    /// Time within which 95 % of the requests are answered, us.
    pub p95_us: u64,
    /// Bytes of all its data.
    pub bytes: u64,
}

/// Adds the load of one shard to the answer of `load`: bytes of its data, and requests per second.
/// The library passes this function to the host; it is valid until `load` returns. Returns
/// #TENURE_OK, or #TENURE_LIMIT for more than 1048576 shards.
pub type tenure_shard_load_fn =
    Option<unsafe extern "C" fn(loads: *mut c_void, shard: u32, bytes: u64, requests: u64) -> i32>;

/// A host that keeps the data of shards, and replicates them in its groups. Start from
/// TENURE_SHARD_HOST_INIT. The library copies the struct. All functions but `load` and `free` are
/// required.
///
/// The functions are called on threads of the library, named tenure-move, with all signals blocked,
/// 2 MiB of stack, and no lock of the library held. There is one call at a time for each move, and
/// one for each group; `position` and `acked` may come beside them. The functions may call the
/// library, but must not close the node or its shards. They must not longjmp or end their thread.
/// What the arguments point to is valid until the function returns.
///
/// Each function returns a #tenure_status: #TENURE_OK; #TENURE_TIMEOUT for "not yet", and the call
/// comes again; or another one for a failure. Then the call comes again too, and after several
/// failures a move is given up. A call may come again after a crash, and has to do no harm then.
/// An exception, and a number that is no status, count as #TENURE_SERVICE_FAILED. The function may
/// write the reason to err->message, which is empty at first; the library ignores the rest of *err.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_shard_host {
    /// sizeof(tenure_shard_host) of the header that the caller was compiled with.
    pub struct_size: u32,
    /// 0.
    pub reserved0: u32,
    /// Passed to every function.
    pub user: *mut c_void,
    /// Begins to replicate a group from its leader, drops what the leader's log lacks, and returns
    /// at once. Refuses offices below the highest one seen. `address` is that at which clients of
    /// the host reach the leader.
    pub follow: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            leader: tenure_bytes,
            address: tenure_bytes,
            epoch: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Prepares to lead: applies everything that was received, and returns once all members that
    /// tenure_shards_acks() names have confirmed it. Then the group's gate opens. With any status
    /// but #TENURE_TIMEOUT another member is elected.
    pub lead: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            epoch: u64,
            timeout_ms: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Gets the last position of this leader's log. Positions never decrease.
    pub position: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            out_position: *mut u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Gets the position up to which a member has confirmed this leader's log on its present
    /// connection; 0 if that has ended, or is silent.
    pub acked: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            node: tenure_bytes,
            out_position: *mut u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Begins to send the shards to the target, or resumes: all data, and then what is written. It
    /// takes the place of an earlier copy with the same number. At the target it replaces what an
    /// earlier move has left of these shards.
    pub copy_begin: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Gets the progress of a copy.
    pub copy_poll: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            out_progress: *mut tenure_copy_progress,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Returns #TENURE_OK once the target has everything up to `position`, on all members that have
    /// to confirm its writes. Nobody writes these shards meanwhile.
    pub copy_finish: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            position: u64,
            timeout_ms: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Lets go of what a copy uses at the source. Every copy that has begun ends with this call,
    /// also when its shards belong to the target by now: its data there stay.
    pub copy_cancel: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            copy: *const tenure_shard_copy,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Runs the requests again that met TENURE_ROUTE_FROZEN in these shards. Each finds its shard
    /// open, away, or frozen once more. Called on all members of the group that gives them.
    pub unpark: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            runs: *const tenure_shard_run,
            run_count: usize,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Deletes the data of shards that the group does not own. What a move with a number above
    /// `upto` has brought stays.
    pub drop_shards: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            runs: *const tenure_shard_run,
            run_count: usize,
            upto: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Deletes all data of a group of which this node is no longer a member.
    pub drop_group: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            group: tenure_bytes,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Gets the load of this node, by which shards are spread. Calls `add` with `loads` for each
    /// shard, or at least for the hottest ones. Called each 30 s, beside other calls. NULL, and
    /// #TENURE_UNSUPPORTED, stand for a load that is not known.
    pub load: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            out_load: *mut tenure_node_load,
            add: tenure_shard_load_fn,
            loads: *mut c_void,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Called once with `user`, on any thread, when the host is no longer used and its last call
    /// has returned. Not called when the library has refused the host, nor in a forked child. May
    /// be NULL.
    pub free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    /// 0.
    pub reserved: [u64; 4],
}

// SAFETY: the functions may be called on any thread, as the header says, and `user` is only passed
// to them.
unsafe impl Send for tenure_shard_host {}
// SAFETY: as above.
unsafe impl Sync for tenure_shard_host {}

/// Most shards in one report of a load.
const LOADS_MAX: usize = 1 << 20;
/// Size of the struct in the first version that has it.
pub(super) const SHARD_HOST_FIRST: usize = size_of::<tenure_shard_host>();

/// Host of shards behind a table of functions.
#[derive(Clone)]
pub(super) struct HostFunctions {
    pub(super) host: Arc<HostCallback<tenure_shard_host>>,
}

impl HostFunctions {
    /// Name of the host in error messages.
    const NAME: &str = "host of the shards";

    pub(super) fn new(given: tenure_shard_host) -> Result<HostFunctions> {
        reserved("host", &given.reserved)?;
        reserved("host", &[u64::from(given.reserved0)])?;
        let functions = [
            ("follow", given.follow.is_some()),
            ("lead", given.lead.is_some()),
            ("position", given.position.is_some()),
            ("acked", given.acked.is_some()),
            ("copy_begin", given.copy_begin.is_some()),
            ("copy_poll", given.copy_poll.is_some()),
            ("copy_finish", given.copy_finish.is_some()),
            ("copy_cancel", given.copy_cancel.is_some()),
            ("unpark", given.unpark.is_some()),
            ("drop_shards", given.drop_shards.is_some()),
            ("drop_group", given.drop_group.is_some()),
        ];
        require_functions("host", &functions)?;
        Ok(HostFunctions { host: HostCallback::new(given, given.user, given.free) })
    }
}

fn plain_runs(runs: &[ShardRun]) -> Vec<tenure_shard_run> {
    runs.iter().map(|run| tenure_shard_run { first: run.first, last: run.last }).collect()
}

/// Makes the description of a copy, which borrows from both arguments.
fn plain_copy(copy: &ShardCopy, runs: &[tenure_shard_run]) -> tenure_shard_copy {
    tenure_shard_copy {
        struct_size: size_of::<tenure_shard_copy>() as u32,
        reserved0: 0,
        id: copy.id,
        runs: runs.as_ptr(),
        run_count: runs.len(),
        from: lend(&copy.from),
        epoch: copy.epoch.0,
        to: lend(&copy.to),
        target: lend(&copy.target),
        address: lend(&copy.address),
        target_epoch: copy.target_epoch.0,
    }
}

/// # Safety
/// As the header says of #tenure_shard_load_fn.
unsafe extern "C" fn add(loads: *mut c_void, shard: u32, bytes: u64, requests: u64) -> i32 {
    // SAFETY: the caller passes on what `load` was given, on the thread and for the time of that
    // call.
    let Some(loads) = (unsafe { loads.cast::<Vec<ShardLoad>>().as_mut() }) else {
        return Status::InvalidArgument as i32;
    };
    if loads.len() >= LOADS_MAX {
        return Status::Limit as i32;
    }
    loads.push(ShardLoad { shard, bytes, requests });
    Status::Ok as i32
}

impl ShardHost for HostFunctions {
    fn follow(&self, group: &str, leader: &str, address: &str, epoch: u64) -> Result<()> {
        host_call!(self.follow(lend(group), lend(leader), lend(address), epoch))
    }

    fn lead(&self, group: &str, epoch: u64, timeout: Duration) -> Result<()> {
        host_call!(self.lead(lend(group), epoch, ms_up(timeout)))
    }

    fn position(&self, group: &str) -> Result<u64> {
        let mut position = 0;
        host_call!(self.position(lend(group), &mut position))?;
        Ok(position)
    }

    fn acked(&self, group: &str, node: &str) -> Result<u64> {
        let mut position = 0;
        host_call!(self.acked(lend(group), lend(node), &mut position))?;
        Ok(position)
    }

    fn copy_begin(&self, copy: &ShardCopy) -> Result<()> {
        let runs = plain_runs(&copy.runs);
        host_call!(self.copy_begin(&plain_copy(copy, &runs)))
    }

    fn copy_poll(&self, copy: &ShardCopy) -> Result<CopyProgress> {
        let runs = plain_runs(&copy.runs);
        let struct_size = size_of::<tenure_copy_progress>() as u32;
        let mut out = tenure_copy_progress { struct_size, ..Default::default() };
        host_call!(self.copy_poll(&plain_copy(copy, &runs), &mut out))?;
        let tenure_copy_progress { reachable, done, total, lag, .. } = out;
        Ok(CopyProgress { done, total, lag, reachable: reachable != 0 })
    }

    fn copy_finish(&self, copy: &ShardCopy, position: u64, timeout: Duration) -> Result<()> {
        let runs = plain_runs(&copy.runs);
        host_call!(self.copy_finish(&plain_copy(copy, &runs), position, ms_up(timeout)))
    }

    fn copy_cancel(&self, copy: &ShardCopy) -> Result<()> {
        let runs = plain_runs(&copy.runs);
        host_call!(self.copy_cancel(&plain_copy(copy, &runs)))
    }

    fn unpark(&self, shards: &[ShardRun]) -> Result<()> {
        let runs = plain_runs(shards);
        host_call!(self.unpark(runs.as_ptr(), runs.len()))
    }

    fn drop_shards(&self, group: &str, shards: &[ShardRun], upto: u64) -> Result<()> {
        let runs = plain_runs(shards);
        host_call!(self.drop_shards(lend(group), runs.as_ptr(), runs.len(), upto))
    }

    fn drop_group(&self, group: &str) -> Result<()> {
        host_call!(self.drop_group(lend(group)))
    }

    fn load(&self) -> Result<Option<NodeLoad>> {
        let struct_size = size_of::<tenure_node_load>() as u32;
        let (cpu, p95_us, bytes) = (TENURE_UNKNOWN, TENURE_UNKNOWN, TENURE_UNKNOWN);
        let mut out = tenure_node_load { struct_size, reserved0: 0, cpu, p95_us, bytes };
        let mut shards: Vec<ShardLoad> = Vec::new();
        match host_call!(self.load(&mut out, Some(add), (&raw mut shards).cast())) {
            Err(error) if error.status() == Status::Unsupported => return Ok(None),
            ended => ended?,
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
