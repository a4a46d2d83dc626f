//! `tenure group history`: lists what has happened to a group, and why.

use tenure::status::events::ClusterEvent;
use tenure::status::{LedgerEvent, LedgerEventKind};

use crate::commands::events::escape_names;
use crate::error::{Exit, Result};
use crate::name::Name;
use crate::output::Output;
use crate::time::local_time;

pub(super) fn print(events: Vec<LedgerEvent>, out: &Output) -> Result<Exit> {
    for event in events {
        let lines = lines(&event);
        out.lines(&escape_names(ClusterEvent::Ledger(Box::new(event))), lines)?;
    }
    Ok(Exit::SUCCESS)
}

fn lines(event: &LedgerEvent) -> Vec<String> {
    let time = local_time(event.at_ms);
    let mut lines = vec![format!("{time}  {}", event.text)];
    if matches!(event.kind, LedgerEventKind::Failover | LedgerEventKind::ElectionBlocked) {
        let positions: Vec<_> =
            event.positions.iter().map(|(node, at)| format!("{} {at}", Name::new(node))).collect();
        lines.push(format!("{}  Positions: {}", " ".repeat(time.len()), positions.join(", ")));
    }
    lines
}
