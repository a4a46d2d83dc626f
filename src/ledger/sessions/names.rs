//! Resource usage per session name. Snapshots omit these counts, because they can be rebuilt from
//! the sessions, their records and the lock-delays.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use crate::base::SessionId;

use super::super::bounds::PAGE_MAX;
use super::super::view::ClientUsage;

/// What the sessions of one name have, or have left behind.
#[derive(Clone, Copy, Default)]
pub(crate) struct NameCounts {
    pub(crate) sessions: u64,
    /// Grants and waiters.
    pub(crate) records: u64,
    pub(crate) delays: u64,
    /// What the records and delays count for beyond the size of a plain lock.
    pub(crate) extra_bytes: u64,
}

/// The counts of each session name. A name stays until its last session and lock-delay have ended.
#[derive(Default)]
pub(crate) struct SessionNames {
    /// Maps each name to its index in `rows` and to the sessions that have the name.
    by_name: BTreeMap<Vec<u8>, (u32, BTreeSet<SessionId>)>,
    rows: Vec<(String, NameCounts)>,
    /// Unused indexes in `rows`.
    free: Vec<u32>,
    /// The number of all lock-delays, with or without a name.
    pub(crate) delays: u64,
    /// The total of [`NameCounts::extra_bytes`], and the same for the delays without a name.
    pub(crate) extra_bytes: u64,
}

impl SessionNames {
    /// Returns the index of a name, and adds the name if necessary.
    pub(crate) fn register(&mut self, name: &str) -> u32 {
        if let Some(at) = self.index_of(name) {
            return at;
        }
        let at = self.free.pop().unwrap_or_else(|| {
            self.rows.push(Default::default());
            self.rows.len() as u32 - 1
        });
        self.rows[at as usize].0 = name.to_owned();
        self.by_name.insert(name.into(), (at, BTreeSet::new()));
        at
    }

    fn remove_if_unused(&mut self, at: u32) {
        let (name, counts) = &mut self.rows[at as usize];
        if counts.sessions == 0 && counts.delays == 0 {
            debug_assert!(counts.extra_bytes == 0, "every charge of a name has ended");
            self.by_name.remove(std::mem::take(name).as_bytes());
            self.free.push(at);
        }
    }

    /// Registers a new session and returns the index of its name.
    pub(crate) fn add_session(&mut self, name: &str, id: SessionId) -> u32 {
        let at = self.register(name);
        self.rows[at as usize].1.sessions += 1;
        if let Some((_, sessions)) = self.by_name.get_mut(name.as_bytes()) {
            sessions.insert(id);
        }
        at
    }

    /// Removes a session that has no records left.
    pub(crate) fn remove_session(&mut self, at: u32, id: SessionId) {
        let (name, counts) = &mut self.rows[at as usize];
        counts.sessions -= 1;
        if let Some((_, sessions)) = self.by_name.get_mut(name.as_bytes()) {
            sessions.remove(&id);
        }
        self.remove_if_unused(at);
    }

    /// Returns the first session with this name whose ID is at least `from` and at most `max`.
    pub(crate) fn first_session(
        &self,
        name: &str,
        from: SessionId,
        max: SessionId,
    ) -> Option<SessionId> {
        // A range with both ends would panic if `from` exceeded `max`.
        self.by_name.get(name.as_bytes())?.1.range(from..).next().copied().filter(|id| *id <= max)
    }

    /// Returns the index of a name; `None` if it is not in use.
    pub(crate) fn index_of(&self, name: &str) -> Option<u32> {
        self.by_name.get(name.as_bytes()).map(|(at, _)| *at)
    }

    pub(crate) fn name_at(&self, at: u32) -> &str {
        &self.rows[at as usize].0
    }

    #[inline(always)]
    pub(crate) fn add_record(&mut self, at: u32, extra_bytes: u64) {
        self.rows[at as usize].1.records += 1;
        if extra_bytes != 0 {
            self.resize(at, 0, extra_bytes);
        }
    }

    #[inline(always)]
    pub(crate) fn remove_record(&mut self, at: u32, extra_bytes: u64) {
        self.rows[at as usize].1.records -= 1;
        if extra_bytes != 0 {
            self.resize(at, extra_bytes, 0);
        }
    }

    /// Records that a part of a record has changed its size.
    pub(crate) fn resize(&mut self, at: u32, before: u64, after: u64) {
        for bytes in [&mut self.rows[at as usize].1.extra_bytes, &mut self.extra_bytes] {
            *bytes = *bytes - before + after;
        }
    }

    pub(crate) fn add_delay(&mut self, owner: Option<u32>, extra_bytes: u64) {
        self.delays += 1;
        self.extra_bytes += extra_bytes;
        if let Some(at) = owner {
            let counts = &mut self.rows[at as usize].1;
            counts.delays += 1;
            counts.extra_bytes += extra_bytes;
        }
    }

    pub(crate) fn remove_delay(&mut self, owner: Option<u32>, extra_bytes: u64) {
        self.delays -= 1;
        self.extra_bytes -= extra_bytes;
        if let Some(at) = owner {
            let counts = &mut self.rows[at as usize].1;
            counts.delays -= 1;
            counts.extra_bytes -= extra_bytes;
            self.remove_if_unused(at);
        }
    }

    pub(crate) fn counts(&self, name: &str) -> NameCounts {
        self.index_of(name).map(|at| self.rows[at as usize].1).unwrap_or_default()
    }

    pub(crate) fn usage(&self, name: &str) -> ClientUsage {
        let NameCounts { sessions, records, delays, .. } = self.counts(name);
        ClientUsage { name: name.to_owned(), sessions, locks: records + delays }
    }

    /// Returns the usage of the first [`PAGE_MAX`] names after `after`, sorted by name.
    pub(crate) fn usages(&self, after: &str) -> Vec<ClientUsage> {
        let names = self.by_name.range::<[u8], _>((Excluded(after.as_bytes()), Unbounded));
        names.take(PAGE_MAX as usize).map(|(_, (at, _))| self.usage(self.name_at(*at))).collect()
    }
}
