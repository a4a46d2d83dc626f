// The source's side of a slot migration. A thread sends the slots' keys to the target's primary,
// and then streams changes from the write-ahead log.
#pragma once

#include <rocksdb/write_batch.h>

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <mutex>
#include <optional>
#include <string>
#include <tenure/shards.hpp>
#include <thread>
#include <vector>

#include "link.hpp"
#include "slot_store.hpp"

namespace kvgate {

class Server;

class SlotSender {
 public:
  // `host` and `port` are the address of the target's primary.
  SlotSender(Server& server, const tenure::ShardCopy& copy, std::string host, uint16_t port);
  ~SlotSender();
  // Stops the thread and interrupts finish(). Takes at most a second. The database is not read
  // afterwards.
  void stop();

  // Returns whether `copy` is the same migration between the same primaries.
  bool matches(const tenure::ShardCopy& copy) const {
    return copy.id == id_ && copy.epoch == epoch_ && copy.target_epoch == target_epoch_;
  }

  tenure::CopyProgress progress();
  // Succeeds if the target has acknowledged the log up to `position`, or does so within a few
  // milliseconds. Nothing more is sent until resume(), because the target may now own the slots.
  tenure::Result<void> finish(uint64_t position);
  void resume();

 private:
  void run();
  bool handshake(Link& link);
  // Sends keys that the target lacks, for a limited time. Returns false if the copy is interrupted.
  bool send_keys(Link& link);
  // Sends changes from the log. Returns true when it is time to send more keys, and false if the
  // copy is interrupted.
  bool send_changes(Link& link);
  // Sends `batch_` with the current progress mark, and clears it.
  bool send(Link& link);
  // Returns whether the send window is full or the rate limit is exceeded.
  bool must_throttle();
  // Reads the target's acknowledgements, waiting at most `wait_ms` for the first.
  bool read_acks(Link& link, int wait_ms);
  Link::Received receive(Link& link, Args& frame, int wait_ms);
  // Advances `confirmed_` over the positions that the target has acknowledged. Hold the lock.
  void advance_confirmed();
  void warn_once(const std::string& text);
  void wake();
  void clear_wakeup();

  Server& server_;
  const uint64_t id_;
  const uint64_t epoch_;
  const uint64_t target_epoch_;
  const std::string host_;
  const uint16_t port_;
  std::vector<SlotRange> slots_;
  const uint64_t bytes_per_second_;  // 0 for no limit

  // Used only by the sender thread.
  CopyMark mark_;
  rocksdb::WriteBatch batch_;
  bool restart_ = false;
  uint64_t last_sent_position_ = 0;
  std::string last_warning_;

  std::mutex mutex_;
  std::condition_variable changed_;
  bool connected_ = false;
  bool finished_ = false;
  uint64_t sent_ = 0;   // bytes on this connection
  uint64_t acked_ = 0;  // of these, bytes that the target has confirmed
  // For each value of `sent_`, the log position that the target has once it acknowledges that much.
  std::deque<std::pair<uint64_t, uint64_t>> unconfirmed_;
  std::optional<uint64_t> confirmed_;  // empty until the target has all keys
  uint64_t done_ = 0;
  uint64_t total_ = 0;
  std::chrono::steady_clock::time_point since_;  // start of the connection
  std::chrono::steady_clock::time_point last_ack_at_;

  std::atomic<uint64_t> wanted_;  // position for which finish() waits
  std::atomic<bool> stopping_{false};
  int wakeup_ = -1;
  std::thread thread_;
};

}  // namespace kvgate
