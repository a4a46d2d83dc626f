//! Guards against panics. The body of every exported function runs in one: no panic reaches C,
//! and the node in which it happened is poisoned.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::error::{failed, report};
use super::table::{self, HandleObject};
use super::types::tenure_error;
use super::{inject, log};
use crate::base::{Error, Result, Status};

/// Runs a body that needs no object, and reports its end in the return value and in `err`.
#[inline]
pub(super) fn guard(err: *mut tenure_error, body: impl FnOnce() -> Result<()>) -> i32 {
    let run = || {
        inject::call();
        report(err, body())
    };
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|payload| failed(err, &panicked(payload)))
}

/// Runs a body on the object that `handle` names. After a panic the object's node is poisoned.
#[inline]
pub(super) fn guard_on<T: HandleObject>(
    handle: u64,
    err: *mut tenure_error,
    body: impl FnOnce(&T) -> Result<()>,
) -> i32 {
    // The lookup cannot panic, so one `catch_unwind` is enough for the whole call.
    let object = match table::pin::<T>(handle) {
        Ok(object) => object,
        Err(e) => return failed(err, &e),
    };
    // The closure returns the status and not the `Result`: that is large, and moving it would
    // cost more than the rest of this function.
    let run = || {
        inject::call();
        report(err, body(&object))
    };
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|payload| poisoned(&*object, payload, err))
}

/// As [`guard_on`], for bodies that wait or that run callbacks: works on a clone, so that the
/// object can be freed meanwhile.
pub(super) fn guard_clone<T: HandleObject + Clone>(
    handle: u64,
    err: *mut tenure_error,
    body: impl FnOnce(T) -> Result<()>,
) -> i32 {
    let object = match table::pin::<T>(handle) {
        Ok(object) => object.clone(),
        Err(e) => return failed(err, &e),
    };
    let used = object.clone();
    let run = || {
        inject::call();
        report(err, body(used))
    };
    let status = catch_unwind(AssertUnwindSafe(run))
        .unwrap_or_else(|payload| poisoned(&object, payload, err));
    // This is the last clone if the handle was freed meanwhile. Dropping it then ends the
    // object.
    contained(|| drop(object));
    status
}

/// As [`guard_clone`], for bodies that block: fails inside a callback, where they would deadlock.
pub(super) fn guard_blocking<T: HandleObject + Clone>(
    handle: u64,
    err: *mut tenure_error,
    body: impl FnOnce(T) -> Result<()>,
) -> i32 {
    guard_clone(handle, err, |object| log::check_may_wait().and_then(|()| body(object)))
}

/// Frees a handle whose object needs nothing but to be dropped.
pub(super) fn guard_free<T: HandleObject>(handle: u64) {
    guard_or(false, || table::remove::<T>(handle));
}

/// Runs a body that cannot fail; `fallback` is the answer after a panic.
pub(super) fn guard_or<R>(fallback: R, body: impl FnOnce() -> R) -> R {
    let run = AssertUnwindSafe(|| {
        inject::call();
        body()
    });
    catch_unwind(run).unwrap_or_else(|payload| {
        discard(payload);
        fallback
    })
}

/// Runs `body` and drops any panic, for a caller that has no guard around it.
pub(super) fn contained(body: impl FnOnce()) {
    if let Err(payload) = catch_unwind(AssertUnwindSafe(body)) {
        discard(payload);
    }
}

#[cold]
fn poisoned<T: HandleObject>(
    object: &T,
    payload: Box<dyn Any + Send>,
    err: *mut tenure_error,
) -> i32 {
    let error = panicked(payload);
    // This may panic too. Then the node stays as far poisoned as it is.
    contained(|| object.poison(error.message()));
    failed(err, &error)
}

#[cold]
fn panicked(payload: Box<dyn Any + Send>) -> Error {
    let text = payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    let error = Error::new(
        Status::Panic,
        format!("a panic was caught: {}", text.unwrap_or("without a message")),
    );
    discard(payload);
    error
}

/// Drops the payload of a panic. Its destructor is foreign code and may panic again; the payload
/// of that second panic is leaked.
fn discard(payload: Box<dyn Any + Send>) {
    if let Err(second) = catch_unwind(AssertUnwindSafe(|| drop(payload))) {
        std::mem::forget(second);
    }
}
