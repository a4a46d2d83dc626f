//! Durations on the command line, and timestamps in output.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};

/// Units of a duration, in seconds. `ms` must be tried before `s`, because `250ms` also ends in
/// `s`.
const UNITS: [(&str, f64); 6] =
    [("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3600.0), ("d", 86_400.0), ("w", 604_800.0)];

/// The longest duration, about 100 years. Adding it to an `Instant` cannot overflow.
const DURATION_MAX: Duration = Duration::from_secs(36_500 * 86_400);

/// Parses a duration such as `1.5`, `250ms` or `2h`. The default unit is the second.
///
/// # Errors
/// A description of the expected format, if `text` is not a valid duration.
pub fn duration(text: &str) -> Result<Duration, &'static str> {
    let with_unit = |(unit, seconds): &(&str, f64)| Some((text.strip_suffix(unit)?, *seconds));
    let (number, unit) = UNITS.iter().find_map(with_unit).unwrap_or((text, 1.0));
    number
        .parse::<f64>()
        .ok()
        .and_then(|number| Duration::try_from_secs_f64(number * unit).ok())
        .filter(|duration| *duration <= DURATION_MAX)
        .ok_or("expected seconds, or a duration such as 250ms, 30s, 5m, 2h or 1d")
}

/// Formats Unix time in milliseconds as RFC 3339 local time, in whole seconds.
pub fn local_time(unix_ms: impl TryInto<i64>) -> String {
    let time = unix_ms.try_into().ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let local = time.unwrap_or(Timestamp::MAX).to_zoned(TimeZone::system());
    local.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
}

/// Formats Unix time in milliseconds as RFC 3339 time in UTC, with milliseconds only if they are
/// nonzero.
pub fn utc_time(unix_ms: i64) -> String {
    let time = Timestamp::from_millisecond(unix_ms).unwrap_or(Timestamp::MAX);
    let digits = if unix_ms % 1000 == 0 { 0 } else { 3 };
    format!("{:.digits$}", time.display_with_offset(Offset::UTC))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_an_optional_unit() {
        for (text, ms) in [("0", 0), ("1.5", 1500), ("250ms", 250), ("2m", 120_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)));
        }
        for text in ["", "s", "-1", "nan", "inf", "1e18", "1y"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
