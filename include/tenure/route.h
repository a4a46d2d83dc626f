/**
 * @file
 * The routed write path: inline functions that find a shard's gate and obtain a permit from it.
 *
 * In addition to the guarantee of tenure/permit.h, at most one group admits writes to a migrating
 * shard, and every write admitted before the cutover is copied. A group is a set of servers that
 * replicate the same shards, and the cutover is the moment at which a shard passes to another
 * group.
 *
 * @code
 *   tenure_permit permit;
 *   int reason = tenure_route_enter(routes, shard, &permit);
 *   if (reason != TENURE_REASON_NONE) return hold_or_redirect(client);  // tenure_shards_redirect()
 *   uint64_t offset = write(batch, permit.epoch);
 *   if (tenure_permit_finish_at(&permit, offset, 5000) == TENURE_VERDICT_HELD)
 *     acknowledge(client);
 *   else report_unknown_outcome(client);
 * @endcode
 *
 * The library owns the routing table, which remains readable for the lifetime of the process. The
 * rules of tenure/permit.h for permits, threads and fork() apply.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_ROUTE_H
#define TENURE_ROUTE_H

#include "permit.h"

#ifdef __cplusplus
extern "C" {
#endif

/* Memory layout shared with the library. Hosts must not use it directly.

   Each shard has one 64-bit routing entry, or word. Bits 0 to 29 hold the shard's gate index.
   Bits 30 and 31 hold the shard's state, and the upper 32 bits hold a version. The states are
   0 (unknown), 1 (away: served elsewhere), 2 (open) and 3 (frozen: writes are paused for a
   cutover). */

#define TENURE_ROUTE_GATE_BITS 30u
#define TENURE_ROUTE_GATE_MASK ((1u << TENURE_ROUTE_GATE_BITS) - 1u)
#define TENURE_ROUTE_OPEN 2u
#define TENURE_ROUTE_STAMP_BITS 24u

/** A node's lock-free routing table. Its fields are private. */
typedef struct tenure_routes {
  uint32_t layout;
  uint32_t shards;
  const uint64_t *words;
  const tenure_gate_ref *const *gates;
} tenure_routes;

/** Fingerprint of this layout, which the library compares with its own. */
#define TENURE_ROUTE_LAYOUT_ID                                                                  \
  (TENURE_GATE_LAYOUT_ID ^                                                                      \
   ((uint64_t)TENURE_ROUTE_OPEN << 32 | TENURE_ROUTE_GATE_BITS << 24 |                          \
    offsetof(tenure_routes, shards) << 16 | offsetof(tenure_routes, words) << 8 |               \
    offsetof(tenure_routes, gates)))

/** Permission for a write to shards of one group. Only `group` is public. */
typedef struct tenure_permit {
  /** End it with the functions of tenure/permit.h. */
  tenure_permit group;
  const tenure_routes *routes;
  uint32_t shard;
} tenure_permit;

/* Returns the rejection reason for a shard that is not open. */
TENURE_GATE_INLINE int tenure_route_reason(uint64_t word) {
  const uint32_t state = (uint32_t)(word >> TENURE_ROUTE_GATE_BITS) & 3u;
  if (state == 1u) return TENURE_REASON_AWAY;
  return state == 3u ? TENURE_REASON_FROZEN : TENURE_REASON_UNKNOWN_SHARD;
}

/* Loads a shard's routing entry. Returns 0 and sets `*reason` if the shard is not open here. */
TENURE_GATE_INLINE uint64_t tenure_route_word(const tenure_routes *routes, uint32_t shard,
                                              int *reason) {
  uint64_t word;
  if (TENURE_GATE_UNLIKELY(shard >= __atomic_load_n(&routes->shards, __ATOMIC_ACQUIRE))) {
    *reason = TENURE_REASON_UNKNOWN_SHARD;
    return 0;
  }
  word = __atomic_load_n(&routes->words[shard], __ATOMIC_ACQUIRE);
  if (TENURE_GATE_LIKELY(((uint32_t)(word >> TENURE_ROUTE_GATE_BITS) & 3u) == TENURE_ROUTE_OPEN))
    return word;
  *reason = tenure_route_reason(word);
  return 0;
}

TENURE_GATE_INLINE const tenure_gate_ref *tenure_route_gate(const tenure_routes *routes, uint64_t word) {
  const const tenure_gate_ref *gate = {
      __atomic_load_n(&routes->gates[(uint32_t)word & TENURE_ROUTE_GATE_MASK], __ATOMIC_ACQUIRE)};
  return gate;
}

/* Like tenure_route_enter(), but fills in a tenure_permit. */
TENURE_GATE_INLINE int tenure_route_enter_group(const tenure_routes *routes, uint32_t shard,
                                                tenure_permit *permit) {
  int reason = TENURE_REASON_UNKNOWN_SHARD;
  for (;;) {
    const uint64_t word = tenure_route_word(routes, shard, &reason);
    if (TENURE_GATE_UNLIKELY(word == 0)) return tenure_group_reject(permit, reason);
    reason = tenure_gate_enter(tenure_route_gate(routes, word), permit);
    if (TENURE_GATE_UNLIKELY(reason != TENURE_REASON_NONE)) return reason;
    /* Count the write before rereading the entry. Then either a cutover sees the count and waits
       for this write, or this thread sees the changed entry and retries. */
    __atomic_signal_fence(__ATOMIC_SEQ_CST);
    if (TENURE_GATE_LIKELY(__atomic_load_n(&routes->words[shard], __ATOMIC_ACQUIRE) == word))
      return TENURE_REASON_NONE;
    tenure_permit_leave(permit);
  }
}

/* Like tenure_route_extend(), for a shard that the permit does not cover yet. */
TENURE_GATE_INLINE int tenure_route_extend_group(const tenure_routes *routes, uint32_t shard,
                                                 const tenure_permit *permit) {
  int reason = TENURE_REASON_UNKNOWN_SHARD;
  const uint64_t word = tenure_route_word(routes, shard, &reason);
  if (TENURE_GATE_UNLIKELY(word == 0)) {
    TENURE_GATE_REQUIRE_LAYOUT();
    return reason;
  }
  if (tenure_route_gate(routes, word).private_cell != permit->private_lease.cell)
    return TENURE_REASON_AWAY;
  return TENURE_REASON_NONE;
}

/**
 * Requests a permit for a client write to a shard. A cutover waits until the permit is released.
 * After a rejection there is nothing to release.
 *
 * @param routes Routing table from tenure_shards_routes().
 * @param shard Shard number.
 * @param permit Receives the permit if the write is admitted.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 */
TENURE_GATE_INLINE int tenure_route_enter(const tenure_routes *routes, uint32_t shard,
                                          tenure_permit *permit) {
  permit->routes = routes;
  permit->shard = shard;
  return tenure_route_enter_group(routes, shard, &permit->group);
}

/**
 * Extends a permit to another shard of the same group. The permit stays valid even if the new shard
 * is rejected. The shard for which the permit was issued is admitted even while it is frozen,
 * because its cutover waits for this permit.
 *
 * @param permit The permit.
 * @param shard Shard number.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection. A shard of another group
 *   yields #TENURE_REASON_AWAY.
 */
TENURE_GATE_INLINE int tenure_route_extend(const tenure_permit *permit, uint32_t shard) {
  if (permit->group.private_lease.mode == TENURE_CELL_MODE_WIPED) return TENURE_REASON_CLOSED;
  if (shard == permit->shard) return TENURE_REASON_NONE;
  return tenure_route_extend_group(permit->routes, shard, &permit->group);
}

/**
 * Tests whether this process may serve a read as the shard's primary. `out_stamp` receives a number
 * that identifies the shard's routing state and the gate's epoch. Call the function before and
 * after the read. The read is valid if both calls succeed with the same stamp.
 *
 * @param routes Routing table from tenure_shards_routes().
 * @param shard Shard number.
 * @param out_stamp Receives the stamp.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 */
TENURE_GATE_INLINE int tenure_route_check(const tenure_routes *routes, uint32_t shard,
                                          uint64_t *out_stamp) {
  int reason = TENURE_REASON_UNKNOWN_SHARD;
  uint64_t epoch = 0;
  const uint64_t word = tenure_route_word(routes, shard, &reason);
  if (TENURE_GATE_UNLIKELY(word == 0)) return reason;
  reason = tenure_gate_check(tenure_route_gate(routes, word), &epoch);
  /* Include the epoch, because the lease may be lost and regained while the entry is unchanged. */
  *out_stamp = epoch << TENURE_ROUTE_STAMP_BITS |
               ((word >> 32) & ((1u << TENURE_ROUTE_STAMP_BITS) - 1u));
  return reason;
}

#ifdef __cplusplus
}
#endif
#endif /* TENURE_ROUTE_H */
