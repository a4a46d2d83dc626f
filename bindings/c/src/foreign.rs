//! Catches exceptions thrown by host callbacks.
//!
//! An exception that unwound into Rust would abort the process. The runtime would first write a
//! message to descriptor 2, which the host may have reused for any of its files. Callbacks are
//! therefore called through a stack frame that catches exceptions. The frame has its own
//! *personality routine*: the function that tells the unwinder whether a frame handles an exception
//! (Itanium C++ ABI, "Exception Handling", level I). Forced unwinding, caused by thread
//! cancellation or exit, must not be stopped, so the frame does not catch it.
//!
//! This fails if the host unwinds with its own static copy of libgcc, so the headers still forbid a
//! callback to throw.

use std::ffi::{CStr, c_void};

/// Runs a host callback. If it throws, logs the exception and returns `None`.
pub(crate) fn call<R>(callback_name: &str, function: impl FnOnce() -> R) -> Option<R> {
    let result = call_without_logging(function);
    if result.is_none() {
        tracing::error!("ignoring an exception thrown by the host's {callback_name}");
    }
    result
}

/// Like [`call`], but without logging. Used for the log callback itself.
pub(crate) fn call_without_logging<F: FnOnce() -> R, R>(function: F) -> Option<R> {
    let mut job = ForeignCall { function: Some(function), result: None };
    let thrown = frame::enter(run::<F, R>, (&raw mut job).cast());
    if !thrown.is_null() {
        // SAFETY: the frame has just caught it.
        unsafe { destroy_exception(thrown) };
    }
    job.result
}

struct ForeignCall<F, R> {
    function: Option<F>,
    result: Option<R>,
}

extern "C-unwind" fn run<F: FnOnce() -> R, R>(job: *mut c_void) {
    // SAFETY: `call_without_logging` passes its own job, which outlives this call.
    let job = unsafe { &mut *job.cast::<ForeignCall<F, R>>() };
    job.result = job.function.take().map(|function| function());
}

/// Destroys a caught exception. Uses the C++ runtime if there is one, to keep its count of uncaught
/// exceptions correct.
///
/// # Safety
/// The caller must have caught `exception`, and must not use it again.
#[cold]
unsafe fn destroy_exception(exception: *mut c_void) {
    unsafe extern "C" {
        fn _Unwind_DeleteException(exception: *mut c_void);
    }
    // SAFETY: `name` is NUL-terminated.
    let find = |name: &CStr| unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) };
    let (begin, end) = (find(c"__cxa_begin_catch"), find(c"__cxa_end_catch"));
    // SAFETY: the caller owns the exception. The function types are those of the
    // Itanium C++ ABI, 2.5.3.
    unsafe {
        if begin.is_null() || end.is_null() {
            return _Unwind_DeleteException(exception);
        }
        let begin: unsafe extern "C" fn(*mut c_void) -> *mut c_void = std::mem::transmute(begin);
        let end: unsafe extern "C" fn() = std::mem::transmute(end);
        begin(exception);
        end();
    }
}

type CallTrampoline = extern "C-unwind" fn(*mut c_void);

#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod frame {
    use super::{CallTrampoline, c_void};
    use std::arch::naked_asm;
    use std::ffi::c_int;

    /// Calls `run(job)`, and returns the exception that it threw, or null.
    #[cfg(target_arch = "x86_64")]
    #[unsafe(naked)]
    pub(crate) extern "C-unwind" fn enter(run: CallTrampoline, job: *mut c_void) -> *mut c_void {
        naked_asm!(
            ".pushsection .data.rel.ro.tenure_foreign, \"aw\"",
            ".balign 8",
            ".Ltenure_personality: .quad {personality}",
            ".popsection",
            ".cfi_startproc",
            ".cfi_personality 0x9b, .Ltenure_personality",
            // The LSDA (language-specific data area) pointer normally refers to a table. Here it is
            // the address of the landing pad, where execution resumes after a catch.
            ".cfi_lsda 0x1b, .Ltenure_thrown",
            "push rbp",
            ".cfi_def_cfa_offset 16",
            ".cfi_offset rbp, -16",
            "mov rax, rdi",
            "mov rdi, rsi",
            "call rax",
            "xor eax, eax",
            ".Ltenure_thrown:",
            "pop rbp",
            ".cfi_def_cfa_offset 8",
            "ret",
            ".cfi_endproc",
            personality = sym personality,
        )
    }

    /// Calls `run(job)`, and returns the exception that it threw, or null.
    #[cfg(target_arch = "aarch64")]
    #[unsafe(naked)]
    pub(crate) extern "C-unwind" fn enter(run: CallTrampoline, job: *mut c_void) -> *mut c_void {
        naked_asm!(
            ".pushsection .data.rel.ro.tenure_foreign, \"aw\"",
            ".balign 8",
            ".Ltenure_personality: .quad {personality}",
            ".popsection",
            ".cfi_startproc",
            ".cfi_personality 0x9b, .Ltenure_personality",
            // The LSDA (language-specific data area) pointer normally refers to a table. Here it is
            // the address of the landing pad, where execution resumes after a catch.
            ".cfi_lsda 0x1b, .Ltenure_thrown",
            "stp x29, x30, [sp, #-16]!",
            ".cfi_def_cfa_offset 16",
            ".cfi_offset x29, -16",
            ".cfi_offset x30, -8",
            "mov x29, sp",
            "mov x8, x0",
            "mov x0, x1",
            "blr x8",
            "mov x0, xzr",
            ".Ltenure_thrown:",
            "ldp x29, x30, [sp], #16",
            ".cfi_def_cfa_offset 0",
            ".cfi_restore x29",
            ".cfi_restore x30",
            "ret",
            ".cfi_endproc",
            personality = sym personality,
        )
    }

    const SEARCH: c_int = 1;
    const HANDLER: c_int = 4;
    const FORCED: c_int = 8;
    const HANDLER_FOUND: c_int = 6;
    const INSTALL_CONTEXT: c_int = 7;
    const CONTINUE_UNWIND: c_int = 8;
    /// Exception class of Rust panics, which an outer [`std::panic::catch_unwind`] handles.
    const PANIC: u64 = u64::from_be_bytes(*b"MOZ\0RUST");

    /// Catches every exception, but not Rust panics or forced unwinding.
    unsafe extern "C" fn personality(
        _version: c_int,
        actions: c_int,
        class: u64,
        exception: *mut c_void,
        context: *mut c_void,
    ) -> c_int {
        unsafe extern "C" {
            fn _Unwind_SetGR(context: *mut c_void, register: c_int, value: usize);
            fn _Unwind_SetIP(context: *mut c_void, value: usize);
            fn _Unwind_GetLanguageSpecificData(context: *mut c_void) -> *mut c_void;
        }
        if actions & FORCED != 0 || class == PANIC {
            return CONTINUE_UNWIND;
        }
        if actions & SEARCH != 0 {
            return HANDLER_FOUND;
        }
        if actions & HANDLER == 0 {
            return CONTINUE_UNWIND;
        }
        // SAFETY: the unwinder provides the context. DWARF register 0 holds the return value.
        unsafe {
            _Unwind_SetGR(context, 0, exception as usize);
            _Unwind_SetIP(context, _Unwind_GetLanguageSpecificData(context) as usize);
        }
        INSTALL_CONTEXT
    }
}

#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
mod frame {
    use super::{CallTrampoline, c_void};

    /// Calls `run(job)`. Exceptions are not caught on this platform.
    pub(crate) fn enter(run: CallTrampoline, job: *mut c_void) -> *mut c_void {
        run(job);
        std::ptr::null_mut()
    }
}
