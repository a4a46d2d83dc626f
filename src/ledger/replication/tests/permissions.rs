//! The servers n1 and n2 of group g1, and n3 and n4 of group g2, belong to different tenants.
#![allow(clippy::unwrap_used, clippy::panic)]

use super::fixture::TableFixture;
use crate::base::{Key, SessionId, Status, Token};
use crate::ledger::replication::*;
use crate::ledger::{
    AclOp, AclTable, ClaimOp, ClientOp, ComponentOutcome, ComponentQuery, GateOp, Op, Outcome,
    Query, Request, RequiredLock, Spec,
};

const ACL: &str = "
ops * admin
*   tenure/ read
n1  tenure/group/g1 serve
n2  tenure/group/g1 serve
n5  tenure/group/g1 serve
n3  tenure/group/g2 serve
n4  tenure/group/g2 serve
n6  tenure/group/g2 serve
n3  * lock
n6  * lock
";

impl TableFixture {
    /// Registers six servers as clients.
    fn clients() -> TableFixture {
        let mut c = TableFixture::new(6);
        for name in Vec::from_iter(c.sessions.keys().cloned()) {
            let join = ReplicationOp::Join { spec: Box::new(c.spec(&name)), exited: None };
            c.as_client(&name, join.into()).unwrap();
        }
        c
    }

    fn tenants() -> TableFixture {
        let mut c = TableFixture::clients();
        c.set_acl(ACL);
        c.group(1, &["n1", "n2"]);
        c.group(2, &["n3", "n4"]);
        c.define(16, "g1=0-3 g2=4-15").unwrap();
        c
    }

    fn set_acl(&mut self, text: &str) {
        self.apply(SessionId(0), AclOp::Set(text.into()).into());
    }

    /// Admits an operation as a member would, and applies it.
    fn as_client(&mut self, name: &str, op: Op) -> Result<Outcome, Status> {
        let (acl, request) =
            (self.ledger.acl(), Request { session: self.sessions[name], seq: 0, op });
        acl.check_request(&self.ledger, Some(name), &request).map_err(|error| error.status())?;
        let op = match (acl.caller(Some(name), &request.op), request.op) {
            (Some(caller), Op::Component(op)) => Op::Client(Box::new(ClientOp { caller, op })),
            (_, op) => op,
        };
        Ok(self.apply(request.session, op))
    }

    fn balancer_key(&self, name: &str) -> Key {
        let permissions = self.table().nodes[name].permissions.clone().unwrap();
        Key::new(&permissions.balancer_key().unwrap()).unwrap()
    }

    /// Returns whether a server, as the holder of its rebalancer lock, may execute a command.
    fn may_rebalance(&self, name: &str, command: &ReplicationCommand) -> bool {
        let (mut c, key) = (self.restored(), self.balancer_key(name));
        let Ok(Outcome::Granted { token, .. }) = c.as_client(name, acquire(&key)) else {
            panic!("{name} cannot acquire {key}")
        };
        let (lock, command) = (RequiredLock { key, token }, command.clone());
        let outcome = c
            .as_client(name, ReplicationOp::Rebalance { lock, command, expected: u64::MAX }.into());
        let Ok(Outcome::Component(ComponentOutcome::Replication(outcome))) = outcome else {
            panic!("{outcome:?}")
        };
        let ReplicationOutcome::Rejected(reason) = outcome else { return true };
        assert_eq!(reason, ReplicationRejection::NotPermitted);
        false
    }
}

fn acquire(key: &Key) -> Op {
    Op::Acquire { key: key.clone(), spec: Spec::default(), wait_ms: Some(1_000), req: 9 }
}

fn add(group: &str, node: &str) -> ReplicationCommand {
    ReplicationCommand::ChangeReplica {
        group: group.into(),
        change: ReplicaChange::Add(node.into()),
    }
}

fn migrate(shard: u32, to: &str) -> ReplicationCommand {
    let ranges = vec![ShardRange { first: shard, last: shard }];
    ReplicationCommand::Migrate { ranges, to: to.into(), max_pause: None }
}

#[test]
fn operations_on_another_group_do_not_reach_the_log() {
    let mut c = TableFixture::tenants();
    let key = group_lock_key("g1").unwrap();
    let lock = RequiredLock { key: key.clone(), token: Token(1) };
    for op in [
        acquire(&key),
        acquire(&c.balancer_key("n1")),
        acquire(&Key::new(b"tenure/load/n2").unwrap()),
        Op::AcquireAll { keys: vec![key.clone()], spec: Spec::default(), wait_ms: None, req: 8 },
        Op::HandOver { key: key.clone(), token: Token(1), to: "n3".into() },
        GateOp::Campaign { lease_key: key.clone(), gate: "g/g1".into() }.into(),
        ClaimOp::Claim { job: key, tick_ms: 1, nonce: 1 }.into(),
        ReplicationOp::OpenElection { group: GroupId(1), round: 0, is_ledger_slow: false }.into(),
        ReplicationOp::Primary { lock, step: PrimaryOp::StepDown }.into(),
    ] {
        for attacker in ["n3", "n4"] {
            assert_eq!(c.as_client(attacker, op.clone()), Err(Status::Forbidden), "{op:?}");
        }
        c.as_client("n2", op).unwrap();
    }
}

#[test]
fn rebalancer_needs_a_permission_on_every_group_that_it_touches() {
    let mut c = TableFixture::tenants();
    let remove = ReplicaChange::Remove("n2".into());
    for command in [
        add("g1", "n5"),
        ReplicationCommand::ChangeReplica { group: "g1".into(), change: remove },
        ReplicationCommand::Switchover { group: "g1".into(), node: "n2".into() },
    ] {
        assert!(c.may_rebalance("n1", &command) && !c.may_rebalance("n3", &command), "{command:?}");
    }
    let abort = ReplicationCommand::Abort(c.execute(add("g1", "n5")).unwrap());
    assert!(c.may_rebalance("n1", &abort) && !c.may_rebalance("n3", &abort));
    let mut c = TableFixture::tenants();
    for command in [migrate(0, "g2"), migrate(4, "g1")] {
        c.set_acl(ACL);
        assert!(!c.may_rebalance("n3", &command), "{command:?}");
        c.set_acl(&format!("{ACL}n3 tenure/group/* serve"));
        assert!(!c.may_rebalance("n3", &command), "the receiving servers: {command:?}");
        c.set_acl(&format!("{ACL}n* tenure/group/* serve"));
        assert!(c.may_rebalance("n3", &command), "{command:?}");
    }
}

#[test]
fn no_client_reports_an_exit() {
    let mut c = TableFixture::tenants();
    let lock = c.table().nodes["n1"].spec.process.exit_lock.unwrap();
    let seen = ProcessObservation { node: "n1".into(), lock, state: ProcessState::Exited };
    for acl in [ACL, "* * admin", ""] {
        c.set_acl(acl);
        let op = ReplicationOp::Observe(seen.clone()).into();
        assert_eq!(c.as_client("n1", op), Err(Status::InvalidArgument), "{acl}");
    }
}

#[test]
fn only_an_operator_adds_a_server_that_has_lock_but_not_serve() {
    let mut c = TableFixture::tenants();
    assert!(!c.may_rebalance("n1", &add("g1", "n6")));
    assert_eq!(c.execute(add("g2", "n5")), Err(ReplicationRejection::NotPermitted));
    c.execute(add("g1", "n6")).unwrap();
    c.as_client("n6", acquire(&group_lock_key("g1").unwrap())).unwrap();
}

#[test]
fn former_rebalancer_cannot_block_its_successor() {
    let mut c = TableFixture::tenants();
    c.as_client("n5", acquire(&c.balancer_key("n1"))).unwrap();
    c.set_acl(&ACL.replace("n5", "n6"));
    assert!(c.may_rebalance("n1", &add("g1", "n6")));
}

#[test]
fn placement_follows_the_default_acl_until_one_is_set() {
    let mut c = TableFixture::tenants();
    let spare = |c: &TableFixture| {
        Placement::new(&c.table(), []).choose(&c.row(1), &[]).unwrap().name.clone()
    };
    c.apply(SessionId(0), AclOp::SetDefault(ACL.replace("n5", "n6")).into());
    assert_eq!(spare(&c), "n5");
    c = c.restored();
    c.set_acl("");
    assert_eq!(spare(&c), "n6");
}

#[test]
fn primary_without_a_permission_is_deposed_only_if_it_has_a_successor() {
    let mut c = TableFixture::tenants();
    let position =
        ReplicaPosition::At(LogPosition { epoch: c.row(1).epoch().unwrap().0, offset: 0 });
    c.report(1, "n2", position);
    c.set_acl("ops * admin");
    assert!(c.row(1).incumbent().is_some());
    c.report(1, "n1", position);
    assert_ne!(c.progress(1).position("n1"), Some(position), "the report must be ignored");
    c.set_acl(&ACL.replace("n1", "n5"));
    assert!(c.row(1).incumbent().is_none() && c.row(2).incumbent().is_some());
}

#[test]
fn server_reads_only_its_own_groups() {
    let mut c = TableFixture::tenants();
    c.set_acl(&ACL.replace("*   tenure/ read", ""));
    let since = c.table().rev;
    c.execute(add("g1", "n5")).unwrap();
    let scope = TableScope { node: "n5".into(), groups: [("g1".into(), None)].into(), since: 0 };
    let topologies =
        |range| ReplicationQuery::Topologies(TopologyQuery { prefix: String::new(), range });
    for query in [
        ReplicationQuery::Page(None),
        ReplicationQuery::Changes(since),
        ReplicationQuery::Scope(scope),
        ReplicationQuery::Progress(vec![GroupId(1)]),
        topologies(TopologyRange::Page(None)),
        topologies(TopologyRange::Changes(since)),
    ] {
        let query = Query::Component(ComponentQuery::Replication(query));
        let sees_g1 = |client| {
            let seen = format!("{:?}", c.ledger.query_as(&c.ledger.acl(), Some(client), &query));
            ["g1", "n1", "n2", "n5"].iter().any(|name| seen.contains(name))
        };
        assert!(sees_g1("n2") && !sees_g1("n4"), "{query:?}");
    }
}

#[test]
fn acl_may_exclude_only_servers_that_a_group_can_spare() {
    let accepts = |c: &TableFixture, kept: &[&str]| {
        let rules = Vec::from_iter(kept.iter().map(|name| format!("{name} tenure/group/g1 serve")));
        let acl = AclTable::parse(&format!("ops * admin\n{}", rules.join("\n"))).unwrap();
        acl.check_keeps_groups(&c.ledger, GroupId(0)).is_ok()
    };
    for &mode in ReplicationMode::ALL {
        let mut c = TableFixture::clients();
        let spec = GroupSpec { config: GroupConfig::new().mode(mode), ..GroupSpec::default() };
        c.bootstrap(1, &["n1", "n2", "n3"], spec);
        assert!(accepts(&c, &["n1", "n2"]) && accepts(&c, &["n2", "n3"]), "{mode:?}");
        assert!(!accepts(&c, &[]) && !accepts(&c, &["n1"]) && !accepts(&c, &["n2"]), "{mode:?}");
        c.stop("n3");
        assert_eq!(accepts(&c, &["n1"]), mode == ReplicationMode::Async, "min_in_sync");
        c.stop("n2");
        assert!(accepts(&c, &["n1"]) && !accepts(&c, &["n2", "n3"]), "{mode:?}");
    }
}

#[test]
fn choice_of_a_server_ends_with_its_permission() {
    let mut c = TableFixture::clients();
    let spec = GroupSpec { primary: Some("n1".into()), ..GroupSpec::default() };
    c.create(1, &["n1", "n2"], spec).unwrap();
    c.report(1, "n1", ReplicaPosition::Empty);
    c.set_acl(&ACL.replace("n1", "n5"));
    c.report(1, "n2", ReplicaPosition::Empty);
    assert_eq!(c.elected(1), "n2");
}

#[test]
fn default_acl_that_does_not_apply_leaves_the_table_alone() {
    let mut c = TableFixture::tenants();
    let rev = c.table().rev;
    c.apply(SessionId(0), AclOp::SetDefault(String::new()).into());
    assert_eq!(c.table().rev, rev);
    assert!(c.restored().ledger.default_acl().is_some());
}

#[test]
#[ignore = "slow"]
fn shard_migrations_cannot_block_a_repair() {
    let last = MIGRATIONS_MAX as u32;
    let mut c = TableFixture::new(4);
    c.group(1, &["n1"]);
    c.define(last + 1, "").unwrap();
    c.bootstrap(2, &["n2"], GroupSpec::default());
    c.bootstrap(3, &["n3"], GroupSpec::default());
    for shard in 0..last {
        c.execute(migrate(shard, "g2")).unwrap();
    }
    assert_eq!(c.execute(migrate(last, "g2")), Err(ReplicationRejection::Full));
    c.execute(add("g3", "n4")).unwrap();
}
