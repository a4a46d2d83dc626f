//! Lock services that a host provides as a table of functions.

use std::ffi::{c_char, c_void};
use std::sync::Arc;
use std::time::Duration;

use super::args::{OutParameter, ms_up, reserved, sized, text};
use super::callback::{HostCallback, host_call, require_functions};
use super::config::settings;
use super::guard::guard;
use super::log;
use super::node::published;
use super::types::{TENURE_FOREVER, tenure_bytes, tenure_config, tenure_error, tenure_node};
use crate::base::ids::NODE_ID_MAX;
use crate::base::{Error, Result, Status};
use crate::node::Node;
use crate::plug::{AcquireOutcome, Capabilities, LockService, ReportedHolder};

/// Every grant has a fencing token, 1 to 2^63-1. It is larger than those of all earlier grants
/// of the key, and never the same as another key's.
pub const TENURE_LOCK_SERVICE_FENCING: u32 = 1;
/// Callers that wait in `acquire`, on all nodes, get the lock in the order in which they came.
pub const TENURE_LOCK_SERVICE_FAIR: u32 = 2;
/// `holder` is linearizable: its answer reflects every call that has returned before.
pub const TENURE_LOCK_SERVICE_LINEARIZABLE_READS: u32 = 4;

/// The holder of a lock, as a lock service reports it.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_lock_holder {
    /// sizeof(tenure_lock_holder) of the library, which sets it before the call.
    pub struct_size: u32,
    /// 0.
    pub reserved0: u32,
    /// The holder's token. Set to 0 before the call, which stands for "not known".
    pub token: u64,
    /// Time until the grant ends, in ms. Set to TENURE_FOREVER before the call, which stands for
    /// "not known".
    pub remaining_ms: u64,
    /// The holder's node id, 1 to 64 characters, ended by a NUL.
    pub node: [c_char; 72],
}

/// A lock service that the host provides. Start from TENURE_LOCK_SERVICE_INIT. The library
/// copies the struct. docs/plug-ins.md explains each part.
///
/// The functions are called on threads of the library, with all signals blocked and 2 MiB of
/// stack. Several calls may run at once, but for one key never two of try_acquire, acquire,
/// renew and release, with one exception: a call that takes longer than its timeout_ms is given
/// up, and may go on beside the next one. Its thread is left to it, and a grant that it still
/// gets is released. An exception counts as a failure. The functions must not longjmp, end their
/// thread or close the node. `key` and `err` are valid until the function returns.
///
/// Each function returns a #tenure_status: #TENURE_OK; a status named at the function;
/// #TENURE_UNAVAILABLE when the answer cannot be known, and the library tries again; or another
/// status, which is passed on to the caller of the node. A number that is no status counts as
/// #TENURE_SERVICE_FAILED. The function may write a text to err->message, which is empty at
/// first; the library ignores the rest of *err.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_lock_service {
    /// sizeof(tenure_lock_service) of the header that the caller was compiled with.
    pub struct_size: u32,
    /// Any of the TENURE_LOCK_SERVICE_... flags. Unknown flags are refused.
    pub capabilities: u32,
    /// The service's ttl is a multiple of this, in ms; the library rounds up to it. 0 stands for 1.
    pub ttl_granularity_ms: u64,
    /// The shortest ttl that the service accepts, in ms; the library asks for at least this.
    pub ttl_min_ms: u64,
    /// The longest ttl that the service accepts, in ms; 0 stands for a day.
    pub ttl_max_ms: u64,
    /// The name under which the service knows this node: 1 to 64 printable ASCII characters.
    pub node_id: tenure_bytes,
    /// Passed to every function.
    pub user: *mut c_void,
    /// Takes the lock for ttl_ms if it is free. #TENURE_OK: *out_token is the grant's token, 0
    /// without fencing. #TENURE_BUSY: the lock is not free; *out_token is the holder's token, or
    /// stays 0. Required.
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
    /// Releases the lock. If `token` is not the current grant's, it does nothing and returns
    /// #TENURE_NOT_HOLDER. Required.
    pub release: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            key: tenure_bytes,
            token: u64,
            timeout_ms: u64,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Gets the holder of the lock. #TENURE_NOT_HOLDER: the lock is free. Required.
    pub holder: Option<
        unsafe extern "C-unwind" fn(
            user: *mut c_void,
            key: tenure_bytes,
            timeout_ms: u64,
            out_holder: *mut tenure_lock_holder,
            err: *mut tenure_error,
        ) -> i32,
    >,
    /// Extends the grant to ttl_ms from now. If `token` is not the current grant's, it does
    /// nothing and returns #TENURE_NOT_HOLDER. NULL: grants are not renewed.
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
    /// As try_acquire, but waits for the lock for at most wait_ms. NULL: the library calls
    /// try_acquire again and again.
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
    /// Called once with `user`, on any thread, when the service is no longer used and its last
    /// call has returned. Not called when the library has refused the service, nor in a forked
    /// child. May be NULL.
    pub free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    /// 0.
    pub reserved: [u64; 4],
}

/// Size of the struct in the first version that has it.
pub(super) const FIRST: usize = size_of::<tenure_lock_service>();

/// A lock service of the host, with its capabilities.
pub(super) struct HostLockService {
    node_id: String,
    caps: Capabilities,
    pub(super) host: Arc<HostCallback<tenure_lock_service>>,
}

// SAFETY: the functions may be called on any thread, as the header says, and `user` is only passed
// to them. `node_id` is read once, before the struct is shared.
unsafe impl Send for tenure_lock_service {}
// SAFETY: as above.
unsafe impl Sync for tenure_lock_service {}

impl HostLockService {
    /// Name of the host in error messages.
    const NAME: &str = "lock service";

    /// # Safety
    /// What `given` points to must be readable.
    pub(super) unsafe fn new(given: &tenure_lock_service) -> Result<HostLockService> {
        let known = TENURE_LOCK_SERVICE_FENCING
            | TENURE_LOCK_SERVICE_FAIR
            | TENURE_LOCK_SERVICE_LINEARIZABLE_READS;
        if given.capabilities & !known != 0 {
            return Err(Error::invalid(
                "service",
                format_args!("capabilities {:#x} are not known", given.capabilities & !known),
            ));
        }
        reserved("service", &given.reserved)?;
        let required = [
            ("try_acquire", given.try_acquire.is_some()),
            ("release", given.release.is_some()),
            ("holder", given.holder.is_some()),
        ];
        require_functions("service", &required)?;
        let of = |flag| given.capabilities & flag != 0;
        let least = Capabilities::default();
        let caps = Capabilities {
            fencing: of(TENURE_LOCK_SERVICE_FENCING),
            renew: given.renew.is_some(),
            wait: given.acquire.is_some(),
            fair: of(TENURE_LOCK_SERVICE_FAIR),
            linearizable_reads: of(TENURE_LOCK_SERVICE_LINEARIZABLE_READS),
            ttl_granularity: Duration::from_millis(given.ttl_granularity_ms.max(1)),
            ttl_min: Duration::from_millis(given.ttl_min_ms.max(1)),
            ttl_max: match given.ttl_max_ms {
                0 => least.ttl_max,
                ms => Duration::from_millis(ms),
            },
        };
        // SAFETY: the caller's promise.
        let node_id = unsafe { text(given.node_id, "service.node_id", NODE_ID_MAX)? }.to_owned();
        Ok(HostLockService {
            node_id,
            caps,
            host: HostCallback::new(*given, given.user, given.free),
        })
    }
}

/// Converts the result of an acquisition, which has set `token`.
fn acquire_outcome(result: Result<()>, token: u64) -> Result<AcquireOutcome> {
    match result {
        Ok(()) => Ok(AcquireOutcome::Acquired { token }),
        Err(error) if error.status() == Status::Busy => Ok(AcquireOutcome::Held { token }),
        Err(error) => Err(error),
    }
}

/// Converts the result of a call that needs a holder: false if there was none.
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

    fn try_acquire(&self, key: &[u8], ttl: Duration, limit: Duration) -> Result<AcquireOutcome> {
        let (key, mut token) = (tenure_bytes::of(key), 0);
        let result = host_call!(self.try_acquire(key, ms_up(ttl), ms_up(limit), &mut token));
        acquire_outcome(result, token)
    }

    fn release(&self, key: &[u8], token: u64, limit: Duration) -> Result<bool> {
        had_holder(host_call!(self.release(tenure_bytes::of(key), token, ms_up(limit))))
    }

    fn renew(&self, key: &[u8], token: u64, ttl: Duration, limit: Duration) -> Result<bool> {
        had_holder(host_call!(self.renew(tenure_bytes::of(key), token, ms_up(ttl), ms_up(limit))))
    }

    fn holder(&self, key: &[u8], limit: Duration) -> Result<Option<ReportedHolder>> {
        let key = tenure_bytes::of(key);
        let struct_size = size_of::<tenure_lock_holder>() as u32;
        let mut out = tenure_lock_holder {
            struct_size,
            reserved0: 0,
            token: 0,
            remaining_ms: TENURE_FOREVER,
            node: [0; 72],
        };
        if !had_holder(host_call!(self.holder(key, ms_up(limit), &mut out)))? {
            return Ok(None);
        }
        let node: Vec<u8> = out.node.iter().map(|c| *c as u8).take_while(|b| *b != 0).collect();
        if node.is_empty() || node.len() > NODE_ID_MAX {
            return Err(Error::new(
                Status::ServiceFailed,
                format!("holder: a node id of {} bytes", node.len()),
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

/// Opens a node over a lock service of the host: the node's sessions, renewals, events and gates
/// use that service. See docs/plug-ins.md.
///
/// Parameters: config - the settings, copied; 0 for the defaults; service - copied; out_node -
/// where the handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT for a function that is missing, an unknown
/// capability, a `data_dir`, or another `node_id` than the service's; #TENURE_IO; #TENURE_LIMIT;
/// #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE.
/// Memory: as tenure_node_open(). `user` is the library's after success, until it calls `free`.
/// After a failure it stays the caller's.
/// Threads: any.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_node_open_with_service(
    config: tenure_config,
    service: *const tenure_lock_service,
    out_node: *mut tenure_node,
    err: *mut tenure_error,
) -> i32 {
    guard(err, || {
        log::install_panic_hook();
        log::check_may_wait()?;
        let out = OutParameter::required(out_node, "out_node")?;
        if service.is_null() {
            return Err(Error::invalid("service", "is NULL"));
        }
        // SAFETY: the header asks for a readable struct of its stated size.
        let service = unsafe { HostLockService::new(&sized(service, "service", FIRST)?)? };
        service.host.clone().hand(|| {
            let config = settings(config)?;
            let service = Arc::new(service);
            let node =
                super::node::open_serving(&config, || Node::open_with_service(&config, service))?;
            let handle = published(node)?;
            // SAFETY: the header asks for a writable place.
            unsafe { out.set(handle) };
            Ok(())
        })
    })
}
