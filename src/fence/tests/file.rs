//! Fence tests with disk faults and concurrent writes.

use std::sync::mpsc;
use std::time::Duration;

use crate::base::{Error, Status};
use crate::fence::EpochFence;
use crate::store::crash_disk::{CrashDisk, DiskFault, Garbage};
use crate::waiting::{LIMIT, wait_until};

const NOW: Duration = Duration::ZERO;

fn open(disk: &CrashDisk) -> Result<EpochFence, Error> {
    EpochFence::open_on(Box::new(disk.clone()), "fence", None)
}

#[test]
fn admitted_epoch_survives_power_loss() {
    for seed in 1..200u64 {
        let mut disk = CrashDisk::new(seed);
        EpochFence::create_on(&disk, "fence").unwrap();
        let (mut admitted, mut requested) = (0, 0);
        for restart in 0..6 {
            let fence = open(&disk).unwrap();
            let recovered = fence.highest("a").unwrap();
            assert!(
                (admitted..=requested).contains(&recovered),
                "seed {seed}: admitted {admitted}, requested {requested}, recovered {recovered}"
            );
            admitted = recovered;
            disk.schedule_fault(1 + (seed + restart * 7) % 9, DiskFault::PowerCut);
            loop {
                requested = admitted + 1 + seed % 3;
                match fence.enter("a", requested, NOW) {
                    Ok(_) => admitted = requested,
                    Err(e) => {
                        assert_eq!(e.status(), Status::Io, "seed {seed}");
                        break;
                    }
                }
                let low = fence.enter("a", admitted - 1, NOW).unwrap_err();
                assert!(
                    admitted == 1 || (low.status(), low.token()) == (Status::Fenced, admitted),
                    "seed {seed}: {low:?}"
                );
            }
            // A failed file write poisons the fence, which then rejects every epoch.
            assert_eq!(
                fence.enter("a", admitted.max(1), NOW).unwrap_err().status(),
                Status::Poisoned
            );
            assert_eq!(fence.highest("a").unwrap_err().status(), Status::Poisoned);
            disk = disk.power_cycle();
        }
    }
}

#[test]
fn epoch_that_a_dead_process_has_stored_survives_power_loss() {
    for step in 0..6 {
        let disk = CrashDisk::new(step);
        EpochFence::create_on(&disk, "fence").unwrap();
        let fence = open(&disk).unwrap();
        disk.schedule_fault(step, DiskFault::Errno(libc::EIO));
        drop((fence.enter("a", 5, NOW), fence));
        let disk = disk.kill_process();
        drop(open(&disk).unwrap().enter("a", 5, NOW).unwrap());
        assert_eq!(
            open(&disk.power_cycle_synced_only()).unwrap().highest("a").unwrap(),
            5,
            "{step}"
        );
    }
}

#[test]
fn missing_or_corrupt_file_is_rejected() {
    let disk = CrashDisk::new(1);
    assert_eq!(open(&disk).unwrap_err().status(), Status::DataLost);
    EpochFence::create_on(&disk, "fence").unwrap();
    assert_eq!(EpochFence::create_on(&disk, "fence").unwrap_err().status(), Status::Exists);
    drop(open(&disk).unwrap().enter("", 1 << 40, NOW).unwrap());
    let original = disk.content("fence");
    for bit in 0..original.len() as u64 * 8 {
        let copy = disk.copy();
        copy.flip_bit("fence", bit);
        let e = open(&copy).unwrap_err();
        assert!(
            matches!(e.status(), Status::DataCorrupt | Status::DataVersion),
            "bit {bit}: {e:?}"
        );
        assert!(e.message().contains("fence"), "{e}");
    }
    disk.put("fence", &original[..original.len() - 1]);
    assert_eq!(open(&disk).unwrap_err().status(), Status::DataCorrupt);
    disk.put("fence", b"");
    assert_eq!(open(&disk).unwrap_err().status(), Status::DataCorrupt);
}

#[test]
fn garbled_sector_never_lowers_an_epoch() {
    let disk = CrashDisk::new(1);
    EpochFence::create_on(&disk, "fence").unwrap();
    let fence = open(&disk).unwrap();
    for resource in 0..40 {
        drop(fence.enter(&format!("{resource:0250}"), 7, NOW).unwrap());
    }
    assert_eq!(disk.used_sectors("fence"), [0, 1, 2]);
    for sector in 0..3 {
        for garbage in Garbage::ALL {
            let copy = disk.copy();
            copy.garble_sector("fence", sector, garbage);
            assert_eq!(open(&copy).unwrap_err().status(), Status::DataCorrupt, "{sector}");
        }
    }
}

#[test]
fn higher_epoch_fences_and_waits_for_lower_writes() {
    let disk = CrashDisk::new(1);
    EpochFence::create_on(&disk, "fence").unwrap();
    let fence = open(&disk).unwrap();
    let old = fence.enter("table", 4, NOW).unwrap();
    let second = fence.enter("table", 4, NOW).unwrap();
    assert_eq!(fence.enter("table", 5, NOW).unwrap_err().status(), Status::Timeout);
    // The epoch was raised despite the timeout. Lower epochs are rejected, also after a restart.
    assert_eq!(fence.enter("table", 4, *LIMIT).unwrap_err().token(), 5);
    assert_eq!(open(&disk).unwrap().highest("table").unwrap(), 5);
    // Another resource is not affected.
    drop(fence.enter("index", 1, NOW).unwrap());
    let (sender, receiver) = mpsc::channel();
    let waiter = std::thread::spawn({
        let fence = fence.clone();
        move || {
            let guard = fence.enter("table", 5, *LIMIT);
            sender.send(()).unwrap();
            guard.map(|p| p.epoch())
        }
    });
    drop(old);
    assert!(receiver.try_recv().is_err(), "epoch 5 was admitted during a write with epoch 4");
    drop(second);
    assert_eq!(waiter.join().unwrap().unwrap(), 5);
}

#[test]
fn superseded_waiter_is_fenced() {
    let disk = CrashDisk::new(1);
    EpochFence::create_on(&disk, "fence").unwrap();
    let fence = open(&disk).unwrap();
    let old = fence.enter("", 1, NOW).unwrap();
    let waiter = std::thread::spawn({
        let fence = fence.clone();
        move || fence.enter("", 2, *LIMIT).map(|p| p.epoch())
    });
    wait_until("epoch 2 is stored", || fence.highest("").unwrap() == 2);
    assert_eq!(fence.enter("", 3, NOW).unwrap_err().status(), Status::Timeout);
    drop(old);
    assert!(matches!(waiter.join().unwrap(), Err(e) if e.token() == 3));
    assert_eq!(fence.enter("", 3, *LIMIT).unwrap().epoch(), 3);
}
