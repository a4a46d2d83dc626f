// Shared parts of the gate benchmarks: access to the library's gate, and clocks.
#pragma once
#include <sched.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>
#include <x86intrin.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <thread>
#include <vector>

#include "report.h"
#include "tenure/node.hpp"

inline uint64_t now_ns(clockid_t id) {
  timespec ts;
  clock_gettime(id, &ts);
  return uint64_t(ts.tv_sec) * 1000000000ull + uint64_t(ts.tv_nsec);
}

inline void pin(int cpu) {
  cpu_set_t set;
  CPU_ZERO(&set);
  CPU_SET(cpu, &set);
  sched_setaffinity(0, sizeof set, &set);
}

// Prevents the compiler from optimizing away the computation of `value`.
template <class T>
inline void keep(T const& value) {
  asm volatile("" : : "r,m"(value) : "memory");
}

[[noreturn]] inline void fail(const char* message) {
  fprintf(stderr, "%s\n", message);
  std::_Exit(1);
}

// Returns whether `condition` becomes true within `seconds`.
template <class Condition>
bool eventually(int seconds, Condition condition) {
  for (int i = 0; i < 100 * seconds; i++) {
    if (condition()) return true;
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
  return false;
}

// The benchmarks occupy every core, and can delay the node's thread.
inline tenure::Node open_node() {
  return tenure::Node::open({{"node_id", "a"}, {"gate.refresh_window_ms", "10000"}}).value();
}

// Gives the gate a lease under a new epoch. The lease outlasts the benchmark.
inline void grant(tenure::Gate& gate) {
  static uint64_t epoch = 0;
  gate.heartbeat({++epoch, std::chrono::minutes(5), gate.next_nonce().value()}).value();
}

inline tenure::Gate open_gate(tenure::Node& node, const char* mode = "block-write") {
  tenure::Gate gate = node.gate(mode, {{"gate.mode", mode}}).value();
  grant(gate);
  return gate;
}

// Shares the gate through a new mapping, and returns that.
inline void* share(tenure::Gate& gate, uint32_t slots) {
  void* memory = mmap(nullptr, tenure::SharedGate::size(slots), PROT_READ | PROT_WRITE,
                      MAP_SHARED | MAP_ANONYMOUS, -1, 0);
  gate.share(tenure::SharedGate::init(memory, slots).value()).value();
  return memory;
}
