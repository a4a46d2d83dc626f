/// @file
/// Lock acquisition as a std::future. It has its own header because `<future>` is slow to compile.
#ifndef TENURE_FUTURE_HPP
#define TENURE_FUTURE_HPP

#include <future>

#include "lock.hpp"

namespace tenure {

/// Starts Session::acquire() without blocking.
[[nodiscard]] inline std::future<Result<Grant>> acquire_future(Session& session,
                                                               std::string_view key,
                                                               milliseconds timeout,
                                                               const LockOptions& options = {}) {
  auto promise = std::make_shared<std::promise<Result<Grant>>>();
  auto future = promise->get_future();
  auto started = session.acquire_async(key, timeout, options, [promise](Result<Grant> result) {
    promise->set_value(std::move(result));
  });
  if (!started) promise->set_value(started.error());
  return future;
}

}  // namespace tenure

#endif  // TENURE_FUTURE_HPP
