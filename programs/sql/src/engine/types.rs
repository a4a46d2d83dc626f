//! Conversions between PostgreSQL's text format and SQLite values.
//!
//! A boolean is stored as 0 or 1, a `timestamptz` as microseconds since 1970, an object identifier
//! of any kind as its OID, and an array as JSON.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use jiff::Timestamp;
use pgwire::api::Type;
use regex_lite::Regex;
use rusqlite::types::Value;
use tenure::base::text::excerpt;
use tenure::statements::{ColumnType, SqlValue};

use super::catalog;
use super::syntax::MAX_NAME_BYTES;
use crate::error::{Result, SqlError, unsupported};

/// OID of the function `array_in`, by which JDBC recognizes array types.
const ARRAY_IN: i64 = 750;

/// Matches the timestamps that the `jiff` crate and PostgreSQL parse identically: a date with an
/// optional time and zone.
static TIMESTAMP: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let time = r"\d\d:\d\d(?::[0-5]\d(?:\.\d{1,6})?)?";
    let zone = r"Z|[+-](?:0\d|1[0-5])(?::\d\d)?";
    Regex::new(&format!(r"^([1-9]\d{{3}}-\d\d-\d\d)(?:[ T]({time})({zone})?)?$")).ok()
});

pub fn column_type(column_type: ColumnType) -> Type {
    match column_type {
        ColumnType::Boolean => Type::BOOL,
        ColumnType::Integer => Type::INT8,
        ColumnType::Real => Type::FLOAT8,
        ColumnType::Text => Type::TEXT,
        ColumnType::Timestamp => Type::TIMESTAMPTZ,
    }
}

pub fn stored(value: SqlValue) -> Value {
    match value {
        SqlValue::Null => Value::Null,
        SqlValue::Boolean(value) => value.into(),
        SqlValue::Integer(value) => value.into(),
        SqlValue::Real(value) => value.into(),
        SqlValue::Text(value) => value.into(),
        SqlValue::Timestamp(ms) => ms.saturating_mul(1_000).into(),
    }
}

pub(super) fn integer_range(ty: &Type) -> Option<RangeInclusive<i64>> {
    match *ty {
        Type::INT2 => Some(i16::MIN.into()..=i16::MAX.into()),
        Type::INT4 => Some(i32::MIN.into()..=i32::MAX.into()),
        Type::INT8 => Some(i64::MIN..=i64::MAX),
        _ => None,
    }
}

pub(super) fn is_oid(ty: &Type) -> bool {
    matches!(*ty, Type::OID | Type::REGCLASS | Type::REGPROC | Type::REGTYPE)
}

pub fn is_string(ty: &Type) -> bool {
    matches!(*ty, Type::TEXT | Type::VARCHAR | Type::NAME | Type::CHAR)
}

/// Parses a literal or a text parameter. Accepts a subset of what PostgreSQL accepts.
pub fn input(text: &str, ty: &Type) -> Result<Value> {
    if let Some(range) = integer_range(ty) {
        let invalid = |code| {
            SqlError::new(code, format!("cannot convert {text:?} to {ty}", text = excerpt(text)))
        };
        let number: i128 = text.trim_ascii().parse().map_err(|_| invalid("22P02"))?;
        let number = i64::try_from(number).ok().filter(|number| range.contains(number));
        return number.map(Value::from).ok_or_else(|| invalid("22003"));
    }
    let value = match *ty {
        _ if text.contains('\0') => None,
        Type::NAME if text.len() > MAX_NAME_BYTES => None,
        Type::CHAR if text.len() > 1 => None,
        _ if is_string(ty) => Some(text.to_owned().into()),
        Type::BOOL => match text.to_ascii_lowercase().as_str() {
            "t" | "true" | "on" | "yes" | "1" => Some(true.into()),
            "f" | "false" | "off" | "no" | "0" => Some(false.into()),
            _ => None,
        },
        Type::FLOAT8 => {
            // Reject NaN, which SQLite cannot store. Also reject values that overflow or underflow,
            // which are errors in PostgreSQL.
            let is_zero = text.chars().all(|c| matches!(c, '0' | '.'));
            text.parse().ok().filter(|real: &f64| real.is_normal() || is_zero).map(Value::Real)
        }
        Type::TIMESTAMPTZ => timestamp(text).map(|time| time.as_microsecond().into()),
        Type::OID => text.parse::<u32>().ok().map(Value::from),
        Type::REGCLASS => {
            let (schema, name) = text.split_once('.').map_or((None, text), |(s, n)| (Some(s), n));
            catalog::find(schema, name).map(|relation| relation.oid.into())
        }
        Type::REGPROC if matches!(text, "array_in" | "pg_catalog.array_in") => {
            Some(ARRAY_IN.into())
        }
        _ => None,
    };
    value.map_or_else(|| unsupported(format!("the {ty} value {text:?}", text = excerpt(text))), Ok)
}

fn timestamp(text: &str) -> Option<Timestamp> {
    let parts = TIMESTAMP.as_ref()?.captures(text)?;
    let part = |index, default| parts.get(index).map_or(default, |part| part.as_str());
    format!("{}T{}{}", part(1, ""), part(2, "00:00"), part(3, "Z")).parse().ok()
}

/// Formats a value as PostgreSQL does. Returns `None` for NULL.
pub fn output(value: Value, ty: &Type) -> Result<Option<String>> {
    Ok(Some(match (value, ty) {
        (Value::Null, _) => return Ok(None),
        (Value::Text(text), _) if is_string(ty) || *ty == Type::VOID => text,
        (Value::Text(array), _) if array == "[]" => "{}".to_owned(),
        (Value::Integer(value), &Type::BOOL) => if value == 0 { "f" } else { "t" }.to_owned(),
        (Value::Integer(value), &(Type::INT2 | Type::INT4 | Type::INT8)) => value.to_string(),
        (Value::Integer(value), &(Type::OID | Type::XID)) => value.to_string(),
        (Value::Integer(us), &Type::TIMESTAMPTZ) => match Timestamp::from_microsecond(us) {
            Ok(time) => time.strftime("%Y-%m-%d %H:%M:%S%.f+00").to_string(),
            Err(_) => return unsupported("a timestamp after the year 9999"),
        },
        (Value::Real(real), _) if real == 0.0 || (1e-4..1e15).contains(&real.abs()) => {
            real.to_string()
        }
        (Value::Real(real), _) => match format!("{real:e}").split_once('e') {
            Some((digits, power)) => format!("{digits}e{:+03}", power.parse().unwrap_or(0)),
            None => real.to_string().replace("inf", "Infinity"),
        },
        _ => return unsupported(format!("a result of type {ty}")),
    }))
}
