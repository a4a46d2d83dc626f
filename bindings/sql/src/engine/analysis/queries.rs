//! Queries: `WITH`, `UNION`, `VALUES`, `LIMIT`.

use super::scope::{CommonRows, Scope};
use super::{Analyser, Expression, Untyped, Uses, labels};
use crate::engine::SqlError;
use crate::engine::operators::collation;
use crate::engine::plan::Datum;
use crate::engine::resolution::{Context, common_type};
use crate::engine::syntax::{Alias, Body, Node, Query, SetOperator, SortKey, Syntax};
use crate::engine::types::PgType;
use crate::engine::values::{Storage, storage, type_label};

/// Column of a query's rows.
#[derive(Clone, Debug)]
pub(super) struct RowColumn {
    pub name: String,
    pub kind: PgType,
    pub untyped: Option<Untyped>,
}

/// Rows of a query: a `SELECT` for SQLite, whose columns are `o0`, `o1`...
#[derive(Clone, Debug)]
pub(super) struct Rows {
    pub sql: String,
    pub columns: Vec<RowColumn>,
    /// What it refers to in the queries around it.
    pub uses: Uses,
    /// There is never more than one row.
    pub single: bool,
}

impl Analyser {
    /// Analyses a query within another one.
    pub(super) fn query(
        &mut self,
        query: &Query,
        outer: Option<&Scope<'_>>,
    ) -> Result<Rows, SqlError> {
        self.stack.check()?;
        if outer.is_some_and(|outer| outer.level >= 60) {
            return Err(SqlError::new("54001", "stack depth limit exceeded"));
        }
        let known = self.common.len();
        let mut with = Vec::new();
        for table in &query.with {
            let mut rows = self.query(&table.query, outer)?;
            self.settle(&mut rows)?;
            if rows.uses.levels != 0 {
                return Err(SqlError::unsupported("WITH that refers to the query around it"));
            }
            rename(&mut rows, &table.alias)?;
            let sql_name = self.new_name('w');
            with.push(format!("{sql_name} AS ({})", rows.sql));
            let columns = rows.columns.into_iter().map(|column| (column.name, column.kind));
            let (name, columns) = (table.alias.name.clone(), columns.collect());
            self.common.push(CommonRows { name, sql_name, columns });
        }
        let mut rows = match &query.body {
            Body::Select(select) => self.select(select, query, outer)?,
            Body::Values(values) => {
                let rows = self.values(values, outer)?;
                self.sorted(rows, &query.order)?
            }
            Body::Set { operator, all, left, right, place } => {
                let rows = self.set_operation(*operator, *all, left, right, outer, *place)?;
                self.sorted(rows, &query.order)?
            }
        };
        self.common.truncate(known);
        if let Some(limit) = self.row_limit(query.limit.as_ref(), 0, &mut rows.uses)? {
            rows.single |=
                matches!(&query.limit, Some(Node { syntax: Syntax::Number(n), .. }) if n == "1");
            rows.sql.push_str(&format!(" LIMIT {limit}"));
        } else if query.offset.is_some() {
            rows.sql.push_str(" LIMIT -1");
        }
        if let Some(offset) = self.row_limit(query.offset.as_ref(), 1, &mut rows.uses)? {
            rows.sql.push_str(&format!(" OFFSET {offset}"));
        }
        if !with.is_empty() {
            rows.sql = format!("WITH {} {}", with.join(", "), rows.sql);
        }
        Ok(rows)
    }

    /// Gives the type `text` to what no context has decided.
    pub(super) fn settle(&mut self, rows: &mut Rows) -> Result<(), SqlError> {
        for column in &mut rows.columns {
            if column.kind == PgType::UNKNOWN {
                if let Some(Untyped::Parameter(number)) = column.untyped.take() {
                    self.parameters[number - 1].get_or_insert(PgType::Text);
                }
                column.kind = PgType::Text;
            }
        }
        Ok(())
    }

    fn row_limit(
        &mut self,
        value: Option<&Node>,
        clause: u8,
        uses: &mut Uses,
    ) -> Result<Option<String>, SqlError> {
        let Some(value) = value else { return Ok(None) };
        let value = self.expression(value, &Scope::default())?;
        let value = self.convert(value, PgType::Int8, Context::Assignment)?;
        uses.add(&value.uses);
        let missing = if clause == 0 { -1 } else { 0 };
        Ok(Some(format!("coalesce(row_limit({}, {clause}), {missing})", value.sql)))
    }

    /// Adds `ORDER BY` to rows whose columns alone can be named.
    fn sorted(&mut self, mut rows: Rows, order: &[SortKey]) -> Result<Rows, SqlError> {
        let mut terms = Vec::new();
        for key in order {
            let place = key.value.place;
            let position = self.output_position(&key.value, &rows.columns)?;
            let Some(position) = position else {
                let message = "invalid UNION/INTERSECT/EXCEPT ORDER BY clause";
                return Err(SqlError::new("0A000", message).at(place));
            };
            let column = &rows.columns[position];
            let kind = if column.kind == PgType::UNKNOWN { PgType::Text } else { column.kind };
            terms.push(self.sort_term(&(position + 1).to_string(), kind, key)?);
        }
        if !terms.is_empty() {
            rows.sql.push_str(&format!(" ORDER BY {}", terms.join(", ")));
        }
        Ok(rows)
    }

    /// Returns the column that `ORDER BY 2` or `ORDER BY name` means, if it means one.
    pub(super) fn output_position(
        &mut self,
        value: &Node,
        columns: &[RowColumn],
    ) -> Result<Option<usize>, SqlError> {
        check_constant(value, "ORDER BY")?;
        match &value.syntax {
            Syntax::Number(number) => {
                let position = number.parse::<usize>().ok();
                let position = position.filter(|position| (1..=columns.len()).contains(position));
                let message = || format!("ORDER BY position {number} is not in select list");
                let position =
                    position.ok_or_else(|| SqlError::new("42P10", message()).at(value.place))?;
                Ok(Some(position - 1))
            }
            Syntax::Column(names) if names.len() == 1 => {
                let mut found = (0..).zip(columns).filter(|(_, column)| column.name == names[0]);
                let first = found.next();
                if found.next().is_some() {
                    // Equal expressions of one name would do, but only `SELECT` can tell.
                    let message = format!("ORDER BY \"{}\" is ambiguous", names[0]);
                    return Err(SqlError::new("42702", message).at(value.place));
                }
                Ok(first.map(|(position, _)| position))
            }
            _ => Ok(None),
        }
    }

    /// Returns a term of `ORDER BY` for SQLite.
    pub(super) fn sort_term(
        &mut self,
        sql: &str,
        kind: PgType,
        key: &SortKey,
    ) -> Result<String, SqlError> {
        let place = key.value.place;
        if kind == PgType::Json {
            let message = "could not identify an ordering operator for type json";
            return Err(SqlError::new("42883", message).at(place));
        }
        if matches!(storage(kind), Storage::Opaque | Storage::Array) {
            self.refuse(format!("an order of the type {}", type_label(kind)), &[], kind, place)?;
        }
        let direction = if key.descending { "DESC" } else { "ASC" };
        let nulls = if key.nulls_first { "FIRST" } else { "LAST" };
        Ok(format!("{sql}{} {direction} NULLS {nulls}", collation(kind)))
    }

    fn values(&mut self, rows: &[Vec<Node>], outer: Option<&Scope<'_>>) -> Result<Rows, SqlError> {
        let scope = Scope::inside(outer);
        let width = rows[0].len();
        let mut columns: Vec<Vec<Expression>> = vec![Vec::new(); width];
        for row in rows {
            if row.len() != width {
                let message = "VALUES lists must all be the same length";
                return Err(SqlError::new("42601", message).at(row[0].place));
            }
            for (column, value) in columns.iter_mut().zip(row) {
                column.push(self.expression(value, &scope)?);
            }
        }
        let mut uses = Uses::default();
        let mut kinds = Vec::new();
        for column in &mut columns {
            *column = self.common_kind(std::mem::take(column), "VALUES")?;
            column.iter().for_each(|value| uses.add(&value.uses));
            kinds.push(column[0].kind);
        }
        if uses.aggregate || uses.window {
            let message = "aggregate functions are not allowed in VALUES";
            return Err(SqlError::new("42803", message).at(rows[0][0].place));
        }
        let rows: Vec<String> = (0..rows.len())
            .map(|row| {
                let values: Vec<&str> =
                    columns.iter().map(|column| column[row].sql.as_str()).collect();
                format!("({})", values.join(", "))
            })
            .collect();
        let names: Vec<String> =
            (0..width).map(|index| format!("column{} AS o{index}", index + 1)).collect();
        let sql = format!("SELECT {} FROM (VALUES {})", names.join(", "), rows.join(", "));
        let columns = kinds.into_iter().zip(1..).map(|(kind, number)| RowColumn {
            name: format!("column{number}"),
            kind,
            untyped: None,
        });
        Ok(Rows {
            sql,
            columns: columns.collect(),
            uses: uses.outside(scope.level),
            single: rows.len() == 1,
        })
    }

    /// Gives expressions the type that they have in common.
    pub(super) fn common_kind(
        &mut self,
        values: Vec<Expression>,
        clause: &str,
    ) -> Result<Vec<Expression>, SqlError> {
        let kinds: Vec<PgType> = values.iter().map(|value| value.kind).collect();
        let common = common_type(&kinds).map_err(|(left, right)| {
            let place =
                values.iter().find(|value| value.kind == right).map_or(0, |value| value.place);
            let (left, right) = (type_label(left), type_label(right));
            let message = format!("{clause} types {left} and {right} cannot be matched");
            SqlError::new("42804", message).at(place)
        })?;
        values.into_iter().map(|value| self.convert(value, common, Context::Implicit)).collect()
    }

    fn set_operation(
        &mut self,
        operator: SetOperator,
        all: bool,
        left: &Query,
        right: &Query,
        outer: Option<&Scope<'_>>,
        place: usize,
    ) -> Result<Rows, SqlError> {
        let word = match operator {
            SetOperator::Union => "UNION",
            SetOperator::Intersect => "INTERSECT",
            SetOperator::Except => "EXCEPT",
        };
        if all && operator != SetOperator::Union {
            return Err(SqlError::unsupported(format!("{word} ALL")).at(place));
        }
        let (left, right) = (self.query(left, outer)?, self.query(right, outer)?);
        if left.columns.len() != right.columns.len() {
            let message = format!("each {word} query must have the same number of columns");
            return Err(SqlError::new("42601", message).at(place));
        }
        let names = [self.new_name('r'), self.new_name('r')];
        let mut items = [Vec::new(), Vec::new()];
        let mut columns = Vec::new();
        for (index, pair) in left.columns.iter().zip(&right.columns).enumerate() {
            let sides = [pair.0, pair.1].into_iter().zip(&names).map(|(column, name)| Expression {
                // A constant is written once more, since it is read as the common type.
                sql: match &column.untyped {
                    Some(Untyped::Null) => "NULL".to_owned(),
                    Some(Untyped::Parameter(number)) => format!(":p{number}"),
                    _ => format!("{name}.o{index}"),
                },
                kind: column.kind,
                untyped: column.untyped.clone(),
                uses: Uses::default(),
                place,
            });
            let sides = self.common_kind(sides.collect(), word)?;
            let kind = sides[0].kind;
            if !all {
                self.check_distinct(kind, place)?;
            }
            for (items, side) in items.iter_mut().zip(&sides) {
                items.push(format!("{}{} AS o{index}", side.sql, collation(kind)));
            }
            columns.push(RowColumn { name: pair.0.name.clone(), kind, untyped: None });
        }
        let [left_items, right_items] = items.map(|items| items.join(", "));
        let sql = format!(
            "SELECT {left_items} FROM ({}) AS {} {word}{} SELECT {right_items} FROM ({}) AS {}",
            left.sql,
            names[0],
            if all { " ALL" } else { "" },
            right.sql,
            names[1],
        );
        let mut uses = left.uses;
        uses.add(&right.uses);
        Ok(Rows { sql, columns, uses, single: false })
    }

    /// Refuses to look for equal values of types that cannot be compared.
    pub(super) fn check_distinct(&mut self, kind: PgType, place: usize) -> Result<(), SqlError> {
        if kind == PgType::Json {
            let message = "could not identify an equality operator for type json";
            return Err(SqlError::new("42883", message).at(place));
        }
        if storage(kind) == Storage::Opaque {
            let what = format!("a comparison of the type {}", type_label(kind));
            self.refuse(what, &[], kind, place)?;
        }
        Ok(())
    }

    /// Returns the name of an output column.
    pub(super) fn output_name(node: &Node, alias: Option<&String>) -> String {
        alias.cloned().unwrap_or_else(|| labels::label(node))
    }

    /// Returns a whole number that a constant of the query is.
    pub(super) fn whole_constant(&self, value: &Expression) -> Option<i64> {
        match self.constant_value(&value.sql) {
            Some(Datum::Integer(number)) => Some(*number),
            _ => None,
        }
    }
}

/// Refuses constants in the place of columns, unless they are whole numbers.
pub(super) fn check_constant(value: &Node, clause: &str) -> Result<(), SqlError> {
    let constant = match &value.syntax {
        Syntax::Text(_) | Syntax::Null | Syntax::Truth(_) => true,
        Syntax::Number(number) => number.parse::<i64>().is_err(),
        _ => false,
    };
    if constant {
        let message = format!("non-integer constant in {clause}");
        return Err(SqlError::new("42601", message).at(value.place));
    }
    Ok(())
}

/// Gives columns the names of `AS name (columns)`.
pub(super) fn rename(rows: &mut Rows, alias: &Alias) -> Result<(), SqlError> {
    if alias.columns.len() > rows.columns.len() {
        let (name, has, given) = (&alias.name, rows.columns.len(), alias.columns.len());
        let message =
            format!("table \"{name}\" has {has} columns available but {given} columns specified");
        return Err(SqlError::new("42P10", message));
    }
    for (column, name) in rows.columns.iter_mut().zip(&alias.columns) {
        column.name.clone_from(name);
    }
    Ok(())
}
