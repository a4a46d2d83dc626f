//! Real sessions, each used by several threads, whose requests cross an unreliable [`network`].
//!
//! The oracle is what the callers were told:
//! - Two holders of one lock are never promised the same instant, unless one of them has let go,
//!   has asked for less, or was forced out.
//! - Once a call has stored a value, no earlier call replaces it.
//! - After the faults, the locks that nobody holds become free.

mod network;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use futures_util::FutureExt;

use self::network::{DELAY_MAX, ForcedTokens, Network, RemoteLedger, RemoteSink};
use super::clock::HostClock;
use super::seeding;
use crate::base::clock::holder_ttl;
use crate::base::simulated_machine::SimulatedMachine;
use crate::base::sync::lock;
use crate::base::{
    Config, Key, NodeId, Rng, SeededRng, Status, Token, process, simulated_thread, thread,
};
use crate::engine::{Engine, LedgerReader, MemoryEngine};
use crate::ledger::{
    AclOp, AclQuery, AclQueryResult, ComponentQuery, ComponentResult, Outcome, Params, Query,
    QueryResult, Rejection,
};
use crate::node::{Env, LockOptions, Node, Renew, Session};
use crate::sweep::sweep;

const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];
const SESSIONS: usize = 3;
const THREADS_PER_SESSION: usize = 3;
const TTLS_MS: [u64; 4] = [400, 1_500, 4_000, 20_000];
const FAULTY_TIME: Duration = Duration::from_secs(40);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A grant as its holder knows it.
struct Holding {
    session: usize,
    key: &'static [u8],
    token: Token,
    promised: Instant,
    /// The number of calls that have given up the lock, or may be doing so.
    releases: u32,
    /// The last metadata that a call has stored, unless another call is storing some.
    metadata: Option<u64>,
    is_annotating: bool,
}

struct Run {
    network: Arc<Network>,
    sessions: Vec<Session>,
    ledger: Arc<MemoryEngine>,
    forced: Arc<ForcedTokens>,
    holdings: Mutex<Vec<Holding>>,
    /// The last ACL that a call has stored, unless a later call may have replaced it.
    acl: Mutex<Option<String>>,
    last_value: AtomicU64,
    grants: AtomicU64,
}

impl Run {
    fn below(&self, bound: usize) -> usize {
        lock(&self.network.rng).below(bound as u64) as usize
    }

    fn ttl(&self) -> Duration {
        Duration::from_millis(TTLS_MS[self.below(TTLS_MS.len())])
    }

    fn new_value(&self) -> u64 {
        self.last_value.fetch_add(1, Relaxed) + 1
    }

    fn update<R>(&self, token: Token, change: impl FnOnce(&mut Holding) -> R) -> Option<R> {
        lock(&self.holdings).iter_mut().find(|holding| holding.token == token).map(change)
    }

    fn call(&self, session: usize) {
        let own: Vec<_> = lock(&self.holdings)
            .iter()
            .filter(|holding| holding.session == session && holding.releases == 0)
            .map(|holding| (holding.key, holding.token))
            .collect();
        let grant = (!own.is_empty()).then(|| own[self.below(own.len())]);
        match (self.below(100), grant) {
            (0..45, Some((key, token))) => self.renew(session, key, token),
            (45..60, Some((key, token))) => self.annotate(session, key, token),
            (60..66, Some((key, token))) => {
                self.update(token, |holding| holding.releases += 1);
                _ = self.sessions[session].release(key, token);
            }
            (66..69, Some((key, token))) => {
                self.update(token, |holding| holding.releases += 1);
                let successor = self.sessions[self.below(SESSIONS)].name();
                if self.sessions[session].hand_over(key, token, successor) == Ok(false) {
                    self.update(token, |holding| holding.releases -= 1);
                }
            }
            (69..71, _) => self.release_all(session),
            (71, _) => {
                _ = self.sessions[session].force_release(KEYS[self.below(3)], Duration::ZERO);
            }
            _ => self.acquire(session),
        }
    }

    fn acquire(&self, session: usize) {
        let renew = if self.below(3) == 0 { Renew::Auto } else { Renew::Manual };
        let options = LockOptions { ttl: self.ttl(), renew, ..LockOptions::default() };
        let first = self.below(KEYS.len());
        let keys = &KEYS[first..KEYS.len().min(first + 1 + self.below(5) / 4)];
        let tokens = match (keys, self.below(3)) {
            ([key], 0) => self.sessions[session].try_acquire_token(key, &options).map(|t| vec![t]),
            _ => self.sessions[session].acquire_all_tokens(keys, &options, Some(self.ttl() / 8)),
        };
        for (&key, token) in keys.iter().zip(tokens.unwrap_or_default()) {
            self.grants.fetch_add(1, Relaxed);
            lock(&self.holdings).push(Holding {
                session,
                key,
                token,
                promised: thread::now(),
                releases: 0,
                metadata: None,
                is_annotating: false,
            });
        }
    }

    fn renew(&self, session: usize, key: &[u8], token: Token) {
        let ttl = self.ttl();
        let asked = thread::now() + Duration::from_nanos(holder_ttl(ttl.as_nanos() as u64));
        self.update(token, |holding| holding.promised = holding.promised.min(asked));
        if let Ok(remaining) = self.sessions[session].renew(key, token, ttl) {
            let promised = thread::now() + remaining;
            self.update(token, |holding| holding.promised = holding.promised.max(promised));
        }
    }

    fn annotate(&self, session: usize, key: &[u8], token: Token) {
        if self.update(token, |h| std::mem::replace(&mut h.is_annotating, true)) != Some(false) {
            return;
        }
        let value = self.new_value();
        self.update(token, |holding| holding.metadata = None);
        let result = self.sessions[session].annotate(key, token, &value.to_le_bytes());
        self.update(token, |h| {
            (h.metadata, h.is_annotating) = (result.ok().and(Some(value)), false)
        });
    }

    fn release_all(&self, session: usize) {
        let mut holdings = lock(&self.holdings);
        holdings.iter_mut().filter(|h| h.session == session).for_each(|h| h.releases += 1);
        drop(holdings);
        _ = self.sessions[session].release_all();
    }

    fn set_acl(&self, operator: &Session) {
        let text = format!("client{} * admin\n", self.new_value());
        *lock(&self.acl) = None;
        match operator.command(AclOp::Set(text.clone())) {
            Ok(Outcome::Component(_)) => *lock(&self.acl) = Some(text),
            Ok(other) => assert_eq!(other, Outcome::Rejected(Rejection::OutcomeEvicted)),
            Err(error) => assert_eq!(error.status(), Status::Unavailable),
        }
        thread::sleep(self.ttl() / 10);
    }

    fn check(&self) {
        let (now, mut holdings) = (thread::now(), lock(&self.holdings));
        for holding in holdings.iter_mut() {
            let remaining = self.sessions[holding.session].remaining(holding.key, holding.token);
            holding.promised = holding.promised.max(now + remaining);
        }
        holdings.retain(|holding| holding.promised > now);
        for name in KEYS {
            let key = Key::new(name).unwrap();
            let forced = lock(&self.forced).get(&key).cloned().unwrap_or_default();
            let stored = self.ledger.lock(&key).unwrap().map_or(Vec::new(), |lock| lock.holders);
            let relies = |h: &&Holding| h.releases == 0 && !forced.contains(&h.token);
            for holding in holdings.iter().filter(|h| h.key == name).filter(relies) {
                let (token, left) = (holding.token, holding.promised - now);
                // Whoever asked now would be granted a lock that the ledger does not record.
                let Some(stored) = stored.iter().find(|holder| holder.token == token) else {
                    panic!("{key} is free for others, but {token:?} was promised {left:?} more");
                };
                if let Some(value) = holding.metadata {
                    assert_eq!(stored.metadata, value.to_le_bytes(), "a late annotation of {key}");
                }
            }
        }
        if let Some(text) = lock(&self.acl).clone() {
            let stored = self.ledger.query(Query::Component(ComponentQuery::Acl(AclQuery::Text)));
            let expected = ComponentResult::Acl(AclQueryResult::Text(text));
            assert_eq!(stored.unwrap(), QueryResult::Component(expected), "a late command");
        }
    }
}

/// Opens the node and its sessions, before any fault. Runs on a simulated thread.
fn open(network: Arc<Network>, seed: u64) -> (Node, Run) {
    let mut config = Config::new();
    let paths = [("boot_id_path", "/nowhere"), ("vmgenid_path", "/nowhere"), ("exit_dir", "off")];
    for (name, value) in [("delivery", "fd"), ("session_ttl_ms", "600000")].iter().chain(&paths) {
        config.set(name, value).unwrap();
    }
    let clock = Arc::new(HostClock::new(1_000_000_000_000, 1_700_000_000_000_000_000));
    let env = Env { clock: clock.clone(), rng: Box::new(SeededRng::new(seed)), manual: false };
    let (forced, ledger) = (Arc::<ForcedTokens>::default(), OnceLock::new());
    let dedup_window = if seed % 4 == 3 { 4 } else { Params::default().dedup_window };
    let node = Node::open_with_engine(&config, env, |sink| {
        let (params, sink) =
            (Params { dedup_window, ..Params::default() }, RemoteSink(network.clone(), sink));
        let ledger =
            ledger.get_or_init(|| Arc::new(MemoryEngine::new(params, clock, Arc::new(sink))));
        let backend = RemoteLedger {
            network: network.clone(),
            ledger: ledger.clone(),
            forced: forced.clone(),
            last_seq: AtomicU64::new(0),
        };
        Ok((Engine::boxed(backend), NodeId::new("node")?))
    })
    .unwrap();
    let session = |n: usize| node.open_session(&format!("s{n}"), Duration::from_secs(3 << (2 * n)));
    let run = Run {
        sessions: (0..SESSIONS).map(|n| session(n).unwrap()).collect(),
        network,
        ledger: ledger.into_inner().unwrap(),
        forced,
        holdings: Mutex::default(),
        acl: Mutex::default(),
        last_value: AtomicU64::new(0),
        grants: AtomicU64::new(0),
    };
    (node, run)
}

/// Starts a simulated thread. Its result fails if the thread panics.
fn spawn<T: Send + 'static>(
    machine: &SimulatedMachine,
    body: impl FnOnce() -> T + Send + 'static,
) -> tokio::sync::oneshot::Receiver<T> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    machine.enter(|| process::spawn("host", move || drop(sender.send(body())))).unwrap();
    receiver
}

async fn simulate(machine: &SimulatedMachine, seed: u64) -> u64 {
    let rng = Mutex::new(SeededRng::new(seed));
    let network = Arc::new(Network { machine: machine.clone(), rng, fault_percent: 0.into() });
    let (node, run) = spawn(machine, move || open(network, seed)).await.unwrap();
    let (run, end) = (Arc::new(run), tokio::time::Instant::now() + FAULTY_TIME);
    let repeat = |call: Box<dyn Fn(&Run) + Send>| {
        let run = run.clone();
        spawn(machine, move || {
            while thread::now() < end.into_std() {
                call(&run);
                // Busy threads overlap, and idle ones leave a late request time to do harm.
                thread::sleep(run.ttl() / [40, 10, 3][seed as usize % 3]);
            }
        })
    };
    let operator = node.session();
    let mut threads = vec![repeat(Box::new(move |run| run.set_acl(&operator)))];
    for number in 0..SESSIONS * THREADS_PER_SESSION {
        threads.push(repeat(Box::new(move |run| run.call(number % SESSIONS))));
    }
    while tokio::time::Instant::now() < end {
        if run.below(100) == 0 {
            run.network.fault_percent.store([0, 5, 15, 50][run.below(4)], Relaxed);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        machine.enter(|| run.check());
    }
    run.network.fault_percent.store(0, Relaxed);
    for thread in threads {
        tokio::time::timeout(10 * DELAY_MAX, thread).await.unwrap().unwrap();
    }
    tokio::time::sleep(2 * DELAY_MAX).await;
    let grants = run.grants.load(Relaxed);
    let finish = move || {
        (0..SESSIONS).for_each(|session| run.release_all(session));
        thread::sleep(Duration::from_millis(TTLS_MS[3]) + DELAY_MAX);
        for key in KEYS {
            node.session().try_acquire_token(key, &LockOptions::default()).unwrap();
        }
    };
    spawn(machine, finish).await.unwrap();
    grants
}

#[test]
fn holders_keep_what_they_were_promised() {
    let mut grants = 0;
    let runs = sweep(0..30, |seed| {
        grants += seeding::run_on_seeded_thread(seed, move || {
            simulated_thread::enable();
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
                let machine = SimulatedMachine::new(seed);
                let run = std::panic::AssertUnwindSafe(simulate(&machine, seed));
                let outcome = run.catch_unwind().await;
                // Even after a failure, the threads must be unwound while the runtime exists.
                simulated_thread::kill(&machine);
                outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
        });
    });
    assert!(grants >= 10 * runs, "only {grants} grants in {runs} runs");
}
