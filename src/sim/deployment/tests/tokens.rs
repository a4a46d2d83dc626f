//! Fencing tokens under rollbacks and wrong clocks.

use std::sync::Arc;

use tokio::time::sleep;

use super::super::{
    APPLICATION, Deployment, GROUP, OPERATOR, SECOND, VARIANTS, faults, run, run_unbooted,
};
use super::SYNC;
use crate::base::simulated_machine::SimulatedRelease;
use crate::base::sync::lock;
use crate::base::{FeatureLevel, Token};
use crate::ledger::Ledger;
use crate::node::LockOptions;
use crate::replication::Groups;
use crate::sim::EARLIEST_START_MS;
use crate::status;
use crate::sweep::sweep;

const HOUR_MS: i64 = 3_600_000;
const LEVEL_3: SimulatedRelease = SimulatedRelease::AtLevel(FeatureLevel(3));

impl Deployment {
    /// Starts processes that have a node, but no database and no load.
    async fn boot_idle(self: &Arc<Self>, names: &[&'static str]) {
        for name in names {
            let deployment = self.clone();
            self.machine(name).new_process(self).spawn(move |process| {
                let node = deployment.machine(process.name).open_node(&deployment, process, false);
                process.node.get_or_init(|| node);
            });
        }
        sleep(3 * SECOND).await;
    }

    async fn start_idle(self: &Arc<Self>, release: SimulatedRelease) {
        self.machines.iter().for_each(|machine| *lock(&machine.release) = release);
        self.boot_idle(&self.members).await;
        self.boot_idle(&[APPLICATION, OPERATOR]).await;
    }

    /// Takes and releases a lock that nobody has had, because a rollback may revive a former grant.
    async fn take_token(self: &Arc<Self>) -> Token {
        let (deployment, key) = (self.clone(), format!("key/{}", self.below(u64::MAX)));
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.machine(APPLICATION).process().unwrap().spawn(move |process| {
            let (session, key) = (process.node.get().unwrap().session(), key.as_bytes());
            let acquire = || session.acquire_token(key, &LockOptions::default(), Some(20 * SECOND));
            let token = deployment.highest_token.check(acquire).unwrap();
            session.release(key, token).unwrap();
            _ = sender.send(token);
        });
        match receiver.await {
            Ok(token) => token,
            // `check_safety` reports the panic.
            Err(_) => std::future::pending().await,
        }
    }

    async fn take_tokens(self: &Arc<Self>) {
        for _ in 0..20 + self.below(20) {
            self.take_token().await;
            sleep(self.up_to(SECOND / 10)).await;
        }
    }

    async fn has_token_alert(&self) -> bool {
        let view =
            self.call(OPERATOR, |p| status::view_with_timeout(p.node.get().unwrap(), SECOND)).await;
        assert!(view.ledger_known);
        view.alerts.iter().any(|alert| alert.id == "tokens_ahead")
    }

    /// Rolls a member back while the only other member that has the latest entries is gone.
    async fn roll_back_unnoticed(self: &Arc<Self>) {
        let mut members = self.members;
        members.rotate_left(self.below(3) as usize);
        let [absent, rolled_back, witness] = members;
        self.take_tokens().await;
        self.inject(faults::KILL, absent);
        let backup = self.back_up(rolled_back);
        self.take_tokens().await;
        if self.below(2) == 0 {
            // The lost entries then include a term of their own.
            self.inject(faults::KILL, witness);
            self.boot_idle(&[witness]).await;
            self.take_tokens().await;
        }
        let lost_end = self.read_ledger(Ledger::applied).unwrap().index;
        self.inject(faults::KILL, witness);
        self.roll_back(backup);
        lock(&self.checkpoints).clear();
        self.boot_idle(&[absent, rolled_back]).await;
        assert!(self.leader().is_some(), "the rollback was noticed");
        assert!(self.read_ledger(Ledger::applied).unwrap().index < lost_end, "nothing was lost");
    }
}

#[test]
fn tokens_increase_after_an_unnoticed_rollback() {
    sweep(0..8, |seed| {
        run_unbooted(seed, async |deployment| {
            deployment.start_idle(SimulatedRelease::Unchanged).await;
            deployment.roll_back_unnoticed().await;
            deployment.take_tokens().await;
        });
    });
}

/// The fault must be able to fail the check. This also shows that level 3 keeps its rules.
#[test]
fn tokens_repeat_after_such_a_rollback_until_the_upgrade_is_finished() {
    run_unbooted(SYNC, async |deployment| {
        deployment.start_idle(LEVEL_3).await;
        assert_eq!(deployment.take_token().await, Token(1));
        deployment.roll_back_unnoticed().await;
        let counter = deployment.read_ledger(Ledger::last_token).unwrap();
        assert!(counter < deployment.highest_token.get(), "{counter}");
    });
}

#[test]
fn rollback_beside_two_running_members_costs_no_service() {
    sweep(0..VARIANTS.len() as u64 / 2, |seed| {
        run(seed, async |deployment| {
            let name = deployment.choose(&deployment.members);
            let backup = deployment.back_up(name);
            sleep(10 * SECOND + deployment.up_to(10 * SECOND)).await;
            deployment.roll_back(backup);
            deployment.boot_idle(&[name]).await;
            deployment.assert_live(&mut deployment.others(name)).await;
        });
    });
}

#[test]
fn one_wrong_clock_moves_no_token_and_raises_no_alert() {
    for offset_ms in [9 * HOUR_MS, -9 * HOUR_MS] {
        run_unbooted(SYNC, async move |deployment| {
            // The first member bootstraps the cluster, and the operator judges it.
            for name in [deployment.members[0], OPERATOR] {
                deployment.machine(name).clock.step_wall_clock(offset_ms);
            }
            deployment.start_idle(SimulatedRelease::Unchanged).await;
            for to in deployment.members.into_iter().rev() {
                let transfer = deployment
                    .call(OPERATOR, move |p| p.node.get().unwrap().transfer_leader(Some(to)));
                transfer.await.unwrap();
                let token_ms = (deployment.take_token().await.0 / 1_000) as i64;
                let age_ms = deployment.machine(APPLICATION).wall_ms() - token_ms;
                assert!((-100..10_000).contains(&age_ms), "{to}: {age_ms}");
                assert!(!deployment.has_token_alert().await);
            }
        });
    }
}

#[test]
fn status_warns_until_the_clocks_have_caught_up_with_the_tokens() {
    run_unbooted(SYNC, async |deployment| {
        let step = |ms| deployment.machines.iter().for_each(|m| m.clock.step_wall_clock(ms));
        step(HOUR_MS / 30);
        deployment.start_idle(SimulatedRelease::Unchanged).await;
        assert!(!deployment.has_token_alert().await);
        step(-HOUR_MS / 30);
        assert!(deployment.has_token_alert().await);
        sleep(60 * SECOND).await;
        assert!(!deployment.has_token_alert().await);
    });
}

#[test]
fn first_group_leaves_the_tokens_behind_the_clock() {
    run(SYNC, async |deployment| {
        let epoch = deployment.group().unwrap().serving().unwrap().epoch;
        let created_ms = EARLIEST_START_MS + 3_000;
        assert!((epoch.0 / 1_000) as i64 <= created_ms, "{epoch}");
    });
}

/// Otherwise the epochs that a winner may have received could span days, and include foreign ones.
#[test]
fn switchover_starts_from_cluster_time() {
    run(0, async |deployment| {
        sleep(20 * SECOND).await;
        let before_us = deployment.machine(deployment.members[0]).wall_ms() as u64 * 1_000;
        let switch = |groups: Groups| groups.switchover(GROUP, None, 10 * SECOND).map(drop);
        deployment.command(switch).await.unwrap();
        let epoch = deployment.group().unwrap().serving().unwrap().epoch;
        assert!(epoch.0.abs_diff(before_us) < 10_000_000, "{epoch} at {before_us}");
    });
}
