//! [`NameOrder`]: rejects a command line that does not show which names are clients.

use clap::error::ErrorKind;
use clap::{ArgMatches, Command};

/// The ID of the positional names.
pub const NAMES: &str = "names";
/// The ID of the option `--clients`, and of the flag `--client`.
pub const CLIENTS: &str = "clients";

/// A check of the arguments' positions. Declare it before them, because clap removes what it has
/// converted. A member has every permission, so a client must never become one by a slip.
pub struct NameOrder;

impl clap::FromArgMatches for NameOrder {
    fn from_arg_matches(matches: &ArgMatches) -> Result<NameOrder, clap::Error> {
        let positions = |id| Vec::from_iter(matches.indices_of(id).into_iter().flatten());
        let (names, clients) = (positions(NAMES), positions(CLIENTS));
        let is_flag = matches.try_get_one::<bool>(CLIENTS).is_ok_and(|flag| flag.is_some());
        let is_ambiguous = |at: &usize| {
            let divides = names.iter().any(|name| name < at) && names.iter().any(|name| name > at);
            divides || !is_flag && names.contains(&(at + 1))
        };
        if !clients.iter().any(is_ambiguous) {
            return Ok(NameOrder);
        }
        let remedy = if is_flag {
            "run the command once for the members, and once with --client before the clients"
        } else {
            "name the members first, and separate the clients by commas, as in --clients a,b"
        };
        let message = format!("cannot tell which names are clients; {remedy}");
        Err(clap::Error::raw(ErrorKind::ArgumentConflict, message))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        NameOrder::from_arg_matches(matches).map(drop)
    }
}

impl clap::Args for NameOrder {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
