//! `tenure events`: lists recent cluster events, one per line.

use std::collections::HashMap;
use std::time::Duration;

use tenure::base::escape::escape;
use tenure::ledger::{HISTORY_WATCH_KEY, HistoryRange};
use tenure::status::events::{ClusterEvent, MemberEvent, events};

use crate::context::Context;
use crate::error::{Exit, Result};
use crate::signals;
use crate::time::{self, local_time};

/// Maximum interval between polls. A watch reports new ledger events at once, but only a poll finds
/// the events that each member keeps in memory.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of events that [`SeenEvents`] remembers.
const SEEN_MAX: usize = 10_000;

#[derive(clap::Args)]
pub struct Args {
    /// Keep running and print new events
    #[arg(short, long)]
    follow: bool,
    /// Show the last N events
    #[arg(long, value_name = "N", default_value_t = 50)]
    limit: usize,
    /// Timeout for each member's response
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = time::duration)]
    timeout: Duration,
}

/// Deduplicates the events that members report. These events have no sequence number, and each
/// report from a member repeats its earlier events.
#[derive(Debug, Default)]
struct SeenEvents {
    /// The time at which each event last occurred. The key is the event's member and text.
    latest_ms: HashMap<(Option<String>, String), u64>,
}

impl SeenEvents {
    /// Records an event, and returns whether it is new. Pass the events of a report oldest first.
    fn insert(&mut self, event: &MemberEvent) -> bool {
        if self.latest_ms.len() >= SEEN_MAX {
            let oldest_ms = self.latest_ms.values().copied().min();
            self.latest_ms.retain(|_, at_ms| Some(*at_ms) != oldest_ms);
        }
        let key = (event.member.clone(), event.text.clone());
        let previous_ms = self.latest_ms.get(&key).copied();
        self.latest_ms.insert(key, event.at_ms.max(previous_ms.unwrap_or(0)));
        previous_ms.is_none_or(|previous_ms| event.at_ms > previous_ms)
    }
}

pub fn run(args: &Args, context: &Context) -> Result<Exit> {
    let (client, out) = (context.connect()?, &context.out);
    // Open the watch before the first poll, so that no notification is missed.
    let watch = args.follow.then(|| client.watch(HISTORY_WATCH_KEY)).transpose()?;
    let mut seen = SeenEvents::default();
    let (mut after, mut limit, mut last_error) = (0, args.limit, None);
    loop {
        let range = HistoryRange { after, ..HistoryRange::latest(limit as u64) };
        let mut page = events(&client, range, args.timeout);
        signals::check()?;
        page.events.retain(|event| match event {
            ClusterEvent::Ledger(_) => true,
            ClusterEvent::Member(event) => seen.insert(event),
        });
        let skipped = page.events.len().saturating_sub(limit);
        for event in page.events.drain(skipped..).map(escape_names) {
            out.value(&event, line(&event))?;
        }
        if let Some(error) = page.error.as_ref()
            && page.error != last_error
        {
            out.error("UNAVAILABLE", format_args!("cannot read the history: {error}"));
        }
        let Some(watch) = &watch else {
            return Ok(if page.error.is_some() { Exit::UNAVAILABLE } else { Exit::SUCCESS });
        };
        after = page.last;
        limit = usize::MAX;
        last_error = page.error;
        watch.next(Some(POLL_INTERVAL))?;
    }
}

/// Escapes the node IDs in an event. The event's text and lock key are already escaped.
pub(super) fn escape_names(mut event: ClusterEvent) -> ClusterEvent {
    let names: Vec<&mut String> = match &mut event {
        ClusterEvent::Ledger(event) => {
            let positions = std::mem::take(&mut event.positions).into_iter();
            event.positions = positions.map(|(node, at)| (escape(node.as_bytes()), at)).collect();
            let names =
                [&mut event.holder, &mut event.successor, &mut event.caller, &mut event.group];
            names.into_iter().flatten().collect()
        }
        ClusterEvent::Member(event) => event.member.iter_mut().collect(),
    };
    for name in names {
        *name = escape(name.as_bytes());
    }
    event
}

fn line(event: &ClusterEvent) -> String {
    let time = local_time(event.at_ms());
    match event {
        ClusterEvent::Member(MemberEvent { member: Some(member), text, .. }) => {
            format!("{time}  {member}: {text}")
        }
        ClusterEvent::Member(MemberEvent { text, .. }) => format!("{time}  {text}"),
        ClusterEvent::Ledger(event) => format!("{time}  {}", event.text),
    }
}

#[cfg(test)]
mod tests {
    use tenure::node::EventLevel;

    use super::*;

    #[test]
    fn repeated_report_has_no_new_events() {
        let event = |at_ms, member: Option<&str>| MemberEvent {
            at_ms,
            level: EventLevel::Ok,
            text: "text".to_owned(),
            member: member.map(str::to_owned),
        };
        let report = [event(5, None), event(6, Some("a")), event(7, Some("a"))];
        let mut seen = SeenEvents::default();
        assert!(report.iter().all(|event| seen.insert(event)));
        assert!(!report.iter().any(|event| seen.insert(event)));
        assert!(seen.insert(&event(9, Some("a"))));
    }
}
