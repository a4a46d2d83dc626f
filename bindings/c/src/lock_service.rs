//! Runs a node on an external lock service that the host provides. See docs/guides/plug-ins.md.

use std::ffi::{c_char, c_void};
use std::sync::Arc;
use std::time::Duration;

use tenure::base::ids::NODE_ID_MAX;
use tenure::base::{Error, Result, Status};
use tenure::node::Node;
use tenure::plug::{AcquireOutcome, Capabilities, LockService, ReportedHolder};

use crate::args::{OutParameter, ms_up, reserved, sized, text};
use crate::base::{TENURE_FOREVER, tenure_bytes, tenure_error};
use crate::callback::{HostCallback, host_call, require_functions};
use crate::error::ErrorOut;
use crate::guard::guard;
use crate::node::{open_serving, prepare_open, register_node, tenure_node, tenure_node_opts};

/// Size of `tenure_lock_service` in its first release.
pub(crate) const LOCK_SERVICE_MIN_SIZE: usize = 136;

/// Adapts the C callbacks to [`LockService`].
pub(crate) struct HostLockService {
    node_id: String,
    caps: Capabilities,
    pub(crate) host: Arc<HostCallback<tenure_lock_service>>,
}

/// Capability: every grant has a fencing token from 1 to 2^63 - 1, which is higher than all earlier
/// tokens of the same key. No two keys share a token.
pub const TENURE_LOCK_SERVICE_FENCING: u32 = 1;

/// Capability: callers of `acquire` on all nodes are served in FIFO order.
pub const TENURE_LOCK_SERVICE_FAIR: u32 = 2;

/// Capability: the `holder` callback is linearizable.
pub const TENURE_LOCK_SERVICE_LINEARIZABLE_READS: u32 = 4;

/// The holder of a lock, for a lock service to fill in.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_lock_holder {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// The holder's token. Preset to 0, which means unknown.
    pub token: u64,
    /// Time until the grant expires, in ms. Preset to TENURE_FOREVER, which means unknown.
    pub remaining_ms: u64,
    /// The holder's node ID: 1 to 64 characters and a NUL.
    pub node: [c_char; 72],
}

/// Callbacks of a lock service. The library copies this struct.
///
/// Callbacks run on library threads with asynchronous signals blocked and 2 MiB of stack. They may
/// run concurrently, but `try_acquire`, `acquire`, `renew` and `release` are serialized per key.
/// The exception is a call that exceeds its timeout. The library stops waiting for such a call, so
/// the call may overlap the next call for the key. If that late call acquires the lock after all,
/// the library releases the lock. Callbacks must not throw, call longjmp, exit their thread or
/// close the node. `key` and `err` are valid until the callback returns.
///
/// Each callback returns #TENURE_OK or a status listed in its description below. If the outcome is
/// unknown, it returns #TENURE_ERR_UNAVAILABLE, and the library retries. Any other Tenure status is
/// returned by the API call that caused the callback. A return value that is not a Tenure status
/// counts as #TENURE_ERR_SERVICE_FAILED. A callback may describe a failure in `err->message`, which
/// is initially empty; the other fields of `err` are ignored.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_lock_service {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// `TENURE_LOCK_SERVICE_*` flags.
    pub capabilities: u32,
    /// TTLs are rounded up to a multiple of this, in ms. Default: 1.
    pub ttl_granularity_ms: u64,
    /// TTLs are raised to at least this, in ms. Default: 1.
    pub ttl_min_ms: u64,
    /// Maximum TTL in ms. Default: 86400000.
    pub ttl_max_ms: u64,
    /// This node's name in the service: 1 to 64 printable ASCII characters.
    pub node_id: tenure_bytes,
    /// Passed to every callback.
    pub user: *mut c_void,
    /// Required. If the lock is free, acquires it and stores its fencing token in `out_token`. A
    /// service without fencing tokens stores 0. If the lock is held, returns #TENURE_ERR_BUSY, and
    /// may store the holder's token.
    pub try_acquire: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            key: tenure_bytes,
            ttl_ms: u64,
            timeout_ms: u64,
            out_token: *mut u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Required. Releases the lock. Returns #TENURE_ERR_NOT_HOLDER, with no effect, if `token` is
    /// not the current grant. A failed release is retried only with #TENURE_LOCK_SERVICE_FENCING.
    pub release: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            key: tenure_bytes,
            token: u64,
            timeout_ms: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Required. Reports the holder, or returns #TENURE_ERR_NOT_FOUND if the lock is free.
    pub holder: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            key: tenure_bytes,
            timeout_ms: u64,
            out_holder: *mut tenure_lock_holder,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Extends the grant to `ttl_ms` from now. Returns #TENURE_ERR_NOT_HOLDER, with no effect, if
    /// `token` is not the current grant. If NULL, grants are not renewed.
    pub renew: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            key: tenure_bytes,
            token: u64,
            ttl_ms: u64,
            timeout_ms: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Like `try_acquire`, but waits for up to `wait_ms`. If NULL, the library polls `try_acquire`.
    pub acquire: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            key: tenure_bytes,
            ttl_ms: u64,
            wait_ms: u64,
            out_token: *mut u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Called once with `user`, on any thread, after the last callback has returned. Not called if
    /// the library rejects this struct, nor in a forked child. May be NULL.
    pub free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    /// Must be 0.
    pub reserved: [u64; 4],
}

/// Opens a node whose locks, renewals, events and gates use a lock service.
///
/// Call it through the macro tenure_node_open_with_service(), which supplies the first argument.
///
/// @param abi_version TENURE_ABI_VERSION.
/// @param opts Options, or NULL for the defaults.
/// @param service The callbacks. On success the library owns `service->user` until it calls
///   `service->free`.
/// @param out_node Receives the handle. Call tenure_node_close() and then tenure_node_free() on it.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_ABI_MISMATCH; #TENURE_ERR_INVALID_ARGUMENT for a missing callback, an
///   unknown capability, a `data_dir`, or a `node_id` that differs from the service's. Otherwise
///   #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_open_with_service_abi(
    abi_version: u32,
    opts: *const tenure_node_opts,
    service: *const tenure_lock_service,
    out_node: *mut tenure_node,
    err: ErrorOut,
) -> i32 {
    guard(err, || {
        // SAFETY: guaranteed by the caller.
        let config = unsafe { prepare_open(abi_version, opts)? };
        let out = OutParameter::required(out_node, "out_node")?;
        if service.is_null() {
            return Err(Error::invalid("service", "is NULL"));
        }
        // SAFETY: guaranteed by the caller.
        let service =
            unsafe { HostLockService::new(&sized(service, "service", LOCK_SERVICE_MIN_SIZE)?)? };
        service.host.clone().register(|| {
            let service = Arc::new(service);
            let node = open_serving(&config, || Node::open_with_service(&config, service))?;
            let handle = register_node(node)?;
            // SAFETY: guaranteed by the caller.
            unsafe { out.set(handle) };
            Ok(())
        })
    })
}

// SAFETY: the header requires thread-safe callbacks, and `user` is only passed to them. Other
// pointers are read before the struct is shared.
unsafe impl Send for tenure_lock_service {}

// SAFETY: as above.
unsafe impl Sync for tenure_lock_service {}

impl HostLockService {
    const NAME: &str = "lock service";

    /// # Safety
    /// Everything that the arguments point to must be readable.
    pub(crate) unsafe fn new(input: &tenure_lock_service) -> Result<HostLockService> {
        let known = TENURE_LOCK_SERVICE_FENCING
            | TENURE_LOCK_SERVICE_FAIR
            | TENURE_LOCK_SERVICE_LINEARIZABLE_READS;
        if input.capabilities & !known != 0 {
            return Err(Error::invalid(
                "service",
                format_args!("unknown capabilities {:#x}", input.capabilities & !known),
            ));
        }
        reserved("service", &input.reserved)?;
        let required = [
            ("try_acquire", input.try_acquire.is_some()),
            ("release", input.release.is_some()),
            ("holder", input.holder.is_some()),
        ];
        require_functions("service", &required)?;
        let has = |flag| input.capabilities & flag != 0;
        let caps = Capabilities {
            fencing: has(TENURE_LOCK_SERVICE_FENCING),
            renew: input.renew.is_some(),
            wait: input.acquire.is_some(),
            fair: has(TENURE_LOCK_SERVICE_FAIR),
            linearizable_reads: has(TENURE_LOCK_SERVICE_LINEARIZABLE_READS),
            ttl_granularity: Duration::from_millis(input.ttl_granularity_ms.max(1)),
            ttl_min: Duration::from_millis(input.ttl_min_ms.max(1)),
            ttl_max: Duration::from_millis(input.ttl_max_ms),
        };
        // SAFETY: guaranteed by the caller.
        let node_id = unsafe { text(input.node_id, "service.node_id", NODE_ID_MAX)? }.to_owned();
        Ok(HostLockService {
            node_id,
            caps,
            host: HostCallback::new(*input, input.user, input.free),
        })
    }
}

fn acquire_outcome(result: Result<()>, token: u64) -> Result<AcquireOutcome> {
    match result {
        Ok(()) => Ok(AcquireOutcome::Acquired { token }),
        Err(error) if error.status() == Status::Busy => Ok(AcquireOutcome::Held { token }),
        Err(error) => Err(error),
    }
}

/// Maps success to true and `NotHolder` to false. Other errors are passed on.
fn had_holder(result: Result<()>) -> Result<bool> {
    match result {
        Ok(()) => Ok(true),
        Err(error) if error.status() == Status::NotHolder => Ok(false),
        Err(error) => Err(error),
    }
}

impl LockService for HostLockService {
    fn node_id(&self) -> Result<String> {
        Ok(self.node_id.clone())
    }

    fn capabilities(&self) -> Capabilities {
        self.caps
    }

    fn try_acquire(&self, key: &[u8], ttl: Duration, timeout: Duration) -> Result<AcquireOutcome> {
        let (key, mut token) = (tenure_bytes::of(key), 0);
        let result = host_call!(self.try_acquire(key, ms_up(ttl), ms_up(timeout), &mut token));
        acquire_outcome(result, token)
    }

    fn release(&self, key: &[u8], token: u64, timeout: Duration) -> Result<bool> {
        had_holder(host_call!(self.release(tenure_bytes::of(key), token, ms_up(timeout))))
    }

    fn renew(&self, key: &[u8], token: u64, ttl: Duration, timeout: Duration) -> Result<bool> {
        had_holder(host_call!(self.renew(tenure_bytes::of(key), token, ms_up(ttl), ms_up(timeout))))
    }

    fn holder(&self, key: &[u8], timeout: Duration) -> Result<Option<ReportedHolder>> {
        let key = tenure_bytes::of(key);
        let struct_size = size_of::<tenure_lock_holder>() as u32;
        let mut out = tenure_lock_holder {
            struct_size,
            reserved0: 0,
            token: 0,
            remaining_ms: TENURE_FOREVER,
            node: [0; 72],
        };
        match host_call!(self.holder(key, ms_up(timeout), &mut out)) {
            Err(error) if error.status() == Status::NotFound => return Ok(None),
            result => result?,
        }
        let node: Vec<u8> = out.node.iter().map(|c| *c as u8).take_while(|b| *b != 0).collect();
        if node.is_empty() || node.len() > NODE_ID_MAX {
            return Err(Error::new(
                Status::ServiceFailed,
                format!(
                    "the lock service reported a holder ID of {} bytes; expected 1 to 64",
                    node.len()
                ),
            ));
        }
        let remaining =
            (out.remaining_ms != TENURE_FOREVER).then(|| Duration::from_millis(out.remaining_ms));
        Ok(Some(ReportedHolder {
            node: String::from_utf8_lossy(&node).into_owned(),
            token: out.token,
            remaining,
        }))
    }

    fn acquire(&self, key: &[u8], ttl: Duration, wait: Duration) -> Result<AcquireOutcome> {
        let (key, mut token) = (tenure_bytes::of(key), 0);
        let result = host_call!(self.acquire(key, ms_up(ttl), ms_up(wait), &mut token));
        acquire_outcome(result, token)
    }
}
