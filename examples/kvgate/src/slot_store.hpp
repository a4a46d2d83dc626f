// Storage for slot migrations. Each imported slot records the ID of its migration, so that a
// delayed cleanup of an earlier migration does not delete it.
#pragma once

#include <cstdint>
#include <functional>
#include <mutex>
#include <string>
#include <vector>

#include "slots.hpp"
#include "storage.hpp"

namespace kvgate {

// Progress of a slot copy, as persisted by the target.
struct CopyMark {
  // Source log position up to which changes have been received; 0 before the copy starts.
  uint64_t position = 0;
  // Fingerprint of the batch at that position, to detect a diverged source log.
  uint64_t fingerprint = 0;
  // Last RocksDB key received; empty once all pre-existing keys have been copied.
  std::string key;
  bool has_all_keys() const { return position != 0 && key.empty(); }
};

class SlotStore {
 public:
  // Returns an error message if the migration may not write now, or else an empty string.
  using Validator = std::function<std::string()>;

  explicit SlotStore(Storage& storage) : storage_(storage) {}

  // Loads a migration's progress into `mark`. If it has none, or `restart` is set, deletes any
  // leftover data in its slots and starts from scratch.
  WriteOutcome begin(PermittedWrites& writes, const Validator& validate, uint64_t migration,
                     const std::vector<SlotRange>& slots, bool restart, CopyMark& mark);
  // Atomically writes a batch and the migration's progress. `slot` is the migration's first slot.
  // Fails if the slots were dropped since begin().
  WriteOutcome write(PermittedWrites& writes, const Validator& validate, uint64_t migration,
                     int slot, const CopyMark& mark, const std::string& bytes);
  // Deletes slots, except those imported by a migration with an ID above `upto`.
  WriteOutcome drop(PermittedWrites& writes, const std::vector<SlotRange>& slots, uint64_t upto);
  // Returns whether a slot had data that drop() has deleted. Hold a Storage::Use.
  bool dropped(int slot) const;

 private:
  Storage& storage_;
  // Makes each validation or origin lookup atomic with the write that depends on it, so that a
  // deposed source cannot write after its successor.
  std::mutex mutex_;
};

}  // namespace kvgate
