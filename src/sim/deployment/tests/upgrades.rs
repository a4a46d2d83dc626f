//! Rolling upgrades to a release that changes a rule; see [`SimulatedRelease`].

use std::sync::Arc;

use tokio::time::sleep;

use super::super::machine::Process;
use super::super::{Deployment, OPERATOR, SECOND, faults, run, run_release};
use super::{ASYNC, SYNC};
use crate::base::captured_log::CapturedLog;
use crate::base::simulated_machine::SimulatedRelease;
use crate::base::sync::lock;
use crate::base::{FeatureLevel, Result, Status};
use crate::ledger::Ledger;
use crate::replication::RoutingSnapshot;
use crate::status;

/// A deployment whose members run in the servers.
const EMBEDDED: u64 = 3;

impl Deployment {
    async fn install(self: &Arc<Self>, name: &'static str, release: SimulatedRelease) {
        *lock(&self.machine(name).release) = release;
        self.inject(faults::KILL, name);
        self.heal(&self.names());
        self.assert_live(&mut self.names()).await;
    }

    /// Kills the primary, and starts it again after the failover.
    async fn fail_over(self: &Arc<Self>) {
        let primary = self.primaries()[0];
        self.inject(faults::KILL, primary);
        while self.primaries().is_empty() {
            sleep(SECOND / 10).await;
        }
        self.heal(&self.names());
        self.assert_live(&mut self.names()).await;
        // Flapping would delay the next failover. The members also reach a checkpoint.
        self.be_quiet(130 * SECOND).await;
    }

    /// Returns the nodes that an alert names, or an empty name for the cluster.
    async fn alerted(&self, id: &'static str) -> Vec<String> {
        let view =
            self.call(OPERATOR, |p| status::view_with_timeout(p.node.get().unwrap(), SECOND));
        let alerts = view.await.alerts.clone().into_iter().filter(|alert| alert.id == id);
        alerts.map(|alert| alert.node.unwrap_or_default()).collect()
    }

    async fn finish_upgrade(&self) -> Result<()> {
        self.call(OPERATOR, |process| process.node.get().unwrap().finish_upgrade()).await
    }

    /// The new rule skips so many tokens that they stay ahead of the clock for 17 minutes.
    fn has_used_the_new_rule(&self) -> bool {
        let token_ms = self.read_ledger(Ledger::last_token).unwrap().0 / 1_000;
        token_ms as i64 > self.wall_ms() + 60_000
    }

    fn level(&self) -> FeatureLevel {
        self.read_ledger(Ledger::level).unwrap()
    }
}

#[test]
fn new_cluster_starts_at_the_level_of_its_members() {
    run(SYNC, async |deployment| {
        assert_eq!(deployment.level(), FeatureLevel::CURRENT);
        assert!(deployment.alerted("upgrade_unfinished").await.is_empty());
    });
}

#[test]
fn preference_behind_a_level_applies_once_the_upgrade_is_finished() {
    for (is_finished, winner) in [(false, "b"), (true, "c")] {
        run_release(SYNC, SimulatedRelease::Old, async move |deployment| {
            for name in deployment.members {
                *lock(&deployment.machine(name).release) = SimulatedRelease::Gated;
                deployment.inject(faults::KILL, name);
                deployment.heal(&deployment.names());
                sleep(3 * SECOND).await;
            }
            if is_finished {
                deployment.finish_upgrade().await.unwrap();
            }
            let read = |process: &Process| {
                let node = process.node.get().unwrap();
                RoutingSnapshot::read(node, &node.0.context.engine).unwrap().table.settings.level
            };
            assert_eq!(deployment.call(OPERATOR, read).await, deployment.level());
            // The preference decides only between equal logs.
            let primary = deployment.machine("a").process().unwrap();
            *lock(&primary.server.get().unwrap().database.has_clients) = false;
            drop(primary);
            sleep(2 * SECOND).await;
            deployment.inject(faults::KILL, "a");
            sleep(3 * SECOND).await;
            assert_eq!(deployment.primaries(), [winner]);
        });
    }
}

/// `Deployment::check_safety` compares the members' decisions throughout.
#[test]
#[ignore = "slow"]
fn rule_behind_a_level_keeps_a_mixed_cluster_equal() {
    for seed in [ASYNC, EMBEDDED] {
        run_release(seed, SimulatedRelease::Old, async |deployment| {
            let [first, second, third] = deployment.members;
            deployment.install(first, SimulatedRelease::Gated).await;
            deployment.fail_over().await;
            deployment.install(second, SimulatedRelease::Gated).await;
            let error = deployment.finish_upgrade().await.unwrap_err();
            assert_eq!(error.status(), Status::Unsupported, "{error}");
            assert!(error.message().contains(third), "{error}");

            deployment.install(third, SimulatedRelease::Gated).await;
            deployment.fail_over().await;
            assert_eq!(deployment.alerted("upgrade_unfinished").await, [""]);
            // A downgrade is still possible.
            deployment.install(first, SimulatedRelease::Old).await;
            deployment.install(first, SimulatedRelease::Gated).await;
            assert_eq!(deployment.level(), FeatureLevel::RELEASED);
            assert!(!deployment.has_used_the_new_rule());

            deployment.finish_upgrade().await.unwrap();
            deployment.fail_over().await;
            assert!(deployment.has_used_the_new_rule());
            // The restart replays entries of both levels.
            deployment.install(second, SimulatedRelease::Gated).await;
            deployment.fail_over().await;
            for id in ["upgrade_unfinished", "member_diverged"] {
                assert!(deployment.alerted(id).await.is_empty(), "{id}");
            }
        });
    }
}

#[test]
fn rule_without_a_level_raises_an_alert_that_names_the_member() {
    run_release(ASYNC, SimulatedRelease::Old, async |deployment| {
        let errors = CapturedLog::new(tracing::Level::ERROR);
        let _log = tracing::subscriber::set_default(errors.clone());
        let leader = deployment.leader().unwrap().name;
        let upgraded = deployment.members.into_iter().find(|name| *name != leader).unwrap();
        *lock(&deployment.machine(upgraded).release) = SimulatedRelease::Ungated;
        deployment.inject(faults::KILL, upgraded);
        deployment.heal(&deployment.names());
        sleep(5 * SECOND).await;
        deployment.inject(faults::KILL, deployment.primaries()[0]);
        sleep(30 * SECOND).await;
        assert_eq!(deployment.alerted("member_diverged").await, [upgraded]);
        sleep(30 * SECOND).await;
        assert_eq!(errors.lines().iter().filter(|e| e.contains("member_diverged")).count(), 1);
    });
}
