//! Checks of changes of the catalog, by a host that has to apply them, before they are proposed.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::core::MemberCore;
use super::errors::{error_for_peers, unavailable};
use super::node::linearize;
use super::runtime::now;
use super::types::MemberIdentity;
use super::wire::{MessageLane, PeerRequest, PeerResponse};
use crate::base::mutant::mutant;
use crate::base::{Error, Result, Status};
use crate::ledger::Request;

/// Takes the result of a check: the host's objection is the error. Called once, on any thread.
pub type CheckCallback = Box<dyn FnOnce(Result<()>) + Send>;

/// Returns the error for a change that no host has checked. `reasons` names the members asked.
pub fn unchecked(reasons: &str) -> Error {
    let text = format!("no host could check the change, and nothing was done ({reasons})");
    Error::new(Status::Unavailable, text)
}

/// Returns the reason for which a host's check counts as hanging.
pub fn late_check(limit: Duration) -> String {
    format!("the check of its host has not ended within {limit:?}")
}

/// Has one host check a change, see [`super::ConsensusHandle::check_change`].
pub(super) async fn check_change(
    core: &Arc<MemberCore>,
    change: &Request,
    limit: Duration,
) -> Result<()> {
    let Some((id, _)) = change.catalog_change() else { return Ok(()) };
    let late = |_| unavailable("no majority confirms in time which hosts check the change");
    let deadline = now() + limit;
    // A host that has opened its catalog must not miss a change that begins later.
    timeout(limit, linearize(core)).await.map_err(late)?.map_err(error_for_peers)?;
    let checkers = core.shared.live().state.ledger.catalog_checkers(id);
    let Some(checkers) = checkers.filter(|_| !mutant!("change-not-checked")) else {
        return Ok(());
    };
    ask_hosts(core, change, &checkers, deadline).await
}

/// Has one of the hosts of these members check a change, until `deadline`.
pub(super) async fn ask_hosts(
    core: &Arc<MemberCore>,
    change: &Request,
    checkers: &[String],
    deadline: Instant,
) -> Result<()> {
    let mut reasons = Vec::new();
    let left = deadline.saturating_duration_since(now());
    match ask_own_host(core, change, left).await {
        Ok(Some(verdict)) => return verdict,
        Ok(None) => {}
        Err(error) => reasons.push(format!("{}: {}", core.me.name, error.message())),
    }
    let mut members = core.members();
    members.retain(|member| member.name != core.me.name && checkers.contains(&member.name));
    let ask = PeerRequest::CheckChange(change.clone());
    for (at, member) in members.iter().enumerate() {
        // Each of them gets an equal part of the time that is left.
        let left = deadline.saturating_duration_since(now()) / (members.len() - at) as u32;
        if left.is_zero() {
            reasons.push(format!("{}: no time was left to ask it", member.name));
            break;
        }
        match ask_member(core, member, &ask, left).await {
            Ok(PeerResponse::Checked(objection)) => {
                return objection.map_or(Ok(()), |objection| Err(objection.into()));
            }
            // The catalog of that member was closed meanwhile.
            Ok(_) => {}
            Err(error) => reasons.push(format!("{}: {}", member.name, error.message())),
        }
    }
    if reasons.is_empty() { Ok(()) } else { Err(unchecked(&reasons.join("; "))) }
}

async fn ask_member(
    core: &Arc<MemberCore>,
    member: &MemberIdentity,
    ask: &PeerRequest,
    limit: Duration,
) -> Result<PeerResponse> {
    let answer = core.ask(member, MessageLane::Client, ask, &[], limit);
    let late = |_| unavailable(late_check(limit));
    timeout(limit, answer).await.map_err(late)?
}

/// Has the host of this process check a change, and returns its verdict; `None` if no host here checks
/// changes.
///
/// # Errors
/// [`Status::Unavailable`] if the host does not check the change in time.
pub(super) async fn ask_own_host(
    core: &Arc<MemberCore>,
    change: &Request,
    limit: Duration,
) -> Result<Option<Result<()>>> {
    let (tell, told) = oneshot::channel();
    let done = Box::new(move |verdict| drop(tell.send(verdict)));
    if !core.shared.observer.check_change(change, done)? {
        return Ok(None);
    }
    match timeout(limit, told).await {
        Ok(Ok(verdict)) => Ok(Some(verdict)),
        Ok(Err(_)) => Err(unavailable("its host has closed the catalog meanwhile")),
        Err(_) => {
            tracing::debug!(member = core.me.name, ?limit, "the check of a change goes on");
            Err(unavailable(late_check(limit)))
        }
    }
}
