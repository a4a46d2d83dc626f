// Compares a routed write, which first looks up the gate of a random shard, with a plain gated
// write. They alternate in short slices, so that changes in machine speed affect them equally.
#include "../gate/common.h"
#include "tenure/route.h"

extern "C" const tenure_routes *bench_routes_open(const tenure_gate_cell *cell, uint32_t shards);

namespace {

uint64_t state = 88172645463325252ull;

// Both loops draw a random shard, so that its cost cancels out.
inline uint32_t draw(uint32_t shards) {
  state ^= state << 13;
  state ^= state >> 7;
  state ^= state << 17;
  return uint32_t(state >> 11) & (shards - 1);
}

__attribute__((noinline)) uint64_t gated(const tenure_gate_cell *cell, uint32_t shards,
                                         uint64_t n) {
  const uint64_t start = now_ns(CLOCK_MONOTONIC_RAW);
  for (uint64_t i = 0; i < n; i++) {
    tenure_gate_permit permit;
    keep(draw(shards));
    keep(tenure_gate_enter(cell, &permit));
    asm volatile("" ::: "memory");
    keep(tenure_gate_finish(&permit));
  }
  return now_ns(CLOCK_MONOTONIC_RAW) - start;
}

__attribute__((noinline)) uint64_t routed(const tenure_routes *routes, uint32_t shards,
                                          uint64_t n) {
  const uint64_t start = now_ns(CLOCK_MONOTONIC_RAW);
  for (uint64_t i = 0; i < n; i++) {
    tenure_route_permit permit;
    keep(tenure_route_enter(routes, draw(shards), &permit));
    asm volatile("" ::: "memory");
    keep(tenure_group_finish_at(&permit.group, i, 5000));
  }
  return now_ns(CLOCK_MONOTONIC_RAW) - start;
}

}  // namespace

int main(int argc, char **argv) {
  const int rounds = argc > 1 ? atoi(argv[1]) : 301;
  const uint64_t n = 4000;
  pin(0);
  for (const uint32_t clock : {0u, 1u}) {
    const tenure_gate_cell *cell = bench_gate_open(clock, 2);
    const char *name = clock == 0 ? "boottime" : "tsc";
    if (!cell) {
      fprintf(stderr, "the clock %s is not usable here: skipping its results\n", name);
      continue;
    }
    for (const uint32_t shards : {16384u, 1u << 20}) {
      const tenure_routes *routes = bench_routes_open(cell, shards);
      if (!routes) return fprintf(stderr, "cannot create a routing table\n"), 1;
      std::vector<double> ours, reference;
      for (int r = 0; r < rounds; r++) {
        reference.push_back(double(gated(cell, shards, n)) / double(n));
        ours.push_back(double(routed(routes, shards, n)) / double(n));
      }
      char text[96];
      snprintf(text, sizeof text, "routed write, %s, %u shards, random access", name, shards);
      report(text, "ns", median(ours), "gated write", median(reference),
             size_t(rounds));
    }
  }
}
