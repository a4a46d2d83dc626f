//! The host's interface to a gate. The publisher of `crate::gate` does the work. It is fed by a
//! controller's heartbeats or by an office held under a lock.

mod campaign;
mod drain;
mod epoch_writer;
mod grace;
mod offices;
#[cfg(test)]
mod offices_test;
mod registry;
mod state;
mod switchover;
mod watchdog;

pub(super) use self::registry::GateRegistry;
pub(super) use self::switchover::{ask_of_gates, orders};

use std::sync::Arc;
use std::time::Duration;

use self::campaign::{ElectedCallback, Office};
use self::state::GateState;
use super::context::NodeContext;
use super::delivery::check_may_block;
use super::event::Event;
use super::session::{Leader, LeaderView, Session};
use super::wake::Deadline;
use crate::base::interrupt::is_interrupted;
use crate::base::sync::lock;
use crate::base::{Config, Error, Key, NodeId, Result, Status, Token};
use crate::gate::{
    ClockReading, DenialReason, GateEvent, GateMode, GateOptions, GateRef, GateSetup, GateStatus,
    Heartbeat, HeartbeatRefusal, HeartbeatReply, Permit, Publisher, WriteClass,
};

/// Gate: answers whether this process may acknowledge a write now. Clones are the same gate; any
/// thread may use it.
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
        over: &Config,
    ) -> Result<Gate> {
        let context = session.context.clone();
        NodeId::from_argument("gate", name)?;
        let over_all = context.config.overlaid(over);
        let options = GateOptions::from_config(&over_all)?;
        let injected = (!context.clock.is_system()).then(|| context.clock.clone());
        let kernel_uses_tsc = injected.is_none() && kernel_clock_is_tsc();
        let setup = GateSetup {
            name: name.to_owned(),
            options,
            epochs: context.epochs.clone(),
            injected,
            kernel_uses_tsc,
        };
        let mut events = Vec::new();
        let mut publisher = Publisher::new(
            setup,
            &ClockReading::now(&*context.clock, kernel_uses_tsc),
            &mut events,
        )?;
        if registry.restored {
            publisher.distrust(DenialReason::Restored, &mut events)?;
        }
        let state = Arc::new(GateState::new(
            name,
            publisher,
            &options,
            over_all.get("gate.watchdog")?,
            session,
            registry,
        ));
        registry.add(&state)?;
        for event in events {
            context.tell(Event::Gate { name: name.to_owned(), event });
        }
        context.wake.raise();
        Ok(Gate { context, registry: registry.clone(), state })
    }

    /// As [`super::Node::poison`], of the node that this gate belongs to.
    pub fn poison_node(&self, why: &str) {
        self.state.session.poison_node(why);
    }

    /// The gate's name.
    pub fn name(&self) -> &str {
        self.state.name()
    }

    /// Memory that the inline hot path reads. It stays valid for the life of the process. Once
    /// the gate is closed, it denies every write.
    pub fn cell(&self) -> GateRef {
        self.state.cell
    }

    /// Asks for a permit for a client's write. Pass the permit to [`Permit::finish`] when the
    /// write's effect is complete, and acknowledge the write only on
    /// [`crate::gate::Verdict::Held`].
    ///
    /// # Errors
    /// [`Status::Denied`] (or [`Status::Forked`], [`Status::Closed`], [`Status::Poisoned`]); the
    /// message ends in the reason's name.
    #[inline]
    pub fn enter(&self) -> Result<Permit> {
        self.enter_class(WriteClass::Client)
    }

    /// Asks for a permit for a write of this class.
    ///
    /// # Errors
    /// As [`Gate::enter`].
    #[inline]
    pub fn enter_class(&self, class: WriteClass) -> Result<Permit> {
        self.state.cell.enter_class(class).map_err(|reason| self.denied(reason))
    }

    /// Returns the epoch under which a write would be let in now. No permit is counted, so a
    /// drain does not wait for the write that follows.
    ///
    /// # Errors
    /// As [`Gate::enter`].
    pub fn check(&self) -> Result<u64> {
        self.state.cell.check().map_err(|reason| self.denied(reason))
    }

    #[cold]
    fn denied(&self, reason: DenialReason) -> Error {
        let status = match reason {
            DenialReason::Forked => Status::Forked,
            DenialReason::Closed => Status::Closed,
            DenialReason::Poisoned => Status::Poisoned,
            _ => Status::Denied,
        };
        Error::new(status, format!("gate {} is closed: {reason}", self.state.name()))
    }

    /// Fails if `epoch` is below the highest epoch that this gate has seen. For receivers of
    /// another node's records.
    ///
    /// # Errors
    /// [`Status::Fenced`] with the highest epoch seen.
    pub fn check_epoch(&self, epoch: u64) -> Result<()> {
        let seen = |seen| {
            Error::new(Status::Fenced, format!("epoch {epoch} is below {seen}")).with_token(seen)
        };
        self.state.cell.check_epoch(epoch).map_err(seen)
    }

    fn step<R>(
        &self,
        step: impl FnOnce(&mut Publisher, &ClockReading, &mut Vec<GateEvent>) -> Result<R>,
    ) -> Result<R> {
        self.context.check()?;
        self.state.step(step)
    }

    /// The gate's present mode: the effect of a closed gate on writes.
    pub fn mode(&self) -> GateMode {
        self.status().mode
    }

    /// Changes the gate's mode: the effect of a closed gate on writes. [`GateMode::Disabled`]
    /// opens the gate at once.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn set_mode(&self, mode: GateMode) -> Result<()> {
        self.step(|p, _, _| p.set_mode(mode))
    }

    /// Takes a controller's heartbeat. Its lease counts from when its nonce was issued. Invalid
    /// content is an error. A valid heartbeat that does not renew the lease is none: the reply
    /// has the reason.
    ///
    /// # Errors
    /// [`Status::Fenced`] (with the epoch known here) for an epoch below the highest seen or one
    /// that belongs to another node; [`Status::InvalidArgument`] for the ttl or for a step of
    /// the epoch that is too large; errors of storing a higher epoch.
    pub fn heartbeat(&self, beat: &Heartbeat) -> Result<HeartbeatReply> {
        let (received, invalidations, needs_store) = self.step(|p, now, _| {
            let needs_store = !p.is_stored(beat.epoch) && p.accepts(beat, now.moment);
            Ok((now.moment, p.invalidations(), needs_store))
        })?;
        if needs_store && !self.state.is_silent() {
            GateState::store_epochs(&self.context, [(&*self.state, beat.epoch)])?;
        }
        self.step(|p, now, events| {
            let rng = &mut self.context.rng();
            if self.state.is_silent() {
                Ok(p.decline_heartbeat(HeartbeatRefusal::HostSilent, now.moment, rng))
            } else if p.invalidations() != invalidations {
                // The gate was reset while the epoch was being stored.
                Ok(p.decline_heartbeat(HeartbeatRefusal::UnknownNonce, now.moment, rng))
            } else {
                p.heartbeat(beat, received, now, rng, events)
            }
        })
    }

    /// Reports that the host is alive: see the setting `gate.beat_timeout_ms`. Call it from code
    /// that stops when the host hangs, such as its main loop. Cheap; never blocks.
    pub fn beat(&self) {
        self.state.beat();
    }

    /// Returns a nonce for the next heartbeat, whose lease will count from now. Send the nonce
    /// to the controller, which returns it in the heartbeat.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn next_nonce(&self) -> Result<u64> {
        self.step(|p, now, _| Ok(self.context.with_rng(|rng| p.next_nonce(now.moment, rng))))
    }

    /// Reports that `holder`, another node, has `epoch`. An epoch above the highest seen closes
    /// the gate at once.
    ///
    /// # Errors
    /// As [`Gate::heartbeat`] for the epoch.
    pub fn observe(&self, epoch: u64, holder: &str) -> Result<()> {
        NodeId::from_argument("holder", holder)?;
        let is_stored = self.step(|p, _, events| {
            p.observe(epoch, holder, events)?;
            Ok(p.is_stored(epoch))
        })?;
        // The gate is closed even if the epoch cannot be stored.
        if is_stored {
            Ok(())
        } else {
            GateState::store_epochs(&self.context, [(&*self.state, epoch)])
        }
    }

    /// Resets the gate after a change of the node's role. The lease is dropped, and nonces issued so
    /// far are void. An office held by [`Gate::hold`] is given back once no write is in flight. The
    /// epochs seen stay known.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn reset(&self) -> Result<()> {
        self.context.check()?;
        if self.state.is_closed() {
            return Err(Status::Closed.into());
        }
        self.registry.withdraw(&self.state);
        Ok(())
    }

    /// Campaigns for an office: the lock `key` of the node's own session. The gate opens when
    /// the lock is granted, with the lock's token as its epoch, and stays open while the session
    /// is renewed. After a loss it campaigns again. Returns at once; the gate's events report
    /// the outcome.
    ///
    /// # Errors
    /// [`Status::Misuse`] when the gate campaigns for an office already,
    /// [`Status::InvalidArgument`] for the key or the ttl (as that of a lock),
    /// [`Status::Unsupported`] over a lock service without fencing tokens, unless
    /// `service_unfenced_gates` allows it.
    pub fn hold(&self, key: &[u8], ttl: Duration) -> Result<()> {
        self.hold_as(key, ttl, b"")
    }

    /// As [`Gate::hold`], with metadata of at most [`super::METADATA_MAX`] bytes, such as the
    /// service's address. Other nodes read it by [`Gate::leader`] while this node is in office.
    ///
    /// # Errors
    /// As [`Gate::hold`]; [`Status::Unsupported`] over a lock service, which keeps no metadata.
    pub fn hold_as(&self, key: &[u8], ttl: Duration, metadata: &[u8]) -> Result<()> {
        self.context.check()?;
        self.start_campaign(Key::of_host(key)?, ttl, metadata, None)
    }

    /// Campaigns for an office. A grant opens the gate, or is passed to `on_elected`.
    fn start_campaign(
        &self,
        key: Key,
        ttl: Duration,
        metadata: &[u8],
        on_elected: Option<ElectedCallback>,
    ) -> Result<()> {
        self.context.check()?;
        let service = self.context.engine.lock_service();
        if service.is_some_and(|capabilities| !capabilities.fencing)
            && !self.context.config.flag("service_unfenced_gates")?
        {
            let why = "gate.hold: the lock service gives no fencing tokens to be the gate's epochs (service_unfenced_gates allows it)";
            return Err(Error::new(Status::Unsupported, why));
        }
        if service.is_some() && !metadata.is_empty() {
            return Err(Error::new(
                Status::Unsupported,
                "gate.hold: the lock service keeps no metadata",
            ));
        }
        // Owners that assume their offices themselves know the leaders by other means.
        let is_watched = on_elected.is_none();
        let office = Office::new(key, ttl, metadata, on_elected)?;
        let view = if is_watched {
            Some(LeaderView::new(&self.context.engine, &office.key)?)
        } else {
            None
        };
        {
            let mut slot = lock(&self.state.office);
            if slot.is_some() {
                return Err(Error::new(
                    Status::Misuse,
                    format!("gate {} already campaigns for an office", self.state.name()),
                ));
            }
            *slot = Some(office);
            *lock(&self.state.leader_view) = view;
        }
        self.context.wake.raise();
        Ok(())
    }

    /// Returns the holder of the office that this gate campaigns for by [`Gate::hold`], or
    /// campaigned for last: this node or another, with its metadata. `None` while nobody holds
    /// the office or the holder is not known, and over a lock service. The answer is this node's
    /// view, which may be old: use it for redirects, not for decisions.
    pub fn leader(&self) -> Option<Leader> {
        self.state.leader()
    }

    /// Closes the gate to new writes and waits until those in flight have finished. After
    /// success no permit of the old epoch exists or will be given, and the same epoch does not
    /// open the gate again. The lease is still renewed meanwhile, so that writes in flight can
    /// be acknowledged.
    ///
    /// # Errors
    /// [`Status::Timeout`] when writes are still in flight: the gate goes on draining, and the
    /// caller can repeat the call or use [`Gate::cancel_drain`]. [`Status::WouldDeadlock`]
    /// inside a callback.
    pub fn drain(&self, timeout: Duration) -> Result<()> {
        self.drain_then(timeout, |_| ())
    }

    /// Drains the gate, then calls `take` with its office, before a grant can open the gate again.
    fn drain_then<R>(
        &self,
        timeout: Duration,
        take: impl FnOnce(&mut Option<Office>) -> R,
    ) -> Result<R> {
        self.context.check()?;
        check_may_block()?;
        self.step(|p, now, events| p.begin_drain(now.moment, events))?;
        let deadline = Deadline::after(timeout);
        // `end_drain` finds and reports the writes that are still in flight at the deadline.
        self.state.cell.wait_idle(|| deadline.left().is_zero() || is_interrupted());
        let mut office = lock(&self.state.office);
        self.step(|p, now, events| p.end_drain(now.moment, events))?;
        Ok(take(&mut office))
    }

    /// Cancels a drain that has timed out. Writes are let in again while the lease holds.
    ///
    /// # Errors
    /// [`Status::Misuse`] when no drain is under way.
    pub fn cancel_drain(&self) -> Result<()> {
        self.step(|p, now, events| p.cancel_drain(now, events))
    }

    /// Waits until every write that was in flight at the call has ended, while new writes are let
    /// in. Takes as long as the longest of those writes. Call it after a change that new writes
    /// take notice of, such as a key range that is closed to them: then no write that overlooked
    /// the change is left.
    ///
    /// Not waited for: writes of the classes [`WriteClass::Replication`] and
    /// [`WriteClass::Bootstrap`], and those that a weaker mode let in before the mode was changed.
    /// They are not counted. Of two callers at once, one may wait for the other.
    ///
    /// # Errors
    /// [`Status::Timeout`] when such a write is still in flight. The next call begins anew, so the
    /// timeout has to be longer than the longest write. [`Status::Unsafe`] in the modes
    /// [`GateMode::Disabled`] and [`GateMode::LogOnly`]. [`Status::WouldDeadlock`] inside a
    /// callback.
    pub fn grace(&self, timeout: Duration) -> Result<()> {
        self.context.check()?;
        check_may_block()?;
        self.state.grace.wait(self.state.cell, timeout)
    }

    /// Drains the gate, then gives the office back: a successor is granted it at once, with no
    /// lease to wait out. The gate does not campaign again.
    ///
    /// # Errors
    /// As [`Gate::drain`]; the office is not given back then. [`Status::Misuse`] without
    /// [`Gate::hold`].
    pub fn resign(&self, timeout: Duration) -> Result<()> {
        if lock(&self.state.office).is_none() {
            return Err(Error::new(
                Status::Misuse,
                format!("gate {} holds no office of its own", self.state.name()),
            ));
        }
        match self.drain_then(timeout, Option::take)? {
            Some(office) => office.give_back(&self.state.session),
            None => Ok(()),
        }
    }

    /// As [`Gate::resign`], but the successor is the node (or session) named `to`, which must be
    /// campaigning for the same office. Candidates that came before it go on waiting.
    ///
    /// # Errors
    /// [`Status::Unavailable`] when no candidate has that name: nothing was drained. The same
    /// when that candidate has left during the drain: the office was given back then, and goes
    /// to the next candidate. Otherwise as [`Gate::resign`].
    pub fn resign_to(&self, to: &str, timeout: Duration) -> Result<()> {
        self.check_successor(to)?;
        let mut office = self.drain_then(timeout, Option::take)?;
        let grant = office.as_mut().and_then(|office| office.give_up(0));
        if let Some(office) = office {
            // The office may have been lost during the drain, and be campaigned for again.
            office.leave(&self.state.session);
        }
        self.hand_over(grant, to)
    }

    /// Fails unless this gate holds its office and the node named `to` waits for it.
    fn check_successor(&self, to: &str) -> Result<()> {
        NodeId::from_argument("to", to)?;
        self.context.check()?;
        check_may_block()?;
        let key = match lock(&self.state.office).as_ref() {
            Some(office) if office.held().is_some() => office.key.clone(),
            _ => {
                return Err(Error::new(
                    Status::Misuse,
                    format!("gate {} holds no office of its own", self.state.name()),
                ));
            }
        };
        let contenders = self.state.session.contenders(key.as_bytes())?;
        if !contenders.waiters.iter().any(|w| w.node == to) {
            return Err(Error::new(
                Status::Unavailable,
                format!("{to} does not wait for the office: nothing was done"),
            ));
        }
        Ok(())
    }

    /// Hands the grant of a drained office to the node named `to`, or releases it if that node does
    /// not wait for it any more.
    fn hand_over(&self, grant: Option<(Key, Token)>, to: &str) -> Result<()> {
        if let Some((key, token)) = grant {
            let (session, key) = (&self.state.session, key.as_bytes());
            let given = session.hand_over(key, token, to);
            if given.inspect_err(|_| session.release_later(key, token))? {
                return Ok(());
            }
            session.release(key, token)?;
        }
        Err(Error::new(
            Status::Unavailable,
            format!("{to} waits for the office no longer: it was given back"),
        ))
    }

    /// Returns the gate's state and counts. Works in every state.
    pub fn status(&self) -> GateStatus {
        self.state.status()
    }

    /// Closes the gate for good: it denies every write from now on. Its office is given back
    /// when no write is in flight any more, at the latest when the lease ends. Closing twice is
    /// no error.
    ///
    /// # Errors
    /// [`Status::Forked`].
    pub fn close(&self) -> Result<()> {
        if self.context.forked() {
            return Err(Status::Forked.into());
        }
        self.registry.close(&self.state);
        Ok(())
    }
}

/// Returns whether the kernel itself keeps time by the TSC. It stops doing so when it finds the
/// TSC unstable.
fn kernel_clock_is_tsc() -> bool {
    let path = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
    std::fs::read_to_string(path).is_ok_and(|name| name.trim() == "tsc")
}
