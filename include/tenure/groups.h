/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Administration of replica groups and of their servers, as with the commands `tenure group` and
 * `tenure server`. Any node can call these functions; it need not store a replica.
 *
 * Changes need the `admin` permission, and a rejected call changes nothing. An unknown name yields
 * #TENURE_ERR_NOT_FOUND. After a forced recovery, changes fail with #TENURE_ERR_UNSAFE
 * until tenure_groups_confirm().
 *
 * A call that would discard a better copy of the data fails with #TENURE_ERR_UNSAFE, and its
 * message shows what would be lost. Pass TENURE_GROUPS_FORCE to accept that loss.
 *
 * To omit an optional string, pass `{NULL, 0}`. Any other empty string is rejected, so that a name
 * that is empty by mistake cannot change the meaning of a call.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_GROUPS_H
#define TENURE_GROUPS_H

#include "group_watch.h"

/**
 * Executes a command even if it discards a better copy of the data.
 */
#define TENURE_GROUPS_FORCE 1

/**
 * Definition of a new group.
 */
typedef struct tenure_group_spec {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * 0 or TENURE_GROUPS_FORCE.
   */
  uint32_t flags;
  /**
   * Group name, with the same syntax as a node ID.
   */
  tenure_bytes name;
  /**
   * Node IDs of the replicas, including the primary, in order of preference.
   */
  const tenure_bytes *replicas;
  /**
   * Number of replicas.
   */
  size_t replica_count;
  /**
   * Optional: the replica that has the existing data. The other replicas replace their data with
   * a copy of this replica's data. If it is omitted, the group starts only once all replicas
   * have reported that they have no data.
   */
  tenure_bytes primary;
  /**
   * Group settings, as listed in docs/reference/configuration.md. The others have their default.
   */
  const tenure_pair *settings;
  /**
   * Number of settings.
   */
  size_t setting_count;
} tenure_group_spec;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Creates a group from servers that are running. Does not wait for its first primary.
 *
 * @param node Node handle.
 * @param spec Definition of the group.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_EXISTS if the group exists, unless the call repeats the one that created it
 *   and the group still matches it; #TENURE_ERR_NOT_FOUND if a server has not registered yet (see
 *   tenure_replica_start()); #TENURE_ERR_INVALID_ARGUMENT if it does not support the mode or the
 *   lease TTL; #TENURE_ERR_UNSAFE if a server is out of service, if its data would own no shards,
 *   or if another replica has a better copy than `primary`. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_create(tenure_node node,
                             const struct tenure_group_spec *spec,
                             tenure_error *err);

/**
 * Changes a group's settings.
 *
 * @param node Node handle.
 * @param group Group name.
 * @param settings The group settings to change, as listed in docs/reference/configuration.md.
 * @param setting_count Number of settings, at least 1.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSAFE if fewer replicas are in sync than the new settings require.
 *   Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_alter(tenure_node node,
                            tenure_bytes group,
                            const tenure_pair *settings,
                            size_t setting_count,
                            tenure_error *err);

/**
 * Deletes a group. Shard hosts delete its data; replica hosts keep theirs.
 *
 * Once a group's failsafe has been armed, its primary may be serving without a lease. Unless that
 * primary has closed, the call needs TENURE_GROUPS_FORCE. It then waits until a server confirms
 * that the primary has stopped, or until none of the group's servers has a session.
 *
 * @param node Node handle.
 * @param group Group name.
 * @param flags 0 or TENURE_GROUPS_FORCE.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSAFE if the group has shards or a migration or, unless forced, a primary.
 *   Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_drop(tenure_node node,
                           tenure_bytes group,
                           uint32_t flags,
                           tenure_error *err);

/**
 * Starts adding a replica. The server's data is replaced with the primary's.
 *
 * @param node Node handle.
 * @param group Group name.
 * @param server Node ID of the server.
 * @param replaces Node ID of a replica to remove once the new one is in sync, or `{NULL, 0}`.
 * @param flags 0 or TENURE_GROUPS_FORCE.
 * @param out_migration Receives the migration ID for tenure_groups_wait(), or 0 if the change has
 *   already been made. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSAFE if the server is out of service, if the group has never had a primary
 *   or, unless forced, if the server has another group's log; #TENURE_ERR_BUSY if another
 *   migration conflicts, with its ID in `err->token`. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_add(tenure_node node,
                          tenure_bytes group,
                          tenure_bytes server,
                          tenure_bytes replaces,
                          uint32_t flags,
                          uint64_t *out_migration,
                          tenure_error *err);

/**
 * Starts removing a replica. A primary switches over first.
 *
 * @param node Node handle.
 * @param group Group name.
 * @param server Node ID of the server.
 * @param out_migration Receives the migration ID for tenure_groups_wait(), or 0 if the change has
 *   already been made. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSAFE if too few in-sync replicas would remain; #TENURE_ERR_BUSY if another
 *   migration conflicts, with its ID in `err->token`. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_remove(tenure_node node,
                             tenure_bytes group,
                             tenure_bytes server,
                             uint64_t *out_migration,
                             tenure_error *err);

/**
 * Waits until a migration has finished.
 *
 * @param node Node handle.
 * @param migration Migration ID. If it is 0, the call succeeds immediately.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_CANCELLED if the migration was aborted; #TENURE_ERR_TIMEOUT, with the
 *   migration's current step in the message. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_wait(tenure_node node,
                           uint64_t migration,
                           uint64_t timeout_ms,
                           tenure_error *err);

/**
 * Switches a group's primary over, and waits for the result. No acknowledged write is lost. In a
 * group that has never had a primary, `to` names the first primary.
 *
 * @param node Node handle.
 * @param group Group name.
 * @param to Node ID of the successor, or `{NULL, 0}` for any in-sync replica.
 * @param flags 0 or TENURE_GROUPS_FORCE.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
 * @param out_len Receives the length of the node ID in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSAFE if the group has no primary, if the successor is not in sync or not
 *   eligible or, unless forced, if another replica has a better copy than the first primary or the
 *   cluster is too slow for the lease; #TENURE_ERR_CANCELLED if the successor did not catch up, in
 *   which case the primary keeps its lease; #TENURE_ERR_TIMEOUT. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_switchover(tenure_node node,
                                 tenure_bytes group,
                                 tenure_bytes to,
                                 uint32_t flags,
                                 uint64_t timeout_ms,
                                 char **out_text,
                                 size_t *out_len,
                                 tenure_error *err);

/**
 * Deposes a group's primary without its cooperation, and waits until the group has a primary
 * again. The election starts once the old primary's gate has provably closed. Writes can be lost
 * as in an automatic failover, so prefer tenure_groups_switchover(). Also works in a paused group.
 *
 * @param node Node handle.
 * @param group Group name.
 * @param to Node ID of the preferred successor, or `{NULL, 0}`. Another replica is elected if it
 *   turns out to have a further log.
 * @param flags 0 or TENURE_GROUPS_FORCE.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
 * @param out_len Receives the length of the node ID in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSAFE, unless forced, if no replica can take over within the mode's bound
 *   on loss, or if another replica has a better copy than `to`; #TENURE_ERR_CANCELLED if the old
 *   primary was elected again; #TENURE_ERR_TIMEOUT. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_failover(tenure_node node,
                               tenure_bytes group,
                               tenure_bytes to,
                               uint32_t flags,
                               uint64_t timeout_ms,
                               char **out_text,
                               size_t *out_len,
                               tenure_error *err);

/**
 * Suspends a group's automatic failover and repair until tenure_groups_resume(). The last primary
 * may still be elected again, and switchovers still work. Idempotent.
 *
 * @param node Node handle.
 * @param group Group name.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_pause(tenure_node node, tenure_bytes group, tenure_error *err);

/**
 * Resumes a group's automatic failover and repair after tenure_groups_pause(). Idempotent.
 *
 * @param node Node handle.
 * @param group Group name.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_resume(tenure_node node, tenure_bytes group, tenure_error *err);

/**
 * After a forced recovery, confirms and unfreezes the replication table.
 *
 * @param node Node handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the table is not frozen. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_confirm(tenure_node node, tenure_error *err);

/**
 * Elects a server's replica in a group whose election is blocked, and waits until the group has a
 * primary. The writes that this replica lacks are lost. Another replica becomes the primary if the
 * missing data comes back first.
 *
 * @param node Node handle.
 * @param group Group name.
 * @param server Node ID of the server, or `{NULL, 0}` for the furthest running replica.
 * @param flags 0 or TENURE_GROUPS_FORCE.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_text Receives the new primary's node ID. Free it with tenure_free(). May be NULL.
 * @param out_len Receives the length of the node ID in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSAFE if the group has a primary or can elect one safely or, unless forced,
 *   if another replica has a better copy; #TENURE_ERR_TIMEOUT, after which the choice stays in
 *   effect. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_accept_loss(tenure_node node,
                                  tenure_bytes group,
                                  tenure_bytes server,
                                  uint32_t flags,
                                  uint64_t timeout_ms,
                                  char **out_text,
                                  size_t *out_len,
                                  tenure_error *err);

/**
 * Reports a group's status as a JSON object, with each replica's position, lag and errors.
 *
 * @param node Node handle.
 * @param group Group name.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_status(tenure_node node,
                             tenure_bytes group,
                             char **out_text,
                             size_t *out_len,
                             tenure_error *err);

/**
 * Reports a group's failovers, elections and commands as a JSON array, oldest first.
 *
 * @param node Node handle.
 * @param group Group name. The group may have been dropped.
 * @param limit Maximum number of events. The latest ones are returned.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_history(tenure_node node,
                              tenure_bytes group,
                              uint32_t limit,
                              char **out_text,
                              size_t *out_len,
                              tenure_error *err);

/**
 * Reports the status of all groups as a JSON array, sorted by name.
 *
 * @param node Node handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_groups_list(tenure_node node, char **out_text, size_t *out_len, tenure_error *err);

/**
 * Starts moving all primary roles off a server, which keeps its replicas. See
 * tenure_servers_wait().
 *
 * @param node Node handle.
 * @param server Node ID of the server.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_REFUSED if the server has been decommissioned. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_servers_evacuate(tenure_node node, tenure_bytes server, tenure_error *err);

/**
 * Returns an evacuated or decommissioned server to service.
 *
 * @param node Node handle.
 * @param server Node ID of the server.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_servers_restore(tenure_node node, tenure_bytes server, tenure_error *err);

/**
 * Starts moving all replicas off servers, so that they can be shut down permanently. See
 * tenure_servers_wait().
 *
 * @param node Node handle.
 * @param servers Node IDs of the servers.
 * @param server_count Number of servers.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSAFE if too few servers would remain, or if others are being
 *   decommissioned. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_servers_decommission(tenure_node node,
                                    const tenure_bytes *servers,
                                    size_t server_count,
                                    tenure_error *err);

/**
 * Waits until a server's evacuation or decommission is complete.
 *
 * @param node Node handle.
 * @param server Node ID of the server.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT, with the remaining groups in the message. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_servers_wait(tenure_node node,
                            tenure_bytes server,
                            uint64_t timeout_ms,
                            tenure_error *err);

/**
 * Reports the registered servers as a JSON array, sorted by name.
 *
 * @param node Node handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_servers_list(tenure_node node, char **out_text, size_t *out_len, tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

/** The defaults of #tenure_group_spec. */
#define TENURE_GROUP_SPEC_INIT \
  {sizeof(tenure_group_spec), 0, {NULL, 0}, NULL, 0, {NULL, 0}, NULL, \
   0}

#endif /* TENURE_GROUPS_H */
