//! Builds the status of a process or its cluster. Each member reports its own state. Locks,
//! schedules, groups and shards are read from this process's replica of the ledger.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};

use super::alerts::{self, AlertLevel, voter_counts};
use super::events::{self, EventLine};
use super::format::{count, format_duration, healthy_members};
use super::reported::{ReportedGate, ReportedMember, ReportedNode};
use super::view::{
    CountsRow, GateRow, HealthRow, LockRow, MemberRow, MigrationRow, NextTicks, RunRow, SCHEMA,
    ScheduleRow, ShardMap, StatusView,
};
use crate::base::clock::NS_PER_MS;
use crate::base::sync::lock;
use crate::node::orchestrator::{RunScope, RunState};
use crate::node::{
    BusyLock, LedgerOverview, LockMode, MemberReportResult, MigrationOverview, Node, RouteOverview,
    ScheduleOverview,
};

/// Timeout for collecting member reports.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a status is cached, which limits rebuilds to four per second.
const CACHE_TTL_MS: u64 = 250;
/// Maximum number of locks in a status.
const LOCKS_SHOWN: usize = 50;
/// Maximum number of locks in a search result.
const LOCKS_MAX: usize = 1_000;
/// Maximum number of waiters listed per lock.
const WAITERS_SHOWN: usize = 100;
/// Maximum number of events in a status.
const EVENTS_SHOWN: usize = 30;
/// A schedule with more ticks (scheduled times) per day than this is shown as an interval instead
/// of a list.
const TICKS_SHOWN: usize = 48;
/// A migration is reported as stuck after this long without progress.
const STALL_THRESHOLD: Duration = Duration::from_secs(60);
const DAY_MS: i64 = 86_400_000;

/// State carried over from earlier status requests.
#[derive(Default)]
struct StatusHistory {
    /// The cached status and its build time, in monotonic milliseconds.
    cached: Option<(u64, Arc<StatusView>)>,
    /// For each member, the time of its last response in Unix milliseconds, and the gates that it
    /// had open at that time.
    last_seen: BTreeMap<String, (u64, Vec<GateRow>)>,
    /// When each active alert first appeared, in Unix milliseconds, keyed by rule ID and subject.
    since: BTreeMap<(&'static str, String), u64>,
}

/// Separate state for process status and cluster status.
#[derive(Default)]
struct StatusCache {
    own: Mutex<StatusHistory>,
    cluster: Mutex<StatusHistory>,
}

/// Returns a [`StatusView`] as JSON, for this process or, if `whole_cluster` is set, for all
/// members. Waits up to 500 ms for members to respond. The result is cached for 250 ms.
pub fn status(node: &Node, whole_cluster: bool) -> Value {
    serde_json::to_value(&*view(node, whole_cluster)).unwrap_or_default()
}

/// Returns up to `limit` locks whose names start with `prefix`, longest wait queue first. The JSON
/// is `{"schema", "locks"}` on success and `{"schema", "error"}` on failure.
pub fn locks(node: &Node, prefix: &str, limit: usize) -> Value {
    match node.busiest_locks(prefix.as_bytes(), limit.min(LOCKS_MAX)) {
        Ok(locks) => {
            json!({"schema": SCHEMA, "locks": locks.iter().map(lock_row).collect::<Vec<_>>()})
        }
        Err(error) => json!({"schema": SCHEMA, "error": error.message()}),
    }
}

/// Like [`status`], but returns the typed view instead of JSON.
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
    let status = Arc::new(build(node, whole_cluster, &mut history));
    history.cached = Some((now_ms(), status.clone()));
    status
}

fn build(node: &Node, whole_cluster: bool, history: &mut StatusHistory) -> StatusView {
    let report = node.report();
    let own = ReportedNode::parse(serde_json::to_value(&report).unwrap_or_default());
    let queries_members = whole_cluster && own.status.cluster.is_some();
    // Fails if the node has stopped or this runs in a callback. The status is then local only.
    let responses = if queries_members { node.member_reports(REPORT_TIMEOUT).ok() } else { None };
    let mut status = from_reports(&own, responses.as_deref(), history);
    status.whole_cluster = whole_cluster && (responses.is_some() || !queries_members);
    // A client has no local copy of the ledger and must query the cluster, which would block
    // without a quorum.
    if status.leader.is_some()
        && (queries_members || own.status.engine != "client")
        && let Ok(overview) = node.ledger_overview(LOCKS_SHOWN)
    {
        add_ledger(&mut status, overview);
    }
    status.alerts = alerts::active_alerts(&status);
    let before = std::mem::take(&mut history.since);
    for alert in &mut status.alerts {
        let subject = (alert.id, alert.subject.clone());
        let since = before.get(&subject).copied().unwrap_or(status.now_ms);
        alert.since = Some(since);
        history.since.insert(subject, since);
    }
    status.health = health(&status);
    status
}

/// Builds the member part of the status from member reports. `responses` is `None` if the other
/// members were not queried.
fn from_reports(
    own: &ReportedNode,
    responses: Option<&[MemberReportResult]>,
    history: &mut StatusHistory,
) -> StatusView {
    let is_client = own.status.engine == "client";
    let mut reports: BTreeMap<String, (ReportedNode, Option<u64>)> = BTreeMap::new();
    for response in responses.unwrap_or_default() {
        let Some(round_trip) = response.round_trip else { continue };
        let report = response.report.clone().map(ReportedNode::parse).unwrap_or_default();
        let rtt_us = round_trip.as_micros().try_into().unwrap_or(u64::MAX);
        reports.insert(response.name.clone(), (report, Some(rtt_us)));
    }
    if !is_client {
        reports.insert(own.status.node_id.clone(), (own.clone(), Some(0)));
    }
    let cluster = own.status.cluster.as_ref();
    let leader = match cluster {
        None => Some(own.status.node_id.clone()),
        Some(cluster) if responses.is_none() => cluster.leader.clone(),
        Some(cluster) => {
            let leaders = reports.iter().filter(|(_, (report, _))| report.is_leader());
            let leader = leaders.max_by_key(|(_, (report, _))| term(report));
            // Members send no report to a client that lacks read permission. In that case, fall
            // back to the leader that the client knows.
            let lacks_report = |response: &MemberReportResult| {
                response.round_trip.is_some() && response.report.is_none()
            };
            let any_without_report = responses.unwrap_or_default().iter().any(lacks_report);
            leader
                .map(|(name, _)| name.clone())
                .or_else(|| cluster.leader.clone().filter(|_| any_without_report))
        }
    };
    let mut members = members(own, &reports, responses, leader.as_deref());
    for member in &mut members {
        if let Some((at_ms, _)) =
            history.last_seen.get(&member.name).filter(|_| member.is_unreachable())
        {
            member.unreachable_ms = Some(own.now_ms.saturating_sub(*at_ms));
        }
    }
    let mut gates = Vec::new();
    for (name, (report, _)) in &reports {
        let rows: Vec<GateRow> = report.status.gates.iter().map(|g| gate_row(name, g)).collect();
        let open = rows.iter().filter(|gate| gate.is_open()).cloned().collect();
        history.last_seen.insert(name.clone(), (own.now_ms, open));
        gates.extend(rows);
    }
    history.last_seen.retain(|name, _| members.iter().any(|member| member.name == *name));
    gates
        .extend(members.iter().filter(|m| m.is_unreachable()).flat_map(|m| last_gates(m, history)));
    remove_standbys(&mut gates);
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
        version: own.status.version.clone(),
        oldest_release: oldest_release.map(|(_, release)| release),
        engine: own.status.engine.clone(),
        now_ms: own.now_ms,
        leader,
        members,
        gates,
        events: newest(events),
        ..StatusView::default()
    }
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
    reports: &BTreeMap<String, (ReportedNode, Option<u64>)>,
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
    let newest = listed.iter().filter_map(|member| member.log_end).max();
    let mut rows: Vec<MemberRow> = listed
        .iter()
        .map(|member| MemberRow {
            name: member.name.clone(),
            address: member.address.clone(),
            role: if leader == Some(&member.name) {
                "leader"
            } else if member.voter {
                "voter"
            } else {
                "learner"
            }
            .to_owned(),
            behind: newest.zip(member.log_end).map(|(newest, end)| newest - end),
            ..MemberRow::default()
        })
        .collect();
    if rows.is_empty() {
        // No member list: this process is standalone, or has not contacted its cluster yet.
        let own_row = |role: &str| MemberRow {
            name: own.status.node_id.clone(),
            address: "this process".to_owned(),
            role: role.to_owned(),
            ..MemberRow::default()
        };
        let addresses = responses.unwrap_or_default().iter().map(|response| MemberRow {
            name: if response.name.is_empty() { &response.address } else { &response.name }.clone(),
            address: response.address.clone(),
            role: "voter".to_owned(),
            ..MemberRow::default()
        });
        rows = match (&own.status.cluster, own.status.engine.as_str()) {
            (None, _) => vec![own_row("leader")],
            (Some(_), "client") => addresses.collect(),
            (Some(_), _) => vec![own_row("learner")],
        };
    }
    for row in &mut rows {
        let Some((report, rtt_us)) = reports.get(&row.name) else {
            row.state = if responses.is_some() { "unreachable" } else { "unknown" }.to_owned();
            if responses.is_some() {
                row.behind = None;
            }
            continue;
        };
        let status = &report.status;
        let net = status.cluster.as_ref().and_then(|cluster| cluster.net.as_ref());
        row.state = "healthy".to_owned();
        row.rtt_us = *rtt_us;
        row.fsync_p99_us = report.fsync_p99_us;
        row.disk_full = report.disk_full;
        row.ops_listen_error = report.ops_listen_error.clone();
        row.hung_checks = report.hung_checks.clone();
        row.certificate_expires_s = net.and_then(|net| net.certificate_expires_s);
        row.reload_error = net.and_then(|net| net.reload_error.clone());
        row.version = Some(status.version.clone()).filter(|version| !version.is_empty());
        row.level = status.level;
        row.gates = status.gates.iter().filter(|gate| gate.phase == "open").count();
        row.poisoned = status.poisoned.clone();
        row.skipped_entries = status.skipped_entries;
        row.unsafe_options = status.unsafe_options.clone();
    }
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    rows
}

fn gate_row(node: &str, gate: &ReportedGate) -> GateRow {
    let min_remaining_ms = gate.recent_min_remaining_us.map(|us| us / 1_000);
    let is_open = gate.phase == "open";
    GateRow {
        name: gate.name.clone(),
        node: node.to_owned(),
        phase: gate.phase.clone(),
        reason: gate.reason.clone(),
        epoch: gate.epoch,
        remaining_ms: gate.remaining_ms,
        ttl_ms: gate.ttl_ms,
        in_flight: Some(gate.in_flight),
        rejected_1h: Some(gate.rejected_1h),
        rejected_recent: gate.rejected_recent,
        passed_recent: gate.passed_recent,
        min_remaining_ms,
        mode: gate.mode.clone(),
        renewal_late: is_open && min_remaining_ms.is_some_and(|lowest| lowest < gate.ttl_ms / 3),
    }
}

/// Returns the gates that an unreachable member had open at its last response.
fn last_gates(member: &MemberRow, history: &StatusHistory) -> Vec<GateRow> {
    let unreachable_ms = member.unreachable_ms.unwrap_or(0);
    let open = history.last_seen.get(&member.name).map_or(&[][..], |(_, open)| open);
    let aged = |gate: &GateRow| {
        let remaining_ms = gate.remaining_ms.saturating_sub(unreachable_ms);
        GateRow {
            phase: "unknown".to_owned(),
            reason: Some(
                if remaining_ms == 0 { "lease expired" } else { "unreachable" }.to_owned(),
            ),
            remaining_ms,
            in_flight: None,
            rejected_1h: None,
            rejected_recent: 0,
            passed_recent: 0,
            min_remaining_ms: None,
            renewal_late: false,
            ..gate.clone()
        }
    };
    open.iter().map(aged).collect()
}

/// Removes standby gates: those that are closed here and open on another server.
fn remove_standbys(gates: &mut Vec<GateRow>) {
    let served: Vec<String> =
        gates.iter().filter(|g| g.phase != "closed").map(|g| g.name.clone()).collect();
    gates.retain(|gate| gate.phase != "closed" || !served.contains(&gate.name));
    gates.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
}

/// Adds counts, locks, schedules, hosts, groups, shards and events from the ledger.
fn add_ledger(status: &mut StatusView, overview: LedgerOverview) {
    status.counts = CountsRow {
        locks: Some(overview.held),
        waiting: overview.waiting,
        runs: overview.orchestrator.as_ref().map(|orchestrator| orchestrator.runs),
        groups: overview.routes.as_ref().map(|routes| routes.group_count),
        last_token: Some(overview.last_token),
    };
    if let Some(counts) = overview.orchestrator.map(|orchestrator| orchestrator.counts) {
        let final_states = [
            (RunState::Succeeded, counts.succeeded),
            (RunState::Failed, counts.failed),
            (RunState::Cancelled, counts.cancelled),
            (RunState::Skipped, counts.skipped),
            (RunState::Missed, counts.missed),
        ];
        status.runs = final_states.map(|(state, count)| (state.as_str().to_owned(), count)).into();
    }
    status.locks = overview.busiest.iter().map(lock_row).collect();
    status.hosts = overview.hosts;
    let known = std::mem::take(&mut status.events).into_iter();
    status.events = newest(known.chain(overview.events.iter().rev().map(events::line)));
    let now_ms = status.now_ms as i64;
    status.schedules = overview.schedules.into_iter().map(|s| schedule_row(s, now_ms)).collect();
    if let Some(routes) = overview.routes {
        status.migrations = routes.migrations.iter().map(migration_row).collect();
        status.shards = (routes.shards != 0).then(|| shard_map(&routes, &status.members));
        status.groups = Some(routes.statuses);
        status.callback_errors = Some(routes.callback_errors);
    }
}

fn lock_row(busy: &BusyLock) -> LockRow {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let holders = &busy.contenders.holders;
    let waiters = busy.contenders.waiters.iter().take(WAITERS_SHOWN);
    let row = LockRow {
        key: text(busy.key.as_bytes()),
        waiters: waiters.map(|w| (w.node.clone(), text(&w.metadata), ms(w.waited))).collect(),
        ..LockRow::default()
    };
    let Some(first) = holders.first() else { return row };
    LockRow {
        holder: first.node.clone(),
        metadata: text(&first.metadata),
        token: first.token.0,
        mode: match first.mode {
            LockMode::Exclusive => "exclusive".to_owned(),
            LockMode::Shared => format!("shared by {}", holders.len()),
            LockMode::Semaphore { limit, .. } => {
                let units = holders.iter().map(|holder| match holder.mode {
                    LockMode::Semaphore { units, .. } => units,
                    LockMode::Exclusive | LockMode::Shared => 1,
                });
                format!("semaphore {} of {limit}", units.sum::<u32>())
            }
        },
        remaining_ms: ms(first.remaining),
        ttl_ms: ms(busy.ttl).max(ms(first.remaining)),
        held_ms: ms(first.held_for),
        ..row
    }
}

fn schedule_row(overview: ScheduleOverview, now_ms: i64) -> ScheduleRow {
    let ScheduleOverview { state, records, next_ticks: next, blocked_reason } = overview;
    let definition = state.definition;
    let fires = match (definition.cron.as_str(), definition.every_ms) {
        ("", 0) => "on demand".to_owned(),
        ("", every_ms) => format!("every {}", format_duration(every_ms)),
        (cron, _) => format!("{cron}, {}", definition.zone),
    };
    let scope = match definition.scope {
        Some(RunScope::EachNode { .. }) => "each node",
        Some(RunScope::EachTarget { .. }) => "each target",
        Some(RunScope::Singleton) | None => "one node",
    };
    let (next, far_ms) = next_ticks(next, now_ms);
    let run = state.runs.iter().find(|run| run.started_ms != 0 && run.state != RunState::Due);
    let started = records.iter().rev().find(|record| record.started_ms != 0);
    let last = records.last();
    let last_failure =
        last.filter(|record| record.state != RunState::Succeeded && !record.reason.is_empty());
    let disabled = (!definition.enabled).then(|| "disabled in its definition".to_owned());
    let note = |note: String| if note.is_empty() { "by an operator".to_owned() } else { note };
    ScheduleRow {
        fires,
        scope: scope.to_owned(),
        tasks: definition.tasks.iter().map(|task| task.name()).collect::<Vec<_>>().join(", "),
        next,
        far_ms,
        history: records.iter().map(|record| history_label(record.state).to_owned()).collect(),
        last: started.map_or_else(
            || "–".to_owned(),
            |record| {
                format_duration(u64::try_from(record.ended_ms - record.started_ms).unwrap_or(0))
            },
        ),
        run: run.map(|run| RunRow {
            node: run.node.clone(),
            progress: f64::from(run.progress) / 1000.0,
            for_ms: u64::try_from(now_ms - run.started_ms).unwrap_or(0),
        }),
        paused: state.paused.map(|pause| note(pause.note)).or(disabled),
        error: last_failure.map(|record| {
            let on = if record.target.is_empty() { "" } else { " on " };
            let state = record.state.as_str().replace('_', " ");
            format!("{state}{on}{}: {}", record.target, record.reason)
        }),
        last_state: last.map(|record| record.state.as_str().to_owned()).unwrap_or_default(),
        blocked_reason,
        id: definition.id,
    }
}

/// Maps a final run state to the coarser label shown in the history.
fn history_label(state: RunState) -> &'static str {
    match state {
        RunState::TimedOut | RunState::Stuck => "failed",
        RunState::Cancelled => "skipped",
        other => other.as_str(),
    }
}

fn next_ticks(ticks: Vec<i64>, now_ms: i64) -> (NextTicks, Option<i64>) {
    match ticks[..] {
        [first, second, ..] if ticks.len() > TICKS_SHOWN => {
            (NextTicks::Every { every_ms: second - first }, None)
        }
        [first, ..] if first >= now_ms + DAY_MS => {
            (NextTicks::Times(Vec::new()), Some(first - now_ms))
        }
        _ => (NextTicks::Times(ticks), None),
    }
}

fn migration_row(row: &MigrationOverview) -> MigrationRow {
    let (done, total) = (row.copied, row.total);
    let is_stuck = row.idle >= STALL_THRESHOLD;
    let shown = if total == 0 { String::new() } else { format!("{done} of {total} copied") };
    let text = if row.note.is_empty() { shown } else { row.note.clone() };
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    MigrationRow {
        id: row.id,
        shard: if row.shards.is_empty() { "replica".to_owned() } else { row.shards.clone() },
        from: row.from.clone(),
        to: row.to.clone(),
        step: match row.step {
            "catch_up" => 1,
            "copy" => 2,
            "fence" => 4,
            "cleanup" | "replace" | "rollback" => 6,
            _ => 0,
        },
        progress: if total == 0 { 0.0 } else { (done as f64 / total as f64).min(1.0) },
        for_ms: ms(row.age),
        text,
        stuck: is_stuck,
    }
}

fn shard_map(routes: &RouteOverview, members: &[MemberRow]) -> ShardMap {
    let mut nodes: Vec<String> = routes.groups.iter().flat_map(|g| g.replicas.clone()).collect();
    nodes.sort();
    nodes.dedup();
    let index_of = |node: &String| nodes.binary_search(node).ok();
    // Each column's label and group index.
    let (columns, groups): (Vec<String>, Vec<Option<usize>>) = if routes.owners.is_empty() {
        let groups = routes.groups.iter().enumerate();
        groups.map(|(at, group)| (group.name.clone(), Some(at))).unzip()
    } else {
        routes.owners.iter().enumerate().map(|(shard, at)| (shard.to_string(), *at)).unzip()
    };
    let group = |at: &Option<usize>| at.and_then(|at| routes.groups.get(at));
    let owner = groups.iter().map(|at| index_of(group(at)?.primary.as_ref()?)).collect();
    let replicas = groups.iter().map(|at| {
        group(at).map_or(Vec::new(), |g| g.replicas.iter().filter_map(index_of).collect())
    });
    let mut moving = BTreeMap::new();
    for row in routes.migrations.iter().filter(|row| !row.shards.is_empty()) {
        let to = routes.groups.iter().find(|group| group.name == row.to);
        let Some(to) = to.and_then(|group| index_of(group.primary.as_ref()?)) else { continue };
        let is_migrating =
            |column: &String| row.shards.split(',').any(|range| range_contains(range, column));
        let migrating = columns.iter().enumerate().filter(|(_, column)| {
            if routes.owners.is_empty() { **column == row.from } else { is_migrating(column) }
        });
        moving.extend(migrating.map(|(at, _)| (at, to)));
    }
    let unreachable: Vec<&MemberRow> = members.iter().filter(|m| m.is_unreachable()).collect();
    ShardMap {
        count: routes.shards,
        owner,
        replicas: replicas.collect(),
        copies: routes.groups.iter().map(|group| group.size).max().unwrap_or(0),
        moving,
        lost: unreachable.into_iter().find_map(|member| index_of(&member.name)),
        groups: routes.owners.is_empty().then_some(columns),
        members: nodes,
    }
}

/// Returns whether a shard range such as `7` or `0-4095` contains `shard`.
fn range_contains(range: &str, shard: &str) -> bool {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    match (first.parse::<u32>(), last.parse::<u32>(), shard.parse::<u32>()) {
        (Ok(first), Ok(last), Ok(shard)) => (first..=last).contains(&shard),
        _ => false,
    }
}

/// Builds the human-readable health summary.
fn health(status: &StatusView) -> HealthRow {
    let (healthy, quorum, total) = voter_counts(status);
    let has = |id: &str| status.alerts.iter().any(|alert| alert.id == id);
    let open = status.gates.iter().filter(|gate| gate.is_open()).count();
    let urgent = status.alerts.iter().filter(|alert| alert.level >= AlertLevel::Warning);
    let row =
        |level, headline: &str, text| HealthRow { level, headline: headline.to_owned(), text };
    if has("no_quorum") {
        let quorum_lost = status.whole_cluster && healthy < quorum;
        let text = if quorum_lost {
            format!(
                "{}; a quorum requires {quorum}. Acknowledged data is safe.",
                healthy_members(healthy, total)
            )
        } else {
            "The cluster has no leader. Acknowledged data is safe.".to_owned()
        };
        let headline = match (quorum_lost, open) {
            (false, _) => "No leader.",
            (true, 0) => "No quorum. Gated writes have stopped.",
            (true, _) => "No quorum. Gates close when their leases expire.",
        };
        return row(AlertLevel::Critical, headline, text);
    }
    let members = describe_members(status);
    match urgent.count() {
        0 if open == 0 && status.counts.locks.unwrap_or(0) == 0 => {
            row(AlertLevel::Ok, "Ready. No locks or leases are held.", members)
        }
        0 => {
            let gates = match open {
                0 => String::new(),
                1 => "1 gate is open. ".to_owned(),
                open => format!("{open} gates are open. "),
            };
            row(AlertLevel::Ok, "Healthy.", format!("{gates}{members}"))
        }
        alerts => {
            let outages =
                ["writes_rejected", "node_poisoned", "group_no_primary", "group_below_min_in_sync"];
            let rejecting = outages.into_iter().any(has);
            let level = if rejecting { AlertLevel::Critical } else { AlertLevel::Warning };
            let writes = if rejecting { "Rejecting writes." } else { "Serving writes." };
            row(level, &format!("{writes} {}.", count(alerts as u64, "alert")), members)
        }
    }
}

fn describe_members(status: &StatusView) -> String {
    let (healthy, quorum, total) = voter_counts(status);
    match (status.engine.as_str(), &status.leader) {
        ("memory", _) => "Standalone, in memory. State is lost when the process exits.".to_owned(),
        ("durable", _) => "Standalone, on disk.".to_owned(),
        ("lock_service", _) => "Locks are stored in an external lock service.".to_owned(),
        (_, Some(leader)) if total == 1 => format!("{leader} is the only member."),
        (_, Some(leader)) if !status.whole_cluster => format!("{leader} is the leader."),
        (_, Some(leader)) if healthy <= quorum => {
            format!(
                "{leader} is the leader. {}; the next failure loses the quorum.",
                healthy_members(healthy, total)
            )
        }
        (_, Some(leader)) => {
            let spare = count((healthy - quorum) as u64, "more failure");
            format!(
                "{leader} is the leader. {}; the cluster can tolerate {spare}.",
                healthy_members(healthy, total)
            )
        }
        (_, None) => String::new(),
    }
}

#[cfg(test)]
#[path = "status_test.rs"]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;
