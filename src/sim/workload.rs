//! The simulated workload: host application code on each node, and clients that send requests to
//! any member.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::history::HistoryRecord;
use super::host::{LEASE_KEY, LEASE_TTL, NodeProcess, REQUEST_TIMEOUT};
use super::world::{HeldGrant, World};
use crate::base::{Key, Result, Rng, SeededRng, SessionId, Status, Token};
use crate::gate::Verdict;
use crate::ledger::schedules::OrchOp;
use crate::ledger::{self, Op, Outcome, Rejection, Request, Spec};
use crate::node::{LockMode, LockOptions};

/// Contended locks: two exclusive locks, a read-write lock, a semaphore of three units, and a
/// reentrant lock.
pub const CONTENDED_KEYS: [&str; 5] = ["a", "b", "shared", "semaphore", "reentrant"];
/// Locks that are held for the whole run, to check durability.
pub const DURABLE_KEYS: [&str; 3] = ["kept-0", "kept-1", "kept-2"];
const TTL: Duration = Duration::from_millis(2_000);
/// The TTL that a third of the acquisitions use instead of `TTL`. `SHORT_TTL` is shorter than the
/// renewal interval of a session without locks, so a grant with this TTL survives only if its
/// session starts to renew more often. `SHORT_TTL` is also shorter than most wait timeouts, so a
/// request can wait for longer than its TTL.
const SHORT_TTL: Duration = Duration::from_millis(600);

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Picks a random lock and acquire options. Also returns a record of the call for the history.
fn random_acquire(
    world: &World,
    rng: &mut SeededRng,
) -> (&'static str, LockOptions, HistoryRecord) {
    let name = CONTENDED_KEYS[rng.below(CONTENDED_KEYS.len() as u64) as usize];
    let shared = name == "shared" && rng.below(4) != 0;
    let units = 1 + rng.below(2) as u32;
    let ttl = if rng.below(3) == 0 { SHORT_TTL } else { TTL };
    let mode = match name {
        "semaphore" => LockMode::Semaphore { units, limit: 3 },
        _ if shared => LockMode::Shared,
        _ => LockMode::Exclusive,
    };
    let is_semaphore = name == "semaphore";
    let line = HistoryRecord {
        key: name.to_owned(),
        op: "acquire".to_owned(),
        mode: Some(
            if is_semaphore {
                "semaphore"
            } else if shared {
                "shared"
            } else {
                "exclusive"
            }
            .to_owned(),
        ),
        units: is_semaphore.then_some(units),
        limit: is_semaphore.then_some(3),
        // With unbounded clock error, the lease may expire at any time, which a TTL of 0 expresses.
        ttl: if world.bounded_drift { ttl.as_nanos() as u64 } else { 0 },
        ..HistoryRecord::default()
    };
    (name, LockOptions { mode, ttl, ..LockOptions::default() }, line)
}

/// Host workload: repeatedly acquires a lock in the node's session, holds it, and releases it.
pub async fn run_lock_holder(
    world: Arc<World>,
    process: Arc<NodeProcess>,
    number: u32,
    mut rng: SeededRng,
) {
    let session = process.node.session();
    while !world.is_stopped() {
        sleep(ms(rng.below(120))).await;
        let (name, mut options, line) = random_acquire(&world, &mut rng);
        if name == "reentrant" {
            options.owner = u64::from(number) + 1;
        }
        let wait = if rng.below(3) == 0 { Duration::ZERO } else { ms(200 + rng.below(1_500)) };
        let (session_name, max_token) = (
            format!("{}/{}", process.name, session.id().0),
            world.invariants.lock().unwrap().max_token(),
        );
        let history_index = world.record_call(HistoryRecord { by: session_name.clone(), ..line });
        let (sender, response) = oneshot::channel();
        let ttl = options.ttl;
        let (caller, holder, counts) = (process.clone(), session.clone(), world.counts.clone());
        let done = Box::new(move |result: Result<Token>| {
            if let Ok(token) = result {
                let remaining = holder.remaining(name.as_bytes(), token);
                if caller.is_alive() && caller.is_running_steadily() {
                    assert!(
                        2 * remaining >= ttl,
                        "{} received lock {name} (token {token}) with less than half of its \
                         TTL left: {remaining:?} of {ttl:?}",
                        caller.name
                    );
                    counts.record("grant TTL checked");
                }
            }
            drop(sender.send(result));
        });
        // A retry would hide an attempt with an unknown outcome from the history. The deployment
        // simulator covers retries.
        if session.submit_attempt(name.as_bytes(), &options, Some(wait), done).is_err() {
            world.discard_call(history_index);
            sleep(ms(20)).await;
            continue;
        }
        let Ok(response) = response.await else { return };
        match response {
            Ok(token) => {
                world.record_response(history_index, |line| {
                    (line.result, line.token) = ("granted".to_owned(), Some(token.0))
                });
                world.counts.record("granted");
                if options.owner != 0 && session.is_held_locally(token) {
                    let nested = session.try_acquire_token(name.as_bytes(), &options);
                    assert_eq!(nested.ok(), Some(token), "the owner cannot reenter {name}");
                    session.release_later(name.as_bytes(), token);
                }
                hold(&world, &process, &session, name, token, &session_name, max_token, &mut rng)
                    .await;
            }
            Err(error) => {
                world.trace.record(format_args!("{session_name} {name} {error}"));
                match error.status() {
                    Status::Busy => world
                        .record_response(history_index, |line| line.result = "rejected".to_owned()),
                    Status::Timeout | Status::Cancelled => world.discard_call(history_index),
                    _ => {}
                }
                world.counts.record("not granted");
                sleep(ms(1 + rng.below(20))).await;
            }
        }
    }
}

#[allow(clippy::too_many_arguments)]
async fn hold(
    world: &World,
    process: &Arc<NodeProcess>,
    session: &crate::node::Session,
    name: &'static str,
    token: Token,
    session_name: &str,
    max_token: u64,
    rng: &mut SeededRng,
) {
    let grant = HeldGrant { process: process.clone(), session: session.clone(), key: name };
    world.held_grants.lock().unwrap().insert(token.0, grant);
    world.invariants.lock().unwrap().check_grant(token.0, max_token);
    // Sometimes hold the lock for longer than its TTL, so that the grant depends on renewals. If a
    // fault blocks the renewals, the holder sees the grant expire.
    let max_checks = if rng.below(20) == 0 { 300 } else { 1 + rng.below(4) };
    for _ in 0..max_checks {
        sleep(ms(rng.below(40))).await;
        if world.bounded_drift && session.is_held_locally(token) {
            world.record_held(HistoryRecord {
                key: name.to_owned(),
                by: session_name.to_owned(),
                op: "held".to_owned(),
                token: Some(token.0),
                ..HistoryRecord::default()
            });
        } else if max_checks > 4 {
            world.counts.record("grant expired locally");
            break;
        }
    }
    world.held_grants.lock().unwrap().remove(&token.0);
    // Retry until the release is known to have succeeded.
    while session.id().0 != 0 {
        let line = HistoryRecord {
            key: name.to_owned(),
            by: session_name.to_owned(),
            op: "release".to_owned(),
            token: Some(token.0),
            ..HistoryRecord::default()
        };
        let history_index = world.record_call(line);
        let (sender, response) = oneshot::channel();
        if session
            .submit_release(name.as_bytes(), token, Box::new(move |r| drop(sender.send(r))))
            .is_err()
        {
            return world.discard_call(history_index);
        }
        match response.await {
            // Leave the outcome in the history as unknown, even though the release succeeded. The
            // node may acknowledge a release before the release is durable. If the release is then
            // lost, the node resends it, so it may take effect after its response.
            Ok(Ok(())) => return world.counts.record("released"),
            Ok(Err(error)) if error.status() == Status::NotHolder => {
                return world
                    .record_response(history_index, |line| line.result = "stale".to_owned());
            }
            _ => sleep(ms(20)).await,
        }
    }
}

/// Host workload: repeatedly writes through the node's gate.
pub async fn run_gate_writer(world: Arc<World>, process: Arc<NodeProcess>, mut rng: SeededRng) {
    while !world.is_stopped() {
        let Ok(permit) = process.gate.enter() else {
            sleep(ms(1 + rng.below(25))).await;
            continue;
        };
        let epoch = permit.epoch();
        world.on_write_admitted(&process.name, epoch);
        // Sometimes a write outlasts the lease.
        let duration_ms = if rng.below(40) == 0 { rng.below(3_000) } else { rng.below(30) };
        sleep(ms(duration_ms)).await;
        let commits = rng.below(3) != 0 || permit.precommit() == Verdict::Held;
        world.on_write_finished(&process.name, epoch);
        if commits {
            match permit.finish() {
                Verdict::Held => {
                    world.counts.record_margin(process.gate.status().min_margin_us);
                    world.invariants.lock().unwrap().check_write(&world, epoch, &process.name);
                }
                Verdict::Uncertain => world.counts.record("uncertain write"),
            }
        } else {
            drop(permit);
            world.counts.record("write aborted");
        }
        if rng.below(150) == 0 && process.gate.reset().is_ok() {
            world.counts.record("lease released");
            sleep(ms(rng.below(300))).await;
            drop(process.gate.hold(LEASE_KEY.as_bytes(), LEASE_TTL));
        }
    }
}

/// A simulated client. It assigns sequence numbers to its requests, and retries each request on
/// random members until one responds.
pub struct Client {
    pub world: Arc<World>,
    pub rng: SeededRng,
    pub number: u64,
    session: SessionId,
    seq: u64,
}

impl Client {
    pub fn new(world: &Arc<World>, number: u64, rng: &mut SeededRng) -> Client {
        Client {
            world: world.clone(),
            rng: SeededRng::new(rng.next_u64()),
            number,
            session: SessionId(0),
            seq: 0,
        }
    }

    fn random_process(&mut self) -> Option<Arc<NodeProcess>> {
        let alive: Vec<_> =
            self.world.processes().into_iter().filter(|process| process.is_alive()).collect();
        alive.get(self.rng.below(alive.len() as u64) as usize).cloned()
    }

    async fn send_once(&mut self, seq: u64, op: &Op) -> Option<Result<Outcome>> {
        let process = self.random_process()?;
        let (sender, receiver) = oneshot::channel();
        let request = Request { session: self.session, seq, op: op.clone() };
        process.machine.enter(|| {
            process.consensus.submit_early(
                format!("session-{}", request.session.0).into(),
                None,
                request,
                REQUEST_TIMEOUT,
                Box::new(move |r| drop(sender.send(r))),
            )
        });
        timeout(REQUEST_TIMEOUT + ms(500), receiver).await.ok()?.ok()
    }

    /// Sends a request until a member responds, at most `max_attempts` times. Every attempt uses
    /// the sequence number `seq`.
    async fn send_with_retries(&mut self, max_attempts: u32, seq: u64, op: Op) -> Option<Outcome> {
        for _ in 0..max_attempts {
            if let Some(Ok(outcome)) = self.send_once(seq, &op).await {
                self.world.counts.record("response received");
                return Some(outcome);
            }
            sleep(ms(10)).await;
        }
        None
    }

    /// Opens a session, retrying indefinitely.
    pub async fn open_session(&mut self, ttl_ms: u32) {
        (self.session, self.seq) = (SessionId(0), 0);
        let op = Op::OpenSession {
            secret: self.rng.next_u128(),
            name: format!("client{}", self.number),
            ttl_ms,
        };
        loop {
            if let Some(Outcome::Session { id, .. }) =
                self.send_with_retries(1, 0, op.clone()).await
            {
                self.session = id;
                return;
            }
        }
    }

    /// Like [`Client::execute`], for an orchestrator operation.
    pub async fn execute_orchestrator_op(&mut self, op: OrchOp) -> Outcome {
        self.execute(Op::from(op)).await
    }

    /// Retries an operation until a member responds. Panics after 1,000 attempts.
    pub async fn execute(&mut self, op: Op) -> Outcome {
        let seq = self.next_seq();
        match self.send_with_retries(1_000, seq, op).await {
            Some(outcome) => outcome,
            None => panic!("no member responded"),
        }
    }

    fn next_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }

    /// Acquires a free lock for the rest of the run, and returns its token.
    pub async fn acquire_durable(&mut self, name: &str) -> u64 {
        let (seq, spec) = (
            self.next_seq(),
            Spec { ttl_ms: 600_000, renew: ledger::RenewalMode::Manual, ..Spec::default() },
        );
        let op =
            Op::Acquire { key: Key::new(name.as_bytes()).unwrap(), spec, wait_ms: None, req: seq };
        match self.send_with_retries(1_000, seq, op).await {
            Some(Outcome::Granted { token, .. }) => token.0,
            other => panic!("cannot acquire {name}: {other:?}"),
        }
    }

    /// Waits up to `wait` to acquire a lock, and releases the lock at once. Returns whether the
    /// lock was acquired. Used after the workload has stopped.
    pub async fn await_free(&mut self, name: &str, wait: Duration) -> bool {
        let deadline = self.world.trace.now() + wait.as_nanos() as u64;
        let key = Key::new(name.as_bytes()).unwrap();
        while self.world.trace.now() < deadline {
            let seq = self.next_seq();
            let spec = match name {
                "semaphore" => {
                    Spec { mode: LockMode::Semaphore { units: 3, limit: 3 }, ..Spec::default() }
                }
                _ => Spec::default(),
            };
            let op = Op::Acquire { key: key.clone(), spec, wait_ms: None, req: seq };
            if let Some(Outcome::Granted { token, .. }) = self.send_with_retries(20, seq, op).await
            {
                let seq = self.next_seq();
                self.send_with_retries(20, seq, Op::Release { key, token }).await;
                return true;
            }
            sleep(ms(20)).await;
        }
        false
    }

    pub async fn run(mut self) {
        self.open_session(60_000).await;
        while !self.world.is_stopped() {
            sleep(ms(self.rng.below(120))).await;
            if self.rng.below(3) == 0 {
                self.read().await;
            } else {
                self.acquire_and_release().await;
            }
        }
    }

    /// Performs a linearizable read of a lock's first holder on a random member.
    async fn read(&mut self) {
        let Some(process) = self.random_process() else { return sleep(ms(10)).await };
        let name = CONTENDED_KEYS[self.rng.below(CONTENDED_KEYS.len() as u64) as usize];
        let key = Key::new(name.as_bytes()).unwrap();
        let history_index = self.world.record_call(HistoryRecord {
            key: name.to_owned(),
            by: self.name(),
            op: "holder".to_owned(),
            ..HistoryRecord::default()
        });
        let consensus = process.consensus.clone();
        let reading = process.machine.run(async move {
            consensus.linearize().await?;
            consensus
                .read_local(|l| l.lock(&key).and_then(|l| l.holders.first().map(|h| h.token.0)))
        });
        match timeout(2 * REQUEST_TIMEOUT, reading).await {
            Ok(Ok(token)) => {
                self.world.counts.record("read");
                self.world.record_response(history_index, |line| {
                    (line.result, line.token) = ("read".to_owned(), token)
                });
            }
            _ => {
                self.world.discard_call(history_index);
                sleep(ms(10)).await;
            }
        }
    }

    fn name(&self) -> String {
        format!("client{}/{}", self.number, self.session.0)
    }

    async fn acquire_and_release(&mut self) {
        let world = self.world.clone();
        let (name, options, line) = random_acquire(&world, &mut self.rng);
        let key = Key::new(name.as_bytes()).unwrap();
        let spec = Spec {
            mode: options.mode,
            ttl_ms: options.ttl.as_millis() as u32,
            renew: ledger::RenewalMode::Manual,
            ..Spec::default()
        };
        let (seq, max_token, ttl) =
            (self.next_seq(), world.invariants.lock().unwrap().max_token(), line.ttl);
        let history_index = world.record_call(HistoryRecord { by: self.name(), ..line });
        let op = Op::Acquire { key: key.clone(), spec, wait_ms: None, req: seq };
        let token = match self.send_with_retries(3, seq, op.clone()).await {
            Some(Outcome::Granted { token, .. }) => token,
            Some(Outcome::Held(_)) => {
                return world
                    .record_response(history_index, |line| line.result = "rejected".to_owned());
            }
            Some(Outcome::Rejected(Rejection::NoSession)) => {
                return self.open_session(60_000).await;
            }
            Some(other) => panic!("{name}: {other:?}"),
            None => return,
        };
        world.record_response(history_index, |line| {
            (line.result, line.token) = ("granted".to_owned(), Some(token.0))
        });
        world.counts.record("granted");
        world.invariants.lock().unwrap().check_grant(token.0, max_token);
        // Resend the request as if the response had been lost. It must return the same token.
        if self.rng.below(4) == 0
            && let Some(retried) = self.send_with_retries(1, seq, op).await
        {
            let same = matches!(retried, Outcome::Granted { token: t, .. } if t == token);
            assert!(
                same,
                "request {seq} of {} got token {token}, but its retry got {retried:?}",
                self.name()
            );
            world.counts.record("request retried");
        }
        sleep(ms(self.rng.below(60))).await;
        let grant_record = HistoryRecord {
            key: name.to_owned(),
            by: self.name(),
            token: Some(token.0),
            ttl,
            ..HistoryRecord::default()
        };
        if self.rng.below(3) == 0 {
            let (seq, history_index) = (
                self.next_seq(),
                world.record_call(HistoryRecord { op: "renew".to_owned(), ..grant_record.clone() }),
            );
            match self
                .send_with_retries(
                    3,
                    seq,
                    Op::Renew { key: key.clone(), token, ttl_ms: TTL.as_millis() as u32 },
                )
                .await
            {
                Some(Outcome::Renewed { .. }) => {
                    world.record_response(history_index, |line| line.result = "held".to_owned())
                }
                Some(Outcome::NotHolder { .. }) => {
                    world.record_response(history_index, |line| line.result = "stale".to_owned())
                }
                _ => world.discard_call(history_index),
            }
            sleep(ms(self.rng.below(60))).await;
        }
        // Sometimes abandon the grant and let it expire.
        if self.rng.below(8) == 0 {
            return world.counts.record("abandoned");
        }
        let (seq, history_index) = (
            self.next_seq(),
            world.record_call(HistoryRecord { op: "release".to_owned(), ..grant_record }),
        );
        match self.send_with_retries(3, seq, Op::Release { key, token }).await {
            Some(Outcome::Released) => world.counts.record("released"),
            Some(Outcome::NotHolder { .. }) => {
                world.record_response(history_index, |line| line.result = "stale".to_owned())
            }
            _ => {}
        }
    }
}
