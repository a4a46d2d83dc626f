//! Translates cron expressions between ThemisDB's dialect and Tenure's.
//!
//! The same text can mean different times. ThemisDB's sixth field is the year, whereas Tenure's six
//! fields start with the second. If one day field lists all its values, ThemisDB lets the other
//! field decide, whereas Tenure fires when either matches, which is every day. Each dialect also
//! has syntax that the other rejects. Both are therefore read into [`Times`], and a text is passed
//! on only if both read it alike.

use std::collections::BTreeSet;
use std::fmt;

use crate::base::CollectTree;
use crate::base::text::excerpt;
use crate::ledger::schedules::calendar::canonical_cron;

/// An error states the cause.
type CronResult<T> = Result<T, String>;

#[derive(Clone, Copy)]
struct Field {
    name: &'static str,
    min: u32,
    max: u32,
    /// Names of the values from `min` on. Their first three letters are names too.
    names: &'static [&'static str],
}

const SECOND: Field = Field { name: "second", min: 0, max: 59, names: &[] };
const MINUTE: Field = Field { name: "minute", min: 0, max: 59, names: &[] };
const HOUR: Field = Field { name: "hour", min: 0, max: 23, names: &[] };
const DAY: Field = Field { name: "day-of-month", min: 1, max: 31, names: &[] };
const MONTH: Field = Field {
    name: "month",
    min: 1,
    max: 12,
    names: &[
        "january",
        "february",
        "march",
        "april",
        "may",
        "june",
        "july",
        "august",
        "september",
        "october",
        "november",
        "december",
    ],
};
const WEEKDAY: Field = Field {
    name: "day-of-week",
    min: 0,
    max: 6,
    names: &["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"],
};
const YEAR: Field = Field { name: "year", min: 1970, max: 2199, names: &[] };
const FIELDS: [Field; 5] = [MINUTE, HOUR, DAY, MONTH, WEEKDAY];

/// A year field restricts nothing if it has all years from this one on. The year is fixed, so that
/// a schedule's validity does not depend on a clock.
const FIRST_YEAR: u32 = 2026;

/// The values of each of [`FIELDS`]. A day field that has all its values leaves the choice to the
/// other one. Otherwise a day matches if either field does.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Times([BTreeSet<u32>; 5]);

impl Times {
    /// Reads an expression as ThemisDB does.
    pub(super) fn of_themis(expression: &str) -> CronResult<Times> {
        if expression.starts_with('@') {
            return Times::of_alias(expression.trim_end_matches([' ', '\t']));
        }
        // The white space of the C locale includes the vertical tab.
        let texts = expression.split(|c: char| c.is_ascii_whitespace() || c == '\x0b');
        let texts = Vec::from_iter(texts.filter(|text| !text.is_empty()));
        let (&[minute, hour, day, month, weekday], year @ ([] | [_])) =
            texts.split_at(texts.len().min(FIELDS.len()))
        else {
            return Err(format!("expected 5 fields, or 6 with the year last, got {}", texts.len()));
        };
        let times = Times([
            MINUTE.list(minute)?,
            HOUR.list(hour)?,
            DAY.list(day)?,
            MONTH.list(month)?,
            WEEKDAY.list(weekday)?,
        ]);
        let years = YEAR.list(year.first().unwrap_or(&"*"))?;
        match (FIRST_YEAR..=YEAR.max).find(|year| !years.contains(year)) {
            Some(missing) => Err(format!(
                "the sixth field is the year and excludes {missing}, but a schedule cannot be \
                 limited to certain years; write * there, and disable the schedule when it is over"
            )),
            None => Ok(times),
        }
    }

    fn of_alias(alias: &str) -> CronResult<Times> {
        if alias == "@reboot" {
            return Err("never fires in ThemisDB; trigger a job at startup instead".to_owned());
        }
        // The dialects have the same aliases, but ThemisDB is strict about their spelling.
        let is_plain = alias.bytes().skip(1).all(|byte| byte.is_ascii_lowercase());
        Times::of_tenure(alias).ok().filter(|_| is_plain).ok_or_else(|| {
            "ThemisDB has no such alias; use one such as @daily, in lower case".to_owned()
        })
    }

    /// Reads an expression as Tenure does. Fails if ThemisDB's dialect cannot express it.
    pub(super) fn of_tenure(expression: &str) -> CronResult<Times> {
        let canonical = canonical_cron(expression)?;
        if canonical.contains(['L', 'W', '#']) {
            return Err("ThemisDB has no day modifiers".to_owned());
        }
        let [second, minute, hour, day, month, weekday] = Vec::from_iter(canonical.split(' '))[..]
        else {
            return Err("expected 6 fields in the canonical form".to_owned());
        };
        if !SECOND.list(second)?.iter().eq(&[0]) {
            return Err("ThemisDB has no field for seconds".to_owned());
        }
        let (needs_both, weekday) =
            weekday.strip_prefix('+').map_or((false, weekday), |rest| (true, rest));
        let mut days = DAY.list(day)?;
        let with_sunday_as_7 = Field { max: 7, ..WEEKDAY }.list(weekday)?;
        let mut weekdays = with_sunday_as_7.iter().map(|number| number % 7).collect_tree();
        let has_full_field = DAY.is_full(&days) || WEEKDAY.is_full(&weekdays);
        if needs_both && !has_full_field {
            return Err("ThemisDB cannot require both day fields to match".to_owned());
        }
        if !needs_both && has_full_field && day != "*" && weekday != "*" {
            (days, weekdays) = (DAY.list("*")?, WEEKDAY.list("*")?);
        }
        Ok(Times([MINUTE.list(minute)?, HOUR.list(hour)?, days, MONTH.list(month)?, weekdays]))
    }

    /// Returns `preferred` if Tenure reads it as these times, or else a text that it does.
    pub(super) fn for_tenure(&self, preferred: &str) -> String {
        self.spell(preferred, Times::of_tenure)
    }

    /// Returns `preferred` if ThemisDB reads it as these times, or else a text that it does.
    pub(super) fn for_themis(&self, preferred: &str) -> String {
        self.spell(preferred, Times::of_themis)
    }

    fn spell(&self, preferred: &str, read: fn(&str) -> CronResult<Times>) -> String {
        if read(preferred).as_ref() == Ok(self) { preferred.to_owned() } else { self.to_string() }
    }
}

/// Writes five fields of numbers, ranges and `*`, which mean the same in both dialects.
impl fmt::Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts = FIELDS.iter().zip(&self.0).map(|(field, values)| field.text(values));
        f.write_str(&Vec::from_iter(texts).join(" "))
    }
}

/// Parses digits only, unlike [`str::parse`], which also accepts a sign.
fn number(text: &str) -> Option<u32> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

impl Field {
    fn is_full(self, values: &BTreeSet<u32>) -> bool {
        values.iter().copied().eq(self.min..=self.max)
    }

    fn text(self, values: &BTreeSet<u32>) -> String {
        if self.is_full(values) {
            return "*".to_owned();
        }
        let values = Vec::from_iter(values.iter().copied());
        let ranges = values.chunk_by(|a, b| a + 1 == *b).map(|range| match range {
            [first, .., last] => format!("{first}-{last}"),
            single => single.iter().map(u32::to_string).collect(),
        });
        Vec::from_iter(ranges).join(",")
    }

    /// Parses a whole field in ThemisDB's syntax, which allows a comma after the last item.
    fn list(self, text: &str) -> CronResult<BTreeSet<u32>> {
        let mut values = BTreeSet::new();
        for item in text.strip_suffix(',').unwrap_or(text).split(',') {
            let (range, step) = item.split_once('/').map_or((item, None), |(r, s)| (r, Some(s)));
            let (first, last) = match range.split_once('-') {
                Some((first, last)) => (self.value(first)?, self.value(last)?),
                None if range == "*" => (self.min, self.max),
                None if step.is_some() => (self.value(range)?, self.max),
                None => (self.value(range)?, self.value(range)?),
            };
            if first > last {
                let (range, name) = (excerpt(range), self.name);
                return Err(format!(
                    "the range {range} in the {name} field wraps around; write it as two ranges"
                ));
            }
            values.extend((first..=last).step_by(step.map_or(Ok(1), |step| self.step(step))?));
        }
        Ok(values)
    }

    /// Parses a step. ThemisDB reads the signed 32-bit number at its start, and ignores the rest.
    fn step(self, text: &str) -> CronResult<usize> {
        let digits = text.strip_prefix('+').unwrap_or(text).split(|c: char| !c.is_ascii_digit());
        let step = digits.take(1).find_map(|digits| digits.parse::<i32>().ok());
        step.and_then(|step| usize::try_from(step).ok()).filter(|step| *step > 0).ok_or_else(|| {
            let (text, name) = (excerpt(text), self.name);
            format!("the step {text:?} in the {name} field is not a positive number")
        })
    }

    fn value(self, text: &str) -> CronResult<u32> {
        let Field { name, min, max, names } = self;
        let is_name = |known: &str| {
            text.eq_ignore_ascii_case(known) || text.eq_ignore_ascii_case(&known[..3])
        };
        let named = || (min..).zip(names).find(|(_, known)| is_name(known)).map(|(n, _)| n);
        number(text).filter(|n| (min..=max).contains(n)).or_else(named).ok_or_else(|| {
            let (text, or_name) = (excerpt(text), if names.is_empty() { "" } else { " or a name" });
            format!(
                "{text:?} is not valid in ThemisDB's {name} field; expected {min} to {max}{or_name}"
            )
        })
    }
}
