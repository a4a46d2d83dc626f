#include "slot_receiver.hpp"

#include <pthread.h>

#include "log.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

constexpr int kSendTimeoutMs = 10'000;
constexpr int kIdleMs = 200;
// Bounds the time for which one permit is held, because a switchover of this group waits for it.
constexpr int kMaxBatchesPerRound = 16;
// How long to wait for the next batch of keys, so that both share one disk sync.
constexpr int kGroupCommitWaitMs = 4;

}  // namespace

SlotReceiver::SlotReceiver(Server& server, SlotStore& store, int socket, ImportRequest request,
                           std::unique_ptr<SlotReceiver> previous)
    : server_(server),
      store_(store),
      request_(std::move(request)),
      validate_([this] {
        return server_.sharding().validate(request_.migration, request_.epoch, request_.slots);
      }),
      former_(std::move(previous)),
      link_(socket, kSendTimeoutMs) {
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
    const Link::Received received = link_.receive(frame, kIdleMs);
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

std::string SlotReceiver::begin() {
  CopyMark mark;
  {
    const Storage::Use in_use = server_.storage().use();
    PermittedWrites writes = server_.sharding().internal_writes();
    WriteOutcome outcome =
        store_.begin(writes, validate_, request_.migration, request_.slots, request_.restart, mark);
    if (outcome.ok()) outcome = writes.finish();
    if (!outcome.ok()) return outcome.detail;
  }
  const bool sent = link_.send(
      {"from", std::to_string(mark.position), std::to_string(mark.fingerprint), mark.key});
  return sent ? "" : "the source disconnected";
}

// Writes all batches that have arrived, under one permit.
std::string SlotReceiver::write_batches(Args& frame) {
  const Storage::Use in_use = server_.storage().use();
  PermittedWrites writes = server_.sharding().internal_writes();
  std::string sent;
  int count = 0;
  int wait_ms = 0;
  do {
    if (std::string reason = write(writes, frame); !reason.empty()) return reason;
    sent = frame[4];
    // Do not delay log changes: paused writers may be waiting for them.
    wait_ms = frame[3].empty() ? 0 : kGroupCommitWaitMs;
  } while (++count < kMaxBatchesPerRound &&
           link_.receive(frame, wait_ms) == Link::Received::kFrame);
  const WriteOutcome outcome = writes.finish();
  if (!outcome.ok()) return outcome.detail;
  return link_.send({"ack", sent}) ? "" : "the source disconnected";
}

// Writes the batch of a frame "slots position fingerprint key sent batch".
std::string SlotReceiver::write(PermittedWrites& writes, const Args& frame) {
  CopyMark mark;
  if (frame.size() != 6 || frame[0] != "slots" || !parse_uint(frame[1], mark.position) ||
      !parse_uint(frame[2], mark.fingerprint))
    return "malformed slots frame";
  mark.key = frame[3];
  const int first = request_.slots.front().first;
  return store_.write(writes, validate_, request_.migration, first, mark, frame[5]).detail;
}

}  // namespace kvgate
