// Tests of tenure::Orchestrator: tasks that succeed, fail, are cancelled, or are completed later by
// another thread.
#include <tenure.hpp>

#include <atomic>
#include <cstdio>
#include <mutex>
#include <thread>

#include "../c/check.h"

using namespace std::chrono_literals;

static bool contains(const tenure::Result<std::string>& json, const char* expected) {
  return json && json->find(expected) != std::string::npos;
}

static tenure::Result<void> fail(const tenure::Task&) {
#if defined(__cpp_exceptions)
  throw std::runtime_error("disk full");
#else
  return tenure::Error(tenure::Status::Io, "disk full");
#endif
}

static tenure::Result<void> fail_precondition() {
#if defined(__cpp_exceptions)
  throw std::runtime_error("check failed");
#else
  return tenure::Error(tenure::Status::Io, "check failed");
#endif
}

static tenure::Schedule singleton(const char* id, const char* kind) {
  return {id, tenure::RunScope::Singleton, {tenure::TaskSpec(kind)}};
}

// A ClusterLock is held for one lease at a time, so a crash frees it with the run. Any other lock
// gets the schedule's TTL.
static void ttl_of_the_lock(const tenure::Node& node, tenure::Orchestrator& orchestrator) {
  auto observer = node.session().value();
  const std::shared_ptr<tenure::DistributedLock> lock =
      tenure::ClusterLock::open(node, "a", tenure::ClusterLock::InMemory::Allow).value();
  const auto ttl_during_a_run = [&](std::shared_ptr<tenure::DistributedLock> used) {
    std::atomic<tenure::milliseconds> ttl{};
    CHECK(
        orchestrator.set_distributed_lock(std::make_shared<tenure::DistributedLockService>(used)));
    CHECK(orchestrator.task("locked", [&](const tenure::Task&) -> tenure::Result<void> {
      ttl = observer.holder("locked").value().value().remaining;
      return {};
    }));
    const uint64_t run = orchestrator.run_now("locked").value();
    WAIT_UNTIL(contains(orchestrator.run(run), "\"succeeded\""));
    CHECK(!observer.holder("locked").value());
    return ttl.load();
  };
  auto schedule = singleton("locked", "locked");
  schedule.lock_ttl_ms = 3'600'000;
  CHECK(orchestrator.schedule(schedule));
  CHECK(ttl_during_a_run(lock) < 1min);
  const auto fixed =
      ttl_during_a_run(std::make_shared<tenure::LockAdapter<tenure::DistributedLock>>(lock, 0ms));
  CHECK(fixed > 50min && fixed < 61min);
  CHECK(orchestrator.set_distributed_lock(nullptr));
}

static void failure_is_delivered() {
  auto node = tenure::Node::open({}).value();
  auto orchestrator = tenure::Orchestrator::open(node, {}).value();
  auto schedule = singleton("backup", "dump");
  schedule.on_failure = tenure::TaskSpec("notify");
  CHECK(orchestrator.schedule(schedule));
  CHECK(orchestrator.task("dump", [](const tenure::Task& task) {
    CHECK(task.failure().value() == "null" && task.note("3 of 4 tables"));
    return fail(task);
  }));
  std::atomic<bool> is_delivered{false};
  CHECK(orchestrator.task("notify", [&](const tenure::Task& task) -> tenure::Result<void> {
    CHECK(contains(task.failure(), "disk full") && contains(task.failure(), "3 of 4 tables"));
    is_delivered = true;
    return {};
  }));
  CHECK(orchestrator.run_now("backup"));
  WAIT_UNTIL(is_delivered.load());
  CHECK(orchestrator.close(60s));
}

int main() {
  failure_is_delivered();
  auto node = tenure::Node::open({{"node_id", "c++"}});
  CHECK(node);
  tenure::OrchestratorOptions options;
  auto opened = tenure::Orchestrator::open(*node, options);
  CHECK(opened);
  auto& orchestrator = *opened;
  options.labels = {{"no spaces", ""}};
  CHECK(tenure::Orchestrator::open(*node, options).error().status() ==
        tenure::Status::InvalidArgument);

  // The orchestrator keeps the handler's captures alive until it drops the handler.
  auto owned = std::make_shared<std::atomic<int>>(0);
  std::atomic<uint64_t> token{0};
  CHECK(orchestrator.task("compaction",
                          [owned, &token](const tenure::Task& task) -> tenure::Result<void> {
                            CHECK(task.schedule() == "nightly" && task.kind() == "compaction" &&
                                  task.name() == "compaction" && task.target().empty());
                            CHECK(task.attempt() == 1 && task.run() != 0 && !task.cancelled());
                            CHECK(task.params() == R"({"level":2})" &&
                                  task.idempotency_key().substr(0, 9) == "nightly//");
                            CHECK(task.tick() > std::chrono::system_clock::time_point());
                            auto remaining = task.check();
                            CHECK(remaining && *remaining > 0ms);
                            CHECK(task.progress(0.5) && !task.progress(1.5));
                            auto before = task.checkpoint();
                            CHECK(before && before->empty() &&
                                  task.save_checkpoint(std::string_view("a\0b", 3)).has_value());
                            auto after = task.checkpoint();
                            CHECK(after && after->size() == 3 && task.pace(1));
                            token = task.token();
                            ++*owned;
                            return {};
                          }));
  auto nightly = singleton("nightly", "compaction");
  // A daily tick could fall into the test, and its run would lack the parameters.
  nightly.cron = "0 3 1 1 *";
  CHECK(orchestrator.schedule(nightly, 0));
  auto stale = orchestrator.schedule(nightly, 0);
  CHECK(!stale && stale.error().status() == tenure::Status::Exists);
  auto run = orchestrator.run_now("nightly", {false, "", "by-hand", R"({"level":2})"});
  CHECK(run);
  WAIT_UNTIL(contains(orchestrator.run(*run), "\"succeeded\""));
  CHECK(*owned == 1 && token != 0 && contains(orchestrator.history("nightly"), "\"by-hand\""));

  // Two kinds of failure: a message, and an exception if exceptions are enabled.
  CHECK(orchestrator.task("bad", fail));
  CHECK(orchestrator.schedule(singleton("b", "bad")));
  run = orchestrator.run_now("b");
  CHECK(run);
  WAIT_UNTIL(contains(orchestrator.run(*run), "bad: disk full"));

  // One task is cancelled, and another is completed later by another thread.
  CHECK(orchestrator.task("long", [](const tenure::Task& task) -> tenure::Result<void> {
    CHECK(task.stop_reason(60s) == tenure::StopReason::Cancelled);
    return tenure::Error(tenure::Status::Io, "stopped");
  }));
  CHECK(orchestrator.schedule(singleton("l", "long")));
  run = orchestrator.run_now("l");
  CHECK(run);
  WAIT_UNTIL(contains(orchestrator.run(*run), "\"running\""));
  CHECK(orchestrator.cancel(*run, "by hand"));
  WAIT_UNTIL(contains(orchestrator.run(*run), "\"cancelled\""));

  std::mutex mutex;
  std::vector<tenure::Task> started;
  CHECK(orchestrator.task_deferred("later", [&](const tenure::Task& task) -> tenure::Result<void> {
    const std::lock_guard<std::mutex> lock(mutex);
    started.push_back(task);
    return {};
  }));
  CHECK(orchestrator.schedule(singleton("d", "later")));
  run = orchestrator.run_now("d");
  CHECK(run);
  WAIT_UNTIL([&] {
    const std::lock_guard<std::mutex> lock(mutex);
    return started.size() == 1;
  }());
  CHECK(contains(orchestrator.run(*run), "\"running\""));
  std::thread([&] { started[0].finish(); }).join();
  WAIT_UNTIL(contains(orchestrator.run(*run), "\"succeeded\""));

  // Host callbacks: a precondition that first fails with a reason and then throws (if exceptions
  // are enabled), and a topology callback that fails.
  std::atomic<int> stage{0};
  auto captured = std::make_shared<int>(0);
  CHECK(orchestrator.add_precondition(
      [&stage, captured](std::string_view schedule,
                         std::string_view target) -> tenure::Result<void> {
        if (schedule != "g") return {};
        CHECK(target.empty());
        if (stage == 0) return tenure::Error(tenure::Status::Io, "disk 12 % free");
        return stage == 1 ? fail_precondition() : tenure::Result<void>();
      }));
  CHECK(orchestrator.schedule(singleton("g", "work")));
  std::atomic<int> worked{0}, target_a{0}, other{0};
  CHECK(orchestrator.task("work", [&](const tenure::Task& task) -> tenure::Result<void> {
    ++(task.schedule() == "g" ? worked : task.target() == "a" ? target_a : other);
    return {};
  }));
  run = orchestrator.run_now("g");
  CHECK(run);
  for (const char* reason : {"disk 12 % free", "check failed"}) {
    WAIT_UNTIL(contains(orchestrator.run(*run), reason));
    CHECK(worked == 0);
    ++stage;
  }
  std::atomic<bool> unavailable{false};
  const std::string name = "c++";
  CHECK(orchestrator.set_topology([&unavailable, captured, name](std::string_view schedule)
                                      -> tenure::Result<std::vector<tenure::Target>> {
    CHECK(schedule == "e");
    if (unavailable) return tenure::Error(tenure::Status::Io, "catalog unavailable");
    return std::vector<tenure::Target>{{"a", {name, "elsewhere"}}, {"b", {"elsewhere"}}};
  }));
  CHECK(orchestrator.schedule_json(
      R"({"id": "e", "scope": "each_target", "every_ms": 1000, "tasks": [{"kind": "work"}]})"));
  WAIT_UNTIL(target_a >= 2);
  unavailable = true;
  WAIT_UNTIL(contains(orchestrator.status(), "catalog unavailable"));
  const int before = target_a;
  WAIT_UNTIL(target_a > before);
  CHECK(other == 0 && orchestrator.remove("e") && orchestrator.set_topology({}));
  WAIT_UNTIL(captured.use_count() == 2);
  WAIT_UNTIL(worked == 1);

  ttl_of_the_lock(*node, orchestrator);

  // The remaining methods.
  CHECK(orchestrator.pause("nightly", "repair") &&
        contains(orchestrator.get("nightly"), "repair") && orchestrator.resume("nightly"));
  CHECK(orchestrator.reset("nightly") && !orchestrator.reset("none"));
  CHECK(orchestrator.set_budget("io", 2) && contains(orchestrator.status(), "\"io\""));
  auto fires = orchestrator.next_fires("nightly", 2);
  CHECK(fires && fires->size() == 2);
  auto count = orchestrator.backfill("b", 0, 1);
  CHECK(count && *count == 0);
  CHECK(orchestrator.remove("nightly"));

  // A drain waits for a running task, and does not signal it.
  run = orchestrator.run_now("d");
  WAIT_UNTIL([&] {
    const std::lock_guard<std::mutex> lock(mutex);
    return started.size() == 2;
  }());
  auto drained = node->drain(0ms);
  CHECK(!drained && drained.error().status() == tenure::Status::Timeout);
  CHECK(drained.error().message().find("job d") != std::string::npos && !started[1].cancelled());
  started[1].finish();
  CHECK(node->drain(60s) && contains(orchestrator.run(*run), "\"succeeded\""));
  CHECK(orchestrator.close(60s));
  {
    const tenure::Orchestrator dropped = std::move(orchestrator);
  }
  WAIT_UNTIL(owned.use_count() == 1);
}
