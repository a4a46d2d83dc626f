//! Runs Tenure members as child processes.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::stats::{self, WorkloadStats};
use super::{BenchResult, bench_error, free_ports};

/// Configuration preset for the members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Preset {
    Default,
    /// Short election timeouts, for lightly loaded machines.
    Tuned,
    /// A session TTL long enough to survive a restart.
    LongSessionTtl,
    /// In-memory files with a simulated sync latency.
    OwnDisk {
        sync: Duration,
    },
}

struct Member {
    child: Child,
    stdout: BufReader<std::process::ChildStdout>,
}

impl Member {
    fn send(&mut self, line: &str) -> BenchResult<()> {
        let input = self.child.stdin.as_mut().ok_or_else(|| bench_error("stdin is not piped"))?;
        writeln!(input, "{line}")?;
        Ok(input.flush()?)
    }

    fn receive(&mut self) -> BenchResult<Vec<String>> {
        let mut line = String::new();
        if self.stdout.read_line(&mut line)? == 0 {
            return Err(bench_error("a member exited; see its output above"));
        }
        Ok(line.split_whitespace().map(str::to_owned).collect())
    }

    fn request(&mut self, line: &str) -> BenchResult<Vec<String>> {
        self.send(line)?;
        self.receive()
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
    preset: Preset,
    /// Index of the Raft leader, whose process also generates the load.
    leader: usize,
}

impl Members {
    pub fn start(count: usize, dir: &Path, preset: Preset) -> BenchResult<Members> {
        std::fs::create_dir_all(dir)?;
        let ports = free_ports(count)?;
        let peers: Vec<String> =
            ports.iter().enumerate().map(|(i, p)| format!("n{i}=127.0.0.1:{p}")).collect();
        let settings = |i: usize| -> Vec<String> {
            let data_dir: PathBuf = dir.join(format!("n{i}"));
            let mut args = vec![
                format!("node_id=n{i}"),
                format!("data_dir={}", data_dir.display()),
                format!("listen=127.0.0.1:{}", ports[i]),
                format!("peers={}", peers.join(",")),
                "cluster_id=bench".to_owned(),
            ];
            match preset {
                Preset::Default | Preset::OwnDisk { .. } => {}
                Preset::Tuned => args.extend(
                    ["heartbeat_ms=16", "election_min_ms=50", "election_max_ms=100"]
                        .map(String::from),
                ),
                Preset::LongSessionTtl => args.push("session_ttl_ms=600000".to_owned()),
            }
            args
        };
        let mut members = Members {
            members: Vec::new(),
            commands: (0..count).map(settings).collect(),
            preset,
            leader: 0,
        };
        members.restart()?;
        Ok(members)
    }

    pub fn kill(&mut self) {
        self.members.clear();
    }

    pub fn restart(&mut self) -> BenchResult<()> {
        for command in &self.commands {
            let mut member = Command::new(std::env::current_exe()?);
            if let Preset::OwnDisk { sync } = self.preset {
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
            let stdout = BufReader::new(
                child.stdout.take().ok_or_else(|| bench_error("stdout is not piped"))?,
            );
            self.members.push(Member { child, stdout });
        }
        for member in &mut self.members {
            member.request("ready")?;
        }
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(60) {
            for (i, member) in self.members.iter_mut().enumerate() {
                if member.request("is-leader")?.first().is_some_and(|l| l == "true") {
                    self.leader = i;
                    return Ok(());
                }
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Err(bench_error("timed out waiting for a leader"))
    }

    /// Performs `count` switchovers. Returns the microseconds from each old holder's last
    /// acknowledged write to the new holder's first write.
    pub fn switchover_gaps(&mut self, count: usize) -> BenchResult<Vec<u64>> {
        let parse_time = |words: Vec<String>| -> BenchResult<u64> {
            Ok(words.first().ok_or_else(|| bench_error("empty response from a member"))?.parse()?)
        };
        let size = self.members.len();
        self.members[0].request("campaign bench/lease")?;
        parse_time(self.members[0].request("await-write")?)?;
        for member in &mut self.members[1..] {
            member.request("campaign bench/lease")?;
        }
        let mut gaps = Vec::new();
        for i in 0..count {
            let (from, to) = (i % size, (i + 1) % size);
            self.members[from].request(&format!("queued bench/lease {}", size - 1))?;
            self.members[to].send("await-write")?;
            let last =
                parse_time(self.members[from].request(&format!("resign n{to} bench/lease"))?)?;
            let first = parse_time(self.members[to].receive()?)?;
            gaps.push(
                first
                    .checked_sub(last)
                    .ok_or_else(|| bench_error("two lease holders overlapped"))?,
            );
        }
        Ok(gaps)
    }

    fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|m| m.child.id()).collect()
    }

    pub fn cpu_us(&self) -> BenchResult<u64> {
        Ok(stats::cpu_us(&self.pids())?)
    }

    pub fn memory(&self) -> BenchResult<u64> {
        Ok(stats::memory(&self.pids())?)
    }

    fn request_numbers(&mut self, line: &str) -> BenchResult<Vec<f64>> {
        let leader = self.leader;
        Ok(self.members[leader].request(line)?.iter().filter_map(|w| w.parse().ok()).collect())
    }

    pub fn pairs(&mut self, clients: usize, seconds: f64) -> BenchResult<WorkloadStats> {
        let before = self.cpu_us()?;
        let [rate, p50, p99] = self.request_numbers(&format!("pairs {clients} {seconds}"))?[..]
        else {
            return Err(bench_error("malformed response from a member"));
        };
        Ok(WorkloadStats {
            rate,
            p50,
            p99,
            cpu: (self.cpu_us()? - before) as f64 / (rate * seconds),
        })
    }

    pub fn handoff(&mut self, waiters: usize, count: u64) -> BenchResult<WorkloadStats> {
        let [p50, p99] = self.request_numbers(&format!("handoff {waiters} {count}"))?[..] else {
            return Err(bench_error("malformed response from a member"));
        };
        Ok(WorkloadStats { p50, p99, ..WorkloadStats::default() })
    }

    pub fn renewals(&mut self, clients: usize, seconds: f64) -> BenchResult<f64> {
        let [rate] = self.request_numbers(&format!("renewals {clients} {seconds}"))?[..] else {
            return Err(bench_error("malformed response from a member"));
        };
        Ok(rate)
    }

    /// Acquires all locks on the first member, so that the holder's memory cost can be measured
    /// separately from that of replication.
    pub fn fill(&mut self, locks: u64) -> BenchResult<()> {
        self.members[0].request(&format!("fill 0 {locks}")).map(drop)
    }

    /// Acquires the locks on a follower, then kills it. Returns the seconds from the first expiry
    /// to the last, and the renewal latency on the leader during that time.
    pub fn expire(&mut self, locks: u64) -> BenchResult<(f64, WorkloadStats)> {
        let (leader, holder) = (self.leader, (self.leader + 1) % self.members.len());
        self.members[holder].request(&format!("fill 0 {locks}"))?;
        self.members[leader].send(&format!("expire {locks}"))?;
        send_signal("KILL", self.members[holder].child.id())?;
        let values: Vec<f64> =
            self.members[leader].receive()?.iter().filter_map(|w| w.parse().ok()).collect();
        let [seconds, p50, p99] = values[..] else {
            return Err(bench_error("malformed response from a member"));
        };
        Ok((seconds, WorkloadStats { p50, p99, ..WorkloadStats::default() }))
    }

    /// Returns the memory of the first member, which holds the locks, and the total of the others.
    pub fn memory_by_role(&self) -> BenchResult<(u64, u64)> {
        let pids = self.pids();
        Ok((stats::memory(&pids[..1])?, stats::memory(&pids[1..])?))
    }

    /// Checks with a linearizable read that the last of the `locks` locks is still held.
    pub fn check_held(&mut self, locks: u64) -> BenchResult<()> {
        match self.members[0].request(&format!("held held-lock-{:09}", locks - 1))?.first() {
            Some(held) if held == "true" => Ok(()),
            _ => Err(bench_error("a lock was lost in the restart")),
        }
    }

    /// Returns [`Members::memory_by_role`] once it is stable, that is, after the last snapshot.
    pub fn stable_memory(&self) -> BenchResult<(u64, u64)> {
        let (mut last, mut stable_samples) = (self.memory_by_role()?, 0);
        while stable_samples < 3 {
            std::thread::sleep(Duration::from_secs(1));
            let now = self.memory_by_role()?;
            stable_samples =
                if now.1.abs_diff(last.1) < last.1 / 100 { stable_samples + 1 } else { 0 };
            last = now;
        }
        Ok(last)
    }

    /// Sends `signal` to the leader. Returns the milliseconds until another member acquires a lock.
    pub fn failover_ms(&mut self, signal: &str) -> BenchResult<f64> {
        let (leader, follower) = (self.leader, (self.leader + 1) % self.members.len());
        for i in 0..20 {
            self.members[follower].request(&format!("grant warm-{i}"))?;
        }
        std::thread::sleep(Duration::from_millis(500));
        let start = Instant::now();
        send_signal(signal, self.members[leader].child.id())?;
        self.members[follower].request("grant after")?;
        Ok(start.elapsed().as_secs_f64() * 1000.0)
    }
}

/// Sends a signal to a child process.
pub fn send_signal(signal: &str, pid: u32) -> BenchResult<()> {
    let status = Command::new("kill").args([&format!("-{signal}"), &pid.to_string()]).status()?;
    if status.success() { Ok(()) } else { Err(bench_error("cannot send signal: `kill` failed")) }
}
