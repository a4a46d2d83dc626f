//! Watches on locks, peers and groups.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tenure::node::{self, PeerChange, WatchEvent};
use tenure::replication::GroupChange;

use crate::caller::gets_signals;
use crate::fork_safe::NodeBound;
use crate::inbox::{self, InboxItem};
use crate::shards::{LocationFields, ReplicaFields, location_fields, replica_fields};

/// Interval at which a waiting call checks for signals, such as Ctrl-C.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum duration of one wait on a thread that does not run signal handlers.
const MAX_WAIT_SLICE: Duration = Duration::from_secs(3600);

/// The implementation shared by all kinds of watch.
struct BaseWatch<E: 'static>(NodeBound<node::Watch<E>>);

impl<E: Send + 'static> BaseWatch<E> {
    /// Waits for the next event, checking periodically for signals. Returns `None` on a timeout. A
    /// timeout of `None` means no limit, and a timeout of 0 returns without waiting.
    fn next(&self, py: Python<'_>, timeout: &Bound<'_, PyAny>) -> PyResult<Option<E>> {
        let timeout = crate::args::timeout(timeout)?;
        let started = Instant::now();
        let mut max_slice = SIGNAL_CHECK_INTERVAL;
        loop {
            let remaining = timeout.map(|t| t.saturating_sub(started.elapsed()));
            if remaining == Some(Duration::ZERO) {
                return self.0.call(py, node::Watch::try_next);
            }
            let slice = remaining.map_or(max_slice, |l| l.min(max_slice));
            if let Some(event) = self.0.call(py, |w| w.next(Some(slice)))? {
                return Ok(Some(event));
            }
            py.check_signals()?;
            if !gets_signals(py)? {
                max_slice = MAX_WAIT_SLICE;
            }
        }
    }

    /// Posts `("ready", tag)` to the inbox whenever the watch's queue becomes non-empty.
    fn notify_inbox(&self, py: Python<'_>, tag: u64) -> PyResult<()> {
        self.0.object.get(py)?.on_ready(Arc::new(move || inbox::push(InboxItem::Ready { tag })));
        Ok(())
    }

    /// Closes the watch. Does nothing in a forked child.
    fn close(&self, py: Python<'_>) {
        if let Ok(watch) = self.0.object.get(py) {
            py.detach(|| watch.close());
        }
    }
}

/// A watch on one key or a key prefix.
#[pyclass(frozen, module = "tenure._core")]
pub struct Watch(BaseWatch<WatchEvent>);

impl Watch {
    pub fn new(inner: node::Watch, node: node::Node) -> Watch {
        Watch(BaseWatch(NodeBound::new(inner, node)))
    }
}

/// The fields of `LockState`: the holder is `None` when the lock is free.
type WatchEventFields<'py> =
    (Bound<'py, PyBytes>, Option<(String, u64, u64, Bound<'py, PyBytes>, u32)>);

fn fields(py: Python<'_>, event: WatchEvent) -> WatchEventFields<'_> {
    let holder = event
        .holder
        .map(|h| (h.node, h.session.0, h.token.0, PyBytes::new(py, &h.metadata), h.holders));
    (PyBytes::new(py, event.key.as_bytes()), holder)
}

#[pymethods]
impl Watch {
    /// See `BaseWatch::next`.
    fn next<'py>(
        &self,
        py: Python<'py>,
        timeout: &Bound<'py, PyAny>,
    ) -> PyResult<Option<WatchEventFields<'py>>> {
        Ok(self.0.next(py, timeout)?.map(|event| fields(py, event)))
    }

    /// See `BaseWatch::notify_inbox`.
    fn notify_inbox(&self, py: Python<'_>, tag: u64) -> PyResult<()> {
        self.0.notify_inbox(py, tag)
    }

    /// See `BaseWatch::close`.
    fn close(&self, py: Python<'_>) {
        self.0.close(py);
    }
}

/// A watch on peer states.
#[pyclass(frozen, module = "tenure._core")]
pub struct PeerWatch(BaseWatch<PeerChange>);

impl PeerWatch {
    pub fn new(inner: node::Watch<PeerChange>, node: node::Node) -> PeerWatch {
        PeerWatch(BaseWatch(NodeBound::new(inner, node)))
    }
}

/// The fields of `PeerChange`.
type PeerChangeFields = (String, Option<&'static str>, &'static str, u64);

#[pymethods]
impl PeerWatch {
    /// See `BaseWatch::next`.
    fn next(
        &self,
        py: Python<'_>,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<Option<PeerChangeFields>> {
        let fields = |change: PeerChange| {
            let old = change.old.map(|old| old.as_str());
            (change.name, old, change.new.as_str(), change.incarnation)
        };
        Ok(self.0.next(py, timeout)?.map(fields))
    }

    /// See `BaseWatch::notify_inbox`.
    fn notify_inbox(&self, py: Python<'_>, tag: u64) -> PyResult<()> {
        self.0.notify_inbox(py, tag)
    }

    /// See `BaseWatch::close`.
    fn close(&self, py: Python<'_>) {
        self.0.close(py);
    }
}

/// A watch on the primaries and replicas of groups.
#[pyclass(frozen, module = "tenure._core")]
pub struct GroupWatch(BaseWatch<Vec<GroupChange>>);

impl GroupWatch {
    pub fn new(inner: node::Watch<Vec<GroupChange>>, node: node::Node) -> GroupWatch {
        GroupWatch(BaseWatch(NodeBound::new(inner, node)))
    }
}

/// The fields of `GroupChange`.
type GroupChangeFields = (String, Option<LocationFields>, Vec<ReplicaFields>, bool);

#[pymethods]
impl GroupWatch {
    /// See `BaseWatch::next`.
    fn next(
        &self,
        py: Python<'_>,
        timeout: &Bound<'_, PyAny>,
    ) -> PyResult<Option<Vec<GroupChangeFields>>> {
        let fields = |GroupChange { group, primary, replicas, is_dropped }| {
            (group, primary.map(location_fields), replica_fields(replicas), is_dropped)
        };
        Ok(self.0.next(py, timeout)?.map(|changes| changes.into_iter().map(fields).collect()))
    }

    /// See `BaseWatch::notify_inbox`.
    fn notify_inbox(&self, py: Python<'_>, tag: u64) -> PyResult<()> {
        self.0.notify_inbox(py, tag)
    }

    /// See `BaseWatch::close`.
    fn close(&self, py: Python<'_>) {
        self.0.close(py);
    }
}
