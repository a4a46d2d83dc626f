//! Runs a sample of every operation and query.

use std::mem::swap;
use std::time::Duration;

use super::{Case, repeat};
use crate::base::{SessionId, codec};
use crate::counter::measure;
use crate::ledger::testing::samples::{ScaledLedger, operations, queries};
use crate::ledger::{AclTable, KeyPattern, Op, Outcome, Query, SESSION};
use crate::load::{self, Client, Scale, request};
use crate::member::{ENTRY_OPERATIONS, Member};

pub const CASES: &[Case] = &[
    ("samples::cost_is_logarithmic_in_the_locks", cost_is_logarithmic_in_the_locks),
    ("samples::every_table_is_full", every_table_is_full),
    ("samples::a_client_with_every_session_is_removed", a_client_with_every_session_is_removed),
];

struct Cost {
    name: String,
    cost: Duration,
    result_bytes: u32,
}

fn measure_all(size: u64) -> Vec<Cost> {
    let (mut fixture, mut costs) = (ScaledLedger::new(size), Vec::new());
    let acl = AclTable::parse("admin * read admin\nguest elsewhere/ read").unwrap();
    for sample in queries() {
        let query = sample.build(&mut fixture);
        // This query visits one page of sessions, however few of them the client may read.
        let clients = if matches!(query, Query::Sessions { .. }) { 1 } else { 2 };
        for client in ["admin", "guest"].into_iter().take(clients) {
            let (result, cost) = measure(|| {
                acl.check_query(Some(client), &query).ok()?;
                Some(fixture.ledger.query_as(&acl, Some(client), &query))
            });
            let result_bytes = result.map_or(0, |result| codec::length(&result) as u32);
            costs.push(Cost { name: format!("{client}: {}", sample.name), cost, result_bytes });
        }
    }
    let pattern = KeyPattern::Prefix(fixture.last_keys());
    let (_, cost) = measure(|| fixture.ledger.watch_start(&fixture.watches, &pattern));
    costs.push(Cost { name: "watch".into(), cost, result_bytes: 0 });
    for sample in operations() {
        let op = sample.build(&mut fixture);
        let ends_locks = matches!(op, Op::CloseSession | Op::ReleaseAll);
        let session = if ends_locks { fixture.new_session() } else { SESSION };
        let (_, cost) = measure(|| fixture.apply(session, op));
        costs.push(Cost { name: sample.name.into(), cost, result_bytes: 0 });
    }
    costs
}

/// `max_locks` and `max_sessions` can be raised, so nothing may be linear in those tables.
fn cost_is_logarithmic_in_the_locks(member: &mut Member) {
    const PER_RESULT_BYTE: Duration = Duration::from_nanos(100);
    const SLACK: Duration = Duration::from_micros(20);
    let [small, large] = [100, 100_000].map(measure_all);
    for (small, large) in small.iter().zip(&large) {
        // log(100,000) / log(100) is 2.5. The rest is room for the uneven fill of B-tree nodes.
        let limit = 4 * small.cost + SLACK + PER_RESULT_BYTE * large.result_bytes;
        member.check(&small.name, large.cost <= limit, || {
            format!("the cost grew from {:?} to {:?}", small.cost, large.cost)
        });
    }
}

fn every_table_is_full(member: &mut Member) {
    let mut fixture = ScaledLedger::new(100);
    swap(&mut fixture.ledger, &mut member.ledger);
    for attack in load::fill(member, Scale(100)) {
        repeat(member, &attack);
    }
    for sample in queries() {
        swap(&mut fixture.ledger, &mut member.ledger);
        let query = sample.build(&mut fixture);
        swap(&mut fixture.ledger, &mut member.ledger);
        member.query(&query).unwrap();
    }
    for sample in operations() {
        swap(&mut fixture.ledger, &mut member.ledger);
        let op = sample.build(&mut fixture);
        let session = if op == Op::CloseSession { fixture.new_session() } else { SESSION };
        swap(&mut fixture.ledger, &mut member.ledger);
        // Only a full entry shows a small error in an estimate beside the cost that has none.
        // Two samples acquire one shared lock, and must leave room for the later ones.
        let is_acquire = matches!(op, Op::Acquire { .. } | Op::AcquireAll { .. });
        let copies = if is_acquire { ENTRY_OPERATIONS / 3 } else { ENTRY_OPERATIONS };
        member.run(vec![request(session, op); copies]);
    }
    // Every session expires, with all that it owns.
    member.advance(Duration::from_millis(load::TTL_MS.into()) + Duration::from_secs(60));
}

fn a_client_with_every_session_is_removed(member: &mut Member) {
    let name = "n".repeat(crate::base::ids::NODE_ID_MAX);
    let open = |secret| Op::OpenSession { secret, name: name.clone(), ttl_ms: load::TTL_MS };
    member.run((1..60_000).map(|secret| request(SessionId(0), open(secret))).collect());
    let mut cursor = Some(SessionId(0));
    while let Some(from) = cursor {
        let outcome = member.apply(SessionId(0), Op::EndSessions { name: name.clone(), from });
        let Outcome::SessionsEnded { next, .. } = outcome else { panic!("{outcome:?}") };
        cursor = next;
    }
    member.advance(Duration::ZERO);
}
