// Tests of DatabaseMaintenanceOrchestrator, which has the method names of ThemisDB's class:
// schedules, jobs, and the cases of ThemisDB's own tests of the lock. Cases with a
// real peer are in test_themis.py, with two nodes.
#include <tenure.hpp>
#include <tenure/themis.hpp>

#include <atomic>
#include <cstdio>
#include <mutex>
#include <thread>

#include "../c/check.h"

using namespace std::chrono_literals;
using tenure::DatabaseMaintenanceOrchestrator;

static bool contains(const tenure::Result<std::string>& json, const char* expected) {
  return json && json->find(expected) != std::string::npos;
}

// A lock that is always granted and records the calls.
class Recording final : public tenure::DistributedLock {
 public:
  bool tryAcquire(const std::string& key, int64_t ttl_ms) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    acquired_.push_back({key, ttl_ms});
    return true;
  }
  void release(const std::string& key) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    released_.push_back(key);
  }
  std::string getHolderNodeId(const std::string&) const override { return "this-node"; }
  std::string nodeId() const override { return "this-node"; }
  std::vector<std::pair<std::string, int64_t>> acquired() const {
    const std::lock_guard<std::mutex> lock(mutex_);
    return acquired_;
  }
  std::vector<std::string> released() const {
    const std::lock_guard<std::mutex> lock(mutex_);
    return released_;
  }

 private:
  mutable std::mutex mutex_;
  std::vector<std::pair<std::string, int64_t>> acquired_;
  std::vector<std::string> released_;
};

// A lock that a peer always holds.
class HeldByPeer final : public tenure::DistributedLock {
 public:
  bool tryAcquire(const std::string&, int64_t) override { return false; }
  void release(const std::string&) override {}
  std::string getHolderNodeId(const std::string&) const override { return holder; }
  std::string nodeId() const override { return "this-node"; }
  std::string holder = "peer-node-b";
};

static std::mutex mutex;
static std::vector<std::string> lines;

static std::string run(DatabaseMaintenanceOrchestrator& o, const char* id, const char* state) {
  const auto job = o.triggerNow(id, true);
  CHECK(job);
  WAIT_UNTIL([&] {
    auto report = o.getJob(*job);
    return !contains(report, "\"pending\"") && !contains(report, "\"running\"");
  }());
  auto report = o.getJob(*job);
  if (!contains(report, state)) std::fprintf(stderr, "%s\n", report ? report->c_str() : "nothing");
  CHECK(contains(report, state));
  return *report;
}

// Several threads set locks and handlers, read the status, and stop and start the orchestrator
// while jobs run.
static void from_many_threads(const tenure::Node& node) {
  DatabaseMaintenanceOrchestrator o(node);
  std::atomic<int> ran{0};
  const auto handler = [&](const tenure::Task&) -> tenure::Result<void> {
    ran++;
    return {};
  };
  CHECK(o.registerTaskHandler("storage_compaction", handler) && o.start());
  CHECK(
      o.createSchedule("many", R"({"id": "many", "name": "M", "tasks": ["storage_compaction"]})"));
  std::atomic<bool> stop_threads{false};
  std::atomic<int> rounds{0};
  const auto repeat = [&](auto&& call) {
    return std::thread([&, call] {
      for (; !stop_threads; rounds++) call();
    });
  };
  std::thread threads[] = {
      repeat([&] { CHECK(o.setDistributedLock(std::make_shared<Recording>())); }),
      repeat([&] { CHECK(o.setDistributedLock(nullptr)); }),
      repeat([&] { CHECK(o.registerTaskHandler("storage_compaction", handler)); }),
      repeat([&] { CHECK(o.isRunning() && o.listJobs() && o.getStatus()); }),
  };
  for (int i = 1; i <= 5; i++) {
    run(o, "many", "\"succeeded\"");
    CHECK(ran == i);
  }
  WAIT_UNTIL(rounds > 0);
  stop_threads = true;
  for (auto& thread : threads) thread.join();

  stop_threads = false;
  std::thread others[] = {
      // The main thread may have stopped the orchestrator.
      repeat([&] { static_cast<void>(o.setDistributedLock(nullptr).has_value()); }),
      repeat([&] { static_cast<void>(o.getStatus().has_value()); }),
  };
  for (int i = 0; i < 5; i++) {
    o.stop();
    CHECK(!o.isRunning() && o.start() && o.isRunning());
  }
  stop_threads = true;
  for (auto& thread : others) thread.join();
  CHECK(o.deleteSchedule("many"));
}

// A handler may stop the orchestrator. The stop then does not wait for that handler.
static void stopped_by_a_job(const tenure::Node& node) {
  DatabaseMaintenanceOrchestrator o(node);
  std::atomic<bool> finished{false};
  const auto handler = [&](const tenure::Task& task) -> tenure::Result<void> {
    o.stop(1h);
    WAIT_UNTIL(task.stop_reason() == tenure::StopReason::Closing);
    finished = true;
    return {};
  };
  CHECK(o.registerTaskHandler("storage_compaction", handler) && o.start());
  const char* const last = R"({"id": "last", "name": "L", "tasks": ["storage_compaction"]})";
  CHECK(o.createSchedule("last", last));
  CHECK(o.triggerNow("last", true));
  WAIT_UNTIL(finished.load());
  CHECK(!o.isRunning());
}

// The stop keeps a job's lease for its own timeout, and says whether the job has ended.
static void stopped_during_a_job(const tenure::Node& node) {
  static std::atomic<bool> started, may_end;
  for (const bool does_end : {true, false}) {
    DatabaseMaintenanceOrchestrator o(node);
    started = may_end = false;
    const auto handler = [does_end](const tenure::Task& task) -> tenure::Result<void> {
      started = true;
      WAIT_UNTIL(does_end ? task.stop_reason() == tenure::StopReason::Closing : may_end.load());
      return {};
    };
    CHECK(o.registerTaskHandler("backup", handler) && o.start());
    const std::string id = does_end ? "short" : "long";
    CHECK(o.createSchedule(id, R"({"name": "B", "tasks": ["backup"]})") && o.triggerNow(id, true));
    WAIT_UNTIL(started.load());
    CHECK(o.stop(does_end ? 1h : 20ms) == does_end);
    may_end = true;
  }
}

// With an address, the node is a client of that cluster.
int main(int argc, char** argv) {
  CHECK(tenure::set_log(
      tenure::LogLevel::Debug, [](tenure::LogLevel level, std::string_view, std::string_view text) {
        const std::lock_guard<std::mutex> lock(mutex);
        if (level == tenure::LogLevel::Debug && text.find("lock held by") != std::string_view::npos)
          lines.emplace_back(text);
      }));
  auto node =
      argc > 1 ? tenure::connect(argv[1], {{"request_timeout_ms", "60000"}}) : tenure::Node::open();
  CHECK(node);
  DatabaseMaintenanceOrchestrator o(*node);
  CHECK(!o.isRunning() && !o.getStatus() && !o.triggerNow("a"));
  std::atomic<int> ran{0};
  CHECK(
      o.registerTaskHandler("storage_compaction", [&](const tenure::Task&) -> tenure::Result<void> {
        ran++;
        return {};
      }));
  CHECK(o.registerTaskHandler("consistency_check", [](const tenure::Task&) -> tenure::Result<void> {
    return tenure::Error(tenure::Status::Internal, "broken");
  }));
  CHECK(o.start() && o.start() && o.isRunning());

  // Schedules.
  auto a = o.createSchedule(
      "a", R"({"id": "a", "name": "A", "frequency": "weekly", "tasks": ["storage_compaction"], )"
           R"("created_by": "ann", "tenant_id": "t"})");
  CHECK(contains(a, "\"cron_expression\":\"0 2 * * 0\"") && contains(a, "\"enforce_window\":true"));
  auto again =
      o.createSchedule("a", R"({"id": "a", "name": "A", "tasks": ["storage_compaction"]})");
  CHECK(!again && again.error().status() == tenure::Status::Exists);
  auto replaced =
      o.updateSchedule("a", R"({"id": "ignored", "name": "B", "tasks": ["storage_compaction"], )"
                            R"("enforce_window": false, "tenant_id": "t"})");
  CHECK(contains(replaced, "\"name\":\"B\"") && contains(replaced, "\"created_by\":\"ann\"") &&
        contains(replaced, "\"id\":\"a\""));
  auto cycle = o.patchSchedule("a", R"({"task_dependencies": [{"task_type": "storage_compaction", )"
                                    R"("depends_on": ["storage_compaction"]}]})");
  CHECK(!cycle && cycle.error().status() == tenure::Status::InvalidArgument);
  auto unknown =
      o.updateSchedule("a", R"({"name": "B", "tasks": ["storage_compaction"], )"
                            R"("task_dependencies": [{"task_type": "storage_compaction", )"
                            R"("depends_on": ["nothing"]}]})");
  CHECK(!unknown && unknown.error().status() == tenure::Status::InvalidArgument);
  CHECK(!o.createSchedule(
      "x", R"({"id": "x", "name": "X", "tasks": ["a", "b"], )"
           R"("task_dependencies": [{"task_type": "a", "depends_on": ["b"]}, {"task_type": "b", )"
           R"("depends_on": ["a"]}]})"));
  CHECK(!o.patchSchedule("nobody", "{}") && !o.getSchedule("nobody") &&
        !o.deleteSchedule("nobody"));
  CHECK(contains(o.listSchedules(), "\"a\"") && contains(o.listSchedules("t"), "\"a\""));
  auto none = o.listSchedules("another");
  CHECK(none && *none == "[]");
  CHECK(o.createSchedule("busy", R"({"id": "busy", "name": "B", "tasks": ["storage_compaction"], )"
                                 R"("max_schedule_changes_per_interval": 2})"));
  CHECK(o.patchSchedule("busy", R"({"name": "C"})"));
  auto churn = o.patchSchedule("busy", R"({"name": "D"})");
  CHECK(!churn && churn.error().status() == tenure::Status::Limit);
  CHECK(o.deleteSchedule("busy"));

  // The job runs without a lock.
  run(o, "a", "\"succeeded\"");
  CHECK(ran == 1);
  // The lock is taken for the job and released after it, even when the job fails.
  auto recording = std::make_shared<Recording>();
  CHECK(o.setDistributedLock(recording));
  run(o, "a", "\"succeeded\"");
  CHECK(ran == 2 && recording->acquired().size() == 1 && recording->acquired()[0].first == "a");
  CHECK(recording->released() == std::vector<std::string>{"a"});
  CHECK(o.createSchedule("f", R"({"id": "f", "name": "F", "tasks": ["consistency_check"]})"));
  run(o, "f", "\"failed\"");
  CHECK((recording->released() == std::vector<std::string>{"a", "f"}));
  // The lock TTL is derived from the window, enforced or not. A TTL in the schedule overrides it.
  // The TTL survives a round trip and can be patched.
  CHECK(recording->acquired()[0].second == 4 * 3'600'000 + 30'000);
  CHECK(recording->acquired()[1].second == 4 * 3'600'000 + 30'000);
  CHECK(contains(o.patchSchedule("a", R"({"lock_ttl_ms": 120000})"), "\"lock_ttl_ms\":120000"));
  run(o, "a", "\"succeeded\"");
  CHECK(recording->acquired()[2].second == 120'000);
  // A peer holds the lock. The job names the peer, and one log line reports it.
  auto held_by_peer = std::make_shared<HeldByPeer>();
  CHECK(o.setDistributedLock(held_by_peer));
  CHECK(run(o, "a", "\"skipped\"").find("peer-node-b") != std::string::npos && ran == 3);
  held_by_peer->holder.clear();
  CHECK(run(o, "a", "\"skipped\"").find("<unknown>") != std::string::npos);
  WAIT_UNTIL([] {
    const std::lock_guard<std::mutex> lock(mutex);
    return lines.size() == 2;
  }());
  CHECK(lines[0] == "schedule a skipped \xe2\x80\x94 lock held by peer peer-node-b");
  // The lock is removed, and jobs run without one.
  CHECK(o.setDistributedLock(nullptr));
  run(o, "a", "\"succeeded\"");
  CHECK(ran == 4 && recording->acquired().size() == 3);

  CHECK(contains(o.listJobs(), "\"schedule_id\":\"f\"") &&
        contains(o.getHealthReport(), "schedule f: the last run failed") &&
        contains(o.getStatus(), "\"counts\""));
  auto active = o.listJobs(true);
  CHECK(active && *active == "[]");
  CHECK(contains(o.listTaskHandlers(), "\"consistency_check\"") && !o.cancelJob("no number"));
  // A job without a handler waits, and can be cancelled like a running one.
  CHECK(o.createSchedule("n", R"({"id": "n", "name": "N", "tasks": ["nobody_does_this"]})"));
  const auto waiting = o.triggerNow("n", true);
  CHECK(waiting && contains(o.getJob(*waiting), "\"pending\"") &&
        contains(o.listJobs(true), waiting->c_str()));
  CHECK(o.cancelJob(*waiting) && contains(o.getJob(*waiting), "\"cancelled\""));
  auto job = o.getJob("no number");
  CHECK(!job && job.error().status() == tenure::Status::NotFound);
  o.stop();
  CHECK(!o.isRunning());
  from_many_threads(*node);
  stopped_during_a_job(*node);
  stopped_by_a_job(*node);
}
