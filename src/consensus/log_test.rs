//! Tests of the log writer on a full disk.
#![allow(clippy::unwrap_used)]

use super::super::disk_space::is_resource_shortage;
use super::*;
use crate::base::SeededRng;
use crate::store::Wal;
use crate::store::crash_disk::CrashDisk;

const SEGMENT: u64 = 8 << 10;

#[test]
fn disk_filling_up_during_a_large_batch_does_not_poison_the_log() {
    let disk = CrashDisk::new(1);
    disk.set_capacity(3 * SEGMENT);
    let store =
        Wal::create(Arc::new(disk.clone()), 1, SEGMENT, Box::new(SeededRng::new(1))).unwrap();
    let synced = inspection::SyncedState::read(&JournalIndex::load(&store).unwrap(), &store);
    let mut writer_state = LogWriterState {
        store: Box::new(store),
        disk_space: DiskSpace::default(),
        failure: Arc::default(),
        preallocator: WorkerPool::new("test", 1),
        synced,
    };
    let records = vec![Bytes::from(vec![1; 500]); 100];
    assert!(is_resource_shortage(
        &writer_state.write(&records, None, &DiskSpace::default()).unwrap_err()
    ));
    disk.set_capacity(u64::MAX);
    writer_state.write(&records, None, &DiskSpace::default()).unwrap();
}
