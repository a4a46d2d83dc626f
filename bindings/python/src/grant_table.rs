//! The unreleased grants of a node, by session and key, and by token.
//!
//! Finalizing a node or session closes it, which would end its grants. Finalizers in a reference
//! cycle run in any order, so a reference from the grant alone would not keep its owner open. Each
//! row therefore *pins* the owner, with a reference that the garbage collector cannot see.
//!
//! Finalizers and signal handlers use the table too, so no Python object is created or freed while
//! its mutex is held.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Mutex;

use pyo3::prelude::*;
use pyo3::types::PyWeakrefReference;
use tenure::base::sync::lock;

/// The position of a row. The rows of a session's key are adjacent, and ordered by age.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowId {
    session: u64,
    key_hash: u64,
    serial: u64,
}

impl RowId {
    /// Returns the position after all rows of `key`.
    pub fn end_of(session: u64, key: &[u8]) -> RowId {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        RowId { session, key_hash: hasher.finish(), serial: u64::MAX }
    }
}

/// A row's reference to its grant.
pub enum GrantRef {
    /// The application has the grant, and is warned if it drops the grant.
    Weak(Py<PyWeakrefReference>),
    /// The application has dropped the grant, which is kept for `release(key)`.
    Kept(Py<PyAny>),
}

impl GrantRef {
    fn get<'py>(&self, py: Python<'py>) -> Option<Bound<'py, PyAny>> {
        match self {
            GrantRef::Weak(reference) => reference.bind(py).upgrade(),
            GrantRef::Kept(grant) => Some(grant.bind(py).clone()),
        }
    }
}

struct Row {
    grant: GrantRef,
    token: u64,
    _owner: Py<PyAny>,
}

#[derive(Default)]
struct Rows {
    by_id: BTreeMap<RowId, Row>,
    /// The event of a loss has a token, but its session ID may be one that no session has any more.
    by_token: BTreeSet<(u64, RowId)>,
    last_serial: u64,
}

#[derive(Default)]
pub struct GrantTable(Mutex<Rows>);

impl GrantTable {
    /// Adds a row just before `end`, which comes from [`RowId::end_of`].
    pub fn insert(&self, end: RowId, token: u64, grant: GrantRef, owner: Py<PyAny>) -> RowId {
        let mut rows = lock(&self.0);
        rows.last_serial += 1;
        let id = RowId { serial: rows.last_serial, ..end };
        rows.by_id.insert(id, Row { grant, token, _owner: owner });
        rows.by_token.insert((token, id));
        id
    }

    pub fn remove(&self, id: RowId) {
        let mut rows = lock(&self.0);
        if let Some(row) = rows.by_id.remove(&id) {
            rows.by_token.remove(&(row.token, id));
            // The row is freed afterwards, because that can run finalizers.
            drop(rows);
        }
    }

    pub fn of_session<'py>(&self, py: Python<'py>, session: u64) -> Vec<Bound<'py, PyAny>> {
        let (rows, start) = (lock(&self.0), |session| RowId { session, ..RowId::default() });
        let own = rows.by_id.range(start(session)..start(session + 1));
        own.filter_map(|(_, row)| row.grant.get(py)).collect()
    }

    /// Returns the grants that have `token`, or else all grants.
    pub fn find<'py>(&self, py: Python<'py>, token: Option<u64>) -> Vec<Bound<'py, PyAny>> {
        let rows = lock(&self.0);
        let later = rows.by_token.range((token.unwrap_or(0), RowId::default())..);
        let found = later.take_while(|(other, _)| token.is_none_or(|token| token == *other));
        found.filter_map(|(_, id)| rows.by_id.get(id)?.grant.get(py)).collect()
    }

    /// Returns the grant that precedes `id` among those whose keys have the same hash.
    pub fn before<'py>(&self, py: Python<'py>, id: RowId) -> Option<(RowId, Bound<'py, PyAny>)> {
        let rows = lock(&self.0);
        let mut older = rows.by_id.range(RowId { serial: 0, ..id }..id).rev();
        older.find_map(|(id, row)| Some((*id, row.grant.get(py)?)))
    }
}
