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

constexpr int kConnectMs = 1'000;
constexpr int kAnswerMs = 10'000;
constexpr int kIdleMs = 10;
constexpr std::chrono::milliseconds kReconnect{100};
// Time without a confirmation after which the target does not answer.
constexpr std::chrono::seconds kSilence{3};
// Longest time for which keys are sent from one snapshot. The log has to reach back to it.
constexpr std::chrono::seconds kSnapshotAge{5};
constexpr size_t kBatchBytes = 64 << 10;
constexpr uint64_t kUnconfirmedBytes = 4 << 20;
// Writes to other slots after which the target is told how far the log was read.
constexpr uint64_t kTellEvery = 100'000;
constexpr uint64_t kNoPosition = std::numeric_limits<uint64_t>::max();
// Lag when the first keys are sent: more than can be sent during a pause. It shrinks as they
// arrive, because a copy that does not come closer is given up.
constexpr uint64_t kKeysMissing = uint64_t{1} << 50;

// Copies the writes to the selected slots from one batch to another. Range deletions are skipped,
// because they only affect slots that this group does not own.
class SlotFilter : public rocksdb::WriteBatch::Handler {
 public:
  SlotFilter(const std::vector<SlotRange>& slots, rocksdb::WriteBatch& out)
      : slots_(slots), out_(out) {}

  rocksdb::Status PutCF(uint32_t, const rocksdb::Slice& key, const rocksdb::Slice& value) override {
    return moves(key) ? out_.Put(key, value) : rocksdb::Status::OK();
  }
  rocksdb::Status DeleteCF(uint32_t, const rocksdb::Slice& key) override {
    return moves(key) ? out_.Delete(key) : rocksdb::Status::OK();
  }
  rocksdb::Status DeleteRangeCF(uint32_t, const rocksdb::Slice&, const rocksdb::Slice&) override {
    return rocksdb::Status::OK();
  }

 private:
  bool moves(const rocksdb::Slice& key) const {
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
  woken_ = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
  thread_ = std::thread([this] { run(); });
  pthread_setname_np(thread_.native_handle(), "kv-slots-out");
}

SlotSender::~SlotSender() {
  stop();
  if (woken_ >= 0) ::close(woken_);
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
  const ssize_t written = ::write(woken_, &one, sizeof one);
  static_cast<void>(written);
}

void SlotSender::complain(const std::string& what) {
  if (what == complaint_) return;
  complaint_ = what;
  log_line(LogLevel::kWarning, "move " + std::to_string(id_) + ": " + what);
}

void SlotSender::run() {
  while (!stopping_.load()) {
    Link link = Link::connect(host_, port_, kConnectMs);
    bool goes_on = link.open() && greet(link);
    while (goes_on)
      goes_on = (mark_.has_all_keys() ? send(link) : send_keys(link)) && send_changes(link);
    std::unique_lock<std::mutex> lock(mutex_);
    connected_ = false;
    changed_.notify_all();
    changed_.wait_for(lock, kReconnect, [this] { return stopping_.load(); });
    changed_.wait(lock, [this] { return stopping_.load() || !finished_; });
  }
}

bool SlotSender::greet(Link& link) {
  if (!link.send({"IMPORTSLOTS", std::to_string(id_), std::to_string(epoch_), slot_list(slots_),
                  anew_ ? "anew" : "resume"}))
    return false;
  const Clock::time_point end = Clock::now() + std::chrono::milliseconds(kAnswerMs);
  Args answer;
  Link::Received received = Link::Received::kNothing;
  while (received == Link::Received::kNothing && !stopping_.load() && Clock::now() < end)
    received = receive(link, answer, kIdleMs);
  if (received != Link::Received::kFrame) return false;
  if (answer.size() != 4 || answer[0] != "from" || !parse_uint(answer[1], mark_.position) ||
      !parse_uint(answer[2], mark_.fingerprint)) {
    std::string said;
    for (const std::string& word : answer) said += " " + word.substr(0, 200);
    complain("the target takes no data:" + said);
    return false;
  }
  mark_.key = answer[3];
  anew_ = mark_.position != 0 &&
          server_.storage().fingerprint_at(mark_.position) != mark_.fingerprint;
  if (anew_) {
    complain("begins again, as this log is not the one from which the target has data");
    return false;
  }
  batch_.Clear();
  std::lock_guard<std::mutex> guard(mutex_);
  connected_ = true;
  sent_ = acked_ = copied_ = 0;
  since_ = heard_ = Clock::now();
  return true;
}

bool SlotSender::send_keys(Link& link) {
  rocksdb::DB* const db = server_.storage().db();
  rocksdb::ManagedSnapshot snapshot(db);
  const uint64_t position = snapshot.snapshot()->GetSequenceNumber();
  if (!await_members(link, position)) return false;
  // A copy that goes on keeps the earlier position: the keys that it has sent are that old.
  if (mark_.position == 0) {
    mark_.position = position;
    mark_.fingerprint = server_.storage().fingerprint_at(position).value_or(0);
  }
  const Clock::time_point end_of_snapshot = Clock::now() + kSnapshotAge;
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
      complain("the slots cannot be read: " + at->status().ToString());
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
      if (!await_members(link, logged.last())) return false;
      const rocksdb::Status status = rocksdb::WriteBatch(logged.bytes).Iterate(&filter);
      if (!status.ok()) error = status.ToString();
      mark_.position = logged.last();
      mark_.fingerprint = fingerprint(logged.bytes);
    }
    if (!error.empty()) {
      complain("begins again, as the log cannot be read: " + error);
      anew_ = true;
      return false;
    }
    const bool urgent = !more || mark_.position >= std::min(end, wanted_.load());
    if ((urgent && batch_.Count() > 0) || batch_.GetDataSize() >= kBatchBytes ||
        mark_.position - told_ >= kTellEvery) {
      if (!send(link)) return false;
    }
    if (mark_.position >= end) return true;
    {
      std::lock_guard<std::mutex> guard(mutex_);
      log_bytes_ += logged.bytes.size();
      log_writes_ += logged.count;
      if (has_all_keys && batch_.Count() == 0) copied_ = mark_.position;
    }
    changed_.notify_all();
    if (!take_acks(link, more ? 0 : kIdleMs)) return false;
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
  if (!link.send({"slots", std::to_string(mark_.position), std::to_string(mark_.fingerprint),
                  mark_.key, std::to_string(sent), bytes}))
    return false;
  batch_.Clear();
  told_ = mark_.position;
  for (bool ahead = true; ahead;) {
    ahead = is_ahead();
    if (!take_acks(link, ahead ? kIdleMs : 0)) return false;
  }
  return true;
}

bool SlotSender::is_ahead() {
  std::lock_guard<std::mutex> guard(mutex_);
  if (sent_ - acked_ > kUnconfirmedBytes) return true;
  const std::chrono::duration<double> passed = Clock::now() - since_;
  return bytes_per_second_ != 0 &&
         static_cast<double>(sent_) > passed.count() * static_cast<double>(bytes_per_second_);
}

Link::Received SlotSender::receive(Link& link, Args& frame, int wait_ms) {
  const Link::Received received = link.receive(frame, wait_ms, woken_);
  uint64_t counter = 0;
  const ssize_t got = ::read(woken_, &counter, sizeof counter);
  static_cast<void>(got);
  return received;
}

bool SlotSender::take_acks(Link& link, int wait_ms) {
  Args frame;
  for (;; wait_ms = 0) {
    const Link::Received received = receive(link, frame, wait_ms);
    if (received == Link::Received::kBroken) return false;
    if (received == Link::Received::kNothing) return !stopping_.load();
    uint64_t acked = 0;
    if (frame.size() != 2 || frame[0] != "ack" || !parse_uint(frame[1], acked)) {
      complain("the target has stopped the copy: " + (frame.empty() ? "" : frame.back()));
      return false;
    }
    {
      std::lock_guard<std::mutex> guard(mutex_);
      done_ += acked - acked_;
      acked_ = acked;
      heard_ = Clock::now();
    }
    changed_.notify_all();
  }
}

bool SlotSender::await_members(Link& link, uint64_t position) {
  if (position <= confirmed_) return true;
  // Wait for a fixed position: under load, the moving end of the log may never be acknowledged.
  const uint64_t latest = server_.storage().sequence();
  while (!server_.sharding().confirmed(latest, std::chrono::milliseconds(kIdleMs)))
    if (!take_acks(link, 0)) return false;
  confirmed_ = latest;
  return true;
}

tenure::CopyProgress SlotSender::progress() {
  tenure::CopyProgress progress{};
  const uint64_t latest = server_.storage().sequence();
  std::lock_guard<std::mutex> guard(mutex_);
  progress.done = done_;
  progress.total = std::max(total_, done_);
  progress.lag = kKeysMissing - std::min(kKeysMissing, done_);
  if (copied_ != 0) {
    const uint64_t writes = latest - std::min(latest, copied_);
    progress.lag = sent_ - acked_ + writes * log_bytes_ / log_writes_;
  }
  progress.reachable = connected_ && (sent_ == acked_ || Clock::now() - heard_ < kSilence);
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

bool SlotSender::finish(uint64_t position, std::chrono::milliseconds timeout) {
  wanted_.store(position);
  wake();
  std::unique_lock<std::mutex> lock(mutex_);
  changed_.wait_for(lock, timeout, [this, position] {
    finished_ = connected_ && copied_ >= position && sent_ == acked_;
    // Do not keep writers paused for a disconnected target.
    return finished_ || !connected_ || stopping_.load();
  });
  return finished_;
}

}  // namespace kvgate
