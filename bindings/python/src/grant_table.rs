//! The unreleased grants of a session, by key.
//!
//! Finalizing a node or session closes it, which would end its grants. Finalizers in a reference
//! cycle run in any order, so a reference from the grant alone would not keep its owner open. Each
//! row therefore *pins* the owner, with a reference that the garbage collector cannot see.
//!
//! Finalizers and signal handlers use the table too, so no Python object is created or freed while
//! its mutex is held.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Mutex;

use pyo3::prelude::*;
use pyo3::types::PyWeakrefReference;
use tenure::base::sync::lock;

/// The position of a row. The rows of a key are adjacent, and ordered by age.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowId {
    key_hash: u64,
    serial: u64,
}

impl RowId {
    /// Returns the position after all rows of `key`.
    pub fn end_of(key: &[u8]) -> RowId {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        RowId { key_hash: hasher.finish(), serial: u64::MAX }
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
    _owner: Py<PyAny>,
}

#[derive(Default)]
struct Rows {
    by_id: BTreeMap<RowId, Row>,
    last_serial: u64,
}

#[derive(Default)]
pub struct GrantTable(Mutex<Rows>);

impl GrantTable {
    pub fn insert(&self, key: &[u8], grant: GrantRef, owner: Py<PyAny>) -> RowId {
        let (end, mut rows) = (RowId::end_of(key), lock(&self.0));
        rows.last_serial += 1;
        let id = RowId { serial: rows.last_serial, ..end };
        rows.by_id.insert(id, Row { grant, _owner: owner });
        id
    }

    pub fn remove(&self, id: RowId) {
        let row = lock(&self.0).by_id.remove(&id);
        drop(row);
    }

    pub fn clear(&self) {
        let rows = std::mem::take(&mut lock(&self.0).by_id);
        drop(rows);
    }

    pub fn contains(&self, id: RowId) -> bool {
        lock(&self.0).by_id.contains_key(&id)
    }

    pub fn all<'py>(&self, py: Python<'py>) -> Vec<Bound<'py, PyAny>> {
        lock(&self.0).by_id.values().filter_map(|row| row.grant.get(py)).collect()
    }

    /// Returns the grant that precedes `id` among those whose keys have the same hash.
    pub fn before<'py>(&self, py: Python<'py>, id: RowId) -> Option<(RowId, Bound<'py, PyAny>)> {
        let rows = lock(&self.0);
        let mut older = rows.by_id.range(RowId { serial: 0, ..id }..id).rev();
        older.find_map(|(id, row)| Some((*id, row.grant.get(py)?)))
    }
}
