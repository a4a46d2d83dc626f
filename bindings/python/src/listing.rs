//! Builds the objects of a listing of locks.
//!
//! The `__init__` of a frozen dataclass costs several times as much as fetching a lock from the
//! cluster, so these objects get their fields directly.
#![allow(unsafe_code)]

use std::collections::BTreeSet;

use pyo3::ffi::PyObject_GenericSetAttr;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple};
use tenure::node::LockInfo;

use crate::session::holder_fields;

/// The index of `mode` among the fields of `Holder`.
const MODE_FIELD: usize = 5;

/// A frozen dataclass.
struct RecordClass<'py> {
    class: Bound<'py, PyAny>,
    new: Bound<'py, PyAny>,
    fields: Vec<Bound<'py, PyAny>>,
}

impl<'py> RecordClass<'py> {
    fn new(class: Bound<'py, PyAny>) -> PyResult<RecordClass<'py>> {
        Ok(RecordClass {
            new: class.getattr("__new__")?,
            fields: class.getattr("__match_args__")?.extract()?,
            class,
        })
    }

    /// Creates an instance from the values of all fields, in declaration order.
    fn build(&self, values: &[Bound<'py, PyAny>]) -> PyResult<Bound<'py, PyAny>> {
        debug_assert_eq!(values.len(), self.fields.len(), "every field has a value");
        let record = self.new.call1((&self.class,))?;
        for (name, value) in self.fields.iter().zip(values) {
            // This is `object.__setattr__`. Writing to `__dict__` would create a dictionary for
            // each record, and the cycle collector's work is most of the cost of a listing.
            // SAFETY: the three objects are alive, and this thread is attached to the interpreter.
            if unsafe { PyObject_GenericSetAttr(record.as_ptr(), name.as_ptr(), value.as_ptr()) }
                < 0
            {
                return Err(PyErr::fetch(record.py()));
            }
        }
        Ok(record)
    }
}

/// Returns a `LockInfo` of Python for each lock. `holders` is the node's `Holders`.
pub fn lock_infos<'py>(
    holders: &Bound<'py, PyAny>,
    locks: Vec<LockInfo>,
) -> PyResult<Vec<Bound<'py, PyAny>>> {
    let py = holders.py();
    let lock_class = RecordClass::new(holders.getattr("lock_class")?)?;
    let holder_class = RecordClass::new(holders.getattr("holder_class")?)?;
    let modes = holders.getattr("modes")?;
    let sessions = locks.iter().flat_map(|lock| &lock.holders).map(|holder| holder.session.0);
    let processes = holders.call_method1("processes", (BTreeSet::from_iter(sessions),))?;

    let build_holder = |holder: tenure::node::Holder| {
        let process = processes.get_item(holder.session.0)?;
        let fields = holder_fields(py, holder).into_pyobject(py)?;
        let mut values = Vec::from_iter(fields.iter().chain([process]));
        values[MODE_FIELD] = modes.get_item(&values[MODE_FIELD])?;
        holder_class.build(&values)
    };
    let build_lock = |lock: LockInfo| {
        let holders = lock.holders.into_iter().map(build_holder).collect::<PyResult<Vec<_>>>()?;
        let key = PyBytes::new(py, lock.key.as_bytes());
        lock_class.build(&[key.into_any(), PyTuple::new(py, holders)?.into_any()])
    };
    locks.into_iter().map(build_lock).collect()
}
