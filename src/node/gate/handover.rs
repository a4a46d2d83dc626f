//! Campaigns in which the host accepts or declines each grant.
//!
//! # Problem
//! A lease does not prove that its holder has the data. A deposed primary can win the lease again
//! after another server has served writes, and a successor can win the lease before replaying the
//! log. Replica groups solve this with an election. This module serves hosts whose failover is
//! managed elsewhere.
//!
//! # Algorithm
//! Each lease has a handover record: a few bytes, opaque to the library, that are stored in the
//! ledger or lock service and outlive every grant. A new grant is *pending*: the gate stays closed
//! while the host compares the record with its own data. The host then accepts or declines the
//! grant. Accepting replaces the record and opens the gate. Declining leaves the record unchanged.
//!
//! # Why it is safe
//! - The record is stored before the gate opens, so every later holder learns of each holder that
//!   may have acknowledged a write.
//! - Only the current grant can store the record, so the record cannot change between the host's
//!   comparison and its call to `accept`.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::Gate;
use super::campaign::{GateCampaign, OnGrant};
use super::state::GateState;
use crate::base::interrupt::is_interrupted;
use crate::base::sync::lock;
use crate::base::{Error, Key, Result, SessionId, Status, Token};
use crate::engine::LedgerReader;
use crate::ledger::queries::HandoverRecordOf;
use crate::ledger::{ComponentOutcome, GateOp, GateOutcome, HANDOVER_RECORD_MAX, Op, Outcome};
use crate::node::convert::unexpected;
use crate::node::delivery::check_may_block;
use crate::node::wake::Deadline;

/// Interval at which a waiting caller checks whether it was interrupted or the gate was shut down.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Error text for a node drain of a lease that was acquired with [`Gate::campaign`].
/// Only the host can hand over such a lease, because the host must first store the final handover
/// record.
pub(super) const FINAL_RECORD_NEEDED: &str = "the lease has a handover record, which only the \
    lease holder's host can update; start the switchover in the host";

/// A grant that the host has not yet accepted or declined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingGrant {
    /// The grant's fencing token, which becomes the gate's epoch.
    pub epoch: u64,
    /// The lease's handover record; empty if no holder has stored one.
    pub record: Vec<u8>,
}

impl Gate {
    /// Like [`Gate::hold_as`], but a grant does not open the gate. The host receives the grant from
    /// [`Gate::wait_for_grant`], and calls [`Gate::accept`] or [`Gate::decline`]. Every candidate
    /// for `key` must campaign this way: a lease with a handover record rejects [`Gate::hold`].
    ///
    /// # Errors
    /// See [`Gate::hold_as`]. [`Status::Unsupported`] on a lock service other than etcd.
    pub fn campaign(&self, key: &[u8], ttl: Duration, metadata: &[u8]) -> Result<()> {
        self.context.check()?;
        self.state.session.check_lease_ttl("ttl", ttl)?;
        self.check_records_supported("campaign")?;
        self.start_campaign(Key::for_host(key)?, ttl, metadata, OnGrant::AskHost)
    }

    fn check_records_supported(&self, action: &str) -> Result<()> {
        let engine = &self.context.engine;
        if engine.lock_service().is_some() && engine.handover_service().is_none() {
            let message = format!(
                "cannot {action}: the lock service does not store handover records; use `hold` \
                 instead"
            );
            return Err(Error::new(Status::Unsupported, message));
        }
        Ok(())
    }

    /// Waits until a grant is pending, and returns it; `None` if `timeout` expires first. The same
    /// grant is returned until it is accepted, declined or lost. The lease is renewed while the
    /// grant is pending. Before accepting, a successor therefore has time to replay its log up to
    /// the position in the handover record.
    ///
    /// # Errors
    /// [`Status::Misuse`] without a prior [`Gate::campaign`]; [`Status::WouldDeadlock`] inside a
    /// callback; the errors of [`Gate::record`].
    pub fn wait_for_grant(&self, timeout: Duration) -> Result<Option<PendingGrant>> {
        check_may_block()?;
        let deadline = Deadline::after(timeout);
        loop {
            self.context.check()?;
            let slot = lock(&self.state.campaign);
            if let Some(token) = self.host_campaign(&slot)?.pending_token() {
                drop(slot);
                return Ok(Some(PendingGrant { epoch: token.0, record: self.record()? }));
            }
            if deadline.remaining().is_zero() || is_interrupted() {
                return Ok(None);
            }
            let wait = deadline.remaining().min(POLL_INTERVAL);
            self.state.granted.wait(slot, wait);
        }
    }

    /// Accepts the pending grant `epoch`: stores `record` as the handover record, then opens the
    /// gate. After an error the gate stays closed, and the grant stays pending unless it was lost.
    /// The record may have been stored nevertheless.
    ///
    /// # Errors
    /// See [`Gate::set_record`]. [`Status::Fenced`] if the gate has seen a higher epoch;
    /// [`Status::Misuse`] if the grant was already accepted.
    pub fn accept(&self, epoch: u64, record: &[u8]) -> Result<()> {
        self.context.check()?;
        self.check_not_accepted(&lock(&self.state.campaign), epoch)?;
        // Check the epoch before storing the record. Otherwise the record could describe this
        // server even though its gate cannot open.
        self.check_epoch(epoch)?;
        self.set_record(epoch, record)?;
        GateState::store_epochs(&self.context, [(&*self.state, epoch)])?;
        self.activate_lease(Token(epoch))
    }

    /// Declines the pending grant `epoch`, and releases the lease without changing its record. The
    /// gate campaigns again after a third of the TTL. Does nothing if the grant was lost.
    ///
    /// # Errors
    /// [`Status::Misuse`] without a prior [`Gate::campaign`], or if the grant was accepted.
    pub fn decline(&self, epoch: u64) -> Result<()> {
        self.context.check()?;
        let mut slot = lock(&self.state.campaign);
        self.check_not_accepted(&slot, epoch)?;
        let pending = slot.as_mut().filter(|campaign| campaign.held_token() == Some(Token(epoch)));
        let Some(campaign) = pending else { return Ok(()) };
        let key = campaign.key.clone();
        campaign.back_off(self.context.now());
        drop(slot);
        self.state.session.release_later(key.as_bytes(), Token(epoch));
        Ok(())
    }

    /// Returns the lease's handover record, which is empty if no holder has stored a record. The
    /// read is linearizable.
    ///
    /// # Errors
    /// [`Status::Misuse`] without a prior [`Gate::campaign`]; the common errors.
    pub fn record(&self) -> Result<Vec<u8>> {
        self.record_of(self.handover_key()?.as_bytes())
    }

    /// Like [`Gate::record`], for the lease `key`, and without a campaign. A replica can thus check
    /// whether it has the data to be promoted.
    ///
    /// # Errors
    /// [`Status::Unsupported`] on a lock service other than etcd; the common errors.
    pub fn record_of(&self, key: &[u8]) -> Result<Vec<u8>> {
        self.context.check()?;
        check_may_block()?;
        self.check_records_supported("read the record")?;
        let (key, engine) = (Key::for_host(key)?, &self.context.engine);
        if let Some(calls) = engine.handover_service() {
            return calls.call(key, |service, key, timeout| service.record(key, timeout));
        }
        engine.read(HandoverRecordOf(key))
    }

    /// Replaces the handover record while this gate holds the grant `epoch`. An empty `record`
    /// deletes the stored record. In a planned handover, call this between [`Gate::drain`] and
    /// [`Gate::resign`] to pass the final log position to the successor.
    ///
    /// If an update times out and the record is then deleted, the delayed update can still restore
    /// the record between [`Gate::close`] and the release of the lease.
    ///
    /// # Errors
    /// - [`Status::NotHolder`] if the grant was lost.
    /// - [`Status::InvalidArgument`] if `record` exceeds [`HANDOVER_RECORD_MAX`] bytes.
    /// - [`Status::Misuse`] without a prior [`Gate::campaign`].
    pub fn set_record(&self, epoch: u64, record: &[u8]) -> Result<()> {
        let (lease_key, token) = (self.handover_key()?, Token(epoch));
        if record.len() > HANDOVER_RECORD_MAX {
            let length = record.len();
            let cause = format_args!("{length} bytes exceed the maximum of {HANDOVER_RECORD_MAX}");
            return Err(Error::invalid("record", cause));
        }
        let record = record.to_vec();
        let is_stored = match self.context.engine.handover_service() {
            _ if self.lease_token() != Some(token) => false,
            Some(calls) => calls.call(lease_key, move |service, key, timeout| {
                service.set_record(key, epoch, &record, timeout)
            })?,
            None => {
                let sequence = self.state.record_sequence.fetch_add(1, SeqCst);
                let op = GateOp::SetRecord { lease_key, token, sequence, record };
                match self.context.engine.execute_op(self.state.session.id(), op)? {
                    Outcome::Component(ComponentOutcome::Gates(outcome)) => {
                        outcome == GateOutcome::Done
                    }
                    other => return Err(unexpected(other)),
                }
            }
        };
        if is_stored {
            return Ok(());
        }
        let message = format!(
            "cannot store the handover record: gate {} holds no lease with epoch {epoch}",
            self.name()
        );
        Err(Error::new(Status::NotHolder, message))
    }

    /// Deposes the lease's holder, unless the holder is this node. Call this when a failover
    /// manager has promoted this server while the old primary is still healthy. The lease passes to
    /// the next candidate only after the holder's gate has closed or the lease has expired. The
    /// deposed holder campaigns again.
    ///
    /// `record` is the result of [`Gate::record`] on which the host based its decision. The call
    /// does nothing if the record has changed, because a newer primary may then hold the lease.
    ///
    /// # Errors
    /// [`Status::Forbidden`] if a client lacks the `revoke` permission; the errors of
    /// [`Gate::record`].
    pub fn preempt(&self, record: &[u8]) -> Result<()> {
        let (key, engine) = (self.handover_key()?, &self.context.engine);
        let session = &self.state.session;
        // Identify the holder by name, not by token. This node may already hold the lock although
        // this gate has not received the grant and its token yet.
        let holder = session.holder(key.as_bytes())?.filter(|holder| holder.node != session.name());
        let Some(token) = holder.map(|holder| holder.token) else { return Ok(()) };
        // Read the record after reading the holder's token. A primary stores its record before its
        // gate opens. So if the record is unchanged, no newer primary has opened its gate under
        // that token.
        if self.record()? != record {
            return Ok(());
        }
        if let Some(calls) = engine.handover_service() {
            return calls
                .call(key, move |service, key, timeout| service.preempt(key, token.0, timeout));
        }
        let op = Op::ForceRelease { key, token: Some(token), delay_ms: None };
        match engine.execute_op(SessionId(0), op)? {
            Outcome::ReleasedMany { .. } => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    /// Returns whether only the host can hand over the lease, because the host must first store the
    /// final handover record.
    pub(super) fn needs_final_record(&self) -> bool {
        let slot = lock(&self.state.campaign);
        slot.as_ref()
            .is_some_and(|campaign| campaign.requires_accept() && campaign.active_lease().is_some())
    }

    fn check_not_accepted(&self, slot: &Option<GateCampaign>, epoch: u64) -> Result<()> {
        if self.host_campaign(slot)?.active_lease().is_none_or(|(_, active)| active.0 != epoch) {
            return Ok(());
        }
        let message = format!("cannot accept or decline epoch {epoch}: it was accepted already");
        Err(Error::new(Status::Misuse, message))
    }

    /// Returns the key of the lease that [`Gate::campaign`] was called for.
    fn handover_key(&self) -> Result<Key> {
        self.context.check()?;
        check_may_block()?;
        Ok(self.host_campaign(&lock(&self.state.campaign))?.key.clone())
    }

    fn host_campaign<'a>(&self, slot: &'a Option<GateCampaign>) -> Result<&'a GateCampaign> {
        if self.state.is_closed() {
            return Err(Status::Closed.into());
        }
        slot.as_ref().filter(|campaign| campaign.requires_accept()).ok_or_else(|| {
            let message = format!(
                "cannot use the handover record of gate {}: call `campaign` first",
                self.name()
            );
            Error::new(Status::Misuse, message)
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::Config;
    use crate::node::Node;

    #[test]
    fn node_drain_leaves_the_handover_to_the_host() {
        let (node, limit) = (Node::open(&Config::new()).unwrap(), Duration::from_secs(60));
        let gate = node.gate("g", &Config::new()).unwrap();
        gate.campaign(b"primary", gate.default_ttl(), b"").unwrap();
        let epoch = gate.wait_for_grant(limit).unwrap().unwrap().epoch;
        gate.accept(epoch, b"timeline 1").unwrap();
        let report = node.drain(limit).unwrap();
        assert_eq!(report.remaining, [format!("gate g: {FINAL_RECORD_NEEDED}")]);
        assert_eq!(gate.wait(limit).unwrap(), epoch);
    }
}
