// Keyspace commands. They cover only the slots that are visible to clients on this server.
#include <fnmatch.h>

#include <algorithm>
#include <limits>

#include "commands.hpp"
#include "data.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

void dbsize(Call& call) {
  int64_t count = 0;
  const std::unique_ptr<rocksdb::Iterator> at = call.unit.iterator();
  for (const auto& [first, last] : call.server.visible_slots()) {
    for (int slot = first; slot <= last; ++slot) {
      visit_keys(*at, slot, [&](std::string_view) {
        ++count;
        return true;
      });
    }
  }
  if (call.unit.read_ok(at->status())) reply_integer(call.out, count);
}

// Appends matching keys, one whole slot at a time from `slot`, until there are at least `wanted`.
// Returns the next slot, or 0 at the end.
int collect_slots(Call& call, rocksdb::Iterator& at, int slot, const std::string& pattern,
                  uint64_t wanted, std::vector<std::string>& keys) {
  for (const auto& [first, last] : call.server.visible_slots()) {
    for (slot = std::max(slot, first); slot <= last; ++slot) {
      if (keys.size() >= wanted) return slot;
      visit_keys(at, slot, [&](std::string_view key) {
        std::string name(key);
        if (fnmatch(pattern.c_str(), name.c_str(), 0) == 0) keys.push_back(std::move(name));
        return true;
      });
    }
  }
  return 0;
}

void reply_keys(std::string& out, const std::vector<std::string>& keys) {
  reply_array(out, keys.size());
  for (const std::string& key : keys) reply_bulk(out, key);
}

void keys(Call& call) {
  std::vector<std::string> found;
  const std::unique_ptr<rocksdb::Iterator> at = call.unit.iterator();
  collect_slots(call, *at, 0, call.args[1], std::numeric_limits<uint64_t>::max(), found);
  if (call.unit.read_ok(at->status())) reply_keys(call.out, found);
}

// Runs "SCAN cursor [MATCH pattern] [COUNT count]". The cursor is a slot number and a reply
// contains whole slots, so a key that exists throughout the scan is returned exactly once.
void scan(Call& call) {
  int64_t slot = 0;
  uint64_t count = 10;
  std::string pattern = "*";
  bool ok =
      parse_int(call.args[1], slot) && slot >= 0 && slot < kSlots && call.args.size() % 2 == 0;
  for (size_t i = 2; ok && i < call.args.size(); i += 2) {
    if (equals_ignoring_case(call.args[i], "match")) {
      pattern = call.args[i + 1];
    } else {
      ok = equals_ignoring_case(call.args[i], "count") && parse_uint(call.args[i + 1], count) &&
           count > 0;
    }
  }
  if (!ok) {
    reply_error(call.out, "ERR syntax error: SCAN cursor [MATCH pattern] [COUNT count]");
    return;
  }
  std::vector<std::string> found;
  const std::unique_ptr<rocksdb::Iterator> at = call.unit.iterator();
  const int next = collect_slots(call, *at, static_cast<int>(slot), pattern, count, found);
  if (!call.unit.read_ok(at->status())) return;
  reply_array(call.out, 2);
  reply_bulk(call.out, std::to_string(next));
  reply_keys(call.out, found);
}

// Runs "FLUSHALL [SYNC|ASYNC]". It names no slot, so in a group it needs a permit for all of them.
void flush_all(Call& call) {
  Server& server = call.server;
  if (call.args.size() > 2 || (call.args.size() == 2 && lowered(call.args[1]) != "sync" &&
                               lowered(call.args[1]) != "async"))
    return reply_error(call.out, "ERR syntax error: FLUSHALL [SYNC|ASYNC]");
  if (server.gate().role() == Role::kReplica)
    return reply_error(call.out, "READONLY You can't write against a read only replica.");
  const Storage::KeyLocks locks(server.storage());
  Admission admission = server.group() != nullptr ? server.group()->enter_all()
                                                  : server.gate().enter(WriteClass::kClient);
  if (server.group() != nullptr && !admission) {
    return reply_error(call.out, std::string("TRYAGAIN cannot flush the group's slots (reason=") +
                                     admission.reason() + ")");
  }
  rocksdb::WriteBatch batch;
  for (const auto& [first, last] : server.visible_slots())
    batch.DeleteRange(slot_prefix(first), slot_prefix(last + 1));
  PermittedWrites writes(server.storage(), WriteClass::kClient, std::move(admission));
  const WriteOutcome written = batch.Count() == 0 ? WriteOutcome() : writes.write(&batch);
  reply_write(server, written.ok() ? writes.finish() : written, "+OK\r\n", call.out);
}

}  // namespace

const std::vector<CommandSpec>& keyspace_commands() {
  static const std::vector<CommandSpec> commands = {
      {"dbsize", 1, kReads, 0, 0, 0, dbsize},
      {"flushall", -1, kWorkerLane | kNotInMulti, 0, 0, 0, flush_all},
      {"keys", 2, kReads, 0, 0, 0, keys},
      {"scan", -2, kReads, 0, 0, 0, scan},
  };
  return commands;
}

}  // namespace kvgate
