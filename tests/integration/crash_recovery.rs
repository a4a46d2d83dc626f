//! A standalone node is killed repeatedly under load. Every acknowledged grant must survive.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use tenure::base::{Config, Error, Result, Rng, SeededRng, Status};
use tenure::node::{LockOptions, Node};

use crate::waiting::{LIMIT, wait_until};

const DIRECTORY: &str = "TENURE_TEST_DIRECTORY";
const NAME: &str = "crash_recovery::a_killed_process_loses_no_grant_and_no_token_is_given_twice";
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

fn say(line: &str) {
    // One write per line keeps the output of different threads from interleaving. A write error
    // means that the parent is about to kill this process.
    let _ = std::io::stdout().lock().write_all(format!("@{line}\n").as_bytes());
}

/// Runs in the child process. Reports each grant before sending the next request.
fn victim(path: &Path) {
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
                            say(&format!("granted {n} {token}"));
                            if n % 5 != 0 {
                                say(&format!("releasing {n} {token}"));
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

/// Runs the test [`NAME`] in a child process, kills it after `lines` lines of output, and returns
/// the parsed lines.
fn run_victim(path: &Path, lines: u64) -> Vec<(String, u64, u64)> {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", NAME, "--nocapture"])
        .env(DIRECTORY, path)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut said = Vec::new();
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        // Skip harness output and lines truncated by the kill.
        let Some(words) = line.split_once('@').map(|(_, l)| l.split(' ').collect::<Vec<_>>())
        else {
            continue;
        };
        let [what, n, token] = words[..] else { continue };
        said.push((what.to_owned(), n.parse().unwrap(), token.parse().unwrap()));
        if said.len() as u64 == lines {
            child.kill().unwrap();
        }
    }
    assert!(!child.wait().unwrap().success());
    assert!(said.len() as u64 >= lines, "the child exited on its own after {} lines", said.len());
    said
}

#[test]
fn a_killed_process_loses_no_grant_and_no_token_is_given_twice() {
    if let Some(path) = std::env::var_os(DIRECTORY) {
        return victim(Path::new(&path));
    }
    let temporary = tempfile::tempdir().unwrap();
    let path = temporary.path().join("data");
    let seed = 20_261_121;
    println!("seed {seed}");
    let mut rng = SeededRng::new(seed);
    let mut held: BTreeMap<u64, u64> = BTreeMap::new();
    let mut tokens = BTreeSet::new();
    let (mut highest, mut grants) = (0, 0);
    for life in 0..12 {
        let before = highest;
        for (what, n, token) in run_victim(&path, 1 + rng.below(700)) {
            match what.as_str() {
                "granted" => {
                    assert!(
                        token > before && tokens.insert(token),
                        "round {life}: token {token} was reused; the previous maximum is {before}"
                    );
                    assert_eq!(
                        held.insert(n, token),
                        None,
                        "round {life}: key {n} granted while held"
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
            assert_eq!(holder, Some(*token), "round {life}: lost the grant of key {n}");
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
fn a_node_finds_its_name_its_locks_and_its_epochs_again() {
    let temporary = tempfile::tempdir().unwrap();
    let path = temporary.path().join("data");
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
    let made = |name: &str| path.join(name).exists();
    wait_until("the preallocated files", || {
        made("ballast") && made("wal-0000000000000002") && !made("wal.new")
    });
    // Copying the directory of a running node simulates a crash.
    let killed = path.with_extension("killed");
    std::fs::create_dir(&killed).unwrap();
    std::fs::set_permissions(&killed, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
    for file in std::fs::read_dir(&path).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), killed.join(file.file_name())).unwrap();
    }
    assert_eq!(node(&path).err().unwrap().status(), Status::DataLocked);
    drop((gate, other));
    first.close(*LIMIT).unwrap();

    let again = node(&killed).unwrap();
    assert_eq!(again.id(), &id);
    let holder = again.session().holder(b"k").unwrap().unwrap();
    assert_eq!((holder.token, holder.node.as_str()), (token, "other"));
    let gate = again.gate("g", &Config::new()).unwrap();
    assert!(gate.check().is_err(), "a gate starts closed");
    let stale: Error = gate.check_epoch(epoch - 1).unwrap_err();
    assert_eq!(stale.status(), Status::Fenced);
    let next = again.session().try_acquire_token(b"new", &LockOptions::default()).unwrap();
    assert!(next.0 > epoch && next > token);
    again.close(*LIMIT).unwrap();
    // The directory can be reopened immediately after a graceful close. A deleted directory is not
    // recreated.
    node(&killed).unwrap().close(*LIMIT).unwrap();
    std::fs::remove_dir_all(&killed).unwrap();
    let lost = node(&killed).err().unwrap();
    assert_eq!(lost.status(), Status::DataLost, "{lost}");
    assert!(lost.message().contains("data.killed"), "{lost}");
}
