//! Real nodes whose hosts keep their logs in memory and replicate them through a shared map.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tenure::base::{Result, Status};
use tenure::node::Node;
use tenure::replication::{
    CopyOutcome, CopyProgress, GroupConfig, GroupSpec, GroupStatus, HostReport, LogPosition,
    NodeLoad, Replica, ReplicaHost, ReplicaOptions, ReplicaPosition, ReplicationMode,
    ReplicationOptions, ServerStatus, ShardCopy, ShardHost, ShardLoad, ShardRange, Shards,
    Upstream, parse_ranges,
};

use crate::real_time::{stall_tolerant, unique_address};
use crate::waiting::{LIMIT, scaled_ms, wait_until};

/// Runs before each callback, with its name and group. It may block, or fail the callback.
type Hook = Arc<dyn Fn(&str, &str) -> Result<()> + Send + Sync>;

#[derive(Clone, Default, PartialEq)]
enum Role {
    #[default]
    Detached,
    Following(Upstream),
    Primary,
}

#[derive(Default)]
struct Log {
    /// The epoch of each record.
    records: Vec<u64>,
    role: Role,
    is_paused: bool,
}

impl Log {
    fn end(&self) -> Option<LogPosition> {
        let offset = self.records.len() as u64;
        self.records.last().map(|&epoch| LogPosition { epoch, offset })
    }
}

/// The state that all hosts share.
#[derive(Default)]
struct Network {
    /// By node and group.
    logs: Mutex<BTreeMap<(String, String), Log>>,
    /// The handle through which each node receives confirmations.
    handles: Mutex<BTreeMap<String, Confirm>>,
}

impl Network {
    /// Copies each primary's log to its replicas, and confirms it.
    fn replicate(&self) {
        let (mut logs, mut confirmations) = (self.logs.lock().unwrap(), Vec::new());
        for key in Vec::from_iter(logs.keys().cloned()) {
            let Role::Following(upstream) = logs[&key].role.clone() else { continue };
            let source = logs.get(&(upstream.node.clone(), key.1.clone()));
            let source = source.filter(|log| log.role == Role::Primary && !logs[&key].is_paused);
            let Some(records) = source.map(|log| log.records.clone()) else { continue };
            let log = logs.get_mut(&key).unwrap();
            log.records = records;
            confirmations.extend(log.end().map(|end| (upstream, key.1, end)));
        }
        drop(logs);
        for (upstream, group, end) in confirmations {
            let handle = self.handles.lock().unwrap().get(&upstream.node).cloned();
            handle.inspect(|confirm| confirm(&group, upstream.replica_id, end));
        }
    }
}

/// A host whose records have no content. It reports shards 0 and 1 as hot.
#[derive(Default)]
pub struct MemoryHost {
    name: String,
    network: Arc<Network>,
    calls: Mutex<Vec<String>>,
    hook: Mutex<Option<Hook>>,
}

impl MemoryHost {
    fn with_log<R>(&self, group: &str, access: impl FnOnce(&mut Log) -> R) -> R {
        let mut logs = self.network.logs.lock().unwrap();
        access(logs.entry((self.name.clone(), group.to_owned())).or_default())
    }

    fn enter(&self, callback: &str, group: &str) -> Result<()> {
        self.calls.lock().unwrap().push(format!("{callback} {group}"));
        let hook = self.hook.lock().unwrap().clone();
        hook.map_or(Ok(()), |hook| hook(callback, group))
    }

    /// Appends a record, and returns the offset of the end of the log.
    pub fn append(&self, group: &str, epoch: u64) -> u64 {
        self.with_log(group, |log| {
            log.records.push(epoch);
            log.records.len() as u64
        })
    }

    pub fn records(&self, group: &str) -> Vec<u64> {
        self.with_log(group, |log| log.records.clone())
    }

    /// Stops or resumes receiving records.
    pub fn set_paused(&self, group: &str, is_paused: bool) {
        self.with_log(group, |log| log.is_paused = is_paused);
    }

    pub fn set_hook(&self, hook: impl Fn(&str, &str) -> Result<()> + Send + Sync + 'static) {
        *self.hook.lock().unwrap() = Some(Arc::new(hook));
    }

    /// Makes a callback fail until the next hook is set.
    pub fn fail(&self, callback: &'static str, status: Status) {
        self.set_hook(move |name, _| if name == callback { Err(status.into()) } else { Ok(()) });
    }

    /// Makes a callback block until the result is dropped.
    pub fn block(&self, callback: &'static str) -> Arc<()> {
        let guard = Arc::new(());
        let weak = Arc::downgrade(&guard);
        self.set_hook(move |name, _| {
            while name == callback && weak.strong_count() > 0 {
                std::thread::sleep(Duration::from_millis(10));
            }
            Ok(())
        });
        guard
    }

    /// Returns the callbacks that have started, each as `NAME GROUP`.
    pub fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }

    pub fn count(&self, callback: &str) -> usize {
        self.calls().iter().filter(|call| call.starts_with(callback)).count()
    }
}

impl ReplicaHost for MemoryHost {
    fn modes(&self) -> Vec<ReplicationMode> {
        ReplicationMode::ALL.to_vec()
    }

    fn position(&self, group: &str) -> Result<HostReport> {
        self.enter("position", group)?;
        Ok(self
            .with_log(group, |log| log.end())
            .map_or(ReplicaPosition::Empty, ReplicaPosition::At)
            .into())
    }

    fn follow(&self, group: &str, primary: Option<&Upstream>, _: u64) -> Result<()> {
        self.enter("follow", group)?;
        let role = primary.cloned().map_or(Role::Detached, Role::Following);
        self.with_log(group, |log| log.role = role);
        Ok(())
    }

    fn promote(&self, group: &str, epoch: u64) -> Result<()> {
        self.enter("promote", group)?;
        self.with_log(group, |log| {
            log.records.push(epoch);
            log.role = Role::Primary;
        });
        Ok(())
    }
}

impl ShardHost for MemoryHost {
    fn copy_begin(&self, copy: &ShardCopy) -> Result<()> {
        self.enter("copy_begin", &copy.from)
    }

    fn copy_poll(&self, copy: &ShardCopy) -> Result<CopyProgress> {
        self.enter("copy_poll", &copy.from)?;
        let offset = Some(self.records(&copy.from).len() as u64);
        Ok(CopyProgress { copied: 1, total: 1, offset, reachable: true })
    }

    fn copy_finish(&self, copy: &ShardCopy, offset: u64) -> Result<()> {
        self.enter("copy_finish", &format!("{} at {offset}", copy.from))
    }

    fn copy_end(&self, copy: &ShardCopy, outcome: CopyOutcome) -> Result<()> {
        self.enter("copy_end", &format!("{} {}", copy.from, outcome.as_str()))
    }

    fn drop_shards(&self, group: &str, _: &[ShardRange]) -> Result<()> {
        self.enter("drop_shards", group)
    }

    fn drop_group(&self, group: &str) -> Result<()> {
        self.enter("drop_group", group)?;
        self.with_log(group, |log| *log = Log::default());
        Ok(())
    }

    fn load(&self) -> Result<Option<NodeLoad>> {
        let load =
            |shard| ShardLoad { shard, bytes: 0, requests: if shard < 2 { 1_000 } else { 1 } };
        Ok(Some(NodeLoad { shards: (0..16).map(load).collect(), ..NodeLoad::default() }))
    }
}

/// A database server. `H` is its [`Replica`] or its [`Shards`].
pub struct Server<H> {
    pub handle: H,
    pub host: Arc<MemoryHost>,
    pub node: Node,
}

impl<H> Drop for Server<H> {
    fn drop(&mut self) {
        // The handle refers to the host, and the host to the network.
        let handle = self.host.network.handles.lock().unwrap().remove(&self.host.name);
        drop(handle);
    }
}

/// A one-member cluster that stores the routing table. Servers connect to it as clients.
pub struct Cluster {
    address: String,
    options: ReplicationOptions,
    network: Arc<Network>,
    pub operator: Shards,
    pub member: Node,
    _data_dir: tempfile::TempDir,
}

/// Passes a confirmation to a primary.
type Confirm = Arc<dyn Fn(&str, u64, LogPosition) + Send + Sync>;

/// Returns a duration that grows with the tests' other time limits.
pub fn scaled(ms: u64) -> Duration {
    Duration::from_millis(scaled_ms(ms))
}

/// Creates a group once its servers have registered. Its lease outlasts a stall of the machine.
pub fn create(node: &Node, name: &str, replicas: &[&str], config: GroupConfig) {
    let spec = GroupSpec {
        config: config.lease_ttl(scaled(30_000)),
        ..GroupSpec::new(name, replicas.iter().copied())
    };
    wait_until("the group is created", || node.groups().create(spec.clone()).ok());
}

impl Cluster {
    /// Starts the member, and defines 16 shards.
    pub fn new(options: ReplicationOptions) -> Cluster {
        let (address, data_dir) = (unique_address(), tempfile::tempdir().unwrap());
        let member = open_node(&[
            ("node_id", "m"),
            ("listen", &address),
            ("peers", &format!("m={address}")),
            ("data_dir", &data_dir.path().to_string_lossy()),
        ]);
        let operator = member.shards(None, &ReplicationOptions::default()).unwrap();
        // A busy machine may stall a server for longer than an ordinary lease.

        let network = Arc::<Network>::default();
        let weak: Weak<Network> = Arc::downgrade(&network);
        std::thread::spawn(move || {
            while weak.upgrade().map(|network| network.replicate()).is_some() {
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        Cluster { address, options, network, operator, member, _data_dir: data_dir }
    }

    fn open(&self, name: &str) -> (Node, Arc<MemoryHost>, ReplicationOptions) {
        let node = open_node(&[("node_id", name), ("connect", &self.address)]);
        let (name, network) = (name.to_owned(), self.network.clone());
        let options =
            ReplicationOptions { address: format!("{name}:6379"), ..self.options.clone() };
        (node, Arc::new(MemoryHost { name, network, ..MemoryHost::default() }), options)
    }

    /// Opens a replica of the group `g`, without starting it.
    pub fn open_replica(&self, name: &str) -> Server<Replica> {
        let (node, host, options) = self.open(name);
        let ReplicationOptions { address, callback_timeout, .. } = options;
        let options = ReplicaOptions { address, callback_timeout, ..ReplicaOptions::default() };
        let handle = node.replica("g", host.clone(), &options).unwrap();
        let replica = handle.clone();
        let confirm: Confirm = Arc::new(move |_, id, end| replica.confirmed(id, end));
        self.network.handles.lock().unwrap().insert(name.to_owned(), confirm);
        Server { handle, host, node }
    }

    /// Starts a shard host, and waits until it has registered.
    pub fn start(&self, name: &str) -> Server<Shards> {
        let (node, host, options) = self.open(name);
        let handle = node.shards(Some(host.clone()), &options).unwrap();
        let shards = handle.clone();
        let confirm: Confirm = Arc::new(move |group, id, end| shards.confirmed(group, id, end));
        self.network.handles.lock().unwrap().insert(name.to_owned(), confirm);
        handle.start().unwrap();
        wait_until(name, || self.servers().iter().any(|row| row.name == name));
        Server { handle, host, node }
    }

    /// See [`create`].
    pub fn create(&self, name: &str, replicas: &[&str], config: GroupConfig) {
        create(&self.member, name, replicas, config);
    }

    /// Defines 16 shards. `owners` is as in `tenure shard define`.
    pub fn define(&self, owners: &str) {
        let owners = Vec::from_iter(owners.split_whitespace().map(|owner| owner.parse().unwrap()));
        self.operator.define(16, &owners, false).unwrap();
    }

    /// Starts a migration once the ledger accepts it.
    pub fn migrate(&self, shards: &str, group: &str) -> u64 {
        let shards = parse_ranges(shards).unwrap();
        wait_until("a migration", || self.operator.migrate(&shards, group, None).ok()).unwrap()
    }

    /// Returns the status of all groups.
    pub fn groups(&self) -> Vec<GroupStatus> {
        self.member.groups().list().unwrap()
    }

    pub fn servers(&self) -> Vec<ServerStatus> {
        self.member.servers().list().unwrap()
    }

    pub fn group(&self, name: &str) -> GroupStatus {
        self.groups().into_iter().find(|group| group.name == name).unwrap()
    }

    /// Waits until every group has a primary and all its replicas are in sync.
    pub fn wait_healthy(&self) {
        wait_until("healthy groups", || {
            self.groups().iter().all(|group| group.problems.is_empty())
        });
    }
}

fn open_node(settings: &[(&str, &str)]) -> Node {
    let mut config = stall_tolerant();
    for (name, value) in settings {
        config.set(name, value).unwrap();
    }
    let node = Node::open(&config).unwrap();
    node.wait_ready(*LIMIT).unwrap();
    node
}
