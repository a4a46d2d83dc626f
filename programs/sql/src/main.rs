//! `tenure-sql`: serves the cluster's tables over the PostgreSQL wire protocol.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;
use tenure::base::user_file::UserFile;
use tenure::base::{Rng, SystemRng};
use tenure::node::Node;
use tenure::statements::UserClass;
use tenure_program::context::Context;
use tenure_program::error::{Error, Exit, Result};
use tenure_program::signals::ServerSignals;
use tenure_program::{Program, manual, version};
use tenure_sql::{Listener, ServerOptions, Verifier};

/// How long a shutdown waits for the connections to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Subcommand)]
enum Command {
    /// Serve the cluster's tables to psql, PostgreSQL drivers and Grafana
    Serve(ServeArgs),
    /// Read a password from standard input, and print an entry for the user file
    AddUser {
        /// The user's name
        #[arg(value_parser = user_name)]
        name: String,
        /// The user's privileges: viewer, operator or owner
        #[arg(value_parser = user_class)]
        class: UserClass,
    },
    /// Print version information
    Version,
    /// Print a shell completion script
    Completions {
        /// The shell to complete for
        shell: clap_complete::Shell,
    },
    /// Write the man pages to a directory
    Man {
        /// The destination, such as /usr/local/share/man/man1
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

#[derive(clap::Args)]
struct ServeArgs {
    /// Listen address
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5433")]
    listen: String,
    /// User file; without it, any local client has read-only access
    #[arg(long, value_name = "FILE")]
    users: Option<PathBuf>,
    /// Server certificate (PEM); all connections must then use TLS
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of the certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
}

impl Program for Command {
    const NAME: &str = "tenure-sql";
    const ABOUT: &str =
        "Serve a Tenure cluster's tables over the PostgreSQL wire protocol (experimental)";
    const AFTER_HELP: &str = "\
Exit statuses:
  0   Success
  1   The operation failed
  64  Usage error";
    const VERSION: Self = Command::Version;

    fn run(self, context: &Context) -> Result<Exit> {
        match self {
            Command::Serve(args) => serve(args, context),
            Command::AddUser { name, class } => add_user(&name, class, context),
            Command::Version => version::run::<Self>(context),
            Command::Completions { shell } => manual::completions::<Self>(shell, context),
            Command::Man { directory } => manual::man::<Self>(&directory),
        }
    }

    fn is_server(&self) -> bool {
        matches!(self, Command::Serve(_))
    }
}

fn main() -> ExitCode {
    tenure_program::run::<Command>(std::env::args_os()).into()
}

fn serve(args: ServeArgs, context: &Context) -> Result<Exit> {
    let signals = ServerSignals::install()?;
    let client = context.connect()?;
    let options = ServerOptions { users: args.users, certificate: args.tls_cert.zip(args.tls_key) };
    let listener = Listener::open(Node::clone(&client), &args.listen, options)
        .map_err(|message| Error::failed("sql", message))?;
    let address = listener.address();
    context.out.value(
        &json!({ "event": "started", "listen": address }),
        format_args!("listening on {address}: psql -h {} -p {}", address.ip(), address.port()),
    )?;
    signals.wait_for_stop(&client);
    listener.stop(CLOSE_TIMEOUT);
    Ok(Exit::SUCCESS)
}

fn add_user(name: &str, class: UserClass, context: &Context) -> Result<Exit> {
    let line = UserFile::read_line(io::stdin().lock(), "the password")?.text()?;
    let password = line.trim();
    if password.is_empty() || !password.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
        let message =
            format!("cannot add user {name}: the password must be non-empty printable ASCII");
        return Err(Error::failed("password", message));
    }
    let verifier = Verifier::new(password, &SystemRng::new()?.secret()?.to_be_bytes());
    let entry = format!("{name}:{}:{verifier}", class.as_str());
    context.out.value(&json!({ "entry": entry }), &entry)?;
    Ok(Exit::SUCCESS)
}

/// Accepts the names that a line of the user file can hold.
fn user_name(text: &str) -> Result<String, &'static str> {
    let is_separator = |c: char| c == ':' || c.is_control();
    // The reader of the file drops comments, blanks and a byte order mark at the start of a line.
    let is_dropped = |c: char| c == '#' || c.is_whitespace() || c == '\u{feff}';
    if text.is_empty() || text.starts_with(is_dropped) || text.contains(is_separator) {
        return Err(
            "expected a name without colons or control characters, not starting with # or a blank",
        );
    }
    Ok(text.to_owned())
}

fn user_class(text: &str) -> Result<UserClass, &'static str> {
    let class = UserClass::ALL.iter().find(|class| class.as_str() == text);
    class.copied().ok_or("expected viewer, operator or owner")
}
