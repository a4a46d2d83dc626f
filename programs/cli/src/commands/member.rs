//! `tenure member`: lists and changes the members of the cluster.

use std::fmt::Display;
use std::sync::mpsc;
use std::time::Duration;

use serde_json::json;
use tenure::base::interrupt::receive_within;
use tenure::base::{Status, process};
use tenure::node::{MemberHealth, Node};
use tenure::status::alerts::voter_counts;
use tenure::status::view::{MemberRow, StatusView};

use super::status::Query;
use crate::context::Context;
use crate::error::{Exit, Result};
use crate::name::Name;
use crate::output::Output;
use crate::time;

const COLUMNS: [&str; 5] = ["name", "address", "role", "state", "behind"];

#[derive(clap::Subcommand)]
pub enum Action {
    /// List the members
    ///
    /// Exit status 0: all members are healthy; 1: a member is unreachable or lagging, or its health
    /// has not been reported; 69: the cluster has no quorum or is unreachable.
    List(Query),
    /// Remove a member permanently
    ///
    /// Only a node with an empty data directory can reuse the member's name. The removal of a
    /// healthy member is rejected while another member is unhealthy.
    Remove {
        /// The member's node ID
        name: Name,
        /// Remove a healthy member even while another is unhealthy; the cluster may lose its quorum
        #[arg(long)]
        force: bool,
    },
    /// Print a single-use token that allows a new node to join
    JoinToken {
        /// The new member's node ID
        name: Name,
        /// Lifetime of the token
        #[arg(long, value_name = "SECONDS", default_value = "3600", value_parser = time::duration)]
        ttl: Duration,
    },
    /// Transfer Raft leadership to another member
    TransferLeadership {
        /// The new leader
        name: Name,
    },
    /// Apply the rules of the release that all members now run
    ///
    /// No member can be downgraded afterwards.
    FinishUpgrade,
    /// Raise a limit of the running cluster
    ///
    /// A limit cannot be lowered.
    RaiseLimit {
        /// max_locks, max_sessions or max_waiters_per_key
        setting: String,
        /// The new limit
        value: u64,
    },
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    let (client, out) = (context.connect()?, &context.out);
    match action {
        Action::List(query) => {
            let view = query.execute(&client);
            if out.is_json() || is_any_reachable(&view) {
                print_table(&view, out)?;
            }
            return Ok(report_problems(&view, out));
        }
        Action::Remove { name, force } => {
            let id = name.to_str()?.to_owned();
            let remove = move |node: &Node| node.remove_member(&id, force);
            with_progress(&client, out, format_args!("removing {name}"), remove)?;
            out.value(&json!({ "removed": name }), format_args!("removed member {name}"))?;
        }
        Action::JoinToken { name, ttl } => {
            let token = client.join_token_create(name.to_str()?, ttl)?;
            out.value(&json!({ "node": name, "token": token, "ttl": ttl.as_secs_f64() }), &token)?;
        }
        Action::TransferLeadership { name } => {
            let id = name.to_str()?.to_owned();
            let activity = format!("transferring leadership to {name}");
            with_progress(&client, out, activity, move |node| node.transfer_leader(Some(&id)))?;
            out.value(&json!({ "leader": name }), format_args!("{name} is the leader"))?;
        }
        Action::FinishUpgrade => {
            with_progress(&client, out, "finishing the upgrade", Node::finish_upgrade)?;
            out.value(&json!({ "finished": true }), "the upgrade is finished")?;
        }
        Action::RaiseLimit { setting, value } => {
            client.raise_limit(&setting, value)?;
            let result = json!({ "setting": setting, "value": value });
            out.value(&result, format_args!("{setting} is {value}"))?;
        }
    }
    Ok(Exit::SUCCESS)
}

/// Runs `request` on another thread, and shows the elapsed time every second until the request
/// returns.
fn with_progress(
    node: &Node,
    out: &Output,
    activity: impl Display,
    request: impl FnOnce(&Node) -> tenure::base::Result<()> + Send + 'static,
) -> Result<()> {
    let (node, (sender, receiver)) = (node.clone(), mpsc::channel());
    process::spawn("tenure-request", move || drop(sender.send(request(&node))))?;
    let mut seconds = 0_u64;
    loop {
        match receive_within(&receiver, Duration::from_secs(1)) {
            Err(error) if error.status() == Status::Timeout => seconds += 1,
            received => return Ok(received??),
        }
        out.progress(format_args!("{activity}: {seconds} s"));
    }
}

pub fn print_table(view: &StatusView, out: &Output) -> Result<()> {
    out.table(&view.members, &COLUMNS, "no members")
}

/// Returns a line that counts the healthy members. If their health is unknown, the line counts the
/// reachable members instead. Only the leader knows the members' health, and the leader reports it
/// only to clients that may read all keys.
pub fn summary(view: &StatusView) -> String {
    let (members, total) = (view.members.iter(), view.members.len());
    if view.leader.is_some()
        && view.members.iter().all(|member| member.state != MemberHealth::Unknown)
    {
        format!("{} of {total} members healthy", members.filter(|m| m.is_healthy()).count())
    } else {
        format!("{} of {total} members reachable", members.filter(|m| !m.is_unreachable()).count())
    }
}

/// Prints the problems of the members on standard error, and returns the exit status.
pub fn report_problems(view: &StatusView, out: &Output) -> Exit {
    if !is_any_reachable(view) {
        out.error("UNAVAILABLE", why_unreachable(view));
        return Exit::UNAVAILABLE;
    }
    // In JSON, the errors are already in the members' rows.
    if !out.is_json() {
        for MemberRow { name, error, .. } in view.members.iter().filter(|m| m.is_unreachable()) {
            let cause = error.as_deref().unwrap_or("no response");
            out.error("unreachable", format_args!("{name} is unreachable: {cause}"));
        }
    }
    if view.leader.is_none() {
        let (problem, remedy) = diagnose(view);
        out.error("UNAVAILABLE", format_args!("{problem}: {}; {remedy}", summary(view)));
        return Exit::UNAVAILABLE;
    }
    if is_health_unknown(view) {
        out.error(
            "unknown",
            "cannot determine the members' health: the leader has not reported it yet; \
             retry, or increase --timeout",
        );
        return Exit::FAILURE;
    }
    Exit::success_if(are_all_healthy(view))
}

pub fn is_any_reachable(view: &StatusView) -> bool {
    view.leader.is_some() || view.members.iter().any(|member| member.round_trip.is_some())
}

fn why_unreachable(view: &StatusView) -> String {
    let cause = |member: &MemberRow| {
        member.error.clone().unwrap_or_else(|| format!("no response from {}", member.address))
    };
    let causes = Vec::from_iter(view.members.iter().map(cause));
    let are_all = |text: &str| causes.iter().all(|cause| cause.contains(text));
    let remedy = if are_all("Connection refused") {
        "; start the members, or correct the addresses"
    } else if are_all("listen address instead") {
        ""
    } else {
        "; if the members are running, check the TLS settings (--config)"
    };
    format!("{}{remedy}", causes.join("; "))
}

pub fn are_all_healthy(view: &StatusView) -> bool {
    view.leader.is_some()
        && !is_health_unknown(view)
        && !view.members.iter().any(|m| m.is_unreachable() || m.is_lagging())
}

fn is_health_unknown(view: &StatusView) -> bool {
    // A client without the read permission never learns the members' health, so for that client
    // reachable members are a success.
    !view.reports_forbidden
        && view.members.iter().any(|member| member.state == MemberHealth::Unknown)
}

/// Returns the cause and a remedy when the cluster has no known leader.
fn diagnose(view: &StatusView) -> (&'static str, &'static str) {
    let voters = voter_counts(view);
    if voters.responding >= voters.quorum {
        ("no leader", "an election takes less than a second, or longer if disks are slow")
    } else {
        ("no quorum", "start the unreachable members with their existing data directories")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_health_is_a_failure_unless_the_client_may_not_read_it() {
        for (state, reports_forbidden, expected) in [
            (MemberHealth::Healthy, false, Exit::SUCCESS),
            (MemberHealth::Lagging, false, Exit::FAILURE),
            (MemberHealth::Unreachable, false, Exit::FAILURE),
            (MemberHealth::Unknown, false, Exit::FAILURE),
            (MemberHealth::Unknown, true, Exit::SUCCESS),
            (MemberHealth::Unreachable, true, Exit::FAILURE),
        ] {
            let view = StatusView {
                leader: Some("a".to_owned()),
                members: vec![MemberRow { state, ..MemberRow::default() }],
                reports_forbidden,
                ..StatusView::default()
            };
            let exit = report_problems(&view, &Output::new(false));
            assert_eq!(exit, expected, "{state:?}, forbidden: {reports_forbidden}");
        }
    }
}
