//! Sessions: the identities under which a host holds locks.
//!
//! The *holder's view* of a grant is the deadline that this process computes from its local clocks.
//! That deadline is never later than the grant's expiry in the ledger (see `grants`). The "common
//! errors" are listed on `Node`.

mod acquire;
mod effects;
mod election;
mod grant;
mod grants;
mod holder;
mod methods;
mod release_all;
mod state;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod timeout_error;

pub(super) use self::election::LeaderView;
pub use self::election::{Election, Leader, Leadership};
pub use self::grant::Grant;
pub(super) use self::holder::Takeover;
pub use self::holder::{AcquireId, LOSSES_MAX};
pub(super) use self::state::{SessionObserver, SessionState};

use crate::engine::LedgerReader;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use self::holder::{Step, in_doubt, is_retried_after, session_closed};
use super::context::NodeContext;
use super::convert::{not_holder, unexpected};
use super::delivery::{check_may_block, in_callback};
use super::eviction::CurrentHolders;
use super::options::{Holder, LockOptions, TTL_MAX, ttl_ms};
use super::wake::Deadline;
use crate::base::completion::exactly_once;
use crate::base::interrupt::{self, receive, receive_within};
use crate::base::{Error, Key, KeyRef, Result, SessionId, Status, Token};
use crate::engine::Completion;
use crate::ledger::{Op, Outcome, Rejection};

/// Delay between two checks of [`Session::wait_ready`].
const READY_RETRY_DELAY: Duration = Duration::from_millis(50);

/// An identity under which locks are held. Thread-safe; clones share the session.
#[derive(Clone)]
pub struct Session {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) state: Arc<SessionState>,
}

impl Session {
    pub(super) fn new(state: Arc<SessionState>) -> Session {
        Session { context: state.context.clone(), state }
    }

    /// Returns the session's ID in the ledger, or 0 while it is not open: before the cluster first
    /// has a quorum, and between expiry and reopening.
    pub fn id(&self) -> SessionId {
        self.state.id()
    }

    /// Returns the holder name that other callers see. For the default session, this is the node
    /// ID.
    pub fn name(&self) -> &str {
        self.state.name()
    }

    #[inline]
    fn check_not_closed(&self) -> Result<()> {
        self.context.check()?;
        if self.state.is_closed() { Err(session_closed()) } else { Ok(()) }
    }

    #[inline]
    pub(super) fn check(&self) -> Result<SessionId> {
        self.check_not_closed()?;
        match self.state.id() {
            SessionId(0) => Err(self.state.not_open_error(Status::Unavailable)),
            id => Ok(id),
        }
    }

    /// Like `check`, but waits for the session to open, which in a cluster requires a quorum.
    #[inline]
    pub(crate) fn ready(&self) -> Result<SessionId> {
        let id = self.state.id();
        if id.0 != 0 && self.context.is_running() && !self.state.is_closed() {
            return Ok(id);
        }
        self.wait_until_open()
    }

    /// Waits up to `timeout` until the session is open and a quorum has responded. Outside
    /// a cluster, a session is ready immediately. With a zero timeout, the last renewal decides.
    ///
    /// # Errors
    /// - [`Status::Timeout`]: the message lists the unreachable members.
    /// - [`Status::Forbidden`] if a client lacks permission, or [`Status::Limit`] if it has
    ///   exhausted its session quota. See [`super::Node::set_acl`].
    /// - [`Status::Refused`] if the members reject this client.
    /// - [`Status::WouldDeadlock`] inside a callback.
    /// - [`Status::Closed`], [`Status::Poisoned`] or [`Status::Forked`] if the node is unusable.
    pub fn wait_ready(&self, timeout: Duration) -> Result<()> {
        check_may_block()?;
        let deadline = Deadline::after(timeout);
        loop {
            let was_open = self.id().0 != 0;
            if self.state.wait_open(deadline.remaining())? {
                self.check_not_closed()?;
                if !was_open || self.reaches_quorum(timeout, &deadline) {
                    return Ok(());
                }
            }
            self.check_not_closed()?;
            if deadline.remaining().is_zero() || self.state.rejection().is_some() {
                return Err(self.state.outage_error(Status::Timeout, None));
            }
            interrupt::sleep(READY_RETRY_DELAY.min(deadline.remaining()))?;
        }
    }

    /// Renews the session, because an open session shows only that there once was a quorum.
    fn reaches_quorum(&self, timeout: Duration, deadline: &Deadline) -> bool {
        if !self.context.engine.needs_quorum() {
            return true;
        }
        if self.context.engine.link_error().is_some() {
            return false;
        }
        // A readiness probe must not keep the locks of a hung host alive.
        if timeout.is_zero() || self.state.is_watchdog_expired() {
            return self.state.is_responding();
        }
        let wait = deadline.remaining().max(self.state.inspect(|holder| holder.response_wait()));
        let receiver = self.submit(|holder, step, done| holder.renew_for(step, done));
        matches!(receive_within(&receiver, wait), Ok(Ok(Outcome::Renewed { .. })))
    }

    /// Returns the `request_timeout_ms` setting, which bounds every call that does not wait for a
    /// lock.
    pub fn request_timeout(&self) -> Duration {
        self.context.request_timeout()
    }

    #[cold]
    fn wait_until_open(&self) -> Result<SessionId> {
        if self.id().0 == 0 && self.context.engine.needs_quorum() && !in_callback() {
            self.state.wait_open(self.request_timeout())?;
        }
        self.check()
    }

    /// Releases a lock asynchronously. `done` is called as in [`Session::submit_acquire`].
    ///
    /// # Errors
    /// Fails immediately if an argument is invalid or the session is not open. Later errors are
    /// passed to `done`.
    pub fn submit_release(
        &self,
        key: &[u8],
        token: Token,
        done: Box<dyn FnOnce(Result<()>) + Send>,
    ) -> Result<()> {
        let session = self.check()?;
        let key = Key::new(key)?;
        self.context.delivery.start()?;
        if self.release_locally(key.as_bytes(), token) {
            self.context.delivery.complete(Box::new(move || done(Ok(()))));
            return Ok(());
        }
        let (this, released) = (self.clone(), key.clone());
        let on_result = Box::new(move |outcome: Result<Outcome>| {
            let result = this.finish_release(&released, token, outcome);
            this.context.delivery.complete(Box::new(move || done(result)));
        });
        let caller = Some(exactly_once(on_result));
        self.state.step(|holder, step| holder.release(step, session, key, token, caller));
        Ok(())
    }

    /// Releases a lock, or one acquisition of a reentrant lock.
    ///
    /// # Errors
    /// - [`Status::NotHolder`] if `token` is not this session's current grant. Nothing is changed,
    ///   and the error carries the current holder's token.
    /// - [`Status::Unavailable`] if the cluster does not respond in time. The caller no longer
    ///   holds the lock, and the release is retried in the background until it gets a response.
    #[inline]
    pub fn release(&self, key: &[u8], token: Token) -> Result<()> {
        let session = self.ready()?;
        let (bytes, key) = (key, KeyRef::new(key)?);
        if self.release_locally(bytes, token) {
            return Ok(());
        }
        let Some(engine) = self.context.engine.as_memory() else {
            return self.release_slow(session, key.to_key(), token);
        };
        match engine.release(session, key, token)? {
            Outcome::Released => {
                if !self.state.grants.remove(token) {
                    self.end_delay(&key.to_key(), token);
                }
                Ok(())
            }
            outcome => self.finish_release(&key.to_key(), token, Ok(outcome)),
        }
    }

    /// Gives up a manually renewed grant now, but keeps its lock from others for `delay`. That
    /// outlasts this process, but not the session's TTL. The grant cannot be renewed meanwhile. A
    /// nested acquisition is only undone.
    ///
    /// # Errors
    /// Those of [`Session::release`]. [`Status::InvalidArgument`] if the node renews the grant, or
    /// if `delay` exceeds the maximum TTL.
    pub fn release_after(&self, key: &[u8], token: Token, delay: Duration) -> Result<()> {
        let Some(key) = self.check_delay(key, token, delay)? else { return Ok(()) };
        let call = |holder: &mut holder::Holder<_>, step: &mut Step<_>, done| {
            holder.release_after(step, key, token, delay, Some(done));
        };
        match receive(&self.submit(call))? {
            Ok(Outcome::Renewed { .. }) => Ok(()),
            Ok(Outcome::NotHolder { current }) => Err(not_holder(current)),
            Ok(other) => Err(self.unexpected(other)),
            // A lock service that cannot renew keeps the lock's TTL, in case this process ends.
            Err(error) if error.status() == Status::Unsupported => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Like [`Session::release_after`], but does not wait for the ledger. For use in destructors.
    ///
    /// # Errors
    /// Invalid arguments, and a session that is not open.
    pub fn release_later_after(&self, key: &[u8], token: Token, delay: Duration) -> Result<()> {
        if let Some(key) = self.check_delay(key, token, delay)? {
            self.state.step(|holder, step| holder.release_after(step, key, token, delay, None));
        }
        Ok(())
    }

    /// Checks the arguments of a delayed release. Returns `None` if it has undone a nested
    /// acquisition instead.
    fn check_delay(&self, key: &[u8], token: Token, delay: Duration) -> Result<Option<Key>> {
        self.check()?;
        let key = Key::new(key)?;
        if delay > TTL_MAX {
            return Err(Error::invalid("delay", format_args!("{delay:?} exceeds {TTL_MAX:?}")));
        }
        if self.state.grants.ttl_ns(token).is_some() {
            return Err(Error::invalid("token", "the grant is not renewed manually"));
        }
        Ok((!self.state.grants.release_nested(key.as_bytes(), token)).then_some(key))
    }

    /// Forgets a grant that is ending, and that is not in the holder's view. Its release may have
    /// been delayed, and a renewal may be taking it back.
    #[cold]
    fn end_delay(&self, key: &Key, token: Token) {
        self.state.step(|holder, step| {
            holder.end_delay(key, token);
            step.grants.remove_matching(key.as_bytes(), token);
        });
    }

    /// Releases a lock on any node that is not in-memory.
    fn release_slow(&self, session: SessionId, key: Key, token: Token) -> Result<()> {
        let released = key.clone();
        let receiver =
            self.submit(|holder, step, done| holder.release(step, session, key, token, Some(done)));
        self.finish_release(&released, token, self.context.engine.receive(&receiver).flatten())
    }

    /// Returns true if the release needs no request: either it undoes a nested acquisition, or the
    /// grant is a gate's lease. A gate releases its own lease after it has drained.
    #[inline]
    fn release_locally(&self, key: &[u8], token: Token) -> bool {
        self.state.grants.release_nested(key, token) || self.state.release_through_gate(token)
    }

    fn finish_release(&self, key: &Key, token: Token, result: Result<Outcome>) -> Result<()> {
        let has_log = self.context.engine.outcome_may_be_unknown();
        let result = match result {
            Ok(Outcome::Released) => Ok(()),
            Ok(Outcome::NotHolder { current }) => Err(not_holder(current)),
            // The release may have taken effect and will be retried, so another session can get
            // the lock at any time.
            Err(error) if is_retried_after(&error, has_log) => Err(error),
            Ok(other) => return Err(self.unexpected(other)),
            Err(error) => return Err(error),
        };
        if !self.state.grants.remove_matching(key.as_bytes(), token) {
            self.end_delay(key, token);
        }
        result
    }

    /// Transfers an exclusive lock to the waiting session named `to`, bypassing earlier waiters. A
    /// reentrant lock is transferred even if it was acquired several times. Returns false and
    /// changes nothing if no such session is waiting.
    ///
    /// # Errors
    /// See [`Session::release`]. [`Status::InvalidArgument`] if the lock is not exclusive;
    /// [`Status::Misuse`] if it is a gate's lease. After [`Status::Unavailable`], the lock is
    /// either transferred or released.
    pub fn hand_over(&self, key: &[u8], token: Token, to: &str) -> Result<bool> {
        let session = self.ready()?;
        if self.state.is_gate_lease(token) {
            let message = "cannot hand over the lease of a gate directly; use the gate's resign_to";
            return Err(Error::new(Status::Misuse, message));
        }
        let key = Key::new(key)?;
        let op = Op::HandOver { key: key.clone(), token, to: to.to_owned() };
        let result = self.context.engine.execute_op(session, op);
        match &result {
            Ok(Outcome::NoSuccessor) => return Ok(false),
            // The outcome is unknown, so the caller must assume that it has lost the lock. Release
            // the lock: if the transfer failed, session renewals would otherwise keep it held.
            Err(error) if in_doubt(error) => self.release_lost(session, key.clone(), token),
            Err(error) => return Err(error.clone()),
            Ok(_) => {}
        }
        self.finish_release(&key, token, result).map(|()| true)
    }

    /// Releases a lock in the background, for use in destructors. Never blocks or fails. If a
    /// leader failure or quorum loss interrupts the request, the request is retried until the
    /// ledger responds or the session ends.
    pub fn release_later(&self, key: &[u8], token: Token) {
        if self.release_locally(key, token) {
            return;
        }
        if !self.state.grants.remove_matching(key, token)
            && let Ok(key) = Key::new(key)
            && self.context.is_running()
        {
            self.end_delay(&key, token);
        }
        // A closed session's lock need not wait for its expiry once its work has ended. However,
        // the session no longer knows whether this is the last release of a reentrant lock.
        if self.state.is_closed() && self.state.grants.has_owners() {
            return;
        }
        if self.context.is_running()
            && let Ok(key) = Key::new(key)
        {
            self.release_lost(self.id(), key, token);
        }
    }

    /// Releases a grant that the host no longer holds, but that the ledger may still record.
    fn release_lost(&self, session: SessionId, key: Key, token: Token) {
        match self.context.engine.as_memory() {
            Some(engine) => _ = engine.release(session, key.borrowed(), token),
            None => self.state.step(|holder, step| holder.release(step, session, key, token, None)),
        }
    }

    /// Gives the holder a call, and returns the channel on which its result arrives.
    fn submit(
        &self,
        call: impl FnOnce(&mut holder::Holder<Completion>, &mut Step<Completion>, Completion),
    ) -> mpsc::Receiver<Result<Outcome>> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let done = exactly_once(Box::new(move |result| _ = sender.send(result)));
        self.state.step(|holder, step| call(holder, step, done));
        receiver
    }

    /// Converts an outcome that a call cannot use. If the call has raced with `close`, the ledger
    /// finds no session, but the caller must not be told that the session has expired.
    #[cold]
    fn unexpected(&self, outcome: Outcome) -> Error {
        let is_gone = outcome == Outcome::Rejected(Rejection::NoSession);
        self.check_not_closed().err().filter(|_| is_gone).unwrap_or_else(|| unexpected(outcome))
    }

    /// Executes an operation that replaces a value, such as a grant's deadline. It is sent only
    /// once this session's earlier operations on that value have ended, or can no longer apply.
    ///
    /// # Errors
    /// Those of the engine.
    pub(crate) fn overwrite(&self, session: SessionId, op: impl Into<Op>) -> Result<Outcome> {
        let op = op.into();
        receive(&self.submit(|holder, step, done| holder.overwrite(step, session, op, done)))?
    }

    /// Like [`Session::overwrite`], but does not block, and calls `done` with the response.
    #[cfg(feature = "cluster")]
    pub(crate) fn overwrite_async(&self, session: SessionId, op: Op, done: Completion) {
        self.state.step(|holder, step| holder.overwrite(step, session, op, exactly_once(done)));
    }

    /// Executes an operation that needs no session, such as an operator's command. One that
    /// overwrites something borrows this session's sequence numbers, if the session is open.
    ///
    /// # Errors
    /// Those of the engine.
    #[cfg(feature = "cluster")]
    pub(crate) fn command(&self, op: impl Into<Op>) -> Result<Outcome> {
        let (op, session) = (op.into(), self.id());
        if op.overwrites() && session.0 != 0 {
            match self.overwrite(session, op.clone())? {
                Outcome::Rejected(Rejection::NoSession) => {}
                outcome => return Ok(outcome),
            }
        }
        self.context.engine.execute(&crate::ledger::Request { session: SessionId(0), seq: 0, op })
    }

    /// Closes the session and cancels its pending requests. Locks that are still held are reported
    /// as lost and left to expire; call [`Session::release_all`] first if their work has ended.
    /// Idempotent.
    ///
    /// # Errors
    /// The common errors. If the request to the ledger fails, the session is closed locally anyway,
    /// and expires in the ledger after its TTL.
    pub fn close(&self) -> Result<()> {
        self.context.check()?;
        match receive(&self.submit(|holder, step, done| holder.close(step, done)))? {
            Ok(Outcome::Closed | Outcome::Cancelled { .. }) => Ok(()),
            Ok(other) => Err(unexpected(other)),
            // The ledger session had already ended.
            Err(error) if error == session_closed() => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Like [`Session::close`], but does not block or report errors. For use in destructors.
    pub fn close_later(&self) {
        if self.context.check().is_ok() {
            self.close_async(Box::new(drop));
        }
    }

    /// Closes the session without blocking, and calls `done` when the ledger responds.
    pub(in crate::node) fn close_async(&self, done: Completion) {
        self.state.step(|holder, step| holder.close(step, exactly_once(done)));
    }

    /// Rejects a gate's lease TTL if it exceeds the session TTL, because a lease expires with its
    /// session. An external lock service has no sessions, so this limit does not apply there.
    pub(crate) fn check_lease_ttl(&self, argument: &str, ttl: Duration) -> Result<()> {
        let max = self.state.ttl();
        if ttl <= max || self.context.engine.has_per_grant_deadlines() {
            return Ok(());
        }
        let (ttl, max) = (ttl.as_millis(), max.as_millis());
        let cause =
            format_args!("{ttl} ms exceeds the session TTL ({max} ms); raise session_ttl_ms");
        Err(Error::invalid(argument, cause))
    }

    /// Extends a grant to `ttl` from now, and returns its remaining time in the holder's view. If
    /// session renewals extend the grant, as they do by default, the call renews the grant with its
    /// original TTL instead of `ttl`.
    ///
    /// # Errors
    /// [`Status::NotHolder`] if the grant is no longer held.
    pub fn renew(&self, key: &[u8], token: Token, ttl: Duration) -> Result<Duration> {
        let session = self.check()?;
        let key = Key::new(key)?;
        ttl_ms(ttl)?;
        let expired = || {
            self.check_not_closed()?;
            Err(Error::new(Status::NotHolder, "cannot renew the lock: it has expired"))
        };
        if self.state.grants.has_expired(token) {
            return expired();
        }
        // An automatically renewed grant keeps its TTL, which determines the renewal interval.
        let ttl = self.state.grants.ttl_ns(token).map_or(ttl, Duration::from_nanos);
        let op = Op::Renew { key: key.clone(), token, ttl_ms: ttl_ms(ttl)? };
        match self.overwrite(session, op)? {
            Outcome::Renewed { .. } if self.state.grants.has_expired(token) => {
                self.release_lost(session, key, token);
                expired()
            }
            Outcome::Renewed { .. } => {
                // The ledger's answer can promise too much: the session may end sooner in this
                // view, and a release by another thread may be on its way.
                let remaining = self.remaining(key.as_bytes(), token);
                if remaining.is_zero() { expired() } else { Ok(remaining) }
            }
            Outcome::NotHolder { current } => {
                self.state.grants.remove_matching(key.as_bytes(), token);
                Err(not_holder(current))
            }
            other => Err(self.unexpected(other)),
        }
    }

    /// Operator command: revokes a lock from all its holders, and blocks new grants for `delay`.
    /// Returns false if the lock was not held.
    ///
    /// The lease of a gate is not reassigned until its holder confirms that the gate is closed, or
    /// until the lease expires.
    ///
    /// # Errors
    /// The common errors; see [`super::Node`].
    pub fn force_release(&self, key: &[u8], delay: Duration) -> Result<bool> {
        self.force_release_up_to(key, self.eviction_bound(key)?, delay)
    }

    /// Reads the highest token that a command which ends the grants of `key` should affect, or
    /// `None` if it cannot be bounded. A caller that can be cancelled reads this as a step of its
    /// own, so that the command cannot affect a grant that is made after the cancellation.
    ///
    /// # Errors
    /// The common errors; see [`super::Node`].
    pub fn eviction_bound(&self, key: &[u8]) -> Result<Option<Token>> {
        self.ready()?;
        Ok(CurrentHolders::read(&self.context.engine, key)?.max_token)
    }

    /// Like [`Session::force_release`], with a bound from [`Session::eviction_bound`].
    ///
    /// # Errors
    /// See [`Session::force_release`].
    pub fn force_release_up_to(
        &self,
        key: &[u8],
        bound: Option<Token>,
        delay: Duration,
    ) -> Result<bool> {
        self.check()?;
        let delay_ms =
            u32::try_from(delay.as_millis()).map_err(|_| Error::invalid("delay", "too long"))?;
        CurrentHolders::up_to(&self.context.engine, key, bound)?.force_release(delay_ms)
    }

    /// Returns the lock's holder, or the holder with the lowest token if there are several.
    /// Linearizable.
    ///
    /// # Errors
    /// The common errors; see [`super::Node`].
    pub fn holder(&self, key: &[u8]) -> Result<Option<Holder>> {
        self.context.check()?;
        let oldest = self.context.engine.oldest_holder(&Key::new(key)?)?;
        Ok(oldest.map(|oldest| super::options::holder(oldest.holder, oldest.waiters)))
    }

    /// Returns a grant's remaining time in the holder's view, or zero if it is not held. Reads only
    /// the local clocks.
    pub fn remaining(&self, key: &[u8], token: Token) -> Duration {
        if self.check().is_err() || self.state.grants.is_for_another_key(key, token) {
            return Duration::ZERO;
        }
        Duration::from_nanos(self.state.grants.remaining_ns(token, self.context.now()).unwrap_or(0))
    }

    /// Like [`Session::is_held`], for a caller that knows only the token.
    pub(crate) fn is_held_locally(&self, token: Token) -> bool {
        self.check().is_ok()
            && self
                .state
                .grants
                .remaining_ns(token, self.context.now())
                .is_some_and(|remaining| remaining > 0)
    }

    /// Returns whether the grant is held in the holder's view. See [`Session::remaining`].
    pub fn is_held(&self, key: &[u8], token: Token) -> bool {
        !self.remaining(key, token).is_zero()
    }

    /// Acquires the lock if it is available, and returns `None` otherwise.
    ///
    /// # Errors
    /// Those of [`Session::try_acquire_token`], except `Busy` and `LockDelay`.
    pub fn try_acquire(&self, key: &[u8], options: &LockOptions) -> Result<Option<Grant>> {
        match self.try_acquire_token(key, options) {
            Ok(token) => Ok(Some(Grant::new(self.clone(), Key::new(key)?, token))),
            Err(e) if matches!(e.status(), Status::Busy | Status::LockDelay) => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Acquires the lock, waiting up to `timeout` (`None` waits indefinitely).
    ///
    /// # Errors
    /// See [`Session::acquire_token`].
    pub fn acquire(
        &self,
        key: &[u8],
        options: &LockOptions,
        timeout: Option<Duration>,
    ) -> Result<Grant> {
        let token = self.acquire_token(key, options, timeout)?;
        Ok(Grant::new(self.clone(), Key::new(key)?, token))
    }

    /// Poisons the session's node, so that it rejects all further calls. See
    /// [`super::Node::poison`].
    pub fn poison_node(&self, reason: &str) {
        self.state.notify(|node| node.poison_node(reason));
    }
}
