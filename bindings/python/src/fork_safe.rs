//! Wrappers that restrict the use and destruction of objects of the core to the process that
//! created them.

use std::ops::Deref;
use std::time::Duration;

use pyo3::prelude::*;
use tenure::base::{Result, process};
use tenure::node::Node;

use crate::args;
use crate::errors::{guard, raise};

/// Wraps a core object. In a forked child, using the object fails, and dropping the wrapper leaks
/// the object. This is necessary because the object's threads do not exist in the child, and its
/// mutexes may be permanently locked.
pub struct ForkSafe<T> {
    inner: Option<T>,
    generation: u64,
}

impl<T> ForkSafe<T> {
    pub fn new(inner: T) -> ForkSafe<T> {
        ForkSafe { inner: Some(inner), generation: process::generation() }
    }

    /// Returns the object, or an error in a forked child.
    pub fn get(&self, py: Python<'_>) -> PyResult<&T> {
        self.check().map_err(|e| raise(py, &e))
    }

    /// Like [`ForkSafe::get`], but runs no Python code.
    pub fn check(&self) -> Result<&T> {
        process::check_generation(self.generation)?;
        Ok(self)
    }
}

impl<T> Deref for ForkSafe<T> {
    type Target = T;

    fn deref(&self) -> &T {
        match &self.inner {
            Some(inner) => inner,
            None => unreachable!("taken only by drop"),
        }
    }
}

impl<T> Drop for ForkSafe<T> {
    fn drop(&mut self) {
        if process::check_generation(self.generation).is_err() {
            std::mem::forget(self.inner.take());
        }
    }
}

/// A core object paired with its node, so that a panic in the object *poisons* the node, that is,
/// marks it as failed.
pub struct NodeBound<T> {
    pub object: ForkSafe<T>,
    node: ForkSafe<Node>,
}

impl<T: Sync> NodeBound<T> {
    pub fn new(object: T, node: Node) -> NodeBound<T> {
        NodeBound { object: ForkSafe::new(object), node: ForkSafe::new(node) }
    }

    /// Pairs another object with the same node.
    pub fn sibling<U: Sync>(&self, object: U) -> NodeBound<U> {
        NodeBound::new(object, self.node.clone())
    }

    /// Calls `f` with the GIL released.
    pub fn call<R: Send>(
        &self,
        py: Python<'_>,
        f: impl FnOnce(&T) -> Result<R> + Send,
    ) -> PyResult<R> {
        let object = self.object.get(py)?;
        guard(py, |reason| self.node.poison(reason), || py.detach(|| f(object)))
    }

    /// Like [`NodeBound::call`], for a call that takes a timeout. `None` means no limit.
    pub fn wait<R: Send>(
        &self,
        py: Python<'_>,
        timeout: &Bound<'_, PyAny>,
        f: impl FnOnce(&T, Duration) -> Result<R> + Send,
    ) -> PyResult<R> {
        let timeout = args::timeout(timeout)?.unwrap_or(Duration::MAX);
        self.call(py, |object| f(object, timeout))
    }
}
