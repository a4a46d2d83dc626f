#include "sharding.hpp"

#include <algorithm>
#include <map>

#include "json.hpp"
#include "log.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

constexpr std::chrono::seconds kClose{5};
// Longest wait for the end of what this server did for its group.
constexpr std::chrono::seconds kIdle{5};
// Time for which a replica relies on having been in sync.
constexpr std::chrono::milliseconds kInSync{50};

// Converts the outcome of an internal write to a callback result.
tenure::Result<void> status_of(const WriteOutcome& outcome) {
  if (outcome.good()) return {};
  return tenure::Error(outcome.kind == WriteOutcome::Kind::kFailed ? tenure::Status::Io
                                                                   : tenure::Status::Unavailable,
                       outcome.detail);
}

std::vector<SlotRange> slots_of(const std::vector<tenure::ShardRange>& runs) {
  std::vector<SlotRange> slots;
  for (const tenure::ShardRange& run : runs)
    slots.emplace_back(static_cast<int>(run.first), static_cast<int>(run.last));
  return slots;
}

bool parse_address(std::string_view address, std::string& host, uint16_t& port) {
  const size_t colon = address.rfind(':');
  uint64_t number = 0;
  if (colon == std::string_view::npos || colon == 0 ||
      !parse_uint(address.substr(colon + 1), number) || number == 0 || number > 65535)
    return false;
  host = address.substr(0, colon);
  port = static_cast<uint16_t>(number);
  return true;
}

SlotRange slots_of(const Json& range) {
  return {static_cast<int>(range["first"].number()), static_cast<int>(range["last"].number())};
}

// Returns the node to which clients go with the slots of a group. Without a leader that answers
// this is a member that may become one: requests wait there. Clients want all slots to be
// somewhere.
std::string master_of(const Json& group) {
  if (!group["primary"].is_null()) return group["primary"].text();
  std::string any;
  for (const Json& member : group["replicas"].items()) {
    const bool answers = member["alive"].flag() && !member["unreachable"].flag();
    if (answers && member["in_sync"].flag()) return member["node"].text();
    if (any.empty()) any = member["node"].text();
  }
  return any;
}

// Applies the setting shards-options. Returns false for an option that it cannot apply.
bool apply_options(const Json& given, tenure::ShardOptions& options, std::string& error) {
  const std::map<std::string, uint64_t*> numbers = {
      {"lease_ttl_ms", &options.lease_ttl_ms},    {"lag_ms", &options.lag_ms},
      {"lag_bytes", &options.lag_bytes},           {"lead_ms", &options.lead_ms},
      {"pause_ms", &options.pause_ms},             {"pause_max_ms", &options.pause_max_ms},
      {"abort_after_ms", &options.abort_after_ms}, {"unreachable_ms", &options.unreachable_ms},
      {"balance_ms", &options.balance_ms},         {"replace_after_ms", &options.replace_after_ms}};
  for (const auto& [name, value] : given.members()) {
    const auto number = numbers.find(name);
    if (name == "labels") {
      for (const auto& [key, label] : value.members())
        options.labels.emplace_back(key, label.text());
    } else if (number != numbers.end() && value.text() == std::to_string(value.number())) {
      *number->second = value.number();
    } else {
      error = "shards-options: unknown option or invalid value: " + name;
      return false;
    }
  }
  return true;
}

}  // namespace

bool Sharding::open(std::string& error) {
  const Config& config = server_.config();
  std::string address = config.text("shards-address");
  if (address.empty()) address = config.text("bind") + ":" + std::to_string(server_.port());
  // Drop an unresponsive replica from the in-sync set before the writes waiting for it time out.
  const long lag_ms = std::max(1L, config.number("replica-ack-timeout-ms") / 2);
  const std::string kept = server_.storage().group();
  tenure::ShardOptions options;
  options.address = address;
  options.max_groups = 1;
  options.lag_ms = static_cast<uint64_t>(lag_ms);
  if (!kept.empty()) options.groups = {kept};
  if (!apply_options(Json::parse(config.text("shards-options")), options, error)) return false;
  // The library may call this object before open() returns. Those calls wait for the lock.
  std::lock_guard<std::mutex> role(role_mutex_);
  tenure::Result<tenure::Shards> shards =
      tenure::Shards::open(server_.gate().node(), this, options);
  if (!shards) {
    error = "shards: " + std::string(shards.error().message());
    return false;
  }
  shards_.emplace(std::move(*shards));
  routes_ = shards_->routes();
  return true;
}

void Sharding::close() {
  if (!shards_) return;
  const tenure::Result<void> closed = shards_->close(kClose);
  if (!closed) log_line(LogLevel::kWarning, "shards: " + std::string(closed.error().message()));
  mover_.stop();
}

// -- Requests -------------------------------------------------------------------------------------

bool Sharding::may_read(int slot, bool from_replica, uint64_t& word) const {
  const int reason = tenure_route_check(routes_, static_cast<uint32_t>(slot), &word);
  if (reason == TENURE_REASON_NONE || !from_replica) return reason == TENURE_REASON_NONE;
  // A gate-level reason means that this group owns the slot but another server is its primary. The
  // replicated log may be ahead of the routing table, so a migrated slot's data may already have
  // been deleted.
  return reason < TENURE_REASON_AWAY && server_.gate().role() == Role::kReplica &&
         server_.replica().link_up() && in_sync() && !mover_.dropped(slot);
}

bool Sharding::in_sync() const {
  std::lock_guard<std::mutex> guard(in_sync_mutex_);
  const auto now = std::chrono::steady_clock::now();
  if (now < ask_again_) return in_sync_;
  ask_again_ = now + kInSync;
  in_sync_ = false;
  const std::string mine = group();
  const tenure::Result<std::string> groups = shards_->groups();
  if (!groups) return false;
  for (const Json& group : Json::parse(*groups).items()) {
    if (group["name"].text() != mine) continue;
    for (const Json& member : group["replicas"].items()) {
      if (member["node"].text() == server_.gate().node_id()) in_sync_ = member["in_sync"].flag();
    }
  }
  return in_sync_;
}

bool Sharding::knows_table() const {
  uint64_t word = 0;
  return tenure_route_check(routes_, 0, &word) != TENURE_REASON_UNKNOWN_SHARD;
}

SlotLeader Sharding::leader_of(int slot) {
  SlotLeader leader;
  if (!knows_table()) return leader;
  const tenure::Result<std::string> answer =
      shards_->route(static_cast<uint32_t>(slot));
  if (!answer) return leader;
  const Json route = Json::parse(*answer);
  if (route["primary"].text() == server_.gate().node_id()) return leader;
  leader.address = route["address"].text();
  leader.moving_here = mover_.receives(route["migration"].number());
  return leader;
}

std::vector<SlotRange> Sharding::slots() const {
  std::vector<SlotRange> slots;
  const std::string mine = group();
  const tenure::Result<std::string> answer = shards_->ranges();
  if (!answer || mine.empty()) return slots;
  for (const Json& range : Json::parse(*answer).items()) {
    if (range["group"].text() == mine) slots.push_back(slots_of(range));
  }
  return slots;
}

Topology Sharding::topology() const {
  Topology topology;
  topology.my_id = cluster_id(server_.gate().node_id());
  const tenure::Result<std::string> nodes = shards_->nodes();
  const tenure::Result<std::string> groups = shards_->groups();
  const tenure::Result<std::string> ranges = shards_->ranges();
  if (!nodes || !groups || !ranges) return topology;
  std::map<std::string, size_t> places;
  for (const Json& node : Json::parse(*nodes).items()) {
    ClusterNode found;
    if (!parse_address(node["address"].text(), found.host, found.port)) continue;
    found.id = cluster_id(node["name"].text());
    found.master = true;  // and a replica if it is a member of a group that another one leads
    places[node["name"].text()] = topology.nodes.size();
    topology.nodes.push_back(std::move(found));
  }
  std::map<std::string, size_t> masters;  // by group
  for (const Json& group : Json::parse(*groups).items()) {
    const auto master = places.find(master_of(group));
    if (master == places.end()) continue;
    masters[group["name"].text()] = master->second;
    topology.version = std::max(topology.version, static_cast<int64_t>(group["epoch"].number()));
    for (const Json& member : group["replicas"].items()) {
      const auto place = places.find(member["node"].text());
      // A member that is not in sync answers no reads: clients see a node without slots.
      if (place == places.end() || place == master || !member["in_sync"].flag()) continue;
      topology.nodes[place->second].master = false;
      topology.nodes[place->second].master_id = topology.nodes[master->second].id;
    }
  }
  for (const Json& range : Json::parse(*ranges).items()) {
    const auto master = masters.find(range["group"].text());
    if (master != masters.end()) topology.nodes[master->second].slots.push_back(slots_of(range));
  }
  return topology;
}

std::string Sharding::describe() {
  const std::string mine = group();
  const tenure::Result<tenure::GateRef> gate = shards_->gate(mine);
  std::string text = "group:" + mine + "\r\nleads:" + (gate && gate->check() ? "1" : "0") +
                     "\r\n" + mover_.describe();
  if (!knows_table()) return text;
  const tenure::Result<std::string> answer = shards_->migrations();
  if (!answer) return text;
  const Json moves = Json::parse(*answer);
  uint64_t done = 0;
  uint64_t longest_us = 0;
  for (const Json& move : moves["ended"].items()) {
    done += move["end"].text() == "done" ? 1 : 0;
    longest_us = std::max(longest_us, move["pause_us"].number());
  }
  const size_t ended = moves["ended"].items().size();
  return text + "moves_open:" + std::to_string(moves["open"].items().size()) +
         "\r\nmoves_done:" + std::to_string(done) +
         "\r\nmoves_aborted:" + std::to_string(ended - done) +
         "\r\nmoves_longest_pause_us:" + std::to_string(longest_us) + "\r\n";
}

// -- Internal writes ------------------------------------------------------------------------------

std::string Sharding::group() const {
  std::lock_guard<std::mutex> guard(mutex_);
  return group_;
}

PermittedWrites Sharding::own_writes() const {
  const tenure::Result<tenure::GateRef> gate = shards_->gate(group());
  return PermittedWrites(server_.storage(), WriteClass::kDeferrable,
                         gate
                             ? Admission(gate->enter(tenure::WriteClass::Deferrable), true, nullptr)
                             : Admission("no_group"));
}

bool Sharding::confirmed(uint64_t position, std::chrono::milliseconds timeout) {
  const std::string mine = group();
  const Feeders::Members members = [&]() -> std::optional<std::vector<std::string>> {
    tenure::Result<std::vector<std::string>> needed = shards_->acks(mine);
    if (!needed) return std::nullopt;
    return std::move(*needed);
  };
  return server_.feeders().wait_for(members, position, timeout);
}

std::string Sharding::objection(uint64_t move, uint64_t epoch,
                                const std::vector<SlotRange>& slots) const {
  const tenure::Result<void> allowed = shards_->may_copy(move, epoch);
  if (!allowed) return std::string(allowed.error().message());
  for (const auto& [first, last] : slots) {
    for (int slot = first; slot <= last; ++slot) {
      uint64_t word = 0;
      if (tenure_route_check(routes_, static_cast<uint32_t>(slot), &word) != TENURE_REASON_AWAY)
        return "slot " + std::to_string(slot) + " is this group's";
    }
  }
  return "";
}

// -- ShardHost callbacks --------------------------------------------------------------------------

tenure::Result<void> Sharding::observe(std::string_view group, uint64_t epoch) {
  const std::string owner = server_.storage().group();
  if (!owner.empty() && owner != group)
    return tenure::Error(tenure::Status::Unavailable,
                         "the data of group " + owner + " have to be dropped first");
  std::lock_guard<std::mutex> guard(mutex_);
  if (group_ == group && epoch < epoch_)
    return tenure::Error(tenure::Status::Fenced, "epoch " + std::to_string(epoch) +
                                                     " is behind epoch " + std::to_string(epoch_) +
                                                     " of the group");
  group_ = group;
  epoch_ = epoch;
  return {};
}

tenure::Result<void> Sharding::follow(std::string_view group, std::string_view leader,
                                std::string_view address, uint64_t epoch) {
  std::lock_guard<std::mutex> role(role_mutex_);
  std::string host;
  uint16_t port = 0;
  if (!parse_address(address, host, port))
    return tenure::Error(tenure::Status::Unavailable,
                         "the address of " + std::string(leader) + " is not known");
  const tenure::Result<void> status = observe(group, epoch);
  if (status) server_.set_replica_of(host, port);
  return status;
}

tenure::Result<void> Sharding::look_for_data(std::string_view group) const {
  const LogPosition ours = server_.storage().position();
  const tenure::Result<std::string> nodes = shards_->nodes();
  if (!nodes) return tenure::Error(tenure::Status::Timeout, std::string(nodes.error().message()));
  for (const Json& node : Json::parse(*nodes).items()) {
    const std::string& name = node["name"].text();
    const std::vector<Json>& groups = node["groups"].items();
    const bool is_member = std::any_of(groups.begin(), groups.end(),
                                       [group](const Json& of) { return of.text() == group; });
    if (!is_member || !node["alive"].flag() || name == server_.gate().node_id()) continue;
    std::string host;
    uint16_t port = 0;
    LogPosition theirs;
    if (!parse_address(node["address"].text(), host, port) || !ask_position(host, port, theirs))
      return tenure::Error(tenure::Status::Timeout, name + " does not say whether it has data");
    if (!ours.behind(theirs)) continue;
    log_line(LogLevel::kWarning, "does not lead: " + name + " has data, and this server has none");
    return tenure::Error(tenure::Status::Unavailable, name + " has data, and this server has none");
  }
  return {};
}

tenure::Result<void> Sharding::lead(std::string_view group, uint64_t epoch,
                              std::chrono::milliseconds timeout) {
  std::lock_guard<std::mutex> role(role_mutex_);
  if (tenure::Result<void> status = observe(group, epoch); !status) return status;
  if (led_ != epoch) {
    if (server_.gate().role() == Role::kReplica) {
      server_.replica().follow("", 0);
      if (!server_.replica().wait_idle(timeout))
        return tenure::Error(tenure::Status::Timeout,
                             "a batch of the former leader is being applied");
    }
    if (server_.storage().group().empty()) {
      if (tenure::Result<void> status = look_for_data(group); !status) return status;
    }
    server_.set_replica_of("", 0);
    // This batch makes the log differ from that of a former leader which goes on alone.
    const WriteOutcome outcome = server_.storage().take_over(epoch, std::string(group));
    if (!outcome.good()) return status_of(outcome);
    led_ = epoch;
  }
  if (confirmed(server_.storage().sequence(), timeout)) return {};
  return tenure::Error(tenure::Status::Timeout, "not all members have confirmed the log");
}

tenure::Result<void> Sharding::position(std::string_view, uint64_t& out) {
  out = server_.storage().sequence();
  return {};
}

tenure::Result<void> Sharding::acked(std::string_view, std::string_view node, uint64_t& out) {
  out = server_.feeders().acked(node);
  return {};
}

tenure::Result<void> Sharding::copy_begin(const tenure::ShardCopy& copy) {
  std::string host;
  uint16_t port = 0;
  if (!parse_address(copy.address, host, port))
    return tenure::Error(tenure::Status::Unavailable, "the target's address is not known");
  if (mover_.begin(copy, host, port)) return {};
  return tenure::Error(tenure::Status::Unavailable, "this server does not lead the source");
}

tenure::Result<void> Sharding::copy_poll(const tenure::ShardCopy& copy, tenure::CopyProgress& out) {
  const std::shared_ptr<SlotSender> sender = mover_.find(copy);
  if (!sender) return tenure::Error(tenure::Status::Unavailable, "the copy has not begun");
  sender->resume();
  out = sender->progress();
  return {};
}

tenure::Result<void> Sharding::copy_finish(const tenure::ShardCopy& copy, uint64_t position,
                                     std::chrono::milliseconds timeout) {
  const std::shared_ptr<SlotSender> sender = mover_.find(copy);
  if (!sender) return tenure::Error(tenure::Status::Unavailable, "the copy has not begun");
  if (sender->finish(position, timeout)) return {};
  return tenure::Error(tenure::Status::Timeout, "the target has not confirmed the last writes");
}

tenure::Result<void> Sharding::copy_cancel(const tenure::ShardCopy& copy) {
  mover_.cancel(copy);
  return {};
}

tenure::Result<void> Sharding::unpark(const std::vector<tenure::ShardRange>&) {
  server_.unpark();
  return {};
}

tenure::Result<void> Sharding::drop_shards(std::string_view group,
                                     const std::vector<tenure::ShardRange>& runs, uint64_t upto) {
  if (group != this->group())
    return tenure::Error(tenure::Status::Unavailable, "the group has no data here");
  return status_of(mover_.drop(slots_of(runs), upto));
}

tenure::Result<void> Sharding::drop_group(std::string_view group) {
  std::lock_guard<std::mutex> role(role_mutex_);
  if (server_.storage().group() != group && this->group() != group) return {};
  if (!server_.stand_by(kIdle))
    return tenure::Error(tenure::Status::Timeout, "a batch of the group's leader is being applied");
  {
    std::lock_guard<std::mutex> guard(mutex_);
    group_.clear();
    epoch_ = led_ = 0;
  }
  // This replica was removed before it received any of the group's data.
  if (server_.storage().group() != group) return {};
  std::string error;
  if (!server_.storage().clear(error)) return tenure::Error(tenure::Status::Io, error);
  return {};
}

}  // namespace kvgate
