//! Events that a node reports to its host.

use std::time::Duration;

use crate::base::{Key, SessionId, Token};
use crate::ledger;

/// Why a grant, session or lease was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LossReason {
    /// The grant was not renewed in time, and no cause is known.
    Expired,
    /// The session that held the grant was not renewed in time.
    SessionExpired,
    /// An operator force-released the lock.
    Forced,
    /// The node was closed.
    Closed,
    /// The node was poisoned: a fatal error has disabled it.
    Poisoned,
    /// The holder did not release the lock before a revocation deadline.
    Revoked,
    /// Another process presented the session's secret and took over the session. Also reported if
    /// an operator ended the session, or the ledger terminated it for failing to release a revoked
    /// gate lease in time.
    Superseded,
    /// Renewals received no response: the quorum or the disk was unavailable for too long.
    NodeLost,
    /// The local clocks disagree, as after a suspend, and the grant has expired according to one of
    /// those clocks.
    Clock,
    /// This process is a forked child: the grant belongs to its parent.
    Forked,
    /// The machine was restored from a snapshot, cloned or live-migrated. Another copy of the
    /// machine may hold the same grant.
    Restored,
}

impl LossReason {
    /// Every reason.
    pub const ALL: [LossReason; 11] = [
        LossReason::Expired,
        LossReason::SessionExpired,
        LossReason::Forced,
        LossReason::Closed,
        LossReason::Poisoned,
        LossReason::Revoked,
        LossReason::Superseded,
        LossReason::NodeLost,
        LossReason::Clock,
        LossReason::Forked,
        LossReason::Restored,
    ];

    /// Returns the name used in logs and status output.
    pub fn as_str(self) -> &'static str {
        match self {
            LossReason::Expired => "expired",
            LossReason::SessionExpired => "session_expired",
            LossReason::Forced => "forced",
            LossReason::Closed => "closed",
            LossReason::Poisoned => "poisoned",
            LossReason::Revoked => "revoked",
            LossReason::Superseded => "superseded",
            LossReason::NodeLost => "node_lost",
            LossReason::Clock => "clock",
            LossReason::Forked => "forked",
            LossReason::Restored => "restored",
        }
    }
}

impl From<ledger::TerminationReason> for LossReason {
    fn from(reason: ledger::TerminationReason) -> LossReason {
        match reason {
            ledger::TerminationReason::Expired => LossReason::Expired,
            ledger::TerminationReason::SessionExpired => LossReason::SessionExpired,
            ledger::TerminationReason::Forced => LossReason::Forced,
            ledger::TerminationReason::Closed => LossReason::Closed,
            ledger::TerminationReason::Revoked => LossReason::Revoked,
            ledger::TerminationReason::Superseded => LossReason::Superseded,
        }
    }
}

/// A node event. Events are delivered once and in order, on the thread selected by the `delivery`
/// setting, with no library lock held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A grant has less than a third of its TTL left and will be lost unless it is renewed.
    AtRisk {
        /// Session that holds the grant.
        session: SessionId,
        /// Name of the lock.
        key: Key,
        /// Fencing token of the grant.
        token: Token,
        /// Time until the grant expires, as the holder computes it from its local clocks.
        remaining: Duration,
    },
    /// A grant is lost. From now on another session may hold the lock.
    Lost {
        /// Session that held the grant.
        session: SessionId,
        /// Name of the lock.
        key: Key,
        /// Fencing token of the grant.
        token: Token,
        /// Why the grant was lost.
        reason: LossReason,
    },
    /// A session or operator requests that the holder release a grant.
    RevokeRequested {
        /// Session that holds the grant.
        session: SessionId,
        /// Name of the lock.
        key: Key,
        /// Fencing token of the grant.
        token: Token,
        /// Name of the requesting session. Empty for an operator without a session.
        by: String,
        /// Reason given by the requester.
        reason: String,
        /// Time from the request until forced revocation, on the ledger clock. `None` if the
        /// release is voluntary.
        force_after: Option<Duration>,
    },
    /// A gate changed state.
    Gate {
        /// The gate's name.
        name: String,
        /// The state change.
        event: crate::gate::GateEvent,
        /// The gate's phase immediately after the change.
        phase: crate::gate::GatePhase,
        /// Why the gate rejects writes; `None` while it is open.
        reason: Option<crate::gate::DenialReason>,
        /// The epoch that the change concerns; 0 if the gate never had a lease.
        epoch: u64,
    },
    /// A shard migration was resumed or has ended. Reported on the source group's primary.
    ShardMigration {
        /// Migration ID.
        id: u64,
        /// `resumed`, `cleaned_up` or `aborted`.
        event: &'static str,
        /// Details: the current step if the migration continues, or the reason if it was rolled
        /// back.
        note: String,
    },
    /// The routing of requests may have changed: a shard was migrated, a migration blocked or
    /// unblocked a shard's writes, a group changed its primary, or a group's gate on this node
    /// opened or closed. The host should retry the requests that it has been holding back.
    RoutingChanged {
        /// The new routing version.
        version: u64,
    },
    /// The node is poisoned: every call except status and close now fails.
    Poisoned {
        /// Cause of the poisoning.
        message: String,
    },
}
