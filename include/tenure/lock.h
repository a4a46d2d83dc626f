/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Distributed locks, semaphores and elections.
 *
 * Every grant has a fencing token that is higher than those of all earlier grants. Pass the token
 * to the resource that the lock protects.
 */
#ifndef TENURE_LOCK_H
#define TENURE_LOCK_H

#include "session.h"

/**
 * Lock flag: the caller renews the grant, which expires `ttl_ms` after the last renewal. Without
 * this flag, the library renews the grant until it is released or lost.
 */
#define TENURE_LOCK_MANUAL 2

/**
 * In place of a fencing token: every grant of the lock.
 */
#define TENURE_ANY_TOKEN UINT64_MAX

/**
 * Sharing mode of a lock.
 */
enum tenure_lock_mode
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * One holder.
   */
  TENURE_LOCK_MODE_EXCLUSIVE = 0,
  /**
   * Up to 1024 shared holders, which exclude an exclusive holder.
   */
  TENURE_LOCK_MODE_SHARED = 1,
  /**
   * Each grant takes `units` out of `limit`. All users of a key must specify the same limit.
   */
  TENURE_LOCK_MODE_SEMAPHORE = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_lock_mode tenure_lock_mode;
#else
typedef int32_t tenure_lock_mode;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Options of a lock.
 */
typedef struct tenure_lock_opts {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * 0 or TENURE_LOCK_MANUAL.
   */
  uint32_t flags;
  /**
   * A #tenure_lock_mode.
   */
  int32_t mode;
  /**
   * Units to acquire. Applies only to a semaphore. Default: 1.
   */
  uint32_t units;
  /**
   * Total units. Applies only to a semaphore. Default: 1.
   */
  uint32_t limit;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * TTL in ms, 100 to 172800000. A grant also expires with its session. Default: 10000.
   */
  uint64_t ttl_ms;
  /**
   * The lock delay: time for which the lock stays unavailable after this grant is lost, in ms;
   * at most 3600000. It does not apply after a release.
   */
  uint64_t lock_delay_ms;
  /**
   * Metadata that lock queries and watches report with the holder, at most 1024 bytes.
   */
  tenure_bytes metadata;
  /**
   * A nonzero value makes the lock re-entrant. The value identifies the caller within the
   * session, for example by thread ID. Nested acquisitions by the same owner return the same
   * token, and each needs a release. Other owners wait like any contender.
   */
  uint64_t owner;
} tenure_lock_opts;

/**
 * A holder of a lock, or a waiter in its queue.
 */
typedef struct tenure_holder {
  /**
   * Session name, which is the node ID for a default session.
   */
  tenure_bytes node;
  /**
   * Metadata of the grant or request.
   */
  tenure_bytes metadata;
  /**
   * Session ID.
   */
  uint64_t session;
  /**
   * Fencing token; 0 for a waiter.
   */
  uint64_t token;
  /**
   * Time until the grant expires on the ledger clock unless renewed; 0 for a waiter.
   */
  uint64_t remaining_ms;
  /**
   * Time spent holding or waiting.
   */
  uint64_t elapsed_ms;
  /**
   * A #tenure_lock_mode.
   */
  int32_t mode;
  /**
   * Semaphore units; 1 in other modes.
   */
  uint32_t units;
  /**
   * Total units of the semaphore; 1 in other modes.
   */
  uint32_t limit;
  /**
   * Number of waiters for the lock; 0 if this struct describes a waiter.
   */
  uint32_t waiters;
} tenure_holder;

/**
 * The holders and waiters of a lock.
 */
typedef struct tenure_contenders {
  /**
   * The holders, sorted by token.
   */
  const struct tenure_holder *const *holders;
  /**
   * Number of holders.
   */
  size_t holder_count;
  /**
   * The waiters, in queue order.
   */
  const struct tenure_holder *const *waiters;
  /**
   * Number of waiters.
   */
  size_t waiter_count;
  /**
   * Remaining lock delay in ms: the time for which the lock stays unavailable after its previous
   * holder lost the lock.
   */
  uint64_t delay_ms;
} tenure_contenders;

/**
 * A held lock.
 */
typedef struct tenure_lock_info {
  /**
   * Lock key.
   */
  tenure_bytes key;
  /**
   * The holders.
   */
  const struct tenure_holder *const *holders;
  /**
   * Number of holders.
   */
  size_t holder_count;
} tenure_lock_info;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Acquires a lock if it is free.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param opts Options, or NULL for the defaults.
 * @param out_token Receives the fencing token.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_BUSY, with the holder's token in `err->token`; #TENURE_ERR_LOCK_DELAY while
 *   the lock delay of a lost grant lasts. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_try_acquire(tenure_session session,
                                   tenure_bytes key,
                                   const struct tenure_lock_opts *opts,
                                   uint64_t *out_token,
                                   tenure_error *err);

/**
 * Acquires a lock, waiting in FIFO order. Closing the session ends the wait, but freeing the
 * session's handle does not. Neither does an outage of the cluster; see docs/guides/locks.md.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param opts Options, or NULL for the defaults.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_token Receives the fencing token.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT if the lock is still busy at the timeout; #TENURE_ERR_UNAVAILABLE if
 *   the cluster does not respond then; #TENURE_ERR_BUSY if the lock is held and `timeout_ms` is 0;
 *   #TENURE_ERR_CLOSED if the session is closed. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_session_acquire(tenure_session session,
                               tenure_bytes key,
                               const struct tenure_lock_opts *opts,
                               uint64_t timeout_ms,
                               uint64_t *out_token,
                               tenure_error *err);

/**
 * Atomically acquires all the locks or none, waiting until all are free. Callers with overlapping
 * sets do not deadlock.
 *
 * @param session Session handle.
 * @param keys Distinct lock keys.
 * @param count Number of keys, 1 to 256.
 * @param opts Options, or NULL for the defaults.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_tokens Receives `count` fencing tokens, in the order of the keys.
 * @param err Receives error details. May be NULL.
 * @return See tenure_session_acquire().
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_session_acquire_all(tenure_session session,
                                   const tenure_bytes *keys,
                                   size_t count,
                                   const struct tenure_lock_opts *opts,
                                   uint64_t timeout_ms,
                                   uint64_t *out_tokens,
                                   tenure_error *err);

/**
 * Starts tenure_session_acquire() without blocking.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param opts Options, or NULL for the defaults.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param done Receives the result. If the lock is granted, the host must release it later.
 * @param user Passed to the callback.
 * @param out_op Receives the ID for tenure_session_cancel(). May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK if `done` will be called, even if the node closes first. After a common
 *   error, `done` is not called.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_session_acquire_async(tenure_session session,
                                     tenure_bytes key,
                                     const struct tenure_lock_opts *opts,
                                     uint64_t timeout_ms,
                                     tenure_done_fn done,
                                     void *user,
                                     uint64_t *out_op,
                                     tenure_error *err);

/**
 * Cancels an asynchronous acquisition.
 *
 * @param session Session handle.
 * @param op Operation ID from the same session.
 * @param out_cancelled Receives true if the callback will get #TENURE_ERR_CANCELLED. Receives
 *   false if the operation had already completed. If the lock is granted while the operation is
 *   being cancelled, the library releases the lock. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_session_cancel(tenure_session session,
                              uint64_t op,
                              bool *out_cancelled,
                              tenure_error *err);

/**
 * Releases a lock, or undoes one acquisition of a re-entrant lock.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param token Fencing token of the grant.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_HOLDER if `token` is not the session's current grant, with the holder's
 *   token or 0 in `err->token`; #TENURE_ERR_UNAVAILABLE, after which the library retries the
 *   release itself. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_release(tenure_session session,
                               tenure_bytes key,
                               uint64_t token,
                               tenure_error *err);

/**
 * Gives up a manually renewed grant now, but keeps its lock from others for `delay_ms`. If the
 * process ends sooner, the lock expires just after that time, or earlier with its session. Until
 * then, tenure_session_release() frees it, and it cannot be renewed. A nested acquisition is only
 * undone.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param token Fencing token of the grant.
 * @param delay_ms Time until the release, in ms; at most 172800000.
 * @param wait Whether to wait until the ledger knows that time. Otherwise the call does not block,
 *   and reports only invalid arguments and a session that is not open.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_HOLDER if the grant is lost; #TENURE_ERR_INVALID_ARGUMENT if the library
 *   renews the grant; #TENURE_ERR_UNAVAILABLE, after which the library retries until the session
 *   is closed. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_release_after(tenure_session session,
                                     tenure_bytes key,
                                     uint64_t token,
                                     uint64_t delay_ms,
                                     bool wait,
                                     tenure_error *err);

/**
 * Starts tenure_session_release() without blocking.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param token Fencing token of the grant.
 * @param done Receives the result.
 * @param user Passed to the callback.
 * @param err Receives error details. May be NULL.
 * @return See tenure_session_acquire_async().
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_session_release_async(tenure_session session,
                                     tenure_bytes key,
                                     uint64_t token,
                                     tenure_done_fn done,
                                     void *user,
                                     tenure_error *err);

/**
 * Releases a lock in the background, for use in destructors. The library retries until the release
 * succeeds or the session ends. Invalid arguments are ignored.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param token Fencing token of the grant.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
void tenure_session_release_later(tenure_session session, tenure_bytes key, uint64_t token);

/**
 * Releases the locks that the session holds at the start of the call, except gate leases. Pending
 * acquisitions keep waiting.
 *
 * @param session Session handle.
 * @param out_count Receives the number of locks released. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_release_all(tenure_session session, uint64_t *out_count, tenure_error *err);

/**
 * Extends a manually renewed grant to `ttl_ms` from now. A grant that the library renews keeps its
 * own TTL, and this call only confirms that such a grant is still held.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param token Fencing token of the grant.
 * @param ttl_ms TTL in ms, 100 to 172800000.
 * @param out_remaining_ms Receives the time for which the holder can rely on the grant. May be
 *   NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_HOLDER if the grant is lost. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_renew(tenure_session session,
                             tenure_bytes key,
                             uint64_t token,
                             uint64_t ttl_ms,
                             uint64_t *out_remaining_ms,
                             tenure_error *err);

/**
 * Returns the time for which the holder can rely on a grant.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param token Fencing token of the grant.
 * @param out_remaining_ms Receives the time in ms; 0 if the grant is lost or unknown.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Never blocks.
 */
int32_t tenure_session_remaining(tenure_session session,
                                 tenure_bytes key,
                                 uint64_t token,
                                 uint64_t *out_remaining_ms,
                                 tenure_error *err);

/**
 * Checks locally that a grant remains valid for at least `min_ms`. Call it before starting work
 * that may take `min_ms`.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param token Fencing token of the grant.
 * @param min_ms Required time in ms.
 * @param out_remaining_ms Receives the remaining time in ms. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_EXPIRED if less time remains. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Never blocks.
 */
int32_t tenure_session_require_ttl(tenure_session session,
                                   tenure_bytes key,
                                   uint64_t token,
                                   uint64_t min_ms,
                                   uint64_t *out_remaining_ms,
                                   tenure_error *err);

/**
 * Returns why a grant was lost. A session remembers its last 1024 losses.
 *
 * @param session Session handle.
 * @param token Fencing token of the grant.
 * @param out_reason Receives a #tenure_loss_reason.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_session_loss_reason(tenure_session session,
                                   uint64_t token,
                                   int32_t *out_reason,
                                   tenure_error *err);

/**
 * Replaces the metadata of a grant.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param token Fencing token of the grant.
 * @param metadata New metadata, at most 1024 bytes.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_HOLDER if the grant is lost, with the holder's token or 0 in
 *   `err->token`. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_annotate(tenure_session session,
                                tenure_bytes key,
                                uint64_t token,
                                tenure_bytes metadata,
                                tenure_error *err);

/**
 * Requests the holders of a lock to release the lock. Each holder receives a
 * #TENURE_EVENT_KIND_REVOKE_REQUESTED event. If the lock is free, the call succeeds and does
 * nothing.
 *
 * A gate's lease is not reassigned until its holder confirms that the gate is closed, or the lease
 * expires.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param token The grant to revoke, or TENURE_ANY_TOKEN for all holders.
 * @param reason Reason that is sent to the holders, at most 256 bytes of UTF-8.
 * @param force_after_ms Time in ms on the ledger clock until the lock is released by force: at
 *   most 172800000, or TENURE_FOREVER. The lock delay starts at the forced release. A later
 *   request can only bring this deadline forward.
 * @param out_notified Receives the number of holders notified. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_revoke(tenure_session session,
                              tenure_bytes key,
                              uint64_t token,
                              tenure_bytes reason,
                              uint64_t force_after_ms,
                              uint64_t *out_notified,
                              tenure_error *err);

/**
 * Releases another holder's lock by force. The holder may keep acting until it receives
 * #TENURE_EVENT_KIND_LOST or its lease expires. Mutual exclusion is therefore guaranteed only if
 * `delay_ms` is at least the holder's TTL.
 *
 * A gate's lease is not reassigned until its holder confirms that the gate is closed, or the lease
 * expires.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param delay_ms Time for which the lock stays unavailable, in ms; at most 3600000.
 * @param out_released Receives whether the lock was held. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_force_release(tenure_session session,
                                     tenure_bytes key,
                                     uint64_t delay_ms,
                                     bool *out_released,
                                     tenure_error *err);

/**
 * Returns the holder of a lock. If the lock has several holders, returns the holder with the
 * lowest token. Linearizable.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param out_holder Receives the holder, or NULL if the lock is free. Free it with tenure_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_holder(tenure_session session,
                              tenure_bytes key,
                              struct tenure_holder **out_holder,
                              tenure_error *err);

/**
 * Returns the holder of a lock from this node's copy of the ledger, which may be stale. A client
 * has no copy, so it reads the copy of the member to which it is connected.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param out_holder Receives the holder, or NULL if the lock is free. Free it with tenure_free().
 * @param out_applied Receives the applied log index of that copy; 0 for an in-memory node. May be
 *   NULL.
 * @param out_age_ms Receives an upper bound on the staleness; 0 for a standalone node. May be
 *   NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_session_holder_local(tenure_session session,
                                    tenure_bytes key,
                                    struct tenure_holder **out_holder,
                                    uint64_t *out_applied,
                                    uint64_t *out_age_ms,
                                    tenure_error *err);

/**
 * Returns the holders and waiters of a lock. Linearizable.
 *
 * @param session Session handle.
 * @param key Lock key, 1 to 1024 bytes.
 * @param out_contenders Receives the result. Free it with tenure_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_contenders(tenure_session session,
                                  tenure_bytes key,
                                  struct tenure_contenders **out_contenders,
                                  tenure_error *err);

/**
 * Lists the held locks under a prefix, sorted by key.
 *
 * @param node Node handle.
 * @param prefix Key prefix, at most 1024 bytes. Empty matches every key.
 * @param after Last key of the previous page, or empty for the first page.
 * @param limit Maximum number of locks, 1 to 1048576. A page with fewer locks is the last page.
 * @param out_locks Receives the array, or NULL if it is empty. Free it with tenure_free().
 * @param out_count Receives the number of elements.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_node_locks(tenure_node node,
                          tenure_bytes prefix,
                          tenure_bytes after,
                          size_t limit,
                          const struct tenure_lock_info ***out_locks,
                          size_t *out_count,
                          tenure_error *err);

/**
 * Campaigns in an election, waiting in FIFO order. An election is the lock of the same name: its
 * holder is the leader, and the holder's metadata is the value that the leader proclaims
 * (publishes), such as its address. Use tenure_node_watch() to observe the election and
 * tenure_session_contenders() to list the candidates.
 *
 * @param session Session handle.
 * @param name Election name, 1 to 1024 bytes.
 * @param value Value to proclaim, at most 1024 bytes.
 * @param ttl_ms TTL in ms, 100 to 172800000.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_token Receives the leader's token, which is higher than those of all earlier leaders.
 * @param err Receives error details. May be NULL.
 * @return See tenure_session_acquire().
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_election_campaign(tenure_session session,
                                 tenure_bytes name,
                                 tenure_bytes value,
                                 uint64_t ttl_ms,
                                 uint64_t timeout_ms,
                                 uint64_t *out_token,
                                 tenure_error *err);

/**
 * Replaces the leader's value. Watches see the values in order.
 *
 * @param session Session handle.
 * @param name Election name.
 * @param token Fencing token of the grant.
 * @param value New value, at most 1024 bytes.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_HOLDER if the session is no longer the leader, with the leader's token
 *   or 0 in `err->token`. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_election_proclaim(tenure_session session,
                                 tenure_bytes name,
                                 uint64_t token,
                                 tenure_bytes value,
                                 tenure_error *err);

/**
 * Returns the leader of an election. Linearizable.
 *
 * @param session Session handle.
 * @param name Election name.
 * @param out_leader Receives the leader, with its value in `metadata`, or NULL if there is none.
 *   Free it with tenure_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_election_leader(tenure_session session,
                               tenure_bytes name,
                               struct tenure_holder **out_leader,
                               tenure_error *err);

/**
 * Resigns, so that the next candidate is elected immediately.
 *
 * @param session Session handle.
 * @param name Election name.
 * @param token Fencing token of the grant.
 * @param err Receives error details. May be NULL.
 * @return See tenure_session_release().
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_election_resign(tenure_session session,
                               tenure_bytes name,
                               uint64_t token,
                               tenure_error *err);

/**
 * Claims one tick (scheduled time) of a job. Exactly one caller in the cluster succeeds, and the
 * tick is never reassigned, even if that caller exits before it runs the job.
 *
 * @param node Node handle.
 * @param job Job name, 1 to 1024 bytes. Jobs and locks have separate namespaces.
 * @param tick_ms Scheduled time of the tick in Unix ms. All callers must pass the same value,
 *   whatever their clocks show. At most a day ahead of this node's clock. The tick and that
 *   clock must not both be over five minutes ahead of the cluster's clock.
 * @param out_token Receives the fencing token.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_EXISTS if this tick or a later one is already claimed, with that claim's
 *   token in `err->token`; #TENURE_ERR_UNAVAILABLE if the outcome is unknown; otherwise #TENURE_OK
 *   or a common error. After an unknown outcome, retry on this node. The retry succeeds if the
 *   first call claimed the tick.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_once(tenure_node node,
                         tenure_bytes job,
                         int64_t tick_ms,
                         uint64_t *out_token,
                         tenure_error *err);

/**
 * Reports the last claimed tick of each job as a JSON array, sorted by job.
 *
 * @param node Node handle.
 * @param prefix Prefix of the job names, at most 1024 bytes. Empty matches every job.
 * @param limit Maximum number of jobs, 1 to 65536.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_job_ticks(tenure_node node,
                              tenure_bytes prefix,
                              size_t limit,
                              char **out_text,
                              size_t *out_len,
                              tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

/** The defaults of #tenure_lock_opts. */
#define TENURE_LOCK_OPTS_INIT \
  {sizeof(tenure_lock_opts), 0, 0, 1, 1, 0, 10000, \
   0, {NULL, 0}, 0}

#endif /* TENURE_LOCK_H */
