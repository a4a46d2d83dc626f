//! Deterministic simulation of the catalog: the real ledger, with modelled hosts, transactions,
//! schema changes and faults.
//!
//! The hosts follow the protocol of `node/catalog`. Their clock rates differ by up to 1%, messages
//! are delayed, and processes are partitioned, paused and killed. The assertions are labelled with
//! the rule that they check:
//!
//! - K1: all replicas have the same catalog.
//! - K2: a batch is applied atomically and at most once.
//! - K3: versions only increase.
//! - K4: live hosts use only the latest two versions of a family.
//! - K5: a host's objects match the ledger's at the schema version that the host has applied.
//! - K6: every live host supports the kind of a new object.
//! - K7: a dead host delays changes by at most its session TTL.

mod hosts;

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::runs::seeds;
use crate::base::{Rng, SeededRng, SessionId};
use crate::ledger::catalog::{
    CatalogEffect, CatalogObject, CatalogObjection, CatalogOp, CatalogOutcome, CatalogPosition,
    CatalogQuery, CatalogQueryResult, CatalogRecord, CatalogStep, CatalogTable, FamilyVersion,
    ObjectEdit, ObjectName,
};
use crate::ledger::{
    ComponentOp, ComponentOutcome, ComponentQuery, ComponentResult, Ledger, LogEntry, LogId, Op,
    Outcome, Params, Query, QueryResult, Request, Stamp,
};

const HOSTS: usize = 4;
/// Session TTL.
const SESSION_US: u64 = 2_000_000;
const RENEWAL_US: u64 = 500_000;
/// Duration of the fault injection phase.
const TROUBLE_US: u64 = 20_000_000;
/// The catalog's incarnation ID.
const LINEAGE: u128 = 7;

type Action = Box<dyn FnOnce(&mut CatalogStory)>;

/// Identifies a process by host index and start count.
type HostPid = (usize, u32);

/// A catalog host. `stopped_us` and `cut_us` are the end times of a pause and a partition.
struct CatalogMachine {
    /// Clock rate, in thousandths of real time.
    pace: u64,
    starts: u32,
    process: Option<HostProcess>,
    /// The host's persisted definitions, as of `position`.
    table: CatalogTable,
    position: Option<CatalogPosition>,
    /// Whether the host supports the object kind `index`.
    is_upgraded: bool,
    stopped_us: u64,
    cut_us: u64,
}

/// A host's progress report: its applied schema version, and the older versions still in use.
type SeenReport = (u64, Vec<FamilyVersion>);

#[derive(Default)]
struct HostProcess {
    session: SessionId,
    /// Send time of the last acknowledged renewal.
    renewed_us: u64,
    /// Registration ID, and the schema version that the host must apply before it issues leases.
    registered: Option<(u64, u64)>,
    /// Whether a registration request is in flight.
    is_registering: bool,
    must_reset: bool,
    reported: Option<SeenReport>,
    /// Catalog leases of running transactions: the session, and the family version in use.
    leases: BTreeMap<u64, (SessionId, FamilyVersion)>,
}

struct CatalogStory {
    now_us: u64,
    queue: BTreeMap<(u64, u64), Action>,
    /// Shared ID counter for events, leases, requests and batches.
    number: u64,
    rng: SeededRng,
    ledger: Ledger,
    /// A second replica, to check that applying the log is deterministic.
    replica: Ledger,
    hosts: Vec<CatalogMachine>,
    /// Objects at each schema version.
    tables: BTreeMap<u64, CatalogTable>,
    /// Latest version of every family, including dropped ones.
    families: BTreeMap<u64, u64>,
    batches: BTreeSet<u128>,
    is_troubled: bool,
    counts: BTreeMap<&'static str, u64>,
}

fn objects(table: &CatalogTable) -> Vec<Arc<CatalogObject>> {
    table.after(0).cloned().collect()
}

impl CatalogStory {
    fn new(seed: u64) -> CatalogStory {
        let mut rng = SeededRng::new(seed);
        let host = |_| CatalogMachine {
            pace: 995 + rng.below(11),
            starts: 0,
            process: None,
            table: CatalogTable::default(),
            position: None,
            is_upgraded: rng.below(2) == 0,
            stopped_us: 0,
            cut_us: 0,
        };
        let hosts = (0..HOSTS).map(host).collect();
        let mut story = CatalogStory {
            now_us: 1_000_000,
            queue: BTreeMap::new(),
            number: 0,
            rng,
            ledger: Ledger::new(Params::default()),
            replica: Ledger::new(Params::default()),
            hosts,
            tables: BTreeMap::from([(0, CatalogTable::default())]),
            families: BTreeMap::new(),
            batches: BTreeSet::new(),
            is_troubled: true,
            counts: BTreeMap::new(),
        };
        (0..HOSTS).for_each(|host| story.start(host));
        story.tick();
        story.change();
        story
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.rng.below(to - from)
    }

    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    // ---- time ----------------------------------------------------------------------------------

    fn later(&mut self, delay_us: u64, act: impl FnOnce(&mut CatalogStory) + 'static) {
        let number = self.next_number();
        self.queue.insert((self.now_us + delay_us, number), Box::new(act));
    }

    /// Schedules an action on a process. It is dropped if the process has exited, and deferred
    /// while the process is paused.
    fn on(&mut self, pid: HostPid, delay_us: u64, act: impl FnOnce(&mut CatalogStory) + 'static) {
        self.later(delay_us, move |s| {
            if s.process(pid).is_none() {
                return;
            }
            let left_us = s.hosts[pid.0].stopped_us.saturating_sub(s.now_us);
            if left_us > 0 {
                return s.on(pid, left_us, act);
            }
            act(s);
        });
    }

    fn run(&mut self, us: u64) {
        let end_us = self.now_us + us;
        while let Some(((at_us, _), act)) = self
            .queue
            .first_entry()
            .filter(|first| first.key().0 <= end_us)
            .map(OccupiedEntry::remove_entry)
        {
            self.now_us = at_us;
            act(self);
        }
        self.now_us = end_us;
    }

    // ---- the ledger ----------------------------------------------------------------------------

    fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance: 1, ticks_ms: self.now_us / 1_000 };
        let entry = LogEntry { stamp, ops: vec![Request { session, seq: 0, op }] };
        let (mut outcomes, mut others) = (Vec::new(), Vec::new());
        self.ledger.apply(at, &entry, &mut outcomes, &mut Vec::new());
        self.replica.apply(at, &entry, &mut others, &mut Vec::new());
        assert_eq!(outcomes, others, "K1: replicas disagree");
        outcomes[0]
    }

    fn tick(&mut self) {
        self.apply(SessionId(0), Op::Tick);
        self.later(100_000, CatalogStory::tick);
    }

    fn catalog(&mut self, session: SessionId, op: CatalogOp) -> CatalogOutcome {
        match self.apply(session, Op::Component(ComponentOp::Catalog(op))) {
            Outcome::Component(ComponentOutcome::Catalog(outcome)) => outcome,
            // The session has expired.
            _ => CatalogOutcome::Refused { step: 0, why: CatalogObjection::NotOpen },
        }
    }

    fn query(ledger: &Ledger, query: CatalogQuery) -> CatalogQueryResult {
        match ledger.query(&Query::Component(ComponentQuery::Catalog(query))) {
            QueryResult::Component(ComponentResult::Catalog(result)) => result,
            other => panic!("{other:?}"),
        }
    }

    fn version(&self) -> u64 {
        self.tables.last_key_value().map_or(0, |(version, _)| *version)
    }

    /// Returns a one-way message delay between a host and the ledger, including any partition.
    fn way_us(&mut self, host: usize) -> u64 {
        self.hosts[host].cut_us.saturating_sub(self.now_us) + self.between(100, 5_000)
    }

    /// Sends an operation in the process's session, and calls `then` with the response.
    fn ask(
        &mut self,
        pid: HostPid,
        op: Op,
        then: impl FnOnce(&mut CatalogStory, Outcome) + 'static,
    ) {
        let session = self.process(pid).map_or(SessionId(0), |process| process.session);
        let way_us = self.way_us(pid.0);
        self.later(way_us, move |s| {
            let (outcome, way_us) = (s.apply(session, op), s.way_us(pid.0));
            s.on(pid, way_us, move |s| then(s, outcome));
        });
    }

    fn process(&mut self, (host, start): HostPid) -> Option<&mut HostProcess> {
        let host = &mut self.hosts[host];
        host.process.as_mut().filter(|_| host.starts == start)
    }

    /// K4: a host that considers its session valid uses only the latest two versions of a family.
    fn check_versions(&self) {
        for (at, host) in self.hosts.iter().enumerate() {
            for (session, used) in host.process.iter().flat_map(|process| process.leases.values()) {
                let latest = self.families[&used.family];
                assert!(
                    used.version + 1 >= latest || !self.believes(at, *session),
                    "K4: host {at} uses {used:?}, and the latest version is {latest}"
                );
            }
        }
    }

    // ---- changes -------------------------------------------------------------------------------

    /// Submits a random schema change and schedules the next one.
    fn change(&mut self) {
        let pause_us = self.between(5_000, 150_000);
        self.later(pause_us, |s| {
            if s.is_troubled {
                s.change();
            }
        });
        let number = self.next_number();
        let table = &self.tables[&self.version()];
        let all: Vec<_> = objects(table);
        let payload: Arc<[u8]> = number.to_le_bytes().as_slice().into();
        let fresh = |kind: &str, parent: Option<&ObjectName>| CatalogStep::Create {
            name: ObjectName::new(kind, &format!("n{}", number % 20)),
            parent: parent.cloned(),
            payload: payload.clone(),
            if_not_exists: false,
        };
        let Some(any) = all.get(self.rng.below(all.len().max(1) as u64) as usize) else {
            return self.commit(vec![fresh("collection", None)], 0);
        };
        let name = any.name.clone();
        let alter = |edit| CatalogStep::Alter {
            name: name.clone(),
            edit,
            expected: None,
            if_exists: false,
        };
        let first = match self.rng.below(10) {
            0 => fresh("collection", None),
            1..=2 if any.parent == 0 => fresh("index", Some(&name)),
            3 => alter(ObjectEdit::Rename(format!("r{}", number % 20))),
            4 => CatalogStep::Drop { name: name.clone(), cascade: true, if_exists: false },
            _ => alter(ObjectEdit::Payload(payload.clone())),
        };
        // The second step is sometimes rejected, which tests that a batch is atomic.
        let second = alter(ObjectEdit::Payload(payload.iter().rev().copied().collect()));
        let steps = if number.is_multiple_of(3) { vec![first, second] } else { vec![first] };
        self.commit(steps, 0);
    }

    fn commit(&mut self, steps: Vec<CatalogStep>, id: u128) {
        let id = if id == 0 { self.next_number().into() } else { id };
        let before = self.version();
        let op = CatalogOp::Commit { id, steps: steps.clone(), seed: LINEAGE };
        let outcome = self.catalog(SessionId(0), op);
        self.look(before);
        match outcome {
            CatalogOutcome::Committed { version } => {
                self.count("commit");
                // Retry as if the response had been lost. The result must be the same.
                self.later(200_000, move |s| {
                    let op = CatalogOp::Commit { id, steps, seed: LINEAGE };
                    let (before, again) = (s.version(), s.catalog(SessionId(0), op));
                    assert_eq!(again, CatalogOutcome::Committed { version }, "K2: the retry returned a different result");
                    s.look(before);
                });
            }
            CatalogOutcome::Refused {
                why: CatalogObjection::Unsettled { .. } | CatalogObjection::NameTaken { .. },
                ..
            } => {
                self.count("wait");
                // Occasionally stop retrying, so that other changes can proceed.
                if !self.is_troubled || self.rng.below(8) > 0 {
                    self.later(50_000, move |s| s.commit(steps, id));
                }
            }
            _ => self.count("rejected"),
        }
    }

    /// Checks the ledger against the model after a commit attempt.
    fn look(&mut self, before: u64) {
        let CatalogQueryResult::Batches(later) =
            CatalogStory::query(&self.ledger, CatalogQuery::Batches(before))
        else {
            panic!("the ledger has discarded the latest batch")
        };
        let mut table = self.tables[&before].clone();
        for record in &later.records {
            assert!(self.batches.insert(record.id), "K2: batch {} was applied twice", record.id);
            let former = table.clone();
            table.apply(record);
            for object in table.after(0) {
                let version = former.get(object.id).map_or(0, |former| former.version);
                let rises = object.version == version + u64::from(object.changed == record.version);
                assert!(rises, "K3: {object:?} after version {version}");
            }
            for changed in &record.families {
                self.families.insert(changed.family, changed.version);
            }
            self.check_kinds(record);
            self.tables.insert(record.version, table.clone());
        }
        for ledger in [&self.ledger, &self.replica] {
            let CatalogQueryResult::Objects(page) =
                CatalogStory::query(ledger, CatalogQuery::Objects(0))
            else {
                panic!("the query returned no object page")
            };
            assert_eq!(page.objects, objects(&table), "K1, K2: at version {}", page.version);
        }
        self.check_versions();
    }

    /// K6: an object can be created only if every active host supports its kind.
    fn check_kinds(&self, record: &CatalogRecord) {
        let is_index = |effect: &CatalogEffect| match effect {
            CatalogEffect::Create(object) => *object.name.kind == *"index",
            _ => false,
        };
        let has_index = record.effects.iter().any(is_index);
        for (at, host) in self.hosts.iter().enumerate().filter(|_| has_index) {
            let process = host.process.as_ref().filter(|process| process.registered.is_some());
            let takes_part = process.is_some_and(|process| self.believes(at, process.session));
            assert!(host.is_upgraded || !takes_part, "K6: host {at} does not support indexes");
        }
    }

    // ---- faults --------------------------------------------------------------------------------

    fn kill(&mut self, host: usize) {
        self.hosts[host].process = None;
        self.hosts[host].stopped_us = 0;
        self.count("killed");
    }

    fn suffer(&mut self) {
        let end_us = self.now_us + TROUBLE_US;
        while self.now_us < end_us {
            let host = self.between(0, HOSTS as u64) as usize;
            let lasts_us = self.between(1_000, 4_000_000);
            let until_us = self.now_us + lasts_us;
            match self.rng.below(3) {
                0 => {
                    self.kill(host);
                    self.hosts[host].is_upgraded |= lasts_us.is_multiple_of(2);
                    self.later(lasts_us, move |s| s.start(host));
                }
                1 => self.hosts[host].stopped_us = until_us,
                _ => self.hosts[host].cut_us = until_us,
            }
            let pause_us = self.between(100_000, 1_500_000);
            self.run(pause_us);
        }
    }

    /// K7: stops the faults, then checks that a permanently dead host delays schema changes by no
    /// more than its session TTL.
    fn come_to_rest(&mut self) {
        self.is_troubled = false;
        self.run(3 * SESSION_US);
        self.kill(0);
        let name = ObjectName::new("collection", "last");
        let create = CatalogStep::Create {
            name: name.clone(),
            parent: None,
            payload: Arc::default(),
            if_not_exists: true,
        };
        let edit = ObjectEdit::Payload(b"changed".as_slice().into());
        let alter = CatalogStep::Alter { name, edit, expected: None, if_exists: false };
        for step in [create, alter] {
            let commits = self.counts["commit"];
            self.commit(vec![step], 0);
            // Add slack for the ledger's periodic expiry check and for other hosts' long leases.
            self.run(SESSION_US + 3_500_000);
            assert!(self.counts["commit"] > commits, "K7: a dead host delays a change");
        }
        let waits = CatalogQuery::WaitsFor { version: 0, family: 0 };
        let waits = CatalogStory::query(&self.ledger, waits);
        assert_eq!(waits, CatalogQueryResult::Names(Vec::new()), "K7: changes did not converge");
    }
}

// Checks the catalog rules K1 to K7, listed in the module comment.
#[test]
fn two_neighbouring_versions_at_most() {
    let (mut all, seeds) = (BTreeMap::<_, u64>::new(), seeds(0..10));
    for seed in seeds {
        println!("seed {seed}");
        let mut story = CatalogStory::new(seed);
        story.suffer();
        story.come_to_rest();
        println!("seed {seed}: {:?}", story.counts);
        story.counts.into_iter().for_each(|(what, count)| *all.entry(what).or_default() += count);
    }
    for what in ["transaction", "lease expired", "session lost", "reset", "wait", "rejected"] {
        assert!(all.contains_key(what), "I-35: `{what}` never occurred: {all:?}");
    }
}
