/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Runs a node on an external lock service that the host provides. See docs/guides/plug-ins.md.
 */
#ifndef TENURE_LOCK_SERVICE_H
#define TENURE_LOCK_SERVICE_H

#include "node.h"

/**
 * Capability: every grant has a fencing token from 1 to 2^63 - 1, which is higher than all earlier
 * tokens of the same key. No two keys share a token.
 */
#define TENURE_LOCK_SERVICE_FENCING 1

/**
 * Capability: callers of `acquire` on all nodes are served in FIFO order.
 */
#define TENURE_LOCK_SERVICE_FAIR 2

/**
 * Capability: the `holder` callback is linearizable.
 */
#define TENURE_LOCK_SERVICE_LINEARIZABLE_READS 4

/**
 * The holder of a lock, for a lock service to fill in.
 */
typedef struct tenure_lock_holder {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * The holder's token. Preset to 0, which means unknown.
   */
  uint64_t token;
  /**
   * Time until the grant expires, in ms. Preset to TENURE_FOREVER, which means unknown.
   */
  uint64_t remaining_ms;
  /**
   * The holder's node ID: 1 to 64 characters and a NUL.
   */
  char node[72];
} tenure_lock_holder;

/**
 * Callbacks of a lock service. The library copies this struct.
 *
 * Callbacks run on library threads with asynchronous signals blocked and 2 MiB of stack. They may
 * run concurrently, but `try_acquire`, `acquire`, `renew` and `release` are serialized per key.
 * The exception is a call that exceeds its timeout. The library stops waiting for such a call, so
 * the call may overlap the next call for the key. If that late call acquires the lock after all,
 * the library releases the lock. Callbacks must not throw, call longjmp, exit their thread or
 * close the node. `key` and `err` are valid until the callback returns.
 *
 * Each callback returns #TENURE_OK or a status listed in its description below. If the outcome is
 * unknown, it returns #TENURE_ERR_UNAVAILABLE, and the library retries. Any other Tenure status is
 * returned by the API call that caused the callback. A return value that is not a Tenure status
 * counts as #TENURE_ERR_SERVICE_FAILED. A callback may describe a failure in `err->message`, which
 * is initially empty; the other fields of `err` are ignored.
 */
typedef struct tenure_lock_service {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * `TENURE_LOCK_SERVICE_*` flags.
   */
  uint32_t capabilities;
  /**
   * TTLs are rounded up to a multiple of this, in ms. Default: 1.
   */
  uint64_t ttl_granularity_ms;
  /**
   * TTLs are raised to at least this, in ms. Default: 1.
   */
  uint64_t ttl_min_ms;
  /**
   * Maximum TTL in ms. Default: 86400000.
   */
  uint64_t ttl_max_ms;
  /**
   * This node's name in the service: 1 to 64 printable ASCII characters.
   */
  tenure_bytes node_id;
  /**
   * Passed to every callback.
   */
  void *user;
  /**
   * Required. If the lock is free, acquires it and stores its fencing token in `out_token`. A
   * service without fencing tokens stores 0. If the lock is held, returns #TENURE_ERR_BUSY, and
   * may store the holder's token.
   */
  int32_t (*try_acquire)(void *user,
                         tenure_bytes key,
                         uint64_t ttl_ms,
                         uint64_t timeout_ms,
                         uint64_t *out_token,
                         tenure_error *err);
  /**
   * Required. Releases the lock. Returns #TENURE_ERR_NOT_HOLDER, with no effect, if `token` is
   * not the current grant. A failed release is retried only with #TENURE_LOCK_SERVICE_FENCING.
   */
  int32_t (*release)(void *user,
                     tenure_bytes key,
                     uint64_t token,
                     uint64_t timeout_ms,
                     tenure_error *err);
  /**
   * Required. Reports the holder, or returns #TENURE_ERR_NOT_FOUND if the lock is free.
   */
  int32_t (*holder)(void *user,
                    tenure_bytes key,
                    uint64_t timeout_ms,
                    struct tenure_lock_holder *out_holder,
                    tenure_error *err);
  /**
   * Extends the grant to `ttl_ms` from now. Returns #TENURE_ERR_NOT_HOLDER, with no effect, if
   * `token` is not the current grant. If NULL, grants are not renewed.
   */
  int32_t (*renew)(void *user,
                   tenure_bytes key,
                   uint64_t token,
                   uint64_t ttl_ms,
                   uint64_t timeout_ms,
                   tenure_error *err);
  /**
   * Like `try_acquire`, but waits for up to `wait_ms`. If NULL, the library polls `try_acquire`.
   */
  int32_t (*acquire)(void *user,
                     tenure_bytes key,
                     uint64_t ttl_ms,
                     uint64_t wait_ms,
                     uint64_t *out_token,
                     tenure_error *err);
  /**
   * Called once with `user`, on any thread, after the last callback has returned. Not called if
   * the library rejects this struct, nor in a forked child. May be NULL.
   */
  void (*free)(void *user);
  /**
   * Must be 0.
   */
  uint64_t reserved[4];
} tenure_lock_service;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Opens a node whose locks, renewals, events and gates use a lock service.
 *
 * Call it through the macro tenure_node_open_with_service(), which supplies the first argument.
 *
 * @param abi_version TENURE_ABI_VERSION.
 * @param opts Options, or NULL for the defaults.
 * @param service The callbacks. On success the library owns `service->user` until it calls
 *   `service->free`.
 * @param out_node Receives the handle. Call tenure_node_close() and then tenure_node_free() on it.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_ABI_MISMATCH; #TENURE_ERR_INVALID_ARGUMENT for a missing callback, an
 *   unknown capability, a `data_dir`, or a `node_id` that differs from the service's. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_open_with_service_abi(uint32_t abi_version,
                                          const tenure_node_opts *opts,
                                          const struct tenure_lock_service *service,
                                          tenure_node *out_node,
                                          tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

/** The defaults of #tenure_lock_service. */
#define TENURE_LOCK_SERVICE_INIT \
  {sizeof(tenure_lock_service), 0, 1, 1, 86400000, {NULL, 0}, NULL, \
   NULL, NULL, NULL, NULL, NULL, NULL, {0}}

/** See tenure_node_open_with_service_abi(). */
#define tenure_node_open_with_service(...) \
  tenure_node_open_with_service_abi(TENURE_ABI_VERSION, __VA_ARGS__)

#endif /* TENURE_LOCK_SERVICE_H */
