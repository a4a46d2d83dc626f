//! Resource usage per session name. Snapshots omit these counts, because they can be rebuilt from
//! the sessions and their records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use crate::base::SessionId;

use super::super::acl::ClientUsage;
use super::super::reads::PAGE_MAX;

/// Session and record counts, by session name.
#[derive(Default)]
pub(crate) struct SessionNames {
    /// Maps each name to its index in `usages` and to the sessions that have the name.
    by_name: BTreeMap<Vec<u8>, (u32, BTreeSet<SessionId>)>,
    usages: Vec<ClientUsage>,
    /// Unused indexes in `usages`.
    free: Vec<u32>,
}

impl SessionNames {
    /// Registers a new session and returns the index of its name.
    pub(crate) fn add_session(&mut self, name: &str, id: SessionId) -> u32 {
        if let Some((at, sessions)) = self.by_name.get_mut(name.as_bytes()) {
            sessions.insert(id);
            self.usages[*at as usize].sessions += 1;
            return *at;
        }
        let first = ClientUsage { name: name.to_owned(), sessions: 1, locks: 0 };
        let at = match self.free.pop() {
            Some(at) => {
                self.usages[at as usize] = first;
                at
            }
            None => {
                self.usages.push(first);
                self.usages.len() as u32 - 1
            }
        };
        self.by_name.insert(name.into(), (at, BTreeSet::from([id])));
        at
    }

    /// Removes a session that has no records left.
    pub(crate) fn remove_session(&mut self, at: u32, id: SessionId) {
        let Some(usage) = self.usages.get_mut(at as usize) else { return };
        usage.sessions -= 1;
        if usage.sessions == 0 {
            self.by_name.remove(usage.name.as_bytes());
            *usage = ClientUsage::default();
            self.free.push(at);
        } else if let Some((_, sessions)) = self.by_name.get_mut(usage.name.as_bytes()) {
            sessions.remove(&id);
        }
    }

    /// Returns the first session with this name whose ID is at least `from`.
    pub(crate) fn first_session(&self, name: &str, from: SessionId) -> Option<SessionId> {
        self.by_name.get(name.as_bytes())?.1.range(from..).next().copied()
    }

    /// Returns the index of a name; `None` if no session has it.
    pub(crate) fn index_of(&self, name: &str) -> Option<u32> {
        self.by_name.get(name.as_bytes()).map(|(at, _)| *at)
    }

    pub(crate) fn add_record(&mut self, at: u32) {
        if let Some(usage) = self.usages.get_mut(at as usize) {
            usage.locks += 1;
        }
    }

    pub(crate) fn remove_record(&mut self, at: u32) {
        if let Some(usage) = self.usages.get_mut(at as usize) {
            usage.locks -= 1;
        }
    }

    pub(crate) fn usage(&self, name: &str) -> ClientUsage {
        let usage =
            self.by_name.get(name.as_bytes()).and_then(|(at, _)| self.usages.get(*at as usize));
        usage
            .cloned()
            .unwrap_or_else(|| ClientUsage { name: name.to_owned(), ..Default::default() })
    }

    /// Returns the usage of the first [`PAGE_MAX`] names after `after`, sorted by name.
    pub(crate) fn usages(&self, after: &str) -> Vec<ClientUsage> {
        let names = self.by_name.range::<[u8], _>((Excluded(after.as_bytes()), Unbounded));
        names
            .take(PAGE_MAX as usize)
            .map(|(_, (at, _))| self.usages[*at as usize].clone())
            .collect()
    }
}
