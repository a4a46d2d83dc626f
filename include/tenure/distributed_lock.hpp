/// @file
/// The lock interface of the ThemisDB database, and two implementations of that interface.
#ifndef TENURE_DISTRIBUTED_LOCK_HPP
#define TENURE_DISTRIBUTED_LOCK_HPP

#include <algorithm>
#include <map>
#include <mutex>
#include <thread>

#include "node.hpp"

namespace tenure {

/// The methods of ThemisDB's IDistributedLock. Implementations must be thread-safe.
class DistributedLock {
 public:
  virtual ~DistributedLock() = default;
  /// Acquires the lock without waiting. Returns false if any node, including this node, holds the
  /// lock.
  virtual bool tryAcquire(const std::string& key, int64_t ttl_ms) = 0;
  /// Releases the lock if this node holds it.
  virtual void release(const std::string& key) = 0;
  /// Returns the holder, or an empty string if the lock is free.
  virtual std::string getHolderNodeId(const std::string& key) const = 0;
  virtual std::string nodeId() const = 0;

  /// Like tryAcquire(), but a release keeps the key from other nodes until `min_hold` after this
  /// call, or until the TTL ends if that is earlier. ClusterLock and InProcessLock implement the
  /// hold; the default has none. Not part of ThemisDB's interface; see LockAdapter.
  virtual bool tryAcquireAtLeast(const std::string& key, int64_t ttl_ms,
                                 milliseconds /*min_hold*/) {
    return tryAcquire(key, ttl_ms);
  }
  /// Returns the error of the calling thread's last tryAcquire(), release() or getHolderNodeId(),
  /// which cannot return one. A busy lock is not an error. Not part of ThemisDB's interface.
  virtual std::optional<Error> lastError() const { return std::nullopt; }
  /// Returns the session that holds the locks, or null. With a session, an orchestrator can renew a
  /// job's lock, so that it expires soon after a crash. Not part of ThemisDB's interface.
  virtual Session* session() noexcept { return nullptr; }
};

namespace detail {

// Implements the interface on a session. Fencing tokens keep a late release from freeing another
// holder's lock.
class SessionLock : public DistributedLock {
 public:
  ~SessionLock() override {
    for (const auto& [key, grants] : grants_) {
      const ThreadGrant& grant = grants.back();
      if (Clock::now() < grant.hold_end)
        (void)release_after_hold(key, grant, /*wait=*/false);
      else
        tenure_session_release_later(session_.get(), bytes(key), grant.token);
    }
  }

  /// Acquires the lock and never renews it. Returns false if the lock is held, and after an error,
  /// such as a TTL outside 100 ms to 48 h or a lack of quorum. See lastError().
  bool tryAcquire(const std::string& key, int64_t ttl_ms) override {
    return tryAcquireAtLeast(key, ttl_ms, milliseconds::zero());
  }

  bool tryAcquireAtLeast(const std::string& key, int64_t ttl_ms, milliseconds min_hold) override {
    last_error().reset();
    const milliseconds ttl(ttl_ms);
    const Clock::time_point requested = Clock::now();
    const Result<uint64_t> token = acquire(key, ttl);
    if (!token) {
      const Status status = token.error().status();
      if (status != Status::Busy && status != Status::LockDelay)
        report("tryAcquire", key, token.error());
      return false;
    }
    const auto hold_end =
        std::min(Clock::now() + std::clamp(min_hold, milliseconds::zero(), ttl), requested + ttl);
    const std::lock_guard<std::mutex> lock(mutex_);
    auto& grants = grants_[key];
    if (const auto own = find_own(grants); own != grants.end()) grants.erase(own);
    if (grants.size() == grants_per_key) grants.erase(grants.begin());
    grants.push_back({std::this_thread::get_id(), *token, hold_end});
    return true;
  }

  /// Releases the calling thread's grant, or the latest grant if the thread has none. A thread
  /// whose grant has expired therefore does not release the lock of its successor.
  void release(const std::string& key) override {
    last_error().reset();
    const auto grant = take_grant(key);
    if (!grant) return;
    const bool is_early = Clock::now() < grant->hold_end;
    const auto done = is_early ? release_after_hold(key, *grant, /*wait=*/true)
                               : session_.release(key, grant->token);
    if (is_early) keep(key, *grant);
    // NotHolder means that the lock has expired. After an outage, the library retries by itself.
    if (!done && done.error().status() != Status::NotHolder) report("release", key, done.error());
  }

  /// Returns the holder, or an empty string if the lock is free or the query fails. See
  /// lastError().
  std::string getHolderNodeId(const std::string& key) const override {
    last_error().reset();
    const auto holder = session_.holder(key);
    if (!holder.has_value()) report("getHolderNodeId", key, holder.error());
    return holder.has_value() && *holder ? (*holder)->node : std::string();
  }

  std::string nodeId() const override { return node_id_; }
  std::optional<Error> lastError() const override { return last_error(); }
  Session* session() noexcept override { return &session_; }

 protected:
  SessionLock(Session session, std::string node_id)
      : session_(std::move(session)), node_id_(std::move(node_id)) {}
  // The session's TTL is the maximum lock TTL (48 h). A lock is lost when its session expires, so a
  // shorter session TTL could end a lock early.
  static constexpr milliseconds session_ttl{172'800'000};

 private:
  using Clock = std::chrono::steady_clock;
  struct ThreadGrant {
    std::thread::id thread;
    uint64_t token;
    Clock::time_point hold_end;
  };
  // Oldest first. All but the last have expired.
  using ThreadGrants = std::vector<ThreadGrant>;
  // Bounds the memory of a host that lets its locks expire instead of releasing them.
  static constexpr size_t grants_per_key = 64;

  static ThreadGrants::iterator find_own(ThreadGrants& grants) {
    const auto is_own = [](const ThreadGrant& g) { return g.thread == std::this_thread::get_id(); };
    return std::find_if(grants.begin(), grants.end(), is_own);
  }
  std::optional<ThreadGrant> take_grant(const std::string& key) {
    const std::lock_guard<std::mutex> lock(mutex_);
    const auto entry = grants_.find(key);
    if (entry == grants_.end()) return std::nullopt;
    auto& grants = entry->second;
    auto grant = find_own(grants);
    if (grant == grants.end()) --grant;
    const ThreadGrant taken = *grant;
    grants.erase(grant);
    if (grants.empty()) grants_.erase(entry);
    return taken;
  }

  // Remembers a released grant whose hold continues, and forgets those whose hold has ended.
  void keep(const std::string& key, const ThreadGrant& grant) {
    const std::lock_guard<std::mutex> lock(mutex_);
    kept_[key] = grant;
    if (kept_.size() < 2 * kept_after_sweep_) return;
    const Clock::time_point now = Clock::now();
    for (auto kept = kept_.begin(); kept != kept_.end();)
      kept = kept->second.hold_end < now ? kept_.erase(kept) : std::next(kept);
    kept_after_sweep_ = kept_.size();
  }
  std::optional<ThreadGrant> take_kept(const std::string& key) {
    const std::lock_guard<std::mutex> lock(mutex_);
    const auto kept = kept_.extract(key);
    return kept ? std::optional(kept.mapped()) : std::nullopt;
  }

  Result<uint64_t> acquire(const std::string& key, milliseconds ttl) {
    // Renewing a grant whose hold continues leaves no gap for another node.
    if (const auto kept = take_kept(key); kept && Clock::now() < kept->hold_end) {
      const auto renewed =
          call(tenure_session_renew, session_.get(), key, kept->token, ttl, nullptr);
      if (renewed) return kept->token;
      if (renewed.error().status() != Status::NotHolder) {
        keep(key, *kept);
        return renewed.error();
      }
    }
    LockOptions options;
    options.ttl = ttl;
    options.manual = true;
    auto grant = session_.try_acquire(key, options);
    if (!grant) return grant.error();
    return grant->detach();
  }

  Result<void> release_after_hold(const std::string& key, const ThreadGrant& grant, bool wait) {
    const auto rest = std::chrono::ceil<milliseconds>(grant.hold_end - Clock::now());
    return call(tenure_session_release_after, session_.get(), key, grant.token,
                std::max(rest, milliseconds::zero()), wait);
  }

  static std::optional<Error>& last_error() {
    thread_local std::optional<Error> error;
    return error;
  }
  static void report(const std::string& call, const std::string& key, const Error& error) {
    last_error() = error;
    const std::string cause = " failed: " + std::string(error.message());
    // The log rejects a key that is binary or too long.
    if (tenure_log_warn(bytes(call + "(" + key + ")" + cause), nullptr) != TENURE_OK)
      tenure_log_warn(bytes(call + cause), nullptr);
  }

  Session session_;
  std::string node_id_;
  std::mutex mutex_;
  std::map<std::string, ThreadGrants> grants_;
  std::map<std::string, ThreadGrant> kept_;
  size_t kept_after_sweep_ = 0;
};

}  // namespace detail

/// A DistributedLock within one process, for tests and standalone databases. Locks that share a
/// domain exclude each other.
class InProcessLock final : public detail::SessionLock {
 public:
  /// Opens a new domain, which is an in-memory node.
  static Result<std::shared_ptr<Node>> domain() {
    auto node = Node::open();
    if (!node) return node.error();
    return std::make_shared<Node>(std::move(*node));
  }

  static Result<std::unique_ptr<InProcessLock>> open(std::shared_ptr<Node> domain,
                                                     std::string node_id) {
    auto session = domain->open_session(node_id, session_ttl);
    if (!session) return session.error();
    return std::unique_ptr<InProcessLock>(
        new InProcessLock(std::move(domain), std::move(*session), std::move(node_id)));
  }

 private:
  InProcessLock(std::shared_ptr<Node> domain, Session session, std::string node_id)
      : SessionLock(std::move(session), std::move(node_id)), domain_(std::move(domain)) {}

  std::shared_ptr<Node> domain_;
};

/// A cluster-wide DistributedLock, on a member or a client.
///
///     auto node = tenure::connect("db1:7000,db2:7000").value();
///     auto lock = tenure::ClusterLock::open(node, "db7").value();
///     auto service = std::make_shared<tenure::DistributedLockService>(std::move(lock));
///     orchestrator.set_distributed_lock(service).value();
///
/// If a caller of tryAcquire() crashes or is partitioned, nobody else can acquire the lock until
/// its TTL expires. release() and the destructor free the lock without waiting for the TTL, unless
/// the cluster has no quorum until the node closes. A lock that Tenure's Orchestrator holds for a
/// job expires with that job's lease.
class ClusterLock final : public detail::SessionLock {
 public:
  /// Whether open() accepts an in-memory node, whose locks exclude no other process.
  enum class InMemory { Reject, Allow };

  /// @param node Must outlive the lock.
  /// @param name The holder ID that others see. Use a different ID in each process.
  /// @param in_memory Unless this is `Allow`, an in-memory node is Status::InvalidArgument.
  static Result<std::unique_ptr<ClusterLock>> open(const Node& node, std::string name,
                                                   InMemory in_memory = InMemory::Reject) {
    const auto engine = node.setting("engine");
    if (!engine) return engine.error();
    if (*engine == "memory" && in_memory == InMemory::Reject) {
      return Error(Status::InvalidArgument,
                   "cannot open a ClusterLock: the node is in memory, so its locks are private to "
                   "this process; use tenure::connect(), or InProcessLock within one process");
    }
    auto session = node.open_session(name, session_ttl);
    if (!session) return session.error();
    return std::unique_ptr<ClusterLock>(new ClusterLock(std::move(*session), std::move(name)));
  }

 private:
  using SessionLock::SessionLock;
};

/// Implements an interface that the host owns, such as ThemisDB's own `IDistributedLock`:
///
///     auto lock = tenure::ClusterLock::open(node, "db7").value();
///     orchestrator.setDistributedLock(
///         std::make_shared<tenure::LockAdapter<IDistributedLock>>(std::move(lock)));
///
/// ThemisDB releases a schedule's lock when the job ends, so a node whose timer fires later would
/// run the tick again. The adapter therefore keeps a released key from other nodes for a minimum
/// time after its acquisition, like ShedLock's `lockAtLeastFor`. Meanwhile this node is the holder,
/// and may acquire the key again. The hold outlasts the adapter and its process, but not the TTL.
///
/// @tparam Interface Declares the first four methods of DistributedLock as virtual.
template <class Interface>
class LockAdapter final : public Interface {
 public:
  /// @param lock Must not be null.
  /// @param min_hold Must exceed the skew between the nodes' timers, and should be less than the
  ///   time between two ticks. With zero, release() frees the key at once.
  explicit LockAdapter(std::shared_ptr<tenure::DistributedLock> lock,
                       milliseconds min_hold = milliseconds(30'000))
      : lock_(std::move(lock)), min_hold_(min_hold) {}

  bool tryAcquire(const std::string& key, int64_t ttl_ms) override {
    return lock_->tryAcquireAtLeast(key, ttl_ms, min_hold_);
  }
  void release(const std::string& key) override { lock_->release(key); }
  std::string getHolderNodeId(const std::string& key) const override {
    return lock_->getHolderNodeId(key);
  }
  std::string nodeId() const override { return lock_->nodeId(); }

 private:
  std::shared_ptr<tenure::DistributedLock> lock_;
  milliseconds min_hold_;
};

}  // namespace tenure

#endif  // TENURE_DISTRIBUTED_LOCK_HPP
