// Measures the time from the promotion of a primary to the callback of a group watch. Three
// members, two servers and the watchers, each with its own node and connection, share this process.
// Usage: group-watch ROUNDS DIRECTORY
#include <netinet/in.h>
#include <sys/socket.h>
#include <unistd.h>

#include <atomic>
#include <condition_variable>
#include <mutex>
#include <thread>

#include "report.h"
#include "tenure/replica.hpp"

namespace {

using namespace std::chrono_literals;
using Clock = std::chrono::steady_clock;

constexpr size_t kWatchers = 100;

std::atomic<Clock::time_point> promoted_at;

// The log holds only the record of the last promotion.
struct Host : tenure::ReplicaHost {
  std::vector<tenure::ReplicationMode> modes() const override {
    return {tenure::ReplicationMode::Async};
  }
  tenure::Result<tenure::Position> position(std::string_view) override {
    return epoch == 0 ? tenure::Position::empty() : tenure::Position::at(epoch, epoch);
  }
  tenure::Result<void> follow(std::string_view, const std::optional<tenure::Upstream>& primary,
                              uint64_t its_epoch) override {
    if (primary) epoch = its_epoch;
    return {};
  }
  tenure::Result<void> promote(std::string_view, uint64_t own_epoch) override {
    epoch = own_epoch;
    promoted_at = Clock::now();
    return {};
  }
  std::atomic<uint64_t> epoch{0};
};

// The delays with which the watchers have learned of the latest promotion.
class Delays {
 public:
  void add() {
    const std::chrono::duration<double, std::milli> delay = Clock::now() - promoted_at.load();
    const std::lock_guard<std::mutex> lock(mutex_);
    delays_.push_back(delay.count());
    if (delays_.size() == kWatchers) complete_.notify_one();
  }
  std::vector<double> take() {
    std::unique_lock<std::mutex> lock(mutex_);
    if (!complete_.wait_for(lock, 60s, [&] { return delays_.size() == kWatchers; })) {
      std::fprintf(stderr, "%zu of %zu watchers saw a promotion\n", delays_.size(), kWatchers);
      std::_Exit(1);
    }
    return std::exchange(delays_, {});
  }

 private:
  std::mutex mutex_;
  std::condition_variable complete_;
  std::vector<double> delays_;
};

std::string free_address() {
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  socklen_t length = sizeof address;
  const int probe = socket(AF_INET, SOCK_STREAM, 0);
  auto* const generic = reinterpret_cast<sockaddr*>(&address);
  if (bind(probe, generic, length) != 0 || getsockname(probe, generic, &length) != 0) std::abort();
  close(probe);
  return "127.0.0.1:" + std::to_string(ntohs(address.sin_port));
}

}  // namespace

int main(int argc, char** argv) {
  if (argc != 3) return 64;
  const std::string directory = argv[2];
  const std::string addresses[] = {free_address(), free_address(), free_address()};
  const std::string peers = "m0=" + addresses[0] + ",m1=" + addresses[1] + ",m2=" + addresses[2];
  const std::string cluster = addresses[0] + "," + addresses[1] + "," + addresses[2];
  std::vector<tenure::Node> nodes;
  for (size_t n = 0; n < 3; n++) {
    const std::string name = "m" + std::to_string(n);
    const tenure::Settings settings = {{"node_id", name},
                                       {"data_dir", directory + "/" + name},
                                       {"listen", addresses[n]},
                                       {"peers", peers}};
    nodes.push_back(tenure::Node::open(settings).value());
  }

  std::vector<tenure::Replica> replicas;
  for (const char* name : {"a", "b"}) {
    nodes.push_back(tenure::connect(cluster, {{"node_id", name}}).value());
    replicas.push_back(tenure::Replica::open(nodes.back(), "g", std::make_shared<Host>()).value());
    replicas.back().start().value();
    replicas.back().wait_registered(60s).value();
  }

  Delays delays;
  std::vector<tenure::Subscription> watches;
  for (size_t n = 0; n < kWatchers; n++) {
    nodes.push_back(tenure::connect(cluster).value());
    nodes.back().wait_ready(60s).value();
    auto on_change = [&, epoch = uint64_t{0}](const auto& changes) mutable {
      for (const tenure::GroupChange& change : changes) {
        if (!change.primary || change.primary->epoch == epoch) continue;
        epoch = change.primary->epoch;
        delays.add();
      }
    };
    watches.push_back(nodes.back().groups().watch("g", on_change).value());
  }

  const tenure::Groups groups = nodes[0].groups();
  groups.create("g", {"a", "b"}).value();
  delays.take();
  std::vector<double> all, slowest;
  for (int round = 0; round < std::atoi(argv[1]); round++) {
    // The former primary must first be in sync again.
    do std::this_thread::sleep_for(500ms);
    while (!groups.switchover("g", std::nullopt, 60s));
    const std::vector<double> taken = delays.take();
    all.insert(all.end(), taken.begin(), taken.end());
    slowest.push_back(*std::max_element(taken.begin(), taken.end()));
  }
  report("availability: promotion to the callback of a watch, 100 watchers, p50", "ms", median(all),
         "aim", 20, all.size());
  report("availability: promotion to the last of 100 callbacks, p50", "ms", median(slowest), "aim",
         20, slowest.size());
  std::_Exit(0);
}
