// The server's Tenure node, its role, and the gate that a controller's heartbeats keep open. A
// server in a group has no such gate, and takes its write permits from the group (group.hpp).
#pragma once

#include <atomic>
#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <tenure.hpp>
#include <tenure/shards.hpp>
#include <utility>
#include <vector>

namespace kvgate {

// Returns whether the library's result is a success. If not, copies its message to `error`.
template <class Result>
bool succeeded(const Result& result, std::string& error) {
  if (!result.has_value()) error = result.error().message();
  return result.has_value();
}

// Origin of a write, which determines the admission rule.
enum class WriteClass {
  kClient,       // on behalf of a client: needs the lease
  kDeferrable,   // internal and retryable: needs the lease; a rejection is not counted
  kReplication,  // a batch from the primary: needs the replica role
};

enum class Role { kPrimary, kReplica };

// Settings of the gate and of the library's node.
struct GateSettings {
  std::string mode;      // block-write, log-only or disabled
  std::string data_dir;  // where the highest epoch is kept across restarts
  // Settings of the library's node, by name. With node_id, listen, peers and so on the node becomes
  // a member of a Tenure cluster.
  std::vector<std::pair<std::string, std::string>> node;
  bool in_group = false;  // Tenure elects the primary, so there is no controller
};

// A controller's heartbeat. See docs/reference/heartbeats.md.
struct HeartbeatRequest {
  std::string primary;
  uint64_t version = 0;  // the epoch minus 1
  std::chrono::milliseconds ttl{};
  std::optional<uint64_t> nonce;
};

// A write permit, or the reason why it was denied. Destroying it before finish() releases the
// permit without a verdict.
class Admission {
 public:
  explicit Admission(const char* rejection) : rejection_(rejection) {}
  // A gate that does not block writes must not fence them either, so they get no epoch.
  explicit Admission(tenure::Permit permit, bool is_stamped = true)
      : permit_(std::move(permit)), is_stamped_(is_stamped) {}

  explicit operator bool() const { return bool(permit_); }
  // Reason for the rejection, in one word.
  const char* reason() const { return rejection_ != nullptr ? rejection_ : permit_.reason_name(); }
  bool is_stamped() const { return is_stamped_; }
  // Epoch to store with the write, or 0.
  uint64_t epoch() const { return is_stamped_ ? permit_.epoch() : 0; }
  tenure::Permit& permit() { return permit_; }

 private:
  tenure::Permit permit_;
  const char* rejection_ = nullptr;
  bool is_stamped_ = false;
};

// The gate, the lease and the role of one server.
class Gatekeeper {
 public:
  // Opens the Tenure node and its gate, which starts closed. This starts threads, so call it after
  // daemonizing.
  bool open(const GateSettings& settings, std::string& error);
  void close();

  // Requests a write permit. Thread-safe and lock-free, because every write calls it.
  Admission enter(WriteClass write_class);

  // Returns whether a read may be served: always on a replica, and on a primary only while it holds
  // the lease. Check both before and after the read.
  bool may_read() const;
  // Takes a client permit without writing, to find out why writes are rejected.
  tenure::Permit probe() const { return gate_->enter(); }
  // Returns the gate's epoch, or nullopt if the gate is closed or not in block-write mode.
  std::optional<uint64_t> open_epoch() const;

  // Renews the lease with a heartbeat that names this server. `receiver` belongs to the heartbeat's
  // connection, and is empty at first. Never waits for a write. Call it on the thread that calls
  // set_role(), so that no lease is granted in the middle of a change of role.
  tenure::Result<void> renew(const HeartbeatRequest& request,
                             std::optional<tenure::HeartbeatReceiver>& receiver);
  // Returns the nonce for the next heartbeat, or 0 if the gate has been shut down.
  uint64_t issue_nonce();
  // Closes the gate, and invalidates the heartbeats that are on their way.
  bool drop_lease(std::string& error) { return succeeded(gate_->reset(), error); }
  // Highest epoch of any lease so far. Epoch 0 is always stale, so check_epoch() returns that one.
  uint64_t epoch_seen() const { return gate_->check_epoch(0); }

  // Changes the role. A new replica releases the lease, and a new primary's gate stays closed until
  // it is granted one.
  void set_role(Role role);
  Role role() const { return role_.load(std::memory_order_acquire); }

  // Rejects new writes, waits for those in flight, then releases the lease.
  bool drain(std::chrono::milliseconds timeout, std::string& error);
  // Admits writes again after a drain that timed out.
  bool cancel_drain(std::string& error);
  bool set_mode(const std::string& mode, std::string& error);

  // Describes a rejected write to an operator: the reason and the epoch.
  std::string rejection_detail(const char* reason) const;
  // State of the gate, and of the library's node, as lines for INFO.
  std::string describe();
  std::string describe_node();
  const std::string& node_id() const { return node_id_; }
  tenure::Node& node() { return *node_; }

 private:
  std::optional<tenure::Node> node_;
  std::optional<tenure::Gate> gate_;  // empty in a group
  std::string node_id_;
  std::atomic<bool> blocks_{false};
  std::atomic<Role> role_{Role::kPrimary};
};

}  // namespace kvgate
