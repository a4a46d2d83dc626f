/// @file
/// The routed write path: RouteRef, RoutePermit, and the constructors of Scope that take shards.
///
/// Like tenure/permit.hpp, this header uses no C++ standard header, and nothing here allocates,
/// throws or blocks.
///
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_ROUTE_HPP
#define TENURE_ROUTE_HPP

#include "permit.hpp"
#include "route.h"

namespace tenure {

/// Permission for one write to shards of one group. A cutover waits until the permit is finished or
/// destroyed. Finish the permit with Shards::finish_at(): finish() does not wait for replicas.
class RoutePermit : public Permit {
 public:
  /// Extends the permit to another shard of the same group. Returns DenialReason::None on success.
  DenialReason extend(uint32_t shard) const noexcept {
    if (!*this) return reason();
    const tenure_route_permit permit{raw_, routes_};
    return static_cast<DenialReason>(tenure_route_extend(&permit, shard));
  }

 private:
  friend class RouteRef;
  RoutePermit(const tenure_routes* routes, uint32_t shard) noexcept
      : Permit(routes, shard), routes_(routes) {}
  const tenure_routes* routes_;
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

inline Permit::Permit(const tenure_routes* routes, uint32_t shard) noexcept
    : reason_(tenure_route_enter_gate(routes, shard, &raw_)) {
  if (!*this) raw_.epoch = 0;
}

inline Scope::Scope(RouteRef routes, uint32_t shard) noexcept
    : Scope(routes.table(), shard, nullptr, 1) {}

inline Scope::Scope(RouteRef routes, const uint32_t* shards, size_t count) noexcept
    : Scope(routes.table(), count != 0 ? shards[0] : 0, shards, count) {}

inline Scope::Scope(const tenure_routes* routes, uint32_t first, const uint32_t* shards,
                    size_t count) noexcept
    : outer_(count != 0 && top_ != nullptr ? find_routed(routes, first) : nullptr),
      cell_(nullptr),
      own_(count == 0          ? GateRef().enter_batch(0)
           : outer_ != nullptr ? Permit()
                               : Permit(routes, first)),
      requires_lease_(true),
      routed_{routes, shards, count, first} {
  if (count == 0) return;
  for (size_t i = 1; i < count && *this; i++) {
    if (outer_ != nullptr && find_routed_by_name(routes, shards[i]) == outer_) continue;
    const tenure_route_permit extended{permit().raw_, routes};
    const int reason = tenure_route_extend(&extended, shards[i]);
    if (reason == TENURE_REASON_NONE) continue;
    // Reject only this scope. An enclosing scope keeps its permit.
    if (own_) tenure_gate_leave(&own_.raw_);
    own_.reason_ = reason;
    own_.raw_.epoch = 0;
    outer_ = nullptr;
  }
  if (own_) cell_ = own_.raw_.cell;
  link();
}

inline Scope* Scope::find_routed_by_name(const tenure_routes* routes, uint32_t shard) noexcept {
  for (Scope* scope = top_; scope != nullptr; scope = scope->below_) {
    const Routed& routed = scope->routed_;
    if (routed.routes != routes) continue;
    bool matches = !*scope || routed.first == shard;
    for (size_t i = 1; i < routed.count && !matches; i++) matches = routed.shards[i] == shard;
    if (matches) return scope->outer_ != nullptr ? scope->outer_ : scope;
  }
  return nullptr;
}

inline Scope* Scope::find_routed(const tenure_routes* routes, uint32_t shard) noexcept {
  // A shard that an enclosing scope has named stays writable even after a cutover has paused new
  // writes to it, because that cutover waits for the scope's permit. Any other shard must be open
  // now, because its cutover might not wait for this permit.
  if (Scope* const named = find_routed_by_name(routes, shard)) return named;
  int reason = TENURE_REASON_NONE;
  const uint64_t word = tenure_route_word(routes, shard, &reason);
  return word != 0 ? find_leased(tenure_route_gate(routes, word)) : nullptr;
}

}  // namespace tenure

#endif  // TENURE_ROUTE_HPP
