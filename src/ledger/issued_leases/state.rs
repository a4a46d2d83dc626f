//! [`IssuedLeases`]: the ledger component that stores granter-issued leases.
//!
//! An external controller chooses each lease's holder. The controller's granter records the lease
//! in the ledger before the lease is sent. Only the granter that holds the *granter's lock* may
//! record leases. The parent module describes the protocol.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::ids::NODE_ID_MAX;
use crate::base::tagged::{Decode, Encode};
use crate::base::{FeatureLevel, Key, Result, Token};

use super::super::acl::Item;
use super::super::bounds::check_node_name;
use super::super::clock::ROUNDING_MARGIN_MS;
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::cost::row_cost;
use super::super::key_range::KeyRange;
use super::super::parts::split;
use super::super::reads::page_rows;
use super::super::recovery::Recovery;
use super::super::rejection::{InvalidField, LimitKind, Rejection};
use super::op::{
    IssuedLeaseInfo, IssuedLeaseOp, IssuedLeaseOutcome, IssuedLeasePage, IssuedLeaseQuery,
    RequiredLock,
};

/// Maximum number of granter-issued leases.
pub(in crate::ledger) const LEASES_MAX: u64 = 65_536;
/// Maximum number of leases in one snapshot part.
const PART_ITEMS: usize = 512;
/// Exclusive upper bound on epochs and tokens.
const EPOCH_END: u64 = 1 << 63;

/// The stored state of one lease.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct IssuedLeaseRecord {
    #[n(0)]
    epoch: u64,
    #[n(1)]
    holder: String,
    /// The ledger time by which the holder's lease has certainly expired, in ms.
    #[n(2)]
    expires_at: u64,
    #[n(3)]
    acknowledged: bool,
    /// The token of the granter that promoted the holder.
    #[n(4)]
    granter_token: Token,
}

impl IssuedLeaseRecord {
    fn info(&self, lease_key: Key, now: u64) -> IssuedLeaseInfo {
        IssuedLeaseInfo {
            lease_key,
            epoch: self.epoch,
            holder: self.holder.clone(),
            remaining_ms: self.remaining_ms(now),
            acknowledged: self.acknowledged,
            granter_token: self.granter_token,
        }
    }

    fn remaining_ms(&self, now: u64) -> u64 {
        if self.acknowledged { 0 } else { self.expires_at.saturating_sub(now) }
    }
}

/// Returns an upper bound on how long a lease of `ttl_ms` lasts on the ledger clock, in ms.
///
/// The holder measures the TTL on its own clock. In the worst case that clock runs 1% slow while
/// the ledger clock runs 1% fast, which gives the factor 101/99.
fn longest_lease_ms(ttl_ms: u32) -> u64 {
    (u64::from(ttl_ms) * 101).div_ceil(99) + ROUNDING_MARGIN_MS
}

/// The granter-issued leases, by name.
#[derive(Debug, Default)]
pub struct IssuedLeases(BTreeMap<Key, IssuedLeaseRecord>);

impl IssuedLeases {
    /// Returns up to `limit` leases in `range` as of `now`, sorted by name.
    pub(crate) fn infos(
        &self,
        range: &KeyRange<'_>,
        limit: usize,
        now: u64,
    ) -> Vec<IssuedLeaseInfo> {
        range
            .scan(&self.0)
            .take(limit)
            .map(|(lease_key, record)| record.info(lease_key.clone(), now))
            .collect()
    }

    fn epoch(&self, lease_key: &Key) -> u64 {
        self.0.get(lease_key).map_or(0, |record| record.epoch)
    }

    fn promote(
        &mut self,
        lease_key: &Key,
        holder: &str,
        epoch: u64,
        granter_token: Token,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<IssuedLeaseOutcome, Rejection> {
        if holder.is_empty() || holder.len() > NODE_ID_MAX {
            return Err(Rejection::Invalid(InvalidField::Name));
        }
        let previous = self.0.get(lease_key);
        if previous.is_none() && self.0.len() as u64 >= LEASES_MAX {
            return Err(Rejection::Limit { kind: LimitKind::Leases, max: LEASES_MAX });
        }
        let last = previous.map_or(0, |record| record.epoch);
        // A forced recovery restarts the cluster from an outdated state, and may have lost
        // promotions. Skip the epochs that those promotions may have used.
        let epoch = if epoch == 0 { last.max(cx.common.floors.token.0) + 1 } else { epoch };
        if epoch <= last || epoch >= EPOCH_END {
            return Ok(IssuedLeaseOutcome::Stale { epoch: last });
        }
        let remaining_ms = previous.map_or(0, |record| record.remaining_ms(cx.now));
        if remaining_ms > 0 {
            return Ok(IssuedLeaseOutcome::TooEarly { remaining_ms, epoch: last });
        }
        if previous.is_none() {
            cx.charge(Item::IssuedLease(lease_key.clone()), 1)?;
        }
        // The new holder may not act until the first `Extend`.
        let holder = holder.to_owned();
        let next = IssuedLeaseRecord {
            epoch,
            holder,
            expires_at: cx.now,
            acknowledged: false,
            granter_token,
        };
        self.0.insert(lease_key.clone(), next);
        Ok(IssuedLeaseOutcome::Promoted { epoch })
    }
}

/// One snapshot part.
#[derive(Debug, Encode, Decode)]
pub enum IssuedLeaseImage {
    /// Consecutive leases.
    #[n(0)]
    Leases(#[n(0)] Vec<(Key, IssuedLeaseRecord)>),
}

impl Component for IssuedLeases {
    type Op = IssuedLeaseOp;
    type Outcome = IssuedLeaseOutcome;
    type Query = IssuedLeaseQuery;
    type QueryResult = IssuedLeasePage;
    type Image = IssuedLeaseImage;

    fn check(op: &IssuedLeaseOp) -> Result<()> {
        match op {
            IssuedLeaseOp::Promote { holder, .. } => check_node_name("holder", holder),
            IssuedLeaseOp::Extend { .. } | IssuedLeaseOp::Acknowledge { .. } => Ok(()),
        }
    }

    fn is_idempotent(_: &IssuedLeaseOp) -> bool {
        false
    }

    fn overwrites(op: &IssuedLeaseOp) -> bool {
        matches!(op, IssuedLeaseOp::Promote { .. })
    }

    fn grows_state(_: &IssuedLeaseOp) -> bool {
        false
    }

    fn required_lock(op: &IssuedLeaseOp) -> Option<&RequiredLock> {
        let (IssuedLeaseOp::Promote { by, .. }
        | IssuedLeaseOp::Extend { by, .. }
        | IssuedLeaseOp::Acknowledge { by, .. }) = op;
        Some(by)
    }

    fn cost(&self, op: &IssuedLeaseOp) -> Duration {
        let (IssuedLeaseOp::Promote { lease_key, .. }
        | IssuedLeaseOp::Extend { lease_key, .. }
        | IssuedLeaseOp::Acknowledge { lease_key, .. }) = op;
        row_cost(lease_key)
    }

    fn apply(
        &mut self,
        op: &IssuedLeaseOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<IssuedLeaseOutcome, Rejection> {
        cx.requester.as_ref().ok_or(Rejection::NoSession)?;
        if let Err(current) = cx.lock_check {
            return Ok(IssuedLeaseOutcome::NotGranter { current });
        }
        let now = cx.now;
        match op {
            IssuedLeaseOp::Promote { by, lease_key, holder, epoch } => {
                self.promote(lease_key, holder, *epoch, by.token, cx)
            }
            IssuedLeaseOp::Extend { lease_key, epoch, ttl_ms, .. } => {
                if *ttl_ms == 0 || *ttl_ms > cx.common.params.max_ttl_ms {
                    return Err(Rejection::Invalid(InvalidField::Ttl));
                }
                // Do not extend the lease of a holder that was promoted before a forced recovery. A
                // log entry that the recovery lost may have replaced that holder.
                let floor = cx.common.floors.token;
                match self.0.get_mut(lease_key).filter(|record| record.granter_token > floor) {
                    Some(record) if record.epoch == *epoch && !record.acknowledged => {
                        // Never move the recorded expiry earlier: the holder may still have a
                        // longer lease that was sent before this one.
                        record.expires_at =
                            record.expires_at.max(now.saturating_add(longest_lease_ms(*ttl_ms)));
                        Ok(IssuedLeaseOutcome::Extended { remaining_ms: record.expires_at - now })
                    }
                    _ => Ok(IssuedLeaseOutcome::Stale { epoch: self.epoch(lease_key) }),
                }
            }
            IssuedLeaseOp::Acknowledge { lease_key, epoch, .. } => {
                match self.0.get_mut(lease_key) {
                    Some(record) if record.epoch == *epoch => {
                        record.acknowledged = true;
                        Ok(IssuedLeaseOutcome::Acknowledged)
                    }
                    _ => Ok(IssuedLeaseOutcome::Stale { epoch: self.epoch(lease_key) }),
                }
            }
        }
    }

    fn query_level(query: &IssuedLeaseQuery) -> FeatureLevel {
        let IssuedLeaseQuery { prefix: _, limit: _, after: _ } = query;
        FeatureLevel::FIRST
    }

    fn query(&self, query: &IssuedLeaseQuery, cx: &QueryContext<'_>) -> IssuedLeasePage {
        let range = KeyRange::prefix(&query.prefix).after(query.after.as_ref());
        IssuedLeasePage { leases: self.infos(&range, page_rows(query.limit), cx.now) }
    }

    // Nothing to do here: the forced recovery has set a lower bound on tokens. `Promote` starts
    // automatic epochs above that bound, even for a lease that is missing from the recovered state.
    // `Extend` uses the bound to reject holders that were promoted before the recovery.
    fn recover(&mut self, _: Recovery, _: &mut ComponentContext<'_>) {}

    fn write_snapshot(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        split(
            self.0.iter().map(|(lease_key, record)| (lease_key.clone(), record.clone())),
            PART_ITEMS,
            |part| out(IssuedLeaseImage::Leases(part)),
        )
    }

    fn load_snapshot_part(&mut self, IssuedLeaseImage::Leases(image): IssuedLeaseImage) {
        self.0.extend(image);
    }
}
