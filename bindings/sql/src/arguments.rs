//! Command-line parsing. The options follow the conventions of `tenure`.

use std::path::PathBuf;

use tenure::admin::UserClass;
use tenure::base::Config;
use tenure_sql::ServerOptions;

/// Text of `--help`.
pub const HELP: &str = "\
usage: tenure-sql [--connect HOST:PORT,...] [--listen HOST:PORT] [...]

Serves a cluster's tables to psql, PostgreSQL drivers and Grafana.

  --connect HOST:PORT,...  addresses of one or more members (default: $TENURE_CONNECT)
  --config FILE            read client settings from FILE, one key = value per line
  --set KEY=VALUE          set a client setting; see docs/configuration.md
  --listen HOST:PORT       listen address (default: 127.0.0.1:5433)
  --users FILE             user file; without it, any local client has read-only access
  --tls-cert FILE          server certificate (PEM); requires TLS on all connections
  --tls-key FILE           private key of the certificate (PEM)
  --add-user NAME:CLASS    print an entry for the user file and exit; reads the password from
                           standard input; CLASS is viewer, operator or owner
  --version, --help";

/// Default listen address, one port above PostgreSQL's.
const DEFAULT_LISTEN: &str = "127.0.0.1:5433";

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
    let (mut listen, mut options) = (DEFAULT_LISTEN.to_owned(), ServerOptions::default());
    let (mut certificate, mut key) = (None, None);
    let (mut config, mut settings) = (Config::new(), Vec::new());
    while let Some(name) = arguments.next() {
        match name.as_str() {
            "--help" | "-h" => return Ok(Command::Help),
            "--version" => return Ok(Command::Version),
            _ => {}
        }
        let mut value = || arguments.next().ok_or_else(|| format!("{name} requires a value"));
        match name.as_str() {
            "--connect" => connect = value()?,
            "--listen" => listen = value()?,
            "--config" => {
                let path = value()?;
                let text = std::fs::read_to_string(&path)
                    .map_err(|e| format!("cannot read {path}: {e}"))?;
                config.load(&text).map_err(|e| format!("cannot load {path}: {}", e.message()))?;
            }
            "--set" => settings.push(value()?),
            "--users" => options.users = Some(PathBuf::from(value()?)),
            "--tls-cert" => certificate = Some(PathBuf::from(value()?)),
            "--tls-key" => key = Some(PathBuf::from(value()?)),
            "--add-user" => return new_user(&value()?).map(Command::AddUser),
            _ => return Err(format!("unknown argument {name}")),
        }
    }
    for setting in settings {
        let invalid = || format!("--set {setting}: expected KEY=VALUE");
        let (name, value) = setting.split_once('=').ok_or_else(invalid)?;
        config.set(name.trim(), value.trim()).map_err(|e| format!("--set: {}", e.message()))?;
    }
    if connect.is_empty() {
        return Err("no cluster address: pass --connect or set TENURE_CONNECT".to_owned());
    }
    config.set("connect", &connect).map_err(|e| format!("--connect: {}", e.message()))?;
    options.certificate = match (certificate, key) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => return Err("--tls-cert and --tls-key must be used together".to_owned()),
    };
    Ok(Command::Serve(Box::new(ServeArguments { client: config, listen, options })))
}

fn new_user(text: &str) -> Result<NewUser, String> {
    let parts = text.split_once(':').filter(|(name, _)| !name.is_empty() && !name.starts_with('#'));
    let user = parts.and_then(|(name, class)| {
        let class = UserClass::ALL.iter().copied().find(|known| known.as_str() == class)?;
        Some(NewUser { name: name.to_owned(), class })
    });
    let invalid =
        || format!("--add-user {text}: expected NAME:viewer, NAME:operator or NAME:owner");
    user.ok_or_else(invalid)
}
