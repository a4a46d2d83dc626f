//! Gives the shared library its SONAME and keeps it mapped once loaded.

use std::env;

#[expect(clippy::expect_used, reason = "a panic is how a build script fails")]
fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let abi_version = include_str!("src/base.rs")
        .lines()
        .find_map(|line| {
            line.strip_prefix("pub const TENURE_ABI_VERSION: u32 = ")?.strip_suffix(';')
        })
        .expect("base.rs defines the ABI version");
    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux") {
        println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,libtenure.so.{abi_version}");
        // The library's threads may outlive dlclose(), so its code must stay mapped.
        println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");
    }
}
