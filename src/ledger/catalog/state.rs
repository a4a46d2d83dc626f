//! [`CatalogState`]: the catalog's state machine, a component of the ledger.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::super::bounds::entries;
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::parts::split;
use super::super::refusal::Refusal;
use super::super::schedules::{OrchestratorState, ScheduleJudge};
use super::batch::{BatchChange, BatchEffects};
use super::bounds;
use super::history::CatalogHistory;
use super::host::{CatalogHost, FamilyChange, UnsettledChanges};
use super::object::{CatalogObject, CatalogPosition, CatalogRecord, ObjectName};
use super::op::{
    CatalogBatches, CatalogChangeRow, CatalogObjection, CatalogObjects, CatalogOp, CatalogOutcome,
    CatalogQuery, CatalogQueryResult, CatalogStep,
};
use super::table::CatalogTable;
use super::{CATALOG_MAX, HOSTS_MAX, WATCHED};
use crate::base::codec::{self, Decode, Encode};
use crate::base::mutant::mutant;
use crate::base::sync::lock;
use crate::base::{Result, SessionId};

/// Target size of a response page. A single item may exceed it, but still fits within a client's
/// message size limit.
const PAGE_BYTES: usize = 256 << 10;
/// Maximum number of items in one snapshot part.
const PART: usize = 4_096;
/// Size of the deduplication window, in batches.
const ANSWERED: usize = 4_096;
/// Number of previous incarnations retained.
const ANCESTORS: usize = 64;
/// Maximum number of names or rows in a response.
const NAMES: usize = 256;
/// Maximum number of names in one response row.
const ROW_NAMES: usize = 16;
/// A forced recovery adds this to all versions and counters. It exceeds the number of changes that
/// the recovery can have lost, so no value is reused.
const RECOVERY_VERSIONS: u64 = 1 << 32;

/// The catalog, its hosts and its recent batches.
#[derive(Clone, Debug, Default)]
pub struct CatalogState {
    pub(super) table: CatalogTable,
    pub(super) head: CatalogHead,
    pub(super) hosts: BTreeMap<SessionId, CatalogHost>,
    unsettled: UnsettledChanges,
    history: CatalogHistory,
    /// Deduplication window: the IDs of recent batches, each with the schema version returned for
    /// it.
    answered: VecDeque<(u128, u64)>,
}

/// The catalog's incarnation and counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CatalogHead {
    /// Random incarnation; 0 until a registration or a batch supplies one.
    lineage: u128,
    /// Incarnations that preceded forced recoveries, oldest first.
    ancestors: VecDeque<u128>,
    /// Schema version.
    pub(super) version: u64,
    /// Highest object ID issued so far.
    last_id: u64,
    /// Revision reported to watches. Incremented by each batch and whenever changes converge.
    rev: u64,
}

/// One part of a snapshot. Objects precede the batches so that the batches can share their payloads
/// when loaded.
#[derive(Debug, Encode, Decode)]
pub enum CatalogImage {
    /// The head, and the schema version after which the history is complete.
    Head(CatalogHead, u64),
    /// Objects, in ID order.
    Objects(Vec<Arc<CatalogObject>>),
    /// Hosts, in session order.
    Hosts(Vec<CatalogHost>),
    /// Changes that have not converged, by family ID.
    Families(Vec<(u64, FamilyChange)>),
    /// Freed names that are still reserved.
    Names(Vec<(ObjectName, u64)>),
    /// Recent batches, oldest first.
    Records(Vec<CatalogRecord>),
    /// The deduplication window: batch IDs and the schema versions returned for them.
    Answered(Vec<(u128, u64)>),
}

type CatalogAnswer = std::result::Result<CatalogOutcome, CatalogObjection>;

/// Returns the hosts that are open and have a live session.
fn living<'a>(
    hosts: &'a BTreeMap<SessionId, CatalogHost>,
    lives: &dyn Fn(SessionId) -> bool,
) -> Vec<&'a CatalogHost> {
    hosts.values().filter(|host| host.is_open && lives(host.session)).collect()
}

impl CatalogState {
    /// Retires the current incarnation after a forced recovery, which may have lost batches that
    /// hosts have already applied. All sessions have ended at this point.
    pub(in crate::ledger) fn recover(&mut self) {
        let head = &mut self.head;
        if head.lineage == 0 {
            return;
        }
        head.ancestors.push_back(std::mem::take(&mut head.lineage));
        if head.ancestors.len() > ANCESTORS {
            head.ancestors.pop_front();
        }
        head.version += RECOVERY_VERSIONS;
        head.last_id += RECOVERY_VERSIONS;
        head.rev += RECOVERY_VERSIONS;
        self.history.begin_at(head.version);
        self.table.raise_versions(RECOVERY_VERSIONS);
        self.hosts.clear();
        self.unsettled = UnsettledChanges::default();
    }

    /// Assigns an incarnation if there is none: the first nonzero value from `seed` onwards that is
    /// not a previous incarnation.
    fn begin(&mut self, seed: u128) {
        let head = &mut self.head;
        if head.lineage == 0 {
            let mut later = (0..).map(|more| seed.wrapping_add(more));
            let is_new = |seed: &u128| *seed != 0 && !head.ancestors.contains(seed);
            head.lineage = later.find(is_new).unwrap_or(1);
        }
    }

    /// Removes the changes that have converged on all live hosts.
    fn settle(&mut self, lives: &dyn Fn(SessionId) -> bool) {
        let hosts = living(&self.hosts, lives);
        if !self.unsettled.families.is_empty() && self.unsettled.settle(&hosts) {
            self.head.rev += 1;
        }
    }

    /// Removes the hosts whose sessions have ended.
    fn forget(&mut self, lives: &dyn Fn(SessionId) -> bool) {
        self.hosts.retain(|session, _| lives(*session));
        self.settle(lives);
    }

    /// Returns whether a host at `position` must discard its schema and reload the whole catalog.
    fn has_to_reset(
        &self,
        position: Option<CatalogPosition>,
    ) -> std::result::Result<bool, CatalogObjection> {
        let Some(position) = position else { return Ok(true) };
        let is_own = position.lineage == self.head.lineage && self.head.lineage != 0;
        if is_own && position.version <= self.head.version {
            return Ok(false);
        }
        let is_former = self.head.ancestors.contains(&position.lineage);
        if is_former { Ok(true) } else { Err(CatalogObjection::Foreign) }
    }

    fn open(
        &mut self,
        (session, name): (SessionId, String),
        number: u64,
        kinds: &[String],
        position: Option<CatalogPosition>,
        checks: bool,
    ) -> CatalogAnswer {
        let reset = self.has_to_reset(position)?;
        // A retry of the current registration gets the same version. An older one is rejected.
        if let Some(host) = self.hosts.get(&session).filter(|host| host.opened >= number) {
            return if host.opened == number {
                Ok(CatalogOutcome::Opened { version: host.from, reset })
            } else {
                Err(CatalogObjection::NotOpen)
            };
        }
        if self.table.kinds().any(|kind| kinds.iter().all(|known| known != kind)) {
            return Err(CatalogObjection::MissingKind);
        }
        if self.hosts.len() >= HOSTS_MAX && !self.hosts.contains_key(&session) {
            return Err(CatalogObjection::Full { max: HOSTS_MAX as u64 });
        }
        let applied = position.filter(|_| !reset).map_or(0, |position| position.version);
        let version = self.head.version;
        debug_assert!(applied <= version, "no host is ahead of the catalog");
        let from = if mutant!("newcomer-not-waited-for") { u64::MAX } else { version };
        let host = CatalogHost {
            session,
            name,
            kinds: kinds.to_vec(),
            opened: number,
            is_open: true,
            from,
            applied,
            checks,
            ..CatalogHost::default()
        };
        self.hosts.insert(session, host);
        let version = if mutant!("newcomer-at-its-old-position") { applied } else { version };
        Ok(CatalogOutcome::Opened { version, reset })
    }

    /// Returns the host if registration `registration` is current and open.
    fn host(
        &mut self,
        session: SessionId,
        opened: u64,
    ) -> std::result::Result<&mut CatalogHost, CatalogObjection> {
        let host = self.hosts.get_mut(&session);
        let is_it = |host: &&mut CatalogHost| host.opened == opened && host.is_open;
        host.filter(is_it).ok_or(CatalogObjection::NotOpen)
    }

    /// Deregisters a host. Leaves a tombstone, so that a delayed `Open` has no effect.
    fn close(&mut self, (session, name): (SessionId, String), opened: u64) {
        let has_room = self.hosts.len() < HOSTS_MAX;
        if self.hosts.contains_key(&session) || has_room {
            let host = self.hosts.entry(session).or_default();
            if host.opened <= opened {
                *host = CatalogHost { session, name, opened, ..CatalogHost::default() };
            }
        }
    }

    /// Executes an `Open`, `Report` or `Close` operation.
    fn hear(&mut self, op: &CatalogOp, asker: (SessionId, String), now: u64) -> CatalogAnswer {
        let version = self.head.version;
        match op {
            CatalogOp::Open { number, kinds, position, seed, checks } => {
                self.begin(*seed);
                return self.open(asker, *number, kinds, *position, *checks);
            }
            CatalogOp::Seen { opened, number, applied, old, trouble } => {
                let host = self.host(asker.0, *opened)?;
                if *number > host.reported {
                    host.reported = *number;
                    let had_old = !host.old.is_empty();
                    host.applied = (*applied).min(version);
                    host.old = old.iter().map(|used| (used.family, used.version)).collect();
                    host.trouble.clone_from(trouble);
                    if !had_old {
                        host.old_since = now;
                    }
                }
            }
            CatalogOp::Close { opened } => self.close(asker, *opened),
            CatalogOp::Commit { .. } => {}
        }
        Ok(CatalogOutcome::Noted)
    }

    /// Returns the schema version returned for batch `id`; `None` if the batch is not in the
    /// deduplication window.
    fn answer_to(&self, id: u128) -> Option<u64> {
        self.answered.iter().rev().find(|(known, _)| *known == id).map(|(_, version)| *version)
    }

    fn commit(
        &mut self,
        (id, steps): (u128, &[CatalogStep]),
        cx: &mut ComponentContext<'_>,
        lives: &dyn Fn(SessionId) -> bool,
    ) -> CatalogOutcome {
        if let Some(version) = self.answer_to(id)
            && !mutant!("batch-applied-again")
        {
            return CatalogOutcome::Committed { version };
        }
        self.settle(lives);
        let has_schedules = steps.iter().any(|step| matches!(step, CatalogStep::Schedule { .. }));
        let ledger = cx.ledger;
        let mut schedules = has_schedules.then(|| lock(ledger.schedules()));
        let (effects, last_id) = match self.judge(steps, schedules.as_deref(), lives) {
            Ok(judged) => judged,
            Err((step, why)) => return CatalogOutcome::Refused { step, why },
        };
        for at in &effects.schedules {
            if let Some(CatalogStep::Schedule { op, .. }) = steps.get(*at as usize)
                && let Some(schedules) = &mut schedules
            {
                schedules.answer(op, cx);
            }
        }
        drop(schedules);
        if !effects.objects.is_empty() {
            let by = cx.asker.as_ref().map_or("", |(_, name)| name);
            self.record((id, by, cx.now), effects, last_id);
            self.settle(lives);
        }
        // Record a no-op batch too: a retried `DROP IF EXISTS` must not drop an object created
        // since.
        self.answered.push_back((id, self.head.version));
        if self.answered.len() > ANSWERED {
            self.answered.pop_front();
        }
        CatalogOutcome::Committed { version: self.head.version }
    }

    /// Validates the steps of a batch and applies them to the table. Returns their effects and the
    /// highest object ID issued.
    ///
    /// # Errors
    /// The index of the first rejected step and the reason. The table is then unchanged.
    fn judge(
        &mut self,
        steps: &[CatalogStep],
        schedules: Option<&OrchestratorState>,
        lives: &dyn Fn(SessionId) -> bool,
    ) -> std::result::Result<(BatchEffects, u64), (u32, CatalogObjection)> {
        let (hosts, before) = (living(&self.hosts, lives), self.table.bytes());
        let mut change = BatchChange {
            table: &mut self.table,
            unsettled: &self.unsettled,
            hosts: &hosts,
            version: self.head.version + 1,
            last_id: self.head.last_id,
            effects: BatchEffects::default(),
            schedules: schedules.map(ScheduleJudge::new),
            undo: Vec::new(),
        };
        for (at, step) in (0..).zip(steps) {
            let judged = change.step(at, step).and_then(|()| {
                let bytes = change.table.bytes();
                let is_full = bytes > CATALOG_MAX && bytes > before;
                if is_full { Err(CatalogObjection::Full { max: CATALOG_MAX }) } else { Ok(()) }
            });
            if let Err(why) = judged {
                if !mutant!("batch-half-done") {
                    change.undo();
                }
                debug_assert!(self.table.bytes() == before, "a rejected batch changes nothing");
                return Err((at, why));
            }
        }
        Ok((change.effects, change.last_id))
    }

    /// Increments the schema version and records a batch that had an effect.
    fn record(
        &mut self,
        (id, by, now): (u128, &str, u64),
        mut effects: BatchEffects,
        last_id: u64,
    ) {
        debug_assert!(self.head.lineage != 0, "the catalog has an incarnation");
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
            families.iter().all(|changed| !self.unsettled.has(changed.family)),
            "at most two versions of an object are in use"
        );
        self.unsettled.add(&families, effects.former_names, version);
        self.history.push(Arc::new(CatalogRecord {
            version,
            id,
            by: by.to_owned(),
            clock_ms: now,
            effects: effects.objects,
            families,
        }));
    }

    fn waits_for(
        &self,
        version: u64,
        family: u64,
        most: usize,
        lives: &dyn Fn(SessionId) -> bool,
    ) -> Vec<String> {
        let hosts = living(&self.hosts, lives).into_iter();
        let delaying = hosts.filter(|host| self.unsettled.are_delayed_by(host, version, family));
        delaying.take(most).map(|host| host.name.clone()).collect()
    }

    fn batches(&self, after: u64) -> CatalogQueryResult {
        let (lineage, version) = (self.head.lineage, self.head.version);
        let Some(later) = self.history.after(after).filter(|_| after <= version) else {
            return CatalogQueryResult::Forgotten;
        };
        let records = page(later).0;
        CatalogQueryResult::Batches(CatalogBatches { lineage, version, records })
    }

    fn change_row(
        &self,
        record: &CatalogRecord,
        now: u64,
        lives: &dyn Fn(SessionId) -> bool,
    ) -> CatalogChangeRow {
        let waits_for = self.waits_for(record.version, 0, ROW_NAMES, lives);
        CatalogChangeRow {
            version: record.version,
            id: format!("{:032x}", record.id),
            by: record.by.clone(),
            age_ms: now.saturating_sub(record.clock_ms),
            steps: record.effects.len() as u64,
            settled: waits_for.is_empty(),
            waits_for,
        }
    }
}

/// Returns the leading items that fit in [`PAGE_BYTES`], but at least one, and whether they are all
/// the items.
fn page<'a, T: Encode + 'a>(items: impl Iterator<Item = &'a Arc<T>>) -> (Vec<Arc<T>>, bool) {
    let (mut page, mut length) = (Vec::new(), 0);
    for item in items {
        length += codec::length(&**item);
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

    fn may_repeat(_: &CatalogOp) -> bool {
        true
    }

    fn is_new_work(op: &CatalogOp) -> bool {
        let grows = |step: &CatalogStep| match step {
            CatalogStep::Create { .. } | CatalogStep::Alter { .. } => true,
            CatalogStep::Drop { .. } => false,
            CatalogStep::Schedule { op, .. } => OrchestratorState::is_new_work(op),
        };
        matches!(op, CatalogOp::Commit { steps, .. } if steps.iter().any(grows))
    }

    fn apply(
        &mut self,
        op: &CatalogOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<CatalogOutcome, Refusal> {
        let (now, ledger) = (cx.now, cx.ledger);
        let lives = |session: SessionId| ledger.session_lives(session, now);
        if let CatalogOp::Commit { id, steps, seed } = op {
            self.begin(*seed);
            return Ok(self.commit((*id, steps), cx, &lives));
        }
        let asker = cx.asker.clone().ok_or(Refusal::NoSession)?;
        let answer = self.hear(op, asker, now);
        self.settle(&lives);
        Ok(answer.unwrap_or_else(|why| CatalogOutcome::Refused { step: 0, why }))
    }

    fn query(&self, query: &CatalogQuery, cx: &QueryContext<'_>) -> CatalogQueryResult {
        let lives = |session: SessionId| cx.ledger.session_lives(session, cx.now);
        match query {
            CatalogQuery::Batches(after) => self.batches(*after),
            CatalogQuery::Objects(after) => {
                let (objects, is_last) = page(self.table.after(*after));
                let version = self.head.version;
                CatalogQueryResult::Objects(CatalogObjects { version, objects, is_last })
            }
            CatalogQuery::Kinds => {
                CatalogQueryResult::Names(self.table.kinds().map(str::to_owned).collect())
            }
            CatalogQuery::WaitsFor { version, family } => {
                CatalogQueryResult::Names(self.waits_for(*version, *family, NAMES, &lives))
            }
            CatalogQuery::Hosts => {
                let hosts = living(&self.hosts, &lives).into_iter();
                CatalogQueryResult::Hosts(hosts.map(|host| host.row(cx.now)).collect())
            }
            CatalogQuery::Checkers => {
                let hosts = living(&self.hosts, &lives).into_iter().filter(|host| host.checks);
                CatalogQueryResult::Names(hosts.map(|host| host.name.clone()).collect())
            }
            CatalogQuery::Changes(limit) => {
                let latest = self.history.records().rev().take(entries(*limit).min(NAMES));
                let rows = latest.map(|record| self.change_row(record, cx.now, &lives));
                CatalogQueryResult::Changes(rows.collect())
            }
            CatalogQuery::Position => {
                let CatalogHead { lineage, version, .. } = self.head;
                CatalogQueryResult::Position(CatalogPosition { lineage, version })
            }
        }
    }

    fn image(&self, out: &mut dyn FnMut(CatalogImage) -> Result<()>) -> Result<()> {
        // A `Close` that overtakes the first `Open` leaves a tombstone, but no incarnation.
        if self.head == CatalogHead::default() && self.hosts.is_empty() {
            return Ok(());
        }
        out(CatalogImage::Head(self.head.clone(), self.history.floor()))?;
        split(self.table.after(0).cloned(), PART, |part| out(CatalogImage::Objects(part)))?;
        split(self.hosts.values().cloned(), PART, |part| out(CatalogImage::Hosts(part)))?;
        let families = self.unsettled.families.iter().map(|(family, change)| (*family, *change));
        split(families, PART, |part| out(CatalogImage::Families(part)))?;
        let names = self.unsettled.names.iter().cloned();
        split(names, PART, |part| out(CatalogImage::Names(part)))?;
        let records = self.history.records().map(|record| (**record).clone());
        split(records, PART, |part| out(CatalogImage::Records(part)))?;
        split(self.answered.iter().copied(), PART, |part| out(CatalogImage::Answered(part)))
    }

    fn load(&mut self, image: CatalogImage) {
        match image {
            CatalogImage::Head(head, floor) => {
                self.head = head;
                self.history.begin_at(floor);
            }
            CatalogImage::Objects(objects) => {
                objects.into_iter().for_each(|object| _ = self.table.put(object));
            }
            CatalogImage::Hosts(hosts) => {
                self.hosts.extend(hosts.into_iter().map(|host| (host.session, host)));
            }
            CatalogImage::Families(families) => self.unsettled.families.extend(families),
            CatalogImage::Names(names) => self.unsettled.names.extend(names),
            CatalogImage::Records(records) => {
                records.into_iter().for_each(|record| self.history.load(record, &self.table));
            }
            CatalogImage::Answered(answered) => self.answered.extend(answered),
        }
    }

    fn watched(&self) -> Option<(&'static [u8], u64)> {
        Some((WATCHED, self.head.rev))
    }

    fn names_ended_session(&self, lives: &dyn Fn(SessionId) -> bool) -> bool {
        self.hosts.keys().any(|session| !lives(*session))
    }

    fn expire(&mut self, _limit: u32, cx: &mut ComponentContext<'_>) {
        let (now, ledger) = (cx.now, cx.ledger);
        self.forget(&|session| ledger.session_lives(session, now));
    }

    fn forget_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        let (now, ledger) = (cx.now, cx.ledger);
        self.forget(&|other| other != session && ledger.session_lives(other, now));
    }
}
