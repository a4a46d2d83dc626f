// A blocking connection between two servers. A frame (one message) is an array of bulk strings,
// like a client's request.
#pragma once

#include <cstdint>
#include <initializer_list>
#include <string>
#include <string_view>

#include "resp.hpp"

namespace kvgate {

// Splits "HOST:PORT". Returns false for anything else.
bool parse_address(std::string_view address, std::string& host, uint16_t& port);

class Link {
 public:
  Link() = default;
  // Takes ownership of the socket. A send waits for at most `send_ms`.
  Link(int socket, int send_ms);
  ~Link();
  Link(Link&& other) noexcept;
  Link& operator=(Link&&) = delete;

  // Connects to a server. The link is not open() when the server cannot be reached in time, or
  // when `interrupt` (an eventfd) becomes readable first.
  static Link connect(const std::string& host, uint16_t port, int timeout_ms, int interrupt);

  bool open() const { return fd_ >= 0; }
  bool send(std::initializer_list<std::string_view> frame);

  enum class Received { kFrame, kNothing, kBroken };
  // Waits for a frame for at most `timeout_ms`, or until `interrupt` (an eventfd, or -1) is
  // readable.
  Received receive(Args& frame, int timeout_ms, int interrupt = -1);
  // Returns whether more data has already been received.
  bool more() const { return !in_.empty(); }
  // Interrupts another thread's call on this link. It is the only method that may be called
  // concurrently.
  void shut();

 private:
  int fd_ = -1;
  std::string in_;
  RequestParser parser_;
};

}  // namespace kvgate
