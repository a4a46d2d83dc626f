//! Gossip peers and gossip keys. Nodes detect each other's failures through a gossip protocol. A
//! peer is another node in that protocol, and the keys encrypt the protocol's datagrams.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::c_void;

use tenure::base::{Error, Result};
use tenure::node::{GossipKeyChange, PeerChange, PeerState};

use crate::args::{OutParameter, UserPointer, out_of_range};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::{guard_clone, guard_on};
use crate::log::check_may_block;
use crate::node::{NodeObject, tenure_node};
use crate::owned::OwnedOut;
use crate::{foreign, inject};

/// State of a gossip peer.
#[repr(i32)]
pub enum tenure_peer_state {
    /// No state. This is the value of `old` in the first callback for a peer.
    None = 0,
    /// The peer is healthy.
    Alive = 1,
    /// The peer missed a probe and is suspected to be dead. It can still refute the suspicion by
    /// announcing that it is alive.
    Suspect = 2,
    /// The peer stayed unreachable, or its session expired.
    Dead = 3,
    /// The peer left, or its session was closed.
    Left = 4,
}

/// A state change of a peer. Valid until the callback returns.
#[repr(C)]
pub struct tenure_peer_change {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// The #tenure_peer_state last reported to this callback.
    pub old: i32,
    /// The new #tenure_peer_state.
    pub current: i32,
    /// A counter that increases when the peer restarts or refutes a suspicion.
    pub incarnation: u64,
    /// Node ID.
    pub node: tenure_bytes,
}

/// A gossip peer.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_peer {
    /// Node ID.
    pub node: tenure_bytes,
    /// Gossip address.
    pub address: tenure_bytes,
    /// A counter that increases when the peer restarts or refutes a suspicion.
    pub incarnation: u64,
    /// Time since this node learned the current state.
    pub since_ms: u64,
    /// A #tenure_peer_state.
    pub state: i32,
    /// Whether the circuit breaker is open: the peer is unreachable, so requests to it fail
    /// immediately.
    pub breaker_open: bool,
}

/// Receives peer changes. The rules of #tenure_done_fn apply, except that this callback runs any
/// number of times.
pub type tenure_peer_fn =
    Option<unsafe extern "C-unwind" fn(user: *mut c_void, change: *const tenure_peer_change)>;

/// Action on the keys that encrypt gossip datagrams.
#[repr(i32)]
pub enum tenure_gossip_key {
    /// Adds a new key for decryption.
    Install = 1,
    /// Encrypts with the given key from now on.
    Use = 2,
    /// Removes the given key.
    Remove = 3,
    /// Adds a new key, uses it after a minute, and removes the old keys after a day.
    Rotate = 4,
}

/// Watches the gossip peers. The callback first runs once for each known peer, with its current
/// state. After that, it receives the changes of each peer in order. A slow host may miss
/// intermediate changes, but never the last one. Peer states are only advisory: a peer that is
/// reported dead may still hold locks.
///
/// @param node Node handle.
/// @param on_change The callback.
/// @param user Passed to the callback. Must remain valid until tenure_node_unwatch() or
///   tenure_node_close() returns.
/// @param out_watch Receives the ID for tenure_node_unwatch(). May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the node lacks the setting `gossip_listen`. Otherwise #TENURE_OK
///   or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_watch_peers(
    node: tenure_node,
    on_change: tenure_peer_fn,
    user: *mut c_void,
    out_watch: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = OutParameter::optional(out_watch, "out_watch")?;
        let call = on_change.ok_or_else(|| Error::invalid("on_change", "is NULL"))?;
        let user = UserPointer(user);
        let listener = Box::new(move |change: &PeerChange| {
            inject::callback();
            let converted = tenure_peer_change {
                struct_size: size_of::<tenure_peer_change>() as u32,
                old: state_to_c(change.old) as i32,
                current: state_to_c(Some(change.new)) as i32,
                incarnation: change.incarnation,
                node: tenure_bytes::of(change.name.as_bytes()),
            };
            // SAFETY: the host provides the callback, and the arguments outlive the call.
            foreign::call("peer callback", || unsafe { call(user.get(), &converted) });
        });
        let watch_id = n.add_watch(n.node.watch_peers_with(listener)?);
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(watch_id) };
        Ok(())
    })
}

/// Lists the gossip peers from local state, sorted by name.
///
/// @param node Node handle.
/// @param out_peers Receives the array, or NULL if it is empty. Free it with tenure_free().
/// @param out_count Receives the number of elements.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the node lacks the setting `gossip_listen`. Otherwise #TENURE_OK
///   or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_peers(
    node: tenure_node,
    out_peers: *mut *mut *const tenure_peer,
    out_count: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = OwnedOut::list(out_peers, "out_peers", out_count)?;
        let peers = n.node.peers()?;
        let states = [PeerState::Alive, PeerState::Suspect, PeerState::Dead, PeerState::Left];
        let state = |name| state_to_c(states.into_iter().find(|state| state.as_str() == name));
        // SAFETY: guaranteed by the caller.
        unsafe {
            out.put_structs(peers, |arena, peer| tenure_peer {
                node: arena.bytes(peer.node),
                address: arena.bytes(peer.address),
                incarnation: peer.incarnation,
                since_ms: peer.since_ms,
                state: state(peer.state) as i32,
                breaker_open: peer.breaker == "open",
            })
        }
    })
}

/// Changes the gossip keys. The cluster rotates them automatically, so use this only if a key may
/// have leaked.
///
/// @param node Node handle.
/// @param action A #tenure_gossip_key.
/// @param key ID of the key to use or remove; otherwise 0.
/// @param out_key Receives the ID of the affected key. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown key; #TENURE_ERR_UNSAFE if the key to remove
///   is in use; #TENURE_ERR_LIMIT if there are already 4 keys. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_gossip_key(
    node: tenure_node,
    action: i32,
    key: u32,
    out_key: *mut u32,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::optional(out_key, "out_key")?;
        check_may_block()?;
        let key_id = n.node.gossip_key(key_change(action, key)?)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(key_id) };
        Ok(())
    })
}

fn key_change(action: i32, key: u32) -> Result<GossipKeyChange> {
    const INSTALL: i32 = tenure_gossip_key::Install as i32;
    const USE: i32 = tenure_gossip_key::Use as i32;
    const REMOVE: i32 = tenure_gossip_key::Remove as i32;
    const ROTATE: i32 = tenure_gossip_key::Rotate as i32;
    match (action, key) {
        (INSTALL, 0) => Ok(GossipKeyChange::Install),
        (USE, _) => Ok(GossipKeyChange::Use(key)),
        (REMOVE, _) => Ok(GossipKeyChange::Remove(key)),
        (ROTATE, 0) => Ok(GossipKeyChange::Rotate),
        (INSTALL | ROTATE, _) => Err(Error::invalid("key", "must be 0 for a new key")),
        _ => Err(out_of_range("action", action.into())),
    }
}

fn state_to_c(state: Option<PeerState>) -> tenure_peer_state {
    match state {
        None => tenure_peer_state::None,
        Some(PeerState::Alive) => tenure_peer_state::Alive,
        Some(PeerState::Suspect) => tenure_peer_state::Suspect,
        Some(PeerState::Dead) => tenure_peer_state::Dead,
        Some(PeerState::Left) => tenure_peer_state::Left,
    }
}
