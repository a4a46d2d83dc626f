// A fake of the database that the snippets of the replica and shard guides call.
#ifndef TENURE_TEST_GUIDE_DATABASE_HPP
#define TENURE_TEST_GUIDE_DATABASE_HPP

#include <functional>
#include <cstdint>
#include <mutex>
#include <string_view>
#include <utility>

#include "../c/check.h"

// Stores only the end of its log. It is the only replica of its group, so it never replicates.
class Database {
 public:
  bool is_resyncing() { return false; }
  bool is_empty() { return end_of_log().second == 0; }
  bool is_applying() { return false; }
  uint64_t applied_offset() { return end_of_log().second; }
  void detach() {}
  void replicate_from(std::string_view, uint64_t, uint64_t) {}

  std::pair<uint64_t, uint64_t> end_of_log() {
    const std::lock_guard<std::mutex> lock(mutex_);
    return {epoch_, offset_};
  }
  void start_epoch(uint64_t epoch) {
    const std::lock_guard<std::mutex> lock(mutex_);
    epoch_ = epoch;
    ++offset_;
  }
  uint64_t append(std::string_view, uint64_t epoch) {
    const std::lock_guard<std::mutex> lock(mutex_);
    // A stall can expire the lease, so the permit may be from an earlier epoch.
    CHECK(epoch != 0 && epoch <= epoch_);
    ++writes_;
    return ++offset_;
  }
  uint64_t writes() {
    const std::lock_guard<std::mutex> lock(mutex_);
    return writes_;
  }

  std::function<void(bool)> on_link_change;

 private:
  std::mutex mutex_;
  uint64_t epoch_ = 0, offset_ = 0, writes_ = 0;
};

#endif
