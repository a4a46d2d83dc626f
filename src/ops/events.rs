//! Events of a cluster: those that its ledger remembers, and those that its members report. They
//! are joined by their times. Clocks of different members may differ, so that only the numbers of
//! the ledger's events say for certain which was first.

use std::collections::HashMap;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

use super::reported::ReportedNode;
use super::words::{count, span};
use crate::node::{LedgerEvent, Node};

/// Time within which the members report the same change of the cluster, ms.
const SAME_CHANGE_MS: u64 = 60_000;

/// Event as the status shows it: UTC ms, level and text.
pub(super) type EventLine = (u64, String, String);

/// Event that members have reported.
#[derive(Clone, Debug, Serialize)]
pub(super) struct MemberEvent {
    at_ms: u64,
    level: String,
    text: String,
    /// Member that it concerns; `None` for a change of the whole cluster.
    member: Option<String>,
}

impl MemberEvent {
    /// Returns the event as the status shows it, with the name of its member if there are several.
    pub fn line(self, is_only_member: bool) -> EventLine {
        let text = match self.member {
            Some(member) if !is_only_member => format!("{member}: {}", self.text),
            _ => self.text,
        };
        (self.at_ms, self.level, text)
    }
}

/// Returns the events that members report, oldest first. Those that the ledger remembers are left
/// out, and a change of the cluster that several members report is there once.
pub(super) fn of_members<'a>(
    reports: impl Iterator<Item = (&'a str, &'a ReportedNode)>,
) -> Vec<MemberEvent> {
    let mut events: Vec<MemberEvent> = reports
        .flat_map(|(name, report)| {
            let has_ledger = report.status.form != "plugged";
            let shown = report.events.iter().filter(move |e| e.scope != "ledger" || !has_ledger);
            shown.map(move |event| MemberEvent {
                at_ms: event.at_ms,
                level: event.level.clone(),
                text: event.text.clone(),
                member: (event.scope != "cluster").then(|| name.to_owned()),
            })
        })
        .collect();
    events.sort_by_key(|event| event.at_ms);
    let mut told: HashMap<String, u64> = HashMap::new();
    events.retain(|event| {
        event.member.is_some()
            || told
                .insert(event.text.clone(), event.at_ms)
                .is_none_or(|before| event.at_ms - before > SAME_CHANGE_MS)
    });
    events
}

/// Returns an event of the ledger as the status shows it.
pub(super) fn line(event: &LedgerEvent) -> EventLine {
    let LedgerEvent { name, holder, token, reason, successor, .. } = event;
    let (level, text) = match event.kind {
        "run_failed" if holder.is_empty() => {
            ("warn", format!("A run of the schedule {name} did not succeed: {reason}"))
        }
        "run_failed" => {
            ("warn", format!("A run of the schedule {name} on {holder} did not succeed: {reason}"))
        }
        "switchover_ordered" => {
            let to = if successor.is_empty() { "the next candidate" } else { successor };
            let by = if reason.is_empty() { "An operator" } else { reason };
            ("busy", format!("{by} orders {holder} to hand the office {name} over to {to}."))
        }
        "handed_over" => {
            let refused = span(event.refused_us.div_ceil(1_000));
            let text = format!(
                "{holder} handed the office {name} over to {successor}; writes were refused for \
                 {refused}."
            );
            ("ok", text)
        }
        "switchover_failed" => {
            ("warn", format!("{holder} did not hand the office {name} over: {reason}."))
        }
        _ => {
            let is_order = matches!(reason.as_str(), "forced" | "revoked" | "superseded");
            let why = match reason.as_str() {
                "expired" => "it was not renewed in time",
                "session_expired" => "its process was not heard of in time",
                "forced" => "an operator took it away",
                "revoked" => "it was asked for, and not given back in time",
                "superseded" => "another process has taken the session over",
                other => other,
            };
            let more = match event.more {
                0 => String::new(),
                more => format!(", and {}", count(more, "more lock")),
            };
            let text = format!("{holder} lost the lock {name}, token {token}{more}: {why}.");
            (if is_order { "busy" } else { "warn" }, text)
        }
    };
    (event.at_ms, level.to_owned(), text)
}

/// Returns the latest events as JSON, oldest first: `{"last", "events", "error"}`. Of the ledger's
/// events only those after the number `after`. Each has `at_ms`, `level` and `text`; an event of
/// the ledger also the fields of [`LedgerEvent`], and one of a member its name as `member`.
///
/// `last` is the number of the ledger's last event. `error` is the reason for which those of the
/// ledger are missing, or null. Members have `limit` to answer.
pub fn events(node: &Node, after: u64, limit: Duration) -> Value {
    let own = ReportedNode::read(serde_json::to_value(node.report()).unwrap_or_default());
    // A node without a cluster has nobody to ask.
    let answers = node.member_answers(limit).unwrap_or_default().into_iter();
    let mut reports: Vec<(String, ReportedNode)> = answers
        .filter_map(|answer| Some((answer.name, ReportedNode::read(answer.report?))))
        .collect();
    if own.status.form != "client" {
        reports.push((own.status.node_id.clone(), own));
    }
    let reported = of_members(reports.iter().map(|(name, report)| (name.as_str(), report)));
    let mut rows: Vec<Value> = reported.iter().map(|event| json!(event)).collect();
    let (last, error) = match node.ledger_events(after) {
        Ok(found) => {
            rows.extend(found.events.iter().map(|event| {
                let (mut row, (_, level, text)) = (json!(event), line(event));
                (row["level"], row["text"]) = (json!(level), json!(text));
                row
            }));
            (found.last, None)
        }
        Err(error) => (after, Some(error.message().to_owned())),
    };
    rows.sort_by_key(|row| row["at_ms"].as_u64());
    json!({"last": last, "events": rows, "error": error})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(events: Value) -> ReportedNode {
        ReportedNode::read(json!({"events": events, "status": {"form": "raft"}}))
    }

    #[test]
    fn cluster_change_is_listed_once() {
        let leads = |at_ms: u64| json!({"at_ms": at_ms, "text": "c leads.", "scope": "cluster"});
        let lost = json!({"at_ms": 9, "text": "The lock k was lost.", "scope": "ledger"});
        let own = json!({"at_ms": 7, "text": "The gate g opened.", "scope": "node"});
        let (a, b) =
            (report(json!([leads(5), own, leads(900_000)])), report(json!([lost, leads(6)])));
        let events = of_members([("a", &a), ("b", &b)].into_iter());
        let lines: Vec<_> = events.into_iter().map(|event| event.line(false)).collect();
        let shown: Vec<_> = lines.iter().map(|(at_ms, _, text)| (*at_ms, text.as_str())).collect();
        assert_eq!(shown, [(5, "c leads."), (7, "a: The gate g opened."), (900_000, "c leads.")]);
    }
}
