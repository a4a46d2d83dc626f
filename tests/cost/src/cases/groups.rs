//! Hostile states of groups, servers, shards and the catalog.

use std::time::Duration;

use super::{Case, repeat};
use crate::base::SessionId;
use crate::ledger::catalog::*;
use crate::ledger::replication::*;
use crate::ledger::{AclOp, AclTable, ComponentOutcome, ComponentResult, Op, Outcome, QueryResult};
use crate::load::groups::*;
use crate::load::{self, Client, Scale, TTL_MS, request};
use crate::member::Member;

pub const CASES: &[Case] = &[
    ("groups::full_tables", full_tables),
    ("groups::servers_exit_and_leave", servers_exit_and_leave),
    ("groups::elections_with_long_histories", elections_with_long_histories),
    ("groups::acl_changes_and_tenants_read", acl_changes_and_tenants_read),
    ("groups::shards_are_fragmented", shards_are_fragmented),
    ("groups::ordinary_failover_is_cheap", ordinary_failover_is_cheap),
    ("groups::catalog_host_stalls", catalog_host_stalls),
    ("groups::catalog_batches", catalog_batches),
];

fn settle(member: &mut Member) {
    member.advance(Duration::ZERO);
}

fn expire_all(member: &mut Member) {
    member.advance(Duration::from_millis(TTL_MS.into()) + Duration::from_secs(60));
}

fn full_tables(member: &mut Member) {
    let attack = load::groups::fill(member, Scale(100));
    repeat(member, &attack);
    // Sessions that own nothing must not pay for the servers and the hosts.
    let sessions = Vec::from_iter((1..=1_024).map(|secret| member.open("idle", secret)));
    run_all(member, sessions.into_iter().map(|session| request(session, Op::CloseSession)));
    expire_all(member);
}

fn servers_exit_and_leave(member: &mut Member) {
    let mut fleet = Fleet::default();
    create_wide_groups(member, &mut fleet, SERVER_GROUPS_MAX);
    fleet.elect(member, |_| ReplicaPosition::Empty);
    let lock = server_spec(1, Vec::new()).process.exit_lock;
    // The primary of every group restarts, with a proof of its exit.
    let restarted =
        HostSpec { id: ReplicaId(2), persistence: Some(Persistence::None), ..host(None) };
    run_all(member, [fleet.join(&wide_server(0), server_spec(2, vec![restarted]), lock)]);
    let observer = member.open("member", 1);
    for state in [ProcessState::Running, ProcessState::Exited] {
        let observe = |number| {
            let seen = ProcessObservation { node: wide_server(number), lock: lock.unwrap(), state };
            request(observer, ReplicationOp::Observe(seen))
        };
        run_all(member, (1..8).map(observe));
    }
    let session = |number| fleet.sessions[&wide_server(number)];
    run_all(member, (8..12).map(|number| request(session(number), ReplicationOp::Leave(1))));
    run_all(member, (12..16).map(|number| request(session(number), Op::CloseSession)));
    settle(member);
    let table = read_table(member);
    assert!(table.groups.values().all(|group| group.lease.is_none()));
    let drop = |number| command(ReplicationCommand::DropGroup(wide_group(number)));
    run_all(member, (0..SERVER_GROUPS_MAX).map(drop));
}

fn elections_with_long_histories(member: &mut Member) {
    let mut fleet = Fleet::default();
    create_wide_groups(member, &mut fleet, REPORTS_MAX);
    fleet.elect(member, |_| ReplicaPosition::Empty);
    let at = |epoch| ReplicaPosition::At(LogPosition { epoch, offset: 1 });
    let open_elections = |member: &mut Member, fleet: &Fleet| {
        let table = read_table(member);
        for group in table.groups.values() {
            let (key, token) = (group_lock_key(&group.name).unwrap(), group.lease.unwrap());
            let (id, round) = (group.id, group.round);
            let open = ReplicationOp::OpenElection { group: id, round, is_ledger_slow: false };
            let session = fleet.sessions[group.last_primary().unwrap()];
            run_all(member, [request(session, Op::Release { key, token }), request(session, open)]);
        }
    };
    let first = read_table(member);
    for _ in 0..2 * REPLICAS_MAX - 1 {
        open_elections(member, &fleet);
        fleet.elect(member, |group| at(group.epoch().unwrap().0));
    }
    // Logs that end in the oldest epoch, and that block the election however often it is counted.
    open_elections(member, &fleet);
    let table = read_table(member);
    let times = (0..REPLICAS_MAX as u64).map(|id| (ReplicaId(!id), Duration::from_nanos(!id)));
    let report = |group: &GroupRow| {
        let position = at(first.groups[&group.id].epoch().unwrap().0);
        Some(PositionReport {
            detached_in: Some(group.round),
            confirmation_times: times.clone().collect(),
            ..PositionReport::new(group.id, position)
        })
    };
    for name in table.nodes.keys().cycle().take(2 * REPLICAS_MAX) {
        run_all(member, fleet.reports(&table, name, report));
    }
    let accept = |number| ReplicationCommand::AcceptLoss { group: wide_group(number), node: None };
    member.run((0..REPORTS_MAX).map(accept).map(command).collect());
    let progress = ReplicationQuery::Progress(table.groups.keys().copied().collect());
    member.query(&table_query(progress)).unwrap();
    member.advance(Duration::from_secs(120));
}

fn acl_changes_and_tenants_read(member: &mut Member) {
    let (_, attack) = fill_groups(member, Scale(100));
    let rules = |client: &str, count: usize| {
        String::from_iter((0..count).map(|n| format!("{client} tenure/group/{n}x serve,lock\n")))
    };
    // The servers have no certificate, and so are members. Their permissions are still derived.
    for text in [rules("t", 255), rules("*", 100)] {
        let text = format!("* * admin\nall * read\n{text}");
        let (acl, mut next) = (AclTable::parse(&text).unwrap(), Some(GroupId(0)));
        while let Some(after) = next {
            next = member.step("check an ACL", |l| acl.check_keeps_groups(l, after)).0.unwrap();
        }
        run_all(member, [request(SessionId(0), AclOp::Set(text))]);
        settle(member);
        for client in ["t", "all"] {
            attack.queries.iter().for_each(|query| _ = member.query_as(Some(client), query));
        }
    }
}

fn shards_are_fragmented(member: &mut Member) {
    let mut fleet = Fleet::default();
    create_wide_groups(member, &mut fleet, 2);
    fleet.elect(member, |_| ReplicaPosition::Empty);
    let define = ReplicationCommand::DefineShards { number: SHARDS_MAX, owners: Vec::new() };
    run_all(member, [command(define)]);
    let table = read_table(member);
    let [source, target] = [1, 2].map(|id| table.groups[&GroupId(id)].clone());
    let floor = |group: &GroupRow| {
        let position = LogPosition { epoch: group.epoch()?.0, offset: 1 };
        Some(PositionReport::new(group.id, ReplicaPosition::At(position)))
    };
    for name in table.nodes.keys() {
        run_all(member, fleet.reports(&table, name, floor));
    }
    let migrate = |member: &mut Member, migration| {
        let outcome = run_all(member, [command(migration)]).remove(0);
        let id = match outcome {
            Outcome::Component(ComponentOutcome::Replication(ReplicationOutcome::Migrating {
                id,
            })) => id,
            other => panic!("{other:?}"),
        };
        let (attempt, target_epoch) = (0, target.epoch().unwrap());
        let steps = [
            (&source, MigrationOp::Fence { attempt }),
            (&target, MigrationOp::AcknowledgeFence { attempt }),
            (
                &source,
                MigrationOp::Cutover { attempt, target_epoch, position: 1, pause: Duration::ZERO },
            ),
            (&source, MigrationOp::CleanupDone),
        ];
        let op = |(group, step)| primary_op(&fleet, group, PrimaryOp::Migrate { id, step });
        run_all(member, steps.map(op));
    };
    let half = ShardRange { first: SHARDS_MAX / 2, last: SHARDS_MAX - 1 };
    let (ranges, to) = (vec![half], target.name.clone());
    migrate(member, ReplicationCommand::Migrate { ranges, to, max_pause: None });
    for block in 0..SHARDS_MAX as usize / 4 / RANGES_MAX {
        migrate(member, migration(block));
        if block % 32 == 0 {
            let rev = member.ledger.with_table(|table| table.rev);
            let changes = ReplicationQuery::Changes(rev.saturating_sub(250));
            member.query(&table_query(changes)).unwrap();
        }
    }
    let table = read_table(member);
    assert_eq!(table.ranges(0).count(), SHARDS_MAX as usize / 2 + 1);
    member.ledger.recover(0, 1, 0);
    let assign = |last| {
        let ranges = vec![ShardRange { first: 0, last }];
        command(ReplicationCommand::Assign { ranges, to: target.name.clone() })
    };
    member.run(vec![assign(SHARDS_MAX - 1)]);
    run_all(
        member,
        [assign(REASSIGNED_RANGES_MAX as u32 - 1), command(ReplicationCommand::Confirm)],
    );
    settle(member);
}

/// An estimate that is too high would delay failovers, by spreading them over many entries.
fn ordinary_failover_is_cheap(member: &mut Member) {
    let mut fleet = Fleet::default();
    create_ordinary_groups(member, &mut fleet, 1_000);
    fleet.elect(member, |_| ReplicaPosition::Empty);
    let table = read_table(member);
    let (name, group) = ("db-0-a", &table.groups[&GroupId(1)]);
    let routine = |group: &GroupRow| Some(PositionReport::new(group.id, ReplicaPosition::Empty));
    let reports = fleet.reports(&table, name, routine).remove(0);
    let step = primary_op(&fleet, group, PrimaryOp::Promoted { lease_ttl: Duration::ZERO });
    for (request, groups) in [(reports, REPORTS_MAX as u32), (step, 1)] {
        let cost = member.ledger.cost(&request) / groups;
        let is_cheap = cost <= Duration::from_micros(100);
        member.check("estimate per group", is_cheap, || format!("{cost:?}"));
    }
    let lock = table.nodes[name].spec.process.exit_lock.unwrap();
    let seen = ProcessObservation { node: name.into(), lock, state: ProcessState::Exited };
    let start = member.ledger.applied().index;
    run_all(member, [request(SessionId(0), ReplicationOp::Observe(seen))]);
    settle(member);
    let entries = member.ledger.applied().index - start;
    member.check("entries for an exit", entries <= 16, || entries.to_string());
}

fn catalog_host_stalls(member: &mut Member) {
    let hosts = open_hosts(member, HOSTS_MAX);
    for batch in 0..900usize {
        let name = |n: usize| ObjectName::new(&kind(0), &(batch * STEPS_MAX + n).to_string());
        run_all(member, [commit(batch, (0..STEPS_MAX).map(|n| create(name(n), None, 0)))]);
    }
    let (stalled, others) = hosts.split_last().unwrap();
    for (seq, pins) in [(1, 0), (2, OLD_VERSIONS_MAX)] {
        run_all(member, others.iter().map(|session| catalog_report(*session, seq, pins)));
        catalog_queries().iter().for_each(|query| _ = member.query(query).unwrap());
    }
    run_all(member, others.iter().take(64).map(|session| catalog_report(*session, 3, 0)));
    run_all(member, [request(*stalled, Op::CloseSession)]);
    expire_all(member);
    let pending = member.query(&catalog_queries()[2]).unwrap();
    let none = CatalogQueryResult::Names(Vec::new());
    assert_eq!(pending, QueryResult::Component(ComponentResult::Catalog(none)));
}

fn catalog_batches(member: &mut Member) {
    let mut ids = 0..;
    let mut run = |member: &mut Member, steps: Vec<CatalogStep>| {
        member.run(vec![commit(ids.next().unwrap(), steps)]).remove(0).unwrap()
    };
    let drop = |name, cascade| CatalogStep::Drop { name, cascade, if_exists: false };
    let short =
        |kind_number, number: usize| ObjectName::new(&kind(kind_number), &number.to_string());
    // One family is too large to drop, and the other is the largest that is not.
    run(member, vec![create(short(0, 0), None, 0), create(short(0, 1), None, 0)]);
    for batch in 1..200usize {
        let child = |n: usize| create(short(0, batch * STEPS_MAX + n), Some(short(0, 0)), 0);
        run(member, (0..STEPS_MAX).map(child).collect());
    }
    for numbers in [0..STEPS_MAX, STEPS_MAX..EFFECTS_MAX - 1] {
        run(member, numbers.map(|n| create(object(n), Some(short(0, 1)), 0)).collect());
    }
    // Each of these names is one root, and a child in every other kind.
    let named = |kind_number, n: usize| short(kind_number, 1_000_000 + n);
    run(member, (0..STEPS_MAX).map(|n| create(named(0, n), None, 0)).collect());
    for kind_number in 1..HOST_KINDS_MAX {
        let child = |n| create(named(kind_number, n), Some(named(0, n)), 0);
        run(member, (0..STEPS_MAX).map(child).collect());
    }
    let hosts = open_hosts(member, HOSTS_MAX);
    let converge = |member: &mut Member, seq| {
        run_all(member, hosts.iter().map(|session| catalog_report(*session, seq, 0)));
    };
    for cascade in [false, true] {
        run(member, vec![drop(short(0, 0), cascade)]);
    }
    let any_kind = |n| Some(ObjectName::new("", &named(0, n).name));
    run(member, (0..STEPS_MAX).map(|n| create(object(10_000 + n), any_kind(n), 0)).collect());
    converge(member, 1);
    let alter =
        |n, edit| CatalogStep::Alter { name: object(n), edit, expected: None, if_exists: false };
    let payload = || ObjectEdit::Payload([1; 200].into());
    run(member, (0..STEPS_MAX).map(|n| alter(10_000 + n, payload())).collect());
    converge(member, 2);
    let rename = |n: usize| alter(10_000 + n, ObjectEdit::Rename(object(20_000 + n).name));
    run(member, (0..900).map(rename).collect());
    converge(member, 3);
    let creates = (1..STEPS_MAX).map(|n| create(object(30_000 + n), None, 0));
    run(member, [drop(short(0, 1), true)].into_iter().chain(creates).collect());
    catalog_queries().iter().for_each(|query| _ = member.query(query).unwrap());
}
