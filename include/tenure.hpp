// Tenure for C++17: a header-only layer over tenure.h and tenure_gate.h.
//
// Objects own their handles, are move-only, and free them. A grant releases its lock when it
// goes out of scope. Calls that can fail return Result<T>. Calls that can be answered with "no"
// return Maybe<T>. Neither result may be ignored. Nothing here throws except value(), and that
// only when exceptions are enabled; the header compiles with -fno-exceptions and -fno-rtti.
// Durations are those of std::chrono, rounded up to milliseconds. Any thread may use any object,
// as long as no other thread moves or destroys it meanwhile. The C function of the same name in
// tenure.h describes what a call does, and from where it may be called.
#ifndef TENURE_HPP
#define TENURE_HPP

#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <functional>
#include <future>
#include <initializer_list>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <variant>
#include <vector>

#include "tenure.h"
#include "tenure_gate.hpp"

#if defined(__cpp_exceptions)
#include <stdexcept>
#endif

namespace tenure {

using std::chrono::milliseconds;

// A timeout that never runs out.
inline constexpr milliseconds forever = milliseconds::max();

namespace detail {

inline tenure_bytes bytes(std::string_view s) noexcept { return {s.data(), s.size()}; }

inline std::string_view view(tenure_bytes b) noexcept {
  return {static_cast<const char*>(b.ptr), b.len};
}

// Converts a duration to ms. It is rounded up, so that no time is cut short; a negative one
// gives 0.
template <class Rep, class Period>
uint64_t ms(std::chrono::duration<Rep, Period> d) noexcept {
  if (d <= d.zero()) return 0;
  // In floating point, because the largest count of one unit overflows in another.
  const long double exact = std::chrono::duration<long double, std::milli>(d).count();
  if (exact >= static_cast<long double>(forever.count())) return TENURE_FOREVER;
  const auto whole = static_cast<uint64_t>(exact);
  return static_cast<long double>(whole) < exact ? whole + 1 : whole;
}

// Converts a count of ms from the library. A chrono count is signed, and so has a smaller
// maximum.
inline milliseconds from_ms(uint64_t n) noexcept {
  const auto most = static_cast<uint64_t>(milliseconds::max().count());
  return milliseconds(static_cast<milliseconds::rep>(n < most ? n : most));
}

// Runs a function of the host where no exception may leave it.
template <class F>
void contained(F&& f) noexcept {
#if defined(__cpp_exceptions)
  try {
    f();
  } catch (...) {
    // The library's thread cannot report the exception. What the function owned is destroyed by
    // now.
  }
#else
  f();
#endif
}

// Writes a text to the error that a callback was given.
inline void say(tenure_error* err, std::string_view text) noexcept {
  const size_t n = text.size() < sizeof err->message - 1 ? text.size() : sizeof err->message - 1;
  std::memcpy(err->message, text.data(), n);
  err->message[n] = 0;
}

// Runs a function of the host that returns a status. An exception gives TENURE_SERVICE_FAILED.
template <class F>
int32_t answer(tenure_error* err, F&& f) noexcept {
#if defined(__cpp_exceptions)
  try {
    return f();
  } catch (const std::exception& e) {
    say(err, e.what());
  } catch (...) {
    say(err, "an exception that is no std::exception");
  }
  return TENURE_SERVICE_FAILED;
#else
  static_cast<void>(err);
  return f();
#endif
}

}  // namespace detail

// Answer of a method of the host: a tenure_status, and the reason of a failure, for people.
struct Status {
  int32_t code = TENURE_OK;
  std::string message{};
};

namespace detail {

// Runs a method of the host that returns a Status, and passes its answer on.
template <class F>
int32_t run_host(tenure_error* err, F&& method) noexcept {
  return answer(err, [&] {
    const Status status = method();
    say(err, status.message);
    return status.code;
  });
}

}  // namespace detail

// Description of an error: a copy of tenure_error, which allocates nothing.
class Error {
 public:
  explicit Error(const tenure_error& raw) noexcept : raw_(raw) {}

  // The tenure_status, and its name, for example "TENURE_BUSY".
  int32_t code() const noexcept { return raw_.status; }
  const char* name() const noexcept { return tenure_status_name(raw_.status); }
  // One sentence that names the argument, file, key or limit concerned.
  std::string_view message() const noexcept { return raw_.message; }
  bool retriable() const noexcept { return (raw_.flags & TENURE_IS_RETRIABLE) != 0; }
  bool maybe_applied() const noexcept { return (raw_.flags & TENURE_IS_MAYBE_APPLIED) != 0; }
  bool fatal() const noexcept { return (raw_.flags & TENURE_IS_FATAL) != 0; }
  // The fencing token or epoch that the error is about, or 0.
  uint64_t token() const noexcept { return raw_.token; }
  int os_errno() const noexcept { return raw_.os_errno; }
  // Time after which the same call can succeed, if it is known (TENURE_TOO_EARLY); or zero.
  milliseconds retry_after() const noexcept { return detail::from_ms(raw_.retry_after_ms); }

 private:
  tenure_error raw_;
};

// Writes `TENURE_TIMEOUT: the lock was not free in time` to a stream.
template <class Stream>
auto operator<<(Stream& out, const Error& e) -> decltype(out << e.name() << e.message()) {
  return out << e.name() << ": " << e.message();
}

#if defined(__cpp_exceptions)
// Thrown by value().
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
}  // namespace detail

// A value or an Error.
template <class T>
class [[nodiscard]] Result {
 public:
  Result(T value) : state_(std::in_place_index<0>, std::move(value)) {}
  Result(const Error& error) : state_(std::in_place_index<1>, error) {}

  bool has_value() const noexcept { return state_.index() == 0; }
  explicit operator bool() const noexcept {
    static_assert(!std::is_same_v<T, bool>,
                  "true or false? ask value() for the answer, or has_value() whether there is one");
    return has_value();
  }
  // Allowed only with a value.
  T& operator*() & noexcept { return *std::get_if<0>(&state_); }
  const T& operator*() const& noexcept { return *std::get_if<0>(&state_); }
  T&& operator*() && noexcept { return std::move(*std::get_if<0>(&state_)); }
  T* operator->() noexcept { return std::get_if<0>(&state_); }
  const T* operator->() const noexcept { return std::get_if<0>(&state_); }
  // Allowed only without a value.
  const Error& error() const noexcept { return *std::get_if<1>(&state_); }
  // Returns the value. Without one it throws Exception, or ends the program if exceptions are
  // disabled.
  T& value() & { return has_value() ? **this : (detail::bad_access(error()), **this); }
  T&& value() && {
    return has_value() ? std::move(**this) : (detail::bad_access(error()), std::move(**this));
  }

 private:
  std::variant<T, Error> state_;
};

template <>
class [[nodiscard]] Result<void> {
 public:
  Result() noexcept = default;
  Result(const Error& error) : error_(error) {}

  bool has_value() const noexcept { return !error_; }
  explicit operator bool() const noexcept { return has_value(); }
  const Error& error() const noexcept { return *error_; }
  void value() const {
    if (error_) detail::bad_access(*error_);
  }

 private:
  std::optional<Error> error_;
};

// Answer of a call that can be answered with "no": a value, nothing, or an Error. True only with
// a value:
//
//     if (auto grant = session.try_acquire("compaction")) compact(grant->token());
template <class T>
class [[nodiscard]] Maybe {
 public:
  Maybe(T value) : value_(std::move(value)) {}
  // The call failed: the answer is not known.
  Maybe(const Error& failure) : why_(failure), failed_(true) {}
  // The answer is "no", for this reason.
  static Maybe none(const Error& why) {
    Maybe no(why);
    no.failed_ = false;
    return no;
  }

  bool has_value() const noexcept { return value_.has_value(); }
  explicit operator bool() const noexcept { return has_value(); }
  // True if the call failed, so that the answer is not known. If it is false and there is no
  // value, the answer is "no".
  bool failed() const noexcept { return failed_; }
  // The failure, or the reason for the "no". Allowed only without a value.
  const Error& error() const noexcept { return *why_; }
  // Allowed only with a value.
  T& operator*() & noexcept { return *value_; }
  const T& operator*() const& noexcept { return *value_; }
  T&& operator*() && noexcept { return std::move(*value_); }
  T* operator->() noexcept { return &*value_; }
  const T* operator->() const noexcept { return &*value_; }
  // Returns the value or nothing. After a failure it throws Exception, or ends the program if
  // exceptions are disabled.
  std::optional<T>& value() & { return failed_ ? (detail::bad_access(error()), value_) : value_; }
  std::optional<T> value() && { return std::move(value()); }
  // For code that handles failures apart from answers.
  operator Result<std::optional<T>>() && {
    if (failed_) return error();
    return std::move(value_);
  }

 private:
  std::optional<T> value_;
  std::optional<Error> why_;
  bool failed_ = false;
};

namespace detail {

// Makes the reason for a "no" that the library reports by a value and not by a status.
inline Error no(tenure_status status, std::string_view why) noexcept {
  tenure_error raw{};
  raw.struct_size = sizeof raw;
  raw.status = status;
  why.copy(raw.message, sizeof raw.message - 1);
  return Error(raw);
}

// A handle and its free function; 0 when moved from.
template <class H, void (*Free)(H)>
class Handle {
 public:
  Handle() noexcept = default;
  explicit Handle(H h) noexcept : h_(h) {}
  Handle(Handle&& other) noexcept : h_(std::exchange(other.h_, H{0})) {}
  Handle& operator=(Handle&& other) noexcept {
    if (this != &other) {
      Free(h_);
      h_ = std::exchange(other.h_, H{0});
    }
    return *this;
  }
  ~Handle() { Free(h_); }
  H get() const noexcept { return h_; }

 private:
  H h_{0};
};

// Runs `call(&err)` and converts its status to a Result.
template <class F>
Result<void> checked(F&& call) {
  tenure_error err;
  if (call(&err) == TENURE_OK) return {};
  return Error(err);
}

// Fetches a text from the library, with a buffer that grows until the text fits.
template <class F>
Result<std::string> fetch(F&& call) {
  std::string text(255, '\0');
  for (;;) {
    size_t needed = 0;
    tenure_error err;
    const int32_t status = call(&text[0], text.size() + 1, &needed, &err);
    if (status == TENURE_OK) {
      text.resize(needed - 1);
      return text;
    }
    if (status != TENURE_BUFFER_TOO_SMALL) return Error(err);
    text.resize(needed - 1);
  }
}

}  // namespace detail

// Settings by name; docs/configuration.md lists them.
class Config {
 public:
  static Result<Config> create() {
    tenure_error err;
    tenure_config c;
    if (tenure_config_new(&c, &err) != TENURE_OK) return Error(err);
    return Config(c);
  }
  using Settings = std::initializer_list<std::pair<std::string_view, std::string_view>>;
  static Result<Config> of(Settings settings) { return of<Settings>(settings); }
  // The same with a std::map<std::string, std::string>, or another range of pairs of texts.
  template <class Range>
  static Result<Config> of(const Range& settings) {
    auto config = create();
    for (const auto& [name, value] : settings) {
      if (!config) break;
      if (auto set = config->set(name, value); !set) return set.error();
    }
    return config;
  }

  Result<void> set(std::string_view name, std::string_view value) {
    return detail::checked([&](tenure_error* e) {
      return tenure_config_set(get(), detail::bytes(name), detail::bytes(value), e);
    });
  }
  Result<std::string> get(std::string_view name) const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_config_get(get(), detail::bytes(name), buf, len, needed, e);
    });
  }
  // Sets the settings in a text of `name = value` lines: all of them or none.
  Result<void> load(std::string_view lines) {
    return detail::checked(
        [&](tenure_error* e) { return tenure_config_load(get(), detail::bytes(lines), e); });
  }
  tenure_config get() const noexcept { return handle_.get(); }

 private:
  explicit Config(tenure_config c) noexcept : handle_(c) {}
  detail::Handle<tenure_config, tenure_config_free> handle_;
};

// Options of a lock.
struct LockOptions {
  tenure_lock_mode mode = TENURE_LOCK_MODE_EXCLUSIVE;
  milliseconds ttl{10'000};
  // True: the caller renews the grant. False: the library does.
  bool manual = false;
  bool reentrant = false;
  milliseconds lock_delay{0};
  // For TENURE_LOCK_MODE_PERMITS.
  uint32_t permits = 1;
  uint32_t permits_limit = 1;
  // Metadata that others see with the holder. It must stay valid until the call returns.
  std::string_view metadata{};

  tenure_lock_opts raw() const noexcept {
    tenure_lock_opts o = TENURE_LOCK_OPTS_INIT;
    o.flags = (manual ? TENURE_LOCK_MANUAL : 0u) | (reentrant ? TENURE_LOCK_REENTRANT : 0u);
    o.mode = static_cast<int32_t>(mode);
    o.permits = permits;
    o.permits_limit = permits_limit;
    o.ttl_ms = detail::ms(ttl);
    o.lock_delay_ms = detail::ms(lock_delay);
    o.metadata = detail::bytes(metadata);
    return o;
  }
};

// A lock that is held. Its destructor releases it, without waiting.
class Grant {
 public:
  Grant(tenure_session session, std::string key, uint64_t token) noexcept
      : session_(session), key_(std::move(key)), token_(token) {}
  Grant(Grant&& other) noexcept
      : session_(other.session_),
        key_(std::move(other.key_)),
        token_(std::exchange(other.token_, 0)) {}
  Grant& operator=(Grant&& other) noexcept {
    if (this != &other) {
      drop();
      session_ = other.session_;
      key_ = std::move(other.key_);
      token_ = std::exchange(other.token_, 0);
    }
    return *this;
  }
  ~Grant() { drop(); }

  const std::string& key() const noexcept { return key_; }
  // The fencing token. Pass it to the resource that the lock protects.
  uint64_t token() const noexcept { return token_; }
  // Time for which this process can rely on the lock; zero when the lock is lost, or its state
  // cannot be learnt. This needs no request, except for a grant that the caller renews: then the
  // call asks the ledger, and in a cluster waits for its answer.
  milliseconds remaining() const noexcept {
    uint64_t left = 0;
    if (token_ != 0)
      tenure_session_remaining(session_, detail::bytes(key_), token_, &left, nullptr);
    return detail::from_ms(left);
  }
  bool lost() const noexcept { return remaining() == milliseconds::zero(); }
  // Returns the time that is left of the grant; an error when it is less than `left`. This needs
  // no request.
  Result<milliseconds> ensure(milliseconds left) const {
    uint64_t have = 0;
    tenure_error err;
    if (tenure_session_ensure(session_, detail::bytes(key_), token_, detail::ms(left), &have,
                              &err) != TENURE_OK)
      return Error(err);
    return detail::from_ms(have);
  }
  // Reason for which the lock was lost, as a word; empty while it is held.
  Result<std::string> loss() const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_session_loss(session_, token_, buf, len, needed, e);
    });
  }
  // Replaces the metadata, which others see with the holder and in watches.
  Result<void> annotate(std::string_view metadata) {
    return detail::checked([&](tenure_error* e) {
      return tenure_session_annotate(session_, detail::bytes(key_), token_, detail::bytes(metadata),
                                     e);
    });
  }
  Result<milliseconds> renew(milliseconds ttl) {
    uint64_t left = 0;
    tenure_error err;
    if (tenure_session_renew(session_, detail::bytes(key_), token_, detail::ms(ttl), &left, &err) !=
        TENURE_OK)
      return Error(err);
    return detail::from_ms(left);
  }
  // Releases the lock. The error is TENURE_NOT_HOLDER when it was no longer held.
  Result<void> release() {
    const uint64_t token = std::exchange(token_, 0);
    return detail::checked([&](tenure_error* e) {
      return tenure_session_release(session_, detail::bytes(key_), token, e);
    });
  }
  // Leaves the lock to the caller, who has to release it with Session::release(). Returns the
  // token.
  uint64_t detach() noexcept { return std::exchange(token_, 0); }

 private:
  void drop() noexcept {
    if (token_ != 0) tenure_session_release_later(session_, detail::bytes(key_), token_);
  }
  tenure_session session_;
  std::string key_;
  uint64_t token_;
};

struct Holder {
  std::string node;
  uint64_t token;
  milliseconds remaining;
};

// The holder of a lock as far as one node knows. The answer may be as old as `age`.
struct LocalHolder {
  // Empty when the lock is free.
  std::string node;
  uint64_t token;
  uint64_t applied;
  milliseconds age;
};

// Leader of an election: its term, and the value that it proclaims.
struct Leader {
  uint64_t token;
  std::string value;
};

// A started acquisition, for Session::cancel().
struct Operation {
  uint64_t number;
};

// An identity that holds locks.
class Session {
 public:
  explicit Session(tenure_session s) noexcept : handle_(s) {}

  // Takes the lock if it is free. If it is not, error() is TENURE_BUSY, with the holder's token,
  // or TENURE_LOCK_DELAY. After any other error failed() is true.
  Maybe<Grant> try_acquire(std::string_view key, const LockOptions& options = {}) {
    const tenure_lock_opts o = options.raw();
    uint64_t token = 0;
    tenure_error err;
    const int32_t status = tenure_session_try_acquire(get(), detail::bytes(key), &o, &token, &err);
    if (status == TENURE_OK) return Grant(get(), std::string(key), token);
    if (status == TENURE_BUSY || status == TENURE_LOCK_DELAY) return Maybe<Grant>::none(Error(err));
    return Error(err);
  }

  // Waits for the lock.
  Result<Grant> acquire(std::string_view key, milliseconds timeout = forever,
                        const LockOptions& options = {}) {
    const tenure_lock_opts o = options.raw();
    uint64_t token = 0;
    tenure_error err;
    if (tenure_session_acquire(get(), detail::bytes(key), &o, detail::ms(timeout), &token, &err) !=
        TENURE_OK)
      return Error(err);
    return Grant(get(), std::string(key), token);
  }

  // Waits for several locks, and takes all of them or none.
  Result<std::vector<Grant>> acquire_all(const std::vector<std::string_view>& keys,
                                         milliseconds timeout = forever,
                                         const LockOptions& options = {}) {
    const tenure_lock_opts o = options.raw();
    std::vector<tenure_bytes> names;
    for (auto key : keys) names.push_back(detail::bytes(key));
    std::vector<uint64_t> tokens(keys.size() + 1);
    tenure_error err;
    if (tenure_session_acquire_all(get(), names.data(), names.size(), &o, detail::ms(timeout),
                                   tokens.data(), &err) != TENURE_OK)
      return Error(err);
    std::vector<Grant> grants;
    grants.reserve(keys.size());
    for (size_t i = 0; i < keys.size(); i++)
      grants.emplace_back(get(), std::string(keys[i]), tokens[i]);
    return grants;
  }

  // Calls `done` exactly once, on the library's thread or in Node::dispatch(). A grant that
  // `done` does not keep is released. Exceptions that it throws are dropped.
  Result<Operation> acquire_async(std::string_view key, milliseconds timeout,
                                  const LockOptions& options,
                                  std::function<void(Result<Grant>)> done) {
    const tenure_lock_opts o = options.raw();
    auto call =
        std::make_unique<Acquisition>(Acquisition{get(), std::string(key), std::move(done)});
    uint64_t op = 0;
    tenure_error err;
    if (tenure_session_acquire_async(get(), detail::bytes(key), &o, detail::ms(timeout),
                                     &Acquisition::ended, call.get(), &op, &err) != TENURE_OK)
      return Error(err);
    call.release();
    return Operation{op};
  }

  std::future<Result<Grant>> acquire_future(std::string_view key, milliseconds timeout,
                                            const LockOptions& options = {}) {
    auto promise = std::make_shared<std::promise<Result<Grant>>>();
    auto future = promise->get_future();
    auto started = acquire_async(key, timeout, options, [promise](Result<Grant> ended) {
      promise->set_value(std::move(ended));
    });
    if (!started) promise->set_value(started.error());
    return future;
  }

  // Cancels an acquisition. Returns false when it has ended already.
  bool cancel(Operation op) noexcept {
    bool cancelled = false;
    tenure_session_cancel(get(), op.number, &cancelled, nullptr);
    return cancelled;
  }

  Result<void> release(std::string_view key, uint64_t token) {
    return detail::checked([&](tenure_error* e) {
      return tenure_session_release(get(), detail::bytes(key), token, e);
    });
  }
  Result<uint64_t> release_all() {
    uint64_t count = 0;
    tenure_error err;
    if (tenure_session_release_all(get(), &count, &err) != TENURE_OK) return Error(err);
    return count;
  }
  // Takes the lock away from its holder, for operators. Returns false when the lock was free.
  Result<bool> force_release(std::string_view key, milliseconds delay) {
    bool released = false;
    tenure_error err;
    if (tenure_session_force_release(get(), detail::bytes(key), detail::ms(delay), &released,
                                     &err) != TENURE_OK)
      return Error(err);
    return released;
  }
  // The holder of the lock; nothing when the lock is free.
  Maybe<Holder> holder(std::string_view key) const {
    char name[128];
    size_t needed = 0;
    uint64_t token = 0, left = 0;
    tenure_error err;
    if (tenure_session_holder(get(), detail::bytes(key), name, sizeof name, &needed, &token, &left,
                              &err) != TENURE_OK)
      return Error(err);
    if (token == 0)
      return Maybe<Holder>::none(detail::no(TENURE_NOT_HOLDER, "nobody holds the lock"));
    return Holder{name, token, detail::from_ms(left)};
  }
  Result<LocalHolder> holder_local(std::string_view key) const {
    char name[128];
    size_t needed = 0;
    uint64_t token = 0, applied = 0, age = 0;
    tenure_error err;
    if (tenure_session_holder_local(get(), detail::bytes(key), name, sizeof name, &needed, &token,
                                    &applied, &age, &err) != TENURE_OK)
      return Error(err);
    return LocalHolder{name, token, applied, detail::from_ms(age)};
  }
  // JSON: the holders and the waiters, in order.
  Result<std::string> contenders(std::string_view key) const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_session_contenders(get(), detail::bytes(key), buf, len, needed, e);
    });
  }
  // Asks the holders to release the lock, with an event that gives the reason. After
  // `force_after`, if given, the lock is taken away. Returns the number of holders asked.
  Result<uint64_t> revoke(std::string_view key, std::string_view why,
                          std::optional<milliseconds> force_after = {}, uint64_t token = 0) {
    uint64_t asked = 0;
    tenure_error err;
    const uint64_t after = force_after ? detail::ms(*force_after) : TENURE_FOREVER;
    if (tenure_session_revoke(get(), detail::bytes(key), token, detail::bytes(why), after, &asked,
                              &err) != TENURE_OK)
      return Error(err);
    return asked;
  }
  // The session's secret, 16 bytes. With it a later process can take over the session: see
  // Node::take_over().
  Result<std::string> secret() const {
    std::string secret(TENURE_SECRET_SIZE, '\0');
    tenure_error err;
    if (tenure_session_secret(get(), reinterpret_cast<uint8_t*>(&secret[0]), &err) != TENURE_OK)
      return Error(err);
    return secret;
  }
  // JSON: the locks that this session has got from the one that it has taken over.
  Result<std::string> inherited() const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_session_inherited(get(), buf, len, needed, e);
    });
  }
  // Ends the session. The node's own session cannot be closed.
  Result<void> close() {
    return detail::checked([&](tenure_error* e) { return tenure_session_close(get(), e); });
  }
  tenure_session get() const noexcept { return handle_.get(); }

 private:
  struct Acquisition {
    tenure_session session;
    std::string key;
    std::function<void(Result<Grant>)> done;

    static void ended(void* user, int32_t status, uint64_t token,
                      const tenure_error* err) noexcept {
      std::unique_ptr<Acquisition> self(static_cast<Acquisition*>(user));
      detail::contained([&] {
        if (status == TENURE_OK)
          self->done(Grant(self->session, std::move(self->key), token));
        else
          self->done(Error(*err));
      });
    }
  };
  detail::Handle<tenure_session, tenure_session_free> handle_;
};

// Leadership of an election. Its destructor resigns, without waiting.
class Leadership {
 public:
  explicit Leadership(Grant grant) noexcept : grant_(std::move(grant)) {}
  // The leader's term: larger than that of every leader before it.
  uint64_t token() const noexcept { return grant_.token(); }
  const Grant& grant() const noexcept { return grant_; }
  Result<void> proclaim(std::string_view value) { return grant_.annotate(value); }
  Result<void> resign() { return grant_.release(); }

 private:
  Grant grant_;
};

// An election in which a session takes part. It is the lock of the same name, whose holder
// leads. Node::watch(name) reports the leader and the proclaimed value. The session must outlive
// this object.
class Election {
 public:
  Election(const Session& session, std::string name, milliseconds ttl = milliseconds(10'000))
      : session_(session.get()), name_(std::move(name)), ttl_(ttl) {}

  Result<Leadership> campaign(std::string_view value, milliseconds timeout) {
    uint64_t token = 0;
    tenure_error err;
    if (tenure_election_campaign(session_, detail::bytes(name_), detail::bytes(value),
                                 detail::ms(ttl_), detail::ms(timeout), &token, &err) != TENURE_OK)
      return Error(err);
    return Leadership(Grant(session_, name_, token));
  }
  // The leader; nothing when there is none.
  Maybe<Leader> leader() const {
    uint64_t token = 0;
    auto value = detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_election_leader(session_, detail::bytes(name_), buf, len, needed, &token, e);
    });
    if (!value) return value.error();
    if (token == 0) return Maybe<Leader>::none(detail::no(TENURE_NOT_HOLDER, "nobody leads"));
    return Leader{token, std::move(*value)};
  }

 private:
  tenure_session session_;
  std::string name_;
  milliseconds ttl_;
};

}  // namespace tenure

#include "tenure_gate_control.hpp"
#include "tenure_node.hpp"
#include "tenure_lock.hpp"
#include "tenure_fence.hpp"
#include "tenure_granter.hpp"
#include "tenure_plug.hpp"
#include "tenure_orchestrator.hpp"
#include "tenure_maintenance.hpp"
#include "tenure_shards.hpp"
#include "tenure_catalog.hpp"

#endif  // TENURE_HPP
