//! The alert rules for the Raft members: their quorum, their processes and their disks.

use std::time::Duration;

use super::alerts::{Finding, VoterCounts, command, machine_finding, path_argument, voter_counts};
use super::format::{escaped, format_duration, name_argument, responding_members, shell_quote};
use super::view::{MemberRow, StatusView};

/// Alert when p99 fsync latency exceeds this.
const SLOW_FSYNC: Duration = Duration::from_millis(50);

/// Returns the command that tests a member's machine, including the disk if the member has a data
/// directory.
fn doctor(member: &MemberRow) -> String {
    match &member.process.data_dir {
        None => "tenure doctor".to_owned(),
        Some(data_dir) => format!("tenure doctor --data-dir {}", shell_quote(data_dir)),
    }
}

/// Says why a node that responds is waiting to join the cluster, in a status without a leader.
pub(super) fn waiting_to_join(status: &StatusView) -> Option<String> {
    // Without a leader, a responding member has an `error` only while it is waiting.
    let mut responded = status.members.iter().filter(|member| member.round_trip.is_some());
    let (name, reason) =
        responded.find_map(|member| Some((&member.name, member.error.as_ref()?)))?;
    Some(format!("{} is not a member yet: {reason}.", escaped(name)))
}

pub(super) fn no_quorum(status: &StatusView) -> Vec<Finding> {
    if status.leader.is_some() || !status.is_cluster() {
        return Vec::new();
    }
    let VoterCounts { responding, quorum, total, .. } = voter_counts(status);
    let (title, text) = if let Some(text) = waiting_to_join(status) {
        ("No leader".to_owned(), text)
    } else if status.whole_cluster && responding == 0 {
        let errors = Vec::from_iter(status.members.iter().filter_map(|m| m.error.as_deref()));
        let causes = if errors.is_empty() { "no response".to_owned() } else { errors.join("; ") };
        ("No member is reachable".to_owned(), format!("Cause: {causes}."))
    } else if status.whole_cluster && responding < quorum {
        let text = format!(
            "A quorum requires {quorum} members. Start the other members with their existing data \
             directories. Do not wipe a directory: a member that has lost its state is rejected."
        );
        (format!("No quorum: {}", responding_members(responding, total)), text)
    } else {
        let text = "Locks and leases cannot be acquired or renewed. An election takes less than \
             a second; if the alert persists, check the members.";
        ("No leader".to_owned(), text.to_owned())
    };
    vec![Finding { title, text, fix: command(status, "member list"), ..Finding::default() }]
}

pub(super) fn no_fault_tolerance(status: &StatusView) -> Vec<Finding> {
    let VoterCounts { healthy, unknown, quorum, total, .. } = voter_counts(status);
    if !status.whole_cluster || status.leader.is_none() || total < 2 || healthy + unknown > quorum {
        return Vec::new();
    }
    vec![Finding {
        title: "The cluster cannot tolerate a member failure".to_owned(),
        text: format!(
            "{healthy} of {total} voters are healthy, and a quorum requires {quorum}. One more \
             failure makes the cluster unavailable."
        ),
        fix: command(status, "member list"),
        ..Finding::default()
    }]
}

pub(super) fn poisoned(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let cause = member.poisoned.as_ref()?;
        let title = format!("{} is poisoned and rejects all calls", escaped(&member.name));
        let text = format!("Cause: {cause}. Fix the cause and restart the process.");
        Some(machine_finding(&member.name, title, &text, doctor(member)))
    };
    status.members.iter().filter_map(finding).collect()
}

pub(super) fn unreachable(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| Finding {
        node: Some(member.name.clone()),
        subject: None,
        title: format!("{} is unreachable", escaped(&member.name)),
        text: "Restart the process with its existing data directory, or check the network. If \
               the member has gates, they close when their leases expire."
            .to_owned(),
        fix: command(status, "member list"),
    };
    status.members.iter().filter(|member| member.is_unreachable()).map(finding).collect()
}

pub(super) fn lagging(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| Finding {
        node: Some(member.name.clone()),
        subject: None,
        title: format!("{} is not replicating the log or cannot commit", escaped(&member.name)),
        text: format!(
            "The member responds, but cannot be relied on for a quorum. Unless it is catching up \
             after a restart, check its disk, that it can reach the leader, and that the leader \
             can reach it at {}.",
            member.address
        ),
        fix: command(status, "member list"),
    };
    status.members.iter().filter(|member| member.is_lagging()).map(finding).collect()
}

pub(super) fn diverged(status: &StatusView) -> Vec<Finding> {
    let digests_at = |index: u64| {
        status.members.iter().filter_map(move |m| Some((m, m.decision_digests.get(&index)?)))
    };
    let differ_at = |index: &u64| {
        let first = digests_at(*index).next().map(|(_, digest)| digest);
        digests_at(*index).any(|(_, digest)| Some(digest) != first)
    };
    // The more members have the index, the better the majority tells which of them is wrong.
    let indexes = status.members.iter().flat_map(|member| member.decision_digests.keys().copied());
    let differences = indexes.filter(differ_at).map(|index| (digests_at(index).count(), index));
    let Some((compared, index)) = differences.max() else { return Vec::new() };
    let agreeing = |digest: &String| digests_at(index).filter(|(_, d)| *d == digest).count();
    let has_majority = digests_at(index).any(|(_, digest)| 2 * agreeing(digest) > compared);
    let advice = if has_majority {
        "It may name other primaries or lock holders than the rest. Copy the data directory of \
         every member, and then remove this one. Do not restart it."
    } else {
        "No majority agrees, so it is not known which member is right. Start those that are down."
    };
    let finding = |(member, _): (&MemberRow, _)| Finding {
        node: Some(member.name.clone()),
        subject: None,
        title: format!("{} disagrees with other members", escaped(&member.name)),
        text: format!("Its decisions up to log index {index} differ. {advice}"),
        fix: if has_majority {
            command(status, &format!("member remove {}", name_argument(&member.name)))
        } else {
            command(status, "member list")
        },
    };
    digests_at(index).filter(|(_, digest)| 2 * agreeing(digest) <= compared).map(finding).collect()
}

pub(super) fn entries_skipped(status: &StatusView) -> Vec<Finding> {
    let skipping = status.members.iter().filter(|member| member.skipped_entries > 0);
    let finding = |member: &MemberRow| Finding {
        node: Some(member.name.clone()),
        subject: None,
        title: format!("{} skipped log entries", escaped(&member.name)),
        text: format!(
            "Undecodable entries: {}. All members skip the same entries, so they remain \
             consistent. Keep the data directory and report this as a bug.",
            member.skipped_entries,
        ),
        fix: Some("tenure version".to_owned()),
    };
    skipping.map(finding).collect()
}

pub(super) fn disk_full(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let title = format!("The disk of {} is full", escaped(&member.name));
        let text = "The member rejects new sessions and locks, but still renews existing ones. \
                    Free up space in its data directory.";
        let fix = format!("df -h {}", path_argument(member.process.data_dir.as_deref()));
        machine_finding(&member.name, title, text, fix)
    };
    status.members.iter().filter(|member| member.disk_full).map(finding).collect()
}

pub(super) fn disk_slow(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let p99 = member.fsync_p99.filter(|p99| *p99 > SLOW_FSYNC)?;
        let title = format!("The disk of {} is slow", escaped(&member.name));
        let text = format!(
            "Recent p99 fsync latency is {}. It delays every lock acquisition and lease renewal.",
            format_duration(p99),
        );
        Some(machine_finding(&member.name, title, &text, doctor(member)))
    };
    status.members.iter().filter_map(finding).collect()
}

pub(super) fn ops_listen_failed(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let error = member.ops_listen_error.as_ref()?;
        Some(Finding {
            node: Some(member.name.clone()),
            subject: None,
            title: format!("{} cannot bind its ops_listen address", escaped(&member.name)),
            text: format!(
                "Health probes may be reaching another process. The node retries every second. \
                 {error}"
            ),
            fix: Some("ops_listen = 127.0.0.1:7081".to_owned()),
        })
    };
    status.members.iter().filter_map(finding).collect()
}
