/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * The watch on the primaries and replicas of groups. Any node can watch; it need not store a
 * replica.
 */
#ifndef TENURE_GROUP_WATCH_H
#define TENURE_GROUP_WATCH_H

#include "node.h"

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
 * A replica of a group, and how to reach it.
 */
typedef struct tenure_replica_peer {
  /**
   * Node ID.
   */
  tenure_bytes node;
  /**
   * Address at which clients reach the replica.
   */
  tenure_bytes address;
  /**
   * Whether the replica is in the in-sync set, and has caught up since its last restart,
   * resynchronization or rollback. Such a replica may serve reads.
   */
  bool in_sync;
  /**
   * Whether the replica's node has a session or takes part in failsafe. Except in a watch,
   * gossip must also not report the node as unreachable.
   */
  bool is_reachable;
} tenure_replica_peer;

/**
 * The state of a group after a change.
 */
typedef struct tenure_group_change {
  /**
   * Group name.
   */
  tenure_bytes group;
  /**
   * The primary, which has been promoted. NULL if the group has none, as during an election.
   */
  const struct tenure_location *primary;
  /**
   * The replicas, including the primary.
   */
  const struct tenure_replica_peer *const *replicas;
  /**
   * Number of replicas.
   */
  size_t replica_count;
  /**
   * Whether the group has been dropped, or the client may no longer read it.
   */
  bool is_dropped;
} tenure_group_change;

/**
 * Receives the groups that have changed, sorted by name. They are valid until the callback
 * returns. The rules of #tenure_done_fn apply, except that this callback runs any number of times.
 */
typedef void (*tenure_groups_fn)(void *user,
                                 const struct tenure_group_change *const *changes,
                                 size_t count);

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Watches the primaries and replicas of the groups whose names start with a prefix.
 *
 * The first callback lists all matching groups that the client may read, even if there are none.
 * Until then, nothing is known. Later callbacks list the groups that have changed, including new
 * and dropped ones. The watch may skip states, but returns to an older one only after a recovery
 * or a restore.
 *
 * The watch opens even while the cluster is unavailable. It reports nothing then, or while the
 * client may read no matching group, which is logged. It resumes by itself.
 *
 * The callbacks of all watches of a node share one thread, so one that blocks delays the others.
 *
 * A watch is a hint for routing, and can be stale. Only a gate decides whether a server may write.
 *
 * @param node Node handle.
 * @param prefix Prefix of the group names. May be empty.
 * @param on_change The callback.
 * @param user Passed to the callback. Must remain valid until tenure_node_unwatch() or
 *   tenure_node_close() returns.
 * @param out_watch Receives the ID for tenure_node_unwatch(). May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_INVALID_ARGUMENT if no group name can have this prefix. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_groups_watch(tenure_node node,
                            tenure_bytes prefix,
                            tenure_groups_fn on_change,
                            void *user,
                            uint64_t *out_watch,
                            tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_GROUP_WATCH_H */
