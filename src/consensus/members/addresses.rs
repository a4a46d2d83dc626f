//! Address changes: a member may restart with its data directory at any address.
//!
//! The Raft membership records each member's addresses, but changing the membership requires a
//! quorum. If most members have moved, they cannot reach each other to form that quorum. So
//! addresses are first learned outside the log:
//!
//! 1. Every peer message carries its sender's current addresses. A member that has moved reaches
//!    the others at their recorded addresses. If the others have moved too, the member finds them
//!    through its `peers` or `seeds` setting; see [`search`].
//! 2. A member that receives a message from a new address probes the sender's old address. If
//!    another process responds there with the same data directory, the sender is a copy and is
//!    rejected. Otherwise the receiver notes the new address in its [`AddressBook`], which
//!    overrides the membership.
//! 3. The leader copies its address book into the membership, from which the remaining members and
//!    the clients learn the address.
//!
//! An address only routes requests. Raft identifies a member by its disk ID. Every response is
//! checked against that ID, so a wrong address cannot violate safety. To keep an address from being
//! hijacked, only a sender that passes the roster checks in [`super::admission`] may change its
//! address. Those checks cannot distinguish a recent copy of a data directory from a restart, which
//! is why step 2 looks for the original process.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ChangeMembers;

use super::roster::{NodeRejection, RosterChange};
use super::{PROBE_TIMEOUT, seeds};
use crate::base::sync::lock;
use crate::base::{CollectTree, Result};
use crate::consensus::core::{MemberCore, RaftRole};
use crate::consensus::errors::unavailable;
use crate::consensus::runtime::spawn;
use crate::consensus::transport::relay;
use crate::consensus::transport::wire::{
    self, MessageLane, PeerRequest, SenderIdentity, raft_id_of,
};
use crate::consensus::types::MemberIdentity;

/// Interval between searches for members that do not respond.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a copy of a running member is rejected before the original is probed again. The copy
/// stops only when the leader or a majority of the other voters have rejected it. One member's
/// rejection must therefore last until the copy has contacted the other members.
const COPY_REJECTION_TTL: Duration = Duration::from_secs(5);

/// State of the probe of a member's old address.
#[derive(Clone, Copy)]
enum MoveCheck {
    Pending,
    /// The member still runs at its old address, so the instance with this ID is a copy.
    Copy(u64),
}

/// The addresses that this member has learned from peer messages, by Raft ID.
#[derive(Default)]
pub(crate) struct AddressBook {
    moved: Mutex<BTreeMap<u64, SenderIdentity>>,
    checks: Mutex<BTreeMap<u64, MoveCheck>>,
}

impl MemberCore {
    /// Returns a member with the latest addresses that this node knows for it.
    pub fn at_current_address(&self, recorded: &MemberIdentity) -> MemberIdentity {
        if recorded.disk_id == self.options.disk_id {
            return self.me.member();
        }
        let moved = lock(&self.addresses.moved);
        let learned = moved.get(&raft_id_of(recorded.disk_id));
        learned.map_or_else(|| recorded.clone(), SenderIdentity::member)
    }

    /// If the sender is a member that is known under other addresses, returns that member.
    fn moved_from(&self, sender: &SenderIdentity) -> Option<MemberIdentity> {
        self.member(raft_id_of(sender.instance.disk_id)).filter(|known| {
            known.name == sender.name
                && (known.address != sender.address
                    || known.client_address != sender.client_address)
        })
    }
}

/// Adopts the addresses of a sender. The caller must have verified that the sender does not run on
/// a copy of a member's data directory.
pub(crate) fn adopt(core: &MemberCore, sender: &SenderIdentity) {
    if core.moved_from(sender).is_some() {
        lock(&core.addresses.moved).insert(raft_id_of(sender.instance.disk_id), sender.clone());
    }
}

/// Checks the addresses of an instance that the roster does not record yet. If the addresses are
/// new, starts a background probe of the old address; the sender's retry picks up the result.
///
/// # Errors
/// [`crate::base::Status::Unavailable`] during the probe, and [`NodeRejection::Cloned`] if the
/// member still runs at its old address.
pub(crate) fn check_move(core: &Arc<MemberCore>, sender: &SenderIdentity) -> Result<()> {
    let Some(known) = core.moved_from(sender) else { return Ok(()) };
    let mut checks = lock(&core.addresses.checks);
    let raft_id = raft_id_of(known.disk_id);
    match checks.get(&raft_id) {
        Some(MoveCheck::Copy(instance_id)) if *instance_id == sender.instance.instance_id => {
            return Err(NodeRejection::Cloned.error(&sender.name));
        }
        Some(_) => {}
        None => {
            checks.insert(raft_id, MoveCheck::Pending);
            drop(spawn(verify_move(core.clone(), known.clone(), sender.clone())));
        }
    }
    Err(unavailable(format!(
        "cannot accept a new address yet: checking that member {} no longer runs at {}",
        known.name, known.address
    )))
}

async fn verify_move(core: Arc<MemberCore>, known: MemberIdentity, sender: SenderIdentity) {
    let (raft_id, instance) = (raft_id_of(known.disk_id), sender.instance);
    let is_copy = responder(&core, &known).await.is_ok_and(|original| {
        original.instance.disk_id == instance.disk_id
            && original.instance.instance_id != instance.instance_id
    });
    if is_copy {
        tracing::warn!(
            member = known.name,
            address = known.address,
            copy = sender.address,
            "rejected a process that runs on a copy of a running member's data directory"
        );
        lock(&core.addresses.checks).insert(raft_id, MoveCheck::Copy(instance.instance_id));
        tokio::time::sleep(COPY_REJECTION_TTL).await;
    } else {
        adopt(&core, &sender);
    }
    lock(&core.addresses.checks).remove(&raft_id);
}

/// Returns the identity of the process that responds at a member's address, even if that process
/// rejects the probe.
async fn responder(core: &Arc<MemberCore>, member: &MemberIdentity) -> Result<SenderIdentity> {
    let body = wire::encode_request(&core.me, &PeerRequest::Probe, &[])?;
    let timeout = PROBE_TIMEOUT + core.links.longest_round_trip() * 3;
    let response = relay::call(core, member, MessageLane::Control, body, timeout).await?;
    Ok(wire::decode_response(response)?.0)
}

/// Forgets outdated addresses and closes the connections to them. On the leader, also starts
/// recording new addresses in the membership. Called on every heartbeat.
pub(crate) fn maintain(core: &Arc<MemberCore>) {
    if core.options.address.is_empty() || core.member(core.raft_id).is_none() {
        return;
    }
    forget_replaced_instances(core);
    let (members, is_searching) = (core.members(), is_searching(core));
    core.transport.retain(&|name, address| match name {
        "" => is_searching || !core.is_voter(core.raft_id),
        _ => members.iter().any(|member| member.name == name && member.address == address),
    });
    for member in members.iter().filter(|member| member.name != core.me.name) {
        core.transport.prepare(&member.name, &member.address);
    }
    if matches!(core.role(), RaftRole::Leader { .. })
        && core.is_bootstrapped()
        && core.recorded_members() != members
        && let Ok(guard) = core.lock_membership()
    {
        let core = core.clone();
        drop(spawn(async move {
            if let Err(error) = record_addresses(&core).await {
                tracing::debug!(%error, "cannot record the members' addresses; will retry");
            }
            drop(guard);
        }));
    }
}

/// Drops a learned address if its member has since restarted or been removed. A restarted member
/// may have moved again without contacting this node. The membership then has a more recent address
/// than the address book.
fn forget_replaced_instances(core: &MemberCore) {
    let learned = lock(&core.addresses.moved).clone();
    for (raft_id, sender) in learned {
        let checked = core.shared.live().state.roster.check(&sender.name, &sender.instance, 0);
        if checked.is_err() {
            lock(&core.addresses.moved).remove(&raft_id);
        }
    }
}

/// On the leader: records the members' current addresses. The caller must hold the membership lock,
/// because this change would otherwise add back a member that is being removed concurrently.
async fn record_addresses(core: &MemberCore) -> Result<()> {
    // A standalone node has no address. Other nodes can join as soon as its address is recorded, so
    // require join tokens first.
    let was_standalone = core.recorded_members().iter().any(|member| member.address.is_empty());
    if was_standalone && core.options.tokens_required {
        core.write_roster_change(&RosterChange::RequireTokens).await?;
    }
    let members = core.members().into_iter().map(|member| (raft_id_of(member.disk_id), member));
    core.change_membership(ChangeMembers::SetNodes(members.collect_tree())).await
}

fn is_searching(core: &MemberCore) -> bool {
    !core.has_live_leader() || !core.health.failing().is_empty()
}

/// Probes the configured addresses while there is no leader or a member does not respond. Both
/// sides of a probe learn each other's addresses. Exits when the member stops.
pub(crate) async fn search(core: Arc<MemberCore>) {
    let mut stopped = core.stopped();
    while stopped.borrow_and_update().is_none() && !core.options.address.is_empty() {
        if core.member(core.raft_id).is_some() && is_searching(&core) {
            let addresses = unknown_addresses(&core).await;
            let nodes = addresses.into_iter().map(MemberIdentity::at).collect();
            probe_all(&core, nodes).await;
        }
        tokio::select! {
            biased;
            _ = stopped.changed() => {}
            () = tokio::time::sleep(SEARCH_INTERVAL) => {}
        }
    }
}

/// Returns the addresses in `peers` and `seeds` at which no member is known.
async fn unknown_addresses(core: &MemberCore) -> Vec<String> {
    let mut addresses: Vec<String> =
        seeds::resolve(core).await.into_iter().flatten().flatten().collect();
    addresses.extend(core.options.initial_members.iter().map(|(_, address)| address.clone()));
    let members = core.members();
    addresses.retain(|address| members.iter().all(|member| member.address != *address));
    addresses
}

/// Probes nodes concurrently. The responses are discarded, but the admission checks on each
/// response record the responder's address and health.
pub(crate) async fn probe_all(core: &Arc<MemberCore>, nodes: Vec<MemberIdentity>) {
    let request = PeerRequest::Probe;
    let probe = |node| core.send_request(node, MessageLane::Control, &request, &[], PROBE_TIMEOUT);
    join_all(nodes.iter().map(probe)).await;
}
