//! Liveness tests for conditions that a cluster must tolerate with its default timeouts.
//!
//! Each of three members holds a gate's lease and watches a lock. A scenario then applies one
//! condition, and checks that no gate closes and that every watch still fires.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::counts::Counts;
use super::host::{Host, NodeProcess, Timeouts};
use super::net::Net;
use super::trace::Trace;
use super::world::{World, member_name};
use super::{EARLIEST_START_MS, seeding};
use crate::base::{Config, Result, Rng, SeededRng, Token};
use crate::node::{Gate, LockOptions, Watch};
use crate::waiting::wait_until_virtual;

const MEMBERS: usize = 3;
const WATCHED_KEY: &[u8] = b"watched";
const DEFAULT_TTL: Duration = Duration::from_secs(10);
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const SECOND: Duration = Duration::from_secs(1);

struct Member {
    process: Arc<NodeProcess>,
    gate: Gate,
    /// The epoch under which the gate first opened.
    epoch: u64,
    watch: Watch,
}

struct Cluster {
    net: Net,
    hosts: Vec<Host>,
    members: Vec<Member>,
}

impl Cluster {
    /// Runs a scenario against a new cluster whose sessions and leases have the TTL `ttl`.
    fn run(seed: u64, ttl: Duration, scenario: impl AsyncFnOnce(&mut Cluster) + Send + 'static) {
        seeding::run_on_seeded_thread(seed, move || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
                let mut cluster = Cluster::start(seed, ttl).await;
                scenario(&mut cluster).await;
                cluster.check_watches().await;
                cluster.hosts.iter_mut().for_each(|host| host.kill(&cluster.net));
            });
        });
    }

    async fn start(seed: u64, ttl: Duration) -> Cluster {
        let (mut rng, counts, trace) = (SeededRng::new(seed), Counts::default(), Trace::new());
        let net = Net::new(rng.next_u64(), counts.clone(), trace.clone());
        let world = Arc::new(World::new(counts, trace, MEMBERS, true, false, EARLIEST_START_MS));
        let names: Vec<String> = (0..MEMBERS).map(member_name).collect();
        let mut hosts: Vec<Host> =
            names.iter().map(|name| Host::new(name, EARLIEST_START_MS, &mut rng)).collect();
        let mut members = Vec::new();
        for host in &mut hosts {
            host.timeouts = Timeouts { request: DEFAULT_REQUEST_TIMEOUT, session_ttl: ttl };
            let process = host.boot(&names, &net, &world).await.unwrap();
            let gate = process.node.gate("own", &Config::new()).unwrap();
            gate.hold(host.name.as_bytes(), ttl).unwrap();
            let watch = process.node.watch(WATCHED_KEY).unwrap();
            members.push(Member { process, gate, epoch: 0, watch });
        }
        for member in &mut members {
            wait_until_virtual("the gate opens", || member.gate.check().is_ok()).await;
            member.epoch = member.gate.check().unwrap();
        }
        Cluster { net, hosts, members }
    }

    fn leader(&self) -> usize {
        self.members
            .iter()
            .position(|member| member.process.consensus.status().unwrap().is_leader)
            .unwrap()
    }

    fn term(&self) -> u64 {
        self.members
            .iter()
            .map(|member| member.process.consensus.status().unwrap().term)
            .max()
            .unwrap()
    }

    fn cut_link(&self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            self.net.update_link(&member_name(from), &member_name(to), |link| link.is_cut = true);
        }
    }

    fn isolate(&self, member: usize) {
        (0..MEMBERS)
            .filter(|other| *other != member)
            .for_each(|other| self.cut_link(member, other));
    }

    fn set_round_trip(&self, one: usize, other: usize, round_trip: Duration) {
        let one_way = round_trip.as_micros() as u64 / 2;
        let range = (one_way * 98 / 100, one_way);
        for (from, to) in [(one, other), (other, one)] {
            self.net.update_link(&member_name(from), &member_name(to), |link| {
                (link.delay, link.response_delay) = (range, range)
            });
        }
    }

    /// Advances time, and asserts that no gate closes in the meantime.
    async fn advance(&self, duration: Duration) {
        let start = Instant::now();
        while start.elapsed() < duration {
            for Member { process, gate, epoch, .. } in &self.members {
                assert_eq!(
                    gate.check(),
                    Ok(*epoch),
                    "{} after {:?}",
                    process.name,
                    start.elapsed()
                );
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Acquires a lock on every member concurrently, and asserts that all requests succeed.
    async fn acquire_on_all_members(&self, round: u32) {
        let results: Arc<Mutex<Vec<Result<Token>>>> = Arc::default();
        for member in 0..MEMBERS {
            self.acquire(member, format!("lock-{round}-{member}").as_bytes(), &results);
        }
        while results.lock().unwrap().len() < MEMBERS {
            self.advance(Duration::from_millis(20)).await;
        }
        assert!(results.lock().unwrap().iter().all(Result::is_ok), "{results:?}");
    }

    fn acquire(&self, member: usize, key: &[u8], results: &Arc<Mutex<Vec<Result<Token>>>>) {
        let (session, results) = (self.members[member].process.node.session(), results.clone());
        let done = Box::new(move |result| results.lock().unwrap().push(result));
        session.submit_attempt(key, &LockOptions::default(), None, done).unwrap();
    }

    /// Acquires locks for `duration`, and asserts that no call fails and no election occurs.
    async fn serve_without_election(&self, duration: Duration) {
        let (term, start) = (self.term(), Instant::now());
        for round in 0.. {
            self.acquire_on_all_members(round).await;
            self.advance(Duration::from_millis(300)).await;
            if start.elapsed() > duration {
                break;
            }
        }
        assert_eq!(self.term(), term);
    }

    async fn check_watches(&self) {
        self.acquire(0, WATCHED_KEY, &Arc::default());
        for Member { watch, .. } in &self.members {
            let has_fired =
                || watch.try_next().unwrap().is_some_and(|event| event.holder.is_some());
            wait_until_virtual("the watch fires", has_fired).await;
        }
    }
}

#[test]
#[ignore = "slow"]
fn cluster_tolerates_1200_ms_syncs() {
    Cluster::run(1, DEFAULT_TTL, async |cluster| {
        for Member { process, .. } in &cluster.members {
            process.consensus.set_sync_time(Duration::from_millis(1_200));
        }
        cluster.serve_without_election(30 * SECOND).await;
    });
}

#[test]
#[ignore = "slow"]
fn round_trips_of_400_ms_cause_no_election() {
    for seed in 0..2 {
        Cluster::run(seed, DEFAULT_TTL, async move |cluster| {
            let leader = cluster.leader();
            let [one, other] = [1, 2].map(|step| (leader + step) % MEMBERS);
            cluster.set_round_trip(leader, one, Duration::from_millis(400));
            cluster.set_round_trip(leader, other, Duration::from_millis(400));
            // With seed 1, the link between the followers stays fast, so the followers could
            // quickly elect a new leader.
            if seed == 0 {
                cluster.set_round_trip(one, other, Duration::from_millis(400));
            }
            cluster.serve_without_election(15 * SECOND).await;
        });
    }
}

#[test]
#[ignore = "slow"]
fn follower_partitioned_from_leader_keeps_lease_and_watches() {
    Cluster::run(2, DEFAULT_TTL, async |cluster| {
        let leader = cluster.leader();
        cluster.cut_link(leader, (leader + 1) % MEMBERS);
        cluster.advance(3 * SECOND).await;
        cluster.serve_without_election(15 * SECOND).await;
    });
}

#[test]
#[ignore = "slow"]
fn lease_of_60_s_survives_an_outage_of_32_s() {
    // Worst case: the outage starts just before the first renewal, which is due after a third of
    // the TTL (20 s).
    Cluster::run(3, 60 * SECOND, async |cluster| {
        cluster.advance(19 * SECOND).await;
        cluster.isolate((cluster.leader() + 1) % MEMBERS);
        cluster.advance(32 * SECOND).await;
        cluster.net.heal();
        cluster.advance(12 * SECOND).await;
    });
}

#[test]
fn leases_and_watches_survive_5_s_without_quorum() {
    Cluster::run(4, DEFAULT_TTL, async |cluster| {
        (0..MEMBERS).for_each(|member| cluster.isolate(member));
        cluster.advance(5 * SECOND).await;
        cluster.net.heal();
        cluster.advance(10 * SECOND).await;
    });
}
