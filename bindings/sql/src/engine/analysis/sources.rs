//! `FROM`: tables, functions, queries and joins.

use super::scope::{Column, NamedTable, Scope};
use super::{Analyser, Expression, queries};
use crate::engine::SqlError;
use crate::engine::facts::{Relation, facts};
use crate::engine::plan::TableRead;
use crate::engine::resolution::{self, Context};
use crate::engine::syntax::{Alias, Call, JoinCondition, JoinKind, Source};
use crate::engine::types::PgType;
use crate::engine::values::{Storage, storage};
use tenure::admin::RowFilter;

/// An item of `FROM` for SQLite, and what can be named in it.
pub(super) struct Joined {
    pub sql: String,
    pub tables: Vec<NamedTable>,
    pub columns: Vec<Column>,
    /// Rows of its right side may come without a left one.
    pub outer: bool,
}

impl Scope<'_> {
    /// Adds the names of an item of `FROM`.
    pub(super) fn add(&mut self, joined: &Joined, place: usize) -> Result<(), SqlError> {
        for table in &joined.tables {
            if self
                .tables
                .iter()
                .any(|other| other.name == table.name && other.schema == table.schema)
            {
                let message = format!("table name \"{}\" specified more than once", table.name);
                return Err(SqlError::new("42712", message).at(place));
            }
        }
        self.tables.extend(joined.tables.iter().cloned());
        self.columns.extend(joined.columns.iter().cloned());
        Ok(())
    }

    /// Returns a copy of the names of this query, to which others are added for a while.
    fn copy(&self) -> Scope<'_> {
        let (tables, columns) = (self.tables.clone(), self.columns.clone());
        Scope { outer: self.outer, level: self.level, tables, columns, ..Scope::default() }
    }
}

impl Analyser {
    /// Analyses an item of `FROM`. Functions may name what is in `lateral`.
    pub(super) fn source(
        &mut self,
        source: &Source,
        lateral: &Scope<'_>,
    ) -> Result<Joined, SqlError> {
        self.stack.check()?;
        match source {
            Source::Table { name, alias, place } => {
                self.table(name, alias.as_ref()).map_err(|error| error.at(*place))
            }
            Source::Function { call, alias, place } => {
                self.function_source(call, alias.as_ref(), lateral, *place)
            }
            Source::Query { query, alias } => {
                let mut rows = self.query(query, lateral.outer)?;
                self.settle(&mut rows)?;
                queries::rename(&mut rows, alias)?;
                let columns: Vec<(String, PgType)> =
                    rows.columns.into_iter().map(|column| (column.name, column.kind)).collect();
                Ok(self.named(format!("({})", rows.sql), &alias.name, &columns, "o"))
            }
            Source::Join { kind, left, right, condition, place } => {
                let left = self.source(left, lateral)?;
                let mut beside = lateral.copy();
                beside.add(&left, *place)?;
                let right = self.source(right, &beside)?;
                self.join(*kind, left, right, condition, lateral, *place)
            }
        }
    }

    /// Makes an item of rows whose columns are a letter and a number.
    fn named(
        &mut self,
        sql: String,
        name: &str,
        columns: &[(String, PgType)],
        letter: &str,
    ) -> Joined {
        let sql_name = self.new_name('r');
        let columns: Vec<Column> = columns
            .iter()
            .enumerate()
            .map(|(index, (name, kind))| Column {
                name: name.clone(),
                kind: *kind,
                sql: format!("{sql_name}.{letter}{index}"),
                read: None,
            })
            .collect();
        let table = NamedTable { name: name.to_owned(), schema: None, columns: columns.clone() };
        let sql = format!("{sql} AS {sql_name}");
        Joined { sql, tables: vec![table], columns, outer: false }
    }

    fn table(&mut self, names: &[String], alias: Option<&Alias>) -> Result<Joined, SqlError> {
        if let [name] = names
            && let Some(common) =
                self.common.iter().rev().find(|common| common.name == *name).cloned()
        {
            let mut joined = self.named(common.sql_name, name, &common.columns, "o");
            rename(&mut joined, alias)?;
            return Ok(joined);
        }
        let (schema, name) = match names {
            [name] => (None, name),
            [schema, name] => (Some(schema.as_str()), name),
            _ => return Err(SqlError::unsupported("a table of another database")),
        };
        let relation = facts().relation(schema, name).ok_or_else(|| {
            SqlError::new("42P01", format!("relation \"{}\" does not exist", names.join(".")))
        })?;
        self.relation(relation, alias)
    }

    fn relation(
        &mut self,
        relation: &'static Relation,
        alias: Option<&Alias>,
    ) -> Result<Joined, SqlError> {
        let known = self.tables.iter().position(|read| std::ptr::eq(read.relation, relation));
        let number = known.unwrap_or_else(|| {
            let columns = vec![false; relation.columns.len()];
            let filter = RowFilter { prefix: Vec::new(), limit: None };
            self.tables.push(TableRead { relation, columns, references: 0, filter });
            self.tables.len() - 1
        });
        self.tables[number].references += 1;
        let columns: Vec<(String, PgType)> = relation
            .columns
            .iter()
            .map(|column| {
                let kind = facts().of(column.kind).base.unwrap_or(column.kind);
                (column.name.to_owned(), kind)
            })
            .collect();
        let mut joined = self.named(format!("t{number}"), relation.name, &columns, "c");
        joined.tables[0].schema = Some(relation.schema.to_owned());
        for columns in [&mut joined.tables[0].columns, &mut joined.columns] {
            for (index, column) in columns.iter_mut().enumerate() {
                column.read = Some((number, index));
            }
        }
        rename(&mut joined, alias)?;
        Ok(joined)
    }

    fn function_source(
        &mut self,
        call: &Call,
        alias: Option<&Alias>,
        lateral: &Scope<'_>,
        place: usize,
    ) -> Result<Joined, SqlError> {
        let name = call.name.last().map_or("", String::as_str);
        if name == "pg_get_keywords"
            && call.arguments.is_empty()
            && let Some(keywords) = facts().relation(Some(""), name)
        {
            return self.relation(keywords, alias);
        }
        super::calls::refuse_tenure_function(&call.name).map_err(|error| error.at(place))?;
        let arguments = call.arguments.iter().map(|argument| self.expression(argument, lateral));
        let arguments = arguments.collect::<Result<Vec<Expression>, _>>()?;
        let kinds: Vec<PgType> = arguments.iter().map(|argument| argument.kind).collect();
        let signature = resolution::function(name, &kinds)
            .map_err(|mismatch| super::calls::no_function(name, &kinds, mismatch).at(place))?;
        let mut converted = Vec::new();
        for (argument, kind) in arguments.into_iter().zip(&signature.arguments) {
            converted.push(self.convert(argument, *kind, Context::Implicit)?);
        }
        let kind = signature.result;
        let readable = !matches!(storage(kind), Storage::Real | Storage::Opaque | Storage::Array);
        let rows = match signature.label().as_str() {
            "unnest(anyarray)" if readable => Some("{0}"),
            "generate_series(int4,int4)" | "generate_series(int8,int8)" => Some("series({0}, {1})"),
            _ => None,
        };
        let value = if let Some(template) = rows {
            self.build(template, &converted, kind, place)?
        } else if signature.returns_set {
            self.refuse(
                format!("the function {} in FROM", signature.label()),
                &converted,
                kind,
                place,
            )?
        } else {
            // The only row of a function that returns one value.
            let value = self.call(call, lateral, place)?;
            self.build("make_array({0})", &[value], kind, place)?
        };
        let name = alias.map_or(name, |alias| alias.name.as_str()).to_owned();
        let columns = [(name.clone(), kind)];
        let mut joined = self.named(format!("json_each({})", value.sql), &name, &columns, "o");
        for column in joined.tables[0].columns.iter_mut().chain(&mut joined.columns) {
            column.sql = column.sql.replace(".o0", ".value");
        }
        rename(&mut joined, alias)?;
        Ok(joined)
    }

    fn join(
        &mut self,
        kind: JoinKind,
        left: Joined,
        right: Joined,
        condition: &JoinCondition,
        lateral: &Scope<'_>,
        place: usize,
    ) -> Result<Joined, SqlError> {
        let mut scope = Scope { outer: lateral.outer, level: lateral.level, ..Scope::default() };
        scope.add(&left, place)?;
        scope.add(&right, place)?;
        let natural: Vec<String>;
        let shared: &[String] = match condition {
            JoinCondition::Using(names) => names,
            JoinCondition::Natural => {
                let names = left.columns.iter().map(|column| &column.name);
                let both =
                    names.filter(|name| right.columns.iter().any(|column| column.name == **name));
                natural = both.cloned().collect();
                &natural
            }
            JoinCondition::None | JoinCondition::On(_) => &[],
        };
        let mut conditions = Vec::new();
        let mut merged = Vec::new();
        for name in shared {
            let mut sides = Vec::new();
            for (columns, side) in [(&left.columns, "left"), (&right.columns, "right")] {
                let mut found = columns.iter().filter(|column| column.name == *name);
                let column = found.next().ok_or_else(|| {
                    let message = format!(
                        "column \"{name}\" specified in USING clause does not exist in {side} table"
                    );
                    SqlError::new("42703", message).at(place)
                })?;
                if found.next().is_some() {
                    let message = format!(
                        "common column name \"{name}\" appears more than once in {side} table"
                    );
                    return Err(SqlError::new("42702", message).at(place));
                }
                sides.push(self.read(column, scope.level, std::slice::from_ref(name), place));
            }
            let sides = self.common_kind(sides, "JOIN/USING")?;
            let equal = self.operation("=", Some(sides[0].clone()), sides[1].clone(), place)?;
            conditions.push(equal.sql);
            let sql = match kind {
                JoinKind::Inner | JoinKind::Left => sides[0].sql.clone(),
                JoinKind::Right => sides[1].sql.clone(),
                JoinKind::Full => format!("coalesce({}, {})", sides[0].sql, sides[1].sql),
            };
            merged.push(Column { name: name.clone(), kind: sides[0].kind, sql, read: None });
        }
        if let JoinCondition::On(condition) = condition {
            let condition = self.expression(condition, &scope)?;
            if condition.uses.aggregate || condition.uses.window {
                let message = "aggregate functions are not allowed in JOIN conditions";
                return Err(SqlError::new("42803", message).at(condition.place));
            }
            conditions.push(self.condition(condition, "JOIN/ON")?.sql);
        }
        let word = match kind {
            JoinKind::Inner => "JOIN",
            JoinKind::Left => "LEFT JOIN",
            JoinKind::Right => "RIGHT JOIN",
            JoinKind::Full => "FULL JOIN",
        };
        let condition =
            if conditions.is_empty() { "1".to_owned() } else { conditions.join(" AND ") };
        let right_sql = if right.tables.len() > 1 { format!("({})", right.sql) } else { right.sql };
        let sql = format!("{} {word} {right_sql} ON {condition}", left.sql);
        let rest = left.columns.into_iter().chain(right.columns);
        merged.extend(rest.filter(|column| !shared.contains(&column.name)));
        let tables = left.tables.into_iter().chain(right.tables).collect();
        let outer = left.outer || right.outer || matches!(kind, JoinKind::Right | JoinKind::Full);
        Ok(Joined { sql, tables, columns: merged, outer })
    }
}

/// Gives an item the name of `AS`, and its columns theirs.
fn rename(joined: &mut Joined, alias: Option<&Alias>) -> Result<(), SqlError> {
    let Some(alias) = alias else { return Ok(()) };
    let table = &mut joined.tables[0];
    table.name.clone_from(&alias.name);
    table.schema = None;
    if alias.columns.len() > table.columns.len() {
        let (name, has, given) = (&alias.name, table.columns.len(), alias.columns.len());
        let message =
            format!("table \"{name}\" has {has} columns available but {given} columns specified");
        return Err(SqlError::new("42P10", message));
    }
    for columns in [&mut table.columns, &mut joined.columns] {
        for (column, name) in columns.iter_mut().zip(&alias.columns) {
            column.name.clone_from(name);
        }
    }
    Ok(())
}
