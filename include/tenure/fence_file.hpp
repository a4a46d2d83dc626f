/// @file
/// Fence files: epoch fences for a resource without transactions.
///
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_FENCE_FILE_HPP
#define TENURE_FENCE_FILE_HPP

#include "base.hpp"
#include "fence_file.h"

namespace tenure {

/// A write that EpochFence::enter() has admitted. Keep this object until the write has finished:
/// writes of a higher epoch to the same resource wait until this object is destroyed.
class [[nodiscard]] EpochPass {
 public:
  explicit EpochPass(tenure_epoch_pass handle) noexcept : handle_(handle) {}

 private:
  detail::Handle<tenure_epoch_pass, tenure_epoch_pass_free> handle_;
};

/// A fence file, for a resource without transactions.
///
///     auto pass = fence.enter("table", epoch, 10s);
///     if (!pass) return reject(pass.error());
///     write();  // no write of a higher epoch starts before `pass` is destroyed
class [[nodiscard]] EpochFence {
 public:
  /// Creates the file. Do this only when the resource itself is created.
  static Result<void> create(std::string_view path) {
    return detail::call(tenure_epoch_fence_create, path);
  }
  /// Opens an existing file.
  static Result<EpochFence> open(std::string_view path) {
    return detail::get<EpochFence, tenure_epoch_fence>(tenure_epoch_fence_open_abi,
                                                       TENURE_ABI_VERSION, path);
  }
  /// Takes ownership of a handle.
  explicit EpochFence(tenure_epoch_fence handle) noexcept : handle_(handle) {}

  /// Admits a write, after waiting for writes of lower epochs.
  Result<EpochPass> enter(std::string_view resource, uint64_t epoch, milliseconds timeout) {
    return detail::get<EpochPass, tenure_epoch_pass>(tenure_epoch_fence_enter, get(), resource,
                                                     epoch, timeout);
  }
  /// Returns the highest epoch admitted to a resource, or 0.
  Result<uint64_t> highest(std::string_view resource) const {
    return detail::get<uint64_t>(tenure_epoch_fence_highest, get(), resource);
  }
  tenure_epoch_fence get() const noexcept { return handle_.get(); }

 private:
  detail::Handle<tenure_epoch_fence, tenure_epoch_fence_free> handle_;
};

}  // namespace tenure

#endif  // TENURE_FENCE_FILE_HPP
