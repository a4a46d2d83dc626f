//! A bad sector must never pass for a torn write, and a torn write never for a bad sector.

use super::*;
use crate::store::crash_disk::Garbage;

/// Segments of several sectors, so that the log can end in the first, the last or another.
const LARGE_SEGMENT: u64 = 16 << 10;

fn create_large(disk: &CrashDisk) -> Wal {
    Wal::create(Arc::new(disk.clone()), ID, LARGE_SEGMENT, Box::new(SeededRng::new(1))).unwrap()
}

fn commit(wal: &mut Wal) -> Result<()> {
    let index = wal.last_index() + 1;
    wal.append(index, &[&record(4, index)])?;
    wal.sync()
}

/// Garbles each used sector of each file in turn. The log must be rejected, or open whole.
fn assert_no_sector_is_lost_silently(disk: &CrashDisk, case: &str) {
    let expected = content(&open(&disk.copy()).unwrap().0);
    for name in disk.list().unwrap() {
        for sector in disk.used_sectors(&name) {
            for garbage in Garbage::ALL {
                let case = format!("{case}: {garbage:?} in sector {sector} of {name}");
                let disk = disk.copy();
                disk.garble_sector(&name, sector, garbage);
                match open(&disk) {
                    Ok((wal, _)) => assert!(content(&wal) == expected, "{case}: records are lost"),
                    Err(e) => {
                        assert_eq!(e.status(), Status::DataCorrupt, "{case}: {e}");
                        assert!(name != proof::FILE && e.message().contains(&name), "{case}: {e}");
                    }
                }
            }
        }
    }
}

/// Stops a log, and returns what remains of its disk.
type Ending = fn(Wal, &CrashDisk) -> CrashDisk;

const ENDINGS: [(&str, Ending); 4] = [
    ("kill", |_, disk| disk.kill_process()),
    ("close and power failure", |mut wal, disk| {
        wal.close().unwrap();
        disk.power_cycle_synced_only()
    }),
    ("purge and kill", |mut wal, disk| {
        wal.purge_upto(wal.last_index() / 2).unwrap();
        disk.kill_process()
    }),
    ("power failure, restart and kill", |_, disk| {
        let disk = disk.power_cycle_synced_only();
        open(&disk).unwrap();
        disk.kill_process()
    }),
];

#[test]
fn garbled_sector_never_drops_a_synced_record() {
    for (name, end) in ENDINGS {
        for commits in (1..70).step_by(3) {
            let disk = CrashDisk::new(commits);
            let mut wal = create_large(&disk);
            (0..commits).for_each(|_| commit(&mut wal).unwrap());
            assert_no_sector_is_lost_silently(&end(wal, &disk), &format!("{name} at {commits}"));
        }
    }
}

#[test]
fn missing_damaged_or_foreign_proof_is_replaced() {
    let damages: [fn(&CrashDisk); 4] = [
        |disk| disk.delete(proof::FILE),
        |disk| disk.put(proof::FILE, b""),
        |disk| disk.garble_sector(proof::FILE, 0, Garbage::Noise),
        |disk| {
            let other = CrashDisk::new(2);
            let rng = Box::new(SeededRng::new(2));
            let mut wal = Wal::create(Arc::new(other.clone()), ID + 1, SEGMENT, rng).unwrap();
            (0..100).for_each(|_| commit(&mut wal).unwrap());
            disk.put(proof::FILE, &other.content(proof::FILE));
        },
    ];
    for (case, damage) in damages.into_iter().enumerate() {
        let (disk, last) = sample(true);
        damage(&disk);
        assert_eq!(open(&disk).unwrap().0.last_index(), last);
        assert_no_sector_is_lost_silently(&disk.power_cycle_synced_only(), &case.to_string());
    }
}

#[test]
fn log_continues_if_its_proof_cannot_be_overwritten_for_lack_of_space() {
    let disk = CrashDisk::new(1);
    let mut wal = create_large(&disk);
    wal.append(1, &[&record(4, 1)]).unwrap();
    // The first operation is the sync of the segment.
    disk.schedule_fault(1, DiskFault::Errno(libc::ENOSPC));
    wal.sync().unwrap();
    commit(&mut wal).unwrap();
    assert_no_sector_is_lost_silently(&disk.kill_process(), "after a full disk");
}

#[test]
fn log_without_a_proof_opens_on_a_full_disk_and_gets_one_later() {
    for is_closed in [false, true] {
        let (disk, _) = sample(true);
        disk.delete(proof::FILE);
        disk.set_capacity(disk.used());
        let (mut wal, _) = open(&disk).unwrap();
        commit(&mut wal).unwrap();
        disk.set_capacity(u64::MAX);
        if is_closed {
            wal.close().unwrap();
        } else {
            (0..20).for_each(|_| commit(&mut wal).unwrap());
        }
        assert_no_sector_is_lost_silently(&disk.kill_process(), &format!("closed: {is_closed}"));
    }
}

#[test]
fn power_failure_at_any_step_leaves_a_log_that_opens() {
    let mut torn = 0;
    for cut in 0.. {
        let mut has_fired = false;
        for seed in 0..8 {
            let disk = CrashDisk::new(cut * 8 + seed);
            drop(create(&disk, seed).unwrap());
            disk.delete(proof::FILE);
            disk.schedule_fault(cut, DiskFault::PowerCut);
            let (mut acknowledged, mut attempted) = (0, 0);
            let result = (0..2).try_for_each(|_| {
                let (mut wal, _) = open(&disk)?;
                for _ in 0..8 {
                    attempted += 1;
                    wal.append(attempted, &[&record(4, attempted)])?;
                    wal.sync_data()?;
                    acknowledged = attempted;
                    wal.sync()?;
                }
                wal.close()
            });
            has_fired |= result.is_err();
            let (wal, _) = open(&disk.power_cycle()).unwrap_or_else(|e| panic!("cut {cut}: {e}"));
            assert!((acknowledged..=attempted).contains(&wal.last_index()), "cut {cut}");
            torn += u32::from(wal.last_index() < attempted);
        }
        if !has_fired {
            break;
        }
    }
    assert!(torn > 100, "only {torn} writes were torn");
}

#[test]
fn commit_costs_two_writes_and_syncs_only_the_segment() {
    let disk = CrashDisk::new(1);
    let mut wal = create_large(&disk);
    let counts = || [disk.ops(), disk.syncs("wal-0000000000000001"), disk.syncs(proof::FILE)];
    let [ops, segment_syncs, proof_syncs] = counts();
    (0..10).for_each(|_| commit(&mut wal).unwrap());
    assert_eq!(counts(), [ops + 30, segment_syncs + 10, proof_syncs]);
}
