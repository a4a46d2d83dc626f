//! The calls that acquire locks. They check their arguments, and leave the rest to the holder.
//! Only `try_acquire` on an in-memory node bypasses it.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::Session;
use super::grants::LeaseStart;
use super::holder::{AcquireId, LockRequest, Requester, lost_before_delivery};
use crate::base::clock::NS_PER_MS;
use crate::base::completion::exactly_once;
use crate::base::interrupt;
use crate::base::{Error, Key, KeyRef, Moment, Result, SessionId, Status, Token};
use crate::ledger::{Outcome, RenewalMode};
use crate::node::convert::{TokenSlot, granted_token, lock_spec, parse_keys};
use crate::node::delivery::check_may_block;
use crate::node::options::{LockOptions, LockTerms, Renew, not_reentrant};

/// Receives the result of a request, exactly once.
type AcquireCallback = Box<dyn FnOnce(Result<Token>) + Send>;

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
            return self.try_acquire_through_holder(key.to_key(), terms);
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

    /// Handles a request that the in-memory ledger has not granted.
    #[cold]
    fn not_granted(&self, key: Key, terms: &LockTerms<'_>, outcome: Outcome) -> Result<Token> {
        self.check_not_closed()?;
        if let Outcome::Held(conflict) = outcome
            && conflict.session == self.id()
            && self.state.inspect(|holder| holder.is_inherited(&self.state.grants, conflict.token))
        {
            return self.try_acquire_through_holder(key, terms);
        }
        granted_token(outcome)
    }

    #[inline(never)]
    fn try_acquire_through_holder(&self, key: Key, terms: &LockTerms<'_>) -> Result<Token> {
        let request = self.for_host(vec![key.clone()], &(*terms).into(), Some(Duration::ZERO));
        self.wait_for_token(request, &[key], &drop)
    }

    /// Adds a grant of the in-memory ledger to the holder's view. Returns false if the grant, or
    /// the ledger session `session`, has already ended.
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
        let start = match renew {
            RenewalMode::Manual => LeaseStart::Own(sent),
            _ => LeaseStart::Session { requested_at: sent },
        };
        if !self.state.grants.add(key, token, terms.ttl_ms * NS_PER_MS, start, renew) {
            return false;
        }
        // Check the session ID after adding the grant. If the session has already ended, the grant
        // is removed here. If it ends later, its termination handler removes the grant.
        if self.state.id() != session || self.state.is_closed() {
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
        let request = self.for_host(keys.clone(), options, timeout);
        if !request.outlasts_outages {
            self.ready()?;
        }
        match self.wait_for_token(request, &keys, submitted) {
            Err(error) if error.status() == Status::Timeout => Err(self.timeout_error(&keys, true)),
            first => Ok((first?.0..).map(Token).take(keys.len()).collect()),
        }
    }

    /// Starts a request for `keys`, and waits for the first key's token. A caller that is
    /// interrupted holds nothing afterwards.
    fn wait_for_token(
        &self,
        request: LockRequest,
        keys: &[Key],
        submitted: &dyn Fn(AcquireId),
    ) -> Result<Token> {
        // The clock of an in-memory node may be simulated, so there the caller keeps its own time.
        let is_in_memory = self.context.engine.as_memory().is_some();
        let local_timeout = request.timeout.filter(|timeout| is_in_memory && !timeout.is_zero());
        let slot = Arc::new(TokenSlot::default());
        let sender = slot.clone();
        let id = self.start(request, move |result| sender.set(result))?;
        submitted(id);
        if let Some(reader) = self.context.engine.response_reader() {
            reader.read(&mut || slot.is_empty());
        }
        let result = match slot.wait(local_timeout) {
            Some(result) => result,
            None if self.cancel(id) => Err(Status::Timeout.into()),
            // Too late to cancel: the request has just completed and its result is imminent.
            None => interrupt::uninterruptible(|| slot.wait(None))
                .unwrap_or_else(|| Err(Status::Internal.into())),
        };
        if let Err(interrupted) = interrupt::check() {
            for (key, token) in keys.iter().zip(result.into_iter().flat_map(|first| first.0..)) {
                self.release_later(key.as_bytes(), Token(token));
            }
            return Err(interrupted);
        }
        result
    }

    fn for_host(
        &self,
        keys: Vec<Key>,
        options: &LockOptions,
        timeout: Option<Duration>,
    ) -> LockRequest {
        let outlasts_outages =
            timeout != Some(Duration::ZERO) && self.context.engine.outcome_may_be_unknown();
        let (options, requester) = (options.clone(), Requester::Host);
        LockRequest { keys, options, requester, timeout, outlasts_outages }
    }

    /// Sends a lock request, without retries. `done` receives the token of the first key, on
    /// whichever thread completes the request.
    pub(crate) fn request_locks(
        &self,
        keys: Vec<Key>,
        options: &LockOptions,
        timeout: Option<Duration>,
        done: AcquireCallback,
    ) -> Result<AcquireId> {
        self.start(
            LockRequest { outlasts_outages: false, ..self.for_host(keys, options, timeout) },
            done,
        )
    }

    /// Requests the lease of a gate, and waits in its queue without a timeout.
    pub(in crate::node) fn request_gate_lease(
        &self,
        key: Key,
        options: &LockOptions,
        done: AcquireCallback,
    ) -> Result<AcquireId> {
        self.state.has_gates.store(true, SeqCst);
        let (keys, options, requester) = (vec![key], options.clone(), Requester::Gate);
        self.start(
            LockRequest { keys, options, requester, timeout: None, outlasts_outages: false },
            done,
        )
    }

    fn start(
        &self,
        request: LockRequest,
        done: impl FnOnce(Result<Token>) + Send + 'static,
    ) -> Result<AcquireId> {
        if request.outlasts_outages {
            self.check_not_closed()?;
        } else {
            self.check()?;
        }
        let terms = request.options.terms();
        terms.check()?;
        // The owner of a re-entrant lock must not wait behind those who wait for it.
        if terms.owner != 0 {
            let [key] = &request.keys[..] else { return Err(not_reentrant()) };
            if let Some(token) = self.acquire_nested(key.clone(), &terms)? {
                done(Ok(token));
                return Ok(self.state.step(|holder, _| holder.unused_wait_id()));
            }
        }
        let may_wait = request.timeout != Some(Duration::ZERO);
        let timing = may_wait.then(|| (self.context.clone(), self.context.now()));
        let caller = exactly_once(Box::new(move |result: Result<Outcome>| {
            if let (Some((context, started)), Ok(_)) = (timing, &result) {
                context.acquire_latency.record(started.elapsed_ns(context.now()) / 1_000);
            }
            done(result.and_then(granted_token));
        }));
        Ok(self.state.step(|holder, step| holder.acquire(step, request, caller)))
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
        self.start(
            self.for_host(vec![Key::for_host(key)?], options, timeout),
            self.delivered(done)?,
        )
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
        self.start(self.for_host(parse_keys(keys)?, options, timeout), self.delivered(done)?)
    }

    /// Like [`Session::submit_acquire`], but makes a single request.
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
        let cancelled = Error::from(Status::Cancelled);
        self.state.step(|holder, step| holder.fail_wait(step, request_id, cancelled))
    }
}
