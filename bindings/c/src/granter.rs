//! Granters, which a controller uses to issue leases to the gates of other nodes.

use std::time::Duration;

use tenure::base::key::KEY_MAX;
use tenure::node::Granter;

use crate::args::{OutParameter, bytes, ms_up, text, timeout};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::gate::tenure_heartbeat;
use crate::guard::{guard_blocking, guard_clone, guard_on, guard_or};
use crate::log::check_may_block;
use crate::node::{NodeObject, tenure_node};
use crate::owned::OwnedOut;
use crate::session::key_from_c;
use crate::table;
use crate::table::HandleObject;

const NAME_MAX: usize = 256;

#[derive(Clone)]
struct GranterObject(Granter);

impl HandleObject for GranterObject {
    const TYPE: u8 = 22;
    const NAME: &'static str = "granter";
    fn poison(&self, reason: &str) {
        self.0.poison_node(reason);
    }
}

/// A granter.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_granter {
    /// Opaque.
    pub id: u64,
}

/// A heartbeat and the node to send it to.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_lease_grant {
    /// Name of the lease holder.
    pub holder: tenure_bytes,
    /// Heartbeat for the holder's tenure_gate_heartbeat().
    pub heartbeat: tenure_heartbeat,
}

/// A lease that a granter has issued.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_issued_lease {
    /// Lease key.
    pub key: tenure_bytes,
    /// Name of the holder.
    pub holder: tenure_bytes,
    /// Epoch of the lease.
    pub epoch: u64,
    /// Maximum time for which the holder's gate may still admit writes under this lease.
    pub remaining_ms: u64,
    /// Term of the granter that issued the lease: the fencing token of that granter's lock, not a
    /// Raft term.
    pub term: u64,
    /// Whether the holder has confirmed that it has stepped down.
    pub acknowledged: bool,
}

/// Makes this node the granter. Acquires the granter's lock, which the library renews until
/// tenure_granter_resign(). After the lock is lost, calls on this granter fail with
/// #TENURE_ERR_FENCED. The leases that this granter issued remain valid, so the next granter must
/// wait for each lease to end before reassigning that lease.
///
/// @param node Node handle.
/// @param lock Key of the granter's lock, 1 to 1024 bytes.
/// @param ttl_ms TTL in ms, 100 to 172800000.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_granter Receives the handle. Free it with tenure_granter_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT if the lock was not acquired in time; #TENURE_ERR_BUSY if the lock
///   is held and `timeout_ms` is 0. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_open(
    node: tenure_node,
    lock: tenure_bytes,
    ttl_ms: u64,
    timeout_ms: u64,
    out_granter: *mut tenure_granter,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_granter, "out_granter")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let lock = unsafe { key_from_c(lock)? };
        let object = GranterObject(n.node.granter(
            lock,
            Duration::from_millis(ttl_ms),
            timeout(timeout_ms),
        )?);
        let id = table::insert(object.clone()).inspect_err(|_| object.0.resign_later())?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_granter { id }) };
        Ok(())
    })
}

/// Returns the granter's term, which is the fencing token of its lock.
///
/// @param granter Granter handle.
/// @param out_term Receives the term.
/// @param out_is_leader Receives whether the granter still holds its lock, according to this node's
///   clock. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_term(
    granter: tenure_granter,
    out_term: *mut u64,
    out_is_leader: *mut bool,
    err: ErrorOut,
) -> i32 {
    guard_on(granter.id, err, |g: &GranterObject| {
        let term = OutParameter::required(out_term, "out_term")?;
        let is_leader = OutParameter::optional(out_is_leader, "out_is_leader")?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            term.set(g.0.term().0);
            is_leader.set(g.0.is_leader());
        }
        Ok(())
    })
}

/// Assigns a lease to a holder under a new epoch. The holder may admit writes only after it has
/// received its first heartbeat from tenure_granter_heartbeat().
///
/// @param granter Granter handle.
/// @param key Lease key, 1 to 1024 bytes.
/// @param holder Node name: 1 to 64 printable ASCII characters.
/// @param epoch New epoch, higher than the lease's previous epoch; or 0 to use the previous epoch
///   plus one.
/// @param out_epoch Receives the new epoch.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TOO_EARLY while the previous holder may still admit writes, with the maximum
///   wait in `err->retry_after_ms` and that holder's epoch in `err->token`; #TENURE_ERR_FENCED if
///   the granter has lost its lock. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_promote(
    granter: tenure_granter,
    key: tenure_bytes,
    holder: tenure_bytes,
    epoch: u64,
    out_epoch: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(granter.id, err, |g: GranterObject| {
        let out = OutParameter::required(out_epoch, "out_epoch")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let (key, holder) = unsafe { (key_from_c(key)?, text(holder, "holder", NAME_MAX)?) };
        let epoch = g.0.promote(key, holder, (epoch != 0).then_some(epoch))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(epoch) };
        Ok(())
    })
}

/// Records that the holder may admit writes for another TTL, and returns the heartbeat to send to
/// the holder.
///
/// @param granter Granter handle.
/// @param key Lease key.
/// @param ttl_ms Lease TTL in ms, 100 to 172800000. The TTL counts from the time at which the
///   holder issued the nonce.
/// @param nonce A value that the holder's gate issued and that the heartbeat echoes. The holder
///   gets it from tenure_gate_next_nonce(), or from the gate's reply to the previous heartbeat.
///   Pass 0 if the holder has a #tenure_heartbeat_receiver. Then call this only after the holder's
///   previous reply, and send the epoch minus 1 as the version.
/// @param out_grant Receives the result. Free it with tenure_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND if the lease was never assigned; #TENURE_ERR_NOT_HOLDER if its
///   holder has stepped down; #TENURE_ERR_FENCED if the granter has lost its lock. Otherwise
///   #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_heartbeat(
    granter: tenure_granter,
    key: tenure_bytes,
    ttl_ms: u64,
    nonce: u64,
    out_grant: *mut *mut tenure_lease_grant,
    err: ErrorOut,
) -> i32 {
    guard_blocking(granter.id, err, |g: GranterObject| {
        let out = OwnedOut::object(out_grant, "out_grant")?;
        // SAFETY: guaranteed by the caller.
        let key = unsafe { key_from_c(key)? };
        let echoed = (nonce != 0).then_some(nonce);
        let grant = g.0.heartbeat(key, Duration::from_millis(ttl_ms), echoed)?;
        let heartbeat = tenure_heartbeat {
            struct_size: size_of::<tenure_heartbeat>() as u32,
            flags: 0,
            epoch: grant.epoch,
            ttl_ms,
            nonce,
            reserved: [0; 4],
        };
        // SAFETY: guaranteed by the caller.
        unsafe {
            out.put([grant.holder], |arena, holder| tenure_lease_grant {
                holder: arena.bytes(holder),
                heartbeat,
            })
        }
    })
}

/// Records that the holder has stepped down, for example after tenure_gate_drain(). The lease can
/// then be reassigned immediately.
///
/// @param granter Granter handle.
/// @param key Lease key.
/// @param epoch The epoch that has ended.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if `epoch` is not the lease's current epoch, which is returned in
///   `err->token`; #TENURE_ERR_FENCED if the granter has lost its lock. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_acknowledge(
    granter: tenure_granter,
    key: tenure_bytes,
    epoch: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(granter.id, err, |g: GranterObject| {
        // SAFETY: guaranteed by the caller.
        g.0.acknowledge(unsafe { key_from_c(key)? }, epoch)
    })
}

/// Releases the granter's lock, so that another node can take over immediately. Issued leases
/// remain valid, and the next granter must honor them.
///
/// @param granter Granter handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_HOLDER if the lock was already lost. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_granter_resign(granter: tenure_granter, err: ErrorOut) -> i32 {
    guard_blocking(granter.id, err, |g: GranterObject| g.0.resign())
}

/// Frees the handle, and releases the granter's lock in the background.
///
/// @param granter Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_granter_free(granter: tenure_granter) {
    guard_or((), || {
        if let Ok(object) = table::pin::<GranterObject>(granter.id).map(|g| g.clone()) {
            object.0.resign_later();
        }
        table::remove::<GranterObject>(granter.id);
    });
}

/// Lists all leases that granters have issued, sorted by key.
///
/// @param node Node handle.
/// @param prefix Key prefix, at most 1024 bytes. Empty matches every key.
/// @param out_leases Receives the array, or NULL if it is empty. Free it with tenure_free().
/// @param out_count Receives the number of elements.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_issued_leases(
    node: tenure_node,
    prefix: tenure_bytes,
    out_leases: *mut *mut *const tenure_issued_lease,
    out_count: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(node.id, err, |n: NodeObject| {
        let out = OwnedOut::list(out_leases, "out_leases", out_count)?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            out.put_structs(
                n.node.issued_leases(bytes(prefix, "prefix", KEY_MAX)?, usize::MAX)?,
                |arena, lease| tenure_issued_lease {
                    key: arena.bytes(lease.key.as_bytes()),
                    holder: arena.bytes(lease.holder),
                    epoch: lease.epoch,
                    remaining_ms: ms_up(lease.remaining),
                    term: lease.term.0,
                    acknowledged: lease.acknowledged,
                },
            )
        }
    })
}
