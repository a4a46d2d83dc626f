//! Granters, which issue leases to the gates of other nodes.

use std::time::Duration;

use pyo3::prelude::*;
use tenure::node;

use crate::args;
use crate::fork_safe::NodeBound;

/// A granter.
#[pyclass(frozen, module = "tenure._core")]
pub struct Granter(pub NodeBound<node::Granter>);

/// The fields of `tenure.granter.LeaseGrant`, in declaration order.
type LeaseGrantFields = (u64, f64, Option<u64>, String, f64);
/// The fields of `tenure.granter.IssuedLease`, in declaration order.
pub type IssuedLeaseFields = (Vec<u8>, u64, String, f64, bool, u64);

pub fn issued_lease_fields(lease: node::IssuedLease) -> IssuedLeaseFields {
    (
        lease.key.as_bytes().to_vec(),
        lease.epoch,
        lease.holder,
        lease.remaining.as_secs_f64(),
        lease.acknowledged,
        lease.term.0,
    )
}

#[pymethods]
impl Granter {
    /// The granter's term: the fencing token of the lock that allows this granter to issue leases.
    #[getter]
    fn term(&self) -> u64 {
        self.0.object.term().0
    }

    /// Returns whether the granter holds its lock.
    fn is_leader(&self, py: Python<'_>) -> PyResult<bool> {
        self.0.call(py, |g| Ok(g.is_leader()))
    }

    /// Assigns the lease on `key` to `holder` and returns the new epoch.
    fn promote(
        &self,
        py: Python<'_>,
        key: &Bound<'_, PyAny>,
        holder: &str,
        epoch: Option<u64>,
    ) -> PyResult<u64> {
        let key = args::bytes("key", key)?;
        self.0.call(py, |g| g.promote(key, holder, epoch))
    }

    /// Extends the holder's lease by `ttl`. Returns the fields of `tenure.granter.LeaseGrant`.
    fn heartbeat(
        &self,
        py: Python<'_>,
        key: &Bound<'_, PyAny>,
        ttl: &Bound<'_, PyAny>,
        nonce: Option<u64>,
    ) -> PyResult<LeaseGrantFields> {
        let (key, ttl): (_, Duration) = (args::bytes("key", key)?, args::duration("ttl", ttl)?);
        let grant = self.0.call(py, |g| g.heartbeat(key, ttl, nonce))?;
        Ok((
            grant.epoch,
            grant.ttl.as_secs_f64(),
            grant.nonce,
            grant.holder,
            grant.reserved.as_secs_f64(),
        ))
    }

    /// Records that the holder has stepped down.
    fn acknowledge(&self, py: Python<'_>, key: &Bound<'_, PyAny>, epoch: u64) -> PyResult<()> {
        let key = args::bytes("key", key)?;
        self.0.call(py, |g| g.acknowledge(key, epoch))
    }

    /// Returns the lease issued for `key`, if any.
    fn issued_lease(
        &self,
        py: Python<'_>,
        key: &Bound<'_, PyAny>,
    ) -> PyResult<Option<IssuedLeaseFields>> {
        let key = args::bytes("key", key)?;
        Ok(self.0.call(py, |g| g.issued_lease(key))?.map(issued_lease_fields))
    }

    /// Releases the granter's lock.
    fn resign(&self, py: Python<'_>) -> PyResult<()> {
        self.0.call(py, node::Granter::resign)
    }
}
