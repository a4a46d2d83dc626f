//! The health summary of a status. The summary reports that writes are served or rejected only if
//! the state of a gate, a lease or a replica group proves it.

use super::alerts::{AlertLevel, voter_counts};
use super::format::{count, responding_members};
use super::member_alerts::waiting_to_join;
use super::view::{HealthRow, ObservedPhase, StatusView};
use crate::node::{EngineKind, LeaseState};

/// The alerts that prove that writes are being rejected.
const OUTAGES: [&str; 4] =
    ["writes_rejected", "gate_no_holder", "group_no_primary", "group_below_min_in_sync"];

/// The alerts about an incident that is over.
const LOSSES: [&str; 2] = ["group_bounded_loss", "group_unbounded_loss"];

/// Summarizes a status whose alerts have been evaluated.
pub(super) fn health(status: &StatusView) -> HealthRow {
    if status.is_cluster() && status.leader.is_none() {
        return without_leader(status);
    }
    let (level, headline) = headline(status);
    let error = status.ledger_error.as_ref().filter(|_| status.is_cluster());
    let unreadable = error.map(|error| format!("Cannot read the ledger: {}.", error.message()));
    let sentences =
        unreadable.into_iter().chain(describe_groups(status)).chain(describe_gates(status));
    let text = Vec::from_iter(sentences.chain([describe_members(status)])).join(" ");
    HealthRow { level, headline, text }
}

fn without_leader(status: &StatusView) -> HealthRow {
    let voters = voter_counts(status);
    let (headline, text) = if let Some(text) = waiting_to_join(status) {
        ("No leader.", text)
    } else if status.whole_cluster && voters.responding == 0 {
        let text = "The state of the cluster is unknown. Check this process's connection to it.";
        ("No member is reachable.", text.to_owned())
    } else if status.whole_cluster && voters.responding < voters.quorum {
        let members = responding_members(voters.responding, voters.total);
        (
            "No quorum. Gates without failsafe will close.",
            format!("{members}; a quorum requires {}. Acknowledged data is safe.", voters.quorum),
        )
    } else {
        ("No leader.", "No leader is known. Acknowledged data is safe.".to_owned())
    };
    HealthRow { level: AlertLevel::Critical, headline: headline.to_owned(), text }
}

fn headline(status: &StatusView) -> (AlertLevel, String) {
    let warnings = status.alerts.iter().filter(|alert| alert.level >= AlertLevel::Warning);
    let is_past = warnings.clone().all(|alert| LOSSES.contains(&alert.id));
    let urgent =
        warnings.filter(|alert| alert.caused_by.is_none()).map(|alert| alert.count).sum::<usize>();
    let alerts = count(urgent as u64, "alert");
    let is_any_open = status.gates.iter().chain(&status.group_gates).any(|gate| gate.is_open());
    let has_leases =
        status.gates.iter().any(|gate| gate.is_active()) || status.known_groups().next().is_some();
    let (level, headline) = match urgent {
        _ if status.alerts.iter().any(|alert| OUTAGES.contains(&alert.id)) => {
            return (AlertLevel::Critical, format!("Rejecting writes. {alerts}."));
        }
        // Such a primary's gate is open, which does not mean that it serves writes.
        _ if status.alerts.iter().any(|alert| alert.id == "group_primary_failing") => {
            return (AlertLevel::Critical, format!("A primary cannot serve. {alerts}."));
        }
        1.. if is_past => (AlertLevel::Warning, "Recovered, but writes may have been lost."),
        1.. if is_any_open => return (AlertLevel::Warning, format!("Serving writes. {alerts}.")),
        1.. => return (AlertLevel::Warning, format!("Degraded. {alerts}.")),
        0 if status.is_cluster() && !status.whole_cluster => {
            (AlertLevel::Ok, "No alerts in this process.")
        }
        0 if status.is_cluster() && !status.ledger_known => (AlertLevel::Info, "Health unknown."),
        0 if status.counts.locks == Some(0) && !has_leases => {
            (AlertLevel::Ok, "No locks or leases are held.")
        }
        0 if !status.gates.iter().all(|gate| gate.is_open()) => (AlertLevel::Ok, "No alerts."),
        0 => (AlertLevel::Ok, "Healthy."),
    };
    (level, headline.to_owned())
}

/// Returns a sentence that counts the groups that have a primary, if there are any groups.
fn describe_groups(status: &StatusView) -> Option<String> {
    let total = status.counts.groups.unwrap_or(status.known_groups().count() as u64);
    // The status still lists every unhealthy group.
    let without = status.known_groups().filter(|group| group.primary.is_none()).count();
    let with = total.saturating_sub(without as u64);
    (total != 0).then(|| format!("Groups: {with} of {total} with a primary."))
}

/// Returns a sentence that counts the gates in each state, if there are any gates.
fn describe_gates(status: &StatusView) -> Option<String> {
    let mut counts = Vec::new();
    for (phase, is_held, label) in [
        (ObservedPhase::Open, None, "open"),
        (ObservedPhase::Draining, None, "draining"),
        (ObservedPhase::Closed, None, "closed"),
        (ObservedPhase::Unknown, Some(true), "with a lease holder that does not report its state"),
        (ObservedPhase::Unknown, Some(false), "unknown"),
    ] {
        let gates = status.gates.iter().filter(|gate| gate.phase == phase);
        let gates = gates
            .filter(|gate| is_held.is_none_or(|held| held == (gate.lease == LeaseState::Held)));
        counts.extend(Some(gates.count()).filter(|n| *n != 0).map(|n| format!("{n} {label}")));
    }
    (!counts.is_empty()).then(|| format!("Gates: {}.", counts.join(", ")))
}

fn describe_members(status: &StatusView) -> String {
    let voters = voter_counts(status);
    let leader = status.leader.as_deref().unwrap_or_default();
    match status.engine {
        EngineKind::Memory => {
            "Standalone, in memory. State is lost when the process exits.".to_owned()
        }
        EngineKind::Standalone => "Standalone, on disk.".to_owned(),
        EngineKind::LockService => "Locks are stored in an external lock service.".to_owned(),
        _ if status.members.len() == 1 => format!("{leader} is the only member."),
        _ if !status.whole_cluster || voters.unknown != 0 => format!("{leader} is the leader."),
        _ => {
            let tolerance = match voters.healthy.saturating_sub(voters.quorum) {
                0 => "the next failure loses the quorum".to_owned(),
                n => format!("the cluster can tolerate {}", count(n as u64, "more failure")),
            };
            let healthy = voters.healthy;
            let total = voters.total;
            format!("{leader} is the leader. {healthy} of {total} members healthy; {tolerance}.")
        }
    }
}
