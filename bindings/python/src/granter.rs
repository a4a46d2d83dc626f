//! Granters, which give offices to other nodes.

use std::time::Duration;

use pyo3::prelude::*;
use tenure::node;

use crate::args;
use crate::fork_safe::NodeBound;

/// A granter.
#[pyclass(frozen, module = "tenure._core")]
pub struct Granter(pub NodeBound<node::Granter>);

/// The fields of `tenure.Order`, in its order.
type OrderFields = (u64, f64, Option<u64>, String, f64);
/// The fields of `tenure.Promise`, in its order.
pub type PromiseFields = (Vec<u8>, u64, String, f64, bool, u64);

pub fn promise_fields(p: node::Promise) -> PromiseFields {
    (
        p.office.as_bytes().to_vec(),
        p.epoch,
        p.holder,
        p.remaining.as_secs_f64(),
        p.settled,
        p.term.0,
    )
}

#[pymethods]
impl Granter {
    /// The granter's term: the fencing token of its lock.
    #[getter]
    fn term(&self) -> u64 {
        self.0.object.term().0
    }

    /// Returns whether the granter holds its lock.
    fn in_office(&self, py: Python<'_>) -> PyResult<bool> {
        self.0.call(py, |g| Ok(g.in_office()))
    }

    /// Gives an office to a holder; returns the new epoch.
    fn promote(
        &self,
        py: Python<'_>,
        office: &Bound<'_, PyAny>,
        holder: &str,
        epoch: Option<u64>,
    ) -> PyResult<u64> {
        let office = args::bytes("office", office)?;
        self.0.call(py, |g| g.promote(office, holder, epoch))
    }

    /// Promises the holder another ttl; returns the fields of `tenure.Order`.
    fn heartbeat(
        &self,
        py: Python<'_>,
        office: &Bound<'_, PyAny>,
        ttl: &Bound<'_, PyAny>,
        nonce: Option<u64>,
    ) -> PyResult<OrderFields> {
        let (office, ttl): (_, Duration) =
            (args::bytes("office", office)?, args::duration("ttl", ttl)?);
        let o = self.0.call(py, |g| g.heartbeat(office, ttl, nonce))?;
        Ok((o.epoch, o.ttl.as_secs_f64(), o.nonce, o.holder, o.promised.as_secs_f64()))
    }

    /// Records that the holder has stepped down.
    fn acknowledge(&self, py: Python<'_>, office: &Bound<'_, PyAny>, epoch: u64) -> PyResult<()> {
        let office = args::bytes("office", office)?;
        self.0.call(py, |g| g.acknowledge(office, epoch))
    }

    /// The promise that is recorded for an office.
    fn promise(
        &self,
        py: Python<'_>,
        office: &Bound<'_, PyAny>,
    ) -> PyResult<Option<PromiseFields>> {
        let office = args::bytes("office", office)?;
        Ok(self.0.call(py, |g| g.promise(office))?.map(promise_fields))
    }

    /// Releases the granter's lock.
    fn resign(&self, py: Python<'_>) -> PyResult<()> {
        self.0.call(py, node::Granter::resign)
    }
}
