//! Model of a catalog host: it keeps a session alive, applies catalog changes, reports its progress
//! to the ledger and runs transactions.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{
    CatalogSim, HostPid, HostProcess, INCARNATION, ProgressReport, RENEWAL_INTERVAL_US,
    SESSION_TTL_US, objects,
};
use crate::base::SessionId;
use crate::ledger::catalog::{
    CatalogOp, CatalogOutcome, CatalogPosition, CatalogQuery, CatalogQueryResult, CatalogRecord,
    CatalogRejection, FamilyVersion,
};
use crate::ledger::{ComponentOp, ComponentOutcome, Op, Outcome};

impl CatalogSim {
    pub(super) fn start(&mut self, host: usize) {
        let machine = &mut self.hosts[host];
        if machine.process.is_none() {
            machine.start_count += 1;
            machine.process = Some(HostProcess::default());
            let pid = (host, machine.start_count);
            self.open_session(pid);
            self.poll_batches(pid);
            self.run_transaction(pid);
        }
    }

    fn open_session(&mut self, pid: HostPid) {
        let (secret, sent_us) = (u128::from(self.next_id()), self.now_us);
        let (name, ttl_ms) = (format!("h{}", pid.0), (SESSION_TTL_US / 1_000) as u32);
        self.request(pid, Op::OpenSession { secret, name, ttl_ms }, move |s, outcome| {
            let Outcome::Session { id, .. } = outcome else { panic!("{outcome:?}") };
            let Some(process) = s.process(pid) else { return };
            (process.session, process.renewed_us) = (id, sent_us);
            (process.registered, process.is_registering) = (None, false);
            s.schedule_on(pid, RENEWAL_INTERVAL_US, move |s| s.renew(pid));
        });
    }

    fn renew(&mut self, pid: HostPid) {
        let sent_us = self.now_us;
        self.request(pid, Op::RenewSession, move |s, outcome| {
            let Some(process) = s.process(pid) else { return };
            if matches!(outcome, Outcome::Renewed { .. }) {
                process.renewed_us = sent_us;
                s.schedule_on(pid, RENEWAL_INTERVAL_US, move |s| s.renew(pid));
            } else {
                process.session = SessionId(0);
                s.count("session lost");
                s.open_session(pid);
            }
        });
    }

    /// Returns whether a host considers its session valid, by its own clock and with a 2% margin.
    pub(super) fn considers_session_valid(&self, host: usize, session: SessionId) -> bool {
        let host = &self.hosts[host];
        host.process.as_ref().is_some_and(|process| {
            let elapsed_us = (self.now_us - process.renewed_us) * host.clock_rate / 1_000;
            session.0 != 0 && process.session == session && elapsed_us < SESSION_TTL_US * 98 / 100
        })
    }

    fn register(&mut self, pid: HostPid) {
        let number = self.next_id();
        let host = &self.hosts[pid.0];
        let mut kinds = vec!["collection".to_owned()];
        kinds.extend(host.is_upgraded.then(|| "index".to_owned()));
        let op = CatalogOp::Open {
            seq: number,
            kinds,
            position: host.position,
            seed: INCARNATION,
            checks: false,
        };
        let Some(process) = self.process(pid) else { return };
        process.is_registering = true;
        let session = process.session;
        self.request(pid, Op::Component(ComponentOp::Catalog(op)), move |s, outcome| {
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
                Outcome::Component(ComponentOutcome::Catalog(CatalogOutcome::Rejected {
                    reason: CatalogRejection::MissingKind,
                    ..
                })) => host.is_upgraded = true,
                _ => {}
            }
        });
    }

    /// Polls the ledger for new batches and applies them.
    fn poll_batches(&mut self, pid: HostPid) {
        let interval_us = self.random_between(5_000, 80_000);
        self.schedule_on(pid, interval_us, move |s| s.poll_batches(pid));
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
        let delay_us = self.network_delay_us(pid.0);
        let after = self.hosts[pid.0].position.map_or(0, |position| position.version);
        self.schedule(delay_us, move |s| {
            let delay_us = s.network_delay_us(pid.0);
            if must_reset {
                let version = s.version();
                return s.schedule_on(pid, delay_us, move |s| s.reset(pid, version));
            }
            let response = CatalogSim::query(&s.ledger, CatalogQuery::Batches(after));
            s.schedule_on(pid, delay_us, move |s| match response {
                CatalogQueryResult::Batches(batches) => s.apply_batches(pid, &batches.records),
                _ => s.process(pid).into_iter().for_each(|process| process.must_reset = true),
            });
        });
        self.report(pid);
    }

    fn reset(&mut self, pid: HostPid, version: u64) {
        let host = &mut self.hosts[pid.0];
        if host.position.is_none_or(|position| position.version <= version) {
            host.table = self.tables[&version].clone();
            host.position = Some(CatalogPosition { incarnation: INCARNATION, version });
        }
        self.process(pid).into_iter().for_each(|process| process.must_reset = false);
        self.count("reset");
    }

    /// Applies the first few batches of `records`, up to a random limit of 0 to 3. Each batch
    /// updates the host's definitions and its schema version atomically.
    fn apply_batches(&mut self, pid: HostPid, records: &[Arc<CatalogRecord>]) {
        let max_batches = self.random_between(0, 4) as usize;
        for record in records.iter().take(max_batches) {
            let host = &mut self.hosts[pid.0];
            let Some(position) = &mut host.position else { return };
            if record.version == position.version + 1 {
                position.version = record.version;
                host.table.apply(record);
                let expected = objects(&self.tables[&record.version]);
                assert_eq!(
                    objects(&host.table),
                    expected,
                    "host {} differs at {position:?}",
                    pid.0
                );
            }
        }
        self.report(pid);
    }

    /// Reports the host's progress to the ledger, if the progress has changed.
    fn report(&mut self, pid: HostPid) {
        let number = self.next_id();
        let host = &self.hosts[pid.0];
        let Some(process) = &host.process else { return };
        let Some((registration, _)) = process.registered else { return };
        let mut old_versions = BTreeMap::new();
        for (session, used) in process.leases.values() {
            let current = host.table.get(used.family).map_or(u64::MAX, |root| root.version);
            if *session == process.session && used.version < current {
                let oldest = old_versions.entry(used.family).or_insert(used.version);
                *oldest = used.version.min(*oldest);
            }
        }
        let old_versions =
            old_versions.into_iter().map(|(family, version)| FamilyVersion { family, version });
        let report: ProgressReport =
            (host.position.map_or(0, |position| position.version), old_versions.collect());
        if process.reported.as_ref() == Some(&report) {
            return;
        }
        let (applied, old_versions) = report.clone();
        let op = CatalogOp::Report {
            registration,
            seq: number,
            applied,
            old_versions,
            error: String::new(),
        };
        self.request(pid, Op::Component(ComponentOp::Catalog(op)), move |s, outcome| {
            let recorded = Outcome::Component(ComponentOutcome::Catalog(CatalogOutcome::Recorded));
            if let Some(process) = s.process(pid).filter(|_| outcome == recorded) {
                process.reported = Some(report);
            }
        });
    }

    /// Runs a transaction that holds a catalog lease on the host's current version of one family.
    fn run_transaction(&mut self, pid: HostPid) {
        let interval_us = self.random_between(2_000, 60_000);
        self.schedule_on(pid, interval_us, move |s| s.run_transaction(pid));
        let host = &self.hosts[pid.0];
        let Some(process) = &host.process else { return };
        let (session, version) = (process.session, host.position.map_or(0, |p| p.version));
        let is_ready = process.registered.is_some_and(|(_, from)| version >= from);
        let roots: Vec<_> = host.table.after(0).filter(|object| object.parent == 0).collect();
        if roots.is_empty() || !is_ready || !self.considers_session_valid(pid.0, session) {
            return;
        }
        let root = roots[self.last_id as usize % roots.len()];
        let used = FamilyVersion { family: root.id, version: root.version };
        let lease = self.next_id();
        // One transaction in 16 outlasts the session TTL.
        let duration_us =
            if lease.is_multiple_of(16) { 3_000_000 } else { self.random_between(100, 50_000) };
        self.process(pid).into_iter().for_each(|p| _ = p.leases.insert(lease, (session, used)));
        self.check_versions();
        self.schedule_on(pid, duration_us, move |s| {
            let is_acknowledged = s.considers_session_valid(pid.0, session);
            s.count(if is_acknowledged { "transaction" } else { "lease expired" });
            s.process(pid).into_iter().for_each(|process| _ = process.leases.remove(&lease));
            s.report(pid);
        });
    }
}
