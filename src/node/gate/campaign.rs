//! Office of a gate: a lock of the node's own session whose token is the gate's epoch.

use std::sync::Arc;
use std::time::Duration;

use super::registry::OfficeEntry;
use crate::base::{Key, Moment, Result, Token};
use crate::node::options::LockOptions;
use crate::node::session::{AcquireId, Session};

/// Callback for the grants of an office that does not open its gate by itself. Called on any
/// thread, with no lock of the gate held.
pub(in crate::node) type ElectedCallback = Arc<dyn Fn(Token) + Send + Sync>;

/// Delay before a request that failed for a transient reason is retried, ns.
const RETRY_NS: u64 = 100_000_000;

enum CampaignPhase {
    /// Not requested. The next request is due at `retry_ns`, BOOTTIME ns.
    Idle { retry_ns: u64 },
    /// Requested: the request waits in the lock's queue. Its number comes a moment later.
    Waiting(Option<AcquireId>),
    /// Granted. The office is assumed once the gate has been opened under it.
    Held { office: OfficeEntry, assumed: bool },
}

/// Identity of the campaign that a request belongs to: when the answer comes, the gate may
/// campaign for another office.
#[derive(Clone, Debug, Default)]
pub(super) struct CampaignId(Arc<()>);

pub(super) struct Office {
    pub(super) key: Key,
    candidacy: CampaignId,
    options: LockOptions,
    phase: CampaignPhase,
    /// Receives the grants. `None`: a grant opens the gate at once.
    on_elected: Option<ElectedCallback>,
}

impl Office {
    pub(super) fn new(
        key: Key,
        ttl: Duration,
        metadata: &[u8],
        on_elected: Option<ElectedCallback>,
    ) -> Result<Office> {
        let options = LockOptions { ttl, metadata: metadata.to_vec(), ..LockOptions::default() };
        options.terms().check()?;
        Ok(Office {
            key,
            candidacy: CampaignId::default(),
            options,
            phase: CampaignPhase::Idle { retry_ns: 0 },
            on_elected,
        })
    }

    /// Returns the request to send, if one is due.
    pub(super) fn campaign(&mut self, now: Moment) -> Option<(CampaignId, Key, LockOptions)> {
        match self.phase {
            CampaignPhase::Idle { retry_ns } if now.boottime_ns >= retry_ns => {
                self.phase = CampaignPhase::Waiting(None);
                Some((self.candidacy.clone(), self.key.clone(), self.options.clone()))
            }
            _ => None,
        }
    }

    /// Returns whether the request was made for this office.
    pub(super) fn is_of(&self, candidacy: &CampaignId) -> bool {
        Arc::ptr_eq(&self.candidacy.0, &candidacy.0)
    }

    /// Sets the number of the request. The answer may have come before it.
    pub(super) fn asked(&mut self, op: AcquireId) {
        if let CampaignPhase::Waiting(number) = &mut self.phase {
            *number = Some(op);
        }
    }

    /// Takes a grant. Returns the callback that decides about it, or `None` if it opens the gate
    /// as soon as its epoch is stored.
    pub(super) fn won(&mut self, office: OfficeEntry) -> Option<ElectedCallback> {
        self.phase = CampaignPhase::Held { office, assumed: false };
        self.on_elected.clone()
    }

    /// Notes that the gate has been opened under the grant.
    pub(super) fn assume(&mut self) {
        if let CampaignPhase::Held { assumed, .. } = &mut self.phase {
            *assumed = true;
        }
    }

    /// Plans the next request after one has failed: a third of the ttl later.
    pub(super) fn failed(&mut self, now: Moment) {
        self.phase = CampaignPhase::Idle {
            retry_ns: now.boottime_ns.saturating_add(self.options.ttl.as_nanos() as u64 / 3),
        };
    }

    /// Schedules the next request after the cluster was unreachable or the session expired.
    pub(super) fn interrupted(&mut self, now: Moment) {
        self.phase = CampaignPhase::Idle { retry_ns: now.boottime_ns.saturating_add(RETRY_NS) };
    }

    /// Moves the grant `token`, if it is held, into a separate value that the caller can release
    /// later. The next request is due at once.
    pub(super) fn detach(&mut self, token: Token) -> Option<Office> {
        (self.held() == Some(token)).then(|| Office {
            key: self.key.clone(),
            candidacy: CampaignId::default(),
            options: self.options.clone(),
            phase: std::mem::replace(&mut self.phase, CampaignPhase::Idle { retry_ns: 0 }),
            on_elected: None,
        })
    }

    /// Returns the token while the office is held.
    pub(super) fn held(&self) -> Option<Token> {
        match &self.phase {
            CampaignPhase::Held { office, .. } => Some(office.token),
            _ => None,
        }
    }

    /// Returns the token while the office is held and assumed.
    pub(super) fn assumed(&self) -> Option<Token> {
        match &self.phase {
            CampaignPhase::Held { office, assumed: true } => Some(office.token),
            _ => None,
        }
    }

    /// Gives up the request for the office, if one waits, and plans the next one for at once. The
    /// answer to the old one is not for this office any more. Returns its number, for the caller to
    /// cancel; without a number yet it is cancelled when that comes.
    pub(super) fn leave_queue(&mut self) -> Option<AcquireId> {
        let CampaignPhase::Waiting(number) = self.phase else { return None };
        self.candidacy = CampaignId::default();
        self.phase = CampaignPhase::Idle { retry_ns: 0 };
        number
    }

    /// Gives up the grant, and plans the next request for `retry_ns`, BOOTTIME ns. Returns the
    /// grant, if there was one, for the caller to release.
    pub(super) fn give_up(&mut self, retry_ns: u64) -> Option<(Key, Token)> {
        let token = self.held()?;
        self.phase = CampaignPhase::Idle { retry_ns };
        Some((self.key.clone(), token))
    }

    /// Takes the loss of a grant. Returns whether it was this office's.
    pub(super) fn lost(&mut self, token: Token) -> bool {
        let mine = self.held() == Some(token);
        if mine {
            self.phase = CampaignPhase::Idle { retry_ns: 0 };
        }
        mine
    }

    /// Releases the office, or cancels the request for it, without waiting.
    pub(super) fn leave(self, session: &Session) {
        match self.phase {
            CampaignPhase::Held { office, .. } => {
                session.release_later(self.key.as_bytes(), office.into_token());
            }
            CampaignPhase::Waiting(Some(op)) => drop(session.cancel(op)),
            CampaignPhase::Waiting(None) | CampaignPhase::Idle { .. } => {}
        }
    }

    /// Releases the office and waits for the answer.
    pub(super) fn give_back(self, session: &Session) -> Result<()> {
        match self.phase {
            CampaignPhase::Held { office, .. } => {
                session.release(self.key.as_bytes(), office.into_token())
            }
            _ => {
                self.leave(session);
                Ok(())
            }
        }
    }
}
