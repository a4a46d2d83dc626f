//! `check-history FILE...`: checks recorded histories of lock operations for linearizability. See
//! [`history`] for the JSON Lines format.

#[path = "../../src/sim/history.rs"]
pub mod history;
#[path = "../../src/sim/linear.rs"]
pub mod linear;

use std::process::ExitCode;

/// Maximum number of search steps per key. Reaching this limit counts as a failure.
const SEARCH_BUDGET: u64 = 5_000_000;

fn main() -> ExitCode {
    let mut failed = false;
    for file in std::env::args().skip(1) {
        let text = std::fs::read_to_string(&file).map_err(|e| e.to_string());
        match text
            .and_then(|text| history::parse(&text))
            .and_then(|lines| history::check_all(&lines, SEARCH_BUDGET))
        {
            Ok(count) => println!("{file}: linearizable, {count} operations"),
            Err(reason) => {
                eprintln!("{file}: {reason}");
                failed = true;
            }
        }
    }
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
