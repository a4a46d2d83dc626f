//! One scenario for each wait of an election, which ends worse without that wait. All use the
//! default timeouts.

use super::cluster::Cluster;
use super::host::CallbackFault;
use super::liveness::PermanentFault;
use super::scenario::{SECOND, one_group};
use crate::ledger::replication::ReplicationMode::{Async, Sync};
use crate::ledger::replication::{ElectionWait, WAIVED_WAIT};

impl Cluster {
    fn detach_slowly(&mut self, machine: usize, delay_us: u64) {
        self.machines[machine].callback_faults.insert("follow", CallbackFault::Slow(delay_us));
    }

    /// Returns the number of acknowledged writes that the next promotion loses.
    fn lost_writes(&mut self) -> u64 {
        self.await_promotion();
        self.checks.lost_count
    }

    /// Returns 1 unless the next promotion is that of `machine`.
    fn worse_winners_than(&mut self, machine: usize) -> u64 {
        u64::from(self.await_promotion() != machine)
    }

    /// Returns how often a host is promoted within `duration_us`.
    fn promotions_within(&mut self, duration_us: u64) -> u64 {
        let before = self.records.entries();
        self.run_for(duration_us);
        (self.records.entries() - before) as u64
    }
}

/// Runs the scenario of a wait. Returns the harm that it has done, and the cluster.
fn harm(wait: ElectionWait) -> (u64, Cluster) {
    let mut c = match wait {
        ElectionWait::SentRecords => one_group(5, Async),
        ElectionWait::ExitBackoff => one_group(5, Sync),
        ElectionWait::RemainingReports
        | ElectionWait::SoundReplica
        | ElectionWait::FailoverTarget => one_group(3, Sync),
        _ => one_group(3, Async),
    };
    let harm = match wait {
        ElectionWait::RemainingReports => {
            c.set_priority(2, 200);
            c.detach_slowly(2, SECOND / 10);
            c.kill(0);
            c.worse_winners_than(2)
        }
        ElectionWait::Majority => {
            c.cut_replication(1);
            c.write_to(0, 5);
            c.kill(0);
            c.kill_with_proof(2);
            c.await_election();
            c.run_for(SECOND);
            c.start(2);
            c.run_for(SECOND);
            c.checks.lost_count
        }
        ElectionWait::SentRecords => {
            c.host_params.reports_link = true;
            c.machines[1].replication_lag_us = SECOND;
            (2..5).for_each(|machine| c.cut_replication(machine));
            c.write_to(0, 3);
            c.kill_with_proof(0);
            c.lost_writes()
        }
        ElectionWait::FaultRecovery => {
            c.apply_fault(0, PermanentFault::NoPosition);
            c.run_for(4 * SECOND);
            c.cut_replication(0);
            c.write_to(0, 5);
            c.await_election();
            c.run_for(SECOND / 4);
            c.machines[0].callback_faults.clear();
            c.run_for(SECOND);
            c.checks.lost_count
        }
        ElectionWait::FurtherLog => {
            c.cut_replication(1);
            c.write_to(0, 5);
            c.detach_slowly(2, 5 * SECOND);
            c.kill(0);
            c.lost_writes()
        }
        ElectionWait::SuspendedPrimary => {
            // The primary renews its session just after the election has opened, and reports late.
            let primary = &mut c.machines[0];
            primary.table_lag_until_us = c.now_us + 6 * SECOND;
            primary.paused_until_us = primary.process.as_ref().unwrap().renewed_us + 2_100_000;
            c.worse_winners_than(0)
        }
        ElectionWait::SoundReplica => {
            c.apply_fault(1, PermanentFault::NoPromotion);
            c.detach_slowly(2, 6 * SECOND);
            c.kill(0);
            c.promotions_within(10 * SECOND)
        }
        ElectionWait::FailoverTarget => {
            c.detach_slowly(2, SECOND);
            c.fail_over(Some("n3"), false).unwrap();
            c.worse_winners_than(2)
        }
        ElectionWait::Retry => {
            (1..3).for_each(|machine| c.apply_fault(machine, PermanentFault::NoPromotion));
            c.kill_with_proof(0);
            c.promotions_within(5 * SECOND)
        }
        ElectionWait::ExitBackoff => {
            // A client retries a fatal request for one second.
            let mut killed = 0;
            for _ in 0..10 {
                if let Some(primary) = c.primary_of("g1") {
                    c.kill_with_proof(primary);
                    killed += 1;
                }
                c.run_for(SECOND / 10);
            }
            killed
        }
    };
    (harm, c)
}

#[test]
fn each_wait_prevents_some_harm() {
    let mut needless = Vec::new();
    for wait in ElectionWait::ALL {
        let (with, _) = harm(wait);
        WAIVED_WAIT.set(Some(wait));
        let (without, _) = harm(wait);
        WAIVED_WAIT.set(None);
        if with >= without {
            needless.push((wait, with, without));
        }
    }
    assert_eq!(needless, []);
}

#[test]
fn failover_event_names_the_longest_wait() {
    let (_, c) = harm(ElectionWait::FurtherLog);
    let note = c.promotion_event(c.group().epoch().unwrap()).note.unwrap();
    assert!(note.contains("longest wait: further_log ("), "{note}");
}

#[test]
fn reference_lists_every_wait() {
    let page = include_str!("../../../docs/reference/elections.md");
    for wait in ElectionWait::ALL {
        assert!(page.contains(&format!("\n| `{}` |", wait.as_str())), "{wait:?}");
    }
}
