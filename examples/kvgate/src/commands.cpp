#include "commands.hpp"

#include <optional>
#include <unordered_map>

#include "server.hpp"
#include "slot_access.hpp"

namespace kvgate {

namespace {

const std::unordered_map<std::string, const CommandSpec*>& table() {
  static const std::unordered_map<std::string, const CommandSpec*> built = [] {
    std::unordered_map<std::string, const CommandSpec*> map;
    for (const auto* group : {&string_commands(), &collection_commands(), &keyspace_commands(),
                              &index_commands(), &server_commands(), &cluster_commands()}) {
      for (const CommandSpec& spec : *group) map.emplace(spec.name, &spec);
    }
    return map;
  }();
  return built;
}

void collect_keys(const CommandSpec& spec, const Args& args, std::vector<std::string_view>& keys) {
  if (spec.first_key == 0) return;
  const int count = static_cast<int>(args.size());
  const int last = spec.last_key < 0 ? count + spec.last_key : spec.last_key;
  for (int i = spec.first_key; i <= last && i < count; i += spec.key_step) {
    keys.push_back(args[static_cast<size_t>(i)]);
  }
}

bool arity_matches(const CommandSpec& spec, const Args& args) {
  const int count = static_cast<int>(args.size());
  return spec.arity >= 0 ? count == spec.arity : count >= -spec.arity;
}

constexpr int kNoSlot = -1;

// Finds the slot by which a request is routed, or kNoSlot if it has no keys or needs no routing. In
// cluster mode, appends an error and returns false if the keys span several slots.
bool find_slot(Server& server, const std::vector<std::string_view>& keys, int& slot,
               std::string& out) {
  slot = kNoSlot;
  if (keys.empty() || (!server.cluster_enabled() && server.group() == nullptr)) return true;
  slot = slot_of(keys.front());
  if (!server.cluster_enabled()) return true;
  for (std::string_view key : keys) {
    if (slot_of(key) != slot) {
      reply_error(out, "CROSSSLOT Attempted to access keys that don't hash to the same slot");
      return false;
    }
  }
  return true;
}

// Checks slot ownership against the topology (not used in a group). Appends a redirect or an error
// and returns false if this node does not serve the slot.
bool serves(Server& server, const Connection& connection, int slot, bool writes, std::string& out) {
  if (server.group() != nullptr || slot == kNoSlot) return true;
  ClusterNode owner;
  if (server.cluster().version() < 0) {
    reply_error(out, "CLUSTERDOWN The cluster is not initialized");
    return false;
  }
  if (!server.cluster().owner(slot, owner)) {
    reply_error(out, "CLUSTERDOWN Hash slot not served");
    return false;
  }
  const std::string my_id = server.cluster().my_id();
  if (owner.id == my_id) return true;
  ClusterNode me;
  const bool is_replica_of_owner = server.cluster().me(me) && me.primary_id == owner.id;
  if (!writes && connection.reads_from_replica && is_replica_of_owner) return true;
  reply_error(
      out, "MOVED " + std::to_string(slot) + " " + owner.host + ":" + std::to_string(owner.port));
  return false;
}

// Returns whether a group would reject a write now. A write checks this first, so that it is
// redirected or parked without waiting for key locks or a catalog lease.
bool writes_blocked(Server& server, int slot) {
  return server.group() != nullptr && slot != kNoSlot && !server.group()->is_primary_for(slot);
}

// Returns this thread's unit, cleared and bound to the current database. Hold a Storage::Use while
// using it.
Unit& thread_unit(Server& server) {
  thread_local std::optional<Unit> unit;
  thread_local uint64_t generation = 0;
  if (!unit || generation != server.storage().generation()) {
    generation = server.storage().generation();
    unit.emplace(server.storage().db());
  }
  unit->clear();
  return *unit;
}

bool rejected_on_replica(Server& server, std::string& out) {
  if (server.group() != nullptr || server.gate().role() != Role::kReplica) return false;
  reply_error(out, "READONLY You can't write against a read only replica.");
  return true;
}

// Rejects a request that has written nothing, for lack of a lease. CLUSTERDOWN makes a cluster
// client refresh its topology and send the request again, so it must never follow a write.
void reply_no_lease(Server& server, const std::string& detail, std::string& out) {
  const bool has_controller = server.cluster_enabled() && server.group() == nullptr;
  const std::string code = has_controller ? "CLUSTERDOWN" : "ERR";
  reply_error(out, code + " master lease expired (" + detail + ")");
}

// Checks the optional read gate. Appends an error and returns false if reads are blocked.
bool reads_allowed(Server& server, std::string& out) {
  if (!server.gates_reads() || server.gate().may_read()) return true;
  const tenure::Permit probe = server.gate().probe();
  const char* reason = probe ? "expired" : probe.reason_name();
  reply_no_lease(server, "read; " + server.gate().rejection_detail(reason), out);
  return false;
}

// Takes a catalog lease on the index definitions, if indexes are enabled. Appends an error and
// returns false if no lease is available.
bool lease_indexes(Server& server, std::optional<IndexLease>& indexes, std::string& out) {
  if (!server.indexed()) return true;
  std::string error;
  std::optional<IndexLease> lease = server.indexes().lease(error);
  if (lease) {
    indexes.emplace(std::move(*lease));
  } else {
    reply_error(out, "TRYAGAIN " + error);
  }
  return indexes.has_value();
}

// Adds the index updates for a unit's writes to these keys.
void update_indexes(Server& server, const std::optional<IndexLease>& indexes, Unit& unit,
                    const std::vector<std::string_view>& keys) {
  if (!indexes || unit.batch()->Count() == 0) return;
  for (std::string_view key : keys) indexes->update(server.storage(), unit, std::string(key));
}

struct Step {
  const CommandSpec* spec;
  const Args* args;
};

bool parse_script(const Args& args, std::vector<Args>& commands, std::string& error) {
  uint64_t count = 0;
  size_t at = 2;
  error = "ERR syntax error: EVALWRITES count argc command [arg ...] [argc command [arg ...] ...]";
  if (!parse_uint(args[1], count) || count == 0) return false;
  for (; count > 0; --count) {
    uint64_t words = 0;
    if (at >= args.size() || !parse_uint(args[at], words) || words == 0 ||
        words > args.size() - at - 1)
      return false;
    const auto first = args.begin() + static_cast<ptrdiff_t>(at) + 1;
    commands.emplace_back(first, first + static_cast<ptrdiff_t>(words));
    at += 1 + words;
  }
  return at == args.size();
}

// Runs commands as one unit: their writes are one batch under one permit, and their replies are
// sent only if that batch is acknowledged. In a transaction the replies become one array. Returns
// the same as run_command().
bool run_unit(Server& server, Connection& connection, const std::vector<Step>& steps,
              bool transaction) {
  bool writes = false;
  bool reads = false;
  std::vector<std::string_view> keys;
  for (const Step& step : steps) {
    writes = writes || (step.spec->flags & kWrites) != 0;
    reads = reads || (step.spec->flags & kReads) != 0;
    collect_keys(*step.spec, *step.args, keys);
  }
  int slot = kNoSlot;
  if (!find_slot(server, keys, slot, connection.out) ||
      !serves(server, connection, slot, writes, connection.out) ||
      (writes && rejected_on_replica(server, connection.out)))
    return true;
  // A command that touches no data does not wait for a database that is being replaced.
  std::string reply;
  if (!transaction && (steps[0].spec->flags & (kReads | kWrites | kWorkerLane)) == 0) {
    Unit nothing(nullptr);
    Call call{server, connection, *steps[0].args, nothing, connection.out};
    steps[0].spec->run(call);
    return true;
  }
  if (reads && !reads_allowed(server, connection.out)) return true;
  if (writes && writes_blocked(server, slot)) return redirect(server, connection, slot);
  std::optional<IndexLease> indexes;
  if (writes && !lease_indexes(server, indexes, connection.out)) return true;
  const Storage::Use in_use = server.storage().use();
  Unit& unit = thread_unit(server);
  if (transaction) reply_array(reply, steps.size());
  std::optional<Storage::KeyLocks> locks;
  if (writes) locks.emplace(server.storage(), keys);
  std::optional<SlotAccess> access;
  if (server.group() != nullptr && slot != kNoSlot) {
    access.emplace(server, connection, slot, writes);
    if (!access->granted()) return redirect(server, connection, slot);
  }
  std::optional<PermittedWrites> permitted;
  if (writes && !access) permitted.emplace(server.storage(), WriteClass::kClient);
  for (const Step& step : steps) {
    Call call{server, connection, *step.args, unit, reply};
    step.spec->run(call);
  }
  update_indexes(server, indexes, unit, keys);
  if (!unit.read_error().ok()) {
    reply_error(connection.out, "ERR read failed: " + unit.read_error().ToString());
    return true;
  }
  WriteOutcome outcome;
  if (access) outcome = access->commit(unit.batch());
  if (permitted) outcome = permitted->commit(unit.batch());
  if (access && outcome.kind == WriteOutcome::Kind::kRejected)
    return redirect(server, connection, slot);
  if (indexes) indexes->finish(outcome);
  // The data may be sent only if the lease was still valid after the read. If the unit also writes,
  // its verdict has checked that, and a rejection would make the client repeat the write.
  if (reads && !writes && outcome.ok() && !reads_allowed(server, connection.out)) return true;
  if (writes && outcome.ok()) connection.last_epoch = outcome.epoch;
  reply_write(server, outcome, reply, connection.out);
  return true;
}

bool run_transaction(Server& server, Connection& connection) {
  if (!connection.in_multi) {
    reply_error(connection.out, "ERR EXEC without MULTI");
    return true;
  }
  if (connection.multi_failed) {
    reply_error(connection.out, "EXECABORT Transaction discarded because of previous errors.");
  } else {
    std::vector<Step> steps;
    for (const Args& args : connection.queued) steps.push_back({find_command(args[0]), &args});
    if (!run_unit(server, connection, steps, true)) return false;
  }
  connection.end_multi();
  return true;
}

// Handles MULTI and DISCARD, and queues the commands between MULTI and EXEC. Returns true when the
// request has been handled.
bool handle_transaction(Connection& connection, const CommandSpec* spec, const Args& args) {
  const std::string_view name = spec == nullptr ? "" : spec->name;
  if (name == "multi") {
    if (connection.in_multi) {
      reply_error(connection.out, "ERR MULTI calls can not be nested");
    } else {
      connection.in_multi = true;
      reply_simple(connection.out, "OK");
    }
    return true;
  }
  if (name == "discard") {
    if (!connection.in_multi) {
      reply_error(connection.out, "ERR DISCARD without MULTI");
    } else {
      connection.end_multi();
      reply_simple(connection.out, "OK");
    }
    return true;
  }
  if (!connection.in_multi) return false;
  if (spec != nullptr && (spec->flags & kNotInMulti) != 0) {
    connection.multi_failed = true;
    reply_error(connection.out, "ERR Command not allowed inside a transaction");
    return true;
  }
  connection.queued.push_back(args);
  reply_simple(connection.out, "QUEUED");
  return true;
}

// Runs "EVALWRITES count [argc name argument...]...": a sequence of writes under one permit, like a
// Lua script. Each write reaches the database before the next command runs. The replies are sent
// only if the lease was valid until the last write completed. Returns the same as run_command().
bool run_script(Server& server, Connection& connection, const Args& args) {
  std::vector<Args> commands;
  std::vector<Step> steps;
  std::vector<std::string_view> keys;
  std::string error;
  if (!parse_script(args, commands, error)) {
    reply_error(connection.out, error);
    return true;
  }
  for (const Args& command : commands) {
    const CommandSpec* spec = find_command(command[0]);
    if (spec == nullptr || !arity_matches(*spec, command) ||
        (spec->flags & (kReads | kWrites)) == 0) {
      reply_error(connection.out, "ERR '" + command[0].substr(0, 128) +
                                      "' cannot be called by EVALWRITES with these arguments");
      return true;
    }
    steps.push_back({spec, &command});
    collect_keys(*spec, command, keys);
  }
  int slot = kNoSlot;
  if (!find_slot(server, keys, slot, connection.out) ||
      !serves(server, connection, slot, true, connection.out) ||
      rejected_on_replica(server, connection.out))
    return true;
  if (writes_blocked(server, slot)) return redirect(server, connection, slot);
  std::optional<IndexLease> indexes;
  if (!lease_indexes(server, indexes, connection.out)) return true;

  const Storage::Use in_use = server.storage().use();
  const Storage::KeyLocks locks(server.storage(), keys);
  std::optional<SlotAccess> access;
  if (server.group() != nullptr && slot != kNoSlot) {
    access.emplace(server, connection, slot, true);
    if (!access->granted()) return redirect(server, connection, slot);
  }
  PermittedWrites writes =
      access ? access->writes() : PermittedWrites(server.storage(), WriteClass::kClient);
  std::string reply;
  bool wrote = false;
  reply_array(reply, steps.size());
  for (const Step& step : steps) {
    Unit& unit = thread_unit(server);
    Call call{server, connection, *step.args, unit, reply};
    step.spec->run(call);
    update_indexes(server, indexes, unit, keys);
    WriteOutcome outcome;
    if (!unit.read_error().ok()) {
      outcome.kind = WriteOutcome::Kind::kFailed;
      outcome.detail = unit.read_error().ToString();
    } else if (unit.batch()->Count() != 0) {
      outcome = writes.write(unit.batch());
      // A rejection would tell the client that nothing was written.
      if (outcome.kind == WriteOutcome::Kind::kRejected && wrote)
        outcome.kind = WriteOutcome::Kind::kUncertain;
      wrote = true;
    }
    if (!outcome.ok()) {
      reply_write(server, outcome, "", connection.out);
      return true;
    }
  }
  WriteOutcome outcome = writes.finish();
  if (indexes) indexes->finish(outcome);
  reply_write(server, outcome, reply, connection.out);
  return true;
}

}  // namespace

const CommandSpec* find_command(std::string_view name) {
  const auto found = table().find(lowered(name));
  return found == table().end() ? nullptr : found->second;
}

std::vector<const CommandSpec*> all_commands() {
  std::vector<const CommandSpec*> all;
  for (const auto& [name, spec] : table()) all.push_back(spec);
  return all;
}

Lane lane_of(const Connection& connection, const Args& args) {
  if (connection.in_multi) return Lane::kWorker;
  const CommandSpec* spec = find_command(args[0]);
  if (spec == nullptr) return Lane::kAny;
  const auto is = [&](std::string_view name, std::string_view subcommand) {
    return equals_ignoring_case(spec->name, name) && args.size() > 1 &&
           equals_ignoring_case(args[1], subcommand);
  };
  // These commands can block for a long time, and must not delay other clients.
  if (is("info", "migrations")) return Lane::kAdmin;
  if (is("clusterx", "drain") || (spec->flags & kAdminLane) != 0) return Lane::kAdmin;
  if (is("debug", "stall")) return Lane::kStall;
  if ((spec->flags & (kReads | kWrites | kWorkerLane)) != 0) return Lane::kWorker;
  return (spec->flags & kControlLane) != 0 ? Lane::kControl : Lane::kAny;
}

void reply_write(Server& server, const WriteOutcome& outcome, std::string_view reply,
                 std::string& out) {
  switch (outcome.kind) {
    case WriteOutcome::Kind::kAcknowledged:
      out += reply;
      return;
    case WriteOutcome::Kind::kRejected:
      reply_no_lease(server, outcome.detail, out);
      return;
    case WriteOutcome::Kind::kUncertain:
      reply_error(out, "UNCERTAIN the write may have been applied but is not acknowledged: " +
                           outcome.detail + " (epoch " + std::to_string(outcome.epoch) + ")");
      return;
    case WriteOutcome::Kind::kFailed:
      reply_error(out, "ERR write failed: " + outcome.detail);
      return;
  }
}

bool run_command(Server& server, Connection& connection, const Args& args) {
  const CommandSpec* spec = find_command(args[0]);
  if (spec == nullptr || !arity_matches(*spec, args)) {
    connection.multi_failed = connection.in_multi;
    reply_error(connection.out, spec == nullptr
                                    ? "ERR unknown command '" + args[0].substr(0, 128) + "'"
                                    : std::string("ERR wrong number of arguments for '") +
                                          spec->name + "' command");
    return true;
  }
  if (!connection.parked_since) server.count_command();
  if (equals_ignoring_case(spec->name, "exec")) return run_transaction(server, connection);
  if (handle_transaction(connection, spec, args)) return true;
  if (equals_ignoring_case(spec->name, "evalwrites")) return run_script(server, connection, args);
  return run_unit(server, connection, {{spec, &args}}, false);
}

}  // namespace kvgate
