//! Validation of operations before they are appended to the log.
//!
//! Every field has a size limit, and every entry is test-decoded before it is written. This
//! guarantees that any logged entry can be applied, included in a snapshot and restored.
//!
//! If the log nevertheless has an undecodable entry, members skip it and count it in their status.
//! Decoding depends only on the entry's bytes, so all members skip the same entries. A member stops
//! instead if its copy of the entry is corrupt, or if the format is newer than its release. Other
//! members may be able to apply such an entry, so skipping it could make them diverge.

use super::history::AuditedOp;
use crate::base::codec::{self, EnvelopeKind};
use crate::base::ids::NODE_ID_MAX;
use crate::base::{Error, FeatureLevel, Key, Result, Status};

use super::bounds::{
    ENTRY_MAX, KEYS_MAX, METADATA_MAX, OPERATION_MAX, REQUEST_NAMES_MAX, check_bytes, check_count,
    check_node_name,
};
use super::command::{LogEntry, Op, Request};
use super::components::ComponentOp;
use super::outcome::Outcome;
use super::rejection::Rejection;
use super::spec::{REVOKE_REASON_MAX, Spec};

/// The level of the operations that are bounded by a token or a session ID, and of the query that
/// reads those bounds.
pub(crate) const BOUNDED_COMMANDS: FeatureLevel = FeatureLevel(4);

/// Test-only metadata that makes an [`Op::Annotate`] require the latest feature level.
#[cfg(test)]
pub(crate) const LATEST_LEVEL_MARKER: &[u8] = b"operation of the latest feature level";

fn keys(keys: &[Key]) -> Result<()> {
    check_count("keys", keys.len(), KEYS_MAX)
}

fn spec(spec: &Spec) -> Result<()> {
    check_bytes("metadata", &spec.metadata, METADATA_MAX)
}

impl Request {
    /// Returns whether the request is idempotent: applying it twice gives the same state and the
    /// same outcome.
    pub fn is_idempotent(&self) -> bool {
        // The ledger deduplicates a session's requests by sequence number, if that number is
        // nonzero. A release without a sequence number is not idempotent: the retry changes
        // nothing, but wrongly reports that the lock was not held.
        self.seq != 0
            || match &self.op {
                Op::OpenSession { .. }
                | Op::TakeOver { .. }
                | Op::RenewSession
                | Op::Cancel { .. }
                | Op::Tick => true,
                Op::Component(op) => op.is_idempotent(),
                Op::Client(client) => client.op.is_idempotent(),
                Op::Audited(audited) => self.unwrapped(audited).is_idempotent(),
                _ => false,
            }
    }

    /// Converts the result of a retry into the result of the whole request, given that an earlier
    /// attempt may have been applied.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if the retry has not revealed what became of that attempt.
    pub fn result_of_retry(&self, result: Result<Outcome>) -> Result<Outcome> {
        // A session's cached outcomes end with the session. So do its locks and waiters, but not
        // the changes that it has made to a component.
        let outlives_session = matches!(self.op, Op::Component(_) | Op::Client(_) | Op::Audited(_));
        match result {
            Ok(Outcome::Rejected(Rejection::NoSession)) if outlives_session => {
                Err(Error::from(Rejection::NoSession).after_unknown_outcome())
            }
            Ok(outcome) => Ok(outcome),
            Err(error) => Err(error.after_unknown_outcome()),
        }
    }
}

impl Op {
    /// Returns whether the operation grows the state. Such operations are rejected while disk
    /// space is low.
    pub fn grows_state(&self) -> bool {
        match self {
            Op::OpenSession { .. } | Op::Acquire { .. } | Op::AcquireAll { .. } => true,
            Op::Component(op) => op.grows_state(),
            Op::Client(client) => client.op.grows_state(),
            Op::Audited(audited) => audited.to_op().grows_state(),
            _ => false,
        }
    }

    /// Returns whether the operation replaces a value that its sender may replace again, so that
    /// a delayed copy could undo a later request. The other operations name what they end, such as
    /// a token, or carry their own order.
    pub fn overwrites(&self) -> bool {
        match self {
            Op::Renew { .. } | Op::Annotate { .. } => true,
            Op::Component(op) => op.overwrites(),
            Op::Client(client) => client.op.overwrites(),
            Op::Audited(audited) => audited.to_op().overwrites(),
            Op::OpenSession { .. }
            | Op::RenewSession
            | Op::CloseSession
            | Op::Acquire { .. }
            | Op::AcquireAll { .. }
            | Op::Cancel { .. }
            | Op::Release { .. }
            | Op::ReleaseAll
            | Op::ForceRelease { .. }
            | Op::Tick
            | Op::Revoke { .. }
            | Op::TakeOver { .. }
            | Op::HandOver { .. }
            | Op::EndSessions { .. }
            | Op::ForceReleaseUpTo { .. }
            | Op::RevokeUpTo { .. }
            | Op::EndSessionsUpTo { .. } => false,
        }
    }

    /// Returns the feature level that introduced the operation. The match has no wildcard, so
    /// that a new operation must state its level.
    pub fn feature_level(&self) -> FeatureLevel {
        match self {
            #[cfg(test)]
            Op::Annotate { metadata, .. } if metadata == LATEST_LEVEL_MARKER => {
                FeatureLevel::CURRENT
            }
            Op::Component(op) => op.feature_level(),
            Op::Client(client) => client.op.feature_level(),
            Op::Audited(audited) => audited.to_op().feature_level(),
            Op::OpenSession { .. }
            | Op::RenewSession
            | Op::CloseSession
            | Op::Acquire { .. }
            | Op::AcquireAll { .. }
            | Op::Cancel { .. }
            | Op::Release { .. }
            | Op::ReleaseAll
            | Op::Renew { .. }
            | Op::ForceRelease { .. }
            | Op::Tick
            | Op::Revoke { .. }
            | Op::Annotate { .. }
            | Op::TakeOver { .. }
            | Op::HandOver { .. }
            | Op::EndSessions { .. } => FeatureLevel::FIRST,
            Op::ForceReleaseUpTo { .. } | Op::RevokeUpTo { .. } | Op::EndSessionsUpTo { .. } => {
                BOUNDED_COMMANDS
            }
        }
    }
}

impl Request {
    /// Returns the request that [`Request::audited`] has wrapped.
    pub(super) fn unwrapped(&self, audited: &AuditedOp) -> Request {
        Request { op: audited.to_op(), ..*self }
    }

    /// Returns the encoded size of the request, in bytes.
    pub fn encoded_len(&self) -> usize {
        codec::length(self)
    }

    /// Validates every field. The check does not depend on the ledger's state.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`], naming the field and its limit.
    pub fn check(&self) -> Result<()> {
        match &self.op {
            Op::OpenSession { name, .. }
            | Op::TakeOver { name, .. }
            | Op::EndSessions { name, .. }
            | Op::EndSessionsUpTo { name, .. } => check_node_name("name", name),
            Op::Acquire { spec: s, .. } => spec(s),
            Op::AcquireAll { keys: k, spec: s, .. } => keys(k).and_then(|()| spec(s)),
            Op::Cancel { keys: k, .. } => keys(k),
            Op::Revoke { reason, .. } | Op::RevokeUpTo { reason, .. } => {
                check_bytes("reason", reason, REVOKE_REASON_MAX)
            }
            Op::Annotate { metadata, .. } => check_bytes("metadata", metadata, METADATA_MAX),
            Op::HandOver { to, .. } => check_bytes("to", to, NODE_ID_MAX),
            Op::Component(op) => op.check(),
            Op::Audited(audited) => {
                audited.source.check()?;
                self.unwrapped(audited).check()
            }
            Op::Client(client) => {
                client.caller.name.iter().try_for_each(|name| check_node_name("client", name))?;
                client.op.check()
            }
            // `Key::new` already limits the key length.
            Op::Release { .. }
            | Op::Renew { .. }
            | Op::ForceRelease { .. }
            | Op::ForceReleaseUpTo { .. }
            | Op::RenewSession
            | Op::CloseSession
            | Op::ReleaseAll
            | Op::Tick => Ok(()),
        }
    }

    /// Returns how many names a member checks against the ACL to admit the request; at least 1.
    pub fn names_to_check(&self) -> usize {
        match &self.op {
            Op::AcquireAll { keys, .. } | Op::Cancel { keys, .. } => keys.len().max(1),
            // A new ACL is checked against every group.
            Op::Component(ComponentOp::Acl(_)) => REQUEST_NAMES_MAX,
            _ => 1,
        }
    }

    /// Runs [`Request::check`], then checks that the request may enter the log. Returns its encoded
    /// size, in bytes.
    ///
    /// # Errors
    /// Same as [`Request::check`].
    pub fn admit(&self) -> Result<usize> {
        self.check()?;
        if self.op == Op::ReleaseAll {
            let text =
                "cannot log the release of all locks: its cost has no bound; release each lock";
            return Err(Error::new(Status::InvalidArgument, text));
        }
        let encoded_len = self.encoded_len();
        if encoded_len > OPERATION_MAX {
            return Err(Error::invalid(
                "operation",
                format_args!(
                    "total size of {encoded_len} bytes exceeds the limit of {OPERATION_MAX}"
                ),
            ));
        }
        Ok(encoded_len)
    }
}

impl LogEntry {
    /// Encodes the entry in the log format and appends it to `out`. On error, `out` is unchanged.
    ///
    /// # Errors
    /// [`Status::Limit`] if the entry is too large or does not survive an encode/decode round trip.
    /// Such an entry must not be written to the log.
    pub fn encode_into(&self, out: &mut Vec<u8>) -> Result<()> {
        let start = out.len();
        let reject = |out: &mut Vec<u8>, reason: String| {
            out.truncate(start);
            Err(Error::new(Status::Limit, reason))
        };
        if let Err(error) = codec::encode_into(EnvelopeKind::Entry, self, out) {
            return reject(out, error.message().to_owned());
        }
        let length = out.len() - start;
        if length > ENTRY_MAX {
            return reject(
                out,
                format!(
                    "cannot log {} operations: {length} bytes exceeds the limit of {ENTRY_MAX}",
                    self.ops.len()
                ),
            );
        }
        // Check that the entry decodes. If an undecodable entry were committed, no member could
        // apply it.
        match codec::decode::<LogEntry>(EnvelopeKind::Entry, &out[start..], ENTRY_MAX) {
            Ok(decoded) if decoded == *self => Ok(()),
            Ok(_) => reject(out, "cannot log entry: it decodes to another value".to_owned()),
            Err(error) => {
                reject(out, format!("cannot log entry: decoding failed: {}", error.message()))
            }
        }
    }
}
