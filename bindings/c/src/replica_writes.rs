//! Confirmations from replicas. In `sync` mode, a write may be acknowledged only after all in-sync
//! replicas have confirmed it.

use crate::error::ErrorOut;
use crate::guard::guard_clone;
use crate::replica::{ReplicaObject, tenure_replica};
use crate::replica_host::tenure_log_position;

/// Records, on the primary of a `sync` group, that a replica holds the log up to a position. Call
/// it for every confirmation from a replica. Also call it once when a replica connects, after
/// verifying that the replica's log is a prefix of the primary's log. If the confirmation completes
/// any writes, their callbacks run inside this call.
///
/// @param replica Replica handle.
/// @param replica_id The ID that the confirming replica received in #tenure_upstream.
/// @param position End of the confirming replica's log.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_replica_confirmed(
    replica: tenure_replica,
    replica_id: u64,
    position: tenure_log_position,
    err: ErrorOut,
) -> i32 {
    guard_clone(replica.id, err, |r: ReplicaObject| {
        r.replica.confirmed(replica_id, position.into());
        Ok(())
    })
}
