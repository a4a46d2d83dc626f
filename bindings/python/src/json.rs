//! Serializes results that are passed to Python as JSON.

use pyo3::prelude::*;
use serde::Serialize;
use tenure::base::{Error, Status};

use crate::errors::raise;

pub fn to_json(py: Python<'_>, value: &impl Serialize) -> PyResult<String> {
    serde_json::to_string(value).map_err(|e| {
        raise(py, &Error::new(Status::Internal, format!("cannot encode the result as JSON: {e}")))
    })
}
