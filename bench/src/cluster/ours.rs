//! Runs Tenure members as child processes.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::stats::{self, Load};
use super::{Res, ports, wrong};

/// Configuration preset for the members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Default,
    /// Short election timeouts, for lightly loaded machines.
    Tuned,
    /// A session TTL long enough to survive a restart.
    Patient,
    /// In-memory files with a simulated sync latency.
    OwnDisk {
        sync: Duration,
    },
}

struct Member {
    child: Child,
    answers: BufReader<std::process::ChildStdout>,
}

impl Member {
    fn tell(&mut self, line: &str) -> Res<()> {
        let input = self.child.stdin.as_mut().ok_or_else(|| wrong("stdin is not piped"))?;
        writeln!(input, "{line}")?;
        Ok(input.flush()?)
    }

    fn answer(&mut self) -> Res<Vec<String>> {
        let mut line = String::new();
        if self.answers.read_line(&mut line)? == 0 {
            return Err(wrong("a member exited; see its output above"));
        }
        Ok(line.split_whitespace().map(str::to_owned).collect())
    }

    fn ask(&mut self, line: &str) -> Res<Vec<String>> {
        self.tell(line)?;
        self.answer()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// A Tenure cluster. Dropping it kills the processes.
pub struct Members {
    members: Vec<Member>,
    commands: Vec<Vec<String>>,
    kind: Kind,
    /// Index of the Raft leader, whose process also generates the load.
    leader: usize,
}

impl Members {
    pub fn start(count: usize, dir: &Path, kind: Kind) -> Res<Members> {
        std::fs::create_dir_all(dir)?;
        let ports = ports(count)?;
        let peers: Vec<String> =
            ports.iter().enumerate().map(|(i, p)| format!("n{i}=127.0.0.1:{p}")).collect();
        let settings = |i: usize| -> Vec<String> {
            let home: PathBuf = dir.join(format!("n{i}"));
            let mut all = vec![
                format!("node_id=n{i}"),
                format!("data_dir={}", home.display()),
                format!("listen=127.0.0.1:{}", ports[i]),
                format!("peers={}", peers.join(",")),
                "cluster_id=bench".to_owned(),
            ];
            match kind {
                Kind::Default | Kind::OwnDisk { .. } => {}
                Kind::Tuned => all.extend(
                    ["heartbeat_ms=16", "election_min_ms=50", "election_max_ms=100"]
                        .map(String::from),
                ),
                Kind::Patient => all.push("session_ttl_ms=600000".to_owned()),
            }
            all
        };
        let mut members = Members {
            members: Vec::new(),
            commands: (0..count).map(settings).collect(),
            kind,
            leader: 0,
        };
        members.start_again()?;
        Ok(members)
    }

    pub fn kill(&mut self) {
        self.members.clear();
    }

    pub fn start_again(&mut self) -> Res<()> {
        for command in &self.commands {
            let mut member = Command::new(std::env::current_exe()?);
            if let Kind::OwnDisk { sync } = self.kind {
                let library = std::env::var_os("TENURE_BENCH_OWN_DISK")
                    .ok_or("TENURE_BENCH_OWN_DISK is not set; use bench/run.py")?;
                member.env("LD_PRELOAD", library).env("SYNC_NS", sync.as_nanos().to_string());
            }
            let mut child = member
                .arg("member")
                .args(command)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?;
            let answers = BufReader::new(child.stdout.take().ok_or_else(|| wrong("stdout is not piped"))?);
            self.members.push(Member { child, answers });
        }
        for member in &mut self.members {
            member.ask("ready")?;
        }
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(60) {
            for (i, member) in self.members.iter_mut().enumerate() {
                if member.ask("is-leader")?.first().is_some_and(|l| l == "true") {
                    self.leader = i;
                    return Ok(());
                }
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Err(wrong("timed out waiting for a leader"))
    }

    /// Performs `count` switchovers. Returns the microseconds from each old holder's last
    /// acknowledged write to the new holder's first write.
    pub fn switches(&mut self, count: usize) -> Res<Vec<u64>> {
        let number = |words: Vec<String>| -> Res<u64> {
            Ok(words.first().ok_or_else(|| wrong("empty response from a member"))?.parse()?)
        };
        let all = self.members.len();
        self.members[0].ask("campaign bench/lease")?;
        number(self.members[0].ask("await-write")?)?;
        for member in &mut self.members[1..] {
            member.ask("campaign bench/lease")?;
        }
        let mut gaps = Vec::new();
        for i in 0..count {
            let (from, to) = (i % all, (i + 1) % all);
            self.members[from].ask(&format!("queued bench/lease {}", all - 1))?;
            self.members[to].tell("await-write")?;
            let last = number(self.members[from].ask(&format!("resign n{to} bench/lease"))?)?;
            let first = number(self.members[to].answer()?)?;
            gaps.push(first.checked_sub(last).ok_or_else(|| wrong("two lease holders overlapped"))?);
        }
        Ok(gaps)
    }

    fn processes(&self) -> Vec<u32> {
        self.members.iter().map(|m| m.child.id()).collect()
    }

    pub fn cpu_us(&self) -> Res<u64> {
        Ok(stats::cpu_us(&self.processes())?)
    }

    pub fn memory(&self) -> Res<u64> {
        Ok(stats::memory(&self.processes())?)
    }

    fn numbers(&mut self, line: &str) -> Res<Vec<f64>> {
        let leader = self.leader;
        Ok(self.members[leader].ask(line)?.iter().filter_map(|w| w.parse().ok()).collect())
    }

    pub fn pairs(&mut self, clients: usize, seconds: f64) -> Res<Load> {
        let before = self.cpu_us()?;
        let [rate, p50, p99] = self.numbers(&format!("pairs {clients} {seconds}"))?[..] else {
            return Err(wrong("malformed response from a member"));
        };
        Ok(Load { rate, p50, p99, cpu: (self.cpu_us()? - before) as f64 / (rate * seconds) })
    }

    pub fn handoff(&mut self, waiters: usize, count: u64) -> Res<Load> {
        let [p50, p99] = self.numbers(&format!("handoff {waiters} {count}"))?[..] else {
            return Err(wrong("malformed response from a member"));
        };
        Ok(Load { p50, p99, ..Load::default() })
    }

    pub fn renewals(&mut self, clients: usize, seconds: f64) -> Res<f64> {
        let [rate] = self.numbers(&format!("renewals {clients} {seconds}"))?[..] else {
            return Err(wrong("malformed response from a member"));
        };
        Ok(rate)
    }

    /// Acquires all locks on the first member, so that the holder's memory cost can be measured
    /// separately from that of replication.
    pub fn fill(&mut self, locks: u64) -> Res<()> {
        self.members[0].ask(&format!("fill 0 {locks}")).map(drop)
    }

    /// Acquires the locks on a follower, then kills it. Returns the seconds from the first expiry
    /// to the last, and the renewal latency on the leader during that time.
    pub fn expire(&mut self, locks: u64) -> Res<(f64, Load)> {
        let (leader, holder) = (self.leader, (self.leader + 1) % self.members.len());
        self.members[holder].ask(&format!("fill 0 {locks}"))?;
        self.members[leader].tell(&format!("expire {locks}"))?;
        send("KILL", self.members[holder].child.id())?;
        let said: Vec<f64> =
            self.members[leader].answer()?.iter().filter_map(|w| w.parse().ok()).collect();
        let [took, p50, p99] = said[..] else {
            return Err(wrong("malformed response from a member"));
        };
        Ok((took, Load { p50, p99, ..Load::default() }))
    }

    /// Returns the memory of the first member, which holds the locks, and the total of the others.
    pub fn memories(&self) -> Res<(u64, u64)> {
        let all = self.processes();
        Ok((stats::memory(&all[..1])?, stats::memory(&all[1..])?))
    }

    /// Checks with a linearizable read that the last of the `locks` locks is still held.
    pub fn count(&mut self, locks: u64) -> Res<()> {
        match self.members[0].ask(&format!("held held-lock-{:09}", locks - 1))?.first() {
            Some(held) if held == "true" => Ok(()),
            _ => Err(wrong("a lock was lost in the restart")),
        }
    }

    /// Returns [`Members::memories`] once it is stable, that is, after the last snapshot.
    pub fn settled(&self) -> Res<(u64, u64)> {
        let (mut last, mut same) = (self.memories()?, 0);
        while same < 3 {
            std::thread::sleep(Duration::from_secs(1));
            let now = self.memories()?;
            same = if now.1.abs_diff(last.1) < last.1 / 100 { same + 1 } else { 0 };
            last = now;
        }
        Ok(last)
    }

    /// Sends `signal` to the leader. Returns the milliseconds until another member acquires a lock.
    pub fn outage(&mut self, signal: &str) -> Res<f64> {
        let (leader, other) = (self.leader, (self.leader + 1) % self.members.len());
        for i in 0..20 {
            self.members[other].ask(&format!("grant warm-{i}"))?;
        }
        std::thread::sleep(Duration::from_millis(500));
        let start = Instant::now();
        send(signal, self.members[leader].child.id())?;
        self.members[other].ask("grant after")?;
        Ok(start.elapsed().as_secs_f64() * 1000.0)
    }
}

/// Sends a signal to a child process.
pub fn send(signal: &str, process: u32) -> Res<()> {
    let sent = Command::new("kill").args([&format!("-{signal}"), &process.to_string()]).status()?;
    if sent.success() { Ok(()) } else { Err(wrong("cannot send signal: `kill` failed")) }
}
