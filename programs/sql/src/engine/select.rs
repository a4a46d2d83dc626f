//! Translates PostgreSQL's `SELECT` to SQLite SQL.
//!
//! A cluster table must be the only relation in its query. Joins and subqueries exist for the
//! `pg_catalog` queries of psql and the drivers.
//!
//! The most complex of those queries ask about indexes, constraints, policies and other objects
//! that this server never has. The catalogs of such objects are empty, so a `SELECT` that
//! inner-joins such a catalog returns no rows. The expressions of that `SELECT` are never evaluated
//! and need not be supported: see [`Translator::empty_select`].

use std::fmt::Display;
use std::ops::ControlFlow;

use pgwire::api::Type;
use rusqlite::types::Value;
use sqlparser::ast::{
    self, BinaryOperator, Expr, GroupByExpr, JoinConstraint, JoinOperator, LimitClause, OrderBy,
    OrderByExpr, OrderByKind, OrderBySort, Query, Select, SelectItem,
    SelectItemQualifiedWildcardKind, SetExpr, Visit, Visitor, WindowType,
};

use super::from::{Field, Scope};
use super::names::{implied_name, named_expression};
use super::syntax::{self, identifier, is_keyword, path};
use super::{Column, Context, Interrupt, Plan, Scan, catalog};
use crate::error::{Result, SqlError, UNSUPPORTED, unsupported};

/// PostgreSQL's limit on the number of result columns.
const MAX_COLUMNS: usize = 1_664;

impl Plan {
    /// Parses and translates a query. `declared` has the client's parameter type OIDs; types that
    /// are zero or missing are inferred.
    pub fn new(
        text: &str,
        declared: &[u32],
        context: &Context,
        interrupt: &Interrupt,
    ) -> Result<Plan> {
        let (query, count) = syntax::parse(text, interrupt)?;
        let parameters = declared.iter().map(|oid| match Type::from_oid(*oid) {
            None if *oid != 0 => unsupported(format!("the parameter type with OID {oid}")),
            ty => Ok(ty.filter(|ty| *ty != Type::UNKNOWN)),
        });
        let mut parameters = parameters.collect::<Result<Vec<_>>>()?;
        parameters.resize(count.max(declared.len()), None);
        let (constants, scan) = (Vec::new(), None);
        let mut translator =
            Translator { context, interrupt, parameters, constants, scan, sources: 0, depth: 0 };
        let Rows { sql, columns, .. } = translator.query(&query, None)?;
        let Translator { parameters, constants, scan, .. } = translator;
        let parameters: Vec<_> =
            parameters.into_iter().map(|ty| ty.unwrap_or(Type::TEXT)).collect();
        let size =
            text.len() + sql.len() + 64 * (columns.len() + parameters.len() + constants.len());
        Ok(Plan { columns, parameters, size, sql, constants, scan })
    }
}

pub(super) struct Translator<'a> {
    pub context: &'a Context,
    pub interrupt: &'a Interrupt,
    pub parameters: Vec<Option<Type>>,
    pub constants: Vec<Value>,
    pub scan: Option<Scan>,
    /// Number of `FROM` items so far, from which their SQLite aliases are generated.
    pub sources: usize,
    pub depth: usize,
}

/// A translated `SELECT`. Its SQLite columns are named `c0`, `c1` and so on.
pub(super) struct Rows {
    pub sql: String,
    pub columns: Vec<Column>,
    pub is_empty: bool,
}

/// Checks that a syntax node has no unsupported clause. The caller builds the SQL text `form` from
/// only the clauses that the caller translates. If the node has any other clause, it does not print
/// as `form` and is rejected. That includes clauses that later versions of sqlparser add.
pub(super) fn expect_form(node: &impl Display, form: String) -> Result<()> {
    if node.to_string() == form { Ok(()) } else { unsupported(node) }
}

pub(super) fn list(items: &[impl Display]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn clause(keyword: &str, items: &[impl Display]) -> String {
    if items.is_empty() { String::new() } else { format!(" {keyword} {}", list(items)) }
}

impl Translator<'_> {
    pub(super) fn query(&mut self, query: &Query, outer: Option<&Scope<'_>>) -> Result<Rows> {
        if self.scan.is_some() {
            return unsupported("a subquery in a query on a cluster table");
        }
        let order = match &query.order_by {
            Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) => &keys[..],
            _ => &[],
        };
        let (limit, offset) = match &query.limit_clause {
            Some(LimitClause::LimitOffset { limit, offset, .. }) => (limit, offset),
            _ => (&None, &None),
        };
        let mut form = format!("{}{}", query.body, clause("ORDER BY", order));
        form += &clause("LIMIT", limit.as_slice());
        form.extend(offset.iter().map(|offset| format!(" {offset}")));
        expect_form(query, form)?;

        let mut rows = self.body(&query.body, order, outer)?;
        let limit = self.row_count(limit.as_ref(), outer)?;
        let offset = self.row_count(offset.as_ref().map(|offset| &offset.value), outer)?;
        rows.sql += &format!(" LIMIT coalesce({limit}, -1) OFFSET coalesce({offset}, 0)");
        if let (Some(scan), SetExpr::Select(select), []) = (&mut self.scan, &*query.body, order)
            && select.selection.is_none()
            && !select.projection.iter().any(is_count)
        {
            scan.limit = Some(format!("{limit} + coalesce({offset}, 0)"));
        }
        Ok(rows)
    }

    fn row_count(&mut self, count: Option<&Expr>, outer: Option<&Scope<'_>>) -> Result<String> {
        let Some(count) = count else { return Ok("NULL".to_owned()) };
        let count = self.expect(count, &Type::INT8, outer.copied().unwrap_or_default())?;
        Ok(format!("in_range({count}, 0, {})", i64::MAX))
    }

    fn body(
        &mut self,
        body: &SetExpr,
        order: &[OrderByExpr],
        outer: Option<&Scope<'_>>,
    ) -> Result<Rows> {
        match body {
            SetExpr::Select(select) => self.select(select, order, outer),
            SetExpr::SetOperation { left, op, right, .. } => {
                let (left, right) = (self.body(left, &[], outer)?, self.body(right, &[], outer)?);
                let types = |rows: &Rows| Vec::from_iter(rows.columns.iter().map(|c| c.ty.oid()));
                let is_empty = left.is_empty && right.is_empty;
                if is_empty && types(&left) == types(&right) { Ok(left) } else { unsupported(op) }
            }
            _ => unsupported(body),
        }
    }

    fn select(
        &mut self,
        select: &Select,
        order: &[OrderByExpr],
        outer: Option<&Scope<'_>>,
    ) -> Result<Rows> {
        let Select { projection, from, selection, group_by, .. } = select;
        let GroupByExpr::Expressions(groups, _) = group_by else { return unsupported(group_by) };
        let clauses = [
            clause("FROM", from),
            clause("WHERE", selection.as_slice()),
            clause("GROUP BY", groups),
        ];
        expect_form(select, format!("SELECT {}{}", list(projection), clauses.concat()))?;

        let (mut sources, mut joins) = (Vec::new(), Vec::new());
        for item in from {
            let first = sources.len();
            sources.push(self.source(&item.relation, outer, first == 0)?);
            joins.push(("JOIN", &JoinConstraint::None, first));
            for join in &item.joins {
                use JoinOperator::{CrossJoin, Inner, Join, Left, LeftOuter};
                joins.push(match &join.join_operator {
                    CrossJoin(on @ JoinConstraint::None) => ("JOIN", on, first),
                    Join(on) | Inner(on) if *on != JoinConstraint::None => ("JOIN", on, first),
                    Left(on) | LeftOuter(on) if *on != JoinConstraint::None => {
                        ("LEFT JOIN", on, first)
                    }
                    _ => return unsupported(join),
                });
                sources.push(self.source(&join.relation, outer, false)?);
            }
        }
        let scope = Scope { sources: &sources, outer };
        // `USING` and `NATURAL` merge columns, which changes what `*` expands to.
        let merges = joins
            .iter()
            .any(|(_, on, _)| matches!(on, JoinConstraint::Using(_) | JoinConstraint::Natural));
        if merges && projection.iter().any(|item| matches!(item, SelectItem::Wildcard(_))) {
            return unsupported("* with USING or NATURAL");
        }
        let mut inner = sources.iter().zip(&joins).filter(|(_, join)| join.0 == "JOIN");
        if inner.any(|(source, _)| source.is_empty)
            && !aggregates_all_rows(select, groups, order, scope)
        {
            return self.empty_select(select, scope);
        }
        if !groups.is_empty() {
            return unsupported("GROUP BY");
        }

        let mut fields = Vec::new();
        for item in projection {
            self.project(item, scope, &mut fields)?;
        }
        if projection.iter().any(is_count) && !(projection.iter().all(is_count) && order.is_empty())
        {
            return unsupported("count(*) together with other columns or ORDER BY");
        }
        let mut sql = select_list(&fields);
        for (index, (source, (join, on, first))) in sources.iter().zip(joins).enumerate() {
            sql += &format!(" {} {}", if index == 0 { "FROM" } else { join }, source.sql);
            sql += &self.join_condition(on, Scope { sources: &sources[first..=index], outer })?;
        }
        if let Some(condition) = selection {
            sql += &format!(" WHERE {}", self.expect(condition, &Type::BOOL, scope)?);
            self.push_down(condition);
        }
        sql += &self.order_by(order, &fields, scope)?;
        Ok(Rows {
            sql,
            columns: fields.into_iter().map(|field| field.0).collect(),
            is_empty: false,
        })
    }

    /// Translates a `SELECT` that cannot have rows. Its expressions serve only to determine the
    /// types of columns and parameters. If an expression is unsupported, the type defaults to text.
    fn empty_select(&mut self, select: &Select, scope: Scope<'_>) -> Result<Rows> {
        let mut fields = Vec::new();
        for item in &select.projection {
            match self.project(item, scope, &mut fields) {
                Err(error) if error.code == UNSUPPORTED => {
                    let name = named_expression(item)?.1;
                    fields.push((Column { name, ty: Type::TEXT }, String::new()));
                }
                result => result?,
            }
        }
        if let Some(condition) = &select.selection
            && let Err(error) = self.expect(condition, &Type::BOOL, scope)
            && error.code != UNSUPPORTED
        {
            return Err(error);
        }
        fields.iter_mut().for_each(|(_, sql)| *sql = "NULL".to_owned());
        let sql = select_list(&fields) + " WHERE 0";
        Ok(Rows { sql, columns: fields.into_iter().map(|field| field.0).collect(), is_empty: true })
    }

    fn project(&mut self, item: &SelectItem, scope: Scope<'_>, out: &mut Vec<Field>) -> Result<()> {
        let wildcard = match item {
            SelectItem::Wildcard(_) => Some((Vec::new(), "*".to_owned())),
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
                Some((path(name)?, format!("{name}.*")))
            }
            _ => None,
        };
        if let Some((qualifier, form)) = wildcard.filter(|(qualifier, _)| qualifier.len() <= 2) {
            expect_form(item, form)?;
            if scope.fields(&qualifier).next().is_none() {
                return Err(SqlError::new("42P01", format!("cannot expand {item}: no such table")));
            }
            out.extend(scope.fields(&qualifier).cloned());
        } else {
            let (expr, name) = named_expression(item)?;
            let (sql, ty) = match expr {
                _ if is_count(item) => ("count(*)".to_owned(), Type::INT8),
                Expr::Function(call @ ast::Function { over: Some(window), .. }) => {
                    (self.row_number(call, window, scope)?, Type::INT8)
                }
                _ => self.value(expr, scope)?,
            };
            out.push((Column { name, ty }, sql));
        }
        if out.len() > MAX_COLUMNS {
            let message = format!("cannot plan query: it has more than {MAX_COLUMNS} columns");
            return Err(SqlError::new("54011", message));
        }
        Ok(())
    }

    /// Translates `row_number()`, the only supported window function. JDBC uses it to number
    /// columns.
    fn row_number(
        &mut self,
        call: &ast::Function,
        window: &WindowType,
        scope: Scope<'_>,
    ) -> Result<String> {
        let (WindowType::WindowSpec(window), None) = (window, &self.scan) else {
            return unsupported(call);
        };
        let (partition, order) = (list(&window.partition_by), list(&window.order_by));
        expect_form(
            call,
            format!("row_number() OVER (PARTITION BY {partition} ORDER BY {order})"),
        )?;
        let keys = window.partition_by.iter().map(|key| Ok(self.value(key, scope)?.0));
        let partition = list(&keys.collect::<Result<Vec<_>>>()?);
        let order = self.order_by(&window.order_by, &[], scope)?;
        Ok(format!("row_number() OVER (PARTITION BY {partition}{order})"))
    }

    fn order_by(
        &mut self,
        keys: &[OrderByExpr],
        fields: &[Field],
        scope: Scope<'_>,
    ) -> Result<String> {
        let mut terms = Vec::new();
        for key in keys {
            let is_descending = match (&key.options.sort, &key.with_fill) {
                (None | Some(OrderBySort::Asc), None) => false,
                (Some(OrderBySort::Desc), None) => true,
                _ => return unsupported(key),
            };
            let (sql, ty) = match output_column(&key.expr, fields)? {
                Some(index) => ((index + 1).to_string(), fields[index].0.ty.clone()),
                None => self.value(&key.expr, scope)?,
            };
            if ty.name().starts_with('_') || matches!(ty, Type::VOID | Type::XID) {
                return unsupported(format!("ORDER BY on type {ty}"));
            }
            // By default NULL sorts as the largest value in PostgreSQL, and the smallest in SQLite.
            let nulls =
                if key.options.nulls_first.unwrap_or(is_descending) { "FIRST" } else { "LAST" };
            terms.push(format!(
                "{sql} {} NULLS {nulls}",
                if is_descending { "DESC" } else { "ASC" }
            ));
        }
        Ok(clause("ORDER BY", &terms))
    }

    /// Finds a conjunct such as `key LIKE 'orders/%'` by which the cluster can narrow the scan.
    fn push_down(&mut self, condition: &Expr) {
        let (column, pattern) = match condition {
            Expr::Nested(inner) => return self.push_down(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                self.push_down(right);
                return self.push_down(left);
            }
            Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => (left, right),
            Expr::Like { negated: false, expr, pattern, escape_char: None, .. } => (expr, pattern),
            _ => return,
        };
        let Some(name) = self.scan.as_ref().map(|scan| scan.table.name_column()) else { return };
        // The pattern must be constant. Translating it in an empty scope fails if it refers to a
        // column.
        if is_column(column)
            && implied_name(column).is_some_and(|column| column == name)
            && let Ok(pattern) = self.expect(pattern, &Type::TEXT, Scope::default())
            && let Some(scan) = &mut self.scan
        {
            scan.pattern = Some(pattern);
        }
    }
}

fn select_list(fields: &[Field]) -> String {
    let items = fields.iter().enumerate().map(|(index, (_, sql))| format!("{sql} AS c{index}"));
    format!("SELECT {}", list(&items.collect::<Vec<_>>()))
}

pub(super) fn is_column(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
}

fn is_count(item: &SelectItem) -> bool {
    named_expression(item).is_ok_and(|(expr, _)| expr.to_string().eq_ignore_ascii_case("count(*)"))
}

/// Resolves an `ORDER BY` key that is the position or name of an output column.
fn output_column(key: &Expr, fields: &[Field]) -> Result<Option<usize>> {
    match key {
        Expr::Nested(inner) => output_column(inner, fields),
        Expr::Identifier(name) if !is_keyword(name) => {
            let name = identifier(name)?;
            let named = || fields.iter().enumerate().filter(|(_, field)| field.0.name == name);
            match named().next() {
                Some((_, first)) if named().any(|(_, other)| other.1 != first.1) => {
                    unsupported(format!("the ambiguous name {name}"))
                }
                first => Ok(first.map(|(index, _)| index)),
            }
        }
        Expr::Value(_) | Expr::UnaryOp { op: ast::UnaryOperator::Minus, .. } => {
            match key.to_string().parse::<usize>() {
                Ok(position) if (1..=fields.len()).contains(&position) => Ok(Some(position - 1)),
                _ => unsupported(format!("ORDER BY {key}")),
            }
        }
        _ => Ok(None),
    }
}

/// Returns whether a `SELECT` may aggregate its whole input. Such a `SELECT` yields one row even if
/// the input is empty.
fn aggregates_all_rows(
    select: &Select,
    groups: &[Expr],
    order: &[OrderByExpr],
    scope: Scope<'_>,
) -> bool {
    if !groups.is_empty() {
        // A `GROUP BY` item other than a column may be an empty grouping set, which aggregates the
        // whole input.
        return !groups.iter().all(is_column);
    }
    let has_attname = !scope.column(&["attname".to_owned()]).is_err_and(|e| e.code == "42703");
    let mut finder = AggregateFinder { subqueries: 0, has_attname };
    select.projection.visit(&mut finder).is_break()
        || order.iter().any(|key| key.visit(&mut finder).is_break())
}

/// Searches for a call of an aggregate function. A call in a subquery counts too, because
/// PostgreSQL assigns the call to the outer query if its arguments use only outer columns. The
/// exception is `string_agg(attname, ', ')`, which psql uses in a subquery of its query for
/// publications.
struct AggregateFinder {
    subqueries: usize,
    /// Whether `attname` could be a column of the outer query. If so, the exception does not apply.
    has_attname: bool,
}

impl Visitor for AggregateFinder {
    type Break = ();

    fn pre_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.subqueries += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.subqueries -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        let is_aggregate = matches!(expr, Expr::Function(_))
            && implied_name(expr).is_some_and(|name| catalog::is_listed("aggregates", &name));
        let may_be_outer = self.subqueries == 0 || self.has_attname;
        if is_aggregate && (may_be_outer || expr.to_string() != "string_agg(attname, ', ')") {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}
