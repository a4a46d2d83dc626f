/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Automatic failover for a database that replicates its own log.
 *
 * A group is a primary and its replicas. The host implements three callbacks, and admits client
 * writes through the group's gate (tenure/permit.h). Tenure elects the replica with the most
 * complete log, and makes the other replicas follow the new primary.
 *
 * @code
 *   tenure_replica_open(node, group, &host, &opts, &replica, &err);
 *   tenure_replica_gate(replica, &gate, &err);
 *   tenure_replica_start(replica, &err);
 *   // Once per group, run the command `tenure group create`.
 *
 *   if (tenure_gate_enter(gate, &permit) != TENURE_REASON_NONE) return redirect(client);
 *   uint64_t offset = write(batch, permit.epoch);
 *   if (tenure_permit_finish_at(&permit, offset, 5000) == TENURE_VERDICT_HELD)
 *     acknowledge(client);
 *   else report_unknown_outcome(client);
 * @endcode
 *
 * Set the node setting `failsafe_listen` on every server. The replicas then extend their primary's
 * lease with promises, so that it keeps serving while the cluster is unavailable. Without them,
 * the gate closes until the cluster is back. A closed gate is not a demotion: only `follow` is.
 *
 * docs/guides/replica-groups.md is the introduction, and examples/c/log_store a complete host.
 */
#ifndef TENURE_REPLICA_H
#define TENURE_REPLICA_H

#include "group_watch.h"
#include "permit.h"

/**
 * The role that this node's host currently has in a group.
 */
enum tenure_replica_role
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * The group does not exist, or has no replica on this node.
   */
  TENURE_REPLICA_ROLE_UNASSIGNED = 0,
  /**
   * The host neither follows a primary nor is one.
   */
  TENURE_REPLICA_ROLE_DETACHED = 1,
  /**
   * The host follows a primary.
   */
  TENURE_REPLICA_ROLE_REPLICA = 2,
  /**
   * The host is the primary. Only a permit shows that it may write.
   */
  TENURE_REPLICA_ROLE_PRIMARY = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_replica_role tenure_replica_role;
#else
typedef int32_t tenure_replica_role;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * When a group acknowledges a write. Each mode is one bit.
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
  TENURE_REPLICATION_MODE_SYNC = 1,
  /**
   * A write is acknowledged immediately. A switchover loses nothing. A failover can lose the
   * latest writes; docs/concepts/guarantees.md has the bound and its exceptions.
   */
  TENURE_REPLICATION_MODE_ASYNC = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_replication_mode tenure_replication_mode;
#else
typedef int32_t tenure_replication_mode;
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
   * The replica has data, but cannot determine its offset. Set `epoch` if it is known, so that
   * foreign or stale data is not elected.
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
 * The end of a replica's log, for the host to fill in. The values are preset to 0. Before release
 * 0.4, the struct ended after `offset`, so check `struct_size` if the library may be that old.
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
  /**
   * The offset up to which the log is applied, if `has_applied` is set. A host that stores
   * records before it applies them should report this, so that a planned switchover waits until
   * its successor can apply the rest in time. It must reach `offset` without any further record.
   */
  uint64_t applied;
  /**
   * Nonzero if the host has set `applied`.
   */
  uint32_t has_applied;
  /**
   * Nonzero if the server refuses new clients, for example at its limit of connections. That
   * raises an alert, and has no other effect.
   */
  uint32_t refuses_clients;
} tenure_position;

/**
 * Returns the end of the local log. Offsets must increase with every record, and be comparable
 * between replicas. Store the epoch where clients cannot delete it, and replicate it with the log.
 *
 * The position must cover every write that has been acknowledged or confirmed by this replica. In
 * a group whose `persistence` is `fsync`, the position must cover only what has been persisted.
 * The callback must be cheap. It runs at no fixed rate, and very often during a switchover.
 * Return an error if the storage cannot serve requests. A primary is replaced once this callback
 * has kept failing, or has not returned, for the group's `failure_timeout_ms`.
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
   * Identifies this replica until it is closed, even if its session expires. A random number
   * below 2^53. In `sync` mode, the replica sends this ID to the primary, and the primary passes
   * the ID to tenure_replica_confirmed().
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
 * Callbacks run on library threads with asynchronous signals blocked, 2 MiB of stack and no
 * library lock held. There is one exception: tenure_shards_read_index_respond() calls `position`
 * on its caller's thread, with that thread's signal mask and stack. For one group, `follow` and
 * `promote` never overlap. `position` may run concurrently with any callback. Callbacks may call
 * the library, but must not close the node, throw, call longjmp or exit their thread. Arguments
 * are valid until the callback returns.
 *
 * A callback returns #TENURE_OK, or #TENURE_ERR_AGAIN to be called again within milliseconds. Any
 * other status is a failure, which is logged and shown in the group's status with `err->message`.
 * A callback also fails if it has not succeeded within `callback_timeout_ms`. Callbacks must be
 * idempotent, because they are retried.
 */
typedef struct tenure_replica_host {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Required: the #tenure_replication_mode values that the host supports, combined with `|`.
   * Only a host that calls tenure_replica_confirmed() supports #TENURE_REPLICATION_MODE_SYNC.
   */
  uint32_t modes;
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
 * Options of a replica. Durations are in ms. What all servers must agree on is a setting of the
 * group; see docs/reference/configuration.md. Start from #TENURE_REPLICA_OPTS_INIT: a zeroed
 * struct is rejected.
 */
typedef struct tenure_replica_opts {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Among equally good candidates, the highest priority wins an election. A server with priority
   * 0 is never elected, and is never the target of a switchover. Default: 100.
   */
  uint32_t priority;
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
   * Time within which a callback must succeed, including its retries after #TENURE_ERR_AGAIN.
   * Default: 10000.
   */
  uint64_t callback_timeout_ms;
  /**
   * The addition of a replica is aborted if the new replica has been unreachable for this long.
   * Default: 30000.
   */
  uint64_t unreachable_ms;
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
 * A node can have replicas of up to 256 groups, which share its session and its threads. Each has
 * its own host, address, priority and health, and is started and closed on its own. Callbacks for
 * different groups may run concurrently.
 *
 * @param node Node handle.
 * @param group Group name, with the characters of a node ID; docs/reference/limits.md has its
 *   maximum length. The group need not exist yet.
 * @param host The callbacks. On success the library owns `host->user` until it calls `host->free`.
 * @param opts Options, or NULL for the defaults.
 * @param out_replica Receives the handle. Call tenure_replica_close() and then
 *   tenure_replica_free() on it.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_EXISTS if the node already has a replica of this group; #TENURE_ERR_MISUSE
 *   if it has a shard host; #TENURE_ERR_INVALID_ARGUMENT if `labels`, `callback_timeout_ms` or
 *   `unreachable_ms` differs from that of the node's other replicas. Otherwise #TENURE_OK or a
 *   common error.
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
 * Returns the group's gate, for the functions of tenure/permit.h. The gate admits
 * writes only while this node is the primary.
 *
 * @param replica Replica handle.
 * @param out_gate Receives the gate, which remains usable for the lifetime of the process.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_gate(struct tenure_replica replica,
                            const tenure_gate_ref **out_gate,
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
                               tenure_location **out_primary,
                               tenure_error *err);

/**
 * Returns this node's role in the group, for display. To decide whether a write may proceed,
 * request a permit instead.
 *
 * @param replica Replica handle.
 * @param out_role Receives a #tenure_replica_role.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_role_of(struct tenure_replica replica,
                               int32_t *out_role,
                               tenure_error *err);

/**
 * Returns the group's other replicas. The result comes from a local copy of the group's state that
 * may be stale.
 *
 * @param replica Replica handle.
 * @param out_peers Receives the array, or NULL if it is empty. Free it with tenure_free().
 * @param out_count Receives the number of elements.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_peers(struct tenure_replica replica,
                             const tenure_replica_peer ***out_peers,
                             size_t *out_count,
                             tenure_error *err);

/**
 * Reports the group's status as a JSON object, with each replica's position, lag and errors.
 * Without a quorum, the result is what this server knows locally.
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
 * Waits until the ledger has registered this replica, after tenure_replica_start(). The group can
 * then be created. The host's `position` callback runs during the call.
 *
 * @param replica Replica handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT with the cause, such as another process that has this node ID. The
 *   node keeps trying. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_replica_wait_registered(struct tenure_replica replica,
                                       uint64_t timeout_ms,
                                       tenure_error *err);

/**
 * Switches over from this primary to a replica, and waits for the result. No acknowledged write is
 * lost. The call first waits until the successor can apply the rest of its log in time; see
 * #tenure_position.
 *
 * @param replica Replica handle.
 * @param to Node ID of the successor, or `{NULL, 0}` for any in-sync replica.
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
 * Reports that this server cannot serve, for example because its disk is full. It is not elected
 * until tenure_replica_report_healthy(). A primary starts a switchover at once, and is deposed if
 * that has not succeeded after the group's `failure_timeout_ms`. May be called before
 * tenure_replica_start().
 *
 * @param replica Replica handle.
 * @param reason Nonempty UTF-8 text for the status. It is copied, and truncated if it is long.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_report_unhealthy(struct tenure_replica replica,
                                        tenure_bytes reason,
                                        tenure_error *err);

/**
 * Withdraws tenure_replica_report_unhealthy(). Idempotent.
 *
 * @param replica Replica handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_report_healthy(struct tenure_replica replica, tenure_error *err);

/**
 * Reports the state of the replication link to the primary of the latest `follow`. A primary that
 * its replicas cannot reach is replaced after the group's `failure_timeout_ms`. Each `follow` and
 * `promote` resets the report. Repeating a report is cheap.
 *
 * Report a broken link as soon as all that was received has been applied, and not before. After a
 * proven exit of the primary, an `async` election waits for that report.
 *
 * @param replica Replica handle.
 * @param is_up Whether the link works. A full resynchronization in progress counts as up.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_report_link(struct tenure_replica replica, bool is_up, tenure_error *err);

/**
 * Changes the `priority` of #tenure_replica_opts.
 *
 * @param replica Replica handle.
 * @param priority The new priority. A server with 0 is never elected.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_set_priority(struct tenure_replica replica,
                                    uint32_t priority,
                                    tenure_error *err);

/**
 * Declares what this server keeps in a crash. The group's `persistence` follows the server that
 * keeps the least, unless an operator has chosen a value. A server that declares nothing counts
 * as `buffered`, so call this before tenure_replica_start().
 *
 * @param replica Replica handle.
 * @param persistence `fsync`, `buffered` or `none`.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_replica_set_persistence(struct tenure_replica replica,
                                       tenure_bytes persistence,
                                       tenure_error *err);

/**
 * Closes the replica gracefully. Idempotent.
 *
 * A primary drains its gate, and switches over to a replica that has caught up. Every replica then
 * detaches and records its final position, so that a restart at that position does not count as a
 * crash. "Shutdown" in docs/reference/elections.md says what happens if there is no switchover.
 *
 * The host's callbacks run during this call, so do not hold a lock that they need. Keep sending
 * the log to replicas until `follow` detaches the host. No callback starts after the call returns.
 *
 * @param replica Replica handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT if this was the primary of an `async` group, and it could neither
 *   hand its last writes over nor record their position. A failover may then lose them. The same
 *   if writes were still in flight. The replica is closed all the same. Otherwise #TENURE_OK or
 *   a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_replica_close(struct tenure_replica replica,
                             uint64_t timeout_ms,
                             tenure_error *err);

/**
 * Frees the handle. If the replica is still open, it is closed without a switchover, which the
 * group treats like a crash. Writes that are waiting for replicas become uncertain. With
 * `delivery = fd`, this function runs each #tenure_write_fn that has not been dispatched yet.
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
  {sizeof(tenure_replica_opts), 100, {NULL, 0}, NULL, 0, 10000, 30000}

/** The defaults of #tenure_replica_host. */
#define TENURE_REPLICA_HOST_INIT \
  {sizeof(tenure_replica_host), 0, NULL, NULL, NULL, NULL, NULL, \
   {0}}

#endif /* TENURE_REPLICA_H */
