// The target's side of a slot migration. A thread writes what the source sends, and acknowledges it
// once the group's in-sync replicas have it.
#pragma once

#include <atomic>
#include <cstdint>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "link.hpp"
#include "slot_store.hpp"

namespace kvgate {

class Server;

// The source's request: "IMPORTSLOTS migration epoch slots resume|restart". `epoch` is the source
// primary's epoch.
struct ImportRequest {
  uint64_t move = 0;
  uint64_t epoch = 0;
  std::vector<SlotRange> slots;
  bool anew = false;
};

class SlotReceiver {
 public:
  // Takes ownership of the socket. `previous` is the receiver of the source's last connection, if
  // any. It is stopped first, so that older data cannot overwrite newer data.
  SlotReceiver(Server& server, SlotStore& store, int socket, ImportRequest request,
               std::unique_ptr<SlotReceiver> former);
  ~SlotReceiver();

  uint64_t move() const { return request_.move; }
  bool ended() const { return ended_.load(); }

 private:
  void run();
  // Each returns an error message, or an empty string on success.
  std::string begin();
  std::string take(Args& frame);
  std::string write(PermittedWrites& writes, const Args& frame);

  Server& server_;
  SlotStore& store_;
  const ImportRequest request_;
  const SlotStore::Objection objection_;
  std::unique_ptr<SlotReceiver> former_;
  Link link_;
  std::atomic<bool> stopping_{false};
  std::atomic<bool> ended_{false};
  std::thread thread_;
};

}  // namespace kvgate
