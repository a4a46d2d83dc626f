//! [`GossipRegistry`]: the gossip participants and keys as a component of the ledger.
//!
//! A *participant* is a session that has joined gossip. When that session ends, a tombstone row,
//! called a *departure*, replaces the participant's row. Readers fetch only the rows that changed
//! since their last read, and the tombstone shows them the removal.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use super::super::bounds::check_bytes;
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::parts::split;
use super::super::recovery::Recovery;
use super::super::rejection::Rejection;
use super::keys::{GossipKeyOp, GossipKeys};
use super::op::{
    GossipOp, GossipOpRejection, GossipOutcome, GossipPage, GossipQuery, GossipRow,
    ParticipantStatus,
};
use super::{GOSSIP_ADDRESS_MAX, GOSSIP_HOSTS_MAX, GOSSIP_WATCH_KEY};
use crate::base::tagged::{Decode, Encode};
use crate::base::{FeatureLevel, Result, SessionId};

/// Maximum number of rows in a page or a snapshot part. A full page fits into one client message.
pub(super) const PAGE_ROWS: usize = 512;
/// Maximum number of tombstones retained for incremental readers.
pub(super) const DEPARTURES_MAX: usize = 4_096;

/// The gossip participants and keys.
#[derive(Debug, Default)]
pub struct GossipRegistry {
    rev: u64,
    /// See [`GossipPage::floor`].
    floor: u64,
    keys: GossipKeys,
    /// Participants and departures, by the revision that wrote them.
    rows: BTreeMap<u64, GossipRow>,
    /// The revision of each participant's row, by name.
    listed: BTreeMap<String, u64>,
    /// The revisions of the departures, oldest first.
    departures: VecDeque<u64>,
}

/// One part of the registry in a snapshot.
#[derive(Debug, Encode, Decode)]
pub enum GossipImage {
    #[n(0)]
    Head {
        #[n(0)]
        rev: u64,
        #[n(1)]
        floor: u64,
        #[n(2)]
        keys: GossipKeys,
    },
    #[n(1)]
    Rows(#[n(0)] Vec<(u64, GossipRow)>),
}

impl GossipRegistry {
    fn insert(&mut self, rev: u64, row: GossipRow) {
        match row.status {
            ParticipantStatus::Listed(_) => _ = self.listed.insert(row.name.clone(), rev),
            _ => self.departures.push_back(rev),
        }
        self.rows.insert(rev, row);
    }

    /// Appends a row at a new revision, replacing any active participant with the same name.
    fn append(&mut self, row: GossipRow) {
        if let Some(previous) = self.listed.remove(&row.name) {
            self.rows.remove(&previous);
        }
        self.rev += 1;
        self.insert(self.rev, row);
        if self.departures.len() > DEPARTURES_MAX
            && let Some(oldest) = self.departures.pop_front()
        {
            self.rows.remove(&oldest);
            self.floor = self.floor.max(oldest);
        }
        debug_assert!(
            self.rows.len() == self.listed.len() + self.departures.len(),
            "every row must be in either `listed` or `departures`"
        );
    }

    fn update_keys<R>(&mut self, update: impl FnOnce(&mut GossipKeys) -> R) -> R {
        let before = self.keys.clone();
        let result = update(&mut self.keys);
        debug_assert!(
            self.keys.last_id == 0 || self.keys.keys.iter().any(|key| key.id == self.keys.active),
            "the active key is never removed"
        );
        self.rev += u64::from(self.keys != before);
        result
    }

    fn participant(&self, name: &str) -> Option<&GossipRow> {
        self.rows.get(self.listed.get(name)?)
    }
}

impl Component for GossipRegistry {
    type Op = GossipOp;
    type Outcome = GossipOutcome;
    /// Selects the rows after this revision.
    type Query = GossipQuery;
    type QueryResult = GossipPage;
    type Image = GossipImage;

    fn check(op: &GossipOp) -> Result<()> {
        match op {
            GossipOp::Join { address, .. } => check_bytes("gossip", address, GOSSIP_ADDRESS_MAX),
            GossipOp::Keys(_) => Ok(()),
        }
    }

    fn is_idempotent(_: &GossipOp) -> bool {
        true
    }

    fn overwrites(op: &GossipOp) -> bool {
        matches!(op, GossipOp::Keys(_))
    }

    fn cost(&self, _: &GossipOp) -> Duration {
        Duration::from_micros(50)
    }

    fn apply(
        &mut self,
        op: &GossipOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<GossipOutcome, Rejection> {
        let now = cx.now;
        let (address, secret) = match op {
            GossipOp::Join { address, secret } => (address.clone(), *secret),
            GossipOp::Keys(op) => {
                let changed = self.update_keys(|keys| keys.change(op, now));
                return Ok(changed.map_or_else(GossipOutcome::Rejected, GossipOutcome::Key));
            }
        };
        let (session, name) = cx.requester.clone().ok_or(Rejection::NoSession)?;
        let current = self.participant(&name);
        if current.is_none() && self.listed.len() >= GOSSIP_HOSTS_MAX {
            return Ok(GossipOutcome::Rejected(GossipOpRejection::Full));
        }
        let row = GossipRow { name, session, status: ParticipantStatus::Listed(address) };
        if current != Some(&row) {
            self.append(row);
        }
        if self.keys.is_rotation_due(now) {
            // The rotation fails if the key IDs are exhausted. Ignore that error: the join must
            // still succeed.
            _ = self.update_keys(|keys| keys.change(&GossipKeyOp::Rotate(secret), now));
        }
        Ok(GossipOutcome::Joined)
    }

    fn query_level(query: &GossipQuery) -> FeatureLevel {
        let GossipQuery { after: _ } = query;
        FeatureLevel::FIRST
    }

    fn query(&self, query: &GossipQuery, cx: &QueryContext<'_>) -> GossipPage {
        let page: Vec<_> =
            self.rows.range((Excluded(query.after), Unbounded)).take(PAGE_ROWS).collect();
        GossipPage {
            rev: self.rev,
            floor: self.floor,
            clock_ms: cx.now,
            keys: self.keys.clone(),
            next: page.get(PAGE_ROWS - 1).map(|(rev, _)| **rev),
            rows: page.into_iter().map(|(_, row)| row.clone()).collect(),
        }
    }

    // Forces all readers to reload the list, because their cached copies may contain changes that
    // the forced recovery lost.
    fn recover(&mut self, recovery: Recovery, _: &mut ComponentContext<'_>) {
        self.rev = recovery.advance(self.rev);
        self.floor = self.rev;
    }

    fn write_snapshot(&self, out: &mut dyn FnMut(GossipImage) -> Result<()>) -> Result<()> {
        if self.rev == 0 {
            return Ok(());
        }
        out(GossipImage::Head { rev: self.rev, floor: self.floor, keys: self.keys.clone() })?;
        let rows = self.rows.iter().map(|(rev, row)| (*rev, row.clone()));
        split(rows, PAGE_ROWS, |part| out(GossipImage::Rows(part)))
    }

    fn load_snapshot_part(&mut self, image: GossipImage) {
        match image {
            GossipImage::Head { rev, floor, keys } => {
                (self.rev, self.floor, self.keys) = (rev, floor, keys);
            }
            GossipImage::Rows(rows) => {
                rows.into_iter().for_each(|(rev, row)| self.insert(rev, row))
            }
        }
    }

    fn watch_revision(&self) -> Option<(&'static [u8], u64)> {
        Some((GOSSIP_WATCH_KEY, self.rev))
    }

    fn deadline(&self) -> Option<u64> {
        self.keys.deadline()
    }

    fn expire(&mut self, _limit: u32, cx: &mut ComponentContext<'_>) {
        self.update_keys(|keys| keys.advance(cx.now));
    }

    fn remove_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        let name = cx.sessions.name_of(session).unwrap_or_default().to_owned();
        if self.participant(&name).is_some_and(|row| row.session == session) {
            let status = match cx.sessions.has_expired(session) {
                true => ParticipantStatus::Expired,
                false => ParticipantStatus::Closed,
            };
            self.append(GossipRow { name, session, status });
        }
    }
}
