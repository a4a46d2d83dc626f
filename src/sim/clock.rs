//! The clocks of one simulated machine, which can drift, jump and stop.

use std::sync::{Arc, Mutex, MutexGuard};

use tokio::time::Instant;

use crate::base::Clock;

/// Which of a machine's clocks are advancing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockMode {
    /// All clocks advance.
    Running,
    /// The machine is suspended: only CLOCK_BOOTTIME and the wall clock advance.
    Suspended,
    /// The virtual machine is frozen: all clocks stop, and the guest is not notified.
    Frozen,
}

#[derive(Debug)]
struct ClockState {
    updated_at: Instant,
    /// BOOTTIME, RAW, MONOTONIC and REALTIME, in nanoseconds.
    readings: [u64; 4],
    /// Identifies the machine that the clocks belong to.
    origin_id: u64,
    /// Clock rate, in millionths of real time.
    rate: u64,
    mode: ClockMode,
}

/// Clocks of one machine. Clones share the same clocks.
#[derive(Clone, Debug)]
pub struct HostClock(Arc<Mutex<ClockState>>);

impl HostClock {
    /// Creates clocks with an uptime of `uptime_ns` and a wall-clock time of `wall_ns`.
    pub fn new(uptime_ns: u64, wall_ns: u64) -> HostClock {
        let state = ClockState {
            updated_at: Instant::now(),
            readings: [uptime_ns, uptime_ns, uptime_ns, wall_ns],
            origin_id: uptime_ns,
            rate: 1_000_000,
            mode: ClockMode::Running,
        };
        HostClock(Arc::new(Mutex::new(state)))
    }

    fn advance(&self) -> MutexGuard<'_, ClockState> {
        let mut state = self.0.lock().unwrap();
        let now = Instant::now();
        let elapsed_ns = (u128::from(now.duration_since(state.updated_at).as_nanos() as u64)
            * u128::from(state.rate)
            / 1_000_000) as u64;
        state.updated_at = now;
        let advances = match state.mode {
            ClockMode::Running => [true; 4],
            ClockMode::Suspended => [true, false, false, true],
            ClockMode::Frozen => [false; 4],
        };
        for (reading, advances) in state.readings.iter_mut().zip(advances) {
            *reading += if advances { elapsed_ns } else { 0 };
        }
        state
    }

    /// Sets the clock rate, in millionths of real time.
    pub fn set_rate(&self, rate: u64) {
        self.advance().rate = rate;
    }

    /// Suspends, freezes or resumes the clocks.
    pub fn set_mode(&self, mode: ClockMode) {
        self.advance().mode = mode;
    }

    /// Steps the wall clock by `delta_ms`.
    pub fn step_wall_clock(&self, delta_ms: i64) {
        let mut state = self.advance();
        state.readings[3] = state.readings[3].saturating_add_signed(delta_ms * 1_000_000);
    }
}

impl Clock for HostClock {
    fn boottime_ns(&self) -> u64 {
        self.advance().readings[0]
    }
    fn raw_ns(&self) -> u64 {
        self.advance().readings[1]
    }
    fn monotonic_ns(&self) -> u64 {
        self.advance().readings[2]
    }
    fn realtime_ns(&self) -> u64 {
        self.advance().readings[3]
    }
    fn origin_id(&self) -> u64 {
        self.advance().origin_id
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clocks_follow_rate_mode_and_steps() {
        let clock = HostClock::new(1_000, 5_000);
        let read = |c: &HostClock| [c.boottime_ns(), c.raw_ns(), c.monotonic_ns(), c.realtime_ns()];
        let advance = async |ns| tokio::time::advance(Duration::from_nanos(ns)).await;
        advance(1_000).await;
        assert_eq!(read(&clock), [2_000, 2_000, 2_000, 6_000]);
        clock.set_rate(500_000);
        advance(1_000).await;
        assert_eq!(read(&clock), [2_500, 2_500, 2_500, 6_500]);
        clock.set_rate(1_000_000);
        clock.set_mode(ClockMode::Suspended);
        advance(1_000).await;
        clock.set_mode(ClockMode::Frozen);
        advance(1_000).await;
        clock.set_mode(ClockMode::Running);
        assert_eq!(read(&clock), [3_500, 2_500, 2_500, 7_500]);
        clock.step_wall_clock(1);
        advance(1).await;
        assert_eq!(read(&clock), [3_501, 2_501, 2_501, 1_007_501]);
    }
}
