// Manages outgoing and incoming slot copies. They run only while this server is its group's
// primary.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <tenure/shards.hpp>
#include <vector>

#include "slot_receiver.hpp"
#include "slot_sender.hpp"

namespace kvgate {

class Server;

class SlotMigrator {
 public:
  explicit SlotMigrator(Server& server) : server_(server) {}

  // Starts a copy, or resumes it after the target's primary has changed. Returns false unless this
  // server is the primary.
  bool begin(const tenure::ShardCopy& copy, const std::string& host, uint16_t port);
  // Returns the sender for this copy, or nullptr if it has not started.
  std::shared_ptr<SlotSender> find(const tenure::ShardCopy& copy);
  void end(uint64_t migration);

  // Receives slots from the source on this socket. Takes ownership of the socket.
  void attach(int socket, ImportRequest request);

  // Stops all copies. Call it after the role has changed, so that no new copy can start.
  void stop();
  // Lines for INFO.
  std::string describe();

 private:
  Server& server_;
  std::mutex mutex_;
  std::map<uint64_t, std::shared_ptr<SlotSender>> senders_;  // by migration
  std::vector<std::unique_ptr<SlotReceiver>> receivers_;
};

}  // namespace kvgate
