//! Builds the status of a process or its cluster. Each member reports its own state. Locks,
//! schedules, groups and shards are read from this process's copy of the ledger. A client has no
//! copy, and queries a member instead.

pub mod alerts;
mod catalog_alerts;
mod certificate_alerts;
mod configuration_alerts;
pub mod events;
mod format;
mod gate_alerts;
mod gates;
mod group_alerts;
mod history_alerts;
mod member_alerts;
mod overview;
mod reader;
mod schedule_alerts;
mod search;
mod summary;
mod ticks;
mod timeline;
mod token_alerts;
pub mod view;

pub use self::format::format_duration;
pub use self::overview::{
    BusyLock, GroupOverview, LedgerOverview, NodeCallbackError, ReplicationOverview,
    ScheduleOverview,
};
pub(crate) use self::reader::LevelReader;
pub use self::search::{Matches, SearchResults, locks, search};
#[cfg(test)]
pub(crate) use self::timeline::timeline;
pub use self::timeline::{GroupHistory, SpanBound, TimelineSpan};
pub use crate::node::ledger_events::{LedgerEvent, LedgerEventKind, LedgerEvents};

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use self::events::EventLine;
use self::format::shell_quote;
use self::view::{
    CountsRow, GateRow, HolderRow, LastKnownGroups, LockRow, MemberRole, MemberRow, MigrationRow,
    RunRow, SCHEMA, ScheduleRow, ScheduleScope, ShardMap, StatusView, WaiterRow,
};
use crate::base::clock::NS_PER_MS;
use crate::base::escape::escape;
use crate::base::sync::lock;
use crate::base::{CollectTree, Config, Result};
use crate::gate::GatePhase;
use crate::node::gate::group_of_gate;
use crate::node::reports::node_report::MemberReportResult;
use crate::node::reports::parsed_report::{ReportedMember, ReportedNode};
use crate::node::{EngineKind, LedgerLease, LockMode, MemberHealth, Node, SecurityMode};
use crate::orchestrator::{RunScope, RunState};
use crate::replication::{GroupStatus, MigrationStatus, MigrationSubject, ReadLevel};

/// Timeout for collecting member reports.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a status is cached, which limits rebuilds to four per second.
const CACHE_TTL_MS: u64 = 250;
/// Maximum number of locks in a status.
const LOCKS_SHOWN: usize = 50;
/// Maximum number of holders, and of waiters, listed per lock.
const CONTENDERS_SHOWN: usize = 100;
/// Maximum number of events in a status.
const EVENTS_SHOWN: usize = 30;
/// A migration is reported as stuck after this long without progress.
const STALL_THRESHOLD: Duration = Duration::from_secs(60);

/// State carried over from earlier status requests.
#[derive(Default)]
struct StatusHistory {
    /// The cached status and its build time, in monotonic milliseconds.
    cached: Option<(u64, Arc<StatusView>)>,
    /// For each member, the time of its last response in Unix milliseconds, and the gates that it
    /// had open at that time.
    last_seen: BTreeMap<String, (u64, Vec<GateRow>)>,
    /// When each active alert first appeared, in Unix milliseconds. The key is the alert's rule ID,
    /// node and subject.
    since: BTreeMap<(&'static str, Option<String>, Option<String>), u64>,
}

/// Holds one history for this process's status and one for the whole cluster's status.
#[derive(Default)]
struct StatusCache {
    own: Mutex<StatusHistory>,
    cluster: Mutex<StatusHistory>,
}

/// Returns the status of this process or, if `whole_cluster` is set, of all members. Waits up to
/// 500 ms for members to respond. The result is cached for 250 ms.
///
/// Every presentation of the status
/// derives from this view: the page, the metrics, the system tables and the `tenure` command.
pub fn view(node: &Node, whole_cluster: bool) -> Arc<StatusView> {
    let cache = node.attached::<StatusCache>();
    // Hold the lock while building, so that concurrent requests share one result.
    let mut history = lock(if whole_cluster { &cache.cluster } else { &cache.own });
    let now_ms = || node.clock().monotonic_ns() / NS_PER_MS;
    if let Some((built_ms, status)) = &history.cached
        && now_ms().saturating_sub(*built_ms) < CACHE_TTL_MS
    {
        return status.clone();
    }
    let status = Arc::new(build(node, whole_cluster.then_some(REPORT_TIMEOUT), &mut history));
    history.cached = Some((now_ms(), status.clone()));
    status
}

/// Like [`view`] for the whole cluster, but bypasses the cache and waits up to `timeout` for the
/// members to respond.
pub fn view_with_timeout(node: &Node, timeout: Duration) -> Arc<StatusView> {
    let cache = node.attached::<StatusCache>();
    let mut history = lock(&cache.cluster);
    Arc::new(build(node, Some(timeout), &mut history))
}

/// Builds a status. If `timeout` is set, queries the other members and waits that long for their
/// reports.
fn build(node: &Node, timeout: Option<Duration>, history: &mut StatusHistory) -> StatusView {
    let mut own = ReportedNode::from(node.report());
    // Nobody tells a client that the leader in its cached member list has lost the quorum.
    if own.status.engine == EngineKind::Client
        && !node.is_cluster_responding()
        && let Some(cluster) = &mut own.status.cluster
    {
        cluster.leader = None;
    }
    let queries_members = timeout.is_some() && own.status.cluster.is_some();
    // `member_reports` fails if the node has stopped or the caller is inside a callback. The status
    // then covers only this process.
    let responses = match timeout {
        Some(timeout) if queries_members => node.member_reports(timeout).ok(),
        _ => None,
    };
    let mut status = from_reports(&own, responses.as_deref(), history);
    status.whole_cluster = timeout.is_some() && (responses.is_some() || !queries_members);
    status.command = command(node, &status);
    // Read the ledger only if a leader is known. A client has no local copy of the ledger and must
    // query the cluster, and that query would block without a quorum.
    let is_readable =
        status.leader.is_some() && (queries_members || own.status.engine != EngineKind::Client);
    let overview = is_readable.then(|| node.ledger_overview(LOCKS_SHOWN));
    if let Some(Ok(overview)) = overview {
        add_ledger(&mut status, overview);
    } else {
        status.ledger_error = overview.and_then(Result::err);
        status.groups = node.own_groups();
        status.groups.iter_mut().for_each(|groups| groups.sort_by_key(group_alerts::condition));
        if own.status.engine == EngineKind::Member {
            status.last_known = last_known_groups(node);
        }
    }
    status.alerts = alerts::active_alerts(&status);
    let before = std::mem::take(&mut history.since);
    for alert in &mut status.alerts {
        let subject = (alert.id, alert.node.clone(), alert.subject.clone());
        let since = before.get(&subject).copied().unwrap_or(status.now_ms);
        alert.since = Some(since);
        history.since.insert(subject, since);
    }
    status.health = summary::health(&status);
    // Only now, because the alerts and the summary count what is left out.
    status.groups.iter_mut().for_each(keep_worst);
    status.group_health = group_alerts::healths(status.known_groups());
    if let Some(errors) = &mut status.callback_errors {
        errors.truncate(overview::OVERVIEW_STATUSES_MAX);
    }
    status
}

/// Shortens a list of groups that has the worst first, and sorts it by name.
fn keep_worst(groups: &mut Vec<GroupStatus>) {
    groups.truncate(overview::OVERVIEW_STATUSES_MAX);
    groups.sort_by(|a, b| a.name.cmp(&b.name));
}

fn last_known_groups(node: &Node) -> Option<LastKnownGroups> {
    let ledger = node.reader(ReadLevel::Eventual);
    let mut groups = ledger.groups(b"").ok()?;
    groups.sort_by_cached_key(group_alerts::condition);
    keep_worst(&mut groups);
    Some(LastKnownGroups { age: ledger.age(), groups })
}

/// Returns the `tenure` command with its connection options, for [`StatusView::command`].
fn command(node: &Node, status: &StatusView) -> Option<String> {
    let mut addresses = node.client_addresses().join(",");
    if addresses.is_empty() {
        addresses = node.config().get("connect").ok().filter(|set| !set.is_empty())?.to_owned();
    }
    let mut command = format!("tenure --connect {}", shell_quote(&addresses));
    if Config::new().get("cluster_id").is_ok_and(|default| default != status.cluster_id) {
        command += &format!(" --set cluster_id={}", shell_quote(&status.cluster_id));
    }
    if let Some(path) = node.config().get("secret_file").ok().filter(|path| !path.is_empty()) {
        command += &format!(" --set secret_file={}", shell_quote(path));
    }
    Some(command)
}

/// Builds the member part of the status from member reports. `responses` is `None` if the other
/// members were not queried.
fn from_reports(
    own: &ReportedNode,
    responses: Option<&[MemberReportResult]>,
    history: &mut StatusHistory,
) -> StatusView {
    let is_client = own.status.engine == EngineKind::Client;
    let mut reports: BTreeMap<String, (ReportedNode, Duration)> = BTreeMap::new();
    for response in responses.unwrap_or_default() {
        let Some(round_trip) = response.round_trip else { continue };
        let report = response.report.clone().unwrap_or_default();
        reports.insert(response.name.clone(), (report, round_trip));
    }
    if !is_client {
        reports.insert(own.status.node_id.clone(), (own.clone(), Duration::ZERO));
    }
    let cluster = own.status.cluster.as_ref();
    let leader = match cluster {
        None => Some(own.status.node_id.clone()),
        Some(cluster) if responses.is_none() => cluster.leader.clone(),
        Some(_) => {
            let reported = reports.iter().filter(|(_, (report, _))| report.is_leader());
            let reported = reported.map(|(name, (report, _))| (term(report), name));
            // Members send no report to a client that lacks the read permission. The leader's
            // response still carries `leader_term`, so use that field too.
            let surveyed = responses.unwrap_or_default().iter();
            let surveyed = surveyed.filter_map(|member| Some((member.leader_term?, &member.name)));
            reported.chain(surveyed).max().map(|(_, name)| name.clone())
        }
    };
    let mut members = members(own, &reports, responses, leader.as_deref());
    for member in &mut members {
        if member.is_unreachable()
            && let Some((at_ms, _)) = history.last_seen.get(&member.name)
        {
            member.unreachable_for = Some(Duration::from_millis(own.now_ms.saturating_sub(*at_ms)));
        }
    }
    let mut gates = gate_rows(own, &reports, &members, history);
    let group_gates = gates::take_group_gates(&mut gates);
    let leases = ledger_leases(&reports);
    let gates = gates::merge(gates, leases, leader.is_some());
    let levels = reports.values().filter_map(|(report, _)| report.status.ledger_level.clone());
    let oldest_release = levels.max_by_key(|(level, _)| *level);
    let is_single_member = members.len() == 1;
    let reported = reports.iter().map(|(name, (report, _))| (name.as_str(), report));
    let events =
        events::member_events(reported).into_iter().map(|event| event.line(is_single_member));
    StatusView {
        schema: SCHEMA,
        cluster_id: cluster.map_or(&own.status.node_id, |cluster| &cluster.cluster_id).clone(),
        node_id: own.status.node_id.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        oldest_release: oldest_release.map(|(_, release)| release),
        engine: own.status.engine,
        now_ms: own.now_ms,
        leader,
        reports_forbidden: responses.unwrap_or_default().iter().any(|member| member.forbidden),
        term: reports.values().map(|(report, _)| term(report)).max().filter(|term| *term != 0),
        tls: cluster
            .and_then(|c| c.net.as_ref())
            .is_some_and(|net| net.security == Some(SecurityMode::Tls)),
        members,
        gates,
        gates_truncated: LedgerLease::may_be_truncated(leases),
        group_gates,
        events: newest(events),
        ..StatusView::default()
    }
}

/// Returns the gates of the members and of this process, and records the open ones in `history`.
fn gate_rows(
    own: &ReportedNode,
    reports: &BTreeMap<String, (ReportedNode, Duration)>,
    members: &[MemberRow],
    history: &mut StatusHistory,
) -> Vec<GateRow> {
    let rows_of = |name: &str, report: &ReportedNode| -> Vec<GateRow> {
        report.status.gates.iter().map(|gate| gates::reported_row(name, gate)).collect()
    };
    let is_client = own.status.engine == EngineKind::Client;
    let mut rows = if is_client { rows_of(&own.status.node_id, own) } else { Vec::new() };
    for (name, (report, _)) in reports {
        let reported = rows_of(name, report);
        let open = reported.iter().filter(|gate| gate.is_open()).cloned().collect();
        history.last_seen.insert(name.clone(), (own.now_ms, open));
        rows.extend(reported);
    }
    history.last_seen.retain(|name, _| members.iter().any(|member| member.name == *name));
    for member in members.iter().filter(|member| !reports.contains_key(&member.name)) {
        let Some((at_ms, open)) = history.last_seen.get(&member.name) else { continue };
        let age = Duration::from_millis(own.now_ms.saturating_sub(*at_ms));
        rows.extend(open.iter().map(|gate| gates::last_seen_row(gate, age)));
    }
    rows
}

/// Returns the gate leases from the report of the member that has applied the most log entries.
fn ledger_leases(reports: &BTreeMap<String, (ReportedNode, Duration)>) -> &[LedgerLease] {
    let copies = reports.values().filter_map(|(report, _)| {
        let applied_end = report.status.cluster.as_ref().map(|cluster| cluster.log.applied_end);
        Some((applied_end, report.leases.as_deref()?))
    });
    copies.max_by_key(|(applied_end, _)| *applied_end).map_or(&[], |(_, leases)| leases)
}

/// Returns the most recent events, newest first.
fn newest(events: impl Iterator<Item = EventLine>) -> Vec<EventLine> {
    let mut events: Vec<EventLine> = events.collect();
    events.sort_by_key(|(at_ms, ..)| std::cmp::Reverse(*at_ms));
    events.truncate(EVENTS_SHOWN);
    events
}

fn term(report: &ReportedNode) -> u64 {
    report.status.cluster.as_ref().map_or(0, |cluster| cluster.term)
}

fn members(
    own: &ReportedNode,
    reports: &BTreeMap<String, (ReportedNode, Duration)>,
    responses: Option<&[MemberReportResult]>,
    leader: Option<&str>,
) -> Vec<MemberRow> {
    // Take membership and replication progress from the leader, or, without a leader, from the
    // member with the highest Raft term.
    let known = reports.values().map(|(report, _)| report).chain([own]);
    let known = known.filter(|report| report.status.cluster.is_some());
    let best = known.max_by_key(|report| (report.is_leader(), term(report)));
    let listed: &[ReportedMember] =
        best.and_then(|report| report.status.cluster.as_ref()).map_or(&[], |c| &c.members);
    let newest = if leader.is_some() {
        listed.iter().filter_map(|member| member.log_end).max()
    } else {
        None
    };
    let mut rows: Vec<MemberRow> = listed
        .iter()
        .map(|member| MemberRow {
            name: member.name.clone(),
            address: member.address.clone(),
            role: if leader == Some(&member.name) {
                MemberRole::Leader
            } else if member.voter {
                MemberRole::Voter
            } else {
                MemberRole::Learner
            },
            behind: newest.zip(member.log_end).map(|(newest, end)| newest - end),
            ..MemberRow::default()
        })
        .collect();
    if rows.is_empty() {
        // No member list: this process is standalone, or has not contacted its cluster yet.
        let own_row = |role| MemberRow {
            name: own.status.node_id.clone(),
            address: "this process".to_owned(),
            role,
            ..MemberRow::default()
        };
        let addresses = responses.unwrap_or_default().iter().map(|response| MemberRow {
            name: if response.name.is_empty() { &response.address } else { &response.name }.clone(),
            address: response.address.clone(),
            role: if leader == Some(&response.name) {
                MemberRole::Leader
            } else {
                MemberRole::Voter
            },
            ..MemberRow::default()
        });
        rows = match (&own.status.cluster, own.status.engine) {
            (None, _) => vec![own_row(MemberRole::Leader)],
            (Some(_), EngineKind::Client) => addresses.collect(),
            (Some(_), _) => vec![own_row(MemberRole::Learner)],
        };
    }
    let reported_health = |name: &str| match listed.iter().find(|member| member.name == name) {
        _ if own.status.cluster.is_none() => MemberHealth::Healthy,
        Some(member) if best.is_some_and(ReportedNode::is_leader) => member.health,
        _ => MemberHealth::Unknown,
    };
    for row in &mut rows {
        let health = match (reports.contains_key(&row.name), responses) {
            (false, None) => MemberHealth::Unknown,
            (responds, _) => reported_health(&row.name).observed(responds),
        };
        (row.state, row.state_at_leader) = (health, reported_health(&row.name));
        let Some((report, round_trip)) = reports.get(&row.name) else {
            if responses.is_some() {
                row.behind = None;
            }
            let is_own = |r: &&MemberReportResult| r.name == row.name || r.address == row.address;
            row.error =
                responses.unwrap_or_default().iter().find(is_own).and_then(|r| r.error.clone());
            continue;
        };
        let status = &report.status;
        let net = status.cluster.as_ref().and_then(|cluster| cluster.net.as_ref());
        row.error = match health {
            MemberHealth::Lagging => {
                Some("it responds, but does not replicate the log or cannot commit".to_owned())
            }
            _ => status.cluster.as_ref().and_then(|cluster| cluster.waiting_reason.clone()),
        };
        row.round_trip = Some(*round_trip);
        row.fsync_p99 = report.fsync_p99;
        row.disk_full = report.disk_full;
        row.ops_listen_error = report.ops_listen_error.clone();
        row.hung_checks = report.hung_checks.clone();
        row.certificate_expires_s = net.and_then(|net| net.certificate_expires_s);
        row.certificate_renewal = net.and_then(|net| net.next_renewal());
        row.client_certificates =
            net.map(|net| net.client_certificates.clone()).unwrap_or_default();
        row.reload_error = net.and_then(|net| net.reload_error.clone());
        row.revocations = net.and_then(|net| net.revocations.clone());
        row.version = status.version.clone();
        row.level = status.level;
        row.now_ms = Some(report.now_ms);
        row.ledger_level = status.ledger_level.as_ref().map(|(level, _)| *level);
        row.decision_digests = status.decision_digests.clone();
        let gates = status.gates.iter().filter(|gate| group_of_gate(&gate.name).is_none());
        row.gates = gates.filter(|gate| gate.phase == Some(GatePhase::Open)).count();
        row.poisoned = status.poisoned.clone();
        row.skipped_entries = status.skipped_entries;
        row.unsafe_options = status.unsafe_options.clone();
        row.process = report.process.clone();
    }
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    rows
}

/// Adds counts, locks, schedules, hosts, groups, shards and events from the ledger.
fn add_ledger(status: &mut StatusView, overview: LedgerOverview) {
    (status.ledger_known, status.ledger_error) = (overview.error.is_none(), overview.error);
    status.counts = CountsRow {
        locks: Some(overview.held),
        waiting: overview.waiting,
        runs: overview.orchestrator.as_ref().map(|orchestrator| orchestrator.runs),
        schedules: overview.orchestrator.as_ref().map(|orchestrator| orchestrator.schedules),
        groups: overview.table.as_ref().map(|table| table.group_count),
        group_totals: overview.table.as_ref().map(|table| table.totals.clone()),
        last_token: Some(overview.last_token),
    };
    if let Some(orchestrator) = overview.orchestrator {
        status.schedule_problems = orchestrator.problems;
        status.schedule_last_success_ms = orchestrator.last_success_ms;
        let counts = orchestrator.counts;
        let final_states = [
            (RunState::Succeeded, counts.succeeded),
            (RunState::Failed, counts.failed),
            (RunState::Cancelled, counts.cancelled),
            (RunState::Skipped, counts.skipped),
            (RunState::Missed, counts.missed),
        ];
        status.runs = final_states
            .into_iter()
            .map(|(state, count)| (state.as_str().to_owned(), count))
            .collect_tree();
    }
    status.locks = overview.busiest.iter().map(lock_row).collect();
    status.hosts = overview.hosts;
    let known = std::mem::take(&mut status.events).into_iter();
    let recorded = overview.events.into_iter().rev().map(|e| (e.at_ms, e.level, e.text));
    status.events = newest(known.chain(recorded));
    let now_ms = status.now_ms as i64;
    status.schedules = overview.schedules.into_iter().map(|s| schedule_row(s, now_ms)).collect();
    if let Some(table) = overview.table {
        status.migrations = table.migrations.iter().map(migration_row).collect();
        status.shards = (table.shards != 0).then(|| shard_map(&table, &status.members));
        status.groups = Some(table.statuses);
        status.group_histories = table.histories;
        status.callback_errors = Some(table.callback_errors);
    }
}

fn lock_row(busy: &BusyLock) -> LockRow {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let holders = &busy.contenders.holders;
    let waiters = busy.contenders.waiters.iter().take(CONTENDERS_SHOWN);
    let row = LockRow {
        key: escape(busy.key.as_bytes()),
        waiters: waiters
            .map(|w| WaiterRow {
                name: w.node.clone(),
                metadata: text(&w.metadata),
                waited: w.waited,
            })
            .collect(),
        waiter_count: busy.contenders.waiters.len(),
        holders: holders
            .iter()
            .take(CONTENDERS_SHOWN)
            .map(|h| HolderRow { name: h.node.clone(), token: h.token.0, held_for: h.held_for })
            .collect(),
        holder_count: holders.len(),
        delay: busy.contenders.delay,
        ..LockRow::default()
    };
    let Some(first) = holders.first() else { return row };
    LockRow {
        holder: Some(first.node.clone()),
        metadata: Some(text(&first.metadata)),
        token: Some(first.token.0),
        mode: Some(match first.mode {
            LockMode::Exclusive => "exclusive".to_owned(),
            LockMode::Shared => format!("shared by {}", holders.len()),
            LockMode::Semaphore { limit, .. } => {
                let units = holders.iter().map(|holder| match holder.mode {
                    LockMode::Semaphore { units, .. } => units,
                    LockMode::Exclusive | LockMode::Shared => 1,
                });
                format!("semaphore {} of {limit}", units.sum::<u32>())
            }
        }),
        remaining: Some(first.remaining),
        ttl: (!busy.ttl.is_zero()).then(|| busy.ttl.max(first.remaining)),
        held_for: Some(first.held_for),
        ..row
    }
}

fn schedule_row(overview: ScheduleOverview, now_ms: i64) -> ScheduleRow {
    let ScheduleOverview { state, records } = overview;
    let (next_ms, next) = (state.next_start(now_ms), ticks::coming_day(&state, now_ms));
    let definition = state.definition;
    let fires = match (definition.cron.as_str(), definition.every_ms) {
        ("", 0) => "on demand".to_owned(),
        ("", every_ms) => format!("every {}", format_duration(Duration::from_millis(every_ms))),
        (cron, _) => format!("{cron}, {}", definition.zone),
    };
    let scope = match definition.scope {
        Some(RunScope::EachNode { .. }) => ScheduleScope::EachNode,
        Some(RunScope::EachTarget { .. }) => ScheduleScope::EachTarget,
        Some(RunScope::Singleton) | None => ScheduleScope::OneNode,
    };
    let mut running = state.runs.iter().filter(|run| run.state != RunState::Due);
    let run = running.find_map(|run| Some((run, run.started_ms?)));
    let duration =
        records.iter().rev().find_map(|record| Some(between(record.started_ms?, record.ended_ms)));
    let last = records.last();
    let disabled = (!definition.enabled).then(|| "disabled in its definition".to_owned());
    let note = |note: String| if note.is_empty() { "by an operator".to_owned() } else { note };
    ScheduleRow {
        fires,
        scope,
        tasks: definition.tasks.iter().map(|task| task.name()).collect::<Vec<_>>().join(", "),
        next_ms,
        next,
        distant_tick: next_ms.map(|ms| between(now_ms, ms)).filter(|wait| *wait >= ticks::DAY),
        history: records.iter().map(|record| history_label(record.state)).collect(),
        last: duration.map_or_else(|| "–".to_owned(), format_duration),
        run: run.map(|(run, started_ms)| RunRow {
            node: run.node.clone().unwrap_or_default(),
            progress: f64::from(run.progress) / 1000.0,
            age: between(started_ms, now_ms),
        }),
        paused: state.paused.map(|pause| note(pause.note)).or(disabled),
        last_state: last.map(|record| record.state),
        problems: state.problems,
        id: definition.id,
    }
}

/// Maps a final run state to the coarser label shown in the history.
fn history_label(state: RunState) -> RunState {
    match state {
        RunState::TimedOut | RunState::Stuck => RunState::Failed,
        RunState::Cancelled => RunState::Skipped,
        other => other,
    }
}

/// Returns the time between two Unix times, or zero if they are out of order.
fn between(from_ms: i64, to_ms: i64) -> Duration {
    Duration::from_millis(u64::try_from(to_ms.saturating_sub(from_ms)).unwrap_or(0))
}

fn migration_row(row: &MigrationStatus) -> MigrationRow {
    let done = row.copied;
    let total = row.total;
    let is_stuck = row.idle >= STALL_THRESHOLD;
    let shown = if total == 0 { String::new() } else { format!("{done} of {total} copied") };
    let text = row.note.clone().unwrap_or(shown);
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    MigrationRow {
        id: row.id,
        shard: row.subject.shards().unwrap_or_else(|| "replica".to_owned()),
        from: row.subject.source().unwrap_or_default().to_owned(),
        to: row.subject.target().unwrap_or_default().to_owned(),
        step: row.step.as_str(),
        progress: if total == 0 { 0.0 } else { (done as f64 / total as f64).min(1.0) },
        for_ms: ms(row.age),
        text,
        stuck: is_stuck,
    }
}

fn shard_map(table: &ReplicationOverview, members: &[MemberRow]) -> ShardMap {
    let mut nodes: Vec<String> = table.groups.iter().flat_map(|g| g.replicas.clone()).collect();
    nodes.sort();
    nodes.dedup();
    let index_of = |node: &String| nodes.binary_search(node).ok();
    // Each column's label and group index.
    let (columns, groups): (Vec<String>, Vec<Option<usize>>) = if table.owners.is_empty() {
        let groups = table.groups.iter().enumerate();
        groups.map(|(at, group)| (group.name.clone(), Some(at))).unzip()
    } else {
        table.owners.iter().enumerate().map(|(shard, at)| (shard.to_string(), *at)).unzip()
    };
    let group = |at: &Option<usize>| at.and_then(|at| table.groups.get(at));
    let owner = groups.iter().map(|at| index_of(group(at)?.primary.as_ref()?)).collect();
    let replicas = groups.iter().map(|at| {
        group(at).map_or(Vec::new(), |g| g.replicas.iter().filter_map(index_of).collect())
    });
    let mut moving = BTreeMap::new();
    for row in &table.migrations {
        let MigrationSubject::Shards { shards, from, to } = &row.subject else { continue };
        let to = table.groups.iter().find(|group| group.name == *to);
        let Some(to) = to.and_then(|group| index_of(group.primary.as_ref()?)) else { continue };
        let is_migrating = |shard: u32| shards.iter().any(|range| range.shards().contains(&shard));
        let migrating = columns.iter().enumerate().filter(|(at, column)| {
            if table.owners.is_empty() { *column == from } else { is_migrating(*at as u32) }
        });
        moving.extend(migrating.map(|(at, _)| (at, to)));
    }
    let replica_statuses = table.statuses.iter().flat_map(|group| &group.replicas);
    let down = replica_statuses.filter(|replica| !replica.alive).map(|replica| &replica.node);
    let unreachable = members.iter().filter(|m| m.is_unreachable()).map(|member| &member.name);
    ShardMap {
        count: table.shards,
        truncated: table.groups_truncated,
        owner,
        replicas: replicas.collect(),
        moving,
        lost: down.chain(unreachable).find_map(index_of),
        groups: table.owners.is_empty().then_some(columns),
        members: nodes,
    }
}

/// Tests of cluster status, using synthetic member reports.
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Builds the report of member `name` in a three-member cluster with one gate.
    fn report(name: &str, role: &str, phase: &str) -> Value {
        let member = |name: &str, end: u64| {
            json!({"name": name, "address": format!("{name}:1"),
            "voter": true, "leader": name == "a",
            "health": if role == "leader" { "healthy" } else { "unknown" },
            "log_end": if role == "leader" { Some(end) } else { None }})
        };
        json!({
            "now_ms": 1_000_000,
            "fsync_p99_us": 500,
            "events": [{"at_ms": 5, "level": "ok", "text": "The gate g opened, epoch 3."}],
            "status": {
                "version": "0.1.0", "level": 1, "ledger_level": [1, "0.1.0"],
                "node_id": name, "engine": "raft", "poisoned": null,
                "gates": [{"name": "g", "mode": "block-write", "phase": phase, "epoch": 3,
                    "remaining_ms": 2_000, "ttl_ms": 3_000, "recent_min_remaining_us": 500_000}],
                "cluster": {"cluster_id": "orders", "role": role, "leader": "a", "term": 4,
                    "members": [member("a", 90), member("b", 90), member("c", 70)], "net": null},
            },
        })
    }

    fn parse(report: Value) -> Option<ReportedNode> {
        ReportedNode::parse(report.to_string().as_bytes())
    }

    fn response(name: &str, report: Option<Value>) -> MemberReportResult {
        MemberReportResult {
            name: name.to_owned(),
            address: format!("{name}:1"),
            round_trip: report.as_ref().map(|_| Duration::from_micros(240)),
            report: report.and_then(parse),
            ..MemberReportResult::default()
        }
    }

    fn build_status(responses: &[MemberReportResult], history: &mut StatusHistory) -> StatusView {
        let own = parse(report("b", "follower", "closed")).unwrap();
        let mut status = from_reports(&own, Some(responses), history);
        status.whole_cluster = true;
        status.alerts = alerts::active_alerts(&status);
        status.health = summary::health(&status);
        status
    }

    #[test]
    fn status_merges_member_reports() {
        let responses = [
            response("a", Some(report("a", "leader", "open"))),
            response("c", Some(report("c", "follower", "closed"))),
        ];
        let status = build_status(&responses, &mut StatusHistory::default());
        assert_eq!((status.cluster_id.as_str(), status.leader.as_deref()), ("orders", Some("a")));
        let members: Vec<_> = status
            .members
            .iter()
            .map(|m| {
                (
                    m.name.as_str(),
                    m.role.as_str(),
                    m.round_trip.map(|t| t.as_micros()),
                    m.behind,
                    m.gates,
                )
            })
            .collect();
        let expected = [
            ("a", "leader", Some(240), Some(0), 1),
            ("b", "voter", Some(0), Some(0), 0),
            ("c", "voter", Some(240), Some(20), 0),
        ];
        assert_eq!(members, expected);
        let [gate] = &status.gates[..] else {
            panic!("standby gates must be omitted: {:?}", status.gates)
        };
        assert_eq!(
            (gate.node.as_deref().unwrap(), gate.min_remaining, gate.renewal_late),
            ("a", Some(Duration::from_millis(500)), true)
        );
        assert_eq!(status.events[0].2, "a: The gate g opened, epoch 3.");
        assert_eq!(status.oldest_release.as_deref(), Some("0.1.0"));
        assert_eq!(status.members[2].level, Some(1));
        assert_eq!(status.health.headline, "Serving writes. 1 alert.");
    }

    #[test]
    fn gate_of_unreachable_member_is_unknown() {
        let mut history = StatusHistory::default();
        build_status(
            &[response("a", Some(report("a", "leader", "open"))), response("c", None)],
            &mut history,
        );
        let status = build_status(&[response("a", None), response("c", None)], &mut history);
        let states: Vec<&str> = status.members.iter().map(|m| m.state.as_str()).collect();
        assert_eq!(states, ["unreachable", "unknown", "unreachable"]);
        assert_eq!(status.members[0].unreachable_for, Some(Duration::ZERO));
        assert_eq!(status.members[2].unreachable_for, None, "c has never responded");
        assert_eq!(
            (status.gates[0].node.as_deref().unwrap(), status.gates[0].phase.as_str()),
            ("a", "unknown")
        );
        assert_eq!(status.alerts[0].id, "no_quorum");
        let text = "1 of 3 members reachable; a quorum requires 2. Acknowledged data is safe.";
        assert_eq!(status.health.text, text);
    }

    #[test]
    fn member_that_responds_only_to_the_observer_is_lagging() {
        let mut leader = report("a", "leader", "open");
        leader["status"]["cluster"]["members"][2]["health"] = json!("unreachable");
        let responses =
            [response("a", Some(leader)), response("c", Some(report("c", "follower", "closed")))];
        let status = build_status(&responses, &mut StatusHistory::default());
        assert!(status.members[2].is_lagging());
        assert_eq!(
            (status.alerts[0].id, status.alerts[0].node.as_deref().unwrap()),
            ("member_lagging", "c")
        );
    }

    #[test]
    fn member_with_unreadable_report_is_healthy() {
        let mut other = response("c", Some(json!({"status": 7})));
        let leader = response("a", Some(report("a", "leader", "open")));
        assert!(
            build_status(&[leader.clone(), other.clone()], &mut StatusHistory::default()).members
                [2]
            .is_healthy()
        );
        other.report = None;
        let status = build_status(&[leader, other], &mut StatusHistory::default());
        assert!(status.members[2].is_healthy() && status.members[2].version.is_none());
    }

    #[test]
    fn only_the_leader_confirms_that_a_member_is_unreachable() {
        let confirmed = |responses: &[MemberReportResult]| {
            let status = build_status(responses, &mut StatusHistory::default());
            assert!(status.alerts.iter().any(|alert| alert.id == "member_unreachable"));
            let alerts = status.alerts.iter().filter(|alert| alerts::is_confirmed(&status, alert));
            Vec::from_iter(alerts.map(|alert| alert.id))
        };
        let mut leader = report("a", "leader", "closed");
        leader["status"]["gates"] = json!([]);
        assert_eq!(confirmed(&[response("a", None), response("c", None)])[..1], ["no_quorum"]);
        for responses in [
            [response("a", None), response("c", None)],
            [response("a", Some(leader.clone())), response("c", None)],
        ] {
            let ids = confirmed(&responses);
            assert!(!ids.contains(&"member_unreachable") && !ids.contains(&"no_fault_tolerance"));
        }
        leader["status"]["cluster"]["members"][2]["health"] = json!("unreachable");
        let ids = confirmed(&[response("a", Some(leader)), response("c", None)]);
        assert_eq!(ids[..2], ["member_unreachable", "no_fault_tolerance"]);
    }

    #[test]
    fn migration_is_stuck_after_a_minute_without_progress() {
        for (seconds, is_stuck) in [(59, false), (60, true)] {
            let idle = Duration::from_secs(seconds);
            let migration = MigrationStatus {
                id: 1,
                rev: 1,
                subject: MigrationSubject::Shards {
                    shards: Vec::new(),
                    from: "a".into(),
                    to: "b".into(),
                },
                step: crate::replication::MigrationStep::Copy,
                attempt: 0,
                copied: 0,
                total: 0,
                pause: None,
                age: idle,
                idle,
                note: None,
                end: None,
            };
            assert_eq!(migration_row(&migration).stuck, is_stuck);
        }
    }
}
