//! The members' wall clocks, whose median the leader writes into each log entry as *cluster time*.
//!
//! Every response of a member carries its wall clock. A leader has the readings of a majority from
//! its election, and heartbeats keep them current. The last reading of a member that is down keeps
//! advancing with the local clock, so it still outvotes a wrong clock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::Clock;
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::consensus::core::MemberCore;
use crate::consensus::transport::wire::{SenderIdentity, raft_id_of};
use crate::ledger::schedules::MAX_SKEW_MS;

/// The reading in a slower response may be too old to replace an earlier one.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

pub(crate) struct MemberClocks {
    local: Arc<dyn Clock>,
    /// By Raft ID.
    readings: Mutex<BTreeMap<u64, Reading>>,
}

#[derive(Clone, Copy)]
struct Reading {
    unix_ms: u64,
    /// When it arrived, in BOOTTIME ns.
    arrived_ns: u64,
    /// Whether it disagrees with the local wall clock.
    is_skewed: bool,
}

impl MemberClocks {
    pub fn new(local: Arc<dyn Clock>) -> MemberClocks {
        MemberClocks { local, readings: Mutex::default() }
    }

    /// Returns this member's wall clock, in Unix ms.
    pub fn own_ms(&self) -> u64 {
        self.local.realtime_ns() / NS_PER_MS
    }

    /// Records the wall clock in a member's response.
    pub fn record(&self, from: &SenderIdentity, unix_ms: u64, round_trip: Duration) {
        let (raft_id, mut readings) = (raft_id_of(from.instance.disk_id), lock(&self.readings));
        let is_prompt = round_trip <= ROUND_TRIP_MAX;
        if !is_prompt && readings.contains_key(&raft_id) {
            return;
        }
        let difference_ms = unix_ms.abs_diff(self.own_ms());
        let is_skewed = is_prompt && difference_ms > MAX_SKEW_MS as u64;
        let reading = Reading { unix_ms, arrived_ns: self.local.boottime_ns(), is_skewed };
        let was_skewed = readings.insert(raft_id, reading).is_some_and(|last| last.is_skewed);
        if is_skewed && !was_skewed {
            tracing::warn!(
                member = from.name,
                seconds = difference_ms / 1_000,
                "the wall clock of a member differs from the local one; synchronize the clocks"
            );
        }
    }
}

/// Returns the median of the voters' wall clocks, in Unix ms.
pub(crate) fn cluster_time_ms(core: &MemberCore) -> u64 {
    let clocks = &core.clocks;
    let now_ns = clocks.local.boottime_ns();
    let mut times = vec![clocks.own_ms()];
    for (raft_id, reading) in lock(&clocks.readings).iter() {
        if *raft_id != core.raft_id && core.is_voter(*raft_id) {
            let age_ms = now_ns.saturating_sub(reading.arrived_ns) / NS_PER_MS;
            times.push(reading.unix_ms.saturating_add(age_ms));
        }
    }
    median(times, core.shared.live().state.ledger.last_unix_ms())
}

/// Of two middle values, takes the one that is nearer to the previous result. A new leader has no
/// reading of the one that has died, and may be left with one right clock and one wrong one.
fn median(mut times: Vec<u64>, previous_ms: u64) -> u64 {
    times.sort_unstable();
    let (earlier, later) = (times[(times.len() - 1) / 2], times[times.len() / 2]);
    if later.abs_diff(previous_ms) < earlier.abs_diff(previous_ms) { later } else { earlier }
}

#[cfg(test)]
mod tests {
    use super::median;

    #[test]
    fn one_wrong_clock_is_ignored_also_while_a_member_is_down() {
        for wrong in [100, 900] {
            assert_eq!(median(vec![wrong, 500, 500], wrong), 500);
            assert_eq!(median(vec![wrong, 500], 490), 500);
        }
    }
}
