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
        // The C compiler that runs the linker assembles this file.
        let source = env::var("CARGO_MANIFEST_DIR").unwrap_or_default() + "/src/thread_exit.s";
        println!("cargo::rerun-if-changed=src/thread_exit.s");
        println!("cargo::rustc-cdylib-link-arg={source}");
    }
}
