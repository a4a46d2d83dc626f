//! [`ClusterChangeTracker`]: describes leader and membership changes for operators.

use std::collections::BTreeMap;

use crate::base::CollectTree;
use crate::consensus::log::encoding::RaftPosition;
use crate::consensus::types::{MemberIdentity, StoredMembership};

/// Remembers the leader and membership that were last reported, in order to detect changes.
#[derive(Default)]
pub(crate) struct ClusterChangeTracker {
    /// Raft ID and term of the last leader.
    leader: Option<(u64, u64)>,
    /// Number of leaders so far. A member that is elected again counts again.
    pub leader_count: u64,
    /// Log position of the membership in `members`.
    membership_position: Option<RaftPosition>,
    /// Member names, each mapped to whether the member is a voter.
    members: BTreeMap<String, bool>,
    /// The members with their addresses, by Raft ID.
    addresses: BTreeMap<u64, MemberIdentity>,
}

impl ClusterChangeTracker {
    /// Returns one message per change since the last call. The membership found at startup is not
    /// reported.
    pub fn changes(
        &mut self,
        leader: Option<u64>,
        term: u64,
        members: &StoredMembership,
    ) -> Vec<String> {
        let mut changes = Vec::new();
        let membership_position = members.log_id().map(RaftPosition::from);
        if membership_position != self.membership_position {
            let voters: Vec<u64> = members.voter_ids().collect();
            let row = |(raft_id, member): (&u64, &MemberIdentity)| {
                (member.name.clone(), voters.contains(raft_id))
            };
            let before =
                std::mem::replace(&mut self.members, members.nodes().map(row).collect_tree());
            if !before.is_empty() {
                changes.extend(differences(&before, &self.members));
            }
            let addresses =
                members.nodes().map(|(id, member)| (*id, member.clone())).collect_tree();
            let before = std::mem::replace(&mut self.addresses, addresses);
            changes.extend(moves(&before, &self.addresses));
            self.membership_position = membership_position;
        }
        if let Some(leader) = leader
            && self.leader != Some((leader, term))
            && let Some(member) = members.get_node(&leader)
        {
            self.leader = Some((leader, term));
            self.leader_count += 1;
            changes.push(format!("{} is the leader in term {term}.", member.name));
        }
        changes
    }
}

fn differences(before: &BTreeMap<String, bool>, now: &BTreeMap<String, bool>) -> Vec<String> {
    let changed = now.iter().filter_map(|(name, is_voter)| match (before.get(name), is_voter) {
        (None, true) => Some(format!("{name} joined as a voter.")),
        (None, false) => Some(format!("{name} joined as a learner.")),
        (Some(false), true) => Some(format!("{name} was promoted to voter.")),
        _ => None,
    });
    let removed = before.keys().filter(|name| !now.contains_key(*name));
    changed.chain(removed.map(|name| format!("{name} was removed from the cluster."))).collect()
}

fn moves(
    before: &BTreeMap<u64, MemberIdentity>,
    now: &BTreeMap<u64, MemberIdentity>,
) -> Vec<String> {
    let moved = now.iter().filter(|(id, member)| before.get(id).is_some_and(|old| old != *member));
    let describe = |MemberIdentity { name, address, client_address, .. }: &MemberIdentity| {
        match client_address.as_str() {
            "" => format!("{name} moved to {address}."),
            _ => format!("{name} moved to {address}, and serves clients at {client_address}."),
        }
    };
    moved.map(|(_, member)| describe(member)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_membership_change_is_reported_once() {
        let members = |rows: &[(&str, bool)]| {
            rows.iter().map(|(name, is_voter)| ((*name).to_owned(), *is_voter)).collect()
        };
        let before = members(&[("a", true), ("b", false), ("c", true)]);
        let now = members(&[("a", true), ("b", true), ("d", false)]);
        let expected = [
            "b was promoted to voter.",
            "d joined as a learner.",
            "c was removed from the cluster.",
        ];
        assert_eq!(differences(&before, &now), expected);
        assert!(differences(&now, &now).is_empty());
    }
}
