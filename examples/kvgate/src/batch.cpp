#include "batch.hpp"

#include "slots.hpp"

namespace kvgate {

namespace {

class Inspector : public rocksdb::WriteBatch::Handler {
 public:
  explicit Inspector(BatchInfo& info) : info_(info) {}

  rocksdb::Status PutCF(uint32_t id, const rocksdb::Slice& key, const rocksdb::Slice&) override {
    return touch(id, key);
  }
  rocksdb::Status DeleteCF(uint32_t id, const rocksdb::Slice& key) override {
    return touch(id, key);
  }
  rocksdb::Status SingleDeleteCF(uint32_t id, const rocksdb::Slice& key) override {
    return touch(id, key);
  }
  rocksdb::Status MergeCF(uint32_t id, const rocksdb::Slice& key, const rocksdb::Slice&) override {
    return touch(id, key);
  }
  rocksdb::Status DeleteRangeCF(uint32_t id, const rocksdb::Slice& first,
                                const rocksdb::Slice&) override {
    return touch(id, first);
  }

 private:
  rocksdb::Status touch(uint32_t family, const rocksdb::Slice& key) {
    // RocksDB would log such a batch, apply a part of it, and then reject every further write.
    if (family != 0) return rocksdb::Status::InvalidArgument("unknown column family");
    info_.reserved = info_.reserved || slot_of_stored(key.ToStringView()) < 0;
    return rocksdb::Status::OK();
  }

  BatchInfo& info_;
};

}  // namespace

BatchInfo parse_batch(const std::string& bytes, rocksdb::WriteBatch& batch) {
  BatchInfo info;
  // A batch begins with a 12-byte header. RocksDB would read past the end of a shorter one.
  if (bytes.size() < 12) {
    info.readable = rocksdb::Status::InvalidArgument("not a write batch");
    return info;
  }
  batch = rocksdb::WriteBatch(bytes);
  Inspector inspector(info);
  info.readable = batch.Iterate(&inspector);
  return info;
}

uint64_t fingerprint(std::string_view batch) {
  uint64_t hash = 0xcbf29ce484222325;  // FNV-1a
  for (char c : batch) hash = (hash ^ static_cast<unsigned char>(c)) * 0x100000001b3;
  return hash;
}

}  // namespace kvgate
