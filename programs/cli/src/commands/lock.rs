//! `tenure lock`: runs a program while holding a lock. The options follow flock(1).

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::{self, Command};
use std::time::Duration;

use tenure::base::Status;
use tenure::base::escape::escape;
use tenure::base::process::host_name;
use tenure::node::{Grant, LockMode, LockOptions, LossReason, METADATA_MAX, Session};

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::job::{self, OnLoss, StopPolicy, Supervisor};
use crate::name::Name;
use crate::{output, time};

const DETAILS: &str = "\
COMMAND receives the lock key in TENURE_LOCK_KEY and the fencing token in TENURE_LOCK_TOKEN. It \
should pass the token to every resource that it writes to. The lock is held until COMMAND and all \
of its descendants have exited.

Exit status: that of COMMAND (128 + N if signal N killed it, 127 if it was not found); 1, or the \
value of -E, if the lock is busy; 69 if the cluster is unavailable; 75 if the lock was lost while \
COMMAND was running; 77 if the cluster rejects this client.";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub struct Args {
    /// Acquire a shared lock
    #[arg(short, long)]
    shared: bool,
    /// Acquire an exclusive lock (default)
    #[arg(short = 'x', long, conflicts_with = "shared")]
    exclusive: bool,
    /// Fail rather than wait
    #[arg(short, long, conflicts_with = "timeout")]
    nonblock: bool,
    /// Maximum time to wait for the lock [default: no limit]
    #[arg(short = 'w', long, value_name = "SECONDS", value_parser = time::duration)]
    timeout: Option<Duration>,
    /// Exit status if the lock is busy
    #[arg(short = 'E', long, value_name = "N", default_value_t = 1)]
    conflict_exit_code: u8,
    /// Lock TTL: how long the lock stays held if this machine fails, at most session_ttl_ms
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = time::duration)]
    ttl: Duration,
    /// Holder metadata, visible to other clients [default: hostname, process ID and program]
    #[arg(long, value_name = "TEXT")]
    metadata: Option<OsString>,
    /// What to do with COMMAND and its descendants if the lock is lost or this process is killed
    #[arg(long, value_name = "ACTION", default_value = "term")]
    on_loss: OnLoss,
    /// Time between SIGTERM and SIGKILL
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = time::duration)]
    grace: Duration,
    /// Report waiting for the lock, and print its token
    #[arg(short, long)]
    verbose: bool,
    /// Lock key
    key: Name,
    /// The program and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    program: Vec<OsString>,
}

pub fn run(args: &Args, context: &Context) -> Result<Exit> {
    let program = job::command(&args.program)?;
    // The metadata must name the process that the user started, so it is built before
    // `job::supervise` forks.
    let is_on_etcd = context.client_settings().map_err(Error::never_busy)?.get("etcd").is_some();
    // etcd stores no metadata.
    let default_metadata = if is_on_etcd { Vec::new() } else { describe(&program) };
    let options = lock_options(args, default_metadata);
    job::supervise(StopPolicy { on_loss: args.on_loss, grace: args.grace }, |supervisor| {
        let client = context.connect().map_err(Error::never_busy)?;
        let grant = acquire(&client.session(), &options, args).map_err(Error::never_busy)?;
        run_locked(supervisor, program, grant, &args.key)
    })
}

fn describe(program: &Command) -> Vec<u8> {
    let program = program.get_program().display();
    format!("{} pid {}: {program}", host_name(), process::id()).into_bytes()
}

fn lock_options(args: &Args, default_metadata: Vec<u8>) -> LockOptions {
    let mut metadata = args.metadata.clone().map_or(default_metadata, OsString::into_vec);
    metadata.truncate(METADATA_MAX);
    let mode = if args.shared { LockMode::Shared } else { LockMode::Exclusive };
    LockOptions { mode, ttl: args.ttl, metadata, ..LockOptions::default() }
}

fn acquire(session: &Session, options: &LockOptions, args: &Args) -> Result<Grant> {
    let key = &args.key;
    let grant = if args.nonblock || args.timeout == Some(Duration::ZERO) {
        session.try_acquire(key.as_bytes(), options)?
    } else {
        wait(session, options, args)?
    };
    let grant = grant.ok_or_else(|| Error::Failed {
        code: "busy",
        message: format!("{key} is held{}", describe_holder(session, key)),
        exit: Exit(args.conflict_exit_code),
    })?;
    if args.verbose {
        output::notice(format_args!("acquired {key}, token {}", grant.token().0));
    }
    Ok(grant)
}

fn wait(session: &Session, options: &LockOptions, args: &Args) -> Result<Option<Grant>> {
    let key = &args.key;
    if args.verbose {
        // Unlike `try_acquire`, a short wait does not take the request timeout in an outage.
        let holder = match session.acquire(key.as_bytes(), options, Some(Duration::from_millis(1)))
        {
            Ok(grant) => return Ok(Some(grant)),
            Err(error) if error.status() == Status::Timeout => describe_holder(session, key),
            Err(_) => String::new(),
        };
        output::notice(format_args!("waiting for {key}{holder}"));
    }
    match session.acquire(key.as_bytes(), options, args.timeout) {
        Err(error) if error.status() == Status::Timeout => Ok(None),
        result => Ok(Some(result?)),
    }
}

/// Returns " by HOLDER", or an empty string if the lock is free or the lookup fails.
fn describe_holder(session: &Session, key: &Name) -> String {
    match session.holder(key.as_bytes()) {
        Ok(Some(holder)) if holder.metadata.is_empty() => format!(" by {}", holder.node),
        Ok(Some(holder)) => format!(" by {} ({})", holder.node, escape(&holder.metadata)),
        Ok(None) | Err(_) => String::new(),
    }
}

fn run_locked(
    supervisor: Supervisor,
    mut program: Command,
    grant: Grant,
    key: &Name,
) -> Result<Exit> {
    program.env("TENURE_LOCK_KEY", key.to_string());
    program.env("TENURE_LOCK_TOKEN", grant.token().0.to_string());
    let exit = supervisor.run(program, || grant.remaining())?;
    let lost = |message| Error::Failed { code: "lost", message, exit: Exit::LOCK_LOST };
    if !grant.is_held() {
        let reason = grant.loss_reason().unwrap_or(LossReason::Expired).as_str();
        return Err(lost(format!("lock {key} was lost while the command was running ({reason})")));
    }
    match grant.release() {
        Ok(()) => Ok(exit),
        Err(error) if error.status() == Status::NotHolder => {
            Err(lost(format!("lock {key} was lost before the command exited")))
        }
        // The command ran under the lock, so a script must not conclude that it has to run again.
        Err(error) => {
            output::notice(format_args!("lock {key} is left to expire: {}", error.message()));
            Ok(exit)
        }
    }
}
