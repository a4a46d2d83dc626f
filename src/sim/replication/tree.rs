//! [`Tree`]: all versions of an append-only sequence, including those that have diverged.
//!
//! A version is identified by its last entry, so copying or truncating a log copies one integer.

use std::ops::{Index, IndexMut};

/// Identifies an entry, and the sequence that ends with it. 0 is the empty sequence.
pub type EntryId = usize;

#[derive(Debug, Default)]
struct Entry<T> {
    parent: EntryId,
    /// A more distant ancestor, chosen as in a skew-binary list so that searches are logarithmic.
    jump: EntryId,
    depth: u64,
    value: T,
}

#[derive(Debug)]
pub struct Tree<T>(Vec<Entry<T>>);

impl<T: Default> Default for Tree<T> {
    fn default() -> Tree<T> {
        Tree(vec![Entry::default()])
    }
}

impl<T> Tree<T> {
    pub fn append(&mut self, parent: EntryId, value: T) -> EntryId {
        let (depth, near) = (self.depth(parent), self.0[parent].jump);
        let far = self.0[near].jump;
        let is_balanced = depth - self.depth(near) == self.depth(near) - self.depth(far);
        let jump = if is_balanced { far } else { parent };
        self.0.push(Entry { parent, jump, depth: depth + 1, value });
        self.entries()
    }

    /// Returns the number of entries that have ever been appended.
    pub fn entries(&self) -> usize {
        self.0.len() - 1
    }

    /// Returns the length of a sequence.
    pub fn depth(&self, id: EntryId) -> u64 {
        self.0[id].depth
    }

    /// Returns a sequence's prefix of at most `depth` entries.
    pub fn prefix(&self, mut id: EntryId, depth: u64) -> EntryId {
        while self.0[id].depth > depth {
            let Entry { parent, jump, .. } = self.0[id];
            id = if self.0[jump].depth >= depth { jump } else { parent };
        }
        id
    }

    /// Returns whether the sequence `id` contains `entry`.
    pub fn contains(&self, id: EntryId, entry: EntryId) -> bool {
        id == entry || self.prefix(id, self.depth(entry)) == entry
    }

    /// Returns the entries of a sequence, last first.
    pub fn iter(&self, id: EntryId) -> impl Iterator<Item = EntryId> {
        std::iter::successors(Some(id), |id| Some(self.0[*id].parent)).take_while(|id| *id != 0)
    }

    /// Returns the entries of the sequence `id` that `other` lacks, last first.
    pub fn difference(&self, id: EntryId, other: EntryId) -> Vec<EntryId> {
        self.iter(id).take_while(|entry| !self.contains(other, *entry)).collect()
    }
}

impl<T> Index<EntryId> for Tree<T> {
    type Output = T;

    fn index(&self, id: EntryId) -> &T {
        &self.0[id].value
    }
}

impl<T> IndexMut<EntryId> for Tree<T> {
    fn index_mut(&mut self, id: EntryId) -> &mut T {
        &mut self.0[id].value
    }
}
