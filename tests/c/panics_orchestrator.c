/* Like panics.c, for the orchestrator functions. A panic in a task function, or while calling a
 * handler, fails only that task. Requires the `inject` feature. */
#include <stdatomic.h>

#include "common.h"

#define POISONS(call)                                                                        \
  do {                                                                                       \
    node = open_node(NULL);                                                                  \
    OK(tenure_orchestrator_open(node, NULL, &x, err));                                       \
    tenure_test_inject(1, 0);                                                                \
    CHECK_STATUS(TENURE_ERR_PANIC, call);                                                    \
    tenure_test_inject(0, 0);                                                                \
    CHECK_STATUS(TENURE_ERR_POISONED, tenure_orchestrator_set_budget(x, text("b"), 1, err)); \
    tenure_orchestrator_free(x);                                                             \
    OK(tenure_node_close(node, TENURE_FOREVER, err));                                        \
    tenure_node_free(node);                                                                  \
  } while (0)

#define FAILS(call)                       \
  do {                                    \
    tenure_test_inject(1, 0);             \
    CHECK_STATUS(TENURE_ERR_PANIC, call); \
    tenure_test_inject(0, 0);             \
  } while (0)

static volatile int panicking;
static atomic_int working;

/* Injects a panic into each task function. Injection is process-wide, and the run is reported as
 * failed before this handler returns, so the next injection must wait until `working` is 0. */
static int32_t work(void* user, tenure_task task, tenure_error* e) {
  (void)user, (void)e;
  tenure_task_info info = TENURE_TASK_INFO_INIT;
  int32_t reason;
  size_t needed;
  static char* buf;
  atomic_fetch_add(&working, 1);
  FAILS(tenure_task_get_info(task, &info, err));
  FAILS(tenure_task_stop_reason(task, 0, &reason, err));
  FAILS(tenure_task_check(task, NULL, err));
  FAILS(tenure_task_note(task, text("x"), err));
  FAILS(tenure_task_failure(task, fresh(&buf), &needed, err));
  FAILS(tenure_task_progress(task, 1, err));
  FAILS(tenure_task_checkpoint(task, fresh(&buf), &needed, err));
  FAILS(tenure_task_save_checkpoint(task, text("x"), err));
  FAILS(tenure_task_pace(task, 1, &reason, err));
  FAILS(tenure_task_finish(task, TENURE_OK, text(""), err));
  tenure_test_inject(1, 0);
  tenure_task_free(task);
  tenure_test_inject(0, 0);
  /* The handle is still valid. The first of these panics has failed the run, and the task expires
   * when that is recorded. */
  const int32_t check_status = tenure_task_check(task, NULL, NULL);
  CHECK(check_status == TENURE_OK || check_status == TENURE_ERR_EXPIRED);
  atomic_fetch_sub(&working, 1);
  return TENURE_OK;
}

/* Postpones every run, so that none starts before it is cancelled. */
static int32_t precondition(void* user, tenure_bytes id, tenure_bytes target, tenure_error* e) {
  (void)user, (void)id, (void)target;
  strcpy(e->message, "never");
  return TENURE_ERR_UNAVAILABLE;
}

/* Reports one target. The orchestrator accepts it only after panic injection stops. */
static int32_t topology(void* user, tenure_bytes id, tenure_target_fn add, void* targets,
                        tenure_error* e) {
  (void)user, (void)id, (void)e;
  const int panics = panicking;
  const tenure_bytes elsewhere = text("elsewhere");
  if (panics) tenure_test_inject(1, 0);
  const int32_t status = add(targets, text("a"), &elsewhere, 1);
  if (panics) tenure_test_inject(0, 0);
  CHECK(status == (panics ? TENURE_ERR_PANIC : TENURE_OK));
  return TENURE_OK;
}

static int report_contains(tenure_orchestrator x, const char* report, uint64_t run,
                           const char* expected) {
  static char* json;
  if (strcmp(report, "run") == 0)
    OK(tenure_orchestrator_run(x, run, fresh(&json), NULL, err));
  else if (strcmp(report, "health") == 0)
    OK(tenure_orchestrator_health(x, fresh(&json), NULL, err));
  else
    OK(tenure_orchestrator_status(x, fresh(&json), NULL, err));
  return strstr(json, expected) != NULL;
}

/* A panic while calling a precondition postpones the run until the next check. A panic while
 * calling the topology callback leaves the known targets unchanged. */
static void callback_panics(tenure_orchestrator x) {
  uint64_t run = 0;
  OK(tenure_orchestrator_add_precondition(x, precondition, NULL, NULL, err));
  tenure_test_inject(0, 1);
  OK(tenure_orchestrator_run_now(x, text("s"), NULL, &run, err));
  /* Each check overwrites the previous message, so every poll injects another panic. */
  WAIT_UNTIL((tenure_test_inject(0, 1), report_contains(x, "run", run, "a precondition panicked")));
  tenure_test_inject(0, 0);
  OK(tenure_orchestrator_cancel(x, run, text(""), err));
  panicking = 1;
  OK(tenure_orchestrator_set_topology(x, topology, NULL, NULL, err));
  /* The target is on another node. Otherwise its runs would call the precondition, and consume the
   * injected panic. */
  const tenure_bytes each = text(
      "{\"id\": \"e\", \"every_ms\": 1000, \"tasks\": [{\"kind\": \"work\"}], "
      "\"scope\": \"each_target\"}");
  OK(tenure_orchestrator_schedule_json(x, each, 0, NULL, err));
  WAIT_UNTIL(report_contains(x, "status", 0, "panic while adding a target"));
  panicking = 0;
  WAIT_UNTIL(report_contains(x, "status", 0, "{\"count\":1,\"failure\":null}"));
  WAIT_UNTIL((tenure_test_inject(0, 1),
              report_contains(x, "status", 0, "the topology callback panicked")));
  tenure_test_inject(0, 0);
  OK(tenure_orchestrator_remove(x, text("e"), TENURE_ANY_REVISION, err));
}

static void run_until_failed(tenure_orchestrator x, uint32_t callbacks) {
  uint64_t run = 0;
  static char* json;
  size_t needed;
  tenure_test_inject(0, callbacks);
  OK(tenure_orchestrator_run_now(x, text("s"), NULL, &run, err));
  WAIT_UNTIL(
      (tenure_orchestrator_run(x, run, fresh(&json), &needed, NULL), strstr(json, "\"failed\"")));
  WAIT_UNTIL(atomic_load(&working) == 0);
  tenure_test_inject(0, 0);
}

int main(void) {
  const tenure_bytes empty = {NULL, 0}, s = text("s");
  tenure_task_spec task;
  const tenure_schedule definition = singleton("s", "work", &task), *const schedule = &definition;
  tenure_node node;
  tenure_orchestrator x, other;
  uint64_t number;
  size_t needed;
  static char* buf;
  POISONS(tenure_orchestrator_open(node, NULL, &other, err));
  POISONS(tenure_orchestrator_close(x, 0, err));
  POISONS(tenure_orchestrator_task(x, text("k"), work, NULL, NULL, 0, err));
  POISONS(tenure_orchestrator_schedule(x, schedule, 0, &number, err));
  POISONS(tenure_orchestrator_schedule_json(x, empty, 0, &number, err));
  POISONS(tenure_themis_put(x, empty, 0, &number, err));
  POISONS(tenure_themis_patch(x, s, text("{}"), &number, err));
  POISONS(tenure_themis_create(x, s, text("{}"), &number, err));
  POISONS(tenure_themis_replace(x, s, text("{}"), &number, err));
  POISONS(tenure_orchestrator_set_distributed_lock(x, NULL, err));
  POISONS(tenure_orchestrator_add_precondition(x, precondition, NULL, NULL, err));
  POISONS(tenure_orchestrator_set_topology(x, topology, NULL, NULL, err));
  POISONS(tenure_orchestrator_remove(x, s, 0, err));
  POISONS(tenure_orchestrator_pause(x, s, empty, 0, err));
  POISONS(tenure_orchestrator_resume(x, s, err));
  POISONS(tenure_orchestrator_reset(x, s, err));
  POISONS(tenure_orchestrator_set_budget(x, s, 1, err));
  POISONS(tenure_orchestrator_run_now(x, s, NULL, &number, err));
  POISONS(tenure_orchestrator_backfill(x, s, empty, 0, 1, &number, err));
  POISONS(tenure_orchestrator_cancel(x, 1, empty, err));
  POISONS(tenure_orchestrator_get(x, text("s"), fresh(&buf), &needed, err));
  POISONS(tenure_orchestrator_schedules(x, empty, 1, fresh(&buf), &needed, err));
  POISONS(tenure_orchestrator_history(x, text("s"), 1, fresh(&buf), &needed, err));
  POISONS(tenure_orchestrator_run(x, 1, fresh(&buf), &needed, err));
  POISONS(tenure_orchestrator_runs(x, 1, fresh(&buf), &needed, err));
  POISONS(tenure_orchestrator_status(x, fresh(&buf), &needed, err));
  POISONS(tenure_orchestrator_health(x, fresh(&buf), &needed, err));
  POISONS(tenure_orchestrator_handlers(x, fresh(&buf), &needed, err));
  POISONS(tenure_themis_schedule(x, text("s"), fresh(&buf), &needed, err));
  POISONS(tenure_themis_schedules(x, empty, fresh(&buf), &needed, err));
  POISONS(tenure_themis_job(x, 1, fresh(&buf), &needed, err));
  POISONS(tenure_themis_jobs(x, true, fresh(&buf), &needed, err));
  POISONS(tenure_orchestrator_next_fires(x, text("s"), 1, NULL, NULL, err));

  node = open_node(NULL);
  x = open_orchestrator(node);
  OK(tenure_orchestrator_task(x, text("work"), work, NULL, NULL, 0, err));
  OK(tenure_orchestrator_schedule(x, schedule, 0, NULL, err));
  run_until_failed(x, 1);
  /* The orchestrator survives a panic while calling a handler: the next run reaches its handler,
   * and fails because of the panics injected there. */
  run_until_failed(x, 0);
  callback_panics(x);
  tenure_test_inject(1, 0);
  tenure_orchestrator_free(x);
  tenure_test_inject(0, 0);
  OK(tenure_orchestrator_close(x, 60000, err));
  tenure_orchestrator_free(x);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
