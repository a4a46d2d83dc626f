//! The alert rules for gates and their leases.

use std::collections::BTreeMap;

use super::alerts::{Finding, command, machine_finding};
use super::format::{count, escaped, format_duration, name_list};
use super::view::{GateRow, PhaseReason, StatusView};
use crate::gate::{DenialReason, GateMode};
use crate::node::LeaseState;

fn server(gate: &GateRow) -> &str {
    gate.node.as_deref().unwrap_or("unknown")
}

fn is_rejecting_writes(status: &StatusView, gate: &GateRow) -> bool {
    // A standby's gate is closed, so it also rejects writes. If another server has the lease, those
    // writes were merely sent to the wrong server, which is not an outage.
    let is_active = |other: &GateRow| other.name == gate.name && other.is_active();
    gate.rejected_recent > 0 && !status.gates.iter().any(is_active)
}

pub(super) fn writes_rejected(status: &StatusView) -> Vec<Finding> {
    let finding = |gate: &GateRow| Finding {
        node: gate.node.clone(),
        subject: Some(gate.name.clone()),
        title: format!("{} is rejecting writes", escaped(&gate.name)),
        text: format!(
            "The gate is closed on {} ({}) and has recently rejected {}. It is not known to be \
             open on any server.",
            escaped(server(gate)),
            gate.reason.map_or_else(|| "reason unknown".to_owned(), |reason| reason.to_string()),
            count(gate.rejected_recent, "write"),
        ),
        fix: command(status, "gate list"),
    };
    status.gates.iter().filter(|gate| is_rejecting_writes(status, gate)).map(finding).collect()
}

pub(super) fn no_holder(status: &StatusView) -> Vec<Finding> {
    let mut by_lease = BTreeMap::new();
    for gate in status.gates.iter().filter(|gate| gate.lease == LeaseState::Free) {
        by_lease.insert(gate.lease_key.as_deref().unwrap_or_default(), gate);
    }
    let finding = |(lease_key, gate): (&str, &GateRow)| {
        let remedy = match name_list(gate.candidates.iter().map(String::as_str)) {
            candidates if candidates.is_empty() => {
                "No server is campaigning for the lease; start or resume a server.".to_owned()
            }
            candidates => format!("Candidates: {candidates}."),
        };
        Finding {
            node: None,
            subject: Some(gate.name.clone()),
            title: format!("Gate {} has no lease holder", escaped(&gate.name)),
            text: format!("Writes are rejected until a server acquires {lease_key}. {remedy}"),
            fix: command(status, "events"),
        }
    };
    by_lease.into_iter().map(finding).collect()
}

pub(super) fn writes_unguarded(status: &StatusView) -> Vec<Finding> {
    let passing = status.gates.iter().filter(|gate| gate.passed_recent > 0);
    let finding = |gate: &GateRow| Finding {
        node: gate.node.clone(),
        subject: Some(gate.name.clone()),
        title: format!("{} is admitting writes without a lease", escaped(&gate.name)),
        text: format!(
            "The gate on {} is in {} mode and has recently admitted {} without a valid lease.",
            escaped(server(gate)),
            gate.mode.map_or("an unknown", GateMode::name),
            count(gate.passed_recent, "write"),
        ),
        fix: Some("gate.mode = block-write".to_owned()),
    };
    passing.map(finding).collect()
}

pub(super) fn renewal_late(status: &StatusView) -> Vec<Finding> {
    let gates = status.gates.iter().chain(&status.group_gates);
    let late = gates.filter(|gate| gate.renewal_late && gate.is_open());
    let finding = |gate: &GateRow| Finding {
        node: gate.node.clone(),
        subject: Some(gate.name.clone()),
        title: format!("Lease renewals for {} are late", escaped(&gate.name)),
        text: format!(
            "Renewals reach {} with only {} of the {} TTL remaining. Check for a slow disk, CPU \
             overload or network delay.",
            escaped(server(gate)),
            format_duration(gate.min_remaining.unwrap_or(gate.remaining)),
            format_duration(gate.ttl.unwrap_or_default()),
        ),
        fix: command(status, "doctor"),
    };
    late.map(finding).collect()
}

pub(super) fn clock_unreliable(status: &StatusView) -> Vec<Finding> {
    let finding = |gate: &GateRow| {
        let reason = gate.reason?;
        let title = format!("The clock of {} is unreliable", escaped(server(gate)));
        let text = format!(
            "Gate {} stays closed until its lease is confirmed: the machine was suspended or \
             restored, or two of its own clocks disagree ({reason}).",
            escaped(&gate.name),
        );
        let finding = machine_finding(server(gate), title, &text, "tenure doctor".to_owned());
        matches!(
            reason,
            PhaseReason::Denied(
                DenialReason::Clock | DenialReason::Suspended | DenialReason::Restored
            )
        )
        .then(|| Finding { subject: Some(gate.name.clone()), ..finding })
    };
    status.gates.iter().chain(&status.group_gates).filter_map(finding).collect()
}
