//! Settings, addresses and process isolation for tests that run in real time.

use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering::SeqCst};

use tenure::base::Config;

use crate::waiting::scaled_ms;

/// Returns settings under which a node survives a stall of several seconds.
pub fn stall_tolerant() -> Config {
    let mut config = Config::new();
    config.set("session_ttl_ms", &scaled_ms(60_000).to_string()).unwrap();
    config.set("request_timeout_ms", &scaled_ms(30_000).min(600_000).to_string()).unwrap();
    // The largest permitted value.
    config.set("gate.refresh_window_ms", "10000").unwrap();
    config
}

/// Returns a loopback address that no other test uses. The host is derived from the process ID,
/// and the port is unique within the process.
pub fn unique_address() -> String {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(7_000);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    format!("127.{}.{middle}.{low}:{}", 40 + high % 20, NEXT_PORT.fetch_add(1, SeqCst))
}

/// Runs the body of the calling test in a process that runs no other test.
///
/// `cargo test` runs all tests as threads of one process. A child forked there could inherit a
/// mutex that another test holds, and deadlock.
pub fn in_own_process(body: impl FnOnce()) {
    const ISOLATED: &str = "TENURE_TEST_ISOLATED";
    if std::env::var_os(ISOLATED).is_some() {
        return body();
    }
    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", thread.name().unwrap()])
        .env(ISOLATED, "1")
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains(" 1 passed"), "{report}");
}
