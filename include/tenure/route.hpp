/// @file
/// The routed write path. The rules of tenure/permit.hpp apply.
///
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_ROUTE_HPP
#define TENURE_ROUTE_HPP

#include "permit.hpp"
#include "route.h"

namespace tenure {

/// A copyable reference to a node's routing table, from Shards::routes(). It never dangles: after
/// Shards::close(), the reference rejects all writes. A null reference also rejects all writes.
class RouteRef {
 public:
  /// @param table A table from tenure_shards_routes(), or null.
  explicit constexpr RouteRef(const tenure_routes* table) noexcept : table_(table) {}
  /// Creates a null reference.
  constexpr RouteRef() noexcept : table_(nullptr) {}

  /// Requests a permit for a client write to a shard. A cutover waits until the permit has ended.
  Permit enter(uint32_t shard) const noexcept {
    return Permit(std::in_place,
                  [&](tenure_permit* out) { return tenure_route_enter(table_, shard, out); });
  }
  /// Extends a permit to another shard of the same group. Returns DenialReason::None on success.
  /// Name all shards of a request before its first write, so that no cutover interrupts it. See
  /// tenure_route_extend().
  [[nodiscard]] DenialReason extend(uint32_t shard, Permit& permit) const noexcept {
    if (!permit) return permit.reason();
    return static_cast<DenialReason>(tenure_route_extend(table_, shard, &permit.raw_));
  }
  /// Tests whether this node may serve a read as the shard's primary. See tenure_route_check().
  DenialReason check(uint32_t shard, uint64_t* stamp) const noexcept {
    return static_cast<DenialReason>(tenure_route_check(table_, shard, stamp));
  }
  /// Returns the table, for the functions of tenure/route.h.
  const tenure_routes* table() const noexcept { return table_; }

 private:
  const tenure_routes* table_;
};

}  // namespace tenure

#endif  // TENURE_ROUTE_HPP
