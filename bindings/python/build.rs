//! Keeps the C API out of the extension's exported symbols.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // When the extension and libtenure are built in one cargo invocation, they share one build of
    // the `tenure` crate, with the `capi` feature. A process may load both libraries, so only
    // libtenure may export `tenure_*`.
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux") {
        println!("cargo::rustc-cdylib-link-arg=-Wl,--exclude-libs,ALL");
    }
}
