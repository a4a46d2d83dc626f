// A group in a sharded cluster (--shards), where each hash slot is a shard. Tenure's routing table
// decides which requests this server may serve.
#pragma once

#include <optional>
#include <string>
#include <string_view>
#include <tenure/shards.hpp>
#include <vector>

#include "group.hpp"

namespace kvgate {

class Server;

class Sharding final : public Group {
 public:
  explicit Sharding(Server& server) : server_(server) {}

  bool open(const std::string& address, std::string& error) override;
  tenure::Result<void> close() override;
  Admission enter(int slot) override;
  Admission enter_all() override;
  void confirmed(uint64_t replica_id, LogPosition position) override;
  tenure::Result<void> report_link(bool is_up) override;
  tenure::Result<void> report_health(const std::optional<std::string>& problem) override;
  bool may_read(int slot, bool from_replica, uint64_t& stamp) override;
  bool is_primary() override;
  std::optional<std::string> redirect(int slot) override;
  Topology topology() override;

  // Requests a permit for the server's own writes to slots that the group does not own.
  Admission enter_internal(std::string_view group);
  // Requests a permit for the data of a migration. `epoch` is the source primary's epoch.
  tenure::Result<tenure::Permit> enter_copy(uint64_t migration, uint64_t epoch);
  // Returns the slots of this server's group.
  std::vector<SlotRange> slots();
  // Lines for INFO. Blocks on the ledger.
  std::string describe_migrations();

 private:
  Server& server_;
  std::optional<tenure::Shards> shards_;
};

}  // namespace kvgate
