#include "feeder.hpp"

#include <poll.h>
#include <pthread.h>
#include <rocksdb/utilities/checkpoint.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <filesystem>
#include <fstream>

#include "log.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

constexpr int kSendTimeoutMs = 10'000;
constexpr int kPingMs = 200;
constexpr size_t kMaxBatchesPerRound = 256;
constexpr size_t kChunk = 1 << 20;

}  // namespace

Feeders::~Feeders() {
  retire();
  join();
}

void Feeders::attach(int socket, const FeedRequest& request) {
  std::lock_guard<std::mutex> guard(mutex_);
  remove_finished();
  // The server changes its role before it retires the feeds, so no feed starts after that.
  if (server_.gate().role() != Role::kPrimary) {
    ::close(socket);
    return;
  }
  // Stop a reconnecting replica's old feed, so that the replica is not counted twice.
  for (const std::unique_ptr<Feeder>& feeder : feeders_) {
    if (feeder->request().peer == request.peer) feeder->stop();
  }
  feeders_.push_back(std::make_unique<Feeder>(server_, *this, socket, request));
  feeders_.back()->start();
  count_.store(static_cast<int64_t>(feeders_.size()));
}

void Feeders::remove_finished() {
  const auto finished = [](const std::unique_ptr<Feeder>& feeder) { return feeder->finished(); };
  feeders_.erase(std::remove_if(feeders_.begin(), feeders_.end(), finished), feeders_.end());
  count_.store(static_cast<int64_t>(feeders_.size()));
}

void Feeders::retire() {
  std::lock_guard<std::mutex> guard(mutex_);
  ++term_;
  snapshots_.clear();
  for (std::unique_ptr<Feeder>& feeder : feeders_) {
    feeder->stop();
    retired_.push_back(std::move(feeder));
  }
  feeders_.clear();
  count_.store(0);
  acked_.notify_all();
}

void Feeders::join() {
  std::vector<std::unique_ptr<Feeder>> stopped;
  {
    std::lock_guard<std::mutex> guard(mutex_);
    stopped.swap(retired_);
  }
}

void Feeders::wake() {
  if (count_.load() == 0) return;
  std::lock_guard<std::mutex> guard(mutex_);
  for (const std::unique_ptr<Feeder>& feeder : feeders_) feeder->wake();
}

bool Feeders::wait(uint64_t sequence, long needed, long timeout_ms) {
  if (needed == 0) return true;
  std::unique_lock<std::mutex> lock(mutex_);
  const uint64_t term = term_;
  bool enough = false;
  acked_.wait_for(lock, std::chrono::milliseconds(timeout_ms), [&] {
    const auto holds = [&](const std::unique_ptr<Feeder>& feeder) {
      return feeder->live() && feeder->acked() >= sequence;
    };
    enough = term_ == term && std::count_if(feeders_.begin(), feeders_.end(), holds) >= needed;
    return enough || term_ != term;
  });
  return enough;
}

std::string Feeders::describe() {
  std::lock_guard<std::mutex> guard(mutex_);
  remove_finished();
  const uint64_t latest = server_.storage().sequence();
  std::string text = "connected_slaves:" + std::to_string(feeders_.size()) + "\r\n";
  for (size_t i = 0; i < feeders_.size(); ++i) {
    const Feeder& feeder = *feeders_[i];
    const uint64_t acked = feeder.acked();
    text += "slave" + std::to_string(i) + ":" + feeder.request().peer +
            ",state=" + (feeder.online() ? "online" : "sync") + ",offset=" + std::to_string(acked) +
            ",lag=" + std::to_string(latest - std::min(latest, acked)) + "\r\n";
  }
  return text;
}

std::string Feeders::name_snapshot() {
  std::lock_guard<std::mutex> guard(mutex_);
  const auto now = std::chrono::system_clock::now().time_since_epoch().count();
  std::string name = std::to_string(getpid()) + "-" + std::to_string(now) + "-" +
                     std::to_string(++snapshot_count_);
  snapshots_.insert(name);
  return name;
}

bool Feeders::issued_snapshot(const std::string& name) {
  std::lock_guard<std::mutex> guard(mutex_);
  return snapshots_.count(name) != 0;
}

void Feeders::notify_ack() {
  // Notifies under the lock, so that no waiter misses it between its check and its sleep.
  std::lock_guard<std::mutex> guard(mutex_);
  acked_.notify_all();
}

Feeder::Feeder(Server& server, Feeders& feeders, int socket, FeedRequest request)
    : server_(server),
      feeders_(feeders),
      link_(socket, kSendTimeoutMs),
      request_(std::move(request)) {
  wakeup_ = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
}

Feeder::~Feeder() {
  stop();
  if (thread_.joinable()) thread_.join();
  if (wakeup_ >= 0) ::close(wakeup_);
}

void Feeder::start() {
  thread_ = std::thread([this] { run(); });
  pthread_setname_np(thread_.native_handle(), "kv-feeder");
}

void Feeder::stop() {
  stopping_.store(true);
  link_.shut();
  sleeping_.store(true);
  wake();
}

void Feeder::wake() {
  if (!sleeping_.exchange(false)) return;
  const uint64_t one = 1;
  const ssize_t written = ::write(wakeup_, &one, sizeof one);
  static_cast<void>(written);
}

void Feeder::run() {
  const bool ok = continues() ? link_.send({"continue"}) && feed() : send_snapshot();
  if (!ok && !stopping_.load())
    log_line(LogLevel::kInfo, "replication to " + request_.peer + " stopped");
  online_.store(false);
  finished_.store(true);
}

bool Feeder::continues() {
  Storage& storage = server_.storage();
  const std::string& proof = request_.proof;
  if (request_.next == 0 || request_.next > storage.sequence() + 1) return false;
  if (proof.rfind(kSnapshotProof, 0) == 0)
    return feeders_.issued_snapshot(proof.substr(std::string(kSnapshotProof).size())) &&
           storage.has_log_from(request_.next);
  const std::optional<uint64_t> local = storage.fingerprint_at(request_.next - 1);
  return local && proof == kFingerprintProof + std::to_string(*local);
}

bool Feeder::feed() {
  LogTail tail(server_.storage(), request_.next);
  acked_.store(request_.next - 1);
  online_.store(true);
  feeders_.notify_ack();
  while (!stopping_.load()) {
    bool idle = false;
    if (!send_batches(tail, idle)) return false;
    if (idle) {
      sleeping_.store(true);
      // Read the log again: a batch written before `sleeping_` was set triggered no wakeup.
      if (!send_batches(tail, idle)) return false;
    }
    if (idle) {
      Args frame;
      const Link::Received received = link_.receive(frame, kPingMs, wakeup_);
      sleeping_.store(false);
      uint64_t counter = 0;
      const bool was_woken = ::read(wakeup_, &counter, sizeof counter) > 0;
      if (received == Link::Received::kBroken) return false;
      if (received == Link::Received::kFrame) {
        if (!handle_ack(frame)) return false;
      } else if (!was_woken) {
        if (!link_.send({"ping", std::to_string(server_.storage().sequence())})) return false;
      }
    }
    if (!read_acks()) return false;
  }
  return true;
}

bool Feeder::send_batches(LogTail& tail, bool& idle) {
  LoggedBatch batch;
  for (size_t i = 0; i < kMaxBatchesPerRound; ++i) {
    std::string error;
    if (!tail.read(batch, error)) {
      idle = true;
      if (error.empty()) return true;
      log_line(LogLevel::kWarning, "cannot replicate to " + request_.peer + ": " + error);
      return false;
    }
    const std::string latest = std::to_string(server_.storage().sequence());
    if (!link_.send({"batch", std::to_string(batch.sequence), latest, batch.bytes})) return false;
  }
  idle = false;
  return true;
}

bool Feeder::read_acks() {
  for (Args frame;;) {
    const Link::Received received = link_.receive(frame, 0);
    if (received != Link::Received::kFrame) return received == Link::Received::kNothing;
    if (!handle_ack(frame)) return false;
  }
}

bool Feeder::handle_ack(const Args& frame) {
  LogPosition position;
  if (frame.size() != 3 || !parse_uint(frame[1], position.offset) ||
      !parse_uint(frame[2], position.epoch))
    return false;
  acked_.store(position.offset);
  if (Group* const group = server_.group()) {
    group->confirmed(request_.replica_id, position);
  } else {
    feeders_.notify_ack();
  }
  return true;
}

bool Feeder::send_snapshot() {
  Storage& storage = server_.storage();
  const LogPosition position = storage.position();
  const std::string name = feeders_.name_snapshot();
  log_line(LogLevel::kInfo, "starting a full sync to " + request_.peer);
  if (!link_.send(
          {"snapshot", std::to_string(position.epoch), std::to_string(position.offset), name}))
    return false;
  const std::string directory = server_.directory() + "/snapshot-" + name;
  rocksdb::Checkpoint* created = nullptr;
  rocksdb::Status status = rocksdb::Checkpoint::Create(storage.db(), &created);
  const std::unique_ptr<rocksdb::Checkpoint> checkpoint(created);
  if (status.ok()) status = checkpoint->CreateCheckpoint(directory);
  const bool ok = status.ok() && send_files(directory);
  if (!status.ok()) log_line(LogLevel::kError, "cannot create a snapshot: " + status.ToString());
  std::error_code ignored;
  std::filesystem::remove_all(directory, ignored);
  return ok;
}

bool Feeder::send_files(const std::string& directory) {
  std::error_code error;
  size_t count = 0;
  for (const std::filesystem::directory_entry& entry :
       std::filesystem::directory_iterator(directory, error)) {
    if (!send_file(entry.path().string(), entry.path().filename().string())) return false;
    ++count;
  }
  return !error && link_.send({"end", std::to_string(count)});
}

bool Feeder::send_file(const std::string& path, const std::string& name) {
  std::ifstream in(path, std::ios::binary);
  if (!in || !link_.send({"file", name})) return false;
  std::string chunk(kChunk, '\0');
  while (in.read(chunk.data(), static_cast<std::streamsize>(chunk.size())) || in.gcount() > 0) {
    if (!link_.send({"data", std::string_view(chunk).substr(0, static_cast<size_t>(in.gcount()))}))
      return false;
  }
  return in.eof();
}

}  // namespace kvgate
