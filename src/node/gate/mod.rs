//! The host-facing gate API.
//!
//! A gate stops a deposed primary from acknowledging writes. The host obtains a permit before each
//! write. Afterwards, it acknowledges the write only if the permit's verdict is `Held`. The state
//! machine and the hot path are in `crate::gate`. There, the `Publisher` tracks the lease and
//! writes its deadline to the gate's cell. This module supplies the publisher with a lease from one
//! of two sources:
//!
//! - heartbeats from an external controller ([`Gate::heartbeat`], or `receiver`), or
//! - a lock that the gate itself *campaigns* for, that is, requests and waits for ([`Gate::hold`],
//!   implemented in `campaign`).

mod activation;
mod campaign;
mod drain;
mod epoch_writer;
mod grace;
mod handover;
mod hold;
mod receiver;
mod registry;
mod state;
#[cfg(test)]
mod tests;
mod watchdog;

pub(crate) use self::activation::{gate_of_group, group_of_gate};
pub use self::handover::PendingGrant;
pub use self::receiver::HeartbeatReceiver;
pub(crate) use self::registry::GateRegistry;

use std::sync::Arc;
use std::time::Duration;

use self::campaign::{GateCampaign, OnGrant};
use self::state::GateState;
use super::context::NodeContext;
use super::delivery::check_may_block;
use super::session::{Leader, LeaderView, Session};
use super::wake::Deadline;
use crate::base::interrupt::is_interrupted;
use crate::base::sync::lock;
use crate::base::{Config, Error, Key, Moment, NodeId, Result, Status, Token};
use crate::gate::{
    DenialReason, GateEvent, GateMode, GateOptions, GateRef, GateSetup, GateStatus, Heartbeat,
    HeartbeatRejection, HeartbeatReply, Permit, Publisher, Renewal, SharedGate, WriteClass,
};

/// Decides whether this process may acknowledge a write. Thread-safe; clones share the gate.
#[derive(Clone)]
pub struct Gate {
    context: Arc<NodeContext>,
    registry: Arc<GateRegistry>,
    state: Arc<GateState>,
}

impl Gate {
    pub(super) fn open(
        registry: &Arc<GateRegistry>,
        session: &Session,
        name: &str,
        overrides: &Config,
    ) -> Result<Gate> {
        let context = session.context.clone();
        NodeId::from_argument("gate", name)?;
        let config = context.config.with_gate_overrides(overrides)?.with_absolute_paths()?;
        let options = GateOptions::from_config(&config)?;
        let device = Some(config.get("gate.watchdog_device")?).filter(|path| !path.is_empty());
        let watchdog = device.map(|path| registry.watchdogs.share(path)).transpose()?;
        let injected = (!context.clock.is_system()).then(|| context.clock.clone());
        let setup =
            GateSetup { name: name.to_owned(), options, epochs: context.epochs.clone(), injected };
        let mut events = Vec::new();
        let mut publisher = Publisher::new(setup, context.now(), &mut events)?;
        if registry.restored {
            publisher.invalidate(DenialReason::Restored, &mut events)?;
        }
        let state =
            Arc::new(GateState::new(name, publisher, &options, watchdog, session, registry));
        registry.add(&state)?;
        state.step(|publisher, _, _| state.notify(publisher, &events));
        context.wake.raise();
        Ok(Gate { context, registry: registry.clone(), state })
    }

    /// Poisons the gate's node. See [`super::Node::poison`].
    pub fn poison_node(&self, reason: &str) {
        self.state.session.poison_node(reason);
    }

    /// Returns the gate's name.
    pub fn name(&self) -> &str {
        self.state.name()
    }

    /// Returns the shared cell that the hot path reads. The cell remains valid for the
    /// lifetime of the process, and denies all writes after [`Gate::close`].
    pub fn cell(&self) -> GateRef {
        self.state.cell
    }

    /// Makes this process the *owner* of `shared`, whose workers can then write under this gate's
    /// lease. A drain and `Gate::grace` also wait for the workers' permits, and the gate's status
    /// counts those permits. Ownership ends when `Gate::close` is called or the process exits.
    /// Another process can then become the owner of `shared`.
    ///
    /// # Errors
    /// - [`Status::Busy`] if `shared` has another owner.
    /// - [`Status::Misuse`] if this gate is already shared.
    /// - [`Status::Unsupported`] if the node has a virtual clock.
    pub fn share(&self, shared: SharedGate) -> Result<()> {
        self.context.check()?;
        super::stores::record_shared_gate(&self.context.engine)?;
        self.step(|publisher, now, events| publisher.share(shared, now, events))
    }

    /// Obtains a permit for a client write. Call [`Permit::finish`] once the write has taken
    /// effect, and acknowledge the write only if that returns [`crate::gate::Verdict::Held`].
    ///
    /// # Errors
    /// [`Status::Denied`], [`Status::Forked`], [`Status::Closed`] or [`Status::Poisoned`]. The
    /// message ends with the denial reason.
    #[inline]
    pub fn enter(&self) -> Result<Permit> {
        self.enter_class(WriteClass::Client)
    }

    /// Obtains a permit for a write of the given class.
    ///
    /// # Errors
    /// See [`Gate::enter`].
    #[inline]
    pub fn enter_class(&self, class: WriteClass) -> Result<Permit> {
        self.state.cell.enter_class(class).map_err(|reason| self.denied(reason))
    }

    /// Returns the epoch under which a write would currently be admitted. This call takes no
    /// permit, so a drain does not wait for a write that the host makes after this check.
    ///
    /// # Errors
    /// See [`Gate::enter`].
    pub fn check(&self) -> Result<u64> {
        self.state.cell.check().map_err(|reason| self.denied(reason))
    }

    /// Blocks until the gate admits writes, and returns the epoch as [`Gate::check`] does.
    ///
    /// # Errors
    /// [`Status::Timeout`], naming the reason why the gate is closed; [`Status::WouldDeadlock`]
    /// inside a callback; [`Status::Misuse`] if [`Gate::hold`] was rejected; and the common errors.
    pub fn wait(&self, timeout: Duration) -> Result<u64> {
        /// Bounds the delay in noticing an interrupt.
        const POLL_INTERVAL: Duration = Duration::from_millis(50);
        check_may_block()?;
        let deadline = Deadline::after(timeout);
        loop {
            self.context.check()?;
            match self.check() {
                Err(error) if error.status() == Status::Denied => {
                    self.state.check_hold()?;
                    if deadline.remaining().is_zero() || is_interrupted() {
                        let text = format!("timed out waiting for the gate: {}", error.message());
                        return Err(Error::new(Status::Timeout, text));
                    }
                }
                result => return result,
            }
            self.state.wait_for_change(deadline.remaining().min(POLL_INTERVAL));
        }
    }

    #[cold]
    fn denied(&self, reason: DenialReason) -> Error {
        let status = match reason {
            DenialReason::Forked => Status::Forked,
            DenialReason::Closed => Status::Closed,
            DenialReason::Poisoned => Status::Poisoned,
            _ => Status::Denied,
        };
        let message = match group_of_gate(self.state.name()) {
            Some(group) => format!("the gate of group {group} is closed: {reason}"),
            None => format!("gate {} is closed: {reason}", self.state.name()),
        };
        Error::new(status, message)
    }

    /// Fails if `epoch` is lower than the highest epoch that this gate has seen. Use this check to
    /// fence log records received from another node.
    ///
    /// # Errors
    /// [`Status::Fenced`], with the highest epoch seen as the error's token.
    pub fn check_epoch(&self, epoch: u64) -> Result<()> {
        let fenced = |fenced| {
            Error::new(
                Status::Fenced,
                format!("epoch {epoch} is stale: the highest epoch seen is {fenced}"),
            )
            .with_token(fenced)
        };
        self.state.cell.check_epoch(epoch).map_err(fenced)
    }

    fn step<R>(
        &self,
        step: impl FnOnce(&mut Publisher, Moment, &mut Vec<GateEvent>) -> Result<R>,
    ) -> Result<R> {
        self.context.check()?;
        self.state.step(step)
    }

    /// Returns the gate's mode, which determines how a closed gate treats writes.
    pub fn mode(&self) -> GateMode {
        self.status().mode
    }

    /// Sets the gate's mode, which determines how a closed gate treats writes.
    /// [`GateMode::Disabled`] opens the gate immediately.
    ///
    /// # Errors
    /// The common errors; see [`super::Node`].
    pub fn set_mode(&self, mode: GateMode) -> Result<()> {
        self.step(|publisher, _, _| publisher.set_mode(mode))
    }

    /// Applies a controller's heartbeat. The heartbeat echoes a nonce (see [`Gate::next_nonce`]).
    /// The lease starts at the time that nonce was issued, so a delayed heartbeat cannot lengthen
    /// the lease. After an error, send the controller a new nonce. If the controller sends no
    /// nonce, use [`Gate::heartbeat_receiver`].
    ///
    /// # Errors
    /// - [`Status::Denied`] if the nonce is missing, unknown or older than the TTL, if the epoch
    ///   has been drained, or if the host has missed its watchdog ping.
    /// - [`Status::Fenced`] if the epoch is lower than the highest seen or belongs to another node.
    ///   The error carries the locally known epoch.
    /// - [`Status::InvalidArgument`] if the TTL is invalid or the epoch increases by too much.
    /// - A storage error if a higher epoch cannot be persisted, or if the watchdog device cannot be
    ///   armed.
    pub fn heartbeat(&self, heartbeat: &Heartbeat) -> Result<HeartbeatReply> {
        self.renew(&heartbeat.into(), |publisher, now, events| {
            publisher.heartbeat(heartbeat, now, &mut self.context.rng(), events)
        })
    }

    /// Persists the heartbeat's epoch if it is acceptable and new, and then calls `apply`.
    fn renew<R>(
        &self,
        heartbeat: &Renewal,
        apply: impl FnOnce(&mut Publisher, Moment, &mut Vec<GateEvent>) -> Result<R>,
    ) -> Result<R> {
        let (invalidations, needs_store) = self.step(|publisher, now, _| {
            let needs_store =
                !publisher.is_stored(heartbeat.epoch) && publisher.accepts(heartbeat, now);
            Ok((publisher.invalidations(), needs_store))
        })?;
        // `step` locks the publisher. Persist the epoch outside `step`, so that the lock is not
        // held during the fsync.
        if needs_store && !self.state.is_watchdog_expired() {
            GateState::store_epochs(&self.context, [(&*self.state, heartbeat.epoch)])?;
        }
        self.step(|publisher, now, events| {
            if self.state.is_watchdog_expired() {
                Err(publisher.reject_heartbeat(HeartbeatRejection::WatchdogExpired))
            } else if publisher.invalidations() != invalidations {
                // The gate was reset while the epoch was being stored.
                Err(publisher.reject_heartbeat(HeartbeatRejection::UnknownNonce))
            } else if publisher.accepts(heartbeat, now) {
                self.state.arm_for(publisher, |publisher| apply(publisher, now, events))
            } else {
                apply(publisher, now, events)
            }
        })
    }

    /// Watchdog ping: reports that the host is alive (see the `gate.watchdog_timeout_ms` setting).
    /// Call it from code that would stop running if the host hung, such as the main loop. Cheap and
    /// non-blocking.
    pub fn ping_watchdog(&self) {
        self.state.ping_watchdog();
    }

    /// Issues a nonce for the controller to echo in its next heartbeat. That heartbeat's lease
    /// starts at the time of this call.
    ///
    /// # Errors
    /// The common errors; see [`super::Node`].
    pub fn next_nonce(&self) -> Result<u64> {
        self.step(|publisher, now, _| {
            Ok(self.context.with_rng(|rng| publisher.next_nonce(now, rng)))
        })
    }

    /// Reports that another node, `holder`, owns `epoch`. An epoch higher than any seen so far
    /// closes the gate immediately. Any other epoch leaves the gate unchanged.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if `holder` is not a valid node ID or the epoch increases by too
    /// much; a storage error if the epoch cannot be persisted.
    pub fn observe(&self, epoch: u64, holder: &str) -> Result<()> {
        NodeId::from_argument("holder", holder)?;
        self.give_way(epoch, |publisher, events| publisher.observe(epoch, holder, events))
    }

    /// Tells the publisher of another node's `epoch` through `report`, and persists that epoch.
    fn give_way(
        &self,
        epoch: u64,
        report: impl FnOnce(&mut Publisher, &mut Vec<GateEvent>) -> Result<()>,
    ) -> Result<()> {
        let is_stored = self.step(|publisher, _, events| {
            report(publisher, events)?;
            Ok(publisher.is_stored(epoch))
        })?;
        // Persist after closing, so that a storage failure cannot leave the gate open.
        if is_stored {
            Ok(())
        } else {
            GateState::store_epochs(&self.context, [(&*self.state, epoch)])
        }
    }

    /// Resets the gate after the host changes role, for example from primary to replica. Drops the
    /// lease and invalidates all outstanding nonces, but remembers the epochs seen. If
    /// [`Gate::hold`] was called, the gate also stops campaigning, and releases the lock once no
    /// write is in flight.
    ///
    /// # Errors
    /// The common errors; see [`super::Node`].
    pub fn reset(&self) -> Result<()> {
        self.context.check()?;
        if self.state.is_closed() {
            return Err(Status::Closed.into());
        }
        self.registry.withdraw(&self.state);
        Ok(())
    }

    /// Campaigns for a lease: the lock `key`, held by the node's default session. The gate opens
    /// when the lock is granted, uses the lock's token as its epoch, and stays open while the
    /// session is renewed. If the lease is lost, the gate campaigns again. Returns immediately;
    /// gate events report the outcome.
    ///
    /// # Errors
    /// - [`Status::Misuse`] if the gate is already campaigning, or if the lease has a handover
    ///   record, which requires [`Gate::campaign`]. The record may be found only after this call
    ///   has returned. The gate then stops campaigning without having opened, logs the error, and
    ///   returns it from [`Gate::wait`].
    /// - [`Status::InvalidArgument`] if `key` or `ttl` is not valid for a lock, or `ttl` exceeds
    ///   the session's TTL.
    /// - [`Status::Unsupported`] on a lock service without fencing tokens, unless
    ///   `service_unfenced_gates` is set.
    pub fn hold(&self, key: &[u8], ttl: Duration) -> Result<()> {
        self.hold_as(key, ttl, b"")
    }

    /// Like [`Gate::hold`], but attaches up to [`super::METADATA_MAX`] bytes of metadata, such as
    /// the service address. Other nodes read the metadata with [`Gate::leader`] while this node
    /// holds the lease.
    ///
    /// # Errors
    /// See [`Gate::hold`]. [`Status::Unsupported`] on a lock service, which cannot store metadata.
    pub fn hold_as(&self, key: &[u8], ttl: Duration, metadata: &[u8]) -> Result<()> {
        self.context.check()?;
        self.state.session.check_lease_ttl("ttl", ttl)?;
        self.start_campaign(Key::for_host(key)?, ttl, metadata, OnGrant::Open)?;
        self.state.look_for_record(None);
        self.state.check_hold()
    }

    /// Returns the lease TTL to use if the host specifies none: the default lock TTL, or the
    /// session's TTL if that is shorter.
    pub fn default_ttl(&self) -> Duration {
        super::LockOptions::default().ttl.min(self.state.session.state.ttl())
    }

    fn start_campaign(
        &self,
        key: Key,
        ttl: Duration,
        metadata: &[u8],
        on_grant: OnGrant,
    ) -> Result<()> {
        self.context.check()?;
        let service = self.context.engine.lock_service();
        if service.is_some_and(|capabilities| !capabilities.fencing)
            && !self.context.config.flag("service_unfenced_gates")?
        {
            let message = "cannot campaign for a gate lease: the lock service has no fencing \
                     tokens to use as epochs; set service_unfenced_gates to allow this";
            return Err(Error::new(Status::Unsupported, message));
        }
        if service.is_some() && !metadata.is_empty() {
            return Err(Error::new(
                Status::Unsupported,
                "cannot attach metadata to a gate lease: the lock service does not store metadata",
            ));
        }
        // A replica group tracks the lease holder itself.
        let is_watched = !matches!(on_grant, OnGrant::Notify(_));
        let campaign = GateCampaign::new(key, ttl, metadata, on_grant)?;
        let view = if is_watched {
            Some(LeaderView::new(&self.context.engine, &campaign.key)?)
        } else {
            None
        };
        {
            let mut slot = lock(&self.state.campaign);
            if slot.is_some() {
                return Err(Error::new(
                    Status::Misuse,
                    format!("gate {} is already campaigning for a lease", self.state.name()),
                ));
            }
            *slot = Some(campaign);
            *lock(&self.state.hold_rejection) = None;
            *lock(&self.state.leader_view) = view;
        }
        self.context.wake.raise();
        Ok(())
    }

    /// Returns the holder (possibly this node) and metadata of the lease whose key was most
    /// recently passed to [`Gate::hold`]. Returns `None` if the lease is free or its holder is
    /// unknown. On a lock service, the result is always `None`. This is a local view that may be
    /// stale: use it only to redirect clients.
    pub fn leader(&self) -> Option<Leader> {
        self.state.leader()
    }

    /// Stops admitting writes and waits for in-flight writes to finish. On success, no permit of
    /// the old epoch exists or will be issued, and that epoch cannot reopen the gate. The lease is
    /// renewed during the drain, so that in-flight writes can still be acknowledged.
    ///
    /// # Errors
    /// [`Status::Timeout`] if writes are still in flight. The gate keeps draining: call this again
    /// or call [`Gate::cancel_drain`]. [`Status::WouldDeadlock`] inside a callback.
    pub fn drain(&self, timeout: Duration) -> Result<()> {
        self.drain_then(timeout, |_| ())
    }

    /// Drains the gate, then calls `take` on its campaign. The campaign stays locked from the end
    /// of the drain until `take` returns, so no grant can reopen the gate in between.
    fn drain_then<R>(
        &self,
        timeout: Duration,
        take: impl FnOnce(&mut Option<GateCampaign>) -> R,
    ) -> Result<R> {
        self.context.check()?;
        check_may_block()?;
        self.step(|publisher, now, events| publisher.begin_drain(now, events))?;
        let deadline = Deadline::after(timeout);
        // A timeout needs no handling here: `end_drain` fails if writes are still in flight.
        self.state.cell.wait_idle(|| deadline.remaining().is_zero() || is_interrupted());
        let mut campaign = lock(&self.state.campaign);
        self.step(|publisher, now, events| publisher.end_drain(now, events))?;
        Ok(take(&mut campaign))
    }

    /// Cancels a drain that timed out. The gate admits writes again as long as its lease is valid.
    ///
    /// # Errors
    /// [`Status::Misuse`] if no drain is in progress.
    pub fn cancel_drain(&self) -> Result<()> {
        self.step(|publisher, now, events| publisher.cancel_drain(now, events))
    }

    /// Waits for a grace period, as in RCU: blocks until all writes in flight at the time of the
    /// call have finished, while still admitting new writes. Call it after changing state that
    /// every new write checks, for example after blocking a key range. On return, no write that saw
    /// the old state is still running.
    ///
    /// The call does not wait for writes that the gate does not count as in flight:
    /// [`WriteClass::Replication`], [`WriteClass::Bootstrap`], and writes that were admitted while
    /// the gate's mode was `Disabled` or `LogOnly`. Concurrent callers may have to wait for each
    /// other.
    ///
    /// # Errors
    /// - [`Status::Timeout`] if an earlier write is still in flight. A retry also waits for the
    ///   writes admitted since the failed call, so the timeout must exceed the duration of the
    ///   longest write.
    /// - [`Status::Unsafe`] in [`GateMode::Disabled`] and [`GateMode::LogOnly`].
    /// - [`Status::WouldDeadlock`] inside a callback.
    pub fn grace(&self, timeout: Duration) -> Result<()> {
        self.context.check()?;
        check_may_block()?;
        self.state.grace.wait(self.state.cell, timeout)
    }

    /// Drains the gate and releases its lease, so that a successor can acquire the lease without
    /// waiting for it to expire. The gate does not campaign again.
    ///
    /// # Errors
    /// See [`Gate::drain`]; the lease is kept if the drain fails. [`Status::Misuse`] without a
    /// prior [`Gate::hold`].
    pub fn resign(&self, timeout: Duration) -> Result<()> {
        if lock(&self.state.campaign).is_none() {
            return Err(Error::new(
                Status::Misuse,
                format!(
                    "cannot resign: gate {} holds no lease acquired with `hold`",
                    self.state.name()
                ),
            ));
        }
        match self.drain_then(timeout, Option::take)? {
            Some(campaign) => campaign.release(&self.state.session),
            None => Ok(()),
        }
    }

    /// Like [`Gate::resign`], but transfers the lease to the node or session `to`, which must be
    /// campaigning for it. Candidates ahead of `to` in the queue keep waiting.
    ///
    /// # Errors
    /// [`Status::NotFound`] if `to` is not a candidate at the start of the call. The gate is not
    /// drained, and keeps its lease. [`Status::Unavailable`] if `to` withdraws during the drain.
    /// The lease is then released to the next candidate. Otherwise see [`Gate::resign`].
    pub fn resign_to(&self, to: &str, timeout: Duration) -> Result<()> {
        self.check_successor(to)?;
        let mut campaign = self.drain_then(timeout, Option::take)?;
        let grant = campaign.as_mut().and_then(|campaign| campaign.take_grant(0));
        if let Some(campaign) = campaign {
            // If the lease was lost during the drain, a new request may be queued. Cancel it.
            campaign.release_later(&self.state.session);
        }
        self.transfer_lease(grant, to)
    }

    /// Fails unless this gate holds its lease and `to` is waiting in the lease's queue.
    fn check_successor(&self, to: &str) -> Result<()> {
        NodeId::from_argument("to", to)?;
        self.context.check()?;
        check_may_block()?;
        let key = match lock(&self.state.campaign).as_ref() {
            Some(campaign) if campaign.held_token().is_some() => campaign.key.clone(),
            _ => {
                return Err(Error::new(
                    Status::Misuse,
                    format!(
                        "cannot resign: gate {} holds no lease acquired with `hold`",
                        self.state.name()
                    ),
                ));
            }
        };
        let contenders = self.state.session.contenders(key.as_bytes())?;
        if !contenders.waiters.iter().any(|w| w.node == to) {
            return Err(Error::new(
                Status::NotFound,
                format!("cannot transfer the lease: {to} is not a candidate; nothing was changed"),
            ));
        }
        Ok(())
    }

    /// Transfers a drained gate's lease to `to`, or releases it if `to` is no longer queued.
    fn transfer_lease(&self, grant: Option<(Key, Token)>, to: &str) -> Result<()> {
        if let Some((key, token)) = grant {
            let (session, key) = (&self.state.session, key.as_bytes());
            let transferred = session.hand_over(key, token, to);
            if transferred.inspect_err(|_| session.release_later(key, token))? {
                return Ok(());
            }
            session.release(key, token)?;
        }
        Err(Error::new(
            Status::Unavailable,
            format!(
                "cannot transfer the lease: {to} is no longer a candidate; the lease was \
                     released instead"
            ),
        ))
    }

    /// Returns the gate's state and counters. Works in any node state.
    pub fn status(&self) -> GateStatus {
        self.state.status()
    }

    /// Shuts down the gate: it denies all further writes. Its lease is released when the last
    /// in-flight write finishes or the lease expires, whichever comes first. Idempotent.
    ///
    /// # Errors
    /// [`Status::Forked`].
    pub fn close(&self) -> Result<()> {
        if self.context.is_forked() {
            return Err(Status::Forked.into());
        }
        self.registry.close(&self.state);
        self.state.set_registered(None);
        Ok(())
    }
}
