//! `tenure shard list`.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};
use tenure::Node;
use tenure::replication::{
    ExplainSubject, Explanation, GroupStatus, MigrationStatus, MigrationSubject, NodeState,
    RangeStatus, ReplicaState, ReplicaStatus, ServerStatus, ShardRange, Shards, format_ranges,
};

use crate::commands::group::status::NO_GROUPS;
use crate::error::Result;
use crate::name::{Name, escaped_json};
use crate::output::{Output, table_lines};

/// Lists of shard ranges are truncated to keep lines within this many characters. Names are never
/// truncated, so that they can be pasted into a command.
const LINE_WIDTH: usize = 100;
/// Minimum width of the RANGES column in characters. It applies even if the line then exceeds
/// `LINE_WIDTH`.
const GROUP_RANGES_MIN_WIDTH: usize = 12;
/// Maximum width of a migration's list of shard ranges, in characters.
const MIGRATION_RANGES_WIDTH: usize = 40;

const GROUP_COLUMNS: &[&str] = &["group", "primary", "replicas", "shards", "ranges"];
const MIGRATION_COLUMNS: &[&str] = &["migration", "step", "shards", "from", "to", "copied"];

#[derive(Serialize)]
struct Placement {
    ranges: Vec<RangeStatus>,
    groups: Vec<GroupStatus>,
    nodes: Vec<ServerStatus>,
    migrations: Vec<MigrationStatus>,
    explain: Vec<Explanation>,
}

pub(super) fn print(client: &Node, shards: &Shards, out: &Output) -> Result<()> {
    let placement = Placement {
        ranges: shards.ranges()?,
        groups: client.groups().list()?,
        nodes: client.servers().list()?,
        migrations: shards.migrations()?.open,
        explain: shards.explain(ExplainSubject::All)?,
    };
    out.lines(&escaped_json(&placement)?, placement.lines()?)
}

impl Placement {
    fn lines(&self) -> Result<Vec<String>> {
        let mut lines = self.shard_lines()?;
        if !self.migrations.is_empty() {
            let rows: Vec<Value> = self.migrations.iter().map(migration_row).collect();
            lines.push(String::new());
            lines.extend(table_lines(&rows, MIGRATION_COLUMNS)?);
        }
        let spare = self.nodes.iter().filter(|node| node.alive && node.groups.is_empty());
        let spare: Vec<_> = spare.map(spare_label).collect();
        if !spare.is_empty() {
            lines.push(format!("unassigned nodes: {}", spare.join(", ")));
        }
        let inactive = self.nodes.iter().filter(|node| node.state != NodeState::Active);
        let notes: Vec<_> = inactive
            .map(|node| format!("{} is {}", Name::new(&node.name), node.state.as_str()))
            .chain(self.explain.iter().map(super::describe))
            .collect();
        if !notes.is_empty() {
            lines.push(String::new());
            lines.extend(notes);
        }
        Ok(lines)
    }

    /// Returns the table of groups, followed by the shards that belong to no group.
    fn shard_lines(&self) -> Result<Vec<String>> {
        let mut owned: BTreeMap<Option<&str>, Vec<ShardRange>> = BTreeMap::new();
        for range in &self.ranges {
            owned.entry(range.group.as_deref()).or_default().push(range.shards);
        }
        let mut rows: Vec<Value> = self.groups.iter().map(group_row).collect();
        // The ranges column is last and still empty. The heading's length, minus the word RANGES,
        // is therefore the width of the other columns.
        let heading = table_lines(&rows, GROUP_COLUMNS)?.first().map_or(0, String::len);
        let room = LINE_WIDTH.saturating_sub(heading - "RANGES".len()).max(GROUP_RANGES_MIN_WIDTH);
        for (row, group) in rows.iter_mut().zip(&self.groups) {
            let ranges = owned.get(&Some(group.name.as_str())).map_or(&[][..], Vec::as_slice);
            row["ranges"] = truncated(format_ranges(ranges), room).into();
        }
        let mut lines = if rows.is_empty() {
            vec![NO_GROUPS.to_owned()]
        } else {
            table_lines(&rows, GROUP_COLUMNS)?
        };
        let unassigned = owned.get(&None).map(|ranges| format_ranges(ranges));
        lines.extend(unassigned.map(|r| truncated(format!("unassigned shards: {r}"), LINE_WIDTH)));
        Ok(lines)
    }
}

fn group_row(group: &GroupStatus) -> Value {
    let replicas: Vec<String> = group.replicas.iter().map(replica_label).collect();
    json!({
        "group": Name::new(&group.name),
        "primary": group.primary.as_ref().map(Name::new),
        "replicas": replicas.join(" "),
        "shards": group.shards,
    })
}

fn replica_label(replica: &ReplicaStatus) -> String {
    let node = Name::new(&replica.node);
    match replica.state {
        ReplicaState::Primary | ReplicaState::InSync => node.to_string(),
        state => format!("{node}({state})"),
    }
}

fn spare_label(server: &ServerStatus) -> String {
    let mut label = Name::new(&server.name).to_string();
    if let Some(position) = server.position {
        label += &format!(" (position {position})");
    }
    if let Some(reason) = &server.unhealthy {
        label += &format!(" (unhealthy: {reason})");
    }
    label
}

fn migration_row(migration: &MigrationStatus) -> Value {
    let subject = match &migration.subject {
        MigrationSubject::Shards { shards, .. } => {
            truncated(format_ranges(shards), MIGRATION_RANGES_WIDTH)
        }
        MigrationSubject::Replica { group, .. } => format!("replica of {}", Name::new(group)),
    };
    let percent = (100 * u128::from(migration.copied)).checked_div(migration.total.into());
    json!({
        "migration": migration.id,
        "step": migration.step,
        "shards": subject,
        "from": migration.subject.source().map(Name::new),
        "to": migration.subject.target().map(Name::new),
        "copied": percent.map(|percent| format!("{percent} %")),
    })
}

/// Shortens ASCII text to `width` characters.
fn truncated(mut text: String, width: usize) -> String {
    if text.len() > width {
        text.replace_range(width - "...".len().., "...");
    }
    text
}
