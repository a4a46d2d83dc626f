//! Persistence of each gate's highest epoch across restarts.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

use crate::base::Result;
use crate::base::sync::lock;

/// Durable storage for the highest epoch of each gate.
pub trait EpochStore: Send + Sync + fmt::Debug {
    /// Returns the last epoch persisted for `gate`.
    ///
    /// # Errors
    /// Any storage error. The gate then cannot be created.
    fn load(&self, gate: &str) -> Result<Option<u64>>;

    /// Persists one epoch per gate in a single commit, which is durable when the call returns. Gate
    /// names must be distinct. An epoch that is not above the stored value is ignored.
    ///
    /// # Errors
    /// Any storage error. None of the gates then opens with its new epoch.
    fn persist_all(&self, epochs: &[(&str, u64)]) -> Result<()>;

    /// Returns whether [`EpochStore::persist_all`] blocks on disk I/O.
    fn is_on_disk(&self) -> bool {
        false
    }
}

/// In-memory epoch store for a node without a data directory. Epochs are lost when the node stops.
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
