// The server's part in a sharded cluster, where each hash slot is a shard. The server is a replica
// of one group. Tenure elects the group's primary and migrates slots between groups. This class
// implements the ShardHost callbacks and decides which requests may be served locally.
#pragma once

#include <chrono>
#include <cstdint>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <tenure/shards.hpp>
#include <vector>

#include "cluster.hpp"
#include "slot_mover.hpp"
#include "storage.hpp"

namespace kvgate {

class Server;

// Place to which a client of a slot is sent.
struct SlotLeader {
  std::string address;       // empty when the leader is this server, or nobody
  bool moving_here = false;  // a move may have brought the slot here before this server knows
};

class Sharding final : public tenure::ShardHost {
 public:
  explicit Sharding(Server& server) : server_(server), mover_(server) {}

  // Registers this server. follow() or lead() may be called immediately.
  bool open(std::string& error);
  // Drains and resigns as primary, and stops all copies.
  void close();

  // Requests a write permit for a slot.
  tenure::RoutePermit enter(int slot) const { return shards_->enter(static_cast<uint32_t>(slot)); }
  // Returns whether a read of a slot may be served. Check before and after the read: the result is
  // valid if `word` is unchanged. With `from_replica`, an in-sync replica may serve its group's
  // slots; the caller must then hold a Storage::Use.
  bool may_read(int slot, bool from_replica, uint64_t& word) const;
  // Returns whether a write to a slot would be admitted now. Takes no lock and no permit.
  bool leads(int slot) const {
    uint64_t word = 0;
    return may_read(slot, false, word);
  }
  SlotLeader leader_of(int slot);
  // Returns the group of which this server is a member; empty for none.
  std::string group() const;
  // Returns the slots of this server's group.
  std::vector<SlotRange> slots() const;
  Topology topology() const;
  // Lines for INFO.
  std::string describe();

  // Begins writes of the server's own, under the gate of its group.
  PermittedWrites own_writes() const;
  // Waits until all members of the group that count have confirmed the log up to a position.
  bool confirmed(uint64_t position, std::chrono::milliseconds timeout);
  // Returns why data of a move may not be written here now; empty when they may. `epoch` is that of
  // the source's office.
  std::string objection(uint64_t move, uint64_t epoch, const std::vector<SlotRange>& slots) const;
  SlotMover& mover() { return mover_; }

  tenure::Result<void> follow(std::string_view group, std::string_view leader,
                              std::string_view address, uint64_t epoch) override;
  tenure::Result<void> lead(std::string_view group, uint64_t epoch,
                      std::chrono::milliseconds timeout) override;
  tenure::Result<void> position(std::string_view group, uint64_t& out) override;
  tenure::Result<void> acked(std::string_view group, std::string_view node, uint64_t& out) override;
  tenure::Result<void> copy_begin(const tenure::ShardCopy& copy) override;
  tenure::Result<void> copy_poll(const tenure::ShardCopy& copy, tenure::CopyProgress& out) override;
  tenure::Result<void> copy_finish(const tenure::ShardCopy& copy, uint64_t position,
                             std::chrono::milliseconds timeout) override;
  tenure::Result<void> copy_cancel(const tenure::ShardCopy& copy) override;
  tenure::Result<void> unpark(const std::vector<tenure::ShardRange>& runs) override;
  tenure::Result<void> drop_shards(std::string_view group,
                                   const std::vector<tenure::ShardRange>& runs,
                                   uint64_t upto) override;
  tenure::Result<void> drop_group(std::string_view group) override;

 private:
  // Returns whether this server has every acknowledged write of its group. The result is cached
  // briefly.
  bool in_sync() const;
  // Makes sure that no other member of a group has data which this server, that has none, would
  // replace. The status is TENURE_ERR_UNAVAILABLE when one has, and TENURE_ERR_TIMEOUT until all
  // have answered.
  tenure::Result<void> look_for_data(std::string_view group) const;
  // Takes note of an office of a group. Refuses an office that is behind, and a group other than
  // the one that the data belong to.
  tenure::Result<void> observe(std::string_view group, uint64_t epoch);
  // Returns whether the table of shards is known here, so that questions are answered at once.
  bool knows_table() const;

  Server& server_;
  SlotMover mover_;
  std::optional<tenure::Shards> shards_;
  const tenure_routes* routes_ = nullptr;
  std::mutex role_mutex_;  // held while the part in the group changes
  mutable std::mutex mutex_;
  std::string group_;
  uint64_t epoch_ = 0;  // latest office of the group
  uint64_t led_ = 0;    // latest office of this server
  mutable std::mutex in_sync_mutex_;
  mutable bool in_sync_ = false;
  mutable std::chrono::steady_clock::time_point ask_again_;  // end of the validity of `in_sync_`
};

}  // namespace kvgate
