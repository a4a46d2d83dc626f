// The target's side of a slot migration. A thread writes what the source sends, and acknowledges it
// once it would survive a failover of this group.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <thread>

#include "link.hpp"
#include "slot_store.hpp"

namespace kvgate {

class Server;

class SlotReceiver {
 public:
  // Takes ownership of the socket. `previous` is the receiver of the source's last connection, if
  // any. It is stopped first, so that older data cannot overwrite newer data.
  SlotReceiver(Server& server, int socket, ImportRequest request,
               std::unique_ptr<SlotReceiver> previous);
  ~SlotReceiver();

  uint64_t migration() const { return request_.migration; }
  bool finished() const { return finished_.load(); }

 private:
  void run();
  // Each of the following returns an error message, or an empty string on success.

  // Calls `action` under a permit for this migration's data.
  std::string with_permit(const std::function<std::string(PermittedWrites&)>& action);
  std::string begin();
  std::string write_batches(Args& frame);
  std::string write(PermittedWrites& writes, const Args& frame);

  Server& server_;
  const ImportRequest request_;
  std::unique_ptr<SlotReceiver> former_;
  Link link_;
  std::atomic<bool> stopping_{false};
  std::atomic<bool> finished_{false};
  std::thread thread_;
};

}  // namespace kvgate
