//! Feature levels of the members, see [`FeatureLevel`].
//!
//! An operation that a release has added goes into the log once every member can read it. From then
//! on the ledger has the operation's level, and a node below that level is refused where it
//! connects.
//!
//! A member that is not connected may come back with any release, so nobody knows what it can read.
//! That matters only until the first operation of a level is in the log. Later ones are accepted
//! whoever is away.

use super::core::MemberCore;
use super::errors::unavailable;
use super::queue::OperationBatch;
use super::types::MemberIdentity;
use crate::base::mutant::mutant;
use crate::base::{Error, FeatureLevel, Result, Status};

/// Checks that a node of this level can read the ledger.
///
/// # Errors
/// [`Status::Refused`] for a node of an older release.
pub(super) fn check_node(core: &MemberCore, name: &str, level: FeatureLevel) -> Result<()> {
    let needed = core.shared.live().state.ledger.level();
    if level >= needed || mutant!("older-node-let-in") {
        return Ok(());
    }
    let release = needed.release();
    Err(Error::new(
        Status::Refused,
        format!(
            "node {name} runs an older release, which cannot read operations of release {release} that this cluster has used: start {release} or a later one on {name}"
        ),
    ))
}

/// Refuses the operations of a batch that are new to the ledger and that not all of `readers` can
/// read.
pub(super) fn refuse_unreadable(
    core: &MemberCore,
    batch: &mut OperationBatch,
    readers: impl FnOnce() -> Vec<MemberIdentity>,
) {
    let newest = batch.requests.iter().map(|request| request.op.since()).max();
    if newest.is_none_or(|newest| newest == FeatureLevel::FIRST) || mutant!("unreadable-entry") {
        return;
    }
    let in_use = core.shared.live().state.ledger.level();
    let (readers, levels) = (readers(), core.transport.levels());
    let others = || readers.iter().map(|m| m.name.as_str()).filter(|name| *name != core.me.name);
    batch.refuse(|request| {
        let needed = request.op.since();
        if needed <= in_use {
            return None;
        }
        let older = others().find(|name| levels.get(*name).is_some_and(|level| *level < needed));
        let away = || {
            let name = others().find(|name| !levels.contains_key(*name))?;
            Some(unavailable(format!(
                "the operation is new in release {}, and nobody knows which release {name} will have when it comes back: start {name}, or remove it from the cluster",
                needed.release()
            )))
        };
        older.map(|name| needed.missing_on(name)).or_else(away)
    });
}
