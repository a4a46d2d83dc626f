#include "slot_access.hpp"

#include <chrono>
#include <string>

#include "server.hpp"

namespace kvgate {

namespace {

// How long a request waits for a slot that may already have migrated here. Otherwise two servers
// with different routing table versions would bounce the client back and forth.
constexpr std::chrono::milliseconds kArrivalWait{50};
// The same wait, for a client that was redirected and has come back.
constexpr std::chrono::milliseconds kBounceWait{1'000};

}  // namespace

SlotAccess::SlotAccess(Server& server, const Connection& connection, int slot, bool writes)
    : server_(server), slot_(slot), from_replica_(connection.reads_from_replica) {
  if (!writes) {
    granted_ = server.sharding().may_read(slot, from_replica_, word_);
    return;
  }
  tenure::RoutePermit permit = server.sharding().enter(slot);
  granted_ = bool(permit);
  if (granted_) permit_.emplace(std::move(permit));
}

PermittedWrites SlotAccess::writes() {
  return PermittedWrites(server_.storage(), WriteClass::kClient, std::move(*permit_));
}

WriteOutcome SlotAccess::commit(rocksdb::WriteBatch* batch) {
  if (permit_ && batch->Count() != 0) {
    PermittedWrites permitted = writes();
    const WriteOutcome written = permitted.write(batch);
    return written.ok() ? permitted.finish() : written;
  }
  uint64_t word = 0;
  const bool held = permit_ ? permit_->finish()
                            : server_.sharding().may_read(slot_, from_replica_, word) &&
                                  word == word_;
  WriteOutcome outcome;
  if (!held) outcome.kind = WriteOutcome::Kind::kRejected;
  return outcome;
}

bool redirect(Server& server, Connection& connection, int slot) {
  const SlotPrimary primary = server.sharding().primary_of(slot);
  const std::chrono::milliseconds arrival =
      connection.redirected_slot == slot ? kBounceWait : kArrivalWait;
  const std::chrono::milliseconds limit = primary.address.empty() ? server.shards_wait()
                                          : primary.migrating_here   ? arrival
                                                                 : arrival.zero();
  if (server.parking().admits(connection, limit)) return false;
  connection.redirected_slot = primary.address.empty() ? -1 : slot;
  reply_error(connection.out, primary.address.empty()
                                  ? "CLUSTERDOWN The slot has no primary"
                                  : "MOVED " + std::to_string(slot) + " " + primary.address);
  return true;
}

}  // namespace kvgate
