// etcd's gRPC API: protocol buffers over HTTP/2 (RFC 9113). A lock is a key with a lease, which a
// transaction creates if it is absent. etcd's own mutex also reads the queue, so it would be
// slower. A client that waits uses that mutex, through the server's lock service.
#pragma once
#include <algorithm>
#include <random>
#include <unordered_map>
#include <vector>

#include "protocol.h"

class Etcd final : public Protocol {
 public:
  uint32_t encode(Request request, const std::string& key, std::string& out) override {
    if (request == Request::OpenSession) {
      out += "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
      put_frame(out, kSettings, 0, 0, "");
      std::string increment;
      put_big_endian(increment, kReceiveWindow, 4);
      put_frame(out, kWindowUpdate, 0, 0, increment);
      const auto grant = integer(1, kLeaseTtlS) + integer(2, lease_);
      return call(out, request, "/etcdserverpb.Lease/LeaseGrant", grant);
    }
    if (request == Request::Release)
      return call(out, request, "/etcdserverpb.KV/DeleteRange", bytes(1, key));
    if (request == Request::Wait)
      return call(out, request, "/v3lockpb.Lock/Lock", bytes(1, key) + integer(2, lease_));
    if (request == Request::HandOn)
      return call(out, request, "/v3lockpb.Lock/Unlock", bytes(1, queue_key_));
    const auto is_absent = integer(2, kCompareCreateRevision) + bytes(3, key) + integer(5, 0);
    const auto put = bytes(1, key) + bytes(2, kHolder) + integer(3, lease_);
    const auto transaction = bytes(1, is_absent) + bytes(2, bytes(2, put));
    return call(out, request, "/etcdserverpb.KV/Txn", transaction);
  }

  std::optional<size_t> frame_size(std::string_view in) const override {
    if (in.size() < kFrameHeader) return std::nullopt;
    return kFrameHeader + big_endian(in.substr(0, 3));
  }

  std::optional<Response> decode(std::string_view frame, std::string& out) override {
    const char type = frame[3], flags = frame[4];
    const auto payload = frame.substr(kFrameHeader);
    if ((type == kSettings || type == kPing) && !(flags & kAck))
      put_frame(out, type, kAck, 0, type == kPing ? payload : "");
    const auto stream = streams_.find(big_endian(frame.substr(5, 4)));
    if (stream == streams_.end()) return std::nullopt;
    if (type == kData) stream->second.body += payload;
    if (type != kReset && !(type == kHeaders && (flags & kEndStream))) return std::nullopt;
    const Response response{stream->first, record_result(stream->second)};
    streams_.erase(stream);
    return response;
  }

 private:
  struct Stream {
    Request request;
    std::string body;
  };

  static constexpr char kData = 0, kHeaders = 1, kReset = 3, kSettings = 4, kPing = 6,
                        kWindowUpdate = 8;
  static constexpr char kAck = 1, kEndStream = 1, kEndHeaders = 4;
  static constexpr size_t kFrameHeader = 9, kMessageHeader = 5, kStaticHeaders = 61;
  static constexpr uint64_t kCompareCreateRevision = 1;
  // The window and the lease outlast any workload, so neither is ever extended.
  static constexpr uint64_t kReceiveWindow = 2'000'000'000, kLeaseTtlS = 3600;

  static std::string varint(uint64_t value) {
    std::string out;
    for (; value >= 0x80; value >>= 7) out += char(value | 0x80);
    return out += char(value);
  }
  static std::string integer(int field, uint64_t value) { return char(field << 3) + varint(value); }
  static std::string bytes(int field, std::string_view value) {
    return (char(field << 3 | 2) + varint(value.size())).append(value);
  }

  static void put_frame(std::string& out, char type, char flags, uint32_t stream,
                        std::string_view payload) {
    put_big_endian(out, payload.size(), 3);
    out += {type, flags};
    put_big_endian(out, stream, 4);
    out += payload;
  }

  // A failed call has no message. In the others, field 1 is a header of less than 128 bytes. Field
  // 2 is the ID of the lease, whether the comparison held, the number of deleted keys, or the
  // short key under which the client has queued.
  bool record_result(const Stream& stream) {
    if (stream.body.size() < kMessageHeader + 2) return false;
    const auto message = std::string_view(stream.body).substr(kMessageHeader);
    const auto rest = message.substr(2 + message[1]);
    if (stream.request == Request::Wait) queue_key_ = rest.substr(2);
    if (stream.request == Request::Wait || stream.request == Request::HandOn) return true;
    const uint64_t expected = stream.request == Request::OpenSession ? lease_ : 1;
    return rest.starts_with(integer(2, expected));
  }

  // Sends each header in full only once, and then by its index, as gRPC does (RFC 7541).
  void put_header(std::string& out, std::string_view name, std::string_view value) {
    const auto known = std::ranges::find(indexed_values_, value);
    if (known != indexed_values_.end()) {
      out += char(0x80 | (kStaticHeaders + 1 + (known - indexed_values_.begin())));
      return;
    }
    indexed_values_.insert(indexed_values_.begin(), value);
    out += char(0x40);
    for (const auto text : {name, value}) (out += char(text.size())) += text;
  }

  uint32_t call(std::string& out, Request request, std::string_view path,
                const std::string& message) {
    const uint32_t id = next_stream_;
    next_stream_ += 2;
    std::string headers = "\x83\x86";  // The method is POST, and the scheme is http.
    put_header(headers, ":path", path);
    put_header(headers, ":authority", "localhost");
    put_header(headers, "content-type", "application/grpc");
    put_header(headers, "te", "trailers");
    put_frame(out, kHeaders, kEndHeaders, id, headers);
    std::string data;
    put_big_endian(data, message.size(), kMessageHeader);
    put_frame(out, kData, kEndStream, id, data + message);
    streams_.emplace(id, Stream{request, ""});
    return id;
  }

  const uint64_t lease_ = uint64_t(std::random_device()()) << 30 | std::random_device()() | 1;
  uint32_t next_stream_ = 1;
  std::string queue_key_;
  std::vector<std::string_view> indexed_values_;  // The newest is first.
  std::unordered_map<uint32_t, Stream> streams_;
};
