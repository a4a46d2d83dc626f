//! Callbacks by which the orchestrator asks its host whether a run may begin, and which shards a
//! schedule has.

use std::ffi::c_void;
use std::sync::Arc;

use super::args::{lend, text};
use super::callback::HostCallback;
use super::guard::{guard_clone, guard_or};
use super::orchestrator::{OrchestratorObject, tenure_orchestrator};
use super::types::{tenure_bytes, tenure_error};
use crate::base::{Error, Result, Status};
use crate::node::orchestrator::ShardList;

/// Longest name that is read, in bytes.
const NAME_MAX: usize = 1024;
/// Most nodes of a shard.
const NODES_MAX: usize = 1024;

/// Decides whether a run of a schedule may begin on this node. Returns #TENURE_OK if it may. Any
/// other number refuses the run; the function may then write the reason to err->message, which
/// is empty at first. `target` is empty for a singleton. The function is called on threads of
/// the library, several calls at a time. A call that takes longer than 5 s, or throws, refuses
/// the run. The function must not longjmp, end its thread or close the orchestrator. The texts
/// are valid until it returns.
pub type tenure_run_gate_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        schedule: tenure_bytes,
        target: tenure_bytes,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Adds one shard, with the names of its nodes, to the answer of a #tenure_topology_fn. The
/// library passes this function to the topology function; it is valid until that one returns.
/// Returns #TENURE_OK, or #TENURE_INVALID_ARGUMENT: then the whole answer counts as a failure.
pub type tenure_shard_fn = Option<
    unsafe extern "C" fn(
        shards: *mut c_void,
        shard: tenure_bytes,
        nodes: *const tenure_bytes,
        count: usize,
    ) -> i32,
>;

/// Lists the shards of a schedule: calls `add` with `shards` once for each of them. Returns
/// #TENURE_OK, or any other number when the shards are not known; the function may then write
/// the reason to err->message, which is empty at first. The function is called on a thread of
/// the library. An exception is a failure. The function must not longjmp, end its thread or
/// close the orchestrator.
pub type tenure_topology_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        schedule: tenure_bytes,
        add: tenure_shard_fn,
        shards: *mut c_void,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Adds a gate for runs: it is asked before each attempt that begins on this node. If the gate
/// refuses, or does not answer within 5 s, the run is put off and the gate is asked again 5 s
/// later. The run has the gate's answer as its reason; it does not fail.
///
/// Parameters: orchestrator; gate - see #tenure_run_gate_fn; user - passed to it; free - called
/// once with `user`, on any thread, when the function is no longer used; not called in a forked
/// child; may be NULL; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: `user` is the library's after success, until it calls `free`. After a failure it
/// stays the caller's.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_add_gate(
    orchestrator: tenure_orchestrator,
    gate: tenure_run_gate_fn,
    user: *mut c_void,
    free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let host =
            HostCallback::new(gate.ok_or_else(|| Error::invalid("gate", "is NULL"))?, user, free);
        let own = host.clone();
        host.hand(|| {
            o.0.add_gate(Arc::new(move |schedule, target| {
                let (schedule, target) = (lend(&schedule.id), lend(target));
                // SAFETY: the host's function, called as the header says.
                own.ask("gate", |gate, user, err| unsafe { gate(user, schedule, target, err) })
                    .err()
            }))
        })
    })
}

/// Sets the function that lists the shards of schedules with scope `each_shard`. It is called
/// before each of their ticks, on the node that gives out work: set it on every node that may
/// come to do so. If the function fails, or does not answer within 5 s, the last known shards
/// are used, and status and health say so. Before its first answer there are no shards.
///
/// Parameters: orchestrator; topology - see #tenure_topology_fn; NULL for none; user - passed to
/// it; free - called once with `user`, on any thread, when the function is no longer used; not
/// called in a forked child; may be NULL; err - may be NULL.
/// Returns: as tenure_orchestrator_add_gate().
/// Memory: `user` is the library's after success, until it calls `free`. After a failure, or for
/// a NULL topology, it stays the caller's.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_set_topology(
    orchestrator: tenure_orchestrator,
    topology: tenure_topology_fn,
    user: *mut c_void,
    free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let Some(topology) = topology else { return o.0.set_topology(None) };
        let host = HostCallback::new(topology, user, free);
        let own = host.clone();
        host.hand(|| {
            o.0.set_topology(Some(Arc::new(move |schedule| {
                let mut answer = TopologyAnswer::default();
                let (id, place) = (lend(&schedule.id), (&raw mut answer).cast::<c_void>());
                // SAFETY: the host's function, called as the header says; `answer` outlives the
                // call.
                own.ask("topology", |topology, user, err| unsafe {
                    topology(user, id, Some(add), place, err)
                })?;
                answer.wrong.map_or(Ok(answer.shards), Err)
            })))
        })
    })
}

/// The shards that a topology function has listed so far, and its first mistake.
#[derive(Default)]
struct TopologyAnswer {
    shards: ShardList,
    wrong: Option<String>,
}

/// # Safety
/// As the header says of #tenure_shard_fn.
unsafe extern "C" fn add(
    shards: *mut c_void,
    shard: tenure_bytes,
    nodes: *const tenure_bytes,
    count: usize,
) -> i32 {
    // SAFETY: the caller passes on what the topology was given, on the thread and for the time of
    // that call.
    let Some(answer) = (unsafe { shards.cast::<TopologyAnswer>().as_mut() }) else {
        return Status::InvalidArgument as i32;
    };
    let panicked = || Err(Error::new(Status::Panic, "a panic while a shard was taken"));
    // SAFETY: the header asks for readable bytes.
    match guard_or(panicked(), || unsafe { named(shard, nodes, count) }) {
        Ok(one) => {
            answer.shards.push(one);
            Status::Ok as i32
        }
        Err(why) => {
            answer.wrong.get_or_insert_with(|| why.message().to_owned());
            why.status() as i32
        }
    }
}

/// # Safety
/// What the arguments point to must be readable.
unsafe fn named(
    shard: tenure_bytes,
    nodes: *const tenure_bytes,
    count: usize,
) -> Result<(String, Vec<String>)> {
    // SAFETY: the caller's promise.
    let shard = unsafe { text(shard, "shard", NAME_MAX)? }.to_owned();
    if count > NODES_MAX {
        return Err(Error::invalid("nodes", format_args!("{count} are above {NODES_MAX}")));
    }
    if count > 0 && (nodes.is_null() || !nodes.is_aligned()) {
        return Err(Error::invalid("nodes", "is NULL, or not aligned"));
    }
    // SAFETY: the caller's promise, and the pointer has just been looked at.
    let nodes = if count == 0 { &[] } else { unsafe { std::slice::from_raw_parts(nodes, count) } };
    // SAFETY: as above.
    let nodes =
        nodes.iter().map(|node| unsafe { text(*node, "node", NAME_MAX) }.map(str::to_owned));
    Ok((shard, nodes.collect::<Result<_>>()?))
}
