/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Session takeover: a restarted process replaces the session of its predecessor.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_TAKEOVER_H
#define TENURE_TAKEOVER_H

#include "session.h"

/**
 * Size of a session secret in bytes.
 */
#define TENURE_SECRET_SIZE 16

/**
 * A lock held by a session.
 */
typedef struct tenure_grant {
  /**
   * Lock key.
   */
  tenure_bytes key;
  /**
   * Fencing token.
   */
  uint64_t token;
} tenure_grant;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Returns the session secret: a value that proves ownership of the session, and with which a later
 * process can call tenure_node_take_over(). Store the secret where only that process can read it.
 * The secret changes if the session is lost and then reopened.
 *
 * @param session Session handle.
 * @param out_secret Receives TENURE_SECRET_SIZE bytes.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_secret(tenure_session session, uint8_t *out_secret, tenure_error *err);

/**
 * Opens a session that replaces an old session. The old session's process may have exited or
 * stalled. The old session is closed, and its requests are rejected from then on.
 *
 * @param node Node handle.
 * @param name Holder name, as for tenure_session_open().
 * @param ttl_ms TTL in ms, 100 to 172800000.
 * @param secret The old session's secret.
 * @param keep If true, the new session inherits the locks, each under a higher fencing token; see
 *   tenure_session_inherited(). Otherwise the locks are lost, and become free after their lock
 *   delays.
 * @param out_session Receives the handle. Free it with tenure_session_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_EXPIRED if the old session no longer exists; #TENURE_ERR_LIMIT if the old
 *   session holds more than 2048 locks. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_take_over(tenure_node node,
                              tenure_bytes name,
                              uint64_t ttl_ms,
                              tenure_bytes secret,
                              bool keep,
                              tenure_session *out_session,
                              tenure_error *err);

/**
 * Returns the locks inherited by tenure_node_take_over(), sorted by token. Only the first call
 * returns them; later calls return an empty array. The caller must release these locks like any
 * other lock. A durable node or a cluster stops renewing the locks that have not been collected or
 * acquired within one minute.
 *
 * @param session Session handle.
 * @param out_grants Receives the array, or NULL if it is empty. Free it with tenure_free().
 * @param out_count Receives the number of elements.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk or a quorum unless the node is in memory, so call it from
 *   a callback only on an in-memory node.
 */
int32_t tenure_session_inherited(tenure_session session,
                                 const struct tenure_grant ***out_grants,
                                 size_t *out_count,
                                 tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_TAKEOVER_H */
