//! The keys that seal gossip datagrams, and their rotation.

use super::GOSSIP_KEYS_MAX;
use super::op::GossipRefusal;
use crate::base::codec::{Decode, Encode};

/// Age at which a new key is due, and time for which a former one is kept, ms.
const DAY_MS: u64 = 86_400_000;
/// Time after which every process knows a new key, ms.
const SPREAD_MS: u64 = 60_000;

/// Bytes of a key. They appear in no log.
#[derive(Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct GossipSecret(pub [u8; 32]);

impl std::fmt::Debug for GossipSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GossipSecret(..)")
    }
}

/// A key that seals datagrams.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GossipKey {
    /// Number of the key, from 1. Never used again.
    pub id: u32,
    /// The key itself.
    pub secret: GossipSecret,
    /// Time of its installation, by the ledger's clock, ms.
    pub since_ms: u64,
}

/// The keys, at most [`GOSSIP_KEYS_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct GossipKeys {
    /// The keys, in the order of their numbers.
    pub keys: Vec<GossipKey>,
    /// Number of the key that seals what is sent; 0 while there is none.
    pub in_use: u32,
    /// Number of the key that is used as soon as every process knows it; 0 for none.
    pub next: u32,
    /// Number of the key that was installed last.
    pub last: u32,
}

/// Change of the keys by an operator.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GossipKeyOp {
    /// Adds a key, with which datagrams can be opened from now on.
    Install(GossipSecret),
    /// Seals datagrams with the key of this number from now on.
    Use(u32),
    /// Removes the key of this number.
    Remove(u32),
    /// Adds a key, uses it after a minute, and removes the former ones after a day.
    Rotate(GossipSecret),
}

impl GossipKeys {
    fn find(&self, id: u32) -> Option<&GossipKey> {
        self.keys.iter().find(|key| key.id == id)
    }

    /// Returns whether a new key has to follow: there is none that is younger than a day, and room
    /// for one.
    pub fn is_due(&self, now_ms: u64) -> bool {
        let latest = self.keys.iter().map(|key| key.since_ms).max();
        self.keys.len() < GOSSIP_KEYS_MAX
            && latest.is_none_or(|since_ms| now_ms >= since_ms + DAY_MS)
    }

    fn install(&mut self, secret: GossipSecret, now_ms: u64) -> Result<u32, GossipRefusal> {
        if let Some(known) = self.keys.iter().find(|key| key.secret == secret) {
            return Ok(known.id);
        }
        if self.keys.len() >= GOSSIP_KEYS_MAX || self.last == u32::MAX {
            return Err(GossipRefusal::Full);
        }
        self.last += 1;
        self.keys.push(GossipKey { id: self.last, secret, since_ms: now_ms });
        if self.in_use == 0 {
            self.in_use = self.last;
        }
        Ok(self.last)
    }

    fn rotate(&mut self, secret: GossipSecret, now_ms: u64) -> Result<u32, GossipRefusal> {
        let (before, id) = (self.last, self.install(secret, now_ms)?);
        if self.last != before && id != self.in_use {
            self.next = id;
        }
        Ok(id)
    }

    /// Carries out a change. Returns the number of the key that it concerns.
    pub(super) fn change(&mut self, op: &GossipKeyOp, now_ms: u64) -> Result<u32, GossipRefusal> {
        match op {
            GossipKeyOp::Install(secret) => self.install(*secret, now_ms),
            GossipKeyOp::Rotate(secret) => self.rotate(*secret, now_ms),
            GossipKeyOp::Use(id) => {
                self.find(*id).ok_or(GossipRefusal::NoKey)?;
                (self.in_use, self.next) = (*id, 0);
                Ok(*id)
            }
            GossipKeyOp::Remove(id) if *id == 0 || *id > self.last => Err(GossipRefusal::NoKey),
            GossipKeyOp::Remove(id) if *id == self.in_use => Err(GossipRefusal::KeyInUse),
            GossipKeyOp::Remove(id) => {
                self.keys.retain(|key| key.id != *id);
                if self.next == *id {
                    self.next = 0;
                }
                Ok(*id)
            }
        }
    }

    /// Returns the time at which [`GossipKeys::advance`] has something to do.
    pub(super) fn deadline(&self) -> Option<u64> {
        let next = self.find(self.next).map(|key| key.since_ms + SPREAD_MS);
        let is_followed = self.keys.iter().any(|key| key.id < self.in_use);
        let in_use = self.find(self.in_use).filter(|_| is_followed);
        next.into_iter().chain(in_use.map(|key| key.since_ms + DAY_MS)).min()
    }

    /// Uses the next key, and removes those before the present one, once it is time.
    pub(super) fn advance(&mut self, now_ms: u64) {
        if self.find(self.next).is_some_and(|key| now_ms >= key.since_ms + SPREAD_MS) {
            (self.in_use, self.next) = (self.next, 0);
        }
        if self.find(self.in_use).is_some_and(|key| now_ms >= key.since_ms + DAY_MS) {
            self.keys.retain(|key| key.id >= self.in_use);
        }
    }
}
