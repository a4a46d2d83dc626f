//! Tests of the write-ahead log under injected disk faults.

mod sectors;

use std::collections::BTreeMap;

use super::*;
use crate::base::SeededRng;
use crate::store::crash_disk::{CrashDisk, DiskFault};
use crate::store::disk::Disk;

const SEGMENT: u64 = 8 << 10;
const ID: u128 = 77;

fn create(disk: &CrashDisk, seed: u64) -> Result<Wal> {
    Wal::create(Arc::new(disk.clone()), ID, SEGMENT, Box::new(SeededRng::new(seed)))
}

fn open(disk: &CrashDisk) -> Result<(Wal, WalRecovery)> {
    Wal::open(Arc::new(disk.clone()), ID, SEGMENT, Box::new(SeededRng::new(9)))
}

fn record(seed: u64, index: u64) -> Vec<u8> {
    let mut rng = SeededRng::new(seed.wrapping_mul(31).wrapping_add(index));
    let len = rng.below(700) as usize;
    (0..len).map(|_| rng.next_u64() as u8).collect()
}

fn content(wal: &Wal) -> BTreeMap<u64, Vec<u8>> {
    let mut entries = BTreeMap::new();
    if wal.last_index() >= wal.first_index() {
        wal.read(wal.first_index()..=wal.last_index(), &mut |i, r| {
            entries.insert(i, r.to_vec());
            Ok(())
        })
        .unwrap();
    }
    entries
}

/// Reference model of the log's contents.
#[derive(Default, Clone)]
struct WalModel {
    /// Entries after the last operation.
    entries: BTreeMap<u64, Vec<u8>>,
    purged: u64,
}

impl WalModel {
    fn last(&self) -> u64 {
        self.entries.keys().next_back().copied().unwrap_or(self.purged)
    }
}

/// Runs up to `steps` random operations, stopping at the first disk failure. Returns the states
/// that recovery may produce (every model state since the last sync), and whether all operations
/// succeeded.
fn run(wal: &mut Wal, rng: &mut SeededRng, steps: u32, start: WalModel) -> (Vec<WalModel>, bool) {
    let mut model = start;
    // The first state is durable. Later states may or may not be.
    let mut states = vec![model.clone()];
    for _ in 0..steps {
        let (result, durable) = match rng.below(20) {
            0..10 => {
                let first = model.last() + 1;
                let records: Vec<Vec<u8>> =
                    (0..1 + rng.below(4)).map(|i| record(rng.next_u64(), first + i)).collect();
                let slices: Vec<&[u8]> = records.iter().map(Vec::as_slice).collect();
                let mut partial = model.clone();
                for (i, r) in records.iter().enumerate() {
                    partial.entries.insert(first + i as u64, r.clone());
                    // A crash may persist only a prefix of the batch.
                    if i + 1 < records.len() {
                        states.push(partial.clone());
                    }
                }
                model = partial;
                (wal.append(first, &slices), false)
            }
            10..16 => (wal.sync(), true),
            16 => {
                let to = model.purged + rng.below(model.last() - model.purged + 1);
                model.entries.split_off(&(to + 1));
                (wal.truncate_after(to), false)
            }
            17 | 18 => {
                let to = model.purged + rng.below(model.last() - model.purged + 1);
                let purges_entries = to > model.purged;
                model.entries = model.entries.split_off(&(to + 1));
                model.purged = to;
                (wal.purge_upto(to), purges_entries)
            }
            _ => {
                let prepared = wal.preallocation_task().map_or(Ok(()), SegmentPreparation::run);
                (prepared, false)
            }
        };
        states.push(model.clone());
        if result.is_err() {
            return (states, false);
        }
        if durable {
            states = vec![model.clone()];
        }
        assert_eq!((wal.first_index(), wal.last_index()), (model.purged + 1, model.last()));
    }
    (states, true)
}

#[test]
fn crash_preserves_synced_records_and_a_prefix_of_the_rest() {
    let mut torn = 0;
    for seed in 0..800 {
        let mut rng = SeededRng::new(seed);
        let mut disk = CrashDisk::new(seed);
        let mut wal = create(&disk, seed).unwrap();
        let mut model = WalModel::default();
        for restart in 0..4 {
            disk.schedule_fault(rng.below(60), DiskFault::PowerCut);
            let (states, completed) = run(&mut wal, &mut rng, 60, model);
            torn += u32::from(!completed);
            disk = if rng.below(4) == 0 { disk.kill_process() } else { disk.power_cycle() };
            wal = open(&disk).unwrap_or_else(|e| panic!("seed {seed}, restart {restart}: {e}")).0;
            let entries = content(&wal);
            let purged = wal.first_index() - 1;
            let fits = |m: &WalModel| m.purged == purged && m.entries == entries;
            // A purge also syncs, so it may have taken effect even though it returned an error.
            let matched = states.iter().rev().find(|m| fits(m));
            model = matched
                .unwrap_or_else(|| {
                    panic!(
                        "seed {seed}, restart {restart}: {:?} after {:?}",
                        entries.keys(),
                        states[0].entries.keys()
                    )
                })
                .clone();
        }
    }
    assert!(torn > 1600, "only {torn} crashes were injected");
}

#[test]
fn process_crash_loses_no_written_record() {
    let disk = CrashDisk::new(3);
    let mut wal = create(&disk, 3).unwrap();
    for i in 1..=200 {
        wal.append(i, &[&record(1, i)]).unwrap();
    }
    let (wal, recovery) = open(&disk.kill_process()).unwrap();
    assert!(!recovery.clean);
    let entries = content(&wal);
    assert_eq!(entries.len(), 200);
    assert!(entries.iter().all(|(i, r)| *r == record(1, *i)));
}

#[test]
fn purged_segments_are_recycled() {
    let disk = CrashDisk::new(4);
    let mut wal = create(&disk, 4).unwrap();
    for i in 1..=2000 {
        wal.append(i, &[&record(2, i)]).unwrap();
        wal.sync().unwrap();
        if i % 20 == 0 {
            wal.purge_upto(i - 5).unwrap();
            wal.preallocation_task().map_or(Ok(()), SegmentPreparation::run).unwrap();
        }
    }
    assert!(wal.active().unwrap().number > 50);
    assert!(disk.used() <= 5 * SEGMENT, "{} bytes", disk.used());
    wal.close().unwrap();
    assert_eq!(wal.append(2001, &[b"x"]).unwrap_err().status(), Status::Poisoned);
    let (wal, recovery) = open(&disk.power_cycle()).unwrap();
    assert!(recovery.clean);
    assert_eq!((wal.first_index(), wal.last_index()), (1996, 2000));
}

/// Builds a multi-segment log, and closes it if `clean`. Returns the disk and the last index.
fn sample(clean: bool) -> (CrashDisk, u64) {
    let disk = CrashDisk::new(5);
    let mut wal = create(&disk, 5).unwrap();
    let mut i = 0;
    while wal.active().unwrap().number < 3 || wal.position < SEGMENT / 2 {
        i += 1;
        wal.append(i, &[&record(3, i)]).unwrap();
        wal.sync().unwrap();
    }
    if clean {
        wal.close().unwrap();
    }
    (disk, i)
}

fn locations(disk: &CrashDisk) -> Vec<EntryLocation> {
    open(disk).unwrap().0.locations.iter().copied().collect()
}

#[test]
fn corruption_is_rejected_and_a_torn_tail_is_dropped() {
    let (disk, last) = sample(false);
    {
        let (mut wal, _) = open(&disk).unwrap();
        wal.append(last + 1, &[&record(3, last + 1)]).unwrap();
    }
    let locations = locations(&disk.copy());
    let (mut rejected, mut dropped) = (0, 0);
    for (n, location) in locations.iter().enumerate() {
        let name = format!("wal-{:016x}", 1 + location.segment);
        // Corrupt a fresh copy for each case.
        let disk = disk.copy();
        disk.flip_bit(&name, u64::from(location.offset) * 8 + 11 * n as u64 % 200);
        let opened = open(&disk);
        // The last entry was never synced, so its corruption is treated as a torn write.
        if n as u64 == last {
            let (wal, recovery) = opened.unwrap();
            assert_eq!((wal.last_index(), recovery.clean), (last, false));
            dropped += 1;
        } else {
            let e = opened.unwrap_err();
            assert_eq!(e.status(), Status::DataCorrupt, "entry {}: {e}", n + 1);
            assert!(e.message().contains("/crash-disk/wal-"), "{e}");
            rejected += 1;
        }
    }
    assert_eq!((rejected, dropped), (last, 1));
}

#[test]
fn corruption_is_detected_by_a_frame_behind_pages_of_zeros() {
    let disk = CrashDisk::new(5);
    let rng = Box::new(SeededRng::new(5));
    let mut wal = Wal::create(Arc::new(disk.clone()), ID, 8 * SEGMENT, rng).unwrap();
    wal.append(1, &[&vec![0; 20_000]]).unwrap();
    wal.sync().unwrap();
    disk.flip_bit("wal-0000000000000001", u64::from(wal.locations[0].offset) * 8 + 32);
    assert_eq!(open(&disk).unwrap_err().status(), Status::DataCorrupt);
}

/// Flips each bit of the last record synced before a process crash. Recovery must never silently
/// drop the record: it must report the corruption or keep the record.
#[test]
fn corruption_of_the_last_synced_record_is_not_a_torn_write() {
    for end in ["append", "purge", "truncate", "reopen"] {
        let disk = CrashDisk::new(5);
        let mut wal = create(&disk, 5).unwrap();
        for i in 1..=4 {
            wal.append(i, &[&record(3, i)]).unwrap();
            wal.sync().unwrap();
        }
        match end {
            "append" => {}
            "purge" => wal.purge_upto(2).unwrap(),
            "truncate" => {
                wal.truncate_after(3).unwrap();
                wal.append(4, &[b"another"]).unwrap();
                wal.sync().unwrap();
            }
            _ => {
                wal.append(5, &[b"not synced, and made durable by the next process"]).unwrap();
                wal = open(&disk).unwrap().0;
            }
        }
        let location = wal.location(wal.last_index()).unwrap();
        let (from, to) = (u64::from(location.offset), wal.position);
        drop(wal);
        assert!(to > from);
        for bit in from * 8..to * 8 {
            let disk = disk.copy();
            disk.flip_bit("wal-0000000000000001", bit);
            let opened = open(&disk).map(|(wal, _)| wal.last_index());
            // Recovery must either report corruption or keep the record.
            assert!(
                matches!(&opened, Err(e) if e.status() == Status::DataCorrupt)
                    || opened == Ok(4 + u64::from(end == "reopen")),
                "{end}, bit {bit}: {opened:?}"
            );
        }
    }
}

/// After each sync, the log writes the sync proof. The proof is not synced itself. A power failure
/// may lose it, but loses no record.
#[test]
fn sync_flushes_once_and_a_lost_proof_loses_no_record() {
    let disk = CrashDisk::new(11);
    let mut wal = create(&disk, 11).unwrap();
    wal.append(1, &[b"one"]).unwrap();
    let before = disk.ops();
    wal.sync().unwrap();
    wal.sync().unwrap();
    assert_eq!(disk.ops() - before, 2, "one sync and one write of the proof");
    let (wal, _) = open(&disk.power_cycle()).unwrap();
    assert_eq!(wal.last_index(), 1);
    let failing = CrashDisk::new(12);
    let mut wal = create(&failing, 12).unwrap();
    wal.append(1, &[b"one"]).unwrap();
    failing.schedule_fault(1, DiskFault::Errno(libc::EIO));
    assert_eq!(wal.sync().unwrap_err().status(), Status::Io, "the write of the proof fails");
    assert_eq!(wal.append(2, &[b"two"]).unwrap_err().status(), Status::Poisoned);
}

#[test]
fn corruption_after_a_clean_close_is_not_a_torn_write() {
    let (disk, last) = sample(true);
    let (wal, recovery) = open(&disk).unwrap();
    assert!(recovery.clean);
    let location = wal.locations[last as usize - 1];
    drop(wal);
    disk.flip_bit(
        &format!("wal-{:016x}", 1 + location.segment),
        u64::from(location.offset) * 8 + 70,
    );
    assert_eq!(open(&disk).unwrap_err().status(), Status::DataCorrupt);
}

#[test]
fn missing_empty_foreign_or_swapped_segment_is_rejected_by_name() {
    let names = ["wal-0000000000000001", "wal-0000000000000002", "wal-0000000000000003"];
    for name in names {
        let (disk, _) = sample(false);
        let bytes = disk.content(name);
        disk.delete(name);
        let e = open(&disk).unwrap_err();
        assert_eq!(e.status(), Status::DataLost, "{e}");
        assert!(e.message().contains(name), "{e}");

        disk.put(name, b"");
        let e = open(&disk).unwrap_err();
        assert_eq!(e.status(), Status::DataLost, "{e}");
        assert!(e.message().contains(name), "{e}");

        disk.put(name, &bytes[..bytes.len() - 512]);
        assert_eq!(open(&disk).unwrap_err().status(), Status::DataCorrupt);

        for other in names.iter().filter(|n| **n != name) {
            disk.put(name, &disk.content(other));
            let e = open(&disk).unwrap_err();
            assert_eq!(e.status(), Status::DataCorrupt);
            assert!(e.message().contains(name), "{e}");
        }
        disk.put(name, &bytes);
        open(&disk).unwrap();
        let foreign =
            Wal::open(Arc::new(disk.clone()), ID + 1, SEGMENT, Box::new(SeededRng::new(1)))
                .unwrap_err();
        assert_eq!(foreign.status(), Status::DataForeign);
    }
    let empty = CrashDisk::new(1);
    assert_eq!(open(&empty).unwrap_err().status(), Status::DataLost);
    assert!(empty.list().unwrap().is_empty(), "nothing was created");
}

#[test]
fn failed_write_or_sync_poisons_the_log() {
    for op in 0..2 {
        let disk = CrashDisk::new(6);
        let mut wal = create(&disk, 6).unwrap();
        wal.append(1, &[b"one"]).unwrap();
        wal.sync().unwrap();
        disk.schedule_fault(op, DiskFault::Errno(libc::EIO));
        let e = wal.append(2, &[b"two"]).and_then(|()| wal.sync()).unwrap_err();
        assert_eq!((e.status(), e.os_errno()), (Status::Io, libc::EIO));
        assert!(e.message().contains("wal-"), "{e}");
        // The kernel would let a retried sync succeed, so the log itself must reject it.
        for again in [
            wal.sync(),
            wal.append(2, &[b"two"]),
            wal.truncate_after(1),
            wal.purge_upto(1),
            wal.close(),
        ] {
            let e = again.unwrap_err();
            assert_eq!((e.status(), e.os_errno()), (Status::Poisoned, libc::EIO));
        }
        assert!(wal.preallocation_task().is_none());
        let (wal, _) = open(&disk.power_cycle()).unwrap();
        assert_eq!(wal.last_index(), 1);
    }
}

#[test]
fn append_on_a_full_disk_fails_atomically_and_can_be_retried() {
    let disk = CrashDisk::new(7);
    let mut wal = create(&disk, 7).unwrap();
    disk.set_capacity(disk.used());
    let files = disk.list().unwrap();
    let big = vec![1; 900];
    let mut i = 1;
    let e = loop {
        match wal.append(i, &[&big]) {
            Ok(()) => i += 1,
            Err(e) => break e,
        }
    };
    assert_eq!(e.status(), Status::Limit);
    assert_eq!(wal.last_index(), i - 1);
    assert_eq!(disk.list().unwrap(), files, "no partial segment remains");
    wal.append(i, &[b"a small one still fits"]).unwrap();
    disk.set_capacity(3 * SEGMENT);
    wal.append(i + 1, &[&big]).unwrap();
    wal.sync().unwrap();
    let (wal, _) = open(&disk.power_cycle()).unwrap();
    assert_eq!(wal.last_index(), i + 1);
}

#[test]
fn record_size_limit_is_exact() {
    let disk = CrashDisk::new(8);
    let mut wal = create(&disk, 8).unwrap();
    let longest = vec![7; super::RECORD_MAX];
    wal.append(1, &[b"x"]).unwrap();
    wal.append(2, &[&longest, &longest]).unwrap();
    assert_eq!(
        wal.append(4, &[&vec![7; super::RECORD_MAX + 1]]).unwrap_err().status(),
        Status::Limit
    );
    wal.append(4, &[b"y"]).unwrap();
    let (wal, _) = open(&disk.kill_process()).unwrap();
    assert_eq!(content(&wal)[&3], longest);
    assert_eq!(wal.last_index(), 4);
}

#[test]
fn late_preallocation_does_not_replace_a_live_segment() {
    let disk = CrashDisk::new(9);
    let mut wal = create(&disk, 9).unwrap();
    wal.append(1, &[b"x"]).unwrap();
    let late = wal.preallocation_task().unwrap();
    // The record exceeds the segment size, so the append creates its own segment.
    let long = vec![7; 2 * SEGMENT as usize];
    wal.append(2, &[&long]).unwrap();
    wal.sync().unwrap();
    late.run().unwrap();
    wal.append(3, &[b"y"]).unwrap();
    wal.sync().unwrap();
    let (wal, _) = open(&disk.power_cycle()).unwrap();
    assert_eq!((content(&wal)[&2].len(), wal.last_index()), (long.len(), 3));
}

#[test]
fn segment_replaced_by_a_larger_one_is_never_written() {
    let long = vec![7; 2 * SEGMENT as usize];
    for step in 0.. {
        let disk = CrashDisk::new(10);
        let mut wal = create(&disk, 10).unwrap();
        wal.append(1, &[b"x"]).unwrap();
        wal.preallocation_task().unwrap().run().unwrap();
        disk.schedule_fault(step, DiskFault::Errno(libc::ENOSPC));
        let appended = wal.append(2, &[&long]);
        if disk.faults_fired() == 0 || appended.is_ok() {
            assert!(step > 5, "the last step writes the record");
            break;
        }
        disk.clear_faults();
        if appended.unwrap_err().status() != Status::Limit {
            continue;
        }
        for index in 2..30 {
            wal.append(index, &[&[1; 700]]).unwrap();
        }
        wal.sync().unwrap();
        let (wal, _) = open(&disk.power_cycle()).unwrap();
        assert_eq!(wal.last_index(), 29, "disk full at step {step}");
    }
}

#[test]
fn new_segment_size_applies_from_the_next_segment() {
    let (disk, last) = sample(true);
    let sized = |bytes| {
        Wal::open(Arc::new(disk.clone()), ID, bytes, Box::new(SeededRng::new(3))).unwrap().0
    };
    let mut wal = sized(2 * SEGMENT);
    wal.append(last + 1, &[&vec![9; 12_000]]).unwrap();
    wal.close().unwrap();
    let mut wal = sized(SEGMENT);
    assert_eq!(content(&wal)[&(last + 1)].len(), 12_000);
    wal.purge_upto(last + 1).unwrap();
    for i in last + 2..last + 100 {
        wal.append(i, &[&record(1, i)]).unwrap();
        wal.sync().unwrap();
    }
    assert_eq!(content(&wal).len(), 98);
}

#[test]
fn reads_are_chunked_and_limited_to_the_range() {
    const LARGE: u64 = 4 << 20;
    let disk = CrashDisk::new(5);
    let mut wal =
        Wal::create(Arc::new(disk.clone()), ID, LARGE, Box::new(SeededRng::new(1))).unwrap();
    let bytes = |i: u64| vec![i as u8; 1500 + (i % 7) as usize];
    let count = 3 * READ_CHUNK_BYTES as u64 / 1500;
    for i in 1..=count {
        wal.append(i, &[&bytes(i)]).unwrap();
    }
    wal.sync().unwrap();
    assert!(
        content(&wal).into_iter().all(|(i, r)| r == bytes(i))
            && content(&wal).len() as u64 == count
    );
    let mut part = Vec::new();
    let (_, start, run) = wal.read_chunk(count..=count, &mut part).unwrap();
    assert!(
        start > 2 * READ_CHUNK_BYTES && run == (count..=count) && part.len() < 2000,
        "{start} {run:?} {}",
        part.len()
    );
}
