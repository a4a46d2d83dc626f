//! [`WakeupAudit`]: lets a simulation show that no wake-up is missing.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ReplicationDriver;
use crate::base::{LedgerTime, LocalTime};
use crate::ledger::replication::{LogPosition, ReplicaId};
use crate::replication::command::DriverCommand;
use crate::replication::group::acks::{AckRule, WriteActivity, WritePath};

/// What a group's last step has seen of the inputs that wake nobody.
#[derive(Debug)]
struct LastStep {
    at: LocalTime,
    clock: LedgerTime,
    rule: Option<AckRule>,
    activity: WriteActivity,
    confirmed: BTreeMap<ReplicaId, LogPosition>,
    confirmation_times: BTreeMap<ReplicaId, Duration>,
    second_oldest_permit: Duration,
}

impl LastStep {
    fn new(driver: &ReplicationDriver, name: &str, now: LocalTime, writes: &dyn WritePath) -> Self {
        let mut confirmed = BTreeMap::new();
        if let Some(group) = driver.table.group(name) {
            for host in group.replicas.iter().filter_map(|r| driver.table.host(group, &r.node)) {
                confirmed.extend(writes.confirmed(name, host.id).map(|at| (host.id, at)));
            }
        }
        LastStep {
            at: now,
            clock: driver.clock(now),
            rule: driver.ack_rule(name),
            activity: writes.activity(name),
            confirmed,
            confirmation_times: writes.confirmation_times(name),
            second_oldest_permit: writes.second_oldest_permit(name),
        }
    }
}

impl WritePath for LastStep {
    fn confirmed(&self, _: &str, replica: ReplicaId) -> Option<LogPosition> {
        self.confirmed.get(&replica).copied()
    }

    fn confirmation_times(&self, _: &str) -> BTreeMap<ReplicaId, Duration> {
        self.confirmation_times.clone()
    }

    fn activity(&self, _: &str) -> WriteActivity {
        self.activity
    }

    fn second_oldest_permit(&self, _: &str) -> Duration {
        self.second_oldest_permit
    }
}

#[derive(Debug, Default)]
pub(crate) struct WakeupAudit {
    steps: BTreeMap<String, LastStep>,
}

impl WakeupAudit {
    /// Steps whatever the poll at `now` has left asleep. Call it right after every poll.
    ///
    /// # Panics
    /// If such a step does anything.
    pub(crate) fn check(
        &mut self,
        driver: &mut ReplicationDriver,
        now: LocalTime,
        writes: &dyn WritePath,
    ) {
        for name in &driver.stepped {
            self.steps.insert(name.clone(), LastStep::new(driver, name, now, writes));
        }
        self.steps.retain(|name, _| driver.groups.contains_key(name));
        if driver.clock.is_none() || driver.wakeups.next_time(now).is_some_and(|at| at <= now) {
            return;
        }
        assert_eq!(self.steps.len(), driver.groups.len(), "a group has never been stepped");
        // The timers must remain those that the real steps have asked for.
        let wakeups = std::mem::take(&mut driver.wakeups);
        for (name, last) in &self.steps {
            if !driver.stepped.contains(name) {
                check_group(driver, name, last, now);
            }
        }
        let mut poll = driver.start_poll(now, writes);
        poll.step_registration();
        let commands = poll.context.commands;
        assert!(commands.is_empty(), "the registration was not woken for {commands:?}");
        driver.wakeups = wakeups;
    }
}

fn check_group(driver: &mut ReplicationDriver, name: &str, last: &LastStep, now: LocalTime) {
    // A primary notices the passing of time as it notices writes, at its next regular step.
    let now = if last.rule.is_some() { last.at } else { now };
    let had_report = driver.node_calls.reports.has(name);
    let mut poll = driver.start_poll(now, last);
    poll.context.clock = last.clock + (now - last.at);
    poll.step_group(name);
    let (mut commands, requests) = (poll.context.commands, poll.context.promise_requests);
    // Every step repeats this while an overdue callback delays `follow`, to no further effect.
    commands.retain(|command| !matches!(command, DriverCommand::Observe { .. }));
    assert!(commands.is_empty(), "group {name} was not woken for {commands:?}");
    assert!(requests.is_empty(), "group {name} was not woken for {requests:?}");
    assert_eq!(driver.ack_rule(name), last.rule, "group {name} was not woken for a new rule");
    assert!(
        had_report || !driver.node_calls.reports.has(name),
        "group {name} was not woken for a report: {:?}",
        driver.node_calls.reports
    );
}
