#include "sharding.hpp"

#include <algorithm>
#include <map>

#include "json.hpp"
#include "log.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

constexpr std::chrono::seconds kCloseTimeout{5};
// Timeout for replication to stop before a group is dropped.
constexpr std::chrono::seconds kIdleTimeout{5};
// How long a replica caches its in-sync status.
constexpr std::chrono::milliseconds kInSyncCacheTtl{50};

// Converts the outcome of an internal write to a callback result.
tenure::Result<void> status_of(const WriteOutcome& outcome) {
  if (outcome.ok()) return {};
  return tenure::Error(outcome.kind == WriteOutcome::Kind::kFailed ? tenure::Status::Io
                                                                   : tenure::Status::Unavailable,
                       outcome.detail);
}

std::vector<SlotRange> slots_of(const std::vector<tenure::ShardRange>& ranges) {
  std::vector<SlotRange> slots;
  for (const tenure::ShardRange& range : ranges)
    slots.emplace_back(static_cast<int>(range.first), static_cast<int>(range.last));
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

// Returns the node to advertise for a group's slots. Clients require full slot coverage, so without
// a reachable primary this is a replica that may be promoted. Requests are parked there.
std::string advertised_node(const Json& group) {
  if (!group["primary"].is_null()) return group["primary"].text();
  std::string any;
  for (const Json& replica : group["replicas"].items()) {
    const bool healthy = replica["alive"].flag() && !replica["unreachable"].flag();
    if (healthy && replica["in_sync"].flag()) return replica["node"].text();
    if (any.empty()) any = replica["node"].text();
  }
  return any;
}

// Applies the setting shards-options. Returns false for an option that it cannot apply.
bool apply_options(const Json& document, tenure::ShardOptions& options, std::string& error) {
  const std::map<std::string, uint64_t*> numbers = {
      {"lease_ttl_ms", &options.lease_ttl_ms},    {"lag_ms", &options.lag_ms},
      {"lag_bytes", &options.lag_bytes},           {"lead_ms", &options.lead_ms},
      {"pause_ms", &options.pause_ms},             {"pause_max_ms", &options.pause_max_ms},
      {"abort_after_ms", &options.abort_after_ms}, {"unreachable_ms", &options.unreachable_ms},
      {"balance_ms", &options.balance_ms},         {"replace_after_ms", &options.replace_after_ms}};
  for (const auto& [name, value] : document.members()) {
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
  const std::string stored_group = server_.storage().group();
  tenure::ShardOptions options;
  options.address = address;
  options.max_groups = 1;
  options.lag_ms = static_cast<uint64_t>(lag_ms);
  if (!stored_group.empty()) options.groups = {stored_group};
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
  const tenure::Result<void> closed = shards_->close(kCloseTimeout);
  if (!closed) log_line(LogLevel::kWarning, "shards: " + std::string(closed.error().message()));
  migrator_.stop();
}

// -- Requests -------------------------------------------------------------------------------------

bool Sharding::may_read(int slot, bool from_replica, uint64_t& word) const {
  const int reason = tenure_route_check(routes_, static_cast<uint32_t>(slot), &word);
  if (reason == TENURE_REASON_NONE || !from_replica) return reason == TENURE_REASON_NONE;
  // A gate-level reason means that this group owns the slot but another server is its primary. The
  // replicated log may be ahead of the routing table, so a migrated slot's data may already have
  // been deleted.
  return reason < TENURE_REASON_AWAY && server_.gate().role() == Role::kReplica &&
         server_.replica().link_up() && in_sync() && !migrator_.dropped(slot);
}

bool Sharding::in_sync() const {
  std::lock_guard<std::mutex> guard(in_sync_mutex_);
  const auto now = std::chrono::steady_clock::now();
  if (now < in_sync_expiry_) return in_sync_;
  in_sync_expiry_ = now + kInSyncCacheTtl;
  in_sync_ = false;
  const std::string my_group = group();
  const tenure::Result<std::string> groups = shards_->groups();
  if (!groups) return false;
  for (const Json& group : Json::parse(*groups).items()) {
    if (group["name"].text() != my_group) continue;
    for (const Json& replica : group["replicas"].items()) {
      if (replica["node"].text() == server_.gate().node_id()) in_sync_ = replica["in_sync"].flag();
    }
  }
  return in_sync_;
}

bool Sharding::has_routing_table() const {
  uint64_t word = 0;
  return tenure_route_check(routes_, 0, &word) != TENURE_REASON_UNKNOWN_SHARD;
}

SlotPrimary Sharding::primary_of(int slot) {
  SlotPrimary primary;
  if (!has_routing_table()) return primary;
  const tenure::Result<std::string> json =
      shards_->route(static_cast<uint32_t>(slot));
  if (!json) return primary;
  const Json route = Json::parse(*json);
  if (route["primary"].text() == server_.gate().node_id()) return primary;
  primary.address = route["address"].text();
  primary.migrating_here = migrator_.receives(route["migration"].number());
  return primary;
}

std::vector<SlotRange> Sharding::slots() const {
  std::vector<SlotRange> slots;
  const std::string my_group = group();
  const tenure::Result<std::string> json = shards_->ranges();
  if (!json || my_group.empty()) return slots;
  for (const Json& range : Json::parse(*json).items()) {
    if (range["group"].text() == my_group) slots.push_back(slots_of(range));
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
  std::map<std::string, size_t> node_index;
  for (const Json& node : Json::parse(*nodes).items()) {
    ClusterNode found;
    if (!parse_address(node["address"].text(), found.host, found.port)) continue;
    found.id = cluster_id(node["name"].text());
    found.primary = true;  // reset below for in-sync replicas
    node_index[node["name"].text()] = topology.nodes.size();
    topology.nodes.push_back(std::move(found));
  }
  std::map<std::string, size_t> primaries;  // by group
  for (const Json& group : Json::parse(*groups).items()) {
    const auto primary = node_index.find(advertised_node(group));
    if (primary == node_index.end()) continue;
    primaries[group["name"].text()] = primary->second;
    topology.version = std::max(topology.version, static_cast<int64_t>(group["epoch"].number()));
    for (const Json& replica : group["replicas"].items()) {
      const auto entry = node_index.find(replica["node"].text());
      // An out-of-sync replica serves no reads, so clients see it as a node without slots.
      if (entry == node_index.end() || entry == primary || !replica["in_sync"].flag()) continue;
      topology.nodes[entry->second].primary = false;
      topology.nodes[entry->second].primary_id = topology.nodes[primary->second].id;
    }
  }
  for (const Json& range : Json::parse(*ranges).items()) {
    const auto primary = primaries.find(range["group"].text());
    if (primary != primaries.end())
      topology.nodes[primary->second].slots.push_back(slots_of(range));
  }
  return topology;
}

std::string Sharding::describe() {
  const std::string my_group = group();
  const tenure::Result<tenure::GateRef> gate = shards_->gate(my_group);
  std::string text = "group:" + my_group + "\r\nis_primary:" + (gate && gate->check() ? "1" : "0") +
                     "\r\n" + migrator_.describe();
  if (!has_routing_table()) return text;
  const tenure::Result<std::string> json = shards_->migrations();
  if (!json) return text;
  const Json migrations = Json::parse(*json);
  uint64_t done = 0;
  uint64_t longest_us = 0;
  for (const Json& migration : migrations["ended"].items()) {
    done += migration["end"].text() == "done" ? 1 : 0;
    longest_us = std::max(longest_us, migration["pause_us"].number());
  }
  const size_t finished = migrations["ended"].items().size();
  return text + "migrations_in_progress:" + std::to_string(migrations["open"].items().size()) +
         "\r\nmigrations_done:" + std::to_string(done) +
         "\r\nmigrations_aborted:" + std::to_string(finished - done) +
         "\r\nmigrations_longest_pause_us:" + std::to_string(longest_us) + "\r\n";
}

// -- Internal writes ------------------------------------------------------------------------------

std::string Sharding::group() const {
  std::lock_guard<std::mutex> guard(mutex_);
  return group_;
}

PermittedWrites Sharding::internal_writes() const {
  const tenure::Result<tenure::GateRef> gate = shards_->gate(group());
  return PermittedWrites(server_.storage(), WriteClass::kDeferrable,
                         gate
                             ? Admission(gate->enter(tenure::WriteClass::Deferrable), true, nullptr)
                             : Admission("no_group"));
}

bool Sharding::confirmed(uint64_t position, std::chrono::milliseconds timeout) {
  const std::string my_group = group();
  const Feeders::Replicas replicas = [&]() -> std::optional<std::vector<std::string>> {
    tenure::Result<std::vector<std::string>> needed = shards_->acks(my_group);
    if (!needed) return std::nullopt;
    return std::move(*needed);
  };
  return server_.feeders().wait_for(replicas, position, timeout);
}

std::string Sharding::validate(uint64_t migration, uint64_t epoch,
                                const std::vector<SlotRange>& slots) const {
  const tenure::Result<void> allowed = shards_->may_copy(migration, epoch);
  if (!allowed) return std::string(allowed.error().message());
  for (const auto& [first, last] : slots) {
    for (int slot = first; slot <= last; ++slot) {
      uint64_t word = 0;
      if (tenure_route_check(routes_, static_cast<uint32_t>(slot), &word) != TENURE_REASON_AWAY)
        return "slot " + std::to_string(slot) + " already belongs to this group";
    }
  }
  return "";
}

// -- ShardHost callbacks --------------------------------------------------------------------------

tenure::Result<void> Sharding::observe(std::string_view group, uint64_t epoch) {
  const std::string owner = server_.storage().group();
  if (!owner.empty() && owner != group)
    return tenure::Error(tenure::Status::Unavailable,
                         "this server still has data of group " + owner);
  std::lock_guard<std::mutex> guard(mutex_);
  if (group_ == group && epoch < epoch_)
    return tenure::Error(tenure::Status::Fenced, "epoch " + std::to_string(epoch) +
                                                     " is behind epoch " + std::to_string(epoch_) +
                                                     " of the group");
  group_ = group;
  epoch_ = epoch;
  return {};
}

tenure::Result<void> Sharding::follow(std::string_view group, std::string_view primary,
                                std::string_view address, uint64_t epoch) {
  std::lock_guard<std::mutex> role(role_mutex_);
  std::string host;
  uint16_t port = 0;
  if (!parse_address(address, host, port))
    return tenure::Error(tenure::Status::Unavailable,
                         "the address of " + std::string(primary) + " is not known");
  const tenure::Result<void> status = observe(group, epoch);
  if (status) server_.set_replica_of(host, port);
  return status;
}

tenure::Result<void> Sharding::check_replicas_empty(std::string_view group) const {
  const LogPosition local = server_.storage().position();
  const tenure::Result<std::string> nodes = shards_->nodes();
  if (!nodes) return tenure::Error(tenure::Status::Timeout, std::string(nodes.error().message()));
  for (const Json& node : Json::parse(*nodes).items()) {
    const std::string& name = node["name"].text();
    const std::vector<Json>& groups = node["groups"].items();
    const bool is_replica = std::any_of(groups.begin(), groups.end(),
                                       [group](const Json& of) { return of.text() == group; });
    if (!is_replica || !node["alive"].flag() || name == server_.gate().node_id()) continue;
    std::string host;
    uint16_t port = 0;
    LogPosition remote;
    if (!parse_address(node["address"].text(), host, port) || !query_position(host, port, remote))
      return tenure::Error(tenure::Status::Timeout, "cannot query the log position of " + name);
    if (!local.behind(remote)) continue;
    const std::string message =
        "cannot become primary: this server is empty, but " + name + " has data";
    log_line(LogLevel::kWarning, message);
    return tenure::Error(tenure::Status::Unavailable, message);
  }
  return {};
}

tenure::Result<void> Sharding::lead(std::string_view group, uint64_t epoch,
                              std::chrono::milliseconds timeout) {
  std::lock_guard<std::mutex> role(role_mutex_);
  if (tenure::Result<void> status = observe(group, epoch); !status) return status;
  if (primary_epoch_ != epoch) {
    if (server_.gate().role() == Role::kReplica) {
      server_.replica().follow("", 0);
      if (!server_.replica().wait_idle(timeout))
        return tenure::Error(tenure::Status::Timeout,
                             "still applying a batch from the previous primary");
    }
    if (server_.storage().group().empty()) {
      if (tenure::Result<void> status = check_replicas_empty(group); !status) return status;
    }
    server_.set_replica_of("", 0);
    // This batch makes the log diverge from that of a deposed primary that keeps writing.
    const WriteOutcome outcome = server_.storage().begin_epoch(epoch, std::string(group));
    if (!outcome.ok()) return status_of(outcome);
    primary_epoch_ = epoch;
  }
  if (confirmed(server_.storage().sequence(), timeout)) return {};
  return tenure::Error(tenure::Status::Timeout,
                       "not all in-sync replicas have acknowledged the log");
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
  if (migrator_.begin(copy, host, port)) return {};
  return tenure::Error(tenure::Status::Unavailable, "this server is not the source's primary");
}

tenure::Result<void> Sharding::copy_poll(const tenure::ShardCopy& copy, tenure::CopyProgress& out) {
  const std::shared_ptr<SlotSender> sender = migrator_.find(copy);
  if (!sender) return tenure::Error(tenure::Status::Unavailable, "the copy has not started");
  sender->resume();
  out = sender->progress();
  return {};
}

tenure::Result<void> Sharding::copy_finish(const tenure::ShardCopy& copy, uint64_t position,
                                     std::chrono::milliseconds timeout) {
  const std::shared_ptr<SlotSender> sender = migrator_.find(copy);
  if (!sender) return tenure::Error(tenure::Status::Unavailable, "the copy has not started");
  if (sender->finish(position, timeout)) return {};
  return tenure::Error(tenure::Status::Timeout, "the target has not acknowledged the last writes");
}

tenure::Result<void> Sharding::copy_cancel(const tenure::ShardCopy& copy) {
  migrator_.cancel(copy);
  return {};
}

tenure::Result<void> Sharding::unpark(const std::vector<tenure::ShardRange>&) {
  server_.unpark();
  return {};
}

tenure::Result<void> Sharding::drop_shards(std::string_view group,
                                     const std::vector<tenure::ShardRange>& ranges, uint64_t upto) {
  if (group != this->group())
    return tenure::Error(tenure::Status::Unavailable, "the group has no data here");
  return status_of(migrator_.drop(slots_of(ranges), upto));
}

tenure::Result<void> Sharding::drop_group(std::string_view group) {
  std::lock_guard<std::mutex> role(role_mutex_);
  if (server_.storage().group() != group && this->group() != group) return {};
  if (!server_.stand_by(kIdleTimeout))
    return tenure::Error(tenure::Status::Timeout, "still applying a batch from the primary");
  {
    std::lock_guard<std::mutex> guard(mutex_);
    group_.clear();
    epoch_ = primary_epoch_ = 0;
  }
  // This replica was removed before it received any of the group's data.
  if (server_.storage().group() != group) return {};
  std::string error;
  if (!server_.storage().clear(error)) return tenure::Error(tenure::Status::Io, error);
  return {};
}

}  // namespace kvgate
