// The primary's side of replication. One thread per replica streams the write-ahead log, or sends a
// full snapshot if the replica's log is not a prefix of the primary's.
#pragma once

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <memory>
#include <mutex>
#include <set>
#include <string>
#include <thread>
#include <vector>

#include "link.hpp"

namespace kvgate {

class Server;
class Feeder;

// A replica's request: "PSYNC next-sequence proof port [group epoch replica-id]". The proof shows
// that its log is a prefix of ours. It is the fingerprint of the replica's last batch, or the name
// of the snapshot that it has just installed.
struct FeedRequest {
  uint64_t next = 0;
  std::string proof;
  std::string peer;         // address of the replica, which identifies it
  uint64_t replica_id = 0;  // the ID that Tenure gave the replica's process; 0 outside a group
};

constexpr const char* kNoProof = "-";
constexpr const char* kFingerprintProof = "batch:";
constexpr const char* kSnapshotProof = "snapshot:";

// All feeds of this server to its replicas.
class Feeders {
 public:
  explicit Feeders(Server& server) : server_(server) {}
  ~Feeders();

  // Starts to feed the replica at the other end of the socket. Takes ownership of the socket.
  void attach(int socket, const FeedRequest& request);
  // Signals all feeds to stop. join() waits for them.
  void retire();
  void join();

  // Notifies the feeders of a new batch in the log.
  void wake();
  // Waits until `needed` replicas have acknowledged `sequence`. Returns false after `timeout_ms`,
  // or if this server stops being the primary. A group waits in Tenure instead.
  bool wait(uint64_t sequence, long needed, long timeout_ms);
  // Lines for INFO.
  std::string describe();

  // Names a new snapshot. The name is valid until this server stops being the primary; a replica
  // that has just received the snapshot may continue from it.
  std::string name_snapshot();
  bool issued_snapshot(const std::string& name);
  void notify_ack();

 private:
  void remove_finished();

  Server& server_;
  std::mutex mutex_;
  std::condition_variable acked_;
  std::vector<std::unique_ptr<Feeder>> feeders_;
  std::vector<std::unique_ptr<Feeder>> retired_;
  std::set<std::string> snapshots_;
  uint64_t snapshot_count_ = 0;
  uint64_t term_ = 0;  // counts the calls of retire()
  std::atomic<int64_t> count_{0};
};

// The feed of one replica, with its own thread.
class Feeder {
 public:
  Feeder(Server& server, Feeders& feeders, int socket, FeedRequest request);
  ~Feeder();

  void start();
  void stop();
  void wake();
  bool finished() const { return finished_.load(); }
  bool live() const { return !stopping_.load() && !finished_.load(); }
  uint64_t acked() const { return acked_.load(); }
  const FeedRequest& request() const { return request_; }
  bool online() const { return online_.load(); }

 private:
  void run();
  bool continues();
  bool feed();
  bool send_batches(class LogTail& tail, bool& idle);
  // Reads the replica's acknowledgements, which have already arrived.
  bool read_acks();
  // Handles the frame "ACK sequence epoch".
  bool handle_ack(const Args& frame);
  bool send_snapshot();
  bool send_files(const std::string& directory);
  bool send_file(const std::string& path, const std::string& name);

  Server& server_;
  Feeders& feeders_;
  Link link_;
  const FeedRequest request_;
  int wakeup_ = -1;
  std::atomic<bool> sleeping_{false};
  std::atomic<bool> stopping_{false};
  std::atomic<bool> online_{false};
  std::atomic<bool> finished_{false};
  std::atomic<uint64_t> acked_{0};
  std::thread thread_;
};

}  // namespace kvgate
