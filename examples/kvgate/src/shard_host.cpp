#include "shard_host.hpp"

#include "server.hpp"

namespace kvgate {

using tenure::Error;
using tenure::Result;
using tenure::ShardCopy;
using tenure::Status;

std::vector<tenure::ReplicationMode> ShardHost::modes() const {
  return server_.failover()->modes();
}

Result<tenure::Position> ShardHost::position(std::string_view group) {
  return server_.failover()->position(group);
}

Result<void> ShardHost::follow(std::string_view group,
                               const std::optional<tenure::Upstream>& primary, uint64_t epoch) {
  return server_.failover()->follow(group, primary, epoch);
}

Result<void> ShardHost::promote(std::string_view group, uint64_t epoch) {
  return server_.failover()->promote(group, epoch);
}

Result<void> ShardHost::copy_begin(const ShardCopy& copy) {
  std::string host;
  uint16_t port = 0;
  if (!parse_address(copy.address, host, port))
    return Error(Status::Unavailable, "the target's address is not known");
  if (server_.migrator().begin(copy, host, port)) return {};
  return Error(Status::Unavailable, "this server is not the source's primary");
}

Result<tenure::CopyProgress> ShardHost::copy_poll(const ShardCopy& copy) {
  const std::shared_ptr<SlotSender> sender = server_.migrator().find(copy);
  if (!sender) return Error(Status::Unavailable, "the copy has not started");
  sender->resume();  // a poll after copy_finish() means that the cutover was abandoned
  return sender->progress();
}

Result<void> ShardHost::copy_finish(const ShardCopy& copy, uint64_t offset) {
  const std::shared_ptr<SlotSender> sender = server_.migrator().find(copy);
  return sender ? sender->finish(offset) : Error(Status::Unavailable, "the copy has not started");
}

Result<void> ShardHost::copy_end(const ShardCopy& copy, tenure::CopyOutcome) {
  server_.migrator().end(copy.id);
  return {};
}

Result<void> ShardHost::drop_shards(std::string_view group,
                                    const std::vector<tenure::ShardRange>& ranges) {
  std::vector<SlotRange> slots;
  for (const tenure::ShardRange& range : ranges) slots.emplace_back(range.first, range.last);
  const Storage::Use in_use = server_.storage().use();
  PermittedWrites writes(server_.storage(), WriteClass::kDeferrable,
                         server_.sharding().enter_internal(group));
  const WriteOutcome outcome = drop_slots(server_.storage(), writes, slots);
  if (outcome.ok()) return {};
  const bool has_failed = outcome.kind == WriteOutcome::Kind::kFailed;
  return Error(has_failed ? Status::Io : Status::Again, outcome.detail);
}

Result<void> ShardHost::drop_group(std::string_view) {
  server_.failover()->set_group("");
  std::string error;
  return server_.storage().clear(error) ? Result<void>() : Error(Status::Io, error);
}

}  // namespace kvgate
