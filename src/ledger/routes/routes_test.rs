//! Routing table tests, run through the ledger.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeMap;

use super::*;
use crate::base::{Rng, SeededRng, SessionId, Token};
use crate::ledger::{
    ComponentOp, ComponentOutcome, ComponentQuery, ComponentResult, Event, GranterLock, Ledger,
    LogEntry, LogId, Op, Outcome, Params, Query, QueryResult, Request, Spec, Stamp,
};

/// A ledger with a session for each node.
struct Cluster {
    ledger: Ledger,
    ticks_ms: u64,
    sessions: BTreeMap<String, SessionId>,
    /// Holder and token of each group's lock, tracked from grant events.
    leaders: BTreeMap<String, (SessionId, Token)>,
}

impl Cluster {
    /// Creates a cluster with nodes `n1`, `n2`, ... and 16 shards.
    fn new(nodes: usize) -> Cluster {
        let mut cluster = Cluster {
            ledger: Ledger::new(Params::default()),
            ticks_ms: 1_000,
            sessions: BTreeMap::new(),
            leaders: BTreeMap::new(),
        };
        for n in 1..=nodes {
            cluster.start(&format!("n{n}"));
        }
        cluster.order(RouteOrder::Define(16)).unwrap();
        cluster
    }

    fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance: 1, ticks_ms: self.ticks_ms };
        let entry = LogEntry { stamp, ops: vec![Request { session, seq: 0, op }] };
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        self.ledger.apply(at, &entry, &mut outcomes, &mut events);
        for event in events {
            if let Event::Granted { session, token, req, .. } = event {
                self.leaders.insert(format!("g{req}"), (session, token));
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
        let nonce = u128::from(self.ledger.applied().index) + 1;
        let op = Op::OpenSession { nonce, name: name.into(), ttl_ms: 5_000 };
        let Outcome::Session { id, .. } = self.apply(SessionId(0), op) else { panic!("{name}") };
        self.sessions.insert(name.into(), id);
    }

    /// Registers a node that has seen the current table.
    fn join(&mut self, name: &str) {
        self.join_with(name, KeptData::AllBut(vec![]));
    }

    /// Like [`Cluster::join`], for a node whose disk holds `data`.
    fn join_with(&mut self, name: &str, data: KeptData) {
        let labels = BTreeMap::from([("zone".to_owned(), format!("z{name}"))]);
        let join = RouteOp::Join {
            address: format!("{name}:1"),
            labels,
            weight: 1_000,
            room: 1,
            process: self.sessions[name].0,
            seen: u64::MAX,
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

    fn order(&mut self, order: RouteOrder) -> Result<u64, RouteObjection> {
        match self.routes("", RouteOp::Order { order, expected: None }) {
            RouteOutcome::Done { .. } => Ok(0),
            RouteOutcome::Moving { id } => Ok(id),
            RouteOutcome::Refused(why) => Err(why),
        }
    }

    /// Creates the group `g{number}` with the shards `first..=last`.
    fn group(&mut self, number: u32, members: &[&str], first: u32, last: u32) {
        let order = GroupOrder {
            name: format!("g{number}"),
            members: members.iter().map(|m| (*m).to_owned()).collect(),
            durable: true,
            runs: vec![ShardRun { first, last }],
            ..GroupOrder::default()
        };
        self.order(RouteOrder::Group(order)).unwrap();
    }

    /// Requests a group's lock, and queues if it is not granted.
    fn campaign(&mut self, group: u32, node: &str) -> Outcome {
        let key = office_of(&format!("g{group}")).unwrap();
        let (spec, req) = (Spec { ttl_ms: 2_000, ..Spec::default() }, u64::from(group));
        let session = self.sessions[node];
        let outcome = self.apply(session, Op::Acquire { key, spec, wait_ms: Some(u64::MAX), req });
        if let Outcome::Granted { token, .. } = outcome {
            self.leaders.insert(format!("g{group}"), (session, token));
        }
        outcome
    }

    fn leader(&self, group: u32) -> &str {
        let key = office_of(&format!("g{group}")).unwrap();
        let holder = self.ledger.lock(&key).and_then(|lock| lock.holders.into_iter().next());
        let session = holder.map(|holder| holder.session);
        self.sessions.iter().find(|(_, id)| Some(**id) == session).map_or("", |(name, _)| name)
    }

    /// Proposes `step` as the group's current primary.
    fn drive(&mut self, group: u32, step: DriveOp) -> Result<(), RouteObjection> {
        let (leader, term) = (self.leader(group).to_owned(), self.leaders[&format!("g{group}")].1);
        self.drive_as(&leader, group, term, step)
    }

    /// Admits a learner to the in-sync set.
    fn admit(&mut self, group: u32, node: &str) -> Result<(), RouteObjection> {
        let (session, rev) = (self.sessions[node], self.table().groups[&group].rev);
        self.drive(group, DriveOp::Admit { node: node.into(), session, rev })
    }

    fn drive_as(
        &mut self,
        node: &str,
        group: u32,
        term: Token,
        step: DriveOp,
    ) -> Result<(), RouteObjection> {
        let office = GranterLock { key: office_of(&format!("g{group}")).unwrap(), term };
        match self.routes(node, RouteOp::Drive { office, step }) {
            RouteOutcome::Refused(why) => Err(why),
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

fn run(first: u32, last: u32) -> Vec<ShardRun> {
    vec![ShardRun { first, last }]
}

fn moved(to: &str, first: u32, last: u32) -> RouteOrder {
    RouteOrder::Move { runs: run(first, last), to: to.into(), budget_ms: 200 }
}

/// Creates two groups of two replicas each, with primaries n1 and n3.
fn two_groups() -> Cluster {
    let mut c = Cluster::new(5);
    c.group(1, &["n1", "n2"], 0, 7);
    c.group(2, &["n3", "n4"], 8, 15);
    for (group, node) in [(1, "n1"), (1, "n2"), (2, "n3"), (2, "n4")] {
        c.campaign(group, node);
    }
    assert_eq!((c.leader(1), c.leader(2)), ("n1", "n3"));
    c
}

#[test]
fn only_members_in_sync_lead_and_the_preferred_one_first() {
    let mut c = Cluster::new(4);
    c.group(1, &["n1", "n2"], 0, 15);
    let member = |node: &str| RouteOrder::Member {
        group: "g1".into(),
        node: node.into(),
        replaces: String::new(),
    };
    c.order(member("n3")).unwrap();
    assert!(matches!(c.campaign(1, "n4"), Outcome::Queued { .. }), "a non-replica waits");
    assert!(matches!(c.campaign(1, "n3"), Outcome::Queued { .. }), "a learner waits");
    assert_eq!(c.leader(1), "");
    assert!(matches!(c.campaign(1, "n2"), Outcome::Granted { .. }));
    assert!(matches!(c.campaign(1, "n1"), Outcome::Queued { .. }));
    // Once admitted, the learner becomes primary when all other replicas have stopped.
    assert_eq!(c.admit(1, "n3"), Err(RouteObjection::NoMember), "n3 has not seen its assignment");
    c.join("n3");
    let (session, rev) = (c.sessions["n3"], c.table().groups[&1].rev);
    c.admit(1, "n3").unwrap();
    c.drive(1, DriveOp::Exclude { node: "n3".into() }).unwrap();
    let late = DriveOp::Admit { node: "n3".into(), session, rev };
    assert_eq!(c.drive(1, late), Err(RouteObjection::Stale), "it was excluded since");
    c.admit(1, "n3").unwrap();
    c.stop("n2");
    assert_eq!(c.leader(1), "n1", "the most preferred replica");
    c.stop("n1");
    assert_eq!(c.leader(1), "n3");
}

#[test]
fn a_waiting_member_leads_as_soon_as_it_may() {
    let mut c = Cluster::new(2);
    c.group(1, &["n1", "n2"], 0, 15);
    c.campaign(1, "n1");
    c.campaign(1, "n2");
    c.drive(1, DriveOp::Exclude { node: "n2".into() }).unwrap();
    c.stop("n1");
    assert_eq!(c.leader(1), "", "n2 lacks writes");
    let accept = RouteOrder::AcceptLoss { group: "g1".into(), node: "n2".into() };
    c.order(accept).unwrap();
    assert_eq!(c.leader(1), "n2");
}

#[test]
fn shards_move_by_the_word_of_both_leaders() {
    let mut c = two_groups();
    let id = c.order(moved("g2", 0, 3)).unwrap();
    assert_eq!(c.order(moved("g2", 0, 3)), Ok(id), "a retry");
    assert_eq!(c.order(moved("g2", 3, 4)), Err(RouteObjection::Busy { id }));
    assert_eq!(c.order(moved("g2", 7, 8)), Err(RouteObjection::SeveralGroups));
    let epoch = c.leaders["g2"].1;
    let cut = |attempt, target_epoch| DriveOp::Cut {
        id,
        attempt,
        target_epoch,
        position: 9,
        pause_us: 5,
    };
    assert_eq!(c.drive(1, cut(0, epoch)), Err(RouteObjection::Stale), "not fenced");
    c.drive(1, DriveOp::Fence { id, attempt: 0 }).unwrap();
    c.drive(1, DriveOp::Unfence { id, attempt: 0, note: String::new() }).unwrap();
    assert_eq!(c.drive(1, cut(0, epoch)), Err(RouteObjection::Stale), "reopened");
    c.drive(1, DriveOp::Fence { id, attempt: 1 }).unwrap();
    let former = c.leaders["g1"].1;
    c.stop("n1");
    assert_eq!(c.leader(1), "n2");
    assert_eq!(
        c.drive_as("n2", 1, former, cut(1, epoch)),
        Err(RouteObjection::NotLeader { current: c.leaders["g1"].1 }),
        "the epoch of a former primary"
    );
    assert_eq!(c.table().moves[&id].step, MoveStep::Fence, "the successor keeps the fence");
    c.stop("n3");
    assert_eq!(
        c.drive(1, cut(1, epoch)),
        Err(RouteObjection::NotLeader { current: c.leaders["g2"].1 }),
        "the former target primary confirmed the copy"
    );
    let epoch = c.leaders["g2"].1;
    c.drive(1, cut(1, epoch)).unwrap();
    c.drive(1, cut(1, epoch)).unwrap();
    assert_eq!(
        c.table().runs_of(2),
        [ShardRun { first: 0, last: 3 }, ShardRun { first: 8, last: 15 }]
    );
    assert_eq!(c.order(RouteOrder::Abort(id)), Err(RouteObjection::PastCut));
    // The shards can migrate back before the source has deleted its copy.
    let back = c.order(moved("g1", 0, 3)).unwrap();
    c.drive(1, DriveOp::Cleaned(id)).unwrap();
    c.drive(1, cut(1, epoch)).unwrap();
    c.order(RouteOrder::Abort(back)).unwrap();
    let table = c.table();
    assert!(table.moves.is_empty());
    assert_eq!(table.history.iter().map(|ended| ended.row.id).collect::<Vec<_>>(), [id, back]);
}

#[test]
fn only_the_rebalancer_orders_as_such() {
    let mut c = two_groups();
    let (key, spec) = (Key::new(BALANCER).unwrap(), Spec { ttl_ms: 2_000, ..Spec::default() });
    let session = c.sessions["n1"];
    let acquire = Op::Acquire { key: key.clone(), spec, wait_ms: None, req: 9 };
    let Outcome::Granted { token: term, .. } = c.apply(session, acquire) else { panic!("held") };
    let rebalance = |order| {
        let office = GranterLock { key: key.clone(), term };
        RouteOp::Rebalance { office, order, expected: u64::MAX }
    };
    let refused = RouteOutcome::Refused(RouteObjection::NotLeader { current: term });
    assert_eq!(c.routes("n2", rebalance(moved("g2", 0, 3))), refused);
    assert!(matches!(c.routes("n1", rebalance(moved("g2", 0, 3))), RouteOutcome::Moving { .. }));
    let check = <Routes as crate::ledger::component::Component>::check;
    assert!(check(&rebalance(moved("g2", 0, 3))).is_ok());
    assert!(check(&rebalance(RouteOrder::Leave(vec!["n1".into()]))).is_err());
}

#[test]
fn an_aborted_member_leaves_no_trace() {
    let mut c = two_groups();
    let before = c.table().groups[&1].clone();
    let replace =
        || RouteOrder::Member { group: "g1".into(), node: "n5".into(), replaces: "n1".into() };
    let id = c.order(replace()).unwrap();
    assert_eq!(c.table().groups[&1].members.len(), 3);
    c.order(RouteOrder::Abort(id)).unwrap();
    assert_eq!(c.table().groups[&1].members, before.members);
    // After admission, an abort requires the primary to remove the new replica.
    let id = c.order(replace()).unwrap();
    c.join("n5");
    c.admit(1, "n5").unwrap();
    assert_eq!(c.drive(1, DriveOp::Remove(id)), Err(RouteObjection::Leads), "n1 is primary");
    c.order(RouteOrder::Abort(id)).unwrap();
    c.drive(1, DriveOp::Remove(id)).unwrap();
    assert_eq!(c.table().groups[&1].members, before.members);
    assert!(c.table().moves.is_empty());
}

// F61.
#[test]
fn nodes_leave_together_or_are_refused_by_group() {
    let mut c = two_groups();
    let leave = |names: &[&str]| RouteOrder::Leave(names.iter().map(|n| (*n).to_owned()).collect());
    assert_eq!(
        c.order(leave(&["n2", "n4"])),
        Err(RouteObjection::TooFewNodes { group: 2, count: 1 }),
        "n5 can take only one group"
    );
    assert_eq!(c.table().nodes["n2"].state, NodeState::Active, "the command had no effect");
    c.order(leave(&["n2"])).unwrap();
    assert_eq!(c.order(leave(&["n4"])), Err(RouteObjection::OthersLeave));
    let replace = |replaces: &str| RouteOrder::Member {
        group: "g1".into(),
        node: "n5".into(),
        replaces: replaces.into(),
    };
    let id = c.order(replace("n2")).unwrap();
    c.join("n5");
    c.admit(1, "n5").unwrap();
    c.drive(1, DriveOp::Remove(id)).unwrap();
    assert_eq!(c.table().nodes["n2"].state, NodeState::Gone);
    let (address, labels) = (String::new(), BTreeMap::new());
    let data = KeptData::Nothing;
    let join = RouteOp::Join { address, labels, weight: 0, room: 0, process: 0, seen: 0, data };
    assert_eq!(c.routes("n2", join), RouteOutcome::Refused(RouteObjection::NodeGone));
    c.order(RouteOrder::Undrain("n2".into())).unwrap();
}

#[test]
fn what_a_session_confirmed_may_end_with_it() {
    let mut c = Cluster::new(2);
    let order = GroupOrder {
        name: "g1".into(),
        members: vec!["n1".into(), "n2".into()],
        ..GroupOrder::default()
    };
    c.order(RouteOrder::Group(order)).unwrap();
    c.stop("n2");
    assert_eq!(c.table().groups[&1].members[1].session, SessionId(0));
    c.start("n2");
    let in_sync: Vec<bool> = c.table().groups[&1].members.iter().map(|m| m.in_sync).collect();
    assert_eq!(in_sync, [true, false], "the group is not durable");
}

#[test]
fn a_member_whose_disk_was_replaced_is_a_learner() {
    let all = KeptData::AllBut(vec![]);
    for (data, is_kept) in [
        (all.clone(), true),
        (KeptData::AllBut(vec![2]), true),
        (KeptData::AllBut(vec![1]), false),
        (KeptData::Nothing, false),
    ] {
        let mut c = two_groups();
        c.stop("n2");
        c.open("n2");
        c.join_with("n2", data);
        let is_in_sync = |c: &Cluster| c.table().groups[&1].member("n2").unwrap().in_sync;
        assert_eq!(is_in_sync(&c), is_kept);
        // A second `Join` from the same process does not change its in-sync status.
        c.join_with("n2", if is_kept { KeptData::Nothing } else { all.clone() });
        assert_eq!(is_in_sync(&c), is_kept);
    }
}

#[test]
fn expired_node_keeps_its_row_only_while_it_is_a_group_member() {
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
fn page_after_the_largest_mark_does_not_overflow() {
    let c = two_groups();
    for mark in [PageMark::Group(u32::MAX), PageMark::Move(u64::MAX), PageMark::Shard(u32::MAX)] {
        let RouteQueryResult::Rows(page) = c.query(RouteQuery::Page(Some(mark))) else { panic!() };
        assert!(!page.rows.iter().any(|row| matches!(row, RouteRow::Group(_))));
    }
}

/// Applies random operations, and checks that an incrementally updated copy always equals a full
/// read of the table.
#[test]
fn copies_follow_the_table() {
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
            0 => _ = c.order(moved(&group, first, last)),
            1 => _ = c.order(RouteOrder::Member { group, node, replaces: format!("n{}", pick(5)) }),
            2 => _ = c.order(RouteOrder::Abort(id)),
            3 => _ = c.order(RouteOrder::Drain(node)),
            4 => _ = c.order(RouteOrder::Undrain(node)),
            5 => _ = c.order(RouteOrder::Lead { group, node }),
            6 => {
                c.stop(&node);
                c.start(&node);
                (1..3).for_each(|group| _ = c.campaign(group, &node));
            }
            _ if c.leader(number).is_empty() => {}
            7 => _ = c.admit(number, &node),
            8 => _ = c.drive(number, DriveOp::Exclude { node }),
            9 | 10 => {
                let moves: Vec<MoveRow> = c.table().moves.into_values().collect();
                for row in moves.iter().filter(|row| row.group() == number) {
                    let target_epoch = c.leaders[&format!("g{}", 3 - number)].1;
                    let (id, position, pause_us) = (row.id, 0, 0);
                    let step = match row.step {
                        MoveStep::Copy => DriveOp::Fence { id, attempt: row.attempt },
                        MoveStep::Fence if attempt == 0 => {
                            DriveOp::Unfence { id, attempt: row.attempt, note: String::new() }
                        }
                        MoveStep::Fence => DriveOp::Cut {
                            id,
                            attempt: row.attempt,
                            target_epoch,
                            position,
                            pause_us,
                        },
                        MoveStep::Clean => DriveOp::Cleaned(id),
                        MoveStep::Learn | MoveStep::Replace | MoveStep::Undo => DriveOp::Remove(id),
                    };
                    _ = c.drive(number, step);
                }
            }
            _ => _ = c.drive(number, DriveOp::Led),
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
        for row in table.moves.values() {
            assert_eq!(table.fault(row), None);
        }
        for group in table.groups.values() {
            assert!(group.in_sync() >= group.min_in_sync as usize, "{group:?}");
        }
    }
    assert!(c.table().history.len() > 20, "too few migrations finished: {}", c.table().history.len());
}

// I-24.
#[test]
fn a_table_that_was_recovered_is_frozen_until_it_is_confirmed() {
    let mut c = Cluster::new(2);
    c.group(1, &["n1"], 0, 7);
    c.group(2, &["n2"], 8, 15);
    assert_eq!(c.order(RouteOrder::Confirm), Err(RouteObjection::NotFrozen));
    // Set up a migration that has cut over, but whose source has not deleted its copy yet.
    [(1, "n1"), (2, "n2")].iter().for_each(|(group, node)| _ = c.campaign(*group, node));
    let id = c.order(moved("g2", 4, 5)).unwrap();
    let (target_epoch, attempt) = (c.leaders["g2"].1, 0);
    c.drive(1, DriveOp::Fence { id, attempt }).unwrap();
    c.drive(1, DriveOp::Cut { id, attempt, target_epoch, position: 0, pause_us: 0 }).unwrap();
    ["n1", "n2"].iter().for_each(|node| c.stop(node));
    let before = c.table();
    c.ledger.recover(0, 1);
    assert!(c.table().rev > before.rev + (1 << 31), "all cached copies are invalidated");
    assert_eq!(c.query(RouteQuery::Changes(before.rev)), RouteQueryResult::Forgotten);

    c.open("n1");
    let join = RouteOp::Join {
        address: String::new(),
        labels: BTreeMap::new(),
        weight: 1_000,
        room: 0,
        process: 1,
        seen: u64::MAX,
        data: KeptData::AllBut(vec![]),
    };
    assert_eq!(c.routes("n1", join), RouteOutcome::Refused(RouteObjection::Frozen));
    let runs = vec![ShardRun { first: 0, last: 3 }];
    let order = RouteOrder::Move { runs: runs.clone(), to: "g2".into(), budget_ms: 0 };
    assert_eq!(c.order(order), Err(RouteObjection::Frozen));
    assert!(matches!(c.campaign(1, "n1"), Outcome::Queued { .. }), "no primary is elected");

    // The hosts report that these shards had already been migrated.
    c.order(RouteOrder::Assign { runs, to: "g2".into() }).unwrap();
    let runs = vec![ShardRun { first: 4, last: 5 }];
    c.order(RouteOrder::Assign { runs, to: "g1".into() }).unwrap();
    assert!(c.table().moves.is_empty(), "cleanup would delete the only copy");
    c.order(RouteOrder::Confirm).unwrap();
    assert_eq!([0, 3, 4, 8].map(|shard| c.table().owner(shard)), [2, 2, 1, 2].map(Some));
    c.join("n1");
    assert_eq!(c.leader(1), "n1");
    let assign = RouteOrder::Assign { runs: Vec::new(), to: "g2".into() };
    assert_eq!(c.order(assign), Err(RouteObjection::NotFrozen));
}
