//! Functions of time.

use super::{Answer, Routine, real, span, text, whole};
use crate::engine::SqlError;
use crate::engine::plan::Datum;
use crate::engine::time::{self, Span, US_PER_DAY, US_PER_SECOND};

fn stored(span: Result<Span, SqlError>) -> Answer {
    span.map(|span| Datum::Text(span.store()))
}

/// Writes an instant by a pattern of numbers and signs, such as `YYYY-MM-DD HH24:MI`.
fn written(us: i64, pattern: &str) -> Answer {
    let date = time::date_of(us.div_euclid(US_PER_DAY));
    let rest = us.rem_euclid(US_PER_DAY);
    let seconds = rest / US_PER_SECOND;
    let parts = [
        ("YYYY", date.0, 4),
        ("MM", date.1, 2),
        ("DD", date.2, 2),
        ("HH24", seconds / 3_600, 2),
        ("MI", seconds / 60 % 60, 2),
        ("SS", seconds % 60, 2),
        ("MS", rest % US_PER_SECOND / 1_000, 3),
        ("US", rest % US_PER_SECOND, 6),
    ];
    let mut text = String::new();
    let mut left = pattern;
    while let Some(sign) = left.chars().next() {
        if let Some((name, number, width)) =
            parts.iter().find(|(name, _, _)| left.starts_with(name))
        {
            text.push_str(&format!("{number:0width$}"));
            left = &left[name.len()..];
        } else if " -/:.,".contains(sign) {
            text.push(sign);
            left = &left[1..];
        } else {
            return Err(SqlError::unsupported(format!("the pattern \"{pattern}\" of to_char")));
        }
    }
    Ok(Datum::Text(text))
}

pub(super) const ROUTINES: &[Routine] = &[
    ("write_instant", 2, |_, a| written(whole(a, 0)?, text(a, 1)?)),
    ("now", 0, |call, _| Ok(Datum::Integer(call.now))),
    ("instant_add", 2, |_, a| time::later(whole(a, 0)?, span(a, 1)?).map(Datum::Integer)),
    ("instant_subtract", 2, |_, a| {
        let us = whole(a, 0)?.checked_sub(whole(a, 1)?);
        let us = us.ok_or_else(|| SqlError::new("22008", "interval out of range"))?;
        let days = i32::try_from(us / US_PER_DAY).unwrap_or(i32::MAX);
        stored(Ok(Span { months: 0, days, us: us % US_PER_DAY }))
    }),
    ("instant_truncate", 2, |_, a| time::truncate(text(a, 0)?, whole(a, 1)?).map(Datum::Integer)),
    ("instant_field", 2, |_, a| {
        time::field(text(a, 0)?, whole(a, 1)?).map(|number| Datum::Text(number.to_string()))
    }),
    ("interval_field", 2, |_, a| {
        time::span_field(text(a, 0)?, span(a, 1)?).map(|number| Datum::Text(number.to_string()))
    }),
    ("interval_negate", 1, |_, a| stored(Ok(span(a, 0)?.negate()))),
    ("interval_add", 2, |_, a| stored(span(a, 0)?.add(span(a, 1)?))),
    ("interval_multiply", 2, |_, a| stored(span(a, 0)?.multiply(real(a, 1)?))),
    ("whole_day", 1, |_, a| Ok(Datum::Integer(whole(a, 0)?.div_euclid(US_PER_DAY)))),
    ("real_instant", 1, |_, a| {
        let us = (real(a, 0)? * 1e6).round_ties_even();
        if us.abs() > 9e18 {
            return Err(SqlError::new("22008", "timestamp out of range"));
        }
        #[allow(clippy::cast_possible_truncation)]
        Ok(Datum::Integer(us as i64))
    }),
    ("in_zone", 2, |_, a| {
        let zone = text(a, 0)?;
        if ["utc", "etc/utc", "gmt", "z"].contains(&zone.to_ascii_lowercase().as_str()) {
            Ok(Datum::Integer(whole(a, 1)?))
        } else {
            Err(SqlError::unsupported(format!("the time zone \"{zone}\"")))
        }
    }),
];
