/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Sessions: the identities that hold locks.
 */
#ifndef TENURE_SESSION_H
#define TENURE_SESSION_H

#include "node.h"

/**
 * A session. A session that is not renewed within its TTL loses all its locks.
 */
typedef struct tenure_session {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_session;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Returns the node's default session, which is named after the node.
 *
 * @param node Node handle.
 * @param out_session Receives the session handle, which is the same on every call. The session
 *   handle is freed with the node's handle; tenure_session_free() does not free it.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_node_session(tenure_node node,
                            struct tenure_session *out_session,
                            tenure_error *err);

/**
 * Opens an additional session, which the library renews. If the cluster does not respond, the call
 * succeeds after the request timeout, and the session opens when the cluster is back.
 *
 * @param node Node handle.
 * @param name Holder name that other nodes see: 1 to 64 printable ASCII characters.
 * @param ttl_ms TTL in ms, 100 to 172800000.
 * @param out_session Receives the handle. Free it with tenure_session_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_session_open(tenure_node node,
                            tenure_bytes name,
                            uint64_t ttl_ms,
                            struct tenure_session *out_session,
                            tenure_error *err);

/**
 * Closes a session: its pending calls fail with #TENURE_ERR_CLOSED. Locks that are still held are
 * reported as lost and left to expire, because another thread may be using them. If their work has
 * ended, call tenure_session_release_all() first. Idempotent.
 *
 * @param session Session handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE for the default session. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_session_close(struct tenure_session session, tenure_error *err);

/**
 * Frees the handle. An open session is closed in the background.
 *
 * @param session Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_session_free(struct tenure_session session);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_SESSION_H */
