#include "slot_migrator.hpp"

#include <unistd.h>

#include <algorithm>

#include "server.hpp"

namespace kvgate {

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

void SlotMigrator::end(uint64_t migration) {
  std::shared_ptr<SlotSender> stopped;
  {
    std::lock_guard<std::mutex> guard(mutex_);
    const auto found = senders_.find(migration);
    if (found == senders_.end()) return;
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
  std::unique_ptr<SlotReceiver> previous;
  for (auto at = receivers_.begin(); at != receivers_.end();) {
    const bool same = (*at)->migration() == request.migration;
    if (same) previous = std::move(*at);
    at = same || (*at)->finished() ? receivers_.erase(at) : std::next(at);
  }
  receivers_.push_back(
      std::make_unique<SlotReceiver>(server_, socket, std::move(request), std::move(previous)));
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
  return "copies_out:" + std::to_string(senders_.size()) + "\r\ncopies_in:" +
         std::to_string(std::count_if(receivers_.begin(), receivers_.end(), is_running)) + "\r\n";
}

}  // namespace kvgate
