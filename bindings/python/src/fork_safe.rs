//! Objects of the core behind Python objects: usable and dropped only in the process that opened
//! them.

use std::ops::Deref;

use pyo3::prelude::*;
use tenure::base::{Result, process};
use tenure::node::Node;

use crate::errors::{guard, raise};

/// An object of the core. In a forked child it refuses use, and is leaked when it is dropped:
/// its threads do not exist there, and its locks may stay locked for ever.
pub struct ForkSafe<T> {
    inner: Option<T>,
    generation: u64,
}

impl<T> ForkSafe<T> {
    pub fn new(inner: T) -> ForkSafe<T> {
        ForkSafe { inner: Some(inner), generation: process::generation() }
    }

    /// Returns the object; an error in a forked child.
    pub fn get(&self, py: Python<'_>) -> PyResult<&T> {
        process::check_generation(self.generation).map_err(|e| raise(py, &e))?;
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

/// An object of the core together with its node, which a panic in the object poisons.
pub struct NodeBound<T> {
    pub object: ForkSafe<T>,
    node: ForkSafe<Node>,
}

impl<T: Sync> NodeBound<T> {
    pub fn new(object: T, node: Node) -> NodeBound<T> {
        NodeBound { object: ForkSafe::new(object), node: ForkSafe::new(node) }
    }

    /// Calls `f` with the interpreter released.
    pub fn call<R: Send>(
        &self,
        py: Python<'_>,
        f: impl FnOnce(&T) -> Result<R> + Send,
    ) -> PyResult<R> {
        let object = self.object.get(py)?;
        guard(py, |why| self.node.poison(why), || py.detach(|| f(object)))
    }
}
