// Compares a write to an `async` replica group with a plain gated write. They alternate in short
// slices, so that changes in machine speed affect them equally.
#include "idle_host.h"

using namespace std::chrono_literals;

namespace {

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
  auto node = open_node();
  tenure::Gate owner = node.gate("plain").value();
  owner.hold("lease", 5s).value();
  auto replica = tenure::Replica::open(node, "db", std::make_shared<IdleHost>()).value();
  replica.start().value();
  wait_until([&] { return bool(node.groups().create("db", {"a"})); });
  const tenure::GateRef plain = owner;
  const tenure::GateRef gate = replica.gate();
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
    tenure::Permit permit = gate.enter();
    keep(permit.epoch());
    return permit.finish_at(offset, 5s) == tenure::Verdict::Held;
  });
  compare("write to an async group, callback", [gate](uint64_t offset) {
    tenure::Permit permit = gate.enter();
    keep(permit.epoch());
    bool is_held = false;
    permit.finish_at_async(offset, 5s, [&](auto v) { is_held = v == tenure::Verdict::Held; });
    return is_held;
  });
  compare("write to an async group, bound and borrowed", [gate](uint64_t offset) {
    tenure::Permit permit = gate.enter();
    if (!permit.bind()) return false;
    tenure::Borrow borrow = gate.borrow_bound();
    keep(borrow.epoch());
    borrow.written(offset);
    return permit.finish_observed(offset) == tenure::Verdict::Held;
  });
}
