//! `tenure server roll`: restarts the database servers one at a time.
//!
//! A restart must not cost a group its last good copy. A node is therefore restarted only when each
//! of its groups has another primary and all replicas are in sync and proven. The next restart
//! waits until the restarted node is in sync and proven again. Only the node's new process counts
//! for that check, because a killed process appears alive, in sync and proven until its session
//! expires.

use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use std::{env, io};

use rustix::fs::{Access, access};
use serde_json::json;
use tenure::Node;
use tenure::base::suggestions;
use tenure::base::{self, Status};
use tenure::orchestrator::OrchestratorOptions;
use tenure::replication::{GroupStatus, NodeState, ServerStatus};

use super::{evacuate_until_clear, missing_successor};
use crate::error::{Error, Exit, Result};
use crate::name::{Id, Name};
use crate::output::Output;
use crate::wait::{self, Deadline};
use crate::{signals, time};

/// The text in the command that stands for the node's name.
const PLACEHOLDER: &str = "{node}";

#[derive(clap::Args)]
pub struct Roll {
    /// The nodes to restart, in order [default: all, sorted by name]
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    nodes: Vec<Id>,
    /// How long a node must stay in sync before the next one is restarted
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = time::duration)]
    settle: Duration,
    /// Timeout for each of two waits per node: for its evacuation and its jobs, and for it to catch
    /// up after the restart
    #[arg(long, value_name = "SECONDS", default_value = "600", value_parser = time::duration)]
    timeout: Duration,
    /// The command that restarts one node; {node} is replaced with the node's name
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<String>,
}

impl Roll {
    pub(super) fn run(&self, client: &Node, out: &Output) -> Result<()> {
        let program = self.program()?;
        for node in self.select(&client.servers().list()?)? {
            let name = Name::new(node.as_str());
            let problems = degraded(&groups_of(&node, client)?).join("; ");
            if !problems.is_empty() {
                let command = suggestions::command("tenure group status");
                let message = format!("cannot roll {name}: {problems}; see `{command}`");
                return Err(base::Error::new(Status::Unsafe, message).into());
            }
            // A missing permission must show before the node is evacuated.
            running_jobs(&node, client)?;
            self.restart(&node, program, client, out)
                .map_err(|error| left_evacuated(&name, &error, out))?;
        }
        Ok(())
    }

    /// Returns the program to run. Validates the command, so that a mistake is found before the
    /// first node is evacuated.
    fn program(&self) -> Result<&str> {
        let has_placeholder = self.command.iter().any(|word| word.contains(PLACEHOLDER));
        let Some(program) = self.command.first().filter(|_| has_placeholder) else {
            return Err(Error::usage(
                "cannot start the rolling restart: the command must contain {node}, as in `tenure \
                 server roll -- ssh {node} systemctl restart mydb`",
            ));
        };
        if !program.contains(PLACEHOLDER) && !is_installed(program) {
            return Err(Error::usage(format!("cannot run {program}: program not found")));
        }
        Ok(program)
    }

    /// Returns the names of the nodes to restart, after checking that all are in service.
    fn select(&self, known: &[ServerStatus]) -> Result<Vec<String>> {
        let names: Vec<String> = if self.nodes.is_empty() {
            known.iter().map(|node| node.name.clone()).collect()
        } else {
            self.nodes.iter().map(String::from).collect()
        };
        for name in &names {
            check_in_service(name, known)?;
            check_substitutable(name)?;
        }
        Ok(names)
    }

    fn restart(&self, node: &str, program: &str, client: &Node, out: &Output) -> Result<()> {
        let name = Name::new(node);
        let report = |step: &str, text: &str| {
            out.value(&json!({ "node": name, "step": step }), format_args!("{name}: {text}"))
        };
        evacuate_until_clear(node, self.timeout, client, out, || {
            let groups = groups_of(node, client)?;
            let pending: Vec<_> =
                groups.iter().filter_map(|g| missing_successor(node, g)).collect();
            let mut blockers = if pending.is_empty() { degraded(&groups) } else { pending };
            blockers.extend(running_jobs(node, client)?);
            Ok(blockers)
        })?;
        report("evacuated", "evacuated")?;

        let old_process = process(node, client)?;
        self.run_command(node, program, out)?;
        let deadline = Deadline::after(self.timeout);
        wait::until_clear(out, format!("node {name}"), deadline, self.settle, || {
            Ok(match process(node, client)? {
                Some(new) if Some(new) != old_process => degraded(&groups_of(node, client)?),
                _ => vec!["no new process has registered".to_owned()],
            })
        })?;
        client.servers().restore(node)?;
        report("restored", "in service")
    }

    fn run_command(&self, node: &str, program: &str, out: &Output) -> Result<()> {
        let mut command = Command::new(program.replace(PLACEHOLDER, node));
        command.args(self.command.iter().skip(1).map(|word| word.replace(PLACEHOLDER, node)));
        if out.is_json() {
            // Standard output must contain only JSON.
            command.stdout(io::stderr());
        }
        match Exit::from(run_to_completion(&mut command)?) {
            Exit::SUCCESS => Ok(()),
            exit => {
                let message = format!("the command exited with status {}", exit.0);
                Err(Error::Failed { code: "failed", message, exit })
            }
        }
    }
}

/// Runs a program. An interruption of `tenure` does not kill the program, which may be halfway
/// through a restart.
fn run_to_completion(command: &mut Command) -> Result<ExitStatus> {
    let action = format!("run {}", command.get_program().to_string_lossy());
    let failed = |error| Error::io(&action, &error);
    let mut child = command.spawn().map_err(failed)?;
    loop {
        match child.try_wait().map_err(failed)? {
            Some(status) => return Ok(status),
            None => signals::sleep(wait::POLL_INTERVAL)?,
        }
    }
}

fn is_installed(program: &str) -> bool {
    let is_executable = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.contains('/') {
        return is_executable(Path::new(program));
    }
    // Without PATH, the C library searches its own default directories.
    env::var_os("PATH")
        .is_none_or(|path| env::split_paths(&path).any(|dir| is_executable(&dir.join(program))))
}

/// Checks that a node's name is safe to substitute for `{node}` in the command. Servers choose
/// their own names, and the command may pass the name to a shell, as `ssh` does. Quoting would not
/// be safe, because the number of shells that read the name is unknown.
fn check_substitutable(node: &str) -> Result<()> {
    let name = Name::new(node);
    if name.shell_word() == node {
        return Ok(());
    }
    Err(Error::usage(format!(
        "cannot roll {name}: a shell could interpret its name as code or as an option; restart it \
         manually, and exclude it with --nodes"
    )))
}

fn check_in_service(node: &str, known: &[ServerStatus]) -> Result<()> {
    let name = Name::new(node);
    match known.iter().find(|known| known.name == node).map(|known| known.state) {
        Some(NodeState::Active) => Ok(()),
        Some(state) => Err(Error::usage(format!(
            "cannot roll {name}: it is {}; run `{}`, or exclude it with --nodes",
            state.as_str(),
            restore_command(&name),
        ))),
        None => {
            let hint = name.did_you_mean(known.iter().map(|known| &known.name));
            Err(Error::usage(format!("unknown node {name}{hint}")))
        }
    }
}

fn restore_command(node: &Name) -> String {
    suggestions::command(&format!("tenure server restore {}", node.shell_word()))
}

/// Extends an error message with a note that the node is still evacuated, and with the command that
/// restores the node.
fn left_evacuated(node: &Name, error: &Error, out: &Output) -> Error {
    let hint = format!("{node} remains evacuated: fix it, then run `{}`", restore_command(node));
    if signals::check().is_err() {
        // After a signal, the process exits without printing the returned error, so print the hint
        // here.
        out.error("evacuated", &hint);
    }
    let exit = if let Error::Failed { exit, .. } = error { *exit } else { Exit::FAILURE };
    Error::Failed { code: error.code(), message: format!("{error}; {hint}"), exit }
}

fn groups_of(node: &str, client: &Node) -> Result<Vec<GroupStatus>> {
    let mut groups = client.groups().list()?;
    groups.retain(|group| group.replicas.iter().any(|replica| replica.node == node));
    Ok(groups)
}

/// Describes each missing primary, and each replica that is not in sync and proven.
fn degraded(groups: &[GroupStatus]) -> Vec<String> {
    let mut problems = Vec::new();
    for group in groups {
        let name = Name::new(&group.name);
        problems.extend(group.primary.is_none().then(|| format!("group {name} has no primary")));
        for replica in group.replicas.iter().filter(|r| !(r.alive && r.in_sync && r.proven)) {
            let (node, state) = (Name::new(&replica.node), replica.state);
            problems
                .push(format!("{node} is not confirmed to be in sync in group {name} ({state})"));
        }
    }
    problems
}

/// Describes the jobs that a restart of the node would interrupt.
fn running_jobs(node: &str, client: &Node) -> Result<Vec<String>> {
    let orchestrator = client.orchestrator(OrchestratorOptions::default())?;
    let status = orchestrator.cluster_status()?;
    let mut jobs = Vec::new();
    for worker in status.workers.iter().filter(|worker| worker.name == node) {
        if worker.running > 0 {
            jobs.push(format!("jobs that are still running on it: {}", worker.running));
        } else if !worker.is_draining {
            jobs.push("it still accepts jobs".to_owned());
        }
    }
    Ok(jobs)
}

/// Returns the random ID (not the PID) of the process that is registered as `node`, or `None` if
/// the node is down. The ID changes when the server restarts.
fn process(node: &str, client: &Node) -> Result<Option<u64>> {
    let found =
        client.servers().list()?.into_iter().find(|known| known.name == node && known.alive);
    Ok(found.map(|known| known.process))
}
