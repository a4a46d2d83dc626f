//! Bounded model check of the two-version rule: explores every interleaving of events on two hosts,
//! up to a fixed depth.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::rc::Rc;
use std::sync::Mutex;

use super::catalog_test::{alter, create};
use super::*;
use crate::base::{SessionId, Token};
use crate::ledger::component::{Component, ComponentContext, LedgerAccess};
use crate::ledger::schedules::OrchestratorState;
use crate::ledger::{ClientUsage, Params};

/// Stub ledger that only knows which sessions are live.
struct LivingSessions(Params, [Option<SessionId>; 2], Mutex<OrchestratorState>);

impl LedgerAccess for LivingSessions {
    fn params(&self) -> &Params {
        &self.0
    }
    fn session_lives(&self, session: SessionId, _: u64) -> bool {
        self.1.contains(&Some(session))
    }
    fn session_name(&self, _: SessionId) -> String {
        String::new()
    }
    fn take_token(&self) -> Token {
        Token(0)
    }
    fn usages(&self) -> Vec<ClientUsage> {
        Vec::new()
    }
    fn schedules(&self) -> &Mutex<OrchestratorState> {
        &self.2
    }
}

/// Model of a correct host, for a catalog with a single family.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ModelHost {
    /// True while the host considers its session valid.
    is_valid: bool,
    /// Version that the host must apply before it grants leases.
    ready: u64,
    applied: u64,
    leases: BTreeSet<u64>,
    /// Reports in flight.
    reports: VecDeque<(u64, BTreeSet<u64>)>,
}

impl ModelHost {
    fn report(&mut self) {
        if self.is_valid {
            let old = self.leases.iter().copied().filter(|used| *used < self.applied).collect();
            self.reports.push_back((self.applied, old));
            if self.reports.len() > 3 {
                self.reports.pop_front();
            }
        }
    }
}

/// State of the ledger and of two hosts.
#[derive(Clone)]
struct Story {
    catalog: Rc<CatalogState>,
    sessions: [Option<SessionId>; 2],
    hosts: [ModelHost; 2],
    /// Number of the last operation.
    number: u64,
}

impl Story {
    fn ask(&mut self, host: usize, op: CatalogOp) -> CatalogOutcome {
        let ledger = LivingSessions(Params::default(), self.sessions, Mutex::default());
        let mut catalog = (*self.catalog).clone();
        let mut cx = ComponentContext {
            now: 0,
            session: self.sessions[host].unwrap_or_default(),
            asker: self.sessions[host].map(|session| (session, String::new())),
            lock_check: Ok(()),
            lock_holders: Vec::new(),
            ledger: &ledger,
            to_wake: Vec::new(),
            locks_to_serve: Vec::new(),
            to_history: Vec::new(),
            has_order: None,
        };
        let outcome = catalog.apply(&op, &mut cx).unwrap();
        self.catalog = Rc::new(catalog);
        outcome
    }

    fn number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    fn commit(&mut self, step: CatalogStep) -> bool {
        let id = self.number().into();
        let outcome = self.ask(0, CatalogOp::Commit { id, steps: vec![step], seed: 7 });
        matches!(outcome, CatalogOutcome::Committed { .. })
    }

    fn open(&mut self, host: usize) {
        let number = self.number();
        self.sessions[host] = Some(SessionId(number));
        let position = Some(CatalogPosition { lineage: 7, version: self.hosts[host].applied });
        let kinds = vec!["f".to_owned()];
        match self.ask(host, CatalogOp::Open { number, kinds, position, seed: 7, checks: false }) {
            CatalogOutcome::Opened { version, reset: false } => {
                let applied = self.hosts[host].applied;
                self.hosts[host] =
                    ModelHost { is_valid: true, ready: version, applied, ..ModelHost::default() };
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the state that determines future behavior, used to prune duplicate states.
    fn key(&self) -> impl Eq + std::hash::Hash + use<> {
        let known = self.sessions.map(|session| {
            let host = self.catalog.hosts.get(&session?)?;
            let old: Vec<_> = host.old.values().copied().collect();
            Some((host.applied.max(host.from), old))
        });
        (self.catalog.head.version, known, self.hosts.clone())
    }

    /// Returns all successor states, and whether a change was blocked.
    fn next(&self, last: u64) -> (Vec<Story>, bool) {
        let (version, mut next, mut waits) = (self.catalog.head.version, Vec::new(), false);
        if version < last {
            let mut story = self.clone();
            if story.commit(alter("f", "f", &version.to_le_bytes())) {
                next.push(story);
            } else {
                waits = true;
            }
        }
        for at in 0..2 {
            let mut with = |act: &dyn Fn(&mut Story)| {
                let mut story = self.clone();
                act(&mut story);
                next.push(story);
            };
            let host = &self.hosts[at];
            if host.applied < version {
                with(&|story| {
                    story.hosts[at].applied += 1;
                    story.hosts[at].report();
                });
            }
            let may_lease = host.is_valid && host.applied >= host.ready;
            if may_lease && !host.leases.contains(&host.applied) {
                with(&|story| _ = story.hosts[at].leases.insert(host.applied));
            }
            for used in &host.leases {
                with(&|story| {
                    story.hosts[at].leases.remove(used);
                    if *used < host.applied {
                        story.hosts[at].report();
                    }
                });
            }
            if !host.reports.is_empty() && self.sessions[at].is_some() {
                with(&|story| {
                    let Some((applied, old)) = story.hosts[at].reports.pop_front() else { return };
                    let old = old.into_iter().map(|version| FamilyVersion { family: 1, version });
                    let (number, old) = (story.number(), old.collect());
                    let opened = story.sessions[at].map_or(0, |session| session.0);
                    let trouble = String::new();
                    story.ask(at, CatalogOp::Seen { opened, number, applied, old, trouble });
                });
            }
            if host.is_valid {
                // A session always expires on the host's clock before it expires in the ledger.
                with(&|story| {
                    story.hosts[at].is_valid = false;
                    story.hosts[at].reports.clear();
                });
            } else if self.sessions[at].is_some() {
                with(&|story| story.sessions[at] = None);
            } else {
                with(&|story| story.open(at));
            }
        }
        (next, waits)
    }
}

// Rule K4 of `sim::catalog`. Every mutant of these rules in `scripts/mutants.py` is detected within
// eight steps.
#[test]
fn two_neighbouring_versions_at_most() {
    const STEPS: usize = 9;
    let mut first =
        Story { catalog: Rc::default(), sessions: [None; 2], hosts: Default::default(), number: 0 };
    assert!(first.commit(create("f", "f", b"")));
    for host in 0..2 {
        first.hosts[host].applied = 1;
        first.open(host);
    }
    let (mut seen, mut waits) = (HashSet::from([first.key()]), 0);
    let mut stories = vec![first];
    for _ in 0..STEPS {
        let mut later = Vec::new();
        for story in &stories {
            let (next, has_to_wait) = story.next(4);
            waits += u32::from(has_to_wait);
            for story in next {
                let version = story.catalog.head.version;
                for host in story.hosts.iter().filter(|host| host.is_valid) {
                    let oldest = host.leases.first().copied().unwrap_or(version);
                    assert!(oldest + 1 >= version, "version {oldest} is in use at {version}");
                }
                if seen.insert(story.key()) {
                    later.push(story);
                }
            }
        }
        stories = later;
    }
    assert!(seen.len() > 1_000 && waits > 500, "{} states, {waits} waits", seen.len());
}
