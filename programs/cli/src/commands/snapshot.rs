//! `tenure snapshot`: backs up a cluster, and restores it after all data directories are lost.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use tenure::base::{Status, SystemClock, interrupt};
use tenure::node::{RestoreOptions, SnapshotFile, SnapshotStatus, restore_snapshot};

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::files::{Destination, InputFile, OutputFile};
use crate::output::align;
use crate::time::local_time;

/// This many bytes tell a snapshot from another kind of file.
const IDENTIFYING_BYTES: u64 = 64;

// The tests execute the indented commands in this help text.
const RESTORE_PROCEDURE: &str = r#"To restore a cluster of three members:

1. Stop all members of the old cluster, and empty their data directories.
2. Restore the snapshot on ONE member, and start it as the only peer:

    mkdir -p data
    tenure snapshot restore backup.snapshot --node-id a --data-dir data/a
    tenure node --node-id a --data-dir data/a --listen 127.0.0.1:7001 \
      --peers a=127.0.0.1:7001 &
    export TENURE_CONNECT=127.0.0.1:7001
    until tenure member list; do sleep 1; done

3. Start the others with empty directories, and with --seeds, not --peers:

    tenure node --node-id b --data-dir data/b --listen 127.0.0.1:7002 \
      --seeds 127.0.0.1:7001 --join-token "$(tenure member join-token b)" &
    tenure node --node-id c --data-dir data/c --listen 127.0.0.1:7003 \
      --seeds 127.0.0.1:7001 --join-token "$(tenure member join-token c)" &

4. The replication table is frozen. Compare it with the data on the servers,
   correct it with `tenure shard assign`, and confirm it, even if it is empty:

    tenure shard list
    tenure group confirm

Use your own names, directories and addresses. With TLS, add each member's
--config to its commands, and an administrator's --config to the others.

Changes since the snapshot are lost: review the ACL, schedules and catalog.
A catalog host with newer objects stops until step 4, and then drops them, so
back up its data first.

New fencing tokens are derived from this machine's clock, which must be
correct. The command first waits for the old leases to expire. If a session
had a longer TTL than any in the snapshot, pass --set session_ttl_ms=TTL."#;

#[derive(clap::Subcommand)]
pub enum Action {
    /// Save a snapshot of a running cluster
    ///
    /// The snapshot contains every operation that was acknowledged before the command started. The
    /// snapshot includes secrets, so saving it requires the admin permission, and only the file's
    /// owner can read the file.
    Save {
        /// The file to create, a snapshot to replace atomically, or - for standard output
        #[arg(value_hint = clap::ValueHint::FilePath)]
        file: OutputFile,
    },
    /// Verify a snapshot and show its contents, without contacting a cluster
    Status {
        /// A file from `tenure snapshot save`, or - for standard input
        #[arg(value_hint = clap::ValueHint::FilePath)]
        file: InputFile,
    },
    /// Create the first member of a new cluster from a snapshot
    ///
    /// Use this only if all data directories are lost. If one survives, use `tenure recover`.
    #[command(after_help = RESTORE_PROCEDURE)]
    Restore(RestoreArgs),
}

#[derive(clap::Args)]
pub struct RestoreArgs {
    /// A file from `tenure snapshot save`, or - for standard input
    #[arg(value_hint = clap::ValueHint::FilePath)]
    file: InputFile,
    /// The member's name
    #[arg(long, value_name = "NAME")]
    node_id: Option<String>,
    /// The member's data directory, which must be empty or missing
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Issue fencing tokens above N, even if the clock gives a lower value
    #[arg(long, value_name = "N")]
    tokens_above: Option<u64>,
    /// Proceed even if an old member's address responds; use this only if that address now belongs
    /// to an unrelated process
    #[arg(long)]
    skip_member_check: bool,
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    match action {
        Action::Save { file } => save(&file, context)?,
        Action::Status { file } => print_status(&read(&file)?.status(), context)?,
        Action::Restore(args) => restore(&args, context)?,
    }
    Ok(Exit::SUCCESS)
}

fn read(file: &InputFile) -> Result<SnapshotFile> {
    Ok(SnapshotFile::read(file.open_binary()?, file)?)
}

fn save(file: &OutputFile, context: &Context) -> Result<()> {
    let failed = |error| Error::io(format_args!("write snapshot {file}"), &error);
    let destination = file.open().map_err(failed)?;
    if destination.is_terminal() {
        return Err(Error::usage(
            "cannot write a snapshot to a terminal; redirect the output, and run kubectl exec or \
             ssh without -t",
        ));
    }
    if matches!(destination, Destination::Stdout(_)) {
        context.out.reserve_stdout();
    }
    let bytes = context.connect()?.snapshot()?;
    // Verify first, so that a bad snapshot never replaces a good one.
    let status = SnapshotFile::decode(&bytes)?.status();
    if let Destination::Regular(path) = destination {
        check_replaceable(path).map_err(failed)?;
    }
    destination.write(&bytes).map_err(failed)?;
    print_status(&status, context)
}

/// Protects any other file, such as settings or a key, whose name was typed by mistake.
fn check_replaceable(path: &Path) -> io::Result<()> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    match SnapshotFile::read(file.take(IDENTIFYING_BYTES), path.display()) {
        Err(error) if error.status() == Status::DataForeign => {
            Err(io::Error::other("it exists and is not a snapshot; choose another name"))
        }
        _ => Ok(()),
    }
}

fn print_status(status: &SnapshotStatus, context: &Context) -> Result<()> {
    let ledger = &status.ledger;
    let members: Vec<&str> = status.members.keys().map(String::as_str).collect();
    let rows = [
        ("cluster", format!("{}, incarnation {}", status.cluster, status.incarnation)),
        ("saved", local_time(status.saved_ms)),
        ("last entry", format!("term {}, index {}", status.term, status.index)),
        ("last token", ledger.last_token.to_string()),
        ("members", members.join(" ")),
        ("sessions", ledger.sessions.to_string()),
        ("locks", ledger.locks.to_string()),
        ("ACL", if ledger.has_acl { "yes" } else { "no" }.to_owned()),
        ("schedules", ledger.schedules.to_string()),
        ("jobs", ledger.jobs.to_string()),
        ("catalog objects", ledger.catalog_objects.to_string()),
        ("groups", ledger.groups.to_string()),
        ("shards", ledger.shards.to_string()),
        ("size", format!("{} bytes", status.bytes)),
        ("checksum", status.checksum.clone()),
    ];
    context.out.lines(status, align(&rows.map(|(name, value)| vec![format!("{name}:"), value])))
}

fn restore(args: &RestoreArgs, context: &Context) -> Result<()> {
    let mut settings = context.member_settings()?;
    for (name, value) in [("node_id", &args.node_id), ("data_dir", &args.data_dir)] {
        if let Some(value) = value {
            settings.set(name, value)?;
        }
    }
    let options = RestoreOptions {
        tokens_above: args.tokens_above.unwrap_or(0),
        skip_member_check: args.skip_member_check,
    };
    let mut pause = |wait: Duration| {
        let seconds = wait.as_secs_f64().ceil();
        context.out.progress(format_args!("waiting {seconds} s for the old leases to expire"));
        interrupt::sleep(wait)
    };
    let (snapshot, config) = (read(&args.file)?, settings.to_config()?);
    let member = restore_snapshot(snapshot, &config, options, &SystemClock, &mut pause)?;
    let (node, cluster) = (&member.node, &member.cluster);
    let lines = [
        format!("node {node} of cluster {cluster}, incarnation {}", member.incarnation),
        format!("last token: {}", member.last_token),
        format!("{node} is the only member; do not restore the snapshot on any other"),
        "start it, add the other members and confirm the replication table: see `tenure snapshot \
         restore --help`"
            .to_owned(),
    ];
    context.out.lines(&member, lines)
}
