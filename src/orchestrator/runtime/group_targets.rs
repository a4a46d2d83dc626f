//! Lists the groups in the replication table as the default targets of `each_target` schedules. The
//! default applies if the host sets no *topology callback*, the host's own function for listing
//! targets.
//!
//! An `each_target` schedule starts one run per target at each fire time.

use super::host::TargetList;
use crate::engine::{Engine, LedgerReader};
use crate::ledger::queries::TableChangesAfter;
use crate::ledger::replication::TableRow;

/// Returns each group that has in-sync replicas, with the node names of those replicas.
///
/// # Errors
/// Returns an error message if no group has in-sync replicas, or if the replication table cannot be
/// read.
pub(super) fn group_targets(engine: &Engine) -> Result<TargetList, String> {
    let (mut groups, mut after) = (TargetList::new(), None);
    loop {
        let page = engine.read(TableChangesAfter(after)).map_err(|error| {
            format!("no topology callback is set, and the replication table is unreadable: {error}")
        })?;
        for row in page.rows {
            let TableRow::Group(group) = row else { continue };
            let replicas = group.replicas.into_iter().filter(|replica| replica.in_sync);
            groups.push((group.name, replicas.map(|replica| replica.node).collect()));
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    groups.retain(|(_, replicas)| !replicas.is_empty());
    if groups.is_empty() {
        return Err("no topology callback is set, and the replication table has no groups with \
             in-sync replicas"
            .to_owned());
    }
    Ok(groups)
}
