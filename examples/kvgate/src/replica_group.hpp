// A group without shards (--replica-group): its primary serves every key.
#pragma once

#include <optional>
#include <string>
#include <tenure/replica.hpp>

#include "group.hpp"

namespace kvgate {

class Server;

class ReplicaGroup final : public Group {
 public:
  explicit ReplicaGroup(Server& server) : server_(server) {}

  bool open(const std::string& address, std::string& error) override;
  tenure::Result<void> close() override;
  Admission enter(int) override { return enter_all(); }
  Admission enter_all() override { return Admission(replica_->gate().enter()); }
  void confirmed(uint64_t replica_id, LogPosition position) override;
  tenure::Result<void> report_link(bool is_up) override;
  tenure::Result<void> report_health(const std::optional<std::string>& problem) override;
  bool may_read(int slot, bool from_replica, uint64_t& stamp) override;
  bool is_primary() override { return replica_->gate().check(); }
  std::optional<std::string> redirect(int slot) override;
  Topology topology() override;

 private:
  // Returns the primary if it is known, and is another server.
  std::optional<tenure::Location> other_primary() const;

  Server& server_;
  std::string address_;
  std::optional<tenure::Replica> replica_;
};

}  // namespace kvgate
