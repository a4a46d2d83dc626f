//! Reads from replicas, using the read-index protocol.
//!
//! A replica asks the primary for its current log position, the read index. Once the replica has
//! applied the log up to that position, the replica has every write that was acknowledged before
//! the request was sent. The host carries these requests and responses over its own connections.

use std::ffi::c_char;
use std::time::Duration;

use tenure::base::LocalTime;
use tenure::replication::{LogPosition, ReadDecision, ReadLevel, ReadTicket};

use crate::args::{OutParameter, bytes, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::groups::NAME_MAX;
use crate::guard::guard_clone;
use crate::log::check_may_block;
use crate::owned::TextOut;
use crate::replica_host::tenure_log_position;
use crate::shards::{ShardsObject, tenure_shards};

const MESSAGE_MAX: usize = 4 << 20;

const STRONG: u64 = 0;

const EVENTUAL: u64 = u64::MAX;

/// A read in progress, from tenure_shards_begin_read().
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_read {
    /// Opaque.
    pub started_us: u64,
    /// Opaque.
    pub bound_us: u64,
}

/// Whether a replica may serve a read.
#[repr(i32)]
pub enum tenure_read_action {
    /// Serve the read now.
    Serve = 0,
    /// Serve the read after this replica has applied the log up to the returned position.
    Wait = 1,
    /// No read-index response is recent enough: send a request, or wait for the next response.
    Request = 2,
    /// Forward the read to the primary.
    Forward = 3,
}

/// Starts a read on any replica.
///
/// @param shards Shards handle.
/// @param level Consistency level: `strong` sees every write acknowledged before the read started,
///   `bounded_staleness:SECONDS` sees every write acknowledged at least SECONDS before the read
///   started, and `eventual` sees whatever the replica has applied.
/// @param out_read Receives the read, which needs no cleanup.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_begin_read(
    shards: tenure_shards,
    level: tenure_bytes,
    out_read: *mut tenure_read,
    err: ErrorOut,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let out = OutParameter::required(out_read, "out_read")?;
        // SAFETY: guaranteed by the caller.
        let read = s.0.begin_read(unsafe { text(level, "level", NAME_MAX)? })?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(read.into()) };
        Ok(())
    })
}

/// Decides whether this replica may serve a read. A replica that is not in sync forwards every
/// read.
///
/// Take the read's snapshot before this call, or repeat this call after the read. Otherwise the
/// shard could migrate away and be deleted between this call and the read.
///
/// @param shards Shards handle.
/// @param read The read.
/// @param shard Shard number.
/// @param applied Position up to which this replica has applied the primary's log.
/// @param out_action Receives a #tenure_read_action.
/// @param out_position Receives the position to wait for, or zeros. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback. Blocks until the routing table is first
///   loaded.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_may_read(
    shards: tenure_shards,
    read: tenure_read,
    shard: u32,
    applied: tenure_log_position,
    out_action: *mut i32,
    out_position: *mut tenure_log_position,
    err: ErrorOut,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let decision = OutParameter::required(out_action, "out_action")?;
        let position = OutParameter::optional(out_position, "out_position")?;
        let none = LogPosition::default();
        let (outcome, until) = match s.0.may_read(&read.into(), shard, applied.into())? {
            ReadDecision::Serve => (tenure_read_action::Serve, none),
            ReadDecision::Wait(position) => (tenure_read_action::Wait, position),
            ReadDecision::Request => (tenure_read_action::Request, none),
            ReadDecision::Forward => (tenure_read_action::Forward, none),
        };
        // SAFETY: guaranteed by the caller.
        unsafe {
            decision.set(outcome as i32);
            position.set(until.into());
        }
        Ok(())
    })
}

/// Builds a read-index request for the groups that this node replicates from the primary `peer`.
/// Send a request over the replication link every 200 ms, and whenever tenure_shards_may_read()
/// calls for a new request. The result is empty if this node replicates no group from `peer`.
///
/// @param shards Shards handle.
/// @param peer Node ID of the primary.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback. Blocks until the routing table is first
///   loaded.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_read_index_request(
    shards: tenure_shards,
    peer: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let request = s.0.read_index_request(unsafe { text(peer, "peer", NAME_MAX)? })?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&request) }
    })
}

/// Builds the primary's response to a read-index request. Calls the host's `position` callback on
/// the caller's thread, and waits up to 100 ms per group for in-flight writes.
///
/// @param shards Shards handle.
/// @param request Bytes from tenure_shards_read_index_request().
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the handle was opened without host callbacks; any error from the
///   host's `position` callback. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_read_index_respond(
    shards: tenure_shards,
    request: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let out = TextOut::new(out_text, out_len)?;
        check_may_block()?;
        // SAFETY: guaranteed by the caller.
        let response =
            s.0.read_index_respond(unsafe { bytes(request, "request", MESSAGE_MAX)? })?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(&response) }
    })
}

/// Records a primary's read-index response.
///
/// @param shards Shards handle.
/// @param response Bytes from tenure_shards_read_index_respond().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and non-blocking. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_read_index_receive(
    shards: tenure_shards,
    response: tenure_bytes,
    err: ErrorOut,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        // SAFETY: guaranteed by the caller.
        s.0.read_index_receive(unsafe { bytes(response, "response", MESSAGE_MAX)? })
    })
}

/// Returns a group's closed timestamp: all writes that started before this time have finished. The
/// timestamp is useful to hosts with multi-version storage.
///
/// @param shards Shards handle.
/// @param group Group name.
/// @param out_ms Receives the time in Unix ms by the primary's clock, or 0 if it is unknown.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND for an unknown group. Otherwise #TENURE_OK or a common
///   error.
/// @note Thread-safe. May be called from a callback. Blocks until the routing table is first
///   loaded.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_shards_closed_time(
    shards: tenure_shards,
    group: tenure_bytes,
    out_ms: *mut u64,
    err: ErrorOut,
) -> i32 {
    guard_clone(shards.id, err, |s: ShardsObject| {
        let out = OutParameter::required(out_ms, "out_ms")?;
        // SAFETY: guaranteed by the caller.
        let closed = s.0.closed_time(unsafe { text(group, "group", NAME_MAX)? })?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(closed.unwrap_or(0)) };
        Ok(())
    })
}

impl From<ReadTicket> for tenure_read {
    fn from(read: ReadTicket) -> tenure_read {
        let bound_us = match read.level {
            ReadLevel::Strong => STRONG,
            ReadLevel::Bounded(bound) => bound.as_micros().max(1) as u64,
            ReadLevel::Eventual => EVENTUAL,
        };
        tenure_read { started_us: read.started.as_micros(), bound_us }
    }
}

impl From<tenure_read> for ReadTicket {
    fn from(read: tenure_read) -> ReadTicket {
        let level = match read.bound_us {
            STRONG => ReadLevel::Strong,
            EVENTUAL => ReadLevel::Eventual,
            us => ReadLevel::Bounded(Duration::from_micros(us)),
        };
        ReadTicket { started: LocalTime::from_micros(read.started_us), level }
    }
}
