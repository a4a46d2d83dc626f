//! The faults of a deployment. A fault lasts until [`Deployment::heal`] ends it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::clock::ClockMode;
use super::database::{Database, Stream, WriteFault};
use super::garbled_sector::GARBLED_SECTOR;
use super::machine::{Machine, Process};
use super::{Deployment, GROUP, OPERATOR};
use crate::base::sync::lock;
use crate::ledger::replication::{GroupRow, group_lock_key};
use crate::store::crash_disk::CrashDisk;

/// A kind of fault, and its effect on the machine that it targets.
#[derive(Clone, Copy)]
pub struct Fault {
    pub name: &'static str,
    pub apply: fn(&Arc<Deployment>, &'static str),
}

pub const KILL: Fault = Fault {
    name: "kill",
    apply: |deployment, name| {
        deployment.machine(name).kill(deployment, CrashDisk::kill_process);
    },
};
pub const RESTART: Fault = Fault {
    name: "restart",
    apply: |deployment, name| {
        (KILL.apply)(deployment, name);
        deployment.restart_soon(name);
    },
};
pub const CLEAN_RESTART: Fault = Fault {
    name: "clean restart",
    apply: |deployment, name| {
        let Some(process) = deployment.machine(name).process() else { return };
        if !lock(&deployment.closing).insert(name) {
            return;
        }
        let (closed, exit) = tokio::sync::oneshot::channel();
        process.spawn(move |process| {
            process.close();
            _ = closed.send(());
        });
        let deployment = deployment.clone();
        drop(tokio::spawn(async move {
            if exit.await.is_ok() {
                (RESTART.apply)(&deployment, name);
            }
            lock(&deployment.closing).remove(name);
        }));
    },
};
/// Unlike a killed process, a machine without power does not reset its connections.
const POWER_CUT: Fault = Fault {
    name: "power cut",
    apply: |deployment, name| {
        (ISOLATION.apply)(deployment, name);
        deployment.machine(name).kill(deployment, CrashDisk::power_cycle);
    },
};
pub const PAUSE: Fault = Fault {
    name: "pause",
    apply: |deployment, name| {
        deployment.with_process(name, |process| process.tasks.pause());
    },
};
pub const ISOLATION: Fault = Fault {
    name: "isolation",
    apply: |deployment, name| {
        deployment.others(name).iter().for_each(|other| deployment.network.cut(name, other));
    },
};
/// A database server can still reach the other servers, unless they are the members.
pub const NO_MEMBERS: Fault = Fault {
    name: "cut from the members",
    apply: |deployment, name| {
        let others = deployment.members.iter().filter(|member| **member != name);
        others.for_each(|member| deployment.network.cut(name, member));
    },
};

const DEAF: Fault = Fault {
    name: "no inbound traffic",
    apply: |deployment, name| {
        deployment
            .others(name)
            .iter()
            .for_each(|other| deployment.network.cut_one_way(other, name));
    },
};
const MUTE: Fault = Fault {
    name: "no outbound traffic",
    apply: |deployment, name| {
        deployment
            .others(name)
            .iter()
            .for_each(|other| deployment.network.cut_one_way(name, other));
    },
};
pub const SUSPEND: Fault = Fault {
    name: "suspend",
    apply: |deployment, name| {
        deployment.with_process(name, |process| {
            process.tasks.pause();
            deployment.machine(name).clock.set_mode(ClockMode::Suspended);
        });
    },
};
const CUT_LINK: Fault = Fault {
    name: "cut link",
    apply: |deployment, name| {
        deployment.network.cut(name, deployment.choose(&deployment.others(name)));
    },
};
const ONE_WAY_CUT: Fault = Fault {
    name: "one-way cut",
    apply: |deployment, name| {
        deployment.network.cut_one_way(name, deployment.choose(&deployment.others(name)));
    },
};
pub const RECONNECT: Fault = Fault {
    name: "reconnect",
    apply: |deployment, name| {
        deployment.others(name).iter().for_each(|other| deployment.network.reset(name, other));
    },
};
const SLOW_LINKS: Fault = Fault {
    name: "slow links",
    apply: |deployment, name| {
        deployment.network.set_latency(name, deployment.up_to(Duration::from_millis(200)));
    },
};
const SLOW_DISK: Fault = Fault {
    name: "slow disk",
    apply: |deployment, name| {
        let sync_time = deployment.up_to(Duration::from_millis(1_200));
        deployment.with_process(name, |process| process.set_sync_time(sync_time));
    },
};
/// The members' disks tend to fill up together, so this fault affects all of them.
pub const FULL_DISKS: Fault = Fault {
    name: "full disks",
    apply: |deployment, _| {
        deployment.machines.iter().for_each(|machine| lock(&machine.disk).set_low(true));
    },
};
const STUCK_PROMOTION: Fault = Fault {
    name: "stuck promotion",
    apply: |deployment, name| {
        deployment.with_process(name, |process| process.set_promotion_stuck(true));
    },
};
pub const HUNG_WRITES: Fault = Fault {
    name: "hung writes",
    apply: |deployment, name| {
        deployment.with_process(name, |process| process.set_write_fault(Some(WriteFault::Hang)));
    },
};

pub const FAILING_WRITES: Fault = Fault {
    name: "failing writes",
    apply: |deployment, name| {
        deployment.with_process(name, |process| process.set_write_fault(Some(WriteFault::Fail)));
    },
};

const FAILOVER: Fault = Fault {
    name: "failover",
    apply: |deployment, _| {
        deployment
            .operate(|node| node.groups().failover(GROUP, None, Duration::from_secs(10)).map(drop));
    },
};

pub const PERMISSION_CHANGE: Fault = Fault {
    name: "permission change",
    apply: |deployment, _| {
        *lock(&deployment.acl) =
            deployment.choose(&["* * read admin", "* * read admin\n* tenure/ lock"]);
    },
};
const LEADER_TRANSFER: Fault = Fault {
    name: "leader transfer",
    apply: |deployment, _| {
        let to = deployment.choose(&deployment.members);
        deployment.operate(move |node| node.transfer_leader(Some(to)));
    },
};
const SWITCHOVER: Fault = Fault {
    name: "switchover",
    apply: |deployment, _| {
        let to = deployment.choose(&deployment.replicas);
        deployment.operate(move |node| {
            node.groups().switchover(GROUP, Some(to), Duration::from_secs(10)).map(drop)
        });
    },
};
const FORCED_RELEASE: Fault = Fault {
    name: "forced release",
    apply: |deployment, _| {
        let key = group_lock_key(GROUP).unwrap();
        deployment.operate(move |node| {
            node.session().force_release(key.as_bytes(), Duration::ZERO).map(drop)
        });
    },
};

pub const REMOVAL: Fault = Fault {
    name: "removal",
    apply: |deployment, name| {
        *lock(&deployment.removed) = Some(name);
        deployment.operate(move |node| node.groups().remove(GROUP, name).map(drop));
    },
};
/// The guarantees assume that another in-sync replica keeps the records.
const LOST_RECORDS: Fault = Fault {
    name: "lost records",
    apply: |deployment, name| {
        if deployment.group().is_some_and(|g| g.is_fully_replicated() && g.in_sync() == 3)
            && !deployment.machines.iter().any(Machine::has_just_lost_records)
        {
            (RESTART.apply)(deployment, name);
            lock(&deployment.machine(name).log).lose(deployment.choose(&[1, 10, u64::MAX]));
            *lock(&deployment.machine(name).lost_records_at) = Some(Instant::now());
        }
    },
};
/// An outage begins just after one of the group's next changes, before the servers hear of it.
const LOST_REPLY: Fault = Fault {
    name: "lost reply",
    apply: |deployment, _| {
        let deployment = deployment.clone();
        let changes = 1 + deployment.below(3);
        let Some(before) = deployment.group() else { return };
        drop(tokio::spawn(async move {
            deployment.cut_off_when(|group| group.rev >= before.rev + changes).await;
        }));
    },
};
/// Shorter than `failure_timeout`, so it must cost the group nothing.
pub const STALLED_PRIMARY: Fault = Fault {
    name: "stalled primary",
    apply: |deployment, _| deployment.stall_primary(deployment.up_to(Duration::from_secs(9))),
};
const FLAKY_REPLICATION: Fault = Fault {
    name: "flaky replication",
    apply: |deployment, name| deployment.set_stream(name, Stream::Flaky),
};
/// A fault that all servers share.
pub const NO_SPACE: Fault = Fault {
    name: "no space on any server",
    apply: |deployment, _| {
        deployment.processes().for_each(|p| p.set_write_fault(Some(WriteFault::NoSpace)));
    },
};

/// The faults of a group that need many seconds to show their effect.
pub const LINGERING: [Fault; 8] = [
    FLAKY_REPLICATION,
    FLAKY_REPLICATION,
    LOST_REPLY,
    LOST_REPLY,
    STALLED_PRIMARY,
    REMOVAL,
    LOST_RECORDS,
    NO_SPACE,
];
pub const ALL: [Fault; 28] = [
    GARBLED_SECTOR,
    REMOVAL,
    LOST_RECORDS,
    STALLED_PRIMARY,
    NO_MEMBERS,
    HUNG_WRITES,
    FAILING_WRITES,
    FAILOVER,
    DEAF,
    MUTE,
    SUSPEND,
    KILL,
    RESTART,
    CLEAN_RESTART,
    POWER_CUT,
    PAUSE,
    ISOLATION,
    CUT_LINK,
    ONE_WAY_CUT,
    RECONNECT,
    SLOW_LINKS,
    SLOW_DISK,
    FULL_DISKS,
    STUCK_PROMOTION,
    PERMISSION_CHANGE,
    LEADER_TRANSFER,
    SWITCHOVER,
    FORCED_RELEASE,
];
/// The faults that a machine outside the core gets in addition to those that it already has.
pub const PERMANENT: [Fault; 12] = [
    NO_MEMBERS,
    KILL,
    POWER_CUT,
    PAUSE,
    ISOLATION,
    DEAF,
    MUTE,
    SLOW_LINKS,
    SLOW_DISK,
    STUCK_PROMOTION,
    HUNG_WRITES,
    FAILING_WRITES,
];
/// Lasting conditions, each of which is combined with each of the [`DISRUPTIONS`].
const CONDITIONS: [Fault; 4] = [SLOW_LINKS, SLOW_DISK, FULL_DISKS, PERMISSION_CHANGE];
/// Routine events that make requests be retried.
pub const DISRUPTIONS: [Fault; 4] = [RESTART, CLEAN_RESTART, RECONNECT, LEADER_TRANSFER];

impl Process {
    pub fn set_sync_time(&self, time: Duration) {
        if let Some(consensus) = self.consensus.get() {
            consensus.set_sync_time(time);
        }
    }

    fn set_write_fault(&self, fault: Option<WriteFault>) {
        if let Some(server) = self.server.get() {
            *lock(&server.database.write_fault) = fault;
        }
    }

    fn set_promotion_stuck(&self, is_stuck: bool) {
        if let Some(server) = self.server.get() {
            *lock(&server.database.is_promotion_stuck) = is_stuck;
        }
    }
}

impl Deployment {
    pub fn inject(self: &Arc<Self>, fault: Fault, name: &'static str) {
        self.trace.record(format_args!("fault: {} {name}", fault.name));
        self.counts.record(fault.name);
        *lock(&self.injected_at) = Instant::now();
        (fault.apply)(self, name);
    }

    /// Injects a fault or a combination of two, or heals the current faults.
    pub async fn inject_random(self: &Arc<Self>) {
        match self.below(8) {
            0 => self.heal(&self.names()),
            1 | 2 => {
                let name = self.victim();
                self.inject(self.choose(&CONDITIONS), name);
                sleep(self.up_to(Duration::from_secs(3))).await;
                self.inject(self.choose(&DISRUPTIONS), name);
            }
            _ => self.inject(self.choose(&ALL), self.victim()),
        }
    }

    pub fn with_database(&self, name: &str, action: impl FnOnce(&Database)) {
        if let Some(process) = self.machine(name).process()
            && let Some(server) = process.server.get()
        {
            action(&server.database);
        }
    }

    pub fn set_stream(&self, name: &str, stream: Stream) {
        self.with_database(name, |database| *lock(&database.stream) = stream);
    }

    pub fn stall_primary(&self, time: Duration) {
        for name in self.primaries() {
            self.with_database(name, |database| {
                let mut until = lock(&database.stalled_until);
                // Stalls that follow each other closely would add up to a failure.
                if until.elapsed() > Duration::from_secs(2) {
                    *until = Instant::now() + time;
                }
            });
        }
    }

    /// Cuts the primary off from the members as soon as the ledger has a row that `is_due` accepts.
    /// Gives up when the faults are healed.
    pub async fn cut_off_when(self: &Arc<Self>, is_due: impl Fn(&GroupRow) -> bool) {
        let Some(&primary) = self.primaries().first() else { return };
        let heals = self.counts.result_count("heal");
        self.network.set_latency(primary, Duration::from_millis(30));
        while self.counts.result_count("heal") == heals {
            if self.group().is_some_and(|group| is_due(&group)) {
                return self.inject(NO_MEMBERS, primary);
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Chooses a machine, with a bias towards the Raft leader and the primary.
    pub fn victim(&self) -> &'static str {
        let preferred = match self.below(4) {
            0 => self.leader().map(|process| process.name),
            1 => self.primaries().first().copied(),
            _ => None,
        };
        preferred.unwrap_or_else(|| self.choose(&self.others(OPERATOR)))
    }

    /// Ends the faults of these machines and of the links between them. It starts the processes
    /// that are down, but restarts none: a restart would hide a hang.
    pub fn heal(self: &Arc<Self>, names: &[&'static str]) {
        self.trace.record(format_args!("heal {names:?}"));
        self.counts.record("heal");
        *lock(&self.removed) = None;
        *lock(&self.acl) = "";
        for name in names {
            names.iter().for_each(|other| self.network.heal(name, other));
            self.machine(name).clock.set_mode(ClockMode::Running);
            self.network.set_latency(name, Duration::ZERO);
            lock(&self.machine(name).disk).set_low(false);
            self.with_process(name, |process| {
                process.tasks.resume();
                process.set_sync_time(Duration::ZERO);
                process.set_promotion_stuck(false);
                process.set_write_fault(None);
            });
            self.set_stream(name, Stream::Flowing);
            self.with_database(name, |database| *lock(&database.stalled_until) = Instant::now());
            self.machine(name).boot(self);
        }
    }

    fn restart_soon(self: &Arc<Self>, name: &'static str) {
        let deployment = self.clone();
        drop(tokio::spawn(async move {
            sleep(deployment.up_to(Duration::from_secs(2))).await;
            deployment.machine(name).boot(&deployment);
        }));
    }
}
