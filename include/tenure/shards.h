/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Shards that migrate between replica groups: host callbacks, commands, routing and replica reads.
 * See docs/guides/shards.md. The write path is in tenure/route.h, and failover without shards in
 * tenure/replica.h. tenure/groups.h administers the groups, and its rules also apply to the
 * functions that administer shards.
 *
 * A shard is a subset of the keys. A group is a primary and its replicas. A migration copies
 * shards to another group, and ends with a cutover, which makes that group the owner. Writes to
 * those shards pause briefly for the cutover.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_SHARDS_H
#define TENURE_SHARDS_H

#include "groups.h"
#include "replica.h"
#include "route.h"

/**
 * Marks an offset or a load value as unknown.
 */
#define TENURE_UNKNOWN UINT64_MAX

/**
 * The argument of tenure_shards_balance().
 */
enum tenure_balance_mode
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Balance the load automatically.
   */
  TENURE_BALANCE_MODE_ON = 1,
  /**
   * Do not balance the load. Lost replicas are still replaced.
   */
  TENURE_BALANCE_MODE_OFF = 2,
  /**
   * Run one round, and keep the current mode.
   */
  TENURE_BALANCE_MODE_NOW = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_balance_mode tenure_balance_mode;
#else
typedef int32_t tenure_balance_mode;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * How a copy ended.
 */
enum tenure_copy_outcome
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * The destination group owns the shards.
   */
  TENURE_COPY_OUTCOME_COMPLETED = 1,
  /**
   * The migration was aborted, and the source keeps the shards.
   */
  TENURE_COPY_OUTCOME_ABORTED = 2,
  /**
   * This node is no longer the source's primary. The next primary may resume the migration.
   */
  TENURE_COPY_OUTCOME_INTERRUPTED = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_copy_outcome tenure_copy_outcome;
#else
typedef int32_t tenure_copy_outcome;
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
   * Serve the read after this replica has applied the log up to the returned position.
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
 * Describes a transfer of shards from one group to another. Valid until the callback returns.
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
   * This node's epoch. Send the epoch with each batch of copied data. The target passes the
   * epoch to tenure_shards_enter_copy().
   */
  uint64_t epoch;
  /**
   * Destination group.
   */
  tenure_bytes to;
  /**
   * The target: the primary of the destination group.
   */
  tenure_bytes target;
  /**
   * Address at which clients reach the target.
   */
  tenure_bytes address;
  /**
   * The target's epoch.
   */
  uint64_t target_epoch;
} tenure_shard_copy;

/**
 * Progress of a copy, for the host to fill in. The offset is preset to TENURE_UNKNOWN, and the
 * other values to 0.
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
   * Amount of existing data copied so far, in any unit. It must increase as the copy proceeds.
   */
  uint64_t copied;
  /**
   * Estimated total amount of existing data, in the same unit.
   */
  uint64_t total;
  /**
   * The offset in the source's log up to which the target has confirmed all writes to the
   * shards; TENURE_UNKNOWN until the target has the existing data. The offset must also advance
   * past log records that belong to other shards.
   */
  uint64_t offset;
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
   * CPU utilization, in thousandths.
   */
  uint64_t cpu;
  /**
   * 95th percentile of request latency, in microseconds.
   */
  uint64_t p95_us;
  /**
   * Total data size, in bytes.
   */
  uint64_t bytes;
} tenure_node_load;

/**
 * Reports one shard's size in bytes and its requests per second. This function may be called only
 * until the `load` callback returns. Returns #TENURE_OK, or #TENURE_ERR_LIMIT after 1048576
 * shards.
 */
typedef int32_t (*tenure_shard_load_fn)(void *loads,
                                        uint32_t shard,
                                        uint64_t bytes,
                                        uint64_t requests);

/**
 * Callbacks of a database that can also migrate shards. The library copies this struct. All
 * callbacks except `load` and `free` are required.
 *
 * The rules of #tenure_replica_host apply. The callbacks for one migration never overlap each
 * other, but they may run concurrently with any other callback. Repeated failures of `copy_begin`
 * or `copy_poll` abort the migration.
 */
typedef struct tenure_shard_host {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * As in #tenure_replica_host.
   */
  uint32_t modes;
  /**
   * Passed to every callback.
   */
  void *user;
  /**
   * See #tenure_position_fn. While the node belongs to no group, `group` is empty. In that case,
   * report #TENURE_POSITION_KIND_EMPTY only if it is safe to overwrite the node's data.
   */
  tenure_position_fn position;
  /**
   * See #tenure_follow_fn.
   */
  tenure_follow_fn follow;
  /**
   * See #tenure_promote_fn.
   */
  tenure_promote_fn promote;
  /**
   * Starts or resumes copying shards to the target: first the existing data, then new writes.
   * The copy must replace any data that the target already has for these shards.
   */
  int32_t (*copy_begin)(void *user, const struct tenure_shard_copy *copy, tenure_error *err);
  /**
   * Returns the progress of a copy. After a failure, `copy_begin` is called again.
   */
  int32_t (*copy_poll)(void *user,
                       const struct tenure_shard_copy *copy,
                       struct tenure_copy_progress *out_progress,
                       tenure_error *err);
  /**
   * Returns #TENURE_OK once the target has confirmed all writes to the shards up to `offset`,
   * and #TENURE_ERR_AGAIN until then. Client writes to the shards are paused meanwhile, so send
   * any remaining writes to the target at once. A failure abandons this cutover attempt.
   */
  int32_t (*copy_finish)(void *user,
                         const struct tenure_shard_copy *copy,
                         uint64_t offset,
                         tenure_error *err);
  /**
   * Stops sending, and releases the source's resources for a copy. `outcome` is a
   * #tenure_copy_outcome. Do not delete shard data here, whatever the outcome: the library
   * arranges the deletion on the source or the target.
   */
  int32_t (*copy_end)(void *user,
                      const struct tenure_shard_copy *copy,
                      int32_t outcome,
                      tenure_error *err);
  /**
   * Deletes the data of shards that the group does not own. Write the deletion to the group's
   * log, so that the replicas apply it too. Called on the primary. No migration writes to these
   * shards during the call.
   */
  int32_t (*drop_shards)(void *user,
                         tenure_bytes group,
                         const struct tenure_shard_range *ranges,
                         size_t range_count,
                         tenure_error *err);
  /**
   * Deletes all data of a group that no longer has a replica on this node. The host is already
   * detached when this callback runs.
   */
  int32_t (*drop_group)(void *user, tenure_bytes group, tenure_error *err);
  /**
   * Reports this node's load for the rebalancer, and calls `add` for each shard, or at least for
   * the busiest shards. Pass the opaque pointer `loads` as the first argument of `add`. Called
   * every `balance_ms`, concurrently with other callbacks. The load is unknown if this callback
   * is NULL or returns #TENURE_ERR_UNSUPPORTED.
   */
  int32_t (*load)(void *user,
                  struct tenure_node_load *out_load,
                  tenure_shard_load_fn add,
                  void *loads,
                  tenure_error *err);
  /**
   * As in #tenure_replica_host.
   */
  void (*free)(void *user);
  /**
   * Must be 0.
   */
  uint64_t reserved[4];
} tenure_shard_host;

/**
 * Options of a node's shards. Durations are in ms. Start from #TENURE_SHARDS_OPTS_INIT: a zeroed
 * struct is rejected.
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
   * Maximum write pause of the first cutover attempt. Default: 200.
   */
  uint64_t pause_ms;
  /**
   * Maximum write pause of later cutover attempts. If this value is lower than `pause_ms`, then
   * `pause_ms` applies instead. Default: 2000.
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
   * See #tenure_replica_opts. Default: 10000.
   */
  uint64_t callback_timeout_ms;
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
   * Maximum number of groups with a replica on this node; UINT32_MAX for the cluster's limit.
   * Default: 1.
   */
  uint32_t max_groups;
  /**
   * Maximum number of shard ranges in a migration from or to this node, 1 to 64. Default: 64.
   */
  uint32_t max_ranges;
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
   * CPU utilization, 0 to 1, above which a node receives no more load. Default: 0.8.
   */
  float balance_cpu;
  /**
   * Weight of data size in a shard's load. Default: 0.3.
   */
  float balance_weight_bytes;
  /**
   * Weight of the request rate in a shard's load. Default: 0.3.
   */
  float balance_weight_requests;
  /**
   * Weight of CPU utilization in a shard's load. Default: 0.3.
   */
  float balance_weight_cpu;
  /**
   * Weight of the fixed load that every shard adds, even an idle shard. Default: 0.1.
   */
  float balance_weight_count;
  /**
   * See #tenure_replica_opts. Default: 100.
   */
  uint32_t priority;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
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
 * A maximal range of shards with one owner, in a #tenure_routing.
 */
typedef struct tenure_route_range {
  /**
   * First shard.
   */
  uint32_t first;
  /**
   * Last shard, inclusive.
   */
  uint32_t last;
  /**
   * Index of the owner in `groups`.
   */
  size_t group;
} tenure_route_range;

/**
 * A group, in a #tenure_routing.
 */
typedef struct tenure_route_group {
  /**
   * Group name.
   */
  tenure_bytes name;
  /**
   * Epoch of the last promoted primary; 0 if there was none.
   */
  uint64_t epoch;
  /**
   * Index of the primary in `replicas`; SIZE_MAX if there is no reachable primary.
   */
  size_t primary;
  /**
   * The replicas, including the primary.
   */
  const tenure_replica_peer *const *replicas;
  /**
   * Number of replicas.
   */
  size_t replica_count;
} tenure_route_group;

/**
 * A consistent snapshot of the routing table.
 */
typedef struct tenure_routing {
  /**
   * The routing version. See tenure_shards_routing_version().
   */
  uint64_t version;
  /**
   * The assigned shards, in ascending order.
   */
  const struct tenure_route_range *const *ranges;
  /**
   * Number of ranges.
   */
  size_t range_count;
  /**
   * All groups.
   */
  const struct tenure_route_group *const *groups;
  /**
   * Number of groups.
   */
  size_t group_count;
} tenure_routing;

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
 * Opens the node's shards. If `host` is given, the node can store replicas after you call
 * tenure_shards_start(). No callback runs before tenure_shards_start(). If `host` is NULL, the
 * handle can only administer shards and read the routing table.
 *
 * @param node Node handle.
 * @param host The callbacks, or NULL. On success the library owns `host->user` until it calls
 *   `host->free`.
 * @param opts Options, or NULL for the defaults.
 * @param out_shards Receives the handle. Call tenure_shards_close() and then tenure_shards_free()
 *   on it.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the node already has host callbacks. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_open(tenure_node node,
                           const struct tenure_shard_host *host,
                           const struct tenure_shards_opts *opts,
                           struct tenure_shards *out_shards,
                           tenure_error *err);

/**
 * Registers the node under its node ID, and starts invoking the host's callbacks. Idempotent.
 *
 * @param shards Shards handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the shards were opened without `host`. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_start(struct tenure_shards shards, tenure_error *err);

/**
 * Like tenure_replica_report_unhealthy(), for all of this node's replicas.
 *
 * @param shards Shards handle.
 * @param reason Nonempty UTF-8 text for the status. It is copied, and truncated if it is long.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_report_unhealthy(struct tenure_shards shards,
                                       tenure_bytes reason,
                                       tenure_error *err);

/**
 * Withdraws tenure_shards_report_unhealthy(). Idempotent.
 *
 * @param shards Shards handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_report_healthy(struct tenure_shards shards, tenure_error *err);

/**
 * Like tenure_replica_report_link(), for this node's replica of a group.
 *
 * @param shards Shards handle.
 * @param group Group name.
 * @param is_up Whether the link works. A full resynchronization in progress counts as up.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_report_link(struct tenure_shards shards,
                                  tenure_bytes group,
                                  bool is_up,
                                  tenure_error *err);

/**
 * Shuts down this node's replicas gracefully, like tenure_replica_close(). Idempotent.
 *
 * @param shards Shards handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT if the last writes of an `async` primary may be lost. The shards are
 *   closed all the same. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_close(struct tenure_shards shards, uint64_t timeout_ms, tenure_error *err);

/**
 * Frees the handle. The rules of tenure_replica_free() apply: this call waits for running
 * callbacks, and no callback runs after the call returns.
 *
 * @param shards Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_shards_free(struct tenure_shards shards);

/**
 * Returns the routing table for the functions of tenure/route.h.
 *
 * @param shards Shards handle.
 * @param out_routes Receives the table. It remains readable for the lifetime of the process. It
 *   rejects all writes once the shards are closed, and also in a forked child.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the shards were opened without `host`.
 *   Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_shards_routes(struct tenure_shards shards,
                             const tenure_routes **out_routes,
                             tenure_error *err);

/**
 * Returns a group's gate, for the functions of tenure/permit.h. Use it for writes to
 * shards that the group does not own, such as deleting their data. Client writes use
 * tenure_route_enter(), and incoming copies use tenure_shards_enter_copy().
 *
 * @param shards Shards handle.
 * @param group Group name.
 * @param out_gate Receives the gate, which remains usable for the lifetime of the process.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND if this node has no replica of the group, or has not learned of
 *   its replica yet. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_shards_gate(struct tenure_shards shards,
                           tenure_bytes group,
                           const tenure_gate_ref **out_gate,
                           tenure_error *err);

/**
 * Like tenure_replica_set_persistence(), for all of this node's replicas.
 *
 * @param shards Shards handle.
 * @param persistence `fsync`, `buffered` or `none`.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_set_persistence(struct tenure_shards shards,
                                      tenure_bytes persistence,
                                      tenure_error *err);

/**
 * Like tenure_groups_switchover(), but must be called on the primary. The primary only gives up
 * its own lease, so the call needs no `admin` permission.
 *
 * @param shards Shards handle.
 * @param group Group name.
 * @param to Node ID of the successor, or `{NULL, 0}` for any in-sync replica.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
 * @param out_len Receives the length of the node ID in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_HOLDER if this node is not the group's primary; the errors of
 *   tenure_groups_switchover(). Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_resign(struct tenure_shards shards,
                             tenure_bytes group,
                             tenure_bytes to,
                             uint64_t timeout_ms,
                             char **out_text,
                             size_t *out_len,
                             tenure_error *err);

/**
 * Sets the number of shards and declares their owners, once. Every later change of owner is a
 * migration.
 *
 * @param shards Shards handle.
 * @param count Number of shards, 1 to 1048576.
 * @param owners Optional: the group that has the data of each shard, such as `g1=0-99 g2=100-255`.
 *   By default, the first group of shard hosts owns all shards, even if it is created later.
 * @param flags 0 or TENURE_GROUPS_FORCE.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the shards are defined differently; #TENURE_ERR_UNSAFE, unless
 *   forced, if an empty group would own shards beside a group that has started with data.
 *   Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_define(struct tenure_shards shards,
                             uint32_t count,
                             tenure_bytes owners,
                             uint32_t flags,
                             tenure_error *err);

/**
 * Starts migrating shards of one group to another group.
 *
 * @param shards Shards handle.
 * @param ranges Shard ranges, such as `0-4095,5000`.
 * @param group Name of the target group.
 * @param max_pause_ms Maximum write pause of the first cutover attempt in ms, or NULL for the
 *   `pause_ms` of the source's primary.
 * @param out_migration Receives the migration ID for tenure_shards_wait(), or 0 if no data has to
 *   move. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSAFE if the target has no primary or too few in-sync replicas;
 *   #TENURE_ERR_BUSY if another migration conflicts, with its ID in `err->token`. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_migrate(struct tenure_shards shards,
                              tenure_bytes ranges,
                              tenure_bytes group,
                              const uint64_t *max_pause_ms,
                              uint64_t *out_migration,
                              tenure_error *err);

/**
 * Rolls back a migration.
 *
 * @param shards Shards handle.
 * @param migration Migration ID.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the migration has cut over or completed; #TENURE_ERR_UNSAFE if the
 *   rollback would discard the best copy of a group's data. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_abort(struct tenure_shards shards, uint64_t migration, tenure_error *err);

/**
 * Like tenure_groups_wait(). Afterwards, this handle's routing includes the result.
 *
 * @param shards Shards handle.
 * @param migration Migration ID. If it is 0, the call succeeds immediately.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_CANCELLED if the migration was aborted; #TENURE_ERR_TIMEOUT, with the
 *   migration's current step in the message. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_wait(struct tenure_shards shards,
                           uint64_t migration,
                           uint64_t timeout_ms,
                           tenure_error *err);

/**
 * Turns automatic load balancing on or off, or balances once.
 *
 * @param shards Shards handle.
 * @param mode A #tenure_balance_mode.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_balance(struct tenure_shards shards, int32_t mode, tenure_error *err);

/**
 * After a forced recovery, assigns shards to the group that has their data. Copies nothing.
 *
 * @param shards Shards handle.
 * @param ranges Shard ranges, such as `0-4095,5000`.
 * @param group Group name.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the routing table is not frozen. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_assign(struct tenure_shards shards,
                             tenure_bytes ranges,
                             tenure_bytes group,
                             tenure_error *err);

/**
 * Reports what the rebalancer would do in a scenario, as a JSON object with `changes`, `notes`,
 * and the `rejections` that the scenario would meet. Changes nothing.
 *
 * @param shards Shards handle.
 * @param balance Whether to assume that automatic balancing is on.
 * @param decommission Node IDs of the servers whose decommission to assume. May be NULL.
 * @param decommission_count Number of elements in `decommission`.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_plan(struct tenure_shards shards,
                           bool balance,
                           const tenure_bytes *decommission,
                           size_t decommission_count,
                           char **out_text,
                           size_t *out_len,
                           tenure_error *err);

/**
 * Reports what groups, servers and migrations are waiting for, as a JSON array.
 *
 * @param shards Shards handle.
 * @param name A group or a server, or `{NULL, 0}` for everything.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_explain(struct tenure_shards shards,
                              tenure_bytes name,
                              char **out_text,
                              size_t *out_len,
                              tenure_error *err);

/**
 * Like tenure_shards_explain(), for one migration.
 *
 * @param shards Shards handle.
 * @param migration Migration ID.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_explain_migration(struct tenure_shards shards,
                                        uint64_t migration,
                                        char **out_text,
                                        size_t *out_len,
                                        tenure_error *err);

/**
 * Reports all shards with their owners, as a JSON array of ranges in ascending order. To route
 * requests, use tenure_shards_routing() instead.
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
 * Reports that a replica has confirmed the primary's log up to `position`. This is
 * tenure_replica_confirmed() for one of the node's groups.
 *
 * @param shards Shards handle.
 * @param group Group name.
 * @param replica_id The ID that the replica received in #tenure_upstream.
 * @param position End of the replica's log.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_confirmed(struct tenure_shards shards,
                                tenure_bytes group,
                                uint64_t replica_id,
                                tenure_log_position position,
                                tenure_error *err);

/**
 * Requests a permit for a client write to all shards of a group, such as `FLUSHALL`. Unlike
 * tenure_route_enter(), this function locks a mutex.
 *
 * @param shards Shards handle.
 * @param group Group name.
 * @param out_permit Receives the permit if the write is admitted.
 * @param out_reason Receives #TENURE_REASON_NONE if the write is admitted;
 *   #TENURE_REASON_MIGRATING while shards migrate from or to the group; #TENURE_REASON_AWAY if
 *   this node has no replica of the group; or the #tenure_reason for which the group's gate is
 *   closed.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK, even if the write is rejected; or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_enter_all(struct tenure_shards shards,
                                tenure_bytes group,
                                tenure_permit *out_permit,
                                int32_t *out_reason,
                                tenure_error *err);

/**
 * Requests a permit, on the target of a migration, for one batch of copied data. Until the permit
 * ends, no other batch for the same shards is admitted, and those shards are not deleted.
 *
 * Finishing this permit requires an offset, and waits for the replicas even in `async` mode.
 * Confirm the batch to the source only after #TENURE_VERDICT_HELD.
 *
 * @param shards Shards handle.
 * @param id Migration ID from the source's #tenure_shard_copy.
 * @param epoch Epoch of the source's primary, from the same struct.
 * @param timeout_ms Maximum wait in ms if the batch cannot be written yet, or TENURE_FOREVER.
 * @param out_permit Receives the permit, with the target group's epoch.
 * @param out_group Receives the NUL-terminated name of that group. Free it with tenure_free(). May
 *   be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_FENCED if the sender has been deposed, this node is not the target group's
 *   primary, or the migration has cut over or ended (the host must then reject the batch);
 *   #TENURE_ERR_AGAIN after the timeout; #TENURE_ERR_DENIED if the gate is closed. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe. Unless `timeout_ms` is 0, it blocks, and returns #TENURE_ERR_WOULD_DEADLOCK
 *   in a callback.
 */
int32_t tenure_shards_enter_copy(struct tenure_shards shards,
                                 uint64_t id,
                                 uint64_t epoch,
                                 uint64_t timeout_ms,
                                 tenure_permit *out_permit,
                                 char **out_group,
                                 tenure_error *err);

/**
 * Returns the primary that serves a shard. The result may be this node, even while this node's
 * gate is closed. After rejecting a request, call tenure_shards_redirect() instead. Otherwise this
 * node could redirect the client back to this node.
 *
 * @param shards Shards handle.
 * @param shard Shard number.
 * @param out_location Receives the primary. Free it with tenure_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNAVAILABLE if no group owns the shard, or the group has no reachable
 *   primary. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Blocks until the routing table is first
 *   loaded.
 */
int32_t tenure_shards_locate(struct tenure_shards shards,
                             uint32_t shard,
                             tenure_location **out_location,
                             tenure_error *err);

/**
 * Decides what to do with a request that this node has rejected. The result never sends a client
 * back and forth between two nodes.
 *
 * If the call returns no location, then a cutover, an election or a switchover is in progress.
 * Hold the request, and retry it when the routing version (tenure_shards_routing_version())
 * changes. To avoid missing a change, read the version before each try of the request. If the
 * version has already changed when the request is rejected, retry at once.
 *
 * @param shards Shards handle.
 * @param shard Shard number.
 * @param out_location Receives the primary to send the client to, or NULL to hold the request.
 *   Free it with tenure_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNAVAILABLE if no group owns the shard. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_redirect(struct tenure_shards shards,
                               uint32_t shard,
                               tenure_location **out_location,
                               tenure_error *err);

/**
 * Returns the shard ranges and the groups.
 *
 * @param shards Shards handle.
 * @param out_routing Receives the snapshot. Free it with tenure_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Blocks until the routing table is first
 *   loaded.
 */
int32_t tenure_shards_routing(struct tenure_shards shards,
                              struct tenure_routing **out_routing,
                              tenure_error *err);

/**
 * Returns a number that increases with every #TENURE_EVENT_KIND_ROUTING_CHANGED. It is 0 until the
 * routing table has been loaded.
 *
 * @param shards Shards handle.
 * @param out_version Receives the version.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_routing_version(struct tenure_shards shards,
                                      uint64_t *out_version,
                                      tenure_error *err);

/**
 * Waits until the routing version exceeds `version`.
 *
 * @param shards Shards handle.
 * @param version The last version seen.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_version Receives the current version. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_shards_wait_routing(struct tenure_shards shards,
                                   uint64_t version,
                                   uint64_t timeout_ms,
                                   uint64_t *out_version,
                                   tenure_error *err);

/**
 * Like tenure_replica_role_of(), for one of this node's groups.
 *
 * @param shards Shards handle.
 * @param group Group name.
 * @param out_role Receives a #tenure_replica_role.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_role_of(struct tenure_shards shards,
                              tenure_bytes group,
                              int32_t *out_role,
                              tenure_error *err);

/**
 * Like tenure_replica_peers(), for one of this node's groups.
 *
 * @param shards Shards handle.
 * @param group Group name.
 * @param out_peers Receives the array, or NULL if it is empty. Free it with tenure_free().
 * @param out_count Receives the number of elements.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shards_peers(struct tenure_shards shards,
                            tenure_bytes group,
                            const tenure_replica_peer ***out_peers,
                            size_t *out_count,
                            tenure_error *err);

/**
 * Starts a read on any replica.
 *
 * @param shards Shards handle.
 * @param level Consistency level: `strong` sees every write acknowledged before the read started,
 *   `bounded_staleness:SECONDS` sees every write acknowledged at least SECONDS before the read
 *   started, and `eventual` sees whatever the replica has applied.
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
 * Decides whether this replica may serve a read. A replica that is not in sync forwards every
 * read.
 *
 * Take the read's snapshot before this call, or repeat this call after the read. Otherwise the
 * shard could migrate away and be deleted between this call and the read.
 *
 * @param shards Shards handle.
 * @param read The read.
 * @param shard Shard number.
 * @param applied Position up to which this replica has applied the primary's log.
 * @param out_action Receives a #tenure_read_action.
 * @param out_position Receives the position to wait for, or zeros. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Blocks until the routing table is first
 *   loaded.
 */
int32_t tenure_shards_may_read(struct tenure_shards shards,
                               struct tenure_read read,
                               uint32_t shard,
                               tenure_log_position applied,
                               int32_t *out_action,
                               tenure_log_position *out_position,
                               tenure_error *err);

/**
 * Builds a read-index request for the groups that this node replicates from the primary `peer`.
 * Send a request over the replication link every 200 ms, and whenever tenure_shards_may_read()
 * calls for a new request. The result is empty if this node replicates no group from `peer`.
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
 * Builds the primary's response to a read-index request. Calls the host's `position` callback on
 * the caller's thread, and waits up to 100 ms per group for in-flight writes.
 *
 * @param shards Shards handle.
 * @param request Bytes from tenure_shards_read_index_request().
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the handle was opened without host callbacks; any error from the
 *   host's `position` callback. Otherwise #TENURE_OK or a common error.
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
 * Returns a group's closed timestamp: all writes that started before this time have finished. The
 * timestamp is useful to hosts with multi-version storage.
 *
 * @param shards Shards handle.
 * @param group Group name.
 * @param out_ms Receives the time in Unix ms by the primary's clock, or 0 if it is unknown.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown group. Otherwise #TENURE_OK or a common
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
  {sizeof(tenure_shards_opts), 1000, {NULL, 0}, NULL, 0, 200, 2000, \
   3600000, 30000, 10000, 30000, 0.2, 0.1, 1, \
   64, 2, 4, 10, 0.8f, 0.3f, 0.3f, \
   0.3f, 0.1f, 100, 0}

/** The defaults of #tenure_shard_host. */
#define TENURE_SHARD_HOST_INIT \
  {sizeof(tenure_shard_host), 0, NULL, NULL, NULL, NULL, NULL, \
   NULL, NULL, NULL, NULL, NULL, NULL, NULL, \
   {0}}

#endif /* TENURE_SHARDS_H */
