//! [`Plan`]: a query as SQLite carries it out.

use tenure::admin::RowFilter;

use super::ColumnDescription;
use super::facts::Relation;
use super::types::PgType;

/// Value as SQLite has it: [`super::values`] says how each type is stored.
pub(super) type Datum = rusqlite::types::Value;

/// Relation that a query reads.
#[derive(Clone, Debug)]
pub(super) struct TableRead {
    pub relation: &'static Relation,
    /// Columns that the query names.
    pub columns: Vec<bool>,
    /// Places in the query that read the relation.
    pub references: usize,
    /// Rows that are enough for the query.
    pub filter: RowFilter,
}

/// A query whose names and types are settled.
#[derive(Debug)]
pub(super) struct Plan {
    /// Text for SQLite. Its tables are `t0`, `t1`...; parameters are `:p1`..., constants `:c0`...
    pub sql: String,
    pub columns: Vec<ColumnDescription>,
    pub parameters: Vec<PgType>,
    pub constants: Vec<Datum>,
    pub tables: Vec<TableRead>,
}
