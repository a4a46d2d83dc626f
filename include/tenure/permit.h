/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * The write path: decides whether this process may acknowledge a write. The same code is correct
 * for a plain gate, for a replica group in either mode, and for shards.
 *
 * @code
 *   tenure_permit permit;
 *   int32_t reason = tenure_gate_enter(gate, &permit);
 *   if (reason != TENURE_REASON_NONE) return reject(client, tenure_reason_name(reason));
 *   if (!append(batch, permit.epoch, &offset)) {
 *     tenure_permit_storage_failed(&permit);
 *     return report_error(client);
 *   }
 *   if (tenure_permit_finish_at(&permit, offset, 5000) == TENURE_VERDICT_HELD)
 *     acknowledge(client);
 *   else
 *     report_unknown_outcome(client);
 * @endcode
 *
 * Take the permit before the request reads anything. Every reply that depends on the data needs a
 * verdict, even "not found" or "key exists": it may depend on a write that no replica has. Such a
 * request ends with tenure_permit_finish_observed().
 *
 * Guarantee. A request whose verdict is #TENURE_VERDICT_HELD completed while the lease was
 * provably valid, and the log up to its offset has the replication that the group's mode requires.
 * A write can still reach storage or a replica after the lease has expired. Such a write carries
 * the old epoch, and is rejected wherever the new epoch is known; see tenure_gate_check_epoch().
 *
 * Ownership. Whoever enters the gate owns the permit, and must end it: by finishing it, or with
 * tenure_permit_leave() or tenure_permit_storage_failed(). Ending it again, or ending a zeroed
 * permit, is harmless and yields #TENURE_VERDICT_UNCERTAIN. Only the owner gets a verdict. A
 * storage layer borrows the permit, and records what it has written. Permits and borrows may
 * end in any order, and may be moved with memcpy() if the original is not used again.
 *
 * Threads. Any thread may use any gate. A permit or a borrow belongs to one thread at a time.
 * Unless a write must wait for replicas, no function locks, allocates or makes a system call,
 * except in a thread's first write, when it lends or binds more permits at once than ever before,
 * and to log a misuse. All may be called from a callback. None is async-signal-safe.
 *
 * fork(). In a forked child, the parent's gates reject writes with #TENURE_REASON_FORKED, and
 * in-flight writes are uncertain. The child may open its own gates, or use a shared gate; see
 * tenure/shared_gate.h.
 */
#ifndef TENURE_PERMIT_H
#define TENURE_PERMIT_H

#include "base.h"
#include "reason.h"

/**
 * Gate property: the gate belongs to a replica group.
 */
#define TENURE_GATE_IN_GROUP 1

/**
 * Gate property: the group's `persistence` is `fsync`, so a server must sync a write before it
 * finishes, confirms or reports the write.
 */
#define TENURE_GATE_REQUIRES_SYNC 2

/**
 * A gate as writers see it, from tenure_gate_ref_of() or tenure_replica_gate(). A pointer to it
 * stays valid for the lifetime of the process, and rejects all writes once the gate has been shut
 * down. So does NULL.
 */
typedef struct tenure_gate_ref tenure_gate_ref;

/**
 * Receives the #tenure_verdict of a write, exactly once and with no library lock held. The
 * callback runs inside the call that finishes the write, inside the call that records a replica's
 * confirmation, or on a library thread. With `delivery = fd`, it runs in tenure_node_dispatch(),
 * tenure_node_close() or the function that frees the replica or the shards, instead of on a
 * library thread. It must not block, throw, call longjmp or exit its thread.
 *
 * Verdicts arrive in no particular order, even if they look ordered while all replicas keep up. A
 * server that pipelines requests must itself send its replies in order.
 */
typedef void (*tenure_write_fn)(void *user, int32_t verdict);

/**
 * Permission for the writes of one request, in memory that the caller provides. A drain, and thus
 * a switchover, waits until the permit has ended.
 */
typedef struct tenure_permit {
  /**
   * The epoch to store with the write. 0 if the write was admitted without a lease: by an unsafe
   * option, or as a replication or bootstrap write. Then store no epoch, not an earlier one.
   */
  uint64_t epoch;
  /**
   * Private.
   */
  uint64_t opaque[15];
} tenure_permit;

/**
 * One write under a permit that someone else owns. If the permit ends first, its verdict is
 * uncertain, and a drain still waits for the borrow.
 */
typedef struct tenure_borrow {
  /**
   * See #tenure_permit.
   */
  uint64_t epoch;
  /**
   * Private.
   */
  uint64_t opaque[7];
} tenure_borrow;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Returns a gate for a server that is configured without Tenure, so that it can keep the same
 * write path.
 *
 * @return A gate that admits every write, with epoch 0.
 * @note Thread-safe and non-blocking.
 */
const tenure_gate_ref *tenure_gate_standalone(void);

/**
 * Requests a new permit for a client write.
 *
 * @param gate The gate.
 * @param out_permit Receives the permit. After a rejection, it has already ended.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 * @note Thread-safe and non-blocking.
 */
int32_t tenure_gate_enter(const tenure_gate_ref *gate, tenure_permit *out_permit);

/**
 * Like tenure_gate_enter(), for a write of any class. In a replica group, a replication or
 * bootstrap write gets no verdict: end its permit with tenure_permit_leave().
 *
 * @param gate The gate.
 * @param write_class A #tenure_write_class.
 * @param out_permit Receives the permit. After a rejection, it has already ended.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 * @note Thread-safe and non-blocking.
 */
int32_t tenure_gate_enter_class(const tenure_gate_ref *gate,
                                uint32_t write_class,
                                tenure_permit *out_permit);

/**
 * Tests whether a client write would be admitted now. Use it for reads that only the lease holder
 * may serve, and to reject requests early. It updates no counter, and a drain does not wait for
 * the caller.
 *
 * @param gate The gate.
 * @param out_epoch Receives the epoch; 0 if only an unsafe option admits writes. May be NULL.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 * @note Thread-safe and non-blocking.
 */
int32_t tenure_gate_check(const tenure_gate_ref *gate, uint64_t *out_epoch);

/**
 * Checks whether the epoch of a received record is stale, for example on a replica. The check and
 * the write of that record must be one atomic step. In a replica group, check the sender's epoch
 * instead: a replica that is catching up receives old records.
 *
 * @param gate The gate.
 * @param epoch Epoch of the record, or of its sender.
 * @return 0 if `epoch` is at least the highest epoch seen; otherwise that highest epoch, or
 *   UINT64_MAX if `gate` is NULL.
 * @note Thread-safe and non-blocking.
 */
uint64_t tenure_gate_check_epoch(const tenure_gate_ref *gate, uint64_t epoch);

/**
 * Returns what a storage layer needs to know about a gate.
 *
 * @param gate The gate.
 * @return A bitwise OR of TENURE_GATE_IN_GROUP and TENURE_GATE_REQUIRES_SYNC.
 * @note Thread-safe and non-blocking.
 */
uint32_t tenure_gate_properties(const tenure_gate_ref *gate);

/**
 * Tests whether an irrevocable step may proceed; call it before each such step. Only the first
 * call by the owner or a borrower checks the lease, and later calls repeat its result, because
 * stopping halfway would leave a partial transaction. After a rejection, the verdict is uncertain.
 *
 * @param permit The permit, which must still be ended.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 * @note Non-blocking.
 */
int32_t tenure_permit_precommit(tenure_permit *permit);

/**
 * Tests whether the permit's lease is valid now. Unlike tenure_gate_check(), this succeeds during
 * a drain. The result does not allow an acknowledgement.
 *
 * @param permit The permit.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 * @note Non-blocking.
 */
int32_t tenure_permit_check(tenure_permit *permit);

/**
 * Ends a permit of a plain gate, and returns the verdict. Call it after the write is complete. In
 * a replica group, a verdict needs an offset, so this one is always uncertain.
 *
 * @param permit The permit.
 * @return #TENURE_VERDICT_HELD if the write may be acknowledged, or #TENURE_VERDICT_UNCERTAIN.
 * @note Non-blocking.
 */
TENURE_MUST_USE int32_t tenure_permit_finish(tenure_permit *permit);

/**
 * Ends the permit of a request that has added to the log, and returns the verdict.
 *
 * In `sync` mode, the call waits until all in-sync replicas have confirmed `offset`. In `async`
 * mode, it waits only if the write would exceed the loss bound, until the lagging replicas have
 * left the in-sync set. A plain gate ignores the offset.
 *
 * @param permit The permit.
 * @param offset An offset of the local log that covers all that the request has read or written,
 *   such as the end of the log after the request. In an `fsync` group, it must be on disk.
 * @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
 * @return #TENURE_VERDICT_HELD if the request may be acknowledged. Otherwise, as after the timeout
 *   or a lost lease, #TENURE_VERDICT_UNCERTAIN.
 * @note May block in a replica group. Event, log and verdict callbacks must not block, so there a
 *   request that must wait is uncertain; use tenure_permit_finish_async() instead.
 */
TENURE_MUST_USE
int32_t tenure_permit_finish_at(tenure_permit *permit,
                                uint64_t offset,
                                uint64_t timeout_ms);

/**
 * Like tenure_permit_finish_at(), if the owner itself has added nothing to the log; its borrowers
 * may have. The wait is the same, but the call is no evidence that storage works.
 *
 * @param permit The permit.
 * @param offset See tenure_permit_finish_at().
 * @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
 * @return A #tenure_verdict.
 * @note May block, like tenure_permit_finish_at().
 */
TENURE_MUST_USE
int32_t tenure_permit_finish_observed(tenure_permit *permit,
                                      uint64_t offset,
                                      uint64_t timeout_ms);

/**
 * Finishes a permit, unless its request must wait for replicas. The caller of
 * tenure_permit_finish_async() then needs to allocate the state of a callback only for such
 * requests.
 *
 * @param permit The permit.
 * @param offset See tenure_permit_finish_at().
 * @param has_written Whether the owner itself has added to the log.
 * @param out_verdict Receives a #tenure_verdict, which is uncertain if the permit has not ended.
 * @return Whether the permit has ended, which says nothing about its verdict.
 * @note Non-blocking.
 */
TENURE_MUST_USE
bool tenure_permit_try_finish(tenure_permit *permit,
                              uint64_t offset,
                              bool has_written,
                              int32_t *out_verdict);

/**
 * Like tenure_permit_finish_at() or tenure_permit_finish_observed(), but passes the verdict to a
 * callback instead of blocking.
 *
 * @param permit The permit. Its memory may be reused once this function returns or `done` runs.
 * @param offset See tenure_permit_finish_at().
 * @param has_written Whether the owner itself has added to the log.
 * @param timeout_ms Maximum wait for replicas in ms, or TENURE_FOREVER.
 * @param done Receives the verdict, possibly before this function returns. If it is NULL, the
 *   permit is released and an error is logged.
 * @param user Passed to the callback.
 * @note Non-blocking.
 */
void tenure_permit_finish_async(tenure_permit *permit,
                                uint64_t offset,
                                bool has_written,
                                uint64_t timeout_ms,
                                tenure_write_fn done,
                                void *user);

/**
 * Ends a permit without a verdict. Its writes must not be acknowledged. A group takes this for a
 * request that has given up, so end a rejected request with tenure_permit_finish_observed().
 *
 * @param permit The permit.
 * @note Non-blocking.
 */
void tenure_permit_leave(tenure_permit *permit);

/**
 * Ends the permit of a write that the host's storage could not complete. The gate counts and logs
 * the failure, and a group replaces a primary whose writes all fail.
 *
 * @param permit The permit.
 * @note Non-blocking.
 */
void tenure_permit_storage_failed(tenure_permit *permit);

/**
 * Borrows a permit for one write. Several borrows may be open at once, on any threads.
 *
 * @param permit The permit.
 * @param purpose A #tenure_borrow_for.
 * @param out_borrow Receives the borrow. After a rejection, it has already ended.
 * @return #TENURE_REASON_NONE; #TENURE_REASON_MISUSE if the permit does not serve `purpose`;
 *   #TENURE_REASON_CLOSED if it has ended, or if a write under it has failed; or the reason why
 *   its precommit has failed.
 * @note Non-blocking.
 */
int32_t tenure_permit_borrow(tenure_permit *permit, int32_t purpose, tenure_borrow *out_borrow);

/**
 * Binds a permit to the calling thread until the permit ends, so that tenure_gate_borrow_bound()
 * finds it. Use this only if a thread runs one request at a time: never in fibers or coroutines.
 * Finish the permit on the same thread, or its verdict is uncertain.
 *
 * @param permit The permit.
 * @return #TENURE_REASON_NONE; #TENURE_REASON_CLOSED if the permit has ended;
 *   #TENURE_REASON_MISUSE if the thread has already bound a permit of the same gate. After an
 *   error, the verdict is uncertain.
 * @note Non-blocking.
 */
int32_t tenure_permit_bind(tenure_permit *permit);

/**
 * Like tenure_permit_borrow(), for the permit of `gate` that is bound to the calling thread.
 *
 * @param gate The gate.
 * @param purpose A #tenure_borrow_for.
 * @param out_borrow Receives the borrow. After a rejection, it has already ended.
 * @return #TENURE_REASON_UNBOUND if there is no such permit. Otherwise as tenure_permit_borrow().
 * @note Thread-safe and non-blocking.
 */
int32_t tenure_gate_borrow_bound(const tenure_gate_ref *gate,
                                 int32_t purpose,
                                 tenure_borrow *out_borrow);

/**
 * Returns the gate that has issued a borrowed permit, so that storage can reject that of another.
 *
 * @param borrow The borrow.
 * @return The gate, or NULL if the borrow has ended.
 * @note Non-blocking.
 */
const tenure_gate_ref *tenure_borrow_gate(tenure_borrow *borrow);

/**
 * Like tenure_permit_precommit(), for a borrower.
 *
 * @param borrow The borrow, which must still be ended.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 * @note Non-blocking.
 */
int32_t tenure_borrow_precommit(tenure_borrow *borrow);

/**
 * Ends a borrow whose write is complete and, in an `fsync` group, on disk.
 *
 * @param borrow The borrow.
 * @param offset End of the write in the local log, or any later offset.
 * @note Non-blocking.
 */
void tenure_borrow_written(tenure_borrow *borrow, uint64_t offset);

/**
 * Ends a borrow that has added nothing to the log.
 *
 * @param borrow The borrow.
 * @param offset An offset of the local log that covers what the borrower has read.
 * @note Non-blocking.
 */
void tenure_borrow_observed(tenure_borrow *borrow, uint64_t offset);

/**
 * Ends a borrow whose write was rejected or abandoned. The owner's verdict is then uncertain.
 *
 * @param borrow The borrow.
 * @note Non-blocking.
 */
void tenure_borrow_leave(tenure_borrow *borrow);

/**
 * Like tenure_permit_storage_failed(), but ends only the borrow. Later borrows are rejected, and
 * the owner's verdict is uncertain.
 *
 * @param borrow The borrow.
 * @note Non-blocking.
 */
void tenure_borrow_storage_failed(tenure_borrow *borrow);

/**
 * Returns the stable name of a reason, such as "expired".
 *
 * @param reason Any number.
 * @return A static string; "none" for #TENURE_REASON_NONE and "unknown" for an unknown reason.
 * @note Thread-safe and non-blocking.
 */
const char *tenure_reason_name(int32_t reason);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_PERMIT_H */
