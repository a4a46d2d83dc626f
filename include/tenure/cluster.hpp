/// @file
/// Cluster administration.
///
/// @warning Experimental: this API may change in any release.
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
    return detail::get_list<std::vector<Member>, tenure_member>(convert, tenure_node_members,
                                                                node_);
  }
  /// Transfers Raft leadership to a voter; by default the one with the longest log.
  Result<void> transfer_leader(std::string_view to = {}) const {
    return detail::call(tenure_node_transfer_leader, node_, to);
  }
  /// Raises `max_locks`, `max_sessions` or `max_waiters_per_key`, on all members.
  Result<void> raise_limit(std::string_view setting, uint64_t value) const {
    return detail::call(tenure_node_raise_limit, node_, setting, value);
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
  /// Handles an HTTP request and returns the complete response. See tenure_node_ops().
  Result<std::string> ops(std::string_view method, std::string_view target,
                          std::string_view headers = {}) const {
    return detail::get_text(tenure_node_ops, node_, method, target, headers);
  }

 private:
  tenure_node node_;
};

}  // namespace tenure

#endif  // TENURE_CLUSTER_HPP
