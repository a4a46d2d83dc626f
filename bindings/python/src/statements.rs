//! Administrative SQL statements.

use pyo3::prelude::*;
use tenure::base::Error;
use tenure::statements::{self, Table};

use crate::errors::guard;
use crate::fork_safe::ForkSafe;
use crate::json::to_json;

/// Executes the statements of one client, and keeps its open transaction between statements.
#[pyclass(frozen, module = "tenure._core")]
pub struct Statements(ForkSafe<statements::Statements>);

impl Statements {
    pub fn new(statements: statements::Statements) -> Statements {
        Statements(ForkSafe::new(statements))
    }
}

/// A column's name, type and description.
type ColumnFields = (&'static str, &'static str, &'static str);

/// Returns the name, description and columns of each system table.
#[pyfunction]
pub fn tables() -> Vec<(&'static str, &'static str, Vec<ColumnFields>)> {
    let columns = |table: &Table| {
        let columns = table.columns().iter();
        columns
            .map(|column| (column.name, column.column_type.as_str(), column.description))
            .collect()
    };
    Table::ALL.iter().map(|table| (table.name(), table.description(), columns(table))).collect()
}

#[pymethods]
impl Statements {
    /// Executes a statement and returns its result as JSON.
    fn execute(&self, py: Python<'_>, statement: &str) -> PyResult<String> {
        let statements = self.0.get(py)?;
        let execute = || statements.execute(statement).map_err(Error::from);
        let result = guard(py, |reason| statements.poison_node(reason), || py.detach(execute))?;
        to_json(py, &result.to_json())
    }
}
