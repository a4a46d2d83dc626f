//! A gate's *campaign*: the gate requests its lease, waits in the queue, and repeats the request
//! whenever the lease is lost.
//!
//! Several nodes run the same gate, and at most one of them may admit writes. The lease is an
//! exclusive lock held by the node's default session, and the lock's fencing token becomes the
//! gate's epoch. This file holds the state machine, which `GateState` drives:
//!
//! 1. `Idle`: the node's background thread (the *keeper*) requests the lock once the retry time is
//!    reached.
//! 2. `Waiting`: the request waits in the lock's queue, without a timeout.
//! 3. `Held`: the epoch is persisted, then the gate opens. Each acknowledged renewal extends the
//!    gate's deadline. Losing the lock closes the gate and returns to `Idle`.
//!
//! The holder computes the gate's deadline from its own clocks, such that the deadline passes
//! before the lease expires in the ledger (see `session::grants`). A partitioned holder therefore
//! closes its gate before the lock is granted again. A voluntary release waits until in-flight
//! writes have finished or the gate's deadline has passed. Each request carries a [`CampaignId`],
//! so a late grant for an abandoned campaign is released and cannot open the gate.

use std::sync::Arc;
use std::time::Duration;

use super::registry::GateLeaseEntry;
use crate::base::{Key, Moment, Result, Token};
use crate::node::context::NodeContext;
use crate::node::options::LockOptions;
use crate::node::session::{AcquireId, Session};

/// Receives the token of each grant in an `OnGrant::Notify` campaign. May run on any thread, with
/// no gate mutex held.
pub(in crate::node) type ElectedCallback = Arc<dyn Fn(Token) + Send + Sync>;

/// What a campaign does with a grant.
#[derive(Clone)]
pub(super) enum OnGrant {
    /// Opens the gate as soon as the epoch is durable, unless the lease has a handover record.
    Open,
    /// Keeps the grant pending until the host accepts or declines it (see `handover`).
    AskHost,
    /// Passes the grant to a replica group (see `activation`).
    Notify(ElectedCallback),
}

/// Maximum retry delay after a transient failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);

enum CampaignPhase {
    /// No request is pending. The next one is due at `retry_ns` (on `CLOCK_BOOTTIME`).
    Idle { retry_ns: u64 },
    /// The request is queued for the lock. The request ID is `None` until the call that submits the
    /// request returns.
    Waiting(Option<AcquireId>),
    /// The lock is granted. `epoch` is set once the gate has opened under this grant. It is the
    /// grant's token, unless the primary of a replica group has resumed.
    Held { lease: GateLeaseEntry, epoch: Option<Token> },
}

/// Identifies a campaign; IDs are compared by pointer. Each request carries a campaign ID, because
/// the gate may already be campaigning for a different lease when the response arrives.
#[derive(Clone, Debug, Default)]
pub(super) struct CampaignId(Arc<()>);

/// A lease that rests on the promises of a group's replicas instead of the lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct PromisedLease {
    pub(super) epoch: Token,
    pub(super) ttl_ns: u64,
    pub(super) sent: Moment,
}

pub(super) struct GateCampaign {
    pub(super) key: Key,
    /// What is left of the gate's lease if the lock is lost.
    pub(super) promised: Option<PromisedLease>,
    id: CampaignId,
    options: LockOptions,
    phase: CampaignPhase,
    on_grant: OnGrant,
}

impl GateCampaign {
    pub(super) fn new(
        key: Key,
        ttl: Duration,
        metadata: &[u8],
        on_grant: OnGrant,
    ) -> Result<GateCampaign> {
        let options = LockOptions { ttl, metadata: metadata.to_vec(), ..LockOptions::default() };
        options.terms().check()?;
        Ok(GateCampaign {
            key,
            promised: None,
            id: CampaignId::default(),
            options,
            phase: CampaignPhase::Idle { retry_ns: 0 },
            on_grant,
        })
    }

    /// Returns the request to send, if one is due.
    pub(super) fn next_request(&mut self, now: Moment) -> Option<(CampaignId, Key, LockOptions)> {
        match self.phase {
            CampaignPhase::Idle { retry_ns } if now.boottime_ns >= retry_ns => {
                self.phase = CampaignPhase::Waiting(None);
                Some((self.id.clone(), self.key.clone(), self.options.clone()))
            }
            _ => None,
        }
    }

    /// Returns the campaign's ID if its grants open the gate automatically.
    pub(super) fn hold_id(&self) -> Option<CampaignId> {
        matches!(self.on_grant, OnGrant::Open).then(|| self.id.clone())
    }

    /// Returns whether `campaign_id` identifies the current campaign.
    pub(super) fn has_id(&self, campaign_id: &CampaignId) -> bool {
        Arc::ptr_eq(&self.id.0, &campaign_id.0)
    }

    /// Records the request ID, unless the response has already arrived.
    pub(super) fn set_request_id(&mut self, request_id: AcquireId) {
        if let CampaignPhase::Waiting(pending_id) = &mut self.phase {
            *pending_id = Some(request_id);
        }
    }

    /// Records a grant. Returns what to do with it.
    pub(super) fn record_grant(&mut self, lease: GateLeaseEntry) -> OnGrant {
        debug_assert!(self.held_token().is_none(), "a replaced grant would have no owner");
        self.phase = CampaignPhase::Held { lease, epoch: None };
        self.on_grant.clone()
    }

    /// Returns whether the host accepts or declines each grant.
    pub(super) fn requires_accept(&self) -> bool {
        matches!(self.on_grant, OnGrant::AskHost)
    }

    /// Returns the grant's token if the gate has not opened under it yet.
    pub(super) fn pending_token(&self) -> Option<Token> {
        self.held_token().filter(|_| self.active_lease().is_none())
    }

    /// Records that the gate has opened under the grant.
    pub(super) fn activate(&mut self, opened_in: Token) {
        if let CampaignPhase::Held { epoch, .. } = &mut self.phase {
            *epoch = Some(opened_in);
        }
    }

    /// Delays the next request by a third of the lease TTL.
    pub(super) fn back_off(&mut self, now: Moment) {
        self.phase = CampaignPhase::Idle {
            retry_ns: now.boottime_ns.saturating_add(self.options.ttl.as_nanos() as u64 / 3),
        };
    }

    /// Schedules the next request after the cluster was unreachable or the session expired.
    pub(super) fn retry_soon(&mut self, context: &NodeContext) {
        self.phase = CampaignPhase::Idle { retry_ns: context.retry_at_ns(RETRY_DELAY) };
    }

    /// If `token` is the current grant, moves the grant into a new `GateCampaign`, which the caller
    /// keeps only to release the grant later. This campaign's next request becomes due immediately.
    pub(super) fn detach(&mut self, token: Token) -> Option<GateCampaign> {
        (self.held_token() == Some(token)).then(|| GateCampaign {
            key: self.key.clone(),
            promised: None,
            id: CampaignId::default(),
            options: self.options.clone(),
            phase: std::mem::replace(&mut self.phase, CampaignPhase::Idle { retry_ns: 0 }),
            on_grant: OnGrant::Open,
        })
    }

    pub(super) fn held_token(&self) -> Option<Token> {
        match &self.phase {
            CampaignPhase::Held { lease, .. } => Some(lease.token),
            _ => None,
        }
    }

    /// Returns the grant's token and the gate's epoch, if the gate has opened under the grant.
    pub(super) fn active_lease(&self) -> Option<(Token, Token)> {
        match &self.phase {
            CampaignPhase::Held { lease, epoch: Some(epoch) } => Some((lease.token, *epoch)),
            _ => None,
        }
    }

    /// Abandons the queued request, if any, and makes the next request due immediately. Returns the
    /// request ID for the caller to cancel. A request that has no ID yet is cancelled by
    /// `GateState::request_lease`.
    pub(super) fn abandon_request(&mut self) -> Option<AcquireId> {
        let CampaignPhase::Waiting(pending_id) = self.phase else { return None };
        // With a new ID, the response to the abandoned request no longer matches this campaign.
        self.id = CampaignId::default();
        self.phase = CampaignPhase::Idle { retry_ns: 0 };
        pending_id
    }

    /// Forgets the grant and schedules the next request for `retry_ns` (on `CLOCK_BOOTTIME`).
    /// Returns the grant, if any, for the caller to release.
    pub(super) fn take_grant(&mut self, retry_ns: u64) -> Option<(Key, Token)> {
        let token = self.held_token()?;
        self.phase = CampaignPhase::Idle { retry_ns };
        Some((self.key.clone(), token))
    }

    /// Handles a lost grant. Returns whether it belonged to this campaign.
    pub(super) fn record_loss(&mut self, token: Token) -> bool {
        let is_own = self.held_token() == Some(token);
        if is_own {
            self.phase = CampaignPhase::Idle { retry_ns: 0 };
        }
        is_own
    }

    /// Releases the lease or cancels the pending request, without blocking.
    pub(super) fn release_later(self, session: &Session) {
        match self.phase {
            CampaignPhase::Held { lease, .. } => {
                session.release_later(self.key.as_bytes(), lease.into_token());
            }
            CampaignPhase::Waiting(Some(request_id)) => drop(session.cancel(request_id)),
            CampaignPhase::Waiting(None) | CampaignPhase::Idle { .. } => {}
        }
    }

    /// Like [`GateCampaign::release_later`], but waits for the response to a release.
    pub(super) fn release(self, session: &Session) -> Result<()> {
        match self.phase {
            CampaignPhase::Held { lease, .. } => {
                session.release(self.key.as_bytes(), lease.into_token())
            }
            _ => {
                self.release_later(session);
                Ok(())
            }
        }
    }
}
