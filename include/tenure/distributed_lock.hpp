/// @file
/// The lock interface of the ThemisDB database, and two implementations of that interface.
#ifndef TENURE_DISTRIBUTED_LOCK_HPP
#define TENURE_DISTRIBUTED_LOCK_HPP

#include <map>
#include <mutex>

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
};

namespace detail {

// Implements the interface on a session. Fencing tokens keep a late release from freeing another
// holder's lock.
class SessionLock : public DistributedLock {
 public:
  /// Acquires the lock and never renews it. Returns false if the lock is held, if the TTL is not
  /// between 100 ms and 24 h, or if the outcome is unknown, for example without a quorum.
  bool tryAcquire(const std::string& key, int64_t ttl_ms) override {
    LockOptions options;
    options.ttl = milliseconds(ttl_ms);
    options.manual = true;
    auto grant = session_.try_acquire(key, options);
    if (!grant) return false;
    const std::lock_guard<std::mutex> lock(mutex_);
    tokens_[key] = grant->detach();
    return true;
  }

  void release(const std::string& key) override {
    std::unique_lock<std::mutex> lock(mutex_);
    const auto entry = tokens_.extract(key);
    lock.unlock();
    if (!entry) return;
    const auto released = session_.release(key, entry.mapped());
    // NotHolder means that the lock has expired. After other errors, retry in the background.
    if (!released && released.error().status() != Status::NotHolder)
      tenure_session_release_later(session_.get(), bytes(key), entry.mapped());
  }

  /// Returns the holder, or an empty string if the lock is free or the query fails.
  std::string getHolderNodeId(const std::string& key) const override {
    const auto holder = session_.holder(key);
    return holder.has_value() && *holder ? (*holder)->node : std::string();
  }

  std::string nodeId() const override { return node_id_; }

 protected:
  SessionLock(Session session, std::string node_id)
      : session_(std::move(session)), node_id_(std::move(node_id)) {}
  // The session's TTL is the maximum lock TTL (24 h). A lock is lost when its session expires, so a
  // shorter session TTL could end a lock early.
  static constexpr milliseconds session_ttl{86'400'000};

 private:
  Session session_;
  std::string node_id_;
  std::mutex mutex_;
  std::map<std::string, uint64_t> tokens_;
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
///     orchestrator.setDistributedLock(tenure::ClusterLock::open(node, "db7").value()).value();
///
/// If the holder crashes or is partitioned, nobody else can acquire the lock until its TTL expires.
/// release() and the destructor free the lock without waiting for the TTL.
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

}  // namespace tenure

#endif  // TENURE_DISTRIBUTED_LOCK_HPP
