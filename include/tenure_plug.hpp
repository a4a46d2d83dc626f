// Lock services that a host provides, for C++17. Included by tenure.hpp.
// tenure.hpp includes its parts in the order in which they need each other.
#ifndef TENURE_HPP
#include "tenure.hpp"
#endif

#ifndef TENURE_PLUG_HPP
#define TENURE_PLUG_HPP

namespace tenure {

// Features of a lock service. The default claims none.
struct Capabilities {
  // Every grant has a fencing token, 1 to 2^63-1. It is larger than those of all earlier grants
  // of the key, and never the same as another key's.
  bool fencing = false;
  // renew() is implemented. Otherwise a grant ends after its ttl, whatever its holder does.
  bool renew = false;
  // acquire() is implemented. Otherwise the library calls try_acquire() again and again.
  bool wait = false;
  // Callers that wait in acquire(), on all nodes, get the lock in the order in which they came.
  bool fair = false;
  // holder() is linearizable: its answer reflects every call that has returned before.
  bool linearizable_reads = false;
  // The library rounds a ttl up to a multiple of ttl_granularity and to at least ttl_min. It
  // refuses a ttl above ttl_max.
  milliseconds ttl_granularity{1};
  milliseconds ttl_min{1};
  milliseconds ttl_max{86'400'000};
};

// A lock service that the host provides. The methods are called on threads of the library.
// Several calls may run at once, but for one key never two of try_acquire, acquire, renew and
// release, unless the first one took longer than its timeout and was given up. A grant that such
// a call still gets is released. An exception is caught, and becomes TENURE_SERVICE_FAILED for
// the caller of the node. The methods must not close the node.
class LockService {
 public:
  // Result of a call: TENURE_OK, or a status that the method names. Any other tenure_status is
  // passed on to the caller of the node.
  struct Outcome {
    int32_t status = TENURE_OK;
    // After an acquisition: with TENURE_OK the grant's token, 0 without fencing; with
    // TENURE_BUSY the holder's token, or 0.
    uint64_t token = 0;
    // Description of a failure, for people.
    std::string message;
    static Outcome acquired(uint64_t token) { return {TENURE_OK, token, {}}; }
    static Outcome held(uint64_t token = 0) { return {TENURE_BUSY, token, {}}; }
    static Outcome done(bool was_holder = true) {
      return {was_holder ? TENURE_OK : TENURE_NOT_HOLDER, 0, {}};
    }
    static Outcome failed(int32_t status, std::string message) {
      return {status, 0, std::move(message)};
    }
    static Outcome unavailable(std::string message) {
      return failed(TENURE_UNAVAILABLE, std::move(message));
    }
  };
  struct Held {
    // The holder's node id; empty when nobody holds the lock.
    std::string node;
    uint64_t token = 0;
    std::optional<milliseconds> remaining;
  };

  virtual ~LockService() = default;
  // The name under which the service knows this node. Called once, and so is capabilities().
  virtual std::string node_id() const = 0;
  virtual Capabilities capabilities() const { return {}; }
  // Takes the lock for `ttl` if it is free. Returns acquired() or held().
  virtual Outcome try_acquire(std::string_view key, milliseconds ttl, milliseconds timeout) = 0;
  // Releases the lock and returns done(). If `token` is not the current grant's, it does nothing
  // and returns done(false).
  virtual Outcome release(std::string_view key, uint64_t token, milliseconds timeout) = 0;
  // Returns the holder of the lock.
  virtual Result<Held> holder(std::string_view key, milliseconds timeout) = 0;
  // Extends the grant to a ttl from now. Returns the same as release().
  virtual Outcome renew(std::string_view, uint64_t, milliseconds, milliseconds) {
    return Outcome::failed(TENURE_UNSUPPORTED, {});
  }
  // As try_acquire(), but waits for the lock. The last argument is the longest time to wait.
  virtual Outcome acquire(std::string_view, milliseconds, milliseconds) {
    return Outcome::failed(TENURE_UNSUPPORTED, {});
  }
};

// A DistributedLock as a lock service. It has no tokens and no renewals, and the node's status
// says so. If tryAcquire() returns false, the lock counts as held.
class DistributedLockService final : public LockService {
 public:
  explicit DistributedLockService(std::shared_ptr<DistributedLock> lock) : lock_(std::move(lock)) {}
  std::string node_id() const override { return lock_->nodeId(); }
  Outcome try_acquire(std::string_view key, milliseconds ttl, milliseconds) override {
    return lock_->tryAcquire(std::string(key), ttl.count()) ? Outcome::acquired(0)
                                                            : Outcome::held();
  }
  Outcome release(std::string_view key, uint64_t, milliseconds) override {
    const std::string name(key);
    const bool mine = lock_->getHolderNodeId(name) == lock_->nodeId();
    lock_->release(name);
    return Outcome::done(mine);
  }
  Result<Held> holder(std::string_view key, milliseconds) override {
    return Held{lock_->getHolderNodeId(std::string(key)), 0, {}};
  }

 private:
  std::shared_ptr<DistributedLock> lock_;
};

namespace detail {

struct ServiceCalls {
  using Service = std::shared_ptr<LockService>;
  static LockService& of(void* user) { return **static_cast<Service*>(user); }

  static int32_t ended(const LockService::Outcome& outcome, uint64_t* out_token,
                       tenure_error* err) {
    if (out_token != nullptr) *out_token = outcome.token;
    if (!outcome.message.empty()) say(err, outcome.message);
    return outcome.status;
  }

  static int32_t try_acquire(void* u, tenure_bytes key, uint64_t ttl, uint64_t timeout,
                             uint64_t* token, tenure_error* err) noexcept {
    return answer(err, [&] {
      return ended(of(u).try_acquire(view(key), from_ms(ttl), from_ms(timeout)), token, err);
    });
  }
  static int32_t release(void* u, tenure_bytes key, uint64_t token, uint64_t timeout,
                         tenure_error* err) noexcept {
    return answer(err, [&] {
      return ended(of(u).release(view(key), token, from_ms(timeout)), nullptr, err);
    });
  }
  static int32_t renew(void* u, tenure_bytes key, uint64_t token, uint64_t ttl, uint64_t timeout,
                       tenure_error* err) noexcept {
    return answer(err, [&] {
      return ended(of(u).renew(view(key), token, from_ms(ttl), from_ms(timeout)), nullptr, err);
    });
  }
  static int32_t acquire(void* u, tenure_bytes key, uint64_t ttl, uint64_t wait, uint64_t* token,
                         tenure_error* err) noexcept {
    return answer(err, [&] {
      return ended(of(u).acquire(view(key), from_ms(ttl), from_ms(wait)), token, err);
    });
  }
  static int32_t holder(void* u, tenure_bytes key, uint64_t timeout, tenure_lock_holder* out,
                        tenure_error* err) noexcept {
    return answer(err, [&]() -> int32_t {
      auto held = of(u).holder(view(key), from_ms(timeout));
      if (!held) {
        say(err, held.error().message());
        return held.error().code();
      }
      if (held->node.empty()) return TENURE_NOT_HOLDER;
      if (held->node.size() >= sizeof out->node) {
        say(err, "holder: the node id is too long");
        return TENURE_SERVICE_FAILED;
      }
      std::memcpy(out->node, held->node.c_str(), held->node.size() + 1);
      out->token = held->token;
      if (held->remaining) out->remaining_ms = ms(*held->remaining);
      return TENURE_OK;
    });
  }
  static void free(void* u) noexcept {
    contained([&] { delete static_cast<Service*>(u); });
  }
};

// Passes a service, as a table of functions, to a call of the library. After success the library
// holds a reference to the service, and drops it when it no longer needs the service.
template <class F>
int32_t with_service(std::shared_ptr<LockService> service, F&& call) {
  using Calls = ServiceCalls;
  const Capabilities caps = service->capabilities();
  const std::string name = service->node_id();
  auto user = std::make_unique<Calls::Service>(std::move(service));
  tenure_lock_service table = TENURE_LOCK_SERVICE_INIT;
  table.capabilities = (caps.fencing ? TENURE_LOCK_SERVICE_FENCING : 0u) |
                       (caps.fair ? TENURE_LOCK_SERVICE_FAIR : 0u) |
                       (caps.linearizable_reads ? TENURE_LOCK_SERVICE_LINEARIZABLE_READS : 0u);
  table.ttl_granularity_ms = ms(caps.ttl_granularity);
  table.ttl_min_ms = ms(caps.ttl_min);
  table.ttl_max_ms = ms(caps.ttl_max);
  table.node_id = bytes(name);
  table.user = user.get();
  table.try_acquire = &Calls::try_acquire;
  table.release = &Calls::release;
  table.holder = &Calls::holder;
  table.renew = caps.renew ? &Calls::renew : nullptr;
  table.acquire = caps.wait ? &Calls::acquire : nullptr;
  table.free = &Calls::free;
  const int32_t status = call(&table);
  // The library owns `user` from here on.
  if (status == TENURE_OK) static_cast<void>(user.release());
  return status;
}

}  // namespace detail

// Opens a node over a lock service. The node keeps a reference to the service until the node is
// closed and the last call has returned.
inline Result<Node> open_with_service(std::shared_ptr<LockService> service,
                                      const Config* config = nullptr) {
  tenure_node n;
  tenure_error err;
  const tenure_config settings = config ? config->get() : tenure_config{0};
  const auto open = [&](const tenure_lock_service* table) {
    return tenure_node_open_with_service(settings, table, &n, &err);
  };
  if (detail::with_service(std::move(service), open) != TENURE_OK) return Error(err);
  return Node::adopt(n);
}

}  // namespace tenure

#endif  // TENURE_PLUG_HPP
