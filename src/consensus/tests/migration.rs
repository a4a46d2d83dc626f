//! Directories and backups of format 0. `tests/python/storage/test_compat.py` checks their contents
//! as a user sees them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use crate::base::codec::{self, EnvelopeKind};
use crate::base::{Result, SeededRng, Status};
use crate::consensus::log::{RaftLog, snapshot};
use crate::consensus::{DiskSpace, Migration, SnapshotFile};
use crate::ledger::Params;
use crate::store::crash_disk::{CrashDisk, DiskFault};
use crate::store::disk::Disk;
use crate::store::{DirectoryIdentity, RedbState, Wal};

fn recorded(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat").join(name)
}

/// Returns a simulated disk with the files of a recorded member, and its disk ID.
fn unpack(archive: &str, member: &str) -> (CrashDisk, u128) {
    let (folder, disk) = (tempfile::tempdir().unwrap(), CrashDisk::new(1));
    let mut tar = Command::new("tar");
    assert!(tar.arg("-xf").arg(recorded(archive)).current_dir(&folder).status().unwrap().success());
    for file in std::fs::read_dir(folder.path().join(member)).unwrap().map(|file| file.unwrap()) {
        disk.put(file.file_name().to_str().unwrap(), &std::fs::read(file.path()).unwrap());
    }
    let identity = disk.content("identity");
    let identity: DirectoryIdentity =
        codec::decode(EnvelopeKind::Identity, &identity, usize::MAX).unwrap();
    (disk, identity.disk_id)
}

fn shared(disk: &CrashDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

fn migrate(disk: &CrashDisk, id: u128) -> Result<()> {
    let migration = Migration::plan(&shared(&disk.copy()), id)?;
    migration.map_or(Ok(()), |migration| migration.run(&shared(disk), id))
}

/// Returns the vote, the end of the log, and a hash of the ledger after the entry at `upto`.
fn contents(disk: &CrashDisk, id: u128, upto: Option<u64>) -> (String, u64, u64) {
    let (wal, _) = Wal::open(shared(disk), id, 1 << 16, Box::new(SeededRng::new(1))).unwrap();
    let store = RedbState::open(disk, id, false).unwrap();
    let (log, _) = RaftLog::open(Box::new(wal), DiskSpace::default(), true).unwrap();
    let (mut state, _) = snapshot::load_or_empty(&store, Params::default()).unwrap();
    let last = log.ends().0.unwrap().index;
    snapshot::replay(&mut state, &log, upto.unwrap_or(last), &mut drop).unwrap();
    (format!("{:?}", log.vote()), last, state.ledger.state_hash().unwrap())
}

#[test]
fn power_cut_at_any_step_of_a_migration_loses_nothing() {
    let (member, id) = unpack("format-0/cluster-full.tar.xz", "n1");
    let undisturbed = member.copy();
    migrate(&undisturbed, id).unwrap();
    assert!(Migration::plan(&shared(&undisturbed.copy()), id).unwrap().is_none(), "converts once");
    let expected = contents(&undisturbed, id, None);
    let mut cuts = 0;
    loop {
        let disk = member.copy().with_seed(cuts);
        disk.schedule_fault(cuts, DiskFault::PowerCut);
        drop(migrate(&disk, id));
        if disk.faults_fired() == 0 {
            break;
        }
        let disk = disk.power_cycle();
        migrate(&disk, id).unwrap();
        assert_eq!(contents(&disk, id, None), expected, "cut {cuts}");
        cuts += 1;
    }
    assert!(cuts > 10, "only {cuts} steps");
}

#[test]
fn backups_of_both_formats_have_the_same_contents() {
    let [old, new] = ["format-0", "0.1"].map(|folder| {
        let bytes = std::fs::read(recorded(&format!("{folder}/cluster-full.backup"))).unwrap();
        SnapshotFile::decode(&bytes).unwrap().status().ledger
    });
    assert_eq!(crate::ledger::LedgerSummary { last_token: new.last_token, ..old }, new);
}

#[test]
fn intact_backup_of_an_unknown_format_is_not_called_corrupt() {
    let part = codec::encode(EnvelopeKind::Meta, &"another layout").unwrap();
    let file = SnapshotFile::encode("tenure", 1, &[part.clone(), part]).unwrap();
    assert_eq!(SnapshotFile::decode(&file).unwrap_err().status(), Status::DataVersion);
}
