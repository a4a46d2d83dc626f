/// @file
/// Sessions, locks and elections. Obtain a session from Node::session().
#ifndef TENURE_LOCK_HPP
#define TENURE_LOCK_HPP

#include <vector>

#include "base.hpp"
#include "lock.h"
#include "takeover.h"

namespace tenure {

/// See #tenure_lock_opts.
struct LockOptions {
  LockMode mode = LockMode::Exclusive;
  milliseconds ttl{10'000};
  bool manual = false;  ///< Whether the caller renews the grant, instead of the library.
  uint64_t owner = 0;   ///< A nonzero caller ID makes the lock re-entrant for that caller.
  milliseconds lock_delay{0};
  uint32_t units = 1;           ///< Semaphore units to acquire.
  uint32_t limit = 1;           ///< Total units of the semaphore.
  std::string_view metadata{};  ///< Must remain valid until the call returns.

  tenure_lock_opts raw() const noexcept {
    tenure_lock_opts o = TENURE_LOCK_OPTS_INIT;
    o.flags = manual ? TENURE_LOCK_MANUAL : 0u;
    o.mode = static_cast<int32_t>(mode);
    o.owner = owner;
    o.units = units;
    o.limit = limit;
    o.ttl_ms = detail::ms(ttl);
    o.lock_delay_ms = detail::ms(lock_delay);
    o.metadata = detail::bytes(metadata);
    return o;
  }
};

/// A held lock. The destructor releases the lock in the background.
class [[nodiscard]] Grant {
 public:
  Grant(tenure_session session, std::string key, uint64_t token) noexcept
      : session_(session), key_(std::move(key)), token_(token) {}
  Grant(Grant&& other) noexcept
      : session_(other.session_), key_(std::move(other.key_)), token_(other.detach()) {}
  Grant& operator=(Grant&& other) noexcept {
    if (this != &other) {
      release_later();
      session_ = other.session_;
      key_ = std::move(other.key_);
      token_ = other.detach();
    }
    return *this;
  }
  ~Grant() { release_later(); }

  const std::string& key() const noexcept { return key_; }
  /// Returns the fencing token. Pass it to the resource that the lock protects.
  uint64_t token() const noexcept { return token_; }
  /// Returns the time for which the holder can rely on the grant. Returns zero if the grant is lost
  /// or its state is unknown. See tenure_session_remaining().
  milliseconds remaining() const noexcept {
    uint64_t remaining_ms = 0;
    if (token_ != 0)
      tenure_session_remaining(session_, detail::bytes(key_), token_, &remaining_ms, nullptr);
    return detail::from_ms(remaining_ms);
  }
  bool lost() const noexcept { return remaining() == milliseconds::zero(); }
  /// Returns the remaining time, or Status::Expired if it is below `minimum`. Does not block.
  Result<milliseconds> require_ttl(milliseconds minimum) const {
    return detail::get<milliseconds, uint64_t>(tenure_session_require_ttl, session_, key_, token_,
                                               minimum);
  }
  /// Returns why the grant was lost; LossReason::None while it is held.
  Result<LossReason> loss_reason() const {
    return detail::get<LossReason, int32_t>(tenure_session_loss_reason, session_, token_);
  }
  /// Replaces the grant's metadata, which Session::holder() and watches report.
  Result<void> annotate(std::string_view metadata) {
    return detail::call(tenure_session_annotate, session_, key_, token_, metadata);
  }
  /// Extends a manually renewed grant, and returns its remaining time.
  Result<milliseconds> renew(milliseconds ttl) {
    return detail::get<milliseconds, uint64_t>(tenure_session_renew, session_, key_, token_, ttl);
  }
  /// Releases the lock. Fails with Status::NotHolder if it was no longer held. After a failure
  /// that had no effect, the grant keeps its token, so that the caller or the destructor can retry.
  Result<void> release() {
    auto done = detail::call(tenure_session_release, session_, key_, token_);
    // Forget the token even if the outcome is unknown. Nested acquisitions of a re-entrant lock
    // share one token, so a second release could undo an outer acquisition.
    if (done || done.error().status() == Status::NotHolder ||
        done.error().status() == Status::Unavailable || done.error().maybe_applied())
      token_ = 0;
    return done;
  }
  /// Returns the token, and makes the caller responsible for Session::release().
  uint64_t detach() noexcept { return std::exchange(token_, 0); }

 private:
  void release_later() noexcept {
    if (token_ != 0) tenure_session_release_later(session_, detail::bytes(key_), token_);
  }
  tenure_session session_;
  std::string key_;
  uint64_t token_;
};

/// Several grants. Unlike a plain vector, it cannot be discarded without a warning.
struct [[nodiscard]] Grants : std::vector<Grant> {};

/// A holder or waiter. See #tenure_holder.
struct Holder {
  std::string node, metadata;
  uint64_t session, token;
  milliseconds remaining, elapsed;
  LockMode mode;
  uint32_t units, limit, waiters;
};

/// A lock's holder according to this node's local state. `age` is an upper bound on how stale that
/// state is.
struct LocalHolder {
  std::optional<Holder> holder;
  uint64_t applied;  ///< The node's applied log index.
  milliseconds age;
};

/// See #tenure_contenders.
struct Contenders {
  std::vector<Holder> holders, waiters;
  milliseconds delay;
};

/// A pending acquisition, for Session::cancel().
struct Operation {
  uint64_t id;
};

namespace detail {

inline Holder holder_from_c(const tenure_holder& h) {
  return {copy(h.node),
          copy(h.metadata),
          h.session,
          h.token,
          from_ms(h.remaining_ms),
          from_ms(h.elapsed_ms),
          static_cast<LockMode>(h.mode),
          h.units,
          h.limit,
          h.waiters};
}

inline std::vector<Holder> holders_from_c(const tenure_holder* const* first, size_t count) {
  return convert_all<std::vector<Holder>>(first, count, holder_from_c);
}

}  // namespace detail

/// An identity that holds locks.
class [[nodiscard]] Session {
 public:
  /// Takes ownership of a handle.
  explicit Session(tenure_session handle) noexcept : handle_(handle) {}

  /// Acquires a lock if it is free. Otherwise fails with Status::Busy or Status::LockDelay.
  Result<Grant> try_acquire(std::string_view key, const LockOptions& options = {}) {
    const tenure_lock_opts o = options.raw();
    uint64_t token = 0;
    const auto done = detail::call(tenure_session_try_acquire, get(), key, &o, &token);
    if (!done) return done.error();
    return Grant(get(), std::string(key), token);
  }
  /// Acquires a lock, waiting in FIFO order.
  Result<Grant> acquire(std::string_view key, milliseconds timeout = forever,
                        const LockOptions& options = {}) {
    const tenure_lock_opts o = options.raw();
    uint64_t token = 0;
    const auto done = detail::call(tenure_session_acquire, get(), key, &o, timeout, &token);
    if (!done) return done.error();
    return Grant(get(), std::string(key), token);
  }
  /// Atomically acquires all the locks or none.
  Result<Grants> acquire_all(const std::vector<std::string_view>& keys,
                             milliseconds timeout = forever, const LockOptions& options = {}) {
    const tenure_lock_opts o = options.raw();
    const size_t count = keys.size();
    std::vector<tenure_bytes> raw;
    for (const auto key : keys) raw.push_back(detail::bytes(key));
    std::vector<uint64_t> tokens(count);
    const auto done = detail::call(tenure_session_acquire_all, get(), raw.data(), count, &o,
                                   timeout, tokens.data());
    if (!done) return done.error();
    Grants grants;
    for (size_t i = 0; i < count; i++) grants.emplace_back(get(), std::string(keys[i]), tokens[i]);
    return grants;
  }
  /// Starts an acquisition. If this call succeeds, `done(Result<Grant>)` runs exactly once, on the
  /// library's callback thread or in Node::dispatch(). Exceptions from `done` are discarded.
  template <class Callback>
  Result<Operation> acquire_async(std::string_view key, milliseconds timeout,
                                  const LockOptions& options, Callback done) {
    struct Pending {
      tenure_session session;
      std::string key;
      Callback done;
    };
    const tenure_done_fn complete = [](void* user, int32_t status, uint64_t token,
                                       const tenure_error* err) {
      auto& self = *static_cast<Pending*>(user);
      detail::run_detached([&] {
        if (status != TENURE_OK) return void(self.done(Result<Grant>(Error(*err))));
        self.done(Result<Grant>(Grant(self.session, std::move(self.key), token)));
      });
      detail::destroy<Pending>(user);
    };
    const tenure_lock_opts o = options.raw();
    auto* pending = new Pending{get(), std::string(key), std::move(done)};
    Operation op{};
    auto started = detail::call(tenure_session_acquire_async, get(), key, &o, timeout, complete,
                                pending, &op.id);
    if (started) return op;
    delete pending;
    return started.error();
  }
  /// Cancels an acquisition. Returns false if it has already completed.
  bool cancel(Operation op) noexcept {
    bool cancelled = false;
    tenure_session_cancel(get(), op.id, &cancelled, nullptr);
    return cancelled;
  }

  Result<void> release(std::string_view key, uint64_t token) {
    return detail::call(tenure_session_release, get(), key, token);
  }
  /// Releases all locks except gate leases, and returns their number.
  Result<uint64_t> release_all() {
    return detail::get<uint64_t>(tenure_session_release_all, get());
  }
  /// Releases another holder's lock by force. The lock then stays unavailable for `delay`. Mutual
  /// exclusion is guaranteed only if `delay` is at least the holder's TTL. Returns whether the lock
  /// was held.
  Result<bool> force_release(std::string_view key, milliseconds delay) {
    return detail::get<bool>(tenure_session_force_release, get(), key, delay);
  }
  /// Requests that the holders release a lock, and returns the number of holders.
  /// @param key Lock key.
  /// @param reason Explanation that the holders receive.
  /// @param force_after Time after which the lock is released by force.
  /// @param token The grant to revoke, or TENURE_ANY_TOKEN for all holders.
  Result<uint64_t> revoke(std::string_view key, std::string_view reason,
                          milliseconds force_after = forever, uint64_t token = TENURE_ANY_TOKEN) {
    return detail::get<uint64_t>(tenure_session_revoke, get(), key, token, reason, force_after);
  }
  /// Returns the holder of a lock, if there is one. Linearizable.
  Result<std::optional<Holder>> holder(std::string_view key) const {
    return detail::get_optional(detail::holder_from_c, tenure_session_holder, get(), key);
  }
  /// Returns the holder of a lock from this node's own state.
  Result<LocalHolder> holder_local(std::string_view key) const {
    detail::Owned<tenure_holder> out;
    uint64_t applied = 0, age = 0;
    const auto done =
        detail::call(tenure_session_holder_local, get(), key, &out.data, &applied, &age);
    if (!done) return done.error();
    LocalHolder local{std::nullopt, applied, detail::from_ms(age)};
    if (out.data != nullptr) local.holder = detail::holder_from_c(*out.data);
    return local;
  }
  Result<Contenders> contenders(std::string_view key) const {
    detail::Owned<tenure_contenders> out;
    const auto done = detail::call(tenure_session_contenders, get(), key, &out.data);
    if (!done) return done.error();
    const tenure_contenders& c = *out.data;
    return Contenders{detail::holders_from_c(c.holders, c.holder_count),
                      detail::holders_from_c(c.waiters, c.waiter_count),
                      detail::from_ms(c.delay_ms)};
  }
  /// Closes the session, and leaves the locks that are still held to expire.
  /// The default session cannot be closed.
  Result<void> close() { return detail::call(tenure_session_close, get()); }
  tenure_session get() const noexcept { return handle_.get(); }

  /// @name Experimental
  /// @warning Experimental: these methods may change in any release.
  /// @{
  /// Returns the session secret, which proves ownership of the session to Node::take_over().
  Result<std::string> secret() const {
    std::string secret(TENURE_SECRET_SIZE, '\0');
    const auto done =
        detail::call(tenure_session_secret, get(), reinterpret_cast<uint8_t*>(secret.data()));
    if (!done) return done.error();
    return secret;
  }
  /// Returns the locks inherited by Node::take_over(). Later calls return an empty list.
  Result<Grants> inherited() {
    const auto convert = [&](const tenure_grant& g) {
      return Grant(get(), detail::copy(g.key), g.token);
    };
    return detail::get_list<Grants, tenure_grant>(convert, tenure_session_inherited, get());
  }
  /// @}

 private:
  detail::Handle<tenure_session, tenure_session_free> handle_;
};

/// Leadership of an election. Its destructor resigns in the background.
class [[nodiscard]] Leadership {
 public:
  explicit Leadership(Grant grant) noexcept : grant_(std::move(grant)) {}
  /// Returns the token, which is higher than those of all earlier leaders.
  uint64_t token() const noexcept { return grant_.token(); }
  const Grant& grant() const noexcept { return grant_; }
  Result<void> proclaim(std::string_view value) { return grant_.annotate(value); }
  Result<void> resign() { return grant_.release(); }

 private:
  Grant grant_;
};

/// A leader election. The holder of the lock with the election's name is the leader. The session
/// must outlive this object.
class Election {
 public:
  Election(const Session& session, std::string name, milliseconds ttl = milliseconds(10'000))
      : session_(session.get()), name_(std::move(name)), ttl_(ttl) {}

  /// Waits until this session is elected, and publishes `value` to the election's observers.
  Result<Leadership> campaign(std::string_view value, milliseconds timeout) {
    uint64_t token = 0;
    const auto done =
        detail::call(tenure_election_campaign, session_, name_, value, ttl_, timeout, &token);
    if (!done) return done.error();
    return Leadership(Grant(session_, name_, token));
  }
  /// Returns the leader, if there is one. Linearizable.
  Result<std::optional<Leader>> leader() const {
    return detail::get_optional(&from_c, tenure_election_leader, session_, name_);
  }

 private:
  static Leader from_c(const tenure_holder& h) {
    return {detail::copy(h.node), detail::copy(h.metadata), h.token};
  }
  tenure_session session_;
  std::string name_;
  milliseconds ttl_;
};

}  // namespace tenure

#endif  // TENURE_LOCK_HPP
