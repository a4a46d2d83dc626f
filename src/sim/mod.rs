//! Deterministic simulator: runs a cluster of full nodes on one thread in virtual time, injects
//! faults, and checks the invariants in `docs/testing.md`. It is compiled only in test builds.
//!
//! The nodes run production code for consensus, the log, the state store, the ledger, sessions and
//! gates. Machines, clocks, disks and the network are simulated. The seed determines everything, so
//! every failure can be replayed.
//!
//! A simulation run has three phases:
//!
//! 1. It injects faults under load, and checks the safety invariants every 20 ms.
//! 2. It heals the faults and checks liveness: the cluster must serve again, every contended lock
//!    must become free, and the replicas must converge.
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
//! | [`load`] | lock and gate workload from hosts and clients |
//! | [`tasks`], [`ticks`] | orchestrator workload and invariants |
//! | [`faults`] | fault injection and healing |
//! | [`restarts`] | services that restart faster than their leases expire |
//! | [`judge`] | ledger, grant and gate invariants |
//! | [`raft`] | Raft safety properties of logs, votes and disks |
//! | [`chance`] | deterministic seeding of third-party randomness |
//! | [`envelope`] | liveness with slow disks, high latency and outages |
//! | [`runs`] | test entry points and seeds |
//! | [`shards`] | separate simulation of shard and replica migrations |
//! | [`catalog`] | separate simulation of schema changes and catalog leases |
//! | [`world`], [`counts`], [`trace`] | shared state, coverage counters and the trace hash |
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]

mod catalog;
mod chance;
mod clock;
mod counts;
mod envelope;
mod faults;
mod history;
mod host;
mod judge;
mod linear;
mod load;
mod net;
mod raft;
mod restarts;
mod runs;
mod shards;
mod tasks;
mod ticks;
mod trace;
mod world;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::counts::Counts;
use self::faults::Site;
use self::load::{Client, KEPT, KEYS};
use self::net::Net;
use self::ticks::Ticks;
use self::trace::Trace;
use self::world::World;
use crate::base::{Key, Rng, SeededRng};
use crate::ledger::schedules::OrchQuery;

/// Earliest wall-clock start time of a run, in Unix milliseconds. Runs start up to two weeks later.
const BEGAN_MS: i64 = 1_700_000_040_000;
/// Duration of the fault injection phase. A fault that must run alone extends it by its duration.
const TROUBLE: Duration = Duration::from_secs(10);
/// I-33: time allowed after healing until a session can be opened.
const SERVES: Duration = Duration::from_secs(5);
/// Time allowed after healing for every lock to become free and the replicas to converge.
const FREE: Duration = Duration::from_secs(12);
/// Maximum number of linearizability search steps per key.
const BUDGET: u64 = 3_000_000;

/// Result of a simulation run.
struct Told {
    hash: (u64, u64),
    counts: Counts,
    virtual_time: Duration,
}

fn run(seed: u64, members: usize, calm: bool) -> Told {
    chance::on_a_thread_of_its_own(seed, move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(story(seed, members, calm))
    })
}

async fn story(seed: u64, members: usize, calm: bool) -> Told {
    let mut rng = SeededRng::new(seed);
    let (counts, trace) = (Counts::default(), Trace::new());
    let net = Net::new(rng.next_u64(), counts.clone(), trace.clone());
    // Start a few seconds before a full minute, so that a schedule's window closes during the run.
    let began_ms = BEGAN_MS + rng.below(20_000) as i64 * 60_000 + 35_000 + rng.below(20_000) as i64;
    let world =
        Arc::new(World::new(counts.clone(), trace.clone(), members, calm, seed % 2 == 1, began_ms));
    let mut site = Site::new(world.clone(), members, net.clone(), rng);
    for i in 0..members {
        site.boot(i).await;
    }
    let mut looking = tokio::spawn(watch(world.clone()));
    // An invariant violation panics the checker task, which aborts the run immediately.
    tokio::select! {
        biased;
        _ = &mut looking => panic!("an invariant was violated"),
        () = play(&world, &mut site) => {}
    }
    looking.abort();
    let lines: Vec<_> = world.history.lock().unwrap().iter().flatten().cloned().collect();
    let judged = history::judge(&lines, BUDGET);
    if let Err(why) = &judged
        && let Some(path) = std::env::var_os("TENURE_HISTORY")
    {
        let text: Vec<_> = lines.iter().map(|line| serde_json::to_string(line).unwrap()).collect();
        std::fs::write(&path, text.join("\n")).unwrap();
        println!("saved the history to {}: {why}", path.display());
    }
    counts.done_many("operations linearized", judged.unwrap_or_else(|why| panic!("{why}")) as u64);
    assert!(net.broken().is_empty(), "{:?}", net.broken());
    let told = Told { hash: trace.hash(), counts, virtual_time: Duration::from_nanos(trace.now()) };
    site.close();
    told
}

/// Runs the workload with faults, then heals them and runs the final checks.
async fn play(world: &Arc<World>, site: &mut Site) {
    let mut clients = site.clients(4);
    let mut keeper = clients.pop().unwrap();
    keeper.open(3_600_000).await;
    keeper.put(tasks::schedules(world.began_ms)).await;
    let mut kept = Vec::new();
    for name in KEPT {
        kept.push((name, keeper.keep(name).await));
    }
    let clients: Vec<_> = clients.into_iter().map(|client| tokio::spawn(client.run())).collect();
    let mut end = Instant::now() + TROUBLE;
    while Instant::now() < end {
        sleep(Duration::from_millis(50 + site.rng.below(500))).await;
        end += site.trouble().await;
    }
    site.calm_down().await;
    let healed = Instant::now();
    serves_again(world, site, healed).await;
    ticks_go_on(world, healed).await;
    restarts::of_a_service(world, &mut site.rng).await;
    *world.over.lock().unwrap() = true;
    for client in clients {
        client.await.unwrap();
    }
    everything_is_free(world, &mut keeper).await;
    converged(world, &kept).await;
}

/// Checks the invariants every 20 ms, and the expensive ones every 100 ms.
async fn watch(world: Arc<World>) {
    for round in 0u64.. {
        sleep(Duration::from_millis(20)).await;
        world.judge.lock().unwrap().look(&world, round % 5 == 0);
        world.ticks.lock().unwrap().look(&world, round % 5 == 0);
        world.look_at_logs();
        world.check_listeners();
        if round % 32 == 0 {
            world.shorten_logs();
        }
    }
}

/// I-33: after healing, a session can be opened and a gate opens.
async fn serves_again(world: &Arc<World>, site: &mut Site, healed: Instant) {
    let mut fresh = Client::new(world, 99, &mut site.rng);
    let opened = tokio::time::timeout(SERVES, fresh.open(60_000)).await;
    let stands = || world.processes().iter().map(|up| up.access.status()).collect::<Vec<_>>();
    assert!(
        opened.is_ok(),
        "I-33: cannot open a session within {SERVES:?} of healing: {:#?}",
        stands()
    );
    world.trace.note(format_args!("recovered after {:?}", healed.elapsed()));
    // A gate must open, and its writes must be acknowledged.
    let before = world.counts.of_done("write");
    while world.counts.of_done("write") == before {
        let office = |up: &Arc<host::Up>| {
            up.access.read_local(|l| l.lock(&Key::new(host::OFFICE.as_bytes()).unwrap())).unwrap()
        };
        let gates = || {
            world
                .processes()
                .iter()
                .map(|up| (up.name.clone(), office(up), up.gate.status()))
                .collect::<Vec<_>>()
        };
        assert!(healed.elapsed() < FREE, "I-33: no gate opened after healing: {:#?}", gates());
        sleep(Duration::from_millis(20)).await;
    }
}

/// G5: waits until every schedule tick on every live node has been started or recorded as skipped.
async fn ticks_go_on(world: &Arc<World>, healed: Instant) {
    let all = OrchQuery::Schedules { after: String::new(), limit: 100 };
    loop {
        world.ticks.lock().unwrap().look(world, true);
        let (wall_ms, now) = (world.ticks.lock().unwrap().latest_ms(), world.processes());
        let judged = |up: &Arc<host::Up>| {
            up.access
                .read_local(|l| l.orch(|state| Ticks::are_judged(world, state, wall_ms)))
                .unwrap()
        };
        if now.iter().any(judged) {
            return world.trace.note(format_args!("ticks resumed after {:?}", healed.elapsed()));
        }
        let stands = |up: &Arc<host::Up>| up.access.read_local(|l| l.ask(&all)).unwrap();
        assert!(
            healed.elapsed() < FREE,
            "G5: ticks were not evaluated within {FREE:?} of healing: {:#?}",
            now.first().map(stands).unwrap()
        );
        sleep(Duration::from_millis(20)).await;
    }
}

/// I-04, I-11: after the workload stops, dead holders' grants expire and every lock can be
/// acquired.
async fn everything_is_free(world: &Arc<World>, client: &mut Client) {
    for name in KEYS {
        let free = client.free(name, FREE).await;
        let lock = |up: &Arc<host::Up>| {
            up.access.read_local(|l| l.lock(&Key::new(name.as_bytes()).unwrap())).unwrap()
        };
        assert!(
            free,
            "I-04: cannot acquire {name} after the workload stopped: {:#?}",
            world.processes().first().map(lock)
        );
    }
    world.counts.done("all locks free");
}

/// I-13, I-16: all members converge to the same state, and the long-lived grants have survived.
async fn converged(world: &Arc<World>, kept: &[(&str, u64)]) {
    let start = Instant::now();
    let ends = || {
        let index = |up: &Arc<host::Up>| up.access.read_local(|l| l.applied().index).unwrap();
        world.processes().iter().map(index).collect::<Vec<_>>()
    };
    while ends().windows(2).any(|pair| pair[0] != pair[1]) {
        assert!(
            start.elapsed() < FREE,
            "I-13: members did not converge on one applied index: {:?}",
            ends()
        );
        sleep(Duration::from_micros(500)).await;
    }
    let told = world.judge.lock().unwrap().told();
    world.judge.lock().unwrap().look(world, true);
    world.look_at_logs();
    for up in world.processes() {
        assert!(up.lives(), "{} has stopped: {:?}", up.name, up.ended.lock().unwrap());
        up.access
            .read_local(|ledger| {
                for (name, token) in kept {
                    let lock = ledger.lock(&Key::new(name.as_bytes()).unwrap());
                    let held = lock.and_then(|l| l.holders.first().map(|h| h.token.0));
                    assert_eq!(held, Some(*token), "I-16: {name} on {}", up.name);
                }
                assert!(
                    ledger.counts().last_token >= told,
                    "I-16: {} has lost token {told}",
                    up.name
                );
                ledger.orch(|state| world.ticks.lock().unwrap().account(world, state));
            })
            .unwrap();
    }
}
