//! Functions of texts and arrays.

use super::{Answer, Routine, check_length, text, truth, whole};
use crate::engine::SqlError;
use crate::engine::facts::facts;
use crate::engine::lexer::cut_name;
use crate::engine::plan::Datum;
use crate::engine::text::{is_like, like_escape, matches};
use crate::engine::types::{PgType, PgValue};
use crate::engine::values::{self, output};

fn count(number: usize) -> Answer {
    Ok(Datum::Integer(i64::try_from(number).unwrap_or(i64::MAX)))
}

fn string(text: impl Into<String>) -> Answer {
    Ok(Datum::Text(text.into()))
}

fn kind(arguments: &[Datum], index: usize) -> Result<PgType, SqlError> {
    Ok(PgType::from_oid(u32::try_from(whole(arguments, index)?).unwrap_or(0)))
}

/// Returns the characters from one place on, counted from 1, up to another one.
fn part(text: &str, start: i64, end: i64) -> Answer {
    let skipped = usize::try_from(start.max(1) - 1).unwrap_or(usize::MAX);
    let length = usize::try_from(end.saturating_sub(start.max(1))).unwrap_or(0);
    string(text.chars().skip(skipped).take(length).collect::<String>())
}

/// Returns how many characters `left` and `right` take; a negative number leaves so many out.
fn taken(text: &str, number: i64) -> i64 {
    let length = i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
    if number < 0 { (length + number).max(0) } else { number.min(length) }
}

/// Writes an array's elements, without nulls unless there is a text for them.
fn join(elements: &str, element: PgType, delimiter: &str, null: Option<&str>) -> Answer {
    let mut texts = Vec::new();
    for datum in values::elements(elements)? {
        match values::load(datum, element)? {
            PgValue::Null => texts.extend(null.map(str::to_owned)),
            value => texts.push(output(&value, element)),
        }
    }
    string(texts.join(delimiter))
}

pub(super) const ROUTINES: &[Routine] = &[
    ("read_text", 2, |_, a| values::input(text(a, 0)?, kind(a, 1)?)),
    ("write_text", 2, |_, a| {
        let kind = kind(a, 1)?;
        string(output(&values::load(a[0].clone(), kind)?, kind))
    }),
    ("cut_name", 1, |_, a| string(cut_name(text(a, 0)?))),
    ("first_byte", 1, |_, a| values::first_byte(text(a, 0)?).map(Datum::Text)),
    ("text_length", 1, |_, a| count(text(a, 0)?.chars().count())),
    ("text_bytes", 1, |_, a| count(text(a, 0)?.len())),
    ("text_position", 2, |_, a| {
        let (whole, part) = (text(a, 0)?, text(a, 1)?);
        count(whole.find(part).map_or(0, |byte| whole[..byte].chars().count() + 1))
    }),
    ("replace_text", 3, |_, a| {
        let (whole, from, to) = (text(a, 0)?, text(a, 1)?, text(a, 2)?);
        if from.is_empty() {
            return string(whole);
        }
        check_length(whole.len() + whole.matches(from).count() * to.len())?;
        string(whole.replace(from, to))
    }),
    ("part_from", 2, |_, a| part(text(a, 0)?, whole(a, 1)?, i64::MAX)),
    ("part", 3, |_, a| {
        let (start, length) = (whole(a, 1)?, whole(a, 2)?);
        if length < 0 {
            return Err(SqlError::new("22011", "negative substring length not allowed"));
        }
        part(text(a, 0)?, start, start + length)
    }),
    ("left_part", 2, |_, a| part(text(a, 0)?, 1, 1 + taken(text(a, 0)?, whole(a, 1)?))),
    ("right_part", 2, |_, a| {
        let text = text(a, 0)?;
        let all = taken(text, i64::MAX);
        part(text, all - taken(text, whole(a, 1)?) + 1, i64::MAX)
    }),
    ("starts_with", 2, |_, a| truth(text(a, 0)?.starts_with(text(a, 1)?))),
    ("split_part", 3, |_, a| {
        let (whole_text, delimiter, field) = (text(a, 0)?, text(a, 1)?, whole(a, 2)?);
        let parts: Vec<&str> = match delimiter {
            "" => vec![whole_text],
            delimiter => whole_text.split(delimiter).collect(),
        };
        let index = usize::try_from(field.unsigned_abs()).unwrap_or(usize::MAX);
        let found = match field {
            0 => return Err(SqlError::new("22023", "field position must not be zero")),
            1.. => parts.get(index - 1),
            _ => parts.len().checked_sub(index).and_then(|index| parts.get(index)),
        };
        string(found.copied().unwrap_or_default())
    }),
    ("is_like", 2, |_, a| truth(is_like(text(a, 0)?, text(a, 1)?)?)),
    ("like_escape", 2, |_, a| like_escape(text(a, 0)?, text(a, 1)?).map(Datum::Text)),
    ("matches", 3, |_, a| truth(matches(text(a, 0)?, text(a, 1)?, whole(a, 2)? != 0)?)),
    ("quote_name", 1, |_, a| {
        let name = text(a, 0)?;
        let plain = |character: char| {
            character.is_ascii_lowercase() || character.is_ascii_digit() || character == '_'
        };
        let keyword = facts().keywords.get(name).is_some_and(|keyword| keyword.kind != 'U');
        if name.chars().all(plain)
            && !keyword
            && !name.starts_with(|first: char| first.is_ascii_digit())
            && !name.is_empty()
        {
            return string(name);
        }
        string(format!("\"{}\"", name.replace('"', "\"\"")))
    }),
    ("array_length", 2, |_, a| {
        let length = values::elements(text(a, 0)?)?.len();
        if length == 0 || whole(a, 1)? != 1 { Ok(Datum::Null) } else { count(length) }
    }),
    ("array_lower", 2, |_, a| {
        let empty = values::elements(text(a, 0)?)?.is_empty();
        if empty || whole(a, 1)? != 1 { Ok(Datum::Null) } else { Ok(Datum::Integer(1)) }
    }),
    ("array_element", 2, |_, a| {
        let elements = values::elements(text(a, 0)?)?;
        let index = usize::try_from(whole(a, 1)? - 1).ok();
        Ok(index.and_then(|index| elements.get(index).cloned()).unwrap_or(Datum::Null))
    }),
    ("array_text", 3, |_, a| join(text(a, 0)?, kind(a, 1)?, text(a, 2)?, None)),
    ("series", 2, |_, a| {
        let (first, last) = (whole(a, 0)?, whole(a, 1)?);
        if last.saturating_sub(first) >= 100_000 {
            return Err(SqlError::new("54000", "more than 100000 rows of generate_series"));
        }
        let numbers: Vec<Datum> = (first..=last).map(Datum::Integer).collect();
        values::array(&numbers).map(Datum::Text)
    }),
];

/// Functions that are called with null, too.
pub(super) const LENIENT: &[Routine] = &[
    ("split", 2, |_, a| {
        let Datum::Text(whole) = &a[0] else { return Ok(Datum::Null) };
        let parts: Vec<Datum> = match &a[1] {
            _ if whole.is_empty() => Vec::new(),
            Datum::Text(delimiter) if delimiter.is_empty() => vec![a[0].clone()],
            Datum::Text(delimiter) => {
                whole.split(delimiter.as_str()).map(|part| Datum::Text(part.to_owned())).collect()
            }
            _ => whole.chars().map(|character| Datum::Text(character.to_string())).collect(),
        };
        values::array(&parts).map(Datum::Text)
    }),
    ("join_arrays", 2, |_, a| match (&a[0], &a[1]) {
        (Datum::Null, other) | (other, Datum::Null) => Ok(other.clone()),
        _ => {
            let mut elements = values::elements(text(a, 0)?)?;
            elements.extend(values::elements(text(a, 1)?)?);
            values::array(&elements).map(Datum::Text)
        }
    }),
    ("make_array", -1, |_, a| values::array(a).map(Datum::Text)),
    ("array_text_null", 4, |_, a| {
        if a[..3].contains(&Datum::Null) {
            return Ok(Datum::Null);
        }
        join(text(a, 0)?, kind(a, 1)?, text(a, 2)?, text(a, 3).ok())
    }),
];
