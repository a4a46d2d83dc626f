//! Catalog leases, with which a transaction pins the versions of the schema objects that it reads.
//! This is the host's side of the two-version rule described in `ledger::catalog`.
//!
//! The *two-version rule* allows at most two consecutive versions of a family to be in use at a
//! time.
//!
//! The ledger must not accept the next change to a family while a transaction still uses the
//! version before the current one. To keep transactions cheap, leases are tracked locally: a lease
//! takes no ledger lock and sends no message. A lease pins a snapshot of the catalog and increments
//! a reference count on each family version that it reads.
//!
//! After a batch, the host's background thread (the *catalog thread*) publishes the new versions
//! and then marks the old versions as superseded. The thread reports to the ledger which superseded
//! versions are still referenced. Releasing the last reference wakes the thread to report again.
//!
//! This is safe for two reasons:
//! - The mark and the reference count share one atomic word. If a lease increments the count before
//!   the mark is set, the version is reported as still in use. Otherwise the lease sees the mark
//!   and fails.
//! - The ledger waits for a host only while the host's session is live. `get` and `finish`
//!   therefore check the session's local deadline, which passes before the session expires in the
//!   ledger.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, PoisonError, RwLock, Weak};

use hashbrown::{DefaultHashBuilder, HashTable};

use crate::base::{Error, Moment, Result, SessionId, Status};
use crate::ledger::catalog::{CatalogObject, CatalogTable, FamilyVersion, ObjectName};
use crate::node::session::Session;
use crate::node::wake::WakeSignal;

/// Flag in `LeasedFamily::refs` that marks a superseded version. The lower bits count references.
const REPLACED: u64 = 1 << 63;
/// Number of partitions of the copy-on-write name index. A batch copies only the partitions that it
/// changes.
const PARTITIONS: usize = 256;
/// A session's deadline is normally checked against both `CLOCK_BOOTTIME` and
/// `CLOCK_MONOTONIC_RAW`. After such a check, reading only `CLOCK_BOOTTIME` suffices for this long
/// (1 ms). The clocks cannot drift apart significantly in so short a time.
const SINGLE_CLOCK_WINDOW_NS: u64 = 1_000_000;

/// One version of a family, with a count of the leases that use it.
#[derive(Debug)]
pub struct LeasedFamily {
    /// The root object. Its version is the family's version.
    root: Arc<CatalogObject>,
    /// The children, in ID order.
    children: Box<[Arc<CatalogObject>]>,
    refs: AtomicU64,
}

impl LeasedFamily {
    /// Captures the current version of a family; `None` if it has been dropped.
    fn capture(table: &CatalogTable, family: u64) -> Option<Arc<LeasedFamily>> {
        let (root, children) = (table.get(family)?.clone(), table.children(family).cloned());
        let children = children.collect();
        Some(Arc::new(LeasedFamily { root, children, refs: AtomicU64::new(0) }))
    }

    fn version(&self) -> FamilyVersion {
        FamilyVersion { family: self.root.id, version: self.root.version }
    }

    /// Returns the root object, followed by its children.
    fn objects(&self) -> impl Iterator<Item = &Arc<CatalogObject>> {
        [&self.root].into_iter().chain(&self.children)
    }

    /// Acquires a reference. If the version is superseded, returns false and keeps no reference.
    #[inline]
    fn acquire(&self, wake: &WakeSignal) -> bool {
        let before = self.refs.fetch_add(1, SeqCst);
        if before & REPLACED == 0 {
            return true;
        }
        self.release(wake);
        false
    }

    /// Releases a reference. Releasing the last reference to a superseded version wakes the catalog
    /// thread.
    #[inline]
    fn release(&self, wake: &WakeSignal) {
        if self.refs.fetch_sub(1, SeqCst) == REPLACED | 1 {
            wake.raise();
        }
    }

    /// Marks the version as superseded.
    fn mark_replaced(&self) {
        self.refs.fetch_or(REPLACED, SeqCst);
    }

    /// Returns the number of leases that use the version.
    fn refs(&self) -> u64 {
        self.refs.load(SeqCst) & !REPLACED
    }
}

/// An object at the version pinned by a lease.
#[derive(Clone, Debug)]
pub struct LeasedObject {
    object: Arc<CatalogObject>,
    family: Arc<LeasedFamily>,
}

impl LeasedObject {
    /// Returns the object.
    pub fn object(&self) -> &Arc<CatalogObject> {
        &self.object
    }

    /// Returns the children of the object, in ID order.
    pub fn children(&self) -> impl Iterator<Item = &Arc<CatalogObject>> {
        self.family.children.iter().filter(|object| object.parent == self.object.id)
    }
}

/// Host state shared by all leases.
struct LeaseHost {
    session: Session,
    is_closed: AtomicBool,
    /// `CLOCK_BOOTTIME` instant until which the current session is known to be live.
    live_until_ns: AtomicU64,
    /// Wakes the catalog thread.
    wake: Arc<WakeSignal>,
}

impl LeaseHost {
    /// Checks that `session` is still live, because the ledger waits for this host's leases only
    /// while the session is live.
    #[inline]
    fn check(&self, session: SessionId) -> Result<()> {
        self.session.context.check()?;
        if self.is_closed.load(SeqCst) {
            return Err(Error::new(Status::Closed, "the catalog is closed"));
        }
        if self.is_live(session) {
            return Ok(());
        }
        Err(Error::new(
            Status::Expired,
            "the catalog lease expired with its session; restart the transaction",
        ))
    }

    #[inline]
    fn is_live(&self, session: SessionId) -> bool {
        let now_ns = self.session.context.clock.boottime_ns();
        let is_within_window = now_ns < self.live_until_ns.load(SeqCst);
        is_within_window && self.session.id() == session || self.is_live_on_both_clocks(session)
    }

    #[cold]
    fn is_live_on_both_clocks(&self, session: SessionId) -> bool {
        let (state, now) = (&self.session.state, self.session.context.now());
        let [boottime_ns, raw_ns] =
            [now.boottime_ns, now.raw_ns].map(|ns| ns + SINGLE_CLOCK_WINDOW_NS);
        if !state.is_alive_at(session, Moment { boottime_ns, raw_ns }) {
            return state.is_alive_at(session, now);
        }
        self.live_until_ns.store(boottime_ns, SeqCst);
        true
    }
}

/// Immutable snapshot of all objects at one schema version, indexed by name.
#[derive(Clone)]
struct CatalogSnapshot {
    host: Arc<LeaseHost>,
    /// The table that holds the latest snapshot.
    table: Weak<LeaseTable>,
    /// Session under which leases are granted; 0 while none are granted.
    session: SessionId,
    hasher: DefaultHashBuilder,
    partitions: Vec<Arc<HashTable<LeasedObject>>>,
}

impl CatalogSnapshot {
    fn new(host: &Arc<LeaseHost>, table: &Weak<LeaseTable>, session: SessionId) -> CatalogSnapshot {
        CatalogSnapshot {
            host: host.clone(),
            table: table.clone(),
            session,
            hasher: DefaultHashBuilder::default(),
            partitions: vec![Arc::default(); PARTITIONS],
        }
    }

    #[inline]
    fn find(&self, kind: &[u8], name: &[u8]) -> Option<&LeasedObject> {
        let hash = self.hasher.hash_one((kind, name));
        self.partitions[partition_of(hash)].find(hash, |leased| {
            let ObjectName { kind: k, name: n } = &leased.object.name;
            n.as_bytes() == name && k.as_bytes() == kind
        })
    }

    fn insert(&mut self, family: &Arc<LeasedFamily>) {
        for object in family.objects() {
            let hash = hash_of(&self.hasher, object);
            let hasher = self.hasher;
            let rehash = |leased: &LeasedObject| hash_of(&hasher, &leased.object);
            let leased = LeasedObject { object: object.clone(), family: family.clone() };
            Arc::make_mut(&mut self.partitions[partition_of(hash)])
                .insert_unique(hash, leased, rehash);
        }
    }

    fn remove(&mut self, family: &Arc<LeasedFamily>) {
        for object in family.objects() {
            let hash = hash_of(&self.hasher, object);
            let partition = Arc::make_mut(&mut self.partitions[partition_of(hash)]);
            let matches = |leased: &LeasedObject| {
                Arc::ptr_eq(&leased.family, family) && leased.object.id == object.id
            };
            if let Ok(entry) = partition.find_entry(hash, matches) {
                entry.remove();
            }
        }
    }
}

fn hash_of(hasher: &DefaultHashBuilder, object: &CatalogObject) -> u64 {
    let ObjectName { kind, name } = &object.name;
    hasher.hash_one((kind.as_bytes(), name.as_bytes()))
}

fn partition_of(hash: u64) -> usize {
    // Use the middle bits: hashbrown uses the lowest and the highest bits itself.
    (hash >> 32) as usize % PARTITIONS
}

/// Holds a host's latest snapshot, from which any thread can open leases.
pub(super) struct LeaseTable {
    host: Arc<LeaseHost>,
    current: RwLock<Arc<CatalogSnapshot>>,
}

impl LeaseTable {
    pub(super) fn new(session: &Session, wake: &Arc<WakeSignal>) -> Arc<LeaseTable> {
        let host = Arc::new(LeaseHost {
            session: session.clone(),
            is_closed: AtomicBool::new(false),
            live_until_ns: AtomicU64::new(0),
            wake: wake.clone(),
        });
        Arc::new_cyclic(|table| {
            let current = Arc::new(CatalogSnapshot::new(&host, table, SessionId(0)));
            LeaseTable { host, current: RwLock::new(current) }
        })
    }

    #[inline]
    fn current(&self) -> Arc<CatalogSnapshot> {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Opens a lease. Returns `None` until the host has caught up with the catalog under its
    /// current session.
    #[inline]
    pub(super) fn open(&self) -> Option<CatalogLease> {
        let catalog = self.current();
        let is_open = catalog.session.0 != 0 && catalog.session == self.host.session.id();
        is_open.then(|| CatalogLease { catalog, first: None, others: Vec::new() })
    }

    /// Invalidates all existing and future leases.
    pub(super) fn close(&self) {
        self.host.is_closed.store(true, SeqCst);
    }

    /// Looks up an object in the latest snapshot without leasing it.
    pub(super) fn lookup(&self, name: &ObjectName) -> Option<LeasedObject> {
        self.current().find(name.kind.as_bytes(), name.name.as_bytes()).cloned()
    }
}

/// A transaction's lease on the catalog. Each object that the transaction reads stays pinned at its
/// version until the lease is finished or dropped. Dropping the lease skips the validity check of
/// [`CatalogLease::finish`].
pub struct CatalogLease {
    catalog: Arc<CatalogSnapshot>,
    /// The first family in use. Most transactions use only one family, so storing it outside
    /// `others` avoids an allocation.
    first: Option<Arc<LeasedFamily>>,
    others: Vec<Arc<LeasedFamily>>,
}

impl std::fmt::Debug for CatalogLease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CatalogLease").field("first", &self.first).finish_non_exhaustive()
    }
}

impl CatalogLease {
    /// Returns an object as of the time the lease was opened. The object stays readable until the
    /// lease is released.
    ///
    /// # Errors
    /// [`Status::NotFound`]; [`Status::Replaced`] if the object changed after the lease was opened
    /// but before the lease first read the object, in which case the transaction must restart;
    /// [`Status::Expired`] if the session has ended; [`Status::InvalidArgument`] if `kind` or
    /// `name` is not UTF-8.
    #[inline]
    pub fn get(&mut self, kind: impl AsRef<[u8]>, name: impl AsRef<[u8]>) -> Result<&LeasedObject> {
        let (kind, name) = (kind.as_ref(), name.as_ref());
        self.catalog.host.check(self.catalog.session)?;
        let Some(leased) = self.catalog.find(kind, name) else {
            return Err(self.not_found_error(kind, name));
        };
        if self.used().any(|family| Arc::ptr_eq(family, &leased.family)) {
            return Ok(leased);
        }
        if !leased.family.acquire(&self.catalog.host.wake) {
            return Err(replaced_error(&leased.object.name));
        }
        let family = leased.family.clone();
        if self.first.is_none() {
            self.first = Some(family);
        } else {
            self.others.push(family);
        }
        Ok(leased)
    }

    #[inline]
    fn used(&self) -> impl Iterator<Item = &Arc<LeasedFamily>> {
        self.first.iter().chain(&self.others)
    }

    #[cold]
    fn not_found_error(&self, kind: &[u8], name: &[u8]) -> Error {
        let name = match (std::str::from_utf8(kind), std::str::from_utf8(name)) {
            (Ok(kind), Ok(name)) => ObjectName::new(kind, name),
            (Err(error), _) => return Error::invalid("kind", error),
            (_, Err(error)) => return Error::invalid("name", error),
        };
        match self.catalog.table.upgrade().and_then(|table| table.lookup(&name)) {
            Some(_) => replaced_error(&name),
            None => Error::new(Status::NotFound, format!("{name} does not exist")),
        }
    }

    /// Returns whether an object that this lease uses has been superseded. The lease remains valid,
    /// and blocks the next change to that object.
    pub fn is_replaced(&self) -> bool {
        self.used().any(|family| family.refs.load(SeqCst) & REPLACED != 0)
    }

    /// Calls [`crate::node::Node::poison`] on the node that owns this lease.
    pub fn poison_node(&self, reason: &str) {
        self.catalog.host.session.poison_node(reason);
    }

    /// Releases the lease and checks that it was still valid. Call this after the transaction has
    /// taken effect and before acknowledging it.
    ///
    /// # Errors
    /// [`Status::Expired`] if the session has ended. The ledger then no longer waits for this
    /// lease, so the leased objects may be two or more versions behind. Other possible errors are
    /// [`Status::Closed`], [`Status::Poisoned`] and [`Status::Forked`]. After any error, the
    /// transaction must not be acknowledged.
    #[inline]
    pub fn finish(self) -> Result<()> {
        self.catalog.host.check(self.catalog.session)
    }
}

impl Drop for CatalogLease {
    fn drop(&mut self) {
        self.used().for_each(|family| family.release(&self.catalog.host.wake));
    }
}

#[cold]
fn replaced_error(name: &ObjectName) -> Error {
    let message = format!("{name} has changed since the lease was opened; restart the transaction");
    Error::new(Status::Replaced, message)
}

/// Publishes new snapshots. Owned by the catalog thread.
pub(super) struct LeasePublisher {
    table: Arc<LeaseTable>,
    /// Current version of each family, keyed by family ID.
    families: HashTable<Arc<LeasedFamily>>,
    hasher: DefaultHashBuilder,
    /// Superseded versions that may still be referenced.
    superseded: Vec<Arc<LeasedFamily>>,
}

impl LeasePublisher {
    pub(super) fn new(table: &Arc<LeaseTable>) -> LeasePublisher {
        LeasePublisher {
            table: table.clone(),
            families: HashTable::new(),
            hasher: DefaultHashBuilder::default(),
            superseded: Vec::new(),
        }
    }

    fn add(&mut self, family: Arc<LeasedFamily>) {
        let hash = |family: &Arc<LeasedFamily>| self.hasher.hash_one(family.root.id);
        self.families.insert_unique(hash(&family), family, hash);
    }

    fn take(&mut self, family: u64) -> Option<Arc<LeasedFamily>> {
        let hash = self.hasher.hash_one(family);
        let entry =
            self.families.find_entry(hash, |entry_family| entry_family.root.id == family).ok()?;
        Some(entry.remove().0)
    }

    /// Returns the session under which leases are granted; 0 if none.
    pub(super) fn session(&self) -> SessionId {
        self.table.current().session
    }

    /// Publishes a full snapshot for leases under `session`. Leases from an earlier session have
    /// expired, so their versions are no longer tracked.
    pub(super) fn publish_all(&mut self, session: SessionId, table: &CatalogTable) {
        if self.session() != session {
            self.families.clear();
            self.superseded.clear();
        }
        let before = std::mem::take(&mut self.families).into_iter().collect();
        let mut next =
            CatalogSnapshot::new(&self.table.host, &Arc::downgrade(&self.table), session);
        let roots = table.after(0).filter(|object| object.parent == 0);
        for family in roots.filter_map(|root| LeasedFamily::capture(table, root.id)) {
            next.insert(&family);
            self.add(family);
        }
        self.install(next, before);
    }

    /// Publishes the current versions of the `changed` families. Returns the root object and lease
    /// count of each superseded version that is still in use.
    pub(super) fn publish(
        &mut self,
        table: &CatalogTable,
        changed: &[u64],
    ) -> Vec<(Arc<CatalogObject>, u64)> {
        let (mut next, mut before) = ((*self.table.current()).clone(), Vec::new());
        for family in changed {
            if let Some(old) = self.take(*family) {
                next.remove(&old);
                before.push(old);
            }
        }
        for family in changed {
            if let Some(new) = LeasedFamily::capture(table, *family) {
                next.insert(&new);
                self.add(new);
            }
        }
        let used = before.clone();
        self.install(next, before);
        let used = used.iter().filter(|old| old.refs() > 0);
        used.map(|old| (old.root.clone(), old.refs())).collect()
    }

    /// Installs the snapshot `next`, then marks the versions in `before` as superseded.
    fn install(&mut self, next: CatalogSnapshot, before: Vec<Arc<LeasedFamily>>) {
        // Install first. A transaction that finds its version marked as superseded restarts, and
        // must then see the new versions.
        *self.table.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(next);
        before.iter().for_each(|old| old.mark_replaced());
        self.superseded.extend(before);
        self.superseded.retain(|old| old.refs() > 0);
    }

    /// Returns the superseded versions that leases still use.
    pub(super) fn old_versions(&mut self) -> Vec<FamilyVersion> {
        self.superseded.retain(|old| old.refs() > 0);
        let mut old: Vec<_> = self.superseded.iter().map(|old| old.version()).collect();
        old.sort_unstable_by_key(|old| (old.family, old.version));
        // Keep only the oldest version of each family.
        old.dedup_by_key(|old| old.family);
        old
    }
}
