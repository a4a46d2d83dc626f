// Primary election without a controller. The server that acquires the lease becomes the primary
// once it has verified that its log contains every acknowledged write. The others replicate from
// it.
#pragma once

#include <atomic>
#include <cstdint>
#include <string>
#include <thread>
#include <vector>

#include "storage.hpp"

namespace kvgate {

class Server;

// Queries a server's log position. Returns false if it does not reply within a short timeout.
bool query_position(const std::string& host, uint16_t port, LogPosition& position);

class Election {
 public:
  explicit Election(Server& server) : server_(server) {}
  ~Election() { stop(); }

  // Sets the participants, including this server, from "NAME=HOST:PORT,...".
  bool set_peers(const std::string& text, std::string& error);
  bool start(std::string& error);
  void stop();

  // Number of leases that this server won and then resigned because another log was ahead.
  uint64_t resignations() const { return resignations_.load(); }

 private:
  struct Peer {
    std::string name;
    std::string host;
    uint16_t port = 0;
  };

  void run();
  void poll_lease();
  void try_promote(uint64_t epoch);
  void follow(const std::string& name, uint64_t epoch);
  // Result of comparing this server's log with the logs of the others.
  enum class Verdict { kUpToDate, kBehind, kUnknown };
  Verdict compare_logs() const;
  bool publish_topology(const std::string& primary, uint64_t epoch);

  Server& server_;
  std::vector<Peer> peers_;
  std::atomic<bool> stopping_{false};
  std::atomic<uint64_t> resignations_{0};
  uint64_t handled_epoch_ = 0;       // latest epoch for which this server has assumed its role
  bool resigned_ = false;      // campaigns again after kCampaignBackoff
  std::thread thread_;
};

}  // namespace kvgate
