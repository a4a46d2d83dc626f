// A RocksDB database that refuses writes of earlier epochs. The epoch check, the record of the
// highest epoch and the write itself are one step.
//
// All writes go through one of three functions: write() for the writes of a master, adopt() for
// batches that another shard has written, and replicate() for batches from the replica's own
// master.
//
// The highest epoch is stored in the database under one key, in the same batch as the first write
// of that epoch. Each batch is also stamped with its epoch as LogData, which goes into the
// write-ahead log and to replicas, and costs neither a sequence number nor a key. If a batch has
// several stamps, the last one counts.
#ifndef TENURE_EXAMPLE_EPOCH_GUARD_HPP
#define TENURE_EXAMPLE_EPOCH_GUARD_HPP

#include <rocksdb/db.h>
#include <rocksdb/write_batch.h>

#include <mutex>
#include <optional>
#include <shared_mutex>
#include <string>
#include <string_view>

#include <tenure.hpp>

class EpochGuard {
 public:
  // Key of the record of the highest epoch. WARNING: if this key is deleted, the fence is gone, and
  // earlier epochs are admitted again. So nothing else may write to the key, and its column family
  // must have no compaction filter that drops unknown keys.
  static constexpr std::string_view kKey = "!tenure/epoch";
  // First bytes of a stamp. The rest is the record of tenure_epoch_admit(), or nothing for a write
  // without a lease. A server that reads its own LogData has to skip the stamps.
  static constexpr std::string_view kStamp = "tenure/epoch:";

  // `family` holds the record. Use a separate column family, which is left alone when the data is
  // deleted. `db` and `family` must outlive the guard. A database may have only one guard at a
  // time, because a second one would not learn of new epochs from the first.
  EpochGuard(rocksdb::DB* db, rocksdb::ColumnFamilyHandle* family) : db_(db), family_(family) {}

  // Writes the batch if no later epoch has written to the database. If one has, returns Aborted
  // with that epoch in the message: nothing was written, and this write can never succeed. Other
  // errors are those of DB::Write. The stamp is added to `batch`, and for a new epoch the record
  // too. Epoch 0 stands for a write without a lease, which gate.mode log-only or disabled let pass;
  // it is never refused.
  //
  // A new master should write at once, if only an empty batch. Until then its database counts as
  // one of the previous epoch.
  rocksdb::Status write(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch,
                        uint64_t epoch) {
    return write_as(options, batch, epoch, false);
  }

  // Like write(), for a batch from another shard, as when a slot is moved. The other shard's epochs
  // mean nothing here: the batch gets a new stamp, and a record that it contains is overridden.
  rocksdb::Status adopt(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch,
                        uint64_t epoch) {
    Facts facts(family_->GetID());
    if (rocksdb::Status read = batch->Iterate(&facts); !read.ok()) return read;
    return write_as(options, batch, epoch, facts.touched);
  }

  // Writes a batch from the master on a replica, under the epoch of its stamp. Adds nothing to the
  // batch, so that the sequence numbers stay equal to the master's. Returns Aborted when the epoch
  // is behind, because the sender is no longer the master.
  rocksdb::Status replicate(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch) {
    Facts facts(family_->GetID());
    if (rocksdb::Status read = batch->Iterate(&facts); !read.ok()) return read;
    const uint64_t epoch = facts.epoch.value_or(0);
    if (facts.touched && (epoch == 0 || facts.record != epoch)) {
      return rocksdb::Status::Corruption("the batch writes another epoch's record than its own");
    }
    {
      std::shared_lock<std::shared_mutex> together(mutex_);
      if (epoch == 0 || known_ == epoch) return db_->Write(options, batch);
    }
    std::unique_lock<std::shared_mutex> alone(mutex_);
    std::string stored;
    if (rocksdb::Status found = read(db_, family_, &stored); !found.ok()) return found;
    const auto admission = tenure::admit_epoch(stored, epoch);
    if (!admission) return refused(admission.error());
    // The master's first batch of an epoch contains the record. Without the record, the fence would
    // be gone after a restart.
    if (admission->raised && !facts.touched)
      return rocksdb::Status::Corruption("the first batch of its epoch, and without its record");
    return write_alone(options, batch, epoch, *admission);
  }

  // Checks, on a replica, whether the database may be replaced by another one of `epoch`, which the
  // sender reads with highest(). Returns Aborted when that epoch is behind. Call it before the
  // transfer and again after it.
  rocksdb::Status admits(uint64_t epoch) const {
    uint64_t ours = 0;
    if (rocksdb::Status known = highest(db_, family_, &ours); !known.ok()) return known;
    if (epoch >= ours) return rocksdb::Status::OK();
    return rocksdb::Status::Aborted("epoch fenced", "a database of epoch " + std::to_string(epoch) +
                                                        " is behind " + std::to_string(ours));
  }

  // Reads the highest epoch that has written to a database; 0 when there is none.
  static rocksdb::Status highest(rocksdb::DB* db, rocksdb::ColumnFamilyHandle* family,
                                 uint64_t* epoch) {
    std::string stored;
    if (rocksdb::Status found = read(db, family, &stored); !found.ok()) return found;
    auto known = tenure::read_epoch(stored);
    if (!known) return rocksdb::Status::Corruption(std::string(known.error().message()));
    *epoch = *known;
    return rocksdb::Status::OK();
  }

  // Returns the epoch in a batch's stamp, for readers of the log: 0 for a write without a lease,
  // nothing when there is no stamp.
  static std::optional<uint64_t> epoch_of(const rocksdb::WriteBatch& batch) {
    Facts facts(UINT32_MAX);
    return batch.Iterate(&facts).ok() ? facts.epoch : std::nullopt;
  }

 private:
  // Epochs found in a batch.
  struct Facts : rocksdb::WriteBatch::Handler {
    explicit Facts(uint32_t family) : family_(family) {}

    // Epoch of the last stamp.
    std::optional<uint64_t> epoch;
    // True when the batch writes to the record's key; `record` is then the epoch that it leaves
    // there.
    bool touched = false;
    uint64_t record = 0;

    void LogData(const rocksdb::Slice& blob) override {
      const std::string_view text(blob.data(), blob.size());
      if (text.substr(0, kStamp.size()) != kStamp) return;
      if (auto read = tenure::read_epoch(text.substr(kStamp.size()))) epoch = *read;
    }
    rocksdb::Status PutCF(uint32_t family, const rocksdb::Slice& key,
                          const rocksdb::Slice& value) override {
      const auto read = tenure::read_epoch({value.data(), value.size()});
      return touch(family, key, read ? *read : 0);
    }
#if ROCKSDB_MAJOR > 7 || (ROCKSDB_MAJOR == 7 && ROCKSDB_MINOR >= 8)
    // Wide columns. Without this function, Iterate() would fail on them, and a replica would refuse
    // the batch.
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

   private:
    rocksdb::Status touch(uint32_t family, const rocksdb::Slice& key, uint64_t left) {
      if (family == family_ && key == EpochGuard::key()) {
        touched = true;
        record = left;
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

  static rocksdb::Status refused(const tenure::Error& error) {
    const std::string why(error.message());
    const bool fenced = error.status() == tenure::Status::Fenced;
    return fenced ? rocksdb::Status::Aborted("epoch fenced", why)
                  : rocksdb::Status::Corruption(why);
  }

  // `restate` is true when the batch itself writes to the record. The right record is then added
  // after that.
  rocksdb::Status write_as(const rocksdb::WriteOptions& options, rocksdb::WriteBatch* batch,
                           uint64_t epoch, bool restate) {
    if (restate && epoch == 0)
      return rocksdb::Status::InvalidArgument(
          "the batch writes an epoch's record, and no lease is held to overrule it");
    if (!restate) {
      // Writers of the same epoch do not wait for each other, so RocksDB can group their commits.
      std::shared_lock<std::shared_mutex> together(mutex_);
      if (epoch == 0 || known_ == epoch) {
        const rocksdb::Status put = stamp(batch, epoch == 0 ? std::string_view() : record_);
        return put.ok() ? db_->Write(options, batch) : put;
      }
    }
    // For a new epoch the lock is exclusive: no other write comes between the check and the write.
    std::unique_lock<std::shared_mutex> alone(mutex_);
    std::string stored;
    if (rocksdb::Status found = read(db_, family_, &stored); !found.ok()) return found;
    const auto admission = tenure::admit_epoch(stored, epoch);
    if (!admission) return refused(admission.error());
    batch->SetSavePoint();
    const rocksdb::Slice record = slice(admission->bytes());
    rocksdb::Status status;
    if (admission->raised || restate) status = batch->Put(family_, key(), record);
    if (status.ok()) status = stamp(batch, admission->bytes());
    if (status.ok()) status = write_alone(options, batch, epoch, *admission);
    // The caller may retry the batch in a later epoch, and then it must not contain the record of
    // this one.
    const rocksdb::Status end = status.ok() ? batch->PopSavePoint() : batch->RollbackToSavePoint();
    return status.ok() ? end : status;
  }

  // Writes a batch whose epoch may be new. The caller holds the lock exclusively.
  rocksdb::Status write_alone(rocksdb::WriteOptions options, rocksdb::WriteBatch* batch,
                              uint64_t epoch, const tenure::EpochAdmission& admission) {
    // The record is always synced to disk, whatever `options` say: a power cut must not remove the
    // fence.
    if (admission.raised) options.sync = true;
    const rocksdb::Status status = db_->Write(options, batch);
    if (status.ok()) {
      known_ = epoch;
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
  std::optional<uint64_t> known_;
  std::string record_;
};

#endif  // TENURE_EXAMPLE_EPOCH_GUARD_HPP
