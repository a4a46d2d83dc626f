//! This machine's time zones, and where they disagree with Tenure's.
//!
//! Cron starts a job by the machine's zone files. Ticks follow the zone data that is built into
//! Tenure, so that all machines compute the same ones. If cron is ahead of that data, the tick that
//! is due is still the previous one, which has run, and the job would be skipped without a word.

use std::path::Path;

use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use tenure::base::user_file::UserFile;
use tenure::ledger::schedules::calendar::{self, Calendar, zone_data};

use crate::error::{Error, Result};
use crate::settings;

const LOCAL_TIME: &str = "/etc/localtime";
const ZONE_DIRECTORY: &str = "/usr/share/zoneinfo";
/// How far ahead the status looks for a disagreement. It covers both changes of a year.
const OUTLOOK_HOURS: i64 = 366 * 24;
/// How long after a matching time a start may still be cron's.
pub const CRON_DELAY_MS: i64 = 5 * 60_000;

/// A time zone in which cron may be reading the crontab.
pub struct MachineZone {
    /// The zone's name, or the path of its file.
    setting: String,
    /// `None` if the zone's file is in no zone database.
    name: Option<String>,
    /// `None` if the machine has no valid file for the zone.
    rules: Option<TimeZone>,
}

/// Returns the zones that `CRON_TZ`, `TZ` and `/etc/localtime` select, in that order. Which of them
/// applies depends on the implementation of cron, and on where the variable was set.
pub fn machine_zones() -> Result<Vec<MachineZone>> {
    let directory = settings::variable("TZDIR")?.unwrap_or_else(|| ZONE_DIRECTORY.to_owned());
    let variables = [settings::variable("CRON_TZ")?, settings::variable("TZ")?];
    let selected = variables.iter().flatten().map(|value| value.trim_start_matches(':'));
    Ok(selected.chain([LOCAL_TIME]).map(|zone| MachineZone::read(zone, &directory)).collect())
}

/// Returns the names of the zones that may apply to `cron` without `--zone`. There is at least one,
/// and the same tick is due in all of them.
///
/// Cron evidently uses a zone in which the expression matches closest to `now`. If it matches in
/// none within [`CRON_DELAY_MS`], then the first zone applies.
pub fn default_names<'a>(
    zones: &'a [MachineZone],
    cron: &str,
    now: Timestamp,
) -> Result<Vec<&'a str>> {
    let now_ms = now.as_millisecond();
    let ticks = Vec::from_iter(zones.iter().filter_map(|zone| {
        let name = zone.name.as_deref()?;
        let tick_ms = Calendar::of_job(cron, name, 0).ok()?.due(now_ms)?;
        (now_ms - tick_ms < CRON_DELAY_MS).then_some((name, tick_ms))
    }));
    if let Some((_, closest_ms)) = ticks.iter().min_by_key(|(_, ms)| ms.abs_diff(now_ms)) {
        let closest = ticks.iter().filter(|(_, ms)| ms == closest_ms);
        return Ok(closest.map(|(name, _)| *name).collect());
    }
    let Some(zone) = zones.first() else { return Ok(vec!["UTC"]) };
    // Do not guess: machines that use different zones would run the job twice.
    zone.name.as_deref().map(|name| vec![name]).ok_or_else(|| {
        let file = &zone.setting;
        Error::usage(format!("cannot determine the time zone name from {file}; pass --zone"))
    })
}

/// Describes the first disagreement about one of this machine's zones in the coming year.
pub fn coming_conflict(now: Timestamp) -> Option<String> {
    machine_zones().ok()?.iter().find_map(|zone| {
        let (name, rules) = (zone.name.as_deref()?, zone.rules.as_ref()?);
        let ours = calendar::zone(name).ok()?;
        // `TimeZone::following` does not end for a file that has no rule for the future.
        let hours =
            (0..OUTLOOK_HOURS).map(|hours| now.checked_add(SignedDuration::from_hours(hours)));
        let differs = |at: &Timestamp| rules.to_offset(*at) != ours.to_offset(*at);
        let at = hours.flatten().find(differs)?;
        let conflict = describe(name, rules.to_offset(at), ours.to_offset(at));
        Some(format!("{}, {conflict}", at.strftime("on %F")))
    })
}

/// A start by cron that does not correspond to the tick that is due.
pub struct StrayStart {
    /// When cron was due to start the job, in Unix ms.
    pub at_ms: i64,
    /// Whether the machine has other rules for the ticks' zone, as opposed to another zone.
    pub has_other_rules: bool,
    /// The disagreement and its remedy.
    pub message: String,
}

impl MachineZone {
    fn read(setting: &str, directory: &str) -> MachineZone {
        let file = Path::new(directory).join(setting);
        let data = UserFile::open_unprotected(&file).ok();
        let rules = data.and_then(|data| TimeZone::tzif(setting, data.bytes()).ok());
        let (name, rules) = match file.canonicalize() {
            _ if !setting.starts_with('/') => {
                (Some(setting.to_owned()), rules.or_else(|| TimeZone::posix(setting).ok()))
            }
            Ok(file) => {
                let name = file.to_str().and_then(|file| file.split_once("/zoneinfo/"));
                (name.map(|(_, name)| name.to_owned()), rules)
            }
            Err(_) => (Some("UTC".to_owned()), Some(TimeZone::UTC)),
        };
        MachineZone { setting: setting.to_owned(), name, rules }
    }

    /// Returns the latest time at which `cron` has matched in this zone, unless that start belongs
    /// to `tick_ms`, the tick that is due `now` in `zone`, or to an earlier tick.
    pub fn stray_start(
        &self,
        cron: &str,
        zone: &str,
        tick_ms: i64,
        now: Timestamp,
    ) -> Option<StrayStart> {
        let ours = calendar::zone(zone).ok()?;
        let offset = self.rules.as_ref()?.to_offset(now);
        if offset == ours.to_offset(now) {
            return None;
        }
        let ms = |offset: Offset| i64::from(offset.seconds()) * 1000;
        // The ticks of UTC are the readings of a wall clock that match.
        let readings = Calendar::of_job(cron, "UTC", 0).ok()?;
        let reading = readings.due(now.as_millisecond() + ms(offset))?;
        let at_ms = reading - ms(offset);
        // A machine that is behind only starts the tick late, unless an earlier start has taken it.
        let tick_reading = tick_ms + ms(ours.to_offset(Timestamp::from_millisecond(tick_ms).ok()?));
        let is_late = reading == tick_reading
            && readings.latest(reading - 1).is_none_or(|earlier| earlier - ms(offset) < tick_ms);
        if at_ms <= tick_ms || is_late {
            return None;
        }
        let name = self.name.as_deref().unwrap_or(&self.setting);
        let has_other_rules = name.eq_ignore_ascii_case(zone);
        let cause = if has_other_rules {
            describe(zone, offset, ours.to_offset(now))
        } else {
            format!(
                "this machine's zone is {name} (UTC{offset}), but the ticks are in {zone}; write \
                 the crontab for the same instants as --cron, or change --zone on every machine"
            )
        };
        let time = Timestamp::from_millisecond(reading).ok()?.strftime("%F %R");
        let message = format!("{time} on this machine is not a tick: {cause}");
        Some(StrayStart { at_ms, has_other_rules, message })
    }
}

fn describe(zone: &str, theirs: Offset, ours: Offset) -> String {
    // The names of the fixed zones have the opposite sign, and exist only for whole hours.
    let fixed = match theirs.seconds() {
        seconds if seconds % 3600 == 0 => format!("Etc/GMT{:+}", -seconds / 3600),
        _ => "UTC".to_owned(),
    };
    format!(
        "{zone} is UTC{theirs} on this machine, but UTC{ours} in Tenure's zone data ({}); update \
         the older of the two, or give the schedule in the zone {fixed} on every machine",
        zone_data()
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Starts the job at each hour of a day that matches on a machine `hours` east of UTC. Returns
    /// the hours of the starts that are stray.
    fn stray_hours(cron: &str, hours: i8) -> Vec<i8> {
        let rules = TimeZone::fixed(Offset::constant(hours));
        let name = Some("Asia/Tokyo".to_owned());
        let machine = MachineZone { setting: String::new(), name, rules: Some(rules.clone()) };
        let (ticks, readings) = (
            Calendar::of_job(cron, "Asia/Tokyo", 0).unwrap(),
            Calendar::of_job(cron, "UTC", 0).unwrap(),
        );
        let is_stray = |hour: &i8| {
            let time = jiff::civil::date(2026, 3, 1).at(*hour, 0, 0, 0);
            let reading = Offset::UTC.to_timestamp(time).unwrap().as_millisecond();
            let now = rules.to_timestamp(time).unwrap();
            let tick_ms = ticks.due(now.as_millisecond()).unwrap();
            readings.latest(reading) == Some(reading)
                && machine.stray_start(cron, "Asia/Tokyo", tick_ms, now).is_some()
        };
        (0..24).filter(is_stray).collect()
    }

    #[test]
    fn default_zone_is_the_one_in_which_cron_has_started_the_job() {
        let (variable, machine) = ("Asia/Kathmandu", "Europe/Berlin");
        let zones = [variable, machine].map(|name| MachineZone::read(name, ZONE_DIRECTORY));
        for (cron, now, expected) in [
            ("0 3 * * *", "03:00:01+05:45", vec![variable]),
            ("0 3 * * *", "03:00:01+01:00", vec![machine]),
            ("0 3 * * *", "02:59:40+01:00", vec![machine]),
            ("0 3 * * *", "03:04:59+01:00", vec![machine]),
            ("0 3 * * *", "03:05:00+01:00", vec![variable]),
            ("*/2 * * * *", "03:00:20+01:00", vec![machine]),
            ("*/2 * * * *", "03:00:20+05:45", vec![variable]),
            ("* * * * *", "03:00:01+01:00", vec![variable, machine]),
        ] {
            let start = format!("2026-03-01T{now}").parse().unwrap();
            let names = default_names(&zones, cron, start).ok();
            assert_eq!(names, Some(expected), "{cron} at {now}");
        }
    }

    #[test]
    fn start_is_stray_unless_it_has_a_tick_of_its_own() {
        for (cron, hours, stray) in [
            ("0 3 1 * *", 9, &[][..]),
            ("0 3 1 * *", 10, &[3]),
            ("0 3 1 * *", 8, &[]),
            ("0 * * * *", 10, &[]),
            ("0 * * * *", 8, &[]),
            ("0 9-17 * * *", 10, &[9]),
            ("0 9-17 * * *", 8, &[17]),
        ] {
            assert_eq!(stray_hours(cron, hours), stray, "{cron} at UTC+{hours}");
        }
    }
}
