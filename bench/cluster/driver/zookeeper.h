// ZooKeeper's client protocol. A lock is an ephemeral znode, which is one write to acquire and one
// to release. The lock recipe of its manual also lists the children, so it would be slower.
#pragma once
#include "protocol.h"

class ZooKeeper final : public Protocol {
 public:
  uint32_t encode(Request request, const std::string& key, std::string& out) override {
    std::string body;
    const auto put = [&](int32_t value) { put_big_endian(body, uint32_t(value), 4); };
    if (request == Request::OpenSession) {
      put(0);                      // Protocol version.
      put_big_endian(body, 0, 8);  // Last transaction seen.
      put(kSessionTimeoutMs);
      put_big_endian(body, 0, 8);               // No session to resume.
      put_buffer(body, std::string(16, '\0'));  // Its password.
      body += '\0';                             // Not read-only.
      put_buffer(out, body);
      return kHandshakeId;
    }
    put(++last_id_);
    put(request == Request::Acquire ? kCreate : kDelete);
    put_buffer(body, "/" + key);
    if (request == Request::Acquire) {
      put_buffer(body, kHolder);
      put(1);  // The ACL has one entry.
      put(kAllPermissions);
      put_buffer(body, "world");
      put_buffer(body, "anyone");
      put(kEphemeral);
    } else {
      put(kAnyVersion);
    }
    put_buffer(out, body);
    return last_id_;
  }

  std::optional<size_t> frame_size(std::string_view in) const override {
    if (in.size() < 4) return std::nullopt;
    return 4 + big_endian(in.substr(0, 4));
  }

  std::optional<Response> decode(std::string_view frame, std::string&) override {
    const auto field = [&](size_t offset) { return big_endian(frame.substr(offset, 4)); };
    // A response has an ID, a transaction ID and an error code. That of the handshake has the
    // protocol version and the session timeout, which is 0 if the server rejects the session.
    if (has_session_) return Response{field(4), field(16) == 0};
    has_session_ = true;
    return Response{kHandshakeId, field(8) != 0};
  }

 private:
  static constexpr uint32_t kHandshakeId = 0;
  static constexpr int32_t kCreate = 1, kDelete = 2;
  static constexpr int32_t kEphemeral = 1, kAllPermissions = 31, kAnyVersion = -1;
  // Every request renews the session, so no workload has to send pings.
  static constexpr int32_t kSessionTimeoutMs = 30'000;

  static void put_buffer(std::string& out, std::string_view bytes) {
    put_big_endian(out, bytes.size(), 4);
    out += bytes;
  }

  int32_t last_id_ = 0;
  bool has_session_ = false;
};
