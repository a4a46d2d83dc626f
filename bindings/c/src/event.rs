//! Events and watches, delivered to the host's callbacks.

use std::ffi::c_void;

use tenure::base::Error;
use tenure::base::clock::NS_PER_MS;
use tenure::base::key::KEY_MAX;
use tenure::gate::GateEvent;
use tenure::node::{Event, LossReason, WatchEvent};

use crate::args::{OutParameter, UserPointer, borrow, bytes};
use crate::base::{TENURE_FOREVER, tenure_bytes, tenure_error};
use crate::error::ErrorOut;
use crate::guard::{guard_clone, guard_on};
use crate::node::{NodeObject, tenure_node};
use crate::reason::{phase_to_c, tenure_reason};
use crate::{foreign, inject};

/// Receives the result of an asynchronous operation.
///
/// The callback runs exactly once, never inside the call that started the operation, and with no
/// library lock held. It runs on a library thread or, with the setting `delivery = fd`, inside
/// tenure_node_dispatch() and tenure_node_close(). `token` is 0 unless a lock was granted. `err` is
/// never NULL, and is valid until the callback returns.
///
/// If a callback calls a blocking, close or dispatch function, that function returns
/// #TENURE_ERR_WOULD_DEADLOCK. A callback must not throw, call longjmp or exit its thread.
pub type tenure_done_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        status: i32,
        token: u64,
        err: *const tenure_error,
    ),
>;

/// Kind of an event. The description of each kind lists, after a colon, the fields of #tenure_event
/// that the kind sets. All gate events set `name` (the gate), `phase`, `reason`, `epoch` and `text`
/// (a log line).
#[repr(i32)]
pub enum tenure_event_kind {
    /// A grant expires soon unless it is renewed: key, token, session, remaining_ms.
    AtRisk = 1,
    /// A grant is lost: key, token, session, loss_reason, text (the reason). Sent once per grant.
    Lost = 2,
    /// The node is poisoned, which means that a fatal error has stopped it: text. The node can only
    /// report its status, be closed and be freed.
    Poisoned = 3,
    /// The holder is requested to release a grant: key, token, session, name (the requester), text
    /// (the reason), remaining_ms (until the forced release, or TENURE_FOREVER).
    RevokeRequested = 4,
    /// A watched lock is held: key, token, session, name (the holder's node), text (its metadata).
    /// For a shared lock, the fields describe the first holder.
    Held = 5,
    /// A watched lock has no holder: key. It may still be unavailable because of its lock delay.
    Freed = 6,
    /// A shard migration was resumed or has ended: token (its ID), name ("resumed", "cleaned_up" or
    /// "aborted"), text.
    ShardMigration = 7,
    /// Routing may have changed: token (the routing version). A shard may have moved, a group may
    /// have a new primary, or a group's gate on this node has opened or closed. Retry any client
    /// requests that you are holding back.
    RoutingChanged = 8,
    /// The gate has opened: remaining_ms.
    GateGranted = 16,
    /// Only a third of the lease TTL remains: remaining_ms.
    GateAtRisk = 17,
    /// The gate has closed.
    GateLost = 18,
    /// A drain has started.
    GateSteppingDown = 19,
    /// All permits of the epoch have finished.
    GateDrained = 20,
    /// The lease was lost with writes in flight: count.
    GateOverrun = 21,
    /// Writes were rejected or finished late: count (of rejected writes). Sent at most once a
    /// second.
    GateRejected = 22,
}

/// Why a grant was lost.
#[repr(i32)]
pub enum tenure_loss_reason {
    /// The grant is held, was released, or is unknown.
    None = 0,
    /// The grant's TTL expired.
    Expired = 1,
    /// The session expired.
    SessionExpired = 2,
    /// The lock was released by force.
    Forced = 3,
    /// The session or node was closed.
    Closed = 4,
    /// The node is poisoned.
    Poisoned = 5,
    /// The holder did not release the lock by the deadline of a revocation request.
    Revoked = 6,
    /// Another session took over the holder's session.
    Superseded = 7,
    /// The holder's node was declared lost.
    NodeLost = 8,
    /// The holder's clock is unreliable.
    Clock = 9,
    /// This process is a forked child of the holder.
    Forked = 10,
    /// The machine was restored from a snapshot.
    Restored = 11,
}

pub(crate) fn loss_reason_to_c(reason: LossReason) -> tenure_loss_reason {
    match reason {
        LossReason::Expired => tenure_loss_reason::Expired,
        LossReason::SessionExpired => tenure_loss_reason::SessionExpired,
        LossReason::Forced => tenure_loss_reason::Forced,
        LossReason::Closed => tenure_loss_reason::Closed,
        LossReason::Poisoned => tenure_loss_reason::Poisoned,
        LossReason::Revoked => tenure_loss_reason::Revoked,
        LossReason::Superseded => tenure_loss_reason::Superseded,
        LossReason::NodeLost => tenure_loss_reason::NodeLost,
        LossReason::Clock => tenure_loss_reason::Clock,
        LossReason::Forked => tenure_loss_reason::Forked,
        LossReason::Restored => tenure_loss_reason::Restored,
    }
}

/// Flag of tenure_node_watch(): watch every key that starts with `name`.
pub const TENURE_WATCH_PREFIX: u32 = 1;

/// An event. It is valid, with everything that it points to, until the callback returns. Fields
/// that its kind does not set are zero or empty.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_event {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// A #tenure_event_kind. Ignore unknown kinds.
    pub kind: i32,
    /// Session ID.
    pub session: u64,
    /// Fencing token.
    pub token: u64,
    /// Remaining time in ms.
    pub remaining_ms: u64,
    /// Lock key.
    pub key: tenure_bytes,
    /// Name of the gate or session.
    pub name: tenure_bytes,
    /// Description or metadata.
    pub text: tenure_bytes,
    /// The epoch that a gate event concerns.
    pub epoch: u64,
    /// Number of writes.
    pub count: u64,
    /// The #tenure_gate_phase after a gate event.
    pub phase: i32,
    /// Why the gate rejects writes: a #tenure_reason.
    pub reason: i32,
    /// A #tenure_loss_reason.
    pub loss_reason: i32,
    /// Always 0.
    pub reserved: u32,
}

/// Receives events. The rules of #tenure_done_fn apply, except that this callback runs any number
/// of times.
pub type tenure_event_fn =
    Option<unsafe extern "C-unwind" fn(user: *mut c_void, event: *const tenure_event)>;

/// Subscribes to the node's lock, gate, routing and poisoning events.
///
/// @param node Node handle.
/// @param on_event The callback.
/// @param user Passed to the callback. Must remain valid until tenure_node_unsubscribe() or
///   tenure_node_close() returns.
/// @param out_subscription Receives the ID for tenure_node_unsubscribe(). May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_subscribe(
    node: tenure_node,
    on_event: tenure_event_fn,
    user: *mut c_void,
    out_subscription: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = OutParameter::optional(out_subscription, "out_subscription")?;
        let call = on_event.ok_or_else(|| Error::invalid("on_event", "is NULL"))?;
        let user = UserPointer(user);
        let id = n.node.subscribe(Box::new(move |event| {
            inject::callback();
            with_event(event, |event| {
                // SAFETY: the host provides the callback, and the arguments outlive the call.
                foreign::call("event callback", || unsafe { call(user.get(), event) });
            });
        }))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(id) };
        Ok(())
    })
}

/// Cancels a subscription. The callback does not start again after this call returns.
///
/// @param node Node handle.
/// @param subscription Subscription ID.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown ID. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback. Waits for the callback if another thread is
///   running it, so two callbacks must not cancel each other's subscriptions.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_unsubscribe(
    node: tenure_node,
    subscription: u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| match n.node.unsubscribe(subscription) {
        true => Ok(()),
        false => Err(Error::not_found("subscription", format_args!("unknown ID {subscription}"))),
    })
}

/// Watches the holder of a lock, or of all locks under a prefix, without polling.
///
/// The first events report the current state: #TENURE_EVENT_KIND_HELD or, for a single lock,
/// #TENURE_EVENT_KIND_FREED. Changes follow in order for each key. A slow host may miss
/// intermediate changes, but never the last one.
///
/// @param node Node handle.
/// @param name A key or, with TENURE_WATCH_PREFIX, a possibly empty prefix.
/// @param flags 0 or TENURE_WATCH_PREFIX.
/// @param on_event The callback.
/// @param user Passed to the callback. Must remain valid until tenure_node_unwatch() or
///   tenure_node_close() returns.
/// @param out_watch Receives the ID for tenure_node_unwatch(). May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_watch(
    node: tenure_node,
    name: tenure_bytes,
    flags: u32,
    on_event: tenure_event_fn,
    user: *mut c_void,
    out_watch: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_on(node.id, err, |n: &NodeObject| {
        let out = OutParameter::optional(out_watch, "out_watch")?;
        let call = on_event.ok_or_else(|| Error::invalid("on_event", "is NULL"))?;
        if flags & !TENURE_WATCH_PREFIX != 0 {
            return Err(Error::invalid("flags", format_args!("{flags:#x} has unknown bits")));
        }
        // SAFETY: guaranteed by the caller.
        let name = unsafe { bytes(name, "name", KEY_MAX)? };
        let user = UserPointer(user);
        let listener = Box::new(move |change: &WatchEvent| {
            inject::callback();
            let event = watch_event_to_c(change);
            // SAFETY: the host provides the callback, and the arguments outlive the call.
            foreign::call("watch callback", || unsafe { call(user.get(), &event) });
        });
        let watch_id =
            n.add_watch(n.node.watch_with(name, flags & TENURE_WATCH_PREFIX != 0, listener)?);
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(watch_id) };
        Ok(())
    })
}

/// Cancels a watch. The callback does not start again after this call returns.
///
/// @param node Node handle.
/// @param watch Watch ID.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown ID. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback. Waits for the callback if another thread is
///   running it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_unwatch(node: tenure_node, watch: u64, err: ErrorOut) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| match n.take_watch(watch) {
        Some(watch) => {
            watch.close();
            Ok(())
        }
        None => Err(Error::not_found("watch", format_args!("unknown ID {watch}"))),
    })
}

const BLANK: tenure_event = tenure_event {
    struct_size: size_of::<tenure_event>() as u32,
    kind: 0,
    session: 0,
    token: 0,
    remaining_ms: 0,
    key: tenure_bytes::EMPTY,
    name: tenure_bytes::EMPTY,
    text: tenure_bytes::EMPTY,
    epoch: 0,
    count: 0,
    phase: 0,
    reason: 0,
    loss_reason: 0,
    reserved: 0,
};

/// Converts a watch event to its C form, which borrows from `change`.
fn watch_event_to_c(change: &WatchEvent) -> tenure_event {
    let key = tenure_bytes::of(change.key.as_bytes());
    let mut event = tenure_event { kind: tenure_event_kind::Freed as i32, key, ..BLANK };
    if let Some(holder) = &change.holder {
        event.kind = tenure_event_kind::Held as i32;
        (event.session, event.token) = (holder.session.0, holder.token.0);
        (event.name, event.text) = (borrow(&holder.node), tenure_bytes::of(&holder.metadata));
    }
    event
}

fn with_event(event: &Event, call: impl FnOnce(&tenure_event)) {
    let mut out = BLANK;
    let description;
    let kind = match event {
        Event::AtRisk { session, key, token, remaining } => {
            (out.session, out.token, out.key) =
                (session.0, token.0, tenure_bytes::of(key.as_bytes()));
            out.remaining_ms = remaining.as_millis() as u64;
            tenure_event_kind::AtRisk
        }
        Event::Lost { session, key, token, reason } => {
            (out.session, out.token, out.key) =
                (session.0, token.0, tenure_bytes::of(key.as_bytes()));
            (out.loss_reason, out.text) =
                (loss_reason_to_c(*reason) as i32, borrow(reason.as_str()));
            tenure_event_kind::Lost
        }
        Event::RevokeRequested { session, key, token, by, reason, force_after } => {
            (out.session, out.token, out.key) =
                (session.0, token.0, tenure_bytes::of(key.as_bytes()));
            out.remaining_ms = force_after.map_or(TENURE_FOREVER, |t| t.as_millis() as u64);
            (out.name, out.text) = (borrow(by), borrow(reason));
            tenure_event_kind::RevokeRequested
        }
        Event::Gate { name, event, phase, reason, epoch } => {
            description = event.to_string();
            (out.name, out.text, out.epoch) = (borrow(name), borrow(&description), *epoch);
            out.phase = phase_to_c(*phase) as i32;
            out.reason = reason.map_or(tenure_reason::None as i32, |reason| reason as i32);
            fill_gate_event(&mut out, event)
        }
        Event::ShardMigration { id, event, note } => {
            (out.token, out.name, out.text) = (*id, borrow(event), borrow(note));
            tenure_event_kind::ShardMigration
        }
        Event::RoutingChanged { version } => {
            out.token = *version;
            tenure_event_kind::RoutingChanged
        }
        Event::Poisoned { message } => {
            out.text = borrow(message);
            tenure_event_kind::Poisoned
        }
    };
    call(&tenure_event { kind: kind as i32, ..out });
}

/// Sets the fields that are specific to a gate event, and returns its kind.
fn fill_gate_event(out: &mut tenure_event, event: &GateEvent) -> tenure_event_kind {
    match event {
        GateEvent::Granted { remaining_ns, .. } => {
            out.remaining_ms = remaining_ns / NS_PER_MS;
            tenure_event_kind::GateGranted
        }
        GateEvent::AtRisk { remaining_ns, .. } => {
            out.remaining_ms = remaining_ns / NS_PER_MS;
            tenure_event_kind::GateAtRisk
        }
        GateEvent::Overrun { in_flight, .. } => {
            out.count = *in_flight;
            tenure_event_kind::GateOverrun
        }
        GateEvent::Rejected(counts) => {
            out.count = counts.by_reason.iter().map(|(_, count)| count).sum();
            tenure_event_kind::GateRejected
        }
        GateEvent::Lost { .. } => tenure_event_kind::GateLost,
        GateEvent::SteppingDown { .. } => tenure_event_kind::GateSteppingDown,
        GateEvent::Drained { .. } => tenure_event_kind::GateDrained,
    }
}
