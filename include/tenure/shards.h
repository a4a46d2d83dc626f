/* Generated from src/ffi by `make fix`. Do not edit. */
/**
 * @file
 * Replica groups and shards: host callbacks, commands, routing and replica reads. See
 * docs/shards.md. The write path is in tenure/route.h.
 *
 * A shard is a subset of the keys. A group is a set of servers that replicate the same shards; one
 * of them is its primary. A replica is in sync if it has every acknowledged write. A migration
 * copies shards to another group, and ends with a cutover: a short write pause during which
 * ownership changes.
 *
 * @warning Experimental: the host callbacks and routing queries will change.
 */
#ifndef TENURE_SHARDS_H
#define TENURE_SHARDS_H

#include "node.h"
#include "route.h"

/**
 * Marks a load value as unknown.
 */
#define TENURE_UNKNOWN UINT64_MAX

/**
 * Action of a command. Each action lists the fields of #tenure_shard_command that it uses. Other
 * fields must keep their defaults.
 */
enum tenure_shard_action
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Sets the number of shards, once: count.
   */
  TENURE_SHARD_ACTION_DEFINE = 1,
  /**
   * Creates a group: group, nodes (its replicas), count (its size), min_in_sync, durable,
   * shards.
   */
  TENURE_SHARD_ACTION_CREATE_GROUP = 2,
  /**
   * Deletes an empty group: group.
   */
  TENURE_SHARD_ACTION_DISSOLVE = 3,
  /**
   * Migrates shards to a group: shards, group, pause_ms.
   */
  TENURE_SHARD_ACTION_MIGRATE = 4,
  /**
   * Adds, removes or replaces a replica: group, node (to add), replaces (to remove).
   */
  TENURE_SHARD_ACTION_CHANGE_REPLICA = 5,
  /**
   * Switches the primary over: group, node.
   */
  TENURE_SHARD_ACTION_SET_PRIMARY = 6,
  /**
   * Moves the primaries off a node: node.
   */
  TENURE_SHARD_ACTION_EVACUATE = 7,
  /**
   * Undoes an evacuation: node.
   */
  TENURE_SHARD_ACTION_RESTORE = 8,
  /**
   * Moves all replicas off nodes and removes them: nodes.
   */
  TENURE_SHARD_ACTION_DECOMMISSION = 9,
  /**
   * Aborts a migration: migration.
   */
  TENURE_SHARD_ACTION_ABORT = 10,
  /**
   * Promotes a replica that may lack acknowledged writes: group, node.
   */
  TENURE_SHARD_ACTION_ACCEPT_LOSS = 11,
  /**
   * Enables the rebalancer.
   */
  TENURE_SHARD_ACTION_BALANCE_ON = 12,
  /**
   * Disables the rebalancer.
   */
  TENURE_SHARD_ACTION_BALANCE_OFF = 13,
  /**
   * Runs one rebalancing round. Takes no revision.
   */
  TENURE_SHARD_ACTION_BALANCE_NOW = 14,
  /**
   * Corrects the routing table after cluster recovery: shards, group.
   */
  TENURE_SHARD_ACTION_ASSIGN = 15,
  /**
   * Confirms the routing table after cluster recovery. Until then, actions other than assign
   * fail with #TENURE_ERR_UNSAFE.
   */
  TENURE_SHARD_ACTION_CONFIRM = 16,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_shard_action tenure_shard_action;
#else
typedef int32_t tenure_shard_action;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Whether a replica may serve a read.
 */
enum tenure_read_action
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Serve the read now.
   */
  TENURE_READ_ACTION_SERVE = 0,
  /**
   * Serve it after applying the given position.
   */
  TENURE_READ_ACTION_WAIT = 1,
  /**
   * No read-index response is recent enough: send a request, or wait for the next response.
   */
  TENURE_READ_ACTION_REQUEST = 2,
  /**
   * Forward the read to the primary.
   */
  TENURE_READ_ACTION_FORWARD = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_read_action tenure_read_action;
#else
typedef int32_t tenure_read_action;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * A range of shards.
 */
typedef struct tenure_shard_range {
  /**
   * First shard.
   */
  uint32_t first;
  /**
   * Last shard, inclusive.
   */
  uint32_t last;
} tenure_shard_range;

/**
 * A copy of shards between two groups. Valid until the callback returns.
 */
typedef struct tenure_shard_copy {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * Migration ID. Later migrations have higher IDs.
   */
  uint64_t id;
  /**
   * The shards, as sorted ranges.
   */
  const struct tenure_shard_range *ranges;
  /**
   * Number of ranges, 1 to 64.
   */
  size_t range_count;
  /**
   * Source group, whose primary is this node.
   */
  tenure_bytes from;
  /**
   * This node's epoch. Send it with each batch, for the target's tenure_shards_may_copy().
   */
  uint64_t epoch;
  /**
   * Target group.
   */
  tenure_bytes to;
  /**
   * Primary of the target group.
   */
  tenure_bytes target;
  /**
   * Client address of that primary.
   */
  tenure_bytes address;
  /**
   * Epoch of that primary.
   */
  uint64_t target_epoch;
} tenure_shard_copy;

/**
 * Progress of a copy, for the host to fill in. The values are preset to 0.
 */
typedef struct tenure_copy_progress {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * 1 if the target is reachable, otherwise 0.
   */
  int32_t reachable;
  /**
   * Bytes copied.
   */
  uint64_t done;
  /**
   * Estimated total bytes.
   */
  uint64_t total;
  /**
   * Bytes that have not reached the target, including the snapshot.
   */
  uint64_t lag;
} tenure_copy_progress;

/**
 * Load of a node, for the host to fill in. The values are preset to TENURE_UNKNOWN.
 */
typedef struct tenure_node_load {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * CPU utilization per mille.
   */
  uint64_t cpu;
  /**
   * 95th percentile of request latency, in microseconds.
   */
  uint64_t p95_us;
  /**
   * Total data size.
   */
  uint64_t bytes;
} tenure_node_load;

/**
 * Reports one shard's size in bytes and its requests per second. Valid until the `load` callback
 * returns. Returns #TENURE_OK, or #TENURE_ERR_LIMIT after 1048576 shards.
 */
typedef int32_t (*tenure_shard_load_fn)(void *loads,
                                        uint32_t shard,
                                        uint64_t bytes,
                                        uint64_t requests);

/**
 * Callbacks of a host that stores and replicates shards. The library copies this struct. All
 * callbacks except `load` and `free` are required.
 *
 * Callbacks run on library threads with all signals blocked, 2 MiB of stack and no library lock
 * held. They are serialized per migration and per group, with two exceptions. First, `position`,
 * `acked` and `drop_shards` may run concurrently with other callbacks. Second, the library stops
 * waiting for a call one second after its timeout, so that call may overlap later ones. They may
 * call the library, but must not close the node or its shards, call longjmp or exit their thread.
 * Arguments are valid until the callback returns.
 *
 * A callback returns #TENURE_OK, #TENURE_ERR_TIMEOUT if it is not ready yet, or another status on
 * failure. The library retries after a timeout and after a failure, but repeated failures abort a
 * migration. Callbacks must be idempotent: they may be retried after a crash. An exception or an
 * unknown status counts as
 * #TENURE_ERR_SERVICE_FAILED. A callback may describe a failure in `err->message`, which is
 * initially empty; the other fields are ignored.
 */
typedef struct tenure_shard_host {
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
   * Starts replicating a group from its primary at `address`, discards log entries that the
   * primary lacks, and returns immediately. Must reject an epoch below the highest one seen.
   */
  int32_t (*follow)(void *user,
                    tenure_bytes group,
                    tenure_bytes primary,
                    tenure_bytes address,
                    uint64_t epoch,
                    tenure_error *err);
  /**
   * Prepares to become primary: applies everything received, and returns once all replicas in
   * tenure_shards_acks() have acknowledged it. The group's gate then opens. After any error
   * except #TENURE_ERR_TIMEOUT, another replica is elected.
   */
  int32_t (*lead)(void *user,
                  tenure_bytes group,
                  uint64_t epoch,
                  uint64_t timeout_ms,
                  tenure_error *err);
  /**
   * Returns the last position in this primary's log. Positions must never decrease.
   */
  int32_t (*position)(void *user, tenure_bytes group, uint64_t *out_position, tenure_error *err);
  /**
   * Returns the position that a replica has acknowledged on its current connection; 0 if it is
   * disconnected or unresponsive.
   */
  int32_t (*acked)(void *user,
                   tenure_bytes group,
                   tenure_bytes node,
                   uint64_t *out_position,
                   tenure_error *err);
  /**
   * Starts or resumes copying: first the existing data, then new writes. Replaces an earlier
   * copy with the same ID, and any data of these shards that an earlier migration left on the
   * target.
   */
  int32_t (*copy_begin)(void *user, const struct tenure_shard_copy *copy, tenure_error *err);
  /**
   * Returns the progress of a copy.
   */
  int32_t (*copy_poll)(void *user,
                       const struct tenure_shard_copy *copy,
                       struct tenure_copy_progress *out_progress,
                       tenure_error *err);
  /**
   * Returns #TENURE_OK once the target has everything up to `position`, on all replicas that
   * must acknowledge its writes. The shards receive no writes meanwhile.
   */
  int32_t (*copy_finish)(void *user,
                         const struct tenure_shard_copy *copy,
                         uint64_t position,
                         uint64_t timeout_ms,
                         tenure_error *err);
  /**
   * Releases the source's resources. Called for every started copy, including a successful one,
   * so it must not delete data on the target.
   */
  int32_t (*copy_cancel)(void *user, const struct tenure_shard_copy *copy, tenure_error *err);
  /**
   * Retries the requests that were rejected with #TENURE_REASON_FROZEN. A retried request may be
   * admitted, find that another group now owns the shard, or find the shard frozen again. Called
   * on all replicas of the source group.
   */
  int32_t (*unpark)(void *user,
                    const struct tenure_shard_range *ranges,
                    size_t range_count,
                    tenure_error *err);
  /**
   * Deletes the data of shards that the group does not own. `upto` is a migration ID: keep any
   * data that a later migration has copied here.
   */
  int32_t (*drop_shards)(void *user,
                         tenure_bytes group,
                         const struct tenure_shard_range *ranges,
                         size_t range_count,
                         uint64_t upto,
                         tenure_error *err);
  /**
   * Deletes all data of a group that no longer has a replica on this node.
   */
  int32_t (*drop_group)(void *user, tenure_bytes group, tenure_error *err);
  /**
   * Reports this node's load for the rebalancer, and calls `add` with `loads` for each shard, or
   * at least the hottest ones. Called every `balance_ms`, concurrently with other callbacks.
   * NULL or #TENURE_ERR_UNSUPPORTED means that the load is unknown.
   */
  int32_t (*load)(void *user,
                  struct tenure_node_load *out_load,
                  tenure_shard_load_fn add,
                  void *loads,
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
} tenure_shard_host;

/**
 * Options of a node's shards. Durations are in ms.
 */
typedef struct tenure_shards_opts {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Relative capacity of this node. Default: 1000.
   */
  uint32_t weight;
  /**
   * Address at which clients and other replicas reach this host.
   */
  tenure_bytes address;
  /**
   * Node labels. A group's replicas are spread across values of `zone`.
   */
  const tenure_pair *labels;
  /**
   * Number of labels.
   */
  size_t label_count;
  /**
   * Groups for which the host has data. If the routing table gives this node no replica of a
   * listed group, the host receives a call to delete that data.
   */
  const tenure_bytes *groups;
  /**
   * Number of groups.
   */
  size_t group_count;
  /**
   * TTL of a primary's lease, at most `session_ttl_ms`. Default: 2000.
   */
  uint64_t lease_ttl_ms;
  /**
   * Copy lag at or below which a cutover may start. Default: 1048576.
   */
  uint64_t lag_bytes;
  /**
   * Maximum write pause of the first cutover attempt. Default: 200.
   */
  uint64_t pause_ms;
  /**
   * Maximum write pause of later attempts, if above `pause_ms`. Default: 2000.
   */
  uint64_t pause_max_ms;
  /**
   * A migration is aborted after this long without progress. Default: 3600000.
   */
  uint64_t abort_after_ms;
  /**
   * A migration is aborted after its target is unreachable for this long. Default: 30000.
   */
  uint64_t unreachable_ms;
  /**
   * Time after which a lagging replica leaves the in-sync set. Default: 1000.
   */
  uint64_t lag_ms;
  /**
   * Time limit of the `lead` callback. Default: 10000.
   */
  uint64_t lead_ms;
  /**
   * A node's replicas are replaced once the node has been without a session for this long.
   * Default: 300000.
   */
  uint64_t replace_after_ms;
  /**
   * Interval of load reports and rebalancing. Default: 30000.
   */
  uint64_t balance_ms;
  /**
   * Imbalance above which rebalancing starts, as a fraction of the mean load. Default: 0.2.
   */
  double balance_start;
  /**
   * Imbalance at which rebalancing stops. Default: 0.1.
   */
  double balance_stop;
  /**
   * Maximum number of groups with a replica on this node; 0 for no limit.
   */
  uint32_t max_groups;
  /**
   * Maximum number of concurrent copies out of a group, and into a group. Default: 2.
   */
  uint32_t copies;
  /**
   * Maximum number of concurrent migrations from a node, and to a node. Default: 4.
   */
  uint32_t balance_max_migrations;
  /**
   * Cooldown after a migration, in multiples of `balance_ms`. Default: 10.
   */
  uint32_t balance_cooldown;
  /**
   * CPU utilization, 0 to 1, above which a node receives no more load. Default: 0.8f.
   */
  float balance_cpu;
  /**
   * Weight of data size in a shard's load. Default: 0.3f.
   */
  float balance_weight_bytes;
  /**
   * Weight of the request rate. Default: 0.3f.
   */
  float balance_weight_requests;
  /**
   * Weight of CPU utilization. Default: 0.3f.
   */
  float balance_weight_cpu;
  /**
   * Constant weight per shard. Default: 0.1f.
   */
  float balance_weight_count;
  /**
   * Must be 0.
   */
  uint32_t reserved;
} tenure_shards_opts;

/**
 * A node's view of the replica groups and their shards.
 */
typedef struct tenure_shards {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_shards;

/**
 * A command that changes the routing table.
 */
typedef struct tenure_shard_command {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * A #tenure_shard_action.
   */
  int32_t action;
  /**
   * Group name.
   */
  tenure_bytes group;
  /**
   * Node ID.
   */
  tenure_bytes node;
  /**
   * Node ID of the replica to remove.
   */
  tenure_bytes replaces;
  /**
   * Node IDs.
   */
  const tenure_bytes *nodes;
  /**
   * Number of elements in `nodes`.
   */
  size_t node_count;
  /**
   * Shard ranges, such as `0-100,200`.
   */
  tenure_bytes shards;
  /**
   * Migration ID.
   */
  uint64_t migration;
  /**
   * Revision of the routing table on which the command is based, or UINT64_MAX for any. Default:
   * UINT64_MAX.
   */
  uint64_t revision;
  /**
   * Number of shards, or the group size; 0 for the default size.
   */
  uint32_t count;
  /**
   * Minimum number of in-sync replicas; 0 for the default.
   */
  uint32_t min_in_sync;
  /**
   * Maximum write pause of the cutover; 0 for the default.
   */
  uint32_t pause_ms;
  /**
   * Whether every replica, including the primary, acknowledges a write only after fsync. If not,
   * a restarted replica may have lost acknowledged writes, so it leaves the in-sync set until it
   * has caught up. Default: true.
   */
  bool durable;
  /**
   * Must be 0.
   */
  uint8_t reserved[3];
} tenure_shard_command;

/**
 * A read in progress, from tenure_shards_begin_read().
 */
typedef struct tenure_read {
  /**
   * Opaque.
   */
  uint64_t started_us;
  /**
   * Opaque.
   */
  uint64_t bound_us;
} tenure_read;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Opens the node's shards. With a host, the node can hold replicas. Without one, it can only
 * execute commands and queries.
 *
 * @param node Node handle.
 * @param host The callbacks, or NULL. On success the library owns `host->user` until it calls
 *   `host->free`.
 * @param opts Options, or NULL for the defaults.
 * @param out_shards Receives the handle. Call tenure_shards_close() and then tenure_shards_free()
 *   on it.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE on a lock service, or if the node already has a host. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_open(tenure_node node,
                           const struct tenure_shard_host *host,
                           const struct tenure_shards_opts *opts,
                           struct tenure_shards *out_shards,
                           tenure_error *err);

/**
 * Closes the gates of all groups, and releases their leases after the last write. Idempotent.
 *
 * @param shards Shards handle.
 * @param timeout_ms Maximum wait for host callbacks, in ms. Slower callbacks are abandoned.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback. A host
 *   callback must not call it either.
 */
int32_t tenure_shards_close(struct tenure_shards shards, uint64_t timeout_ms, tenure_error *err);

/**
 * Closes the shards without waiting for the host, and frees the handle.
 *
 * @param shards Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_shards_free(struct tenure_shards shards);

/**
 * Returns the routing table for the inline functions of tenure/route.h, after checking that they
 * use the library's memory layout.
 *
 * Call it through the macro tenure_shards_routes(), which supplies the first argument.
 *
 * @param route_layout TENURE_ROUTE_LAYOUT_ID.
 * @param shards Shards handle.
 * @param out_routes Receives the table. It remains readable for the lifetime of the process, and
 *   rejects all writes after the shards are closed and in a forked child.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_ABI_MISMATCH; #TENURE_ERR_MISUSE without a host. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_shards_routes_abi(uint64_t route_layout,
                                 struct tenure_shards shards,
                                 const tenure_routes **out_routes,
                                 tenure_error *err);

/**
 * Returns the cell of a group's gate, for writes outside the shards that the group owns, such as
 * incoming copies and deletions. Enter it with #TENURE_WRITE_CLASS_DEFERRABLE. Client writes use
 * tenure_route_enter().
 *
 * Call it through the macro tenure_shards_gate(), which supplies the first argument.
 *
 * @param gate_layout TENURE_GATE_LAYOUT_ID.
 * @param shards Shards handle.
 * @param group Group name.
 * @param out_cell Receives the cell. See tenure_gate_cell_of().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_ABI_MISMATCH; #TENURE_ERR_INVALID_ARGUMENT if this node has no replica of
 *   the group, or has not learned of it yet. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_shards_gate_abi(uint64_t gate_layout,
                               struct tenure_shards shards,
                               tenure_bytes group,
                               const tenure_gate_cell **out_cell,
                               tenure_error *err);

/**
 * Waits until this node sees that a migration has ended.
 *
 * @param shards Shards handle.
 * @param id Migration ID from tenure_shards_execute(). 0 succeeds immediately.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_CANCELLED if it was aborted; #TENURE_ERR_TIMEOUT, with its current step in
 *   the message. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_wait(struct tenure_shards shards,
                           uint64_t id,
                           uint64_t timeout_ms,
                           tenure_error *err);

/**
 * Waits until an evacuated node has no primaries, or a decommissioned node is gone.
 *
 * @param shards Shards handle.
 * @param node Node ID.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT, with the remaining groups in the message. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_wait_node(struct tenure_shards shards,
                                tenure_bytes node,
                                uint64_t timeout_ms,
                                tenure_error *err);

/**
 * Returns the client address of a shard's primary, at most 256 bytes. It may be this node's
 * address, even while its gate is closed.
 *
 * @param shards Shards handle.
 * @param shard Shard number.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNAVAILABLE if no group owns the shard, or the group has no reachable
 *   primary. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Blocks until the routing table is first
 *   loaded.
 */
int32_t tenure_shards_locate(struct tenure_shards shards,
                             uint32_t shard,
                             char **out_text,
                             size_t *out_len,
                             tenure_error *err);

/**
 * Returns the replicas that must acknowledge a write to a group whose primary is this node. Call
 * it once the write has a log position, and again until all have acknowledged, because an
 * unreachable replica is eventually excluded.
 *
 * @param shards Shards handle.
 * @param group Group name.
 * @param out_replicas Receives the node IDs, or NULL if there are none. Free it with
 *   tenure_free().
 * @param out_count Receives the number of elements.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNAVAILABLE if too few replicas are in sync or this node is not in the
 *   group: do not acknowledge the write. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_acks(struct tenure_shards shards,
                           tenure_bytes group,
                           tenure_bytes **out_replicas,
                           size_t *out_count,
                           tenure_error *err);

/**
 * Checks on a migration's target that a batch may be written. Call it for each batch, under a lock
 * that also covers the write and the `drop_shards` callback.
 *
 * @param shards Shards handle.
 * @param id Migration ID from the source's #tenure_shard_copy.
 * @param epoch Epoch of the source's primary, from the same struct.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_FENCED for a former primary or a migration that has committed or aborted:
 *   reject the batch permanently; #TENURE_ERR_TIMEOUT if this node has not seen the migration yet:
 *   retry. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Blocks until the routing table is first
 *   loaded.
 */
int32_t tenure_shards_may_copy(struct tenure_shards shards,
                               uint64_t id,
                               uint64_t epoch,
                               tenure_error *err);

/**
 * Reports the shard ranges, each with its group, primary and address, as a JSON array.
 *
 * @param shards Shards handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_ranges(struct tenure_shards shards,
                             char **out_text,
                             size_t *out_len,
                             tenure_error *err);

/**
 * Reports a shard's group, primary and address as a JSON object.
 *
 * @param shards Shards handle.
 * @param shard Shard number.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_route(struct tenure_shards shards,
                            uint32_t shard,
                            char **out_text,
                            size_t *out_len,
                            tenure_error *err);

/**
 * Reports the groups and their replicas as a JSON array.
 *
 * @param shards Shards handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_groups(struct tenure_shards shards,
                             char **out_text,
                             size_t *out_len,
                             tenure_error *err);

/**
 * Reports the nodes as a JSON array.
 *
 * @param shards Shards handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_nodes(struct tenure_shards shards,
                            char **out_text,
                            size_t *out_len,
                            tenure_error *err);

/**
 * Reports the active and recently ended migrations as a JSON object.
 *
 * @param shards Shards handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_migrations(struct tenure_shards shards,
                                 char **out_text,
                                 size_t *out_len,
                                 tenure_error *err);

/**
 * Reports why groups, nodes or migrations are not making progress, as a JSON array.
 *
 * @param shards Shards handle.
 * @param name A group or node, or empty for all.
 * @param migration A migration ID, or 0 for all.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_explain(struct tenure_shards shards,
                              tenure_bytes name,
                              uint64_t migration,
                              char **out_text,
                              size_t *out_len,
                              tenure_error *err);

/**
 * Executes a command.
 *
 * @param shards Shards handle.
 * @param command The command.
 * @param out_id Receives the ID of the migration that started, or 0. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSAFE if data or availability would be lost; #TENURE_ERR_BUSY if a
 *   migration in progress conflicts, with its ID in `err->token`; #TENURE_ERR_CONFLICT if an
 *   affected row changed after
 *   `revision`; #TENURE_ERR_MISUSE; #TENURE_ERR_REFUSED. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_execute(struct tenure_shards shards,
                              const struct tenure_shard_command *command,
                              uint64_t *out_id,
                              tenure_error *err);

/**
 * Dry-runs a command. Reports, as a JSON object, why it would be rejected and which commands the
 * rebalancer would issue afterwards.
 *
 * @param shards Shards handle.
 * @param command The command, or NULL for the rebalancer's current plan.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK, even if the command would be rejected; or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_plan(struct tenure_shards shards,
                           const struct tenure_shard_command *command,
                           char **out_text,
                           size_t *out_len,
                           tenure_error *err);

/**
 * Starts a read on any replica.
 *
 * @param shards Shards handle.
 * @param level Consistency level: `strong` sees every write acknowledged before the read started,
 *   `bounded_staleness:SECONDS` sees every write acknowledged at least SECONDS earlier, and
 *   `eventual` sees whatever the replica has applied.
 * @param out_read Receives the read, which needs no cleanup.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_begin_read(struct tenure_shards shards,
                                 tenure_bytes level,
                                 struct tenure_read *out_read,
                                 tenure_error *err);

/**
 * Decides whether this replica may serve a read.
 *
 * @param shards Shards handle.
 * @param read The read.
 * @param shard Shard number.
 * @param applied Position up to which this replica has applied the primary's log.
 * @param out_action Receives a #tenure_read_action.
 * @param out_position Receives the position to wait for, or 0. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Blocks until the routing table is first
 *   loaded.
 */
int32_t tenure_shards_may_read(struct tenure_shards shards,
                               struct tenure_read read,
                               uint32_t shard,
                               uint64_t applied,
                               int32_t *out_action,
                               uint64_t *out_position,
                               tenure_error *err);

/**
 * Builds a read-index request for the groups that this node replicates from a primary. Send one
 * over the replication link every 200 ms, and whenever a read needs one. The result is empty if
 * there are no such groups.
 *
 * @param shards Shards handle.
 * @param peer Node ID of the primary.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Blocks until the routing table is first
 *   loaded.
 */
int32_t tenure_shards_read_index_request(struct tenure_shards shards,
                                         tenure_bytes peer,
                                         char **out_text,
                                         size_t *out_len,
                                         tenure_error *err);

/**
 * Builds the primary's response to a read-index request. Calls the host's `position`, and waits up
 * to 100 ms per group for in-flight writes.
 *
 * @param shards Shards handle.
 * @param request Bytes from tenure_shards_read_index_request().
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE without a host; errors of the host. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_read_index_respond(struct tenure_shards shards,
                                         tenure_bytes request,
                                         char **out_text,
                                         size_t *out_len,
                                         tenure_error *err);

/**
 * Records a primary's read-index response.
 *
 * @param shards Shards handle.
 * @param response Bytes from tenure_shards_read_index_respond().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_read_index_receive(struct tenure_shards shards,
                                         tenure_bytes response,
                                         tenure_error *err);

/**
 * Returns a group's closed timestamp, up to which no write is in flight, for hosts with versioned
 * data.
 *
 * @param shards Shards handle.
 * @param group Group name.
 * @param out_ms Receives the time in Unix ms by the primary's clock, or 0 if it is unknown.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_INVALID_ARGUMENT for an unknown group. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe. May be called from a callback. Blocks until the routing table is first
 *   loaded.
 */
int32_t tenure_shards_closed_time(struct tenure_shards shards,
                                  tenure_bytes group,
                                  uint64_t *out_ms,
                                  tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

/** The defaults of #tenure_shards_opts. */
#define TENURE_SHARDS_OPTS_INIT \
  {sizeof(tenure_shards_opts), 1000, {NULL, 0}, NULL, 0, NULL, 0, \
   2000, 1048576, 200, 2000, 3600000, 30000, 1000, \
   10000, 300000, 30000, 0.2, 0.1, 0, 2, \
   4, 10, 0.8f, 0.3f, 0.3f, 0.3f, 0.1f, \
   0}

/** The defaults of #tenure_shard_command. */
#define TENURE_SHARD_COMMAND_INIT \
  {sizeof(tenure_shard_command), 0, {NULL, 0}, {NULL, 0}, {NULL, 0}, NULL, 0, \
   {NULL, 0}, 0, UINT64_MAX, 0, 0, 0, true, \
   {0}}

/** The defaults of #tenure_shard_host. */
#define TENURE_SHARD_HOST_INIT \
  {sizeof(tenure_shard_host), 0, NULL, NULL, NULL, NULL, NULL, \
   NULL, NULL, NULL, NULL, NULL, NULL, NULL, \
   NULL, NULL, {0}}

/** See tenure_shards_routes_abi(). */
#define tenure_shards_routes(...) \
  tenure_shards_routes_abi(TENURE_ROUTE_LAYOUT_ID, __VA_ARGS__)

/** See tenure_shards_gate_abi(). */
#define tenure_shards_gate(...) \
  tenure_shards_gate_abi(TENURE_GATE_LAYOUT_ID, __VA_ARGS__)

#endif /* TENURE_SHARDS_H */
