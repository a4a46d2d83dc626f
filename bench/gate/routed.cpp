// Compares a routed write, which first looks up the gate of a random shard, with a plain gated
// write. They alternate in short slices, so that changes in machine speed affect them equally.
#include "idle_host.h"

namespace {

uint64_t state = 88172645463325252ull;

// Both loops draw a random shard, so that its cost cancels out.
inline uint32_t draw(uint32_t shards) {
  state ^= state << 13;
  state ^= state >> 7;
  state ^= state << 17;
  return uint32_t(state >> 11) & (shards - 1);
}

__attribute__((noinline)) uint64_t gated(const tenure_gate_ref* plain, uint32_t shards,
                                         uint64_t n) {
  const uint64_t start = now_ns(CLOCK_MONOTONIC_RAW);
  for (uint64_t i = 0; i < n; i++) {
    tenure_permit permit;
    keep(draw(shards));
    keep(tenure_gate_enter(plain, &permit));
    asm volatile("" ::: "memory");
    keep(tenure_permit_finish(&permit));
  }
  return now_ns(CLOCK_MONOTONIC_RAW) - start;
}

__attribute__((noinline)) uint64_t routed(const tenure_routes* routes, uint32_t shards,
                                          uint64_t n) {
  const uint64_t start = now_ns(CLOCK_MONOTONIC_RAW);
  for (uint64_t i = 0; i < n; i++) {
    tenure_permit permit;
    keep(tenure_route_enter(routes, draw(shards), &permit));
    asm volatile("" ::: "memory");
    keep(tenure_permit_finish_at(&permit, i, 5000));
  }
  return now_ns(CLOCK_MONOTONIC_RAW) - start;
}

}  // namespace

int main(int argc, char** argv) {
  const int rounds = argc > 1 ? atoi(argv[1]) : 301;
  const uint64_t n = 4000;
  pin(0);
  for (const uint32_t shards : {16384u, 1u << 20}) {
    tenure::Node node = open_node();
    const tenure::Gate gate = open_gate(node);
    auto service = tenure::Shards::open(node, std::make_shared<IdleHost>()).value();
    service.start().value();
    service.define(shards).value();
    tenure::GroupOptions group;
    wait_until([&] { return bool(node.groups().create("db", {"a"}, group)); });
    wait_until([&] { return bool(service.enter(shards - 1)); });
    const tenure_gate_ref* plain = gate.ref();
    const tenure_routes* routes = service.routes().table();
    std::vector<double> ours, reference;
    for (int r = 0; r < rounds; r++) {
      reference.push_back(double(gated(plain, shards, n)) / double(n));
      ours.push_back(double(routed(routes, shards, n)) / double(n));
    }
    char text[96];
    snprintf(text, sizeof text, "routed write, %u shards, random access", shards);
    report(text, "ns", median(ours), "gated write", median(reference), size_t(rounds));
  }
}
