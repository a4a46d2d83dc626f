//! Offline recovery from permanent quorum loss, using the data directory of one surviving member.
//!
//! The lost members may have committed grants that the survivor never received. Recovery therefore
//! waits for the longest session TTL that the survivor knows, so that such grants can expire. It
//! also raises the token counter far above the last known token. It then makes the survivor the
//! only voter of a new cluster incarnation. The other members still have the old ID, so they cannot
//! rejoin.

use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::data_dir::{inspect_data_dir, open_data_dir};
use super::raft::{INCARNATION, REMOVED};
use crate::base::{Clock, Config, Error, Result, Rng, Status, SystemClock, SystemRng};
use crate::consensus::{Survivor, SurvivorStatus};
use crate::store::disk::Disk;
use crate::store::{DataDir, DirectoryOwner, MarkerUse, RedbState, StateStore, Wal};

/// Size in bytes of any log segment that is created during recovery.
const SEGMENT_BYTES: u64 = 2 << 20;
/// Timeout for probing whether another member is running.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// State of a stopped member, read from its data directory.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct SurvivorReport {
    /// Name of the member.
    pub node: String,
    /// Name of the cluster.
    pub cluster: String,
    /// Values for comparing survivors, to choose which one to recover.
    #[serde(flatten)]
    pub status: SurvivorStatus,
}

impl SurvivorReport {
    fn new(dir: &DataDir, survivor: &Survivor) -> SurvivorReport {
        let owner = dir.identity();
        let (node, cluster) = (owner.node_id.clone(), owner.cluster_id.clone());
        SurvivorReport { node, cluster, status: survivor.status() }
    }
}

/// Opens and reads a member's log and state store. Set `writable` if the state will be replaced.
fn read(disk: &Arc<dyn Disk>, id: u128, writable: bool) -> Result<(Survivor, RedbState)> {
    let salts = Box::new(SystemRng::new()?);
    let (log, recovery) = Wal::open(disk.clone(), id, SEGMENT_BYTES, salts)?;
    let state = RedbState::open(disk.as_ref(), id, writable && !recovery.clean)?;
    Ok((Survivor::read(Box::new(log), &state, id)?, state))
}

/// Rewrites the survivor's state as a single-member cluster with a new incarnation.
fn commit(
    survivor: &mut Survivor,
    state: &RedbState,
    known_token: u64,
    rng: &mut dyn Rng,
) -> Result<()> {
    let incarnation = rng.secret()?.max(1);
    survivor.recover(
        state,
        (incarnation, known_token),
        SystemClock.realtime_ns() / 1_000,
        &[(INCARNATION, &incarnation.to_le_bytes()), (REMOVED, &[])],
    )?;
    survivor.close()
}

/// Reads the data directory of a stopped member without modifying it.
///
/// # Errors
/// [`crate::base::Status::DataLocked`] if the member is running, [`crate::base::Status::Misuse`] if
/// the directory contains no cluster state, and the errors of [`DataDir::open`].
pub fn inspect_survivor(path: &Path) -> Result<SurvivorReport> {
    let dir = inspect_data_dir(path)?;
    let (survivor, _state) = read(dir.disk(), dir.identity().disk_id, false)?;
    Ok(SurvivorReport::new(&dir, &survivor))
}

/// Recovers from permanent quorum loss by making the stopped member in `path` the only member of
/// its cluster. Returns the member's state after recovery.
///
/// Fails if another member's address accepts connections. That member may have a quorum, or may
/// have been recovered too, and two clusters would then grant the same locks. If the addresses now
/// belong to unrelated processes, set `skip_member_check` to skip this check.
///
/// The lost members may have granted locks that the survivor never saw. `pause` is called with the
/// time to wait for such locks to expire: the longest session TTL in the survivor's ledger or the
/// default session TTL, whichever is longer, plus 5%. `pause` must either sleep that long or return
/// an error, which aborts the recovery.
/// `known_token` is the highest fencing token that the caller knows was granted, or 0 to use only
/// the token counter in the data directory.
///
/// Recovery is atomic: a crash leaves the directory either unchanged or recovered.
///
/// # Errors
/// [`crate::base::Status::Misuse`] if the node is already the only voter, as it is after a
/// recovery, if the node is not a member, or if another member is reachable.
/// [`crate::base::Status::InvalidArgument`] if `known_token` exceeds 2^62. Also the errors of
/// `pause` and [`inspect_survivor`].
pub fn recover_survivor(
    path: &Path,
    known_token: u64,
    skip_member_check: bool,
    pause: &mut dyn FnMut(Duration) -> Result<()>,
) -> Result<SurvivorReport> {
    let cluster = DataDir::inspect(path)?.identity().cluster_id.clone();
    let marker = MarkerUse::Member { first_token: 0, can_join: true };
    let owner = DirectoryOwner { cluster_id: &cluster, node_id: None, create: false, marker };
    let default_ttl_ms = Config::new().number("session_ttl_ms")?;
    let mut rng = SystemRng::new()?;
    let mut dir = open_data_dir(path, &owner, &mut rng, &mut |_, _| Ok(()))?;
    let (mut survivor, state) = read(dir.disk(), dir.identity().disk_id, true)?;
    // The survivor may know no session at all, although the lost members opened some.
    let longest_lease = with_drift_margin(survivor.status().longest_lease_ms.max(default_ttl_ms));
    let others =
        || if skip_member_check { Ok(()) } else { check_others_stopped(&dir, &survivor.status()) };
    let checked = survivor.check(known_token).and_then(|_| others());
    // Probe again after the pause, because another member may have started in the meantime.
    if let Err(error) = checked.and_then(|()| pause(longest_lease)).and_then(|()| others()) {
        survivor.close()?;
        return Err(error);
    }
    commit(&mut survivor, &state, known_token, &mut rng)?;
    state.close();
    if let Some(marker) = dir.take_stale_marker() {
        marker.replace();
    }
    Ok(SurvivorReport::new(&dir, &survivor))
}

/// Returns how long to wait for a lease to expire. Adds 5%, so that a fast local clock does not cut
/// the wait short.
pub(super) fn with_drift_margin(lease_ms: u64) -> Duration {
    Duration::from_millis(lease_ms).mul_f64(1.05)
}

/// Returns the name and address of the first member that accepts a TCP connection.
pub(super) fn find_reachable<'a>(
    mut members: impl Iterator<Item = (&'a String, &'a String)>,
) -> Option<(&'a String, &'a String)> {
    members.find(|(_, address)| {
        address.to_socket_addrs().is_ok_and(|mut all| {
            all.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
        })
    })
}

/// Fails if another member's address accepts a TCP connection.
fn check_others_stopped(dir: &DataDir, status: &SurvivorStatus) -> Result<()> {
    let others = status.addresses.iter().filter(|(name, _)| **name != dir.identity().node_id);
    let Some((name, address)) = find_reachable(others) else { return Ok(()) };
    Err(Error::new(
        Status::Misuse,
        format!(
            "cannot recover: member {name} is reachable at {address}; if the cluster has a quorum, \
             no recovery is needed; otherwise stop all other members and recover only one, or \
             pass --skip-member-check if the address now belongs to an unrelated process"
        ),
    ))
}

/// Tests of recovery from quorum loss, with disk fault injection.
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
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
                assert_eq!(
                    recover(&disk).unwrap_err().status(),
                    Status::Misuse,
                    "already recovered"
                );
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
        let owner = DirectoryOwner {
            cluster_id: "c",
            node_id: None,
            create: true,
            marker: MarkerUse::Ignore,
        };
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
        assert_eq!(
            inspect_survivor(&path).unwrap(),
            after,
            "an aborted recovery changed the state"
        );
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
}
