//! [`KeyTable`]: the hash table that maps lock keys to their entries. An *entry* is the state of
//! one key.
//!
//! A hash table rehashes all of its items when it grows. With a million keys that would stall the
//! consensus thread for over 100 ms, so a large table is split into partitions that grow
//! independently.

use hashbrown::HashTable;

const PARTITIONS: usize = 256;
/// Number of keys at which a table is split.
const SPLIT_AT: usize = 8_192;

/// Maps key hashes to entry indexes.
#[derive(Default)]
pub(crate) struct KeyTable {
    /// Holds all entries until the split, and none afterwards.
    unpartitioned: HashTable<u32>,
    partitions: Option<Box<[HashTable<u32>; PARTITIONS]>>,
}

/// Selects a partition by bits 48 to 55 of the hash. The lock table is divided into *stripes*, each
/// with its own `KeyTable`. Other bits of the hash already select the stripe, the bucket and
/// hashbrown's control tag. Reusing those other bits would distribute the keys unevenly.
#[inline(always)]
fn partition_of(hash: u64) -> usize {
    (hash >> 48) as usize % PARTITIONS
}

impl KeyTable {
    /// Returns the table that is responsible for `hash`.
    #[inline(always)]
    pub(super) fn for_hash(&self, hash: u64) -> &HashTable<u32> {
        match &self.partitions {
            None => &self.unpartitioned,
            Some(partitions) => &partitions[partition_of(hash)],
        }
    }

    #[inline(always)]
    pub(super) fn for_hash_mut(&mut self, hash: u64) -> &mut HashTable<u32> {
        match &mut self.partitions {
            None => &mut self.unpartitioned,
            Some(partitions) => &mut partitions[partition_of(hash)],
        }
    }

    /// Splits the table once it is large. `hash_of` returns the hash of an entry's key.
    pub(super) fn split_if_large(&mut self, hash_of: impl Fn(&u32) -> u64) {
        if self.unpartitioned.len() < SPLIT_AT {
            return;
        }
        self.partitions = Some(Box::new(std::array::from_fn(|_| HashTable::new())));
        for entry in std::mem::take(&mut self.unpartitioned) {
            let hash = hash_of(&entry);
            self.for_hash_mut(hash).insert_unique(hash, entry, &hash_of);
        }
    }

    /// Iterates over the underlying tables, which together hold each entry once.
    pub(super) fn tables(&self) -> impl Iterator<Item = &HashTable<u32>> {
        std::iter::once(&self.unpartitioned)
            .chain(self.partitions.iter().flat_map(|all| all.iter()))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn growth_rehashes_a_bounded_number_of_keys_and_loses_none() {
        const KEYS: u32 = 200_000;
        let hashed = Cell::new(0);
        let hash_of = |entry: &u32| {
            hashed.set(hashed.get() + 1);
            u64::from(*entry).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        };
        let mut table = KeyTable::default();
        for entry in 0..KEYS {
            let hash = hash_of(&entry);
            table.for_hash_mut(hash).insert_unique(hash, entry, hash_of);
            table.split_if_large(hash_of);
            assert!(hashed.take() <= 4 * SPLIT_AT, "insertion {entry} rehashed too many keys");
        }
        assert_eq!(table.tables().map(HashTable::len).sum::<usize>(), KEYS as usize);
        for entry in 0..KEYS {
            let hash = hash_of(&entry);
            assert_eq!(table.for_hash(hash).find(hash, |&found| found == entry), Some(&entry));
        }
    }
}
