/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Cluster administration: members, ACL, switchover and probes.
 *
 * Unless noted otherwise, functions that administer a cluster return #TENURE_ERR_MISUSE on a node
 * that is neither a member nor a client.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_CLUSTER_H
#define TENURE_CLUSTER_H

#include "node.h"

/**
 * Flag of tenure_node_remove_member(): remove the member even if that endangers the quorum.
 */
#define TENURE_REMOVE_FORCE 1

/**
 * How well a member keeps up with the Raft log.
 */
enum tenure_member_health
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * The health is unknown, because only the leader tracks it.
   */
  TENURE_MEMBER_HEALTH_UNKNOWN = 0,
  /**
   * The member persists new log entries promptly.
   */
  TENURE_MEMBER_HEALTH_HEALTHY = 1,
  /**
   * The member responds, but does not persist new log entries promptly, or its requests do not
   * commit.
   */
  TENURE_MEMBER_HEALTH_LAGGING = 2,
  /**
   * The member does not respond.
   */
  TENURE_MEMBER_HEALTH_UNREACHABLE = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_member_health tenure_member_health;
#else
typedef int32_t tenure_member_health;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * A cluster member.
 */
typedef struct tenure_member {
  /**
   * Node ID.
   */
  tenure_bytes name;
  /**
   * Address, as `host:port`.
   */
  tenure_bytes address;
  /**
   * Index after the member's last durable log entry; UINT64_MAX if unknown. Only the leader
   * knows this index.
   */
  uint64_t log_end;
  /**
   * Whether the member votes.
   */
  bool voter;
  /**
   * Whether the member is the Raft leader.
   */
  bool leader;
  /**
   * A #tenure_member_health.
   */
  int32_t health;
} tenure_member;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Lists the members known to this node. The list is empty until the node has contacted the
 * cluster.
 *
 * @param node Node handle.
 * @param out_members Receives the array, or NULL if it is empty. Free it with tenure_free().
 * @param out_count Receives the number of elements.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_members(tenure_node node,
                            const struct tenure_member ***out_members,
                            size_t *out_count,
                            tenure_error *err);

/**
 * Transfers Raft leadership and waits for the transfer.
 *
 * @param node Node handle.
 * @param to Node ID of a voter, or empty for the voter with the longest log.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND if there is no such member; #TENURE_ERR_INVALID_ARGUMENT if it is
 *   not a voter; #TENURE_ERR_MISUSE if there is no other voter. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_transfer_leader(tenure_node node, tenure_bytes to, tenure_error *err);

/**
 * Raises a limit of the ledger, on all members. Also works on a durable node. Safe to retry.
 *
 * @param node Node handle.
 * @param setting `max_locks`, `max_sessions` or `max_waiters_per_key`.
 * @param value The new limit, within the range of that setting.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_INVALID_ARGUMENT if `value` is below the current limit. Otherwise #TENURE_OK
 *   or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_raise_limit(tenure_node node,
                                tenure_bytes setting,
                                uint64_t value,
                                tenure_error *err);

/**
 * Removes a member permanently. Its data directory is rejected from then on, but a node with an
 * empty directory may reuse its name. Safe to retry.
 *
 * @param node Node handle.
 * @param name Node ID of the member.
 * @param flags 0 or TENURE_REMOVE_FORCE.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND if there is no such member; #TENURE_ERR_MISUSE if the
 *   member is the last voter; #TENURE_ERR_UNSAFE if the member is a healthy voter, another voter
 *   is unhealthy, and TENURE_REMOVE_FORCE is not set. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_remove_member(tenure_node node,
                                  tenure_bytes name,
                                  uint32_t flags,
                                  tenure_error *err);

/**
 * Creates a single-use token for a new node's `join_token` setting. The cluster stores only the
 * token's digest.
 *
 * @param node Node handle.
 * @param node_id ID of the node that may join.
 * @param ttl_ms Lifetime of the token on the ledger clock, 1000 to 604800000 ms (7 days).
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_LIMIT if too many tokens are valid. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_join_token_create(tenure_node node,
                                      tenure_bytes node_id,
                                      uint64_t ttl_ms,
                                      char **out_text,
                                      size_t *out_len,
                                      tenure_error *err);

/**
 * Returns the cluster's ACL, at most 65536 bytes. If the ACL is empty, each member's `acl_file`
 * applies.
 *
 * @param node Node handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_FORBIDDEN if this node is a client that may neither read all keys nor
 *   administer the cluster. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_acl(tenure_node node, char **out_text, size_t *out_len, tenure_error *err);

/**
 * Replaces the ACL on all members. docs/operations/security.md describes permissions and quotas.
 * Safe to retry.
 *
 * @param node Node handle.
 * @param acl The whole document, at most 65536 bytes. If it is empty, each member falls back to
 *   its `acl_file` setting.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_INVALID_ARGUMENT for an invalid line, or if a client would remove its own
 *   `admin` permission; #TENURE_ERR_FORBIDDEN without that permission. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_set_acl(tenure_node node, tenure_bytes acl, tenure_error *err);

/**
 * Reports each client's sessions and locks (grants and waits) as a JSON array, sorted by name.
 * Members' sessions are listed under the members' names.
 *
 * @param node Node handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return See tenure_node_acl().
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_client_usage(tenure_node node,
                                 char **out_text,
                                 size_t *out_len,
                                 tenure_error *err);

/**
 * Reports the gate leases, with their holders and queued candidates, as a JSON array sorted by
 * name. Also works on a standalone node.
 *
 * @param node Node handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_gate_leases(tenure_node node,
                                char **out_text,
                                size_t *out_len,
                                tenure_error *err);

/**
 * Handles an HTTP health probe or operator request in the same way as the built-in listener (the
 * setting `ops_listen`). Works on any node. See docs/operations/monitoring.md. The host is
 * responsible for access control. In addition, a drain request must always carry a token. The
 * setting `ops_token_file` names the file that contains this token.
 *
 * @param node Node handle.
 * @param method `GET`, `HEAD`, `POST` or `DELETE`.
 * @param target Path and query, such as `/health/ready`.
 * @param headers Request headers as `Name: value` lines. May be empty.
 * @param out_text Receives the complete HTTP/1.1 response. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK for any HTTP status, or a common error.
 * @note Thread-safe. Only `POST /health/drain` blocks. Returns #TENURE_ERR_WOULD_DEADLOCK in a
 *   callback.
 */
int32_t tenure_node_ops(tenure_node node,
                        tenure_bytes method,
                        tenure_bytes target,
                        tenure_bytes headers,
                        char **out_text,
                        size_t *out_len,
                        tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_CLUSTER_H */
