//! Assigns each thread an index that selects its counter slot in every gate.
//!
//! An index is reused only after the kernel confirms that the thread that owned the index has
//! exited. A thread-exit hook would release the index too early. The host's own exit hooks may run
//! after the library's hook and still take permits. The table of index owners is lock-free because
//! a forked child could inherit a held lock.

use std::cell::Cell as Local;
use std::sync::atomic::Ordering::{Acquire, Relaxed, SeqCst};
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};

use super::cell::{SLOTS, STRIPES};
use crate::base::platform;

/// Thread ID in the low 32 bits, and a generation count in the high 32 bits. The generation
/// prevents ABA when the kernel reuses a thread ID.
type IndexOwner = u64;
/// Marks an index that is never reassigned.
const RETIRED: u32 = u32::MAX;
/// A new thread first tries to reuse the index of an exited thread. It checks this many assigned
/// indices before it takes an unused index. This reuse keeps the table from growing as threads exit
/// and start. If no unused index is left, the thread checks all assigned indices.
const PROBES: usize = 4;
/// Each check is a system call. After a search of all indices has failed, the next such search is
/// therefore made only when this many threads have been assigned to stripes.
const OVERFLOWS_PER_SEARCH: usize = SLOTS / PROBES;

struct ThreadTable {
    /// Process that populated the table. A mismatch indicates a fork.
    pid: AtomicU32,
    owners: [AtomicU64; SLOTS],
    assigned: AtomicUsize,
    /// Where the next search for exited owners starts.
    cursor: AtomicUsize,
    /// Number of threads assigned to a shared stripe.
    overflow: AtomicUsize,
}

static TABLE: ThreadTable = ThreadTable::new();
/// Highest index ever assigned. A drain scans only up to this slot.
static HIGHEST: AtomicU32 = AtomicU32::new(0);

thread_local! {
    static INDEX: Local<u32> = const { Local::new(0) };
}

/// Returns this thread's 1-based slot index, which is the same for every gate. Slots above
/// [`SLOTS`] are shared between threads. A thread's first call makes a few system calls; later
/// calls read a thread-local variable. Never fails, allocates or locks.
#[inline]
pub(super) fn thread_index() -> u32 {
    let index = INDEX.get();
    if index != 0 { index } else { claim() }
}

/// Like [`thread_index`], but returns 0 if the thread has no index yet.
#[inline(always)]
pub(super) fn claimed_index() -> u32 {
    // Without link-time optimization, `get` would be a call.
    INDEX.try_with(Local::get).unwrap_or(0)
}

/// Identifies this copy of the library. Another copy gives the same indices to other threads.
#[inline(always)]
pub(super) fn library() -> u64 {
    (&raw const TABLE).addr() as u64
}

/// The highest index in use, stripes included.
pub(super) fn highest() -> u32 {
    HIGHEST.load(SeqCst)
}

#[cold]
fn claim() -> u32 {
    let pid = std::process::id();
    if TABLE.pid.load(Acquire) != pid {
        TABLE.retire_all();
        TABLE.pid.store(pid, SeqCst);
    }
    let index = TABLE.claim(platform::thread_id(), platform::has_thread_exited);
    // Update `HIGHEST` before this thread takes a permit, so that a drain scans this thread's slot.
    HIGHEST.fetch_max(index, SeqCst);
    INDEX.set(index);
    index
}

impl ThreadTable {
    const fn new() -> ThreadTable {
        ThreadTable {
            pid: AtomicU32::new(0),
            owners: [const { AtomicU64::new(0) }; SLOTS],
            assigned: AtomicUsize::new(0),
            cursor: AtomicUsize::new(0),
            overflow: AtomicUsize::new(0),
        }
    }

    /// Marks every assigned index as never reusable. Called in a forked child. The thread that
    /// called fork may still use its cached index. That thread has a new thread ID in the child, so
    /// the table cannot tell which index belongs to that thread.
    fn retire_all(&self) {
        for owner in &self.owners[..self.assigned.load(Acquire).min(SLOTS)] {
            owner.store(u64::from(RETIRED), SeqCst);
        }
    }

    fn take(&self, at: usize, seen: IndexOwner, tid: u32) -> bool {
        let next = ((seen >> 32).wrapping_add(1) << 32) | u64::from(tid);
        self.owners[at].compare_exchange(seen, next, SeqCst, Relaxed).is_ok()
    }

    fn claim(&self, tid: u32, has_exited: impl Fn(u32) -> bool) -> u32 {
        let assigned = self.assigned.load(Acquire).min(SLOTS);
        for at in 0..assigned {
            // An entry with our thread ID belongs to this thread or to one that has exited.
            let seen = self.owners[at].load(Acquire);
            if seen as u32 == tid && self.take(at, seen, tid) {
                return at as u32 + 1;
            }
        }
        let searches_all =
            assigned == SLOTS && self.overflow.load(Relaxed).is_multiple_of(OVERFLOWS_PER_SEARCH);
        let probes = if searches_all { SLOTS } else { PROBES.min(assigned) };
        for _ in 0..probes {
            let at = self.cursor.fetch_add(1, Relaxed) % assigned;
            let seen = self.owners[at].load(Acquire);
            let owner = seen as u32;
            if owner != 0 && owner != RETIRED && has_exited(owner) && self.take(at, seen, tid) {
                return at as u32 + 1;
            }
        }
        let at = self.assigned.fetch_add(1, SeqCst);
        if at < SLOTS {
            self.owners[at].store(u64::from(tid), SeqCst);
            return at as u32 + 1;
        }
        self.assigned.store(SLOTS, SeqCst);
        (SLOTS + self.overflow.fetch_add(1, Relaxed) % STRIPES) as u32 + 1
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn index_is_reused_only_after_owner_exits() {
        let t = ThreadTable::new();
        assert_eq!(
            (t.claim(10, |_| false), t.claim(11, |_| false), t.claim(10, |_| false)),
            (1, 2, 1)
        );
        assert_eq!(t.claim(12, |owner| owner == 10), 1);
        assert_eq!(t.claim(11, |_| true), 2);
    }

    #[test]
    fn thread_churn_does_not_exhaust_the_table() {
        let t = ThreadTable::new();
        for tid in 1..10_000 {
            t.claim(tid, |owner| owner + 3 < tid);
        }
        assert!(t.assigned.load(Relaxed) < 16, "{:?}", t.assigned);
    }

    #[test]
    fn threads_beyond_the_table_share_stripes() {
        let t = ThreadTable::new();
        for tid in 1..=SLOTS as u32 {
            assert_eq!(t.claim(tid, |_| false), tid);
        }
        assert_eq!(t.claim(5_000, |owner| owner == 77), 77);
        let overflow = t.claim(5_001, |_| false) as usize;
        assert!(overflow > SLOTS && overflow <= SLOTS + STRIPES);
        let mut later = (6_000..).take(OVERFLOWS_PER_SEARCH);
        assert!(later.any(|tid| t.claim(tid, |owner| owner == 78) == 78));
    }

    #[test]
    fn threads_beyond_the_table_make_few_system_calls() {
        const THREADS: usize = 4 * SLOTS;
        let (t, calls) = (ThreadTable::new(), Local::new(0));
        for tid in 1..=THREADS as u32 {
            t.claim(tid, |_| {
                calls.set(calls.get() + 1);
                false
            });
        }
        assert!(calls.get() <= 2 * PROBES * THREADS, "{} calls", calls.get());
    }

    #[test]
    fn a_forked_child_reuses_no_index_of_its_parent() {
        let t = ThreadTable::new();
        assert_eq!((t.claim(10, |_| false), t.claim(11, |_| false)), (1, 2));
        t.retire_all();
        assert_eq!((t.claim(12, |_| true), t.claim(10, |owner| owner != 12)), (3, 4));
    }

    #[test]
    fn reused_thread_id_keeps_its_index() {
        let t = ThreadTable::new();
        t.claim(10, |_| false);
        let seen = t.owners[0].load(Relaxed);
        // Thread 12 saw that the owner, thread 10, had exited. Before thread 12 can claim the
        // index, a new thread reuses ID 10 and claims the index.
        assert_eq!(t.claim(10, |_| false), 1);
        assert!(!t.take(0, seen, 12));
    }

    #[test]
    fn live_threads_have_different_indices() {
        let mine = thread_index();
        let other = std::thread::spawn(|| (thread_index(), thread_index())).join().unwrap();
        assert_eq!(other.0, other.1);
        assert_ne!(mine, other.0);
        assert_eq!(mine, thread_index());
    }
}
