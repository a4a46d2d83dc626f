//! A dead holder's lock becomes free within its TTL plus the documented delay, regardless of
//! restarts in the meantime.
//!
//! The module models a supervised service in a crash loop. The service tries to acquire a lock at
//! startup, and is restarted repeatedly while a dead instance's lease on that lock is still valid.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::faults::FaultInjector;
use super::trace::Trace;
use super::workload::Client;
use super::world::World;
use super::{Counts, EARLIEST_START_MS, Net, RunResult, check_continuously, seeding};
use crate::base::{Key, Rng, SeededRng};
use crate::ledger::{Op, Outcome, RenewalMode, Spec};

const SERVICE_KEY: &str = "service";
const TTL: Duration = Duration::from_millis(5_000);
/// TTL for the scenario in which only the holder restarts and the members keep running.
const SERVICE_TTL: Duration = Duration::from_millis(800);
/// Maximum delay from expiry until the lock is free, from docs/concepts/guarantees.md.
const MAX_EXPIRY_DELAY: Duration = Duration::from_millis(50);
/// Extra delay allowed per restart, for clock rounding.
const ROUNDING_PER_RESTART: Duration = Duration::from_millis(3);
/// Extra delay allowed in a healthy multi-voter cluster: the interval between the log entries that
/// advance the ledger clock.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of times that the lock must be freed after its holder dies.
const REQUIRED_EXPIRIES: usize = 2;

/// Runs a single-member cluster under the full workload, and kills the member at intervals shorter
/// than the lease TTL.
pub fn run(seed: u64) -> RunResult {
    seeding::run_on_seeded_thread(seed, move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(simulate(seed))
    })
}

async fn simulate(seed: u64) -> RunResult {
    let mut rng = SeededRng::new(seed);
    let (counts, trace) = (Counts::default(), Trace::new());
    let net = Net::new(rng.next_u64(), counts.clone(), trace.clone());
    let world = Arc::new(World::new(
        counts.clone(),
        trace.clone(),
        1,
        true,
        seed % 2 == 1,
        EARLIEST_START_MS,
    ));
    let mut injector = FaultInjector::new(world.clone(), 1, net, SeededRng::new(rng.next_u64()));
    let mut checker = tokio::spawn(check_continuously(world.clone()));
    tokio::select! {
        biased;
        _ = &mut checker => panic!("an invariant was violated"),
        () = run_crash_loop(&world, &mut injector, &mut rng) => {}
    }
    checker.abort();
    injector.kill_all();
    RunResult { hash: trace.hash(), counts, virtual_time: Duration::from_nanos(trace.now()) }
}

async fn run_crash_loop(world: &Arc<World>, injector: &mut FaultInjector, rng: &mut SeededRng) {
    let mut last_grant: Option<(Instant, Instant)> = None;
    let (mut expiries, mut restarts) = (0, 0);
    for client_id in 1_000.. {
        injector.boot(0).await;
        let requested_at = Instant::now();
        let granted = start_service(world, rng, client_id, TTL).await;
        if let Some((last_requested_at, last_granted_at)) = last_grant {
            let overdue = requested_at.duration_since(last_granted_at).saturating_sub(TTL);
            assert!(
                granted || overdue <= MAX_EXPIRY_DELAY + ROUNDING_PER_RESTART * restarts,
                "{SERVICE_KEY} is still held {overdue:?} past expiry ({restarts} restarts)"
            );
            assert!(
                !granted || last_requested_at.elapsed() >= TTL,
                "{SERVICE_KEY} expired early, {:?} after the previous acquire request",
                last_requested_at.elapsed()
            );
        }
        if granted {
            expiries += usize::from(last_grant.is_some());
            (last_grant, restarts) = (Some((requested_at, Instant::now())), 0);
            world.counts.record("abandoned lock acquired");
        } else {
            world.counts.record("blocked by dead holder");
        }
        if expiries == REQUIRED_EXPIRIES {
            return;
        }
        sleep(Duration::from_millis(rng.below(300))).await;
        injector.kill_process(0);
        restarts += 1;
        sleep(Duration::from_millis(rng.below(600))).await;
    }
}

/// Starts an instance of the service, and returns whether it acquired the lock.
async fn start_service(
    world: &Arc<World>,
    rng: &mut SeededRng,
    client_id: u64,
    ttl: Duration,
) -> bool {
    let mut service = Client::new(world, client_id, rng);
    service.open_session(60_000).await;
    let spec =
        Spec { ttl_ms: ttl.as_millis() as u32, renew: RenewalMode::Manual, ..Spec::default() };
    match service
        .execute(Op::Acquire {
            key: Key::new(SERVICE_KEY.as_bytes()).unwrap(),
            spec,
            wait_ms: None,
            req: 1,
        })
        .await
    {
        Outcome::Granted { .. } => true,
        Outcome::Held(_) => false,
        other => panic!("{SERVICE_KEY}: {other:?}"),
    }
}

/// Runs the crash loop with the service as a client, while the members keep running.
pub async fn run_client_crash_loop(world: &Arc<World>, rng: &mut SeededRng) {
    let mut last_grant: Option<Instant> = None;
    for client_id in 1_000.. {
        let requested_at = Instant::now();
        match (start_service(world, rng, client_id, SERVICE_TTL).await, last_grant) {
            (true, None) => last_grant = Some(Instant::now()),
            (true, Some(_)) => return world.counts.record("abandoned lock acquired"),
            (false, granted_at) => {
                let overdue = granted_at.map_or(Duration::MAX, |granted_at| {
                    requested_at.duration_since(granted_at).saturating_sub(SERVICE_TTL)
                });
                assert!(
                    overdue <= MAX_EXPIRY_DELAY + TICK_INTERVAL,
                    "{SERVICE_KEY} is still held {overdue:?} after expiry"
                );
            }
        }
        sleep(Duration::from_millis(50 + rng.below(300))).await;
    }
}
