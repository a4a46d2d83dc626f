/* The orchestrator through the C API. One task saves a checkpoint, fails, and succeeds on retry.
 * Others fail, are cancelled, or are completed later by another thread. */
#include "common.h"

#include <pthread.h>

static tenure_orchestrator orchestrator;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static tenure_task deferred_task;
static int done, freed, started, stopped;

static int value(int* counter) {
  pthread_mutex_lock(&mutex);
  const int v = *counter;
  pthread_mutex_unlock(&mutex);
  return v;
}

static void add(int* counter, int n) {
  pthread_mutex_lock(&mutex);
  *counter += n;
  pthread_mutex_unlock(&mutex);
}

static int is(tenure_bytes b, const char* s) {
  return b.len == strlen(s) && memcmp(b.ptr, s, b.len) == 0;
}

static int32_t work(void* user, tenure_task task, tenure_error* e) {
  tenure_task_info info = TENURE_TASK_INFO_INIT;
  uint64_t remaining = 0;
  int32_t reason = -1;
  static char* saved;
  size_t needed = 0;
  OK(tenure_task_get_info(task, &info, err));
  CHECK(is(info.schedule, "s") && is(info.target, "") && is(info.kind, "work") &&
        is(info.name, "work") && is(info.params, "{\"n\":1}"));
  CHECK(info.run != 0 && info.token != 0 && info.attempt == 1 &&
        memcmp(info.idempotency_key.ptr, "s//", 3) == 0);
  OK(tenure_task_check(task, &remaining, err));
  OK(tenure_task_stop_reason(task, 0, &reason, err));
  CHECK(remaining > 0 && remaining <= 60000 && reason == TENURE_STOP_REASON_NONE &&
        e->message[0] == 0);
  OK(tenure_task_progress(task, 500, err));
  OK(tenure_task_pace(task, 100, &reason, err));
  CHECK(reason == TENURE_STOP_REASON_NONE);
  OK(tenure_task_checkpoint(task, fresh(&saved), &needed, err));
  if (info.try_number == 1) {
    CHECK(needed == 0);
    OK(tenure_task_save_checkpoint(task, text("half"), err));
    OK(tenure_task_checkpoint(task, fresh(&saved), &needed, err));
    CHECK(strcmp(saved, "half") == 0);
    strcpy(e->message, "not yet");
    return TENURE_ERR_UNAVAILABLE;
  }
  CHECK(needed == 4 && strcmp(saved, "half") == 0);
  add(user, 1);
  return TENURE_OK;
}

static int32_t fail(void* user, tenure_task task, tenure_error* e) {
  (void)user;
  OK(tenure_task_note(task, text("3 of 4 tables"), err));
  strcpy(e->message, "disk full");
  return -1;
}

static int32_t notify(void* user, tenure_task task, tenure_error* e) {
  (void)e;
  char* json = NULL;
  OK(tenure_task_failure(task, &json, NULL, err));
  CHECK(strstr(json, "\"schedule\":\"backup\"") && strstr(json, "\"failures\":1"));
  CHECK(strstr(json, "\"error\":\"disk full\"") && strstr(json, "\"note\":\"3 of 4 tables\""));
  tenure_free(json);
  add(user, 1);
  return TENURE_OK;
}

static int32_t wait_for_cancel(void* user, tenure_task task, tenure_error* e) {
  (void)e;
  int32_t reason = TENURE_STOP_REASON_NONE;
  add(&started, 1);
  OK(tenure_task_stop_reason(task, 60000, &reason, err));
  CHECK(reason == TENURE_STOP_REASON_CANCELLED);
  add(user, 1);
  return TENURE_ERR_CANCELLED;
}

static int32_t defer(void* user, tenure_task task, tenure_error* e) {
  (void)user, (void)e;
  pthread_mutex_lock(&mutex);
  deferred_task = task;
  pthread_mutex_unlock(&mutex);
  return TENURE_OK;
}

static void on_free(void* user) { add(user, 1); }

static int run_contains(uint64_t run, const char* expected) {
  static char* json;
  size_t needed;
  OK(tenure_orchestrator_run(orchestrator, run, fresh(&json), &needed, err));
  return strstr(json, expected) != NULL;
}

/* An untouched struct has the defaults of the JSON form, and a field that is set to 0 is 0. */
static void defaults_and_zeros(void) {
  static char* json;
  uint64_t revision = 0, same = 0, run = 0;
  tenure_task_spec spec;
  tenure_schedule s = singleton("z", "nobody", &spec);
  const tenure_schedule defaults = TENURE_SCHEDULE_INIT;
  s.scope = TENURE_RUN_SCOPE_EACH_NODE, s.lease_ms = defaults.lease_ms;
  OK(tenure_orchestrator_schedule(orchestrator, &s, 0, &revision, err));
  const tenure_bytes plain =
      text("{\"id\": \"z\", \"scope\": \"each_node\", \"tasks\": [{\"kind\": \"nobody\"}]}");
  OK(tenure_orchestrator_schedule_json(orchestrator, plain, revision, &same, err));
  CHECK(same == revision);

  s.max_parallel = s.max_parallel_tasks = s.grace_ms = s.lost_retries = 0;
  spec.retry_base_ms = spec.retry_cap_ms = spec.retry_jitter_percent = 0;
  OK(tenure_orchestrator_schedule(orchestrator, &s, revision, NULL, err));
  OK(tenure_orchestrator_get(orchestrator, text("z"), fresh(&json), NULL, err));
  const char* const zeros[] = {"\"max_parallel\":0",  "\"max_parallel_tasks\":0",
                               "\"grace_ms\":0",      "\"lost_retries\":0",
                               "\"base_ms\":0",       "\"cap_ms\":0",
                               "\"jitter_percent\":0"};
  for (size_t i = 0; i < sizeof zeros / sizeof zeros[0]; i++) CHECK(strstr(json, zeros[i]));

  s.scope = TENURE_RUN_SCOPE_SINGLETON;
  OK(tenure_orchestrator_schedule(orchestrator, &s, TENURE_ANY_REVISION, NULL, err));
  tenure_run_opts opts = TENURE_RUN_OPTS_INIT;
  OK(tenure_orchestrator_run_now(orchestrator, text("z"), &opts, &run, err));
  CHECK(!run_contains(run, "\"tick_ms\":0") && !run_contains(run, "\"tick_ms\":-"));
  opts.tick_ms = 0;
  OK(tenure_orchestrator_run_now(orchestrator, text("z"), &opts, &run, err));
  CHECK(run_contains(run, "\"tick_ms\":0"));
  OK(tenure_orchestrator_remove(orchestrator, text("z"), TENURE_ANY_REVISION, err));
}

static void failure_is_delivered(void) {
  static int delivered;
  tenure_task_spec spec, on_failure = TENURE_TASK_SPEC_INIT;
  tenure_schedule s = singleton("backup", "fail", &spec);
  on_failure.kind = text("notify"), s.on_failure = &on_failure;
  OK(tenure_orchestrator_schedule(orchestrator, &s, 0, NULL, err));
  OK(tenure_orchestrator_task(orchestrator, text("notify"), notify, &delivered, NULL, 0, err));
  uint64_t run = 0;
  OK(tenure_orchestrator_run_now(orchestrator, text("backup"), NULL, &run, err));
  WAIT_UNTIL(value(&delivered) == 1);
  OK(tenure_orchestrator_remove(orchestrator, text("backup"), TENURE_ANY_REVISION, err));
}

int main(int argc, char** argv) {
  tenure_error e;
  static char* json;
  size_t needed;
  uint64_t revision = 0, other = 0, run = 0, again = 0, count = 0;
  data_root = argc > 1 ? argv[1] : NULL;
  tenure_node node = open_node(NULL);
  const tenure_pair ssd = {text("disk"), text("ssd")};
  tenure_orchestrator_opts opts = TENURE_ORCHESTRATOR_OPTS_INIT;
  opts.labels = &ssd, opts.label_count = 1;
  OK(tenure_orchestrator_open(node, &opts, &orchestrator, err));
  OK(tenure_orchestrator_task(orchestrator, text("work"), work, &done, on_free, 0, err));
  OK(tenure_orchestrator_task(orchestrator, text("fail"), fail, NULL, NULL, 0, err));
  OK(tenure_orchestrator_task(orchestrator, text("longer"), wait_for_cancel, &stopped, NULL, 0,
                              err));
  OK(tenure_orchestrator_task(orchestrator, text("later"), defer, NULL, NULL, TENURE_TASK_DEFERRED,
                              err));

  /* Changing a schedule requires its current revision. A failed task is retried and sees its
   * checkpoint. */
  tenure_task_spec spec;
  tenure_schedule s = singleton("s", "work", &spec);
  s.params = text("{\"n\":1}"), s.required_labels = &ssd, s.required_label_count = 1;
  spec.retry_max = 3, spec.retry_base_ms = 1;
  tenure_run_opts keyed = TENURE_RUN_OPTS_INIT;
  keyed.key = text("k");
  OK(tenure_orchestrator_schedule(orchestrator, &s, 0, &revision, err));
  CHECK(tenure_orchestrator_schedule(orchestrator, &s, 0, &other, &e) == TENURE_ERR_EXISTS);
  CHECK(e.token == revision && other == 0);
  OK(tenure_orchestrator_run_now(orchestrator, text("s"), &keyed, &run, err));
  OK(tenure_orchestrator_run_now(orchestrator, text("s"), &keyed, &again, err));
  CHECK(run == again);
  WAIT_UNTIL(run_contains(run, "\"state\":\"succeeded\""));
  CHECK(value(&done) == 1);

  put_singleton(orchestrator, "f", "fail");
  OK(tenure_orchestrator_run_now(orchestrator, text("f"), NULL, &run, err));
  WAIT_UNTIL(run_contains(run, "\"state\":\"failed\""));
  CHECK(run_contains(run, "fail: disk full"));

  put_singleton(orchestrator, "l", "longer");
  OK(tenure_orchestrator_run_now(orchestrator, text("l"), NULL, &run, err));
  /* Wait for the handler to start. A run cancelled earlier would never call it. */
  WAIT_UNTIL(value(&started) == 1);
  OK(tenure_orchestrator_cancel(orchestrator, run, text("by hand"), err));
  WAIT_UNTIL(run_contains(run, "\"state\":\"cancelled\""));
  WAIT_UNTIL(value(&stopped) == 1);

  put_singleton(orchestrator, "d", "later");
  for (int freed_unfinished = 0; freed_unfinished < 2; freed_unfinished++) {
    OK(tenure_orchestrator_run_now(orchestrator, text("d"), NULL, &run, err));
    tenure_task task = {0};
    WAIT_UNTIL((pthread_mutex_lock(&mutex), task = deferred_task, pthread_mutex_unlock(&mutex),
                task.id != 0));
    deferred_task.id = 0;
    CHECK(run_contains(run, "\"state\":\"running\""));
    if (!freed_unfinished) OK(tenure_task_finish(task, TENURE_OK, text(""), err));
    tenure_task_free(task);
    WAIT_UNTIL(
        run_contains(run, freed_unfinished ? "\"state\":\"failed\"" : "\"state\":\"succeeded\""));
    CHECK_STATUS(TENURE_ERR_BAD_HANDLE, tenure_task_check(task, NULL, err));
  }

  /* Queries, and changes to a schedule. */
  int64_t* ticks;
  s = singleton("c", "nobody", &spec);
  s.cron = text("0 3 * * *");
  OK(tenure_orchestrator_schedule(orchestrator, &s, 0, NULL, err));
  CHECK_STATUS(
      TENURE_ERR_INVALID_ARGUMENT,
      tenure_orchestrator_next_fires(orchestrator, text("c"), 100001, &ticks, &needed, err));
  OK(tenure_orchestrator_next_fires(orchestrator, text("c"), 3, &ticks, &needed, err));
  CHECK(needed == 3 && ticks[1] - ticks[0] == 86400000);
  tenure_free(ticks);
  OK(tenure_orchestrator_backfill(orchestrator, text("c"), text(""), INT64_C(1767225600000),
                                  INT64_C(1767484800000), &count, err));
  CHECK(count == 3);
  OK(tenure_orchestrator_pause(orchestrator, text("c"), text("repair"), TENURE_NEVER, err));
  OK(tenure_orchestrator_get(orchestrator, text("c"), fresh(&json), &needed, err));
  CHECK(strstr(json, "\"repair\"") != NULL);
  OK(tenure_orchestrator_resume(orchestrator, text("c"), err));
  OK(tenure_orchestrator_reset(orchestrator, text("c"), err));
  const tenure_bytes all = text(TENURE_ALL_SCHEDULES);
  CHECK_STATUS(TENURE_ERR_INVALID_ARGUMENT,
               tenure_orchestrator_pause(orchestrator, text(""), text("all"), TENURE_NEVER, err));
  OK(tenure_orchestrator_pause(orchestrator, all, text("all"), TENURE_NEVER, err));
  OK(tenure_orchestrator_resume(orchestrator, all, err));
  OK(tenure_orchestrator_set_budget(orchestrator, text("io"), 4, err));
  OK(tenure_orchestrator_status(orchestrator, fresh(&json), &needed, err));
  CHECK(strstr(json, "\"io\":{\"limit\":4,\"used\":0}") != NULL);
  OK(tenure_orchestrator_handlers(orchestrator, fresh(&json), &needed, err));
  CHECK(strcmp(json, "[\"fail\",\"later\",\"longer\",\"work\"]") == 0);
  OK(tenure_orchestrator_remove(orchestrator, text("c"), TENURE_ANY_REVISION, err));
  CHECK_STATUS(TENURE_ERR_NOT_FOUND,
               tenure_orchestrator_get(orchestrator, text("c"), fresh(&json), &needed, err));

  defaults_and_zeros();
  failure_is_delivered();

  /* A schedule in ThemisDB's format. */
  OK(tenure_themis_put(orchestrator,
                       text("{\"id\": \"t\", \"name\": \"Nightly\", \"frequency\": \"weekly\", "
                            "\"tasks\": [\"work\"]}"),
                       0, NULL, err));
  OK(tenure_themis_patch(orchestrator, text("t"), text("{\"enabled\": false}"), &revision, err));
  OK(tenure_themis_schedule(orchestrator, text("t"), fresh(&json), &needed, err));
  CHECK(strstr(json, "\"cron_expression\":\"0 2 * * 0\"") != NULL &&
        strstr(json, "\"enabled\":false") != NULL);

  /* A replaced handler is freed. All others are freed with the orchestrator. */
  OK(tenure_orchestrator_task(orchestrator, text("work"), work, &freed, on_free, 0, err));
  WAIT_UNTIL(value(&done) == 2);
  OK(tenure_orchestrator_close(orchestrator, 60000, err));
  CHECK_STATUS(TENURE_ERR_CLOSED, tenure_orchestrator_resume(orchestrator, text("s"), err));
  tenure_orchestrator_free(orchestrator);
  WAIT_UNTIL(value(&freed) == 1);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
