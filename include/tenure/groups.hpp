/// @file
/// The watch on replica groups, and the experimental administration of groups and of their
/// servers. tenure/groups.h describes the rules.
///
///     tenure::GroupOptions options;
///     options.primary = "a";
///     options.settings = {{"mode", "async"}};
///     node.groups().create("db", {"a", "b"}, options).value();
///     node.groups().wait(node.groups().add("db", "c").value(), 60s).value();
#ifndef TENURE_GROUPS_HPP
#define TENURE_GROUPS_HPP

#include "groups.h"
#include "node.hpp"

namespace tenure {

/// The optional fields of a #tenure_group_spec.
struct GroupOptions {
  std::optional<std::string> primary{};  ///< The replica whose data is kept.
  Settings settings{};                   ///< Group settings.
  bool force = false;                    ///< Accepts a `primary` that lacks the best copy.
};

/// See #tenure_location.
struct Location {
  std::string group, node, address;
  uint64_t epoch;
};

/// See #tenure_replica_peer.
struct ReplicaPeer {
  std::string node, address;
  bool in_sync, is_reachable;
};

/// See #tenure_group_change.
struct GroupChange {
  std::string group;
  std::optional<Location> primary;    ///< Empty if the group has no primary.
  std::vector<ReplicaPeer> replicas;  ///< Includes the primary.
  bool is_dropped;
};

namespace detail {

inline Location location_from_c(const tenure_location& l) {
  return {copy(l.group), copy(l.node), copy(l.address), l.epoch};
}

inline ReplicaPeer peer_from_c(const tenure_replica_peer& r) {
  return {copy(r.node), copy(r.address), r.in_sync, r.is_reachable};
}

inline GroupChange change_from_c(const tenure_group_change& c) {
  GroupChange change{copy(c.group), std::nullopt, {}, c.is_dropped};
  if (c.primary != nullptr) change.primary = location_from_c(*c.primary);
  for (size_t i = 0; i < c.replica_count; i++) {
    change.replicas.push_back(peer_from_c(*c.replicas[i]));
  }
  return change;
}

template <class F>
void deliver_group_changes(void* user, const tenure_group_change* const* raw,
                           size_t count) noexcept {
  run_detached([&] {
    std::vector<GroupChange> changes;
    for (size_t i = 0; i < count; i++) changes.push_back(change_from_c(*raw[i]));
    Listener<F>::invoke(user, changes);
  });
}

// The result borrows from `strings`.
inline std::vector<tenure_bytes> strings_to_c(const std::vector<std::string>& strings) {
  std::vector<tenure_bytes> raw;
  for (const auto& string : strings) raw.push_back(bytes(string));
  return raw;
}

inline std::optional<uint64_t> nonzero(uint64_t number) noexcept {
  if (number == 0) return std::nullopt;
  return number;
}

// Calls a C function whose last output is a number, or 0 for none.
template <class F, class... Args>
Result<std::optional<uint64_t>> get_nonzero(F function, const Args&... args) {
  const Result<uint64_t> number = get<uint64_t>(function, args...);
  if (!number) return number.error();
  return nonzero(*number);
}

}  // namespace detail

/// The operations of `tenure group`, from Node::groups(). All of them block, except watch(). This
/// object does not own the node.
///
/// A call that would discard a better copy of the data fails with Status::Unsafe, and its message
/// shows what would be lost. Pass `force` to accept that loss.
class Groups {
 public:
  /// Calls `f(const std::vector<GroupChange>&)` with all groups whose names start with `prefix`,
  /// and then with those that change. See tenure_groups_watch().
  template <class F>
  Result<Subscription> watch(std::string_view prefix, F f) const {
    return Subscription::open(std::move(f), tenure_node_unwatch, tenure_groups_watch, node_, prefix,
                              &detail::deliver_group_changes<F>);
  }

  /// @name Experimental
  /// @warning Experimental: these methods may change in any release.
  /// @{
  /// Creates a group from servers that are running. Does not wait for its first primary.
  Result<void> create(std::string_view name, const std::vector<std::string>& replicas,
                      const GroupOptions& options = {}) const {
    const auto nodes = detail::strings_to_c(replicas);
    const auto pairs = detail::pairs_to_c(options.settings);
    tenure_group_spec spec = TENURE_GROUP_SPEC_INIT;
    spec.flags = flags(options.force);
    spec.name = detail::bytes(name);
    spec.replicas = nodes.data();
    spec.replica_count = nodes.size();
    if (options.primary) spec.primary = detail::bytes(*options.primary);
    spec.settings = pairs.data();
    spec.setting_count = pairs.size();
    return detail::call(tenure_groups_create, node_, &spec);
  }
  /// Changes the given settings of a group.
  Result<void> alter(std::string_view group, const Settings& settings) const {
    const auto pairs = detail::pairs_to_c(settings);
    return detail::call(tenure_groups_alter, node_, group, pairs.data(), pairs.size());
  }
  /// Deletes a group. Shard hosts delete its data; replica hosts keep theirs. A group that has a
  /// primary, or whose primary may be serving on promises, needs `force`. See tenure_groups_drop().
  Result<void> drop(std::string_view group, bool force = false) const {
    return detail::call(tenure_groups_drop, node_, group, flags(force));
  }
  /// Starts adding a replica on `server`, whose data is replaced with the primary's. `replaces` is
  /// removed once the new replica is in sync. Returns the ID of the migration for wait(), or
  /// std::nullopt if the change has already been made.
  Result<std::optional<uint64_t>> add(std::string_view group, std::string_view server,
                                      std::optional<std::string_view> replaces = {},
                                      bool force = false) const {
    return detail::get_nonzero(tenure_groups_add, node_, group, server, replaces, flags(force));
  }
  /// Starts removing the replica on `server`. The result is that of add().
  Result<std::optional<uint64_t>> remove(std::string_view group, std::string_view server) const {
    return detail::get_nonzero(tenure_groups_remove, node_, group, server);
  }
  /// Waits until the migration, if any, has finished. Fails with Status::Cancelled if it was
  /// aborted.
  Result<void> wait(std::optional<uint64_t> migration, milliseconds timeout) const {
    return detail::call(tenure_groups_wait, node_, migration.value_or(0), timeout);
  }
  /// Switches a group over to `to`, or to any in-sync replica. Returns the new primary.
  Result<std::string> switchover(std::string_view group, std::optional<std::string_view> to,
                                 milliseconds timeout, bool force = false) const {
    return detail::get_text(tenure_groups_switchover, node_, group, to, flags(force), timeout);
  }
  /// Deposes a group's primary without its cooperation. Returns the new primary, which is not `to`
  /// if another replica turns out to have a further log. See tenure_groups_failover().
  Result<std::string> failover(std::string_view group, std::optional<std::string_view> to,
                               milliseconds timeout, bool force = false) const {
    return detail::get_text(tenure_groups_failover, node_, group, to, flags(force), timeout);
  }
  /// Suspends a group's automatic failover and repair. See tenure_groups_pause().
  Result<void> pause(std::string_view group) const {
    return detail::call(tenure_groups_pause, node_, group);
  }
  /// Resumes a group's automatic failover and repair.
  Result<void> resume(std::string_view group) const {
    return detail::call(tenure_groups_resume, node_, group);
  }
  /// After a forced recovery, confirms and unfreezes the replication table.
  Result<void> confirm() const { return detail::call(tenure_groups_confirm, node_); }
  /// Ends a blocked election in favor of `server`, or of the furthest running replica, and loses
  /// the writes that it lacks. Returns the new primary.
  Result<std::string> accept_loss(std::string_view group, std::optional<std::string_view> server,
                                  milliseconds timeout, bool force = false) const {
    return detail::get_text(tenure_groups_accept_loss, node_, group, server, flags(force), timeout);
  }
  /// Reports a group's status as JSON.
  Result<std::string> status(std::string_view group) const {
    return detail::get_text(tenure_groups_status, node_, group);
  }
  /// Reports the last `limit` events of a group's history as JSON, oldest first.
  Result<std::string> history(std::string_view group, uint32_t limit = 50) const {
    return detail::get_text(tenure_groups_history, node_, group, limit);
  }
  /// Reports the status of all groups as JSON.
  Result<std::string> list() const { return detail::get_text(tenure_groups_list, node_); }
  /// @}

 private:
  friend class Node;
  explicit Groups(tenure_node node) noexcept : node_(node) {}
  static uint32_t flags(bool force) noexcept { return force ? TENURE_GROUPS_FORCE : 0; }
  tenure_node node_;
};

/// The operations of `tenure server`, from Node::servers(). All of them block. This object does not
/// own the node.
///
/// @warning Experimental: this class may change in any release.
class Servers {
 public:
  /// Starts moving all primary roles off a server, which keeps its replicas.
  Result<void> evacuate(std::string_view server) const {
    return detail::call(tenure_servers_evacuate, node_, server);
  }
  /// Returns an evacuated or decommissioned server to service.
  Result<void> restore(std::string_view server) const {
    return detail::call(tenure_servers_restore, node_, server);
  }
  /// Starts moving all replicas off servers, so that they can be shut down permanently.
  Result<void> decommission(const std::vector<std::string>& servers) const {
    const auto names = detail::strings_to_c(servers);
    return detail::call(tenure_servers_decommission, node_, names.data(), names.size());
  }
  /// Waits until a server's evacuation or decommission is complete.
  Result<void> wait(std::string_view server, milliseconds timeout) const {
    return detail::call(tenure_servers_wait, node_, server, timeout);
  }
  /// Reports the registered servers as JSON.
  Result<std::string> list() const { return detail::get_text(tenure_servers_list, node_); }

 private:
  friend class Node;
  explicit Servers(tenure_node node) noexcept : node_(node) {}
  tenure_node node_;
};

inline Groups Node::groups() const noexcept { return Groups(get()); }
inline Servers Node::servers() const noexcept { return Servers(get()); }

}  // namespace tenure

#endif  // TENURE_GROUPS_HPP
