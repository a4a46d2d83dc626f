//! The gossip keyring and key rotation.
//!
//! Rotation is staged so that receivers know a key before senders use it. A new key is first
//! accepted only for incoming datagrams. After a minute it becomes the active key, which is used
//! for outgoing datagrams. A day after the new key was installed, the older keys are removed.

use super::GOSSIP_KEYS_MAX;
use super::op::GossipOpRejection;
use crate::base::tagged::{self, Decode, Encode};

/// The rotation interval and the retention period for old keys, in ms.
const DAY_MS: u64 = 86_400_000;
/// Time allowed for a new key to reach all participants, in ms.
const PROPAGATION_MS: u64 = 60_000;

/// Secret key material. It is redacted in `Debug` output.
#[derive(Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct GossipSecret(#[cbor(n(0), with = "tagged::bytes")] pub [u8; 32]);

impl std::fmt::Debug for GossipSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GossipSecret(..)")
    }
}

/// A key that protects gossip datagrams.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GossipKey {
    /// The key ID. IDs start at 1 and are never reused.
    #[n(0)]
    pub id: u32,
    /// The key material.
    #[n(1)]
    pub secret: GossipSecret,
    /// The ledger time at which the key was installed, in ms.
    #[n(2)]
    pub since_ms: u64,
}

/// The keyring, which holds at most [`GOSSIP_KEYS_MAX`] keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct GossipKeys {
    /// The keys, sorted by ID.
    #[n(0)]
    pub keys: Vec<GossipKey>,
    /// The ID of the active key, which is used for outgoing datagrams; 0 if there is none.
    #[n(1)]
    pub active: u32,
    /// The ID of the key that becomes active after the propagation delay; 0 if there is none.
    #[n(2)]
    pub pending: u32,
    /// The most recently assigned key ID.
    #[n(3)]
    pub last_id: u32,
}

/// An operator's change to the keyring.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GossipKeyOp {
    /// Adds a key, which is accepted for incoming datagrams from now on.
    #[n(0)]
    Install(#[n(0)] GossipSecret),
    /// Activates the key with this ID for outgoing datagrams.
    #[n(1)]
    Use(#[n(0)] u32),
    /// Removes the key with this ID.
    #[n(2)]
    Remove(#[n(0)] u32),
    /// Adds a key, activates it after a minute, and removes the older keys after a day.
    #[n(3)]
    Rotate(#[n(0)] GossipSecret),
}

impl GossipKeys {
    fn find(&self, id: u32) -> Option<&GossipKey> {
        self.keys.iter().find(|key| key.id == id)
    }

    /// Returns whether a rotation is due: every key is at least a day old, and the keyring has
    /// room.
    pub fn is_rotation_due(&self, now_ms: u64) -> bool {
        let latest = self.keys.iter().map(|key| key.since_ms).max();
        self.keys.len() < GOSSIP_KEYS_MAX
            && latest.is_none_or(|since_ms| now_ms >= since_ms + DAY_MS)
    }

    fn install(&mut self, secret: GossipSecret, now_ms: u64) -> Result<u32, GossipOpRejection> {
        if let Some(existing) = self.keys.iter().find(|key| key.secret == secret) {
            return Ok(existing.id);
        }
        if self.keys.len() >= GOSSIP_KEYS_MAX || self.last_id == u32::MAX {
            return Err(GossipOpRejection::Full);
        }
        self.last_id += 1;
        self.keys.push(GossipKey { id: self.last_id, secret, since_ms: now_ms });
        if self.active == 0 {
            self.active = self.last_id;
        }
        Ok(self.last_id)
    }

    fn rotate(&mut self, secret: GossipSecret, now_ms: u64) -> Result<u32, GossipOpRejection> {
        let (before, id) = (self.last_id, self.install(secret, now_ms)?);
        if self.last_id != before && id != self.active {
            self.pending = id;
        }
        Ok(id)
    }

    /// Applies a change and returns the ID of the affected key.
    pub(super) fn change(
        &mut self,
        op: &GossipKeyOp,
        now_ms: u64,
    ) -> Result<u32, GossipOpRejection> {
        match op {
            GossipKeyOp::Install(secret) => self.install(*secret, now_ms),
            GossipKeyOp::Rotate(secret) => self.rotate(*secret, now_ms),
            GossipKeyOp::Use(id) => {
                self.find(*id).ok_or(GossipOpRejection::NoKey)?;
                (self.active, self.pending) = (*id, 0);
                Ok(*id)
            }
            GossipKeyOp::Remove(id) if *id == 0 || *id > self.last_id => {
                Err(GossipOpRejection::NoKey)
            }
            GossipKeyOp::Remove(id) if *id == self.active => Err(GossipOpRejection::KeyInUse),
            GossipKeyOp::Remove(id) => {
                self.keys.retain(|key| key.id != *id);
                if self.pending == *id {
                    self.pending = 0;
                }
                Ok(*id)
            }
        }
    }

    /// Returns the ledger time at which [`GossipKeys::advance`] next needs to run, in ms.
    pub(super) fn deadline(&self) -> Option<u64> {
        let next = self.find(self.pending).map(|key| key.since_ms + PROPAGATION_MS);
        let has_older_keys = self.keys.iter().any(|key| key.id < self.active);
        let active = self.find(self.active).filter(|_| has_older_keys);
        next.into_iter().chain(active.map(|key| key.since_ms + DAY_MS)).min()
    }

    /// Activates the pending key if its propagation delay has passed. Once the active key is a day
    /// old, removes all older keys.
    pub(super) fn advance(&mut self, now_ms: u64) {
        if self.find(self.pending).is_some_and(|key| now_ms >= key.since_ms + PROPAGATION_MS) {
            (self.active, self.pending) = (self.pending, 0);
        }
        if self.find(self.active).is_some_and(|key| now_ms >= key.since_ms + DAY_MS) {
            self.keys.retain(|key| key.id >= self.active);
        }
    }
}
