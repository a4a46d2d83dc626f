//! Panic guards. Every exported function runs its body inside a guard, so a panic never unwinds
//! into C. Instead, the panic *poisons* the node: from then on, the node can only report its status
//! and be closed.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use tenure::base::{Error, Result, Status};

use crate::error::{ErrorOut, report, report_error};
use crate::table::{self, HandleObject};
use crate::{inject, log};

/// Runs a body that needs no handle. Returns the body's status, and writes the details to `err`.
#[inline]
pub(crate) fn guard(err: ErrorOut, body: impl FnOnce() -> Result<()>) -> i32 {
    let run = || {
        inject::call();
        report(err, body())
    };
    catch_unwind(AssertUnwindSafe(run))
        .unwrap_or_else(|payload| report_error(err, &panicked(payload)))
}

/// Runs a body on the object behind `handle`. A panic poisons the object's node.
#[inline]
pub(crate) fn guard_on<T: HandleObject>(
    handle: u64,
    err: ErrorOut,
    body: impl FnOnce(&T) -> Result<()>,
) -> i32 {
    // The lookup cannot panic, so one `catch_unwind` covers the whole call.
    let object = match table::pin::<T>(handle) {
        Ok(object) => object,
        Err(e) => return report_error(err, &e),
    };
    // The closure returns only the status code. Moving the large `Result` out of `catch_unwind`
    // would cost more than the rest of this function.
    let run = || {
        inject::call();
        report(err, body(&object))
    };
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|payload| poisoned(&*object, payload, err))
}

/// Like [`guard_on`], but passes a clone of the object to the body, so that the handle can be freed
/// while the body blocks or runs callbacks.
pub(crate) fn guard_clone<T: HandleObject + Clone>(
    handle: u64,
    err: ErrorOut,
    body: impl FnOnce(T) -> Result<()>,
) -> i32 {
    let object = match table::pin::<T>(handle) {
        Ok(object) => object.clone(),
        Err(e) => return report_error(err, &e),
    };
    let used = object.clone();
    let run = || {
        inject::call();
        report(err, body(used))
    };
    let status = catch_unwind(AssertUnwindSafe(run))
        .unwrap_or_else(|payload| poisoned(&object, payload, err));
    // If the handle was freed meanwhile, this drop runs the object's destructor.
    catch_and_discard(|| drop(object));
    status
}

/// Like [`guard_clone`], but fails inside a callback, where blocking could deadlock.
pub(crate) fn guard_blocking<T: HandleObject + Clone>(
    handle: u64,
    err: ErrorOut,
    body: impl FnOnce(T) -> Result<()>,
) -> i32 {
    guard_clone(handle, err, |object| log::check_may_block().and_then(|()| body(object)))
}

pub(crate) fn guard_free<T: HandleObject>(handle: u64) {
    guard_or(false, || table::remove::<T>(handle));
}

/// Runs an infallible body, and returns `fallback` after a panic.
pub(crate) fn guard_or<R>(fallback: R, body: impl FnOnce() -> R) -> R {
    guard_write(fallback, || {
        inject::call();
        body()
    })
}

/// Like [`guard_or`], for the write path. Tests inject no panics there, because they use that path
/// to observe the effect of a panic.
#[inline(always)]
pub(crate) fn guard_write<R>(fallback: R, body: impl FnOnce() -> R) -> R {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|payload| {
        discard(payload);
        fallback
    })
}

/// Like [`guard_or`], but passes the message of a panic to `poison`.
pub(crate) fn guard_or_poison<R>(
    fallback: R,
    poison: impl FnOnce(&str),
    body: impl FnOnce() -> R,
) -> R {
    let run = AssertUnwindSafe(|| {
        inject::call();
        body()
    });
    catch_unwind(run).unwrap_or_else(|payload| {
        catch_and_discard(|| poison(panicked(payload).message()));
        fallback
    })
}

/// Runs `body` and discards any panic.
pub(crate) fn catch_and_discard(body: impl FnOnce()) {
    if let Err(payload) = catch_unwind(AssertUnwindSafe(body)) {
        discard(payload);
    }
}

#[cold]
fn poisoned<T: HandleObject>(object: &T, payload: Box<dyn Any + Send>, err: ErrorOut) -> i32 {
    let error = panicked(payload);
    // If `poison` itself panics, that panic is discarded, and the node may be only partly poisoned.
    catch_and_discard(|| object.poison(error.message()));
    report_error(err, &error)
}

#[cold]
fn panicked(payload: Box<dyn Any + Send>) -> Error {
    let text = payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    let error =
        Error::new(Status::Panic, format!("internal panic: {}", text.unwrap_or("no message")));
    discard(payload);
    error
}

/// Drops a panic payload. If its destructor panics too, the second payload is leaked.
fn discard(payload: Box<dyn Any + Send>) {
    if let Err(second) = catch_unwind(AssertUnwindSafe(|| drop(payload))) {
        std::mem::forget(second);
    }
}
