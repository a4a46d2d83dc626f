//! Routing table tests, run through the ledger.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeMap;

use super::*;
use crate::base::{Rng, SeededRng, SessionId, Token};
use crate::ledger::{
    ComponentOp, ComponentOutcome, ComponentQuery, ComponentResult, Event, Ledger, LogEntry, LogId,
    Op, Outcome, Params, Query, QueryResult, Request, RequiredLock, Spec, Stamp,
};

/// A ledger with a session for each node.
struct RoutesFixture {
    ledger: Ledger,
    ticks_ms: u64,
    sessions: BTreeMap<String, SessionId>,
    /// Holder and token of each group's lock, tracked from grant events.
    primaries: BTreeMap<String, (SessionId, Token)>,
}

impl RoutesFixture {
    /// Creates a cluster with nodes `n1`, `n2`, ... and 16 shards.
    fn new(nodes: usize) -> RoutesFixture {
        let mut cluster = RoutesFixture {
            ledger: Ledger::new(Params::default()),
            ticks_ms: 1_000,
            sessions: BTreeMap::new(),
            primaries: BTreeMap::new(),
        };
        for n in 1..=nodes {
            cluster.start(&format!("n{n}"));
        }
        cluster.execute(RouteCommand::DefineShards(16)).unwrap();
        cluster
    }

    fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.ticks_ms };
        let entry = LogEntry { stamp, ops: vec![Request { session, seq: 0, op }] };
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        self.ledger.apply(at, &entry, &mut outcomes, &mut events);
        for event in events {
            if let Event::Granted { session, token, req, .. } = event {
                self.primaries.insert(format!("g{req}"), (session, token));
            }
        }
        outcomes[0]
    }

    /// Opens a session for a node and registers the node.
    fn start(&mut self, name: &str) {
        self.open(name);
        self.join(name);
    }

    fn open(&mut self, name: &str) {
        let secret = u128::from(self.ledger.applied().index) + 1;
        let op = Op::OpenSession { secret, name: name.into(), ttl_ms: 5_000 };
        let Outcome::Session { id, .. } = self.apply(SessionId(0), op) else { panic!("{name}") };
        self.sessions.insert(name.into(), id);
    }

    /// Registers a node that has seen the current table.
    fn join(&mut self, name: &str) {
        self.join_with(name, RetainedData::AllExcept(vec![]));
    }

    /// Like [`RoutesFixture::join`], for a node whose disk holds `data`.
    fn join_with(&mut self, name: &str, data: RetainedData) {
        let labels = BTreeMap::from([("zone".to_owned(), format!("z{name}"))]);
        let join = RouteOp::Join {
            address: format!("{name}:1"),
            labels,
            weight: 1_000,
            max_groups: 1,
            process: self.sessions[name].0,
            seen_rev: u64::MAX,
            data,
        };
        assert!(matches!(self.routes(name, join), RouteOutcome::Done { .. }));
    }

    fn stop(&mut self, name: &str) {
        let session = self.sessions[name];
        assert_eq!(self.apply(session, Op::CloseSession), Outcome::Closed);
    }

    fn routes(&mut self, by: &str, op: RouteOp) -> RouteOutcome {
        let session = self.sessions.get(by).copied().unwrap_or_default();
        match self.apply(session, Op::Component(ComponentOp::Routes(op))) {
            Outcome::Component(ComponentOutcome::Routes(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn execute(&mut self, command: RouteCommand) -> Result<u64, RouteRejection> {
        match self.routes("", RouteOp::Command { command, expected: None }) {
            RouteOutcome::Done { .. } => Ok(0),
            RouteOutcome::Migrating { id } => Ok(id),
            RouteOutcome::Rejected(reason) => Err(reason),
        }
    }

    /// Creates the group `g{number}` with the shards `first..=last`.
    fn group(&mut self, number: u32, replicas: &[&str], first: u32, last: u32) {
        let command = GroupSpec {
            name: format!("g{number}"),
            replicas: replicas.iter().map(|m| (*m).to_owned()).collect(),
            durable: true,
            ranges: vec![ShardRange { first, last }],
            ..GroupSpec::default()
        };
        self.execute(RouteCommand::CreateGroup(command)).unwrap();
    }

    /// Requests a group's lock, and queues if it is not granted.
    fn campaign(&mut self, group: u32, node: &str) -> Outcome {
        let key = group_lock_key(&format!("g{group}")).unwrap();
        let (spec, req) = (Spec { ttl_ms: 2_000, ..Spec::default() }, u64::from(group));
        let session = self.sessions[node];
        let outcome = self.apply(session, Op::Acquire { key, spec, wait_ms: Some(u64::MAX), req });
        if let Outcome::Granted { token, .. } = outcome {
            self.primaries.insert(format!("g{group}"), (session, token));
        }
        outcome
    }

    fn primary(&self, group: u32) -> &str {
        let key = group_lock_key(&format!("g{group}")).unwrap();
        let holder = self.ledger.lock(&key).and_then(|lock| lock.holders.into_iter().next());
        let session = holder.map(|holder| holder.session);
        self.sessions.iter().find(|(_, id)| Some(**id) == session).map_or("", |(name, _)| name)
    }

    /// Proposes `step` as the group's current primary.
    fn propose(&mut self, group: u32, step: PrimaryOp) -> Result<(), RouteRejection> {
        let (primary, token) =
            (self.primary(group).to_owned(), self.primaries[&format!("g{group}")].1);
        self.propose_as(&primary, group, token, step)
    }

    /// Admits a learner to the in-sync set.
    fn admit(&mut self, group: u32, node: &str) -> Result<(), RouteRejection> {
        let (session, rev) = (self.sessions[node], self.table().groups[&group].rev);
        self.propose(group, PrimaryOp::Admit { node: node.into(), session, rev })
    }

    fn propose_as(
        &mut self,
        node: &str,
        group: u32,
        token: Token,
        step: PrimaryOp,
    ) -> Result<(), RouteRejection> {
        let lock = RequiredLock { key: group_lock_key(&format!("g{group}")).unwrap(), token };
        match self.routes(node, RouteOp::Primary { lock, step }) {
            RouteOutcome::Rejected(reason) => Err(reason),
            _ => Ok(()),
        }
    }

    fn query(&self, query: RouteQuery) -> RouteQueryResult {
        let query = Query::Component(ComponentQuery::Routes(query));
        match self.ledger.query(&query) {
            QueryResult::Component(ComponentResult::Routes(result)) => result,
            other => panic!("{other:?}"),
        }
    }

    /// Reads the whole table page by page.
    fn table(&self) -> RouteTable {
        let (mut table, mut after) = (RouteTable::default(), None);
        loop {
            let RouteQueryResult::Rows(page) = self.query(RouteQuery::Page(after)) else {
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

fn range(first: u32, last: u32) -> Vec<ShardRange> {
    vec![ShardRange { first, last }]
}

fn migrate(to: &str, first: u32, last: u32) -> RouteCommand {
    RouteCommand::Migrate { ranges: range(first, last), to: to.into(), budget_ms: 200 }
}

/// Creates two groups of two replicas each, with primaries n1 and n3.
fn two_groups() -> RoutesFixture {
    let mut c = RoutesFixture::new(5);
    c.group(1, &["n1", "n2"], 0, 7);
    c.group(2, &["n3", "n4"], 8, 15);
    for (group, node) in [(1, "n1"), (1, "n2"), (2, "n3"), (2, "n4")] {
        c.campaign(group, node);
    }
    assert_eq!((c.primary(1), c.primary(2)), ("n1", "n3"));
    c
}

#[test]
fn primary_is_the_first_in_sync_replica() {
    let mut c = RoutesFixture::new(4);
    c.group(1, &["n1", "n2"], 0, 15);
    let replica = |node: &str| RouteCommand::ChangeReplica {
        group: "g1".into(),
        node: node.into(),
        replaces: String::new(),
    };
    c.execute(replica("n3")).unwrap();
    assert!(matches!(c.campaign(1, "n4"), Outcome::Queued { .. }), "a non-replica waits");
    assert!(matches!(c.campaign(1, "n3"), Outcome::Queued { .. }), "a learner waits");
    assert_eq!(c.primary(1), "");
    assert!(matches!(c.campaign(1, "n2"), Outcome::Granted { .. }));
    assert!(matches!(c.campaign(1, "n1"), Outcome::Queued { .. }));
    // Once admitted, the learner becomes primary when all other replicas have stopped.
    assert_eq!(c.admit(1, "n3"), Err(RouteRejection::NoReplica), "n3 has not seen its assignment");
    c.join("n3");
    let (session, rev) = (c.sessions["n3"], c.table().groups[&1].rev);
    c.admit(1, "n3").unwrap();
    c.propose(1, PrimaryOp::Exclude { node: "n3".into() }).unwrap();
    let late = PrimaryOp::Admit { node: "n3".into(), session, rev };
    assert_eq!(c.propose(1, late), Err(RouteRejection::Stale), "it was excluded since");
    c.admit(1, "n3").unwrap();
    c.stop("n2");
    assert_eq!(c.primary(1), "n1", "the most preferred replica");
    c.stop("n1");
    assert_eq!(c.primary(1), "n3");
}

#[test]
fn waiting_replica_becomes_primary_once_eligible() {
    let mut c = RoutesFixture::new(2);
    c.group(1, &["n1", "n2"], 0, 15);
    c.campaign(1, "n1");
    c.campaign(1, "n2");
    c.propose(1, PrimaryOp::Exclude { node: "n2".into() }).unwrap();
    c.stop("n1");
    assert_eq!(c.primary(1), "", "n2 lacks writes");
    let accept = RouteCommand::AcceptLoss { group: "g1".into(), node: "n2".into() };
    c.execute(accept).unwrap();
    assert_eq!(c.primary(1), "n2");
}

#[test]
fn cutover_requires_both_current_primaries() {
    let mut c = two_groups();
    let id = c.execute(migrate("g2", 0, 3)).unwrap();
    assert_eq!(c.execute(migrate("g2", 0, 3)), Ok(id), "a retry");
    assert_eq!(c.execute(migrate("g2", 3, 4)), Err(RouteRejection::Busy { id }));
    assert_eq!(c.execute(migrate("g2", 7, 8)), Err(RouteRejection::SeveralGroups));
    let epoch = c.primaries["g2"].1;
    let cutover = |attempt, target_epoch| PrimaryOp::Cutover {
        id,
        attempt,
        target_epoch,
        position: 9,
        pause_us: 5,
    };
    assert_eq!(c.propose(1, cutover(0, epoch)), Err(RouteRejection::Stale), "not fenced");
    c.propose(1, PrimaryOp::Fence { id, attempt: 0 }).unwrap();
    c.propose(1, PrimaryOp::Unfence { id, attempt: 0, note: String::new() }).unwrap();
    assert_eq!(c.propose(1, cutover(0, epoch)), Err(RouteRejection::Stale), "reopened");
    c.propose(1, PrimaryOp::Fence { id, attempt: 1 }).unwrap();
    let old_epoch = c.primaries["g1"].1;
    c.stop("n1");
    assert_eq!(c.primary(1), "n2");
    assert_eq!(
        c.propose_as("n2", 1, old_epoch, cutover(1, epoch)),
        Err(RouteRejection::NotPrimary { current: c.primaries["g1"].1 }),
        "the epoch of a former primary"
    );
    assert_eq!(
        c.table().migrations[&id].step,
        MigrationStep::Fence,
        "the successor keeps the fence"
    );
    c.stop("n3");
    assert_eq!(
        c.propose(1, cutover(1, epoch)),
        Err(RouteRejection::NotPrimary { current: c.primaries["g2"].1 }),
        "the former target primary confirmed the copy"
    );
    let epoch = c.primaries["g2"].1;
    c.propose(1, cutover(1, epoch)).unwrap();
    c.propose(1, cutover(1, epoch)).unwrap();
    assert_eq!(
        c.table().ranges_of(2),
        [ShardRange { first: 0, last: 3 }, ShardRange { first: 8, last: 15 }]
    );
    assert_eq!(c.execute(RouteCommand::Abort(id)), Err(RouteRejection::PastCutover));
    // The shards can migrate back before the source has deleted its copy.
    let back = c.execute(migrate("g1", 0, 3)).unwrap();
    c.propose(1, PrimaryOp::CleanupDone(id)).unwrap();
    c.propose(1, cutover(1, epoch)).unwrap();
    c.execute(RouteCommand::Abort(back)).unwrap();
    let table = c.table();
    assert!(table.migrations.is_empty());
    assert_eq!(table.history.iter().map(|ended| ended.row.id).collect::<Vec<_>>(), [id, back]);
}

#[test]
fn rebalance_requires_the_balancer_lock() {
    let mut c = two_groups();
    let (key, spec) = (Key::new(BALANCER_KEY).unwrap(), Spec { ttl_ms: 2_000, ..Spec::default() });
    let session = c.sessions["n1"];
    let acquire = Op::Acquire { key: key.clone(), spec, wait_ms: None, req: 9 };
    let Outcome::Granted { token, .. } = c.apply(session, acquire) else { panic!("held") };
    let rebalance = |command| {
        let lock = RequiredLock { key: key.clone(), token };
        RouteOp::Rebalance { lock, command, expected: u64::MAX }
    };
    let rejected = RouteOutcome::Rejected(RouteRejection::NotPrimary { current: token });
    assert_eq!(c.routes("n2", rebalance(migrate("g2", 0, 3))), rejected);
    assert!(matches!(
        c.routes("n1", rebalance(migrate("g2", 0, 3))),
        RouteOutcome::Migrating { .. }
    ));
    let check = <Routes as crate::ledger::component::Component>::check;
    assert!(check(&rebalance(migrate("g2", 0, 3))).is_ok());
    assert!(check(&rebalance(RouteCommand::Decommission(vec!["n1".into()]))).is_err());
}

#[test]
fn aborted_replica_change_is_rolled_back() {
    let mut c = two_groups();
    let before = c.table().groups[&1].clone();
    let replace = || RouteCommand::ChangeReplica {
        group: "g1".into(),
        node: "n5".into(),
        replaces: "n1".into(),
    };
    let id = c.execute(replace()).unwrap();
    assert_eq!(c.table().groups[&1].replicas.len(), 3);
    c.execute(RouteCommand::Abort(id)).unwrap();
    assert_eq!(c.table().groups[&1].replicas, before.replicas);
    // After admission, an abort requires the primary to remove the new replica.
    let id = c.execute(replace()).unwrap();
    c.join("n5");
    c.admit(1, "n5").unwrap();
    assert_eq!(
        c.propose(1, PrimaryOp::RemoveReplica(id)),
        Err(RouteRejection::IsPrimary),
        "n1 is primary"
    );
    c.execute(RouteCommand::Abort(id)).unwrap();
    c.propose(1, PrimaryOp::RemoveReplica(id)).unwrap();
    assert_eq!(c.table().groups[&1].replicas, before.replicas);
    assert!(c.table().migrations.is_empty());
}

// F61.
#[test]
fn decommission_is_rejected_if_too_few_nodes_remain() {
    let mut c = two_groups();
    let decommission = |names: &[&str]| {
        RouteCommand::Decommission(names.iter().map(|n| (*n).to_owned()).collect())
    };
    assert_eq!(
        c.execute(decommission(&["n2", "n4"])),
        Err(RouteRejection::TooFewNodes { group: 2, count: 1 }),
        "n5 can take only one group"
    );
    assert_eq!(c.table().nodes["n2"].state, NodeState::Active, "the command had no effect");
    c.execute(decommission(&["n2"])).unwrap();
    assert_eq!(c.execute(decommission(&["n4"])), Err(RouteRejection::DecommissionInProgress));
    let replace = |replaces: &str| RouteCommand::ChangeReplica {
        group: "g1".into(),
        node: "n5".into(),
        replaces: replaces.into(),
    };
    let id = c.execute(replace("n2")).unwrap();
    c.join("n5");
    c.admit(1, "n5").unwrap();
    c.propose(1, PrimaryOp::RemoveReplica(id)).unwrap();
    assert_eq!(c.table().nodes["n2"].state, NodeState::Decommissioned);
    let (address, labels) = (String::new(), BTreeMap::new());
    let data = RetainedData::Nothing;
    let join =
        RouteOp::Join { address, labels, weight: 0, max_groups: 0, process: 0, seen_rev: 0, data };
    assert_eq!(c.routes("n2", join), RouteOutcome::Rejected(RouteRejection::Decommissioned));
    c.execute(RouteCommand::Restore("n2".into())).unwrap();
}

#[test]
fn restarted_replica_of_non_durable_group_is_a_learner() {
    let mut c = RoutesFixture::new(2);
    let command = GroupSpec {
        name: "g1".into(),
        replicas: vec!["n1".into(), "n2".into()],
        ..GroupSpec::default()
    };
    c.execute(RouteCommand::CreateGroup(command)).unwrap();
    c.stop("n2");
    assert_eq!(c.table().groups[&1].replicas[1].session, SessionId(0));
    c.start("n2");
    let in_sync: Vec<bool> = c.table().groups[&1].replicas.iter().map(|m| m.in_sync).collect();
    assert_eq!(in_sync, [true, false], "the group is not durable");
}

#[test]
fn replica_with_replaced_disk_is_a_learner() {
    let all = RetainedData::AllExcept(vec![]);
    for (data, is_kept) in [
        (all.clone(), true),
        (RetainedData::AllExcept(vec![2]), true),
        (RetainedData::AllExcept(vec![1]), false),
        (RetainedData::Nothing, false),
    ] {
        let mut c = two_groups();
        c.stop("n2");
        c.open("n2");
        c.join_with("n2", data);
        let is_in_sync = |c: &RoutesFixture| c.table().groups[&1].replica("n2").unwrap().in_sync;
        assert_eq!(is_in_sync(&c), is_kept);
        // A second `Join` from the same process does not change its in-sync status.
        c.join_with("n2", if is_kept { RetainedData::Nothing } else { all.clone() });
        assert_eq!(is_in_sync(&c), is_kept);
    }
}

#[test]
fn expired_node_is_removed_unless_it_has_replicas() {
    let mut c = two_groups();
    for _ in 0..5 {
        c.ticks_ms += 2_000;
        c.apply(SessionId(0), Op::Tick);
    }
    let nodes = c.table().nodes;
    assert_eq!(nodes["n1"].session, SessionId(0));
    assert!(!nodes.contains_key("n5"));
}

#[test]
fn largest_page_cursor_does_not_overflow() {
    let c = two_groups();
    for cursor in
        [PageCursor::Group(u32::MAX), PageCursor::Migration(u64::MAX), PageCursor::Shard(u32::MAX)]
    {
        let RouteQueryResult::Rows(page) = c.query(RouteQuery::Page(Some(cursor))) else {
            panic!()
        };
        assert!(!page.rows.iter().any(|row| matches!(row, RouteRow::Group(_))));
    }
}

/// Applies random operations, and checks that an incrementally updated copy always equals a full
/// read of the table.
#[test]
fn incremental_copy_matches_the_table() {
    let mut rng = SeededRng::new(5);
    let mut c = two_groups();
    let mut copy = c.table();
    for _ in 0..2_000 {
        let mut pick = |n: u64| rng.next_u64() % n;
        let (node, group) = (format!("n{}", pick(5) + 1), format!("g{}", pick(2) + 1));
        let (first, id) = (pick(16) as u32, pick(c.ledger.last_token().0 + 1));
        let last = (first + pick(3) as u32).min(15);
        let number = pick(2) as u32 + 1;
        let attempt = pick(3) as u32;
        match pick(12) {
            0 => _ = c.execute(migrate(&group, first, last)),
            1 => {
                _ = c.execute(RouteCommand::ChangeReplica {
                    group,
                    node,
                    replaces: format!("n{}", pick(5)),
                })
            }
            2 => _ = c.execute(RouteCommand::Abort(id)),
            3 => _ = c.execute(RouteCommand::Evacuate(node)),
            4 => _ = c.execute(RouteCommand::Restore(node)),
            5 => _ = c.execute(RouteCommand::Switchover { group, node }),
            6 => {
                c.stop(&node);
                c.start(&node);
                (1..3).for_each(|group| _ = c.campaign(group, &node));
            }
            _ if c.primary(number).is_empty() => {}
            7 => _ = c.admit(number, &node),
            8 => _ = c.propose(number, PrimaryOp::Exclude { node }),
            9 | 10 => {
                let migrations: Vec<Migration> = c.table().migrations.into_values().collect();
                for row in migrations.iter().filter(|row| row.group() == number) {
                    let target_epoch = c.primaries[&format!("g{}", 3 - number)].1;
                    let (id, position, pause_us) = (row.id, 0, 0);
                    let step = match row.step {
                        MigrationStep::Copy => PrimaryOp::Fence { id, attempt: row.attempt },
                        MigrationStep::Fence if attempt == 0 => {
                            PrimaryOp::Unfence { id, attempt: row.attempt, note: String::new() }
                        }
                        MigrationStep::Fence => PrimaryOp::Cutover {
                            id,
                            attempt: row.attempt,
                            target_epoch,
                            position,
                            pause_us,
                        },
                        MigrationStep::Cleanup => PrimaryOp::CleanupDone(id),
                        MigrationStep::CatchUp
                        | MigrationStep::Replace
                        | MigrationStep::Rollback => PrimaryOp::RemoveReplica(id),
                    };
                    _ = c.propose(number, step);
                }
            }
            _ => _ = c.propose(number, PrimaryOp::ClearSuccessor),
        }
        let table = c.table();
        match c.query(RouteQuery::Changes(copy.rev)) {
            RouteQueryResult::Rows(page) => {
                page.rows.into_iter().for_each(|row| copy.put(row));
                copy.rev = page.rev;
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(copy, table);
        for row in table.migrations.values() {
            assert_eq!(table.inconsistency(row), None);
        }
        for group in table.groups.values() {
            assert!(group.in_sync() >= group.min_in_sync as usize, "{group:?}");
        }
    }
    assert!(
        c.table().history.len() > 20,
        "too few migrations finished: {}",
        c.table().history.len()
    );
}

// I-24.
#[test]
fn recovered_table_is_frozen_until_confirmed() {
    let mut c = RoutesFixture::new(2);
    c.group(1, &["n1"], 0, 7);
    c.group(2, &["n2"], 8, 15);
    assert_eq!(c.execute(RouteCommand::Confirm), Err(RouteRejection::NotFrozen));
    // Set up a migration that has cut over, but whose source has not deleted its copy yet.
    [(1, "n1"), (2, "n2")].iter().for_each(|(group, node)| _ = c.campaign(*group, node));
    let id = c.execute(migrate("g2", 4, 5)).unwrap();
    let (target_epoch, attempt) = (c.primaries["g2"].1, 0);
    c.propose(1, PrimaryOp::Fence { id, attempt }).unwrap();
    c.propose(1, PrimaryOp::Cutover { id, attempt, target_epoch, position: 0, pause_us: 0 })
        .unwrap();
    ["n1", "n2"].iter().for_each(|node| c.stop(node));
    let before = c.table();
    c.ledger.recover(0, 1);
    assert!(c.table().rev > before.rev + (1 << 31), "all cached copies are invalidated");
    assert_eq!(c.query(RouteQuery::Changes(before.rev)), RouteQueryResult::Compacted);

    c.open("n1");
    let join = RouteOp::Join {
        address: String::new(),
        labels: BTreeMap::new(),
        weight: 1_000,
        max_groups: 0,
        process: 1,
        seen_rev: u64::MAX,
        data: RetainedData::AllExcept(vec![]),
    };
    assert_eq!(c.routes("n1", join), RouteOutcome::Rejected(RouteRejection::Frozen));
    let ranges = vec![ShardRange { first: 0, last: 3 }];
    let command = RouteCommand::Migrate { ranges: ranges.clone(), to: "g2".into(), budget_ms: 0 };
    assert_eq!(c.execute(command), Err(RouteRejection::Frozen));
    assert!(matches!(c.campaign(1, "n1"), Outcome::Queued { .. }), "no primary is elected");

    // The hosts report that these shards had already been migrated.
    c.execute(RouteCommand::Assign { ranges, to: "g2".into() }).unwrap();
    let ranges = vec![ShardRange { first: 4, last: 5 }];
    c.execute(RouteCommand::Assign { ranges, to: "g1".into() }).unwrap();
    assert!(c.table().migrations.is_empty(), "cleanup would delete the only copy");
    c.execute(RouteCommand::Confirm).unwrap();
    assert_eq!([0, 3, 4, 8].map(|shard| c.table().owner(shard)), [2, 2, 1, 2].map(Some));
    c.join("n1");
    assert_eq!(c.primary(1), "n1");
    let assign = RouteCommand::Assign { ranges: Vec::new(), to: "g2".into() };
    assert_eq!(c.execute(assign), Err(RouteRejection::NotFrozen));
}
