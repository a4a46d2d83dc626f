//! Task handlers, and the calls that a handler makes on its task.
//!
//! An attempt is one node's execution of a run, with its own lease and fencing token. A try is one
//! call of a task's handler within an attempt; a retry after a failure is a new try.

use std::ffi::c_void;
use std::sync::Arc;
use std::time::Duration;

use tenure::base::{Error, Result, Status};
use tenure::orchestrator::{Handler, Stop, TaskContext, TaskResult};

use crate::args::{OutParameter, borrow, ms_up, text};
use crate::base::{tenure_bytes, tenure_error};
use crate::callback::HostCallback;
use crate::error::ErrorOut;
use crate::guard::{guard_clone, guard_free, guard_on};
use crate::orchestrator::{OrchestratorObject, tenure_orchestrator};
use crate::table;
use crate::table::HandleObject;

pub(crate) const TEXT_MAX: usize = 4096;

pub(crate) struct TaskObject {
    pub(crate) context: TaskContext,
    key: String,
}

impl HandleObject for TaskObject {
    const TYPE: u8 = 24;
    const NAME: &'static str = "task";
    fn poison(&self, reason: &str) {
        self.context.finish(Err(reason.to_owned()));
    }
}

impl TaskObject {
    fn new(context: TaskContext) -> TaskObject {
        TaskObject { key: context.idempotency_key(), context }
    }
}

type TaskFn = unsafe extern "C-unwind" fn(*mut c_void, tenure_task, *mut tenure_error) -> i32;

struct TaskHandleGuard(u64);

impl Drop for TaskHandleGuard {
    fn drop(&mut self) {
        table::remove::<TaskObject>(self.0);
    }
}

/// A handle to one try of a task, that is, to one call of the task's handler.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_task {
    /// Opaque.
    pub id: u64,
}

/// Why a handler must stop.
#[repr(i32)]
pub enum tenure_stop_reason {
    /// The handler may continue.
    None = 0,
    /// The run was cancelled.
    Cancelled = 1,
    /// The task reached its time limit.
    TimedOut = 2,
    /// The time window in which the schedule may run has closed.
    WindowClosed = 3,
    /// The attempt's lease has expired, so another attempt may be running.
    Lost = 4,
    /// The orchestrator is closing.
    Closing = 5,
    /// Another task failed, and the schedule halts on failure.
    Halted = 6,
}

pub(crate) fn stop_to_c(reason: Stop) -> i32 {
    (match reason {
        Stop::No => tenure_stop_reason::None,
        Stop::Cancelled => tenure_stop_reason::Cancelled,
        Stop::TimedOut => tenure_stop_reason::TimedOut,
        Stop::WindowClosed => tenure_stop_reason::WindowClosed,
        Stop::Lost => tenure_stop_reason::Lost,
        Stop::Closing => tenure_stop_reason::Closing,
        Stop::Halted => tenure_stop_reason::Halted,
    }) as i32
}

/// Handler flag: the handler returns immediately, and the host calls tenure_task_finish() later.
pub const TENURE_TASK_DEFERRED: u32 = 1;

/// Runs a task. Returns #TENURE_OK if the task succeeded. A deferred handler returns #TENURE_OK
/// once the task has started. Any other return value, even #TENURE_ERR_AGAIN, fails the task and
/// ends its handle. `err->message` may give the reason.
///
/// By default, a handler runs on its own thread and may block. `task` is then valid until the
/// handler returns. A deferred handler (TENURE_TASK_DEFERRED) runs on the orchestrator's thread and
/// must not block. `task` is then valid until the host frees the handle. A handler must not throw,
/// call longjmp or exit its thread.
pub type tenure_task_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        task: tenure_task,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Description of a task. Its strings are valid as long as the task's handle.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_task_info {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Attempt number, from 1. Earlier attempts were lost or postponed.
    pub attempt: u32,
    /// Try number within the attempt, from 1.
    pub try_number: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// Run ID.
    pub run: u64,
    /// Fencing token, higher than those of all earlier attempts. Pass it to the resource that the
    /// task writes.
    pub token: u64,
    /// Tick of the run, in Unix ms.
    pub tick_ms: i64,
    /// Schedule ID.
    pub schedule: tenure_bytes,
    /// Node or target of the run; empty if the schedule runs once for the whole cluster.
    pub target: tenure_bytes,
    /// Task kind.
    pub kind: tenure_bytes,
    /// Task name within the schedule.
    pub name: tenure_bytes,
    /// A key of the form `schedule/target/tick`. It is the same for all attempts of the run.
    pub idempotency_key: tenure_bytes,
    /// Handler parameters. They come from the first of these that has parameters: the request that
    /// started the run, the task, or the schedule.
    pub params: tenure_bytes,
}

/// Registers or replaces the handler of a task kind. This node receives a run only if the node has
/// a handler for every task of that run. A try that is in progress keeps the handler with which it
/// started.
///
/// @param orchestrator Orchestrator handle.
/// @param kind Task kind: 1 to 128 printable ASCII characters without spaces.
/// @param handler The callback.
/// @param user Passed to the callback.
/// @param free Called once with `user`, on any thread, when the callback is no longer needed. Not
///   called if this call fails, nor in a forked child. May be NULL.
/// @param flags 0 or TENURE_TASK_DEFERRED.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_EXISTS on a client that has another orchestrator with handlers. Otherwise
///   #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_orchestrator_task(
    orchestrator: tenure_orchestrator,
    kind: tenure_bytes,
    handler: tenure_task_fn,
    user: *mut c_void,
    free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    flags: u32,
    err: ErrorOut,
) -> i32 {
    guard_clone(orchestrator.id, err, |o: OrchestratorObject| {
        let call = handler.ok_or_else(|| Error::invalid("handler", "is NULL"))?;
        if flags & !TENURE_TASK_DEFERRED != 0 {
            return Err(Error::invalid("flags", format_args!("{flags:#x} has unknown bits")));
        }
        // SAFETY: guaranteed by the caller.
        let kind = unsafe { text(kind, "kind", TEXT_MAX)? };
        let host = HostCallback::new(call, user, free);
        let callback = host.clone();
        let handler = if flags & TENURE_TASK_DEFERRED == 0 {
            Handler::Blocking(Arc::new(move |context: &TaskContext| callback.blocking(context)))
        } else {
            Handler::Deferred(Arc::new(move |context| callback.deferred(context)))
        };
        host.register(|| o.0.register(kind, handler))
    })
}

/// Returns the description of a task.
///
/// @param task Task handle.
/// @param out_info Receives the description. Initialize it with TENURE_TASK_INFO_INIT.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_task_get_info(
    task: tenure_task,
    out_info: *mut tenure_task_info,
    err: ErrorOut,
) -> i32 {
    guard_on(task.id, err, |t: &TaskObject| {
        let out = OutParameter::required(out_info, "out_info")?;
        // SAFETY: guaranteed by the caller.
        let caller_size = unsafe { out_info.cast::<u32>().read() } as usize;
        if caller_size < size_of::<tenure_task_info>() {
            return Err(Error::invalid(
                "out_info",
                format_args!(
                    "struct_size {caller_size} is below {}",
                    size_of::<tenure_task_info>()
                ),
            ));
        }
        let c = &t.context;
        let info = tenure_task_info {
            struct_size: size_of::<tenure_task_info>() as u32,
            attempt: c.attempt(),
            try_number: c.try_number(),
            reserved0: 0,
            run: c.run(),
            token: c.token().0,
            tick_ms: c.tick_ms(),
            schedule: borrow(c.schedule()),
            target: borrow(c.target()),
            kind: borrow(c.kind()),
            name: borrow(c.task()),
            idempotency_key: borrow(&t.key),
            params: borrow(c.params()),
        };
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(info) };
        Ok(())
    })
}

/// Returns whether the handler must stop, and why.
///
/// @param task Task handle.
/// @param timeout_ms Time to sleep first, in ms. A stop request ends the sleep.
/// @param out_stop Receives a #tenure_stop_reason.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. Blocks for at most `timeout_ms`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_task_stop_reason(
    task: tenure_task,
    timeout_ms: u64,
    out_stop: *mut i32,
    err: ErrorOut,
) -> i32 {
    let may_block = timeout_ms > 0;
    on_task(task, err, |context| {
        let out = OutParameter::required(out_stop, "out_stop")?;
        if may_block {
            context.wait_stop(Duration::from_millis(timeout_ms));
        }
        let reason = context.stop();
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(stop_to_c(reason)) };
        Ok(())
    })
}

/// Checks by the local clock that the attempt still holds its lease. Call this function before and
/// after every write that a later attempt relies on.
///
/// @param task Task handle.
/// @param out_remaining_ms Receives the time until the lease expires. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_EXPIRED, with the attempt's token in `err->token`, if the lease may have
///   expired or the run has ended. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_task_check(
    task: tenure_task,
    out_remaining_ms: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(task.id, err, |t: &TaskObject| {
        let out = OutParameter::optional(out_remaining_ms, "out_remaining_ms")?;
        let remaining = t.context.remaining();
        t.context.check()?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(ms_up(remaining)) };
        Ok(())
    })
}

/// Finishes a deferred task. Only the first call has an effect. The handle must still be freed.
///
/// @param task Task handle.
/// @param status #TENURE_OK for success, or any other status for failure.
/// @param message Reason for a failure, at most 4096 bytes. The first 256 are kept.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_task_finish(
    task: tenure_task,
    status: i32,
    message: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_on(task.id, err, |t: &TaskObject| {
        // SAFETY: guaranteed by the caller.
        let message = unsafe { text(message, "message", TEXT_MAX)? };
        t.context.finish(if status == Status::Ok as i32 {
            Ok(())
        } else {
            Err(message.to_owned())
        });
        Ok(())
    })
}

/// Frees the handle of a deferred task, without blocking. If the task has not been finished, it is
/// marked as failed.
///
/// @param task Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_task_free(task: tenure_task) {
    guard_free::<TaskObject>(task.id);
}

impl HostCallback<TaskFn> {
    fn run(&self, task: u64) -> TaskResult {
        // SAFETY: the host provides the callback, and the arguments outlive the call.
        self.call_for_message("handler", |call, user, err| unsafe {
            call(user, tenure_task { id: task }, err)
        })
    }

    fn blocking(&self, context: &TaskContext) -> TaskResult {
        let id =
            table::insert(TaskObject::new(context.clone())).map_err(|e| e.message().to_owned())?;
        // Free the handle even after a panic, because a live handle keeps the try from ending.
        let _guard = TaskHandleGuard(id);
        self.run(id)
    }

    fn deferred(&self, context: TaskContext) {
        let id = match table::insert(TaskObject::new(context.clone())) {
            Ok(id) => id,
            Err(e) => return context.finish(Err(e.message().to_owned())),
        };
        if let Err(reason) = self.run(id) {
            context.finish(Err(reason));
            table::remove::<TaskObject>(id);
        }
    }
}

/// Runs a blocking call on a clone of the task's context, so that the handle can be freed
/// meanwhile.
pub(crate) fn on_task(
    task: tenure_task,
    err: ErrorOut,
    body: impl FnOnce(TaskContext) -> Result<()>,
) -> i32 {
    let mut context = None;
    let status = guard_on(task.id, err, |t: &TaskObject| {
        context = Some(t.context.clone());
        Ok(())
    });
    match context {
        Some(context) if status == Status::Ok as i32 => crate::guard::guard(err, || body(context)),
        _ => status,
    }
}
