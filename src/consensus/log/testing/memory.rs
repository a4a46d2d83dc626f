//! [`MemoryLog`]: an in-memory [`LogStore`] with crash and I/O fault injection, for tests and
//! simulations.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use crate::base::{Error, Result, Status};
use crate::store::LogStore;
use crate::store::wal::SegmentPreparation;

#[derive(Debug, Default)]
struct Records {
    first: u64,
    all: Vec<Vec<u8>>,
    synced: usize,
}

/// An in-memory log. Its clones share the same records.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryLog {
    records: Arc<Mutex<Records>>,
    failed: Arc<AtomicBool>,
}

impl MemoryLog {
    /// Makes all further writes and syncs fail.
    pub fn inject_failure(&self) {
        self.failed.store(true, SeqCst);
    }

    /// Simulates a crash that loses the unsynced records. Returns the log for the next start.
    pub fn crash(&self) -> MemoryLog {
        let mut records = self.records.lock().unwrap_or_else(|e| e.into_inner());
        let synced = records.synced;
        records.all.truncate(synced);
        drop(records);
        MemoryLog { records: self.records.clone(), failed: Arc::default() }
    }

    /// Returns an independent copy of the synced records, like a backup.
    pub fn copy(&self) -> MemoryLog {
        let records = self.records.lock().unwrap_or_else(|e| e.into_inner());
        let copy = Records {
            first: records.first,
            all: records.all[..records.synced].to_vec(),
            synced: records.synced,
        };
        MemoryLog { records: Arc::new(Mutex::new(copy)), failed: Arc::default() }
    }

    fn check_healthy(&self) -> Result<()> {
        if self.failed.load(SeqCst) {
            Err(Error::new(Status::Io, "simulated disk failure").with_errno(libc::EIO))
        } else {
            Ok(())
        }
    }

    fn with<T>(&self, body: impl FnOnce(&mut Records) -> T) -> T {
        body(&mut self.records.lock().unwrap_or_else(|e| e.into_inner()))
    }
}

impl LogStore for MemoryLog {
    fn append(&mut self, first_index: u64, records: &[&[u8]]) -> Result<()> {
        self.check_healthy()?;
        assert_eq!(first_index, self.last_index() + 1);
        self.with(|r| r.all.extend(records.iter().map(|b| b.to_vec())));
        Ok(())
    }

    fn sync(&mut self) -> Result<()> {
        self.check_healthy()?;
        self.with(|r| r.synced = r.all.len());
        Ok(())
    }

    fn purge_upto(&mut self, index: u64) -> Result<()> {
        self.sync()?;
        self.with(|r| {
            let count = (index.saturating_sub(r.first) as usize).min(r.all.len());
            r.all.drain(..count);
            r.first += count as u64;
            r.synced = r.all.len();
        });
        Ok(())
    }

    fn read(
        &self,
        range: RangeInclusive<u64>,
        visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<()> {
        for index in range {
            let bytes = self.with(|r| r.all.get((index - r.first - 1) as usize).cloned());
            visit(index, &bytes.ok_or_else(|| Error::from(Status::Internal))?)?;
        }
        Ok(())
    }

    fn first_index(&self) -> u64 {
        self.with(|r| r.first + 1)
    }

    fn last_index(&self) -> u64 {
        self.with(|r| r.first + r.all.len() as u64)
    }

    fn max_batch(&self) -> usize {
        usize::MAX
    }

    fn preallocation_task(&mut self) -> Option<SegmentPreparation> {
        None
    }

    fn close(&mut self) -> Result<()> {
        self.sync()
    }
}
