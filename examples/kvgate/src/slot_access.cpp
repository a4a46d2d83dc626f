#include "slot_access.hpp"

#include <string>

#include "server.hpp"

namespace kvgate {

SlotAccess::SlotAccess(Server& server, const Connection& connection, int slot, bool writes)
    : server_(server), slot_(slot), from_replica_(connection.reads_from_replica) {
  if (!writes) {
    granted_ = server.group()->may_read(slot, from_replica_, stamp_);
    return;
  }
  granted_ = bool(permit_.emplace(server.group()->enter(slot)));
}

PermittedWrites SlotAccess::writes() {
  return PermittedWrites(server_.storage(), WriteClass::kClient, std::move(*permit_));
}

WriteOutcome SlotAccess::commit(rocksdb::WriteBatch* batch) {
  if (permit_) return writes().commit(batch);
  uint64_t stamp = 0;
  const bool held = server_.group()->may_read(slot_, from_replica_, stamp) && stamp == stamp_;
  WriteOutcome outcome;
  if (!held) outcome.kind = WriteOutcome::Kind::kRejected;
  return outcome;
}

bool redirect(Server& server, Connection& connection, int slot) {
  const std::optional<std::string> address = server.group()->redirect(slot);
  if (!address && server.parking().admits(connection, server.shards_wait())) return false;
  reply_error(connection.out, address ? "MOVED " + std::to_string(slot) + " " + *address
                                      : "CLUSTERDOWN The slot has no primary");
  return true;
}

}  // namespace kvgate
