//! I-38: a dead holder's lock becomes free within its TTL plus the documented delay, regardless of
//! restarts in the meantime.
//!
//! Models a supervised service in a crash loop: it acquires a lock at startup, and is restarted
//! repeatedly before its predecessor's lease has expired.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::faults::Site;
use super::load::Client;
use super::trace::Trace;
use super::world::World;
use super::{BEGAN_MS, Counts, Net, Told, chance, watch};
use crate::base::{Key, Rng, SeededRng};
use crate::ledger::{Op, Outcome, RenewalMode, Spec};

const BEAT: &str = "service";
const TTL: Duration = Duration::from_millis(5_000);
/// TTL for the scenario in which only the holder restarts and the members keep running.
const SERVICE_TTL: Duration = Duration::from_millis(800);
/// Maximum delay from expiry until the lock is free, from docs/guarantees.md.
const DELAY: Duration = Duration::from_millis(50);
/// Extra delay allowed per restart, for clock rounding.
const ROUNDED: Duration = Duration::from_millis(3);
/// Extra delay allowed in a healthy multi-voter cluster: the ledger clock's tick interval.
const TICK: Duration = Duration::from_millis(500);
/// Number of times that the lock must be freed after its holder dies.
const LEFT: usize = 2;

/// Runs a single-member cluster under the full workload, and kills it more often than leases
/// expire.
pub fn run(seed: u64) -> Told {
    chance::on_a_thread_of_its_own(seed, move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(story(seed))
    })
}

async fn story(seed: u64) -> Told {
    let mut rng = SeededRng::new(seed);
    let (counts, trace) = (Counts::default(), Trace::new());
    let net = Net::new(rng.next_u64(), counts.clone(), trace.clone());
    let world =
        Arc::new(World::new(counts.clone(), trace.clone(), 1, true, seed % 2 == 1, BEGAN_MS));
    let mut site = Site::new(world.clone(), 1, net, SeededRng::new(rng.next_u64()));
    let mut looking = tokio::spawn(watch(world.clone()));
    tokio::select! {
        biased;
        _ = &mut looking => panic!("an invariant was violated"),
        () = play(&world, &mut site, &mut rng) => {}
    }
    looking.abort();
    site.close();
    Told { hash: trace.hash(), counts, virtual_time: Duration::from_nanos(trace.now()) }
}

async fn play(world: &Arc<World>, site: &mut Site, rng: &mut SeededRng) {
    let mut left: Option<(Instant, Instant)> = None;
    let (mut times, mut restarts) = (0, 0);
    for number in 1_000.. {
        site.boot(0).await;
        let asked = Instant::now();
        let granted = starts(world, rng, number, TTL).await;
        if let Some((before, after)) = left {
            let late = asked.duration_since(after).saturating_sub(TTL);
            assert!(
                granted || late <= DELAY + ROUNDED * restarts,
                "I-38: {BEAT} is held {late:?} past expiry ({restarts} restarts)"
            );
            assert!(
                !granted || before.elapsed() >= TTL,
                "I-12: {BEAT} was free only {:?} after its last acquire request",
                before.elapsed()
            );
        }
        if granted {
            times += usize::from(left.is_some());
            (left, restarts) = (Some((asked, Instant::now())), 0);
            world.counts.done("abandoned lock acquired");
        } else {
            world.counts.done("blocked by dead holder");
        }
        if times == LEFT {
            return;
        }
        sleep(Duration::from_millis(rng.below(300))).await;
        site.kill_process(0);
        restarts += 1;
        sleep(Duration::from_millis(rng.below(600))).await;
    }
}

/// Starts an instance of the service, and returns whether it acquired the lock.
async fn starts(world: &Arc<World>, rng: &mut SeededRng, number: u64, ttl: Duration) -> bool {
    let mut service = Client::new(world, number, rng);
    service.open(60_000).await;
    let spec =
        Spec { ttl_ms: ttl.as_millis() as u32, renew: RenewalMode::Manual, ..Spec::default() };
    match service
        .takes(Op::Acquire { key: Key::new(BEAT.as_bytes()).unwrap(), spec, wait_ms: None, req: 1 })
        .await
    {
        Outcome::Granted { .. } => true,
        Outcome::Held(_) => false,
        other => panic!("{BEAT}: {other:?}"),
    }
}

/// Runs the crash loop with the service as a client, while the members keep running.
pub async fn of_a_service(world: &Arc<World>, rng: &mut SeededRng) {
    let mut left: Option<Instant> = None;
    for number in 1_000.. {
        let asked = Instant::now();
        match (starts(world, rng, number, SERVICE_TTL).await, left) {
            (true, None) => left = Some(Instant::now()),
            (true, Some(_)) => return world.counts.done("abandoned lock acquired"),
            (false, since) => {
                let late = since.map_or(Duration::MAX, |since| {
                    asked.duration_since(since).saturating_sub(SERVICE_TTL)
                });
                assert!(late <= DELAY + TICK, "I-38: {BEAT} is still held {late:?} after expiry");
            }
        }
        sleep(Duration::from_millis(50 + rng.below(300))).await;
    }
}
