/// @file
/// The routed write path: RouteRef, RoutePermit, and the constructors of GroupScope that take
/// shards. The rules of tenure/group_permit.hpp apply.
///
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_ROUTE_HPP
#define TENURE_ROUTE_HPP

#include "group_permit.hpp"
#include "route.h"

namespace tenure {

/// Permission for one write to shards of one group. A cutover waits until the permit has ended.
class RoutePermit : public GroupPermit {
 public:
  /// Extends the permit to another shard of the same group. Returns DenialReason::None on success.
  /// See tenure_route_extend().
  DenialReason extend(uint32_t shard) const noexcept {
    if (!*this) return reason();
    const tenure_route_permit permit{raw_, routes_, shard_};
    return static_cast<DenialReason>(tenure_route_extend(&permit, shard));
  }

 private:
  friend class RouteRef;
  RoutePermit(const tenure_routes* routes, uint32_t shard) noexcept
      : GroupPermit(routes, shard), routes_(routes), shard_(shard) {}
  const tenure_routes* routes_;
  uint32_t shard_;
};

namespace detail {

// A null RouteRef points to a table without shards, so that the write path needs no null check.
inline constexpr tenure_routes null_routes{};

}  // namespace detail

/// A copyable reference to a node's routing table, from Shards::routes(). It never dangles: after
/// Shards::close(), the reference rejects all writes. A null reference also rejects all writes.
class RouteRef {
 public:
  /// @param table A table from tenure_shards_routes(), or null.
  explicit RouteRef(const tenure_routes* table) noexcept
      : table_(table != nullptr ? table : &detail::null_routes) {}
  /// Creates a null reference.
  constexpr RouteRef() noexcept : table_(&detail::null_routes) {}

  /// Requests a permit for a client write to a shard.
  RoutePermit enter(uint32_t shard) const noexcept { return RoutePermit(table_, shard); }
  /// Tests whether this node may serve a read as the shard's primary. See tenure_route_check().
  DenialReason check(uint32_t shard, uint64_t* stamp) const noexcept {
    return static_cast<DenialReason>(tenure_route_check(table_, shard, stamp));
  }
  /// Returns the table, for the functions of tenure/route.h. The result is never null.
  const tenure_routes* table() const noexcept { return table_; }

 private:
  const tenure_routes* table_;
};

inline GroupPermit::GroupPermit(const tenure_routes* routes, uint32_t shard) noexcept
    : reason_(tenure_route_enter_group(routes, shard, &raw_)) {}

inline GroupScope::GroupScope(RouteRef routes, uint32_t shard) noexcept
    : GroupScope(routes.table(), shard, nullptr, 1) {}

inline GroupScope::GroupScope(RouteRef routes, const uint32_t* shards, size_t count) noexcept
    : GroupScope(routes.table(), count != 0 ? shards[0] : 0, shards, count) {}

inline GroupScope::GroupScope(const tenure_routes* routes, uint32_t first, const uint32_t* shards,
                              size_t count) noexcept
    : outer_(count != 0 && top_ != nullptr ? find_routed(routes, first) : nullptr),
      own_(count == 0 || outer_ != nullptr ? GroupPermit() : GroupPermit(routes, first)),
      is_empty_(count == 0),
      routed_{routes, shards, count, first} {
  if (count == 0) return;
  for (size_t i = 1; i < count && *this; i++) {
    if (outer_ != nullptr && find_named(routes, shards[i]) == outer_) continue;
    const int reason = tenure_route_extend_group(routes, shards[i], &permit().raw_);
    if (reason == TENURE_REASON_NONE) continue;
    // Reject only this scope. An enclosing scope keeps its permit.
    own_.release();
    own_.reason_ = reason;
    own_.raw_.epoch = 0;
    outer_ = nullptr;
  }
  if (own_) cell_ = own_.cell();
  open();
}

inline GroupScope* GroupScope::find_named(const tenure_routes* routes, uint32_t shard) noexcept {
  for (GroupScope* scope = top_; scope != nullptr; scope = scope->below_) {
    const Routed& routed = scope->routed_;
    if (routed.routes != routes) continue;
    bool matches = !*scope || routed.first == shard;
    for (size_t i = 1; i < routed.count && !matches; i++) matches = routed.shards[i] == shard;
    if (matches) return scope->outer_ != nullptr ? scope->outer_ : scope;
  }
  return nullptr;
}

inline GroupScope* GroupScope::find_routed(const tenure_routes* routes, uint32_t shard) noexcept {
  // A shard that an enclosing scope has named stays writable even after a cutover has paused new
  // writes to it, because that cutover waits for the scope's permit. Any other shard must be open
  // now, because its cutover might not wait for this permit.
  if (GroupScope* const named = find_named(routes, shard)) return named;
  int reason = TENURE_REASON_NONE;
  const uint64_t word = tenure_route_word(routes, shard, &reason);
  return word != 0 ? find(GroupGate(tenure_route_gate(routes, word))) : nullptr;
}

}  // namespace tenure

#endif  // TENURE_ROUTE_HPP
