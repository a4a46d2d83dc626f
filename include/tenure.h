/**
 * Tenure: leases, a write gate and distributed locks inside a database process.
 *
 * This file is generated from src/ffi by `make fix` and checked in. It is the contract;
 * docs/c-api.md is the guide.
 *
 * Handles. Objects are named by numbers, each in a struct of its own type, passed by value. A
 * handle that was never issued, was freed, or is of another type is answered with
 * #TENURE_BAD_HANDLE and is never dangerous. A handle can be freed while other threads are
 * inside calls on it. {0} names nothing; every free accepts it.
 *
 * Returns. Functions return a #tenure_status as int32_t: 0 success, 1-99 expected outcomes,
 * 100-199 the caller's mistake, 200-299 the environment, 900-999 a defect of the library. Ask
 * tenure_status_is() about numbers you do not know. Any function may return #TENURE_PANIC: a
 * defect was caught, and the node that it concerns is poisoned.
 *
 * Parameters. Inputs come first, then callbacks, then outputs (out_...), then err. Outputs are
 * written only on #TENURE_OK, with one exception: the size needed, on #TENURE_BUFFER_TOO_SMALL.
 * `err` may be NULL. Bytes and texts are lent for the call and copied. Text is written to the
 * caller's buffer, with a NUL at the end; (NULL, 0) asks for the size. Nothing has to be freed
 * with free(). Times are in milliseconds.
 *
 * Threads. Any function may be called from any thread at any time, unless it says otherwise. No
 * function is async-signal-safe.
 *
 * Callbacks take their `user` first. See #tenure_done for what they may do.
 *
 * fork(). In a forked child every call on a handle of the parent returns #TENURE_FORKED, gates
 * are closed, and frees do nothing. A child may open a node of its own. A program that
 * daemonises opens its node after the fork.
 *
 * Stack. A call needs at most 64 KiB of the calling thread's stack. Work that needs more runs on
 * a thread of its own.
 *
 * Descriptors. While a node is open, do not close descriptors that you have not opened, as
 * closefrom(3) does. A node with a data directory notices when it has lost its files: it is
 * poisoned, and writes nothing to the files that have got their numbers. The network connections
 * of members and clients cannot notice this.
 *
 * The library starts few threads, named tenure-*, with all signals blocked; it installs no
 * signal handlers, writes to none of the descriptors 0 to 2, keeps its own at 3 and above with
 * FD_CLOEXEC, and ends the process only when the setting gate.on_expiry asks for it.
 */


#ifndef TENURE_H
#define TENURE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/** Version of this header. Compare with tenure_version_number(). */
#define TENURE_VERSION_MAJOR 0
#define TENURE_VERSION_MINOR 1
#define TENURE_VERSION_PATCH 0
#define TENURE_VERSION_NUMBER \
  (TENURE_VERSION_MAJOR * 1000000 + TENURE_VERSION_MINOR * 1000 + TENURE_VERSION_PATCH)
#define TENURE_VERSION_STRING "0.1.0"

/** The defaults of #tenure_lock_opts: exclusive, 10 s, renewed by the library. */
#define TENURE_LOCK_OPTS_INIT \
  { sizeof(tenure_lock_opts), 0, TENURE_LOCK_MODE_EXCLUSIVE, 1, 1, 0, 10000, 0, { NULL, 0 }, \
    { 0, 0, 0, 0 } }

/** An empty #tenure_heartbeat, to start from. */
#define TENURE_HEARTBEAT_INIT { sizeof(tenure_heartbeat), 0, 0, 0, 0, { 0, 0, 0, 0 } }

/** A #tenure_heartbeat_reply for the library to fill in. */
#define TENURE_HEARTBEAT_REPLY_INIT { sizeof(tenure_heartbeat_reply), 0, 0, 0, 0, NULL }

/** A #tenure_gate_state for the library to fill in. */
#define TENURE_GATE_STATE_INIT \
  { sizeof(tenure_gate_state), 0, NULL, NULL, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0 }

/** A #tenure_task_info for the library to fill in. */
#define TENURE_TASK_INFO_INIT \
  { sizeof(tenure_task_info), 0, 0, 0, 0, 0, 0, { NULL, 0 }, { NULL, 0 }, { NULL, 0 }, \
    { NULL, 0 }, { NULL, 0 }, { NULL, 0 } }

/** A #tenure_lock_service without functions, to start from. */
#define TENURE_LOCK_SERVICE_INIT \
  { sizeof(tenure_lock_service), 0, 0, 0, 0, { NULL, 0 }, NULL, NULL, NULL, NULL, NULL, NULL, \
    NULL, { 0, 0, 0, 0 } }

/** A #tenure_shard_host without functions, to start from. */
#define TENURE_SHARD_HOST_INIT \
  { sizeof(tenure_shard_host), 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, \
    NULL, NULL, NULL, NULL, { 0, 0, 0, 0 } }

/** A #tenure_catalog_opts without functions, to start from. */
#define TENURE_CATALOG_OPTS_INIT \
  { sizeof(tenure_catalog_opts), 0, { NULL, 0 }, { NULL, 0 }, NULL, NULL, NULL, NULL, \
    { 0, 0, 0, 0 } }

/** An empty #tenure_catalog_step, to start from. */
#define TENURE_CATALOG_STEP_INIT \
  { 0, 0, { NULL, 0 }, { NULL, 0 }, { NULL, 0 }, { NULL, 0 }, { NULL, 0 }, { NULL, 0 }, 0, \
    { 0, 0, 0 } }

/** A #tenure_catalog_committed for the library to fill in. */
#define TENURE_CATALOG_COMMITTED_INIT { sizeof(tenure_catalog_committed), 0, { 0 }, { NULL, 0 } }

/** A #tenure_catalog_object for the library to fill in. */
#define TENURE_CATALOG_OBJECT_INIT \
  { sizeof(tenure_catalog_object), 0, 0, 0, 0, { NULL, 0 }, { NULL, 0 }, { NULL, 0 } }

/** The cell of a gate, which the inline functions of tenure_gate.h work on. */
struct tenure_gate_cell;

/** The shards of a node, which the inline functions of tenure_route.h work on. */
struct tenure_routes;

/** Makes a set of settings, and passes this header's ABI version. See tenure_config_new_abi(). */
#define tenure_config_new(out_config, err) \
  tenure_config_new_abi(TENURE_ABI_VERSION, (out_config), (err))


/**
 * A create does nothing if there is such an object, and another step if there is none. Without
 * this flag it is an error.
 */
#define TENURE_CATALOG_LENIENT 1

/**
 * A drop drops the children too. Without this flag they are an error.
 */
#define TENURE_CATALOG_CASCADE 2

/**
 * The same call, with the same arguments, may succeed later.
 */
#define TENURE_IS_RETRIABLE 1

/**
 * The operation may have taken effect although it did not report success.
 */
#define TENURE_IS_MAYBE_APPLIED 2

/**
 * The object cannot be used any more.
 */
#define TENURE_IS_FATAL 4

/**
 * Every grant has a fencing token, 1 to 2^63-1. It is larger than those of all earlier grants
 * of the key, and never the same as another key's.
 */
#define TENURE_LOCK_SERVICE_FENCING 1

/**
 * Callers that wait in `acquire`, on all nodes, get the lock in the order in which they came.
 */
#define TENURE_LOCK_SERVICE_FAIR 2

/**
 * `holder` is linearizable: its answer reflects every call that has returned before.
 */
#define TENURE_LOCK_SERVICE_LINEARIZABLE_READS 4

/**
 * Stands for a revision: the schedule may have any revision, or not exist yet.
 */
#define TENURE_ANY_REVISION UINT64_MAX

/**
 * Stands for an instant that never comes.
 */
#define TENURE_NEVER INT64_MAX

/**
 * Stands for a value that is not known.
 */
#define TENURE_UNKNOWN UINT64_MAX

/**
 * Flag of tenure_orchestrator_register(): the handler returns at once and keeps the task, which
 * ends with tenure_task_finish().
 */
#define TENURE_TASK_DEFERRED 1

/**
 * The session may take the lock again while it holds it; each grant has a token of its own.
 */
#define TENURE_LOCK_REENTRANT 1

/**
 * The caller renews the grant: it ends `ttl_ms` after it was given or last renewed. Otherwise the
 * library renews it for as long as the process runs.
 */
#define TENURE_LOCK_MANUAL 2

/**
 * Timeout that never runs out.
 */
#define TENURE_FOREVER UINT64_MAX

/**
 * Flag of tenure_node_watch(): watches all locks whose names begin with the given name.
 */
#define TENURE_WATCH_PREFIX 1

/**
 * The heartbeat carries a nonce.
 */
#define TENURE_HEARTBEAT_NONCE 1

/**
 * Size of a session's secret, in bytes.
 */
#define TENURE_SECRET_SIZE 16

/**
 * Version of the interface between header and library: it changes only when compiled programs
 * would break.
 */
#define TENURE_ABI_VERSION 2

/**
 * Result of a call. Ranges: 0 success, 1-99 expected outcomes, 100-199 usage errors, 200-299
 * environment errors, 900-999 library bugs. Handle an unknown code (from a newer library) by its
 * range and by `tenure_status_is()`.
 */
enum tenure_status
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * The call succeeded.
   */
  TENURE_OK = 0,
  /**
   * The lock is held by another owner, or a conflicting operation is in progress.
   */
  TENURE_BUSY = 1,
  /**
   * The operation timed out. If it was a lock request, the lock is not held.
   */
  TENURE_TIMEOUT = 2,
  /**
   * The token does not identify a current grant: the lock was never granted, was already
   * released, or was lost.
   */
  TENURE_NOT_HOLDER = 3,
  /**
   * The session or the lease has expired.
   */
  TENURE_EXPIRED = 4,
  /**
   * The fencing token or epoch is stale: a higher one has been seen.
   */
  TENURE_FENCED = 5,
  /**
   * The operation was cancelled before it took effect.
   */
  TENURE_CANCELLED = 6,
  /**
   * The gate rejected the write. The message and the gate's status give the reason.
   */
  TENURE_DENIED = 7,
  /**
   * The write outlasted its lease or epoch. It may have taken effect and must not be
   * acknowledged.
   */
  TENURE_UNCERTAIN = 8,
  /**
   * The previous holder lost the lock, and its lock-delay has not elapsed.
   */
  TENURE_LOCK_DELAY = 9,
  /**
   * The previous holder's lease may still be valid. The error gives the maximum time to wait.
   */
  TENURE_TOO_EARLY = 10,
  /**
   * The state was modified after the caller read it. Read it again before retrying.
   */
  TENURE_CONFLICT = 11,
  /**
   * The change would leave data with too few replicas or without a primary, or concurrent writes
   * could miss it. The message names what is affected.
   */
  TENURE_UNSAFE = 12,
  /**
   * An object with this name already exists.
   */
  TENURE_EXISTS = 13,
  /**
   * No object with this name exists.
   */
  TENURE_NOT_FOUND = 14,
  /**
   * The previous change to the object has not reached every host, or some hosts still use the
   * older version. The message names the hosts.
   */
  TENURE_NOT_CONVERGED = 15,
  /**
   * The object was modified after the transaction started. Restart the transaction.
   */
  TENURE_REPLACED = 16,
  /**
   * An argument is out of range, malformed or unexpectedly NULL. The message names the argument.
   */
  TENURE_INVALID_ARGUMENT = 100,
  /**
   * The call is not allowed in the current state. The message names the state.
   */
  TENURE_MISUSE = 101,
  /**
   * The call would deadlock, for example because it blocks inside a callback.
   */
  TENURE_WOULD_DEADLOCK = 102,
  /**
   * The object was opened before a fork and cannot be used in the child process.
   */
  TENURE_FORKED = 103,
  /**
   * The object has been closed.
   */
  TENURE_CLOSED = 104,
  /**
   * The caller's buffer is too small. The output parameter contains the required size.
   */
  TENURE_BUFFER_TOO_SMALL = 105,
  /**
   * The header and the library have different ABI versions.
   */
  TENURE_ABI_MISMATCH = 106,
  /**
   * The handle is invalid: it was never issued, has been freed, or has the wrong type.
   */
  TENURE_BAD_HANDLE = 107,
  /**
   * The setting does not exist. The message names it.
   */
  TENURE_UNKNOWN_OPTION = 108,
  /**
   * The node does not support the operation or option, for example because the host's lock
   * service lacks it. The message names the feature.
   */
  TENURE_UNSUPPORTED = 109,
  /**
   * The cluster's ACL does not allow this client to perform the operation. The message names the
   * missing permission.
   */
  TENURE_FORBIDDEN = 110,
  /**
   * An I/O operation failed. `os_errno` gives the cause.
   */
  TENURE_IO = 200,
  /**
   * Required data is missing from the data directory and is not recreated. The message names the
   * file.
   */
  TENURE_DATA_LOST = 201,
  /**
   * Stored data is malformed or fails its checksum. The message names the file.
   */
  TENURE_DATA_CORRUPT = 202,
  /**
   * The data directory belongs to another node or cluster. The message names the file.
   */
  TENURE_DATA_FOREIGN = 203,
  /**
   * The data directory is in use by another process, or by another node in this process.
   */
  TENURE_DATA_LOCKED = 204,
  /**
   * The data was written in a format version that this library cannot read.
   */
  TENURE_DATA_VERSION = 205,
  /**
   * A limit was reached. The message names the limit and its value.
   */
  TENURE_LIMIT = 206,
  /**
   * The service is temporarily unavailable, for example without a quorum. A retry may succeed.
   */
  TENURE_UNAVAILABLE = 207,
  /**
   * The connection was rejected because of a cluster mismatch, an unknown or removed node, a
   * replaced disk, a duplicate node, a certificate for another name, or an incompatible version.
   * The message gives the cause.
   */
  TENURE_REFUSED = 208,
  /**
   * The host's lock service threw an exception, panicked, returned an invalid response or
   * violated its contract. The message gives the cause.
   */
  TENURE_SERVICE_FAILED = 209,
  /**
   * A panic was caught inside the library. The object is now poisoned.
   */
  TENURE_PANIC = 900,
  /**
   * An internal invariant was violated. Please report this as a bug.
   */
  TENURE_INTERNAL = 901,
  /**
   * An earlier failure has disabled the object. It rejects all writes and all calls except
   * status and close.
   */
  TENURE_POISONED = 902,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_status tenure_status;
#else
typedef int32_t tenure_status;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Sharing mode of a lock.
 */
enum tenure_lock_mode
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * One holder.
   */
  TENURE_LOCK_MODE_EXCLUSIVE = 0,
  /**
   * Any number of shared holders, or one exclusive one.
   */
  TENURE_LOCK_MODE_SHARED = 1,
  /**
   * A semaphore: a grant takes `permits` of `permits_limit`. All users of one name state the
   * same limit.
   */
  TENURE_LOCK_MODE_PERMITS = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_lock_mode tenure_lock_mode;
#else
typedef int32_t tenure_lock_mode;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Kind of an event, with the fields that the event has.
 */
enum tenure_event_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * A grant will be lost soon unless a renewal succeeds: key, token, session, remaining_ms.
   */
  TENURE_EVENT_KIND_AT_RISK = 1,
  /**
   * A grant is lost: key, token, session; text says why. Sent once for each grant.
   */
  TENURE_EVENT_KIND_LOST = 2,
  /**
   * A gate changed: name is the gate's, text describes the change in a sentence.
   */
  TENURE_EVENT_KIND_GATE = 3,
  /**
   * The node is poisoned, text says why. Every call but status, close and free returns
   * #TENURE_POISONED.
   */
  TENURE_EVENT_KIND_POISONED = 4,
  /**
   * The holder of a grant is asked to give it back: key, token, session; name is that of the
   * session that asks, text its reason; remaining_ms is the time until the lock is taken
   * away, TENURE_FOREVER if never.
   */
  TENURE_EVENT_KIND_REVOKE_REQUESTED = 5,
  /**
   * A watched lock is held: key, token, session; name is that of the first holder's session,
   * text its metadata.
   */
  TENURE_EVENT_KIND_HELD = 6,
  /**
   * A watched lock is free, or in its lock-delay: key.
   */
  TENURE_EVENT_KIND_FREED = 7,
  /**
   * A move of shards was taken over or has ended: token is its number, name is "resumed",
   * "cleaned_up" or "aborted", text explains it.
   */
  TENURE_EVENT_KIND_SHARD_MOVE = 8,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_event_kind tenure_event_kind;
#else
typedef int32_t tenure_event_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Level of the log. Each level includes those before it.
 */
enum tenure_log_level
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Nothing.
   */
  TENURE_LOG_LEVEL_OFF = 0,
  /**
   * Failures that need attention.
   */
  TENURE_LOG_LEVEL_ERROR = 1,
  /**
   * Conditions that may become failures.
   */
  TENURE_LOG_LEVEL_WARN = 2,
  /**
   * Changes of state.
   */
  TENURE_LOG_LEVEL_INFO = 3,
  /**
   * Details that help to find a fault.
   */
  TENURE_LOG_LEVEL_DEBUG = 4,
  /**
   * Everything.
   */
  TENURE_LOG_LEVEL_TRACE = 5,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_log_level tenure_log_level;
#else
typedef int32_t tenure_log_level;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Reason for which a handler has to stop.
 */
enum tenure_stop
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * The handler need not stop.
   */
  TENURE_STOP_NO = 0,
  /**
   * The run was cancelled.
   */
  TENURE_STOP_CANCELLED = 1,
  /**
   * The task has reached its time limit.
   */
  TENURE_STOP_TIMED_OUT = 2,
  /**
   * The schedule's window closes.
   */
  TENURE_STOP_WINDOW_CLOSED = 3,
  /**
   * The attempt's lease is over: another attempt may run.
   */
  TENURE_STOP_LOST = 4,
  /**
   * The orchestrator closes.
   */
  TENURE_STOP_CLOSING = 5,
  /**
   * Another task of the run has failed, and the schedule halts the run in that case.
   */
  TENURE_STOP_HALTED = 6,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_stop tenure_stop;
#else
typedef int32_t tenure_stop;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Decision about a read at a member.
 */
enum tenure_read_decision
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * The member may answer now.
   */
  TENURE_READ_DECISION_SERVE = 0,
  /**
   * The member may answer once it has applied the position.
   */
  TENURE_READ_DECISION_WAIT = 1,
  /**
   * No answer of the leader is recent enough: ask it, or wait for the next one.
   */
  TENURE_READ_DECISION_ASK = 2,
  /**
   * The leader has to answer.
   */
  TENURE_READ_DECISION_FORWARD = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_read_decision tenure_read_decision;
#else
typedef int32_t tenure_read_decision;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * State of a peer.
 */
enum tenure_peer_state
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * None yet: the first change of a peer has no old state.
   */
  TENURE_PEER_STATE_NONE = 0,
  /**
   * It answers.
   */
  TENURE_PEER_STATE_ALIVE = 1,
  /**
   * It did not answer, and can still refute that.
   */
  TENURE_PEER_STATE_SUSPECT = 2,
  /**
   * It did not answer for long, or its session has run out.
   */
  TENURE_PEER_STATE_DEAD = 3,
  /**
   * It has left, or its session was closed.
   */
  TENURE_PEER_STATE_LEFT = 4,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_peer_state tenure_peer_state;
#else
typedef int32_t tenure_peer_state;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Change of the keys that seal the datagrams of gossip.
 */
enum tenure_gossip_key
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Adds a new key, with which datagrams can be opened from now on.
   */
  TENURE_GOSSIP_KEY_INSTALL = 1,
  /**
   * Seals datagrams with this key from now on.
   */
  TENURE_GOSSIP_KEY_USE = 2,
  /**
   * Removes this key.
   */
  TENURE_GOSSIP_KEY_REMOVE = 3,
  /**
   * Adds a new key, uses it after a minute, and removes the former ones after a day.
   */
  TENURE_GOSSIP_KEY_ROTATE = 4,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_gossip_key tenure_gossip_key;
#else
typedef int32_t tenure_gossip_key;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Action of a step, and of an effect.
 */
enum tenure_catalog_action
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Creates an object.
   */
  TENURE_CATALOG_ACTION_CREATE = 1,
  /**
   * Gives it another definition. An effect may also give it another name.
   */
  TENURE_CATALOG_ACTION_ALTER = 2,
  /**
   * Gives it another name. No effect has this action.
   */
  TENURE_CATALOG_ACTION_RENAME = 3,
  /**
   * Drops it.
   */
  TENURE_CATALOG_ACTION_DROP = 4,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_catalog_action tenure_catalog_action;
#else
typedef int32_t tenure_catalog_action;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * A session: an identity that holds locks and loses them all when it is not renewed. 0 names none.
 * Any thread may use it.
 */
typedef struct tenure_session {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_session;

/**
 * Bytes that the caller lends for the duration of the call: a key, a name, a text. `{NULL, 0}`
 * stands for an empty one. Text is UTF-8 and need not end in a NUL.
 */
typedef struct tenure_bytes {
  /**
   * First byte; may be NULL only when `len` is 0.
   */
  const void *ptr;
  /**
   * Number of bytes.
   */
  size_t len;
} tenure_bytes;

/**
 * Options of a lock. Start from TENURE_LOCK_OPTS_INIT; a NULL pointer stands for these
 * defaults.
 */
typedef struct tenure_lock_opts {
  /**
   * sizeof(tenure_lock_opts) of the header that the caller was compiled with.
   */
  uint32_t struct_size;
  /**
   * TENURE_LOCK_REENTRANT, TENURE_LOCK_MANUAL. Others are refused.
   */
  uint32_t flags;
  /**
   * A #tenure_lock_mode.
   */
  int32_t mode;
  /**
   * Permits taken, at least 1. For #TENURE_LOCK_MODE_PERMITS only.
   */
  uint32_t permits;
  /**
   * Number of permits in all. For #TENURE_LOCK_MODE_PERMITS only.
   */
  uint32_t permits_limit;
  /**
   * 0.
   */
  uint32_t reserved0;
  /**
   * Time for which the grant outlives its last renewal, in ms: 100 to 86400000.
   */
  uint64_t ttl_ms;
  /**
   * Time for which the lock is granted to nobody else after this grant was lost, in ms: at
   * most 3600000. It does not count after a release.
   */
  uint64_t lock_delay_ms;
  /**
   * Metadata that others see with the holder; at most 1024 bytes.
   */
  struct tenure_bytes metadata;
  /**
   * 0.
   */
  uint64_t reserved[4];
} tenure_lock_opts;

/**
 * Description of an error, in the caller's own memory: there is nothing to free, and no other
 * call changes it. It need not be initialised. Every call that takes one accepts NULL. After
 * success `status` is #TENURE_OK and `message` is empty.
 */
typedef struct tenure_error {
  /**
   * 256, written by the library. This struct never changes.
   */
  uint32_t struct_size;
  /**
   * The same status as the call returned.
   */
  int32_t status;
  /**
   * Properties of the status: TENURE_IS_RETRIABLE, TENURE_IS_MAYBE_APPLIED, TENURE_IS_FATAL.
   */
  uint32_t flags;
  /**
   * errno of the system call that failed, or 0.
   */
  int32_t os_errno;
  /**
   * Fencing token or epoch that the error is about, for example the holder's with
   * #TENURE_BUSY; or 0.
   */
  uint64_t token;
  /**
   * Time after which the same call can succeed, in ms, if it is known (#TENURE_TOO_EARLY);
   * or 0.
   */
  uint64_t retry_after_ms;
  /**
   * 0.
   */
  uint64_t reserved;
  /**
   * One sentence that names the argument, file, key or limit concerned. Always ends in a NUL,
   * cut at a whole character.
   */
  char message[216];
} tenure_error;

/**
 * Receives the result of an operation that was started with a callback.
 *
 * The callback is called exactly once, never inside the call that started the operation, and
 * with no lock of the library held. It runs on the library's delivery thread, or, when the
 * node's setting `delivery` is `fd`, inside tenure_node_dispatch() and tenure_node_close().
 * `token` is 0 unless a lock was granted. `err` is never NULL, and valid only until the
 * callback returns. The callback may call any function that does not wait; a function that
 * waits, closes or dispatches returns #TENURE_WOULD_DEADLOCK in it. It must not longjmp or end
 * its thread. An exception that leaves it is caught and logged.
 */
typedef void (*tenure_done)(void *user,
                            int32_t status,
                            uint64_t token,
                            const struct tenure_error *err);

/**
 * A node, in memory or, with a data directory, durable. 0 names none. Any thread may use it.
 */
typedef struct tenure_node {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_node;

/**
 * Effect of a batch on one object. Its size never changes.
 */
typedef struct tenure_catalog_effect {
  /**
   * A #tenure_catalog_action.
   */
  int32_t action;
  /**
   * 0.
   */
  uint32_t reserved0;
  /**
   * Number of the object, never used again.
   */
  uint64_t id;
  /**
   * For a create: number of the parent; 0 for none.
   */
  uint64_t parent;
  /**
   * Version of the object, from 1; 0 for a drop.
   */
  uint64_t version;
  /**
   * Kind of the object.
   */
  struct tenure_bytes kind;
  /**
   * Its name, after the effect.
   */
  struct tenure_bytes name;
  /**
   * For an alter: the name before; empty if it has not changed.
   */
  struct tenure_bytes former_name;
  /**
   * For a create and an alter: the definition. `ptr` is NULL if it has not changed.
   */
  struct tenure_bytes payload;
  /**
   * 0.
   */
  uint64_t reserved[2];
} tenure_catalog_effect;

/**
 * Effects that a host applies together. The library's, and valid until the callback returns.
 */
typedef struct tenure_catalog_batch {
  /**
   * Size of this struct in the library; fields beyond it do not exist.
   */
  uint32_t struct_size;
  /**
   * 1 if the batch creates all objects that there are, and the host has to drop what it has
   * before; else 0.
   */
  int32_t is_reset;
  /**
   * Position of the host after the batch, 24 bytes. Store it with the effects, in one
   * transaction.
   */
  struct tenure_bytes position;
  /**
   * The effects, in order: parents are created before their children, and dropped after them.
   */
  const struct tenure_catalog_effect *effects;
  /**
   * Number of effects; may be 0.
   */
  size_t effect_count;
} tenure_catalog_batch;

/**
 * Applies a batch. Returns #TENURE_OK once the effects and the position are durable, both or
 * neither. Any other number does not refuse the batch: it comes again, in 0.1 s at first and up to
 * 10 s later, and operators see err->message, which is empty at first.
 *
 * The function is called on a thread of the library, named tenure-catalog, one call at a time. A
 * function of the library that waits returns #TENURE_WOULD_DEADLOCK in it. It must not longjmp or
 * end its thread. An exception counts as #TENURE_SERVICE_FAILED.
 */
typedef int32_t (*tenure_catalog_apply_fn)(void *user,
                                           const struct tenure_catalog_batch *batch,
                                           struct tenure_error *err);

/**
 * Step of a change. Start from TENURE_CATALOG_STEP_INIT. Its size never changes.
 */
typedef struct tenure_catalog_step {
  /**
   * A #tenure_catalog_action.
   */
  int32_t action;
  /**
   * TENURE_CATALOG_LENIENT, TENURE_CATALOG_CASCADE. Others are refused.
   */
  uint32_t flags;
  /**
   * Kind of the object, such as `collection`: 1 to 32 of the letters a to z and `_`.
   */
  struct tenure_bytes kind;
  /**
   * Its name, 1 to 255 bytes.
   */
  struct tenure_bytes name;
  /**
   * For a create: kind of the parent; empty for any.
   */
  struct tenure_bytes parent_kind;
  /**
   * For a create: name of the parent; empty for none.
   */
  struct tenure_bytes parent;
  /**
   * For a create and an alter: the definition, at most 64 KiB.
   */
  struct tenure_bytes payload;
  /**
   * For a rename: the new name.
   */
  struct tenure_bytes new_name;
  /**
   * For an alter and a rename: version that the object has to have; 0 for any.
   */
  uint64_t expected;
  /**
   * 0.
   */
  uint64_t reserved[3];
} tenure_catalog_step;

/**
 * Checks the steps of a change before they are sent. With any other number than #TENURE_OK nothing
 * is committed, and whoever commits gets that status with err->message.
 *
 * Each change is checked by one host: by that of the process that begins it or takes it from a
 * client, else by that of another member. This holds for statements such as `CREATE COLLECTION` too.
 * Hosts in clients are asked only about changes of their own process. Without an answer within the
 * setting `request_timeout_ms` the change fails with #TENURE_UNAVAILABLE.
 *
 * The function is called on the thread that commits for changes that were begun with this catalog,
 * and on threads of the library, named tenure-check, for others: up to 16 at once, perhaps twice
 * for one change. A function of the library that waits returns #TENURE_WOULD_DEADLOCK in it. It must
 * not longjmp or end its thread. An exception counts as #TENURE_SERVICE_FAILED.
 */
typedef int32_t (*tenure_catalog_check_fn)(void *user,
                                           const struct tenure_catalog_step *steps,
                                           size_t step_count,
                                           struct tenure_error *err);

/**
 * Options and functions of a host of the catalog. Start from TENURE_CATALOG_OPTS_INIT.
 */
typedef struct tenure_catalog_opts {
  /**
   * sizeof(tenure_catalog_opts) of the header that the caller was compiled with.
   */
  uint32_t struct_size;
  /**
   * 0.
   */
  uint32_t reserved0;
  /**
   * Position that the host has stored; empty for a host without data.
   */
  struct tenure_bytes position;
  /**
   * Kinds of objects that the host knows, such as `collection,index`. No others can be created
   * while it runs.
   */
  struct tenure_bytes kinds;
  /**
   * Passed to every function.
   */
  void *user;
  /**
   * Applies a batch. Required.
   */
  tenure_catalog_apply_fn apply_batch;
  /**
   * Checks steps. May be NULL.
   */
  tenure_catalog_check_fn check_batch;
  /**
   * Called once with `user`, on any thread, when the host is no longer used and its last call
   * has returned. Not called when the library has refused the host, nor in a forked child. May
   * be NULL.
   */
  void (*free)(void *user);
  /**
   * 0.
   */
  uint64_t reserved[4];
} tenure_catalog_opts;

/**
 * The catalog of a node, as its host uses it. 0 names none. Any thread may use it.
 */
typedef struct tenure_catalog {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_catalog;

/**
 * Steps that are committed together. 0 names none. One thread at a time may use it.
 */
typedef struct tenure_catalog_change {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_catalog_change;

/**
 * A change that has happened. Start from TENURE_CATALOG_COMMITTED_INIT.
 */
typedef struct tenure_catalog_committed {
  /**
   * sizeof(tenure_catalog_committed), set before the call.
   */
  uint32_t struct_size;
  /**
   * 1 if all hosts have applied the change, and no transaction uses a version before it; else 0.
   */
  int32_t is_settled;
  /**
   * Position of a host that has applied the change.
   */
  uint8_t position[24];
  /**
   * Names of the hosts for which it has not settled, separated by newlines. Valid until the
   * change is committed again or freed.
   */
  struct tenure_bytes waits_for;
} tenure_catalog_committed;

/**
 * Lease of one transaction on the objects that it reads. 0 names none. Any thread may use it.
 */
typedef struct tenure_catalog_lease {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_catalog_lease;

/**
 * Object as a lease sees it. Start from TENURE_CATALOG_OBJECT_INIT. What the fields point to is
 * the library's, and valid until the lease ends.
 */
typedef struct tenure_catalog_object {
  /**
   * sizeof(tenure_catalog_object), set before the call.
   */
  uint32_t struct_size;
  /**
   * 0.
   */
  uint32_t reserved0;
  /**
   * Number of the object, never used again.
   */
  uint64_t id;
  /**
   * Number of its parent; 0 for none.
   */
  uint64_t parent;
  /**
   * Version, from 1. That of a parent also rises with each change of its children.
   */
  uint64_t version;
  /**
   * Kind of the object.
   */
  struct tenure_bytes kind;
  /**
   * Its name.
   */
  struct tenure_bytes name;
  /**
   * Definition in the form of the host.
   */
  struct tenure_bytes payload;
} tenure_catalog_object;

/**
 * A set of settings, see docs/configuration.md. 0 names none. Only one thread at a time may fill
 * one in.
 */
typedef struct tenure_config {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_config;

/**
 * An event. The struct and all that it points to are the library's, and valid until the
 * callback returns.
 */
typedef struct tenure_event {
  /**
   * Size of this struct in the library; fields beyond it do not exist.
   */
  uint32_t struct_size;
  /**
   * A #tenure_event_kind; ignore those you do not know.
   */
  int32_t kind;
  /**
   * The session's number, or 0.
   */
  uint64_t session;
  /**
   * A fencing token or an epoch, or 0.
   */
  uint64_t token;
  /**
   * Remaining time, in ms, or 0.
   */
  uint64_t remaining_ms;
  /**
   * The lock, or empty.
   */
  struct tenure_bytes key;
  /**
   * Name of the gate or the session, or empty.
   */
  struct tenure_bytes name;
  /**
   * Description of the event, as a word or a sentence, or empty.
   */
  struct tenure_bytes text;
} tenure_event;

/**
 * Receives events. Same rules as #tenure_done, except that it is called any number of times.
 */
typedef void (*tenure_event_fn)(void *user, const struct tenure_event *event);

/**
 * A record of the highest epoch at a resource, with a checksum. Store it as it is.
 */
typedef struct tenure_epoch_record {
  /**
   * Opaque; the same on every machine.
   */
  uint8_t bytes[24];
} tenure_epoch_record;

/**
 * A fence: a file with the highest epoch of each resource. 0 names none. Any thread may use it.
 */
typedef struct tenure_epoch_fence {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_epoch_fence;

/**
 * A write that an epoch fence has let begin. 0 names none. Any thread may free it.
 */
typedef struct tenure_epoch_pass {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_epoch_pass;

/**
 * A write gate. 0 names none. Any thread may use it.
 */
typedef struct tenure_gate {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_gate;

/**
 * A heartbeat, by which a controller grants or renews a gate's lease. Start from
 * TENURE_HEARTBEAT_INIT.
 */
typedef struct tenure_heartbeat {
  /**
   * sizeof(tenure_heartbeat) of the header that the caller was compiled with.
   */
  uint32_t struct_size;
  /**
   * TENURE_HEARTBEAT_NONCE, or 0. Others are refused.
   */
  uint32_t flags;
  /**
   * Epoch of the lease: a new holder needs a higher one than the last.
   */
  uint64_t epoch;
  /**
   * Length of the lease in ms, counted from when the nonce was made. Without a nonce, which
   * only the weaker mode `gate.trust_receipt` allows, it is counted from now.
   */
  uint64_t ttl_ms;
  /**
   * A nonce of this gate's, with TENURE_HEARTBEAT_NONCE.
   */
  uint64_t nonce;
  /**
   * 0.
   */
  uint64_t reserved[4];
} tenure_heartbeat;

/**
 * The answer to a heartbeat. Start from TENURE_HEARTBEAT_REPLY_INIT: `struct_size` says how much
 * may be written.
 */
typedef struct tenure_heartbeat_reply {
  /**
   * Before the call: sizeof(tenure_heartbeat_reply). After it: the number of bytes written.
   */
  uint32_t struct_size;
  /**
   * 1 when the lease was granted or renewed, else 0.
   */
  int32_t accepted;
  /**
   * The lease's epoch, or the highest one known where there is no lease.
   */
  uint64_t epoch;
  /**
   * Time until the lease ends, in ms; 0 without a lease.
   */
  uint64_t remaining_ms;
  /**
   * Nonce for the next heartbeat, whose lease will count from now.
   */
  uint64_t next_nonce;
  /**
   * Reason for which the heartbeat was not accepted: "no_nonce", "unknown_nonce", "expired",
   * "draining" or "host_silent"; otherwise "". Static, never NULL.
   */
  const char *reason;
} tenure_heartbeat_reply;

/**
 * A gate's state and counts. The counts begin when the gate is opened. Start from
 * TENURE_GATE_STATE_INIT: `struct_size` says how much may be written.
 */
typedef struct tenure_gate_state {
  /**
   * Before the call: sizeof(tenure_gate_state). After it: the number of bytes written.
   */
  uint32_t struct_size;
  /**
   * Reason for which the gate is not open: TENURE_GATE_EXPIRED, ... of tenure_gate.h; 0 while
   * it is open.
   */
  int32_t reason;
  /**
   * "open", "draining" or "closed". Static.
   */
  const char *phase;
  /**
   * Mode, which says what a closed gate does: "disabled", "log-only" or "block-write".
   * Static.
   */
  const char *mode;
  /**
   * Epoch of the lease; 0 when there never was one.
   */
  uint64_t epoch;
  /**
   * Highest epoch seen, of any node.
   */
  uint64_t epoch_seen;
  /**
   * Time until the lease ends, in ms; 0 without a lease.
   */
  uint64_t remaining_ms;
  /**
   * Leases granted, each of which has opened the gate.
   */
  uint64_t grants;
  /**
   * Renewals of leases.
   */
  uint64_t renewals;
  /**
   * Leases lost.
   */
  uint64_t losses;
  /**
   * Permits given.
   */
  uint64_t permits;
  /**
   * Permits not finished yet.
   */
  uint64_t in_flight;
  /**
   * Writes refused, for any reason.
   */
  uint64_t refused;
  /**
   * Writes that the mode "log-only" has let pass.
   */
  uint64_t passed;
  /**
   * Writes that finished without a provably valid lease.
   */
  uint64_t uncertain;
} tenure_gate_state;

/**
 * A granter of offices. 0 names none. Any thread may use it.
 */
typedef struct tenure_granter {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_granter;

/**
 * The holder of a lock, as a lock service reports it.
 */
typedef struct tenure_lock_holder {
  /**
   * sizeof(tenure_lock_holder) of the library, which sets it before the call.
   */
  uint32_t struct_size;
  /**
   * 0.
   */
  uint32_t reserved0;
  /**
   * The holder's token. Set to 0 before the call, which stands for "not known".
   */
  uint64_t token;
  /**
   * Time until the grant ends, in ms. Set to TENURE_FOREVER before the call, which stands for
   * "not known".
   */
  uint64_t remaining_ms;
  /**
   * The holder's node id, 1 to 64 characters, ended by a NUL.
   */
  char node[72];
} tenure_lock_holder;

/**
 * A lock service that the host provides. Start from TENURE_LOCK_SERVICE_INIT. The library
 * copies the struct. docs/plug-ins.md explains each part.
 *
 * The functions are called on threads of the library, with all signals blocked and 2 MiB of
 * stack. Several calls may run at once, but for one key never two of try_acquire, acquire,
 * renew and release, with one exception: a call that takes longer than its timeout_ms is given
 * up, and may go on beside the next one. Its thread is left to it, and a grant that it still
 * gets is released. An exception counts as a failure. The functions must not longjmp, end their
 * thread or close the node. `key` and `err` are valid until the function returns.
 *
 * Each function returns a #tenure_status: #TENURE_OK; a status named at the function;
 * #TENURE_UNAVAILABLE when the answer cannot be known, and the library tries again; or another
 * status, which is passed on to the caller of the node. A number that is no status counts as
 * #TENURE_SERVICE_FAILED. The function may write a text to err->message, which is empty at
 * first; the library ignores the rest of *err.
 */
typedef struct tenure_lock_service {
  /**
   * sizeof(tenure_lock_service) of the header that the caller was compiled with.
   */
  uint32_t struct_size;
  /**
   * Any of the TENURE_LOCK_SERVICE_... flags. Unknown flags are refused.
   */
  uint32_t capabilities;
  /**
   * The service's ttl is a multiple of this, in ms; the library rounds up to it. 0 stands for 1.
   */
  uint64_t ttl_granularity_ms;
  /**
   * The shortest ttl that the service accepts, in ms; the library asks for at least this.
   */
  uint64_t ttl_min_ms;
  /**
   * The longest ttl that the service accepts, in ms; 0 stands for a day.
   */
  uint64_t ttl_max_ms;
  /**
   * The name under which the service knows this node: 1 to 64 printable ASCII characters.
   */
  struct tenure_bytes node_id;
  /**
   * Passed to every function.
   */
  void *user;
  /**
   * Takes the lock for ttl_ms if it is free. #TENURE_OK: *out_token is the grant's token, 0
   * without fencing. #TENURE_BUSY: the lock is not free; *out_token is the holder's token, or
   * stays 0. Required.
   */
  int32_t (*try_acquire)(void *user,
                         struct tenure_bytes key,
                         uint64_t ttl_ms,
                         uint64_t timeout_ms,
                         uint64_t *out_token,
                         struct tenure_error *err);
  /**
   * Releases the lock. If `token` is not the current grant's, it does nothing and returns
   * #TENURE_NOT_HOLDER. Required.
   */
  int32_t (*release)(void *user,
                     struct tenure_bytes key,
                     uint64_t token,
                     uint64_t timeout_ms,
                     struct tenure_error *err);
  /**
   * Gets the holder of the lock. #TENURE_NOT_HOLDER: the lock is free. Required.
   */
  int32_t (*holder)(void *user,
                    struct tenure_bytes key,
                    uint64_t timeout_ms,
                    struct tenure_lock_holder *out_holder,
                    struct tenure_error *err);
  /**
   * Extends the grant to ttl_ms from now. If `token` is not the current grant's, it does
   * nothing and returns #TENURE_NOT_HOLDER. NULL: grants are not renewed.
   */
  int32_t (*renew)(void *user,
                   struct tenure_bytes key,
                   uint64_t token,
                   uint64_t ttl_ms,
                   uint64_t timeout_ms,
                   struct tenure_error *err);
  /**
   * As try_acquire, but waits for the lock for at most wait_ms. NULL: the library calls
   * try_acquire again and again.
   */
  int32_t (*acquire)(void *user,
                     struct tenure_bytes key,
                     uint64_t ttl_ms,
                     uint64_t wait_ms,
                     uint64_t *out_token,
                     struct tenure_error *err);
  /**
   * Called once with `user`, on any thread, when the service is no longer used and its last
   * call has returned. Not called when the library has refused the service, nor in a forked
   * child. May be NULL.
   */
  void (*free)(void *user);
  /**
   * 0.
   */
  uint64_t reserved[4];
} tenure_lock_service;

/**
 * Receives log lines, one at a time, on a thread of the library that holds no lock. `target`
 * names the part of the library. `message` has no line end. Both are valid until the callback
 * returns. The callback may be slow: when more than 1024 lines wait, further ones are dropped,
 * and their number is logged. Otherwise the rules of #tenure_done hold.
 */
typedef void (*tenure_log_fn)(void *user,
                              int32_t level,
                              struct tenure_bytes target,
                              struct tenure_bytes message);

/**
 * An orchestrator. 0 names none. Any thread may use it.
 */
typedef struct tenure_orchestrator {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_orchestrator;

/**
 * Decides whether a run of a schedule may begin on this node. Returns #TENURE_OK if it may. Any
 * other number refuses the run; the function may then write the reason to err->message, which
 * is empty at first. `target` is empty for a singleton. The function is called on threads of
 * the library, several calls at a time. A call that takes longer than 5 s, or throws, refuses
 * the run. The function must not longjmp, end its thread or close the orchestrator. The texts
 * are valid until it returns.
 */
typedef int32_t (*tenure_run_gate_fn)(void *user,
                                      struct tenure_bytes schedule,
                                      struct tenure_bytes target,
                                      struct tenure_error *err);

/**
 * Adds one shard, with the names of its nodes, to the answer of a #tenure_topology_fn. The
 * library passes this function to the topology function; it is valid until that one returns.
 * Returns #TENURE_OK, or #TENURE_INVALID_ARGUMENT: then the whole answer counts as a failure.
 */
typedef int32_t (*tenure_shard_fn)(void *shards,
                                   struct tenure_bytes shard,
                                   const struct tenure_bytes *nodes,
                                   size_t count);

/**
 * Lists the shards of a schedule: calls `add` with `shards` once for each of them. Returns
 * #TENURE_OK, or any other number when the shards are not known; the function may then write
 * the reason to err->message, which is empty at first. The function is called on a thread of
 * the library. An exception is a failure. The function must not longjmp, end its thread or
 * close the orchestrator.
 */
typedef int32_t (*tenure_topology_fn)(void *user,
                                      struct tenure_bytes schedule,
                                      tenure_shard_fn add,
                                      void *shards,
                                      struct tenure_error *err);

/**
 * A change of a peer. The struct and all that it points to are the library's, and valid until the
 * callback returns.
 */
typedef struct tenure_peer_change {
  /**
   * Size of this struct in the library; fields beyond it do not exist.
   */
  uint32_t struct_size;
  /**
   * The #tenure_peer_state that the callback was told last.
   */
  int32_t old;
  /**
   * The #tenure_peer_state from now on.
   */
  int32_t now;
  /**
   * Number that grows with each life of the peer, and whenever it refutes a suspicion.
   */
  uint64_t incarnation;
  /**
   * Name of the peer's node.
   */
  struct tenure_bytes node;
} tenure_peer_change;

/**
 * Receives changes of peers. Same rules as #tenure_done, except that it is called any number of
 * times.
 */
typedef void (*tenure_peer_fn)(void *user, const struct tenure_peer_change *change);

/**
 * The shards of a node. 0 names none. Any thread may use it.
 */
typedef struct tenure_shards {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_shards;

/**
 * A read that has begun, from tenure_reads_begin().
 */
typedef struct tenure_read {
  /**
   * Opaque.
   */
  uint64_t began_us;
  /**
   * Opaque.
   */
  uint64_t bound_us;
} tenure_read;

/**
 * Consecutive shards.
 */
typedef struct tenure_shard_run {
  /**
   * The first shard.
   */
  uint32_t first;
  /**
   * The last shard, which is included.
   */
  uint32_t last;
} tenure_shard_run;

/**
 * A copy of shards from one group to another. The library's, and valid until the callback returns.
 */
typedef struct tenure_shard_copy {
  /**
   * Size of this struct in the library; fields beyond it do not exist.
   */
  uint32_t struct_size;
  /**
   * 0.
   */
  uint32_t reserved0;
  /**
   * Number of the move. Later moves have larger numbers.
   */
  uint64_t id;
  /**
   * The shards: `run_count` runs, sorted, at least one.
   */
  const struct tenure_shard_run *runs;
  /**
   * Number of runs, at most 64.
   */
  size_t run_count;
  /**
   * Group that gives the shards. This node leads it.
   */
  struct tenure_bytes from;
  /**
   * Office of this node. Send it with each batch: the target passes it to
   * tenure_shards_may_copy().
   */
  uint64_t epoch;
  /**
   * Group that gets the shards.
   */
  struct tenure_bytes to;
  /**
   * Node that leads that group.
   */
  struct tenure_bytes target;
  /**
   * Address at which clients of the host reach that node.
   */
  struct tenure_bytes address;
  /**
   * Office of that node.
   */
  uint64_t target_epoch;
} tenure_shard_copy;

/**
 * Progress of a copy, for the host to fill in. All fields are 0 at first.
 */
typedef struct tenure_copy_progress {
  /**
   * sizeof(tenure_copy_progress) of the library, which sets it before the call.
   */
  uint32_t struct_size;
  /**
   * 1 if the target answers, else 0.
   */
  int32_t reachable;
  /**
   * Bytes that have been copied.
   */
  uint64_t done;
  /**
   * Bytes that are to be copied, as far as the host knows.
   */
  uint64_t total;
  /**
   * Bytes that are not at the target yet, those of the snapshot included.
   */
  uint64_t lag;
} tenure_copy_progress;

/**
 * Load of a node, for the host to fill in. All values are TENURE_UNKNOWN at first.
 */
typedef struct tenure_node_load {
  /**
   * sizeof(tenure_node_load) of the library, which sets it before the call.
   */
  uint32_t struct_size;
  /**
   * 0.
   */
  uint32_t reserved0;
  /**
   * Use of its processors, in thousandths.
   */
  uint64_t cpu;
  /**
   * Time within which 95 % of the requests are answered, us.
   */
  uint64_t p95_us;
  /**
   * Bytes of all its data.
   */
  uint64_t bytes;
} tenure_node_load;

/**
 * Adds the load of one shard to the answer of `load`: bytes of its data, and requests per second.
 * The library passes this function to the host; it is valid until `load` returns. Returns
 * #TENURE_OK, or #TENURE_LIMIT for more than 1048576 shards.
 */
typedef int32_t (*tenure_shard_load_fn)(void *loads,
                                        uint32_t shard,
                                        uint64_t bytes,
                                        uint64_t requests);

/**
 * A host that keeps the data of shards, and replicates them in its groups. Start from
 * TENURE_SHARD_HOST_INIT. The library copies the struct. All functions but `load` and `free` are
 * required.
 *
 * The functions are called on threads of the library, named tenure-move, with all signals blocked,
 * 2 MiB of stack, and no lock of the library held. There is one call at a time for each move, and
 * one for each group; `position` and `acked` may come beside them. The functions may call the
 * library, but must not close the node or its shards. They must not longjmp or end their thread.
 * What the arguments point to is valid until the function returns.
 *
 * Each function returns a #tenure_status: #TENURE_OK; #TENURE_TIMEOUT for "not yet", and the call
 * comes again; or another one for a failure. Then the call comes again too, and after several
 * failures a move is given up. A call may come again after a crash, and has to do no harm then.
 * An exception, and a number that is no status, count as #TENURE_SERVICE_FAILED. The function may
 * write the reason to err->message, which is empty at first; the library ignores the rest of *err.
 */
typedef struct tenure_shard_host {
  /**
   * sizeof(tenure_shard_host) of the header that the caller was compiled with.
   */
  uint32_t struct_size;
  /**
   * 0.
   */
  uint32_t reserved0;
  /**
   * Passed to every function.
   */
  void *user;
  /**
   * Begins to replicate a group from its leader, drops what the leader's log lacks, and returns
   * at once. Refuses offices below the highest one seen. `address` is that at which clients of
   * the host reach the leader.
   */
  int32_t (*follow)(void *user,
                    struct tenure_bytes group,
                    struct tenure_bytes leader,
                    struct tenure_bytes address,
                    uint64_t epoch,
                    struct tenure_error *err);
  /**
   * Prepares to lead: applies everything that was received, and returns once all members that
   * tenure_shards_acks() names have confirmed it. Then the group's gate opens. With any status
   * but #TENURE_TIMEOUT another member is elected.
   */
  int32_t (*lead)(void *user,
                  struct tenure_bytes group,
                  uint64_t epoch,
                  uint64_t timeout_ms,
                  struct tenure_error *err);
  /**
   * Gets the last position of this leader's log. Positions never decrease.
   */
  int32_t (*position)(void *user,
                      struct tenure_bytes group,
                      uint64_t *out_position,
                      struct tenure_error *err);
  /**
   * Gets the position up to which a member has confirmed this leader's log on its present
   * connection; 0 if that has ended, or is silent.
   */
  int32_t (*acked)(void *user,
                   struct tenure_bytes group,
                   struct tenure_bytes node,
                   uint64_t *out_position,
                   struct tenure_error *err);
  /**
   * Begins to send the shards to the target, or resumes: all data, and then what is written. It
   * takes the place of an earlier copy with the same number. At the target it replaces what an
   * earlier move has left of these shards.
   */
  int32_t (*copy_begin)(void *user, const struct tenure_shard_copy *copy, struct tenure_error *err);
  /**
   * Gets the progress of a copy.
   */
  int32_t (*copy_poll)(void *user,
                       const struct tenure_shard_copy *copy,
                       struct tenure_copy_progress *out_progress,
                       struct tenure_error *err);
  /**
   * Returns #TENURE_OK once the target has everything up to `position`, on all members that have
   * to confirm its writes. Nobody writes these shards meanwhile.
   */
  int32_t (*copy_finish)(void *user,
                         const struct tenure_shard_copy *copy,
                         uint64_t position,
                         uint64_t timeout_ms,
                         struct tenure_error *err);
  /**
   * Lets go of what a copy uses at the source. Every copy that has begun ends with this call,
   * also when its shards belong to the target by now: its data there stay.
   */
  int32_t (*copy_cancel)(void *user, const struct tenure_shard_copy *copy, struct tenure_error *err);
  /**
   * Runs the requests again that met TENURE_ROUTE_FROZEN in these shards. Each finds its shard
   * open, away, or frozen once more. Called on all members of the group that gives them.
   */
  int32_t (*unpark)(void *user,
                    const struct tenure_shard_run *runs,
                    size_t run_count,
                    struct tenure_error *err);
  /**
   * Deletes the data of shards that the group does not own. What a move with a number above
   * `upto` has brought stays.
   */
  int32_t (*drop_shards)(void *user,
                         struct tenure_bytes group,
                         const struct tenure_shard_run *runs,
                         size_t run_count,
                         uint64_t upto,
                         struct tenure_error *err);
  /**
   * Deletes all data of a group of which this node is no longer a member.
   */
  int32_t (*drop_group)(void *user, struct tenure_bytes group, struct tenure_error *err);
  /**
   * Gets the load of this node, by which shards are spread. Calls `add` with `loads` for each
   * shard, or at least for the hottest ones. Called each 30 s, beside other calls. NULL, and
   * #TENURE_UNSUPPORTED, stand for a load that is not known.
   */
  int32_t (*load)(void *user,
                  struct tenure_node_load *out_load,
                  tenure_shard_load_fn add,
                  void *loads,
                  struct tenure_error *err);
  /**
   * Called once with `user`, on any thread, when the host is no longer used and its last call
   * has returned. Not called when the library has refused the host, nor in a forked child. May
   * be NULL.
   */
  void (*free)(void *user);
  /**
   * 0.
   */
  uint64_t reserved[4];
} tenure_shard_host;

/**
 * Statements of one operator, with what `SET` has changed. 0 names none.
 */
typedef struct tenure_statements {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_statements;

/**
 * One try of one task. 0 names none. Any thread may use it.
 */
typedef struct tenure_task {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_task;

/**
 * Runs a task. The function is called on a thread of its own, which it may keep busy. With
 * TENURE_TASK_DEFERRED it is called on the orchestrator's thread, and must not wait there.
 * Returns #TENURE_OK when the task is done, or, if it is deferred, has begun. Any other number
 * means that the task has failed; the function may then write the reason to err->message, which
 * is empty at first. `task` is valid until the function returns; a deferred task is valid until
 * the host frees it. An exception fails the task. The function must not longjmp or end its
 * thread.
 */
typedef int32_t (*tenure_task_fn)(void *user, struct tenure_task task, struct tenure_error *err);

/**
 * Description of a task. The texts are the library's, and valid as long as the task's handle.
 */
typedef struct tenure_task_info {
  /**
   * sizeof(tenure_task_info), set before the call.
   */
  uint32_t struct_size;
  /**
   * Number of the attempt, from 1. Above 1, earlier attempts were lost or put off.
   */
  uint32_t attempt;
  /**
   * Number of this try of the task within the attempt, from 1.
   */
  uint32_t try_number;
  /**
   * 0.
   */
  uint32_t reserved0;
  /**
   * The run's number.
   */
  uint64_t run;
  /**
   * Fencing token, larger than those of all earlier attempts. Pass it to the resource that
   * the task writes to.
   */
  uint64_t token;
  /**
   * The instant that the run is for, ms since 1970 UTC.
   */
  int64_t tick_ms;
  /**
   * The schedule's id.
   */
  struct tenure_bytes schedule;
  /**
   * Name of the node or of the shard that the run is for; empty for a singleton.
   */
  struct tenure_bytes target;
  /**
   * Kind of the task.
   */
  struct tenure_bytes kind;
  /**
   * Name of the task within its schedule.
   */
  struct tenure_bytes name;
  /**
   * `schedule/target/tick`: the same for all attempts.
   */
  struct tenure_bytes idempotency_key;
  /**
   * Parameters of the trigger, else of the task, else of the schedule.
   */
  struct tenure_bytes params;
} tenure_task_info;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Starts to acquire a lock, as tenure_session_acquire() does, and returns at once.
 *
 * Parameters: session; key; opts - may be NULL; timeout_ms - how long to wait in the lock's
 * queue, 0 to try, or TENURE_FOREVER; done, user - receives the result, see #tenure_done; the
 * host then has to release the grant; out_op - the number for tenure_session_cancel(), may be
 * NULL; err - may be NULL.
 * Returns: #TENURE_OK when `done` will be called, even if the node is closed first. After any
 * other status `done` is not called: #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_UNAVAILABLE; #TENURE_IO; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: key and opts are copied; `user` is the caller's.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_session_acquire_async(struct tenure_session session,
                                     struct tenure_bytes key,
                                     const struct tenure_lock_opts *opts,
                                     uint64_t timeout_ms,
                                     tenure_done done,
                                     void *user,
                                     uint64_t *out_op,
                                     struct tenure_error *err);

/**
 * Starts to release a lock, as tenure_session_release() does, and returns at once.
 *
 * Parameters: session; key; token - the grant's; done, user - receives the result, see
 * #tenure_done; err - may be NULL.
 * Returns: as tenure_session_acquire_async().
 * Memory: the key is copied; `user` is the caller's.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_session_release_async(struct tenure_session session,
                                     struct tenure_bytes key,
                                     uint64_t token,
                                     tenure_done done,
                                     void *user,
                                     struct tenure_error *err);

/**
 * Cancels an acquisition that tenure_session_acquire_async() has started.
 *
 * Parameters: session - the one that started it; op - the operation's number; out_cancelled -
 * true when the callback receives #TENURE_CANCELLED, and a grant given in the meantime is
 * released; false when the operation had already ended, and the callback receives that result;
 * may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_session_cancel(struct tenure_session session,
                              uint64_t op,
                              bool *out_cancelled,
                              struct tenure_error *err);

/**
 * Makes this process a host of the cluster's catalog: definitions such as collections and indexes,
 * which all hosts apply in the same order. docs/catalog.md is the guide. From now on a change of
 * an object goes on only once this host has applied the change before, and its leases on older
 * versions have ended, or its session has.
 *
 * Parameters: node; opts - copied; out_catalog - where the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_DATA_FOREIGN for a position of another
 * catalog, or a later one than this catalog has reached; #TENURE_UNSUPPORTED if there are objects
 * of kinds that the host does not know; #TENURE_MISUSE if the node has a catalog already, and for
 * a node over a lock service; #TENURE_FORBIDDEN; #TENURE_UNAVAILABLE; #TENURE_IO; #TENURE_LIMIT;
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: end it with tenure_catalog_close(), free the handle with tenure_catalog_free(). `user`
 * is the library's after success, until it calls `free`. After a failure it stays the caller's.
 * Threads: any; waits for the cluster.
 * Since: 0.1.
 */
int32_t tenure_catalog_open(struct tenure_node node,
                            const struct tenure_catalog_opts *opts,
                            struct tenure_catalog *out_catalog,
                            struct tenure_error *err);

/**
 * Closes the catalog of a node. Nobody waits for its leases any more, so that they fail when they
 * are finished. Closing twice is no error.
 *
 * Parameters: catalog; timeout_ms - how long to wait for a call of the host; one that takes longer
 * is left behind, and until it returns the node can open no other catalog; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the handle stays until tenure_catalog_free().
 * Threads: any; waits.
 * Since: 0.1.
 */
int32_t tenure_catalog_close(struct tenure_catalog catalog,
                             uint64_t timeout_ms,
                             struct tenure_error *err);

/**
 * Frees the handle. A catalog that was not closed is closed, without waiting for the host.
 *
 * Parameters: catalog - may be 0 or already freed. Other threads may be inside calls on it.
 * Returns: nothing.
 * Threads: any, also in callbacks. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_catalog_free(struct tenure_catalog catalog);

/**
 * Begins a change of the catalog. Its steps happen together or not at all.
 *
 * Parameters: catalog; out_change - where the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: free the handle with tenure_catalog_change_free().
 * Threads: any.
 * Since: 0.1.
 */
int32_t tenure_catalog_change_begin(struct tenure_catalog catalog,
                                    struct tenure_catalog_change *out_change,
                                    struct tenure_error *err);

/**
 * Adds a step to a change. It is judged with the whole change, on what the steps before it leave.
 *
 * Parameters: change; step - copied; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT for a name, kind, definition or flag that no
 * object can have; #TENURE_MISUSE once the change was committed, or may have been;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing of the caller's is kept.
 * Threads: one at a time.
 * Since: 0.1.
 */
int32_t tenure_catalog_change_add(struct tenure_catalog_change change,
                                  const struct tenure_catalog_step *step,
                                  struct tenure_error *err);

/**
 * Commits a change, and waits until it has settled. Before that, it waits for earlier changes of
 * the same objects to settle. Once the change has happened the result is #TENURE_OK, settled or
 * not. This host has applied it then, unless it has not done so in time.
 *
 * Parameters: change; wait_ms - how long to wait, or TENURE_FOREVER; out_committed - the result;
 * err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_UNAVAILABLE if the change may have happened: commit it again, which
 * has no second effect. So it may after #TENURE_CLOSED and #TENURE_POISONED, if this node began to
 * send it. After any other status nothing has happened: #TENURE_EXISTS;
 * #TENURE_NOT_FOUND; #TENURE_CONFLICT if an object has another version, which is err->token;
 * #TENURE_UNSAFE with the children of a dropped object; #TENURE_NOT_CONVERGED with the hosts that an
 * earlier change waits for; #TENURE_UNSUPPORTED with a host that does not know a kind;
 * #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT; #TENURE_FORBIDDEN; the status of the host's
 * `check_batch`; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: out_committed->waits_for is the library's.
 * Threads: one at a time; waits.
 * Since: 0.1.
 */
int32_t tenure_catalog_change_commit(struct tenure_catalog_change change,
                                     uint64_t wait_ms,
                                     struct tenure_catalog_committed *out_committed,
                                     struct tenure_error *err);

/**
 * Frees the handle. A change that was not committed is rolled back.
 *
 * Parameters: change - may be 0 or already freed.
 * Returns: nothing.
 * Threads: any, also in callbacks. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_catalog_change_free(struct tenure_catalog_change change);

/**
 * Opens the lease of a transaction. It sends nothing, and waits only while this host is behind:
 * after its start, or after its session has ended.
 *
 * Parameters: catalog; out_lease - where the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_UNAVAILABLE if the host is still behind after the setting
 * `request_timeout_ms`, at once in a callback; #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT;
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: end it with tenure_catalog_lease_finish(), or without a result with
 * tenure_catalog_lease_free().
 * Threads: any.
 * Since: 0.1.
 */
int32_t tenure_catalog_lease_open(struct tenure_catalog catalog,
                                  struct tenure_catalog_lease *out_lease,
                                  struct tenure_error *err);

/**
 * Gets an object as it was when the lease was opened. The next change of it waits until the lease
 * has ended.
 *
 * Parameters: lease; kind, name - of the object; out_object - the object; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_NOT_FOUND; #TENURE_REPLACED if it has changed since, so that the
 * transaction has to begin anew; #TENURE_EXPIRED once the session has ended;
 * #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: what the object points to is the library's until the lease ends.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_catalog_lease_get(struct tenure_catalog_lease lease,
                                 struct tenure_bytes kind,
                                 struct tenure_bytes name,
                                 struct tenure_catalog_object *out_object,
                                 struct tenure_error *err);

/**
 * Gets a child of an object, as tenure_catalog_lease_get() gets the object.
 *
 * Parameters: lease; kind, name - of the parent; index - 0 for the first child; out_object - the
 * child; err - may be NULL.
 * Returns: #TENURE_NOT_FOUND if there is no parent, or it has at most `index` children; otherwise
 * as tenure_catalog_lease_get().
 * Memory: as tenure_catalog_lease_get().
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_catalog_lease_child(struct tenure_catalog_lease lease,
                                   struct tenure_bytes kind,
                                   struct tenure_bytes name,
                                   size_t index,
                                   struct tenure_catalog_object *out_object,
                                   struct tenure_error *err);

/**
 * Tells whether an object that the lease has got was changed since. The lease stays valid, but the
 * next change waits for it: a long transaction may want to end.
 *
 * Parameters: lease; out_replaced - the answer; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_catalog_lease_replaced(struct tenure_catalog_lease lease,
                                      bool *out_replaced,
                                      struct tenure_error *err);

/**
 * Ends a lease. Call this after the effect of the transaction, and before its acknowledgement.
 *
 * Parameters: lease; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_EXPIRED if the session has ended: others may have changed the
 * objects twice, and the transaction must not be acknowledged. The same for #TENURE_CLOSED,
 * #TENURE_POISONED, #TENURE_BAD_HANDLE and #TENURE_FORKED.
 * Memory: the handle is freed in any case.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_catalog_lease_finish(struct tenure_catalog_lease lease, struct tenure_error *err);

/**
 * Ends a lease without a result, for a transaction that is rolled back.
 *
 * Parameters: lease - may be 0, finished or already freed.
 * Returns: nothing.
 * Threads: any, also in callbacks. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_catalog_lease_free(struct tenure_catalog_lease lease);

/**
 * Lists the members of the cluster as JSON, as this node knows them: `[{"name", "address",
 * "voter", "leader", "log_end"}]`. The list is empty until the node has heard from the cluster.
 * `log_end` is the index after the last entry that the member has on disk; only the leader
 * knows it, elsewhere it is null.
 *
 * Parameters: node; buf, len - the buffer; out_needed - the size needed, with the NUL; err -
 * may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_MISUSE
 * for a node that is no member of a cluster; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any.
 * Since: 0.1.
 */
int32_t tenure_node_members(struct tenure_node node,
                            char *buf,
                            size_t len,
                            size_t *out_needed,
                            struct tenure_error *err);

/**
 * Transfers the leadership of the cluster to a member, and waits until the leader has handed it
 * over.
 *
 * Parameters: node - any member; to - the member's node id, or empty for the voter with the
 * longest log; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT when there is no such voter;
 * #TENURE_UNAVAILABLE; #TENURE_MISUSE if there is no other voter, and for a node that is neither
 * member nor client of a cluster; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a
 * callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any; waits for the leader.
 * Since: 0.1.
 */
int32_t tenure_node_transfer_leader(struct tenure_node node,
                                    struct tenure_bytes to,
                                    struct tenure_error *err);

/**
 * Removes a member from the cluster for good. The member is told, and its data directory is
 * refused from then on. A node with an empty directory may use the name again.
 *
 * Parameters: node - any member; name - the member's node id; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT when there is no such member;
 * #TENURE_UNAVAILABLE, the call can be repeated safely; #TENURE_MISUSE for the last voter, and
 * for a node that is no member of a cluster; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any; waits for the leader.
 * Since: 0.1.
 */
int32_t tenure_node_remove_member(struct tenure_node node,
                                  struct tenure_bytes name,
                                  struct tenure_error *err);

/**
 * Makes a token with which one node can join the cluster, once. The node takes it as its
 * setting `join_token`. The cluster stores only a digest of the token.
 *
 * Parameters: node - any member; node_id - the id of the node that may join; ttl_ms - how long
 * the token is valid by the cluster's clock, 1000 to 604800000; buf, len - the buffer, at least
 * 65 bytes: no token is made for a smaller one; out_needed - 65; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT when too many tokens are valid at once;
 * #TENURE_UNAVAILABLE; #TENURE_MISUSE for a node that is no member of a cluster;
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any; waits for the leader.
 * Since: 0.1.
 */
int32_t tenure_node_join_token(struct tenure_node node,
                               struct tenure_bytes node_id,
                               uint64_t ttl_ms,
                               char *buf,
                               size_t len,
                               size_t *out_needed,
                               struct tenure_error *err);

/**
 * Gets the rights of the cluster's clients and their shares, as tenure_node_set_rights() has set
 * them. An empty text: none are set, so every client may do everything that the setting `rights`
 * of its member allows.
 *
 * Parameters: node - any member or client; buf, len - the buffer; out_needed - the size needed,
 * with the NUL, at most 65537; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_FORBIDDEN
 * for a client that may neither read all names nor operate; #TENURE_INVALID_ARGUMENT;
 * #TENURE_UNAVAILABLE;
 * #TENURE_MISUSE for a node that is neither member nor client of a cluster; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any; waits for the cluster.
 * Since: 0.1.
 */
int32_t tenure_node_rights(struct tenure_node node,
                           char *buf,
                           size_t len,
                           size_t *out_needed,
                           struct tenure_error *err);

/**
 * Replaces the rights of the cluster's clients and their shares of its limits, for all members
 * at once. Each line is `CLIENT NAMES VERB...` or `CLIENT share PERCENT%`, see docs/security.md.
 *
 * Parameters: node - any member or client; rights - the whole text, at most 65536 bytes; an
 * empty one removes all rights and shares; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT with the line at fault, or for a client that would
 * take the right to operate from itself; #TENURE_FORBIDDEN for a client that may not operate the cluster;
 * #TENURE_UNAVAILABLE, the call can be repeated safely; #TENURE_MISUSE for a node that is
 * neither member nor client of a cluster; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any; waits for the cluster.
 * Since: 0.1.
 */
int32_t tenure_node_set_rights(struct tenure_node node,
                               struct tenure_bytes rights,
                               struct tenure_error *err);

/**
 * Lists the use that each client makes of the cluster as JSON, ordered by name: `[{"name",
 * "sessions", "locks"}]`. `locks` counts grants and waits. Members' own sessions are listed under
 * the members' names.
 *
 * Parameters: node - any member or client; buf, len - the buffer; out_needed - the size needed,
 * with the NUL; err - may be NULL.
 * Returns: as tenure_node_rights().
 * Memory: the caller's.
 * Threads: any; waits for the cluster.
 * Since: 0.1.
 */
int32_t tenure_node_client_usage(struct tenure_node node,
                                 char *buf,
                                 size_t len,
                                 size_t *out_needed,
                                 struct tenure_error *err);

/**
 * Lists the offices for which gates campaign as JSON, ordered by name: `[{"gate", "office",
 * "state", "holder", "epoch", "remaining_ms", "candidates"}]`. `state` is `held` or `free`,
 * `holder` is null for a free office, and `candidates` are the names of the nodes that wait, the
 * next one first.
 *
 * Parameters: node; buf, len - the buffer; out_needed - the size needed, with the NUL; err - may
 * be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_MISUSE over a lock service;
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any; waits for the cluster.
 * Since: 0.1.
 */
int32_t tenure_node_gates(struct tenure_node node,
                          char *buf,
                          size_t len,
                          size_t *out_needed,
                          struct tenure_error *err);

/**
 * Orders the holder of a gate's office to hand it over, and waits until that is done. The holder
 * drains its gate first, so that nobody waits for the end of a lease.
 *
 * Parameters: node - any node of the cluster; gate - name of the office, or of its gate; to - name
 * of the successor, which has to wait for the office, or empty for the next candidate;
 * timeout_ms - the holder's time for all of it, after which the order is void; out_epoch - the new
 * holder's epoch; out_refused_us - time for which the former holder refused writes until the
 * office had its new holder; both may be NULL; err - may be NULL.
 * Returns: #TENURE_OK, also if that node holds the office already; #TENURE_UNSAFE when nobody
 * waits for the office; #TENURE_INVALID_ARGUMENT when no gate holds it or the successor does not
 * wait for it; #TENURE_BUSY when another order for it is under way; #TENURE_CANCELLED when the
 * holder could not hand it over, the message says why; #TENURE_TIMEOUT when the holder has not
 * answered; #TENURE_FORBIDDEN for a client that may not operate the cluster; #TENURE_MISUSE for
 * the office of a group of shards, and over a lock service; #TENURE_UNAVAILABLE; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the holder.
 * Since: 0.1.
 */
int32_t tenure_node_switchover(struct tenure_node node,
                               struct tenure_bytes gate,
                               struct tenure_bytes to,
                               uint64_t timeout_ms,
                               uint64_t *out_epoch,
                               uint64_t *out_refused_us,
                               struct tenure_error *err);

/**
 * Makes a set of settings, all at their defaults. Call the macro tenure_config_new(), which
 * passes the header's ABI version.
 *
 * Parameters: abi_version - TENURE_ABI_VERSION; out_config - where the handle goes; err - may
 * be NULL.
 * Returns: #TENURE_OK; #TENURE_ABI_MISMATCH when header and library do not fit together;
 * #TENURE_INVALID_ARGUMENT.
 * Memory: free the handle with tenure_config_free().
 * Threads: any.
 * Since: 0.1.
 */
int32_t tenure_config_new_abi(uint32_t abi_version,
                              struct tenure_config *out_config,
                              struct tenure_error *err);

/**
 * Sets one setting. docs/configuration.md lists them all.
 *
 * Parameters: config; name, value - text; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_UNKNOWN_OPTION; #TENURE_INVALID_ARGUMENT, the old value stays;
 * #TENURE_BAD_HANDLE.
 * Memory: the texts are copied.
 * Threads: one at a time for each handle.
 * Since: 0.1.
 */
int32_t tenure_config_set(struct tenure_config config,
                          struct tenure_bytes name,
                          struct tenure_bytes value,
                          struct tenure_error *err);

/**
 * Reads one setting, or its default.
 *
 * Parameters: config - 0 for the defaults; name - text; buf, len - the buffer; out_needed - the
 * size needed, with the NUL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_UNKNOWN_OPTION; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE.
 * Memory: the caller's.
 * Threads: one at a time for each handle.
 * Since: 0.1.
 */
int32_t tenure_config_get(struct tenure_config config,
                          struct tenure_bytes name,
                          char *buf,
                          size_t len,
                          size_t *out_needed,
                          struct tenure_error *err);

/**
 * Sets the settings in a text of `name = value` lines; `#` begins a comment line. Either all
 * lines take effect or none.
 *
 * Parameters: config; lines - the text; err - its message names the line; may be NULL.
 * Returns: #TENURE_OK; #TENURE_UNKNOWN_OPTION; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE.
 * Memory: the text is copied.
 * Threads: one at a time for each handle.
 * Since: 0.1.
 */
int32_t tenure_config_load(struct tenure_config config,
                           struct tenure_bytes lines,
                           struct tenure_error *err);

/**
 * Frees the handle. Nodes and gates that were opened with the settings are not affected.
 *
 * Parameters: config - may be 0 or already freed.
 * Returns: nothing.
 * Threads: any.
 * Since: 0.1.
 */
void tenure_config_free(struct tenure_config config);

/**
 * Returns the name of a status, for example "TENURE_BUSY".
 *
 * Parameters: status - any number.
 * Returns: the name; "TENURE_?" for a number that this library does not know. Never NULL.
 * Memory: static, not to be freed.
 * Threads: any, also in callbacks and after fork().
 * Since: 0.1.
 */
const char *tenure_status_name(int32_t status);

/**
 * Returns a short description of a status.
 *
 * Parameters: status - any number.
 * Returns: the text; "unknown status" for a number that this library does not know. Never NULL.
 * Memory: static, not to be freed.
 * Threads: any, also in callbacks and after fork().
 * Since: 0.1.
 */
const char *tenure_status_text(int32_t status);

/**
 * Returns whether a status has certain properties. Use this for statuses that you do not know,
 * and do not compare their numbers.
 *
 * Parameters: status - any number; predicate - one or more of TENURE_IS_RETRIABLE,
 * TENURE_IS_MAYBE_APPLIED, TENURE_IS_FATAL.
 * Returns: true when the status has all of them; false for a number that this library does not
 * know.
 * Threads: any, also in callbacks and after fork().
 * Since: 0.1.
 */
bool tenure_status_is(int32_t status, uint32_t predicate);

/**
 * Calls a function for each event of a node from now on: locks at risk or lost, gates,
 * poisoning.
 *
 * Parameters: node; on_event, user - see #tenure_event_fn; out_subscription - the number for
 * tenure_node_unsubscribe(), may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_IO;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: `user` is the caller's and must live until tenure_node_unsubscribe() or
 * tenure_node_close() has returned.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_node_subscribe(struct tenure_node node,
                              tenure_event_fn on_event,
                              void *user,
                              uint64_t *out_subscription,
                              struct tenure_error *err);

/**
 * Ends a subscription. The callback does not run after this function has returned. If it is
 * called inside that callback, the callback still runs to its end.
 *
 * Parameters: node; subscription - its number; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT when no subscription has that number;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any, also in callbacks; waits for the callback if it is running on another thread. So
 * two callbacks must not end each other's subscriptions.
 * Since: 0.1.
 */
int32_t tenure_node_unsubscribe(struct tenure_node node,
                                uint64_t subscription,
                                struct tenure_error *err);

/**
 * Decides whether a write under `epoch` may be done, for a resource that has transactions. Read
 * `stored` and store the new record in the same transaction as the write, or under a lock that
 * every writer takes.
 *
 * Parameters: stored - the record that was stored last; empty when there is none; epoch - the
 * write's, from its permit or record; out_record - the record to store; out_raised - true when
 * the record has to be stored; may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_FENCED when a higher epoch was admitted: do not write,
 * err->token is that epoch; #TENURE_DATA_CORRUPT when `stored` is no record: do not write;
 * #TENURE_INVALID_ARGUMENT, also for an epoch outside 1 to 2^63 - 1.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_epoch_admit(struct tenure_bytes stored,
                           uint64_t epoch,
                           struct tenure_epoch_record *out_record,
                           bool *out_raised,
                           struct tenure_error *err);

/**
 * Reads the epoch from a record that tenure_epoch_admit() has made.
 *
 * Parameters: stored - the record; empty gives 0; out_epoch - where it goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_DATA_CORRUPT; #TENURE_INVALID_ARGUMENT.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_epoch_read(struct tenure_bytes stored,
                          uint64_t *out_epoch,
                          struct tenure_error *err);

/**
 * Creates the file of a fence, for a resource without transactions. Do this once, when the
 * resource itself is created: a new fence knows no epoch, and would admit writes under old
 * ones.
 *
 * Parameters: path - the file, in a directory that exists; a lock file `<path>.lock` is created
 * beside it; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_MISUSE when the file exists; #TENURE_DATA_LOCKED;
 * #TENURE_INVALID_ARGUMENT; #TENURE_IO; #TENURE_WOULD_DEADLOCK in a callback.
 * Memory: nothing is kept.
 * Threads: any; waits for the disk.
 * Since: 0.1.
 */
int32_t tenure_epoch_fence_create(struct tenure_bytes path, struct tenure_error *err);

/**
 * Opens the fence in a file that tenure_epoch_fence_create() has created. One process at a time
 * can have the file open.
 *
 * Parameters: path; out_fence - where the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_DATA_LOST when there is no file: none is created in its place;
 * #TENURE_DATA_CORRUPT; #TENURE_DATA_VERSION; #TENURE_DATA_LOCKED when the file is already
 * open; #TENURE_INVALID_ARGUMENT; #TENURE_IO; #TENURE_LIMIT; #TENURE_WOULD_DEADLOCK in a
 * callback.
 * Memory: free the handle with tenure_epoch_fence_free().
 * Threads: any; waits for the disk.
 * Since: 0.1.
 */
int32_t tenure_epoch_fence_open(struct tenure_bytes path,
                                struct tenure_epoch_fence *out_fence,
                                struct tenure_error *err);

/**
 * Reads the highest epoch that was admitted to a resource; 0 for none.
 *
 * Parameters: fence; resource - its name, at most 256 bytes of UTF-8, may be empty; out_epoch -
 * where it goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_POISONED once a write of the file has failed;
 * #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_epoch_fence_highest(struct tenure_epoch_fence fence,
                                   struct tenure_bytes resource,
                                   uint64_t *out_epoch,
                                   struct tenure_error *err);

/**
 * Lets a write under `epoch` begin. The write is under way until tenure_epoch_pass_free().
 * Checking the epoch and writing are one atomic step: a higher epoch is stored durably before
 * this function returns, lower epochs are refused from then on, and the first pass under the
 * higher epoch is given only when all writes under lower epochs have ended.
 *
 * Parameters: fence; resource - its name, at most 256 bytes of UTF-8, may be empty; epoch - 1
 * to 2^63 - 1; timeout_ms - how long to wait for writes under lower epochs; out_pass - where
 * the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_FENCED when a higher epoch was admitted: do not write,
 * err->token is that epoch; #TENURE_TIMEOUT while writes under lower epochs are under way: no
 * new ones can begin, so ask again; #TENURE_LIMIT for too many resources or handles; #TENURE_IO
 * when the epoch cannot be made durable, and #TENURE_POISONED from then on;
 * #TENURE_INVALID_ARGUMENT; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: free the pass.
 * Threads: any; waits for the disk when the epoch is new.
 * Since: 0.1.
 */
int32_t tenure_epoch_fence_enter(struct tenure_epoch_fence fence,
                                 struct tenure_bytes resource,
                                 uint64_t epoch,
                                 uint64_t timeout_ms,
                                 struct tenure_epoch_pass *out_pass,
                                 struct tenure_error *err);

/**
 * Ends a write that tenure_epoch_fence_enter() has let begin, whether or not it was done.
 *
 * Parameters: pass - may be 0 or already freed.
 * Returns: nothing.
 * Threads: any, also in callbacks; never waits. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_epoch_pass_free(struct tenure_epoch_pass pass);

/**
 * Frees the handle. The file is unlocked once the passes of this fence are freed as well.
 *
 * Parameters: fence - may be 0 or already freed. Other threads may be inside calls on it.
 * Returns: nothing.
 * Threads: any, also in callbacks; never waits. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_epoch_fence_free(struct tenure_epoch_fence fence);

/**
 * Makes a gate. It refuses writes until its first lease is granted, by tenure_gate_hold() or
 * tenure_gate_heartbeat().
 *
 * Parameters: node; name - 1 to 64 printable ASCII characters, unique among the node's open
 * gates; config - `gate.*` settings that override the node's, or 0; out_gate - where the handle
 * goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_MISUSE when a gate of that name is open;
 * #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT; #TENURE_IO; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: end it with tenure_gate_close(), free the handle with tenure_gate_free().
 * Threads: any; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_gate_open(struct tenure_node node,
                         struct tenure_bytes name,
                         struct tenure_config config,
                         struct tenure_gate *out_gate,
                         struct tenure_error *err);

/**
 * Gets the cell that the inline functions of tenure_gate.h work on. Ask for it once, and keep
 * the pointer beside the handle.
 *
 * Parameters: gate; out_cell - where the pointer goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the cell is the library's. It stays readable for as long as the process lives. Once
 * the gate is closed, and in a forked child, it reads as closed.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_gate_cell_of(struct tenure_gate gate,
                            const struct tenure_gate_cell **out_cell,
                            struct tenure_error *err);

/**
 * Gets the gate's mode, which says what a closed gate does with writes: "disabled", "log-only"
 * or "block-write".
 *
 * Parameters: gate; out_mode - where the word goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: static, not to be freed.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_gate_mode(struct tenure_gate gate, const char **out_mode, struct tenure_error *err);

/**
 * Changes the gate's mode at once. "disabled" and "log-only" let every write pass; the status
 * of the node lists them as weaker modes.
 *
 * Parameters: gate; mode - one of the words of tenure_gate_mode(); err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_gate_set_mode(struct tenure_gate gate,
                             struct tenure_bytes mode,
                             struct tenure_error *err);

/**
 * Grants or renews the lease by a heartbeat of a controller. No writer can delay this call.
 *
 * A heartbeat that is well-formed and not stale is answered with #TENURE_OK, whether or not it
 * renewed the lease: see `accepted` in the reply.
 *
 * Parameters: gate; heartbeat - start from TENURE_HEARTBEAT_INIT; out_reply - start from
 * TENURE_HEARTBEAT_REPLY_INIT; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_FENCED when its epoch is below the highest seen, which is
 * err->token, or belongs to another node: the lease does not change; #TENURE_INVALID_ARGUMENT
 * for a ttl out of bounds, or an epoch too far above the last; #TENURE_IO when a new epoch
 * cannot be made durable: the lease does not change; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks; waits for the disk of a durable node when the epoch is new.
 * Since: 0.1.
 */
int32_t tenure_gate_heartbeat(struct tenure_gate gate,
                              const struct tenure_heartbeat *heartbeat,
                              struct tenure_heartbeat_reply *out_reply,
                              struct tenure_error *err);

/**
 * Reports that the host is alive: see the setting `gate.beat_timeout_ms`. Call it from a place
 * that stands still when the host hangs, such as its main loop.
 *
 * Parameters: gate; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_gate_beat(struct tenure_gate gate, struct tenure_error *err);

/**
 * Makes a nonce for the controller's next heartbeat. The lease of that heartbeat counts from
 * now. This is for a controller that asks for a nonce before it sends; each reply to a
 * heartbeat carries one too.
 *
 * Parameters: gate; out_nonce - where it goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_gate_next_nonce(struct tenure_gate gate,
                               uint64_t *out_nonce,
                               struct tenure_error *err);

/**
 * Reports an epoch that was seen elsewhere, such as in a record from another node or in the
 * cluster's topology. A higher epoch of another node closes the gate at once.
 *
 * Parameters: gate; epoch; holder - the node that the epoch belongs to, 1 to 64 printable ASCII
 * characters; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT, also for an epoch too far above the last;
 * #TENURE_IO; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing of the caller's is kept.
 * Threads: any, also in callbacks; waits for the disk of a durable node when the epoch is new.
 * Since: 0.1.
 */
int32_t tenure_gate_observe(struct tenure_gate gate,
                            uint64_t epoch,
                            struct tenure_bytes holder,
                            struct tenure_error *err);

/**
 * Drops the lease, for a node that has become a replica. The gate remembers the epochs that it
 * has seen. This also ends the campaign of tenure_gate_hold(): call that function again to
 * campaign again. The office is given back once no write is in flight.
 *
 * Parameters: gate; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_gate_reset(struct tenure_gate gate, struct tenure_error *err);

/**
 * Campaigns for an office: the library tries to take a lock in the node's own session, and
 * renews it. While the lock is held the gate is open, and the grant's fencing token is the
 * epoch. The library keeps trying until tenure_gate_resign(), tenure_gate_reset() or
 * tenure_gate_close().
 *
 * Parameters: gate; key - the office's lock, 1 to 1024 bytes; ttl_ms - 100 to 86400000; err -
 * may be NULL.
 * Returns: #TENURE_OK, the gate opens when the lock is granted; #TENURE_MISUSE when the gate
 * already campaigns for an office; #TENURE_UNSUPPORTED over a lock service without fencing
 * tokens, unless the setting `service_unfenced_gates` allows it; #TENURE_INVALID_ARGUMENT;
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the key is copied.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_gate_hold(struct tenure_gate gate,
                         struct tenure_bytes key,
                         uint64_t ttl_ms,
                         struct tenure_error *err);

/**
 * As tenure_gate_hold(), with metadata that tenure_gate_leader() gives to all nodes while this
 * node is in office, such as the address of its service.
 *
 * Parameters: gate; key - the office's lock, 1 to 1024 bytes; ttl_ms - 100 to 86400000;
 * metadata - at most 1024 bytes; err - may be NULL.
 * Returns: as tenure_gate_hold(); #TENURE_UNSUPPORTED for metadata over a lock service, which
 * keeps none.
 * Memory: key and metadata are copied.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_gate_hold_as(struct tenure_gate gate,
                            struct tenure_bytes key,
                            uint64_t ttl_ms,
                            struct tenure_bytes metadata,
                            struct tenure_error *err);

/**
 * Gets the metadata and the token of the node in office, which may be this node. The office is
 * the one that this gate campaigns for by tenure_gate_hold(), or did last. The answer is what
 * this node knows, and may be old: use it for redirects, not for decisions. `holder_hint` of
 * tenure_gate_status() is the node's name, if it is another node.
 *
 * Parameters: gate; buf, len - the buffer for the metadata given to tenure_gate_hold_as(),
 * which may hold NULs; out_needed - the size needed, with the NUL at its end; out_token - the
 * token, or 0 when the office is free or its holder is not known, may be NULL; err - may be
 * NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_gate_leader(struct tenure_gate gate,
                           char *buf,
                           size_t len,
                           size_t *out_needed,
                           uint64_t *out_token,
                           struct tenure_error *err);

/**
 * Stops admitting writes, and waits until none is in flight. After #TENURE_OK no permit of the
 * old epoch exists or will be given: the gate opens again under a later one. An office of
 * tenure_gate_hold() stays taken until tenure_gate_resign(), which also drains.
 *
 * Parameters: gate; timeout_ms - how long to wait; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_TIMEOUT, writes are still in flight, and no new ones are
 * admitted; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any that holds no permit of this gate; waits.
 * Since: 0.1.
 */
int32_t tenure_gate_drain(struct tenure_gate gate, uint64_t timeout_ms, struct tenure_error *err);

/**
 * Ends a drain that timed out, or that another thread waits for. Writes are admitted again for the
 * rest of the lease.
 *
 * Parameters: gate; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_MISUSE when no drain is under way; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_gate_cancel_drain(struct tenure_gate gate, struct tenure_error *err);

/**
 * Waits until every write that was in flight at the call has ended, while new writes are
 * admitted. Call this after a change that new writes take notice of, such as a key range that is
 * closed to them: then no write that overlooked the change is left.
 *
 * Not waited for, because they are not counted: writes of the classes #TENURE_GATE_REPLICATION and
 * #TENURE_GATE_BOOTSTRAP, and writes that a weaker mode let pass before the mode was changed.
 *
 * Parameters: gate; timeout_ms - how long to wait; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_TIMEOUT, such a write is still in flight. The next call begins
 * anew, so the timeout has to be longer than the longest write; #TENURE_UNSAFE in the modes
 * "disabled" and "log-only"; #TENURE_IO; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any that holds no permit of this gate; waits.
 * Since: 0.1.
 */
int32_t tenure_gate_grace(struct tenure_gate gate, uint64_t timeout_ms, struct tenure_error *err);

/**
 * Drains the gate, and then gives up the office that tenure_gate_hold() took. The next holder
 * need not wait for the lease to end.
 *
 * Parameters: gate; timeout_ms - how long to wait; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_MISUSE without tenure_gate_hold(); #TENURE_TIMEOUT, the office
 * is not given up; otherwise as tenure_gate_drain().
 * Threads: any that holds no permit of this gate; waits.
 * Since: 0.1.
 */
int32_t tenure_gate_resign(struct tenure_gate gate, uint64_t timeout_ms, struct tenure_error *err);

/**
 * As tenure_gate_resign(), but the successor is the node or session with the given name, which
 * must be campaigning for the same office. Nodes that have waited longer keep waiting.
 *
 * Parameters: gate; to - the successor's name; timeout_ms - how long to wait; err - may be
 * NULL.
 * Returns: #TENURE_OK; #TENURE_UNAVAILABLE when no node or session of that name waits for the
 * office: nothing was drained, or, if it left during the drain, the office was released;
 * #TENURE_INVALID_ARGUMENT for the name; otherwise as tenure_gate_resign().
 * Threads: any that holds no permit of this gate; waits.
 * Since: 0.1.
 */
int32_t tenure_gate_resign_to(struct tenure_gate gate,
                              struct tenure_bytes to,
                              uint64_t timeout_ms,
                              struct tenure_error *err);

/**
 * Writes the gate's state and counts as JSON: `{"name", "mode", "phase", "reason", "epoch",
 * "remaining_ms", ...}`. The text may grow between two calls: repeat the call until it fits.
 *
 * Parameters: gate; buf, len - the buffer; out_needed - the size needed, with the NUL; err -
 * may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_gate_status(struct tenure_gate gate,
                           char *buf,
                           size_t len,
                           size_t *out_needed,
                           struct tenure_error *err);

/**
 * Gets the gate's state and its most important counts without JSON, for a host's own status
 * page and metrics. tenure_gate_status() has the rest.
 *
 * Parameters: gate; out_state - start from TENURE_GATE_STATE_INIT; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the texts are static.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_gate_state_of(struct tenure_gate gate,
                             struct tenure_gate_state *out_state,
                             struct tenure_error *err);

/**
 * Closes the gate for good. Writes in flight are not waited for, and finish as uncertain. The
 * office of tenure_gate_hold() is released when the last of them has finished, at the latest when
 * the lease ends. Closing twice is no error.
 *
 * Parameters: gate; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the handle stays until tenure_gate_free().
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_gate_close(struct tenure_gate gate, struct tenure_error *err);

/**
 * Frees the handle. A gate that was not closed is closed first.
 *
 * Parameters: gate - may be 0 or already freed. Other threads may be inside calls on it, and
 * writes may be in flight.
 * Returns: nothing.
 * Threads: any, also in callbacks. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_gate_free(struct tenure_gate gate);

/**
 * Makes this node the granter of offices. Waits for the granter's lock and holds it, renewed by
 * the library, until tenure_granter_resign(). A granter that has lost its lock can grant no
 * more: its calls return #TENURE_FENCED. Its promises still bind the next granter.
 *
 * Parameters: node; lock - the granter's lock, 1 to 1024 bytes; ttl_ms - the lock's, 100 to
 * 86400000; timeout_ms - how long to wait for the lock, 0 for not at all, or TENURE_FOREVER;
 * out_granter - where the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUSY for a timeout of 0; #TENURE_TIMEOUT;
 * #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_LIMIT; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: end it with tenure_granter_resign(), free the handle with tenure_granter_free().
 * Threads: any; waits.
 * Since: 0.1.
 */
int32_t tenure_granter_open(struct tenure_node node,
                            struct tenure_bytes lock,
                            uint64_t ttl_ms,
                            uint64_t timeout_ms,
                            struct tenure_granter *out_granter,
                            struct tenure_error *err);

/**
 * Gets the granter's term, which is the fencing token of its lock. A later granter has a higher
 * term.
 *
 * Parameters: granter; out_term - where it goes; out_in_office - true while the granter holds
 * its lock, by its own clock; may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_granter_term(struct tenure_granter granter,
                            uint64_t *out_term,
                            bool *out_in_office,
                            struct tenure_error *err);

/**
 * Gives an office to a holder, under a new epoch. The holder learns this from its first
 * heartbeat, which tenure_granter_heartbeat() makes; until then nothing is promised to it.
 *
 * Parameters: granter; office - its name, 1 to 1024 bytes; holder - a node's name, 1 to 64
 * printable ASCII characters; epoch - the new one, above the last; 0 for the last plus 1;
 * out_epoch - where it goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_TOO_EARLY while the former holder may still act:
 * err->retry_after_ms is the longest time that this can take, err->token the former holder's
 * epoch; #TENURE_FENCED when the granter has lost its lock; #TENURE_INVALID_ARGUMENT;
 * #TENURE_LIMIT; #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK
 * in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_granter_promote(struct tenure_granter granter,
                               struct tenure_bytes office,
                               struct tenure_bytes holder,
                               uint64_t epoch,
                               uint64_t *out_epoch,
                               struct tenure_error *err);

/**
 * Records the promise that the office's holder may act for another ttl, and makes the heartbeat
 * to send to that holder.
 *
 * Parameters: granter; office; ttl_ms - 100 to 86400000, counted by the holder from its nonce;
 * nonce - the holder's, from tenure_gate_next_nonce() or its last reply; NULL for none, which
 * the setting `granter_trust_receipt` must allow; out_heartbeat - what to send; buf, len -
 * where the holder's name goes; out_needed - the size needed, with the NUL, at most 65; err -
 * may be NULL.
 * Returns: #TENURE_OK; #TENURE_NOT_HOLDER when the office was never given, or its holder has
 * stepped down; #TENURE_BUFFER_TOO_SMALL: the promise is recorded, only *out_needed is written;
 * otherwise as tenure_granter_promote().
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_granter_heartbeat(struct tenure_granter granter,
                                 struct tenure_bytes office,
                                 uint64_t ttl_ms,
                                 const uint64_t *nonce,
                                 struct tenure_heartbeat *out_heartbeat,
                                 char *buf,
                                 size_t len,
                                 size_t *out_needed,
                                 struct tenure_error *err);

/**
 * Records that the holder has stepped down in this epoch, as after tenure_gate_drain(). The
 * office can then be given to another node at once.
 *
 * Parameters: granter; office; epoch - the one that has ended; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_NOT_HOLDER when the office is in another epoch, which is
 * err->token; otherwise as tenure_granter_promote().
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_granter_acknowledge(struct tenure_granter granter,
                                   struct tenure_bytes office,
                                   uint64_t epoch,
                                   struct tenure_error *err);

/**
 * Releases the granter's lock, so that another node can take it at once. Promises stay binding.
 *
 * Parameters: granter; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_NOT_HOLDER when it was lost before; #TENURE_UNAVAILABLE;
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_granter_resign(struct tenure_granter granter, struct tenure_error *err);

/**
 * Frees the handle. If the granter still holds its lock, the lock is released without waiting.
 *
 * Parameters: granter - may be 0 or already freed. Other threads may be inside calls on it.
 * Returns: nothing.
 * Threads: any, also in callbacks; never waits. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_granter_free(struct tenure_granter granter);

/**
 * Lists what granters have promised, as JSON: `[{"office", "epoch", "holder", "remaining_ms",
 * "settled", "term"}, ...]`, sorted by office. The text may grow between two calls: repeat the
 * call until it fits.
 *
 * Parameters: node; prefix - the beginning of the offices' names, may be empty; limit - at most
 * this many; buf, len - the buffer; out_needed - the size needed, with the NUL; err - may be
 * NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any; waits for the cluster.
 * Since: 0.1.
 */
int32_t tenure_node_promises(struct tenure_node node,
                             struct tenure_bytes prefix,
                             size_t limit,
                             char *buf,
                             size_t len,
                             size_t *out_needed,
                             struct tenure_error *err);

#if defined(TENURE_ENABLE_INJECT)
/**
 * Makes the library panic, to test how the host sees it. Only in test builds.
 *
 * Parameters: calls - n: the n-th call of this thread from now on panics inside the
 * library, 0 for none; callbacks - the same for callbacks, counted over all threads.
 * Returns: nothing.
 * Threads: any.
 * Since: 0.1.
 */
void tenure_test_inject(uint32_t calls, uint32_t callbacks);
#endif

/**
 * Opens a node over a lock service of the host: the node's sessions, renewals, events and gates
 * use that service. See docs/plug-ins.md.
 *
 * Parameters: config - the settings, copied; 0 for the defaults; service - copied; out_node -
 * where the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT for a function that is missing, an unknown
 * capability, a `data_dir`, or another `node_id` than the service's; #TENURE_IO; #TENURE_LIMIT;
 * #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE.
 * Memory: as tenure_node_open(). `user` is the library's after success, until it calls `free`.
 * After a failure it stays the caller's.
 * Threads: any.
 * Since: 0.1.
 */
int32_t tenure_node_open_with_service(struct tenure_config config,
                                      const struct tenure_lock_service *service,
                                      struct tenure_node *out_node,
                                      struct tenure_error *err);

/**
 * Sets the function that receives the library's log, for the whole process. Without one nothing
 * is logged anywhere.
 *
 * Parameters: level - a #tenure_log_level, the most verbose one wanted; on_line, user - see
 * #tenure_log_fn; NULL ends the log. The previous function does not run after this call has
 * returned, unless the call is made inside that function; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_IO when the system gives no thread.
 * Memory: `user` is the caller's and must live until another call has replaced it. A forked
 * child logs nothing until it calls this.
 * Threads: any, also in callbacks; waits for the previous function if it is running on another
 * thread.
 * Since: 0.1.
 */
int32_t tenure_log_set(int32_t level, tenure_log_fn on_line, void *user, struct tenure_error *err);

/**
 * Opens a node: in memory, or, with `data_dir`, durable in that directory.
 *
 * A program that daemonises opens its node after the fork: see #TENURE_FORKED.
 *
 * Parameters: config - the settings, copied; 0 for the defaults: a node in memory; out_node -
 * where the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT for settings that contradict each other;
 * #TENURE_DATA_LOST, #TENURE_DATA_CORRUPT, #TENURE_DATA_FOREIGN, #TENURE_DATA_LOCKED,
 * #TENURE_DATA_VERSION for a directory that is refused, the message names the file; #TENURE_IO;
 * #TENURE_LIMIT; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE.
 * Memory: close the node with tenure_node_close(), then free the handle with
 * tenure_node_free().
 * Threads: any; waits for the disk.
 * Since: 0.1.
 */
int32_t tenure_node_open(struct tenure_config config,
                         struct tenure_node *out_node,
                         struct tenure_error *err);

/**
 * Opens a node as a client: it uses a cluster without being a member, with all the calls of a
 * node. A client keeps nothing on disk. Opening does not wait for a member; the first call that
 * needs one does.
 *
 * Parameters: addresses - of members, `host:port,...`: one that can be reached is enough, the
 * client learns the others from it; config - more settings, copied, or 0; out_node - where the
 * handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT for an address or settings that contradict each
 * other; #TENURE_IO; #TENURE_LIMIT; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE.
 * Memory: as tenure_node_open().
 * Threads: any.
 * Since: 0.1.
 */
int32_t tenure_client_open(struct tenure_bytes addresses,
                           struct tenure_config config,
                           struct tenure_node *out_node,
                           struct tenure_error *err);

/**
 * Waits until a node can be used. A member of a cluster can be used once a majority is
 * connected and the node's session is open. Any other node can be used as soon as it is opened.
 *
 * Parameters: node; timeout_ms - how long to wait; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_TIMEOUT; #TENURE_FORBIDDEN for a client without rights;
 * #TENURE_LIMIT for one whose share of sessions is used up; #TENURE_POISONED when the cluster
 * has refused this node, the message says why; #TENURE_CLOSED; #TENURE_WOULD_DEADLOCK in a
 * callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any; waits.
 * Since: 0.1.
 */
int32_t tenure_node_wait_ready(struct tenure_node node,
                               uint64_t timeout_ms,
                               struct tenure_error *err);

/**
 * Closes a node. Its orchestrators are closed first, which may take half of `timeout_ms`, but
 * at most 30 s. Then its gates close, its sessions end, which frees their locks, its threads
 * end, and all callbacks that are due are called. No callback runs after this function has
 * returned. Closing twice is no error; a poisoned node can be closed.
 *
 * Parameters: node; timeout_ms - how long to wait for the end of the sessions to be recorded,
 * or TENURE_FOREVER; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_TIMEOUT, the node is closed, but its locks are free only when
 * they have run out; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_FORKED; #TENURE_BAD_HANDLE.
 * Memory: the handle stays until tenure_node_free().
 * Threads: any; waits. With `delivery` = `fd` this function runs callbacks.
 * Since: 0.1.
 */
int32_t tenure_node_close(struct tenure_node node, uint64_t timeout_ms, struct tenure_error *err);

/**
 * Frees the handle, and that of the node's own session. If the node was not closed, a thread of
 * the library closes it: its locks are released, or run out.
 *
 * Parameters: node - may be 0 or already freed. Other threads may be inside calls on it.
 * Returns: nothing.
 * Threads: any, also in callbacks; never waits. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_node_free(struct tenure_node node);

/**
 * Reports to all gates of the node that the host is alive, as tenure_gate_beat() does to one.
 *
 * Parameters: node; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_node_beat(struct tenure_node node, struct tenure_error *err);

/**
 * Gets the node's own session, which holds the node's locks. Its name is the node's id.
 *
 * Parameters: node; out_session - where the handle goes, the same at each call; err - may be
 * NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the handle is the node's, and is freed with it; tenure_session_free() does nothing to
 * it.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_node_session(struct tenure_node node,
                            struct tenure_session *out_session,
                            struct tenure_error *err);

/**
 * Gets the node's id: the setting `node_id`, or one that the node has made up.
 *
 * Parameters: node; buf, len - the buffer; out_needed - the size needed, with the NUL; at most
 * 65; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_node_id(struct tenure_node node,
                       char *buf,
                       size_t len,
                       size_t *out_needed,
                       struct tenure_error *err);

/**
 * Writes the node's state as JSON: `{"version", "node_id", "form", "state", "weaker_modes",
 * ..., "gates": [...]}`. The text may grow between two calls: repeat the call until it fits.
 *
 * Parameters: node; buf, len - the buffer; out_needed - the size needed, with the NUL; err -
 * may be NULL.
 * Returns: #TENURE_OK, also of a node that is closed or poisoned; #TENURE_BUFFER_TOO_SMALL,
 * only *out_needed is written; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_node_status(struct tenure_node node,
                           char *buf,
                           size_t len,
                           size_t *out_needed,
                           struct tenure_error *err);

/**
 * Lists the locks whose names begin with a prefix, sorted by name, as JSON: `[{"key",
 * "holders": [{"node", "session", "token", "mode", "remaining_ms", "held_ms", "waiters",
 * "metadata"}]}]`. In keys and metadata a backslash stands before a backslash or a quotation
 * mark; `\t`, `\r`, `\n` stand for tab, carriage return and line feed, and `\xNN` for any other
 * byte that is not printable ASCII.
 *
 * Parameters: node; prefix - at most 1024 bytes, may be empty; limit - most locks to list, 1 to
 * 1048576; buf, len - the buffer; out_needed - the size needed, with the NUL; err - may be
 * NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_node_locks(struct tenure_node node,
                          struct tenure_bytes prefix,
                          size_t limit,
                          char *buf,
                          size_t len,
                          size_t *out_needed,
                          struct tenure_error *err);

/**
 * Gets a descriptor that is readable while callbacks wait for tenure_node_dispatch(), for a
 * host with an event loop.
 *
 * Parameters: node - opened with `delivery` = `fd`; out_fd - where it goes, 3 or above; err -
 * may be NULL.
 * Returns: #TENURE_OK; #TENURE_MISUSE for another `delivery`; #TENURE_INVALID_ARGUMENT;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the descriptor is the library's: wait for it, but do not read or close it. It is
 * closed after tenure_node_free().
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_node_event_fd(struct tenure_node node, int *out_fd, struct tenure_error *err);

/**
 * Runs callbacks that are due, on the calling thread.
 *
 * Parameters: node - opened with `delivery` = `fd`; max - most callbacks to run; out_done - how
 * many were run, may be NULL; err - may be NULL.
 * Returns: #TENURE_OK, also when none was due; #TENURE_MISUSE for another `delivery`;
 * #TENURE_WOULD_DEADLOCK in a callback; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Threads: any; does not wait. Two threads may dispatch at once, and callbacks then run at
 * once.
 * Since: 0.1.
 */
int32_t tenure_node_dispatch(struct tenure_node node,
                             size_t max,
                             size_t *out_done,
                             struct tenure_error *err);

/**
 * Claims a tick of a job: of all callers in the cluster one gets it, and starts the job. The tick
 * is given to nobody else, even if that caller ends before it has started the job.
 *
 * Parameters: node; job - its name, 1 to 1024 bytes, independent of locks; tick_ms - the instant
 * at which the job is due by its timetable, ms since 1970 in UTC: the same one for all callers,
 * whatever their clocks show; out_token - where the fencing token goes, which is larger than those
 * of all earlier ticks; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUSY when this tick or a later one was claimed before, and remains
 * so, err->token is that of the last claim; #TENURE_INVALID_ARGUMENT, also for a tick more than a
 * day ahead of this node's clock; #TENURE_UNAVAILABLE, after which the same call, repeated on this
 * node, gets the tick that it may have claimed; #TENURE_LIMIT; #TENURE_UNSUPPORTED over a lock
 * service of the host's; #TENURE_FORBIDDEN; #TENURE_IO; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_node_once(struct tenure_node node,
                         struct tenure_bytes job,
                         int64_t tick_ms,
                         uint64_t *out_token,
                         struct tenure_error *err);

/**
 * Lists the last claimed ticks of jobs, as JSON: `[{"job", "tick_ms", "token", "node", "age_ms"},
 * ...]`, sorted by job. The text may grow between two calls: repeat the call until it fits.
 *
 * Parameters: node; prefix - the beginning of the jobs' names, may be empty; limit - at most this
 * many; buf, len - the buffer; out_needed - the size needed, with the NUL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_MISUSE; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any; waits for the cluster.
 * Since: 0.1.
 */
int32_t tenure_node_job_ticks(struct tenure_node node,
                              struct tenure_bytes prefix,
                              size_t limit,
                              char *buf,
                              size_t len,
                              size_t *out_needed,
                              struct tenure_error *err);

/**
 * Answers an HTTP request of a probe, a load balancer or an operator, as the setting `ops_listen`
 * does: for a host with an HTTP server of its own. docs/probes.md lists the paths. The host decides
 * who may ask. A drain wants the token of `ops_token_file` in any case.
 *
 * Parameters: node; method - `GET`, `HEAD`, `POST` or `DELETE`; target - path and query, such as
 * `/health/ready?majority=any`; headers - those of the request as lines `Name: value`, may be
 * empty; buf, len - the buffer, for the whole response as HTTP/1.1 sends it: a status line, headers,
 * an empty line, the body; out_needed - the size needed, with the NUL; err - may be NULL.
 * Returns: #TENURE_OK, whatever the status in the response; #TENURE_BUFFER_TOO_SMALL, only
 * *out_needed is written; #TENURE_INVALID_ARGUMENT; #TENURE_WOULD_DEADLOCK in a callback;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any; only `POST /health/drain` waits.
 * Since: 0.1.
 */
int32_t tenure_node_ops(struct tenure_node node,
                        struct tenure_bytes method,
                        struct tenure_bytes target,
                        struct tenure_bytes headers,
                        char *buf,
                        size_t len,
                        size_t *out_needed,
                        struct tenure_error *err);

/**
 * Opens an orchestrator, which works under the node's name. All orchestrators that share the
 * node's ledger share its schedules. Each tick is started once, on one of the orchestrators
 * that have handlers for it.
 *
 * Parameters: node; options - JSON, or empty: `{"labels": {"name": "value"}, "version": 0,
 * "capacity": 0, "drive": true, "ramp_up_ms": 30000, "lock_only": false, "wall_offset_ms": 0}`,
 * see docs/orchestrator.md; out_orchestrator - where the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT naming the option; #TENURE_MISUSE for a node
 * over a lock service, or while another orchestrator of the node is open; #TENURE_IO;
 * #TENURE_LIMIT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: end it with tenure_orchestrator_close(), free the handle with
 * tenure_orchestrator_free().
 * Threads: any.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_open(struct tenure_node node,
                                 struct tenure_bytes options,
                                 struct tenure_orchestrator *out_orchestrator,
                                 struct tenure_error *err);

/**
 * Closes an orchestrator: it takes no more work, and its handlers are told to stop. Closing
 * twice is no error.
 *
 * Parameters: orchestrator; timeout_ms - how long to wait for handlers; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_TIMEOUT when some handlers did not end in time: the orchestrator
 * is closed, the runs of these handlers are lost when their leases end, and the handlers may go
 * on running; #TENURE_WOULD_DEADLOCK in a callback or a handler, which would wait for itself:
 * nothing is closed; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the handle stays until tenure_orchestrator_free().
 * Threads: any but that of a handler; waits.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_close(struct tenure_orchestrator orchestrator,
                                  uint64_t timeout_ms,
                                  struct tenure_error *err);

/**
 * Frees the handle. An orchestrator that was not closed ends without waiting: its runs are lost
 * when their leases end.
 *
 * Parameters: orchestrator - may be 0 or already freed. Other threads may be inside calls on
 * it.
 * Returns: nothing.
 * Threads: any, also in callbacks and handlers; never waits. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_orchestrator_free(struct tenure_orchestrator orchestrator);

/**
 * Creates or replaces a schedule.
 *
 * Parameters: orchestrator; schedule - JSON, see docs/orchestrator.md; expected - the revision
 * to replace, 0 when the schedule must not exist yet, or TENURE_ANY_REVISION; out_revision -
 * where the new revision goes, may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT naming the field; #TENURE_FENCED when
 * `expected` is not the present revision, which is err->token; #TENURE_LIMIT;
 * #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_put(struct tenure_orchestrator orchestrator,
                                struct tenure_bytes schedule,
                                uint64_t expected,
                                uint64_t *out_revision,
                                struct tenure_error *err);

/**
 * As tenure_orchestrator_put(), for a schedule in the JSON of ThemisDB's maintenance
 * orchestrator, with its field names and rules.
 *
 * Parameters: orchestrator; schedule; expected; out_revision - may be NULL; err - may be NULL.
 * Returns: as tenure_orchestrator_put().
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_put_themis(struct tenure_orchestrator orchestrator,
                                       struct tenure_bytes schedule,
                                       uint64_t expected,
                                       uint64_t *out_revision,
                                       struct tenure_error *err);

/**
 * Replaces a schedule by one in the JSON of ThemisDB's maintenance orchestrator. The id and the
 * creator of the schedule stay as they are.
 *
 * Parameters: orchestrator; schedule - its id; text - the new schedule; out_revision - may be
 * NULL; err - may be NULL.
 * Returns: as tenure_orchestrator_patch_themis().
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_replace_themis(struct tenure_orchestrator orchestrator,
                                           struct tenure_bytes schedule,
                                           struct tenure_bytes text,
                                           uint64_t *out_revision,
                                           struct tenure_error *err);

/**
 * Changes the given fields of a schedule, in the JSON of ThemisDB's maintenance orchestrator.
 * The other fields stay as they are.
 *
 * Parameters: orchestrator; schedule - its id; patch - JSON; out_revision - may be NULL; err -
 * may be NULL.
 * Returns: as tenure_orchestrator_put(); #TENURE_FENCED when another caller wrote the schedule
 * at the same time.
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_patch_themis(struct tenure_orchestrator orchestrator,
                                         struct tenure_bytes schedule,
                                         struct tenure_bytes patch,
                                         uint64_t *out_revision,
                                         struct tenure_error *err);

/**
 * Removes a schedule with its history; its runs are cancelled.
 *
 * Parameters: orchestrator; schedule - its id; expected - its revision, or TENURE_ANY_REVISION;
 * err - may be NULL.
 * Returns: as tenure_orchestrator_put(); #TENURE_INVALID_ARGUMENT when there is no such
 * schedule.
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_remove(struct tenure_orchestrator orchestrator,
                                   struct tenure_bytes schedule,
                                   uint64_t expected,
                                   struct tenure_error *err);

/**
 * Switches a schedule on or off. Ticks that fall into the time when it is off are not made up
 * for.
 *
 * Parameters: orchestrator; schedule - its id; enabled; err - may be NULL.
 * Returns: as tenure_orchestrator_remove().
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_enable(struct tenure_orchestrator orchestrator,
                                   struct tenure_bytes schedule,
                                   bool enabled,
                                   struct tenure_error *err);

/**
 * Pauses a schedule, or all schedules, until an instant: no new runs are started. Runs in
 * progress continue.
 *
 * Parameters: orchestrator; schedule - its id, empty for all; note - for people, at most 1024
 * bytes; until_ms - ms since 1970 UTC, or TENURE_NEVER; err - may be NULL.
 * Returns: as tenure_orchestrator_remove().
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_pause(struct tenure_orchestrator orchestrator,
                                  struct tenure_bytes schedule,
                                  struct tenure_bytes note,
                                  int64_t until_ms,
                                  struct tenure_error *err);

/**
 * Starts a schedule, or all schedules, again after a clock that was ahead has been corrected.
 * Such a schedule rests until the time that the wrong clock showed, and "health" says so. After
 * this call its ticks are started when they come. Ticks that were started too early are started
 * a second time.
 *
 * Parameters: orchestrator; schedule - its id, empty for all; err - may be NULL.
 * Returns: as tenure_orchestrator_remove().
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_reset(struct tenure_orchestrator orchestrator,
                                  struct tenure_bytes schedule,
                                  struct tenure_error *err);

/**
 * Ends a pause. The schedule's misfire policy decides about the ticks that were missed.
 *
 * Parameters: orchestrator; schedule - its id; empty for the pause of all schedules; err - may
 * be NULL.
 * Returns: as tenure_orchestrator_remove().
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_unpause(struct tenure_orchestrator orchestrator,
                                    struct tenure_bytes schedule,
                                    struct tenure_error *err);

/**
 * Sets the limit of a budget, which is a cluster-wide semaphore. Runs that hold a part of it
 * keep that part.
 *
 * Parameters: orchestrator; name - the budget's; limit - 0 removes the budget; err - may be
 * NULL.
 * Returns: as tenure_orchestrator_put().
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_set_budget(struct tenure_orchestrator orchestrator,
                                       struct tenure_bytes name,
                                       uint32_t limit,
                                       struct tenure_error *err);

/**
 * Requests a run now, from any node. The run is made at once, and started by an orchestrator
 * that can do it.
 *
 * Parameters: orchestrator; schedule - its id; how - JSON, or empty: `{"target": "", "key": "",
 * "force": false, "tick_ms": null, "params": null}`; requests with the same key make one run
 * while that is in the schedule's history; `force` ignores windows, but not blackouts, pauses,
 * overlap, budgets and locks; out_run - where the run's number goes; err - may be NULL.
 * Returns: as tenure_orchestrator_remove().
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_run_now(struct tenure_orchestrator orchestrator,
                                    struct tenure_bytes schedule,
                                    struct tenure_bytes how,
                                    uint64_t *out_run,
                                    struct tenure_error *err);

/**
 * Requests a run for each tick in a range. A second request makes no second run for ticks that
 * are still in the history.
 *
 * Parameters: orchestrator; schedule - its id; target - empty for a singleton; from_ms, to_ms -
 * ms since 1970 UTC, both included; out_count - the number of runs, may be NULL; err - may be
 * NULL.
 * Returns: as tenure_orchestrator_remove(); #TENURE_INVALID_ARGUMENT for more than 10000 ticks.
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_backfill(struct tenure_orchestrator orchestrator,
                                     struct tenure_bytes schedule,
                                     struct tenure_bytes target,
                                     int64_t from_ms,
                                     int64_t to_ms,
                                     uint64_t *out_count,
                                     struct tenure_error *err);

/**
 * Asks a run to stop, from any node. A run that has not started ends at once.
 *
 * Parameters: orchestrator; run - its number; reason - for people, at most 1024 bytes; err -
 * may be NULL.
 * Returns: as tenure_orchestrator_put(); #TENURE_INVALID_ARGUMENT when no unfinished run has
 * that number.
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_cancel(struct tenure_orchestrator orchestrator,
                                   uint64_t run,
                                   struct tenure_bytes reason,
                                   struct tenure_error *err);

/**
 * Sets the lock that is taken around each run on this node, as ThemisDB's setDistributedLock()
 * does. A run that does not get the lock is skipped, and its history names the holder. Ticks
 * are still claimed in the ledger, unless the orchestrator has the option `lock_only`. Runs in
 * progress keep the lock that they have.
 *
 * Parameters: orchestrator; service - copied; NULL for no lock; of its functions try_acquire,
 * release and holder are called; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT as tenure_node_open_with_service();
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: `user` is the library's after success, until it calls `free`. After a failure it
 * stays the caller's.
 * Threads: any.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_set_lock(struct tenure_orchestrator orchestrator,
                                     const struct tenure_lock_service *service,
                                     struct tenure_error *err);

/**
 * Answers a query with JSON. The text may grow between two calls: repeat the call until it
 * fits.
 *
 * Parameters: orchestrator; what - the query, one of: `schedule` (the one with the id `name`,
 * or null), `schedules` (at most `number`, with ids after `name`), `history` (the latest
 * `number` lines of the schedule `name`), `run` (the one with this `number`), `runs` (at most
 * `number` unfinished ones), `next` (the next `number` ticks of the schedule `name`, ms since
 * 1970 UTC), `themis` (the schedule `name` in ThemisDB's form), `themis_list` (the schedules of
 * the tenant `name`, empty for all), `themis_job` (the one with this `number`), `themis_jobs`
 * (`number` 1: only unfinished ones), `status`, `health`, `handlers`; name, number - as the
 * query needs them; buf, len - the buffer; out_needed - the size needed, with the NUL; err -
 * may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; otherwise as
 * tenure_orchestrator_remove().
 * Memory: the caller's.
 * Threads: any; waits for the cluster.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_ask(struct tenure_orchestrator orchestrator,
                                struct tenure_bytes what,
                                struct tenure_bytes name,
                                uint64_t number,
                                char *buf,
                                size_t len,
                                size_t *out_needed,
                                struct tenure_error *err);

/**
 * Adds a gate for runs: it is asked before each attempt that begins on this node. If the gate
 * refuses, or does not answer within 5 s, the run is put off and the gate is asked again 5 s
 * later. The run has the gate's answer as its reason; it does not fail.
 *
 * Parameters: orchestrator; gate - see #tenure_run_gate_fn; user - passed to it; free - called
 * once with `user`, on any thread, when the function is no longer used; not called in a forked
 * child; may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: `user` is the library's after success, until it calls `free`. After a failure it
 * stays the caller's.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_add_gate(struct tenure_orchestrator orchestrator,
                                     tenure_run_gate_fn gate,
                                     void *user,
                                     void (*free)(void *user),
                                     struct tenure_error *err);

/**
 * Sets the function that lists the shards of schedules with scope `each_shard`. It is called
 * before each of their ticks, on the node that gives out work: set it on every node that may
 * come to do so. If the function fails, or does not answer within 5 s, the last known shards
 * are used, and status and health say so. Before its first answer there are no shards.
 *
 * Parameters: orchestrator; topology - see #tenure_topology_fn; NULL for none; user - passed to
 * it; free - called once with `user`, on any thread, when the function is no longer used; not
 * called in a forked child; may be NULL; err - may be NULL.
 * Returns: as tenure_orchestrator_add_gate().
 * Memory: `user` is the library's after success, until it calls `free`. After a failure, or for
 * a NULL topology, it stays the caller's.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_set_topology(struct tenure_orchestrator orchestrator,
                                         tenure_topology_fn topology,
                                         void *user,
                                         void (*free)(void *user),
                                         struct tenure_error *err);

/**
 * Watches the peers: the other processes of the cluster that take part in gossip, and which of them
 * answer. The first changes give their present states, those of one peer follow in order. A slow
 * host may miss changes in between, but never the last one. This is a hint: a peer that counts as
 * dead may hold locks.
 *
 * Parameters: node - opened with `gossip_listen`; on_change, user - see #tenure_peer_fn; out_watch -
 * the number for tenure_node_unwatch(), may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_MISUSE while gossip is off; #TENURE_INVALID_ARGUMENT;
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_IO; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: `user` is the caller's and must live until tenure_node_unwatch() or
 * tenure_node_close() has returned.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_node_watch_peers(struct tenure_node node,
                                tenure_peer_fn on_change,
                                void *user,
                                uint64_t *out_watch,
                                struct tenure_error *err);

/**
 * Lists the peers, sorted by name, as JSON: `[{"node", "address", "state", "incarnation",
 * "since_ms", "breaker"}]`. `state` is "alive", "suspect", "dead" or "left", and `since_ms` the
 * time for which this node has known it. `breaker` is "open" while requests to the peer fail at
 * once, because it does not answer, and "closed" otherwise. Nobody is asked.
 *
 * Parameters: node - opened with `gossip_listen`; buf, len - the buffer; out_needed - the size
 * needed, with the NUL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_MISUSE while
 * gossip is off; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_node_peers(struct tenure_node node,
                          char *buf,
                          size_t len,
                          size_t *out_needed,
                          struct tenure_error *err);

/**
 * Changes the keys that seal the datagrams of gossip, of which there are at most 4. The cluster
 * makes and rotates them by itself: this is for a key that may have become known.
 *
 * Parameters: node - any member or client of the cluster; what - a #tenure_gossip_key; key - number
 * of the key to use or to remove, otherwise 0; out_key - number of the key that is concerned, may
 * be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT when there is no such key; #TENURE_UNSAFE when the
 * key to remove is in use; #TENURE_LIMIT when there are 4; #TENURE_FORBIDDEN for a client that may
 * not `operate`; #TENURE_UNAVAILABLE; #TENURE_MISUSE for a node that is neither member nor client
 * of a cluster; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any; waits for the leader.
 * Since: 0.1.
 */
int32_t tenure_node_gossip_key(struct tenure_node node,
                               int32_t what,
                               uint32_t key,
                               uint32_t *out_key,
                               struct tenure_error *err);

/**
 * Opens another session, which is another identity in this process. The library renews it like
 * the node's own.
 *
 * Parameters: node; name - 1 to 64 printable ASCII characters, which others see as the
 * holder's; ttl_ms - how long the session lives without a renewal, 100 to 86400000;
 * out_session - where the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_IO; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: end it with tenure_session_close(), free the handle with tenure_session_free().
 * Threads: any; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_session_open(struct tenure_node node,
                            struct tenure_bytes name,
                            uint64_t ttl_ms,
                            struct tenure_session *out_session,
                            struct tenure_error *err);

/**
 * Ends a session: its locks are released, and its waiting calls end with #TENURE_CLOSED.
 * Closing twice is no error. The node's own session cannot be closed.
 *
 * Parameters: session; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_MISUSE for the node's own session; #TENURE_CLOSED for a closed
 * node; #TENURE_POISONED; #TENURE_IO; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: the handle stays until tenure_session_free().
 * Threads: any; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_session_close(struct tenure_session session, struct tenure_error *err);

/**
 * Frees the handle. A session that was not closed ends now, without waiting. The handle of a
 * node's own session stays until the node's is freed.
 *
 * Parameters: session - may be 0 or already freed. Other threads may be inside calls on it.
 * Returns: nothing.
 * Threads: any, also in callbacks; never waits. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_session_free(struct tenure_session session);

/**
 * Takes a lock if it is free.
 *
 * Parameters: session; key - 1 to 1024 bytes; opts - NULL for an exclusive lock, 10 s, renewed
 * by the library; out_token - where the grant's fencing token goes, which increases with every
 * grant of any lock; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUSY, err->token is the holder's; #TENURE_LOCK_DELAY;
 * #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_UNAVAILABLE; #TENURE_IO; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks of a node in memory; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_session_try_acquire(struct tenure_session session,
                                   struct tenure_bytes key,
                                   const struct tenure_lock_opts *opts,
                                   uint64_t *out_token,
                                   struct tenure_error *err);

/**
 * Takes a lock, waiting in its queue, first come first served.
 *
 * Parameters: session; key - 1 to 1024 bytes; opts - may be NULL; timeout_ms - how long to
 * wait, or TENURE_FOREVER; out_token - where the fencing token goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_TIMEOUT, the lock is not held; #TENURE_BUSY for a timeout of 0;
 * #TENURE_CLOSED, #TENURE_EXPIRED when the session ends; #TENURE_WOULD_DEADLOCK in a callback;
 * #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT; #TENURE_POISONED; #TENURE_UNAVAILABLE; #TENURE_IO;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any; waits. Freeing the handle does not end the wait, closing the session does.
 * Since: 0.1.
 */
int32_t tenure_session_acquire(struct tenure_session session,
                               struct tenure_bytes key,
                               const struct tenure_lock_opts *opts,
                               uint64_t timeout_ms,
                               uint64_t *out_token,
                               struct tenure_error *err);

/**
 * Takes several locks in one step, or none of them; waits until all of them are free. Callers
 * with overlapping sets of locks do not deadlock.
 *
 * Parameters: session; keys, count - 1 to 4096 names, each once; opts - for each of the locks,
 * may be NULL; timeout_ms - how long to wait, 0 to try, or TENURE_FOREVER; out_tokens - where
 * `count` fencing tokens go, in the order of the keys; err - may be NULL.
 * Returns: as tenure_session_acquire().
 * Memory: nothing is kept.
 * Threads: any; waits.
 * Since: 0.1.
 */
int32_t tenure_session_acquire_all(struct tenure_session session,
                                   const struct tenure_bytes *keys,
                                   size_t count,
                                   const struct tenure_lock_opts *opts,
                                   uint64_t timeout_ms,
                                   uint64_t *out_tokens,
                                   struct tenure_error *err);

/**
 * Releases a lock.
 *
 * Parameters: session; key; token - the grant's; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_NOT_HOLDER when `token` is not this session's current grant:
 * nothing was done, err->token is the present holder's token, or 0; #TENURE_UNAVAILABLE when
 * the cluster has not answered in time: the library repeats the release until it is answered,
 * so the caller need not; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_IO; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks of a node in memory; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_session_release(struct tenure_session session,
                               struct tenure_bytes key,
                               uint64_t token,
                               struct tenure_error *err);

/**
 * Releases a lock without waiting and without reporting a result, for destructors. If the
 * release is lost, because a leader fails or there is no majority, the library repeats it until
 * it is answered or the session ends.
 *
 * Parameters: session; key; token - the grant's. Wrong values are ignored.
 * Returns: nothing.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
void tenure_session_release_later(struct tenure_session session,
                                  struct tenure_bytes key,
                                  uint64_t token);

/**
 * Extends a grant to `ttl_ms` from now. A grant that the library renews keeps its own ttl: then
 * this call only confirms that the lock is still held.
 *
 * Parameters: session; key; token - the grant's; ttl_ms - 100 to 86400000; out_remaining_ms -
 * the time for which the holder can rely on the grant, may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_NOT_HOLDER when the grant is gone; #TENURE_INVALID_ARGUMENT;
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_UNAVAILABLE; #TENURE_IO; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks of a node in memory; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_session_renew(struct tenure_session session,
                             struct tenure_bytes key,
                             uint64_t token,
                             uint64_t ttl_ms,
                             uint64_t *out_remaining_ms,
                             struct tenure_error *err);

/**
 * Releases every lock of the session but the offices of its gates. Calls that wait for a lock
 * keep waiting.
 *
 * Parameters: session; out_count - the number of locks released, may be NULL; err - may be
 * NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_UNAVAILABLE; #TENURE_IO; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any, also in callbacks of a node in memory; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_session_release_all(struct tenure_session session,
                                   uint64_t *out_count,
                                   struct tenure_error *err);

/**
 * Takes a lock away from its holder, for operators. The holder learns this from its `lost`
 * event, and relies on its lease until then. With a delay of at least the holder's ttl, the
 * lock is granted again only after that lease has ended.
 *
 * The lease of a gate is not reassigned until its holder confirms that the gate is closed, or
 * until the lease expires.
 *
 * Parameters: session; key; delay_ms - time for which the lock is granted to nobody, at most
 * 3600000; out_released - true when the lock was held, may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_UNAVAILABLE; #TENURE_IO; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks of a node in memory; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_session_force_release(struct tenure_session session,
                                     struct tenure_bytes key,
                                     uint64_t delay_ms,
                                     bool *out_released,
                                     struct tenure_error *err);

/**
 * Gets the holder of a lock. If there are several, it is the one with the smallest token;
 * tenure_node_locks() lists them all.
 *
 * Parameters: session; key; buf, len - the buffer for the name of the holder's session, which
 * for a node's own session is the node's id; empty when the lock is free; out_needed - the size
 * needed, with the NUL; at most 65; out_token - the holder's fencing token, 0 when the lock is
 * free, may be NULL; out_remaining_ms - time until the grant ends by the ledger's clock if it
 * is not renewed, may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_UNAVAILABLE;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_session_holder(struct tenure_session session,
                              struct tenure_bytes key,
                              char *buf,
                              size_t len,
                              size_t *out_needed,
                              uint64_t *out_token,
                              uint64_t *out_remaining_ms,
                              struct tenure_error *err);

/**
 * Gets the time for which the holder of a grant can still rely on it. For a grant that the
 * library renews, this node knows the answer. For a grant that the caller renews, the node asks
 * the ledger, and subtracts the time that the answer took.
 *
 * Parameters: session; key; token - the grant's; out_remaining_ms - where the time goes, 0 when
 * the grant is lost or the ledger does not answer; err - may be NULL.
 * Returns: #TENURE_OK, also for a grant that never was; #TENURE_INVALID_ARGUMENT;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks; never waits, except in a cluster for a grant that the caller
 * renews: then for the ledger's answer.
 * Since: 0.1.
 */
int32_t tenure_session_remaining(struct tenure_session session,
                                 struct tenure_bytes key,
                                 uint64_t token,
                                 uint64_t *out_remaining_ms,
                                 struct tenure_error *err);

/**
 * Begins a read at a member that need not lead the shard's group.
 *
 * Parameters: shards; level - the consistency: `strong` (sees every write that was acknowledged
 * before the read began), `bounded_staleness:<seconds>` (the same, that long before), or
 * `eventual` (sees what the member has); out_read - where it goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT with any other level; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: nothing of the caller's is kept. There is nothing to free.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_reads_begin(struct tenure_shards shards,
                           struct tenure_bytes level,
                           struct tenure_read *out_read,
                           struct tenure_error *err);

/**
 * Decides whether this member may answer a read.
 *
 * Parameters: shards; read - from tenure_reads_begin(); shard; applied - position up to which this
 * member has applied the leader's log; out_decision - a #tenure_read_decision; out_position - the
 * position to wait for, with #TENURE_READ_DECISION_WAIT, else 0; may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks; waits until the table of shards was read once.
 * Since: 0.1.
 */
int32_t tenure_reads_can(struct tenure_shards shards,
                         struct tenure_read read,
                         uint32_t shard,
                         uint64_t applied,
                         int32_t *out_decision,
                         uint64_t *out_position,
                         struct tenure_error *err);

/**
 * Makes a question to a leader about the groups that this node replicates from it. Send it over
 * the replication link each 200 ms, and once more for a read that has to ask. The leader passes it
 * to tenure_reads_answer().
 *
 * Parameters: shards; peer - the leader's name; buf, len - where the bytes go; out_needed - the
 * size needed, with a NUL behind the bytes; 1 if there are no such groups; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; otherwise as
 * tenure_reads_can().
 * Memory: the caller's.
 * Threads: any, also in callbacks; waits until the table of shards was read once.
 * Since: 0.1.
 */
int32_t tenure_reads_ask(struct tenure_shards shards,
                         struct tenure_bytes peer,
                         char *buf,
                         size_t len,
                         size_t *out_needed,
                         struct tenure_error *err);

/**
 * Answers a question of another member. Send the answer back to it: it passes the answer to
 * tenure_reads_heard().
 *
 * Parameters: shards; question - from tenure_reads_ask(); buf, len - where the bytes go: 64 and 32
 * for each group are enough; out_needed - the size needed, with a NUL behind the bytes; err - may
 * be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_MISUSE
 * without a host; #TENURE_WOULD_DEADLOCK in a callback; errors of the host; otherwise as
 * tenure_reads_can().
 * Memory: the caller's.
 * Threads: any; calls `position` of the host, and waits at most 100 ms for the writes in flight of
 * each group.
 * Since: 0.1.
 */
int32_t tenure_reads_answer(struct tenure_shards shards,
                            struct tenure_bytes question,
                            char *buf,
                            size_t len,
                            size_t *out_needed,
                            struct tenure_error *err);

/**
 * Takes the answer of a leader.
 *
 * Parameters: shards; answer - from tenure_reads_answer(); err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT for bytes that are no answer; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: nothing of the caller's is kept.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_reads_heard(struct tenure_shards shards,
                           struct tenure_bytes answer,
                           struct tenure_error *err);

/**
 * Gets the time up to which a group has no write in flight, for hosts with versioned data.
 *
 * Parameters: shards; group - its name; out_ms - ms since 1970 UTC by the leader's clock, 0 if
 * none is known; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT if there is no such group; otherwise as
 * tenure_reads_can().
 * Memory: nothing of the caller's is kept.
 * Threads: any, also in callbacks; waits until the table of shards was read once.
 * Since: 0.1.
 */
int32_t tenure_reads_closed(struct tenure_shards shards,
                            struct tenure_bytes group,
                            uint64_t *out_ms,
                            struct tenure_error *err);

/**
 * Opens the shards of a node. With a host the node can be a member of groups, and the library
 * calls the host to replicate, to lead and to move shards. Without a host it only gives orders and
 * asks questions.
 *
 * Parameters: node; host - copied; NULL for none; options - JSON, or empty: `{"address":
 * "10.0.0.1:6379", "labels": {"zone": "a"}, "groups": ["g1"], ...}`, see docs/shards.md;
 * out_shards - where the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT naming the option, or a function that is missing;
 * #TENURE_MISUSE for a node over a lock service, or if the node has a host already; #TENURE_IO;
 * #TENURE_LIMIT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: end it with tenure_shards_close(), free the handle with tenure_shards_free(). The host's
 * `user` is the library's after success, until it calls `free`. After a failure it stays the
 * caller's.
 * Threads: any.
 * Since: 0.1.
 */
int32_t tenure_shards_open(struct tenure_node node,
                           const struct tenure_shard_host *host,
                           struct tenure_bytes options,
                           struct tenure_shards *out_shards,
                           struct tenure_error *err);

/**
 * Closes the shards of a node: the gates of all its groups close, and their offices are given back
 * once the last write has ended. Closing twice is no error.
 *
 * Parameters: shards; timeout_ms - how long to wait for calls of the host; one that takes longer
 * is left behind; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the handle stays until tenure_shards_free().
 * Threads: any but those of the host's functions; waits.
 * Since: 0.1.
 */
int32_t tenure_shards_close(struct tenure_shards shards,
                            uint64_t timeout_ms,
                            struct tenure_error *err);

/**
 * Frees the handle. Shards that were not closed are closed, without waiting for the host.
 *
 * Parameters: shards - may be 0 or already freed. Other threads may be inside calls on it.
 * Returns: nothing.
 * Threads: any, also in callbacks. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_shards_free(struct tenure_shards shards);

/**
 * Gets the routes that the inline functions of tenure_route.h work on. Ask for them once, and keep
 * the pointer beside the handle.
 *
 * Parameters: shards; out_routes - where the pointer goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_MISUSE without a host; #TENURE_INVALID_ARGUMENT;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the routes are the library's. They stay readable for as long as the process lives. Once
 * the shards are closed, and in a forked child, they let nobody in.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_shards_routes(struct tenure_shards shards,
                             const struct tenure_routes **out_routes,
                             struct tenure_error *err);

/**
 * Gets the cell of a group's gate, for the host's own writes: those that belong to no shard which
 * the group owns, such as a copy that arrives or data that are deleted. Enter it with
 * tenure_gate_enter_class() and TENURE_GATE_DEFERRABLE. Clients' writes go through
 * tenure_route_enter().
 *
 * Parameters: shards; group - its name; out_cell - where the pointer goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT if this node is no member of the group, or has not
 * seen yet that it is; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: as tenure_gate_cell_of().
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_shards_gate(struct tenure_shards shards,
                           struct tenure_bytes group,
                           const struct tenure_gate_cell **out_cell,
                           struct tenure_error *err);

/**
 * Carries out an order. These are the orders, each of which may have `"rev": N`, the revision of
 * the table for which it was made:
 *
 * - `{"define": 16384}` sets the number of shards, once.
 * - `{"group": "g1", "members": ["n1", "n2"], "size": 2, "min_in_sync": 1, "durable": true,
 *   "shards": "0-5460"}` makes a group; `{"dissolve": "g1"}` deletes an empty one.
 * - `{"move": "0-100,200", "to": "g4", "pause_ms": 200}` moves shards.
 * - `{"member": "n4", "group": "g1", "replaces": "n2"}` changes a member; either node may be left
 *   out.
 * - `{"lead": "n2", "group": "g1"}` hands the group's office over.
 * - `{"drain": "n1"}`, `{"undrain": "n1"}`, `{"leave": ["n1", "n2"]}` change the state of nodes.
 * - `{"abort": 17}` undoes a move.
 * - `{"accept_loss": "g1", "node": "n2"}` lets a member lead that may lack writes.
 * - `{"balance": "on"}`, `"off"` or `"now"`.
 * - `{"assign": "0-100", "to": "g4"}` and `{"confirm": true}` correct and confirm the table after
 *   the cluster was recovered. Until then every other order is #TENURE_UNSAFE.
 *
 * Parameters: shards; order - JSON; out_id - where the number of the move goes, 0 if none has
 * begun; may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT naming the field; #TENURE_UNSAFE with what depends
 * on that which would be taken away; #TENURE_BUSY if the move err->token is in the way;
 * #TENURE_CONFLICT if a row has changed since `rev`; #TENURE_MISUSE; #TENURE_LIMIT;
 * #TENURE_REFUSED; #TENURE_FORBIDDEN; #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_shards_order(struct tenure_shards shards,
                            struct tenure_bytes order,
                            uint64_t *out_id,
                            struct tenure_error *err);

/**
 * Tries an order without carrying it out.
 *
 * Parameters: shards; order - as tenure_shards_order(), or empty for none; buf, len - the buffer
 * for JSON: `{"forbidden": [...], "orders": [...], "notes": [...]}`, with all that forbids the
 * order, the orders that the rebalancer would give after it, and explanations; out_needed - the
 * size needed, with the NUL; err - may be NULL.
 * Returns: #TENURE_OK, also for an order that would be refused; #TENURE_BUFFER_TOO_SMALL, only
 * *out_needed is written; #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any; waits for the cluster.
 * Since: 0.1.
 */
int32_t tenure_shards_plan(struct tenure_shards shards,
                           struct tenure_bytes order,
                           char *buf,
                           size_t len,
                           size_t *out_needed,
                           struct tenure_error *err);

/**
 * Waits until a move has ended, as this node sees it.
 *
 * Parameters: shards; id - the move's number, from tenure_shards_order(); 0 is no error;
 * timeout_ms - how long to wait, or TENURE_FOREVER; err - may be NULL.
 * Returns: #TENURE_OK when the move is done; #TENURE_CANCELLED with the reason for which it was
 * undone; #TENURE_TIMEOUT with its step, and why it does not go on; #TENURE_INVALID_ARGUMENT;
 * #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any; waits.
 * Since: 0.1.
 */
int32_t tenure_shards_wait(struct tenure_shards shards,
                           uint64_t id,
                           uint64_t timeout_ms,
                           struct tenure_error *err);

/**
 * Waits until a node that is drained leads no group, or one that leaves has gone.
 *
 * Parameters: shards; node - its name; timeout_ms - how long to wait, or TENURE_FOREVER; err - may
 * be NULL.
 * Returns: #TENURE_OK; #TENURE_TIMEOUT with the groups that are left, and why; otherwise as
 * tenure_shards_wait().
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits.
 * Since: 0.1.
 */
int32_t tenure_shards_wait_node(struct tenure_shards shards,
                                struct tenure_bytes node,
                                uint64_t timeout_ms,
                                struct tenure_error *err);

/**
 * Answers a question with JSON. The text may grow between two calls: repeat the call until it
 * fits.
 *
 * Parameters: shards; what - the question, one of: `ranges` (shards with their group, its leader
 * and its address), `route` (the same for the shard `number`), `groups`, `nodes`, `moves`, `why`
 * (reasons for which the group, the node or, by its `number`, the move does not go on; an empty
 * name and 0 for everything), `plan` (the orders that the rebalancer would give now; with an order
 * as the name those that would follow from it, and all that forbids it); name, number - as the
 * question needs them; buf, len - the buffer; out_needed - the size needed, with the NUL; err - may
 * be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any; waits until the table of shards was read once.
 * Since: 0.1.
 */
int32_t tenure_shards_ask(struct tenure_shards shards,
                          struct tenure_bytes what,
                          struct tenure_bytes name,
                          uint64_t number,
                          char *buf,
                          size_t len,
                          size_t *out_needed,
                          struct tenure_error *err);

/**
 * Gets the address to which requests for a shard go: that at which clients of the host reach the
 * leader of its group. It may be this node's own, also while its gate is still closed.
 *
 * Parameters: shards; shard; buf, len - the buffer; out_needed - the size needed, with the NUL, at
 * most 257; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_UNAVAILABLE
 * while no group has the shard, or its group has no leader that answers; #TENURE_INVALID_ARGUMENT;
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks; waits until the table of shards was read once.
 * Since: 0.1.
 */
int32_t tenure_shards_where(struct tenure_shards shards,
                            uint32_t shard,
                            char *buf,
                            size_t len,
                            size_t *out_needed,
                            struct tenure_error *err);

/**
 * Gets the members that have to confirm a write to a group that this node leads. Ask for them once
 * the write has a position in the log, and again until all of them have confirmed it: a member
 * that does not answer is excluded.
 *
 * Parameters: shards; group - its name; buf, len - where the names go, joined by newlines;
 * out_needed - the size needed, with the NUL, at most 1040; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_UNAVAILABLE
 * while too few members are in sync, or if this node is no member of the group: nothing may be
 * acknowledged; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_shards_acks(struct tenure_shards shards,
                           struct tenure_bytes group,
                           char *buf,
                           size_t len,
                           size_t *out_needed,
                           struct tenure_error *err);

/**
 * Checks that data of a move may be written here, at its target. Call it for each batch, under a
 * lock that covers the write of the batch too, and the host's `drop_shards`.
 *
 * Parameters: shards; id, epoch - the number of the move and the office of the source's leader, as
 * the batch has them from the #tenure_shard_copy; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_FENCED from a former leader, and for a move that has ended or has
 * been decided: the batch is refused for good; #TENURE_TIMEOUT if this node has not seen the order
 * yet: try again; #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks; waits until the table of shards was read once.
 * Since: 0.1.
 */
int32_t tenure_shards_may_copy(struct tenure_shards shards,
                               uint64_t id,
                               uint64_t epoch,
                               struct tenure_error *err);

/**
 * Opens a place for the statements of one operator. docs/statements.md lists them.
 *
 * Parameters: node; out_statements - where the handle goes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: free the handle with tenure_statements_free(). It does not keep the node open.
 * Threads: any.
 * Since: 0.1.
 */
int32_t tenure_statements_open(struct tenure_node node,
                               struct tenure_statements *out_statements,
                               struct tenure_error *err);

/**
 * Executes one statement, such as `SHOW LOCKS`, and keeps the answer for tenure_statements_answer().
 * The message of an error ends with the code that SQL has for it: `... (SQLSTATE 42601)`.
 *
 * Parameters: statements; statement - UTF-8, at most 1 MiB; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT for the statement; #TENURE_FORBIDDEN for a client
 * without the right; #TENURE_UNAVAILABLE; #TENURE_UNSUPPORTED; #TENURE_UNSAFE, #TENURE_BUSY and
 * #TENURE_CONFLICT for orders that cannot be carried out; for definitions also #TENURE_EXISTS,
 * #TENURE_NOT_FOUND and #TENURE_NOT_CONVERGED, as tenure_catalog_change_commit(); #TENURE_MISUSE;
 * #TENURE_LIMIT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any; waits for the cluster.
 * Since: 0.1.
 */
int32_t tenure_execute(struct tenure_statements statements,
                       struct tenure_bytes statement,
                       struct tenure_error *err);

/**
 * Gets the answer to the last statement that was executed: `{"tag": "SHOW", "columns": [{"name",
 * "type"}], "rows": [[..]], "notice": null}`. Instants are UTC ms.
 *
 * Parameters: statements; buf, len - the buffer; out_needed - the size needed, with the NUL; err -
 * may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_MISUSE if there
 * is none, because the last statement has failed; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any; with several threads on one handle an answer may be another thread's.
 * Since: 0.1.
 */
int32_t tenure_statements_answer(struct tenure_statements statements,
                                 char *buf,
                                 size_t len,
                                 size_t *out_needed,
                                 struct tenure_error *err);

/**
 * Frees the handle.
 *
 * Parameters: statements - may be 0 or already freed. Other threads may be inside calls on it.
 * Returns: nothing.
 * Threads: any, also in callbacks. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_statements_free(struct tenure_statements statements);

/**
 * Registers a handler for one kind of task. From then on the orchestrator may be given runs
 * whose tasks are all of kinds that it has handlers for. A kind that already has a handler gets
 * the new one; tries in progress keep theirs.
 *
 * Parameters: orchestrator; kind - 1 to 128 printable ASCII characters without space; handler -
 * see #tenure_task_fn; user - passed to it; free - called once with `user`, on any thread, when
 * the function is no longer used; not called in a forked child; may be NULL; flags - 0 or
 * TENURE_TASK_DEFERRED; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_MISUSE for a client of a cluster,
 * which runs no tasks; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: `user` is the library's after success, until it calls `free`. After a failure it
 * stays the caller's.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_orchestrator_register(struct tenure_orchestrator orchestrator,
                                     struct tenure_bytes kind,
                                     tenure_task_fn handler,
                                     void *user,
                                     void (*free)(void *user),
                                     uint32_t flags,
                                     struct tenure_error *err);

/**
 * Gets the description of a task.
 *
 * Parameters: task; out_info - start from TENURE_TASK_INFO_INIT; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the texts are the library's.
 * Threads: any; never waits.
 * Since: 0.1.
 */
int32_t tenure_task_get_info(struct tenure_task task,
                             struct tenure_task_info *out_info,
                             struct tenure_error *err);

/**
 * Gets the reason for which the handler has to stop, if it has to.
 *
 * Parameters: task; timeout_ms - how long to wait for such a reason, 0 for not at all;
 * out_stop - a #tenure_stop; err - may be NULL.
 * Returns: #TENURE_OK, also when the handler need not stop; #TENURE_INVALID_ARGUMENT;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any; waits for at most timeout_ms.
 * Since: 0.1.
 */
int32_t tenure_task_stop(struct tenure_task task,
                         uint64_t timeout_ms,
                         int32_t *out_stop,
                         struct tenure_error *err);

/**
 * Checks, by this node's own clocks, that the attempt still holds the run. Call it before and
 * after every write that a later attempt relies on.
 *
 * Parameters: task; out_remaining_ms - time until the lease ends, may be NULL; err - may be
 * NULL.
 * Returns: #TENURE_OK; #TENURE_EXPIRED once the lease may have ended, or the run has,
 * err->token is the attempt's; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any; never waits.
 * Since: 0.1.
 */
int32_t tenure_task_check(struct tenure_task task,
                          uint64_t *out_remaining_ms,
                          struct tenure_error *err);

/**
 * Reports the progress of the run. It is sent with the next renewal.
 *
 * Parameters: task; per_mille - 0 to 1000; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any; never waits.
 * Since: 0.1.
 */
int32_t tenure_task_progress(struct tenure_task task, uint32_t per_mille, struct tenure_error *err);

/**
 * Reads the latest checkpoint of the task, from this attempt or an earlier one.
 *
 * Parameters: task; buf, len - the buffer; out_needed - the size needed, with a NUL at the end;
 * 1 when there is no checkpoint; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any; never waits.
 * Since: 0.1.
 */
int32_t tenure_task_checkpoint(struct tenure_task task,
                               char *buf,
                               size_t len,
                               size_t *out_needed,
                               struct tenure_error *err);

/**
 * Saves a checkpoint, for the next try and the next attempt.
 *
 * Parameters: task; data - at most 65536 bytes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_FENCED when this attempt is not the present one;
 * #TENURE_INVALID_ARGUMENT; #TENURE_UNAVAILABLE; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing of the caller's is kept.
 * Threads: any; waits for the disk, or the cluster.
 * Since: 0.1.
 */
int32_t tenure_task_save_checkpoint(struct tenure_task task,
                                    struct tenure_bytes data,
                                    struct tenure_error *err);

/**
 * Sleeps after a piece of work, for as long as the schedule's throttle requires. Ends early
 * when the handler has to stop.
 *
 * Parameters: task; byte_count - number of bytes read and written since the last call;
 * out_stop - as tenure_task_stop(), may be NULL; err - may be NULL.
 * Returns: as tenure_task_stop().
 * Memory: nothing is kept.
 * Threads: any; waits.
 * Since: 0.1.
 */
int32_t tenure_task_pace(struct tenure_task task,
                         uint64_t byte_count,
                         int32_t *out_stop,
                         struct tenure_error *err);

/**
 * Ends a deferred task. Only the first call counts.
 *
 * Parameters: task; status - #TENURE_OK when the task is done, any other number when it has
 * failed; message - the reason of the failure, at most 4096 bytes; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing of the caller's is kept; free the handle.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_task_finish(struct tenure_task task,
                           int32_t status,
                           struct tenure_bytes message,
                           struct tenure_error *err);

/**
 * Frees the handle of a deferred task. A task that was not finished has failed.
 *
 * Parameters: task - may be 0 or already freed. Other threads may be inside calls on it.
 * Returns: nothing.
 * Threads: any, also in callbacks; never waits. In a forked child it does nothing.
 * Since: 0.1.
 */
void tenure_task_free(struct tenure_task task);

/**
 * Asks the holders of a lock to release it. Each holder gets a
 * #TENURE_EVENT_KIND_REVOKE_REQUESTED event with the name of the session that asks and its
 * reason. After `force_after_ms` the lock is taken away from those that still hold it, and its
 * lock-delay begins. A second request can bring that time forward, but not put it off.
 *
 * The lease of a gate is not reassigned until its holder confirms that the gate is closed, or
 * until the lease expires.
 *
 * Parameters: session; key; token - only this grant, or 0 for every holder; why - the reason,
 * at most 256 bytes of UTF-8; force_after_ms - by the ledger's clock, at most 86400000, or
 * TENURE_FOREVER for never; out_asked - the number of holders asked, may be NULL; err - may be
 * NULL.
 * Returns: #TENURE_OK, also when the lock is free; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED;
 * #TENURE_POISONED; #TENURE_UNAVAILABLE; #TENURE_IO; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks of a node in memory; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_session_revoke(struct tenure_session session,
                              struct tenure_bytes key,
                              uint64_t token,
                              struct tenure_bytes why,
                              uint64_t force_after_ms,
                              uint64_t *out_asked,
                              struct tenure_error *err);

/**
 * Lists the holders and the waiters of a lock as JSON: `{"holders": [as tenure_node_locks()],
 * "waiters": [{"node", "session", "mode", "waited_ms", "metadata"}], "delay_ms"}`. Holders are
 * sorted by token, waiters in the order in which they will get the lock. `delay_ms` is the rest
 * of the lock-delay. Linearizable.
 *
 * Parameters: session; key; buf, len - the buffer; out_needed - the size needed, with the NUL;
 * err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_UNAVAILABLE;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks of a node that is no member of a cluster.
 * Since: 0.1.
 */
int32_t tenure_session_contenders(struct tenure_session session,
                                  struct tenure_bytes key,
                                  char *buf,
                                  size_t len,
                                  size_t *out_needed,
                                  struct tenure_error *err);

/**
 * Gets the holder of a lock as far as this node knows, without a request. The answer may be
 * old.
 *
 * Parameters: session; key; buf, len - the buffer for the name of the (first) holder's session,
 * empty when the lock is free; out_needed - the size needed, with the NUL; at most 65;
 * out_token - the holder's fencing token, or 0, may be NULL; out_applied - the log index up to
 * which this node has applied, 0 for a node in memory, may be NULL; out_age_ms - the greatest
 * age that the answer can have, 0 for a node that is alone, may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_session_holder_local(struct tenure_session session,
                                    struct tenure_bytes key,
                                    char *buf,
                                    size_t len,
                                    size_t *out_needed,
                                    uint64_t *out_token,
                                    uint64_t *out_applied,
                                    uint64_t *out_age_ms,
                                    struct tenure_error *err);

/**
 * Replaces the metadata of a grant, which others see with the holder and in watches.
 *
 * Parameters: session; key; token - the grant's; metadata - at most 1024 bytes; err - may be
 * NULL.
 * Returns: #TENURE_OK; #TENURE_NOT_HOLDER when the grant is gone, err->token is the present
 * holder's token, or 0; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_UNAVAILABLE; #TENURE_IO; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks of a node in memory; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_session_annotate(struct tenure_session session,
                                struct tenure_bytes key,
                                uint64_t token,
                                struct tenure_bytes metadata,
                                struct tenure_error *err);

/**
 * Checks that the holder can rely on a grant for at least `left_ms` more, before a step that
 * takes so long. The node knows this without a request.
 *
 * Parameters: session; key; token - the grant's; left_ms; out_remaining_ms - the time that is
 * left, may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_EXPIRED when less is left, or nothing; #TENURE_INVALID_ARGUMENT;
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_session_ensure(struct tenure_session session,
                              struct tenure_bytes key,
                              uint64_t token,
                              uint64_t left_ms,
                              uint64_t *out_remaining_ms,
                              struct tenure_error *err);

/**
 * Gets the reason for which a grant was lost: a word as in the `lost` event. It is "" while the
 * lock is held and after it was released. The last 1024 losses of a session are remembered.
 *
 * Parameters: session; token - the grant's; buf, len - the buffer; out_needed - the size
 * needed, with the NUL; at most 16; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks; never waits.
 * Since: 0.1.
 */
int32_t tenure_session_loss(struct tenure_session session,
                            uint64_t token,
                            char *buf,
                            size_t len,
                            size_t *out_needed,
                            struct tenure_error *err);

/**
 * Gets the session's secret. With it a later process proves to tenure_node_take_over() that it
 * owns the session. Store the secret where only that process finds it. It changes when the
 * session is opened anew after a loss.
 *
 * Parameters: session; out_secret - where 16 bytes go; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED;
 * #TENURE_UNAVAILABLE; #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_session_secret(struct tenure_session session,
                              uint8_t *out_secret,
                              struct tenure_error *err);

/**
 * Lists the locks that this session has got from the session that it has taken over, as JSON:
 * `[{"key", "token"}]`, sorted by token, with keys as in tenure_node_locks(). From the first
 * call on the caller has to release them, like any other lock.
 *
 * Parameters: session; buf, len - the buffer; out_needed - the size needed, with the NUL; err -
 * may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_UNAVAILABLE;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks of a node that is no member of a cluster.
 * Since: 0.1.
 */
int32_t tenure_session_inherited(struct tenure_session session,
                                 char *buf,
                                 size_t len,
                                 size_t *out_needed,
                                 struct tenure_error *err);

/**
 * Opens a session that takes the place of another one, whose process may be gone or stopped.
 * The old session ends, and its requests are refused from then on. With `keep` the new session
 * gets the old one's locks, each under a new and larger fencing token, so that writes with the
 * old token are fenced; tenure_session_inherited() lists these locks. Without `keep` they are
 * lost, and free when their lock-delays are over.
 *
 * Parameters: node; name, ttl_ms - as for tenure_session_open(); secret - the 16 bytes of the
 * old session's tenure_session_secret(); keep; out_session - where the handle goes; err - may
 * be NULL.
 * Returns: as tenure_session_open(); #TENURE_EXPIRED when the old session has ended;
 * #TENURE_LIMIT when it holds more than 4096 locks.
 * Memory: end it with tenure_session_close(), free the handle with tenure_session_free().
 * Threads: any; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_node_take_over(struct tenure_node node,
                              struct tenure_bytes name,
                              uint64_t ttl_ms,
                              struct tenure_bytes secret,
                              bool keep,
                              struct tenure_session *out_session,
                              struct tenure_error *err);

/**
 * The library's version as a number: major * 1000000 + minor * 1000 + patch. Compare with
 * TENURE_VERSION_NUMBER of the header.
 *
 * Returns: the number.
 * Threads: any, also in callbacks and after fork().
 * Since: 0.1.
 */
uint32_t tenure_version_number(void);

/**
 * The library's version as text, for example "0.1.0".
 *
 * Returns: the text, never NULL.
 * Memory: static, not to be freed.
 * Threads: any, also in callbacks and after fork().
 * Since: 0.1.
 */
const char *tenure_version_string(void);

/**
 * The ABI version that the library was built with. A header fits if its TENURE_ABI_VERSION is
 * the same.
 *
 * Returns: the number.
 * Threads: any, also in callbacks and after fork().
 * Since: 0.1.
 */
uint32_t tenure_abi_version(void);

/**
 * Watches the holder of a lock, or of all locks whose names begin with a prefix. The first
 * events give the present state: #TENURE_EVENT_KIND_HELD or, for one lock,
 * #TENURE_EVENT_KIND_FREED. Each change follows as an event, those of one lock in order. A slow
 * host may miss changes in between, but never the last one. The node is told of changes: it
 * polls nothing and writes nothing.
 *
 * Parameters: node; name - a key, or with TENURE_WATCH_PREFIX the beginning of keys, which may
 * be empty; flags - 0 or TENURE_WATCH_PREFIX; on_event, user - see #tenure_event_fn;
 * out_watch - the number for tenure_node_unwatch(), may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_IO;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: `user` is the caller's and must live until tenure_node_unwatch() or
 * tenure_node_close() has returned.
 * Threads: any, also in callbacks.
 * Since: 0.1.
 */
int32_t tenure_node_watch(struct tenure_node node,
                          struct tenure_bytes name,
                          uint32_t flags,
                          tenure_event_fn on_event,
                          void *user,
                          uint64_t *out_watch,
                          struct tenure_error *err);

/**
 * Ends a watch. The callback does not run after this function has returned. If it is called
 * inside that callback, the callback still runs to its end.
 *
 * Parameters: node; watch - its number; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT when no watch has that number;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Threads: any, also in callbacks; waits for the callback if it is running on another thread.
 * Since: 0.1.
 */
int32_t tenure_node_unwatch(struct tenure_node node, uint64_t watch, struct tenure_error *err);

/**
 * Campaigns in an election, and waits, first come first served, until elected. An election is
 * the lock of the same name: its first holder leads, and the holder's metadata is the value
 * that the leader proclaims. tenure_node_watch() reports both, and tenure_session_contenders()
 * lists the candidates.
 *
 * Parameters: session; name - 1 to 1024 bytes; value - to proclaim, at most 1024 bytes;
 * ttl_ms - time for which the leadership outlives its last renewal, 100 to 86400000;
 * timeout_ms - how long to wait, 0 to try, or TENURE_FOREVER; out_token - the leader's term,
 * larger than that of every leader before it; err - may be NULL.
 * Returns: as tenure_session_acquire().
 * Memory: nothing is kept.
 * Threads: any; waits.
 * Since: 0.1.
 */
int32_t tenure_election_campaign(struct tenure_session session,
                                 struct tenure_bytes name,
                                 struct tenure_bytes value,
                                 uint64_t ttl_ms,
                                 uint64_t timeout_ms,
                                 uint64_t *out_token,
                                 struct tenure_error *err);

/**
 * Replaces the value that the leader proclaims. Watches see the values in order.
 *
 * Parameters: session; name; token - the leader's term; value - at most 1024 bytes; err - may
 * be NULL.
 * Returns: #TENURE_OK; #TENURE_NOT_HOLDER when the session no longer leads: nothing was
 * proclaimed, err->token is the present leader's term, or 0; #TENURE_INVALID_ARGUMENT;
 * #TENURE_CLOSED; #TENURE_POISONED; #TENURE_UNAVAILABLE; #TENURE_IO; #TENURE_BAD_HANDLE;
 * #TENURE_FORKED.
 * Memory: nothing is kept.
 * Threads: any, also in callbacks of a node in memory; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_election_proclaim(struct tenure_session session,
                                 struct tenure_bytes name,
                                 uint64_t token,
                                 struct tenure_bytes value,
                                 struct tenure_error *err);

/**
 * Gets the value that the leader of an election proclaims. Linearizable.
 * tenure_session_holder() gives the leader's name.
 *
 * Parameters: session; name; buf, len - the buffer for the value, which may hold NULs;
 * out_needed - the size needed, with the NUL at its end; out_token - the leader's term, 0 when
 * nobody leads, may be NULL; err - may be NULL.
 * Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
 * #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_UNAVAILABLE;
 * #TENURE_BAD_HANDLE; #TENURE_FORKED.
 * Memory: the caller's.
 * Threads: any, also in callbacks of a node that is no member of a cluster.
 * Since: 0.1.
 */
int32_t tenure_election_leader(struct tenure_session session,
                               struct tenure_bytes name,
                               char *buf,
                               size_t len,
                               size_t *out_needed,
                               uint64_t *out_token,
                               struct tenure_error *err);

/**
 * Gives up the leadership. The next candidate leads at once.
 *
 * Parameters: session; name; token - the leader's term; err - may be NULL.
 * Returns: as tenure_session_release().
 * Memory: nothing is kept.
 * Threads: any, also in callbacks of a node in memory; waits for the disk of a durable node.
 * Since: 0.1.
 */
int32_t tenure_election_resign(struct tenure_session session,
                               struct tenure_bytes name,
                               uint64_t token,
                               struct tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* TENURE_H */
