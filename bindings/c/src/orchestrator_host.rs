//! The orchestrator's callbacks for preconditions and topology.
//!
//! A precondition decides whether a run may start on this node. A topology lists the targets of a
//! schedule: named units, such as replica groups, that each get their own run.

use std::ffi::c_void;
use std::sync::Arc;

use tenure::base::{Error, Result, Status};
use tenure::orchestrator::TargetList;

use crate::args::{borrow, text};
use crate::base::{tenure_bytes, tenure_error};
use crate::callback::HostCallback;
use crate::error::ErrorOut;
use crate::guard::{guard_clone, guard_or};
use crate::orchestrator::{OrchestratorObject, tenure_orchestrator};

const NAME_MAX: usize = 1024;

const NODES_MAX: usize = 1024;

/// Collects the targets that a topology callback reports, and the first error in adding a target.
#[derive(Default)]
struct TargetCollector {
    targets: TargetList,
    error: Option<String>,
}

/// Decides whether a run may start on this node. Returns #TENURE_OK to allow it. Any other status
/// postpones the run, and `err->message` may give the reason. `target` is empty if the schedule
/// runs once per cluster.
///
/// The callback runs concurrently on library threads. If it takes more than 5 s, the run is
/// postponed. The callback must not throw, call longjmp, exit its thread or close
/// the orchestrator. Its arguments are valid until it returns.
pub type tenure_precondition_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        schedule: tenure_bytes,
        target: tenure_bytes,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Adds one target and the names of its nodes (at most 1024) to a topology. This function may be
/// called only until the topology callback returns. Returns #TENURE_OK, or
/// #TENURE_ERR_INVALID_ARGUMENT, which fails the whole topology.
pub type tenure_target_fn = Option<
    unsafe extern "C" fn(
        targets: *mut c_void,
        target: tenure_bytes,
        nodes: *const tenure_bytes,
        count: usize,
    ) -> i32,
>;

/// Lists the targets of a schedule. Call `add` once for each target, passing the opaque pointer
/// `targets` as its first argument. Returns #TENURE_OK, or any other status if the targets are
/// unknown, in which case `err->message` may give the reason.
///
/// The callback runs on a library thread. It must not throw, call longjmp, exit its thread or close
/// the orchestrator.
pub type tenure_topology_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        schedule: tenure_bytes,
        add: tenure_target_fn,
        targets: *mut c_void,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Adds a precondition that is checked before each attempt on this node. If the precondition is not
/// met, the run is postponed and does not fail. The run reports the reason, and the precondition is
/// checked again after 5 s.
///
/// @param orchestrator Orchestrator handle.
/// @param precondition The callback.
/// @param user Passed to the callback.
/// @param free Called once with `user`, on any thread, when the callback is no longer needed. Not
///   called if this call fails, nor in a forked child. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_add_precondition(
    orchestrator: tenure_orchestrator,
    precondition: tenure_precondition_fn,
    user: *mut c_void,
    free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    err: ErrorOut,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let host = HostCallback::new(
            precondition.ok_or_else(|| Error::invalid("precondition", "is NULL"))?,
            user,
            free,
        );
        let callback = host.clone();
        host.register(|| {
            o.0.add_precondition(Arc::new(move |schedule, target| {
                let (schedule, target) = (borrow(&schedule.id), borrow(target));
                // SAFETY: the host provides the callback, and the arguments outlive the call.
                callback
                    .call_for_message("precondition", |precondition, user, err| unsafe {
                        precondition(user, schedule, target, err)
                    })
                    .err()
            }))
        })
    })
}

/// Sets the callback that lists the targets of schedules that run once per target. Before each
/// tick, one of the nodes that can run the schedule calls it. Set it on all of them, before their
/// handlers. If the callback fails or takes more than 5 s, the last known targets are used. The
/// orchestrator's status and health reports then show the failure.
///
/// @param orchestrator Orchestrator handle.
/// @param topology The callback, or NULL to remove it, in which case `free` is not called.
/// @param user Passed to the callback.
/// @param free Called once with `user`, on any thread, when the callback is no longer needed. Not
///   called if this call fails, nor in a forked child. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_set_topology(
    orchestrator: tenure_orchestrator,
    topology: tenure_topology_fn,
    user: *mut c_void,
    free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    err: ErrorOut,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let Some(topology) = topology else { return o.0.set_topology(None) };
        let host = HostCallback::new(topology, user, free);
        let callback = host.clone();
        host.register(|| {
            o.0.set_topology(Some(Arc::new(move |schedule| {
                let mut collector = TargetCollector::default();
                let (id, targets) = (borrow(&schedule.id), (&raw mut collector).cast::<c_void>());
                // SAFETY: the host provides the callback, and the arguments outlive the call.
                callback.call_for_message("topology", |topology, user, err| unsafe {
                    topology(user, id, Some(add), targets, err)
                })?;
                collector.error.map_or(Ok(collector.targets), Err)
            })))
        })
    })
}

/// # Safety
/// See `tenure_target_fn`.
unsafe extern "C" fn add(
    targets: *mut c_void,
    target: tenure_bytes,
    nodes: *const tenure_bytes,
    count: usize,
) -> i32 {
    // SAFETY: the callback passes back the pointer it received, on the same thread and before it
    // returns.
    let Some(collector) = (unsafe { targets.cast::<TargetCollector>().as_mut() }) else {
        return Status::InvalidArgument as i32;
    };
    let panicked = || Err(Error::new(Status::Panic, "internal panic while adding a target"));
    // SAFETY: guaranteed by the caller.
    match guard_or(panicked(), || unsafe { target_from_c(target, nodes, count) }) {
        Ok(target) => {
            collector.targets.push(target);
            Status::Ok as i32
        }
        Err(reason) => {
            collector.error.get_or_insert_with(|| reason.message().to_owned());
            reason.status() as i32
        }
    }
}

/// # Safety
/// Everything that the arguments point to must be readable.
unsafe fn target_from_c(
    target: tenure_bytes,
    nodes: *const tenure_bytes,
    count: usize,
) -> Result<(String, Vec<String>)> {
    // SAFETY: guaranteed by the caller.
    let target = unsafe { text(target, "target", NAME_MAX)? }.to_owned();
    if count > NODES_MAX {
        return Err(Error::invalid(
            "nodes",
            format_args!("{count} names exceed the limit of {NODES_MAX}"),
        ));
    }
    if count > 0 && (nodes.is_null() || !nodes.is_aligned()) {
        return Err(Error::invalid("nodes", "is NULL or misaligned"));
    }
    // SAFETY: guaranteed by the caller.
    let nodes = if count == 0 { &[] } else { unsafe { std::slice::from_raw_parts(nodes, count) } };
    // SAFETY: guaranteed by the caller.
    let nodes =
        nodes.iter().map(|node| unsafe { text(*node, "node", NAME_MAX) }.map(str::to_owned));
    Ok((target, nodes.collect::<Result<_>>()?))
}
