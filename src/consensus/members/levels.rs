//! Restricts the use of new features in mixed-version clusters; see [`FeatureLevel`].
//!
//! The ledger's level is the highest level of any operation that it has applied.
//!
//! An operation introduced by a new release is proposed only once every member can decode it.
//! Applying the operation raises the ledger's feature level. From then on, nodes below that level
//! are rejected when they connect.
//!
//! A disconnected member could restart with any release, so the first operation of a new level is
//! rejected while any member is disconnected. Later operations of that level are accepted even
//! while members are offline.

use crate::base::{Error, FeatureLevel, Result, Status};
use crate::consensus::core::MemberCore;
use crate::consensus::errors::unavailable;
use crate::consensus::proposals::queue::OperationBatch;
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
    let others = || readers.iter().map(|m| m.name.as_str()).filter(|name| *name != core.me.name);
    batch.reject(|request| {
        let needed = request.op.feature_level();
        if needed <= in_use {
            return None;
        }
        let older = others().find(|name| levels.get(*name).is_some_and(|level| *level < needed));
        let offline = || {
            let name = others().find(|name| !levels.contains_key(*name))?;
            Some(unavailable(format!(
                "the operation requires release {} on all members, but {name} is offline; \
                 start {name}, or remove it from the cluster",
                needed.release()
            )))
        };
        older.map(|name| needed.unsupported_error(name)).or_else(offline)
    });
}
