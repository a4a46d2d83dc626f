//! The operations of the reference model.

use std::collections::BTreeMap;

use tenure::base::{Key, SessionId, Token};
use tenure::ledger::{
    Event, InvalidField, LimitKind, LockConflict, LockMode, Op, Outcome, Rejection, Request, Spec,
    TerminationReason, WaitAbortReason, WaitLimit,
};

use super::{Grant, Lock, Model, Session, Waiter};

impl Model {
    pub(super) fn dispatch(&mut self, r: &Request) -> Outcome {
        match &r.op {
            Op::Tick => return Outcome::Ticked,
            Op::OpenSession { secret: nonce, name, ttl_ms } => {
                return self.open(*nonce, name, *ttl_ms);
            }
            Op::ForceRelease { key, token, delay_ms } => return self.force(key, *token, *delay_ms),
            Op::Revoke { key, token, reason, force_after_ms } => {
                return self.revoke(r.session.0, key, *token, reason, *force_after_ms);
            }
            Op::TakeOver {
                old_secret: old, secret: nonce, name, ttl_ms, keep_locks: keep, ..
            } => {
                return self.take_over(*old, *nonce, name, *ttl_ms, *keep);
            }
            _ => {}
        }
        let id = r.session.0;
        if !self.check_alive(id) {
            return Outcome::Rejected(Rejection::NoSession);
        }
        if r.seq == 0 {
            return self.apply_session_op(id, &r.op, false);
        }
        let s = &self.sessions[&id];
        if let Some((_, cached)) = s.results.get(&r.seq) {
            return *cached;
        }
        if r.seq <= s.evicted_seq {
            return self
                .reconstruct_outcome(id, &r.op)
                .unwrap_or(Outcome::Rejected(Rejection::OutcomeEvicted));
        }
        let outcome = self.apply_session_op(id, &r.op, true);
        let req =
            if let Op::Acquire { req, .. } | Op::AcquireAll { req, .. } = &r.op { *req } else { 0 };
        let window = self.params.dedup_window as usize;
        if let Some(s) = self.sessions.get_mut(&id) {
            s.results.insert(r.seq, (req, outcome));
            if s.results.len() > window {
                s.evicted_seq = s.evicted_seq.max(s.results.pop_first().unwrap().0);
            }
        }
        outcome
    }

    /// Reconstructs the outcome of a request whose cached result was evicted.
    fn reconstruct_outcome(&self, id: u64, op: &Op) -> Option<Outcome> {
        let Op::Acquire { key, req, .. } = op else { return None };
        let lock = self.locks.get(key)?;
        let waits = |p: &Waiter| (p.session, p.req, p.group) == (id, *req, None);
        if let Some(position) = lock.queue.iter().position(waits) {
            return Some(Outcome::Queued { position: position as u32 });
        }
        let held = lock.grants.iter().find(|h| (h.session, h.req) == (id, *req))?;
        let (token, remaining_ms) = (Token(held.id), self.remaining(held));
        (remaining_ms != 0).then_some(Outcome::Granted { token, remaining_ms })
    }

    fn open(&mut self, nonce: u128, name: &str, ttl: u32) -> Outcome {
        if name.is_empty() || name.len() > 64 {
            return Outcome::Rejected(Rejection::Invalid(InvalidField::Name));
        }
        if ttl < self.params.min_ttl_ms || ttl > self.params.max_ttl_ms {
            return Outcome::Rejected(Rejection::Invalid(InvalidField::Ttl));
        }
        if let Some((id, _)) = self.sessions.iter().find(|(_, s)| s.nonce == nonce) {
            return Outcome::Session {
                id: SessionId(*id),
                remaining_ms: self.session_expiry(*id) - self.now - 1,
            };
        }
        if self.sessions.len() as u64 >= self.params.max_sessions {
            return Outcome::Rejected(Rejection::Limit {
                kind: LimitKind::Sessions,
                max: self.params.max_sessions,
            });
        }
        self.serial += 1;
        let slot = (0..).find(|n| self.sessions.keys().all(|id| id & 0xff_ffff != *n)).unwrap();
        let id = self.serial << 24 | slot;
        let session = Session {
            nonce,
            name: name.to_owned(),
            ttl: u64::from(ttl),
            renewed_at: self.now,
            terminated: None,
            evicted_seq: 0,
            results: BTreeMap::new(),
            cancelled: Vec::new(),
        };
        self.sessions.insert(id, session);
        Outcome::Session { id: SessionId(id), remaining_ms: u64::from(ttl) }
    }

    fn force(&mut self, key: &Key, token: Option<Token>, delay: Option<u32>) -> Outcome {
        if delay.is_some_and(|d| d > self.params.max_ttl_ms) {
            return Outcome::Rejected(Rejection::Invalid(InvalidField::LockDelay));
        }
        let Some(lock) = self.locks.get(key) else { return Outcome::ReleasedMany { count: 0 } };
        let ids: Vec<u64> = lock
            .grants
            .iter()
            .map(|h| h.id)
            .filter(|id| token.is_none_or(|t| t.0 == *id))
            .collect();
        for id in &ids {
            self.terminate_grant(key, *id, self.now, TerminationReason::Forced, delay);
        }
        self.serve_queue(key);
        Outcome::ReleasedMany { count: ids.len() as u64 }
    }

    fn revoke(
        &mut self,
        by: u64,
        key: &Key,
        token: Option<Token>,
        reason: &str,
        force_after: Option<u32>,
    ) -> Outcome {
        let by = if self.check_alive(by) { self.sessions[&by].name.clone() } else { String::new() };
        if reason.len() > 256 {
            return Outcome::Rejected(Rejection::Invalid(InvalidField::Reason));
        }
        if force_after.is_some_and(|ms| ms > self.params.max_ttl_ms) {
            return Outcome::Rejected(Rejection::Invalid(InvalidField::ForceAfter));
        }
        let now = self.now;
        let Some(lock) = self.locks.get_mut(key) else { return Outcome::Revoking { count: 0 } };
        let mut count = 0;
        for h in lock.grants.iter_mut().filter(|h| token.is_none_or(|t| t.0 == h.id)) {
            count += 1;
            let at = force_after.map(|ms| now + u64::from(ms) + 1);
            h.revoke_at = h.revoke_at.into_iter().chain(at).min();
            self.events.push(Event::RevokeRequested {
                session: SessionId(h.session),
                key: key.clone(),
                token: Token(h.id),
                by: by.clone(),
                reason: reason.to_owned(),
                force_after_ms: h.revoke_at.map(|at| at - now - 1),
            });
        }
        Outcome::Revoking { count }
    }

    fn take_over(&mut self, old: u128, nonce: u128, name: &str, ttl: u32, keep: bool) -> Outcome {
        if old == nonce {
            return Outcome::Rejected(Rejection::Invalid(InvalidField::Secret));
        }
        let exists = self.sessions.values().any(|s| s.nonce == nonce);
        let bad = name.is_empty()
            || name.len() > 64
            || ttl < self.params.min_ttl_ms
            || ttl > self.params.max_ttl_ms;
        if exists || bad {
            let outcome = self.open(nonce, name, ttl);
            let Outcome::Session { id, remaining_ms } = outcome else { return outcome };
            return Outcome::TakenOver { id, remaining_ms, max_token: Token(self.counter) };
        }
        let Some(before) = self.sessions.iter().find(|(_, s)| s.nonce == old).map(|(id, _)| *id)
        else {
            return Outcome::Rejected(Rejection::NoSession);
        };
        let outcome = self.open(nonce, name, ttl);
        let Outcome::Session { id, remaining_ms } = outcome else { return outcome };
        let mut held: Vec<(u64, Key)> = Vec::new();
        for (key, lock) in self.locks.iter().filter(|_| keep) {
            held.extend(
                lock.grants.iter().filter(|h| h.session == before).map(|h| (h.id, key.clone())),
            );
        }
        held.sort();
        for (token, key) in held {
            let lock = self.locks.get_mut(&key).unwrap();
            let at = lock.grants.iter().position(|h| h.id == token).unwrap();
            if lock.grants[at].revoke_at.is_some() {
                self.terminate_grant(&key, token, self.now, TerminationReason::Superseded, None);
                self.serve_queue(&key);
                continue;
            }
            self.counter += 1;
            let spec = lock.grants.remove(at).spec;
            let grant = Grant {
                id: self.counter,
                session: id.0,
                granted_at: self.now,
                renewed_at: self.now,
                req: 0,
                spec,
                revoke_at: None,
            };
            lock.grants.push(grant);
            self.events.push(Event::Lost {
                session: SessionId(before),
                key,
                token: Token(token),
                reason: TerminationReason::Superseded,
            });
        }
        let upto = Token(self.counter);
        self.sessions.get_mut(&before).unwrap().terminated =
            Some((self.now, TerminationReason::Superseded));
        self.terminated.push(before);
        self.remove_terminated_sessions();
        Outcome::TakenOver { id, remaining_ms, max_token: upto }
    }

    fn apply_session_op(&mut self, id: u64, op: &Op, seq: bool) -> Outcome {
        match op {
            Op::RenewSession => {
                let now = self.now;
                let s = self.sessions.get_mut(&id).unwrap();
                s.renewed_at = now;
                Outcome::Renewed { remaining_ms: s.ttl, clock_ms: now }
            }
            Op::CloseSession => {
                self.sessions.get_mut(&id).unwrap().terminated =
                    Some((0, TerminationReason::Closed));
                self.terminated.push(id);
                self.remove_terminated_sessions();
                Outcome::Closed
            }
            Op::Acquire { key, spec, wait_ms, req } => {
                self.acquire(id, std::slice::from_ref(key), spec, *wait_ms, *req, seq, false)
            }
            Op::AcquireAll { keys, spec, wait_ms, req } => {
                self.acquire(id, keys, spec, *wait_ms, *req, seq, true)
            }
            Op::Cancel { keys, req } => self.cancel(id, keys, *req),
            Op::Release { key, token } => self.release(id, key, *token),
            Op::ReleaseAll => {
                let mut held: Vec<(u64, Key)> = Vec::new();
                for (key, lock) in &self.locks {
                    held.extend(
                        lock.grants.iter().filter(|h| h.session == id).map(|h| (h.id, key.clone())),
                    );
                }
                held.sort();
                for (token, key) in &held {
                    self.locks.get_mut(key).unwrap().grants.retain(|h| h.id != *token);
                    self.serve_queue(key);
                }
                Outcome::ReleasedMany { count: held.len() as u64 }
            }
            Op::Renew { key, token, ttl_ms } => {
                if *ttl_ms < self.params.min_ttl_ms || *ttl_ms > self.params.max_ttl_ms {
                    return Outcome::Rejected(Rejection::Invalid(InvalidField::Ttl));
                }
                let now = self.now;
                let Some(lock) = self.locks.get_mut(key) else {
                    return Outcome::NotHolder { current: Token(0) };
                };
                let current = Token(lock.grants.first().map_or(0, |h| h.id));
                let Some(h) = lock.grants.iter_mut().find(|h| h.id == token.0 && h.session == id)
                else {
                    return Outcome::NotHolder { current };
                };
                (h.spec.ttl_ms, h.renewed_at) = (*ttl_ms, now);
                let h = h.clone();
                Outcome::Renewed { remaining_ms: self.remaining(&h), clock_ms: now }
            }
            Op::Annotate { key, token, metadata } => {
                if metadata.len() > self.params.max_metadata as usize {
                    let max = u64::from(self.params.max_metadata);
                    return Outcome::Rejected(Rejection::Limit {
                        kind: LimitKind::MetadataBytes,
                        max,
                    });
                }
                let Some(lock) = self.locks.get_mut(key) else {
                    return Outcome::NotHolder { current: Token(0) };
                };
                let current = Token(lock.grants.first().map_or(0, |h| h.id));
                match lock.grants.iter_mut().find(|h| h.id == token.0 && h.session == id) {
                    Some(h) => {
                        h.spec.metadata.clone_from(metadata);
                        Outcome::Annotated
                    }
                    None => Outcome::NotHolder { current },
                }
            }
            Op::HandOver { key, token, to } => self.hand_over(id, key, *token, to),
            Op::Component(_) | Op::Client(_) | Op::Audited(_) => {
                unreachable!("the model does not support component operations")
            }
            Op::OpenSession { .. }
            | Op::TakeOver { .. }
            | Op::ForceRelease { .. }
            | Op::Revoke { .. }
            | Op::EndSessions { .. }
            | Op::ForceReleaseUpTo { .. }
            | Op::RevokeUpTo { .. }
            | Op::EndSessionsUpTo { .. }
            | Op::Tick => {
                unreachable!()
            }
        }
    }

    #[allow(clippy::too_many_arguments)]
    fn acquire(
        &mut self,
        id: u64,
        keys: &[Key],
        spec: &Spec,
        wait: WaitLimit,
        req: u64,
        seq: bool,
        all: bool,
    ) -> Outcome {
        let (p, now) = (self.params, self.now);
        let reject = Outcome::Rejected;
        if spec.ttl_ms < p.min_ttl_ms || spec.ttl_ms > p.max_ttl_ms {
            return reject(Rejection::Invalid(InvalidField::Ttl));
        }
        if spec.lock_delay_ms > p.max_ttl_ms {
            return reject(Rejection::Invalid(InvalidField::LockDelay));
        }
        if matches!(
            spec.mode, LockMode::Semaphore { units: count, limit } if count == 0 || count > limit
        ) {
            return reject(Rejection::Invalid(InvalidField::Units));
        }
        if spec.metadata.len() > p.max_metadata as usize {
            return reject(Rejection::Limit {
                kind: LimitKind::MetadataBytes,
                max: u64::from(p.max_metadata),
            });
        }
        if keys.is_empty() || (1..keys.len()).any(|i| keys[..i].contains(&keys[i])) {
            return reject(Rejection::Invalid(InvalidField::Keys));
        }
        if keys.len() > p.max_keys as usize {
            return reject(Rejection::Limit {
                kind: LimitKind::KeysPerRequest,
                max: u64::from(p.max_keys),
            });
        }
        if self.sessions[&id].cancelled.contains(&req) {
            return reject(Rejection::Cancelled);
        }
        if self.locks_in_use() + keys.len() as u64 > p.max_locks {
            return reject(Rejection::Limit { kind: LimitKind::Locks, max: p.max_locks });
        }
        let wait = wait.filter(|ms| *ms > 0);
        let mut blocked = None;
        for key in keys {
            let Some(lock) = self.locks.get(key) else { continue };
            let limits = lock
                .grants
                .iter()
                .map(|h| h.spec.mode)
                .chain(lock.queue.iter().map(|p| p.spec.mode));
            let limit = limits
                .filter_map(|m| {
                    if let LockMode::Semaphore { limit, .. } = m { Some(limit) } else { None }
                })
                .next();
            if let (LockMode::Semaphore { limit: requested, .. }, Some(existing)) =
                (spec.mode, limit)
                && requested != existing
            {
                return reject(Rejection::Invalid(InvalidField::SemaphoreLimit));
            }
            let free = lock.queue.is_empty() && lock.delay.is_none() && Self::fits(lock, spec);
            let full = lock.queue.len() >= p.max_waiters_per_key as usize;
            if wait.is_some() && full && (all || !free) {
                return reject(Rejection::Limit {
                    kind: LimitKind::WaitersPerKey,
                    max: u64::from(p.max_waiters_per_key),
                });
            }
            if blocked.is_none() && !free {
                blocked = Some((self.conflict(lock), lock.queue.len() as u32));
            }
        }
        match (blocked, wait) {
            (Some((conflict, _)), None) => Outcome::Held(conflict),
            (None, _) => {
                let first = self.counter + 1;
                let mut remaining_times = Vec::new();
                for key in keys {
                    self.counter += 1;
                    let grant = Grant {
                        id: self.counter,
                        session: id,
                        granted_at: now,
                        renewed_at: now,
                        req,
                        spec: spec.clone(),
                        revoke_at: None,
                    };
                    remaining_times.push(self.remaining(&grant));
                    self.locks.entry(key.clone()).or_default().grants.push(grant);
                }
                Outcome::Granted {
                    token: Token(first),
                    remaining_ms: remaining_times.into_iter().min().unwrap(),
                }
            }
            (Some((_, position)), Some(wait)) => {
                let first = self.counter + 1;
                for key in keys {
                    self.counter += 1;
                    let group = all.then_some(first);
                    let until = now.saturating_add(wait);
                    let waiter = Waiter {
                        id: self.counter,
                        session: id,
                        queued_at: now,
                        deadline: until,
                        req,
                        has_seq: seq,
                        group,
                        spec: spec.clone(),
                    };
                    self.locks.entry(key.clone()).or_default().queue.push(waiter);
                }
                if all {
                    self.groups.insert(first, (id, req, keys.to_vec()));
                }
                Outcome::Queued { position }
            }
        }
    }

    fn conflict(&self, lock: &Lock) -> LockConflict {
        let delay_ms = lock.delay.map_or(0, |d| d.0.saturating_sub(self.now));
        match lock.grants.first() {
            None => LockConflict { delay_ms, ..LockConflict::default() },
            Some(h) => LockConflict {
                token: Token(h.id),
                session: SessionId(h.session),
                remaining_ms: self.remaining(h),
                delay_ms,
            },
        }
    }

    fn cancel(&mut self, id: u64, keys: &[Key], req: u64) -> Outcome {
        let (mut found, mut was_granted) = (false, false);
        for key in keys {
            let Some(lock) = self.locks.get_mut(key) else { continue };
            if let Some(at) = lock.grants.iter().position(|h| h.session == id && h.req == req) {
                (found, was_granted) = (true, true);
                lock.grants.remove(at);
                self.serve_queue(key);
            } else if let Some(waiter) =
                lock.queue.iter().find(|p| p.session == id && p.req == req).cloned()
            {
                found = true;
                match waiter.group {
                    Some(first) => self.end_group(first, WaitAbortReason::Cancelled),
                    None => {
                        self.end_wait(key, waiter.id, WaitAbortReason::Cancelled);
                        self.serve_queue(key);
                    }
                }
            }
        }
        let s = self.sessions.get_mut(&id).unwrap();
        if !found && !s.cancelled.contains(&req) {
            s.cancelled.push(req);
            if s.cancelled.len() > 64 {
                s.cancelled.remove(0);
            }
        }
        Outcome::Cancelled { was_granted }
    }

    fn release(&mut self, id: u64, key: &Key, token: Token) -> Outcome {
        let Some(lock) = self.locks.get_mut(key) else {
            return Outcome::NotHolder { current: Token(0) };
        };
        let current = Token(lock.grants.first().map_or(0, |h| h.id));
        let Some(at) = lock.grants.iter().position(|h| h.id == token.0 && h.session == id) else {
            return Outcome::NotHolder { current };
        };
        lock.grants.remove(at);
        self.serve_queue(key);
        Outcome::Released
    }

    fn hand_over(&mut self, id: u64, key: &Key, token: Token, to: &str) -> Outcome {
        let Some(lock) = self.locks.get(key) else {
            return Outcome::NotHolder { current: Token(0) };
        };
        let Some(grant) = lock.grants.iter().find(|h| h.id == token.0 && h.session == id) else {
            return Outcome::NotHolder { current: Token(lock.grants.first().map_or(0, |h| h.id)) };
        };
        if grant.spec.mode != LockMode::Exclusive {
            return Outcome::Rejected(Rejection::Invalid(InvalidField::Exclusive));
        }
        let queue = lock.queue.clone();
        let now = self.now;
        let waits = |p: &Waiter| {
            p.group.is_none()
                && p.deadline > now
                && self.check_alive(p.session)
                && self.sessions[&p.session].name == to
        };
        let Some(waiter) = queue.into_iter().find(waits) else { return Outcome::NoSuccessor };
        self.locks.get_mut(key).unwrap().grants.clear();
        self.serve(key, &waiter);
        self.serve_queue(key);
        Outcome::Released
    }
}
