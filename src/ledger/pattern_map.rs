//! A map whose entries are indexed by pattern: an exact name or a prefix. Given a name, it finds
//! all matching patterns in time proportional to the length of that name.

use std::collections::BTreeMap;

use crate::base::{Key, work};

use super::view::KeyPattern;

/// Values by key or prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PatternMap<V> {
    keys: BTreeMap<Key, V>,
    prefixes: Node<V>,
}

/// A node of a radix tree. Except for the root, a node has a value or at least two children.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Node<V> {
    /// What this node's prefix adds to that of its parent. Empty only in the root.
    label: Vec<u8>,
    value: Option<V>,
    /// Sorted by the first byte of their labels, which is unique.
    children: Vec<Node<V>>,
}

impl<V> Node<V> {
    fn new(label: &[u8]) -> Node<V> {
        Node { label: label.to_vec(), value: None, children: Vec::new() }
    }

    fn position(&self, rest: &[u8]) -> Result<usize, usize> {
        self.children.binary_search_by_key(&rest.first(), |child| child.label.first())
    }

    /// Iterates over the nodes whose prefixes match `name`, each with the length of its prefix.
    fn path<'a>(&'a self, name: &[u8]) -> impl Iterator<Item = (&'a Node<V>, usize)> {
        std::iter::successors(Some((self, 0)), move |&(node, length)| {
            work::count();
            let child = &node.children[node.position(&name[length..]).ok()?];
            name[length..].starts_with(&child.label).then(|| (child, length + child.label.len()))
        })
    }

    /// Returns the node of `prefix`, and creates it if necessary.
    fn insert(&mut self, mut prefix: &[u8]) -> &mut Node<V> {
        let mut node = self;
        while !prefix.is_empty() {
            let at = node.position(prefix).unwrap_or_else(|at| {
                node.children.insert(at, Node::new(prefix));
                at
            });
            node = &mut node.children[at];
            let common = node.label.iter().zip(prefix).take_while(|(a, b)| a == b).count();
            if common < node.label.len() {
                let mut lower = std::mem::replace(node, Node::new(&prefix[..common]));
                lower.label.drain(..common);
                node.children.push(lower);
            }
            prefix = &prefix[common..];
        }
        node
    }

    fn remove(&mut self, prefix: &[u8]) {
        if prefix.is_empty() {
            self.value = None;
        }
        let Ok(at) = self.position(prefix) else { return };
        let child = &mut self.children[at];
        let Some(rest) = prefix.strip_prefix(child.label.as_slice()) else { return };
        child.remove(rest);
        if child.value.is_none() && child.children.len() < 2 {
            match child.children.pop() {
                Some(only) => {
                    *child = Node { label: [&*child.label, &only.label].concat(), ..only }
                }
                None => drop(self.children.remove(at)),
            }
        }
    }
}

impl<V> Default for PatternMap<V> {
    fn default() -> Self {
        PatternMap { keys: BTreeMap::new(), prefixes: Node::new(b"") }
    }
}

impl<V> PatternMap<V> {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.prefixes.value.is_none() && self.prefixes.children.is_empty()
    }

    pub(crate) fn get(&self, pattern: &KeyPattern) -> Option<&V> {
        match pattern {
            KeyPattern::Key(key) => self.exact(key),
            KeyPattern::Prefix(prefix) => {
                let (node, length) = self.prefixes.path(prefix).last()?;
                node.value.as_ref().filter(|_| length == prefix.len())
            }
        }
    }

    /// Returns the value of the pattern that is exactly this key.
    pub(crate) fn exact(&self, key: &Key) -> Option<&V> {
        self.keys.get(key)
    }

    pub(crate) fn get_or_default(&mut self, pattern: &KeyPattern) -> &mut V
    where
        V: Default,
    {
        match pattern {
            KeyPattern::Key(key) => self.keys.entry(key.clone()).or_default(),
            KeyPattern::Prefix(prefix) => {
                self.prefixes.insert(prefix).value.get_or_insert_default()
            }
        }
    }

    pub(crate) fn remove(&mut self, pattern: &KeyPattern) {
        match pattern {
            KeyPattern::Key(key) => drop(self.keys.remove(key)),
            KeyPattern::Prefix(prefix) => self.prefixes.remove(prefix),
        }
    }

    /// Iterates over the values of all patterns that match `name`.
    pub(crate) fn matching<'a>(&'a self, name: &[u8]) -> impl Iterator<Item = &'a V> {
        let prefixes = self.prefixes.path(name).filter_map(|(node, _)| node.value.as_ref());
        self.keys.get(name).into_iter().chain(prefixes)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        let mut unvisited = vec![&self.prefixes];
        let nodes = std::iter::from_fn(move || {
            let node = unvisited.pop()?;
            unvisited.extend(&node.children);
            Some(node)
        });
        self.keys.values().chain(nodes.filter_map(|node| node.value.as_ref()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn lookup_matches_a_filter_over_all_prefixes(
            changes in vec(("[ab]{0,4}", any::<bool>()), 0..40),
            name in "[ab]{0,5}",
        ) {
            let (mut map, mut all) = (PatternMap::<String>::default(), BTreeSet::new());
            let pattern = |prefix: &String| KeyPattern::Prefix(prefix.clone().into_bytes());
            for (prefix, is_added) in &changes {
                if *is_added {
                    map.get_or_default(&pattern(prefix)).clone_from(prefix);
                    all.insert(prefix);
                } else {
                    map.remove(&pattern(prefix));
                    all.remove(prefix);
                }
            }
            let expected = all.iter().copied().filter(|prefix| name.starts_with(*prefix));
            prop_assert!(map.matching(name.as_bytes()).eq(expected));
            prop_assert_eq!(map.get(&pattern(&name)), all.get(&name).copied());
            prop_assert_eq!(map.values().count(), all.len());
            all.iter().for_each(|prefix| map.remove(&pattern(prefix)));
            prop_assert!(map.is_empty());
        }
    }
}
