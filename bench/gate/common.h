// Shared parts of the gate benchmarks: access to the library's gate, and clocks.
#pragma once
#include <linux/membarrier.h>
#include <sched.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <x86intrin.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <mutex>
#include <shared_mutex>
#include <vector>

#include "report.h"
#include "tenure/permit.h"

extern "C" {
const tenure_gate_cell *bench_gate_open(uint32_t clock, uint32_t mode);
void *bench_gate_share(const tenure_gate_cell *cell, uint32_t slots);
uint64_t bench_gate_drain(const tenure_gate_cell *cell);
int32_t bench_gate_reopen(const tenure_gate_cell *cell);
}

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
inline void keep(T const &value) {
  asm volatile("" : : "r,m"(value) : "memory");
}
