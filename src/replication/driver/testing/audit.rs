//! [`WakeupAudit`]: lets a simulation show that no wake-up is missing.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::{LedgerTime, LocalTime};
use crate::ledger::replication::{LogPosition, ReplicaId};
use crate::replication::command::DriverCommand;
use crate::replication::driver::ReplicationDriver;
use crate::replication::driver::poll::PollOutput;
use crate::replication::driver::slots::SlotId;
use crate::replication::group::acks::{AckRule, WriteActivity, WritePath, WritePaths};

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
    fn new(
        driver: &ReplicationDriver,
        id: SlotId,
        now: LocalTime,
        writes: &dyn WritePaths,
    ) -> Self {
        let slot = driver.slots.get(id).unwrap();
        let writes = writes.of(slot.machine.name());
        let mut confirmed = BTreeMap::new();
        for host in slot.hosts.replicas.iter().flatten() {
            confirmed.extend(writes.confirmed(host.id).map(|at| (host.id, at)));
        }
        LastStep {
            at: now,
            clock: driver.clock(now),
            rule: slot.ack_rule.clone(),
            activity: writes.activity(),
            confirmed,
            confirmation_times: writes.confirmation_times(),
            second_oldest_permit: writes.second_oldest_permit(Duration::MAX),
        }
    }
}

impl WritePath for &LastStep {
    fn confirmed(&self, replica: ReplicaId) -> Option<LogPosition> {
        self.confirmed.get(&replica).copied()
    }

    fn confirmation_times(&self) -> BTreeMap<ReplicaId, Duration> {
        self.confirmation_times.clone()
    }

    fn activity(&self) -> WriteActivity {
        self.activity
    }

    fn second_oldest_permit(&self, _: Duration) -> Duration {
        self.second_oldest_permit
    }
}

impl WritePaths for LastStep {
    fn of(&self, _: &str) -> Box<dyn WritePath + '_> {
        Box::new(self)
    }
}

#[derive(Debug, Default)]
pub(crate) struct WakeupAudit {
    steps: BTreeMap<SlotId, LastStep>,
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
        writes: &dyn WritePaths,
    ) {
        self.steps.retain(|id, _| driver.slots.get(*id).is_some());
        for &id in driver.stepped.iter().filter(|id| driver.slots.get(**id).is_some()) {
            self.steps.insert(id, LastStep::new(driver, id, now, writes));
        }
        if driver.clock.is_none() || driver.wakeups.next_time(now).is_some_and(|at| at <= now) {
            return;
        }
        assert_eq!(self.steps.len(), driver.slots.ids().count(), "a group has never been stepped");
        // The timers must remain those that the real steps have asked for.
        let wakeups = std::mem::take(&mut driver.wakeups);
        for (id, last) in &self.steps {
            if !driver.stepped.contains(id) {
                check_group(driver, *id, last, now);
            }
        }
        let mut poll = driver.start_poll(now, writes);
        poll.step_registration();
        let commands = poll.finish().commands;
        assert!(commands.is_empty(), "the registration was not woken for {commands:?}");
        driver.wakeups = wakeups;
    }
}

fn check_group(driver: &mut ReplicationDriver, id: SlotId, last: &LastStep, now: LocalTime) {
    // A primary notices the passing of time as it notices writes, at its next look.
    let now = if last.rule.is_some() { last.at } else { now };
    let slot = driver.slots.get(id).unwrap();
    let (name, step_at) = (&slot.machine.name().to_owned(), slot.step_at);
    let is_read_routine = slot.machine.is_read_routine;
    let had_report = driver.node_calls.reports.has(id);
    let mut poll = driver.start_poll(now, last);
    poll.context.clock = last.clock + (now - last.at);
    poll.step_group(id);
    let PollOutput { mut commands, promise_requests: requests, .. } = poll.finish();
    let slot = driver.slots.get_mut(id).unwrap();
    (slot.step_at, slot.machine.is_read_routine) = (step_at, is_read_routine);
    // Every step repeats this while an overdue callback delays `follow`, to no further effect.
    commands.retain(|command| !matches!(command, DriverCommand::Observe { .. }));
    assert!(commands.is_empty(), "group {name} was not woken for {commands:?}");
    assert!(requests.is_empty(), "group {name} was not woken for {requests:?}");
    assert_eq!(slot.ack_rule, last.rule, "group {name} was not woken for a new rule");
    assert!(
        had_report || !driver.node_calls.reports.has(id),
        "group {name} was not woken for a report: {:?}",
        driver.node_calls.reports
    );
}
