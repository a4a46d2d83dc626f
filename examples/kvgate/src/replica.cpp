#include "replica.hpp"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include <algorithm>
#include <deque>
#include <filesystem>
#include <fstream>

#include "log.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

// Syncs the file system that holds the directory, and so all files in it, to disk.
bool sync_directory(const std::string& directory) {
  const int fd = ::open(directory.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  if (fd < 0) return false;
  const bool ok = ::syncfs(fd) == 0;
  ::close(fd);
  return ok;
}

}  // namespace

bool Replica::start(std::string& error) {
  wakeup_ = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
  if (wakeup_ < 0) {
    error = std::string("cannot start replication: ") + strerror(errno);
    return false;
  }
  thread_ = std::thread([this] { run(); });
  pthread_setname_np(thread_.native_handle(), "kv-replica");
  return true;
}

void Replica::stop() {
  stopping_.store(true);
  if (thread_.joinable()) {
    follow({});
    thread_.join();
  }
  if (wakeup_ >= 0) ::close(wakeup_);
  wakeup_ = -1;
}

void Replica::follow(const ReplicationSource& source) {
  std::lock_guard<std::mutex> guard(mutex_);
  source_ = source;
  idle_ = idle_ && source.host.empty();
  target_.fetch_add(1);
  const uint64_t one = 1;
  const ssize_t written = ::write(wakeup_, &one, sizeof one);
  static_cast<void>(written);
}

ReplicationSource Replica::source() const {
  std::lock_guard<std::mutex> guard(mutex_);
  return source_;
}

bool Replica::wait_idle(std::chrono::milliseconds timeout) {
  std::unique_lock<std::mutex> lock(mutex_);
  return became_idle_.wait_for(lock, timeout, [this] { return idle_; });
}

uint64_t Replica::lag() const {
  const uint64_t remote = primary_sequence_.load();
  const uint64_t local = server_.storage().sequence();
  return remote > local ? remote - local : 0;
}

void Replica::clear_wakeup() {
  uint64_t counter = 0;
  const ssize_t got = ::read(wakeup_, &counter, sizeof counter);
  static_cast<void>(got);
}

void Replica::pause(int milliseconds) {
  pollfd waiting{wakeup_, POLLIN, 0};
  if (poll(&waiting, 1, milliseconds) > 0) clear_wakeup();
}

void Replica::run() {
  while (!stopping_.load()) {
    uint64_t target = 0;
    {
      std::lock_guard<std::mutex> guard(mutex_);
      clear_wakeup();
      connected_ = source_;
      target = target_.load();
      idle_ = connected_.host.empty();
    }
    if (connected_.host.empty()) {
      became_idle_.notify_all();
      // stop() may have signalled before the wakeup was cleared.
      if (stopping_.load()) return;
      pause(-1);
      continue;
    }
    // Wait for feeds and writes left over from when this server was the primary.
    server_.feeders().join();
    server_.storage().gated().wait_for_writes();
    Link link = Link::connect(connected_.host, connected_.port, kReplyTimeoutMs, wakeup_);
    if (!link.open()) {
      report_link(false);
    } else if (request_sync(link)) {
      tail(link, target);
    }
    link_up_.store(false);
    if (current(target)) pause(kReconnectMs);
  }
}

void Replica::report_link(bool is_up) {
  Group* const group = server_.group();
  // The lock keeps a report about the previous primary from arriving after follow() has returned.
  std::lock_guard<std::mutex> guard(mutex_);
  // The report fails only if the server is leaving the group.
  if (group != nullptr && connected_ == source_) static_cast<void>(group->report_link(is_up));
}

bool Replica::send_ack(Link& link) {
  LogPosition position;
  const rocksdb::Status synced = server_.storage().persisted_position(position);
  if (!synced.ok()) {
    log_line(LogLevel::kWarning, "cannot sync the WAL: " + synced.ToString());
    return false;
  }
  acked_at_ = Clock::now();
  ack_pending_ = false;
  // A broken link shows when it is read, after the batches that have arrived.
  link.send({"ACK", std::to_string(position.offset), std::to_string(position.epoch)});
  return true;
}

bool Replica::request_sync(Link& link) {
  Storage& storage = server_.storage();
  // Sync first: the primary treats everything before the requested position as acknowledged.
  const uint64_t sequence = storage.sequence();
  const rocksdb::Status synced = storage.sync_log();
  if (!synced.ok()) {
    log_line(LogLevel::kWarning, "cannot sync the WAL: " + synced.ToString());
    return false;
  }
  std::string proof = kNoProof;
  if (!snapshot_.empty() && snapshot_end_ == sequence) {
    proof = kSnapshotProof + snapshot_;
  } else if (const std::optional<uint64_t> last = storage.fingerprint_at(sequence)) {
    proof = kFingerprintProof + std::to_string(*last);
  }
  return link.send({"PSYNC", std::to_string(sequence + 1), proof, std::to_string(server_.port()),
                    connected_.group, std::to_string(connected_.epoch),
                    std::to_string(connected_.replica_id)});
}

void Replica::tail(Link& link, uint64_t target) {
  // Batches and their arrival times. They wait here only after set_delay().
  std::deque<std::pair<Clock::time_point, Args>> pending;
  const auto remaining_ms = [&] {
    const Clock::duration left = pending.front().first + delay_.load() - Clock::now();
    return static_cast<int>(std::chrono::ceil<std::chrono::milliseconds>(left).count());
  };
  while (current(target)) {
    Args frame;
    const int timeout_ms = pending.empty() ? kReplyTimeoutMs : std::max(0, remaining_ms());
    const Link::Received received = link.receive(frame, timeout_ms, wakeup_);
    if (received != Link::Received::kFrame) {
      if (received == Link::Received::kBroken || pending.empty()) {
        report_link(false);
        return;
      }
    } else if (frame.size() == 4 && frame[0] == "batch") {
      pending.emplace_back(Clock::now(), std::move(frame));
    } else if (frame.empty() || !handle_frame(link, frame)) {
      return;
    }
    for (; !pending.empty() && remaining_ms() <= 0 && current(target); pending.pop_front()) {
      if (!apply(pending.front().second)) return;
    }
    // Batches that arrive together share one sync and one acknowledgement. A replica that synced
    // each batch could never keep up with a primary that uses group commit.
    const bool is_due = !link.more() || Clock::now() - acked_at_ > kMaxAckDelay;
    if (ack_pending_ && is_due && !send_ack(link)) return;
  }
}

bool Replica::handle_frame(Link& link, const Args& frame) {
  const std::string& kind = frame[0];
  if (kind == "continue") {
    log_line(LogLevel::kInfo,
             "replicating from " + connected_.host + ":" + std::to_string(connected_.port));
    ack_pending_ = true;  // writes may be waiting for what this replica already has
    rejection_.clear();
    link_up_.store(true);
    report_link(true);
    return true;
  }
  if (kind == "ping" && frame.size() == 2) {
    uint64_t latest = 0;
    if (!parse_uint(frame[1], latest)) return false;
    primary_sequence_.store(latest);
    ack_pending_ = true;  // reply, so that a broken connection is noticed
    return true;
  }
  if (kind == "snapshot" && frame.size() == 4) return install_snapshot(link, frame);
  std::string message;
  for (const std::string& word : frame) message += " " + word.substr(0, 100);
  message = "the primary rejected replication:" + message.substr(0, 200);
  if (message != rejection_) log_line(LogLevel::kWarning, message);
  rejection_ = message;
  report_link(false);
  return false;
}

bool Replica::apply(const Args& frame) {
  Storage& storage = server_.storage();
  uint64_t latest = 0;
  if (frame[1] != std::to_string(storage.sequence() + 1) || !parse_uint(frame[2], latest)) {
    log_line(LogLevel::kWarning, "cannot apply the primary's log: unexpected sequence " + frame[1]);
    return false;
  }
  primary_sequence_.store(latest);
  const WriteOutcome outcome = storage.apply(frame[3], WriteClass::kReplication);
  if (!outcome.ok()) {
    rejected_.fetch_add(1);
    log_line(LogLevel::kWarning, "cannot apply a batch from the primary: " + outcome.detail);
    return false;
  }
  snapshot_.clear();
  ack_pending_ = true;
  return true;
}

// Handles "snapshot epoch sequence name", which the primary sends when the logs have diverged.
bool Replica::install_snapshot(Link& link, const Args& frame) {
  LogPosition remote;
  if (!parse_uint(frame[1], remote.epoch) || !parse_uint(frame[2], remote.offset)) return false;
  const LogPosition local = server_.storage().position();
  // In a group, Tenure has already decided that this primary's log replaces all others. Outside
  // one, a local log that is ahead has writes that the primary lacks, and must not be replaced.
  const bool is_elected = connected_.epoch != 0;
  if (!is_elected && local.epoch != 0 && remote < local) {
    rejected_.fetch_add(1);
    log_line(LogLevel::kWarning,
             "rejected a full sync: the snapshot (epoch " + frame[1] + ", sequence " + frame[2] +
                 ") is behind the local log (epoch " + std::to_string(local.epoch) + ", sequence " +
                 std::to_string(local.offset) + ")");
    return false;
  }
  const std::string incoming = server_.directory() + "/incoming";
  std::error_code error;
  std::filesystem::remove_all(incoming, error);
  std::filesystem::create_directory(incoming, error);
  log_line(LogLevel::kInfo, "starting a full sync from the primary");
  std::string reason = "the transfer was interrupted";
  const uint64_t min_epoch = is_elected ? connected_.epoch : local.epoch;
  resyncing_.store(true);
  report_link(true);
  const bool ok = !error && receive_files(link, incoming) &&
                  server_.storage().replace(incoming, min_epoch, reason);
  resyncing_.store(false);
  std::filesystem::remove_all(incoming, error);
  if (!ok) {
    log_line(LogLevel::kWarning, "cannot complete the full sync: " + reason);
    return false;
  }
  full_syncs_.fetch_add(1);
  snapshot_ = frame[3];
  snapshot_end_ = server_.storage().sequence();
  return false;  // the caller reconnects and resumes from the snapshot
}

bool Replica::receive_files(Link& link, const std::string& directory) {
  std::ofstream out;
  uint64_t files = 0;
  for (;;) {
    Args frame;
    const bool arrived =
        link.receive(frame, 10 * kReplyTimeoutMs, wakeup_) == Link::Received::kFrame;
    if (!arrived || frame.size() != 2) return false;
    if (frame[0] == "data") {
      if (!out.write(frame[1].data(), static_cast<std::streamsize>(frame[1].size()))) return false;
      continue;
    }
    if (out.is_open()) {
      out.close();
      if (!out) return false;
    }
    if (frame[0] == "end") return frame[1] == std::to_string(files) && sync_directory(directory);
    // The name must be that of a plain file in this directory.
    if (frame[0] != "file" || frame[1].find('/') != std::string::npos || frame[1].empty() ||
        frame[1][0] == '.')
      return false;
    out.open(directory + "/" + frame[1], std::ios::binary | std::ios::trunc);
    if (!out) return false;
    ++files;
  }
}

}  // namespace kvgate
