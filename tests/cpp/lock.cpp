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

int main() {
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
