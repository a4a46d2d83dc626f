//! Cluster event history: merges the events recorded in the ledger with those reported by members.
//!
//! Events are sorted by wall-clock time, which is subject to clock skew between members. Only the
//! sequence numbers of ledger events give a reliable order.

use std::time::Duration;

use serde::Serialize;

use crate::ledger::HistoryRange;
use crate::node::reports::parsed_report::ReportedNode;
use crate::node::{EngineKind, EventLevel, EventScope, Node};
use crate::status::LedgerEvent;

/// An event formatted for the status: Unix time in milliseconds, level and text.
pub(crate) type EventLine = (u64, EventLevel, String);

/// Result of [`events`].
#[derive(Clone, Debug, Serialize)]
pub struct ClusterEvents {
    /// Sequence number of the latest ledger event.
    pub last: u64,
    /// The events, oldest first.
    pub events: Vec<ClusterEvent>,
    /// Why the ledger's events could not be read; `None` if they were read.
    pub error: Option<String>,
}

/// An event from the ledger or from a member. In JSON, both kinds have `at_ms`, `level` and `text`.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum ClusterEvent {
    /// An event that is replicated in the ledger.
    Ledger(Box<LedgerEvent>),
    /// An event that a member keeps in memory.
    Member(MemberEvent),
}

impl ClusterEvent {
    /// Returns the time of the event, in Unix milliseconds.
    pub fn at_ms(&self) -> u64 {
        match self {
            ClusterEvent::Ledger(event) => event.at_ms,
            ClusterEvent::Member(event) => event.at_ms,
        }
    }
}

/// An event reported by a member.
#[derive(Clone, Debug, Serialize)]
pub struct MemberEvent {
    /// Time of the event on the member's clock, in Unix milliseconds.
    pub at_ms: u64,
    /// Severity.
    pub level: EventLevel,
    /// Description.
    pub text: String,
    /// The affected member, or `None` for a cluster-wide event.
    pub member: Option<String>,
}

impl MemberEvent {
    /// Formats the event for the status. Prefixes the member's name if the cluster has several
    /// members.
    pub(super) fn line(self, is_only_member: bool) -> EventLine {
        let text = match self.member {
            Some(member) if !is_only_member => format!("{member}: {}", self.text),
            _ => self.text,
        };
        (self.at_ms, self.level, text)
    }
}

/// Returns the events reported by members, oldest first. Omits events that the ledger records.
pub(super) fn member_events<'a>(
    reports: impl Iterator<Item = (&'a str, &'a ReportedNode)>,
) -> Vec<MemberEvent> {
    let mut events: Vec<MemberEvent> = reports
        .flat_map(|(name, report)| {
            let has_ledger = report.status.engine != EngineKind::LockService;
            let shown =
                report.events.iter().filter(move |e| e.scope != EventScope::Ledger || !has_ledger);
            shown.map(move |event| MemberEvent {
                at_ms: event.at_ms,
                level: event.level,
                text: event.text.clone(),
                member: (event.scope != EventScope::Cluster).then(|| name.to_owned()),
            })
        })
        .collect();
    events.sort_by_key(|event| event.at_ms);
    events
}

/// Returns the members' recent events, and the ledger events that `range` selects.
/// Waits up to `timeout` for members to respond.
pub fn events(node: &Node, range: HistoryRange, timeout: Duration) -> ClusterEvents {
    let own = ReportedNode::from(node.report());
    // A node outside a cluster has no members to query.
    let responses = node.member_reports(timeout).unwrap_or_default().into_iter();
    let mut reports: Vec<(String, ReportedNode)> =
        responses.filter_map(|response| Some((response.name, response.report?))).collect();
    if own.status.engine != EngineKind::Client {
        reports.push((own.status.node_id.clone(), own));
    }
    let reported = member_events(reports.iter().map(|(name, report)| (name.as_str(), report)));
    let mut events: Vec<ClusterEvent> = reported.into_iter().map(ClusterEvent::Member).collect();
    let after = range.after;
    let (last, error) = match node.ledger_events(range) {
        Ok(page) => {
            events
                .extend(page.events.into_iter().map(|event| ClusterEvent::Ledger(Box::new(event))));
            (page.last, None)
        }
        Err(error) => (after, Some(error.message().to_owned())),
    };
    events.sort_by_key(ClusterEvent::at_ms);
    ClusterEvents { last, events, error }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn report(events: Value) -> ReportedNode {
        serde_json::from_value(json!({"events": events, "status": {"engine": "raft"}})).unwrap()
    }

    #[test]
    fn events_of_members_are_merged_in_order() {
        let leader_event =
            |at_ms: u64| json!({"at_ms": at_ms, "text": "c leads.", "scope": "cluster"});
        let lost = json!({"at_ms": 9, "text": "The lock k was lost.", "scope": "ledger"});
        let own = json!({"at_ms": 7, "text": "The gate g opened.", "scope": "node"});
        let a = report(json!([leader_event(5), own, leader_event(900_000)]));
        let b = report(json!([lost]));
        let events = member_events([("a", &a), ("b", &b)].into_iter());
        let lines: Vec<_> = events.into_iter().map(|event| event.line(false)).collect();
        let shown: Vec<_> = lines.iter().map(|(at_ms, _, text)| (*at_ms, text.as_str())).collect();
        assert_eq!(shown, [(5, "c leads."), (7, "a: The gate g opened."), (900_000, "c leads.")]);
    }
}
