// The server's RocksDB database. Every write goes through PermittedWrites, which checks the gate
// before and after the write.
#pragma once

#include <rocksdb/db.h>
#include <rocksdb/transaction_log.h>
#include <rocksdb/utilities/write_batch_with_index.h>

#include <array>
#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <shared_mutex>
#include <string>
#include <string_view>
#include <tenure/rocksdb/gated_db.hpp>
#include <vector>

#include "batch.hpp"
#include "gatekeeper.hpp"

namespace kvgate {

// Result of a write. Only kAcknowledged may be reported to a client as success.
struct WriteOutcome {
  enum class Kind {
    kAcknowledged,
    kRejected,   // the gate was closed: nothing was written
    kUncertain,  // written, but the lease was lost or too few replicas acknowledged it
    kFailed,     // RocksDB reported an error
  };
  Kind kind = Kind::kAcknowledged;
  uint64_t epoch = 0;
  std::string detail;  // the gate's reason, or RocksDB's message
  bool ok() const { return kind == Kind::kAcknowledged; }
};

// The writes of one command, or of all commands between MULTI and EXEC. Reads through the unit see
// its own writes.
class Unit {
 public:
  explicit Unit(rocksdb::DB* db) : db_(db), batch_(rocksdb::BytewiseComparator(), 0, true) {}

  rocksdb::Status get(const std::string& key, std::string* value);
  void put(const std::string& key, const std::string& value) { batch_.Put(key, value); }
  void erase(const std::string& key) { batch_.Delete(key); }
  // Iterates over the database as it will be after this unit's writes.
  std::unique_ptr<rocksdb::Iterator> iterator();
  rocksdb::WriteBatch* batch() { return batch_.GetWriteBatch(); }
  void clear() {
    batch_.Clear();
    read_error_ = rocksdb::Status::OK();
  }

  // Returns whether a read succeeded. A failed read fails the whole unit.
  bool read_ok(const rocksdb::Status& status) {
    if (!status.ok()) read_error_ = status;
    return status.ok();
  }
  const rocksdb::Status& read_error() const { return read_error_; }

 private:
  rocksdb::DB* db_;
  rocksdb::Status read_error_;
  rocksdb::WriteBatchWithIndex batch_;
};

// One batch of the write-ahead log.
struct LoggedBatch {
  uint64_t sequence = 0;
  uint64_t count = 0;
  std::optional<uint64_t> epoch;
  std::string bytes;
  uint64_t last() const { return sequence + count - 1; }
};

// The end of a log: the epoch of its last batch, and its last sequence number as the offset.
using tenure::LogPosition;

// The database of one server.
class Storage {
 public:
  struct Settings {
    std::string path;
    bool sync = false;  // fsync the write-ahead log before a write is acknowledged
    // Waits for the replicas to confirm a write that ends at this sequence number, and releases its
    // permit. Returns nullptr if the write may be acknowledged, or else the reason why not.
    std::function<const char*(Admission&, uint64_t)> finish;
  };

  bool open(const Settings& settings, Gatekeeper* gate, std::string& error);
  void close();

  // Takes a permit, writes the batch, and checks the gate again: the write is acknowledged only if
  // the lease was valid throughout.
  WriteOutcome commit(rocksdb::WriteBatch* batch, WriteClass write_class);

  // Applies a serialised batch: from a client on the primary, or from the primary on a replica. A
  // replica keeps the batch's stamp and rejects a stale epoch. It must call sync_log() before
  // acknowledging the batch.
  WriteOutcome apply(const std::string& bytes, WriteClass write_class);

  // Writes the epoch record if the gate is open in a new epoch, so that replicas reject older
  // epochs even before the first client write.
  void announce_epoch();

  // Writes the epoch record as a new primary's first batch, before its gate opens.
  tenure::Result<void> promote(uint64_t epoch);
  // Deletes all data, including the epoch record. The database must not be in use.
  bool clear(std::string& error);

  // Fences the writes by role and epoch.
  tenure::GatedDB& gated() { return gated_; }

  // Syncs the write-ahead log if `Settings::sync` is set.
  rocksdb::Status sync_log();

  // Reads at most `limit` batches of the write-ahead log, beginning at sequence number `from`.
  rocksdb::Status read_log(uint64_t from, size_t limit, std::vector<LoggedBatch>& out);
  // Returns the fingerprint of the batch that ends at `sequence`, or nullopt if the log no longer
  // contains it.
  std::optional<uint64_t> fingerprint_at(uint64_t sequence);
  // Returns whether the log has every batch from a sequence number on.
  bool has_log_from(uint64_t sequence);

  // Replaces the database with the primary's checkpoint in `path`. Fails if the checkpoint's epoch
  // is below `min_epoch`.
  bool replace(const std::string& path, uint64_t min_epoch, std::string& error);

  // Flushes the memtables and compacts all levels. Blocks until done.
  rocksdb::Status compact();

  // Blocks all writes until `wait` returns, to test how the server behaves in a write stall.
  void stall(const std::function<void()>& wait);
  // Returns whether stall() is blocking writes, and how many.
  bool stalled() const { return stalled_.load(); }
  uint64_t stalled_writes() const { return stalled_writes_.load(); }

  // Latest sequence number. Never waits: while the database is being replaced, returns the last
  // known number.
  uint64_t sequence() const;
  LogPosition position() const { return {gated_.epoch(), sequence()}; }
  // Returns the end of the log, and ensures that it is on disk if `Settings::sync` is set. Unlike
  // position(), it never pairs an epoch with a sequence number of another one. Fails from a
  // failed write until recover() succeeds.
  rocksdb::Status persisted_position(LogPosition& position);

  // Returns the error of the write that has failed, if one has.
  std::optional<std::string> failure();

  // Reopens the database after a failure, if the disk works again.
  bool recover();
  // Returns whether a log that ends at `position` has nothing but the format marker.
  static bool is_empty(const LogPosition& position) { return position.offset <= 1; }

  // Keeps the database in use: while a Use is held, db() is valid and is not replaced.
  using Use = std::shared_lock<std::shared_mutex>;
  Use use() const { return Use(use_mutex_); }
  rocksdb::DB* db() const { return db_.get(); }
  // Changes whenever the database is replaced.
  uint64_t generation() const { return generation_.load(); }

  // Locks the keys that a unit reads and writes, in an order that cannot deadlock.
  class KeyLocks {
   public:
    KeyLocks(Storage& storage, const std::vector<std::string_view>& keys);
    // Locks all keys.
    explicit KeyLocks(Storage& storage);
    ~KeyLocks();
    KeyLocks(const KeyLocks&) = delete;
    KeyLocks& operator=(const KeyLocks&) = delete;

   private:
    Storage& storage_;
    std::vector<size_t> held_;
  };

 private:
  friend class LogTail;
  friend class PermittedWrites;
  static constexpr size_t kLockStripes = 1024;

  bool open_database(std::string& error);
  // Reopens the database after its directory was replaced. Exits the process on failure.
  void reopen_database();
  bool write_format_marker(std::string& error);
  rocksdb::Status write(rocksdb::WriteBatch* batch, Admission& admission, WriteClass write_class);
  // Records the result of a write or a sync, which has put the log on disk up to `synced`.
  rocksdb::Status record_result(const rocksdb::Status& status, uint64_t synced);
  void cache_fingerprint(uint64_t sequence, std::string_view batch);

  std::unique_ptr<rocksdb::DB> db_;
  Settings settings_;
  Gatekeeper* gate_ = nullptr;
  tenure::GatedDB gated_;
  mutable std::shared_mutex use_mutex_;
  mutable std::atomic<uint64_t> last_sequence_{0};
  std::atomic<uint64_t> generation_{1};
  std::atomic<uint64_t> synced_{0};  // the log is on disk at least up to here
  std::mutex mutex_;                 // protects the next two members
  rocksdb::Status failure_;
  // Recently replicated batches, as (last sequence number, fingerprint). They spare both sides of
  // a switchover a scan of the log while writes are paused.
  std::array<std::pair<uint64_t, uint64_t>, 256> fingerprints_{};
  std::mutex stall_mutex_;
  std::atomic<bool> stalled_{false};
  std::atomic<uint64_t> stalled_writes_{0};
  std::array<std::mutex, kLockStripes> locks_;
};

// Any number of writes under one permit, with one verdict on all of them. This is the only way to
// write to the database.
class PermittedWrites {
 public:
  PermittedWrites(Storage& storage, WriteClass write_class)
      : PermittedWrites(storage, write_class, storage.gate_->enter(write_class)) {}
  // Writes under a permit that was taken before.
  PermittedWrites(Storage& storage, WriteClass write_class, Admission admission)
      : storage_(storage), class_(write_class), admission_(std::move(admission)) {}

  // On success the batch is written, but must not be acknowledged until finish() succeeds.
  WriteOutcome write(rocksdb::WriteBatch* batch);
  // Waits for the replicas, gets the gate's verdict, and acknowledges all writes or none.
  WriteOutcome finish();
  // Writes the batch unless it is empty, and finishes. The reply of a request that changes nothing
  // still depends on what it has read.
  WriteOutcome commit(rocksdb::WriteBatch* batch);

 private:
  WriteOutcome rejected(const char* reason) const;

  Storage& storage_;
  const WriteClass class_;
  Admission admission_;
  bool has_written_ = false;
};

// Tails the write-ahead log from a sequence number.
class LogTail {
 public:
  LogTail(Storage& storage, uint64_t from) : storage_(storage), next_(from) {}
  // Reads the next batch. Returns false at the current end of the log, or on failure, which sets
  // `error`.
  bool read(LoggedBatch& batch, std::string& error);

 private:
  Storage& storage_;
  uint64_t next_;
  std::unique_ptr<rocksdb::TransactionLogIterator> iterator_;
};

}  // namespace kvgate
