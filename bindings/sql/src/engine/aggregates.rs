//! Aggregates that can be carried out, and those of them that SQLite does not have.

use std::cmp::Ordering;

use rusqlite::functions::{Aggregate, Context, FunctionFlags, WindowAggregate};
use rusqlite::{Connection, Error, Result};

use super::SqlError;
use super::facts::Signature;
use super::number::Numeric;
use super::operators::collation;
use super::plan::Datum;
use super::routines::{Failure, check_length};
use super::time::Span;
use super::types::PgType;
use super::values::{self, Storage, storage};

/// Returns the text for an aggregate, with `{0}` and `{1}` for its arguments.
pub(super) fn sql(signature: &Signature) -> Option<String> {
    let kind = signature.arguments.first().copied().unwrap_or(PgType::UNKNOWN);
    let exact = |storage| match storage {
        Storage::Numeric => "numeric_",
        Storage::Interval => "interval_",
        _ => "",
    };
    let text = match (signature.name, storage(kind)) {
        ("count", _) => {
            if signature.arguments.is_empty() { "count(*)" } else { "count({0})" }.to_owned()
        }
        ("min" | "max", Storage::Opaque | Storage::Array | Storage::Bytes) => return None,
        ("min" | "max", storage @ (Storage::Numeric | Storage::Interval)) => {
            format!("{}{}({{0}})", exact(storage), signature.name)
        }
        ("min" | "max", _) => format!("{}({{0}}{})", signature.name, collation(kind)),
        ("bool_and" | "every", _) => "min({0})".to_owned(),
        ("bool_or", _) => "max({0})".to_owned(),
        ("sum", Storage::Integer) if kind == PgType::Int8 => "wide_sum({0})".to_owned(),
        ("sum", Storage::Integer) => "whole_sum({0})".to_owned(),
        ("sum", Storage::Numeric | Storage::Interval) => {
            format!("{}sum({{0}})", exact(storage(kind)))
        }
        ("sum", _) if kind == PgType::Float8 => "real_sum({0})".to_owned(),
        ("avg", Storage::Integer) => "wide_average({0})".to_owned(),
        ("avg", Storage::Numeric) => "numeric_average({0})".to_owned(),
        ("avg", _) if kind == PgType::Float8 => "real_average({0})".to_owned(),
        ("string_agg", Storage::Text) => "join_texts({0}, {1})".to_owned(),
        ("percentile_cont", _) if signature.label() == "percentile_cont(float8,float8)" => {
            "percentile_between({1}, {0})".to_owned()
        }
        ("percentile_disc", _) if signature.label() == "percentile_disc(float8,anyelement)" => {
            match signature.arguments.get(1).copied().map(storage) {
                Some(Storage::Integer | Storage::Instant | Storage::Days | Storage::Real) => {
                    "percentile({1}, {0})".to_owned()
                }
                _ => return None,
            }
        }
        ("array_agg", Storage::Opaque | Storage::Array | Storage::Bytes) => return None,
        ("array_agg", _) => "collect({0})".to_owned(),
        _ => return None,
    };
    Some(text)
}

/// What [`Summary`] computes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// `sum(integer)`, a `bigint`.
    WholeSum,
    /// `sum(bigint)`, a `numeric`.
    WideSum,
    WideAverage,
    NumericSum,
    NumericAverage,
    Least(PgType),
    Greatest(PgType),
    IntervalSum,
    RealSum,
    RealAverage,
    JoinTexts,
    Collect,
    /// The value below which a part of the values lies.
    Percentile,
    /// The same between two values.
    PercentileBetween,
    /// The only row of a query that stands for one value.
    Single,
}

const METHODS: &[(&str, i32, Method)] = &[
    ("whole_sum", 1, Method::WholeSum),
    ("wide_sum", 1, Method::WideSum),
    ("wide_average", 1, Method::WideAverage),
    ("numeric_sum", 1, Method::NumericSum),
    ("numeric_average", 1, Method::NumericAverage),
    ("numeric_min", 1, Method::Least(PgType::Numeric)),
    ("numeric_max", 1, Method::Greatest(PgType::Numeric)),
    ("interval_min", 1, Method::Least(PgType::Interval)),
    ("interval_max", 1, Method::Greatest(PgType::Interval)),
    ("interval_sum", 1, Method::IntervalSum),
    ("real_sum", 1, Method::RealSum),
    ("real_average", 1, Method::RealAverage),
    ("join_texts", 2, Method::JoinTexts),
    ("collect", 1, Method::Collect),
    ("percentile", 2, Method::Percentile),
    ("percentile_between", 2, Method::PercentileBetween),
    ("single", 1, Method::Single),
];

/// Makes the aggregates known to SQLite.
pub(super) fn register(connection: &Connection, failure: &Failure) -> Result<()> {
    for (name, arguments, method) in METHODS {
        let summary = Summary { method: *method, failure: failure.clone() };
        connection.create_window_function(
            *name,
            *arguments,
            FunctionFlags::SQLITE_UTF8,
            summary,
        )?;
    }
    Ok(())
}

/// Compares stored values of `numeric` or `interval`.
pub(super) fn compare(kind: PgType, left: &str, right: &str) -> Ordering {
    if kind == PgType::Interval {
        return Span::stored(left).length().cmp(&Span::stored(right).length());
    }
    let number = |text| Numeric::parse(text).ok().flatten().unwrap_or(Numeric::new(0, 0));
    number(left).cmp(&number(right))
}

/// An aggregate of SQLite.
struct Summary {
    method: Method,
    failure: Failure,
}

/// Rows that an aggregate has seen.
#[derive(Clone, Default)]
struct Seen {
    /// Rows that are not null.
    rows: i64,
    whole: i128,
    numeric: Option<Numeric>,
    real: f64,
    span: Span,
    text: String,
    list: Vec<Datum>,
    /// Size of the list.
    bytes: usize,
    /// Part of the values that lies below a percentile.
    part: Option<f64>,
}

/// Returns the value at a part of the sorted values, or between the two that are next to it.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn percentile(
    values: &[Datum],
    part: Option<f64>,
    between: bool,
) -> std::result::Result<Datum, SqlError> {
    let Some(part) = part else { return Ok(Datum::Null) };
    if !(0.0..=1.0).contains(&part) {
        let message = format!("percentile value {part} is not between 0 and 1");
        return Err(SqlError::new("22003", message));
    }
    let mut values = values.to_vec();
    values.sort_by(|left, right| match (left, right) {
        (Datum::Integer(left), Datum::Integer(right)) => left.cmp(right),
        (Datum::Real(left), Datum::Real(right)) => left.total_cmp(right),
        _ => Ordering::Equal,
    });
    let value = |index: f64| values.get(index as usize).cloned().unwrap_or(Datum::Null);
    if !between {
        return Ok(value(((part * values.len() as f64).ceil() - 1.0).max(0.0)));
    }
    let place = part * (values.len() - 1) as f64;
    Ok(match (value(place.floor()), value(place.ceil())) {
        (Datum::Real(low), Datum::Real(high)) if place.floor() < place.ceil() => {
            Datum::Real(low + (place - place.floor()) * (high - low))
        }
        (low, _) => low,
    })
}

fn text(datum: &Datum) -> &str {
    if let Datum::Text(text) = datum { text } else { "" }
}

impl Summary {
    fn take(
        &self,
        context: &Context<'_>,
        seen: &mut Seen,
        add: bool,
    ) -> std::result::Result<(), SqlError> {
        let datum: Datum =
            context.get(0).map_err(|error| SqlError::new("XX000", error.to_string()))?;
        let all = matches!(self.method, Method::Collect | Method::Single);
        if datum == Datum::Null && !all {
            return Ok(());
        }
        seen.rows += if add { 1 } else { -1 };
        let sign = if add { 1 } else { -1 };
        match self.method {
            Method::WholeSum | Method::WideSum | Method::WideAverage => {
                let Datum::Integer(number) = datum else { return Ok(()) };
                seen.whole += sign * i128::from(number);
            }
            Method::IntervalSum => {
                let span = Span::stored(text(&datum));
                seen.span = seen.span.add(if add { span } else { span.negate() })?;
            }
            _ if !add => return Err(SqlError::unsupported("this aggregate over a moving frame")),
            Method::NumericSum | Method::NumericAverage => {
                let number = Numeric::parse(text(&datum))?.unwrap_or(Numeric::new(0, 0));
                let sum = seen.numeric.as_ref().map_or(Ok(number.clone()), |sum| sum.add(&number));
                seen.numeric = Some(sum?);
            }
            Method::Least(kind) | Method::Greatest(kind) => {
                let better = match compare(kind, text(&datum), &seen.text) {
                    Ordering::Less => matches!(self.method, Method::Least(_)),
                    Ordering::Equal => true,
                    Ordering::Greater => matches!(self.method, Method::Greatest(_)),
                };
                if seen.rows == 1 || better {
                    seen.text = text(&datum).to_owned();
                }
            }
            Method::RealSum | Method::RealAverage => {
                if let Datum::Real(number) = datum {
                    seen.real += number;
                }
            }
            Method::JoinTexts => {
                if seen.rows > 1 {
                    let delimiter: Datum = context.get(1).unwrap_or(Datum::Null);
                    seen.text.push_str(text(&delimiter));
                }
                seen.text.push_str(text(&datum));
                check_length(seen.text.len())?;
            }
            Method::Single if seen.rows > 1 => {
                let message = "more than one row returned by a subquery used as an expression";
                return Err(SqlError::new("21000", message));
            }
            Method::Collect | Method::Single | Method::Percentile | Method::PercentileBetween => {
                if seen.rows == 1 && context.len() == 2 {
                    seen.part = context.get::<Option<f64>>(1).unwrap_or(None);
                }
                seen.bytes += size_of::<Datum>() + text(&datum).len();
                check_length(seen.bytes)?;
                seen.list.push(datum);
            }
        }
        Ok(())
    }

    fn result(&self, seen: &Seen) -> std::result::Result<Datum, SqlError> {
        let numeric = |number: Numeric| Datum::Text(number.to_string());
        if seen.rows == 0 {
            return Ok(Datum::Null);
        }
        let rows = Numeric::new(seen.rows.into(), 0);
        Ok(match self.method {
            Method::WholeSum => Datum::Integer(
                i64::try_from(seen.whole)
                    .map_err(|_| SqlError::new("22003", "bigint out of range"))?,
            ),
            Method::WideSum => numeric(Numeric::new(seen.whole, 0)),
            Method::WideAverage => numeric(Numeric::new(seen.whole, 0).divide(&rows)?),
            Method::NumericSum => seen.numeric.clone().map_or(Datum::Null, numeric),
            Method::NumericAverage => match &seen.numeric {
                Some(sum) => numeric(sum.divide(&rows)?),
                None => Datum::Null,
            },
            Method::IntervalSum => Datum::Text(seen.span.store()),
            Method::RealSum | Method::RealAverage if !seen.real.is_finite() => {
                return Err(SqlError::new("22003", "value out of range: overflow"));
            }
            Method::RealSum => Datum::Real(seen.real),
            Method::RealAverage => Datum::Real(seen.real / seen.rows as f64),
            Method::Least(_) | Method::Greatest(_) | Method::JoinTexts => {
                Datum::Text(seen.text.clone())
            }
            Method::Collect => Datum::Text(values::array(&seen.list)?),
            Method::Percentile | Method::PercentileBetween => {
                percentile(&seen.list, seen.part, self.method == Method::PercentileBetween)?
            }
            Method::Single => seen.list.first().cloned().unwrap_or(Datum::Null),
        })
    }

    fn failed(&self, error: SqlError) -> Error {
        self.failure.note(error)
    }
}

impl Aggregate<Seen, Datum> for Summary {
    fn init(&self, _: &mut Context<'_>) -> Result<Seen> {
        Ok(Seen::default())
    }

    fn step(&self, context: &mut Context<'_>, seen: &mut Seen) -> Result<()> {
        self.take(context, seen, true).map_err(|error| self.failed(error))
    }

    fn finalize(&self, _: &mut Context<'_>, seen: Option<Seen>) -> Result<Datum> {
        self.result(&seen.unwrap_or_default()).map_err(|error| self.failed(error))
    }
}

impl WindowAggregate<Seen, Datum> for Summary {
    fn value(&self, seen: Option<&mut Seen>) -> Result<Datum> {
        self.result(seen.map_or(&Seen::default(), |seen| seen)).map_err(|error| self.failed(error))
    }

    fn inverse(&self, context: &mut Context<'_>, seen: &mut Seen) -> Result<()> {
        self.take(context, seen, false).map_err(|error| self.failed(error))
    }
}
