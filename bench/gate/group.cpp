// Compares a write to an `async` replica group with a plain gated write. They alternate in short
// slices, so that changes in machine speed affect them equally.
#include <tenure/replica.hpp>
#include <thread>

#include "common.h"

using namespace std::chrono_literals;

namespace {

struct Host : tenure::ReplicaHost {
  std::vector<tenure::ReplicationMode> modes() const override {
    return {tenure::ReplicationMode::Async};
  }
  tenure::Result<tenure::Position> position(std::string_view) override {
    return epoch != 0 ? tenure::Position::at(epoch, 1) : tenure::Position::empty();
  }
  tenure::Result<void> follow(std::string_view, const std::optional<tenure::Upstream>&,
                              uint64_t) override {
    return {};
  }
  tenure::Result<void> promote(std::string_view, uint64_t promoted) override {
    epoch = promoted;
    return {};
  }
  std::atomic<uint64_t> epoch{0};
};

[[noreturn]] void fail(const char* message) {
  fprintf(stderr, "%s\n", message);
  std::_Exit(1);
}

template <class Condition>
void wait_until(Condition condition) {
  for (int i = 0; !condition(); i++) {
    if (i == 6000) fail("the group has no primary");
    std::this_thread::sleep_for(10ms);
  }
}

// Returns the mean duration of `write` in ns.
template <class Write>
__attribute__((noinline)) double measure(Write write) {
  constexpr uint64_t kWrites = 4000;
  const uint64_t start = now_ns(CLOCK_MONOTONIC_RAW);
  for (uint64_t offset = 0; offset < kWrites; offset++)
    if (!write(offset)) fail("a write was not acknowledged");
  return double(now_ns(CLOCK_MONOTONIC_RAW) - start) / kWrites;
}

}  // namespace

int main(int argc, char** argv) {
  const int rounds = argc > 1 ? atoi(argv[1]) : 301;
  auto node = tenure::Node::open({{"node_id", "a"}, {"gate.refresh_window_ms", "10000"}}).value();
  tenure::Gate owner = node.gate("plain").value();
  owner.hold("lease", 5s).value();
  auto replica = tenure::Replica::open(node, "db", std::make_shared<Host>()).value();
  replica.start().value();
  wait_until([&] { return bool(node.groups().create("db", {"a"})); });
  const tenure::GateRef plain = owner;
  const tenure::GroupGate gate = replica.gate();
  wait_until([&] { return gate.check() && plain.check(); });
  pin(0);

  const auto compare = [&](const char* name, auto write) {
    std::vector<double> ours, reference;
    for (int round = 0; round < rounds; round++) {
      reference.push_back(measure([plain](uint64_t) {
        tenure::Permit permit = plain.enter();
        keep(permit.epoch());
        return permit.finish() == tenure::Verdict::Held;
      }));
      ours.push_back(measure(write));
    }
    report(name, "ns", median(ours), "gated write", median(reference), size_t(rounds));
  };
  compare("write to an async group, permit", [gate](uint64_t offset) {
    tenure::GroupPermit permit = gate.enter();
    keep(permit.epoch());
    return permit.finish_at(offset, 5s) == tenure::Verdict::Held;
  });
  compare("write to an async group, callback", [gate](uint64_t offset) {
    tenure::GroupPermit permit = gate.enter();
    keep(permit.epoch());
    bool is_held = false;
    permit.finish_at_async(offset, 5s, [&](auto v) { is_held = v == tenure::Verdict::Held; });
    return is_held;
  });
  compare("write to an async group, scope", [gate](uint64_t offset) {
    tenure::GroupScope scope(gate);
    keep(scope.epoch());
    return scope.finish_at(offset, 5s) == tenure::ScopeVerdict::Held;
  });
}
