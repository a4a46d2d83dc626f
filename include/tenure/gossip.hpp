/// @file
/// Gossip peers and gossip keys.
///
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_GOSSIP_HPP
#define TENURE_GOSSIP_HPP

#include "gossip.h"
#include "node.hpp"

namespace tenure {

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

/// The gossip calls of a node, as in `tenure::Gossip(node).peers()`. It does not own the node.
class Gossip {
 public:
  explicit Gossip(const Node& node) noexcept : node_(node.get()) {}

  /// Lists the gossip peers.
  Result<std::vector<Peer>> peers() const {
    const auto convert = [](const tenure_peer& p) {
      return Peer{
          detail::copy(p.node), detail::copy(p.address),     static_cast<PeerState>(p.state),
          p.incarnation,        detail::from_ms(p.since_ms), p.breaker_open};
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

#endif  // TENURE_GOSSIP_HPP
