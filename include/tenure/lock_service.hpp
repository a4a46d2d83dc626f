/// @file
/// Runs a node on an external lock service that the host provides.
#ifndef TENURE_LOCK_SERVICE_HPP
#define TENURE_LOCK_SERVICE_HPP

#include "distributed_lock.hpp"
#include "lock_service.h"

namespace tenure {

/// Features of a lock service. See #tenure_lock_service.
struct Capabilities {
  bool fencing = false;              ///< See TENURE_LOCK_SERVICE_FENCING.
  bool renew = false;                ///< Whether LockService::renew() is implemented.
  bool wait = false;                 ///< Whether LockService::acquire() is implemented.
  bool fair = false;                 ///< See TENURE_LOCK_SERVICE_FAIR.
  bool linearizable_reads = false;   ///< Whether LockService::holder() is linearizable.
  milliseconds ttl_granularity{1};   ///< TTLs are rounded up to a multiple of this.
  milliseconds ttl_min{1};           ///< TTLs are raised to at least this.
  milliseconds ttl_max{86'400'000};  ///< Longer TTLs are rejected.
};

/// A lock service. #tenure_lock_service gives the thread rules and the meaning of each status.
class LockService {
 public:
  struct LockHolder {
    std::string node;    ///< The holder's node ID; empty if the lock is free.
    uint64_t token = 0;  ///< The holder's token; 0 if unknown.
    std::optional<milliseconds> remaining;
  };

  virtual ~LockService() = default;
  /// Returns this node's name in the service. Called once.
  virtual std::string node_id() const = 0;
  /// Returns the features that the service supports. Called once.
  virtual Capabilities capabilities() const { return {}; }
  /// Acquires the lock and returns its token, or 0 if the service has no fencing tokens. If the
  /// lock is held, fails with Status::Busy. That error should carry the holder's token if the token
  /// is known.
  virtual Result<uint64_t> try_acquire(std::string_view key, milliseconds ttl,
                                       milliseconds timeout) = 0;
  /// Releases the lock. Fails with Status::NotHolder if `token` is not the current grant.
  virtual Result<void> release(std::string_view key, uint64_t token, milliseconds timeout) = 0;
  virtual Result<LockHolder> holder(std::string_view key, milliseconds timeout) = 0;
  /// Extends the grant to `ttl` from now. Fails like release().
  virtual Result<void> renew(std::string_view /*key*/, uint64_t /*token*/, milliseconds /*ttl*/,
                             milliseconds /*timeout*/) {
    return Error(Status::Unsupported);
  }
  /// Like try_acquire(), but waits for the lock.
  virtual Result<uint64_t> acquire(std::string_view /*key*/, milliseconds /*ttl*/,
                                   milliseconds /*wait*/) {
    return Error(Status::Unsupported);
  }
};

/// Adapts a DistributedLock to the LockService interface. A lock that has a
/// DistributedLock::session(), such as a ClusterLock, gets fencing tokens and renewals from it. Any
/// other lock has neither, and the status of a node that runs on it reports these limits.
class DistributedLockService final : public LockService {
 public:
  /// @param lock Must not be null.
  explicit DistributedLockService(std::shared_ptr<DistributedLock> lock)
      : lock_(std::move(lock)), session_(lock_->session()) {}
  std::string node_id() const override { return lock_->nodeId(); }
  Capabilities capabilities() const override {
    Capabilities caps;
    caps.fencing = caps.renew = caps.linearizable_reads = session_ != nullptr;
    if (session_) caps.ttl_min = milliseconds(100);
    caps.ttl_max = std::chrono::hours(48);  // ThemisDB's all-day window needs 24 h and 30 s.
    return caps;
  }
  Result<uint64_t> try_acquire(std::string_view key, milliseconds ttl, milliseconds) override {
    if (session_) {
      LockOptions options;
      options.ttl = ttl;
      options.manual = true;
      auto grant = session_->try_acquire(key, options);
      if (grant) return grant->detach();
      return grant.error().status() == Status::LockDelay ? Error(Status::Busy) : grant.error();
    }
    if (lock_->tryAcquire(std::string(key), ttl.count())) return uint64_t{0};
    return lock_->lastError().value_or(Error(Status::Busy));
  }
  Result<void> release(std::string_view key, uint64_t token, milliseconds) override {
    if (session_) return session_->release(key, token);
    const std::string name(key);
    const bool was_holder = lock_->getHolderNodeId(name) == lock_->nodeId();
    lock_->release(name);
    return was_holder ? Result<void>() : Error(Status::NotHolder);
  }
  Result<void> renew(std::string_view key, uint64_t token, milliseconds ttl,
                     milliseconds) override {
    if (!session_) return Error(Status::Unsupported);
    return detail::call(tenure_session_renew, session_->get(), key, token, ttl, nullptr);
  }
  Result<LockHolder> holder(std::string_view key, milliseconds) override {
    if (session_) {
      const auto held = session_->holder(key);
      if (!held.has_value()) return held.error();
      return *held ? LockHolder{(*held)->node, (*held)->token, (*held)->remaining} : LockHolder{};
    }
    std::string node = lock_->getHolderNodeId(std::string(key));
    if (const auto error = lock_->lastError()) return *error;
    return LockHolder{std::move(node), 0, {}};
  }

 private:
  std::shared_ptr<DistributedLock> lock_;
  Session* session_;
};

namespace detail {

struct ServiceCalls {
  static LockService& of(void* user) { return **static_cast<std::shared_ptr<LockService>*>(user); }

  template <auto Method>
  static int32_t acquire(void* user, tenure_bytes key, uint64_t ttl, uint64_t timeout,
                         uint64_t* out_token, tenure_error* err) noexcept {
    return run_callback(err, [&] {
      const auto token = (of(user).*Method)(view(key), from_ms(ttl), from_ms(timeout));
      *out_token = token ? *token : token.error().token();
      return token ? Result<void>() : token.error();
    });
  }
  static int32_t release(void* user, tenure_bytes key, uint64_t token, uint64_t timeout,
                         tenure_error* err) noexcept {
    return run_callback(err, [&] { return of(user).release(view(key), token, from_ms(timeout)); });
  }
  static int32_t renew(void* user, tenure_bytes key, uint64_t token, uint64_t ttl, uint64_t timeout,
                       tenure_error* err) noexcept {
    return run_callback(
        err, [&] { return of(user).renew(view(key), token, from_ms(ttl), from_ms(timeout)); });
  }
  static int32_t holder(void* user, tenure_bytes key, uint64_t timeout, tenure_lock_holder* out,
                        tenure_error* err) noexcept {
    return run_callback(err, [&]() -> Result<void> {
      const auto held = of(user).holder(view(key), from_ms(timeout));
      if (!held) return held.error();
      if (held->node.empty()) return Error(Status::NotFound);
      if (held->node.size() >= sizeof out->node)
        return Error(Status::ServiceFailed, "cannot report the holder: its node ID is too long");
      out->node[held->node.copy(out->node, held->node.size())] = 0;
      out->token = held->token;
      if (held->remaining) out->remaining_ms = ms(*held->remaining);
      return {};
    });
  }
};

// Calls `install` with the service's C callbacks. If `install` succeeds, the library keeps a
// reference to the service.
template <class F>
auto with_service(std::shared_ptr<LockService> service, F install) {
  const Capabilities caps = service->capabilities();
  const std::string name = service->node_id();
  auto user = std::make_unique<std::shared_ptr<LockService>>(std::move(service));
  tenure_lock_service table = TENURE_LOCK_SERVICE_INIT;
  table.capabilities = (caps.fencing ? TENURE_LOCK_SERVICE_FENCING : 0u) |
                       (caps.fair ? TENURE_LOCK_SERVICE_FAIR : 0u) |
                       (caps.linearizable_reads ? TENURE_LOCK_SERVICE_LINEARIZABLE_READS : 0u);
  table.ttl_granularity_ms = ms(caps.ttl_granularity);
  table.ttl_min_ms = ms(caps.ttl_min);
  table.ttl_max_ms = ms(caps.ttl_max);
  table.node_id = bytes(name);
  table.user = user.get();
  table.try_acquire = &ServiceCalls::acquire<&LockService::try_acquire>;
  table.release = &ServiceCalls::release;
  table.holder = &ServiceCalls::holder;
  if (caps.renew) table.renew = &ServiceCalls::renew;
  if (caps.wait) table.acquire = &ServiceCalls::acquire<&LockService::acquire>;
  table.free = &destroy<std::shared_ptr<LockService>>;
  auto result = install(&table);
  if (result) static_cast<void>(user.release());
  return result;
}

}  // namespace detail

/// Opens a node on a lock service. The node keeps the service alive until the node is closed and
/// the last callback has returned.
inline Result<Node> open_with_service(std::shared_ptr<LockService> service,
                                      const Settings& settings = {}, std::string_view config = {}) {
  if (!service) return Error(Status::InvalidArgument, "cannot open the node: the service is null");
  return detail::with_node_opts(settings, config, [&](const tenure_node_opts* opts) {
    return detail::with_service(std::move(service), [&](const tenure_lock_service* table) {
      return detail::get<Node, tenure_node>(tenure_node_open_with_service_abi, TENURE_ABI_VERSION,
                                            opts, table);
    });
  });
}

}  // namespace tenure

#endif  // TENURE_LOCK_SERVICE_HPP
