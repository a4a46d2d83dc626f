// Tests of tenure::Shards on one node. Its host keeps shards in memory, in two single-replica
// groups.
#include <tenure.hpp>

#include <atomic>
#include <cstdio>
#include <map>
#include <mutex>
#include <thread>

#include "../c/check.h"

using namespace std::chrono_literals;

static bool contains(const tenure::Result<std::string>& json, const char* expected) {
  return json && json->find(expected) != std::string::npos;
}

// Stores one counter per shard, with the ID of the migration that copied it here.
class MemoryHost final : public tenure::ShardHost {
 public:
  struct Value {
    uint64_t number = 0;
    uint64_t migration = 0;
  };
  struct Log {
    std::map<uint32_t, Value> values;
    uint64_t position = 0;
  };

  void add(std::string_view group, uint32_t shard) {
    const std::lock_guard<std::mutex> lock(mutex_);
    Log& log = logs_[std::string(group)];
    ++log.values[shard].number;
    ++log.position;
  }
  uint64_t read(std::string_view group, uint32_t shard) {
    const std::lock_guard<std::mutex> lock(mutex_);
    Log& log = logs_[std::string(group)];
    const auto found = log.values.find(shard);
    return found == log.values.end() ? 0 : found->second.number;
  }
  size_t unparked() {
    const std::lock_guard<std::mutex> lock(mutex_);
    return unparked_;
  }

  tenure::Result<void> follow(std::string_view, std::string_view, std::string_view,
                              uint64_t) override {
    return {};
  }
  tenure::Result<void> lead(std::string_view, uint64_t epoch,
                            tenure::milliseconds timeout) override {
    CHECK(epoch > 0 && timeout > 0ms);
    const std::lock_guard<std::mutex> lock(mutex_);
    // The library retries the call after any error, including "not yet".
    if (lead_calls_++ == 0) return tenure::Error(tenure::Status::Timeout, "not yet");
    return {};
  }
  tenure::Result<void> position(std::string_view group, uint64_t& out) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    out = logs_[std::string(group)].position;
    return {};
  }
  tenure::Result<void> acked(std::string_view, std::string_view, uint64_t&) override {
    CHECK(!"acked() was called for a single-replica group");
    return {};
  }
  tenure::Result<void> copy_begin(const tenure::ShardCopy& copy) override {
    CHECK(copy.from == "g1" && copy.to == "g2" && copy.target == "c++" && copy.address == "here:1");
    if (fail_++ == 0) return failed();
    return send(copy);
  }
  tenure::Result<void> copy_poll(const tenure::ShardCopy&, tenure::CopyProgress& out) override {
    out.done = out.total = 1;
    out.reachable = true;
    return {};
  }
  tenure::Result<void> copy_finish(const tenure::ShardCopy& copy, uint64_t position,
                             tenure::milliseconds) override {
    {
      const std::lock_guard<std::mutex> lock(mutex_);
      CHECK(position <= logs_["g1"].position);
    }
    return send(copy);
  }
  tenure::Result<void> copy_cancel(const tenure::ShardCopy&) override { return {}; }
  tenure::Result<void> unpark(const std::vector<tenure::ShardRange>& ranges) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    unparked_ += ranges.size();
    return {};
  }
  tenure::Result<void> drop_shards(std::string_view group,
                                   const std::vector<tenure::ShardRange>& ranges,
                                   uint64_t upto) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    auto& values = logs_[std::string(group)].values;
    for (const auto range : ranges) {
      for (auto at = values.lower_bound(range.first);
           at != values.end() && at->first <= range.last;) {
        at = at->second.migration <= upto ? values.erase(at) : std::next(at);
      }
    }
    return {};
  }
  tenure::Result<void> load(tenure::NodeLoad& load) override {
    load.cpu = 0.5;
    load.shards.push_back({3, 1000, 10});
    return {};
  }
  tenure::Result<void> drop_group(std::string_view group) override {
    const std::lock_guard<std::mutex> lock(mutex_);
    logs_.erase(std::string(group));
    return {};
  }

  std::optional<tenure::Shards> shards;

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
    if (auto allowed = shards->may_copy(copy.id, copy.epoch); !allowed) {
      return allowed;
    }
    auto gate = shards->gate(copy.to);
    if (!gate) return tenure::Error(tenure::Status::Timeout, "the gate does not exist yet");
    tenure::Permit permit = gate->enter(tenure::WriteClass::Deferrable);
    if (!permit) return tenure::Error(tenure::Status::Timeout, permit.reason_name());
    const std::lock_guard<std::mutex> lock(mutex_);
    Log& from = logs_[std::string(copy.from)];
    Log& to = logs_[std::string(copy.to)];
    for (const auto range : copy.ranges) {
      for (uint32_t shard = range.first; shard <= range.last; shard++) {
        const auto found = from.values.find(shard);
        if (found != from.values.end()) to.values[shard] = {found->second.number, copy.id};
      }
    }
    ++to.position;
    if (permit.finish() != tenure::Verdict::Held)
      return tenure::Error(tenure::Status::Uncertain, "the lease was lost");
    return {};
  }

  std::mutex mutex_;
  std::map<std::string, Log> logs_;
  size_t unparked_ = 0;
  int lead_calls_ = 0;
  std::atomic<int> fail_{0};
};

int main() {
  auto node = tenure::Node::open({{"node_id", "c++"}, {"gate.refresh_window_ms", "10000"},
                                  {"session_ttl_ms", "60000"}});
  CHECK(node);
  MemoryHost host;
  tenure::ShardOptions options;
  options.address = "here:1";
  options.lease_ttl_ms = 60001;
  CHECK(!tenure::Shards::open(*node, &host, options));
  options.lease_ttl_ms = 60000;
  auto opened = tenure::Shards::open(*node, &host, options);
  CHECK(opened);
  host.shards = std::move(*opened);
  tenure::Shards& shards = *host.shards;
  const auto second = tenure::Shards::open(*node, &host);
  CHECK(!second && second.error().status() == tenure::Status::Misuse);

  // A second handle on the same node issues the commands. It has no host and admits no writes.
  auto admin = tenure::Shards::open(*node, nullptr);
  CHECK(admin && admin->routes() == nullptr);
  CHECK(admin->enter(0).reason() == tenure::DenialReason::UnknownShard);
  CHECK(shards.enter(3).reason() == tenure::DenialReason::UnknownShard);
  tenure::ShardCommand define(tenure::ShardAction::Define);
  define.count = 16;
  auto defined = admin->execute(define);
  CHECK(defined && *defined == 0);
  WAIT_UNTIL(contains(admin->nodes(), "\"here:1\""));
  tenure::ShardCommand group(tenure::ShardAction::CreateGroup);
  group.nodes = {"c++"};
  group.count = group.min_in_sync = 1;
  group.group = "g1";
  group.shards = "0-15";
  CHECK(admin->execute(group));
  group.group = "g2";
  group.shards = "";
  CHECK(admin->execute(group));

  // Write as soon as the group has a primary.
  WAIT_UNTIL(bool(shards.enter(3)));
  const auto write = [&](uint32_t shard) {
    tenure::RoutePermit permit = shards.enter(shard);
    if (!permit) return permit.reason();
    CHECK(permit.epoch() > 0);
    host.add(contains(shards.route(shard), "\"g1\"") ? "g1" : "g2", shard);
    return permit.finish() == tenure::Verdict::Held ? tenure::DenialReason::None
                                                    : tenure::DenialReason::Expired;
  };
  CHECK(write(3) == tenure::DenialReason::None && write(4) == tenure::DenialReason::None);
  CHECK(host.read("g1", 3) == 1 && shards.locate(3).value() == "here:1");
  CHECK(shards.acks("g1")->empty() && !shards.acks("g3") && !shards.gate("g3"));
  CHECK(!shards.locate(16) && shards.enter(16).reason() == tenure::DenialReason::UnknownShard);
  {
    tenure::RoutePermit permit = shards.enter(3);
    const tenure::RoutePermit moved = std::move(permit);
    CHECK(!permit && moved && moved.extend(4) == tenure::DenialReason::None);
    CHECK(moved.extend(16) == tenure::DenialReason::UnknownShard);
  }

  // Migrate shards during writes. Every write must end up in the destination group.
  WAIT_UNTIL([&] {
    auto state = admin->groups();
    return state && state->find("null") == std::string::npos;
  }());
  tenure::ShardCommand migrate(tenure::ShardAction::Migrate);
  migrate.shards = "0-3";
  migrate.group = "g2";
  auto migration = admin->execute(migrate);
  CHECK(migration && *migration != 0);
  uint64_t written = 1;
  WAIT_UNTIL([&] {
    written += write(3) == tenure::DenialReason::None ? 1 : 0;
    return shards.wait(*migration, 0ms).has_value();
  }());
  CHECK(contains(shards.route(3), "\"g2\"") && contains(shards.route(4), "\"g1\""));
  CHECK(host.read("g2", 3) == written && host.read("g1", 3) == 0 && host.read("g1", 4) == 1);
  CHECK(host.unparked() > 0);
  {
    const tenure::RoutePermit permit = shards.enter(3);
    CHECK(permit && permit.extend(4) == tenure::DenialReason::Away);
  }
  CHECK(std::string_view(tenure_reason_name(TENURE_REASON_AWAY)) == "away");
  const auto late = shards.may_copy(*migration, 1);
  CHECK(!late && late.error().status() == tenure::Status::Fenced);

  // A replica read. The primary responds to its own read-index request as to any other.
  CHECK(!shards.begin_read("session"));
  auto read = shards.begin_read("bounded_staleness:60");
  CHECK(read && shards.may_read(*read, 3, 0)->action == tenure::ReadAction::Request);
  auto request = shards.read_index_request("c++");
  CHECK(request && !request->empty() && shards.read_index_request("other")->empty());
  auto response = shards.read_index_respond(*request);
  CHECK(response && shards.read_index_receive(*response) && !shards.read_index_receive("nonsense"));
  const auto wait = shards.may_read(*read, 3, 0);
  CHECK(wait && wait->action == tenure::ReadAction::Wait && wait->position > 0);
  CHECK(shards.may_read(*read, 3, wait->position)->action == tenure::ReadAction::Serve);
  CHECK(shards.closed_time("g1").value() > 0);

  tenure::ShardCommand decommission(tenure::ShardAction::Decommission);
  decommission.nodes = {"c++"};
  CHECK(contains(admin->plan(decommission), "g1"));
  const auto rejected = admin->execute(decommission);
  CHECK(!rejected && rejected.error().status() == tenure::Status::Unsafe);
  const auto evacuated = admin->wait_node("c++", 0ms);
  CHECK(!evacuated && evacuated.error().status() == tenure::Status::Timeout);
  CHECK(shards.close(60s) && !shards.enter(5));
  CHECK(node->close(60s));
}
