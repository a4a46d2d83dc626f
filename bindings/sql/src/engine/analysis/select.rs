//! `SELECT`: its items, `WHERE`, `GROUP BY`, `HAVING`, `DISTINCT` and `ORDER BY`.

use super::queries::{RowColumn, Rows, check_constant};
use super::scope::Scope;
use super::{Analyser, Expression, Uses};
use crate::engine::SqlError;
use crate::engine::operators::collation;
use crate::engine::plan::Datum;
use crate::engine::syntax::{Item, Node, Query, Select, Source, Syntax};
use crate::engine::types::PgType;

/// Item of a select list.
struct Output {
    name: String,
    value: Expression,
}

/// Term of `ORDER BY`: its text for SQLite, and the position of the item that it is.
pub(super) struct Term {
    pub value: Expression,
    position: Option<usize>,
}

fn error(state: &'static str, message: impl Into<String>, place: usize) -> SqlError {
    SqlError::new(state, message).at(place)
}

impl Analyser {
    /// Analyses a `SELECT` with the `ORDER BY` of its query.
    pub(super) fn select(
        &mut self,
        select: &Select,
        query: &Query,
        outer: Option<&Scope<'_>>,
    ) -> Result<Rows, SqlError> {
        let distinct = select.distinct && select.distinct_on.is_empty();
        let mut scope = Scope::inside(outer);
        scope.windows = &select.windows;
        let mut from = Vec::new();
        for source in &select.from {
            let joined = self.source(source, &scope)?;
            scope.add(&joined, place_of(source))?;
            // A comma binds less tightly than a join, which matters for rows without a left side.
            let apart = joined.outer && !from.is_empty();
            from.push(if apart { format!("({})", joined.sql) } else { joined.sql });
        }
        let mut uses = Uses::default();
        let filter = self.clause(select.filter.as_ref(), "WHERE", &scope)?;
        for group in &select.groups {
            let node = group_item(group, select, &scope)?;
            let value = self.expression(node, &scope)?;
            if value.uses.aggregate || value.uses.window {
                let message = "aggregate functions are not allowed in GROUP BY";
                return Err(error("42803", message, group.place));
            }
            let value = if value.kind == PgType::UNKNOWN { continue } else { value };
            self.check_distinct(value.kind, value.place)?;
            uses.add(&value.uses);
            scope.groups.push(value.sql);
            scope.group_kinds.push(value.kind);
        }
        let outputs = self.outputs(&select.items, &scope)?;
        let having = match &select.having {
            Some(having) => {
                let having = self.expression(having, &scope)?;
                Some(self.condition(having, "HAVING")?)
            }
            None => None,
        };
        let columns: Vec<RowColumn> = outputs
            .iter()
            .map(|output| RowColumn {
                name: output.name.clone(),
                kind: output.value.kind,
                untyped: output.value.untyped.clone(),
            })
            .collect();
        let mut keys = Vec::new();
        for key in &select.distinct_on {
            keys.push(self.term(key, &outputs, &columns, false, &scope)?);
        }
        let mut terms = Vec::new();
        for key in &query.order {
            terms.push(self.term(&key.value, &outputs, &columns, distinct, &scope)?);
        }

        let values = || {
            let outputs = outputs.iter().map(|output| &output.value);
            outputs.chain(&having).chain(terms.iter().chain(&keys).map(|term| &term.value))
        };
        let aggregated = !select.groups.is_empty()
            || having.is_some()
            || values().any(|value| value.uses.aggregate);
        if let Some(having) = having.as_ref().filter(|_| select.groups.is_empty())
            && !values().any(|value| value.uses.aggregate)
        {
            return Err(SqlError::unsupported("HAVING without an aggregate").at(having.place));
        }
        for value in values() {
            let loose = value.uses.loose.iter().find(|(level, _)| *level == scope.level);
            if let Some((_, name)) = loose.filter(|_| aggregated) {
                let message = format!(
                    "column \"{name}\" must appear in the GROUP BY clause or be used in an aggregate function"
                );
                return Err(error("42803", message, value.place));
            }
            uses.add(&value.uses);
        }
        filter.iter().for_each(|filter| uses.add(&filter.uses));

        let mut clauses = String::new();
        if !from.is_empty() {
            clauses.push_str(&format!(" FROM {}", from.join(", ")));
        }
        if let Some(filter) = &filter {
            clauses.push_str(&format!(" WHERE {}", filter.sql));
        }
        if !scope.groups.is_empty() {
            let groups = scope.groups.iter().zip(&scope.group_kinds);
            let groups: Vec<String> =
                groups.map(|(sql, kind)| format!("{sql}{}", collation(*kind))).collect();
            clauses.push_str(&format!(" GROUP BY {}", groups.join(", ")));
        } else if !select.groups.is_empty() {
            // Only constants: one group, if there are rows.
            clauses.push_str(&format!(" GROUP BY {}", self.constant(Datum::Null)));
        }
        if let Some(having) = &having {
            clauses.push_str(&format!(" HAVING {}", having.sql));
        }
        let items: Vec<String> = outputs
            .iter()
            .enumerate()
            .map(|(index, output)| {
                let collation = if distinct { collation(output.value.kind) } else { "" };
                format!("{}{collation} AS o{index}", output.value.sql)
            })
            .collect();
        let mut order = Vec::new();
        for (key, term) in query.order.iter().zip(&terms) {
            let position = term.position.map(|position| (position + 1).to_string());
            let sql = position.unwrap_or_else(|| term.value.sql.clone());
            let kind =
                if term.value.kind == PgType::UNKNOWN { PgType::Text } else { term.value.kind };
            order.push(self.sort_term(&sql, kind, key)?);
        }
        let order = if order.is_empty() {
            String::new()
        } else {
            format!(" ORDER BY {}", order.join(", "))
        };
        if distinct {
            for output in &outputs {
                self.check_distinct(output.value.kind, output.value.place)?;
            }
        }
        let sql = if select.distinct_on.is_empty() {
            let distinct = if distinct { "DISTINCT " } else { "" };
            format!("SELECT {distinct}{}{clauses}{order}", items.join(", "))
        } else {
            self.first_of_each(&keys, &query.order, &terms, &items, &clauses)?
        };
        if !aggregated && !select.distinct && !uses.window {
            self.note_hints(select, query, &scope);
        }
        Ok(Rows {
            sql,
            columns,
            uses: uses.outside(scope.level),
            single: (aggregated && select.groups.is_empty()) || select.from.is_empty(),
        })
    }

    fn clause(
        &mut self,
        condition: Option<&Node>,
        clause: &str,
        scope: &Scope<'_>,
    ) -> Result<Option<Expression>, SqlError> {
        let Some(condition) = condition else { return Ok(None) };
        let condition = self.expression(condition, scope)?;
        if condition.uses.aggregate {
            let message = format!("aggregate functions are not allowed in {clause}");
            return Err(error("42803", message, condition.place));
        }
        if condition.uses.window {
            let message = format!("window functions are not allowed in {clause}");
            return Err(error("42P20", message, condition.place));
        }
        self.condition(condition, clause).map(Some)
    }

    fn outputs(&mut self, items: &[Item], scope: &Scope<'_>) -> Result<Vec<Output>, SqlError> {
        let mut outputs = Vec::new();
        for item in items {
            match item {
                Item::Value(node, alias) => outputs.push(Output {
                    name: Analyser::output_name(node, alias.as_ref()),
                    value: self.expression(node, scope)?,
                }),
                Item::All(qualifier, place) => {
                    let (level, columns) = if qualifier.is_empty() {
                        if scope.tables.is_empty() {
                            let message = "SELECT * with no tables specified is not valid";
                            return Err(error("42601", message, *place));
                        }
                        (scope.level, &scope.columns)
                    } else {
                        let (level, table) = scope.table(qualifier).ok_or_else(|| {
                            let table = qualifier.last().map_or("", String::as_str);
                            error(
                                "42P01",
                                format!("missing FROM-clause entry for table \"{table}\""),
                                *place,
                            )
                        })?;
                        (level, &table.columns)
                    };
                    for column in columns {
                        let names = std::slice::from_ref(&column.name);
                        let mut value = self.read(column, level, names, *place);
                        scope.recognise_groups(&mut value);
                        outputs.push(Output { name: column.name.clone(), value });
                    }
                }
            }
        }
        if outputs.is_empty() {
            return Err(SqlError::unsupported("a SELECT without columns"));
        }
        Ok(outputs)
    }

    fn term(
        &mut self,
        node: &Node,
        outputs: &[Output],
        columns: &[RowColumn],
        distinct: bool,
        scope: &Scope<'_>,
    ) -> Result<Term, SqlError> {
        // Two columns of one name are fine if they are the same.
        if let Syntax::Column(names) = &node.syntax {
            let mut named =
                outputs.iter().enumerate().filter(|(_, output)| names[..] == [output.name.clone()]);
            if let Some((position, first)) = named.next()
                && named.all(|(_, output)| output.value.sql == first.value.sql)
            {
                return Ok(Term { value: first.value.clone(), position: Some(position) });
            }
        }
        let position = self.output_position(node, columns)?;
        if let Some(position) = position {
            return Ok(Term { value: outputs[position].value.clone(), position: Some(position) });
        }
        let value = self.expression(node, scope)?;
        let position = outputs.iter().position(|output| output.value.sql == value.sql);
        if distinct && position.is_none() {
            let message = "for SELECT DISTINCT, ORDER BY expressions must appear in select list";
            return Err(error("42P10", message, node.place));
        }
        Ok(Term { value, position })
    }

    /// Notes which rows of a table are enough, so that the cluster sends no others.
    fn note_hints(&mut self, select: &Select, query: &Query, scope: &Scope<'_>) {
        let [Source::Table { .. }] = select.from.as_slice() else { return };
        let Some((number, _)) = scope.columns.first().and_then(|column| column.read) else {
            return;
        };
        let Some(table) = self.tables[number].relation.table else { return };
        if let Some(filter) = &select.filter {
            let mut conditions = vec![filter];
            while let Some(condition) = conditions.pop() {
                match &condition.syntax {
                    Syntax::And(left, right) => conditions.extend([&**left, &**right]),
                    Syntax::Operation(name, Some(column), value) => {
                        let (Syntax::Column(names), Syntax::Text(text)) =
                            (&column.syntax, &value.syntax)
                        else {
                            continue;
                        };
                        let plain =
                            text.strip_suffix('%').filter(|text| !text.contains(['%', '_', '\\']));
                        let prefix = match name.as_str() {
                            // Names that are no UTF-8 are shown as `\x00ff`.
                            "=" => Some(text.as_str()).filter(|text| !text.contains('\\')),
                            "~~" => plain,
                            _ => None,
                        };
                        // The column may be one of a query around this one.
                        let column = scope.find(names).ok().and_then(|(_, column)| column.read);
                        let is_name = column.is_some_and(|(read, index)| {
                            let relation = self.tables[number].relation;
                            read == number && relation.columns[index].name == table.name_column()
                        });
                        if let Some(prefix) = prefix.filter(|_| is_name) {
                            self.tables[number].filter.prefix = prefix.as_bytes().to_vec();
                        }
                    }
                    _ => {}
                }
            }
        } else if query.order.is_empty() {
            let number_of = |node: &Option<Node>| match node.as_ref().map(|node| &node.syntax) {
                Some(Syntax::Number(number)) => number.parse::<usize>().ok(),
                Some(_) => None,
                None => Some(0),
            };
            if let (Some(_), Some(limit), Some(offset)) =
                (&query.limit, number_of(&query.limit), number_of(&query.offset))
            {
                self.tables[number].filter.limit = limit.checked_add(offset);
            }
        }
    }
}

fn place_of(source: &Source) -> usize {
    match source {
        Source::Table { place, .. }
        | Source::Function { place, .. }
        | Source::Join { place, .. } => *place,
        Source::Query { .. } => 0,
    }
}

/// Returns the expression that an item of `GROUP BY` means: a column, or an item of the select list
/// by its number or name.
fn group_item<'s>(
    node: &'s Node,
    select: &'s Select,
    scope: &Scope<'_>,
) -> Result<&'s Node, SqlError> {
    check_constant(node, "GROUP BY")?;
    match &node.syntax {
        Syntax::Number(number) => {
            if select.items.iter().any(|item| matches!(item, Item::All(..))) {
                return Err(SqlError::unsupported("GROUP BY a position beside *").at(node.place));
            }
            let index = number.parse::<usize>().ok().and_then(|number| number.checked_sub(1));
            match index.and_then(|index| select.items.get(index)) {
                Some(Item::Value(value, _)) => Ok(value),
                _ => {
                    let message = format!("GROUP BY position {number} is not in select list");
                    Err(error("42P10", message, node.place))
                }
            }
        }
        Syntax::Column(names) if names.len() == 1 => {
            if scope.columns.iter().any(|column| column.name == names[0]) {
                return Ok(node);
            }
            let mut named = select.items.iter().filter_map(|item| match item {
                Item::Value(value, alias)
                    if Analyser::output_name(value, alias.as_ref()) == names[0] =>
                {
                    Some(value)
                }
                _ => None,
            });
            let first = named.next();
            if named.next().is_some() {
                let message = format!("GROUP BY \"{}\" is ambiguous", names[0]);
                return Err(error("42702", message, node.place));
            }
            Ok(first.unwrap_or(node))
        }
        _ => Ok(node),
    }
}
