// One process with one or more servers of a minimal database, for scale.py.
//
// Usage: scale-host FILE PREFIX replica|shard SETTINGS SERVER...
//
// A log is one word in the shared FILE, and a primary copies its word to its running replicas, so
// callbacks and replication cost next to nothing. The main thread stands for the clients. Server N
// is in zone N % 3. The names of groups and servers start with PREFIX.
#include <fcntl.h>
#include <poll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <unistd.h>

#include <atomic>
#include <charconv>
#include <chrono>
#include <csignal>
#include <deque>
#include <tenure/shards.hpp>

namespace {

using tenure::Result;
using Word = std::atomic<uint64_t>;

constexpr int kZones = 3;
// The rest of a word covers three days of epochs, which follow the clock's microseconds.
constexpr int kEpochShift = 26;

// scale.py mirrors these layouts.
struct Log {
  Word server;
  // (epoch - first_epoch) << kEpochShift | offset << 1 | is_following, so that one operation checks
  // the role and appends.
  Word end;
  Word followed_epoch;
  Word replica_id;
};
struct Group {
  Word write_period_ns;
  Word acknowledged_ns;
  // The longest time between two acknowledgements since `File::disturbed_ns`.
  Word gap_ns;
  Word promotions;
  Word lost;
  Word acknowledged_offset;
  Word primary;
  Word first_epoch;
  Log logs[kZones];
};
enum ServerState : uint64_t { kStarting, kRunning, kFrozen, kDead };
struct File {
  Word group_count;
  Word disturbed_ns;
  Word tick_ms;
  Word servers[1024];
};

File* file;
Group* groups;
std::string prefix;

uint64_t now_ns() { return std::chrono::steady_clock::now().time_since_epoch().count(); }
uint64_t offset_of(uint64_t end) { return end % (1 << kEpochShift) >> 1; }
bool is_following(uint64_t end) { return end & 1; }
std::string server_name(uint64_t number) { return prefix + "s" + std::to_string(number); }

// One server's replica of one group.
struct Copy {
  Copy(uint64_t number, int zone)
      : number(number),
        name(prefix + "g" + std::to_string(number)),
        group(groups[number]),
        log(group.logs[zone]) {}

  uint64_t epoch_of(uint64_t end) const { return group.first_epoch + (end >> kEpochShift); }

  // Returns the end of the log, which no primary extends any more.
  uint64_t detach() {
    log.followed_epoch = 0;
    return log.end &= ~uint64_t{1};
  }

  const uint64_t number;
  const std::string name;
  Group& group;
  Log& log;
  std::optional<tenure::Replica> replica;
  std::optional<tenure::GateRef> gate;
  Word served_epoch{0};
  std::atomic<bool> is_waiting{false};
  uint64_t next_write_ns = 0;
  // The last replica ID and end that were confirmed for each zone.
  std::pair<uint64_t, uint64_t> confirmed[kZones] = {};
};

class Host : public tenure::ShardHost {
 public:
  explicit Host(uint64_t server) : by_number_(file->group_count) {
    for (uint64_t number = 0; number < file->group_count; number++) {
      if (groups[number].logs[server % kZones].server != server) continue;
      by_number_[number] = &copies.emplace_back(number, server % kZones);
      copies.back().detach();
    }
  }

  std::vector<tenure::ReplicationMode> modes() const override {
    return {tenure::ReplicationMode::Sync};
  }

  Result<tenure::Position> position(std::string_view name) override {
    const uint64_t end = name.empty() ? 0 : find(name).log.end.load();
    if (offset_of(end) == 0) return tenure::Position::empty();
    return tenure::Position::at(find(name).epoch_of(end), offset_of(end));
  }

  Result<void> follow(std::string_view name, const std::optional<tenure::Upstream>& primary,
                      uint64_t epoch) override {
    Copy& copy = find(name);
    copy.served_epoch = 0;
    copy.detach();
    if (!primary) return {};
    for (const Log& other : copy.group.logs) {
      if (primary->node == server_name(other.server)) copy.log.end = other.end | 1;
    }
    copy.log.replica_id = primary->replica_id;
    copy.log.followed_epoch = epoch;
    return {};
  }

  Result<void> promote(std::string_view name, uint64_t epoch) override {
    Copy& copy = find(name);
    Group& group = copy.group;
    if (copy.served_epoch == epoch) return {};
    const uint64_t offset = offset_of(copy.detach());
    if (group.acknowledged_offset > offset) {
      group.lost += group.acknowledged_offset.exchange(offset) - offset;
    }
    uint64_t none = 0;
    group.first_epoch.compare_exchange_strong(none, epoch);
    copy.log.end = (epoch - group.first_epoch) << kEpochShift | (offset + 1) << 1;
    copy.served_epoch = epoch;
    group.primary = copy.log.server.load();
    group.promotions++;
    return {};
  }

  // The groups own no shards, so nothing migrates.
  Result<void> copy_begin(const tenure::ShardCopy&) override { return {}; }
  Result<tenure::CopyProgress> copy_poll(const tenure::ShardCopy&) override {
    return tenure::CopyProgress{};
  }
  Result<void> copy_finish(const tenure::ShardCopy&, uint64_t) override { return {}; }
  Result<void> copy_end(const tenure::ShardCopy&, tenure::CopyOutcome) override { return {}; }
  Result<void> drop_shards(std::string_view, const std::vector<tenure::ShardRange>&) override {
    return {};
  }
  Result<void> drop_group(std::string_view) override { return {}; }

  // Writes and replicates. `is_disturbed` is true if a primary may have died since the last tick.
  void tick(uint64_t now, bool is_disturbed) {
    for (Copy& copy : copies) {
      if (const uint64_t epoch = copy.served_epoch) {
        const uint64_t period = copy.group.write_period_ns;
        const bool is_due = now >= copy.next_write_ns || copy.next_write_ns > now + period;
        if (period != 0 && is_due && !copy.is_waiting) write(copy, now, period);
        replicate(copy, epoch);
      } else if (is_disturbed && copy.log.followed_epoch != 0 &&
                 file->servers[copy.group.primary] == kDead) {
        (shards ? shards->report_link(copy.name, false) : copy.replica->report_link(false)).value();
      }
    }
  }

  std::deque<Copy> copies;
  std::optional<tenure::Shards> shards;

 private:
  Copy& find(std::string_view name) const {
    size_t number = 0;
    std::from_chars(name.data() + prefix.size() + 1, name.data() + name.size(), number);
    return *by_number_[number];
  }

  void write(Copy& copy, uint64_t now, uint64_t period) {
    if (!copy.gate) {
      const auto gate = shards->gate(copy.name);
      if (!gate) return;
      copy.gate = *gate;
    }
    tenure::Permit permit = copy.gate->enter();
    uint64_t end = copy.log.end;
    if (!permit || copy.epoch_of(end) != permit.epoch() || is_following(end)) return;
    if (!copy.log.end.compare_exchange_strong(end, end + 2)) return;
    const uint64_t offset = offset_of(end) + 1;
    copy.is_waiting = true;
    // Spreads the writes of the groups over the period.
    copy.next_write_ns = now + period - (now + copy.number * 7'919'000) % period;
    const auto done = [&copy, offset](tenure::Verdict verdict) {
      if (verdict == tenure::Verdict::Held) acknowledge(copy.group, offset);
      copy.is_waiting = false;
    };
    permit.finish_at_async(offset, std::chrono::seconds(30), done);
  }

  static void acknowledge(Group& group, uint64_t offset) {
    const uint64_t now = now_ns();
    const uint64_t last = std::max(group.acknowledged_ns.exchange(now), file->disturbed_ns.load());
    if (now > last + group.gap_ns) group.gap_ns = now - last;
    if (offset > group.acknowledged_offset) group.acknowledged_offset = offset;
  }

  void replicate(Copy& copy, uint64_t epoch) {
    const uint64_t end = copy.log.end;
    if (copy.epoch_of(end) != epoch || is_following(end)) return;
    // A confirmation may precede the opening of the gate, so repeat it until a write has ended.
    const bool must_repeat = copy.is_waiting || copy.group.acknowledged_offset == 0;
    for (int zone = 0; zone < kZones; zone++) {
      Log& other = copy.group.logs[zone];
      uint64_t theirs = other.end;
      if (!is_following(theirs) || other.followed_epoch != epoch) continue;
      if (file->servers[other.server] != kRunning) continue;
      if (theirs != (end | 1) && !other.end.compare_exchange_strong(theirs, end | 1)) continue;
      const uint64_t id = other.replica_id;
      if (std::exchange(copy.confirmed[zone], {id, end}) == std::pair{id, end} && !must_repeat) {
        continue;
      }
      const tenure::LogPosition position{epoch, offset_of(end)};
      shards ? shards->confirmed(copy.name, id, position) : copy.replica->confirmed(id, position);
    }
  }

  std::vector<Copy*> by_number_;
};

void start_shards(const tenure::Node& node, const std::shared_ptr<Host>& host, uint64_t server) {
  tenure::ShardOptions options;
  options.address = server_name(server);
  options.labels = {{"zone", std::to_string(server % kZones)}};
  options.max_groups = 65'536;
  host->shards.emplace(tenure::Shards::open(node, host, options).value()).start().value();
}

void start_replicas(const tenure::Node& node, const std::shared_ptr<Host>& host, uint64_t server) {
  tenure::ReplicaOptions options;
  options.address = server_name(server);
  options.labels = {{"zone", std::to_string(server % kZones)}};
  for (Copy& copy : host->copies) {
    copy.replica.emplace(tenure::Replica::open(node, copy.name, host, options).value());
    copy.gate = copy.replica->gate();
  }
  for (Copy& copy : host->copies) copy.replica->start().value();
  for (Copy& copy : host->copies) copy.replica->wait_registered(std::chrono::seconds(60)).value();
}

}  // namespace

int main(int argc, char** argv) {
  if (argc < 6) return 64;
  prctl(PR_SET_PDEATHSIG, SIGKILL);
  const int fd = open(argv[1], O_RDWR);
  const off_t size = lseek(fd, 0, SEEK_END);
  file = static_cast<File*>(mmap(nullptr, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0));
  groups = reinterpret_cast<Group*>(file + 1);
  prefix = argv[2];
  const auto start = argv[3] == std::string_view("shard") ? start_shards : start_replicas;
  std::vector<tenure::Node> nodes;
  std::vector<std::shared_ptr<Host>> hosts;
  for (int i = 5; i < argc; i++) {
    const uint64_t server = std::stoull(argv[i]);
    const std::string settings = argv[4] + ("\nnode_id=" + server_name(server));
    nodes.push_back(tenure::Node::open({}, settings).value());
    hosts.push_back(std::make_shared<Host>(server));
    start(nodes.back(), hosts.back(), server);
    file->servers[server] = kRunning;
  }
  pollfd input{STDIN_FILENO, POLLIN, 0};
  uint64_t disturbed_ns = file->disturbed_ns;
  while (poll(&input, 1, static_cast<int>(file->tick_ms)) <= 0) {
    const uint64_t latest_ns = file->disturbed_ns;
    for (const auto& host : hosts) host->tick(now_ns(), latest_ns != disturbed_ns);
    disturbed_ns = latest_ns;
  }
  std::_Exit(0);
}
