//! `tenure recover`: recovers from permanent quorum loss, using one surviving member.

use std::path::PathBuf;
use std::time::Duration;

use tenure::base::escape::escape;
use tenure::base::interrupt;
use tenure::node::{SurvivorReport, inspect_survivor, recover_survivor};

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::name::Name;
use crate::output::{Output, notice};

#[derive(clap::Args)]
pub struct Args {
    /// The surviving member's data directory [default: the data_dir setting]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Only show the directory's state, to find the most up-to-date survivor
    #[arg(long)]
    inspect: bool,
    /// Highest fencing token known to have been issued, if higher than the survivor's
    #[arg(long, value_name = "N")]
    tokens_above: Option<u64>,
    /// Proceed even if another member's address responds; use this only if that address now belongs
    /// to an unrelated process
    #[arg(long)]
    skip_member_check: bool,
}

pub fn run(args: &Args, context: &Context) -> Result<Exit> {
    let (path, out) = (data_dir(args, context)?, &context.out);
    let survivor = inspect_survivor(&path)?;
    if args.inspect {
        out.lines(&survivor, describe(&survivor))?;
        return Ok(Exit::SUCCESS);
    }
    let mut pause = |wait| {
        announce(&survivor, wait, out);
        interrupt::sleep(wait)
    };
    let tokens_above = args.tokens_above.unwrap_or(0);
    let recovered = recover_survivor(&path, tokens_above, args.skip_member_check, &mut pause)?;
    let next_steps = [
        format!(
            "{} is now the only member; do not recover any other. Start it as before, then add \
             members with empty data directories and `seeds` instead of `peers`",
            Name::new(&recovered.node)
        ),
        "replica groups have no primary until you compare `tenure group status` and `tenure shard \
         list` with the data on the servers, and run `tenure group confirm`; a catalog host with \
         newer changes waits for that too, and then drops them"
            .to_owned(),
    ];
    out.lines(&recovered, describe(&recovered).into_iter().chain(next_steps))?;
    Ok(Exit::SUCCESS)
}

fn data_dir(args: &Args, context: &Context) -> Result<PathBuf> {
    if let Some(path) = &args.data_dir {
        return Ok(path.clone());
    }
    let configured = context.member_settings()?.get("data_dir").map(PathBuf::from);
    configured.ok_or_else(|| {
        Error::usage("cannot recover: no data directory is configured; pass --data-dir DIR")
    })
}

/// States the consequences of the recovery while the operator can still cancel it.
fn announce(survivor: &SurvivorReport, wait: Duration, out: &Output) {
    let others = survivor.status.members.iter().filter(|name| **name != survivor.node);
    let others = join_names(others, ", ");
    if !others.is_empty() {
        notice(format_args!(
            "this permanently removes {others}; any that are still running will be shut down. \
             Press Ctrl-C to cancel"
        ));
    }
    let seconds = wait.as_secs_f64().ceil();
    let text = format!("waiting {seconds} s for leases granted by the lost members to expire");
    out.progress(text);
}

fn describe(SurvivorReport { node, cluster, status }: &SurvivorReport) -> [String; 4] {
    let last_index = |end: u64| end.checked_sub(1).map_or("none".to_owned(), |i| i.to_string());
    let (last, committed) = (last_index(status.log_end), last_index(status.committed_end));
    let node = Name::new(node);
    [
        format!("node {node} of cluster {cluster}, incarnation {}", status.incarnation),
        format!("last entry: term {}, index {last} (committed: {committed})", status.last_term),
        format!("last token: {}", status.last_token),
        format!("members: {}", join_names(status.members.iter(), " ")),
    ]
}

fn join_names<'a>(names: impl Iterator<Item = &'a String>, separator: &str) -> String {
    names.map(|name| escape(name.as_bytes())).collect::<Vec<_>>().join(separator)
}
