//! The catalog thread: delivers batches to the host in order, makes the new versions available to
//! transactions, and reports the host's progress to the ledger.
//!
//! `ledger::catalog` describes the protocol.
//!
//! One thread, `tenure-catalog`, runs [`CatalogFollower::round`]. A *round* delivers the
//! outstanding batches and reports progress. The thread wakes when the ledger's catalog changes and
//! when the last lease on a superseded version is released. A cluster member reads batches from its
//! own copy of the ledger, so it can apply and report a change without first fetching the change
//! over the network.
//!
//! A ledger that was restored or rolled back can lack changes that the host has applied. A reset
//! would make the host drop them, with their data, so the host *stops* instead: it applies nothing
//! and grants no leases until an operator has decided. See [`StopReason`].

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::checks::HostChecks;
use super::host::{CatalogBatch, CatalogOptions, SchemaHost};
use super::leases::{CatalogLease, LeasePublisher, LeaseTable};
use super::reads::{RejectedCall, read_batches, read_catalog, rejection_error};
use crate::base::interrupt::{self, is_interrupted};
use crate::base::sync::{Condvar, lock};
use crate::base::text::truncated;
use crate::base::{Error, Key, Result, SessionId, Status};
use crate::engine::{Engine, LedgerReader};
use crate::ledger::catalog::{
    self, CatalogEffect, CatalogOp, CatalogOutcome, CatalogPosition, CatalogRecord, CatalogTable,
    FamilyVersion, HOST_ERROR_MAX, OLD_VERSIONS_MAX, ReloadVerdict,
};
use crate::ledger::queries::{LatestCatalogPosition, ReloadFrom};
use crate::ledger::{ComponentOp, ComponentOutcome, KeyPattern, Op, Outcome, Request};
use crate::node::convert::unexpected;
use crate::node::delivery::{in_callback, run_callback};
use crate::node::session::Session;
use crate::node::table_feed::LockFeed;
use crate::node::wake::{Deadline, WakeSignal};

/// Maximum sleep between rounds. Each round checks whether the host's session was reopened, so a
/// new session is noticed within this interval.
const MAX_SLEEP: Duration = Duration::from_millis(250);
/// Backoff after a ledger error.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// Time between two rounds of a stopped host. Nothing notifies it of a confirmation.
const STOPPED_INTERVAL: Duration = Duration::from_secs(1);
/// Initial and maximum backoff before redelivering a batch that the host failed to apply.
const REDELIVERY_BACKOFF_US: (u64, u64) = (100_000, 10_000_000);
/// Fallback poll interval: the ledger is read this often even without a notification.
const POLL_INTERVAL_US: u64 = 30_000_000;

/// Process-wide counter that numbers the host registrations and progress reports sent to the
/// ledger.
static SEQUENCE: AtomicU64 = AtomicU64::new(0);

fn next_sequence() -> u64 {
    SEQUENCE.fetch_add(1, SeqCst) + 1
}

/// Why a host must not follow the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopReason {
    /// See [`ReloadVerdict::Unconfirmed`].
    Unconfirmed,
    /// The ledger knows of no recovery that explains the host's position, so it has none to
    /// confirm. Its data directories may have been rolled back. It can then reach the host's
    /// version again by other changes, so a matching version does not end this stop.
    Foreign,
    /// The member's release cannot tell whether its recovery has lost any of the host's changes.
    OldMember,
}

impl StopReason {
    fn message(self) -> &'static str {
        match self {
            StopReason::Unconfirmed => {
                "the cluster was restored or recovered, and may lack schema changes that this host \
                 has applied; back up the host's data, and run `tenure group confirm` to let it \
                 drop them"
            }
            StopReason::Foreign => {
                "the catalog lacks schema changes that this host has applied; back up the host's \
                 data, and restart it without its position to let it drop them"
            }
            StopReason::OldMember => {
                "the cluster was restored or recovered, and its release cannot tell whether this \
                 host has newer schema changes; upgrade the members, or back up the host's data \
                 and restart it without its position"
            }
        }
    }
}

/// The host's progress, on which callers can wait.
#[derive(Clone, Debug, Default)]
struct CatalogProgress {
    position: Option<CatalogPosition>,
    stop_reason: Option<StopReason>,
    /// Notification counter, incremented whenever the catalog may have changed.
    generation: u64,
}

/// [`CatalogProgress`] with a condition variable that signals each update.
#[derive(Default)]
struct ProgressSignal {
    progress: Mutex<CatalogProgress>,
    changed: Condvar,
}

impl ProgressSignal {
    fn update(&self, update: impl FnOnce(&mut CatalogProgress)) {
        update(&mut lock(&self.progress));
        self.changed.notify_all();
    }

    /// Increments the notification counter and wakes all waiters.
    fn notify(&self) {
        self.update(|progress| progress.generation += 1);
    }
}

/// State shared between the catalog thread and callers.
pub(crate) struct CatalogCore {
    pub(super) session: Session,
    pub(crate) host: Arc<dyn SchemaHost>,
    pub(crate) checks: HostChecks,
    kinds: Vec<String>,
    pub(super) leases: Arc<LeaseTable>,
    progress: Arc<ProgressSignal>,
    pub(super) wake: Arc<WakeSignal>,
    pub(crate) is_closed: AtomicBool,
    /// True while the catalog thread may be in a callback of the host.
    pub(super) is_delivering: AtomicBool,
    /// Session and sequence number of the latest `CatalogOp::Open`, which registers the host. The
    /// number is 0 before the first registration.
    registration: Mutex<(SessionId, u64)>,
}

impl CatalogCore {
    pub(super) fn new(
        session: &Session,
        host: Arc<dyn SchemaHost>,
        options: &CatalogOptions,
    ) -> CatalogCore {
        let (wake, progress) = (session.state.wake_on_open(), Arc::<ProgressSignal>::default());
        progress.update(|progress| progress.position = options.position);
        CatalogCore {
            session: session.clone(),
            host,
            // Half the request timeout, so a check counts as hung before its callers time out.
            checks: HostChecks::new(session.request_timeout() / 2),
            kinds: options.kinds.clone(),
            leases: LeaseTable::new(session, &wake),
            progress,
            wake,
            is_closed: AtomicBool::new(false),
            is_delivering: AtomicBool::new(false),
            registration: Mutex::default(),
        }
    }

    fn engine(&self) -> &Engine {
        &self.session.context.engine
    }

    /// Returns whether other members can send changes to this host for checking. Those members use
    /// the host's session name as the node ID to call, so the session name must equal this member's
    /// node ID.
    fn accepts_remote_checks(&self) -> bool {
        let context = &self.session.context;
        self.host.has_check()
            && context.engine.kind() == crate::engine::EngineKind::Member
            && self.session.name() == context.id.as_str()
    }

    fn now_us(&self) -> u64 {
        self.session.context.clock.monotonic_ns() / 1_000
    }

    fn execute(&self, session: SessionId, op: CatalogOp) -> Result<CatalogOutcome> {
        let op = Op::Component(ComponentOp::Catalog(op));
        let request = Request { session, seq: 0, op };
        request.admit()?;
        outcome(self.engine().execute(&request))
    }

    /// Deregisters the host without waiting for the response.
    pub(super) fn deregister(&self) {
        let (session, registration) = *lock(&self.registration);
        if registration != 0 {
            let op = CatalogOp::Close { registration };
            self.session.state.deregister(session, op.into(), Box::new(drop));
        }
    }

    /// Returns the host's position; `None` if it has not applied anything yet.
    pub(super) fn position(&self) -> Option<CatalogPosition> {
        lock(&self.progress.progress).position
    }

    fn stop_reason(&self) -> Option<StopReason> {
        lock(&self.progress.progress).stop_reason
    }

    /// Returns the notification counter.
    pub(super) fn generation(&self) -> u64 {
        lock(&self.progress.progress).generation
    }

    /// Waits up to `timeout` for `condition` to hold. Returns whether it holds.
    fn wait(&self, timeout: Duration, condition: impl Fn(&CatalogProgress) -> bool) -> bool {
        let ProgressSignal { progress, changed } = &*self.progress;
        let is_open = || !self.is_closed.load(SeqCst) && self.session.context.check().is_ok();
        let progress =
            changed.wait_while(progress, timeout, |progress| is_open() && !condition(progress));
        condition(&progress)
    }

    /// Waits until the notification counter differs from `generation`.
    pub(super) fn wait_for_change(&self, generation: u64, timeout: Duration) {
        self.wait(timeout, |progress| progress.generation != generation);
    }

    /// Waits until the host has applied a schema version.
    pub(super) fn wait_applied(&self, version: u64, deadline: &Deadline) {
        let has_applied = |progress: &CatalogProgress| {
            progress.position.is_some_and(|position| position.version >= version)
        };
        // Closing the node does not signal the condition variable, so wake up periodically to check
        // for that.
        while !self.wait(deadline.remaining().min(MAX_SLEEP), has_applied) {
            let should_stop = deadline.remaining().is_zero() || self.is_closed.load(SeqCst);
            if should_stop || is_interrupted() || self.session.context.check().is_err() {
                return;
            }
        }
    }

    /// Waits until the host can grant leases, then opens a lease.
    #[cold]
    pub(super) fn wait_lease(&self) -> Result<CatalogLease> {
        let deadline = Deadline::after(if in_callback() {
            Duration::ZERO
        } else {
            self.session.request_timeout()
        });
        loop {
            let generation = self.generation();
            self.session.context.check()?;
            if self.is_closed.load(SeqCst) {
                return Err(Error::new(Status::Closed, "the catalog is closed"));
            }
            if let Some(lease) = self.leases.open() {
                return Ok(lease);
            }
            if deadline.remaining().is_zero() {
                let cause = self.stop_reason().map(StopReason::message);
                let cause = cause.unwrap_or("this host is still applying earlier changes");
                let message = format!("cannot open a catalog lease: {cause}");
                return Err(Error::new(Status::Unavailable, message));
            }
            self.wait_for_change(generation, deadline.remaining().min(MAX_SLEEP));
            interrupt::check()?;
        }
    }

    pub(super) fn wake_callers(&self) {
        self.progress.notify();
    }
}

/// Extracts the catalog's result from a ledger response.
pub(super) fn outcome(result: Result<Outcome>) -> Result<CatalogOutcome> {
    match result? {
        Outcome::Component(ComponentOutcome::Catalog(outcome)) => Ok(outcome),
        other => Err(unexpected(other)),
    }
}

/// A batch awaiting delivery to the host.
struct PendingBatch {
    batch: CatalogBatch,
    /// IDs of the families that the batch changed.
    families: Vec<u64>,
}

/// A progress report for the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct HostReport {
    applied: u64,
    old_versions: Vec<FamilyVersion>,
    last_error: String,
}

/// State owned by the catalog thread.
pub(super) struct CatalogFollower {
    /// Local copy of the objects, at `table_version`. The copy is never behind the host's position.
    table: CatalogTable,
    table_version: u64,
    position: Option<CatalogPosition>,
    /// The session under which the host is registered, and the schema version at the time of the
    /// registration. The host must apply that version before it grants leases.
    registered: Option<(SessionId, u64)>,
    /// True if the host must discard its schema and reload the whole catalog.
    must_reset: bool,
    records: VecDeque<Arc<CatalogRecord>>,
    pending: Option<PendingBatch>,
    publisher: LeasePublisher,
    changes: LockFeed,
    /// True if the ledger may have unread batches.
    is_stale: bool,
    /// Time of the last read from the ledger.
    last_read_us: u64,
    /// The earliest time at which the pending batch may be redelivered, and the backoff to use if
    /// that delivery also fails.
    redelivery_us: (u64, u64),
    /// The host's last error for the pending batch; empty if none.
    last_error: String,
    reported: Option<HostReport>,
}

impl CatalogFollower {
    /// Registers the host and prepares to follow the catalog from the host's position.
    ///
    /// # Errors
    /// [`Status::DataForeign`] if the position belongs to another catalog; [`Status::Unsupported`]
    /// if the catalog contains kinds that the host does not support; any engine error.
    pub(super) fn new(core: &CatalogCore) -> Result<CatalogFollower> {
        let (wake, progress) = (core.wake.clone(), core.progress.clone());
        // Wake waiters directly: a caller waiting for convergence should not depend on the catalog
        // thread, which may be blocked in a host callback or in sending a report.
        let ready = Arc::new(move || {
            wake.raise();
            progress.notify();
        });
        let watched = KeyPattern::Key(Key::new(catalog::CATALOG_WATCH_KEY)?);
        let mut follower = CatalogFollower {
            table: CatalogTable::default(),
            table_version: 0,
            position: core.position(),
            registered: None,
            must_reset: false,
            records: VecDeque::new(),
            pending: None,
            publisher: LeasePublisher::new(&core.leases),
            changes: LockFeed::new(watched, ready),
            is_stale: true,
            last_read_us: 0,
            redelivery_us: (0, REDELIVERY_BACKOFF_US.0),
            last_error: String::new(),
            reported: None,
        };
        follower.register(core, core.session.ready()?)?;
        if !follower.must_reset {
            let (table, position) = read_catalog(core.engine())?;
            (follower.table, follower.table_version) = (table, position.version);
        }
        Ok(follower)
    }

    fn register(&mut self, core: &CatalogCore, session: SessionId) -> Result<()> {
        let (seq, kinds, position) = (next_sequence(), core.kinds.clone(), self.position);
        let seed = core.session.context.nonce();
        *lock(&core.registration) = (session, seq);
        let checks = core.accepts_remote_checks();
        match core.execute(session, CatalogOp::Open { seq, kinds, position, seed, checks })? {
            CatalogOutcome::Opened { version, reset } => {
                self.registered = Some((session, version));
                self.must_reset |= reset;
                (self.is_stale, self.reported) = (true, None);
                Ok(())
            }
            CatalogOutcome::Rejected { reason, .. } => {
                Err(rejection_error(core.engine(), reason, RejectedCall::Open(&core.kinds)))
            }
            other => Err(Error::new(
                Status::Internal,
                format!("unexpected response to a host registration: {other:?}"),
            )),
        }
    }

    /// Runs one round. Returns the time until the next round is due.
    pub(super) fn round(&mut self, core: &CatalogCore) -> Duration {
        let result = self.follow(core);
        result.unwrap_or_else(|error| {
            tracing::debug!(
                host = core.session.name(),
                %error,
                "cannot sync the catalog; retrying"
            );
            if core.stop_reason().is_some() { STOPPED_INTERVAL } else { RETRY_BACKOFF }
        })
    }

    fn follow(&mut self, core: &CatalogCore) -> Result<Duration> {
        let session = core.session.id();
        if session.0 == 0 {
            return Ok(MAX_SLEEP);
        }
        if self.registered.is_none_or(|(registered_session, _)| registered_session != session) {
            self.register(core, session).inspect_err(|error| match error.status() {
                Status::DataForeign => self.stop(core, StopReason::Foreign),
                Status::Unsupported => tracing::error!(
                    host = core.session.name(),
                    %error,
                    "cannot register as a catalog host"
                ),
                _ => {}
            })?;
        }
        self.enable_leases(core);
        self.poll_feed(core);
        while !core.is_closed.load(SeqCst) && self.prepare(core)? {
            if !self.deliver(core) {
                break;
            }
            // Report after each batch, because a committer may be waiting for this version.
            self.report(core)?;
        }
        self.enable_leases(core);
        self.report(core)?;
        let until_us = self.redelivery_us.0.saturating_sub(core.now_us());
        let is_backing_off = self.pending.is_some();
        Ok(if core.stop_reason().is_some() {
            STOPPED_INTERVAL
        } else if is_backing_off {
            MAX_SLEEP.min(Duration::from_micros(until_us.max(1_000)))
        } else {
            MAX_SLEEP
        })
    }

    /// Polls the watch that reports catalog changes, and sets `is_stale` if the ledger must be
    /// read.
    fn poll_feed(&mut self, core: &CatalogCore) {
        let now_us = core.now_us();
        let changes = self.changes.take(core.engine(), now_us);
        if changes.is_none_or(|changes| !changes.is_empty()) {
            self.is_stale = true;
            core.wake_callers();
        }
        self.is_stale |= now_us.saturating_sub(self.last_read_us) > POLL_INTERVAL_US;
    }

    /// Prepares the next batch for delivery. Returns false if there is none.
    fn prepare(&mut self, core: &CatalogCore) -> Result<bool> {
        if self.must_reset {
            return self.prepare_reset(core);
        }
        if self.pending.is_some() {
            return Ok(true);
        }
        let Some(position) = self.position else { return Ok(false) };
        if self.records.is_empty() && self.is_stale {
            let last_read_us = core.now_us();
            let Some(later) = read_batches(core.engine(), position)? else {
                self.must_reset = true;
                return self.prepare(core);
            };
            let last = later.records.last().map_or(position.version, |record| record.version);
            self.is_stale = last < later.version;
            (self.records, self.last_read_us) = (later.records.into(), last_read_us);
        }
        let Some(record) = self.records.pop_front() else { return Ok(false) };
        let is_unsupported =
            |effect: &CatalogEffect| !core.kinds.iter().any(|kind| **kind == *effect.name().kind);
        if record.effects.iter().any(is_unsupported) {
            // The host cannot replay this batch: objects of an unsupported kind were created and
            // later dropped while the host was not registered.
            self.must_reset = true;
            return self.prepare(core);
        }
        if record.version > self.table_version {
            self.table.apply(&record);
            self.table_version = record.version;
        }
        let position = CatalogPosition { version: record.version, ..position };
        let effects = record.effects.clone();
        self.pending = Some(PendingBatch {
            batch: CatalogBatch { position, is_reset: false, effects },
            families: record.families.iter().map(|changed| changed.family).collect(),
        });
        Ok(true)
    }

    /// Returns why the host must not be reset to the catalog at `latest`, if it must not.
    fn objection(&self, core: &CatalogCore, latest: CatalogPosition) -> Result<Option<StopReason>> {
        let Some(own) = self.position else { return Ok(None) };
        if own.incarnation == latest.incarnation {
            let was_ahead = core.stop_reason() == Some(StopReason::Foreign);
            return Ok((was_ahead || own.version > latest.version).then_some(StopReason::Foreign));
        }
        match core.engine().read(ReloadFrom(own)) {
            Ok(ReloadVerdict::Allowed) => Ok(None),
            Ok(ReloadVerdict::Unconfirmed) => Ok(Some(StopReason::Unconfirmed)),
            Ok(ReloadVerdict::Foreign) => Ok(Some(StopReason::Foreign)),
            Err(error) if error.status() == Status::Unsupported => Ok(Some(StopReason::OldMember)),
            Err(error) => Err(error),
        }
    }

    /// Stops the host until it may be reset.
    fn stop(&mut self, core: &CatalogCore, reason: StopReason) {
        self.must_reset = true;
        if core.stop_reason() != Some(reason) {
            let (host, cause) = (core.session.name(), reason.message());
            tracing::error!(host, cause, "the catalog host has stopped");
            reason.message().clone_into(&mut self.last_error);
            self.publisher.publish_all(SessionId(0), &CatalogTable::default());
            core.progress.update(|progress| progress.stop_reason = Some(reason));
        }
    }

    /// Prepares a batch that replaces the host's schema. Returns false if the host must wait.
    fn prepare_reset(&mut self, core: &CatalogCore) -> Result<bool> {
        let latest = core.engine().read(LatestCatalogPosition)?;
        if let Some(reason) = self.objection(core, latest)? {
            self.stop(core, reason);
            return Ok(false);
        }
        let (table, position) = read_catalog(core.engine())?;
        // The check holds only for its incarnation. After a recovery, there is none until the host
        // has noticed the end of its session and has registered again.
        if position.incarnation != latest.incarnation || position.incarnation == 0 {
            return Ok(false);
        }
        if core.stop_reason().is_some() {
            self.last_error.clear();
            core.progress.update(|progress| progress.stop_reason = None);
        }
        let effects = table.after(0).cloned().map(CatalogEffect::Create).collect();
        self.records.clear();
        (self.table, self.table_version) = (table, position.version);
        (self.must_reset, self.is_stale) = (false, true);
        self.pending = Some(PendingBatch {
            batch: CatalogBatch { position, is_reset: true, effects },
            families: Vec::new(),
        });
        Ok(true)
    }

    /// Delivers the pending batch to the host. Returns false if it must be redelivered later.
    fn deliver(&mut self, core: &CatalogCore) -> bool {
        // In this order, a shutdown either prevents the callbacks or waits for them.
        core.is_delivering.store(true, SeqCst);
        let is_delivered = !core.is_closed.load(SeqCst) && self.call_host(core);
        core.is_delivering.store(false, SeqCst);
        is_delivered
    }

    fn call_host(&mut self, core: &CatalogCore) -> bool {
        let Some(pending) = &self.pending else { return true };
        if core.now_us() < self.redelivery_us.0 {
            return false;
        }
        let result = run_callback(|| core.host.apply_batch(&pending.batch));
        let result = result.unwrap_or_else(|_| {
            Err(Error::new(Status::ServiceFailed, "the host's apply callback panicked"))
        });
        if let Err(error) = result {
            let (host, version) = (core.session.name(), pending.batch.position.version);
            tracing::warn!(host, version, %error, "the host failed to apply a batch; retrying");
            self.last_error = truncated(&error.to_string(), HOST_ERROR_MAX).to_owned();
            let backoff_us = self.redelivery_us.1;
            self.redelivery_us =
                (core.now_us() + backoff_us, (2 * backoff_us).min(REDELIVERY_BACKOFF_US.1));
            return false;
        }
        let Some(PendingBatch { batch, families }) = self.pending.take() else { return true };
        self.last_error.clear();
        (self.redelivery_us, self.position) = ((0, REDELIVERY_BACKOFF_US.0), Some(batch.position));
        let session = self.publisher.session();
        let grants_leases =
            self.registered.is_some_and(|(registered_session, _)| registered_session == session);
        if grants_leases && batch.is_reset {
            self.publisher.publish_all(session, &self.table);
        } else if grants_leases {
            for (object, leases) in self.publisher.publish(&self.table, &families) {
                drop(run_callback(|| core.host.replaced(&object, leases)));
            }
        }
        self.enable_leases(core);
        core.progress.update(|progress| progress.position = self.position);
        true
    }

    /// Returns whether the host may grant leases. The host must have applied both `table_version`
    /// and the schema version at which it registered.
    fn is_ready(&self) -> bool {
        let min_version = self
            .registered
            .map_or(u64::MAX, |(_, min_version)| min_version)
            .max(self.table_version);
        self.position.is_some_and(|position| position.version >= min_version)
    }

    /// Starts granting leases under the current session once the host is ready.
    fn enable_leases(&mut self, core: &CatalogCore) {
        let Some((session, _)) = self.registered.filter(|_| self.is_ready()) else { return };
        if self.publisher.session() != session && !self.must_reset {
            self.publisher.publish_all(session, &self.table);
            core.wake_callers();
        }
    }

    /// Reports the host's progress to the ledger, unless the last report had the same contents.
    fn report(&mut self, core: &CatalogCore) -> Result<()> {
        let Some((session, _)) = self.registered else { return Ok(()) };
        let report = HostReport {
            applied: self.position.map_or(0, |position| position.version),
            old_versions: self.publisher.old_versions(),
            last_error: self.last_error.clone(),
        };
        // Never truncate `old_versions`: the ledger would treat the omitted versions as unused. If
        // the list is too long, send no report until it has shrunk.
        if report.old_versions.len() > OLD_VERSIONS_MAX || self.reported.as_ref() == Some(&report) {
            return Ok(());
        }
        let HostReport { applied, old_versions, last_error } = report.clone();
        let (registration, seq) = (lock(&core.registration).1, next_sequence());
        let op = CatalogOp::Report { registration, seq, applied, old_versions, error: last_error };
        if core.execute(session, op)? == CatalogOutcome::Recorded {
            self.reported = Some(report);
        } else if !core.is_closed.swap(true, SeqCst) {
            // The ledger rejected the report: this host is no longer registered. Changes no longer
            // wait for this host, so its leases must fail.
            core.leases.close();
            tracing::error!(
                host = core.session.name(),
                "this host is no longer registered; closing the catalog"
            );
        }
        Ok(())
    }
}
