//! A node's recent events in human-readable form, and its lost-lock counters, for operators.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use crate::base::code::code_enum;
use crate::base::escape::escape;
use crate::base::sync::lock;
use crate::gate::{DenialReason, GateEvent};
use crate::node::event::{Event, LossReason};
use crate::node::gate::group_of_gate;

const EVENTS_MAX: usize = 50;
/// Lock losses with the same reason are merged into one event if they are less than this far apart.
const LOSS_MERGE_WINDOW_MS: u64 = 1_000;

/// Where else an event is recorded. Tools use the scope to drop duplicates when they merge the
/// histories of several members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventScope {
    /// The event is local to this node.
    #[default]
    Node,
    /// The event is cluster-wide. Only the leader at the time records it.
    Cluster,
    /// The event is also recorded in the ledger; see [`super::ledger_events::LedgerEvent`].
    Ledger,
}

code_enum! {
    /// Severity of an event.
    #[derive(Default)]
    pub enum EventLevel {
        /// Something has succeeded.
        Ok = "ok",
        /// An expected change.
        #[default]
        Info = "info",
        /// Activity that needs no action.
        Busy = "busy",
        /// A failure that may need action.
        Warning = "warning",
        /// A failure that needs immediate action.
        Critical = "critical",
    }
}

/// A human-readable node event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RecentEvent {
    /// Time of the event, in Unix ms.
    pub at_ms: u64,
    /// Severity.
    pub level: EventLevel,
    /// Description, without the node's name.
    pub text: String,
    /// Scope of the event.
    pub scope: EventScope,
}

#[derive(Default)]
struct EventHistoryState {
    recent: VecDeque<RecentEvent>,
    /// Count of lost locks by reason.
    loss_counts: BTreeMap<&'static str, u64>,
    last_loss: Option<(LossReason, u64)>,
}

impl EventHistoryState {
    fn push(&mut self, event: RecentEvent) {
        // Deduplicate, so that a recurring event does not evict the others.
        self.recent.retain(|earlier| earlier.text != event.text);
        if self.recent.len() == EVENTS_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(event);
    }
}

#[derive(Default)]
pub(in crate::node) struct EventHistory(Mutex<EventHistoryState>);

impl EventHistory {
    pub(in crate::node) fn record(&self, event: &Event, now_ms: u64) {
        let mut state = lock(&self.0);
        if let Event::Lost { key, reason, .. } = event {
            *state.loss_counts.entry(reason.as_str()).or_default() += 1;
            // Internal locks mean nothing to an operator. A group's gate has its own event.
            if key.is_reserved() {
                return;
            }
            // A session can lose thousands of locks at once, so record one event per burst.
            let last = state.last_loss.replace((*reason, now_ms));
            if last.is_some_and(|(r, at)| {
                r == *reason && now_ms.saturating_sub(at) < LOSS_MERGE_WINDOW_MS
            }) {
                return;
            }
        }
        let Some((level, text)) = describe(event) else { return };
        state.push(RecentEvent { at_ms: now_ms, level, text, scope: scope_of(event) });
    }

    /// Records a leader or membership change.
    pub(in crate::node) fn record_cluster_change(&self, change: &str, now_ms: u64) {
        let (text, scope) = (change.to_owned(), EventScope::Cluster);
        lock(&self.0).push(RecentEvent { at_ms: now_ms, level: EventLevel::Busy, text, scope });
    }

    /// Returns the recent events, oldest first.
    pub(super) fn recent(&self) -> Vec<RecentEvent> {
        lock(&self.0).recent.iter().cloned().collect()
    }

    /// Returns the count of lost locks by reason.
    pub(super) fn loss_counts(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.0).loss_counts.clone()
    }
}

/// Returns an event's scope. If the ledger itself ended a grant, the loss also appears in the
/// ledger's history.
fn scope_of(event: &Event) -> EventScope {
    match event {
        Event::Lost {
            reason:
                LossReason::Expired
                | LossReason::SessionExpired
                | LossReason::Forced
                | LossReason::Revoked
                | LossReason::Superseded,
            ..
        } => EventScope::Ledger,
        _ => EventScope::Node,
    }
}

/// Returns an event's severity and text, or `None` if it is of no interest to operators.
fn describe(event: &Event) -> Option<(EventLevel, String)> {
    Some(match event {
        Event::Lost { reason: LossReason::Closed, .. }
        | Event::AtRisk { .. }
        | Event::RoutingChanged { .. } => return None,
        Event::Lost { key, reason, .. } => {
            (EventLevel::Warning, format!("Lock {key} was lost: {}.", reason.as_str()))
        }
        Event::RevokeRequested { key, .. } if key.is_reserved() => return None,
        Event::RevokeRequested { key, by, .. } => {
            let by = if by.is_empty() { "An operator" } else { by };
            (EventLevel::Busy, format!("{by} requested the release of lock {key}."))
        }
        Event::Gate { name, event, .. } => describe_gate(name, event)?,
        Event::ShardMigration { id, event, note } => {
            let level = if *event == "aborted" { EventLevel::Warning } else { EventLevel::Busy };
            let event = event.replace('_', " ");
            (level, format!("Migration {id}: {event}. {note}").trim_end().to_owned())
        }
        Event::Poisoned { message } => {
            (EventLevel::Critical, format!("The node is poisoned: {message}."))
        }
    })
}

fn describe_gate(name: &str, event: &GateEvent) -> Option<(EventLevel, String)> {
    let group = group_of_gate(name);
    let name = escape(group.unwrap_or(name).as_bytes());
    let (gate, owner) = match group {
        Some(_) => (format!("The gate of group {name}"), format!("group {name}")),
        None => (format!("Gate {name}"), format!("gate {name}")),
    };
    Some(match event {
        GateEvent::Granted { epoch, .. } => {
            (EventLevel::Ok, format!("{gate} opened, epoch {epoch}."))
        }
        GateEvent::AtRisk { epoch, .. } => {
            (EventLevel::Warning, format!("Lease renewal for {owner} is late, epoch {epoch}."))
        }
        GateEvent::Lost { epoch, reason: DenialReason::Reset } => {
            (EventLevel::Info, format!("{gate} closed: epoch {epoch} was given up."))
        }
        GateEvent::Lost { epoch, reason } => {
            let expected = *reason == DenialReason::Closed;
            let level = if expected { EventLevel::Info } else { EventLevel::Critical };
            (level, format!("{gate} closed: {reason}, epoch {epoch}."))
        }
        GateEvent::Overrun { epoch, in_flight } => {
            let text = format!("{in_flight} writes outlived the lease of {name}, epoch {epoch}.");
            (EventLevel::Critical, text)
        }
        GateEvent::SteppingDown { epoch } => {
            (EventLevel::Busy, format!("{gate} is stepping down from epoch {epoch}."))
        }
        GateEvent::Drained { .. } | GateEvent::Rejected(_) => {
            return None;
        }
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::{Key, SessionId, Token};

    #[test]
    fn simultaneous_losses_are_merged_and_all_counted() {
        let history = EventHistory::default();
        let lost = |n: u64, reason| Event::Lost {
            session: SessionId(1),
            key: Key::new(n.to_string().as_bytes()).unwrap(),
            token: Token(n),
            reason,
        };
        for n in 0..1_000 {
            history.record(&lost(n, LossReason::NodeLost), 5);
        }
        history.record(&lost(7, LossReason::Closed), 6);
        assert_eq!(history.recent().len(), 1);
        assert_eq!(history.loss_counts(), BTreeMap::from([("closed", 1), ("node_lost", 1_000)]));
    }

    #[test]
    fn history_is_bounded_and_deduplicated() {
        let history = EventHistory::default();
        let granted = |epoch| Event::Gate {
            phase: crate::gate::GatePhase::Open,
            reason: None,
            epoch,
            name: "g".to_owned(),
            event: GateEvent::Granted { epoch, remaining_ns: 1 },
        };
        for at in 0..200 {
            history.record(&granted(at), at);
            history.record(&granted(0), at);
        }
        let recent = history.recent();
        assert_eq!(recent.len(), EVENTS_MAX);
        assert_eq!(recent.last().unwrap().text, "Gate g opened, epoch 0.");
        assert_eq!(recent.iter().filter(|event| event.text.ends_with(" 0.")).count(), 1);
    }
}
