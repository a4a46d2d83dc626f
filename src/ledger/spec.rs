//! What a request asks of a lock. These types are persisted; see [`super::command`].

use crate::base::codec::{Decode, Encode};

/// The sharing mode of a lock.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, serde::Serialize,
)]
#[serde(rename_all = "snake_case")]
pub enum LockMode {
    /// A single holder.
    #[default]
    Exclusive,
    /// Up to [`super::HOLDERS_MAX`] shared holders. Conflicts with an exclusive holder.
    Shared,
    /// A counting semaphore: the grant takes `units` of its `limit` units. All users of the key
    /// must specify the same limit.
    Semaphore {
        /// Number of units that this grant takes; at least 1.
        units: u32,
        /// The semaphore's capacity.
        limit: u32,
    },
}

/// How a grant is renewed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum RenewalMode {
    /// Each session renewal also renews the grant. The grant expires if the session is not renewed
    /// within the grant's TTL.
    #[default]
    Session,
    /// Only [`super::Op::Renew`] renews the grant. Even so, the grant cannot outlive its session.
    Manual,
    /// Like `Session`, but for a gate's lease. If the lease is revoked, the gate may still be
    /// admitting writes. The ledger therefore reassigns the lease only after the holder has
    /// released the lease or the lease has expired.
    Gate,
}

/// The requested parameters of a grant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Spec {
    /// Exclusive, shared or semaphore.
    pub mode: LockMode,
    /// The grant's TTL, in ms.
    pub ttl_ms: u32,
    /// How the grant is renewed.
    pub renew: RenewalMode,
    /// The lock-delay, in ms: how long the key stays unavailable after this grant expires or is
    /// forcibly released. It does not apply after a normal release.
    pub lock_delay_ms: u32,
    /// Opaque holder-defined data, visible to anyone who queries the lock.
    pub metadata: Vec<u8>,
}

impl Default for Spec {
    fn default() -> Spec {
        Spec {
            mode: LockMode::Exclusive,
            ttl_ms: 10_000,
            renew: RenewalMode::Session,
            lock_delay_ms: 0,
            metadata: Vec::new(),
        }
    }
}

/// Maximum length of the reason in [`super::Op::Revoke`], in bytes.
pub const REVOKE_REASON_MAX: usize = 256;

/// Lock wait timeout, in ms. `None` or 0 means do not wait. `u64::MAX` means wait for the lifetime
/// of the session.
pub type WaitLimit = Option<u64>;
