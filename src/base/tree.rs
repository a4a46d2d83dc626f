//! Collecting into B-trees with little machine code.

use std::collections::{BTreeMap, BTreeSet};

/// A `BTreeMap` or a `BTreeSet`.
pub(crate) trait Tree: Default + Extend<Self::Item> {
    type Item;
}

impl<K: Ord, V> Tree for BTreeMap<K, V> {
    type Item = (K, V);
}

impl<T: Ord> Tree for BTreeSet<T> {
    type Item = T;
}

pub(crate) trait CollectTree: Iterator + Sized {
    /// Like `collect`, but inserts the items one by one. `collect` sorts them first, and so
    /// compiles a sort of several kilobytes for each of its callers.
    fn collect_tree<T: Tree<Item = Self::Item>>(self) -> T {
        let mut tree = T::default();
        tree.extend(self);
        tree
    }
}

impl<I: Iterator> CollectTree for I {}
