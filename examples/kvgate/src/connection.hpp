// One client connection. It belongs to exactly one event loop at a time and moves between them.
#pragma once

#include <unistd.h>

#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <tenure/gate.hpp>
#include <vector>

#include "resp.hpp"

namespace kvgate {

struct Connection {
  explicit Connection(int socket, uint64_t number) : fd(socket), id(number) {}
  ~Connection() { ::close(fd); }
  Connection(const Connection&) = delete;
  Connection& operator=(const Connection&) = delete;

  const int fd;
  const uint64_t id;
  std::string name;
  Protocol protocol = Protocol::kResp2;

  std::string in;
  RequestParser parser;
  // Request that was read and has not run yet: it belongs on another event loop, or is parked.
  std::optional<Args> pending_request;
  // Whether the request is parked, and when it was first parked.
  bool parked = false;
  std::optional<std::chrono::steady_clock::time_point> parked_since;

  std::string out;
  size_t out_sent = 0;
  uint32_t watched = 0;  // registered epoll events
  bool closing = false;  // close as soon as `out` has been sent
  bool broken = false;   // close now

  bool in_multi = false;
  bool multi_failed = false;  // a queued command was invalid, so EXEC will abort
  std::vector<Args> queued;

  uint64_t last_epoch = 0;          // epoch of this connection's last acknowledged write
  bool reads_from_replica = false;  // READONLY: a replica may serve reads of its primary's slots

  // Created by the first heartbeat without a nonce.
  std::optional<tenure::HeartbeatReceiver> receiver;

  void end_multi() {
    in_multi = multi_failed = false;
    queued.clear();
  }
  size_t unsent() const { return out.size() - out_sent; }
};

}  // namespace kvgate
