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
#include "slot_migrator.hpp"
#include "storage.hpp"

namespace kvgate {

class Server;

// Redirect target for a slot.
struct SlotPrimary {
  std::string address;       // empty if this server is the primary, or there is none
  bool migrating_here = false;  // the slot may have arrived before the local routing table shows it
};

class Sharding final : public tenure::ShardHost {
 public:
  explicit Sharding(Server& server) : server_(server), migrator_(server) {}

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
  bool is_primary_for(int slot) const {
    uint64_t word = 0;
    return may_read(slot, false, word);
  }
  SlotPrimary primary_of(int slot);
  // Returns this server's group, or an empty string.
  std::string group() const;
  // Returns the slots of this server's group.
  std::vector<SlotRange> slots() const;
  Topology topology() const;
  // Lines for INFO.
  std::string describe();

  // Starts internal writes under the group's gate.
  PermittedWrites internal_writes() const;
  // Waits until all required replicas have acknowledged the log up to `position`.
  bool confirmed(uint64_t position, std::chrono::milliseconds timeout);
  // Checks that a migration may write here now. Returns an error message, or an empty string if it
  // may. `epoch` is the source primary's epoch.
  std::string validate(uint64_t migration, uint64_t epoch,
                       const std::vector<SlotRange>& slots) const;
  SlotMigrator& migrator() { return migrator_; }

  tenure::Result<void> follow(std::string_view group, std::string_view primary,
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
  tenure::Result<void> unpark(const std::vector<tenure::ShardRange>& ranges) override;
  tenure::Result<void> drop_shards(std::string_view group,
                                   const std::vector<tenure::ShardRange>& ranges,
                                   uint64_t upto) override;
  tenure::Result<void> drop_group(std::string_view group) override;

 private:
  // Returns whether this server has every acknowledged write of its group. The result is cached
  // briefly.
  bool in_sync() const;
  // Keeps an empty server from becoming primary and wiping the data of other replicas. Fails with
  // Unavailable if one of them has data, and with Timeout until all live ones have replied.
  tenure::Result<void> check_replicas_empty(std::string_view group) const;
  // Records a group's epoch. Rejects a stale epoch, and any group other than the one whose data is
  // stored here.
  tenure::Result<void> observe(std::string_view group, uint64_t epoch);
  // Returns whether the routing table has been loaded, so that queries do not block.
  bool has_routing_table() const;

  Server& server_;
  SlotMigrator migrator_;
  std::optional<tenure::Shards> shards_;
  const tenure_routes* routes_ = nullptr;
  std::mutex role_mutex_;  // held during role changes
  mutable std::mutex mutex_;
  std::string group_;
  uint64_t epoch_ = 0;  // the group's latest epoch
  uint64_t primary_epoch_ = 0;    // latest epoch in which this server was the primary
  mutable std::mutex in_sync_mutex_;
  mutable bool in_sync_ = false;
  mutable std::chrono::steady_clock::time_point in_sync_expiry_;
};

}  // namespace kvgate
