//! Selects the implementation of `src/base/platform`, and rejects builds that would be unsafe.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    let is_portable = env::var_os("CARGO_FEATURE_PORTABLE").is_some();
    println!("cargo::rustc-check-cfg=cfg(linux_api)");
    match env::var("CARGO_CFG_TARGET_OS").unwrap_or_default().as_str() {
        "linux" if !is_portable => println!("cargo::rustc-cfg=linux_api"),
        "linux" | "macos" => {}
        // A lease is safe only on a clock that advances during a suspend, and POSIX does not
        // guarantee such a clock.
        other => println!("cargo::error=cannot build for {other}: Tenure needs Linux or macOS"),
    }

    if is_portable && env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!("cargo::error=cannot build a release with the test feature `portable`");
    }
}
