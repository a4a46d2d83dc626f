//! [`Session`]: one row of the session table.

use crate::base::SessionId;
use crate::base::codec::{Decode, Encode};

use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::outcome::{TerminationReason, WaitAbortReason};
use super::outcomes::OutcomeCache;

/// Maximum number of cancelled request IDs that a session retains, in order to reject a request
/// that arrives after its cancellation.
const CANCELLED_MAX: usize = 64;

/// Whether a session is live, or else how it has terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionLiveness {
    /// Live, and last renewed at this time.
    Renewed(u64),
    /// Expired at this time.
    Expired(u64),
    /// Superseded at this time.
    Superseded(u64),
    Closed,
}

impl SessionLiveness {
    /// Returns when the session expired or was superseded; 0 if it is live or closed.
    pub(crate) fn terminated_at(self) -> u64 {
        match self {
            SessionLiveness::Expired(at) | SessionLiveness::Superseded(at) => at,
            SessionLiveness::Renewed(_) | SessionLiveness::Closed => 0,
        }
    }

    /// Returns the reason that is reported for the grants of a session that has terminated.
    pub(crate) fn loss_reason(self) -> TerminationReason {
        match self {
            SessionLiveness::Closed => TerminationReason::Closed,
            SessionLiveness::Superseded(_) => TerminationReason::Superseded,
            SessionLiveness::Expired(_) | SessionLiveness::Renewed(_) => {
                TerminationReason::SessionExpired
            }
        }
    }

    /// Returns the reason that is reported for the waiters of a session that has terminated.
    pub(crate) fn abort_reason(self) -> WaitAbortReason {
        match self {
            SessionLiveness::Closed => WaitAbortReason::SessionClosed,
            _ => WaitAbortReason::SessionExpired,
        }
    }
}

pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) liveness: SessionLiveness,
    /// In ms.
    pub(crate) ttl: u32,
    /// Renewing the session also extends grants. This is a lower bound on their TTLs, in ms.
    pub(crate) min_ttl: u32,
    /// Index of the session's name in the table of names.
    pub(crate) name_index: u32,
    /// The session's grants and waiters. The lock table maintains this list.
    pub(crate) records: Option<RecordList>,
    pub(crate) details: SessionDetails,
}

/// The ends of a list of records in the lock table, which is sorted by record ID.
#[derive(Clone, Copy)]
pub(crate) struct RecordList {
    pub(crate) first: u32,
    pub(crate) last: u32,
}

/// The fields that a snapshot stores as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SessionDetails {
    pub(crate) secret: u128,
    pub(crate) name: String,
    pub(crate) outcomes: OutcomeCache,
    pub(super) cancelled: Vec<u64>,
    /// When a terminated session was last renewed. The timers of its grants depend on it.
    pub(super) last_renewal: u64,
}

impl Session {
    /// Returns when the session was opened or last renewed.
    pub(crate) fn last_renewal(&self) -> u64 {
        let SessionLiveness::Renewed(at) = self.liveness else { return self.details.last_renewal };
        at
    }

    /// Returns when the session expires unless it is renewed; 0 if it has terminated.
    #[inline(always)]
    pub(crate) fn deadline(&self) -> u64 {
        let SessionLiveness::Renewed(at) = self.liveness else { return 0 };
        at + u64::from(self.ttl) + ROUNDING_MARGIN_MS
    }

    /// Returns the remaining TTL as reported to the session's owner, in ms.
    pub(crate) fn remaining(&self, now: u64) -> u64 {
        self.deadline().saturating_sub(now + ROUNDING_MARGIN_MS)
    }

    /// Returns whether the session is live at `now`, without marking an overdue session as expired.
    pub(crate) fn is_alive(&self, now: u64) -> bool {
        now < self.deadline()
    }

    /// Returns whether the request was cancelled before it arrived.
    pub(crate) fn was_cancelled(&self, req: u64) -> bool {
        self.details.cancelled.contains(&req)
    }

    pub(crate) fn record_cancelled(&mut self, req: u64) {
        let cancelled = &mut self.details.cancelled;
        if !cancelled.contains(&req) {
            if cancelled.len() == CANCELLED_MAX {
                cancelled.remove(0);
            }
            cancelled.push(req);
        }
    }
}
