//! Test support that belongs to no single layer.

#[doc(hidden)]
pub mod fuzz;
#[cfg(test)]
pub(crate) mod sweep;
#[cfg(test)]
pub(crate) mod waiting;
