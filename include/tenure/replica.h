/* Generated from src/ffi by `make fix`. Do not edit. */
/**
 * @file
 * Automatic failover for a database that replicates its own log.
 *
 * A group is a primary and its replicas. The host implements three callbacks, and admits client
 * writes through the group's gate (tenure/group_permit.h). Tenure elects the replica with the most
 * complete log, and makes the other replicas follow the new primary.
 *
 * @code
 *   tenure_replica_open(node, group, &host, &opts, &replica, &err);
 *   tenure_replica_gate(replica, &gate, &err);
 *   tenure_replica_start(replica, &err);
 *   // Once per group: tenure_replica_create_group(), or the command `tenure group create`.
 *
 *   if (tenure_group_enter(gate, &permit) != TENURE_REASON_NONE) return redirect(client);
 *   uint64_t offset = write(batch, permit.epoch);
 *   if (tenure_group_finish_at(&permit, offset, 5000) == TENURE_VERDICT_HELD)
 *     acknowledge(client);
 *   else report_unknown_outcome(client);
 * @endcode
 *
 * For other commands, such as adding a replica, use the API in tenure/shards.h, and open that
 * API's handle without host callbacks.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_REPLICA_H
#define TENURE_REPLICA_H

#include "group_permit.h"
#include "node.h"

/**
 * When a group acknowledges a write.
 */
enum tenure_replication_mode
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * A write is acknowledged once all in-sync replicas have it. A failover loses no acknowledged
   * write.
   */
  TENURE_REPLICATION_MODE_SYNC = 0,
  /**
   * A write is acknowledged immediately. A switchover loses nothing. A failover can lose the
   * latest writes, over a period of at most the lag limit plus one lease TTL.
   */
  TENURE_REPLICATION_MODE_ASYNC = 1,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_replication_mode tenure_replication_mode;
#else
typedef int32_t tenure_replication_mode;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * An optional boolean.
 */
enum tenure_toggle
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Use the default, or keep the current value.
   */
  TENURE_TOGGLE_DEFAULT = 0,
  /**
   * True.
   */
  TENURE_TOGGLE_ON = 1,
  /**
   * False.
   */
  TENURE_TOGGLE_OFF = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_toggle tenure_toggle;
#else
typedef int32_t tenure_toggle;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * What a replica knows about its log.
 */
enum tenure_position_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * The log ends at `epoch` and `offset`. Offset 0 is an ordinary position.
   */
  TENURE_POSITION_KIND_AT = 1,
  /**
   * The replica has no data.
   */
  TENURE_POSITION_KIND_EMPTY = 2,
  /**
   * A full resynchronization has started to replace the data, and has not finished.
   */
  TENURE_POSITION_KIND_RESYNCING = 3,
  /**
   * The replica has data, but cannot determine its offset.
   */
  TENURE_POSITION_KIND_UNKNOWN = 4,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_position_kind tenure_position_kind;
#else
typedef int32_t tenure_position_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * The end of a replica's log, for the host to fill in. The values are preset to 0.
 */
typedef struct tenure_position {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * A #tenure_position_kind. The host must set it.
   */
  int32_t kind;
  /**
   * See #tenure_log_position.
   */
  uint64_t epoch;
  /**
   * See #tenure_log_position.
   */
  uint64_t offset;
} tenure_position;

/**
 * Returns the end of the local log. Offsets must increase with every record, and be comparable
 * between replicas. Store the epoch where clients cannot delete it, and replicate it with the log.
 *
 * The position must cover every write that has been acknowledged or confirmed by this replica. In
 * a durable group, the position must cover only what has been persisted. The callback runs four
 * times a second by default, and much more often during a switchover. Return an error if the
 * storage cannot serve requests. A primary steps down once this callback has kept failing for one
 * lease TTL.
 */
typedef int32_t (*tenure_position_fn)(void *user,
                                      tenure_bytes group,
                                      struct tenure_position *out_position,
                                      tenure_error *err);

/**
 * The primary that a replica is to follow. Valid until the callback returns.
 */
typedef struct tenure_upstream {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Always 0.
   */
  uint32_t reserved0;
  /**
   * Node ID of the primary.
   */
  tenure_bytes node;
  /**
   * The primary's address.
   */
  tenure_bytes address;
  /**
   * Identifies this replica's process. In `sync` mode, the replica sends this ID to the primary,
   * and the primary passes the ID to tenure_replica_confirmed().
   */
  uint64_t replica_id;
} tenure_upstream;

/**
 * Starts replicating from `primary`, whose epoch is `epoch`, and discards the local records that
 * the primary does not have. The callback need not wait for the connection to the primary.
 *
 * If `primary` is NULL, the host must detach: it stops accepting records and stops sending records
 * to other replicas. Once the detach has succeeded, the position must not change, and the host
 * must not confirm any record.
 */
typedef int32_t (*tenure_follow_fn)(void *user,
                                    tenure_bytes group,
                                    const struct tenure_upstream *primary,
                                    uint64_t epoch,
                                    tenure_error *err);

/**
 * Makes this replica the primary. The host stops following, applies all received records, writes
 * one log record with `epoch`, and starts serving replicas. The host writes that record without a
 * permit, because the gate opens only afterwards. Once that record is written, the replica's
 * position must have this epoch. Do not wait for replicas: they follow only after this callback
 * has succeeded. If the callback fails, this node steps down.
 */
typedef int32_t (*tenure_promote_fn)(void *user,
                                     tenure_bytes group,
                                     uint64_t epoch,
                                     tenure_error *err);

/**
 * Callbacks of a database that replicates its own log. The library copies this struct. A process
 * must start detached: it neither serves nor accepts records until `follow` or `promote`.
 *
 * Callbacks run on library threads with all signals blocked, 2 MiB of stack and no library lock
 * held. There is one exception: tenure_shards_read_index_respond() calls `position` on its
 * caller's thread, with that thread's signal mask and stack. For one group, `follow` and `promote`
 * never overlap. `position` may run concurrently with any callback. Callbacks may call the
 * library, but must not close the node, call longjmp or exit their thread. Arguments are valid
 * until the callback returns.
 *
 * A callback returns #TENURE_OK, or #TENURE_ERR_AGAIN to be called again within milliseconds. Any
 * other status is a failure, which is logged and shown in the group's status with `err->message`.
 * A callback also fails if it throws an exception, or has not succeeded within
 * `callback_timeout_ms`. Callbacks must be idempotent, because they are retried.
 */
typedef struct tenure_replica_host {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * Passed to every callback.
   */
  void *user;
  /**
   * Required.
   */
  tenure_position_fn position;
  /**
   * Required.
   */
  tenure_follow_fn follow;
  /**
   * Required.
   */
  tenure_promote_fn promote;
  /**
   * Called once with `user`, after the last callback has returned. See tenure_replica_free().
   * Not called if the library rejects this struct, nor in a forked child. May be NULL.
   */
  void (*free)(void *user);
  /**
   * Must be 0.
   */
  uint64_t reserved[4];
} tenure_replica_host;

/**
 * Options of a replica. Durations are in ms.
 */
typedef struct tenure_replica_opts {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * Address at which clients and other replicas reach this host.
   */
  tenure_bytes address;
  /**
   * Node labels. A group's replicas are spread across the values of the label `zone`.
   */
  const tenure_pair *labels;
  /**
   * Number of labels.
   */
  size_t label_count;
  /**
   * TTL of a primary's lease, at most `session_ttl_ms`. Default: 2000.
   */
  uint64_t lease_ttl_ms;
  /**
   * The lag limit: how long a replica may be behind the primary before it is removed from the
   * in-sync set. 0 selects 1000 in `sync` mode and 5000 in `async` mode. In `sync` mode, a
   * lagging replica can delay writes for this long.
   */
  uint64_t lag_ms;
  /**
   * Time within which a callback must succeed, including its retries after #TENURE_ERR_AGAIN.
   * Default: 10000.
   */
  uint64_t callback_timeout_ms;
  /**
   * A switchover is cancelled if the successor has not caught up within this time. Default:
   * 5000.
   */
  uint64_t switchover_timeout_ms;
  /**
   * The addition of a replica is aborted if the new replica has been unreachable for this long.
   * Default: 30000.
   */
  uint64_t unreachable_ms;
  /**
   * A replica is replaced once its node has been without a session for this long.
   * Default: 300000.
   */
  uint64_t replace_after_ms;
} tenure_replica_opts;

/**
 * This node's replica of one group.
 */
typedef struct tenure_replica {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_replica;

/**
 * Definition of a new group.
 */
typedef struct tenure_group_opts {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * A #tenure_replication_mode.
   */
  int32_t mode;
  /**
   * Node IDs of the replicas, including the primary, in order of preference.
   */
  const tenure_bytes *replicas;
  /**
   * Number of replicas.
   */
  size_t replica_count;
  /**
   * The replica that has the existing data. The other replicas replace their data with a copy of
   * this replica's data. If this field is empty, the group starts only once all replicas have
   * reported that they have no data.
   */
  tenure_bytes first_primary;
  /**
   * Target number of replicas; 0 for `replica_count`.
   */
  uint32_t size;
  /**
   * Minimum number of in-sync replicas for writes in `sync` mode; 0 for half of `size`, rounded
   * up.
   */
  uint32_t min_in_sync;
  /**
   * A #tenure_toggle: whether replicas confirm and report only what they have persisted. The
   * default is on in `sync` mode and off in `async` mode.
   */
  int32_t durable;
  /**
   * Must be 0.
   */
  uint32_t reserved;
} tenure_group_opts;

/**
 * The primary of a group.
 */
typedef struct tenure_location {
  /**
   * Group name.
   */
  tenure_bytes group;
  /**
   * Node ID of the primary.
   */
  tenure_bytes node;
  /**
   * Address at which clients reach the primary.
   */
  tenure_bytes address;
  /**
   * The primary's epoch.
   */
  uint64_t epoch;
} tenure_location;

/**
 * A position in the host's log. Positions are ordered by epoch, then by offset.
 */
typedef struct tenure_log_position {
  /**
   * Epoch of the primary that wrote the last record; 0 if the record predates the group.
   */
  uint64_t epoch;
  /**
   * Offset of the end of the log, in the host's own unit, such as bytes or records.
   */
  uint64_t offset;
} tenure_log_position;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Opens this node's replica of a group. No callback runs before tenure_replica_start().
 *
 * @param node Node handle.
 * @param group Group name, with the same syntax as a node ID. The group need not exist yet.
 * @param host The callbacks. On success the library owns `host->user` until it calls `host->free`.
 * @param opts Options, or NULL for the defaults.
 * @param out_replica Receives the handle. Call tenure_replica_close() and then
 *   tenure_replica_free() on it.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the node uses an external lock service, or if the node already has
 *   a replica host or a shard host. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_replica_open(tenure_node node,
                            tenure_bytes group,
                            const struct tenure_replica_host *host,
                            const struct tenure_replica_opts *opts,
                            struct tenure_replica *out_replica,
                            tenure_error *err);

/**
 * Registers the node in the ledger under its node ID, and starts invoking the host's callbacks.
 * Idempotent.
 *
 * @param replica Replica handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_start(struct tenure_replica replica, tenure_error *err);

/**
 * Creates the replica's group. This needs the `admin` permission. Repeating the call with the same
 * options succeeds, unless the group's replicas or settings have changed since.
 *
 * @param replica Replica handle.
 * @param opts Definition of the group.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_INVALID_ARGUMENT if one of the replicas has not yet registered (see
 *   tenure_replica_start()); the errors of tenure_shards_execute(). Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_replica_create_group(struct tenure_replica replica,
                                    const struct tenure_group_opts *opts,
                                    tenure_error *err);

/**
 * Returns the group's gate, for the inline functions of tenure/group_permit.h. The gate admits
 * writes only while this node is the primary.
 *
 * Call it through the macro tenure_replica_gate(), which supplies the first argument.
 *
 * @param gate_layout TENURE_GATE_LAYOUT_ID.
 * @param replica Replica handle.
 * @param out_gate Receives the gate, which remains usable for the lifetime of the process.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_ABI_MISMATCH. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_gate_abi(uint64_t gate_layout,
                                struct tenure_replica replica,
                                tenure_group_gate *out_gate,
                                tenure_error *err);

/**
 * Returns the group's primary, which may be this node. The result comes from a local copy of the
 * group's state that may be stale, so use the result only to redirect clients.
 *
 * @param replica Replica handle.
 * @param out_primary Receives the primary, or NULL if none is known. Free it with tenure_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_primary(struct tenure_replica replica,
                               struct tenure_location **out_primary,
                               tenure_error *err);

/**
 * Reports the group's status as a JSON object, with each replica's position, lag and errors.
 *
 * @param replica Replica handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND if the group has not been created. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_replica_status(struct tenure_replica replica,
                              char **out_text,
                              size_t *out_len,
                              tenure_error *err);

/**
 * Switches over from this primary to a replica, and waits for the result. No acknowledged write is
 * lost.
 *
 * @param replica Replica handle.
 * @param to Node ID of the successor, or empty for any in-sync replica.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
 * @param out_len Receives its length in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_HOLDER if this node is not the primary; #TENURE_ERR_UNSAFE if the
 *   successor is not in sync; #TENURE_ERR_CANCELLED if the successor did not catch up, in which
 *   case this node remains the primary; #TENURE_ERR_TIMEOUT. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_replica_resign(struct tenure_replica replica,
                              tenure_bytes to,
                              uint64_t timeout_ms,
                              char **out_text,
                              size_t *out_len,
                              tenure_error *err);

/**
 * Closes the replica gracefully. Idempotent.
 *
 * If this replica is the primary, it first switches over to a replica that has caught up. If no
 * replica has caught up, the primary records its final position in the ledger, so that a replica
 * that lacks the primary's last writes cannot be elected. Keep sending the log to replicas until
 * this call returns. No callback starts afterwards.
 *
 * @param replica Replica handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_replica_close(struct tenure_replica replica, uint64_t timeout_ms, tenure_error *err);

/**
 * Frees the handle. If the replica is still open, it is closed without a switchover, which the
 * group treats like a crash. Writes that are waiting for replicas become uncertain.
 *
 * Waits without a timeout for running callbacks, and then calls the host's `free`. Because of this
 * wait, do not hold a lock that a callback needs. No callback runs after this function returns.
 * Inside a host callback or a #tenure_write_fn, this function does not wait, and `free` is called
 * when the last callback has returned.
 *
 * @param replica Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_replica_free(struct tenure_replica replica);

/**
 * Records, on the primary of a `sync` group, that a replica holds the log up to a position. Call
 * it for every confirmation from a replica. Also call it once when a replica connects, after
 * verifying that the replica's log is a prefix of the primary's log. If the confirmation completes
 * any writes, their callbacks run inside this call.
 *
 * @param replica Replica handle.
 * @param replica_id The ID that the confirming replica received in #tenure_upstream.
 * @param position End of the confirming replica's log.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_confirmed(struct tenure_replica replica,
                                 uint64_t replica_id,
                                 struct tenure_log_position position,
                                 tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

/** The defaults of #tenure_replica_opts. */
#define TENURE_REPLICA_OPTS_INIT \
  {sizeof(tenure_replica_opts), 0, {NULL, 0}, NULL, 0, 2000, 0, \
   10000, 5000, 30000, 300000}

/** The defaults of #tenure_group_opts. */
#define TENURE_GROUP_OPTS_INIT \
  {sizeof(tenure_group_opts), 0, NULL, 0, {NULL, 0}, 0, 0, \
   0, 0}

/** The defaults of #tenure_replica_host. */
#define TENURE_REPLICA_HOST_INIT \
  {sizeof(tenure_replica_host), 0, NULL, NULL, NULL, NULL, NULL, \
   {0}}

/** See tenure_replica_gate_abi(). */
#define tenure_replica_gate(...) \
  tenure_replica_gate_abi(TENURE_GATE_LAYOUT_ID, __VA_ARGS__)

#endif /* TENURE_REPLICA_H */
