//! The Python objects that the extension keeps for good. All are created at import.
//!
//! A global that is initialized on first use is half initialized for a while, and PyO3's lazy cells
//! give up the GIL in that state. If another thread forks then, the child waits for ever for a
//! thread that it does not have. An import on first use leaves a module's lock behind in the same
//! way. `clippy.toml` bans these forms, and `test_first_use.py` finds the cells inside PyO3.

use std::sync::OnceLock;
use std::time::Duration;

use pyo3::panic::PanicException;
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyDict, PySequence, PyString, PyType};

pub struct Globals {
    /// `sys.modules`.
    pub modules: Py<PyDict>,
    /// `tenure.errors`.
    pub errors: Py<PyModule>,
    pub functools: Py<PyModule>,
    pub threading: Py<PyModule>,
    pub method_type: Py<PyAny>,
    pub names: Names,
}

/// The interned strings of the hot paths.
pub struct Names {
    pub core: Py<PyString>,
    pub grant_type: Py<PyString>,
    pub greenlet: Py<PyString>,
    pub reentrant: Py<PyString>,
}

static GLOBALS: OnceLock<Globals> = OnceLock::new();

pub fn globals() -> &'static Globals {
    GLOBALS.get().unwrap_or_else(|| unreachable!("set by the import"))
}

#[expect(clippy::disallowed_methods, reason = "this runs at import")]
pub fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = module.py();
    let name = |text| PyString::intern(py, text).unbind();
    // A repeated import keeps the first objects.
    let _ = GLOBALS.set(Globals {
        modules: py.import("sys")?.getattr("modules")?.cast_into::<PyDict>()?.unbind(),
        errors: py.import("tenure.errors")?.unbind(),
        functools: py.import("functools")?.unbind(),
        threading: py.import("threading")?.unbind(),
        method_type: py.import("types")?.getattr("MethodType")?.unbind(),
        names: Names {
            core: name("_core"),
            grant_type: name("_grant_type"),
            greenlet: name("greenlet"),
            reentrant: name("reentrant"),
        },
    });
    fill_cells_of_pyo3(module)
}

/// PyO3 has lazy cells of its own, which only a use fills. Exporting a class fills that class's.
fn fill_cells_of_pyo3(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = module.py();
    Duration::ZERO.into_pyobject(py)?.extract::<Duration>()?;
    let _ = module.dict().try_iter()?.size_hint();
    py.get_type::<PanicException>();
    let class = py.get_type::<PySequence>();
    let _ = (class.module()?, class.name()?, class.qualname()?);
    module.call_method1("exit_method", (py.None(),))?;
    // These two fail. One has an argument of the wrong type, and one resembles NumPy's boolean.
    let _ = module.call_method1("set_log_level", (py.None(),));
    let members = [("__module__", "numpy")].into_py_dict(py)?;
    let _ = py.get_type::<PyType>().call1(("bool", (), members))?.call0()?.extract::<bool>();
    Ok(())
}
