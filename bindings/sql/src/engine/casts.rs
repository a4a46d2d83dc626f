//! Casts that can be carried out, as text for SQLite with `{0}` for the value.

use super::facts::facts;
use super::types::PgType;
use super::values::{Storage, storage};

/// Returns the text for a cast that PostgreSQL has. Nothing, if it is not on the list.
pub(super) fn sql(from: PgType, to: PgType) -> Option<String> {
    use Storage::{Array, Days, Instant, Integer, Interval, Name, Numeric, Real, Text, Truth};
    let same = || Some("{0}".to_owned());
    if from == to {
        return same();
    }
    let rank = |kind| match kind {
        PgType::Int2 => 16,
        PgType::Int4 => 32,
        PgType::Int8 => 64,
        _ => 0,
    };
    match (storage(from), storage(to)) {
        // What a text is taken for is read by the function that reads constants.
        (Text, Truth | Integer | Days | Instant | Numeric | Interval | Array | Name)
            if from != PgType::Char && from != PgType::Json =>
        {
            Some(format!("read_text({{0}}, {})", to.oid()))
        }
        (Text, Real) if to == PgType::Float8 => Some(format!("read_text({{0}}, {})", to.oid())),
        (Text, Text) => match (from, to) {
            (PgType::Json, _) | (_, PgType::Json) => None,
            (PgType::Name | PgType::Char, _) if to != PgType::Char => same(),
            (_, PgType::Name) => Some("cut_name({0})".to_owned()),
            (_, PgType::Char) => Some("first_byte({0})".to_owned()),
            _ => same(),
        },
        (Truth, Text) if to == PgType::Text || to == PgType::Varchar => {
            Some("CASE {0} WHEN 1 THEN 'true' WHEN 0 THEN 'false' END".to_owned())
        }
        (Integer | Name | Days | Instant | Real | Numeric | Interval | Array, Text)
            if to == PgType::Text || to == PgType::Varchar =>
        {
            Some(format!("write_text({{0}}, {})", from.oid()))
        }
        (Integer, Integer) if rank(from) > 0 && rank(to) > 0 => match rank(to) {
            bits if bits < rank(from) => Some(format!("whole_add({{0}}, 0, {bits})")),
            _ => same(),
        },
        (Integer | Name, Name | Integer) if to == PgType::Int8 && from != PgType::XID => same(),
        (Name, Name | Integer) | (Integer, Name) if rank(from) == 0 && rank(to) == 0 => same(),
        // The same 32 bits, without their sign.
        (Integer, Integer | Name) if matches!(from, PgType::Int2 | PgType::Int4) => {
            Some("({0} & 4294967295)".to_owned())
        }
        (Integer, Integer | Name) if from == PgType::Int8 => Some("as_oid({0})".to_owned()),
        (Integer, Truth) if from == PgType::Int4 => Some("({0} <> 0)".to_owned()),
        (Truth, Integer) if to == PgType::Int4 => same(),
        (Integer, Real) if rank(from) > 0 && to == PgType::Float8 => {
            Some("as_real({0})".to_owned())
        }
        (Integer, Numeric) if rank(from) > 0 => Some(format!("write_text({{0}}, {})", from.oid())),
        (Real, Real) if to == PgType::Float8 => same(),
        (Real, Integer) if rank(to) > 0 => Some(format!("real_whole({{0}}, {})", rank(to))),
        (Real, Numeric) => {
            let digits = if from == PgType::Float4 { 6 } else { 15 };
            Some(format!("real_numeric({{0}}, {digits})"))
        }
        (Numeric, Real) if to == PgType::Float8 => Some("numeric_real({0})".to_owned()),
        (Numeric, Integer) if rank(to) > 0 => Some(format!("numeric_whole({{0}}, {})", rank(to))),
        (Instant, Instant) => same(),
        (Instant, Days) => Some("whole_day({0})".to_owned()),
        (Days, Instant) => Some("({0} * 86400000000)".to_owned()),
        (Array, Array) => {
            let element = |kind| facts().of(kind).element;
            let cast = sql(element(from)?, element(to)?)?;
            (cast == "{0}").then_some(cast)
        }
        _ => None,
    }
}

/// Returns the text that holds a value to the modifiers of a type, such as `numeric(10, 2)`.
pub(super) fn modified(kind: PgType, modifiers: &[i32]) -> Option<String> {
    match (kind, modifiers) {
        (_, []) => Some("{0}".to_owned()),
        (PgType::Varchar, [length]) if *length > 0 => Some(format!("substr({{0}}, 1, {length})")),
        (PgType::Numeric, [digits]) if (1..=1_000).contains(digits) => {
            Some(format!("numeric_fit({{0}}, {digits}, 0)"))
        }
        (PgType::Numeric, [digits, scale])
            if (1..=1_000).contains(digits) && (0..=*digits).contains(scale) =>
        {
            Some(format!("numeric_fit({{0}}, {digits}, {scale})"))
        }
        _ => None,
    }
}
