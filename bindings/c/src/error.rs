//! Conversion of statuses and errors to their C forms.

use std::ffi::{CStr, c_char};
use std::sync::OnceLock;

use tenure::base::status::{FATAL, MAYBE_APPLIED, RETRIABLE};
use tenure::base::text::truncated;
use tenure::base::{Error, Result, Status};

use crate::base::tenure_error;
use crate::guard::guard_or;

const _: () = assert!(
    TENURE_IS_RETRIABLE == RETRIABLE
        && TENURE_IS_MAYBE_APPLIED == MAYBE_APPLIED
        && TENURE_IS_FATAL == FATAL
);

const _: () = assert!(size_of::<tenure_error>() == 256);

/// Maximum length of a message, without the NUL.
const MESSAGE_MAX: usize = 215;

/// Length of a suffix such as ` (SQLSTATE 42601)`.
const SQLSTATE_LENGTH: usize = 17;

/// Status property: a retry may succeed. After #TENURE_ERR_CONFLICT, read the state again first;
/// after #TENURE_ERR_REPLACED, restart the transaction.
pub const TENURE_IS_RETRIABLE: u32 = 1;

/// Status property: the operation may have taken effect despite the error.
pub const TENURE_IS_MAYBE_APPLIED: u32 = 2;

/// Status property: the object is no longer usable.
pub const TENURE_IS_FATAL: u32 = 4;

/// Returns the name of a status, such as "TENURE_ERR_BUSY".
///
/// @param status Any number.
/// @return A static string; "TENURE_?" for an unknown status.
/// @note Thread-safe and non-blocking. May be called from a callback and after fork().
#[unsafe(no_mangle)]
pub extern "C" fn tenure_status_name(status: i32) -> *const c_char {
    static_text(status, |row| row.1.as_c_str(), c"TENURE_?")
}

/// Returns a short description of a status.
///
/// @param status Any number.
/// @return A static string; "unknown status" for an unknown status.
/// @note Thread-safe and non-blocking. May be called from a callback and after fork().
#[unsafe(no_mangle)]
pub extern "C" fn tenure_status_text(status: i32) -> *const c_char {
    static_text(status, |row| row.2.as_c_str(), c"unknown status")
}

/// Tests the properties of a status, including a status that is newer than this header.
///
/// @param status Any number.
/// @param predicate One or more of TENURE_IS_RETRIABLE, TENURE_IS_MAYBE_APPLIED and
///   TENURE_IS_FATAL.
/// @return True if the status has all the properties; false if it lacks any of them, or if the
///   library does not know the status.
/// @note Thread-safe and non-blocking. May be called from a callback and after fork().
#[unsafe(no_mangle)]
pub extern "C" fn tenure_status_is(status: i32, predicate: u32) -> bool {
    guard_or(false, || predicate != 0 && Status::from_code(status).is_some_and(|s| s.is(predicate)))
}

fn names() -> &'static [(i32, std::ffi::CString, std::ffi::CString)] {
    static NAMES: OnceLock<Vec<(i32, std::ffi::CString, std::ffi::CString)>> = OnceLock::new();
    NAMES.get_or_init(|| {
        let c = |text: String| std::ffi::CString::new(text).unwrap_or_default();
        let row = |s: &Status| {
            let prefix = if *s == Status::Ok { "TENURE_" } else { "TENURE_ERR_" };
            (*s as i32, c(format!("{prefix}{}", s.spec().name)), c(s.spec().text.to_owned()))
        };
        Status::ALL.iter().map(row).collect()
    })
}

/// The `err` argument of an exported function: NULL, or writable during the call. No other module
/// can create this value. The caller of the function does, and thereby vouches for the pointer.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub struct ErrorOut(*mut tenure_error);

impl ErrorOut {
    pub(crate) const NULL: ErrorOut = ErrorOut(std::ptr::null_mut());
}

/// Converts a result to a status, and fills in `err` unless it is NULL.
#[inline]
pub(crate) fn report(err: ErrorOut, result: Result<()>) -> i32 {
    match result {
        Ok(()) => {
            fill(err, Status::Ok, 0, 0, "");
            Status::Ok as i32
        }
        Err(e) => report_error(err, &e),
    }
}

#[cold]
pub(crate) fn report_error(err: ErrorOut, e: &Error) -> i32 {
    fill(err, e.status(), e.os_errno(), e.token(), e.message());
    let ErrorOut(err) = err;
    if e.retry_after_ms() != 0 && !err.is_null() && err.is_aligned() {
        // SAFETY: as in `fill`.
        unsafe { (&raw mut (*err).retry_after_ms).write(e.retry_after_ms()) };
    }
    e.status() as i32
}

pub(crate) fn error_to_c(result: &Result<()>) -> tenure_error {
    let mut out = tenure_error {
        struct_size: 256,
        status: 0,
        flags: 0,
        os_errno: 0,
        token: 0,
        retry_after_ms: 0,
        reserved: 0,
        message: [0; 216],
    };
    if let Err(e) = result {
        fill(ErrorOut(&raw mut out), e.status(), e.os_errno(), e.token(), e.message());
        out.retry_after_ms = e.retry_after_ms();
    }
    out
}

#[inline]
fn fill(ErrorOut(err): ErrorOut, status: Status, os_errno: i32, token: u64, message: &str) {
    if err.is_null() || !err.is_aligned() {
        return;
    }
    // Keep the SQLSTATE suffix when truncating.
    let code = message.len().checked_sub(SQLSTATE_LENGTH).and_then(|at| message.get(at..));
    let code = code.filter(|end| message.len() > MESSAGE_MAX && end.starts_with(" (SQLSTATE "));
    let code = code.unwrap_or("");
    let end = truncated(message, MESSAGE_MAX - code.len()).len();
    // SAFETY: see `ErrorOut`.
    unsafe {
        (&raw mut (*err).struct_size).write(256);
        (&raw mut (*err).status).write(status as i32);
        (&raw mut (*err).flags).write(status.spec().flags);
        (&raw mut (*err).os_errno).write(os_errno);
        (&raw mut (*err).token).write(token);
        (&raw mut (*err).retry_after_ms).write(0);
        (&raw mut (*err).reserved).write(0);
        let to = (&raw mut (*err).message).cast::<u8>();
        std::ptr::copy_nonoverlapping(message.as_ptr(), to, end);
        std::ptr::copy_nonoverlapping(code.as_ptr(), to.add(end), code.len());
        to.add(end + code.len()).write(0);
    }
}

fn static_text(
    status: i32,
    pick: fn(&(i32, std::ffi::CString, std::ffi::CString)) -> &CStr,
    unknown: &'static CStr,
) -> *const c_char {
    guard_or(unknown.as_ptr(), || {
        names().iter().find(|row| row.0 == status).map_or(unknown, pick).as_ptr()
    })
}
