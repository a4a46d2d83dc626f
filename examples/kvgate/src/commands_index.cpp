// Commands on indexes of hashes.
#include "commands.hpp"
#include "data.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

bool require_indexes(Call& call) {
  if (call.server.indexed()) return true;
  reply_error(call.out, "ERR indexes are disabled; start the server with --indexes yes");
  return false;
}

// Runs "INDEX.CREATE name ON field". The index can be read once it has been built.
void index_create(Call& call) {
  if (!require_indexes(call)) return;
  std::string error = "syntax error: INDEX.CREATE name ON field";
  if (equals_ignoring_case(call.args[2], "on") &&
      call.server.indexes().create(call.args[1], call.args[3], error)) {
    reply_simple(call.out, "OK");
  } else {
    reply_error(call.out, "ERR " + error);
  }
}

// Runs "INDEX.FILL name slot". Replies with the slot at which to continue: the first one that this
// call did not backfill.
void index_fill(Call& call) {
  if (!require_indexes(call)) return;
  int64_t slot = 0;
  std::string error = "the slot is not an integer or out of range";
  std::optional<int> next;
  if (parse_int(call.args[2], slot) && slot >= 0 && slot < kSlots)
    next = call.server.indexes().fill(call.args[1], static_cast<int>(slot), error);
  if (next) {
    reply_integer(call.out, *next);
  } else {
    reply_error(call.out, "ERR " + error);
  }
}

// Runs "INDEX.GET name value". Replies with the keys, in this server's slots, of the hashes whose
// field has that value.
void index_get(Call& call) {
  if (!require_indexes(call)) return;
  std::string error;
  std::optional<IndexLease> lease = call.server.indexes().lease(error);
  if (!lease) {
    reply_error(call.out, "TRYAGAIN " + error);
    return;
  }
  const Index* const index = lease->find(call.args[1]);
  if (index == nullptr || !index->readable) {
    reply_error(call.out, index == nullptr ? "ERR no such index" : "ERR the index is being built");
    return;
  }
  std::string keys;
  size_t count = 0;
  const std::unique_ptr<rocksdb::Iterator> at = call.unit.iterator();
  for (const auto& [first, last] : call.server.visible_slots()) {
    for (int slot = first; slot <= last; ++slot) {
      const std::string prefix = entry_prefix(slot, *index, call.args[2]);
      for (at->Seek(prefix); at->Valid() && at->key().starts_with(prefix); at->Next(), ++count)
        reply_bulk(keys, at->key().ToStringView().substr(prefix.size()));
    }
  }
  if (!call.unit.read_ok(at->status())) return;
  if (!lease->finish()) {
    reply_error(call.out, "TRYAGAIN the catalog lease expired during the read");
    return;
  }
  reply_array(call.out, count);
  call.out += keys;
}

}  // namespace

const std::vector<CommandSpec>& index_commands() {
  static const std::vector<CommandSpec> commands = {
      {"index.create", 4, kAdminLane | kNotInMulti, 0, 0, 0, index_create},
      {"index.fill", 3, kAdminLane | kNotInMulti, 0, 0, 0, index_fill},
      {"index.get", 3, kReads, 0, 0, 0, index_get},
  };
  return commands;
}

}  // namespace kvgate
