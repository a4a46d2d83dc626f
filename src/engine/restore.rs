//! Offline restore of a cluster from a snapshot file.
//!
//! A restore follows the rules of [`super::recovery`], but creates a new data directory. It waits
//! until the old cluster's leases have expired, and then makes one node the only voter of a new
//! cluster incarnation. `ledger::recovery` explains why no token is issued twice.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::raft::INCARNATION;
use super::recovery::{find_reachable, with_drift_margin};
use crate::base::{Clock, Config, Error, NodeId, Result, Rng, Status, SystemRng};
use crate::consensus::{MemberIdentity, SnapshotFile, SnapshotStatus};
use crate::store::disk::{Disk, OsDisk};
use crate::store::{
    DataDir, DirectoryOwner, LOCK_FILE, MarkerUse, RedbState, StateStore, create_files,
};

/// Overrides for [`restore_snapshot`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreOptions {
    /// The highest fencing token known to have been issued, or 0 to derive the new token counter
    /// from the wall clock instead.
    pub tokens_above: u64,
    /// Skips the check that no member of the old cluster is running. Set it only if the members'
    /// addresses now belong to unrelated processes.
    pub skip_member_check: bool,
}

/// The member that [`restore_snapshot`] has created.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct RestoredMember {
    /// Name of the member.
    pub node: String,
    /// Name of the cluster.
    pub cluster: String,
    /// The new cluster incarnation in hexadecimal.
    pub incarnation: String,
    /// All future fencing tokens exceed this value.
    pub last_token: u64,
}

/// Creates the data directory of a new single-member cluster from `snapshot`. The settings
/// `node_id`, `data_dir` and `cluster_id` describe that member.
///
/// The old cluster may have granted leases that are still valid. `pause` is called with their
/// maximum lifetime: the longest session TTL in the snapshot, or the setting `session_ttl_ms` if
/// that is longer. `pause` must either sleep that long or return an error, which aborts the
/// restore. Nothing is written before `pause` returns.
///
/// # Errors
/// - [`Status::InvalidArgument`] if a setting is missing, or `tokens_above` exceeds 2^62.
/// - [`Status::DataForeign`] if the snapshot belongs to a cluster of another name.
/// - [`Status::Exists`] if the directory is not empty.
/// - [`Status::Misuse`] if a member of the old cluster is reachable.
/// - [`Status::Unsafe`] if `clock` is behind the time of the snapshot, and `tokens_above` is 0.
/// - The errors of `pause` and [`DataDir::open`].
pub fn restore_snapshot(
    mut snapshot: SnapshotFile,
    config: &Config,
    options: RestoreOptions,
    clock: &dyn Clock,
    pause: &mut dyn FnMut(Duration) -> Result<()>,
) -> Result<RestoredMember> {
    let config = &config.with_absolute_paths()?;
    let node = NodeId::new(required(config, "node_id")?)?;
    let (path, status) = (Path::new(required(config, "data_dir")?), snapshot.status());
    check_cluster_name(&status, config.get("cluster_id")?)?;
    let longest_lease_ms = status.longest_lease_ms.max(config.number("session_ttl_ms")?);
    let (wait, now_us) = (with_drift_margin(longest_lease_ms), || clock.realtime_ns() / 1_000);
    let check = |at_us: u64| {
        check_empty(path)?;
        snapshot.check_restore(options.tokens_above, at_us)?;
        if options.skip_member_check { Ok(()) } else { check_members_stopped(&status) }
    };
    check(now_us() + wait.as_micros() as u64)?;
    pause(wait)?;
    // Check again, because a member of the old cluster may have started during the pause.
    check(now_us())?;

    let mut rng = SystemRng::new()?;
    let (incarnation, segment_bytes) = (rng.secret()?.max(1), config.number("wal_segment_bytes")?);
    let mut last_token = None;
    // The directory becomes valid only after `populate` has succeeded, so a crash cannot leave a
    // member with part of the state.
    let mut populate = |disk: &Arc<dyn Disk>, disk_id: u128| {
        create_files(disk, disk_id, segment_bytes)?;
        let store = RedbState::open(disk.as_ref(), disk_id, false)?;
        // The member records its address when it starts.
        let member =
            MemberIdentity { name: node.to_string(), disk_id, ..MemberIdentity::default() };
        let origin = (incarnation, options.tokens_above, now_us());
        let values = [(INCARNATION, &incarnation.to_le_bytes()[..])];
        last_token = Some(snapshot.restore(&store, member, origin, &values)?);
        store.close();
        Ok(())
    };
    let owner = DirectoryOwner {
        cluster_id: &status.cluster,
        node_id: Some(&node),
        create: true,
        marker: MarkerUse::Replace,
    };
    drop(DataDir::open(path, &owner, &mut rng, &mut populate)?);
    let last_token = last_token.ok_or_else(|| {
        let reason = format!("cannot restore into {}: another process created it", path.display());
        Error::new(Status::Exists, reason)
    })?;
    let (node, incarnation) = (node.to_string(), format!("{incarnation:032x}"));
    Ok(RestoredMember { node, cluster: status.cluster, incarnation, last_token })
}

fn required<'a>(config: &'a Config, setting: &str) -> Result<&'a str> {
    match config.get(setting)? {
        "" => Err(Error::invalid(setting, "is required to restore a snapshot")),
        value => Ok(value),
    }
}

/// Checks that `path` is missing or empty. Ignores the lock file, and `lost+found`, which a mount
/// point contains even when it is unused.
fn check_empty(path: &Path) -> Result<()> {
    let action = format!("cannot restore into {}", path.display());
    let files = match OsDisk::open(path).and_then(|disk| disk.list()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        files => files.map_err(|error| Error::io(&action, &error))?,
    };
    let is_content = |file: &&String| !["lost+found", LOCK_FILE].contains(&file.as_str());
    let Some(file) = files.iter().find(is_content) else { return Ok(()) };
    Err(Error::new(Status::Exists, format!("{action}: it contains {file}; use an empty directory")))
}

fn check_cluster_name(status: &SnapshotStatus, configured: &str) -> Result<()> {
    if status.cluster == configured {
        return Ok(());
    }
    Err(Error::new(
        Status::DataForeign,
        format!(
            "cannot restore the snapshot: it belongs to cluster {:?}, but cluster_id is \
             {configured:?}; use another file, or correct the setting",
            status.cluster
        ),
    ))
}

fn check_members_stopped(status: &SnapshotStatus) -> Result<()> {
    let Some((name, address)) = find_reachable(status.members.iter()) else { return Ok(()) };
    Err(Error::new(
        Status::Misuse,
        format!(
            "cannot restore the snapshot: member {name} is reachable at {address}, and two \
             clusters would grant the same locks; stop all members, or pass --skip-member-check if \
             the address now belongs to an unrelated process"
        ),
    ))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::VirtualClock;
    use crate::consensus::sample_snapshot_file;
    use crate::engine::inspect_survivor;

    #[test]
    fn restore_writes_nothing_until_the_clock_is_checked_and_the_leases_have_expired() {
        let (parent, clock) = (tempfile::tempdir().unwrap(), VirtualClock::new(0));
        let (path, mut config) = (parent.path().join("data"), Config::new());
        config.set("node_id", "a").unwrap();
        config.set("data_dir", path.to_str().unwrap()).unwrap();
        let restore = |tokens_above, pause: &mut dyn FnMut(Duration) -> Result<()>| {
            let snapshot = SnapshotFile::decode(&sample_snapshot_file()).unwrap();
            let options = RestoreOptions { tokens_above, skip_member_check: false };
            restore_snapshot(snapshot, &config, options, &clock, pause)
        };
        clock.set_realtime(0);
        assert_eq!(restore(0, &mut |_| Ok(())).unwrap_err().status(), Status::Unsafe);
        let cancelled = restore(7, &mut |wait| {
            assert!(wait > Duration::from_secs(10), "{wait:?} is shorter than the session TTL");
            Err(Status::Cancelled.into())
        });
        assert_eq!((cancelled.unwrap_err().status(), path.exists()), (Status::Cancelled, false));
        let restored = restore(7, &mut |_| Ok(())).unwrap();
        assert_eq!(restored.last_token, 7 + (1 << 32));
        assert_eq!(inspect_survivor(&path).unwrap().status.last_token, restored.last_token);
    }
}
