/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Extensions of the orchestrator: budgets, backfills, preconditions and topologies, and the
 * note, failure, progress, checkpoints and pace of a task.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_ORCHESTRATOR_EXTENSIONS_H
#define TENURE_ORCHESTRATOR_EXTENSIONS_H

#include "orchestrator.h"

/**
 * Decides whether a run may start on this node. Returns #TENURE_OK to allow it. Any other status
 * postpones the run, and `err->message` may give the reason. `target` is empty if the schedule
 * runs once per cluster.
 *
 * The callback runs concurrently on library threads. If it takes more than 5 s, the run is
 * postponed. The callback must not throw, call longjmp, exit its thread or close
 * the orchestrator. Its arguments are valid until it returns.
 */
typedef int32_t (*tenure_precondition_fn)(void *user,
                                          tenure_bytes schedule,
                                          tenure_bytes target,
                                          tenure_error *err);

/**
 * Adds one target and the names of its nodes (at most 1024) to a topology. This function may be
 * called only until the topology callback returns. Returns #TENURE_OK, or
 * #TENURE_ERR_INVALID_ARGUMENT, which fails the whole topology.
 */
typedef int32_t (*tenure_target_fn)(void *targets,
                                    tenure_bytes target,
                                    const tenure_bytes *nodes,
                                    size_t count);

/**
 * Lists the targets of a schedule. Call `add` once for each target, passing the opaque pointer
 * `targets` as its first argument. Returns #TENURE_OK, or any other status if the targets are
 * unknown, in which case `err->message` may give the reason.
 *
 * The callback runs on a library thread. It must not throw, call longjmp, exit its thread or close
 * the orchestrator.
 */
typedef int32_t (*tenure_topology_fn)(void *user,
                                      tenure_bytes schedule,
                                      tenure_target_fn add,
                                      void *targets,
                                      tenure_error *err);

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Like tenure_orchestrator_schedule(), for a definition in JSON. Only this form has budgets,
 * throttles, the scope `each_target` and the policy `checkpoint`. docs/reference/orchestrator.md
 * lists its fields.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule The definition as JSON, at most 1 MiB.
 * @param expected The revision to replace, 0 if the schedule must not exist, or
 *   TENURE_ANY_REVISION.
 * @param out_revision Receives the new revision. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return See tenure_orchestrator_schedule().
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_schedule_json(tenure_orchestrator orchestrator,
                                          tenure_bytes schedule,
                                          uint64_t expected,
                                          uint64_t *out_revision,
                                          tenure_error *err);

/**
 * Sets the limit of a budget, which is a cluster-wide semaphore. Active runs keep the units that
 * they already hold.
 *
 * @param orchestrator Orchestrator handle.
 * @param name Budget name.
 * @param limit Number of units, or 0 to remove the budget.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_set_budget(tenure_orchestrator orchestrator,
                                       tenure_bytes name,
                                       uint32_t limit,
                                       tenure_error *err);

/**
 * Requests a run for each tick in a range. Ticks that are still in the history do not run twice.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID.
 * @param target Target of the runs; empty for a singleton.
 * @param from_ms Start of the range in Unix ms, inclusive.
 * @param to_ms End of the range in Unix ms, inclusive.
 * @param out_count Receives the number of runs. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule; #TENURE_ERR_INVALID_ARGUMENT for more
 *   than 5000 ticks. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_backfill(tenure_orchestrator orchestrator,
                                     tenure_bytes schedule,
                                     tenure_bytes target,
                                     int64_t from_ms,
                                     int64_t to_ms,
                                     uint64_t *out_count,
                                     tenure_error *err);

/**
 * Sets the task's note in the record of the run, in place of any earlier one.
 *
 * @param task Task handle.
 * @param note The note, at most 4096 bytes. The first 256 are kept.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_task_note(tenure_task task, tenure_bytes note, tenure_error *err);

/**
 * Returns the failure that a schedule's `on_failure` task is to deliver, as JSON. It is a record
 * of tenure_orchestrator_history(), with the further fields `schedule`, `failures` and `targets`.
 * For any other task, it is `null`.
 *
 * @param task Task handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_task_failure(tenure_task task, char **out_text, size_t *out_len, tenure_error *err);

/**
 * Reports the run's progress, which is sent with the next lease renewal.
 *
 * @param task Task handle.
 * @param per_mille Progress in thousandths, 0 to 1000.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_task_progress(tenure_task task, uint32_t per_mille, tenure_error *err);

/**
 * Returns the task's latest checkpoint from any attempt; empty if there is none.
 *
 * @param task Task handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_task_checkpoint(tenure_task task,
                               char **out_text,
                               size_t *out_len,
                               tenure_error *err);

/**
 * Saves a checkpoint for later tries and attempts.
 *
 * @param task Task handle.
 * @param data The checkpoint, at most 65536 bytes.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_FENCED if this is no longer the current attempt. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_task_save_checkpoint(tenure_task task, tenure_bytes data, tenure_error *err);

/**
 * Sleeps for as long as the schedule's throttle requires. Call this function after each unit of
 * work. Returns early if the handler must stop.
 *
 * @param task Task handle.
 * @param byte_count Bytes read and written since the previous call.
 * @param out_stop Receives a #tenure_stop_reason. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking.
 */
int32_t tenure_task_pace(tenure_task task,
                         uint64_t byte_count,
                         int32_t *out_stop,
                         tenure_error *err);

/**
 * Adds a precondition that is checked before each attempt on this node. If the precondition is not
 * met, the run is postponed and does not fail. The run reports the reason, and the precondition is
 * checked again after 5 s.
 *
 * @param orchestrator Orchestrator handle.
 * @param precondition The callback.
 * @param user Passed to the callback.
 * @param free Called once with `user`, on any thread, when the callback is no longer needed. Not
 *   called if this call fails, nor in a forked child. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_orchestrator_add_precondition(tenure_orchestrator orchestrator,
                                             tenure_precondition_fn precondition,
                                             void *user,
                                             void (*free)(void *user),
                                             tenure_error *err);

/**
 * Sets the callback that lists the targets of schedules that run once per target. Before each
 * tick, one of the nodes that can run the schedule calls it. Set it on all of them, before their
 * handlers. If the callback fails or takes more than 5 s, the last known targets are used. The
 * orchestrator's status and health reports then show the failure.
 *
 * @param orchestrator Orchestrator handle.
 * @param topology The callback, or NULL to remove it, in which case `free` is not called.
 * @param user Passed to the callback.
 * @param free Called once with `user`, on any thread, when the callback is no longer needed. Not
 *   called if this call fails, nor in a forked child. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_orchestrator_set_topology(tenure_orchestrator orchestrator,
                                         tenure_topology_fn topology,
                                         void *user,
                                         void (*free)(void *user),
                                         tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_ORCHESTRATOR_EXTENSIONS_H */
