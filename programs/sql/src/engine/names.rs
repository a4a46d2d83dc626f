//! Names the columns of a result.

use sqlparser::ast::{self, Expr, SelectItem};

use super::expression::cast_type;
use super::syntax::{identifier, path};
use crate::error::{Result, unsupported};

pub(super) fn named_expression(item: &SelectItem) -> Result<(&Expr, String)> {
    match item {
        SelectItem::ExprWithAlias { expr, alias } => Ok((expr, identifier(alias)?)),
        SelectItem::UnnamedExpr(expr) => {
            Ok((expr, implied_name(expr).unwrap_or_else(|| fallback_name(expr))))
        }
        _ => unsupported(item),
    }
}

/// Returns the column name that an expression without an alias implies, if any. This function and
/// [`fallback_name`] together follow PostgreSQL's `FigureColname`.
pub(super) fn implied_name(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Identifier(name) => identifier(name).ok(),
        Expr::CompoundIdentifier(path) => identifier(path.last()?).ok(),
        Expr::Function(function) => path(&function.name).ok()?.pop(),
        Expr::Nested(inner)
        | Expr::Cast { expr: inner, .. }
        | Expr::Collate { expr: inner, .. }
        | Expr::CompoundFieldAccess { root: inner, .. }
        | Expr::Case { else_result: Some(inner), .. } => implied_name(inner),
        Expr::Exists { negated: false, .. } => Some("exists".to_owned()),
        Expr::Subquery(query) => {
            Some(named_expression(query.body.as_select()?.projection.first()?).ok()?.1)
        }
        _ => None,
    }
}

fn fallback_name(expr: &Expr) -> String {
    let name = match expr {
        Expr::Nested(inner) | Expr::Collate { expr: inner, .. } => Some(fallback_name(inner)),
        Expr::Cast { data_type, .. } | Expr::TypedString(ast::TypedString { data_type, .. }) => {
            cast_type(data_type).ok().map(|ty| ty.name().to_owned())
        }
        Expr::Case { .. } => Some("case".to_owned()),
        _ => None,
    };
    name.unwrap_or_else(|| "?column?".to_owned())
}
