//! The property test. Each seed has a period of faults, a contest for one lock, and a crowd.

use std::time::Duration;

use super::super::{AcquireId, LockRequest, Requester, Takeover};
use super::promises::CallId;
use super::world::{Fate, ProcessId, World};
use super::{key, request};
use crate::base::{Key, Rng, SeededRng, Status};
use crate::ledger::{LockMode, Params};
use crate::node::options::{LockOptions, Renew};
use crate::sweep::sweep;

const PROCESSES: usize = 3;
/// Room for the slots of all processes, but not for a crowd.
const WAITERS_PER_KEY: u32 = 200;
const CROWD: usize = 250;
const SEMAPHORE: LockMode = LockMode::Semaphore { units: 1, limit: 2 };
const FAULTS: [Fate; 5] = [
    Fate::IsLost,
    Fate::IsDelayed,
    Fate::LosesItsResponse,
    Fate::IsRepeated,
    Fate::IsAcknowledgedOnly,
];

struct Run {
    world: World,
    rng: SeededRng,
    /// The processes that have neither crashed nor closed their sessions.
    live: Vec<ProcessId>,
    waits: Vec<(ProcessId, AcquireId)>,
}

impl Run {
    fn index(&mut self, len: usize) -> usize {
        self.rng.below(len as u64) as usize
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())].clone()
    }

    fn random_options(&mut self, mode: LockMode) -> LockOptions {
        LockOptions {
            mode,
            ttl: Duration::from_millis(self.pick(&[1_000, 3_000, 3_000])),
            metadata: self.pick(&["", "", "x", "y"]).into(),
            ..LockOptions::default()
        }
    }

    fn random_request(&mut self) -> LockRequest {
        let timeout_ms = self.pick(&[None, None, Some(0), Some(1), Some(40), Some(2_000)]);
        let mode = self.pick(&[LockMode::Exclusive, LockMode::Exclusive, LockMode::Shared]);
        let mut options = self.random_options(mode);
        options.renew = self.pick(&[Renew::Auto, Renew::Auto, Renew::Auto, Renew::Manual]);
        let single = request(&key(self.pick(&["a", "a", "b"])), &options, timeout_ms);
        match self.rng.below(12) {
            0 => LockRequest { keys: vec![key("a"), key("b")], ..single },
            1 => LockRequest { outlasts_outages: false, ..single },
            2 | 3 => request(&key("s"), &LockOptions { mode: SEMAPHORE, ..options }, timeout_ms),
            4 => LockRequest {
                requester: Requester::Gate,
                outlasts_outages: false,
                ..request(&key("gate"), &self.random_options(LockMode::Exclusive), None)
            },
            _ => single,
        }
    }

    /// Replaces a process, which either closes its session, or crashes and is taken over.
    fn restart(&mut self) {
        let index = self.index(PROCESSES);
        let (old, keep_locks) = (self.live[index], self.rng.below(2) == 0);
        let secret = self.world.processes[old].holder.secret().filter(|_| self.rng.below(2) == 0);
        if secret.is_some() {
            self.world.processes[old].is_gone = true;
            self.world.promises.forget(old);
        } else {
            let call = self.world.promises.begin_request(old);
            self.world.step(old, |holder, step| holder.close(step, call));
        }
        let takeover =
            secret.map(|secret| Takeover { secret, keep_locks, predecessor_exited: true });
        self.live[index] = self.world.start_process(takeover);
    }

    /// Does one random thing. One delivery in `fault_odds` meets a fault.
    fn act(&mut self, fault_odds: u64) {
        let (held, parked) = (self.world.promises.held.len(), self.world.parked.len());
        match self.rng.below(1_000) {
            0..90 if self.waits.len() < 60 => {
                let (index, request) = (self.index(PROCESSES), self.random_request());
                let process = self.live[index];
                self.waits.push((process, self.world.acquire(process, request).1));
            }
            90..120 if !self.waits.is_empty() => {
                let index = self.index(self.waits.len());
                let (process, wait) = self.waits.swap_remove(index);
                if !self.world.processes[process].is_gone {
                    let error = Status::Cancelled.into();
                    self.world.step(process, |holder, step| holder.fail_wait(step, wait, error));
                }
            }
            120..160 if held > 0 => {
                let (index, has_caller) = (self.index(held), self.rng.below(2) == 0);
                self.world.release(index, has_caller);
            }
            160..200 if held > 0 => {
                let index = self.index(held);
                self.world.annotate(index);
            }
            200..205 if parked > 0 => {
                let index = self.index(parked);
                self.world.break_wait(index);
            }
            205..208 => {
                let key = key(self.pick(&["a", "b", "s"]));
                self.world.force_release(&key);
            }
            208..210 => self.restart(),
            210..213 => {
                let ms = self.rng.below(4_000);
                self.world.advance(ms);
            }
            213..230 if held > 0 => {
                let (index, delay_ms) = (self.index(held), self.rng.below(1_500));
                let grant = &self.world.promises.held[index];
                if self.world.processes[grant.process].grants.ttl_ns(grant.token).is_none() {
                    self.world.release_after(index, delay_ms);
                }
            }
            230..240 if !self.world.promises.delayed.is_empty() => {
                let (grant, _, due_ms) = self.world.promises.delayed[0].clone();
                if !self.world.processes[grant.process].is_gone && self.world.now_ms < due_ms {
                    self.world.renew(grant, 2_500);
                }
            }
            300.. if !self.world.network.is_empty() => {
                // Most messages keep their order, so that the sessions make progress.
                let reach = self.pick(&[2, usize::MAX]).min(self.world.network.len());
                let (index, fault) = (self.index(reach), self.pick(&FAULTS));
                let is_faulty = self.rng.below(fault_odds) == 0;
                self.world.deliver(index, if is_faulty { fault } else { Fate::Arrives });
            }
            _ => {
                let ms = self.rng.below(30);
                self.world.advance(ms);
            }
        }
    }

    /// Releases each grant as it comes, until every call has ended and nothing remains.
    fn settle(&mut self) {
        let world = &mut self.world;
        // An inherited lock is reserved for a minute, and an audit must then find it.
        let end_ms = world.now_ms + 120_000;
        loop {
            world.deliver_all();
            if !world.promises.held.is_empty() {
                world.release(0, false);
                continue;
            }
            let locks = world.ledger.locks(b"", None, 10);
            let is_idle =
                world.processes.iter().all(|process| process.is_gone || process.is_idle());
            if is_idle && locks.is_empty() && !world.promises.has_open_calls() {
                return;
            }
            assert!(world.now_ms < end_ms, "nothing remains (idle: {is_idle}): {locks:#?}");
            world.advance(100);
        }
    }

    /// Lets all processes compete for one lock. The waits of the first time out sooner than anyone
    /// releases it, but they overlap, so that this process wants the lock all the time.
    fn compete(&mut self, key: &Key) {
        let (hold_ms, timeout_ms) = (100 + 10 * self.rng.below(10), 40 + 10 * self.rng.below(4));
        let mut patient: Vec<Option<CallId>> = vec![None; PROCESSES];
        let (mut turns, mut release_ms) = ([0; PROCESSES], None);
        for tick in 0..hold_ms * 4 * PROCESSES as u64 / 10 {
            for (index, last_call) in patient.iter_mut().enumerate() {
                let (process, options) =
                    (self.live[index], self.random_options(LockMode::Exclusive));
                let results = &self.world.promises.results;
                if index == 0 && tick % 2 == 0 {
                    self.world.acquire(process, request(key, &options, Some(timeout_ms)));
                } else if index > 0 && last_call.is_none_or(|c| results.contains_key(&c)) {
                    *last_call = Some(self.world.acquire(process, request(key, &options, None)).0);
                }
            }
            self.world.run_for(10, 10);
            let Some(grant) = self.world.promises.held.first() else { continue };
            if self.world.now_ms >= *release_ms.get_or_insert(self.world.now_ms + hold_ms) {
                turns[self.live.iter().position(|id| *id == grant.process).unwrap()] += 1;
                self.world.release(0, false);
                release_ms = None;
            }
        }
        assert!(turns.iter().all(|turns| *turns >= 2), "every session gets its turn: {turns:?}");
    }

    /// Lets more calls wait for a busy lock than the ledger's queue can hold.
    fn crowd(&mut self, key: &Key) {
        let mode = self.pick(&[LockMode::Exclusive, LockMode::Shared, SEMAPHORE]);
        let first = if mode == SEMAPHORE { mode } else { LockMode::Exclusive };
        let mut calls = Vec::new();
        for index in 0..CROWD {
            let options = self.random_options(if index == 0 { first } else { mode });
            let process = self.live[index % PROCESSES];
            calls.push(self.world.acquire(process, request(key, &options, None)).0);
        }
        self.settle();
        assert!(calls.iter().all(|call| self.world.promises.results[call].is_ok()));
    }
}

#[test]
fn holders_keep_their_promises_whatever_the_order_of_inputs() {
    sweep(0..150, |seed| {
        let params = Params { max_waiters_per_key: WAITERS_PER_KEY, ..Params::for_seed(seed) };
        let mut world = World::new(params);
        let live = (0..PROCESSES).map(|_| world.start_process(None)).collect();
        let mut run = Run { world, rng: SeededRng::new(seed), live, waits: Vec::new() };
        let fault_odds = run.pick(&[3, 10, 50]);
        (0..1_500).for_each(|_| run.act(fault_odds));
        run.settle();
        if seed % 4 == 0 {
            run.compete(&key("a"));
            run.settle();
        }
        if seed % 16 == 1 {
            run.crowd(&key("b"));
        }
    });
}
