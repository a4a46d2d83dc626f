// Storage for slot migrations. Tenure orders incoming batches and deletions, so these functions
// need no lock.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "slots.hpp"
#include "storage.hpp"

namespace kvgate {

// Progress of a slot copy, as persisted by the target.
struct CopyMark {
  // Source log position up to which changes have been received; 0 before the copy starts.
  uint64_t position = 0;
  // Last RocksDB key received; empty once all pre-existing keys have been copied.
  std::string key;
  bool has_all_keys() const { return position != 0 && key.empty(); }
};

// The source's request: "IMPORTSLOTS migration epoch slots resume|restart". `epoch` is the source
// primary's epoch.
struct ImportRequest {
  uint64_t migration = 0;
  uint64_t epoch = 0;
  std::vector<SlotRange> slots;
  bool restart = false;
};

// Loads the progress of a copy into `mark`. If there is none, or the source asks for a restart,
// deletes any data in the slots and starts from scratch.
WriteOutcome begin_import(Storage& storage, PermittedWrites& writes, const ImportRequest& request,
                          CopyMark& mark);
// Atomically writes a serialised batch of a copy, and the copy's progress.
WriteOutcome import_batch(PermittedWrites& writes, const ImportRequest& request,
                          const CopyMark& mark, const std::string& bytes);
// Deletes the data of slots.
WriteOutcome drop_slots(Storage& storage, PermittedWrites& writes,
                        const std::vector<SlotRange>& slots);

}  // namespace kvgate
