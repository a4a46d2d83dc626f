//! Text for operators: durations, counts and truncation.

use std::borrow::Cow;
use std::fmt::{self, Debug, Write};
use std::time::Duration;

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// The most bytes of a value that an error quotes.
const EXCERPT_MAX: usize = 128;

/// Formats a duration, such as `0.4 s`, `41 s`, `6 min`, `3 h` or `61 days`.
pub fn format_duration(time: Duration) -> String {
    let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let rounded = |unit: u64| ms.saturating_add(unit / 2) / unit;
    match ms {
        0..SECOND if !ms.is_multiple_of(100) => format!("{ms} ms"),
        0..10_000 => format!("{}.{} s", ms / SECOND, ms % SECOND / 100),
        _ if ms < 90 * SECOND => format!("{} s", rounded(SECOND)),
        _ if ms < 90 * MINUTE => format!("{} min", rounded(MINUTE)),
        _ if ms < 48 * HOUR => format!("{} h", rounded(HOUR)),
        _ => format!("{} days", rounded(DAY)),
    }
}

/// Formats a count with a singular or plural noun, such as `1 write` or `3 writes`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Truncates `text` to at most `max` bytes, on a character boundary.
pub fn truncated(text: &str, max: usize) -> &str {
    let end = (0..=text.len().min(max)).rev().find(|at| text.is_char_boundary(*at));
    &text[..end.unwrap_or(0)]
}

/// Returns the part of a value that an error quotes: at most one line. An invalid value may be a
/// whole file that was passed by mistake.
pub fn excerpt(value: &str) -> Cow<'_, str> {
    let head = truncated(value, EXCERPT_MAX);
    // A line ending at the very end stays, because it may be what makes the value invalid.
    let line = head.split_inclusive('\n').next().unwrap_or_default();
    if line.len() == value.len() { value.into() } else { format!("{}...", line.trim_end()).into() }
}

/// Drops the middle of a very long cause. Causes from libraries and paths can hold a whole value,
/// which [`excerpt`] has had no chance to shorten.
pub(super) fn abridged(cause: String) -> String {
    if cause.len() <= 8 * EXCERPT_MAX {
        return cause;
    }
    let tail = truncated(&cause, cause.len() - 3 * EXCERPT_MAX).len();
    format!("{}...{}", truncated(&cause, 2 * EXCERPT_MAX), &cause[tail..])
}

/// Names an operation or a query by its nested enum variants, such as `Schedules Define`. The
/// result contains none of its fields.
pub fn variant_names(value: &impl Debug) -> String {
    /// Stops the formatter early, because a value can have a megabyte.
    struct Head(String);
    impl Write for Head {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.0 += text;
            if self.0.len() > 200 { Err(fmt::Error) } else { Ok(()) }
        }
    }
    let mut head = Head(String::new());
    // The error only means that the rest was skipped.
    let _ = write!(head, "{value:?}");
    let variants = head.0.split(|c: char| !c.is_ascii_alphabetic() && c != '(').next();
    let names = variants.unwrap_or_default().split('(');
    let is_variant = |name: &&str| name.starts_with(char::is_uppercase) && *name != "Component";
    Vec::from_iter(names.filter(is_variant)).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variant_names_omit_the_fields() {
        assert_eq!(variant_names(&Some(Ok::<_, ()>("Secret"))), "Some Ok");
        assert_eq!(variant_names(&Some(vec![7; 1 << 20])), "Some");
    }

    #[test]
    fn values_are_formatted_compactly() {
        let spans = [7, 400, 2_700, 41_000, 6 * MINUTE, 5 * HOUR, 61 * DAY]
            .map(Duration::from_millis)
            .map(format_duration);
        assert_eq!(spans, ["7 ms", "0.4 s", "2.7 s", "41 s", "6 min", "5 h", "61 days"]);
        assert_eq!([count(1, "write"), count(2, "write")], ["1 write", "2 writes"]);
    }
}
