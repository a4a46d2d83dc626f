//! `tenure lock`: runs a program while holding a lock. The options follow flock(1).

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::Command;
use std::time::Duration;

use tenure::base::Status;
use tenure::base::escape::escape;
use tenure::base::process;
use tenure::node::{
    Grant, LockMode, LockOptions, LossReason, METADATA_MAX, Renew, Session, TTL_MIN,
};

use crate::context::{Client, Context};
use crate::error::{Error, Exit, Result};
use crate::job::{self, Finished, OnLoss, StopPolicy, Supervisor};
use crate::name::{Name, NameSyntax};
use crate::{output, time};

const DETAILS: &str = "\
COMMAND receives the lock key in TENURE_LOCK_KEY and the fencing token in TENURE_LOCK_TOKEN. It \
should pass the token to every resource that it writes to. The lock is held until COMMAND and all \
of its descendants have exited.

Exit status: that of COMMAND (128 + N if signal N killed it, 127 if it was not found); 1, or the \
value of -E, if the lock is busy; 69 if the cluster is unavailable; 75 if the lock was lost, or \
could not be renewed in time, while COMMAND was running; 77 if the cluster rejects this client.";

const RULES: &str = "\
A lock prevents concurrent runs, not repeated runs: if cron starts a short job on three machines, \
each may run it in turn. To run it only once, use `tenure once`.

If renewals fail, the job receives SIGTERM while the grace period is still left of the TTL, and \
SIGKILL just before the lock expires. With the defaults, the job survives an outage of the cluster \
of 8 s; with --ttl 60, one of 28 s. After a forced release, the next holder waits until the job \
has stopped. Ctrl-Z leaves the lock held.

The job is therefore dead before the next holder starts, unless the supervisor is paused, both of \
this command's processes are killed, or you pass --on-loss continue. In those cases, and for \
requests that the job has already sent, only the fencing token rules out late writes.";

const DEFAULT_GRACE: Duration = Duration::from_secs(10);
/// The default TTL, unless the grace period needs a longer one.
const DEFAULT_TTL: Duration = Duration::from_secs(10);
/// The largest value of `session_ttl_ms`, which bounds the lock's TTL.
const TTL_MAX: Duration = Duration::from_secs(24 * 3600);
/// A renewal is due after the first third of the TTL, and is retried during the second. That leaves
/// the last third for the grace period.
const TTL_PER_GRACE: u32 = 3;
/// Upper limit of [`StopPolicy::kill_margin`], which is otherwise a twentieth of the TTL.
const KILL_MARGIN_MAX: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
#[command(after_long_help = [DETAILS, job::SUPERVISION, RULES].join("\n\n"))]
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
    /// Lock TTL: how long the lock stays held if this machine fails. It includes the grace period,
    /// so it is at least three times --grace [default: three times --grace, at least 10]
    #[arg(long, value_name = "SECONDS", value_parser = time::duration)]
    ttl: Option<Duration>,
    /// Holder metadata, visible to other clients [default: hostname, process ID and program]
    #[arg(long, value_name = "TEXT")]
    metadata: Option<OsString>,
    /// What to do with COMMAND and its descendants if the lock is lost or this process is killed
    #[arg(long, value_name = "ACTION", default_value = "term")]
    on_loss: OnLoss,
    /// Time between SIGTERM and SIGKILL [default: 10, or a third of --ttl if that is less]
    #[arg(long, value_name = "SECONDS", value_parser = time::duration)]
    grace: Option<Duration>,
    /// Report waiting for the lock, and print its token
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    syntax: NameSyntax,
    /// Lock key
    key: OsString,
    /// The program and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    program: Vec<OsString>,
}

pub fn run(args: &Args, context: &Context) -> Result<Exit> {
    let key = args.syntax.parse(&args.key)?;
    let program = job::command(&args.program)?;
    let (ttl, policy) = timing(args)?;
    let mut settings = context.client_settings().map_err(Error::never_busy)?;
    // A lock ends with its session, and this session exists only for the lock.
    let config = settings.to_config().map_err(Error::never_busy)?;
    let session_ttl_ms = u128::from(config.number("session_ttl_ms")?);
    settings.set("session_ttl_ms", &session_ttl_ms.max(ttl.as_millis()).to_string())?;
    // The metadata must name the process that the user started, so it is built before
    // `job::supervise` forks. etcd stores no metadata.
    let is_on_etcd = settings.get("etcd").is_some();
    let default_metadata = if is_on_etcd { Vec::new() } else { describe(&program) };
    let options = lock_options(args, ttl, default_metadata);
    job::supervise(policy, |supervisor| {
        let client = Client::open(&settings).map_err(Error::never_busy)?;
        let grant = acquire(&client.session(), &key, &options, args).map_err(Error::never_busy)?;
        run_locked(supervisor, program, grant, &key)
    })
}

/// Returns the lock's TTL, and a policy whose grace period fits inside it.
fn timing(args: &Args) -> Result<(Duration, StopPolicy)> {
    let ttl = args.ttl.unwrap_or(DEFAULT_TTL);
    if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
        let message = format!("--ttl: {ttl:?} is not between {TTL_MIN:?} and {TTL_MAX:?}");
        return Err(Error::usage(message));
    }
    let needs_grace = args.on_loss == OnLoss::Term;
    let grace = match (args.grace, args.ttl) {
        (Some(grace), _) => grace,
        (None, Some(ttl)) if needs_grace => DEFAULT_GRACE.min(ttl / TTL_PER_GRACE),
        (None, _) => DEFAULT_GRACE,
    };
    let ttl = if needs_grace { ttl.max(grace.saturating_mul(TTL_PER_GRACE)) } else { ttl };
    if ttl > TTL_MAX {
        let message = format!("--grace: {grace:?} exceeds a third of the longest TTL, {TTL_MAX:?}");
        return Err(Error::usage(message));
    }
    let kill_margin = KILL_MARGIN_MAX.min(ttl / 20);
    Ok((ttl, StopPolicy { on_loss: args.on_loss, grace, kill_margin }))
}

fn describe(program: &Command) -> Vec<u8> {
    let program = program.get_program().display();
    format!("{}: {program}", process::label()).into_bytes()
}

fn lock_options(args: &Args, ttl: Duration, default_metadata: Vec<u8>) -> LockOptions {
    let mut metadata = args.metadata.clone().map_or(default_metadata, OsString::into_vec);
    metadata.truncate(METADATA_MAX);
    let mode = if args.shared { LockMode::Shared } else { LockMode::Exclusive };
    // A job that may outlive its lock would only delay a forced release.
    let renew = if args.on_loss == OnLoss::Continue { Renew::Auto } else { Renew::UntilConfirmed };
    LockOptions { mode, ttl, renew, metadata, ..LockOptions::default() }
}

fn acquire(session: &Session, key: &Name, options: &LockOptions, args: &Args) -> Result<Grant> {
    let grant = if args.nonblock || args.timeout == Some(Duration::ZERO) {
        session.try_acquire(key.as_bytes(), options)?
    } else {
        wait(session, key, options, args)?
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

fn wait(
    session: &Session,
    key: &Name,
    options: &LockOptions,
    args: &Args,
) -> Result<Option<Grant>> {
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
    let Finished { exit, ran_out } = supervisor.run(program, || grant.remaining())?;
    let lost = |message| Error::Failed { code: "lost", message, exit: Exit::LOCK_LOST };
    if !grant.is_held() {
        let reason = grant.loss_reason().unwrap_or(LossReason::Expired).as_str();
        return Err(lost(format!("lock {key} was lost while the command was running ({reason})")));
    }
    if ran_out {
        return Err(lost(format!(
            "lock {key} was not renewed in time, so the command was stopped"
        )));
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
