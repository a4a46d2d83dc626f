//! Offline steps on the data directory of a stopped member, after a majority was lost for good.

use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::raft::{LINEAGE, REMOVED};
use crate::base::{Error, Result, Rng, Status, SystemRng};
use crate::consensus::{Survivor, SurvivorStatus};
use crate::store::disk::Disk;
use crate::store::{DataDir, DirectoryOwner, RedbState, StateStore, Wal};

/// Size of a segment that the log gets if it needs another one while it is closed, bytes.
const SEGMENT_BYTES: u64 = 2 << 20;
/// Time in which another member would accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Knowledge of a stopped member, as its data directory has it.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct SurvivorReport {
    /// Name of the member.
    pub node: String,
    /// Name of the cluster.
    pub cluster: String,
    /// Figures by which survivors are compared.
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

/// Opens the log and the state of a member, and reads both. `to_write` tells that the state is to
/// be replaced.
fn read(disk: &Arc<dyn Disk>, id: u128, to_write: bool) -> Result<(Survivor, RedbState)> {
    let salts = Box::new(SystemRng::new()?);
    let (log, recovery) = Wal::open(disk.clone(), id, SEGMENT_BYTES, salts)?;
    let state = RedbState::open(disk.as_ref(), id, to_write && !recovery.clean)?;
    Ok((Survivor::read(Box::new(log), &state, id)?, state))
}

/// Makes the cluster of a survivor one of this member alone.
fn commit(survivor: &mut Survivor, state: &RedbState, known: u64, rng: &mut dyn Rng) -> Result<()> {
    let lineage = rng.next_u128().max(1);
    survivor.recover(
        state,
        (lineage, known),
        &[(LINEAGE, &lineage.to_le_bytes()), (REMOVED, &[])],
    )?;
    survivor.close()
}

/// Returns what the data directory of a stopped member knows. Nothing in it is changed.
///
/// # Errors
/// [`crate::base::Status::DataLocked`] while the member runs, [`crate::base::Status::Misuse`] for a
/// directory without anything of a cluster, and as [`DataDir::open`].
pub fn inspect_survivor(path: &Path) -> Result<SurvivorReport> {
    let dir = DataDir::inspect(path)?;
    let (survivor, _state) = read(dir.disk(), dir.identity().disk_id, false)?;
    Ok(SurvivorReport::new(&dir, &survivor))
}

/// Makes the stopped member in `path` the only one of its cluster, after a majority was lost for
/// good. Returns what it knows afterwards.
///
/// Nothing is done while another member answers at its address: it may have a majority, or be
/// another recovered member, and two clusters would grant the same locks. `others_may_run` leaves
/// that out, for addresses that belong to others by now.
///
/// The members that are lost may have granted locks that this one does not know. So `pause` is
/// called with the time for which these can last, and has to return after it, or with an error that
/// ends the recovery. `known` is the largest token that is known to have been granted; 0 for none
/// but those in the directory.
///
/// A crash leaves the directory as it was, or recovered.
///
/// # Errors
/// [`crate::base::Status::Misuse`] for a member that needs no recovery, or has been recovered, and
/// while another one answers;
/// [`crate::base::Status::InvalidArgument`] for a token above 2^62; the error of `pause`; as
/// [`inspect_survivor`].
pub fn recover_survivor(
    path: &Path,
    known: u64,
    others_may_run: bool,
    pause: &mut dyn FnMut(Duration) -> Result<()>,
) -> Result<SurvivorReport> {
    let cluster = DataDir::inspect(path)?.identity().cluster_id.clone();
    let owner = DirectoryOwner { cluster_id: &cluster, node_id: None, create: false };
    let mut rng = SystemRng::new()?;
    let dir = DataDir::open(path, &owner, &mut rng, &mut |_, _| Ok(()))?;
    let (mut survivor, state) = read(dir.disk(), dir.identity().disk_id, true)?;
    // A clock that runs fast must not end the pause early.
    let longest = Duration::from_millis(survivor.status().longest_lease_ms).mul_f64(1.05);
    let others = || if others_may_run { Ok(()) } else { check_others(&dir, &survivor.status()) };
    let may_go_on = survivor.check(known).and_then(|_| others());
    if let Err(error) = may_go_on.and_then(|()| pause(longest)).and_then(|()| others()) {
        survivor.close()?;
        return Err(error);
    }
    commit(&mut survivor, &state, known, &mut rng)?;
    state.close();
    Ok(SurvivorReport::new(&dir, &survivor))
}

/// Checks that no other member answers at its address.
fn check_others(dir: &DataDir, found: &SurvivorStatus) -> Result<()> {
    let own = &dir.identity().node_id;
    for (name, address) in found.addresses.iter().filter(|(name, _)| *name != own) {
        let answers = address.to_socket_addrs().is_ok_and(|mut all| {
            all.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
        });
        if answers {
            return Err(Error::new(
                Status::Misuse,
                format!(
                    "member {name} answers at {address}: if a majority works, nothing has to be \
                     recovered; else stop all other members first, and recover only one"
                ),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
#[path = "recovery_test.rs"]
mod tests;
