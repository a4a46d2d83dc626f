//! Offline operations on the data directory of a stopped member.

use std::path::PathBuf;

use pyo3::prelude::*;
use tenure::base::interrupt;
use tenure::node::{inspect_survivor, recover_survivor};

use crate::errors::guard;
use crate::json::to_json;

/// Returns a JSON summary of a stopped member's data directory.
#[pyfunction]
pub fn inspect_member(py: Python<'_>, data_dir: PathBuf) -> PyResult<String> {
    let report = guard(py, |_| (), || py.detach(|| inspect_survivor(&data_dir)))?;
    to_json(py, &report)
}

/// Makes a stopped member the sole member of its cluster. Returns its new state as JSON.
#[pyfunction]
pub fn recover_member(
    py: Python<'_>,
    data_dir: PathBuf,
    tokens_above: u64,
    others_may_run: bool,
) -> PyResult<String> {
    let recover =
        || recover_survivor(&data_dir, tokens_above, others_may_run, &mut interrupt::sleep);
    let recovered = guard(py, |_| (), || py.detach(recover))?;
    to_json(py, &recovered)
}
