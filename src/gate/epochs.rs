//! Storage for the highest epoch of each gate, so that the epoch outlives the process.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

use crate::base::Result;
use crate::base::sync::lock;

/// Durable memory of the highest epoch of each gate.
pub trait EpochStore: Send + Sync + fmt::Debug {
    /// The epoch last persisted for this gate.
    ///
    /// # Errors
    /// The error of the storage; the gate does not open.
    fn load(&self, gate: &str) -> Result<Option<u64>>;

    /// Stores an epoch for each of these gates, which are all different. The epochs are durable
    /// when the call returns. An epoch that is not above the stored one changes nothing. All
    /// others are stored in one commit.
    ///
    /// # Errors
    /// The error of the storage; no gate opens with its epoch.
    fn persist_all(&self, epochs: &[(&str, u64)]) -> Result<()>;

    /// Returns whether [`EpochStore::persist_all`] waits for a disk.
    fn is_on_disk(&self) -> bool {
        false
    }
}

/// Epochs of a node without a data directory. They last as long as the node.
#[derive(Debug, Default)]
pub struct MemoryEpochs(Mutex<BTreeMap<String, u64>>);

impl EpochStore for MemoryEpochs {
    fn load(&self, gate: &str) -> Result<Option<u64>> {
        Ok(lock(&self.0).get(gate).copied())
    }

    fn persist_all(&self, epochs: &[(&str, u64)]) -> Result<()> {
        let mut stored = lock(&self.0);
        for (gate, epoch) in epochs {
            let highest = stored.entry((*gate).to_owned()).or_default();
            *highest = (*highest).max(*epoch);
        }
        Ok(())
    }
}
