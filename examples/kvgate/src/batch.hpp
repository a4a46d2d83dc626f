// Serialised write batches, as they arrive from clients and from other servers.
#pragma once

#include <rocksdb/write_batch.h>

#include <cstdint>
#include <string>
#include <string_view>

namespace kvgate {

struct BatchInfo {
  rocksdb::Status readable;
  bool reserved = false;  // the batch writes internal keys, which belong to no slot
};
// Deserialises a batch into `batch`, which is valid only if the result's `readable` is OK.
BatchInfo parse_batch(const std::string& bytes, rocksdb::WriteBatch& batch);

// Hashes a batch. Two logs with the same hash at a sequence number are assumed to be identical up
// to that point.
uint64_t fingerprint(std::string_view batch);

}  // namespace kvgate
