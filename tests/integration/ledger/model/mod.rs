//! A reference model of the ledger. It uses linear scans instead of indexes, timers and lazy
//! expiry, and defines the expected outcome of every operation.

mod ops;

use std::collections::{BTreeMap, BTreeSet};

use tenure::base::{Key, SessionId, Token};
use tenure::ledger::{
    Event, HolderView, LockMode, LockView, Outcome, Params, RenewalMode, Request, SessionInfo,
    Spec, Stamp, TerminationReason, WaitAbortReason, WaiterView,
};

#[derive(Clone, Debug)]
struct Session {
    nonce: u128,
    name: String,
    ttl: u64,
    renewed_at: u64,
    /// Time and reason of termination. Set only while the session's locks are being removed.
    terminated: Option<(u64, TerminationReason)>,
    evicted_seq: u64,
    results: BTreeMap<u64, (u64, Outcome)>,
    cancelled: Vec<u64>,
}

#[derive(Clone, Debug)]
struct Grant {
    id: u64,
    session: u64,
    granted_at: u64,
    renewed_at: u64,
    req: u64,
    spec: Spec,
    revoke_at: Option<u64>,
}

#[derive(Clone, Debug)]
struct Waiter {
    id: u64,
    session: u64,
    queued_at: u64,
    deadline: u64,
    req: u64,
    has_seq: bool,
    group: Option<u64>,
    spec: Spec,
}

#[derive(Clone, Debug, Default)]
struct Lock {
    grants: Vec<Grant>,
    queue: Vec<Waiter>,
    delay: Option<(u64, u64)>,
}

#[derive(Clone, Debug)]
pub struct Model {
    params: Params,
    pub now: u64,
    clock: (u64, u64, u64),
    pub counter: u64,
    serial: u64,
    sessions: BTreeMap<u64, Session>,
    locks: BTreeMap<Key, Lock>,
    groups: BTreeMap<u64, (u64, u64, Vec<Key>)>,
    ready: BTreeSet<u64>,
    terminated: Vec<u64>,
    events: Vec<Event>,
}

enum Timer {
    Session(u64),
    Grant(Key, u64),
    Waiter(Key, u64),
    Delay(Key),
}

impl Model {
    pub fn new(params: Params) -> Model {
        Model {
            params,
            now: 0,
            clock: (0, 0, 0),
            counter: 0,
            serial: 0,
            sessions: BTreeMap::new(),
            locks: BTreeMap::new(),
            groups: BTreeMap::new(),
            ready: BTreeSet::new(),
            terminated: Vec::new(),
            events: Vec::new(),
        }
    }

    pub fn apply(
        &mut self,
        log_term: u64,
        stamp: &Stamp,
        ops: &[Request],
    ) -> (Vec<Outcome>, Vec<Event>) {
        if stamp.term == log_term {
            let (term, instance, last) = self.clock;
            if (term, instance) == (stamp.term, stamp.instance_id) {
                self.now += stamp.ticks_ms.saturating_sub(last).min(self.params.max_step_ms);
                self.clock.2 = last.max(stamp.ticks_ms);
            } else {
                self.clock = (stamp.term, stamp.instance_id, stamp.ticks_ms);
            }
        }
        self.expire();
        let outcomes = ops.iter().map(|r| self.execute(r)).collect();
        (outcomes, std::mem::take(&mut self.events))
    }

    pub fn advance(&mut self, ms: u64) -> Vec<Event> {
        self.now += ms;
        self.expire();
        std::mem::take(&mut self.events)
    }

    fn session_expiry(&self, id: u64) -> u64 {
        let s = &self.sessions[&id];
        s.renewed_at + s.ttl + 1
    }

    fn grant_expiry(&self, h: &Grant) -> (u64, TerminationReason) {
        let s = &self.sessions[&h.session];
        let from = if h.spec.renew == RenewalMode::Manual {
            h.renewed_at
        } else {
            h.renewed_at.max(s.renewed_at)
        };
        let own = from + u64::from(h.spec.ttl_ms) + 1;
        let expiry = if own < self.session_expiry(h.session) {
            (own, TerminationReason::Expired)
        } else {
            (self.session_expiry(h.session), TerminationReason::SessionExpired)
        };
        match h.revoke_at {
            Some(at) if at < expiry.0 => (at, TerminationReason::Revoked),
            _ => expiry,
        }
    }

    fn remaining(&self, h: &Grant) -> u64 {
        self.grant_expiry(h).0.saturating_sub(self.now + 1)
    }

    fn next_due(&self) -> Option<(u64, u8, (u64, u64), Timer)> {
        let mut all = Vec::new();
        for (id, _) in self.sessions.iter().filter(|s| s.1.terminated.is_none()) {
            all.push((self.session_expiry(*id), 0, (0, *id), Timer::Session(*id)));
        }
        for (key, lock) in &self.locks {
            for h in &lock.grants {
                all.push((
                    self.grant_expiry(h).0,
                    1,
                    (h.renewed_at, h.id),
                    Timer::Grant(key.clone(), h.id),
                ));
            }
            for p in &lock.queue {
                all.push((p.deadline, 1, (p.deadline, p.id), Timer::Waiter(key.clone(), p.id)));
            }
            if let Some((until, id)) = lock.delay {
                all.push((until, 1, (until, id), Timer::Delay(key.clone())));
            }
        }
        all.into_iter().filter(|d| d.0 <= self.now).min_by_key(|d| (d.0, d.1, d.2))
    }

    fn expire(&mut self) {
        loop {
            self.remove_terminated_sessions();
            let Some((_, _, _, due)) = self.next_due() else { return };
            match due {
                Timer::Session(id) => assert!(!self.check_alive(id)),
                Timer::Grant(key, id) => {
                    let (at, reason) = self
                        .grant_expiry(self.locks[&key].grants.iter().find(|h| h.id == id).unwrap());
                    self.terminate_grant(&key, id, at, reason, None);
                    self.serve_queue(&key);
                }
                Timer::Waiter(key, id) => {
                    let waiter =
                        self.locks[&key].queue.iter().find(|p| p.id == id).unwrap().clone();
                    match waiter.group {
                        Some(first) => self.end_group(first, WaitAbortReason::Timeout),
                        None => {
                            self.end_wait(&key, id, WaitAbortReason::Timeout);
                            self.serve_queue(&key);
                        }
                    }
                }
                Timer::Delay(key) => {
                    self.locks.get_mut(&key).unwrap().delay = None;
                    self.serve_queue(&key);
                }
            }
            self.serve_groups();
            self.remove_idle_locks();
        }
    }

    fn remove_terminated_sessions(&mut self) {
        while !self.terminated.is_empty() {
            let id = self.terminated.remove(0);
            let (at, reason) = self.sessions[&id].terminated.unwrap();
            self.remove_session(id, at, reason);
        }
    }

    fn remove_session(&mut self, id: u64, at: u64, reason: TerminationReason) {
        let wait_end = if reason == TerminationReason::Closed {
            WaitAbortReason::SessionClosed
        } else {
            WaitAbortReason::SessionExpired
        };
        loop {
            let mut items: Vec<(u64, Key, Option<Option<u64>>)> = Vec::new();
            for (key, lock) in &self.locks {
                items.extend(
                    lock.grants
                        .iter()
                        .filter(|h| h.session == id)
                        .map(|h| (h.id, key.clone(), None)),
                );
                items.extend(
                    lock.queue
                        .iter()
                        .filter(|p| p.session == id)
                        .map(|p| (p.id, key.clone(), Some(p.group))),
                );
            }
            let Some((item, key, waiter)) = items.into_iter().min_by_key(|t| t.0) else { break };
            match waiter {
                None => {
                    self.terminate_grant(&key, item, at, reason, None);
                    self.serve_queue(&key);
                }
                Some(None) => {
                    self.end_wait(&key, item, wait_end);
                    self.serve_queue(&key);
                }
                Some(Some(first)) => self.end_group(first, wait_end),
            }
            self.serve_groups();
        }
        self.sessions.remove(&id);
        self.events.push(Event::SessionEnded { session: SessionId(id), reason });
        self.remove_idle_locks();
    }

    /// Terminates the session if it has expired.
    fn check_alive(&mut self, id: u64) -> bool {
        let Some(s) = self.sessions.get_mut(&id) else { return false };
        let expiry = s.renewed_at + s.ttl + 1;
        if s.terminated.is_none() && expiry <= self.now {
            s.terminated = Some((expiry, TerminationReason::SessionExpired));
            self.terminated.push(id);
        }
        s.terminated.is_none()
    }

    fn terminate_grant(
        &mut self,
        key: &Key,
        id: u64,
        at: u64,
        reason: TerminationReason,
        delay: Option<u32>,
    ) {
        let lock = self.locks.get_mut(key).unwrap();
        let at_index = lock.grants.iter().position(|h| h.id == id).unwrap();
        let grant = lock.grants.remove(at_index);
        if reason == TerminationReason::Closed {
            return;
        }
        let delay = u64::from(delay.unwrap_or(grant.spec.lock_delay_ms));
        if delay > 0 && at + delay > lock.delay.map_or(0, |d| d.0) {
            lock.delay = Some((at + delay, id));
        }
        self.events.push(Event::Lost {
            session: SessionId(grant.session),
            key: key.clone(),
            token: Token(id),
            reason,
        });
    }

    fn update_cached_result(&mut self, session: u64, req: u64, outcome: Outcome) {
        for result in self.sessions.get_mut(&session).unwrap().results.values_mut() {
            if result.0 == req && matches!(result.1, Outcome::Queued { .. }) {
                result.1 = outcome;
            }
        }
    }

    fn end_wait(&mut self, key: &Key, id: u64, reason: WaitAbortReason) {
        let lock = self.locks.get_mut(key).unwrap();
        let at = lock.queue.iter().position(|p| p.id == id).unwrap();
        let waiter = lock.queue.remove(at);
        if waiter.has_seq {
            self.update_cached_result(waiter.session, waiter.req, Outcome::WaitEnded(reason));
        }
        self.events.push(Event::WaitEnded {
            session: SessionId(waiter.session),
            req: waiter.req,
            reason,
        });
    }

    fn end_group(&mut self, first: u64, reason: WaitAbortReason) {
        let Some((session, req, keys)) = self.groups.remove(&first) else { return };
        let mut touched = Vec::new();
        for key in &keys {
            let lock = self.locks.get_mut(key).unwrap();
            let at = lock.queue.iter().position(|p| p.group == Some(first)).unwrap();
            if lock.queue.remove(at).has_seq {
                self.update_cached_result(session, req, Outcome::WaitEnded(reason));
            }
            touched.push(key);
        }
        self.events.push(Event::WaitEnded { session: SessionId(session), req, reason });
        for key in touched {
            self.serve_queue(key);
        }
    }

    fn fits(lock: &Lock, spec: &Spec) -> bool {
        let used: u64 = lock
            .grants
            .iter()
            .map(|h| {
                if let LockMode::Semaphore { units: count, .. } = h.spec.mode {
                    u64::from(count)
                } else {
                    0
                }
            })
            .sum();
        match (lock.grants.first().map(|h| h.spec.mode), spec.mode) {
            (None, _) | (Some(LockMode::Shared), LockMode::Shared) => true,
            (Some(LockMode::Semaphore { .. }), LockMode::Semaphore { units: count, limit }) => {
                used + u64::from(count) <= u64::from(limit)
            }
            _ => false,
        }
    }

    fn serve_queue(&mut self, key: &Key) {
        loop {
            let Some(waiter) = self.locks.get(key).and_then(|l| l.queue.first()).cloned() else {
                return;
            };
            let (alive, timed_out) =
                (self.check_alive(waiter.session), waiter.deadline <= self.now);
            let lock = &self.locks[key];
            let free = lock.delay.is_none_or(|d| d.0 <= self.now) && Self::fits(lock, &waiter.spec);
            if let Some(first) = waiter.group {
                if !alive || timed_out || free {
                    self.ready.insert(first);
                }
                return;
            }
            if !alive {
                self.end_wait(key, waiter.id, self.wait_end(waiter.session));
            } else if timed_out {
                self.end_wait(key, waiter.id, WaitAbortReason::Timeout);
            } else if free {
                self.serve(key, &waiter);
            } else {
                return;
            }
        }
    }

    fn serve(&mut self, key: &Key, waiter: &Waiter) {
        self.counter += 1;
        let at = self.locks[key].queue.iter().position(|p| p.id == waiter.id).unwrap();
        let remaining_ms = self.promote(key, at, self.counter);
        let token = Token(self.counter);
        if waiter.has_seq {
            self.update_cached_result(
                waiter.session,
                waiter.req,
                Outcome::Granted { token, remaining_ms },
            );
        }
        self.events.push(Event::Granted {
            session: SessionId(waiter.session),
            req: waiter.req,
            token,
            remaining_ms,
        });
    }

    fn wait_end(&self, session: u64) -> WaitAbortReason {
        match self.sessions[&session].terminated {
            Some((_, TerminationReason::Closed)) => WaitAbortReason::SessionClosed,
            _ => WaitAbortReason::SessionExpired,
        }
    }

    fn promote(&mut self, key: &Key, at: usize, token: u64) -> u64 {
        let now = self.now;
        let lock = self.locks.get_mut(key).unwrap();
        let p = lock.queue.remove(at);
        let grant = Grant {
            id: token,
            session: p.session,
            granted_at: now,
            renewed_at: now,
            req: p.req,
            spec: p.spec,
            revoke_at: None,
        };
        lock.grants.push(grant.clone());
        self.remaining(&grant)
    }

    fn serve_groups(&mut self) {
        while let Some(first) = self.ready.pop_first() {
            let Some((session, req, keys)) = self.groups.get(&first).cloned() else { continue };
            let until = self.locks[&keys[0]]
                .queue
                .iter()
                .find(|p| p.group == Some(first))
                .unwrap()
                .deadline;
            if !self.check_alive(session) {
                self.end_group(first, self.wait_end(session));
                continue;
            }
            let at_head = |k: &&Key| self.locks[*k].queue[0].group == Some(first);
            if keys.iter().find(at_head).is_some()
                && until <= self.now
                && keys.first().filter(at_head).is_some()
            {
                self.end_group(first, WaitAbortReason::Timeout);
                continue;
            }
            let free = |k: &Key| {
                let lock = &self.locks[k];
                let head = &lock.queue[0];
                head.group == Some(first)
                    && lock.delay.is_none_or(|d| d.0 <= self.now)
                    && Self::fits(lock, &head.spec)
            };
            if !keys.iter().all(free) {
                continue;
            }
            self.groups.remove(&first);
            let token = self.counter + 1;
            self.counter += keys.len() as u64;
            let seq = self.locks[&keys[0]].queue[0].has_seq;
            let remaining_times: Vec<u64> =
                keys.iter().zip(token..).map(|(k, t)| self.promote(k, 0, t)).collect();
            let remaining_ms = remaining_times.into_iter().min().unwrap();
            if seq {
                self.update_cached_result(
                    session,
                    req,
                    Outcome::Granted { token: Token(token), remaining_ms },
                );
            }
            self.events.push(Event::Granted {
                session: SessionId(session),
                req,
                token: Token(token),
                remaining_ms,
            });
            for key in &keys {
                self.serve_queue(key);
            }
        }
    }

    fn remove_idle_locks(&mut self) {
        self.locks.retain(|_, l| !l.grants.is_empty() || !l.queue.is_empty() || l.delay.is_some());
    }

    pub fn execute(&mut self, r: &Request) -> Outcome {
        let outcome = self.dispatch(r);
        self.serve_groups();
        self.remove_idle_locks();
        outcome
    }

    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    pub fn locks_in_use(&self) -> u64 {
        self.locks.values().map(|l| (l.grants.len() + l.queue.len()) as u64).sum()
    }

    pub fn lock_views(&self) -> Vec<LockView> {
        let info = |(key, lock): (&Key, &Lock)| LockView {
            key: key.clone(),
            holders: lock
                .grants
                .iter()
                .map(|h| HolderView {
                    session: SessionId(h.session),
                    name: self.sessions[&h.session].name.clone(),
                    token: Token(h.id),
                    mode: h.spec.mode,
                    remaining_ms: self.remaining(h),
                    held_ms: self.now - h.granted_at,
                    metadata: h.spec.metadata.clone(),
                })
                .collect(),
            waiters: lock
                .queue
                .iter()
                .map(|p| WaiterView {
                    session: SessionId(p.session),
                    name: self.sessions[&p.session].name.clone(),
                    req: p.req,
                    mode: p.spec.mode,
                    waited_ms: self.now - p.queued_at,
                    metadata: p.spec.metadata.clone(),
                })
                .collect(),
            delay_ms: lock.delay.map_or(0, |d| d.0 - self.now),
        };
        self.locks.iter().map(info).collect()
    }

    pub fn session_infos(&self) -> Vec<SessionInfo> {
        let info = |(id, s): (&u64, &Session)| SessionInfo {
            id: SessionId(*id),
            name: s.name.clone(),
            ttl_ms: s.ttl as u32,
            remaining_ms: self.session_expiry(*id) - self.now - 1,
        };
        self.sessions.iter().map(info).collect()
    }
}
