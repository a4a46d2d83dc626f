#include "replica_group.hpp"

#include "server.hpp"

namespace kvgate {

bool ReplicaGroup::open(const std::string& address, std::string& error) {
  tenure::ReplicaOptions options;
  options.address = address_ = address;
  options.priority = static_cast<uint32_t>(server_.config().number("priority"));
  const std::map<std::string, uint64_t*> numbers = {
      {"callback_timeout_ms", &options.callback_timeout_ms},
      {"unreachable_ms", &options.unreachable_ms}};
  if (!apply_options(server_.config().text("replica-options"), numbers, options.labels, error))
    return false;
  tenure::Result<tenure::Replica> replica = tenure::Replica::open(
      server_.gate().node(), server_.config().text("replica-group"), server_.failover(), options);
  const char* const persistence = server_.config().flag("sync-writes") ? "fsync" : "buffered";
  return succeeded(replica, error) && succeeded(replica->set_persistence(persistence), error) &&
         succeeded(replica_.emplace(std::move(*replica)).start(), error);
}

tenure::Result<void> ReplicaGroup::close() {
  return replica_ ? replica_->close() : tenure::Result<void>();
}

void ReplicaGroup::confirmed(uint64_t replica_id, LogPosition position) {
  replica_->confirmed(replica_id, position);
}

tenure::Result<void> ReplicaGroup::report_health(const std::optional<std::string>& problem) {
  return problem ? replica_->report_unhealthy(*problem) : replica_->report_healthy();
}

tenure::Result<void> ReplicaGroup::report_link(bool is_up) { return replica_->report_link(is_up); }

bool ReplicaGroup::may_read(int, bool from_replica, uint64_t& stamp) {
  if (replica_->gate().check(&stamp)) return true;
  stamp = 0;
  // A connected replica's log is a prefix of the primary's.
  return from_replica && server_.replica().link_up();
}

std::optional<tenure::Location> ReplicaGroup::other_primary() const {
  const tenure::Result<std::optional<tenure::Location>> primary = replica_->primary();
  const bool is_other =
      primary.has_value() && *primary && (*primary)->node != server_.gate().node_id();
  return is_other ? *primary : std::nullopt;
}

std::optional<std::string> ReplicaGroup::redirect(int) {
  const std::optional<tenure::Location> primary = other_primary();
  return primary ? std::optional<std::string>(primary->address) : std::nullopt;
}

// Clients require full slot coverage, so a server that knows no primary advertises itself. Their
// requests are then parked here.
Topology ReplicaGroup::topology() {
  Topology topology;
  ClusterNode me = cluster_node(server_.gate().node_id(), address_);
  topology.my_id = me.id;
  topology.version = static_cast<int64_t>(server_.storage().position().epoch);
  if (const std::optional<tenure::Location> primary = other_primary()) {
    topology.nodes.push_back(cluster_node(primary->node, primary->address));
    me.primary = false;
    me.primary_id = topology.nodes.front().id;
  }
  topology.nodes.push_back(std::move(me));
  topology.nodes.front().slots = {{0, kSlots - 1}};
  const std::string primary_id = topology.nodes.front().id;
  const tenure::Result<std::vector<tenure::ReplicaPeer>> peers = replica_->peers();
  if (!peers) return topology;
  for (const tenure::ReplicaPeer& peer : *peers) {
    ClusterNode node = cluster_node(peer.node, peer.address);
    // Clients send reads to every replica that is listed.
    if (node.id == primary_id || !peer.in_sync || !peer.is_reachable) continue;
    node.primary = false;
    node.primary_id = primary_id;
    topology.nodes.push_back(std::move(node));
  }
  return topology;
}

}  // namespace kvgate
