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
  Adapter rival(open("rival"));
  {
    Adapter a(open("a"), 1h);
    CHECK(a.tryAcquire("job", four_hours_ms) && !a.tryAcquire("job", four_hours_ms));
    a.release("job");
    a.release("job");
    CHECK(!rival.tryAcquire("job", 1000) && rival.getHolderNodeId("job") == "a");
    CHECK(remaining("job") > 50min && remaining("job") < 61min);
    // The node takes the key again, once, for the whole TTL. A bad request changes nothing.
    CHECK(!a.tryAcquire("job", -1) && remaining("job") < 61min);
    CHECK(a.tryAcquire("job", four_hours_ms) && !a.tryAcquire("job", four_hours_ms));
    CHECK(remaining("job") > 3h);
    a.release("job");
    CHECK(a.tryAcquire("short", 10min / 1ms) && a.tryAcquire("unreleased", four_hours_ms));
    a.release("short");
    CHECK(remaining("short") > 5min && remaining("short") < 11min);
  }
  for (const char* key : {"job", "unreleased"})
    CHECK(!rival.tryAcquire(key, 1000) && remaining(key) > 50min && remaining(key) < 61min);

  // The default hold is 30 s, and the ledger ends a hold.
  const auto start = std::chrono::steady_clock::now();
  const auto elapsed = [&] { return std::chrono::steady_clock::now() - start; };
  CHECK(rival.tryAcquire("default", four_hours_ms));
  rival.release("default");
  const auto rest = remaining("default");
  CHECK(rest < 31s && rest + elapsed() > 29s);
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

int main() {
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
