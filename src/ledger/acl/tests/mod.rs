//! Tests for ACL parsing and for the permission that each operation and query requires.

#[allow(clippy::unwrap_used, clippy::panic)]
mod charges;

use super::super::catalog::{CatalogOp, CatalogStep, ObjectEdit, ObjectName};
use super::super::gossip::{GossipKeyOp, GossipOp, GossipSecret};
use super::super::replication::ReplicationOp;
use super::super::schedules::{OrchOp, OrchQuery, StatusCursor};
use super::super::testing::bounds_probe::{FIELDS, session_request, setup_requests};
use super::super::{
    ClaimOp, ClaimQuery, ClientUsage, ComponentOp, ComponentQuery, ComponentResult, GateOp,
    HISTORY_WATCH_KEY, IssuedLeaseOp, IssuedLeaseQuery, KeyPattern, Ledger, Op, Query, QueryResult,
    Request, RequiredLock, Spec,
};
use super::*;
use crate::base::{Key, SessionId, Status, Token};
use crate::ledger::ClaimPage;
use crate::ledger::gossip::GossipQuery;
use crate::ledger::{HistoryQuery, HistoryRange};

const TEXT: &str = "
# client   prefix    permissions
web*       orders/*  lock        # the shop
metrics    *         read
ops        *         revoke,schedule admin
batch      quota     50%
web*       quota     5%
";

fn empty_ledger() -> Ledger {
    Ledger::new(crate::ledger::Params::default())
}

fn table(text: &str) -> AclTable {
    AclTable::parse(text).unwrap()
}

#[test]
fn parses_permissions_and_quotas() {
    let table = table(TEXT);
    let allows = |client, permission, name: &str| table.allows(client, permission, name.as_bytes());
    assert!(allows(Some("web7"), Permission::Lock, "orders/1"));
    assert!(allows(Some("web"), Permission::Read, "orders/1"), "lock implies read");
    assert!(!allows(Some("web"), Permission::Lock, "order"));
    assert!(!allows(Some("we"), Permission::Lock, "orders/1"));
    assert!(!allows(Some("web"), Permission::Revoke, "orders/1"));
    assert!(!allows(None, Permission::Read, "orders/1"), "an anonymous client matches only *");
    assert!(
        allows(Some("ops"), Permission::Admin, "")
            && !allows(Some("metrics"), Permission::Admin, "")
    );
    assert_eq!([table.quota("batch"), table.quota("web1"), table.quota("ops")], [50, 5, 10]);
    assert!(!table.allows_all() && !table.is_empty());
}

#[test]
fn acl_without_rules_allows_everything() {
    for text in ["", "# nothing\n\n", "web quota 20%"] {
        assert!(
            table(text).allows_all() && table(text).allows(None, Permission::Admin, b""),
            "{text}"
        );
    }
}

#[test]
fn parse_errors_name_the_line() {
    let cases = [
        ("ops * admin\nweb orders/", "line 2: missing permission"),
        ("ops * admin\n\nweb", "line 3: missing prefix"),
        ("web * lok", "line 1: unknown permission \"lok\"; expected one of read, lock, revoke"),
        ("w*b * lock", "line 1: w*b: `*` is allowed only at the end"),
        ("ops x/ admin", "line 1: `admin` applies to the whole cluster"),
        ("db pay serve", "line 1: `serve` applies to groups; grant it on tenure/group/NAME"),
        ("web * lock", "no client could change the ACL"),
        ("web quota 0%", "line 1: quota 0% is not between 1% and 100%"),
        ("web quota 101%", "line 1: quota 101% is not between"),
        ("web quota 50", "line 1: a quota must be a percentage; write 50%"),
        ("web \"jobs/\" lock", "line 1: prefix \"jobs/\" must not be quoted"),
    ];
    for (text, expected) in cases {
        let error = AclTable::parse(text).unwrap_err();
        assert_eq!(error.status(), Status::InvalidArgument);
        assert!(error.message().contains(expected), "{text:?}: {error}");
    }
    let long = "#".repeat(ACL_MAX + 1);
    assert!(AclTable::parse(&long).unwrap_err().message().contains("exceeds the limit"));
}

// A newer version may have written a line that this version cannot parse.
#[test]
fn unknown_stored_line_grants_nothing() {
    let table = AclTable::parse_lenient("web * fly");
    assert!(!table.allows_all() && !table.allows(Some("web"), Permission::Read, b"x"));
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

/// Builds a catalog commit that renames an object.
fn rename(from: &str, to: &str) -> Op {
    let (name, edit) = (ObjectName::new("k", from), ObjectEdit::Rename(to.into()));
    let steps = vec![CatalogStep::Alter { name, edit, expected: None, if_exists: false }];
    Op::Component(ComponentOp::Catalog(CatalogOp::Commit { id: 1, steps, seed: 1 }))
}

/// Returns every operation that requires a permission, paired with that permission.
fn protected() -> Vec<(Permission, Op)> {
    let (key, token) = (key("x"), Token(1));
    let by = RequiredLock { key: key.clone(), token };
    let spec = Spec::default();
    let orch = |op| (Permission::Schedule, Op::from(op));
    let gates = |op| Op::Component(ComponentOp::Gates(op));
    vec![
        (
            Permission::Lock,
            Op::Acquire { key: key.clone(), spec: spec.clone(), wait_ms: None, req: 1 },
        ),
        (Permission::Lock, Op::AcquireAll { keys: vec![key.clone()], spec, wait_ms: None, req: 1 }),
        (Permission::Lock, Op::HandOver { key: key.clone(), token, to: "a".into() }),
        (
            Permission::Lock,
            Op::from(IssuedLeaseOp::Acknowledge {
                by: by.clone(),
                lease_key: key.clone(),
                epoch: 1,
            }),
        ),
        (
            Permission::Lock,
            Op::from(IssuedLeaseOp::Extend { by, lease_key: key.clone(), epoch: 1, ttl_ms: 1000 }),
        ),
        (
            Permission::Lock,
            Op::Component(ComponentOp::Claims(ClaimOp::Claim {
                job: key.clone(),
                tick_ms: 1,
                nonce: 1,
            })),
        ),
        (Permission::Lock, gates(GateOp::Campaign { lease_key: key.clone(), gate: "g".into() })),
        (
            Permission::Lock,
            gates(GateOp::SetRecord {
                lease_key: key.clone(),
                token: Token(1),
                sequence: 0,
                record: vec![1],
            }),
        ),
        (Permission::Revoke, Op::ForceRelease { key: key.clone(), token: None, delay_ms: None }),
        (
            Permission::Revoke,
            Op::ForceReleaseUpTo { key: key.clone(), max_token: Token(1), delay_ms: 0 },
        ),
        (
            Permission::Revoke,
            Op::RevokeUpTo {
                key: key.clone(),
                max_token: Token(1),
                reason: String::new(),
                force_after_ms: None,
            },
        ),
        (
            Permission::Revoke,
            Op::Revoke { key, token: None, reason: String::new(), force_after_ms: None },
        ),
        orch(OrchOp::Remove { schedule: "x".into(), expected: None }),
        orch(OrchOp::Unpause { schedule: Some("x".into()) }),
        (Permission::Admin, Op::Component(ComponentOp::Acl(AclOp::Set(String::new())))),
        (Permission::Admin, Op::EndSessions { name: "x".into(), from: Default::default() }),
        (
            Permission::Admin,
            Op::EndSessionsUpTo { name: "x".into(), from: SessionId(0), max_session: SessionId(1) },
        ),
        (Permission::Ddl, rename("x", "x1")),
    ]
}

#[test]
fn each_operation_requires_its_permission() {
    for (permission, op) in protected() {
        let request = session_request(op);
        for granted in Permission::ALL {
            let names = match granted {
                Permission::Admin => "*",
                Permission::Serve => "tenure/group/x",
                _ => "x*",
            };
            let table = table(&format!("web {names} {}\nops * admin", granted.as_str()));
            let result = table.check_request(&empty_ledger(), Some("web"), &request);
            assert_eq!(
                result.is_ok(),
                granted == permission,
                "{} for {request:?}",
                granted.as_str()
            );
            if let Err(error) = result {
                assert_eq!(error.status(), Status::Forbidden);
                assert!(error.message().contains(permission.as_str()), "{error}");
            }
            assert!(table.check_request(&empty_ledger(), Some("other"), &request).is_err());
        }
        let elsewhere = table("web y* lock revoke schedule\nops * admin");
        assert!(
            elsewhere.check_request(&empty_ledger(), Some("web"), &request).is_err(),
            "other names"
        );
        assert!(
            table("").check_request(&empty_ledger(), None, &request).is_ok(),
            "an empty ACL allows everything"
        );
    }
}

#[test]
fn no_operation_is_admitted_without_a_permission() {
    let (table, ledger) = (table("ops * admin"), empty_ledger());
    let mut fixture = crate::ledger::testing::samples::ScaledLedger::new(100);
    for sample in crate::ledger::testing::samples::operations() {
        let op = sample.build(&mut fixture);
        let is_for_members = matches!(
            op,
            Op::Client(_)
                | Op::Audited(_)
                | Op::Component(ComponentOp::History(_) | ComponentOp::Acl(AclOp::SetDefault(_)))
                | Op::Component(ComponentOp::Replication(ReplicationOp::Observe(_)))
        );
        for session in [SessionId(0), SessionId(1)] {
            let expected = match op {
                Op::CloseSession if session.0 != 0 => Ok(()),
                _ if is_for_members => Err(Status::InvalidArgument),
                _ => Err(Status::Forbidden),
            };
            let request = Request { session, seq: 0, op: op.clone() };
            for client in [Some("stranger"), None] {
                let result = table.check_request(&ledger, client, &request);
                assert_eq!(result.map_err(|error| error.status()), expected, "{request:?}");
            }
        }
    }
}

#[test]
fn operation_without_names_still_needs_a_permission() {
    for op in [
        Op::AcquireAll { keys: Vec::new(), spec: Spec::default(), wait_ms: None, req: 1 },
        Op::Cancel { keys: Vec::new(), req: 1 },
        CatalogOp::Commit { id: 1, steps: Vec::new(), seed: 1 }.into(),
        crate::ledger::testing::bounds_probe::position_reports(0),
    ] {
        let request = session_request(op);
        let result = table("ops * admin").check_request(&empty_ledger(), Some("web"), &request);
        assert!(result.is_err(), "{request:?}");
    }
}

#[test]
fn rule_for_a_group_matches_no_longer_name() {
    let table =
        table("a tenure/group/pay serve revoke\nb tenure/group/pay* serve revoke\nops * admin");
    for (client, is_prefix) in [(Some("a"), false), (Some("b"), true)] {
        for permission in [Permission::Serve, Permission::Revoke, Permission::Read] {
            assert!(table.allows(client, permission, b"tenure/group/pay"));
            assert_eq!(table.allows(client, permission, b"tenure/group/pay2"), is_prefix);
            assert_eq!(table.groups(client, permission).contains("pay2"), is_prefix);
        }
        let prefix = b"tenure/group/pay";
        assert_eq!(
            table.check_watch(client, &KeyPattern::Prefix(prefix.into())).is_ok(),
            is_prefix
        );
        assert_eq!(table.readable(client, prefix).contains(&key("tenure/group/pay2")), is_prefix);
    }
}

// A mistyped name could lock out all operators.
#[test]
fn client_cannot_remove_its_own_admin_permission() {
    let table = table("ops * admin");
    let set =
        |text: &str| session_request(Op::Component(ComponentOp::Acl(AclOp::Set(text.into()))));
    let rejected =
        table.check_request(&empty_ledger(), Some("ops"), &set("osp * admin")).unwrap_err();
    assert_eq!(rejected.status(), Status::InvalidArgument);
    assert!(rejected.message().contains("would remove your own `admin` permission"), "{rejected}");
    table.check_request(&empty_ledger(), Some("ops"), &set("op* * admin")).unwrap();
    table.check_request(&empty_ledger(), Some("ops"), &set("")).unwrap();
    assert!(
        table
            .check_query(Some("ops"), &Query::Component(ComponentQuery::Acl(AclQuery::Text)))
            .is_ok()
    );

    let first = AclTable::default();
    assert!(
        first.check_request(&empty_ledger(), None, &set("ops * admin")).is_err(),
        "without a certificate"
    );
    first.check_request(&empty_ledger(), None, &set("* * lock admin")).unwrap();
}

// A client whose permissions were removed must still be able to release its locks.
#[test]
fn lock_holder_needs_no_permission_to_renew_and_release() {
    let mut holding = empty_ledger();
    let entry = crate::ledger::LogEntry { ops: setup_requests(), ..Default::default() };
    holding.apply(
        crate::ledger::LogId { term: 1, index: 1 },
        &entry,
        None,
        &mut Vec::new(),
        &mut Vec::new(),
    );
    let (table, token) = (table("ops * admin"), Token(1));
    let own = [
        Op::RenewSession,
        Op::CloseSession,
        Op::ReleaseAll,
        Op::Release { key: key("x"), token },
        Op::Renew { key: key("x"), token, ttl_ms: 1000 },
        Op::Cancel { keys: vec![key("x")], req: 1 },
        Op::Annotate { key: key("x"), token, metadata: Vec::new() },
    ];
    for op in own {
        table.check_request(&holding, Some("web"), &session_request(op)).unwrap();
    }
    let open = Op::OpenSession { secret: 1, name: "web".into(), ttl_ms: 1000 };
    assert!(
        table.check_request(&empty_ledger(), Some("web"), &session_request(open.clone())).is_err()
    );
    table.check_request(&empty_ledger(), Some("ops"), &session_request(open)).unwrap();
}

#[test]
fn queries_are_filtered_by_read_permission() {
    let table = table("web x* read\nops * admin");
    let schedules = |query| Query::Component(ComponentQuery::Schedules(query));
    let check = |query| table.check_query(Some("web"), &query).is_ok();
    assert!(check(Query::Lock(key("x1"))) && !check(Query::Lock(key("y"))));
    assert!(check(Query::Holder(key("x1"))) && !check(Query::Holder(key("y"))));
    assert!(check(schedules(OrchQuery::Schedule("x".into()))));
    assert!(!check(schedules(OrchQuery::Schedule("y".into()))));
    assert!(!check(schedules(OrchQuery::Status(StatusCursor::Start))));
    assert!(!check(Query::Component(ComponentQuery::Acl(AclQuery::Text))));
    let watch = |prefix: &[u8]| table.check_watch(Some("web"), &KeyPattern::Prefix(prefix.into()));
    assert!(watch(b"x/").is_ok() && watch(b"").is_err());

    let mut ledger = Ledger::new(crate::ledger::Params::default());
    let ops = setup_requests();
    let hold = |name| {
        session_request(Op::Acquire {
            key: key(name),
            spec: Spec::default(),
            wait_ms: None,
            req: 9,
        })
    };
    let ops = ops.into_iter().chain([hold("a1"), hold("x1"), hold("y1")]).collect();
    let entry = crate::ledger::LogEntry { ops, ..Default::default() };
    let at = crate::ledger::LogId { term: 1, index: 1 };
    ledger.apply(at, &entry, None, &mut Vec::new(), &mut Vec::new());
    let first = Query::Locks { prefix: Vec::new(), after: None, limit: 1 };
    let QueryResult::Locks(seen, _) = ledger.query_as(&table, Some("web"), &first) else {
        unreachable!()
    };
    // Locks that the client may not read sort before `x1`. They must not count against the limit.
    assert_eq!(seen.iter().map(|l| l.key.as_bytes()).collect::<Vec<_>>(), [b"x1"]);
    let QueryResult::Sessions(seen, _) =
        ledger.query_as(&table, Some("s"), &Query::Sessions { start: 0 })
    else {
        unreachable!()
    };
    assert_eq!(seen.len(), 1, "its own session");
    let claim = |job| ClaimOp::Claim { job: key(job), tick_ms: 1, nonce: 1 };
    let ops = ["a1", "x1", "y1"]
        .map(|job| session_request(Op::Component(ComponentOp::Claims(claim(job)))));
    let entry = crate::ledger::LogEntry { ops: ops.into(), ..Default::default() };
    let at = crate::ledger::LogId { term: 1, index: 2 };
    ledger.apply(at, &entry, None, &mut Vec::new(), &mut Vec::new());
    let jobs = ClaimQuery { prefix: Vec::new(), limit: 1, after: None };
    let jobs = Query::Component(ComponentQuery::Claims(jobs));
    let QueryResult::Component(ComponentResult::Claims(ClaimPage { claims: seen })) =
        ledger.query_as(&table, Some("web"), &jobs)
    else {
        unreachable!()
    };
    assert_eq!(seen.iter().map(|claim| claim.job.as_bytes()).collect::<Vec<_>>(), [b"x1"]);
    let leases = IssuedLeaseQuery { prefix: Vec::new(), limit: 9, after: None };
    assert!(check(Query::Component(ComponentQuery::IssuedLeases(leases))));
}

#[test]
fn events_are_filtered_by_read_permission() {
    let table = table("web x* read\nops * admin");
    let mut ledger = Ledger::new(crate::ledger::Params::default());
    let spec = Spec::default();
    let hold = |name| Op::Acquire { key: key(name), spec: spec.clone(), wait_ms: None, req: 9 };
    let force = |name| Op::ForceRelease { key: key(name), token: None, delay_ms: None };
    let ops = [hold("x1"), hold("y1"), force("x1"), force("y1")].map(session_request);
    let ops = setup_requests().into_iter().chain(ops).collect();
    let entry = crate::ledger::LogEntry { ops, ..Default::default() };
    let at = crate::ledger::LogId { term: 1, index: 1 };
    ledger.apply(at, &entry, None, &mut Vec::new(), &mut Vec::new());
    let query =
        Query::Component(ComponentQuery::History(HistoryQuery::Range(HistoryRange::latest(100))));
    table.check_query(Some("web"), &query).unwrap();
    let seen = |client| match ledger.query_as(&table, Some(client), &query) {
        QueryResult::Component(ComponentResult::History(page)) => {
            page.entries.into_iter().map(|entry| entry.event.name.unwrap()).collect::<Vec<_>>()
        }
        _ => unreachable!(),
    };
    assert_eq!((seen("web"), seen("ops")), (vec![key("x1")], vec![]));
    let changes = KeyPattern::Key(Key::new(HISTORY_WATCH_KEY).unwrap());
    table.check_watch(Some("web"), &changes).unwrap();
    assert!(table.check_watch(Some("stranger"), &changes).is_err());
}

#[test]
fn rename_requires_ddl_permission_on_both_names() {
    let table = table("web x* ddl\nhost tenure/catalog lock\nops * admin");
    let allows = |client, op| {
        table.check_request(&empty_ledger(), Some(client), &session_request(op)).is_ok()
    };
    assert!(allows("web", rename("x", "x1")) && !allows("web", rename("x", "y")));
    let open =
        CatalogOp::Open { seq: 1, kinds: Vec::new(), position: None, seed: 1, checks: false };
    let open = Op::Component(ComponentOp::Catalog(open));
    assert!(allows("host", open.clone()) && !allows("web", open), "only hosts may register");
}

#[test]
fn only_participants_can_read_gossip_keys() {
    let table = table("web tenure/ lock\nmetrics * read\nops * admin");
    let join = GossipOp::Join { address: "h:1".into(), secret: GossipSecret::default() };
    let rotate = GossipOp::Keys(GossipKeyOp::Rotate(GossipSecret([1; 32])));
    let (join, rotate) = (session_request(join.into()), session_request(rotate.into()));
    let allows =
        |client, request| table.check_request(&empty_ledger(), Some(client), request).is_ok();
    assert!(allows("web", &join) && !allows("metrics", &join));
    assert!(allows("ops", &rotate) && !allows("web", &rotate));

    let query = Query::Component(ComponentQuery::Gossip(GossipQuery { after: 0 }));
    let sees = |client| table.check_query(Some(client), &query).is_ok();
    assert!(sees("web") && !sees("metrics"));
}

#[test]
fn readable_range_matches_read_permission() {
    let table = table("web b/c read\nweb a read\nweb b/ lock\nweb * admin\nops z read");
    let readable = |prefix: &[u8], name: &[u8]| {
        let includes = table.readable(Some("web"), prefix).contains(&Key::new(name).unwrap());
        let allowed = table.allows(Some("web"), Permission::Read, name) && name.starts_with(prefix);
        assert_eq!(includes, allowed, "{prefix:?} {name:?}");
        includes
    };
    for prefix in [&b""[..], b"a", b"b", b"b/", b"b/c/d", b"z"] {
        for name in [&b"a"[..], b"ax", b"b", b"b/", b"b/b", b"b/c", b"b/c/de", b"b/d", b"z"] {
            readable(prefix, name);
        }
    }
    assert!(readable(b"", b"b/c/d") && !readable(b"a", b"b/c/d"));
}

#[test]
fn quotas_count_sessions_and_locks_by_name() {
    let params = crate::ledger::Params { max_locks: 100, max_sessions: 100, ..Default::default() };
    let mut ledger = Ledger::new(params);
    let mut index = 0;
    let mut apply = |ledger: &mut Ledger, ops: Vec<Request>| {
        index += 1;
        let at = crate::ledger::LogId { term: 1, index };
        let entry = crate::ledger::LogEntry { ops, ..Default::default() };
        let mut outcomes = Vec::new();
        ledger.apply(at, &entry, None, &mut outcomes, &mut Vec::new());
        outcomes
    };
    let open = |secret, name: &str| Request {
        session: SessionId(0),
        seq: 0,
        op: Op::OpenSession { secret, name: name.into(), ttl_ms: 600_000 },
    };
    let opened = apply(&mut ledger, vec![open(1, "web"), open(2, "web"), open(3, "ops")]);
    let crate::ledger::Outcome::Session { id, .. } = opened[0] else { unreachable!() };
    let acquire = |n: usize| Request {
        session: id,
        seq: 0,
        op: Op::Acquire {
            key: key(&format!("k{n}")),
            spec: Spec { ttl_ms: 600_000, ..Spec::default() },
            wait_ms: None,
            req: n as u64,
        },
    };
    apply(&mut ledger, (0..9).map(acquire).collect());
    let usage = |name: &str, sessions, locks| ClientUsage { name: name.into(), sessions, locks };
    let seen = |ledger: &Ledger| ledger.sessions.names.usages("");
    assert_eq!(seen(&ledger), [usage("ops", 1, 0), usage("web", 2, 9)]);

    let table = table("batch quota 50%");
    let check_quota = |ledger: &Ledger, client, pending, request: &Request| {
        let pending = Demand { locks: pending, ..Demand::default() };
        table.check_quota(ledger, client, (pending, pending), request)
    };
    check_quota(&ledger, Some("web"), 0, &acquire(10)).unwrap();
    let full = check_quota(&ledger, Some("web"), 1, &acquire(10)).unwrap_err();
    assert_eq!(full.status(), Status::Limit);
    assert!(full.message().contains("client web is using 10 of its quota of 10;"), "{full}");
    check_quota(&ledger, Some("batch"), 40, &acquire(10)).unwrap();
    check_quota(&ledger, None, 87, &acquire(10)).unwrap();
    let reserved = check_quota(&ledger, None, 88, &acquire(10)).unwrap_err();
    assert!(reserved.message().contains("max_locks: limit of 97 reached"), "{reserved}");

    let mut restore = super::super::Restore::new();
    ledger.snapshot(&mut |part| restore.push(part)).unwrap();
    let mut copy = restore.finish().unwrap();
    assert_eq!(seen(&copy), seen(&ledger), "usage is rebuilt on restore");
    let close = Request { session: id, seq: 0, op: Op::CloseSession };
    apply(&mut copy, vec![close]);
    assert_eq!(seen(&copy), [usage("ops", 1, 0), usage("web", 1, 0)]);
}

#[test]
fn acl_survives_a_snapshot() {
    let mut ledger = Ledger::new(crate::ledger::Params::default());
    let set = Op::Component(ComponentOp::Acl(AclOp::Set(TEXT.into())));
    let entry = crate::ledger::LogEntry { ops: vec![session_request(set)], ..Default::default() };
    let at = crate::ledger::LogId { term: 1, index: 1 };
    ledger.apply(at, &entry, None, &mut Vec::new(), &mut Vec::new());
    let mut restore = super::super::Restore::new();
    ledger.snapshot(&mut |part| restore.push(part)).unwrap();
    let copy = restore.finish().unwrap();
    assert_eq!(*copy.acl(), table(TEXT));
    assert_eq!(copy.state_hash().unwrap(), ledger.state_hash().unwrap());
    assert!(FIELDS.iter().any(|field| field.name == "acl"), "the size limit is tested");
}

#[test]
fn rules_of_one_client_are_limited() {
    let rules = |client: &str, count| {
        String::from_iter((0..count).map(|n| format!("{client} {n}/ lock\n")))
    };
    let text = |count| {
        [rules("web-1", 200), rules("web*", count), rules("db", 256), "ops * admin".into()].concat()
    };
    assert!(table(&text(56)).allows(Some("web-1"), Permission::Lock, b"199/x"));
    let error = AclTable::parse(&text(57)).unwrap_err();
    assert!(error.message().contains("257 rules apply to client web-1"), "{error}");
}
