// Commands on the topology and the primary's lease: CLUSTER for clients, CLUSTERX for the
// controller.
#include <algorithm>
#include <chrono>
#include <limits>

#include "commands.hpp"
#include "data.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

constexpr uint64_t kMaxDrainMs = 3'600'000;

bool require_cluster_mode(Call& call) {
  if (call.server.cluster_enabled()) return true;
  reply_error(call.out, "ERR Cluster mode is not enabled");
  return false;
}

void node_address(std::string& out, const ClusterNode& node) {
  reply_array(out, 3);
  reply_bulk(out, node.host);
  reply_integer(out, node.port);
  reply_bulk(out, node.id);
}

void cluster_slots(Call& call, const std::vector<ClusterNode>& nodes) {
  std::string ranges;
  size_t count = 0;
  for (const ClusterNode& primary : nodes) {
    for (const auto& [first, last] : primary.slots) {
      const auto replica_of_this = [&](const ClusterNode& n) { return n.primary_id == primary.id; };
      const auto replicas = std::count_if(nodes.begin(), nodes.end(), replica_of_this);
      reply_array(ranges, 3 + static_cast<size_t>(replicas));
      reply_integer(ranges, first);
      reply_integer(ranges, last);
      node_address(ranges, primary);
      for (const ClusterNode& node : nodes) {
        if (replica_of_this(node)) node_address(ranges, node);
      }
      ++count;
    }
  }
  reply_array(call.out, count);
  call.out += ranges;
}

void describe_shard_node(Call& call, std::string& out, const ClusterNode& node, bool me) {
  reply_map(out, 6, call.connection.protocol);
  reply_bulk(out, "id");
  reply_bulk(out, node.id);
  reply_bulk(out, "port");
  reply_integer(out, node.port);
  reply_bulk(out, "ip");
  reply_bulk(out, node.host);
  reply_bulk(out, "role");
  reply_bulk(out, node.primary ? "master" : "replica");
  reply_bulk(out, "replication-offset");
  reply_integer(out, me ? static_cast<int64_t>(call.server.storage().sequence()) : 0);
  reply_bulk(out, "health");
  reply_bulk(out, "online");
}

void cluster_shards(Call& call, const Topology& topology) {
  std::string shards;
  size_t count = 0;
  for (const ClusterNode& primary : topology.nodes) {
    if (!primary.primary) continue;
    reply_map(shards, 2, call.connection.protocol);
    reply_bulk(shards, "slots");
    reply_array(shards, 2 * primary.slots.size());
    for (const auto& [first, last] : primary.slots) {
      reply_integer(shards, first);
      reply_integer(shards, last);
    }
    reply_bulk(shards, "nodes");
    std::string members;
    size_t size = 0;
    for (const ClusterNode& node : topology.nodes) {
      if (node.id != primary.id && node.primary_id != primary.id) continue;
      describe_shard_node(call, members, node, node.id == topology.my_id);
      ++size;
    }
    reply_array(shards, size);
    shards += members;
    ++count;
  }
  reply_array(call.out, count);
  call.out += shards;
}

// Runs "COUNTKEYSINSLOT slot" and "GETKEYSINSLOT slot count".
void keys_in_slot(Call& call, bool names) {
  int64_t slot = 0;
  int64_t limit = 0;
  if (!parse_int(call.args[2], slot) || slot < 0 || slot >= kSlots ||
      (names && (!parse_int(call.args[3], limit) || limit < 0))) {
    reply_error(call.out, "ERR Invalid slot or number of keys");
    return;
  }
  std::string keys;
  int64_t count = 0;
  const std::vector<SlotRange> visible = call.server.visible_slots();
  const bool seen = std::any_of(visible.begin(), visible.end(), [slot](const SlotRange& range) {
    return range.first <= slot && slot <= range.second;
  });
  const std::unique_ptr<rocksdb::Iterator> at = call.unit.iterator();
  if (seen) {
    visit_keys(*at, static_cast<int>(slot), [&](std::string_view key) {
      if (names && count == limit) return false;
      if (names) reply_bulk(keys, key);
      ++count;
      return true;
    });
  }
  if (!call.unit.read_ok(at->status())) return;
  if (!names) return reply_integer(call.out, count);
  reply_array(call.out, static_cast<size_t>(count));
  call.out += keys;
}

void cluster(Call& call) {
  if (!require_cluster_mode(call)) return;
  const std::string subcommand = lowered(call.args[1]);
  const size_t count = call.args.size();
  if (subcommand == "nodes") {
    reply_bulk(call.out, call.server.topology().describe_nodes());
  } else if (subcommand == "slots") {
    cluster_slots(call, call.server.topology().nodes);
  } else if (subcommand == "shards") {
    cluster_shards(call, call.server.topology());
  } else if (subcommand == "info") {
    reply_bulk(call.out, call.server.topology().describe_info());
  } else if (subcommand == "myid") {
    reply_bulk(call.out, call.server.topology().my_id);
  } else if (subcommand == "keyslot" && count == 3) {
    reply_integer(call.out, slot_of(call.args[2]));
  } else if (subcommand == "countkeysinslot" && count == 3) {
    keys_in_slot(call, false);
  } else if (subcommand == "getkeysinslot" && count == 4) {
    keys_in_slot(call, true);
  } else {
    reply_error(call.out,
                "ERR CLUSTER command, CLUSTER INFO|NODES|SLOTS|SHARDS|KEYSLOT|COUNTKEYSINSLOT|"
                "GETKEYSINSLOT|MYID");
  }
}

void set_nodes(Call& call) {
  const Args& args = call.args;
  int64_t version = 0;
  const bool force = args.size() == 5 && equals_ignoring_case(args[4], "force");
  if (args.size() < 4 || args.size() > 5 || (args.size() == 5 && !force)) {
    reply_error(call.out, "ERR Invalid setnodes options");
    return;
  }
  if (!parse_int(args[3], version)) {
    reply_error(call.out, "ERR Invalid version");
    return;
  }
  std::string error;
  if (!call.server.cluster().set_nodes(args[2], version, force, error)) {
    reply_error(call.out, "ERR " + error);
    return;
  }
  call.server.follow_topology();
  reply_simple(call.out, "OK");
}

bool parse_number(Call& call, const char* name, const std::string& text, uint64_t& number) {
  if (!parse_uint(text, number)) {
    reply_error(call.out, std::string("ERR ") + name + " is not an integer or out of range");
    return false;
  }
  return true;
}

bool parse_heartbeat(Call& call, HeartbeatRequest& request) {
  const Args& args = call.args;
  const bool has_nonce = args.size() == 7 && equals_ignoring_case(args[5], "nonce");
  if (args.size() != 5 && !has_nonce) {
    reply_error(call.out,
                "ERR syntax error: CLUSTERX HEARTBEAT primary ttl-ms version [NONCE nonce]");
    return false;
  }
  request.primary = args[2];
  uint64_t ttl_ms = 0;
  if (!parse_number(call, "ttl-ms", args[3], ttl_ms) ||
      !parse_number(call, "version", args[4], request.version) ||
      (has_nonce && !parse_number(call, "nonce", args[6], request.nonce.emplace()))) {
    return false;
  }
  // This cap keeps std::chrono from overflowing. The gate's own limit is far lower.
  constexpr uint64_t kMaxTtlMs = std::numeric_limits<int32_t>::max();
  request.ttl = std::chrono::milliseconds(std::min(ttl_ms, kMaxTtlMs));
  return true;
}

// Returns the highest version that the server knows from its topology or from a lease, or else 0.
uint64_t highest_version(Server& server) {
  const int64_t of_lease = static_cast<int64_t>(server.gate().epoch_seen()) - 1;
  return static_cast<uint64_t>(std::max<int64_t>({0, of_lease, server.cluster().version()}));
}

// Runs "CLUSTERX HEARTBEAT primary ttl-ms version [NONCE nonce]", which
// docs/reference/heartbeats.md specifies.
void heartbeat(Call& call) {
  HeartbeatRequest request;
  if (!parse_heartbeat(call, request)) return;
  Gatekeeper& gate = call.server.gate();
  const Cluster& cluster = call.server.cluster();
  if (const uint64_t highest = highest_version(call.server); request.version < highest)
    return reply_error(call.out, "STALE " + std::to_string(highest));
  if (request.primary != cluster.my_id()) {
    // The gate does not record this version as another server's. The controller may be about to
    // correct this server's node ID, or to abandon a switchover, and then renews in this version.
    std::string error;
    if (!gate.drop_lease(error))
      return reply_error(call.out, "ERR cannot drop the lease: " + error);
    return reply_error(call.out, "NOTPRIMARY this server's node ID is '" + cluster.my_id() + "'");
  }
  const auto next_nonce = [&] {
    return request.nonce ? " " + std::to_string(gate.issue_nonce()) : "";
  };
  ClusterNode me;
  if (!cluster.me(me) || !me.primary || gate.role() != Role::kPrimary)
    return reply_error(call.out, "DENIED" + next_nonce() + " this server is not a primary");
  const tenure::Result<void> renewal = gate.renew(request, call.connection.receiver);
  if (renewal) return reply_simple(call.out, "OK" + next_nonce());
  // A controller fails over after DENIED, which would not cure a wrong request.
  const bool is_invalid = renewal.error().status() == tenure::Status::InvalidArgument;
  const std::string code = is_invalid ? "ERR" : "DENIED" + next_nonce();
  reply_error(call.out, code + " " + std::string(renewal.error().message()));
}

// Runs "CLUSTERX DRAIN timeout-ms": rejects new writes, waits for those in flight, and releases the
// lease. After "OK", no write of this epoch is in flight. After a timeout, "CLUSTERX DRAIN CANCEL"
// admits writes again.
void drain(Call& call) {
  uint64_t timeout_ms = 0;
  std::string error;
  if (call.args.size() != 3) {
    reply_error(call.out, "ERR wrong number of arguments for 'clusterx|drain' command");
    return;
  }
  if (equals_ignoring_case(call.args[2], "cancel")) {
    if (!call.server.gate().cancel_drain(error))
      return reply_error(call.out, "ERR cannot cancel the drain: " + error);
    return reply_simple(call.out, "OK");
  }
  if (!parse_number(call, "timeout_ms", call.args[2], timeout_ms)) return;
  timeout_ms = std::min<uint64_t>(timeout_ms, kMaxDrainMs);
  if (call.server.gate().drain(std::chrono::milliseconds(timeout_ms), error)) {
    reply_simple(call.out, "OK");
  } else {
    reply_error(call.out, "ERR cannot drain: " + error);
  }
}

void clusterx(Call& call) {
  const std::string subcommand = lowered(call.args[1]);
  const size_t count = call.args.size();
  if (!require_cluster_mode(call)) return;
  if (call.server.group() != nullptr) {
    reply_error(call.out, "ERR cannot run CLUSTERX: Tenure manages this server's group");
  } else if (subcommand == "heartbeat") {
    heartbeat(call);
  } else if (subcommand == "drain") {
    drain(call);
  } else if (subcommand == "version" && count == 2) {
    reply_bulk(call.out, std::to_string(call.server.cluster().version()));
  } else if (subcommand == "myid" && count == 2) {
    reply_bulk(call.out, call.server.cluster().my_id());
  } else if (subcommand == "setnodes") {
    set_nodes(call);
  } else if (subcommand == "setnodeid" && count == 3) {
    std::string error;
    if (call.server.cluster().set_my_id(call.args[2], error)) {
      call.server.follow_topology();
      reply_simple(call.out, "OK");
    } else {
      reply_error(call.out, "ERR " + error);
    }
  } else {
    reply_error(call.out,
                "ERR CLUSTERX command, CLUSTERX VERSION|MYID|SETNODEID|SETNODES|HEARTBEAT|DRAIN");
  }
}

void asking(Call& call) { reply_simple(call.out, "OK"); }

void readonly(Call& call) {
  call.connection.reads_from_replica = true;
  reply_simple(call.out, "OK");
}

void readwrite(Call& call) {
  call.connection.reads_from_replica = false;
  reply_simple(call.out, "OK");
}

}  // namespace

const std::vector<CommandSpec>& cluster_commands() {
  static const std::vector<CommandSpec> commands = {
      {"cluster", -2, kWorkerLane, 0, 0, 0, cluster},
      {"clusterx", -2, kControlLane | kNotInMulti, 0, 0, 0, clusterx},
      // A slot always has a single owner, so kvgate never sends ASK. ASKING is accepted for
      // compatibility.
      {"asking", 1, 0, 0, 0, 0, asking},
      {"readonly", 1, 0, 0, 0, 0, readonly},
      {"readwrite", 1, 0, 0, 0, 0, readwrite},
  };
  return commands;
}

}  // namespace kvgate
