//! The deployment's random sweep and scripted scenarios. See `sim::runs` for the environment
//! variables.

mod advice;
mod applying;
mod closing;
mod evictions;
mod exits;
mod fleet;
mod hangs;
mod in_sync;
mod maintenance;
mod missing_acl;
mod outages;
mod releases;
mod status;
mod timeline;
mod tokens;
mod upgrades;
mod verdicts;
mod workers;
mod wrong_clocks;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::super::counts::Counts;
use super::machine::Process;
use super::oracle::Service;
use super::{Deployment, GROUP, OPERATOR, SECOND, VARIANTS, faults, run};
use crate::base::{Status, thread};
use crate::ledger::schedules::OrchestratorState;
use crate::node::LockOptions;
use crate::orchestrator::Handler;
use crate::replication::{ExitDetection, GroupStatus, Groups};
use crate::sweep::sweep;

/// Seeds of deployments that have dedicated members and failsafe.
const SYNC: u64 = 0;
const ASYNC: u64 = 6;

impl Deployment {
    /// Runs `call` in a machine's process, and waits for its result.
    async fn call<T: Send + 'static>(
        &self,
        name: &str,
        call: impl FnOnce(&Process) -> T + Send + 'static,
    ) -> T {
        let (sender, receiver) = oneshot::channel();
        self.machine(name).process().unwrap().spawn(|process| _ = sender.send(call(process)));
        receiver.await.unwrap()
    }

    async fn command<T: Send + 'static>(
        &self,
        run: impl FnOnce(Groups) -> T + Send + 'static,
    ) -> T {
        self.call(OPERATOR, |process| run(process.node.get().unwrap().groups())).await
    }

    async fn status(&self) -> GroupStatus {
        self.command(|groups| groups.status(GROUP)).await.unwrap()
    }

    /// Returns the operator's wall clock, in Unix ms.
    fn wall_ms(&self) -> i64 {
        self.machine(OPERATOR).wall_ms()
    }

    /// Returns the time until the group acknowledges another write.
    async fn await_write(&self) -> Duration {
        let start = Instant::now();
        self.assert_none_missing(&self.await_services(vec![Service::Write]).await);
        start.elapsed()
    }
}

#[test]
#[ignore = "slow"]
fn random_faults_leave_the_core_live() {
    let (totals, mut virtual_time) = (Counts::default(), Duration::ZERO);
    let runs = sweep(0..VARIANTS.len() as u64, |seed| {
        let simulate = || run(seed, async |deployment| deployment.run_random_rounds(3).await);
        let result = simulate();
        if seed % 17 == 0 {
            assert_eq!(result.hash, simulate().hash, "seed {seed} is not deterministic");
        }
        totals.merge(&result.counts);
        virtual_time += result.virtual_time;
    });
    println!("{runs} seeds, {:.2} virtual hours; {totals}", virtual_time.as_secs_f64() / 3_600.0);
    if runs >= 20 {
        let faults = faults::ALL.iter().map(|fault| fault.name);
        for counter in faults.chain(["primary changed", "quiet period"]) {
            assert!(totals.result_count(counter) > 0, "no `{counter}`");
        }
    }
}

#[test]
#[ignore = "slow"]
fn random_lingering_faults_lose_no_more_than_claimed() {
    sweep(0..VARIANTS.len() as u64, |seed| {
        run(seed, async |deployment| {
            for _ in 0..4 {
                deployment.run_lingering_faults().await;
            }
            deployment.heal(&deployment.names());
            deployment.assert_live(&mut deployment.names()).await;
        });
    });
}

#[test]
fn one_round_of_faults_leaves_the_core_live() {
    for seed in [1_000, 1_001] {
        run(seed, async |deployment| deployment.run_random_rounds(1).await);
    }
}

#[test]
#[ignore = "slow"]
fn deployment_is_live_after_a_quiet_hour() {
    for seed in 0..2 {
        run(seed, async |deployment| {
            let mut core = deployment.run_faults().await;
            deployment.be_quiet(3_900 * SECOND).await;
            deployment.assert_live(&mut core).await;
            deployment.heal(&deployment.names());
            deployment.run_faults().await;
        });
    }
}

#[test]
fn member_on_the_primarys_machine_proves_its_exit() {
    for seed in [2, 4] {
        run(seed, async |deployment| {
            sleep(3 * SECOND).await;
            assert_eq!(deployment.status().await.exit_detection, Some(ExitDetection::Immediate));
            let primary = deployment.primaries()[0];
            deployment.inject(faults::KILL, primary);
            sleep(SECOND / 5).await;
            assert_eq!(deployment.primaries().len(), 1);
            deployment.inject(faults::KILL, deployment.members[1]);
            deployment.heal(&[primary]);
            deployment.assert_live(&mut deployment.others(deployment.members[1])).await;
        });
    }
}

#[test]
fn rejected_retry_leaves_no_waiter() {
    for condition in [faults::FULL_DISKS, faults::PERMISSION_CHANGE] {
        run(0, async move |deployment| {
            deployment.inject(condition, "t1");
            sleep(4 * SECOND).await;
            deployment.inject(faults::RECONNECT, deployment.leader().unwrap().name);
            sleep(2 * SECOND).await;
            deployment.heal(&deployment.names());
            sleep(2 * SECOND).await;
            let primary = deployment.primaries()[0];
            deployment.inject(faults::KILL, primary);
            deployment.assert_live(&mut deployment.others(primary)).await;
        });
    }
}

#[test]
fn primary_whose_writes_hang_or_fail_is_replaced() {
    for (seed, fault) in [(0, faults::HUNG_WRITES), (1, faults::FAILING_WRITES)] {
        run(seed, async move |deployment| {
            deployment.inject(fault, deployment.primaries()[0]);
            sleep(SECOND).await;
            deployment.assert_none_missing(&deployment.await_services(vec![Service::Write]).await);
        });
    }
}

#[test]
#[ignore = "slow"]
fn replicas_return_while_the_disks_are_full() {
    run(0, async |deployment| {
        deployment.inject(faults::FULL_DISKS, "t1");
        sleep(2 * SECOND).await;
        for _ in 0..3 {
            let primary = deployment.primaries()[0];
            deployment.inject(faults::RESTART, primary);
            for service in [Service::Write, Service::InSync(primary)] {
                deployment.assert_none_missing(&deployment.await_services(vec![service]).await);
            }
            sleep(12 * SECOND).await;
        }
    });
}

#[test]
#[ignore = "slow"]
fn leadership_reaches_the_only_member_with_space() {
    for spacious in ["t1", "t2", "t3"] {
        run(0, async move |deployment| {
            deployment.inject(faults::FULL_DISKS, spacious);
            deployment.heal(&[spacious]);
            deployment.network.set_latency(spacious, SECOND / 50);
            sleep(5 * SECOND).await;
            assert_eq!(deployment.leader().unwrap().name, spacious);
        });
    }
}

#[test]
fn leader_stays_while_all_disks_are_full_and_yields_when_one_has_space() {
    run(0, async |deployment| {
        deployment.inject(faults::FULL_DISKS, "t1");
        sleep(5 * SECOND).await;
        let leader = deployment.leader().unwrap().name;
        for _ in 0..10 {
            sleep(SECOND / 2).await;
            assert_eq!(deployment.leader().unwrap().name, leader);
        }
        let spacious = if leader == "t1" { "t2" } else { "t1" };
        deployment.heal(&[spacious]);
        sleep(3 * SECOND).await;
        assert_eq!(deployment.leader().unwrap().name, spacious);
    });
}

#[test]
fn orchestrator_that_closes_in_an_outage_is_deregistered() {
    run(0, async |deployment| {
        let is_registered = || {
            let has_worker = |state: &OrchestratorState| state.workers().any(|w| w.name == "extra");
            deployment.read_ledger(|ledger| ledger.with_orchestrator(has_worker)).unwrap()
        };
        deployment.machine("t1").process().unwrap().spawn(|process| {
            let session = process.node.get().unwrap().open_session("extra", 60 * SECOND).unwrap();
            let orchestrator = session.orchestrator(Default::default(), false).unwrap();
            orchestrator.register("other", Handler::Blocking(Arc::new(|_| Ok(())))).unwrap();
            thread::sleep(10 * SECOND);
            orchestrator.close(SECOND).unwrap();
        });
        sleep(2 * SECOND).await;
        deployment.inject(faults::ISOLATION, "t1");
        sleep(15 * SECOND).await;
        assert!(is_registered());
        deployment.heal(&deployment.names());
        sleep(5 * SECOND).await;
        assert!(!is_registered());
    });
}

/// Starts an acquisition on a machine. Returns its result and duration.
fn timed_acquire(
    deployment: &Deployment,
    machine: &str,
    timeout: Option<Duration>,
) -> oneshot::Receiver<(Result<(), Status>, Duration)> {
    let (sender, receiver) = oneshot::channel();
    deployment.machine(machine).process().unwrap().spawn(move |process| {
        let (session, start) = (process.node.get().unwrap().session(), thread::now());
        let result = session.acquire(b"free", &LockOptions::default(), timeout);
        sender.send((result.map(drop).map_err(|e| e.status()), thread::now() - start)).unwrap();
    });
    receiver
}

#[test]
fn callers_timeout_ends_a_wait_in_an_outage() {
    run(0, async |deployment| {
        // An isolated member's copy of the ledger shows this holder for the whole outage.
        deployment.machine("t2").process().unwrap().spawn(|process| {
            let session = process.node.get().unwrap().session();
            let _grant = session.acquire(b"free", &LockOptions::default(), None).unwrap();
            thread::sleep(2 * SECOND);
        });
        sleep(SECOND).await;
        let mut waiters = Vec::new();
        for machine in ["t1", "web"] {
            deployment.inject(faults::ISOLATION, machine);
            waiters.push(timed_acquire(deployment, machine, None));
            for timeout in [SECOND / 5, 8 * SECOND] {
                let (result, elapsed) =
                    timed_acquire(deployment, machine, Some(timeout)).await.unwrap();
                assert_eq!(result, Err(Status::Unavailable));
                assert!(
                    (timeout * 49 / 50..timeout + SECOND * 6 / 5).contains(&elapsed),
                    "{elapsed:?}"
                );
            }
        }
        sleep(5 * SECOND).await;
        deployment.heal(&deployment.names());
        sleep(8 * SECOND).await;
        for mut waiter in waiters {
            assert_eq!(waiter.try_recv().unwrap().0, Ok(()));
        }
    });
}
