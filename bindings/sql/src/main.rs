//! `tenure-sql` serves a cluster as SQL tables over the PostgreSQL wire protocol.

mod arguments;

use std::io::{self, BufRead, Write};
use std::process::ExitCode;
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tenure::base::{Rng, SystemRng};
use tenure::node::Node;
use tenure_sql::{Listener, Verifier, log};

use arguments::{Command, HELP, NewUser, ServeArguments};

/// Exit status for usage errors, the same as that of `tenure`.
const EX_USAGE: u8 = 64;
/// Graceful shutdown timeout. It applies to the connections and to the cluster client separately.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

fn main() -> ExitCode {
    let result = match arguments::parse(std::env::args().skip(1)) {
        Ok(Command::Help) => writeln!(io::stdout(), "{HELP}").map_err(|e| e.to_string()),
        Ok(Command::Version) => writeln!(io::stdout(), "tenure-sql {}", env!("CARGO_PKG_VERSION"))
            .map_err(|e| e.to_string()),
        Ok(Command::AddUser(user)) => add_user(&user),
        Ok(Command::Serve(arguments)) => serve(*arguments),
        Err(error) => {
            log(format_args!("{error}; see --help"));
            return ExitCode::from(EX_USAGE);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log(format_args!("{error}"));
            ExitCode::FAILURE
        }
    }
}

/// Serves connections until SIGINT or SIGTERM.
fn serve(arguments: ServeArguments) -> Result<(), String> {
    let mut signals = Signals::new([SIGINT, SIGTERM])
        .map_err(|e| format!("cannot install signal handlers: {e}"))?;
    let node = Node::open(&arguments.client).map_err(|error| error.message().to_owned())?;
    let listener = Listener::open(node.clone(), &arguments.listen, arguments.options)?;
    let address = listener.address();
    let text = format!("listening on {address}: psql -h {} -p {}", address.ip(), address.port());
    writeln!(io::stdout(), "{text}").map_err(|e| e.to_string())?;
    signals.forever().next();
    listener.stop(CLOSE_TIMEOUT);
    // If the cluster is unreachable, the session expires on its own.
    let _ = node.close(CLOSE_TIMEOUT);
    Ok(())
}

/// Reads a password from standard input and prints an entry for the user file.
fn add_user(user: &NewUser) -> Result<(), String> {
    let mut password = String::new();
    io::stdin().lock().read_line(&mut password).map_err(|error| error.to_string())?;
    let password = password.trim_end_matches(['\r', '\n']);
    if password.is_empty() || !password.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
        return Err("cannot add user: the password must be non-empty printable ASCII".to_owned());
    }
    let mut rng = SystemRng::new().map_err(|error| error.message().to_owned())?;
    let verifier = Verifier::new(password, &rng.next_u128().to_be_bytes());
    writeln!(io::stdout(), "{}:{}:{verifier}", user.name, user.class.as_str())
        .map_err(|error| error.to_string())
}
