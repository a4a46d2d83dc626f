// ZooKeeper's client protocol. A lock is an ephemeral znode, which is one write to acquire and one
// to release. The lock recipe of its manual also lists the children, so it would be slower. A
// client that waits follows that recipe, and sends the first two of its requests together.
#pragma once
#include <algorithm>
#include <utility>

#include "protocol.h"

class ZooKeeper final : public Protocol {
 public:
  uint32_t encode(Request request, const std::string& key, std::string& out) override {
    if (request == Request::OpenSession) return open_session(out);
    const auto path = "/" + key;
    if (request == Request::Acquire) return create(out, path, kEphemeral);
    if (request == Request::Release) return remove(out, path);
    if (request == Request::HandOn) return remove(out, wait_.own);
    // Only the first client succeeds in creating the folder.
    if (std::exchange(wait_.folder, path) != path) create(out, path, kPersistent);
    wait_.id = create(out, path + "/n", kEphemeral | kSequential);
    list_queue(out);
    return wait_.id;
  }

  std::optional<size_t> frame_size(std::string_view in) const override {
    if (in.size() < 4) return std::nullopt;
    return 4 + big_endian(in.substr(0, 4));
  }

  std::optional<Response> decode(std::string_view frame, std::string& out) override {
    const auto field = [&](size_t offset) { return big_endian(frame.substr(offset, 4)); };
    // The response to the handshake has the protocol version and the session timeout, which is 0 if
    // the server rejects the session. Any other has an ID, a transaction ID and an error code.
    if (!std::exchange(has_session_, true)) return Response{kHandshakeId, field(8) != 0};
    const Response response{field(4), field(16) == 0};
    auto body = frame.substr(20);
    if (response.id == wait_.id && response.succeeded) {
      wait_.own = take_buffer(body);
    } else if (response.id == wait_.listing) {
      if (!response.succeeded) return Response{wait_.id, false};
      const auto predecessor = find_predecessor(body);
      if (predecessor.empty()) return Response{wait_.id, true};
      wait_.watch = call(out, kGetData, predecessor, "\1");
    } else if (response.id == kEventId || (response.id == wait_.watch && !response.succeeded)) {
      list_queue(out);
    } else {
      return response;
    }
    return std::nullopt;
  }

 private:
  struct Wait {
    std::string folder, own;
    // The IDs of the requests that create the client's znode, list the folder and set the watch.
    uint32_t id = 0, listing = 0, watch = 0;
  };

  static constexpr uint32_t kHandshakeId = 0, kEventId = -1;
  static constexpr int32_t kCreate = 1, kDelete = 2, kGetData = 4, kGetChildren = 8;
  static constexpr int32_t kPersistent = 0, kEphemeral = 1, kSequential = 2;
  static constexpr int32_t kAllPermissions = 31, kAnyVersion = -1;
  // Every request renews the session, so no workload has to send pings.
  static constexpr int32_t kSessionTimeoutMs = 30'000;

  static void put(std::string& out, int32_t value) { put_big_endian(out, uint32_t(value), 4); }

  static void put_buffer(std::string& out, std::string_view bytes) {
    put(out, bytes.size());
    out += bytes;
  }

  static std::string_view take_buffer(std::string_view& in) {
    const auto bytes = in.substr(4, big_endian(in.substr(0, 4)));
    in.remove_prefix(4 + bytes.size());
    return bytes;
  }

  static uint32_t open_session(std::string& out) {
    std::string body;
    put(body, 0);                // Protocol version.
    put_big_endian(body, 0, 8);  // Last transaction seen.
    put(body, kSessionTimeoutMs);
    put_big_endian(body, 0, 8);               // No session to resume.
    put_buffer(body, std::string(16, '\0'));  // Its password.
    body += '\0';                             // Not read-only.
    put_buffer(out, body);
    return kHandshakeId;
  }

  uint32_t call(std::string& out, int32_t type, std::string_view path, std::string_view arguments) {
    std::string body;
    put(body, ++last_id_);
    put(body, type);
    put_buffer(body, path);
    put_buffer(out, body += arguments);
    return last_id_;
  }

  uint32_t create(std::string& out, std::string_view path, int32_t flags) {
    std::string arguments;
    put_buffer(arguments, kHolder);
    put(arguments, 1);  // The ACL has one entry.
    put(arguments, kAllPermissions);
    put_buffer(arguments, "world");
    put_buffer(arguments, "anyone");
    put(arguments, flags);
    return call(out, kCreate, path, arguments);
  }

  uint32_t remove(std::string& out, std::string_view path) {
    std::string arguments;
    put(arguments, kAnyVersion);
    return call(out, kDelete, path, arguments);
  }

  void list_queue(std::string& out) {
    wait_.listing = call(out, kGetChildren, wait_.folder, std::string(1, '\0'));
  }

  // Returns the path of the znode before the client's own, or nothing if that is the first.
  std::string find_predecessor(std::string_view children) const {
    std::string predecessor;
    for (children.remove_prefix(4); !children.empty();) {
      const auto path = (wait_.folder + "/").append(take_buffer(children));
      if (path < wait_.own) predecessor = std::max(predecessor, path);
    }
    return predecessor;
  }

  int32_t last_id_ = 0;
  bool has_session_ = false;
  Wait wait_;
};
