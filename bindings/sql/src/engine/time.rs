//! Instants, days and intervals, all in UTC.

use std::fmt::Write;

use super::SqlError;
use super::number::Numeric;

pub(super) const US_PER_SECOND: i64 = 1_000_000;
pub(super) const US_PER_DAY: i64 = 86_400 * US_PER_SECOND;

/// Returns the days from 1970 to a date of the Gregorian calendar.
pub(super) fn days_of(year: i64, month: i64, day: i64) -> i64 {
    // Years begin in March, so that a leap day is their last one.
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let year_of_era = year.rem_euclid(400);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    era * 146_097 + year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year - 719_468
}

/// Returns year, month and day of a number of days since 1970.
pub(super) fn date_of(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let (era, day_of_era) = (days.div_euclid(146_097), days.rem_euclid(146_097));
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted = (5 * day_of_year + 2) / 153;
    let month = (shifted + 2) % 12 + 1;
    let year = year_of_era + era * 400 + i64::from(month <= 2);
    (year, month, day_of_year - (153 * shifted + 2) / 5 + 1)
}

fn days_in_month(year: i64, month: i64) -> i64 {
    let next = if month == 12 { (year + 1, 1) } else { (year, month + 1) };
    days_of(next.0, next.1, 1) - days_of(year, month, 1)
}

/// Writes `.014`, without zeros at the end.
fn write_fraction(text: &mut String, us: i64) {
    if us != 0 {
        let _ = write!(text, ".{:06}", us);
        text.truncate(text.trim_end_matches('0').len());
    }
}

pub(super) fn date_text(days: i64) -> String {
    let (year, month, day) = date_of(days);
    if year > 0 {
        format!("{year:04}-{month:02}-{day:02}")
    } else {
        format!("{:04}-{month:02}-{day:02} BC", 1 - year)
    }
}

/// Writes an instant, with `+00` for one that has a time zone.
pub(super) fn instant_text(us: i64, zone: bool) -> String {
    let date = date_text(us.div_euclid(US_PER_DAY));
    let (date, before_christ) = match date.strip_suffix(" BC") {
        Some(date) => (date, " BC"),
        None => (date.as_str(), ""),
    };
    let rest = us.rem_euclid(US_PER_DAY);
    let seconds = rest / US_PER_SECOND;
    let mut text =
        format!("{date} {:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60);
    write_fraction(&mut text, rest % US_PER_SECOND);
    text.push_str(if zone { "+00" } else { "" });
    text + before_christ
}

/// Reads digits up to another character.
fn digits(text: &mut &str, lengths: std::ops::RangeInclusive<usize>) -> Option<i64> {
    let length = text.bytes().take_while(u8::is_ascii_digit).count();
    let number = text.get(..length).filter(|_| lengths.contains(&length))?.parse().ok()?;
    *text = &text[length..];
    Some(number)
}

fn sign(text: &mut &str, expected: char) -> Option<()> {
    *text = text.strip_prefix(expected)?;
    Some(())
}

/// Reads `2026-01-31`.
fn read_date(text: &mut &str) -> Option<i64> {
    let year = digits(text, 4..=4)?;
    sign(text, '-')?;
    let month = digits(text, 1..=2).filter(|month| (1..=12).contains(month))?;
    sign(text, '-')?;
    let day = digits(text, 1..=2)?;
    (year > 0 && (1..=days_in_month(year, month)).contains(&day)).then(|| days_of(year, month, day))
}

/// Reads `12:00`, `12:00:01` or `12:00:01.5`; returns microseconds.
fn read_time(text: &mut &str, hours_max: i64) -> Option<i64> {
    let hour = digits(text, 1..=9).filter(|hour| *hour <= hours_max)?;
    sign(text, ':')?;
    let minute = digits(text, 2..=2).filter(|minute| *minute < 60)?;
    let mut us = (hour * 60 + minute) * 60 * US_PER_SECOND;
    if sign(text, ':').is_some() {
        us += digits(text, 2..=2).filter(|second| *second < 60)? * US_PER_SECOND;
        if sign(text, '.').is_some() {
            let length = text.len();
            let fraction = digits(text, 1..=6)?;
            us += fraction * 10_i64.pow(6 - u32::try_from(length - text.len()).ok()?);
        }
    }
    Some(us)
}

fn odd_form(kind: &str, text: &str) -> SqlError {
    let error = SqlError::unsupported(format!("the form of the {kind} \"{text}\""));
    SqlError { hint: Some("write it as '2026-01-31 12:00:00+00'".to_owned()), ..error }
}

/// Reads `2026-01-31`.
pub(super) fn parse_date(text: &str) -> Result<i64, SqlError> {
    let mut rest = text.trim();
    let days = read_date(&mut rest).filter(|_| rest.is_empty());
    days.ok_or_else(|| odd_form("date", text))
}

/// Reads `2026-01-31 12:00:00+00`, whose parts after the date may be missing.
pub(super) fn parse_instant(text: &str, zone: bool) -> Result<i64, SqlError> {
    let read = || {
        let mut rest = text.trim();
        let mut us = read_date(&mut rest)? * US_PER_DAY;
        if rest.is_empty() {
            return Some(us);
        }
        rest = rest.strip_prefix([' ', 'T'])?;
        us += read_time(&mut rest, 23)?;
        if rest.is_empty() {
            return Some(us);
        }
        // PostgreSQL ignores the zone of a timestamp without one, which nobody expects.
        let rest = Some(rest.trim_start()).filter(|_| zone)?;
        if rest == "Z" || rest == "UTC" {
            return Some(us);
        }
        let (east, mut rest) = match rest.split_at_checked(1)? {
            ("+", rest) => (1, rest),
            ("-", rest) => (-1, rest),
            _ => return None,
        };
        let mut minutes = digits(&mut rest, 2..=2).filter(|hours| *hours < 15)? * 60;
        if sign(&mut rest, ':').is_some() {
            minutes += digits(&mut rest, 2..=2).filter(|minutes| *minutes < 60)?;
        }
        rest.is_empty().then(|| us - east * minutes * 60 * US_PER_SECOND)
    };
    read().ok_or_else(|| odd_form("timestamp", text))
}

/// The three parts of an interval, which PostgreSQL does not mix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Span {
    pub months: i32,
    pub days: i32,
    pub us: i64,
}

fn out_of_range() -> SqlError {
    SqlError::new("22008", "interval out of range")
}

impl Span {
    /// Reads the form in which SQLite stores it.
    pub(super) fn stored(text: &str) -> Span {
        let mut parts = text.split(' ').map(|part| part.parse::<i64>().unwrap_or(0));
        let mut next = || parts.next().unwrap_or(0);
        let (months, days) = (next(), next());
        let small = |part: i64| i32::try_from(part).unwrap_or(0);
        Span { months: small(months), days: small(days), us: next() }
    }

    pub(super) fn store(self) -> String {
        format!("{} {} {}", self.months, self.days, self.us)
    }

    /// Returns the length by which intervals are compared: a month has 30 days.
    pub(super) fn length(self) -> i128 {
        let days = i128::from(self.months) * 30 + i128::from(self.days);
        days * i128::from(US_PER_DAY) + i128::from(self.us)
    }

    /// Reads `1 day 2 hours`, `90 minutes` or `01:30:00`.
    pub(super) fn parse(text: &str) -> Result<Span, SqlError> {
        let odd = || {
            let error = SqlError::unsupported(format!("the form of the interval \"{text}\""));
            SqlError { hint: Some("write it as '1 day 2 hours'".to_owned()), ..error }
        };
        let mut span = Span::default();
        let mut words = text.split_ascii_whitespace().peekable();
        if words.peek().is_none() {
            return Err(SqlError::new(
                "22007",
                format!("invalid input syntax for type interval: \"{text}\""),
            ));
        }
        while let Some(word) = words.next() {
            let negative = word.starts_with('-');
            let mut rest = word.trim_start_matches(['-', '+']);
            if rest.len() + 1 < word.len() {
                return Err(odd());
            }
            if rest.contains(':') {
                let us = read_time(&mut rest, 1_000_000).filter(|_| rest.is_empty());
                let us = us.filter(|_| words.peek().is_none()).ok_or_else(odd)?;
                span.us += if negative { -us } else { us };
                continue;
            }
            let length =
                rest.find(|character: char| !character.is_ascii_digit() && character != '.');
            let (number, unit) = rest.split_at(length.unwrap_or(rest.len()));
            let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
            let unit = if unit.is_empty() { words.next().unwrap_or("seconds") } else { unit };
            if whole.is_empty() || whole.len() > 9 || fraction.len() > 6 {
                return Err(odd());
            }
            let millionths: i64 = format!("{whole}{fraction:0<6}").parse().map_err(|_| odd())?;
            let millionths = if negative { -millionths } else { millionths };
            let number = millionths / 1_000_000;
            let in_days = |days: i64| i32::try_from(number * days).map_err(|_| out_of_range());
            let unit = unit.to_ascii_lowercase();
            let exact = match unit.as_str() {
                "microsecond" | "microseconds" | "us" => 1,
                "millisecond" | "milliseconds" | "ms" | "msec" => 1_000,
                "second" | "seconds" | "sec" | "secs" | "s" => US_PER_SECOND,
                "minute" | "minutes" | "min" | "mins" | "m" => 60 * US_PER_SECOND,
                "hour" | "hours" | "hr" | "hrs" | "h" => 3_600 * US_PER_SECOND,
                _ if !fraction.is_empty() => return Err(odd()),
                "day" | "days" | "d" => {
                    span.days += in_days(1)?;
                    continue;
                }
                "week" | "weeks" | "w" => {
                    span.days += in_days(7)?;
                    continue;
                }
                "month" | "months" | "mon" | "mons" => {
                    span.months += in_days(1)?;
                    continue;
                }
                "year" | "years" | "y" => {
                    span.months += in_days(12)?;
                    continue;
                }
                _ => return Err(odd()),
            };
            let us = i128::from(millionths) * i128::from(exact);
            if us % 1_000_000 != 0 {
                return Err(odd());
            }
            span.us += i64::try_from(us / 1_000_000).map_err(|_| out_of_range())?;
        }
        Ok(span)
    }

    pub(super) fn negate(self) -> Span {
        Span { months: -self.months, days: -self.days, us: -self.us }
    }

    pub(super) fn add(self, other: Span) -> Result<Span, SqlError> {
        let sum = || {
            Some(Span {
                months: self.months.checked_add(other.months)?,
                days: self.days.checked_add(other.days)?,
                us: self.us.checked_add(other.us)?,
            })
        };
        sum().ok_or_else(out_of_range)
    }

    /// Multiplies as PostgreSQL does: what is left of a month becomes days, and so on.
    #[allow(clippy::cast_possible_truncation)]
    pub(super) fn multiply(self, factor: f64) -> Result<Span, SqlError> {
        let rounded = |number: f64| (number * 1e6).round_ties_even() / 1e6;
        let (months, days) = (f64::from(self.months) * factor, f64::from(self.days) * factor);
        let fits = |number: f64| number.abs() < f64::from(i32::MAX);
        if !fits(months) || !fits(days) {
            return Err(out_of_range());
        }
        let left_days = rounded((months - months.trunc()) * 30.0);
        let seconds = rounded((days - days.trunc() + left_days - left_days.trunc()) * 86_400.0);
        let whole_days = (seconds / 86_400.0).trunc();
        let us =
            (self.us as f64 * factor + (seconds - whole_days * 86_400.0) * 1e6).round_ties_even();
        if us.abs() >= 9.2e18 {
            return Err(out_of_range());
        }
        let days = days.trunc() + whole_days + left_days.trunc();
        Ok(Span { months: months as i32, days: days as i32, us: us as i64 })
    }
}

impl std::fmt::Display for Span {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut text = String::new();
        let mut negative = false;
        let parts = [(self.months / 12, "year"), (self.months % 12, "mon"), (self.days, "day")];
        for (number, unit) in parts.into_iter().filter(|(number, _)| *number != 0) {
            let space = if text.is_empty() { "" } else { " " };
            let plus = if negative && number > 0 { "+" } else { "" };
            let plural = if number == 1 { "" } else { "s" };
            let _ = write!(text, "{space}{plus}{number} {unit}{plural}");
            negative = number < 0;
        }
        if text.is_empty() || self.us != 0 {
            let space = if text.is_empty() { "" } else { " " };
            let sign = if self.us < 0 {
                "-"
            } else if negative {
                "+"
            } else {
                ""
            };
            let us = self.us.unsigned_abs();
            let seconds = us / 1_000_000;
            let (hours, minutes) = (seconds / 3_600, seconds / 60 % 60);
            let _ = write!(text, "{space}{sign}{hours:02}:{minutes:02}:{:02}", seconds % 60);
            write_fraction(&mut text, i64::try_from(us % 1_000_000).unwrap_or(0));
        }
        f.write_str(&text)
    }
}

/// Adds an interval to an instant: months first, of which the last day is kept, then the rest.
pub(super) fn later(us: i64, span: Span) -> Result<i64, SqlError> {
    let mut days = us.div_euclid(US_PER_DAY);
    if span.months != 0 {
        let (year, month, day) = date_of(days);
        let months = year * 12 + month - 1 + i64::from(span.months);
        let (year, month) = (months.div_euclid(12), months.rem_euclid(12) + 1);
        days = days_of(year, month, day.min(days_in_month(year, month)));
    }
    let moved = (days + i64::from(span.days)).checked_mul(US_PER_DAY);
    let moved = moved.and_then(|moved| moved.checked_add(us.rem_euclid(US_PER_DAY)));
    let moved = moved.and_then(|moved| moved.checked_add(span.us));
    moved.ok_or_else(|| SqlError::new("22008", "timestamp out of range"))
}

/// Cuts an instant to a whole `minute`, `day` and so on.
pub(super) fn truncate(unit: &str, us: i64) -> Result<i64, SqlError> {
    let days = us.div_euclid(US_PER_DAY);
    let (year, month, _) = date_of(days);
    let whole = |step: i64| Ok(us - us.rem_euclid(step));
    match unit.to_ascii_lowercase().as_str() {
        "microseconds" => whole(1),
        "milliseconds" => whole(1_000),
        "second" => whole(US_PER_SECOND),
        "minute" => whole(60 * US_PER_SECOND),
        "hour" => whole(3_600 * US_PER_SECOND),
        "day" => Ok(days * US_PER_DAY),
        // The first day of 1970 was a Thursday, and weeks begin on Monday.
        "week" => Ok((days - (days + 3).rem_euclid(7)) * US_PER_DAY),
        "month" => Ok(days_of(year, month, 1) * US_PER_DAY),
        "quarter" => Ok(days_of(year, (month - 1) / 3 * 3 + 1, 1) * US_PER_DAY),
        "year" => Ok(days_of(year, 1, 1) * US_PER_DAY),
        other => Err(SqlError::unsupported(format!("date_trunc of the unit \"{other}\""))),
    }
}

/// Returns a field of an instant, as `extract` does.
pub(super) fn field(unit: &str, us: i64) -> Result<Numeric, SqlError> {
    let days = us.div_euclid(US_PER_DAY);
    let (year, month, day) = date_of(days);
    let whole = |number: i64| Ok(Numeric::new(number.into(), 0));
    match unit.to_ascii_lowercase().as_str() {
        "epoch" => Ok(Numeric::new(us.into(), 6)),
        "day" => whole(day),
        "month" => whole(month),
        "quarter" => whole((month - 1) / 3 + 1),
        "year" => whole(if year > 0 { year } else { year - 1 }),
        "dow" => whole((days + 4).rem_euclid(7)),
        "isodow" => whole((days + 3).rem_euclid(7) + 1),
        "doy" => whole(days - days_of(year, 1, 1) + 1),
        unit => time_field(unit, us.rem_euclid(US_PER_DAY)),
    }
}

/// Returns a field of an interval, as `extract` does.
pub(super) fn span_field(unit: &str, span: Span) -> Result<Numeric, SqlError> {
    match unit.to_ascii_lowercase().as_str() {
        "epoch" => {
            // A year has 365.25 days here, and a month 30.
            let (years, months) = (i128::from(span.months / 12), i128::from(span.months % 12));
            let quarter_days = 1_461 * years + 120 * months + 4 * i128::from(span.days);
            let us = quarter_days * i128::from(US_PER_DAY / 4) + i128::from(span.us);
            Ok(Numeric::new(us, 6))
        }
        "day" => Ok(Numeric::new(span.days.into(), 0)),
        "month" => Ok(Numeric::new((span.months % 12).into(), 0)),
        "year" => Ok(Numeric::new((span.months / 12).into(), 0)),
        unit => time_field(unit, span.us),
    }
}

fn time_field(unit: &str, us: i64) -> Result<Numeric, SqlError> {
    let whole = |number: i64| Ok(Numeric::new(number.into(), 0));
    let in_minute = us % (60 * US_PER_SECOND);
    match unit {
        "hour" => whole(us / (3_600 * US_PER_SECOND)),
        "minute" => whole(us / (60 * US_PER_SECOND) % 60),
        "second" => Ok(Numeric::new(in_minute.into(), 6)),
        "milliseconds" => Ok(Numeric::new(in_minute.into(), 3)),
        "microseconds" => whole(in_minute),
        other => Err(SqlError::unsupported(format!("extract of the field \"{other}\""))),
    }
}
