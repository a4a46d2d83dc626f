//! Restricts the use of new features in mixed-version clusters; see [`FeatureLevel`].
//!
//! A ledger starts at the level of its members. An operator's command raises the level, and so does
//! the first operation of a higher level. Either is proposed only once every member supports that
//! level. From then on, nodes below it are rejected when they connect.
//!
//! A disconnected member could restart with any release, so the level does not rise while any
//! member is disconnected.

use std::collections::BTreeMap;

use super::roster::RosterChange;
use crate::base::{Error, FeatureLevel, Result, Status};
use crate::consensus::core::MemberCore;
use crate::consensus::errors::unavailable;
use crate::consensus::proposals::batch::OperationBatch;
use crate::consensus::types::MemberIdentity;

/// Checks that a node at this feature level can read the ledger.
///
/// # Errors
/// [`Status::Refused`] if the node's release is too old.
pub(crate) fn check_node(core: &MemberCore, name: &str, level: FeatureLevel) -> Result<()> {
    let needed = core.shared.live().state.ledger.level();
    if level >= needed {
        return Ok(());
    }
    let release = needed.release();
    Err(Error::new(
        Status::Refused,
        format!(
            "cannot admit node {name}: the cluster uses features of release {release}; \
             upgrade {name} to {release} or later"
        ),
    ))
}

/// Rejects each operation in `batch` that would raise the ledger's feature level, unless all
/// `readers` are connected and support the new level. `readers` returns the members that must
/// decode the batch.
pub(crate) fn reject_unsupported(
    core: &MemberCore,
    batch: &mut OperationBatch,
    readers: impl FnOnce() -> Vec<MemberIdentity>,
) {
    let newest = batch.requests.iter().map(|request| request.op.feature_level()).max();
    if newest.is_none_or(|newest| newest == FeatureLevel::FIRST) {
        return;
    }
    let in_use = core.shared.live().state.ledger.level();
    let (readers, levels) = (readers(), core.transport.levels());
    batch.reject(|request| {
        let needed = request.op.feature_level();
        if needed <= in_use { None } else { obstacle(core, &readers, &levels, needed) }
    });
}

/// Returns why the ledger must not rise to `needed`, given the `levels` of the connected nodes.
fn obstacle(
    core: &MemberCore,
    members: &[MemberIdentity],
    levels: &BTreeMap<String, FeatureLevel>,
    needed: FeatureLevel,
) -> Option<Error> {
    let others = || members.iter().map(|m| m.name.as_str()).filter(|name| *name != core.me.name);
    if FeatureLevel::supported() < needed {
        // This release does not know the name of the newer one.
        let name = &core.me.name;
        let message = format!("{name} runs an older release than another member; upgrade {name}");
        return Some(Error::new(Status::Unsupported, message));
    }
    if let Some(name) = others().find(|name| levels.get(*name).is_some_and(|level| *level < needed))
    {
        return Some(needed.unsupported_error(name));
    }
    let name = others().find(|name| !levels.contains_key(*name))?;
    Some(unavailable(format!(
        "the operation requires release {} on all members, but {name} is offline; start {name}, \
         or remove it from the cluster",
        needed.release()
    )))
}

/// Returns the level of a new cluster: the lowest of its members. A disconnected member may run any
/// release.
pub(super) fn initial(core: &MemberCore) -> FeatureLevel {
    let (members, levels) = (core.members(), core.transport.levels());
    let others = members.iter().filter(|member| member.name != core.me.name);
    let others = others.map(|member| levels.get(&member.name).unwrap_or(&FeatureLevel::FIRST));
    others.copied().fold(FeatureLevel::supported(), FeatureLevel::min)
}

/// Returns the lowest level of this member and of the members that are connected to it.
pub(super) fn lowest_connected(core: &MemberCore) -> FeatureLevel {
    let (members, levels) = (core.members(), core.transport.levels());
    let connected = members.iter().filter_map(|member| levels.get(&member.name).copied());
    connected.fold(FeatureLevel::supported(), FeatureLevel::min)
}

/// On the leader: raises the ledger to the highest level of any member.
///
/// # Errors
/// [`Status::Unsupported`] if a member has a lower level, and [`Status::Unavailable`] if one is
/// disconnected.
pub(super) async fn finish_upgrade(core: &MemberCore) -> Result<()> {
    let (members, levels) = (core.members(), core.transport.levels());
    let member_levels = members.iter().filter_map(|member| levels.get(&member.name).copied());
    let newest = member_levels.fold(FeatureLevel::supported(), FeatureLevel::max);
    if let Some(error) = obstacle(core, &members, &levels, newest) {
        return Err(error);
    }
    if newest > core.shared.live().state.ledger.level() {
        core.write_roster_change(&RosterChange::RaiseLevel(newest)).await?;
    }
    Ok(())
}
