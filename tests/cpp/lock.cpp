// Single-process tests of the tenure::DistributedLock behavior that a maintenance orchestrator
// relies on.
#include <tenure.hpp>

#include <cstdio>
#include <thread>

#include "../c/check.h"

using namespace std::chrono_literals;

// A host's own implementation of the interface.
class NeverGranted : public tenure::DistributedLock {
 public:
  bool tryAcquire(const std::string&, int64_t) override { return false; }
  void release(const std::string&) override {}
  std::string getHolderNodeId(const std::string&) const override { return {}; }
  std::string nodeId() const override { return "nobody"; }
};

using Adapter = tenure::LockAdapter<tenure::DistributedLock>;
constexpr int64_t four_hours_ms = 4h / 1ms;

static void cluster_lock_rejects_a_private_node() {
  using tenure::ClusterLock;
  const auto node = tenure::Node::open().value();
  const auto rejected = ClusterLock::open(node, "a");
  CHECK(!rejected && rejected.error().status() == tenure::Status::InvalidArgument);
  CHECK(rejected.error().message().find("InProcessLock") != std::string_view::npos);
  CHECK(ClusterLock::open(node, "a", ClusterLock::InMemory::Allow).value()->tryAcquire("k", 1000));
}

static void adapter_keeps_a_released_key() {
  const auto domain = tenure::InProcessLock::domain().value();
  const auto open = [&](const char* name) {
    return tenure::InProcessLock::open(domain, name).value();
  };
  const auto observer = domain->session().value();
  const auto remaining = [&](const char* key) {
    const auto holder = observer.holder(key).value();
    return holder ? holder->remaining : 0ms;
  };
  Adapter rival(open("rival"), 0ms);
  {
    Adapter a(open("a"), 1h);
    CHECK(a.tryAcquire("job", four_hours_ms) && !a.tryAcquire("job", four_hours_ms));
    a.release("job");
    a.release("job");
    CHECK(!rival.tryAcquire("job", 1000) && rival.getHolderNodeId("job") == "a");
    CHECK(remaining("job") > 50min && remaining("job") < 61min);
    // The holder's own next poll must not run the tick again.
    CHECK(!a.tryAcquire("job", four_hours_ms) && remaining("job") < 61min);
    CHECK(a.tryAcquire("short", 10min / 1ms) && a.tryAcquire("unreleased", four_hours_ms));
    a.release("short");
    CHECK(remaining("short") > 5min && remaining("short") < 11min);
  }
  for (const char* key : {"job", "unreleased"})
    CHECK(!rival.tryAcquire(key, 1000) && remaining(key) > 50min && remaining(key) < 61min);

  // The ledger ends a hold.
  const auto start = std::chrono::steady_clock::now();
  const auto elapsed = [&] { return std::chrono::steady_clock::now() - start; };
  CHECK(Adapter(open("b"), 300ms).tryAcquire("brief", four_hours_ms));
  WAIT_UNTIL(rival.tryAcquire("brief", 1000));
  CHECK(elapsed() >= 300ms);

  // After the hold, or without one, a release frees the key at once.
  for (const auto hold : {0ms, 10ms}) {
    Adapter c(open("c"), hold);
    CHECK(c.tryAcquire("long", four_hours_ms));
    std::this_thread::sleep_for(hold);
    c.release("long");
    CHECK(c.getHolderNodeId("long").empty());
  }
}

// Records what the adapter asks of its lock.
struct Recorder : NeverGranted {
  bool tryAcquireAtLeast(const std::string&, int64_t ttl_ms, tenure::milliseconds min) override {
    ttl = tenure::milliseconds(ttl_ms);
    hold = min;
    return true;
  }
  tenure::milliseconds ttl{}, hold{};
};

static void adapter_holds_a_key_for_its_tick_by_default() {
  const auto recorder = std::make_shared<Recorder>();
  Adapter adapter(recorder);
  CHECK(adapter.tryAcquire("job", four_hours_ms) && recorder->ttl == 4h);
  CHECK(recorder->hold > 15s && recorder->hold <= 75s);
  CHECK(adapter.tryAcquire("job", 1) && recorder->ttl == recorder->hold);
  CHECK(adapter.tryAcquire("job", -1) && recorder->ttl == -1ms);
}

// In virtual time, two nodes poll every 10 s, and start a job at each poll in a matching minute.
static void each_tick_starts_once(int period_minutes, std::chrono::seconds skew,
                                  std::chrono::seconds job) {
  using Time = std::chrono::system_clock::time_point;
  constexpr int minutes = 600;
  std::map<int64_t, int> starts;
  Time free_at;
  // The polls drift through every phase of the minute.
  for (Time now(1h); now < Time(1h + 1min * minutes); now += 10'007ms) {
    for (const auto& [delay, ahead] : {std::pair(0ms, 0s), std::pair(3'500ms, skew)}) {
      const Time poll = now + delay, local = poll + ahead;
      const int64_t minute = local.time_since_epoch() / 1min;
      if (minute % period_minutes != 0 || poll < free_at) continue;
      ++starts[minute];
      free_at = poll + std::max<tenure::milliseconds>(job, tenure::detail::hold_of_tick(local));
    }
  }
  for (int minute = 60; minute < 60 + minutes; minute += period_minutes) CHECK(starts[minute] == 1);
}

int main() {
  adapter_holds_a_key_for_its_tick_by_default();
  for (const int period_minutes : {1, 2, 60})
    for (const auto skew : {-15s, -1s, 0s, 1s, 15s})
      for (const auto job : {0s, 12s, 45s}) each_tick_starts_once(period_minutes, skew, job);
  cluster_lock_rejects_a_private_node();
  adapter_keeps_a_released_key();

  auto domain = tenure::InProcessLock::domain();
  CHECK(domain);
  auto first = tenure::InProcessLock::open(*domain, "node-a");
  auto second = tenure::InProcessLock::open(*domain, "node-b");
  CHECK(first && second);
  tenure::DistributedLock &a = **first, &b = **second;
  CHECK(a.nodeId() == "node-a" && b.nodeId() == "node-b" && a.getHolderNodeId("job").empty());

  // The first call acquires the lock. Further calls fail, even from the same node.
  CHECK(a.tryAcquire("job", 60'000) && !b.tryAcquire("job", 60'000) &&
        !a.tryAcquire("job", 60'000));
  CHECK(a.getHolderNodeId("job") == "node-a" && b.getHolderNodeId("job") == "node-a");
  // A release by another node has no effect; only the holder can release.
  b.release("job");
  CHECK(!b.tryAcquire("job", 60'000));
  a.release("job");
  CHECK(a.getHolderNodeId("job").empty() && b.tryAcquire("job", 60'000));
  b.release("job");

  // A lock that is not released expires after its TTL.
  const auto start = std::chrono::steady_clock::now();
  CHECK(a.tryAcquire("ttl", 200));
  // On a slow machine the lock may expire before the holder is read.
  CHECK(b.getHolderNodeId("ttl") == "node-a" || std::chrono::steady_clock::now() - start >= 200ms);
  WAIT_UNTIL(b.getHolderNodeId("ttl").empty());
  CHECK(std::chrono::steady_clock::now() - start >= 200ms);
  CHECK(b.tryAcquire("ttl", 60'000));
  // A late release by the first holder does not free the second holder's lock.
  a.release("ttl");
  CHECK(a.getHolderNodeId("ttl") == "node-b" && !a.tryAcquire("ttl", 1'000));

  // A TTL below the minimum does not make a free lock look busy.
  CHECK(a.tryAcquire("instant", 1));
  WAIT_UNTIL(b.tryAcquire("instant", 99));

  // Bad arguments acquire nothing.
  CHECK(!a.tryAcquire("", 1'000) && !a.tryAcquire("bad", 0) && !a.tryAcquire("bad", -1) &&
        a.getHolderNodeId("bad").empty());
  CHECK(!tenure::InProcessLock::open(*domain, "not a name"));

  // Another domain has its own locks.
  auto elsewhere = tenure::InProcessLock::domain();
  auto third = tenure::InProcessLock::open(*elsewhere, "node-a");
  CHECK(third && (*third)->tryAcquire("ttl", 1'000));

  NeverGranted never_granted;
  tenure::DistributedLock& custom = never_granted;
  CHECK(!custom.tryAcquire("job", 1));
}
