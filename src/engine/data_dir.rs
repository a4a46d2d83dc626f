//! Opens a data directory whose ledger this release can read, after converting it if necessary.

use std::path::Path;

use crate::base::{Result, Rng};
use crate::consensus::Migration;
use crate::store::{DataDir, DirectoryCreationHook, DirectoryOwner};

/// Like [`DataDir::open`], for a directory with a ledger.
///
/// # Errors
/// Those of [`DataDir::open`]. After [`crate::base::Status::DataVersion`], no byte has changed.
pub fn open_data_dir(
    path: &Path,
    owner: &DirectoryOwner<'_>,
    rng: &mut dyn Rng,
    populate: DirectoryCreationHook<'_>,
) -> Result<DataDir> {
    let mut migration = None;
    let dir = DataDir::open_checked(path, owner, rng, populate, &mut |view, disk_id| {
        migration = Migration::plan(view, disk_id)?;
        Ok(())
    })?;
    if let Some(migration) = migration {
        migration.run(dir.disk(), dir.identity().disk_id)?;
        tracing::info!(directory = %path.display(), "converted the data directory to format 1");
    }
    Ok(dir)
}

/// Like [`DataDir::inspect`], for a directory with a ledger. A conversion stays in memory.
pub(super) fn inspect_data_dir(path: &Path) -> Result<DataDir> {
    let dir = DataDir::inspect(path)?;
    let (view, disk_id) = (dir.disk(), dir.identity().disk_id);
    Migration::plan(view, disk_id)?.map_or(Ok(()), |migration| migration.run(view, disk_id))?;
    Ok(dir)
}
