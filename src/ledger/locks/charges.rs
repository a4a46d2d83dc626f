//! What the lock table keeps for each session name: grants, waiters, and the lock-delays that
//! remain of them.
//!
//! A lock with a long key and metadata takes ten times the memory of a plain one, so the table also
//! counts bytes. No rule depends on these counts. Members read them to admit requests.

use crate::base::{FeatureLevel, Key};

use super::super::context::OpContext;
use super::slab::{NONE, PackedKey};
use super::table::LockTable;
use super::timer::ExpiryTarget;

/// What a grant or a lock-delay counts for, if its key is short and it has no metadata.
pub(crate) const LOCK_BYTES: u64 = 256;
/// The first level whose snapshots name the session that a lock-delay remains of.
const DELAY_OWNERS: FeatureLevel = FeatureLevel(3);

/// Returns what a request for one key counts for.
pub(crate) fn request_bytes(key: &Key, metadata: &[u8], may_wait: bool) -> u64 {
    let key_bytes = if key.borrowed().words().is_some() { 0 } else { long_key(key.as_bytes()) };
    let waiting = if may_wait { LOCK_BYTES + key_bytes } else { 0 };
    LOCK_BYTES + key_bytes + metadata.len() as u64 + waiting
}

/// A long key is in the hash table and in the ordered index.
fn long_key(key: &[u8]) -> u64 {
    2 * key.len() as u64
}

impl LockTable {
    /// Returns what a key adds to the [`LOCK_BYTES`] of each of its records.
    #[inline(always)]
    pub(super) fn key_bytes(&self, entry: u32) -> u64 {
        match &self.entries[entry].name {
            PackedKey::Long(bytes) => long_key(bytes),
            PackedKey::Short(_) | PackedKey::Vacant => 0,
        }
    }

    /// Returns what a waiter counts for beyond a grant. The indexes of the queues take as much
    /// again.
    pub(super) fn waiter_bytes(&self, entry: u32) -> u64 {
        LOCK_BYTES + self.key_bytes(entry)
    }

    /// Replaces a key's lock-delay. `id` orders its timer, and `owner` is the index of the session
    /// name that it is charged to.
    pub(super) fn set_delay(
        &mut self,
        cx: &mut OpContext<'_>,
        entry: u32,
        (until, id): (u64, u64),
        owner: Option<u32>,
    ) {
        // A member that has restored a snapshot must know the same owners as the others.
        let owner = owner.filter(|_| cx.common.level >= DELAY_OWNERS);
        // Charge first: the end of the old delay could remove the owner's name.
        cx.sessions.names.add_delay(owner, self.key_bytes(entry));
        self.clear_delay(cx, entry);
        let details = self.key_details_mut(entry);
        (details.delay_until, details.delay_id) = (until, id);
        details.delay_owner = owner.unwrap_or(NONE);
        self.arm(cx, ExpiryTarget::Delay(self.entries[entry].details), until);
    }

    /// Ends a key's lock-delay, if it has one.
    pub(super) fn clear_delay(&mut self, cx: &mut OpContext<'_>, entry: u32) {
        let Some(details) = self.key_details(entry).filter(|x| x.delay_until != 0) else { return };
        cx.sessions.names.remove_delay(details.delay_owner(), self.key_bytes(entry));
        self.disarm(ExpiryTarget::Delay(self.entries[entry].details));
        self.key_details_mut(entry).delay_until = 0;
    }
}
