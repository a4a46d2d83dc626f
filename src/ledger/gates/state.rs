//! [`GateCampaigns`]: the ledger component that stores gate campaigns and handover records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use super::super::acl::Item;
use super::super::bounds::{check_bytes, check_node_name};
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::cost::row_cost;
use super::super::key_range::KeyRange;
use super::super::parts::split;
use super::super::reads::page_rows;
use super::super::recovery::Recovery;
use super::super::rejection::{LimitKind, Rejection};
use super::op::{CampaignedLease, GateOp, GateOutcome, GateQuery, GateQueryResult};
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{FeatureLevel, Key, Result, SessionId, Token};

/// Maximum number of registered campaigns.
pub(in crate::ledger) const CAMPAIGNS_MAX: u64 = 16_384;
/// Maximum number of campaigns of one session, which all end in one step.
const SESSION_CAMPAIGNS_MAX: usize = 1_024;
/// The time that it takes to remove a campaign with the longest key. As part of a session's cost,
/// it decides in which entry a lease ends, and is thus a rule: a change needs a feature level.
const REMOVAL_COST: Duration = Duration::from_micros(8);
/// Maximum number of handover records.
pub(in crate::ledger) const RECORDS_MAX: u64 = 16_384;
/// Maximum length of a handover record, in bytes.
pub const HANDOVER_RECORD_MAX: usize = 256;
/// Maximum number of items in one snapshot part.
const PART_ITEMS: usize = 512;

/// The fencing token and the sequence number of a [`GateOp::SetRecord`].
type RecordVersion = (Token, u64);

/// A stored handover record.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoredRecord {
    #[n(0)]
    version: RecordVersion,
    #[cbor(n(1), with = "tagged::bytes")]
    bytes: Vec<u8>,
}

/// A snapshot part of this component.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum GateImage {
    /// Campaigns, with their sessions.
    #[n(0)]
    Campaigns(#[n(0)] Vec<(SessionId, CampaignedLease)>),
    /// Handover records, by lease key.
    #[n(1)]
    Records(#[n(0)] Vec<(Key, StoredRecord)>),
    /// Tombstones of handover records, by lease key and session.
    #[n(2)]
    Tombstones(#[n(0)] Vec<((Key, SessionId), RecordVersion)>),
}

/// The gate campaigns and handover records.
#[derive(Debug, Default)]
pub struct GateCampaigns {
    /// Gate names, by lease key and session.
    campaigns: BTreeMap<(Key, SessionId), String>,
    /// The lease keys of each session's campaigns. Derived from `campaigns`.
    by_session: BTreeMap<SessionId, BTreeSet<Key>>,
    /// The handover record of each lease that has one.
    records: BTreeMap<Key, StoredRecord>,
    /// The version at which each campaign last deleted its lease's handover record. A tombstone
    /// keeps a delayed update from restoring the record. It is removed with its campaign, so the
    /// limit and the quota on campaigns also bound the tombstones.
    tombstones: BTreeMap<(Key, SessionId), RecordVersion>,
}

impl GateCampaigns {
    fn campaign(
        &mut self,
        lease_key: &Key,
        gate: &str,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<GateOutcome, Rejection> {
        let &(session, _) = cx.requester.as_ref().ok_or(Rejection::NoSession)?;
        let campaign = (lease_key.clone(), session);
        if !self.campaigns.contains_key(&campaign) && self.campaigns.len() as u64 >= CAMPAIGNS_MAX {
            return Err(Rejection::Limit { kind: LimitKind::Leases, max: CAMPAIGNS_MAX });
        }
        if self
            .by_session
            .get(&session)
            .is_some_and(|keys| keys.len() >= SESSION_CAMPAIGNS_MAX && !keys.contains(lease_key))
        {
            let max = SESSION_CAMPAIGNS_MAX as u64;
            return Err(Rejection::Limit { kind: LimitKind::CampaignsPerSession, max });
        }
        cx.charge(Item::Campaign(lease_key.clone(), session), 1)?;
        self.insert_campaign(lease_key.clone(), session, gate.to_owned());
        Ok(GateOutcome::Done)
    }

    fn insert_campaign(&mut self, lease_key: Key, session: SessionId, gate: String) {
        self.by_session.entry(session).or_default().insert(lease_key.clone());
        self.campaigns.insert((lease_key, session), gate);
    }

    fn set_record(
        &mut self,
        lease_key: &Key,
        (token, sequence): RecordVersion,
        record: &[u8],
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<GateOutcome, Rejection> {
        let (session, _) = cx.requester.as_ref().ok_or(Rejection::NoSession)?;
        let holder = cx.lock_holders.first().copied().flatten();
        if holder.map(|holder| (holder.session, holder.token)) != Some((*session, token)) {
            return Ok(GateOutcome::NotHolder);
        }
        let (version, campaign) = ((token, sequence), (lease_key.clone(), *session));
        let stored = self.records.get(lease_key).map(|stored| &stored.version);
        if stored.max(self.tombstones.get(&campaign)) > Some(&version) {
            return Ok(GateOutcome::Done);
        }
        if record.is_empty() {
            if self.campaigns.contains_key(&campaign) {
                self.tombstones.insert(campaign, version);
            }
            self.records.remove(lease_key);
            cx.release_charge(&Item::HandoverRecord(lease_key.clone()));
            return Ok(GateOutcome::Done);
        }
        // Only a new record counts against the client's quota. A later lease holder can thus
        // replace an existing record even if that holder's quota is exhausted.
        if !self.records.contains_key(lease_key) {
            if self.records.len() as u64 >= RECORDS_MAX {
                return Err(Rejection::Limit { kind: LimitKind::Leases, max: RECORDS_MAX });
            }
            cx.charge(Item::HandoverRecord(lease_key.clone()), 1)?;
        }
        self.records.insert(lease_key.clone(), StoredRecord { version, bytes: record.to_vec() });
        Ok(GateOutcome::Done)
    }

    /// Removes a campaign that is no longer in `by_session`.
    fn remove_campaign(
        &mut self,
        lease_key: Key,
        session: SessionId,
        cx: &mut ComponentContext<'_>,
    ) {
        let campaign = (lease_key, session);
        self.campaigns.remove(&campaign);
        self.tombstones.remove(&campaign);
        cx.release_charge(&Item::Campaign(campaign.0, session));
    }

    /// Executes [`GateQuery::Leases`] on the leases in `range`.
    pub(in crate::ledger) fn leases(
        &self,
        range: &KeyRange<'_>,
        after: Option<&Key>,
        limit: usize,
    ) -> Vec<CampaignedLease> {
        let last = after.map(|key| (key.clone(), SessionId(u64::MAX)));
        let from = last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut page: Vec<CampaignedLease> = Vec::new();
        for ((lease_key, _), gate) in self.campaigns.range((from, Bound::Unbounded)) {
            let is_next = page.last().is_none_or(|before| before.lease_key != *lease_key);
            if is_next && range.contains(lease_key) {
                if page.len() == limit {
                    break;
                }
                page.push(CampaignedLease { lease_key: lease_key.clone(), gate: gate.clone() });
            }
        }
        page
    }
}

impl Component for GateCampaigns {
    type Op = GateOp;
    type Outcome = GateOutcome;
    type Query = GateQuery;
    type QueryResult = GateQueryResult;
    type Image = GateImage;

    fn check(op: &GateOp) -> Result<()> {
        match op {
            GateOp::Campaign { gate, .. } => check_node_name("gate", gate),
            GateOp::Deregister { .. } => Ok(()),
            GateOp::SetRecord { record, .. } => check_bytes("record", record, HANDOVER_RECORD_MAX),
        }
    }

    fn is_idempotent(_: &GateOp) -> bool {
        true
    }

    fn overwrites(_: &GateOp) -> bool {
        // A record is numbered.
        false
    }

    fn grows_state(op: &GateOp) -> bool {
        matches!(op, GateOp::Campaign { .. })
    }

    fn locks_read(&self, op: &GateOp) -> Vec<Key> {
        match op {
            GateOp::SetRecord { lease_key, .. } => {
                vec![lease_key.clone()]
            }
            _ => Vec::new(),
        }
    }

    fn cost(&self, op: &GateOp) -> Duration {
        let (GateOp::Campaign { lease_key, .. }
        | GateOp::SetRecord { lease_key, .. }
        | GateOp::Deregister { lease_key }) = op;
        row_cost(lease_key)
    }

    fn apply(
        &mut self,
        op: &GateOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<GateOutcome, Rejection> {
        Ok(match op {
            GateOp::Campaign { lease_key, gate } => self.campaign(lease_key, gate, cx)?,
            GateOp::SetRecord { lease_key, token, sequence, record } => {
                self.set_record(lease_key, (*token, *sequence), record, cx)?
            }
            GateOp::Deregister { lease_key } => {
                let (session, _) = cx.requester.as_ref().ok_or(Rejection::NoSession)?;
                if self.by_session.get_mut(session).is_some_and(|keys| keys.remove(lease_key)) {
                    self.remove_campaign(lease_key.clone(), *session, cx);
                }
                GateOutcome::Done
            }
        })
    }

    fn query_level(query: &GateQuery) -> FeatureLevel {
        match query {
            GateQuery::Leases { .. } | GateQuery::Record(_) => FeatureLevel::FIRST,
        }
    }

    fn query(&self, query: &GateQuery, _: &QueryContext<'_>) -> GateQueryResult {
        match query {
            GateQuery::Leases { after, limit } => {
                let (all, limit) = (KeyRange::prefix(b""), page_rows(*limit));
                GateQueryResult::Leases(self.leases(&all, after.as_ref(), limit))
            }
            GateQuery::Record(lease_key) => {
                let stored = self.records.get(lease_key);
                GateQueryResult::Record(
                    stored.map(|stored| stored.bytes.clone()).unwrap_or_default(),
                )
            }
        }
    }

    /// Campaigns end with their sessions, and records are ordered by tokens, which advance.
    fn recover(&mut self, _: Recovery, _: &mut ComponentContext<'_>) {}

    fn write_snapshot(&self, out: &mut dyn FnMut(GateImage) -> Result<()>) -> Result<()> {
        let campaigns = self.campaigns.iter().map(|((key, session), gate)| {
            (*session, CampaignedLease { lease_key: key.clone(), gate: gate.clone() })
        });
        split(campaigns, PART_ITEMS, |part| out(GateImage::Campaigns(part)))?;
        let records = self.records.iter().map(|(key, record)| (key.clone(), record.clone()));
        split(records, PART_ITEMS, |part| out(GateImage::Records(part)))?;
        let tombstones = self.tombstones.iter().map(|(campaign, at)| (campaign.clone(), *at));
        split(tombstones, PART_ITEMS, |part| out(GateImage::Tombstones(part)))?;
        Ok(())
    }

    fn load_snapshot_part(&mut self, image: GateImage) {
        match image {
            GateImage::Campaigns(part) => {
                for (session, lease) in part {
                    self.insert_campaign(lease.lease_key, session, lease.gate);
                }
            }
            GateImage::Records(part) => self.records.extend(part),
            GateImage::Tombstones(part) => self.tombstones.extend(part),
        }
    }

    fn remove_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        for lease_key in self.by_session.remove(&session).unwrap_or_default() {
            self.remove_campaign(lease_key, session, cx);
        }
    }

    fn session_cost(&self, session: SessionId) -> Duration {
        REMOVAL_COST * self.by_session.get(&session).map_or(0, BTreeSet::len) as u32
    }
}
