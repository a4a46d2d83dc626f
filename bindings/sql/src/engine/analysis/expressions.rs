//! Expressions: constants, casts, `CASE`, arrays, queries as values.

use super::queries::Rows;
use super::scope::Scope;
use super::{Analyser, Expression, Untyped, Uses};
use crate::engine::SqlError;
use crate::engine::casts;
use crate::engine::facts::facts;
use crate::engine::number::Numeric;
use crate::engine::operators::collation;
use crate::engine::plan::Datum;
use crate::engine::resolution::Context;
use crate::engine::syntax::{Case, Node, Query, Special, Syntax, TypeName};
use crate::engine::types::PgType;
use crate::engine::values::{Storage, storage, type_label};

impl Analyser {
    /// Analyses an expression.
    pub(super) fn expression(
        &mut self,
        node: &Node,
        scope: &Scope<'_>,
    ) -> Result<Expression, SqlError> {
        self.stack.check()?;
        let mut value = self.value(node, scope).map_err(|error| error.at(node.place))?;
        value.place = node.place;
        scope.recognise_groups(&mut value);
        Ok(value)
    }

    fn value(&mut self, node: &Node, scope: &Scope<'_>) -> Result<Expression, SqlError> {
        let place = node.place;
        match &node.syntax {
            Syntax::Column(names) => self.column(names, scope, place),
            Syntax::Null => Ok(untyped("NULL".to_owned(), Untyped::Null)),
            Syntax::Text(text) => {
                let sql = self.constant(Datum::Text(text.clone()));
                Ok(untyped(sql, Untyped::Text(text.clone())))
            }
            Syntax::Truth(truth) => Ok(self.typed(Datum::Integer((*truth).into()), PgType::Bool)),
            Syntax::Number(number) => self.number(number),
            Syntax::Parameter(number) => {
                if self.parameters.len() < *number {
                    self.parameters.resize(*number, None);
                }
                let sql = format!(":p{number}");
                Ok(match self.parameters[number - 1] {
                    Some(kind) => Expression { kind, untyped: None, ..untyped(sql, Untyped::Null) },
                    None => untyped(sql, Untyped::Parameter(*number)),
                })
            }
            Syntax::Cast(value, target) => self.cast(value, target, scope, place),
            Syntax::Operation(name, left, right) => {
                let left = left.as_ref().map(|left| self.expression(left, scope)).transpose()?;
                let right = self.expression(right, scope)?;
                self.operation(name, left, right, place)
            }
            Syntax::And(..) | Syntax::Or(..) => {
                let (values, word) = chain(node);
                let places: Vec<String> =
                    (0..values.len()).map(|index| format!("{{{index}}}")).collect();
                let template = format!("({})", places.join(&format!(" {word} ")));
                self.logic(&template, word, &values, scope, place)
            }
            Syntax::Not(value) => self.logic("(NOT {0})", "NOT", &[value], scope, place),
            Syntax::IsNull(value) => {
                let value = self.expression(value, scope)?;
                if let Some(Untyped::Parameter(number)) = value.untyped {
                    self.parameters[number - 1].get_or_insert(PgType::Text);
                }
                self.build("({0} IS NULL)", &[value], PgType::Bool, place)
            }
            Syntax::IsTruth(value, truth) => {
                let (template, clause) = match truth {
                    Some(true) => ("({0} IS TRUE)", "IS TRUE"),
                    Some(false) => ("({0} IS FALSE)", "IS FALSE"),
                    None => ("({0} IS NULL)", "IS UNKNOWN"),
                };
                self.logic(template, clause, &[value], scope, place)
            }
            Syntax::Distinct(left, right) => {
                let (left, right) = (self.expression(left, scope)?, self.expression(right, scope)?);
                self.distinct(left, right, place)
            }
            Syntax::Between(value, low, high) => {
                let value = self.expression(value, scope)?;
                let (low, high) = (self.expression(low, scope)?, self.expression(high, scope)?);
                let above = self.operation(">=", Some(value.clone()), low, place)?;
                let below = self.operation("<=", Some(value), high, place)?;
                self.build("({0} AND {1})", &[above, below], PgType::Bool, place)
            }
            Syntax::In(value, choices) => {
                let value = self.expression(value, scope)?;
                self.any_equal(value, choices, scope, place)
            }
            Syntax::Quantified(value, name, all, choices) => {
                let value = self.expression(value, scope)?;
                self.quantified(value, name, *all, choices, scope, place)
            }
            Syntax::Case(case) => self.case(case, scope, place),
            Syntax::Call(call) => self.call(call, scope, place),
            Syntax::Special(special, arguments) => self.special(*special, arguments, scope, place),
            Syntax::Current(name) => {
                let (template, kind) = match *name {
                    "current_date" => ("whole_day(now())", PgType::Date),
                    "current_timestamp" => ("now()", PgType::Timestamptz),
                    "current_catalog" => ("current_database()", PgType::Name),
                    "current_schema" => ("current_schema()", PgType::Name),
                    _ => ("user_name()", PgType::Name),
                };
                self.build(template, &[], kind, place)
            }
            Syntax::Array(elements) => self.array(elements, None, scope, place),
            Syntax::ArrayOf(query) => {
                let rows = self.single_column(query, scope)?;
                let kind = self.array_of(rows.columns[0].kind, place)?;
                let sql = format!("coalesce((SELECT collect(o0) FROM ({})), '[]')", rows.sql);
                Ok(Expression { sql, kind, untyped: None, uses: rows.uses, place })
            }
            Syntax::Subquery(query) => {
                let rows = self.single_column(query, scope)?;
                // SQLite would take the first of several rows.
                let sql = if rows.single {
                    format!("({})", rows.sql)
                } else {
                    format!("(SELECT single(o0) FROM ({}))", rows.sql)
                };
                let kind = rows.columns[0].kind;
                Ok(Expression { sql, kind, untyped: None, uses: rows.uses, place })
            }
            Syntax::Exists(query) => {
                let mut rows = self.query(query, Some(scope))?;
                self.settle(&mut rows)?;
                let (sql, uses) = (format!("EXISTS ({})", rows.sql), rows.uses);
                Ok(Expression { sql, kind: PgType::Bool, untyped: None, uses, place })
            }
            Syntax::Row => Err(SqlError::unsupported("a row as a value")),
            Syntax::Field(value, name) => {
                let value = self.expression(value, scope)?;
                // The only rows with fields here are those of `_pg_expandarray`.
                let kind = match name.as_str() {
                    "x" if value.kind == PgType::RECORD => PgType::Int2,
                    "n" if value.kind == PgType::RECORD => PgType::Int4,
                    _ => return Err(SqlError::unsupported(format!("the field \"{name}\""))),
                };
                self.refuse("a field of a row".to_owned(), &[value], kind, place)
            }
            Syntax::Element(array, index) => {
                let array = self.expression(array, scope)?;
                let index = self.expression(index, scope)?;
                let index = self.convert(index, PgType::Int4, Context::Assignment)?;
                let Some(kind) = facts().of(array.kind).element else {
                    let label = type_label(array.kind);
                    let message = format!(
                        "cannot subscript type {label} because it does not support subscripting"
                    );
                    return Err(SqlError::new("42804", message));
                };
                if storage(array.kind) != Storage::Array || is_vector(array.kind) {
                    let what = format!("an element of the type {}", type_label(array.kind));
                    return self.refuse(what, &[array, index], kind, place);
                }
                self.build("array_element", &[array, index], kind, place)
            }
            Syntax::Collate(value, name) => {
                let value = self.expression(value, scope)?;
                if !["default", "C", "POSIX"].contains(&name.as_str()) {
                    return Err(SqlError::unsupported(format!("the collation \"{name}\"")));
                }
                if value.untyped.is_none() && storage(value.kind) != Storage::Text {
                    let message =
                        format!("collations are not supported by type {}", type_label(value.kind));
                    return Err(SqlError::new("42804", message));
                }
                Ok(value)
            }
        }
    }

    /// Returns a constant of a type.
    pub(super) fn typed(&mut self, datum: Datum, kind: PgType) -> Expression {
        let sql = self.constant(datum);
        Expression { kind, untyped: None, ..untyped(sql, Untyped::Null) }
    }

    fn number(&mut self, text: &str) -> Result<Expression, SqlError> {
        if let Ok(number) = text.parse::<i64>() {
            let kind = if i32::try_from(number).is_ok() { PgType::Int4 } else { PgType::Int8 };
            return Ok(self.typed(Datum::Integer(number), kind));
        }
        let number =
            Numeric::parse(text)?.ok_or_else(|| SqlError::new("42601", "invalid number"))?;
        Ok(self.typed(Datum::Text(number.to_string()), PgType::Numeric))
    }

    fn logic(
        &mut self,
        template: &str,
        clause: &str,
        values: &[&Node],
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let mut conditions = Vec::new();
        for value in values {
            let value = self.expression(value, scope)?;
            conditions.push(self.condition(value, clause)?);
        }
        self.build(template, &conditions, PgType::Bool, place)
    }

    fn cast(
        &mut self,
        value: &Node,
        target: &TypeName,
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let kind = facts().type_of(&target.name, target.array).ok_or_else(|| {
            SqlError::new("42704", format!("type \"{}\" does not exist", target.name))
        })?;
        if facts().of(kind).base.is_some() || facts().of(kind).category == 'P' {
            return Err(SqlError::unsupported(format!("a cast to {}", type_label(kind))));
        }
        let value = match &value.syntax {
            Syntax::Array(elements) if target.array => {
                self.array(elements, facts().of(kind).element, scope, place)?
            }
            _ => self.expression(value, scope)?,
        };
        // `numeric '1.005'::numeric(3, 2)` is read whole, and rounded then.
        let value = self.convert(value, kind, Context::Explicit)?;
        match casts::modified(kind, &target.modifiers) {
            Some(template) => self.build(&template, &[value], kind, place),
            None => self.refuse(
                format!("{} with these modifiers", type_label(kind)),
                &[value],
                kind,
                place,
            ),
        }
    }

    fn case(
        &mut self,
        case: &Case,
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let operand = match &case.operand {
            Some(operand) => {
                let operand = self.expression(operand, scope)?;
                let kind =
                    if operand.kind == PgType::UNKNOWN { PgType::Text } else { operand.kind };
                Some(self.convert(operand, kind, Context::Implicit)?)
            }
            None => None,
        };
        let mut conditions = Vec::new();
        // The type of `ELSE` counts first.
        let mut results = vec![match &case.otherwise {
            Some(otherwise) => self.expression(otherwise, scope)?,
            None => untyped("NULL".to_owned(), Untyped::Null),
        }];
        for (condition, result) in &case.branches {
            let condition = self.expression(condition, scope)?;
            conditions.push(match &operand {
                Some(operand) => self.operation("=", Some(operand.clone()), condition, place)?,
                None => self.condition(condition, "CASE/WHEN")?,
            });
            results.push(self.expression(result, scope)?);
        }
        let results = self.common_kind(results, "CASE")?;
        let kind = results[0].kind;
        let mut template = "CASE".to_owned();
        for index in 1..=conditions.len() {
            template.push_str(&format!(" WHEN {{{}}} THEN {{{index}}}", results.len() + index - 1));
        }
        template.push_str(" ELSE {0} END");
        let operands: Vec<Expression> = results.into_iter().chain(conditions).collect();
        self.build(&template, &operands, kind, place)
    }

    fn special(
        &mut self,
        special: Special,
        arguments: &[Node],
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let mut values = Vec::new();
        for argument in arguments {
            values.push(self.expression(argument, scope)?);
        }
        let clause = match special {
            Special::NullIf => {
                let [left, right] =
                    values.try_into().map_err(|_| SqlError::new("42601", "syntax error"))?;
                return self.null_if(left, right, place);
            }
            Special::Coalesce => "COALESCE",
            Special::Greatest => "GREATEST",
            Special::Least => "LEAST",
        };
        let values = self.common_kind(values, clause)?;
        let kind = values[0].kind;
        if special == Special::Coalesce {
            return match values.as_slice() {
                [value] => Ok(value.clone()),
                _ => self.build("coalesce", &values, kind, place),
            };
        }
        if matches!(storage(kind), Storage::Opaque | Storage::Array) || kind == PgType::Json {
            return self.refuse(format!("{clause} of {}", type_label(kind)), &values, kind, place);
        }
        let sign = if special == Special::Greatest { ">=" } else { "<=" };
        // Unlike the functions of SQLite, these leave out nulls.
        let template = format!(
            "CASE WHEN {{0}} IS NULL THEN {{1}} WHEN {{1}} IS NULL OR {{0}}{} {sign} {{1}} THEN {{0}} ELSE {{1}} END",
            collation(kind)
        );
        let mut values = values.into_iter();
        let first = values.next().ok_or_else(|| SqlError::new("42601", "syntax error"))?;
        values.try_fold(first, |best, value| self.build(&template, &[best, value], kind, place))
    }

    fn array(
        &mut self,
        elements: &[Node],
        element: Option<PgType>,
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let mut values = Vec::new();
        for value in elements {
            let value = self.expression(value, scope)?;
            values.push(match element {
                Some(element) => self.convert(value, element, Context::Explicit)?,
                None => value,
            });
        }
        let Some(kind) = element.or(values.first().map(|value| value.kind)) else {
            return Err(SqlError::new("42P18", "cannot determine type of empty array"));
        };
        let values = if element.is_some() { values } else { self.common_kind(values, "ARRAY")? };
        let kind = self.array_of(values.first().map_or(kind, |value| value.kind), place)?;
        // Without elements, the name alone would not be taken for a call.
        if values.is_empty() {
            return Ok(self.typed(Datum::Text("[]".to_owned()), kind));
        }
        self.build("make_array", &values, kind, place)
    }

    fn array_of(&mut self, kind: PgType, place: usize) -> Result<PgType, SqlError> {
        let array = facts().of(kind).array.filter(|array| storage(*array) == Storage::Array);
        array.ok_or_else(|| {
            SqlError::unsupported(format!("an array of {}", type_label(kind))).at(place)
        })
    }

    /// Analyses a query of one column.
    pub(super) fn single_column(
        &mut self,
        query: &Query,
        scope: &Scope<'_>,
    ) -> Result<Rows, SqlError> {
        let mut rows = self.query(query, Some(scope))?;
        self.settle(&mut rows)?;
        if rows.columns.len() != 1 {
            return Err(SqlError::new("42601", "subquery must return only one column"));
        }
        Ok(rows)
    }
}

/// Returns the conditions that `AND` or `OR` connects, of which programs write hundreds.
fn chain(node: &Node) -> (Vec<&Node>, &'static str) {
    let all = matches!(node.syntax, Syntax::And(..));
    let (mut values, mut rest) = (Vec::new(), node);
    while let (true, Syntax::And(left, right)) | (false, Syntax::Or(left, right)) =
        (all, &rest.syntax)
    {
        values.push(&**right);
        rest = left;
    }
    values.push(rest);
    values.reverse();
    (values, if all { "AND" } else { "OR" })
}

/// Returns whether an array counts its elements from 0, which the functions here do not.
pub(super) fn is_vector(kind: PgType) -> bool {
    kind == PgType::Int2Vector || kind == PgType::OIDVECTOR
}

fn untyped(sql: String, untyped: Untyped) -> Expression {
    Expression {
        sql,
        kind: PgType::UNKNOWN,
        untyped: Some(untyped),
        uses: Uses::default(),
        place: 0,
    }
}
