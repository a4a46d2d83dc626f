//! [`GateCampaigns`]: the ledger component that stores gate campaigns and switchover commands.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::super::acl::Item;
use super::super::bounds::{check_bytes, check_node_name, limit_to_usize};
use super::super::component::{Component, ComponentContext, QueryContext};
use super::super::history::{HistoryEvent, HistoryKind};
use super::super::key_range::KeyRange;
use super::super::parts::split;
use super::super::recovery::Recovery;
use super::super::rejection::{LimitKind, Rejection};
use super::GATES_WATCH_KEY;
use super::op::{
    CampaignedLease, GateOp, GateOutcome, GateQuery, GateQueryResult, GateRejection,
    SwitchoverCommand, SwitchoverResult,
};
use crate::base::ids::NODE_ID_MAX;
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{Key, Result, SessionId, Token};

/// Maximum number of registered campaigns.
pub(in crate::ledger) const CAMPAIGNS_MAX: u64 = 16_384;
/// Maximum number of handover records.
pub(in crate::ledger) const RECORDS_MAX: u64 = 16_384;
/// Maximum length of a handover record, in bytes.
pub const HANDOVER_RECORD_MAX: usize = 256;
/// Maximum length of a switchover failure reason, in bytes.
pub const SWITCHOVER_FAILURE_MAX: usize = 256;
/// Maximum number of items in one snapshot part.
const PART_ITEMS: usize = 512;

/// A stored switchover command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoredSwitchover {
    #[n(0)]
    id: u64,
    #[cbor(n(1), with = "tagged::adapted")]
    nonce: u128,
    #[n(2)]
    to: String,
    /// The lease holder at the time the command was issued. `token` identifies its grant.
    #[n(3)]
    session: SessionId,
    #[n(4)]
    token: Token,
    /// The command's deadline, in ms on the ledger clock.
    #[n(5)]
    deadline: u64,
    #[n(6)]
    is_accepted: bool,
    #[cbor(n(7), decode_with = "tagged::optional")]
    result: Option<SwitchoverResult>,
}

impl StoredSwitchover {
    /// Returns whether the command has neither finished nor expired.
    fn is_pending(&self, now: u64) -> bool {
        self.result.is_none() && now < self.deadline
    }
}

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
    /// Switchover commands, by lease key.
    #[n(1)]
    Commands(#[n(0)] Vec<(Key, StoredSwitchover)>),
    /// The component's revision.
    #[n(2)]
    Revision(#[n(0)] u64),
    /// Handover records, by lease key.
    #[n(3)]
    Records(#[n(0)] Vec<(Key, StoredRecord)>),
    /// Tombstones of handover records, by lease key and session.
    #[n(4)]
    Tombstones(#[n(0)] Vec<((Key, SessionId), RecordVersion)>),
}

/// The gate campaigns and switchover commands.
#[derive(Debug, Default)]
pub struct GateCampaigns {
    /// Gate names, by lease key and session.
    campaigns: BTreeMap<(Key, SessionId), String>,
    /// The latest command for each lease.
    commands: BTreeMap<Key, StoredSwitchover>,
    /// The handover record of each lease that has one.
    records: BTreeMap<Key, StoredRecord>,
    /// The version at which each campaign last deleted its lease's handover record. A tombstone
    /// keeps a delayed update from restoring the record. It is removed with its campaign, so the
    /// limit and the quota on campaigns also bound the tombstones.
    tombstones: BTreeMap<(Key, SessionId), RecordVersion>,
    /// Incremented whenever a command changes. A command's ID is the revision that created it.
    revision: u64,
}

impl GateCampaigns {
    fn campaign(
        &mut self,
        lease_key: &Key,
        gate: &str,
        cx: &ComponentContext<'_>,
    ) -> std::result::Result<GateOutcome, Rejection> {
        let (session, _) = cx.requester.as_ref().ok_or(Rejection::NoSession)?;
        let campaign = (lease_key.clone(), *session);
        if !self.campaigns.contains_key(&campaign) && self.campaigns.len() as u64 >= CAMPAIGNS_MAX {
            return Err(Rejection::Limit { kind: LimitKind::Leases, max: CAMPAIGNS_MAX });
        }
        cx.charge(Item::Campaign(lease_key.clone(), *session), 1)?;
        self.campaigns.insert(campaign, gate.to_owned());
        Ok(GateOutcome::Done)
    }

    fn set_record(
        &mut self,
        lease_key: &Key,
        (token, sequence): RecordVersion,
        record: &[u8],
        cx: &ComponentContext<'_>,
    ) -> std::result::Result<GateOutcome, Rejection> {
        let (session, _) = cx.requester.as_ref().ok_or(Rejection::NoSession)?;
        let holder = cx.lock_holders.first().copied().flatten();
        if holder.map(|holder| (holder.session, holder.token)) != Some((*session, token)) {
            return Ok(GateOutcome::Rejected(GateRejection::NotHolder));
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

    fn request_switchover(
        &mut self,
        (lease_key, to): (&Key, &str),
        timeout_ms: u32,
        nonce: u128,
        cx: &mut ComponentContext<'_>,
    ) -> GateOutcome {
        if let Some(command) = self.commands.get(lease_key) {
            if command.nonce == nonce {
                return GateOutcome::Issued { command_id: command.id };
            }
            if command.is_pending(cx.now) {
                return GateOutcome::Rejected(GateRejection::InProgress);
            }
        }
        let holder = cx.lock_holders.first().copied().flatten();
        let is_gate = |session| self.campaigns.contains_key(&(lease_key.clone(), session));
        let Some(holder) = holder.filter(|holder| is_gate(holder.session)) else {
            return GateOutcome::Rejected(GateRejection::NoGate);
        };
        self.revision += 1;
        let command = StoredSwitchover {
            id: self.revision,
            nonce,
            to: to.to_owned(),
            session: holder.session,
            token: holder.token,
            deadline: cx.now + u64::from(timeout_ms.min(cx.ledger.params().max_ttl_ms)),
            is_accepted: false,
            result: None,
        };
        self.commands.insert(lease_key.clone(), command);
        cx.switchover_session = Some(holder.session);
        GateOutcome::Issued { command_id: self.revision }
    }

    /// Returns the command if it is unfinished and addressed to the requesting session.
    fn own_command(
        &mut self,
        lease_key: &Key,
        id: u64,
        cx: &ComponentContext<'_>,
    ) -> Option<&mut StoredSwitchover> {
        let (session, _) = cx.requester.as_ref()?;
        let command = self.commands.get_mut(lease_key)?;
        (command.id == id && command.session == *session && command.result.is_none())
            .then_some(command)
    }

    fn accept(&mut self, lease_key: &Key, id: u64, cx: &ComponentContext<'_>) -> GateOutcome {
        let command =
            self.own_command(lease_key, id, cx).filter(|command| command.is_pending(cx.now));
        let Some(command) = command else {
            return GateOutcome::Rejected(GateRejection::StaleCommand);
        };
        command.is_accepted = true;
        let remaining_ms = command.deadline - cx.now;
        self.revision += 1;
        GateOutcome::Accepted { remaining_ms }
    }

    fn report(
        &mut self,
        lease_key: &Key,
        id: u64,
        result: &SwitchoverResult,
        cx: &mut ComponentContext<'_>,
    ) -> GateOutcome {
        // The deadline is not checked: the result of a late switchover must still be recorded.
        let command = self.own_command(lease_key, id, cx).filter(|command| command.is_accepted);
        let Some(command) = command else { return GateOutcome::Done };
        command.result = Some(result.clone());
        let (kind, to, note) = match result {
            SwitchoverResult::HandedOver { to, downtime_us } => (
                HistoryKind::HandedOver { downtime_us: *downtime_us, after_fault: false },
                to,
                None,
            ),
            SwitchoverResult::Failed(reason) => {
                (HistoryKind::SwitchoverFailed, &command.to, Some(reason.clone()))
            }
        };
        cx.history_events.push(HistoryEvent {
            holder: Some(cx.ledger.session_name(command.session)),
            token: Some(command.token),
            successor: Some(to.clone()).filter(|to| !to.is_empty()),
            note,
            ..HistoryEvent::new(kind, Some(lease_key.clone()))
        });
        self.revision += 1;
        GateOutcome::Done
    }

    /// Removes the campaigns of terminated sessions and marks the unfinished commands of those
    /// sessions as failed.
    fn remove_dead_sessions(
        &mut self,
        is_alive: &dyn Fn(SessionId) -> bool,
        cx: &ComponentContext<'_>,
    ) {
        self.campaigns.retain(|(lease_key, session), _| {
            let is_kept = is_alive(*session);
            if !is_kept {
                cx.release_charge(&Item::Campaign(lease_key.clone(), *session));
            }
            is_kept
        });
        let campaigns = &self.campaigns;
        self.tombstones.retain(|campaign, _| campaigns.contains_key(campaign));
        self.commands.retain(|lease_key, command| {
            command.result.is_none() || has_campaign(campaigns, lease_key)
        });
        for command in self
            .commands
            .values_mut()
            .filter(|pending| pending.result.is_none() && !is_alive(pending.session))
        {
            let reason = "the lease holder's session has terminated".to_owned();
            command.result = Some(SwitchoverResult::Failed(reason));
            self.revision += 1;
        }
    }

    /// Executes [`GateQuery::Leases`] on the leases in `range`.
    pub(in crate::ledger) fn leases(
        &self,
        range: &KeyRange<'_>,
        name: &[u8],
        after: Option<&Key>,
        limit: usize,
    ) -> Vec<CampaignedLease> {
        let last = after.map(|key| (key.clone(), SessionId(u64::MAX)));
        let from = last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut page: Vec<CampaignedLease> = Vec::new();
        for ((lease_key, _), gate) in self.campaigns.range((from, Bound::Unbounded)) {
            let is_next = page.last().is_none_or(|before| before.lease_key != *lease_key);
            let is_named =
                name.is_empty() || lease_key.as_bytes() == name || gate.as_bytes() == name;
            if is_next && is_named && range.contains(lease_key) {
                if page.len() == limit {
                    break;
                }
                page.push(CampaignedLease { lease_key: lease_key.clone(), gate: gate.clone() });
            }
        }
        page
    }
}

/// Returns whether any gate campaigns for this lease.
fn has_campaign(campaigns: &BTreeMap<(Key, SessionId), String>, lease_key: &Key) -> bool {
    let first = (lease_key.clone(), SessionId(0));
    campaigns.range(first..).next().is_some_and(|((next, _), _)| next == lease_key)
}

fn view(lease_key: &Key, command: &StoredSwitchover, now: u64) -> SwitchoverCommand {
    SwitchoverCommand {
        lease_key: lease_key.clone(),
        id: command.id,
        to: command.to.clone(),
        token: command.token,
        remaining_ms: command.deadline.saturating_sub(now),
        is_accepted: command.is_accepted,
        result: command.result.clone(),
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
            GateOp::Switchover { to, .. } => check_bytes("to", to, NODE_ID_MAX),
            GateOp::Accept { .. } | GateOp::Deregister { .. } => Ok(()),
            GateOp::Report { result: SwitchoverResult::HandedOver { to, .. }, .. } => {
                check_bytes("to", to, NODE_ID_MAX)
            }
            GateOp::Report { result: SwitchoverResult::Failed(reason), .. } => {
                check_bytes("failure", reason, SWITCHOVER_FAILURE_MAX)
            }
            GateOp::SetRecord { record, .. } => check_bytes("record", record, HANDOVER_RECORD_MAX),
        }
    }

    fn is_idempotent(_: &GateOp) -> bool {
        true
    }

    fn grows_state(op: &GateOp) -> bool {
        matches!(op, GateOp::Campaign { .. })
    }

    fn locks_read(&self, op: &GateOp) -> Vec<Key> {
        match op {
            GateOp::Switchover { lease_key, .. } | GateOp::SetRecord { lease_key, .. } => {
                vec![lease_key.clone()]
            }
            _ => Vec::new(),
        }
    }

    fn apply(
        &mut self,
        op: &GateOp,
        cx: &mut ComponentContext<'_>,
    ) -> std::result::Result<GateOutcome, Rejection> {
        Ok(match op {
            GateOp::Campaign { lease_key, gate } => self.campaign(lease_key, gate, cx)?,
            GateOp::Switchover { lease_key, to, timeout_ms, nonce } => {
                self.request_switchover((lease_key, to.as_str()), *timeout_ms, *nonce, cx)
            }
            GateOp::Accept { lease_key, command_id } => self.accept(lease_key, *command_id, cx),
            GateOp::Report { lease_key, command_id, result } => {
                self.report(lease_key, *command_id, result, cx)
            }
            GateOp::SetRecord { lease_key, token, sequence, record } => {
                self.set_record(lease_key, (*token, *sequence), record, cx)?
            }
            GateOp::Deregister { lease_key } => {
                let (session, _) = cx.requester.as_ref().ok_or(Rejection::NoSession)?;
                let campaign = (lease_key.clone(), *session);
                self.campaigns.remove(&campaign);
                self.tombstones.remove(&campaign);
                cx.release_charge(&Item::Campaign(lease_key.clone(), *session));
                GateOutcome::Done
            }
        })
    }

    fn query(&self, query: &GateQuery, cx: &QueryContext<'_>) -> GateQueryResult {
        match query {
            GateQuery::Leases { name, after, limit } => {
                let (all, limit) = (KeyRange::prefix(b""), limit_to_usize(*limit));
                GateQueryResult::Leases(self.leases(&all, name, after.as_ref(), limit))
            }
            GateQuery::Command(lease_key) => {
                let command =
                    self.commands.get(lease_key).map(|command| view(lease_key, command, cx.now));
                GateQueryResult::Commands(command.into_iter().collect())
            }
            GateQuery::Record(lease_key) => {
                let stored = self.records.get(lease_key);
                GateQueryResult::Record(
                    stored.map(|stored| stored.bytes.clone()).unwrap_or_default(),
                )
            }
            GateQuery::CommandsFor(session) => {
                let due = |command: &StoredSwitchover| {
                    command.session == *session
                        && !command.is_accepted
                        && command.is_pending(cx.now)
                };
                let commands = self.commands.iter().filter(|(_, command)| due(command));
                GateQueryResult::Commands(
                    commands.map(|(k, command)| view(k, command, cx.now)).collect(),
                )
            }
        }
    }

    fn recover(&mut self, recovery: Recovery, _: &mut ComponentContext<'_>) {
        self.revision = recovery.advance(self.revision);
    }

    fn write_snapshot(&self, out: &mut dyn FnMut(GateImage) -> Result<()>) -> Result<()> {
        let campaigns = self.campaigns.iter().map(|((key, session), gate)| {
            (*session, CampaignedLease { lease_key: key.clone(), gate: gate.clone() })
        });
        split(campaigns, PART_ITEMS, |part| out(GateImage::Campaigns(part)))?;
        let commands =
            self.commands.iter().map(|(lease_key, command)| (lease_key.clone(), command.clone()));
        split(commands, PART_ITEMS, |part| out(GateImage::Commands(part)))?;
        let records = self.records.iter().map(|(key, record)| (key.clone(), record.clone()));
        split(records, PART_ITEMS, |part| out(GateImage::Records(part)))?;
        let tombstones = self.tombstones.iter().map(|(campaign, at)| (campaign.clone(), *at));
        split(tombstones, PART_ITEMS, |part| out(GateImage::Tombstones(part)))?;
        if self.revision == 0 { Ok(()) } else { out(GateImage::Revision(self.revision)) }
    }

    fn load_snapshot_part(&mut self, image: GateImage) {
        match image {
            GateImage::Campaigns(part) => {
                for (session, lease) in part {
                    self.campaigns.insert((lease.lease_key, session), lease.gate);
                }
            }
            GateImage::Commands(part) => self.commands.extend(part),
            GateImage::Records(part) => self.records.extend(part),
            GateImage::Tombstones(part) => self.tombstones.extend(part),
            GateImage::Revision(revision) => self.revision = revision,
        }
    }

    fn watch_revision(&self) -> Option<(&'static [u8], u64)> {
        Some((GATES_WATCH_KEY, self.revision))
    }

    fn references_dead_session(&self, is_alive: &dyn Fn(SessionId) -> bool) -> bool {
        let mut waiting = self.commands.values().filter(|command| command.result.is_none());
        self.campaigns.keys().any(|(_, session)| !is_alive(*session))
            || waiting.any(|command| !is_alive(command.session))
    }

    fn expire(&mut self, _limit: u32, cx: &mut ComponentContext<'_>) {
        let (now, ledger) = (cx.now, cx.ledger);
        self.remove_dead_sessions(&|session| ledger.is_session_alive(session, now), cx);
    }

    fn remove_session(&mut self, session: SessionId, cx: &mut ComponentContext<'_>) {
        self.remove_dead_sessions(&|other| other != session, cx);
    }
}
