//! When a primary with one stuck permit is replaced, with the default `failure_timeout`.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::{Deployment, SECOND, run};
use super::{ASYNC, SYNC};
use crate::base::sync::lock;
use crate::base::thread;
use crate::gate::{LogAccess, Verdict};

const FOREVER: Duration = Duration::from_secs(3_600);
/// Longer than any wait for a failover.
const OBSERVED: Duration = Duration::from_secs(22);

/// How a request ends.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Write,
    Observe,
    Drop,
}

/// When requests start, from the time at which the first permit is taken.
#[derive(Clone, Copy, Debug)]
enum Arrival {
    Once(Duration),
    Every(Duration),
    /// From one client, which pauses this long after each.
    InTurn(Duration),
}

/// Requests that each hold their permit for a time.
#[derive(Clone, Copy, Debug)]
struct Requests(Arrival, Duration, Ending);

/// They overlap, so that one is always in flight.
const READS: Requests = Requests(Arrival::Every(ms(200)), ms(450), Ending::Observe);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

impl Deployment {
    fn start_request(self: &Arc<Self>, time: Duration, ending: Ending) {
        let deployment = self.clone();
        self.machine("a").process().unwrap().spawn(move |process| {
            let server = process.server.get().unwrap();
            let Ok(permit) = server.replica.gate().enter() else { return };
            thread::sleep(time);
            match ending {
                Ending::Write => {
                    let verdict = server.commit(&deployment, process.name, permit);
                    assert_eq!(verdict, Some(Verdict::Held));
                }
                Ending::Observe => {
                    let end = lock(&deployment.machine("a").log).end().unwrap();
                    _ = permit.finish_with(LogAccess::Observed(end.offset), SECOND);
                }
                Ending::Drop => drop(permit),
            }
        });
    }

    async fn send(self: &Arc<Self>, Requests(arrival, time, ending): Requests) {
        let interval = match arrival {
            Arrival::Once(delay) => {
                sleep(delay).await;
                FOREVER
            }
            Arrival::Every(interval) => interval,
            Arrival::InTurn(pause) => time + pause,
        };
        loop {
            self.start_request(time, ending);
            sleep(interval).await;
        }
    }
}

/// Checks that the primary is replaced after `failure_timeout` and within `limit`, or never.
fn check(seed: u64, load: &[Requests], limit: Option<Duration>) {
    check_beside(FOREVER, seed, load, limit);
}

/// Like [`check`], if the first request takes `time`.
fn check_beside(time: Duration, seed: u64, load: &[Requests], limit: Option<Duration>) {
    let load = load.to_vec();
    run(seed, async move |deployment| {
        let process = deployment.machine("a").process().unwrap();
        *lock(&process.server.get().unwrap().database.has_clients) = false;
        sleep(SECOND + deployment.up_to(SECOND)).await;
        let start = Instant::now();
        deployment.start_request(time, Ending::Observe);
        let clients = futures_util::future::join_all(load.iter().map(|l| deployment.send(*l)));
        let failover = async {
            while start.elapsed() < OBSERVED {
                if deployment.primaries().iter().any(|primary| *primary != "a") {
                    return Some(start.elapsed());
                }
                sleep(ms(50)).await;
            }
            None
        };
        let took = tokio::select! {
            _ = clients, if !load.is_empty() => unreachable!(),
            took = failover => took,
        };
        match limit {
            Some(limit) => {
                let is_timely = took.is_some_and(|took| (10 * SECOND..limit).contains(&took));
                assert!(is_timely, "{load:?}: {took:?}");
            }
            None => assert_eq!((took, deployment.primaries()), (None, vec!["a"]), "{load:?}"),
        }
        if load.is_empty() {
            let problems = deployment.problems().await;
            assert!(problems.contains("a request on a has not finished within 10"), "{problems}");
            assert!(problems.contains("`tenure group failover orders`"), "{problems}");
        }
    });
}

/// Returns each kind of load, and the time within which it must cause a failover.
fn table() -> Vec<(Vec<Requests>, Option<Duration>)> {
    use Arrival::*;
    let dropped_at = |time| Requests(Once(time), ms(0), Ending::Drop);
    let queue = Requests(Every(SECOND), FOREVER, Ending::Drop);
    let mut rows = vec![
        (vec![], None),
        (vec![Requests(Once(12 * SECOND), 2 * SECOND, Ending::Write)], None),
        (vec![Requests(Every(SECOND), ms(0), Ending::Write)], None),
        (vec![Requests(Once(12 * SECOND), 4 * SECOND, Ending::Drop)], None),
        (vec![dropped_at(8 * SECOND), dropped_at(14 * SECOND)], None),
        (vec![READS], None),
        (vec![Requests(Every(SECOND), 3 * SECOND, Ending::Observe)], None),
        (vec![queue], Some(11 * SECOND + SECOND / 2)),
        (vec![Requests(Once(SECOND), FOREVER, Ending::Drop), READS], Some(12 * SECOND)),
    ];
    for deadline in [0, 500, 1_000, 4_000, 7_000].map(ms) {
        for arrival in [Every(SECOND), Every(ms(300)), InTurn(SECOND)] {
            let requests = Requests(arrival, deadline, Ending::Drop);
            rows.push((vec![requests], Some(16 * SECOND)));
            rows.push((vec![requests, READS], Some(16 * SECOND)));
        }
    }
    rows
}

#[test]
fn long_request_is_a_warning_and_requests_that_give_up_beside_it_are_a_fault() {
    check(SYNC, &[], None);
    let requests = Requests(Arrival::Every(SECOND), ms(500), Ending::Drop);
    check(ASYNC, &[requests, READS], Some(16 * SECOND));
}

#[test]
fn long_request_that_follows_another_among_reads_is_no_fault() {
    let second = Requests(Arrival::Once(5 * SECOND), FOREVER, Ending::Observe);
    check_beside(6 * SECOND + SECOND / 2, SYNC, &[second, READS], None);
}

#[test]
#[ignore = "slow"]
fn sync_primary_is_replaced_only_if_requests_fail() {
    table().iter().for_each(|(load, limit)| check(SYNC, load, *limit));
}

#[test]
#[ignore = "slow"]
fn async_primary_is_replaced_only_if_requests_fail() {
    table().iter().for_each(|(load, limit)| check(ASYNC, load, *limit));
}
