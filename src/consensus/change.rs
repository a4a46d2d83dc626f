//! Raft commands and the replicated state that they modify: the ledger and the *roster*. The roster
//! records each known node with its data directory; see [`super::members::roster`].

use std::collections::VecDeque;

use bytes::Bytes;

use super::log::encoding::RaftPosition;
use super::members::roster::{Roster, RosterChange};
use super::types::RaftCommand;
use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{Error, FeatureLevel, Result, Status};
use crate::ledger::{self, Event, Ledger, Outcome, Params};

/// Maximum encoded sizes of a ledger entry and of a roster change, in bytes. Every member skips
/// larger commands. These limits must never change: members with different limits would diverge.
const ENTRY_CAP: usize = 8 << 20;
const ROSTER_CHANGE_CAP: usize = 64 << 10;
/// Tag byte of a command that contains a ledger entry.
pub(super) const OPERATIONS_TAG: u8 = 0;
/// Tag byte of a command that contains a [`RosterChange`].
pub(super) const ROSTER_CHANGE_TAG: u8 = 1;

/// Number of checkpoints that a member keeps, so that one that lags has some in common with it.
const CHECKPOINTS_KEPT: usize = 3;

/// The digest of a member's decisions up to a log index. All members take a checkpoint at the
/// same entries: those that record the progress of replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DecisionCheckpoint {
    /// The log index.
    pub index: u64,
    /// The digest.
    pub digest: ledger::DecisionDigest,
}

/// A validated command that every member can decode. This node proposes only such commands.
#[derive(Debug)]
pub(super) struct RaftProposal(Bytes);

impl RaftProposal {
    /// Encodes a ledger entry.
    ///
    /// # Errors
    /// See [`ledger::LogEntry::encode_into`].
    pub fn operations(entry: &ledger::LogEntry) -> Result<RaftProposal> {
        let mut out = Vec::with_capacity(256);
        out.push(OPERATIONS_TAG);
        entry.encode_into(&mut out)?;
        Ok(RaftProposal(out.into()))
    }

    /// Encodes a roster change.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for an invalid node name, [`Status::Limit`] if the change is
    /// too large.
    pub fn roster_change(change: &RosterChange) -> Result<RaftProposal> {
        change.check()?;
        let mut out = Vec::with_capacity(256);
        out.push(ROSTER_CHANGE_TAG);
        codec::encode_into(EnvelopeKind::Meta, change, &mut out)?;
        // Check that the command decodes within the size limit that members use when they apply it.
        // Otherwise it would commit, and every member would then skip it.
        match codec::decode::<RosterChange>(EnvelopeKind::Meta, &out[1..], ROSTER_CHANGE_CAP) {
            Ok(decoded) if decoded == *change => Ok(RaftProposal(out.into())),
            _ => Err(Error::new(
                Status::Limit,
                format!(
                    "cannot update the cluster's node records: the change of {} bytes exceeds the \
                     limit of {ROSTER_CHANGE_CAP}",
                    out.len()
                ),
            )),
        }
    }

    /// Converts the proposal into a Raft command.
    pub fn command(self) -> RaftCommand {
        RaftCommand::new(self.0)
    }
}

/// The replicated state. Applying an entry is deterministic: the result depends only on this state
/// and the entry.
#[derive(Debug)]
pub(crate) struct ReplicatedState {
    pub ledger: Ledger,
    pub roster: Roster,
    pub applied: Option<RaftPosition>,
    /// The latest checkpoints, oldest first. A snapshot does not keep them.
    pub checkpoints: VecDeque<DecisionCheckpoint>,
    /// The index of the checkpoint since which this member has differed from the leaders. A
    /// snapshot does not keep it either.
    pub diverged_at: Option<u64>,
}

impl ReplicatedState {
    pub fn new(params: Params) -> ReplicatedState {
        ReplicatedState {
            ledger: Ledger::at_level(params, FeatureLevel::FIRST),
            roster: Roster::default(),
            applied: None,
            checkpoints: VecDeque::new(),
            diverged_at: None,
        }
    }

    /// Applies the command at log position `at`, and appends its results to `outcomes` and
    /// `events`. Returns false if the command is undecodable and was skipped. Skipping is safe
    /// because decoding depends only on the bytes, so every member skips the same commands.
    ///
    /// # Errors
    /// [`Status::DataCorrupt`] if the bytes were corrupted after they were proposed.
    /// [`Status::DataVersion`] for a command in a newer format, which must not be skipped because
    /// other members may apply it.
    pub fn apply(
        &mut self,
        at: RaftPosition,
        command: &[u8],
        watches: Option<&mut ledger::WatchRegistry>,
        outcomes: &mut Vec<Outcome>,
        events: &mut Vec<Event>,
    ) -> Result<bool> {
        let decoded = match command.split_first() {
            Some((&OPERATIONS_TAG, body)) => {
                codec::decode_logged::<ledger::LogEntry>(EnvelopeKind::Entry, body, ENTRY_CAP)?.map(
                    |entry| {
                        self.ledger.apply(
                            ledger::LogId { term: at.term, index: at.index },
                            &entry,
                            watches,
                            outcomes,
                            events,
                        )
                    },
                )
            }
            Some((&ROSTER_CHANGE_TAG, body)) => {
                codec::decode_logged(EnvelopeKind::Meta, body, ROSTER_CHANGE_CAP)?
                    .map(|change| self.apply_roster_change(at.index, change))
                    .transpose()?
            }
            _ => {
                return Err(Error::new(
                    Status::DataVersion,
                    format!(
                        "cannot apply entry {}: unknown command format; upgrade this node",
                        at.index
                    ),
                ));
            }
        };
        self.applied = Some(at);
        Ok(decoded.is_some())
    }

    /// Describes an applied command for the log.
    pub fn describe(&self, command: &[u8]) -> String {
        let entry = match command.split_first() {
            Some((&OPERATIONS_TAG, body)) => {
                codec::decode(EnvelopeKind::Entry, body, ENTRY_CAP).ok()
            }
            _ => None,
        };
        match entry {
            Some(entry) => super::steps::describe_entry(&self.ledger, &entry),
            None => "entry without operations".to_owned(),
        }
    }

    fn apply_roster_change(&mut self, index: u64, change: RosterChange) -> Result<()> {
        // The bootstrap command initializes a new cluster. Its parameters override the local
        // configuration, so that all members start from the same state.
        if let RosterChange::Bootstrap { params, .. } = &change
            && self.roster.incarnation() == 0
            && self.ledger.applied() == ledger::LogId::default()
        {
            let ledger = Ledger::at_level(*params, FeatureLevel::FIRST);
            let before = std::mem::replace(&mut self.ledger, ledger);
            self.ledger.advance_tokens_past(before.last_token());
        }
        if let RosterChange::PredecessorToken { last_token } = &change
            && self.roster.incarnation() == 0
        {
            self.ledger.skip_lost_tokens(*last_token);
        }
        match change {
            RosterChange::Bootstrap { level, .. } if self.roster.incarnation() == 0 => {
                self.raise_level(level)?;
            }
            RosterChange::RaiseLevel(level) => self.raise_level(level)?,
            RosterChange::RaiseLimit { limit, value } => self.ledger.raise_limit(limit, value),
            RosterChange::Progress { checkpoint, .. } => {
                if let Some(leaders) = checkpoint
                    && let Some(own) =
                        self.checkpoints.iter().find(|own| own.index == leaders.index)
                {
                    let since = self.diverged_at.unwrap_or(own.index);
                    self.diverged_at = (*own != leaders).then_some(since);
                }
                if self.checkpoints.len() == CHECKPOINTS_KEPT {
                    self.checkpoints.pop_front();
                }
                let digest = self.ledger.decision_digest();
                self.checkpoints.push_back(DecisionCheckpoint { index, digest });
            }
            _ => {}
        }
        self.roster.apply(change, self.ledger.clock_ms());
        Ok(())
    }

    fn raise_level(&mut self, level: FeatureLevel) -> Result<()> {
        level.check_supported()?;
        self.ledger.raise_level(level);
        Ok(())
    }
}

/// Returns one encoded command for each kind of roster change.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) fn sample_commands() -> Vec<Vec<u8>> {
    use super::members::roster::NodeInstance;
    let (name, hash, level) = ("a".to_owned(), [7; 32], FeatureLevel::RELEASED);
    let instance =
        NodeInstance { disk_id: 9, open_count: 1, instance_id: 5, log_end: 3, committed_end: 2 };
    let checkpoint = DecisionCheckpoint { index: 6, digest: ledger::DecisionDigest(4) };
    let changes = [
        RosterChange::PredecessorToken { last_token: 300 },
        RosterChange::Bootstrap { incarnation: 8, params: Params::default(), tokens: true, level },
        RosterChange::Started { name: name.clone(), instance },
        RosterChange::Progress { ends: vec![(name.clone(), 9, 7)], checkpoint: Some(checkpoint) },
        RosterChange::TokenCreated { hash, node: name.clone(), ttl_ms: 60_000 },
        RosterChange::TokenPresented { hash, node: name.clone(), disk_id: 9 },
        RosterChange::Retired { name, disk_id: 9 },
        RosterChange::RequireTokens,
        RosterChange::RaiseLevel(level),
        RosterChange::RaiseLimit { limit: crate::base::LedgerLimit::Sessions, value: 1 << 20 },
    ];
    let command = |change| RaftProposal::roster_change(change).unwrap().command().bytes.to_vec();
    changes.iter().map(command).collect()
}

/// Returns whether the bytes decode and apply as a command.
#[cfg(test)]
pub(crate) fn is_command(bytes: &[u8]) -> bool {
    let mut state = ReplicatedState::new(Params::default());
    let at = RaftPosition { term: 1, leader: 1, index: 1 };
    state.apply(at, bytes, None, &mut Vec::new(), &mut Vec::new()).is_ok_and(|decoded| decoded)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn member_differs_from_the_leaders_until_a_checkpoint_agrees() {
        let mut state = ReplicatedState::new(Params::default());
        let own = state.ledger.decision_digest();
        let other = ledger::DecisionDigest(own.0 + 1);
        let mut compare = |index: u64, digest| {
            let checkpoint = Some(DecisionCheckpoint { index: index - 1, digest });
            let change = RosterChange::Progress { ends: Vec::new(), checkpoint };
            state.apply_roster_change(index, change).unwrap();
            state.diverged_at
        };
        assert_eq!(compare(1, other), None, "this member has no such checkpoint");
        assert_eq!(compare(2, own), None);
        assert_eq!(compare(3, other), Some(2));
        assert_eq!(compare(4, other), Some(2));
        assert_eq!(compare(5, own), None);
    }
}
