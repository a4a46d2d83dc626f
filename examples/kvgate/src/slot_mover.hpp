// Copies of slots from this server's group to others, and from others to this one. They run only
// while the server leads its group.
#pragma once

#include <chrono>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <set>
#include <string>
#include <tenure/shards.hpp>
#include <vector>

#include "slot_receiver.hpp"
#include "slot_sender.hpp"
#include "slot_store.hpp"

namespace kvgate {

class Server;

class SlotMover {
 public:
  explicit SlotMover(Server& server);

  // Begins to send slots, or goes on after the target has changed its leader. Returns false unless
  // this server leads its group.
  bool begin(const tenure::ShardCopy& copy, const std::string& host, uint16_t port);
  // Returns the copy to that leader; nullptr when none was begun.
  std::shared_ptr<SlotSender> find(const tenure::ShardCopy& copy);
  void cancel(const tenure::ShardCopy& copy);

  // Takes slots from the source at the other end of the socket. Takes ownership of the socket.
  void attach(int socket, ImportRequest request);
  // Returns whether this server was sent data of a move. The slots may be its own before it knows.
  bool receives(uint64_t move);

  // Deletes slots, except for those that a move with a number above `upto` has brought.
  WriteOutcome drop(const std::vector<SlotRange>& slots, uint64_t upto);
  // As SlotStore::dropped().
  bool dropped(int slot) const { return store_.dropped(slot); }

  // Ends all copies. Call it after the role has changed, so that none begins after that.
  void stop();
  // Lines for INFO.
  std::string describe();

 private:
  Server& server_;
  SlotStore store_;
  std::mutex mutex_;
  std::map<uint64_t, std::shared_ptr<SlotSender>> senders_;  // by move
  std::vector<std::unique_ptr<SlotReceiver>> receivers_;
  std::set<uint64_t> received_;  // latest moves whose data came here
};

}  // namespace kvgate
