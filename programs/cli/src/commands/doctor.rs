//! `tenure doctor`: checks that Tenure works on this machine.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::json;
use tenure::base::Config;
use tenure::gate::Heartbeat;
use tenure::node::{LockOptions, Node};

use super::{Command, version};
use crate::context::{Client, Context};
use crate::error::{Error, Exit, Result};
use crate::settings::Settings;
use crate::signals;

/// Lease TTL and refresh window of the test gate. A gate closes if its background thread does not
/// run within the refresh window. The value is large, so that a pause of this process does not
/// close the gate.
const GATE_TTL_MS: u64 = 10_000;

const DETAILS: &str = "\
Tests a lock and a gate, and reports whether Tenure would notice that this machine was cloned or \
restored with its memory. With --connect, also measures the cluster's lock latency.

Exit status 1: a check failed. Inactive detection of clones is not a failure.";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub struct Args {
    /// Also measure fsync latency on the file system of DIR
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

pub fn run(args: Args, context: &Context) -> Result<Exit> {
    let (member, client) = (context.member_settings()?, context.client_settings()?);
    version::run::<Command>(context)?;
    let mut passed = report("lock", check_lock(), context)?;
    passed &= report("gate", check_gate(), context)?;
    passed &= report("clones", check_clones(member.get("vmgenid_path")), context)?;
    if let Some(data_dir) = args.data_dir.or(member.get("data_dir").map(PathBuf::from)) {
        passed &= report("disk", check_disk(&data_dir), context)?;
    }
    if client.get("connect").is_some() {
        passed &= report("cluster", check_cluster(&client), context)?;
    }
    Ok(Exit::success_if(passed))
}

/// Prints the result of a check, and returns whether the check passed.
fn report(check: &str, result: Result<String>, context: &Context) -> Result<bool> {
    signals::check()?;
    let (ok, verdict) = if result.is_ok() { (true, "ok") } else { (false, "FAILED") };
    let text = result.unwrap_or_else(|error| error.to_string());
    let row = json!({ "check": check, "ok": ok, "text": text });
    context.out.value(&row, format_args!("{verdict:8}{check}: {text}"))?;
    Ok(ok)
}

fn check_lock() -> Result<String> {
    let node = Node::open(&Config::new())?;
    let latency = Latency::measure(1000, || lock_and_release(&node, "doctor"))?;
    Ok(format!("in-memory node, {:.1?} per acquire and release (median)", latency.median))
}

fn check_gate() -> Result<String> {
    let node = Node::open(&Config::new())?;
    let mut settings = Config::new();
    let gate =
        node.gate("doctor", settings.set("gate.refresh_window_ms", &GATE_TTL_MS.to_string())?)?;
    if gate.check().is_ok() {
        return Err(Error::failed("doctor", "the gate is open without a lease"));
    }
    let nonce = Some(gate.next_nonce()?);
    gate.heartbeat(&Heartbeat { epoch: 1, ttl_ns: GATE_TTL_MS * 1_000_000, nonce })?;
    let latency = Latency::measure(1000, || gate.enter().map(drop))?;
    gate.drain(Duration::from_secs(1))?;
    if gate.check().is_ok() {
        return Err(Error::failed("doctor", "the gate is still open after a drain"));
    }
    Ok(format!("opened and drained, {:.1?} per guarded write (median)", latency.median))
}

/// Most machines have no VM generation ID that they can read, so its absence is not a failure.
fn check_clones(path: Option<&str>) -> Result<String> {
    let mut config = Config::new();
    if let Some(path) = path {
        config.set("vmgenid_path", path)?;
    }
    let path = config.get("vmgenid_path")?;
    Ok(if Node::open(&config)?.status().clock.detects_clones {
        format!("detection is active, with the VM generation ID in {path}")
    } else {
        format!(
            "detection is inactive, because this user cannot read a VM generation ID from {path}; \
             do not clone or restore this machine with its memory"
        )
    })
}

/// Measures fsync latency in `data_dir`, or in its nearest existing ancestor.
fn check_disk(data_dir: &Path) -> Result<String> {
    const WRITES: usize = 50;
    let directory = data_dir.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("."));
    let measure = || -> io::Result<Latency> {
        let mut file = tempfile::tempfile_in(directory)?;
        Latency::measure(WRITES, || file.write_all(&[b'x'; 512]).and_then(|()| file.sync_data()))
    };
    let Latency { median, worst } =
        measure().map_err(|e| Error::io(format_args!("write to {}", directory.display()), &e))?;
    let absent = format!("{} does not exist; ", data_dir.display());
    Ok(format!(
        "{}{}: fdatasync {median:.1?} (median), {worst:.1?} (worst of {WRITES})",
        if directory == data_dir { "" } else { &absent },
        directory.display()
    ))
}

fn check_cluster(settings: &Settings) -> Result<String> {
    let client = Client::open(settings)?;
    let members = client.members()?;
    let key = format!("tenure.doctor.{}", std::process::id());
    let latency = Latency::measure(20, || lock_and_release(&client, &key))?;
    let leader = members.iter().find(|member| member.leader).map_or("unknown", |m| &m.name);
    Ok(format!(
        "{} members, leader {leader}; {:.1?} per acquire and release (median)",
        members.len(),
        latency.median
    ))
}

fn lock_and_release(node: &Node, key: &str) -> tenure::base::Result<()> {
    node.session().acquire(key.as_bytes(), &LockOptions::default(), None)?.release()
}

struct Latency {
    median: Duration,
    worst: Duration,
}

impl Latency {
    fn measure<E>(rounds: usize, mut call: impl FnMut() -> Result<(), E>) -> Result<Latency, E> {
        let time = |_| {
            let start = Instant::now();
            call().map(|()| start.elapsed())
        };
        let mut times = (0..rounds).map(time).collect::<Result<Vec<_>, E>>()?;
        times.sort();
        let at = |index: usize| times.get(index).copied().unwrap_or_default();
        Ok(Latency { median: at(rounds / 2), worst: at(rounds.saturating_sub(1)) })
    }
}
