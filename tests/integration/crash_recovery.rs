//! A standalone node is killed repeatedly under load. Every acknowledged grant must survive.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use tenure::base::{Config, Error, Result, Rng, SeededRng, Status};
use tenure::node::{LockOptions, Node};

use crate::waiting::{LIMIT, wait_until};

const DIRECTORY_VAR: &str = "TENURE_TEST_DIRECTORY";
const TEST_NAME: &str = "crash_recovery::crash_loses_no_grant_and_reuses_no_token";
const THREADS: u64 = 4;
const HOUR: Duration = Duration::from_secs(3_600);

/// Opens a node with small files, so that segments and snapshots change often.
fn node(path: &Path) -> Result<Node> {
    let mut config = Config::new();
    config.set("data_dir", path.to_str().unwrap())?.set("wal_segment_bytes", "65536")?;
    Node::open(config.set("snapshot_bytes", "102400")?)
}

fn key(n: u64) -> Vec<u8> {
    format!("key-{n}").into_bytes()
}

fn report(line: &str) {
    // One write per line keeps the output of different threads from interleaving. A write error
    // means that the parent is about to kill this process.
    let _ = std::io::stdout().lock().write_all(format!("@{line}\n").as_bytes());
}

/// Runs in the child process. Reports each grant before sending the next request.
fn run_child(path: &Path) {
    let node = node(path).unwrap();
    let session = node.open_session("victim", HOUR).unwrap();
    let options = LockOptions { ttl: HOUR, ..LockOptions::default() };
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let (session, options) = (&session, &options);
            scope.spawn(move || {
                for n in (thread * 100..thread * 100 + 25).cycle() {
                    match session.try_acquire_token(&key(n), options) {
                        Ok(token) => {
                            report(&format!("granted {n} {token}"));
                            if n % 5 != 0 {
                                report(&format!("releasing {n} {token}"));
                                session.release(&key(n), token).unwrap();
                            }
                        }
                        Err(error) => assert_eq!(error.status(), Status::Busy, "{error}"),
                    }
                }
            });
        }
    });
}

/// Runs the test [`TEST_NAME`] in a child process, kills it after `lines` lines of output, and
/// returns the parsed lines.
fn spawn_and_kill(path: &Path, lines: u64) -> Vec<(String, u64, u64)> {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", TEST_NAME, "--nocapture"])
        .env(DIRECTORY_VAR, path)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut reports = Vec::new();
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        // Skip harness output and lines truncated by the kill.
        let Some(words) = line.split_once('@').map(|(_, l)| l.split(' ').collect::<Vec<_>>())
        else {
            continue;
        };
        let [action, n, token] = words[..] else { continue };
        reports.push((action.to_owned(), n.parse().unwrap(), token.parse().unwrap()));
        if reports.len() as u64 == lines {
            child.kill().unwrap();
        }
    }
    assert!(!child.wait().unwrap().success());
    assert!(
        reports.len() as u64 >= lines,
        "the child exited on its own after {} lines",
        reports.len()
    );
    reports
}

#[test]
fn crash_loses_no_grant_and_reuses_no_token() {
    if let Some(path) = std::env::var_os(DIRECTORY_VAR) {
        return run_child(Path::new(&path));
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let seed = 20_261_121;
    println!("seed {seed}");
    let mut rng = SeededRng::new(seed);
    let mut held: BTreeMap<u64, u64> = BTreeMap::new();
    let mut tokens = BTreeSet::new();
    let (mut highest, mut grants) = (0, 0);
    for round in 0..12 {
        let before = highest;
        for (action, n, token) in spawn_and_kill(&path, 1 + rng.below(700)) {
            match action.as_str() {
                "granted" => {
                    assert!(
                        token > before && tokens.insert(token),
                        "round {round}: token {token} was reused; the previous maximum is {before}"
                    );
                    assert_eq!(
                        held.insert(n, token),
                        None,
                        "round {round}: key {n} granted while held"
                    );
                    highest = highest.max(token);
                    grants += 1;
                }
                // A release is acknowledged before it is persisted, so either state is valid.
                "releasing" => drop(held.remove(&n)),
                other => panic!("{other}"),
            }
        }
        let node = node(&path).unwrap();
        for (n, token) in &held {
            let holder = node.session().holder(&key(*n)).unwrap().map(|holder| holder.token.0);
            assert_eq!(holder, Some(*token), "round {round}: lost the grant of key {n}");
        }
        let last_token = node.status().last_token;
        assert!(last_token >= highest);
        highest = last_token;
        // Release half of the locks, so that the next process can acquire some.
        held.clear();
        for lock in node.locks(b"", 10_000).unwrap() {
            let n: u64 = std::str::from_utf8(lock.key.as_bytes()).unwrap()[4..].parse().unwrap();
            if rng.below(2) == 0 {
                node.session().force_release(&key(n), Duration::ZERO).unwrap();
            } else {
                held.insert(n, lock.holders[0].token.0);
            }
        }
        node.close(*LIMIT).unwrap();
    }
    assert!(grants > 500, "only {grants} grants");
}

#[test]
fn restart_restores_node_id_locks_and_epochs() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let first = node(&path).unwrap();
    let (id, other) =
        (first.id().clone(), first.open_session("other", Duration::from_secs(3_600)).unwrap());
    let token = other
        .try_acquire_token(
            b"k",
            &LockOptions { ttl: Duration::from_secs(3_600), ..LockOptions::default() },
        )
        .unwrap();
    let gate = first.gate("g", &Config::new()).unwrap();
    gate.hold(b"lease", Duration::from_secs(10)).unwrap();
    let epoch = wait_until("the gate opens", || gate.check().ok());
    // The next segment and the ballast file are created in the background. Wait for them, so that
    // the copy below does not include a partial file.
    let exists = |name: &str| path.join(name).exists();
    wait_until("the preallocated files", || {
        exists("ballast") && exists("wal-0000000000000002") && !exists("wal.new")
    });
    // Copying the directory of a running node simulates a crash.
    let killed = path.with_extension("killed");
    std::fs::create_dir(&killed).unwrap();
    std::fs::set_permissions(&killed, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
    let mut files: Vec<_> = std::fs::read_dir(&path).unwrap().map(|file| file.unwrap()).collect();
    // As after a crash, the sync proof must not be newer than the log.
    files.sort_by_key(|file| file.file_name() != "wal.synced");
    for file in files {
        std::fs::copy(file.path(), killed.join(file.file_name())).unwrap();
    }
    assert_eq!(node(&path).err().unwrap().status(), Status::DataLocked);
    drop((gate, other));
    first.close(*LIMIT).unwrap();

    let restarted = node(&killed).unwrap();
    assert_eq!(restarted.id(), &id);
    let holder = restarted.session().holder(b"k").unwrap().unwrap();
    assert_eq!((holder.token, holder.node.as_str()), (token, "other"));
    let gate = restarted.gate("g", &Config::new()).unwrap();
    assert!(gate.check().is_err(), "a gate starts closed");
    let stale: Error = gate.check_epoch(epoch - 1).unwrap_err();
    assert_eq!(stale.status(), Status::Fenced);
    let next = restarted.session().try_acquire_token(b"new", &LockOptions::default()).unwrap();
    assert!(next.0 > epoch && next > token);
    restarted.close(*LIMIT).unwrap();
    // The directory can be reopened immediately after a graceful close. A deleted directory is not
    // recreated.
    node(&killed).unwrap().close(*LIMIT).unwrap();
    std::fs::remove_dir_all(&killed).unwrap();
    let lost = node(&killed).err().unwrap();
    assert_eq!(lost.status(), Status::DataLost, "{lost}");
    assert!(lost.message().contains("data.killed"), "{lost}");
}
