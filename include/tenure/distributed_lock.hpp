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
    for (const auto& [key, grants] : grants_)
      tenure_session_release_later(session_.get(), bytes(key), grants.back().token);
  }

  /// Acquires the lock and never renews it. Returns false if the lock is held, and after an error,
  /// such as a TTL outside 100 ms to 48 h or a lack of quorum. See lastError().
  bool tryAcquire(const std::string& key, int64_t ttl_ms) override {
    last_error().reset();
    LockOptions options;
    options.ttl = milliseconds(ttl_ms);
    options.manual = true;
    auto grant = session_.try_acquire(key, options);
    if (!grant) {
      const Status status = grant.error().status();
      if (status != Status::Busy && status != Status::LockDelay)
        report("tryAcquire", key, grant.error());
      return false;
    }
    const std::lock_guard<std::mutex> lock(mutex_);
    auto& grants = grants_[key];
    if (const auto own = find_own(grants); own != grants.end()) grants.erase(own);
    if (grants.size() == grants_per_key) grants.erase(grants.begin());
    grants.push_back({std::this_thread::get_id(), grant->detach()});
    return true;
  }

  /// Releases the calling thread's grant, or the latest grant if the thread has none. A thread
  /// whose grant has expired therefore does not release the lock of its successor.
  void release(const std::string& key) override {
    last_error().reset();
    const auto token = take_token(key);
    if (!token) return;
    const auto released = session_.release(key, *token);
    // NotHolder means that the lock has expired. After other errors, retry in the background.
    if (released || released.error().status() == Status::NotHolder) return;
    report("release", key, released.error());
    tenure_session_release_later(session_.get(), bytes(key), *token);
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
  struct ThreadGrant {
    std::thread::id thread;
    uint64_t token;
  };
  // Oldest first. All but the last have expired.
  using ThreadGrants = std::vector<ThreadGrant>;
  // Bounds the memory of a host that lets its locks expire instead of releasing them.
  static constexpr size_t grants_per_key = 64;

  static ThreadGrants::iterator find_own(ThreadGrants& grants) {
    const auto is_own = [](const ThreadGrant& g) { return g.thread == std::this_thread::get_id(); };
    return std::find_if(grants.begin(), grants.end(), is_own);
  }
  std::optional<uint64_t> take_token(const std::string& key) {
    const std::lock_guard<std::mutex> lock(mutex_);
    const auto entry = grants_.find(key);
    if (entry == grants_.end()) return std::nullopt;
    auto& grants = entry->second;
    auto grant = find_own(grants);
    if (grant == grants.end()) --grant;
    const uint64_t token = grant->token;
    grants.erase(grant);
    if (grants.empty()) grants_.erase(entry);
    return token;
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
/// its TTL expires. release() and the destructor free the lock without waiting for the TTL. A lock
/// that Tenure's Orchestrator holds for a job expires with that job's lease.
class ClusterLock final : public detail::SessionLock {
 public:
  /// @param node Must outlive the lock.
  /// @param name The holder ID that others see. Use a different ID in each process.
  static Result<std::unique_ptr<ClusterLock>> open(const Node& node, std::string name) {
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
/// @tparam Interface Declares the first four methods of DistributedLock as virtual.
template <class Interface>
class LockAdapter final : public Interface {
 public:
  /// @param lock Must not be null.
  explicit LockAdapter(std::shared_ptr<tenure::DistributedLock> lock) : lock_(std::move(lock)) {}

  bool tryAcquire(const std::string& key, int64_t ttl_ms) override {
    return lock_->tryAcquire(key, ttl_ms);
  }
  void release(const std::string& key) override { lock_->release(key); }
  std::string getHolderNodeId(const std::string& key) const override {
    return lock_->getHolderNodeId(key);
  }
  std::string nodeId() const override { return lock_->nodeId(); }

 private:
  std::shared_ptr<tenure::DistributedLock> lock_;
};

}  // namespace tenure

#endif  // TENURE_DISTRIBUTED_LOCK_HPP
