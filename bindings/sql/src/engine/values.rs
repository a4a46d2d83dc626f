//! Values of PostgreSQL, as SQLite stores them and as text.
//!
//! | type | in SQLite |
//! |---|---|
//! | `boolean` | 0 or 1 |
//! | integers, `oid`, `regclass` and its kind | integer |
//! | `real`, `double precision` | real |
//! | texts, `name`, `"char"`, `json` | text |
//! | `numeric` | text of its digits, with the collation `numeric` |
//! | `timestamptz`, `timestamp` | microseconds since 1970 |
//! | `date` | days since 1970 |
//! | `interval` | text of [`Span::store`], with the collation `interval` |
//! | arrays | text of a JSON array of stored values |

use serde_json::Value as Json;

use super::SqlError;
use super::facts::{TENURE_SCHEMA, facts};
use super::lexer::cut_name;
use super::number::Numeric;
use super::plan::Datum;
use super::time::{self, Span};
use super::types::{PgType, PgValue};

/// Form in which SQLite has the values of a type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    Truth,
    Integer,
    /// A number that stands for a relation, a type, a function or a schema.
    Name,
    Days,
    Instant,
    Real,
    Text,
    Numeric,
    Interval,
    Bytes,
    Array,
    /// Text with which nothing can be done.
    Opaque,
}

pub(super) fn storage(kind: PgType) -> Storage {
    match kind {
        PgType::Bool => Storage::Truth,
        PgType::Int2 | PgType::Int4 | PgType::Int8 | PgType::Oid | PgType::XID => Storage::Integer,
        PgType::REGCLASS | PgType::REGTYPE | PgType::REGPROC | PgType::REGNAMESPACE => {
            Storage::Name
        }
        PgType::Date => Storage::Days,
        PgType::Timestamp | PgType::Timestamptz => Storage::Instant,
        PgType::Float4 | PgType::Float8 => Storage::Real,
        PgType::Char | PgType::Name | PgType::Text | PgType::Varchar | PgType::Json => {
            Storage::Text
        }
        PgType::Numeric => Storage::Numeric,
        PgType::Interval => Storage::Interval,
        PgType::Bytea => Storage::Bytes,
        PgType::Other(_) if facts().of(kind).element.is_none() => Storage::Opaque,
        _ => match facts().of(kind).element.map(storage) {
            None | Some(Storage::Opaque | Storage::Array | Storage::Bytes) => Storage::Opaque,
            Some(_) => Storage::Array,
        },
    }
}

fn mismatch(kind: PgType) -> SqlError {
    SqlError::new("XX000", format!("a value is not of the type {}", type_label(kind)))
}

fn small<T: TryFrom<i64>>(number: i64) -> Result<T, SqlError> {
    T::try_from(number).map_err(|_| SqlError::new("22003", "value out of range"))
}

/// Returns a stored value as one of PostgreSQL.
pub(super) fn load(datum: Datum, kind: PgType) -> Result<PgValue, SqlError> {
    Ok(match (storage(kind), datum) {
        (_, Datum::Null) => PgValue::Null,
        (Storage::Truth, Datum::Integer(truth)) => PgValue::Bool(truth != 0),
        (Storage::Integer, Datum::Integer(number)) if kind == PgType::XID => {
            PgValue::Text(number.to_string())
        }
        (Storage::Integer, Datum::Integer(number)) => PgValue::Int(number),
        (Storage::Name, Datum::Integer(number)) => PgValue::Text(name_of(number, kind)),
        (Storage::Days, Datum::Integer(days)) => PgValue::Date(small(days)?),
        (Storage::Instant, Datum::Integer(us)) => PgValue::Instant(us),
        (Storage::Real, Datum::Real(number)) => PgValue::Float(number),
        (Storage::Text | Storage::Numeric | Storage::Opaque, Datum::Text(text)) => {
            PgValue::Text(text)
        }
        (Storage::Interval, Datum::Text(text)) => {
            let Span { months, days, us } = Span::stored(&text);
            PgValue::Interval { months, days, us }
        }
        (Storage::Bytes, Datum::Blob(bytes)) => PgValue::Bytes(bytes),
        (Storage::Array, Datum::Text(text)) => {
            let element = facts().of(kind).element.ok_or_else(|| mismatch(kind))?;
            let elements = elements(&text)?.into_iter().map(|datum| load(datum, element));
            PgValue::Array(elements.collect::<Result<_, _>>()?)
        }
        _ => return Err(mismatch(kind)),
    })
}

/// Returns a value of PostgreSQL as it is stored.
pub(super) fn store(value: &PgValue, kind: PgType) -> Result<Datum, SqlError> {
    Ok(match (storage(kind), value) {
        (_, PgValue::Null) => Datum::Null,
        (Storage::Truth, PgValue::Bool(truth)) => Datum::Integer((*truth).into()),
        (Storage::Integer, PgValue::Int(number)) => Datum::Integer(*number),
        (Storage::Days, PgValue::Date(days)) => Datum::Integer((*days).into()),
        (Storage::Instant, PgValue::Instant(us)) => Datum::Integer(*us),
        (Storage::Real, PgValue::Float(number)) if number.is_finite() => Datum::Real(*number),
        (Storage::Real, PgValue::Float(number)) => {
            return Err(SqlError::unsupported(format!("the number {number}")));
        }
        (Storage::Text, PgValue::Text(text)) => Datum::Text(text.clone()),
        (Storage::Interval, PgValue::Interval { months, days, us }) => {
            Datum::Text(Span { months: *months, days: *days, us: *us }.store())
        }
        (Storage::Bytes, PgValue::Bytes(bytes)) => Datum::Blob(bytes.clone()),
        (Storage::Array, PgValue::Array(values)) => {
            let element = facts().of(kind).element.ok_or_else(|| mismatch(kind))?;
            let values = values.iter().map(|value| store(value, element));
            Datum::Text(array(&values.collect::<Result<Vec<_>, _>>()?)?)
        }
        (_, PgValue::Text(text)) => input(text, kind)?,
        _ => return Err(mismatch(kind)),
    })
}

/// Returns the elements of a stored array.
pub(super) fn elements(text: &str) -> Result<Vec<Datum>, SqlError> {
    let elements: Vec<Json> =
        serde_json::from_str(text).map_err(|error| SqlError::new("XX000", error.to_string()))?;
    Ok(elements
        .into_iter()
        .map(|element| match element {
            Json::Number(number) => match number.as_i64() {
                Some(integer) => Datum::Integer(integer),
                None => Datum::Real(number.as_f64().unwrap_or_default()),
            },
            Json::String(text) => Datum::Text(text),
            _ => Datum::Null,
        })
        .collect())
}

/// Returns an array of stored values as it is stored.
pub(super) fn array(elements: &[Datum]) -> Result<String, SqlError> {
    let elements = elements.iter().map(|element| match element {
        Datum::Null | Datum::Blob(_) => Json::Null,
        Datum::Integer(number) => (*number).into(),
        Datum::Real(number) => (*number).into(),
        Datum::Text(text) => text.as_str().into(),
    });
    Ok(Json::Array(elements.collect()).to_string())
}

/// Reads a text, as `'text'::type` does.
///
/// # Errors
/// `22P02`, `22003` and others of PostgreSQL.
pub(super) fn input(text: &str, kind: PgType) -> Result<Datum, SqlError> {
    let label = || type_label(kind);
    let invalid =
        || SqlError::new("22P02", format!("invalid input syntax for type {}: \"{text}\"", label()));
    let trimmed = text.trim_matches([' ', '\t', '\n', '\r', '\x0b', '\x0c']);
    match storage(kind) {
        Storage::Truth => {
            truth(trimmed).map(|truth| Datum::Integer(truth.into())).ok_or_else(invalid)
        }
        Storage::Integer => {
            let unsigned = trimmed.strip_prefix(['+', '-']).unwrap_or(trimmed);
            if unsigned.is_empty() || !unsigned.bytes().all(|byte| byte.is_ascii_digit()) {
                return Err(invalid());
            }
            let number = trimmed.parse::<i64>().ok().filter(|number| in_range(*number, kind));
            number.map(Datum::Integer).ok_or_else(|| {
                let message = format!("value \"{text}\" is out of range for type {}", label());
                SqlError::new("22003", message)
            })
        }
        Storage::Name => number_of(trimmed, kind).map(Datum::Integer),
        Storage::Days => time::parse_date(text).map(Datum::Integer),
        Storage::Instant => {
            time::parse_instant(text, kind == PgType::Timestamptz).map(Datum::Integer)
        }
        Storage::Real => {
            let known =
                trimmed.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
            let number = trimmed.parse::<f64>().ok().filter(|_| known).ok_or_else(invalid)?;
            if kind == PgType::Float4 || !number.is_finite() {
                return Err(SqlError::unsupported(format!("\"{text}\" as {}", label())));
            }
            Ok(Datum::Real(number))
        }
        Storage::Text if kind == PgType::Name => Ok(Datum::Text(cut_name(text).to_owned())),
        Storage::Text if kind == PgType::Char => Ok(Datum::Text(first_byte(text)?)),
        Storage::Text if kind == PgType::Json => {
            Err(SqlError::unsupported("a constant of type json"))
        }
        Storage::Text => Ok(Datum::Text(text.to_owned())),
        Storage::Numeric => {
            let number = Numeric::parse(trimmed)?.ok_or_else(invalid)?;
            Ok(Datum::Text(number.to_string()))
        }
        Storage::Interval => Span::parse(text).map(|span| Datum::Text(span.store())),
        Storage::Array => {
            let element = facts().of(kind).element.ok_or_else(invalid)?;
            let elements = array_elements(trimmed).ok_or_else(|| {
                SqlError::new("22P02", format!("malformed array literal: \"{text}\""))
            })?;
            let elements = elements.into_iter().map(|text| match text {
                Some(text) => input(&text, element),
                None => Ok(Datum::Null),
            });
            array(&elements.collect::<Result<Vec<_>, _>>()?).map(Datum::Text)
        }
        Storage::Bytes | Storage::Opaque => {
            Err(SqlError::unsupported(format!("a constant of type {}", label())))
        }
    }
}

/// Returns the first character of a text, if it is a single byte.
pub(super) fn first_byte(text: &str) -> Result<String, SqlError> {
    let first: String = text.chars().take(1).collect();
    if first.len() > 1 { Err(SqlError::unsupported("such a \"char\"")) } else { Ok(first) }
}

/// Returns whether a number is one of a type of integers.
pub(super) fn in_range(number: i64, kind: PgType) -> bool {
    match kind {
        PgType::Int2 => i16::try_from(number).is_ok(),
        PgType::Int4 => i32::try_from(number).is_ok(),
        PgType::Oid | PgType::XID => u32::try_from(number).is_ok(),
        _ => true,
    }
}

fn truth(text: &str) -> Option<bool> {
    let text = text.to_ascii_lowercase();
    let begins = |word: &str, least: usize| text.len() >= least && word.starts_with(&text);
    if begins("true", 1) || begins("yes", 1) || text == "on" || text == "1" {
        Some(true)
    } else if begins("false", 1) || begins("no", 1) || begins("off", 2) || text == "0" {
        Some(false)
    } else {
        None
    }
}

/// Reads `{a,"b c",NULL}`; arrays in arrays are nothing.
fn array_elements(text: &str) -> Option<Vec<Option<String>>> {
    let inner = text.strip_prefix('{')?.strip_suffix('}')?;
    if inner.trim().is_empty() {
        return Some(Vec::new());
    }
    let mut elements = Vec::new();
    let mut characters = inner.chars().peekable();
    loop {
        while characters.next_if(char::is_ascii_whitespace).is_some() {}
        let mut element = String::new();
        let quoted = characters.next_if_eq(&'"').is_some();
        loop {
            match characters.peek() {
                None if quoted => return None,
                Some('"') if quoted => break,
                None | Some(',') if !quoted => break,
                Some('{' | '}' | '"') if !quoted => return None,
                _ => {}
            }
            match characters.next()? {
                '\\' => element.push(characters.next()?),
                character => element.push(character),
            }
        }
        if quoted {
            characters.next();
            while characters.next_if(char::is_ascii_whitespace).is_some() {}
        } else {
            element.truncate(element.trim_end().len());
            if element.is_empty() {
                return None;
            }
        }
        let is_null = !quoted && element.eq_ignore_ascii_case("null");
        elements.push(Some(element).filter(|_| !is_null));
        match characters.next() {
            None => return Some(elements),
            Some(',') => {}
            Some(_) => return None,
        }
    }
}

/// Returns the text of a value, as PostgreSQL prints it with `TimeZone` UTC. Null is an empty text.
pub fn output(value: &PgValue, kind: PgType) -> String {
    match value {
        PgValue::Null => String::new(),
        PgValue::Bool(truth) => if *truth { "t" } else { "f" }.to_owned(),
        PgValue::Int(number) => number.to_string(),
        PgValue::Float(number) => real_text(*number, kind == PgType::Float4),
        PgValue::Text(text) => text.clone(),
        PgValue::Bytes(bytes) => {
            bytes.iter().fold("\\x".to_owned(), |text, byte| format!("{text}{byte:02x}"))
        }
        PgValue::Instant(us) => time::instant_text(*us, kind != PgType::Timestamp),
        PgValue::Date(days) => time::date_text((*days).into()),
        PgValue::Interval { months, days, us } => {
            Span { months: *months, days: *days, us: *us }.to_string()
        }
        PgValue::Array(values) => array_text(values, kind),
    }
}

fn array_text(values: &[PgValue], kind: PgType) -> String {
    let element = facts().of(kind).element.unwrap_or(PgType::Text);
    let vector = kind == PgType::Int2Vector || kind == PgType::OIDVECTOR;
    let texts: Vec<String> = values
        .iter()
        .map(|value| {
            let text = output(value, element);
            let special = |character: char| {
                character.is_ascii_whitespace() || matches!(character, '{' | '}' | ',' | '"' | '\\')
            };
            if *value == PgValue::Null {
                "NULL".to_owned()
            } else if text.is_empty() || text.eq_ignore_ascii_case("null") || text.contains(special)
            {
                format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
            } else {
                text
            }
        })
        .collect();
    if vector { texts.join(" ") } else { format!("{{{}}}", texts.join(",")) }
}

/// Writes the shortest number that reads as the same one.
pub(super) fn real_text(number: f64, single: bool) -> String {
    if !number.is_finite() {
        return if number.is_nan() {
            "NaN"
        } else if number > 0.0 {
            "Infinity"
        } else {
            "-Infinity"
        }
        .to_owned();
    }
    #[allow(clippy::cast_possible_truncation)]
    let text = if single { format!("{:e}", number as f32) } else { format!("{number:e}") };
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if (-4..if single { 6 } else { 15 }).contains(&exponent) {
        #[allow(clippy::cast_possible_truncation)]
        return if single { format!("{}", number as f32) } else { format!("{number}") };
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.unsigned_abs())
}

/// Returns the name that SQL has for a type.
pub(super) fn type_label(kind: PgType) -> String {
    let found = facts().of(kind);
    if let (Some(element), true) = (found.element, found.name.starts_with('_')) {
        return format!("{}[]", type_label(element));
    }
    match found.name {
        "bool" => "boolean",
        "int2" => "smallint",
        "int4" => "integer",
        "int8" => "bigint",
        "float4" => "real",
        "float8" => "double precision",
        "char" => "\"char\"",
        "bpchar" => "character",
        "varchar" => "character varying",
        "varbit" => "bit varying",
        "timestamptz" => "timestamp with time zone",
        "timestamp" => "timestamp without time zone",
        "timetz" => "time with time zone",
        "time" => "time without time zone",
        other => other,
    }
    .to_owned()
}

/// Returns the name of what a number stands for, or the number.
fn name_of(number: i64, kind: PgType) -> String {
    let facts = facts();
    let oid = u32::try_from(number).unwrap_or(0);
    let name = match kind {
        _ if oid == 0 => Some("-".to_owned()),
        PgType::REGTYPE => {
            let kind = PgType::from_oid(oid);
            facts.types.contains_key(&kind).then(|| type_label(kind))
        }
        PgType::REGCLASS => {
            let relation = facts.relations.iter().find(|relation| relation.oid == oid);
            relation.map(|relation| match relation.schema {
                "information_schema" => format!("information_schema.{}", relation.name),
                _ => relation.name.to_owned(),
            })
        }
        PgType::REGNAMESPACE => schema_name(oid).map(str::to_owned),
        _ => facts.procedures.get(&oid).map(|name| (*name).to_owned()),
    };
    name.unwrap_or_else(|| number.to_string())
}

/// Schemas, by their numbers in `pg_namespace`.
pub(super) const SCHEMAS: [(u32, &str); 3] =
    [(11, "pg_catalog"), (13_207, "information_schema"), (TENURE_SCHEMA, "tenure")];

pub(super) fn schema_name(oid: u32) -> Option<&'static str> {
    SCHEMAS.iter().find(|schema| schema.0 == oid).map(|schema| schema.1)
}

/// Returns the number of a relation, type, function or schema.
fn number_of(name: &str, kind: PgType) -> Result<i64, SqlError> {
    let facts = facts();
    if let Ok(number) = name.parse::<u32>() {
        return Ok(number.into());
    }
    let plain = name.chars().all(|character| {
        character.is_ascii_lowercase() || character.is_ascii_digit() || "_. []".contains(character)
    });
    if !plain {
        return Err(SqlError::unsupported(format!("\"{name}\" as {}", type_label(kind))));
    }
    let (schema, last) =
        name.split_once('.').map_or((None, name), |(schema, last)| (Some(schema), last));
    let (found, state, what) = match kind {
        PgType::REGCLASS => {
            (facts.relation(schema, last).map(|relation| relation.oid), "42P01", "relation")
        }
        PgType::REGNAMESPACE => {
            let schema = SCHEMAS.iter().find(|schema| schema.1 == name);
            (schema.map(|schema| schema.0), "3F000", "schema")
        }
        PgType::REGTYPE => (type_named(last).map(PgType::oid), "42704", "type"),
        _ => {
            let procedure = facts.procedures.iter().find(|(_, name)| **name == last);
            let Some((oid, _)) = procedure else {
                return Err(SqlError::unsupported(format!("\"{name}\" as regproc")));
            };
            (Some(*oid), "42883", "function")
        }
    };
    let missing = || SqlError::new(state, format!("{what} \"{name}\" does not exist"));
    found.map(i64::from).ok_or_else(missing)
}

/// Returns the type of a name of SQL or of `pg_type`.
pub(super) fn type_named(name: &str) -> Option<PgType> {
    let facts = facts();
    let (name, array) = name.strip_suffix("[]").map_or((name, false), |name| (name, true));
    let labelled = || facts.types.keys().copied().find(|kind| type_label(*kind) == name);
    let kind = facts.type_of(name, false).or_else(labelled)?;
    if array { facts.of(kind).array } else { Some(kind) }
}
