/// @file
/// Nodes, events and logging.
#ifndef TENURE_NODE_HPP
#define TENURE_NODE_HPP

#include <memory>

#include "dispatch.h"
#include "gate.hpp"
#include "lock.hpp"
#include "node.h"

namespace tenure {

/// Settings as name-value pairs. docs/reference/configuration.md lists them.
using Settings = std::vector<std::pair<std::string, std::string>>;

/// Reads and checks a settings file, for the `config` of Node::open() or connect(). An error names
/// the file and the line.
inline Result<std::string> read_config(std::string_view path) {
  return detail::get_text(tenure_config_read, path);
}

/// See #tenure_event. The string views are valid only during the callback.
struct Event {
  EventKind kind;
  uint64_t session, token;
  milliseconds remaining;
  std::string_view key, name, text;
  uint64_t epoch, count;
  GatePhase phase;
  DenialReason reason;
  LossReason loss_reason;
};

/// A held lock.
struct LockInfo {
  std::string key;
  std::vector<Holder> holders;
};

/// How long the destructors of Replica, Shards and Catalog wait for a graceful close.
inline constexpr milliseconds default_close_timeout{10'000};

namespace detail {

template <class H, int32_t (*Close)(H, uint64_t, tenure_error*), void (*Free)(H)>
void close_and_free(H handle) noexcept {
  if (handle.id != 0) Close(handle, ms(default_close_timeout), nullptr);
  Free(handle);
}

// The result borrows from `pairs`.
inline std::vector<tenure_pair> pairs_to_c(const Settings& pairs) {
  std::vector<tenure_pair> raw;
  for (const auto& [name, value] : pairs) raw.push_back({bytes(name), bytes(value)});
  return raw;
}

// Calls `open` with node options, which are valid only during the call.
template <class F>
auto with_node_opts(const Settings& settings, std::string_view config, F open) {
  const auto pairs = pairs_to_c(settings);
  tenure_node_opts opts = TENURE_NODE_OPTS_INIT;
  opts.config = bytes(config);
  opts.settings = pairs.data();
  opts.setting_count = pairs.size();
  return open(&opts);
}

// Wraps a host callback and keeps it alive while it runs, even if the callback destroys the
// Subscription that owns it.
template <class F>
struct Listener : std::enable_shared_from_this<Listener<F>> {
  explicit Listener(F f) : function(std::move(f)) {}
  template <class... Args>
  static void invoke(void* user, const Args&... args) noexcept {
    run_detached([&] { static_cast<Listener*>(user)->shared_from_this()->function(args...); });
  }
  F function;
};

template <class F>
void deliver_event(void* user, const tenure_event* e) noexcept {
  Listener<F>::invoke(
      user, Event{static_cast<EventKind>(e->kind), e->session, e->token, from_ms(e->remaining_ms),
                  view(e->key), view(e->name), view(e->text), e->epoch, e->count,
                  static_cast<GatePhase>(e->phase), static_cast<DenialReason>(e->reason),
                  static_cast<LossReason>(e->loss_reason)});
}

}  // namespace detail

/// Keeps a callback registered. Destroy the subscription before its node. A callback may destroy
/// its own subscription.
///
/// The destructor cancels the subscription, and the callback does not start again afterwards. If
/// the cancellation fails, for example because the node was freed, the callback may still run and
/// is never destroyed.
class [[nodiscard]] Subscription {
 public:
  Subscription(Subscription&&) noexcept = default;
  Subscription& operator=(Subscription&& other) noexcept {
    // The destructor of `taken` cancels the subscription that this one replaces.
    Subscription taken(std::move(other));
    std::swap(node_, taken.node_);
    std::swap(id_, taken.id_);
    std::swap(cancel_, taken.cancel_);
    std::swap(listener_, taken.listener_);
    return *this;
  }
  ~Subscription() {
    if (listener_ && cancel_(node_, id_, nullptr) != TENURE_OK) retain_listener();
  }

 private:
  friend class Node;
  friend class Gossip;
  friend class Groups;
  using Cancel = int32_t (*)(tenure_node, uint64_t, tenure_error*);
  Subscription(tenure_node node, uint64_t id, Cancel cancel, std::shared_ptr<void> listener)
      : node_(node), id_(id), cancel_(cancel), listener_(std::move(listener)) {}
  // Keeps the listener alive until the process exits. A global list points to the listener, so that
  // leak checkers do not report it.
  void retain_listener() noexcept {
    struct Retained {
      std::shared_ptr<void> listener;
      Retained* next;
    };
    static Retained* head = nullptr;
    auto* retained = new Retained{std::move(listener_), nullptr};
    retained->next = __atomic_exchange_n(&head, retained, __ATOMIC_RELAXED);
  }
  template <class F, class Start, class... Args>
  static Result<Subscription> open(F f, Cancel cancel, Start start, tenure_node node,
                                   const Args&... args) {
    auto listener = std::make_shared<detail::Listener<F>>(std::move(f));
    uint64_t id = 0;
    const auto done = detail::call(start, node, args..., listener.get(), &id);
    if (!done) return done.error();
    return Subscription(node, id, cancel, std::move(listener));
  }

  tenure_node node_;
  uint64_t id_;
  Cancel cancel_;
  std::shared_ptr<void> listener_;
};

class Groups;
class Servers;

/// An instance of Tenure. The destructor closes the node, and waits at most a second for that.
class [[nodiscard]] Node {
 public:
  /// Opens a node, as in `Node::open({{"node_id", "a"}, {"data_dir", "/var/lib/a"}})`.
  /// @param settings Settings, applied after `config`. If both are empty, the node is in memory.
  /// @param config Settings as `name = value` lines, such as those of read_config().
  static Result<Node> open(const Settings& settings = {}, std::string_view config = {}) {
    return detail::with_node_opts(settings, config, [](const tenure_node_opts* opts) {
      return detail::get<Node, tenure_node>(tenure_node_open_abi, TENURE_ABI_VERSION, opts);
    });
  }

  /// Takes ownership of a handle.
  explicit Node(tenure_node handle) noexcept : handle_(handle) {}
  Node(Node&&) noexcept = default;
  Node& operator=(Node&& other) noexcept {
    if (this != &other) {
      close_quietly();
      handle_ = std::move(other.handle_);
    }
    return *this;
  }
  ~Node() { close_quietly(); }

  /// Returns the default session, which is named after the node.
  Result<Session> session() const {
    return detail::get<Session, tenure_session>(tenure_node_session, get());
  }
  /// Opens an additional session.
  Result<Session> open_session(std::string_view name, milliseconds ttl) const {
    return detail::get<Session, tenure_session>(tenure_session_open, get(), name, ttl);
  }
  /// Opens a gate, with `gate.*` settings that override the node's.
  Result<Gate> gate(std::string_view name, const Settings& settings = {}) {
    const auto pairs = detail::pairs_to_c(settings);
    tenure_gate_opts opts = TENURE_GATE_OPTS_INIT;
    opts.settings = pairs.data();
    opts.setting_count = pairs.size();
    tenure_gate handle{};
    const auto done = detail::call(tenure_gate_open, get(), name, &opts, &handle);
    if (!done) return done.error();
    return Gate::adopt(handle);
  }
  /// Watches and administers replica groups. Include tenure/groups.hpp.
  inline Groups groups() const noexcept;

  Result<std::string> node_id() const { return detail::get_text(tenure_node_id, get()); }
  /// Returns the value of a setting, or its default.
  Result<std::string> setting(std::string_view name) const {
    return detail::get_text(tenure_node_setting, get(), name);
  }
  /// Returns the node's status as JSON.
  Result<std::string> status() const { return detail::get_text(tenure_node_status, get()); }
  /// Waits until the node is usable, which in a cluster requires a quorum.
  Result<void> wait_ready(milliseconds timeout) const {
    return detail::call(tenure_node_wait_ready, get(), timeout);
  }
  /// Lists up to `limit` held locks under a prefix, sorted by key. After a full page, pass its
  /// last key as `after` to get the next one.
  Result<std::vector<LockInfo>> locks(std::string_view prefix, size_t limit,
                                      std::string_view after = {}) const {
    const auto convert = [](const tenure_lock_info& l) {
      return LockInfo{detail::copy(l.key), detail::holders_from_c(l.holders, l.holder_count)};
    };
    return detail::get_list<std::vector<LockInfo>, tenure_lock_info>(convert, tenure_node_locks,
                                                                     get(), prefix, after, limit);
  }
  /// Claims one tick of a job and returns a fencing token. Only one caller can claim a tick; all
  /// other callers get Status::Exists. So does a caller whose tick precedes a claimed one.
  /// @param job Job name.
  /// @param tick Scheduled time, which must be the same for all callers.
  Result<uint64_t> once(std::string_view job, std::chrono::system_clock::time_point tick) const {
    const int64_t tick_ms = std::chrono::floor<milliseconds>(tick.time_since_epoch()).count();
    return detail::get<uint64_t>(tenure_node_once, get(), job, tick_ms);
  }
  /// Reports the last claimed tick of each job as JSON.
  Result<std::string> job_ticks(std::string_view prefix, size_t limit) const {
    return detail::get_text(tenure_node_job_ticks, get(), prefix, limit);
  }

  /// Calls `f(const Event&)` for each lock, gate and routing event, and when the node is poisoned
  /// (made unusable by an internal failure).
  template <class F>
  Result<Subscription> subscribe(F f) {
    return Subscription::open(std::move(f), tenure_node_unsubscribe, tenure_node_subscribe, get(),
                              &detail::deliver_event<F>);
  }
  /// Calls `f(const Event&)` with a lock's current holder, and then with each change.
  template <class F>
  Result<Subscription> watch(std::string_view key, F f) {
    return Subscription::open(std::move(f), tenure_node_unwatch, tenure_node_watch, get(), key, 0u,
                              &detail::deliver_event<F>);
  }
  /// Like watch(), for all locks under a prefix.
  template <class F>
  Result<Subscription> watch_prefix(std::string_view prefix, F f) {
    return Subscription::open(std::move(f), tenure_node_unwatch, tenure_node_watch, get(), prefix,
                              uint32_t{TENURE_WATCH_PREFIX}, &detail::deliver_event<F>);
  }
  /// Pings the watchdog of every gate of the node.
  void ping_watchdog() noexcept { tenure_node_ping_watchdog(get(), nullptr); }
  /// Finishes a rolling upgrade. No member can be downgraded afterwards.
  Result<void> finish_upgrade() const { return detail::call(tenure_node_finish_upgrade, get()); }
  /// Waits for the node's jobs and writes, and hands over its leases. Call it before close().
  Result<void> drain(milliseconds timeout) {
    return detail::call(tenure_node_drain, get(), timeout);
  }
  Result<void> close(milliseconds timeout = milliseconds(5'000)) {
    return detail::call(tenure_node_close, get(), timeout);
  }
  tenure_node get() const noexcept { return handle_.get(); }

  /// @name Experimental
  /// @warning Experimental: these methods may change in any release.
  /// @{
  /// Opens a session that replaces the session whose secret is `secret`. With `keep`, the new
  /// session inherits the old session's locks. See tenure_node_take_over().
  Result<Session> take_over(std::string_view name, milliseconds ttl, std::string_view secret,
                            bool keep) {
    return detail::get<Session, tenure_session>(tenure_node_take_over, get(), name, ttl, secret,
                                                keep);
  }
  /// Administers the servers of replica groups. Include tenure/groups.hpp.
  inline Servers servers() const noexcept;
  /// Returns a file descriptor that is readable while callbacks are pending. Requires the setting
  /// `delivery = fd`.
  Result<int> event_fd() const { return detail::get<int>(tenure_node_event_fd, get()); }
  /// Runs up to `max` pending callbacks, and returns their number.
  Result<size_t> dispatch(size_t max) {
    return detail::get<size_t>(tenure_node_dispatch, get(), max);
  }
  /// @}

 private:
  void close_quietly() noexcept {
    if (get().id != 0) tenure_node_close(get(), 1000, nullptr);
  }
  detail::Handle<tenure_node, tenure_node_free> handle_;
};

/// Opens a client of a cluster, without waiting for a connection.
/// @param addresses Member addresses, as `host:port,...`.
/// @param settings Settings, applied after `config`.
/// @param config Settings as `name = value` lines, such as those of read_config().
inline Result<Node> connect(std::string_view addresses, const Settings& settings = {},
                            std::string_view config = {}) {
  return detail::with_node_opts(settings, config, [&](const tenure_node_opts* opts) {
    return detail::get<Node, tenure_node>(tenure_connect_abi, TENURE_ABI_VERSION, addresses, opts);
  });
}

namespace detail {

inline Result<void> replace_log(LogLevel level, tenure_log_fn deliver, std::shared_ptr<void> next) {
  // `current` is never destroyed, because the log thread may run during static destruction.
  static auto* current = new std::shared_ptr<void>();
  const auto done = call(tenure_log_set, static_cast<int32_t>(level), deliver, next.get());
  if (!done) return done.error();
  *current = std::move(next);
  return {};
}

}  // namespace detail

/// Sets the process-wide log callback, `f(LogLevel, std::string_view target, std::string_view
/// message)`. Do not call set_log() or clear_log() from two threads at once.
template <class F>
Result<void> set_log(LogLevel level, F f) {
  const tenure_log_fn deliver = [](void* user, int32_t raw, tenure_bytes target,
                                   tenure_bytes text) {
    detail::Listener<F>::invoke(user, static_cast<LogLevel>(raw), detail::view(target),
                                detail::view(text));
  };
  return detail::replace_log(level, deliver, std::make_shared<detail::Listener<F>>(std::move(f)));
}

/// Disables logging.
inline Result<void> clear_log() { return detail::replace_log(LogLevel::Off, nullptr, nullptr); }

}  // namespace tenure

#endif  // TENURE_NODE_HPP
