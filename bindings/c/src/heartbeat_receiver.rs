//! Heartbeat receivers, for a controller whose protocol has no field for a nonce.

use std::time::Duration;

use tenure::node::HeartbeatReceiver;

use crate::args::{OutParameter, optional_text, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::gate::{GateObject, NAME_MAX, tenure_gate};
use crate::guard::{guard_free, guard_on};
use crate::table::{self, HandleObject};

struct ReceiverObject(HeartbeatReceiver);

impl HandleObject for ReceiverObject {
    const TYPE: u8 = 33;
    const NAME: &'static str = "heartbeat receiver";
    fn poison(&self, reason: &str) {
        self.0.poison_node(reason);
    }
}

/// Receives the heartbeats of one connection from a controller that sends no nonce. Each
/// heartbeat's TTL counts from the previous heartbeat on the connection, so one that has waited in
/// a socket cannot reopen the gate.
///
/// This is safe only if the controller follows docs/reference/heartbeats.md. If a protocol can
/// carry a nonce, use tenure_gate_heartbeat().
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_heartbeat_receiver {
    /// Opaque.
    pub id: u64,
}

/// Creates the receiver of one connection. Never share a receiver between connections.
///
/// @param gate Gate handle.
/// @param name The controller's name for this server: 1 to 64 printable ASCII characters.
///   `{NULL, 0}` selects the setting `node_id`.
/// @param out_receiver Receives the handle. Free it with tenure_heartbeat_receiver_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_heartbeat_receiver_open(
    gate: tenure_gate,
    name: tenure_bytes,
    out_receiver: *mut tenure_heartbeat_receiver,
    err: ErrorOut,
) -> i32 {
    guard_on(gate.id, err, |g: &GateObject| {
        let out = OutParameter::required(out_receiver, "out_receiver")?;
        // SAFETY: guaranteed by the caller.
        let name = unsafe { optional_text(name, "name", NAME_MAX)? };
        let id = table::insert(ReceiverObject(g.0.heartbeat_receiver(name)?))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_heartbeat_receiver { id }) };
        Ok(())
    })
}

/// Applies a heartbeat. Reply to the controller only after this call has returned.
///
/// @param receiver Receiver handle.
/// @param primary The server that the heartbeat names as the primary. Another server's name ends
///   the lease, unless the version is lower than an earlier one, which fails as #TENURE_ERR_FENCED.
/// @param version The controller's version, which may be 0. The epoch is `version + 1`.
/// @param ttl_ms Lease TTL in ms, from `gate.ttl_min_ms` to `gate.ttl_max_ms`.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK only if the lease was granted or renewed. #TENURE_ERR_DENIED for another
///   server's name, for the first heartbeat on the connection or after tenure_gate_reset(), and if
///   the previous heartbeat is older than the TTL; #TENURE_ERR_MISUSE if the receiver has no name
///   and `node_id` is not set. Otherwise as tenure_gate_heartbeat().
/// @note Thread-safe. May be called from a callback. A durable node waits for the disk if the epoch
///   is new.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_heartbeat_receiver_receive(
    receiver: tenure_heartbeat_receiver,
    primary: tenure_bytes,
    version: u64,
    ttl_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_on(receiver.id, err, |r: &ReceiverObject| {
        // SAFETY: guaranteed by the caller.
        let primary = unsafe { text(primary, "primary", NAME_MAX)? };
        r.0.receive(primary, version, Duration::from_millis(ttl_ms))
    })
}

/// Like tenure_heartbeat_receiver_receive(), for a protocol that names no primary. Every heartbeat
/// is then a grant, so the controller must send heartbeats to the primary alone.
///
/// @param receiver Receiver handle.
/// @param version The controller's version, which may be 0. The epoch is `version + 1`.
/// @param ttl_ms Lease TTL in ms, from `gate.ttl_min_ms` to `gate.ttl_max_ms`.
/// @param err Receives error details. May be NULL.
/// @return As tenure_heartbeat_receiver_receive().
/// @note Thread-safe. May be called from a callback. A durable node waits for the disk if the epoch
///   is new.
#[must_use]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_heartbeat_receiver_receive_unnamed(
    receiver: tenure_heartbeat_receiver,
    version: u64,
    ttl_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_on(receiver.id, err, |r: &ReceiverObject| {
        r.0.receive_unnamed(version, Duration::from_millis(ttl_ms))
    })
}

/// Frees a receiver when its connection closes. The lease is unchanged.
///
/// @param receiver Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_heartbeat_receiver_free(receiver: tenure_heartbeat_receiver) {
    guard_free::<ReceiverObject>(receiver.id);
}
