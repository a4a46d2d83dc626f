#include "slot_store.hpp"

#include <memory>

#include "data.hpp"

namespace kvgate {

namespace {

constexpr size_t kNumberSize = sizeof(uint64_t);

// Key of a copy's progress record.
std::string progress_key(const ImportRequest& request) {
  return "!copy" + slot_prefix(request.slots.front().first);
}

// A copy resumes only from the same source primary. That primary may have sent writes that its
// successor does not have.
std::string progress_prefix(const ImportRequest& request) {
  std::string prefix;
  append_u64(prefix, request.migration);
  append_u64(prefix, request.epoch);
  return prefix;
}

void put_progress(rocksdb::WriteBatch& batch, const ImportRequest& request, const CopyMark& mark) {
  std::string record = progress_prefix(request);
  append_u64(record, mark.position);
  batch.Put(progress_key(request), record + mark.key);
}

WriteOutcome failure(std::string detail) {
  WriteOutcome outcome;
  outcome.kind = WriteOutcome::Kind::kFailed;
  outcome.detail = std::move(detail);
  return outcome;
}

// Adds a deletion for each range that has data. Every new primary is asked to drop all foreign
// slots, and range deletions slow down reads.
rocksdb::Status delete_slots(Storage& storage, const std::vector<SlotRange>& slots,
                             rocksdb::WriteBatch& batch) {
  const std::unique_ptr<rocksdb::Iterator> at(storage.db()->NewIterator(rocksdb::ReadOptions()));
  for (const auto& [first, last] : slots) {
    at->Seek(slot_prefix(first));
    if (!at->status().ok()) return at->status();
    if (at->Valid() && slot_of_stored(at->key().ToStringView()) <= last)
      batch.DeleteRange(slot_prefix(first), slot_prefix(last + 1));
  }
  return rocksdb::Status::OK();
}

}  // namespace

WriteOutcome begin_import(Storage& storage, PermittedWrites& writes, const ImportRequest& request,
                          CopyMark& mark) {
  std::string record;
  rocksdb::Status status =
      storage.db()->Get(rocksdb::ReadOptions(), progress_key(request), &record);
  if (!status.ok() && !status.IsNotFound()) return failure(status.ToString());
  if (!request.restart && record.size() >= 3 * kNumberSize &&
      record.rfind(progress_prefix(request), 0) == 0) {
    mark.position = read_u64(std::string_view(record).substr(2 * kNumberSize));
    mark.key = record.substr(3 * kNumberSize);
    return WriteOutcome();
  }
  mark = CopyMark();
  rocksdb::WriteBatch batch;
  put_progress(batch, request, mark);
  status = delete_slots(storage, request.slots, batch);
  return status.ok() ? writes.write(&batch) : failure(status.ToString());
}

WriteOutcome import_batch(PermittedWrites& writes, const ImportRequest& request,
                          const CopyMark& mark, const std::string& bytes) {
  rocksdb::WriteBatch batch;
  const BatchInfo info = parse_batch(bytes, batch);
  if (!info.readable.ok()) return failure(info.readable.ToString());
  if (info.reserved) return failure("the batch writes internal keys");
  put_progress(batch, request, mark);
  return writes.write(&batch);
}

WriteOutcome drop_slots(Storage& storage, PermittedWrites& writes,
                        const std::vector<SlotRange>& slots) {
  rocksdb::WriteBatch batch;
  const rocksdb::Status status = delete_slots(storage, slots, batch);
  if (!status.ok()) return failure(status.ToString());
  return writes.commit(&batch);
}

}  // namespace kvgate
