//! Servers that run as child processes.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::BenchResult;

/// Returns unused loopback ports.
pub fn free_ports(count: usize) -> BenchResult<Vec<u16>> {
    let listeners =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    Ok(listeners.iter().map(|l| l.local_addr().map(|a| a.port())).collect::<Result<_, _>>()?)
}

/// A process that writes to a log file. Dropping it kills the process.
pub struct Server {
    child: Child,
    command: (String, Vec<String>),
    log: PathBuf,
}

impl Server {
    pub fn start(program: &str, args: Vec<String>, log: PathBuf) -> BenchResult<Server> {
        let child = Server::spawn(program, &args, &log)?;
        Ok(Server { child, command: (program.to_owned(), args), log })
    }

    fn spawn(program: &str, args: &[String], log: &Path) -> BenchResult<Child> {
        let out = std::fs::OpenOptions::new().create(true).append(true).open(log)?;
        Ok(Command::new(program)
            .args(args)
            .stdin(Stdio::null())
            .stdout(out.try_clone()?)
            .stderr(out)
            .spawn()?)
    }

    pub fn kill(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }

    pub fn restart(&mut self) -> BenchResult<()> {
        self.child = Server::spawn(&self.command.0, &self.command.1, &self.log)?;
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}
