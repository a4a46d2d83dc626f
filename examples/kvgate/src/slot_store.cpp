#include "slot_store.hpp"

#include <memory>

#include "data.hpp"

namespace kvgate {

namespace {

constexpr size_t kNumberSize = sizeof(uint64_t);

// Migration ID that marks a slot whose data was deleted.
constexpr uint64_t kDropped = 0;

// Key of a slot's origin record: the ID of the migration that imported the slot and, for the
// migration's first slot, its progress.
std::string origin_key(int slot) { return "!slot" + slot_prefix(slot); }

std::string encode_origin(uint64_t migration, const CopyMark& mark) {
  std::string record;
  append_u64(record, migration);
  append_u64(record, mark.position);
  append_u64(record, mark.fingerprint);
  return record + mark.key;
}

WriteOutcome failure(std::string detail) {
  WriteOutcome outcome;
  outcome.kind = WriteOutcome::Kind::kFailed;
  outcome.detail = std::move(detail);
  return outcome;
}

// Deletes a range of slots, and marks those that had data as dropped.
void drop_slots(rocksdb::Iterator& at, rocksdb::WriteBatch& batch, int first, int last) {
  bool found = false;
  for (int slot = first; slot <= last; ++slot) {
    at.Seek(slot_prefix(slot));
    if (!at.Valid()) break;
    slot = slot_of_stored(at.key().ToStringView());
    if (slot > last) break;
    batch.Put(origin_key(slot), encode_origin(kDropped, CopyMark()));
    found = true;
  }
  if (found) batch.DeleteRange(slot_prefix(first), slot_prefix(last + 1));
}

}  // namespace

WriteOutcome SlotStore::begin(PermittedWrites& writes, const Validator& validate,
                              uint64_t migration, const std::vector<SlotRange>& slots, bool restart,
                              CopyMark& mark) {
  std::lock_guard<std::mutex> guard(mutex_);
  if (std::string reason = validate(); !reason.empty()) return failure(std::move(reason));
  const rocksdb::ReadOptions options;
  std::string record;
  const rocksdb::Status status =
      storage_.db()->Get(options, origin_key(slots.front().first), &record);
  if (!status.ok() && !status.IsNotFound()) return failure(status.ToString());
  if (!restart && record.size() >= 3 * kNumberSize && read_u64(record) == migration) {
    mark.position = read_u64(std::string_view(record).substr(kNumberSize));
    mark.fingerprint = read_u64(std::string_view(record).substr(2 * kNumberSize));
    mark.key = record.substr(3 * kNumberSize);
    return WriteOutcome();
  }
  mark = CopyMark();
  const std::unique_ptr<rocksdb::Iterator> at(storage_.db()->NewIterator(options));
  rocksdb::WriteBatch batch;
  for (const auto& [first, last] : slots) {
    drop_slots(*at, batch, first, last);
    for (int slot = first; slot <= last; ++slot)
      batch.Put(origin_key(slot), encode_origin(migration, mark));
  }
  return at->status().ok() ? writes.write(&batch) : failure(at->status().ToString());
}

WriteOutcome SlotStore::write(PermittedWrites& writes, const Validator& validate,
                              uint64_t migration, int slot, const CopyMark& mark,
                              const std::string& bytes) {
  rocksdb::WriteBatch batch;
  const BatchInfo info = parse_batch(bytes, batch);
  if (!info.readable.ok()) return failure(info.readable.ToString());
  if (info.reserved) return failure("the batch writes internal keys");
  std::lock_guard<std::mutex> guard(mutex_);
  if (std::string reason = validate(); !reason.empty()) return failure(std::move(reason));
  std::string record;
  const rocksdb::Status status =
      storage_.db()->Get(rocksdb::ReadOptions(), origin_key(slot), &record);
  if (!status.ok() || read_u64(record) != migration)
    return failure("slot " + std::to_string(slot) + " no longer belongs to migration " +
                   std::to_string(migration));
  batch.Put(origin_key(slot), encode_origin(migration, mark));
  return writes.write(&batch);
}

WriteOutcome SlotStore::drop(PermittedWrites& writes, const std::vector<SlotRange>& slots,
                             uint64_t upto) {
  std::lock_guard<std::mutex> guard(mutex_);
  const rocksdb::ReadOptions options;
  const std::unique_ptr<rocksdb::Iterator> origins(storage_.db()->NewIterator(options));
  const std::unique_ptr<rocksdb::Iterator> at(storage_.db()->NewIterator(options));
  rocksdb::WriteBatch batch;
  for (const auto& [first, last] : slots) {
    const std::string end = origin_key(last + 1);
    int next = first;
    for (origins->Seek(origin_key(first)); origins->Valid() && origins->key().compare(end) < 0;
         origins->Next()) {
      const uint64_t migration = read_u64(origins->value().ToStringView());
      if (migration <= upto) {
        if (migration != kDropped)
          batch.Put(origins->key(), encode_origin(kDropped, CopyMark()));
        continue;
      }
      const std::string_view key = origins->key().ToStringView();
      const int kept = slot_of_stored(key.substr(key.size() - 2));
      drop_slots(*at, batch, next, kept - 1);
      next = kept + 1;
    }
    drop_slots(*at, batch, next, last);
  }
  if (!origins->status().ok()) return failure(origins->status().ToString());
  if (!at->status().ok()) return failure(at->status().ToString());
  return batch.Count() == 0 ? WriteOutcome() : writes.write(&batch);
}

bool SlotStore::dropped(int slot) const {
  std::string record;
  return storage_.db()->Get(rocksdb::ReadOptions(), origin_key(slot), &record).ok() &&
         read_u64(record) == kDropped;
}

}  // namespace kvgate
