//! Finds a host to validate a catalog change before it is proposed.
//!
//! A host cannot reject a change once it is committed, so the change is checked before the commit.
//! A *checker* is a host that implements `check_batch`. One checker's decision suffices. If there
//! is no checker, the change is committed without a check. A client sends the change to a member.
//! That member tries its own host first, and then the hosts of the other members. A member that
//! starts a change itself tries the hosts in the same order. A member called by another member
//! tries only its own host, so calls never form a cycle.

use std::time::Duration;

use super::context::NodeContext;
use super::rpc::{self, NodeCall};
use super::wake::Deadline;
use crate::base::codec::{Decode, Encode};
use crate::base::{Error, Result, Status, WireError, interrupt};
use crate::engine::{CallOrigin, LedgerReader};
use crate::ledger::catalog::{CatalogOp, CatalogStep};
use crate::ledger::queries::CatalogCheckers;
use crate::ledger::{ComponentOp, Op, Request};

/// The response to [`NodeCall::CheckChange`]. If the check could not run, the call returns an error
/// instead of this response.
#[derive(Debug, Encode, Decode)]
pub(crate) enum CheckVerdict {
    /// No host checks changes.
    NoChecker,
    Accepted,
    Rejected(WireError),
}

/// Returns the ID and the steps of the change in `request`. Returns `None` if no check is needed,
/// because the request is not a commit or changes only schedules.
pub(crate) fn checked_steps(request: &Request) -> Option<(u128, &[CatalogStep])> {
    let Op::Component(ComponentOp::Catalog(CatalogOp::Commit { id, steps, .. })) = &request.op
    else {
        return None;
    };
    let is_for_hosts = |step: &CatalogStep| !matches!(step, CatalogStep::Schedule { .. });
    steps.iter().any(is_for_hosts).then_some((*id, steps))
}

/// Sends a change that was created in this process to a checker, and waits for the result.
///
/// # Errors
/// The host's rejection; [`Status::Unavailable`] if no host responds within `timeout`.
pub(crate) fn check(context: &NodeContext, change: &Request, timeout: Duration) -> Result<()> {
    // Give the member only three quarters of the timeout. If the check times out, the member's
    // error then reaches the client before the client's own timeout.
    let verdict = match context.engine.call_cluster(payload(change, timeout * 3 / 4)?) {
        Some(response) => rpc::decode(&response?)?,
        None => check_on_any_host(context, change, timeout)?,
    };
    match verdict {
        CheckVerdict::Rejected(error) => Err(error.into()),
        CheckVerdict::NoChecker | CheckVerdict::Accepted => Ok(()),
    }
}

/// Responds to [`NodeCall::CheckChange`].
pub(crate) fn handle_check(
    context: &NodeContext,
    origin: &CallOrigin,
    change: &Request,
    timeout: Duration,
) -> Result<Vec<u8>> {
    change.admit()?;
    let timeout = timeout.min(context.request_timeout());
    let verdict = match origin {
        CallOrigin::Member => check_on_local_host(context, change, timeout)?,
        CallOrigin::Client { name, acl } => {
            acl.check_catalog_change(name.as_deref(), &change.op)?;
            // Report every failure as `Unavailable`, so that the client tries another member.
            check_on_any_host(context, change, timeout)
                .map_err(|error| unavailable(error.message().to_owned()))?
        }
    };
    rpc::encode(&verdict)
}

fn payload(change: &Request, timeout: Duration) -> Result<Vec<u8>> {
    let timeout_ms = timeout.as_millis() as u64;
    rpc::encode(&NodeCall::CheckChange { change: change.clone(), timeout_ms })
}

fn unavailable(message: String) -> Error {
    Error::new(Status::Unavailable, message)
}

fn check_on_any_host(
    context: &NodeContext,
    change: &Request,
    timeout: Duration,
) -> Result<CheckVerdict> {
    let (deadline, local_id) = (Deadline::after(timeout), context.id.as_str());
    let mut failures = Vec::new();
    match check_on_local_host(context, change, timeout) {
        Ok(CheckVerdict::NoChecker) => {}
        Ok(verdict) => return Ok(verdict),
        Err(error) => failures.push(format!("{local_id}: {}", error.message())),
    }
    // The read is linearizable, so its result includes every checker that registered before this
    // call.
    let mut members = context.engine.read(CatalogCheckers)?;
    members.retain(|member| member != local_id);
    for (index, member) in members.iter().enumerate() {
        // Split the remaining time evenly, so that a hung host leaves time for the others.
        let member_timeout = deadline.remaining() / (members.len() - index) as u32;
        match check_on_member(context, member, change, member_timeout) {
            Ok(CheckVerdict::NoChecker) => {}
            Ok(verdict) => return Ok(verdict),
            Err(error) => failures.push(format!("{member}: {}", error.message())),
        }
    }
    interrupt::check()?;
    if failures.is_empty() {
        return Ok(CheckVerdict::NoChecker);
    }
    let failures = failures.join("; ");
    Err(unavailable(format!("cannot commit the change: no host could check it ({failures})")))
}

pub(crate) fn check_on_member(
    context: &NodeContext,
    member: &str,
    change: &Request,
    timeout: Duration,
) -> Result<CheckVerdict> {
    if timeout.is_zero() {
        return Err(unavailable("timed out before the request was sent".to_owned()));
    }
    match context.engine.call_members(Some(member), payload(change, timeout)?, timeout)?.pop() {
        Some(response) => rpc::decode(&response.result?.0),
        // The member was removed from the cluster. It is still listed as a checker only because its
        // session has not expired yet.
        None => Ok(CheckVerdict::NoChecker),
    }
}

fn check_on_local_host(
    context: &NodeContext,
    change: &Request,
    timeout: Duration,
) -> Result<CheckVerdict> {
    let started = checked_steps(change).and_then(|steps| context.subsystems.check_change(steps));
    let Some(receiver) = started.transpose()? else { return Ok(CheckVerdict::NoChecker) };
    match interrupt::receive_within(&receiver, timeout) {
        Ok(Ok(())) => Ok(CheckVerdict::Accepted),
        Ok(Err(rejection)) => Ok(CheckVerdict::Rejected((&rejection).into())),
        Err(error) if error.status() == Status::Closed => {
            Err(unavailable("the host closed the catalog during the check".to_owned()))
        }
        Err(_) => Err(unavailable(format!("the host's check did not finish within {timeout:?}"))),
    }
}
