/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Conventions, statuses and basic types of the C API.
 *
 * Handles. Objects are identified by typed integer handles, passed by value. A handle that was
 * never issued, is freed or has another type yields #TENURE_ERR_BAD_HANDLE and is never
 * dereferenced. A handle may be freed while other threads use it. The zero handle identifies
 * nothing.
 *
 * Outcomes. A wait that times out fails with #TENURE_ERR_TIMEOUT. Creating something under a name
 * that is taken fails with #TENURE_ERR_EXISTS, and naming something that is not there fails with
 * #TENURE_ERR_NOT_FOUND. A lock always exists: a query of a free lock succeeds, and a token that
 * is not its current grant gives #TENURE_ERR_NOT_HOLDER.
 *
 * Statuses. Functions return a #tenure_status as int32_t: 0 is success, 1-99 are expected
 * outcomes, 100-199 usage errors, 200-299 environment failures, and 900-999 library bugs. Classify
 * unknown statuses with tenure_status_is().
 *
 * Common errors. Any function may return #TENURE_ERR_INVALID_ARGUMENT, #TENURE_ERR_BAD_HANDLE,
 * #TENURE_ERR_FORKED, #TENURE_ERR_CLOSED, #TENURE_ERR_LIMIT, #TENURE_ERR_POISONED, or
 * #TENURE_ERR_PANIC, which means that a bug was caught. A panic poisons the node: from then on the
 * node can only report its status and be closed. Two kinds of panic do not poison a node. A panic
 * in a function that takes the handle of an orchestrator task fails only that task. A panic in a
 * function that takes no handle fails only that call. A function that uses the ledger may also
 * return #TENURE_ERR_UNAVAILABLE (no quorum in time, so the outcome is unknown), #TENURE_ERR_IO,
 * #TENURE_ERR_FORBIDDEN (denied by the ACL) or #TENURE_ERR_UNSUPPORTED (the external lock service
 * or the minimal build lacks the feature).
 *
 * Parameters. Inputs come first, then callbacks, outputs (`out_*`) and `err`. Outputs are written
 * only on success, unless a function says otherwise. Inputs are borrowed for the duration of the
 * call, and copied if needed later. Durations are in milliseconds.
 *
 * Options. Options are passed in a struct. Initialize it with its `TENURE_*_INIT` macro, which
 * sets `struct_size` and the defaults. No number stands for "the default": 0 means 0, and is
 * rejected where that makes no sense. Unknown flags and nonzero reserved fields are rejected. A
 * later release may append fields. It uses their defaults for a program that was compiled without
 * them, and rejects a field that it does not know unless that field is 0.
 *
 * Results. A result of variable size is allocated by the library. One call of tenure_free() frees
 * it, with everything that it points to. Only reports, such as a status or a run history, are
 * returned as JSON. A later release may append fields to any struct that the library allocates, so
 * a list is an array of pointers.
 *
 * Threads. Every function documents its thread rules. No function is async-signal-safe. A call
 * needs at most 64 KiB of stack. See #tenure_done_fn for the rules that apply to callbacks.
 *
 * Thread cancellation. A thread that is cancelled inside a call aborts the process, because the
 * library cannot be unwound. If the host uses pthread_cancel(3), disable cancellation around each
 * call with pthread_setcancelstate(3), and end a wait by its timeout or by closing its session.
 *
 * fork(). In a forked child, calls on the parent's handles return #TENURE_ERR_FORKED, gates are
 * closed, and freeing a handle does nothing. The child may open its own node. A daemon must open
 * its node after it forks.
 *
 * File descriptors. While a node is open, close only descriptors that you opened yourself. In
 * particular, do not call closefrom(3). If the host closes the files of a durable node, the node
 * detects that and is poisoned. It checks a descriptor before each use, so a file that reuses
 * the number is at risk only from an operation that is already in progress. There is no such
 * protection for network connections.
 *
 * Process state. The library's threads are named `tenure-*` and block asynchronous signals. A
 * child process that a callback starts inherits that mask, so clear it in the child. The library
 * installs no signal handlers, never writes to descriptors 0 to 2, keeps its own descriptors at 3
 * and above with FD_CLOEXEC, and aborts the process only if `gate.on_expiry` requests it, or if
 * memory runs out.
 */
#ifndef TENURE_BASE_H
#define TENURE_BASE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/** Version of these headers. See tenure_version_number(). */
#define TENURE_VERSION_MAJOR 0
#define TENURE_VERSION_MINOR 4
#define TENURE_VERSION_PATCH 0
#define TENURE_VERSION_NUMBER 4000
#define TENURE_VERSION_STRING "0.4.0"

/** Makes the compiler warn if the result of a function is ignored. */
#if defined(__GNUC__)
#define TENURE_MUST_USE __attribute__((warn_unused_result))
#else
#define TENURE_MUST_USE
#endif

/**
 * ABI version. It changes only when compiled programs would break. Opening a node or a fence fails
 * with #TENURE_ERR_ABI_MISMATCH unless the header and the library agree on it.
 */
#define TENURE_ABI_VERSION 1

/**
 * A timeout that never expires.
 */
#define TENURE_FOREVER UINT64_MAX

/**
 * Status property: a retry may succeed. After #TENURE_ERR_CONFLICT, read the state again first;
 * after #TENURE_ERR_REPLACED, restart the transaction.
 */
#define TENURE_IS_RETRIABLE 1

/**
 * Status property: the operation may have taken effect despite the error.
 */
#define TENURE_IS_MAYBE_APPLIED 2

/**
 * Status property: the object is no longer usable.
 */
#define TENURE_IS_FATAL 4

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
  TENURE_ERR_BUSY = 1,
  /**
   * The operation timed out. If it was a lock request, the lock is not held.
   */
  TENURE_ERR_TIMEOUT = 2,
  /**
   * The token does not identify a current grant: the lock was never granted, was already
   * released, or was lost.
   */
  TENURE_ERR_NOT_HOLDER = 3,
  /**
   * The session or the lease has expired.
   */
  TENURE_ERR_EXPIRED = 4,
  /**
   * The fencing token or epoch is stale: a higher one has been seen.
   */
  TENURE_ERR_FENCED = 5,
  /**
   * The operation was cancelled before it took effect.
   */
  TENURE_ERR_CANCELLED = 6,
  /**
   * The gate rejected the write or the heartbeat. The message gives the reason.
   */
  TENURE_ERR_DENIED = 7,
  /**
   * The write outlasted its lease or epoch. It may have taken effect and must not be
   * acknowledged.
   */
  TENURE_ERR_UNCERTAIN = 8,
  /**
   * The lock has no holder but cannot be acquired yet. Its previous holder lost it without
   * releasing it, so it stays unavailable for the lock-delay: a waiting period that lets the
   * requests of that holder finish.
   */
  TENURE_ERR_LOCK_DELAY = 9,
  /**
   * The previous holder's lease may still be valid. The error gives the maximum time to wait.
   */
  TENURE_ERR_TOO_EARLY = 10,
  /**
   * The state was modified after the caller read it. Read it again before retrying.
   */
  TENURE_ERR_CONFLICT = 11,
  /**
   * The operation was rejected because it would endanger data or availability. For example, it
   * would leave a group with too few replicas or without a primary, or it must wait for
   * in-flight writes that the gate does not track in its current mode. The message gives the
   * cause.
   */
  TENURE_ERR_UNSAFE = 12,
  /**
   * An object with this name already exists.
   */
  TENURE_ERR_EXISTS = 13,
  /**
   * No object with this name exists.
   */
  TENURE_ERR_NOT_FOUND = 14,
  /**
   * A catalog object cannot be changed again yet: some hosts have not applied its previous
   * change, or still have transactions that use the older version. The message names the hosts.
   */
  TENURE_ERR_NOT_CONVERGED = 15,
  /**
   * A catalog object was modified after the transaction started. Restart the transaction.
   */
  TENURE_ERR_REPLACED = 16,
  /**
   * The operation cannot complete yet, and nothing has failed. Call it again. A host's callback
   * returns this status to be called again within milliseconds.
   */
  TENURE_ERR_AGAIN = 17,
  /**
   * An argument is out of range, malformed or unexpectedly NULL. The message names the argument.
   */
  TENURE_ERR_INVALID_ARGUMENT = 100,
  /**
   * The call is not allowed in the current state. The message names the state.
   */
  TENURE_ERR_MISUSE = 101,
  /**
   * The call would deadlock, for example because it blocks inside a callback.
   */
  TENURE_ERR_WOULD_DEADLOCK = 102,
  /**
   * The object was opened before a fork and cannot be used in the child process.
   */
  TENURE_ERR_FORKED = 103,
  /**
   * The object has been closed.
   */
  TENURE_ERR_CLOSED = 104,
  /**
   * The header and the library have different ABI versions.
   */
  TENURE_ERR_ABI_MISMATCH = 106,
  /**
   * The handle is invalid: it was never issued, has been freed, or has the wrong type.
   */
  TENURE_ERR_BAD_HANDLE = 107,
  /**
   * The setting does not exist. The message names it.
   */
  TENURE_ERR_UNKNOWN_OPTION = 108,
  /**
   * The node does not support the operation or option, for example because the host's lock
   * service lacks it. The message names the feature.
   */
  TENURE_ERR_UNSUPPORTED = 109,
  /**
   * The cluster's ACL does not allow this client to perform the operation. The message names the
   * missing permission.
   */
  TENURE_ERR_FORBIDDEN = 110,
  /**
   * An I/O operation failed. `os_errno` gives the cause.
   */
  TENURE_ERR_IO = 200,
  /**
   * Required data is missing from the data directory. The library does not recreate it. The
   * message names the file.
   */
  TENURE_ERR_DATA_LOST = 201,
  /**
   * Stored data is malformed or fails its checksum. The message names the file.
   */
  TENURE_ERR_DATA_CORRUPT = 202,
  /**
   * The data directory belongs to another node or cluster. The message names the file.
   */
  TENURE_ERR_DATA_FOREIGN = 203,
  /**
   * The data directory is in use by another process, or by another node in this process.
   */
  TENURE_ERR_DATA_LOCKED = 204,
  /**
   * The data was written in a format version that this library cannot read.
   */
  TENURE_ERR_DATA_VERSION = 205,
  /**
   * A limit was reached. The message names the limit and its value.
   */
  TENURE_ERR_LIMIT = 206,
  /**
   * The service is temporarily unavailable, for example without a quorum. A retry may succeed.
   */
  TENURE_ERR_UNAVAILABLE = 207,
  /**
   * The connection was rejected because of a cluster mismatch, an unknown or removed node, a
   * replaced disk, a duplicate node, a certificate for another name, or an incompatible version.
   * The message gives the cause.
   */
  TENURE_ERR_REFUSED = 208,
  /**
   * The host's lock service threw an exception, panicked, returned an invalid response or
   * violated its contract. The message gives the cause.
   */
  TENURE_ERR_SERVICE_FAILED = 209,
  /**
   * A panic was caught inside the library. The object is now poisoned, which means permanently
   * disabled.
   */
  TENURE_ERR_PANIC = 900,
  /**
   * An internal invariant was violated. Please report this as a bug.
   */
  TENURE_ERR_INTERNAL = 901,
  /**
   * An earlier failure has disabled the object. It can still report its status and be closed,
   * but every other call fails. The gates of a poisoned node reject all writes.
   */
  TENURE_ERR_POISONED = 902,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_status tenure_status;
#else
typedef int32_t tenure_status;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Log level. Each level includes the ones before it.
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
   * Failures that need an operator.
   */
  TENURE_LOG_LEVEL_ERROR = 1,
  /**
   * Conditions that may become failures.
   */
  TENURE_LOG_LEVEL_WARN = 2,
  /**
   * State changes.
   */
  TENURE_LOG_LEVEL_INFO = 3,
  /**
   * Details for troubleshooting.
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
 * A borrowed byte string. Text is UTF-8 and need not be NUL-terminated. `{NULL, 0}` is empty.
 */
typedef struct tenure_bytes {
  /**
   * First byte. May be NULL only if `len` is 0.
   */
  const void *ptr;
  /**
   * Length in bytes.
   */
  size_t len;
} tenure_bytes;

/**
 * Receives log lines one at a time, on a library thread that holds no lock. `target` names the
 * module, and `message` has no newline. Both are valid until the callback returns. If more than
 * 1024 lines are queued, further lines are dropped and their number is logged. In all other
 * respects, the rules of #tenure_done_fn apply.
 */
typedef void (*tenure_log_fn)(void *user,
                              int32_t level,
                              struct tenure_bytes target,
                              struct tenure_bytes message);

/**
 * A name and a value, such as a setting or a label.
 */
typedef struct tenure_pair {
  /**
   * Name, as UTF-8.
   */
  struct tenure_bytes name;
  /**
   * Value, as UTF-8.
   */
  struct tenure_bytes value;
} tenure_pair;

/**
 * Error details, in memory that the caller provides. It needs no initialization and no cleanup.
 * After a successful call, `status` is #TENURE_OK and `message` is empty.
 */
typedef struct tenure_error {
  /**
   * Always 256, set by the library.
   */
  uint32_t struct_size;
  /**
   * The status that the call returned.
   */
  int32_t status;
  /**
   * Properties of the status: a bitwise OR of TENURE_IS_RETRIABLE, TENURE_IS_MAYBE_APPLIED and
   * TENURE_IS_FATAL.
   */
  uint32_t flags;
  /**
   * errno of the failed system call, or 0.
   */
  int32_t os_errno;
  /**
   * The fencing token or epoch that the error concerns, or 0. For example, after
   * #TENURE_ERR_BUSY it is the token of the lock's holder.
   */
  uint64_t token;
  /**
   * Time until a retry can succeed, in ms, after #TENURE_ERR_TOO_EARLY; otherwise 0.
   */
  uint64_t retry_after_ms;
  /**
   * Must be 0.
   */
  uint64_t reserved;
  /**
   * Description that names the argument, file, key or limit concerned. Always NUL-terminated,
   * and truncated at a character boundary.
   */
  char message[216];
} tenure_error;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Returns the library's version.
 *
 * @return major * 1000000 + minor * 1000 + patch. Compare it with TENURE_VERSION_NUMBER.
 * @note Thread-safe and non-blocking. May be called from a callback and after fork().
 */
uint32_t tenure_version_number(void);

/**
 * Returns the library's version as text, such as "0.1.0".
 *
 * @return A static string.
 * @note Thread-safe and non-blocking. May be called from a callback and after fork().
 */
const char *tenure_version_string(void);

/**
 * Returns the library's ABI version.
 *
 * @return The TENURE_ABI_VERSION that the library was built with.
 * @note Thread-safe and non-blocking. May be called from a callback and after fork().
 */
uint32_t tenure_abi_version(void);

/**
 * Returns the name of a status, such as "TENURE_ERR_BUSY".
 *
 * @param status Any number.
 * @return A static string; "TENURE_?" for an unknown status.
 * @note Thread-safe and non-blocking. May be called from a callback and after fork().
 */
const char *tenure_status_name(int32_t status);

/**
 * Returns a short description of a status.
 *
 * @param status Any number.
 * @return A static string; "unknown status" for an unknown status.
 * @note Thread-safe and non-blocking. May be called from a callback and after fork().
 */
const char *tenure_status_text(int32_t status);

/**
 * Tests the properties of a status, including a status that is newer than this header.
 *
 * @param status Any number.
 * @param predicate One or more of TENURE_IS_RETRIABLE, TENURE_IS_MAYBE_APPLIED and
 *   TENURE_IS_FATAL.
 * @return True if the status has all the properties; false if it lacks any of them, or if the
 *   library does not know the status.
 * @note Thread-safe and non-blocking. May be called from a callback and after fork().
 */
bool tenure_status_is(int32_t status, uint32_t predicate);

/**
 * Frees a result that the library allocated, with everything that it points to.
 *
 * @param result A result that has not been freed yet, or NULL.
 * @note Thread-safe. May be called from a callback.
 */
void tenure_free(void *result);

/**
 * Writes a warning to the library's log. The C++ wrappers use this function for errors that their
 * interface cannot return.
 *
 * @param message UTF-8 text of at most 4096 bytes.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_log_warn(struct tenure_bytes message, tenure_error *err);

/**
 * Sets the process-wide log callback. Nothing is logged until a callback is set. A forked child
 * inherits the callback once it opens a node, so a daemon may set it before it forks.
 *
 * @param level The most verbose #tenure_log_level to deliver.
 * @param on_line The callback, or NULL to disable logging.
 * @param user Passed to the callback. Must remain valid until another call replaces the callback.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_IO if the log thread cannot be started. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe. May be called from a callback. If another thread is running the previous
 *   callback, this call waits for that callback to return. The previous callback is never called
 *   again.
 */
int32_t tenure_log_set(int32_t level, tenure_log_fn on_line, void *user, tenure_error *err);

#if defined(TENURE_ENABLE_INJECT)
/**
 * Makes the library panic, to test how the host handles a panic. Only test builds have this
 * function.
 *
 * @param calls If this is n, the n-th subsequent API call on this thread panics. 0 disables
 *   it.
 * @param callbacks If this is n, the n-th subsequent callback on any thread panics. 0 disables
 *   it.
 * @note Thread-safe.
 */
void tenure_test_inject(uint32_t calls, uint32_t callbacks);
#endif

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_BASE_H */
