//! Runs the example for Rust programs, which sees only the crate's public API.

#[path = "../../examples/rust/main.rs"]
mod example;

#[test]
fn example_takes_a_lock_and_gates_a_write() {
    example::main().unwrap();
}
