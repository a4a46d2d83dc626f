#include "epoch.hpp"

#include <endian.h>

#include <cstring>
#include <tenure.hpp>

#include "slots.hpp"

namespace kvgate {

namespace {

class Inspector : public rocksdb::WriteBatch::Handler {
 public:
  explicit Inspector(BatchInfo& info) : info_(info) {}

  void LogData(const rocksdb::Slice& blob) override {
    const std::optional<uint64_t> epoch = decode_epoch_stamp({blob.data(), blob.size()});
    if (epoch) info_.epoch = epoch;
  }
  rocksdb::Status PutCF(uint32_t, const rocksdb::Slice& key, const rocksdb::Slice& value) override {
    if (key == rocksdb::Slice(kEpochKey.data(), kEpochKey.size())) {
      const tenure::Result<uint64_t> read = tenure::read_epoch({value.data(), value.size()});
      if (read) info_.record = *read;
    }
    return touch(key);
  }
  rocksdb::Status DeleteCF(uint32_t, const rocksdb::Slice& key) override { return touch(key); }
  rocksdb::Status SingleDeleteCF(uint32_t, const rocksdb::Slice& key) override {
    return touch(key);
  }
  rocksdb::Status MergeCF(uint32_t, const rocksdb::Slice& key, const rocksdb::Slice&) override {
    return touch(key);
  }
  rocksdb::Status DeleteRangeCF(uint32_t, const rocksdb::Slice& first,
                                const rocksdb::Slice&) override {
    return touch(first);
  }

 private:
  rocksdb::Status touch(const rocksdb::Slice& key) {
    info_.reserved = info_.reserved || slot_of_stored(key.ToStringView()) < 0;
    return rocksdb::Status::OK();
  }

  BatchInfo& info_;
};

}  // namespace

EpochStamp encode_epoch_stamp(uint64_t epoch) {
  EpochStamp stamp;
  const uint64_t little = htole64(epoch);
  std::memcpy(stamp.data(), kEpochStampMagic.data(), kEpochStampMagic.size());
  std::memcpy(stamp.data() + kEpochStampMagic.size(), &little, sizeof(little));
  return stamp;
}

std::optional<uint64_t> decode_epoch_stamp(std::string_view text) {
  const size_t magic = kEpochStampMagic.size();
  if (text.size() != magic + sizeof(uint64_t) || text.substr(0, magic) != kEpochStampMagic)
    return std::nullopt;
  uint64_t little = 0;
  std::memcpy(&little, text.data() + magic, sizeof(little));
  return le64toh(little);
}

BatchInfo inspect(const rocksdb::WriteBatch& batch) {
  BatchInfo info;
  Inspector inspector(info);
  info.readable = batch.Iterate(&inspector);
  return info;
}

BatchInfo parse_batch(const std::string& bytes, rocksdb::WriteBatch& batch) {
  // A batch begins with a 12-byte header. RocksDB would read past the end of a shorter one.
  if (bytes.size() < 12) {
    BatchInfo info;
    info.readable = rocksdb::Status::InvalidArgument("not a write batch");
    return info;
  }
  batch = rocksdb::WriteBatch(bytes);
  return inspect(batch);
}

uint64_t fingerprint(std::string_view batch) {
  uint64_t hash = 0xcbf29ce484222325;  // FNV-1a
  for (char c : batch) hash = (hash ^ static_cast<unsigned char>(c)) * 0x100000001b3;
  return hash;
}

EpochOrder::Turn EpochOrder::enter(uint64_t epoch) {
  Turn turn;
  turn.shared_ = std::shared_lock<std::shared_mutex>(mutex_);
  if (epoch == 0 || epoch == highest_.load()) {
    turn.admitted_ = true;
    return turn;
  }
  if (epoch < highest_.load()) return turn;
  turn.shared_.unlock();
  turn.exclusive_ = std::unique_lock<std::shared_mutex>(mutex_);
  const tenure::Result<tenure::EpochAdmission> admission = tenure::admit_epoch(record_, epoch);
  turn.admitted_ = admission.has_value();
  if (admission && admission->raised) {
    turn.record_ = admission->bytes();
  } else {
    // Another thread has meanwhile raised the record to this epoch or a higher one. This batch
    // needs no record, and is admitted only if its epoch is still the highest.
    turn.exclusive_.unlock();
    turn.shared_ = std::shared_lock<std::shared_mutex>(mutex_);
    turn.admitted_ = turn.admitted_ && epoch == highest_.load();
  }
  return turn;
}

bool EpochOrder::recovered(const std::string& record) {
  const tenure::Result<uint64_t> epoch = tenure::read_epoch(record);
  if (!epoch) return false;
  record_ = record;
  highest_.store(*epoch);
  return true;
}

}  // namespace kvgate
