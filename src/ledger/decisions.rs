//! The *decisions* of a ledger, and their running digest.
//!
//! Members replicate inputs, and each applies its own binary's rules. Two members with different
//! rules would name different primaries without any error. So the ledger lists what it decides at
//! each entry, and members compare a digest of these lists, as etcd's corruption check does.
//!
//! A decision has no informational field, such as a reason or a remaining time, because those may
//! differ between releases. A change of [`Decision`], or of when one is made, changes the digest.
//! It is therefore a change of a rule; see CONTRIBUTING.md.

use super::catalog::CatalogOutcome;
use super::claims::ClaimOutcome;
use super::components::ComponentOutcome;
use super::event::Event;
use super::issued_leases::IssuedLeaseOutcome;
use super::outcome::Outcome;
use super::replication::ReplicationOutcome;
use super::snapshot::SnapshotDigest;
use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{SessionId, Token};

/// Something on which hosts act, and on which all members must therefore agree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode)]
pub enum Decision {
    /// The operation at this position in its entry had no effect.
    Refused(usize),
    /// The token counter has advanced to this value.
    LastToken(u64),
    /// A session was opened.
    Opened(SessionId),
    /// A session has ended.
    Ended(SessionId),
    /// A session was granted a lock.
    Granted(SessionId, Token),
    /// A grant was taken from its holder.
    Lost(Token),
    /// A session's request has left a wait queue without a grant.
    Dequeued(SessionId, u64),
    /// A granter has issued a lease with this epoch.
    Issued(u64),
    /// A tick of a job was claimed with this token.
    Claimed(Token),
    /// An attempt of a run was assigned to a worker.
    Attempt {
        /// The run's ID.
        run: u64,
        /// The run's schedule, target and tick.
        of: (String, String, i64),
        /// The worker.
        worker: SessionId,
        /// The attempt's token.
        token: Token,
    },
    /// The run with this ID has finished, in the [`super::schedules::RunState`] with this number.
    Finished(u64, u8),
    /// The catalog has reached this version.
    Committed(u64),
    /// The roles in a group have changed.
    Group {
        /// Name of the group.
        name: String,
        /// The replica that has been chosen, but is not the primary yet.
        elected: Option<String>,
        /// The primary and its epoch.
        primary: Option<(String, Token)>,
        /// The in-sync set.
        in_sync: Vec<String>,
    },
    /// The shards from the first to the last number belong to the group with this name.
    Owner(u32, u32, String),
}

impl Decision {
    /// Returns what the outcome of the operation at `position` shows.
    pub(super) fn of_outcome(
        position: usize,
        session: SessionId,
        outcome: Outcome,
    ) -> Option<Decision> {
        match outcome {
            Outcome::Session { id, .. } | Outcome::TakenOver { id, .. } => {
                Some(Decision::Opened(id))
            }
            Outcome::Granted { token, .. } => Some(Decision::Granted(session, token)),
            Outcome::Component(ComponentOutcome::IssuedLeases(IssuedLeaseOutcome::Promoted {
                epoch,
            })) => Some(Decision::Issued(epoch)),
            Outcome::Component(ComponentOutcome::Claims(ClaimOutcome::Claimed { token })) => {
                Some(Decision::Claimed(token))
            }
            Outcome::Component(ComponentOutcome::Catalog(CatalogOutcome::Committed {
                version,
            })) => Some(Decision::Committed(version)),
            Outcome::Rejected(_)
            | Outcome::Held(_)
            | Outcome::NotHolder { .. }
            | Outcome::NoSuccessor
            | Outcome::Component(
                ComponentOutcome::Replication(ReplicationOutcome::Rejected(_))
                | ComponentOutcome::Catalog(CatalogOutcome::Rejected { .. }),
            ) => Some(Decision::Refused(position)),
            _ => None,
        }
    }

    /// Returns what an event shows.
    pub(super) fn of_event(event: &Event) -> Option<Decision> {
        match *event {
            Event::Granted { session, token, .. } => Some(Decision::Granted(session, token)),
            Event::WaitEnded { session, req, .. } => Some(Decision::Dequeued(session, req)),
            Event::Lost { token, .. } => Some(Decision::Lost(token)),
            Event::SessionEnded { session, .. } => Some(Decision::Ended(session)),
            Event::RevokeRequested { .. } | Event::Changed(_) | Event::Recorded(_) => None,
        }
    }
}

/// A checksum of all the decisions of a ledger, with their log indexes. Not cryptographic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct DecisionDigest(pub u64);

impl DecisionDigest {
    /// Adds the decisions of the entry at `index`.
    pub(super) fn add(&mut self, index: u64, decisions: &[Decision]) {
        // Encoding fails only for sizes that no entry reaches, and then on every member.
        if let Ok(envelope) = codec::encode(EnvelopeKind::Meta, &(index, decisions)) {
            let mut digest = SnapshotDigest(self.0);
            digest.add(&envelope[codec::HEADER..]);
            self.0 = digest.0;
        }
    }
}
