//! Functions over windows.

use super::scope::Scope;
use super::{Analyser, Expression};
use crate::engine::SqlError;
use crate::engine::aggregates;
use crate::engine::facts::Signature;
use crate::engine::functions::is_window_function;
use crate::engine::operators::collation;
use crate::engine::syntax::{Bound, Call, Frame, Window};
use crate::engine::types::PgType;

impl Analyser {
    pub(super) fn window_call(
        &mut self,
        call: &Call,
        signature: &Signature,
        arguments: Vec<Expression>,
        scope: &Scope<'_>,
        place: usize,
    ) -> Result<Expression, SqlError> {
        let name = signature.name;
        let Some(window) = &call.over else {
            let message = format!("window function {name} requires an OVER clause");
            return Err(SqlError::new("42P20", message));
        };
        if call.distinct || !call.order.is_empty() {
            return Err(SqlError::unsupported("DISTINCT or ORDER BY in a function over a window"));
        }
        let label = signature.label();
        let template = match signature.kind {
            'w' if is_window_function(&label) => {
                let places: Vec<String> =
                    (0..arguments.len()).map(|index| format!("{{{index}}}")).collect();
                Some(format!("{name}({})", places.join(", ")))
            }
            'a' => aggregates::sql(signature),
            'w' => None,
            _ => {
                let message = format!(
                    "OVER specified, but {name} is not a window function nor an aggregate function"
                );
                return Err(SqlError::new("42809", message));
            }
        };
        let Some(template) = template else {
            return self.refuse(
                format!("the function {label} over a window"),
                &arguments,
                signature.result,
                place,
            );
        };
        // SQLite takes these numbers from the first row alone.
        let number = match name {
            "ntile" => arguments.first(),
            "lag" | "lead" | "nth_value" => arguments.get(1),
            _ => None,
        };
        let least = if name == "ntile" || name == "nth_value" { 1 } else { 0 };
        if number
            .is_some_and(|number| self.whole_constant(number).is_none_or(|number| number < least))
        {
            return Err(SqlError::unsupported(format!("{name} with this number")));
        }
        let mut value = self.build(&template, &arguments, signature.result, place)?;
        if let Some(filter) = &call.filter {
            if signature.kind != 'a' {
                let message = "FILTER is not implemented for non-aggregate window functions";
                return Err(SqlError::new("0A000", message));
            }
            let filter = self.expression(filter, scope)?;
            let filter = self.condition(filter, "FILTER")?;
            value.sql.push_str(&format!(" FILTER (WHERE {})", filter.sql));
            value.uses.add(&filter.uses);
        }
        let over = self.over(window, scope, &mut value)?;
        if value.uses.window {
            let message = "window function calls cannot be nested";
            return Err(SqlError::new("42P20", message));
        }
        value.sql.push_str(&format!(" OVER ({over})"));
        value.uses.window = true;
        Ok(value)
    }

    /// Returns the contents of `OVER (...)`, and adds what they refer to.
    fn over(
        &mut self,
        window: &Window,
        scope: &Scope<'_>,
        value: &mut Expression,
    ) -> Result<String, SqlError> {
        let mut window = window.clone();
        if let Some(base) = window.base.take() {
            let (_, found) =
                scope.windows.iter().find(|(name, _)| *name == base).ok_or_else(|| {
                    SqlError::new("42704", format!("window \"{base}\" does not exist"))
                })?;
            if !window.named || found.base.is_some() {
                return Err(SqlError::unsupported("a window that goes on from another one"));
            }
            window = found.clone();
        }
        let mut clauses = Vec::new();
        let mut parts = Vec::new();
        for part in &window.partition {
            let part = self.expression(part, scope)?;
            let kind = if part.kind == PgType::UNKNOWN { PgType::Text } else { part.kind };
            self.check_distinct(kind, part.place)?;
            parts.push(format!("{}{}", part.sql, collation(kind)));
            value.uses.add(&part.uses);
        }
        if !parts.is_empty() {
            clauses.push(format!("PARTITION BY {}", parts.join(", ")));
        }
        let mut terms = Vec::new();
        for key in &window.order {
            let term = self.expression(&key.value, scope)?;
            let kind = if term.kind == PgType::UNKNOWN { PgType::Text } else { term.kind };
            terms.push(self.sort_term(&term.sql, kind, key)?);
            value.uses.add(&term.uses);
        }
        if !terms.is_empty() {
            clauses.push(format!("ORDER BY {}", terms.join(", ")));
        }
        if let Some(frame) = &window.frame {
            clauses.push(frame_text(frame)?);
        }
        Ok(clauses.join(" "))
    }
}

fn frame_text(frame: &Frame) -> Result<String, SqlError> {
    let counted = |bound| matches!(bound, Bound::Preceding(_) | Bound::Following(_));
    if frame.unit == "RANGE" && (counted(frame.start) || counted(frame.end)) {
        return Err(SqlError::unsupported("RANGE with a distance"));
    }
    let order = |bound| match bound {
        Bound::First => 0,
        Bound::Preceding(_) => 1,
        Bound::Current => 2,
        Bound::Following(_) => 3,
        Bound::Last => 4,
    };
    if frame.start == Bound::Last
        || frame.end == Bound::First
        || order(frame.start) > order(frame.end)
    {
        let message = "frame cannot start after its end";
        return Err(SqlError::new("42P20", message));
    }
    let text = |bound| match bound {
        Bound::First => "UNBOUNDED PRECEDING".to_owned(),
        Bound::Preceding(rows) => format!("{rows} PRECEDING"),
        Bound::Current => "CURRENT ROW".to_owned(),
        Bound::Following(rows) => format!("{rows} FOLLOWING"),
        Bound::Last => "UNBOUNDED FOLLOWING".to_owned(),
    };
    Ok(format!("{} BETWEEN {} AND {}", frame.unit, text(frame.start), text(frame.end)))
}
