//! Recovery from permanent quorum loss. These functions work offline, on the data directory of a
//! surviving member whose process has been stopped.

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

/// Recovers from permanent quorum loss by making a stopped member the sole member of its cluster.
/// Returns the member's new state as JSON. The lost members may have granted locks, so the call
/// first sleeps until those locks have expired.
///
/// `tokens_above` is the highest fencing token known to have been granted, or 0 to rely on the data
/// directory alone.
///
/// Recovery normally fails if another member's address accepts connections, because two clusters
/// could then grant the same locks. `skip_member_check` skips that safety check. Set it only if
/// those addresses have been reassigned.
#[pyfunction]
pub fn recover_member(
    py: Python<'_>,
    data_dir: PathBuf,
    tokens_above: u64,
    skip_member_check: bool,
) -> PyResult<String> {
    let recover =
        || recover_survivor(&data_dir, tokens_above, skip_member_check, &mut interrupt::sleep);
    let recovered = guard(py, |_| (), || py.detach(recover))?;
    to_json(py, &recovered)
}
