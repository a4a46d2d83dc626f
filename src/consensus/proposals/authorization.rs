//! The leader's check of its clients' operations.
//!
//! The member that admits a client's operation may have an outdated ACL. So may a new leader, until
//! it has applied an entry of its own term and is thereby *established*. An operation therefore
//! enters the log only if the leader of that term has authorized it while it was established.
//!
//! An established leader does so when the operation arrives. Any other operation has been queued
//! across an election, and is checked just before it is proposed.

use super::batch::{Authority, OperationBatch, Submitter};
use crate::base::Result;
use crate::consensus::core::MemberCore;
use crate::ledger::Request;

/// On the leader: checks a forwarded operation, unless it is a member's or must be checked later.
/// Returns what to queue.
pub(crate) fn admit_forwarded(
    core: &MemberCore,
    from: &Submitter,
    request: Request,
) -> Result<(Submitter, Request)> {
    let Authority::Client { checked_in: Some(_) } = from.authority else {
        return Ok((from.clone(), request));
    };
    let (observer, live) = (&core.shared.observer, core.shared.live());
    let request = observer.authorize(&from.client, &live.state.ledger, request)?;
    let reservation = observer.reserve(&from.client, &live.state.ledger, &request)?;
    Ok((Submitter { reservation, ..from.clone() }, request))
}

/// On the established leader of `term`: checks the clients' operations that it has not checked yet.
pub(super) fn reject_unauthorized(core: &MemberCore, batch: &mut OperationBatch, term: u64) {
    batch.retain(|request, ticket| {
        let checked = Authority::Client { checked_in: Some(term) };
        if ticket.authority == Authority::Member || ticket.authority == checked {
            return Ok(());
        }
        let (observer, live) = (&core.shared.observer, core.shared.live());
        *request = observer.authorize(&ticket.client, &live.state.ledger, request.clone())?;
        if ticket.reservation.is_none() {
            ticket.reservation = observer.reserve(&ticket.client, &live.state.ledger, request)?;
        }
        ticket.authority = checked;
        Ok(())
    });
}
