/* The orchestrator's host callbacks in C: preconditions that postpone runs, topologies that map
 * targets to nodes, and invalid responses. */
#include "common.h"

#include <pthread.h>

static tenure_orchestrator orchestrator;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static int full, checks, ran[3], topology, freed;

static int value(int* counter) {
  pthread_mutex_lock(&mutex);
  const int v = *counter;
  pthread_mutex_unlock(&mutex);
  return v;
}

static void set(int* counter, int v) {
  pthread_mutex_lock(&mutex);
  *counter = v;
  pthread_mutex_unlock(&mutex);
}

static void add(int* counter) { set(counter, value(counter) + 1); }

static void on_free(void* user) { (void)user, add(&freed); }

static int is(tenure_bytes b, const char* s) {
  return b.len == strlen(s) && memcmp(b.ptr, s, b.len) == 0;
}

static int32_t work(void* user, tenure_task task, tenure_error* e) {
  (void)user, (void)e;
  tenure_task_info info = TENURE_TASK_INFO_INIT;
  OK(tenure_task_get_info(task, &info, err));
  add(&ran[is(info.target, "a") ? 1 : is(info.target, "b") ? 2 : 0]);
  CHECK(!is(info.target, "c"));
  return TENURE_OK;
}

static int32_t check_disk(void* user, tenure_bytes schedule, tenure_bytes target, tenure_error* e) {
  CHECK(is(schedule, "s") || is(schedule, "targets"));
  CHECK(is(schedule, "targets") ? target.len == 1 : target.len == 0);
  CHECK(e->message[0] == 0);
  if (!is(schedule, "s") || !value(user)) return TENURE_OK;
  add(&checks);
  strcpy(e->message, "disk 12 % free");
  return TENURE_ERR_UNAVAILABLE;
}

enum { OWNERS, FAILS, TWICE, INVALID_UTF8, MISALIGNED, TOO_MANY };

static int32_t list(void* user, tenure_bytes schedule, tenure_target_fn add_target, void* targets,
                    tenure_error* e) {
  const tenure_bytes here[] = {text("elsewhere"), text("n1")}, other[] = {text("elsewhere")},
                     not_utf8[] = {{"\xff", 1}};
  CHECK(is(schedule, "targets"));
  switch (value(user)) {
    case OWNERS:
      CHECK(add_target(NULL, text("a"), here, 2) == TENURE_ERR_INVALID_ARGUMENT);
      CHECK(add_target(targets, text("a"), here, 2) == TENURE_OK &&
            add_target(targets, text("b"), here, 2) == TENURE_OK);
      CHECK(add_target(targets, text("c"), other, 1) == TENURE_OK &&
            add_target(targets, text("d"), NULL, 0) == TENURE_OK);
      return TENURE_OK;
    case FAILS:
      strcpy(e->message, "catalog unavailable");
      return -1;
    case TWICE:
      CHECK(add_target(targets, text("a"), here, 2) == TENURE_OK &&
            add_target(targets, text("a"), here, 2) == TENURE_OK);
      return TENURE_OK;
    case INVALID_UTF8:
      CHECK(add_target(targets, text("a"), not_utf8, 1) == TENURE_ERR_INVALID_ARGUMENT);
      return TENURE_OK;
    case MISALIGNED:
      CHECK(add_target(targets, text("a"), NULL, 1) == TENURE_ERR_INVALID_ARGUMENT);
      CHECK(add_target(targets, text("a"), (const tenure_bytes*)((const char*)here + 1), 1) ==
            TENURE_ERR_INVALID_ARGUMENT);
      return TENURE_OK;
    default:
      CHECK(add_target(targets, text("a"), here, SIZE_MAX) == TENURE_ERR_INVALID_ARGUMENT);
      return TENURE_OK;
  }
}

static int report_contains(const char* report, uint64_t run, const char* expected) {
  static char* json;
  if (strcmp(report, "run") == 0)
    OK(tenure_orchestrator_run(orchestrator, run, fresh(&json), NULL, err));
  else if (strcmp(report, "health") == 0)
    OK(tenure_orchestrator_health(orchestrator, fresh(&json), NULL, err));
  else
    OK(tenure_orchestrator_status(orchestrator, fresh(&json), NULL, err));
  return strstr(json, expected) != NULL;
}

/* With an address, the node is a client of that cluster. */
int main(int argc, char** argv) {
  uint64_t run = 0;
  tenure_node node = open_node("node_id", "n1", argc > 1 ? "connect" : NULL, argv[1], NULL);
  orchestrator = open_orchestrator(node);
  OK(tenure_orchestrator_task(orchestrator, text("work"), work, NULL, NULL, 0, err));
  set(&full, 1);
  OK(tenure_orchestrator_add_precondition(orchestrator, check_disk, &full, NULL, err));

  /* The run waits while the precondition fails, and reports the reason. Then it runs once. */
  put_singleton(orchestrator, "s", "work");
  OK(tenure_orchestrator_run_now(orchestrator, text("s"), NULL, &run, err));
  WAIT_UNTIL(report_contains("run", run, "disk 12 % free"));
  CHECK(report_contains("run", run, "\"state\":\"due\"") && value(&ran[0]) == 0 &&
        value(&checks) >= 1);
  set(&full, 0);

  /* Each target on this node gets a run. Targets on other nodes, or on no node, do not. */
  const tenure_bytes each = text(
      "{\"id\": \"targets\", \"every_ms\": 1000, \"tasks\": [{\"kind\": \"work\"}], "
      "\"scope\": {\"each_target\": {\"max_parallel\": 1}}}");
  OK(tenure_orchestrator_schedule_json(orchestrator, each, 0, NULL, err));
  WAIT_UNTIL(report_contains("status", 0, "no topology callback is set") &&
             report_contains("health", 0, "degraded"));
  OK(tenure_orchestrator_set_topology(orchestrator, list, &topology, on_free, err));
  WAIT_UNTIL(value(&ran[1]) >= 2 && value(&ran[2]) >= 2);
  WAIT_UNTIL(report_contains("run", run, "\"state\":\"succeeded\""));
  CHECK(value(&ran[0]) == 1 && !report_contains("health", 0, "topology") &&
        report_contains("status", 0, "{\"count\":4,\"failure\":null}"));

  /* After a failure the orchestrator keeps the last known targets and reports the error. */
  const struct {
    int scenario;
    const char* expected;
  } wrong[] = {{FAILS, "catalog unavailable"},
               {TWICE, "twice"},
               {INVALID_UTF8, "node: invalid utf-8"},
               {MISALIGNED, "aligned"},
               {TOO_MANY, "limit of 1024"}};
  for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++) {
    set(&topology, wrong[i].scenario);
    WAIT_UNTIL(report_contains("status", 0, wrong[i].expected));
    const int before = value(&ran[1]);
    WAIT_UNTIL(value(&ran[1]) > before + 1);
    CHECK(report_contains("health", 0, wrong[i].expected) &&
          report_contains("status", 0, "\"count\":4"));
  }

  /* Clearing the topology callback frees its user data. */
  CHECK(value(&freed) == 0);
  OK(tenure_orchestrator_set_topology(orchestrator, NULL, NULL, NULL, err));
  WAIT_UNTIL(value(&freed) == 1);
  OK(tenure_orchestrator_add_precondition(orchestrator, check_disk, &full, NULL, err));
  OK(tenure_orchestrator_close(orchestrator, 60000, err));
  CHECK_STATUS(TENURE_ERR_CLOSED,
               tenure_orchestrator_add_precondition(orchestrator, check_disk, &full, on_free, err));
  CHECK_STATUS(TENURE_ERR_CLOSED,
               tenure_orchestrator_set_topology(orchestrator, list, &topology, on_free, err));
  tenure_orchestrator_free(orchestrator);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
