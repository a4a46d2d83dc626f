//! Lock acquisition. A grant is returned to the caller only if it has enough time left to be
//! useful.
//!
//! A lease starts at the send time of the last request that extended it. After a long wait
//! in the queue, a new grant may therefore be close to expiry in the *holder's view*, the deadline
//! that the holder computes from its local clocks (see `grants`). Such a grant is *refreshed*: it
//! is renewed first, and returned once the renewal is acknowledged. A grant with enough time
//! left is *fresh*.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use super::Session;
use super::grants::LeaseStart;
use super::in_doubt::in_doubt;
use super::orphans::OpenRequest;
use super::state::{InDoubtRequest, PendingAcquire};
use super::window::Requester;
use crate::base::clock::NS_PER_MS;
use crate::base::completion::exactly_once;
use crate::base::interrupt::{self, receive};
use crate::base::sync::lock;
use crate::base::{Error, Key, KeyRef, Moment, Result, SessionId, Status, Token};
use crate::ledger::{Op, Outcome, RenewalMode, Request, Spec};
use crate::node::convert::{
    TokenSlot, granted_token, lock_spec, parse_keys, renewal_mode, unexpected,
};
use crate::node::delivery::check_may_block;
use crate::node::options::{LockOptions, LockTerms, Renew, not_reentrant};

/// Identifies an asynchronous lock request for [`Session::cancel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AcquireId(pub u64);

/// Receives the result of a request, exactly once.
pub(super) type AcquireCallback = Box<dyn FnOnce(Result<Token>) + Send>;

/// Maximum number of attempts to refresh a new grant before releasing it. A grant is passed to the
/// caller only if half its TTL is left. If each response takes longer than half the TTL, no attempt
/// can succeed, so the attempts must be limited.
const REFRESH_ATTEMPTS_MAX: u32 = 5;

/// A lock request in progress.
pub(super) struct AcquireRequest {
    pub(super) session: SessionId,
    /// Request ID known to the caller.
    pub(super) caller_id: u64,
    /// The request as the ledger knows it. Its ID is normally `caller_id`. A session that has
    /// inherited locks from a previous process first sends a preliminary request to check for those
    /// locks, and that request has a different ID (see `takeover`).
    pub(super) open: OpenRequest,
    pub(super) options: LockOptions,
    pub(super) requester: Requester,
    /// Send time of the request. The grants' leases start at this time, or at a later renewal of
    /// the session.
    sent: Moment,
    /// Time of the original call, for latency metrics.
    started: Moment,
    /// Number of attempts to refresh the grants so far.
    refresh_attempts: u32,
    done: AcquireCallback,
}

impl AcquireRequest {
    fn renewal_mode(&self) -> RenewalMode {
        match self.requester {
            Requester::Gate => RenewalMode::Gate,
            Requester::Host => renewal_mode(self.options.renew),
        }
    }

    pub(super) fn op(&self, keys: Vec<Key>, wait_ms: Option<u64>) -> Op {
        let spec = Spec { renew: self.renewal_mode(), ..lock_spec(&self.options.terms()) };
        let ledger_id = self.open.id;
        match <[Key; 1]>::try_from(keys) {
            Ok([key]) => Op::Acquire { key, spec, wait_ms, req: ledger_id },
            Err(keys) => Op::AcquireAll { keys, spec, wait_ms, req: ledger_id },
        }
    }
}

/// Collects the responses to renewals of nearly expired new grants. The last response resumes the
/// request.
struct LateGrantRenewal {
    pending: usize,
    failure: Option<Error>,
    request: Option<(AcquireRequest, Token)>,
}

fn check_request(keys: &[Key], options: &LockOptions) -> Result<()> {
    if options.owner != 0 && keys.len() != 1 {
        return Err(not_reentrant());
    }
    options.terms().check()
}

#[cold]
fn lost_before_delivery() -> Error {
    Error::new(
        Status::Unavailable,
        "the lock was granted, but was lost before the grant could be returned",
    )
}

impl Session {
    /// Acquires the lock if it is available, and returns its fencing token.
    ///
    /// # Errors
    /// [`Status::Busy`] (with the holder's token), [`Status::LockDelay`], [`Status::Limit`], and
    /// the common errors.
    #[inline]
    pub fn try_acquire_token(&self, key: &[u8], options: &LockOptions) -> Result<Token> {
        self.try_acquire_with_terms(key, &options.terms())
    }

    /// Like [`Session::try_acquire_token`], but takes borrowed options that need no allocation.
    ///
    /// # Errors
    /// See [`Session::try_acquire_token`].
    #[inline(always)]
    pub fn try_acquire_with_terms(&self, key: &[u8], terms: &LockTerms<'_>) -> Result<Token> {
        let session = self.ready()?;
        let key = KeyRef::for_host(key)?;
        if terms.owner != 0
            && let Some(token) = self.acquire_nested(key.to_key(), terms)?
        {
            return Ok(token);
        }
        let Some(engine) = self.context.engine.as_memory() else {
            return self.try_acquire_slow(session, key.to_key(), &(*terms).into());
        };
        terms.check()?;
        // Avoid reading the clock if possible. If a grant is renewed automatically and its TTL is
        // at least the session's TTL, its lease can start at the last session renewal. The send
        // time of this request is then not needed.
        let shorter = terms.ttl_ms < u64::from(self.state.ttl_ms());
        let sent = if shorter || terms.renew == Renew::Manual {
            self.context.now()
        } else {
            Moment::default()
        };
        let spec = lock_spec(terms);
        let outcome = engine.try_acquire(session, key, &spec, 0)?;
        let Outcome::Granted { token, .. } = outcome else {
            return self.not_granted(key.to_key(), terms, outcome);
        };
        if !self.track(session, key.to_key(), token, terms, spec.renew, sent) {
            self.check_not_closed()?;
            return Err(lost_before_delivery());
        }
        Ok(token)
    }

    /// Returns the current token if the request's owner already holds the lock.
    #[cold]
    pub(super) fn acquire_nested(&self, key: Key, terms: &LockTerms<'_>) -> Result<Option<Token>> {
        terms.check()?;
        Ok(self.state.grants.acquire_nested(key, terms.owner, self.context.now()))
    }

    /// Handles a non-waiting request that was not granted.
    #[cold]
    fn not_granted(&self, key: Key, terms: &LockTerms<'_>, outcome: Outcome) -> Result<Token> {
        if self.inherited_token(&outcome).is_some() {
            return self.acquire_inherited(key, &(*terms).into());
        }
        granted_token(outcome)
    }

    /// Acquires the lock, without queueing, on a durable node, a cluster or a lock service.
    fn try_acquire_slow(
        &self,
        session: SessionId,
        key: Key,
        options: &LockOptions,
    ) -> Result<Token> {
        options.terms().check()?;
        let spec = lock_spec(&options.terms());
        let renew = spec.renew;
        let (sent, ledger_id) =
            (self.context.now(), self.state.next_request_id.fetch_add(1, SeqCst));
        let op = Op::Acquire { key: key.clone(), spec, wait_ms: None, req: ledger_id };
        let open = self.state.begin_request(ledger_id);
        let response = self.context.engine.execute_for_host(session, op);
        if response.is_err() {
            self.state.start_audits();
        }
        if response.as_ref().is_err_and(in_doubt) {
            self.state.cancel_in_doubt(Requester::Host, vec![key.clone()], ledger_id);
        }
        let outcome = response?;
        if self.inherited_token(&outcome).is_some() {
            return self.acquire_inherited(key, options);
        }
        let token = granted_token(outcome)?;
        if self.is_fresh(&key, token, options, sent) {
            if self.track(session, key.clone(), token, &options.terms(), renew, sent) {
                return Ok(token);
            }
            self.state.cancel_in_doubt(Requester::Host, vec![key], ledger_id);
            self.check_not_closed()?;
            return Err(lost_before_delivery());
        }
        let pending =
            PendingAcquire { keys: vec![key.clone()], requester: Requester::Host, cancelled: None };
        self.state.pending().insert(ledger_id, pending);
        let (sender, receiver) = mpsc::sync_channel(1);
        let done = Box::new(move |result| _ = sender.send(result));
        self.refresh_new_grants(
            AcquireRequest {
                session,
                caller_id: ledger_id,
                open,
                options: options.clone(),
                requester: Requester::Host,
                sent,
                started: sent,
                refresh_attempts: 0,
                done,
            },
            token,
        );
        self.receive_token(AcquireId(ledger_id), &key, &receiver)
    }

    /// Waits for the result of a lock request. If the caller is interrupted, cancels the request
    /// and releases the lock if it was granted.
    pub(super) fn receive_token(
        &self,
        request: AcquireId,
        key: &Key,
        receiver: &mpsc::Receiver<Result<Token>>,
    ) -> Result<Token> {
        receive(receiver).unwrap_or_else(|interrupted| {
            // If it is too late to cancel, the result is already in the channel or about to be.
            if !self.cancel(request)
                && let Ok(Ok(token)) = receiver.recv()
            {
                self.release_later(key.as_bytes(), token);
            }
            Err(interrupted)
        })
    }

    /// Returns the start and the TTL, in ns, of the lease of a grant requested at `sent`.
    fn lease(
        &self,
        key: &Key,
        token: Token,
        terms: &LockTerms<'_>,
        sent: Moment,
    ) -> (LeaseStart, u64) {
        let (start, ttl_ms) = match self.context.engine.last_renewal(self.id(), key, token) {
            Some((renewed, ttl_ms)) => (LeaseStart::Own(renewed), u64::from(ttl_ms)),
            None if terms.renew == Renew::Manual => (LeaseStart::Own(sent), terms.ttl_ms),
            None => (LeaseStart::Session { requested_at: sent }, terms.ttl_ms),
        };
        (start, ttl_ms * NS_PER_MS)
    }

    /// Adds a grant that was issued to `session` to the holder's view. Returns false if the grant
    /// was lost before the response arrived.
    #[inline(always)]
    fn track(
        &self,
        session: SessionId,
        key: Key,
        token: Token,
        terms: &LockTerms<'_>,
        renew: RenewalMode,
        sent: Moment,
    ) -> bool {
        // Only a grant that the session renews can shorten the interval of its renewals.
        let period = (renew != RenewalMode::Manual).then(|| self.state.period_ns());
        let (start, ttl_ns) = self.lease(&key, token, terms, sent);
        if !self.state.grants.add(key, token, ttl_ns, start, renew) {
            return false;
        }
        // Check the session ID after adding the grant. If the session has already ended, the grant
        // is removed here. If it ends later, its termination handler removes the grant.
        if self.state.id() != session || self.state.closed.load(SeqCst) {
            self.state.grants.remove(token);
            return false;
        }
        if terms.owner != 0 {
            self.state.grants.set_owner(token, terms.owner);
        }
        if period.is_some_and(|period| self.state.period_ns() < period) {
            self.state.wake_keeper();
        }
        true
    }

    /// Returns whether a new grant has enough time left to be returned to the caller. Always true
    /// on a lock service, because the engine itself renews those grants.
    fn is_fresh(&self, key: &Key, token: Token, options: &LockOptions, sent: Moment) -> bool {
        let (start, ttl_ns) = self.lease(key, token, &options.terms(), sent);
        self.context.engine.has_per_grant_deadlines()
            || self.state.grants.is_fresh(ttl_ns, start, self.context.now())
    }

    /// Acquires the lock and returns its fencing token, waiting in the queue for up to `timeout`
    /// (`None` waits indefinitely). The wait continues through an outage of the cluster; see
    /// `docs/guides/locks.md`.
    ///
    /// # Errors
    /// [`Status::Timeout`] if the lock is still busy at the timeout, and [`Status::Unavailable`] if
    /// the cluster does not respond then; [`Status::WouldDeadlock`] inside a callback; the errors
    /// of [`Session::try_acquire_token`], except that it waits instead of returning `Busy` or
    /// `LockDelay`.
    pub fn acquire_token(
        &self,
        key: &[u8],
        options: &LockOptions,
        timeout: Option<Duration>,
    ) -> Result<Token> {
        let key = Key::for_host(key)?;
        let tokens = self.acquire_keys(vec![key], options, timeout, &drop)?;
        tokens.first().copied().ok_or_else(|| Status::Internal.into())
    }

    /// Acquires all the locks atomically, waiting up to `timeout` until all are available. Returns
    /// the tokens in the order of `keys`.
    ///
    /// # Errors
    /// See [`Session::acquire_token`]. [`Status::Busy`] if `timeout` is zero and a lock is held.
    pub fn acquire_all_tokens(
        &self,
        keys: &[&[u8]],
        options: &LockOptions,
        timeout: Option<Duration>,
    ) -> Result<Vec<Token>> {
        self.acquire_cancellable(keys, options, timeout, &drop)
    }

    /// Like [`Session::acquire_all_tokens`], but passes the request's ID to `submitted` before it
    /// waits, so that another thread can [cancel](Session::cancel) the request.
    ///
    /// # Errors
    /// See [`Session::acquire_all_tokens`]. [`Status::Cancelled`].
    pub fn acquire_cancellable(
        &self,
        keys: &[&[u8]],
        options: &LockOptions,
        timeout: Option<Duration>,
        submitted: &dyn Fn(AcquireId),
    ) -> Result<Vec<Token>> {
        self.acquire_keys(parse_keys(keys)?, options, timeout, submitted)
    }

    fn acquire_keys(
        &self,
        keys: Vec<Key>,
        options: &LockOptions,
        timeout: Option<Duration>,
        submitted: &dyn Fn(AcquireId),
    ) -> Result<Vec<Token>> {
        check_may_block()?;
        if !self.outlasts_outages(timeout) {
            self.ready()?;
        }
        let slot = Arc::new(TokenSlot::default());
        let sender_slot = slot.clone();
        let done = Box::new(move |result| sender_slot.set(result));
        let ledger_id = self.request_for_host(keys.clone(), options, timeout, done)?;
        submitted(ledger_id);
        if let Some(reader) = self.context.engine.response_reader() {
            reader.read(&mut || slot.is_empty());
        }
        let result = match slot.wait(self.local_timeout(timeout)) {
            Some(result) => result,
            None if self.cancel(ledger_id) => Err(Status::Timeout.into()),
            // Too late to cancel: the request has just completed and its result is imminent.
            None => interrupt::uninterruptible(|| slot.wait(None))
                .unwrap_or_else(|| Err(Status::Internal.into())),
        };
        let tokens = |first: Token| (first.0..).map(Token).take(keys.len());
        if let Err(interrupted) = interrupt::check() {
            for (key, token) in keys.iter().zip(result.into_iter().flat_map(tokens)) {
                self.release_later(key.as_bytes(), token);
            }
            return Err(interrupted);
        }
        match result {
            Err(error) if error.status() == Status::Timeout => Err(self.timeout_error(&keys, true)),
            result => Ok(tokens(result?).collect()),
        }
    }

    /// Returns the time after which a blocked caller must cancel its request itself. That is
    /// necessary only on an in-memory node, whose clock may be simulated.
    fn local_timeout(&self, timeout: Option<Duration>) -> Option<Duration> {
        self.context.engine.as_memory()?;
        timeout.filter(|timeout| !timeout.is_zero())
    }

    fn outlasts_outages(&self, timeout: Option<Duration>) -> bool {
        timeout != Some(Duration::ZERO) && self.context.engine.outcome_may_be_unknown()
    }

    pub(super) fn next_request_id(&self) -> AcquireId {
        AcquireId(self.state.next_request_id.fetch_add(1, SeqCst))
    }

    fn request_for_host(
        &self,
        keys: Vec<Key>,
        options: &LockOptions,
        timeout: Option<Duration>,
        done: AcquireCallback,
    ) -> Result<AcquireId> {
        if !self.outlasts_outages(timeout) {
            return self.request_locks(keys, options, timeout, done);
        }
        // A forked child must fail before it takes a mutex.
        self.context.check()?;
        check_request(&keys, options)?;
        self.start_wait(keys, options, timeout, done)
    }

    /// Sends a lock request, without retries. `done` receives the token of the first key, on
    /// whichever thread completes the request.
    pub(crate) fn request_locks(
        &self,
        keys: Vec<Key>,
        options: &LockOptions,
        timeout: Option<Duration>,
        done: Box<dyn FnOnce(Result<Token>) + Send>,
    ) -> Result<AcquireId> {
        self.start_request(self.next_request_id(), keys, options, Requester::Host, timeout, done)
    }

    /// Requests the lease of a gate, and waits in its queue without a timeout.
    pub(in crate::node) fn request_gate_lease(
        &self,
        key: Key,
        options: &LockOptions,
        done: AcquireCallback,
    ) -> Result<AcquireId> {
        self.state.has_gates.store(true, SeqCst);
        self.start_request(self.next_request_id(), vec![key], options, Requester::Gate, None, done)
    }

    pub(super) fn start_request(
        &self,
        AcquireId(caller_id): AcquireId,
        keys: Vec<Key>,
        options: &LockOptions,
        requester: Requester,
        timeout: Option<Duration>,
        done: AcquireCallback,
    ) -> Result<AcquireId> {
        let session = self.check()?;
        check_request(&keys, options)?;
        if options.owner != 0
            && let Some(token) = self.acquire_nested(keys[0].clone(), &options.terms())?
        {
            done(Ok(token));
            return Ok(AcquireId(caller_id));
        }
        let wait_ms = match timeout {
            None => Some(u64::MAX),
            Some(Duration::ZERO) => None,
            Some(t) => {
                Some(u64::try_from(t.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX).max(1))
            }
        };
        self.state
            .pending()
            .insert(caller_id, PendingAcquire { keys: keys.clone(), requester, cancelled: None });
        let now = self.context.now();
        let acquire = AcquireRequest {
            session,
            caller_id,
            open: self.state.begin_request(caller_id),
            options: options.clone(),
            requester,
            sent: now,
            started: now,
            refresh_attempts: 0,
            done: exactly_once(done),
        };
        if self.state.has_inherited_locks() {
            self.send_with_inherited_locks(keys, wait_ms, acquire)
        } else {
            self.send(keys, wait_ms, acquire)
        }
        Ok(AcquireId(caller_id))
    }

    pub(super) fn send(&self, keys: Vec<Key>, wait_ms: Option<u64>, acquire: AcquireRequest) {
        let request = Request { session: acquire.session, seq: 0, op: acquire.op(keys, wait_ms) };
        let this = self.clone();
        self.state.submit_for(
            acquire.requester,
            request,
            Box::new(move |outcome| this.handle_response(acquire, outcome.and_then(granted_token))),
        );
    }

    /// Returns a request's keys, and whether it has completed or been cancelled.
    pub(super) fn pending_keys(&self, caller_id: u64) -> (Vec<Key>, bool) {
        self.state
            .pending()
            .get(&caller_id)
            .map_or((Vec::new(), true), |p| (p.keys.clone(), p.cancelled.is_some()))
    }

    /// Handles the ledger's response to a request.
    pub(super) fn handle_response(&self, acquire: AcquireRequest, result: Result<Token>) {
        if let Ok(first) = result {
            let (keys, cancelled) = self.pending_keys(acquire.caller_id);
            let fresh = |(key, token): (&Key, u64)| {
                self.is_fresh(key, Token(token), &acquire.options, acquire.sent)
            };
            if !cancelled && !keys.iter().zip(first.0..).all(fresh) {
                return self.refresh_new_grants(acquire, first);
            }
        }
        self.complete(acquire, result);
    }

    /// Renews new grants that have too little time left for their caller.
    fn refresh_new_grants(&self, mut acquire: AcquireRequest, first: Token) {
        let ttl_ms = acquire.options.ttl.as_millis() as u32;
        if acquire.refresh_attempts == REFRESH_ATTEMPTS_MAX {
            let message = format!(
                "cannot acquire the lock: too little of the {ttl_ms} ms TTL remained when the \
                 response arrived; use a longer TTL"
            );
            let error = Error::new(Status::Unavailable, message);
            self.end_wait_of(AcquireId(acquire.caller_id), &error);
            return self.complete(acquire, Err(error));
        }
        (acquire.refresh_attempts, acquire.sent) =
            (acquire.refresh_attempts + 1, self.context.now());
        let (session, sent) = (acquire.session, acquire.sent);
        let (keys, _) = self.pending_keys(acquire.caller_id);
        let renewal = |(key, token)| Op::Renew { key, token: Token(token), ttl_ms };
        let mut ops: Vec<Op> = keys.into_iter().zip(first.0..).map(renewal).collect();
        if self.state.grants.session_needs_refresh(sent) {
            ops.push(Op::RenewSession);
        }
        let renewing = Arc::new(Mutex::new(LateGrantRenewal {
            pending: ops.len(),
            failure: None,
            request: Some((acquire, first)),
        }));
        for op in ops {
            let (this, renewing) = (self.clone(), renewing.clone());
            let renews_session = matches!(op, Op::RenewSession);
            let done = Box::new(move |result: Result<Outcome>| {
                if renews_session && matches!(result, Ok(Outcome::Renewed { .. })) {
                    this.state.finish_renewal(session, sent, result.clone());
                }
                this.finish_refresh(&renewing, result);
            });
            // A retry must leave no copy behind that could undo a renewal by the caller.
            let seq = if renews_session { 0 } else { self.context.engine.next_seq(session) };
            self.context.engine.submit(&Request { session, seq, op }, done);
        }
    }

    fn finish_refresh(&self, renewing: &Mutex<LateGrantRenewal>, result: Result<Outcome>) {
        let failure = match result {
            Ok(Outcome::Renewed { .. }) => None,
            Ok(Outcome::NotHolder { .. }) => Some(lost_before_delivery()),
            Ok(other) => Some(unexpected(other)),
            Err(error) => Some(error),
        };
        // Mutex poisoning is harmless: no update leaves the data inconsistent.
        let mut progress = lock(renewing);
        progress.pending -= 1;
        progress.failure = progress.failure.take().or(failure);
        if progress.pending != 0 {
            return;
        }
        let (failure, acquire) = (progress.failure.take(), progress.request.take());
        drop(progress);
        match (failure, acquire) {
            (None, Some((acquire, first))) => self.handle_response(acquire, Ok(first)),
            (Some(error), Some((acquire, _))) => self.complete(acquire, Err(error)),
            (_, None) => {}
        }
    }

    /// Adds the request's grants to the holder's view. Adds none and returns false if any of them
    /// is already lost.
    fn track_all(&self, acquire: &AcquireRequest, keys: &[Key], first: Token) -> bool {
        let renew = acquire.renewal_mode();
        let track = |(key, token): (&Key, u64)| {
            self.track(
                acquire.session,
                key.clone(),
                Token(token),
                &acquire.options.terms(),
                renew,
                acquire.sent,
            )
        };
        let all_tracked = keys.iter().zip(first.0..).all(track);
        if !all_tracked {
            for (token, _) in (first.0..).zip(keys) {
                self.state.grants.remove(Token(token));
            }
        }
        all_tracked
    }

    /// Completes a request and passes the result to the caller.
    pub(super) fn complete(&self, acquire: AcquireRequest, result: Result<Token>) {
        let pending = self.state.pending().remove(&acquire.caller_id);
        debug_assert!(pending.is_some(), "a request completes exactly once");
        let (keys, cancelled) = pending.map_or_else(Default::default, |p| (p.keys, p.cancelled));
        let may_hold =
            acquire.refresh_attempts > 0 || result.as_ref().map_or_else(in_doubt, |_| true);
        let result = match (cancelled, result) {
            (Some(status), _) => Err(status.into()),
            (None, Err(_)) if self.state.closed.load(SeqCst) => Err(Status::Closed.into()),
            (None, Ok(first)) if !self.track_all(&acquire, &keys, first) => {
                Err(lost_before_delivery())
            }
            (None, Err(error)) if error.status() == Status::Timeout => {
                Err(self.timeout_error(&keys, false))
            }
            (None, result) => result,
        };
        if result.is_ok() {
            let latency_ns = acquire.started.elapsed_ns(self.context.now());
            self.context.acquire_latency.record(latency_ns / 1_000);
        }
        // The caller gets an error, but the ledger may have granted the lock. Release the lock by
        // cancelling the request, because the grant's token may be unknown.
        if may_hold && result.is_err() {
            self.state.cancel_in_doubt(acquire.requester, keys, acquire.open.id);
        }
        if result.as_ref().is_err_and(|e| !matches!(e.status(), Status::Busy | Status::LockDelay)) {
            self.state.start_audits();
        }
        (acquire.done)(result);
    }

    /// Asynchronous form of [`Session::acquire_token`]. `done` is called exactly once, never from
    /// within this call, on the thread selected by the `delivery` setting. The callback takes
    /// ownership of the grant and is responsible for releasing it.
    ///
    /// # Errors
    /// Invalid arguments, a closed session, and, if `timeout` is zero, a session that is not open
    /// yet. Later errors are passed to `done`.
    pub fn submit_acquire(
        &self,
        key: &[u8],
        options: &LockOptions,
        timeout: Option<Duration>,
        done: Box<dyn FnOnce(Result<Token>) + Send>,
    ) -> Result<AcquireId> {
        self.request_for_host(vec![Key::for_host(key)?], options, timeout, self.delivered(done)?)
    }

    /// Asynchronous form of [`Session::acquire_all_tokens`]. `done` is called as in
    /// [`Session::submit_acquire`] and receives the first key's token. The remaining keys have
    /// consecutive tokens.
    ///
    /// # Errors
    /// See [`Session::submit_acquire`].
    pub fn submit_acquire_all(
        &self,
        keys: &[&[u8]],
        options: &LockOptions,
        timeout: Option<Duration>,
        done: Box<dyn FnOnce(Result<Token>) + Send>,
    ) -> Result<AcquireId> {
        self.request_for_host(parse_keys(keys)?, options, timeout, self.delivered(done)?)
    }

    /// Like [`Session::submit_acquire`], but makes a single attempt.
    #[cfg(test)]
    pub(crate) fn submit_attempt(
        &self,
        key: &[u8],
        options: &LockOptions,
        timeout: Option<Duration>,
        done: AcquireCallback,
    ) -> Result<AcquireId> {
        self.request_locks(vec![Key::for_host(key)?], options, timeout, self.delivered(done)?)
    }

    /// Makes `done` run on the thread that the `delivery` setting selects.
    fn delivered(&self, done: AcquireCallback) -> Result<AcquireCallback> {
        self.context.delivery.start()?;
        let context = self.context.clone();
        Ok(Box::new(move |result| context.delivery.complete(Box::new(move || done(result)))))
    }

    /// Cancels a request. Returns true if the request was still pending: its callback receives
    /// [`Status::Cancelled`], and any lock granted meanwhile is released. Returns false if the
    /// request has already completed: its callback has received the result or soon will.
    pub fn cancel(&self, request_id: AcquireId) -> bool {
        if self.end_wait(request_id, Status::Cancelled.into()) {
            return true;
        }
        let (keys, requester) = match self.state.pending().get_mut(&request_id.0) {
            Some(pending) => {
                pending.cancelled.get_or_insert(Status::Cancelled);
                (pending.keys.clone(), pending.requester)
            }
            None => return false,
        };
        if requester == Requester::Gate && self.state.cancel_unsent(request_id.0) {
            return true;
        }
        let (state, session) = (self.state.clone(), self.state.id());
        let request =
            Request { session, seq: 0, op: Op::Cancel { keys: keys.clone(), req: request_id.0 } };
        let done = move |result: Result<Outcome>| {
            if result.is_err_and(|error| state.retries_after(&error)) && state.id() == session {
                state.retry_later(InDoubtRequest::Acquire(requester, keys, request_id.0));
            }
        };
        self.state.submit_for(requester, request, Box::new(done));
        true
    }
}

/// Tests of responses that arrive after their grant was lost or their request was cancelled.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::base::interrupt::{InterruptPoll, interruptible};
    use crate::base::{Config, SeededRng, VirtualClock};
    use crate::node::{Env, Node};

    fn node() -> Node {
        let mut config = Config::new();
        config.set("delivery", "fd").unwrap();
        let clock = Arc::new(VirtualClock::new(1_000_000_000_000));
        Node::open_with(&config, Env { clock, rng: Box::new(SeededRng::new(7)), manual: true })
            .unwrap()
    }

    /// Acquires `keys` in the ledger, runs `meanwhile`, then delivers the response to the session.
    fn deliver_late(
        session: &Session,
        keys: &[&[u8]],
        meanwhile: impl FnOnce(AcquireId),
    ) -> Result<Token> {
        let options = LockOptions::default();
        let (id, request_id) = (session.id(), session.state.next_request_id.fetch_add(1, SeqCst));
        let (sender, receiver) = mpsc::sync_channel(1);
        let done = Box::new(move |result| sender.send(result).unwrap());
        let request = AcquireRequest {
            session: id,
            caller_id: request_id,
            open: session.state.begin_request(request_id),
            options,
            requester: Requester::Host,
            sent: session.context.now(),
            started: session.context.now(),
            refresh_attempts: 0,
            done,
        };
        let keys = parse_keys(keys).unwrap();
        session.state.pending().insert(
            request_id,
            PendingAcquire { keys: keys.clone(), requester: Requester::Host, cancelled: None },
        );
        let granted = session
            .context
            .engine
            .execute(&Request { session: id, seq: 0, op: request.op(keys, None) })
            .and_then(granted_token);
        assert!(granted.is_ok());
        meanwhile(AcquireId(request_id));
        session.handle_response(request, granted);
        receiver.recv().unwrap()
    }

    #[test]
    fn grant_revoked_before_its_response_is_not_returned() {
        let node = node();
        let (own, other) =
            (node.session(), node.open_session("other", Duration::from_secs(9)).unwrap());
        for keys in [&[&b"a"[..]][..], &[b"a", b"b"]] {
            let result = deliver_late(&own, keys, |_| {
                assert!(other.force_release(b"a", Duration::ZERO).unwrap())
            });
            assert_eq!(result.unwrap_err().status(), Status::Unavailable);
            for key in keys {
                let other_grant = other.try_acquire(key, &LockOptions::default()).unwrap();
                assert!(other_grant.is_some(), "all keys were released");
            }
        }
    }

    #[test]
    fn grant_of_expired_session_is_not_adopted_after_reopening() {
        let node = node();
        let own = node.session();
        let id = own.id();
        let result = deliver_late(&own, &[b"a"], |_| {
            own.context
                .engine
                .execute(&Request { session: id, seq: 0, op: Op::CloseSession })
                .unwrap();
            own.state.handle_termination(id, crate::node::LossReason::SessionExpired);
            own.state.open().unwrap();
        });
        assert_eq!(result.unwrap_err().status(), Status::Unavailable);
    }

    #[test]
    fn grant_arriving_during_close_is_released() {
        let node = node();
        let own = node.session();
        let result = deliver_late(&own, &[b"a"], |_| own.state.cancel_all());
        assert_eq!(result.unwrap_err().status(), Status::Closed);
        assert!(own.holder(b"a").unwrap().is_none());
    }

    #[test]
    fn cancelling_a_nested_acquisition_does_not_release_the_outer_one() {
        let node = node();
        let own = node.session();
        let options = LockOptions { owner: 1, ..LockOptions::default() };
        let token = own.try_acquire_token(b"a", &options).unwrap();
        let nested = own.submit_acquire(b"a", &options, None, Box::new(|_| {})).unwrap();
        assert!(!own.cancel(nested), "the request has already completed");
        own.release(b"a", token).unwrap();
        assert!(own.is_held(b"a", token) && own.holder(b"a").unwrap().is_some());
        own.release(b"a", token).unwrap();
        assert!(own.holder(b"a").unwrap().is_none());
    }

    thread_local! {
        /// A response that arrives while the caller is being interrupted.
        static LATE_RESPONSE: Cell<Option<(mpsc::SyncSender<Result<Token>>, Token)>> =
            const { Cell::new(None) };
    }

    #[test]
    fn interrupted_caller_holds_no_lock() {
        let node = node();
        let own = node.session();
        let key = parse_keys(&[b"a"]).unwrap().remove(0);
        let receive_interrupted = |request, receiver: &mpsc::Receiver<Result<Token>>| {
            let stop = || {
                if let Some((sender, token)) = LATE_RESPONSE.take() {
                    sender.send(Ok(token)).unwrap();
                }
                InterruptPoll::Stop
            };
            interruptible(stop, || own.receive_token(request, &key, receiver))
        };
        let token = own.try_acquire_token(b"a", &LockOptions::default()).unwrap();
        let (sender, receiver) = mpsc::sync_channel(1);
        LATE_RESPONSE.set(Some((sender, token)));
        let completed = AcquireId(u64::MAX);
        assert_eq!(
            receive_interrupted(completed, &receiver).unwrap_err().status(),
            Status::Unavailable
        );
        assert!(own.holder(b"a").unwrap().is_none());
        // Now interrupt a request that is still pending.
        let result = deliver_late(&own, &[b"a"], |request| {
            let (_sender, receiver) = mpsc::sync_channel(1);
            assert!(receive_interrupted(request, &receiver).is_err());
        });
        assert_eq!(result.unwrap_err().status(), Status::Cancelled);
        assert!(own.holder(b"a").unwrap().is_none());
    }
}
