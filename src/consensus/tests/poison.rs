//! Entries that no member can decode.

use super::super::types::RaftCommand;
use super::rig::ClusterRig;
use crate::base::Status;
use crate::base::codec::{self, EnvelopeKind};
use crate::consensus::members::roster::RosterChange;
use crate::ledger::Op;
use crate::waiting::wait_until_virtual;

/// Returns a command that creates a join token for an oversized node name. The command is encoded
/// by hand, because the normal encoder would reject the name.
fn token_for_a_long_name() -> RaftCommand {
    let change =
        RosterChange::TokenCreated { hash: [1; 32], node: "n".repeat(70_000), ttl_ms: 1_000 };
    assert_eq!(
        super::super::change::RaftProposal::roster_change(&change).unwrap_err().status(),
        Status::InvalidArgument
    );
    RaftCommand::new(
        [&[1], &codec::encode(EnvelopeKind::Meta, &change).unwrap()[..]].concat().into(),
    )
}

#[tokio::test(start_paused = true)]
async fn all_members_skip_an_undecodable_entry() {
    let mut rig = ClusterRig::start(3, 61).await;
    let session = rig.open_session(0, 3_600_000).await;
    let leader = rig.leader().await;
    for command in [token_for_a_long_name(), token_for_a_long_name()] {
        rig.core(leader).raft().unwrap().client_write_ff(command, None).await.unwrap();
    }
    let token = rig.acquire(0, session, "after").await.unwrap();
    rig.converge().await;
    let skipped = |rig: &ClusterRig| {
        (0..3)
            .map(|i| rig.core(i).shared.skipped_entries.load(std::sync::atomic::Ordering::Relaxed))
            .collect::<Vec<_>>()
    };
    assert_eq!(skipped(&rig), [2, 2, 2]);
    // Each restart replays the undecodable entries from the log. After the second restart, the
    // members also build snapshots that cover those entries.
    for snapshot_threshold_bytes in [u64::MAX, 512] {
        for i in 0..3 {
            rig.kill(i).await;
        }
        rig.snapshot_threshold_bytes = snapshot_threshold_bytes;
        for i in 0..3 {
            rig.boot(i).await.unwrap();
        }
        rig.leader().await;
        assert_eq!(rig.holder(1, "after").await.unwrap(), Some(token));
        rig.execute(1, session, Op::RenewSession).await.unwrap();
        rig.converge().await;
        assert_eq!(skipped(&rig), [2, 2, 2]);
    }
    let snapshot =
        |i: usize| rig.core(i).shared.snapshot_bytes.load(std::sync::atomic::Ordering::Relaxed);
    wait_until_virtual("a snapshot", || (0..3).all(|i| snapshot(i) > 0)).await;
}

// A member never skips an entry that members of a newer release can apply.
#[tokio::test(start_paused = true)]
async fn entry_in_a_newer_format_stops_the_member() {
    let rig = ClusterRig::start(1, 62).await;
    let mut newer = vec![1];
    codec::seal_into(EnvelopeKind::Meta, &[&[200]], &mut newer).unwrap();
    rig.core(0)
        .raft()
        .unwrap()
        .client_write_ff(RaftCommand::new(newer.into()), None)
        .await
        .unwrap();
    wait_until_virtual("the member stops", || {
        super::super::node::status(rig.core(0)).stop_reason.is_some()
    })
    .await;
    assert_eq!(rig.core(0).shared.skipped_entries.load(std::sync::atomic::Ordering::Relaxed), 0);
}
