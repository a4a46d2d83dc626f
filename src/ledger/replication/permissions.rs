//! What the ACL allows each server, as the replication table records it.
//!
//! A member checks the sender of a request, but placements and elections also choose servers that
//! have sent nothing. Each server's row therefore holds its permissions. The ledger derives them
//! when the server registers, and again when the ACL changes. In a large fleet that takes several
//! entries, during which no command is accepted; see `backlog`.
//!
//! Servers that may serve the same groups elect one rebalancer, under a lock that no other client
//! can acquire. A tenant thus neither depends on another tenant's rebalancer nor can block it.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use super::change::TableChange;
use super::{
    BALANCER_KEY, ClientKind, GroupReplica, GroupRow, NodeRow, ReplicationCommand,
    ReplicationRejection, ReplicationTable, cost, group_lock_key,
};
use crate::base::tagged::{Decode, Encode};
use crate::ledger::{AclTable, Permission};

/// Why a replica without a permission on its group cannot serve.
pub(super) const NOT_PERMITTED: &str = "the server lacks the `serve` permission on this group";

/// A set of groups, collected from *patterns*. Each is an exact name, or a prefix followed by `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct GroupSet(
    /// Each pattern without its `*`, and whether it is a prefix. No pattern covers another, so only
    /// the last one that does not sort after a name can match it.
    #[n(0)]
    BTreeMap<String, bool>,
);

impl FromIterator<String> for GroupSet {
    fn from_iter<I: IntoIterator<Item = String>>(patterns: I) -> GroupSet {
        let mut stems = BTreeMap::new();
        for mut pattern in patterns {
            let is_prefix = pattern.ends_with('*');
            pattern.truncate(pattern.len() - usize::from(is_prefix));
            *stems.entry(pattern).or_default() |= is_prefix;
        }
        let mut last_prefix: Option<String> = None;
        stems.retain(|stem, is_prefix| {
            let is_covered = last_prefix.as_ref().is_some_and(|prefix| stem.starts_with(prefix));
            if *is_prefix && !is_covered {
                last_prefix = Some(stem.clone());
            }
            !is_covered
        });
        GroupSet(stems)
    }
}

impl GroupSet {
    /// Returns the set of all groups.
    pub fn all() -> GroupSet {
        GroupSet::with_prefix("")
    }

    pub(crate) fn with_prefix(prefix: &str) -> GroupSet {
        GroupSet(BTreeMap::from([(prefix.to_owned(), true)]))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of patterns.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn patterns(&self) -> impl Iterator<Item = String> {
        self.0
            .iter()
            .map(|(stem, is_prefix)| [stem.as_str(), if *is_prefix { "*" } else { "" }].concat())
    }

    pub(crate) fn contains(&self, group: &str) -> bool {
        self.covers(group, false)
    }

    /// Returns whether the set has every group that a pattern matches.
    fn covers(&self, stem: &str, is_prefix: bool) -> bool {
        let last = self.0.range::<str, _>((Unbounded, Included(stem))).next_back();
        last.is_some_and(|(own, is_own_prefix)| match is_own_prefix {
            true => stem.starts_with(own),
            false => !is_prefix && stem == own,
        })
    }

    pub(crate) fn is_superset(&self, other: &GroupSet) -> bool {
        other.0.iter().all(|(stem, is_prefix)| self.covers(stem, *is_prefix))
    }

    pub(crate) fn overlaps(&self, other: &GroupSet) -> bool {
        let (small, large) = if self.len() < other.len() { (self, other) } else { (other, self) };
        small.0.iter().any(|(stem, is_prefix)| {
            let mut later = large.0.range::<String, _>(stem..);
            large.contains(stem)
                || *is_prefix && later.next().is_some_and(|(own, _)| own.starts_with(stem))
        })
    }
}

/// A server's permissions on groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ServerPermissions {
    /// The groups on which it has `serve`.
    #[n(0)]
    pub serve: GroupSet,
    /// The groups on which it has `lock`. Only an operator can add it to these.
    #[n(1)]
    pub lock: GroupSet,
    /// Identifies the rebalancer of the groups in `serve`.
    #[n(2)]
    pub balancer_id: u64,
}

impl ServerPermissions {
    fn may_replicate(&self, group: &str) -> bool {
        self.serve.contains(group) || self.lock.contains(group)
    }

    /// Returns the key of the lock that elects the rebalancer; `None` without any `serve`.
    pub(crate) fn balancer_key(&self) -> Option<Vec<u8>> {
        let suffix = format!("/{:016x}", self.balancer_id);
        (!self.serve.is_empty()).then(|| [BALANCER_KEY, suffix.as_bytes()].concat())
    }
}

impl NodeRow {
    /// Returns whether the groups on which the server has `serve` pass `test`. Without an ACL, they
    /// always do.
    pub(crate) fn may_serve(&self, test: impl FnOnce(&GroupSet) -> bool) -> bool {
        self.permissions.as_ref().is_none_or(|permissions| test(&permissions.serve))
    }

    /// Returns whether the server may get the data of `group` without an operator's command.
    pub(crate) fn may_receive(&self, group: &str) -> bool {
        self.may_serve(|groups| groups.contains(group))
    }

    /// Returns whether the server may be a replica of `group`.
    pub(crate) fn may_replicate(&self, group: &str) -> bool {
        self.permissions.as_ref().is_none_or(|permissions| permissions.may_replicate(group))
    }
}

impl ReplicationTable {
    /// Returns whether a running server could be the rebalancer of `group`.
    pub(crate) fn has_balancer(&self, group: &str) -> bool {
        self.nodes.values().any(|node| node.session.is_some() && node.may_receive(group))
    }

    /// Returns whether the ACL has excluded a server from `group`.
    pub(super) fn is_forbidden(&self, group: &GroupRow, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|node| !node.may_replicate(&group.name))
    }

    /// Returns the running servers that `acl` would exclude from a serving group, if the group
    /// would then stop serving, or would lose several possible primaries and could not fail over.
    pub(in crate::ledger) fn needed_servers_excluded_by<'a>(
        &self,
        acl: &AclTable,
        group: &'a GroupRow,
    ) -> Option<Vec<&'a str>> {
        let (primary, key) = (&group.serving()?.node, group_lock_key(&group.name)?);
        let (lost, kept): (Vec<_>, Vec<_>) = group
            .replicas
            .iter()
            .filter(|replica| replica.session.is_some() && !self.is_forbidden(group, &replica.node))
            .partition(|replica| {
                let kind = self.nodes.get(&replica.node).and_then(|node| node.client);
                let client = (kind == Some(ClientKind::Certified)).then_some(replica.node.as_str());
                let allows = |permission| acl.allows(client, permission, key.as_bytes());
                kind.is_some() && !allows(Permission::Serve) && !allows(Permission::Lock)
            });
        let in_sync = |replicas: &[&GroupReplica]| replicas.iter().filter(|r| r.in_sync).count();
        let candidates = |replicas: &[&GroupReplica]| {
            replicas.iter().filter(|r| r.node == *primary || self.can_take_over(group, r)).count()
        };
        let can_elect = candidates(&kept) > 0
            && !group.is_paused
            && (!group.settings.require_majority || 2 * kept.len() >= group.replicas.len());
        let is_needed = lost.iter().any(|replica| replica.node == *primary) && !can_elect
            || in_sync(&lost) > 0 && in_sync(&kept) < group.settings.min_in_sync as usize
            || candidates(&lost) > 1 && candidates(&kept) < 2;
        is_needed.then(|| lost.iter().map(|replica| replica.node.as_str()).collect())
    }

    /// Returns whether shards of `from` may move to `to` without an operator's command.
    pub(crate) fn may_migrate(&self, from: &GroupRow, to: &GroupRow) -> bool {
        self.nodes_of(to).all(|node| node.may_serve(|groups| allows_migration(groups, from, to)))
    }

    /// Checks a command of a rebalancer that may serve `groups`: every group that the command
    /// touches, and every server to which it gives data.
    pub(super) fn check_rebalance(
        &self,
        groups: &GroupSet,
        command: &ReplicationCommand,
    ) -> Result<(), ReplicationRejection> {
        let is_permitted = match command {
            ReplicationCommand::Migrate { ranges, to, .. } => {
                let to = self.group(to).ok_or(ReplicationRejection::NoGroup)?;
                // The command itself fails unless all shards have the owner of the first.
                self.parts(ranges).next().is_none_or(|(_, owner)| {
                    let from = owner.and_then(|id| self.groups.get(&id));
                    from.is_some_and(|from| {
                        allows_migration(groups, from, to) && self.may_migrate(from, to)
                    })
                })
            }
            ReplicationCommand::ChangeReplica { group, change } => {
                let added = change.added().and_then(|node| self.nodes.get(node));
                groups.contains(group) && added.is_none_or(|node| node.may_receive(group))
            }
            ReplicationCommand::Switchover { group, .. } => groups.contains(group),
            ReplicationCommand::Abort(id) => self.migrations.get(id).is_none_or(|row| {
                [row.group(), row.target()].iter().all(|id| groups.contains(self.group_name(*id)))
            }),
            _ => false,
        };
        if is_permitted { Ok(()) } else { Err(ReplicationRejection::NotPermitted) }
    }
}

fn allows_migration(groups: &GroupSet, from: &GroupRow, to: &GroupRow) -> bool {
    groups.contains(&to.name) && groups.contains(&from.name)
}

impl TableChange<'_> {
    /// Records a server's permissions under a new ACL.
    pub(super) fn update_permissions(&mut self, name: &str, acl: &AclTable) {
        let Some(node) = self.table().nodes.get(name) else { return };
        let permissions = acl.server_permissions(name, node.client);
        let has_changed = permissions != node.permissions;
        self.spend(cost::permissions(acl, permissions.as_ref()));
        if has_changed && let Some(node) = self.edit_node(name) {
            node.permissions = permissions;
        }
    }
}
