// The three callbacks through which Tenure fails this server over. Tenure elects the primary from
// the replicas' log positions, so the server has no election code.
#pragma once

#include <atomic>
#include <cstdint>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <tenure/replica.hpp>

namespace kvgate {

class Server;

class Failover final : public tenure::ReplicaHost {
 public:
  explicit Failover(Server& server) : server_(server) {}

  std::vector<tenure::ReplicationMode> modes() const override;
  tenure::Result<tenure::Position> position(std::string_view group) override;
  tenure::Result<void> follow(std::string_view group,
                              const std::optional<tenure::Upstream>& primary,
                              uint64_t epoch) override;
  tenure::Result<void> promote(std::string_view group, uint64_t epoch) override;

  // Returns the group that Tenure has assigned to this server, or an empty string.
  std::string group() const;
  void set_group(std::string_view group);
  // Returns the epoch in which this server was promoted, or 0 if it is not the primary.
  uint64_t primary_epoch() const { return primary_epoch_.load(); }

 private:
  Server& server_;
  std::atomic<uint64_t> primary_epoch_{0};
  mutable std::mutex mutex_;
  std::string group_;
};

}  // namespace kvgate
