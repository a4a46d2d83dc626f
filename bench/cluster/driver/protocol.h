// The wire protocol of a peer, without I/O.
#pragma once
#include <optional>
#include <string_view>

#include "client.h"

struct Response {
  uint32_t id;
  bool succeeded;
};

class Protocol {
 public:
  virtual ~Protocol() = default;
  // Appends a request to `out`, and returns the ID that its response will have.
  virtual uint32_t encode(Request, const std::string& key, std::string& out) = 0;
  // Returns the size of the frame at the start of `in`, or nothing if its header is incomplete.
  virtual std::optional<size_t> frame_size(std::string_view in) const = 0;
  // Returns the response that this frame completes, if any. May append a reply to `out`.
  virtual std::optional<Response> decode(std::string_view frame, std::string& out) = 0;
};

// Both peers store the name of the holder with the lock.
constexpr std::string_view kHolder = "holder-1";

inline void put_big_endian(std::string& out, uint64_t value, int bytes) {
  for (int shift = 8 * (bytes - 1); shift >= 0; shift -= 8) out += char(value >> shift);
}

inline uint32_t big_endian(std::string_view bytes) {
  uint32_t value = 0;
  for (const unsigned char byte : bytes) value = value << 8 | byte;
  return value;
}
