/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Callbacks on the host's event loop, with the setting `delivery = fd`.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_DISPATCH_H
#define TENURE_DISPATCH_H

#include "node.h"

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Returns a descriptor that is readable while callbacks are pending, for use in an event loop.
 *
 * @param node Node handle.
 * @param out_fd Receives the descriptor. Poll it, but do not read or close it. It is closed after
 *   tenure_node_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE unless the node was opened with `delivery = fd`. Otherwise #TENURE_OK
 *   or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_node_event_fd(tenure_node node, int *out_fd, tenure_error *err);

/**
 * Runs pending callbacks on the calling thread, without waiting for more.
 *
 * @param node Node handle.
 * @param max Maximum number of callbacks to run.
 * @param out_done Receives the number of callbacks run. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE unless the node was opened with `delivery = fd`. Otherwise #TENURE_OK
 *   or a common error.
 * @note Thread-safe: concurrent calls run callbacks concurrently. Returns
 *   #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_dispatch(tenure_node node, size_t max, size_t *out_done, tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_DISPATCH_H */
