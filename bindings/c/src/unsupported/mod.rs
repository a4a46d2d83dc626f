//! Stubs for the functions that the minimal build omits, so that both builds export the same
//! symbols and share one header.

use std::ffi::c_void;

use tenure::base::Error;

use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::guard;

// A stub uses only its `err` parameter. Its other parameters just need the same ABI as those of the
// real function, so that `err` arrives in the right register or stack position.
type Address = *const c_void;
type Bytes = tenure_bytes;
#[repr(C)]
pub struct Handle(u64);
#[repr(C)]
pub struct Pair(u64, u64);

/// Defines a function that takes these parameters and `err`, and returns `TENURE_ERR_UNSUPPORTED`.
macro_rules! unsupported {
    ($name:ident($($parameter:ty),*)) => {
        #[unsafe(no_mangle)]
        pub unsafe extern "C" fn $name($(_: $parameter,)* err: ErrorOut) -> i32 {
            guard(err, || Err(Error::not_in_minimal_build(concat!("call ", stringify!($name)))))
        }
    };
}

/// Defines the free function of a handle type that this build never issues.
macro_rules! free_nothing {
    ($name:ident) => {
        #[unsafe(no_mangle)]
        pub extern "C" fn $name(_: Handle) {}
    };
}

include!("functions.rs");
