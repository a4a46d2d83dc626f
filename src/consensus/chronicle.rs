//! [`ClusterChronicle`]: describes leader and membership changes for operators.

use std::collections::BTreeMap;

use super::encoding::LogPosition;
use super::types::StoredMembership;

/// The leader and membership that were last reported.
#[derive(Default)]
pub(super) struct ClusterChronicle {
    /// Raft ID and term of the last leader.
    leader: Option<(u64, u64)>,
    /// Log position of the membership in `members`.
    seated_at: Option<LogPosition>,
    /// Member names, each mapped to whether the member is a voter.
    members: BTreeMap<String, bool>,
}

impl ClusterChronicle {
    /// Returns one message per change since the last call. All members describe a change with the
    /// same text. The membership found at startup is not reported.
    pub fn changes(
        &mut self,
        leader: Option<u64>,
        term: u64,
        members: &StoredMembership,
    ) -> Vec<String> {
        let mut changes = Vec::new();
        let seated_at = members.log_id().map(LogPosition::from);
        if seated_at != self.seated_at {
            let voters: Vec<u64> = members.voter_ids().collect();
            let row = |(number, member): (&u64, &super::types::MemberIdentity)| {
                (member.name.clone(), voters.contains(number))
            };
            let before = std::mem::replace(&mut self.members, members.nodes().map(row).collect());
            if !before.is_empty() {
                changes.extend(differences(&before, &self.members));
            }
            self.seated_at = seated_at;
        }
        if let Some(leader) = leader
            && self.leader != Some((leader, term))
            && let Some(member) = members.get_node(&leader)
        {
            self.leader = Some((leader, term));
            changes.push(format!("{} is the leader in term {term}.", member.name));
        }
        changes
    }
}

fn differences(before: &BTreeMap<String, bool>, now: &BTreeMap<String, bool>) -> Vec<String> {
    let changed = now.iter().filter_map(|(name, votes)| match (before.get(name), votes) {
        (None, true) => Some(format!("{name} joined as a voter.")),
        (None, false) => Some(format!("{name} joined as a learner.")),
        (Some(false), true) => Some(format!("{name} was promoted to voter.")),
        _ => None,
    });
    let gone = before.keys().filter(|name| !now.contains_key(*name));
    changed.chain(gone.map(|name| format!("{name} was removed from the cluster."))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_membership_change_is_reported_once() {
        let seen = |rows: &[(&str, bool)]| {
            rows.iter().map(|(name, votes)| ((*name).to_owned(), *votes)).collect()
        };
        let before = seen(&[("a", true), ("b", false), ("c", true)]);
        let now = seen(&[("a", true), ("b", true), ("d", false)]);
        let told = [
            "b was promoted to voter.",
            "d joined as a learner.",
            "c was removed from the cluster.",
        ];
        assert_eq!(differences(&before, &now), told);
        assert!(differences(&now, &now).is_empty());
    }
}
