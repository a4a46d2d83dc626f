//! The parts of job supervision that are specific to Linux.

use std::collections::HashMap;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use rustix::process::{self, Pid, Signal};

use super::processes::Descendant;
use crate::error::Result;

/// Checks that this system can supervise a job.
pub fn check_support() -> Result<()> {
    Ok(())
}

/// Makes this process the parent of any descendant that is orphaned.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(process::set_child_subreaper(Some(process::getpid()))?)
}

/// Makes the kernel send `signal` to `program` when the thread that starts `program` exits.
#[expect(unsafe_code, reason = "the setting must be made between fork and exec")]
pub fn signal_on_parent_death(program: &mut Command, signal: Option<Signal>) {
    let parent = process::getpid();
    let prepare = move || {
        process::set_parent_process_death_signal(signal)?;
        // If the parent died before that call, no signal will arrive, so do not start the program.
        if process::getppid() == Some(parent) { Ok(()) } else { Err(io::ErrorKind::Other.into()) }
    };
    // SAFETY: `prepare` makes two system calls, and neither allocates nor locks.
    unsafe { program.pre_exec(prepare) };
}

/// Returns whether a SIGINT came from a terminal rather than from kill(2).
pub fn is_from_terminal(info: &libc::siginfo_t) -> bool {
    info.si_code == libc::SI_KERNEL
}

/// Lists the descendants of this process, parents before their children.
pub fn descendants() -> Vec<Descendant> {
    let Some(this) = Process::read(Path::new("/proc/self")) else { return Vec::new() };
    let mut by_parent: HashMap<i32, Vec<Process>> = HashMap::new();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let numbered =
        entries.filter(|entry| entry.file_name().to_string_lossy().parse::<u32>().is_ok());
    for process in numbered.filter_map(|entry| Process::read(&entry.path())) {
        by_parent.entry(process.parent).or_default().push(process);
    }
    let (mut found, mut parents) = (Vec::new(), vec![this.id]);
    while let Some(parent) = parents.pop() {
        for child in by_parent.remove(&parent).unwrap_or_default() {
            parents.push(child.id);
            let pid = child.id_in_namespace_of(&this);
            found.extend(pid.map(|pid| Descendant { pid, is_child: parent == this.id }));
        }
    }
    found
}

/// An entry of /proc. Its IDs are those of the PID namespace that mounted /proc. After
/// `unshare --pid`, that is not the namespace in which this process sends signals.
struct Process {
    id: i32,
    parent: i32,
    /// The process's ID in each nested PID namespace, outermost first. The list is empty in
    /// sandboxes whose /proc lacks the `NSpid` field.
    namespace_ids: Vec<i32>,
}

impl Process {
    fn read(directory: &Path) -> Option<Process> {
        // The file contains the process's name, which need not be UTF-8.
        let status = fs::read(directory.join("status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let numbers = |field: &str| {
            let values = status.lines().find_map(|line| line.strip_prefix(field));
            values.unwrap_or_default().split_whitespace().filter_map(|value| value.parse().ok())
        };
        Some(Process {
            id: numbers("Pid:").next()?,
            parent: numbers("PPid:").next()?,
            namespace_ids: numbers("NSpid:").collect(),
        })
    }

    fn id_in_namespace_of(&self, ancestor: &Process) -> Option<Pid> {
        Pid::from_raw(match ancestor.namespace_ids.len().checked_sub(1) {
            Some(depth) => *self.namespace_ids.get(depth)?,
            None => self.id,
        })
    }
}
