//! Names that columns get without `AS`.

use crate::engine::syntax::{Body, Item, Node, Query, Special, Syntax};

/// Returns the name of a column, as PostgreSQL derives it from the expression.
pub(super) fn label(node: &Node) -> String {
    found(node).0
}

/// Returns a name, and whether it is more than a way out that an inner one replaces.
fn found(node: &Node) -> (String, bool) {
    let certain = |name: &str| (name.to_owned(), true);
    let nothing = || ("?column?".to_owned(), false);
    match &node.syntax {
        Syntax::Column(names) => certain(names.last().map_or("", String::as_str)),
        Syntax::Field(_, name) => certain(name),
        Syntax::Element(value, _) | Syntax::Collate(value, _) => found(value),
        Syntax::Call(call) => certain(call.name.last().map_or("", String::as_str)),
        Syntax::Current(name) => certain(name),
        Syntax::Special(special, _) => certain(match special {
            Special::Coalesce => "coalesce",
            Special::Greatest => "greatest",
            Special::Least => "least",
            Special::NullIf => "nullif",
        }),
        Syntax::Cast(value, target) => match found(value) {
            (name, true) => (name, true),
            _ => (target.name.clone(), false),
        },
        Syntax::Case(case) => match case.otherwise.as_ref().map(found) {
            Some((name, true)) => (name, true),
            _ => ("case".to_owned(), false),
        },
        Syntax::Array(_) | Syntax::ArrayOf(_) => certain("array"),
        Syntax::Exists(_) => certain("exists"),
        Syntax::Row => certain("row"),
        Syntax::Subquery(query) => certain(&first_column(query)),
        _ => nothing(),
    }
}

fn first_column(query: &Query) -> String {
    match &query.body {
        Body::Select(select) => match select.items.first() {
            Some(Item::Value(_, Some(alias))) => alias.clone(),
            Some(Item::Value(node, None)) => label(node),
            _ => "?column?".to_owned(),
        },
        Body::Values(_) => "column1".to_owned(),
        Body::Set { left, .. } => first_column(left),
    }
}
