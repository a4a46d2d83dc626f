//! openraft's own storage suite, on our log.
//!
//! The suite applies entries that it has never appended, whereas our state machine builds its
//! snapshots from the log. A state machine without data therefore stands in for ours.

use std::io;
use std::sync::{Arc, Mutex};

use futures_util::{Stream, TryStreamExt};
use openraft::alias::SnapshotOf;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, StorageError};

use crate::base::SeededRng;
use crate::consensus::log::RaftLog;
use crate::consensus::log::disk_space::DiskSpace;
use crate::consensus::types::{RaftEntryId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::store::Wal;
use crate::store::crash_disk::CrashDisk;

#[derive(Clone, Default)]
struct Positions {
    applied: SnapshotMeta,
    snapshot: Arc<Mutex<Option<SnapshotMeta>>>,
}

impl RaftStateMachine<TypeConfig> for Positions {
    type SnapshotData = ();
    type SnapshotBuilder = Positions;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftEntryId>, StoredMembership)> {
        Ok((self.applied.last_log_id, self.applied.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied.last_log_id = Some(entry.log_id);
            if let EntryPayload::Membership(members) = entry.payload {
                self.applied.last_membership = StoredMembership::new(Some(entry.log_id), members);
            }
            responder.into_iter().for_each(|responder| responder.send(Vec::new()));
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Positions {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, (): ()) -> io::Result<()> {
        self.applied = meta.clone();
        self.build_snapshot().await.map(drop)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, ()>>> {
        Ok(self.snapshot.lock().unwrap().clone().map(|meta| Snapshot { meta, snapshot: () }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Positions {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, ()>> {
        *self.snapshot.lock().unwrap() = Some(self.applied.clone());
        Ok(Snapshot { meta: self.applied.clone(), snapshot: () })
    }
}

struct OnSimulatedDisk;

impl StoreBuilder<TypeConfig, RaftLog, Positions> for OnSimulatedDisk {
    async fn build(&self) -> Result<((), RaftLog, Positions), StorageError<TypeConfig>> {
        let (disk, salts) = (Arc::new(CrashDisk::new(1)), Box::new(SeededRng::new(1)));
        let wal = Wal::create(disk, 1, 8 << 10, salts).unwrap();
        let (log, _) = RaftLog::open(Box::new(wal), DiskSpace::default(), true).unwrap();
        Ok(((), log, Positions::default()))
    }
}

#[tokio::test(start_paused = true)]
async fn log_passes_the_storage_suite_of_openraft() {
    Suite::test_all(OnSimulatedDisk).await.unwrap();
}
