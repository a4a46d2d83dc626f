// Crashes the C++ host of the group guide, under a lease that outlasts the test.
// Usage: replica_guide_failover MEMBER
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <atomic>
#include <functional>
#include <new>
#include <string_view>
#include <utility>

#include "../c/check.h"

// What the servers' processes share.
struct Network {
  std::atomic<pid_t> primary{0}, last_writer{0};
  std::atomic<uint64_t> epoch{0};
};

// Its log is only an epoch, so a replica is never behind.
class Database {
 public:
  explicit Database(Network& network) : network_(network) {}

  bool is_resyncing() { return false; }
  bool is_empty() { return epoch_ == 0; }
  bool is_applying() { return false; }
  std::pair<uint64_t, uint64_t> end_of_log() { return {epoch_, epoch_}; }
  uint64_t applied_offset() { return epoch_; }
  uint64_t append(std::string_view, uint64_t epoch) { return epoch; }
  void detach() { upstream_ = 0; }
  void replicate_from(std::string_view, uint64_t, uint64_t) {
    upstream_ = network_.primary.load();
    epoch_ = network_.epoch.load();
  }
  void start_epoch(uint64_t epoch) {
    network_.epoch = epoch_ = epoch;
    network_.primary = getpid();
  }
  bool is_link_up() { return upstream_ != 0 && kill(upstream_, 0) == 0; }

  std::function<void(bool)> on_link_change;

 private:
  Network& network_;
  std::atomic<uint64_t> epoch_{0};
  std::atomic<pid_t> upstream_{0};
};

#include "snippet_0.inc"

static const char* const HOUR_MS = "3600000";

[[noreturn]] static void serve(const char* member, const char* name, Network& network) {
  prctl(PR_SET_PDEATHSIG, SIGKILL);
  Database db(network);
  const auto node =
      tenure::connect(member, {{"node_id", name}, {"session_ttl_ms", HOUR_MS}}).value();
  const auto replica = join(node, db);
  for (;; usleep(10000)) {
    db.on_link_change(db.is_link_up());
    const std::string_view reply = write(*replica, db, "record");
    if (reply == "acknowledged") network.last_writer = getpid();
  }
}

int main(int, char** argv) {
  void* memory =
      mmap(nullptr, sizeof(Network), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
  Network& network = *new (memory) Network;
  for (const char* name : {"a", "b", "c"}) {
    if (fork() == 0) serve(argv[1], name, network);
  }
  const auto node = tenure::connect(argv[1]).value();
  tenure::GroupOptions options;
  options.settings = {{"lease_ttl_ms", HOUR_MS}};
  WAIT_UNTIL(bool(node.groups().create("orders", {"a", "b", "c"}, options)));
  WAIT_UNTIL(network.last_writer != 0);
  WAIT_UNTIL(node.groups().status("orders").value().find("\"problems\":[]") != std::string::npos);

  const pid_t primary = network.last_writer;
  CHECK(kill(primary, SIGKILL) == 0 && waitpid(primary, nullptr, 0) == primary);
  WAIT_UNTIL(network.last_writer != primary);
}
