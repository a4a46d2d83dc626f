#include "slot_receiver.hpp"

#include <pthread.h>

#include "log.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

constexpr int kAckSendTimeoutMs = 10'000;
constexpr int kFramePollMs = 200;
// Bounds the time for which one permit is held, because a switchover of this group waits for it.
// A limit on the number of batches would fall behind small writes when the replicas are slow.
constexpr size_t kMaxBytesPerRound = 1 << 20;
// How long to wait for the next batch of keys, so that both share one disk sync.
constexpr int kGroupCommitWaitMs = 4;

}  // namespace

SlotReceiver::SlotReceiver(Server& server, int socket, ImportRequest request,
                           std::unique_ptr<SlotReceiver> previous)
    : server_(server),
      request_(std::move(request)),
      former_(std::move(previous)),
      link_(socket, kAckSendTimeoutMs) {
  thread_ = std::thread([this] { run(); });
  pthread_setname_np(thread_.native_handle(), "kv-slots-in");
}

SlotReceiver::~SlotReceiver() {
  stopping_.store(true);
  link_.shut();
  thread_.join();
}

void SlotReceiver::run() {
  former_.reset();
  std::string reason = begin();
  Args frame;
  while (reason.empty() && !stopping_.load()) {
    const Link::Received received = link_.receive(frame, kFramePollMs);
    if (received == Link::Received::kBroken) break;
    if (received == Link::Received::kFrame) reason = write_batches(frame);
  }
  if (!reason.empty() && !stopping_.load()) {
    log_line(LogLevel::kInfo,
             "cannot import migration " + std::to_string(request_.migration) + ": " + reason);
    link_.send({"rejected", reason});
  }
  link_.shut();
  finished_.store(true);
}

std::string SlotReceiver::with_permit(const std::function<std::string(PermittedWrites&)>& action) {
  tenure::Result<tenure::Permit> permit =
      server_.sharding().enter_copy(request_.migration, request_.epoch);
  if (!permit) return std::string(permit.error().message());
  const Storage::Use in_use = server_.storage().use();
  PermittedWrites writes(server_.storage(), WriteClass::kDeferrable, Admission(std::move(*permit)));
  const std::string reason = action(writes);
  return reason.empty() ? writes.finish().detail : reason;
}

std::string SlotReceiver::begin() {
  CopyMark mark;
  const std::string reason = with_permit([&](PermittedWrites& writes) {
    return begin_import(server_.storage(), writes, request_, mark).detail;
  });
  if (!reason.empty()) return reason;
  const bool sent = link_.send({"from", std::to_string(mark.position), mark.key});
  return sent ? "" : "the source disconnected";
}

// Writes all batches that have arrived, under one permit.
std::string SlotReceiver::write_batches(Args& frame) {
  std::string sent;
  const std::string reason = with_permit([&](PermittedWrites& writes) {
    size_t bytes = 0;
    int wait_ms = 0;
    do {
      if (std::string error = write(writes, frame); !error.empty()) return error;
      sent = frame[3];
      bytes += frame[4].size();
      // Do not delay log changes: paused writers may be waiting for them.
      wait_ms = frame[2].empty() ? 0 : kGroupCommitWaitMs;
    } while (bytes < kMaxBytesPerRound && link_.receive(frame, wait_ms) == Link::Received::kFrame);
    return std::string();
  });
  if (!reason.empty()) return reason;
  return link_.send({"ack", sent}) ? "" : "the source disconnected";
}

// Writes the batch of a frame "slots position key sent batch".
std::string SlotReceiver::write(PermittedWrites& writes, const Args& frame) {
  CopyMark mark;
  if (frame.size() != 5 || frame[0] != "slots" || !parse_uint(frame[1], mark.position))
    return "malformed slots frame";
  mark.key = frame[2];
  return import_batch(writes, request_, mark, frame[4]).detail;
}

}  // namespace kvgate
