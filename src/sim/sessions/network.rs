//! A ledger behind a network that loses, delays, repeats and reorders requests. A request stays on
//! its way after its caller has timed out.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::simulated_machine::SimulatedMachine;
use crate::base::sync::lock;
use crate::base::{Key, Result, Rng, SeededRng, SessionId, Status, Token};
use crate::engine::{
    Backend, Completion, EngineKind, EventSink, KeyWatch, LedgerReader, LocalRead, MemoryEngine,
};
use crate::ledger::{Event, KeyPattern, LockView, Op, Outcome, Query, QueryResult, Request};

const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
pub const DELAY_MAX: Duration = Duration::from_secs(6);

/// Decides how long each message takes.
pub struct Network {
    pub machine: SimulatedMachine,
    pub rng: Mutex<SeededRng>,
    /// The percentage of messages that are slow, and of requests that are lost or repeated.
    pub fault_percent: AtomicU64,
}

impl Network {
    fn is_faulty(&self) -> bool {
        lock(&self.rng).below(100) < self.fault_percent.load(Relaxed)
    }

    fn after(&self, delay: Duration, action: impl FnOnce() + Send + 'static) {
        self.machine.spawn(async move {
            tokio::time::sleep(delay).await;
            action();
        });
    }

    fn send(&self, deliver: impl FnOnce() + Send + 'static) {
        let limit = if self.is_faulty() { DELAY_MAX } else { Duration::from_millis(20) };
        let halvings = lock(&self.rng).below(5);
        let delay = lock(&self.rng).jitter(limit / (1 << halvings));
        self.after(delay, deliver);
    }
}

/// Passes the ledger's events through the network.
pub struct RemoteSink(pub Arc<Network>, pub Arc<dyn EventSink>);

impl EventSink for RemoteSink {
    fn event(&self, event: Event) {
        let sink = self.1.clone();
        self.0.send(move || sink.event(event));
    }

    fn earlier_deadline(&self) {
        self.1.earlier_deadline();
    }
}

/// For each key, the tokens that an operator has taken away.
pub type ForcedTokens = Mutex<BTreeMap<Key, Vec<Token>>>;

pub struct RemoteLedger {
    pub network: Arc<Network>,
    pub ledger: Arc<MemoryEngine>,
    pub forced: Arc<ForcedTokens>,
    pub last_seq: AtomicU64,
}

/// A caller that waits for the first response to any copy of its request.
struct Call {
    done: Mutex<Option<Completion>>,
    /// Set if the request has joined a lock's queue, where it has no timeout.
    is_queued: AtomicBool,
}

impl Call {
    fn finish(&self, result: Result<Outcome>) {
        let done = lock(&self.done).take();
        if let Some(done) = done {
            done(result);
        }
    }
}

impl RemoteLedger {
    fn send_copy(&self, request: Request, call: Arc<Call>) {
        let (network, ledger) = (self.network.clone(), self.ledger.clone());
        self.network.send(move || {
            let (has_result, caller) = (Arc::new(AtomicBool::new(false)), call.clone());
            let flag = has_result.clone();
            let respond = move |result| {
                flag.store(true, Relaxed);
                network.send(move || caller.finish(result));
            };
            ledger.submit(&request, Box::new(respond));
            call.is_queued.fetch_or(!has_result.load(Relaxed), Relaxed);
        });
    }
}

impl std::fmt::Debug for RemoteLedger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.ledger.fmt(f)
    }
}

impl LedgerReader for RemoteLedger {
    fn query(&self, query: Query) -> Result<QueryResult> {
        self.ledger.query(query)
    }
}

impl Backend for RemoteLedger {
    fn kind(&self) -> EngineKind {
        EngineKind::Standalone
    }

    fn next_seq(&self, _: SessionId) -> u64 {
        self.last_seq.fetch_add(1, Relaxed) + 1
    }

    fn submit(&self, request: &Request, done: Completion) {
        // Only those who hold the lock now may lose it, however late the request arrives.
        if let Op::ForceRelease { key, .. } | Op::ForceReleaseUpTo { key, .. } = &request.op {
            let holders = self.ledger.lock(key).unwrap().into_iter().flat_map(|lock| lock.holders);
            lock(&self.forced).entry(key.clone()).or_default().extend(holders.map(|h| h.token));
        }
        // A client numbers what it could not otherwise repeat.
        let mut request = request.clone();
        if request.session.0 != 0 && !request.is_idempotent() {
            request.seq = self.next_seq(request.session);
        }
        let call = Arc::new(Call { done: Mutex::new(Some(done)), is_queued: false.into() });
        let is_lost = self.network.is_faulty() && self.network.is_faulty();
        let is_repeated = request.is_idempotent() && self.network.is_faulty();
        for _ in 0..u8::from(!is_lost) + u8::from(is_repeated) {
            self.send_copy(request.clone(), call.clone());
        }
        self.network.after(REQUEST_TIMEOUT, move || {
            if !call.is_queued.load(Relaxed) {
                call.finish(Err(Status::Unavailable.into()));
            }
        });
    }

    fn tick(&self) -> Result<()> {
        self.ledger.tick()
    }

    fn next_tick(&self) -> Option<Duration> {
        self.ledger.next_tick()
    }

    fn close(&self) {
        self.ledger.close();
    }

    fn lock_local(&self, key: &Key) -> Result<LocalRead<Option<LockView>>> {
        self.ledger.lock_local(key)
    }

    fn watch(&self, pattern: KeyPattern) -> Result<KeyWatch> {
        self.ledger.watch(pattern)
    }
}
