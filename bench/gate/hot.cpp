// Compares the gate's hot path with a hand-written check, in nanoseconds per call. The cases
// alternate in slices of 0.2 ms, so that changes in machine speed affect them equally. Results are
// medians over all rounds, with one thread and with two.
#include <barrier>
#include <thread>

#include "common.h"

static const tenure_gate_ref *g_disabled, *g_log_only, *g_boottime;
static void* g_shared;
// Each benchmark thread stands for one worker process.
static thread_local uint32_t worker_slot;

// The design of Kvrocks's pull request 3397: an atomic deadline, compared with steady_clock twice
// for each write.
static std::atomic<uint64_t> deadline{UINT64_MAX};
static uint64_t steady() {
  return uint64_t(std::chrono::steady_clock::now().time_since_epoch().count());
}
// Not inlined, because in a server this is a method in another translation unit.
__attribute__((noinline)) static bool lease_check() {
  return steady() < deadline.load(std::memory_order_acquire);
}

__attribute__((always_inline)) static inline void guarded_write(const tenure_gate_ref* gate) {
  tenure_permit permit;
  int entered = tenure_gate_enter(gate, &permit);
  keep(entered);
  asm volatile("" ::: "memory");
  int verdict = tenure_permit_finish(&permit);
  keep(verdict);
}

__attribute__((always_inline)) static inline void shared_write() {
  tenure_permit permit;
  int entered = tenure_shared_gate_enter(g_shared, worker_slot, &permit);
  keep(entered);
  asm volatile("" ::: "memory");
  int verdict = tenure_permit_finish(&permit);
  keep(verdict);
}

__attribute__((always_inline)) static inline void check_gate(const tenure_gate_ref* gate) {
  int open = tenure_gate_check(gate, nullptr);
  keep(open);
}

using Loop = void (*)(uint64_t);
#define LOOP(body)                     \
  [](uint64_t n) {                     \
    for (uint64_t i = 0; i < n; i++) { \
      body;                            \
      asm volatile("" ::: "memory");   \
    }                                  \
  }

enum Id { BOOT_READ, PR_TWICE, OFF_WRITE, LOG_WRITE, BOOT_CHECK, BOOT_WRITE, SHARED_WRITE, CASES };
static const Loop loops[CASES] = {
    LOOP(keep(now_ns(CLOCK_BOOTTIME))),
    LOOP(keep(lease_check()); keep(lease_check())),
    LOOP(guarded_write(g_disabled)),
    LOOP(guarded_write(g_log_only)),
    LOOP(check_gate(g_boottime)),
    LOOP(guarded_write(g_boottime)),
    LOOP(shared_write()),
};

static double timed(Loop loop, uint64_t n) {
  uint64_t start = now_ns(CLOCK_MONOTONIC_RAW);
  loop(n);
  return double(now_ns(CLOCK_MONOTONIC_RAW) - start) / double(n);
}

int main(int argc, char** argv) {
  const int rounds = argc > 1 ? atoi(argv[1]) : 301;
  tenure::Node node = open_node();
  tenure::Gate disabled = open_gate(node, "disabled"), log_only = open_gate(node, "log-only");
  tenure::Gate on_boottime = open_gate(node);
  g_disabled = disabled.ref();
  g_log_only = log_only.ref();
  g_boottime = on_boottime.ref();
  g_shared = share(on_boottime, 2);
  pin(0);
  std::vector<uint64_t> n(CASES);
  for (int c = 0; c < CASES; c++) {
    loops[c](1000);
    double call_ns = 1e9;
    for (int i = 0; i < 9; i++) call_ns = std::min(call_ns, std::max(timed(loops[c], 5000), 0.2));
    n[c] = uint64_t(2e5 / call_ns);
  }
  std::vector<std::vector<double>> one(CASES), two(CASES);
  std::atomic<int> current{0}, ready{0};
  std::atomic<bool> stop{false};
  double second_ns = 0;
  std::barrier<> barrier(2);
  auto start_together = [&] {
    ready.fetch_add(1);
    while (ready.load() < 2) _mm_pause();
  };
  std::thread second([&] {
    pin(1);
    worker_slot = 1;
    for (;;) {
      barrier.arrive_and_wait();
      if (stop) return;
      start_together();
      second_ns = timed(loops[current], n[current]);
      barrier.arrive_and_wait();
    }
  });
  for (int r = 0; r < rounds; r++)
    for (int c = 0; c < CASES; c++) {
      one[c].push_back(timed(loops[c], n[c]));
      current = c;
      ready = 0;
      barrier.arrive_and_wait();
      start_together();
      double main_ns = timed(loops[c], n[c]);
      barrier.arrive_and_wait();
      two[c].push_back((main_ns + second_ns) / 2);
    }
  stop = true;
  barrier.arrive_and_wait();
  second.join();

  auto m1 = [&](int c) { return median(one[c]); };
  auto m2 = [&](int c) { return median(two[c]); };
  const size_t k = size_t(rounds);
  const char* by_hand = "atomic deadline + steady_clock, twice";
  report("gate check", "ns", m1(BOOT_CHECK), "clock_gettime(CLOCK_BOOTTIME)", m1(BOOT_READ), k);
  report("guarded write", "ns", m1(BOOT_WRITE), by_hand, m1(PR_TWICE), k);
  report("guarded write, 2 threads", "ns", m2(BOOT_WRITE), "1 thread", m1(BOOT_WRITE), k);
  report("guarded write, log-only", "ns", m1(LOG_WRITE), by_hand, m1(PR_TWICE), k);
  report("guarded write, gate disabled", "ns", m1(OFF_WRITE), "gate enabled", m1(BOOT_WRITE), k);
  report("guarded write, shared gate", "ns", m1(SHARED_WRITE), "in-process gate", m1(BOOT_WRITE),
         k);
}
