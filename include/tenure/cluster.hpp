/// @file
/// Cluster administration.
#ifndef TENURE_CLUSTER_HPP
#define TENURE_CLUSTER_HPP

#include "cluster.h"
#include "node.hpp"

namespace tenure {

/// See #tenure_member.
struct Member {
  std::string name, address;
  bool voter, leader;
  std::optional<uint64_t> log_end;
  MemberHealth health;
};

/// See #tenure_peer.
struct Peer {
  std::string node, address;
  PeerState state;
  uint64_t incarnation;
  milliseconds since;
  bool breaker_open;
};

/// See #tenure_peer_change. The string view is valid only during the callback.
struct PeerChange {
  PeerState old, current;
  uint64_t incarnation;
  std::string_view node;
};

/// An operator's SQL session. It remembers the parameters that `SET` has changed.
class Statements {
 public:
  /// Takes ownership of a handle.
  explicit Statements(tenure_statements handle) noexcept : handle_(handle) {}
  /// Executes a statement such as `SHOW LOCKS`, and returns JSON for display.
  Result<std::string> execute(std::string_view statement) {
    return detail::get_text(tenure_statements_execute, get(), statement);
  }
  tenure_statements get() const noexcept { return handle_.get(); }

 private:
  detail::Handle<tenure_statements, tenure_statements_free> handle_;
};

/// The administrative calls of a node, as in `tenure::Admin(node).members()`. It does not own the
/// node.
class Admin {
 public:
  explicit Admin(const Node& node) noexcept : node_(node.get()) {}

  Result<std::vector<Member>> members() const {
    const auto convert = [](const tenure_member& m) {
      const auto health = static_cast<MemberHealth>(m.health);
      Member member{detail::copy(m.name), detail::copy(m.address), m.voter, m.leader, {}, health};
      if (m.log_end != UINT64_MAX) member.log_end = m.log_end;
      return member;
    };
    return detail::get_list<std::vector<Member>, tenure_member>(
        convert, tenure_node_members, node_);
  }
  /// Transfers Raft leadership to a voter; by default the one with the longest log.
  Result<void> transfer_leader(std::string_view to = {}) const {
    return detail::call(tenure_node_transfer_leader, node_, to);
  }
  /// Removes a member permanently. With `force`, the member is removed even if the cluster may then
  /// lose its quorum.
  Result<void> remove_member(std::string_view name, bool force = false) const {
    const uint32_t flags = force ? TENURE_REMOVE_FORCE : 0;
    return detail::call(tenure_node_remove_member, node_, name, flags);
  }
  /// Creates a single-use token for a new node's `join_token` setting.
  Result<std::string> join_token_create(std::string_view node_id, milliseconds ttl) const {
    return detail::get_text(tenure_node_join_token_create, node_, node_id, ttl);
  }
  Result<std::string> acl() const { return detail::get_text(tenure_node_acl, node_); }
  Result<void> set_acl(std::string_view acl) const {
    return detail::call(tenure_node_set_acl, node_, acl);
  }
  /// Reports each client's sessions and locks as JSON.
  Result<std::string> client_usage() const {
    return detail::get_text(tenure_node_client_usage, node_);
  }
  /// Reports the gate leases, with their holders and candidates, as JSON.
  Result<std::string> gate_leases() const {
    return detail::get_text(tenure_node_gate_leases, node_);
  }
  /// Transfers a gate's lease to the node `to`, or to the next candidate if `to` is empty. `gate`
  /// is a lease key or a gate name. Returns the new epoch.
  Result<uint64_t> switchover(std::string_view gate, std::string_view to,
                              milliseconds timeout) const {
    uint64_t epoch = 0;
    const auto done =
        detail::call(tenure_node_switchover, node_, gate, to, timeout, &epoch, nullptr);
    if (!done) return done.error();
    return epoch;
  }
  /// Handles an HTTP request and returns the complete response. See tenure_node_ops().
  Result<std::string> ops(std::string_view method, std::string_view target,
                          std::string_view headers = {}) const {
    return detail::get_text(tenure_node_ops, node_, method, target, headers);
  }
  /// Opens a SQL session.
  Result<Statements> statements() const {
    return detail::get<Statements, tenure_statements>(tenure_statements_open, node_);
  }
  /// Executes one statement in a new SQL session.
  Result<std::string> execute(std::string_view statement) const {
    auto session = statements();
    if (!session) return session.error();
    return session->execute(statement);
  }
  /// Lists the gossip peers.
  Result<std::vector<Peer>> peers() const {
    const auto convert = [](const tenure_peer& p) {
      return Peer{detail::copy(p.node), detail::copy(p.address), static_cast<PeerState>(p.state),
                  p.incarnation, detail::from_ms(p.since_ms), p.breaker_open};
    };
    return detail::get_list<std::vector<Peer>, tenure_peer>(convert, tenure_node_peers, node_);
  }
  /// Calls `f(const PeerChange&)` with each peer's current state, and then with each change.
  template <class F>
  Result<Subscription> watch_peers(F f) const {
    const tenure_peer_fn deliver = [](void* user, const tenure_peer_change* c) {
      detail::Listener<F>::invoke(
          user, PeerChange{static_cast<PeerState>(c->old), static_cast<PeerState>(c->current),
                           c->incarnation, detail::view(c->node)});
    };
    return Subscription::open(std::move(f), tenure_node_unwatch, tenure_node_watch_peers, node_,
                              deliver);
  }
  /// Changes the keys that protect gossip traffic, and returns the ID of the affected key. `key` is
  /// the ID of the key to use or remove, and 0 for other actions.
  Result<uint32_t> gossip_key(GossipKey action, uint32_t key = 0) const {
    return detail::get<uint32_t>(tenure_node_gossip_key, node_, static_cast<int32_t>(action), key);
  }

 private:
  tenure_node node_;
};

}  // namespace tenure

#endif  // TENURE_CLUSTER_HPP
