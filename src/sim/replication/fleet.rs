//! Scenarios with hundreds of busy groups on each server, and slow commits.

use super::cluster::Cluster;
use super::scenario::SECOND;
use crate::ledger::replication::ReplicationCommand;
use crate::ledger::replication::ReplicationMode::Async;
use crate::replication::ReplicationOptions;

const GROUPS: u32 = 300;
const WRITE_INTERVAL_US: u64 = SECOND / 4;
/// Half of the time that a commit takes.
const LEDGER_DELAY_US: u64 = 50_000;

fn names() -> impl Iterator<Item = String> {
    (1..=GROUPS).map(|number| format!("g{number}"))
}

impl Cluster {
    fn keep_writing(&mut self, group: String) {
        self.write_all(&group, 100);
        self.schedule(WRITE_INTERVAL_US, move |c| c.keep_writing(group));
    }

    /// Returns the time until `condition` holds for every group. It is too costly to test after
    /// every event.
    fn time_until_all(&mut self, condition: impl Fn(&Cluster, &str) -> bool) -> u64 {
        let started_us = self.now_us;
        while let Some(group) = names().find(|group| !condition(self, group)) {
            assert!(self.now_us < started_us + 20 * SECOND, "{:?}", self.table.group(&group));
            self.run_for(SECOND / 10);
        }
        self.now_us - started_us
    }

    fn has_in_sync(&self, group: &str, count: usize) -> bool {
        self.table.group(group).is_some_and(|group| group.in_sync() == count)
    }
}

/// Returns three servers with a replica of every group, of which each leads a third.
fn busy_fleet() -> Cluster {
    let mut c = Cluster::new(1, 3, ReplicationOptions::default());
    for process in c.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
        process.audit = None;
    }
    for number in 1..=GROUPS {
        let first = number as usize;
        c.create_group(number, &[first % 3 + 1, (first + 1) % 3 + 1, (first + 2) % 3 + 1], Async);
    }
    c.time_until_all(|c, group| c.primary_of(group).is_some() && c.has_in_sync(group, 3));
    for machine in &mut c.machines {
        machine.ledger_delay_us = LEDGER_DELAY_US;
    }
    for group in names() {
        let delay_us = c.random_between(0, WRITE_INTERVAL_US);
        c.schedule(delay_us, move |c| c.keep_writing(group));
    }
    c.run_for(2 * SECOND);
    let led = names().filter(|group| c.primary_of(group) == Some(0)).count();
    assert!(led > GROUPS as usize / 4, "the first server leads only {led} groups");
    c
}

#[test]
fn every_group_of_a_killed_server_fails_over_while_the_others_write() {
    let mut c = busy_fleet();
    c.kill(0);
    let downtime_us = c.time_until_all(|c, group| c.primary_of(group).is_some());
    // The lease, and the commits of an election.
    assert!(downtime_us <= 4 * SECOND, "{downtime_us} us");
    // The routine reports have not starved, or the primaries would exclude the survivors.
    c.run_for(6 * SECOND);
    assert!(names().all(|group| c.has_in_sync(&group, 2) && c.primary_of(&group).is_some()));
}

#[test]
fn evacuation_moves_every_group_while_all_write() {
    let mut c = busy_fleet();
    c.execute(ReplicationCommand::Evacuate("n1".to_owned())).unwrap();
    c.time_until_all(|c, group| c.primary_of(group).is_some_and(|machine| machine != 0));
    assert!(names().all(|group| c.has_in_sync(&group, 3)));
    assert_eq!(c.checks.lost_count, 0);
}
