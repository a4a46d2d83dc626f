//! Statements for operators.

use pyo3::prelude::*;
use tenure::admin::{self, Table};
use tenure::base::Error;

use crate::errors::guard;
use crate::fork_safe::ForkSafe;
use crate::json::to_json;

/// Statements of one operator.
#[pyclass(frozen, module = "tenure._core")]
pub struct Statements(ForkSafe<admin::Statements>);

impl Statements {
    pub fn new(statements: admin::Statements) -> Statements {
        Statements(ForkSafe::new(statements))
    }
}

/// Name, type and meaning of a column.
type ColumnFields = (&'static str, &'static str, &'static str);

/// The tables that statements read: name, meaning and columns.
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
    /// Executes a statement and returns its answer as JSON.
    fn execute(&self, py: Python<'_>, statement: &str) -> PyResult<String> {
        let statements = self.0.get(py)?;
        let execute = || statements.execute(statement).map_err(Error::from);
        let result = guard(py, |why| statements.poison_node(why), || py.detach(execute))?;
        to_json(py, &result.to_json())
    }
}
