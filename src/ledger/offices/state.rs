//! [`IssuedLeases`]: the ledger component that stores granter-issued leases.

use std::collections::BTreeMap;

use crate::base::codec::{Decode, Encode};
use crate::base::ids::NODE_ID_MAX;
use crate::base::mutant::mutant;
use crate::base::{Key, Result, Token};

use super::super::bounds::{bytes, entries};
use super::super::clock::HIDDEN_MS;
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::key_range::KeyRange;
use super::super::parts::split;
use super::super::refusal::{LimitKind, Refusal, RequestFault};
use super::op::{GranterLock, OfficeQuery, PromiseInfo, PromiseOp, PromiseOutcome};

/// Maximum number of granter-issued leases.
const OFFICES_MAX: u64 = 65_536;
/// Maximum number of leases in one snapshot part.
const PART: usize = 512;
/// Exclusive upper bound on epochs and tokens.
const EPOCH_END: u64 = 1 << 63;

/// The stored state of one lease.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OfficeRecord {
    epoch: u64,
    holder: String,
    /// The ledger time by which the holder's lease has certainly expired, in ms.
    until: u64,
    settled: bool,
    /// The token of the granter that promoted the holder.
    term: Token,
}

impl OfficeRecord {
    fn info(&self, office: Key, now: u64) -> PromiseInfo {
        PromiseInfo {
            office,
            epoch: self.epoch,
            holder: self.holder.clone(),
            remaining_ms: self.left(now),
            settled: self.settled,
            term: self.term,
        }
    }

    fn left(&self, now: u64) -> u64 {
        if self.settled { 0 } else { self.until.saturating_sub(now) }
    }
}

/// Returns an upper bound on how long a lease of `ttl_ms` lasts on the ledger clock, in ms.
///
/// The holder measures the TTL on its own clock. In the worst case that clock runs 1% slow while
/// the ledger clock runs 1% fast, which gives the factor 101/99.
fn longest_lease_ms(ttl_ms: u32) -> u64 {
    (u64::from(ttl_ms) * 101).div_ceil(99) + HIDDEN_MS
}

/// The granter-issued leases, by name.
#[derive(Debug, Default)]
pub struct Offices(BTreeMap<Key, OfficeRecord>);

impl Offices {
    /// Returns up to `limit` leases in `range` as of `now`, sorted by name.
    pub(crate) fn infos(&self, range: &KeyRange<'_>, limit: usize, now: u64) -> Vec<PromiseInfo> {
        range.scan(&self.0).take(limit).map(|(office, p)| p.info(office.clone(), now)).collect()
    }

    fn epoch(&self, office: &Key) -> u64 {
        self.0.get(office).map_or(0, |p| p.epoch)
    }

    fn promote(
        &mut self,
        office: &Key,
        holder: &str,
        epoch: u64,
        (term, now): (Token, u64),
    ) -> std::result::Result<PromiseOutcome, Refusal> {
        if holder.is_empty() || holder.len() > NODE_ID_MAX {
            return Err(Refusal::Invalid(RequestFault::Name));
        }
        let former = self.0.get(office);
        if former.is_none() && self.0.len() as u64 >= OFFICES_MAX {
            return Err(Refusal::Limit { kind: LimitKind::Offices, max: OFFICES_MAX });
        }
        let last = former.map_or(0, |p| p.epoch);
        let epoch = if epoch == 0 { last + 1 } else { epoch };
        if epoch <= last || epoch >= EPOCH_END {
            return Ok(PromiseOutcome::Stale { epoch: last });
        }
        let remaining_ms = former.map_or(0, |p| p.left(now));
        if remaining_ms > 0 && !mutant!("promotion-too-early") {
            return Ok(PromiseOutcome::TooEarly { remaining_ms, epoch: last });
        }
        // The new holder may not act until the first `Extend`.
        let holder = holder.to_owned();
        let next = OfficeRecord { epoch, holder, until: now, settled: false, term };
        self.0.insert(office.clone(), next);
        Ok(PromiseOutcome::Promoted { epoch })
    }
}

impl Component for Offices {
    type Op = PromiseOp;
    type Outcome = PromiseOutcome;
    type Query = OfficeQuery;
    type QueryResult = Vec<PromiseInfo>;
    type Image = Vec<(Key, OfficeRecord)>;

    fn check(op: &PromiseOp) -> Result<()> {
        match op {
            PromiseOp::Promote { holder, .. } => bytes("holder", holder, NODE_ID_MAX),
            PromiseOp::Extend { .. } | PromiseOp::Settle { .. } => Ok(()),
        }
    }

    fn may_repeat(_: &PromiseOp) -> bool {
        false
    }

    fn is_new_work(_: &PromiseOp) -> bool {
        false
    }

    fn required_lock(op: &PromiseOp) -> Option<&GranterLock> {
        let (PromiseOp::Promote { by, .. }
        | PromiseOp::Extend { by, .. }
        | PromiseOp::Settle { by, .. }) = op;
        Some(by)
    }

    fn apply(
        &mut self,
        op: &PromiseOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<PromiseOutcome, Refusal> {
        cx.asker.as_ref().ok_or(Refusal::NoSession)?;
        if let Err(current) = cx.lock_check
            && !mutant!("replaced-granter-obeyed")
        {
            return Ok(PromiseOutcome::NotGranter { current });
        }
        let now = cx.now;
        match op {
            PromiseOp::Promote { by, office, holder, epoch } => {
                self.promote(office, holder, *epoch, (by.term, now))
            }
            PromiseOp::Extend { office, epoch, ttl_ms, .. } => {
                if *ttl_ms == 0 || *ttl_ms > cx.ledger.params().max_ttl_ms {
                    return Err(Refusal::Invalid(RequestFault::Ttl));
                }
                match self.0.get_mut(office) {
                    Some(p) if p.epoch == *epoch && !p.settled => {
                        // Never shorten the record: an earlier, longer lease may still be valid.
                        p.until = p.until.max(now.saturating_add(longest_lease_ms(*ttl_ms)));
                        Ok(PromiseOutcome::Extended { remaining_ms: p.until - now })
                    }
                    _ => Ok(PromiseOutcome::Stale { epoch: self.epoch(office) }),
                }
            }
            PromiseOp::Settle { office, epoch, .. } => match self.0.get_mut(office) {
                Some(p) if p.epoch == *epoch => {
                    p.settled = true;
                    Ok(PromiseOutcome::Settled)
                }
                _ => Ok(PromiseOutcome::Stale { epoch: self.epoch(office) }),
            },
        }
    }

    fn query(&self, query: &OfficeQuery, cx: &QueryContext<'_>) -> Vec<PromiseInfo> {
        self.infos(&KeyRange::prefix(&query.prefix), entries(query.limit), cx.now)
    }

    fn image(&self, out: &mut dyn FnMut(Self::Image) -> Result<()>) -> Result<()> {
        split(self.0.iter().map(|(office, p)| (office.clone(), p.clone())), PART, out)
    }

    fn load(&mut self, image: Self::Image) {
        self.0.extend(image);
    }
}
