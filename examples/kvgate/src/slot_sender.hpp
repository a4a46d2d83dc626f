// The source's side of a move of slots. A thread sends the keys of the slots to the leader of
// another group, and then the changes in the write-ahead log as it grows.
//
// Nothing is sent before all members of this server's group have confirmed it. So whoever leads the
// group next has everything that the target has, and goes on where this copy has ended.
#pragma once

#include <rocksdb/write_batch.h>

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <mutex>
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
  // `host` and `port` are those of the target's leader.
  SlotSender(Server& server, const tenure::ShardCopy& copy, std::string host, uint16_t port);
  ~SlotSender();
  // Ends the thread, and the wait of finish(). Takes at most a second. Nothing is read from the
  // database after that.
  void stop();

  // Returns whether this is that copy, to the same leader.
  bool matches(const tenure::ShardCopy& copy) const {
    return copy.id == id_ && copy.epoch == epoch_ && copy.target_epoch == target_epoch_;
  }

  tenure::CopyProgress progress();
  // Waits until the target has confirmed everything up to a position of this server's log. After
  // that nothing is sent until resume() is called, because the slots may be the target's.
  bool finish(uint64_t position, std::chrono::milliseconds timeout);
  void resume();

 private:
  void run();
  bool greet(Link& link);
  // Sends keys that the target lacks, for a limited time. Returns false when the copy breaks off.
  bool send_keys(Link& link);
  // Sends the changes in the log. Returns true once keys are due again, and false when the copy
  // breaks off.
  bool send_changes(Link& link);
  // Sends `batch_` with the progress that it makes, and empties it.
  bool send(Link& link);
  // Returns whether the target has to confirm something, or time has to pass, before more is sent.
  bool is_ahead();
  // Takes confirmations of the target. Waits for the first one for at most `wait_ms`.
  bool take_acks(Link& link, int wait_ms);
  Link::Received receive(Link& link, Args& frame, int wait_ms);
  // Waits until this server's group has confirmed its log up to a position.
  bool await_members(Link& link, uint64_t position);
  void complain(const std::string& what);
  void wake();

  Server& server_;
  const uint64_t id_;
  const uint64_t epoch_;
  const uint64_t target_epoch_;
  const std::string host_;
  const uint16_t port_;
  std::vector<SlotRange> slots_;
  const uint64_t bytes_per_second_;  // 0 for no limit

  // State of the thread.
  CopyMark mark_;
  rocksdb::WriteBatch batch_;
  bool anew_ = false;
  uint64_t told_ = 0;       // position of the last batch that was sent
  uint64_t confirmed_ = 0;  // position that this server's group has confirmed
  std::string complaint_;

  std::mutex mutex_;
  std::condition_variable changed_;
  bool connected_ = false;
  bool finished_ = false;
  uint64_t sent_ = 0;    // bytes on this connection
  uint64_t acked_ = 0;   // of these, bytes that the target has confirmed
  uint64_t copied_ = 0;  // position up to which the changes were sent; 0 while keys are sent
  uint64_t done_ = 0;
  uint64_t total_ = 0;
  // Size of the log that was read, and its number of writes; a guess at first.
  uint64_t log_bytes_ = 100;
  uint64_t log_writes_ = 1;
  std::chrono::steady_clock::time_point since_;  // start of the connection
  std::chrono::steady_clock::time_point heard_;

  std::atomic<uint64_t> wanted_;  // position for which finish() waits
  std::atomic<bool> stopping_{false};
  int woken_ = -1;
  std::thread thread_;
};

}  // namespace kvgate
