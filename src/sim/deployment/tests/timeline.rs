//! Whether the timeline and the word "serving" agree with what writers experience.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::{Deployment, GROUP, SECOND, faults, run};
use super::SYNC;
use crate::base::LedgerTime;
use crate::base::sync::lock;
use crate::ledger::{HistoryEntry, HistoryEvent, HistoryKind};
use crate::replication::GroupService;
use crate::status::{SpanBound, TimelineSpan, timeline};

/// Seeds of deployments in which a member proves the exit of the primary, with failsafe.
const PROVEN_EXITS: u64 = 4;
/// The seed of a deployment without failsafe or proofs.
const PLAIN: u64 = 8;
/// The writers pause for up to 400 ms by themselves, and a renewal is up to 700 ms old.
const SLACK_MS: u64 = 1_200;
const WEEK_MS: i64 = 7 * 86_400_000;

impl Deployment {
    /// Returns the bound of the last gap, having compared its length with the writers' pause.
    async fn last_gap(&self) -> SpanBound {
        self.await_write().await;
        sleep(SECOND).await;
        self.check_timeline();
        let spans = self.timeline();
        let gap = spans.iter().rfind(|span| span.primary.is_none()).unwrap();
        let (from_ms, to_ms) = (gap.from_ms, gap.to_ms.unwrap());
        let pause_ms = lock(&self.write_times).longest_pause_ms(to_ms - 1, to_ms);
        let bound = gap.bound.unwrap();
        let agrees = pause_ms.abs_diff(to_ms - from_ms) <= SLACK_MS;
        assert!(agrees || bound == SpanBound::Unknown, "writes paused for {pause_ms} ms: {gap:?}");
        bound
    }

    /// Simulating each second of a week would take hours, so only the wall clocks pass it.
    async fn pass_a_week(&self) {
        self.machines.iter().for_each(|machine| machine.clock.step_wall_clock(WEEK_MS));
        sleep(5 * SECOND).await;
    }

    fn kill_primary(self: &Arc<Self>) {
        self.inject(faults::KILL, self.primaries()[0]);
    }
}

#[test]
fn gap_of_a_crash_is_bounded_by_the_last_renewal() {
    for seed in [SYNC, PROVEN_EXITS, PLAIN] {
        run(seed, async |deployment| {
            sleep(3 * SECOND).await;
            deployment.kill_primary();
            assert_eq!(deployment.last_gap().await, SpanBound::AtMost);
        });
    }
}

#[test]
fn gap_of_a_switchover_is_measured() {
    run(SYNC, async |deployment| {
        sleep(SECOND).await;
        deployment.command(|groups| groups.switchover(GROUP, Some("b"), SECOND)).await.unwrap();
        assert_eq!(deployment.last_gap().await, SpanBound::AtLeast);
    });
}

#[test]
fn outage_that_failsafe_has_covered_is_no_gap() {
    run(PROVEN_EXITS, async |deployment| {
        sleep(3 * SECOND).await;
        let members = &deployment.members[1..];
        members.iter().for_each(|member| deployment.inject(faults::KILL, member));
        sleep(15 * SECOND).await;
        deployment.kill_primary();
        deployment.heal(members);
        assert_eq!(deployment.last_gap().await, SpanBound::Unknown);
    });
}

#[test]
fn group_that_serves_without_reaching_the_cluster_is_not_red() {
    run(SYNC, async |deployment| {
        sleep(3 * SECOND).await;
        deployment.replicas.iter().for_each(|name| deployment.inject(faults::NO_MEMBERS, name));
        sleep(12 * SECOND).await;
        deployment.heal(&deployment.names());
        sleep(4 * SECOND).await;
        let spans = deployment.timeline();
        let red = spans.iter().filter(|span| span.serving == Some(false));
        let red_ms: u64 = red.map(|span| span.to_ms.unwrap() - span.from_ms).sum();
        assert!(red_ms <= SLACK_MS, "{spans:#?}");
    });
}

#[test]
fn outage_without_failsafe_is_a_gap_even_after_a_week() {
    run(PLAIN, async |deployment| {
        deployment.pass_a_week().await;
        deployment.members.iter().for_each(|member| deployment.inject(faults::PAUSE, member));
        sleep(10 * SECOND).await;
        deployment.heal(&deployment.names());
        deployment.await_write().await;
        sleep(SECOND).await;
        deployment.check_timeline();
        let gap = deployment.timeline().into_iter().rfind(|span| span.primary.is_none()).unwrap();
        assert!(gap.to_ms.unwrap() - gap.from_ms > 7_000, "{gap:?}");
    });
}

#[test]
fn earlier_changes_of_leader_do_not_lengthen_a_gap() {
    run(PROVEN_EXITS, async |deployment| {
        for _ in 0..8 {
            let leader = deployment.leader().unwrap().name;
            deployment.inject(faults::PAUSE, leader);
            sleep(SECOND * 3 / 2).await;
            deployment.heal(&[leader]);
            sleep(SECOND).await;
        }
        sleep(5 * SECOND).await;
        deployment.kill_primary();
        assert_eq!(deployment.last_gap().await, SpanBound::AtMost);
    });
}

#[test]
fn week_without_events_changes_no_gap() {
    run(PLAIN, async |deployment| {
        deployment.pass_a_week().await;
        deployment.kill_primary();
        assert_eq!(deployment.last_gap().await, SpanBound::AtMost);
    });
}

#[test]
fn group_without_replicas_is_not_serving() {
    run(SYNC, async |deployment| {
        let rejects_writes = || deployment.timeline().last().unwrap().serving == Some(false);
        sleep(SECOND).await;
        assert!(!rejects_writes());
        ["b", "c"].iter().for_each(|replica| deployment.inject(faults::KILL, replica));
        sleep(8 * SECOND).await;
        assert_eq!(deployment.status().await.service(), GroupService::CannotAcknowledge);
        assert!(rejects_writes());
        deployment.heal(&deployment.names());
        deployment.await_write().await;
        assert_eq!(deployment.status().await.service(), GroupService::Serving);
        assert!(!rejects_writes());
    });
}

#[test]
fn replicas_that_reach_only_their_primary_keep_the_group_serving() {
    run(SYNC, async |deployment| {
        sleep(3 * SECOND).await;
        ["b", "c"].iter().for_each(|replica| deployment.inject(faults::NO_MEMBERS, replica));
        sleep(20 * SECOND).await;
        deployment.await_write().await;
        let status = deployment.status().await;
        assert_eq!(status.replicas.iter().filter(|replica| replica.alive).count(), 1);
        assert_eq!(status.service(), GroupService::Serving);
        let spans = deployment.timeline();
        assert!(spans.iter().all(|span| span.serving == Some(true)), "{spans:#?}");
        ["b", "c"].iter().for_each(|replica| deployment.inject(faults::KILL, replica));
        sleep(8 * SECOND).await;
        assert_eq!(deployment.status().await.service(), GroupService::CannotAcknowledge);
        assert_eq!(deployment.timeline().last().unwrap().serving, Some(false));
    });
}

/// Returns who is the primary from which second. A lease ends 2 s after its last renewal.
fn spans(events: &[(u64, HistoryKind)]) -> String {
    use HistoryKind::*;
    let entry = |&(seconds, kind): &(u64, HistoryKind)| {
        let event = HistoryEvent {
            holder: Some("a".into()),
            successor: matches!(kind, Failover { .. } | HandedOver { .. }).then(|| "b".into()),
            since_renewal: Some(Duration::from_secs(2)),
            ..HistoryEvent::new(kind, None)
        };
        let clock = LedgerTime::default();
        HistoryEntry { seq: 0, clock, coalesced: 0, event, unix_ms: seconds * 1_000 }
    };
    let entries = Vec::from_iter([(1, FirstPrimary)].iter().chain(events).map(entry));
    let label = |span: TimelineSpan| match (span.primary, span.bound) {
        (Some(node), _) if span.serving == Some(false) => {
            format!("!{node}{}", span.from_ms / 1_000)
        }
        (Some(node), _) => format!("{node}{}", span.from_ms / 1_000),
        (None, bound) => bound.map(|b| format!("{b:?}{}", span.from_ms / 1_000)).unwrap(),
    };
    Vec::from_iter(timeline(&entries, Duration::from_secs(2)).into_iter().map(label)).join(" ")
}

#[test]
fn gap_says_what_the_events_prove() {
    use HistoryKind::*;
    let (armed, failover) =
        (LeaseLost { is_armed: true, silence: None }, Failover { max_loss_ms: None });
    let handover = HandedOver { downtime_us: 1_000_000, after_fault: true };
    let lapse = |downtime_s| LeaseLapsed {
        duration: Duration::from_secs(40),
        downtime: Duration::from_secs(downtime_s),
    };
    for (events, expected) in [
        (&[(10, armed), (11, ElectionStarted), (60, failover)][..], "a1 AtMost8 b60"),
        (&[(10, armed), (50, ElectionStarted), (51, failover)], "a1 a8 Unknown50 b51"),
        (&[(10, PrimaryFailing), (15, handover)], "a1 !a10 AtLeast14 b15"),
        (&[(10, PrimaryFailing), (13, armed), (14, LeaseResumed)], "a1 !a10 a11 !a14"),
        (&[(50, armed), (50, LeaseResumed), (51, lapse(1))], "a1 a10 a50"),
        (&[(50, armed), (50, LeaseResumed), (51, lapse(40))], "a1 AtLeast10 a50"),
        (&[(10, ElectionStarted), (5, failover)], "a1 Unknown10 b10"),
        (&[(10, GroupDropped), (20, FirstPrimary)], "a20"),
    ] {
        assert_eq!(spans(events), expected);
    }
}
