//! Model of a catalog host: it keeps a session alive, applies catalog changes, reports its progress
//! to the ledger and runs transactions.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{
    CatalogStory, HostPid, HostProcess, LINEAGE, RENEWAL_US, SESSION_US, SeenReport, objects,
};
use crate::base::SessionId;
use crate::ledger::catalog::{
    CatalogObjection, CatalogOp, CatalogOutcome, CatalogPosition, CatalogQuery, CatalogQueryResult,
    CatalogRecord, FamilyVersion,
};
use crate::ledger::{ComponentOp, ComponentOutcome, Op, Outcome};

impl CatalogStory {
    pub(super) fn start(&mut self, host: usize) {
        let machine = &mut self.hosts[host];
        if machine.process.is_none() {
            machine.starts += 1;
            machine.process = Some(HostProcess::default());
            let pid = (host, machine.starts);
            self.open_session(pid);
            self.follow(pid);
            self.transact(pid);
        }
    }

    fn open_session(&mut self, pid: HostPid) {
        let (nonce, sent_us) = (u128::from(self.next_number()), self.now_us);
        let (name, ttl_ms) = (format!("h{}", pid.0), (SESSION_US / 1_000) as u32);
        self.ask(pid, Op::OpenSession { nonce, name, ttl_ms }, move |s, outcome| {
            let Outcome::Session { id, .. } = outcome else { panic!("{outcome:?}") };
            let Some(process) = s.process(pid) else { return };
            (process.session, process.renewed_us) = (id, sent_us);
            (process.registered, process.is_registering) = (None, false);
            s.on(pid, RENEWAL_US, move |s| s.renew(pid));
        });
    }

    fn renew(&mut self, pid: HostPid) {
        let sent_us = self.now_us;
        self.ask(pid, Op::RenewSession, move |s, outcome| {
            let Some(process) = s.process(pid) else { return };
            if matches!(outcome, Outcome::Renewed { .. }) {
                process.renewed_us = sent_us;
                s.on(pid, RENEWAL_US, move |s| s.renew(pid));
            } else {
                process.session = SessionId(0);
                s.count("session lost");
                s.open_session(pid);
            }
        });
    }

    /// Returns whether a host considers its session valid, by its own clock and with a 2% margin.
    pub(super) fn believes(&self, host: usize, session: SessionId) -> bool {
        let host = &self.hosts[host];
        host.process.as_ref().is_some_and(|process| {
            let passed_us = (self.now_us - process.renewed_us) * host.pace / 1_000;
            session.0 != 0 && process.session == session && passed_us < SESSION_US * 98 / 100
        })
    }

    fn register(&mut self, pid: HostPid) {
        let number = self.next_number();
        let host = &self.hosts[pid.0];
        let mut kinds = vec!["collection".to_owned()];
        kinds.extend(host.is_upgraded.then(|| "index".to_owned()));
        let op = CatalogOp::Open {
            number,
            kinds,
            position: host.position,
            seed: LINEAGE,
            checks: false,
        };
        let Some(process) = self.process(pid) else { return };
        process.is_registering = true;
        let session = process.session;
        self.ask(pid, Op::Component(ComponentOp::Catalog(op)), move |s, outcome| {
            let host = &mut s.hosts[pid.0];
            let Some(process) = host.process.as_mut().filter(|p| p.session == session) else {
                return;
            };
            process.is_registering = false;
            match outcome {
                Outcome::Component(ComponentOutcome::Catalog(CatalogOutcome::Opened {
                    version,
                    reset,
                })) => {
                    process.registered = Some((number, version));
                    process.must_reset |= reset;
                    process.reported = None;
                }
                Outcome::Component(ComponentOutcome::Catalog(CatalogOutcome::Refused {
                    why: CatalogObjection::MissingKind,
                    ..
                })) => host.is_upgraded = true,
                _ => {}
            }
        });
    }

    /// Polls the ledger for new batches and applies them.
    fn follow(&mut self, pid: HostPid) {
        let pause_us = self.between(5_000, 80_000);
        self.on(pid, pause_us, move |s| s.follow(pid));
        let Some(process) = self.process(pid).filter(|process| process.session.0 != 0) else {
            return;
        };
        if process.is_registering {
            return;
        }
        let must_reset = process.must_reset;
        if process.registered.is_none() {
            return self.register(pid);
        }
        let way_us = self.way_us(pid.0);
        let after = self.hosts[pid.0].position.map_or(0, |position| position.version);
        self.later(way_us, move |s| {
            let way_us = s.way_us(pid.0);
            if must_reset {
                let version = s.version();
                return s.on(pid, way_us, move |s| s.reset(pid, version));
            }
            let answer = CatalogStory::query(&s.ledger, CatalogQuery::Batches(after));
            s.on(pid, way_us, move |s| match answer {
                CatalogQueryResult::Batches(later) => s.apply_batches(pid, &later.records),
                _ => s.process(pid).into_iter().for_each(|process| process.must_reset = true),
            });
        });
        self.report(pid);
    }

    fn reset(&mut self, pid: HostPid, version: u64) {
        let host = &mut self.hosts[pid.0];
        if host.position.is_none_or(|position| position.version <= version) {
            host.table = self.tables[&version].clone();
            host.position = Some(CatalogPosition { lineage: LINEAGE, version });
        }
        self.process(pid).into_iter().for_each(|process| process.must_reset = false);
        self.count("reset");
    }

    /// Applies a random prefix of the batches. Each is applied atomically with its position.
    fn apply_batches(&mut self, pid: HostPid, records: &[Arc<CatalogRecord>]) {
        let most = self.between(0, 4) as usize;
        for record in records.iter().take(most) {
            let host = &mut self.hosts[pid.0];
            let Some(position) = &mut host.position else { return };
            if record.version == position.version + 1 {
                position.version = record.version;
                host.table.apply(record);
                let wanted = objects(&self.tables[&record.version]);
                assert_eq!(objects(&host.table), wanted, "K5: host {} at {position:?}", pid.0);
            }
        }
        self.report(pid);
    }

    /// Reports the host's progress to the ledger, if it has changed.
    fn report(&mut self, pid: HostPid) {
        let number = self.next_number();
        let host = &self.hosts[pid.0];
        let Some(process) = &host.process else { return };
        let Some((opened, _)) = process.registered else { return };
        let mut old = BTreeMap::new();
        for (session, used) in process.leases.values() {
            let present = host.table.get(used.family).map_or(u64::MAX, |root| root.version);
            if *session == process.session && used.version < present {
                let oldest = old.entry(used.family).or_insert(used.version);
                *oldest = used.version.min(*oldest);
            }
        }
        let old = old.into_iter().map(|(family, version)| FamilyVersion { family, version });
        let report: SeenReport =
            (host.position.map_or(0, |position| position.version), old.collect());
        if process.reported.as_ref() == Some(&report) {
            return;
        }
        let (applied, old) = report.clone();
        let op = CatalogOp::Seen { opened, number, applied, old, trouble: String::new() };
        self.ask(pid, Op::Component(ComponentOp::Catalog(op)), move |s, outcome| {
            let noted = Outcome::Component(ComponentOutcome::Catalog(CatalogOutcome::Noted));
            if let Some(process) = s.process(pid).filter(|_| outcome == noted) {
                process.reported = Some(report);
            }
        });
    }

    /// Runs a transaction that holds a catalog lease on the host's current version of one family.
    fn transact(&mut self, pid: HostPid) {
        let pause_us = self.between(2_000, 60_000);
        self.on(pid, pause_us, move |s| s.transact(pid));
        let host = &self.hosts[pid.0];
        let Some(process) = &host.process else { return };
        let (session, version) = (process.session, host.position.map_or(0, |p| p.version));
        let is_ready = process.registered.is_some_and(|(_, from)| version >= from);
        let roots: Vec<_> = host.table.after(0).filter(|object| object.parent == 0).collect();
        if roots.is_empty() || !is_ready || !self.believes(pid.0, session) {
            return;
        }
        let root = roots[self.number as usize % roots.len()];
        let used = FamilyVersion { family: root.id, version: root.version };
        let lease = self.next_number();
        // One transaction in 16 outlasts the session TTL.
        let takes_us = if lease.is_multiple_of(16) { 3_000_000 } else { self.between(100, 50_000) };
        self.process(pid).into_iter().for_each(|p| _ = p.leases.insert(lease, (session, used)));
        self.check_versions();
        self.on(pid, takes_us, move |s| {
            let is_acknowledged = s.believes(pid.0, session);
            s.count(if is_acknowledged { "transaction" } else { "lease expired" });
            s.process(pid).into_iter().for_each(|process| _ = process.leases.remove(&lease));
            s.report(pid);
        });
    }
}
