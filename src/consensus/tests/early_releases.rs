//! *Early releases*: lock releases that the leader acknowledges before they are committed.

use std::time::Duration;

use tokio::time::Instant;

use super::super::MessageLane;
use super::rig::{ClusterRig, acquire, key};
use crate::base::{Key, Result, SessionId, Status, Token};
use crate::consensus::members::admin;
use crate::consensus::proposals::batch::Forwarding;
use crate::consensus::proposals::early_releases::ReleaseOrigin;
use crate::ledger::{KeyPattern, Op, Outcome, Request};
use crate::net::AdminCommand;

/// Submits a release that may be acknowledged early, and returns its result.
async fn release_early(
    rig: &ClusterRig,
    i: usize,
    session: SessionId,
    name: Key,
    token: Token,
) -> Result<Outcome> {
    let (tx, rx) = tokio::sync::oneshot::channel();
    let core = rig.core(i);
    let request = Request { session, seq: 0, op: Op::Release { key: name, token } };
    let done = Box::new(move |r| drop(tx.send(r)));
    core.submit_early(
        &core.submitter(Forwarding::EarlyRelease),
        ReleaseOrigin::Connection,
        request,
        done,
    );
    rx.await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn lost_early_release_leaves_the_lock_held() {
    let mut rig = ClusterRig::start(3, 43).await;
    let session = rig.open_session(0, 600_000).await;
    let token = rig.acquire(0, session, "k").await.unwrap();
    let old = rig.leader().await;
    let others: Vec<usize> = (0..3).filter(|i| *i != old).collect();
    let names: Vec<&str> = others.iter().map(|i| rig.machines[*i].name.as_str()).collect();
    rig.net.partition(&[&rig.machines[old].name], &names);
    let start = Instant::now();
    let outcome = release_early(&rig, old, session, key("k"), token).await.unwrap();
    assert_eq!(outcome, Outcome::Released);
    assert!(start.elapsed() < Duration::from_millis(5), "waited for a peer: {:?}", start.elapsed());
    // The other members never receive the release, so for them the lock is still held.
    let new = rig.leader_among(&others).await;
    assert_eq!(rig.acquire(new, session, "k").await.unwrap_err().status(), Status::Busy);
    rig.kill(old).await;
    rig.boot(old).await.unwrap();
    rig.net.heal();
    rig.converge().await;
    assert_eq!(rig.holder(old, "k").await.unwrap(), Some(token), "the lock changed hands");
    // The retried release commits. A further release finds that the lock is not held, so it must
    // return `NotHolder` instead of an early `Released`.
    assert_eq!(
        release_early(&rig, old, session, key("k"), token).await.unwrap(),
        Outcome::Released
    );
    rig.converge().await;
    assert_eq!(rig.holder(new, "k").await.unwrap(), None);
    let again = release_early(&rig, old, session, key("k"), token).await.unwrap();
    assert!(matches!(again, Outcome::NotHolder { .. }), "{again:?}");
}

#[tokio::test(start_paused = true)]
async fn early_release_is_immediate_and_visible_to_later_reads() {
    let rig = ClusterRig::start(3, 8).await;
    let leader = rig.leader().await;
    let session = rig.open_session(leader, 60_000).await;
    for round in 0..6 {
        let token = rig.acquire(leader, session, "k").await.unwrap();
        let start = Instant::now();
        let outcome = release_early(&rig, leader, session, key("k"), token).await.unwrap();
        assert_eq!(outcome, Outcome::Released);
        assert_eq!(start.elapsed(), Duration::ZERO, "the release waited for the network");
        let reader = (leader + round) % 3;
        assert_eq!(rig.holder(reader, "k").await.unwrap(), None, "read on {reader}");
    }
    rig.converge().await;
}

#[tokio::test(start_paused = true)]
async fn duplicate_release_reports_not_holder() {
    let rig = ClusterRig::start(3, 9).await;
    let leader = rig.leader().await;
    let session = rig.open_session(leader, 60_000).await;
    for member in [leader, (leader + 1) % 3] {
        let token = rig.acquire(leader, session, "k").await.unwrap();
        let first = release_early(&rig, leader, session, key("k"), token);
        let second = release_early(&rig, member, session, key("k"), token);
        let outcomes = tokio::join!(first, second);
        assert_eq!(outcomes.0.unwrap(), Outcome::Released);
        assert_eq!(
            outcomes.1.unwrap(),
            Outcome::NotHolder { current: Token(0) },
            "on member {member}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn read_waits_for_an_unlogged_early_release() {
    let mut rig = ClusterRig::new(3, 11);
    rig.timeout = Duration::from_secs(15);
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    let leader = rig.leader().await;
    let session = rig.open_session(leader, 60_000).await;
    for reader in [leader, (leader + 1) % 3] {
        let token = rig.acquire(leader, session, "k").await.unwrap();
        // Block appends but not heartbeats, so that the leader can still confirm reads.
        let followers = (0..3).filter(|i| *i != leader);
        followers.for_each(|i| rig.net.block_lane(&rig.machines[i].name, MessageLane::Bulk));
        let outcome = release_early(&rig, leader, session, key("k"), token).await.unwrap();
        assert_eq!(outcome, Outcome::Released);
        let heal = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            rig.net.heal();
        };
        let (holder, ()) = tokio::join!(rig.holder(reader, "k"), heal);
        assert_eq!(holder.unwrap(), None, "read on {reader}");
    }
}

fn log_end(rig: &ClusterRig, i: usize) -> u64 {
    rig.core(i).shared.log.ends().0.unwrap().index
}

/// Lets every task run, but no timer fire.
async fn run_ready_tasks() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn release_shares_the_entry_of_the_next_operation() {
    let rig = ClusterRig::start(3, 12).await;
    let leader = rig.leader().await;
    let session = rig.open_session(leader, 60_000).await;
    let mut token = rig.acquire(leader, session, "k").await.unwrap();
    let first = log_end(&rig, leader);
    for _ in 0..10 {
        release_early(&rig, leader, session, key("k"), token).await.unwrap();
        run_ready_tasks().await;
        token = rig.acquire(leader, session, "k").await.unwrap();
    }
    assert_eq!(log_end(&rig, leader) - first, 10);
}

#[tokio::test(start_paused = true)]
async fn release_is_held_only_while_nothing_waits_for_it() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Case {
        Nothing,
        Local,
        Waiter,
        UnappliedWaiter,
        Renewal,
        Read,
        Transfer,
        Watch,
        PrefixWatch,
        OtherWatch,
    }
    use Case::*;
    let watches = [Watch, PrefixWatch, OtherWatch];
    let others = [Nothing, Local, Waiter, UnappliedWaiter, Renewal, Read, Transfer];
    for case in others.into_iter().chain(watches) {
        let rig = ClusterRig::start(3, 13).await;
        let leader = rig.leader().await;
        let core = rig.core(leader);
        let session = rig.open_session(leader, 60_000).await;
        let other = rig.open_session(leader, 90_000).await;
        let token = rig.acquire(leader, session, "k").await.unwrap();
        rig.net.slow_down(Duration::from_millis(5));
        if matches!(case, Waiter | UnappliedWaiter) {
            let queued = rig.submit(leader, other, 1, acquire("k", Some(60_000), 1));
            run_ready_tasks().await;
            if case == Waiter {
                queued.await.unwrap().unwrap();
            }
        }
        let watch = |pattern| core.shared.watches.lock().unwrap().add(&pattern);
        match case {
            Watch => watch(KeyPattern::Key(key("k"))),
            PrefixWatch => watch(KeyPattern::Prefix(Vec::new())),
            OtherWatch => watch(KeyPattern::Key(key("other"))),
            _ => {}
        }
        let (before, start) = (log_end(&rig, leader), Instant::now());
        let origin = if case == Local { ReleaseOrigin::Local } else { ReleaseOrigin::Connection };
        let release = Request { session, seq: 0, op: Op::Release { key: key("k"), token } };
        let from = core.submitter(Forwarding::EarlyRelease);
        core.submit_early(&from, origin, release, Box::new(drop));
        let disturb = async {
            match case {
                Renewal => drop(rig.execute(leader, other, Op::RenewSession).await),
                Read => drop(rig.holder(leader, "k").await),
                Transfer => drop(admin(core.clone(), AdminCommand::TransferLeader(None)).await),
                _ => {}
            }
        };
        let observe = async {
            run_ready_tasks().await;
            assert_eq!(start.elapsed(), Duration::ZERO);
            let is_held = matches!(case, Nothing | OtherWatch);
            assert_eq!(log_end(&rig, leader) == before, is_held, "{case:?}");
            tokio::time::sleep(Duration::from_millis(2)).await;
            assert!(log_end(&rig, leader) > before, "{case:?}");
        };
        tokio::join!(disturb, observe);
    }
}

#[tokio::test(start_paused = true)]
async fn release_during_a_transfer_of_leadership_is_not_lost() {
    let rig = ClusterRig::start(3, 47).await;
    let session = rig.open_session(0, 600_000).await;
    for delay_us in (0..4_000).step_by(250) {
        let (old, name) = (rig.leader().await, format!("k{delay_us}"));
        let token = rig.acquire(old, session, &name).await.unwrap();
        rig.converge().await;
        let transfer =
            tokio::spawn(admin(rig.core(old).clone(), AdminCommand::TransferLeader(None)));
        tokio::time::sleep(Duration::from_micros(delay_us)).await;
        let released = release_early(&rig, old, session, key(&name), token).await;
        transfer.await.unwrap().unwrap();
        if released == Ok(Outcome::Released) {
            assert_eq!(rig.holder(rig.leader().await, &name).await.unwrap(), None);
        }
    }
}
