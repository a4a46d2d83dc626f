//! Prometheus metrics. Durations are in seconds, and counter names end in `_total`. Labels have low
//! cardinality: gates, groups, nodes, reasons and states, but never lock names.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::access::Audience;
use crate::base::histogram::DurationSummary;
use crate::base::platform;
use crate::gate::{DenialReason, GatePhase};
use crate::node::gate::group_of_gate;
use crate::node::reports::parsed_report::{ReportedGate, ReportedNode, ReportedStatus};
use crate::node::{ClusterRole, EngineKind, LossReason, Node, NodeMetrics, RaftMetrics};
use crate::replication::{GroupStatus, ReplicaStatus};
use crate::status;
use crate::status::alerts::{RULES, is_confirmed};
use crate::status::view::StatusView;
use crate::status::{GroupHistory, NodeCallbackError};

/// The samples of one metric, each with its labels.
type Series<T> = Vec<(Vec<(&'static str, String)>, T)>;

/// The labels that [`Audience::Public`] may see. The value of such a label is the name of a
/// process, the name of one of this process's own gates, or a constant. The label `subject` may
/// name objects in the ledger, so `redact` keeps it with an empty value. Any other label is assumed
/// to reveal the ledger's contents.
const PUBLIC_LABELS: [&str; 10] =
    ["gate", "id", "member", "name", "node", "peer", "reason", "state", "subject", "version"];

fn is_public((name, value): &(&str, String)) -> bool {
    // The gate of a replica is named after its group.
    PUBLIC_LABELS.contains(name) && !(*name == "gate" && group_of_gate(value).is_some())
}

/// Removes the samples that have a private label.
fn redact<T>(series: &mut Series<T>) {
    series.retain(|(labels, _)| labels.iter().all(is_public));
    // An alert must still fire, so keep its sample and clear only the `subject` label.
    let labels = series.iter_mut().flat_map(|(labels, _)| labels);
    labels.filter(|(name, _)| *name == "subject").for_each(|(_, value)| value.clear());
    series.dedup_by(|(labels, _), (previous, _)| labels == previous);
}

#[derive(Debug)]
enum MetricValues {
    Gauge(Series<f64>),
    Counter(Series<u64>),
    Histogram(Series<DurationSummary>),
}

/// The metrics, in output order. Each entry has a name without the `tenure_` prefix, a help text
/// and the values.
#[derive(Debug, Default)]
struct MetricTable(Vec<(&'static str, &'static str, MetricValues)>);

impl MetricTable {
    /// Removes what [`Audience::Public`] may not see.
    fn redact(&mut self) {
        for (_, _, values) in &mut self.0 {
            match values {
                MetricValues::Gauge(series) => redact(series),
                MetricValues::Counter(series) => redact(series),
                MetricValues::Histogram(series) => redact(series),
            }
        }
    }

    fn gauges(&mut self, name: &'static str, help: &'static str, series: Series<f64>) {
        self.0.push((name, help, MetricValues::Gauge(series)));
    }

    fn gauge(&mut self, name: &'static str, help: &'static str, value: Option<f64>) {
        self.gauges(name, help, unlabeled(value));
    }

    /// Adds a counter. The encoder appends `_total` to its name.
    fn counters(&mut self, name: &'static str, help: &'static str, series: Series<u64>) {
        self.0.push((name, help, MetricValues::Counter(series)));
    }

    fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        times: Option<DurationSummary>,
    ) {
        self.histograms(name, help, unlabeled(times));
    }

    fn histograms(&mut self, name: &'static str, help: &'static str, all: Series<DurationSummary>) {
        self.0.push((name, help, MetricValues::Histogram(all)));
    }
}

fn unlabeled<T>(value: Option<T>) -> Series<T> {
    value.into_iter().map(|value| (Vec::new(), value)).collect()
}

/// Returns one sample for each entry of `values`, with the entry's key as the value of `label`.
fn labeled<T>(label: &'static str, values: impl IntoIterator<Item = (String, T)>) -> Series<T> {
    values.into_iter().map(|(key, value)| (vec![(label, key)], value)).collect()
}

impl Collector for MetricTable {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, values) in &self.0 {
            let kind = match values {
                MetricValues::Gauge(series) if series.is_empty() => continue,
                MetricValues::Counter(series) if series.is_empty() => continue,
                MetricValues::Histogram(series) if series.is_empty() => continue,
                MetricValues::Gauge(_) => MetricType::Gauge,
                MetricValues::Counter(_) => MetricType::Counter,
                MetricValues::Histogram(_) => MetricType::Histogram,
            };
            let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
            match values {
                MetricValues::Gauge(series) => {
                    for (labels, value) in series {
                        if labels.is_empty() {
                            metric.encode_gauge(value)?;
                        } else {
                            metric.encode_family(labels)?.encode_gauge(value)?;
                        }
                    }
                }
                MetricValues::Counter(series) => {
                    for (labels, value) in series {
                        if labels.is_empty() {
                            counter(&mut metric, *value)?;
                        } else {
                            counter(&mut metric.encode_family(labels)?, *value)?;
                        }
                    }
                }
                MetricValues::Histogram(series) => {
                    for (labels, times) in series {
                        if labels.is_empty() {
                            histogram(&mut metric, times)?;
                        } else {
                            histogram(&mut metric.encode_family(labels)?, times)?;
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

fn counter(encoder: &mut MetricEncoder<'_>, value: u64) -> fmt::Result {
    encoder.encode_counter::<NoLabelSet, u64, f64>(&value, None)
}

fn histogram(encoder: &mut MetricEncoder<'_>, times: &DurationSummary) -> fmt::Result {
    encoder.encode_histogram::<NoLabelSet>(times.sum_s, times.count(), &times.buckets, None)
}

/// Returns this process's metrics, in OpenMetrics 1.0 format if `open_metrics` is set and in
/// Prometheus text format 0.0.4 otherwise.
///
/// Alert metrics cover the whole cluster, so the call waits up to 500 ms for members to respond.
pub fn metrics(node: &Node, open_metrics: bool) -> String {
    metrics_for(node, open_metrics, Audience::Operator)
}

/// Like [`metrics`], but omits what `audience` may not see.
pub(super) fn metrics_for(node: &Node, open_metrics: bool, audience: Audience) -> String {
    let report = ReportedNode::from(node.report());
    let mut table = table(&report, &status::view(node, true), node.metrics());
    if audience == Audience::Public {
        table.redact();
    }
    let text = encode(table);
    if open_metrics { text } else { to_text_format(&text) }
}

fn encode(table: MetricTable) -> String {
    let (mut registry, mut encoded) = (Registry::default(), String::new());
    registry.register_collector(Box::new(process_table()));
    registry.sub_registry_with_prefix("tenure").register_collector(Box::new(table));
    // Writing to a string cannot fail.
    let _ = text::encode(&mut encoded, &registry);
    encoded
}

/// Converts OpenMetrics to text format 0.0.4, where a counter's `HELP` and `TYPE` lines must also
/// carry the `_total` suffix.
fn to_text_format(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    let mut lines = open_metrics.lines().filter(|line| *line != "# EOF").peekable();
    while let Some(line) = lines.next() {
        let metric_name = |line: &str| {
            let rest = line.strip_prefix("# HELP ").or(line.strip_prefix("# TYPE "))?;
            Some(rest.split(' ').next()?.to_owned())
        };
        let is_counter = |line: &str| line.starts_with("# TYPE ") && line.ends_with(" counter");
        // A `HELP` line precedes its `TYPE` line, so look ahead for the type.
        let needs_suffix = is_counter(line)
            || line.starts_with("# HELP ") && lines.peek().is_some_and(|next| is_counter(next));
        let line = match metric_name(line).filter(|_| needs_suffix) {
            Some(name) => line.replacen(&name, &format!("{name}_total"), 1),
            None => line.to_owned(),
        };
        let _ = writeln!(text, "{line}");
    }
    text
}

fn flag(is_set: bool) -> f64 {
    f64::from(u8::from(is_set))
}

fn table(report: &ReportedNode, cluster: &StatusView, node_metrics: NodeMetrics) -> MetricTable {
    let (status, mut table) = (&report.status, MetricTable::default());
    add_gate_metrics(&mut table, report);
    add_group_totals(&mut table, cluster);
    add_group_metrics(&mut table, cluster);
    add_group_counters(&mut table, cluster);
    add_replica_metrics(&mut table, cluster);
    add_cluster_metrics(&mut table, status, cluster);
    add_connection_metrics(&mut table, status, &node_metrics);
    if let Some(raft) = node_metrics.raft {
        add_raft_metrics(&mut table, raft);
    }
    add_alert_metrics(&mut table, cluster);
    let version = labeled("version", status.version.clone().map(|version| (version, 1.0)));
    table.gauges("build_info", "Always 1. The label is the library version.", version);
    table.histogram("fsync_seconds", "Latency of write-ahead log fsync calls.", node_metrics.syncs);
    let counts = &cluster.counts;
    let number = |count: Option<u64>| count.map(|count| count as f64);
    table.gauge("locks_held", "Number of lock grants currently held.", number(counts.locks));
    table.gauge("locks_waiting", "Number of requests waiting for a lock.", number(counts.waiting));
    table.histogram(
        "locks_acquire_seconds",
        "Latency of this process's blocking lock acquisitions.",
        Some(node_metrics.acquires),
    );
    // Prometheus misses the first increase of a counter that appears only with it.
    let lost = LossReason::ALL
        .map(LossReason::as_str)
        .map(|reason| (reason.to_owned(), node_metrics.lost.get(reason).copied().unwrap_or(0)));
    table.counters("locks_lost", "Number of locks lost by this process.", labeled("reason", lost));
    table.gauge(
        "last_token",
        "Last fencing token issued. Retain it for disaster recovery: see first_token.",
        number(counts.last_token),
    );
    let runs = cluster.runs.iter().map(|(state, n)| (vec![("state", state.clone())], *n));
    table.counters("schedule_runs", "Number of scheduled runs, by final state.", runs.collect());
    let successes = cluster.schedule_last_success_ms.iter();
    table.gauges(
        "schedule_last_success_timestamp_seconds",
        "Unix time since which all targets of a schedule have succeeded; 0 if one never has.",
        labeled("schedule", successes.map(|(id, ms)| (id.clone(), ms.unwrap_or(0) as f64 / 1e3))),
    );
    table.histogram(
        "schedule_start_lag_seconds",
        "Delay between the scheduled time and the start of a run in this process.",
        node_metrics.start_lags,
    );
    let mut options: Vec<&str> =
        status.unsafe_options.iter().map(|option| option_name(option)).collect();
    options.sort_unstable();
    options.dedup();
    let options = options.into_iter().map(|name| (vec![("name", name.to_owned())], 1.0));
    table.gauges("unsafe_option", "1 for each unsafe option that is enabled.", options.collect());
    table
}

/// Returns the memory metrics of the process, under the standard names that Prometheus client
/// libraries use.
fn process_table() -> MetricTable {
    let memory = platform::process_memory();
    let [resident, mapped] =
        [memory.resident_bytes, memory.virtual_bytes].map(|size| size.map(|bytes| bytes as f64));
    let mut table = MetricTable::default();
    table.gauge("process_resident_memory_bytes", "Resident memory size.", resident);
    table.gauge("process_virtual_memory_bytes", "Virtual memory size.", mapped);
    table
}

fn add_alert_metrics(table: &mut MetricTable, cluster: &StatusView) {
    let alerts = Vec::from_iter(cluster.alerts.iter().filter(|alert| is_confirmed(cluster, alert)));
    let by_rule = RULES.iter().map(|rule| {
        let active = alerts.iter().filter(|alert| alert.id == rule.id);
        (rule.id.to_owned(), active.map(|alert| alert.count).sum::<usize>() as f64)
    });
    table.gauges(
        "alerts",
        "Number of active alerts, by ID. See docs/operations/runbook.md.",
        labeled("id", by_rule),
    );
    let mut active = BTreeMap::new();
    for alert in alerts {
        let node = alert.node.as_deref().unwrap_or_default();
        let subject = alert.subject.as_deref().unwrap_or_default();
        let labels = [("id", alert.id), ("node", node), ("subject", subject)];
        active.insert(labels.map(|(name, value)| (name, value.to_owned())).to_vec(), 1.0);
    }
    table.gauges(
        "alert_active",
        "1 for each active alert, with the affected node and gate, group, schedule or migration.",
        active.into_iter().collect(),
    );
}

fn add_cluster_metrics(table: &mut MetricTable, status: &ReportedStatus, cluster: &StatusView) {
    let own = status.cluster.as_ref();
    let member = own.filter(|own| own.role != Some(ClusterRole::Client));
    table.gauge(
        "raft_has_leader",
        "1 if this process knows a leader that can reach a quorum.",
        // A client receives no heartbeats, so it learns of the leader only from the status query.
        own.map(|_| flag(member.map_or(&cluster.leader, |member| &member.leader).is_some())),
    );
    table.gauge(
        "raft_is_leader",
        "1 if this member is the leader and can reach a quorum.",
        member.map(|member| flag(member.role == Some(ClusterRole::Leader))),
    );
    table.gauge("raft_term", "Current Raft term.", member.map(|member| member.term as f64));
    table.counters(
        "raft_leader_changes",
        "Number of leader changes seen by this member.",
        unlabeled(member.map(|member| member.leader_changes)),
    );
    let behind = cluster.members.iter().filter_map(|m| Some((m.name.clone(), m.behind? as f64)));
    table.gauges(
        "raft_member_behind_entries",
        "Replication lag of a member, in log entries.",
        labeled("member", behind),
    );
    table.gauge(
        "sessions",
        "Number of sessions in the ledger.",
        // A client knows only its own sessions.
        (status.engine != EngineKind::Client).then_some(status.sessions as f64),
    );
}

fn add_raft_metrics(table: &mut MetricTable, raft: RaftMetrics) {
    let gauges = [
        ("raft_commit_index", "Index of the last committed entry.", raft.commit_index),
        ("raft_applied_index", "Index of the last applied entry.", raft.applied_index),
        ("raft_log_entries", "Number of entries in the log.", Some(raft.log_entries)),
        ("raft_log_size_bytes", "Total size of the entries in the log.", Some(raft.log_bytes)),
        ("raft_snapshot_size_bytes", "Size of the latest snapshot.", Some(raft.snapshot_bytes)),
        (
            "raft_proposals_pending",
            "Number of operations that are queued or waiting to be committed.",
            Some(raft.proposals.pending),
        ),
    ];
    for (name, help, value) in gauges {
        table.gauge(name, help, value.map(|value| value as f64));
    }
    table.counters(
        "raft_proposals",
        "Number of operations that this member has queued for the log.",
        unlabeled(Some(raft.proposals.submitted)),
    );
    table.counters(
        "raft_proposals_failed",
        "Number of operations that timed out, were lost in an election or found the queue full.",
        unlabeled(Some(raft.proposals.failed)),
    );
    table.histograms(
        "raft_peer_round_trip_seconds",
        "Round-trip time of this member's heartbeats and pre-votes.",
        labeled("peer", raft.round_trips),
    );
    table.histogram(
        "raft_turn_seconds",
        "Time for which the Raft thread works between waking up and becoming idle again.",
        Some(raft.turns),
    );
    table.histogram(
        "ledger_step_duration_seconds",
        "Time that the member takes to apply one entry, answer one query or admit one request.",
        Some(raft.steps),
    );
}

fn add_connection_metrics(table: &mut MetricTable, status: &ReportedStatus, node: &NodeMetrics) {
    let net = status.cluster.as_ref().and_then(|cluster| cluster.net.as_ref());
    let rejected = net.iter().flat_map(|net| &net.rejected).map(|(why, n)| (snake_case(why), *n));
    let credentials = node.rejected_credentials.iter().map(|(why, n)| ((*why).to_owned(), *n));
    table.counters(
        "connections_rejected",
        "Number of rejected connections, peer messages, passwords and tokens.",
        labeled("reason", rejected.chain(credentials)),
    );
    let Some(net) = net else { return };
    table.gauge(
        "connections",
        "Number of open connections to members and clients.",
        Some(net.connections as f64),
    );
    let operations = node.rejected_operations.iter();
    table.counters(
        "client_operations_rejected",
        "Number of client operations that this member has answered with an error.",
        labeled("reason", operations.map(|(status, n)| (status.to_lowercase(), *n))),
    );
    table.gauge(
        "certificate_expiry_seconds",
        "Time until this process's certificate chain expires.",
        net.certificate_expires_s.map(|remaining| remaining as f64),
    );
    table.gauges(
        "client_certificate_expiry_seconds",
        "Time until the certificate chain of a client of this member expires.",
        labeled(
            "node",
            net.client_certificates.iter().map(|c| (c.name.clone(), c.expires_s as f64)),
        ),
    );
}

/// Converts a name such as `WrongNode` to `wrong_node`.
fn snake_case(name: &str) -> String {
    let mut converted = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !converted.is_empty() {
            converted.push('_');
        }
        converted.push(letter.to_ascii_lowercase());
    }
    converted
}

fn add_gate_metrics(table: &mut MetricTable, report: &ReportedNode) {
    let gates = &report.status.gates;
    let name = |gate: &ReportedGate| vec![("gate", gate.name.clone())];
    let each = |value: fn(&ReportedGate) -> Option<f64>| -> Series<f64> {
        gates.iter().filter_map(|gate| Some((name(gate), value(gate)?))).collect()
    };
    table.gauges(
        "gate_open",
        "1 if the gate is admitting writes under a lease.",
        each(|gate| Some(flag(gate.phase == Some(GatePhase::Open)))),
    );
    table.gauges(
        "gate_epoch",
        "Epoch of the most recent lease.",
        each(|gate| Some(gate.epoch as f64)),
    );
    table.gauges(
        "gate_lease_remaining_seconds",
        "Time until the lease expires unless renewed.",
        each(|gate| Some(gate.remaining.as_secs_f64())),
    );
    table.gauges(
        "gate_min_remaining_seconds",
        "Minimum remaining lease time at any renewal.",
        each(|gate| gate.min_remaining.map(|time| time.as_secs_f64())),
    );
    let rejected = gates.iter().flat_map(|gate| {
        DenialReason::ALL.map(|reason| {
            let count = gate.rejected.iter().find(|(why, _)| *why == reason).map_or(0, |(_, n)| *n);
            (vec![("gate", gate.name.clone()), ("reason", reason.name().to_owned())], count)
        })
    });
    table.counters("gate_rejected", "Number of rejected writes.", rejected.collect());
    table.counters(
        "gate_uncertain",
        "Number of writes that finished without a provably valid lease.",
        gates.iter().map(|gate| (name(gate), gate.uncertain)).collect(),
    );
    table.gauges(
        "gate_writes_in_flight",
        "Number of admitted writes that have not finished.",
        each(|gate| Some(gate.in_flight as f64)),
    );
}

fn add_group_totals(table: &mut MetricTable, cluster: &StatusView) {
    let totals = cluster.counts.group_totals.as_ref();
    let states = totals.iter().flat_map(|totals| &totals.states);
    table.gauges(
        "groups",
        "Number of replica groups, by state.",
        labeled("state", states.map(|(state, count)| ((*state).to_owned(), *count as f64))),
    );
    table.gauge(
        "groups_under_replicated",
        "Number of groups with fewer replicas in sync than their size.",
        totals.map(|totals| totals.under_replicated as f64),
    );
}

fn add_group_metrics(table: &mut MetricTable, cluster: &StatusView) {
    let name = |group: &GroupStatus| ("group", group.name.clone());
    let each = |value: fn(&GroupStatus) -> Option<f64>| -> Series<f64> {
        cluster.known_groups().filter_map(|g| Some((vec![name(g)], value(g)?))).collect()
    };
    let mode =
        |g: &GroupStatus| (vec![name(g), ("mode", g.settings.mode.as_str().to_owned())], 1.0);
    table.gauges(
        "group_mode",
        "1 for the group's replication mode.",
        cluster.known_groups().map(mode).collect(),
    );
    let failsafe =
        |g: &GroupStatus| (vec![name(g), ("state", g.failsafe.as_str().to_owned())], 1.0);
    table.gauges(
        "group_failsafe",
        "1 for the state of the group's failsafe: off, unarmed, armed or in_use.",
        cluster.known_groups().map(failsafe).collect(),
    );
    table.gauges(
        "group_has_primary",
        "1 if the group has a primary.",
        each(|group| Some(flag(group.primary.is_some()))),
    );
    table.gauges(
        "group_primary_failing",
        "1 if the primary has been unable to serve for the group's failure timeout.",
        each(|group| Some(flag(group.primary_fault.is_some()))),
    );
    table.gauges(
        "group_paused",
        "1 if automatic failover and repair are suspended.",
        each(|group| Some(flag(group.paused))),
    );
    table.gauges(
        "group_epoch",
        "Epoch of the group's primary.",
        each(|group| Some(group.epoch? as f64)),
    );
    table.gauges(
        "group_size",
        "Target number of replicas.",
        each(|g| Some(g.settings.size.into())),
    );
    table.gauges(
        "group_in_sync_replicas",
        "Number of replicas that are running and have the group's data.",
        each(|group| Some(group.in_sync_count() as f64)),
    );
    table.gauges(
        "group_min_in_sync",
        "Number of in-sync replicas required to acknowledge writes.",
        each(|group| Some(group.settings.min_in_sync.into())),
    );
    table.gauges(
        "group_floor_epoch",
        "Epoch of the position that a replica must have reached to be elected.",
        each(|group| Some(group.floor?.epoch as f64)),
    );
    table.gauges(
        "group_floor_offset",
        "Offset of the position that a replica must have reached to be elected.",
        each(|group| Some(group.floor?.offset as f64)),
    );
    table.gauges(
        "group_max_loss_seconds",
        "Maximum number of seconds of recent writes that are lost if the primary fails.",
        each(|group| Some(group.epoch.and(group.max_loss)?.as_secs_f64())),
    );
    table.gauges(
        "group_last_loss_age_seconds",
        "Time since the last failover that claimed no bound on its loss.",
        each(|group| Some(group.last_loss.as_ref()?.age.as_secs_f64())),
    );
    let options = cluster.known_groups().flat_map(|group| {
        let sample = move |option: &&str| (vec![name(group), ("name", (*option).to_owned())], 1.0);
        group.unsafe_options.iter().map(sample)
    });
    table.gauges(
        "group_unsafe_option",
        "1 for each unsafe option that is enabled for a group.",
        options.collect(),
    );
    let sample = |NodeCallbackError { node, error }: &NodeCallbackError| {
        let group = error.group.clone().unwrap_or_default();
        let labels = [("group", &group), ("node", node), ("callback", &error.callback)];
        (labels.map(|(name, value)| (name, value.clone())).to_vec(), flag(error.is_failing))
    };
    table.gauges(
        "callback_failing",
        "1 if the last call of a host callback failed, and 0 once it has succeeded again.",
        cluster.callback_errors.iter().flatten().map(sample).collect(),
    );
}

fn add_group_counters(table: &mut MetricTable, cluster: &StatusView) {
    let each = |value: fn(&GroupHistory) -> u64| {
        labeled("group", cluster.group_histories.iter().map(|(name, h)| (name.clone(), value(h))))
    };
    table.counters(
        "group_failovers",
        "Number of unplanned changes of primary.",
        each(|history| history.counts.failovers),
    );
    table.counters(
        "group_lossy_failovers",
        "Number of failovers that may have lost acknowledged writes.",
        each(|history| history.counts.lossy_failovers),
    );
    table.counters(
        "group_switchovers",
        "Number of planned changes of primary.",
        each(|history| history.counts.switchovers),
    );
    table.counters(
        "group_failsafe_uses",
        "Number of periods without a lease in which the primary served on promises.",
        each(|history| history.counts.failsafe_uses),
    );
}

fn add_replica_metrics(table: &mut MetricTable, cluster: &StatusView) {
    let each = |value: fn(&GroupStatus, &ReplicaStatus) -> Option<f64>| -> Series<f64> {
        let replicas = cluster.known_groups().flat_map(|g| g.replicas.iter().map(move |r| (g, r)));
        let sample = |(group, replica): (&GroupStatus, &ReplicaStatus)| {
            let labels = vec![("group", group.name.clone()), ("node", replica.node.clone())];
            Some((labels, value(group, replica)?))
        };
        replicas.filter_map(sample).collect()
    };
    table.gauges(
        "replica_primary",
        "1 if the replica is its group's primary.",
        each(|group, replica| Some(flag(group.primary.as_ref() == Some(&replica.node)))),
    );
    table.gauges(
        "replica_alive",
        "1 if the replica's node has a session.",
        each(|_, replica| Some(flag(replica.alive))),
    );
    table.gauges(
        "replica_in_sync",
        "1 if the replica is in the in-sync set.",
        each(|_, replica| Some(flag(replica.in_sync))),
    );
    table.gauges(
        "replica_proven",
        "0 from a restart, resynchronization or rollback until the replica has caught up.",
        each(|_, replica| Some(flag(replica.proven))),
    );
    table.gauges(
        "replica_priority",
        "Election priority of the replica. A replica with 0 is never elected.",
        each(|_, replica| Some(replica.priority.into())),
    );
    table.gauges(
        "replica_unhealthy",
        "1 if the replica's host reports itself as unhealthy.",
        each(|_, replica| Some(flag(replica.unhealthy.is_some()))),
    );
    table.gauges(
        "replica_link_down",
        "1 if the replica's host reports that its link to the primary is down.",
        each(|_, replica| Some(flag(replica.link_down))),
    );
    table.gauges(
        "replica_log_epoch",
        "Epoch of the last record in the replica's log.",
        each(|_, replica| Some(replica.position?.epoch as f64)),
    );
    table.gauges(
        "replica_log_offset",
        "Offset of the end of the replica's log, in the host's unit.",
        each(|_, replica| Some(replica.position?.offset as f64)),
    );
    table.gauges(
        "replica_lag_seconds",
        "How long the replica has been behind the primary.",
        each(|_, replica| Some(replica.lag?.as_secs_f64())),
    );
    table.gauges(
        "replica_lag_offset",
        "The primary's offset minus the replica's, in the host's unit.",
        each(|_, replica| Some(replica.lag_offset? as f64)),
    );
    table.gauges(
        "replica_apply_lag_seconds",
        "How long the replica has had the oldest record that it has not applied.",
        each(|_, replica| Some(replica.apply_lag?.as_secs_f64())),
    );
    table.gauges(
        "replica_confirmation_time_seconds",
        "How long a recent write of a sync group has waited for the replica.",
        each(|_, replica| Some(replica.confirmation_time?.as_secs_f64())),
    );
}

/// Extracts an unsafe option's name, without the gate name and the explanation.
fn option_name(option: &str) -> &str {
    match option.rsplit_once(": gate.") {
        Some((gate, _)) => &option[gate.len() + 2..],
        None => option.split(": ").next().unwrap_or(option),
    }
}

/// Tests of metric encoding, using synthetic values.
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;
    use crate::replication::LogPosition;

    fn example() -> MetricTable {
        let mut table = MetricTable::default();
        let labels = vec![("gate", "a\"b\\c\nd".to_owned())];
        table.gauges("gate_open", "Open.", vec![(labels.clone(), 1.0)]);
        table.counters("gate_rejected", "Rejected.", vec![(labels, 7)]);
        table.gauge("last_token", "Token.", Some(3.0));
        table.gauge("locks_held", "Not known.", None);
        let buckets = vec![(0.001, 2), (f64::INFINITY, 1)];
        table.histogram("fsync_seconds", "Syncs.", Some(DurationSummary { buckets, sum_s: 9.5 }));
        table
    }

    #[test]
    fn open_metrics_names_the_counter_family() {
        let text = encode(example());
        assert!(text.contains("# TYPE tenure_gate_rejected counter\n"), "{text}");
        assert!(text.contains(r#"tenure_gate_rejected_total{gate="a\"b\\c\nd"} 7"#), "{text}");
        assert!(text.ends_with("# EOF\n"), "{text}");
    }

    #[test]
    fn text_format_names_counters_with_total_suffix() {
        let text = to_text_format(&encode(example()));
        assert!(text.contains("# HELP tenure_gate_rejected_total Rejected.\n"), "{text}");
        assert!(text.contains("# TYPE tenure_gate_rejected_total counter\n"), "{text}");
        assert!(text.contains("# HELP tenure_gate_open Open.\n"), "{text}");
        assert!(text.contains("tenure_fsync_seconds_bucket{le=\"+Inf\"} 3\n"), "{text}");
        assert!(text.contains("tenure_fsync_seconds_count 3\n"), "{text}");
        assert!(!text.contains("locks_held") && !text.contains("# EOF"), "{text}");
    }

    #[test]
    fn unknown_position_and_lag_have_no_sample() {
        let replica =
            |node: &str| ReplicaStatus { node: node.to_owned(), ..ReplicaStatus::default() };
        let position = Some(LogPosition { epoch: 3, offset: 70 });
        let group = GroupStatus {
            name: "g".to_owned(),
            replicas: vec![
                ReplicaStatus {
                    position,
                    lag: Some(std::time::Duration::from_millis(1_500)),
                    ..replica("a")
                },
                replica("b"),
            ],
            ..GroupStatus::default()
        };
        let cluster = StatusView { groups: Some(vec![group]), ..StatusView::default() };
        let text = encode(table(&ReportedNode::default(), &cluster, NodeMetrics::default()));
        let samples =
            |name: &str| Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix(name)));
        assert_eq!(samples("tenure_replica_log_offset"), [r#"{group="g",node="a"} 70.0"#]);
        assert_eq!(samples("tenure_replica_lag_seconds"), [r#"{group="g",node="a"} 1.5"#]);
        assert_eq!(samples("tenure_replica_in_sync").len(), 2);
        assert_eq!(samples("tenure_group_has_primary"), [r#"{group="g"} 0.0"#]);
        assert_eq!(samples("tenure_group_failsafe"), [r#"{group="g",state="off"} 1.0"#]);
        assert!(!text.contains("group_floor") && !text.contains("group_max_loss"), "{text}");
    }

    #[test]
    fn public_metrics_do_not_name_groups() {
        let group = GroupStatus { name: "payroll".to_owned(), ..GroupStatus::default() };
        let cluster = StatusView { groups: Some(vec![group]), ..StatusView::default() };
        let mut public = table(&ReportedNode::default(), &cluster, NodeMetrics::default());
        public.redact();
        let text = encode(public);
        assert!(text.contains("tenure_alerts{") && !text.contains("payroll"), "{text}");
    }

    #[test]
    fn unsafe_option_labels_have_low_cardinality() {
        let names = [
            ("orders: gate.mode=log-only", "gate.mode=log-only"),
            ("insecure=true: cluster traffic is not encrypted", "insecure=true"),
            ("fork: gates stay open briefly in a child", "fork"),
            ("service_unfenced_gates=true", "service_unfenced_gates=true"),
        ];
        for (option, name) in names {
            assert_eq!(option_name(option), name);
        }
    }
}
