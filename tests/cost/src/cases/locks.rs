//! Hostile states of locks, sessions, the ACL and the small components.

use std::iter::repeat_n;
use std::time::Duration;

use super::{Case, repeat};
use crate::base::{Key, SessionId};
use crate::ledger::gossip::{GOSSIP_HOSTS_MAX, GossipOp, GossipSecret};
use crate::ledger::{
    ACL_MAX, AclOp, ClaimOp, CommandSource, GateOp, HOLDERS_MAX, KEYS_MAX, KeyPattern, LockMode,
    METADATA_MAX, Op, Outcome, PAGE_MAX, Query, REQUEST_NAMES_MAX, RenewalMode, Spec,
};
use crate::load::locks::{FOREVER, acquire, hold, key, keys, long_key, run_all, spec};
use crate::load::{self, Client, Scale, request};
use crate::member::Member;

pub const CASES: &[Case] = &[
    ("locks::full_tables", full_tables),
    ("locks::release_all", release_all),
    ("locks::sessions_end_beside_full_tables", sessions_end_beside_full_tables),
    ("locks::chain_of_multi_key_requests", chain_of_multi_key_requests),
    ("locks::full_queues", full_queues),
    ("locks::many_holders", many_holders),
    ("locks::short_ttls", short_ttls),
    ("locks::released_timers", released_timers),
    ("locks::full_table_of_jobs", full_table_of_jobs),
    ("locks::nested_watches", nested_watches),
    ("locks::largest_acl", largest_acl),
];

const MANY: usize = 200_000;
const EXCLUSIVE: LockMode = LockMode::Exclusive;

fn full_tables(member: &mut Member) {
    let attack = load::locks::fill(member, Scale(100));
    repeat(member, &attack);
    for prefix in ["lock", "lease"] {
        let pattern = KeyPattern::Prefix(prefix.into());
        member
            .step("start a watch", |ledger| ledger.watch_page(&Default::default(), &pattern, None));
    }
}

fn expect_locks(member: &mut Member, expected: usize) {
    let locks = member.ledger.counts().locks;
    member.check("the work ends", locks == expected as u64, || format!("{locks} locks remain"));
}

fn expect_no_waiters(member: &mut Member) {
    let waiting = member.ledger.busiest(b"", 0).waiting;
    member.check("all waiters are served", waiting == 0, || format!("{waiting} still wait"));
}

fn release_all(member: &mut Member) {
    let session = member.open("a", 1);
    hold(member, session, &keys(key, "k", MANY), &spec(EXCLUSIVE));
    member.run(vec![request(session, Op::ReleaseAll)]);
    member.apply(session, Op::CloseSession);
    // The locks have ended, but are still in the table.
    member.query(&Query::Locks { prefix: Vec::new(), after: None, limit: 1 }).unwrap();
    member.advance(Duration::from_millis(1));
    expect_locks(member, 0);
}

fn sessions_end_beside_full_tables(member: &mut Member) {
    let open = |n: usize| {
        let op = Op::OpenSession { secret: n as u128, name: format!("n{n}"), ttl_ms: 1_000 };
        request(SessionId(0), op)
    };
    let id = |outcome| if let Outcome::Session { id, .. } = outcome { id } else { panic!() };
    let sessions = Vec::from_iter(run_all(member, (0..65_536).map(open)).into_iter().map(id));
    let join = GossipOp::Join { address: "h:1".into(), secret: GossipSecret::default() };
    run_all(member, sessions[..GOSSIP_HOSTS_MAX].iter().map(|s| request(*s, join.clone())));
    let campaign = |n: usize| {
        let op = GateOp::Campaign { lease_key: long_key("k", n), gate: "g".into() };
        request(sessions[n % 16], op)
    };
    run_all(member, (0..16_384).map(campaign));
    member.advance(Duration::from_millis(900));
    run_all(member, sessions.iter().map(|session| request(*session, Op::RenewSession)));
    member.advance(Duration::from_millis(200));
    run_all(member, sessions.iter().step_by(2).map(|s| request(*s, Op::CloseSession)));
    member.advance(Duration::from_secs(1));
    let remaining = member.ledger.counts().sessions;
    member.check("all sessions end", remaining == 0, || format!("{remaining} remain"));
}

/// Each request shares one key with the next, so one release unblocks them all.
fn chain_of_multi_key_requests(member: &mut Member) {
    let session = member.open("a", 1);
    for (name, links) in [(key as fn(&str, usize) -> Key, 400), (long_key, 40)] {
        let token = hold(member, session, &[name("k", 0)], &spec(EXCLUSIVE))[0];
        let link = |n: usize| {
            let keys = (0..KEYS_MAX).map(|at| name("k", n * (KEYS_MAX - 1) + at)).collect();
            let (spec, req) = (spec(LockMode::Shared), n as u64);
            request(session, Op::AcquireAll { keys, spec, wait_ms: FOREVER, req })
        };
        run_all(member, (0..links).map(link));
        member.apply(session, Op::Release { key: name("k", 0), token });
        member.advance(Duration::from_millis(1));
        expect_no_waiters(member);
    }
}

fn full_queues(member: &mut Member) {
    let (holder, waiter) = (member.open("a", 1), member.open("b", 2));
    let keys = keys(key, "k", KEYS_MAX);
    hold(member, holder, &keys, &spec(EXCLUSIVE));
    let wait = |key: &Key| request(waiter, acquire(key.clone(), spec(LockMode::Shared), FOREVER));
    run_all(member, keys.iter().flat_map(|key| repeat_n(wait(key), 1_023)));
    member.step("check the quota", |ledger| {
        let acl = ledger.acl();
        for key in keys.iter().cycle().take(REQUEST_NAMES_MAX) {
            acl.check_wait_quota(ledger, "a", key, 0).unwrap();
        }
    });
    let last =
        Op::AcquireAll { keys: keys.clone(), spec: spec(EXCLUSIVE), wait_ms: FOREVER, req: 2 };
    let ops = [last, Op::Cancel { keys: keys.clone(), req: 2 }, Op::Cancel { keys, req: 3 }];
    run_all(member, ops.into_iter().cycle().take(30).map(|op| request(waiter, op)));
    member.apply(holder, Op::CloseSession);
    member.advance(Duration::from_millis(1));
    expect_no_waiters(member);
}

fn many_holders(member: &mut Member) {
    let sessions = [member.open("a", 1), member.open("b", 2)];
    member.watches.add(&KeyPattern::Prefix(Vec::new()));
    let (keys, metadata) = (keys(long_key, "k", 8), vec![7; METADATA_MAX]);
    let spec = Spec { metadata, lock_delay_ms: 100, ..spec(LockMode::Shared) };
    for key in &keys {
        // The history coalesces the losses of one holder, but not those of alternating holders.
        let holder =
            |n: u32| request(sessions[n as usize % 2], acquire(key.clone(), spec.clone(), None));
        member.run((0..8 * HOLDERS_MAX).map(holder).collect());
    }
    let force = |key| request(SessionId(0), Op::ForceRelease { key, token: None, delay_ms: None });
    run_all(member, keys.into_iter().map(force));
    expect_locks(member, 0);
}

/// Each renewal moves the deadline of every grant.
fn short_ttls(member: &mut Member) {
    let session = member.open("a", 1);
    for (keys, n) in keys(key, "k", MANY).chunks(MANY / 16).zip(0..) {
        hold(member, session, keys, &Spec { ttl_ms: 1_000 + n, ..Spec::default() });
    }
    for _ in 0..3 {
        member.advance(Duration::from_millis(700));
        run_all(member, repeat_n(request(session, Op::RenewSession), 1_024));
    }
    expect_locks(member, MANY);
    member.advance(Duration::from_secs(2));
    expect_locks(member, 0);
}

fn released_timers(member: &mut Member) {
    let (session, keys) = (member.open("a", 1), keys(key, "k", MANY));
    let manual = Spec { ttl_ms: 1_000, renew: RenewalMode::Manual, ..Spec::default() };
    let tokens = hold(member, session, &keys, &manual);
    let release = |(key, token)| request(session, Op::Release { key, token });
    run_all(member, keys.into_iter().zip(tokens).map(release));
    member.advance(Duration::from_secs(2));
}

fn full_table_of_jobs(member: &mut Member) {
    let claim =
        |n| request(SessionId(0), ClaimOp::Claim { job: key("j", n), tick_ms: 1, nonce: 1 });
    member.run((0..20_000).map(claim).collect());
}

fn nested_watches(member: &mut Member) {
    let session = member.open("a", 1);
    let keys = keys(long_key, "k", 2_048);
    for length in 1..256 {
        let near_miss = [&keys[0].as_bytes()[..length], b"!"].concat();
        member.watches.add(&KeyPattern::Prefix(near_miss));
    }
    run_all(
        member,
        keys.into_iter().map(|key| request(session, acquire(key, spec(EXCLUSIVE), None))),
    );
}

fn largest_acl(member: &mut Member) {
    let session = member.open("a", 1);
    let mut text = String::from_iter((0..256).map(|n| format!("a {n}/ lock\n")));
    text += "ops * admin\n";
    for n in 0.. {
        if text.len() > ACL_MAX - 32 {
            break;
        }
        text += &format!("{n} x lock\n");
    }
    let set = request(SessionId(0), AclOp::Set(text)).audited(|| CommandSource::local("ops"));
    run_all(member, repeat_n(set.unwrap(), 2));
    let keys = keys(key, "255", KEYS_MAX);
    hold(member, session, &keys, &spec(EXCLUSIVE));
    let all =
        request(session, Op::AcquireAll { keys, spec: spec(EXCLUSIVE), wait_ms: None, req: 1 });
    member.step("check a message", |ledger| {
        for _ in 0..REQUEST_NAMES_MAX / KEYS_MAX {
            ledger.acl().check_request(ledger, Some("a"), &all).unwrap();
        }
    });
    member
        .query_as(Some("a"), &Query::Locks { prefix: Vec::new(), after: None, limit: PAGE_MAX })
        .unwrap();
}
