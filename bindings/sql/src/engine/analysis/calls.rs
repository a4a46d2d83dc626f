//! Calls of functions and aggregates.

use super::expressions::is_vector;
use super::scope::Scope;
use super::{Analyser, Expression};
use crate::engine::SqlError;
use crate::engine::aggregates;
use crate::engine::facts::{Signature, facts};
use crate::engine::functions;
use crate::engine::operators::collation;
use crate::engine::resolution::{self, Context, Mismatch};
use crate::engine::syntax::Call;
use crate::engine::types::PgType;
use crate::engine::values::{Storage, storage, type_label};

/// Returns the error for a call that fits no function, or several.
pub(super) fn no_function(name: &str, kinds: &[PgType], mismatch: Mismatch) -> SqlError {
    let labels: Vec<String> = kinds.iter().map(|kind| type_label(*kind)).collect();
    let call = format!("{name}({})", labels.join(", "));
    let (state, message) = match mismatch {
        Mismatch::None => ("42883", format!("function {call} does not exist")),
        Mismatch::Ambiguous => ("42725", format!("function {call} is not unique")),
    };
    let hint = "You might need to add explicit type casts.".to_owned();
    SqlError { hint: Some(hint), ..SqlError::new(state, message) }
}

/// Joins different texts in their order, as PostgreSQL does. SQLite knows `DISTINCT` for aggregates of
/// one argument alone.
fn join_distinct(text: &str, delimiter: &str, filter: Option<&Expression>) -> String {
    let text_kind = PgType::Text;
    let (collation, oid) = (collation(text_kind), text_kind.oid());
    let filter = filter.map_or(String::new(), |filter| format!(" AND {}", filter.sql));
    let texts = format!("collect(DISTINCT {text}{collation} ORDER BY {text}{collation})");
    format!("array_text({texts} FILTER (WHERE {text} IS NOT NULL{filter}), {oid}, {delimiter})")
}

/// Refuses the functions of the schema `tenure`, which only `tenure sql` has.
///
/// # Errors
/// `42883` with the statement to use.
pub(super) fn refuse_tenure_function(names: &[String]) -> Result<(), SqlError> {
    let [schema, name] = names else { return Ok(()) };
    if schema != "tenure" {
        return Ok(());
    }
    let hint = "Use a statement itself, such as DRAIN NODE db-1 or SHOW LOCKS LIKE 'orders/%'.";
    let error = SqlError::new("42883", format!("function tenure.{name} does not exist"));
    Err(SqlError { hint: Some(hint.to_owned()), ..error })
}

impl Analyser {
    pub(super) fn call(
        &mut self,
        call: &Call,
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let (schema, name) = match call.name.as_slice() {
            [name] => ("pg_catalog", name.as_str()),
            [schema, name] => (schema.as_str(), name.as_str()),
            _ => return Err(SqlError::unsupported("a function of another database")),
        };
        refuse_tenure_function(&call.name)?;
        let mut arguments = Vec::new();
        for argument in &call.arguments {
            arguments.push(self.expression(argument, scope)?);
        }
        if schema == "information_schema" && name == "_pg_expandarray" {
            return self.refuse(format!("the function {name}"), &arguments, PgType::RECORD, place);
        }
        if schema != "pg_catalog" {
            let message = format!("schema \"{schema}\" does not exist, or has no functions");
            return Err(SqlError::new("3F000", message));
        }
        let kinds: Vec<PgType> = arguments.iter().map(|argument| argument.kind).collect();
        let (arguments, kinds) = self.within_group(call, arguments, kinds, scope)?;
        let signature = resolution::function(name, &kinds)
            .map_err(|mismatch| no_function(name, &kinds, mismatch))?;
        if name == "count" && kinds.is_empty() && !call.star {
            let message = "count(*) must be used to call a parameterless aggregate function";
            return Err(SqlError::new("42809", message));
        }
        if call.star && name != "count" {
            return Err(no_function(name, &kinds, Mismatch::None));
        }
        let vectors = signature.arguments.iter().any(|kind| is_vector(*kind));
        let mut converted = Vec::new();
        for (argument, kind) in arguments.into_iter().zip(&signature.arguments) {
            // `any` takes every type as it is.
            let taken = if facts().of(*kind).name == "any" { argument.kind } else { *kind };
            let taken = if taken == PgType::UNKNOWN { PgType::Text } else { taken };
            converted.push(self.convert(argument, taken, Context::Implicit)?);
        }
        if signature.kind == 'w' || call.over.is_some() {
            return self.window_call(call, &signature, converted, scope, place);
        }
        if signature.kind == 'a' {
            return self.aggregate(call, &signature, &converted, scope, place);
        }
        if call.distinct || !call.order.is_empty() || call.filter.is_some() {
            let message = format!("{name} is not an aggregate function");
            return Err(SqlError::new("42809", message));
        }
        let kind = signature.result;
        let label = signature.label();
        if signature.returns_set || vectors {
            return self.refuse(format!("the function {label} here"), &converted, kind, place);
        }
        if let Some(text) = functions::sql(&label) {
            // A single value does not tell where the arguments go.
            return self.build(text, &converted, kind, place);
        }
        let element = converted.first().and_then(|array| facts().of(array.kind).element);
        let readable = converted.first().is_some_and(|array| storage(array.kind) == Storage::Array);
        match (label.as_str(), element) {
            // Lists of rights, which nobody has given here.
            ("array_to_string(anyarray,text)", Some(_)) if !readable => {
                let refused =
                    self.refuse(format!("the function {label}"), &converted, kind, place)?;
                let operands = [converted[0].clone(), refused];
                self.build("CASE WHEN {0} IS NOT NULL THEN {1} END", &operands, kind, place)
            }
            ("array_to_string(anyarray,text)", Some(element)) if readable => {
                let template = format!("array_text({{0}}, {}, {{1}})", element.oid());
                self.build(&template, &converted, kind, place)
            }
            ("array_to_string(anyarray,text,text)", Some(element)) if readable => {
                let template = format!("array_text_null({{0}}, {}, {{1}}, {{2}})", element.oid());
                self.build(&template, &converted, kind, place)
            }
            _ if name == "concat" => self.concat(&converted, place),
            _ => self.refuse(format!("the function {label}"), &converted, kind, place),
        }
    }

    /// Adds the values of `WITHIN GROUP (ORDER BY ...)` to the arguments before it.
    fn within_group(
        &mut self,
        call: &Call,
        mut arguments: Vec<Expression>,
        mut kinds: Vec<PgType>,
        scope: &Scope<'_>,
    ) -> Result<(Vec<Expression>, Vec<PgType>), SqlError> {
        for key in &call.within {
            if key.descending {
                return Err(SqlError::unsupported("WITHIN GROUP with DESC"));
            }
            let value = self.expression(&key.value, scope)?;
            kinds.push(value.kind);
            arguments.push(value);
        }
        let name = call.name.last().map_or("", String::as_str);
        if call.within.is_empty() == name.starts_with("percentile_") {
            return Err(SqlError::unsupported(format!("{name} with or without WITHIN GROUP")));
        }
        Ok((arguments, kinds))
    }

    /// Joins values of any types, as PostgreSQL prints them; null is nothing.
    fn concat(&mut self, values: &[Expression], place: usize) -> Result<Expression, SqlError> {
        let mut parts = Vec::new();
        for (index, value) in values.iter().enumerate() {
            let text = match storage(value.kind) {
                Storage::Text => format!("{{{index}}}"),
                Storage::Opaque => {
                    let what = format!("concat of {}", type_label(value.kind));
                    return self.refuse(what, values, PgType::Text, place);
                }
                _ => format!("write_text({{{index}}}, {})", value.kind.oid()),
            };
            parts.push(format!("coalesce({text}, '')"));
        }
        self.build(&format!("({})", parts.join(" || ")), values, PgType::Text, place)
    }

    fn aggregate(
        &mut self,
        call: &Call,
        signature: &Signature,
        arguments: &[Expression],
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let name = signature.name;
        let kind = signature.result;
        let mut order = Vec::new();
        let mut operands = arguments.to_vec();
        for key in &call.order {
            let value = self.expression(&key.value, scope)?;
            let value_kind = if value.kind == PgType::UNKNOWN { PgType::Text } else { value.kind };
            let value = self.convert(value, value_kind, Context::Implicit)?;
            order.push(self.sort_term(&value.sql, value_kind, key)?);
            operands.push(value);
        }
        let filter = match &call.filter {
            Some(filter) => {
                let filter = self.expression(filter, scope)?;
                Some(self.condition(filter, "FILTER")?)
            }
            None => None,
        };
        operands.extend(filter.clone());
        let mut value = match aggregates::sql(signature) {
            Some(template) => self.build(&template, arguments, kind, place)?,
            None => {
                let what = format!("the aggregate {}", signature.label());
                let refused = self.refuse(what, arguments, kind, place)?;
                self.build("single({0})", &[refused], kind, place)?
            }
        };
        for operand in &operands {
            if operand.uses.aggregate || operand.uses.window {
                let message = "aggregate function calls cannot be nested";
                return Err(SqlError::new("42803", message).at(operand.place));
            }
            value.uses.add(&operand.uses);
        }
        // Such an aggregate would belong to the query around this one.
        if value.uses.levels != 0 && value.uses.levels & (1 << scope.level) == 0 {
            return Err(SqlError::unsupported("an aggregate of columns of an outer query alone"));
        }
        // The smallest of several values is that of the different ones.
        let distinct =
            call.distinct && !matches!(name, "min" | "max" | "bool_and" | "bool_or" | "every");
        if let (true, "string_agg", [text, delimiter]) = (distinct, name, arguments)
            && order.is_empty()
            && self.constant_value(&delimiter.sql).is_some()
        {
            value.sql = join_distinct(&text.sql, &delimiter.sql, filter.as_ref());
            value.uses.loose.retain(|(level, _)| *level != scope.level);
            value.uses.aggregate = true;
            return Ok(value);
        }
        if distinct {
            let ([argument], true) = (arguments, order.is_empty()) else {
                return Err(SqlError::unsupported(format!(
                    "{name} with DISTINCT and more arguments"
                )));
            };
            self.check_distinct(argument.kind, argument.place)?;
            // PostgreSQL sorts the values to find equal ones, and hands them on in that order.
            let ordered = name != "count";
            let collated = format!("{}{}", argument.sql, collation(argument.kind));
            let order =
                if ordered { format!(" ORDER BY {collated} NULLS LAST") } else { String::new() };
            value.sql = value.sql.replacen('(', "(DISTINCT ", 1);
            value.sql.truncate(value.sql.len() - 1 - argument.sql.len());
            value.sql.push_str(&format!("{collated}{order})"));
        } else if !order.is_empty() && !arguments.is_empty() {
            value.sql.pop();
            value.sql.push_str(&format!(" ORDER BY {})", order.join(", ")));
        }
        if let Some(filter) = filter {
            value.sql.push_str(&format!(" FILTER (WHERE {})", filter.sql));
        }
        value.uses.loose.retain(|(level, _)| *level != scope.level);
        value.uses.aggregate = true;
        Ok(value)
    }
}
