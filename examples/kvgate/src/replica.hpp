// The replica's side of replication. It applies the primary's log, and falls back to a full sync
// when the logs have diverged.
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <mutex>
#include <string>
#include <thread>

#include "link.hpp"

namespace kvgate {

class Server;

class Replica {
 public:
  explicit Replica(Server& server) : server_(server) {}
  ~Replica() { stop(); }

  bool start(std::string& error);
  void stop();

  // Switches replication to host:port, or stops it if `host` is empty. Does not block, so a batch
  // that is being applied may complete afterwards.
  void follow(const std::string& host, uint16_t port);

  std::string host() const;
  uint16_t port() const;
  // Returns whether no primary is followed and no batch is being applied.
  bool idle() const { return idle_.load(); }
  // Waits until idle().
  bool wait_idle(std::chrono::milliseconds timeout) const;
  bool link_up() const { return link_up_.load(); }
  // Last known replication lag, in sequence numbers.
  uint64_t lag() const;
  uint64_t full_syncs() const { return full_syncs_.load(); }
  // Number of rejected batches and snapshots, for example because of a stale epoch.
  uint64_t rejected() const { return rejected_.load(); }

 private:
  static constexpr int kReconnectMs = 100;
  static constexpr int kReplyTimeoutMs = 3000;
  // Longest time without an acknowledgement while batches keep arriving.
  static constexpr std::chrono::milliseconds kMaxAckDelay{50};

  void run();
  // Applies the primary's frames until the connection breaks or the target changes.
  void tail(Link& link, uint64_t target);
  bool request_sync(Link& link);
  // Syncs the applied batches to disk and acknowledges them to the primary.
  bool send_ack(Link& link);
  bool handle_frame(Link& link, const Args& frame);
  bool apply(const Args& frame);
  bool install_snapshot(Link& link, const Args& frame);
  bool receive_files(Link& link, const std::string& directory);
  bool current(uint64_t target) const { return target_.load() == target && !stopping_.load(); }
  // Waits for `milliseconds`, or less if the target changes or the server stops.
  void pause(int milliseconds);
  void clear_wakeup();

  Server& server_;
  mutable std::mutex mutex_;
  std::string host_;
  uint16_t port_ = 0;
  int wakeup_ = -1;
  std::atomic<uint64_t> target_{0};  // counts the calls of follow()
  std::atomic<bool> stopping_{false};
  std::atomic<bool> link_up_{false};
  std::atomic<bool> idle_{true};
  bool ack_pending_ = false;
  std::chrono::steady_clock::time_point acked_at_;
  std::string rejection_;  // the primary's last error, so that retries log it only once
  std::atomic<uint64_t> primary_sequence_{0};
  std::atomic<uint64_t> full_syncs_{0};
  std::atomic<uint64_t> rejected_{0};
  // Name of the snapshot that the database came from; empty once a batch has been applied to it.
  std::string snapshot_;
  uint64_t snapshot_end_ = 0;
  std::thread thread_;
};

}  // namespace kvgate
