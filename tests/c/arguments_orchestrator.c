/* Like arguments.c, for the orchestrator functions: each bad argument returns its typed error, and
 * no output is written. */
#include "common.h"

static struct {
  tenure_orchestrator orchestrator;
  tenure_task_info info;
  uint64_t number;
  size_t needed;
  int32_t stop;
  char* text;
  int64_t* ticks;
} o, canary;

static uint64_t live_task;

#define REJECTED(want, call)                   \
  do {                                         \
    CHECK_STATUS(want, call);                  \
    CHECK(memcmp(&o, &canary, sizeof o) == 0); \
  } while (0)

#define PUT(x, s) tenure_orchestrator_schedule(x, s, TENURE_ANY_REVISION, &o.number, err)
#define PUT_JSON(x, s) tenure_orchestrator_schedule_json(x, s, TENURE_ANY_REVISION, &o.number, err)
#define PUT_THEMIS(x, s) tenure_themis_put(x, s, TENURE_ANY_REVISION, &o.number, err)
#define PATCH_THEMIS(x, id, s) tenure_themis_patch(x, id, s, &o.number, err)
#define REPLACE_THEMIS(x, id, s) tenure_themis_replace(x, id, s, &o.number, err)
#define CREATE_THEMIS(x, id, s) tenure_themis_create(x, id, s, &o.number, err)
#define REMOVE(x, id) tenure_orchestrator_remove(x, id, TENURE_ANY_REVISION, err)
#define RUN_NOW(x, id, opts) tenure_orchestrator_run_now(x, id, opts, &o.number, err)
#define BACKFILL(x, id, target) tenure_orchestrator_backfill(x, id, target, 0, 1, &o.number, err)
#define REGISTER(x, kind) tenure_orchestrator_task(x, kind, work, NULL, never_freed, 0, err)

static void never_freed(void* user) {
  (void)user;
  CHECK(!"a handler was freed although it was rejected");
}

static int32_t precondition(void* user, tenure_bytes schedule, tenure_bytes target,
                            tenure_error* e) {
  (void)user, (void)schedule, (void)target, (void)e;
  return TENURE_OK;
}

static int32_t topology(void* user, tenure_bytes schedule, tenure_target_fn add, void* targets,
                        tenure_error* e) {
  (void)user, (void)schedule, (void)add, (void)targets, (void)e;
  return TENURE_OK;
}

static int32_t work(void* user, tenure_task task, tenure_error* e) {
  (void)e;
  char long_text[5000];
  int32_t reason = 0;
  memset(long_text, 'x', sizeof long_text);
  const tenure_bytes huge = {long_text, SIZE_MAX}, null_with_length = {NULL, 5};
  memcpy(user, &task.id, sizeof task.id);
  o.info.struct_size = canary.info.struct_size = 8;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_task_get_info(task, &o.info, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_task_get_info(task, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_task_stop_reason(task, 0, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_task_stop_reason(task, 0, (int32_t*)((char*)&reason + 1), err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_task_check(task, (uint64_t*)((char*)&o.number + 1), err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_task_progress(task, 1001, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_task_checkpoint(task, NULL, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_task_note(task, huge, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_task_note(task, null_with_length, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_task_failure(task, NULL, &o.needed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_task_save_checkpoint(task, huge, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_task_save_checkpoint(task, null_with_length, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_task_pace(task, 0, (int32_t*)((char*)&reason + 1), err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_task_finish(task, TENURE_OK, huge, err));
  return TENURE_OK;
}

int main(void) {
  static char long_text[5000];
  const tenure_bytes empty = {NULL, 0}, null_with_length = {NULL, 5}, huge = {long_text, SIZE_MAX},
                     not_utf8 = {"\xff\xfe", 2};
  const tenure_bytes bad[] = {null_with_length, huge, not_utf8};
  tenure_task_spec task;
  const tenure_schedule definition = singleton("s", "work", &task), *const schedule = &definition;
  tenure_node node = open_node(NULL);
  tenure_orchestrator x;
  memset(long_text, 'x', sizeof long_text);
  OK(tenure_orchestrator_open(node, NULL, &x, err));
  OK(tenure_orchestrator_task(x, text("work"), work, &live_task, NULL, 0, err));
  OK(tenure_orchestrator_schedule(x, schedule, 0, NULL, err));
  memset(&canary, 0x5a, sizeof canary);
  memset(&o, 0x5a, sizeof o);

  const uint64_t ids[] = {
      0, UINT64_MAX, x.id ^ 1, x.id ^ (UINT64_C(1) << 24), x.id ^ (UINT64_C(1) << 32), node.id};
  for (size_t i = 0; i < sizeof ids / sizeof ids[0]; i++) {
    const tenure_orchestrator g = {ids[i]};
    const tenure_task t = {ids[i]};
    const tenure_node n = {ids[i] == node.id ? x.id : ids[i]};
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_open(n, NULL, &o.orchestrator, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_close(g, 0, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, REGISTER(g, text("k")));
    REJECTED(TENURE_ERR_BAD_HANDLE, PUT(g, schedule));
    REJECTED(TENURE_ERR_BAD_HANDLE, PUT_JSON(g, empty));
    REJECTED(TENURE_ERR_BAD_HANDLE, PUT_THEMIS(g, empty));
    REJECTED(TENURE_ERR_BAD_HANDLE, PATCH_THEMIS(g, text("s"), text("{}")));
    REJECTED(TENURE_ERR_BAD_HANDLE, REPLACE_THEMIS(g, text("s"), text("{}")));
    REJECTED(TENURE_ERR_BAD_HANDLE, CREATE_THEMIS(g, text("s"), text("{}")));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_set_distributed_lock(g, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE,
             tenure_orchestrator_add_precondition(g, precondition, NULL, never_freed, err));
    REJECTED(TENURE_ERR_BAD_HANDLE,
             tenure_orchestrator_set_topology(g, topology, NULL, never_freed, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, REMOVE(g, text("s")));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_pause(g, text("s"), empty, 0, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_resume(g, text("s"), err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_reset(g, text("s"), err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_set_budget(g, text("b"), 1, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, RUN_NOW(g, text("s"), NULL));
    REJECTED(TENURE_ERR_BAD_HANDLE, BACKFILL(g, text("s"), empty));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_cancel(g, 1, empty, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_get(g, text("s"), &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_schedules(g, empty, 1, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE,
             tenure_orchestrator_history(g, text("s"), 1, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_run(g, 1, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_runs(g, 1, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_status(g, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_health(g, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_handlers(g, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_themis_schedule(g, text("s"), &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_themis_schedules(g, empty, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_themis_job(g, 1, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_themis_jobs(g, true, &o.text, NULL, err));
    REJECTED(TENURE_ERR_BAD_HANDLE,
             tenure_orchestrator_next_fires(g, text("s"), 1, NULL, NULL, err));
    tenure_orchestrator_free(g);
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_task_get_info(t, &o.info, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_task_stop_reason(t, 1000, &o.stop, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_task_check(t, &o.number, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_task_note(t, empty, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_task_failure(t, &o.text, &o.needed, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_task_progress(t, 1, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_task_checkpoint(t, &o.text, &o.needed, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_task_save_checkpoint(t, empty, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_task_pace(t, 1, &o.stop, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_task_finish(t, TENURE_OK, empty, err));
    tenure_task_free(t);
  }
  for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
    tenure_schedule bad_schedule = definition;
    tenure_run_opts bad_run = TENURE_RUN_OPTS_INIT;
    bad_schedule.cron = bad_run.key = bad[i];
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, REGISTER(x, bad[i]));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, PUT(x, &bad_schedule));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, PUT_JSON(x, bad[i]));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, PUT_THEMIS(x, bad[i]));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, PATCH_THEMIS(x, bad[i], text("{}")));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, PATCH_THEMIS(x, text("s"), bad[i]));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, REPLACE_THEMIS(x, bad[i], text("{}")));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, CREATE_THEMIS(x, bad[i], text("{}")));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, REPLACE_THEMIS(x, text("s"), bad[i]));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, CREATE_THEMIS(x, text("s"), bad[i]));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, REMOVE(x, bad[i]));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_orchestrator_pause(x, bad[i], empty, 0, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_orchestrator_pause(x, text("s"), bad[i], 0, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_orchestrator_resume(x, bad[i], err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_orchestrator_reset(x, bad[i], err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_orchestrator_set_budget(x, bad[i], 1, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, RUN_NOW(x, bad[i], NULL));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, RUN_NOW(x, text("s"), &bad_run));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, BACKFILL(x, bad[i], empty));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, BACKFILL(x, text("s"), bad[i]));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_orchestrator_cancel(x, 1, bad[i], err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT,
             tenure_orchestrator_history(x, bad[i], 1, &o.text, NULL, err));
  }
  for (int i = 0; i < 3; i++) {
    tenure_orchestrator_opts opts = TENURE_ORCHESTRATOR_OPTS_INIT;
    if (i == 0) opts.struct_size = 8;
    if (i == 1) opts.reserved[0] = 1;
    if (i == 2) opts.label_count = 1;
    REJECTED(TENURE_ERR_INVALID_ARGUMENT,
             tenure_orchestrator_open(node, &opts, &o.orchestrator, err));
  }
  /* Invalid fields, and fields that the schedule would ignore. */
  for (int i = 0; i < 11; i++) {
    const tenure_pair twice[] = {{text("a"), text("1")}, {text("a"), text("2")}};
    tenure_task_spec spec;
    tenure_schedule s = singleton("s", "work", &spec);
    if (i == 0) s.scope = 2;
    if (i == 1) s.max_parallel = 2;
    if (i == 2) s.halt_after_failures = 1;
    if (i == 3) s.overlap_limit = 1;
    if (i == 4) s.misfire = 9;
    if (i == 5) s.lease_ms = 0;
    if (i == 6) s.attributes = twice, s.attribute_count = 2;
    if (i == 7) s.task_count = SIZE_MAX;
    if (i == 8) spec.struct_size = 0;
    if (i == 9) spec.reserved[0] = 1;
    if (i == 10) s.lock_ttl_ms = UINT64_MAX;
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, PUT(x, &s));
  }
  /* A list is measured before it is read: these items would fail with another message. */
  {
    static tenure_task_spec tasks[65];
    const tenure_bytes halves[] = {{NULL, 600000}, {NULL, 600000}};
    tenure_task_spec spec;
    tenure_schedule s = singleton("s", "work", &spec);
    tenure_error e, *err = &e;
    spec.retry_on = halves, spec.retry_on_count = 2;
    CHECK(PUT(x, &s) == TENURE_ERR_INVALID_ARGUMENT);
    CHECK(strstr(e.message, "retry_on: 1200000 bytes"));
    s.tasks = tasks, s.task_count = 65;
    CHECK(PUT(x, &s) == TENURE_ERR_INVALID_ARGUMENT);
    CHECK(strstr(e.message, "tasks: 65 items"));
  }
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_orchestrator_open(node, NULL, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_orchestrator_task(x, text("k"), NULL, NULL, never_freed, 0, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_orchestrator_task(x, text("k"), work, NULL, never_freed, 2, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_orchestrator_add_precondition(x, NULL, NULL, never_freed, err));
  OK(tenure_orchestrator_set_topology(x, NULL, NULL, never_freed, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, REGISTER(x, empty));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, REGISTER(x, text("a b")));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, PUT(x, NULL));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           PUT_THEMIS(x, text("{\"id\": \"t\", \"name\": \"\", \"tasks\": [\"work\"]}")));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_orchestrator_schedule(x, schedule, 0, (uint64_t*)((char*)&o.number + 1), err));
  tenure_lock_service service = TENURE_LOCK_SERVICE_INIT;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_orchestrator_set_distributed_lock(x, &service, err));
  service.struct_size = 8;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_orchestrator_set_distributed_lock(x, &service, err));
  OK(tenure_orchestrator_set_distributed_lock(x, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_orchestrator_run_now(x, text("s"), NULL, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_orchestrator_status(x, NULL, &o.needed, err));

  const tenure_bytes nobody = text("nobody");
  tenure_schedule absent = definition;
  absent.id = nobody;
  REJECTED(TENURE_ERR_NOT_FOUND, REMOVE(x, nobody));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_orchestrator_remove(x, nobody, 7, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_orchestrator_schedule(x, &absent, 7, &o.number, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_orchestrator_pause(x, nobody, empty, TENURE_NEVER, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_orchestrator_resume(x, nobody, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_orchestrator_reset(x, nobody, err));
  REJECTED(TENURE_ERR_NOT_FOUND, RUN_NOW(x, nobody, NULL));
  REJECTED(TENURE_ERR_NOT_FOUND, BACKFILL(x, nobody, empty));
  REJECTED(TENURE_ERR_NOT_FOUND,
           tenure_orchestrator_next_fires(x, nobody, 1, &o.ticks, &o.needed, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_orchestrator_get(x, nobody, &o.text, NULL, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_orchestrator_history(x, nobody, 1, &o.text, NULL, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_orchestrator_run(x, 99, &o.text, NULL, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_orchestrator_cancel(x, 99, empty, err));
  REJECTED(TENURE_ERR_NOT_FOUND, REPLACE_THEMIS(x, nobody, text("{\"tasks\": [\"work\"]}")));
  REJECTED(TENURE_ERR_NOT_FOUND, PATCH_THEMIS(x, nobody, text("{}")));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_themis_schedule(x, nobody, &o.text, NULL, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_themis_job(x, 99, &o.text, NULL, err));

  /* The handler exercises the task functions. The task handle is invalid after the run. */
  uint64_t run = 0;
  static char* json;
  size_t needed;
  OK(tenure_orchestrator_run_now(x, text("s"), NULL, &run, err));
  WAIT_UNTIL((tenure_orchestrator_run(x, run, fresh(&json), &needed, NULL),
              strstr(json, "\"succeeded\"")));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_orchestrator_cancel(x, run, empty, err));
  const tenure_task finished = {live_task};
  CHECK_STATUS(TENURE_ERR_BAD_HANDLE, tenure_task_check(finished, NULL, err));
  OK(tenure_orchestrator_close(x, 60000, err));
  OK(tenure_orchestrator_close(x, 60000, err));
  tenure_orchestrator_free(x);
  CHECK_STATUS(TENURE_ERR_BAD_HANDLE, tenure_orchestrator_close(x, 0, err));
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
