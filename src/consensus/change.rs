//! Commands in the log's entries, and the replicated state that results from applying them: the
//! ledger and the roster of nodes.

use bytes::Bytes;

use super::encoding::LogPosition;
use super::roster::{Roster, RosterChange};
use super::types::RaftCommand;
use crate::base::codec::{self, EnvelopeKind};
use crate::base::{Error, Result, Status};
use crate::ledger::{self, Event, Ledger, Outcome, Params};

/// Maximum lengths of an encoded ledger entry and of an encoded roster change, bytes. All
/// members skip longer ones. Neither number may ever change, because members with different
/// limits would come to different states.
const ENTRY_CAP: usize = 8 << 20;
const NOTE_CAP: usize = 64 << 10;
/// First byte of a command with a ledger entry.
const OPERATIONS: u8 = 0;
/// First byte of a command with a [`RosterChange`].
const NOTE: u8 = 1;

/// A checked command: every member can decode it. Every command that this node proposes is made
/// from a `RaftProposal`.
#[derive(Debug)]
pub(super) struct RaftProposal(Bytes);

impl RaftProposal {
    /// Encodes a ledger entry with operations.
    ///
    /// # Errors
    /// As [`ledger::LogEntry::log_into`].
    pub fn operations(entry: &ledger::LogEntry) -> Result<RaftProposal> {
        let mut out = Vec::with_capacity(256);
        out.push(OPERATIONS);
        entry.log_into(&mut out)?;
        Ok(RaftProposal(out.into()))
    }

    /// Encodes a roster change.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for an invalid node name, [`Status::Limit`] for a change
    /// that is too long.
    pub fn roster_change(note: &RosterChange) -> Result<RaftProposal> {
        note.check()?;
        let mut out = Vec::with_capacity(256);
        out.push(NOTE);
        codec::encode_into(EnvelopeKind::Meta, note, &mut out)?;
        match codec::decode::<RosterChange>(EnvelopeKind::Meta, &out[1..], NOTE_CAP) {
            Ok(again) if again == *note => Ok(RaftProposal(out.into())),
            _ => Err(Error::new(
                Status::Limit,
                format!("a note of {} bytes, at most {NOTE_CAP}", out.len()),
            )),
        }
    }

    /// Turns the proposal into a command.
    pub fn command(self) -> RaftCommand {
        RaftCommand::new(self.0)
    }
}

/// The replicated state. The result of applying an entry depends only on this state and on the
/// entry.
#[derive(Debug)]
pub(super) struct ReplicatedState {
    pub ledger: Ledger,
    pub roster: Roster,
    pub applied: Option<LogPosition>,
}

impl ReplicatedState {
    pub fn new(params: Params) -> ReplicatedState {
        ReplicatedState { ledger: Ledger::new(params), roster: Roster::default(), applied: None }
    }

    /// Applies the command of the entry at `at`, and adds its results to `outcomes` and
    /// `events`. Returns false when the command cannot be decoded. All members skip such a
    /// command, because whether it can be decoded depends only on its bytes.
    ///
    /// # Errors
    /// [`Status::DataCorrupt`] when the bytes are not those that were proposed,
    /// [`Status::DataVersion`] for a command of a newer version, which other members may be
    /// able to apply.
    pub fn apply(
        &mut self,
        at: LogPosition,
        command: &[u8],
        outcomes: &mut Vec<Outcome>,
        events: &mut Vec<Event>,
    ) -> Result<bool> {
        let read = match command.split_first() {
            Some((&OPERATIONS, body)) => {
                codec::decode_logged::<ledger::LogEntry>(EnvelopeKind::Entry, body, ENTRY_CAP)?.map(
                    |entry| {
                        self.ledger.apply(
                            ledger::LogId { term: at.term, index: at.index },
                            &entry,
                            outcomes,
                            events,
                        )
                    },
                )
            }
            Some((&NOTE, body)) => codec::decode_logged(EnvelopeKind::Meta, body, NOTE_CAP)?
                .map(|note| self.apply_roster_change(note)),
            _ => {
                return Err(Error::new(
                    Status::DataVersion,
                    format!("entry {}: of a form that this version does not know", at.index),
                ));
            }
        };
        self.applied = Some(at);
        Ok(read.is_some())
    }

    /// Applies a roster change.
    fn apply_roster_change(&mut self, note: RosterChange) {
        // The cluster's parameters replace those of this member's settings, so that all members
        // start from the same state.
        if let RosterChange::Founded { params, .. } = &note
            && self.roster.lineage() == 0
            && self.ledger.applied() == ledger::LogId::default()
        {
            let before = std::mem::replace(&mut self.ledger, Ledger::new(*params));
            self.ledger.watch_as(&before);
            self.ledger.begin_after(before.last_token());
        }
        if let RosterChange::Succeeds { last_token } = &note
            && self.roster.lineage() == 0
        {
            self.ledger.succeed(*last_token);
        }
        self.roster.apply(note, self.ledger.clock_ms());
    }
}

/// Returns a command with each kind of roster change.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) fn sample_commands() -> Vec<Vec<u8>> {
    use super::roster::NodeInstance;
    let (name, hash) = ("a".to_owned(), [7; 32]);
    let sighting = NodeInstance { disk: 9, opens: 1, boot: 5, log_end: 3, committed_end: 2 };
    let changes = [
        RosterChange::Succeeds { last_token: 300 },
        RosterChange::Founded { lineage: 8, params: Params::default(), tokens: true },
        RosterChange::Seen { name: name.clone(), sighting },
        RosterChange::Marked { ends: vec![(name.clone(), 9, 7)] },
        RosterChange::TokenMade { hash, node: name.clone(), ttl_ms: 60_000 },
        RosterChange::TokenShown { hash, node: name.clone(), disk: 9 },
        RosterChange::Retired { name, disk: 9 },
        RosterChange::RequireTokens,
    ];
    let command = |change| RaftProposal::roster_change(change).unwrap().command().bytes.to_vec();
    changes.iter().map(command).collect()
}

/// Returns whether the bytes are a command that can be applied.
#[cfg(test)]
pub(crate) fn is_command(bytes: &[u8]) -> bool {
    let mut state = ReplicatedState::new(Params::default());
    let at = LogPosition { term: 1, leader: 1, index: 1 };
    state.apply(at, bytes, &mut Vec::new(), &mut Vec::new()).is_ok_and(|read| read)
}
