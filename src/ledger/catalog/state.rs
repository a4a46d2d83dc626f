//! [`CatalogState`]: the catalog's state machine, a component of the ledger.
//!
//! The *incarnation* is a random ID of the catalog. A forced recovery replaces it, which tells
//! hosts that they must reload their cached schema. A host that would lose changes by that waits
//! for an operator; see [`ReloadVerdict`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::super::acl::{Amounts, Caller, Item};
use super::super::bounds::limit_to_usize;
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::parts::{split, split_by};
use super::super::recovery::Recovery;
use super::super::rejection::Rejection;
use super::super::schedules::{OrchestratorState, ScheduleValidator};
use super::batch::{BatchEffects, BatchExecutor};
use super::convergence::{ChangeId, Convergence, FamilyChange};
use super::history::CatalogHistory;
use super::host::CatalogHost;
use super::object::{CatalogObject, CatalogPosition, CatalogRecord};
use super::op::{
    CatalogBatches, CatalogChangeRow, CatalogObjects, CatalogOp, CatalogOutcome, CatalogQuery,
    CatalogQueryResult, CatalogRejection, CatalogStep, ReloadVerdict,
};
use super::table::CatalogTable;
use super::{CATALOG_MAX, CATALOG_WATCH_KEY, EFFECTS_MAX, HOST_KINDS_MAX, HOSTS_MAX, bounds};
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{CollectTree, FeatureLevel, Result, SessionId};

/// Target size of a response page, in bytes. A single item may be larger, but still fits within a
/// client's message size limit.
const PAGE_BYTES: usize = 256 << 10;
/// Maximum number of items in one snapshot part.
const PART_ITEMS: usize = 4_096;
/// Size of the deduplication window, in batches.
const DEDUP_WINDOW: usize = 4_096;
/// Number of previous incarnations retained.
const ANCESTORS_MAX: usize = 64;
/// Maximum number of names or rows in a response.
const NAMES_MAX: usize = 256;
/// Maximum number of names in one response row.
const ROW_NAMES_MAX: usize = 16;
/// Number of converged changes and names that an operation removes itself.
const REMOVALS_PER_OPERATION: usize = 16;
/// The same for the expiry of one entry, which removes the rest.
const REMOVALS_PER_ENTRY: usize = 512;

/// The cost of an operation, without its steps, kinds and pins. As part of a session's cost, it
/// decides in which entry a lease ends, and is thus a rule: a change needs a feature level.
const OPERATION_COST: Duration = Duration::from_micros(40);
/// What a batch costs in addition, mostly to evict a large batch from the history.
const BATCH_COST: Duration = Duration::from_micros(500);
/// The cost of a step, with its effect.
const STEP_COST: Duration = Duration::from_micros(12);
/// The cost of each child that a step drops.
const CHILD_COST: Duration = Duration::from_micros(5);
/// The cost of adding or removing one of a host's kinds or pins. A rule, like [`OPERATION_COST`].
const INDEX_COST: Duration = Duration::from_nanos(400);

/// The catalog, its hosts and its recent batches.
#[derive(Clone, Debug, Default)]
pub struct CatalogState {
    pub(super) table: CatalogTable,
    pub(super) head: CatalogHead,
    pub(super) hosts: BTreeMap<SessionId, CatalogHost>,
    /// The number of open hosts that support each kind.
    supporters: BTreeMap<String, usize>,
    unconverged: Convergence,
    history: CatalogHistory,
    /// Deduplication window: the ID of each recent batch, and the schema version that its commit
    /// returned.
    committed: VecDeque<(u128, u64)>,
}

/// The catalog's incarnation and counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CatalogHead {
    /// Random incarnation; 0 until a registration or a batch supplies one.
    #[cbor(n(0), with = "tagged::adapted")]
    incarnation: u128,
    /// Incarnations that preceded forced recoveries, oldest first.
    #[cbor(n(1), with = "tagged::adapted")]
    ancestors: VecDeque<u128>,
    /// Schema version.
    #[n(2)]
    pub(super) version: u64,
    /// Highest object ID issued so far.
    #[n(3)]
    last_id: u64,
    /// Revision reported to watches. Incremented by each batch and whenever changes converge.
    #[n(4)]
    rev: u64,
}

/// One part of a snapshot. Objects precede the batches, so that a loaded batch can share an
/// object's payload instead of keeping a copy.
#[derive(Debug, Encode, Decode)]
pub enum CatalogImage {
    /// The head and a schema version. The history contains every batch after that version.
    #[n(0)]
    Head(#[n(0)] CatalogHead, #[n(1)] u64),
    /// Objects, in ID order.
    #[n(1)]
    Objects(#[cbor(n(0), with = "tagged::adapted")] Vec<Arc<CatalogObject>>),
    /// Hosts, in session order.
    #[n(2)]
    Hosts(#[n(0)] Vec<CatalogHost>),
    /// Changes to families, oldest first. They precede the hosts, which refer to them.
    #[n(3)]
    Changes(#[n(0)] Vec<(ChangeId, FamilyChange)>),
    /// Recent batches, oldest first.
    #[n(5)]
    Records(#[n(0)] Vec<CatalogRecord>),
    /// The deduplication window: batch IDs and the schema versions returned for them.
    #[n(6)]
    Committed(#[cbor(n(0), with = "tagged::adapted")] Vec<(u128, u64)>),
}

type CatalogOpResult = std::result::Result<CatalogOutcome, CatalogRejection>;

/// Why a batch was rolled back.
enum BatchFailure {
    /// The step at this index was rejected.
    Step(u32, CatalogRejection),
    /// The batch as a whole exceeds the caller's quota.
    Quota(Rejection),
}

impl CatalogState {
    /// Returns the number of objects.
    pub(in crate::ledger) fn object_count(&self) -> usize {
        self.table.len()
    }

    /// Assigns an incarnation if the catalog has none. Counts up from `seed`, skipping 0 and all
    /// previous incarnations.
    fn ensure_incarnation(&mut self, seed: u128) {
        let head = &mut self.head;
        if head.incarnation == 0 {
            let mut candidates = (0..).map(|offset| seed.wrapping_add(offset));
            let is_new = |seed: &u128| *seed != 0 && !head.ancestors.contains(seed);
            head.incarnation = candidates.find(is_new).unwrap_or(1);
        }
    }

    fn open_hosts(&self) -> impl Iterator<Item = &CatalogHost> {
        self.hosts.values().filter(|host| host.is_open)
    }

    /// Notifies the watches if changes have converged, and removes up to `limit` of them.
    fn remove_converged(&mut self, limit: usize) {
        if self.unconverged.next_converged().is_some() {
            self.unconverged.remove_converged(limit);
            self.head.rev += 1;
        }
    }

    /// Adds or replaces a host.
    fn put_host(&mut self, host: CatalogHost) {
        self.remove_host(host.session);
        if host.is_open {
            self.unconverged.add_host(&host);
        }
        host.kinds.iter().for_each(|kind| *self.supporters.entry(kind.clone()).or_default() += 1);
        self.hosts.insert(host.session, host);
    }

    fn remove_host(&mut self, session: SessionId) -> Option<CatalogHost> {
        let host = self.hosts.remove(&session)?;
        self.unconverged.remove_host(&host);
        for kind in &host.kinds {
            match self.supporters.get_mut(kind) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(self.supporters.remove(kind)),
            }
        }
        Some(host)
    }

    /// Returns whether a host whose stored schema is at `position` must discard its schema and
    /// reload the whole catalog.
    fn needs_reset(
        &self,
        position: Option<CatalogPosition>,
    ) -> std::result::Result<bool, CatalogRejection> {
        let Some(position) = position else { return Ok(true) };
        let is_own = position.incarnation == self.head.incarnation && self.head.incarnation != 0;
        if is_own && position.version <= self.head.version {
            return Ok(false);
        }
        let is_former = self.head.ancestors.contains(&position.incarnation);
        if is_former { Ok(true) } else { Err(CatalogRejection::ForeignPosition) }
    }

    fn reload_verdict(&self, position: CatalogPosition, cx: &QueryContext<'_>) -> ReloadVerdict {
        if !self.head.ancestors.contains(&position.incarnation) {
            return ReloadVerdict::Foreign;
        }
        // A recovery skips the versions that it may have lost, and keeps the deduplication window.
        // So a version in that window has survived. Without this evidence, the host has to wait.
        let has_survived = position.version == 0
            || self.committed.iter().any(|(_, version)| *version == position.version);
        if has_survived || !cx.awaits_confirmation {
            ReloadVerdict::Allowed
        } else {
            ReloadVerdict::Unconfirmed
        }
    }

    fn open(
        &mut self,
        (session, name): (SessionId, String),
        seq: u64,
        kinds: &[String],
        position: Option<CatalogPosition>,
        checks: bool,
    ) -> CatalogOpResult {
        let reset = self.needs_reset(position)?;
        // A retry of the current registration gets the same start version as the original request.
        // A request with a lower registration number is rejected.
        if let Some(host) = self.hosts.get(&session).filter(|host| host.registration >= seq) {
            return if host.registration == seq {
                Ok(CatalogOutcome::Opened { version: host.start_version, reset })
            } else {
                Err(CatalogRejection::NotOpen)
            };
        }
        let kinds: BTreeSet<String> = kinds.iter().cloned().collect_tree();
        if self.table.kinds().any(|kind| !kinds.contains(kind)) {
            return Err(CatalogRejection::MissingKind);
        }
        if self.hosts.len() >= HOSTS_MAX && !self.hosts.contains_key(&session) {
            return Err(CatalogRejection::Full { max: HOSTS_MAX as u64 });
        }
        let applied = position.filter(|_| !reset).map_or(0, |position| position.version);
        let version = self.head.version;
        debug_assert!(applied <= version, "no host is ahead of the catalog");
        let host = CatalogHost {
            session,
            name,
            kinds: Vec::from_iter(kinds),
            registration: seq,
            is_open: true,
            start_version: version,
            applied,
            checks,
            ..CatalogHost::default()
        };
        self.put_host(host);
        Ok(CatalogOutcome::Opened { version, reset })
    }

    /// Deregisters a host. Leaves a tombstone with the registration number, so that a delayed
    /// `Open` has no effect.
    fn close(&mut self, (session, name): (SessionId, String), registration: u64) {
        let is_due = match self.hosts.get(&session) {
            Some(host) => host.registration <= registration,
            None => self.hosts.len() < HOSTS_MAX,
        };
        if is_due {
            self.put_host(CatalogHost { session, name, registration, ..CatalogHost::default() });
        }
    }

    /// Executes an `Open`, `Report` or `Close` operation.
    fn apply_host_op(
        &mut self,
        op: &CatalogOp,
        requester: (SessionId, String),
        now: u64,
    ) -> CatalogOpResult {
        let version = self.head.version;
        match op {
            CatalogOp::Open { seq, kinds, position, seed, checks } => {
                self.ensure_incarnation(*seed);
                return self.open(requester, *seq, kinds, *position, *checks);
            }
            CatalogOp::Report { registration, seq, applied, old_versions, error } => {
                let host = self.hosts.get_mut(&requester.0);
                let host = host.filter(|host| host.registration == *registration && host.is_open);
                let host = host.ok_or(CatalogRejection::NotOpen)?;
                if *seq > host.last_report_seq {
                    host.last_report_seq = *seq;
                    let had_old = host.old_leases != 0;
                    self.unconverged.remove_host(host);
                    host.applied = (*applied).min(version);
                    host.old_leases = old_versions.len() as u64;
                    host.pinned = self.unconverged.pinned_by(old_versions);
                    self.unconverged.add_host(host);
                    host.error.clone_from(error);
                    if !had_old {
                        host.old_since = now;
                    }
                }
            }
            CatalogOp::Close { registration } => self.close(requester, *registration),
            CatalogOp::Commit { .. } => {}
        }
        Ok(CatalogOutcome::Recorded)
    }

    /// Returns the schema version at which batch `id` was committed; `None` if the batch is not in
    /// the deduplication window.
    fn committed_version(&self, id: u128) -> Option<u64> {
        self.committed.iter().rev().find(|(known, _)| *known == id).map(|(_, version)| *version)
    }

    fn commit(
        &mut self,
        (id, steps): (u128, &[CatalogStep]),
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<CatalogOutcome, Rejection> {
        if let Some(version) = self.committed_version(id) {
            return Ok(CatalogOutcome::Committed { version });
        }
        let has_schedules = steps.iter().any(|step| matches!(step, CatalogStep::Schedule { .. }));
        // The schedules need the context too, so they cannot stay in it.
        let mut schedules = cx.peers.schedules.take_if(|_| has_schedules);
        let (effects, last_id) = match self.execute_steps(steps, schedules.as_deref(), cx) {
            Ok(result) => result,
            Err(BatchFailure::Step(step, reason)) => {
                return Ok(CatalogOutcome::Rejected { step, reason });
            }
            Err(BatchFailure::Quota(rejection)) => return Err(rejection),
        };
        for at in &effects.schedules {
            if let Some(CatalogStep::Schedule { op, .. }) = steps.get(*at as usize)
                && let Some(schedules) = &mut schedules
            {
                schedules.execute(op, cx);
            }
        }
        if !effects.objects.is_empty() {
            let by = cx.requester.as_ref().map_or("", |(_, name)| name);
            self.record((id, by, cx.now), effects, last_id);
        }
        // Record the ID of a no-op batch too. Otherwise a retried `DROP IF EXISTS` could drop an
        // object that was created after the first attempt.
        self.committed.push_back((id, self.head.version));
        if self.committed.len() > DEDUP_WINDOW {
            self.committed.pop_front();
        }
        Ok(CatalogOutcome::Committed { version: self.head.version })
    }

    /// Validates the steps of a batch and applies them to the table, charging the caller's quota.
    /// Returns their effects and the highest object ID issued.
    ///
    /// # Errors
    /// The reason for rejecting the batch. The table is then unchanged.
    fn execute_steps(
        &mut self,
        steps: &[CatalogStep],
        schedules: Option<&OrchestratorState>,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<(BatchEffects, u64), BatchFailure> {
        let before = self.table.bytes();
        let mut executor = BatchExecutor {
            table: &mut self.table,
            unconverged: &self.unconverged,
            hosts: &self.hosts,
            supporters: &self.supporters,
            permitted: cx.caller.map(Caller::ddl_names),
            version: self.head.version + 1,
            first_id: self.head.last_id + 1,
            last_id: self.head.last_id,
            effects: BatchEffects::default(),
            schedules: schedules.map(ScheduleValidator::new),
            undo: Vec::new(),
        };
        let executed = (0..).zip(steps).try_for_each(|(at, step)| {
            executor.step(at, step).map_err(|reason| BatchFailure::Step(at, reason))?;
            let bytes = executor.table.bytes();
            if bytes > CATALOG_MAX && bytes > before {
                return Err(BatchFailure::Step(at, CatalogRejection::Full { max: CATALOG_MAX }));
            }
            Ok(())
        });
        let charged = executed.and_then(|()| {
            let amounts = batch_amounts(&executor, steps, schedules);
            cx.check_quota(&amounts).map_err(BatchFailure::Quota)?;
            cx.record_charges(amounts);
            Ok(())
        });
        if let Err(failure) = charged {
            executor.undo();
            debug_assert!(self.table.bytes() == before, "a rejected batch changes nothing");
            return Err(failure);
        }
        Ok((executor.effects, executor.last_id))
    }

    /// Increments the schema version and records a batch that had an effect.
    fn record(
        &mut self,
        (id, by, now): (u128, &str, u64),
        mut effects: BatchEffects,
        last_id: u64,
    ) {
        debug_assert!(self.head.incarnation != 0, "the catalog has an incarnation");
        debug_assert!(last_id >= self.head.last_id, "object IDs are never reused");
        debug_assert!(self.table.after(last_id).next().is_none(), "every object ID was issued");
        debug_assert!(
            self.history.records().next_back().is_none_or(|last| last.version == self.head.version),
            "the history has no gaps"
        );
        effects.objects.shrink_to_fit();
        let head = &mut self.head;
        (head.version, head.rev, head.last_id) = (head.version + 1, head.rev + 1, last_id);
        let (version, families) = (head.version, effects.families());
        debug_assert!(
            families.iter().all(|changed| !self.unconverged.contains(changed.family)),
            "at most two versions of an object are in use"
        );
        self.unconverged.add(&families, effects.former_names, version);
        self.history.push(Arc::new(CatalogRecord {
            version,
            id,
            by: by.to_owned(),
            clock_ms: now,
            effects: effects.objects,
            families,
        }));
    }

    fn pending_hosts(&self, version: u64, family: u64, limit: usize) -> Vec<String> {
        let name = |host: &CatalogHost| host.name.clone();
        if version != 0 && family == 0 {
            let sessions = self.unconverged.delaying_batch(version, limit);
            return sessions
                .iter()
                .filter_map(|session| self.hosts.get(session))
                .map(name)
                .collect();
        }
        let delaying = self.open_hosts().filter(|host| match family {
            0 => self.unconverged.is_delayed_by(host),
            _ => self.unconverged.is_family_delayed_by(host, version, family),
        });
        delaying.take(limit).map(name).collect()
    }

    fn batches(&self, after: u64) -> CatalogQueryResult {
        let (incarnation, version) = (self.head.incarnation, self.head.version);
        let Some(newer) = self.history.after(after).filter(|_| after <= version) else {
            return CatalogQueryResult::Compacted;
        };
        let records = page(newer).0;
        CatalogQueryResult::Batches(CatalogBatches { incarnation, version, records })
    }

    fn change_row(&self, record: &CatalogRecord, now: u64) -> CatalogChangeRow {
        let pending_hosts = self.pending_hosts(record.version, 0, ROW_NAMES_MAX);
        CatalogChangeRow {
            version: record.version,
            id: format!("{:032x}", record.id),
            by: record.by.clone(),
            age_ms: now.saturating_sub(record.clock_ms),
            steps: record.effects.len() as u64,
            converged: pending_hosts.is_empty(),
            pending_hosts,
        }
    }
}

/// Returns the quota amounts that an executed batch charges or releases, including those of its
/// schedule steps.
fn batch_amounts(
    executor: &BatchExecutor<'_>,
    steps: &[CatalogStep],
    schedules: Option<&OrchestratorState>,
) -> Amounts {
    let mut amounts = executor.amounts();
    for at in &executor.effects.schedules {
        if let Some(CatalogStep::Schedule { op, .. }) = steps.get(*at as usize)
            && let Some(schedules) = schedules
        {
            amounts.extend(schedules.amounts(op));
        }
    }
    amounts
}

/// Returns the leading items that fit in [`PAGE_BYTES`] (at least one), and whether this is the
/// last page.
fn page<'a, T: tagged::Tagged + 'a>(
    items: impl Iterator<Item = &'a Arc<T>>,
) -> (Vec<Arc<T>>, bool) {
    let (mut page, mut length) = (Vec::new(), 0);
    for item in items {
        length += tagged::length(&**item);
        if length > PAGE_BYTES && !page.is_empty() {
            return (page, false);
        }
        page.push(item.clone());
    }
    (page, true)
}

impl Component for CatalogState {
    type Op = CatalogOp;
    type Outcome = CatalogOutcome;
    type Query = CatalogQuery;
    type QueryResult = CatalogQueryResult;
    type Image = CatalogImage;

    fn check(op: &CatalogOp) -> Result<()> {
        bounds::check(op)
    }

    fn feature_level(op: &CatalogOp) -> FeatureLevel {
        let CatalogOp::Commit { steps, .. } = op else { return FeatureLevel::FIRST };
        let level = |step: &CatalogStep| match step {
            CatalogStep::Schedule { op, .. } => OrchestratorState::feature_level(op),
            _ => FeatureLevel::FIRST,
        };
        steps.iter().map(level).max().unwrap_or_default()
    }

    fn query_level(query: &CatalogQuery) -> FeatureLevel {
        match query {
            CatalogQuery::Batches(_)
            | CatalogQuery::Objects(_)
            | CatalogQuery::Kinds
            | CatalogQuery::PendingHosts { .. }
            | CatalogQuery::Hosts
            | CatalogQuery::Changes(_)
            | CatalogQuery::Position
            | CatalogQuery::Checkers => FeatureLevel::FIRST,
            CatalogQuery::Reload(_) => FeatureLevel(4),
        }
    }

    fn is_idempotent(_: &CatalogOp) -> bool {
        true
    }

    fn overwrites(_: &CatalogOp) -> bool {
        // A commit names the versions that it expects, and a report is numbered.
        false
    }

    fn grows_state(op: &CatalogOp) -> bool {
        let grows = |step: &CatalogStep| match step {
            CatalogStep::Create { .. } | CatalogStep::Alter { .. } => true,
            CatalogStep::Drop { .. } => false,
            CatalogStep::Schedule { op, .. } => OrchestratorState::grows_state(op),
        };
        matches!(op, CatalogOp::Commit { steps, .. } if steps.iter().any(grows))
    }

    fn cost(&self, op: &CatalogOp) -> Duration {
        // A new entry is also looked up, and the next operation in flight may remove it.
        let added = |entries: usize| 4 * INDEX_COST * entries as u32;
        // An operation does not name its host, whose entries it replaces.
        let pins = INDEX_COST * self.unconverged.most_pins() as u32;
        let kinds = INDEX_COST * HOST_KINDS_MAX as u32;
        OPERATION_COST
            + match op {
                CatalogOp::Open { kinds: new, .. } => pins + kinds + added(new.len()),
                CatalogOp::Report { old_versions, .. } => pins + added(old_versions.len()),
                CatalogOp::Close { .. } => pins + kinds,
                CatalogOp::Commit { steps, .. } => {
                    let cascades = |step| matches!(step, &CatalogStep::Drop { cascade: true, .. });
                    let children = if steps.iter().any(cascades) { EFFECTS_MAX } else { 0 };
                    BATCH_COST + STEP_COST * steps.len() as u32 + CHILD_COST * children as u32
                }
            }
    }

    fn apply(
        &mut self,
        op: &CatalogOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<CatalogOutcome, Rejection> {
        if let CatalogOp::Commit { id, steps, seed } = op {
            self.ensure_incarnation(*seed);
            return self.commit((*id, steps), cx);
        }
        let requester = cx.requester.clone().ok_or(Rejection::NoSession)?;
        // Like an `Open`, a `Close` can add a row to `hosts` (a tombstone), so both count against
        // the quota.
        let session = requester.0;
        let is_new = !matches!(op, CatalogOp::Report { .. }) && !self.hosts.contains_key(&session);
        if is_new {
            cx.charge(Item::CatalogHost(session), 1)?;
        }
        let result = self.apply_host_op(op, requester, cx.now);
        if !self.hosts.contains_key(&session) {
            cx.release_charge(&Item::CatalogHost(session));
        }
        self.remove_converged(REMOVALS_PER_OPERATION);
        Ok(result.unwrap_or_else(|reason| CatalogOutcome::Rejected { step: 0, reason }))
    }

    fn query(&self, query: &CatalogQuery, cx: &QueryContext<'_>) -> CatalogQueryResult {
        let live_hosts = || self.open_hosts().filter(|h| cx.sessions.is_alive(h.session, cx.now));
        match query {
            CatalogQuery::Batches(after) => self.batches(*after),
            CatalogQuery::Objects(after) => {
                let (objects, is_last) = page(self.table.after(*after));
                let next = objects.last().filter(|_| !is_last).map(|object| object.id);
                let version = self.head.version;
                CatalogQueryResult::Objects(CatalogObjects { version, objects, next })
            }
            CatalogQuery::Kinds => {
                CatalogQueryResult::Names(self.table.kinds().map(str::to_owned).collect())
            }
            CatalogQuery::PendingHosts { version, family } => {
                let hosts = self.pending_hosts(*version, *family, NAMES_MAX);
                CatalogQueryResult::Names(hosts)
            }
            CatalogQuery::Hosts => {
                CatalogQueryResult::Hosts(live_hosts().map(|host| host.row(cx.now)).collect())
            }
            CatalogQuery::Checkers => {
                let hosts = live_hosts().filter(|host| host.checks);
                CatalogQueryResult::Names(hosts.map(|host| host.name.clone()).collect())
            }
            CatalogQuery::Changes(limit) => {
                let latest =
                    self.history.records().rev().take(limit_to_usize(*limit).min(NAMES_MAX));
                let rows = latest.map(|record| self.change_row(record, cx.now));
                CatalogQueryResult::Changes(rows.collect())
            }
            CatalogQuery::Position => {
                let CatalogHead { incarnation, version, .. } = self.head;
                CatalogQueryResult::Position(CatalogPosition { incarnation, version })
            }
            CatalogQuery::Reload(position) => {
                CatalogQueryResult::Reload(self.reload_verdict(*position, cx))
            }
        }
    }

    // Hosts may have applied batches that the recovery lost. Retire the current incarnation, so
    // that the hosts reload the catalog.
    fn recover(&mut self, recovery: Recovery, _: &mut ComponentContext<'_>) {
        let head = &mut self.head;
        if *head == CatalogHead::default() {
            return;
        }
        // The incarnation is 0 if there has been neither a registration nor a batch since the
        // previous recovery.
        if head.incarnation != 0 {
            head.ancestors.push_back(std::mem::take(&mut head.incarnation));
        }
        if head.ancestors.len() > ANCESTORS_MAX {
            head.ancestors.pop_front();
        }
        for counter in [&mut head.version, &mut head.last_id, &mut head.rev] {
            *counter = recovery.advance(*counter);
        }
        self.history.reset_to(head.version);
        self.table.map_versions(|version| recovery.advance(version));
        self.hosts.clear();
        self.supporters.clear();
        self.unconverged = Convergence::default();
    }

    fn write_snapshot(&self, out: &mut dyn FnMut(CatalogImage) -> Result<()>) -> Result<()> {
        // Check the hosts too: a `Close` that arrives before the catalog's first `Open` leaves a
        // host tombstone while the head still has its default value.
        if self.head == CatalogHead::default() && self.hosts.is_empty() {
            return Ok(());
        }
        out(CatalogImage::Head(self.head.clone(), self.history.floor()))?;
        let length = |object: &Arc<CatalogObject>| tagged::length(&**object);
        split_by(length, self.table.after(0).cloned(), PART_ITEMS, |part| {
            out(CatalogImage::Objects(part))
        })?;
        split(self.unconverged.changes(), PART_ITEMS, |part| out(CatalogImage::Changes(part)))?;
        split(self.hosts.values().cloned(), PART_ITEMS, |part| out(CatalogImage::Hosts(part)))?;
        let records = self.history.records().map(|record| (**record).clone());
        split(records, PART_ITEMS, |part| out(CatalogImage::Records(part)))?;
        let committed = Vec::from_iter(self.committed.iter().copied());
        committed
            .chunks(PART_ITEMS)
            .try_for_each(|part| out(CatalogImage::Committed(part.to_vec())))
    }

    fn load_snapshot_part(&mut self, image: CatalogImage) {
        match image {
            CatalogImage::Head(head, floor) => {
                self.head = head;
                self.history.reset_to(floor);
            }
            CatalogImage::Objects(objects) => {
                objects.into_iter().for_each(|object| _ = self.table.put(object));
            }
            CatalogImage::Changes(changes) => {
                changes.into_iter().for_each(|(id, change)| self.unconverged.insert(id, change));
            }
            CatalogImage::Hosts(hosts) => hosts.into_iter().for_each(|host| self.put_host(host)),
            CatalogImage::Records(records) => {
                records.into_iter().for_each(|record| self.history.load(record, &self.table));
            }
            CatalogImage::Committed(committed) => self.committed.extend(committed),
        }
    }

    fn watch_revision(&self) -> Option<(&'static [u8], u64)> {
        Some((CATALOG_WATCH_KEY, self.head.rev))
    }

    fn deadline(&self) -> Option<u64> {
        self.unconverged.next_converged().map(|_| 0)
    }

    fn expire(&mut self, _limit: u32, _: &mut ComponentContext<'_>) {
        self.remove_converged(REMOVALS_PER_ENTRY);
    }

    fn remove_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        if self.remove_host(session).is_some() {
            cx.release_charge(&Item::CatalogHost(session));
            self.remove_converged(REMOVALS_PER_OPERATION);
        }
    }

    fn session_cost(&self, session: SessionId) -> Duration {
        self.hosts.get(&session).map_or(Duration::ZERO, |host| {
            OPERATION_COST + INDEX_COST * (host.kinds.len() + host.pinned.len()) as u32
        })
    }
}
