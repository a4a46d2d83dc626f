//! Operators, `IN`, `= ANY`, `IS DISTINCT FROM` and `NULLIF`.

use super::scope::Scope;
use super::{Analyser, Expression, Uses};
use crate::engine::SqlError;
use crate::engine::facts::{Signature, facts};
use crate::engine::operators::{self, collation};
use crate::engine::resolution::{self, Context, Mismatch};
use crate::engine::syntax::{Choices, Node, Query, Syntax};
use crate::engine::types::PgType;
use crate::engine::values::{Storage, storage, type_label};

impl Analyser {
    /// Finds an operator, and gives the operands the types that it takes.
    fn resolve(
        &mut self,
        name: &str,
        operands: Vec<Expression>,
        place: usize,
    ) -> Result<(Signature, Vec<Expression>), SqlError> {
        let kinds: Vec<PgType> = operands.iter().map(|operand| operand.kind).collect();
        let signature = resolution::operator(name, &kinds).map_err(|mismatch| {
            let labels: Vec<String> = kinds.iter().map(|kind| type_label(*kind)).collect();
            let operator = match labels.as_slice() {
                [left, right] => format!("{left} {name} {right}"),
                _ => format!("{name} {}", labels.join(" ")),
            };
            let (state, message) = match mismatch {
                Mismatch::None => ("42883", format!("operator does not exist: {operator}")),
                Mismatch::Ambiguous => ("42725", format!("operator is not unique: {operator}")),
            };
            let hint = "You might need to add explicit type casts.".to_owned();
            SqlError { hint: Some(hint), ..SqlError::new(state, message).at(place) }
        })?;
        // PostgreSQL takes anything beside a text, and writes it as one.
        let joined = name == "||" && signature.result == PgType::Text;
        // A day is compared with an instant as its beginning.
        let instant =
            signature.arguments.iter().copied().find(|kind| storage(*kind) == Storage::Instant);
        let compared = signature.result == PgType::Bool;
        let mut converted = Vec::new();
        for (operand, kind) in operands.into_iter().zip(&signature.arguments) {
            let (kind, context) =
                if joined { (PgType::Text, Context::Explicit) } else { (*kind, Context::Implicit) };
            let operand = self.convert(operand, kind, context)?;
            converted.push(match instant {
                Some(instant) if compared && storage(kind) == Storage::Days => {
                    self.convert(operand, instant, Context::Implicit)?
                }
                _ => operand,
            });
        }
        let arguments = converted.iter().map(|operand| operand.kind).collect();
        Ok((Signature { arguments, ..signature }, converted))
    }

    /// Applies an operator; without a left side, a prefix operator.
    pub(super) fn operation(
        &mut self,
        name: &str,
        left: Option<Expression>,
        right: Expression,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let (signature, operands) =
            self.resolve(name, left.into_iter().chain([right]).collect(), place)?;
        match operators::sql(&signature) {
            Some(template) => self.build(&template, &operands, signature.result, place),
            None => {
                let what = format!("the operator {}", signature.label());
                self.refuse(what, &operands, signature.result, place)
            }
        }
    }

    /// Gives two values the types in which `=` compares them.
    fn comparable(
        &mut self,
        left: Expression,
        right: Expression,
        place: usize,
    ) -> Result<[Expression; 2], SqlError> {
        let (signature, operands) = self.resolve("=", vec![left, right], place)?;
        if operators::sql(&signature).is_none() {
            self.refuse(format!("the operator {}", signature.label()), &[], PgType::Bool, place)?;
        }
        operands.try_into().map_err(|_| SqlError::new("XX000", "an operator has lost an operand"))
    }

    pub(super) fn distinct(
        &mut self,
        left: Expression,
        right: Expression,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let operands = self.comparable(left, right, place)?;
        let template = format!("({{0}}{} IS NOT {{1}})", collation(operands[0].kind));
        self.build(&template, &operands, PgType::Bool, place)
    }

    pub(super) fn null_if(
        &mut self,
        left: Expression,
        right: Expression,
        place: usize,
    ) -> Result<Expression, SqlError> {
        if storage(left.kind) == Storage::Days && storage(right.kind) == Storage::Instant {
            return Err(SqlError::unsupported("NULLIF of a date and an instant"));
        }
        let operands = self.comparable(left, right, place)?;
        let kind = operands[0].kind;
        let template =
            format!("CASE WHEN {{0}}{} = {{1}} THEN NULL ELSE {{0}} END", collation(kind));
        self.build(&template, &operands, kind, place)
    }

    /// Analyses `value IN (...)`.
    pub(super) fn any_equal(
        &mut self,
        value: Expression,
        choices: &Choices,
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let choices = match choices {
            Choices::Query(query) => return self.in_query(value, query, scope, place),
            Choices::List(choices) => choices,
        };
        let mut pairs = Vec::new();
        for choice in choices {
            let choice = self.expression(choice, scope)?;
            pairs.push(self.comparable(value.clone(), choice, place)?);
        }
        let mut uses = Uses::default();
        pairs.iter().flatten().for_each(|operand| uses.add(&operand.uses));
        let value = pairs[0][0].clone();
        let collation = collation(value.kind);
        let sql = if pairs.iter().all(|[left, _]| left.sql == value.sql) {
            let choices: Vec<&str> = pairs.iter().map(|[_, choice]| choice.sql.as_str()).collect();
            format!("({}{collation} IN ({}))", value.sql, choices.join(", "))
        } else {
            let equal = pairs.iter().map(|[left, right]| {
                let collation = operators::collation(left.kind);
                format!("{}{collation} = {}", left.sql, right.sql)
            });
            format!("({})", equal.collect::<Vec<_>>().join(" OR "))
        };
        self.build("{0}", &[Expression { sql, uses, ..value }], PgType::Bool, place)
    }

    fn in_query(
        &mut self,
        value: Expression,
        query: &Query,
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let rows = self.single_column(query, scope)?;
        let name = self.new_name('r');
        let column = Expression {
            sql: format!("{name}.o0"),
            kind: rows.columns[0].kind,
            untyped: None,
            uses: rows.uses,
            place,
        };
        let [value, column] = self.comparable(value, column, place)?;
        let rows = Expression { sql: rows.sql, ..column.clone() };
        let template =
            format!("({{0}}{} IN (SELECT {{1}} FROM ({{2}}) AS {name}))", collation(value.kind));
        self.build(&template, &[value, column, rows], PgType::Bool, place)
    }

    /// Analyses `value = ANY (...)` and `value <> ALL (...)`.
    pub(super) fn quantified(
        &mut self,
        value: Expression,
        name: &str,
        all: bool,
        choices: &Choices,
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let negated = match (name, all) {
            ("=", false) => false,
            ("<>", true) => true,
            _ => {
                let word = if all { "ALL" } else { "ANY" };
                return Err(SqlError::unsupported(format!("{name} {word}")));
            }
        };
        let template = if negated { "(NOT {0})" } else { "{0}" };
        let found = match choices {
            Choices::Query(_) => self.any_equal(value, choices, scope, place)?,
            Choices::List(arrays) => match &arrays[0] {
                Node { syntax: Syntax::Array(elements), .. } if !elements.is_empty() => {
                    self.any_equal(value, &Choices::List(elements.clone()), scope, place)?
                }
                array => {
                    let array = self.expression(array, scope)?;
                    self.in_array(value, array, place)?
                }
            },
        };
        self.build(template, &[found], PgType::Bool, place)
    }

    fn in_array(
        &mut self,
        value: Expression,
        array: Expression,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let array = if array.kind == PgType::UNKNOWN {
            let element = if value.kind == PgType::UNKNOWN { PgType::Text } else { value.kind };
            let kind = facts().of(element).array.unwrap_or(PgType::TextArray);
            self.convert(array, kind, Context::Implicit)?
        } else {
            array
        };
        let Some(element) = facts().of(array.kind).element else {
            let message = "op ANY/ALL (array) requires array on right side";
            return Err(SqlError::new("42809", message));
        };
        let stand_in = Expression {
            sql: "value".to_owned(),
            kind: element,
            untyped: None,
            uses: Uses::default(),
            place,
        };
        let [value, element] = self.comparable(value, stand_in, place)?;
        let exact =
            matches!(storage(element.kind), Storage::Real | Storage::Numeric | Storage::Interval);
        if exact || storage(array.kind) != Storage::Array {
            let what = format!("a search in {}", type_label(array.kind));
            return self.refuse(what, &[value, array], PgType::Bool, place);
        }
        let template = format!(
            "CASE WHEN {{1}} IS NOT NULL THEN {{0}}{} IN (SELECT {{2}} FROM json_each({{1}})) END",
            collation(value.kind)
        );
        self.build(&template, &[value, array, element], PgType::Bool, place)
    }
}
