//! The cron dialect that `docs/reference/orchestrator.md` documents.
//!
//! The `croner` crate's parser is lenient: it replaces names with numbers in every field, so that
//! `0 3 * MON *` means "daily in January", and it ignores empty list items. This module parses an
//! expression strictly and rewrites it to a canonical form, which has six fields and no names.
//! Only that form reaches `croner`.

use crate::base::text::excerpt;

/// The result of parsing. An error states the cause and, if there is one, the remedy.
type CronResult<T> = Result<T, String>;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Field {
    name: &'static str,
    /// Plural of the field's unit.
    units: &'static str,
    min: u32,
    /// The highest value that `*` matches.
    max: u32,
    /// Names of the values, such as `JAN`. The first name stands for `min`.
    names: &'static [&'static str],
}

const SECOND: Field = Field { name: "second", units: "seconds", min: 0, max: 59, names: &[] };
const MINUTE: Field = Field { name: "minute", units: "minutes", min: 0, max: 59, names: &[] };
const HOUR: Field = Field { name: "hour", units: "hours", min: 0, max: 23, names: &[] };
const DAY: Field = Field { name: "day-of-month", units: "days", min: 1, max: 31, names: &[] };
const MONTH: Field = Field {
    name: "month",
    units: "months",
    min: 1,
    max: 12,
    names: &["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"],
};
const WEEKDAY: Field = Field {
    name: "day-of-week",
    units: "weekdays",
    min: 0,
    max: 6,
    names: &["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"],
};
/// Sunday is both 0 and 7. The value 7 lets a range end on Sunday.
const LAST_SUNDAY: u32 = 7;

const ALIASES: [(&str, &str); 7] = [
    ("@YEARLY", "0 0 0 1 1 *"),
    ("@ANNUALLY", "0 0 0 1 1 *"),
    ("@MONTHLY", "0 0 0 1 * *"),
    ("@WEEKLY", "0 0 0 * * 0"),
    ("@DAILY", "0 0 0 * * *"),
    ("@MIDNIGHT", "0 0 0 * * *"),
    ("@HOURLY", "0 0 * * * *"),
];

/// Returns the canonical form of `expression`: second, minute, hour, day of the month, month and
/// day of the week, separated by single spaces.
pub(crate) fn canonicalize(expression: &str) -> CronResult<String> {
    let expression = expression.trim().to_ascii_uppercase();
    if expression.starts_with('@') {
        return expand_alias(&expression);
    }
    if expression.contains("TZ=") {
        return Err("a time zone prefix is not supported; use zone".to_owned());
    }
    let fields: Vec<&str> = expression.split_whitespace().collect();
    let (second, [minute, hour, day, month, weekday]) = match fields[..] {
        [minute, hour, day, month, weekday] => ("0", [minute, hour, day, month, weekday]),
        [second, minute, hour, day, month, weekday] => {
            check_quartz_weekdays(day, weekday)?;
            (second, [minute, hour, day, month, weekday])
        }
        _ => {
            return Err(format!(
                "expected 5 fields, or 6 with seconds first, got {}",
                fields.len()
            ));
        }
    };
    let (and_prefix, weekday) = weekday.strip_prefix('+').map_or(("", weekday), |rest| ("+", rest));
    Ok(format!(
        "{} {} {} {} {} {and_prefix}{}",
        SECOND.list(second)?,
        MINUTE.list(minute)?,
        HOUR.list(hour)?,
        DAY.list(day)?,
        MONTH.list(month)?,
        WEEKDAY.list(weekday)?,
    ))
}

fn expand_alias(alias: &str) -> CronResult<String> {
    if alias.starts_with("@EVERY") {
        return Err("@every is not supported; use every_ms".to_owned());
    }
    let known = ALIASES.iter().find(|(name, _)| *name == alias);
    known.map(|(_, expansion)| (*expansion).to_owned()).ok_or_else(|| {
        let names = ALIASES.map(|(name, _)| name).join(", ").to_ascii_lowercase();
        format!("unknown alias; use one of {names}")
    })
}

/// Rejects weekday numbers in an expression that looks as if it was written for the Quartz
/// scheduler: it has six fields and a `?`. Sunday is 1 in Quartz but 0 here, so the schedule would
/// fire one day later than intended.
fn check_quartz_weekdays(day: &str, weekday: &str) -> CronResult<()> {
    let has_number = |item: &str| item.starts_with(|c: char| c.is_ascii_digit());
    if day == "?" && weekday.split([',', '-']).any(has_number) {
        return Err(format!(
            "{weekday} is ambiguous, because Sunday is 0 here but 1 in Quartz; use names such as \
             MON-FRI"
        ));
    }
    Ok(())
}

/// Parses digits only, unlike [`str::parse`], which also accepts a sign.
fn number(text: &str) -> Option<u32> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

impl Field {
    /// Parses the whole field: a comma-separated list of items.
    fn list(self, text: &str) -> CronResult<String> {
        match (self, text) {
            // `croner` treats a day field as unrestricted only if it is a plain `*`.
            (DAY | WEEKDAY, "?" | "*/1") => Ok("*".to_owned()),
            (DAY, "LW") => Ok(text.to_owned()),
            _ if text != "*" && text.split(',').any(|item| item == "*") => {
                Err(format!("* cannot be part of a list in the {} field", self.name))
            }
            _ => {
                let items = text.split(',').map(|item| self.item(item));
                Ok(items.collect::<CronResult<Vec<_>>>()?.join(","))
            }
        }
    }

    fn item(self, text: &str) -> CronResult<String> {
        if let Some((range, step)) = text.split_once('/') {
            return Ok(format!("{}/{}", self.stepped_range(range)?, self.step(step)?));
        }
        match text.split_once('-') {
            Some((first, last)) => self.range(first, last),
            None if text == "*" => Ok(text.to_owned()),
            None => self.single(text),
        }
    }

    /// Parses the part before the `/` of an item that has a step, such as `10-30` in `10-30/5`. A
    /// single value means the range from that value to the field's maximum.
    fn stepped_range(self, text: &str) -> CronResult<String> {
        if text == "*" {
            return Ok(text.to_owned());
        }
        if let Some((first, last)) = text.split_once('-') {
            return self.range(first, last);
        }
        match self.value(text)? {
            // The default daylight saving time policy depends on whether the hour field starts with
            // `*`. Rewrite `0/2` to the equivalent `*/2`, so that both get the same policy.
            first if first == self.min => Ok("*".to_owned()),
            first => Ok(format!("{first}-{}", self.max.max(first))),
        }
    }

    /// Parses the step, the number after the `/`. Rejects a step that exceeds the field's range:
    /// `*/90` would fire hourly, not every 90 minutes.
    fn step(self, text: &str) -> CronResult<u32> {
        let (size, Field { name, units, .. }) = (self.max - self.min + 1, self);
        match number(text) {
            None | Some(0) => Err(format!(
                "the step {text:?} in the {name} field is not a positive number",
                text = excerpt(text)
            )),
            Some(step) if step > size => Err(format!(
                "the step {step} exceeds the range of {size} {units}; use every_ms instead"
            )),
            Some(step) => Ok(step),
        }
    }

    fn range(self, first: &str, last: &str) -> CronResult<String> {
        let (from, mut to) = (self.value(first)?, self.value(last)?);
        if self == WEEKDAY && to == 0 && from > 0 {
            to = LAST_SUNDAY;
        }
        if from > to {
            return Err(format!(
                "the range {first}-{last} in the {} field wraps around; write it as two ranges",
                self.name
            ));
        }
        Ok(format!("{from}-{to}"))
    }

    /// Parses a value, with the modifiers that the two day fields allow: `L` (last), `W` (nearest
    /// weekday) and `#n` (the nth such weekday of the month).
    fn single(self, text: &str) -> CronResult<String> {
        if self == DAY {
            if text == "L" {
                return Ok(text.to_owned());
            }
            if let Some(day) = text.strip_suffix('W').filter(|day| number(day).is_some()) {
                return Ok(format!("{}W", self.value(day)?));
            }
        }
        if self == WEEKDAY {
            if let Some((weekday, nth)) = text.split_once('#') {
                return match nth {
                    "1" | "2" | "3" | "4" | "5" | "L" => {
                        Ok(format!("{}#{nth}", self.value(weekday)?))
                    }
                    _ => Err(format!("{text}: expected 1 to 5 or L after the #")),
                };
            }
            if let Some(Ok(weekday)) = text.strip_suffix('L').map(|weekday| self.value(weekday)) {
                return Ok(format!("{weekday}#L"));
            }
        }
        Ok(self.value(text)?.to_string())
    }

    /// Parses a number, or one of this field's own names.
    fn value(self, text: &str) -> CronResult<u32> {
        let Field { name, min, names, .. } = self;
        let max = if self == WEEKDAY { LAST_SUNDAY } else { self.max };
        let named = || (min..).zip(names).find(|(_, known)| **known == text).map(|(n, _)| n);
        number(text).filter(|n| (min..=max).contains(n)).or_else(named).ok_or_else(|| {
            let names = match names {
                [first, .., last] => format!(" or {first} to {last}"),
                _ => String::new(),
            };
            format!(
                "{text:?} is not valid in the {name} field; expected {min} to {max}{names}",
                text = excerpt(text)
            )
        })
    }
}
