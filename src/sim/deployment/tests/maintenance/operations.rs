//! The routine operations, each performed as its page in `docs/operations` says.

use std::time::Duration;

use tokio::time::sleep;

use super::super::super::machine::Process;
use super::super::super::oracle::Service;
use super::super::super::{GROUP, OPERATOR, SECOND};
use super::workload::Workload;
use crate::base::Result;
use crate::base::sync::lock;
use crate::ledger::replication::{GroupConfig, ReplicationMode};
use crate::node::Node;
use crate::store::crash_disk::CrashDisk;

/// Longer than any write or job.
pub const TIMEOUT: Duration = Duration::from_secs(600);
/// A drain that a new long write outlasts, between two ordinary writes.
const PAUSE_MAX: Duration = Duration::from_millis(800);
/// The highest lag limit that a `sync` group has in these tests.
const SYNC_LAG_LIMIT: Duration = Duration::from_secs(1);
const ACL: &str = "* * read lock revoke schedule admin ddl\n* tenure/group/* serve";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Switchover,
    Resign,
    Evacuation,
    Drain,
    ServerRestart,
    MemberRestart,
    ReplicaChange,
    SettingChange,
    AclChange,
    LeadershipTransfer,
    Deployment,
}

impl Operation {
    pub const ALL: [Operation; 11] = [
        Operation::Switchover,
        Operation::Resign,
        Operation::Evacuation,
        Operation::Drain,
        Operation::ServerRestart,
        Operation::MemberRestart,
        Operation::ReplicaChange,
        Operation::SettingChange,
        Operation::AclChange,
        Operation::LeadershipTransfer,
        Operation::Deployment,
    ];
}

impl Workload {
    /// Performs an operation, and waits until the deployment is healthy. Returns the longest pause
    /// of the writes, after checking it.
    pub async fn perform(&self, operation: Operation) -> Duration {
        let deployment = &self.deployment;
        deployment.trace.record(format_args!("operation: {operation:?}"));
        let primary = deployment.primaries()[0];
        let server = deployment.choose(&[primary, deployment.choose(&deployment.replicas)]);
        let member = deployment.choose(&deployment.members);
        let mut restarted = None;
        match operation {
            Operation::Switchover => {
                let to = Some(server).filter(|server| *server != primary);
                self.admin(move |node| node.groups().switchover(GROUP, to, TIMEOUT)).await;
                assert_ne!(deployment.primaries(), [primary]);
            }
            Operation::Deployment => self.deploy().await,
            Operation::Resign => self.resign(primary).await,
            Operation::Evacuation => {
                self.evacuate(server).await;
                sleep(deployment.up_to(20 * SECOND)).await;
                self.admin(move |node| node.servers().restore(server)).await;
            }
            Operation::Drain => {
                let name = deployment.choose(&[server, member]);
                self.drain(name).await;
                sleep(deployment.up_to(30 * SECOND)).await;
                assert_eq!(self.work_on(name), 0, "{name} got work while it was drained");
                self.undrain(name).await;
            }
            Operation::ServerRestart => restarted = Some(server),
            Operation::MemberRestart => restarted = Some(member),
            Operation::ReplicaChange => self.remove_and_add(server).await,
            Operation::SettingChange => {
                let config = GroupConfig::new()
                    .lease_ttl(deployment.choose(&[2, 3, 4]) * SECOND)
                    .failure_timeout(deployment.choose(&[10, 12]) * SECOND);
                self.admin(move |node| node.groups().alter(GROUP, config)).await;
            }
            Operation::AclChange => {
                let acl = if lock(&deployment.acl).is_empty() { ACL } else { "" };
                *lock(&deployment.acl) = acl;
                self.admin(move |node| node.set_acl(acl)).await;
            }
            Operation::LeadershipTransfer => {
                self.admin(move |node| node.transfer_leader(Some(member))).await;
            }
        }
        if let Some(name) = restarted {
            self.restart(name).await;
        }
        let services = deployment.replicas.map(Service::InSync).into_iter();
        let services = services.chain(deployment.members.map(Service::Healthy)).collect();
        deployment.assert_none_missing(&deployment.await_services(services).await);
        sleep(SECOND + deployment.up_to(15 * SECOND)).await;

        let delays_sync_writes = deployment.mode == ReplicationMode::Sync
            && restarted.is_some_and(|name| deployment.replicas.contains(&name));
        let limit = if delays_sync_writes { PAUSE_MAX + SYNC_LAG_LIMIT } else { PAUSE_MAX };
        let pause = self.take_longest_pause();
        assert!(pause <= limit, "{operation:?} paused the writes for {pause:?}");
        assert_eq!(deployment.status().await.recent.counts.failovers, 0, "{operation:?}");
        pause
    }

    /// Runs an operator's command, which must succeed.
    pub async fn admin<T: Send + 'static>(
        &self,
        command: impl FnOnce(&Node) -> Result<T> + Send + 'static,
    ) -> T {
        let command = |process: &Process| command(process.node.get().unwrap());
        self.deployment.call(OPERATOR, command).await.unwrap()
    }

    pub async fn resign(&self, primary: &'static str) {
        let resign =
            |process: &Process| process.server.get().unwrap().replica.resign(None, TIMEOUT);
        assert_ne!(self.deployment.call(primary, resign).await.unwrap(), primary);
    }

    pub async fn evacuate(&self, server: &'static str) {
        self.admin(move |node| node.servers().evacuate(server)).await;
        self.admin(move |node| node.servers().wait(server, TIMEOUT)).await;
        assert_ne!(self.deployment.primaries(), [server]);
    }

    /// Drains a process, and returns what remains after `timeout`.
    pub async fn try_drain(&self, name: &str, timeout: Duration) -> Vec<String> {
        let drain = move |process: &Process| process.node.get().unwrap().drain(timeout);
        self.deployment.call(name, drain).await.unwrap().remaining
    }

    pub async fn drain(&self, name: &str) {
        assert_eq!(self.try_drain(name, TIMEOUT).await, [""; 0]);
        assert_eq!(self.work_on(name), 0, "{name} is drained, but has work");
    }

    pub async fn undrain(&self, name: &str) {
        self.deployment.call(name, |process| process.node.get().unwrap().undrain()).await.unwrap();
    }

    pub async fn restart(&self, name: &'static str) {
        let deployment = &self.deployment;
        self.drain(name).await;
        lock(&deployment.closing).insert(name);
        let close = |process: &Process| process.node.get().unwrap().close(5 * SECOND);
        deployment.call(name, close).await.unwrap();
        deployment.machine(name).kill(deployment, CrashDisk::kill_process);
        lock(&deployment.closing).remove(name);
        sleep(deployment.up_to(15 * SECOND)).await;
        deployment.machine(name).boot(deployment);
        self.start_on(name).await;
    }

    async fn remove_and_add(&self, server: &'static str) {
        let wait =
            |node: &Node, migration: Option<u64>| node.groups().wait(migration.unwrap(), TIMEOUT);
        *lock(&self.deployment.removed) = Some(server);
        self.admin(|node| node.groups().alter(GROUP, GroupConfig::new().size(2))).await;
        self.admin(move |node| wait(node, node.groups().remove(GROUP, server)?)).await;
        sleep(self.deployment.up_to(10 * SECOND)).await;
        self.admin(move |node| wait(node, node.groups().add(GROUP, server, None)?)).await;
        self.admin(|node| node.groups().alter(GROUP, GroupConfig::new().size(3))).await;
        *lock(&self.deployment.removed) = None;
    }
}
