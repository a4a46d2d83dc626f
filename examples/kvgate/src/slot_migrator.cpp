#include "slot_migrator.hpp"

#include <unistd.h>

#include <algorithm>

#include "server.hpp"

namespace kvgate {

namespace {

constexpr size_t kMaxRememberedMigrations = 1'024;

}  // namespace

SlotMigrator::SlotMigrator(Server& server) : server_(server), store_(server.storage()) {}

bool SlotMigrator::begin(const tenure::ShardCopy& copy, const std::string& host, uint16_t port) {
  std::shared_ptr<SlotSender> previous;
  {
    std::lock_guard<std::mutex> guard(mutex_);
    if (server_.gate().role() != Role::kPrimary) return false;
    std::shared_ptr<SlotSender>& sender = senders_[copy.id];
    if (sender && sender->matches(copy)) return true;
    previous = std::move(sender);
    sender = std::make_shared<SlotSender>(server_, copy, host, port);
  }
  if (previous) previous->stop();
  return true;
}

std::shared_ptr<SlotSender> SlotMigrator::find(const tenure::ShardCopy& copy) {
  std::lock_guard<std::mutex> guard(mutex_);
  const auto found = senders_.find(copy.id);
  return found != senders_.end() && found->second->matches(copy) ? found->second : nullptr;
}

void SlotMigrator::cancel(const tenure::ShardCopy& copy) {
  std::shared_ptr<SlotSender> stopped;
  {
    std::lock_guard<std::mutex> guard(mutex_);
    const auto found = senders_.find(copy.id);
    if (found == senders_.end() || !found->second->matches(copy)) return;
    stopped = std::move(found->second);
    senders_.erase(found);
  }
  stopped->stop();
}

void SlotMigrator::attach(int socket, ImportRequest request) {
  std::lock_guard<std::mutex> guard(mutex_);
  if (server_.gate().role() != Role::kPrimary) {
    ::close(socket);
    return;
  }
  received_.insert(request.migration);
  if (received_.size() > kMaxRememberedMigrations) received_.erase(received_.begin());
  std::unique_ptr<SlotReceiver> previous;
  for (auto at = receivers_.begin(); at != receivers_.end();) {
    const bool same = (*at)->migration() == request.migration;
    if (same) previous = std::move(*at);
    at = same || (*at)->finished() ? receivers_.erase(at) : std::next(at);
  }
  receivers_.push_back(std::make_unique<SlotReceiver>(server_, store_, socket, std::move(request),
                                                      std::move(previous)));
}

bool SlotMigrator::receives(uint64_t migration) {
  std::lock_guard<std::mutex> guard(mutex_);
  return received_.count(migration) != 0;
}

WriteOutcome SlotMigrator::drop(const std::vector<SlotRange>& slots, uint64_t upto) {
  const Storage::Use in_use = server_.storage().use();
  PermittedWrites writes = server_.sharding().internal_writes();
  const WriteOutcome outcome = store_.drop(writes, slots, upto);
  return outcome.ok() ? writes.finish() : outcome;
}

void SlotMigrator::stop() {
  std::map<uint64_t, std::shared_ptr<SlotSender>> senders;
  std::vector<std::unique_ptr<SlotReceiver>> receivers;
  {
    std::lock_guard<std::mutex> guard(mutex_);
    senders.swap(senders_);
    receivers.swap(receivers_);
  }
  // Stop them explicitly: a running callback may still hold a reference.
  for (const auto& [migration, sender] : senders) sender->stop();
}

std::string SlotMigrator::describe() {
  std::lock_guard<std::mutex> guard(mutex_);
  const auto is_running = [](const auto& receiver) { return !receiver->finished(); };
  uint64_t missing = 0;
  for (const auto& [migration, sender] : senders_) missing += sender->progress().lag;
  return "copies_out:" + std::to_string(senders_.size()) +
         "\r\ncopies_out_missing_bytes:" + std::to_string(missing) + "\r\ncopies_in:" +
         std::to_string(std::count_if(receivers_.begin(), receivers_.end(), is_running)) + "\r\n";
}

}  // namespace kvgate
