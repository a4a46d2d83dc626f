//! Runs Tenure members as child processes.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::process::free_ports;
use crate::{BenchResult, bench_error};

const MEMBERS: usize = 3;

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

    fn cpu_time(&self) -> BenchResult<Duration> {
        const TICK: Duration = Duration::from_millis(10);
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.child.id()))?;
        let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
        let user_and_system = fields.skip(11).take(2).map(str::parse::<u32>);
        Ok(TICK * user_and_system.sum::<Result<u32, _>>()?)
    }

    /// Returns the anonymous resident memory, in bytes.
    fn memory(&self) -> BenchResult<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id()))?;
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let kibibytes = line.and_then(|line| line.split_whitespace().next());
        Ok(kibibytes.ok_or("a member has exited")?.parse::<u64>()? * 1024)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Three members. Dropping the cluster kills them.
pub struct Cluster {
    members: Vec<Member>,
    settings: Vec<Vec<String>>,
    leader: usize,
}

impl Cluster {
    pub fn start(dir: &Path, extra_settings: &[&str]) -> BenchResult<Cluster> {
        std::fs::create_dir_all(dir)?;
        let ports = free_ports(MEMBERS)?;
        let peers: Vec<String> =
            ports.iter().enumerate().map(|(i, p)| format!("n{i}=127.0.0.1:{p}")).collect();
        let settings = |i: usize| -> Vec<String> {
            let mut settings = vec![
                format!("node_id=n{i}"),
                format!("data_dir={}/n{i}", dir.display()),
                format!("listen=127.0.0.1:{}", ports[i]),
                format!("peers={}", peers.join(",")),
            ];
            settings.extend(extra_settings.iter().map(ToString::to_string));
            settings
        };
        let settings = (0..MEMBERS).map(settings).collect();
        let mut cluster = Cluster { members: Vec::new(), settings, leader: 0 };
        cluster.restart()?;
        Ok(cluster)
    }

    pub fn kill(&mut self) {
        self.members.clear();
    }

    pub fn restart(&mut self) -> BenchResult<()> {
        for settings in &self.settings {
            let mut child = Command::new(std::env::current_exe()?)
                .arg("member")
                .args(settings)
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

    pub fn mean_cpu_time(&self) -> BenchResult<Duration> {
        let total: BenchResult<Duration> = self.members.iter().map(Member::cpu_time).sum();
        Ok(total? / MEMBERS as u32)
    }

    /// Omits the first member, which also has a holder's state after [`Cluster::fill`].
    pub fn mean_memory(&self) -> BenchResult<u64> {
        let total: BenchResult<u64> = self.members[1..].iter().map(Member::memory).sum();
        Ok(total? / (MEMBERS as u64 - 1))
    }

    /// Acquires the locks on the first member.
    pub fn fill(&mut self, locks: u64) -> BenchResult<()> {
        self.members[0].request(&format!("fill {locks}")).map(drop)
    }

    /// Acquires the locks on a follower, then kills it. Returns the seconds from the first expiry
    /// to the last, and the p99 of the leader's renewal latency during that time, in milliseconds.
    pub fn expire(&mut self, locks: u64) -> BenchResult<(f64, f64)> {
        let (leader, holder) = (self.leader, (self.leader + 1) % MEMBERS);
        self.members[holder].request(&format!("fill {locks}"))?;
        self.members[leader].send(&format!("expire {locks}"))?;
        self.members[holder].child.kill()?;
        let [seconds, renewal_ms] = &self.members[leader].receive()?[..] else {
            return Err(bench_error("malformed response from a member"));
        };
        Ok((seconds.parse()?, renewal_ms.parse()?))
    }

    /// Checks with a linearizable read that the last of the `locks` locks is still held.
    pub fn check_held(&mut self, locks: u64) -> BenchResult<()> {
        match self.members[0].request(&format!("held held-lock-{:09}", locks - 1))?.first() {
            Some(held) if held == "true" => Ok(()),
            _ => Err(bench_error("a lock was lost in the restart")),
        }
    }

    /// Returns [`Cluster::mean_memory`] once it is stable, that is, after the last snapshot.
    pub fn stable_memory(&self) -> BenchResult<u64> {
        let (mut last, mut stable_samples) = (self.mean_memory()?, 0);
        while stable_samples < 3 {
            std::thread::sleep(Duration::from_secs(1));
            let now = self.mean_memory()?;
            stable_samples = if now.abs_diff(last) < last / 100 { stable_samples + 1 } else { 0 };
            last = now;
        }
        Ok(last)
    }
}
