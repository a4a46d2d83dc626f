//! `tenure status`: shows the cluster's leader, members, gates and alerts.
//!
//! Health, alerts and gates come from the function that also serves the HTTP endpoints `/status`
//! and `/metrics`, so that this command and both endpoints agree. That function queries each member
//! directly, and therefore works without a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use tenure::base::escape::escape;
use tenure::base::suggestions;
use tenure::node::Node;
use tenure::status::alerts::AlertLevel;
use tenure::status::view::{GateRow, StatusView};
use tenure::status::view_with_timeout;

use super::{group, member};
use crate::context::Context;
use crate::error::{Exit, Result};
use crate::name::Name;
use crate::output::Output;
use crate::wait::WaitOption;
use crate::{time, zones};

const GATE_COLUMNS: [&str; 6] = ["gate", "node", "state", "lease", "epoch", "reason"];
/// Maximum number of groups, and of alerts of one rule, in the text. The JSON has more.
const LISTED_MAX: usize = 20;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    query: Query,
    #[command(flatten)]
    wait: WaitOption,
    /// Also show session and lock counts per client, including the members themselves
    #[arg(long)]
    clients: bool,
}

#[derive(clap::Args)]
pub struct Query {
    /// Report a member as unreachable after this time
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = time::duration)]
    timeout: Duration,
}

impl Query {
    /// Returns the status of the cluster, with names escaped by [`escape_names`].
    pub fn execute(&self, node: &Node) -> StatusView {
        escape_names(view_with_timeout(node, self.timeout))
    }
}

/// Escapes the names of nodes, gates and schedules, so that they can be pasted into a command. Lock
/// keys are already escaped. Group names are escaped later, by the functions of [`group`].
fn escape_names(view: Arc<StatusView>) -> StatusView {
    let mut view = Arc::unwrap_or_clone(view);
    let mut names: Vec<&mut String> = view.leader.iter_mut().collect();
    names.extend(view.members.iter_mut().map(|member| &mut member.name));
    for gate in &mut view.gates {
        names
            .extend([&mut gate.name].into_iter().chain(&mut gate.node).chain(&mut gate.candidates));
    }
    for lock in &mut view.locks {
        names.extend(&mut lock.holder);
        names.extend(lock.waiters.iter_mut().map(|waiter| &mut waiter.name));
    }
    for schedule in &mut view.schedules {
        names.push(&mut schedule.id);
        names.extend(schedule.run.as_mut().map(|run| &mut run.node));
    }
    for alert in &mut view.alerts {
        names.extend(alert.node.iter_mut().chain(&mut alert.subject));
    }
    for name in names {
        *name = escape(name.as_bytes());
    }
    view
}

/// The document that `/status` serves, with a few fields added for scripts.
#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    view: &'a StatusView,
    quorum: bool,
    /// The version of each member that responded.
    releases: BTreeMap<&'a str, &'a str>,
    /// The unsafe options of this command's connection. The members' unsafe options are reported as
    /// alerts instead.
    unsafe_options: Vec<String>,
    /// How this machine's rules for its time zone differ from Tenure's. Omitted if they agree.
    #[serde(skip_serializing_if = "Option::is_none")]
    zone_conflict: Option<String>,
    /// Session and lock counts per client. The field is omitted unless `--clients` is given, and is
    /// null if the cluster has no quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    clients: Option<Option<Vec<ClientRow>>>,
}

#[derive(Serialize)]
struct ClientRow {
    client: Name,
    sessions: u64,
    locks: u64,
}

pub fn run(args: &Args, context: &Context) -> Result<Exit> {
    let client = context.connect_without_endpoint()?;
    let is_healthy = |view: &StatusView| member::are_all_healthy(view) && !is_critical(view);
    let view = args.wait.poll(|| args.query.execute(&client), is_healthy)?;
    let quorum = view.leader.is_some();
    let releases = view.members.iter().filter_map(|m| Some((&*m.name, m.version.as_deref()?)));
    let clients = args.clients.then(|| quorum.then(|| client_rows(&client)).transpose());
    let report = Report {
        view: &view,
        quorum,
        releases: releases.collect(),
        unsafe_options: client.status().unsafe_options,
        zone_conflict: zones::coming_conflict(Timestamp::now()),
        clients: clients.transpose()?,
    };
    let out = &context.out;
    if out.is_json() {
        out.value(&report, "")?;
    } else if member::is_any_reachable(&view) {
        print_tables(&report, out)?;
        print_health(&report, out)?;
    }
    Ok(match member::report_problems(&view, out) {
        Exit::SUCCESS if is_critical(&view) => Exit::FAILURE,
        exit => exit,
    })
}

fn is_critical(view: &StatusView) -> bool {
    view.alerts.iter().any(|alert| alert.level == AlertLevel::Critical)
}

fn client_rows(node: &Node) -> Result<Vec<ClientRow>> {
    let rows = node.client_usage()?.into_iter().map(|usage| ClientRow {
        client: Name::new(usage.name),
        sessions: usage.sessions,
        locks: usage.locks,
    });
    Ok(rows.collect())
}

fn gate_row(gate: &GateRow) -> Value {
    json!({
        "gate": gate.name,
        "node": gate.node,
        "state": gate.phase,
        "lease": gate.lease,
        "epoch": gate.epoch,
        "reason": gate.reason,
    })
}

fn print_tables(report: &Report<'_>, out: &Output) -> Result<()> {
    let view = report.view;
    let leader = view.leader.as_deref().unwrap_or("unknown");
    let term = view.term.map_or_else(|| "unknown".to_owned(), |term| term.to_string());
    out.text(format_args!("leader {leader}, term {term}, {}", member::summary(view)))?;
    member::print_table(view, out)?;
    if let Some(Some(clients)) = &report.clients {
        out.text("")?;
        out.table(clients, &["client", "sessions", "locks"], "no clients")?;
    }
    if !view.gates.is_empty() {
        let gates: Vec<Value> = view.gates.iter().map(gate_row).collect();
        out.text("")?;
        out.table(&gates, &GATE_COLUMNS, "no gates")?;
    }
    Ok(())
}

fn print_health(report: &Report<'_>, out: &Output) -> Result<()> {
    let view = report.view;
    out.text("")?;
    out.text(format_args!("{} {}", view.health.headline, view.health.text))?;
    print_groups(view, out)?;
    if let Some(oldest) = &view.oldest_release
        && report.releases.values().any(|release| release != oldest)
    {
        out.text(format_args!("the members can be rolled back to release {oldest}"))?;
    }
    for option in &report.unsafe_options {
        out.text(format_args!("unsafe option: {option}"))?;
    }
    if let Some(conflict) = &report.zone_conflict {
        out.text(format_args!("warning: time zone rules differ: {conflict}"))?;
    }
    print_alerts(view, out)
}

fn print_groups(view: &StatusView, out: &Output) -> Result<()> {
    let listed = view.worst_groups(LISTED_MAX);
    for status in &listed {
        out.text(group::status::summary(status))?;
    }
    let total = view.counts.groups.map_or(view.known_groups().count(), |total| total as usize);
    if total > listed.len() {
        let command = suggestions::command("tenure group status");
        out.text(format_args!("and {} more; see `{command}`", total - listed.len()))?;
    }
    Ok(())
}

fn print_alerts(view: &StatusView, out: &Output) -> Result<()> {
    let causes = view.alerts.iter().enumerate().filter(|(_, alert)| alert.caused_by.is_none());
    for rule in Vec::from_iter(causes).chunk_by(|(_, a), (_, b)| a.id == b.id) {
        let (listed, omitted) = rule.split_at(rule.len().min(LISTED_MAX));
        for (at, alert) in listed {
            out.text(format_args!("{}: {}. {}", alert.level.as_str(), alert.title, alert.text))?;
            for effect in view.alerts.iter().filter(|effect| effect.caused_by == Some(*at)) {
                out.text(format_args!("  also: {}", effect.title))?;
            }
            if let Some(fix) = &alert.fix {
                out.text(format_args!("  {}", suggestions::command(fix)))?;
            }
        }
        if let Some((_, first)) = omitted.first() {
            let count: usize = omitted.iter().map(|(_, alert)| alert.count).sum();
            out.text(format_args!("{}: {count} more {} alerts.", first.level.as_str(), first.id))?;
        }
    }
    Ok(())
}
