//! The handle table, which turns stale, forged and mistyped handles into errors instead of invalid
//! memory accesses.
//!
//! A handle consists of three bit fields, `generation:31 | type:8 | slot:24`. A handle is valid
//! only if it equals the handle stored in its slot of the table. Each reuse increments the slot's
//! generation. A slot is taken out of use before its generation would wrap, so handles are never
//! reissued.
//!
//! Lookups take no lock and write no shared cache line: the caller *pins* the object by publishing
//! the object's address in a per-thread *hazard slot* (a hazard pointer). The caller then checks
//! that the object is still in the table. Freeing a handle *unlinks* the object from the table. The
//! object is destroyed once no hazard slot refers to it, at the latest when the last call that uses
//! the object returns. If membarrier(2) is unavailable, that call may miss the object, and a later
//! call on any handle destroys it. `hazard.rs` implements the protocol.

use std::cell::{Cell, UnsafeCell};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::marker::PhantomData;
use std::ops::Deref;
use std::ptr::null_mut;
use std::sync::Once;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize, compiler_fence, fence};

use tenure::base::{Error, Result, Status, process};
use tenure::gate::{process_barrier, register_barrier};

use crate::guard::catch_and_discard;
use crate::hazard;

const SLOT_BITS: u32 = 24;
const TYPE_BITS: u32 = 8;
const GENERATION_MAX: u32 = (1 << 31) - 1;
const CHUNK: usize = 1024;
const CHUNKS: usize = 256;
const SLOTS_MAX: usize = CHUNK * CHUNKS;
/// Maximum number of objects that one thread can pin at once. Calls can nest through callbacks, and
/// each call may pin two objects.
const DEPTH: usize = 8;

/// An object that can have a handle.
pub(crate) trait HandleObject: Send + Sync + Sized + 'static {
    /// Type tag in the handle; never 0.
    const TYPE: u8;
    /// Type name for error messages.
    const NAME: &'static str;
    /// Makes the object unusable after a panic in one of its calls.
    fn poison(&self, reason: &str);
}

#[repr(C)]
struct ObjectHeader {
    /// Changed only with the free list locked.
    handle: AtomicU64,
    /// Value of the process's fork counter when the object was created. A forked child has a
    /// different value.
    fork_generation: u64,
    destroy: unsafe fn(*mut ObjectHeader),
}

#[repr(C)]
struct ObjectEntry<T> {
    head: ObjectHeader,
    value: T,
}

/// # Safety
/// `head` must point to an unused `ObjectEntry<T>` from `Box::into_raw`.
unsafe fn destroy<T>(head: *mut ObjectHeader) {
    // SAFETY: guaranteed by the caller; the header is the entry's first field.
    drop(unsafe { Box::from_raw(head.cast::<ObjectEntry<T>>()) });
}

struct HandleSlot {
    object: AtomicPtr<ObjectHeader>,
}

struct SlotChunk([HandleSlot; CHUNK]);

static CHUNK_LIST: [AtomicPtr<SlotChunk>; CHUNKS] = [const { AtomicPtr::new(null_mut()) }; CHUNKS];

fn slot(at: usize) -> Option<&'static HandleSlot> {
    let chunk = CHUNK_LIST.get(at / CHUNK)?.load(Acquire);
    // SAFETY: a chunk is fully initialized before it is published, and is never freed.
    let chunk = unsafe { chunk.as_ref() }?;
    chunk.0.get(at % CHUNK)
}

/// State that only insertion and removal use.
struct FreeList {
    /// Latest generation of each slot.
    generations: Vec<u32>,
    free: Vec<u32>,
    /// Unlinked objects that were still pinned at the last scan.
    retired: Vec<*mut ObjectHeader>,
}

struct FreeListCell(UnsafeCell<FreeList>);

// SAFETY: all access goes through `with_free_list`, which holds a lock.
unsafe impl Sync for FreeListCell {}

// The fork handlers acquire this lock before a fork, so that the child inherits a consistent table.
// They then release the lock in both processes. A spin lock allows that, because it has no owner
// thread.
static LOCKED: AtomicBool = AtomicBool::new(false);
static FREE_LIST: FreeListCell = FreeListCell(UnsafeCell::new(FreeList {
    generations: Vec::new(),
    free: Vec::new(),
    retired: Vec::new(),
}));
static RETIRED: AtomicUsize = AtomicUsize::new(0);

extern "C" fn lock_table() {
    while LOCKED.compare_exchange_weak(false, true, Acquire, Relaxed).is_err() {
        std::thread::yield_now();
    }
}

extern "C" fn unlock_table() {
    LOCKED.store(false, Release);
}

fn with_free_list<R>(f: impl FnOnce(&mut FreeList) -> R) -> R {
    static REGISTER: Once = Once::new();
    REGISTER.call_once(|| {
        process::watch_forks();
        register_barrier();
        // SAFETY: the handlers touch only one atomic. Registration fails only without memory; at
        // worst, a child forked while the lock is held then cannot create objects.
        unsafe { libc::pthread_atfork(Some(lock_table), Some(unlock_table), Some(unlock_table)) };
    });
    struct UnlockOnDrop;
    impl Drop for UnlockOnDrop {
        fn drop(&mut self) {
            unlock_table();
        }
    }
    lock_table();
    let _unlock = UnlockOnDrop;
    // SAFETY: the lock makes this the only reference.
    f(unsafe { &mut *FREE_LIST.0.get() })
}

/// Inserts an object and returns its handle.
///
/// # Errors
/// [`Status::Limit`] if the table is full.
pub(crate) fn insert<T: HandleObject>(value: T) -> Result<u64> {
    let entry = Box::new(ObjectEntry {
        head: ObjectHeader { handle: AtomicU64::new(0), fork_generation: 0, destroy: destroy::<T> },
        value,
    });
    with_free_list(move |list| {
        let at = match list.free.pop() {
            Some(at) => at as usize,
            None => new_slot(list)?,
        };
        let full = || {
            Error::new(
                Status::Limit,
                format!("cannot create a handle: the limit of {SLOTS_MAX} is reached"),
            )
        };
        let (Some(slot), Some(generation)) = (slot(at), list.generations.get_mut(at)) else {
            return Err(full());
        };
        *generation += 1;
        let handle = handle_of::<T>(*generation, at);
        let mut entry = entry;
        entry.head.handle = AtomicU64::new(handle);
        // Read the fork counter here and not earlier: `with_free_list` installs the handler that
        // updates the counter.
        entry.head.fork_generation = process::generation();
        slot.object.store(Box::into_raw(entry).cast(), SeqCst);
        Ok(handle)
    })
}

fn handle_of<T: HandleObject>(generation: u32, at: usize) -> u64 {
    u64::from(generation) << (SLOT_BITS + TYPE_BITS) | u64::from(T::TYPE) << SLOT_BITS | at as u64
}

/// Replaces an object's handle, which is cheaper than inserting a new object. Returns `None` if the
/// handle is invalid or the slot's generations are exhausted.
///
/// A call that pinned the object under its old handle may still be running, so the object must
/// check which handle each call used.
pub(crate) fn rename<T: HandleObject>(handle: u64) -> Option<u64> {
    if !is_type::<T>(handle) {
        return None;
    }
    with_free_list(|list| {
        let at = slot_of(handle);
        // SAFETY: an object is destroyed only after it is unlinked, which requires the lock held
        // here.
        let head = unsafe { slot(at)?.object.load(Relaxed).as_ref() }?;
        let generation = list.generations.get_mut(at).filter(|g| **g < GENERATION_MAX)?;
        if head.handle.load(Relaxed) != handle || head.fork_generation != process::generation() {
            return None;
        }
        *generation += 1;
        let next = handle_of::<T>(*generation, at);
        head.handle.store(next, Release);
        Some(next)
    })
}

fn new_slot(list: &mut FreeList) -> Result<usize> {
    let at = list.generations.len();
    let full = || {
        Error::new(
            Status::Limit,
            format!("cannot create a handle: the limit of {SLOTS_MAX} is reached"),
        )
    };
    let chunk_slot = CHUNK_LIST.get(at / CHUNK).ok_or_else(full)?;
    if chunk_slot.load(Acquire).is_null() {
        let chunk = Box::new(SlotChunk(
            [const { HandleSlot { object: AtomicPtr::new(null_mut()) } }; CHUNK],
        ));
        chunk_slot.store(Box::into_raw(chunk), Release);
    }
    list.generations.push(first_generation());
    Ok(at)
}

/// Returns a number that is specific to this copy of the library, so that the handles of another
/// copy in the process are almost certainly invalid here.
fn first_generation() -> u32 {
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&raw const CHUNK_LIST);
    hash as u32 % (GENERATION_MAX / 2)
}

/// Invalidates a handle. Returns false if it was already invalid.
///
/// The object is destroyed here, or by the last call that still uses it. A forked child leaks an
/// inherited object, because the object's threads and locks belong to the parent.
pub(crate) fn remove<T: HandleObject>(handle: u64) -> bool {
    if !is_type::<T>(handle) {
        return false;
    }
    let found = with_free_list(|list| {
        let at = slot_of(handle);
        let Some(slot) = slot(at) else { return false };
        let object = slot.object.load(SeqCst);
        // SAFETY: an object is destroyed only after it is unlinked, which requires the lock held
        // here.
        let Some(head) = (unsafe { object.as_ref() }) else { return false };
        if head.handle.load(Relaxed) != handle {
            return false;
        }
        if list.generations.get(at).is_some_and(|g| *g < GENERATION_MAX) {
            list.free.push(at as u32);
        }
        if head.fork_generation == process::generation() {
            hazard::unlink(&slot.object, &mut list.retired, &RETIRED);
        } else {
            slot.object.store(null_mut(), SeqCst);
        }
        true
    });
    if found {
        reclaim();
    }
    found
}

#[cold]
fn reclaim() {
    // An object that is still pinned requires a process-wide memory barrier. That barrier is
    // expensive but rarely needed, and it lets `ObjectGuard::drop` omit a memory fence.
    let heavy = || drop(process_barrier());
    let free = with_free_list(|list| {
        hazard::collect(&mut list.retired, &RETIRED, is_used, || fence(SeqCst), heavy)
    });
    for object in free {
        // SAFETY: the object is unlinked and unpinned, and only this thread removed it from the
        // list.
        unsafe { ((*object).destroy)(object) };
    }
}

fn slot_of(handle: u64) -> usize {
    (handle & ((1 << SLOT_BITS) - 1)) as usize
}

fn is_type<T: HandleObject>(handle: u64) -> bool {
    (handle >> SLOT_BITS) as u8 == T::TYPE && handle >> (SLOT_BITS + TYPE_BITS) != 0
}

/// One thread's hazard slots. Records are never freed; a new thread reuses the record of an exited
/// thread.
struct HazardRecord {
    hazards: [AtomicPtr<ObjectHeader>; DEPTH],
    depth: Cell<usize>,
    claimed: AtomicBool,
    next: AtomicPtr<HazardRecord>,
}

// SAFETY: only the owning thread accesses `depth`. All other fields are atomic.
unsafe impl Sync for HazardRecord {}

static RECORDS: AtomicPtr<HazardRecord> = AtomicPtr::new(null_mut());

fn records() -> impl Iterator<Item = &'static HazardRecord> {
    let mut at = RECORDS.load(Acquire);
    std::iter::from_fn(move || {
        // SAFETY: a record is fully initialized before it is published, and is never freed.
        let record = unsafe { at.as_ref() }?;
        at = record.next.load(Acquire);
        Some(record)
    })
}

fn is_used(object: *mut ObjectHeader) -> bool {
    records().any(|r| r.hazards.iter().any(|u| u.load(SeqCst) == object))
}

thread_local! {
    static THREAD_RECORD: Cell<Option<&'static HazardRecord>> = const { Cell::new(None) };
    static EXIT_GUARD: ThreadExitGuard = const { ThreadExitGuard };
}

struct ThreadExitGuard;

impl Drop for ThreadExitGuard {
    fn drop(&mut self) {
        if let Some(record) = THREAD_RECORD.take() {
            record.claimed.store(false, Release);
        }
    }
}

/// Reserves a `HazardRecord` for this thread until the thread exits. A record that is reserved
/// during thread exit is leaked.
#[cold]
fn claim() -> &'static HazardRecord {
    let free =
        records().find(|r| r.claimed.compare_exchange(false, true, Acquire, Relaxed).is_ok());
    let record = free.unwrap_or_else(|| {
        let record: &'static HazardRecord = Box::leak(Box::new(HazardRecord {
            hazards: [const { AtomicPtr::new(null_mut()) }; DEPTH],
            depth: Cell::new(0),
            claimed: AtomicBool::new(true),
            next: AtomicPtr::new(null_mut()),
        }));
        let mut first = RECORDS.load(Acquire);
        loop {
            record.next.store(first, Relaxed);
            match RECORDS.compare_exchange_weak(
                first,
                (&raw const *record).cast_mut(),
                Release,
                Acquire,
            ) {
                Ok(_) => break record,
                Err(now) => first = now,
            }
        }
    });
    record.depth.set(0);
    THREAD_RECORD.set(Some(record));
    // The first access registers the thread-exit destructor.
    let _ = EXIT_GUARD.try_with(|_| ());
    record
}

/// Pins an object, which stays alive even if another thread frees its handle.
pub(crate) struct ObjectGuard<T> {
    object: *const ObjectEntry<T>,
    record: &'static HazardRecord,
    at: usize,
    /// Makes the guard `!Send`. Guards must be dropped in reverse order of creation.
    not_send: PhantomData<*const ()>,
}

/// Looks up a handle and pins its object.
///
/// # Errors
/// [`Status::BadHandle`], [`Status::Forked`].
#[inline]
pub(crate) fn pin<T: HandleObject>(handle: u64) -> Result<ObjectGuard<T>> {
    let slot =
        slot(slot_of(handle)).filter(|_| is_type::<T>(handle)).ok_or_else(bad_handle::<T>)?;
    let record = THREAD_RECORD.get().unwrap_or_else(claim);
    let at = record.depth.get();
    let hazard_slot = record.hazards.get(at).ok_or_else(too_deep)?;
    let object = hazard::protect(&slot.object, hazard_slot, || {});
    record.depth.set(at + 1);
    let pin = ObjectGuard {
        object: object.cast_const().cast::<ObjectEntry<T>>(),
        record,
        at,
        not_send: PhantomData,
    };
    // SAFETY: the pointer is null or protected by the hazard slot.
    let matched = unsafe { object.as_ref() }.filter(|head| head.handle.load(Acquire) == handle);
    if matched.is_some_and(|head| process::is_generation(head.fork_generation)) {
        Ok(pin)
    } else {
        Err(unusable(pin, matched.is_some()))
    }
}

/// Unpins an unusable object and returns the error. If the handle matched, the object is unusable
/// because it was inherited from the parent process.
#[cold]
fn unusable<T: HandleObject>(pin: ObjectGuard<T>, matched: bool) -> Error {
    drop(pin);
    if matched { Status::Forked.into() } else { bad_handle::<T>() }
}

#[cold]
fn too_deep() -> Error {
    Error::new(
        Status::Limit,
        format!("cannot use a handle: calls are nested more than {DEPTH} deep"),
    )
}

#[cold]
fn bad_handle<T: HandleObject>() -> Error {
    Error::new(
        Status::BadHandle,
        format!("invalid {} handle: never issued, already freed, or of another type", T::NAME),
    )
}

impl<T> Deref for ObjectGuard<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        // SAFETY: the handle's tag matched `T`, and the hazard slot keeps the object alive.
        unsafe { &(*self.object).value }
    }
}

impl<T> Drop for ObjectGuard<T> {
    #[inline]
    fn drop(&mut self) {
        let has_retired = self.record.hazards.get(self.at).is_some_and(|hazard_slot| {
            hazard::leave(hazard_slot, &RETIRED, || compiler_fence(SeqCst))
        });
        self.record.depth.set(self.at);
        if has_retired {
            // Destructors of objects may run here, and may panic.
            catch_and_discard(reclaim);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::sync::Arc;

    struct TestObject(Arc<AtomicU64>, u64);

    impl HandleObject for TestObject {
        const TYPE: u8 = 200;
        const NAME: &'static str = "thing";
        fn poison(&self, _: &str) {}
    }

    impl Drop for TestObject {
        fn drop(&mut self) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    struct Other;

    impl HandleObject for Other {
        const TYPE: u8 = 201;
        const NAME: &'static str = "other";
        fn poison(&self, _: &str) {}
    }

    fn status<T: HandleObject>(handle: u64) -> Status {
        pin::<T>(handle).err().map_or(Status::Ok, |e| e.status())
    }

    #[test]
    fn only_the_issued_handle_is_valid() {
        let drops = Arc::default();
        let h = insert(TestObject(Arc::clone(&drops), 7)).unwrap();
        assert_eq!(pin::<TestObject>(h).unwrap().1, 7);
        for bit in 0..64 {
            assert_eq!(status::<TestObject>(h ^ (1 << bit)), Status::BadHandle, "bit {bit}");
        }
        for forged in [0, u64::MAX, SLOTS_MAX as u64] {
            assert_eq!(status::<TestObject>(forged), Status::BadHandle);
        }
        assert_eq!(status::<Other>(h), Status::BadHandle);
        assert!(!remove::<Other>(h));
        assert!(remove::<TestObject>(h));
        assert!(!remove::<TestObject>(h));
        assert_eq!((status::<TestObject>(h), drops.load(SeqCst)), (Status::BadHandle, 1));
        let again = insert(TestObject(Arc::clone(&drops), 8)).unwrap();
        assert_ne!(again, h);
        assert_eq!(status::<TestObject>(h), Status::BadHandle);
        assert!(remove::<TestObject>(again));
    }

    #[test]
    fn pinned_object_outlives_its_handle() {
        let drops = Arc::default();
        let h = insert(TestObject(Arc::clone(&drops), 1)).unwrap();
        let pinned = pin::<TestObject>(h).unwrap();
        assert!(std::thread::spawn(move || remove::<TestObject>(h)).join().unwrap());
        assert_eq!((drops.load(SeqCst), pinned.1), (0, 1));
        drop(pinned);
        assert_eq!(drops.load(SeqCst), 1);
    }

    #[test]
    fn rename_invalidates_the_old_handle() {
        let drops: Arc<AtomicU64> = Arc::default();
        let former = insert(TestObject(Arc::clone(&drops), 7)).unwrap();
        let h = rename::<TestObject>(former).unwrap();
        assert_eq!(status::<TestObject>(former), Status::BadHandle);
        assert!(rename::<TestObject>(former).is_none() && !remove::<TestObject>(former));
        assert!(rename::<Other>(h).is_none());
        assert_eq!(pin::<TestObject>(h).unwrap().1, 7);
        assert_eq!(drops.load(SeqCst), 0);
        assert!(remove::<TestObject>(h));
    }

    #[test]
    fn concurrent_free_and_lookup() {
        let drops: Arc<AtomicU64> = Arc::default();
        let current = Arc::new(AtomicU64::new(insert(TestObject(Arc::clone(&drops), 0)).unwrap()));
        let rounds = 2_000u64;
        let users: Vec<_> = (0..3)
            .map(|_| {
                let current = current.clone();
                std::thread::spawn(move || {
                    let mut found = 0u64;
                    loop {
                        let h = current.load(SeqCst);
                        if h == 0 {
                            return found;
                        }
                        if let Ok(thing) = pin::<TestObject>(h) {
                            // A pinned object must be intact.
                            assert!(thing.1 <= rounds);
                            found += 1;
                        }
                    }
                })
            })
            .collect();
        for n in 1..=rounds {
            let next = insert(TestObject(Arc::clone(&drops), n)).unwrap();
            let old = current.swap(next, SeqCst);
            assert!(remove::<TestObject>(old));
        }
        assert!(remove::<TestObject>(current.swap(0, SeqCst)));
        for user in users {
            user.join().unwrap();
        }
        reclaim();
        assert_eq!(drops.load(SeqCst), rounds + 1);
    }

    #[test]
    fn lookup_in_a_forked_child_fails() {
        let h = insert(TestObject(Arc::default(), 1)).unwrap();
        // SAFETY: the child uses no lock that another thread of the parent could hold.
        let child = unsafe { libc::fork() };
        if child == 0 {
            let passed = status::<TestObject>(h) == Status::Forked
                && insert(Other).is_ok()
                && remove::<TestObject>(h);
            // SAFETY: `_exit` runs no handlers of the test process.
            unsafe { libc::_exit(i32::from(!passed)) };
        }
        let mut code = -1;
        // SAFETY: `code` is writable.
        unsafe { libc::waitpid(child, &mut code, 0) };
        assert_eq!(code, 0);
        assert!(remove::<TestObject>(h));
    }
}
