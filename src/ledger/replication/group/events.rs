//! What the history records about a group.
//!
//! Most events come from comparing a group's row with its previous version. No code path can thus
//! change the primary role or the replicas without leaving a record.

use std::time::Duration;

use serde::Serialize;

use super::failure::BACKOFF;
use super::waits::WaitTimes;
use crate::base::tagged::{self, Decode, Encode};
use crate::base::text::format_duration;
use crate::base::time::{micros, millis};
use crate::base::{CollectTree, FeatureLevel, LedgerTime, SessionId, Token};
use crate::ledger::history::{HistoryEvent, HistoryKind};
use crate::ledger::replication::change::TableChange;
use crate::ledger::replication::op::ChangeResult;
use crate::ledger::replication::{
    AbortReason, ElectionBlocker, FailureKind, GroupPhase, GroupReplica, GroupRow, HostStage,
    Migration, MigrationOutcome, NodeState, PrimaryElect, Promotion, PromotionCause,
    ReplicaPosition, ReplicationState, ReplicationTable, format_ranges, group_lock_key,
};

/// Number of failovers whose times a group remembers.
const RECENT_FAILOVERS: usize = 3;
/// The level from which events tell when a primary was last alive, and when it lacked replicas.
const DETAILED_EVENTS: FeatureLevel = FeatureLevel(4);

/// A period in which a primary had no lease, and kept its epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LeaseLapse {
    /// Counts the lapses of one epoch, so that the ledger can ignore a retry.
    #[n(0)]
    pub number: u32,
    /// How long the primary had no lease.
    #[n(1)]
    pub duration: Duration,
    /// For how much of that time it could not serve on promises.
    #[n(2)]
    pub downtime: Duration,
}

/// How often some events have occurred since a group was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct GroupCounts {
    /// Elections after the first, and handovers by a primary that could not serve.
    #[n(0)]
    pub failovers: u64,
    /// Those failovers that may have lost acknowledged writes.
    #[n(1)]
    pub lossy_failovers: u64,
    /// Planned changes of primary.
    #[n(2)]
    pub switchovers: u64,
    /// Periods without a lease in which the primary served on promises.
    #[n(3)]
    pub failsafe_uses: u64,
}

/// A summary of a group's events, which outlives them. Counters and alerts are based on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct EventSummary {
    /// The totals.
    #[n(0)]
    pub counts: GroupCounts,
    /// The times of the last three failovers, newest first.
    #[n(1)]
    pub failovers: Vec<LedgerTime>,
    /// The time of the last failover that may have lost writes within a bound.
    #[cbor(n(2), decode_with = "tagged::optional")]
    pub bounded_loss: Option<LedgerTime>,
    /// The time at which the primary last stopped serving on promises.
    #[cbor(n(3), decode_with = "tagged::optional")]
    pub failsafe_use: Option<LedgerTime>,
    /// Why the last primary has left its role, until the next promotion.
    #[n(4)]
    departure: Option<String>,
    /// The last blocker of the current election that has been recorded.
    #[n(5)]
    blocker: Option<String>,
    /// The number of the last [`LeaseLapse`] of the current epoch.
    #[n(6)]
    lapse: Option<u32>,
    #[n(7)]
    pub(crate) waits: WaitTimes,
    /// The last renewal of a primary whose registration has ended, until its lease ends too.
    #[cbor(n(8), decode_with = "tagged::optional")]
    last_renewal: Option<LedgerTime>,
}

impl EventSummary {
    /// Returns what is still true after a forced recovery.
    pub(in crate::ledger) fn after_recovery(&self) -> EventSummary {
        let waits = WaitTimes::default();
        EventSummary { departure: None, blocker: None, waits, last_renewal: None, ..self.clone() }
    }

    fn add(&mut self, kind: HistoryKind, now: LedgerTime) {
        match kind {
            HistoryKind::HandedOver { after_fault: false, .. } => self.counts.switchovers += 1,
            HistoryKind::HandedOver { .. } | HistoryKind::Failover { .. } => {
                self.counts.failovers += 1;
                self.failovers.insert(0, now);
                self.failovers.truncate(RECENT_FAILOVERS);
            }
            HistoryKind::LeaseLapsed { duration, downtime } if downtime < duration => {
                self.counts.failsafe_uses += 1;
                self.failsafe_use = Some(now);
            }
            _ => {}
        }
        if let HistoryKind::Failover { max_loss_ms: bound @ (None | Some(1..)) } = kind {
            self.counts.lossy_failovers += 1;
            if bound.is_some() {
                self.bounded_loss = Some(now);
            }
        }
    }
}

impl ReplicationState {
    /// Records that the ledger clock may have missed some real time just before `now`.
    #[cold]
    pub(in crate::ledger) fn record_clock_pause(&mut self, now: LedgerTime) {
        if self.table.rev != 0 && self.table.settings.level >= DETAILED_EVENTS {
            self.clock_paused_at = Some(now);
        }
    }

    /// If an event concerns a group, adds the group's last primary, epoch and positions.
    pub(in crate::ledger) fn add_group_state(&self, event: &mut HistoryEvent) {
        let Some(group) = event.group().and_then(|name| self.table.group(name)) else { return };
        event.holder = group.last_primary().map(str::to_owned);
        event.token = event.token.or(group.epoch());
        if let Some(progress) = self.progress.get(&group.id) {
            let position = |node: String| progress.last_known(&node).map(|last| (node, last));
            event.positions = group.replica_names().into_iter().filter_map(position).collect_tree();
        }
    }
}

impl GroupRow {
    /// Returns whether a primary could acknowledge no write, because too few replicas are running
    /// and in sync.
    fn lacks_replicas(&self) -> bool {
        let is_running = |r: &GroupReplica| r.session.is_some() || self.relies_on_promises(r);
        let confirming = self.others().filter(|r| r.in_sync && is_running(r)).count();
        self.last_promotion.is_some() && confirming + 1 < self.settings.min_in_sync as usize
    }

    fn primary_session(&self) -> Option<SessionId> {
        self.replica(self.last_primary()?)?.session
    }

    /// Returns an event about this group.
    pub(in crate::ledger) fn event(&self, kind: HistoryKind, note: Option<String>) -> HistoryEvent {
        HistoryEvent { note, ..HistoryEvent::new(kind, group_lock_key(&self.name)) }
    }
}

impl ReplicationTable {
    /// Says why a winner has not become the primary, with the error of its host.
    pub(crate) fn why_not_promoted(&self, group: &GroupRow, node: &str) -> String {
        let mut errors = self.nodes.get(node).into_iter().flat_map(|row| &row.spec.errors);
        match errors.find(|error| error.is_failing && error.group.as_ref() == Some(&group.name)) {
            Some(error) => {
                format!("{node} was chosen, but its {} failed: {}", error.callback, error.message)
            }
            None => format!("{node} was chosen, but was not promoted"),
        }
    }
}

impl TableChange<'_> {
    /// Appends an event about a group to the history.
    pub(crate) fn record(&mut self, group: &GroupRow, mut event: HistoryEvent) {
        let now = self.now;
        self.progress(group.id).events.add(event.kind, now);
        self.replication.add_group_state(&mut event);
        self.effects.events.push(event);
    }

    pub(crate) fn record_note(&mut self, group: &GroupRow, kind: HistoryKind, note: String) {
        self.record(group, group.event(kind, Some(note)));
    }

    /// Records the differences between two versions of a row. The table has the new one.
    pub(crate) fn record_row_change(&mut self, old: &GroupRow, new: &GroupRow) {
        if old.epoch() == new.epoch() {
            self.record_role_change(old, new);
        }
        let mut changes = Vec::new();
        for replica in &new.replicas {
            let node = &replica.node;
            let Some(before) = old.replica(node) else {
                changes.push(format!("{node} was added"));
                continue;
            };
            let of_replica = replica_changes(before, replica, old);
            changes.extend(of_replica.into_iter().map(|change| format!("{node} {change}")));
        }
        let removed = old.replicas.iter().filter(|replica| new.replica(&replica.node).is_none());
        changes.extend(removed.map(|replica| format!("{} was removed", replica.node)));
        if new.is_armed() && !old.is_armed() {
            changes.push("failsafe is armed".to_owned());
        } else if old.is_armed() && !new.is_armed() && new.incumbent().is_some() {
            changes.push("failsafe is not armed".to_owned());
            let silent = new.others().filter(|replica| !replica.is_promising);
            changes.extend(silent.map(|replica| format!("{} sends no promise", replica.node)));
        }
        if new.backoff_until != old.backoff_until {
            let delay = format_duration(BACKOFF);
            changes.push(format!(
                "if the next primary cannot serve either, its failover waits {delay}"
            ));
        }
        let lacks_replicas = Some(new.lacks_replicas())
            .filter(|lacks| *lacks != old.lacks_replicas() && self.level() >= DETAILED_EVENTS);
        changes.extend(lacks_replicas.map(|lacks| {
            let number = if lacks { "too few" } else { "enough" };
            format!("{number} replicas are in sync to acknowledge writes")
        }));
        if !changes.is_empty() {
            let event = new.event(HistoryKind::GroupChanged, Some(changes.join("; ")));
            self.record(new, HistoryEvent { lacks_replicas, ..event });
        }
    }

    fn record_role_change(&mut self, old: &GroupRow, new: &GroupRow) {
        match (&old.primary_fault, &new.primary_fault) {
            (None, Some(fault)) => {
                self.record_note(new, HistoryKind::PrimaryFailing, fault.clone())
            }
            (Some(_), None) => self.record(new, new.event(HistoryKind::PrimaryRecovered, None)),
            _ => {}
        }
        if let Some(promotion) = &new.last_promotion
            && promotion.exit_deadline.is_some()
            && old.last_promotion.as_ref().is_some_and(|old| old.exit_deadline.is_none())
            && new.lease.is_none()
        {
            self.progress(new.id).events.departure = Some(self.why_lease_ended(new, promotion));
        }
        if let Some(session) = old.primary_session()
            && old.lease.is_some()
            && new.primary_session() != Some(session)
            && self.level() >= DETAILED_EVENTS
        {
            let renewal = self.renewed_at(session);
            let last_renewal = &mut self.progress(new.id).events.last_renewal;
            *last_renewal = last_renewal.or(renewal);
        }
        if let Some(promotion) = new.serving() {
            if old.lease.is_some() && new.lease.is_none() {
                let mut reason = self.why_lease_ended(new, promotion);
                let ttl = promotion.lease_ttl;
                if self.replication.clock_paused_at.is_some_and(|at| self.now - at <= 2 * ttl) {
                    reason += ", just after the cluster had changed its leader or lost its quorum";
                }
                self.progress(new.id).events.departure = Some(reason.clone());
                let is_armed = new.is_served_on_promises();
                let silence = self.silence(new).filter(|silence| *silence >= promotion.lease_ttl);
                let event = new.event(HistoryKind::LeaseLost { is_armed, silence }, Some(reason));
                let since_renewal = self.take_time_since_renewal(new, promotion, silence);
                self.record(new, HistoryEvent { since_renewal, ..event });
            } else if old.lease.is_none() && new.lease.is_some() {
                self.progress(new.id).events.departure = None;
                self.record(new, new.event(HistoryKind::LeaseResumed, None));
            } else if old.is_served_on_promises() && !new.is_served_on_promises() {
                let reason = self.why_lease_ended(new, promotion) + ", and failsafe has ended";
                let kind = HistoryKind::LeaseLost { is_armed: false, silence: None };
                self.record_note(new, kind, reason);
            }
        }
        let (successor, reason) = match (&old.phase, &new.phase) {
            (GroupPhase::Serving, GroupPhase::Elected(_)) => {
                self.progress(new.id).events.departure = Some(self.why_handing_over(new));
                return;
            }
            (GroupPhase::Serving, GroupPhase::Electing) => {
                (None, self.progress(new.id).events.departure.clone())
            }
            (GroupPhase::Elected(elect), GroupPhase::Electing) => {
                // Further retries say nothing new, and would push the cause out of the history.
                if matches!(new.failure_kind(&elect.node), Some(FailureKind::Unable(3..))) {
                    return;
                }
                (Some(elect.node.clone()), Some(self.table().why_not_promoted(new, &elect.node)))
            }
            _ => return,
        };
        self.progress(new.id).events.blocker = None;
        let event = new.event(HistoryKind::ElectionStarted, reason);
        self.record(new, HistoryEvent { successor, ..event });
    }

    /// Returns the time since the last primary has renewed its session, unless that has ended.
    fn silence(&self, group: &GroupRow) -> Option<Duration> {
        Some(self.now - self.renewed_at(group.primary_session()?)?)
    }

    /// Returns [`HistoryEvent::since_renewal`] for a lease that has just ended. `silence` is set if
    /// it has expired.
    fn take_time_since_renewal(
        &mut self,
        group: &GroupRow,
        promotion: &Promotion,
        silence: Option<Duration>,
    ) -> Option<Duration> {
        let (now, paused_at) = (self.now, self.replication.clock_paused_at);
        let last_renewal = self.progress(group.id).events.last_renewal.take();
        let time = last_renewal.map(|at| now - at).or(silence)?;
        // A renewal that was delayed by the pause does not show that the lease was still valid.
        let is_real_time = paused_at.is_none_or(|at| now - at >= time + promotion.lease_ttl);
        let was_serving = group.primary_fault.is_none() && group.successor.is_none();
        (is_real_time && was_serving && self.level() >= DETAILED_EVENTS).then_some(time)
    }

    fn why_lease_ended(&self, group: &GroupRow, promotion: &Promotion) -> String {
        let node = &promotion.node;
        let replica = group.replica(node);
        if group.is_dropping {
            "the group is being dropped".to_owned()
        } else if group.choice.is_some() {
            "an operator requested the failover".to_owned()
        } else if promotion.exit_deadline.is_some() {
            format!("the process of {node} exited")
        } else if let Some(fault) = &group.primary_fault {
            format!("{node} could not serve: {fault}")
        } else if self.is_stopping(group, node) {
            format!("{node} was shutting down or draining")
        } else if replica.is_some_and(|replica| !replica.is_proven()) {
            format!("{node} restarted or lost records")
        } else if self.silence(group).is_none_or(|silence| silence >= promotion.lease_ttl) {
            format!("{node} stopped renewing its lease")
        } else if promotion.is_revoked {
            format!("{node} stepped down, or its lease was released by force")
        } else {
            format!("{node} released its lease, or renewed it too late")
        }
    }

    fn is_stopping(&self, group: &GroupRow, node: &str) -> bool {
        self.table().host(group, node).is_some_and(|host| host.stage != HostStage::Open)
    }

    pub(crate) fn why_handing_over(&self, group: &GroupRow) -> String {
        let table = self.table();
        let node = group.last_primary().unwrap_or_default();
        if let Some(fault) = &group.primary_fault {
            format!("{node} could not serve: {fault}")
        } else if self.is_stopping(group, node) {
            format!("{node} was shutting down or draining")
        } else if table.nodes.get(node).is_some_and(|row| row.state != NodeState::Active) {
            format!("{node} was being evacuated")
        } else if table.replica_migration(group.id).and_then(Migration::departing) == Some(node) {
            format!("{node} was being removed from the group")
        } else {
            "the switchover was requested".to_owned()
        }
    }

    /// Records a promotion. The table still has the row from before it.
    pub(super) fn record_promotion_event(
        &mut self,
        group: &GroupRow,
        elect: &PrimaryElect,
        epoch: Token,
    ) {
        let now = self.now;
        let progress = self.progress(group.id);
        progress.events.lapse = None;
        progress.events.last_renewal = None;
        let longest_wait = std::mem::take(&mut progress.events.waits).longest(now);
        let former_position = progress.primary_position.take();
        let departure = progress.events.departure.take();
        let (kind, note) = match (group.last_primary(), elect.cause) {
            (None, _) => (HistoryKind::FirstPrimary, None),
            (Some(_), PromotionCause::Switchover { pause }) => {
                let downtime_us = micros(pause.saturating_add(self.now - elect.since));
                let after_fault = group.primary_fault.is_some();
                (HistoryKind::HandedOver { downtime_us, after_fault }, departure)
            }
            (Some(former), PromotionCause::Election(result)) => {
                // The history truncates long notes, so the most important parts come first.
                let mut notes = Vec::new();
                if result.max_loss.is_none() {
                    notes.push(result.rule.loss_reason().to_owned());
                } else if !result.keeps_confirmed_writes {
                    notes.push("writes confirmed by a majority may be lost".to_owned());
                }
                notes.extend(departure);
                notes.push(match elect.position {
                    ReplicaPosition::At(log) => format!("{} is at position {log}", elect.node),
                    other => format!("{} reported \"{other}\"", elect.node),
                });
                notes.extend(former_position.map(|last| format!("{former} last reported {last}")));
                notes.extend(longest_wait.map(|wait| wait.to_string()));
                let max_loss_ms = result.max_loss.map(millis);
                (HistoryKind::Failover { max_loss_ms }, Some(notes.join("; ")))
            }
        };
        let successor = Some(elect.node.clone());
        let event = group.event(kind, note);
        self.record(group, HistoryEvent { successor, token: Some(epoch), ..event });
    }

    /// Records the start or the failure of a switchover to `successor`.
    pub(crate) fn record_switchover(
        &mut self,
        group: &GroupRow,
        kind: HistoryKind,
        successor: String,
        reason: String,
    ) {
        let event = HistoryEvent { successor: Some(successor), ..group.event(kind, Some(reason)) };
        self.record(group, event);
    }

    /// Records what blocks an election, unless that has not changed.
    pub(super) fn record_blocker(&mut self, group: &GroupRow, blocker: &ElectionBlocker) {
        let note = blocker.to_string();
        if self.progress(group.id).events.blocker.replace(note.clone()).as_ref() != Some(&note) {
            self.record_note(group, HistoryKind::ElectionBlocked, note);
        }
    }

    pub(crate) fn record_lapse(&mut self, group: &GroupRow, lapse: LeaseLapse) -> ChangeResult {
        let LeaseLapse { number, duration, downtime } = lapse;
        let recorded = &mut self.progress(group.id).events.lapse;
        if *recorded < Some(number) {
            *recorded = Some(number);
            self.record(group, group.event(HistoryKind::LeaseLapsed { duration, downtime }, None));
        }
        Ok(self.done())
    }

    /// Records that a replica's host has become unhealthy or healthy.
    pub(crate) fn record_health(&mut self, group: &GroupRow, node: &str, was_healthy: bool) {
        let note = match self.table().host(group, node).map(|host| &host.unhealthy) {
            Some(Some(reason)) if was_healthy => format!("{node} is unhealthy: {reason}"),
            Some(None) if !was_healthy => format!("{node} is healthy again"),
            _ => return,
        };
        self.record_note(group, HistoryKind::GroupChanged, note);
    }

    /// Records the end of a migration in each group that it involves.
    pub(crate) fn record_migration(&mut self, row: &Migration, end: MigrationOutcome) {
        let table = self.table();
        let subject = match row.replica_change() {
            Some(_) => "a replica".to_owned(),
            None => format!(
                "shards {} from {} to {}",
                format_ranges(row.ranges()),
                table.group_name(row.group()),
                table.group_name(row.target())
            ),
        };
        let result = match (end, &row.note) {
            (MigrationOutcome::Done, _) => "completed".to_owned(),
            (MigrationOutcome::Aborted(AbortReason::Requested), _) | (_, None) => {
                "was aborted".to_owned()
            }
            (MigrationOutcome::Aborted(_), Some(note)) => format!("was aborted: {note}"),
        };
        let mut ids = vec![row.group(), row.target()];
        ids.dedup();
        for group in Vec::from_iter(ids.iter().filter_map(|id| table.groups.get(id)).cloned()) {
            let note = format!("migration {} of {subject} {result}", row.id);
            self.record_note(&group, HistoryKind::GroupChanged, note);
        }
    }
}

/// `group` is the row from before the change.
fn replica_changes(old: &GroupReplica, new: &GroupReplica, group: &GroupRow) -> Vec<&'static str> {
    let mut changes = Vec::new();
    match (old.session, new.session) {
        (Some(_), None) => changes.push("is down"),
        (None, Some(_)) => changes.push("is up"),
        _ if new.in_sync && old.is_proven() && !new.is_proven() => {
            changes.push("has restarted or lost records");
        }
        _ => {}
    }
    if old.in_sync && !new.in_sync {
        changes.push(if group.phase != GroupPhase::Serving {
            "left the in-sync set until it has caught up with the new primary"
        } else if new.session.is_none() {
            "left the in-sync set because it is down"
        } else if new.is_link_down {
            "left the in-sync set because it cannot reach the primary"
        } else {
            "left the in-sync set because it did not confirm writes in time"
        });
    } else if !old.is_proven_in_sync() && new.is_proven_in_sync() && group.last_promotion.is_some()
    {
        changes.push("is in sync");
    }
    if new.is_link_down && !old.is_link_down {
        changes.push("cannot reach the primary");
    }
    changes
}
