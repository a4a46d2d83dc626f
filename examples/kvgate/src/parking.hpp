// Limits and statistics for parked requests, which wait for a failover, a switchover or a
// cutover. Each event loop keeps its own list of parked connections.
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <string>

#include "connection.hpp"

namespace kvgate {

class Parking {
 public:
  using Clock = std::chrono::steady_clock;

  // Returns whether a request may be parked, or stay parked, given a total wait of `limit`.
  bool admits(const Connection& connection, std::chrono::milliseconds limit) const {
    if (!connection.parked_since) return limit.count() > 0 && parked_.load() < kMaxParked;
    return Clock::now() - *connection.parked_since < limit;
  }
  // Record the start and the end of a wait.
  void begin(Connection& connection);
  void end(Connection& connection);
  // Lines for INFO.
  std::string describe() const;

 private:
  static constexpr int64_t kMaxParked = 1'024;

  std::atomic<int64_t> parked_{0};
  std::atomic<uint64_t> total_{0};
  std::atomic<uint64_t> longest_us_{0};
};

}  // namespace kvgate
