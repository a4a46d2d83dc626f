/// @file
/// Errors, results and conventions of the header-only C++17 API.
///
/// Objects own their handles and are move-only. Any thread may use an object, as long as no other
/// thread moves or destroys it. Only Result::value() throws, and the headers compile with
/// -fno-exceptions and -fno-rtti. Durations are rounded up to milliseconds, and a negative one
/// counts as zero. For errors and thread rules, see the corresponding C function: for example,
/// tenure_gate_drain() for Gate::drain().
#ifndef TENURE_BASE_HPP
#define TENURE_BASE_HPP

#include <chrono>
#include <cstdlib>
#include <optional>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>

#include "base.h"
#include "enums.hpp"

#if defined(__cpp_exceptions)
#include <stdexcept>
#endif

namespace tenure {

using std::chrono::milliseconds;

/// A timeout that never expires.
inline constexpr milliseconds forever = milliseconds::max();

namespace detail {

inline tenure_bytes bytes(std::string_view s) noexcept { return {s.data(), s.size()}; }
inline std::string_view view(tenure_bytes b) noexcept {
  return {static_cast<const char*>(b.ptr), b.len};
}
inline std::string copy(tenure_bytes b) { return std::string(view(b)); }

// Rounds up to milliseconds. A negative duration becomes 0.
template <class Rep, class Period>
uint64_t ms(std::chrono::duration<Rep, Period> d) noexcept {
  if (d <= d.zero()) return 0;
  // Use floating point, because an integer conversion between units can overflow.
  const long double exact = std::chrono::duration<long double, std::milli>(d).count();
  if (exact >= static_cast<long double>(forever.count())) return TENURE_FOREVER;
  const auto whole = static_cast<uint64_t>(exact);
  return static_cast<long double>(whole) < exact ? whole + 1 : whole;
}

inline uint64_t ms(milliseconds d) noexcept {
  if (d <= d.zero()) return 0;
  return d == forever ? TENURE_FOREVER : static_cast<uint64_t>(d.count());
}

// Clamps the value to `forever`, because a chrono count is signed and cannot hold every uint64_t.
inline milliseconds from_ms(uint64_t n) noexcept {
  const auto limit = static_cast<uint64_t>(forever.count());
  return milliseconds(static_cast<milliseconds::rep>(n < limit ? n : limit));
}

inline void set_message(tenure_error* err, std::string_view text) noexcept {
  err->message[text.copy(err->message, sizeof err->message - 1)] = 0;
}

}  // namespace detail

/// An error of the library or of a host callback. An Error never allocates memory.
class Error {
 public:
  explicit Error(const tenure_error& raw) noexcept : raw_(raw) {}
  /// Creates an error for a callback to return.
  /// @param status Any status except Status::Ok.
  /// @param message Description, truncated to 215 bytes.
  /// @param token The fencing token or epoch concerned, or 0.
  explicit Error(Status status, std::string_view message = {}, uint64_t token = 0) noexcept
      : raw_{} {
    raw_.struct_size = sizeof raw_;
    raw_.status = static_cast<int32_t>(status);
    raw_.token = token;
    detail::set_message(&raw_, message);
  }

  Status status() const noexcept { return static_cast<Status>(raw_.status); }
  /// Returns the name of the status, such as "TENURE_ERR_BUSY".
  const char* name() const noexcept { return tenure_status_name(raw_.status); }
  std::string_view message() const noexcept { return raw_.message; }
  /// Returns whether a retry may succeed. After Status::Conflict, read the state again first; after
  /// Status::Replaced, restart the transaction.
  bool retriable() const noexcept { return tenure_status_is(raw_.status, TENURE_IS_RETRIABLE); }
  /// Returns whether the operation may have taken effect despite the error.
  bool maybe_applied() const noexcept {
    return tenure_status_is(raw_.status, TENURE_IS_MAYBE_APPLIED);
  }
  /// Returns whether the object that reported the error is no longer usable.
  bool fatal() const noexcept { return tenure_status_is(raw_.status, TENURE_IS_FATAL); }
  /// Returns the fencing token or epoch concerned, or 0.
  uint64_t token() const noexcept { return raw_.token; }
  int os_errno() const noexcept { return raw_.os_errno; }
  /// For Status::TooEarly, returns the time until a retry can succeed. Otherwise returns zero.
  milliseconds retry_after() const noexcept { return detail::from_ms(raw_.retry_after_ms); }

 private:
  tenure_error raw_;
};

/// Writes `NAME: message` to a stream.
template <class Stream>
auto operator<<(Stream& out, const Error& e) -> decltype(out << e.name() << e.message()) {
  return out << e.name() << ": " << e.message();
}

#if defined(__cpp_exceptions)
/// Thrown by Result::value().
class Exception : public std::runtime_error {
 public:
  explicit Exception(const Error& e)
      : std::runtime_error(std::string(e.name()) + ": " + std::string(e.message())), error_(e) {}
  const Error& error() const noexcept { return error_; }

 private:
  Error error_;
};
#endif

namespace detail {

[[noreturn]] inline void bad_access([[maybe_unused]] const Error& e) {
#if defined(__cpp_exceptions)
  throw Exception(e);
#else
  std::abort();
#endif
}

// Whether `if (result)` could be misread as a test of the contained value instead of success.
template <class T>
inline constexpr bool is_ambiguous = std::is_same_v<T, bool>;
template <class T>
inline constexpr bool is_ambiguous<std::optional<T>> = true;

}  // namespace detail

/// A value or an Error. `*` and `->` require a value, and error() requires an error.
template <class T>
class [[nodiscard]] Result {
 public:
  Result(T value) : value_(std::move(value)) {}
  Result(const Error& error) : error_(error) {}

  bool has_value() const noexcept { return value_.has_value(); }
  explicit operator bool() const noexcept {
    static_assert(!detail::is_ambiguous<T>, "ambiguous test: use has_value() or value()");
    return has_value();
  }
  T& operator*() & noexcept { return *value_; }
  const T& operator*() const& noexcept { return *value_; }
  T operator*() && { return std::move(*value_); }
  T* operator->() noexcept { return &*value_; }
  const T* operator->() const noexcept { return &*value_; }
  const Error& error() const noexcept { return *error_; }
  /// Returns the value. If the result holds an error, throws Exception, or aborts if exceptions are
  /// disabled.
  T& value() & {
    if (!value_) detail::bad_access(*error_);
    return *value_;
  }
  const T& value() const& {
    if (!value_) detail::bad_access(*error_);
    return *value_;
  }
  /// Returns by value, so that `for (auto& x : f().value())` does not dangle.
  T value() && { return std::move(value()); }

 private:
  std::optional<T> value_;
  std::optional<Error> error_;
};

/// Success or an Error.
template <>
class [[nodiscard]] Result<void> {
 public:
  Result() noexcept = default;
  Result(const Error& error) : error_(error) {}

  bool has_value() const noexcept { return !error_; }
  explicit operator bool() const noexcept { return has_value(); }
  const Error& error() const noexcept { return *error_; }
  /// After an error, throws Exception, or aborts if exceptions are disabled.
  void value() const {
    if (error_) detail::bad_access(*error_);
  }

 private:
  std::optional<Error> error_;
};

/// The leader of an election, or the holder of a gate's lease.
struct Leader {
  std::string node;
  std::string value;  ///< The value that the leader has published, or the lease's metadata.
  uint64_t token;
};

namespace detail {

// Owns a handle, which is zero after a move.
template <class H, void (*Free)(H)>
class Handle {
 public:
  explicit Handle(H h) noexcept : h_(h) {}
  Handle(Handle&& other) noexcept : h_(std::exchange(other.h_, H{0})) {}
  Handle& operator=(Handle&& other) noexcept {
    if (this != &other) Free(std::exchange(h_, std::exchange(other.h_, H{0})));
    return *this;
  }
  ~Handle() { Free(h_); }
  H get() const noexcept { return h_; }

 private:
  H h_;
};

// Owns a result that the library allocated.
template <class T>
struct Owned {
  Owned() = default;
  Owned(const Owned&) = delete;
  Owned& operator=(const Owned&) = delete;
  ~Owned() { tenure_free(data); }
  T* data = nullptr;
  size_t size = 0;
};

// Converts an argument to its C form.
inline tenure_bytes to_c(std::string_view s) noexcept { return bytes(s); }
inline tenure_bytes to_c(const std::string& s) noexcept { return bytes(s); }
// A null pointer means "omitted", so an empty view that is given must not have one.
inline tenure_bytes to_c(std::optional<std::string_view> s) noexcept {
  if (!s) return {nullptr, 0};
  return bytes(s->empty() ? "" : *s);
}
inline uint64_t to_c(milliseconds d) noexcept { return ms(d); }
template <class T>
T to_c(T value) noexcept {
  return value;
}

// Calls a C function, appending `err` to the arguments.
template <class F, class... Args>
Result<void> call(F function, const Args&... args) {
  tenure_error err;
  if (function(to_c(args)..., &err) != TENURE_OK) return Error(err);
  return {};
}

// Calls a C function whose last output is a `Raw`, and constructs a T from it.
template <class T, class Raw = T, class F, class... Args>
Result<T> get(F function, const Args&... args) {
  Raw out{};
  if (auto done = call(function, args..., &out); !done) return done.error();
  return T(out);
}

template <class F, class... Args>
Result<std::string> get_text(F function, const Args&... args) {
  Owned<char> out;
  if (auto done = call(function, args..., &out.data, &out.size); !done) return done.error();
  return std::string(out.data, out.size);
}

// Calls a C function that returns an owned object or null, and converts the object.
template <class T, class Raw, class F, class... Args>
Result<std::optional<T>> get_optional(T (*convert)(const Raw&), F function, const Args&... args) {
  Owned<Raw> out;
  if (auto done = call(function, args..., &out.data); !done) return done.error();
  return out.data != nullptr ? std::optional<T>(convert(*out.data)) : std::nullopt;
}

template <class List, class Raw, class Convert>
List convert_all(const Raw* const* first, size_t count, Convert convert) {
  List list;
  list.reserve(count);
  for (size_t i = 0; i < count; i++) list.push_back(convert(*first[i]));
  return list;
}

// Calls a C function that returns an owned array, and converts the elements.
template <class List, class Raw, class Convert, class F, class... Args>
Result<List> get_list(Convert convert, F function, const Args&... args) {
  Owned<const Raw*> out;
  if (auto done = call(function, args..., &out.data, &out.size); !done) return done.error();
  return convert_all<List>(out.data, out.size, convert);
}

// Runs host code that returns a Result<void>, and converts errors and exceptions to a status.
template <class F>
int32_t run_callback(tenure_error* err, F&& function) noexcept {
#if defined(__cpp_exceptions)
  try {
#endif
    const Result<void> result = function();
    if (result) return TENURE_OK;
    set_message(err, result.error().message());
    const auto status = static_cast<int32_t>(result.error().status());
    return status != TENURE_OK ? status : TENURE_ERR_SERVICE_FAILED;
#if defined(__cpp_exceptions)
  } catch (const std::exception& e) {
    set_message(err, e.what());
  } catch (...) {
    set_message(err, "the callback threw an unknown exception");
  }
  return TENURE_ERR_SERVICE_FAILED;
#endif
}

// Runs host code that has no way to report an error, and logs its exceptions.
template <class F>
void run_detached(F&& function) noexcept {
  tenure_error err;
  if (run_callback(&err, [&] { return function(), Result<void>(); }) == TENURE_OK) return;
  constexpr std::string_view prefix = "ignoring an exception thrown by a callback: ";
  char line[prefix.size() + sizeof err.message];
  size_t size = prefix.copy(line, prefix.size());
  size += std::string_view(err.message).copy(line + size, sizeof err.message);
  // The log rejects a message that is not UTF-8.
  if (tenure_log_warn({line, size}, nullptr) != TENURE_OK) tenure_log_warn(bytes(prefix), nullptr);
}

template <class T>
void destroy(void* object) noexcept {
  run_detached([&] { delete static_cast<T*>(object); });
}

}  // namespace detail

}  // namespace tenure

#endif  // TENURE_BASE_HPP
