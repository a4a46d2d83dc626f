//! The catalog: its host, changes, and leases of definitions.

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::args::{OutParameter, SizedOut, bytes, sized, text};
use super::catalog_host::{
    CATALOG_OPTS_FIRST, SchemaFunctions, TEXT_MAX, read_step, tenure_catalog_opts,
    tenure_catalog_step,
};
use super::guard::{guard_blocking, guard_clone, guard_free, guard_on, guard_or};
use super::log;
use super::node::NodeObject;
use super::table::{self, HandleObject};
use super::types::{tenure_bytes, tenure_error, tenure_node};
use crate::base::sync::lock;
use crate::base::{Error, Result, Status};
use crate::node::catalog::{
    Catalog, CatalogChange, CatalogLease, CatalogObject, CatalogOptions, CatalogPosition,
};

/// The catalog of a node, as its host uses it. 0 names none. Any thread may use it.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog {
    /// Opaque.
    pub id: u64,
}

/// Steps that are committed together. 0 names none. One thread at a time may use it.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_change {
    /// Opaque.
    pub id: u64,
}

/// Lease of one transaction on the objects that it reads. 0 names none. Any thread may use it.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_lease {
    /// Opaque.
    pub id: u64,
}

/// A change that has happened. Start from TENURE_CATALOG_COMMITTED_INIT.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_committed {
    /// sizeof(tenure_catalog_committed), set before the call.
    pub struct_size: u32,
    /// 1 if all hosts have applied the change, and no transaction uses a version before it; else 0.
    pub is_settled: i32,
    /// Position of a host that has applied the change.
    pub position: [u8; 24],
    /// Names of the hosts for which it has not settled, separated by newlines. Valid until the
    /// change is committed again or freed.
    pub waits_for: tenure_bytes,
}

/// Object as a lease sees it. Start from TENURE_CATALOG_OBJECT_INIT. What the fields point to is
/// the library's, and valid until the lease ends.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_object {
    /// sizeof(tenure_catalog_object), set before the call.
    pub struct_size: u32,
    /// 0.
    pub reserved0: u32,
    /// Number of the object, never used again.
    pub id: u64,
    /// Number of its parent; 0 for none.
    pub parent: u64,
    /// Version, from 1. That of a parent also rises with each change of its children.
    pub version: u64,
    /// Kind of the object.
    pub kind: tenure_bytes,
    /// Its name.
    pub name: tenure_bytes,
    /// Definition in the form of the host.
    pub payload: tenure_bytes,
}

/// Sizes of these structs in their first version.
const COMMITTED_FIRST: usize = size_of::<tenure_catalog_committed>();
const OBJECT_FIRST: usize = size_of::<tenure_catalog_object>();

#[derive(Clone)]
struct CatalogHandle(Catalog);

impl HandleObject for CatalogHandle {
    const TYPE: u8 = 30;
    const NAME: &'static str = "catalog";
    fn poison(&self, why: &str) {
        self.0.poison_node(why);
    }
}

struct ChangeState {
    change: CatalogChange,
    /// Names that the result of the last commit points to.
    waits_for: String,
}

#[derive(Clone)]
struct ChangeHandle(Arc<Mutex<ChangeState>>);

impl HandleObject for ChangeHandle {
    const TYPE: u8 = 31;
    const NAME: &'static str = "change of the catalog";
    fn poison(&self, why: &str) {
        lock(&self.0).change.poison_node(why);
    }
}

/// Place of one lease after the other, each with a handle of its own. It has the handle and the lease
/// that is open; `None` once it was finished.
#[derive(Default)]
struct LeaseHandle(Mutex<Option<(u64, CatalogLease)>>);

impl HandleObject for LeaseHandle {
    const TYPE: u8 = 32;
    const NAME: &'static str = "lease of the catalog";
    fn poison(&self, why: &str) {
        if let Some((_, lease)) = &*lock(&self.0) {
            lease.poison_node(why);
        }
    }
}

impl LeaseHandle {
    #[inline]
    fn read<T>(&self, handle: u64, f: impl FnOnce(&mut CatalogLease) -> Result<T>) -> Result<T> {
        match &mut *lock(&self.0) {
            Some((of, lease)) if *of == handle => f(lease),
            _ => Err(ended()),
        }
    }

    /// Takes the lease with this handle out.
    #[inline]
    fn take(&self, handle: u64) -> Option<CatalogLease> {
        let mut place = lock(&self.0);
        let is_it = place.as_ref().is_some_and(|(of, _)| *of == handle);
        if is_it { place.take().map(|(_, lease)| lease) } else { None }
    }
}

/// Handle of an empty place, for the next lease of this thread; 0 for none.
struct SpareLease(Cell<u64>);

impl Drop for SpareLease {
    fn drop(&mut self) {
        table::remove::<LeaseHandle>(self.0.get());
    }
}

thread_local! {
    static SPARE: SpareLease = const { SpareLease(Cell::new(0)) };
}

/// Gives a lease a handle.
#[inline]
fn place(lease: CatalogLease) -> Result<u64> {
    let spare = SPARE.try_with(|spare| spare.0.replace(0)).unwrap_or(0);
    let found = if spare == 0 { None } else { table::pin::<LeaseHandle>(spare).ok() };
    if let Some(handle) = found {
        *lock(&handle.0) = Some((spare, lease));
        return Ok(spare);
    }
    let handle = table::insert(LeaseHandle::default())?;
    *lock(&table::pin::<LeaseHandle>(handle)?.0) = Some((handle, lease));
    Ok(handle)
}

/// Frees the handle of a lease that has ended, and keeps its place for the next one.
#[inline]
fn vacate(handle: u64) {
    let Some(next) = table::rename::<LeaseHandle>(handle) else {
        table::remove::<LeaseHandle>(handle);
        return;
    };
    let former = SPARE.try_with(|spare| spare.0.replace(next)).unwrap_or(next);
    if former != 0 {
        table::remove::<LeaseHandle>(former);
    }
}

#[cold]
fn ended() -> Error {
    Error::new(Status::BadHandle, "the lease is being finished by another thread")
}

/// Makes this process a host of the cluster's catalog: definitions such as collections and indexes,
/// which all hosts apply in the same order. docs/catalog.md is the guide. From now on a change of
/// an object goes on only once this host has applied the change before, and its leases on older
/// versions have ended, or its session has.
///
/// Parameters: node; opts - copied; out_catalog - where the handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_DATA_FOREIGN for a position of another
/// catalog, or a later one than this catalog has reached; #TENURE_UNSUPPORTED if there are objects
/// of kinds that the host does not know; #TENURE_MISUSE if the node has a catalog already, and for
/// a node over a lock service; #TENURE_FORBIDDEN; #TENURE_UNAVAILABLE; #TENURE_IO; #TENURE_LIMIT;
/// #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE;
/// #TENURE_FORKED.
/// Memory: end it with tenure_catalog_close(), free the handle with tenure_catalog_free(). `user`
/// is the library's after success, until it calls `free`. After a failure it stays the caller's.
/// Threads: any; waits for the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_open(
    node: tenure_node,
    opts: *const tenure_catalog_opts,
    out_catalog: *mut tenure_catalog,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_catalog, "out_catalog")?;
        log::check_may_wait()?;
        if opts.is_null() {
            return Err(Error::invalid("opts", "is NULL"));
        }
        // SAFETY: the header asks for a readable struct of its stated size.
        let opts = unsafe { sized(opts, "opts", CATALOG_OPTS_FIRST)? };
        // SAFETY: the header asks for readable bytes.
        let (position, kinds) = unsafe {
            (bytes(opts.position, "position", TEXT_MAX)?, text(opts.kinds, "kinds", TEXT_MAX)?)
        };
        let kinds = kinds.split(',').filter(|kind| !kind.is_empty()).map(str::to_owned).collect();
        let options = CatalogOptions { position: CatalogPosition::from_bytes(position)?, kinds };
        let host = SchemaFunctions::new(opts)?;
        host.0.hand(|| {
            let object = CatalogHandle(n.node.catalog_open(&options, Arc::new(host.clone()))?);
            let id = table::insert(object.clone())
                .inspect_err(|_| drop(object.0.close(Duration::MAX)))?;
            // SAFETY: the header asks for a writable place.
            unsafe { out.set(tenure_catalog { id }) };
            Ok(())
        })
    })
}

/// Closes the catalog of a node. Nobody waits for its leases any more, so that they fail when they
/// are finished. Closing twice is no error.
///
/// Parameters: catalog; timeout_ms - how long to wait for a call of the host; one that takes longer
/// is left behind, and until it returns the node can open no other catalog; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_WOULD_DEADLOCK in a callback; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: the handle stays until tenure_catalog_free().
/// Threads: any; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_close(
    catalog: tenure_catalog,
    timeout_ms: u64,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(catalog.id, err, |c: CatalogHandle| c.0.close(Duration::from_millis(timeout_ms)))
}

/// Frees the handle. A catalog that was not closed is closed, without waiting for the host.
///
/// Parameters: catalog - may be 0 or already freed. Other threads may be inside calls on it.
/// Returns: nothing.
/// Threads: any, also in callbacks. In a forked child it does nothing.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_catalog_free(catalog: tenure_catalog) {
    guard_free::<CatalogHandle>(catalog.id);
}

/// Begins a change of the catalog. Its steps happen together or not at all.
///
/// Parameters: catalog; out_change - where the handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT; #TENURE_BAD_HANDLE;
/// #TENURE_FORKED.
/// Memory: free the handle with tenure_catalog_change_free().
/// Threads: any.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_change_begin(
    catalog: tenure_catalog,
    out_change: *mut tenure_catalog_change,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(catalog.id, err, |c: CatalogHandle| {
        let out = OutParameter::required(out_change, "out_change")?;
        let state = ChangeState { change: c.0.change(), waits_for: String::new() };
        let id = table::insert(ChangeHandle(Arc::new(Mutex::new(state))))?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(tenure_catalog_change { id }) };
        Ok(())
    })
}

/// Adds a step to a change. It is judged with the whole change, on what the steps before it leave.
///
/// Parameters: change; step - copied; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT for a name, kind, definition or flag that no
/// object can have; #TENURE_MISUSE once the change was committed, or may have been;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: nothing of the caller's is kept.
/// Threads: one at a time.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_change_add(
    change: tenure_catalog_change,
    step: *const tenure_catalog_step,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(change.id, err, |c: ChangeHandle| {
        // SAFETY: the header asks for a readable step; its alignment is checked.
        let step = unsafe { OutParameter::required(step.cast_mut(), "step")?.get() };
        let step = step.ok_or_else(|| Error::invalid("step", "is NULL"))?;
        // SAFETY: the header asks for readable bytes.
        let step = unsafe { read_step(&step)? };
        lock(&c.0).change.add(step)
    })
}

/// Commits a change, and waits until it has settled. Before that, it waits for earlier changes of
/// the same objects to settle. Once the change has happened the result is #TENURE_OK, settled or
/// not. This host has applied it then, unless it has not done so in time.
///
/// Parameters: change; wait_ms - how long to wait, or TENURE_FOREVER; out_committed - the result;
/// err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_UNAVAILABLE if the change may have happened: commit it again, which
/// has no second effect. So it may after #TENURE_CLOSED and #TENURE_POISONED, if this node began to
/// send it. After any other status nothing has happened: #TENURE_EXISTS;
/// #TENURE_NOT_FOUND; #TENURE_CONFLICT if an object has another version, which is err->token;
/// #TENURE_UNSAFE with the children of a dropped object; #TENURE_NOT_CONVERGED with the hosts that an
/// earlier change waits for; #TENURE_UNSUPPORTED with a host that does not know a kind;
/// #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT; #TENURE_FORBIDDEN; the status of the host's
/// `check_batch`; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: out_committed->waits_for is the library's.
/// Threads: one at a time; waits.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_change_commit(
    change: tenure_catalog_change,
    wait_ms: u64,
    out_committed: *mut tenure_catalog_committed,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(change.id, err, |c: ChangeHandle| {
        // SAFETY: the header asks for a writable struct of its stated size.
        let out = unsafe { SizedOut::new(out_committed, "out_committed", COMMITTED_FIRST)? };
        log::check_may_wait()?;
        let mut state = lock(&c.0);
        let done = state.change.commit(Duration::from_millis(wait_ms))?;
        state.waits_for = done.waits_for.join("\n");
        let committed = tenure_catalog_committed {
            struct_size: 0,
            is_settled: i32::from(done.settled),
            position: done.position.to_bytes(),
            waits_for: tenure_bytes::of(state.waits_for.as_bytes()),
        };
        // SAFETY: as above.
        unsafe { out.set(committed) };
        Ok(())
    })
}

/// Frees the handle. A change that was not committed is rolled back.
///
/// Parameters: change - may be 0 or already freed.
/// Returns: nothing.
/// Threads: any, also in callbacks. In a forked child it does nothing.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_catalog_change_free(change: tenure_catalog_change) {
    guard_free::<ChangeHandle>(change.id);
}

/// Opens the lease of a transaction. It sends nothing, and waits only while this host is behind:
/// after its start, or after its session has ended.
///
/// Parameters: catalog; out_lease - where the handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_UNAVAILABLE if the host is still behind after the setting
/// `request_timeout_ms`, at once in a callback; #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT;
/// #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: end it with tenure_catalog_lease_finish(), or without a result with
/// tenure_catalog_lease_free().
/// Threads: any.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_lease_open(
    catalog: tenure_catalog,
    out_lease: *mut tenure_catalog_lease,
    err: *mut tenure_error,
) -> i32 {
    let give = |lease| {
        let out = OutParameter::required(out_lease, "out_lease")?;
        let id = place(lease)?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(tenure_catalog_lease { id }) };
        Ok(())
    };
    let mut is_behind = false;
    let status = guard_on(catalog.id, err, |c: &CatalogHandle| match c.0.try_lease() {
        Some(lease) => give(lease),
        None => {
            is_behind = true;
            Ok(())
        }
    });
    if is_behind {
        // Only a clone may wait.
        return guard_clone(catalog.id, err, |c: CatalogHandle| give(c.0.lease()?));
    }
    status
}

fn plain_object(object: &CatalogObject) -> tenure_catalog_object {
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

/// Gets an object as it was when the lease was opened. The next change of it waits until the lease
/// has ended.
///
/// Parameters: lease; kind, name - of the object; out_object - the object; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_NOT_FOUND; #TENURE_REPLACED if it has changed since, so that the
/// transaction has to begin anew; #TENURE_EXPIRED once the session has ended;
/// #TENURE_INVALID_ARGUMENT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: what the object points to is the library's until the lease ends.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_lease_get(
    lease: tenure_catalog_lease,
    kind: tenure_bytes,
    name: tenure_bytes,
    out_object: *mut tenure_catalog_object,
    err: *mut tenure_error,
) -> i32 {
    guard_on(lease.id, err, |l: &LeaseHandle| {
        // SAFETY: the header asks for a writable struct of its stated size.
        let out = unsafe { SizedOut::new(out_object, "out_object", OBJECT_FIRST)? };
        // SAFETY: the header asks for readable bytes.
        let (kind, name) =
            unsafe { (bytes(kind, "kind", TEXT_MAX)?, bytes(name, "name", TEXT_MAX)?) };
        let object = l.read(lease.id, |lease| Ok(plain_object(lease.get(kind, name)?.object())))?;
        // SAFETY: as above.
        unsafe { out.set(object) };
        Ok(())
    })
}

/// Gets a child of an object, as tenure_catalog_lease_get() gets the object.
///
/// Parameters: lease; kind, name - of the parent; index - 0 for the first child; out_object - the
/// child; err - may be NULL.
/// Returns: #TENURE_NOT_FOUND if there is no parent, or it has at most `index` children; otherwise
/// as tenure_catalog_lease_get().
/// Memory: as tenure_catalog_lease_get().
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_lease_child(
    lease: tenure_catalog_lease,
    kind: tenure_bytes,
    name: tenure_bytes,
    index: usize,
    out_object: *mut tenure_catalog_object,
    err: *mut tenure_error,
) -> i32 {
    guard_on(lease.id, err, |l: &LeaseHandle| {
        // SAFETY: the header asks for a writable struct of its stated size.
        let out = unsafe { SizedOut::new(out_object, "out_object", OBJECT_FIRST)? };
        // SAFETY: the header asks for readable bytes.
        let (kind, name) =
            unsafe { (bytes(kind, "kind", TEXT_MAX)?, bytes(name, "name", TEXT_MAX)?) };
        let child = l.read(lease.id, |lease| {
            let parent = lease.get(kind, name)?;
            let found = parent.children().nth(index).map(|child| plain_object(child));
            found.ok_or_else(|| {
                let name = &parent.object().name;
                Error::new(Status::NotFound, format!("no child {index} of {name}"))
            })
        })?;
        // SAFETY: as above.
        unsafe { out.set(child) };
        Ok(())
    })
}

/// Tells whether an object that the lease has got was changed since. The lease stays valid, but the
/// next change waits for it: a long transaction may want to end.
///
/// Parameters: lease; out_replaced - the answer; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_lease_replaced(
    lease: tenure_catalog_lease,
    out_replaced: *mut bool,
    err: *mut tenure_error,
) -> i32 {
    guard_on(lease.id, err, |l: &LeaseHandle| {
        let out = OutParameter::required(out_replaced, "out_replaced")?;
        let replaced = l.read(lease.id, |lease| Ok(lease.is_replaced()))?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(replaced) };
        Ok(())
    })
}

/// Ends a lease. Call this after the effect of the transaction, and before its acknowledgement.
///
/// Parameters: lease; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_EXPIRED if the session has ended: others may have changed the
/// objects twice, and the transaction must not be acknowledged. The same for #TENURE_CLOSED,
/// #TENURE_POISONED, #TENURE_BAD_HANDLE and #TENURE_FORKED.
/// Memory: the handle is freed in any case.
/// Threads: any, also in callbacks.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_catalog_lease_finish(
    lease: tenure_catalog_lease,
    err: *mut tenure_error,
) -> i32 {
    let status = guard_on(lease.id, err, |l: &LeaseHandle| {
        l.take(lease.id).map_or_else(|| Err(ended()), CatalogLease::finish)
    });
    if status == Status::Ok as i32 {
        guard_or((), || vacate(lease.id));
    } else {
        // After a panic the lease is still in its place.
        tenure_catalog_lease_free(lease);
    }
    status
}

/// Ends a lease without a result, for a transaction that is rolled back.
///
/// Parameters: lease - may be 0, finished or already freed.
/// Returns: nothing.
/// Threads: any, also in callbacks. In a forked child it does nothing.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_catalog_lease_free(lease: tenure_catalog_lease) {
    guard_or((), || {
        // In a forked child the lease is the parent's.
        if let Ok(handle) = table::pin::<LeaseHandle>(lease.id) {
            drop(handle.take(lease.id));
        }
        vacate(lease.id);
    });
}
