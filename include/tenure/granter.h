/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Granters, which a controller uses to issue leases to the gates of other nodes.
 */
#ifndef TENURE_GRANTER_H
#define TENURE_GRANTER_H

#include "gate.h"

/**
 * A granter.
 */
typedef struct tenure_granter {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_granter;

/**
 * A heartbeat and the node to send it to.
 */
typedef struct tenure_lease_grant {
  /**
   * Name of the lease holder.
   */
  tenure_bytes holder;
  /**
   * Heartbeat for the holder's tenure_gate_heartbeat().
   */
  tenure_heartbeat heartbeat;
} tenure_lease_grant;

/**
 * A lease that a granter has issued.
 */
typedef struct tenure_issued_lease {
  /**
   * Lease key.
   */
  tenure_bytes key;
  /**
   * Name of the holder.
   */
  tenure_bytes holder;
  /**
   * Epoch of the lease.
   */
  uint64_t epoch;
  /**
   * Maximum time for which the holder's gate may still admit writes under this lease.
   */
  uint64_t remaining_ms;
  /**
   * Term of the granter that issued the lease: the fencing token of that granter's lock, not a
   * Raft term.
   */
  uint64_t term;
  /**
   * Whether the holder has confirmed that it has stepped down.
   */
  bool acknowledged;
} tenure_issued_lease;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Makes this node the granter. Acquires the granter's lock, which the library renews until
 * tenure_granter_resign(). After the lock is lost, calls on this granter fail with
 * #TENURE_ERR_FENCED. The leases that this granter issued remain valid, so the next granter must
 * wait for each lease to end before reassigning that lease.
 *
 * @param node Node handle.
 * @param lock Key of the granter's lock, 1 to 1024 bytes.
 * @param ttl_ms TTL in ms, 100 to 172800000.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_granter Receives the handle. Free it with tenure_granter_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT if the lock was not acquired in time; #TENURE_ERR_BUSY if the lock
 *   is held and `timeout_ms` is 0. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_granter_open(tenure_node node,
                            tenure_bytes lock,
                            uint64_t ttl_ms,
                            uint64_t timeout_ms,
                            struct tenure_granter *out_granter,
                            tenure_error *err);

/**
 * Returns the granter's term, which is the fencing token of its lock.
 *
 * @param granter Granter handle.
 * @param out_term Receives the term.
 * @param out_is_leader Receives whether the granter still holds its lock, according to this node's
 *   clock. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_granter_term(struct tenure_granter granter,
                            uint64_t *out_term,
                            bool *out_is_leader,
                            tenure_error *err);

/**
 * Assigns a lease to a holder under a new epoch. The holder may admit writes only after it has
 * received its first heartbeat from tenure_granter_heartbeat().
 *
 * @param granter Granter handle.
 * @param key Lease key, 1 to 1024 bytes.
 * @param holder Node name: 1 to 64 printable ASCII characters.
 * @param epoch New epoch, higher than the lease's previous epoch; or 0 to use the previous epoch
 *   plus one.
 * @param out_epoch Receives the new epoch.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TOO_EARLY while the previous holder may still admit writes, with the maximum
 *   wait in `err->retry_after_ms` and that holder's epoch in `err->token`; #TENURE_ERR_FENCED if
 *   the granter has lost its lock. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_granter_promote(struct tenure_granter granter,
                               tenure_bytes key,
                               tenure_bytes holder,
                               uint64_t epoch,
                               uint64_t *out_epoch,
                               tenure_error *err);

/**
 * Records that the holder may admit writes for another TTL, and returns the heartbeat to send to
 * the holder.
 *
 * @param granter Granter handle.
 * @param key Lease key.
 * @param ttl_ms Lease TTL in ms, 100 to 172800000. The TTL counts from the time at which the
 *   holder issued the nonce.
 * @param nonce A value that the holder's gate issued and that the heartbeat echoes. The holder
 *   gets it from tenure_gate_next_nonce(), or from the gate's reply to the previous heartbeat.
 *   Pass 0 if the holder has a #tenure_heartbeat_receiver. Then call this only after the holder's
 *   previous reply, and send the epoch minus 1 as the version.
 * @param out_grant Receives the result. Free it with tenure_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND if the lease was never assigned; #TENURE_ERR_NOT_HOLDER if its
 *   holder has stepped down; #TENURE_ERR_FENCED if the granter has lost its lock. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_granter_heartbeat(struct tenure_granter granter,
                                 tenure_bytes key,
                                 uint64_t ttl_ms,
                                 uint64_t nonce,
                                 struct tenure_lease_grant **out_grant,
                                 tenure_error *err);

/**
 * Records that the holder has stepped down, for example after tenure_gate_drain(). The lease can
 * then be reassigned immediately.
 *
 * @param granter Granter handle.
 * @param key Lease key.
 * @param epoch The epoch that has ended.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_HOLDER if `epoch` is not the lease's current epoch, which is returned in
 *   `err->token`; #TENURE_ERR_FENCED if the granter has lost its lock. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_granter_acknowledge(struct tenure_granter granter,
                                   tenure_bytes key,
                                   uint64_t epoch,
                                   tenure_error *err);

/**
 * Releases the granter's lock, so that another node can take over immediately. Issued leases
 * remain valid, and the next granter must honor them.
 *
 * @param granter Granter handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_HOLDER if the lock was already lost. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_granter_resign(struct tenure_granter granter, tenure_error *err);

/**
 * Frees the handle, and releases the granter's lock in the background.
 *
 * @param granter Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_granter_free(struct tenure_granter granter);

/**
 * Lists all leases that granters have issued, sorted by key.
 *
 * @param node Node handle.
 * @param prefix Key prefix, at most 1024 bytes. Empty matches every key.
 * @param out_leases Receives the array, or NULL if it is empty. Free it with tenure_free().
 * @param out_count Receives the number of elements.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_issued_leases(tenure_node node,
                                  tenure_bytes prefix,
                                  const struct tenure_issued_lease ***out_leases,
                                  size_t *out_count,
                                  tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_GRANTER_H */
