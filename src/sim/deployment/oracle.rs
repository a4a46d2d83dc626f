//! The liveness check, after TigerBeetle's "Simulation Testing for Liveness" (2023).
//!
//! The *core* is a set of machines that must be enough to provide service: a Raft quorum, the
//! replicas that the election rules require, and the application's clients. Only the core is
//! healed. All other faults are permanent, so no wait can end merely because the other party
//! returns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::application::{LEADER, MUTEX};
use super::{APPLICATION, Deployment, GROUP};
use crate::base::LedgerTime;
use crate::base::sync::lock;
use crate::ledger::replication::{
    GroupProgress, GroupReplica, GroupRow, ReplicationQuery, ReplicationQueryResult, TableRow,
};
use crate::ledger::{ComponentQuery, ComponentResult, Ledger, Query, QueryResult};
use crate::net::MemberHealth;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest failover, that of a hung primary, takes 15 writes and reads of the ledger in
/// sequence. Each is one round trip to the Raft leader, and one from there to a follower.
const FAILOVER_ROUND_TRIPS: u32 = 30;
/// The documented wait between two replacements of a primary that cannot serve.
const BACKOFF: Duration = Duration::from_secs(30);

/// What the core must provide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// The group acknowledges a write.
    Write,
    /// The replica is in sync and proven, so that the group can survive the next failure.
    InSync(&'static str),
    /// The group's status lists no problem.
    NoProblem,
    /// The application gets a catalog lease.
    CatalogLease,
    /// A due job runs.
    Job,
    /// The process gets a lock.
    Grant(&'static str),
    /// The process's watch is notified.
    Watch(&'static str),
    /// Each of the process's grants and waiters in the ledger has an owner.
    NoOrphan(&'static str),
    /// The leader reports the member as healthy.
    Healthy(&'static str),
}

impl Service {
    /// Returns the time within which the service must be provided. `round_trip` is that of the Raft
    /// leader, which may be outside the core and keep its slow links.
    fn timeout(self, round_trip: Duration) -> Duration {
        let seconds = Duration::from_secs;
        match self {
            // A dead winner's deadline is 14 s.
            Service::Write | Service::InSync(_) => {
                seconds(20).max(seconds(14) + FAILOVER_ROUND_TRIPS * round_trip)
            }
            // A slow confirmation or renewal is reported until the next one.
            Service::NoProblem => Service::Write.timeout(round_trip) + seconds(10),
            // A dead process's session lasts 10 s.
            Service::CatalogLease | Service::Healthy(_) => seconds(20),
            // A dead waiter can get the lock after a dead holder, and the live ones then contend.
            Service::Grant(_) | Service::Watch(_) | Service::NoOrphan(_) => seconds(40),
            // The driver's lease and then a run's lease may have to expire.
            Service::Job => seconds(45),
        }
    }
}

fn query_table(ledger: &Ledger, query: ReplicationQuery) -> ReplicationQueryResult {
    match ledger.query(&Query::Component(ComponentQuery::Replication(query))) {
        QueryResult::Component(ComponentResult::Replication(result)) => result,
        other => panic!("{other:?}"),
    }
}

pub fn read_group(ledger: &Ledger) -> Option<(GroupRow, GroupProgress)> {
    let ReplicationQueryResult::Rows(page) = query_table(ledger, ReplicationQuery::Page(None))
    else {
        return None;
    };
    let group = page.rows.into_iter().find_map(|row| match row {
        TableRow::Group(group) if group.name == GROUP => Some(group),
        _ => None,
    })?;
    match query_table(ledger, ReplicationQuery::Progress(vec![group.id])) {
        ReplicationQueryResult::Progress(mut page) => Some((group, page.groups.pop()?)),
        other => panic!("{other:?}"),
    }
}

impl Deployment {
    /// Waits until `core` has provided every service again. If the documented rules make the group
    /// depend on another replica, heals that replica and adds it to the core.
    pub async fn assert_live(self: &Arc<Self>, core: &mut Vec<&'static str>) {
        let in_sync = self.replicas.into_iter().filter(|name| core.contains(name));
        let mut of_group: Vec<_> = in_sync.map(Service::InSync).chain([Service::Write]).collect();
        if core.len() == self.machines.len() {
            of_group.push(Service::NoProblem);
        }
        let mut services = vec![Service::Job, Service::CatalogLease];
        services.extend(&of_group);
        for &name in core.iter() {
            services.extend([Service::Grant(name), Service::Watch(name), Service::NoOrphan(name)]);
            if self.members.contains(&name) {
                services.push(Service::Healthy(name));
            }
        }
        let mut missing = self.await_services(services).await;
        if missing.iter().any(|service| of_group.contains(service))
            && self.group().is_some_and(|group| group.primary_fault.is_some())
        {
            self.counts.record("failover backoff");
            self.be_quiet(BACKOFF).await;
            missing.retain(|service| !of_group.contains(service));
            missing.extend(self.await_services(of_group.clone()).await);
        }
        if missing.iter().any(|service| self.is_removed(*service))
            && let Some(delay) = self.remaining_removal_delay()
        {
            self.counts.record("removal waits for a successor");
            let removed = missing.extract_if(.., |service| self.is_removed(*service)).collect();
            self.be_quiet(delay).await;
            missing.extend(self.await_services(removed).await);
        }
        if missing.iter().any(|service| of_group.contains(service))
            && let Some(reason) = self.excuse(core, !missing.contains(&Service::Write))
        {
            self.counts.record(reason);
            core.retain(|name| !self.replicas.contains(name));
            core.extend(self.replicas);
            self.heal(core);
            missing.retain(|service| !of_group.contains(service));
            missing.extend(self.await_services(of_group).await);
        }
        self.assert_none_missing(&missing);
        self.check_claimed_losses();
        self.counts.record("liveness checked");
    }

    pub fn assert_none_missing(&self, missing: &[Service]) {
        assert!(
            missing.is_empty(),
            "no {missing:?} in time; leader {:?}\n{:?}\n{:?}",
            self.leader().map(|process| process.name),
            self.read_ledger(read_group).flatten().map(|(group, _)| group),
            self.read_ledger(|ledger| ledger.locks(b"", None, 100)),
        );
    }

    /// Returns the services that are not provided in time.
    pub async fn await_services(&self, mut pending: Vec<Service>) -> Vec<Service> {
        let (since, mut missing) = (Instant::now(), Vec::new());
        let mut round_trip = Duration::ZERO;
        while !pending.is_empty() {
            sleep(POLL_INTERVAL).await;
            if let Some(leader) = self.leader() {
                round_trip = round_trip.max(2 * self.network.latency(leader.name));
            }
            for service in pending.extract_if(.., |s| self.is_provided(*s, since) == Some(true)) {
                self.trace.record(format_args!("{service:?} after {:?}", since.elapsed()));
            }
            missing.extend(pending.extract_if(.., |s| since.elapsed() >= s.timeout(round_trip)));
        }
        missing
    }

    /// Returns `None` if that is unknown, for example because there is no leader.
    fn is_provided(&self, service: Service, since: Instant) -> Option<bool> {
        let process = |name| self.machine(name).process();
        Some(match service {
            Service::Write => lock(&self.writes).latest()? > since,
            Service::InSync(name) => {
                let (group, _) = self.read_ledger(read_group)??;
                group.replica(name).is_some_and(|replica| replica.in_sync && replica.is_proven())
            }
            Service::NoProblem => (*lock(&self.no_problem_at))? > since,
            Service::CatalogLease => lock(&process(APPLICATION)?.progress).leased_at? > since,
            Service::Job => self.job_ran_at()? > since,
            Service::Grant(name) => lock(&process(name)?.progress).granted_at? > since,
            Service::Watch(name) => lock(&process(name)?.progress).notified_at? > since,
            Service::NoOrphan(name) => !self.has_orphan(name)?,
            Service::Healthy(name) => {
                let members = self.leader()?.consensus.get()?.status().ok()?.members;
                members.iter().any(|m| m.name == name && m.health == MemberHealth::Healthy)
            }
        })
    }

    /// A process never has two requests for one lock, so a second record is an orphan too.
    fn has_orphan(&self, name: &str) -> Option<bool> {
        let process = self.machine(name).process()?;
        let session = process.node.get()?.session();
        let mut records = BTreeMap::new();
        for view in self.read_ledger(|ledger| ledger.locks(b"", None, usize::MAX))? {
            let grants: Vec<_> =
                view.holders.iter().filter(|h| h.session == session.id()).collect();
            if grants.iter().any(|grant| !session.is_held_locally(grant.token)) {
                return Some(true);
            }
            let waiters = view.waiters.iter().filter(|w| w.session == session.id()).count();
            records.insert(view.key.to_string(), grants.len() + waiters);
        }
        let requested = &lock(&process.progress).locks;
        let is_unwanted =
            |key: &str| [MUTEX, LEADER].contains(&key) && !requested.contains_key(key);
        Some(records.iter().any(|(key, count)| *count > if is_unwanted(key) { 0 } else { 1 }))
    }

    /// Returns whether a service is that of a replica which the operator has yet to add again.
    fn is_removed(&self, service: Service) -> bool {
        let Service::InSync(name) = service else { return false };
        self.group().is_some_and(|group| group.replica(name).is_none())
    }

    /// Returns how long the removal of the primary may still block the addition of a replica. Its
    /// switchover skips a successor that has failed in the last 60 s.
    fn remaining_removal_delay(&self) -> Option<Duration> {
        let group = self.group()?;
        let change = self.read_ledger(|ledger| {
            ledger.with_table(|table| table.replica_migration(group.id)?.replica_change().cloned())
        })??;
        if change.removed()? != group.serving()?.node {
            return None;
        }
        let now = LedgerTime::from_millis(self.read_ledger(Ledger::clock_ms)?);
        let failures = group.replicas.iter().filter_map(|replica| replica.failure);
        let age = failures.map(|failure| now - failure.at).min()?;
        Duration::from_secs(60).checked_sub(age)
    }

    /// Returns the documented rule by which the core's replicas cannot serve on their own. The
    /// rules are restated from the guide, so that a mistake in the ledger cannot excuse itself.
    fn excuse(&self, core: &[&str], is_writable: bool) -> Option<&'static str> {
        let (group, progress) = self.read_ledger(read_group)??;
        let (inside, outside): (Vec<_>, Vec<_>) =
            group.replicas.iter().partition(|replica| core.contains(&replica.node.as_str()));
        if outside.is_empty() {
            return None;
        }
        // A replica that is missing or still joining counts for nothing, and one change blocks the
        // next.
        if group.replicas.len() < self.replicas.len() || inside.iter().any(|r| r.is_joining) {
            return Some("excused: a membership change");
        }
        let has_floor = |replica: &GroupReplica| {
            progress
                .floor
                .is_none_or(|floor| lock(&self.machine(&replica.node).log).contains(floor))
        };
        if group.serving().is_some_and(|primary| core.contains(&primary.node.as_str()))
            || outside.iter().all(|replica| !replica.in_sync)
        {
            return None;
        }
        let mut witnesses = inside.into_iter().filter(|r| r.in_sync && r.is_proven()).peekable();
        if witnesses.peek().is_none() {
            return Some("excused: no proven in-sync replica");
        }
        if !witnesses.any(has_floor) {
            return Some("excused: behind the floor");
        }
        // A primary that some replicas reach is serving, so it is not replaced for the others.
        (group.serving().is_some() && is_writable)
            .then_some("excused: a link of the primary is cut")
    }
}
