#include "slot_sender.hpp"

#include <pthread.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include <algorithm>
#include <limits>

#include "log.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

using Clock = std::chrono::steady_clock;

constexpr int kConnectTimeoutMs = 1'000;
constexpr int kReplyTimeoutMs = 10'000;
constexpr int kReplyPollMs = 10;
constexpr std::chrono::milliseconds kReconnectDelay{100};
// The target counts as unreachable if sent data stays unacknowledged for this long.
constexpr std::chrono::seconds kAckTimeout{3};
// Limits the lifetime of one snapshot, because the WAL must reach back to it.
constexpr std::chrono::seconds kMaxSnapshotAge{5};
constexpr size_t kBatchBytes = 64 << 10;
constexpr uint64_t kMaxUnackedBytes = 4 << 20;
// Report the log position to the target after this many writes to other slots.
constexpr uint64_t kProgressInterval = 100'000;
constexpr uint64_t kNoPosition = std::numeric_limits<uint64_t>::max();
// How long finish() waits before it returns "not yet".
constexpr std::chrono::milliseconds kFinishWait{10};

// Copies the writes to the selected slots from one batch to another. Range deletions are skipped,
// because they affect only slots that this group does not own: FLUSHALL is rejected meanwhile.
class SlotFilter : public rocksdb::WriteBatch::Handler {
 public:
  SlotFilter(const std::vector<SlotRange>& slots, rocksdb::WriteBatch& out)
      : slots_(slots), out_(out) {}

  rocksdb::Status PutCF(uint32_t, const rocksdb::Slice& key, const rocksdb::Slice& value) override {
    return selected(key) ? out_.Put(key, value) : rocksdb::Status::OK();
  }
  rocksdb::Status DeleteCF(uint32_t, const rocksdb::Slice& key) override {
    return selected(key) ? out_.Delete(key) : rocksdb::Status::OK();
  }
  rocksdb::Status DeleteRangeCF(uint32_t, const rocksdb::Slice&, const rocksdb::Slice&) override {
    return rocksdb::Status::OK();
  }

 private:
  bool selected(const rocksdb::Slice& key) const {
    const int slot = slot_of_stored(key.ToStringView());
    return std::any_of(slots_.begin(), slots_.end(), [slot](const SlotRange& range) {
      return range.first <= slot && slot <= range.second;
    });
  }

  const std::vector<SlotRange>& slots_;
  rocksdb::WriteBatch& out_;
};

}  // namespace

SlotSender::SlotSender(Server& server, const tenure::ShardCopy& copy, std::string host,
                       uint16_t port)
    : server_(server),
      id_(copy.id),
      epoch_(copy.epoch),
      target_epoch_(copy.target_epoch),
      host_(std::move(host)),
      port_(port),
      bytes_per_second_(static_cast<uint64_t>(server.config().number("copy-mb-s")) << 20),
      wanted_(kNoPosition) {
  rocksdb::SizeApproximationOptions sizes;
  sizes.include_memtables = true;
  rocksdb::DB* const db = server_.storage().db();
  for (const tenure::ShardRange& run : copy.ranges) {
    slots_.emplace_back(static_cast<int>(run.first), static_cast<int>(run.last));
    const std::string begin = slot_prefix(slots_.back().first);
    const std::string end = slot_prefix(slots_.back().second + 1);
    const rocksdb::Range range(begin, end);
    uint64_t size = 0;
    // The size is only used for progress reports, so errors are ignored.
    if (db->GetApproximateSizes(sizes, db->DefaultColumnFamily(), &range, 1, &size).ok())
      total_ += size;
  }
  wakeup_ = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
  thread_ = std::thread([this] { run(); });
  pthread_setname_np(thread_.native_handle(), "kv-slots-out");
}

SlotSender::~SlotSender() {
  stop();
  if (wakeup_ >= 0) ::close(wakeup_);
}

void SlotSender::stop() {
  {
    std::lock_guard<std::mutex> guard(mutex_);
    stopping_.store(true);
  }
  changed_.notify_all();
  wake();
  if (thread_.joinable()) thread_.join();
}

void SlotSender::wake() {
  const uint64_t one = 1;
  const ssize_t written = ::write(wakeup_, &one, sizeof one);
  static_cast<void>(written);
}

void SlotSender::clear_wakeup() {
  uint64_t counter = 0;
  const ssize_t got = ::read(wakeup_, &counter, sizeof counter);
  static_cast<void>(got);
}

void SlotSender::warn_once(const std::string& text) {
  if (text == last_warning_) return;
  last_warning_ = text;
  log_line(LogLevel::kWarning, "migration " + std::to_string(id_) + ": " + text);
}

void SlotSender::run() {
  while (!stopping_.load()) {
    clear_wakeup();
    Link link = Link::connect(host_, port_, kConnectTimeoutMs, wakeup_);
    bool connected = link.open() && handshake(link);
    while (connected)
      connected = (mark_.has_all_keys() ? send(link) : send_keys(link)) && send_changes(link);
    std::unique_lock<std::mutex> lock(mutex_);
    connected_ = false;
    changed_.notify_all();
    changed_.wait_for(lock, kReconnectDelay, [this] { return stopping_.load(); });
    changed_.wait(lock, [this] { return stopping_.load() || !finished_; });
  }
}

bool SlotSender::handshake(Link& link) {
  if (!link.send({"IMPORTSLOTS", std::to_string(id_), std::to_string(epoch_), slot_list(slots_),
                  restart_ ? "restart" : "resume"}))
    return false;
  const Clock::time_point end = Clock::now() + std::chrono::milliseconds(kReplyTimeoutMs);
  Args reply;
  Link::Received received = Link::Received::kNothing;
  while (received == Link::Received::kNothing && !stopping_.load() && Clock::now() < end)
    received = receive(link, reply, kReplyPollMs);
  if (received != Link::Received::kFrame) return false;
  if (reply.size() != 3 || reply[0] != "from" || !parse_uint(reply[1], mark_.position)) {
    std::string message;
    for (const std::string& word : reply) message += " " + word.substr(0, 200);
    warn_once("the target rejected the copy:" + message);
    return false;
  }
  mark_.key = reply[2];
  restart_ = false;
  batch_.Clear();
  std::lock_guard<std::mutex> guard(mutex_);
  connected_ = true;
  sent_ = acked_ = 0;
  unconfirmed_.clear();
  confirmed_.reset();
  since_ = last_ack_at_ = Clock::now();
  return true;
}

bool SlotSender::send_keys(Link& link) {
  rocksdb::DB* const db = server_.storage().db();
  rocksdb::ManagedSnapshot snapshot(db);
  // A resumed copy keeps its earlier position, because the keys already sent date from then.
  if (mark_.position == 0) mark_.position = snapshot.snapshot()->GetSequenceNumber();
  const Clock::time_point end_of_snapshot = Clock::now() + kMaxSnapshotAge;
  for (const auto& [first, last] : slots_) {
    const std::string begin = slot_prefix(first);
    const std::string end = slot_prefix(last + 1);
    if (mark_.key >= end) continue;
    const rocksdb::Slice upper(end);
    rocksdb::ReadOptions options;
    options.snapshot = snapshot.snapshot();
    options.iterate_upper_bound = &upper;
    options.fill_cache = false;
    const std::unique_ptr<rocksdb::Iterator> at(db->NewIterator(options));
    for (at->Seek(std::max(begin, mark_.key + '\0')); at->Valid(); at->Next()) {
      batch_.Put(at->key(), at->value());
      mark_.key = at->key().ToString();
      if (batch_.GetDataSize() < kBatchBytes) continue;
      if (!send(link)) return false;
      if (Clock::now() >= end_of_snapshot) return true;
    }
    if (!at->status().ok()) {
      warn_once("cannot read the slots: " + at->status().ToString());
      return false;
    }
  }
  mark_.key.clear();
  return send(link);
}

bool SlotSender::send_changes(Link& link) {
  const bool has_all_keys = mark_.has_all_keys();
  const uint64_t end = has_all_keys ? kNoPosition : server_.storage().sequence();
  LogTail tail(server_.storage(), mark_.position + 1);
  SlotFilter filter(slots_, batch_);
  for (;;) {
    LoggedBatch logged;
    std::string error;
    const bool more = tail.read(logged, error);
    if (more) {
      const rocksdb::Status status = rocksdb::WriteBatch(logged.bytes).Iterate(&filter);
      if (!status.ok()) error = status.ToString();
      mark_.position = logged.last();
    }
    if (!error.empty()) {
      warn_once("restarting the copy: cannot read the WAL: " + error);
      restart_ = true;
      return false;
    }
    const bool urgent = !more || mark_.position >= std::min(end, wanted_.load());
    if ((urgent && batch_.Count() > 0) || batch_.GetDataSize() >= kBatchBytes ||
        mark_.position - last_sent_position_ >= kProgressInterval) {
      if (!send(link)) return false;
    }
    if (mark_.position >= end) return true;
    if (has_all_keys && batch_.Count() == 0) {
      std::lock_guard<std::mutex> guard(mutex_);
      if (!unconfirmed_.empty() && unconfirmed_.back().first == sent_) unconfirmed_.pop_back();
      unconfirmed_.emplace_back(sent_, mark_.position);
      advance_confirmed();
    }
    if (!read_acks(link, more ? 0 : kReplyPollMs)) return false;
  }
}

bool SlotSender::send(Link& link) {
  const std::string& bytes = batch_.Data();
  uint64_t sent = 0;
  {
    std::unique_lock<std::mutex> lock(mutex_);
    changed_.wait(lock, [this] { return stopping_.load() || !finished_; });
    if (stopping_.load()) return false;
    sent = sent_ += bytes.size();
  }
  if (!link.send({"slots", std::to_string(mark_.position), mark_.key, std::to_string(sent), bytes}))
    return false;
  batch_.Clear();
  last_sent_position_ = mark_.position;
  for (bool throttled = true; throttled;) {
    throttled = must_throttle();
    if (!read_acks(link, throttled ? kReplyPollMs : 0)) return false;
  }
  return true;
}

bool SlotSender::must_throttle() {
  std::lock_guard<std::mutex> guard(mutex_);
  if (sent_ - acked_ > kMaxUnackedBytes) return true;
  const std::chrono::duration<double> passed = Clock::now() - since_;
  return bytes_per_second_ != 0 &&
         static_cast<double>(sent_) > passed.count() * static_cast<double>(bytes_per_second_);
}

Link::Received SlotSender::receive(Link& link, Args& frame, int wait_ms) {
  const Link::Received received = link.receive(frame, wait_ms, wakeup_);
  clear_wakeup();
  return received;
}

bool SlotSender::read_acks(Link& link, int wait_ms) {
  Args frame;
  for (;; wait_ms = 0) {
    const Link::Received received = receive(link, frame, wait_ms);
    if (received == Link::Received::kBroken) return false;
    if (received == Link::Received::kNothing) return !stopping_.load();
    uint64_t acked = 0;
    if (frame.size() != 2 || frame[0] != "ack" || !parse_uint(frame[1], acked)) {
      warn_once("the target has stopped the copy: " + (frame.empty() ? "" : frame.back()));
      return false;
    }
    std::lock_guard<std::mutex> guard(mutex_);
    done_ += acked - acked_;
    acked_ = acked;
    last_ack_at_ = Clock::now();
    advance_confirmed();
  }
}

void SlotSender::advance_confirmed() {
  for (; !unconfirmed_.empty() && unconfirmed_.front().first <= acked_; unconfirmed_.pop_front())
    confirmed_ = unconfirmed_.front().second;
  changed_.notify_all();
}

tenure::CopyProgress SlotSender::progress() {
  tenure::CopyProgress progress{};
  std::lock_guard<std::mutex> guard(mutex_);
  progress.copied = done_;
  progress.total = std::max(total_, done_);
  progress.offset = confirmed_;
  progress.reachable = connected_ && (sent_ == acked_ || Clock::now() - last_ack_at_ < kAckTimeout);
  return progress;
}

void SlotSender::resume() {
  wanted_.store(kNoPosition);
  {
    std::lock_guard<std::mutex> guard(mutex_);
    finished_ = false;
  }
  changed_.notify_all();
}

tenure::Result<void> SlotSender::finish(uint64_t position) {
  wanted_.store(position);
  wake();
  std::unique_lock<std::mutex> lock(mutex_);
  changed_.wait_for(lock, kFinishWait, [this, position] {
    finished_ = connected_ && confirmed_ >= position && sent_ == acked_;
    return finished_ || !connected_;
  });
  if (finished_) return {};
  // Do not keep writers paused for a disconnected target.
  if (!connected_) return tenure::Error(tenure::Status::Unavailable, "the target is disconnected");
  return tenure::Error(tenure::Status::Again);
}

}  // namespace kvgate
