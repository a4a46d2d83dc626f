//! The top level of the command line, and the options that all commands accept.

use std::ffi::OsString;

use clap::builder::{PathBufValueParser, TypedValueParser, ValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, CommandFactory, FromArgMatches};
use tenure::base::text::excerpt;

use crate::error::Exit;
use crate::{Program, files, logging, settings};

const COMMON_OPTIONS: &str = "Common options";

#[derive(clap::Parser)]
#[command(name = P::NAME, bin_name = P::NAME, about = P::ABOUT, max_term_width = 100)]
#[command(arg_required_else_help = true, after_help = P::AFTER_HELP)]
struct CommandLine<P: Program> {
    /// Print version information
    #[arg(long)]
    version: bool,
    #[command(subcommand)]
    command: Option<P>,
    #[command(flatten)]
    options: CommonOptions,
}

#[derive(clap::Args)]
#[command(next_help_heading = COMMON_OPTIONS)]
pub(crate) struct CommonOptions {
    #[command(flatten)]
    pub settings: settings::Sources,
    /// Print JSON, one value per line
    #[arg(long, global = true)]
    pub json: bool,
    #[command(flatten)]
    pub logging: logging::LogOptions,
}

/// A parsed command line.
pub(crate) struct Invocation<P> {
    pub options: CommonOptions,
    pub command: P,
}

impl<P: Program> Invocation<P> {
    pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let mut parser = definition::<P>();
        let matches = parser.try_get_matches_from_mut(arguments).map_err(with_excerpts)?;
        let CommandLine { version, command, mut options } =
            CommandLine::from_arg_matches(&matches).map_err(|error| error.format(&mut parser))?;
        options.settings.assignments = assignments(&matches);
        let command = if version { Some(P::VERSION) } else { command };
        let command = command
            .ok_or_else(|| parser.error(ErrorKind::MissingSubcommand, "a command is required"))?;
        Ok(Invocation { options, command })
    }
}

/// Returns the definition of the whole command line.
pub fn definition<P: Program>() -> clap::Command {
    with_sections(with_set_option(with_named_paths(CommandLine::<P>::command())), P::SECTIONS)
}

/// Lists the subcommands under headings, which clap does only for options.
fn with_sections(command: clap::Command, sections: &[(&str, &[&str])]) -> clap::Command {
    if sections.is_empty() {
        return command;
    }
    let mut list = String::new();
    for (heading, names) in sections {
        list += &format!("{heading}:\n");
        for subcommand in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
            list += &format!("  {:13}{about}\n", subcommand.get_name());
        }
        list += "\n";
    }
    command.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{list}Options:\n{{options}}{{after-help}}"
    ))
}

/// Makes every `PathBuf` argument reject streams. See [`files`].
fn with_named_paths(command: clap::Command) -> clap::Command {
    let restrict = |argument: Arg| {
        if argument.get_value_parser().type_id() != ValueParser::path_buf().type_id() {
            return argument;
        }
        argument.value_parser(PathBufValueParser::new().try_map(files::named_path))
    };
    command.mut_args(restrict).mut_subcommands(with_named_paths)
}

/// Adds `--set` to the command and to every subcommand. If `--set` were a global clap option, the
/// values after a subcommand would replace the values before that subcommand.
fn with_set_option(command: clap::Command) -> clap::Command {
    let set = Arg::new("set")
        .long("set")
        .value_name("KEY=VALUE")
        .action(ArgAction::Append)
        .help_heading(COMMON_OPTIONS)
        .help("Set one setting; takes precedence over TENURE_* variables and the file");
    command.arg(set).mut_subcommands(with_set_option)
}

fn assignments(matches: &ArgMatches) -> Vec<String> {
    std::iter::successors(Some(matches), |level| level.subcommand().map(|(_, inner)| inner))
        .flat_map(|level| level.get_many::<String>("set").unwrap_or_default())
        .cloned()
        .collect()
}

/// Shortens the arguments that an error quotes.
fn with_excerpts(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand, ContextKind::InvalidValue]
    {
        if let Some(ContextValue::String(whole)) = error.get(kind)
            && excerpt(whole) != whole.as_str()
        {
            let short = excerpt(whole).into_owned();
            error.insert(kind, ContextValue::String(short));
            // The tips repeat the argument.
            error.remove(ContextKind::Suggested);
        }
    }
    error
}

/// Prints a usage error or the requested help.
pub(crate) fn report(error: &clap::Error) -> Exit {
    // There is nowhere to report a failure to print.
    let _ = error.print();
    if error.use_stderr() { Exit::USAGE } else { Exit::SUCCESS }
}
