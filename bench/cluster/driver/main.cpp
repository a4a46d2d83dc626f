// Loads Tenure, etcd or ZooKeeper from outside, with the same workloads. ../compare.py runs it.
//
// Usage: driver SYSTEM ADDRESSES PIDS WORKLOAD, with comma-separated lists. The workloads are:
//   asynchronous|blocking LOOPS CONNECTIONS SECONDS   each loop locks and unlocks its own key
//   spaced SECONDS                                    one caller takes a lock every 10 ms
//   handoffs CLIENTS SECONDS                          the clients queue for one lock
//   failover SIGNAL                                   signals the first process
//
// The clients of the peers use the first address. The result is one JSON object.
//
// The variable DRIVER_TLS turns TLS on. It holds the settings of Tenure's client, or the path of
// the key and certificate for a peer's.
#include <signal.h>
#include <time.h>

#include <algorithm>
#include <atomic>
#include <deque>
#include <sstream>
#include <thread>

#include "connection.h"
#include "etcd.h"
#include "tenure_client.h"
#include "zookeeper.h"

namespace {

using namespace std::chrono_literals;
using Micros = std::chrono::duration<double, std::micro>;

// The time for which a workload runs before it is measured.
constexpr auto kRampUp = 200ms;
constexpr auto kSpacing = 10ms;
constexpr auto kRetryInterval = 5ms;
constexpr int kPairsBeforeFault = 20;

struct Cluster {
  std::string system, addresses;
  std::vector<pid_t> pids;
  Poller poller;

  std::unique_ptr<Client> connect() {
    const char* tls = std::getenv("DRIVER_TLS");
    if (system == "tenure") return std::make_unique<TenureClient>(addresses, tls);
    const auto first = addresses.substr(0, addresses.find(','));
    if (system == "etcd")
      return std::make_unique<Connection>(first, tls, std::make_unique<Etcd>(), poller);
    if (system == "zookeeper")
      return std::make_unique<Connection>(first, tls, std::make_unique<ZooKeeper>(), poller);
    fail("unknown system " + system);
  }
};

Micros cpu_time(const std::vector<pid_t>& pids) {
  Micros total{};
  for (const pid_t pid : pids) {
    clockid_t clock;
    timespec time;
    if (clock_getcpuclockid(pid, &clock) != 0 || clock_gettime(clock, &time) != 0)
      fail("cannot read the CPU time of process " + std::to_string(pid));
    total += std::chrono::seconds(time.tv_sec) + std::chrono::nanoseconds(time.tv_nsec);
  }
  return total;
}

// Returns a key that no earlier run against the same servers has used.
std::string new_key() {
  static const auto prefix = std::to_string(std::random_device()()) + "-";
  static int count = 0;
  return prefix + std::to_string(count++);
}

// A result counts only if every request succeeded.
void require(bool succeeded) {
  if (!succeeded) fail("a request failed");
}

// Fails unless the system grants a lock only once, which shows that its responses are understood.
void check_exclusion(Cluster& cluster) {
  const auto holder = cluster.connect(), rival = cluster.connect();
  Lock held{new_key()}, wanted{held.key};
  require(holder->call(Request::Acquire, held));
  if (rival->call(Request::Acquire, wanted)) fail("a lock was granted twice");
  require(holder->call(Request::Release, held));
}

// The same for a client that waits.
void check_queueing(Client& holder, Client& rival) {
  Lock held{new_key()}, wanted{held.key};
  require(holder.call(Request::Wait, held));
  std::atomic<bool> is_held = true;
  const std::jthread waiter([&] {
    require(rival.call(Request::Wait, wanted));
    if (is_held) fail("a lock was granted twice");
    require(rival.call(Request::HandOn, wanted));
  });
  std::this_thread::sleep_for(50ms);
  is_held = false;
  require(holder.call(Request::HandOn, held));
}

double percentile(std::vector<Micros>& samples, size_t percent) {
  if (samples.empty()) fail("no request completed");
  std::ranges::sort(samples);
  return samples[samples.size() * percent / 100].count();
}

// Locks and unlocks one key without a pause.
class Loop {
 public:
  explicit Loop(Client& client) : client_(client) {}

  void start_blocking() {
    thread_ = std::jthread([this] {
      do {
        require(client_.call(Request::Acquire, lock_));
        require(client_.call(Request::Release, lock_));
      } while (count_pair());
    });
  }

  void start_asynchronous() {
    lock_.done = [this](bool succeeded) {
      require(succeeded);
      is_held_ = !is_held_;
      if (is_held_) return client_.start(Request::Release, lock_);
      if (count_pair()) client_.start(Request::Acquire, lock_);
    };
    client_.start(Request::Acquire, lock_);
  }

  void stop() { is_stopping_ = true; }
  bool has_stopped() const { return has_stopped_; }
  uint64_t pairs() const { return pairs_; }

 private:
  // Returns whether to go on.
  bool count_pair() {
    pairs_++;
    if (!is_stopping_) return true;
    has_stopped_ = true;
    return false;
  }

  Client& client_;
  Lock lock_{new_key()};
  bool is_held_ = false;
  std::atomic<uint64_t> pairs_ = 0;
  std::atomic<bool> is_stopping_ = false, has_stopped_ = false;
  std::jthread thread_;
};

void pairs(Cluster& cluster, void (Loop::*start)(), size_t loop_count, size_t connections,
           Clock::duration duration) {
  std::deque<Loop> loops;
  // The clients close first, which waits for their last callbacks to return.
  std::vector<std::unique_ptr<Client>> clients(connections);
  for (auto& client : clients) client = cluster.connect();
  for (size_t i = 0; i < loop_count; i++) (loops.emplace_back(*clients[i % connections]).*start)();

  struct Sample {
    Clock::time_point time;
    Micros servers, driver;
    double pairs;
  };
  const auto sample_after = [&](Clock::duration wait) {
    cluster.poller.run_for(wait);
    Sample sample{Clock::now(), cpu_time(cluster.pids), cpu_time({getpid()}), 0};
    for (const auto& loop : loops) sample.pairs += loop.pairs();
    return sample;
  };
  const Sample first = sample_after(kRampUp), last = sample_after(duration);
  for (auto& loop : loops) loop.stop();
  while (!std::ranges::all_of(loops, &Loop::has_stopped)) cluster.poller.run_for(1ms);

  const double count = last.pairs - first.pairs;
  if (count == 0) fail("no request completed");
  std::printf("{\"per_second\": %f, \"server_us\": %f, \"client_us\": %f}\n",
              count / std::chrono::duration<double>(last.time - first.time).count(),
              (last.servers - first.servers).count() / count,
              (last.driver - first.driver).count() / count);
}

// Between two locks, every thread goes to sleep, and no request can share a sync with another.
void spaced(Cluster& cluster, Clock::duration duration) {
  const auto client = cluster.connect();
  Lock lock{new_key()};
  std::vector<Micros> acquisitions, pairs;
  const auto first = Clock::now() + kRampUp;
  for (auto start = Clock::now(); start < first + duration; start = Clock::now()) {
    require(client->call(Request::Acquire, lock));
    const auto granted = Clock::now();
    require(client->call(Request::Release, lock));
    if (start >= first) {
      pairs.push_back(Clock::now() - start);
      acquisitions.push_back(granted - start);
    }
    std::this_thread::sleep_until(start + kSpacing);
  }
  std::printf("{\"lock_p50_us\": %f, \"lock_p99_us\": %f, \"pair_p50_us\": %f}\n",
              percentile(acquisitions, 50), percentile(acquisitions, 99), percentile(pairs, 50));
}

// Each client releases the lock as soon as it has it, and queues again.
void handoffs(Cluster& cluster, size_t client_count, Clock::duration duration) {
  std::vector<std::unique_ptr<Client>> clients(client_count);
  for (auto& client : clients) client = cluster.connect();
  check_queueing(*clients.at(0), *clients.at(1));
  const auto key = new_key();
  const auto first = Clock::now() + kRampUp, last = first + duration;
  std::atomic<int> count = 0;
  const auto take_turns = [&](Client& client) {
    for (Lock lock{key}; Clock::now() < last;) {
      require(client.call(Request::Wait, lock));
      const auto now = Clock::now();
      count += first <= now && now < last;
      require(client.call(Request::HandOn, lock));
    }
  };
  std::vector<std::jthread> threads;
  for (auto& client : clients) threads.emplace_back(take_turns, std::ref(*client));
  threads.clear();
  std::printf("{\"per_second\": %f}\n", count / std::chrono::duration<double>(duration).count());
}

// Measures the time from the leader's fault to the next grant. A request that went to the old
// leader may hang, so new ones start beside it, and no client timeout adds to the result.
void failover(Cluster& cluster, int signal) {
  std::deque<Lock> attempts;
  std::atomic<Clock::time_point> granted{Clock::time_point::max()};
  auto client = cluster.connect();
  // Tenure's client derives its timeouts from the latency that it has seen.
  Lock before{new_key()};
  for (int i = 0; i < kPairsBeforeFault; i++) {
    require(client->call(Request::Acquire, before));
    require(client->call(Request::Release, before));
  }
  // The fault falls anywhere between two heartbeats.
  std::this_thread::sleep_for(300ms + std::random_device()() % 200 * 1ms);

  const auto start = Clock::now();
  if (kill(cluster.pids.front(), signal) != 0) fail("cannot signal the leader");
  const auto record = [&](bool succeeded) {
    if (succeeded) granted = std::min(granted.load(), Clock::now());
  };
  // The first wait also lets the signal take effect.
  for (cluster.poller.run_for(kRetryInterval); granted.load() == Clock::time_point::max();
       cluster.poller.run_for(kRetryInterval)) {
    if (client->is_broken()) client = cluster.connect();
    client->start(Request::Acquire, attempts.emplace_back(new_key(), 0, record));
  }
  std::printf("{\"ms\": %f}\n", Micros(granted.load() - start).count() / 1000);
}

Clock::duration seconds(const std::string& text) {
  return std::chrono::round<Clock::duration>(std::chrono::duration<double>(std::stod(text)));
}

}  // namespace

int main(int argc, char** argv) try {
  const std::vector<std::string> args(argv + 1, argv + argc);
  Cluster cluster{args.at(0), args.at(1), {}, {}};
  std::istringstream pids(args.at(2));
  for (std::string pid; std::getline(pids, pid, ',');) cluster.pids.push_back(std::stoi(pid));

  check_exclusion(cluster);
  const auto& workload = args.at(3);
  if (workload == "asynchronous" || workload == "blocking") {
    pairs(cluster, workload == "blocking" ? &Loop::start_blocking : &Loop::start_asynchronous,
          std::stoul(args.at(4)), std::stoul(args.at(5)), seconds(args.at(6)));
  } else if (workload == "spaced") {
    spaced(cluster, seconds(args.at(4)));
  } else if (workload == "handoffs") {
    handoffs(cluster, std::stoul(args.at(4)), seconds(args.at(5)));
  } else if (workload == "failover") {
    failover(cluster, std::stoi(args.at(4)));
  } else {
    fail("unknown workload " + workload);
  }
} catch (const std::exception& error) {
  fail(error.what());
}
