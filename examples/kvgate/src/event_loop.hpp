// An epoll loop on its own thread. The control loop accepts connections and serves commands that
// must not wait for the database, above all heartbeats. The admin loop serves commands that may
// wait long, such as a drain. The worker loops serve everything else.
#pragma once

#include <atomic>
#include <chrono>
#include <memory>
#include <mutex>
#include <string>
#include <thread>
#include <unordered_map>
#include <vector>

#include "connection.hpp"

namespace kvgate {

class Server;

// Kind of event loop that serves a command.
enum class Lane {
  kAny,      // the loop that has the connection already
  kControl,  // never queues behind a database write, and never blocks
  kAdmin,    // never queues behind a database write, but may wait for one
  kStall,    // stalls database writes, for tests
  kWorker,
};

class EventLoop {
 public:
  EventLoop(Server& server, Lane lane) : server_(server), lane_(lane) {}
  ~EventLoop();

  // Starts the thread. `listener` is a listening socket that this loop accepts from, or -1.
  bool start(int listener, const std::string& thread_name, std::string& error);
  // Stops the loop, closes its connections, and joins the thread.
  void stop();

  // Transfers a connection to this loop. Thread-safe.
  void adopt(std::unique_ptr<Connection> connection);
  // Retries the parked requests. Thread-safe.
  void unpark();

  Lane lane() const { return lane_; }

 private:
  static constexpr size_t kReadChunk = 64 << 10;
  static constexpr size_t kPauseReadingAt = 64 << 20;

  void run();
  void wake();
  void accept_all();
  void take_adopted();
  void serve(Connection* connection, uint32_t events);
  void read_input(Connection& connection);
  void flush(Connection& connection);
  // Runs all complete requests. Returns true when the connection has been handed to another loop.
  bool process(Connection& connection);
  void update_epoll(Connection& connection);
  void park(Connection& connection);
  // Runs the parked requests again, in the order in which they were parked.
  void run_parked();
  void hand_over(Connection& connection, Lane lane);
  void drop(Connection& connection);

  Server& server_;
  const Lane lane_;
  int epoll_ = -1;
  int wakeup_ = -1;
  int listener_ = -1;
  std::atomic<bool> stopping_{false};
  std::thread thread_;
  std::vector<char> chunk_ = std::vector<char>(kReadChunk);
  std::mutex adopted_mutex_;
  std::vector<std::unique_ptr<Connection>> adopted_;
  std::unordered_map<int, std::unique_ptr<Connection>> connections_;
  std::vector<Connection*> parked_;
  std::atomic<bool> unparked_{false};
  std::chrono::steady_clock::time_point parked_retry_at_;
};

}  // namespace kvgate
