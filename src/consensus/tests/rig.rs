//! [`ClusterRig`]: several members in one runtime, with virtual time and fault injection for the
//! network and disks.
//!
//! Tests refer to a member by its index in `machines`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::super::core::RaftRole;
use super::super::errors::unavailable;
use super::super::node::{ConsensusParts, RunningMember};
use super::super::{
    ConsensusObserver, ConsensusOptions, ElectionTiming, ExitProbeFuture, MessageLane,
    PeerResponseFuture, PeerServer, PeerTransport, QueueBounds, ResolveFuture, members,
};
use crate::base::{
    Clock, Error, FeatureLevel, Key, Result, Rng, SeededRng, SessionId, Status, Token,
};
use crate::consensus::log::disk_space::DiskSpace;
use crate::consensus::log::testing::memory::MemoryLog;
use crate::ledger::{Event, KeyPattern, Ledger, Op, Outcome, Params, Request, Spec, WatchStart};
use crate::net::AdminCommand;
use crate::store::crash_disk::CrashDisk;
use crate::store::{ClockMarkFile, LogStore, RedbState, SnapshotHead, StateStore, Wal};
use crate::waiting::wait_until_virtual;

/// Log segment size on a [`CrashDisk`], in bytes.
const SEGMENT: u64 = 32 << 10;

/// The only DNS name in the simulated network; see [`TestNetwork::set_records`].
pub(crate) const SERVICE: &str = "service";

/// A machine's clocks. The wall clock jumps forward or back by an hour every second.
#[derive(Debug)]
struct RuntimeClock {
    start: Instant,
}

impl RuntimeClock {
    fn ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64 + 1_000_000_000
    }
}

impl Clock for RuntimeClock {
    fn boottime_ns(&self) -> u64 {
        self.ns()
    }
    fn raw_ns(&self) -> u64 {
        self.ns()
    }
    fn monotonic_ns(&self) -> u64 {
        self.ns()
    }
    fn realtime_ns(&self) -> u64 {
        self.ns() + self.ns() / 1_000_000_000 % 2 * 3_600_000_000_000
    }
    fn origin_id(&self) -> u64 {
        1
    }
}

/// A [`StateStore`] in memory.
#[derive(Default)]
pub(crate) struct MemoryState {
    snapshot: Mutex<Option<(SnapshotHead, Vec<Vec<u8>>)>>,
}

impl MemoryState {
    /// Returns an independent copy, like a backup.
    pub fn copy(&self) -> MemoryState {
        MemoryState { snapshot: Mutex::new(self.snapshot.lock().unwrap().clone()) }
    }
}

impl StateStore for MemoryState {
    fn load_snapshot(
        &self,
        visit: &mut dyn FnMut(&[u8]) -> Result<()>,
    ) -> Result<Option<SnapshotHead>> {
        let stored = self.snapshot.lock().unwrap();
        let Some((head, parts)) = stored.as_ref() else { return Ok(None) };
        parts.iter().try_for_each(|p| visit(p))?;
        Ok(Some(*head))
    }
    fn save_snapshot(
        &self,
        head: SnapshotHead,
        parts: &mut dyn Iterator<Item = Result<Vec<u8>>>,
        _values: &[(&str, &[u8])],
    ) -> Result<()> {
        let parts = parts.collect::<Result<Vec<_>>>()?;
        *self.snapshot.lock().unwrap() = Some((head, parts));
        Ok(())
    }
    fn get_meta(&self, _key: &str) -> Result<Option<Vec<u8>>> {
        Ok(None)
    }
    fn put_meta(&self, _values: &[(&str, &[u8])]) -> Result<()> {
        Ok(())
    }
    fn close(&self) {}
}

#[derive(Default)]
struct TestNetworkState {
    /// The servers by address. Unless a test moves a node, its address is its name.
    servers: BTreeMap<String, PeerServer>,
    /// Name of the node that last started at each address.
    names: BTreeMap<String, String>,
    /// DNS records of [`SERVICE`], keyed by the address of the node that resolves the name.
    records: BTreeMap<String, Vec<String>>,
    /// (sender, receiver) pairs whose messages are dropped.
    partitioned: BTreeSet<(String, String)>,
    /// (receiver, lane) pairs that are blocked.
    blocked: BTreeSet<(String, MessageLane)>,
    /// (from, to) pairs whose connection attempts are refused.
    refused: BTreeSet<(String, String)>,
    /// Feature levels that nodes advertise when they connect. The default is this build's level.
    levels: BTreeMap<String, FeatureLevel>,
    rng: Option<SeededRng>,
    /// Extra latency of every message.
    extra_latency: Duration,
}

/// The simulated network. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct TestNetwork(Arc<Mutex<TestNetworkState>>);

impl TestNetwork {
    fn delay(&self) -> Duration {
        let mut network = self.0.lock().unwrap();
        let us = network.rng.as_mut().map_or(200, |r| 100 + r.below(900));
        network.extra_latency + Duration::from_micros(us)
    }

    fn can_deliver(&self, from: &str, to: &str) -> bool {
        !self.0.lock().unwrap().partitioned.contains(&(from.to_owned(), to.to_owned()))
    }

    /// Partitions the two sides in both directions.
    pub fn partition(&self, one: &[&str], other: &[&str]) {
        let mut network = self.0.lock().unwrap();
        for a in one {
            for b in other {
                network.partitioned.insert(((*a).to_owned(), (*b).to_owned()));
                network.partitioned.insert(((*b).to_owned(), (*a).to_owned()));
            }
        }
    }

    /// Drops messages from `a` to `b` only.
    pub fn partition_one_way(&self, a: &str, b: &str) {
        self.0.lock().unwrap().partitioned.insert((a.to_owned(), b.to_owned()));
    }

    /// Simulates a firewall: closes the connections between two members, and refuses new
    /// connections from `from`.
    pub fn refuse_connections(&self, from: &str, to: &str) {
        self.partition(&[from], &[to]);
        self.0.lock().unwrap().refused.insert((from.to_owned(), to.to_owned()));
        self.close_connections(from);
    }

    /// Notifies a member that a peer connection has closed.
    fn close_connections(&self, of: &str) {
        let server = self.0.lock().unwrap().servers.get(of).cloned();
        server.iter().for_each(PeerServer::connection_lost);
    }

    /// Blocks one lane to the node at address `to`: requests on that lane hang until they time out.
    pub fn block_lane(&self, to: &str, lane: MessageLane) {
        self.0.lock().unwrap().blocked.insert((to.to_owned(), lane));
    }

    /// Sets the extra latency of every message.
    pub fn slow_down(&self, by: Duration) {
        self.0.lock().unwrap().extra_latency = by;
    }

    /// Makes `server` respond at `address`, in addition to any address that it already has.
    pub fn serve_at(&self, address: &str, server: PeerServer) {
        self.0.lock().unwrap().servers.insert(address.to_owned(), server);
    }

    /// Makes [`SERVICE`] resolve to `records` for the nodes whose addresses are in `resolvers`.
    pub fn set_records(&self, resolvers: &[&str], records: &[&str]) {
        let records: Vec<String> = records.iter().map(|at| (*at).to_owned()).collect();
        let answers = resolvers.iter().map(|at| ((*at).to_owned(), records.clone()));
        self.0.lock().unwrap().records.extend(answers);
    }

    /// Sets the feature level of a node for its next start.
    pub fn set_level(&self, name: &str, level: FeatureLevel) {
        self.0.lock().unwrap().levels.insert(name.to_owned(), level);
    }

    /// Simulates the handshake, in which either node may reject the other's feature level.
    fn handshake(&self, one: &str, other: &str) -> Result<()> {
        let network = self.0.lock().unwrap();
        if network.levels.is_empty() {
            return Ok(());
        }
        let level = |name| network.levels.get(name).copied().unwrap_or(FeatureLevel::CURRENT);
        let (levels, servers) = ((level(one), level(other)), &network.servers);
        let (mine, theirs) = (servers.get(one).cloned(), servers.get(other).cloned());
        drop(network);
        mine.map_or(Ok(()), |server| server.check_level(other, levels.1))?;
        theirs.map_or(Ok(()), |server| server.check_level(one, levels.0))
    }

    pub fn heal(&self) {
        let mut network = self.0.lock().unwrap();
        network.partitioned.clear();
        network.blocked.clear();
        network.refused.clear();
    }
}

struct TestTransport {
    net: TestNetwork,
    me: String,
}

impl PeerTransport for TestTransport {
    fn resolve(&self, address: &str) -> ResolveFuture {
        let records = match address {
            SERVICE => self.net.0.lock().unwrap().records.get(&self.me).cloned(),
            _ => Some(vec![address.to_owned()]),
        };
        Box::pin(std::future::ready(records.ok_or_else(|| unavailable("no such name"))))
    }

    fn has_exited(&self, _: &str, address: &str) -> ExitProbeFuture {
        let (net, pair) = (self.net.clone(), (self.me.clone(), address.to_owned()));
        Box::pin(async move {
            let way_back = net.0.lock().unwrap().extra_latency;
            tokio::time::sleep(net.delay() + way_back).await;
            let network = net.0.lock().unwrap();
            network.refused.contains(&pair)
                || !network.partitioned.contains(&pair) && !network.servers.contains_key(&pair.1)
        })
    }

    fn levels(&self) -> BTreeMap<String, FeatureLevel> {
        let network = self.net.0.lock().unwrap();
        let partitioned =
            |name: &String| network.partitioned.contains(&(name.clone(), self.me.clone()));
        let level =
            |name: &String| network.levels.get(name).copied().unwrap_or(FeatureLevel::CURRENT);
        let reachable = network.servers.keys().filter(|name| !partitioned(name));
        reachable.map(|name| (name.clone(), level(name))).collect()
    }

    fn call(
        &self,
        name: &str,
        address: &str,
        lane: MessageLane,
        body: Vec<u8>,
        timeout: Duration,
    ) -> PeerResponseFuture {
        let (net, me, to, name) =
            (self.net.clone(), self.me.clone(), address.to_owned(), name.to_owned());
        Box::pin(async move {
            let lost = || unavailable("lost");
            let exchange = async {
                tokio::time::sleep(net.delay()).await;
                if !net.can_deliver(&me, &to)
                    || net.0.lock().unwrap().blocked.contains(&(to.clone(), lane))
                {
                    return std::future::pending().await;
                }
                net.handshake(&me, &to).map_err(|e| Error::new(Status::Io, e.to_string()))?;
                let server = net
                    .0
                    .lock()
                    .unwrap()
                    .servers
                    .get(&to)
                    .cloned()
                    .ok_or_else(|| Error::new(Status::Io, "refused"))?;
                if !name.is_empty() && net.0.lock().unwrap().names.get(&to) != Some(&name) {
                    return Err(Error::new(Status::Io, "another node has this address"));
                }
                let response = server.serve(None, Bytes::from(body)).await?;
                tokio::time::sleep(net.delay()).await;
                if !net.can_deliver(&to, &me) {
                    return std::future::pending().await;
                }
                Ok(response)
            };
            tokio::time::timeout(timeout, exchange).await.unwrap_or_else(|_| Err(lost()))
        })
    }
}

/// Everything that one member has reported.
#[derive(Default)]
pub(crate) struct RecordedEvents {
    pub events: Mutex<Vec<Event>>,
    pub snapshots_installed: Mutex<u32>,
    pub stop_reason: Mutex<Option<Error>>,
    /// Set if no caller is waiting for this member's events.
    pub is_idle: AtomicBool,
}

impl ConsensusObserver for RecordedEvents {
    fn events(&self, events: &mut Vec<Event>) {
        self.events.lock().unwrap().append(events);
    }
    fn authorize(&self, client: &str, ledger: &Ledger, proposal: Request) -> Result<Request> {
        ledger.acl().authorize_proposal(ledger, Some(client), proposal)
    }
    fn needs_commits(&self) -> bool {
        !self.is_idle.load(SeqCst)
    }
    fn missed_events(&self, _: &dyn Fn(&KeyPattern) -> WatchStart) {
        *self.snapshots_installed.lock().unwrap() += 1;
    }
    fn stopped(&self, reason: &Error) {
        *self.stop_reason.lock().unwrap() = Some(reason.clone());
    }
}

/// Opens the production stores on a disk that can lose power. Creates them if the disk is empty.
pub(crate) fn stores(crash: &CrashDisk, id: u128) -> Result<(Wal, RedbState)> {
    let (shared, rng) = (Arc::new(crash.clone()), || Box::new(SeededRng::new(9)));
    if crash.used() == 0 {
        drop(Wal::create(shared.clone(), id, SEGMENT, rng())?);
        drop(RedbState::create(crash, id)?);
    }
    let (log, recovery) = Wal::open(shared, id, SEGMENT, rng())?;
    let state = RedbState::open(crash, id, !recovery.clean)?;
    Ok((log, state))
}

/// A machine. Its disk outlives the member that runs on it.
pub(crate) struct TestMachine {
    pub name: String,
    /// Address for the next start.
    pub address: String,
    pub disk_id: u128,
    pub open_count: u64,
    pub log: MemoryLog,
    pub state: Arc<MemoryState>,
    /// If set, the member uses the production stores on this disk instead of `log` and `state`.
    pub crash_disk: Option<CrashDisk>,
    pub disk_space: DiskSpace,
    pub recorded: Arc<RecordedEvents>,
    pub running: Option<RunningMember>,
}

pub(crate) struct ClusterRig {
    /// Boot time of all machines.
    booted_at: Instant,
    pub net: TestNetwork,
    pub machines: Vec<TestMachine>,
    pub rng: SeededRng,
    pub snapshot_threshold_bytes: u64,
    pub retained_entries: u64,
    pub timeout: Duration,
    pub timing: ElectionTiming,
    /// Number of initial members that a bootstrap waits for. Only the nodes that start with seed
    /// addresses use this setting.
    pub bootstrap_expect: usize,
    pub tokens_required: bool,
    initial_members: Vec<String>,
    seq: std::sync::atomic::AtomicU64,
}

impl ClusterRig {
    /// Starts a cluster of `count` members, called `a`, `b` and so on, and waits for a leader.
    pub async fn start(count: usize, seed: u64) -> ClusterRig {
        let mut rig = ClusterRig::new(count, seed);
        for i in 0..count {
            rig.boot(i).await.unwrap();
        }
        rig.leader().await;
        // A leader is visible before its first entries have reached the others.
        wait_until_virtual("the membership", || (0..count).all(|i| rig.core(i).has_membership()))
            .await;
        rig
    }

    pub fn new(count: usize, seed: u64) -> ClusterRig {
        let mut rng = SeededRng::new(seed);
        let net = TestNetwork::default();
        net.0.lock().unwrap().rng = Some(SeededRng::new(rng.next_u64()));
        let names: Vec<String> =
            (0..count).map(|i| char::from(b'a' + i as u8).to_string()).collect();
        let mut rig = ClusterRig {
            booted_at: Instant::now(),
            net,
            machines: Vec::new(),
            rng,
            snapshot_threshold_bytes: u64::MAX,
            retained_entries: 512,
            timeout: Duration::from_secs(2),
            timing: ElectionTiming::default(),
            bootstrap_expect: 0,
            tokens_required: false,
            initial_members: names.clone(),
            seq: 0.into(),
        };
        for name in names {
            rig.add(&name);
        }
        rig
    }

    /// Adds a machine with an empty disk, and returns its index.
    pub fn add(&mut self, name: &str) -> usize {
        let disk_id = self.rng.next_u128();
        let recorded = Arc::new(RecordedEvents::default());
        let host = TestMachine {
            name: name.into(),
            address: name.into(),
            disk_id,
            open_count: 0,
            log: MemoryLog::default(),
            state: Arc::default(),
            crash_disk: None,
            disk_space: DiskSpace::default(),
            recorded,
            running: None,
        };
        self.machines.push(host);
        self.machines.len() - 1
    }

    pub async fn boot(&mut self, i: usize) -> Result<()> {
        self.boot_with_seeds(i, Vec::new()).await
    }

    pub async fn boot_with_seeds(&mut self, i: usize, seeds: Vec<String>) -> Result<()> {
        let instance_id = self.rng.next_u64();
        let initial_members = if seeds.is_empty() {
            let address_of = |name: &String| {
                let host = self.machines.iter().find(|host| host.name == *name);
                host.map_or(name, |host| &host.address).clone()
            };
            self.initial_members.iter().map(|name| (name.clone(), address_of(name))).collect()
        } else {
            Vec::new()
        };
        let host = &mut self.machines[i];
        host.open_count += 1;
        host.log = host.log.crash();
        host.recorded = Arc::default();
        let options = ConsensusOptions {
            name: host.name.clone(),
            address: host.address.clone(),
            client_address: String::new(),
            disk_id: host.disk_id,
            open_count: host.open_count,
            instance_id,
            initial_members,
            bootstrap_expect: if seeds.is_empty() { 0 } else { self.bootstrap_expect },
            seeds,
            join_token: None,
            tokens_required: self.tokens_required,
            previous_last_token: 0,
            is_temporary: false,
            params: Params::default(),
            timing: self.timing,
            timeout: self.timeout,
            bounds: QueueBounds::default(),
            snapshot_threshold_bytes: self.snapshot_threshold_bytes,
            retained_entries: self.retained_entries,
            inline: true,
        };
        let server = PeerServer::default();
        let (log, state): (Box<dyn LogStore>, Arc<dyn StateStore>) = match &host.crash_disk {
            None => (Box::new(host.log.clone()), host.state.clone()),
            Some(crash) => {
                let (log, state) = stores(crash, host.disk_id)?;
                (Box::new(log), Arc::new(state))
            }
        };
        let parts = ConsensusParts {
            log,
            state,
            clock: Arc::new(RuntimeClock { start: self.booted_at }),
            clock_marks: host
                .crash_disk
                .as_ref()
                .filter(|_| self.initial_members.len() == 1)
                .and_then(|crash| ClockMarkFile::open(crash)),
            disk_space: host.disk_space.clone(),
            transport: Arc::new(TestTransport { net: self.net.clone(), me: host.address.clone() }),
            observer: host.recorded.clone(),
            server: server.clone(),
        };
        self.net.0.lock().unwrap().names.insert(host.address.clone(), host.name.clone());
        self.net.serve_at(&host.address, server);
        let running = RunningMember::start(options, parts).await?;
        host.running = Some(running);
        Ok(())
    }

    /// Kills the process of a member.
    pub async fn kill(&mut self, i: usize) {
        let host = &mut self.machines[i];
        self.net.0.lock().unwrap().servers.remove(&host.address);
        for name in &self.initial_members {
            self.net.close_connections(name);
        }
        // A killed process must not write anything during shutdown.
        host.log.inject_failure();
        host.crash_disk = host.crash_disk.take().map(|crash| crash.kill_process());
        if let Some(running) = host.running.take() {
            running.stop(&Error::new(Status::Closed, "killed")).await;
        }
    }

    /// Returns a member's peer server.
    pub fn server(&self, i: usize) -> PeerServer {
        self.net.0.lock().unwrap().servers[&self.machines[i].address].clone()
    }

    pub fn core(&self, i: usize) -> &Arc<super::super::core::MemberCore> {
        &self.machines[i].running.as_ref().unwrap().core
    }

    pub fn is_leader(&self, i: usize) -> bool {
        self.machines[i]
            .running
            .as_ref()
            .is_some_and(|r| matches!(r.core.role(), RaftRole::Leader { .. }))
    }

    /// Waits for a leader, and returns its index. If several members claim to be the leader,
    /// chooses the member with the highest term.
    pub async fn leader(&self) -> usize {
        let leading = || {
            let leaders = (0..self.machines.len()).filter_map(|i| {
                match self.machines[i].running.as_ref()?.core.role() {
                    RaftRole::Leader { term } => Some((term, i)),
                    _ => None,
                }
            });
            leaders.max().map(|(_, i)| i)
        };
        wait_until_virtual("a leader", leading).await
    }

    /// Transfers leadership to another member, and waits for a leader.
    pub async fn change_leader(&self) {
        let before = self.leader().await;
        // The command is rejected until a quorum has confirmed the leader. If no quorum confirms
        // the leader, the members elect another leader anyway.
        let transfer = AdminCommand::TransferLeader(None);
        if members::admin(self.core(before).clone(), transfer).await.is_ok() {
            let has_changed = || (0..self.machines.len()).any(|i| i != before && self.is_leader(i));
            wait_until_virtual("another leader", has_changed).await;
        }
        self.leader().await;
    }

    /// Waits for a leader among these members, and returns it.
    pub async fn leader_among(&self, among: &[usize]) -> usize {
        wait_until_virtual("a leader on this side", || among.iter().any(|i| self.is_leader(*i)))
            .await;
        *among.iter().find(|i| self.is_leader(**i)).unwrap()
    }

    /// Submits an operation to one member.
    pub fn submit(
        &self,
        i: usize,
        session: SessionId,
        seq: u64,
        op: Op,
    ) -> oneshot::Receiver<Result<Outcome>> {
        let (tx, rx) = oneshot::channel();
        self.core(i).submit(Request { session, seq, op }, Box::new(move |r| drop(tx.send(r))));
        rx
    }

    pub async fn execute(&self, i: usize, session: SessionId, op: Op) -> Result<Outcome> {
        self.submit(i, session, 0, op).await.unwrap()
    }

    pub async fn open_session(&self, i: usize, ttl_ms: u32) -> SessionId {
        let op = Op::OpenSession {
            secret: u128::from(ttl_ms) + i as u128 * 1_000_000,
            name: format!("s{i}"),
            ttl_ms,
        };
        match self.execute(i, SessionId(0), op).await {
            Ok(Outcome::Session { id, .. }) => id,
            other => panic!("no session: {other:?}"),
        }
    }

    pub async fn acquire(&self, i: usize, session: SessionId, key: &str) -> Result<Token> {
        // A unique sequence number makes the operation safe to retry after a leader change.
        let seq = self.seq.fetch_add(1, std::sync::atomic::Ordering::SeqCst) + 1;
        match self.submit(i, session, seq, acquire(key, None, seq)).await.unwrap()? {
            Outcome::Granted { token, .. } => Ok(token),
            other => Err(Error::new(Status::Busy, format!("{other:?}"))),
        }
    }

    pub async fn holder(&self, i: usize, name: &str) -> Result<Option<Token>> {
        let core = self.core(i);
        super::super::node::linearize(core).await?;
        let lock = core.shared.live().state.ledger.lock(&key(name));
        Ok(lock.and_then(|l| l.holders.first().map(|h| h.token)))
    }

    /// Waits until all running members have applied the same index, and asserts that their ledgers
    /// are equal.
    pub async fn converge(&self) {
        let ends = || {
            self.machines
                .iter()
                .filter_map(|h| h.running.as_ref())
                .map(|r| r.core.shared.live().state.applied)
                .collect::<Vec<_>>()
        };
        wait_until_virtual("all members have applied the same index", || {
            ends().windows(2).all(|w| w[0] == w[1])
        })
        .await;
        let hashes: Vec<u64> = self
            .machines
            .iter()
            .filter_map(|h| h.running.as_ref())
            .map(|r| r.core.shared.live().state.ledger.state_hash().unwrap())
            .collect();
        assert!(
            hashes.windows(2).all(|w| w[0] == w[1]),
            "the ledgers differ at the same log index: {hashes:?}"
        );
    }
}

impl ClusterRig {
    /// Returns a stopped copy of the cluster, with cloned disks and a new seed.
    pub fn stopped_copy(&self, seed: u64) -> ClusterRig {
        let mut rig = ClusterRig::new(0, seed);
        rig.initial_members = self.initial_members.clone();
        (rig.snapshot_threshold_bytes, rig.retained_entries, rig.timeout) =
            (self.snapshot_threshold_bytes, self.retained_entries, self.timeout);
        // The new rig must not reuse the sequence numbers of completed requests.
        rig.seq = (self.seq.load(std::sync::atomic::Ordering::SeqCst)).into();
        for host in &self.machines {
            rig.machines.push(TestMachine {
                name: host.name.clone(),
                address: host.address.clone(),
                disk_id: host.disk_id,
                open_count: host.open_count,
                log: host.log.copy(),
                state: Arc::new(host.state.copy()),
                crash_disk: host.crash_disk.as_ref().map(CrashDisk::copy),
                disk_space: DiskSpace::default(),
                recorded: Arc::default(),
                running: None,
            });
        }
        rig
    }
}

pub(crate) fn removal(name: &str) -> AdminCommand {
    AdminCommand::RemoveMember { name: name.to_owned(), force: false }
}

pub(crate) fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

pub(crate) fn acquire(name: &str, wait_ms: Option<u64>, req: u64) -> Op {
    Op::Acquire { key: key(name), spec: Spec::default(), wait_ms, req }
}
