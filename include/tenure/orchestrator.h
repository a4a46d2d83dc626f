/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * The maintenance orchestrator: schedules, runs and task handlers. See
 * docs/guides/orchestrator.md.
 *
 * A tick is a scheduled time. A run executes a schedule's tasks for one tick and one target: the
 * whole cluster (a singleton), or one node. A worker is a node that has task handlers, and the
 * driver is the node that currently assigns runs to workers.
 */
#ifndef TENURE_ORCHESTRATOR_H
#define TENURE_ORCHESTRATOR_H

#include "lock_service.h"

/**
 * Pass this value as `expected` to skip the check of a schedule's revision. The value also matches
 * a schedule that does not exist.
 */
#define TENURE_ANY_REVISION UINT64_MAX

/**
 * A time that never arrives.
 */
#define TENURE_NEVER INT64_MAX

/**
 * Value of `tick_ms` in #tenure_run_opts: the current time.
 */
#define TENURE_TICK_NOW INT64_MIN

/**
 * Value of `lost_retries`: 3 if all tasks are idempotent, and 0 otherwise.
 */
#define TENURE_LOST_RETRIES_AUTO UINT32_MAX

/**
 * Handler flag: the handler returns immediately, and the host calls tenure_task_finish() later.
 */
#define TENURE_TASK_DEFERRED 1

/**
 * The targets for which each tick runs.
 */
enum tenure_run_scope
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * One run, on one node.
   */
  TENURE_RUN_SCOPE_SINGLETON = 0,
  /**
   * One run on every node that has the required handlers and labels.
   */
  TENURE_RUN_SCOPE_EACH_NODE = 1,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_run_scope tenure_run_scope;
#else
typedef int32_t tenure_run_scope;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Handling of a tick whose local time does not exist because of daylight saving.
 */
enum tenure_gap_policy
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * As in cron: skip the tick if the hour field starts with `*`, otherwise run it at the first
   * instant after the gap.
   */
  TENURE_GAP_POLICY_AUTO = 0,
  /**
   * Run at the first instant after the gap.
   */
  TENURE_GAP_POLICY_SHIFT = 1,
  /**
   * Skip the tick.
   */
  TENURE_GAP_POLICY_SKIP = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_gap_policy tenure_gap_policy;
#else
typedef int32_t tenure_gap_policy;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Handling of a tick whose local time occurs twice because of daylight saving.
 */
enum tenure_fold_policy
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * As in cron: run at both occurrences if the hour field starts with `*`, otherwise only at the
   * first.
   */
  TENURE_FOLD_POLICY_AUTO = 0,
  /**
   * Run at the first occurrence.
   */
  TENURE_FOLD_POLICY_FIRST = 1,
  /**
   * Run at the second occurrence.
   */
  TENURE_FOLD_POLICY_LAST = 2,
  /**
   * Run at both occurrences.
   */
  TENURE_FOLD_POLICY_BOTH = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_fold_policy tenure_fold_policy;
#else
typedef int32_t tenure_fold_policy;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Handling of ticks that could not start in time.
 */
enum tenure_misfire_policy
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Run the latest tick.
   */
  TENURE_MISFIRE_POLICY_RUN_ONCE = 0,
  /**
   * Run none.
   */
  TENURE_MISFIRE_POLICY_SKIP = 1,
  /**
   * Run up to `misfire_limit` of the latest ticks.
   */
  TENURE_MISFIRE_POLICY_RUN_ALL = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_misfire_policy tenure_misfire_policy;
#else
typedef int32_t tenure_misfire_policy;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Handling of a tick that is due while a run of the same target is active.
 */
enum tenure_overlap_policy
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Skip the tick.
   */
  TENURE_OVERLAP_POLICY_SKIP = 0,
  /**
   * Queue up to `overlap_limit` ticks.
   */
  TENURE_OVERLAP_POLICY_BUFFER = 1,
  /**
   * Cancel the active run, and start the new run once the cancelled run has stopped.
   */
  TENURE_OVERLAP_POLICY_CANCEL_OTHER = 2,
  /**
   * Allow up to `overlap_limit` concurrent runs.
   */
  TENURE_OVERLAP_POLICY_ALLOW = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_overlap_policy tenure_overlap_policy;
#else
typedef int32_t tenure_overlap_policy;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Handling of a run that is still active when its time window closes.
 */
enum tenure_window_close_policy
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Cancel the run.
   */
  TENURE_WINDOW_CLOSE_POLICY_CANCEL = 0,
  /**
   * Let the run finish.
   */
  TENURE_WINDOW_CLOSE_POLICY_FINISH = 1,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_window_close_policy tenure_window_close_policy;
#else
typedef int32_t tenure_window_close_policy;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Choice among the eligible workers.
 */
enum tenure_placement_policy
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Rendezvous hashing, which assigns successive runs to the same worker.
   */
  TENURE_PLACEMENT_POLICY_RENDEZVOUS = 0,
  /**
   * The worker with the fewest runs.
   */
  TENURE_PLACEMENT_POLICY_LEAST_LOADED = 1,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_placement_policy tenure_placement_policy;
#else
typedef int32_t tenure_placement_policy;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Why a handler must stop.
 */
enum tenure_stop_reason
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * The handler may continue.
   */
  TENURE_STOP_REASON_NONE = 0,
  /**
   * The run was cancelled.
   */
  TENURE_STOP_REASON_CANCELLED = 1,
  /**
   * The task reached its time limit.
   */
  TENURE_STOP_REASON_TIMED_OUT = 2,
  /**
   * The time window in which the schedule may run has closed.
   */
  TENURE_STOP_REASON_WINDOW_CLOSED = 3,
  /**
   * The attempt's lease has expired, so another attempt may be running.
   */
  TENURE_STOP_REASON_LOST = 4,
  /**
   * The orchestrator is closing.
   */
  TENURE_STOP_REASON_CLOSING = 5,
  /**
   * Another task failed, and the schedule halts on failure.
   */
  TENURE_STOP_REASON_HALTED = 6,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_stop_reason tenure_stop_reason;
#else
typedef int32_t tenure_stop_reason;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Options of an orchestrator.
 */
typedef struct tenure_orchestrator_opts {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Version of this node, compared with a schedule's `min_version`.
   */
  uint32_t version;
  /**
   * Labels of this node, matched against a schedule's `required_labels`.
   */
  const tenure_pair *labels;
  /**
   * Number of labels.
   */
  size_t label_count;
  /**
   * Maximum number of concurrent runs on this node; 0 for the limit of 1024, to which any higher
   * value is lowered. Default: 256.
   */
  uint32_t capacity;
  /**
   * Keeps this node from becoming the driver, which assigns runs to workers.
   */
  bool no_drive;
  /**
   * Unsafe option: keep schedules in memory and coordinate only through the lock of
   * tenure_orchestrator_set_distributed_lock(). A tick can then run on several nodes.
   */
  bool lock_only;
  /**
   * Must be 0.
   */
  uint8_t reserved[2];
} tenure_orchestrator_opts;

/**
 * An orchestrator.
 */
typedef struct tenure_orchestrator {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_orchestrator;

/**
 * Dependency on another task of the same schedule.
 */
typedef struct tenure_task_dependency {
  /**
   * Name of the upstream task.
   */
  tenure_bytes task;
  /**
   * If true, the upstream task only has to finish. Otherwise it must succeed.
   */
  bool allow_failure;
} tenure_task_dependency;

/**
 * One step of a run.
 */
typedef struct tenure_task_spec {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Minimum worker version.
   */
  uint32_t min_version;
  /**
   * Kind, which selects the handler.
   */
  tenure_bytes kind;
  /**
   * Name within the schedule; empty to use `kind`.
   */
  tenure_bytes name;
  /**
   * Handler parameters, at most 16 KiB; empty to use the schedule's.
   */
  tenure_bytes params;
  /**
   * Tasks that must finish first.
   */
  const struct tenure_task_dependency *after;
  /**
   * Number of dependencies.
   */
  size_t after_count;
  /**
   * Only failures whose message starts with one of these prefixes are retried. If the list is
   * empty, all failures are retried.
   */
  const tenure_bytes *retry_on;
  /**
   * Number of prefixes.
   */
  size_t retry_on_count;
  /**
   * Time limit in ms for each execution of the task; 0 for no limit.
   */
  uint64_t max_runtime_ms;
  /**
   * Maximum number of retries within an attempt.
   */
  uint32_t retry_max;
  /**
   * Backoff before the first retry, in ms. It doubles for each further retry. Default: 1000.
   */
  uint32_t retry_base_ms;
  /**
   * Maximum backoff in ms. Default: 60000.
   */
  uint32_t retry_cap_ms;
  /**
   * Randomly shortens each backoff by up to this percentage. Default: 20.
   */
  uint32_t retry_jitter_percent;
  /**
   * Whether the task is idempotent.
   */
  bool idempotent;
  /**
   * Must be 0.
   */
  uint8_t reserved[7];
} tenure_task_spec;

/**
 * A daily time range in the schedule's zone. It wraps past midnight if `to_min < from_min`, and
 * lasts 24 hours if they are equal.
 */
typedef struct tenure_time_window {
  /**
   * Opening minute of the day, 0 to 1439.
   */
  uint16_t from_min;
  /**
   * Closing minute of the day, 0 to 1439.
   */
  uint16_t to_min;
  /**
   * Days on which the window opens: bit 0 is Sunday, and so on. 0 is short for every day.
   */
  uint8_t days;
} tenure_time_window;

/**
 * A schedule definition. If neither `cron` nor `every_ms` is set, the schedule runs only on
 * request.
 */
typedef struct tenure_schedule {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * A #tenure_run_scope.
   */
  int32_t scope;
  /**
   * Schedule ID: 1 to 128 printable ASCII characters without spaces.
   */
  tenure_bytes id;
  /**
   * Tasks of a run.
   */
  const struct tenure_task_spec *tasks;
  /**
   * Number of tasks, 1 to 64.
   */
  size_t task_count;
  /**
   * Cron expression, or an alias such as `@daily`. An expression has 5 fields, or 6 fields of
   * which the first is the seconds.
   */
  tenure_bytes cron;
  /**
   * Fixed interval between ticks; 0 for none.
   */
  uint64_t every_ms;
  /**
   * Origin of the fixed intervals, in Unix ms.
   */
  int64_t anchor_ms;
  /**
   * IANA time zone of `cron` and all windows; empty for UTC.
   */
  tenure_bytes zone;
  /**
   * Handler parameters, at most 16 KiB.
   */
  tenure_bytes params;
  /**
   * Windows in which runs may start. If the list is empty, runs may start at any time.
   */
  const struct tenure_time_window *windows;
  /**
   * Number of windows, at most 64.
   */
  size_t window_count;
  /**
   * Windows in which no run starts.
   */
  const struct tenure_time_window *blackouts;
  /**
   * Number of blackouts, at most 64.
   */
  size_t blackout_count;
  /**
   * Labels that a worker must have.
   */
  const tenure_pair *required_labels;
  /**
   * Number of required labels.
   */
  size_t required_label_count;
  /**
   * Host-defined metadata.
   */
  const tenure_pair *attributes;
  /**
   * Number of attributes.
   */
  size_t attribute_count;
  /**
   * Delay after which a tick that has not started counts as missed. 0 means 60 s if the misfire
   * policy skips missed ticks, and otherwise no deadline.
   */
  uint64_t start_deadline_ms;
  /**
   * Maximum delay that is added to a start to spread the load, in ms.
   */
  uint64_t jitter_ms;
  /**
   * Time limit per attempt; 0 for no limit.
   */
  uint64_t max_runtime_ms;
  /**
   * TTL in ms of the lock of tenure_orchestrator_set_distributed_lock(), if that lock cannot be
   * renewed. 0 derives it: `max_runtime_ms`; else the longest window, if its closing ends the
   * run; else 24 h; each plus 30 s.
   */
  uint64_t lock_ttl_ms;
  /**
   * For each-node scope: maximum number of nodes running concurrently; 0 for no limit.
   * Default: 1.
   */
  uint32_t max_parallel;
  /**
   * For each-node scope: maximum percentage of nodes running concurrently; 0 for no limit.
   */
  uint32_t max_parallel_percent;
  /**
   * For each-node scope: skip the remaining nodes after this many failures; 0 for no limit.
   */
  uint32_t halt_after_failures;
  /**
   * Maximum number of concurrent tasks per run; 0 for no limit. Default: 1.
   */
  uint32_t max_parallel_tasks;
  /**
   * A #tenure_gap_policy.
   */
  int32_t gap;
  /**
   * A #tenure_fold_policy.
   */
  int32_t fold;
  /**
   * A #tenure_window_close_policy.
   */
  int32_t on_window_close;
  /**
   * A #tenure_placement_policy.
   */
  int32_t placement;
  /**
   * A #tenure_misfire_policy.
   */
  int32_t misfire;
  /**
   * Maximum number of missed ticks to run: 1 to 10000 if the misfire policy uses this limit,
   * otherwise 0.
   */
  uint32_t misfire_limit;
  /**
   * A #tenure_overlap_policy.
   */
  int32_t overlap;
  /**
   * Maximum number of queued ticks or concurrent runs: 1 to 100 if the overlap policy uses this
   * limit, otherwise 0.
   */
  uint32_t overlap_limit;
  /**
   * TTL of a run's lease in ms, 100 to 3600000. Default: 15000.
   */
  uint32_t lease_ms;
  /**
   * Time for a cancelled handler to stop before its run is marked stuck. Default: 30000.
   */
  uint32_t grace_ms;
  /**
   * Maximum number of times that a run is restarted after its lease expires.
   * Default: #TENURE_LOST_RETRIES_AUTO.
   */
  uint32_t lost_retries;
  /**
   * Minimum worker version.
   */
  uint32_t min_version;
  /**
   * Higher priorities start first. A waiting run's priority rises by 1 per second.
   */
  uint8_t priority;
  /**
   * Whether a failed task stops the whole run.
   */
  bool halt_on_failure;
  /**
   * Keeps ticks from starting runs.
   */
  bool disabled;
  /**
   * Must be 0.
   */
  uint8_t reserved[5];
  /**
   * The task that runs when a run ends without success, or a tick is missed; NULL for none. Its
   * handler calls tenure_task_failure().
   */
  const struct tenure_task_spec *on_failure;
} tenure_schedule;

/**
 * Options of a requested run.
 */
typedef struct tenure_run_opts {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Allows the run to start outside the schedule's time windows. Blackout windows, pauses, the
   * overlap policy and locks still apply.
   */
  bool force;
  /**
   * Target of the run; empty for a singleton.
   */
  tenure_bytes target;
  /**
   * Idempotency key. Requests with the same key share one run, as long as that run is in the
   * schedule's history.
   */
  tenure_bytes key;
  /**
   * Handler parameters. If `ptr` is NULL, the task's or schedule's parameters apply.
   */
  tenure_bytes params;
  /**
   * Tick of the run in Unix ms. Default: #TENURE_TICK_NOW.
   */
  int64_t tick_ms;
} tenure_run_opts;

/**
 * A handle to one try of a task, that is, to one call of the task's handler.
 */
typedef struct tenure_task {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_task;

/**
 * Runs a task. Returns #TENURE_OK if the task succeeded. A deferred handler returns #TENURE_OK
 * once the task has started. Any other return value, even #TENURE_ERR_AGAIN, fails the task and
 * ends its handle. `err->message` may give the reason.
 *
 * By default, a handler runs on its own thread and may block. `task` is then valid until the
 * handler returns. A deferred handler (TENURE_TASK_DEFERRED) runs on the orchestrator's thread and
 * must not block. `task` is then valid until the host frees the handle. A handler must not throw,
 * call longjmp or exit its thread.
 */
typedef int32_t (*tenure_task_fn)(void *user, struct tenure_task task, tenure_error *err);

/**
 * Description of a task. Its strings are valid as long as the task's handle.
 */
typedef struct tenure_task_info {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * Attempt number, from 1. Earlier attempts were lost or postponed.
   */
  uint32_t attempt;
  /**
   * Try number within the attempt, from 1.
   */
  uint32_t try_number;
  /**
   * Must be 0.
   */
  uint32_t reserved0;
  /**
   * Run ID.
   */
  uint64_t run;
  /**
   * Fencing token, higher than those of all earlier attempts. Pass it to the resource that the
   * task writes.
   */
  uint64_t token;
  /**
   * Tick of the run, in Unix ms.
   */
  int64_t tick_ms;
  /**
   * Schedule ID.
   */
  tenure_bytes schedule;
  /**
   * Node or target of the run; empty if the schedule runs once for the whole cluster.
   */
  tenure_bytes target;
  /**
   * Task kind.
   */
  tenure_bytes kind;
  /**
   * Task name within the schedule.
   */
  tenure_bytes name;
  /**
   * A key of the form `schedule/target/tick`. It is the same for all attempts of the run.
   */
  tenure_bytes idempotency_key;
  /**
   * Handler parameters. They come from the first of these that has parameters: the request that
   * started the run, the task, or the schedule.
   */
  tenure_bytes params;
} tenure_task_info;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Opens an orchestrator under the node's name. Orchestrators that share a ledger share its
 * schedules. Each tick starts once, on an orchestrator that has handlers for the schedule's tasks.
 * A client runs jobs, and may assign them, once it has registered a handler.
 *
 * @param node Node handle.
 * @param opts Options, or NULL for the defaults.
 * @param out_orchestrator Receives the handle. Call tenure_orchestrator_close() and then
 *   tenure_orchestrator_free() on it.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_EXISTS if the node is no client and already has an orchestrator. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_open(tenure_node node,
                                 const struct tenure_orchestrator_opts *opts,
                                 struct tenure_orchestrator *out_orchestrator,
                                 tenure_error *err);

/**
 * Stops accepting work, signals the handlers to stop, and waits for them. Idempotent.
 *
 * The runs keep their leases for the whole timeout, whatever their `grace_ms`, and their results
 * are recorded. To let them finish without a signal, call tenure_node_drain() first.
 *
 * @param orchestrator Orchestrator handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT if handlers are still running: the orchestrator is closed, and the
 *   handlers' runs are lost when their leases expire. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback. A handler must
 *   not call it either.
 */
int32_t tenure_orchestrator_close(struct tenure_orchestrator orchestrator,
                                  uint64_t timeout_ms,
                                  tenure_error *err);

/**
 * Frees the handle without blocking. If the orchestrator is still open, its runs are lost when
 * their leases expire.
 *
 * @param orchestrator Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_orchestrator_free(struct tenure_orchestrator orchestrator);

/**
 * Creates or replaces a schedule.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule The definition.
 * @param expected The revision to replace, 0 if the schedule must not exist, or
 *   TENURE_ANY_REVISION.
 * @param out_revision Receives the new revision. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_CONFLICT if `expected` is not the current revision (`err->token`), or
 *   #TENURE_ERR_EXISTS if it is 0; #TENURE_ERR_NOT_FOUND if the schedule to replace does not
 *   exist. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_schedule(struct tenure_orchestrator orchestrator,
                                     const struct tenure_schedule *schedule,
                                     uint64_t expected,
                                     uint64_t *out_revision,
                                     tenure_error *err);

/**
 * Removes a schedule and its history, and cancels its runs.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID.
 * @param expected The current revision, or TENURE_ANY_REVISION.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule; #TENURE_ERR_CONFLICT if `expected`
 *   is not the current revision. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_remove(struct tenure_orchestrator orchestrator,
                                   tenure_bytes schedule,
                                   uint64_t expected,
                                   tenure_error *err);

/**
 * Pauses a schedule. No new run starts, and runs in progress continue.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID, or #TENURE_ALL_SCHEDULES.
 * @param note Note for operators, at most 1024 bytes. The first 256 are kept.
 * @param until_ms End of the pause in Unix ms, or TENURE_NEVER.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_pause(struct tenure_orchestrator orchestrator,
                                  tenure_bytes schedule,
                                  tenure_bytes note,
                                  int64_t until_ms,
                                  tenure_error *err);

/**
 * Resumes a paused schedule. The schedule's misfire policy decides which of the missed ticks run.
 * If its definition is disabled, nothing will run, and a warning is logged.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID, or #TENURE_ALL_SCHEDULES to lift the global pause. That does not
 *   resume schedules that were paused by ID.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_resume(struct tenure_orchestrator orchestrator,
                                   tenure_bytes schedule,
                                   tenure_error *err);

/**
 * Restarts a schedule from the current time. Use it after correcting a wall clock that was ahead.
 * That clock has already started or skipped future ticks, so without this call the schedule is
 * idle until real time catches up. After the call, those ticks run at their scheduled times, even
 * if they have already run once. The call also forgets past failures, and the nodes that are no
 * longer workers.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID, or #TENURE_ALL_SCHEDULES.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_reset(struct tenure_orchestrator orchestrator,
                                  tenure_bytes schedule,
                                  tenure_error *err);

/**
 * Requests an immediate run, from any node.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID.
 * @param opts Options, or NULL for the defaults.
 * @param out_run Receives the run ID.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_run_now(struct tenure_orchestrator orchestrator,
                                    tenure_bytes schedule,
                                    const struct tenure_run_opts *opts,
                                    uint64_t *out_run,
                                    tenure_error *err);

/**
 * Cancels a run, from any node. A run that has not started ends immediately.
 *
 * @param orchestrator Orchestrator handle.
 * @param run Run ID.
 * @param reason Note for operators, at most 1024 bytes. The first 256 are kept.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND if no active run has this ID, as when the run has just ended.
 *   Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_cancel(struct tenure_orchestrator orchestrator,
                                   uint64_t run,
                                   tenure_bytes reason,
                                   tenure_error *err);

/**
 * Sets a lock to acquire around each run on this node, like setDistributedLock() in the database
 * ThemisDB. A run that cannot acquire the lock is skipped, and its history record names the lock's
 * holder. Unless `lock_only` is set, the ledger still ensures that each tick starts only once.
 * Runs in progress keep the lock that they acquired before this call.
 *
 * If the service has `renew`, the lock's TTL is the schedule's `lease_ms`, and the lock is renewed
 * for as long as the attempt runs. Otherwise see `lock_ttl_ms` in #tenure_schedule.
 *
 * @param orchestrator Orchestrator handle.
 * @param service The callbacks, of which all but `acquire` are used; or NULL
 *   for no lock. On success the library owns `service->user` until it calls `service->free`.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_orchestrator_set_distributed_lock(struct tenure_orchestrator orchestrator,
                                                 const tenure_lock_service *service,
                                                 tenure_error *err);

/**
 * Returns the next ticks of a schedule.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID.
 * @param limit Maximum number of ticks, at most 100000.
 * @param out_ticks Receives the times in Unix ms, or NULL if there are none. Free it with
 *   tenure_free().
 * @param out_count Receives the number of elements.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_next_fires(struct tenure_orchestrator orchestrator,
                                       tenure_bytes schedule,
                                       uint32_t limit,
                                       int64_t **out_ticks,
                                       size_t *out_count,
                                       tenure_error *err);

/**
 * Reports a schedule's definition, revision and state as JSON.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_get(struct tenure_orchestrator orchestrator,
                                tenure_bytes schedule,
                                char **out_text,
                                size_t *out_len,
                                tenure_error *err);

/**
 * Reports the schedules as a JSON array, sorted by ID.
 *
 * @param orchestrator Orchestrator handle.
 * @param after Only IDs after this one are listed. Empty starts at the first.
 * @param limit Maximum number of schedules.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_schedules(struct tenure_orchestrator orchestrator,
                                      tenure_bytes after,
                                      uint32_t limit,
                                      char **out_text,
                                      size_t *out_len,
                                      tenure_error *err);

/**
 * Reports the latest history records of a schedule as a JSON array.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID.
 * @param limit Maximum number of records.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_history(struct tenure_orchestrator orchestrator,
                                    tenure_bytes schedule,
                                    uint32_t limit,
                                    char **out_text,
                                    size_t *out_len,
                                    tenure_error *err);

/**
 * Reports a run as JSON.
 *
 * @param orchestrator Orchestrator handle.
 * @param run Run ID.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND if the run is neither active nor in a history. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_run(struct tenure_orchestrator orchestrator,
                                uint64_t run,
                                char **out_text,
                                size_t *out_len,
                                tenure_error *err);

/**
 * Reports the active runs as a JSON array.
 *
 * @param orchestrator Orchestrator handle.
 * @param limit Maximum number of runs.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_runs(struct tenure_orchestrator orchestrator,
                                 uint32_t limit,
                                 char **out_text,
                                 size_t *out_len,
                                 tenure_error *err);

/**
 * Reports the orchestrator's status as a JSON object.
 *
 * @param orchestrator Orchestrator handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_status(struct tenure_orchestrator orchestrator,
                                   char **out_text,
                                   size_t *out_len,
                                   tenure_error *err);

/**
 * Reports the orchestrator's health as a JSON object.
 *
 * @param orchestrator Orchestrator handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_health(struct tenure_orchestrator orchestrator,
                                   char **out_text,
                                   size_t *out_len,
                                   tenure_error *err);

/**
 * Reports, as a JSON array, the task kinds that have a handler on this node.
 *
 * @param orchestrator Orchestrator handle.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_orchestrator_handlers(struct tenure_orchestrator orchestrator,
                                     char **out_text,
                                     size_t *out_len,
                                     tenure_error *err);

/**
 * Registers or replaces the handler of a task kind. This node receives a run only if the node has
 * a handler for every task of that run. A try that is in progress keeps the handler with which it
 * started.
 *
 * @param orchestrator Orchestrator handle.
 * @param kind Task kind: 1 to 128 printable ASCII characters without spaces.
 * @param handler The callback.
 * @param user Passed to the callback.
 * @param free Called once with `user`, on any thread, when the callback is no longer needed. Not
 *   called if this call fails, nor in a forked child. May be NULL.
 * @param flags 0 or TENURE_TASK_DEFERRED.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_EXISTS on a client that has another orchestrator with handlers. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_orchestrator_task(struct tenure_orchestrator orchestrator,
                                 tenure_bytes kind,
                                 tenure_task_fn handler,
                                 void *user,
                                 void (*free)(void *user),
                                 uint32_t flags,
                                 tenure_error *err);

/**
 * Returns the description of a task.
 *
 * @param task Task handle.
 * @param out_info Receives the description. Initialize it with TENURE_TASK_INFO_INIT.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_task_get_info(struct tenure_task task,
                             struct tenure_task_info *out_info,
                             tenure_error *err);

/**
 * Returns whether the handler must stop, and why.
 *
 * @param task Task handle.
 * @param timeout_ms Time to sleep first, in ms. A stop request ends the sleep.
 * @param out_stop Receives a #tenure_stop_reason.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. Blocks for at most `timeout_ms`.
 */
int32_t tenure_task_stop_reason(struct tenure_task task,
                                uint64_t timeout_ms,
                                int32_t *out_stop,
                                tenure_error *err);

/**
 * Checks by the local clock that the attempt still holds its lease. Call this function before and
 * after every write that a later attempt relies on.
 *
 * @param task Task handle.
 * @param out_remaining_ms Receives the time until the lease expires. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_EXPIRED, with the attempt's token in `err->token`, if the lease may have
 *   expired or the run has ended. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_task_check(struct tenure_task task, uint64_t *out_remaining_ms, tenure_error *err);

/**
 * Finishes a deferred task. Only the first call has an effect. The handle must still be freed.
 *
 * @param task Task handle.
 * @param status #TENURE_OK for success, or any other status for failure.
 * @param message Reason for a failure, at most 4096 bytes. The first 256 are kept.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_task_finish(struct tenure_task task,
                           int32_t status,
                           tenure_bytes message,
                           tenure_error *err);

/**
 * Frees the handle of a deferred task, without blocking. If the task has not been finished, it is
 * marked as failed.
 *
 * @param task Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_task_free(struct tenure_task task);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

/** The defaults of #tenure_orchestrator_opts. */
#define TENURE_ORCHESTRATOR_OPTS_INIT \
  {sizeof(tenure_orchestrator_opts), 0, NULL, 0, 256, false, false, \
   {0}}

/** The defaults of #tenure_run_opts. */
#define TENURE_RUN_OPTS_INIT \
  {sizeof(tenure_run_opts), false, {NULL, 0}, {NULL, 0}, {NULL, 0}, TENURE_TICK_NOW}

/** The defaults of #tenure_task_spec. */
#define TENURE_TASK_SPEC_INIT \
  {sizeof(tenure_task_spec), 0, {NULL, 0}, {NULL, 0}, {NULL, 0}, NULL, 0, \
   NULL, 0, 0, 0, 1000, 60000, 20, \
   false, {0}}

/** The defaults of #tenure_schedule. */
#define TENURE_SCHEDULE_INIT \
  {sizeof(tenure_schedule), 0, {NULL, 0}, NULL, 0, {NULL, 0}, 0, \
   0, {NULL, 0}, {NULL, 0}, NULL, 0, NULL, 0, \
   NULL, 0, NULL, 0, 0, 0, 0, \
   0, 1, 0, 0, 1, 0, 0, \
   0, 0, 0, 0, 0, 0, 15000, \
   30000, TENURE_LOST_RETRIES_AUTO, 0, 0, false, false, {0}, \
   NULL}

/** The defaults of #tenure_task_info. */
#define TENURE_TASK_INFO_INIT \
  {sizeof(tenure_task_info), 0, 0, 0, 0, 0, 0, \
   {NULL, 0}, {NULL, 0}, {NULL, 0}, {NULL, 0}, {NULL, 0}, {NULL, 0}}

/** In place of a schedule ID: all schedules. No ID contains a space. */
#define TENURE_ALL_SCHEDULES "all schedules"

#endif /* TENURE_ORCHESTRATOR_H */
