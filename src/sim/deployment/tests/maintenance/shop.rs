//! A second application, whose workers are clients. Each of its releases renames its task, requires
//! another label, and has workers with other names and wrong clocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use tokio::time::sleep;

use super::super::super::machine::{Machine, Process};
use super::super::super::{OPERATOR, SECOND};
use super::operations::TIMEOUT;
use super::workload::Workload;
use crate::base::sync::lock;
use crate::base::{SeededRng, thread};
use crate::ledger::schedules::{RunScope, Schedule, Task};
use crate::orchestrator::OrchestratorOptions;

/// The targets that only this application knows.
pub const TABLES: [&str; 2] = ["carts", "items"];
const NAMES: [&str; 3] = ["shop1", "shop2", "shop3"];
const DAY_MS: i64 = 86_400_000;

#[derive(Default)]
pub struct Shop {
    release: u32,
    anchor_ms: Option<i64>,
    workers: Vec<Arc<ShopWorker>>,
}

#[derive(Default)]
struct ShopWorker {
    is_ready: AtomicBool,
    must_stop: AtomicBool,
    has_exited: AtomicBool,
}

async fn wait_for(flag: &AtomicBool) {
    while !flag.load(SeqCst) {
        sleep(SECOND / 10).await;
    }
}

fn labels(release: u32) -> BTreeMap<String, String> {
    BTreeMap::from([("release".to_owned(), release.to_string())])
}

fn schedules(release: u32, anchor_ms: i64) -> [Schedule; 2] {
    let schedule = |id: &str, scope| Schedule {
        id: id.to_owned(),
        every_ms: 30_000,
        anchor_ms,
        scope: Some(scope),
        requires: labels(release),
        params: "20".to_owned(),
        tasks: vec![Task { kind: format!("report{release}"), ..Task::default() }],
        ..Schedule::default()
    };
    [
        schedule("shop/all", RunScope::Singleton),
        schedule("shop/tables", RunScope::EachTarget { max_parallel: 0 }),
    ]
}

impl Workload {
    /// Starts two workers of the next release, which may share a name, and then stops the old ones.
    pub async fn deploy(&self) {
        let first_ms = self.deployment.wall_ms() + 5_000;
        let (release, anchor_ms, old) = {
            let mut shop = lock(&self.shop);
            shop.release += 1;
            (
                shop.release,
                *shop.anchor_ms.get_or_insert(first_ms),
                std::mem::take(&mut shop.workers),
            )
        };
        if old.is_empty() {
            schedules(release, anchor_ms).into_iter().for_each(|schedule| self.expect(schedule));
        }
        for _ in 0..2 {
            let (workload, worker) = (self.clone(), Arc::<ShopWorker>::default());
            lock(&self.shop).workers.push(worker.clone());
            let own = worker.clone();
            // No operation restarts the operator's process, so it can host other nodes.
            let process = self.deployment.machine(OPERATOR).process().unwrap();
            process.spawn(move |process| workload.serve(process, &own, release, anchor_ms));
            wait_for(&worker.is_ready).await;
        }
        old.iter().for_each(|worker| worker.must_stop.store(true, SeqCst));
        for worker in old {
            wait_for(&worker.has_exited).await;
        }
    }

    /// The guide's program.
    fn serve(&self, process: &Process, worker: &ShopWorker, release: u32, anchor_ms: i64) {
        let deployment = &self.deployment;
        let name = deployment.choose(&NAMES);
        let machine = Machine::new(name, &mut SeededRng::new(deployment.below(u64::MAX)));
        let error_ms = deployment.choose(&[-DAY_MS, 0, DAY_MS]);
        machine.clock.step_wall_clock(deployment.wall_ms() - machine.wall_ms() + error_ms);
        let node = machine.open_node(deployment, process, false);
        let options = OrchestratorOptions { labels: labels(release), ..Default::default() };
        let orchestrator = node.orchestrator(options).unwrap();
        let table = |table: &str| (table.to_owned(), NAMES.map(str::to_owned).to_vec());
        orchestrator.set_topology(Some(Arc::new(move |_| Ok(TABLES.map(table).to_vec())))).unwrap();
        orchestrator.register(&format!("report{release}"), self.handler(name)).unwrap();
        for schedule in schedules(release, anchor_ms) {
            orchestrator.put(&schedule, None).unwrap();
        }
        worker.is_ready.store(true, SeqCst);
        while !worker.must_stop.load(SeqCst) {
            thread::sleep(SECOND / 2);
        }
        node.drain(TIMEOUT).unwrap().check_complete().unwrap();
        node.close(5 * SECOND).unwrap();
        worker.has_exited.store(true, SeqCst);
    }
}
