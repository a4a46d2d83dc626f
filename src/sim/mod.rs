//! Deterministic simulator: runs a cluster of full nodes on one thread in virtual time, injects
//! faults, and checks the invariants. It is compiled only in test builds. G1 to G5 refer to the
//! guarantees in `docs/reference/orchestrator.md`.
//!
//! The nodes run production code for consensus, the log, the state store, the ledger, sessions and
//! gates. Machines, clocks, disks and the network are simulated. The seed determines everything, so
//! every failure can be replayed.
//!
//! A simulation run has three phases:
//!
//! 1. It injects faults under load, and checks the safety invariants every 20 ms.
//! 2. It heals the faults and checks liveness: the cluster must serve again, every contended lock
//!    must become free, and the members' ledgers must converge.
//! 3. It checks the recorded history of lock operations for linearizability.
//!
//! Raft election and heartbeat timers use the runtime's virtual time, so clock faults do not affect
//! them.
//!
//! | module | purpose |
//! |---|---|
//! | [`linear`] | linearizability checker |
//! | [`history`] | JSON Lines format for histories from simulations and real processes |
//! | [`clock`], [`net`], [`host`] | simulated clocks, network and machines |
//! | [`workload`] | lock and gate workload from hosts and clients |
//! | [`tasks`], [`schedule_checks`] | orchestrator workload and invariants |
//! | [`faults`] | fault injection and healing |
//! | [`restarts`] | services that restart faster than their leases expire |
//! | [`invariants`] | ledger, grant and gate invariants |
//! | [`raft`] | Raft safety properties of logs, votes and disks |
//! | [`seeding`] | deterministic seeding of third-party randomness |
//! | [`liveness`] | liveness with slow disks, high latency and outages |
//! | [`deployment`] | replica groups and clients with default settings, under permanent faults |
//! | [`runs`] | test entry points and seeds |
//! | [`replication`] | separate simulation of replica groups and shards |
//! | [`sessions`] | separate simulation of sessions whose requests are late or repeated |
//! | [`catalog`] | separate simulation of schema changes and catalog leases |
//! | [`world`], [`counts`], [`trace`] | shared state, coverage counters and the trace hash |
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]

mod catalog;
mod clock;
mod counts;
mod deployment;
mod faults;
mod history;
mod host;
mod invariants;
mod linear;
mod liveness;
mod net;
mod raft;
mod recordings;
mod replication;
mod restarts;
mod runs;
mod schedule_checks;
mod seeding;
mod sessions;
mod tasks;
mod trace;
mod workload;
mod world;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::counts::Counts;
use self::faults::FaultInjector;
use self::net::Net;
use self::schedule_checks::ScheduleChecker;
use self::trace::Trace;
use self::workload::{CONTENDED_KEYS, Client, DURABLE_KEYS};
use self::world::World;
use crate::base::{Key, Rng, SeededRng};
use crate::ledger::schedules::OrchQuery;

/// Earliest wall-clock start time of a run, in Unix milliseconds. Runs start up to two weeks later.
const EARLIEST_START_MS: i64 = 1_700_000_040_000;
/// Minimum duration of the fault injection phase. Some faults delay the injection of the next
/// fault, and each such delay extends the phase.
const FAULT_PHASE: Duration = Duration::from_secs(10);
/// Maximum time from the healing of all faults until a session can be opened.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed after healing for every lock to become free and the members' ledgers to converge.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(12);
/// Maximum number of linearizability search steps per key.
const SEARCH_BUDGET: u64 = 3_000_000;

/// Result of a simulation run.
struct RunResult {
    hash: (u64, u64),
    counts: Counts,
    virtual_time: Duration,
}

fn run(seed: u64, members: usize, bounded_drift: bool) -> RunResult {
    seeding::run_on_seeded_thread(seed, move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(simulate(seed, members, bounded_drift))
    })
}

async fn simulate(seed: u64, members: usize, bounded_drift: bool) -> RunResult {
    let mut rng = SeededRng::new(seed);
    let (counts, trace) = (Counts::default(), Trace::new());
    let net = Net::new(rng.next_u64(), counts.clone(), trace.clone());
    // Start 5 to 25 s before a full minute. One schedule's time window closes at that minute, so
    // the window can close during the simulation run.
    let started_ms =
        EARLIEST_START_MS + rng.below(20_000) as i64 * 60_000 + 35_000 + rng.below(20_000) as i64;
    let world = Arc::new(World::new(
        counts.clone(),
        trace.clone(),
        members,
        bounded_drift,
        seed % 2 == 1,
        started_ms,
    ));
    let mut injector = FaultInjector::new(world.clone(), members, net.clone(), rng);
    for i in 0..members {
        injector.boot(i).await;
    }
    let mut checker = tokio::spawn(check_continuously(world.clone()));
    // An invariant violation panics the checker task, which aborts the run immediately.
    tokio::select! {
        biased;
        _ = &mut checker => panic!("an invariant was violated"),
        () = run_phases(&world, &mut injector) => {}
    }
    checker.abort();
    let lines: Vec<_> = world.history.lock().unwrap().iter().flatten().cloned().collect();
    let verdict = history::check_all(&lines, SEARCH_BUDGET);
    if let Err(reason) = &verdict
        && let Some(path) = std::env::var_os("TENURE_HISTORY")
    {
        let text: Vec<_> = lines.iter().map(|line| serde_json::to_string(line).unwrap()).collect();
        std::fs::write(&path, text.join("\n")).unwrap();
        println!("saved the history to {}: {reason}", path.display());
    }
    counts.record_many(
        "operations linearized",
        verdict.unwrap_or_else(|reason| panic!("{reason}")) as u64,
    );
    assert!(net.violations().is_empty(), "{:?}", net.violations());
    let result =
        RunResult { hash: trace.hash(), counts, virtual_time: Duration::from_nanos(trace.now()) };
    injector.kill_all();
    result
}

/// Runs the workload with faults, then heals them and runs the final checks.
async fn run_phases(world: &Arc<World>, injector: &mut FaultInjector) {
    let mut clients = injector.clients(4);
    let mut durable_client = clients.pop().unwrap();
    durable_client.open_session(3_600_000).await;
    durable_client.define_schedules(tasks::schedules(world.started_ms)).await;
    let mut durable_grants = Vec::new();
    for name in DURABLE_KEYS {
        durable_grants.push((name, durable_client.acquire_durable(name).await));
    }
    let clients: Vec<_> = clients.into_iter().map(|client| tokio::spawn(client.run())).collect();
    let mut fault_phase_end = Instant::now() + FAULT_PHASE;
    while Instant::now() < fault_phase_end {
        sleep(Duration::from_millis(50 + injector.rng.below(500))).await;
        fault_phase_end += injector.inject_random_fault().await;
    }
    injector.stop_faults().await;
    let healed_at = Instant::now();
    await_recovery(world, injector, healed_at).await;
    await_ticks_evaluated(world, healed_at).await;
    restarts::run_client_crash_loop(world, &mut injector.rng).await;
    injector.release_during_partition("released").await;
    // After 10 s, the audit of orphans would free the lock even if the release were not retried.
    let is_free = durable_client.await_free("released", RECOVERY_TIMEOUT).await;
    assert!(is_free, "a lock that was released during a partition is still held");
    injector.acquire_without_response("abandoned").await;
    let is_free = durable_client.await_free("abandoned", RECOVERY_TIMEOUT).await;
    assert!(is_free, "a lock whose acquisition has failed is still held");
    *world.stopped.lock().unwrap() = true;
    for client in clients {
        client.await.unwrap();
    }
    assert_all_locks_free(world, &mut durable_client).await;
    await_convergence(world, &durable_grants).await;
}

/// Checks the cheap invariants every 20 ms, and the expensive invariants every 100 ms.
async fn check_continuously(world: Arc<World>) {
    for round in 0u64.. {
        sleep(Duration::from_millis(20)).await;
        world.invariants.lock().unwrap().check(&world, round % 5 == 0);
        world.schedule_checker.lock().unwrap().check(&world, round % 5 == 0);
        world.check_logs();
        world.assert_no_listener_panicked();
        if round % 32 == 0 {
            world.trigger_snapshots();
        }
    }
}

/// After healing, a session can be opened and a gate opens.
async fn await_recovery(world: &Arc<World>, injector: &mut FaultInjector, healed_at: Instant) {
    let mut client = Client::new(world, 99, &mut injector.rng);
    let opened = tokio::time::timeout(RECOVERY_TIMEOUT, client.open_session(60_000)).await;
    let statuses =
        || world.processes().iter().map(|process| process.consensus.status()).collect::<Vec<_>>();
    assert!(
        opened.is_ok(),
        "cannot open a session within {RECOVERY_TIMEOUT:?} of healing: {:#?}",
        statuses()
    );
    world.trace.record(format_args!("recovered after {:?}", healed_at.elapsed()));
    // A gate must open, and its writes must be acknowledged.
    let writes_before = world.counts.result_count("write");
    while world.counts.result_count("write") == writes_before {
        let lease = |process: &Arc<host::NodeProcess>| {
            process
                .consensus
                .read_local(|l| l.lock(&Key::new(host::LEASE_KEY.as_bytes()).unwrap()))
                .unwrap()
        };
        let gates = || {
            world
                .processes()
                .iter()
                .map(|process| (process.name.clone(), lease(process), process.gate.status()))
                .collect::<Vec<_>>()
        };
        assert!(
            healed_at.elapsed() < CONVERGENCE_TIMEOUT,
            "no gate opened after healing: {:#?}",
            gates()
        );
        sleep(Duration::from_millis(20)).await;
    }
}

/// G5: waits until every due tick has been started or recorded as skipped. A per-node schedule is
/// checked for each live node.
async fn await_ticks_evaluated(world: &Arc<World>, healed_at: Instant) {
    let query = OrchQuery::Schedules { after: String::new(), limit: 100 };
    loop {
        world.schedule_checker.lock().unwrap().check(world, true);
        let (wall_ms, processes) =
            (world.schedule_checker.lock().unwrap().latest_ms(), world.processes());
        let is_caught_up = |process: &Arc<host::NodeProcess>| {
            process
                .consensus
                .read_local(|l| {
                    l.with_orchestrator(|state| {
                        ScheduleChecker::all_ticks_evaluated(world, state, wall_ms)
                    })
                })
                .unwrap()
        };
        if processes.iter().any(is_caught_up) {
            return world
                .trace
                .record(format_args!("ticks resumed after {:?}", healed_at.elapsed()));
        }
        let schedules = |process: &Arc<host::NodeProcess>| {
            process.consensus.read_local(|l| l.query_orchestrator(&query)).unwrap()
        };
        assert!(
            healed_at.elapsed() < CONVERGENCE_TIMEOUT,
            "G5: ticks were not evaluated within {CONVERGENCE_TIMEOUT:?} of healing: {:#?}",
            processes.first().map(schedules).unwrap()
        );
        sleep(Duration::from_millis(20)).await;
    }
}

/// After the workload stops, dead holders' grants expire and every lock can be
/// acquired.
async fn assert_all_locks_free(world: &Arc<World>, client: &mut Client) {
    for name in CONTENDED_KEYS {
        let free = client.await_free(name, CONVERGENCE_TIMEOUT).await;
        let lock = |process: &Arc<host::NodeProcess>| {
            process.consensus.read_local(|l| l.lock(&Key::new(name.as_bytes()).unwrap())).unwrap()
        };
        assert!(
            free,
            "cannot acquire {name} after the workload stopped: {:#?}",
            world.processes().first().map(lock)
        );
    }
    world.counts.record("all locks free");
}

/// All members converge to the same state, and the grants that were acquired before the
/// faults are still held.
async fn await_convergence(world: &Arc<World>, durable_grants: &[(&str, u64)]) {
    let start = Instant::now();
    let applied_indexes = || {
        let index = |process: &Arc<host::NodeProcess>| {
            process.consensus.read_local(|l| l.applied().index).unwrap()
        };
        world.processes().iter().map(index).collect::<Vec<_>>()
    };
    while applied_indexes().windows(2).any(|pair| pair[0] != pair[1]) {
        assert!(
            start.elapsed() < CONVERGENCE_TIMEOUT,
            "members did not converge on one applied index: {:?}",
            applied_indexes()
        );
        sleep(Duration::from_micros(500)).await;
    }
    let max_token = world.invariants.lock().unwrap().max_token();
    world.invariants.lock().unwrap().check(world, true);
    world.check_logs();
    for process in world.processes() {
        assert!(
            process.is_alive(),
            "{} has stopped: {:?}",
            process.name,
            process.stop_error.lock().unwrap()
        );
        process
            .consensus
            .read_local(|ledger| {
                for (name, token) in durable_grants {
                    let lock = ledger.lock(&Key::new(name.as_bytes()).unwrap());
                    let held = lock.and_then(|l| l.holders.first().map(|h| h.token.0));
                    assert_eq!(held, Some(*token), "{} has lost {name}", process.name);
                }
                assert!(
                    ledger.counts().last_token >= max_token,
                    "{} has lost token {max_token}",
                    process.name
                );
                ledger.with_orchestrator(|state| {
                    world.schedule_checker.lock().unwrap().check_tick_coverage(world, state)
                });
            })
            .unwrap();
    }
}
