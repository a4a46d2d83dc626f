//! Selects the implementation of `src/base/platform`, and rejects builds that would be unsafe.

use std::env;

/// Features that weaken the library for a test.
const TEST_FEATURES: [&str; 2] = ["mutants", "portable"];

fn has_feature(name: &str) -> bool {
    env::var_os(format!("CARGO_FEATURE_{}", name.to_uppercase())).is_some()
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    println!("cargo::rustc-check-cfg=cfg(linux_api)");
    match env::var("CARGO_CFG_TARGET_OS").unwrap_or_default().as_str() {
        "linux" if !has_feature("portable") => println!("cargo::rustc-cfg=linux_api"),
        "linux" | "macos" => {}
        // A lease is safe only on a clock that advances during a suspend, and POSIX does not
        // guarantee such a clock.
        other => println!("cargo::error=cannot build for {other}: Tenure needs Linux or macOS"),
    }

    if env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        for feature in TEST_FEATURES.into_iter().filter(|feature| has_feature(feature)) {
            println!("cargo::error=cannot build a release with the test feature `{feature}`");
        }
    }
}
