#include "sharding.hpp"

#include <algorithm>

#include "json.hpp"
#include "server.hpp"
#include "shard_host.hpp"

namespace kvgate {

namespace {

// How long a migration's data waits for Tenure to admit it, before the source has to reconnect.
constexpr std::chrono::seconds kCopyAdmissionTimeout{1};

// Returns the index of the replica to advertise for a group's slots. Clients require full slot
// coverage, so without a primary this is a replica that may be promoted. Requests are parked there.
size_t advertised_replica(const tenure::RouteGroup& group) {
  if (group.primary) return *group.primary;
  const auto is_worse = [](const tenure::ReplicaPeer& a, const tenure::ReplicaPeer& b) {
    return std::tie(a.is_reachable, a.in_sync) < std::tie(b.is_reachable, b.in_sync);
  };
  const auto best = std::max_element(group.replicas.begin(), group.replicas.end(), is_worse);
  return static_cast<size_t>(best - group.replicas.begin());
}

// Returns the slots of the group with this index.
std::vector<SlotRange> slots_of(const tenure::Routing& routing, size_t group) {
  std::vector<SlotRange> slots;
  for (const tenure::RouteRange& range : routing.ranges) {
    if (range.group == group) slots.emplace_back(range.first, range.last);
  }
  return slots;
}

}  // namespace

bool Sharding::open(const std::string& address, std::string& error) {
  tenure::ShardOptions options;
  options.address = address;
  options.priority = static_cast<uint32_t>(server_.config().number("priority"));
  const std::map<std::string, uint64_t*> numbers = {
      {"callback_timeout_ms", &options.callback_timeout_ms},
      {"unreachable_ms", &options.unreachable_ms},
      {"pause_ms", &options.pause_ms},
      {"pause_max_ms", &options.pause_max_ms},
      {"abort_after_ms", &options.abort_after_ms},
      {"balance_ms", &options.balance_ms}};
  if (!apply_options(server_.config().text("replica-options"), numbers, options.labels, error))
    return false;
  tenure::Result<tenure::Shards> shards =
      tenure::Shards::open(server_.gate().node(), std::make_shared<ShardHost>(server_), options);
  const char* const persistence = server_.config().flag("sync-writes") ? "fsync" : "buffered";
  return succeeded(shards, error) && succeeded(shards->set_persistence(persistence), error) &&
         succeeded(shards_.emplace(std::move(*shards)).start(), error);
}

tenure::Result<void> Sharding::close() {
  return shards_ ? shards_->close() : tenure::Result<void>();
}

// -- Writes ---------------------------------------------------------------------------------------

Admission Sharding::enter(int slot) {
  return Admission(shards_->enter(static_cast<uint32_t>(slot)));
}

Admission Sharding::enter_all() {
  return Admission(shards_->enter_all(server_.failover()->group()));
}

Admission Sharding::enter_internal(std::string_view group) {
  const tenure::Result<tenure::GateRef> gate = shards_->gate(group);
  return gate ? Admission(gate->enter()) : Admission("no_group");
}

tenure::Result<tenure::Permit> Sharding::enter_copy(uint64_t migration, uint64_t epoch) {
  return shards_->enter_copy(migration, epoch, kCopyAdmissionTimeout);
}

void Sharding::confirmed(uint64_t replica_id, LogPosition position) {
  shards_->confirmed(server_.failover()->group(), replica_id, position);
}

tenure::Result<void> Sharding::report_health(const std::optional<std::string>& problem) {
  return problem ? shards_->report_unhealthy(*problem) : shards_->report_healthy();
}

tenure::Result<void> Sharding::report_link(bool is_up) {
  return shards_->report_link(server_.failover()->group(), is_up);
}

// -- Routing --------------------------------------------------------------------------------------

bool Sharding::may_read(int slot, bool from_replica, uint64_t& stamp) {
  const auto shard = static_cast<uint32_t>(slot);
  if (shards_->routes().check(shard, &stamp) == tenure::DenialReason::None) return true;
  stamp = 0;
  if (!from_replica || !server_.replica().link_up()) return false;
  const tenure::Result<tenure::ShardRead> read = shards_->begin_read("eventual");
  if (!read) return false;
  const tenure::Result<tenure::ReadDecision> decision =
      shards_->may_read(*read, shard, server_.storage().position());
  return decision && decision->action == tenure::ReadAction::Serve;
}

bool Sharding::is_primary() {
  const tenure::Result<tenure::GateRef> gate = shards_->gate(server_.failover()->group());
  return gate && gate->check();
}

std::optional<std::string> Sharding::redirect(int slot) {
  const tenure::Result<std::optional<tenure::Location>> primary =
      shards_->redirect(static_cast<uint32_t>(slot));
  if (!primary.has_value() || !*primary) return std::nullopt;
  return (*primary)->address;
}

std::vector<SlotRange> Sharding::slots() {
  const std::string name = server_.failover()->group();
  const tenure::Result<tenure::Routing> routing = shards_->routing();
  for (size_t i = 0; routing && i < routing->groups.size(); ++i) {
    if (routing->groups[i].name == name) return slots_of(*routing, i);
  }
  return {};
}

Topology Sharding::topology() {
  Topology topology;
  topology.my_id = cluster_id(server_.gate().node_id());
  const tenure::Result<tenure::Routing> routing = shards_->routing();
  for (size_t i = 0; routing && i < routing->groups.size(); ++i) {
    const tenure::RouteGroup& group = routing->groups[i];
    const size_t primary = advertised_replica(group);
    topology.version = std::max(topology.version, static_cast<int64_t>(group.epoch.value_or(0)));
    for (size_t j = 0; j < group.replicas.size(); ++j) {
      const tenure::ReplicaPeer& replica = group.replicas[j];
      ClusterNode& node = topology.nodes.emplace_back(cluster_node(replica.node, replica.address));
      if (j == primary) node.slots = slots_of(*routing, i);
      // An out-of-sync replica serves no reads, so clients see it as a node without slots.
      if (j == primary || !replica.in_sync) continue;
      node.primary = false;
      node.primary_id = cluster_id(group.replicas[primary].node);
    }
  }
  return topology;
}

std::string Sharding::describe_migrations() {
  // A query would block until the routing table has been loaded.
  if (shards_->routing_version() == 0) return "";
  const tenure::Result<std::string> json = shards_->migrations();
  if (!json) return "migrations_error:" + std::string(json.error().message()) + "\r\n";
  const Json migrations = Json::parse(*json);
  uint64_t done = 0;
  uint64_t longest_us = 0;
  for (const Json& migration : migrations["ended"].items()) {
    done += migration["end"].text() == "done" ? 1 : 0;
    longest_us = std::max(longest_us, migration["pause_us"].number());
  }
  const size_t finished = migrations["ended"].items().size();
  return "migrations_in_progress:" + std::to_string(migrations["open"].items().size()) +
         "\r\nmigrations_done:" + std::to_string(done) +
         "\r\nmigrations_aborted:" + std::to_string(finished - done) +
         "\r\nmigrations_longest_pause_us:" + std::to_string(longest_us) + "\r\n";
}

}  // namespace kvgate
