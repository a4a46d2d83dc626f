//! The limits on what a member keeps for its clients outside the ledger, and the clients' quotas of
//! them.

use std::marker::PhantomData;

use crate::base::account::{Account, Holding};
use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{Error, Result, Status};
use crate::ledger::{AclTable, check_quota_of, quota_of};

/// A limit for all clients of a member together.
pub(super) struct MemberLimit {
    pub holding: Holding,
    /// Names the limit in an error.
    name: &'static str,
    max: u64,
}

pub(super) const WATCHES: MemberLimit =
    MemberLimit { holding: Holding::Watches, name: "bytes in watches", max: 512 << 20 };
pub(super) const CHANGES: MemberLimit =
    MemberLimit { holding: Holding::Changes, name: "bytes in unsent changes", max: 256 << 20 };

/// Returns a client's quota in percent. A client without a certificate could use any name.
pub(super) fn quota_percent(acl: &AclTable, client: Option<&str>) -> u32 {
    client.map_or(100, |client| acl.quota(client))
}

impl MemberLimit {
    /// Returns whether a client with a quota of `percent` may use `more`.
    pub fn has_room(&self, account: &Account, percent: u32, more: u64) -> bool {
        account.used_by_all(self.holding) + more <= self.max
            && account.used(self.holding) + more <= quota_of(self.max, percent)
    }

    /// Like [`MemberLimit::has_room`].
    ///
    /// # Errors
    /// [`Status::Limit`].
    pub fn check(&self, account: &Account, percent: u32, more: u64) -> Result<()> {
        let MemberLimit { holding, name, max } = *self;
        if account.used_by_all(holding) + more > max {
            let message = format!("{name}: limit of {max} reached for all clients of this member");
            return Err(Error::new(Status::Limit, message));
        }
        check_quota_of((name, max), (account.name(), percent), account.used(holding), more)
    }
}

/// A part of a request that has to wait. It waits in its encoded form, for which the request was
/// charged: a decoded list of short items is many times larger.
pub(super) struct Parked<T>(Vec<u8>, PhantomData<fn() -> T>);

impl<T: Encode + Decode<()>> Parked<T> {
    pub fn new(value: T) -> Result<Parked<T>> {
        Ok(Parked(codec::encode(EnvelopeKind::Client, &value)?, PhantomData))
    }

    pub fn get(&self) -> Result<T> {
        codec::decode(EnvelopeKind::Client, &self.0, self.0.len())
    }
}
