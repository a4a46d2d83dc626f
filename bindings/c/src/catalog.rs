//! The schema catalog: definitions that all hosts apply in the same order. See
//! docs/guides/catalog.md.
//!
//! A change is a list of steps, such as create or drop, that commit atomically. Each host stores a
//! position, which identifies the last change that the host has applied. A transaction holds a
//! catalog lease on the objects that it reads. A change has converged once every host has applied
//! it and no lease uses an older version of the changed objects.
//!
//! @warning Experimental: this API may change in any release.

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tenure::base::sync::lock;
use tenure::base::{Error, Result, Status};
use tenure::catalog::{
    Catalog, CatalogChange, CatalogLease, CatalogObject, CatalogOptions, CatalogPosition,
};

use crate::args::{OutParameter, SizedOut, bytes, sized, text};
use crate::base::tenure_bytes;
use crate::catalog_host::{
    CATALOG_OPTS_MIN_SIZE, CatalogCallbacks, TEXT_MAX, read_step, tenure_catalog_opts,
    tenure_catalog_step,
};
use crate::error::ErrorOut;
use crate::guard::{guard_blocking, guard_clone, guard_free, guard_on, guard_or};
use crate::host_slot::guard_free_with;
use crate::log::check_may_block;
use crate::node::{NodeObject, tenure_node};
use crate::table;
use crate::table::HandleObject;

const COMMITTED_MIN_SIZE: usize = size_of::<tenure_catalog_committed>();

const OBJECT_MIN_SIZE: usize = size_of::<tenure_catalog_object>();

#[derive(Clone)]
struct CatalogHandle(Catalog, Arc<CatalogCallbacks>);

impl HandleObject for CatalogHandle {
    const TYPE: u8 = 30;
    const NAME: &'static str = "catalog";
    fn poison(&self, reason: &str) {
        self.0.poison_node(reason);
    }
}

struct ChangeState {
    change: CatalogChange,
    /// Owns the string to which `pending_hosts` in the last commit's result points.
    pending_hosts: String,
}

#[derive(Clone)]
struct ChangeHandle(Arc<Mutex<ChangeState>>);

impl HandleObject for ChangeHandle {
    const TYPE: u8 = 31;
    const NAME: &'static str = "catalog change";
    fn poison(&self, reason: &str) {
        lock(&self.0).change.poison_node(reason);
    }
}

/// A *slot*: an entry of the table that maps C handles to objects. Successive leases reuse the
/// slot, each under a new handle. The slot holds the open lease and that lease's handle.
#[derive(Default)]
struct LeaseHandle(Mutex<Option<(u64, CatalogLease)>>);

impl HandleObject for LeaseHandle {
    const TYPE: u8 = 32;
    const NAME: &'static str = "catalog lease";
    fn poison(&self, reason: &str) {
        if let Some((_, lease)) = &*lock(&self.0) {
            lease.poison_node(reason);
        }
    }
}

impl LeaseHandle {
    #[inline]
    fn read<T>(&self, handle: u64, f: impl FnOnce(&mut CatalogLease) -> Result<T>) -> Result<T> {
        match &mut *lock(&self.0) {
            Some((lease_handle, lease)) if *lease_handle == handle => f(lease),
            _ => Err(finished_concurrently()),
        }
    }

    /// Removes the lease if it belongs to `handle`.
    #[inline]
    fn take(&self, handle: u64) -> Option<CatalogLease> {
        let mut slot = lock(&self.0);
        let matches = slot.as_ref().is_some_and(|(lease_handle, _)| *lease_handle == handle);
        if matches { slot.take().map(|(_, lease)| lease) } else { None }
    }
}

/// Handle of an empty slot for this thread's next lease, or 0.
struct SpareLease(Cell<u64>);

impl Drop for SpareLease {
    fn drop(&mut self) {
        table::remove::<LeaseHandle>(self.0.get());
    }
}

thread_local! {
    static SPARE: SpareLease = const { SpareLease(Cell::new(0)) };
}

/// A host's connection to the catalog.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog {
    /// Opaque.
    pub id: u64,
}

/// A change: a list of steps that commit atomically. Use a change from one thread at a time.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_change {
    /// Opaque.
    pub id: u64,
}

/// A transaction's lease on the objects that it reads.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_lease {
    /// Opaque.
    pub id: u64,
}

/// Result of a committed change.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_committed {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// 1 if all hosts have applied the change and no transaction uses an older version; otherwise
    /// 0.
    pub converged: i32,
    /// The position that a host reaches by applying the change.
    pub position: [u8; 24],
    /// Names of the hosts for which the change is still waiting, separated by newlines. Valid until
    /// the change is committed again or freed.
    pub pending_hosts: tenure_bytes,
}

/// An object as a lease sees it. Its strings are valid until the lease ends.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_object {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// Object ID, never reused.
    pub id: u64,
    /// ID of the parent, or 0.
    pub parent: u64,
    /// Version, from 1. A parent's version also increases when its children change.
    pub version: u64,
    /// Object kind.
    pub kind: tenure_bytes,
    /// Object name.
    pub name: tenure_bytes,
    /// Definition, in the host's format.
    pub payload: tenure_bytes,
}

/// Registers this process as a catalog host. From then on, an object can change again only after
/// this host has applied the object's previous change and has ended its leases on older versions of
/// the object. Changes stop waiting for this host if its session expires.
///
/// @param node Node handle.
/// @param opts Options and callbacks. On success the library owns `opts->user` until it calls
///   `opts->free`.
/// @param out_catalog Receives the handle. Call tenure_catalog_close() and then
///   tenure_catalog_free() on it.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_DATA_FOREIGN if `opts->position` belongs to another catalog or is ahead of
///   this catalog; #TENURE_ERR_UNSUPPORTED if the catalog has object kinds that the host does not
///   support; #TENURE_ERR_MISUSE if the node already has a catalog. Otherwise #TENURE_OK or a
///   common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_open(
    node: tenure_node,
    opts: *const tenure_catalog_opts,
    out_catalog: *mut tenure_catalog,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_catalog, "out_catalog")?;
        check_may_block()?;
        if opts.is_null() {
            return Err(Error::invalid("opts", "is NULL"));
        }
        // SAFETY: guaranteed by the caller.
        let opts = unsafe { sized(opts, "opts", CATALOG_OPTS_MIN_SIZE)? };
        // SAFETY: guaranteed by the caller.
        let (position, kinds) = unsafe {
            (bytes(opts.position, "position", TEXT_MAX)?, text(opts.kinds, "kinds", TEXT_MAX)?)
        };
        let kinds = kinds.split(',').filter(|kind| !kind.is_empty()).map(str::to_owned).collect();
        let options = CatalogOptions { position: CatalogPosition::from_bytes(position)?, kinds };
        CatalogCallbacks::register(opts, |host| {
            let object = CatalogHandle(n.node.catalog_open(&options, host.clone())?, host);
            let id = table::insert(object.clone())
                .inspect_err(|_| drop(object.0.close(Duration::MAX)))?;
            // SAFETY: guaranteed by the caller.
            unsafe { out.set(tenure_catalog { id }) };
            Ok(())
        })
    })
}

/// Closes the catalog. Changes no longer wait for this host's leases. Those leases therefore
/// protect nothing, and tenure_catalog_lease_finish() fails for them. Idempotent.
///
/// @param catalog Catalog handle.
/// @param timeout_ms Maximum wait for a running callback, in ms. If the callback takes longer, this
///   call stops waiting. The node cannot open another catalog until that callback returns.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_close(
    catalog: tenure_catalog,
    timeout_ms: u64,
    err: ErrorOut,
) -> i32 {
    guard_blocking(catalog.id, err, |c: CatalogHandle| c.0.close(Duration::from_millis(timeout_ms)))
}

/// Closes the catalog if it is still open, and frees the handle.
///
/// Waits without a timeout for running callbacks, and then calls the host's `free`. Because of this
/// wait, do not hold a lock that a callback needs. No callback runs after this function returns.
/// Inside a host callback, this function does not wait, and `free` is called when the last callback
/// has returned.
///
/// @param catalog Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_catalog_free(catalog: tenure_catalog) {
    guard_free_with(catalog.id, |CatalogHandle(catalog, callbacks)| {
        // `close` fails inside a callback. In that case, dropping the catalog closes it.
        drop(catalog.close(Duration::ZERO));
        callbacks.host.release();
    });
}

/// Starts a change.
///
/// @param catalog Catalog handle.
/// @param out_change Receives the handle. Free it with tenure_catalog_change_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_change_begin(
    catalog: tenure_catalog,
    out_change: *mut tenure_catalog_change,
    err: ErrorOut,
) -> i32 {
    guard_clone(catalog.id, err, |c: CatalogHandle| {
        let out = OutParameter::required(out_change, "out_change")?;
        let state = ChangeState { change: c.0.change(), pending_hosts: String::new() };
        let id = table::insert(ChangeHandle(Arc::new(Mutex::new(state))))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_catalog_change { id }) };
        Ok(())
    })
}

/// Adds a step to a change. The step is validated at commit, against the result of the preceding
/// steps.
///
/// @param change Change handle.
/// @param step The step. Fields that its action does not use must be empty.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_MISUSE if the change was, or may have been, committed. Otherwise #TENURE_OK
///   or a common error.
/// @note Use a change from one thread at a time.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_change_add(
    change: tenure_catalog_change,
    step: *const tenure_catalog_step,
    err: ErrorOut,
) -> i32 {
    guard_clone(change.id, err, |c: ChangeHandle| {
        // SAFETY: guaranteed by the caller.
        let step = unsafe { OutParameter::required(step.cast_mut(), "step")?.get() };
        let step = step.ok_or_else(|| Error::invalid("step", "is NULL"))?;
        // SAFETY: guaranteed by the caller.
        let step = unsafe { read_step(&step)? };
        lock(&c.0).change.add(step)
    })
}

/// Commits a change. First waits for earlier changes of the same objects to converge. After the
/// commit, waits for this change to converge. If that second wait times out, the call still
/// succeeds, but this host may not have applied the change yet.
///
/// @param change Change handle.
/// @param wait_ms Maximum wait in ms, or TENURE_FOREVER.
/// @param out_committed Receives the result. Initialize it with TENURE_CATALOG_COMMITTED_INIT.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK once committed, even if not converged. After #TENURE_ERR_UNAVAILABLE the
///   outcome is unknown: commit again, which is idempotent. The outcome may also be unknown after
///   #TENURE_ERR_CLOSED and #TENURE_ERR_POISONED. Any other status means that nothing was
///   committed: #TENURE_ERR_EXISTS; #TENURE_ERR_NOT_FOUND; #TENURE_ERR_CONFLICT, with the actual
///   version in `err->token`; #TENURE_ERR_UNSAFE if a dropped object has children;
///   #TENURE_ERR_NOT_CONVERGED if an earlier change is waiting for hosts; #TENURE_ERR_UNSUPPORTED
///   if a host does not support a kind; the status from `check_batch`; or a common error.
/// @note Blocking. Use a change from one thread at a time. Returns #TENURE_ERR_WOULD_DEADLOCK in a
///   callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_change_commit(
    change: tenure_catalog_change,
    wait_ms: u64,
    out_committed: *mut tenure_catalog_committed,
    err: ErrorOut,
) -> i32 {
    guard_clone(change.id, err, |c: ChangeHandle| {
        // SAFETY: guaranteed by the caller.
        let out = unsafe { SizedOut::new(out_committed, "out_committed", COMMITTED_MIN_SIZE)? };
        check_may_block()?;
        let mut state = lock(&c.0);
        let result = state.change.commit(Duration::from_millis(wait_ms))?;
        state.pending_hosts = result.pending_hosts.join("\n");
        let committed = tenure_catalog_committed {
            struct_size: 0,
            converged: i32::from(result.converged),
            position: result.position.to_bytes(),
            pending_hosts: tenure_bytes::of(state.pending_hosts.as_bytes()),
        };
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(committed) };
        Ok(())
    })
}

/// Frees the handle. An uncommitted change is rolled back.
///
/// @param change Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_catalog_change_free(change: tenure_catalog_change) {
    guard_free::<ChangeHandle>(change.id);
}

/// Opens a transaction's lease, without a network request.
///
/// @param catalog Catalog handle.
/// @param out_lease Receives the handle. End it with tenure_catalog_lease_finish() or
///   tenure_catalog_lease_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNAVAILABLE if the host is still lagging after `request_timeout_ms`, or
///   immediately in a callback. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback. Blocks only while this host is lagging, that
///   is, catching up with the catalog after startup or after its session expired.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_lease_open(
    catalog: tenure_catalog,
    out_lease: *mut tenure_catalog_lease,
    err: ErrorOut,
) -> i32 {
    let publish = |lease| {
        let out = OutParameter::required(out_lease, "out_lease")?;
        let id = insert_lease(lease)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_catalog_lease { id }) };
        Ok(())
    };
    let mut is_lagging = false;
    let status = guard_on(catalog.id, err, |c: &CatalogHandle| match c.0.try_lease() {
        Some(lease) => publish(lease),
        None => {
            is_lagging = true;
            Ok(())
        }
    });
    if is_lagging {
        // `lease` blocks, so call it on a clone. Another thread can then free the handle during the
        // wait.
        return guard_clone(catalog.id, err, |c: CatalogHandle| publish(c.0.lease()?));
    }
    status
}

/// Returns an object as of the time the lease was opened. The object's next change does not
/// converge until the lease ends.
///
/// @param lease Catalog lease handle.
/// @param kind Object kind.
/// @param name Object name.
/// @param out_object Receives the object. Initialize it with TENURE_CATALOG_OBJECT_INIT.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND; #TENURE_ERR_REPLACED if the object changed after the lease was
///   opened but before the lease first read it, so the transaction must restart;
///   #TENURE_ERR_EXPIRED if the session has expired. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_lease_get(
    lease: tenure_catalog_lease,
    kind: tenure_bytes,
    name: tenure_bytes,
    out_object: *mut tenure_catalog_object,
    err: ErrorOut,
) -> i32 {
    guard_on(lease.id, err, |l: &LeaseHandle| {
        // SAFETY: guaranteed by the caller.
        let out = unsafe { SizedOut::new(out_object, "out_object", OBJECT_MIN_SIZE)? };
        // SAFETY: guaranteed by the caller.
        let (kind, name) =
            unsafe { (bytes(kind, "kind", TEXT_MAX)?, bytes(name, "name", TEXT_MAX)?) };
        let object = l.read(lease.id, |lease| Ok(object_to_c(lease.get(kind, name)?.object())))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(object) };
        Ok(())
    })
}

/// Returns a child of an object, like tenure_catalog_lease_get().
///
/// @param lease Catalog lease handle.
/// @param kind Kind of the parent.
/// @param name Name of the parent.
/// @param index Index of the child, from 0.
/// @param out_object Receives the child. Initialize it with TENURE_CATALOG_OBJECT_INIT.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_NOT_FOUND if there is no such parent or child; #TENURE_ERR_REPLACED;
///   #TENURE_ERR_EXPIRED. Otherwise #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_lease_child(
    lease: tenure_catalog_lease,
    kind: tenure_bytes,
    name: tenure_bytes,
    index: usize,
    out_object: *mut tenure_catalog_object,
    err: ErrorOut,
) -> i32 {
    guard_on(lease.id, err, |l: &LeaseHandle| {
        // SAFETY: guaranteed by the caller.
        let out = unsafe { SizedOut::new(out_object, "out_object", OBJECT_MIN_SIZE)? };
        // SAFETY: guaranteed by the caller.
        let (kind, name) =
            unsafe { (bytes(kind, "kind", TEXT_MAX)?, bytes(name, "name", TEXT_MAX)?) };
        let child = l.read(lease.id, |lease| {
            let parent = lease.get(kind, name)?;
            let requested_child = parent.children().nth(index).map(|child| object_to_c(child));
            requested_child.ok_or_else(|| {
                let name = &parent.object().name;
                Error::new(Status::NotFound, format!("{name} has no child at index {index}"))
            })
        })?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(child) };
        Ok(())
    })
}

/// Returns whether an object read through the lease has changed since the lease was opened. If so,
/// the lease stays valid, but it blocks any further change of the object. A long transaction should
/// then finish soon.
///
/// @param lease Catalog lease handle.
/// @param out_replaced Receives the result.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_lease_replaced(
    lease: tenure_catalog_lease,
    out_replaced: *mut bool,
    err: ErrorOut,
) -> i32 {
    guard_on(lease.id, err, |l: &LeaseHandle| {
        let out = OutParameter::required(out_replaced, "out_replaced")?;
        let replaced = l.read(lease.id, |lease| Ok(lease.is_replaced()))?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(replaced) };
        Ok(())
    })
}

/// Ends a lease and frees its handle, even on failure. Call it after the transaction takes effect
/// and before acknowledging the transaction.
///
/// @param lease Catalog lease handle.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK if the transaction may be acknowledged. After any error, do not acknowledge
///   the transaction. #TENURE_ERR_EXPIRED means that the session has expired. Changes then stopped
///   waiting for this lease, so the transaction may have used definitions that are two or more
///   versions old.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_lease_finish(
    lease: tenure_catalog_lease,
    err: ErrorOut,
) -> i32 {
    let status = guard_on(lease.id, err, |l: &LeaseHandle| {
        l.take(lease.id).map_or_else(|| Err(finished_concurrently()), CatalogLease::finish)
    });
    if status == Status::Ok as i32 {
        guard_or((), || recycle(lease.id));
    } else {
        // After a panic, the lease is still in its slot.
        tenure_catalog_lease_free(lease);
    }
    status
}

/// Ends the lease of a transaction that was rolled back, and frees its handle.
///
/// @param lease Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_catalog_lease_free(lease: tenure_catalog_lease) {
    guard_or((), || {
        // In a forked child, the lease belongs to the parent.
        if let Ok(handle) = table::pin::<LeaseHandle>(lease.id) {
            drop(handle.take(lease.id));
        }
        recycle(lease.id);
    });
}

/// Stores a lease and returns its handle.
#[inline]
fn insert_lease(lease: CatalogLease) -> Result<u64> {
    let spare = SPARE.try_with(|spare| spare.0.replace(0)).unwrap_or(0);
    let pinned = if spare == 0 { None } else { table::pin::<LeaseHandle>(spare).ok() };
    if let Some(handle) = pinned {
        *lock(&handle.0) = Some((spare, lease));
        return Ok(spare);
    }
    let handle = table::insert(LeaseHandle::default())?;
    *lock(&table::pin::<LeaseHandle>(handle)?.0) = Some((handle, lease));
    Ok(handle)
}

/// Invalidates the handle of a finished lease, and keeps its slot for reuse.
#[inline]
fn recycle(handle: u64) {
    let Some(next) = table::rename::<LeaseHandle>(handle) else {
        table::remove::<LeaseHandle>(handle);
        return;
    };
    let previous = SPARE.try_with(|spare| spare.0.replace(next)).unwrap_or(next);
    if previous != 0 {
        table::remove::<LeaseHandle>(previous);
    }
}

#[cold]
fn finished_concurrently() -> Error {
    Error::new(Status::BadHandle, "cannot use the catalog lease: another thread is finishing it")
}

fn object_to_c(object: &CatalogObject) -> tenure_catalog_object {
    tenure_catalog_object {
        struct_size: 0,
        reserved0: 0,
        id: object.id,
        parent: object.parent,
        version: object.version,
        kind: tenure_bytes::of(object.name.kind.as_bytes()),
        name: tenure_bytes::of(object.name.name.as_bytes()),
        payload: tenure_bytes::of(&object.payload),
    }
}
