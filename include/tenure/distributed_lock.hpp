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

  /// Like tryAcquire(), but a release keeps the key from all nodes until `min_hold` after this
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

// Returns how long a tick that starts at `now` must keep its key. A fixed 60 s would not do: each
// tick of a schedule of every minute would start later than the last, until one missed its minute.
inline milliseconds hold_of_tick(std::chrono::system_clock::time_point now) {
  // A node whose clock is behind is still in the tick's minute when ours has ended.
  constexpr std::chrono::seconds clock_skew(15);
  const auto next_minute = std::chrono::floor<std::chrono::minutes>(now) + std::chrono::minutes(1);
  return std::chrono::ceil<milliseconds>(next_minute + clock_skew - now);
}

// A TTL that is not positive is a mistake, and stays one.
inline int64_t round_up_ttl(int64_t ttl_ms, milliseconds minimum) {
  return ttl_ms > 0 ? std::max<int64_t>(ttl_ms, minimum.count()) : ttl_ms;
}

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

  /// Acquires the lock and never renews it. A TTL below 100 ms is rounded up. Returns false if the
  /// lock is held, and after an error, such as a TTL over 48 h or a lack of quorum. See
  /// lastError().
  bool tryAcquire(const std::string& key, int64_t ttl_ms) override {
    return tryAcquireAtLeast(key, ttl_ms, milliseconds::zero());
  }

  bool tryAcquireAtLeast(const std::string& key, int64_t ttl_ms, milliseconds min_hold) override {
    last_error().reset();
    const milliseconds ttl(round_up_ttl(ttl_ms, min_ttl));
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
  static constexpr milliseconds min_ttl{100};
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

  Result<uint64_t> acquire(const std::string& key, milliseconds ttl) {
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
/// its TTL expires. release() and the destructor free the lock without waiting for the TTL. During
/// an outage, the library retries that until this object is destroyed. A lock that Tenure's
/// Orchestrator holds for a job expires with that job's lease.
class ClusterLock final : public detail::SessionLock {
 public:
  /// Whether open() accepts an in-memory node, whose locks exclude no other process.
  enum class InMemory { Reject, Allow };

  /// Also succeeds during an outage, so that the host can start. See lastError().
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
/// ThemisDB starts a job at every poll of the minute that its cron expression matches, and releases
/// the schedule's lock when the job ends. Every later poll, on any node, would run the tick again.
/// The adapter therefore *holds* a released key for a while, like ShedLock's `lockAtLeastFor`.
/// Meanwhile this node is reported as the holder, and no node can acquire the key, not even this
/// one. The hold outlasts the adapter and its process.
///
/// @tparam Interface Declares the first four methods of DistributedLock as virtual.
template <class Interface>
class LockAdapter final : public Interface {
 public:
  /// Holds each key until 15 s after the end of the minute in which it was acquired, by the wall
  /// clock. A TTL that would end sooner is rounded up to that time.
  /// @param lock Must not be null.
  explicit LockAdapter(std::shared_ptr<tenure::DistributedLock> lock) : lock_(std::move(lock)) {}

  /// Holds each key for a fixed time, for a host whose timers fire once for each tick.
  /// @param lock Must not be null.
  /// @param min_hold Counts from the acquisition, and ends with the TTL at the latest. It must
  ///   exceed the skew between the nodes' timers, and be less than the time between two ticks. With
  ///   zero, release() frees the key at once.
  LockAdapter(std::shared_ptr<tenure::DistributedLock> lock, milliseconds min_hold)
      : lock_(std::move(lock)), min_hold_(min_hold) {}

  bool tryAcquire(const std::string& key, int64_t ttl_ms) override {
    if (min_hold_) return lock_->tryAcquireAtLeast(key, ttl_ms, *min_hold_);
    const milliseconds hold = detail::hold_of_tick(std::chrono::system_clock::now());
    return lock_->tryAcquireAtLeast(key, detail::round_up_ttl(ttl_ms, hold), hold);
  }
  void release(const std::string& key) override { lock_->release(key); }
  std::string getHolderNodeId(const std::string& key) const override {
    return lock_->getHolderNodeId(key);
  }
  std::string nodeId() const override { return lock_->nodeId(); }

 private:
  std::shared_ptr<tenure::DistributedLock> lock_;
  std::optional<milliseconds> min_hold_;
};

}  // namespace tenure

#endif  // TENURE_DISTRIBUTED_LOCK_HPP
