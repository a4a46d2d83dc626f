//! Deterministic simulation of the catalog: the real ledger, with modelled hosts, transactions,
//! schema changes and faults.
//!
//! The hosts follow the protocol of `catalog`. Their clock rates differ by up to 1%, messages are
//! delayed, and processes are partitioned, paused and killed. The assertions are labelled with the
//! rule that they check:
//!
//! - All copies of the ledger have the same catalog.
//! - A batch is applied atomically and at most once.
//! - Versions only increase.
//! - Live hosts use only the latest two versions of a family.
//! - A host's objects match the ledger's at the schema version that the host has applied.
//! - Every live host supports the kind of a new object.
//! - A dead host delays changes by at most its session TTL.

mod hosts;

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::{Rng, SeededRng, SessionId};
use crate::ledger::catalog::{
    CatalogEffect, CatalogObject, CatalogOp, CatalogOutcome, CatalogPosition, CatalogQuery,
    CatalogQueryResult, CatalogRecord, CatalogRejection, CatalogStep, CatalogTable, FamilyVersion,
    ObjectEdit, ObjectName,
};
use crate::ledger::{
    ComponentOp, ComponentOutcome, Ledger, LogEntry, LogId, Op, Outcome, Params, Request, Stamp,
};
use crate::sweep::sweep;

const HOSTS: usize = 4;
/// Session TTL.
const SESSION_TTL_US: u64 = 2_000_000;
const RENEWAL_INTERVAL_US: u64 = 500_000;
/// Duration of the fault injection phase.
const FAULT_PHASE_US: u64 = 20_000_000;
/// The catalog's incarnation ID, which distinguishes it from other catalogs. The value is
/// arbitrary.
const INCARNATION: u128 = 7;

type Action = Box<dyn FnOnce(&mut CatalogSim)>;

/// Identifies a process by its host's index and the number of times that the host has started.
type HostPid = (usize, u32);

/// A catalog host.
struct CatalogMachine {
    /// Clock rate, in thousandths of real time.
    clock_rate: u64,
    start_count: u32,
    process: Option<HostProcess>,
    /// The host's persisted definitions, as of `position`.
    table: CatalogTable,
    position: Option<CatalogPosition>,
    /// Whether the host supports the object kind `index`.
    is_upgraded: bool,
    paused_until_us: u64,
    partitioned_until_us: u64,
}

/// A host's progress report: its applied schema version, and the older family versions that its
/// transactions still use.
type ProgressReport = (u64, Vec<FamilyVersion>);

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
    reported: Option<ProgressReport>,
    /// Catalog leases of running transactions: the session, and the family version in use.
    leases: BTreeMap<u64, (SessionId, FamilyVersion)>,
}

struct CatalogSim {
    now_us: u64,
    queue: BTreeMap<(u64, u64), Action>,
    /// Shared ID counter for events, leases, requests and batches.
    last_id: u64,
    rng: SeededRng,
    ledger: Ledger,
    /// A second copy of the ledger, to check that applying the log is deterministic.
    replica: Ledger,
    hosts: Vec<CatalogMachine>,
    /// Objects at each schema version.
    tables: BTreeMap<u64, CatalogTable>,
    /// Latest version of every family, including dropped ones.
    families: BTreeMap<u64, u64>,
    batches: BTreeSet<u128>,
    is_injecting_faults: bool,
    counts: BTreeMap<&'static str, u64>,
}

fn objects(table: &CatalogTable) -> Vec<Arc<CatalogObject>> {
    table.after(0).cloned().collect()
}

impl CatalogSim {
    fn new(seed: u64) -> CatalogSim {
        let mut rng = SeededRng::new(seed);
        let host = |_| CatalogMachine {
            clock_rate: 995 + rng.below(11),
            start_count: 0,
            process: None,
            table: CatalogTable::default(),
            position: None,
            is_upgraded: rng.below(2) == 0,
            paused_until_us: 0,
            partitioned_until_us: 0,
        };
        let hosts = (0..HOSTS).map(host).collect();
        let mut sim = CatalogSim {
            now_us: 1_000_000,
            queue: BTreeMap::new(),
            last_id: 0,
            rng,
            ledger: Ledger::new(Params::for_seed(seed)),
            replica: Ledger::new(Params::for_seed(seed)),
            hosts,
            tables: BTreeMap::from([(0, CatalogTable::default())]),
            families: BTreeMap::new(),
            batches: BTreeSet::new(),
            is_injecting_faults: true,
            counts: BTreeMap::new(),
        };
        (0..HOSTS).for_each(|host| sim.start(host));
        sim.tick();
        sim.submit_random_change();
        sim
    }

    fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    fn random_between(&mut self, from: u64, to: u64) -> u64 {
        from + self.rng.below(to - from)
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    // ---- time ----------------------------------------------------------------------------------

    fn schedule(&mut self, delay_us: u64, action: impl FnOnce(&mut CatalogSim) + 'static) {
        let number = self.next_id();
        self.queue.insert((self.now_us + delay_us, number), Box::new(action));
    }

    /// Schedules an action on a process. The action is dropped if the process has exited, and
    /// deferred while the process is paused.
    fn schedule_on(
        &mut self,
        pid: HostPid,
        delay_us: u64,
        action: impl FnOnce(&mut CatalogSim) + 'static,
    ) {
        self.schedule(delay_us, move |s| {
            if s.process(pid).is_none() {
                return;
            }
            let remaining_us = s.hosts[pid.0].paused_until_us.saturating_sub(s.now_us);
            if remaining_us > 0 {
                return s.schedule_on(pid, remaining_us, action);
            }
            action(s);
        });
    }

    fn run_for(&mut self, duration_us: u64) {
        let end_us = self.now_us + duration_us;
        while let Some(((at_us, _), action)) = self
            .queue
            .first_entry()
            .filter(|first| first.key().0 <= end_us)
            .map(OccupiedEntry::remove_entry)
        {
            self.now_us = at_us;
            action(self);
        }
        self.now_us = end_us;
    }

    // ---- the ledger ----------------------------------------------------------------------------

    fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let log_id = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.now_us / 1_000 };
        let entry = LogEntry { unix_ms: 0, stamp, ops: vec![Request { session, seq: 0, op }] };
        let (mut outcomes, mut replica_outcomes) = (Vec::new(), Vec::new());
        self.ledger.apply(log_id, &entry, None, &mut outcomes, &mut Vec::new());
        self.replica.apply(log_id, &entry, None, &mut replica_outcomes, &mut Vec::new());
        assert_eq!(outcomes, replica_outcomes, "replicas disagree");
        outcomes[0]
    }

    fn tick(&mut self) {
        self.apply(SessionId(0), Op::Tick);
        self.schedule(100_000, CatalogSim::tick);
    }

    fn apply_catalog_op(&mut self, session: SessionId, op: CatalogOp) -> CatalogOutcome {
        match self.apply(session, Op::Component(ComponentOp::Catalog(op))) {
            Outcome::Component(ComponentOutcome::Catalog(outcome)) => outcome,
            // The session has expired.
            _ => CatalogOutcome::Rejected { step: 0, reason: CatalogRejection::NotOpen },
        }
    }

    fn query(ledger: &Ledger, query: CatalogQuery) -> CatalogQueryResult {
        ledger.read(query).unwrap()
    }

    fn version(&self) -> u64 {
        self.tables.last_key_value().map_or(0, |(version, _)| *version)
    }

    /// Returns a one-way message delay between a host and the ledger, including any partition.
    fn network_delay_us(&mut self, host: usize) -> u64 {
        self.hosts[host].partitioned_until_us.saturating_sub(self.now_us)
            + self.random_between(100, 5_000)
    }

    /// Sends an operation in the process's session, and calls `on_response` with the response.
    fn request(
        &mut self,
        pid: HostPid,
        op: Op,
        on_response: impl FnOnce(&mut CatalogSim, Outcome) + 'static,
    ) {
        let session = self.process(pid).map_or(SessionId(0), |process| process.session);
        let delay_us = self.network_delay_us(pid.0);
        self.schedule(delay_us, move |s| {
            let (outcome, delay_us) = (s.apply(session, op), s.network_delay_us(pid.0));
            s.schedule_on(pid, delay_us, move |s| on_response(s, outcome));
        });
    }

    fn process(&mut self, (host, start): HostPid) -> Option<&mut HostProcess> {
        let host = &mut self.hosts[host];
        host.process.as_mut().filter(|_| host.start_count == start)
    }

    /// A host that considers its session valid uses only the latest two versions of a family.
    fn check_versions(&self) {
        for (host_index, host) in self.hosts.iter().enumerate() {
            for (session, used) in host.process.iter().flat_map(|process| process.leases.values()) {
                let latest = self.families[&used.family];
                assert!(
                    used.version + 1 >= latest
                        || !self.considers_session_valid(host_index, *session),
                    "host {host_index} uses {used:?}, which is too far behind version {latest}"
                );
            }
        }
    }

    // ---- changes -------------------------------------------------------------------------------

    /// Submits a random schema change and schedules the next one.
    fn submit_random_change(&mut self) {
        let delay_us = self.random_between(5_000, 150_000);
        self.schedule(delay_us, |s| {
            if s.is_injecting_faults {
                s.submit_random_change();
            }
        });
        let number = self.next_id();
        let table = &self.tables[&self.version()];
        let existing: Vec<_> = objects(table);
        let payload: Arc<[u8]> = number.to_le_bytes().as_slice().into();
        let create = |kind: &str, parent: Option<&ObjectName>| CatalogStep::Create {
            name: ObjectName::new(kind, &format!("n{}", number % 20)),
            parent: parent.cloned(),
            payload: payload.clone(),
            if_not_exists: false,
        };
        let Some(object) = existing.get(self.rng.below(existing.len().max(1) as u64) as usize)
        else {
            return self.commit(vec![create("collection", None)], 0);
        };
        let name = object.name.clone();
        let alter = |edit| CatalogStep::Alter {
            name: name.clone(),
            edit,
            expected: None,
            if_exists: false,
        };
        let first = match self.rng.below(10) {
            0 => create("collection", None),
            1..=2 if object.parent == 0 => create("index", Some(&name)),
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
        let id = if id == 0 { self.next_id().into() } else { id };
        let previous_version = self.version();
        let op = CatalogOp::Commit { id, steps: steps.clone(), seed: INCARNATION };
        let outcome = self.apply_catalog_op(SessionId(0), op);
        self.check_model(previous_version);
        match outcome {
            CatalogOutcome::Committed { version } => {
                self.count("commit");
                // Retry as if the response had been lost. The result must be the same.
                self.schedule(200_000, move |s| {
                    let op = CatalogOp::Commit { id, steps, seed: INCARNATION };
                    let (previous_version, retried) =
                        (s.version(), s.apply_catalog_op(SessionId(0), op));
                    assert_eq!(
                        retried,
                        CatalogOutcome::Committed { version },
                        "the retry returned a different result"
                    );
                    s.check_model(previous_version);
                });
            }
            CatalogOutcome::Rejected {
                reason:
                    CatalogRejection::NotConverged { .. } | CatalogRejection::NameReserved { .. },
                ..
            } => {
                self.count("wait");
                // Occasionally stop retrying, so that other changes can proceed.
                if !self.is_injecting_faults || self.rng.below(8) > 0 {
                    self.schedule(50_000, move |s| s.commit(steps, id));
                }
            }
            _ => self.count("rejected"),
        }
    }

    /// Checks the ledger against the model after a commit attempt.
    fn check_model(&mut self, previous_version: u64) {
        let CatalogQueryResult::Batches(batches) =
            CatalogSim::query(&self.ledger, CatalogQuery::Batches(previous_version))
        else {
            panic!("the ledger has discarded the latest batch")
        };
        let mut table = self.tables[&previous_version].clone();
        for record in &batches.records {
            assert!(self.batches.insert(record.id), "batch {} was applied twice", record.id);
            let previous = table.clone();
            table.apply(record);
            for object in table.after(0) {
                let version = previous.get(object.id).map_or(0, |previous| previous.version);
                let is_monotonic =
                    object.version == version + u64::from(object.changed == record.version);
                assert!(is_monotonic, "{object:?} must not follow version {version}");
            }
            for changed in &record.families {
                self.families.insert(changed.family, changed.version);
            }
            self.check_kinds(record);
            self.tables.insert(record.version, table.clone());
        }
        for ledger in [&self.ledger, &self.replica] {
            let CatalogQueryResult::Objects(page) =
                CatalogSim::query(ledger, CatalogQuery::Objects(0))
            else {
                panic!("the query returned no object page")
            };
            assert_eq!(page.objects, objects(&table), "wrong at version {}", page.version);
        }
        self.check_versions();
    }

    /// An object can be created only if every active host supports its kind.
    fn check_kinds(&self, record: &CatalogRecord) {
        let is_index = |effect: &CatalogEffect| match effect {
            CatalogEffect::Create(object) => *object.name.kind == *"index",
            _ => false,
        };
        let has_index = record.effects.iter().any(is_index);
        for (host_index, host) in self.hosts.iter().enumerate().filter(|_| has_index) {
            let process = host.process.as_ref().filter(|process| process.registered.is_some());
            let is_active = process
                .is_some_and(|process| self.considers_session_valid(host_index, process.session));
            assert!(
                host.is_upgraded || !is_active,
                "an index was created, but host {host_index} does not support indexes"
            );
        }
    }

    // ---- faults --------------------------------------------------------------------------------

    fn kill(&mut self, host: usize) {
        self.hosts[host].process = None;
        self.hosts[host].paused_until_us = 0;
        self.count("killed");
    }

    fn inject_faults(&mut self) {
        let end_us = self.now_us + FAULT_PHASE_US;
        while self.now_us < end_us {
            let host = self.random_between(0, HOSTS as u64) as usize;
            let duration_us = self.random_between(1_000, 4_000_000);
            let until_us = self.now_us + duration_us;
            match self.rng.below(3) {
                0 => {
                    self.kill(host);
                    self.hosts[host].is_upgraded |= duration_us.is_multiple_of(2);
                    self.schedule(duration_us, move |s| s.start(host));
                }
                1 => self.hosts[host].paused_until_us = until_us,
                _ => self.hosts[host].partitioned_until_us = until_us,
            }
            let delay_us = self.random_between(100_000, 1_500_000);
            self.run_for(delay_us);
        }
    }

    /// Stops the faults, then checks that a permanently dead host delays schema changes by no
    /// more than its session TTL.
    fn heal_and_check_liveness(&mut self) {
        self.is_injecting_faults = false;
        self.run_for(3 * SESSION_TTL_US);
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
            // Add slack for the ledger's periodic expiry check and for long transactions on other
            // hosts.
            self.run_for(SESSION_TTL_US + 3_500_000);
            assert!(self.counts["commit"] > commits, "a dead host delays a change too long");
        }
        let pending_hosts = CatalogQuery::PendingHosts { version: 0, family: 0 };
        let pending_hosts = CatalogSim::query(&self.ledger, pending_hosts);
        assert_eq!(
            pending_hosts,
            CatalogQueryResult::Names(Vec::new()),
            "changes did not converge"
        );
    }
}

#[test]
fn hosts_use_at_most_two_adjacent_versions() {
    let mut totals = BTreeMap::<_, u64>::new();
    let runs = sweep(0..10, |seed| {
        let mut sim = CatalogSim::new(seed);
        sim.inject_faults();
        sim.heal_and_check_liveness();
        println!("seed {seed}: {:?}", sim.counts);
        sim.counts
            .into_iter()
            .for_each(|(event, count)| *totals.entry(event).or_default() += count);
    });
    if runs < 10 {
        return;
    }
    for event in ["transaction", "lease expired", "session lost", "reset", "wait", "rejected"] {
        assert!(totals.contains_key(event), "`{event}` never occurred: {totals:?}");
    }
}
