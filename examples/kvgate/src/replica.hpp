// The replica's side of replication. It applies the primary's log, and falls back to a full sync
// when the logs have diverged.
#pragma once

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <mutex>
#include <string>
#include <thread>
#include <tuple>

#include "link.hpp"

namespace kvgate {

class Server;

// The primary to replicate from.
struct ReplicationSource {
  std::string host;  // empty for none
  uint16_t port = 0;
  // In a group: its name, the epoch in which Tenure has elected this primary, and the ID under
  // which the primary passes this process's acknowledgements to Tenure.
  std::string group{};
  uint64_t epoch = 0;
  uint64_t replica_id = 0;

  bool operator==(const ReplicationSource& other) const {
    return std::tie(host, port, group, epoch, replica_id) ==
           std::tie(other.host, other.port, other.group, other.epoch, other.replica_id);
  }
};

class Replica {
 public:
  explicit Replica(Server& server) : server_(server) {}
  ~Replica() { stop(); }

  bool start(std::string& error);
  void stop();

  // Switches replication to another primary, or stops it. Does not block, so a batch that is being
  // applied may complete afterwards.
  void follow(const ReplicationSource& source);
  ReplicationSource source() const;
  // Waits until no primary is followed and no batch is being applied.
  bool wait_idle(std::chrono::milliseconds timeout);
  // Delays every batch from the primary, to test how the group behaves with a lagging replica.
  void set_delay(std::chrono::milliseconds delay) { delay_.store(delay); }
  // Returns whether a full sync is in progress.
  bool resyncing() const { return resyncing_.load(); }
  bool link_up() const { return link_up_.load(); }
  // Last known replication lag, in sequence numbers.
  uint64_t lag() const;
  uint64_t full_syncs() const { return full_syncs_.load(); }
  // Number of rejected batches and snapshots, for example because of a stale epoch.
  uint64_t rejected() const { return rejected_.load(); }

 private:
  using Clock = std::chrono::steady_clock;

  static constexpr int kReconnectMs = 100;
  static constexpr int kReplyTimeoutMs = 3000;
  // Longest time without an acknowledgement while batches keep arriving.
  static constexpr std::chrono::milliseconds kMaxAckDelay{50};

  void run();
  // Applies the primary's frames until the connection breaks or the target changes.
  void tail(Link& link, uint64_t target);
  // Tells the group, if any, whether the primary responds. A failure of this server's own storage
  // is not reported as a broken link, because that would count against the primary.
  void report_link(bool is_up);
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
  std::condition_variable became_idle_;
  ReplicationSource source_;
  bool idle_ = true;
  ReplicationSource connected_;  // the replication thread's copy of `source_`
  int wakeup_ = -1;
  std::atomic<uint64_t> target_{0};  // counts the calls of follow()
  std::atomic<bool> stopping_{false};
  std::atomic<bool> link_up_{false};
  std::atomic<bool> resyncing_{false};
  std::atomic<std::chrono::milliseconds> delay_{std::chrono::milliseconds(0)};
  bool ack_pending_ = false;
  Clock::time_point acked_at_;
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
