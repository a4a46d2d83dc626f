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
  // Number of the master's batches and databases that were refused, as when their epoch is behind.
  uint64_t refused() const { return refused_.load(); }

 private:
  static constexpr int kReconnectMs = 100;
  static constexpr int kAnswerMs = 3000;
  // Longest time without an acknowledgement while batches keep arriving.
  static constexpr std::chrono::milliseconds kConfirm{50};

  void run();
  // Applies the primary's frames until the connection breaks or the target changes.
  void tail(Link& link, uint64_t target);
  bool ask(Link& link);
  // Syncs what was applied to disk, and tells the master.
  bool confirm(Link& link);
  bool take(Link& link, const Args& frame);
  bool apply(const Args& frame);
  bool take_snapshot(Link& link, const Args& frame);
  bool receive_files(Link& link, const std::string& directory);
  bool current(uint64_t target) const { return target_.load() == target && !stopping_.load(); }
  // Waits for `milliseconds`, or less if the target changes or the server stops.
  void pause(int milliseconds);
  void take_poke();

  Server& server_;
  mutable std::mutex mutex_;
  std::string host_;
  uint16_t port_ = 0;
  int poked_ = -1;
  std::atomic<uint64_t> target_{0};  // counts the calls of follow()
  std::atomic<bool> stopping_{false};
  std::atomic<bool> link_up_{false};
  std::atomic<bool> idle_{true};
  bool unacknowledged_ = false;
  std::chrono::steady_clock::time_point confirmed_at_;
  std::string refusal_;  // what the master said last; it is asked often, and this is logged once
  std::atomic<uint64_t> master_sequence_{0};
  std::atomic<uint64_t> full_syncs_{0};
  std::atomic<uint64_t> refused_{0};
  // Name of the snapshot that the database came from; empty once a batch has been applied to it.
  std::string snapshot_;
  uint64_t snapshot_end_ = 0;
  std::thread thread_;
};

}  // namespace kvgate
