//! Describes the events of the ledger's history, and writes them to the log.

use std::time::Duration;

use crate::base::escape::{escape, printable};
use crate::base::text::{count, format_duration};
use crate::ledger::{CommandSource, HistoryEntry, HistoryKind, TerminationReason};
use crate::node::EventLevel;

/// Logs an event.
pub(in crate::node) fn log(entry: &HistoryEntry) {
    let (level, text) = describe(entry);
    let event = entry.seq;
    let group = entry.event.group();
    let caller = entry.event.source.as_ref().map(|source| source.name.as_str());
    match level {
        EventLevel::Critical => tracing::error!(event, group, caller, "{text}"),
        EventLevel::Warning => tracing::warn!(event, group, caller, "{text}"),
        EventLevel::Ok | EventLevel::Info | EventLevel::Busy => {
            tracing::info!(event, group, caller, "{text}");
        }
    }
}

/// Returns the severity of a failover, and a statement of how many writes may have been lost.
pub(crate) fn describe_loss(max_loss_ms: Option<u64>) -> (EventLevel, String) {
    match max_loss_ms {
        Some(0) => (EventLevel::Busy, "no acknowledged write was lost".to_owned()),
        // Do not use `format_duration` here: its rounding could understate the bound.
        Some(ms) => {
            (EventLevel::Warning, format!("at most {} s of writes were lost", ms as f64 / 1e3))
        }
        None => (EventLevel::Critical, "any number of writes may be lost".to_owned()),
    }
}

/// Says what became of the writes while a primary had no lease.
pub(crate) fn describe_lapse(duration: Duration, downtime: Duration) -> String {
    let writes = if downtime.is_zero() {
        "failsafe kept it serving".to_owned()
    } else if downtime < duration {
        format!("failsafe kept it serving except for {}", format_pause(downtime))
    } else {
        "it rejected writes".to_owned()
    };
    format!("could not renew its lease for {}; {writes}", format_pause(duration))
}

/// Rounds up, so that a short pause is not shown as none.
fn format_pause(pause: Duration) -> String {
    format_duration(pause.saturating_add(Duration::from_micros(999)))
}

fn describe_source(source: &CommandSource) -> String {
    let name = escape(source.name.as_bytes());
    match &source.address {
        None => name,
        Some(address) if source.is_verified => format!("{name} ({address})"),
        Some(address) => format!("{name} ({address}, no certificate)"),
    }
}

fn describe_termination(reason: TerminationReason) -> (EventLevel, &'static str) {
    match reason {
        TerminationReason::Expired => (EventLevel::Warning, "it was not renewed in time"),
        TerminationReason::SessionExpired => (EventLevel::Warning, "its session expired"),
        TerminationReason::Closed => (EventLevel::Warning, "its session was closed"),
        TerminationReason::Forced => (EventLevel::Busy, "an operator force-released it"),
        TerminationReason::Revoked => (EventLevel::Busy, "it was revoked and not released in time"),
        TerminationReason::Superseded => (
            EventLevel::Busy,
            "an operator ended the session, another process took it over, or it did not release a \
             revoked gate lease in time",
        ),
    }
}

/// Returns an event's severity, and a sentence that is safe to print on a terminal.
pub(crate) fn describe(entry: &HistoryEntry) -> (EventLevel, String) {
    use EventLevel::{Busy, Critical, Info, Warning};

    let event = &entry.event;
    let token = event.token.unwrap_or_default().0;
    let [holder, successor] = [&event.holder, &event.successor]
        .map(|id| escape(id.as_deref().unwrap_or_default().as_bytes()));
    let subject = match (event.group(), &event.name) {
        (Some(group), _) => format!("group {}", escape(group.as_bytes())),
        (None, Some(name)) => escape(name.as_bytes()),
        (None, None) => "the cluster".to_owned(),
    };
    let note = printable(event.note.as_deref().unwrap_or("reason unknown"));
    let caller = event.source.as_ref().map(describe_source).unwrap_or_default();
    let primary = format!("Primary {holder} of {subject}");
    let switchover = format!("Switchover of {subject} from {holder}");
    match event.kind {
        HistoryKind::Failover { max_loss_ms } => {
            let (level, loss) = describe_loss(max_loss_ms);
            let origin = if holder == successor { "back".into() } else { format!("from {holder}") };
            let change = format!("Failover of {subject} {origin} to {successor}, epoch {token}");
            (level, format!("{change}: {loss} ({note})."))
        }
        HistoryKind::HandedOver { after_fault: true, .. } => {
            let change =
                format!("Failover of {subject} from {holder} to {successor}, epoch {token}");
            (Warning, format!("{change}: handed over without a loss ({note})."))
        }
        HistoryKind::HandedOver { downtime_us, after_fault: false } => {
            let downtime = format_pause(Duration::from_micros(downtime_us));
            let reason = if event.note.is_some() { format!(" ({note})") } else { String::new() };
            let result = format!("completed; writes were rejected for {downtime}{reason}");
            (EventLevel::Ok, format!("{switchover} to {successor} {result}."))
        }
        HistoryKind::SwitchoverRequested => {
            (Busy, format!("{primary} started a switchover to {successor}: {note}."))
        }
        HistoryKind::SwitchoverFailed => (Warning, format!("{switchover} failed: {note}.")),
        HistoryKind::RunFailed if event.holder.is_none() => {
            (Warning, format!("A run of schedule {subject} failed: {note}"))
        }
        HistoryKind::RunFailed => {
            (Warning, format!("A run of schedule {subject} failed on {holder}: {note}"))
        }
        HistoryKind::LockLost(reason) => {
            let (level, cause) = describe_termination(reason);
            let more = match entry.coalesced {
                0 => String::new(),
                more => format!(", and {}", count(more, "more lock")),
            };
            (level, format!("{holder} lost the lock {subject}, token {token}{more}: {cause}."))
        }
        HistoryKind::Command => (Info, format!("{caller} ran: {note}")),
        HistoryKind::CommandFailed => (Info, format!("A command of {caller} failed: {note}")),
        HistoryKind::Rebalance => (Info, format!("The rebalancer on {caller} ran: {note}")),
        HistoryKind::Recovered => {
            (Warning, format!("Earlier events of {subject} may be missing: {note}."))
        }
        HistoryKind::FirstPrimary => (
            EventLevel::Ok,
            format!("{successor} is the first primary of {subject}, epoch {token}."),
        ),
        HistoryKind::LeaseLost { .. } => {
            (Warning, format!("The lease of {subject} ended: {note}."))
        }
        HistoryKind::LeaseResumed => (EventLevel::Ok, format!("{primary} has its lease again.")),
        HistoryKind::LeaseLapsed { duration, downtime } => {
            (Warning, format!("{primary} {}.", describe_lapse(duration, downtime)))
        }
        HistoryKind::ElectionStarted if event.successor.is_none() => {
            (Busy, format!("An election started in {subject}."))
        }
        HistoryKind::ElectionStarted => {
            (Busy, format!("An election started in {subject}: {note}."))
        }
        HistoryKind::ElectionBlocked => {
            (Critical, format!("The election in {subject} is blocked: {note}."))
        }
        HistoryKind::PrimaryFailing => (Critical, format!("{primary} cannot serve: {note}.")),
        HistoryKind::PrimaryRecovered => (EventLevel::Ok, format!("{primary} can serve again.")),
        HistoryKind::GroupChanged => (Info, format!("In {subject}, {note}.")),
        HistoryKind::GroupDropped => (Info, format!("The {subject} was dropped.")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{LedgerTime, Token};
    use crate::ledger::HistoryEvent;
    use crate::ledger::replication::group_lock_key;

    #[test]
    fn failover_states_how_much_may_have_been_lost() {
        for (max_loss_ms, level, loss) in [
            (Some(0), EventLevel::Busy, "no acknowledged write was lost"),
            (Some(7_000), EventLevel::Warning, "at most 7 s of writes were lost"),
            (Some(12_250), EventLevel::Warning, "at most 12.25 s of writes were lost"),
            (None, EventLevel::Critical, "any number of writes may be lost"),
        ] {
            let event = HistoryEvent {
                holder: Some("a".to_owned()),
                token: Some(Token(9)),
                successor: Some("b".to_owned()),
                note: Some("b is at position 3:7".to_owned()),
                ..HistoryEvent::new(HistoryKind::Failover { max_loss_ms }, group_lock_key("orders"))
            };
            let clock = LedgerTime::default();
            let entry = HistoryEntry { seq: 1, clock, coalesced: 0, event, unix_ms: 5 };
            let text = format!(
                "Failover of group orders from a to b, epoch 9: {loss} (b is at position 3:7)."
            );
            assert_eq!(describe(&entry), (level, text));
        }
    }
}
