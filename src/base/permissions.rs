//! Ownership and mode checks for every file and directory whose content Tenure trusts.
//!
//! The checks protect against other local users. They trust root, the process's user and the
//! process's groups. Groups must be trusted because of Kubernetes: with `fsGroup`, the kubelet
//! assigns a volume to one of the pod's groups and adds group permissions to everything in it. The
//! kubelet repeats this at every mount, so a chmod would not last. The rules for secrets extend
//! PostgreSQL's rules for its private key.
//!
//! Each check examines an open file, not a path. The check therefore sees the target of a symbolic
//! link. This matters because the files in a Kubernetes Secret volume are symbolic links. Also, the
//! file cannot be swapped between the check and the read.

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::escape::shell_quote;
use super::process::Credentials;
use super::{Error, Result, Status, platform};

const ROOT: u32 = 0;
const GROUP_READ: u32 = 0o040;
const GROUP_WRITE: u32 = 0o020;
const WORLD_READ: u32 = 0o004;
const WORLD_WRITE: u32 = 0o002;

/// What other users must be unable to do with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection {
    /// Other users must not modify the file. Used for certificates, revocation lists and ACLs.
    Integrity,
    /// Other users must neither read nor modify the file. Used for private keys, tokens and
    /// password hashes.
    Secret,
}

/// Opens a file for reading, if its permissions provide `protection`.
///
/// # Errors
/// [`Status::Io`]; [`Status::Refused`], naming the file, its mode and the remedy.
pub(super) fn open(path: &Path, protection: Protection) -> Result<File> {
    let file = File::open(path).map_err(|e| read_error(path, &e))?;
    let metadata = file.metadata().map_err(|e| read_error(path, &e))?;
    let Some(cause) = Access::of(&metadata).violation(protection, &Credentials::current()?) else {
        return Ok(file);
    };
    let (chmod, mode) = match protection {
        Protection::Integrity => ("go-w", "0644"),
        Protection::Secret => ("600", "0440"),
    };
    Err(Error::new(
        Status::Refused,
        format!(
            "cannot use {}: {cause}; run chmod {chmod} on it, or in Kubernetes set fsGroup and \
             defaultMode: {mode}",
            path.display()
        ),
    ))
}

fn read_error(path: &Path, cause: &std::io::Error) -> Error {
    let error = Error::io(format_args!("cannot read {}", path.display()), cause);
    // A directory is a mistake in the setting, and may hold the keys of other services.
    if path.is_dir() { error } else { explain_denial(error, path, []) }
}

/// Adds the remedy to an error, if access was denied and another user owns `path` or one of the
/// files in it. That is how a command leaves them when root has run it for a service.
pub(crate) fn explain_denial(
    error: Error,
    path: &Path,
    files: impl IntoIterator<Item = PathBuf>,
) -> Error {
    if error.os_errno() != libc::EACCES {
        return error;
    }
    let user = rustix::process::geteuid().as_raw();
    let foreign = [path.to_owned()].into_iter().chain(files).find_map(|file| {
        let owner = file.metadata().ok()?.uid();
        (owner != user).then_some((file, owner))
    });
    let Some((file, owner)) = foreign else { return error };
    let owner = if owner == ROOT { "root".to_owned() } else { format!("user {owner}") };
    let chown = if path.is_dir() { "chown -R" } else { "chown" };
    let message = format!(
        "{}; {} is owned by {owner}, but the process runs as user {user}; run {chown} {user} {}",
        error.message(),
        file.display(),
        shell_quote(&path.to_string_lossy())
    );
    Error::new(error.status(), message).with_errno(error.os_errno())
}

/// Checks the data directory at the canonical `path`.
///
/// A world-writable directory is accepted only if it looks like a volume, such as a Kubernetes
/// `emptyDir`. Root must own the directory. If this process runs as root, and so could fix the
/// mode, the directory must also be a mount point. In every case, the caller must check the
/// directory's files with [`check_data_file`].
///
/// # Errors
/// [`Status::InvalidArgument`], naming the directory and the remedy.
pub(crate) fn check_data_directory(path: &Path, metadata: &Metadata) -> Result<()> {
    let (mut access, process) = (Access::of(metadata), Credentials::current()?);
    if access.mode & WORLD_WRITE != 0 && access.user == ROOT {
        let is_mounted = platform::is_mount_point(path);
        if is_mounted || process.user != ROOT {
            access.mode &= !(GROUP_WRITE | WORLD_WRITE);
        }
        if !is_mounted && process.user != ROOT {
            tracing::warn!(
                directory = %path.display(),
                "the data directory is world-writable, so other users can delete its files"
            );
        }
    }
    access.check_data(path, &process)
}

/// Checks that no other user can have created or modified a file in the data directory.
///
/// # Errors
/// [`Status::InvalidArgument`], naming the file and the remedy.
pub(crate) fn check_data_file(path: &Path, metadata: &Metadata) -> Result<()> {
    Access::of(metadata).check_data(path, &Credentials::current()?)
}

/// The owner, group and permission bits of a file.
#[derive(Clone, Copy)]
struct Access {
    user: u32,
    group: u32,
    mode: u32,
}

impl Access {
    fn of(metadata: &Metadata) -> Access {
        Access { user: metadata.uid(), group: metadata.gid(), mode: metadata.mode() & 0o777 }
    }

    /// Returns why the file lacks `protection`, if it does.
    fn violation(self, protection: Protection, process: &Credentials) -> Option<String> {
        let Access { user, group, mode } = self;
        let (world_bits, group_bits) = match protection {
            Protection::Integrity => (WORLD_WRITE, GROUP_WRITE),
            // Root may share a secret with any group, as with Debian's `ssl-cert`.
            Protection::Secret if user == ROOT => (WORLD_READ | WORLD_WRITE, GROUP_WRITE),
            Protection::Secret => (WORLD_READ | WORLD_WRITE, GROUP_READ | GROUP_WRITE),
        };
        if mode & world_bits != 0 {
            Some(format!("other users have access to it (mode {mode:04o})"))
        } else if mode & group_bits != 0 && !process.groups.contains(&group) {
            Some(format!(
                "group {group} has access to it (mode {mode:04o}), and the process is not in that \
                 group"
            ))
        } else {
            None
        }
    }

    fn check_data(self, path: &Path, process: &Credentials) -> Result<()> {
        let reason = if self.user != process.user && self.user != ROOT {
            format!(
                "owned by user {}, but the process runs as user {}; run the process as the owner",
                self.user, process.user
            )
        } else if let Some(cause) = self.violation(Protection::Integrity, process) {
            format!("{cause}; run chmod go-w on it")
        } else {
            return Ok(());
        };
        Err(Error::invalid("data_dir", format_args!("{}: {reason}", path.display())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_and_the_process_user_and_groups_are_trusted() {
        const USER: u32 = 1000;
        const FS_GROUP: u32 = 2000;
        const OTHER: u32 = 3000;
        let process = Credentials { user: USER, groups: vec![USER, FS_GROUP] };
        // Each row has a file's owner, group and mode. The three flags are whether the file is
        // accepted as a secret, with `Protection::Integrity`, and in the data directory.
        for (user, group, mode, accepted) in [
            (USER, OTHER, 0o600, [true, true, true]),
            (ROOT, FS_GROUP, 0o440, [true, true, true]),
            (ROOT, OTHER, 0o640, [true, true, true]),
            (USER, FS_GROUP, 0o660, [true, true, true]),
            (USER, OTHER, 0o640, [false, true, true]),
            (ROOT, FS_GROUP, 0o644, [false, true, true]),
            (OTHER, FS_GROUP, 0o660, [true, true, false]),
            (ROOT, OTHER, 0o660, [false, false, false]),
            (USER, USER, 0o602, [false, false, false]),
        ] {
            let access = Access { user, group, mode };
            let actual = [
                access.violation(Protection::Secret, &process).is_none(),
                access.violation(Protection::Integrity, &process).is_none(),
                access.check_data(Path::new("data"), &process).is_ok(),
            ];
            assert_eq!(actual, accepted, "{user}:{group} {mode:o}");
        }
    }
}
