// Request routing in a group: a request is served locally, redirected or parked.
#pragma once

#include <cstdint>
#include <optional>

#include "connection.hpp"
#include "gatekeeper.hpp"
#include "storage.hpp"

namespace kvgate {

class Server;

// One request's access to its slot, including a permit if it writes. Acquire it before the first
// read, so that a read-modify-write never uses stale data.
class SlotAccess {
 public:
  SlotAccess(Server& server, const Connection& connection, int slot, bool writes);

  bool granted() const { return granted_; }
  // Begins the writes of a request that writes several batches.
  PermittedWrites writes();
  // Completes the request and writes its batch, if any. After kRejected, nothing was written and
  // the data that was read must not be returned.
  WriteOutcome commit(rocksdb::WriteBatch* batch);

 private:
  Server& server_;
  const int slot_;
  const bool from_replica_;
  bool granted_ = false;
  uint64_t stamp_ = 0;
  std::optional<Admission> permit_;
};

// Redirects the client to the slot's primary. Returns false if the request must be parked instead,
// because a failover, a switchover or a cutover is in progress.
bool redirect(Server& server, Connection& connection, int slot);

}  // namespace kvgate
