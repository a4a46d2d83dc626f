//! Translates the items of a `FROM` clause, and resolves column references against them.

use pgwire::api::Type;
use sqlparser::ast::{Expr, JoinConstraint, TableFactor};

use super::expression::{Operand, positional};
use super::select::{Rows, Translator, expect_form, list};
use super::syntax::{builtin, identifier, is_keyword, path};
use super::{Column, Scan, catalog};
use crate::error::{Result, SqlError, unsupported};

const SYSTEM_COLUMNS: [&str; 6] = ["cmax", "cmin", "ctid", "tableoid", "xmax", "xmin"];

/// A column and the SQLite expression that computes it.
pub(super) type Field = (Column, String);

/// A `FROM` item.
pub(super) struct Source {
    /// The item's qualified name: `[schema, name]`, or `[alias]` if it has an alias.
    path: Vec<String>,
    fields: Vec<Field>,
    pub sql: String,
    pub is_empty: bool,
}

/// The `FROM` items that an expression can refer to.
#[derive(Clone, Copy, Default)]
pub(super) struct Scope<'a> {
    pub sources: &'a [Source],
    pub outer: Option<&'a Scope<'a>>,
}

impl<'a> Scope<'a> {
    pub(super) fn fields(self, qualifier: &[String]) -> impl Iterator<Item = &'a Field> {
        let sources = self.sources.iter().filter(|source| source.path.ends_with(qualifier));
        sources.flat_map(|source| &source.fields)
    }

    pub(super) fn column(self, path: &[String]) -> Result<Operand> {
        let (qualifier, name) = path.split_at(path.len().saturating_sub(1));
        let mut matches = self.fields(qualifier).filter(|(column, _)| name.contains(&column.name));
        // An item that matches the qualifier hides outer items of the same name, even if that item
        // lacks the column.
        let is_hidden = !qualifier.is_empty() && self.fields(qualifier).next().is_some();
        match (matches.next(), matches.next(), self.outer) {
            (Some((column, sql)), None, _) => Ok(Operand::Typed(sql.clone(), column.ty.clone())),
            (Some(_), ..) => unsupported(format!("the ambiguous name {}", path.join("."))),
            (None, ..) if self.fields(path).next().is_some() => {
                unsupported("a whole-row reference")
            }
            (None, _, Some(outer)) if !is_hidden => outer.column(path),
            _ if path.len() > 3 || SYSTEM_COLUMNS.contains(&name.concat().as_str()) => {
                unsupported(format!("the column {}", path.join(".")))
            }
            _ => Err(SqlError::new("42703", format!("cannot find column {}", path.join(".")))),
        }
    }
}

impl Translator<'_> {
    pub(super) fn source(
        &mut self,
        factor: &TableFactor,
        outer: Option<&Scope<'_>>,
        is_first: bool,
    ) -> Result<Source> {
        self.sources += 1;
        let id = format!("t{}", self.sources);
        let (mut source, alias, form) = match factor {
            TableFactor::Table { name, .. } if name.0[0].as_ident().is_some_and(is_keyword) => {
                return unsupported(factor);
            }
            TableFactor::Table { name, alias, args: None, .. } => {
                (self.relation(&path(name)?, &id)?, alias, name.to_string())
            }
            // A function is supported only as the first `FROM` item. In any other position, its
            // arguments could refer to the preceding items.
            TableFactor::Table { name, alias, args: Some(call), .. } if is_first => {
                let function = builtin(name)?;
                let (sql, ty) = self.set_function(&function, &positional(&call.args)?, outer)?;
                let column =
                    alias.as_ref().map_or(Ok(function.clone()), |a| identifier(&a.name))?;
                let rows =
                    Rows { sql, columns: vec![Column { name: column, ty }], is_empty: false };
                (derived(rows, vec![function], &id), alias, format!("{name}({})", list(&call.args)))
            }
            TableFactor::Derived { subquery, alias: alias @ Some(_), .. } => {
                let rows = self.query(subquery, outer)?;
                (derived(rows, Vec::new(), &id), alias, format!("({subquery})"))
            }
            _ => return unsupported(factor),
        };
        if self.scan.is_some() && (self.sources > 1 || outer.is_some()) {
            return unsupported("a join or subquery with a cluster table");
        }
        expect_form(factor, alias.iter().fold(form, |form, alias| format!("{form} {alias}")))?;
        if let Some(alias) = alias {
            source.path = vec![identifier(&alias.name)?];
            match (&alias.columns[..], &mut source.fields[..]) {
                _ if is_keyword(&alias.name) => return unsupported(alias),
                ([], _) => {}
                ([name], [(column, _)]) if name.data_type.is_none() => {
                    column.name = identifier(&name.name)?;
                }
                _ => return unsupported(alias),
            }
        }
        Ok(source)
    }

    fn relation(&mut self, path: &[String], id: &str) -> Result<Source> {
        let (schema, name) = match path {
            [name] => (None, name),
            [schema, name] => (Some(schema.as_str()), name),
            _ => return unsupported("a reference to another database"),
        };
        let visible = catalog::search_path(self.context, true);
        let candidate = catalog::find(schema, name);
        let Some(relation) = candidate.filter(|r| schema.is_some() || visible.contains(&r.schema))
        else {
            if name.starts_with("pg_") || schema == Some("information_schema") {
                return unsupported(format!("the relation {name}"));
            }
            return Err(SqlError::new("42P01", format!("cannot find relation {}", path.join("."))));
        };
        if let Some(table) = relation.table {
            self.scan = Some(Scan { table, pattern: None, limit: None });
        }
        let fields = relation.columns.iter().map(|(name, ty, _)| {
            (Column { name: (*name).to_owned(), ty: ty.clone() }, format!("{id}.\"{name}\""))
        });
        Ok(Source {
            path: vec![relation.schema.to_owned(), relation.name.to_owned()],
            fields: fields.collect(),
            sql: format!("\"{}\" AS {id}", relation.name),
            is_empty: relation.is_empty,
        })
    }

    fn set_function(
        &mut self,
        name: &str,
        arguments: &[&Expr],
        outer: Option<&Scope<'_>>,
    ) -> Result<(String, Type)> {
        let scope = outer.copied().unwrap_or_default();
        match (name, arguments) {
            ("unnest", [array]) => {
                let array = self.expect(array, &Type::TEXT_ARRAY, scope)?;
                Ok((format!("SELECT value AS c0 FROM json_each({array})"), Type::TEXT))
            }
            ("generate_series", &[start, stop]) => match self.unify([start, stop], scope)? {
                (bounds, ty @ (Type::INT4 | Type::INT8)) => {
                    let (start, stop) = (&bounds[0], &bounds[1]);
                    let sql = format!(
                        "WITH RECURSIVE series(c0) AS (SELECT {start} WHERE {start} <= {stop} \
                         UNION ALL SELECT c0 + 1 FROM series WHERE c0 < {stop}) \
                         SELECT c0 FROM series"
                    );
                    Ok((sql, ty))
                }
                (_, ty) => unsupported(format!("a series of {ty}")),
            },
            _ => unsupported(format!("the function {name}")),
        }
    }

    /// Translates the condition that joins the last item in `scope` to those before it.
    pub(super) fn join_condition(
        &mut self,
        on: &JoinConstraint,
        scope: Scope<'_>,
    ) -> Result<String> {
        match on {
            JoinConstraint::None => Ok(String::new()),
            JoinConstraint::On(on) => Ok(format!(" ON {}", self.expect(on, &Type::BOOL, scope)?)),
            JoinConstraint::Using(names) if names.len() == 1 => {
                let (name, (left, right)) =
                    (path(&names[0])?, scope.sources.split_at(scope.sources.len() - 1));
                let side = |sources| Scope { sources, outer: None }.column(&name);
                match (side(left)?, side(right)?) {
                    (Operand::Typed(left, a), Operand::Typed(right, b)) if a == b => {
                        Ok(format!(" ON {left} = {right}"))
                    }
                    _ => unsupported("USING with different types"),
                }
            }
            _ => unsupported("this kind of join"),
        }
    }
}

fn derived(rows: Rows, path: Vec<String>, id: &str) -> Source {
    let fields = rows.columns.into_iter().zip(0..).map(|(c, index)| (c, format!("{id}.c{index}")));
    let sql = format!("({}) AS {id}", rows.sql);
    Source { path, fields: fields.collect(), sql, is_empty: rows.is_empty }
}
