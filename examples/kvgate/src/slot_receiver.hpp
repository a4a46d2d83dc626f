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
  uint64_t migration = 0;
  uint64_t epoch = 0;
  std::vector<SlotRange> slots;
  bool restart = false;
};

class SlotReceiver {
 public:
  // Takes ownership of the socket. `previous` is the receiver of the source's last connection, if
  // any. It is stopped first, so that older data cannot overwrite newer data.
  SlotReceiver(Server& server, SlotStore& store, int socket, ImportRequest request,
               std::unique_ptr<SlotReceiver> previous);
  ~SlotReceiver();

  uint64_t migration() const { return request_.migration; }
  bool finished() const { return finished_.load(); }

 private:
  void run();
  // Each returns an error message, or an empty string on success.
  std::string begin();
  std::string write_batches(Args& frame);
  std::string write(PermittedWrites& writes, const Args& frame);

  Server& server_;
  SlotStore& store_;
  const ImportRequest request_;
  const SlotStore::Validator validate_;
  std::unique_ptr<SlotReceiver> former_;
  Link link_;
  std::atomic<bool> stopping_{false};
  std::atomic<bool> finished_{false};
  std::thread thread_;
};

}  // namespace kvgate
