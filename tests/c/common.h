/* Shared helpers for the C test programs. A failed check prints its location and exits with status
 * 1. */
#ifndef TENURE_TEST_COMMON_H
#define TENURE_TEST_COMMON_H

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "check.h"
#include "tenure.h"
#include "tenure/catalog.h"
#include "tenure/cluster.h"
#include "tenure/dispatch.h"
#include "tenure/fence_file.h"
#include "tenure/gossip.h"
#include "tenure/groups.h"
#include "tenure/handover.h"
#include "tenure/orchestrator_extensions.h"
#include "tenure/shards.h"
#include "tenure/shared_gate.h"
#include "tenure/statements.h"
#include "tenure/takeover.h"
#include "tenure/themis.h"

#define CHECK_STATUS(want, call)                                                            \
  do {                                                                                      \
    tenure_error check_err;                                                                 \
    tenure_error* const err = &check_err;                                                   \
    const int32_t check_got = (call);                                                       \
    if (check_got != (want)) {                                                              \
      fprintf(stderr, "%s:%d: %s\n  returned %s (%s), not %s\n", __FILE__, __LINE__, #call, \
              tenure_status_name(check_got), check_err.message, tenure_status_name(want));  \
      exit(1);                                                                              \
    }                                                                                       \
  } while (0)

/* Checks that a call succeeds. The call must use `err` as its error argument. */
#define OK(call) CHECK_STATUS(TENURE_OK, call)

static inline tenure_bytes text(const char* s) {
  tenure_bytes b;
  b.ptr = s;
  b.len = strlen(s);
  return b;
}

static const tenure_bytes NO_BYTES = {NULL, 0};

static inline bool equals(tenure_bytes b, const char* s) {
  return b.len == strlen(s) && memcmp(b.ptr, s, b.len) == 0;
}

/* Frees the previous result in a variable, and returns its address for the next one. */
#define fresh(result) (tenure_free(*(result)), *(result) = NULL, (result))

/* Returns a gate's status, which is valid until the next call. */
static inline const tenure_gate_status* status_of(tenure_gate gate) {
  static tenure_gate_status* status;
  OK(tenure_gate_status_of(gate, fresh(&status), err));
  return status;
}

/* Returns node options that apply these `name = value` lines. They are valid until the next call.
 */
static inline const tenure_node_opts* configured(const char* format, ...) {
  static __thread char lines[4096];
  static __thread tenure_node_opts opts = TENURE_NODE_OPTS_INIT;
  va_list rest;
  va_start(rest, format);
  vsnprintf(lines, sizeof lines, format, rest);
  va_end(rest);
  opts.config = text(lines);
  return &opts;
}

/* Returns a singleton schedule with one task, which it stores in `task`. */
static inline tenure_schedule singleton(const char* id, const char* kind, tenure_task_spec* task) {
  const tenure_task_spec defaults = TENURE_TASK_SPEC_INIT;
  tenure_schedule schedule = TENURE_SCHEDULE_INIT;
  *task = defaults;
  task->kind = text(kind);
  schedule.id = text(id);
  schedule.lease_ms = 60000;
  schedule.tasks = task;
  schedule.task_count = 1;
  return schedule;
}

/* Creates a singleton schedule with one task. */
static inline void put_singleton(tenure_orchestrator x, const char* id, const char* kind) {
  tenure_task_spec task;
  const tenure_schedule schedule = singleton(id, kind, &task);
  OK(tenure_orchestrator_schedule(x, &schedule, 0, NULL, err));
}

static inline tenure_orchestrator open_orchestrator(tenure_node node) {
  tenure_orchestrator_opts opts = TENURE_ORCHESTRATOR_OPTS_INIT;
  tenure_orchestrator x;
  OK(tenure_orchestrator_open(node, &opts, &x, err));
  return x;
}

/* If set, open_node() creates a data directory for each node here. Otherwise nodes are
 * in-memory. */
static const char* data_root;

/* Opens a node with these settings: name, value, ..., NULL. The other settings tolerate long
 * stalls, such as those under valgrind. With the defaults, a stall of one second closes a gate. */
static inline tenure_node open_node(const char* name, ...) {
  tenure_pair settings[16];
  tenure_node_opts opts = TENURE_NODE_OPTS_INIT;
  tenure_node node = {0};
  char path[1024];
  va_list rest;
  opts.config = text(
      "gate.refresh_window_ms = 10000\n"
      "request_timeout_ms = 60000\n"
      "session_ttl_ms = 60000\n");
  va_start(rest, name);
  for (; name != NULL; name = va_arg(rest, const char*)) {
    settings[opts.setting_count].name = text(name);
    settings[opts.setting_count++].value = text(va_arg(rest, const char*));
  }
  va_end(rest);
  if (data_root) {
    static int count;
    snprintf(path, sizeof path, "%s/node%d", data_root, count++);
    settings[opts.setting_count].name = text("data_dir");
    settings[opts.setting_count++].value = text(path);
  }
  opts.settings = settings;
  OK(tenure_node_open(&opts, &node, err));
  return node;
}

static inline tenure_session session_of(tenure_node node) {
  tenure_session session = {0};
  OK(tenure_node_session(node, &session, err));
  return session;
}

#endif
