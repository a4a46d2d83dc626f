//! Joining a cluster through *seeds*, the configured addresses that a new node contacts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::JOIN_TIMEOUT;
use crate::base::sync::lock;
use crate::base::{Result, Status};
use crate::consensus::core::MemberCore;
use crate::consensus::runtime::now;
use crate::consensus::transport::wire::{MessageLane, PeerRequest, PeerResponse};
use crate::consensus::types::MemberIdentity;

/// Delay between attempts to join or bootstrap through the seeds. Each attempt queries DNS.
pub(crate) const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node waits to become a member before it logs the reason for the wait. A shorter wait
/// is normal, because nodes rarely start at the same instant.
const LOG_DELAY: Duration = Duration::from_secs(3);

/// Why this node is not a member yet.
#[derive(Default)]
pub(crate) struct WaitingReason(Mutex<Option<Wait>>);

struct Wait {
    reason: String,
    logged: Option<String>,
    next_log: Instant,
}

impl MemberCore {
    /// Records why this node is not a member yet, and logs the reason if the wait persists. Does
    /// nothing once the node has a Raft membership. A join or bootstrap attempt can still fail
    /// after the membership has arrived, and its error is then irrelevant.
    pub fn report_wait(&self, reason: String) {
        if !self.has_membership() {
            self.waiting.set(reason);
        }
    }
}

impl WaitingReason {
    fn set(&self, reason: String) {
        let mut wait = lock(&self.0);
        let wait = wait.get_or_insert_with(|| Wait {
            reason: String::new(),
            logged: None,
            next_log: now() + LOG_DELAY,
        });
        // The reason changes briefly even in a successful join, so log a new reason only if it
        // lasts for `LOG_DELAY`. The first log line is exempt from this rule. Otherwise a wait
        // whose reasons alternate would never be logged.
        if wait.logged.is_some() && reason != wait.reason {
            wait.next_log = now() + LOG_DELAY;
        }
        if wait.logged.as_ref() != Some(&reason) && now() >= wait.next_log {
            tracing::warn!("{reason}");
            wait.logged = Some(reason.clone());
        }
        wait.reason = reason;
    }

    pub fn get(&self) -> Option<String> {
        lock(&self.0).as_ref().map(|wait| wait.reason.clone())
    }
}

/// Returns the addresses of each seed. A DNS name stands for all of its records, which may belong
/// to different nodes and change at any time.
pub(crate) async fn resolve(core: &MemberCore) -> Vec<Result<Vec<String>>> {
    let seeds = core.options.seeds.iter().filter(|seed| **seed != core.options.address);
    join_all(seeds.map(|seed| core.transport.resolve(seed))).await
}

/// Sends join requests to the seeds until a leader admits or rejects this node. Join requests are
/// idempotent.
pub(crate) async fn join(core: Arc<MemberCore>) {
    let options = &core.options;
    if options.seeds.iter().all(|seed| *seed == options.address) {
        return;
    }
    let mut leader = None;
    while core.check_running().is_ok() {
        let Err(cause) = try_to_join(&core, &mut leader).await else { return };
        // Skip this message on a node that may bootstrap a cluster. Such a node instead reports why
        // it cannot bootstrap.
        if options.bootstrap_expect == 0 && !options.seeds.contains(&options.address) {
            core.report_wait(format!(
                "cannot join a cluster yet: {cause}; to bootstrap a new cluster instead, set \
                 `bootstrap_expect` to the number of initial members"
            ));
        }
        tokio::time::sleep(ATTEMPT_INTERVAL).await;
    }
}

/// Sends a join request to the last known `leader`, and then to each seed. Returns `Ok` if this
/// node was admitted or permanently rejected. Otherwise returns the reason why another attempt is
/// needed.
async fn try_to_join(
    core: &Arc<MemberCore>,
    leader: &mut Option<String>,
) -> std::result::Result<(), String> {
    let mut cause = "no seed belongs to a cluster that has a leader".to_owned();
    let mut addresses = Vec::from_iter(leader.clone());
    for seed in resolve(core).await {
        match seed {
            Ok(records) => addresses.extend(records),
            Err(error) => error.message().clone_into(&mut cause),
        }
    }
    addresses.retain(|address| *address != core.options.address);
    let request = PeerRequest::Join { token: core.options.join_token };
    for to in addresses.into_iter().map(MemberIdentity::at) {
        match core.send_request(&to, MessageLane::Client, &request, &[], JOIN_TIMEOUT).await {
            Ok(PeerResponse::Done) => return Ok(()),
            Ok(PeerResponse::NotLeader(Some(address))) => *leader = Some(address),
            Ok(_) => {}
            // Only the leader checks join tokens, so no other seed would admit this node.
            Err(error) if error.status() == Status::Refused => {
                core.stop(&error);
                return Ok(());
            }
            Err(error) => error.message().clone_into(&mut cause),
        }
    }
    Err(cause)
}
