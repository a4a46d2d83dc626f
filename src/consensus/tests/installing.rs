//! Injects a power loss at every disk operation while a member installs or builds a snapshot and
//! purges its log.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use tokio::time::{Instant, sleep, timeout};

use super::super::change::ReplicatedState;
use super::super::log::testing::inspection::{LogView, ObservedEntry};
use super::super::node::status;
use super::rig::{ClusterRig, key, stores};
use crate::base::Status;
use crate::consensus::log::encoding::{self, RaftPosition};
use crate::ledger::{Op, Params};
use crate::net::AdminCommand;
use crate::store::crash_disk::{CrashDisk, DiskFault};
use crate::waiting::VIRTUAL_LIMIT;

/// Index of the *victim*, the member whose disk loses power.
const VICTIM: usize = 1;
/// Time to wait for all disk writes under test to complete.
const WRITE_TIME: Duration = Duration::from_millis(700);

/// What survives a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PowerLossOutcome {
    /// Everything that was written.
    Everything,
    /// Everything that was synced, and nothing else.
    Synced,
    /// Everything that was synced, plus some unsynced sectors and directory entries.
    Torn,
}

/// The stage that the member had reached when the power failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum InstallStage {
    /// No snapshot was stored.
    Before,
    /// The snapshot was stored, but the log was not purged.
    Between,
    /// The snapshot was stored and the log was purged.
    After,
}

/// Three stopped members, and every log record that they have written, including purged records.
struct StoppedCluster {
    rig: ClusterRig,
    records: Vec<Bytes>,
}

/// Returns a member's log records from index `from` on.
fn records(rig: &ClusterRig, i: usize, from: u64) -> Vec<Bytes> {
    let (log, mut all) = (rig.core(i).shared.log.clone(), Vec::new());
    loop {
        let more = log.read_blocking(from + all.len() as u64, u64::MAX).unwrap();
        if more.is_empty() {
            return all;
        }
        all.extend(more);
    }
}

fn position(record: &Bytes) -> RaftPosition {
    encoding::decode_position(record).unwrap()
}

/// Returns the state that results from applying these entries.
fn replay(records: &[Bytes]) -> ReplicatedState {
    let (mut state, mut outcomes, mut events) =
        (ReplicatedState::new(Params::default()), Vec::new(), Vec::new());
    for record in records {
        let entry = encoding::decode_entry(record).unwrap();
        if let EntryPayload::Normal(command) = entry.payload {
            outcomes.clear();
            events.clear();
            state
                .apply(position(record), &command.bytes, None, &mut outcomes, &mut events)
                .unwrap();
        }
        state.applied = Some(position(record));
    }
    state
}

async fn kill_all(rig: &mut ClusterRig) {
    for i in 0..rig.machines.len() {
        rig.kill(i).await;
    }
}

async fn transfer_leadership(rig: &ClusterRig, to: usize) {
    while rig.leader().await != to {
        let command = AdminCommand::TransferLeader(Some(rig.machines[to].name.clone()));
        // The command is rejected until a quorum has confirmed the leader.
        let _ = super::super::members::admin(rig.core(to).clone(), command).await;
        sleep(Duration::from_millis(20)).await;
    }
}

/// Creates a cluster with some entries. With `behind`, the victim lacks the later entries, and the
/// other members have purged those entries from their logs.
async fn cluster(behind: bool) -> StoppedCluster {
    let mut rig = ClusterRig::new(3, 51);
    rig.retained_entries = 8;
    rig.machines[VICTIM].crash_disk = Some(CrashDisk::new(51));
    for i in 0..3 {
        rig.boot(i).await.unwrap();
    }
    transfer_leadership(&rig, 0).await;
    let session = rig.open_session(0, 3_600_000).await;
    for round in 0..80 {
        if round == 30 && behind {
            rig.converge().await;
            rig.kill(VICTIM).await;
        }
        let name = format!("k{}", round % 12);
        let token = rig.acquire(0, session, &name).await.unwrap();
        if round < 70 {
            rig.execute(0, session, Op::Release { key: key(&name), token }).await.unwrap();
        }
    }
    rig.converge().await;
    let records = records(&rig, 0, 0);
    kill_all(&mut rig).await;
    if behind {
        rig.snapshot_threshold_bytes = 512;
        for i in [0, 2] {
            rig.boot(i).await.unwrap();
        }
        sleep(WRITE_TIME).await;
        for i in [0, 2] {
            let status = status(rig.core(i));
            assert!(status.purged_end > 100, "the victim's missing entries are purged: {status:?}");
        }
        kill_all(&mut rig).await;
        rig.snapshot_threshold_bytes = u64::MAX;
    }
    StoppedCluster { rig: rig.stopped_copy(52), records }
}

/// Starts all members, injects a power loss at the victim's `n`-th disk operation, and checks the
/// victim's recovery. Returns false if the disk never reached operation `n`.
async fn inject_power_loss(
    cluster: &StoppedCluster,
    n: u64,
    outcome: PowerLossOutcome,
    stages: &mut BTreeMap<InstallStage, u32>,
) -> bool {
    let mut rig = cluster.rig.stopped_copy(1_000 + n);
    let what = format!("operation {n}, {outcome:?}");
    for i in [0, 2] {
        rig.boot(i).await.unwrap();
    }
    rig.leader_among(&[0, 2]).await;
    let disk = rig.machines[VICTIM].crash_disk.take().unwrap().with_seed(n * 3 + outcome as u64);
    disk.schedule_fault(n, DiskFault::PowerCut);
    rig.machines[VICTIM].crash_disk = Some(disk.clone());
    let own = cluster.rig.snapshot_threshold_bytes;
    rig.snapshot_threshold_bytes = if own == u64::MAX { u64::MAX } else { 512 };
    // The power may fail before startup completes.
    let booted = timeout(VIRTUAL_LIMIT, rig.boot(VICTIM)).await.unwrap();
    let start = Instant::now();
    while disk.faults_fired() == 0 && start.elapsed() < WRITE_TIME {
        sleep(Duration::from_millis(1)).await;
    }
    let hit = disk.faults_fired() > 0;
    assert!(hit || booted.is_ok(), "{what}: {booted:?}");
    rig.kill(VICTIM).await;
    // Restart from what the disk held when the power failed, not when the member was killed.
    let survivor = match outcome {
        PowerLossOutcome::Everything => disk.kill_process(),
        PowerLossOutcome::Synced => disk.power_cycle_synced_only(),
        PowerLossOutcome::Torn => disk.power_cycle(),
    };
    let (log, state) = stores(&survivor.copy(), rig.machines[VICTIM].disk_id)
        .unwrap_or_else(|e| panic!("{what}: cannot reopen the disk: {e}"));
    let (log, snapshot) = LogView::from_disk(Box::new(log), &state)
        .unwrap_or_else(|e| panic!("{what}: cannot reopen the disk: {e}"));
    let durable = log.durable_state();
    assert!(
        durable.purged <= snapshot,
        "{what}: purged up to {}, with a snapshot up to {snapshot}",
        durable.purged
    );
    *stages
        .entry(match snapshot {
            0 => InstallStage::Before,
            _ if durable.purged == 0 => InstallStage::Between,
            _ => InstallStage::After,
        })
        .or_default() += 1;
    rig.machines[VICTIM].crash_disk = Some(survivor);
    rig.snapshot_threshold_bytes = u64::MAX;
    rig.boot(VICTIM).await.unwrap_or_else(|e| panic!("{what}: an intact disk was rejected: {e}"));
    // The victim's recovered state must match the other members' state at the same index.
    let core = rig.core(VICTIM).clone();
    let history = {
        let mut all = cluster.records.clone();
        all.extend(records(&rig, rig.leader_among(&[0, 2]).await, cluster.records.len() as u64));
        all
    };
    {
        let live = core.shared.live();
        let end = live.state.applied.map_or(0, |p| p.index + 1);
        assert!(end as usize <= history.len(), "{what}: applied up to {end} of {}", history.len());
        let prefix = replay(&history[..end as usize]);
        assert_eq!(live.state.applied, prefix.applied, "{what}: the applied position at {end}");
        assert_eq!(live.state.roster, prefix.roster, "{what}: the roster at {end}");
        assert_eq!(
            live.state.ledger.state_hash().unwrap(),
            prefix.ledger.state_hash().unwrap(),
            "{what}: the state at {end}"
        );
    }
    let victim_log = LogView::of(&core.shared.log);
    for ObservedEntry { at, .. } in victim_log.entries(victim_log.start()).unwrap() {
        let same = history.get(at.index as usize).map(|record| {
            super::super::log::testing::inspection::ObservedPosition::of(position(record))
        });
        assert_eq!(same, Some(at), "{what}: the victim's log differs from the leader's log");
    }
    // The victim must catch up and serve requests.
    rig.converge().await;
    let session = rig.open_session(VICTIM, 60_000).await;
    rig.acquire(VICTIM, session, "fresh").await.unwrap_or_else(|e| panic!("{what}: {e}"));
    rig.converge().await;
    assert_eq!(status(rig.core(VICTIM)).stop_reason.map(|e| e.status()), None::<Status>);
    kill_all(&mut rig).await;
    hit
}

async fn inject_at_every_operation(cluster: &StoppedCluster) -> BTreeMap<InstallStage, u32> {
    let (mut stages, mut n) = (BTreeMap::new(), 0);
    loop {
        let mut hit = false;
        for outcome in
            [PowerLossOutcome::Everything, PowerLossOutcome::Synced, PowerLossOutcome::Torn]
        {
            hit |= inject_power_loss(cluster, n, outcome, &mut stages).await;
        }
        if !hit {
            println!("{n} operations, three outcomes each: {stages:?}");
            return stages;
        }
        n += 1;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn snapshot_install_survives_power_loss_at_every_step() {
    let cluster = cluster(true).await;
    let stages = inject_at_every_operation(&cluster).await;
    assert!(stages.len() == 3, "the power losses hit only these stages: {stages:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn snapshot_build_survives_power_loss_at_every_step() {
    let mut cluster = cluster(false).await;
    cluster.rig.snapshot_threshold_bytes = 512;
    let stages = inject_at_every_operation(&cluster).await;
    assert!(stages.len() == 3, "the power losses hit only these stages: {stages:?}");
}
