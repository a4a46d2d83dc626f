//! Translates PostgreSQL expressions to SQLite SQL.
//!
//! SQLite never converts a value here: the operands of each operator are coerced to one PostgreSQL
//! type first. Text compares bytewise, which is the `C` collation that `pg_database` reports.

use pgwire::api::Type;
use rusqlite::types::Value;
use sqlparser::ast::{
    self, AccessExpr, BinaryOperator, CaseWhen, CastKind, DataType, Expr, FunctionArg,
    FunctionArgExpr, FunctionArguments, InTarget, Subscript, UnaryOperator,
};

use super::from::Scope;
use super::functions;
use super::names::named_expression;
use super::select::{Translator, expect_form, is_column, list};
use super::syntax::{builtin, identifier, is_keyword, parameter_number};
use super::types::{input, integer_range, is_oid, is_string};
use crate::error::{Result, SqlError, unsupported};

const MAX_DEPTH: usize = 256;
/// Limit on the SQL of one translated expression. Function templates repeat their arguments, so the
/// SQL of nested calls grows exponentially.
const MAX_SQL_BYTES: usize = 128 << 10;

/// A translated expression. Only `Typed` has a fixed type. As in PostgreSQL, the other variants
/// take their type from the context in which they are used.
#[derive(Clone)]
pub(super) enum Operand {
    Typed(String, Type),
    Null,
    String(String),
    /// A `numeric` literal, which is only usable as `float8`.
    Decimal(String),
    /// The index of a parameter that has no type yet.
    Parameter(usize),
}

impl Operand {
    fn ty(&self) -> Option<Type> {
        match self {
            Operand::Typed(_, ty) => Some(ty.clone()),
            Operand::Decimal(_) => Some(Type::NUMERIC),
            Operand::Null | Operand::String(_) | Operand::Parameter(_) => None,
        }
    }
}

fn typed(sql: String, ty: Type) -> Result<Operand> {
    Ok(Operand::Typed(format!("({sql})"), ty))
}

fn negate(sql: String, is_negated: bool) -> Result<Operand> {
    typed(if is_negated { format!("NOT ({sql})") } else { sql }, Type::BOOL)
}

impl Translator<'_> {
    pub(super) fn expression(&mut self, expr: &Expr, scope: Scope<'_>) -> Result<Operand> {
        let too_complex = || SqlError::new("54001", "cannot plan query: it is nested too deeply");
        self.interrupt.check()?;
        self.depth += 1;
        let operand = (self.depth <= MAX_DEPTH).then(|| self.dispatch(expr, scope));
        self.depth -= 1;
        match operand.ok_or_else(too_complex)?? {
            Operand::Typed(sql, _) if sql.len() > MAX_SQL_BYTES => Err(too_complex()),
            operand => Ok(operand),
        }
    }

    pub(super) fn expect(&mut self, expr: &Expr, ty: &Type, scope: Scope<'_>) -> Result<String> {
        let operand = self.expression(expr, scope)?;
        self.coerce(operand, ty)
    }

    /// Translates an expression whose context implies no type.
    pub(super) fn value(&mut self, expr: &Expr, scope: Scope<'_>) -> Result<(String, Type)> {
        let operand = self.expression(expr, scope)?;
        let ty = operand.ty().unwrap_or(Type::TEXT);
        Ok((self.coerce(operand, &ty)?, ty))
    }

    fn dispatch(&mut self, expr: &Expr, scope: Scope<'_>) -> Result<Operand> {
        match expr {
            Expr::Nested(inner) => self.expression(inner, scope),
            Expr::Value(value) => self.literal(&value.value, ""),
            Expr::UnaryOp { op: UnaryOperator::Minus, expr: inner } => match &**inner {
                Expr::Value(value) if matches!(value.value, ast::Value::Number(..)) => {
                    self.literal(&value.value, "-")
                }
                _ => unsupported(expr),
            },
            Expr::Identifier(name) if name.to_string().eq_ignore_ascii_case("current_schema") => {
                self.call("current_schema", &[], scope)
            }
            Expr::Identifier(name) if !is_keyword(name) => scope.column(&[identifier(name)?]),
            Expr::CompoundIdentifier(path) => {
                scope.column(&path.iter().map(identifier).collect::<Result<Vec<_>>>()?)
            }
            Expr::UnaryOp { op: UnaryOperator::Not, expr } => {
                negate(self.expect(expr, &Type::BOOL, scope)?, true)
            }
            Expr::IsNull(inner) | Expr::IsNotNull(inner) => {
                let sql = format!("{} IS NULL", self.value(inner, scope)?.0);
                negate(sql, matches!(expr, Expr::IsNotNull(_)))
            }
            Expr::BinaryOp { left, op, right } => self.binary(left, op, right, scope),
            // The tested value is translated twice, so only a column is accepted. Otherwise nested
            // `BETWEEN` expressions would take exponential time.
            Expr::Between { expr, negated, low, high } if is_column(expr) => {
                let low = self.compare(expr, ">=", low, scope)?;
                negate(format!("{low} AND {}", self.compare(expr, "<=", high, scope)?), *negated)
            }
            Expr::In { expr, target: InTarget::List(items), negated, global: false } => {
                negate(self.membership(expr, items, scope)?, *negated)
            }
            Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } => match &**right {
                Expr::Array(array) if array.named => self.any(left, &array.elem, scope),
                _ => unsupported(expr),
            },
            Expr::Like { negated, any: false, expr: text, pattern, escape_char }
            | Expr::ILike { negated, any: false, expr: text, pattern, escape_char } => {
                let text = self.expect(unambiguous(text)?, &Type::TEXT, scope)?;
                let pattern = self.expect(unambiguous(pattern)?, &Type::TEXT, scope)?;
                let escape = match escape_char {
                    Some(escape) => self.expect(escape, &Type::TEXT, scope)?,
                    None => r"'\'".to_owned(),
                };
                let folds = matches!(expr, Expr::ILike { .. });
                negate(
                    format!("matches({text}, like_regex({pattern}, {escape}, {folds}))"),
                    *negated,
                )
            }
            Expr::Cast {
                kind: CastKind::Cast | CastKind::DoubleColon,
                expr,
                data_type,
                format: None,
            } => {
                let operand = self.expression(expr, scope)?;
                self.cast(operand, data_type)
            }
            Expr::TypedString(literal) if !literal.uses_odbc_syntax => {
                match self.literal(&literal.value.value, "")? {
                    operand @ Operand::String(_) => self.cast(operand, &literal.data_type),
                    _ => unsupported(expr),
                }
            }
            Expr::Collate { expr: inner, collation } => match self.value(inner, scope)? {
                (sql, ty @ (Type::TEXT | Type::NAME))
                    if matches!(builtin(collation)?.as_str(), "default" | "C") =>
                {
                    typed(sql, ty)
                }
                _ => unsupported(expr),
            },
            Expr::Case { operand, conditions, else_result, .. } => {
                self.case(operand.as_deref(), conditions, else_result.as_deref(), scope)
            }
            Expr::Function(function) => self.function(function, scope),
            Expr::CompoundFieldAccess { root, access_chain } => match &access_chain[..] {
                [AccessExpr::Subscript(Subscript::Index { index })] => {
                    let array = self.expect(root, &Type::NAME_ARRAY, scope)?;
                    let index = self.expect(index, &Type::INT4, scope)?;
                    let sql =
                        format!("SELECT value FROM json_each({array}) WHERE key + 1 = {index}");
                    typed(sql, Type::NAME)
                }
                _ => unsupported(expr),
            },
            Expr::Exists { subquery, negated } => {
                negate(format!("EXISTS ({})", self.query(subquery, Some(&scope))?.sql), *negated)
            }
            Expr::Subquery(query) => {
                // SQLite would silently take the first of several rows.
                let (sql, ty) = self.single_column(query, scope)?;
                let value = "iif(count(*) > 1, unsupported('a multi-row subquery'), max(c0))";
                typed(format!("SELECT {value} FROM ({sql})"), ty)
            }
            _ => unsupported(expr),
        }
    }

    fn literal(&mut self, value: &ast::Value, sign: &str) -> Result<Operand> {
        Ok(match value {
            ast::Value::Null => Operand::Null,
            ast::Value::Boolean(value) => Operand::Typed(self.bind((*value).into()), Type::BOOL),
            ast::Value::SingleQuotedString(text) => Operand::String(text.clone()),
            // Escapes above 127 denote bytes in PostgreSQL, but characters in sqlparser.
            ast::Value::EscapedStringLiteral(text) if text.is_ascii() => {
                Operand::String(text.clone())
            }
            ast::Value::Number(digits, false) => match format!("{sign}{digits}").parse::<i64>() {
                Ok(number) => {
                    let ty = if i32::try_from(number).is_ok() { Type::INT4 } else { Type::INT8 };
                    Operand::Typed(self.bind(number.into()), ty)
                }
                Err(_) => Operand::Decimal(format!("{sign}{digits}")),
            },
            ast::Value::Placeholder(name) => {
                let number = parameter_number(name)?;
                match self.parameters.get(number - 1) {
                    Some(Some(ty)) => Operand::Typed(format!("?{number}"), ty.clone()),
                    _ => Operand::Parameter(number - 1),
                }
            }
            _ => return unsupported(value),
        })
    }

    fn bind(&mut self, value: Value) -> String {
        self.constants.push(value);
        format!("?{}", self.parameters.len() + self.constants.len())
    }

    /// Applies a subset of PostgreSQL's implicit casts.
    fn coerce(&mut self, operand: Operand, to: &Type) -> Result<String> {
        let (sql, from) = match operand {
            Operand::Typed(sql, from) => (sql, from),
            Operand::Null => return Ok("NULL".to_owned()),
            Operand::Decimal(text) if *to != Type::FLOAT8 => {
                return unsupported(format!("the numeric value {text}"));
            }
            Operand::String(text) | Operand::Decimal(text) => {
                return Ok(self.bind(input(&text, to)?));
            }
            Operand::Parameter(index) => match self.parameters.get_mut(index) {
                Some(ty) => (format!("?{}", index + 1), ty.get_or_insert(to.clone()).clone()),
                None => return unsupported("this parameter"),
            },
        };
        match (integer_range(&from), integer_range(to)) {
            _ if from == *to || (is_oid(&from) && is_oid(to)) => Ok(sql),
            _ if is_string(&from) && *to == Type::TEXT => Ok(sql),
            _ if from.name().starts_with('_') && *to == Type::ANYARRAY => Ok(sql),
            (Some(from), Some(to)) if from.end() <= to.end() => Ok(sql),
            (Some(_), _) if *to == Type::FLOAT8 => Ok(format!("CAST({sql} AS REAL)")),
            (Some(_), _) if is_oid(to) => Ok(format!("in_range({sql}, 0, {})", u32::MAX)),
            _ => unsupported(format!("a conversion from {from} to {to}")),
        }
    }

    fn cast(&mut self, operand: Operand, data_type: &DataType) -> Result<Operand> {
        let to = cast_type(data_type)?;
        let sql = match (operand, integer_range(&to)) {
            (Operand::Typed(sql, from), Some(range)) if integer_range(&from).is_some() => {
                format!("in_range({sql}, {}, {})", range.start(), range.end())
            }
            (Operand::Typed(sql, from), _) if is_string(&from) && to == Type::VARCHAR => sql,
            (Operand::Typed(sql, Type::REGTYPE), _) if to == Type::TEXT => {
                let name = format!("(SELECT sql_name FROM pg_type WHERE oid = {sql})");
                format!("iif({sql} IS NULL, NULL, coalesce({name}, unsupported('this type')))")
            }
            (operand, _) => self.coerce(operand, &to)?,
        };
        typed(sql, to)
    }

    /// Coerces expressions to the type in which PostgreSQL compares them.
    pub(super) fn unify<'e>(
        &mut self,
        exprs: impl IntoIterator<Item = &'e Expr>,
        scope: Scope<'_>,
    ) -> Result<(Vec<String>, Type)> {
        let operands = exprs.into_iter().map(|expr| self.expression(expr, scope));
        let operands = operands.collect::<Result<Vec<_>>>()?;
        let types: Vec<Type> = operands.iter().filter_map(Operand::ty).collect();
        // The common type is the first type in `preferred` that any operand has. `coerce` rejects
        // incompatible operands.
        let preferred = [Type::FLOAT8, Type::INT8, Type::INT4, Type::INT2, Type::BOOL];
        let ty = match &types[..] {
            _ if types.iter().any(is_oid) => Type::OID,
            [ty @ (Type::NAME | Type::CHAR | Type::TIMESTAMPTZ), rest @ ..]
                if rest.iter().all(|other| other == ty) =>
            {
                ty.clone()
            }
            _ => preferred.into_iter().find(|ty| types.contains(ty)).unwrap_or(Type::TEXT),
        };
        // In `a IN (b, c)`, PostgreSQL may compare `a` with `b` in one type and `a` with `c` in
        // another. Reject the cases in which one common type could give another result.
        if let [first, _, _, ..] = &operands[..]
            && first.ty().map_or(ty != Type::TEXT, |first| ty == Type::FLOAT8 && first != ty)
        {
            return unsupported("a comparison with values of different types");
        }
        let sql = operands.into_iter().map(|operand| self.coerce(operand, &ty));
        Ok((sql.collect::<Result<_>>()?, ty))
    }

    fn compare(&mut self, left: &Expr, op: &str, right: &Expr, scope: Scope<'_>) -> Result<String> {
        let (operands, _) = self.unify([unambiguous(left)?, unambiguous(right)?], scope)?;
        Ok(operands.join(&format!(" {op} ")))
    }

    fn membership(&mut self, value: &Expr, items: &[Expr], scope: Scope<'_>) -> Result<String> {
        let (sql, _) = self.unify([unambiguous(value)?].into_iter().chain(items), scope)?;
        Ok(format!("{} IN ({})", sql[0], sql[1..].join(", ")))
    }

    /// Translates `value = ANY (ARRAY[items])`, where untyped items are text.
    fn any(&mut self, value: &Expr, items: &[Expr], scope: Scope<'_>) -> Result<Operand> {
        let value = self.expect(unambiguous(value)?, &Type::TEXT, scope)?;
        let items = items.iter().map(|item| self.expect(item, &Type::TEXT, scope));
        typed(format!("{value} IN ({})", items.collect::<Result<Vec<_>>>()?.join(", ")), Type::BOOL)
    }

    fn binary(
        &mut self,
        left: &Expr,
        op: &BinaryOperator,
        right: &Expr,
        scope: Scope<'_>,
    ) -> Result<Operand> {
        match op.to_string().as_str() {
            op @ ("AND" | "OR") => {
                let left = self.expect(left, &Type::BOOL, scope)?;
                typed(
                    format!("{left} {op} {}", self.expect(right, &Type::BOOL, scope)?),
                    Type::BOOL,
                )
            }
            op @ ("=" | "<>" | "<" | "<=" | ">" | ">=") => {
                typed(self.compare(left, op, right, scope)?, Type::BOOL)
            }
            // sqlparser and PostgreSQL disagree on the precedence of `~` relative to `||`.
            op @ ("~" | "!~" | "OPERATOR(pg_catalog.~)")
                if !matches!(right, Expr::BinaryOp { .. }) =>
            {
                let text = self.expect(left, &Type::TEXT, scope)?;
                let pattern = self.expect(right, &Type::TEXT, scope)?;
                negate(format!("matches({text}, posix_regex({pattern}))"), op == "!~")
            }
            "||" => match (self.value(left, scope)?, self.value(right, scope)?) {
                // In this engine a text array is always NULL or empty, so `coalesce` gives the same
                // result as concatenation.
                ((left, Type::TEXT_ARRAY), (right, Type::TEXT_ARRAY)) => {
                    typed(format!("coalesce({left}, {right})"), Type::TEXT_ARRAY)
                }
                ((left, a), (right, b)) if is_string(&a) && is_string(&b) => {
                    typed(format!("{left} || {right}"), Type::TEXT)
                }
                ((_, a), (_, b)) => unsupported(format!("{a} || {b}")),
            },
            _ => unsupported(format!("the operator {op}")),
        }
    }

    fn case(
        &mut self,
        operand: Option<&Expr>,
        branches: &[CaseWhen],
        default: Option<&Expr>,
        scope: Scope<'_>,
    ) -> Result<Operand> {
        let conditions = branches.iter().map(|branch| &branch.condition);
        let (subject, conditions) = match operand {
            Some(Expr::Value(_)) => return unsupported("CASE on a constant"),
            Some(operand) => {
                let (mut sql, _) = self.unify([operand].into_iter().chain(conditions), scope)?;
                (sql.remove(0), sql)
            }
            None => {
                let sql = conditions.map(|condition| self.expect(condition, &Type::BOOL, scope));
                (String::new(), sql.collect::<Result<_>>()?)
            }
        };
        let results = branches.iter().map(|branch| &branch.result).chain(default);
        let results = results.map(|result| self.expression(result, scope));
        let results = results.collect::<Result<Vec<_>>>()?;
        let ty = results.iter().find_map(Operand::ty).unwrap_or(Type::TEXT);
        if results.iter().filter_map(Operand::ty).any(|other| other != ty) {
            return unsupported("CASE with results of different types");
        }
        let mut sql = format!("CASE {subject}");
        for (index, result) in results.into_iter().enumerate() {
            let clause = conditions.get(index).map_or("ELSE".into(), |c| format!("WHEN {c} THEN"));
            sql += &format!(" {clause} {}", self.coerce(result, &ty)?);
        }
        typed(sql + " END", ty)
    }

    fn function(&mut self, function: &ast::Function, scope: Scope<'_>) -> Result<Operand> {
        let name = builtin(&function.name)?;
        match &function.args {
            FunctionArguments::None => self.call(&name, &[], scope),
            FunctionArguments::List(arguments) => {
                expect_form(function, format!("{}({})", function.name, list(&arguments.args)))?;
                self.call(&name, &positional(&arguments.args)?, scope)
            }
            FunctionArguments::Subquery(query) if name == "array" => {
                let (sql, ty) = match self.single_column(query, scope)? {
                    (sql, Type::TEXT) => (sql, Type::TEXT_ARRAY),
                    (sql, Type::NAME) => (sql, Type::NAME_ARRAY),
                    _ => return unsupported(function),
                };
                typed(format!("iif(EXISTS ({sql}), unsupported('a non-empty array'), '[]')"), ty)
            }
            FunctionArguments::Subquery(_) => unsupported(function),
        }
    }

    fn call(&mut self, name: &str, arguments: &[&Expr], scope: Scope<'_>) -> Result<Operand> {
        // `nullif` is supported only in the form that JDBC uses: a `"char"` or `text` value and a
        // literal. With other types, the result type depends on operator resolution.
        if let ("nullif", [value, other @ Expr::Value(_)]) = (name, arguments)
            && let (value, ty @ (Type::CHAR | Type::TEXT)) = self.value(value, scope)?
        {
            return typed(format!("nullif({value}, {})", self.expect(other, &ty, scope)?), ty);
        }
        let Some((types, result, template)) = functions::find(name, arguments.len()) else {
            return unsupported(format!("the function {name}"));
        };
        let mut sql = template.to_owned();
        for ((argument, ty), number) in arguments.iter().zip(&types).zip(1..) {
            sql = sql.replace(&format!("${number}"), &self.expect(argument, ty, scope)?);
        }
        typed(sql, result)
    }

    fn single_column(&mut self, query: &ast::Query, scope: Scope<'_>) -> Result<(String, Type)> {
        let rows = self.query(query, Some(&scope))?;
        match (&rows.columns[..], query.body.as_select().map(|select| &select.projection[..])) {
            ([column], Some([item])) if named_expression(item).is_ok() => {
                Ok((rows.sql, column.ty.clone()))
            }
            _ => unsupported("a subquery that does not select one expression"),
        }
    }
}

/// Requires parentheses around a predicate that is used as an operand. Without them, sqlparser
/// accepts chains such as `a < b = c` that PostgreSQL rejects or groups differently.
fn unambiguous(expr: &Expr) -> Result<&Expr> {
    match expr {
        Expr::BinaryOp { op: BinaryOperator::StringConcat, .. } => Ok(expr),
        Expr::BinaryOp { .. } | Expr::Between { .. } | Expr::Like { .. } | Expr::ILike { .. } => {
            unsupported(format!("the operand {expr}"))
        }
        _ => Ok(expr),
    }
}

pub(super) fn positional(arguments: &[FunctionArg]) -> Result<Vec<&Expr>> {
    let exprs = arguments.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Ok(expr),
        _ => unsupported(format!("the argument {argument}")),
    });
    exprs.collect()
}

pub(super) fn cast_type(data_type: &DataType) -> Result<Type> {
    let name = data_type.to_string().to_ascii_lowercase();
    Ok(match name.strip_prefix("pg_catalog.").unwrap_or(&name) {
        "bool" | "boolean" => Type::BOOL,
        "int2" | "smallint" => Type::INT2,
        "int4" | "int" | "integer" => Type::INT4,
        "int8" | "bigint" => Type::INT8,
        "float8" | "double precision" => Type::FLOAT8,
        "timestamptz" | "timestamp with time zone" => Type::TIMESTAMPTZ,
        "text" => Type::TEXT,
        "varchar" => Type::VARCHAR,
        "name" => Type::NAME,
        "oid" => Type::OID,
        "regclass" => Type::REGCLASS,
        "regproc" => Type::REGPROC,
        "regtype" => Type::REGTYPE,
        _ => return unsupported(format!("the type {name}")),
    })
}
