//! Compiles the C++ reference lock table, so that one process can alternate between it and ours.

use std::env;
use std::process::Command;

fn run(command: &mut Command) {
    let status = command.status().unwrap_or_else(|e| panic!("cannot run {command:?}: {e}"));
    assert!(status.success(), "{command:?} failed");
}

fn main() {
    const SOURCE: &str = "lock/reference.cpp";
    println!("cargo::rerun-if-changed={SOURCE}");
    let out = env::var("OUT_DIR").expect("set by cargo");
    let compiler = env::var("CXX").unwrap_or_else(|_| "c++".to_owned());
    let object = format!("{out}/reference.o");
    let flags = ["-std=c++17", "-O2", "-Wall", "-Wextra", "-Werror", "-fPIC"];
    run(Command::new(compiler).args(flags).args(["-c", SOURCE, "-o", &object]));
    run(Command::new("ar").args(["crs", &format!("{out}/libreference.a"), &object]));
    // The `#[link]` attributes are in src/lock/tables.rs.
    println!("cargo::rustc-link-search=native={out}");
}
