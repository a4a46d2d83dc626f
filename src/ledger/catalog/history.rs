//! Bounded log of recent batches, which lagging hosts replay to catch up.

use std::collections::VecDeque;
use std::sync::Arc;

use super::object::{CatalogEffect, CatalogObject, CatalogRecord};
use super::table::CatalogTable;
use crate::base::tagged;

/// Soft limit: the oldest batch is evicted when the history exceeds both `RETAINED_BATCHES` and
/// `RETAINED_BYTES`.
const RETAINED_BATCHES: usize = 1_000;
const RETAINED_BYTES: usize = 16 << 20;
/// Hard limit, which applies even if fewer than `RETAINED_BATCHES` batches remain.
const BYTES_MAX: usize = 64 << 20;
/// Memory overhead in bytes of a record (one batch) and of an effect (a change to one object), in
/// addition to the encoded size.
const RECORD_BYTES: usize = 128;
const EFFECT_BYTES: usize = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct CatalogHistory {
    /// The history contains every batch after this schema version.
    floor: u64,
    /// The batches, each with its size.
    records: VecDeque<(Arc<CatalogRecord>, usize)>,
    bytes: usize,
}

fn record_size(record: &CatalogRecord) -> usize {
    tagged::length(record) + RECORD_BYTES + record.effects.len() * EFFECT_BYTES
}

impl CatalogHistory {
    /// Appends a batch and evicts the oldest batches that exceed the limits.
    pub(super) fn push(&mut self, record: Arc<CatalogRecord>) {
        let size = record_size(&record);
        self.bytes += size;
        self.records.push_back((record, size));
        while self.bytes > BYTES_MAX
            || (self.records.len() > RETAINED_BATCHES && self.bytes > RETAINED_BYTES)
        {
            let Some((oldest, size)) = self.records.pop_front() else { return };
            self.bytes -= size;
            self.floor = oldest.version;
        }
    }

    /// Appends a batch from a snapshot. To save memory, the batch shares its objects and payloads
    /// with `table` if `table` still contains them.
    pub(super) fn load(&mut self, mut record: CatalogRecord, table: &CatalogTable) {
        for effect in &mut record.effects {
            match effect {
                CatalogEffect::Create(object) => match table.get(object.id) {
                    Some(current) if current == object => object.clone_from(current),
                    Some(current) if current.payload == object.payload => {
                        let payload = current.payload.clone();
                        *object = Arc::new(CatalogObject { payload, ..(**object).clone() });
                    }
                    _ => {}
                },
                CatalogEffect::Alter { id, payload: Some(payload), .. } => {
                    if let Some(current) =
                        table.get(*id).filter(|current| current.payload == *payload)
                    {
                        *payload = current.payload.clone();
                    }
                }
                CatalogEffect::Alter { .. } | CatalogEffect::Drop { .. } => {}
            }
        }
        self.push(Arc::new(record));
    }

    /// Clears the history and restarts it after `version`.
    pub(super) fn reset_to(&mut self, version: u64) {
        *self = CatalogHistory { floor: version, ..CatalogHistory::default() };
    }

    pub(super) fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the batches, oldest first.
    pub(super) fn records(&self) -> impl DoubleEndedIterator<Item = &Arc<CatalogRecord>> {
        self.records.iter().map(|(record, _)| record)
    }

    /// Returns the batches after a schema version; `None` if any of them has been evicted.
    pub(super) fn after(&self, version: u64) -> Option<impl Iterator<Item = &Arc<CatalogRecord>>> {
        let first = self.records.partition_point(|(record, _)| record.version <= version);
        (version >= self.floor).then(|| self.records.range(first..).map(|(record, _)| record))
    }
}
