//! Alert rules, shared by the status page, `tenure status`, the `tenure_alerts` metric and the
//! Prometheus rules based on it. `docs/operations.md` has a section for each rule.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::view::{GateRow, MemberRow, ScheduleRow, StatusView};
use super::words::{answers, argument, count, list, span};
use crate::node::catalog::CatalogHostRow;

/// Alert when a certificate expires in fewer than this many seconds.
const CERTIFICATE_S: i64 = 14 * 86_400;
/// Alert when p99 fsync latency exceeds this many microseconds.
const SYNC_US: u64 = 50_000;

/// Alert severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AttentionLevel {
    /// No problem.
    #[default]
    Ok,
    /// Informational: no action is required.
    Off,
    /// Warning: action is required within hours or days.
    Warn,
    /// Critical: immediate action is required.
    Bad,
}

impl AttentionLevel {
    /// Returns the level's name as it appears in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            AttentionLevel::Ok => "ok",
            AttentionLevel::Off => "off",
            AttentionLevel::Warn => "warn",
            AttentionLevel::Bad => "bad",
        }
    }
}

/// An active alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AttentionItem {
    /// ID of the rule that raised the alert.
    pub id: &'static str,
    /// Severity, which is fixed per rule.
    pub level: AttentionLevel,
    /// One-line summary, without a trailing period.
    pub title: String,
    /// Explanation and remedy.
    pub text: String,
    /// When the alert was first seen, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    /// Suggested command or setting change.
    pub fix: String,
    /// The affected object. Distinguishes alerts from the same rule.
    #[serde(skip)]
    pub subject: String,
}

/// An alert without its rule's ID and severity.
struct Finding {
    subject: String,
    title: String,
    text: String,
    fix: String,
}

/// A rule that derives alerts from a status.
pub struct AttentionRule {
    /// Stable ID.
    pub id: &'static str,
    /// Severity of the rule's alerts.
    pub level: AttentionLevel,
    find: fn(&StatusView) -> Vec<Finding>,
}

const fn rule(
    id: &'static str,
    level: AttentionLevel,
    find: fn(&StatusView) -> Vec<Finding>,
) -> AttentionRule {
    AttentionRule { id, level, find }
}

/// All alert rules, most severe first.
pub const RULES: [AttentionRule; 22] = [
    rule("no_majority", AttentionLevel::Bad, no_majority),
    rule("node_poisoned", AttentionLevel::Bad, node_poisoned),
    rule("member_silent", AttentionLevel::Bad, member_silent),
    rule("writes_refused", AttentionLevel::Bad, writes_refused),
    rule("writes_unguarded", AttentionLevel::Bad, writes_unguarded),
    rule("entries_skipped", AttentionLevel::Bad, entries_skipped),
    rule("disk_full", AttentionLevel::Bad, disk_full),
    rule("none_may_fail", AttentionLevel::Warn, none_may_fail),
    rule("gate_late", AttentionLevel::Warn, gate_late),
    rule("clock_distrusted", AttentionLevel::Warn, clock_distrusted),
    rule("disk_slow", AttentionLevel::Warn, disk_slow),
    rule("certificate_expires", AttentionLevel::Warn, certificate_expires),
    rule("certificate_reload", AttentionLevel::Warn, certificate_reload),
    rule("schedule_failed", AttentionLevel::Warn, schedule_failed),
    rule("schedule_stuck", AttentionLevel::Warn, schedule_stuck),
    rule("schedule_missed", AttentionLevel::Warn, schedule_missed),
    rule("move_stuck", AttentionLevel::Warn, move_stuck),
    rule("host_stalled", AttentionLevel::Warn, host_stalled),
    rule("check_hangs", AttentionLevel::Warn, check_hangs),
    rule("probes_unanswered", AttentionLevel::Off, probes_unanswered),
    rule("versions_differ", AttentionLevel::Off, versions_differ),
    rule("weaker_mode", AttentionLevel::Off, weaker_mode),
];

/// Evaluates all rules and returns the active alerts, in the order of [`RULES`].
pub fn items(status: &StatusView) -> Vec<AttentionItem> {
    let of = |rule: &AttentionRule| {
        let (id, level) = (rule.id, rule.level);
        (rule.find)(status).into_iter().map(move |found| AttentionItem {
            id,
            level,
            title: found.title,
            text: found.text,
            since: None,
            fix: found.fix,
            subject: found.subject,
        })
    };
    RULES.iter().flat_map(of).collect()
}

/// Returns the number of reachable voters, the quorum size and the total number of voters.
pub(super) fn votes(status: &StatusView) -> (usize, usize, usize) {
    let voters = status.members.iter().filter(|member| member.role != "learner");
    let all = voters.clone().count();
    (voters.filter(|member| member.answers()).count(), all / 2 + 1, all)
}

/// Returns the command that diagnoses the connection to a member.
fn doctor(member: Option<&MemberRow>) -> String {
    match member.filter(|member| member.address.contains(':')) {
        Some(member) => format!("tenure doctor --connect {}", argument(&member.address)),
        None => "tenure doctor".to_owned(),
    }
}

fn doctor_of(status: &StatusView, node: &str) -> String {
    doctor(status.members.iter().find(|member| member.name == node))
}

fn no_majority(status: &StatusView) -> Vec<Finding> {
    if status.leader.is_some() || !matches!(status.form.as_str(), "raft" | "client") {
        return Vec::new();
    }
    let (up, needed, all) = votes(status);
    let addresses = status.members.iter().map(|member| member.address.as_str());
    let addresses: Vec<&str> = addresses.filter(|address| address.contains(':')).collect();
    let (title, text) = if status.whole_cluster && up < needed {
        let text = format!(
            "{needed} are needed. Start the others with the data directories that they had. Do not \
             wipe a directory: a member without its memory is refused."
        );
        (format!("{}: there is no majority", answers(up, all)), text)
    } else {
        let text = "Locks and offices cannot be taken or renewed meanwhile. An election takes a \
                    second or two; if this lasts, look at the members.";
        ("No member leads".to_owned(), text.to_owned())
    };
    let fix = if addresses.is_empty() {
        "tenure status".to_owned()
    } else {
        format!("tenure status --connect {}", argument(&addresses.join(",")))
    };
    vec![Finding { subject: String::new(), title, text, fix }]
}

fn node_poisoned(status: &StatusView) -> Vec<Finding> {
    let poisoned = status.members.iter().filter(|member| !member.poisoned.is_empty());
    let finding = |member: &MemberRow| Finding {
        subject: member.name.clone(),
        title: format!("{} refuses every call", member.name),
        text: format!("Cause: {}. Remove it and restart the process.", member.poisoned),
        fix: "tenure doctor --data-dir DIR".to_owned(),
    };
    poisoned.map(finding).collect()
}

fn member_silent(status: &StatusView) -> Vec<Finding> {
    let silent: Vec<&MemberRow> = status.members.iter().filter(|m| m.is_silent()).collect();
    if silent.is_empty() {
        return Vec::new();
    }
    let names = list(silent.iter().map(|member| member.name.as_str()));
    let verb = if silent.len() == 1 { "does" } else { "do" };
    vec![Finding {
        title: format!("{names} {verb} not answer"),
        text: "Gates there close by themselves when their leases end. Start the process with the \
               data directory that it had, or look at the network."
            .to_owned(),
        fix: doctor(silent.first().copied()),
        subject: names,
    }]
}

fn writes_refused(status: &StatusView) -> Vec<Finding> {
    // Standbys also reject writes. While another server has the gate open, that is a client error
    // and not an outage.
    let is_served =
        |name: &str| status.gates.iter().any(|gate| gate.name == name && gate.phase != "closed");
    let refusing = status.gates.iter().filter(|g| g.refused_lately > 0 && !is_served(&g.name));
    let finding = |gate: &GateRow| Finding {
        subject: format!("{} {}", gate.name, gate.node),
        title: format!("{} refuses writes", gate.name),
        text: format!(
            "The gate is closed on {} ({}), which has refused {} in the last minutes. No server is \
             known to have it open.",
            gate.node,
            gate.reason.as_deref().unwrap_or("no reason is known"),
            count(gate.refused_lately, "write"),
        ),
        fix: "tenure locks --waiters".to_owned(),
    };
    refusing.map(finding).collect()
}

fn writes_unguarded(status: &StatusView) -> Vec<Finding> {
    let passing = status.gates.iter().filter(|gate| gate.passed_lately > 0);
    let finding = |gate: &GateRow| Finding {
        subject: format!("{} {}", gate.name, gate.node),
        title: format!("{} lets writes pass without a lease", gate.name),
        text: format!(
            "Its mode on {} is {}: in the last minutes {} passed that nobody may have been allowed \
             to make.",
            gate.node,
            gate.mode,
            count(gate.passed_lately, "write"),
        ),
        fix: "gate.mode = block-write".to_owned(),
    };
    passing.map(finding).collect()
}

fn entries_skipped(status: &StatusView) -> Vec<Finding> {
    let skipping = status.members.iter().filter(|member| member.skipped_entries > 0);
    let finding = |member: &MemberRow| Finding {
        subject: member.name.clone(),
        title: format!("{} has left out a part of its log", member.name),
        text: format!(
            "Records that could not be read: {}. All members leave out the same, so that they still \
             agree. Keep the data directory and report this.",
            member.skipped_entries,
        ),
        fix: "tenure version".to_owned(),
    };
    skipping.map(finding).collect()
}

fn disk_full(status: &StatusView) -> Vec<Finding> {
    let full = status.members.iter().filter(|member| member.disk_full);
    let finding = |member: &MemberRow| Finding {
        subject: member.name.clone(),
        title: format!("The disk of {} is full", member.name),
        text:
            "It takes no new sessions and locks, and keeps up those that there are. Free space in \
               its data directory."
                .to_owned(),
        fix: "df -h DIR".to_owned(),
    };
    full.map(finding).collect()
}

fn none_may_fail(status: &StatusView) -> Vec<Finding> {
    let (up, needed, all) = votes(status);
    if !status.whole_cluster || status.leader.is_none() || all < 2 || up > needed {
        return Vec::new();
    }
    vec![Finding {
        subject: String::new(),
        title: "No further member may fail".to_owned(),
        text: format!(
            "{up} of {all} voters answer, and {needed} are needed. Another loss stops everything."
        ),
        fix: if up == all { "tenure members --join-token NAME" } else { "tenure members" }
            .to_owned(),
    }]
}

fn gate_late(status: &StatusView) -> Vec<Finding> {
    let late = status.gates.iter().filter(|gate| gate.low && gate.is_open());
    let finding = |gate: &GateRow| Finding {
        subject: format!("{} {}", gate.name, gate.node),
        title: format!("{} renews late", gate.name),
        text: format!(
            "Renewals reach {} with {} left of {}. A slow disk, a busy machine or the network holds \
             them up.",
            gate.node,
            span(gate.least_ms.unwrap_or(gate.remaining_ms)),
            span(gate.ttl_ms),
        ),
        fix: doctor_of(status, &gate.node),
    };
    late.map(finding).collect()
}

fn clock_distrusted(status: &StatusView) -> Vec<Finding> {
    let doubted = status
        .gates
        .iter()
        .filter(|gate| matches!(gate.reason.as_deref(), Some("clock" | "suspended" | "restored")));
    let finding = |gate: &GateRow| Finding {
        subject: format!("{} {}", gate.name, gate.node),
        title: format!("The time of {} is not trusted", gate.node),
        text: format!(
            "The gate {} stays closed until its lease is confirmed: the machine was suspended or \
             restored, or its clocks disagree ({}).",
            gate.name,
            gate.reason.as_deref().unwrap_or_default(),
        ),
        fix: "timedatectl timesync-status".to_owned(),
    };
    doubted.map(finding).collect()
}

fn disk_slow(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let p99_us = member.fsync_p99_us.filter(|us| *us > SYNC_US)?;
        Some(Finding {
            subject: member.name.clone(),
            title: format!("The disk of {} is slow", member.name),
            text: format!(
                "A sync takes up to {} (p99 of the last minutes). Every lock and every renewal \
                 waits for it.",
                span(p99_us / 1_000),
            ),
            fix: "tenure doctor --data-dir DIR".to_owned(),
        })
    };
    status.members.iter().filter_map(finding).collect()
}

fn certificate_expires(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let left_s = member.certificate_expires_s.filter(|left| *left < CERTIFICATE_S)?;
        let when = match u64::try_from(left_s) {
            Ok(left_s) => format!("expires in {}", span(left_s * 1_000)),
            Err(_) => "has expired".to_owned(),
        };
        Some(Finding {
            subject: member.name.clone(),
            title: format!("The certificate of {} {when}", member.name),
            text: "Replace the files. They are taken over within 10 seconds, without a restart."
                .to_owned(),
            fix: "openssl x509 -enddate -noout -in FILE".to_owned(),
        })
    };
    status.members.iter().filter_map(finding).collect()
}

fn certificate_reload(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let error = member.reload_error.as_ref()?;
        Some(Finding {
            subject: member.name.clone(),
            title: format!("{} does not take over its new certificate", member.name),
            text: format!("The old one stays in use: {error}"),
            fix: "openssl verify -CAfile CA FILE".to_owned(),
        })
    };
    status.members.iter().filter_map(finding).collect()
}

fn probes_unanswered(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let error = member.ops_listen_error.as_ref()?;
        Some(Finding {
            subject: member.name.clone(),
            title: format!("{} answers no probes", member.name),
            text: format!(
                "Another process may answer in its place. It tries again every second. {error}"
            ),
            fix: "ops_listen = 127.0.0.1:7081".to_owned(),
        })
    };
    status.members.iter().filter_map(finding).collect()
}

/// Returns an alert for each schedule whose last run finished in one of `states`. Skips paused
/// schedules, on the assumption that the operator already knows about the problem.
fn ended(status: &StatusView, states: &[&str], words: impl Fn(&str) -> String) -> Vec<Finding> {
    let active = status.schedules.iter().filter(|schedule| schedule.paused.is_none());
    let concerned = active.filter(|schedule| states.contains(&schedule.ended.as_str()));
    let finding = |schedule: &ScheduleRow| Finding {
        subject: schedule.id.clone(),
        title: words(&schedule.id),
        text: schedule.trouble.clone().unwrap_or_else(|| "No reason was given.".to_owned()),
        fix: format!("tenure schedules history {}", argument(&schedule.id)),
    };
    concerned.map(finding).collect()
}

fn schedule_failed(status: &StatusView) -> Vec<Finding> {
    ended(status, &["failed", "timed_out", "lost"], |id| format!("The last run of {id} failed"))
}

fn schedule_stuck(status: &StatusView) -> Vec<Finding> {
    ended(status, &["stuck"], |id| format!("A run of {id} did not stop when it was told to"))
}

fn schedule_missed(status: &StatusView) -> Vec<Finding> {
    let mut found = ended(status, &["missed"], |id| format!("{id} missed a tick"));
    let unable = status.schedules.iter().filter(|s| !s.unable.is_empty() && s.ended != "missed");
    found.extend(unable.map(|schedule| Finding {
        subject: schedule.id.clone(),
        title: format!("{} has no worker", schedule.id),
        text: format!("Its ticks wait: {}.", schedule.unable),
        fix: format!("tenure schedules show {}", argument(&schedule.id)),
    }));
    found
}

fn move_stuck(status: &StatusView) -> Vec<Finding> {
    let stuck = status.migrations.iter().filter(|migration| migration.stuck);
    let finding = |migration: &super::view::MigrationRow| Finding {
        subject: migration.id.to_string(),
        title: format!("Move {} does not go on", migration.id),
        text: format!(
            "Nothing has progressed for a minute, from {} to {}. {}",
            migration.from, migration.to, migration.text
        ),
        fix: "tenure shards why".to_owned(),
    };
    stuck.map(finding).collect()
}

fn host_stalled(status: &StatusView) -> Vec<Finding> {
    let stalled = status.hosts.iter().filter(|host| !host.stalled.is_empty());
    let finding = |host: &CatalogHostRow| Finding {
        subject: host.node.clone(),
        title: format!("{} cannot apply a change of the catalog", host.node),
        text: format!(
            "Later changes of the same objects wait for it. It tries again and again: {}",
            host.stalled
        ),
        fix: "tenure exec 'SHOW HOSTS'".to_owned(),
    };
    stalled.map(finding).collect()
}

fn check_hangs(status: &StatusView) -> Vec<Finding> {
    let hanging = status.members.iter().filter(|member| !member.hanging_checks.is_empty());
    let finding = |member: &MemberRow| Finding {
        subject: member.name.clone(),
        title: format!("The host on {} does not finish a check of the catalog", member.name),
        text: format!(
            "The change is refused meanwhile, and each such check keeps a thread until the process \
             ends. Changes of: {}.",
            list(member.hanging_checks.iter().map(String::as_str)),
        ),
        fix: "gdb -batch -ex 'thread apply all bt' -p PID".to_owned(),
    };
    hanging.map(finding).collect()
}

fn versions_differ(status: &StatusView) -> Vec<Finding> {
    let mut by_version = BTreeMap::<(Option<u16>, &str), Vec<&str>>::new();
    for member in &status.members {
        if let Some(version) = &member.version {
            by_version.entry((member.level, version)).or_default().push(&member.name);
        }
    }
    if by_version.len() < 2 {
        return Vec::new();
    }
    let versions: Vec<String> = by_version
        .iter()
        .map(|((_, version), names)| format!("{version} on {}", list(names.iter().copied())))
        .collect();
    let levels: BTreeSet<Option<u16>> = by_version.keys().map(|(level, _)| *level).collect();
    let next = if levels.len() < 2 {
        "Finish the upgrade, or go back: both read the same data."
    } else {
        "Finish the upgrade: until then, operations that only the newer one has are refused. You can \
         go back until one of them is used."
    };
    vec![Finding {
        subject: String::new(),
        title: "The members have different versions".to_owned(),
        text: format!("{}. {next}", versions.join("; ")),
        fix: "tenure exec 'SHOW MEMBERS'".to_owned(),
    }]
}

fn weaker_mode(status: &StatusView) -> Vec<Finding> {
    let of = |member: &MemberRow| {
        let name = member.name.clone();
        let finding = move |mode: &String| Finding {
            subject: format!("{name} {mode}"),
            title: format!("{name} runs in a weaker mode"),
            text: format!("{mode}."),
            fix: stronger(mode),
        };
        member.weaker_modes.iter().map(finding).collect::<Vec<_>>()
    };
    status.members.iter().flat_map(of).collect()
}

/// Returns the setting change that disables an unsafe option.
fn stronger(mode: &str) -> String {
    let setting = mode.split([' ', ':']).find_map(|word| word.split_once('='));
    match setting {
        Some(("gate.mode", _)) => "gate.mode = block-write".to_owned(),
        Some(("gate.clock", _)) => "gate.clock = boottime".to_owned(),
        Some((name, "true")) => format!("{name} = false"),
        _ => "tenure doctor".to_owned(),
    }
}

#[cfg(test)]
#[path = "attention_test.rs"]
#[allow(clippy::unwrap_used)]
mod tests;
