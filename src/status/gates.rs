//! Builds the gate list of a status from two sources.
//!
//! The first source is the processes' own reports, which show whether their gates are open. Only
//! the members and the process that serves the status request provide such reports. The second
//! source is the ledger. It records the holder of each lease, even if that holder is a client, but
//! not whether the holder has opened its gate. Whatever neither source shows is listed as unknown.

use std::time::Duration;

use super::alerts::AlertLevel;
use super::view::{GateRow, ObservedPhase, PhaseReason};
use crate::gate::GatePhase;
use crate::node::gate::group_of_gate;
use crate::node::reports::parsed_report::ReportedGate;
use crate::node::{LeaseState, LedgerLease};

/// Converts a gate that `node` has reported.
pub(super) fn reported_row(node: &str, gate: &ReportedGate) -> GateRow {
    let phase = match gate.phase {
        Some(GatePhase::Open) => ObservedPhase::Open,
        Some(GatePhase::Draining) => ObservedPhase::Draining,
        Some(GatePhase::Closed) => ObservedPhase::Closed,
        None => ObservedPhase::Unknown,
    };
    let is_late = gate.recent_min_remaining.is_some_and(|lowest| lowest < gate.ttl / 3);
    GateRow {
        name: gate.name.clone(),
        node: Some(node.to_owned()),
        phase,
        lease: LeaseState::Unknown,
        reason: gate.reason.map(PhaseReason::Denied),
        epoch: (gate.epoch != 0).then_some(gate.epoch),
        remaining: gate.remaining,
        ttl: (!gate.ttl.is_zero()).then_some(gate.ttl),
        in_flight: Some(gate.in_flight),
        rejected_1h: Some(gate.rejected_1h),
        rejected_recent: gate.rejected_recent,
        passed_recent: gate.passed_recent,
        min_remaining: gate.recent_min_remaining,
        mode: gate.mode,
        renewal_late: phase == ObservedPhase::Open && is_late,
        ..GateRow::default()
    }
}

/// Returns the row for a gate that was open when its member last responded, `age` ago.
pub(super) fn last_seen_row(gate: &GateRow, age: Duration) -> GateRow {
    GateRow {
        name: gate.name.clone(),
        node: gate.node.clone(),
        phase: ObservedPhase::Unknown,
        lease: LeaseState::Unknown,
        reason: Some(PhaseReason::Unreachable),
        epoch: gate.epoch,
        remaining: gate.remaining.saturating_sub(age),
        ttl: gate.ttl,
        mode: gate.mode,
        ..GateRow::default()
    }
}

/// Removes the gates of replica groups from `gates`, and returns them under their groups' names.
pub(super) fn take_group_gates(gates: &mut Vec<GateRow>) -> Vec<GateRow> {
    let taken = gates.extract_if(.., |gate| group_of_gate(&gate.name).is_some());
    taken
        .filter_map(|gate| Some(GateRow { name: group_of_gate(&gate.name)?.to_owned(), ..gate }))
        .collect()
}

/// Combines the gates that processes have reported with the leases that the ledger records. Without
/// a quorum, the leases may be out of date, so they only identify the last known holders.
pub(super) fn merge(
    mut gates: Vec<GateRow>,
    leases: &[LedgerLease],
    has_quorum: bool,
) -> Vec<GateRow> {
    for lease in leases {
        if let Some(holder) = &lease.holder {
            add_held_lease(&mut gates, lease, holder, has_quorum);
        }
    }
    // The ledger supersedes what an unreachable member reported earlier.
    gates.retain(|gate| {
        gate.phase != ObservedPhase::Unknown
            || gate.lease_key.is_some()
            || !leases.iter().any(|lease| lease.gate == gate.name)
    });
    remove_standbys(&mut gates);
    for lease in leases.iter().filter(|lease| has_quorum && lease.holder.is_none()) {
        add_free_lease(&mut gates, lease);
    }
    for gate in &mut gates {
        gate.level = level(gate);
    }
    gates.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
    gates
}

fn add_held_lease(gates: &mut Vec<GateRow>, lease: &LedgerLease, holder: &str, has_quorum: bool) {
    // Match the gate to the lease by gate name, node name and epoch. It is enough that two of the
    // three values match, because either name can differ. A session need not be named after its
    // node, and the ledger does not know the gate's name if a granter issued the lease.
    let is_same = |gate: &GateRow| {
        let matches =
            [gate.name == lease.gate, gate.node == lease.holder, gate.epoch == lease.epoch];
        gate.lease_key.is_none() && matches.into_iter().filter(|is_equal| *is_equal).count() >= 2
    };
    let mut gate = match gates.iter().position(is_same) {
        Some(at) => gates.swap_remove(at),
        None => GateRow {
            name: lease.gate.clone(),
            node: Some(holder.to_owned()),
            phase: ObservedPhase::Unknown,
            reason: Some(if has_quorum { PhaseReason::NotReported } else { PhaseReason::NoQuorum }),
            ..GateRow::default()
        },
    };
    if gate.phase == ObservedPhase::Unknown {
        gate.epoch = lease.epoch;
        gate.remaining = lease.remaining;
    }
    set_lease(&mut gate, lease, if has_quorum { LeaseState::Held } else { LeaseState::Unknown });
    gates.push(gate);
}

fn add_free_lease(gates: &mut Vec<GateRow>, lease: &LedgerLease) {
    let is_candidate = |gate: &GateRow| gate.name == lease.gate && gate.lease_key.is_none();
    if !gates.iter().any(is_candidate) {
        gates.push(GateRow {
            name: lease.gate.clone(),
            phase: ObservedPhase::Closed,
            reason: Some(PhaseReason::NoHolder),
            ..GateRow::default()
        });
    }
    // Skip an open gate: it must have acquired the lease after the ledger was read.
    for gate in gates.iter_mut().filter(|gate| is_candidate(gate) && !gate.is_open()) {
        set_lease(gate, lease, LeaseState::Free);
    }
}

fn set_lease(gate: &mut GateRow, lease: &LedgerLease, state: LeaseState) {
    gate.lease = state;
    gate.lease_key = Some(lease.lease_key.clone());
    gate.candidates.clone_from(&lease.candidates);
}

/// Removes standby gates: those that are closed because another server has the lease.
fn remove_standbys(gates: &mut Vec<GateRow>) {
    let active = gates.iter().filter(|gate| gate.is_active());
    let active: Vec<String> = active.map(|gate| gate.name.clone()).collect();
    gates.retain(|gate| {
        gate.phase != ObservedPhase::Closed
            || gate.lease_key.is_some()
            || !active.contains(&gate.name)
    });
}

fn level(gate: &GateRow) -> AlertLevel {
    match gate.phase {
        ObservedPhase::Open if gate.renewal_late => AlertLevel::Warning,
        ObservedPhase::Open => AlertLevel::Ok,
        ObservedPhase::Closed => AlertLevel::Critical,
        _ => AlertLevel::Info,
    }
}
