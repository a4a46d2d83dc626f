// Epoch fencing in the database. Each batch is stamped with its epoch, and one key records the
// highest epoch, so that late writes from a deposed primary are rejected.
#pragma once

#include <rocksdb/write_batch.h>

#include <array>
#include <atomic>
#include <cstdint>
#include <mutex>
#include <optional>
#include <shared_mutex>
#include <string>
#include <string_view>

namespace kvgate {

// Key of the epoch record: the highest epoch written to this database. It is part of the first
// batch of each epoch, so the two are atomic on the primary and on every replica.
constexpr std::string_view kEpochKey = "!epoch";

// Stamp prefix. A stamp is RocksDB log data: it reaches the write-ahead log and its readers, but
// consumes no sequence number and is not stored as a key. It is short because RocksDB checksums it
// on every write, and a longer one would cost more than the gate does.
constexpr std::string_view kEpochStampMagic = "TnE1";
using EpochStamp = std::array<char, kEpochStampMagic.size() + sizeof(uint64_t)>;
EpochStamp encode_epoch_stamp(uint64_t epoch);
std::optional<uint64_t> decode_epoch_stamp(std::string_view text);

// Epochs and keys found in a batch.
struct BatchInfo {
  rocksdb::Status readable;
  std::optional<uint64_t> epoch;   // epoch of the last stamp, which overrides earlier ones
  std::optional<uint64_t> record;  // epoch that the batch writes to the record
  bool reserved = false;           // the batch writes internal keys, which belong to no slot
};
BatchInfo inspect(const rocksdb::WriteBatch& batch);
// Deserialises a batch into `batch`, which is valid only if the result's `readable` is OK.
BatchInfo parse_batch(const std::string& bytes, rocksdb::WriteBatch& batch);

// Hashes a batch. Two logs with the same hash at a sequence number are assumed to be identical up
// to that point.
uint64_t fingerprint(std::string_view batch);

// Keeps epochs monotonic in the log: once an epoch has written, no batch from a lower epoch is
// written. The primary needs this too, because a write admitted in one epoch may reach the database
// during the next.
class EpochOrder {
 public:
  // Permission to write one batch. Keep it until the batch is written.
  class Turn {
   public:
    // Returns whether the batch may be written. False when a later epoch has written already.
    bool admitted() const { return admitted_; }
    // Returns whether the batch is the first of its epoch, and must therefore carry record().
    bool raises() const { return exclusive_.owns_lock(); }
    const std::string& record() const { return record_; }

   private:
    friend class EpochOrder;
    std::shared_lock<std::shared_mutex> shared_;
    std::unique_lock<std::shared_mutex> exclusive_;
    std::string record_;
    bool admitted_ = false;
  };

  // Requests permission to write a batch in this epoch. A new epoch first waits for in-flight
  // batches of lower epochs. Epoch 0 (no lease) is always admitted and never raises the record.
  Turn enter(uint64_t epoch);
  // Records that the first batch of an epoch was written. `turn.raises()` must be true.
  void raised(const Turn& turn, uint64_t epoch) {
    record_ = turn.record();
    highest_.store(epoch);
  }
  // Waits until every batch that was admitted before this call has been written.
  void settle() { std::unique_lock<std::shared_mutex> wait(mutex_); }

  uint64_t highest() const { return highest_.load(); }
  // Loads the epoch record of a newly opened database (empty if it has none). Returns false if the
  // record is corrupt.
  bool recovered(const std::string& record);

 private:
  std::shared_mutex mutex_;
  std::string record_;
  std::atomic<uint64_t> highest_{0};
};

}  // namespace kvgate
