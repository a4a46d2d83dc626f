//! Opens a data directory whose ledger this release can read, after converting it if necessary.

use std::path::Path;

use crate::base::{Error, Result, Rng, Status};
use crate::consensus::Migration;
use crate::store::{DataDir, DirectoryCreationHook, DirectoryOwner};

/// Like [`DataDir::open`], for a directory with a ledger.
///
/// # Errors
/// Those of [`DataDir::open`]. After [`Status::DataVersion`], no byte has changed.
pub fn open_data_dir(
    path: &Path,
    owner: &DirectoryOwner<'_>,
    rng: &mut dyn Rng,
    populate: DirectoryCreationHook<'_>,
) -> Result<DataDir> {
    let mut migration = None;
    let dir = DataDir::open_checked(path, owner, rng, populate, &mut |view, disk_id| {
        migration = Migration::plan(view, disk_id).map_err(explain_corruption)?;
        Ok(())
    })?;
    if let Some(migration) = migration {
        migration.run(dir.disk(), dir.identity().disk_id)?;
        tracing::info!(directory = %path.display(), "converted the data directory to format 1");
    }
    Ok(dir)
}

/// Adds the remedy to an error from opening the log or the state store, if they are corrupt. Such a
/// node cannot know whether it has peers, so the remedy covers both cases.
pub(super) fn explain_corruption(error: Error) -> Error {
    if error.status() != Status::DataCorrupt {
        return error;
    }
    let message = format!(
        "{}; move the data directory aside, and replace this member; if the node is alone, restore \
         a snapshot, or also delete the directory's marker file; see \"Recover a lone node\" in \
         docs/operations/backup.md",
        error.message()
    );
    Error::new(Status::DataCorrupt, message)
}

/// Like [`DataDir::inspect`], for a directory with a ledger. A conversion stays in memory.
pub(super) fn inspect_data_dir(path: &Path) -> Result<DataDir> {
    let dir = DataDir::inspect(path)?;
    let (view, disk_id) = (dir.disk(), dir.identity().disk_id);
    Migration::plan(view, disk_id)?.map_or(Ok(()), |migration| migration.run(view, disk_id))?;
    Ok(dir)
}
