//! Sets the extension's link options on Linux.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if !env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux") {
        return;
    }
    // The extension stays mapped once loaded, because its threads may outlive dlclose().
    println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");
    if env::var("CARGO_CFG_TARGET_POINTER_WIDTH").is_ok_and(|bits| bits == "64") {
        // See src/thread_exit.rs.
        let pointer = "DW.ref.rust_eh_personality";
        println!("cargo::rustc-cdylib-link-arg=-Wl,--defsym={pointer}=tenure_personality");
    }
}
