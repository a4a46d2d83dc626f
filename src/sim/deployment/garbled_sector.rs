//! The fault "garbled sector": a member is killed, and one sector of its log goes bad.
//!
//! The member has acknowledged its entries and its vote, so it must either refuse to start or still
//! have all of them. The other members would hide a loss in most runs, so the oracle examines the
//! disk at once. `store::state` has the same test for the state store.

use super::super::host::open_stores;
use super::Deployment;
use super::faults::{Fault, RESTART};
use crate::base::sync::lock;
use crate::base::{Result, Status};
use crate::store::LogStore;
use crate::store::crash_disk::{CrashDisk, Garbage};
use crate::store::disk::Disk;

pub const GARBLED_SECTOR: Fault = Fault {
    name: "garbled sector",
    apply: |deployment, name| {
        let is_member = deployment.members.contains(&name);
        let name = if is_member { name } else { deployment.choose(&deployment.members) };
        // A member that has not started may come from a power cut, which is not covered.
        if deployment.machine(name).process().is_some_and(|p| p.consensus.get().is_some()) {
            (RESTART.apply)(deployment, name);
            deployment.garble_sector(name);
        }
    },
};

impl Deployment {
    fn garble_sector(&self, name: &str) {
        let disk = lock(&self.machine(name).disk);
        let garbled = disk.copy();
        let (file, sector) = self.choose_sector(&garbled);
        garbled.garble_sector(&file, sector, self.choose(&Garbage::ALL));
        self.trace.record(format_args!("garbled sector {sector} of {file}"));
        match self.stored_records(name, &garbled) {
            Ok(records) => {
                assert!(
                    records == self.stored_records(name, &disk).unwrap(),
                    "{name} starts without the records in sector {sector} of {file}"
                );
                self.counts.record("garbled sector is harmless");
                disk.put(&file, &garbled.content(&file));
            }
            // The member returns with its intact disk, which stands in for a replacement.
            Err(error) => {
                assert_eq!(error.status(), Status::DataCorrupt, "{error}");
                self.counts.record("garbled sector is rejected");
            }
        }
    }

    /// Chooses a used sector, with a bias towards the end of a file.
    fn choose_sector(&self, disk: &CrashDisk) -> (String, usize) {
        let files = disk.list().unwrap();
        let files = files.iter().filter(|f| f.starts_with("wal") && !f.ends_with(".new"));
        let file = self.choose(&Vec::from_iter(files));
        let sectors = disk.used_sectors(file);
        let sector = self.choose(&[self.choose(&sectors), *sectors.last().unwrap()]);
        (file.to_owned(), sector)
    }

    /// Returns the records with which a member would start on `disk`.
    fn stored_records(&self, name: &str, disk: &CrashDisk) -> Result<Vec<Vec<u8>>> {
        let rngs = [self.child_rng(), self.child_rng()];
        let (log, _) = open_stores(&disk.copy(), self.machine(name).disk_id, false, rngs)?;
        let mut records = Vec::new();
        log.read(log.first_index()..=log.last_index(), &mut |_, record| {
            records.push(record.to_vec());
            Ok(())
        })?;
        Ok(records)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::super::{SECOND, run};
    use super::GARBLED_SECTOR;

    #[test]
    fn member_with_a_garbled_sector_refuses_to_start_or_has_lost_nothing() {
        let result = run(0, async |deployment| {
            for _ in 0..12 {
                deployment.inject(GARBLED_SECTOR, deployment.victim());
                sleep(3 * SECOND).await;
            }
            deployment.assert_live(&mut deployment.names()).await;
        });
        for outcome in ["garbled sector is harmless", "garbled sector is rejected"] {
            assert!(result.counts.result_count(outcome) > 0, "no `{outcome}`");
        }
    }
}
