//! The end of a rolling upgrade.

use crate::error::ErrorOut;
use crate::guard::guard_blocking;
use crate::node::{NodeObject, tenure_node};

/// Finishes a rolling upgrade: raises the ledger's feature level to that of the members, so that
/// the rules of their release apply. No member can be downgraded afterwards. Also works on a
/// durable node. Does nothing if the ledger has that level.
///
/// @param node Node handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSUPPORTED if a member runs an older release than another;
///   #TENURE_ERR_UNAVAILABLE if a member is offline. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_finish_upgrade(node: tenure_node, err: ErrorOut) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| n.node.finish_upgrade())
}
