// Measures drain latency, and checks that no write is in flight after a drain. A second thread
// issues writes of a fixed duration back to back. Samples in which that thread was preempted are
// excluded from the latencies, but not from the count of late writes.
#include <thread>

#include "common.h"

static std::atomic<uint64_t> writer_active_ns{0};
// Set if the writer was preempted during a write, which inflates the sample.
static std::atomic<bool> preempted{false};
static bool writer_is_running() {
  return now_ns(CLOCK_MONOTONIC) < writer_active_ns.load(std::memory_order_relaxed) + 2000;
}
static void spin_ns(uint64_t ns) {
  uint64_t end = now_ns(CLOCK_MONOTONIC) + ns;
  while (now_ns(CLOCK_MONOTONIC) < end) {
  }
}

// Baseline: one in-flight counter shared by all writers.
struct Counter {
  static inline std::atomic<int64_t> n{0};
  static inline std::atomic<bool> closed{false};
  static bool enter(tenure_permit*) {
    n.fetch_add(1, std::memory_order_seq_cst);
    if (!closed.load(std::memory_order_seq_cst)) return true;
    n.fetch_sub(1, std::memory_order_release);
    return false;
  }
  static bool finish(tenure_permit*) { return n.fetch_sub(1, std::memory_order_release), true; }
  static uint64_t drain() {
    uint64_t start = now_ns(CLOCK_MONOTONIC);
    closed.store(true, std::memory_order_seq_cst);
    while (n.load(std::memory_order_acquire)) _mm_pause();
    return now_ns(CLOCK_MONOTONIC) - start;
  }
  static void reopen() { closed.store(false, std::memory_order_release); }
};

struct Gate {
  static inline tenure::Gate* gate = nullptr;
  static bool enter(tenure_permit* permit) {
    return tenure_gate_enter(gate->ref(), permit) == TENURE_REASON_NONE;
  }
  static bool finish(tenure_permit* permit) {
    return tenure_permit_finish(permit) == TENURE_VERDICT_HELD;
  }
  static uint64_t drain() { return timed_drain(*gate); }
  static void reopen() { grant(*gate); }
};

struct Results {
  std::vector<double> latencies;
  uint64_t late = 0, failed = 0, writes = 0;
  double percentile(size_t percent) {
    if (latencies.empty()) return 0;
    std::sort(latencies.begin(), latencies.end());
    return latencies[std::min(latencies.size() - 1, latencies.size() * percent / 100)];
  }
};

template <class G>
static Results run(uint64_t write_ns, int drains) {
  Results results;
  std::atomic<bool> stop{false}, drained{false};
  std::atomic<uint64_t> writes{0}, late{0};
  std::thread writer([&] {
    pin(1);
    tenure_permit permit;
    while (!stop.load(std::memory_order_relaxed)) {
      uint64_t now = now_ns(CLOCK_MONOTONIC), end = now + write_ns;
      writer_active_ns.store(now, std::memory_order_relaxed);
      if (!G::enter(&permit)) {
        _mm_pause();
        continue;
      }
      bool is_late = false;
      do {
        is_late |= drained.load(std::memory_order_relaxed);
        uint64_t before = now;
        writer_active_ns.store(now = now_ns(CLOCK_MONOTONIC), std::memory_order_relaxed);
        if (now - before > 20000) preempted.store(true, std::memory_order_relaxed);
      } while (now < end);
      G::finish(&permit);
      writes.fetch_add(1, std::memory_order_relaxed);
      if (is_late) late.fetch_add(1, std::memory_order_relaxed);
    }
  });
  pin(0);
  spin_ns(1000000);
  for (int i = 0; i < drains; i++) {
    spin_ns(2000 + uint64_t(i * 7919) % 6000);
    bool was_running = writer_is_running();
    preempted = false;
    uint64_t elapsed_ns = G::drain();
    if (elapsed_ns == 0) results.failed++;
    if (was_running && !preempted && writer_is_running() && elapsed_ns)
      results.latencies.push_back(double(elapsed_ns));
    drained = true;
    spin_ns(1500);
    drained = false;
    G::reopen();
  }
  stop = true;
  writer.join();
  results.late = late;
  results.writes = writes;
  return results;
}

int main(int argc, char** argv) {
  const int drains = argc > 1 ? atoi(argv[1]) : 4000;
  tenure::Node node = open_node();
  tenure::Gate gate = open_gate(node);
  Gate::gate = &gate;
  int exit_code = 0;
  for (uint64_t write_ns : {500ull, 5000ull, 50000ull}) {
    Results ref = run<Counter>(write_ns, drains), ours = run<Gate>(write_ns, drains);
    char name[96], reference[96];
    for (size_t p : {size_t(50), size_t(99)}) {
      snprintf(name, sizeof name, "drain p%zu, writes of %.1f us", p, double(write_ns) / 1e3);
      report(name, "us", ours.percentile(p) / 1e3, "shared counter", ref.percentile(p) / 1e3,
             ours.latencies.size());
      snprintf(name, sizeof name, "drain p%zu, writes of %.1f us, vs bound", p,
               double(write_ns) / 1e3);
      snprintf(reference, sizeof reference, "write duration + 100 us");
      report(name, "us", ours.percentile(p) / 1e3, reference, double(write_ns) / 1e3 + 100,
             ours.latencies.size());
    }
    snprintf(name, sizeof name, "writes in flight after a drain, out of %llu",
             (unsigned long long)ours.writes);
    report(name, "writes", double(ours.late), "target", 0, size_t(drains));
    if (ours.late || ours.failed)
      exit_code = 1, fprintf(stderr, "late %llu, failed %llu\n", (unsigned long long)ours.late,
                             (unsigned long long)ours.failed);
  }
  return exit_code;
}
