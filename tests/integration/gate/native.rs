//! Builds small C and C++ shared objects and binds them to the library in this process.

use std::ffi::{CStr, CString, c_void};
use std::process::Command;
use std::sync::Arc;

use tenure::base::{Config, SystemClock};
use tenure::gate::{
    ClockReading, GateCell, GateOptions, GateRef, GateSetup, MemoryEpochs, Publisher, RawPermit,
    Verdict, WriteClass,
};

use crate::root;

pub fn is_installed(compiler: &str) -> bool {
    Command::new(compiler).arg("--version").output().is_ok_and(|out| out.status.success())
}

pub fn compile(compiler: &str, args: &[&str]) {
    let out =
        Command::new(compiler).arg("-I").arg(root().join("include")).args(args).output().unwrap();
    assert!(out.status.success(), "{compiler} {args:?}\n{}", String::from_utf8_lossy(&out.stderr));
}

/// Mirrors `library` in `tests/c/gate_bind.h`.
#[repr(C)]
struct Library {
    thread_index: extern "C" fn() -> u32,
    enter_slow: unsafe extern "C" fn(*const GateCell, u32, *mut RawPermit) -> i32,
    finish_slow: unsafe extern "C" fn(*mut RawPermit) -> i32,
    precommit_slow: unsafe extern "C" fn(*const RawPermit) -> i32,
    leave_slow: unsafe extern "C" fn(*mut RawPermit),
    check_slow: unsafe extern "C" fn(*const GateCell, *mut u64) -> i32,
}

extern "C" fn thread_index() -> u32 {
    tenure::gate::thread_index()
}
unsafe extern "C" fn enter_slow(cell: *const GateCell, class: u32, out: *mut RawPermit) -> i32 {
    // SAFETY: the stress program passes the cell and the permit that it was given.
    unsafe {
        let cell = GateRef::from_raw(cell).unwrap();
        match tenure::gate::enter_slow(cell, WriteClass::from_code(class).unwrap()) {
            Ok(permit) => {
                out.write(permit);
                0
            }
            Err(reason) => reason as i32,
        }
    }
}
unsafe extern "C" fn finish_slow(permit: *mut RawPermit) -> i32 {
    // SAFETY: a live permit of the stress program.
    i32::from(tenure::gate::finish_slow(unsafe { &mut *permit }) != Verdict::Held)
}
unsafe extern "C" fn precommit_slow(permit: *const RawPermit) -> i32 {
    // SAFETY: a live permit of the stress program.
    i32::from(tenure::gate::precommit_slow(unsafe { &*permit }) != Verdict::Held)
}
unsafe extern "C" fn leave_slow(permit: *mut RawPermit) {
    // SAFETY: a live permit of the stress program.
    tenure::gate::leave_slow(unsafe { &mut *permit });
}
unsafe extern "C" fn check_slow(cell: *const GateCell, out: *mut u64) -> i32 {
    // SAFETY: the stress program passes the cell that it was given, or NULL.
    let Some(cell) = (unsafe { GateRef::from_raw(cell) }) else {
        // `TENURE_GATE_REQUIRE_LAYOUT` calls this only to reference the symbol.
        return -1;
    };
    match tenure::gate::check_slow(cell) {
        Ok(epoch) => {
            // SAFETY: NULL or writable.
            if let Some(out) = unsafe { out.as_mut() } {
                *out = epoch;
            }
            0
        }
        Err(reason) => reason as i32,
    }
}

/// A shared object. It is never unloaded.
pub struct SharedObject(*mut c_void);

impl SharedObject {
    /// Builds `source` as a shared object, loads it, and binds it to this process's library.
    pub fn load(compiler: &str, source: &str) -> SharedObject {
        let dir = tempfile::tempdir().unwrap();
        let object = dir.path().join("object.so");
        let source = root().join(source);
        let [source, object] = [source.as_path(), &object].map(|path| path.to_str().unwrap());
        compile(
            compiler,
            &["-Wall", "-Wextra", "-Werror", "-O2", "-fPIC", "-shared", source, "-o", object],
        );
        let path = CString::new(object).unwrap();
        let library = Library {
            thread_index,
            enter_slow,
            finish_slow,
            precommit_slow,
            leave_slow,
            check_slow,
        };
        // SAFETY: the object was built from this repository. `gate_bind` has this signature and
        // copies its argument.
        unsafe {
            let handle = libc::dlopen(path.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL);
            assert!(!handle.is_null(), "{:?}", CStr::from_ptr(libc::dlerror()));
            let object = SharedObject(handle);
            let bind: unsafe extern "C" fn(*const Library) = object.function(c"gate_bind");
            bind(&library);
            object
        }
    }

    /// # Safety
    /// `F` must be the type of the function `name`.
    pub unsafe fn function<F: Copy>(&self, name: &CStr) -> F {
        assert_eq!(size_of::<F>(), size_of::<*mut c_void>());
        // SAFETY: the handle is valid, and the caller guarantees the type.
        unsafe {
            let symbol = libc::dlsym(self.0, name.as_ptr());
            assert!(!symbol.is_null(), "{name:?}");
            std::mem::transmute_copy(&symbol)
        }
    }
}

/// Creates a gate that uses the system clocks.
pub fn gate(settings: &[(&str, &str)]) -> Publisher {
    let mut config = Config::new();
    for (name, value) in settings {
        config.set(name, value).unwrap();
    }
    let setup = GateSetup {
        name: "test".to_owned(),
        options: GateOptions::from_config(&config).unwrap(),
        epochs: Arc::new(MemoryEpochs::default()),
        injected: None,
        kernel_uses_tsc: true,
    };
    Publisher::new(setup, &ClockReading::now(&SystemClock, true), &mut Vec::new()).unwrap()
}

pub fn now(publisher: &Publisher) -> ClockReading {
    ClockReading::now(&SystemClock, publisher.wants_tsc())
}
