/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Gossip peers and gossip keys. Nodes detect each other's failures through a gossip protocol. A
 * peer is another node in that protocol, and the keys encrypt the protocol's datagrams.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_GOSSIP_H
#define TENURE_GOSSIP_H

#include "node.h"

/**
 * State of a gossip peer.
 */
enum tenure_peer_state
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * No state. This is the value of `old` in the first callback for a peer.
   */
  TENURE_PEER_STATE_NONE = 0,
  /**
   * The peer is healthy.
   */
  TENURE_PEER_STATE_ALIVE = 1,
  /**
   * The peer missed a probe and is suspected to be dead. It can still refute the suspicion by
   * announcing that it is alive.
   */
  TENURE_PEER_STATE_SUSPECT = 2,
  /**
   * The peer stayed unreachable, or its session expired.
   */
  TENURE_PEER_STATE_DEAD = 3,
  /**
   * The peer left, or its session was closed.
   */
  TENURE_PEER_STATE_LEFT = 4,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_peer_state tenure_peer_state;
#else
typedef int32_t tenure_peer_state;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Action on the keys that encrypt gossip datagrams.
 */
enum tenure_gossip_key
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Adds a new key for decryption.
   */
  TENURE_GOSSIP_KEY_INSTALL = 1,
  /**
   * Encrypts with the given key from now on.
   */
  TENURE_GOSSIP_KEY_USE = 2,
  /**
   * Removes the given key.
   */
  TENURE_GOSSIP_KEY_REMOVE = 3,
  /**
   * Adds a new key, uses it after a minute, and removes the old keys after a day.
   */
  TENURE_GOSSIP_KEY_ROTATE = 4,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_gossip_key tenure_gossip_key;
#else
typedef int32_t tenure_gossip_key;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * A state change of a peer. Valid until the callback returns.
 */
typedef struct tenure_peer_change {
  /**
   * Size of this struct in bytes.
   */
  uint32_t struct_size;
  /**
   * The #tenure_peer_state last reported to this callback.
   */
  int32_t old;
  /**
   * The new #tenure_peer_state.
   */
  int32_t current;
  /**
   * A counter that increases when the peer restarts or refutes a suspicion.
   */
  uint64_t incarnation;
  /**
   * Node ID.
   */
  tenure_bytes node;
} tenure_peer_change;

/**
 * Receives peer changes. The rules of #tenure_done_fn apply, except that this callback runs any
 * number of times.
 */
typedef void (*tenure_peer_fn)(void *user, const struct tenure_peer_change *change);

/**
 * A gossip peer.
 */
typedef struct tenure_peer {
  /**
   * Node ID.
   */
  tenure_bytes node;
  /**
   * Gossip address.
   */
  tenure_bytes address;
  /**
   * A counter that increases when the peer restarts or refutes a suspicion.
   */
  uint64_t incarnation;
  /**
   * Time since this node learned the current state.
   */
  uint64_t since_ms;
  /**
   * A #tenure_peer_state.
   */
  int32_t state;
  /**
   * Whether the circuit breaker is open: the peer is unreachable, so requests to it fail
   * immediately.
   */
  bool breaker_open;
} tenure_peer;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Watches the gossip peers. The callback first runs once for each known peer, with its current
 * state. After that, it receives the changes of each peer in order. A slow host may miss
 * intermediate changes, but never the last one. Peer states are only advisory: a peer that is
 * reported dead may still hold locks.
 *
 * @param node Node handle.
 * @param on_change The callback.
 * @param user Passed to the callback. Must remain valid until tenure_node_unwatch() or
 *   tenure_node_close() returns.
 * @param out_watch Receives the ID for tenure_node_unwatch(). May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the node lacks the setting `gossip_listen`. Otherwise #TENURE_OK
 *   or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_node_watch_peers(tenure_node node,
                                tenure_peer_fn on_change,
                                void *user,
                                uint64_t *out_watch,
                                tenure_error *err);

/**
 * Lists the gossip peers from local state, sorted by name.
 *
 * @param node Node handle.
 * @param out_peers Receives the array, or NULL if it is empty. Free it with tenure_free().
 * @param out_count Receives the number of elements.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the node lacks the setting `gossip_listen`. Otherwise #TENURE_OK
 *   or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_node_peers(tenure_node node,
                          const struct tenure_peer ***out_peers,
                          size_t *out_count,
                          tenure_error *err);

/**
 * Changes the gossip keys. The cluster rotates them automatically, so use this only if a key may
 * have leaked.
 *
 * @param node Node handle.
 * @param action A #tenure_gossip_key.
 * @param key ID of the key to use or remove; otherwise 0.
 * @param out_key Receives the ID of the affected key. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown key; #TENURE_ERR_UNSAFE if the key to remove
 *   is in use; #TENURE_ERR_LIMIT if there are already 4 keys. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_node_gossip_key(tenure_node node,
                               int32_t action,
                               uint32_t key,
                               uint32_t *out_key,
                               tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_GOSSIP_H */
