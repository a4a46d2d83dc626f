//! One client's backlog beside another client, and the report of a slow step.

use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, advance, sleep};

use super::rig::{ClusterRig, acquire};
use crate::base::captured_log::CapturedLog;
use crate::base::{Key, SessionId};
use crate::consensus::proposals::batch::{Forwarding, Submitter};
use crate::ledger::{Op, Outcome, Request};

const ONE_WAY: Duration = Duration::from_millis(5);

/// Queues enough large operations to keep the log busy until they time out.
fn flood(rig: &ClusterRig, member: usize, session: SessionId) {
    let core = rig.core(member);
    let from = Submitter { client: "neighbor".into(), ..core.submitter(Forwarding::Plain) };
    let key = |number| Key::new(format!("{number:x<200}").as_bytes()).unwrap();
    let op = Op::Cancel { keys: (0..200).map(key).collect(), req: 1 };
    for _ in 0..700 {
        core.queue.submit(&from, Request { session, seq: 0, op: op.clone() }, Box::new(drop));
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_delays_no_other_client_on_any_member() {
    let rig = ClusterRig::start(3, 310).await;
    let leader = rig.leader().await;
    let follower = (leader + 1) % 3;
    let neighbor = rig.open_session(leader, 600_000).await;
    let session = rig.open_session(leader, 700_000).await;
    rig.net.slow_down(ONE_WAY);
    for member in [leader, follower] {
        flood(&rig, member, neighbor);
    }
    sleep(4 * ONE_WAY).await;
    for member in [leader, follower] {
        for op in [Op::RenewSession, acquire(&format!("k{member}"), None, 1)] {
            let start = Instant::now();
            let outcome = rig.execute(member, session, op).await.unwrap();
            assert!(matches!(outcome, Outcome::Renewed { .. } | Outcome::Granted { .. }));
            assert!(start.elapsed() <= 8 * ONE_WAY, "{outcome:?} after {:?}", start.elapsed());
        }
    }
    let (queued, _) = rig.core(leader).queue.counts();
    assert!(queued > 100, "the backlog has ended too early");
}

#[tokio::test(start_paused = true)]
async fn slow_step_is_logged_with_its_kind_and_client_at_a_bounded_rate() {
    let rig = ClusterRig::start(1, 311).await;
    let session = rig.open_session(0, 600_000).await;
    let warnings = CapturedLog::new(tracing::Level::WARN);
    let _log = tracing::subscriber::set_default(warnings.clone());
    for number in 0..3 {
        // The callback runs within the step.
        let stall = |_| _ = advance(Duration::from_millis(150)).now_or_never();
        let op = acquire(&format!("secret-{number}"), None, number);
        rig.core(0).submit(Request { session, seq: 0, op }, Box::new(stall));
        sleep(Duration::from_secs(1)).await;
    }
    let [line] = &warnings.lines()[..] else { panic!("{:?}", warnings.lines()) };
    assert!(line.contains("Acquire of s0") && !line.contains("secret"), "{line}");
    let durations = rig.core(0).shared.steps.durations();
    assert_eq!(durations.nth_s(durations.count() - 2), Some(0.25));
}
