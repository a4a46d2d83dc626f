//! Write gates. The hot path is inline in `tenure_gate.h`; everything else is here.

use std::ffi::c_char;
use std::mem::offset_of;
use std::time::Duration;

use super::args::{OutParameter, SizedOut, TextOut, bytes, reserved, sized, text};
use super::config::settings;
use super::guard::{guard_blocking, guard_clone, guard_on, guard_or};
use super::log;
use super::node::{NodeObject, json};
use super::session::key;
use super::table::{self, HandleObject};
use super::types::{
    TENURE_HEARTBEAT_NONCE, tenure_bytes, tenure_config, tenure_error, tenure_gate,
    tenure_gate_state, tenure_heartbeat, tenure_heartbeat_reply, tenure_node,
};
use crate::base::Error;
use crate::base::clock::NS_PER_MS;
use crate::gate::{GateCell, GateMode, GatePhase, Heartbeat, HeartbeatRefusal};
use crate::node::{Gate, METADATA_MAX};

/// Longest name that is read, in bytes. The gate itself allows less.
const NAME_MAX: usize = 256;

#[derive(Clone)]
pub(super) struct GateObject(Gate);

impl HandleObject for GateObject {
    const TYPE: u8 = 4;
    const NAME: &'static str = "gate";
    fn poison(&self, why: &str) {
        self.0.poison_node(why);
    }
}

/// Makes a gate. It refuses writes until its first lease is granted, by tenure_gate_hold() or
/// tenure_gate_heartbeat().
///
/// Parameters: node; name - 1 to 64 printable ASCII characters, unique among the node's open
/// gates; config - `gate.*` settings that override the node's, or 0; out_gate - where the handle
/// goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_MISUSE when a gate of that name is open;
/// #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT; #TENURE_IO; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: end it with tenure_gate_close(), free the handle with tenure_gate_free().
/// Threads: any; waits for the disk of a durable node.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_open(
    node: tenure_node,
    name: tenure_bytes,
    config: tenure_config,
    out_gate: *mut tenure_gate,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_gate, "out_gate")?;
        log::check_may_wait()?;
        // SAFETY: the header asks for readable bytes.
        let name = unsafe { text(name, "name", NAME_MAX)? };
        let gate = n.node.gate(name, &settings(config)?)?;
        let object = GateObject(gate);
        let id = table::insert(object.clone()).inspect_err(|_| drop(object.0.close()))?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(tenure_gate { id }) };
        Ok(())
    })
}

/// Gets the cell that the inline functions of tenure_gate.h work on. Ask for it once, and keep
/// the pointer beside the handle.
///
/// Parameters: gate; out_cell - where the pointer goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the cell is the library's. It stays readable for as long as the process lives. Once
/// the gate is closed, and in a forked child, it reads as closed.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_cell_of(
    gate: tenure_gate,
    out_cell: *mut *const GateCell,
    err: *mut tenure_error,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        let out = OutParameter::required(out_cell, "out_cell")?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(g.0.cell().as_ptr()) };
        Ok(())
    })
}

/// Gets the gate's mode, which says what a closed gate does with writes: "disabled", "log-only"
/// or "block-write".
///
/// Parameters: gate; out_mode - where the word goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: static, not to be freed.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_mode(
    gate: tenure_gate,
    out_mode: *mut *const c_char,
    err: *mut tenure_error,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        let out = OutParameter::required(out_mode, "out_mode")?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(mode_text(g.0.mode())) };
        Ok(())
    })
}

/// Changes the gate's mode at once. "disabled" and "log-only" let every write pass; the status
/// of the node lists them as weaker modes.
///
/// Parameters: gate; mode - one of the words of tenure_gate_mode(); err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: nothing is kept.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_set_mode(
    gate: tenure_gate,
    mode: tenure_bytes,
    err: *mut tenure_error,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        // SAFETY: the header asks for readable bytes.
        let word = unsafe { text(mode, "mode", NAME_MAX)? };
        g.0.set_mode(word.parse()?)
    })
}

/// Grants or renews the lease by a heartbeat of a controller. No writer can delay this call.
///
/// A heartbeat that is well-formed and not stale is answered with #TENURE_OK, whether or not it
/// renewed the lease: see `accepted` in the reply.
///
/// Parameters: gate; heartbeat - start from TENURE_HEARTBEAT_INIT; out_reply - start from
/// TENURE_HEARTBEAT_REPLY_INIT; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_FENCED when its epoch is below the highest seen, which is
/// err->token, or belongs to another node: the lease does not change; #TENURE_INVALID_ARGUMENT
/// for a ttl out of bounds, or an epoch too far above the last; #TENURE_IO when a new epoch
/// cannot be made durable: the lease does not change; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: nothing is kept.
/// Threads: any, also in callbacks; waits for the disk of a durable node when the epoch is new.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_heartbeat(
    gate: tenure_gate,
    heartbeat: *const tenure_heartbeat,
    out_reply: *mut tenure_heartbeat_reply,
    err: *mut tenure_error,
) -> i32 {
    const FIRST_VERSION: usize = offset_of!(tenure_heartbeat, reserved) + size_of::<[u64; 4]>();
    guard_on(gate.id, err, |g: &GateObject| {
        if heartbeat.is_null() {
            return Err(Error::invalid("heartbeat", "is NULL"));
        }
        // SAFETY: the header asks for a writable struct of the size that it says.
        let reply = unsafe {
            SizedOut::new(
                out_reply,
                "out_reply",
                offset_of!(tenure_heartbeat_reply, reason) + size_of::<*const c_char>(),
            )?
        };
        // SAFETY: not NULL; the header asks for a readable struct of the size that it says.
        let h = unsafe { sized(heartbeat, "heartbeat", FIRST_VERSION)? };
        if h.flags & !TENURE_HEARTBEAT_NONCE != 0 {
            return Err(Error::invalid(
                "heartbeat.flags",
                format_args!("{:#x} has unknown bits", h.flags),
            ));
        }
        reserved("heartbeat", &h.reserved)?;
        let nonce = (h.flags & TENURE_HEARTBEAT_NONCE != 0).then_some(h.nonce);
        let answer = g.0.heartbeat(&Heartbeat {
            epoch: h.epoch,
            ttl_ns: h.ttl_ms.saturating_mul(NS_PER_MS),
            nonce,
        })?;
        // SAFETY: checked above.
        unsafe {
            reply.set(tenure_heartbeat_reply {
                struct_size: 0,
                accepted: i32::from(answer.grant.accepted),
                epoch: answer.grant.epoch,
                remaining_ms: answer.grant.remaining_ns / NS_PER_MS,
                next_nonce: answer.next_nonce,
                reason: reason_text(answer.grant.refusal),
            });
        }
        Ok(())
    })
}

/// Reports that the host is alive: see the setting `gate.beat_timeout_ms`. Call it from a place
/// that stands still when the host hangs, such as its main loop.
///
/// Parameters: gate; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any, also in callbacks; never waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_beat(gate: tenure_gate, err: *mut tenure_error) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        g.0.beat();
        Ok(())
    })
}

/// Makes a nonce for the controller's next heartbeat. The lease of that heartbeat counts from
/// now. This is for a controller that asks for a nonce before it sends; each reply to a
/// heartbeat carries one too.
///
/// Parameters: gate; out_nonce - where it goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_next_nonce(
    gate: tenure_gate,
    out_nonce: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        let out = OutParameter::required(out_nonce, "out_nonce")?;
        let nonce = g.0.next_nonce()?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(nonce) };
        Ok(())
    })
}

/// Reports an epoch that was seen elsewhere, such as in a record from another node or in the
/// cluster's topology. A higher epoch of another node closes the gate at once.
///
/// Parameters: gate; epoch; holder - the node that the epoch belongs to, 1 to 64 printable ASCII
/// characters; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT, also for an epoch too far above the last;
/// #TENURE_IO; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: nothing of the caller's is kept.
/// Threads: any, also in callbacks; waits for the disk of a durable node when the epoch is new.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_observe(
    gate: tenure_gate,
    epoch: u64,
    holder: tenure_bytes,
    err: *mut tenure_error,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        // SAFETY: the header asks for readable bytes.
        let holder = unsafe { text(holder, "holder", NAME_MAX)? };
        g.0.observe(epoch, holder)
    })
}

/// Drops the lease, for a node that has become a replica. The gate remembers the epochs that it
/// has seen. This also ends the campaign of tenure_gate_hold(): call that function again to
/// campaign again. The office is given back once no write is in flight.
///
/// Parameters: gate; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_reset(gate: tenure_gate, err: *mut tenure_error) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| g.0.reset())
}

/// Campaigns for an office: the library tries to take a lock in the node's own session, and
/// renews it. While the lock is held the gate is open, and the grant's fencing token is the
/// epoch. The library keeps trying until tenure_gate_resign(), tenure_gate_reset() or
/// tenure_gate_close().
///
/// Parameters: gate; key - the office's lock, 1 to 1024 bytes; ttl_ms - 100 to 86400000; err -
/// may be NULL.
/// Returns: #TENURE_OK, the gate opens when the lock is granted; #TENURE_MISUSE when the gate
/// already campaigns for an office; #TENURE_UNSUPPORTED over a lock service without fencing
/// tokens, unless the setting `service_unfenced_gates` allows it; #TENURE_INVALID_ARGUMENT;
/// #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the key is copied.
/// Threads: any, also in callbacks; never waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_hold(
    gate: tenure_gate,
    key: tenure_bytes,
    ttl_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        // SAFETY: the header asks for readable bytes.
        let key = unsafe { self::key(key)? };
        g.0.hold(key, Duration::from_millis(ttl_ms))
    })
}

/// As tenure_gate_hold(), with metadata that tenure_gate_leader() gives to all nodes while this
/// node is in office, such as the address of its service.
///
/// Parameters: gate; key - the office's lock, 1 to 1024 bytes; ttl_ms - 100 to 86400000;
/// metadata - at most 1024 bytes; err - may be NULL.
/// Returns: as tenure_gate_hold(); #TENURE_UNSUPPORTED for metadata over a lock service, which
/// keeps none.
/// Memory: key and metadata are copied.
/// Threads: any, also in callbacks; never waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_hold_as(
    gate: tenure_gate,
    key: tenure_bytes,
    ttl_ms: u64,
    metadata: tenure_bytes,
    err: *mut tenure_error,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        // SAFETY: the header asks for readable bytes.
        let (key, metadata) =
            unsafe { (self::key(key)?, bytes(metadata, "metadata", METADATA_MAX)?) };
        g.0.hold_as(key, Duration::from_millis(ttl_ms), metadata)
    })
}

/// Gets the metadata and the token of the node in office, which may be this node. The office is
/// the one that this gate campaigns for by tenure_gate_hold(), or did last. The answer is what
/// this node knows, and may be old: use it for redirects, not for decisions. `holder_hint` of
/// tenure_gate_status() is the node's name, if it is another node.
///
/// Parameters: gate; buf, len - the buffer for the metadata given to tenure_gate_hold_as(),
/// which may hold NULs; out_needed - the size needed, with the NUL at its end; out_token - the
/// token, or 0 when the office is free or its holder is not known, may be NULL; err - may be
/// NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
/// #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any, also in callbacks; never waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_leader(
    gate: tenure_gate,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    out_token: *mut u64,
    err: *mut tenure_error,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        let token = OutParameter::optional(out_token, "out_token")?;
        let leader = g.0.leader();
        // SAFETY: the header asks for writable places.
        unsafe {
            out.put(leader.as_ref().map_or(&[][..], |l| &l.value))?;
            token.set(leader.as_ref().map_or(0, |l| l.token.0));
        }
        Ok(())
    })
}

/// Stops admitting writes, and waits until none is in flight. After #TENURE_OK no permit of the
/// old epoch exists or will be given: the gate opens again under a later one. An office of
/// tenure_gate_hold() stays taken until tenure_gate_resign(), which also drains.
///
/// Parameters: gate; timeout_ms - how long to wait; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_TIMEOUT, writes are still in flight, and no new ones are
/// admitted; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_CLOSED; #TENURE_POISONED;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any that holds no permit of this gate; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_drain(
    gate: tenure_gate,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| g.0.drain(Duration::from_millis(timeout_ms)))
}

/// Ends a drain that timed out, or that another thread waits for. Writes are admitted again for the
/// rest of the lease.
///
/// Parameters: gate; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_MISUSE when no drain is under way; #TENURE_CLOSED;
/// #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_cancel_drain(
    gate: tenure_gate,
    err: *mut tenure_error,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| g.0.cancel_drain())
}

/// Waits until every write that was in flight at the call has ended, while new writes are
/// admitted. Call this after a change that new writes take notice of, such as a key range that is
/// closed to them: then no write that overlooked the change is left.
///
/// Not waited for, because they are not counted: writes of the classes #TENURE_GATE_REPLICATION and
/// #TENURE_GATE_BOOTSTRAP, and writes that a weaker mode let pass before the mode was changed.
///
/// Parameters: gate; timeout_ms - how long to wait; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_TIMEOUT, such a write is still in flight. The next call begins
/// anew, so the timeout has to be longer than the longest write; #TENURE_UNSAFE in the modes
/// "disabled" and "log-only"; #TENURE_IO; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_CLOSED;
/// #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any that holds no permit of this gate; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_grace(
    gate: tenure_gate,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| g.0.grace(Duration::from_millis(timeout_ms)))
}

/// Drains the gate, and then gives up the office that tenure_gate_hold() took. The next holder
/// need not wait for the lease to end.
///
/// Parameters: gate; timeout_ms - how long to wait; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_MISUSE without tenure_gate_hold(); #TENURE_TIMEOUT, the office
/// is not given up; otherwise as tenure_gate_drain().
/// Threads: any that holds no permit of this gate; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_resign(
    gate: tenure_gate,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| g.0.resign(Duration::from_millis(timeout_ms)))
}

/// As tenure_gate_resign(), but the successor is the node or session with the given name, which
/// must be campaigning for the same office. Nodes that have waited longer keep waiting.
///
/// Parameters: gate; to - the successor's name; timeout_ms - how long to wait; err - may be
/// NULL.
/// Returns: #TENURE_OK; #TENURE_UNAVAILABLE when no node or session of that name waits for the
/// office: nothing was drained, or, if it left during the drain, the office was released;
/// #TENURE_INVALID_ARGUMENT for the name; otherwise as tenure_gate_resign().
/// Threads: any that holds no permit of this gate; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_resign_to(
    gate: tenure_gate,
    to: tenure_bytes,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(gate.id, err, |g: GateObject| {
        // SAFETY: the header asks for readable bytes.
        let to = unsafe { text(to, "to", NAME_MAX)? };
        g.0.resign_to(to, Duration::from_millis(timeout_ms))
    })
}

/// Writes the gate's state and counts as JSON: `{"name", "mode", "phase", "reason", "epoch",
/// "remaining_ms", ...}`. The text may grow between two calls: repeat the call until it fits.
///
/// Parameters: gate; buf, len - the buffer; out_needed - the size needed, with the NUL; err -
/// may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written;
/// #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_status(
    gate: tenure_gate,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        let text = json(&g.0.status())?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(&text) }
    })
}

/// Gets the gate's state and its most important counts without JSON, for a host's own status
/// page and metrics. tenure_gate_status() has the rest.
///
/// Parameters: gate; out_state - start from TENURE_GATE_STATE_INIT; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the texts are static.
/// Threads: any, also in callbacks; never waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_state_of(
    gate: tenure_gate,
    out_state: *mut tenure_gate_state,
    err: *mut tenure_error,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        // SAFETY: the header asks for a writable struct of the size that it says.
        let out = unsafe {
            SizedOut::new(
                out_state,
                "out_state",
                offset_of!(tenure_gate_state, uncertain) + size_of::<u64>(),
            )?
        };
        let s = g.0.status();
        let phase = match s.phase {
            GatePhase::Open => c"open",
            GatePhase::Draining => c"draining",
            GatePhase::Closed => c"closed",
        };
        let state = tenure_gate_state {
            struct_size: 0,
            reason: s.reason.map_or(0, |r| r as i32),
            phase: phase.as_ptr(),
            mode: mode_text(s.mode),
            epoch: s.epoch,
            epoch_seen: s.epoch_seen,
            remaining_ms: s.remaining_ms,
            grants: s.grants,
            renewals: s.renewals,
            losses: s.losses,
            permits: s.permits,
            in_flight: s.in_flight,
            refused: s.refused.iter().map(|(_, n)| n).sum(),
            passed: s.passed,
            uncertain: s.uncertain,
        };
        // SAFETY: checked above.
        unsafe { out.set(state) };
        Ok(())
    })
}

/// Closes the gate for good. Writes in flight are not waited for, and finish as uncertain. The
/// office of tenure_gate_hold() is released when the last of them has finished, at the latest when
/// the lease ends. Closing twice is no error.
///
/// Parameters: gate; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the handle stays until tenure_gate_free().
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_gate_close(gate: tenure_gate, err: *mut tenure_error) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| g.0.close())
}

/// Frees the handle. A gate that was not closed is closed first.
///
/// Parameters: gate - may be 0 or already freed. Other threads may be inside calls on it, and
/// writes may be in flight.
/// Returns: nothing.
/// Threads: any, also in callbacks. In a forked child it does nothing.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_gate_free(gate: tenure_gate) {
    guard_or((), || {
        if let Ok(object) = table::pin::<GateObject>(gate.id).map(|g| g.clone()) {
            // An error means that the node is closed or poisoned. Then the gate is closed
            // already.
            let _ = object.0.close();
        }
        table::remove::<GateObject>(gate.id);
    });
}

fn mode_text(mode: GateMode) -> *const c_char {
    let word = match mode {
        GateMode::Disabled => c"disabled",
        GateMode::LogOnly => c"log-only",
        GateMode::Block => c"block-write",
    };
    word.as_ptr()
}

/// Returns the name of the reason for which a heartbeat was refused; empty for none.
fn reason_text(reason: Option<HeartbeatRefusal>) -> *const c_char {
    let word = match reason {
        None => c"",
        Some(HeartbeatRefusal::NoNonce) => c"no_nonce",
        Some(HeartbeatRefusal::UnknownNonce) => c"unknown_nonce",
        Some(HeartbeatRefusal::Expired) => c"expired",
        Some(HeartbeatRefusal::Draining) => c"draining",
        Some(HeartbeatRefusal::HostSilent) => c"host_silent",
    };
    word.as_ptr()
}
