//! Conventions, statuses and basic types of the C API.
//!
//! Handles. Objects are identified by typed integer handles, passed by value. A handle that was
//! never issued, is freed or has another type yields #TENURE_ERR_BAD_HANDLE and is never
//! dereferenced. A handle may be freed while other threads use it. The zero handle identifies
//! nothing.
//!
//! Outcomes. A wait that times out fails with #TENURE_ERR_TIMEOUT. Creating something under a name
//! that is taken fails with #TENURE_ERR_EXISTS, and naming something that is not there fails with
//! #TENURE_ERR_NOT_FOUND. A lock always exists: a query of a free lock succeeds, and a token that
//! is not its current grant gives #TENURE_ERR_NOT_HOLDER.
//!
//! Statuses. Functions return a #tenure_status as int32_t: 0 is success, 1-99 are expected
//! outcomes, 100-199 usage errors, 200-299 environment failures, and 900-999 library bugs. Classify
//! unknown statuses with tenure_status_is().
//!
//! Common errors. Any function may return #TENURE_ERR_INVALID_ARGUMENT, #TENURE_ERR_BAD_HANDLE,
//! #TENURE_ERR_FORKED, #TENURE_ERR_CLOSED, #TENURE_ERR_LIMIT, #TENURE_ERR_POISONED, or
//! #TENURE_ERR_PANIC, which means that a bug was caught. A panic poisons the node: from then on the
//! node can only report its status and be closed. Two kinds of panic do not poison a node. A panic
//! in a function that takes the handle of an orchestrator task fails only that task. A panic in a
//! function that takes no handle fails only that call. A function that uses the ledger may also
//! return #TENURE_ERR_UNAVAILABLE (no quorum in time, so the outcome is unknown), #TENURE_ERR_IO,
//! #TENURE_ERR_FORBIDDEN (denied by the ACL) or #TENURE_ERR_UNSUPPORTED (the external lock service
//! or the minimal build lacks the feature).
//!
//! Parameters. Inputs come first, then callbacks, outputs (`out_*`) and `err`. Outputs are written
//! only on success, unless a function says otherwise. Inputs are borrowed for the duration of the
//! call, and copied if needed later. Durations are in milliseconds.
//!
//! Options. Options are passed in a struct. Initialize it with its `TENURE_*_INIT` macro, which
//! sets `struct_size` and the defaults. No number stands for "the default": 0 means 0, and is
//! rejected where that makes no sense. Unknown flags and nonzero reserved fields are rejected. A
//! later release may append fields. It uses their defaults for a program that was compiled without
//! them, and rejects a field that it does not know unless that field is 0.
//!
//! Results. A result of variable size is allocated by the library. One call of tenure_free() frees
//! it, with everything that it points to. Only reports, such as a status or a run history, are
//! returned as JSON. A later release may append fields to any struct that the library allocates, so
//! a list is an array of pointers.
//!
//! Threads. Every function documents its thread rules. No function is async-signal-safe. A call
//! needs at most 64 KiB of stack. See #tenure_done_fn for the rules that apply to callbacks.
//!
//! Thread cancellation. A thread that is cancelled inside a call aborts the process, because the
//! library cannot be unwound. If the host uses pthread_cancel(3), disable cancellation around each
//! call with pthread_setcancelstate(3), and end a wait by its timeout or by closing its session.
//!
//! fork(). In a forked child, calls on the parent's handles return #TENURE_ERR_FORKED, gates are
//! closed, and freeing a handle does nothing. The child may open its own node. A daemon must open
//! its node after it forks.
//!
//! File descriptors. While a node is open, close only descriptors that you opened yourself. In
//! particular, do not call closefrom(3). If the host closes the files of a durable node, the node
//! detects that and is poisoned. It checks a descriptor before each use, so a file that reuses
//! the number is at risk only from an operation that is already in progress. There is no such
//! protection for network connections.
//!
//! Process state. The library's threads are named `tenure-*` and block asynchronous signals. A
//! child process that a callback starts inherits that mask, so clear it in the child. The library
//! installs no signal handlers, never writes to descriptors 0 to 2, keeps its own descriptors at 3
//! and above with FD_CLOEXEC, and aborts the process only if `gate.on_expiry` requests it, or if
//! memory runs out.

use std::ffi::{c_char, c_void};

use tenure::base::{Error, Result, Status};

use crate::guard::guard_or;

/// ABI version. It changes only when compiled programs would break. Opening a node or a fence fails
/// with #TENURE_ERR_ABI_MISMATCH unless the header and the library agree on it.
pub const TENURE_ABI_VERSION: u32 = 1;

/// A timeout that never expires.
pub const TENURE_FOREVER: u64 = u64::MAX;

/// A borrowed byte string. Text is UTF-8 and need not be NUL-terminated. `{NULL, 0}` is empty.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_bytes {
    /// First byte. May be NULL only if `len` is 0.
    pub ptr: *const c_void,
    /// Length in bytes.
    pub len: usize,
}

/// A name and a value, such as a setting or a label.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_pair {
    /// Name, as UTF-8.
    pub name: tenure_bytes,
    /// Value, as UTF-8.
    pub value: tenure_bytes,
}

/// Error details, in memory that the caller provides. It needs no initialization and no cleanup.
/// After a successful call, `status` is #TENURE_OK and `message` is empty.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_error {
    /// Always 256, set by the library.
    pub struct_size: u32,
    /// The status that the call returned.
    pub status: i32,
    /// Properties of the status: a bitwise OR of TENURE_IS_RETRIABLE, TENURE_IS_MAYBE_APPLIED and
    /// TENURE_IS_FATAL.
    pub flags: u32,
    /// errno of the failed system call, or 0.
    pub os_errno: i32,
    /// The fencing token or epoch that the error concerns, or 0. For example, after
    /// #TENURE_ERR_BUSY it is the token of the lock's holder.
    pub token: u64,
    /// Time until a retry can succeed, in ms, after #TENURE_ERR_TOO_EARLY; otherwise 0.
    pub retry_after_ms: u64,
    /// Must be 0.
    pub reserved: u64,
    /// Description that names the argument, file, key or limit concerned. Always NUL-terminated,
    /// and truncated at a character boundary.
    pub message: [c_char; 216],
}

/// Returns the library's version.
///
/// @return major * 1000000 + minor * 1000 + patch. Compare it with TENURE_VERSION_NUMBER.
/// @note Thread-safe and non-blocking. May be called from a callback and after fork().
#[unsafe(no_mangle)]
pub extern "C" fn tenure_version_number() -> u32 {
    fn part(text: &str) -> u32 {
        text.parse().unwrap_or(0)
    }
    guard_or(0, || {
        part(env!("CARGO_PKG_VERSION_MAJOR")) * 1_000_000
            + part(env!("CARGO_PKG_VERSION_MINOR")) * 1_000
            + part(env!("CARGO_PKG_VERSION_PATCH"))
    })
}

/// Returns the library's version as text, such as "0.1.0".
///
/// @return A static string.
/// @note Thread-safe and non-blocking. May be called from a callback and after fork().
#[unsafe(no_mangle)]
pub extern "C" fn tenure_version_string() -> *const c_char {
    guard_or(c"".as_ptr(), || concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast())
}

/// Returns the library's ABI version.
///
/// @return The TENURE_ABI_VERSION that the library was built with.
/// @note Thread-safe and non-blocking. May be called from a callback and after fork().
#[unsafe(no_mangle)]
pub extern "C" fn tenure_abi_version() -> u32 {
    guard_or(TENURE_ABI_VERSION, || TENURE_ABI_VERSION)
}

/// Fails if the caller's header and the library disagree on the ABI version.
pub(crate) fn check_abi_version(header: u32) -> Result<()> {
    let library = TENURE_ABI_VERSION;
    if header == library {
        return Ok(());
    }
    let text = format!(
        "cannot use this library: its ABI version is {library}, but the header's is {header}; \
          recompile with the library's headers"
    );
    Err(Error::new(Status::AbiMismatch, text))
}
