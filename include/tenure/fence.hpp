/// @file
/// Epoch fences: a resource rejects writes whose epoch is below the highest one it has admitted.
///
/// A transactional resource stores that highest epoch with its data, as a short byte string called
/// the record. Other resources use tenure/fence_file.hpp.
#ifndef TENURE_FENCE_HPP
#define TENURE_FENCE_HPP

#include "base.hpp"
#include "fence.h"

namespace tenure {

/// The result of admit_epoch().
struct EpochAdmission {
  tenure_epoch_record record;  ///< Store it in the same transaction as the write.
  bool raised;                 ///< Whether the record has changed and must be stored.
  std::string_view bytes() const noexcept {
    return {reinterpret_cast<const char*>(record.bytes), sizeof record.bytes};
  }
};

/// Decides whether a transactional resource may accept a write. Read `stored` and store the new
/// record in the same transaction as the write, or under a lock that every writer takes.
/// @param stored The last stored record; empty if there is none.
/// @param epoch Epoch of the write.
/// @return Status::Fenced, with the higher epoch as its token, if the write must be rejected.
inline Result<EpochAdmission> admit_epoch(std::string_view stored, uint64_t epoch) {
  EpochAdmission out{};
  const auto done = detail::call(tenure_epoch_admit, stored, epoch, &out.record, &out.raised);
  if (!done) return done.error();
  return out;
}

/// Returns the epoch in a stored record, or 0 if `stored` is empty.
inline Result<uint64_t> read_epoch(std::string_view stored) {
  return detail::get<uint64_t>(tenure_epoch_read, stored);
}

}  // namespace tenure

#endif  // TENURE_FENCE_HPP
