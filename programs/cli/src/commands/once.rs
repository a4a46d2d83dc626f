//! `tenure once` runs a program on one machine per tick, and `tenure schedule jobs` lists the last
//! claimed tick and the last result of each job.
//!
//! Every machine runs the same command and tries to claim the tick in the cluster. Only the machine
//! whose claim succeeds runs the program.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{env, io};

use jiff::Timestamp;
use rustix::fs::{Access, access};
use serde_json::json;
use tenure::base::{Status, Token};
use tenure::ledger::schedules::calendar::Calendar;
use tenure::node::JobTick;

use crate::context::{Client, Context};
use crate::error::{Error, Exit, Result};
use crate::job::{self, OnLoss, StopPolicy};
use crate::name::{Name, NameSyntax};
use crate::zones::{self, CRON_DELAY_MS, StrayStart};
use crate::{output, signals, time};

const DETAILS: &str = "\
COMMAND receives the job name in TENURE_JOB, the tick in TENURE_TICK and the fencing token in \
TENURE_TOKEN. It should pass the token to every resource that it writes to.

In a crontab, put the whole job into quotes. Otherwise the shell applies its redirections, pipes \
and && on every machine:

  0 * * * * tenure once db --every 1h -- sh -c 'dump > new && mv new app.sql'

Exit status: that of COMMAND (128 + N if signal N killed it); 0, or the value of -E, if another \
machine claimed the tick; 69 if the cluster has no quorum, in which case COMMAND does not run; 126 \
or 127 if COMMAND cannot be started.";

const RULES: &str = "\
Each machine determines the tick from its own clock. A tick is current from 30 s before its time \
until 30 s before the next tick, or half the interval if that is less. Small clock differences \
therefore do not matter, and a machine that starts late finds the tick claimed.

--every counts in UTC, so use --cron for a local time of day. Without --zone, it uses whichever of \
CRON_TZ, TZ and the machine's zone has a tick now, or else the first of them. The command then \
fails with status 64 if the job has run since the previous tick at a time that is not a tick in \
that zone. That happens if the machines' zones differ, and can happen once after the \
expression changes.

A tick is started at most once: it is not retried if COMMAND fails or the machine crashes. A run \
that lasts past the next tick overlaps with that tick's run, unless you add a lock:

  tenure once report --every 1h -- tenure lock -n report -- ./report

A machine whose clock is ahead claims ticks early. If both its clock and the tick are over five \
minutes ahead of the cluster's clock, the command fails with status 64 instead, and the other \
machines run the job. If the cluster's own clock was ahead, the job does not run again until real \
time has passed the claimed tick. To resume the job sooner, rename it.";

/// Limit on each request that records a result. The job is over, so an outage is not worth a wait.
const RESULT_TIMEOUT_MS: &str = "2000";
/// The search path of execvp(3) if `PATH` is not set.
const DEFAULT_PATH: &str = "/bin:/usr/bin";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
#[command(after_long_help = [DETAILS, RULES, job::SUPERVISION].join("\n\n"))]
pub struct Args {
    #[command(flatten)]
    ticks: Ticks,
    /// Time zone for --cron, such as Europe/Berlin [default: one of this machine's zones]
    #[arg(long, conflicts_with = "tick")]
    zone: Option<String>,
    /// How long to wait for a quorum [default: request_timeout_ms if it is set, otherwise 30]
    #[arg(short = 'w', long, value_name = "SECONDS", value_parser = time::duration)]
    timeout: Option<Duration>,
    /// Exit status if another machine claimed the tick
    #[arg(short = 'E', long, value_name = "N", default_value_t = 0)]
    conflict_exit_code: u8,
    /// Time between SIGTERM and SIGKILL when the descendants of COMMAND are stopped
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = time::duration)]
    grace: Duration,
    /// Report whether this machine claimed the tick
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    syntax: NameSyntax,
    /// Job name, the same on all machines
    job: OsString,
    /// The program and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    program: Vec<OsString>,
}

#[derive(clap::Args)]
#[group(required = true, multiple = false)]
struct Ticks {
    /// Tick interval, such as 30s, 15m, 1h or 1d, aligned to the Unix epoch
    #[arg(long, value_name = "PERIOD", value_parser = period_ms)]
    every: Option<u64>,
    /// Cron expression that defines the ticks, such as '0 3 * * *'
    #[arg(long, value_name = "EXPRESSION")]
    cron: Option<String>,
    /// An explicit tick, such as 2026-03-01T03:00+00:00
    #[arg(long, value_name = "TIME")]
    tick: Option<Timestamp>,
}

#[derive(clap::Args)]
pub struct JobsArgs {
    /// List only jobs with this name prefix
    prefix: Option<Name>,
}

pub fn run(args: &Args, context: &Context) -> Result<Exit> {
    let job = &args.syntax.parse(&args.job)?;
    // Determine the tick before connecting. After a slow connection attempt, the following tick
    // might already be due.
    let due = due_tick(job, args, Timestamp::now())?;
    let mut program = job::command(&args.program)?;
    // Check before claiming the tick, so that a machine that lacks the program leaves the tick to
    // the other machines.
    let name = program.get_program();
    check_executable(name).map_err(|error| job::start_error(name, &error))?;
    let policy =
        StopPolicy { on_loss: OnLoss::Term, grace: args.grace, kill_margin: Duration::ZERO };
    job::supervise(policy, |supervisor| {
        let claimed = claim(job, args, &due, context)?;
        let tick = time::utc_time(due.ms);
        if let (None, Some(StrayStart { message, .. })) = (claimed, &due.stray) {
            return Err(Error::usage(format!("cannot start {job}: {tick} has run, and {message}")));
        }
        if args.verbose {
            let host = claimed.map_or("another machine".to_owned(), |Token(token)| {
                format!("this machine, token {token}")
            });
            output::notice(format_args!("{job}, {tick}: claimed by {host}"));
        }
        let Some(Token(token)) = claimed else { return Ok(Exit(args.conflict_exit_code)) };
        program.env("TENURE_JOB", job.to_string());
        program.env("TENURE_TICK", &tick).env("TENURE_TOKEN", token.to_string());
        let start = Instant::now();
        let result = supervisor.run(program, || Duration::MAX).map(|finished| finished.exit);
        if result.is_err() {
            output::notice(format_args!("{job}, {tick}: claimed, but not started"));
        }
        let exit = result.as_ref().map_or_else(Error::exit, |exit| *exit);
        if let Err(error) = record_result(job, Token(token), exit, start.elapsed(), context) {
            tracing::debug!(%error, "cannot record the job's result");
        }
        result
    })
}

fn record_result(
    job: &Name,
    token: Token,
    Exit(status): Exit,
    duration: Duration,
    context: &Context,
) -> Result<()> {
    let mut settings = context.client_settings()?;
    settings.set("request_timeout_ms", RESULT_TIMEOUT_MS)?;
    Ok(Client::open(&settings)?.finish_job(job.as_bytes(), token, status, duration)?)
}

pub fn jobs(args: JobsArgs, context: &Context) -> Result<Exit> {
    let prefix = args.prefix.unwrap_or_default();
    let row = |tick: JobTick| {
        let result = tick.result.as_ref();
        json!({
            "job": Name::new(tick.job.as_bytes()),
            "tick": time::utc_time(tick.tick_ms),
            "node": tick.node,
            "token": tick.token,
            "age": Duration::from_millis(tick.age_ms).as_secs_f64(),
            "finished_tick": result.map(|result| time::utc_time(result.tick_ms)),
            "exit_status": result.map(|result| result.exit_status),
            "duration": result.map(|r| Duration::from_millis(r.duration_ms).as_secs_f64()),
        })
    };
    let ticks = context.connect()?.job_ticks(prefix.as_bytes(), usize::MAX)?;
    let rows = Vec::from_iter(ticks.into_iter().map(row));
    context.out.table(
        &rows,
        &["job", "tick", "node", "token", "age", "finished_tick", "exit_status", "duration"],
        "no jobs have been claimed by `tenure once` or node.once()",
    )?;
    let is_unknown = |row: &serde_json::Value| row["finished_tick"] != row["tick"];
    if rows.iter().any(is_unknown) && !context.out.is_json() {
        output::notice(
            "if a job's last tick has not finished, it is running or its result was lost",
        );
    }
    Ok(Exit::SUCCESS)
}

fn period_ms(text: &str) -> Result<u64, &'static str> {
    let ms = u64::try_from(time::duration(text)?.as_millis());
    ms.ok().filter(|&ms| ms > 0).ok_or("expected at least a millisecond")
}

/// The tick that this machine is to claim.
struct DueTick {
    /// In Unix milliseconds.
    ms: i64,
    /// Without `--zone`, each of this machine's zones in which the tick is due, with its calendar.
    local: Vec<(Calendar, String)>,
    /// Set if cron seems to have started the job by another time zone than that of the ticks.
    stray: Option<StrayStart>,
}

fn due_tick(job: &Name, args: &Args, now: Timestamp) -> Result<DueTick> {
    let due = |calendar: &Calendar| {
        let tick = calendar.due(now.as_millisecond());
        tick.ok_or_else(|| {
            Error::usage("cannot determine the tick: the schedule has not fired yet")
        })
    };
    let Some(cron) = &args.ticks.cron else {
        let (zone, every_ms) = (args.zone.as_deref().unwrap_or("UTC"), args.ticks.every);
        let ms = match args.ticks.tick {
            Some(tick) => tick.as_millisecond(),
            None => due(&Calendar::of_job("", zone, every_ms.unwrap_or(0))?)?,
        };
        return Ok(DueTick { ms, local: Vec::new(), stray: None });
    };
    let machine = zones::machine_zones()?;
    let (zone, defaults) = if let Some(zone) = &args.zone {
        (zone.as_str(), Vec::new())
    } else {
        let names = zones::default_names(&machine, cron, now)?;
        (names[0], names)
    };
    let ms = due(&Calendar::of_job(cron, zone, 0)?)?;
    let local =
        defaults.into_iter().map(|zone| Ok((Calendar::of_job(cron, zone, 0)?, zone.into())));
    // In another zone, the expression also matches at times that have nothing to do with this
    // start, so only a match that has just occurred counts.
    let stray = machine
        .iter()
        .filter_map(|own| own.stray_start(cron, zone, ms, now))
        .find(|stray| stray.has_other_rules || now.as_millisecond() - stray.at_ms < CRON_DELAY_MS);
    match stray {
        Some(StrayStart { has_other_rules: true, message, .. }) => {
            Err(Error::usage(format!("cannot start {job}: {message}")))
        }
        _ => Ok(DueTick { ms, local: local.collect::<Result<_>>()?, stray }),
    }
}

/// Fails if the job has run since this machine's previous tick, at a time that is not a tick here.
/// The same crontab line has that effect on machines in different time zones.
fn check_zone(
    job: &Name,
    tick_ms: i64,
    local: &[(Calendar, String)],
    last: &JobTick,
) -> Result<()> {
    let is_foreign = |(calendar, _): &(Calendar, String)| {
        last.tick_ms < tick_ms && calendar.next(last.tick_ms - 1) == Some(tick_ms)
    };
    let Some((_, zone)) = local.first().filter(|_| local.iter().all(is_foreign)) else {
        return Ok(());
    };
    Err(Error::usage(format!(
        "cannot start {}: {} ran it for {}, which is not a tick in this machine's time zone ({}); \
         if the zones differ or the schedule has changed, pass the same --zone on every machine",
        job,
        last.node,
        time::utc_time(last.tick_ms),
        zone
    )))
}

/// Checks that execvp(3) would find `program`.
fn check_executable(program: &OsStr) -> io::Result<()> {
    let candidates: Vec<PathBuf> = if program.as_bytes().contains(&b'/') {
        vec![program.into()]
    } else {
        let path = env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
        env::split_paths(&path).map(|directory| directory.join(program)).collect()
    };
    if candidates.iter().any(|file| file.is_file() && access(file, Access::EXEC_OK).is_ok()) {
        Ok(())
    } else if candidates.iter().any(|file| file.exists()) {
        Err(io::ErrorKind::PermissionDenied.into())
    } else {
        Err(io::ErrorKind::NotFound.into())
    }
}

/// Claims the tick. Returns the fencing token, or `None` if another machine has claimed the tick.
fn claim(job: &Name, args: &Args, due: &DueTick, context: &Context) -> Result<Option<Token>> {
    let tick_ms = due.ms;
    let mut settings = context.client_settings()?;
    match args.timeout {
        Some(timeout) => settings.set("request_timeout_ms", &timeout.as_millis().to_string())?,
        None => settings.set_default("request_timeout_ms", "30000")?,
    }
    let client = Client::open(&settings)?;
    let failed = |error: tenure::base::Error| {
        let (tick, cause) = (time::utc_time(tick_ms), error.message());
        let message = format!("cannot start {job} for tick {tick}: {cause}");
        Error::from(tenure::base::Error::new(error.status(), message))
    };
    if !due.local.is_empty() {
        let claims = match client.job_ticks(job.as_bytes(), 1) {
            // A client may be allowed to claim a job, but not to list the jobs.
            Err(error) if error.status() == Status::Forbidden => Vec::new(),
            result => result.map_err(failed)?,
        };
        if let Some(last) = claims.iter().find(|last| last.job.as_bytes() == job.as_bytes()) {
            check_zone(job, tick_ms, &due.local, last)?;
        }
    }
    match client.once(job.as_bytes(), tick_ms) {
        Ok(token) => Ok(Some(token)),
        Err(error) if error.status() == Status::Exists => Ok(None),
        Err(error) if error.status() == Status::Unavailable || signals::check().is_err() => {
            let tick = time::utc_time(tick_ms);
            output::notice(format_args!("{job}, {tick}: not started, but may count as claimed"));
            Err(failed(error))
        }
        Err(error) => Err(failed(error)),
    }
}
