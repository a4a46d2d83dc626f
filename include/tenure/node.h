/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Nodes: opening, closing, status, events and watches.
 */
#ifndef TENURE_NODE_H
#define TENURE_NODE_H

#include "base.h"
#include "reason.h"

/**
 * Flag of tenure_node_watch(): watch every key that starts with `name`.
 */
#define TENURE_WATCH_PREFIX 1

/**
 * Kind of an event. The description of each kind lists, after a colon, the fields of #tenure_event
 * that the kind sets. All gate events set `name` (the gate), `phase`, `reason`, `epoch` and `text`
 * (a log line).
 */
enum tenure_event_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * A grant expires soon unless it is renewed: key, token, session, remaining_ms.
   */
  TENURE_EVENT_KIND_AT_RISK = 1,
  /**
   * A grant is lost: key, token, session, loss_reason, text (the reason). Sent once per grant.
   */
  TENURE_EVENT_KIND_LOST = 2,
  /**
   * The node is poisoned, which means that a fatal error has stopped it: text. The node can only
   * report its status, be closed and be freed.
   */
  TENURE_EVENT_KIND_POISONED = 3,
  /**
   * The holder is requested to release a grant: key, token, session, name (the requester), text
   * (the reason), remaining_ms (until the forced release, or TENURE_FOREVER).
   */
  TENURE_EVENT_KIND_REVOKE_REQUESTED = 4,
  /**
   * A watched lock is held: key, token, session, name (the holder's node), text (its metadata).
   * For a shared lock, the fields describe the first holder.
   */
  TENURE_EVENT_KIND_HELD = 5,
  /**
   * A watched lock has no holder: key. It may still be unavailable because of its lock delay.
   */
  TENURE_EVENT_KIND_FREED = 6,
  /**
   * A shard migration was resumed or has ended: token (its ID), name ("resumed", "cleaned_up" or
   * "aborted"), text.
   */
  TENURE_EVENT_KIND_SHARD_MIGRATION = 7,
  /**
   * Routing may have changed: token (the routing version). A shard may have moved, a group may
   * have a new primary, or a group's gate on this node has opened or closed. Retry any client
   * requests that you are holding back.
   */
  TENURE_EVENT_KIND_ROUTING_CHANGED = 8,
  /**
   * The gate has opened: remaining_ms.
   */
  TENURE_EVENT_KIND_GATE_GRANTED = 16,
  /**
   * Only a third of the lease TTL remains: remaining_ms.
   */
  TENURE_EVENT_KIND_GATE_AT_RISK = 17,
  /**
   * The gate has closed.
   */
  TENURE_EVENT_KIND_GATE_LOST = 18,
  /**
   * A drain has started.
   */
  TENURE_EVENT_KIND_GATE_STEPPING_DOWN = 19,
  /**
   * All permits of the epoch have finished.
   */
  TENURE_EVENT_KIND_GATE_DRAINED = 20,
  /**
   * The lease was lost with writes in flight: count.
   */
  TENURE_EVENT_KIND_GATE_OVERRUN = 21,
  /**
   * Writes were rejected or finished late: count (of rejected writes). Sent at most once a
   * second.
   */
  TENURE_EVENT_KIND_GATE_REJECTED = 22,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_event_kind tenure_event_kind;
#else
typedef int32_t tenure_event_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Why a grant was lost.
 */
enum tenure_loss_reason
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * The grant is held, was released, or is unknown.
   */
  TENURE_LOSS_REASON_NONE = 0,
  /**
   * The grant's TTL expired.
   */
  TENURE_LOSS_REASON_EXPIRED = 1,
  /**
   * The session expired.
   */
  TENURE_LOSS_REASON_SESSION_EXPIRED = 2,
  /**
   * The lock was released by force.
   */
  TENURE_LOSS_REASON_FORCED = 3,
  /**
   * The session or node was closed.
   */
  TENURE_LOSS_REASON_CLOSED = 4,
  /**
   * The node is poisoned.
   */
  TENURE_LOSS_REASON_POISONED = 5,
  /**
   * The holder did not release the lock by the deadline of a revocation request.
   */
  TENURE_LOSS_REASON_REVOKED = 6,
  /**
   * Another session took over the holder's session.
   */
  TENURE_LOSS_REASON_SUPERSEDED = 7,
  /**
   * The holder's node was declared lost.
   */
  TENURE_LOSS_REASON_NODE_LOST = 8,
  /**
   * The holder's clock is unreliable.
   */
  TENURE_LOSS_REASON_CLOCK = 9,
  /**
   * This process is a forked child of the holder.
   */
  TENURE_LOSS_REASON_FORKED = 10,
  /**
   * The machine was restored from a snapshot.
   */
  TENURE_LOSS_REASON_RESTORED = 11,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_loss_reason tenure_loss_reason;
#else
typedef int32_t tenure_loss_reason;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Options of a node. docs/reference/configuration.md lists the settings.
 */
typedef struct tenure_node_opts {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * Settings as `name = value` lines, at most 1 MiB. A line that starts with `#` is a comment.
   * tenure_config_read() returns those of a file.
   */
  tenure_bytes config;
  /**
   * Settings that are applied in order, after `config`.
   */
  const tenure_pair *settings;
  /**
   * Number of elements in `settings`.
   */
  size_t setting_count;
} tenure_node_opts;

/**
 * A node: in memory, durable, a cluster member or a client.
 */
typedef struct tenure_node {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_node;

/**
 * An event. It is valid, with everything that it points to, until the callback returns. Fields
 * that its kind does not set are zero or empty.
 */
typedef struct tenure_event {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * A #tenure_event_kind. Ignore unknown kinds.
   */
  int32_t kind;
  /**
   * Session ID.
   */
  uint64_t session;
  /**
   * Fencing token.
   */
  uint64_t token;
  /**
   * Remaining time in ms.
   */
  uint64_t remaining_ms;
  /**
   * Lock key.
   */
  tenure_bytes key;
  /**
   * Name of the gate or session.
   */
  tenure_bytes name;
  /**
   * Description or metadata.
   */
  tenure_bytes text;
  /**
   * The epoch that a gate event concerns.
   */
  uint64_t epoch;
  /**
   * Number of writes.
   */
  uint64_t count;
  /**
   * The #tenure_gate_phase after a gate event.
   */
  int32_t phase;
  /**
   * Why the gate rejects writes: a #tenure_reason.
   */
  int32_t reason;
  /**
   * A #tenure_loss_reason.
   */
  int32_t loss_reason;
  /**
   * Always 0.
   */
  uint32_t reserved;
} tenure_event;

/**
 * Receives events. The rules of #tenure_done_fn apply, except that this callback runs any number
 * of times.
 */
typedef void (*tenure_event_fn)(void *user, const struct tenure_event *event);

/**
 * Receives the result of an asynchronous operation.
 *
 * The callback runs exactly once, never inside the call that started the operation, and with no
 * library lock held. It runs on a library thread or, with the setting `delivery = fd`, inside
 * tenure_node_dispatch() and tenure_node_close(). `token` is 0 unless a lock was granted. `err` is
 * never NULL, and is valid until the callback returns.
 *
 * If a callback calls a blocking, close or dispatch function, that function returns
 * #TENURE_ERR_WOULD_DEADLOCK. A callback must not throw, call longjmp or exit its thread.
 */
typedef void (*tenure_done_fn)(void *user, int32_t status, uint64_t token, const tenure_error *err);

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Reads and checks a settings file, and returns its text for the `config` of #tenure_node_opts.
 * The library reads no environment variable, so the host chooses the file.
 *
 * @param path Path of the file, in UTF-8.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_IO; #TENURE_ERR_UNKNOWN_OPTION or #TENURE_ERR_INVALID_ARGUMENT, with the
 *   file and the line in the message. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. Waits for the disk. May be called from a callback.
 */
int32_t tenure_config_read(tenure_bytes path, char **out_text, size_t *out_len, tenure_error *err);

/**
 * Opens a node. It is in memory by default, and durable with the setting `data_dir`.
 *
 * Call it through the macro tenure_node_open(), which supplies the first argument.
 *
 * @param abi_version TENURE_ABI_VERSION.
 * @param opts Options, or NULL for the defaults.
 * @param out_node Receives the handle. Call tenure_node_close() and then tenure_node_free() on it.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_ABI_MISMATCH; #TENURE_ERR_UNKNOWN_OPTION; #TENURE_ERR_INVALID_ARGUMENT for
 *   invalid or conflicting settings; #TENURE_ERR_DATA_LOST, #TENURE_ERR_DATA_CORRUPT,
 *   #TENURE_ERR_DATA_FOREIGN, #TENURE_ERR_DATA_LOCKED or #TENURE_ERR_DATA_VERSION if the data
 *   directory is rejected. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_open_abi(uint32_t abi_version,
                             const struct tenure_node_opts *opts,
                             struct tenure_node *out_node,
                             tenure_error *err);

/**
 * Opens a client of a cluster. A client is not a member and stores nothing on disk, but supports
 * all node calls. This call does not wait for a connection. The first call that needs the cluster
 * waits instead.
 *
 * Call it through the macro tenure_connect(), which supplies the first argument.
 *
 * @param abi_version TENURE_ABI_VERSION.
 * @param addresses Member addresses, as `host:port,...`. One reachable member is enough.
 * @param opts Options, or NULL for the defaults. The options must not contain the setting
 *   `connect`.
 * @param out_node Receives the handle. Call tenure_node_close() and then tenure_node_free() on it.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_ABI_MISMATCH; #TENURE_ERR_UNKNOWN_OPTION. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_connect_abi(uint32_t abi_version,
                           tenure_bytes addresses,
                           const struct tenure_node_opts *opts,
                           struct tenure_node *out_node,
                           tenure_error *err);

/**
 * Waits until the node is usable. A cluster member or client needs a quorum and an open session.
 * Other nodes are usable immediately.
 *
 * @param node Node handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT; #TENURE_ERR_FORBIDDEN for a client without permissions;
 *   #TENURE_ERR_LIMIT if the client's session quota is exhausted; #TENURE_ERR_POISONED if the
 *   cluster rejected the member; #TENURE_ERR_REFUSED if it rejects the client. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_wait_ready(struct tenure_node node, uint64_t timeout_ms, tenure_error *err);

/**
 * Drains a node, so that closing it interrupts no work. Call it on SIGTERM, before
 * tenure_node_close(). It is the drain of `POST /health/drain`.
 *
 * The node starts no further job, and waits for those that are running. Its gates finish their
 * writes and give up their leases, and its primaries switch over. A Raft leader transfers its
 * leadership. Locks that the host has acquired stay held. The node remains drained after an error.
 *
 * @param node Node handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER. Choose more than the longest job.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT if work remains, which the message names; call again to keep
 *   waiting. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback or a task
 *   handler.
 */
int32_t tenure_node_drain(struct tenure_node node, uint64_t timeout_ms, tenure_error *err);

/**
 * Closes a node. Idempotent, and allowed on a poisoned node.
 *
 * Orchestrators close first. They get all of `timeout_ms` but 5 s, or all but 40 s if the node
 * stores replicas, and at least half. Next the gates are shut down, and then the sessions close as
 * in tenure_session_close(). Finally the threads exit and pending callbacks run. No callback runs
 * after this call returns, so it waits for a running callback even beyond `timeout_ms`. With
 * `delivery = fd`, callbacks run inside this call.
 *
 * @param node Node handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT if the node is closed but the sessions did not close in time, if a
 *   write or a task handler remains, or if the last writes of an `async` primary may be lost (see
 *   tenure_replica_close()). Otherwise #TENURE_OK or a common error. A lock that is still held is
 *   no error, and is not released; see docs/guides/locks.md.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_close(struct tenure_node node, uint64_t timeout_ms, tenure_error *err);

/**
 * Frees the handles of the node and its default session, without blocking. If the node is still
 * open, a library thread closes it, and its locks expire.
 *
 * @param node Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_node_free(struct tenure_node node);

/**
 * Pings the watchdog of every gate of the node. See tenure_gate_ping_watchdog().
 *
 * @param node Node handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_node_ping_watchdog(struct tenure_node node, tenure_error *err);

/**
 * Returns the node ID: the setting `node_id`, or a generated ID.
 *
 * @param node Node handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_node_id(struct tenure_node node,
                       char **out_text,
                       size_t *out_len,
                       tenure_error *err);

/**
 * Returns the value of a setting, or its default. A host that passes a user's settings file to
 * tenure_node_open() can use this to check, for example, that `connect` is set.
 *
 * @param node Node handle.
 * @param name Name of the setting. `engine`, which cannot be set, gives the field of that name in
 *   tenure_node_status(), such as `memory`.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNKNOWN_OPTION. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_node_setting(struct tenure_node node,
                            tenure_bytes name,
                            char **out_text,
                            size_t *out_len,
                            tenure_error *err);

/**
 * Returns the node's status as a JSON object. Also works on a closed or poisoned node.
 *
 * @param node Node handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_node_status(struct tenure_node node,
                           char **out_text,
                           size_t *out_len,
                           tenure_error *err);

/**
 * Subscribes to the node's lock, gate, routing and poisoning events.
 *
 * @param node Node handle.
 * @param on_event The callback.
 * @param user Passed to the callback. Must remain valid until tenure_node_unsubscribe() or
 *   tenure_node_close() returns.
 * @param out_subscription Receives the ID for tenure_node_unsubscribe(). May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_node_subscribe(struct tenure_node node,
                              tenure_event_fn on_event,
                              void *user,
                              uint64_t *out_subscription,
                              tenure_error *err);

/**
 * Cancels a subscription. The callback does not start again after this call returns.
 *
 * @param node Node handle.
 * @param subscription Subscription ID.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown ID. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Waits for the callback if another thread is
 *   running it, so two callbacks must not cancel each other's subscriptions.
 */
int32_t tenure_node_unsubscribe(struct tenure_node node, uint64_t subscription, tenure_error *err);

/**
 * Watches the holder of a lock, or of all locks under a prefix, without polling.
 *
 * The first events report the current state: #TENURE_EVENT_KIND_HELD or, for a single lock,
 * #TENURE_EVENT_KIND_FREED. Changes follow in order for each key. A slow host may miss
 * intermediate changes, but never the last one.
 *
 * @param node Node handle.
 * @param name A key or, with TENURE_WATCH_PREFIX, a possibly empty prefix.
 * @param flags 0 or TENURE_WATCH_PREFIX.
 * @param on_event The callback.
 * @param user Passed to the callback. Must remain valid until tenure_node_unwatch() or
 *   tenure_node_close() returns.
 * @param out_watch Receives the ID for tenure_node_unwatch(). May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_node_watch(struct tenure_node node,
                          tenure_bytes name,
                          uint32_t flags,
                          tenure_event_fn on_event,
                          void *user,
                          uint64_t *out_watch,
                          tenure_error *err);

/**
 * Cancels a watch. The callback does not start again after this call returns.
 *
 * @param node Node handle.
 * @param watch Watch ID.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown ID. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Waits for the callback if another thread is
 *   running it.
 */
int32_t tenure_node_unwatch(struct tenure_node node, uint64_t watch, tenure_error *err);

/**
 * Finishes a rolling upgrade: raises the ledger's feature level to that of the members, so that
 * the rules of their release apply. No member can be downgraded afterwards. Also works on a
 * durable node. Does nothing if the ledger has that level.
 *
 * @param node Node handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSUPPORTED if a member runs an older release than another;
 *   #TENURE_ERR_UNAVAILABLE if a member is offline. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_finish_upgrade(struct tenure_node node, tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

/** The defaults of #tenure_node_opts. */
#define TENURE_NODE_OPTS_INIT \
  {sizeof(tenure_node_opts), 0, {NULL, 0}, NULL, 0}

/** See tenure_node_open_abi(). */
#define tenure_node_open(...) \
  tenure_node_open_abi(TENURE_ABI_VERSION, __VA_ARGS__)

/** See tenure_connect_abi(). */
#define tenure_connect(...) \
  tenure_connect_abi(TENURE_ABI_VERSION, __VA_ARGS__)

#endif /* TENURE_NODE_H */
