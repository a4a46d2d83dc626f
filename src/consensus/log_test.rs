//! Tests of the log writer on a full disk.
#![allow(clippy::unwrap_used)]

use super::super::disk_space::lacks_room;
use super::*;
use crate::base::SeededRng;
use crate::store::Wal;
use crate::store::crash_disk::CrashDisk;

const SEGMENT: u64 = 8 << 10;

#[test]
fn much_that_gathered_does_not_end_the_log_when_space_runs_out_within_it() {
    let disk = CrashDisk::new(1);
    disk.set_capacity(3 * SEGMENT);
    let store =
        Wal::create(Arc::new(disk.clone()), 1, SEGMENT, Box::new(SeededRng::new(1))).unwrap();
    let synced = inspection::SyncedState::read(&JournalIndex::load(&store).unwrap(), &store);
    let mut writing = LogWriterState {
        store: Box::new(store),
        room: DiskSpace::default(),
        dead: Arc::default(),
        preparing: WorkerPool::new("test", 1),
        synced,
    };
    let records = vec![Bytes::from(vec![1; 500]); 100];
    assert!(lacks_room(&writing.write(&records, None, &DiskSpace::default()).unwrap_err()));
    disk.set_capacity(u64::MAX);
    writing.write(&records, None, &DiskSpace::default()).unwrap();
}
