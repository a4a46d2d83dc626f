//! Write gates: opening, leases, draining and status. The write path is in tenure/permit.h.
//!
//! A gate admits writes only while it holds a valid lease. The lease comes either from a lock
//! (tenure_gate_hold()) or from the heartbeats of a controller, which is your own service that
//! chooses the primary. A heartbeat echoes a nonce that the gate issued, and the lease TTL counts
//! from the time at which the nonce was issued. A delay in delivering a heartbeat therefore cannot
//! make the lease last longer. If the controller sends no nonce, use a #tenure_heartbeat_receiver.
//!
//! A gate without a valid lease is called closed, and reopens with its next lease. In contrast,
//! tenure_gate_close() shuts a gate down permanently.

use std::ffi::c_char;
use std::time::Duration;

use tenure::base::clock::NS_PER_MS;
use tenure::base::{Config, Error, Result};
use tenure::gate::{GateMode, GateStatus, Heartbeat};
use tenure::node::{Gate, METADATA_MAX};

use crate::args::{
    OutParameter, SizedOut, array, bytes, optional_text, options, out_of_range, reserved, sized,
    text,
};
use crate::base::{tenure_bytes, tenure_pair};
use crate::error::ErrorOut;
use crate::guard::{guard, guard_blocking, guard_clone, guard_on, guard_or};
use crate::log::{check_may_block, install_panic_hook};
use crate::node::{NodeObject, apply_settings, tenure_node};
use crate::owned::{Arena, OwnedOut, TextOut, json};
use crate::permit_args::GateArg;
use crate::reason::phase_to_c;
use crate::session::key_from_c;
use crate::table;
use crate::table::HandleObject;

/// Size of `tenure_heartbeat` in its first release.
const HEARTBEAT_MIN_SIZE: usize = 64;

/// Size of `tenure_heartbeat_reply` in its first release.
const HEARTBEAT_REPLY_MIN_SIZE: usize = 32;

/// Size of `tenure_gate_opts` in its first release.
const GATE_OPTS_MIN_SIZE: usize = 24;

/// Maximum length of a name argument. The Rust API enforces a tighter limit.
pub(crate) const NAME_MAX: usize = 256;

#[derive(Clone)]
pub(crate) struct GateObject(pub(crate) Gate);

impl HandleObject for GateObject {
    const TYPE: u8 = 4;
    const NAME: &'static str = "gate";
    fn poison(&self, reason: &str) {
        self.0.poison_node(reason);
    }
}

/// A write gate.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_gate {
    /// Opaque.
    pub id: u64,
}

/// How a gate treats writes while it has no valid lease.
#[repr(i32)]
pub enum tenure_gate_mode {
    /// Writes are rejected.
    BlockWrite = 0,
    /// Unsafe option: writes are admitted, and counted in the `passed` field of
    /// #tenure_gate_status.
    LogOnly = 1,
    /// Unsafe option: writes are admitted without a check.
    Disabled = 2,
}

/// Options of a gate.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_gate_opts {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// Gate settings, such as `gate.mode`, that override the node's settings. Settings that do not
    /// concern gates are rejected.
    pub settings: *const tenure_pair,
    /// Number of elements in `settings`.
    pub setting_count: usize,
}

/// A heartbeat, with which a controller grants or renews a gate's lease.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_heartbeat {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Must be 0.
    pub flags: u32,
    /// Epoch of the lease. A new holder needs a higher epoch than the previous one.
    pub epoch: u64,
    /// Lease TTL in ms, from `gate.ttl_min_ms` to `gate.ttl_max_ms`. It counts from the time at
    /// which the nonce was issued.
    pub ttl_ms: u64,
    /// A nonce that this gate issued before the controller sent the heartbeat. A nonce is never 0,
    /// so 0 means that there is none, and the heartbeat is rejected.
    pub nonce: u64,
    /// Must be 0.
    pub reserved: [u64; 4],
}

/// The reply to a heartbeat that has granted or renewed the lease.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_heartbeat_reply {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Always 0.
    pub reserved: u32,
    /// Epoch of the lease.
    pub epoch: u64,
    /// Time until the lease expires.
    pub remaining_ms: u64,
    /// Nonce for the next heartbeat. That heartbeat's TTL counts from now.
    pub next_nonce: u64,
}

/// State of a gate, and its counters since tenure_gate_open().
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_gate_status {
    /// Why the gate is not open: a #tenure_reason.
    pub reason: i32,
    /// A #tenure_gate_phase.
    pub phase: i32,
    /// A #tenure_gate_mode.
    pub mode: i32,
    /// Epoch of the latest lease; 0 if there never was one.
    pub epoch: u64,
    /// Highest epoch seen from any node.
    pub epoch_seen: u64,
    /// Time until the lease expires; 0 without a lease.
    pub remaining_ms: u64,
    /// Leases granted.
    pub grants: u64,
    /// Lease renewals.
    pub renewals: u64,
    /// Leases lost.
    pub losses: u64,
    /// Permits issued.
    pub permits: u64,
    /// Permits not yet finished.
    pub in_flight: u64,
    /// Writes rejected.
    pub rejected: u64,
    /// Writes admitted only because of log-only mode.
    pub passed: u64,
    /// Writes that finished without a provably valid lease.
    pub uncertain: u64,
    /// The node that holds the lease whose key was last passed to tenure_gate_hold(); empty if
    /// there is none or it is unknown. This is a local view that may be stale: use it only to
    /// redirect clients.
    pub leader: tenure_bytes,
    /// The metadata that `leader` has passed to tenure_gate_hold().
    pub leader_metadata: tenure_bytes,
    /// The epoch of `leader`, or 0.
    pub leader_epoch: u64,
    /// The state and all counters, as a NUL-terminated JSON object.
    pub json: tenure_bytes,
}

/// Creates a gate. It rejects writes until it gets a lease through tenure_gate_hold(),
/// tenure_gate_campaign() or tenure_gate_heartbeat().
///
/// @param node Node handle.
/// @param name Gate name: 1 to 64 printable ASCII characters. The prefix `g/` is reserved.
/// @param opts Options, or NULL for the defaults.
/// @param out_gate Receives the handle. Free it with tenure_gate_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_EXISTS if the node already has a gate of this name that has not been shut
///   down; #TENURE_ERR_UNKNOWN_OPTION. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_open(
    node: tenure_node,
    name: tenure_bytes,
    opts: *const tenure_gate_opts,
    out_gate: *mut tenure_gate,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_gate, "out_gate")?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let name = unsafe { text(name, "name", NAME_MAX)? };
        // SAFETY: guaranteed by the caller.
        let config = unsafe { gate_settings(opts)? };
        let gate = n.node.gate(name, &config)?;
        let object = GateObject(gate);
        let id = table::insert(object.clone()).inspect_err(|_| drop(object.0.close()))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_gate { id }) };
        Ok(())
    })
}

/// Returns the reference with which writers use the gate; see tenure/permit.h.
///
/// @param gate Gate handle.
/// @param out_ref Receives the reference.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_ref_of(
    gate: tenure_gate,
    out_ref: *mut GateArg,
    err: ErrorOut,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        let out = OutParameter::required(out_ref, "out_ref")?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(Some(g.0.cell())) };
        Ok(())
    })
}

/// Changes the gate's mode immediately.
///
/// @param gate Gate handle.
/// @param mode A #tenure_gate_mode.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_set_mode(gate: tenure_gate, mode: i32, err: ErrorOut) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        g.0.set_mode(mode_from_c(mode).ok_or_else(|| out_of_range("mode", mode.into()))?)
    })
}

/// Returns the name of a mode: "block-write", "log-only" or "disabled".
///
/// @param mode A #tenure_gate_mode.
/// @return A static string, which is "unknown" for any other value.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_gate_mode_name(mode: i32) -> *const c_char {
    let name = guard_or(c"unknown", || match mode_from_c(mode) {
        Some(GateMode::Block) => c"block-write",
        Some(GateMode::LogOnly) => c"log-only",
        Some(GateMode::Disabled) => c"disabled",
        None => c"unknown",
    });
    name.as_ptr()
}

/// Parses the name of a mode, as tenure_gate_mode_name() returns it.
///
/// @param name The name.
/// @param out_mode Receives a #tenure_gate_mode.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK, or #TENURE_ERR_INVALID_ARGUMENT with the valid names in the message.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_mode_parse(
    name: tenure_bytes,
    out_mode: *mut i32,
    err: ErrorOut,
) -> i32 {
    guard(err, || {
        install_panic_hook();
        let out = OutParameter::required(out_mode, "out_mode")?;
        // SAFETY: guaranteed by the caller.
        let mode = unsafe { text(name, "name", NAME_MAX)? }.parse()?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(mode_to_c(mode) as i32) };
        Ok(())
    })
}

/// Waits until the gate admits writes. Use tenure_node_subscribe() to learn when it closes.
///
/// @param gate Gate handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_epoch Receives the epoch; 0 if only an unsafe option admits writes. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT, with the rejection reason in the message; #TENURE_ERR_MISUSE if
///   tenure_gate_hold() was rejected. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_wait(
    gate: tenure_gate,
    timeout_ms: u64,
    out_epoch: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| {
        let out = OutParameter::optional(out_epoch, "out_epoch")?;
        let epoch = g.0.wait(Duration::from_millis(timeout_ms))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(epoch) };
        Ok(())
    })
}

/// Applies a heartbeat in which the controller echoes a nonce. Threads that write through the gate
/// cannot delay this call. Never take the nonce on arrival: if the controller sends none, use a
/// #tenure_heartbeat_receiver.
///
/// @param gate Gate handle.
/// @param heartbeat The heartbeat.
/// @param out_reply Receives the reply. Initialize it with TENURE_HEARTBEAT_REPLY_INIT.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK only if the lease was granted or renewed. #TENURE_ERR_DENIED if the nonce is
///   missing, unknown or older than the TTL, if the epoch has been drained, or if the host has
///   missed its watchdog ping; #TENURE_ERR_FENCED if the epoch is below the highest seen
///   (`err->token`) or belongs to another node; #TENURE_ERR_INVALID_ARGUMENT for a TTL out of range
///   or an epoch that is too far above the highest seen; #TENURE_ERR_IO if a new epoch cannot be
///   persisted. An error leaves the lease unchanged. Send it to the controller, with a new nonce
///   from tenure_gate_next_nonce().
/// @note Thread-safe. May be called from a callback. A durable node waits for the disk if the epoch
///   is new.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_heartbeat(
    gate: tenure_gate,
    heartbeat: *const tenure_heartbeat,
    out_reply: *mut tenure_heartbeat_reply,
    err: ErrorOut,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        if heartbeat.is_null() {
            return Err(Error::invalid("heartbeat", "is NULL"));
        }
        // SAFETY: guaranteed by the caller.
        let reply = unsafe { SizedOut::new(out_reply, "out_reply", HEARTBEAT_REPLY_MIN_SIZE)? };
        // SAFETY: guaranteed by the caller.
        let h = unsafe { sized(heartbeat, "heartbeat", HEARTBEAT_MIN_SIZE)? };
        if h.flags != 0 {
            return Err(Error::invalid(
                "heartbeat.flags",
                format_args!("{:#x} has unknown bits", h.flags),
            ));
        }
        reserved("heartbeat", &h.reserved)?;
        let response = g.0.heartbeat(&Heartbeat {
            epoch: h.epoch,
            ttl_ns: h.ttl_ms.saturating_mul(NS_PER_MS),
            nonce: (h.nonce != 0).then_some(h.nonce),
        })?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            reply.set(tenure_heartbeat_reply {
                struct_size: 0,
                reserved: 0,
                epoch: response.epoch,
                remaining_ms: response.remaining_ns / NS_PER_MS,
                next_nonce: response.next_nonce,
            });
        }
        Ok(())
    })
}

/// Reports that the host is alive; see `gate.watchdog_timeout_ms`. Call it from code that stops if
/// the host hangs, such as its main loop.
///
/// @param gate Gate handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_ping_watchdog(gate: tenure_gate, err: ErrorOut) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        g.0.ping_watchdog();
        Ok(())
    })
}

/// Issues a nonce for the controller's next heartbeat. That heartbeat's TTL counts from now. Every
/// heartbeat reply also carries a nonce.
///
/// @param gate Gate handle.
/// @param out_nonce Receives the nonce.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_next_nonce(
    gate: tenure_gate,
    out_nonce: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        let out = OutParameter::required(out_nonce, "out_nonce")?;
        let nonce = g.0.next_nonce()?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(nonce) };
        Ok(())
    })
}

/// Reports an epoch seen elsewhere, such as in a replicated record. If the epoch belongs to another
/// node and is higher than the gate's epoch, the gate closes immediately.
///
/// @param gate Gate handle.
/// @param epoch The observed epoch.
/// @param holder The node that owns the epoch: 1 to 64 printable ASCII characters.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_INVALID_ARGUMENT for an epoch that is too far above the highest seen;
///   #TENURE_ERR_IO. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback. A durable node waits for the disk if the epoch
///   is new.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_observe(
    gate: tenure_gate,
    epoch: u64,
    holder: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        // SAFETY: guaranteed by the caller.
        let holder = unsafe { text(holder, "holder", NAME_MAX)? };
        g.0.observe(epoch, holder)
    })
}

/// Drops the gate's lease, and stops the campaign of tenure_gate_hold(). Call it when this node is
/// no longer the primary. The gate remembers the epochs it has seen. The lock that provides the
/// lease is released once no write is in flight.
///
/// @param gate Gate handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_reset(gate: tenure_gate, err: ErrorOut) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| g.0.reset())
}

/// Campaigns for a lease: a lock that the node's default session acquires and renews. The gate is
/// open while the lock is held, and uses its fencing token as the epoch. The campaign continues
/// until tenure_gate_resign(), tenure_gate_reset() or tenure_gate_close(). Returns immediately; see
/// tenure_gate_wait().
///
/// A lease that has a handover record requires tenure_gate_campaign(), and rejects this call with
/// #TENURE_ERR_MISUSE. The record may be found only after the call has returned. The gate then
/// stops campaigning without having opened, logs the error, and returns it from tenure_gate_wait().
///
/// @param gate Gate handle.
/// @param key Lease key, 1 to 1024 bytes.
/// @param ttl_ms Lease TTL in ms, from 100 to the setting `session_ttl_ms`.
/// @param metadata Published in #tenure_gate_status, such as the service address; at most
///   1024 bytes.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the gate is already campaigning; #TENURE_ERR_UNSUPPORTED if the
///   node uses an external lock service and either `metadata` is not empty, or the service has no
///   fencing tokens and `service_unfenced_gates` is off. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_hold(
    gate: tenure_gate,
    key: tenure_bytes,
    ttl_ms: u64,
    metadata: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        // SAFETY: guaranteed by the caller.
        let (key, metadata) =
            unsafe { (key_from_c(key)?, bytes(metadata, "metadata", METADATA_MAX)?) };
        g.0.hold_as(key, Duration::from_millis(ttl_ms), metadata)
    })
}

/// Stops admitting writes and waits for those in flight. On success, no permit of the old epoch
/// exists or will be issued. A lease from tenure_gate_hold() is kept until tenure_gate_resign().
///
/// @param gate Gate handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT if writes are still in flight; the gate keeps draining. Otherwise
///   #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback. The calling
///   thread must not hold a permit of this gate.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_drain(
    gate: tenure_gate,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| g.0.drain(Duration::from_millis(timeout_ms)))
}

/// Cancels a drain that timed out or is in progress. The gate admits writes for the rest of its
/// lease.
///
/// @param gate Gate handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the gate is not draining. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_cancel_drain(gate: tenure_gate, err: ErrorOut) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| g.0.cancel_drain())
}

/// Waits for the writes that are in flight now, while still admitting new ones. Call it after
/// publishing a change that new writes obey, such as a blocked key range. On success, no write that
/// missed the change is still in flight.
///
/// The call waits only for writes that the gate counts. The gate does not count replication writes,
/// bootstrap writes (initial data loads), or writes that were admitted while the gate was in
/// disabled or log-only mode.
///
/// @param gate Gate handle.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_TIMEOUT if a write that started before this call is still in flight (choose
///   a timeout that exceeds the longest write); #TENURE_ERR_UNSAFE in disabled and log-only mode.
///   Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback. The calling
///   thread must not hold a permit of this gate.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_grace(
    gate: tenure_gate,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| g.0.grace(Duration::from_millis(timeout_ms)))
}

/// Drains the gate and releases the lease of tenure_gate_hold(), so that a successor need not wait
/// for the lease to expire.
///
/// @param gate Gate handle.
/// @param to The successor: a node or session that is campaigning for the same key. Candidates
///   ahead of it keep waiting. `{NULL, 0}` selects the next candidate.
/// @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND if `to` is not a candidate; the gate is not drained, and keeps its
///   lease. #TENURE_ERR_UNAVAILABLE if `to` withdraws during the drain; the lease is released.
///   #TENURE_ERR_MISUSE if the gate is not campaigning; #TENURE_ERR_TIMEOUT, in which case the
///   lease is kept. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback. The calling
///   thread must not hold a permit of this gate.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_resign(
    gate: tenure_gate,
    to: tenure_bytes,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| {
        // SAFETY: guaranteed by the caller.
        match unsafe { optional_text(to, "to", NAME_MAX)? } {
            Some(to) => g.0.resign_to(to, Duration::from_millis(timeout_ms)),
            None => g.0.resign(Duration::from_millis(timeout_ms)),
        }
    })
}

/// Returns the gate's state, its counters and the holder of its lease.
///
/// @param gate Gate handle.
/// @param out_status Receives the status. Free it with tenure_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_status_of(
    gate: tenure_gate,
    out_status: *mut *mut tenure_gate_status,
    err: ErrorOut,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        let out = OwnedOut::object(out_status, "out_status")?;
        let (s, leader) = (g.0.status(), g.0.leader());
        let report = json(&s)?;
        let convert = |arena: &mut Arena, s: GateStatus| tenure_gate_status {
            leader: leader.as_ref().map_or(tenure_bytes::EMPTY, |l| arena.bytes(&l.node)),
            leader_metadata: leader.as_ref().map_or(tenure_bytes::EMPTY, |l| arena.bytes(&l.value)),
            leader_epoch: leader.as_ref().map_or(0, |l| l.token.0),
            json: arena.bytes(&report),
            reason: s.reason.map_or(0, |r| r as i32),
            phase: phase_to_c(s.phase) as i32,
            mode: mode_to_c(s.mode) as i32,
            epoch: s.epoch,
            epoch_seen: s.epoch_seen,
            remaining_ms: s.remaining_ms,
            grants: s.grants,
            renewals: s.renewals,
            losses: s.losses,
            permits: s.permits,
            in_flight: s.in_flight,
            rejected: s.rejected.iter().map(|(_, n)| n).sum(),
            passed: s.passed,
            uncertain: s.uncertain,
        };
        // SAFETY: guaranteed by the caller.
        unsafe { out.put([s], convert) }
    })
}

/// Prints the gate's state as `name:value` fields, for the `INFO` command of a Redis-like server.
/// The fields are `mode`, `phase`, `reason`, `epoch`, `epoch_seen`, `remaining_ms`, `grants`,
/// `renewals`, `losses`, `in_flight`, `rejected`, `passed` and `uncertain`, as in
/// #tenure_gate_status. Later releases may add fields.
///
/// @param gate Gate handle.
/// @param prefix Precedes each field, such as "lease_". At most 256 bytes.
/// @param line_end Follows each field, such as CR LF. At most 256 bytes.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_info(
    gate: tenure_gate,
    prefix: tenure_bytes,
    line_end: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let (prefix, line_end) =
            unsafe { (text(prefix, "prefix", NAME_MAX)?, text(line_end, "line_end", NAME_MAX)?) };
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(g.0.status().info(prefix, line_end).as_bytes()) }
    })
}

/// Shuts down the gate without waiting: it never admits a write again. In-flight writes finish as
/// uncertain. The lease is released when the last of those writes finishes, unless it expires
/// first. Idempotent.
///
/// @param gate Gate handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_close(gate: tenure_gate, err: ErrorOut) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| g.0.close())
}

/// Shuts down the gate like tenure_gate_close(), and frees the handle. Writes may still be in
/// flight.
///
/// @param gate Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_gate_free(gate: tenure_gate) {
    guard_or((), || {
        if let Ok(object) = table::pin::<GateObject>(gate.id).map(|g| g.clone()) {
            // `close` fails only in a forked child, where the gate is already closed.
            let _ = object.0.close();
        }
        table::remove::<GateObject>(gate.id);
    });
}

/// # Safety
/// As [`options`].
unsafe fn gate_settings(opts: *const tenure_gate_opts) -> Result<Config> {
    let mut config = Config::new();
    // SAFETY: guaranteed by the caller.
    unsafe {
        let Some(opts) = options(opts, "opts", GATE_OPTS_MIN_SIZE)? else { return Ok(config) };
        reserved("opts", &[opts.reserved0.into()])?;
        let settings = array(opts.settings, opts.setting_count, "opts.settings")?;
        apply_settings(&mut config, settings)?;
    }
    Ok(config)
}

fn mode_from_c(mode: i32) -> Option<GateMode> {
    let modes = [GateMode::Block, GateMode::LogOnly, GateMode::Disabled];
    modes.into_iter().find(|known| mode_to_c(*known) as i32 == mode)
}

fn mode_to_c(mode: GateMode) -> tenure_gate_mode {
    match mode {
        GateMode::Block => tenure_gate_mode::BlockWrite,
        GateMode::LogOnly => tenure_gate_mode::LogOnly,
        GateMode::Disabled => tenure_gate_mode::Disabled,
    }
}
