//! Gives the shared library its SONAME and keeps it mapped once loaded.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let var = |name: &str| env::var(name).unwrap_or_default();

    // As in cargo-c, each 0.x minor version has its own SONAME.
    let soname = match var("CARGO_PKG_VERSION_MAJOR").as_str() {
        "0" => format!("libtenure.so.0.{}", var("CARGO_PKG_VERSION_MINOR")),
        major => format!("libtenure.so.{major}"),
    };
    if var("CARGO_CFG_TARGET_OS") == "linux" {
        println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,{soname}");
        // The library's threads may outlive dlclose(), so its code must stay mapped.
        println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");
    }
}
