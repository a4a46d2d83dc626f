#include "storage.hpp"

#include <fcntl.h>
#include <stdio.h>
#include <sys/stat.h>

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <numeric>

#include "log.hpp"

namespace kvgate {

namespace {

constexpr std::string_view kFormatKey = "!format";
constexpr std::string_view kFormat = "kvgate:3";
// Size of the memtable above which a new primary starts a new WAL file.
constexpr uint64_t kMaxScanBytes = 256 << 10;

rocksdb::Slice slice(std::string_view text) { return {text.data(), text.size()}; }

WriteOutcome failed(const rocksdb::Status& status) {
  WriteOutcome outcome;
  outcome.kind = WriteOutcome::Kind::kFailed;
  outcome.detail = status.ToString();
  return outcome;
}

// RocksDB's own log file is on the database's disk. Version 7 fails an assertion if that is full.
class WarningLogger final : public rocksdb::Logger {
 public:
  using Logger::Logv;

  void Logv(const char*, va_list) override {}

  void Logv(rocksdb::InfoLogLevel level, const char* format, va_list arguments) override {
    if (level < rocksdb::WARN_LEVEL || level == rocksdb::HEADER_LEVEL) return;
    char text[512];
    vsnprintf(text, sizeof text, format, arguments);
    log_line(LogLevel::kWarning, std::string("rocksdb: ") + text);
  }
};

rocksdb::Options database_options() {
  rocksdb::Options options;
  options.info_log = std::make_shared<WarningLogger>();
  options.create_if_missing = true;
  options.WAL_ttl_seconds = 3600;  // replicas and DEBUG WAL-EPOCHS read older parts of the log
  options.max_background_jobs = 2;
  return options;
}

// Calls `open` with the kind of output that DB::Open() has in this release of RocksDB.
template <class Open>
rocksdb::Status open_into(std::unique_ptr<rocksdb::DB>& db, Open open) {
#if ROCKSDB_MAJOR >= 10
  return open(&db);
#else
  rocksdb::DB* raw = nullptr;
  const rocksdb::Status status = open(&raw);
  db.reset(raw);
  return status;
#endif
}

LoggedBatch logged(rocksdb::BatchResult result) {
  LoggedBatch batch;
  batch.sequence = result.sequence;
  batch.count = result.writeBatchPtr->Count();
  batch.epoch = tenure::GatedDB::epoch_of(*result.writeBatchPtr);
  batch.bytes = result.writeBatchPtr->Data();
  return batch;
}

}  // namespace

rocksdb::Status Unit::get(const std::string& key, std::string* value) {
  const rocksdb::ReadOptions options;
  if (batch_.GetWriteBatch()->Count() == 0) return db_->Get(options, key, value);
  return batch_.GetFromBatchAndDB(db_, options, key, value);
}

std::unique_ptr<rocksdb::Iterator> Unit::iterator() {
  // NewIteratorWithBase takes ownership of the base iterator.
  return std::unique_ptr<rocksdb::Iterator>(
      batch_.NewIteratorWithBase(db_->NewIterator(rocksdb::ReadOptions())));
}

bool Storage::open(const Settings& settings, Gatekeeper* gate, std::string& error) {
  gate_ = gate;
  settings_ = settings;
  return open_database(error);
}

bool Storage::open_database(std::string& error) {
  const rocksdb::Status status = open_into(
      db_, [&](auto* out) { return rocksdb::DB::Open(database_options(), settings_.path, out); });
  if (!status.ok()) {
    error = "cannot open the database in " + settings_.path + ": " + status.ToString();
    return false;
  }
  synced_.store(0);
  {
    std::lock_guard<std::mutex> guard(mutex_);
    failure_ = rocksdb::Status::OK();
    fingerprints_ = {};
  }
  if (!write_format_marker(error)) return false;
  const rocksdb::Status opened = gated_.open(db_.get(), db_->DefaultColumnFamily());
  if (!opened.ok()) error = "cannot read the database's epoch: " + opened.ToString();
  return opened.ok();
}

// Internal and replicated batches are synced later in groups, by PermittedWrites::finish() and
// before the replica's acknowledgement respectively.
rocksdb::Status Storage::write(rocksdb::WriteBatch* batch, Admission& admission,
                               WriteClass write_class) {
  rocksdb::WriteOptions options;
  options.sync = settings_.sync && write_class == WriteClass::kClient;
  if (stalled_.load()) {
    stalled_writes_.fetch_add(1);
    std::lock_guard<std::mutex> wait(stall_mutex_);
    stalled_writes_.fetch_sub(1);
  }
  if (write_class == WriteClass::kReplication) {
    const rocksdb::Status status = record_result(gated_.replicate(options, batch), 0);
    if (status.ok()) cache_fingerprint(db_->GetLatestSequenceNumber(), batch->Data());
    return status;
  }
  // Concurrent writes can only move this batch further into the log.
  const bool is_synced = options.sync && batch->Count() != 0;
  const uint64_t synced = is_synced ? db_->GetLatestSequenceNumber() + batch->Count() : 0;
  if (admission.is_stamped())
    return record_result(gated_.write(options, batch, admission.permit().borrow()), synced);
  tenure::Permit without_epoch = tenure::GateRef::standalone().enter();
  return record_result(gated_.write(options, batch, without_epoch.borrow()), synced);
}

rocksdb::Status Storage::record_result(const rocksdb::Status& status, uint64_t synced) {
  if (!status.ok()) {
    std::lock_guard<std::mutex> guard(mutex_);
    if (tenure::GatedDB::is_storage_failure(status)) failure_ = status;
    return status;
  }
  uint64_t known = synced_.load();
  while (synced > known && !synced_.compare_exchange_weak(known, synced)) {
  }
  return status;
}

rocksdb::Status Storage::sync_log() {
  const uint64_t latest = db_->GetLatestSequenceNumber();
  if (!settings_.sync || latest <= synced_.load()) return rocksdb::Status::OK();
  return record_result(db_->SyncWAL(), latest);
}

rocksdb::Status Storage::persisted_position(LogPosition& position) {
  const Use in_use = use();
  {
    // After a failed write or sync, it is unknown what the disk holds.
    std::lock_guard<std::mutex> guard(mutex_);
    if (!failure_.ok()) return failure_;
  }
  position = gated_.log_position().log;
  if (gated_.has_failed()) return rocksdb::Status::IOError("a write has failed");
  return sync_log();
}

std::optional<std::string> Storage::failure() {
  std::lock_guard<std::mutex> guard(mutex_);
  if (!failure_.ok()) return failure_.ToString();
  if (gated_.has_failed()) return "a write has failed";
  return std::nullopt;
}

bool Storage::recover() {
  if (!gated_.probe_storage().ok()) return false;
  std::unique_lock<std::shared_mutex> exclusive(use_mutex_);
  close();
  reopen_database();
  return !gated_.has_failed();
}

// Every database starts with this record, so it does not advance one server beyond the others.
bool Storage::write_format_marker(std::string& error) {
  std::string found;
  const rocksdb::Status status = db_->Get(rocksdb::ReadOptions(), slice(kFormatKey), &found);
  if (status.ok()) {
    if (found == kFormat) return true;
    error = "the database was written by another program or version: " + found;
    return false;
  }
  if (!status.IsNotFound()) {
    error = "cannot read the database: " + status.ToString();
    return false;
  }
  const rocksdb::Status written = db_->Put({}, slice(kFormatKey), slice(kFormat));
  if (!written.ok()) error = "cannot write to the database: " + written.ToString();
  return written.ok();
}

void Storage::close() {
  gated_.close();
  db_.reset();
}

uint64_t Storage::sequence() const {
  const Use use(use_mutex_, std::try_to_lock);
  if (use && db_) last_sequence_.store(db_->GetLatestSequenceNumber());
  return last_sequence_.load();
}

WriteOutcome PermittedWrites::rejected(const char* reason) const {
  WriteOutcome outcome;
  outcome.kind = WriteOutcome::Kind::kRejected;
  outcome.detail = storage_.gate_->rejection_detail(reason);
  return outcome;
}

WriteOutcome PermittedWrites::write(rocksdb::WriteBatch* batch) {
  if (!admission_.permit().precommit()) return rejected(admission_.reason());
  WriteOutcome outcome;
  outcome.epoch = admission_.epoch();
  const rocksdb::Status status = storage_.write(batch, admission_, class_);
  has_written_ = true;
  if (status.ok()) return outcome;
  if (status.IsAborted() && class_ != WriteClass::kReplication) {
    const bool is_superseded = outcome.epoch != 0 && outcome.epoch < storage_.gated_.epoch();
    return rejected(is_superseded ? "superseded" : "not_primary");
  }
  // The reply is the error, whatever the verdict.
  if (tenure::GatedDB::is_bad_request(status)) static_cast<void>(finish());
  return failed(status);
}

WriteOutcome PermittedWrites::finish() {
  if (!admission_) return rejected(admission_.reason());
  // A client's write syncs all before it. Otherwise, the end of the log may not be on disk.
  if (class_ == WriteClass::kDeferrable || (class_ == WriteClass::kClient && !has_written_)) {
    const rocksdb::Status synced = storage_.sync_log();
    if (!synced.ok()) {
      admission_.permit().storage_failed();
      return failed(synced);
    }
  }
  WriteOutcome outcome;
  outcome.epoch = admission_.epoch();
  const char* reason = nullptr;
  if (class_ == WriteClass::kClient || class_ == WriteClass::kDeferrable) {
    const std::optional<uint64_t> end = storage_.gated_.end_of_log();
    reason = end ? storage_.settings_.finish(admission_, *end) : "storage has failed";
  } else if (admission_.permit().finish() != tenure::Verdict::Held) {
    reason = "the gate closed before it completed";
  }
  if (reason == nullptr) return outcome;
  outcome.kind = WriteOutcome::Kind::kUncertain;
  outcome.detail = reason;
  return outcome;
}

WriteOutcome PermittedWrites::commit(rocksdb::WriteBatch* batch) {
  const WriteOutcome written = batch->Count() == 0 ? WriteOutcome() : write(batch);
  return written.ok() ? finish() : written;
}

WriteOutcome Storage::commit(rocksdb::WriteBatch* batch, WriteClass write_class) {
  return PermittedWrites(*this, write_class).commit(batch);
}

WriteOutcome Storage::apply(const std::string& bytes, WriteClass write_class) {
  rocksdb::WriteBatch batch;
  const BatchInfo info = parse_batch(bytes, batch);
  if (!info.readable.ok()) return failed(info.readable);
  if (info.reserved && write_class != WriteClass::kReplication)
    return failed(rocksdb::Status::InvalidArgument("the batch writes internal keys"));
  return commit(&batch, write_class);
}

void Storage::announce_epoch() {
  const std::optional<uint64_t> epoch = gate_->open_epoch();
  if (!epoch || *epoch <= gated_.epoch() || gate_->role() != Role::kPrimary) return;
  const Use in_use = use();
  rocksdb::WriteBatch batch;
  PermittedWrites writes(*this, WriteClass::kDeferrable);
  // A rejected record is retried on the next call, and the first client write carries it too. This
  // write is not acknowledged to anyone, so it needs no verdict.
  static_cast<void>(writes.write(&batch));
}

tenure::Result<void> Storage::promote(uint64_t epoch) {
  const Use in_use = use();
  // RocksDB finds a sequence number by reading its WAL file from the start, and the first writes
  // may have to wait while each feeder does that. A flush starts a new file.
  uint64_t bytes = 0;
  if (db_->GetIntProperty(rocksdb::DB::Properties::kCurSizeActiveMemTable, &bytes) &&
      bytes > kMaxScanBytes) {
    rocksdb::FlushOptions options;
    options.wait = false;
    options.allow_write_stall = true;
    if (const rocksdb::Status status = db_->Flush(options); !status.ok())
      return tenure::Error(tenure::Status::Io, "cannot flush the database: " + status.ToString());
  }
  return gated_.promote(epoch);
}

bool Storage::clear(std::string& error) {
  // The server removes a directory of this name when it starts.
  const std::filesystem::path dropped =
      std::filesystem::path(settings_.path).replace_filename("snapshot-dropped");
  std::error_code ignored;
  std::filesystem::remove_all(dropped, ignored);
  {
    std::unique_lock<std::shared_mutex> exclusive(use_mutex_);
    close();
    std::error_code failed;
    std::filesystem::rename(settings_.path, dropped, failed);
    reopen_database();
    if (failed) {
      error = "cannot rename the database directory: " + failed.message();
      return false;
    }
  }
  std::filesystem::remove_all(dropped, ignored);
  return true;
}

void Storage::reopen_database() {
  generation_.fetch_add(1);
  std::string error;
  if (open_database(error)) return;
  log_line(LogLevel::kError, error + "; exiting");
  std::_Exit(1);
}

rocksdb::Status Storage::read_log(uint64_t from, size_t limit, std::vector<LoggedBatch>& out) {
  std::unique_ptr<rocksdb::TransactionLogIterator> iterator;
  const rocksdb::Status status = db_->GetUpdatesSince(from, &iterator);
  if (!status.ok()) return status;
  for (; iterator->Valid() && out.size() < limit; iterator->Next())
    out.push_back(logged(iterator->GetBatch()));
  return iterator->status();
}

void Storage::cache_fingerprint(uint64_t sequence, std::string_view batch) {
  const uint64_t hash = fingerprint(batch);
  std::lock_guard<std::mutex> guard(mutex_);
  fingerprints_[sequence % fingerprints_.size()] = {sequence, hash};
}

std::optional<uint64_t> Storage::fingerprint_at(uint64_t sequence) {
  {
    std::lock_guard<std::mutex> guard(mutex_);
    const auto [cached, hash] = fingerprints_[sequence % fingerprints_.size()];
    if (cached == sequence && sequence != 0) return hash;
  }
  std::vector<LoggedBatch> found;
  const rocksdb::Status status = read_log(sequence, 1, found);
  if (!status.ok() || found.empty() || found.front().last() != sequence) return std::nullopt;
  return fingerprint(found.front().bytes);
}

bool Storage::has_log_from(uint64_t sequence) {
  if (sequence > this->sequence()) return true;
  std::vector<LoggedBatch> found;
  return read_log(sequence, 1, found).ok() && !found.empty() && found.front().sequence == sequence;
}

bool Storage::replace(const std::string& path, uint64_t min_epoch, std::string& error) {
  error.clear();
  uint64_t epoch = 0;
  {
    std::unique_ptr<rocksdb::DB> received;
    rocksdb::Status status = open_into(received, [&](auto* out) {
      return rocksdb::DB::OpenForReadOnly(rocksdb::Options(), path, out);
    });
    if (status.ok())
      status =
          tenure::GatedDB::stored_epoch(received.get(), received->DefaultColumnFamily(), &epoch);
    if (!status.ok()) {
      error = "cannot open the received snapshot: " + status.ToString();
      return false;
    }
  }
  if (epoch < min_epoch) {
    error =
        "snapshot epoch " + std::to_string(epoch) + " is behind epoch " + std::to_string(min_epoch);
    return false;
  }
  std::unique_lock<std::shared_mutex> exclusive(use_mutex_);
  close();
  if (renameat2(AT_FDCWD, path.c_str(), AT_FDCWD, settings_.path.c_str(), RENAME_EXCHANGE) != 0) {
    error = "cannot move the received snapshot into place";
  }
  reopen_database();
  return error.empty();
}

rocksdb::Status Storage::compact() {
  const Use held = use();
  rocksdb::CompactRangeOptions options;
  // Compacts the lowest level as well, which RocksDB would otherwise skip.
  options.bottommost_level_compaction = rocksdb::BottommostLevelCompaction::kForce;
  return db_->CompactRange(options, nullptr, nullptr);
}

// RocksDB's LockWAL() cannot be used for this. In version 7.8 it flushes the WAL's buffer without
// excluding a write in progress, which can log a batch twice. Recovery then fails an assertion.
void Storage::stall(const std::function<void()>& wait) {
  std::lock_guard<std::mutex> guard(stall_mutex_);
  stalled_.store(true);
  wait();
  stalled_.store(false);
}

Storage::KeyLocks::KeyLocks(Storage& storage) : storage_(storage), held_(kLockStripes) {
  std::iota(held_.begin(), held_.end(), 0);
  for (size_t stripe : held_) storage_.locks_[stripe].lock();
}

Storage::KeyLocks::KeyLocks(Storage& storage, const std::vector<std::string_view>& keys)
    : storage_(storage) {
  held_.reserve(keys.size());
  for (std::string_view key : keys) {
    held_.push_back(std::hash<std::string_view>{}(key) % kLockStripes);
  }
  std::sort(held_.begin(), held_.end());
  held_.erase(std::unique(held_.begin(), held_.end()), held_.end());
  for (size_t stripe : held_) storage_.locks_[stripe].lock();
}

Storage::KeyLocks::~KeyLocks() {
  for (size_t stripe : held_) storage_.locks_[stripe].unlock();
}

bool LogTail::read(LoggedBatch& batch, std::string& error) {
  if (storage_.sequence() < next_) return false;
  // An exhausted iterator can continue when the log grows, unless its WAL file has been closed.
  if (iterator_ && !iterator_->Valid()) iterator_->Next();
  if (!iterator_ || !iterator_->Valid()) {
    const rocksdb::Status status = storage_.db()->GetUpdatesSince(next_, &iterator_);
    if (!status.ok()) {
      error = status.ToString();
      return false;
    }
    if (!iterator_->Valid()) return false;
  }
  batch = logged(iterator_->GetBatch());
  if (batch.sequence != next_) {
    error = "the WAL no longer contains sequence " + std::to_string(next_);
    return false;
  }
  next_ = batch.last() + 1;
  storage_.cache_fingerprint(batch.last(), batch.bytes);
  iterator_->Next();
  return true;
}

}  // namespace kvgate
