//! The options of `group create` and `group alter`, which derive from the table of group settings.

use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command};
use tenure::base::config::{Setting, SettingType};
use tenure::replication::{GROUP_SETTINGS, GroupConfig, GroupSettingKind};

use crate::time;

/// The settings on a command line. Only a new group takes the settings that cannot be altered.
pub struct SettingOptions<const IS_NEW: bool>(pub GroupConfig);

impl<const IS_NEW: bool> SettingOptions<IS_NEW> {
    fn settings() -> impl Iterator<Item = &'static Setting> {
        let rows =
            GROUP_SETTINGS.iter().filter(|row| IS_NEW || row.kind != GroupSettingKind::Fixed);
        rows.map(|row| &row.setting)
    }
}

impl<const IS_NEW: bool> clap::Args for SettingOptions<IS_NEW> {
    fn augment_args(command: Command) -> Command {
        command.args(Self::settings().flat_map(options))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const IS_NEW: bool> clap::FromArgMatches for SettingOptions<IS_NEW> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut options = SettingOptions(GroupConfig::new());
        options.update_from_arg_matches(matches)?;
        Ok(options)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for setting in Self::settings() {
            if let Some(value) = value(setting, matches)
                && let Err(error) = self.0.set(setting.name, &value)
            {
                return Err(clap::Error::raw(ErrorKind::InvalidValue, error.message()));
            }
        }
        Ok(())
    }
}

fn is_flag(setting: &Setting) -> bool {
    matches!(setting.value_type, SettingType::Choice(["false", "true"]))
}

fn is_duration(setting: &Setting) -> bool {
    setting.name.ends_with("_ms")
}

/// Returns the option's name. Durations are in seconds, as everywhere in the command.
fn option_name(setting: &Setting) -> String {
    setting.name.trim_end_matches("_ms").replace('_', "-")
}

fn options(setting: &Setting) -> Vec<Arg> {
    let name = option_name(setting);
    let description = setting.description.trim_end_matches('.');
    let option = Arg::new(&name).long(&name).help(description);
    if is_flag(setting) {
        let off = Arg::new(format!("no-{name}")).long(format!("no-{name}")).conflicts_with(&name);
        let off = off.help(format!("Turn --{name} off"));
        return vec![option.action(ArgAction::SetTrue), off.action(ArgAction::SetTrue)];
    }
    if is_duration(setting) {
        let mut option = option.value_name("SECONDS").value_parser(time::duration);
        if let Ok(default) = setting.default.parse().map(Duration::from_millis) {
            option = option.help(format!("{description}. Defaults to {} s", default.as_secs_f64()));
        }
        return vec![option];
    }
    vec![match setting.value_type {
        SettingType::Choice(choices) => {
            option.value_name(name.to_uppercase()).value_parser(PossibleValuesParser::new(choices))
        }
        _ => option.value_name("N"),
    }]
}

fn value(setting: &Setting, matches: &ArgMatches) -> Option<String> {
    let name = option_name(setting);
    if is_flag(setting) {
        let is_on = matches.get_flag(&name);
        return (is_on || matches.get_flag(&format!("no-{name}"))).then(|| is_on.to_string());
    }
    if is_duration(setting) {
        return matches.get_one::<Duration>(&name).map(|time| time.as_millis().to_string());
    }
    matches.get_one::<String>(&name).cloned()
}
