// The callbacks of a server in a sharded cluster: those of failover.hpp, and six more through which
// Tenure migrates slots.
#pragma once

#include <tenure/shards.hpp>

namespace kvgate {

class Server;

class ShardHost final : public tenure::ShardHost {
 public:
  explicit ShardHost(Server& server) : server_(server) {}

  std::vector<tenure::ReplicationMode> modes() const override;
  tenure::Result<tenure::Position> position(std::string_view group) override;
  tenure::Result<void> follow(std::string_view group,
                              const std::optional<tenure::Upstream>& primary,
                              uint64_t epoch) override;
  tenure::Result<void> promote(std::string_view group, uint64_t epoch) override;

  tenure::Result<void> copy_begin(const tenure::ShardCopy& copy) override;
  tenure::Result<tenure::CopyProgress> copy_poll(const tenure::ShardCopy& copy) override;
  tenure::Result<void> copy_finish(const tenure::ShardCopy& copy, uint64_t offset) override;
  tenure::Result<void> copy_end(const tenure::ShardCopy& copy, tenure::CopyOutcome) override;
  tenure::Result<void> drop_shards(std::string_view group,
                                   const std::vector<tenure::ShardRange>& ranges) override;
  tenure::Result<void> drop_group(std::string_view group) override;

 private:
  Server& server_;
};

}  // namespace kvgate
