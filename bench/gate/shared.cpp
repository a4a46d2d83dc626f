// Measures the drain of a shared gate whose worker is another process. The worker issues writes of
// 100 us back to back.
#include <signal.h>
#include <sys/wait.h>

#include "common.h"

int main(int argc, char** argv) {
  const int drains = argc > 1 ? atoi(argv[1]) : 1000;
  tenure::Node node = open_node();
  tenure::Gate gate = open_gate(node);
  void* shared = share(gate, 1000);
  const pid_t worker = fork();
  if (worker < 0) return perror("fork"), 1;
  for (tenure_permit permit; worker == 0;) {
    if (tenure_shared_gate_enter(shared, 0, &permit) != TENURE_REASON_NONE) continue;
    for (const uint64_t end = now_ns(CLOCK_MONOTONIC) + 100000; now_ns(CLOCK_MONOTONIC) < end;) {
    }
    keep(tenure_permit_finish(&permit));
  }
  std::vector<double> latencies_ms;
  for (int i = 0; i < drains; i++) {
    usleep(500);
    const uint64_t elapsed_ns = timed_drain(gate);
    if (elapsed_ns == 0) break;
    grant(gate);
    latencies_ms.push_back(double(elapsed_ns) / 1e6);
  }
  kill(worker, SIGKILL);
  waitpid(worker, nullptr, 0);
  const size_t n = latencies_ms.size();
  if (n != size_t(drains)) return fprintf(stderr, "a drain failed\n"), 1;
  std::sort(latencies_ms.begin(), latencies_ms.end());
  report("shared gate drain p50, 1,000 slots", "ms", latencies_ms[n / 2], "target", 5, n);
  report("shared gate drain p99, 1,000 slots", "ms", latencies_ms[n * 99 / 100], "target", 5, n);
}
