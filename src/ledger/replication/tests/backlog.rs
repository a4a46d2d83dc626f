//! Work that continues in later entries, and the limits that bound the rest.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;

use super::fixture::{TableFixture, exit_lock};
use crate::base::SessionId;
use crate::ledger::replication::*;
use crate::ledger::{AclOp, AclTable, ClientOp, ComponentOp, HistoryQuery, HistoryRange, Op};

/// More groups than one entry settles.
const GROUPS: u32 = 80;

impl TableFixture {
    pub(super) fn large_spec(&self, name: &str) -> NodeSpec {
        NodeSpec { max_groups: None, ..self.spec(name) }
    }

    /// Returns serving groups whose primary is n1, and whose other replicas have reported.
    pub(super) fn fleet() -> TableFixture {
        let mut c = TableFixture::new(3);
        for name in ["n1", "n2", "n3"] {
            c.join_as_client(name, c.large_spec(name));
        }
        for number in 1..=GROUPS {
            c.group(number, &["n1", "n2", "n3"]);
            let position = LogPosition { epoch: c.row(number).epoch().unwrap().0, offset: 0 };
            c.report(number, "n2", ReplicaPosition::At(position));
        }
        c
    }

    fn join_as_client(&mut self, name: &str, spec: NodeSpec) {
        let op = ComponentOp::Replication(ReplicationOp::Join { spec: spec.into(), exited: None });
        let caller = AclTable::default().caller(Some(name), &Op::Component(op.clone())).unwrap();
        self.apply(self.sessions[name], Op::Client(Box::new(ClientOp { caller, op })));
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.ledger.next_deadline().is_some_and(|at| at <= self.ledger.clock_ms())
    }

    /// Applies entries until no work is left. A member that restarts before each must agree.
    fn work_off_backlog(&mut self) {
        assert!(self.has_backlog(), "the work must take several entries");
        for _ in 0..100 {
            let mut restored = self.restored();
            restored.apply(SessionId(0), Op::Tick);
            self.apply(SessionId(0), Op::Tick);
            assert_eq!(restored.ledger.state_hash().unwrap(), self.ledger.state_hash().unwrap());
            if !self.has_backlog() {
                return;
            }
        }
        panic!("the backlog does not end");
    }

    fn notes(&self, group: u32) -> String {
        let range = HistoryRange { group: Some(format!("g{group}")), ..HistoryRange::latest(100) };
        let page = self.ledger.read(HistoryQuery::Range(range)).unwrap();
        page.entries.into_iter().filter_map(|entry| entry.event.note).collect()
    }
}

#[test]
fn restart_counts_at_once_in_all_groups_and_the_rest_follows() {
    let mut c = TableFixture::fleet();
    let (process, since) = (c.sessions["n1"].0, c.table().rev);
    c.open("n1");
    let mut spec = c.large_spec("n1");
    spec.hosts[0].unhealthy = Some("warming up".into());
    c.submit("n1", ReplicationOp::Join { spec: spec.into(), exited: Some(exit_lock(process)) })
        .unwrap();
    for group in c.table().groups.values() {
        let replica = group.replica("n1").unwrap();
        assert!(!replica.is_proven() && group.incumbent().is_none(), "{group:?}");
        assert_eq!(replica.session, Some(c.sessions["n1"]));
    }
    c.work_off_backlog();
    for number in [1, GROUPS] {
        assert_eq!(c.primary(number), "", "the exit must end the lease");
        let notes = c.notes(number);
        assert!(notes.contains("the process of n1 exited"), "{notes}");
        assert!(notes.contains("n1 is unhealthy: warming up"), "{notes}");
    }
    let query = TopologyQuery { prefix: String::new(), range: TopologyRange::Changes(since) };
    let groups = c.ledger.read(query).unwrap().unwrap().groups;
    assert_eq!(groups.iter().filter(|group| group.primary.is_none()).count(), GROUPS as usize);
}

#[test]
fn end_of_a_session_reaches_every_group_of_its_server() {
    let mut c = TableFixture::fleet();
    c.apply(c.sessions["n2"], Op::CloseSession);
    c.work_off_backlog();
    for group in c.table().groups.values() {
        let sessions = ["n2", "n3"].map(|name| group.replica(name).unwrap().session);
        assert_eq!(sessions, [None, Some(c.sessions["n3"])]);
    }
    assert!(c.notes(GROUPS).contains("n2 is down"));
}

#[test]
fn report_that_decides_many_elections_loses_none() {
    let mut c = TableFixture::new(1);
    c.join_with("n1", c.large_spec("n1")).unwrap();
    let numbers = 1..=REPORTS_MAX as u32;
    numbers.clone().for_each(|number| _ = c.create(number, &["n1"], GroupSpec::default()).unwrap());
    let process = c.sessions["n1"].0;
    let report = |group: &GroupRow| PositionReport {
        detached_in: Some(group.round),
        replica_id: ReplicaId(process),
        ..PositionReport::new(group.id, ReplicaPosition::Empty)
    };
    let reports = c.table().groups.values().map(report).collect();
    c.submit("n1", ReplicationOp::Report { process, seq: 1, seen_rev: 0, reports }).unwrap();
    c.apply(SessionId(0), Op::Tick);
    numbers.for_each(|number| assert_eq!(c.elected(number), "n1"));
}

#[test]
fn nothing_is_decided_on_a_half_applied_acl() {
    let mut c = TableFixture::fleet();
    // These sort between the primary and its successor, and a long ACL makes each one costly.
    (10..50).for_each(|number| c.start(&format!("n{number}")));
    let set = |c: &mut TableFixture, rules: &str| {
        let text = format!("ops * admin\n{rules}\n{}", "#".repeat(60_000));
        c.apply(SessionId(0), AclOp::Set(text).into());
    };
    set(&mut c, "");
    let pause = || ReplicationCommand::Pause("g1".into());
    assert_eq!(c.execute(pause()), Err(ReplicationRejection::ApplyingAcl));
    c.report(1, "n2", c.progress(1).position("n2").unwrap());
    c.work_off_backlog();
    assert!(c.table().groups.values().all(|group| group.incumbent().is_some()), "no successor");

    set(&mut c, "n2 tenure/group/* serve\nn3 tenure/group/* serve");
    c.work_off_backlog();
    assert!(c.table().groups.values().all(|group| group.incumbent().is_none()));
    c.execute(pause()).unwrap();
}

#[test]
fn check_of_an_acl_reaches_the_last_group() {
    let mut c = TableFixture::fleet();
    (GROUPS + 1..100).for_each(|number| c.group(number, &["n1", "n2", "n3"]));
    let rules =
        String::from_iter((1..99).map(|number| format!("n* tenure/group/g{number} serve\n")));
    let acl = AclTable::parse(&format!("ops * admin\n{rules}")).unwrap();
    let after = acl.check_keeps_groups(&c.ledger, GroupId(0)).unwrap().unwrap();
    let error = acl.check_keeps_groups(&c.ledger, after).unwrap_err();
    assert!(error.message().contains("group g99 "), "{error}");
}

#[test]
fn server_has_a_limited_number_of_groups() {
    let mut c = TableFixture::new(1);
    c.join_with("n1", c.large_spec("n1")).unwrap();
    let last = SERVER_GROUPS_MAX as u32;
    (1..=last).for_each(|number| _ = c.create(number, &["n1"], GroupSpec::default()).unwrap());
    assert_eq!(c.create(0, &["n1"], GroupSpec::default()), Err(ReplicationRejection::NodeFull));
    let replica_host = c.spec_with("n1", |host| host.group = Some("g1".into()));
    assert_eq!(c.join_with("n1", replica_host), Err(ReplicationRejection::Full));
}

#[test]
fn assignment_aborts_a_limited_number_of_migrations() {
    let mut c = TableFixture::new(2);
    c.group(1, &["n1"]);
    c.define(100, "").unwrap();
    c.group(2, &["n2"]);
    let shards = |first, last| vec![ShardRange { first, last }];
    let last = ABORTED_MIGRATIONS_MAX as u32;
    for shard in 0..=last {
        let (ranges, max_pause) = (shards(shard, shard), None::<Duration>);
        c.execute(ReplicationCommand::Migrate { ranges, to: "g2".into(), max_pause }).unwrap();
    }
    c.ledger.recover(0, 1, 0);
    let assign =
        |first| ReplicationCommand::Assign { ranges: shards(first, last), to: "g2".into() };
    assert_eq!(c.execute(assign(0)), Err(ReplicationRejection::AssignmentTooLarge));
    c.execute(assign(1)).unwrap();
    assert_eq!(c.table().migrations.len(), 1);
}

proptest! {
    #[test]
    fn ranges_of_owners_match_an_array(changes in vec((0..24u32, 0..8u32, 1..4u32), 0..12)) {
        let (mut table, mut owners) = (ReplicationTable::default(), [None; 20]);
        table.put(TableRow::Settings(TableSettings { shards: 20, ..TableSettings::default() }));
        for (first, length, group) in changes {
            table.set_owner(ShardRange { first, last: first + length }, GroupId(group));
            let changed = owners.iter_mut().skip(first as usize).take(length as usize + 1);
            changed.for_each(|owner| *owner = Some(GroupId(group)));
        }
        let ranges = table.ranges(0).map(|(range, owner)| vec![owner; range.shards().count()]);
        prop_assert_eq!(Vec::from_iter(ranges), Vec::from_iter(owners.chunk_by(|a, b| a == b)));
        for id in (1..4).map(GroupId) {
            let owned = owners.iter().filter(|owner| **owner == Some(id)).count();
            prop_assert_eq!(table.owned(id) as usize, owned);
        }
    }

    #[test]
    fn group_set_matches_its_patterns(
        a in vec("[ab]{0,3}\\*?", 0..5),
        b in vec("[ab]{0,3}\\*?", 0..5),
    ) {
        let matches = |patterns: &[String], name: &str| patterns.iter().any(|pattern| {
            pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
        });
        let names = Vec::from_iter(a.iter().chain(&b).flat_map(|pattern| {
            ["", "c"].map(|suffix| pattern.replace('*', suffix))
        }));
        let [x, y] = [&a, &b].map(|patterns| GroupSet::from_iter(patterns.iter().cloned()));
        prop_assert!(names.iter().all(|name| x.contains(name) == matches(&a, name)));
        let mut in_b = names.iter().filter(|name| matches(&b, name));
        prop_assert_eq!(x.overlaps(&y), in_b.clone().any(|name| matches(&a, name)));
        prop_assert_eq!(x.is_superset(&y), in_b.all(|name| matches(&a, name)));
    }
}
