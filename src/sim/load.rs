//! The simulated workload: host application code on each node, and clients that send requests to
//! any member.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::history::Line;
use super::host::{OFFICE, OFFICE_TTL, TIMEOUT, Up};
use super::world::{Believed, World};
use crate::base::{Key, Result, Rng, SeededRng, SessionId, Status, Token};
use crate::gate::Verdict;
use crate::ledger::schedules::OrchOp;
use crate::ledger::{self, Op, Outcome, Refusal, Request, Spec};
use crate::node::{LockMode, LockOptions};

/// Contended locks: two exclusive locks, a read-write lock, a semaphore of three units, and a
/// reentrant lock.
pub const KEYS: [&str; 5] = ["a", "b", "shared", "permits", "reentrant"];
/// Locks that are held for the whole run, to check durability.
pub const KEPT: [&str; 3] = ["kept-0", "kept-1", "kept-2"];
const TTL: Duration = Duration::from_millis(2_000);
/// Lock TTL. Shorter than an idle session's renewal interval, and shorter than most waits.
const SHORT_TTL: Duration = Duration::from_millis(600);

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Picks a random lock and acquire options, and builds the matching history line.
fn choose(world: &World, rng: &mut SeededRng) -> (&'static str, LockOptions, Line) {
    let name = KEYS[rng.below(KEYS.len() as u64) as usize];
    let shared = name == "shared" && rng.below(4) != 0;
    let count = 1 + rng.below(2) as u32;
    let ttl = if rng.below(3) == 0 { SHORT_TTL } else { TTL };
    let mode = match name {
        "permits" => LockMode::Permits { count, limit: 3 },
        _ if shared => LockMode::Shared,
        _ => LockMode::Exclusive,
    };
    let permits = name == "permits";
    let line = Line {
        key: name.to_owned(),
        op: "acquire".to_owned(),
        mode: Some(
            if permits {
                "permits"
            } else if shared {
                "shared"
            } else {
                "exclusive"
            }
            .to_owned(),
        ),
        count: permits.then_some(count),
        limit: permits.then_some(3),
        // With unbounded clock error, the lease may expire at any time.
        ttl: if world.calm { ttl.as_nanos() as u64 } else { 0 },
        ..Line::default()
    };
    (name, LockOptions { mode, ttl, ..LockOptions::default() }, line)
}

/// Host workload: repeatedly acquires a lock in the node's session, holds it, and releases it.
pub async fn holder(world: Arc<World>, up: Arc<Up>, number: u32, mut rng: SeededRng) {
    let session = up.node.session();
    while !world.is_over() {
        sleep(ms(rng.below(120))).await;
        let (name, mut options, line) = choose(&world, &mut rng);
        if name == "reentrant" {
            options.owner = u64::from(number) + 1;
        }
        let wait = if rng.below(3) == 0 { Duration::ZERO } else { ms(200 + rng.below(1_500)) };
        let (by, told) =
            (format!("{}/{}", up.name, session.id().0), world.judge.lock().unwrap().told());
        let at = world.asked(Line { by: by.clone(), ..line });
        let (tell, answer) = oneshot::channel();
        let ttl = options.ttl;
        let (caller, holder, counts) = (up.clone(), session.clone(), world.counts.clone());
        let done = Box::new(move |result: Result<Token>| {
            if let Ok(token) = result {
                let left = holder.remaining(name.as_bytes(), token);
                if caller.lives() && caller.has_run() {
                    assert!(
                        2 * left >= ttl,
                        "I-37: {} received {name} ({token}) with only {left:?} of {ttl:?}",
                        caller.name
                    );
                    counts.done("grant TTL checked");
                }
            }
            drop(tell.send(result));
        });
        if session.submit_acquire(name.as_bytes(), &options, Some(wait), done).is_err() {
            world.undone(at);
            sleep(ms(20)).await;
            continue;
        }
        let Ok(answer) = answer.await else { return };
        match answer {
            Ok(token) => {
                world.answered(at, |line| {
                    (line.result, line.token) = ("granted".to_owned(), Some(token.0))
                });
                world.counts.done("granted");
                if options.owner != 0 && session.believes(token) {
                    let nested = session.try_acquire_token(name.as_bytes(), &options);
                    assert_eq!(nested.ok(), Some(token), "the owner cannot reenter {name}");
                    session.release_later(name.as_bytes(), token);
                }
                hold(&world, &up, &session, name, token, &by, told, &mut rng).await;
            }
            Err(error) => {
                world.trace.note(format_args!("{by} {name} {error}"));
                match error.status() {
                    Status::Busy => world.answered(at, |line| line.result = "refused".to_owned()),
                    Status::Timeout | Status::Cancelled => world.undone(at),
                    _ => {}
                }
                world.counts.done("not granted");
                sleep(ms(1 + rng.below(20))).await;
            }
        }
    }
}

#[allow(clippy::too_many_arguments)]
async fn hold(
    world: &World,
    up: &Arc<Up>,
    session: &crate::node::Session,
    name: &'static str,
    token: Token,
    by: &str,
    told: u64,
    rng: &mut SeededRng,
) {
    let believed = Believed { up: up.clone(), session: session.clone(), key: name };
    world.believed.lock().unwrap().insert(token.0, believed);
    world.judge.lock().unwrap().granted(token.0, told);
    // Sometimes hold the lock for longer than its TTL, so that some holders see it expire.
    let looks = if rng.below(20) == 0 { 300 } else { 1 + rng.below(4) };
    for _ in 0..looks {
        sleep(ms(rng.below(40))).await;
        if world.calm && session.believes(token) {
            world.saw(Line {
                key: name.to_owned(),
                by: by.to_owned(),
                op: "held".to_owned(),
                token: Some(token.0),
                ..Line::default()
            });
        } else if looks > 4 {
            world.counts.done("grant expired locally");
            break;
        }
    }
    world.believed.lock().unwrap().remove(&token.0);
    // Retry until the release is known to have succeeded.
    while session.id().0 != 0 {
        let line = Line {
            key: name.to_owned(),
            by: by.to_owned(),
            op: "release".to_owned(),
            token: Some(token.0),
            ..Line::default()
        };
        let at = world.asked(line);
        let (tell, answer) = oneshot::channel();
        if session
            .submit_release(name.as_bytes(), token, Box::new(move |r| drop(tell.send(r))))
            .is_err()
        {
            return world.undone(at);
        }
        match answer.await {
            // Successful releases are recorded with an unknown outcome. A release may be
            // acknowledged before it is durable and resent if it is lost, so it may take effect
            // after its response.
            Ok(Ok(())) => return world.counts.done("released"),
            Ok(Err(error)) if error.status() == Status::NotHolder => {
                return world.answered(at, |line| line.result = "stale".to_owned());
            }
            _ => sleep(ms(20)).await,
        }
    }
}

/// Host workload: repeatedly writes through the node's gate.
pub async fn writer(world: Arc<World>, up: Arc<Up>, mut rng: SeededRng) {
    while !world.is_over() {
        let Ok(permit) = up.gate.enter() else {
            sleep(ms(1 + rng.below(25))).await;
            continue;
        };
        let epoch = permit.epoch();
        world.enters(&up.name, epoch);
        // Sometimes a write outlasts the lease.
        let takes = if rng.below(40) == 0 { rng.below(3_000) } else { rng.below(30) };
        sleep(ms(takes)).await;
        let commits = rng.below(3) != 0 || permit.precommit() == Verdict::Held;
        world.leaves(&up.name, epoch);
        if commits {
            match permit.finish() {
                Verdict::Held => {
                    world.counts.margin(up.gate.status().least_margin_us);
                    world.judge.lock().unwrap().written(&world, epoch, &up.name);
                }
                Verdict::Uncertain => world.counts.done("uncertain write"),
            }
        } else {
            drop(permit);
            world.counts.done("write aborted");
        }
        if rng.below(150) == 0 && up.gate.reset().is_ok() {
            world.counts.done("lease released");
            sleep(ms(rng.below(300))).await;
            drop(up.gate.hold(OFFICE.as_bytes(), OFFICE_TTL));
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

    fn pick(&mut self) -> Option<Arc<Up>> {
        let living: Vec<_> = self.world.processes().into_iter().filter(|up| up.lives()).collect();
        living.get(self.rng.below(living.len() as u64) as usize).cloned()
    }

    async fn once(&mut self, seq: u64, op: &Op) -> Option<Result<Outcome>> {
        let up = self.pick()?;
        let (tell, told) = oneshot::channel();
        let request = Request { session: self.session, seq, op: op.clone() };
        up.machine.enter(|| {
            up.access.submit_early(request, TIMEOUT, Box::new(move |r| drop(tell.send(r))))
        });
        timeout(TIMEOUT + ms(500), told).await.ok()?.ok()
    }

    /// Sends a request with a fixed sequence number until it gets a response, up to `times` times.
    async fn ask(&mut self, times: u32, seq: u64, op: Op) -> Option<Outcome> {
        for _ in 0..times {
            if let Some(Ok(outcome)) = self.once(seq, &op).await {
                self.world.counts.done("response received");
                return Some(outcome);
            }
            sleep(ms(10)).await;
        }
        None
    }

    /// Opens a session, retrying indefinitely.
    pub async fn open(&mut self, ttl_ms: u32) {
        (self.session, self.seq) = (SessionId(0), 0);
        let op = Op::OpenSession {
            nonce: self.rng.next_u128(),
            name: format!("client{}", self.number),
            ttl_ms,
        };
        loop {
            if let Some(Outcome::Session { id, .. }) = self.ask(1, 0, op.clone()).await {
                self.session = id;
                return;
            }
        }
    }

    /// Like [`Client::takes`], for an orchestrator operation.
    pub async fn asks(&mut self, op: OrchOp) -> Outcome {
        self.takes(Op::from(op)).await
    }

    /// Retries an operation until it gets a response. Panics after 1,000 attempts.
    pub async fn takes(&mut self, op: Op) -> Outcome {
        let seq = self.number();
        match self.ask(1_000, seq, op).await {
            Some(outcome) => outcome,
            None => panic!("no member responded"),
        }
    }

    fn number(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }

    /// Acquires a free lock for the rest of the run, and returns its token.
    pub async fn keep(&mut self, name: &str) -> u64 {
        let (seq, spec) = (
            self.number(),
            Spec { ttl_ms: 600_000, renew: ledger::RenewalMode::Manual, ..Spec::default() },
        );
        let op =
            Op::Acquire { key: Key::new(name.as_bytes()).unwrap(), spec, wait_ms: None, req: seq };
        match self.ask(1_000, seq, op).await {
            Some(Outcome::Granted { token, .. }) => token.0,
            other => panic!("cannot acquire {name}: {other:?}"),
        }
    }

    /// Polls for up to `wait` to acquire and release a lock. Returns whether it succeeded. Used
    /// after the workload has stopped.
    pub async fn free(&mut self, name: &str, wait: Duration) -> bool {
        let until = self.world.trace.now() + wait.as_nanos() as u64;
        let key = Key::new(name.as_bytes()).unwrap();
        while self.world.trace.now() < until {
            let seq = self.number();
            let spec = match name {
                "permits" => {
                    Spec { mode: LockMode::Permits { count: 3, limit: 3 }, ..Spec::default() }
                }
                _ => Spec::default(),
            };
            let op = Op::Acquire { key: key.clone(), spec, wait_ms: None, req: seq };
            if let Some(Outcome::Granted { token, .. }) = self.ask(20, seq, op).await {
                let seq = self.number();
                self.ask(20, seq, Op::Release { key, token }).await;
                return true;
            }
            sleep(ms(20)).await;
        }
        false
    }

    pub async fn run(mut self) {
        self.open(60_000).await;
        while !self.world.is_over() {
            sleep(ms(self.rng.below(120))).await;
            if self.rng.below(3) == 0 {
                self.read().await;
            } else {
                self.work().await;
            }
        }
    }

    /// Performs a linearizable read of a lock's first holder on a random member.
    async fn read(&mut self) {
        let Some(up) = self.pick() else { return sleep(ms(10)).await };
        let name = KEYS[self.rng.below(KEYS.len() as u64) as usize];
        let key = Key::new(name.as_bytes()).unwrap();
        let at = self.world.asked(Line {
            key: name.to_owned(),
            by: self.name(),
            op: "holder".to_owned(),
            ..Line::default()
        });
        let access = up.access.clone();
        let reading = up.machine.run(async move {
            access.read(|l| l.lock(&key).and_then(|l| l.holders.first().map(|h| h.token.0))).await
        });
        match timeout(2 * TIMEOUT, reading).await {
            Ok(Ok(token)) => {
                self.world.counts.done("read");
                self.world
                    .answered(at, |line| (line.result, line.token) = ("read".to_owned(), token));
            }
            _ => {
                self.world.undone(at);
                sleep(ms(10)).await;
            }
        }
    }

    fn name(&self) -> String {
        format!("client{}/{}", self.number, self.session.0)
    }

    async fn work(&mut self) {
        let world = self.world.clone();
        let (name, options, line) = choose(&world, &mut self.rng);
        let key = Key::new(name.as_bytes()).unwrap();
        let spec = Spec {
            mode: options.mode,
            ttl_ms: options.ttl.as_millis() as u32,
            renew: ledger::RenewalMode::Manual,
            ..Spec::default()
        };
        let (seq, told, ttl) = (self.number(), world.judge.lock().unwrap().told(), line.ttl);
        let at = world.asked(Line { by: self.name(), ..line });
        let op = Op::Acquire { key: key.clone(), spec, wait_ms: None, req: seq };
        let token = match self.ask(3, seq, op.clone()).await {
            Some(Outcome::Granted { token, .. }) => token,
            Some(Outcome::Held(_)) => {
                return world.answered(at, |line| line.result = "refused".to_owned());
            }
            Some(Outcome::Refused(Refusal::NoSession)) => return self.open(60_000).await,
            Some(other) => panic!("{name}: {other:?}"),
            None => return,
        };
        world
            .answered(at, |line| (line.result, line.token) = ("granted".to_owned(), Some(token.0)));
        world.counts.done("granted");
        world.judge.lock().unwrap().granted(token.0, told);
        // Resend the request as if the response had been lost. It must return the same token.
        if self.rng.below(4) == 0
            && let Some(again) = self.ask(1, seq, op).await
        {
            let same = matches!(again, Outcome::Granted { token: t, .. } if t == token);
            assert!(
                same,
                "I-10: request {seq} of {} returned {token}, but its retry returned {again:?}",
                self.name()
            );
            world.counts.done("request retried");
        }
        sleep(ms(self.rng.below(60))).await;
        let about = Line {
            key: name.to_owned(),
            by: self.name(),
            token: Some(token.0),
            ttl,
            ..Line::default()
        };
        if self.rng.below(3) == 0 {
            let (seq, at) =
                (self.number(), world.asked(Line { op: "renew".to_owned(), ..about.clone() }));
            match self
                .ask(3, seq, Op::Renew { key: key.clone(), token, ttl_ms: TTL.as_millis() as u32 })
                .await
            {
                Some(Outcome::Renewed { .. }) => {
                    world.answered(at, |line| line.result = "held".to_owned())
                }
                Some(Outcome::NotHolder { .. }) => {
                    world.answered(at, |line| line.result = "stale".to_owned())
                }
                _ => world.undone(at),
            }
            sleep(ms(self.rng.below(60))).await;
        }
        // Sometimes abandon the grant and let it expire.
        if self.rng.below(8) == 0 {
            return world.counts.done("abandoned");
        }
        let (seq, at) = (self.number(), world.asked(Line { op: "release".to_owned(), ..about }));
        match self.ask(3, seq, Op::Release { key, token }).await {
            Some(Outcome::Released) => world.counts.done("released"),
            Some(Outcome::NotHolder { .. }) => {
                world.answered(at, |line| line.result = "stale".to_owned())
            }
            _ => {}
        }
    }
}
