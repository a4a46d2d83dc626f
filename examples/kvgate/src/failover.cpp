#include "failover.hpp"

#include "server.hpp"

namespace kvgate {

using tenure::Error;
using tenure::Position;
using tenure::Result;
using tenure::Status;

// The feeders report each replica's acknowledgements to Tenure, as sync mode requires.
std::vector<tenure::ReplicationMode> Failover::modes() const {
  return {tenure::ReplicationMode::Sync, tenure::ReplicationMode::Async};
}

Result<Position> Failover::position(std::string_view) {
  if (server_.replica().resyncing()) return Position::resyncing();
  LogPosition end;
  const rocksdb::Status status = server_.storage().persisted_position(end);
  if (!status.ok()) return Error(Status::Io, "cannot write to the database: " + status.ToString());
  // GatedDB knows whether a full sync has loaded an older copy since the last call.
  if (server_.storage().gated().position().kind == tenure::PositionKind::Resyncing)
    return Position::resyncing();
  return Storage::is_empty(end) ? Position::empty() : Position::at(end.epoch, end.offset);
}

Result<void> Failover::follow(std::string_view group,
                              const std::optional<tenure::Upstream>& primary, uint64_t epoch) {
  set_group(group);
  primary_epoch_.store(0);
  if (!primary) return server_.detach() ? Result<void>() : Error(Status::Again);
  ReplicationSource source{"", 0, std::string(group), epoch, primary->replica_id};
  if (!parse_address(primary->address, source.host, source.port))
    return Error(Status::InvalidArgument, "cannot follow '" + primary->address + "': no HOST:PORT");
  server_.become_replica(source);
  return {};
}

Result<void> Failover::promote(std::string_view group, uint64_t epoch) {
  if (primary_epoch_.load() == epoch) return {};
  if (Result<void> detached = follow(group, std::nullopt, epoch); !detached) return detached;
  server_.become_primary();
  // This batch makes the log diverge from that of a deposed primary that keeps writing.
  if (Result<void> promoted = server_.storage().promote(epoch); !promoted) return promoted;
  primary_epoch_.store(epoch);
  return {};
}

std::string Failover::group() const {
  std::lock_guard<std::mutex> guard(mutex_);
  return group_;
}

void Failover::set_group(std::string_view group) {
  std::lock_guard<std::mutex> guard(mutex_);
  group_ = group;
}

}  // namespace kvgate
