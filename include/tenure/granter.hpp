/// @file
/// Granters: components that a controller uses to issue leases to the gates of other nodes.
#ifndef TENURE_GRANTER_HPP
#define TENURE_GRANTER_HPP

#include "granter.h"
#include "node.hpp"

namespace tenure {

/// A heartbeat and the node to send it to. That node passes the heartbeat to Gate::heartbeat().
struct LeaseGrant {
  std::string holder;
  Heartbeat heartbeat;
};

/// See #tenure_issued_lease.
struct IssuedLease {
  std::string key, holder;
  uint64_t epoch, term;
  milliseconds remaining;
  bool acknowledged;
};

/// Issues leases for a controller. A lock ensures that only one granter is active at a time. The
/// destructor releases that lock in the background.
class [[nodiscard]] Granter {
 public:
  /// Acquires the granter's lock.
  static Result<Granter> open(const Node& node, std::string_view lock, milliseconds ttl,
                              milliseconds timeout) {
    return detail::get<Granter, tenure_granter>(tenure_granter_open, node.get(), lock, ttl,
                                                timeout);
  }
  /// Takes ownership of a handle.
  explicit Granter(tenure_granter handle) noexcept : handle_(handle) {}

  /// Returns the fencing token of the granter's lock.
  uint64_t term() const noexcept {
    uint64_t term = 0;
    tenure_granter_term(get(), &term, nullptr, nullptr);
    return term;
  }
  /// Returns whether the granter still holds its lock, according to its local deadline.
  bool is_leader() const noexcept {
    uint64_t term = 0;
    bool held = false;
    return tenure_granter_term(get(), &term, &held, nullptr) == TENURE_OK && held;
  }
  /// Assigns the lease `key` to `holder` under `epoch`, or under the next epoch if `epoch` is 0.
  /// Returns the epoch used. Fails with Status::TooEarly while the previous holder may still admit
  /// writes.
  Result<uint64_t> promote(std::string_view key, std::string_view holder, uint64_t epoch = 0) {
    return detail::get<uint64_t>(tenure_granter_promote, get(), key, holder, epoch);
  }
  /// Records in the ledger that the holder may admit writes for another `ttl`, and returns the
  /// heartbeat to send to the holder. See tenure_granter_heartbeat() for `nonce`.
  Result<LeaseGrant> heartbeat(std::string_view key, milliseconds ttl,
                               std::optional<uint64_t> nonce) {
    detail::Owned<tenure_lease_grant> out;
    const auto done =
        detail::call(tenure_granter_heartbeat, get(), key, ttl, nonce.value_or(0), &out.data);
    if (!done) return done.error();
    return LeaseGrant{detail::copy(out.data->holder), {out.data->heartbeat.epoch, ttl, nonce}};
  }
  /// Records that the holder of `epoch` has stepped down.
  Result<void> acknowledge(std::string_view key, uint64_t epoch) {
    return detail::call(tenure_granter_acknowledge, get(), key, epoch);
  }
  Result<void> resign() { return detail::call(tenure_granter_resign, get()); }
  tenure_granter get() const noexcept { return handle_.get(); }

 private:
  detail::Handle<tenure_granter, tenure_granter_free> handle_;
};

/// Lists all issued leases under a prefix, sorted by key.
inline Result<std::vector<IssuedLease>> issued_leases(const Node& node, std::string_view prefix) {
  const auto convert = [](const tenure_issued_lease& l) {
    return IssuedLease{detail::copy(l.key),
                       detail::copy(l.holder),
                       l.epoch,
                       l.term,
                       detail::from_ms(l.remaining_ms),
                       l.acknowledged};
  };
  return detail::get_list<std::vector<IssuedLease>, tenure_issued_lease>(
      convert, tenure_node_issued_leases, node.get(), prefix);
}

}  // namespace tenure

#endif  // TENURE_GRANTER_HPP
