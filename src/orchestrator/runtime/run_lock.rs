//! Optional distributed lock around each run, compatible with the maintenance orchestrator of the
//! ThemisDB database. A run is skipped if someone else holds the run's lock.
//!
//! A lock prevents concurrent runs, not repeated ones. Once a node has finished the run for a tick
//! and released the lock, another node can acquire the lock for the same tick. If the lock is the
//! only coordination (`lock_only`), a tick can run on several nodes in turn;
//! docs/reference/orchestrator.md explains this.

use std::collections::{HashMap, HashSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::attempt::{Assignment, AttemptId};
use super::phase::{HostResult, RunOutcome};
use super::{Orchestrator, OrchestratorCore};
use crate::base::clock::{NS_PER_MS, holder_ttl};
use crate::base::sync::lock;
use crate::base::worker_pool::WorkerPool;
use crate::base::{Error, Result};
use crate::engine::lock_service::plug::{
    AcquireOutcome, Capabilities, LockService, ReportedHolder,
};
use crate::ledger::queries::unexpected;
use crate::ledger::schedules::calendar::longest_window_ms;
use crate::ledger::schedules::{
    AttemptOutcome, OrchQuery, OrchQueryResult, Schedule, WindowClosePolicy,
};

/// Timeout for lock service calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Retry delay when the state of the lock cannot be determined, in ms.
const RETRY_MS: u32 = 5_000;
/// How long a lock that cannot be renewed should outlast a run, in ms.
pub const LOCK_TTL_MARGIN_MS: u64 = 30_000;
const DAY_MS: u64 = 86_400_000;

/// Wraps the lock service for run locks. Serializes calls per key, and never tries to acquire a
/// lock that this node already holds.
pub(super) struct RunLockService {
    service: Arc<dyn LockService>,
    caps: Capabilities,
    workers: Arc<WorkerPool>,
    tables: Mutex<LockTables>,
}

#[derive(Default)]
struct LockTables {
    /// Each is held during a call of the service for its key.
    keys: HashMap<String, Arc<Mutex<()>>>,
    held: HashSet<String>,
    /// The releases that have failed, each with the time of its next try, in BOOTTIME ns.
    unreleased: Vec<(u64, Release)>,
}

/// The grant of a run that has ended.
struct Release {
    key: String,
    token: u64,
    /// When the grant expires by itself, in BOOTTIME ns.
    expires_ns: u64,
}

pub(super) enum RunLockOutcome {
    Acquired(RunLockGuard),
    /// The lock is held. The service may not report the holder.
    HeldBy(Option<ReportedHolder>),
    Unknown(Error),
}

fn ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl RunLockService {
    pub(super) fn new(
        service: Arc<dyn LockService>,
        workers: Arc<WorkerPool>,
    ) -> Result<RunLockService> {
        let caps = service.capabilities();
        caps.check()?;
        Ok(RunLockService { service, caps, workers, tables: Mutex::default() })
    }

    fn key_mutex(&self, key: &str) -> Arc<Mutex<()>> {
        let keys = &mut lock(&self.tables).keys;
        // A mutex that no call is using orders nothing.
        keys.retain(|_, mutex| Arc::strong_count(mutex) > 1);
        keys.entry(key.to_owned()).or_default().clone()
    }

    /// Acquires the lock for a run of `schedule`, starting at `now_ns`. If the service can renew
    /// locks, the TTL is the run's lease, so that a crashed worker's lock expires with its run.
    pub(super) fn acquire(
        self: &Arc<Self>,
        key: &str,
        schedule: &Schedule,
        now_ns: u64,
    ) -> RunLockOutcome {
        let key_mutex = self.key_mutex(key);
        let _guard = lock(&key_mutex);
        let ttl_ms =
            if self.caps.renew { schedule.lease_ms.into() } else { fixed_ttl_ms(schedule) };
        let ttl = self.caps.round_ttl(Duration::from_millis(ttl_ms)).min(self.caps.ttl_max);
        let is_held_locally = lock(&self.tables).held.contains(key);
        let result = if is_held_locally {
            Ok(AcquireOutcome::Held { token: 0 })
        } else {
            self.service.try_acquire(key.as_bytes(), ttl, CALL_TIMEOUT)
        };
        match result {
            Ok(AcquireOutcome::Acquired { token }) => {
                lock(&self.tables).held.insert(key.to_owned());
                RunLockOutcome::Acquired(RunLockGuard {
                    locks: self.clone(),
                    key: key.to_owned(),
                    token,
                    state: GuardState::Held,
                    ttl_ns: ns(ttl),
                    confirmed_ns: Some(now_ns),
                    is_renewing: false,
                    renewed_ns: now_ns,
                })
            }
            Ok(AcquireOutcome::Held { .. }) => {
                let holder = self.service.holder(key.as_bytes(), CALL_TIMEOUT).ok().flatten();
                RunLockOutcome::HeldBy(holder)
            }
            Err(error) => RunLockOutcome::Unknown(error),
        }
    }

    fn release(&self, release: Release, state: GuardState) {
        let key = release.key.as_str();
        let key_mutex = self.key_mutex(key);
        let _guard = lock(&key_mutex);
        if state == GuardState::Held {
            lock(&self.tables).held.remove(key);
        } else if lock(&self.tables).held.contains(key) {
            // A later run holds the lock. A service without tokens would release that run's lock.
            return;
        }
        let call = || self.service.release(key.as_bytes(), release.token, CALL_TIMEOUT);
        match catch_unwind(AssertUnwindSafe(call)) {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) => tracing::debug!(key, "the run lock expired before the run finished"),
            // Only a token or a current read shows that the lock is still this run's.
            Ok(Err(error)) if self.caps.fencing || self.caps.linearizable_reads => {
                tracing::warn!(key, %error, "cannot release the run lock; retrying");
                lock(&self.tables).unreleased.push((0, release));
            }
            Ok(Err(error)) => {
                tracing::warn!(key, %error, "cannot release the run lock; it will expire")
            }
            Err(_) => tracing::error!(key, "the lock service panicked"),
        }
    }

    /// Repeats the releases that have failed, in the background unless `manual` is set. A lock that
    /// cannot be renewed would otherwise block its schedule for up to a day. Returns the time until
    /// the next call is due, in ns.
    pub(super) fn retry_releases(self: &Arc<Self>, now_ns: u64, manual: bool) -> u64 {
        let due = Vec::from_iter(
            lock(&self.tables).unreleased.extract_if(.., |(due_ns, _)| *due_ns <= now_ns),
        );
        for (_, release) in due.into_iter().filter(|(_, release)| now_ns < release.expires_ns) {
            let locks = self.clone();
            let retry = move || {
                if locks.release_again(&release).is_err() {
                    let due_ns = now_ns + u64::from(RETRY_MS) * NS_PER_MS;
                    lock(&locks.tables).unreleased.push((due_ns, release));
                }
            };
            if manual {
                retry();
            } else if let Err(error) = self.workers.submit(Box::new(retry)) {
                tracing::warn!(%error, "cannot release a run lock; it will expire");
            }
        }
        let first_ns = lock(&self.tables).unreleased.iter().map(|(due_ns, _)| *due_ns).min();
        first_ns.map_or(u64::MAX, |due_ns| due_ns.saturating_sub(now_ns))
    }

    fn release_again(&self, Release { key, token, .. }: &Release) -> Result<()> {
        let key_mutex = self.key_mutex(key);
        let _guard = lock(&key_mutex);
        // The failed call may have freed the lock, and a service without tokens would now release
        // that of the next holder.
        if !self.caps.fencing {
            let (holder, own) =
                (self.service.holder(key.as_bytes(), CALL_TIMEOUT)?, self.service.node_id()?);
            if lock(&self.tables).held.contains(key)
                || holder.is_none_or(|holder| holder.node != own)
            {
                return Ok(());
            }
        }
        self.service.release(key.as_bytes(), *token, CALL_TIMEOUT).map(drop)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum GuardState {
    Held,
    Abandoned,
    Released,
}

/// A held run lock. Dropping the guard releases the lock in the background.
pub(super) struct RunLockGuard {
    locks: Arc<RunLockService>,
    key: String,
    token: u64,
    state: GuardState,
    ttl_ns: u64,
    /// When the last request that extends the lock was sent, in BOOTTIME ns.
    renewed_ns: u64,
    /// When the last successful request was sent, in BOOTTIME ns; `None` if the lock is lost.
    confirmed_ns: Option<u64>,
    is_renewing: bool,
}

/// A call that renews a run lock.
pub(super) struct LockRenewal {
    locks: Arc<RunLockService>,
    key: String,
    token: u64,
    ttl: Duration,
}

impl LockRenewal {
    /// Returns whether the lock was still held.
    fn call(&self) -> Result<bool> {
        let key_mutex = self.locks.key_mutex(&self.key);
        let _guard = lock(&key_mutex);
        self.locks.service.renew(self.key.as_bytes(), self.token, self.ttl, CALL_TIMEOUT)
    }
}

impl RunLockGuard {
    /// Returns the pause after a renewal that has failed, in ns.
    fn retry_ns(&self) -> u64 {
        self.ttl_ns / 30
    }

    /// Returns when the next renewal is due, and when the lock may be free without one, in BOOTTIME
    /// ns. Returns `None` if it may be free now.
    fn deadlines_ns(&self, now_ns: u64) -> Option<(u64, u64)> {
        let confirmed_ns = self.confirmed_ns?;
        if !self.locks.caps.renew {
            return Some((u64::MAX, u64::MAX));
        }
        let due_ns = (confirmed_ns + self.ttl_ns / 3).max(self.renewed_ns + self.retry_ns());
        let expires_ns = confirmed_ns + holder_ttl(self.ttl_ns);
        (now_ns < expires_ns).then_some((due_ns, expires_ns))
    }

    /// Returns a renewal after each third of the lock's TTL.
    pub(super) fn take_due_renewal(&mut self, now_ns: u64) -> Option<LockRenewal> {
        self.deadlines_ns(now_ns).filter(|(due_ns, _)| *due_ns <= now_ns && !self.is_renewing)?;
        (self.renewed_ns, self.is_renewing) = (now_ns, true);
        let (locks, ttl) = (self.locks.clone(), Duration::from_nanos(self.ttl_ns));
        Some(LockRenewal { locks, key: self.key.clone(), token: self.token, ttl })
    }

    /// Returns the time until the lock needs attention, in ns, or `None` if the renewals have
    /// failed and the lock may be free.
    pub(super) fn next_check_ns(&self, now_ns: u64) -> Option<u64> {
        let (due_ns, expires_ns) = self.deadlines_ns(now_ns)?;
        let check_ns = if now_ns < due_ns { due_ns } else { now_ns + self.retry_ns() };
        Some(check_ns.min(expires_ns) - now_ns)
    }

    /// `is_held` is the result of the renewal, or `None` if it has failed.
    fn end_renewal(&mut self, is_held: Option<bool>) {
        self.is_renewing = false;
        if let Some(is_held) = is_held {
            self.confirmed_ns = is_held.then_some(self.renewed_ns);
        }
    }

    /// Stops renewing the lock. It expires, or is released when the returned guard is dropped.
    pub(super) fn abandon(mut self) -> RunLockGuard {
        self.state = GuardState::Abandoned;
        lock(&self.locks.tables).held.remove(&self.key);
        self
    }

    fn to_release(&self) -> Release {
        let expires_ns = self.renewed_ns.saturating_add(self.ttl_ns);
        Release { key: self.key.clone(), token: self.token, expires_ns }
    }

    fn release(mut self) {
        self.locks.release(self.to_release(), self.state);
        self.state = GuardState::Released;
    }
}

impl Drop for RunLockGuard {
    fn drop(&mut self) {
        if self.state == GuardState::Released {
            return;
        }
        let (locks, grant, state) = (self.locks.clone(), self.to_release(), self.state);
        let release = move || locks.release(grant, state);
        if let Err(error) = self.locks.workers.submit(Box::new(release)) {
            tracing::warn!(key = self.key, %error, "cannot release the run lock; it will expire");
        }
    }
}

fn rejected(end: AttemptOutcome, message: String) -> HostResult {
    HostResult::Rejected(RunOutcome { end, message })
}

/// Returns how long a run may need its lock, in ms. Something must end the run by then, or else a
/// day is assumed.
fn needed_ms(schedule: &Schedule) -> u64 {
    match (schedule.lock_ttl_ms, schedule.max_runtime_ms, schedule.on_window_close) {
        (Some(ttl_ms), ..) => ttl_ms,
        (None, 1.., _) => schedule.max_runtime_ms,
        (None, 0, WindowClosePolicy::Finish) => DAY_MS,
        (None, 0, _) => longest_window_ms(schedule).min(DAY_MS),
    }
}

/// Returns the TTL of a lock that cannot be renewed, in ms.
fn fixed_ttl_ms(schedule: &Schedule) -> u64 {
    schedule.lock_ttl_ms.unwrap_or_else(|| needed_ms(schedule).saturating_add(LOCK_TTL_MARGIN_MS))
}

/// Returns a warning if a lock that cannot be renewed is too short for the longest recent run.
fn short_ttl_warning(schedule: &Schedule, longest_ms: i64) -> Option<String> {
    let (ttl_ms, longest_ms) = (fixed_ttl_ms(schedule), u64::try_from(longest_ms).ok()?);
    let advised_ms = longest_ms + LOCK_TTL_MARGIN_MS;
    // A run that is stopped at its limit ends within the margin of a derived TTL, as intended.
    let required_ms = if schedule.lock_ttl_ms.is_some() { advised_ms } else { longest_ms };
    (ttl_ms < required_ms).then(|| {
        format!(
            "schedule {}: its lock TTL is {ttl_ms} ms, but a recent run took {longest_ms} ms, so a \
             peer may start an overlapping run; set lock_ttl_ms to at least {advised_ms}",
            schedule.id
        )
    })
}

impl OrchestratorCore {
    /// Hands the result of a host's call to an attempt. If that attempt is gone, the result is
    /// dropped, which releases any run lock that it contains.
    pub(super) fn deliver(&self, id: AttemptId, result: HostResult) {
        self.worker.with_attempt(id, |attempt, _| attempt.on_host_result(result));
        self.wake.raise();
    }

    /// Runs a blocking call on the thread pool, and delivers its result.
    pub(super) fn run_blocking(
        self: &Arc<Self>,
        id: AttemptId,
        call: impl FnOnce() -> HostResult + Send + 'static,
    ) {
        let core: Weak<OrchestratorCore> = Arc::downgrade(self);
        let body = move || {
            let result = catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| {
                let end = AttemptOutcome::Postponed { retry_ms: RETRY_MS };
                rejected(end, "the lock service panicked".to_owned())
            });
            if let Some(core) = core.upgrade() {
                core.deliver(id, result);
            }
        };
        if self.manual {
            return body();
        }
        if let Err(error) = self.session.context.workers.submit(Box::new(body)) {
            let result = rejected(
                AttemptOutcome::Postponed { retry_ms: RETRY_MS },
                format!("cannot start a thread for the pre-run checks: {error}"),
            );
            self.deliver(id, result);
        }
    }

    /// Starts acquiring a run lock asynchronously.
    pub(super) fn acquire_lock(self: &Arc<Self>, locks: Arc<RunLockService>, attempt: &Assignment) {
        let (schedule, target) = (attempt.schedule.clone(), attempt.target.clone());
        let lease = Duration::from_millis(schedule.lease_ms.into());
        let (is_retry, now_ns) = (attempt.number > 1, self.now().boottime_ns);
        let is_lock_only = self.options.lock_only;
        self.run_blocking(attempt.id(), move || {
            let id = schedule.id.as_str();
            let name = if target.is_empty() { id.to_owned() } else { format!("{id}/{target}") };
            match locks.acquire(&name, &schedule, now_ns) {
                RunLockOutcome::Acquired(held) => HostResult::LockAcquired(held),
                // The lock was freed just after the request.
                RunLockOutcome::HeldBy(None) if is_retry && locks.caps.linearizable_reads => {
                    let end = AttemptOutcome::Postponed { retry_ms: RETRY_MS };
                    rejected(end, "waiting for the run lock".to_owned())
                }
                // The lock of a lost attempt can outlast that attempt's lease by a few seconds.
                RunLockOutcome::HeldBy(Some(ReportedHolder { remaining: Some(left), .. }))
                    if is_retry && left <= lease =>
                {
                    let end = AttemptOutcome::Postponed { retry_ms: left.as_millis() as u32 };
                    rejected(end, "waiting for the run lock to expire".to_owned())
                }
                RunLockOutcome::HeldBy(holder) => {
                    let node = holder.map_or_else(|| "<unknown>".to_owned(), |holder| holder.node);
                    tracing::debug!("schedule {id} skipped — lock held by peer {node}");
                    rejected(
                        AttemptOutcome::Skipped { is_lock_only },
                        format!("Skipped: distributed lock held by peer {node}"),
                    )
                }
                RunLockOutcome::Unknown(error) => {
                    tracing::warn!(
                        schedule = id,
                        %error,
                        "cannot acquire the run lock; postponing the run"
                    );
                    rejected(
                        AttemptOutcome::Postponed { retry_ms: RETRY_MS },
                        format!("cannot acquire the run lock: {error}"),
                    )
                }
            }
        });
    }

    /// Renews a run lock in the background, or on this thread in manual mode.
    pub(super) fn renew_lock(&self, id: AttemptId, renewal: LockRenewal) {
        let (worker, key) = (self.worker.clone(), renewal.key.clone());
        let end = move |result: Result<bool>| {
            match &result {
                Ok(true) => {}
                Ok(false) => tracing::warn!(key, "the run lock expired during the run"),
                Err(error) => tracing::warn!(key, %error, "cannot renew the run lock"),
            }
            worker.with_attempt(id, |attempt, _| {
                attempt.lock_mut().map(|held| held.end_renewal(result.ok()))
            });
        };
        let end_at_once = end.clone();
        if self.manual {
            end_at_once(renewal.call());
        } else if let Err(error) =
            self.session.context.workers.submit(Box::new(move || end(renewal.call())))
        {
            end_at_once(Err(error));
        }
    }

    /// Starts releasing a run lock. The run's outcome is reported after the release completes.
    pub(super) fn release_lock(self: &Arc<Self>, id: AttemptId, held: RunLockGuard) {
        self.run_blocking(id, move || {
            held.release();
            HostResult::LockReleased
        });
    }
}

impl Orchestrator {
    /// Returns the capabilities of this node's lock service, if it has one that cannot renew locks.
    fn non_renewing_service(&self) -> Option<Capabilities> {
        let caps = lock(&self.0.core.callbacks).locks.as_ref().map(|locks| locks.caps);
        caps.filter(|caps| !caps.renew)
    }

    /// Rejects a schedule whose runs may need their lock for longer than this node's lock service
    /// can grant it.
    pub(super) fn check_lock(&self, schedule: &Schedule) -> Result<()> {
        let Some(caps) = self.non_renewing_service() else { return Ok(()) };
        let (needed_ms, max_ms) = (needed_ms(schedule), caps.ttl_max.as_millis());
        if u128::from(needed_ms) <= max_ms {
            return Ok(());
        }
        Err(Error::invalid(
            "lock_ttl_ms",
            format_args!(
                "a run may need its lock for {needed_ms} ms, but the lock service's maximum is \
                 {max_ms} ms; set a TTL within that maximum"
            ),
        ))
    }

    /// Returns a warning for each schedule whose lock may expire during a run on this node.
    pub(super) fn short_ttl_warnings(&self) -> Result<Vec<String>> {
        let (mut warnings, mut after) = (Vec::new(), String::new());
        if self.non_renewing_service().is_none() {
            return Ok(warnings);
        }
        loop {
            let page = match self.query(OrchQuery::LongestRuns { after })? {
                OrchQueryResult::LongestRuns { last: None, .. } => return Ok(warnings),
                OrchQueryResult::LongestRuns { schedules, last: Some(last) } => {
                    after = last;
                    schedules
                }
                other => return Err(unexpected(&other)),
            };
            warnings.extend(page.iter().filter_map(|(s, ms)| short_ttl_warning(s, *ms)));
        }
    }

    /// Sets or removes the service that provides a lock around each run on this node. Runs in
    /// progress keep their locks.
    ///
    /// Unless [`super::OrchestratorOptions::lock_only`] is set, the ledger still ensures that each
    /// tick starts only once, and the lock is an additional requirement. If the lock is already
    /// held, the run is skipped and its tick is not retried.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] if the service's capabilities are inconsistent;
    /// [`crate::base::Status::Closed`].
    pub fn set_distributed_lock(&self, service: Option<Arc<dyn LockService>>) -> Result<()> {
        self.0.core.check()?;
        let workers = self.0.core.session.context.workers.clone();
        let locks =
            service.map(|service| RunLockService::new(service, workers)).transpose()?.map(Arc::new);
        let replaced = std::mem::replace(&mut lock(&self.0.core.callbacks).locks, locks);
        // Its destructor is host code, which must not run under the mutex.
        drop(replaced);
        Ok(())
    }
}
