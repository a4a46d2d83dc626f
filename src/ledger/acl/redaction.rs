//! Removes from an outcome what a client may not read.

use crate::base::Token;

use super::super::components::ComponentOutcome;
use super::super::issued_leases::IssuedLeaseOutcome;
use super::super::outcome::Outcome;
use super::super::replication::{ReplicationOutcome, ReplicationRejection};

impl Outcome {
    /// Redacts the current holder's token from the outcome.
    pub(crate) fn without_holder(self) -> Outcome {
        match self {
            Outcome::NotHolder { .. } => Outcome::NotHolder { current: Token(0) },
            Outcome::Component(ComponentOutcome::IssuedLeases(
                IssuedLeaseOutcome::NotGranter { .. },
            )) => {
                Outcome::Component(ComponentOutcome::IssuedLeases(IssuedLeaseOutcome::NotGranter {
                    current: Token(0),
                }))
            }
            Outcome::Component(ComponentOutcome::Replication(ReplicationOutcome::Rejected(
                ReplicationRejection::NotPrimary { .. },
            ))) => {
                let rejection = ReplicationRejection::NotPrimary { current: None };
                Outcome::Component(ComponentOutcome::Replication(ReplicationOutcome::Rejected(
                    rejection,
                )))
            }
            other => other,
        }
    }
}
