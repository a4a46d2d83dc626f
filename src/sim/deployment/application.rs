//! What every process does besides serving a database: it uses locks and a watch through the
//! blocking API. Members also run a scheduled job, and one client uses the catalog.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::machine::Process;
use super::{APPLICATION, Deployment};
use crate::base::sync::lock;
use crate::base::thread::sleep;
use crate::base::{Result, Token};
use crate::catalog::{CatalogBatch, CatalogOptions, SchemaHost};
use crate::ledger::schedules::{RunScope, Schedule, Task};
use crate::node::{LockOptions, Node};
use crate::orchestrator::{Handler, OrchestratorOptions};

/// A lock that every process takes briefly, and watches.
pub const MUTEX: &str = "app/mutex";
/// A lock that one process keeps, while the others wait for it without a timeout.
pub const LEADER: &str = "app/leader";
const JOB: &str = "job";
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What a process's application is doing, and when it last made progress.
#[derive(Default)]
pub struct Progress {
    /// The locks that it has requested, each with its token once it is granted.
    pub locks: BTreeMap<&'static str, Option<Token>>,
    pub granted_at: Option<Instant>,
    pub notified_at: Option<Instant>,
    pub leased_at: Option<Instant>,
}

pub fn start(deployment: &Arc<Deployment>, process: &Arc<Process>, node: &Node) {
    deployment.repeat(process, |deployment, process| {
        deployment.think(Duration::from_secs(3));
        let timeout =
            deployment.choose(&[Duration::ZERO, Duration::from_secs(1), Duration::from_secs(5)]);
        hold(deployment, process, MUTEX, Some(timeout), |_| {
            lock(&process.progress).granted_at = Some(Instant::now());
            deployment.trace.record(format_args!("{} has the mutex", process.name));
            sleep(deployment.up_to(Duration::from_millis(200)));
        });
    });
    deployment.repeat(process, |deployment, process| {
        let session = process.node.get().unwrap().session();
        hold(deployment, process, LEADER, None, |token| {
            while session.is_held_locally(token) {
                sleep(RETRY_DELAY);
            }
        });
        sleep(RETRY_DELAY);
    });
    deployment.repeat(process, |_, process| {
        if let Ok(watch) = process.node.get().unwrap().watch(MUTEX.as_bytes()) {
            while watch.next(None).is_ok() {
                lock(&process.progress).notified_at = Some(Instant::now());
            }
        }
        sleep(RETRY_DELAY);
    });
    if process.name == APPLICATION {
        deployment.repeat(process, |_, process| use_catalog(process));
    }
    // The servers are clients if the members are dedicated.
    if deployment.replicas.contains(&process.name) {
        run_jobs(deployment, process, node);
    }
}

/// Runs `work` under a lock, if the lock can be acquired. Like most hosts, it does not retry a
/// failed release.
fn hold(
    deployment: &Deployment,
    process: &Process,
    key: &'static str,
    timeout: Option<Duration>,
    work: impl FnOnce(Token),
) {
    let session = process.node.get().unwrap().session();
    lock(&process.progress).locks.insert(key, None);
    let acquire = || session.acquire_token(key.as_bytes(), &LockOptions::default(), timeout);
    if let Ok(token) = deployment.highest_token.check(acquire) {
        lock(&process.progress).locks.insert(key, Some(token));
        work(token);
        lock(&process.progress).locks.insert(key, None);
        drop(session.release(key.as_bytes(), token));
    }
    lock(&process.progress).locks.remove(key);
}

struct EmptySchema;

impl SchemaHost for EmptySchema {
    fn apply_batch(&self, _: &CatalogBatch) -> Result<()> {
        Ok(())
    }
}

/// Keeps taking catalog leases. Returns only if the catalog cannot be opened.
fn use_catalog(process: &Process) {
    sleep(RETRY_DELAY);
    let node = process.node.get().unwrap();
    let Ok(catalog) = node.catalog_open(&CatalogOptions::default(), Arc::new(EmptySchema)) else {
        return;
    };
    loop {
        if catalog.try_lease().is_some() {
            lock(&process.progress).leased_at = Some(Instant::now());
        }
        sleep(RETRY_DELAY);
    }
}

fn run_jobs(deployment: &Arc<Deployment>, process: &Process, node: &Node) {
    let orchestrator = node.orchestrator(OrchestratorOptions::default()).unwrap();
    let orchestrator = process.orchestrator.get_or_init(|| orchestrator);
    let starts = deployment.job_starts.clone();
    let handler = Handler::Blocking(Arc::new(move |task| {
        lock(&starts).push((task.tick_ms(), Instant::now()));
        Ok(())
    }));
    orchestrator.register(JOB, handler).unwrap();
    let schedule = Schedule {
        id: JOB.to_owned(),
        every_ms: 5_000,
        scope: Some(RunScope::Singleton),
        tasks: vec![Task { kind: JOB.to_owned(), ..Task::default() }],
        ..Schedule::default()
    };
    while deployment.job_ran_at().is_none() && orchestrator.put(&schedule, None).is_err() {
        sleep(RETRY_DELAY);
    }
}
