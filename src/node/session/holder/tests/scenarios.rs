//! Orders of inputs that are worth a name.

use std::time::Duration;

use super::promises::CallId;
use super::world::{Fate, World};
use super::{key, request};
use crate::base::Status;
use crate::ledger::{LockMode, Op, Params};
use crate::node::options::{LockOptions, Renew};

/// Returns a world in which the processes 0 and 1 have open sessions.
fn two_processes() -> World {
    let mut world = World::new(Params::default());
    world.start_process(None);
    world.start_process(None);
    world.deliver_all();
    world
}

fn status(world: &World, call: CallId) -> Option<Status> {
    let result = world.promises.results.get(&call)?;
    Some(result.as_ref().map_or_else(|error| error.status(), |_| Status::Ok))
}

#[test]
fn free_lock_is_granted_however_short_the_timeout() {
    let mut world = two_processes();
    let (call, _) = world.acquire(0, request(&key("a"), &LockOptions::default(), Some(1)));
    world.advance(200);
    // The read of the lock overtakes the request, and then the response.
    while let Some(last) = world.network.len().checked_sub(1) {
        world.deliver(last, Fate::Arrives);
    }
    assert_eq!(status(&world, call), Some(Status::Ok));
}

#[test]
fn short_timeout_allows_for_a_slow_first_connection() {
    let mut world = World::new(Params::default());
    world.start_process(None);
    let (call, _) = world.acquire(0, request(&key("a"), &LockOptions::default(), Some(20)));
    (0..14).for_each(|_| world.advance(100));
    world.deliver_all();
    assert_eq!(status(&world, call), Some(Status::Ok));
}

#[test]
fn wait_without_any_response_is_unavailable_rather_than_timed_out() {
    let mut world = two_processes();
    let (call, _) = world.acquire(0, request(&key("a"), &LockOptions::default(), Some(10)));
    (0..20).for_each(|_| world.advance(100));
    assert_eq!(status(&world, call), Some(Status::Unavailable));
    world.run_for(500, 100);
    assert_eq!(world.tokens(&key("a")), []);
}

#[test]
fn overdue_waits_share_their_reads_of_the_lock() {
    let (mut world, options) = (two_processes(), LockOptions::default());
    for process in [1, 0] {
        world.acquire(process, request(&key("a"), &options, None));
    }
    let wait = |ms| world.acquire(0, request(&key("a"), &options, Some(ms))).0;
    let calls: Vec<CallId> = (10..60).map(wait).collect();
    world.deliver_all();
    (0..60).for_each(|_| world.advance(1));
    assert_eq!(world.network.len(), 1);
    world.deliver_all();
    assert!(calls.iter().all(|call| status(&world, *call) == Some(Status::Timeout)));
}

#[test]
fn semaphore_keeps_only_as_many_requests_in_the_ledger_as_it_can_grant() {
    let mut world = two_processes();
    let mode = LockMode::Semaphore { units: 2, limit: 6 };
    let options = LockOptions { mode, ..LockOptions::default() };
    (0..50).for_each(|_| _ = world.acquire(0, request(&key("s"), &options, None)));
    world.deliver_all();
    assert_eq!((world.promises.held.len(), world.ledger.queue_length(&key("s"))), (3, 3));
}

#[test]
fn granted_wait_leaves_no_timer() {
    let mut world = two_processes();
    let options = LockOptions::default();
    world.acquire(1, request(&key("a"), &options, None));
    let (call, _) = world.acquire(0, request(&key("a"), &options, Some(3_600_000)));
    world.deliver_all();
    assert_eq!(world.processes[0].holder.timers.len(), 1);
    world.release(0, true);
    world.deliver_all();
    assert_eq!(status(&world, call), Some(Status::Ok));
    assert!(world.processes[0].holder.timers.is_empty());
}

#[test]
fn grant_that_is_lost_before_its_response_is_not_returned() {
    let mut world = two_processes();
    let mut both = request(&key("a"), &LockOptions::default(), Some(0));
    both.keys.push(key("b"));
    let (call, _) = world.acquire(0, both);
    world.deliver(0, Fate::Arrives);
    let response = world.network.pop_back().unwrap();
    world.force_release(&key("a"));
    world.deliver_all();
    world.network.push_back(response);
    world.deliver_all();
    assert_eq!(status(&world, call), Some(Status::Unavailable));
    assert_eq!(world.tokens(&key("b")), []);
}

#[test]
fn grant_of_an_expired_session_is_not_adopted_by_the_next() {
    let mut world = two_processes();
    let (call, _) = world.acquire(0, request(&key("a"), &LockOptions::default(), Some(0)));
    world.deliver(0, Fate::Arrives);
    let response = world.network.pop_back().unwrap();
    world.advance(4_000);
    world.run_for(200, 100);
    world.network.push_back(response);
    world.deliver_all();
    assert_eq!(status(&world, call), Some(Status::Expired));
    assert!(world.processes[0].grants.list().is_empty());
}

#[test]
fn grant_that_arrives_after_close_is_released() {
    let mut world = two_processes();
    let options = LockOptions::default();
    world.acquire(0, request(&key("kept"), &options, None));
    world.deliver_all();
    let (call, _) = world.acquire(0, request(&key("a"), &options, None));
    world.deliver(0, Fate::Arrives);
    let close = world.promises.begin_request(0);
    world.step(0, |holder, step| holder.close(step, close));
    world.deliver_all();
    assert_eq!(status(&world, call), Some(Status::Closed));
    assert_eq!((world.tokens(&key("a")).len(), world.tokens(&key("kept")).len()), (0, 1));
}

#[test]
fn delayed_annotation_does_not_undo_the_next() {
    let mut world = two_processes();
    world.acquire(0, request(&key("a"), &LockOptions::default(), None));
    world.deliver_all();
    world.annotate(0);
    world.annotate(0);
    world.deliver(0, Fate::IsDelayed);
    let delayed = world.network.pop_front().unwrap();
    world.deliver_all();
    let written = world.ledger.lock(&key("a")).unwrap().holders.remove(0).metadata;
    assert!(!written.is_empty());
    world.network.push_back(delayed);
    world.deliver_all();
    assert_eq!(world.ledger.lock(&key("a")).unwrap().holders[0].metadata, written);
}

/// Returns a world in which process 0 holds the lock `a` for an hour, without renewals.
fn manual_grant() -> World {
    let (mut world, ttl) = (two_processes(), Duration::from_secs(3_600));
    let options = LockOptions { ttl, renew: Renew::Manual, ..LockOptions::default() };
    world.acquire(0, request(&key("a"), &options, None));
    world.deliver_all();
    world
}

fn remaining_ms(world: &World) -> Option<u64> {
    Some(world.ledger.oldest_holder(&key("a"))?.holder.remaining_ms)
}

#[test]
fn delayed_release_happens_on_time_whatever_becomes_of_its_first_request() {
    for fate in [Fate::Arrives, Fate::IsLost, Fate::IsDelayed, Fate::LosesItsResponse] {
        let mut world = manual_grant();
        world.release_after(0, 2_000);
        world.deliver(0, fate);
        world.run_for(500, 10);
        assert_eq!(remaining_ms(&world), Some(1_600), "the ledger could end the delay alone");
        world.run_for(1_490, 10);
        assert!(remaining_ms(&world).is_some());
        world.run_for(10, 10);
        assert_eq!(remaining_ms(&world), None);
    }
}

#[test]
fn slow_renewal_does_not_end_a_grant_while_a_shorter_one_waits() {
    let mut world = manual_grant();
    let (token, session) = (world.promises.held[0].token, world.processes[0].session());
    for (ttl_ms, delay_ms) in [(500, 0), (20_000, 450), (400, 0)] {
        let (call, op) =
            (world.promises.begin_request(0), Op::Renew { key: key("a"), token, ttl_ms });
        world.step(0, |holder, step| holder.overwrite(step, session, op, call));
        if ttl_ms == 500 {
            world.deliver_all();
        }
        world.advance(delay_ms);
    }
    while !world.network.is_empty() {
        world.deliver(0, Fate::Arrives);
        assert!(world.processes[0].grants.remaining_ns(token, world.now()) > Some(0));
    }
}

#[test]
fn renewal_does_not_change_a_delayed_release() {
    for ttl_ms in [100, 60_000] {
        let mut world = manual_grant();
        let grant = world.promises.held[0].clone();
        world.release_after(0, 2_000);
        world.renew(grant, ttl_ms);
        world.deliver_all();
        world.run_for(500, 10);
        assert_eq!(remaining_ms(&world), Some(1_600));
    }
}

#[test]
fn renewal_that_races_a_close_does_not_prolong_a_delayed_release() {
    let mut world = manual_grant();
    let grant = world.promises.held[0].clone();
    world.release_after(0, 2_000);
    let call = world.promises.begin_request(0);
    world.step(0, |holder, step| holder.close(step, call));
    world.renew(grant, 60_000);
    world.deliver_all();
    assert_eq!(remaining_ms(&world), Some(2_100));
}

#[test]
fn trim_is_sent_again_after_it_has_waited_behind_a_void_in_vain() {
    let mut world = manual_grant();
    world.annotate(0);
    world.deliver(0, Fate::IsLost);
    world.deliver(0, Fate::Arrives);
    world.release_after(0, 2_000);
    world.deliver(0, Fate::IsLost);
    world.run_for(500, 10);
    assert_eq!(remaining_ms(&world), Some(1_600));
}

#[test]
fn waits_behind_a_request_for_several_keys_time_out() {
    let (mut world, options) = (two_processes(), LockOptions::default());
    world.acquire(1, request(&key("b"), &options, None));
    let mut both = request(&key("a"), &options, None);
    both.keys.push(key("b"));
    world.acquire(1, both);
    let calls = [50, 200].map(|ms| world.acquire(0, request(&key("a"), &options, Some(ms))).0);
    world.run_for(300, 10);
    assert_eq!(calls.map(|call| status(&world, call)), [Some(Status::Timeout); 2]);
}
