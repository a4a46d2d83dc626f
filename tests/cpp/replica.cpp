// Tests of tenure::Replica: groups of servers in one process, their permits, and the lifetime of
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
using tenure::Permit;
using tenure::Verdict;

static const tenure::milliseconds kLimit(wait_limit_ms());

// A host whose log is just its end position. It replicates whenever it reports that position.
class Log final : public tenure::ReplicaHost {
 public:
  std::vector<tenure::ReplicationMode> modes() const override {
    return {tenure::ReplicationMode::Sync, tenure::ReplicationMode::Async};
  }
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
    if (primary) replica_id = primary->replica_id;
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
  std::atomic<uint64_t> replica_id{0};

 private:
  static inline std::mutex mutex_;
  static inline std::map<std::string, const Log*> serving_;
  tenure::LogPosition end_;
  std::string upstream_;
};

struct Server {
  Server(const std::string& name, const std::string& ledger, const char* group = "db",
         const char* delivery = "thread")
      : node(tenure::connect(ledger, {{"node_id", name},
                                      {"delivery", delivery},
                                      {"session_ttl_ms", "60000"},
                                      {"request_timeout_ms", "60000"},
                                      {"gate.mode", "disabled"},  // A group must ignore it.
                                      {"gate.refresh_window_ms", "10000"}})
                 .value()) {
    node.wait_ready(kLimit).value();
    tenure::ReplicaOptions options;
    options.address = log->name = name;
    // A slow machine must not cause a failover of its own.
    options.callback_timeout_ms = 60000;
    replica = tenure::Replica::open(node, group, log, options).value();
    gate = replica->gate();
    replica->start().value();
  }

  uint64_t store(tenure::Borrow borrow) {
    CHECK(borrow.precommit());
    const uint64_t offset = log->append(borrow.epoch());
    borrow.written(offset);
    return offset;
  }
  uint64_t write() {
    Permit permit = gate.enter();
    const uint64_t offset = store(permit.borrow());
    CHECK(permit.finish_observed(offset, kLimit) == Verdict::Held);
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
  Permit script = from.gate.enter();
  from.store(script.borrow());
  std::thread resigning([&] { CHECK(from.replica->resign("b", kLimit).value() == "b"); });
  WAIT_UNTIL(from.reports("waits for a long write"));
  CHECK(from.gate.check());
  to.log->is_stalled = true;
  const uint64_t last = from.store(script.borrow());
  std::optional<Verdict> verdict;
  script.finish_at_async(last, kLimit, [&](Verdict v) { verdict = v; });
  CHECK(verdict == Verdict::Held && !to.gate.check());
  to.log->is_stalled = false;
  resigning.join();
  WAIT_UNTIL(to.gate.check());
  CHECK(to.log->offset() == last + 1 && !from.gate.check());
  CHECK(from.replica->primary().value()->node == "b");
}

static void group_survives_the_loss_of_its_primaries(const std::string& ledger) {
  Server a("a", ledger), b("b", ledger), c("c", ledger);
  tenure::GroupOptions options;
  options.primary = "a";
  options.settings = {
      {"mode", "async"}, {"lease_ttl_ms", "60000"}, {"switchover_timeout_ms", "60000"}};
  WAIT_UNTIL(bool(a.node.groups().create("db", {"a", "b", "c"}, options)));
  WAIT_UNTIL(a.gate.check() && a.is_healthy());
  CHECK(b.gate.enter().finish_at(0, 0ms) == Verdict::Uncertain);
  switchover_waits_for_scripts_and_replicas(a, b);

  // A failover elects the furthest replica. In `async` mode, it waits for both reports.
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

// The replica has confirmed the log up to offset 5.
static void no_permit_acknowledges_an_unconfirmed_write(tenure::GateRef gate) {
  const std::function<void(Permit&, uint64_t)> writers[] = {
      [](Permit& permit, uint64_t offset) { permit.borrow().observed(offset); },
      [](Permit& permit, uint64_t offset) { permit.borrow().written(offset); },
      [&](Permit& permit, uint64_t offset) {
        CHECK(permit.bind());
        gate.borrow_bound().written(offset);
      },
      [](Permit& permit, uint64_t offset) {
        permit.borrow().written(offset);
        CHECK(permit.bind());
        permit.borrow().written(1);
      }};
  std::atomic<int> received{-1};
  const auto receive = [&](Verdict verdict) { received = int(verdict); };
  const auto await = [&] {
    WAIT_UNTIL(received != -1);
    return Verdict(received.exchange(-1));
  };
  const std::function<Verdict(Permit, uint64_t)> endings[] = {
      [](Permit permit, uint64_t offset) { return permit.finish_at(offset, 10ms); },
      [](Permit permit, uint64_t offset) { return permit.finish_observed(offset, 10ms); },
      [&](Permit permit, uint64_t offset) {
        permit.finish_at_async(offset, 10ms, receive);
        return await();
      },
      [&](Permit permit, uint64_t offset) {
        permit.finish_observed_async(offset, 10ms, receive);
        return await();
      }};
  for (const auto& end : endings) {
    for (const uint64_t offset : {6, 5}) {
      const Verdict expected = offset == 5 ? Verdict::Held : Verdict::Uncertain;
      CHECK(end(gate.enter(), offset) == expected);
      for (const auto& write : writers) {
        Permit permit = gate.enter();
        write(permit, offset);
        CHECK(permit && end(std::move(permit), 1) == expected);
      }
    }
  }
}

// Creates a `sync` group in which only the test confirms writes. Returns the epoch.
static uint64_t create_pair(const char* group, Server& primary, Server& replica) {
  tenure::GroupOptions options;
  options.primary = primary.log->name;
  options.settings = {{"min_in_sync", "2"}, {"lease_ttl_ms", "60000"}};
  WAIT_UNTIL(
      bool(primary.node.groups().create(group, {primary.log->name, replica.log->name}, options)));
  uint64_t epoch = 0;
  WAIT_UNTIL(primary.gate.check(&epoch) && replica.log->replica_id != 0);
  return epoch;
}

static void sync_group_acknowledges_only_confirmed_writes(const std::string& ledger) {
  Server x("x", ledger, "pair"), y("y", ledger, "pair");
  const uint64_t epoch = create_pair("pair", x, y);
  x.replica->confirmed(y.log->replica_id, {epoch, 5});
  CHECK(x.gate.enter().finish_at(5, kLimit) == Verdict::Held && !y.gate.enter());
  no_permit_acknowledges_an_unconfirmed_write(x.gate);

  std::atomic<bool> is_held{false};
  Permit permit = x.gate.enter();
  permit.borrow().written(6);
  permit.finish_at_async(1, kLimit, [&](Verdict v) { is_held = v == Verdict::Held; });
  CHECK(!is_held);
  x.replica->confirmed(y.log->replica_id, {epoch, 6});
  WAIT_UNTIL(is_held);

  // Waiting in this callback would stop the thread that reports the confirmations.
  std::atomic<bool> is_rejected{false};
  x.gate.enter().finish_at_async(7, kLimit, [&](Verdict) {
    is_rejected = x.gate.enter().finish_at(8, 24h) == Verdict::Uncertain;
  });
  x.replica->confirmed(y.log->replica_id, {epoch, 7});
  WAIT_UNTIL(is_rejected);
  tenure_replica_free(y.replica->get());
  tenure_replica_free(x.replica->get());
}

static void event_loop_gets_every_verdict_on_its_thread(const std::string& ledger) {
  Server p("p", ledger, "polled", "fd"), q("q", ledger, "polled");
  const uint64_t epoch = create_pair("polled", p, q);
  std::optional<Verdict> verdict;
  const auto receive = [&, loop = std::this_thread::get_id()](Verdict received) {
    CHECK(std::this_thread::get_id() == loop);
    verdict = received;
  };
  p.gate.enter().finish_at_async(5, kLimit, receive);
  p.replica->confirmed(q.log->replica_id, {epoch, 5});
  WAIT_UNTIL(p.node.dispatch(16) && verdict == Verdict::Held);

  // The library's thread notices this timeout.
  p.gate.enter().finish_at_async(6, 1ms, receive);
  WAIT_UNTIL(p.node.dispatch(16) && verdict == Verdict::Uncertain);

  // It also ends this wait, which must not need a dispatch.
  Permit blocking = p.gate.enter();
  std::thread dropping([&] { q.node.groups().drop("polled", true).value(); });
  CHECK(blocking.finish_at(7, 24h) == Verdict::Uncertain);
  dropping.join();
}

static void no_verdict_arrives_after_the_destructor(const std::string& ledger,
                                                    const std::string& delivery) {
  Server p(delivery + "1", ledger, delivery.c_str(), delivery.c_str());
  Server q(delivery + "2", ledger, delivery.c_str());
  create_pair(delivery.c_str(), p, q);
  std::atomic<int> verdicts{0};
  // The library's thread notices the short timeouts, and may be inside these callbacks.
  for (const tenure::milliseconds timeout : {tenure::milliseconds(1), kLimit}) {
    for (int i = 0; i < 100; i++) {
      p.gate.enter().finish_at_async(5, timeout, [&](Verdict) {
        std::this_thread::sleep_for(1ms);
        verdicts++;
      });
    }
  }
  tenure_replica_free(p.replica->get());
  CHECK(verdicts == 200);
  tenure_replica_free(q.replica->get());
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

static void replicas_of_one_node_are_independent() {
  auto node =
      tenure::Node::open(
          {{"node_id", "n"}, {"session_ttl_ms", "60000"}, {"gate.refresh_window_ms", "10000"}})
          .value();
  tenure::GroupOptions options;
  options.settings = {{"lease_ttl_ms", "60000"}};
  std::map<std::string, std::shared_ptr<Log>> logs;
  std::map<std::string, tenure::Replica> replicas;
  const auto start = [&](const std::string& group) {
    replicas.emplace(group, tenure::Replica::open(node, group, logs.at(group)).value());
    replicas.at(group).start().value();
  };
  for (const char* group : {"x", "y", "z"}) {
    logs[group] = std::make_shared<Log>();
    logs[group]->name = group;
    start(group);
    WAIT_UNTIL(bool(node.groups().create(group, {"n"}, options)));
    WAIT_UNTIL(replicas.at(group).gate().check());
  }
  CHECK(tenure::Replica::open(node, "y", logs["y"]).error().status() == tenure::Status::Exists);

  const tenure::GateRef closed = replicas.at("x").gate();
  replicas.erase("x");
  CHECK(!closed.check() && logs["x"].use_count() == 1);
  start("x");
  WAIT_UNTIL(replicas.at("x").gate().check());
  // Each promotion appends one record.
  for (const char* group : {"y", "z"})
    CHECK(replicas.at(group).gate().check() && logs[group]->offset() == 1);
}

int main(int argc, char** argv) {
  CHECK(argc == 3);
  callbacks_run_between_start_and_destruction();
  callback_may_destroy_its_replica();
  replicas_of_one_node_are_independent();
  const std::string directory = argv[1], address = argv[2];
  const auto ledger = tenure::Node::open({{"node_id", "m"},
                                          {"data_dir", directory + "/m"},
                                          {"listen", address},
                                          {"peers", "m=" + address}});
  CHECK(ledger);
  group_survives_the_loss_of_its_primaries(address);
  sync_group_acknowledges_only_confirmed_writes(address);
  event_loop_gets_every_verdict_on_its_thread(address);
  for (const char* delivery : {"thread", "fd"}) {
    no_verdict_arrives_after_the_destructor(address, delivery);
  }
}
