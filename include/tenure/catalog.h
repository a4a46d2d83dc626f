/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * The schema catalog: definitions that all hosts apply in the same order. See
 * docs/guides/catalog.md.
 *
 * A change is a list of steps, such as create or drop, that commit atomically. Each host stores a
 * position, which identifies the last change that the host has applied. A transaction holds a
 * catalog lease on the objects that it reads. A change has converged once every host has applied
 * it and no lease uses an older version of the changed objects.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_CATALOG_H
#define TENURE_CATALOG_H

#include "node.h"

/**
 * Step flag: `IF NOT EXISTS` for a create, and `IF EXISTS` for other actions.
 */
#define TENURE_CATALOG_CONDITIONAL 1

/**
 * Step flag: a drop also drops the children, instead of failing.
 */
#define TENURE_CATALOG_CASCADE 2

/**
 * Action of a step or an effect.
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
   * Replaces the definition. As an effect, it may also rename the object.
   */
  TENURE_CATALOG_ACTION_ALTER = 2,
  /**
   * Renames an object. Only steps have this action.
   */
  TENURE_CATALOG_ACTION_RENAME = 3,
  /**
   * Drops an object.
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
 * Effect of a batch on one object. The size of this struct never changes.
 */
typedef struct tenure_catalog_effect {
  /**
   * A #tenure_catalog_action.
   */
  int32_t action;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * Object ID, never reused.
   */
  uint64_t id;
  /**
   * For a create: ID of the parent, or 0.
   */
  uint64_t parent;
  /**
   * Version, from 1; 0 for a drop.
   */
  uint64_t version;
  /**
   * Object kind.
   */
  tenure_bytes kind;
  /**
   * Object name after the effect.
   */
  tenure_bytes name;
  /**
   * For an alter: the previous name; empty if unchanged.
   */
  tenure_bytes former_name;
  /**
   * For a create or alter: the definition. `ptr` is NULL if it is unchanged.
   */
  tenure_bytes payload;
  /**
   * Must be 0.
   */
  uint64_t reserved[2];
} tenure_catalog_effect;

/**
 * Effects that a host applies atomically. Valid until the callback returns.
 */
typedef struct tenure_catalog_batch {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * 1 if the batch is a full snapshot, so the host must first drop all its objects; otherwise 0.
   */
  int32_t is_reset;
  /**
   * The host's position after the batch, 24 bytes. Store it in the same transaction as the
   * effects.
   */
  tenure_bytes position;
  /**
   * The effects in order: parents are created before their children and dropped after them.
   */
  const struct tenure_catalog_effect *effects;
  /**
   * Number of effects. May be 0.
   */
  size_t effect_count;
} tenure_catalog_batch;

/**
 * Applies a batch. Returns #TENURE_OK once the effects and the position have been persisted in one
 * atomic write. After any other status, the batch is retried with a backoff from 0.1 s to 10 s,
 * and operators see `err->message`.
 *
 * Calls are serialized on a library thread. Blocking functions return #TENURE_ERR_WOULD_DEADLOCK
 * there. The callback must not throw, call longjmp or exit its thread.
 */
typedef int32_t (*tenure_catalog_apply_fn)(void *user,
                                           const struct tenure_catalog_batch *batch,
                                           tenure_error *err);

/**
 * One step of a change. The size of this struct never changes. Initialize the struct with
 * TENURE_CATALOG_STEP_INIT.
 */
typedef struct tenure_catalog_step {
  /**
   * A #tenure_catalog_action.
   */
  int32_t action;
  /**
   * TENURE_CATALOG_CONDITIONAL and TENURE_CATALOG_CASCADE, as needed.
   */
  uint32_t flags;
  /**
   * Object kind, such as `collection`: 1 to 32 characters from `a-z` and `_`.
   */
  tenure_bytes kind;
  /**
   * Object name, 1 to 255 bytes.
   */
  tenure_bytes name;
  /**
   * For a create: kind of the parent; empty for any.
   */
  tenure_bytes parent_kind;
  /**
   * For a create: name of the parent; empty for none.
   */
  tenure_bytes parent;
  /**
   * For a create or alter: the definition, at most 64 KiB.
   */
  tenure_bytes payload;
  /**
   * For a rename: the new name.
   */
  tenure_bytes new_name;
  /**
   * For an alter or rename: the required current version; 0 for any.
   */
  uint64_t expected;
  /**
   * Must be 0.
   */
  uint64_t reserved[3];
} tenure_catalog_step;

/**
 * Validates a change before it is committed. Any status except #TENURE_OK rejects the change, and
 * is returned to the committer with `err->message`.
 *
 * Each change, including a change made by a DDL statement, is validated by one host. Normally that
 * host is in the process that starts the change or receives the change from a client. If that
 * process has no catalog host, the host of another member validates the change. A host that runs
 * on a client node validates only its own changes. If the callback does not return within
 * `request_timeout_ms`, the change fails with #TENURE_ERR_UNAVAILABLE.
 *
 * For changes committed through this catalog handle, the callback runs on the committing thread.
 * For other changes, it runs on up to 16 library threads concurrently, possibly twice per change.
 * Blocking functions return #TENURE_ERR_WOULD_DEADLOCK there. The callback must not throw, call
 * longjmp or exit its thread.
 */
typedef int32_t (*tenure_catalog_check_fn)(void *user,
                                           const struct tenure_catalog_step *steps,
                                           size_t step_count,
                                           tenure_error *err);

/**
 * Options and callbacks of a catalog host.
 */
typedef struct tenure_catalog_opts {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * The position that the host has stored; empty if it has no data.
   */
  tenure_bytes position;
  /**
   * Supported object kinds, such as `collection,index`. No other kind can be created while the
   * host runs.
   */
  tenure_bytes kinds;
  /**
   * Passed to every callback.
   */
  void *user;
  /**
   * Required.
   */
  tenure_catalog_apply_fn apply_batch;
  /**
   * May be NULL.
   */
  tenure_catalog_check_fn check_batch;
  /**
   * Called once with `user`, after the last callback has returned. See tenure_catalog_free().
   * Not called if the library rejects this struct, nor in a forked child. May be NULL.
   */
  void (*free)(void *user);
  /**
   * Must be 0.
   */
  uint64_t reserved[4];
} tenure_catalog_opts;

/**
 * A host's connection to the catalog.
 */
typedef struct tenure_catalog {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_catalog;

/**
 * A change: a list of steps that commit atomically. Use a change from one thread at a time.
 */
typedef struct tenure_catalog_change {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_catalog_change;

/**
 * Result of a committed change.
 */
typedef struct tenure_catalog_committed {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * 1 if all hosts have applied the change and no transaction uses an older version; otherwise
   * 0.
   */
  int32_t converged;
  /**
   * The position that a host reaches by applying the change.
   */
  uint8_t position[24];
  /**
   * Names of the hosts for which the change is still waiting, separated by newlines. Valid until
   * the change is committed again or freed.
   */
  tenure_bytes pending_hosts;
} tenure_catalog_committed;

/**
 * A transaction's lease on the objects that it reads.
 */
typedef struct tenure_catalog_lease {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_catalog_lease;

/**
 * An object as a lease sees it. Its strings are valid until the lease ends.
 */
typedef struct tenure_catalog_object {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * Object ID, never reused.
   */
  uint64_t id;
  /**
   * ID of the parent, or 0.
   */
  uint64_t parent;
  /**
   * Version, from 1. A parent's version also increases when its children change.
   */
  uint64_t version;
  /**
   * Object kind.
   */
  tenure_bytes kind;
  /**
   * Object name.
   */
  tenure_bytes name;
  /**
   * Definition, in the host's format.
   */
  tenure_bytes payload;
} tenure_catalog_object;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Registers this process as a catalog host. From then on, an object can change again only after
 * this host has applied the object's previous change and has ended its leases on older versions of
 * the object. Changes stop waiting for this host if its session expires.
 *
 * @param node Node handle.
 * @param opts Options and callbacks. On success the library owns `opts->user` until it calls
 *   `opts->free`.
 * @param out_catalog Receives the handle. Call tenure_catalog_close() and then
 *   tenure_catalog_free() on it.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_DATA_FOREIGN if `opts->position` belongs to another catalog or is ahead of
 *   this catalog; #TENURE_ERR_UNSUPPORTED if the catalog has object kinds that the host does not
 *   support; #TENURE_ERR_MISUSE if the node already has a catalog. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_catalog_open(tenure_node node,
                            const struct tenure_catalog_opts *opts,
                            struct tenure_catalog *out_catalog,
                            tenure_error *err);

/**
 * Closes the catalog. Changes no longer wait for this host's leases. Those leases therefore
 * protect nothing, and tenure_catalog_lease_finish() fails for them. Idempotent.
 *
 * @param catalog Catalog handle.
 * @param timeout_ms Maximum wait for a running callback, in ms. If the callback takes longer, this
 *   call stops waiting. The node cannot open another catalog until that callback returns.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_catalog_close(struct tenure_catalog catalog,
                             uint64_t timeout_ms,
                             tenure_error *err);

/**
 * Closes the catalog if it is still open, and frees the handle.
 *
 * Waits without a timeout for running callbacks, and then calls the host's `free`. Because of this
 * wait, do not hold a lock that a callback needs. No callback runs after this function returns.
 * Inside a host callback, this function does not wait, and `free` is called when the last callback
 * has returned.
 *
 * @param catalog Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_catalog_free(struct tenure_catalog catalog);

/**
 * Starts a change.
 *
 * @param catalog Catalog handle.
 * @param out_change Receives the handle. Free it with tenure_catalog_change_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_catalog_change_begin(struct tenure_catalog catalog,
                                    struct tenure_catalog_change *out_change,
                                    tenure_error *err);

/**
 * Adds a step to a change. The step is validated at commit, against the result of the preceding
 * steps.
 *
 * @param change Change handle.
 * @param step The step. Fields that its action does not use must be empty.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the change was, or may have been, committed. Otherwise #TENURE_OK
 *   or a common error.
 * @note Use a change from one thread at a time.
 */
int32_t tenure_catalog_change_add(struct tenure_catalog_change change,
                                  const struct tenure_catalog_step *step,
                                  tenure_error *err);

/**
 * Commits a change. First waits for earlier changes of the same objects to converge. After the
 * commit, waits for this change to converge. If that second wait times out, the call still
 * succeeds, but this host may not have applied the change yet.
 *
 * @param change Change handle.
 * @param wait_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_committed Receives the result. Initialize it with TENURE_CATALOG_COMMITTED_INIT.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK once committed, even if not converged. After #TENURE_ERR_UNAVAILABLE the
 *   outcome is unknown: commit again, which is idempotent. The outcome may also be unknown after
 *   #TENURE_ERR_CLOSED and #TENURE_ERR_POISONED. Any other status means that nothing was
 *   committed: #TENURE_ERR_EXISTS; #TENURE_ERR_NOT_FOUND; #TENURE_ERR_CONFLICT, with the actual
 *   version in `err->token`; #TENURE_ERR_UNSAFE if a dropped object has children;
 *   #TENURE_ERR_NOT_CONVERGED if an earlier change is waiting for hosts; #TENURE_ERR_UNSUPPORTED
 *   if a host does not support a kind; the status from `check_batch`; or a common error.
 * @note Blocking. Use a change from one thread at a time. Returns #TENURE_ERR_WOULD_DEADLOCK in a
 *   callback.
 */
int32_t tenure_catalog_change_commit(struct tenure_catalog_change change,
                                     uint64_t wait_ms,
                                     struct tenure_catalog_committed *out_committed,
                                     tenure_error *err);

/**
 * Frees the handle. An uncommitted change is rolled back.
 *
 * @param change Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_catalog_change_free(struct tenure_catalog_change change);

/**
 * Opens a transaction's lease, without a network request.
 *
 * @param catalog Catalog handle.
 * @param out_lease Receives the handle. End it with tenure_catalog_lease_finish() or
 *   tenure_catalog_lease_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNAVAILABLE if the host is still lagging after `request_timeout_ms`, or
 *   immediately in a callback. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback. Blocks only while this host is lagging, that
 *   is, catching up with the catalog after startup or after its session expired.
 */
int32_t tenure_catalog_lease_open(struct tenure_catalog catalog,
                                  struct tenure_catalog_lease *out_lease,
                                  tenure_error *err);

/**
 * Returns an object as of the time the lease was opened. The object's next change does not
 * converge until the lease ends.
 *
 * @param lease Catalog lease handle.
 * @param kind Object kind.
 * @param name Object name.
 * @param out_object Receives the object. Initialize it with TENURE_CATALOG_OBJECT_INIT.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND; #TENURE_ERR_REPLACED if the object changed after the lease was
 *   opened but before the lease first read it, so the transaction must restart;
 *   #TENURE_ERR_EXPIRED if the session has expired. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_catalog_lease_get(struct tenure_catalog_lease lease,
                                 tenure_bytes kind,
                                 tenure_bytes name,
                                 struct tenure_catalog_object *out_object,
                                 tenure_error *err);

/**
 * Returns a child of an object, like tenure_catalog_lease_get().
 *
 * @param lease Catalog lease handle.
 * @param kind Kind of the parent.
 * @param name Name of the parent.
 * @param index Index of the child, from 0.
 * @param out_object Receives the child. Initialize it with TENURE_CATALOG_OBJECT_INIT.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND if there is no such parent or child; #TENURE_ERR_REPLACED;
 *   #TENURE_ERR_EXPIRED. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_catalog_lease_child(struct tenure_catalog_lease lease,
                                   tenure_bytes kind,
                                   tenure_bytes name,
                                   size_t index,
                                   struct tenure_catalog_object *out_object,
                                   tenure_error *err);

/**
 * Returns whether an object read through the lease has changed since the lease was opened. If so,
 * the lease stays valid, but it blocks any further change of the object. A long transaction should
 * then finish soon.
 *
 * @param lease Catalog lease handle.
 * @param out_replaced Receives the result.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_catalog_lease_replaced(struct tenure_catalog_lease lease,
                                      bool *out_replaced,
                                      tenure_error *err);

/**
 * Ends a lease and frees its handle, even on failure. Call it after the transaction takes effect
 * and before acknowledging the transaction.
 *
 * @param lease Catalog lease handle.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK if the transaction may be acknowledged. After any error, do not acknowledge
 *   the transaction. #TENURE_ERR_EXPIRED means that the session has expired. Changes then stopped
 *   waiting for this lease, so the transaction may have used definitions that are two or more
 *   versions old.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_catalog_lease_finish(struct tenure_catalog_lease lease, tenure_error *err);

/**
 * Ends the lease of a transaction that was rolled back, and frees its handle.
 *
 * @param lease Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_catalog_lease_free(struct tenure_catalog_lease lease);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

/** The defaults of #tenure_catalog_committed. */
#define TENURE_CATALOG_COMMITTED_INIT \
  {sizeof(tenure_catalog_committed), 0, {0}, {NULL, 0}}

/** The defaults of #tenure_catalog_object. */
#define TENURE_CATALOG_OBJECT_INIT \
  {sizeof(tenure_catalog_object), 0, 0, 0, 0, {NULL, 0}, {NULL, 0}, \
   {NULL, 0}}

/** The defaults of #tenure_catalog_step. */
#define TENURE_CATALOG_STEP_INIT \
  {0, 0, {NULL, 0}, {NULL, 0}, {NULL, 0}, {NULL, 0}, {NULL, 0}, \
   {NULL, 0}, 0, {0}}

/** The defaults of #tenure_catalog_opts. */
#define TENURE_CATALOG_OPTS_INIT \
  {sizeof(tenure_catalog_opts), 0, {NULL, 0}, {NULL, 0}, NULL, NULL, NULL, \
   NULL, {0}}

#endif /* TENURE_CATALOG_H */
