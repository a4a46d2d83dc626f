//! Many sessions and many leader changes: a session that keeps renewing loses no lock.

use std::time::Duration;

use tokio::time::Instant;

use super::rig::ClusterRig;
use crate::base::SessionId;
use crate::ledger::{Event, Op, Outcome};

/// Returns the numbers of sessions and of leader changes. The environment variable `TENURE_SCALE`
/// overrides both numbers: `10000x1000` means 10,000 sessions and 1,000 changes.
fn scale() -> (usize, usize) {
    let chosen = std::env::var("TENURE_SCALE").ok();
    let numbers = chosen
        .as_deref()
        .and_then(|s| s.split_once('x'))
        .map(|(a, b)| (a.parse().unwrap(), b.parse().unwrap()));
    numbers.unwrap_or((120, 40))
}

#[tokio::test(start_paused = true)]
async fn renewing_sessions_survive_repeated_leader_changes() {
    /// Interval between leader changes.
    const CHANGE_INTERVAL: Duration = Duration::from_millis(500);
    let (count, changes) = scale();
    // Sessions renew on every leader change, or on every tenth change if there are more than 1,000
    // sessions.
    let every = if count > 1_000 { 10 } else { 1 };
    let ttl_ms = 3 * every as u32 * CHANGE_INTERVAL.as_millis() as u32;
    let seed = 41;
    println!("seed {seed}, {count} sessions, {changes} changes");
    let rig = ClusterRig::start(3, seed).await;
    let mut sessions = Vec::new();
    for part in (0..count).collect::<Vec<_>>().chunks(100) {
        let open = |i: &usize| {
            let op = Op::OpenSession { secret: *i as u128 + 1, name: format!("s{i}"), ttl_ms };
            rig.submit(i % 3, SessionId(0), 0, op)
        };
        let opened: Vec<_> = part.iter().map(open).collect();
        for response in opened {
            let Ok(Outcome::Session { id, .. }) = response.await.unwrap() else {
                panic!("no session")
            };
            sessions.push(id);
        }
        for i in part {
            rig.acquire(i % 3, sessions[*i], &format!("k{i}")).await.unwrap();
        }
        // Keep the earlier sessions alive until all are open.
        let renewals: Vec<_> =
            sessions.iter().map(|s| rig.submit(0, *s, 0, Op::RenewSession)).collect();
        for renewal in renewals {
            assert!(matches!(renewal.await.unwrap(), Ok(Outcome::Renewed { .. })));
        }
    }
    for change in 0..changes {
        // Each session renews three times per TTL, each time through a different member, while the
        // leader is changing.
        let due: &[SessionId] = if change % every == 0 { &sessions } else { &[] };
        let renewals: Vec<_> = due
            .iter()
            .enumerate()
            .map(|(i, s)| rig.submit((i + change) % 3, *s, 0, Op::RenewSession))
            .collect();
        let next = tokio::time::sleep(CHANGE_INTERVAL);
        rig.change_leader().await;
        for renewal in renewals {
            let outcome = renewal.await.unwrap();
            assert!(matches!(outcome, Ok(Outcome::Renewed { .. })), "change {change}: {outcome:?}");
        }
        next.await;
    }
    rig.converge().await;
    let lost = |e: &&Event| matches!(e, Event::Lost { .. });
    for host in &rig.machines {
        assert_eq!(
            host.recorded.events.lock().unwrap().iter().filter(lost).count(),
            0,
            "a lock was lost although its session was renewed"
        );
    }
    assert!(rig.core(0).shared.live().state.ledger.counts().locks as usize >= count);
}

#[tokio::test(start_paused = true)]
async fn operation_sent_to_a_partitioned_leader_is_resent_to_its_successor() {
    let mut rig = ClusterRig::new(3, 44);
    // The timeout is longer than any election. If the operation were not resent to the new leader,
    // the operation would wait for the whole timeout.
    rig.timeout = Duration::from_secs(15);
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    let session = rig.open_session(0, 600_000).await;
    let old = rig.leader().await;
    let other = (old + 1) % 3;
    let names: Vec<&str> =
        (0..3).filter(|i| *i != old).map(|i| rig.machines[i].name.as_str()).collect();
    rig.net.partition(&[&rig.machines[old].name], &names);
    let start = Instant::now();
    rig.acquire(other, session, "k").await.unwrap();
    assert!(start.elapsed() < Duration::from_secs(2), "granted after {:?}", start.elapsed());
}
