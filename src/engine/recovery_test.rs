//! Tests of recovery from quorum loss, with disk fault injection.

use super::*;
use crate::base::SeededRng;
use crate::consensus::survivor_of_three;
use crate::store::crash_disk::{CrashDisk, DiskFault};

const ID: u128 = 7;

fn report(disk: &CrashDisk) -> SurvivorStatus {
    read(&(Arc::new(disk.clone()) as Arc<dyn Disk>), ID, true).unwrap().0.status()
}

fn recover(disk: &CrashDisk) -> Result<()> {
    let (mut survivor, state) = read(&(Arc::new(disk.clone()) as Arc<dyn Disk>), ID, true)?;
    commit(&mut survivor, &state, 0, &mut SeededRng::new(3))
}

// F26, I-05.
#[test]
fn recovery_is_atomic_under_power_loss() {
    let member = survivor_of_three(ID);
    let before = report(&member.copy());
    assert_eq!((before.voters.len(), before.recoveries), (3, 0));
    assert!(before.log_end > before.committed_end, "expected an unapplied entry: {before:?}");
    let (mut old, mut new, mut cut) = (0, 0, 0);
    loop {
        let mut hit = false;
        for seed in 0..2 {
            let disk = member.copy().with_seed(cut * 2 + seed);
            disk.schedule_fault(cut, DiskFault::PowerCut);
            let result = recover(&disk);
            hit |= disk.faults_fired() > 0;
            let disk = disk.power_cycle();
            let after = report(&disk);
            if after.recoveries == 0 {
                assert_eq!(after, before, "cut {cut}: state must be unchanged");
                assert!(result.is_err(), "cut {cut}: an acknowledged recovery was lost");
                recover(&disk).unwrap();
                old += 1;
            } else {
                new += 1;
            }
            let after = report(&disk);
            assert_eq!((after.recoveries, &after.voters[..]), (1, &["a".to_owned()][..]));
            assert!(after.last_token >= before.last_token + (1 << 32), "{after:?}");
            assert_ne!(after.incarnation, before.incarnation);
            assert_eq!(recover(&disk).unwrap_err().status(), Status::Misuse, "already recovered");
        }
        if !hit {
            break;
        }
        cut += 1;
    }
    assert!(old > 5 && new > 0, "too few power cuts: {old} before the commit, {new} after it");
}

#[test]
fn inspection_does_not_modify_the_directory() {
    use std::os::unix::fs::PermissionsExt;

    let temp_dir = tempfile::tempdir().unwrap();
    let path = temp_dir.path().join("data");
    assert_eq!(inspect_survivor(&path).unwrap_err().status(), Status::DataLost);
    let owner = DirectoryOwner { cluster_id: "c", node_id: None, create: true, use_marker: false };
    let mut rng = SeededRng::new(1);
    let mut fill = |disk: &Arc<dyn Disk>, id: u128| {
        let member = survivor_of_three(id);
        for name in member.list().unwrap() {
            disk.create(&name).unwrap().write_at(0, &member.content(&name)).unwrap();
        }
        Ok(())
    };
    let dir = DataDir::open(&path, &owner, &mut rng, &mut fill).unwrap();
    assert_eq!(inspect_survivor(&path).unwrap_err().status(), Status::DataLocked);
    drop(dir);
    let files = || {
        let mut all: Vec<_> =
            std::fs::read_dir(&path).unwrap().map(|f| f.unwrap().path()).collect();
        all.sort();
        all.into_iter().map(|f| (f.clone(), std::fs::read(f).unwrap())).collect::<Vec<_>>()
    };
    let before = files();
    let after = inspect_survivor(&path).unwrap();
    assert_eq!((&after.cluster[..], after.status.members.len()), ("c", 3));
    assert!(before == files(), "the inspection modified a file");
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);

    let interrupted = recover_survivor(&path, 0, false, &mut |_| Err(Status::Cancelled.into()));
    assert_eq!(interrupted.unwrap_err().status(), Status::Cancelled);
    assert_eq!(inspect_survivor(&path).unwrap(), after, "an aborted recovery changed the state");
    let mut paused = Duration::ZERO;
    let known = after.status.last_token + 500;
    let result = recover_survivor(&path, known, false, &mut |pause| {
        paused = pause;
        Ok(())
    });
    let raised = result.unwrap().status.last_token - known;
    assert!(raised.is_multiple_of(1 << 32) && (1..=128).contains(&(raised >> 32)), "{raised}");
    assert!(paused >= Duration::from_secs(30), "{paused:?} is shorter than the session TTL");
    assert_eq!(
        recover_survivor(&path, 0, false, &mut |_| Ok(())).unwrap_err().status(),
        Status::Misuse,
        "already recovered"
    );
}
