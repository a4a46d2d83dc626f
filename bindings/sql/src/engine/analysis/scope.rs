//! [`Scope`]: what a name may mean at some place of a query.

use super::{Analyser, Expression, Uses};
use crate::engine::SqlError;
use crate::engine::syntax::Window;
use crate::engine::types::PgType;

/// Column that can be named.
#[derive(Clone, Debug)]
pub(super) struct Column {
    pub name: String,
    pub kind: PgType,
    pub sql: String,
    /// Number of the table that is read, and of its column.
    pub read: Option<(usize, usize)>,
}

/// Item of `FROM`, by the name that it has there.
#[derive(Clone, Debug)]
pub(super) struct NamedTable {
    pub name: String,
    pub schema: Option<String>,
    pub columns: Vec<Column>,
}

/// Rows of a query of `WITH`.
#[derive(Clone, Debug)]
pub(super) struct CommonRows {
    pub name: String,
    pub sql_name: String,
    pub columns: Vec<(String, PgType)>,
}

/// Names of one query, and of those around it.
#[derive(Default)]
pub(super) struct Scope<'a> {
    pub outer: Option<&'a Scope<'a>>,
    pub level: usize,
    pub tables: Vec<NamedTable>,
    /// Columns that need no table before them; of those that `USING` joins, one.
    pub columns: Vec<Column>,
    /// Texts of the expressions of `GROUP BY`.
    pub groups: Vec<String>,
    pub group_kinds: Vec<PgType>,
    pub windows: &'a [(String, Window)],
}

impl<'a> Scope<'a> {
    pub(super) fn inside(outer: Option<&'a Scope<'a>>) -> Scope<'a> {
        let level = outer.map_or(0, |outer| outer.level + 1);
        Scope { outer, level, ..Scope::default() }
    }

    fn outward(&self) -> impl Iterator<Item = &Scope<'a>> {
        std::iter::successors(Some(self), |scope| scope.outer)
    }

    /// Finds a table by `name` or `schema.name`, with the level of its query.
    pub(super) fn table(&self, names: &[String]) -> Option<(usize, &NamedTable)> {
        let (name, schema) = match names {
            [name] => (name, None),
            [schema, name] => (name, Some(schema)),
            _ => return None,
        };
        self.outward().find_map(|scope| {
            let fits = |table: &&NamedTable| {
                table.name == *name && (schema.is_none() || table.schema.as_ref() == schema)
            };
            scope.tables.iter().find(fits).map(|table| (scope.level, table))
        })
    }

    /// Finds a column by its name and perhaps its table, with the level of its query.
    pub(super) fn find(&self, names: &[String]) -> Result<(usize, &Column), SqlError> {
        let [qualifier @ .., name] = names else {
            return Err(SqlError::new("42601", "a column has no name"));
        };
        if !qualifier.is_empty() {
            let Some((level, table)) = self.table(qualifier) else {
                let table = qualifier.last().map_or("", String::as_str);
                let message = format!("missing FROM-clause entry for table \"{table}\"");
                return Err(SqlError::new("42P01", message));
            };
            let column = table.columns.iter().find(|column| column.name == *name);
            let message = || format!("column {}.{name} does not exist", table.name);
            return column
                .map(|column| (level, column))
                .ok_or_else(|| SqlError::new("42703", message()));
        }
        for scope in self.outward() {
            let mut found = scope.columns.iter().filter(|column| column.name == *name);
            if let Some(column) = found.next() {
                if found.next().is_some() {
                    let message = format!("column reference \"{name}\" is ambiguous");
                    return Err(SqlError::new("42702", message));
                }
                return Ok((scope.level, column));
            }
        }
        if self.table(names).is_some() {
            return Err(SqlError::unsupported("a whole row as a value"));
        }
        Err(SqlError::new("42703", format!("column \"{name}\" does not exist")))
    }

    /// Forgets the columns of an expression that `GROUP BY` has.
    pub(super) fn recognise_groups(&self, value: &mut Expression) {
        for scope in self.outward() {
            if !value.uses.loose.is_empty() && scope.groups.contains(&value.sql) {
                value.uses.loose.retain(|(level, _)| *level != scope.level);
            }
        }
    }
}

impl Analyser {
    /// Returns the expression for a column, and notes that it is read.
    pub(super) fn column(
        &mut self,
        names: &[String],
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let (level, column) = scope.find(names).map_err(|error| error.at(place))?;
        Ok(self.read(column, level, names, place))
    }

    pub(super) fn read(
        &mut self,
        column: &Column,
        level: usize,
        names: &[String],
        place: usize,
    ) -> Expression {
        if let Some((table, index)) = column.read {
            self.tables[table].columns[index] = true;
        }
        let uses = Uses {
            levels: 1 << level.min(63),
            loose: vec![(level, names.join("."))],
            ..Uses::default()
        };
        Expression { sql: column.sql.clone(), kind: column.kind, untyped: None, uses, place }
    }
}
