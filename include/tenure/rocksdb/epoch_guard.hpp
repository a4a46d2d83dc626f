/// @file
/// A RocksDB wrapper that rejects writes from stale epochs. Checking the epoch, recording the
/// highest epoch and writing the data are one atomic step.
///
/// Every write must use one of three functions: write() on the primary, adopt() for batches written
/// by another shard, and replicate() for batches from the replica's own primary.
///
/// The highest epoch is stored under one key (the epoch record), in the same batch as the first
/// write of that epoch. Each batch is also stamped with its epoch as LogData, which reaches the
/// write-ahead log and the replicas but consumes neither a sequence number nor a key. If a batch
/// has several stamps, the last one wins.
///
/// This header needs RocksDB, so tenure.hpp does not include it.
///
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_ROCKSDB_EPOCH_GUARD_HPP
#define TENURE_ROCKSDB_EPOCH_GUARD_HPP

#include <rocksdb/db.h>
#include <rocksdb/write_batch.h>

#include <mutex>
#include <optional>
#include <shared_mutex>
#include <string>
#include <string_view>

#include "../fence.hpp"

namespace tenure {

/// Fences the writes to one RocksDB database. Thread-safe.
class EpochGuard {
 public:
  /// Key of the epoch record. WARNING: deleting this key removes the fence and admits stale epochs
  /// again. Only the guard may write to this key, and its column family must not have a compaction
  /// filter that drops unknown keys.
  static constexpr std::string_view kKey = "!tenure/epoch";
  /// Stamp prefix. It is followed by the record from tenure_epoch_admit(), or by nothing for a
  /// write without a lease. A server that parses its own LogData must skip these stamps.
  static constexpr std::string_view kStamp = "tenure/epoch:";

  /// `family` stores the epoch record. Use a separate column family, so that deleting the data
  /// keeps the record. `db` and `family` must outlive the guard. Use only one guard per database:
  /// each guard caches the current epoch.
  EpochGuard(rocksdb::DB* db, rocksdb::ColumnFamilyHandle* family) : db_(db), family_(family) {}

  /// Writes the batch unless a higher epoch has written to the database. In that case it returns
  /// Aborted with the higher epoch in the message: nothing was written, and retrying cannot
  /// succeed. Other errors come from DB::Write.
  ///
  /// The function appends the stamp to `batch`. If the epoch is new, it also appends the epoch
  /// record. Epoch 0 means a write without a lease (gate.mode log-only or disabled) and is never
  /// rejected.
  ///
  /// A new primary should write immediately, even if only an empty batch. Until then, its database
  /// still reports the previous epoch.
  rocksdb::Status write(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch,
                        uint64_t epoch) {
    return write_as(options, batch, epoch, false);
  }

  /// Like write(), for a batch from another shard, for example during a slot migration. Epochs of
  /// different shards are unrelated, so the batch is restamped and any epoch record in it is
  /// overridden.
  rocksdb::Status adopt(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch,
                        uint64_t epoch) {
    BatchInfo info(family_->GetID());
    if (rocksdb::Status read = batch->Iterate(&info); !read.ok()) return read;
    return write_as(options, batch, epoch, info.touched);
  }

  /// On a replica, applies a batch that the primary has sent. The batch's stamp gives the epoch.
  /// Appends nothing, so that sequence numbers match the primary's. Returns Aborted if the epoch is
  /// stale, which means that the sender is no longer the primary.
  rocksdb::Status replicate(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch) {
    BatchInfo info(family_->GetID());
    if (rocksdb::Status read = batch->Iterate(&info); !read.ok()) return read;
    const uint64_t epoch = info.epoch.value_or(0);
    if (info.touched && (epoch == 0 || info.record != epoch)) {
      return rocksdb::Status::Corruption(
          "cannot replicate the batch: the epoch that it stores differs from the epoch that it is "
          "stamped with");
    }
    {
      std::shared_lock<std::shared_mutex> shared(mutex_);
      if (epoch == 0 || current_epoch_ == epoch) return db_->Write(options, batch);
    }
    std::unique_lock<std::shared_mutex> exclusive(mutex_);
    std::string stored;
    if (rocksdb::Status found = read(db_, family_, &stored); !found.ok()) return found;
    const auto admission = admit_epoch(stored, epoch);
    if (!admission) return rejected(admission.error());
    // The primary's first batch of an epoch contains the record. Without the record, the fence
    // would be gone after a restart.
    if (admission->raised && !info.touched) {
      return rocksdb::Status::Corruption(
          "cannot replicate the batch: it is the first of its epoch but does not store that epoch");
    }
    return write_exclusive(options, batch, epoch, *admission);
  }

  /// Checks whether a full sync may replace this replica's database with the sender's database.
  /// `epoch` is the result of highest() on the sender. Returns Aborted if that epoch is stale. Call
  /// this function before the transfer. Call it again before replacing the database, with the
  /// result of highest() on the received copy.
  rocksdb::Status admits(uint64_t epoch) const {
    uint64_t local = 0;
    if (rocksdb::Status known = highest(db_, family_, &local); !known.ok()) return known;
    if (epoch >= local) return rocksdb::Status::OK();
    return rocksdb::Status::Aborted("epoch fenced", "snapshot epoch " + std::to_string(epoch) +
                                                        " is below local epoch " +
                                                        std::to_string(local));
  }

  /// Reads the highest epoch that has written to a database; 0 when there is none.
  static rocksdb::Status highest(rocksdb::DB* db, rocksdb::ColumnFamilyHandle* family,
                                 uint64_t* epoch) {
    std::string stored;
    if (rocksdb::Status found = read(db, family, &stored); !found.ok()) return found;
    auto known = read_epoch(stored);
    if (!known) return rocksdb::Status::Corruption(std::string(known.error().message()));
    *epoch = *known;
    return rocksdb::Status::OK();
  }

  /// Returns the epoch in a batch's stamp, for code that reads the write-ahead log. Returns 0 for a
  /// write without a lease, and std::nullopt if the batch has no stamp.
  static std::optional<uint64_t> epoch_of(const rocksdb::WriteBatch& batch) {
    BatchInfo info(UINT32_MAX);
    return batch.Iterate(&info).ok() ? info.epoch : std::nullopt;
  }

 private:
  // Epochs found in a batch.
  struct BatchInfo : rocksdb::WriteBatch::Handler {
    explicit BatchInfo(uint32_t family) : family_(family) {}

    // Epoch of the last stamp.
    std::optional<uint64_t> epoch;
    // Whether the batch modifies the epoch record. If so, `record` is the resulting epoch.
    bool touched = false;
    uint64_t record = 0;

    void LogData(const rocksdb::Slice& blob) override {
      const std::string_view text(blob.data(), blob.size());
      if (text.substr(0, kStamp.size()) != kStamp) return;
      if (auto read = read_epoch(text.substr(kStamp.size()))) epoch = *read;
    }
    rocksdb::Status PutCF(uint32_t family, const rocksdb::Slice& key,
                          const rocksdb::Slice& value) override {
      const auto read = read_epoch({value.data(), value.size()});
      return touch(family, key, read ? *read : 0);
    }
#if ROCKSDB_MAJOR > 7 || (ROCKSDB_MAJOR == 7 && ROCKSDB_MINOR >= 8)
    // Handles wide-column writes. Without this function, Iterate() would fail on them, and a
    // replica would reject the batch.
    rocksdb::Status PutEntityCF(uint32_t family, const rocksdb::Slice& key,
                                const rocksdb::Slice&) override {
      return touch(family, key, 0);
    }
#endif
    rocksdb::Status DeleteCF(uint32_t family, const rocksdb::Slice& key) override {
      return touch(family, key, 0);
    }
    rocksdb::Status SingleDeleteCF(uint32_t family, const rocksdb::Slice& key) override {
      return touch(family, key, 0);
    }
    rocksdb::Status MergeCF(uint32_t family, const rocksdb::Slice& key,
                            const rocksdb::Slice&) override {
      return touch(family, key, 0);
    }
    rocksdb::Status DeleteRangeCF(uint32_t family, const rocksdb::Slice& first,
                                  const rocksdb::Slice& end) override {
      const bool within =
          first.compare(EpochGuard::key()) <= 0 && end.compare(EpochGuard::key()) > 0;
      return within ? touch(family, EpochGuard::key(), 0) : rocksdb::Status::OK();
    }
    // A TransactionDB starts each committed batch with a no-op marker, on which Iterate() fails by
    // default. Iterate() still fails on the markers of two-phase commit. That is intended: a
    // prepared batch must not be applied as if it had committed.
    rocksdb::Status MarkNoop(bool) override { return rocksdb::Status::OK(); }

   private:
    rocksdb::Status touch(uint32_t family, const rocksdb::Slice& key, uint64_t value_epoch) {
      if (family == family_ && key == EpochGuard::key()) {
        touched = true;
        record = value_epoch;
      }
      return rocksdb::Status::OK();
    }
    const uint32_t family_;
  };

  static rocksdb::Slice key() { return rocksdb::Slice(kKey.data(), kKey.size()); }

  static rocksdb::Status read(rocksdb::DB* db, rocksdb::ColumnFamilyHandle* family,
                              std::string* stored) {
    const rocksdb::Status found = db->Get(rocksdb::ReadOptions(), family, key(), stored);
    return found.IsNotFound() ? rocksdb::Status::OK() : found;
  }

  static rocksdb::Status rejected(const Error& error) {
    const std::string message(error.message());
    const bool fenced = error.status() == Status::Fenced;
    return fenced ? rocksdb::Status::Aborted("epoch fenced", message)
                  : rocksdb::Status::Corruption(message);
  }

  // `override_record` is set if the batch itself modifies the epoch record. The correct record is
  // then appended, and wins because it is the last write to that key.
  rocksdb::Status write_as(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch,
                           uint64_t epoch, bool override_record) {
    if (override_record && epoch == 0)
      return rocksdb::Status::InvalidArgument(
          "cannot adopt the batch without a lease: the batch modifies the epoch record");
    if (!override_record) {
      // Writers of the same epoch do not wait for each other, so RocksDB can group their commits.
      std::shared_lock<std::shared_mutex> shared(mutex_);
      if (epoch == 0 || current_epoch_ == epoch) {
        const rocksdb::Status put = stamp(batch, epoch == 0 ? std::string_view() : record_);
        return put.ok() ? db_->Write(options, batch) : put;
      }
    }
    // A new epoch takes the lock exclusively, so that no write can slip between check and write.
    std::unique_lock<std::shared_mutex> exclusive(mutex_);
    std::string stored;
    if (rocksdb::Status found = read(db_, family_, &stored); !found.ok()) return found;
    const auto admission = admit_epoch(stored, epoch);
    if (!admission) return rejected(admission.error());
    batch->SetSavePoint();
    const rocksdb::Slice record = slice(admission->bytes());
    rocksdb::Status status;
    if (admission->raised || override_record) status = batch->Put(family_, key(), record);
    if (status.ok()) status = stamp(batch, admission->bytes());
    if (status.ok()) status = write_exclusive(options, batch, epoch, *admission);
    // The caller may retry the batch in a later epoch, so after a failure remove this epoch's
    // record and stamp from the batch.
    const rocksdb::Status end = status.ok() ? batch->PopSavePoint() : batch->RollbackToSavePoint();
    return status.ok() ? end : status;
  }

  // Writes a batch whose epoch may be new. The caller holds the lock exclusively.
  rocksdb::Status write_exclusive(rocksdb::WriteOptions options, rocksdb::WriteBatch* batch,
                              uint64_t epoch, const EpochAdmission& admission) {
    // Sync a new epoch record regardless of `options`: a power failure must not remove the fence.
    if (admission.raised) options.sync = true;
    const rocksdb::Status status = db_->Write(options, batch);
    if (status.ok()) {
      current_epoch_ = epoch;
      record_ = admission.bytes();
    }
    return status;
  }

  static rocksdb::Slice slice(std::string_view text) { return {text.data(), text.size()}; }

  static rocksdb::Status stamp(rocksdb::WriteBatch* batch, std::string_view record) {
    return batch->PutLogData(std::string(kStamp) + std::string(record));
  }

  rocksdb::DB* db_;
  rocksdb::ColumnFamilyHandle* family_;
  std::shared_mutex mutex_;
  // Epoch of the last exclusive write, and its record.
  std::optional<uint64_t> current_epoch_;
  std::string record_;
};

}  // namespace tenure

#endif  // TENURE_ROCKSDB_EPOCH_GUARD_HPP
