//! Fills the tables of groups, servers, shards and the catalog.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Attack, Client, Scale, TTL_MS, request};
use crate::base::{SessionId, Token};
use crate::ledger::catalog::*;
use crate::ledger::replication::*;
use crate::ledger::{
    ComponentOutcome, ComponentQuery, ComponentResult, Op, Outcome, Query, QueryResult, Request,
    RequiredLock, Spec,
};

/// The secrets of this area's sessions start here.
const SECRETS: u128 = 3 << 64;

pub fn fill(client: &mut dyn Client, scale: Scale) -> Attack {
    let (mut attack, catalog) = (fill_groups(client, scale).1, fill_catalog(client, scale));
    attack.requests.extend(catalog.requests);
    attack.queries.extend(catalog.queries);
    attack
}

/// Executes requests, none of which may be rejected.
#[track_caller]
pub fn run_all(
    client: &mut dyn Client,
    requests: impl IntoIterator<Item = Request>,
) -> Vec<Outcome> {
    let outcomes = client.run(requests.into_iter().collect());
    let outcomes = Vec::from_iter(outcomes.into_iter().map(Result::unwrap));
    for outcome in &outcomes {
        let is_rejected = matches!(
            outcome,
            Outcome::Rejected(_)
                | Outcome::Component(
                    ComponentOutcome::Replication(ReplicationOutcome::Rejected(_))
                        | ComponentOutcome::Catalog(CatalogOutcome::Rejected { .. })
                )
        );
        assert!(!is_rejected, "{outcome:?}");
    }
    outcomes
}

fn open_sessions(client: &mut dyn Client, names: &[String], secrets: u128) -> Vec<SessionId> {
    let open = |(name, secret): (&String, u128)| {
        request(SessionId(0), Op::OpenSession { secret, name: name.clone(), ttl_ms: TTL_MS })
    };
    let id = |outcome| match outcome {
        Outcome::Session { id, .. } => id,
        other => panic!("{other:?}"),
    };
    run_all(client, names.iter().zip(secrets..).map(open)).into_iter().map(id).collect()
}

pub fn command(command: ReplicationCommand) -> Request {
    request(SessionId(0), ReplicationOp::Command { command, expected: None, force: true })
}

pub fn table_query(query: ReplicationQuery) -> Query {
    Query::Component(ComponentQuery::Replication(query))
}

pub fn read_table(client: &mut dyn Client) -> ReplicationTable {
    let (mut table, mut after) = (ReplicationTable::default(), None);
    loop {
        let result = client.query(&table_query(ReplicationQuery::Page(after))).unwrap();
        let QueryResult::Component(ComponentResult::Replication(ReplicationQueryResult::Rows(
            page,
        ))) = result
        else {
            panic!("{result:?}")
        };
        page.rows.into_iter().for_each(|row| table.put(row));
        (table.rev, after) = (page.rev, page.next);
        if after.is_none() {
            return table;
        }
    }
}

/// A server with the longest name, and the most replicas in each of its groups.
pub fn wide_server(number: usize) -> String {
    format!("{number:w>64}")
}

/// Its groups have the longest names, which share no prefix.
pub fn wide_group(number: usize) -> String {
    format!("{number:g<GROUP_NAME_MAX$}")
}

pub fn host(group: Option<String>) -> HostSpec {
    HostSpec {
        group,
        address: "a".repeat(NODE_TEXT_MAX),
        modes: ReplicationMode::ALL.to_vec(),
        priority: DEFAULT_PRIORITY,
        ..HostSpec::default()
    }
}

/// Returns the registration of the process `id`.
pub fn server_spec(id: u64, hosts: Vec<HostSpec>) -> NodeSpec {
    NodeSpec {
        hosts,
        callback_timeout: Duration::from_secs(60),
        session_ttl: Duration::from_millis(TTL_MS.into()),
        process: ProcessIdentity { id, exit_lock: Some(ExitLock { id, ..ExitLock::default() }) },
        ..NodeSpec::default()
    }
}

/// The registered servers.
#[derive(Default)]
pub struct Fleet {
    pub sessions: BTreeMap<String, SessionId>,
    last_seq: u64,
}

impl Fleet {
    pub fn register(&mut self, client: &mut dyn Client, servers: Vec<(String, Vec<HostSpec>)>) {
        let (names, hosts): (Vec<_>, Vec<_>) = servers.into_iter().unzip();
        let sessions = open_sessions(client, &names, SECRETS + self.sessions.len() as u128);
        self.sessions.extend(names.iter().cloned().zip(sessions));
        let join = |(name, hosts): (&String, _)| self.join(name, server_spec(1, hosts), None);
        run_all(client, names.iter().zip(hosts).map(join));
    }

    pub fn join(&self, name: &str, spec: NodeSpec, exited: Option<ExitLock>) -> Request {
        request(self.sessions[name], ReplicationOp::Join { spec: Box::new(spec), exited })
    }

    /// Returns the requests by which a server reports on its groups.
    pub fn reports(
        &mut self,
        table: &ReplicationTable,
        name: &str,
        report: impl Fn(&GroupRow) -> Option<PositionReport>,
    ) -> Vec<Request> {
        self.last_seq += 1;
        let (process, seq) = (table.nodes[name].spec.process.id, self.last_seq);
        let reports = Vec::from_iter(table.groups_of(name).filter_map(report));
        let op = |reports: &[PositionReport]| {
            let op = ReplicationOp::Report { process, seq, seen_rev: 0, reports: reports.to_vec() };
            request(self.sessions[name], op)
        };
        reports.chunks(REPORTS_MAX).map(op).collect()
    }

    /// Completes every election. Each replica reports the position that `position` returns.
    pub fn elect(
        &mut self,
        client: &mut dyn Client,
        position: impl Fn(&GroupRow) -> ReplicaPosition,
    ) {
        let mut table = read_table(client);
        let report = |group: &GroupRow| {
            let report = PositionReport::new(group.id, position(group));
            let detached_in = Some(group.round);
            (group.phase == GroupPhase::Electing)
                .then_some(PositionReport { detached_in, ..report })
        };
        let reports = table.nodes.keys().flat_map(|name| self.reports(&table, name, report));
        run_all(client, reports);
        // The ledger postpones some elections.
        for _ in 0..1_000 {
            table = read_table(client);
            if table.groups.values().all(|group| group.phase != GroupPhase::Electing) {
                break;
            }
            (0..20).for_each(|_| _ = client.apply(SessionId(0), Op::Tick));
        }
        let winners =
            Vec::from_iter(table.groups.values().filter_map(|group| match &group.phase {
                GroupPhase::Elected(elect) => Some((group, elect.session.unwrap())),
                GroupPhase::Serving => None,
                GroupPhase::Electing => panic!("{group:?}"),
            }));
        let key = |group: &GroupRow| group_lock_key(&group.name).unwrap();
        let acquire = |&(group, session): &(&GroupRow, SessionId)| {
            let (spec, req) = (Spec { ttl_ms: TTL_MS, ..Spec::default() }, group.round);
            request(session, Op::Acquire { key: key(group), spec, wait_ms: None, req })
        };
        let grants = run_all(client, winners.iter().map(acquire));
        let promote = |(&(group, session), grant): (&(&GroupRow, SessionId), Outcome)| {
            let Outcome::Granted { token, .. } = grant else { panic!("{grant:?}") };
            let step = PrimaryOp::Promoted { lease_ttl: group.settings.lease_ttl };
            let lock = RequiredLock { key: key(group), token };
            request(session, ReplicationOp::Primary { lock, step })
        };
        run_all(client, winners.iter().zip(grants).map(promote));
    }
}

/// Registers shard hosts that all share the same `groups` groups, and creates those.
pub fn create_wide_groups(client: &mut dyn Client, fleet: &mut Fleet, groups: usize) {
    let servers = Vec::from_iter((0..REPLICAS_MAX).map(wide_server));
    fleet.register(client, servers.iter().map(|name| (name.clone(), vec![host(None)])).collect());
    let config = GroupConfig::new().mode(ReplicationMode::Async).require_majority(true);
    let create = |number| {
        let spec =
            GroupSpec { config: config.clone(), ..GroupSpec::new(&wide_group(number), &servers) };
        command(ReplicationCommand::CreateGroup { spec, token_jump: 0 })
    };
    run_all(client, (0..groups).map(create));
}

/// Creates groups of three replica hosts, on servers that have the most hosts.
pub fn create_ordinary_groups(client: &mut dyn Client, fleet: &mut Fleet, groups: usize) {
    let names = Vec::from_iter((0..groups).map(|number| format!("db-{number:05}")));
    for (rack, names) in names.chunks(REPLICA_HOSTS_MAX).enumerate() {
        let servers = ["a", "b", "c"].map(|zone| format!("db-{rack}-{zone}"));
        let hosts = Vec::from_iter(names.iter().cloned().map(Some).map(host));
        fleet.register(client, servers.iter().map(|name| (name.clone(), hosts.clone())).collect());
        let create = |name: &String| {
            let spec = GroupSpec::new(name, &servers);
            command(ReplicationCommand::CreateGroup { spec, token_jump: 0 })
        };
        run_all(client, names.iter().map(create));
    }
}

/// Returns a migration of every second shard in a block, from the first group to the second.
pub fn migration(block: usize) -> ReplicationCommand {
    let shards = (0..RANGES_MAX).map(|n| (2 * (block * RANGES_MAX + n)) as u32);
    let ranges = shards.map(|shard| ShardRange { first: shard, last: shard }).collect();
    ReplicationCommand::Migrate { ranges, to: wide_group(1), max_pause: None }
}

pub fn fill_groups(client: &mut dyn Client, scale: Scale) -> (Fleet, Attack) {
    let (mut fleet, wide) = (Fleet::default(), scale.of(SERVER_GROUPS_MAX).max(2));
    create_wide_groups(client, &mut fleet, wide);
    create_ordinary_groups(client, &mut fleet, scale.of(GROUPS_MAX) - wide);
    fleet.elect(client, |_| ReplicaPosition::Empty);
    // One place stays free, so that others can still register.
    let spares = (fleet.sessions.len() + 1..scale.of(NODES_MAX)).map(|n| format!("spare-{n}"));
    let spares = Vec::from_iter(spares);
    let spare = |name: &String| (name.clone(), vec![host(Some(wide_group(0)))]);
    fleet.register(client, spares.iter().map(spare).collect());
    let define = || ReplicationCommand::DefineShards { number: SHARDS_MAX, owners: Vec::new() };
    let migrations = scale.of(MIGRATIONS_MAX);
    run_all(client, [define()].into_iter().chain((0..migrations).map(migration)).map(command));

    // Each restart of a server lets the same reports count again.
    let (table, server) = (read_table(client), wide_server(REPLICAS_MAX - 1));
    let mut requests = Vec::new();
    for (id, persistence) in [(1, Persistence::None), (2, Persistence::Fsync)] {
        let host = HostSpec {
            id: ReplicaId(id),
            address: id.to_string(),
            persistence: Some(persistence),
            unhealthy: (id == 1).then(|| "u".repeat(NOTE_MAX)),
            ..host(None)
        };
        requests.push(fleet.join(&server, server_spec(1, vec![host]), None));
        let report = |group: &GroupRow| {
            let report = PositionReport::new(group.id, ReplicaPosition::Resyncing);
            Some(PositionReport { has_regressed: true, replica_id: ReplicaId(id), ..report })
        };
        requests.push(fleet.reports(&table, &server, report).remove(0));
    }
    let decommissioned = spares.into_iter().take(COMMAND_NODES_MAX).chain([server.clone()]);
    let commands = [
        ReplicationCommand::Evacuate(server.clone()),
        ReplicationCommand::Decommission(decommissioned.rev().take(COMMAND_NODES_MAX).collect()),
        ReplicationCommand::Restore(server),
        ReplicationCommand::DropGroup(wide_group(1)),
        migration(migrations - 1),
    ];
    requests.extend(commands.map(command));

    let groups = (0..wide.min(REPLICA_HOSTS_MAX)).map(|n| (wide_group(n), None)).collect();
    let topologies = TopologyQuery { prefix: String::new(), range: TopologyRange::Page(None) };
    let queries = [
        ReplicationQuery::Page(None),
        ReplicationQuery::Page(Some(PageCursor::Group(GroupId(0)))),
        ReplicationQuery::Page(Some(PageCursor::Migration(0))),
        ReplicationQuery::Changes(table.rev),
        ReplicationQuery::Scope(TableScope { node: wide_server(0), groups, since: 0 }),
        ReplicationQuery::Progress((1..=REPORTS_MAX as u32).map(GroupId).collect()),
        ReplicationQuery::Topologies(topologies),
    ];
    (fleet, Attack { requests, queries: queries.map(table_query).into() })
}

/// Returns the operation of a group's primary, which must have an epoch.
pub fn primary_op(fleet: &Fleet, group: &GroupRow, step: PrimaryOp) -> Request {
    let token: Token = group.epoch().unwrap();
    let lock = RequiredLock { key: group_lock_key(&group.name).unwrap(), token };
    request(fleet.sessions[group.last_primary().unwrap()], ReplicationOp::Primary { lock, step })
}

/// Returns the name of a catalog kind. The names have the longest common prefix.
pub fn kind(number: usize) -> String {
    let letter = |digit: usize| char::from(b'a' + digit as u8);
    format!("{}{}{}", "k".repeat(KIND_MAX - 2), letter(number / 26), letter(number % 26))
}

/// Returns the longest name of an object.
pub fn object(number: usize) -> ObjectName {
    ObjectName::new(&kind(HOST_KINDS_MAX - 1), &format!("{number:o>OBJECT_NAME_MAX$}"))
}

pub fn create(name: ObjectName, parent: Option<ObjectName>, bytes: usize) -> CatalogStep {
    CatalogStep::Create { name, parent, payload: vec![0; bytes].into(), if_not_exists: false }
}

/// `id` must be unique.
pub fn commit(id: usize, steps: impl IntoIterator<Item = CatalogStep>) -> Request {
    let (id, steps) = (SECRETS + id as u128, steps.into_iter().collect());
    request(SessionId(0), CatalogOp::Commit { id, steps, seed: 1 })
}

/// Registers catalog hosts that support the most kinds.
pub fn open_hosts(client: &mut dyn Client, count: usize) -> Vec<SessionId> {
    let names = Vec::from_iter((0..count).map(|number| format!("{number:h>64}")));
    let sessions = open_sessions(client, &names, SECRETS + (1 << 32));
    let kinds = Vec::from_iter((0..HOST_KINDS_MAX).map(kind));
    let open = CatalogOp::Open { seq: 1, kinds, position: None, seed: 1, checks: false };
    run_all(client, sessions.iter().map(|session| request(*session, open.clone())));
    sessions
}

/// Returns the report of a host that has applied everything, and pins the first `pins` families.
pub fn catalog_report(session: SessionId, seq: u64, pins: usize) -> Request {
    let old_versions = (1..=pins as u64).map(|family| FamilyVersion { family, version: 0 });
    let (old_versions, error) = (old_versions.collect(), "e".repeat(HOST_ERROR_MAX));
    request(
        session,
        CatalogOp::Report { registration: 1, seq, applied: u64::MAX, old_versions, error },
    )
}

pub fn catalog_queries() -> Vec<Query> {
    let queries = [
        CatalogQuery::Batches(0),
        CatalogQuery::Objects(0),
        CatalogQuery::PendingHosts { version: 0, family: 0 },
        CatalogQuery::PendingHosts { version: 1, family: 0 },
        CatalogQuery::PendingHosts { version: 0, family: u64::MAX },
        CatalogQuery::Hosts,
        CatalogQuery::Changes(u64::MAX),
    ];
    queries.map(|query| Query::Component(ComponentQuery::Catalog(query))).into()
}

/// Fills the catalog while its last host stalls, so that almost nothing converges.
fn fill_catalog(client: &mut dyn Client, scale: Scale) -> Attack {
    // Until the hosts register, this family's changes converge at once.
    let (root, quarter) = (object(usize::MAX), EFFECTS_MAX / 4);
    run_all(client, [commit(usize::MAX, [create(root.clone(), None, 0)])]);
    let child = |n| create(object(usize::MAX - 1 - n), Some(root.clone()), 0);
    let children =
        |part| commit(usize::MAX - 1 - part, (part * quarter..(part + 1) * quarter - 1).map(child));
    run_all(client, (0..4).map(children));
    let hosts = open_hosts(client, scale.of(HOSTS_MAX - 1));
    let object_bytes = KIND_MAX + OBJECT_NAME_MAX + OBJECT_BYTES as usize;
    // Four batches' worth stays free, for the family above and for the attack.
    let batches = (scale.of(CATALOG_MAX as usize) / (STEPS_MAX * object_bytes)).saturating_sub(4);
    let creates =
        |batch| (0..STEPS_MAX).map(move |n| create(object(batch * STEPS_MAX + n), None, 0));
    for batch in 0..batches {
        run_all(client, [commit(batch, creates(batch))]);
    }
    let reports = hosts.iter().rev().skip(1).enumerate();
    let pins = |number: usize| if number < 16 { OLD_VERSIONS_MAX } else { 0 };
    run_all(client, reports.map(|(number, session)| catalog_report(*session, 1, pins(number))));
    // A batch that fails in its last step is executed, undone, and not remembered.
    let fails = || create(object(0), Some(object(usize::MAX / 2)), 0);
    let drop = CatalogStep::Drop { name: root, cascade: true, if_exists: false };
    let requests = vec![
        commit(batches, creates(batches).skip(1).chain([fails()])),
        commit(batches, [drop, fails()]),
    ];
    Attack { requests, queries: catalog_queries() }
}
