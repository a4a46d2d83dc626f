// C API callbacks that throw. The library catches the exception, the process survives, and nothing
// is written to stderr. Usage: throws FILE
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <atomic>
#include <cstdlib>
#include <cstring>
#include <stdexcept>
#include <string>
#include <thread>

#include "../c/check.h"
#include "tenure.h"
#include "tenure/orchestrator_extensions.h"

// Reports the failing line through the exit status, because stderr must stay empty.
#undef CHECK
#define CHECK(condition) \
  if (!(condition)) std::_Exit(__LINE__ % 251 + 1)

static std::atomic<int> thrown{0}, alive{0}, logged{0};

// Counts the live objects, to show that an exception destroys the callback's locals.
struct Local {
  Local() { alive++; }
  ~Local() { alive--; }
};

[[noreturn]] static void fail() {
  const Local local;
  thrown++;
  throw std::runtime_error("host failure");
}

static void on_line(void*, int32_t level, tenure_bytes, tenure_bytes message) {
  const std::string text(static_cast<const char*>(message.ptr), message.len);
  if (level == TENURE_LOG_LEVEL_ERROR && text.find("exception thrown") != std::string::npos)
    logged++;
  fail();
}
static void on_event(void*, const tenure_event*) { fail(); }
static void on_done(void*, int32_t, uint64_t, const tenure_error*) { fail(); }
static int32_t on_task(void*, tenure_task, tenure_error*) { fail(); }
static int32_t on_precondition(void*, tenure_bytes, tenure_bytes, tenure_error*) { fail(); }
static void on_free(void*) { fail(); }

static tenure_bytes text(const char* s) { return {s, std::strlen(s)}; }

int main(int, char** argv) {
  const int file = open(argv[1], O_WRONLY | O_CREAT | O_TRUNC, 0600);
  CHECK(file > 2 && dup2(file, 2) == 2);
  tenure_node node;
  tenure_session session;
  tenure_orchestrator orchestrator;
  tenure_error err;
  uint64_t token, run;
  bool released;
  CHECK(!tenure_log_set(TENURE_LOG_LEVEL_INFO, on_line, nullptr, &err));
  CHECK(!tenure_node_open(nullptr, &node, &err) && !tenure_node_session(node, &session, &err));

  CHECK(!tenure_node_subscribe(node, on_event, nullptr, nullptr, &err) &&
        !tenure_node_watch(node, text("k"), 0, on_event, nullptr, nullptr, &err));
  WAIT_UNTIL(thrown >= 1);
  CHECK(!tenure_session_try_acquire(session, text("k"), nullptr, &token, &err));
  CHECK(!tenure_session_force_release(session, text("k"), 0, &released, &err));
  CHECK(!tenure_session_acquire_async(session, text("k"), nullptr, 0, on_done, nullptr, nullptr,
                                      &err));
  // Five callbacks throw: the watch's first report and its two changes, a loss, and a completion.
  WAIT_UNTIL(thrown >= 5 && logged >= 5);

  tenure_orchestrator_opts opts = TENURE_ORCHESTRATOR_OPTS_INIT;
  CHECK(!tenure_orchestrator_open(node, &opts, &orchestrator, &err));
  CHECK(!tenure_orchestrator_task(orchestrator, text("bad"), on_task, nullptr, on_free, 0, &err));
  tenure_task_spec task = TENURE_TASK_SPEC_INIT;
  task.kind = text("bad");
  tenure_schedule schedule = TENURE_SCHEDULE_INIT;
  schedule.id = text("s");
  schedule.scope = TENURE_RUN_SCOPE_SINGLETON;
  schedule.tasks = &task;
  schedule.task_count = 1;
  CHECK(!tenure_orchestrator_schedule(orchestrator, &schedule, TENURE_ANY_REVISION, nullptr, &err));
  CHECK(!tenure_orchestrator_run_now(orchestrator, text("s"), NULL, &run, &err));
  const auto contains = [&](const char* expected) {
    char* json = nullptr;
    const bool found = !tenure_orchestrator_run(orchestrator, run, &json, nullptr, &err) &&
                       std::strstr(json, expected);
    tenure_free(json);
    return found;
  };
  WAIT_UNTIL(contains("the handler threw an exception"));
  CHECK(
      !tenure_orchestrator_add_precondition(orchestrator, on_precondition, nullptr, nullptr, &err));
  CHECK(!tenure_orchestrator_run_now(orchestrator, text("s"), NULL, &run, &err));
  WAIT_UNTIL(contains("the precondition threw an exception"));
  CHECK(!tenure_orchestrator_close(orchestrator, 60000, &err));
  tenure_orchestrator_free(orchestrator);

  CHECK(!tenure_node_close(node, 60000, &err) &&
        !tenure_log_set(TENURE_LOG_LEVEL_OFF, nullptr, nullptr, &err));
  tenure_node_free(node);
  // No exception is active any more, and all locals of the callbacks were destroyed.
  CHECK(alive == 0 && std::uncaught_exceptions() == 0);
  struct stat written;
  CHECK(fstat(2, &written) == 0 && written.st_size == 0);
}
