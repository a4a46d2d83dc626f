//! Tells the format of a data directory or a backup before anything is applied or written, and
//! converts format 0 (see [`format0`]).
//!
//! # Which format
//!
//! From format 1 on, the format is the ledger's feature level, which snapshots and entries state.
//! Format 0 also calls itself 1, so the whole directory decides: it is of format 0 if its snapshot,
//! or else one of its entries, decodes only as that. Whatever else has a valid checksum and does
//! not decode is of an unknown format, not corrupt.
//!
//! # Conversion
//!
//! The entries that are known to be committed are replayed under the old rules, and become part of
//! the new snapshot. The others may yet be replaced by a leader, so they stay in the log, and the
//! running ledger will apply them. That is allowed only if it will reach the same state.
//!
//! # Crashes
//!
//! One commit of the state store replaces the snapshot, and stores the records that rewrite the
//! log. Appending them again is harmless, so they are deleted only once the log has them.

use std::sync::Arc;

use openraft::EntryPayload;

use super::change::{OPERATIONS_TAG, ROSTER_CHANGE_TAG, RaftProposal, ReplicatedState};
use super::log::encoding::{self, LoggedMembership, RaftPosition};
use super::log::journal::{JournalIndex, RecordLocation};
use super::log::snapshot::{self, ClusterSnapshotHeader, SnapshotAssembler};
use super::members::roster::RosterChange;
use super::types::{Entry, RaftEntryId, StoredMembership};
use crate::base::codec::{self, EnvelopeKind};
use crate::base::{Error, FeatureLevel, Result, Status, SystemRng};
use crate::ledger::format0::{self, ChangedRule, Origin};
use crate::ledger::{LogEntry, LogId, Params};
use crate::store::disk::Disk;
use crate::store::{LogStore, RedbState, StateStore, Wal};

/// Metadata key for the records that the log has yet to get. Empty or absent if there are none.
const PENDING_RECORDS: &str = "migration.records";
/// Size of any log segment that a migration creates, in bytes.
const SEGMENT_BYTES: u64 = 2 << 20;

/// Returns the error for data whose checksums are valid, but which no known format decodes.
pub(super) fn unknown_format() -> Error {
    Error::new(
        Status::DataVersion,
        "this release does not know its format, which is older than the first release or newer \
         than this one; use the build that wrote it",
    )
}

/// Loads a snapshot of any known format, whose checksum the caller has verified. Also returns
/// whether it is of format 0.
pub(super) fn load_snapshot(
    first_part: &[u8],
    ledger_parts: &[u8],
) -> Result<(ClusterSnapshotHeader, ReplicatedState, bool)> {
    let load = |ledger_parts: &[u8], is_format0| {
        let mut assembler = SnapshotAssembler::new();
        assembler.push(first_part)?;
        assembler.push(ledger_parts)?;
        assembler.finish().map(|(header, state)| (header, state, is_format0))
    };
    load(ledger_parts, false).or_else(|error| {
        if format0::is_numbered(ledger_parts) {
            return Err(error);
        }
        let converted = format0::convert_snapshot(ledger_parts);
        converted.and_then(|parts| load(&parts, true)).map_err(|_| unknown_format())
    })
}

/// What has to change in a data directory before a member can start on it.
pub(crate) struct Migration {
    /// `None` if an interrupted migration has already stored it.
    snapshot: Option<(ReplicatedState, StoredMembership)>,
    records: Vec<Vec<u8>>,
}

fn open(disk: &Arc<dyn Disk>, disk_id: u128) -> Result<(Wal, RedbState)> {
    let (log, recovery) =
        Wal::open(disk.clone(), disk_id, SEGMENT_BYTES, Box::new(SystemRng::new()?))?;
    Ok((log, RedbState::open(disk.as_ref(), disk_id, !recovery.clean)?))
}

impl Migration {
    /// Examines a directory, and returns `None` if a member can start on it as it is. Opening the
    /// files writes to them, so `view` must discard all changes.
    ///
    /// # Errors
    /// [`Status::DataVersion`] if this release cannot use the directory, or any storage error.
    pub fn plan(view: &Arc<dyn Disk>, disk_id: u128) -> Result<Option<Migration>> {
        // Every release above the first level examines a directory before it uses it. If such a
        // release was the last to use this one, and is not newer than ours, nothing is left to do.
        let last_level = RedbState::last_level(view.as_ref());
        if last_level.is_some_and(|at| at > FeatureLevel::FIRST && at <= FeatureLevel::supported())
        {
            return Ok(None);
        }
        let (log, store) = open(view, disk_id)?;
        Migration::examine(&log, &store).map_err(|error| match error.status() {
            Status::DataVersion => {
                let (path, cause) = (view.path().display(), error.message());
                Error::new(Status::DataVersion, format!("cannot open {path}: {cause}"))
            }
            _ => error,
        })
    }

    fn examine(log: &dyn LogStore, store: &dyn StateStore) -> Result<Option<Migration>> {
        if let Some(stored) = store.get_meta(PENDING_RECORDS)?.filter(|bytes| !bytes.is_empty()) {
            let records = codec::decode_large(EnvelopeKind::Meta, &stored, usize::MAX)?;
            return Ok(Some(Migration { snapshot: None, records }));
        }
        let mut parts = Vec::new();
        store.load_snapshot(&mut |part| {
            parts.push(part.to_vec());
            Ok(())
        })?;
        let stored = parts.split_first().map(|(first, rest)| load_snapshot(first, &rest.concat()));
        let (state, membership, is_format0) = match stored.transpose()? {
            Some((header, state, is_format0)) => {
                (state, header.membership.try_into()?, Some(is_format0))
            }
            None => (ReplicatedState::new(Params::default()), StoredMembership::default(), None),
        };
        let journal = JournalIndex::load(log)?;
        let entries = read_entries(log, &journal, state.applied.map_or(0, |at| at.index + 1))?;
        if is_format0 != Some(true) && !has_format0_entries(&entries, is_format0.is_none())? {
            return Ok(None);
        }
        convert(state, membership, journal, entries).map(Some)
    }

    /// Makes the changes. After a crash, [`Migration::plan`] returns what is left of them.
    ///
    /// # Errors
    /// Any storage error.
    pub fn run(self, disk: &Arc<dyn Disk>, disk_id: u128) -> Result<()> {
        let (mut log, store) = open(disk, disk_id)?;
        if let Some((state, membership)) = &self.snapshot {
            let records = codec::encode(EnvelopeKind::Meta, &self.records)?;
            let values = [(PENDING_RECORDS, &records[..])];
            snapshot::store_with(&store, state, LoggedMembership::from(membership), &values)?;
        }
        for record in &self.records {
            log.append(log.last_index() + 1, &[record])?;
        }
        log.sync()?;
        store.put_meta(&[(PENDING_RECORDS, &[])])?;
        store.close();
        log.close()
    }
}

fn read_entries(log: &dyn LogStore, journal: &JournalIndex, start: u64) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for location in journal.find(start, u64::MAX, usize::MAX) {
        let RecordLocation::Stored(number) = location else { unreachable!("nothing is cached") };
        log.read(number..=number, &mut |_, record| {
            entries.push(encoding::decode_entry(&record.to_vec().into())?);
            Ok(())
        })?;
    }
    Ok(entries)
}

fn command(entry: &Entry) -> Option<(u8, &[u8])> {
    let EntryPayload::Normal(command) = &entry.payload else { return None };
    command.bytes.split_first().map(|(tag, body)| (*tag, body))
}

/// Checks that this release can apply the entries, and returns whether they are of format 0. Only a
/// log that `is_whole`, which means that no snapshot precedes it, can be.
fn has_format0_entries(entries: &[Entry], is_whole: bool) -> Result<bool> {
    let (mut origins, mut awaits_bootstrap) = (Vec::new(), is_whole);
    for (tag, body) in entries.iter().filter_map(command) {
        if tag == OPERATIONS_TAG {
            origins.extend(format0::Entry::decode(body).map(|entry| entry.origin));
            codec::decode_logged::<LogEntry>(EnvelopeKind::Entry, body, usize::MAX)?;
            continue;
        }
        let change = (tag == ROSTER_CHANGE_TAG)
            .then(|| codec::decode_logged(EnvelopeKind::Meta, body, usize::MAX));
        match change.ok_or_else(unknown_format)?? {
            Some(RosterChange::Bootstrap { level, .. } | RosterChange::RaiseLevel(level)) => {
                level.check_supported()?;
                awaits_bootstrap = false;
            }
            // Skipping the command that founded the cluster would start an empty one.
            None if awaits_bootstrap => return Err(unknown_format()),
            _ => {}
        }
    }
    // If format 1 has continued a log of format 0, its entries build on what it has skipped.
    Ok(is_whole && origins.contains(&Origin::Format0) && !origins.contains(&Origin::Format1))
}

fn refusal(index: u64, ChangedRule(what): ChangedRule) -> Error {
    Error::new(
        Status::DataVersion,
        format!(
            "entry {index} of its log {what}, and this release might decide that differently; let \
             the build that wrote it compact the log first, as \"Data of format 0\" in \
             docs/operations/upgrade.md describes"
        ),
    )
}

/// Applies an entry under the rules of format 0.
fn replay(state: &mut ReplicatedState, entry: &Entry) -> Result<()> {
    let at = RaftPosition::from(entry.log_id);
    match (command(entry), &entry.payload) {
        (Some((OPERATIONS_TAG, body)), _) => {
            // Format 0 has skipped an entry that it could not decode, as every format does.
            if let Some(operations) = format0::Entry::decode(body) {
                let id = LogId { term: at.term, index: at.index };
                format0::replay(&mut state.ledger, id, &operations)
                    .map_err(|rule| refusal(at.index, rule))?;
            }
        }
        (_, EntryPayload::Normal(command)) => {
            state.apply(at, &command.bytes, None, &mut Vec::new(), &mut Vec::new())?;
        }
        _ => {}
    }
    state.applied = Some(at);
    // A cluster's log has the digests of what its leaders have decided.
    let rule = ChangedRule("follows one that has reached a changed rule");
    state.diverged_at.map_or(Ok(()), |index| Err(refusal(index, rule)))
}

/// Returns the index of the last entry with operations that a tick of the same leader follows. That
/// entry is committed, because a leader proposes a tick only when it has no entry in flight. The
/// stored commit index lags by up to 64 entries.
fn last_before_a_tick(entries: &[Entry]) -> Option<u64> {
    let (mut last, mut committed) = (None::<RaftEntryId>, None);
    for entry in entries {
        let Some((OPERATIONS_TAG, body)) = command(entry) else { continue };
        if !format0::Entry::decode(body).is_some_and(|operations| operations.is_tick()) {
            last = Some(entry.log_id);
        } else if let Some(id) = last.filter(|id| id.leader_id == entry.log_id.leader_id) {
            committed = Some(id.index);
        }
    }
    committed
}

fn convert(
    mut state: ReplicatedState,
    mut membership: StoredMembership,
    mut journal: JournalIndex,
    mut entries: Vec<Entry>,
) -> Result<Migration> {
    let membership_of = |entry: &Entry| match &entry.payload {
        EntryPayload::Membership(members) => {
            Some(StoredMembership::new(Some(entry.log_id), members.clone()))
        }
        _ => None,
    };
    // A member that is alone commits every entry that it has.
    let mut memberships = entries.iter().filter_map(membership_of).chain([membership.clone()]);
    let is_alone = memberships.all(|members| members.membership().nodes().count() <= 1);
    let stored = journal.raft_state.committed.map(|at| at.index);
    let committed = stored.max(last_before_a_tick(&entries)).unwrap_or(0);
    let known = entries.partition_point(|entry| is_alone || entry.log_id.index <= committed);
    let mut tail = entries.split_off(known);
    for entry in &entries {
        replay(&mut state, entry)?;
        membership = membership_of(entry).unwrap_or(membership);
    }
    let Some(last) = state.applied else { unreachable!("a log without a snapshot has entry 0") };
    convert_tail(&state, &mut tail)?;

    journal.raft_state.committed = Some(last);
    journal.truncate(last.index + 1);
    journal.purge(last);
    let mut records = vec![journal.state_record()?.0.to_vec()];
    for entry in &tail {
        records.push(encoding::encode_entry(entry)?.to_vec());
    }
    Ok(Migration { snapshot: Some((state, membership)), records })
}

/// Converts the entries that follow `state`, and checks that the running ledger will decide what
/// format 0 would have. Another member may know that they are committed, and replay them.
fn convert_tail(state: &ReplicatedState, tail: &mut [Entry]) -> Result<()> {
    let Some(first) = tail.first().map(|entry| entry.log_id.index) else { return Ok(()) };
    let parts = snapshot::encode(state, LoggedMembership::default())?;
    let copy = || load_snapshot(&parts[0], &parts[1..].concat()).map(|(_, state, _)| state);
    let (mut applied, mut replayed) = (copy()?, copy()?);
    for entry in tail {
        replay(&mut replayed, entry)?;
        if let Some((OPERATIONS_TAG, body)) = command(entry)
            && let Some(old) = format0::Entry::decode(body).filter(|e| e.origin == Origin::Format0)
        {
            let converted = RaftProposal::operations(&old.converted())?.command();
            entry.payload = EntryPayload::Normal(converted);
        }
        if let EntryPayload::Normal(command) = &entry.payload {
            let at = RaftPosition::from(entry.log_id);
            applied.apply(at, &command.bytes, None, &mut Vec::new(), &mut Vec::new())?;
        }
    }
    if format0::agrees(applied.ledger, replayed.ledger) {
        return Ok(());
    }
    Err(refusal(first, ChangedRule("or a later one does work that now takes several steps")))
}
