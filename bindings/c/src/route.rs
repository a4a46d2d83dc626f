//! The routed write path, which finds a shard's gate and obtains a permit from it.
//!
//! In addition to the guarantee of tenure/permit.h, at most one group admits writes to a migrating
//! shard, and every write admitted before the cutover is copied. A group is a set of servers that
//! replicate the same shards, and the cutover is the moment at which a shard passes to another
//! group. The rules of tenure/permit.h for permits, threads and fork() apply.
//!
//! @warning Experimental: this API may change in any release.

use tenure::gate::RouteDenial;

use crate::permit::check;
use crate::permit_args::{PermitArg, RoutesArg};

/// A node's lock-free routing table, from tenure_shards_routes(). A pointer to it stays valid for
/// the lifetime of the process. NULL is a table without shards.
pub struct tenure_routes {
    _opaque: (),
}

const _: () = assert!(size_of::<RoutesArg>() == size_of::<*const tenure_routes>());

/// Requests a permit for a client write to a shard. A cutover waits until the permit has ended.
///
/// @param routes The routing table.
/// @param shard Shard number.
/// @param out_permit Receives the permit. After a rejection, it has already ended.
/// @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_route_enter(
    routes: RoutesArg,
    shard: u32,
    out_permit: PermitArg,
) -> i32 {
    out_permit.open(|owner| owner.enter_shard(routes.ok_or(RouteDenial::Unknown)?, shard))
}

/// Extends a permit to another shard of the same group. The permit stays valid even if the new
/// shard is rejected. The shard for which the permit was issued is admitted even while it is
/// frozen, because its cutover waits for this permit.
///
/// @param routes The routing table.
/// @param shard Shard number.
/// @param permit The permit.
/// @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection. A shard of another group
///   yields #TENURE_REASON_AWAY.
/// @note Non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_route_extend(
    routes: RoutesArg,
    shard: u32,
    permit: PermitArg,
) -> i32 {
    permit.decide(|owner| owner.extend(routes.ok_or(RouteDenial::Unknown)?, shard))
}

/// Tests whether this process may serve a read as the shard's primary. Call the function before
/// and after the read. The read is valid if both calls succeed with the same stamp.
///
/// @param routes The routing table.
/// @param shard Shard number.
/// @param out_stamp Receives a number that identifies the shard's routing state and the epoch.
/// @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
/// @note Thread-safe and non-blocking.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_route_check(
    routes: RoutesArg,
    shard: u32,
    out_stamp: *mut u64,
) -> i32 {
    // SAFETY: guaranteed by the caller.
    unsafe { check(out_stamp, || Ok(routes.ok_or(RouteDenial::Unknown)?.check(shard)?)) }
}
