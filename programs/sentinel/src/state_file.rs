//! Stores the topology, so that a process that restarts during an outage can still answer.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tenure::base::permissions::{self, Protection};

use crate::topology::Topology;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Contents {
    groups: Option<Topology>,
}

pub struct StateFile {
    path: PathBuf,
    saved: Option<Topology>,
}

impl StateFile {
    /// Reads the file, or creates it.
    ///
    /// # Errors
    /// Fails if the file cannot be read or created, or has other contents.
    pub fn open(path: PathBuf) -> Result<StateFile, String> {
        let invalid = |cause: &str| {
            format!("cannot load {}: {cause}; pass another --state-file", path.display())
        };
        let saved = match path.symlink_metadata() {
            Err(_) => write(&path, None).map(|()| None)?,
            // Saving would replace a link, or a device such as /dev/null.
            Ok(metadata) if !metadata.is_file() => return Err(invalid("it is not a regular file")),
            Ok(metadata) if metadata.len() == 0 => None,
            Ok(_) => {
                let bytes = permissions::read(&path, Protection::Integrity)
                    .map_err(|error| error.message().to_owned())?;
                let contents = serde_json::from_slice::<Contents>(&bytes);
                contents.map_err(|_| invalid("it is not a state file"))?.groups
            }
        };
        Ok(StateFile { path, saved })
    }

    pub fn topology(&self) -> Option<Topology> {
        self.saved.clone()
    }

    /// Replaces the file if the topology has changed.
    pub fn save(&mut self, topology: Option<&Topology>) -> Result<(), String> {
        if topology != self.saved.as_ref() {
            write(&self.path, topology)?;
            self.saved = topology.cloned();
        }
        Ok(())
    }
}

fn write(path: &Path, topology: Option<&Topology>) -> Result<(), String> {
    // The directory is not synced, because the previous version is also a valid hint.
    let replace = || -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        file.write_all(&serde_json::to_vec(&Contents { groups: topology.cloned() })?)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(())
    };
    replace().map_err(|error| format!("cannot write {}: {error}", path.display()))
}
