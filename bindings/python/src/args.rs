//! Converts Python arguments: keys, durations and lock options.
//!
//! A value of the wrong type raises `TypeError`, and an invalid value raises
//! `InvalidArgumentError`. Both messages name the argument.

use std::time::Duration;

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDelta, PyDict, PyFloat, PyInt, PyString};
use tenure::base::Key;
use tenure::base::text::excerpt;
use tenure::node::{LockMode, LockOptions, Renew};

use crate::errors::{invalid, raise};

fn wrong_type(argument: &str, expected: &str, actual: &Bound<'_, PyAny>) -> PyErr {
    let actual = actual.get_type().name().map(|n| n.to_string()).unwrap_or_default();
    PyTypeError::new_err(format!("{argument}: expected {expected}, not {actual}"))
}

/// Borrows the contents of a `bytes` object, or the UTF-8 encoding of a `str`.
pub fn bytes<'a>(argument: &str, value: &'a Bound<'_, PyAny>) -> PyResult<&'a [u8]> {
    if value.is_instance_of::<PyString>() {
        return utf8(argument, value).map(str::as_bytes);
    }
    match value.cast::<PyBytes>() {
        Ok(bytes) => Ok(bytes.as_bytes()),
        Err(_) => Err(wrong_type(argument, "str or bytes", value)),
    }
}

/// Borrows a `str` as UTF-8.
pub fn utf8<'a>(argument: &str, value: &'a Bound<'_, PyAny>) -> PyResult<&'a str> {
    match value.cast::<PyString>() {
        Ok(text) => text
            .to_str()
            .map_err(|_| invalid(value.py(), argument, "cannot encode a lone surrogate as UTF-8")),
        Err(_) => Err(wrong_type(argument, "str", value)),
    }
}

/// Text supplied by the application, such as an exception message. Conversion is lossy, so that a
/// lone surrogate (from a non-UTF-8 file name, for example) cannot suppress the message.
pub struct HostText(pub String);

impl FromPyObject<'_, '_> for HostText {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<HostText> {
        Ok(HostText(value.cast::<PyString>()?.to_string_lossy().into_owned()))
    }
}

/// Converts a lock key: a `str` or `bytes` of 1 to 1024 bytes.
pub fn key(value: &Bound<'_, PyAny>) -> PyResult<Key> {
    Key::new(bytes("key", value)?).map_err(|e| raise(value.py(), &e))
}

/// Converts an iterable of lock keys. Rejects a single key, which would be iterated by character.
pub fn keys(values: &Bound<'_, PyAny>) -> PyResult<Vec<Key>> {
    if values.is_instance_of::<PyString>() || values.is_instance_of::<PyBytes>() {
        return Err(wrong_type("keys", "an iterable of keys", values));
    }
    values.try_iter()?.map(|k| key(&k?)).collect()
}

/// Converts a number of seconds or a `timedelta`.
pub fn duration(argument: &str, value: &Bound<'_, PyAny>) -> PyResult<Duration> {
    let py = value.py();
    if value.is_instance_of::<PyBool>() {
        return Err(wrong_type(argument, "seconds or a timedelta", value));
    }
    if value.is_instance_of::<PyFloat>() || value.is_instance_of::<PyInt>() {
        let repr = || {
            value
                .repr()
                .map(|r| r.to_string().chars().take(40).collect::<String>())
                .unwrap_or_default()
        };
        // An int that overflows a float is also out of range for a duration.
        let seconds = value.extract::<f64>().unwrap_or(f64::INFINITY);
        return Duration::try_from_secs_f64(seconds).map_err(|_| {
            invalid(py, argument, format_args!("{} is not a valid duration in seconds", repr()))
        });
    }
    if value.is_instance_of::<PyDelta>() {
        return value.extract().map_err(|_| invalid(py, argument, "must not be negative"));
    }
    Err(wrong_type(argument, "seconds or a timedelta", value))
}

/// Converts a timeout. `None` means no limit.
pub fn timeout(value: &Bound<'_, PyAny>) -> PyResult<Option<Duration>> {
    if value.is_none() { Ok(None) } else { duration("timeout", value).map(Some) }
}

fn check_int(argument: &str, value: &Bound<'_, PyAny>) -> PyResult<()> {
    if value.is_instance_of::<PyBool>() || !value.is_instance_of::<PyInt>() {
        return Err(wrong_type(argument, "int", value));
    }
    Ok(())
}

/// Rejects a value such as the string `"false"`, which is true.
fn check_flag(argument: &str, value: &Bound<'_, PyAny>) -> PyResult<()> {
    match value.extract::<u8>() {
        Ok(0 | 1) => Ok(()),
        _ => Err(wrong_type(argument, "bool", value)),
    }
}

/// Converts a number of things.
pub fn count(argument: &str, value: &Bound<'_, PyAny>) -> PyResult<u32> {
    check_int(argument, value)?;
    value.extract().map_err(|_| invalid(value.py(), argument, "must be 0 to 4294967295"))
}

/// Converts a migration ID.
pub fn migration(value: &Bound<'_, PyAny>) -> PyResult<u64> {
    check_int("migration", value)?;
    value.extract().map_err(|_| invalid(value.py(), "migration", "must be 0 to 2**64 - 1"))
}

/// Parses lock options. `kwargs` holds the keyword arguments other than the TTL. `owner` identifies
/// the calling thread or task, and is used only for a re-entrant lock.
pub fn lock_options(
    ttl: &Bound<'_, PyAny>,
    kwargs: &Bound<'_, PyDict>,
    owner: u64,
) -> PyResult<LockOptions> {
    let py = ttl.py();
    let mut options = LockOptions { ttl: duration("ttl", ttl)?, ..LockOptions::default() };
    if kwargs.is_empty() {
        return Ok(options);
    }
    let mut mode = String::from("exclusive");
    let (mut units, mut limit, mut is_reentrant) = (None, None, false);
    for (name, value) in kwargs.iter() {
        match utf8("keyword", &name)? {
            "mode" => mode = utf8("mode", &value)?.to_owned(),
            "units" => units = Some(count("units", &value)?),
            "limit" => limit = Some(count("limit", &value)?),
            "renew" => {
                options.renew = match utf8("renew", &value)? {
                    "auto" => Renew::Auto,
                    "manual" => Renew::Manual,
                    other => {
                        return Err(invalid(
                            py,
                            "renew",
                            format_args!("expected auto or manual, not {:?}", excerpt(other)),
                        ));
                    }
                };
            }
            "lock_delay" => options.lock_delay = duration("lock_delay", &value)?,
            "reentrant" => {
                check_flag("reentrant", &value)?;
                is_reentrant = value.is_truthy()?;
            }
            "metadata" => options.metadata = bytes("metadata", &value)?.to_vec(),
            other => {
                return Err(PyTypeError::new_err(format!("unexpected keyword argument {other:?}")));
            }
        }
    }
    options.mode = match (mode.as_str(), units, limit) {
        ("semaphore", units, Some(limit)) => {
            LockMode::Semaphore { units: units.unwrap_or(1), limit }
        }
        ("semaphore", _, None) => return Err(invalid(py, "limit", "required for a semaphore")),
        ("exclusive", None, None) => LockMode::Exclusive,
        ("shared", None, None) => LockMode::Shared,
        ("exclusive" | "shared", ..) => {
            return Err(invalid(py, "mode", "units and limit require mode=\"semaphore\""));
        }
        (other, ..) => {
            return Err(invalid(
                py,
                "mode",
                format_args!("expected exclusive, shared or semaphore, not {:?}", excerpt(other)),
            ));
        }
    };
    if is_reentrant {
        if options.mode != LockMode::Exclusive {
            return Err(not_reentrant(py));
        }
        options.owner = owner;
    }
    Ok(options)
}

/// Like [`lock_options`], for a request that acquires all of `keys`.
pub fn multi_lock_options(
    keys: &[Key],
    ttl: &Bound<'_, PyAny>,
    kwargs: &Bound<'_, PyDict>,
    owner: u64,
) -> PyResult<LockOptions> {
    let options = lock_options(ttl, kwargs, owner)?;
    if options.owner != 0 && keys.len() > 1 { Err(not_reentrant(ttl.py())) } else { Ok(options) }
}

/// Builds the error for a request that cannot be re-entrant. The `tenure` crate would also reject
/// the request, but its error names the Rust option `owner` instead of the Python argument
/// `reentrant`.
fn not_reentrant(py: Python<'_>) -> PyErr {
    invalid(py, "reentrant", "only a single exclusive lock can be reentrant")
}
