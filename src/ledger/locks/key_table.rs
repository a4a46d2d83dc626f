//! [`KeyTable`]: the hash table that maps lock keys to their entries. An *entry* is the state of
//! one key.
//!
//! A hash table rehashes all of its items when it grows. With a million keys that would stall the
//! consensus thread for over 100 ms, so a large table is split into partitions that grow
//! independently.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};

use crate::base::KeyRef;

use super::slab::{HashedKey, PackedKey};

const PARTITIONS: usize = 256;
/// Number of keys at which a table is split.
const SPLIT_AT: usize = 8_192;

/// Hashes keys with secret seeds, so that a client cannot make them collide.
pub(super) struct KeyHasher {
    long: DefaultHashBuilder,
    seeds: [u64; 3],
}

impl Default for KeyHasher {
    fn default() -> KeyHasher {
        let long = DefaultHashBuilder::default();
        KeyHasher { seeds: [0u64, 1, 2].map(|n| long.hash_one(n) | 1), long }
    }
}

impl KeyHasher {
    #[inline(always)]
    pub(super) fn hash_key<'k>(&self, key: KeyRef<'k>) -> HashedKey<'k> {
        match key.words() {
            Some(words) => HashedKey { hash: self.hash_words(words), words, key },
            None => HashedKey { hash: self.long.hash_one(key.as_bytes()), words: [0; 3], key },
        }
    }

    pub(super) fn hash_name(&self, name: &PackedKey) -> u64 {
        match name {
            PackedKey::Short(words) => self.hash_words(*words),
            PackedKey::Long(bytes) => self.long.hash_one(&**bytes),
            PackedKey::Vacant => 0,
        }
    }

    /// Hashes a short key with two folded multiplications, as in wyhash.
    #[inline]
    fn hash_words(&self, [a, b, c]: [u64; 3]) -> u64 {
        let fold = |x: u64, y: u64| {
            let product = u128::from(x) * u128::from(y);
            product as u64 ^ (product >> 64) as u64
        };
        let [s, t, u] = self.seeds;
        fold(fold(a ^ s, b ^ t) ^ c, u)
    }
}

/// Maps key hashes to entry indexes.
#[derive(Default)]
pub(crate) struct KeyTable {
    /// Holds all entries until the split, and none afterwards.
    unpartitioned: HashTable<u32>,
    partitions: Option<Box<[HashTable<u32>; PARTITIONS]>>,
}

/// Selects a partition by bits 48 to 55 of the hash. Other bits already select the bucket and
/// hashbrown's control tag. Reusing those would distribute the keys unevenly.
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

    /// Returns whether the table has at least `count` keys, which is at most [`SPLIT_AT`].
    pub(super) fn has_reached(&self, count: usize) -> bool {
        self.partitions.is_some() || self.unpartitioned.len() >= count
    }

    /// Splits the table once it is large. `hash_of` returns the hash of an entry's key.
    pub(super) fn split_if_large(&mut self, hash_of: impl Fn(&u32) -> u64) {
        if self.unpartitioned.len() < SPLIT_AT {
            return;
        }
        self.partitions = Some(super::slab::boxed_array());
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
