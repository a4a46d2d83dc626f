//! Polling and time scaling for tests. The integration tests include this file by path.
#![allow(clippy::unwrap_used)]

use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// Multiplier for every TTL and timeout of the real-time tests. Raise it on slow machines or under
/// sanitizers.
static TIME_SCALE: LazyLock<f64> = LazyLock::new(|| {
    std::env::var("TENURE_TEST_TIME_SCALE").map_or(1.0, |scale| scale.parse().unwrap())
});

/// Upper bound on any real-time wait for something that must eventually happen.
pub static LIMIT: LazyLock<Duration> = LazyLock::new(|| scaled(Duration::from_secs(60)));

/// Upper bound on a wait in virtual time, which does not depend on the speed of the machine.
pub const VIRTUAL_LIMIT: Duration = Duration::from_secs(20);

/// Multiplies a TTL or timeout by the time scale, so that it does not expire merely because the
/// test machine is slow.
pub fn scaled(duration: Duration) -> Duration {
    duration.mul_f64(*TIME_SCALE)
}

/// Like [`scaled`], for settings in milliseconds.
pub fn scaled_ms(milliseconds: u64) -> u64 {
    (milliseconds as f64 * *TIME_SCALE).round() as u64
}

/// Result of one poll. `true` and `Some` end the wait.
pub trait PollResult {
    type Value;

    fn ready(self) -> Option<Self::Value>;
}

impl PollResult for bool {
    type Value = ();

    fn ready(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> PollResult for Option<T> {
    type Value = T;

    fn ready(self) -> Option<T> {
        self
    }
}

/// Polls `condition` until it returns `true` or `Some`, and returns the value. Panics after
/// [`LIMIT`].
#[track_caller]
pub fn wait_until<R: PollResult>(what: &str, mut condition: impl FnMut() -> R) -> R::Value {
    let start = Instant::now();
    loop {
        // Read the clock before polling. If this thread stalls past the limit, the condition is
        // then checked once more before the wait fails.
        let elapsed = start.elapsed();
        if let Some(value) = condition().ready() {
            return value;
        }
        assert!(elapsed < *LIMIT, "timed out after {elapsed:?} waiting for: {what}");
        // Poll often at first, to return promptly. Poll less often later, to leave the CPU to the
        // code under test.
        let pause = (elapsed / 10).clamp(Duration::from_micros(100), Duration::from_millis(10));
        std::thread::sleep(pause);
    }
}

/// Like [`wait_until`], for a tokio runtime whose clock is paused. Polls every millisecond, so
/// callers can measure how long the wait took. Panics after [`VIRTUAL_LIMIT`].
pub async fn wait_until_virtual<R: PollResult>(
    what: &str,
    condition: impl FnMut() -> R,
) -> R::Value {
    wait_within(VIRTUAL_LIMIT, what, condition).await
}

/// Like [`wait_until_virtual`], but panics after `limit`. The limit is measured on tokio's clock,
/// which need not be paused.
pub async fn wait_within<R: PollResult>(
    limit: Duration,
    what: &str,
    mut condition: impl FnMut() -> R,
) -> R::Value {
    let start = tokio::time::Instant::now();
    loop {
        let elapsed = start.elapsed();
        if let Some(value) = condition().ready() {
            return value;
        }
        assert!(elapsed < limit, "timed out after {elapsed:?} waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
