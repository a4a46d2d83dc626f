//! [`TableFixture`]: a ledger that the replication table tests drive one operation at a time.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::{SessionId, Token};
use crate::ledger::replication::*;
use crate::ledger::{
    ComponentOp, ComponentOutcome, ComponentQuery, ComponentResult, Event, Ledger, LogEntry, LogId,
    Op, Outcome, Params, Query, QueryResult, Request, RequiredLock, Restore, Spec, Stamp,
};

/// TTL of sessions and leases. Nothing renews them.
pub(super) const TTL_MS: u32 = 60_000;
/// The default lag limit of an `async` group, plus the default lease TTL.
pub(super) const MAX_LOSS_MS: u64 = 7_000;
pub(super) const PROMOTION_TIMEOUT_MS: u64 = 14_000;

pub(super) fn exit_lock(process: u64) -> ExitLock {
    ExitLock { id: process, ..ExitLock::default() }
}

/// A ledger with a session for each node.
pub(super) struct TableFixture {
    pub(super) ledger: Ledger,
    ticks_ms: u64,
    /// The Unix time at which the leader's ticks began. `None` means that its clock is not set.
    pub(super) booted_ms: Option<u64>,
    pub(super) sessions: BTreeMap<String, SessionId>,
    pub(super) watches: crate::ledger::WatchRegistry,
    /// Holder and token of each group's lock, tracked from grant events.
    pub(super) primaries: BTreeMap<String, (SessionId, Token)>,
}

impl TableFixture {
    /// Creates a cluster with nodes `n1`, `n2`, ...
    pub(super) fn new(nodes: usize) -> TableFixture {
        let mut cluster = TableFixture {
            ledger: Ledger::new(Params::default()),
            ticks_ms: 1_000,
            booted_ms: None,
            sessions: BTreeMap::new(),
            watches: Default::default(),
            primaries: BTreeMap::new(),
        };
        for n in 1..=nodes {
            cluster.start(&format!("n{n}"));
        }
        cluster
    }

    pub(super) fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.ticks_ms };
        let unix_ms = self.booted_ms.map_or(0, |booted_ms| booted_ms + self.ticks_ms);
        let entry = LogEntry { unix_ms, stamp, ops: vec![Request { session, seq: 0, op }] };
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        self.ledger.apply(at, &entry, Some(&mut self.watches), &mut outcomes, &mut events);
        for event in events {
            if let Event::Granted { session, token, req, .. } = event {
                self.primaries.insert(format!("g{req}"), (session, token));
            }
        }
        outcomes[0]
    }

    /// Opens a session for a node and registers the node.
    pub(super) fn start(&mut self, name: &str) {
        self.open(name);
        self.join(name);
    }

    pub(super) fn open(&mut self, name: &str) {
        let secret = u128::from(self.ledger.applied().index) + 1;
        let op = Op::OpenSession { secret, name: name.into(), ttl_ms: TTL_MS };
        let Outcome::Session { id, .. } = self.apply(SessionId(0), op) else { panic!("{name}") };
        self.sessions.insert(name.into(), id);
    }

    /// Builds the registration data of a node. The session ID serves as the process ID, so each new
    /// session looks like a restarted process.
    pub(super) fn spec(&self, name: &str) -> NodeSpec {
        NodeSpec {
            hosts: vec![HostSpec {
                id: ReplicaId(self.sessions[name].0),
                address: format!("{name}:1"),
                persistence: Some(Persistence::Fsync),
                modes: ReplicationMode::ALL.to_vec(),
                priority: DEFAULT_PRIORITY,
                ..HostSpec::default()
            }],
            labels: BTreeMap::from([("zone".to_owned(), format!("z{name}"))]),
            weight: 1_000,
            max_groups: Some(1),
            callback_timeout: Duration::from_secs(10),
            session_ttl: Duration::from_millis(TTL_MS.into()),
            process: ProcessIdentity {
                id: self.sessions[name].0,
                exit_lock: Some(exit_lock(self.sessions[name].0)),
            },
            ..NodeSpec::default()
        }
    }

    /// Like [`TableFixture::spec`], with a change to the host.
    pub(super) fn spec_with(&self, name: &str, change: impl FnOnce(&mut HostSpec)) -> NodeSpec {
        let mut spec = self.spec(name);
        change(&mut spec.hosts[0]);
        spec
    }

    pub(super) fn join(&mut self, name: &str) {
        self.join_with(name, self.spec(name)).unwrap();
    }

    pub(super) fn join_with(
        &mut self,
        name: &str,
        spec: NodeSpec,
    ) -> Result<(), ReplicationRejection> {
        self.submit(name, ReplicationOp::Join { spec: Box::new(spec), exited: None })
    }

    pub(super) fn restart(&mut self, name: &str) {
        self.stop(name);
        self.start(name);
    }

    /// Advances the ledger clock.
    pub(super) fn advance(&mut self, mut ms: u64) {
        while ms > 0 {
            let step_ms = ms.min(1_000);
            (self.ticks_ms, ms) = (self.ticks_ms + step_ms, ms - step_ms);
            self.apply(SessionId(0), Op::Tick);
        }
    }

    /// Lets more time pass between two entries than the ledger clock counts.
    pub(super) fn pause_leader(&mut self) {
        self.ticks_ms += 60_000;
        self.apply(SessionId(0), Op::Tick);
    }

    /// Returns a copy of the fixture whose ledger was restored from a snapshot.
    pub(super) fn restored(&self) -> TableFixture {
        let mut restore = Restore::new();
        self.ledger.snapshot(&mut |part| restore.push(part)).unwrap();
        let (sessions, primaries) = (self.sessions.clone(), self.primaries.clone());
        TableFixture {
            watches: Default::default(),
            ledger: restore.finish().unwrap(),
            ticks_ms: self.ticks_ms,
            booted_ms: self.booted_ms,
            sessions,
            primaries,
        }
    }

    pub(super) fn submit(
        &mut self,
        by: &str,
        op: ReplicationOp,
    ) -> Result<(), ReplicationRejection> {
        match self.replication(by, op) {
            ReplicationOutcome::Rejected(reason) => Err(reason),
            _ => Ok(()),
        }
    }

    pub(super) fn stop(&mut self, name: &str) {
        let session = self.sessions[name];
        assert_eq!(self.apply(session, Op::CloseSession), Outcome::Closed);
        self.apply(SessionId(0), Op::Tick);
    }

    pub(super) fn replication(&mut self, by: &str, op: ReplicationOp) -> ReplicationOutcome {
        let session = self.sessions.get(by).copied().unwrap_or_default();
        match self.apply(session, Op::Component(ComponentOp::Replication(op))) {
            Outcome::Component(ComponentOutcome::Replication(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn execute(
        &mut self,
        command: ReplicationCommand,
    ) -> Result<u64, ReplicationRejection> {
        match self.replication("", ReplicationOp::Command { command, expected: None, force: false })
        {
            ReplicationOutcome::Done { .. } => Ok(0),
            ReplicationOutcome::Migrating { id } => Ok(id),
            ReplicationOutcome::Rejected(reason) => Err(reason),
        }
    }

    pub(super) fn force(
        &mut self,
        command: ReplicationCommand,
    ) -> Result<(), ReplicationRejection> {
        self.submit("", ReplicationOp::Command { command, expected: None, force: true })
    }

    /// Creates the group `g{number}`, which has no primary yet.
    pub(super) fn create(
        &mut self,
        number: u32,
        replicas: &[&str],
        spec: GroupSpec,
    ) -> Result<u64, ReplicationRejection> {
        let replicas = replicas.iter().map(|node| (*node).to_owned()).collect();
        self.execute(ReplicationCommand::create_group(GroupSpec {
            name: format!("g{number}"),
            replicas,
            ..spec
        }))
    }

    /// Creates the group `g{number}` without data, and promotes its first replica.
    pub(super) fn bootstrap(&mut self, number: u32, replicas: &[&str], spec: GroupSpec) {
        self.create(number, replicas, spec).unwrap();
        replicas.iter().for_each(|node| self.report(number, node, ReplicaPosition::Empty));
        self.promote(number);
    }

    /// Bootstraps a `sync` group.
    pub(super) fn group(&mut self, number: u32, replicas: &[&str]) {
        self.bootstrap(number, replicas, GroupSpec::default());
    }

    /// Defines the shards. `owners` is as in `tenure shard define`.
    pub(super) fn define(
        &mut self,
        number: u32,
        owners: &str,
    ) -> Result<u64, ReplicationRejection> {
        let owners = owners.split_whitespace().map(|owner| owner.parse().unwrap()).collect();
        self.execute(ReplicationCommand::DefineShards { number, owners })
    }

    /// Reports a replica's position. During an election, the report also states that the replica
    /// has detached.
    pub(super) fn report(&mut self, group: u32, node: &str, position: ReplicaPosition) {
        let row = self.row(group);
        let detached_in = (row.phase == GroupPhase::Electing).then_some(row.round);
        self.send(
            node,
            PositionReport { detached_in, ..PositionReport::new(GroupId(group), position) },
        );
    }

    pub(super) fn send(&mut self, node: &str, report: PositionReport) {
        let (process, seq) =
            (self.table().nodes[node].spec.process.id, self.ledger.applied().index);
        let report = PositionReport { replica_id: ReplicaId(process), ..report };
        let op = ReplicationOp::Report { process, seq, seen_rev: 0, reports: vec![report] };
        self.submit(node, op).unwrap();
    }

    pub(super) fn open_election(&mut self, group: u32) -> Result<(), ReplicationRejection> {
        self.submit(
            "",
            ReplicationOp::OpenElection {
                group: GroupId(group),
                round: self.row(group).round,
                is_ledger_slow: false,
            },
        )
    }

    /// Returns the winner of the group's election; empty if there is none.
    pub(super) fn elected(&self, group: u32) -> String {
        match self.row(group).phase {
            GroupPhase::Elected(elect) => elect.node,
            _ => String::new(),
        }
    }

    /// Acquires the group's lease for the election's winner, and records the winner's promotion.
    pub(super) fn promote(&mut self, group: u32) {
        let node = self.elected(group);
        if self.primary(group) != node {
            self.campaign(group, &node);
        }
        self.propose(group, PrimaryOp::Promoted { lease_ttl: self.row(group).settings.lease_ttl })
            .unwrap();
    }

    /// Holds an election in which all running replicas are at the same position, and promotes the
    /// winner if there is one.
    pub(super) fn fail_over(&mut self, group: u32) {
        self.open_election(group).unwrap();
        let row = self.row(group);
        let position = ReplicaPosition::At(LogPosition {
            epoch: row.epoch().unwrap_or_default().0,
            offset: 0,
        });
        for replica in row.replicas.iter().filter(|replica| replica.session.is_some()) {
            self.report(group, &replica.node, position);
        }
        if !self.elected(group).is_empty() {
            self.promote(group);
        }
    }

    pub(super) fn row(&self, group: u32) -> GroupRow {
        self.table().groups.remove(&GroupId(group)).unwrap()
    }

    pub(super) fn progress(&self, group: u32) -> GroupProgress {
        match self.query(ReplicationQuery::Progress(vec![GroupId(group)])) {
            ReplicationQueryResult::Progress(mut page) => page.groups.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// Requests a group's lock for `node`. The request waits in the queue if it is not granted at
    /// once.
    pub(super) fn campaign(&mut self, group: u32, node: &str) -> Outcome {
        let key = group_lock_key(&format!("g{group}")).unwrap();
        let (spec, req) = (Spec { ttl_ms: TTL_MS, ..Spec::default() }, u64::from(group));
        let session = self.sessions[node];
        let outcome = self.apply(session, Op::Acquire { key, spec, wait_ms: Some(u64::MAX), req });
        if let Outcome::Granted { token, .. } = outcome {
            self.primaries.insert(format!("g{group}"), (session, token));
        }
        outcome
    }

    pub(super) fn primary(&self, group: u32) -> &str {
        let key = group_lock_key(&format!("g{group}")).unwrap();
        let holder = self.ledger.lock(&key).and_then(|lock| lock.holders.into_iter().next());
        let session = holder.map(|holder| holder.session);
        self.sessions.iter().find(|(_, id)| Some(**id) == session).map_or("", |(name, _)| name)
    }

    /// Proposes `step` as the group's current primary.
    pub(super) fn propose(
        &mut self,
        group: u32,
        step: PrimaryOp,
    ) -> Result<(), ReplicationRejection> {
        let (primary, token) =
            (self.primary(group).to_owned(), self.primaries[&format!("g{group}")].1);
        self.propose_as(&primary, group, token, step)
    }

    /// Admits the replica on `node` to the group's in-sync set.
    pub(super) fn admit(&mut self, group: u32, node: &str) -> Result<(), ReplicationRejection> {
        self.propose(group, PrimaryOp::Admit { node: node.into(), rev: self.row(group).rev })
    }

    pub(super) fn propose_as(
        &mut self,
        node: &str,
        group: u32,
        token: Token,
        step: PrimaryOp,
    ) -> Result<(), ReplicationRejection> {
        let lock = RequiredLock { key: group_lock_key(&format!("g{group}")).unwrap(), token };
        self.submit(node, ReplicationOp::Primary { lock, step })
    }

    pub(super) fn query(&self, query: ReplicationQuery) -> ReplicationQueryResult {
        let query = Query::Component(ComponentQuery::Replication(query));
        match self.ledger.query(&query) {
            QueryResult::Component(ComponentResult::Replication(result)) => result,
            other => panic!("{other:?}"),
        }
    }

    /// Reads the whole table page by page.
    pub(super) fn table(&self) -> ReplicationTable {
        let (mut table, mut after) = (ReplicationTable::default(), None);
        loop {
            let ReplicationQueryResult::Rows(page) = self.query(ReplicationQuery::Page(after))
            else {
                panic!("no page")
            };
            page.rows.into_iter().for_each(|row| table.put(row));
            table.rev = page.rev;
            after = page.next;
            if after.is_none() {
                return table;
            }
        }
    }
}
