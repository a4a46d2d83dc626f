// Tests of tenure::Shards on one node. Its host keeps shards in memory, in two single-replica
// groups.
#include <tenure/shards.hpp>

#include <atomic>
#include <cstdio>
#include <map>
#include <mutex>
#include <thread>

#include "../c/check.h"

using namespace std::chrono_literals;
using tenure::DenialReason;
using tenure::Permit;
using tenure::Verdict;

static bool contains(const tenure::Result<std::string>& json, const char* expected) {
  return json && json->find(expected) != std::string::npos;
}

// Stores one counter per shard.
class MemoryHost final : public tenure::ShardHost {
 public:
  struct Log {
    std::map<uint32_t, uint64_t> values;
    tenure::LogPosition end;
  };

  // Writes to the log of the group whose epoch this is, and returns the offset.
  uint64_t add(uint64_t epoch, uint32_t shard) {
    const std::lock_guard<std::mutex> lock(mutex_);
    Log& log = logs_[logs_["g1"].end.epoch == epoch ? "g1" : "g2"];
    CHECK(log.end.epoch == epoch);
    ++log.values[shard];
    return ++log.end.offset;
  }
  uint64_t read(std::string_view group, uint32_t shard) {
    const std::lock_guard<std::mutex> lock(mutex_);
    Log& log = logs_[std::string(group)];
    const auto found = log.values.find(shard);
    return found == log.values.end() ? 0 : found->second;
  }

  std::vector<tenure::ReplicationMode> modes() const override {
    return {tenure::ReplicationMode::Sync};
  }
  tenure::Result<tenure::Position> position(std::string_view group) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    const tenure::LogPosition end = logs_[std::string(group)].end;
    return end.epoch == 0 ? tenure::Position::empty() : tenure::Position::at(end.epoch, end.offset);
  }
  tenure::Result<void> follow(std::string_view, const std::optional<tenure::Upstream>& primary,
                              uint64_t) override {
    CHECK(!primary);
    return {};
  }
  tenure::Result<void> promote(std::string_view group, uint64_t epoch) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    if (promote_calls_++ == 0) return tenure::Error(tenure::Status::Again);
    tenure::LogPosition& end = logs_[std::string(group)].end;
    end = {epoch, end.offset + 1};
    return {};
  }
  tenure::Result<void> copy_begin(const tenure::ShardCopy& copy) override {
    CHECK(copy.from == "g1" && copy.to == "g2" && copy.target == "c++" && copy.address == "here:1");
    if (fail_++ == 0) return failed();
    source_epoch = copy.epoch;
    return {};
  }
  tenure::Result<tenure::CopyProgress> copy_poll(const tenure::ShardCopy& copy) override {
    if (!may_cut_over) return tenure::CopyProgress{0, 1, std::nullopt, true};
    const uint64_t offset = position(copy.from)->log.offset;
    if (const auto sent = send(copy); !sent) return sent.error();
    return tenure::CopyProgress{1, 1, offset, true};
  }
  tenure::Result<void> copy_finish(const tenure::ShardCopy& copy, uint64_t offset) override {
    CHECK(offset <= position(copy.from)->log.offset);
    return send(copy);
  }
  tenure::Result<void> copy_end(const tenure::ShardCopy&, tenure::CopyOutcome outcome) override {
    is_completed = outcome == tenure::CopyOutcome::Completed;
    return {};
  }
  tenure::Result<void> drop_shards(std::string_view group,
                                   const std::vector<tenure::ShardRange>& ranges) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    auto& values = logs_[std::string(group)].values;
    for (const auto range : ranges)
      values.erase(values.lower_bound(range.first), values.upper_bound(range.last));
    return {};
  }
  tenure::Result<tenure::NodeLoad> load() override {
    return tenure::NodeLoad{0.5, std::nullopt, std::nullopt, {{3, 1000, 10}}};
  }
  tenure::Result<void> drop_group(std::string_view group) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    logs_.erase(std::string(group));
    return {};
  }

  const tenure::Shards* shards = nullptr;
  std::atomic<uint64_t> source_epoch{0};
  std::atomic<bool> may_cut_over{false}, is_completed{false};

 private:
  static tenure::Result<void> failed() {
#if defined(__cpp_exceptions)
    throw std::runtime_error("disk full");
#else
    return tenure::Error(tenure::Status::Io, "disk full");
#endif
  }
  // Copies the shards to the target, which is in this process too.
  tenure::Result<void> send(const tenure::ShardCopy& copy) {
    std::string group;
    auto permit = shards->enter_copy(copy.id, copy.epoch, 0ms, &group);
    if (!permit) return permit.error();
    CHECK(group == copy.to && permit->epoch() == copy.target_epoch);
    std::unique_lock<std::mutex> lock(mutex_);
    Log& from = logs_[std::string(copy.from)];
    Log& to = logs_[std::string(copy.to)];
    for (const auto range : copy.ranges) {
      for (uint32_t shard = range.first; shard <= range.last; shard++) {
        const auto found = from.values.find(shard);
        if (found != from.values.end()) to.values[shard] = found->second;
      }
    }
    const uint64_t offset = ++to.end.offset;
    lock.unlock();
    if (permit->finish_at(offset, 60s) != tenure::Verdict::Held)
      return tenure::Error(tenure::Status::Uncertain, "the lease was lost");
    return {};
  }

  std::mutex mutex_;
  std::map<std::string, Log> logs_;
  int promote_calls_ = 0;
  std::atomic<int> fail_{0};
};

static std::string owner(const tenure::Shards& shards, uint32_t shard) {
  const auto location = shards.locate(shard);
  return location ? location->group : "";
}

static DenialReason write(const tenure::Shards& shards, MemoryHost& host, uint32_t shard) {
  Permit permit = shards.enter(shard);
  if (!permit.precommit()) return permit.reason();
  CHECK(permit.finish_at(host.add(permit.epoch(), shard), 60s) == Verdict::Held);
  return DenialReason::None;
}

static void permit_extends_to_other_shards(const tenure::Shards& shards) {
  const tenure::RouteRef routes = shards.routes();
  Permit permits[] = {routes.enter(3), shards.enter_all("g1"), shards.gate("g1")->enter()};
  for (Permit& original : permits) {
    Permit permit = std::move(original);
    CHECK(routes.extend(4, original) == DenialReason::Closed);
    // A rejection leaves the permit usable.
    CHECK(routes.extend(16, permit) == DenialReason::UnknownShard);
    CHECK(routes.extend(4, permit) == DenialReason::None);
    CHECK(permit.finish_at(0, 60s) == Verdict::Held);
  }
  CHECK(routes.enter(3).finish() == Verdict::Uncertain);
  CHECK(shards.enter_all("g3").reason() == DenialReason::Away && !tenure::RouteRef().enter(3));
}

// Shards 0 to 3 are fenced between two writes of a script.
static void cutover_waits_for_a_script(const tenure::Shards& shards, MemoryHost& host) {
  const tenure::RouteRef routes = shards.routes();
  Permit script = routes.enter(4), permit = routes.enter(3);
  const auto store = [&](tenure::Borrow borrow) {
    CHECK(borrow.precommit());
    borrow.written(host.add(borrow.epoch(), 3));
  };
  CHECK(routes.extend(3, script) == DenialReason::None);
  store(script.borrow());
  host.may_cut_over = true;
  WAIT_UNTIL(shards.enter(3).reason() == DenialReason::Frozen);
  CHECK(routes.extend(3, permit) == DenialReason::None);
  CHECK(routes.extend(2, permit) == DenialReason::Frozen);
  permit.leave();
  store(script.borrow());
  CHECK(!shards.redirect(3).value() && script.finish_at(0, 60s) == Verdict::Held);
}

// Group g2 owns shards 0 to 3, and g1 owns the others.
static void administer(tenure::Shards& admin, MemoryHost& host) {
  CHECK(!admin.migrate("0-3", "g2").value() && admin.wait(std::nullopt, 0ms));
  host.may_cut_over = false;
  const uint64_t migration = admin.migrate("8", "g2", 500ms).value().value();
  CHECK(contains(admin.explain(migration), "migrating") && contains(admin.explain(), "migrating"));
  CHECK(admin.explain("g1") && !admin.explain("g3"));
  admin.abort(migration).value();
  CHECK(admin.wait(migration, 60s).error().status() == tenure::Status::Cancelled);
  CHECK(contains(admin.migrations(), R"("open":[])") && contains(admin.ranges(), R"("last":15)"));

  tenure::PlanScenario scenario;
  scenario.decommission = {"c++"};
  CHECK(contains(admin.plan(), R"("rejections":[])") && contains(admin.plan(scenario), "g1"));
  CHECK(admin.balance(tenure::BalanceMode::Off));
  // There has been no forced recovery.
  CHECK(admin.assign("8", "g2").error().status() == tenure::Status::Misuse);
}

int main() {
  auto node = tenure::Node::open(
      {{"node_id", "c++"}, {"gate.refresh_window_ms", "10000"}, {"session_ttl_ms", "60000"}});
  CHECK(node);
  std::atomic<uint64_t> announced{0};
  const auto subscription = node->subscribe([&](const tenure::Event& event) {
    if (event.kind == tenure::EventKind::RoutingChanged) announced = event.token;
  });
  const auto shared_host = std::make_shared<MemoryHost>();
  MemoryHost& host = *shared_host;
  tenure::ShardOptions options;
  options.address = "here:1";
  options.priority = 7;
  options.max_groups = 2;
  options.pause_ms = UINT64_MAX;
  CHECK(!tenure::Shards::open(*node, shared_host, options));
  options.pause_ms = 60000;
  tenure::Shards shards = tenure::Shards::open(*node, shared_host, options).value();
  host.shards = &shards;
  shards.start().value();
  const auto second = tenure::Shards::open(*node, shared_host);
  CHECK(!second && second.error().status() == tenure::Status::Misuse);
  CHECK(shared_host.use_count() == 2);

  // A second handle on the same node issues the commands. It has no host and admits no writes.
  auto admin = tenure::Shards::open(*node, nullptr);
  CHECK(admin && !admin->start());
  CHECK(admin->enter(0).reason() == DenialReason::UnknownShard);
  CHECK(shards.enter(3).reason() == DenialReason::UnknownShard);
  admin->define(16).value();
  WAIT_UNTIL(contains(node->servers().list(), "\"here:1\""));
  CHECK(contains(node->servers().list(), R"("priority":7)"));
  shards.report_unhealthy("disk full").value();
  WAIT_UNTIL(contains(node->servers().list(), "disk full"));
  shards.report_healthy().value();
  WAIT_UNTIL(!contains(node->servers().list(), "disk full"));
  const tenure::Groups groups = node->groups();
  tenure::GroupOptions group;
  // A lease cannot outlast its server's session.
  group.settings = {{"lease_ttl_ms", "60001"}};
  CHECK(!groups.create("g1", {"c++"}, group));
  group.settings = {{"lease_ttl_ms", "60000"}};
  groups.create("g1", {"c++"}, group).value();
  groups.create("g2", {"c++"}, group).value();

  // Write as soon as the group has a primary.
  WAIT_UNTIL(bool(shards.enter(3)));
  CHECK(write(shards, host, 3) == DenialReason::None);
  CHECK(write(shards, host, 4) == DenialReason::None);
  CHECK(host.read("g1", 3) == 1 && shards.locate(3)->address == "here:1" && !shards.gate("g3"));
  permit_extends_to_other_shards(shards);
  CHECK(!shards.locate(16) && shards.enter(16).reason() == DenialReason::UnknownShard);

  // Migrate shards during writes. Every write must end up in the destination group.
  WAIT_UNTIL(bool(shards.enter_all("g2")));
  groups.alter("g2", {{"unclean_election", "true"}}).value();
  CHECK(contains(groups.list(), "[\"unclean_election\"]"));
  const uint64_t version = shards.routing_version();
  const std::optional<uint64_t> migration = admin->migrate("0-3", "g2").value();
  CHECK(migration);
  WAIT_UNTIL(host.source_epoch != 0);
  CHECK(shards.enter_all("g1").reason() == DenialReason::Migrating);
  CHECK(std::string_view(shards.enter_all("g2").reason_name()) == "migrating");
  cutover_waits_for_a_script(shards, host);
  uint64_t written = 3;
  WAIT_UNTIL([&] {
    written += write(shards, host, 3) == DenialReason::None ? 1 : 0;
    return shards.wait(*migration, 0ms).has_value();
  }());
  CHECK(owner(shards, 3) == "g2" && owner(shards, 4) == "g1");
  CHECK(host.read("g2", 3) == written && host.read("g1", 3) == 0 && host.read("g1", 4) == 1);
  WAIT_UNTIL(host.is_completed && announced > version);
  CHECK(shards.wait_routing(version, 60s).value() > version);
  const tenure::Routing routing = shards.routing().value();
  CHECK(routing.version > version && routing.ranges.size() == 2 && routing.ranges[0].last == 3);
  const tenure::RouteGroup& target = routing.groups[routing.ranges[0].group];
  CHECK(target.name == "g2" && target.replicas[target.primary.value()].address == "here:1");
  {
    Permit permit = shards.enter(3);
    CHECK(permit && shards.routes().extend(4, permit) == DenialReason::Away);
  }
  CHECK(std::string_view(tenure_reason_name(TENURE_REASON_AWAY)) == "away");
  const auto late = shards.enter_copy(*migration, host.source_epoch, 0ms);
  CHECK(!late && late.error().status() == tenure::Status::Fenced);

  // The primary reads by its gate, and responds to its own read-index request as to any other.
  CHECK(!shards.begin_read("session"));
  auto read = shards.begin_read("bounded_staleness:60");
  CHECK(read && shards.may_read(*read, 3, {})->action == tenure::ReadAction::Serve);
  auto request = shards.read_index_request("c++");
  CHECK(request && !request->empty() && shards.read_index_request("other")->empty());
  auto response = shards.read_index_respond(*request);
  CHECK(response && shards.read_index_receive(*response) && !shards.read_index_receive("nonsense"));
  CHECK(shards.closed_time("g1").value().has_value());

  WAIT_UNTIL(shards.role("g1").value() == tenure::ReplicaRole::Primary);
  CHECK(shards.peers("g1").value().empty() && target.epoch);
  shards.report_link("g1", true).value();
  administer(*admin, host);
  const auto rejected = node->servers().decommission({"c++"});
  CHECK(!rejected && rejected.error().status() == tenure::Status::Unsafe);
  const auto evacuated = node->servers().wait("c++", 0ms);
  CHECK(!evacuated && evacuated.error().status() == tenure::Status::Timeout);
  CHECK(shards.close(60s) && !shards.enter(5));
  CHECK(node->close(60s));
}
