//! Tests of catalog hosts, on a single node and in a three-member cluster.
//!
//! A *reset* is a batch that replaces the host's whole schema.

#[allow(clippy::unwrap_used)]
mod checks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::core::outcome;
use super::*;
use crate::base::{Config, SeededRng, SessionId, VirtualClock};
use crate::engine::LedgerReader;
use crate::ledger::catalog::{CatalogOp, CatalogOutcome};
use crate::ledger::{ComponentOp, Op, Outcome, Request};
use crate::node::Env;
use crate::waiting::{LIMIT, scaled_ms, wait_until};

/// The state that a host has persisted.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct StoredSchema {
    position: Option<CatalogPosition>,
    pub(super) objects: BTreeMap<ObjectName, Vec<u8>>,
}

impl StoredSchema {
    fn apply(&mut self, batch: &CatalogBatch) {
        if batch.is_reset {
            self.objects.clear();
        }
        for effect in &batch.effects {
            match effect {
                CatalogEffect::Create(object) => {
                    let before = self.objects.insert(object.name.clone(), object.payload.to_vec());
                    assert_eq!(before, None, "{object:?} exists");
                }
                CatalogEffect::Alter { name, former_name, payload, .. } => {
                    let former = former_name.as_ref().unwrap_or(&name.name);
                    let previous =
                        self.objects.remove(&ObjectName::new(&name.kind, former)).unwrap();
                    let payload = payload.as_ref().map_or(previous, |payload| payload.to_vec());
                    self.objects.insert(name.clone(), payload);
                }
                CatalogEffect::Drop { name, .. } => {
                    self.objects.remove(name).unwrap();
                }
            }
        }
        self.position = Some(batch.position);
    }
}

/// The point at which a host's process crashes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum CrashPoint {
    BeforeCommit,
    AfterCommit,
}

/// A host with an in-memory database.
#[derive(Default)]
pub(super) struct SchemaStore {
    data: Mutex<StoredSchema>,
    /// The schema version of each applied batch, in order. A reset is recorded as 0.
    batches: Mutex<Vec<u64>>,
    crash: Mutex<Option<CrashPoint>>,
    has_crashed: AtomicBool,
    disk_is_full: AtomicBool,
}

impl SchemaHost for SchemaStore {
    fn apply_batch(&self, batch: &CatalogBatch) -> Result<()> {
        let full = self.disk_is_full.load(SeqCst);
        if full || self.has_crashed.load(SeqCst) {
            return Err(Error::new(Status::Io, "the disk is full"));
        }
        let crash = lock(&self.crash).take();
        if crash != Some(CrashPoint::BeforeCommit) {
            let mut next = lock(&self.data).clone();
            next.apply(batch);
            // Tests wait for the position and then read `batches`, so update `batches` before the
            // position.
            let version = if batch.is_reset { 0 } else { batch.position.version };
            lock(&self.batches).push(version);
            *lock(&self.data) = next;
        }
        if crash.is_some() {
            self.has_crashed.store(true, SeqCst);
            return Err(Error::new(Status::Io, "the process crashed"));
        }
        Ok(())
    }
}

impl SchemaStore {
    fn position(&self) -> Option<CatalogPosition> {
        lock(&self.data).position
    }
}

pub(super) fn node_with(settings: &[(&str, &str)]) -> Node {
    let mut config = Config::new();
    config
        .set("node_id", "n")
        .unwrap()
        .set("session_ttl_ms", &scaled_ms(60_000).to_string())
        .unwrap();
    for (name, value) in settings {
        config.set(name, value).unwrap();
    }
    Node::open(&config).unwrap()
}

pub(super) fn options(position: Option<CatalogPosition>) -> CatalogOptions {
    CatalogOptions { position, kinds: vec!["collection".into(), "index".into()] }
}

/// Opens a host under its own session.
fn host(node: &Node, name: &str) -> (Catalog, Arc<SchemaStore>) {
    let (session, store) = (node.open_session(name, *LIMIT).unwrap(), Arc::default());
    let store: Arc<SchemaStore> = store;
    (session.catalog(&options(None), store.clone()).unwrap(), store)
}

pub(super) fn create(name: &str, payload: &[u8]) -> CatalogStep {
    let (name, payload) = (ObjectName::new("collection", name), payload.into());
    CatalogStep::Create { name, parent: None, payload, if_not_exists: false }
}

fn alter(name: &str, payload: &[u8]) -> CatalogStep {
    let (name, edit) = (ObjectName::new("collection", name), ObjectEdit::Payload(payload.into()));
    CatalogStep::Alter { name, edit, expected: None, if_exists: false }
}

pub(super) fn commit(
    mut change: CatalogChange,
    steps: impl IntoIterator<Item = CatalogStep>,
    wait: Duration,
) -> Result<CommittedChange> {
    steps.into_iter().try_for_each(|step| change.add(step))?;
    change.commit(wait)
}

/// Commits a change, retrying while the cluster is unavailable. Retries are idempotent.
fn commit_with_retry(mut change: CatalogChange, step: CatalogStep) -> Result<CommittedChange> {
    change.add(step)?;
    wait_until("a response to the commit", || match change.commit(*LIMIT) {
        Err(error) if error.status() == Status::Unavailable => None,
        result => Some(result),
    })
}

/// Commits a change from a process that is not a host.
fn change(node: &Node, steps: impl IntoIterator<Item = CatalogStep>) -> CommittedChange {
    commit(node.catalog_change().unwrap(), steps, Duration::ZERO).unwrap()
}

pub(super) fn stored(node: &Node) -> StoredSchema {
    let (table, position) = node.catalog_objects().unwrap();
    let objects = table.after(0).map(|object| (object.name.clone(), object.payload.to_vec()));
    StoredSchema { position: Some(position), objects: objects.collect() }
}

fn wait_caught_up(node: &Node, store: &SchemaStore) {
    let expected = stored(node);
    wait_until("the host to catch up", || *lock(&store.data) == expected);
}

#[test]
fn batch_is_atomic_at_every_crash_point() {
    let node = node_with(&[]);
    let (mut catalog, mut store) = host(&node, "h");
    wait_caught_up(&node, &store);
    let crashes = [CrashPoint::BeforeCommit, CrashPoint::AfterCommit];
    for (number, crash) in crashes.into_iter().cycle().take(6).enumerate() {
        *lock(&store.crash) = Some(crash);
        let name = format!("c{number}");
        change(
            &node,
            [create(&name, b"1"), create(&format!("d{number}"), b""), alter(&name, b"2")],
        );
        wait_until("the crash", || store.has_crashed.load(SeqCst));
        catalog.close(*LIMIT).unwrap();
        let data = lock(&store.data).clone();
        let is_applied = crash == CrashPoint::AfterCommit;
        assert_eq!(data.objects.len(), 2 * (number + usize::from(is_applied)), "a batch is atomic");
        store = Arc::new(SchemaStore { data: Mutex::new(data), ..SchemaStore::default() });
        let session = node.open_session("h", *LIMIT).unwrap();
        catalog = session.catalog(&options(store.position()), store.clone()).unwrap();
        wait_caught_up(&node, &store);
        assert_eq!(
            lock(&store.batches).len(),
            usize::from(!is_applied),
            "no batch is delivered twice"
        );
    }
}

#[test]
fn retried_commit_applies_once() {
    let node = node_with(&[]);
    let (catalog, store) = host(&node, "h");
    let mut change = catalog.change();
    change.add(create("a", b"")).unwrap();
    let first = change.commit(*LIMIT).unwrap();
    assert_eq!((first.position.version, first.converged), (1, true));
    assert_eq!(store.position(), Some(first.position), "this host has applied it");
    assert_eq!(change.commit(*LIMIT).unwrap(), first);
    assert_eq!(change.add(create("b", b"")).unwrap_err().status(), Status::Misuse);
    let rejected = commit(catalog.change(), [create("b", b""), create("a", b"")], *LIMIT);
    let rejected = rejected.unwrap_err();
    assert_eq!(rejected.status(), Status::Exists);
    assert!(rejected.message().starts_with("step 2: collection \"a\""), "{rejected}");
    assert_eq!(stored(&node).objects.len(), 1);
}

#[test]
fn reopened_host_replays_missed_batches() {
    let node = node_with(&[]);
    let (catalog, store) = host(&node, "h");
    change(&node, [create("a", b"")]);
    wait_caught_up(&node, &store);
    catalog.close(*LIMIT).unwrap();
    for payload in [b"1", b"2", b"3"] {
        change(&node, [alter("a", payload)]);
    }
    lock(&store.batches).clear();
    let _catalog = node.catalog_open(&options(store.position()), store.clone()).unwrap();
    wait_caught_up(&node, &store);
    assert_eq!(*lock(&store.batches), [2, 3, 4]);
}

#[test]
fn compacted_position_triggers_reset() {
    let node = node_with(&[]);
    change(&node, [create("a", b""), create("b", b"")]);
    let position = stored(&node).position;
    let mut payload = vec![0; 60_000];
    for number in 0..1_150_u32 {
        payload[..4].copy_from_slice(&number.to_le_bytes());
        change(&node, [alter("a", &payload)]);
    }
    let store = Arc::new(SchemaStore::default());
    let _catalog = node.catalog_open(&options(position), store.clone()).unwrap();
    wait_caught_up(&node, &store);
    assert_eq!(*lock(&store.batches), [0]);
}

#[test]
fn foreign_position_is_rejected() {
    let node = node_with(&[]);
    let committed = change(&node, [create("a", b"")]);
    let CatalogPosition { incarnation, version } = committed.position;
    assert_ne!(incarnation, 0);
    let foreign = [(incarnation + 1, version), (incarnation, version + 1)];
    for (incarnation, version) in foreign {
        let position = CatalogPosition { incarnation, version };
        let stored = CatalogPosition::from_bytes(&position.to_bytes()).unwrap();
        assert_eq!(stored, Some(position));
        let opened = node.catalog_open(&options(stored), Arc::new(SchemaStore::default()));
        assert_eq!(opened.unwrap_err().status(), Status::DataForeign);
    }
    let unsupported = CatalogOptions { position: None, kinds: vec!["index".into()] };
    let rejected = node.catalog_open(&unsupported, Arc::new(SchemaStore::default())).unwrap_err();
    assert_eq!(rejected.status(), Status::Unsupported);
    assert!(rejected.message().contains("collection"), "{rejected}");
    node.catalog_open(&options(None), Arc::new(SchemaStore::default())).unwrap();
}

// A dead host delays changes by at most its session TTL. A session that is never renewed
// simulates the dead host.
#[test]
fn dead_host_blocks_changes_until_its_session_expires() {
    let node = node_with(&[]);
    let (catalog, _store) = host(&node, "h");
    let engine = &node.0.context.engine;
    let ttl_ms = scaled_ms(3_000).try_into().unwrap();
    let open = Op::OpenSession { secret: 9, name: "dead".into(), ttl_ms };
    let opened = engine.execute(&Request { session: SessionId(0), seq: 0, op: open }).unwrap();
    let Outcome::Session { id: session, .. } = opened else { panic!("{opened:?}") };
    let kinds = vec!["collection".to_owned()];
    let op = CatalogOp::Open { seq: 1, kinds, position: None, seed: 1, checks: false };
    let op = Op::Component(ComponentOp::Catalog(op));
    let opened = outcome(engine.execute(&Request { session, seq: 0, op })).unwrap();
    assert!(matches!(opened, CatalogOutcome::Opened { .. }), "{opened:?}");
    commit(catalog.change(), [create("a", b"")], Duration::ZERO).unwrap();
    // The next change proceeds once the dead host's session expires.
    let committed = commit(catalog.change(), [alter("a", b"1")], *LIMIT).unwrap();
    assert!(committed.converged && committed.pending_hosts.is_empty());
    assert!(node.catalog_hosts().unwrap().iter().all(|host| host.node != "dead"));
}

#[test]
fn new_host_grants_leases_only_after_catching_up() {
    let node = node_with(&[("request_timeout_ms", &scaled_ms(1_000).to_string())]);
    change(&node, [create("a", b"")]);
    let store = Arc::new(SchemaStore::default());
    store.disk_is_full.store(true, SeqCst);
    let catalog = node.catalog_open(&options(None), store.clone()).unwrap();
    assert_eq!(catalog.lease().unwrap_err().status(), Status::Unavailable);
    store.disk_is_full.store(false, SeqCst);
    let mut lease = wait_until("the host to catch up", || catalog.lease().ok());
    assert_eq!(lease.get("collection", "a").unwrap().object().version, 1);
    assert_eq!(lease.get("collection", "b").unwrap_err().status(), Status::NotFound);
    lease.finish().unwrap();
}

#[test]
fn commit_reports_lagging_hosts() {
    let node = node_with(&[]);
    let ((a, _), (b, _)) = (host(&node, "a"), host(&node, "b"));
    commit(a.change(), [create("x", b"")], *LIMIT).unwrap();
    let (mut lease, mut unread) = (b.lease().unwrap(), b.lease().unwrap());
    lease.get("collection", "x").unwrap();
    let committed = commit(a.change(), [alter("x", b"1")], Duration::from_millis(300)).unwrap();
    assert!(!committed.converged, "{committed:?}");
    assert!(committed.pending_hosts.contains(&"b".to_owned()), "{committed:?}");
    wait_until("the other hosts to apply the change", || {
        node.catalog_changes(1).unwrap()[0].pending_hosts == ["b"]
    });
    let rejected = commit(a.change(), [alter("x", b"2")], Duration::ZERO).unwrap_err();
    assert_eq!(rejected.status(), Status::NotConverged);
    assert!(rejected.message().ends_with("waiting for b"), "{rejected}");
    wait_until("the host to apply the change", || lease.is_replaced());
    assert_eq!(unread.get("collection", "x").unwrap_err().status(), Status::Replaced);
    wait_until("the old lease to be reported", || {
        let hosts = node.catalog_hosts().unwrap();
        hosts.iter().any(|host| host.node == "b" && host.old_leases == 1)
    });
    assert_eq!(
        lease.get("collection", "x").unwrap().object().version,
        1,
        "the lease pins its version"
    );
    let next = std::thread::spawn(move || commit(a.change(), [alter("x", b"2")], *LIMIT));
    lease.finish().unwrap();
    assert!(next.join().unwrap().unwrap().converged);
}

#[test]
fn stalled_host_is_reported() {
    let node = node_with(&[]);
    let (_catalog, store) = host(&node, "h");
    wait_caught_up(&node, &store);
    store.disk_is_full.store(true, SeqCst);
    change(&node, [create("a", b"")]);
    wait_until("the error to be reported", || {
        let hosts = node.catalog_hosts().unwrap();
        hosts[0].stalled.contains("the disk is full")
    });
    store.disk_is_full.store(false, SeqCst);
    wait_caught_up(&node, &store);
    wait_until("the error to clear", || node.catalog_hosts().unwrap()[0].stalled.is_empty());
}

#[test]
fn lease_expires_with_the_local_session_deadline() {
    let clock = VirtualClock::new(1_000_000_000_000);
    let env =
        Env { clock: Arc::new(clock.clone()), rng: Box::new(SeededRng::new(7)), manual: true };
    let mut config = Config::new();
    config.set("session_ttl_ms", "10000").unwrap().set("request_timeout_ms", "60000").unwrap();
    let node = Node::open_with(&config, env).unwrap();
    change(&node, [create("a", b"")]);
    let catalog = node.catalog_open(&options(None), Arc::new(SchemaStore::default())).unwrap();
    let (mut first, mut second) = (catalog.lease().unwrap(), catalog.lease().unwrap());
    clock.advance(9_000_000_000);
    first.get("collection", "a").unwrap();
    first.finish().unwrap();
    // The session expires locally before it expires in the ledger.
    clock.advance(850_000_000);
    assert_eq!(second.get("collection", "a").unwrap_err().status(), Status::Expired);
    assert_eq!(second.finish().unwrap_err().status(), Status::Expired);
    assert_eq!(node.0.context.engine.sessions().unwrap().len(), 1);
}

/// Number of running transactions per leased version.
type VersionsInUse = Mutex<BTreeMap<u64, u32>>;

/// Runs transactions until `stop` is set and at least one transaction has finished. Each
/// transaction leases the object `x`.
fn read_until(catalog: &Catalog, in_use: &VersionsInUse, stop: &AtomicBool) {
    let mut transactions = 0;
    while !stop.load(SeqCst) || transactions == 0 {
        let mut lease = wait_until("a lease", || catalog.lease().ok());
        std::thread::yield_now();
        let Ok(object) = lease.get("collection", "x") else { continue };
        let version = object.object().version;
        {
            let mut in_use = lock(in_use);
            *in_use.entry(version).or_default() += 1;
            let versions: BTreeSet<u64> = in_use.keys().copied().collect();
            let (first, last) = (versions.first().unwrap(), versions.last().unwrap());
            assert!(last - first <= 1, "{versions:?} are in use");
        }
        std::thread::sleep(Duration::from_micros(200));
        let mut in_use = lock(in_use);
        let users = in_use.get_mut(&version).unwrap();
        *users -= 1;
        if *users == 0 {
            in_use.remove(&version);
        }
        drop(in_use);
        lease.finish().unwrap();
        transactions += 1;
    }
}

/// Alters an object repeatedly while transactions on all hosts use it.
fn change_under_load(catalogs: &[Catalog], changes: u32) {
    commit_with_retry(catalogs[0].change(), create("x", b"")).unwrap();
    let (in_use, stop) = (VersionsInUse::default(), AtomicBool::new(false));
    let wait_visible = |catalog: &Catalog| {
        wait_until("the object to be visible on every host", || {
            catalog.lease().ok()?.get("collection", "x").ok().map(|_| ())
        });
    };
    catalogs.iter().for_each(wait_visible);
    std::thread::scope(|scope| {
        let readers: Vec<_> = catalogs
            .iter()
            .map(|catalog| scope.spawn(|| read_until(catalog, &in_use, &stop)))
            .collect();
        let committed = (0..changes).try_for_each(|number| {
            let catalog = &catalogs[number as usize % catalogs.len()];
            commit_with_retry(catalog.change(), alter("x", &number.to_le_bytes())).map(drop)
        });
        stop.store(true, SeqCst);
        committed.unwrap();
        readers.into_iter().for_each(|reader| reader.join().unwrap());
    });
}

#[test]
fn concurrent_transactions_use_adjacent_versions() {
    let node = node_with(&[]);
    let catalogs = ["a", "b", "c"].map(|name| host(&node, name).0);
    change_under_load(&catalogs, 40);
}

/// A cluster of three members and one client. Each of the four nodes runs a catalog host.
pub(super) struct CatalogCluster {
    pub(super) nodes: Vec<Node>,
    pub(super) catalogs: Vec<Catalog>,
    stores: Vec<Arc<SchemaStore>>,
    _temp_dirs: [tempfile::TempDir; 3],
}

impl CatalogCluster {
    pub(super) fn start() -> CatalogCluster {
        // Derive a loopback address from the PID to avoid port conflicts with other processes.
        let pid = std::process::id();
        let host = format!("127.{}.{}.{}", 120 + (pid >> 16) % 20, (pid >> 8) % 256, pid % 256);
        let names = ["a", "b", "c"];
        // `cargo test` runs several clusters in one process.
        static NEXT_PORT: AtomicU16 = AtomicU16::new(7_300);
        let port = NEXT_PORT.fetch_add(3, SeqCst);
        let address =
            |name: &str| format!("{host}:{}", port + u16::from(name.as_bytes()[0] - b'a'));
        let peers = names.map(|name| format!("{name}={}", address(name))).join(",");
        let temp_dirs = names.map(|_| tempfile::tempdir().unwrap());
        let timeout_ms = scaled_ms(30_000).min(600_000).to_string();
        let timeout = ("request_timeout_ms", timeout_ms.as_str());
        let member = |(name, temp_dir): (&&str, &tempfile::TempDir)| {
            let (listen, directory) = (address(name), temp_dir.path().to_string_lossy());
            let specific = [("node_id", *name), ("listen", &listen), ("data_dir", &directory)];
            node_with(&[&specific[..], &[("peers", &peers), timeout]].concat())
        };
        let mut nodes: Vec<Node> = names.iter().zip(&temp_dirs).map(member).collect();
        let connect = names.map(address).join(",");
        nodes.push(node_with(&[("node_id", "d"), ("connect", &connect), timeout]));
        let host = |node: &Node| {
            node.wait_ready(*LIMIT).unwrap();
            let store = Arc::new(SchemaStore::default());
            let open = || node.catalog_open(&options(None), store.clone()).ok();
            (wait_until("the catalog to open", open), store)
        };
        let (catalogs, stores) = nodes.iter().map(host).unzip();
        CatalogCluster { nodes, catalogs, stores, _temp_dirs: temp_dirs }
    }
}

#[test]
fn members_and_clients_apply_every_change() {
    let cluster = CatalogCluster::start();
    change_under_load(&cluster.catalogs, 8);
    cluster.stores.iter().for_each(|store| wait_caught_up(&cluster.nodes[0], store));
    cluster.catalogs.iter().for_each(|catalog| catalog.close(*LIMIT).unwrap());
}
