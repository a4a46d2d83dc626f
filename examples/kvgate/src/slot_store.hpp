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
  // Returns why data of a move may not be written now; empty when they may.
  using Objection = std::function<std::string()>;

  explicit SlotStore(Storage& storage) : storage_(storage) {}

  // Reads the progress of a move into `mark`. A move that has none yet begins: what is left in its
  // slots from an earlier time is deleted. With `anew` the move begins again.
  WriteOutcome begin(PermittedWrites& writes, const Objection& objection, uint64_t move,
                     const std::vector<SlotRange>& slots, bool anew, CopyMark& mark);
  // Writes a batch of a move together with the move's progress. `slot` is the first one of the
  // move. Fails if the slots were dropped since begin().
  WriteOutcome write(PermittedWrites& writes, const Objection& objection, uint64_t move, int slot,
                     const CopyMark& mark, const std::string& bytes);
  // Deletes slots, except for those that a move with a number above `upto` has brought.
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
