// One node with replicas of a minimal database, for the availability and fleet benchmarks.
//
// Usage: group-host FILE ZONE TICK_MS SETTINGS NUMBER:MODE:LAG_MS...
//
// The node has the replica of each listed group in ZONE (0, 1 or 2), and runs until its standard
// input is closed. A log is only a position, and replicates through the shared FILE, so that two
// cores can carry thousands of replicas. Each primary attempts one write per tick. The process
// occupies another BALLAST_MB of memory if that environment variable is set.
#include <fcntl.h>
#include <poll.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <mutex>
#include <tenure/replica.hpp>

namespace {

using Clock = std::chrono::steady_clock;
using std::chrono::milliseconds;
using tenure::ReplicationMode;
using tenure::Result;

constexpr milliseconds kWriteTimeout{5'000};

// A position that fits into one atomic word. An epoch needs 64 bits, so this has only its distance
// from the group's first one. Epochs follow the clock's microseconds, so that lasts for three days.
constexpr int kEpochBits = 38;
struct End {
  uint64_t epoch_distance : kEpochBits, offset : 64 - kEpochBits;
};

struct Log {
  std::atomic<End> end;
  std::atomic<uint64_t> serving_epoch, following_epoch, replica_id;
};

// A fault that leaves the process running. `Fault` in deployment.py mirrors it.
enum class Fault : uint64_t { None, HungDisk, UnreachablePort };

// The state of a group in FILE. `Counters` in deployment.py mirrors the fields before `logs`.
struct alignas(256) Group {
  std::atomic<uint64_t> primary_zone, promotions, rejected, lost;
  std::atomic<uint64_t> disturbed_ns, resumed_ns, has_primary_exited, faulty_zone;
  std::atomic<Fault> fault;
  Log logs[3];
  std::atomic<uint32_t> acknowledged_offset;
  std::atomic<uint64_t> first_epoch;
};
static_assert(sizeof(Group) == 256 && std::atomic<End>::is_always_lock_free);

uint64_t now_ns() { return std::chrono::nanoseconds(Clock::now().time_since_epoch()).count(); }

class Host : public tenure::ReplicaHost {
 public:
  Host(Group& group, unsigned zone, ReplicationMode mode, milliseconds lag)
      : group_(group), log_(group.logs[zone]), zone_(zone), mode_(mode), lag_(lag) {
    detach();
  }

  std::vector<ReplicationMode> modes() const override { return {mode_}; }

  Result<tenure::Position> position(std::string_view) override {
    const End end = log_.end;
    if (end.offset == 0) return tenure::Position::empty();
    return tenure::Position::at(epoch_of(end), end.offset);
  }

  Result<void> follow(std::string_view, const std::optional<tenure::Upstream>& primary,
                      uint64_t epoch) override {
    const std::lock_guard lock(mutex_);
    detach();
    if (primary) {
      // Discard the records that a failover has lost, so that offsets stay comparable.
      log_.end = group_.logs[group_.primary_zone].end.load();
      log_.replica_id = primary->replica_id;
      log_.following_epoch = epoch;
    }
    return {};
  }

  Result<void> promote(std::string_view, uint64_t epoch) override {
    uint64_t none = 0;
    group_.first_epoch.compare_exchange_strong(none, epoch);
    if ((epoch - group_.first_epoch) >> kEpochBits) {
      return tenure::Error(tenure::Status::Io, "the epoch is too far from the group's first one");
    }
    const std::lock_guard lock(mutex_);
    if (log_.serving_epoch == epoch) return {};
    detach();
    const uint32_t offset = log_.end.load().offset;
    if (group_.acknowledged_offset > offset) {
      group_.lost += group_.acknowledged_offset.exchange(offset) - offset;
    }
    append(epoch);
    log_.serving_epoch = epoch;
    group_.primary_zone = zone_;
    group_.has_primary_exited = false;
    group_.promotions++;
    return {};
  }

  void tick(const tenure::Replica& replica) {
    const std::lock_guard lock(mutex_);
    const bool is_cut_off = primary_has(Fault::UnreachablePort);
    if (log_.following_epoch != 0 && !is_cut_off) replicate();
    if (log_.following_epoch != 0 &&
        (is_cut_off || (group_.has_primary_exited && in_flight_.empty()))) {
      static_cast<void>(replica.report_link(false));
    }
    if (log_.serving_epoch != 0 && mode_ == ReplicationMode::Sync) confirm(replica);
    // Like a client, keep trying the latest primary even while it is detached.
    if (group_.primary_zone == zone_) write(replica);
  }

 private:
  uint64_t epoch_of(End end) const { return group_.first_epoch + end.epoch_distance; }

  bool primary_has(Fault fault) const {
    return group_.fault == fault && group_.faulty_zone == group_.primary_zone;
  }

  void detach() {
    log_.serving_epoch = 0;
    log_.following_epoch = 0;
    in_flight_.clear();
  }

  uint32_t append(uint64_t epoch) {
    const End end{epoch - group_.first_epoch, uint64_t{log_.end.load().offset} + 1};
    log_.end = end;
    return end.offset;
  }

  void replicate() {
    const Log& primary = group_.logs[group_.primary_zone];
    const End end = primary.end;
    if (primary.serving_epoch != log_.following_epoch) return;
    const Clock::time_point now = Clock::now();
    in_flight_.emplace_back(now + lag_, end);
    while (!in_flight_.empty() && in_flight_.front().first <= now) {
      log_.end = in_flight_.front().second;
      in_flight_.pop_front();
    }
  }

  void confirm(const tenure::Replica& replica) const {
    for (const Log& other : group_.logs) {
      if (other.following_epoch != log_.serving_epoch) continue;
      const End end = other.end;
      replica.confirmed(other.replica_id, {epoch_of(end), end.offset});
    }
  }

  void write(const tenure::Replica& replica) {
    const uint64_t began_ns = now_ns();
    if (primary_has(Fault::UnreachablePort)) return reject();
    tenure::Permit permit = replica.gate().enter();
    // Behind a stuck write, a request gives up with its permit.
    if (!permit || stuck_write_) return reject();
    if (primary_has(Fault::HungDisk)) {
      stuck_write_.emplace(std::move(permit));
      return reject();
    }
    const uint32_t offset = append(permit.epoch());
    permit.finish_at_async(offset, kWriteTimeout, [=, this](tenure::Verdict verdict) {
      if (verdict != tenure::Verdict::Held) return reject();
      group_.acknowledged_offset = std::max(offset, group_.acknowledged_offset.load());
      const uint64_t disturbed_ns = group_.disturbed_ns;
      if (group_.resumed_ns <= disturbed_ns && disturbed_ns < began_ns) {
        group_.resumed_ns = now_ns();
      }
    });
  }

  void reject() {
    group_.rejected++;
    group_.disturbed_ns = now_ns();
  }

  Group& group_;
  Log& log_;
  const unsigned zone_;
  const ReplicationMode mode_;
  const milliseconds lag_;
  std::mutex mutex_;
  std::optional<tenure::Permit> stuck_write_;
  // The primary's positions, each with the time at which it reaches this replica.
  std::deque<std::pair<Clock::time_point, End>> in_flight_;
};

[[noreturn]] void usage() {
  std::fputs("usage: group-host FILE ZONE TICK_MS SETTINGS NUMBER:MODE:LAG_MS...\n", stderr);
  std::exit(64);
}

Group* map_groups(const char* path) {
  const int file = open(path, O_RDWR);
  void* const memory =
      mmap(nullptr, lseek(file, 0, SEEK_END), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (memory == MAP_FAILED) {
    std::fprintf(stderr, "group-host: cannot map %s\n", path);
    std::exit(1);
  }
  close(file);
  return static_cast<Group*>(memory);
}

void occupy(size_t bytes) {
  void* const memory =
      mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (memory == MAP_FAILED) std::abort();
  // Databases such as Redis turn huge pages off, which makes their exit slower.
  madvise(memory, bytes, MADV_NOHUGEPAGE);
  std::fill_n(static_cast<char*>(memory), bytes, 1);
}

void print_log(tenure::LogLevel, std::string_view, std::string_view message) {
  std::fprintf(stderr, "%.3f %s\n", now_ns() / 1e9, std::string(message).c_str());
}

}  // namespace

int main(int argc, char** argv) {
  if (argc < 6) usage();
  Group* const groups = map_groups(argv[1]);
  const unsigned zone = std::stoul(argv[2]);
  const int tick_ms = std::stoi(argv[3]);
  if (const char* const megabytes = std::getenv("BALLAST_MB")) occupy(std::stoul(megabytes) << 20);
  tenure::set_log(tenure::LogLevel::Info, &print_log).value();
  const tenure::Node node = tenure::Node::open({}, argv[4]).value();

  tenure::ReplicaOptions options;
  options.address = "process-" + std::to_string(getpid());
  options.labels = {{"zone", argv[2]}};
  std::vector<std::pair<std::shared_ptr<Host>, tenure::Replica>> replicas;
  for (int i = 5; i < argc; i++) {
    unsigned number, lag_ms;
    char mode_name[6];
    if (std::sscanf(argv[i], "%u:%5[a-z]:%u", &number, mode_name, &lag_ms) != 3) usage();
    const bool is_sync = std::string_view(mode_name) == "sync";
    const ReplicationMode mode = is_sync ? ReplicationMode::Sync : ReplicationMode::Async;
    const auto host = std::make_shared<Host>(groups[number], zone, mode, milliseconds(lag_ms));
    const std::string name = "g" + std::to_string(number);
    replicas.emplace_back(host, tenure::Replica::open(node, name, host, options).value());
  }
  for (auto& [host, replica] : replicas) replica.start().value();

  pollfd input{STDIN_FILENO, POLLIN, 0};
  while (poll(&input, 1, tick_ms) <= 0) {
    for (auto& [host, replica] : replicas) host->tick(replica);
  }
  // The benchmark has gone, and its cluster with it, so a graceful close would only time out.
  std::_Exit(0);
}
