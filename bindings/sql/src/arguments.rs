//! Command-line parsing. The options follow the conventions of `tenure`.

use std::path::PathBuf;

use tenure::admin::UserClass;
use tenure::base::Config;
use tenure_sql::ServerOptions;

/// Text of `--help`.
pub const HELP: &str = "\
usage: tenure-sql [--connect HOST:PORT,...] [--listen HOST:PORT] [...]

Answers psql, drivers and Grafana with the tables of a cluster.

  --connect HOST:PORT,...  addresses of members, any of them will do (default: $TENURE_CONNECT)
  --config FILE            read settings of the client from FILE: key = value lines
  --set KEY=VALUE          a setting of docs/configuration.md
  --listen HOST:PORT       where to listen (default: 127.0.0.1:5433)
  --users FILE             who may connect; without it everybody on this machine may read
  --tls-cert FILE          certificate of the server, PEM; all connections are then encrypted
  --tls-key FILE           its key, PEM
  --add-user NAME:CLASS    print a line for FILE of --users, and end; the password is read from the
                           input, CLASS is viewer, operator or owner
  --version, --help";

/// Default listen address, one port above PostgreSQL's.
const LISTEN: &str = "127.0.0.1:5433";

/// The action that the command line selects.
#[derive(Debug)]
pub enum Command {
    Help,
    Version,
    AddUser(NewUser),
    Serve(Box<ServeArguments>),
}

/// The argument of `--add-user`.
#[derive(Debug)]
pub struct NewUser {
    pub name: String,
    pub class: UserClass,
}

/// Options for running the server.
#[derive(Debug)]
pub struct ServeArguments {
    /// Settings of the cluster client.
    pub client: Config,
    pub listen: String,
    pub options: ServerOptions,
}

/// Parses the arguments that follow the program name.
///
/// # Errors
/// Returns a usage error message.
pub fn parse(arguments: impl Iterator<Item = String>) -> Result<Command, String> {
    let mut arguments = arguments.flat_map(|argument| match argument.split_once('=') {
        Some((name, value)) if name.starts_with("--") => vec![name.to_owned(), value.to_owned()],
        _ => vec![argument],
    });
    let mut connect = std::env::var("TENURE_CONNECT").unwrap_or_default();
    let (mut listen, mut options) = (LISTEN.to_owned(), ServerOptions::default());
    let (mut certificate, mut key) = (None, None);
    let (mut config, mut settings) = (Config::new(), Vec::new());
    while let Some(name) = arguments.next() {
        match name.as_str() {
            "--help" | "-h" => return Ok(Command::Help),
            "--version" => return Ok(Command::Version),
            _ => {}
        }
        let mut value = || arguments.next().ok_or_else(|| format!("{name} needs a value"));
        match name.as_str() {
            "--connect" => connect = value()?,
            "--listen" => listen = value()?,
            "--config" => {
                let path = value()?;
                let text = std::fs::read_to_string(&path).map_err(|e| format!("{path}: {e}"))?;
                config.load(&text).map_err(|e| format!("{path}: {}", e.message()))?;
            }
            "--set" => settings.push(value()?),
            "--users" => options.users = Some(PathBuf::from(value()?)),
            "--tls-cert" => certificate = Some(PathBuf::from(value()?)),
            "--tls-key" => key = Some(PathBuf::from(value()?)),
            "--add-user" => return new_user(&value()?).map(Command::AddUser),
            _ => return Err(format!("{name}: no argument is called so")),
        }
    }
    for setting in settings {
        let wrong = || format!("--set {setting}: expected KEY=VALUE");
        let (name, value) = setting.split_once('=').ok_or_else(wrong)?;
        config.set(name.trim(), value.trim()).map_err(|e| format!("--set: {}", e.message()))?;
    }
    if connect.is_empty() {
        return Err("no cluster: give --connect HOST:PORT,... or set TENURE_CONNECT".to_owned());
    }
    config.set("connect", &connect).map_err(|e| format!("--connect: {}", e.message()))?;
    options.certificate = match (certificate, key) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => return Err("--tls-cert and --tls-key belong together".to_owned()),
    };
    Ok(Command::Serve(Box::new(ServeArguments { client: config, listen, options })))
}

fn new_user(text: &str) -> Result<NewUser, String> {
    let parts = text.split_once(':').filter(|(name, _)| !name.is_empty() && !name.starts_with('#'));
    let named = parts.and_then(|(name, class)| {
        let class = UserClass::ALL.iter().copied().find(|known| known.as_str() == class)?;
        Some(NewUser { name: name.to_owned(), class })
    });
    let wrong =
        || format!("--add-user {text}: expected NAME:CLASS, CLASS viewer, operator or owner");
    named.ok_or_else(wrong)
}
