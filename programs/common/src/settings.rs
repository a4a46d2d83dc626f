//! The library's settings, from a file, from `TENURE_*` variables and from flags, in increasing
//! order of precedence.
//!
//! Only variables that are named after a setting are read. Other `TENURE_*` variables are ignored,
//! because they occur in normal use: `tenure lock` sets some, and Kubernetes sets several for a
//! service named `tenure`.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::env::{self, VarError};
use std::fmt::Display;
use std::path::PathBuf;

use tenure::base::config::{SETTINGS, Setting, SettingType};
use tenure::base::escape::shell_quote;
use tenure::base::settings_file::{self, variable_name};
use tenure::base::suggestions::did_you_mean;
use tenure::base::text::excerpt;
use tenure::base::user_file::FILE_MAX;
use tenure::base::{self, Config, Status};

use crate::error::{Error, Result};
use crate::files::{InputFile, NOT_A_STREAM, STANDARD_STREAM, named_path};

/// Settings that only a member has. If any of them is set, the configuration describes a member.
const MEMBER_ROLE: [&str; 4] = ["data_dir", "listen", "peers", "seeds"];

/// Further settings that belong to one member. A client that applied them would claim that
/// member's name or ports.
const MEMBER_DETAILS: [&str; 9] = [
    "advertise",
    "advertise_clients",
    "first_token",
    "gossip_advertise",
    "gossip_listen",
    "listen_clients",
    "node_id",
    "ops_listen",
    "take_over",
];

/// Settings that a client has no use for, even if the member's role is given elsewhere.
const NEVER_FOR_CLIENTS: [&str; 2] = ["acl_file", "join_token"];

/// Settings that `tenure node` applies itself. The library does not know them.
const NODE_COMMAND: [Setting; 6] = [
    text_setting("sentinel_alternate_password_file", "path"),
    text_setting("sentinel_listen", "host:port"),
    text_setting("sentinel_password_file", "path"),
    text_setting("sentinel_peers", "host:port,..."),
    text_setting("sentinel_tls_cert", "path"),
    text_setting("sentinel_tls_key", "path"),
];

const fn text_setting(name: &'static str, format: &'static str) -> Setting {
    Setting { name, value_type: SettingType::Text(format), default: "", description: "" }
}

/// This setting belongs to a database server that shares the file or the environment.
const SERVER_ADDRESS: &str = "failsafe_listen";

/// Returns the library's settings that a client takes from a file. The Python package calls it, so
/// that it reads a file as the command does.
///
/// # Errors
/// An I/O error, or a usage error that names the line of an invalid setting.
pub fn read_client_file(path: PathBuf) -> Result<BTreeMap<String, String>> {
    let path = named_path(path).map_err(|cause| Error::usage(format!("config: {cause}")))?;
    let mut settings = Settings::default();
    settings.load(&InputFile::from(path.into_os_string()))?;
    settings.remove_member_settings();
    settings.remove(SERVER_ADDRESS);
    Ok(settings.into_library_settings())
}

/// Returns the library's settings that a client takes from `--config`, the environment, `--set` and
/// `--connect`, with absolute paths. It serves the programs that are written in Python.
///
/// # Errors
/// An I/O error, or a usage error that names the source of an invalid setting.
pub fn read_client_options(
    config: Option<PathBuf>,
    assignments: Vec<String>,
    connect: Option<String>,
) -> Result<BTreeMap<String, String>> {
    let config = config.map(|path| InputFile::from(path.into_os_string()));
    let sources = Sources { connect, config, loaded: OnceCell::new(), assignments };
    let settings = sources.for_client()?;
    let config = settings.to_config()?.with_absolute_paths()?;
    let names = settings.into_library_settings().into_keys();
    names.map(|name| Ok((name.clone(), config.get(&name)?.to_owned()))).collect()
}

/// The options that select settings.
#[derive(clap::Args)]
pub struct Sources {
    /// Addresses of one or more cluster members [env: TENURE_CONNECT]
    #[arg(long, global = true, value_name = "HOST:PORT,...")]
    connect: Option<String>,
    /// Read settings from FILE, one `key = value` per line [env: TENURE_CONFIG]
    #[arg(long, global = true, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    config: Option<InputFile>,
    /// The settings in the file, which may be a stream that can be read only once.
    #[arg(skip)]
    loaded: OnceCell<Settings>,
    /// The values of `--set`.
    #[arg(skip)]
    pub assignments: Vec<String>,
}

impl Sources {
    /// Returns the settings for a member. `connect` is omitted, so that a member and the commands
    /// that administer it can share a file or an environment.
    pub fn for_member(&self) -> Result<Settings> {
        let mut settings = self.ambient()?;
        settings.remove("connect");
        self.apply_flags(settings)
    }

    /// Returns the settings for a client. If the file and the environment describe a member, the
    /// member's own settings are omitted.
    pub fn for_client(&self) -> Result<Settings> {
        let mut settings = self.ambient()?;
        settings.remove_member_settings();
        self.apply_flags(settings)
    }

    /// Returns the options, quoted for a shell, that a suggested command needs to reach the same
    /// cluster.
    pub fn connection_options(&self) -> Vec<String> {
        let option = |name: &str, value: &str| format!("--{name} {}", shell_quote(value));
        let file = self.config.as_ref().and_then(InputFile::reusable_path);
        let mut options =
            Vec::from_iter(file.map(|path| option("config", &path.to_string_lossy())));
        options.extend(self.connect.iter().map(|addresses| option("connect", addresses)));
        let assignments = self.assignments.iter().filter(|text| !text.starts_with("join_token"));
        options.extend(assignments.map(|assignment| option("set", assignment)));
        options
    }

    fn file_settings(&self) -> Result<&Settings> {
        if let Some(settings) = self.loaded.get() {
            return Ok(settings);
        }
        let mut settings = Settings::default();
        let from_environment = env::var_os("TENURE_CONFIG").filter(|path| !path.is_empty());
        if let Some(file) = self.config.clone().or(from_environment.map(InputFile::from)) {
            settings.load(&file)?;
        }
        Ok(self.loaded.get_or_init(|| settings))
    }

    /// Returns the settings from the file and the environment.
    fn ambient(&self) -> Result<Settings> {
        let mut settings = self.file_settings()?.clone();
        for setting in setting_names() {
            let name = variable_name(setting);
            if let Some(value) = variable(&name)? {
                settings.set(setting, &value).map_err(|error| located(&name, &error))?;
            }
        }
        settings.remove(SERVER_ADDRESS);
        Ok(settings)
    }

    fn apply_flags(&self, mut settings: Settings) -> Result<Settings> {
        for assignment in &self.assignments {
            settings.assign(assignment).map_err(|error| located("--set", &error))?;
        }
        if let Some(addresses) = &self.connect {
            settings.set("connect", addresses)?;
        }
        Ok(settings)
    }
}

/// The settings that were given explicitly. All values have been validated.
#[derive(Clone, Debug, Default)]
pub struct Settings(BTreeMap<String, String>);

impl Settings {
    /// Returns a setting's value, if one was given.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Sets a value.
    ///
    /// # Errors
    /// A usage error for an unknown setting or an invalid value.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        if !is_setting(name) {
            return Err(unknown(name));
        }
        if value == STANDARD_STREAM && is_path(name) {
            return Err(Error::usage(format!("{name}: {NOT_A_STREAM}")));
        }
        if !is_for_node_command(name) {
            Config::new().set(name, value)?;
        }
        self.0.insert(name.to_owned(), value.to_owned());
        Ok(())
    }

    /// Sets a value unless one was given.
    ///
    /// # Errors
    /// See [`Settings::set`].
    pub fn set_default(&mut self, name: &str, value: &str) -> Result<()> {
        if self.0.contains_key(name) { Ok(()) } else { self.set(name, value) }
    }

    /// Returns the configuration for opening a node.
    ///
    /// # Errors
    /// See [`Config::set`].
    pub fn to_config(&self) -> Result<Config> {
        let mut config = Config::new();
        for (name, value) in &self.0 {
            if !is_for_node_command(name) {
                config.set(name, value)?;
            }
        }
        Ok(config)
    }

    /// Restores the default of a setting.
    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    fn remove_member_settings(&mut self) {
        NEVER_FOR_CLIENTS.iter().for_each(|name| self.remove(name));
        if MEMBER_ROLE.iter().any(|name| self.get(name).is_some()) {
            MEMBER_ROLE.iter().chain(&MEMBER_DETAILS).for_each(|name| self.remove(name));
        }
    }

    fn assign(&mut self, assignment: &str) -> Result<()> {
        let (name, value) =
            assignment.split_once('=').ok_or_else(|| Error::usage("expected key = value"))?;
        self.set(name.trim(), value.trim())
    }

    fn load(&mut self, file: &InputFile) -> Result<()> {
        let mut set = |name: &str, value: &str| {
            let result = self.set(name, value);
            result.map_err(|error| base::Error::new(Status::InvalidArgument, error.to_string()))
        };
        settings_file::parse(&file.read_text(FILE_MAX)?, &NODE_COMMAND, &mut set)
            .map_err(|error| Error::usage(format!("{file}, {}", error.message())))
    }

    /// Returns the settings that the library of a client knows.
    fn into_library_settings(mut self) -> BTreeMap<String, String> {
        self.0.retain(|name, _| !is_for_node_command(name));
        self.0
    }
}

/// Returns the value of an environment variable. An empty variable counts as unset.
pub fn variable(name: &str) -> Result<Option<String>> {
    match env::var(name) {
        Ok(value) => Ok(Some(value).filter(|value| !value.is_empty())),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => {
            Err(Error::usage(format!("cannot read {name}: it is not UTF-8")))
        }
    }
}

fn setting_names<'a>() -> impl Iterator<Item = &'a str> {
    SETTINGS.iter().copied().chain(NODE_COMMAND).map(|setting| setting.name)
}

fn is_for_node_command(name: &str) -> bool {
    NODE_COMMAND.iter().any(|setting| setting.name == name)
}

fn is_setting(name: &str) -> bool {
    setting_names().any(|setting| setting == name)
}

fn is_path(setting: &str) -> bool {
    setting.contains("tls_") || setting.ends_with("_file") || setting.ends_with("_dir")
}

fn unknown(name: &str) -> Error {
    let hint = if is_setting(&format!("{name}_ms")) {
        format!("; did you mean {name}_ms (in milliseconds)?")
    } else {
        did_you_mean(name, setting_names())
    };
    Error::usage(format!("unknown setting {}{hint}", excerpt(name)))
}

fn located(source: impl Display, error: &Error) -> Error {
    Error::usage(format!("{source}: {error}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn member_settings_exist() {
        assert!(
            MEMBER_ROLE
                .iter()
                .chain(&MEMBER_DETAILS)
                .chain(&NEVER_FOR_CLIENTS)
                .all(|name| is_setting(name))
        );
    }

    #[test]
    fn no_variable_has_two_meanings() {
        let others = "CONFIG LOG_LEVEL LOG_FORMAT LOCK_KEY LOCK_TOKEN JOB TICK TOKEN";
        let mut names: BTreeSet<_> = others.split(' ').map(variable_name).collect();
        for name in setting_names().map(variable_name) {
            // Kubernetes derives variables with these suffixes from the name of every service in
            // the namespace. A service named `tenure` must not change a setting by accident.
            assert!(!name.ends_with("_PORT") && !name.ends_with("_SERVICE_HOST"), "{name}");
            assert!(names.insert(name.clone()), "{name}");
        }
    }
}
