/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Write gates: opening, leases, draining and status. The write path is in tenure/permit.h.
 *
 * A gate admits writes only while it holds a valid lease. The lease comes either from a lock
 * (tenure_gate_hold()) or from the heartbeats of a controller, which is your own service that
 * chooses the primary. A heartbeat echoes a nonce that the gate issued, and the lease TTL counts
 * from the time at which the nonce was issued. A delay in delivering a heartbeat therefore cannot
 * make the lease last longer. If the controller sends no nonce, use a #tenure_heartbeat_receiver.
 *
 * A gate without a valid lease is called closed, and reopens with its next lease. In contrast,
 * tenure_gate_close() shuts a gate down permanently.
 */
#ifndef TENURE_GATE_H
#define TENURE_GATE_H

#include "node.h"
#include "permit.h"

/**
 * How a gate treats writes while it has no valid lease.
 */
enum tenure_gate_mode
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Writes are rejected.
   */
  TENURE_GATE_MODE_BLOCK_WRITE = 0,
  /**
   * Unsafe option: writes are admitted, and counted in the `passed` field of
   * #tenure_gate_status.
   */
  TENURE_GATE_MODE_LOG_ONLY = 1,
  /**
   * Unsafe option: writes are admitted without a check.
   */
  TENURE_GATE_MODE_DISABLED = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_gate_mode tenure_gate_mode;
#else
typedef int32_t tenure_gate_mode;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Options of a gate.
 */
typedef struct tenure_gate_opts {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * Gate settings, such as `gate.mode`, that override the node's settings. Settings that do not
   * concern gates are rejected.
   */
  const tenure_pair *settings;
  /**
   * Number of elements in `settings`.
   */
  size_t setting_count;
} tenure_gate_opts;

/**
 * A write gate.
 */
typedef struct tenure_gate {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_gate;

/**
 * A heartbeat, with which a controller grants or renews a gate's lease.
 */
typedef struct tenure_heartbeat {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Must be 0.
   */
  uint32_t flags;
  /**
   * Epoch of the lease. A new holder needs a higher epoch than the previous one.
   */
  uint64_t epoch;
  /**
   * Lease TTL in ms, from `gate.ttl_min_ms` to `gate.ttl_max_ms`. It counts from the time at
   * which the nonce was issued.
   */
  uint64_t ttl_ms;
  /**
   * A nonce that this gate issued before the controller sent the heartbeat. A nonce is never 0,
   * so 0 means that there is none, and the heartbeat is rejected.
   */
  uint64_t nonce;
  /**
   * Must be 0.
   */
  uint64_t reserved[4];
} tenure_heartbeat;

/**
 * The reply to a heartbeat that has granted or renewed the lease.
 */
typedef struct tenure_heartbeat_reply {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Always 0.
   */
  uint32_t reserved;
  /**
   * Epoch of the lease.
   */
  uint64_t epoch;
  /**
   * Time until the lease expires.
   */
  uint64_t remaining_ms;
  /**
   * Nonce for the next heartbeat. That heartbeat's TTL counts from now.
   */
  uint64_t next_nonce;
} tenure_heartbeat_reply;

/**
 * State of a gate, and its counters since tenure_gate_open().
 */
typedef struct tenure_gate_status {
  /**
   * Why the gate is not open: a #tenure_reason.
   */
  int32_t reason;
  /**
   * A #tenure_gate_phase.
   */
  int32_t phase;
  /**
   * A #tenure_gate_mode.
   */
  int32_t mode;
  /**
   * Epoch of the latest lease; 0 if there never was one.
   */
  uint64_t epoch;
  /**
   * Highest epoch seen from any node.
   */
  uint64_t epoch_seen;
  /**
   * Time until the lease expires; 0 without a lease.
   */
  uint64_t remaining_ms;
  /**
   * Leases granted.
   */
  uint64_t grants;
  /**
   * Lease renewals.
   */
  uint64_t renewals;
  /**
   * Leases lost.
   */
  uint64_t losses;
  /**
   * Permits issued.
   */
  uint64_t permits;
  /**
   * Permits not yet finished.
   */
  uint64_t in_flight;
  /**
   * Writes rejected.
   */
  uint64_t rejected;
  /**
   * Writes admitted only because of log-only mode.
   */
  uint64_t passed;
  /**
   * Writes that finished without a provably valid lease.
   */
  uint64_t uncertain;
  /**
   * The node that holds the lease whose key was last passed to tenure_gate_hold(); empty if
   * there is none or it is unknown. This is a local view that may be stale: use it only to
   * redirect clients.
   */
  tenure_bytes leader;
  /**
   * The metadata that `leader` has passed to tenure_gate_hold().
   */
  tenure_bytes leader_metadata;
  /**
   * The epoch of `leader`, or 0.
   */
  uint64_t leader_epoch;
  /**
   * The state and all counters, as a NUL-terminated JSON object.
   */
  tenure_bytes json;
} tenure_gate_status;

/**
 * Receives the heartbeats of one connection from a controller that sends no nonce. Each
 * heartbeat's TTL counts from the previous heartbeat on the connection, so one that has waited in
 * a socket cannot reopen the gate.
 *
 * This is safe only if the controller follows docs/reference/heartbeats.md. If a protocol can
 * carry a nonce, use tenure_gate_heartbeat().
 */
typedef struct tenure_heartbeat_receiver {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_heartbeat_receiver;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Creates a gate. It rejects writes until it gets a lease through tenure_gate_hold(),
 * tenure_gate_campaign() or tenure_gate_heartbeat().
 *
 * @param node Node handle.
 * @param name Gate name: 1 to 64 printable ASCII characters. The prefix `g/` is reserved.
 * @param opts Options, or NULL for the defaults.
 * @param out_gate Receives the handle. Free it with tenure_gate_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_EXISTS if the node already has a gate of this name that has not been shut
 *   down; #TENURE_ERR_UNKNOWN_OPTION. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_gate_open(tenure_node node,
                         tenure_bytes name,
                         const struct tenure_gate_opts *opts,
                         struct tenure_gate *out_gate,
                         tenure_error *err);

/**
 * Returns the reference with which writers use the gate; see tenure/permit.h.
 *
 * @param gate Gate handle.
 * @param out_ref Receives the reference.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_gate_ref_of(struct tenure_gate gate,
                           const tenure_gate_ref **out_ref,
                           tenure_error *err);

/**
 * Changes the gate's mode immediately.
 *
 * @param gate Gate handle.
 * @param mode A #tenure_gate_mode.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_gate_set_mode(struct tenure_gate gate, int32_t mode, tenure_error *err);

/**
 * Returns the name of a mode: "block-write", "log-only" or "disabled".
 *
 * @param mode A #tenure_gate_mode.
 * @return A static string, which is "unknown" for any other value.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
const char *tenure_gate_mode_name(int32_t mode);

/**
 * Parses the name of a mode, as tenure_gate_mode_name() returns it.
 *
 * @param name The name.
 * @param out_mode Receives a #tenure_gate_mode.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK, or #TENURE_ERR_INVALID_ARGUMENT with the valid names in the message.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_gate_mode_parse(tenure_bytes name, int32_t *out_mode, tenure_error *err);

/**
 * Waits until the gate admits writes. Use tenure_node_subscribe() to learn when it closes.
 *
 * @param gate Gate handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_epoch Receives the epoch; 0 if only an unsafe option admits writes. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT, with the rejection reason in the message; #TENURE_ERR_MISUSE if
 *   tenure_gate_hold() was rejected. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_gate_wait(struct tenure_gate gate,
                         uint64_t timeout_ms,
                         uint64_t *out_epoch,
                         tenure_error *err);

/**
 * Applies a heartbeat in which the controller echoes a nonce. Threads that write through the gate
 * cannot delay this call. Never take the nonce on arrival: if the controller sends none, use a
 * #tenure_heartbeat_receiver.
 *
 * @param gate Gate handle.
 * @param heartbeat The heartbeat.
 * @param out_reply Receives the reply. Initialize it with TENURE_HEARTBEAT_REPLY_INIT.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK only if the lease was granted or renewed. #TENURE_ERR_DENIED if the nonce is
 *   missing, unknown or older than the TTL, if the epoch has been drained, or if the host has
 *   missed its watchdog ping; #TENURE_ERR_FENCED if the epoch is below the highest seen
 *   (`err->token`) or belongs to another node; #TENURE_ERR_INVALID_ARGUMENT for a TTL out of range
 *   or an epoch that is too far above the highest seen; #TENURE_ERR_IO if a new epoch cannot be
 *   persisted. An error leaves the lease unchanged. Send it to the controller, with a new nonce
 *   from tenure_gate_next_nonce().
 * @note Thread-safe. May be called from a callback. A durable node waits for the disk if the epoch
 *   is new.
 */
TENURE_MUST_USE
int32_t tenure_gate_heartbeat(struct tenure_gate gate,
                              const struct tenure_heartbeat *heartbeat,
                              struct tenure_heartbeat_reply *out_reply,
                              tenure_error *err);

/**
 * Reports that the host is alive; see `gate.watchdog_timeout_ms`. Call it from code that stops if
 * the host hangs, such as its main loop.
 *
 * @param gate Gate handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_gate_ping_watchdog(struct tenure_gate gate, tenure_error *err);

/**
 * Issues a nonce for the controller's next heartbeat. That heartbeat's TTL counts from now. Every
 * heartbeat reply also carries a nonce.
 *
 * @param gate Gate handle.
 * @param out_nonce Receives the nonce.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_gate_next_nonce(struct tenure_gate gate, uint64_t *out_nonce, tenure_error *err);

/**
 * Reports an epoch seen elsewhere, such as in a replicated record. If the epoch belongs to another
 * node and is higher than the gate's epoch, the gate closes immediately.
 *
 * @param gate Gate handle.
 * @param epoch The observed epoch.
 * @param holder The node that owns the epoch: 1 to 64 printable ASCII characters.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_INVALID_ARGUMENT for an epoch that is too far above the highest seen;
 *   #TENURE_ERR_IO. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. A durable node waits for the disk if the epoch
 *   is new.
 */
int32_t tenure_gate_observe(struct tenure_gate gate,
                            uint64_t epoch,
                            tenure_bytes holder,
                            tenure_error *err);

/**
 * Drops the gate's lease, and stops the campaign of tenure_gate_hold(). Call it when this node is
 * no longer the primary. The gate remembers the epochs it has seen. The lock that provides the
 * lease is released once no write is in flight.
 *
 * @param gate Gate handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_gate_reset(struct tenure_gate gate, tenure_error *err);

/**
 * Campaigns for a lease: a lock that the node's default session acquires and renews. The gate is
 * open while the lock is held, and uses its fencing token as the epoch. The campaign continues
 * until tenure_gate_resign(), tenure_gate_reset() or tenure_gate_close(). Returns immediately; see
 * tenure_gate_wait().
 *
 * A lease that has a handover record requires tenure_gate_campaign(), and rejects this call with
 * #TENURE_ERR_MISUSE. The record may be found only after the call has returned. The gate then
 * stops campaigning without having opened, logs the error, and returns it from tenure_gate_wait().
 *
 * @param gate Gate handle.
 * @param key Lease key, 1 to 1024 bytes.
 * @param ttl_ms Lease TTL in ms, from 100 to the setting `session_ttl_ms`.
 * @param metadata Published in #tenure_gate_status, such as the service address; at most
 *   1024 bytes.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the gate is already campaigning; #TENURE_ERR_UNSUPPORTED if the
 *   node uses an external lock service and either `metadata` is not empty, or the service has no
 *   fencing tokens and `service_unfenced_gates` is off. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_gate_hold(struct tenure_gate gate,
                         tenure_bytes key,
                         uint64_t ttl_ms,
                         tenure_bytes metadata,
                         tenure_error *err);

/**
 * Stops admitting writes and waits for those in flight. On success, no permit of the old epoch
 * exists or will be issued. A lease from tenure_gate_hold() is kept until tenure_gate_resign().
 *
 * @param gate Gate handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT if writes are still in flight; the gate keeps draining. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback. The calling
 *   thread must not hold a permit of this gate.
 */
int32_t tenure_gate_drain(struct tenure_gate gate, uint64_t timeout_ms, tenure_error *err);

/**
 * Cancels a drain that timed out or is in progress. The gate admits writes for the rest of its
 * lease.
 *
 * @param gate Gate handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the gate is not draining. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_gate_cancel_drain(struct tenure_gate gate, tenure_error *err);

/**
 * Waits for the writes that are in flight now, while still admitting new ones. Call it after
 * publishing a change that new writes obey, such as a blocked key range. On success, no write that
 * missed the change is still in flight.
 *
 * The call waits only for writes that the gate counts. The gate does not count replication writes,
 * bootstrap writes (initial data loads), or writes that were admitted while the gate was in
 * disabled or log-only mode.
 *
 * @param gate Gate handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT if a write that started before this call is still in flight (choose
 *   a timeout that exceeds the longest write); #TENURE_ERR_UNSAFE in disabled and log-only mode.
 *   Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback. The calling
 *   thread must not hold a permit of this gate.
 */
int32_t tenure_gate_grace(struct tenure_gate gate, uint64_t timeout_ms, tenure_error *err);

/**
 * Drains the gate and releases the lease of tenure_gate_hold(), so that a successor need not wait
 * for the lease to expire.
 *
 * @param gate Gate handle.
 * @param to The successor: a node or session that is campaigning for the same key. Candidates
 *   ahead of it keep waiting. `{NULL, 0}` selects the next candidate.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND if `to` is not a candidate; the gate is not drained, and keeps its
 *   lease. #TENURE_ERR_UNAVAILABLE if `to` withdraws during the drain; the lease is released.
 *   #TENURE_ERR_MISUSE if the gate is not campaigning; #TENURE_ERR_TIMEOUT, in which case the
 *   lease is kept. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback. The calling
 *   thread must not hold a permit of this gate.
 */
int32_t tenure_gate_resign(struct tenure_gate gate,
                           tenure_bytes to,
                           uint64_t timeout_ms,
                           tenure_error *err);

/**
 * Returns the gate's state, its counters and the holder of its lease.
 *
 * @param gate Gate handle.
 * @param out_status Receives the status. Free it with tenure_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_gate_status_of(struct tenure_gate gate,
                              struct tenure_gate_status **out_status,
                              tenure_error *err);

/**
 * Prints the gate's state as `name:value` fields, for the `INFO` command of a Redis-like server.
 * The fields are `mode`, `phase`, `reason`, `epoch`, `epoch_seen`, `remaining_ms`, `grants`,
 * `renewals`, `losses`, `in_flight`, `rejected`, `passed` and `uncertain`, as in
 * #tenure_gate_status. Later releases may add fields.
 *
 * @param gate Gate handle.
 * @param prefix Precedes each field, such as "lease_". At most 256 bytes.
 * @param line_end Follows each field, such as CR LF. At most 256 bytes.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_gate_info(struct tenure_gate gate,
                         tenure_bytes prefix,
                         tenure_bytes line_end,
                         char **out_text,
                         size_t *out_len,
                         tenure_error *err);

/**
 * Shuts down the gate without waiting: it never admits a write again. In-flight writes finish as
 * uncertain. The lease is released when the last of those writes finishes, unless it expires
 * first. Idempotent.
 *
 * @param gate Gate handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_gate_close(struct tenure_gate gate, tenure_error *err);

/**
 * Shuts down the gate like tenure_gate_close(), and frees the handle. Writes may still be in
 * flight.
 *
 * @param gate Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_gate_free(struct tenure_gate gate);

/**
 * Creates the receiver of one connection. Never share a receiver between connections.
 *
 * @param gate Gate handle.
 * @param name The controller's name for this server: 1 to 64 printable ASCII characters.
 *   `{NULL, 0}` selects the setting `node_id`.
 * @param out_receiver Receives the handle. Free it with tenure_heartbeat_receiver_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_heartbeat_receiver_open(struct tenure_gate gate,
                                       tenure_bytes name,
                                       struct tenure_heartbeat_receiver *out_receiver,
                                       tenure_error *err);

/**
 * Applies a heartbeat. Reply to the controller only after this call has returned.
 *
 * @param receiver Receiver handle.
 * @param primary The server that the heartbeat names as the primary. Another server's name ends
 *   the lease, unless the version is lower than an earlier one, which fails as #TENURE_ERR_FENCED.
 * @param version The controller's version, which may be 0. The epoch is `version + 1`.
 * @param ttl_ms Lease TTL in ms, from `gate.ttl_min_ms` to `gate.ttl_max_ms`.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK only if the lease was granted or renewed. #TENURE_ERR_DENIED for another
 *   server's name, for the first heartbeat on the connection or after tenure_gate_reset(), and if
 *   the previous heartbeat is older than the TTL; #TENURE_ERR_MISUSE if the receiver has no name
 *   and `node_id` is not set. Otherwise as tenure_gate_heartbeat().
 * @note Thread-safe. May be called from a callback. A durable node waits for the disk if the epoch
 *   is new.
 */
TENURE_MUST_USE
int32_t tenure_heartbeat_receiver_receive(struct tenure_heartbeat_receiver receiver,
                                          tenure_bytes primary,
                                          uint64_t version,
                                          uint64_t ttl_ms,
                                          tenure_error *err);

/**
 * Like tenure_heartbeat_receiver_receive(), for a protocol that names no primary. Every heartbeat
 * is then a grant, so the controller must send heartbeats to the primary alone.
 *
 * @param receiver Receiver handle.
 * @param version The controller's version, which may be 0. The epoch is `version + 1`.
 * @param ttl_ms Lease TTL in ms, from `gate.ttl_min_ms` to `gate.ttl_max_ms`.
 * @param err Receives error details. May be NULL.
 * @return As tenure_heartbeat_receiver_receive().
 * @note Thread-safe. May be called from a callback. A durable node waits for the disk if the epoch
 *   is new.
 */
TENURE_MUST_USE
int32_t tenure_heartbeat_receiver_receive_unnamed(struct tenure_heartbeat_receiver receiver,
                                                  uint64_t version,
                                                  uint64_t ttl_ms,
                                                  tenure_error *err);

/**
 * Frees a receiver when its connection closes. The lease is unchanged.
 *
 * @param receiver Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_heartbeat_receiver_free(struct tenure_heartbeat_receiver receiver);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

/** The defaults of #tenure_gate_opts. */
#define TENURE_GATE_OPTS_INIT \
  {sizeof(tenure_gate_opts), 0, NULL, 0}

/** The defaults of #tenure_heartbeat. */
#define TENURE_HEARTBEAT_INIT \
  {sizeof(tenure_heartbeat), 0, 0, 0, 0, {0}}

/** The defaults of #tenure_heartbeat_reply. */
#define TENURE_HEARTBEAT_REPLY_INIT \
  {sizeof(tenure_heartbeat_reply), 0, 0, 0, 0}

#endif /* TENURE_GATE_H */
