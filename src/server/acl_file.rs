//! [`AclFile`]: which ACL a member applies, and the record of its `acl_file` in the ledger.
//!
//! The first of these that has a permission rule applies:
//!
//! 1. The ACL that an operator has stored in the cluster.
//! 2. The member's own file. An operator who is locked out can therefore replace it.
//! 3. The file that the ledger has *recorded*.
//!
//! A missing file says nothing about the cluster, so a member without one records nothing. Only the
//! command that removes the ACL erases the record. For the same reason, such a member does not know
//! the ACL until it has caught up with the log, and the others have recorded their file.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use crate::base::sync::lock;
use crate::consensus::ConsensusHandle;
use crate::ledger::replication::GroupId;
use crate::ledger::{AclOp, AclTable, Ledger};

/// A value that is computed again only when one of the `N` ACLs that it depends on is replaced.
#[derive(Default)]
struct AclCache<T, const N: usize>(Mutex<Option<([Arc<AclTable>; N], T)>>);

impl<T: Clone, const N: usize> AclCache<T, N> {
    fn get(&self, acls: [&Arc<AclTable>; N], compute: impl FnOnce() -> T) -> T {
        let mut cached = lock(&self.0);
        cached.take_if(|(sources, _)| !sources.iter().zip(acls).all(|(a, b)| Arc::ptr_eq(a, b)));
        cached.get_or_insert_with(|| (acls.map(Arc::clone), compute())).1.clone()
    }
}

/// A member's `acl_file` setting.
#[derive(Default)]
pub(super) struct AclFile {
    /// Has no rules if the member has no file.
    configured: Arc<AclTable>,
    /// The permissions of [`AclFile::fallback`], with the cluster's quotas.
    combined: AclCache<Arc<AclTable>, 2>,
    /// Whether the recorded file is `configured`.
    is_recorded: AclCache<bool, 1>,
    /// Whether that has been the case at any time since this member caught up.
    was_recorded: AtomicBool,
    /// The group after which [`AclFile::review`] continues; `None` once it is done.
    review: Mutex<Option<GroupId>>,
    /// See [`AclFile::knows_acl`].
    knows_acl: AtomicBool,
}

impl AclFile {
    pub fn new(configured: Arc<AclTable>) -> AclFile {
        AclFile { configured, review: Mutex::new(Some(GroupId::default())), ..AclFile::default() }
    }

    pub fn exists(&self) -> bool {
        !self.configured.allows_all()
    }

    /// Returns the ACL that applies while the cluster's own has no permission rules.
    pub fn fallback(&self, ledger: &Ledger) -> Arc<AclTable> {
        let recorded = ledger.default_acl().filter(|_| !self.exists());
        recorded.unwrap_or_else(|| self.configured.clone())
    }

    /// Returns the ACL that applies. The cluster's quotas apply even if its ACL has nothing else.
    pub fn effective_acl(&self, ledger: &Ledger) -> Arc<AclTable> {
        let cluster = ledger.acl();
        if !cluster.allows_all() {
            return cluster;
        }
        let fallback = self.fallback(ledger);
        if fallback.is_empty() {
            return cluster;
        }
        if cluster.is_empty() {
            return fallback;
        }
        self.combined.get([&cluster, &fallback], || Arc::new(fallback.with_quotas_of(&cluster)))
    }

    /// Returns whether [`AclFile::effective_acl`] is at least as recent as this member's start.
    pub fn knows_acl(&self, member: &ConsensusHandle) -> bool {
        self.knows_acl.load(SeqCst) || (member.has_caught_up() && self.confirm_acl(member))
    }

    /// Like [`AclFile::knows_acl`], for a member that is known to have caught up.
    pub fn confirm_acl(&self, member: &ConsensusHandle) -> bool {
        let is_open = |ledger: &Ledger| self.effective_acl(ledger).allows_all();
        // A follower is connected to the leader, and the leader to a quorum. If only this member
        // lacks the file, it therefore sees one that has it.
        if !self.knows_acl.load(SeqCst)
            && member.read_local(is_open).unwrap_or(true)
            && !member.members_with_acl_file().is_empty()
        {
            return false;
        }
        let has_record = |ledger: &Ledger| !self.fallback(ledger).allows_all();
        if !self.knows_acl.swap(true, SeqCst)
            && !self.exists()
            && member.read_local(has_record).unwrap_or(false)
        {
            tracing::warn!(
                "acl_file is not set, so this member uses the file that the cluster has recorded; \
                 set acl_file, or remove the ACL with `tenure acl remove`"
            );
        }
        true
    }

    /// Logs an error if the file excludes servers that a group needs. Each call checks one page of
    /// groups, until all have been checked once. The file still applies, because ignoring it would
    /// grant permissions that it revokes.
    pub fn review(&self, ledger: &Ledger) {
        let mut cursor = lock(&self.review);
        if let Some(after) = cursor.take()
            && self.exists()
            && ledger.acl().allows_all()
        {
            match self.configured.check_keeps_groups(ledger, after) {
                Ok(next) => *cursor = next,
                Err(error) => tracing::error!(
                    "correct acl_file, or override it with `tenure acl set FILE`: {}",
                    error.message()
                ),
            }
        }
    }

    /// Returns the operation that records this member's file, if the ledger needs it.
    ///
    /// The files differ during a rolling change, and the leader's prevails. A follower records its
    /// own only if it `stands_in` for the leader, and only once, so that two never take turns.
    pub fn record(
        &self,
        recorded: Option<&Arc<AclTable>>,
        is_leader: impl FnOnce() -> bool,
        stands_in: impl FnOnce() -> bool,
    ) -> Option<AclOp> {
        if !self.exists() {
            return None;
        }
        let text = self.configured.text();
        if recorded.is_some_and(|acl| self.is_recorded.get([acl], || acl.text() == text)) {
            self.was_recorded.store(true, SeqCst);
            return None;
        }
        let is_due = is_leader() || (!self.was_recorded.load(SeqCst) && stands_in());
        is_due.then(|| AclOp::SetDefault(text.to_owned()))
    }

    /// Returns the operation that must precede the removal of the cluster's ACL: if no member has a
    /// file any more, the record is erased too. The member must have caught up.
    pub fn erasure(&self, member: &ConsensusHandle) -> Option<AclOp> {
        let has_record = member.read_local(|ledger| !self.fallback(ledger).is_empty()).ok()?;
        (has_record && !self.exists() && member.members_with_acl_file().is_empty())
            .then(|| AclOp::SetDefault(String::new()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::access::tests::{apply, set_acl};
    use super::*;
    use crate::base::SessionId;
    use crate::ledger::{Params, Permission, Request};

    fn file(text: &str) -> AclFile {
        AclFile::new(Arc::new(AclTable::parse(text).unwrap()))
    }

    fn record(ledger: &mut Ledger, op: AclOp) {
        apply(ledger, Request { session: SessionId(0), seq: 0, op: op.into() });
    }

    #[test]
    fn stored_acl_precedes_the_file_and_the_file_precedes_the_record() {
        let [stored, own, recorded] = ["stored * admin", "own * admin", "recorded * admin"];
        for (texts, admins) in [
            ([stored, own, recorded], &["stored"][..]),
            ([stored, "", recorded], &["stored"]),
            (["", own, recorded], &["own"]),
            (["* quota 20%", own, recorded], &["own"]),
            (["", "", recorded], &["recorded"]),
            (["* quota 20%", "", recorded], &["recorded"]),
            (["", "", ""], &["stored", "own", "recorded"]),
        ] {
            let mut ledger = Ledger::new(Params::default());
            set_acl(&mut ledger, texts[0]);
            record(&mut ledger, AclOp::SetDefault(texts[2].into()));
            let acl = file(texts[1]).effective_acl(&ledger);
            let mut names = vec!["stored", "own", "recorded"];
            names.retain(|name| acl.allows(Some(name), Permission::Admin, b""));
            assert_eq!(names, admins, "{texts:?}");
        }
    }

    #[test]
    fn stored_quotas_are_combined_with_the_latest_record() {
        let (file, mut ledger) = (file(""), Ledger::new(Params::default()));
        record(&mut ledger, AclOp::SetDefault("ops * admin\nops quota 30%".into()));
        set_acl(&mut ledger, "ops quota 20%");
        let acl = file.effective_acl(&ledger);
        assert_eq!(acl.quota("ops"), 20);
        assert!(Arc::ptr_eq(&acl, &file.effective_acl(&ledger)), "the ACL must be cached");
        set_acl(&mut ledger, "ops quota 40%");
        assert_eq!(file.effective_acl(&ledger).quota("ops"), 40);
        record(&mut ledger, AclOp::SetDefault("web * admin".into()));
        assert!(!file.effective_acl(&ledger).allows(Some("ops"), Permission::Admin, b""));
    }

    #[test]
    fn differing_files_settle_and_no_missing_file_is_recorded() {
        let [one, two] = ["one * admin", "two * admin"];
        // The first member is the leader.
        for (texts, expected) in [
            ([one, two, ""], &[one][..]),
            (["", one, one], &[one]),
            (["", one, two], &[one, two]),
            (["", "", ""], &[]),
        ] {
            let (files, mut ledger) = (texts.map(file), Ledger::new(Params::default()));
            let mut updates = Vec::new();
            for at in [0, 0, 1, 1, 2, 2].repeat(3) {
                let recorded = ledger.default_acl();
                let op = files[at].record(recorded.as_ref(), || at == 0, || texts[0].is_empty());
                updates.extend(op.clone());
                op.into_iter().for_each(|op| record(&mut ledger, op));
            }
            let expected = expected.iter().map(|text| AclOp::SetDefault(text.to_string()));
            assert_eq!(updates, Vec::from_iter(expected), "{texts:?}");
        }
    }
}
