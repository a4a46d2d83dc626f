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

// Asks a server for the end of its log. Returns false when it does not answer at once.
bool ask_position(const std::string& host, uint16_t port, LogPosition& position);

class Election {
 public:
  explicit Election(Server& server) : server_(server) {}
  ~Election() { stop(); }

  // Sets the participants, including this server, from "NAME=HOST:PORT,...".
  bool set_peers(const std::string& text, std::string& error);
  bool start(std::string& error);
  void stop();

  // Number of offices that were won and given up, because another server's log was ahead.
  uint64_t stepped_aside() const { return stepped_aside_.load(); }

 private:
  struct Peer {
    std::string name;
    std::string host;
    uint16_t port = 0;
  };

  void run();
  void look();
  void take_office(uint64_t epoch);
  void follow(const std::string& name, uint64_t epoch);
  // Result of comparing this server's log with the logs of the others.
  enum class Verdict { kUpToDate, kBehind, kUnknown };
  Verdict compare_logs() const;
  bool tell_topology(const std::string& master, uint64_t epoch);

  Server& server_;
  std::vector<Peer> peers_;
  std::atomic<bool> stopping_{false};
  std::atomic<uint64_t> stepped_aside_{0};
  uint64_t seen_ = 0;       // latest epoch whose master is settled: followed, or this server
  bool aside_ = false;      // has given up an office; competes again after kAside
  std::thread thread_;
};

}  // namespace kvgate
