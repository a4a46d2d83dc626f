//! Metadata that a node persists in its data directory: the default session's secret, gate epochs
//! and the VM generation ID.
//!
//! In a takeover, a restarted process presents the stored secret to the ledger, and so replaces its
//! predecessor's session without waiting for it to expire (see `session::holder`).
//!
//! A gate's stored epoch is the highest epoch that the gate has seen. It lets the gate reject older
//! epochs even after a restart. The hypervisor changes the *VM generation ID* when it restores or
//! clones the machine.

use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};

use super::session::Takeover;
use crate::base::sync::lock;
use crate::base::{Clock, Config, Error, Result, Status};
use crate::engine::Engine;
use crate::gate::{EpochStore, MemoryEpochs};
use crate::store::{RedbState, StateStore};

/// Persists the default session's secret for takeover by the next process.
pub(super) struct SessionSecretStore {
    values: Arc<RedbState>,
    /// Identifies this boot of the machine and this copy of the data directory; empty if unknown.
    location: Vec<u8>,
}

const SECRET: &str = "session.secret";
const LOCATION: &str = "session.location";
const HAS_SHARED_GATE: &str = "session.has_shared_gate";

impl SessionSecretStore {
    /// Returns a takeover request for the previous process's session, if a secret is stored.
    pub(super) fn takeover(&self, keep_locks: bool) -> Result<Option<Takeover>> {
        let Some(stored) = self.values.get_meta(SECRET)? else { return Ok(None) };
        let Ok(bytes) = stored.try_into() else {
            let message =
                "cannot take over the previous session: its stored secret is not 16 bytes";
            return Err(Error::new(Status::DataCorrupt, message));
        };
        // Only one process at a time can lock the data directory, and this process holds that lock.
        // So if the previous process used this very directory during this boot, that process has
        // exited. If the stored location differs, the directory may be a copy, and the previous
        // process may still be running on the original.
        let predecessor_exited = !self.location.is_empty()
            && self.values.get_meta(LOCATION)?.as_ref() == Some(&self.location)
            && self.values.get_meta(HAS_SHARED_GATE)?.is_none();
        Ok(Some(Takeover { secret: u128::from_le_bytes(bytes), keep_locks, predecessor_exited }))
    }

    pub(super) fn put(&self, secret: u128) -> Result<()> {
        self.values.put_meta(&[(SECRET, &secret.to_le_bytes()), (LOCATION, &self.location)])
    }
}

/// Records that this node shares a gate with other processes. Those processes can keep
/// acknowledging writes after this process has exited, so a takeover must wait for the gate's lease
/// to expire.
pub(super) fn record_shared_gate(engine: &Engine) -> Result<()> {
    match engine.state_store() {
        Some(values) => values.put_meta(&[(HAS_SHARED_GATE, &[1])]),
        None => Ok(()),
    }
}

fn location(data_dir: &str, clock: &dyn Clock) -> Vec<u8> {
    match (std::fs::metadata(data_dir), clock.origin_id()) {
        (Ok(directory), boot_id @ 1..) => {
            [boot_id, directory.dev(), directory.ino()].map(u64::to_le_bytes).concat()
        }
        _ => Vec::new(),
    }
}

/// What to do with the previous process's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TakeOverPolicy {
    /// Let the session expire.
    Expire,
    /// Terminate the session immediately. Each of its locks becomes available after its lock-delay,
    /// the waiting period that the holder requested in case the lock is lost.
    Release,
    /// Transfer the session's locks to the new process, under new tokens.
    Keep,
}

/// Parses the `take_over` setting. Returns the policy and the secret store. The store is `None` if
/// the policy is `Expire`.
pub(super) fn take_over_policy(
    config: &Config,
    engine: &Engine,
    clock: &dyn Clock,
) -> Result<(TakeOverPolicy, Option<SessionSecretStore>)> {
    let policy = match config.get("take_over")? {
        "release" => TakeOverPolicy::Release,
        "keep" => TakeOverPolicy::Keep,
        _ => return Ok((TakeOverPolicy::Expire, None)),
    };
    let Some(values) = engine.state_store() else {
        return Err(Error::invalid(
            "take_over",
            "requires data_dir, which stores the session secret",
        ));
    };
    let location = location(config.get("data_dir")?, clock);
    Ok((policy, Some(SessionSecretStore { values, location })))
}

/// Persists the VM generation ID, to detect a restore or clone across restarts.
#[derive(Clone)]
pub(super) struct MachineGenerationStore(Arc<RedbState>);

const GENERATION: &str = "machine.generation";

impl MachineGenerationStore {
    /// Returns `None` if the node has no data directory.
    pub(super) fn new(engine: &Engine) -> Option<MachineGenerationStore> {
        engine.state_store().map(MachineGenerationStore)
    }

    /// Stores the current generation ID. Returns whether a different ID was stored before.
    pub(super) fn replace(&self, generation: &[u8]) -> Result<bool> {
        let stored = self.0.get_meta(GENERATION)?;
        if stored.as_deref() != Some(generation) {
            self.0.put_meta(&[(GENERATION, generation)])?;
        }
        Ok(stored.is_some_and(|previous| previous != generation))
    }
}

/// Persists gate epochs in the data directory.
struct DurableEpochs {
    values: Arc<RedbState>,
    /// Held from reading the stored epochs until the commit, so that no epoch can decrease.
    write_lock: Mutex<()>,
}

impl std::fmt::Debug for DurableEpochs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DurableEpochs")
    }
}

impl DurableEpochs {
    fn key(gate: &str) -> String {
        format!("gate.{gate}.epoch")
    }
}

impl EpochStore for DurableEpochs {
    fn load(&self, gate: &str) -> Result<Option<u64>> {
        let Some(stored) = self.values.get_meta(&Self::key(gate))? else { return Ok(None) };
        match stored.try_into() {
            Ok(bytes) => Ok(Some(u64::from_le_bytes(bytes))),
            Err(_) => Err(Error::new(
                Status::DataCorrupt,
                format!("cannot load the epoch of gate {gate}: the stored value is not 8 bytes"),
            )),
        }
    }

    fn persist_all(&self, epochs: &[(&str, u64)]) -> Result<()> {
        let _guard = lock(&self.write_lock);
        let mut higher = Vec::new();
        for (gate, epoch) in epochs {
            if self.load(gate)?.is_none_or(|stored| *epoch > stored) {
                higher.push((Self::key(gate), epoch.to_le_bytes()));
            }
        }
        if higher.is_empty() {
            return Ok(());
        }
        let values: Vec<(&str, &[u8])> =
            higher.iter().map(|(key, epoch)| (key.as_str(), &epoch[..])).collect();
        self.values.put_meta(&values)
    }

    fn is_on_disk(&self) -> bool {
        true
    }
}

/// Returns a durable epoch store if the node has a data directory, and otherwise an in-memory one.
pub(super) fn epochs(engine: &Engine) -> Arc<dyn EpochStore> {
    match engine.state_store() {
        Some(values) => Arc::new(DurableEpochs { values, write_lock: Mutex::default() }),
        None => Arc::new(MemoryEpochs::default()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::store::crash_disk::CrashDisk;

    #[test]
    fn epochs_never_decrease_and_only_increases_commit() {
        let disk = CrashDisk::new(1);
        let values = Arc::new(RedbState::create(&disk, 1).unwrap());
        let epochs = DurableEpochs { values, write_lock: Mutex::default() };
        for (batch, commits) in [
            (&[("a", 5), ("b", 7)][..], true),
            (&[("a", 5), ("b", 6)], false),
            (&[("a", 4), ("b", 8), ("c", 1)], true),
            (&[], false),
        ] {
            let previous = disk.syncs("state.redb");
            epochs.persist_all(batch).unwrap();
            assert_eq!(disk.syncs("state.redb") > previous, commits, "{batch:?}");
        }
        assert_eq!(["a", "b", "c"].map(|gate| epochs.load(gate).unwrap()), [5, 8, 1].map(Some));
    }
}
