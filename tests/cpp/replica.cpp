// Tests of tenure::Replica: an `async` group of three servers in one process, and the lifetime of
// the host.
// Usage: replica DIRECTORY ADDRESS
#include <tenure/replica.hpp>

#include <atomic>
#include <functional>
#include <map>
#include <mutex>
#include <thread>

#include "../c/check.h"

using namespace std::chrono_literals;
using tenure::Verdict;

static const tenure::milliseconds kLimit(wait_limit_ms());

// A host whose log is just its end position. It replicates whenever it reports that position.
class Log final : public tenure::ReplicaHost {
 public:
  tenure::Result<tenure::Position> position(std::string_view) override {
    if (on_position) on_position();
    const std::lock_guard<std::mutex> lock(mutex_);
    const auto primary = serving_.find(upstream_);
    if (primary != serving_.end() && !is_stalled) end_ = primary->second->end_;
    return end_.offset == 0 ? tenure::Position::empty()
                            : tenure::Position::at(end_.epoch, end_.offset);
  }
  tenure::Result<void> follow(std::string_view, const std::optional<tenure::Upstream>& primary,
                              uint64_t) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    serving_.erase(name);
    upstream_ = primary ? primary->address : "";
    return {};
  }
  tenure::Result<void> promote(std::string_view, uint64_t epoch) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    upstream_.clear();
    end_ = {epoch, end_.offset + 1};
    serving_[name] = this;
    return {};
  }
  ~Log() override {
    const std::lock_guard<std::mutex> lock(mutex_);
    serving_.erase(name);
  }

  uint64_t append(uint64_t epoch) {
    const std::lock_guard<std::mutex> lock(mutex_);
    CHECK(epoch == end_.epoch);
    return ++end_.offset;
  }
  uint64_t offset() const {
    const std::lock_guard<std::mutex> lock(mutex_);
    return end_.offset;
  }

  std::string name;
  std::function<void()> on_position;
  std::atomic<bool> is_stalled{false};

 private:
  static inline std::mutex mutex_;
  static inline std::map<std::string, const Log*> serving_;
  tenure::LogPosition end_;
  std::string upstream_;
};

struct Server {
  Server(const std::string& name, const std::string& ledger)
      : node(tenure::connect(ledger, {{"node_id", name},
                                      {"session_ttl_ms", "60000"},
                                      {"request_timeout_ms", "60000"},
                                      {"gate.refresh_window_ms", "10000"}})
                 .value()) {
    node.wait_ready(kLimit).value();
    tenure::ReplicaOptions options;
    options.address = log->name = name;
    // A slow machine must not cause a failover of its own.
    options.lease_ttl_ms = options.switchover_timeout_ms = options.callback_timeout_ms = 60000;
    replica = tenure::Replica::open(node, "db", log, options).value();
    gate = replica->gate();
    replica->start().value();
  }

  // Writes like a storage layer, which does not know whether it is part of a script.
  uint64_t write() {
    tenure::Scope scope(gate);
    CHECK(scope.precommit());
    const uint64_t offset = log->append(scope.epoch());
    CHECK(replica->finish_at(scope, offset, kLimit) == Verdict::Held);
    return offset;
  }
  bool reports(std::string_view text) const {
    return replica->status().value().find(text) != std::string::npos;
  }
  bool is_healthy() const { return !reports("\"in_sync\":false") && !reports("\"proven\":false"); }

  tenure::Node node;
  std::shared_ptr<Log> log = std::make_shared<Log>();
  std::optional<tenure::Replica> replica;
  tenure::GateRef gate;
};

static void switchover_waits_for_scripts_and_replicas(Server& from, Server& to) {
  tenure::Scope script(from.gate);
  from.write();
  std::thread resigning([&] { CHECK(from.replica->resign("b", kLimit).value() == "b"); });
  WAIT_UNTIL(from.gate.enter().reason() == tenure::DenialReason::Draining);
  to.log->is_stalled = true;
  const uint64_t last = from.write();
  std::optional<Verdict> verdict;
  from.replica->finish_at_async(script, last, kLimit, [&](Verdict v) { verdict = v; });
  CHECK(verdict == Verdict::Held && !to.gate.check());
  to.log->is_stalled = false;
  resigning.join();
  WAIT_UNTIL(to.gate.check());
  CHECK(to.log->offset() == last + 1 && !from.gate.check());
  CHECK(from.replica->primary().value()->node == "b");
}

static void replica_admits_only_empty_batches(Server& server) {
  tenure::Scope reads = tenure::Scope::batch(server.gate, 0);
  CHECK(reads && !tenure::Scope(server.gate) && !tenure::Scope::batch(server.gate, 1));
  CHECK(server.replica->finish_at(reads, 0, 0ms) == Verdict::Held);
  CHECK(server.replica->finish_at(server.gate.enter(), 0, 0ms) == Verdict::Uncertain);
}

static void group_survives_the_loss_of_its_primaries(const std::string& ledger) {
  Server a("a", ledger), b("b", ledger), c("c", ledger);
  WAIT_UNTIL(bool(a.replica->create_group({{"a", "b", "c"}, tenure::ReplicationMode::Async, "a"})));
  WAIT_UNTIL(a.gate.check() && a.is_healthy());
  replica_admits_only_empty_batches(b);
  switchover_waits_for_scripts_and_replicas(a, b);

  // A failover elects the furthest replica. In `async` mode, it needs both reports.
  WAIT_UNTIL(b.is_healthy());
  a.log->is_stalled = true;
  const uint64_t replicated = b.write();
  WAIT_UNTIL(c.log->offset() == replicated);
  tenure_replica_free(b.replica->get());
  WAIT_UNTIL(a.gate.check() || c.gate.check());
  CHECK(c.gate.check() && c.log->offset() > replicated);
  a.log->is_stalled = false;

  // The destructor switches over, so it loses no write.
  const auto is_in_sync = [&] {
    const std::string status = c.replica->status().value();
    const size_t at = status.find("\"node\":\"a\"");
    return status.find("\"in_sync\":true,\"proven\":true", at) < status.find("\"node\":\"b\"");
  };
  WAIT_UNTIL(is_in_sync());
  const uint64_t last = c.write();
  c.replica.reset();
  WAIT_UNTIL(a.gate.check());
  CHECK(a.log->offset() == last + 1 && c.log.use_count() == 1);
  tenure_replica_free(a.replica->get());
}

static void callbacks_run_between_start_and_destruction() {
  auto node = tenure::Node::open().value();
  auto log = std::make_shared<Log>();
  std::atomic<int> started{0}, returned{0};
  std::atomic<bool> is_released{false};
  log->on_position = [&] {
    started++;
    WAIT_UNTIL(is_released);
    returned++;
  };
  CHECK(!tenure::Replica::open(node, "db", nullptr) && !tenure::Replica::open(node, "", log));
  CHECK(log.use_count() == 1);
  std::optional<tenure::Replica> replica = tenure::Replica::open(node, "db", log).value();
  // The response shows that the library's thread has been running.
  CHECK(replica->status().error().status() == tenure::Status::NotFound && started == 0);
  replica->start().value();
  WAIT_UNTIL(started != 0);
  replica->close(0ms).value();
  const tenure_replica handle = replica->get();
  std::thread releasing([&] {
    WAIT_UNTIL(tenure_replica_start(handle, nullptr) == TENURE_ERR_BAD_HANDLE);
    is_released = true;
  });
  replica.reset();
  CHECK(returned == started && log.use_count() == 1);
  releasing.join();
}

static void callback_may_destroy_its_replica() {
  auto node = tenure::Node::open().value();
  auto log = std::make_shared<Log>();
  const std::weak_ptr<Log> observed = log;
  std::optional<tenure::Replica> replica = tenure::Replica::open(node, "db", log).value();
  std::atomic<bool> may_destroy{false};
  log->on_position = [&] {
    if (!may_destroy.exchange(false)) return;
    replica.reset();
    CHECK(!observed.expired());
  };
  log.reset();
  replica->start().value();
  may_destroy = true;
  WAIT_UNTIL(observed.expired());
}

int main(int argc, char** argv) {
  CHECK(argc == 3);
  callbacks_run_between_start_and_destruction();
  callback_may_destroy_its_replica();
  const std::string directory = argv[1], address = argv[2];
  const auto ledger = tenure::Node::open({{"node_id", "m"},
                                          {"data_dir", directory + "/m"},
                                          {"listen", address},
                                          {"peers", "m=" + address}});
  CHECK(ledger);
  group_survives_the_loss_of_its_primaries(address);
}
