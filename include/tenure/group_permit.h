/**
 * @file
 * The write path of a replica group. The same code is correct in `sync` and in `async` mode.
 *
 * @code
 *   tenure_group_permit permit;
 *   if (tenure_group_enter(gate, &permit) != TENURE_REASON_NONE) return redirect(client);
 *   if (!append(batch, permit.epoch, &offset)) {
 *     tenure_group_storage_failed(&permit);
 *     return report_error(client);
 *   }
 *   if (tenure_group_finish_at(&permit, offset, 5000) == TENURE_VERDICT_HELD) acknowledge(client);
 *   else report_unknown_outcome(client);
 * @endcode
 *
 * Ownership. The caller owns the permit, and must end it exactly once: with
 * tenure_group_finish_at(), tenure_group_finish_at_async(), tenure_group_nothing_written() or
 * tenure_group_storage_failed(). Ending it again, or ending a zeroed permit, is harmless and yields
 * #TENURE_VERDICT_UNCERTAIN.
 *
 * Threads. The rules of tenure/permit.h for threads and fork() apply. The exception is that
 * finishing a write in a `sync` group locks a mutex and allocates.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_GROUP_PERMIT_H
#define TENURE_GROUP_PERMIT_H

#include "permit.h"

#ifdef __cplusplus
extern "C" {
#endif

/**
 * The gate of a replica group, from tenure_replica_gate(). It admits writes only while this node is
 * the primary. Copy it freely: it stays usable for the lifetime of the process. A zeroed gate
 * rejects all writes. Its field is private.
 */
typedef struct tenure_group_gate {
  const tenure_gate_cell *private_cell;
} tenure_group_gate;

/** Permission for one write to a replica group. All fields except `epoch` are private. */
typedef struct tenure_group_permit {
  /** The epoch to store with the write. */
  uint64_t epoch;
  /* A C compiler may only warn if this struct is passed to tenure_gate_finish(). These zeros make
     that function see a released permit, whose verdict is uncertain. */
  uint32_t private_zero[4];
  tenure_gate_permit private_lease;
} tenure_group_permit;

typedef char tenure_group_assert_lease[offsetof(tenure_group_permit, private_lease) == 24 ? 1 : -1];

/**
 * Receives the #tenure_verdict of a write, exactly once and with no library lock held. The callback
 * runs inside the call that finishes the write, inside the call that records a replica's
 * confirmation, or on a library thread. It should not block, and must not call longjmp or exit its
 * thread.
 */
typedef void (*tenure_write_fn)(void *user, int32_t verdict);

/* Slow paths, which only the inline functions call. */
int32_t tenure_group_finish_at_slow_v2(tenure_group_permit *permit, uint64_t offset,
                                       uint64_t timeout_ms) TENURE_GATE_SLOW;
void tenure_group_finish_at_async_slow_v2(tenure_group_permit *permit, uint64_t offset,
                                          uint64_t timeout_ms, tenure_write_fn done,
                                          void *user) TENURE_GATE_SLOW;
void tenure_group_storage_failed_slow_v2(tenure_group_permit *permit) TENURE_GATE_SLOW;

/* Leaves a released permit behind after a rejection. Returns `reason`. */
TENURE_GATE_INLINE int tenure_group_reject(tenure_group_permit *permit, int reason) {
  __builtin_memset(permit, 0, sizeof *permit);
  return reason;
}

/* Returns whether the write waits for no replica, and if so, tells the group that a client has
   written. The mode is tied to an epoch, because a group can be dropped and created again with
   another mode. */
TENURE_GATE_INLINE int tenure_group_record_async(const tenure_group_permit *permit) {
  const tenure_gate_permit *const lease = &permit->private_lease;
  if (lease->mode == TENURE_CELL_MODE_WIPED ||
      __atomic_load_n(&lease->cell->async_epoch, __ATOMIC_ACQUIRE) != lease->epoch)
    return 0;
  if (TENURE_GATE_UNLIKELY(__atomic_load_n(&lease->cell->awaits_write, __ATOMIC_RELAXED)))
    __atomic_store_n((uint32_t *)(uintptr_t)&lease->cell->awaits_write, 0, __ATOMIC_RELEASE);
  return 1;
}

/**
 * Requests a permit for a write. A switchover waits until the permit has ended. After a rejection
 * there is nothing to end.
 *
 * @param gate The group's gate.
 * @param permit Receives the permit if the write is admitted.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 */
TENURE_GATE_INLINE int tenure_group_enter(tenure_group_gate gate, tenure_group_permit *permit) {
  int reason = TENURE_REASON_CLOSED;
  if (TENURE_GATE_LIKELY(gate.private_cell))
    reason = tenure_gate_enter(gate.private_cell, &permit->private_lease);
  if (TENURE_GATE_UNLIKELY(reason != TENURE_REASON_NONE))
    return tenure_group_reject(permit, reason);
  permit->epoch = permit->private_lease.epoch;
  __builtin_memset(permit->private_zero, 0, sizeof permit->private_zero);
  return TENURE_REASON_NONE;
}

/**
 * Tests whether the lease is still valid. Call it only before the first irrevocable step; see
 * tenure_gate_precommit(). The result does not allow an acknowledgement.
 *
 * @param permit The permit, which must still be ended.
 * @return Whether the write may proceed.
 */
TENURE_GATE_INLINE bool tenure_group_may_commit(const tenure_group_permit *permit) {
  return tenure_gate_precommit(&permit->private_lease) == TENURE_VERDICT_HELD;
}

/**
 * Ends a write that is in the local log and, in an `fsync` group, on disk. In `sync` mode, blocks
 * until all in-sync replicas have confirmed the write. In `async` mode, blocks only if the write
 * would exceed the loss bound, until the lagging replicas have left the in-sync set. Event and log
 * callbacks must not block, so there such a write is uncertain; use tenure_group_finish_at_async()
 * instead.
 *
 * @param permit The permit.
 * @param offset End of the write in the local log, or any later offset.
 * @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
 * @return #TENURE_VERDICT_HELD if the write may be acknowledged; #TENURE_VERDICT_UNCERTAIN after
 *   the timeout, or if the lease was lost.
 */
TENURE_GATE_INLINE int tenure_group_finish_at(tenure_group_permit *permit, uint64_t offset,
                                              uint64_t timeout_ms) {
  if (tenure_group_record_async(permit)) return tenure_gate_finish(&permit->private_lease);
  return tenure_group_finish_at_slow_v2(permit, offset, timeout_ms);
}

/**
 * Like tenure_group_finish_at(), but passes the verdict to a callback instead of blocking.
 *
 * @param permit The permit. Its memory may be reused once this function returns.
 * @param offset End of the write in the local log, or any later offset.
 * @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
 * @param done Receives the verdict, possibly before this function returns. If it is NULL, the
 *   permit is released and an error is logged.
 * @param user Passed to the callback.
 */
TENURE_GATE_INLINE void tenure_group_finish_at_async(tenure_group_permit *permit, uint64_t offset,
                                                     uint64_t timeout_ms, tenure_write_fn done,
                                                     void *user) {
  if (done && tenure_group_record_async(permit))
    done(user, tenure_gate_finish(&permit->private_lease));
  else
    tenure_group_finish_at_async_slow_v2(permit, offset, timeout_ms, done, user);
}

/**
 * Ends the permit of a request that has added nothing to the log.
 *
 * @param permit The permit.
 */
TENURE_GATE_INLINE void tenure_group_nothing_written(tenure_group_permit *permit) {
  tenure_gate_leave(&permit->private_lease);
}

/**
 * Ends the permit of a write that the host's storage could not complete. The gate counts and logs
 * the failure. The write must not be acknowledged.
 *
 * @param permit The permit.
 */
TENURE_GATE_INLINE void tenure_group_storage_failed(tenure_group_permit *permit) {
  /* The library did not create the cell of tenure::GroupGate::standalone(). */
  if (tenure_gate_is_unchecked(&permit->private_lease))
    tenure_gate_leave(&permit->private_lease);
  else
    tenure_group_storage_failed_slow_v2(permit);
}

/**
 * Tests whether a write would be admitted now. See tenure_gate_check().
 *
 * @param gate The group's gate.
 * @param out_epoch Receives the epoch. May be NULL.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 */
TENURE_GATE_INLINE int tenure_group_check(tenure_group_gate gate, uint64_t *out_epoch) {
  if (TENURE_GATE_UNLIKELY(!gate.private_cell)) return TENURE_REASON_CLOSED;
  return tenure_gate_check(gate.private_cell, out_epoch);
}

/**
 * Checks whether the epoch of a received record is stale. See tenure_gate_check_epoch().
 *
 * @param gate The group's gate.
 * @param epoch Epoch of the record.
 * @return 0 if `epoch` is at least the highest epoch seen; otherwise that highest epoch.
 */
TENURE_GATE_INLINE uint64_t tenure_group_check_epoch(tenure_group_gate gate, uint64_t epoch) {
  return gate.private_cell ? tenure_gate_check_epoch(gate.private_cell, epoch) : 0;
}

#ifdef __cplusplus
}
#endif
#endif /* TENURE_GROUP_PERMIT_H */
