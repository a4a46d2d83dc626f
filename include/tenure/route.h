/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * The routed write path, which finds a shard's gate and obtains a permit from it.
 *
 * In addition to the guarantee of tenure/permit.h, at most one group admits writes to a migrating
 * shard, and every write admitted before the cutover is copied. A group is a set of servers that
 * replicate the same shards, and the cutover is the moment at which a shard passes to another
 * group. The rules of tenure/permit.h for permits, threads and fork() apply.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_ROUTE_H
#define TENURE_ROUTE_H

#include "permit.h"

/**
 * A node's lock-free routing table, from tenure_shards_routes(). A pointer to it stays valid for
 * the lifetime of the process. NULL is a table without shards.
 */
typedef struct tenure_routes tenure_routes;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Requests a permit for a client write to a shard. A cutover waits until the permit has ended.
 *
 * @param routes The routing table.
 * @param shard Shard number.
 * @param out_permit Receives the permit. After a rejection, it has already ended.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 * @note Thread-safe and non-blocking.
 */
int32_t tenure_route_enter(const tenure_routes *routes,
                           uint32_t shard,
                           tenure_permit *out_permit);

/**
 * Extends a permit to another shard of the same group. The permit stays valid even if the new
 * shard is rejected. The shard for which the permit was issued is admitted even while it is
 * frozen, because its cutover waits for this permit.
 *
 * @param routes The routing table.
 * @param shard Shard number.
 * @param permit The permit.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection. A shard of another group
 *   yields #TENURE_REASON_AWAY.
 * @note Non-blocking.
 */
int32_t tenure_route_extend(const tenure_routes *routes, uint32_t shard, tenure_permit *permit);

/**
 * Tests whether this process may serve a read as the shard's primary. Call the function before
 * and after the read. The read is valid if both calls succeed with the same stamp.
 *
 * @param routes The routing table.
 * @param shard Shard number.
 * @param out_stamp Receives a number that identifies the shard's routing state and the epoch.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 * @note Thread-safe and non-blocking.
 */
int32_t tenure_route_check(const tenure_routes *routes, uint32_t shard, uint64_t *out_stamp);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_ROUTE_H */
