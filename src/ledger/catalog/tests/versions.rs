//! Bounded model check of the two-version rule: explores every interleaving of events on two hosts,
//! up to a fixed depth.
//!
//! The rule is that live hosts use at most two consecutive versions of an object.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::rc::Rc;

use super::{alter, create};
use crate::base::SessionId;
use crate::ledger::Params;
use crate::ledger::acl::Acl;
use crate::ledger::catalog::*;
use crate::ledger::common::CommonState;
use crate::ledger::component::{Component, ComponentContext, Peers};
use crate::ledger::sessions::{SessionDetails, SessionLiveness, Sessions};

/// Model of a correct host, for a catalog with a single family.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ModelHost {
    /// True while the host considers its session valid.
    is_valid: bool,
    /// Version that the host must apply before it grants leases.
    ready: u64,
    applied: u64,
    leases: BTreeSet<u64>,
    /// Progress reports in flight, as (applied version, older versions that are still leased).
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
struct ModelState {
    catalog: Rc<CatalogState>,
    sessions: [Option<SessionId>; 2],
    hosts: [ModelHost; 2],
    /// Counter that supplies unique batch IDs, session IDs and sequence numbers.
    number: u64,
}

impl ModelState {
    fn apply(&mut self, host: usize, op: CatalogOp) -> CatalogOutcome {
        self.change(host, |catalog, cx| catalog.apply(&op, cx).unwrap())
    }

    fn end_session(&mut self, host: usize) {
        let session = self.sessions[host].take().unwrap();
        self.change(host, |catalog, cx| catalog.remove_session(session, cx));
    }

    fn change<R>(
        &mut self,
        host: usize,
        change: impl FnOnce(&mut CatalogState, &mut ComponentContext<'_>) -> R,
    ) -> R {
        let (mut common, mut acl) = (CommonState::new(Params::default()), Acl::default());
        let mut sessions = Sessions::default();
        for id in self.sessions.into_iter().flatten() {
            sessions.restore(id, SessionLiveness::Renewed(0), 1, SessionDetails::default());
        }
        let mut catalog = (*self.catalog).clone();
        let mut cx = ComponentContext {
            now: 0,
            session: self.sessions[host].unwrap_or_default(),
            requester: self.sessions[host].map(|session| (session, String::new())),
            caller: None,
            lock_check: Ok(()),
            lock_holders: Vec::new(),
            common: &mut common,
            sessions: &sessions,
            peers: Peers { acl: Some(&mut acl), schedules: None },
            to_wake: Vec::new(),
            lock_effects: Vec::new(),
            changed_topics: Vec::new(),
            history_events: Vec::new(),
        };
        let outcome = change(&mut catalog, &mut cx);
        self.catalog = Rc::new(catalog);
        outcome
    }

    fn number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    fn commit(&mut self, step: CatalogStep) -> bool {
        let id = self.number().into();
        let outcome = self.apply(0, CatalogOp::Commit { id, steps: vec![step], seed: 7 });
        matches!(outcome, CatalogOutcome::Committed { .. })
    }

    fn open(&mut self, host: usize) {
        let seq = self.number();
        self.sessions[host] = Some(SessionId(seq));
        let position = Some(CatalogPosition { incarnation: 7, version: self.hosts[host].applied });
        let kinds = vec!["f".to_owned()];
        match self.apply(host, CatalogOp::Open { seq, kinds, position, seed: 7, checks: false }) {
            CatalogOutcome::Opened { version, reset: false } => {
                let applied = self.hosts[host].applied;
                self.hosts[host] =
                    ModelHost { is_valid: true, ready: version, applied, ..ModelHost::default() };
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the fields that determine future behavior. If several states have the same key, the
    /// search visits only the first.
    fn key(&self) -> impl Eq + std::hash::Hash + use<> {
        let known = self.sessions.map(|session| {
            let host = self.catalog.hosts.get(&session?)?;
            Some((host.progress(), host.pinned.len()))
        });
        (self.catalog.head.version, known, self.hosts.clone())
    }

    /// Returns all successor states, and whether the ledger rejected the next schema change. No
    /// change is attempted once the schema version has reached `last`.
    fn successors(&self, last: u64) -> (Vec<ModelState>, bool) {
        let (version, mut next, mut waits) = (self.catalog.head.version, Vec::new(), false);
        if version < last {
            let mut state = self.clone();
            if state.commit(alter("f", "f", &version.to_le_bytes())) {
                next.push(state);
            } else {
                waits = true;
            }
        }
        for at in 0..2 {
            let mut explore = |action: &dyn Fn(&mut ModelState)| {
                let mut state = self.clone();
                action(&mut state);
                next.push(state);
            };
            let host = &self.hosts[at];
            if host.applied < version {
                explore(&|state| {
                    state.hosts[at].applied += 1;
                    state.hosts[at].report();
                });
            }
            let may_lease = host.is_valid && host.applied >= host.ready;
            if may_lease && !host.leases.contains(&host.applied) {
                explore(&|state| _ = state.hosts[at].leases.insert(host.applied));
            }
            for used in &host.leases {
                explore(&|state| {
                    state.hosts[at].leases.remove(used);
                    if *used < host.applied {
                        state.hosts[at].report();
                    }
                });
            }
            if !host.reports.is_empty() && self.sessions[at].is_some() {
                explore(&|state| {
                    let Some((applied, old)) = state.hosts[at].reports.pop_front() else { return };
                    let old = old.into_iter().map(|version| FamilyVersion { family: 1, version });
                    let (seq, old) = (state.number(), old.collect());
                    let registration = state.sessions[at].map_or(0, |session| session.0);
                    let error = String::new();
                    state.apply(
                        at,
                        CatalogOp::Report { registration, seq, applied, old_versions: old, error },
                    );
                });
            }
            if host.is_valid {
                // A session always expires on the host's clock before it expires in the ledger.
                explore(&|state| {
                    state.hosts[at].is_valid = false;
                    state.hosts[at].reports.clear();
                });
            } else if self.sessions[at].is_some() {
                explore(&|state| state.end_session(at));
            } else {
                explore(&|state| state.open(at));
            }
        }
        (next, waits)
    }
}

// Checks the two-version rule. The search finds each of its mutants within eight events.
#[test]
fn at_most_two_consecutive_versions_are_in_use() {
    const STEPS: usize = 9;
    let mut first = ModelState {
        catalog: Rc::default(),
        sessions: [None; 2],
        hosts: Default::default(),
        number: 0,
    };
    assert!(first.commit(create("f", "f", b"")));
    for host in 0..2 {
        first.hosts[host].applied = 1;
        first.open(host);
    }
    let (mut seen, mut waits) = (HashSet::from([first.key()]), 0);
    let mut states = vec![first];
    for _ in 0..STEPS {
        let mut frontier = Vec::new();
        for state in &states {
            let (next, is_blocked) = state.successors(4);
            waits += u32::from(is_blocked);
            for state in next {
                let version = state.catalog.head.version;
                for host in state.hosts.iter().filter(|host| host.is_valid) {
                    let oldest = host.leases.first().copied().unwrap_or(version);
                    assert!(oldest + 1 >= version, "lease v{oldest} is too old for v{version}");
                }
                if seen.insert(state.key()) {
                    frontier.push(state);
                }
            }
        }
        states = frontier;
    }
    assert!(seen.len() > 1_000 && waits > 500, "{} states, {waits} waits", seen.len());
}
